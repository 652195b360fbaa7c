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

//! Whether this node is fit to lead.  raftd only.
//!
//! A majority commits without the leader's disk.  So one whose disk is full, or
//! stands still, or is much slower than the others' would lead on, and keep in
//! memory what it has not flushed.  It hands over instead, and does not run for
//! leader before it has been well for some time.  So does one whose way to the
//! others is much longer than theirs to each other.  Where all are sick somebody
//! has to lead all the same, and so where nobody leads: this one may have what
//! the others lack.

use crate::env::clock::{sleep, tick, Instant};
use crate::env::task::block_in_place;
use crate::fs::capacity;
use crate::peer::frame;
use crate::raft::config::HEARTBEAT;
use crate::raft::{vote_guard, Consensus};
use crate::util::Mutex;
use common::fs::NodeId;
use common::{log_info, log_warn, log_warnx};
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

const LOOK: Duration = Duration::from_millis(200);
/// What is committed must be in the leader's own log after so long.
const LATE: Duration = Duration::from_secs(1);
const WELL_AFTER: Duration = Duration::from_secs(10);
/// Others have been elected by then, if they can be.
const LEADERLESS: Duration = Duration::from_secs(2);
/// A way can be long for a moment.
const FAR_AFTER: Duration = Duration::from_secs(5);
/// So many bytes within a second are bulk traffic, which fills the queues of a slow link.
const BULK: u64 = 256 << 10;
/// Before a leader that was to hand over tries again.
const AGAIN: Duration = Duration::from_secs(2);
/// All others have heard by then that this node is sick.
const KNOWN_AFTER: Duration = Duration::from_secs(3);

/// A new node checks this often whether it has met all its peers, and logs the missing ones
/// after `UNMET_AFTER`.
const UNMET_POLL: Duration = Duration::from_millis(50);
const UNMET_AFTER: Duration = Duration::from_secs(3);

pub const NO_ROOM: &str = "log: no room for a segment: free disk space";
const CROWDED: &str = "disk: filled by other programs: free space, or this node falls behind";
const ODD: &str = "state: diverged from the majority";
const WITNESS: &str = "witness: stores no file data";

/// The fault, if any, that keeps this node from leading.
#[derive(Default)]
pub struct Health(Mutex<Option<&'static str>>);

impl Health {
    pub fn alarm(&self) -> Option<&'static str> {
        *self.0.lock()
    }
}

/// How the log keeps up with what the others have committed.
#[derive(Default)]
struct Late {
    /// What it did not have at some time, and when that was.
    behind: Option<(u64, Instant)>,
}

impl Late {
    fn is_late(&mut self, flushed: u64, committed: u64, now: Instant) -> bool {
        if self.behind.is_none_or(|(index, _)| flushed >= index) {
            self.behind = (flushed < committed).then_some((committed, now));
        }
        self.behind
            .is_some_and(|(_, since)| now.duration_since(since) >= LATE)
    }
}

/// Whether this node is much farther from a quorum than another voter.
struct Distance {
    near_at: Instant,
    /// `frame::traffic` at the start of the present second.
    sample: (u64, Instant),
    bulk_at: Option<Instant>,
}

impl Distance {
    fn new(traffic: u64, now: Instant) -> Distance {
        Distance {
            near_at: now,
            sample: (traffic, now),
            bulk_at: None,
        }
    }

    /// Bulk traffic never makes a node far: it would delay any other leader as much.
    fn is_far(&mut self, seems_far: bool, traffic: u64, now: Instant) -> bool {
        if traffic - self.sample.0 >= BULK {
            self.bulk_at = Some(now);
        }
        if now - self.sample.1 >= Duration::from_secs(1) {
            self.sample = (traffic, now);
        }
        let is_loaded = self.bulk_at.is_some_and(|at| now - at < FAR_AFTER);
        if !seems_far || is_loaded && now - self.near_at < FAR_AFTER {
            self.near_at = now;
        }
        now - self.near_at >= FAR_AFTER
    }
}

/// Runs for leader once all peers were met, and while it is fit to.
pub async fn run(consensus: Consensus, health: Arc<Health>, started: Instant) {
    if consensus.store.is_resyncing() {
        return;
    }
    let mut told = Vec::new();
    loop {
        let unmet = vote_guard::unknown_voters(&consensus.raft, &consensus.peers);
        if unmet.is_empty() {
            break;
        }
        if told != unmet && started.elapsed() > UNMET_AFTER {
            let nodes: Vec<String> = unmet.iter().map(NodeId::to_string).collect();
            log_info!(
                "election: not voting before first contact with node {}",
                nodes.join(", ")
            );
            told = unmet;
        }
        sleep(UNMET_POLL).await;
    }
    while vote_guard::awaits_rollback_check(&consensus.raft, &consensus.peers) {
        sleep(UNMET_POLL).await;
    }
    consensus.raft.runtime_config().elect(true);
    watch(&consensus, &health).await;
}

