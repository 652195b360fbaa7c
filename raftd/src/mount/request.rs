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

//! Routes the requests of a mount, once this node may serve them.
//!
//! A request that must wait (for recovery, a permit, pending mutations or a read barrier) does so
//! in a task of its own, so that it delays no other.

use super::prospect::Prospect;
use super::{Client, FsResult};
use crate::env::clock::{Instant, timeout_at};
use crate::env::task::{block_in_place, spawn};
use crate::fs::dirent;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::raft::pacing::Write;
use bytes::Bytes;
use common::ctl::Wait;
use common::early_reply::WriteFacts;
use common::fs::{Cred, FsError, InodeNo, ReqId};
use common::msg::{ChannelKind, Class, Description, FsOp, Reads};
use futures_util::FutureExt;
use std::future::Future;
use std::sync::Arc;
use tokio::runtime::Handle;

/// A request of fused, with its bulk bytes and the channel on which it arrived.
pub(super) struct Request {
    pub id: ReqId,
    pub cred: Cred,
    pub op: FsOp,
    pub bulk: Bytes,
    pub channel: ChannelKind,
    /// fused has sent it to an earlier raftd, so its call may have returned.
    pub is_repeated: bool,
}

/// A request that changes the file system, converted to its log operation.
#[derive(Clone)]
pub(super) struct MutationRequest {
    pub id: ReqId,
    pub op: Op,
    pub bulk: Bytes,
    pub channel: ChannelKind,
    pub is_repeated: bool,
    pub deadline: Instant,
    /// Its result is an open file.
    pub opens: bool,
    /// For a write, the facts as of its arrival.  Those about space are added when it is queued.
    pub write: WriteFacts,
    /// A setattr by the creator of a file that is still open.  It is acknowledged once queued.
    pub early: bool,
    /// Something is reserved for root, and the caller is another user.
    pub is_unprivileged: bool,
    /// The leader has postponed it once.
    pub was_postponed: bool,
}

impl MutationRequest {
    /// Its payload, as the pacing sees it.
    pub fn payload(&self) -> Write {
        Write {
            file: self.op.edit().inode(),
            len: self.bulk.len(),
        }
    }
}

/// Runs `work` on this thread until it has to wait, and then continues it in a task.
pub(super) fn run_or_spawn(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if work.as_mut().now_or_never().is_none() {
        spawn(work);
    }
}

/// Blocks the channel's thread until the future completes.
pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    block_in_place(|| Handle::current().block_on(future))
}

impl Client {
    /// Whether a request that needs a quorum waits for one, rather than failing at once.
    pub(super) fn waits_for_quorum(&self) -> bool {
        self.conf.wait || *self.mounts.quorum.borrow()
    }

    /// Admits a request from fused.  After a start it waits until this node has caught up with the
    /// cluster (`ready`).  Reads on a `dirty` mount, which accepts stale data, wait only until
    /// the entries known to be committed at the start are applied.
    pub(super) fn admit(self: &Arc<Self>, request: Request) {
        match request.op {
            FsOp::Release { ino } => return self.release(ino),
            FsOp::Accessed { ino } => return self.queue_atime_update(ino),
            _ => {}
        }
        let deadline = Instant::now() + self.conf.timeout;
        if self.is_for_snapshot(&request.op) {
            return self.serve_snapshot(request.id, request.op, deadline);
        }
        let recovered = self.is_ready();
        // An open for writing must wait for recovery.  Otherwise each write would wait on its own,
        // and they would lose their order.
        let writes = matches!(request.op, FsOp::Open { write: true, .. });
        // A writeback that is based on a stale state would undo the changes of others.
        let may_be_stale =
            request.op.is_read_only() && !matches!(request.op, FsOp::RemoteBytes { .. });
        let dirty = self.conf.dirty && may_be_stale && (recovered || !writes);
        let committed = self.mounts.dirty.committed;
        if dirty && self.applied() < committed {
            let client = self.clone();
            spawn(async move {
                let barrier = &client.mounts.read_barrier;
                match barrier.wait_applied(committed, deadline).await {
                    Ok(()) => client.route_dirty(request, deadline),
                    Err(e) => client.reply(request.id, 0, Err(e)),
                }
            });
        } else if dirty {
            self.route_dirty(request, deadline);
        } else if *self.mounts.prospect.borrow() == Prospect::Never {
            self.reply(request.id, 0, Err(FsError::NoQuorum));
        } else if recovered {
            self.route(request, deadline);
        } else if request.op.is_statfs() {
            spawn(self.clone().statfs_after_recovery(request, deadline));
        } else if writes && !self.waits_for_quorum() {
            self.reply(request.id, 0, Err(FsError::ReadOnly));
        } else if self.waits_for_recovery() {
            spawn(self.clone().route_after_recovery(request, deadline));
        } else {
            self.reply(request.id, 0, Err(FsError::NoQuorum));
        }
    }

