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

//! The leader's side of the session leases (lease.rs).  It records when each node last renewed, and
//! takes away what an unresponsive node holds:
//!
//! ```text
//! what        when                                          by
//! locks       no renewal for lock_expiry(session's lease)   LapseLease (fs/lock/expiry.rs)
//! delegation  no renewal for WANTED_MAX if another node     ReleaseDelegation
//!             waits for it, or else for UNWANTED_MAX
//! open files  the node is presumed dead                     EvictSession (fs/session.rs)
//! ```
//!
//! Each request says from when it renews the lock lease, if at all (renewals.rs).  So a node that
//! lags beyond its lease loses its locks as soon after the end of that lease as a dead one does.
//!
//! A node that applies nothing, because its disk is stalled or the log does not reach it, can use no
//! renewal of its delegation.  If another node waits for that, the leader ignores its requests after
//! STALLED_HOLDER_MAX.  The requests of release 0.4.0 name no start, so the leader likewise ignores
//! them once such a node has locks and has been stalled for its lease.
//!
//! Renewals are not logged, so a new leader first gives every node a full lease.  So does one that
//! was stalled or without a quorum.  Until a decision in this table is applied, the leader answers
//! no ReadIndex request of that node: the answer would renew a lease without showing the node what
//! it has lost.

use super::lease::now;
use crate::env::clock::tick;
use crate::fs::op::Op;
use crate::fs::session::{self, SessionRecord};
use crate::fs::{Delegation, delegation, lock};
use crate::meta::{Meta, MetaResult};
use crate::peer::{PING_INTERVAL, PeerView, Peers};
use crate::raft::config::Raft;
use crate::raft::leader_lease::Leases;
use crate::raft::submit::{lease_age, submit_ops};
use crate::store::Store;
use crate::util::Mutex;
use common::fs::{NodeId, SessionId};
use common::log_warnx;
use common::timing::{
    DEAD_AFTER, EXPIRY_SLACK, LOCK_LEASE_MIN, PROBE_GAP, RECALL_GAP, UNWANTED_MAX, WANTED_MAX,
    lock_expiry,
};
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// How long an awaited holder may be behind the leader without applying any entry.
const STALLED_HOLDER_MAX: Duration = Duration::from_secs(10);
/// How long a locker of release 0.4.0 may be stalled beyond its lease; only pings show its progress.
const STALLED_LOCKER_SLACK: Duration = Duration::from_secs(3);
/// How often the leader checks the leases.
const TICK: Duration = Duration::from_millis(500);
/// After a longer time without a check or without a quorum, the leader may have missed renewals.
const STALLED: Duration = Duration::from_secs(3);
/// A decision that is not applied after this long is proposed again.
const EXPIRE_AGAIN: Duration = Duration::from_secs(5);
/// The environment variable with which tests override DEAD_AFTER, in seconds.
const DEAD_AFTER_ENV: &str = "DFSD_DEAD_AFTER";
/// By this time after an election or a stall, every live node has contacted the leader.
const CONTACT_GRACE: Duration = Duration::from_secs(10);

// A live node probes a new leader before it can be evicted.
const _: () = assert!(2 * PROBE_GAP.as_millis() < CONTACT_GRACE.as_millis());
// A late check does not count as a stall, which would restart all leases.
const _: () = assert!(2 * TICK.as_millis() < STALLED.as_millis());
// A stall that is too short to be noticed does not expire the locks of a live node.
const _: () = assert!(
    STALLED.as_millis() + PROBE_GAP.as_millis()
        < LOCK_LEASE_MIN.as_millis() + EXPIRY_SLACK.as_millis()
);
// Pings report a holder's progress, so it gets several before it counts as stalled.
const _: () = assert!(4 * PING_INTERVAL.as_millis() < STALLED_HOLDER_MAX.as_millis());

/// The leader's record of each node's last renewal, and of the expiries in progress.
#[derive(Default)]
pub struct Liveness {
    table: Mutex<Renewals>,
}

