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

//! Releases orphans: inodes without a link, which stay until every session has released them
//! (fs/orphan.rs).  Also reinstates an evicted session, which no longer keeps orphans alive.

use super::Mounts;
use crate::env::clock::{Instant, sleep, timeout_at};
use crate::fs::inode;
use crate::fs::op::Op;
use crate::raft::proposer::{Permit, ProposeOptions};
use bytes::Bytes;
use common::fs::{FsError, InodeNo};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Releases are collected for this long, in batches that take a few milliseconds to apply.
const RELEASE_DELAY: Duration = Duration::from_millis(100);
const RELEASE_MAX: usize = 500;
/// A release is queued only once, so its proposal is retried without a deadline.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(365 * 86400);

/// Orphans that no mount of this node has open.
#[derive(Default)]
pub(super) struct Orphans {
    /// Their release is yet to be proposed.
    queued: HashSet<InodeNo>,
    /// Their release has been proposed.  They may be deleted at any time, and must not be opened.
    pub released: HashSet<InodeNo>,
}

impl Mounts {
    /// Whether any client of this node has a handle on `ino`.
    pub(super) fn has_open(&self, ino: InodeNo) -> bool {
        self.all().iter().any(|client| client.has_open(ino))
    }

    /// Queues the proposal that this node no longer needs the orphan `ino`.
    pub(super) fn queue_release(&self, ino: InodeNo) {
        let mut orphans = self.orphans.lock();
        if !orphans.released.contains(&ino) && orphans.queued.insert(ino) {
            self.orphaned.notify_one();
        }
    }

    /// Whether an unlinked inode can still be opened: this node has not yet proposed to release it,
    /// and the release was either queued, which this cancels, or the inode is `held` by a handle.
    pub(super) fn cancel_release(&self, ino: InodeNo, held: bool) -> bool {
        let mut orphans = self.orphans.lock();
        !orphans.released.contains(&ino) && (orphans.queued.remove(&ino) || held)
    }

    /// After a mount's last close of `ino`: releases it if it is an orphan that no mount has open.
    pub(super) fn release_if_unused_orphan(&self, ino: InodeNo) {
        if self.has_open(ino) {
            return;
        }
        let attr = inode::getattr(&self.store.meta().read(), ino);
        if attr.is_ok_and(|attr| attr.nlink == 0) {
            self.queue_release(ino);
        }
    }

    /// Takes a batch of the queued releases, and marks their inodes as no longer openable.
    fn take_release_batch(&self) -> Vec<InodeNo> {
        let mut orphans = self.orphans.lock();
        let some = orphans.queued.extract_if(|_| true).take(RELEASE_MAX);
        // An orphan that was opened meanwhile is queued again when it is closed.
        let some: Vec<InodeNo> = some.filter(|ino| !self.has_open(*ino)).collect();
        // Check this last, since a mount may have been detached during the search.
        if !self.knows_open_files() {
            orphans.queued.extend(some);
            return Vec::new();
        }
        debug_assert!(
            some.iter().all(|ino| !orphans.released.contains(ino)),
            "orphan released twice"
        );
        orphans.released.extend(&some);
        some
    }

    /// Task: proposes the queued releases, in batches.
    pub(super) async fn release_orphans(self: Arc<Self>) {
        loop {
            self.orphaned.notified().await;
            sleep(RELEASE_DELAY).await;
            while self.knows_open_files() && !self.orphans.lock().queued.is_empty() {
                let permit = self.proposer.acquire(0).await;
                let inodes = self.take_release_batch();
                if !inodes.is_empty() {
                    self.propose_release(inodes, permit);
                }
            }
        }
    }

    /// Proposes that this node no longer needs these unlinked inodes.  One may have a name by then:
    /// a file that a dfsctl had staged before it died during its transaction.  Such a file is
    /// afterwards unmarked as released, because it needs another release when it loses that name.
    fn propose_release(self: &Arc<Self>, inodes: Vec<InodeNo>, permit: Permit) {
        let mounts = self.clone();
        let mut linked = inodes.clone();
        let done = Box::new(move |_, _| {
            let meta = mounts.store.meta().read();
            linked.retain(|ino| inode::getattr(&meta, *ino).is_ok_and(|attr| attr.nlink > 0));
            drop(meta);
            for ino in linked {
                mounts.orphans.lock().released.remove(&ino);
            }
        });
        let op = Op::ReleaseOrphans { inodes };
        let options = ProposeOptions::batched(RELEASE_TIMEOUT);
        self.proposer
            .propose(op, Bytes::new(), options, permit, done);
    }

    /// Task: whenever the leader has evicted this node's session as presumed dead, commits a no-op,
    /// since any proposal reinstates the session.
    pub(super) async fn reinstate_session(self: Arc<Self>) {
        let mut evicted = self.evicted.subscribe();
        while evicted.wait_for(|&evicted| evicted).await.is_ok() {
            let permit = self.proposer.acquire(0).await;
            let options = ProposeOptions::awaited(RELEASE_TIMEOUT);
            let mounts = self.clone();
            let reinstated = Arc::new(Notify::new());
            let notify = reinstated.clone();
            // Clear the flag in log order, because a later entry may evict the session again.
            let done = Box::new(move |_, _| {
                mounts.evicted.send_replace(false);
                notify.notify_one();
            });
            self.proposer
                .propose(Op::Nop, Bytes::new(), options, permit, done);
            reinstated.notified().await;
        }
    }

    /// Waits until this node's session is not evicted.  During an eviction, a file that another
    /// node unlinks is deleted even if it is open here.
    pub(super) async fn wait_reinstated(&self, deadline: Instant) -> Result<(), FsError> {
        if !*self.evicted.borrow() {
            return Ok(());
        }
        let mut evicted = self.evicted.subscribe();
        let reinstated = timeout_at(deadline, evicted.wait_for(|&evicted| !evicted)).await;
        reinstated.map(drop).map_err(|_| FsError::TimedOut)
    }
}
