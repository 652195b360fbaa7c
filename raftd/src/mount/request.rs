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

//! Routes the requests of a mount to read.rs, open.rs, lock.rs or write.rs, once this node may
//! serve them.
//!
//! A request that must wait (for recovery, a permit, pending mutations or a read barrier) does so
//! in a task of its own, so that it delays no other.

use super::{Client, DirtyReads};
use crate::env::clock::{timeout_at, Instant};
use crate::env::task::spawn;
use crate::fs::dirent;
use crate::fs::inode_set::InodeSet;
use bytes::Bytes;
use common::fs::{Cred, FsError, InodeNo, ReqId};
use common::msg::{ChannelKind, FsOp, FsRep};
use futures_util::FutureExt;
use std::future::Future;
use std::sync::atomic::Ordering;
use std::sync::Arc;

pub(super) type FsResult = Result<FsRep, FsError>;

/// The deadline of a request, and the channel on which it arrived.
#[derive(Clone, Copy)]
pub(super) struct RequestContext {
    pub(super) deadline: Instant,
    pub(super) channel: ChannelKind,
}

/// Runs `work` on this thread until it has to wait, and then continues it in a task.
pub(super) fn run_or_spawn(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if work.as_mut().now_or_never().is_none() {
        spawn(work);
    }
}

impl Client {
    /// Admits a request from fused.  After a start it waits until this node has caught up with the
    /// cluster (`recovered`).  Reads on a `dirty` mount, which accepts stale data, wait only until
    /// the entries known to be committed at the start are applied.
    pub(super) fn request(
        self: &Arc<Self>,
        id: ReqId,
        cred: Cred,
        op: FsOp,
        bulk: Bytes,
        channel: ChannelKind,
    ) {
        if let FsOp::Release { ino } = op {
            return self.release(ino);
        }
        if let FsOp::Accessed { ino } = op {
            return self.accessed(ino);
        }
        let deadline = Instant::now() + self.conf.timeout;
        let context = RequestContext { deadline, channel };
        let recovered = *self.mounts.recovered.borrow();
        // An open for writing must wait for recovery.  Otherwise each write would wait on its own,
        // and they would lose their order.
        let writes = matches!(op, FsOp::Open { write: true, .. });
        let dirty = self.conf.dirty && op.is_read_only() && (recovered || !writes);
        let known = self.mounts.dirty.committed;
        if dirty && self.applied() < known {
            let client = self.clone();
            spawn(async move {
                match client
                    .mounts
                    .read_barrier
                    .wait_applied(known, deadline)
                    .await
                {
                    Ok(()) => client.begin_dirty(id, cred, op, bulk, context),
                    Err(e) => client.reply(id, 0, Err(e)),
                }
            });
            return;
        }
        if dirty {
            return self.begin_dirty(id, cred, op, bulk, context);
        }
        if recovered {
            return self.begin(id, cred, op, bulk, context);
        }
        if writes && !*self.mounts.quorum.borrow() {
            return self.reply(id, 0, Err(FsError::ReadOnly));
        }
        let client = self.clone();
        spawn(async move {
            let mut recovered = client.mounts.recovered.clone();
            let wait = recovered.wait_for(|&r| r);
            let waited = timeout_at(deadline, wait).await;
            match waited.is_ok_and(|got| got.is_ok()) {
                true => client.begin(id, cred, op, bulk, context),
                false => client.reply(id, 0, Err(FsError::NoQuorum)),
            }
        });
    }

    /// Admits a mutation whose path the kernel resolved from cached names.  After a read barrier,
    /// it fails with `Moved` if that path may be stale: raftd has sent fused more invalidations of
    /// removed names than the `seen` that fused had received.
    pub(super) fn request_by_path(
        self: &Arc<Self>,
        id: ReqId,
        cred: Cred,
        (op, seen): (FsOp, u64),
        bulk: Bytes,
        channel: ChannelKind,
    ) {
        let deadline = Instant::now() + self.conf.timeout;
        let client = self.clone();
        run_or_spawn(async move {
            match client.pass_barrier(&client.inodes_of(&op), deadline).await {
                Ok(()) if client.moved.load(Ordering::SeqCst) > seen => {
                    client.reply(id, 0, Err(FsError::Moved));
                }
                Ok(()) => client.request(id, cred, op, bulk, channel),
                Err(e) => client.reply(id, 0, Err(e)),
            }
        });
    }