#[derive(Default)]
struct Renewals {
    last_contact: HashMap<NodeId, Duration>,
    /// For each node, the latest time from which it may count its lock lease.
    lease_start: HashMap<NodeId, Duration>,
    /// The sessions whose locks are being expired, with their node and the time of the proposal.
    expiring: HashMap<SessionId, (NodeId, Duration)>,
    /// The sessions that are being evicted, with their node and the time of the proposal.
    evicting: HashMap<SessionId, (NodeId, Duration)>,
    /// The sessions whose delegation is being revoked, with their node and the proposal's time.
    revoking: HashMap<SessionId, (NodeId, Duration)>,
    /// For each node, when a recall of its delegation was last forwarded by the leader or failed.
    wanted: HashMap<NodeId, Duration>,
    /// The nodes that hold or await a lock under a lease that has not lapsed, with its length.
    lockers: HashMap<NodeId, Duration>,
    /// For each awaited holder or locker that is behind, its applied index and since when it has had that.
    behind: HashMap<NodeId, (u64, Duration)>,
    /// This node's term as the leader, and since when it has been checking without a gap.
    leads: Option<(u64, Duration)>,
    checked_at: Duration,
}

impl Liveness {
    /// Records a ReadIndex request of release 0.4.0, which renews the leases of `node` in full
    /// unless that is stalled.  Returns whether to answer it.
    pub fn renew_in_full(&self, node: NodeId) -> bool {
        let is_stalled = self.table.lock().is_stalled_locker(node);
        !is_stalled && self.renew(node, Some(Duration::ZERO))
    }

    /// Records a ReadIndex request of `node`, which renews its lock lease from `age` ago, if at all.
    /// Returns whether to answer it.  Not while an expiry, revocation or eviction for the node is
    /// yet to be applied.  The request of a stalled holder is neither recorded nor answered.
    pub fn renew(&self, node: NodeId, age: Option<Duration>) -> bool {
        let mut table = self.table.lock();
        if table.is_stalled_holder(node) {
            return false;
        }
        let now = now();
        table.last_contact.insert(node, now);
        if let Some(age) = age {
            let start = table.lease_start.entry(node).or_default();
            *start = now.saturating_sub(age).max(*start);
        }
        let decisions = [&table.expiring, &table.revoking, &table.evicting];
        let mut pending = decisions.into_iter().flat_map(HashMap::values);
        !pending.any(|(of, _)| *of == node)
    }

    /// Records that another node waits for the delegation of `node`, which hastens its revocation.
    pub fn note_wanted(&self, node: NodeId) {
        self.table.lock().wanted.insert(node, now());
    }

    /// Records that the end of the session's delegation is applied, so its node may renew again.
    pub fn note_delegation_released(&self, session: SessionId) {
        self.table.lock().revoking.remove(&session);
    }

    /// Records that the eviction of the session is applied, so its node may renew again.
    pub fn note_session_evicted(&self, session: SessionId) {
        self.table.lock().evicting.remove(&session);
    }
}

impl Renewals {
    /// Records a lease check at `now`, and returns since when this leader has checked without a
    /// gap.  Silence counts only from then: a new or stalled leader may have missed renewals.
    fn begin_check(&mut self, term: u64, now: Duration) -> Duration {
        let stalled = now.saturating_sub(self.checked_at) > STALLED;
        self.checked_at = now;
        match self.leads {
            Some((of, since)) if of == term && !stalled => since,
            leadership => {
                // Proposals of the same term may still commit, so they stay on record.
                if leadership.is_none_or(|(of, _)| of != term) {
                    self.expiring.clear();
                    self.evicting.clear();
                }
                self.behind.clear();
                self.leads = Some((term, now));
                now
            }
        }
    }

    /// Counts silence only from `now` on.  Earlier decisions stay, because they may still commit.
    fn restart_leases(&mut self, now: Duration) {
        self.behind.clear();
        self.leads = self.leads.map(|(term, _)| (term, now));
    }

