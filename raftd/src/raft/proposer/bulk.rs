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
//!
//! A write that has waited behind the data of other nodes is not alone.  If it counted as such, the
//! nodes would raise each other's limits.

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
    /// The latency of the last lone write, or any lower one since.
    unloaded: Duration,
    /// The lowest latency of any commit on the current route: a lower bound for `unloaded`.
    shortest: Option<Duration>,
    route: u64,
    /// The bytes of other nodes that have been applied.
    foreign: u64,
}

/// An admitted write: its bytes, those in flight before it, and `Meter::foreign` at that time.
#[derive(Clone, Copy)]
struct Write {
    len: usize,
    behind: usize,
    foreign: u64,
}

/// The bytes of one proposal, which are in flight until this is dropped.
pub(super) struct BulkPermit {
    window: Arc<BulkWindow>,
    write: Write,
    is_committed: bool,
    since: Instant,
}

impl Meter {
    /// Counts a write of `len` bytes as in flight; None if the limit is reached already.  The write
    /// itself may exceed the limit, which tests whether more would fit.
    fn admit(&mut self, len: usize) -> Option<Write> {
        let behind = Some(self.in_flight).filter(|bytes| *bytes < self.limit.max(LIMIT_MIN))?;
        self.in_flight += len;
        Some(Write {
            len,
            behind,
            foreign: self.foreign,
        })
    }

    /// Ends a write that took `latency`, and adjusts the limit towards the bytes that the cluster
    /// commits within the target latency.  A write that was refused or has expired (not
    /// `is_committed`) can only lower the limit.
    fn complete(&mut self, write: Write, latency: Duration, is_committed: bool) {
        let len = write.len;
        let behind = write.behind;
        self.in_flight -= len;
        let was_alone = behind == 0 && self.foreign - write.foreign <= len as u64 / 2;
        if is_committed && (was_alone || latency < self.unloaded) {
            self.unloaded = latency;
        }
        let unloaded = self.unloaded.max(self.shortest.unwrap_or_default());
        let target = unloaded + QUEUE_TIME.max(unloaded / 2);
        let fits = (behind + len) as u128 * target.as_micros() / latency.as_micros().max(1);
        let fits = fits.min(LIMIT_MAX as u128) as usize;
        self.limit = if latency <= target {
            if is_committed {
                self.limit.max(fits)
            } else {
                self.limit
            }
        } else {
            // One slow flush should not close the window.
            self.limit.min((3 * self.limit + fits) / 4)
        };
    }
}

impl BulkWindow {
    /// Waits until a large write of `len` bytes may be in flight.  Waiters are served in order of
    /// arrival.
    pub async fn acquire(self: &Arc<Self>, len: usize) -> BulkPermit {
        let _turn = self.turn.lock().await;
        loop {
            match self.admit(len) {
                Some(permit) => return permit,
                None => self.released.notified().await,
            }
        }
    }

    /// Admits a large write of `len` bytes; None if the limit is reached or another writer is
    /// waiting.
    pub fn try_acquire(self: &Arc<Self>, len: usize) -> Option<BulkPermit> {
        let _turn = self.turn.try_lock().ok()?;
        self.admit(len)
    }

    /// Records the `latency` of any committed proposal of this node, and marks its `permit`, if it
    /// has one, as committed.  `route` changes with the leader, and the lowest latency is then
    /// measured again.
    pub fn committed(&self, permit: Option<&mut BulkPermit>, route: u64, latency: Duration) {
        let mut meter = self.meter.lock();
        let old = meter.shortest.filter(|_| meter.route == route);
        meter.shortest = Some(old.unwrap_or(latency).min(latency));
        meter.route = route;
        if let Some(permit) = permit {
            permit.is_committed = true;
        }
    }

    pub fn in_flight(&self) -> usize {
        self.meter.lock().in_flight
    }

    /// Counts `len` applied payload bytes of another node.  A write that has waited behind those is
    /// no measure of the latency without load.
    pub fn count_foreign(&self, len: u32) {
        self.meter.lock().foreign += u64::from(len);
    }

    fn admit(self: &Arc<Self>, len: usize) -> Option<BulkPermit> {
        let write = self.meter.lock().admit(len)?;
        Some(BulkPermit {
            window: self.clone(),
            write,
            is_committed: false,
            since: Instant::now(),
        })
    }
}

impl Drop for BulkPermit {
    /// Returns the bytes to the window, which adjusts its limit by their latency, and wakes a
    /// waiter.
    fn drop(&mut self) {
        let meter = &self.window.meter;
        let latency = self.since.elapsed();
        meter
            .lock()
            .complete(self.write, latency, self.is_committed);
        self.window.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Writes through a link that takes `each` per write, and then `delay`.  Returns the longest
    /// wait for the link and the share of the time in which it was busy, after a warm-up.
    fn run(meters: &mut [Meter], len: usize, each: Duration, delay: Duration) -> (Duration, f64) {
        let [mut now, mut free_at, mut longest, mut warm_at] = [Duration::ZERO; 4];
        let mut sent = VecDeque::new();
        for n in 0.. {
            for (node, meter) in meters.iter_mut().enumerate() {
                while let Some(write) = (n < 2000).then(|| meter.admit(len)).flatten() {
                    longest = longest.max(free_at.saturating_sub(now));
                    free_at = free_at.max(now) + each;
                    sent.push_back((node, write, now, free_at + delay));
                }
            }
            let Some((writer, write, since, done)) = sent.pop_front() else {
                return (longest, (each * (n - 500)).div_duration_f64(now - warm_at));
            };
            now = done;
            for (node, meter) in meters.iter_mut().enumerate() {
                if node == writer {
                    meter.complete(write, done - since, true);
                } else {
                    meter.foreign += len as u64;
                }
            }
            if n == 500 {
                longest = Duration::ZERO;
                warm_at = now;
            }
        }
        unreachable!()
    }

    #[test]
    fn the_link_stays_busy_and_its_queue_short() {
        let mut meter = [Meter::default()];
        let ms = Duration::from_millis;
        for (each, delay) in [(1, 1), (10, 1), (100, 20), (5, 150), (2, 10)] {
            let (longest, busy) = run(&mut meter, 128 << 10, ms(each), ms(delay));
            let allowed = QUEUE_TIME.max(ms(each + delay) / 2) + ms(each);
            assert!(
                longest <= allowed && busy > 0.99,
                "{each} {delay}: {longest:?} {busy}"
            );
        }
    }

    #[test]
    fn nodes_do_not_raise_each_others_limits() {
        let ms = Duration::from_millis;
        let mut meters = [(); 3].map(|()| Meter {
            shortest: Some(ms(5)),
            ..Meter::default()
        });
        let (longest, busy) = run(&mut meters, 1 << 20, ms(80), ms(5));
        assert!(longest <= 3 * ms(80) && busy > 0.99, "{longest:?} {busy}");
    }

    #[test]
    fn an_unused_permit_leaves_the_limit() {
        let window = Arc::<BulkWindow>::default();
        drop(window.try_acquire(LIMIT_MIN).unwrap());
        let _held = window.try_acquire(LIMIT_MIN).unwrap();
        assert!(window.try_acquire(LIMIT_MIN).is_none());
    }
}
