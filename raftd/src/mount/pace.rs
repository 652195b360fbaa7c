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

//! Limits queued writes to what the cluster commits in a few seconds.
//!
//! A large write is acknowledged when it is queued, and fails if it is not committed within the
//! mount's timeout.  Queues that keep a fast link busy would take a slow one longer than that.  So
//! beyond the limit a writer waits for its commit.

use crate::env::clock::Instant;
use crate::util::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Bytes that may always be queued.
const LIMIT_MIN: usize = 2 << 20;
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub(super) struct Pace(Arc<Mutex<Meter>>);

/// Bytes of all mounts of this node.
#[derive(Default)]
struct Meter {
    queued: usize,
    /// Resolved in the current period, and in the one before.
    current: usize,
    previous: usize,
    period_start: Option<Instant>,
}

/// The bytes of one write, which count as queued until this is dropped.
pub(super) struct PacedBytes {
    pace: Pace,
    len: usize,
}

impl Meter {
    /// Starts a new period of measuring the commit rate if the current one is over.
    fn advance(&mut self, now: Instant) {
        let elapsed = now.duration_since(*self.period_start.get_or_insert(now));
        if elapsed >= PERIOD {
            let was_idle = elapsed >= 2 * PERIOD;
            self.previous = if was_idle { 0 } else { self.current };
            (self.current, self.period_start) = (0, Some(now));
        }
    }

    /// Moves the `len` bytes of a committed or failed write from the queue to this period's count.
    fn resolved(&mut self, len: usize, now: Instant) {
        self.advance(now);
        self.queued -= len;
        self.current += len;
    }

    /// The bytes of writes that may be uncommitted: twice the amount completed in this or the
    /// previous period.  The factor lets the limit grow within a few round trips on a fast link.
    fn limit(&mut self, now: Instant) -> usize {
        self.advance(now);
        LIMIT_MIN.max(2 * self.current.max(self.previous))
    }
}

impl Pace {
    /// Whether `len` more bytes would exceed the limit, so that the write must wait for its commit.
    pub(super) fn is_full(&self, len: usize) -> bool {
        let mut meter = self.0.lock();
        len > 0 && meter.queued + len > meter.limit(Instant::now())
    }

    /// Counts `len` bytes as uncommitted until the result is dropped; None for 0.
    pub(super) fn add(&self, len: usize) -> Option<PacedBytes> {
        (len > 0).then(|| {
            self.0.lock().queued += len;
            let pace = self.clone();
            PacedBytes { pace, len }
        })
    }
}

impl Drop for PacedBytes {
    fn drop(&mut self) {
        self.pace.0.lock().resolved(self.len, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_commit_rate() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        meter.queued = 100 << 20;
        assert_eq!(meter.limit(at(0)), LIMIT_MIN);
        meter.resolved(30 << 20, at(100));
        assert_eq!(meter.limit(at(1500)), 60 << 20);
        meter.resolved(1 << 19, at(1600));
        assert_eq!(meter.limit(at(2600)), LIMIT_MIN);
        meter.resolved(30 << 20, at(2700));
        assert_eq!(meter.limit(at(9000)), LIMIT_MIN);
    }
}
