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

use super::link::Link;
use super::wire::{PeerMsg, Pong};
use super::{Peer, Peers, PING_INTERVAL};
use crate::env::clock::{tick, timeout, Instant};
use crate::meta::digest::Digest;
use crate::util::invalid;
use common::fs::NodeId;
use common::{log_info, log_warn, log_warnx};
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A peer that has not answered since startup is logged as down only after this long, because the
/// whole cluster may be starting.
const SILENT_AFTER: Duration = Duration::from_secs(10);
/// A voter that answers neither pings nor heartbeats for this long is out of reach.
const LOST_AFTER: Duration = Duration::from_secs(2);
/// The ping interval until the peer has answered the rollback check.
const RECALL_AGAIN: Duration = Duration::from_millis(100);
/// A smaller advantage in round-trip time is not worth an election.
const NEARER: Duration = Duration::from_millis(20);

impl Peers {
    /// The task that pings a member until its links are closed.  openraft's heartbeats do not
    /// suffice: only the leader sends them, and every node needs the status of its peers.
    pub(super) async fn watch(self: Arc<Self>, id: NodeId, control: Weak<Link>) {
        while let Some(control) = control.upgrade() {
            let _ = timeout(PING_INTERVAL, control.up()).await;
            self.ask_to_recall(id, &control).await;
            let sent = Instant::now();
            let pong = match control.call(PeerMsg::Ping, PING_INTERVAL).await {
                Ok(PeerMsg::Pong(pong)) => Ok(pong),
                Ok(_) => Err(invalid("invalid reply to a ping")),
                Err(e) => Err(e),
            };
            if let Ok(pong) = &pong {
                self.compare(id, pong.digest);
            }
            self.heard(id, pong, sent.elapsed());
            let has_recalled = self.table.lock().get(&id).is_some_and(|p| p.has_recalled);
            drop(control);
            tick(match has_recalled {
                true => PING_INTERVAL,
                false => RECALL_AGAIN,
            })
            .await;
        }
    }

    /// This node's reply to a ping.
    pub fn own_status(&self) -> Pong {
        let store = &self.me.store;
        Pong {
            last_index: self.own_last_index(),
            applied: store.committed(),
            floor: store.compaction_index(),
            sick: self.is_sick(),
            reach: self.reach(),
            digest: store.digests().last(),
            resync: self.resync(),
        }
    }

    /// Records the result of a ping and its round-trip time.  Logs when the peer goes up or down,
    /// or is down for a new reason.
    pub(super) fn heard(&self, id: NodeId, pong: io::Result<Pong>, took: Duration) {
        if let Ok(pong) = &pong {
            self.floor.fetch_max(pong.floor, Ordering::Relaxed);
        }
        let label = {
            let mut table = self.table.lock();
            let Some(peer) = table.get_mut(&id) else {
                return;
            };
            if let Ok(pong) = &pong {
                peer.last_index = pong.last_index;
                peer.sick = pong.sick;
                peer.reach = pong.reach;
                // Capping the old average lets one late pong be forgotten quickly.
                let last = peer.round_trip.unwrap_or(took);
                peer.round_trip = Some((3 * last.min(4 * took) + took) / 4);
                peer.note_applied(pong);
                peer.resync = pong.resync;
                let first = self.me.store.log().first_index();
                let has_it = pong.resync.is_none() && pong.applied.saturating_add(1) >= first;
                if has_it && std::mem::take(&mut peer.needs_resync) {
                    log_info!("{}: caught up: resync no longer needed", peer.label());
                }
            }
            let silent = peer.round_trip.is_none() && peer.since.elapsed() > SILENT_AFTER;
            let refused = match &pong {
                Err(e) if e.kind() == io::ErrorKind::InvalidData => Some(e.to_string()),
                Err(e) if silent && peer.refused.is_none() => Some(e.to_string()),
                _ => None,
            };
            // Repeat the check after an outage: either node may have been rolled back meanwhile.
            peer.has_recalled &= pong.is_ok();
            let changed = peer.up != pong.is_ok();
            if changed {
                peer.up = pong.is_ok();
                peer.since = Instant::now();
            } else if refused.is_none() || refused == peer.refused {
                return;
            }
            peer.refused = refused;
            peer.label()
        };
        match pong {
            Ok(_) => log_info!("{label}: up"),
            Err(e) => log_warn!(e, "{label}: down"),
        }
    }

