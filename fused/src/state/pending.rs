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

//! Pending mutations.

use common::fs::ReqId;
use std::ops::Range;

/// A change that raftd has not yet answered for good: from when it was read
/// off the device until it is applied or has failed.
struct Mutation {
    id: ReqId,
    range: Range<u64>,
}

/// Somebody who must see, or must not overtake, changes up to `upto`.
struct Waiter<W> {
    upto: ReqId,
    /// None: whatever they touch.
    range: Option<Range<u64>>,
    wake: W,
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start < b.end && b.start < a.end
}

/// The changes of one inode that are under way, in the order they were read.
pub struct Pending<W> {
    mutations: Vec<Mutation>,
    waiters: Vec<Waiter<W>>,
}

impl<W> Default for Pending<W> {
    fn default() -> Self {
        Pending {
            mutations: Vec::new(),
            waiters: Vec::new(),
        }
    }
}

impl<W> Pending<W> {
    /// `range` is what a read must not see the old bytes of; empty if no
    /// bytes change.
    pub fn begin(&mut self, id: ReqId, range: Range<u64>) {
        debug_assert!(self.mutations.last().is_none_or(|last| last.id < id));
        self.mutations.push(Mutation { id, range });
    }

    /// Returns whoever waited for this one and for no other.
    pub fn end(&mut self, id: ReqId) -> Vec<W> {
        self.mutations.retain(|m| m.id != id);
        let waiters = std::mem::take(&mut self.waiters);
        let mut ready = Vec::new();
        for waiter in waiters {
            match self.blocks(waiter.upto, &waiter.range) {
                true => self.waiters.push(waiter),
                false => ready.push(waiter.wake),
            }
        }
        debug_assert!(self.has_any() || self.waiters.is_empty());
        ready
    }

    fn blocks(&self, upto: ReqId, range: &Option<Range<u64>>) -> bool {
        self.mutations.iter().any(|m| {
            let touched = range.as_ref().is_none_or(|range| overlap(&m.range, range));
            m.id <= upto && touched
        })
    }

    /// Waits for what is under way now; gives `wake` back if that is nothing.
    /// What begins later is not waited for, or a stream of writes would
    /// starve the reader.
    pub fn wait(&mut self, range: Option<Range<u64>>, wake: W) -> Result<(), W> {
        let Some(upto) = self.mutations.last().map(|m| m.id) else {
            return Err(wake);
        };
        if !self.blocks(upto, &range) {
            return Err(wake);
        }
        self.waiters.push(Waiter { upto, range, wake });
        Ok(())
    }

    pub fn has_any(&self) -> bool {
        !self.mutations.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_for_which_change() {
        let mut pending = Pending::default();
        assert_eq!(
            pending.wait(Some(0..10), "nothing pending"),
            Err("nothing pending")
        );
        pending.begin(ReqId(1), 0..100);
        pending.begin(ReqId(2), 100..200);
        // A change of attributes alone.
        pending.begin(ReqId(3), 0..0);
        assert_eq!(pending.wait(Some(200..300), "beside"), Err("beside"));
        assert_eq!(pending.wait(Some(50..60), "first"), Ok(()));
        assert_eq!(pending.wait(Some(90..110), "both"), Ok(()));
        assert_eq!(pending.wait(None, "all"), Ok(()));
        // Read later, so nobody above waits for it.
        pending.begin(ReqId(4), 0..1000);

        assert_eq!(pending.end(ReqId(1)), ["first"]);
        assert!(pending.end(ReqId(1)).is_empty());
        assert_eq!(pending.end(ReqId(2)), ["both"]);
        assert_eq!(pending.end(ReqId(3)), ["all"]);
        assert!(pending.has_any());
        assert!(pending.end(ReqId(4)).is_empty());
        assert!(!pending.has_any());
    }

    #[test]
    fn an_append_touches_all_behind_it() {
        let mut pending = Pending::default();
        pending.begin(ReqId(1), 100..u64::MAX);
        assert!(pending.wait(Some(0..100), ()).is_err());
        assert!(pending.wait(Some(99..101), ()).is_ok());
        assert!(pending.wait(Some(1 << 60..1 << 61), ()).is_ok());
        assert_eq!(pending.end(ReqId(1)).len(), 2);
    }
}
