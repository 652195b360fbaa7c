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

//! The failure detector: pings every member, and records the status in its reply.

use super::link::{CONNECT_TIMEOUT, Link, RETRY_MAX};
use super::wire::{PeerMsg, Pong};
use super::{PING_INTERVAL, Peer, Peers};
use crate::env::clock::{Instant, boottime, tick, timeout};
use crate::meta::digest::Digest;
use crate::util::invalid;
use common::fs::NodeId;
use common::{log_info, log_warn, log_warnx};
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A peer that has never answered is logged as down only after this long: it may be starting too.
const SILENT_AFTER: Duration = Duration::from_secs(10);
/// A voter that answers neither pings nor heartbeats for this long is out of reach.
const LOST_AFTER: Duration = Duration::from_secs(2);
/// The ping interval until the peer has answered the rollback check.
const UNCHECKED_INTERVAL: Duration = Duration::from_millis(100);
/// A peer counts as unable to connect after it has answered this many pings without sending one
/// while both of its links are up.  A reconnect takes less time.
const ONE_WAY_PONGS: u32 = 8;
/// A peer that can connect does so before it has answered this many.
const UNCONNECTED_PONGS: u32 = 3;
/// The links that a node keeps to each member (link.rs).
const LINKS: usize = 2;
/// A smaller advantage in round-trip time is not worth an election.
const RTT_MARGIN: Duration = Duration::from_millis(20);

// A peer that only has to reconnect does not count as unable to connect.
const _: () = assert!(
    CONNECT_TIMEOUT.as_millis() + RETRY_MAX.as_millis()
        < ONE_WAY_PONGS as u128 * PING_INTERVAL.as_millis()
);

impl Peers {
    /// The task that pings a member until its links are closed (heartbeats inform only the leader).
    /// Pings faster until the rollback check is answered: this node does not vote before that.
    pub(super) async fn ping_loop(self: Arc<Self>, id: NodeId, control: Weak<Link>) {
        while let Some(control) = control.upgrade() {
            let _ = timeout(PING_INTERVAL, control.wait_up()).await;
            self.check_rollback(id, &control).await;
            let sent = Instant::now();
            let sent_since_boot = boottime().ok();
            let pong = match control.call(PeerMsg::TimedPing, PING_INTERVAL).await {
                Ok(PeerMsg::TimedPong(pong, clock)) => {
                    self.record_clock(id, sent_since_boot, clock);
                    Ok(pong)
                }
                Ok(_) => Err(invalid("invalid reply to a ping")),
                Err(e) => Err(e),
            };
            if let Ok(pong) = &pong {
                self.compare_digest(id, pong.digest);
            }
            self.record_ping(id, pong, sent.elapsed());
            let interval = match self.get(id, |p| p.rollback_checked) {
                Some(true) => PING_INTERVAL,
                _ => UNCHECKED_INTERVAL,
            };
            drop(control);
            tick(interval).await;
        }
    }

    /// This node's reply to a ping.
    pub fn own_status(&self) -> Pong {
        let store = &self.me.store;
        Pong {
            last_index: self.own_last_index(),
            applied: store.committed(),
            compaction_index: store.compaction_index(),
            unhealthy: self.is_unhealthy(),
            quorum_rtt: self.quorum_rtt(),
            digest: store.digests().last(),
            resync: self.resync_index(),
        }
    }

