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

//! Requests that change the tree: proposed in the order of their lane, and
//! answered when this node has applied them.  raftd only.

use super::multi_entry::Remainder;
use super::pace::PacedBytes;
use super::request::{FsResult, RequestContext};
use super::speculate::MutationRequest;
use super::Client;
use crate::env::clock::{timeout_at, Instant};
use crate::env::task::{block_in_place, spawn};
use crate::fs::op::{Op, PermCheck, RenameHow, WriteAt};
use crate::fs::{dirent, Outcome, Reply};
use crate::raft::proposer::{self, Permit};
use crate::session::delegation::RecallKind;
use crate::store::indirect;
use crate::util::MutexGuard;
use bytes::Bytes;
use common::fs::{Cred, FsError, InodeNo, ReqId};
use common::msg::{ChannelKind, FsOp, FsRep, RaftdToFused};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of writes that wait for room in the window, of one mount.
const BACKLOG_MAX: usize = 16 << 20;

/// How often a lane looks whether it may go on.
const BACKLOG_WAIT: Duration = Duration::from_millis(100);

/// A request as an operation of the log.
pub(super) struct Mutation {
    id: ReqId,
    op: Op,
    bulk: Bytes,
    deadline: Instant,
    /// Its result is a file that is open then.
    opens: bool,
    /// Its caller waits for it.
    awaited: bool,
    /// The inode that counts it as queued.
    queued: Option<InodeNo>,
    /// What is to be done behind it.
    rest: Option<Remainder>,
    /// Its bytes, while they count as queued.
    paced: Option<PacedBytes>,
}

/// Whether the kernel judges ownership and the sticky bit before it asks.
fn check(cred: Cred) -> PermCheck {
    match cfg!(target_os = "openbsd") {
        true => PermCheck::Apply(cred),
        false => PermCheck::Kernel,
    }
}

impl Client {
    /// A request that changes the tree.  When the window is full, those of the
    /// bulk lane wait in their order; of the control lane's only those wait
    /// behind them whose inode has changes there.
    pub(super) fn mutate(
        self: &Arc<Self>,
        id: ReqId,
        cred: Cred,
        op: FsOp,
        bulk: Bytes,
        context: RequestContext,
    ) {
        if self.conf.read_only {
            return self.reply(id, 0, Err(FsError::ReadOnly));
        }
        if !*self.mounts.quorum.borrow() {
            return self.reply(id, 0, Err(FsError::NoQuorum));
        }
        let opens = matches!(op, FsOp::Create { .. });
        let sync = matches!(op, FsOp::Write { sync: true, .. });
        let waits = sync || matches!(op, FsOp::Write { append: true, .. });
        let waits = waits || self.mounts.pace.is_full(bulk.len());
        let early = matches!(op, FsOp::Setattr { early: true, .. });
        let op = match self.to_log_op(cred, op) {
            Ok(op) => op,
            Err(e) => return self.reply(id, 0, Err(e)),
        };
        let request = MutationRequest {
            id,
            op,
            bulk,
            context,
            opens,
            sync,
            early,
        };
        self.mounts.delegations.note_proposal(&request.op);
        let Some(request) = self.try_speculate(request) else {
            return;
        };
        // Refused by the log, it would block every later mutation of this node.  Writes and
        // early attributes must keep their order, and their file was recalled at open(2).
        let conflicts = match early || matches!(request.op, Op::Write { .. }) {
            true => Vec::new(),
            false => self.mounts.delegations.conflicting(&request.op),
        };
        if conflicts.is_empty() {
            return self.mutate_ordered(request, waits);
        }
        let client = self.clone();
        spawn(async move {
            let delegations = &client.mounts.delegations;
            match delegations
                .recall_all(&conflicts, RecallKind::Return, context.deadline)
                .await
            {
                Ok(()) => block_in_place(|| client.mutate_ordered(request, waits)),
                Err(e) => client.reply(id, 0, Err(e)),
            }
        });
    }

