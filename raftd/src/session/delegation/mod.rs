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

//! This node's write delegation, for mounts with `ahead yes`.
//!
//! A node that fills directories it has just created (filling.rs) asks the log for a delegation of
//! them (fs/delegation.rs).  No other node can change delegated inodes, so this node knows the
//! results of its own operations there: it executes them speculatively on top of the committed
//! state (meta/), acknowledges them, and commits them in batches.
//!
//! ```text
//! this node    acquires it while it fills a new directory; returns it when idle or recalled
//! other nodes  recall it before they use one of its inodes (recall.rs)
//! the leader   revokes it if this node is unresponsive (session/expiry.rs)
//! ```
//!
//! The node acknowledges early only while its lease lasts, which ends well before the leader can
//! revoke.  Operations that are pending at a revocation are still committed unless they conflict
//! (fs/revoked.rs); otherwise mount/ahead/loss.rs reports them.

mod filling;
mod recall;

use self::filling::Filling;
pub use self::filling::LossPath;
pub use self::recall::RecallKind;
use self::recall::Recalls;
use super::expiry::Liveness;
use super::lease::Lease;
use crate::env::clock::{Instant, tick};
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::{Change, Delegation, Verdict, delegation, footprint, session};
use crate::meta::MetaResult;
use crate::peer::Peers;
use crate::raft::proposer::{Done, NO_DEADLINE, Permit, ProposeOptions, Proposer};
use crate::raft::read_index::ReadIndex;
use crate::store::Store;
use crate::store::state_machine::Applied;
use crate::util::Mutex;
use bytes::Bytes;
use common::edit::Edit;
use common::fs::{Attr, InodeNo, NodeId, SessionId};
use common::timing::DELEGATION_LEASE;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// The unit in which filling.rs counts time.
const TICK: Duration = Duration::from_millis(100);
const RECALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a clean stop waits for acknowledged operations to be committed.
const STOP_MAX: Duration = Duration::from_secs(10);
/// A delegation only grows.  At this age it is returned, so that finished directories leave it.
const AGE_MAX: Duration = Duration::from_secs(5);
/// A session whose operation was refused has sent it again by then, or its node is dead.
const REFUSED_MAX: Duration = Duration::from_secs(10);

/// Acquires and returns this node's delegation, and recalls those of other nodes.
pub struct Delegations {
    store: Arc<Store>,
    peers: Arc<Peers>,
    proposer: Arc<Proposer>,
    read_barrier: ReadIndex,
    liveness: Arc<Liveness>,
    pub lease: Lease,
    own: Arc<Mutex<OwnState>>,
    filling: Mutex<Filling>,
    /// Mutations in the mounts' backlogs: accepted, and not yet proposed.
    backlogged: AtomicUsize,
    /// Other sessions that wait for a delegation to end, and since when.  This node asks for
    /// none meanwhile, or it could starve a distant node.
    refused: Mutex<BTreeMap<SessionId, Instant>>,
    stopping: AtomicBool,
    enabled: AtomicBool,
    recalls: Recalls,
}

/// The delegation of this node's session.
enum OwnState {
    None,
    /// The delegation, and the time of its first grant.
    Held(Arc<Delegation>, Instant),
    /// The leader has revoked it; this node has yet to propose the release that clears that.
    Revoked,
    /// The release is proposed.  It also ends any grant that precedes it in the log.
    Returning,
}

impl Delegations {
    pub fn new(
        read_barrier: ReadIndex,
        peers: Arc<Peers>,
        proposer: Arc<Proposer>,
        liveness: Arc<Liveness>,
    ) -> Arc<Delegations> {
        Arc::new(Delegations {
            store: peers.me.store.clone(),
            peers,
            proposer,
            read_barrier,
            liveness,
            lease: Lease::new(DELEGATION_LEASE),
            own: Arc::new(Mutex::new(OwnState::None)),
            filling: Mutex::default(),
            backlogged: AtomicUsize::new(0),
            refused: Mutex::default(),
            stopping: AtomicBool::new(false),
            enabled: AtomicBool::new(false),
            recalls: Recalls::default(),
        })
    }

    /// Whether a mount has, or had, `ahead yes`, which acknowledges changes before their commit.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// Lets this node request write delegations; called when a mount with `ahead yes` attaches.
    pub fn enable(&self) {
        self.enabled.store(true, Ordering::Relaxed);
    }

    /// This node's write delegation, while its lease is valid; after that the leader may revoke it.
    pub fn current(&self) -> Option<Arc<Delegation>> {
        match &*self.own.lock() {
            OwnState::Held(delegation, _) if self.lease.is_valid() => Some(delegation.clone()),
            _ => None,
        }
    }

    /// This node's delegation, if operations may now be executed under it before their commit.
    /// They must see all earlier mutations, so no ordinary one may be pending or in a backlog.
    pub fn speculative(&self) -> Option<Arc<Delegation>> {
        let is_complete = self.proposer.is_speculating() && self.is_backlog_empty();
        is_complete.then(|| self.current())?
    }