    /// Records the peer's status and the round-trip time, and clears `needs_resync` once the log
    /// continues its state.  Logs when it goes up or down, has a new error, or has never answered.
    pub(super) fn record_ping(&self, id: NodeId, pong: io::Result<Pong>, took: Duration) {
        if let Ok(pong) = &pong {
            self.compaction_index
                .fetch_max(pong.compaction_index, Ordering::Relaxed);
        }
        let label = {
            let mut table = self.table.lock();
            let Some(peer) = table.get_mut(&id) else {
                return;
            };
            if let Ok(pong) = &pong {
                peer.last_index = pong.last_index;
                peer.unhealthy = pong.unhealthy;
                peer.quorum_rtt = pong.quorum_rtt;
                // Capping the old average lets one late pong be forgotten quickly.
                let last = peer.round_trip.unwrap_or(took);
                peer.round_trip = Some((3 * last.min(4 * took) + took) / 4);
                let shortest = peer.shortest_trip.map_or(took, |last| last + last / 16);
                peer.shortest_trip = Some(shortest.min(took));
                let [_, second, third] = peer.last_trips;
                peer.last_trips = [second, third, took];
                peer.note_applied(pong);
                peer.resync = pong.resync;
                let first = self.me.store.log().first_index();
                let has_caught_up =
                    pong.resync.is_none() && pong.applied.saturating_add(1) >= first;
                if has_caught_up && std::mem::take(&mut peer.needs_resync) {
                    log_info!("{}: caught up: resync no longer needed", peer.label());
                }
            }
            peer.pongs_since_pinged = match pong {
                Ok(_) => peer.pongs_since_pinged.saturating_add(1),
                Err(_) => 0,
            };
            let silent = peer.round_trip.is_none() && peer.since.elapsed() > SILENT_AFTER;
            let reason = match &pong {
                Err(e) if e.kind() == io::ErrorKind::InvalidData => Some(e.to_string()),
                Err(e) if silent && peer.down_reason.is_none() => Some(e.to_string()),
                _ => None,
            };
            // Repeat the check after an outage: either node may have been rolled back meanwhile.
            peer.rollback_checked &= pong.is_ok();
            let changed = peer.up != pong.is_ok();
            if changed {
                peer.up = pong.is_ok();
                peer.since = Instant::now();
            } else if reason.is_none() || reason == peer.down_reason {
                return;
            }
            peer.down_reason = reason;
            peer.label()
        };
        match pong {
            Ok(_) => log_info!("{label}: up"),
            Err(e) => log_warn!(e, "{label}: down"),
        }
    }

    /// Compares a peer's state digest with this node's at the same index, and logs a new outcome.
    /// The previous digest is compared again: this node may only now have reached its index.
    fn compare_digest(&self, id: NodeId, reported: Option<Digest>) {
        let digests = self.me.store.digests();
        let mut table = self.table.lock();
        let Some(peer) = table.get_mut(&id) else {
            return;
        };
        let before = std::mem::replace(&mut peer.digest, reported);
        for digest in [before, reported].into_iter().flatten() {
            let Some(diverged) = digests.matches(digest).map(|matches| !matches) else {
                continue;
            };
            if std::mem::replace(&mut peer.diverged, diverged) != diverged {
                let label = peer.label();
                let index = digest.index;
                if diverged {
                    log_warnx!("{label}: state diverged from this node at index {index}");
                } else {
                    log_info!("{label}: state matches again at index {index}");
                }
            }
        }
    }

    /// The members whose state differs from this node's, in order of ID.
    pub fn diverged_peers(&self) -> Vec<NodeId> {
        let mut nodes = self.ids(|peer| peer.diverged);
        nodes.sort();
        nodes
    }

    /// Whether this node's state differs from that of more than half of the other members.
    pub fn has_diverged(&self) -> bool {
        let table = self.table.lock();
        let others = table.values().filter(|p| p.links.is_some()).count();
        let diverged = table.values().filter(|p| p.diverged).count();
        diverged > 0 && 2 * diverged > others
    }

    /// Sets whether this node tells its peers that it should not lead.
    pub fn set_unhealthy(&self, unhealthy: bool) {
        self.unhealthy.store(unhealthy, Ordering::Relaxed);
    }

    pub fn is_unhealthy(&self) -> bool {
        self.unhealthy.load(Ordering::Relaxed)
    }

    /// Whether another voter is up and fit to lead.
    pub fn has_healthy_voter(&self) -> bool {
        self.table.lock().values().any(Peer::is_fit_to_lead)
    }

    /// Whether a voter other than `id` and this node is up, but unfit to lead.
    pub fn has_unfit_voter_besides(&self, id: NodeId) -> bool {
        let is_unfit = |p: &Peer| p.is_voter && p.up && !p.is_fit_to_lead();
        let table = self.table.lock();
        table.iter().any(|(other, p)| *other != id && is_unfit(p))
    }

    /// Whether enough other voters for a majority are up and have a round-trip time below `limit`.
    /// False if this node is the only voter.
    pub fn has_quorum_within(&self, limit: Duration) -> bool {
        let table = self.table.lock();
        let others = table.values().filter(|p| p.links.is_some() && p.is_voter);
        let is_near = |p: &&Peer| p.up && p.shortest_trip.is_some_and(|rtt| rtt < limit);
        others.clone().filter(is_near).count() >= others.count().div_ceil(2).max(1)
    }