    /// Whether to propose now to release the session's locks: its lease plus a margin has passed,
    /// counted from `since` at the earliest.  The decision is recorded and final, and is proposed
    /// again until it is applied.
    fn decide_lock_expiry(
        &mut self,
        id: SessionId,
        session: &SessionRecord,
        since: Duration,
        now: Duration,
    ) -> bool {
        let node = session.node;
        let start = self.lease_start.get(&node).copied().unwrap_or_default();
        let limit = lock_expiry(session.lease);
        let expires = match self.expiring.get(&id) {
            Some((_, at)) => now.saturating_sub(*at) > EXPIRE_AGAIN,
            None => now.saturating_sub(start.max(since)) > limit,
        };
        if expires {
            self.expiring.insert(id, (node, now));
        }
        expires
    }

    /// Replaces the record of lagging nodes, given each with its applied index.  Keeps those that
    /// have locks or an awaited delegation, each with the time since which that index has not
    /// moved.
    fn note_behind(&mut self, holders: Vec<(NodeId, u64)>, now: Duration) {
        let before = std::mem::take(&mut self.behind);
        for (node, applied) in holders {
            if self.lockers.contains_key(&node) || self.is_awaited(node, now) {
                let same = before.get(&node).filter(|(was, _)| *was == applied);
                self.behind.insert(node, *same.unwrap_or(&(applied, now)));
            }
        }
    }

    /// Whether another node has asked for the write delegation of `node` within the last
    /// RECALL_GAP.
    fn is_awaited(&self, node: NodeId, now: Duration) -> bool {
        let is_recent = |at: &Duration| now.saturating_sub(*at) < RECALL_GAP;
        self.wanted.get(&node).is_some_and(is_recent)
    }

    /// How long `node` has been behind without applying anything.  Measured at the last check, so
    /// that a stall of the leader does not count.
    fn stalled_for(&self, node: NodeId) -> Duration {
        let since = self.behind.get(&node).map(|(_, since)| *since);
        self.checked_at
            .saturating_sub(since.unwrap_or(Duration::MAX))
    }

    /// Whether `node` has locks, and has been stalled for longer than its lease.
    fn is_stalled_locker(&self, node: NodeId) -> bool {
        let limit = |lease: &Duration| lease.saturating_add(STALLED_LOCKER_SLACK);
        let lease = self.lockers.get(&node);
        lease.is_some_and(|lease| self.stalled_for(node) > limit(lease))
    }

    /// Whether `node` has been stalled for too long while another node awaits its delegation.
    fn is_stalled_holder(&self, node: NodeId) -> bool {
        self.is_awaited(node, self.checked_at) && self.stalled_for(node) > STALLED_HOLDER_MAX
    }

    /// Whether to propose now to revoke the delegation of `node`: it has been silent, counted from
    /// `since` at the earliest, for WANTED_MAX if another node waits, or else for UNWANTED_MAX.
    /// The decision is recorded and final, and is proposed again until it is applied.
    fn decide_revocation(
        &mut self,
        delegation: &Delegation,
        node: NodeId,
        since: Duration,
        now: Duration,
    ) -> bool {
        let contact = self.last_contact.get(&node).copied().unwrap_or_default();
        let silent = now.saturating_sub(contact.max(since));
        let revokes = match self.revoking.get(&delegation.session) {
            Some((_, at)) => now.saturating_sub(*at) > EXPIRE_AGAIN,
            None if self.wanted.get(&node) > Some(&contact) => silent > WANTED_MAX,
            None => !delegation.is_global() && silent > UNWANTED_MAX,
        };
        if revokes {
            self.revoking.insert(delegation.session, (node, now));
        }
        revokes
    }

    /// Whether to propose now to evict the session of a presumed-dead node.  The decision is
    /// recorded, is final even if the node responds, and is proposed again until it is applied.
    fn decide_eviction(
        &mut self,
        session: SessionId,
        node: NodeId,
        is_dead: bool,
        now: Duration,
    ) -> bool {
        let evicts = match self.evicting.get(&session) {
            Some((_, at)) => now.saturating_sub(*at) > EXPIRE_AGAIN,
            None => is_dead,
        };
        if evicts {
            self.evicting.insert(session, (node, now));
        }
        evicts
    }
}

