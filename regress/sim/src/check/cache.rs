// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! The rule of cache leases: a read sees nothing that a change had made wrong, if that change was
//! acknowledged before the read began.  Unlike linearizability, it lets a read miss an
//! unacknowledged change that an earlier read has seen.

use super::Moment;
use std::collections::BTreeMap;

struct Change {
    start: Moment,
    acknowledged: Option<Moment>,
    is_removal: bool,
}

/// The history of one name, mode or ctime, which must never get the same value twice.  Each event must be
/// reported as it happens.
#[derive(Default)]
pub struct Register {
    /// The earliest time by which each value is known to have been set.
    set_by: BTreeMap<u64, Moment>,
    changes: Vec<Change>,
}

impl Register {
    pub fn begin(&mut self, start: Moment, is_removal: bool) {
        self.changes.push(Change {
            start,
            acknowledged: None,
            is_removal,
        });
    }

    /// Forgets the change that began at `start`, which has had no effect.
    pub fn cancel(&mut self, start: Moment) {
        self.changes.retain(|change| change.start != start);
    }

    /// Ends the change that began at `start`.  `value` is the new value, if the client knows it.
    pub fn acknowledge(&mut self, start: Moment, end: Moment, value: Option<u64>) {
        let change = self.changes.iter_mut().find(|change| change.start == start);
        change.expect("begun change").acknowledged = Some(end);
        if let Some(value) = value {
            self.set_by.entry(value).or_insert(end);
        }
    }

    /// Checks a read, whose `value` is None for a missing name.
    pub fn read(&mut self, start: Moment, end: Moment, value: Option<u64>) -> Result<(), String> {
        let set_by = match value {
            Some(value) => Some(*self.set_by.entry(value).or_insert(end)),
            None => {
                let removals = self.changes.iter().filter(|change| change.is_removal);
                removals
                    .map(|change| change.acknowledged.unwrap_or(end))
                    .max()
            }
        };
        let later = self
            .changes
            .iter()
            .filter(|change| set_by < Some(change.start));
        match later.filter_map(|change| change.acknowledged).min() {
            Some(at) if at < start => Err(format!(
                "read {value:?} at {start}, but a later change was acknowledged at {at}"
            )),
            _ => Ok(()),
        }
    }
}