    /// The shortest of the last few round trips to the peer.
    pub fn recent_trip(&self, id: NodeId) -> Option<Duration> {
        let trips = self.get(id, |peer| peer.last_trips)?;
        trips.into_iter().filter(|trip| !trip.is_zero()).min()
    }

    /// The members that have answered a ping and support protocol `version`, each with its round
    /// trip without load.
    pub fn round_trips(&self, version: u16) -> Vec<(NodeId, Duration)> {
        let table = self.table.lock();
        let members = table
            .iter()
            .filter(|(_, p)| p.links.is_some() && p.version >= version);
        members
            .filter_map(|(id, p)| Some((*id, p.shortest_trip?)))
            .collect()
    }

    /// Whether each of the last few round trips to the peer has taken longer than `limit`.
    pub fn is_farther_than(&self, id: NodeId, limit: Duration) -> bool {
        let is_farther = |peer: &Peer| peer.last_trips.iter().all(|trip| *trip > limit);
        self.get(id, is_farther) == Some(true)
    }

    /// The round-trip time within which a majority of the voters, counting this node, answers.
    /// None if too few of them are up.
    pub fn quorum_rtt(&self) -> Option<Duration> {
        let table = self.table.lock();
        let members = table.values().filter(|p| p.links.is_some() && p.is_voter);
        let others = members.clone().count();
        let live = members.filter(|p| p.up);
        let mut rtts: Vec<Duration> = live.filter_map(|p| p.round_trip).collect();
        rtts.sort();
        match others.div_ceil(2) {
            0 => Some(Duration::ZERO),
            needed => rtts.get(needed - 1).copied(),
        }
    }

    /// Whether a healthy voter reaches a quorum so much faster than this node that it should lead.
    pub fn has_high_latency(&self) -> bool {
        let Some(own) = self.quorum_rtt() else {
            return false;
        };
        let is_much_lower = |rtt: Duration| own > rtt.saturating_mul(4).saturating_add(RTT_MARGIN);
        let table = self.table.lock();
        let mut fit = table.values().filter(|p| p.is_fit_to_lead());
        fit.any(|p| p.quorum_rtt.is_some_and(is_much_lower))
    }

    /// Records a ping from the peer.  It shows that the peer can connect only if both of its links
    /// are up: one connection can outlast the fault that keeps the other from being replaced.
    pub fn note_pinged(&self, id: NodeId) {
        let connections = self.callers.lock().iter().filter(|of| **of == id).count();
        if connections >= LINKS {
            self.update(id, |peer| peer.pongs_since_pinged = 0);
        }
    }

    /// Whether a data node cannot connect to this node, although it answers pings and reaches a
    /// quorum.  It would follow this node as its leader, but could neither propose nor read.
    pub fn is_unreachable_for_member(&self) -> bool {
        let can_serve = |p: &Peer| p.up && !p.is_witness && p.resync.is_none();
        let table = self.table.lock();
        let mut serving = table.values().filter(|p| can_serve(p));
        serving.any(|p| p.quorum_rtt.is_some() && p.pongs_since_pinged >= ONE_WAY_PONGS)
    }

    /// Whether a peer would lose any election: it reaches neither a quorum nor this node.
    pub fn is_unelectable(&self, id: NodeId) -> bool {
        let is_cut_off =
            |p: &Peer| p.quorum_rtt.is_none() && p.pongs_since_pinged >= UNCONNECTED_PONGS;
        self.get(id, is_cut_off) == Some(true)
    }

    /// Whether so many voters have been out of reach for some time that the rest are no majority.
    /// During a membership change `voters` has two sets, and both need a majority.
    pub fn lacks_quorum(&self, voters: &[BTreeSet<NodeId>]) -> bool {
        let table = self.table.lock();
        let is_lost = |p: &Peer| {
            let has_acked = p.last_ack.is_some_and(|(_, at)| at.elapsed() < LOST_AFTER);
            !p.up && !has_acked && p.since.elapsed() >= PING_INTERVAL
        };
        let is_available =
            |id: &&NodeId| **id == self.me.node || !table.get(id).is_some_and(is_lost);
        let lacks_majority =
            |set: &BTreeSet<NodeId>| 2 * set.iter().filter(is_available).count() <= set.len();
        voters.iter().any(lacks_majority)
    }
}