    /// Whether this node may now execute and acknowledge operations before their commit.
    pub fn is_speculating(&self) -> bool {
        self.speculative().is_some()
    }

    /// The delegations of other nodes, as far as this one has applied the log.
    fn of_others(&self) -> MetaResult<Vec<(NodeId, Delegation)>> {
        let mut delegations = delegation::with_nodes(&self.store.meta().read())?;
        delegations.retain(|(node, _)| *node != self.peers.me.node);
        Ok(delegations)
    }

    /// Whether no mount has a mutation that it has accepted and not yet been able to propose.
    pub fn is_backlog_empty(&self) -> bool {
        self.backlogged.load(Ordering::SeqCst) == 0
    }

    /// Counts a mutation that a mount has accepted, but must hold until the proposer has room.
    pub fn enters_backlog(&self) {
        self.backlogged.fetch_add(1, Ordering::SeqCst);
    }

    /// Ends what `enters_backlog` has counted: the mutation is proposed, or has failed.
    pub fn leaves_backlog(&self) {
        self.backlogged.fetch_sub(1, Ordering::SeqCst);
    }

    /// The inodes that `op` changes or depends on in the speculative state; all if that is damaged.
    pub fn touched(&self, op: &Op) -> InodeSet {
        let touched = InodeSet::touched(&self.store.meta().read_speculative(), op);
        touched.unwrap_or_else(|_| InodeSet::all())
    }

    /// Records that a mount has created this inode, to find the directories that it is filling.
    pub fn note_created(&self, parent: InodeNo, name: &[u8], attr: &Attr) {
        let mut filling = self.filling.lock();
        filling.note_created(parent, name, attr.ino, attr.is_dir());
    }

    /// Updates the table of new directories that this node is filling with the names that `op`
    /// removes, adds or moves.  Every mount calls this before it proposes.
    pub fn note_proposal(&self, op: &Op) {
        if matches!(op.edit(), Edit::Inode(..)) || self.filling.lock().is_empty() {
            return;
        }
        let view = || self.store.meta().read_speculative();
        let edits = footprint::edits(&view(), op);
        for edit in edits.into_iter().flatten() {
            match edit {
                Edit::Unlink((dir, _)) | Edit::Rmdir((dir, _)) => {
                    self.filling.lock().note_removed(dir)
                }
                Edit::Link(ino, (dir, name)) => self.filling.lock().note_named(ino, dir, name),
                Edit::Rename((dir, name), (new_dir, new_name), exchange) => {
                    let Ok([Some(source), target]) = footprint::named_entries(&view(), edit) else {
                        continue;
                    };
                    let mut filling = self.filling.lock();
                    filling.note_named(source.ino, new_dir, new_name);
                    match target {
                        Some(target) if exchange => filling.note_named(target.ino, dir, name),
                        None if dir == new_dir => {}
                        _ => filling.note_removed(dir),
                    }
                }
                Edit::Nothing | Edit::Create(_) | Edit::CreateUnnamed(_) | Edit::Inode(..) => {}
            }
        }
    }

    /// Records an fsync(2) of `ino`.  A synced directory is no longer considered to be filling.
    pub fn note_synced(&self, ino: InodeNo) {
        self.filling.lock().note_synced(ino);
    }

    /// The path to report if `op` is lost.  None, and `op` must then wait for its commit, unless
    /// all inodes in `touched` belong to new directories that this node is still filling.
    pub fn loss_path(&self, op: &Op, touched: &InodeSet) -> Option<LossPath> {
        let filling = self.filling.lock();
        match op.edit().names().last() {
            _ if !filling.covers(touched) => None,
            Some((dir, name)) => filling.loss_path_in(dir, name),
            None => filling.loss_path(op.edit().inodes().next()?),
        }
    }

    /// Proposes that this node's write delegation include `dir`, a new directory that it is
    /// filling; the grant also refills its inode numbers.  A first delegation needs several
    /// creations.  Best effort: does not wait, and does nothing if the queue is full.
    pub fn request(&self, dir: InodeNo) {
        let is_worthwhile = match &*self.own.lock() {
            OwnState::None => self.filling.lock().is_bulk(),
            OwnState::Held(..) => true,
            OwnState::Revoked | OwnState::Returning => false,
        };
        if !is_worthwhile || !self.may_acquire() {
            return;
        }
        if let Some(permit) = self.proposer.try_acquire(0) {
            let scope = InodeSet::of([dir]);
            self.propose(Op::AcquirePartial { scope }, permit, Box::new(|_, _| {}));
        }
    }

    /// Proposes the grant or release of a delegation, without a deadline.  A release skips the
    /// batching delay, because another node may be waiting for it.
    fn propose(&self, op: Op, permit: Permit, done: Done) {
        let mut options = ProposeOptions::batched(NO_DEADLINE);
        options.awaited = matches!(op, Op::ReleaseDelegation { .. });
        self.proposer
            .propose(op, Bytes::new(), options, permit, done);
    }

