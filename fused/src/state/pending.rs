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

//! The pending mutations of an inode, and the requests that wait for them.

use common::fs::ReqId;
use std::ops::Range;

/// A mutation that has been read from the device and has neither been applied nor failed.
struct Mutation {
    id: ReqId,
    range: Range<u64>,
}

/// A callback that waits for the mutations with IDs up to `upto`.
struct Waiter<W> {
    upto: ReqId,
    /// Only mutations that overlap this range count.  None: all of them.
    range: Option<Range<u64>>,
    wake: W,
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start < b.end && b.start < a.end
}

/// The pending mutations of one inode, in the order of their IDs.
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
    /// Adds a mutation of the bytes in `range`, which is empty if only attributes change.
    pub fn begin(&mut self, id: ReqId, range: Range<u64>) {
        debug_assert!(self.mutations.last().is_none_or(|last| last.id < id));
        self.mutations.push(Mutation { id, range });
    }

    /// Makes mutation `id` cover the bytes up to `end` too.
    pub fn extend(&mut self, id: ReqId, end: u64) {
        if let Some(mutation) = self.mutations.iter_mut().rfind(|m| m.id == id) {
            mutation.range.end = mutation.range.end.max(end);
        }
    }

    /// Removes mutation `id`.  Returns the callbacks that have nothing left to wait for.
    pub fn end(&mut self, id: ReqId) -> Vec<W> {
        self.mutations.retain(|m| m.id != id);
        let mut ready = Vec::new();
        for waiter in std::mem::take(&mut self.waiters) {
            if self.blocks(waiter.upto, &waiter.range) {
                self.waiters.push(waiter);
            } else {
                ready.push(waiter.wake);
            }
        }
        debug_assert!(self.has_any() || self.waiters.is_empty());
        ready
    }

    /// Whether a mutation with an ID up to `upto` overlaps `range` (None: any range).
    fn blocks(&self, upto: ReqId, range: &Option<Range<u64>>) -> bool {
        self.mutations.iter().any(|m| {
            let touched = range.as_ref().is_none_or(|range| overlap(&m.range, range));
            m.id <= upto && touched
        })
    }

    /// Queues `wake` behind the current mutations that overlap `range` (None: all), or returns it
    /// as `Err` if there are none.  Later mutations do not count, so a reader cannot starve.
    pub fn wait(&mut self, range: Option<Range<u64>>, wake: W) -> Result<(), W> {
        let last = self.mutations.last().map(|m| m.id);
        let Some(upto) = last.filter(|upto| self.blocks(*upto, &range)) else {
            return Err(wake);
        };
        self.waiters.push(Waiter { upto, range, wake });
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.mutations.len()
    }

    pub fn has_any(&self) -> bool {
        !self.mutations.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_wait_for_earlier_overlaps() {
        let mut pending = Pending::default();
        assert_eq!(pending.wait(Some(0..10), "idle"), Err("idle"));
        pending.begin(ReqId(1), 0..100);
        pending.begin(ReqId(2), 100..200);
        // A change of attributes only.
        pending.begin(ReqId(3), 0..0);
        assert_eq!(pending.wait(Some(200..300), "disjoint"), Err("disjoint"));
        assert_eq!(pending.wait(Some(50..60), "first"), Ok(()));
        assert_eq!(pending.wait(Some(90..110), "both"), Ok(()));
        assert_eq!(pending.wait(None, "all"), Ok(()));
        // None of the waiters above waits for this later mutation.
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
    fn an_append_overlaps_all_later_offsets() {
        let mut pending = Pending::default();
        pending.begin(ReqId(1), 100..u64::MAX);
        assert!(pending.wait(Some(0..100), ()).is_err());
        assert!(pending.wait(Some(99..101), ()).is_ok());
        assert!(pending.wait(Some(1 << 60..1 << 61), ()).is_ok());
        assert_eq!(pending.end(ReqId(1)).len(), 2);
    }
}
