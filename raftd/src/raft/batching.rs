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

//! Batches the appends to a follower whose acknowledgements are not needed for commits.
//!
//! An entry is committed by the fastest majority.  For any other follower, one append and one flush
//! for each entry are wasted work, so it gets an append only every INTERVAL.  That ends with its
//! first acknowledgement of an entry that is not committed yet.  If a faster follower fails,
//! commits are therefore delayed by at most INTERVAL.

use crate::env::clock::Instant;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(10);
/// An append with this many payload bytes is a batch already.
const FULL_BYTES: usize = 64 << 10;

/// The leader's state for one follower.
#[derive(Default)]
pub(super) struct Batching {
    /// The follower's last acknowledgement was for entries that were already committed.
    is_late: bool,
    has_paused: bool,
    paused_until: Option<Instant>,
}

impl Batching {
    /// The time before which no append is due, unless the follower reads or proposes.
    pub fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Whether a pause has followed the last append, even if it is over.
    pub fn has_paused(&self) -> bool {
        self.has_paused
    }

    /// Ends the pause, so that the next append is sent at once.
    pub fn resume(&mut self) {
        self.paused_until = None;
    }

    /// Records an append with `bytes` of payload, and begins a pause if the follower is not needed
    /// for commits.  No pause follows an append that is large or `is_urgent`.
    pub fn note_append(&mut self, now: Instant, bytes: usize, is_urgent: bool) {
        self.has_paused = self.is_late && bytes < FULL_BYTES && !is_urgent;
        self.paused_until = self.has_paused.then_some(now + INTERVAL);
    }

    /// Records the acknowledgement of an append that ends with entry `last`.  If that is not
    /// committed yet, commits depend on this follower, so any pause ends.
    pub fn note_ack(&mut self, last: u64, commit_index: u64) {
        self.is_late = last <= commit_index;
        if !self.is_late {
            self.resume();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn late() -> Batching {
        let mut batching = Batching::default();
        batching.note_ack(5, 5);
        batching
    }

    #[test]
    fn only_a_late_follower_is_paused() {
        let now = Instant::now();
        let mut new = Batching::default();
        let mut late = late();
        new.note_append(now, 0, false);
        assert_eq!(new.paused_until(), None);
        late.note_append(now, 0, false);
        assert_eq!(late.paused_until(), Some(now + INTERVAL));
    }

    #[test]
    fn a_needed_acknowledgement_ends_the_batching() {
        let now = Instant::now();
        let mut batching = late();
        batching.note_append(now, 0, false);
        batching.note_ack(7, 6);
        assert_eq!(batching.paused_until(), None);
        batching.note_append(now, 0, false);
        assert_eq!(batching.paused_until(), None);
    }

    #[test]
    fn no_pause_follows_a_large_or_urgent_append() {
        for (bytes, is_urgent) in [(FULL_BYTES, false), (0, true)] {
            let mut batching = late();
            batching.note_append(Instant::now(), bytes, is_urgent);
            assert_eq!(batching.paused_until(), None);
        }
    }
}
