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

//! Mutations that are acknowledged before their commit, under a write delegation.
//!
//! Their replies are sent under the proposer's order lock, like those to reads (read_point.rs).

use crate::env::clock::{Instant, timeout_at};
use crate::fs::delegation::SPECULATIVE_MAX;
use crate::fs::op::{Command, Op, RenameHow};
use crate::fs::payload::Payload;
use crate::fs::{Change, DataOp, Delegation, Effects, Outcome, Reply, apply, inode};
use crate::mount::Client;
use crate::mount::request::{MutationRequest, wait};
use crate::raft::proposer::{Done, Permit, Speculative};
use crate::session::delegation::LossPath;
use crate::util::{Mutex, MutexGuard};
use common::early_reply::{Returns, WriteFacts};
use common::edit::Edit;
use common::fs::{FsError, InodeNo, ReqId, Time};
use common::log_warnx;
use common::msg::RaftdToFused;
use std::sync::Arc;
use std::time::Duration;

/// How long speculation waits for the pending ordinary mutations to be applied.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// After waiting in vain it does not wait again for this long: the whole mount waits with it.
const DRAIN_PAUSE: Duration = Duration::from_secs(10);

/// The state of speculation in one mount.
#[derive(Default)]
pub(in crate::mount) struct Speculation {
    /// When it last waited in vain for ordinary mutations to end.
    drain_failed_at: Mutex<Option<Instant>>,
}

/// A mutation that was executed speculatively.
struct Predicted {
    id: ReqId,
    outcome: Outcome,
    loss_path: LossPath,
    /// The inode whose backing file it writes to.  The bytes are there only after the apply, so
    /// fused gets the final reply then.
    written: Option<InodeNo>,
}

/// Whether the committed outcome of an operation matches its prediction.  Ignores the atime and the
/// block count, which can change in the background despite a write delegation.
fn is_same(outcome: &Outcome, predicted: &Outcome) -> bool {
    let comparable = |outcome: &Outcome| {
        let mut outcome = outcome.clone();
        if let Ok(Reply::Attr(attr) | Reply::Entry { attr, .. } | Reply::Written { attr, .. }) =
            &mut outcome
        {
            attr.atime = Time::default();
            attr.blocks = 0;
        }
        outcome
    };
    comparable(outcome) == comparable(predicted)
}

impl MutationRequest {
    /// Whether the reply must wait for the commit even under a write delegation: for a synchronous
    /// write or a writeback, for truncate and fallocate(2), which can take several log entries, for a file
    /// without a name, which can be freed at any time, and for a whiteout, which has no loss path.
    fn needs_commit(&self) -> bool {
        match &self.op {
            Op::Rename { how, .. } => matches!(how, RenameHow::Whiteout { .. }),
            op if op.mask().is_some() => true,
            op => self.write.sync || op.is_long() || matches!(op.edit(), Edit::CreateUnnamed(_)),
        }
    }
}

impl Client {
    /// Invalidates the caches of this node's other mounts, whose reads see a predicted result too.
    fn invalidate_other_mounts(self: &Arc<Self>, changes: &[Change], index: u64) {
        let others = self.mounts.kernel_clients().into_iter();
        for other in others.filter(|other| !Arc::ptr_eq(other, self)) {
            for change in changes {
                if let Change::Inode { .. } | Change::Owner { .. } | Change::Entry { .. } = change {
                    // `false`: the other mount has not made the change itself.
                    other.queue_change(change, index, false);
                }
            }
            other.control.flush();
        }
    }

