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

//! Serves snapshots to the snapshot mount and to dfsctl.
//!
//! A snapshot never changes, so only the lookup of its name needs a read barrier, and no read needs
//! a quorum.  Clients get no descriptors, because apply moves the data of a snapshot to copies.
//!
//! | Module | Job |
//! | --- | --- |
//! | `reader`, `list` | the files of one snapshot; pages of a directory for dfsctl |
//! | `browse` | the snapshot mount: its top directory, subtrees and invalidation |
//! | `pin` | the snapshots that a dfsctl opens |

mod browse;
mod list;
mod pin;
mod reader;

use super::read::data;
use super::request::{run_or_spawn, wait};
use super::{Client, FsResult};
use crate::env::clock::{Instant, timeout_at};
use crate::env::task::off_runtime;
use crate::fs::{OpResult, identity};
use crate::meta::{Meta, View};
use bytes::Bytes;
use common::ctl::Wait;
use common::fs::{Attr, FsError, InodeNo, ReqId};
use common::msg::{FsOp, FsRep};
use common::snapshot::{BackupOp, encode, split_ino};
use futures_util::FutureExt;
pub use reader::{ReadError, Source};
use reader::{Reader, find_slot};
use std::future::Future;
use std::io;
use std::sync::Arc;

/// A reply and its bulk bytes.
pub type Answer = Result<(FsRep, Bytes), ReadError>;

/// Answers a read-only request about an inode of a snapshot, or with slot 0 of the live tree.
pub fn answer(source: &impl Source, op: &FsOp) -> Answer {
    let of = |ino| Reader::new(source, ino);
    let mut bulk = Bytes::new();
    let reply = match *op {
        FsOp::Lookup { parent, ref name } => entry(of(parent).lookup(name)?),
        FsOp::Walk { dir, ref names } => FsRep::Attr(of(dir).walk(names)?),
        FsOp::Getattr { ino } => FsRep::Attr(of(ino).getattr()?),
        FsOp::Readlink { ino } => FsRep::Target(of(ino).readlink()?),
        FsOp::Read { ino, offset, size } => data(of(ino).read(offset, size.into())?, &mut bulk),
        FsOp::LastByte { ino } => {
            let size = of(ino).getattr()?.size;
            let last = of(ino).read(size.saturating_sub(1), 1)?.pop().unwrap_or(0);
            FsRep::LastByte { size, last }
        }
        FsOp::Seek { ino, offset, hole } => FsRep::Offset(of(ino).seek(offset, hole)?),
        FsOp::Readdir {
            ino,
            after,
            size,
            plus,
        } => {
            let (entries, last) = of(ino).readdir(after, size, plus)?;
            FsRep::Dirents { entries, last }
        }
        FsOp::Getxattr { ino, ref name } => data(of(ino).xattr(name)?, &mut bulk),
        FsOp::Listxattr { ino } => data(of(ino).xattr_names()?, &mut bulk),
        FsOp::ListTree {
            dir,
            ref after,
            with_data,
        } => data(encode(&of(dir).list(after, with_data)?)?, &mut bulk),
        FsOp::SnapshotQuotas { root } => data(encode(&of(root).quotas()?)?, &mut bulk),
        FsOp::Backup(BackupOp::Origin { dir }) => {
            let origin = identity::origin(&source.meta().read(), split_ino(dir).1);
            FsRep::Origin(origin.map_err(reader::read_error)?)
        }
        FsOp::Backup(BackupOp::DataOwner { ino }) => FsRep::DataOwner(of(ino).data_owner()?),
        _ => return Err(FsError::Unsupported.into()),
    };
    Ok((reply, bulk))
}

fn entry(attr: Attr) -> FsRep {
    let created = false;
    FsRep::Entry { attr, created }
}

/// A client that has paused a backing file, and so may read it although later jobs are queued.
struct WithPause<'a>(&'a Client, InodeNo);

impl Source for WithPause<'_> {
    fn meta(&self) -> &Meta {
        self.0.meta()
    }

    /// Reads the paused backing file directly, and any other file as the client would.
    fn read_verified(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
        if ino == self.1 {
            self.0.mounts.store.read_verified(ino, offset, len)
        } else {
            self.0.read_verified(ino, offset, len)
        }
    }

    fn snapshot_id(&self, v: &View<'_>, slot: u16) -> OpResult<u64> {
        self.0.snapshot_id(v, slot)
    }
}

impl Source for Client {
    fn meta(&self) -> &Meta {
        self.mounts.store.meta()
    }

    /// Reads a backing file and verifies its checksums.  None if they do not match, or if the file
    /// has queued changes; the caller then pauses the file and tries again.
    fn read_verified(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
        // The file may have been overwritten by an entry whose copy the metadata does not show yet.
        let is_recovered = *self.mounts.recovered.borrow();
        if !is_recovered && self.mounts.dirty.uncertain.contains_file(self.meta(), ino) {
            return Err(io::Error::other(
                "changed just before the restart: needs a quorum",
            ));
        }
        let store = &self.mounts.store;
        if store.queues().has_jobs(ino) {
            Ok(None)
        } else {
            off_runtime(|| store.read_verified(ino, offset, len))
        }
    }

