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

//! Linearizable reads by Raft's ReadIndex protocol.  A read barrier obtains a read index from the
//! leader and waits until this node has applied it.  The node then sees every operation that any
//! node had acknowledged after its commit.
//!
//! A node acknowledges an entry only after applying it.  The leader has then reported that entry as
//! committed, or has offered it for an early commit (early_commit.rs).  So the leader first waits
//! for the commit of its offers.  The read index is then the highest index that it has applied
//! itself, reported as committed or offered.  A reply to a follower also covers the leader's commit
//! index, because a read on the leader can see an entry that is still being applied.  The leader
//! answers at once while its lease holds, and otherwise after a round of heartbeats.
//!
//! A follower has one request in flight, which serves all callers that arrived before it was sent.
//! Renewals are sent beside it, so that no caller waits for one.  A read lease (read_lease/) avoids
//! most requests.

mod announce;
mod renewal;

use super::config::Raft;
use super::early_commit;
use super::leader_lease::Leases;
use super::proposer::{ClientId, Proposer};
use super::read_lease::{HeldLease, SharedLease};
use crate::env::clock::{Instant, sleep, timeout, timeout_at};
use crate::env::task::spawn;
use crate::fs::inode_set::InodeSet;
use crate::metrics::BARRIER;
use crate::peer::Peers;
use crate::peer::wire::{Lease, LeaseLengths, PeerMsg};
use common::fs::{FsError, NodeId};
use common::log_debug;
use common::timing::{HEARTBEAT, LEADER_LEASE, LEADER_LEASE_SLACK, OVERHANG};
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Time limit for a ReadIndex request, which may include a round of heartbeats.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for that round of heartbeats.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause before a failed request is repeated.
const RETRY: Duration = Duration::from_millis(50);
/// Before this cluster version, a new leader may assume that the contents part of its predecessor's
/// read lease has ended with that node's leader lease.
const ONE_LENGTH_SINCE: u16 = 20;
/// The first protocol version in which a request says from when it renews the lock lease.
const LEASE_AGE_SINCE: u16 = 20;

// A confirmation survives a lost heartbeat.
const _: () = assert!(2 * HEARTBEAT.as_millis() < CONFIRM_TIMEOUT.as_millis());
// A follower waits for as long as the leader may take to commit its offers and to confirm.
const _: () = assert!(
    early_commit::COMMIT_TIMEOUT.as_millis() + CONFIRM_TIMEOUT.as_millis()
        < REQUEST_TIMEOUT.as_millis()
);

type Waiter = oneshot::Sender<u64>;

#[derive(Clone)]
pub struct ReadIndex {
    raft: Raft,
    leases: Arc<Leases>,
    applied: watch::Receiver<u64>,
    waiters: mpsc::UnboundedSender<Waiter>,
    announced: Arc<announce::Announcements>,
}

impl ReadIndex {
    /// Starts the task that sends the ReadIndex requests.
    pub fn start(raft: Raft, leases: Arc<Leases>, applied: watch::Receiver<u64>) -> ReadIndex {
        let (waiters, queue) = mpsc::unbounded_channel();
        spawn(request_loop(raft.clone(), leases.clone(), queue));
        ReadIndex {
            raft,
            leases,
            applied,
            waiters,
            announced: Arc::default(),
        }
    }

    /// Obtains a read index before `deadline`, by a request of its own that delays no other caller.
    /// The request renews this node's lock lease from `age` ago, if at all (session/renewals.rs).
    pub async fn renew(&self, age: Option<Duration>, deadline: Instant) -> Option<u64> {
        let answer = async {
            loop {
                match ask_leader(&self.raft, &self.leases, age).await {
                    Ok(Some(index)) => return index,
                    Ok(None) => {}
                    Err(e) => log_debug!("read barrier: {e}"),
                }
                sleep(RETRY).await;
            }
        };
        timeout_at(deadline, answer).await.ok()
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.raft.server_metrics().borrow_watched().current_leader
    }

