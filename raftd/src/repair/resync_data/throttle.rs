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

//! Pauses a transfer for as long as it slows the cluster's commits.
//!
//! A node in a resync commits nothing itself.  So it pauses now and then, and compares how fast the
//! leader's log grows during its work and during the pauses.  Writers that wait for their commits are
//! faster in the pauses if the transfer is in their way.  A steady trickle of writes is not.

use crate::env::clock::{Instant, sleep};
use crate::raft::Consensus;
use crate::repair::ping;
use std::time::Duration;

/// How long the transfer works between two decisions.
const WORK: Duration = Duration::from_secs(1);
/// The shortest pause.  While the log grows, there is one at least after every `PROBE_EVERY` decisions.
const PROBE: Duration = Duration::from_millis(200);
const PROBE_EVERY: u32 = 4;
/// Writers may lose this share of their rate.  The transfer also keeps at least this share of the time.
const LOSS_MAX: f64 = 1.0 / 6.0;

/// The log entries that were counted in some time.  Older counts weigh less.
#[derive(Clone, Copy, Default)]
struct Count {
    entries: f64,
    seconds: f64,
}

impl Count {
    fn add(&mut self, new: Count) {
        self.entries = self.entries / 2.0 + new.entries;
        self.seconds = self.seconds / 2.0 + new.seconds;
    }
}

pub(super) struct Throttle {
    /// When the present period of work or pause began, and the leader's last index then.
    since: Instant,
    index: Option<u64>,
    working: Count,
    paused: Count,
    until_probe: u32,
    /// The log has grown in the last period of work, or may have.
    pub is_cluster_busy: bool,
}

impl Throttle {
    pub fn new() -> Throttle {
        Throttle {
            since: Instant::now(),
            index: None,
            working: Count::default(),
            paused: Count::default(),
            until_probe: 0,
            is_cluster_busy: true,
        }
    }

    /// Call this between two steps of the transfer.  It returns after any pause that is due.
    pub async fn pause_if_due(&mut self, consensus: &Consensus) {
        if self.since.elapsed() < WORK {
            return;
        }
        let Some(count) = self.end_period(consensus).await else {
            return;
        };
        self.working.add(count);
        self.is_cluster_busy = count.entries > 0.0;
        let mut pause = needed_pause(self.working, self.paused);
        self.until_probe = self.until_probe.saturating_sub(1);
        if self.is_cluster_busy && self.until_probe == 0 {
            pause = pause.max(PROBE);
        }
        if pause >= PROBE {
            self.until_probe = PROBE_EVERY;
            sleep(pause).await;
            if let Some(count) = self.end_period(consensus).await {
                self.paused.add(count);
            }
        }
    }

    /// Begins a new period, and returns the count of the last one.  None if the leader has not
    /// answered at both of its ends.
    async fn end_period(&mut self, consensus: &Consensus) -> Option<Count> {
        let index = last_index_of_leader(consensus).await;
        let since = std::mem::replace(&mut self.since, Instant::now());
        let before = std::mem::replace(&mut self.index, index);
        Some(Count {
            entries: index?.saturating_sub(before?) as f64,
            seconds: (self.since - since).as_secs_f64(),
        })
    }
}

async fn last_index_of_leader(consensus: &Consensus) -> Option<u64> {
    let leader = consensus.metrics().current_leader?;
    Some(ping(consensus, leader).await?.last_index)
}

/// The pause after each period of work with which writers lose only `LOSS_MAX` of their rate.
fn needed_pause(working: Count, paused: Count) -> Duration {
    // Two standard deviations of a random count, so that a few entries prove nothing.
    let unhindered = paused.entries - 2.0 * paused.entries.sqrt();
    if unhindered <= 0.0 || working.seconds <= 0.0 {
        return Duration::ZERO;
    }
    let loss = 1.0 - working.entries / working.seconds * paused.seconds / unhindered;
    Duration::try_from_secs_f64(WORK.as_secs_f64() * (loss / LOSS_MAX - 1.0)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writers_that_are_faster_in_a_pause_cause_one() {
        let count = |entries, seconds| Count { entries, seconds };
        let pause = |working, paused| needed_pause(working, paused).as_secs_f64().round();
        assert_eq!(
            pause(count(20.0, 1.0), Count::default()),
            0.0,
            "no probe yet"
        );
        assert_eq!(pause(count(20.0, 1.0), count(7.0, 0.2)), 0.0, "a trickle");
        assert_eq!(
            pause(count(5000.0, 1.0), count(1000.0, 0.2)),
            0.0,
            "not slowed"
        );
        assert_eq!(
            pause(count(2500.0, 1.0), count(10_000.0, 2.0)),
            2.0,
            "halved"
        );
        assert_eq!(pause(count(0.0, 1.0), count(100.0, 0.2)), 5.0, "stopped");
    }
}
