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

//! The snapshots that a dfsctl opens.  They are pinned until it stops sending.

use super::reader::read_error;
use crate::env::clock::{Instant, timeout};
use crate::env::task::spawn;
use crate::fs::identity;
use crate::fs::op::Op;
use crate::fs::snapshot::{self, Snapshot};
use crate::mount::{Client, FsResult, Mounts};
use crate::raft::proposer::NO_DEADLINE;
use common::ctl::Wait;
use common::fs::{FsError, InodeNo, ReqId};
use common::msg::FsRep;
use common::snapshot::{
    BackupOp, OpenSnapshot, OpenedSnapshot, SnapshotKind, UNPIN_TIMEOUT, is_valid_name, join_ino,
};
use common::transaction::TreePath;
use futures_util::FutureExt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A hold records at most this many bytes of a path.
const HOLD_PATH_MAX: usize = 4096;

/// Cuts the destination of a restore to the length that a snapshot's hold may record.
fn truncate_destination(mut path: TreePath) -> TreePath {
    path.0.truncate(HOLD_PATH_MAX);
    path
}

impl Client {
    /// Finds or takes a snapshot for a dfsctl, and pins it, so that it is not dropped while the
    /// connection lasts.  Without a quorum, an existing snapshot is opened without a pin.
    pub(super) async fn open_snapshot(
        &self,
        id: ReqId,
        which: OpenSnapshot,
        deadline: Instant,
    ) -> FsResult {
        // `true`: finding a snapshot by name needs a read barrier.
        self.wait_readable(id, true, deadline).await?;
        let snapshot = match which {
            OpenSnapshot::Existing(name) => {
                let snapshot = self.find_snapshot(&name)?;
                let op = Op::PinSnapshot {
                    id: snapshot.id,
                    client: self.id.0,
                    pin: true,
                };
                self.while_quorum(self.commit_pin(op, deadline)).await?;
                snapshot
            }
            OpenSnapshot::New(name) => self.take(id, name, SnapshotKind::Undo, deadline).await?,
            OpenSnapshot::Temporary => {
                let session = self.mounts.proposer.session().ok_or(FsError::NoQuorum)?;
                let name = format!("tmp-{session}-{}-{id}", self.id.0);
                self.take(id, name, SnapshotKind::Temporary, deadline)
                    .await?
            }
        };
        self.snapshot_slots
            .lock()
            .insert(snapshot.slot, snapshot.id);
        Ok(FsRep::Snapshot(Box::new(OpenedSnapshot {
            cluster: self.mounts.store.identity().cluster.clone(),
            identity: identity::get(&self.mounts.store.meta().read()).map_err(read_error)?,
            name: snapshot.name,
            index: snapshot.id,
            time: snapshot.time,
            root: join_ino(snapshot.slot, InodeNo::ROOT),
        })))
    }

    /// Commits a request that begins or ends a restore, or records the origin of an import.  Any
    /// other request is `Invalid` here.
    pub(super) async fn commit_backup_op(&self, op: BackupOp, deadline: Instant) -> FsResult {
        let op = match op {
            BackupOp::BeginRestore { source, to } => Op::BeginRestore {
                source,
                to: truncate_destination(to),
            },
            BackupOp::EndRestore { to } => Op::EndRestore {
                to: truncate_destination(to),
            },
            BackupOp::SetOrigin { dir, cluster } => Op::SetOrigin { dir, cluster },
            BackupOp::Origin { .. } | BackupOp::DataOwner { .. } | BackupOp::ShowSnapshots => {
                return Err(FsError::Invalid);
            }
        };
        let limit = deadline.saturating_duration_since(Instant::now());
        self.mounts.proposer.commit(op, limit).await?;
        Ok(FsRep::Done)
    }

    fn find_snapshot(&self, name: &str) -> FsResult<Snapshot> {
        let found = snapshot::find(&self.mounts.store.meta().read(), name.as_bytes());
        found.map_err(read_error)?.ok_or(FsError::NotFound)
    }

    /// Takes and pins a snapshot, for request `id`.
    async fn take(
        &self,
        id: ReqId,
        name: String,
        kind: SnapshotKind,
        deadline: Instant,
    ) -> FsResult<Snapshot> {
        if !is_valid_name(&name) {
            return Err(FsError::Invalid);
        }
        if !*self.mounts.quorum.borrow() {
            return Err(FsError::NoQuorum);
        }
        let op = Op::TakeSnapshot {
            name: name.clone(),
            kind,
            pin: Some(self.id.0),
        };
        let conflicts = self.mounts.ahead.conflicts(&op);
        let recall = self.mounts.ahead.recall(&conflicts, deadline);
        self.in_step(id, Wait::Delegation(None), recall).await?;
        self.in_step(id, Wait::Commit, self.commit_pin(op, deadline))
            .await?;
        self.find_snapshot(&name)
    }

    /// Commits an operation that pins a snapshot.  It may take effect even after a timeout, so
    /// `has_pins` is set first, which has the pin removed when the client goes.
    async fn commit_pin(&self, op: Op, deadline: Instant) -> FsResult<()> {
        self.has_pins.store(true, Ordering::Relaxed);
        let limit = deadline.saturating_duration_since(Instant::now());
        self.mounts.proposer.commit(op, limit).await.map(drop)
    }

    /// Task: removes the pins of a dfsctl that has finished sending, and then closes its connection.
    /// dfsctl waits for that, so that the next command of a script can drop the snapshot.  The
    /// wait ends early after `UNPIN_TIMEOUT`, and without a quorum.
    pub(in crate::mount) async fn unpin_and_shut_down(self: Arc<Self>) {
        let id = self.id.0;
        let unpinned = spawn(self.mounts.clone().unpin_snapshots(id..id + 1));
        let _ = timeout(UNPIN_TIMEOUT, self.while_quorum(unpinned.map(|_| Ok(())))).await;
        self.shutdown();
    }
}

impl Mounts {
    /// Task: removes the pins of the dfsctl `clients`, which have gone, and drops their temporary
    /// snapshots.
    pub(in crate::mount) async fn unpin_snapshots(self: Arc<Self>, clients: Range<u64>) {
        let proposer = &self.proposer;
        // The proposals of a session are applied in order, so after this no pin is on its way.
        let _ = proposer.flush(Instant::now() + NO_DEADLINE).await;
        let all = snapshot::list(&self.store.meta().read()).unwrap_or_default();
        let own = proposer.session();
        for Snapshot {
            id, kind, mut pins, ..
        } in all
        {
            pins.retain(|(session, client)| Some(*session) == own && clients.contains(client));
            // These fail only if the snapshot is gone, or another client has pinned it too.
            for (_, client) in pins {
                let pin = false;
                let _ = proposer
                    .commit(Op::PinSnapshot { id, client, pin }, NO_DEADLINE)
                    .await;
                if kind == SnapshotKind::Temporary {
                    let _ = proposer.commit(Op::DropSnapshot { id }, NO_DEADLINE).await;
                }
            }
        }
    }
}