    /// Acknowledges a mutation before its commit; false if it must be committed first.  This needs
    /// the mount option `ahead`, inodes in a directory tree that this node is newly filling
    /// (`loss_path`), a write delegation of them, and space in the queues.  Every mount must call
    /// this, because its mutations may move or remove the names in such a tree.
    pub(in crate::mount) fn try_speculate(self: &Arc<Self>, request: &MutationRequest) -> bool {
        let delegations = &self.mounts.ahead.delegations;
        let op = &request.op;
        delegations.note_proposal(op);
        if !self.conf.ahead || request.needs_commit() || self.mounts.is_disk_low() {
            return false;
        }
        let touched = delegations.touched(op);
        let Some(loss_path) = delegations.loss_path(op, &touched) else {
            return false;
        };
        let covers = |delegation: Arc<Delegation>| delegation.scope.covers(&touched);
        if !delegations.current().is_some_and(covers) {
            self.request_delegation(op);
            return false;
        }
        if !delegations.is_backlog_empty() {
            return false;
        }
        let Some(permit) = self.speculation_permit(request) else {
            return false;
        };
        let Some(mut order) = self.lock_for_speculation() else {
            return false;
        };
        // The delegation and the names may have changed while this waited.
        let Some(delegation) = delegations.speculative() else {
            return false;
        };
        delegation.scope.covers(&delegations.touched(op))
            && !self.is_for_orphan(op)
            && self.acknowledge_early(request, &delegation, loss_path, permit, &mut order)
    }

    /// If `op` creates an inode, asks for a write delegation of its directory, for later mutations.
    fn request_delegation(&self, op: &Op) {
        if let Some((dir, _)) = op.edit().created() {
            self.mounts.ahead.delegations.request(dir);
        }
    }

    /// Whether `op` changes an inode without links.  That can be freed at any time, even if it is
    /// delegated, so its result cannot be predicted.
    fn is_for_orphan(&self, op: &Op) -> bool {
        let meta = self.mounts.view();
        let is_linked = |ino| matches!(inode::get(&meta, ino), Ok(Some(inode)) if inode.nlink > 0);
        op.edit().names().next().is_none() && !op.edit().inodes().all(is_linked)
    }

