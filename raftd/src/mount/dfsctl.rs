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

//! dfsctl as a client, for its file and backup commands.
//!
//! It sends the requests of fused, so read barriers, checksums, repair and open files need no
//! second implementation.  It has no kernel and caches nothing, so it gets no invalidations,
//! and no other client ever waits for it.  Only root can attach one.
//!
//! Its mutations are applied in the order in which it sends them.  Its Fsync is an empty mutation,
//! and is answered once the mounts of this node show all earlier ones.
//!
//! A distant leader therefore cannot postpone one that waits for a cache, and to announce each would
//! cost a round trip per file (raft/read_index/announce.rs).  So this node reads ahead, and announces
//! all that dfsctl has sent at once.  Other nodes keep their caches of the remaining older inodes.

use super::channel::{Channel, Reader};
use super::kind::ClientKind;
use super::request::wait;
use super::{Client, FsResult, Mounts};
use crate::env::task::spawn;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::superblock;
use crate::raft::proposer::ClientId;
use common::conf::{Mount, MountId};
use common::fs::{FsError, InodeNo, ReqId};
use common::imsg::{Imsg, ImsgError, ReadStatus};
use common::msg::{ChannelKind, FsOp, FsRep, FusedToRaftd};
use common::transaction::PATH_BYTES_MAX;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// Mount IDs from here on are for dfsctl.  The parent counts from 0.
const FIRST_ID: u32 = 1 << 31;
/// Limits of a batch.  With many more ranges of inodes, the leader would recall all caches.
const BATCH_REQUESTS: usize = 4096;
const BATCH_BYTES: usize = 16 << 20;
const BATCH_RANGES: usize = 128;
/// A batch ends when dfsctl sends nothing for this long.
const BATCH_PAUSE: Duration = Duration::from_millis(1);
/// The most recent inodes that a batch announces together, and as many future ones.
const NEW_MAX: u64 = 8192;

/// The inodes whose cached names or permissions the request in `msg` may make stale.
fn changed_inodes(msg: &FusedToRaftd) -> InodeSet {
    let FusedToRaftd::Req { op, .. } = msg else {
        return InodeSet::default();
    };
    let edit = op.edit();
    let dirs = edit.dirs().filter(|_| edit.removes_names());
    InodeSet::of(dirs.chain(edit.changed_access()))
}

impl Mounts {
    /// Starts to serve a dfsctl on one socket, which keeps `slot` until it closes.
    pub fn attach_dfsctl(
        self: &Arc<Self>,
        socket: OwnedFd,
        slot: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let (channel, reader) = Channel::new(socket);
        let number = self.next_client_id.fetch_add(1, Ordering::Relaxed);
        let mut conf = Mount::new(MountId(FIRST_ID | number as u32), "dfsctl".into());
        conf.noatime = true;
        let kind = ClientKind::Dfsctl { _slot: slot };
        let client = self.add_client(conf, [channel.clone(), channel], kind);
        // `report_stop` sets this before it reads the table, so one of the two sees the other.
        if self.absence.is_stopping.load(Ordering::SeqCst) {
            client.interrupt_dfsctl();
        }
        // As the bulk channel, because that keeps the order of all mutations.
        client.start(ChannelKind::Bulk, reader)
    }

    /// Gives a new file without a name to the client that asked for it.  If that client has
    /// gone or has given up, the file is released.
    pub(super) fn assign_staged_file(&self, ino: InodeNo, from: Option<ClientId>) {
        let client = self.all().into_iter().find(|c| Some(c.id) == from);
        let is_held = client.is_some_and(|client| {
            client.add_handle(ino);
            client.confirm(ino);
            client.note_writing(ino);
            // `detach` leaves the table before it closes the handles, so it sees this one.
            !self.is_detached(&client)
        });
        if !is_held {
            self.queue_release(ino);
        }
    }
}

impl Client {
    /// Closes the connection, and refuses the mutations that this dfsctl has sent and that are not
    /// proposed yet.  One of those would end the absence of a stopping node.
    pub(super) fn interrupt_dfsctl(&self) {
        self.shutdown();
        self.finished.send_replace(true);
    }

    /// The next unassigned inode number; 0 if the superblock is unreadable.
    pub(super) fn next_ino(&self) -> u64 {
        superblock::load(&self.mounts.view()).map_or(0, |sup| sup.next_ino.0)
    }

    /// Whether `msg` may make caches on other nodes stale while the leader is distant.  To save
    /// round trips, `announce_batch` then has them recalled for many requests at once.
    pub(super) fn starts_batch(&self, msg: &FusedToRaftd) -> bool {
        let scope = changed_inodes(msg);
        let read_index = &self.mounts.read_barrier;
        !scope.is_empty() && read_index.is_left_to_leader(&Op::any_change_to(scope))
    }

    /// Reads the requests that dfsctl has sent after `first`, and has the leader recall what they
    /// change from other nodes' caches, in one round trip.  Returns them all, to be dispatched.
    /// `first_new` is the next unassigned inode number at the start of the connection.
    pub(super) fn announce_batch(
        &self,
        first: Imsg<FusedToRaftd>,
        reader: &mut Reader,
        first_new: u64,
    ) -> Result<Vec<Imsg<FusedToRaftd>>, ImsgError> {
        let mut scope = changed_inodes(&first.msg);
        let mut bytes = first.frame.len();
        let mut batch = vec![first];
        while batch.len() < BATCH_REQUESTS && bytes < BATCH_BYTES && scope.ranges() < BATCH_RANGES {
            if let Some(imsg) = reader.get()? {
                scope.add(&changed_inodes(&imsg.msg));
                bytes += imsg.frame.len();
                batch.push(imsg);
            } else if !reader.wait_readable(Some(BATCH_PAUSE))?
                || reader.read()? == ReadStatus::Closed
            {
                break;
            }
        }
        // An import sets the mode of each new file.  Its next batches then need no announcement.
        let next = self.next_ino();
        let mut new = InodeSet::default();
        let count = next.saturating_sub(first_new).min(NEW_MAX);
        new.insert(next - count..next.saturating_add(count));
        if scope.intersects(&new) {
            scope.add(&new);
        }
        let any_change = Op::any_change_to(scope);
        wait(self.mounts.read_barrier.clone().await_holders(any_change));
        Ok(batch)
    }

    /// Converts Stage or Transaction to a log operation.  Only dfsctl may send them, because their
    /// paths would let a fused leave its subtree.
    pub(super) fn to_transaction_op(&self, op: FsOp) -> FsResult<Op> {
        if !self.kind.is_dfsctl() {
            return Err(FsError::NoPermission);
        }
        match op {
            FsOp::Stage { path } if path.0.len() <= PATH_BYTES_MAX => Ok(Op::Stage { path }),
            FsOp::Transaction(it) if it.is_within_limits() => Ok(Op::Transaction(it)),
            _ => Err(FsError::TooBig),
        }
    }

    /// Replies to a committed transaction or Fsync once the mounts of this node show it.
    pub(super) fn reply_after_invalidations(self: Arc<Self>, id: ReqId, index: u64) {
        spawn(async move {
            self.mounts.await_invalidations().await;
            self.reply(id, index, Ok(FsRep::Done));
        });
    }
}