    /// Whether this node may now request a write delegation.  It may not while another session
    /// waits to retry an operation that a delegation blocked (`refused`): that one could starve.
    fn may_acquire(&self) -> bool {
        // A session is fenced when it has lost file locks.  Its writes to the files that it
        // had locked then fail when applied, so they must not be acknowledged in advance.
        let session = self.proposer.session();
        let record = session.map(|id| session::session(&self.store.meta().read(), id));
        let is_fenced = !matches!(record, Some(Ok(Some(record))) if !record.fenced);
        let mut refused = self.refused.lock();
        refused.retain(|_, at| at.elapsed() < REFUSED_MAX);
        self.lease.is_valid()
            && !is_fenced
            && refused.is_empty()
            && !self.stopping.load(Ordering::SeqCst)
    }

    /// Called for each applied entry, in log order.  Tracks the grants and ends of delegations, and
    /// recalls those that have blocked an operation of this node.  While another session is blocked
    /// (`refused`), this node asks for no delegation, so that the other is not starved.
    pub fn applied(&self, applied: &Applied) {
        let own = self.proposer.session();
        for change in &applied.changes {
            match change {
                Change::Delegated(delegation) if Some(delegation.session) == own => {
                    self.note_granted(delegation)
                }
                Change::DelegationEnded(session) if Some(*session) == own => self.note_ended(),
                Change::DelegationEnded(session) => self.note_other_released(*session),
                _ => {}
            }
        }
        let session = applied.origin.map(|origin| origin.session);
        // Any operation of a group may be the one that is refused.
        let is_blocked = |verdict: &&Verdict| matches!(verdict, Verdict::Blocked { .. });
        let blocked = applied.verdicts.iter().find(is_blocked);
        match (session, blocked.or(applied.verdicts.last())) {
            (_, Some(Verdict::Blocked { by })) if session == own => self.note_blocked_by(by),
            (Some(other), Some(Verdict::Blocked { .. })) => {
                self.refused.lock().insert(other, Instant::now());
            }
            (Some(other), Some(Verdict::Done(_))) => drop(self.refused.lock().remove(&other)),
            _ => {}
        }
    }

    /// Records a write delegation granted to this node, unless it is being returned or was revoked.
    fn note_granted(&self, delegation: &Delegation) {
        let mut own = self.own.lock();
        let since = match *own {
            OwnState::None => Instant::now(),
            OwnState::Held(_, since) => since,
            OwnState::Revoked | OwnState::Returning => return,
        };
        *own = OwnState::Held(Arc::new(delegation.clone()), since);
    }

    /// Records the end of this node's delegation.  If it is still `Held`, the leader revoked it.
    fn note_ended(&self) {
        let mut own = self.own.lock();
        if matches!(*own, OwnState::Held(..)) {
            *own = OwnState::Revoked;
            // Other nodes may be using these directories by now.
            self.filling.lock().clear();
        }
    }

    /// Stops speculation, and proposes to return this node's delegation, behind all operations
    /// acknowledged under it.  Does nothing while the queue is full; every caller tries again.
    fn release(&self) {
        let (Some(session), Some(permit)) = (self.proposer.session(), self.proposer.try_acquire(0))
        else {
            return;
        };
        match &mut *self.own.lock() {
            OwnState::None | OwnState::Returning => return,
            own => *own = OwnState::Returning,
        }
        let _order = self.proposer.stop_speculation();
        let own = self.own.clone();
        let done = Box::new(move |_, _| *own.lock() = OwnState::None);
        self.propose(Op::ReleaseDelegation { session }, permit, done);
    }

    /// Before a clean stop: returns the delegation, and waits a limited time for pending commits.
    pub async fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        let has_delegation = !matches!(*self.own.lock(), OwnState::None);
        self.release();
        let limit = if self.proposer.has_speculative() {
            STOP_MAX
        } else if has_delegation {
            RECALL_TIMEOUT
        } else {
            return;
        };
        // The stop goes on after a timeout.
        let _ = self.proposer.flush(Instant::now() + limit).await;
    }

    /// The task that expires the new directories that this node no longer fills, and gives up a
    /// write delegation that is no longer useful.  Time counts only while no proposal is stuck.
    pub async fn watch(self: Arc<Self>) {
        let mut oldest = None;
        loop {
            tick(TICK).await;
            // A program that waits for an election or a slow disk has not stopped filling.
            let before = std::mem::replace(&mut oldest, self.proposer.oldest_pending_seq());
            if before.is_none() || before != oldest {
                self.filling.lock().tick();
            }
            if self.should_release() {
                self.release();
            }
        }
    }

    /// Whether to give up the write delegation: it is too fragmented or too old, no directory is
    /// being filled any more, or it was revoked and only a release clears that record.
    fn should_release(&self) -> bool {
        match &*self.own.lock() {
            OwnState::Held(delegation, since) => {
                let is_full = delegation.scope.ranges() >= delegation::RANGES_MAX;
                is_full || since.elapsed() > AGE_MAX || self.filling.lock().is_empty()
            }
            OwnState::Revoked => true,
            OwnState::None | OwnState::Returning => false,
        }
    }
}
