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

//! Limits the payload bytes that a peer has yet to apply, by the time that it needs for them.
//!
//! The window is what the peer has applied in the last LAG, plus twice the time from a proposal to
//! the news that a fast peer has applied it.  A peer that keeps up therefore at least doubles its
//! window in each round, as in TCP's slow start, and one that does not stays about LAG behind.
//! The bytes of all nodes count, so the writers of several nodes share the window.

use crate::env::clock::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// A peer that is no further behind can still use its read leases, which spare it most barriers.
const LAG: Duration = Duration::from_millis(250);
/// What a peer is assumed to have applied just before the first write.
const FIRST_WINDOW: u64 = 2 << 20;
/// A peer that lacks less has room for a write of any size.
const WINDOW_MIN: u64 = 256 << 10;
/// A peer reports after this many bytes, or after an eighth of a larger window.
const REPORT_BYTES: u64 = 128 << 10;
/// The resolution of `History`, and its length.
const MARK_BYTES: u64 = 32 << 10;
const MARKS_MAX: usize = 4096;

// A full window leads to a report.
const _: () = assert!(REPORT_BYTES + MARK_BYTES < WINDOW_MIN);

/// Converts between log indexes and the payload bytes that this node has applied up to them.
#[derive(Default)]
pub(super) struct History {
    total: u64,
    /// Indexes, each with `total` at that entry.
    marks: VecDeque<(u64, u64)>,
    /// The bytes up to the last mark that was dropped.
    forgotten: u64,
}

impl History {
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Adds the payload of entry `index`.  Returns whether that has made a new mark.
    pub fn push(&mut self, index: u64, len: u64) -> bool {
        self.total += len;
        if self.total < self.bytes_upto(index) + MARK_BYTES {
            return false;
        }
        self.marks.push_back((index, self.total));
        if self.marks.len() > MARKS_MAX
            && let Some((_, bytes)) = self.marks.pop_front()
        {
            self.forgotten = bytes;
        }
        true
    }

    fn bytes_upto(&self, index: u64) -> u64 {
        let count = self.marks.partition_point(|(at, _)| *at <= index);
        let last = count.checked_sub(1).and_then(|at| self.marks.get(at));
        last.map_or(self.forgotten, |(_, bytes)| *bytes)
    }

    /// The first marked index up to which there are at least `bytes`.
    fn index_of(&self, bytes: u64) -> Option<u64> {
        let at = self.marks.partition_point(|(_, total)| *total < bytes);
        self.marks.get(at).map(|(index, _)| *index)
    }
}

/// What is known of one peer.  Positions are in the bytes of `History`.
pub(super) struct PeerWindow {
    /// It answers, and programs can read from it.  That is assumed until the first answer.
    pub has_readers: bool,
    /// It is to be asked again whether it has readers.
    pub must_ask: bool,
    /// The position that it has reported.
    applied: u64,
    /// Its progress is measured beyond this position, and since this time.
    measured: (u64, Instant),
    /// Its recent progress in bytes, with the time of each report.
    progress: VecDeque<(Instant, u64)>,
    size: u64,
    /// As of the first write.  Later round trips include the queue that the writes have caused.
    round_trip: Duration,
}

impl PeerWindow {
    pub fn new(now: Instant) -> PeerWindow {
        PeerWindow {
            has_readers: true,
            must_ask: false,
            applied: 0,
            measured: (0, now),
            progress: VecDeque::new(),
            size: 0,
            round_trip: Duration::ZERO,
        }
    }

    /// Forgets the peer's speed.  It is known to have applied entry `index`.
    pub fn restart(&mut self, history: &History, index: u64, round_trip: Duration, now: Instant) {
        self.applied = self.applied.max(history.bytes_upto(index));
        self.measured = (history.total, now);
        self.progress = [(now, FIRST_WINDOW)].into();
        self.size = FIRST_WINDOW;
        self.round_trip = round_trip;
    }

    /// The position at which the window ends.
    pub fn limit(&self) -> u64 {
        self.applied + self.size
    }

    /// Whether `len` more bytes may be proposed, after all up to the position `written`.
    pub fn has_room(&self, written: u64, len: u64) -> bool {
        let lacks = written.saturating_sub(self.applied);
        !self.has_readers || lacks < WINDOW_MIN || written + len <= self.limit()
    }

    /// The index whose apply the peer is to report next; None if it need not be asked yet.
    pub fn awaited_index(&self, history: &History) -> Option<u64> {
        if !self.has_readers {
            return self.must_ask.then_some(0);
        }
        history.index_of(self.applied + REPORT_BYTES.max(self.size / 8))
    }

    /// Records that the peer has applied entry `index`, and adjusts the window.  `commit` is the
    /// latency of this node's writes.
    pub fn report(&mut self, history: &History, index: u64, commit: Duration, now: Instant) {
        let period = LAG + 2 * (commit + self.round_trip);
        self.applied = self.applied.max(history.bytes_upto(index));
        let (from, since) = self.measured;
        if self.applied > from {
            // Of a report after a longer time, only a part falls into the period.
            let took = now.saturating_duration_since(since).max(period);
            let bytes = (self.applied - from) as f64 * period.div_duration_f64(took);
            self.progress.push_back((now, bytes as u64));
            self.measured = (self.applied, now);
        }
        self.progress.retain(|(at, _)| now < *at + period);
        self.size = self.progress.iter().map(|(_, bytes)| bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// For 20 s, a majority commits `len` bytes every `commit` ms at most, and a peer at a round
    /// trip of `trip` ms needs `apply` ms for them.  Returns the number of writes and the peer's
    /// greatest lag in ms, both after the first 3 s.
    fn run(len: u64, commit: u32, apply: u32, trip: u32) -> (u32, u32) {
        let start = Instant::now();
        let mut history = History::default();
        let mut window = PeerWindow::new(start);
        window.restart(&history, 0, trip * MS, start);
        let mut reports = VecDeque::new();
        let [mut writes, mut lag, mut busy_until] = [0; 3];
        for now in 0..20_000 {
            while let Some((_, index)) = reports.pop_front_if(|(at, _)| *at <= now) {
                window.report(&history, index, commit * MS, start + now * MS);
            }
            if now % commit == 0 && window.has_room(history.total(), len) {
                let index = u64::from(now) + 1;
                history.push(index, len);
                busy_until = busy_until.max(now) + apply;
                reports.push_back((busy_until + trip, index));
                if now >= 3000 {
                    writes += 1;
                    lag = lag.max(busy_until - now);
                }
            }
        }
        (writes, lag)
    }

    #[test]
    fn a_peer_that_keeps_up_limits_nothing() {
        for (len, each, trip) in [(1 << 20, 5, 0), (128 << 10, 1, 1), (1 << 20, 20, 150)] {
            assert_eq!(run(len, each, each, trip).0, 17_000 / each);
        }
    }

    #[test]
    fn a_slow_peer_stays_close_and_busy() {
        for (len, apply) in [(1 << 20, 420), (128 << 10, 52), (1 << 20, 84)] {
            let (writes, lag) = run(len, 5, apply, 1);
            assert!(lag <= 430 && writes * apply > 16_000, "{writes} {lag}");
        }
    }

    #[test]
    fn a_peer_without_readers_always_has_room() {
        let mut window = PeerWindow::new(Instant::now());
        assert!(!window.has_room(1 << 30, 1));
        window.has_readers = false;
        assert!(window.has_room(1 << 30, 1));
    }
}