    /// Compares a peer's state digest with this node's at the same index, and logs a change.  The
    /// previous digest is compared again, because this node may only now have reached its index.
    fn compare(&self, id: NodeId, told: Option<Digest>) {
        let digests = self.me.store.digests();
        let mut table = self.table.lock();
        let Some(peer) = table.get_mut(&id) else {
            return;
        };
        let before = std::mem::replace(&mut peer.digest, told);
        for digest in [before, told].into_iter().flatten() {
            let differs = match digests.matches(digest) {
                Some(agree) => !agree,
                None => continue,
            };
            if std::mem::replace(&mut peer.differs, differs) != differs {
                let (label, index) = (peer.label(), digest.index);
                match differs {
                    true => log_warnx!("{label}: state diverged from this node at index {index}"),
                    false => log_info!("{label}: state matches again at index {index}"),
                }
            }
        }
    }

    /// The members whose state differs from this node's, in order of ID.
    pub fn differing(&self) -> Vec<NodeId> {
        let table = self.table.lock();
        let differing = table.iter().filter(|(_, peer)| peer.differs);
        let mut nodes: Vec<NodeId> = differing.map(|(id, _)| *id).collect();
        nodes.sort();
        nodes
    }

    /// Whether this node's state differs from that of more than half of the other members.
    pub fn is_odd(&self) -> bool {
        let table = self.table.lock();
        let others = table.values().filter(|p| p.links.is_some()).count();
        let differing = table.values().filter(|p| p.differs).count();
        differing > 0 && 2 * differing > others
    }

    /// Sets whether this node tells its peers that it should not lead.
    pub fn say_sick(&self, sick: bool) {
        self.sick.store(sick, Ordering::Relaxed);
    }

    pub fn is_sick(&self) -> bool {
        self.sick.load(Ordering::Relaxed)
    }

    /// Whether another voter is up and fit to lead.
    pub fn is_any_well(&self) -> bool {
        let table = self.table.lock();
        let mut peers = table.values();
        peers.any(|p| p.up && p.votes && !p.sick && !p.needs_resync)
    }

    /// The round-trip time within which a majority of the voters, counting this node, answers.
    /// None if too few of them are up.
    pub fn reach(&self) -> Option<Duration> {
        let table = self.table.lock();
        let members = table.values().filter(|p| p.links.is_some() && p.votes);
        let (mut others, mut ways) = (0_usize, Vec::new());
        for peer in members {
            others += 1;
            ways.extend(peer.round_trip.filter(|_| peer.up));
        }
        ways.sort();
        match others.div_ceil(2) {
            0 => Some(Duration::ZERO),
            needed => ways.get(needed - 1).copied(),
        }
    }

    /// Whether a healthy voter reaches a quorum so much faster than this node that it should lead.
    pub fn is_far(&self) -> bool {
        let Some(own) = self.reach() else {
            return false;
        };
        let nearer = |reach: Duration| own > reach.saturating_mul(4).saturating_add(NEARER);
        let table = self.table.lock();
        let mut fit = table
            .values()
            .filter(|p| p.up && p.votes && !p.sick && !p.needs_resync);
        fit.any(|p| p.reach.is_some_and(nearer))
    }

    /// Whether a majority of one of the voter sets has been out of reach for some time.  There
    /// are two sets during a membership change.
    pub fn lacks_quorum(&self, voters: &[BTreeSet<NodeId>]) -> bool {
        let table = self.table.lock();
        let is_lost = |p: &Peer| {
            let has_followed = p.followed.is_some_and(|(_, at)| at.elapsed() < LOST_AFTER);
            !p.up && !has_followed && p.since.elapsed() >= PING_INTERVAL
        };
        let is_there = |id: &&NodeId| **id == self.me.node || !table.get(id).is_some_and(is_lost);
        let lacks = |set: &BTreeSet<NodeId>| 2 * set.iter().filter(is_there).count() <= set.len();
        voters.iter().any(lacks)
    }
}