    /// The ID of the snapshot that `slot`, the high bits of an inode number, means for this client.
    /// A slot keeps its meaning until the client asks for another snapshot with that slot.
    fn snapshot_id(&self, v: &View<'_>, slot: u16) -> OpResult<u64> {
        let mut slots = self.snapshot_slots.lock();
        match slots.get(&slot) {
            Some(id) => Ok(*id),
            // Another connection of this dfsctl has opened it.
            None if self.kind.is_dfsctl() => Ok(*slots.entry(slot).or_insert(find_slot(v, slot)?)),
            None => Err(FsError::Stale.into()),
        }
    }
}

impl Client {
    /// Whether `op` goes to `serve_snapshot`: any request of a snapshot mount and, from dfsctl, the
    /// backup requests and the reads of inodes in a snapshot.
    pub(super) fn is_for_snapshot(&self, op: &FsOp) -> bool {
        match op {
            _ if !self.kind.is_dfsctl() => self.conf.snapshots.is_some(),
            FsOp::OpenSnapshot(_) | FsOp::ListTree { .. } | FsOp::SnapshotQuotas { .. } => true,
            FsOp::Backup(_) => true,
            _ => op.is_read_only() && split_ino(op.describe().ino).0 != 0,
        }
    }

    /// Serves a request for which `is_for_snapshot` holds.  Opening a snapshot and the backup
    /// requests that change state block this thread; reads continue in a task if they have to wait.
    pub(super) fn serve_snapshot(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        // On the channel's thread, so that nothing is proposed after the client is detached.
        let reply = |result| self.reply(id, self.applied(), result);
        let op = match op {
            FsOp::OpenSnapshot(which) => {
                return reply(wait(self.open_snapshot(id, which, deadline)));
            }
            FsOp::Backup(_) if !self.kind.is_dfsctl() => return reply(Err(FsError::NoPermission)),
            FsOp::Backup(op)
                if !matches!(op, BackupOp::Origin { .. } | BackupOp::DataOwner { .. }) =>
            {
                return reply(wait(self.commit_backup_op(op, deadline)));
            }
            op => op,
        };
        let client = self.clone();
        run_or_spawn(async move {
            let needs_barrier = !client.kind.is_dfsctl() && browse::depends_on_snapshot_list(&op);
            let ready = client.wait_readable(id, needs_barrier, deadline).await;
            // Read the index first: the state may be newer than it, never older.
            let index = client.applied();
            let answer = match ready {
                Ok(()) => client.read_snapshot(id, &op, deadline).await,
                Err(e) => Err(e),
            };
            match answer {
                Ok((reply, bulk)) => client.reply_with(id, index, Ok(reply), bulk),
                Err(e) => client.reply(id, index, Err(e)),
            }
        });
    }

    /// Waits until this node has caught up after its start, and if `needs_barrier` for a read
    /// barrier.  Without a quorum, or on a `dirty` mount, it only has to replay its log.
    async fn wait_readable(&self, id: ReqId, needs_barrier: bool, until: Instant) -> FsResult<()> {
        let mounts = &self.mounts;
        let barrier = &self.mounts.read_barrier;
        if mounts.store.is_witness() {
            return Err(FsError::Unsupported);
        }
        if !self.conf.dirty && (needs_barrier || !*mounts.recovered.borrow()) {
            let current = async {
                let mut recovered = mounts.recovered.clone();
                let recovered = recovered.wait_for(|is| *is).map(drop);
                timeout_at(until, recovered)
                    .await
                    .or(Err(FsError::NoQuorum))?;
                barrier.wait(until).await
            };
            self.in_step(id, Wait::Barrier, self.while_quorum(current))
                .await?;
        }
        if self.applied() < mounts.dirty.committed {
            barrier.wait_applied(mounts.dirty.committed, until).await?;
        }
        self.check_age()
    }

    /// Awaits `work`, but abandons it and succeeds as soon as there is no quorum, because snapshots
    /// stay readable without one.
    async fn while_quorum(&self, work: impl Future<Output = FsResult<()>>) -> FsResult<()> {
        let mut quorum = self.mounts.quorum.clone();
        tokio::select! {
            biased;
            () = quorum.wait_for(|has| !has).map(drop) => Ok(()),
            result = work => result,
        }
    }

    /// Executes a request.  Data that does not verify is read again with its file paused.  If it
    /// is corrupt, this reports it and waits for its repair, or fails with EIO at the deadline.
    async fn read_snapshot(
        &self,
        id: ReqId,
        op: &FsOp,
        until: Instant,
    ) -> FsResult<(FsRep, Bytes)> {
        let mut result = if self.kind.is_dfsctl() {
            answer(self, op)
        } else {
            self.browse(op)
        };
        let store = &self.mounts.store;
        while let Err(ReadError::Unverified { file, .. }) = result {
            let repaired = store.damage.repaired.notified();
            let paused = self.pause_file(id, file, until).await?;
            result = off_runtime(|| answer(&WithPause(self, file), op));
            let Err(ReadError::Unverified { file, extent }) = result else {
                break;
            };
            if file != paused.file {
                if Instant::now() < until {
                    continue;
                }
                return Err(FsError::TimedOut);
            }
            store.damage.report((file, extent));
            drop(paused);
            // A backup may have to pass much damage, and cannot wait for each block.
            if self.kind.is_dfsctl() && store.damage.is_unrepairable((file, extent)) {
                break;
            }
            self.set_step(id, Wait::Repair);
            if timeout_at(until, repaired).await.is_err() {
                break;
            }
        }
        result.map_err(|e| match e {
            ReadError::Failed(e) => e,
            ReadError::Unverified { .. } => FsError::Io,
        })
    }
}