    /// Hands an admitted request to the module that serves it.  A close does not wait for pending
    /// writes under a write delegation, since other nodes must recall that before they read.
    pub(super) fn begin(
        self: &Arc<Self>,
        id: ReqId,
        cred: Cred,
        op: FsOp,
        bulk: Bytes,
        context: RequestContext,
    ) {
        let deadline = context.deadline;
        match op {
            FsOp::WaitPending { ino } | FsOp::Close { ino } | FsOp::Fsync { ino }
                if self.has_nothing_pending(ino, &op) =>
            {
                self.reply(id, self.applied(), Ok(FsRep::Done));
            }
            FsOp::Close { .. } if self.mounts.delegations.is_speculating() => {
                self.reply(id, self.applied(), Ok(FsRep::Speculative));
            }
            FsOp::Open { .. }
            | FsOp::LookupPin { .. }
            | FsOp::WaitPending { .. }
            | FsOp::Close { .. }
            | FsOp::Fsync { .. } => {
                run_or_spawn(self.clone().serve_waiting(id, op, deadline));
            }
            FsOp::Lookup { .. }
            | FsOp::Walk { .. }
            | FsOp::Getattr { .. }
            | FsOp::Readlink { .. }
            | FsOp::Read { .. }
            | FsOp::Checksums { .. }
            | FsOp::Readdir { .. }
            | FsOp::Seek { .. }
            | FsOp::LastByte { .. }
            | FsOp::Statfs
            | FsOp::Getxattr { .. }
            | FsOp::Listxattr { .. } => self.serve_read(id, op, deadline),
            FsOp::Lock { .. } | FsOp::Unlock { .. } | FsOp::TestLock { .. } => {
                run_or_spawn(self.clone().lock_request(id, op, deadline));
            }
            _ => self.mutate(id, cred, op, bulk, context),
        }
    }

    /// Serves a read on a mount that accepts stale data, unless the state is too old or in doubt.
    fn begin_dirty(
        self: &Arc<Self>,
        id: ReqId,
        cred: Cred,
        op: FsOp,
        bulk: Bytes,
        context: RequestContext,
    ) {
        match self.refuse_dirty(&op) {
            Some(e) => self.reply(id, 0, Err(e)),
            None => self.begin(id, cred, op, bulk, context),
        }
    }

    /// The error, if any, for a read on a mount that accepts stale data: the state is older than
    /// `maxage`, or the inode is `uncertain`.  That means that a log entry of unknown fate may have
    /// changed it, and lasts from a restart until this node has caught up.
    fn refuse_dirty(&self, op: &FsOp) -> Option<FsError> {
        let DirtyReads {
            staleness,
            uncertain,
            ..
        } = &self.mounts.dirty;
        if !staleness.is_within(self.conf.maxage) {
            return Some(FsError::NoQuorum);
        }
        if *self.mounts.recovered.borrow() || uncertain.is_empty() {
            return None;
        }
        let ino = match op {
            FsOp::Lookup { parent, name } | FsOp::LookupPin { parent, name } => {
                return self.refuse_uncertain_name(*parent, name);
            }
            FsOp::Getattr { ino }
            | FsOp::Readlink { ino }
            | FsOp::Read { ino, .. }
            | FsOp::Checksums { ino, .. }
            | FsOp::Readdir { ino, .. }
            | FsOp::Open { ino, .. }
            | FsOp::Getxattr { ino, .. }
            | FsOp::Seek { ino, .. }
            | FsOp::LastByte { ino }
            | FsOp::Listxattr { ino } => *ino,
            _ => return None,
        };
        let uncertain = uncertain.contains(&self.to_global_ino(ino).ok()?);
        uncertain.then_some(FsError::Io)
    }

