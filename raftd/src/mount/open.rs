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

//! Open files: open, release and fsync, and lookups that pin an inode.
//!
//! Handles are counted per mount and inode.  An unlinked inode stays while it has one (orphan.rs).

use super::read::lookup;
use super::{Client, FsResult, OpenCount};
use crate::env::clock::Instant;
use crate::fs::inode;
use crate::fs::inode_set::InodeSet;
use crate::store::fs_error;
use bytes::Bytes;
use common::fs::{Attr, FsError, InodeNo, ReqId};
use common::msg::{CacheGrant, FsOp, FsRep, LookedUp};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How often a pinning lookup is repeated if the name keeps being replaced.
const PIN_TRIES: usize = 16;

impl Client {
    /// Serves close, fsync and `WaitPending`, which wait for the pending writes of `ino`.
    pub(super) fn serve_sync(self: &Arc<Self>, id: ReqId, ino: InodeNo, op: &FsOp, until: Instant) {
        if self.mounts.ahead.is_enabled() {
            return self.serve_sync_ahead(id, ino, op, until);
        }
        let ino = match self.to_global_ino(ino) {
            Ok(ino) => ino,
            Err(e) => return self.reply(id, self.applied(), Err(e)),
        };
        let client = self.clone();
        let reply = move || client.reply(id, client.applied(), Ok(FsRep::Done));
        self.mounts.after_pending(ino, reply);
    }

    /// Serves a lookup after a read barrier, and pins the inode, so that it survives an unlink
    /// until fused releases it.
    pub(super) async fn serve_lookup_current(
        self: Arc<Self>,
        id: ReqId,
        parent: InodeNo,
        name: Vec<u8>,
        deadline: Instant,
    ) {
        let barrier = self.pass_name_barrier(id, parent, &name, deadline);
        let passed = self.unless_quorum_lost(barrier, deadline).await;
        let index = self.applied();
        if let Err(e) = passed {
            return self.reply(id, index, Err(e));
        }
        self.share_read_lease();
        let found = self.lookup_pin(id, parent, &name, deadline).await;
        self.reply_cacheable(id, index, found, None);
    }

    /// Passes a read barrier for the directory `parent` and the inode that `name` has in it.  If
    /// the name then refers to an inode that this has not covered, passes another one for all
    /// inodes.
    pub(super) async fn pass_name_barrier(
        &self,
        id: ReqId,
        parent: InodeNo,
        name: &[u8],
        deadline: Instant,
    ) -> FsResult<()> {
        let named = || {
            let parent = self.to_global_ino(parent).ok()?;
            Some(lookup(&self.mounts.view(), parent, name).ok()?.ino)
        };
        let mut scope = self.to_inode_set([parent]);
        let expected = named();
        scope.add(&InodeSet::of(expected));
        self.pass_barrier(id, &scope, deadline).await?;
        if named().is_none_or(|ino| scope.contains(ino)) {
            Ok(())
        } else {
            self.pass_barrier(id, &InodeSet::all(), deadline).await
        }
    }

    /// Looks up a name and registers a handle on its inode, which then survives an unlink until the
    /// open that follows.  If the inode is unlinked before the handle protects it, and is not
    /// already open here, the lookup is repeated.
    async fn lookup_pin(
        &self,
        id: ReqId,
        parent: InodeNo,
        name: &[u8],
        deadline: Instant,
    ) -> FsResult {
        let parent = self.to_global_ino(parent)?;
        for _ in 0..PIN_TRIES {
            let ino = lookup(&self.mounts.view(), parent, name)?.ino;
            // `false`: this is no open for writing.
            self.wait_present(ino, false, deadline).await?;
            let was_open = self.add_handle(ino);
            if !was_open && self.is_forfeited(ino, true) {
                // Its removal was committed after the caller's barrier.
                self.drop_handle(ino);
                self.mounts.read_barrier.wait(deadline).await?;
                continue;
            }
            match self.getattr_global(ino) {
                Ok(attr) if attr.nlink > 0 || was_open => {}
                Ok(_) | Err(FsError::Stale) => {
                    self.drop_handle(ino);
                    continue;
                }
                Err(e) => {
                    self.drop_handle(ino);
                    return Err(e);
                }
            }
            // From here on the inode stays, even if it is unlinked.
            let waited = self.wait_pending(id, ino, deadline).await;
            let waited = waited.and_then(|()| self.check_age());
            let found = waited.and_then(|()| self.getattr_global(ino));
            if found.is_err() {
                self.drop_handle(ino);
            }
            let created = false;
            return found.map(|attr| FsRep::Entry { attr, created });
        }
        Err(FsError::TimedOut)
    }

