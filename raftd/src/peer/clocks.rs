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

//! Compares the wall clocks of the members, which each sends in its reply to a ping.
//!
//! A reading is an interval as wide as the round trip, so a delay can hide a difference but never
//! causes one.  It is relative to this node's boot clock, and so stays valid if the local wall clock
//! is set.  The last reading of a member that is down still counts towards the majority: otherwise
//! the two survivors of three could not tell which of them should lead.

use super::wire::ClockStatus;
use super::{Peer, Peers};
use crate::env::clock::{boottime, unix_time};
use common::ctl::health::{CtlProblem, Severity};
use common::fs::NodeId;
use std::time::Duration;

/// Clocks differ if they are certainly more than this many milliseconds apart.
const SKEW_MAX: i128 = 2000;

/// Bounds on a wall clock minus this node's boot clock, in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    low: i128,
    high: i128,
}

impl Reading {
    /// The reading of a wall clock that showed `wall` at some moment from `before` to `after` on
    /// this node's boot clock.
    fn new(before: Duration, wall: Duration, after: Duration) -> Reading {
        let [before, wall, after] = [before, wall, after].map(|time| time.as_millis() as i128);
        Reading {
            low: wall - after,
            high: wall - before,
        }
    }

    /// A reading of this node's own wall clock.
    fn own() -> Option<Reading> {
        Some(Reading::new(
            boottime().ok()?,
            unix_time(),
            boottime().ok()?,
        ))
    }

    /// A lower bound on the difference between two clocks, in milliseconds; negative if the
    /// readings overlap.
    fn distance(self, other: Reading) -> i128 {
        (self.low - other.high).max(other.low - self.high)
    }

    fn differs(self, other: Reading) -> bool {
        self.distance(other) > SKEW_MAX
    }

    /// Whether a majority of all members differs from this clock, and agrees on another time.
    fn is_outvoted(self, peers: &[Option<Reading>]) -> bool {
        let others = || peers.iter().flatten().filter(|peer| peer.differs(self));
        let votes = |time: &Reading| others().filter(|peer| !peer.differs(*time)).count();
        others().any(|time| 2 * votes(time) > peers.len() + 1)
    }
}

impl Peers {
    /// This node's clock and its view of the other clocks, for the reply to a ping (`TimedPong`).
    pub fn clock_status(&self) -> ClockStatus {
        ClockStatus {
            is_outvoted: self.is_own_clock_outvoted(),
            peers_up: self.ids(|peer| peer.up).len() as u32,
            time: unix_time(),
        }
    }

    /// Records the clock that peer `id` has reported in its reply to a ping.  `sent` is when the
    /// ping was sent, on the boot clock.
    pub(super) fn record_clock(&self, id: NodeId, sent: Option<Duration>, status: ClockStatus) {
        if let (Some(sent), Ok(received)) = (sent, boottime()) {
            let reading = Reading::new(sent, status.time, received);
            self.update(id, |peer| peer.clock = Some((reading, status)));
        }
    }

    /// Whether a majority of the members agrees on a time that differs from this node's clock.
    fn is_own_clock_outvoted(&self) -> bool {
        let table = self.table.lock();
        let members = table.values().filter(|peer| peer.links.is_some());
        let readings = Vec::from_iter(members.map(|peer| peer.clock.map(|(reading, _)| reading)));
        Reading::own().is_some_and(|own| own.is_outvoted(&readings))
    }

    /// Whether the peer has reported that its clock differs from the majority's.
    pub fn is_clock_outvoted(&self, id: NodeId) -> bool {
        let clock = self.get(id, |peer| peer.clock).flatten();
        clock.is_some_and(|(_, status)| status.is_outvoted)
    }

    /// If this node's clock differs from the majority's: a voter with a better clock that would
    /// serve as many nodes as this one.
    pub fn voter_with_better_clock(&self) -> Option<NodeId> {
        let status = Some(self.clock_status()).filter(|status| status.is_outvoted)?;
        let own = Reading::own()?;
        let is_better = |(reading, theirs): (Reading, ClockStatus)| {
            reading.differs(own) && !theirs.is_outvoted && theirs.peers_up >= status.peers_up
        };
        let has_data = |p: &Peer| !p.is_witness && p.resync.is_none();
        let can_lead = |p: &Peer| p.is_fit_to_lead() && has_data(p) && p.quorum_rtt.is_some();
        let voters = self.ids(|peer| can_lead(peer) && peer.clock.is_some_and(is_better));
        voters.into_iter().max_by_key(|id| (self.applied(*id), *id))
    }

    /// The problem if this node's clock differs from that of a live peer, unless the majority
    /// blames only the peer.
    pub fn clock_problem(&self) -> Option<CtlProblem> {
        let own = Reading::own()?;
        let is_outvoted = self.is_own_clock_outvoted();
        let (id, other) = self.members().into_iter().find_map(|id| {
            let (reading, status) = self.get(id, |peer| peer.clock.filter(|_| peer.up))??;
            let counts = is_outvoted || !status.is_outvoted;
            (counts && reading.differs(own)).then_some((id, reading))
        })?;
        let seconds = (own.distance(other) + 500) / 1000;
        let side = if own.low > other.high {
            "ahead of"
        } else {
            "behind"
        };
        let remedy = if is_outvoted {
            "the majority has another time: set the clock, and run an NTP daemon"
        } else {
            "set the clock that is wrong, and run an NTP daemon on every node"
        };
        let text = format!("clock: {seconds} s {side} node {id}");
        Some(CtlProblem::new(Severity::Warning, "clock", text, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock that is `ahead`, read by a ping with these delays; all in seconds.
    fn reading(ahead: u64, out: u64, back: u64) -> Reading {
        let secs = Duration::from_secs;
        Reading::new(secs(50), secs(9000 + ahead + out), secs(50 + out + back))
    }

    #[test]
    fn delays_cause_no_difference() {
        let own = reading(0, 0, 0);
        for (out, back) in [(0, 0), (600, 0), (0, 600), (600, 600)] {
            assert!(!own.differs(reading(2, out, back)));
            assert!(own.differs(reading(3600, out, back)));
            assert!(reading(3600, out, back).differs(own));
        }
        assert!(own.differs(Reading::new(Duration::ZERO, Duration::MAX, Duration::ZERO)));
    }

    #[test]
    fn only_a_majority_that_agrees_outvotes() {
        let own = reading(0, 0, 0);
        let [same, a, b] = [0, 60, 120].map(|ahead| Some(reading(ahead, 0, 0)));
        assert!(own.is_outvoted(&[a, a]));
        assert!(own.is_outvoted(&[a, a, a, None]));
        assert!(!own.is_outvoted(&[]));
        assert!(!own.is_outvoted(&[a]));
        assert!(!own.is_outvoted(&[a, b]));
        assert!(!own.is_outvoted(&[a, None]));
        assert!(!own.is_outvoted(&[a, a, same]));
    }
}
