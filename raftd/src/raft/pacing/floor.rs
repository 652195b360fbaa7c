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

//! The rate below which bulk writes are never paced, so that a sick node cannot stop the others.
//!
//! It is a token bucket.  Small writes and those of other nodes take a part of its tokens, so all
//! writers share the rate, and together do not overload a link that is just fast enough.

use crate::env::clock::Instant;
use std::time::Duration;

/// Bytes a second: the 8 Mbit/s that dfs(7) requires of every link.
const RATE: f64 = (1 << 20) as f64;
/// The most unused bytes that are saved up.
const CREDIT_MAX: f64 = RATE / 4.0;
/// The part of the rate that other writes can take, even if they are not paced at all.
const OTHER_SHARE: f64 = 0.75;
/// The most bytes of other writes that are yet to be charged.
const OTHER_MAX: f64 = 2.0 * RATE;

pub(super) struct Floor {
    /// The bytes that may be written; negative after a large write.
    credit: f64,
    other: f64,
    updated_at: Instant,
}

impl Floor {
    pub fn new(now: Instant) -> Floor {
        Floor {
            credit: CREDIT_MAX,
            other: 0.0,
            updated_at: now,
        }
    }

    /// The least time until the next write is below the floor; zero if it is now.
    pub fn wait(&mut self, now: Instant) -> Duration {
        let passed = now.saturating_duration_since(self.updated_at);
        let earned = passed.as_secs_f64() * RATE;
        let taken = self.other.min(earned * OTHER_SHARE);
        self.updated_at += passed;
        self.other -= taken;
        self.credit = CREDIT_MAX.min(self.credit + earned - taken);
        // A negative time is an error, and means no wait.
        Duration::try_from_secs_f64(-self.credit / RATE).unwrap_or_default()
    }

    /// Counts an admitted write.  Those above the floor leave no debt but that of the last.
    pub fn count(&mut self, len: usize) {
        self.credit = self.credit.max(0.0) - len as f64;
    }

    /// Counts a small write, or an applied write of another node.
    pub fn count_other(&mut self, len: usize) {
        self.other = OTHER_MAX.min(self.other + len as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes a second of each of `nodes` that write at the floor, beside `unpaced` ones.
    fn rates(nodes: usize, len: usize, unpaced: usize) -> Vec<f64> {
        let start = Instant::now();
        let mut floors = Vec::from_iter((0..nodes).map(|_| Floor::new(start)));
        let mut rates = vec![0.0; nodes];
        for millis in 0..100_000 {
            let now = start + Duration::from_millis(millis);
            for (node, rate) in rates.iter_mut().enumerate() {
                floors[node].count_other(unpaced / 1000);
                if floors[node].wait(now).is_zero() {
                    floors[node].count(len);
                    *rate += len as f64 / 100.0;
                    for other in (0..nodes).filter(|other| *other != node) {
                        floors[other].count_other(len);
                    }
                }
            }
        }
        rates
    }

    #[test]
    fn writing_nodes_share_the_floor() {
        for nodes in 1..=3 {
            for len in [4 << 10, 128 << 10, 1 << 20] {
                let rates = rates(nodes, len, 0);
                let sum: f64 = rates.iter().sum();
                assert!((1e6..1.1 * RATE).contains(&sum), "{len}: {rates:?}");
                assert!(rates.iter().all(|rate| *rate > 1e6 / 4.0), "{rates:?}");
            }
        }
    }

    #[test]
    fn an_unpaced_node_does_not_stop_the_others() {
        assert!(rates(1, 128 << 10, 100 << 20)[0] > 1e6 / 4.0);
    }

    #[test]
    fn fast_writes_leave_no_debt() {
        let now = Instant::now();
        let mut floor = Floor::new(now);
        (0..100).for_each(|_| floor.count(1 << 20));
        assert_eq!(floor.wait(now), Duration::from_secs(1));
    }
}