    /// Opens an inode, after a read barrier and its pending writes (close-to-open consistency).  An
    /// unlinked inode gives ESTALE, so that the kernel looks the name up again, unless this mount
    /// has it open or pinned.
    pub(super) async fn open(
        self: Arc<Self>,
        id: ReqId,
        ino: InodeNo,
        write: bool,
        looked_up: LookedUp,
        until: Instant,
    ) {
        let ready = async {
            let ino = self.to_global_ino(ino)?;
            if looked_up != LookedUp::Current {
                self.pass_barrier(id, &InodeSet::of([ino]), until).await?;
            }
            self.wait_present(ino, write, until).await?;
            if write {
                self.check_not_running(ino, until).await?;
            }
            self.wait_pending(id, ino, until).await?;
            self.check_age().map(|()| ino)
        };
        let ino = match ready.await {
            Ok(ino) => ino,
            Err(e) => return self.reply(id, 0, Err(e)),
        };
        if !write {
            self.share_read_lease();
        }
        // Count the handle before reading the inode, so that it cannot be released in between.
        let was_open = self.add_handle(ino);
        if write {
            self.begin_writing(ino).await;
        }
        let was_linked = inode::getattr(&self.mounts.view(), ino).is_ok_and(|attr| attr.nlink > 0);
        if !was_linked && !was_open {
            // The removal pins the inode for this mount along with its invalidations.
            self.wait_invalidated(until).await;
        }
        let is_forfeited = !was_open && self.is_forfeited(ino, was_linked);
        let _order = self.order_lock();
        let index = self.read_point().index(|| InodeSet::of([ino]));
        let found = inode::getattr(&self.mounts.view(), ino).map_err(fs_error);
        let is_pinned = || was_open || (looked_up != LookedUp::Unpinned && self.pins_orphan(ino));
        let error = match found {
            Ok(attr) if !is_forfeited && (was_linked || is_pinned()) => {
                return self.reply_opened(id, index, attr);
            }
            Ok(_) => FsError::Stale,
            Err(e) => e,
        };
        self.drop_handle(ino);
        self.reply(id, index, Err(error));
    }

    /// Replies to a successful open with the attributes and, if fused may read the file itself, a
    /// descriptor of its backing file and the checksums of the first blocks.
    fn reply_opened(&self, id: ReqId, index: u64, attr: Attr) {
        self.confirm(attr.ino);
        let (fd, rest) = self.open_backing(&attr).unzip();
        let ino = attr.ino;
        let has_fd = fd.is_some();
        let attr = self.to_local_attr(attr);
        let (file, sums) = rest.unwrap_or_default();
        let reply = self.reply_msg(
            id,
            index,
            Ok(FsRep::Opened { attr, file, sums }),
            Vec::new(),
            CacheGrant::default(),
        );
        self.control.send(&reply, fd, Bytes::new());
        if has_fd {
            self.recheck_backing(ino, file);
        }
    }

    /// The number of open files, for dfsctl.
    pub(super) fn open_files(&self) -> u64 {
        let pins = self.handles.load(Ordering::Relaxed);
        pins.saturating_add_signed(self.unpinned_opens.load(Ordering::Relaxed))
    }

    /// Registers one more handle on `ino`, which keeps it alive after an unlink.  Returns whether
    /// the inode was already open: an earlier open has succeeded, and a handle remains.
    pub(super) fn add_handle(&self, ino: InodeNo) -> bool {
        let mut open = self.open.lock();
        let entry = open.entry(ino).or_default();
        entry.count = entry.count.saturating_add(1);
        self.handles.fetch_add(1, Ordering::Relaxed);
        entry.confirmed
    }

    /// Registers the `count` handles on `ino` that fused has kept from an earlier connection.
    pub(super) fn restore_open(&self, ino: InodeNo, count: u32) {
        if count > 0 {
            let mut open = self.open.lock();
            open.entry(ino).or_insert_with(|| {
                self.handles.fetch_add(count.into(), Ordering::Relaxed);
                OpenCount {
                    count,
                    confirmed: true,
                    is_written: true,
                    lacks_backing: false,
                    has_unlocked_writeback: false,
                }
            });
        }
    }

    /// Records that an open of `ino` has succeeded.
    pub(super) fn confirm(&self, ino: InodeNo) {
        if let Some(entry) = self.open.lock().get_mut(&ino) {
            entry.confirmed = true;
        }
    }

    /// Whether an unlinked inode may still be opened: it has a handle besides the caller's, or this
    /// node's proposal to release it is still queued, in which case that is cancelled.
    fn pins_orphan(&self, ino: InodeNo) -> bool {
        let count = self.open.lock().get(&ino).map_or(0, |entry| entry.count);
        self.mounts.cancel_release(ino, count > 1)
    }

    /// Drops one handle of the global inode `ino`.  After the last, an unlinked inode is released.
    fn drop_handle(&self, ino: InodeNo) {
        let mut open = self.open.lock();
        let Some(entry) = open.get_mut(&ino) else {
            return;
        };
        entry.count -= 1;
        self.handles.fetch_sub(1, Ordering::Relaxed);
        if entry.count == 0 {
            open.remove(&ino);
            drop(open);
            self.mounts.release_if_unused_orphan(ino);
        }
    }

    /// Handles fused's Release: drops one handle of the mount-local inode `ino`.
    pub(super) fn release(&self, ino: InodeNo) {
        if let Ok(ino) = self.to_global_ino(ino) {
            self.drop_handle(ino);
        }
    }
}
