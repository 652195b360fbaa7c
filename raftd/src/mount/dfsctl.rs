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

use super::channel::Channel;
use super::{Client, FsResult, Mounts, Peer};
use crate::env::task::spawn;
use crate::fs::op::Op;
use crate::raft::proposer::ClientId;
use common::conf::{Mount, MountId};
use common::fs::{FsError, InodeNo, ReqId};
use common::msg::{ChannelKind, FsOp, FsRep};
use common::transaction::PATH_BYTES_MAX;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Mount IDs from here on are for dfsctl.  The parent counts from 0.
const FIRST_ID: u32 = 1 << 31;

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
        let client = self.add_client(conf, [channel.clone(), channel], Peer::Dfsctl(slot));
        // As the bulk channel, because that keeps the order of all mutations.
        client.start(ChannelKind::Bulk, reader)
    }

    /// Gives a new file without a name to the client that asked for it.  If that client has
    /// gone or has given up, the file is released.
    pub(super) fn staged(&self, ino: InodeNo, from: Option<ClientId>) {
        let client = self.all().into_iter().find(|c| Some(c.id) == from);
        let is_held = client.is_some_and(|client| {
            client.opened(ino);
            client.confirm(ino);
            // `detach` leaves the table before it closes the handles, so it sees this one.
            !self.is_detached(&client)
        });
        if !is_held {
            self.queue_release(ino);
        }
    }
}

impl Client {
    pub(super) fn is_dfsctl(&self) -> bool {
        self.slot.is_some()
    }

    /// Converts Stage or Transaction to a log operation.  Their paths would let a fused leave its
    /// subtree.
    pub(super) fn to_transaction_op(&self, op: FsOp) -> FsResult<Op> {
        if !self.is_dfsctl() {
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
