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

//! Tracks, per inode, the mutations that are accepted but not yet applied, so that later requests
//! on this node can wait for them (read your writes).

use super::{Client, FsResult, Mounts};
use crate::env::clock::{Instant, timeout_at};
use crate::fs::inode;
use common::ctl::Wait;
use common::fs::{Attr, FsError, InodeNo, ReqId};
use std::collections::HashSet;
use tokio::sync::watch;

/// The pending mutations of one inode.  They are numbered from 1 and resolve in order.
pub(super) struct PendingMutations {
    count: u32,
    /// The number of the newest one.
    last: u64,
    /// The number of the last one that is resolved.
    resolved: watch::Sender<u64>,
    /// The attributes that the inode will have after all of them.
    attr: Option<Attr>,
    /// Callbacks, each with the number of the mutation that it waits for.
    callbacks: Vec<(u64, Box<dyn FnOnce() + Send>)>,
}

impl Client {
    /// Waits for the pending mutations of `ino`, as a step of request `id`.
    pub(super) async fn wait_pending(
        &self,
        id: ReqId,
        ino: InodeNo,
        until: Instant,
    ) -> FsResult<()> {
        let pending = self.mounts.wait_pending(ino, until);
        self.in_step(id, Wait::Commit, pending).await
    }
}

impl Mounts {
    /// Registers an accepted mutation of `ino`, whose effect on the attributes is `change`.
    /// Returns the attributes expected after all pending mutations.
    pub(super) fn add_pending(&self, ino: InodeNo, change: impl FnOnce(&mut Attr)) -> Option<Attr> {
        let mut pending = self.pending.lock();
        let entry = pending.entry(ino).or_insert_with(|| PendingMutations {
            count: 0,
            callbacks: Vec::new(),
            last: 0,
            resolved: watch::Sender::new(0),
            attr: inode::getattr(&self.view(), ino).ok(),
        });
        entry.count += 1;
        entry.last += 1;
        if let Some(attr) = &mut entry.attr {
            change(attr);
        }
        entry.attr.clone()
    }

    /// Marks the oldest pending mutation of `ino` as applied or failed, and wakes its waiters.
    pub(super) fn remove_pending(&self, ino: InodeNo) {
        let mut pending = self.pending.lock();
        if let Some(entry) = pending.get_mut(&ino) {
            debug_assert!(entry.count > 0 && entry.last >= u64::from(entry.count));
            entry.count -= 1;
            let resolved = entry.last - u64::from(entry.count);
            entry.resolved.send_replace(resolved);
            let due = Vec::from_iter(
                entry
                    .callbacks
                    .extract_if(.., |(last, _)| *last <= resolved),
            );
            if entry.count == 0 {
                pending.remove(&ino);
            }
            drop(pending);
            due.into_iter().for_each(|(_, then)| then());
        }
    }

    pub(super) fn pending_inodes(&self) -> HashSet<InodeNo> {
        self.pending.lock().keys().copied().collect()
    }

    /// The size that a file will have after its pending mutations.
    pub(super) fn pending_size(&self, ino: InodeNo) -> Option<u64> {
        let size = |entry: &PendingMutations| Some(entry.attr.as_ref()?.size);
        let pending = self.pending.lock().get(&ino).and_then(size);
        pending.or_else(|| Some(inode::getattr(&self.view(), ino).ok()?.size))
    }

    pub(super) fn has_any_pending(&self) -> bool {
        !self.pending.lock().is_empty()
    }

    pub(super) fn has_pending(&self, ino: InodeNo) -> bool {
        self.pending.lock().contains_key(&ino)
    }

    /// Calls `then` once the mutations of `ino` that are accepted so far are applied or have
    /// failed; at once if there are none.  It needs no task, and only their own deadlines limit the
    /// wait.
    pub(super) fn after_pending(&self, ino: InodeNo, then: impl FnOnce() + Send + 'static) {
        let mut pending = self.pending.lock();
        let Some(entry) = pending.get_mut(&ino) else {
            drop(pending);
            return then();
        };
        entry.callbacks.push((entry.last, Box::new(then)));
        drop(pending);
        self.proposer.flush_batch();
    }

    /// Waits until the mutations of `ino` that this node has accepted so far are applied or have
    /// failed.  Any that are held back for batching are sent at once.
    pub(super) async fn wait_pending(&self, ino: InodeNo, until: Instant) -> Result<(), FsError> {
        let subscribe = |entry: &PendingMutations| (entry.resolved.subscribe(), entry.last);
        let Some((mut resolved, last)) = self.pending.lock().get(&ino).map(subscribe) else {
            return Ok(());
        };
        self.proposer.flush_batch();
        let waited = timeout_at(until, resolved.wait_for(|&r| r >= last)).await;
        // The sender is dropped when the last one is resolved, which also counts as success.
        waited.map(drop).map_err(|_| FsError::TimedOut)
    }
}