/// The task, which looks for ever.
async fn watch(consensus: &Consensus, health: &Health) {
    let mut late = Late::default();
    let mut sick = None;
    let mut told = Vec::new();
    let mut tried = None;
    let (mut odd, mut is_counted) = (None, false);
    let mut led = Instant::now();
    let mut distance = Distance::new(frame::traffic(), led);
    loop {
        let now = Instant::now();
        let is_odd = consensus.peers.has_diverged();
        let committed = consensus.metrics().local_committed.map_or(0, |id| id.index);
        let flushed = *consensus.store.log().flushed().borrow();
        let is_old = consensus.peers.is_rolled_back();
        let why = match late.is_late(flushed, committed, now) {
            _ if is_old => Some("rolled back to an old copy of the data directory"),
            true => Some("log: disk is much slower than those of the peers"),
            false if consensus.store.log().stats().stalled => Some(NO_ROOM),
            // Who leads must have applied what there was before, or nobody reads.
            false if consensus.store.alarm().is_some() => {
                Some("disk: cannot apply committed entries")
            }
            false if is_odd => Some(ODD),
            false if consensus.store.is_witness() => Some(WITNESS),
            false => is_crowded(consensus).then_some(CROWDED),
        };
        *health.0.lock() = why.filter(|why| *why != WITNESS);
        let is_far = distance.is_far(consensus.peers.has_high_latency(), frame::traffic(), now);
        let why = why.or(is_far.then_some("network: high latency to the other voters"));
        if why.is_some() {
            sick = Some(now);
        }
        let is_sick = sick.is_some_and(|at| now.duration_since(at) < WELL_AFTER);
        consensus.peers.set_unhealthy(is_sick);
        if consensus.raft.is_leader() {
            led = now;
        }
        // Not by `current_leader`, which names a dead leader until the next election.
        let has_leader = consensus.leases.since_leader_contact().min(now - led) < LEADERLESS;
        // Whoever has what this one has forgotten must lead, and be it later.
        let steps_back = is_old || is_sick && has_leader && consensus.peers.has_healthy_voter();
        if steps_back == told.is_empty() {
            consensus.raft.runtime_config().elect(!steps_back);
        }
        tell(&mut told, steps_back, why);
        let again = tried.is_none_or(|at| now.duration_since(at) >= AGAIN);
        let has_handed_over = consensus
            .leases
            .began_transfer(consensus.metrics().current_term);
        if (steps_back || has_handed_over) && again && consensus.raft.is_leader() {
            tried = Some(now);
            consensus.hand_over().await;
        }
        odd = odd.filter(|_| is_odd).or(is_odd.then_some(now));
        is_counted &= is_odd;
        let is_known = odd.is_some_and(|since| now.duration_since(since) >= KNOWN_AFTER);
        if is_known && !is_counted && !consensus.raft.is_leader() {
            // From then on its sum is that of what it has, and right when that is.
            // That can take a while in which it applies nothing.
            if let Err(e) = block_in_place(|| consensus.store.meta().recompute_digest()) {
                log_warn!(e, "state digest");
            }
            is_counted = true;
        }
        tick(LOOK).await;
    }
}

fn is_crowded(consensus: &Consensus) -> bool {
    capacity::has_disk_pressure(&consensus.store.meta().read(), consensus.id()).unwrap_or(false)
}

/// Logs why this node steps back, each reason once, for the first need not be the one
/// that lasts.  `told` has them, and is empty unless it steps back.
fn tell(told: &mut Vec<&'static str>, steps_back: bool, why: Option<&'static str>) {
    if steps_back {
        let why = why.or(told.is_empty().then_some("recently unhealthy"));
        if let Some(why) = why.filter(|why| !told.contains(why)) {
            log_warnx!("{why}: declining leadership");
            told.push(why);
        }
    } else if !told.is_empty() {
        log_info!("healthy: accepting leadership again");
        told.clear();
    }
}

/// The task that sends the heartbeats of a leader, and lets openraft's clock stand as long
/// as there is one: that wakes a node 50 times a second.  Without heartbeats it goes on
/// before the shortest time is over after which somebody stands for election.
pub async fn beat(consensus: Consensus) {
    let raft = &consensus.raft;
    loop {
        tick(HEARTBEAT).await;
        let leads = raft.is_leader();
        let members = raft.metrics().borrow_watched().membership_config.clone();
        consensus.leases.check_quorum(members.get_joint_config());
        let is_led = leads || consensus.leases.since_leader_contact() < 2 * HEARTBEAT;
        raft.runtime_config().tick(!is_led);
        if leads && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds in which a node that seems far all the time counts as far.
    fn far_from(bytes_in_second: impl Fn(u64) -> u64) -> Vec<u64> {
        let start = Instant::now();
        let (mut distance, mut traffic) = (Distance::new(0, start), 0);
        let is_far = |second: &u64| {
            traffic += bytes_in_second(*second);
            distance.is_far(true, traffic, start + Duration::from_secs(*second))
        };
        (0..20).filter(is_far).collect()
    }

    #[test]
    fn bulk_traffic_changes_no_distance() {
        assert_eq!(far_from(|_| 10_000), Vec::from_iter(5..20));
        assert_eq!(far_from(|second| second % 2 * (1 << 20)), [0; 0]);
        let later = |second| u64::from(second > 10) << 20;
        assert_eq!(far_from(later), Vec::from_iter(5..20));
    }

    #[test]
    fn late_is_what_was_committed_long_ago() {
        let (mut late, start) = (Late::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        assert!(!late.is_late(7, 7, at(0)));
        assert!(!late.is_late(7, 9, at(100)));
        assert!(!late.is_late(8, 50, at(900)));
        assert!(late.is_late(8, 90, at(1100)));
        // It goes on, always a little behind.
        assert!(!late.is_late(9, 99, at(1200)));
        assert!(!late.is_late(98, 200, at(2100)));
        assert!(!late.is_late(150, 300, at(2190)));
        assert!(late.is_late(150, 300, at(3190)));
        assert!(!late.is_late(300, 300, at(3200)));
    }
}