/// The time without a pong after which a node is presumed dead.
pub fn dead_after() -> Duration {
    let after = std::env::var(DEAD_AFTER_ENV).ok();
    let after = after.and_then(|seconds| seconds.parse().ok());
    after.map_or(DEAD_AFTER, Duration::from_secs)
}

/// The task that, on the leader, expires the locks, delegations and sessions of unresponsive nodes.
pub async fn expire(raft: Raft, leases: Arc<Leases>, liveness: Arc<Liveness>) {
    let peers = &leases.peers;
    let meta = peers.me.store.meta();
    let me = peers.me.node;
    let dead_after = dead_after();
    let applied = |node| peers.applied(node);
    loop {
        tick(TICK).await;
        // A leader that is cut off keeps its role.  Its decisions are final, so they would take
        // effect after the outage, against nodes that are back.
        if lease_age(&raft).is_none_or(|age| age > STALLED) {
            liveness.table.lock().restart_leases(now());
        }
        for (node, session) in expired_locks(meta, me, leader_term(&raft), &liveness) {
            // Older data starts at a cluster version that lacks `LapseLease` (cluster/version.rs).
            if !peers.me.may_propose() {
                break;
            }
            // Revoke the delegation first: writes made under the locks must not commit after
            // another node has acquired them.
            let release = Op::ReleaseDelegation { session };
            let lapse = Op::LapseLease { session };
            if submit_ops(&raft, &leases, [release, lapse]).await {
                log_warnx!("node {node}: unresponsive: releasing its locks to rivals");
            }
        }
        for (node, session) in expired_delegations(meta, me, &liveness, applied) {
            if submit_ops(&raft, &leases, [Op::ReleaseDelegation { session }]).await {
                log_warnx!("node {node}: unresponsive: revoking its delegation");
            }
        }
        for (node, session) in dead_sessions(&raft, peers, &liveness, dead_after) {
            if submit_ops(&raft, &leases, [Op::EvictSession { session }]).await {
                log_warnx!("node {node}: presumed dead: releasing its open files");
            }
        }
    }
}

/// The current term, if this node is the leader.
fn leader_term(raft: &Raft) -> Option<u64> {
    let m = raft.metrics();
    let m = m.borrow_watched();
    m.state.is_leader().then_some(m.current_term)
}

/// On the leader of `term`, the sessions of other nodes whose lease on their file locks has run
/// out.  Also records since when this node leads (`leads`), even if the sessions are unreadable:
/// the checks of delegations and dead nodes depend on that.
fn expired_locks(
    meta: &Meta,
    me: NodeId,
    term: Option<u64>,
    liveness: &Liveness,
) -> Vec<(NodeId, SessionId)> {
    // Read these before locking the table, which every ReadIndex request needs.
    let holders = term.map_or(Ok(Vec::new()), |_| sessions_in(meta));
    let mut table = liveness.table.lock();
    let Some(term) = term else {
        table.leads = None;
        table.lockers.clear();
        table.expiring.clear();
        table.evicting.clear();
        return Vec::new();
    };
    let now = now();
    let since = table.begin_check(term, now);
    let Ok(mut holders) = holders else {
        return Vec::new();
    };
    holders.retain(|(_, record, has_locks)| *has_locks && record.node != me);
    table.lockers = holders
        .iter()
        .map(|(_, it, _)| (it.node, it.lease))
        .collect();
    // An expiry is complete when the session has lapsed or ended, or has no locks.
    table
        .expiring
        .retain(|id, _| holders.iter().any(|(session, ..)| session == id));
    holders.retain(|(id, record, _)| table.decide_lock_expiry(*id, record, since, now));
    holders
        .iter()
        .map(|(id, record, _)| (record.node, *id))
        .collect()
}