    /// Routes a request once this node has caught up and serves the connection.  Fails it if the
    /// deadline passes, the connection ends, or this node turns out to be no member of a cluster.
    async fn route_after_recovery(self: Arc<Self>, request: Request, deadline: Instant) {
        let mut ready = self.ready.clone();
        let mut prospect = self.mounts.prospect.subscribe();
        let mut finished = self.finished.subscribe();
        let is_ready = tokio::select! {
            got = timeout_at(deadline, ready.wait_for(|&r| r)) => got.is_ok_and(|r| r.is_ok()),
            _ = finished.wait_for(|&is| is) => false,
            _ = prospect.wait_for(|&it| it == Prospect::Never) => false,
        };
        if is_ready {
            self.route(request, deadline);
        } else {
            self.reply(request.id, 0, Err(FsError::NoQuorum));
        }
    }

    /// Routes a statfs once the connection is served.  Unlike other requests, it fails as soon as
    /// the quorum is lost: the parent process causes one during dfsctl restart, and fused cannot
    /// hand over to its successor while it is unanswered.
    async fn statfs_after_recovery(self: Arc<Self>, request: Request, deadline: Instant) {
        let mut ready = self.ready.clone();
        let mut quorum = self.mounts.quorum.clone();
        let mut finished = self.finished.subscribe();
        tokio::select! {
            _ = timeout_at(deadline, ready.wait_for(|&is| is)) => (),
            _ = quorum.wait_for(|&has| !has) => (),
            _ = finished.wait_for(|&is| is) => (),
        }
        if self.is_ready() {
            self.route(request, deadline);
        } else {
            self.reply(request.id, 0, Err(FsError::NoQuorum));
        }
    }

    /// Hands an admitted request to the module that serves it.
    pub(super) fn route(self: &Arc<Self>, request: Request, deadline: Instant) {
        let id = request.id;
        match request.op {
            FsOp::Fsync { .. } if self.kind.is_dfsctl() => self.mutate(request, deadline),
            FsOp::WaitPending { ino } | FsOp::Close { ino } | FsOp::Fsync { ino } => {
                self.serve_sync(id, ino, &request.op, deadline);
            }
            FsOp::Open {
                ino,
                write,
                looked_up,
            } => {
                run_or_spawn(self.clone().open(id, ino, write, looked_up, deadline));
            }
            FsOp::Lookup { parent, name } if name == b"." => {
                run_or_spawn(self.clone().serve_handle(id, parent, deadline));
            }
            FsOp::Syncfs => self.serve_syncfs(id, deadline),
            // It concerns only what this node has applied, so it needs no read barrier.
            FsOp::RemoteBytes {
                ino,
                offset,
                len,
                since,
            } => {
                let client = self.clone();
                run_or_spawn(async move {
                    let found = client.remote_bytes(ino, offset, len, since, deadline).await;
                    client.reply(id, client.applied(), found);
                });
            }
            FsOp::DirPath { ino } => self.serve_dir_path(id, ino),
            FsOp::InUse { paths } => {
                let client = self.clone();
                spawn(async move {
                    let index = client.applied();
                    client.reply(id, index, client.find_in_use(id, &paths, deadline).await);
                });
            }
            FsOp::GetattrLeased { ino } | FsOp::GetattrGate { ino } => {
                let is_gate = matches!(request.op, FsOp::GetattrGate { .. });
                run_or_spawn(
                    self.clone()
                        .serve_getattr_leased(id, ino, is_gate, deadline),
                );
            }
            FsOp::GetattrCurrent { ino } => {
                run_or_spawn(self.clone().serve_getattr_current(id, ino, deadline));
            }
            FsOp::LookupLeased { parent, name } => {
                run_or_spawn(self.clone().serve_lookup_leased(id, parent, name, deadline));
            }
            FsOp::LookupCurrent { parent, name } => {
                run_or_spawn(
                    self.clone()
                        .serve_lookup_current(id, parent, name, deadline),
                );
            }
            FsOp::Lock { .. } | FsOp::Unlock { .. } | FsOp::TestLock { .. } => {
                let uid = request.cred.uid;
                run_or_spawn(self.clone().serve_lock(id, uid, request.op, deadline));
            }
            _ if request.op.is_read_only() => self.serve_read(id, request.op, deadline),
            _ => self.mutate(request, deadline),
        }
    }

