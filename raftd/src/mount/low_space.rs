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

//! Tracks whether the disk, or a directory quota, is nearly full.
//!
//! A write is normally acknowledged when it is queued.  Where space is low it is acknowledged only
//! when applied, so that write(2) itself reports the error: many programs ignore close(2).
//! Clients also learn here whether a snapshot exists, so that an overwrite may need space (copy.rs).

use super::{Client, Mounts};
use crate::env::clock::sleep;
use crate::fs::{inode, minfree, quota, superblock};
use crate::meta::MetaError;
use crate::store::fs_error;
use common::fs::{InodeNo, TreeNo};
use common::msg::RaftdToFused;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The least time between two checks.  A program that writes more than `superblock::LOW_SPACE` in
/// this time gets its error from fsync(2) or close(2).
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Where space is low: in the entire file system, or under these directory quotas.
#[derive(Default, PartialEq, Eq)]
pub(super) struct LowSpace {
    disk: bool,
    trees: HashSet<TreeNo>,
}

impl LowSpace {
    pub(super) fn is_any(&self) -> bool {
        self.disk || !self.trees.is_empty()
    }
}

impl Mounts {
    /// Task: updates the low-space state after entries are applied.
    pub(super) async fn watch_space(self: Arc<Self>) {
        let mut applied = self.applied.clone();
        loop {
            if let Ok(found) = self.find_low_space().map_err(fs_error) {
                self.set_low_space(found);
            }
            self.update_has_snapshots();
            sleep(POLL_INTERVAL).await;
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stores the state and sends any change to the clients, under the lock to keep their order.
    fn set_low_space(&self, found: LowSpace) {
        let mut low_space = self.low_space.lock();
        let was = std::mem::replace(&mut *low_space, found).is_any();
        if was != low_space.is_any() {
            for client in self.kernel_clients() {
                client.push(&RaftdToFused::LowSpace(low_space.is_any()));
            }
        }
    }

    /// Checks whether a snapshot exists, and sends any change to the clients.
    fn update_has_snapshots(&self) {
        let sup = superblock::load(&self.store.meta().read());
        let has_any = sup.is_ok_and(|sup| sup.snapshots.newest.is_some());
        let _order = self.low_space.lock();
        if self.has_snapshots.swap(has_any, Ordering::Relaxed) != has_any {
            for client in self.kernel_clients() {
                client.push(&RaftdToFused::HasSnapshots(has_any));
            }
        }
    }

    /// Sends a new client the state, under the lock so that no update is overtaken.
    pub(super) fn send_low_space(&self, client: &Client) {
        let low_space = self.low_space.lock();
        client.push(&RaftdToFused::LowSpace(low_space.is_any()));
        if self.has_snapshots.load(Ordering::Relaxed) {
            client.push(&RaftdToFused::HasSnapshots(true));
        }
    }

    /// Determines whether the file system, without the reserve for root, is nearly full, and which
    /// directory quotas are.
    fn find_low_space(&self) -> Result<LowSpace, MetaError> {
        let reader = self.store.meta().read();
        let sup = superblock::find(&reader)?.unwrap_or_default();
        Ok(LowSpace {
            disk: minfree::subtract(&reader, sup)?.is_low_on_space(),
            trees: quota::low_on_space(&reader)?,
        })
    }

    pub(super) fn is_disk_low(&self) -> bool {
        self.low_space.lock().disk
    }

    /// Whether the file system or any directory quota is nearly full.
    pub(super) fn is_any_low(&self) -> bool {
        self.low_space.lock().is_any()
    }

    /// Whether the file system, or the quota that covers `ino`, is nearly full.
    pub(super) fn is_low_on_space(&self, ino: InodeNo) -> bool {
        {
            let low_space = self.low_space.lock();
            if low_space.disk || low_space.trees.is_empty() {
                return low_space.disk;
            }
        }
        let inode = inode::get(&self.store.meta().read(), ino);
        let tree = inode.ok().flatten().map(|inode| inode.tree);
        tree.is_some_and(|tree| self.low_space.lock().trees.contains(&tree))
    }
}