    /// Takes the lock that orders mutations acknowledged before their commit.  Their results can be
    /// predicted only while no ordinary mutation is in flight, so this waits briefly for those.
    /// None if some remain; it then does not wait again for `DRAIN_PAUSE`.
    fn lock_for_speculation(&self) -> Option<MutexGuard<'_, u64>> {
        let proposer = &self.mounts.proposer;
        let take = || {
            let order = proposer.order();
            (proposer.is_speculating() || proposer.begin_speculation(&order)).then_some(order)
        };
        let mut order = take();
        let failed_at = &self.speculation.drain_failed_at;
        let is_recent = |at: Instant| at.elapsed() < DRAIN_PAUSE;
        if order.is_none() && !failed_at.lock().is_some_and(is_recent) {
            wait(proposer.wait_no_mutations(Instant::now() + DRAIN_TIMEOUT));
            order = take();
            *failed_at.lock() = order.is_none().then(Instant::now);
        }
        order
    }

    /// Reserves room in the proposer's queue.  At `SPECULATIVE_MAX` uncommitted operations it blocks
    /// until half are done; None if that outlasts the deadline or the delegation's lease.  Also None
    /// for a write that is being paced, which must not block the mount's other requests.
    fn speculation_permit(&self, request: &MutationRequest) -> Option<Permit> {
        let proposer = &self.mounts.proposer;
        let write = request.payload();
        let has_space = proposer.queued() < SPECULATIVE_MAX;
        if has_space && let Some(permit) = proposer.try_acquire_paced(write) {
            return Some(permit);
        }
        proposer.flush_batch();
        if write.len > 0 && proposer.pacer.is_pacing() {
            return None;
        }
        let permit = async {
            proposer.wait_queued_at_most(SPECULATIVE_MAX / 2).await;
            proposer.pace(write, request.deadline).await;
            proposer.acquire(write.len).await
        };
        let lease_end = Instant::now() + self.mounts.ahead.delegations.lease.left();
        wait(timeout_at(request.deadline.min(lease_end), permit)).ok()
    }

    /// Predicts the result of a mutation under a write delegation, proposes it, and replies without
    /// waiting for the commit.  A write to a backing file stays pending until applied, and gets its
    /// final reply then.  Returns false if only the log can decide its result.  `order` counts such
    /// operations, and is locked.  `loss_path` is logged if this one is lost.
    fn acknowledge_early(
        self: &Arc<Self>,
        request: &MutationRequest,
        delegation: &Delegation,
        loss_path: LossPath,
        permit: Permit,
        order: &mut u64,
    ) -> bool {
        debug_assert!(self.conf.ahead && !request.needs_commit());
        let (cmd, outcome, effects) = self.speculate(request, delegation, *order);
        let id = request.id;
        let index = self.applied() + 1;
        match &outcome {
            // Only the log can decide these.  The inode numbers may have run out.
            Err(FsError::NoSpace) => {
                self.request_delegation(&request.op);
                return false;
            }
            Err(FsError::Quota) => return false,
            Err(_) | Ok(Reply::Entry { created: false, .. }) => {
                self.reply(id, index, self.to_reply(outcome, request.opens));
                return true;
            }
            Ok(_) => {}
        }
        *order += 1;
        let edit = cmd.op.edit();
        if let (Ok(Reply::Entry { attr, .. }), Some((dir, name))) = (&outcome, edit.created()) {
            self.mounts.ahead.delegations.note_created(dir, name, attr);
        }
        let has_data = |op: &DataOp| !matches!(op, DataOp::Remove { .. });
        let has_data = effects.data.iter().any(has_data);
        let written = edit.written_file().filter(|_| has_data);
        if let (Some(ino), Ok(Reply::Written { attr: to, .. })) = (written, &outcome) {
            self.mounts.add_pending(ino, |attr| attr.clone_from(to));
        }
        // Only now: another mount may read at once, and must find the write to wait for.
        self.invalidate_other_mounts(&effects.changes, index);
        let facts = WriteFacts {
            any_space_low: self.mounts.is_any_low(),
            predicted: true,
            ..request.write
        };
        let dirs = Vec::from_iter(edit.dirs());
        let speculative = Speculative {
            number: *order,
            predicted: (&outcome).into(),
            dir: loss_path.parent,
        };
        let done = self.clone().when_resolved(Predicted {
            id,
            outcome: outcome.clone(),
            loss_path,
            written,
        });
        let proposer = &self.mounts.proposer;
        let client = (self.id, self.request_key(id));
        proposer.propose_speculative(speculative, (cmd, delegation.since), client, permit, done);
        if written.is_none() {
            self.reply_change(id, index, self.to_reply(outcome, request.opens), &dirs);
        } else if facts.returns() == Returns::WhenQueued {
            self.push(&RaftdToFused::Accepted { id, attr: None });
        }
        true
    }

    /// Predicts the result of a mutation by executing it on the overlay of uncommitted changes.
    /// Its changes are tagged with its number, `order + 1`, to be dropped once it is applied.
    fn speculate(
        &self,
        request: &MutationRequest,
        delegation: &Delegation,
        order: u64,
    ) -> (Command, Outcome, Effects) {
        let cmd = Command {
            origin: None,
            time: self.mounts.proposer.leader_time(),
            op: request.op.clone(),
            payload: if request.bulk.is_empty() {
                Payload::none()
            } else {
                Payload::new(request.bulk.clone())
            },
        };
        let mut tx = self.mounts.store.meta().speculate(order + 1);
        match apply::speculate(&mut tx, &cmd, delegation.session) {
            Ok((outcome, effects)) => (cmd, outcome, effects),
            Err(e) => self.mounts.store.exit_on_error(e, "speculative apply"),
        }
    }

    /// The callback for the final result of a mutation that was acknowledged before its commit.  A
    /// failure is recorded as data loss, and a wrong prediction drops the kernels' caches.  A write
    /// to a backing file gets its final reply here.
    fn when_resolved(self: Arc<Self>, predicted: Predicted) -> Done {
        Box::new(move |index, outcome| {
            if outcome.is_err() {
                let file = match &predicted.outcome {
                    Ok(
                        Reply::Attr(attr) | Reply::Entry { attr, .. } | Reply::Written { attr, .. },
                    ) => Some(attr.ino),
                    _ => None,
                };
                self.record_loss(predicted.loss_path, file);
            } else if !is_same(&outcome, &predicted.outcome) {
                log_warnx!(
                    "entry {index}: result {outcome:?}, predicted {:?}: dropping the caches",
                    predicted.outcome
                );
                self.mounts.invalidate(index);
            }
            if let Some(ino) = predicted.written {
                self.reply_pending(predicted.id, ino, index, self.to_reply(outcome, false));
            }
        })
    }
}