    pub fn peers(&self) -> &Peers {
        &self.leases.peers
    }

    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.leases.peers.me.node)
    }

    /// Whether this node has just heard from the leader or, as the leader, from a quorum.
    pub fn has_leader_contact(&self) -> bool {
        let silence = match confirmed_at(&self.raft, &self.leases) {
            Some(at) => at.elapsed(),
            None => self.leases.since_leader_contact(),
        };
        silence < LEADER_LEASE
    }

    /// Waits until this node has applied every acknowledged change to the inodes in `scope`.  Asks
    /// the leader for a read index, unless it has granted this node a read lease on them and no
    /// pending operation of `proposer` may change them.
    pub async fn wait_for_inodes(
        &self,
        scope: &InodeSet,
        proposer: &Proposer,
        deadline: Instant,
    ) -> Result<(), FsError> {
        let began = Instant::now();
        let passed = async {
            if let Some(index) = self.leases.held.check(scope) {
                // Apply the lease's index first: `may_change` resolves names in the local state.
                self.wait_applied(index, deadline).await?;
                if !proposer.may_change(scope) {
                    self.leases.held.local_reads.fetch_add(1, Ordering::Relaxed);
                    // An own operation may be half applied, and so no longer show what it changes.
                    let visible = self.leases.peers.me.store.visible_index();
                    return self.wait_applied(visible, deadline).await;
                }
            }
            self.wait(deadline).await
        };
        let passed = passed.await;
        BARRIER.record(began.elapsed());
        passed
    }

    /// Lets the mount `client` answer some reads itself under this node's read lease, if that is
    /// worthwhile.  This share of the lease excludes what the pending operations of `proposer` may
    /// change.
    pub fn share_lease(&self, client: ClientId, proposer: &Proposer) -> Option<SharedLease> {
        let held = &self.leases.held;
        if !held.is_worth_sharing() {
            return None;
        }
        // In this order: an operation that is queued after the share is created revokes it.
        let mut share = held.share(client.0, self.last_applied())?;
        let Some(written) = proposer.written_inodes() else {
            held.revoke_share(client.0);
            return None;
        };
        share.except.add(&written);
        Some(share)
    }

    /// The read lease that this node holds.
    pub fn held_lease(&self) -> &Arc<HeldLease> {
        &self.leases.held
    }

    /// Read barrier: waits until this node has applied all that any node acknowledged before now.
    pub async fn wait(&self, deadline: Instant) -> Result<(), FsError> {
        let index = self.index(deadline).await?;
        self.wait_applied(index, deadline).await
    }

    /// The index that a linearizable read must wait for; it may not be applied here yet.
    pub async fn index(&self, deadline: Instant) -> Result<u64, FsError> {
        let index = if self.raft.is_leader() {
            read_index(&self.raft, &self.leases).await
        } else {
            None
        };
        match index {
            Some(index) => Ok(index),
            None => self.request(deadline).await,
        }
    }

    /// The last index that this node knows to be committed.
    pub fn committed(&self) -> u64 {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        committed.map_or(0, |id| id.index)
    }

    pub fn last_applied(&self) -> u64 {
        *self.applied.borrow()
    }

    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), FsError> {
        let mut applied = self.applied.clone();
        let wait = applied.wait_for(|&at| at >= index);
        let waited = timeout_at(deadline, wait).await;
        let waited = waited.map_err(|_| FsError::TimedOut)?;
        waited.map(drop).map_err(|_| FsError::Io)
    }

    /// Has the request task obtain a read index.  Fails with NoQuorum at the deadline.
    async fn request(&self, deadline: Instant) -> Result<u64, FsError> {
        let (tx, rx) = oneshot::channel();
        self.waiters.send(tx).map_err(|_| FsError::Io)?;
        let index = timeout_at(deadline, rx).await;
        let index = index.map_err(|_| FsError::NoQuorum)?;
        index.map_err(|_| FsError::Io)
    }
}

/// The task that repeats one request for all waiting callers, until it succeeds or they time out.
async fn request_loop(
    raft: Raft,
    leases: Arc<Leases>,
    mut waiters: mpsc::UnboundedReceiver<Waiter>,
) {
    while let Some(first) = waiters.recv().await {
        let mut all = vec![first];
        all.extend(std::iter::from_fn(|| waiters.try_recv().ok()));
        let index = loop {
            all.retain(|w| !w.is_closed());
            if all.is_empty() {
                break None;
            }
            match ask_leader(&raft, &leases, None).await {
                Ok(Some(index)) => break Some(index),
                Ok(None) => {}
                Err(e) => log_debug!("read barrier: {e}"),
            }
            sleep(RETRY).await;
        };
        for waiter in all {
            // There is no index only if all waiters have gone.
            index.map(|index| waiter.send(index));
        }
    }
}

