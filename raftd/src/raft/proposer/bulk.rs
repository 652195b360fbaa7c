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

//! Limits this node's bulk data between request and apply, by the time that it takes.
//!
//! Every other proposal waits behind that data, in the links and in the logs.  So the limit is what
//! the cluster commits in the time of a lone write, plus `QUEUE_TIME`.  As in TCP Vegas, each commit
//! gives an estimate: the bytes that were in flight with it, scaled by its latency.

use crate::env::clock::Instant;
use crate::util::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The delay that bulk data may add.  On a long link it may add half, or the limit would grow too
/// slowly.
const QUEUE_TIME: Duration = Duration::from_millis(40);
/// The bounds of the limit, in bytes.  The upper one bounds memory.
const LIMIT_MIN: usize = 256 << 10;
const LIMIT_MAX: usize = 8 << 20;

#[derive(Default)]
pub(super) struct BulkWindow {
    meter: Mutex<Meter>,
    /// Held by the first waiter, so that the mounts take turns.
    turn: tokio::sync::Mutex<()>,
    released: Notify,
}

#[derive(Default)]
struct Meter {
    in_flight: usize,
    limit: usize,
    /// The latency of the last write that found the window empty, or any lower one since.
    unloaded: Duration,
}

/// The bytes of one proposal, which are in flight until this is dropped.
pub(super) struct BulkPermit {
    window: Arc<BulkWindow>,
    len: usize,
    /// The bytes that were in flight before it.
    behind: usize,
    since: Instant,
}

impl Meter {
    /// Returns the bytes that precede the write.  It may exceed the limit, which probes for more.
    fn admit(&mut self, len: usize) -> Option<usize> {
        let behind = Some(self.in_flight).filter(|bytes| *bytes < self.limit.max(LIMIT_MIN))?;
        self.in_flight += len;
        Some(behind)
    }

    fn complete(&mut self, len: usize, behind: usize, latency: Duration) {
        self.in_flight -= len;
        if behind == 0 || latency < self.unloaded {
            self.unloaded = latency;
        }
        let target = self.unloaded + QUEUE_TIME.max(self.unloaded / 2);
        let fits = (behind + len) as u128 * target.as_micros() / latency.as_micros().max(1);
        let fits = fits.min(LIMIT_MAX as u128) as usize;
        self.limit = match latency <= target {
            true => self.limit.max(fits),
            // One slow flush should not close the window.
            false => self.limit.min((3 * self.limit + fits) / 4),
        };
    }
}

impl BulkWindow {
    pub async fn acquire(self: &Arc<Self>, len: usize) -> BulkPermit {
        let _turn = self.turn.lock().await;
        loop {
            match self.admit(len) {
                Some(permit) => return permit,
                None => self.released.notified().await,
            }
        }
    }

    pub fn try_acquire(self: &Arc<Self>, len: usize) -> Option<BulkPermit> {
        let _turn = self.turn.try_lock().ok()?;
        self.admit(len)
    }

    fn admit(self: &Arc<Self>, len: usize) -> Option<BulkPermit> {
        let behind = self.meter.lock().admit(len)?;
        Some(BulkPermit {
            window: self.clone(),
            len,
            behind,
            since: Instant::now(),
        })
    }
}

impl Drop for BulkPermit {
    fn drop(&mut self) {
        let latency = self.since.elapsed();
        self.window
            .meter
            .lock()
            .complete(self.len, self.behind, latency);
        self.window.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const LEN: usize = 128 << 10;

    /// Writes through a link that takes `each` per write, and then `delay`.  Returns the longest
    /// wait for the link and the share of the time in which it was busy, after a warm-up.
    fn run(meter: &mut Meter, each: Duration, delay: Duration) -> (Duration, f64) {
        let [mut now, mut free_at, mut longest, mut warm_at] = [Duration::ZERO; 4];
        let mut sent = VecDeque::new();
        for n in 0.. {
            while let Some(behind) = (n < 2000).then(|| meter.admit(LEN)).flatten() {
                longest = longest.max(free_at.saturating_sub(now));
                free_at = free_at.max(now) + each;
                sent.push_back((behind, now, free_at + delay));
            }
            let Some((behind, since, done)) = sent.pop_front() else {
                return (longest, (each * (n - 500)).div_duration_f64(now - warm_at));
            };
            now = done;
            meter.complete(LEN, behind, done - since);
            if n == 500 {
                (longest, warm_at) = (Duration::ZERO, now);
            }
        }
        unreachable!()
    }

    #[test]
    fn the_link_stays_busy_and_its_queue_short() {
        let (mut meter, ms) = (Meter::default(), Duration::from_millis);
        for (each, delay) in [(1, 1), (10, 1), (100, 20), (5, 150), (2, 10)] {
            let (longest, busy) = run(&mut meter, ms(each), ms(delay));
            let allowed = QUEUE_TIME.max(ms(each + delay) / 2) + ms(each);
            assert!(
                longest <= allowed && busy > 0.99,
                "{each} {delay}: {longest:?} {busy}"
            );
        }
    }
}