    /// EIO if the directory `parent`, or the inode that `name` refers to, may have been changed by
    /// a log entry whose fate is unknown since this node's restart.
    fn refuse_uncertain_name(&self, parent: InodeNo, name: &[u8]) -> Option<FsError> {
        let DirtyReads { uncertain, .. } = &self.mounts.dirty;
        let parent = self.to_global_ino(parent).ok()?;
        let meta = self.mounts.store.meta();
        let found = dirent::lookup(&meta.read(), parent, name);
        let child = found.is_ok_and(|attr| uncertain.contains(&attr.ino));
        (child || uncertain.contains(&parent)).then_some(FsError::Io)
    }

    /// Whether `ino` may have been changed by an entry that was at the end of the log at startup,
    /// and this node has not yet caught up to learn whether that was committed.
    pub(super) fn is_uncertain(&self, ino: InodeNo) -> bool {
        self.mounts.dirty.uncertain.contains(&ino) && !*self.mounts.recovered.borrow()
    }

    /// Whether this mount reads without a quorum (`dirty`) and the state is older than its
    /// `maxage`.
    pub(super) fn is_too_stale(&self) -> bool {
        self.conf.dirty && !self.mounts.dirty.staleness.is_within(self.conf.maxage)
    }

    /// Read barrier for the inodes in `scope`: waits until this node has applied every change to
    /// them, and every directory rename, that any node has acknowledged.  That can require
    /// recalling other nodes' write delegations.  It is skipped if the mount accepts stale data
    /// (`dirty`), or if this node has the delegation itself (`is_latest`).
    pub(super) async fn pass_barrier(
        &self,
        scope: &InodeSet,
        deadline: Instant,
    ) -> Result<(), FsError> {
        if self.conf.dirty {
            return Ok(());
        }
        if !*self.mounts.quorum.borrow() {
            return Err(FsError::NoQuorum);
        }
        if self.read_point().is_latest(|| scope.clone()) {
            return Ok(());
        }
        self.mounts
            .read_barrier
            .wait_for_inodes(scope, deadline)
            .await?;
        self.mounts
            .delegations
            .recall_others(scope, deadline)
            .await?;
        self.mounts.wait_reinstated(deadline).await
    }

    /// The inodes that a request depends on; all of them if that cannot be narrowed down.
    pub(super) fn inodes_of(&self, op: &FsOp) -> InodeSet {
        match op {
            FsOp::Lookup { parent, .. }
            | FsOp::Unlink { parent, .. }
            | FsOp::Rmdir { parent, .. } => self.to_inode_set([*parent]),
            FsOp::Rename {
                parent, new_parent, ..
            } => self.to_inode_set([*parent, *new_parent]),
            FsOp::Link { ino, parent, .. } => self.to_inode_set([*ino, *parent]),
            FsOp::Getattr { ino }
            | FsOp::Setattr { ino, .. }
            | FsOp::Readlink { ino }
            | FsOp::Read { ino, .. }
            | FsOp::Checksums { ino, .. }
            | FsOp::Readdir { ino, .. }
            | FsOp::Seek { ino, .. }
            | FsOp::LastByte { ino }
            | FsOp::Getxattr { ino, .. }
            | FsOp::Listxattr { ino }
            | FsOp::Setxattr { ino, .. }
            | FsOp::Removexattr { ino, .. } => self.to_inode_set([*ino]),
            _ => InodeSet::all(),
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

    /// Whether a close or fsync of `ino` can succeed at once.  An fsync never can if a mount may
    /// acknowledge operations before their commit, because the file's name may be uncommitted.
    fn has_nothing_pending(&self, ino: InodeNo, op: &FsOp) -> bool {
        let can_skip_commit =
            !self.mounts.delegations.is_enabled() || !matches!(op, FsOp::Fsync { .. });
        can_skip_commit
            && self
                .to_global_ino(ino)
                .is_ok_and(|ino| !self.mounts.has_pending(ino))
    }
}