    /// Serves a read on a mount that accepts stale data, unless the state is too old or uncertain.
    fn route_dirty(self: &Arc<Self>, request: Request, deadline: Instant) {
        match self.check_age() {
            Err(e) => self.reply(request.id, 0, Err(e)),
            Ok(()) if !self.reads_uncertain(&request.op) => self.route(request, deadline),
            Ok(()) if self.conf.wait => {
                spawn(self.clone().route_after_recovery(request, deadline));
            }
            Ok(()) => self.reply(request.id, 0, Err(FsError::Io)),
        }
    }

    /// Whether the read `op` concerns an inode, or looks up one, that may have been changed by a
    /// log entry whose fate is unknown since the restart.  Always false once this node has caught
    /// up.
    fn reads_uncertain(&self, op: &FsOp) -> bool {
        let uncertain = &self.mounts.dirty.uncertain;
        if *self.mounts.recovered.borrow() {
            return false;
        }
        let meta = self.mounts.store.meta();
        uncertain.resolve(meta);
        let Description { ino, class, .. } = op.describe();
        let name = match class {
            Class::Read(Reads::Tree) => return false,
            Class::Read(Reads::Entry(name)) => Some(name),
            _ => None,
        };
        let Ok(ino) = self.to_global_ino(ino) else {
            return false;
        };
        let child = name.and_then(|name| dirent::lookup(&meta.read(), ino, name).ok());
        uncertain.contains(ino) || child.is_some_and(|attr| uncertain.contains(attr.ino))
    }

    /// Whether `ino` may have been changed by an entry that was at the end of the log at startup,
    /// and this node has not yet caught up to learn whether that was committed.
    pub(super) fn is_uncertain(&self, ino: InodeNo) -> bool {
        !*self.mounts.recovered.borrow() && self.mounts.dirty.uncertain.contains(ino)
    }

    /// Fails if this mount is `dirty` and the local state is older than its `maxage`.
    pub(super) fn check_age(&self) -> FsResult<()> {
        if self.conf.dirty && !self.mounts.dirty.staleness.is_within(self.conf.maxage) {
            return Err(FsError::NoQuorum);
        }
        Ok(())
    }

    /// Read barrier for the inodes in `scope`: waits until this node has applied every change to
    /// them that any node has acknowledged.  That can require recalling other nodes' write
    /// delegations.  It is skipped if the mount accepts stale data (`dirty`), or if this node has
    /// the delegation itself (`is_latest`).  Moving a directory does not change the inodes beneath
    /// it, so a read that depends on their paths needs all inodes as its scope.
    pub(super) async fn pass_barrier(
        &self,
        id: ReqId,
        scope: &InodeSet,
        deadline: Instant,
    ) -> FsResult<()> {
        if self.conf.dirty {
            return Ok(());
        }
        if !self.waits_for_quorum() {
            return Err(FsError::NoQuorum);
        }
        if self.read_point().is_latest(|| scope.clone()) {
            return Ok(());
        }
        let barrier = &self.mounts.read_barrier;
        let passed = barrier.wait_for_inodes(scope, &self.mounts.proposer, deadline);
        self.in_step(id, Wait::Barrier, passed).await?;
        let recalled = self.mounts.ahead.recall_for_read(scope, deadline);
        self.in_step(id, Wait::Delegation(None), recalled).await?;
        self.mounts.wait_reinstated(deadline).await
    }

    /// The inodes that a read depends on; all of them if that cannot be narrowed down.
    pub(super) fn inodes_of(&self, op: &FsOp) -> InodeSet {
        let Description { ino, class, .. } = op.describe();
        match class {
            Class::Read(Reads::Tree) => InodeSet::all(),
            _ => self.to_inode_set([ino]),
        }
    }

    /// The global numbers of these mount-local inodes.  If they include the mount's root and that
    /// directory does not exist yet, the result is all inodes, since any change may create it.
    pub(super) fn to_inode_set(&self, local: impl IntoIterator<Item = InodeNo>) -> InodeSet {
        let global = local.into_iter().map(|ino| match ino {
            InodeNo::ROOT => self.root(),
            ino => Some(ino),
        });
        let global: Option<Vec<InodeNo>> = global.collect();
        global.map_or_else(InodeSet::all, InodeSet::of)
    }

    /// The highest log index that is applied and whose cache invalidations have been sent.
    pub(super) fn applied(&self) -> u64 {
        *self.mounts.applied.borrow()
    }
}