/// Asks the leader, which may be this node, for a read index; None if no leader can answer now.
/// `lease_age` is as in `PeerMsg::ReadIndexRenewing`.
async fn ask_leader(
    raft: &Raft,
    leases: &Leases,
    lease_age: Option<Duration>,
) -> io::Result<Option<u64>> {
    let leader = raft.server_metrics().borrow_watched().current_leader;
    let Some(leader) = leader else {
        return Ok(None);
    };
    if leader == leases.peers.me.node {
        return Ok(read_index(raft, leases).await);
    }
    // An older leader counts every request as a full renewal, which is safe.
    let request = if leases.peers.version(leader) >= Some(LEASE_AGE_SINCE) {
        PeerMsg::ReadIndexRenewing { lease_age }
    } else {
        PeerMsg::ReadIndex
    };
    let leader = leases.peers.control(leader)?;
    match leader.call(request, REQUEST_TIMEOUT).await? {
        PeerMsg::ReadIndexRep(index) => Ok(index),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// The read index for a follower; None if this node cannot confirm that it leads.  It covers the
/// commit index, because a read on the leader can see an entry that is still being applied.
pub async fn answer(raft: &Raft, leases: &Leases) -> Option<u64> {
    leases.raise_acked_index(leases.peers.me.store.log().commit_index());
    read_index(raft, leases).await
}

/// On the leader: grants `node` a read lease.  None if the leader lease has ended or is void, or
/// `node` is no member.  Only release 0.4.0 asks for a lease without `contents`.
pub fn grant_lease(raft: &Raft, leases: &Leases, node: NodeId, contents: bool) -> Option<Lease> {
    let (term, is_member) = {
        let m = raft.metrics();
        let m = m.borrow_watched();
        let is_member = m.membership_config.nodes().any(|(id, _)| *id == node);
        (m.current_term, is_member)
    };
    let age = confirmed_at(raft, leases)?.elapsed();
    let left = (LEADER_LEASE - LEADER_LEASE_SLACK).checked_sub(age)?;
    let store = &leases.peers.me.store;
    let is_void = leases.was_suspended();
    if is_void || leases.began_transfer(term) || !is_member || store.is_resyncing() {
        return None;
    }
    let length = left + OVERHANG;
    let is_short = node == leases.peers.me.node && store.cluster_version() < ONE_LENGTH_SINCE;
    let lengths = LeaseLengths {
        contents: if is_short { left } else { length },
        cache: length,
    };
    let granted = &leases.granted;
    let except = granted.grant(raft, store.meta(), node, length, contents)?;
    // Only now, so that it includes every change that is no longer excluded.
    leases.raise_acked_index(store.log().commit_index());
    let index = leases.acked_index().max(store.visible_index());
    Some(Lease {
        index,
        lengths,
        except,
    })
}

/// On the leader, the index that a linearizable read must wait for; None if it cannot confirm that
/// it leads.  Needs a round of heartbeats unless the lease holds; a suspend or transfer voids that.
pub async fn read_index(raft: &Raft, leases: &Leases) -> Option<u64> {
    // A leader in a resync applies nothing, so it does not know what was acknowledged.
    if leases.peers.me.store.is_resyncing() {
        return None;
    }
    early_commit::await_offers(raft, leases).await?;
    let asked = Instant::now();
    let is_leased = |at: Instant| at.elapsed() < LEADER_LEASE - LEADER_LEASE_SLACK;
    let term = raft.metrics().borrow_watched().current_term;
    let is_leased = !leases.was_suspended() && confirmed_at(raft, leases).is_some_and(is_leased);
    if is_leased && !leases.began_transfer(term) {
        return Some(leases.acked_index());
    }
    let mut acks = leases.watch_acks();
    let mut metrics = raft.server_metrics();
    raft.trigger().heartbeat().await.ok()?;
    // A majority that acknowledges a request sent after `asked` had no other leader by then.
    let confirmed = async {
        while raft.is_leader() {
            if confirmed_at(raft, leases).is_some_and(|at| at >= asked) {
                return Some(leases.acked_index());
            }
            // Also wake on a change of leader, so that the caller can ask the new one.
            tokio::select! {
                acked = acks.changed() => acked.ok()?,
                changed = metrics.changed() => changed.ok()?,
            }
        }
        None
    };
    timeout(CONFIRM_TIMEOUT, confirmed).await.ok().flatten()
}

/// The last time at which a quorum confirmed this node as the leader.  None until it has applied an
/// entry of its own term, and with it everything that earlier leaders committed.
fn confirmed_at(raft: &Raft, leases: &Leases) -> Option<Instant> {
    let m = raft.metrics();
    let m = m.borrow_watched();
    let applied = m.last_applied.map(|id| id.leader_id.term);
    if m.state.is_leader() && applied == Some(m.current_term) {
        leases.quorum_acked_at(m.current_term, m.membership_config.get_joint_config())
    } else {
        None
    }
}
