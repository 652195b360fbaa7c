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

//! Access times.  Reads are collected and proposed in batches, for which no caller waits.
//!
//! fused reports an access from its cached attributes, which may be old.  Whether the atime is due
//! is therefore checked here, before it costs a log entry, and finally by apply.

use super::{Client, Mounts};
use crate::env::clock::{now, sleep};
use crate::fs::inode;
use crate::fs::op::Op;
use crate::raft::proposer::ProposeOptions;
use crate::util::Mutex;
use bytes::Bytes;
use common::fs::{InodeNo, Time, atime_due};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How long accesses are collected.
const ACCESS_DELAY: Duration = Duration::from_secs(3);
/// Inodes per log entry.
const ACCESS_MAX: usize = 1024;
/// Accesses beyond this many are dropped until the next batch.
const ACCESSES_MAX: usize = 65536;
const ACCESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The inodes read since the last batch, each with its ctime at that moment.
#[derive(Default)]
pub(super) struct Accesses {
    inodes: Mutex<BTreeMap<InodeNo, Time>>,
    queued: Notify,
}

impl Client {
    /// Queues an update of the atime of `ino`, if the mount wants one and it is due.
    pub(super) fn queue_atime_update(&self, ino: InodeNo) {
        let mounts = &self.mounts;
        if self.conf.read_only || self.conf.noatime || !mounts.can_propose_atime() {
            return;
        }
        let Ok(ino) = self.to_global_ino(ino) else {
            return;
        };
        let attr = inode::getattr(&mounts.view(), ino);
        let Some(attr) = attr.ok().filter(|attr| now().sec >= atime_due(attr)) else {
            return;
        };
        let mut inodes = mounts.accesses.inodes.lock();
        if inodes.len() < ACCESSES_MAX {
            inodes.insert(ino, attr.ctime);
            mounts.accesses.queued.notify_one();
        }
    }
}

impl Mounts {
    /// Whether this node has caught up and has a quorum.  Otherwise atime updates are dropped.
    fn can_propose_atime(&self) -> bool {
        *self.recovered.borrow() && *self.quorum.borrow()
    }

    /// Task: proposes atime updates for the recently read inodes, in batches, ignoring the results.
    pub(super) async fn propose_atimes(self: Arc<Self>) {
        loop {
            self.accesses.queued.notified().await;
            sleep(ACCESS_DELAY).await;
            let all = std::mem::take(&mut *self.accesses.inodes.lock());
            let mut all = all.into_iter().peekable();
            while all.peek().is_some() && self.can_propose_atime() {
                let inodes: Vec<_> = all.by_ref().take(ACCESS_MAX).collect();
                let permit = self.proposer.acquire(0).await;
                let op = Op::UpdateAtime { inodes };
                let done = Box::new(|_, _| {});
                let options = ProposeOptions::batched(ACCESS_TIMEOUT);
                self.proposer
                    .propose(op, Bytes::new(), options, permit, done);
            }
        }
    }
}