    /// Answered when it is agreed, or when it is queued unless its caller `waits`.
    fn mutate_ordered(self: &Arc<Self>, request: MutationRequest, waits: bool) {
        let MutationRequest {
            id,
            op,
            bulk,
            context,
            opens,
            early,
            ..
        } = request;
        let waits =
            waits || matches!(op, Op::Write { ino, .. } if self.mounts.is_low_on_space(ino));
        let asks = context.channel == ChannelKind::Bulk || self.mounts.is_any_low();
        let accepts = asks && !waits;
        let ordered = context.channel == ChannelKind::Bulk || self.must_keep_order(&op);
        let (queued, accepted) = self.track_pending(id, &op, bulk.len() as u64, early, accepts);
        let mutation = Mutation {
            id,
            paced: self.mounts.pace.add(bulk.len()),
            rest: Remainder::of(&op),
            op,
            bulk,
            deadline: context.deadline,
            opens,
            awaited: waits || queued.is_none(),
            queued,
        };
        let mut backlog = self.backlog.lock();
        let permit = match backlog.is_empty() || !ordered {
            true => self.mounts.proposer.try_acquire(mutation.bulk.len()),
            false => None,
        };
        match permit {
            Some(permit) => self.propose_mutation(mutation, permit),
            None => {
                self.mounts.delegations.enters_backlog();
                backlog.push_back(mutation);
                self.backlogged.notify_one();
            }
        }
        // Only now: what its caller asks for next comes behind it.
        if let Some(accepted) = accepted {
            self.push(&accepted);
        }
        self.apply_backpressure(backlog, context.channel);
    }