/// On the leader, the sessions of silent or stalled nodes whose delegations must be revoked now.
/// Call it after `expired_locks`, which records in `leads` whether and since when this node leads.
fn expired_delegations(
    meta: &Meta,
    me: NodeId,
    liveness: &Liveness,
    applied: impl Fn(NodeId) -> u64,
) -> Vec<(NodeId, SessionId)> {
    let Ok(mut delegations) = delegation::with_nodes(&meta.read()) else {
        liveness.table.lock().behind.clear();
        return Vec::new();
    };
    let lockers = liveness.table.lock().lockers.clone();
    let holders = delegations
        .iter()
        .map(|(node, _)| *node)
        .chain(lockers.into_keys());
    let holders = holders.map(|node| (node, applied(node)));
    let behind = Vec::from_iter(holders.filter(|(_, index)| *index < applied(me)));
    let mut table = liveness.table.lock();
    table.note_behind(behind, now());
    let Some((_, since)) = table.leads else {
        table.revoking.clear();
        return Vec::new();
    };
    let exists = |id: &SessionId| delegations.iter().any(|(_, d)| d.session == *id);
    table.revoking.retain(|id, _| exists(id));
    delegations.retain(|(node, delegation)| {
        *node != me && table.decide_revocation(delegation, *node, since, now())
    });
    let sessions = delegations.iter().map(|(node, d)| (*node, d.session));
    sessions.collect()
}

/// All sessions, each with whether it holds or awaits a lock under a lease that has not lapsed.
pub fn sessions(store: &Store) -> MetaResult<Vec<(SessionId, SessionRecord, bool)>> {
    sessions_in(store.meta())
}

fn sessions_in(meta: &Meta) -> MetaResult<Vec<(SessionId, SessionRecord, bool)>> {
    let meta = meta.read();
    let sessions = session::sessions(&meta)?.into_iter();
    let has_locks = |id| MetaResult::Ok(lock::has_any(&meta, id)? && !lock::is_lapsed(&meta, id)?);
    sessions
        .map(|(id, s)| Ok((id, s, has_locks(id)?)))
        .collect()
}

/// On the leader, the sessions of presumed-dead nodes, to be evicted so that they keep no unlinked
/// files alive.  Call it after `expired_locks`, which sets `leads`; CONTACT_GRACE counts from that.
fn dead_sessions(
    raft: &Raft,
    peers: &Peers,
    liveness: &Liveness,
    dead_after: Duration,
) -> Vec<(NodeId, SessionId)> {
    let store = &peers.me.store;
    let active = {
        let meta = store.meta().read();
        let Ok(mut sessions) = session::sessions(&meta) else {
            return Vec::new();
        };
        sessions.retain(|(id, _)| !session::is_evicted(&meta, *id).unwrap_or(true));
        sessions
    };
    let replication = raft.metrics().borrow_watched().replication.clone();
    let replication = replication.unwrap_or_default();
    let first = store.log().first_index();
    let has_log = |node| {
        let matched = replication.get(&node).copied().flatten();
        matched.map_or(0, |id| id.index) + 1 >= first
    };
    let mut table = liveness.table.lock();
    let Some((_, since)) = table.leads else {
        return Vec::new();
    };
    let is_active = |id: &SessionId| active.iter().any(|(session, _)| session == id);
    table.evicting.retain(|id, _| is_active(id));
    let now = now();
    let grace_cutoff = now.saturating_sub(CONTACT_GRACE.min(dead_after));
    let mut dead = Vec::new();
    for (session, SessionRecord { node, .. }) in active {
        let contact = table.last_contact.get(&node).copied().unwrap_or_default();
        let is_dead = node != peers.me.node
            && since < grace_cutoff
            && peers.view(node).is_some_and(|view| {
                is_presumed_dead(&view, has_log(node), dead_after)
                    && (view.up || contact < grace_cutoff)
            });
        if table.decide_eviction(session, node, is_dead, now) {
            dead.push((node, session));
        }
    }
    dead
}

/// Whether a peer is presumed dead: it has been down for longer than `after`, or the entries that
/// it lacks are purged.  A live peer is spared if the log still continues its own (`has_log`).
fn is_presumed_dead(view: &PeerView, has_log: bool, after: Duration) -> bool {
    if view.up {
        view.needs_resync && !has_log
    } else {
        view.needs_resync || view.since > after
    }
}

#[cfg(test)]
mod tests;