    /// Whether the operation must not overtake what is queued for its inode.
    fn must_keep_order(&self, op: &Op) -> bool {
        match op {
            Op::Write { ino, .. }
            | Op::Setattr { ino, .. }
            | Op::Link { ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::RemoveXattr { ino, .. } => self.mounts.has_pending(*ino),
            // A file that takes another's place shall not do it empty.
            Op::Rename { parent, name, .. } => {
                let found =
                    dirent::lookup(&self.mounts.store.meta().read_speculative(), *parent, name);
                found.is_ok_and(|attr| self.mounts.has_pending(attr.ino))
            }
            _ => false,
        }
    }

    /// The thread of the bulk lane waits while too much does: then the socket
    /// fills, and writers wait in fused.  That of the control lane, by which
    /// large writes come only behind small ones, does so much later.
    fn apply_backpressure(
        &self,
        mut backlog: MutexGuard<'_, VecDeque<Mutation>>,
        channel: ChannelKind,
    ) {
        let bytes = |b: &VecDeque<Mutation>| b.iter().map(|c| c.bulk.len()).sum::<usize>();
        let max = match channel {
            ChannelKind::Bulk => BACKLOG_MAX,
            ChannelKind::Control => 4 * BACKLOG_MAX,
        };
        while bytes(&backlog) > max {
            let waited = self.backlog_shrunk.wait_timeout(backlog, BACKLOG_WAIT);
            backlog = waited.0;
        }
    }

    /// The task that proposes what had to wait.
    pub(super) async fn drain_backlog(self: Arc<Self>) {
        loop {
            let next = self
                .backlog
                .lock()
                .front()
                .map(|c| (c.bulk.len(), c.deadline));
            let Some((bytes, deadline)) = next else {
                if self.mounts.is_detached(&self) {
                    // Behind all that was written under its locks.
                    return self.mounts.locks.unregister(self.locker);
                }
                self.backlogged.notified().await;
                continue;
            };
            let permit = timeout_at(deadline, self.mounts.proposer.acquire(bytes)).await;
            // Under the lock until it is proposed, or a later one, which
            // finds the backlog empty, would overtake it.
            let mut backlog = self.backlog.lock();
            let Some(mutation) = backlog.pop_front() else {
                continue;
            };
            self.backlog_shrunk.notify_one();
            match permit {
                Ok(permit) => {
                    self.propose_mutation(mutation, permit);
                    self.mounts.delegations.leaves_backlog();
                }
                Err(_) => {
                    self.mounts.delegations.leaves_backlog();
                    drop(backlog);
                    self.forget_pending(&mutation);
                    self.reply(mutation.id, 0, Err(FsError::TimedOut));
                }
            }
        }
    }

    /// Notes a change that its caller shall not wait for: a write whose place
    /// does not depend on the log, or attributes that are set `early`, so that
    /// tar pays no round for each.  The inode, if it is one or any write, and
    /// what its caller is to be told.
    fn track_pending(
        &self,
        id: ReqId,
        op: &Op,
        len: u64,
        early: bool,
        accepts: bool,
    ) -> (Option<InodeNo>, Option<RaftdToFused>) {
        match op {
            Op::Write { ino, at, .. } => {
                self.mounts.add_pending(*ino, |attr| match at {
                    WriteAt::Offset(at) => attr.size = attr.size.max(at.saturating_add(len)),
                    WriteAt::End | WriteAt::EndAt(_) => attr.size = attr.size.saturating_add(len),
                });
                let accepted = accepts.then_some(RaftdToFused::Accepted { id, attr: None });
                (Some(*ino), accepted)
            }
            Op::Setattr { ino, set, .. } if early && set.size.is_none() => {
                let attr = self.mounts.add_pending(*ino, |attr| set.preview(attr));
                let attr = attr.map(|attr| self.to_local_attr(attr));
                (Some(*ino), Some(RaftdToFused::Accepted { id, attr }))
            }
            _ => (None, None),
        }
    }

    fn forget_pending(&self, mutation: &Mutation) {
        if let Some(ino) = mutation.queued {
            self.mounts.remove_pending(ino);
        }
    }

    fn propose_mutation(self: &Arc<Self>, mutation: Mutation, permit: Permit) {
        let client = self.clone();
        let Mutation {
            id,
            paced,
            op,
            bulk,
            deadline,
            opens,
            awaited,
            queued,
            rest,
        } = mutation;
        let dirs = op.dirs();
        let creates = op.entry().filter(|_| self.conf.ahead && op.creates());
        let creates = creates.map(|(dir, name)| (dir, name.to_vec()));
        let done = move |index, outcome| {
            if let (
                Some((dir, name)),
                Ok(Reply::Entry {
                    attr,
                    created: true,
                }),
            ) = (&creates, &outcome)
            {
                client.mounts.delegations.created(*dir, name, attr);
            }
            if let Some(rest) = rest.filter(|rest| client.has_remainder(rest, &outcome)) {
                spawn(client.finish(id, rest, deadline, (index, outcome)));
                return;
            }
            drop(paced);
            let answer = client.to_reply(outcome, opens);
            match awaited {
                true => client.reply_change(id, index, answer, &dirs),
                false => client.reply_soon(id, index, answer),
            }
            // Now, or the answer to whoever waits for this would overtake it.
            if let Some(ino) = queued {
                client.mounts.remove_pending(ino);
            }
        };
        self.propose(op, bulk, deadline, awaited, permit, done);
    }

    pub(super) fn propose(
        &self,
        op: Op,
        bulk: Bytes,
        deadline: Instant,
        awaited: bool,
        permit: Permit,
        done: impl FnOnce(u64, Outcome) + Send + 'static,
    ) {
        debug_assert!(!self.conf.read_only);
        let options = proposer::ProposeOptions {
            deadline,
            client: Some(self.id),
            awaited,
        };
        let proposer = &self.mounts.proposer;
        let check = |op: &Op| self.mounts.check_publishes(op);
        proposer.propose_checked(op, bulk, options, permit, Box::new(done), check);
    }

    pub(super) fn to_reply(&self, outcome: Outcome, opens: bool) -> FsResult {
        outcome.and_then(|reply| match reply {
            Reply::Done | Reply::SessionStarted | Reply::Locked { .. } | Reply::Waiting { .. } => {
                Ok(FsRep::Done)
            }
            Reply::Attr(attr) => Ok(FsRep::Attr(self.to_local_attr(attr))),
            Reply::Written { offset, attr } => {
                let attr = self.to_local_attr(attr);
                Ok(FsRep::Written { offset, attr })
            }
            Reply::Entry { attr, created } => {
                // Somebody else was first, and nobody has asked whether the
                // caller may open that file: the kernel shall look again.
                if opens && !created {
                    return Err(FsError::Stale);
                }
                if opens {
                    self.opened(attr.ino);
                    self.confirm(attr.ino);
                }
                let attr = self.to_local_attr(attr);
                Ok(FsRep::Entry { attr, created })
            }
        })
    }

    /// The operation as the log says it.
    fn to_log_op(&self, cred: Cred, op: FsOp) -> Result<Op, FsError> {
        let check = check(cred);
        let judged = |by: Option<u32>| match (check, by) {
            (PermCheck::Kernel, Some(owner)) => PermCheck::Owner {
                uid: cred.uid,
                owner,
            },
            (check, _) => check,
        };
        Ok(match op {
            FsOp::Create {
                parent,
                name,
                mode,
                umask,
                excl,
            } => Op::Create {
                parent: self.to_global_ino(parent)?,
                name,
                mode,
                umask,
                excl,
                cred,
            },
            FsOp::Mknod {
                parent,
                name,
                mode,
                umask,
                rdev,
            } => Op::Mknod {
                parent: self.to_global_ino(parent)?,
                name,
                mode,
                umask,
                rdev,
                cred,
            },
            FsOp::Mkdir {
                parent,
                name,
                mode,
                umask,
            } => Op::Mkdir {
                parent: self.to_global_ino(parent)?,
                name,
                mode,
                umask,
                cred,
            },
            FsOp::Symlink {
                parent,
                name,
                target,
            } => Op::Symlink {
                parent: self.to_global_ino(parent)?,
                name,
                target,
                cred,
            },
            FsOp::Link { ino, parent, name } => Op::Link {
                ino: self.to_global_ino(ino)?,
                parent: self.to_global_ino(parent)?,
                name,
                cred,
            },
            FsOp::Unlink { parent, name } => Op::Unlink {
                parent: self.to_global_ino(parent)?,
                name,
                check,
            },
            FsOp::Rmdir { parent, name } => Op::Rmdir {
                parent: self.to_global_ino(parent)?,
                name,
                check,
            },
            FsOp::Rename {
                parent,
                name,
                new_parent,
                new_name,
                no_replace,
                exchange,
            } => Op::Rename {
                parent: self.to_global_ino(parent)?,
                name,
                new_parent: self.to_global_ino(new_parent)?,
                new_name,
                how: match (no_replace, exchange) {
                    (false, false) => RenameHow::Replace,
                    (true, false) => RenameHow::NoReplace,
                    (false, true) => RenameHow::Exchange,
                    (true, true) => return Err(FsError::Invalid),
                },
                check,
            },
            FsOp::Setattr {
                ino, set, owner, ..
            } => Op::Setattr {
                ino: self.to_global_ino(ino)?,
                set,
                check: judged(owner),
            },
            FsOp::Write {
                ino,
                offset,
                append,
                kill_priv,
                ..
            } => Op::Write {
                ino: self.to_global_ino(ino)?,
                at: match append {
                    true if self.mounts.store.cluster_version() >= indirect::SINCE => {
                        WriteAt::EndAt(offset)
                    }
                    true => WriteAt::End,
                    false => WriteAt::Offset(offset),
                },
                kill_priv,
            },
            FsOp::Setxattr {
                ino,
                name,
                how,
                owner,
                ..
            } => Op::SetXattr {
                ino: self.to_global_ino(ino)?,
                name,
                how,
                cred,
                check: judged(owner),
            },
            FsOp::Removexattr { ino, name, owner } => Op::RemoveXattr {
                ino: self.to_global_ino(ino)?,
                name,
                check: judged(owner),
            },
            FsOp::Fallocate { ino, what } => Op::Fallocate {
                ino: self.to_global_ino(ino)?,
                what,
            },
            _ => return Err(FsError::Unsupported),
        })
    }
}
