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

//! Read-only requests, answered from local state.
//!
//! A request first waits for the pending mutations of its inode.  A read barrier precedes it on a
//! `strict` mount, and before a name is reported as missing.

use super::request::run_or_spawn;
use super::{Client, FsResult};
use crate::env::clock::{Instant, timeout_at};
use crate::fs::extent::{SearchResult, find_data, find_hole};
use crate::fs::inode::{self, Contents};
use crate::fs::inode_set::InodeSet;
use crate::fs::{OpResult, dirent, quota, superblock, xattr};
use crate::meta::View;
use crate::store::fs_error;
use bytes::Bytes;
use common::fs::{Attr, BLOCK, Cookie, FsError, IO_MAX, InodeNo, ReqId};
use common::msg::{Class, Description, FsOp, FsRep, Reads};
use std::sync::Arc;
use std::time::Duration;

/// How long a getattr reply waits for the invalidations that should precede it.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Extents that SEEK_DATA and SEEK_HOLE search under one lock, which blocks apply.
pub(super) const SEEK_STEP: usize = 4096;

/// Puts `bytes` into `bulk`, to be sent after the reply, and returns that reply.
pub(super) fn data(bytes: impl Into<Bytes>, bulk: &mut Bytes) -> FsRep {
    versioned_data(bytes, 0, bulk)
}

/// Like `data`, for the contents or the checksums of a file at this data version.
pub(super) fn versioned_data(bytes: impl Into<Bytes>, version: u64, bulk: &mut Bytes) -> FsRep {
    *bulk = bytes.into();
    let len = bulk.len() as u32;
    FsRep::Data { len, version }
}

/// Looks up `name` in `dir`.  If `dir` has been removed the error is ESTALE, not ENOENT, because
/// its path may now lead to another directory.
pub(super) fn lookup(v: &View<'_>, dir: InodeNo, name: &[u8]) -> FsResult<Attr> {
    let found = dirent::lookup(v, dir, name).map_err(fs_error);
    let is_removed = || inode::getattr(v, dir).is_ok_and(|attr| attr.nlink == 0);
    match found {
        Err(FsError::NotFound) if is_removed() => Err(FsError::Stale),
        found => found,
    }
}

/// Finds the next hole (if `hole`) or data at or after `offset`.  The end of the file counts as a
/// hole; an `offset` at or beyond it is an error.  `search` examines some extents from a block on,
/// and also returns the file's size.
pub(super) fn seek_with(
    offset: u64,
    hole: bool,
    search: impl Fn(u64) -> FsResult<(u64, SearchResult)>,
) -> FsResult<u64> {
    let mut from = offset / BLOCK;
    loop {
        let (size, found) = search(from)?;
        if offset >= size {
            return Err(FsError::NoOffset);
        }
        let at = match found {
            SearchResult::Paused(block) if block.saturating_mul(BLOCK) < size => {
                from = block;
                continue;
            }
            SearchResult::Found(block) => block.saturating_mul(BLOCK).max(offset),
            SearchResult::Paused(_) | SearchResult::NotFound => u64::MAX,
        };
        return if hole {
            Ok(at.min(size))
        } else if at >= size {
            Err(FsError::NoOffset)
        } else {
            Ok(at)
        };
    }
}

impl Client {
    /// Serves a read-only request; on a `strict` mount after a read barrier, except for statfs.
    pub(super) fn serve_read(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        if !self.conf.strict || op.is_statfs() {
            return self.read_when_ready(id, op, deadline);
        }
        let client = self.clone();
        run_or_spawn(async move {
            match client.pass_barrier(id, &InodeSet::all(), deadline).await {
                Ok(()) => client.read_when_ready(id, op, deadline),
                Err(e) => client.reply(id, 0, Err(e)),
            }
        });
    }

    /// Replies once the pending mutations that the request must see are applied.
    fn read_when_ready(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        let Some(ino) = self.pending_inode(&op) else {
            return self.reply_to_read(id, op, deadline);
        };
        let client = self.clone();
        run_or_spawn(async move {
            match client.wait_pending(id, ino, deadline).await {
                Ok(()) => client.reply_to_read(id, op, deadline),
                Err(e) => client.reply(id, 0, Err(e)),
            }
        });
    }

    /// The inode whose unapplied mutations the read `op` must wait for, if any.  Under a write
    /// delegation their predicted metadata is already visible, so only reads of file data wait.
    pub(super) fn pending_inode(&self, op: &FsOp) -> Option<InodeNo> {
        if !self.mounts.has_any_pending() {
            return None;
        }
        let is_speculating = self.mounts.ahead.is_speculating();
        let Description { ino, class, .. } = op.describe();
        let global = || self.to_global_ino(ino).ok();
        let ino = match class {
            Class::Read(Reads::Data) => global()?,
            _ if is_speculating => matches!(op, FsOp::LastByte { .. }).then(global)??,
            Class::Read(Reads::Attrs) => global()?,
            Class::Read(Reads::Entry(name)) => {
                let parent = global()?;
                dirent::lookup(&self.mounts.view(), parent, name).ok()?.ino
            }
            _ => return None,
        };
        self.mounts.has_pending(ino).then_some(ino)
    }

    /// Executes a read-only request, and replies with the log index as of which the answer holds.
    /// A missing name is looked up again after a read barrier, unless this node has a write
    /// delegation of the directory (`is_latest`).  A checksum mismatch waits for repair.
    pub(super) fn reply_to_read(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        if let Err(e) = self.check_age() {
            return self.reply(id, 0, Err(e));
        }
        let has_attrs = matches!(
            op,
            FsOp::Lookup { .. } | FsOp::Getattr { .. } | FsOp::Readdir { .. }
        );
        let order = has_attrs.then(|| self.order_lock());
        let seen = self.read_point();
        let mut bulk = Bytes::new();
        let answer = match &op {
            FsOp::Lookup { parent, name } => match self.lookup(*parent, name) {
                Err(FsError::NotFound | FsError::Stale)
                    if !seen.is_latest(|| self.inodes_of(&op)) =>
                {
                    drop(order);
                    return self.lookup_after_barrier(id, op, deadline);
                }
                found => found,
            },
            FsOp::Walk { .. } => return self.lookup_after_barrier(id, op, deadline),
            FsOp::Getattr { ino } => self.getattr(*ino).map(FsRep::Attr),
            FsOp::BirthTime { ino } => self.query(*ino, inode::birth_time).map(FsRep::BirthTime),
            FsOp::Readlink { ino } => self.query(*ino, inode::readlink).map(FsRep::Target),
            FsOp::Read { .. } | FsOp::LastByte { .. } | FsOp::Checksums { .. } => {
                match self.serve_file_data(&op, None, &mut bulk) {
                    Ok(reply) => Ok(reply),
                    Err(cause) => return self.read_later(id, op, cause, deadline),
                }
            }
            FsOp::Getxattr { ino, name } => self
                .query(*ino, |v, ino| xattr::get(v, ino, name))
                .map(|value| data(value, &mut bulk)),
            FsOp::Listxattr { ino } => self
                .query(*ino, xattr::list)
                .map(|list| data(list, &mut bulk)),
            FsOp::Readdir {
                ino,
                after,
                size,
                plus,
            } => self.readdir(*ino, *after, *size, *plus),
            FsOp::Seek { ino, offset, hole } => self.seek(*ino, *offset, *hole),
            FsOp::Statfs => self.statfs(InodeNo::ROOT),
            FsOp::StatfsAt { ino } => self.statfs(*ino),
            _ => Err(FsError::Unsupported),
        };
        let index = seen.index(|| self.inodes_in_reply(&op, &answer));
        // The caller sees this size whatever the kernel has cached, so older cached data must be
        // invalidated first.
        let has_size = matches!(op, FsOp::Getattr { .. } | FsOp::LastByte { .. });
        if has_size && self.mounts.store.visible_index() > index {
            let client = self.clone();
            return run_or_spawn(async move {
                let until = deadline.min(Instant::now() + INVALIDATION_TIMEOUT);
                client.wait_invalidated(until).await;
                client.reply_cacheable(id, index, answer, None);
            });
        }
        match op {
            FsOp::Getattr { .. } => self.reply_cacheable(id, index, answer, None),
            FsOp::Readdir { ino, .. } => self.reply_cacheable(id, index, answer, Some(ino)),
            _ => self.reply_with(id, index, answer, bulk),
        }
    }

    /// The inodes that a request and its reply depend on.
    pub(super) fn inodes_in_reply(&self, op: &FsOp, answer: &FsResult) -> InodeSet {
        let mut scope = match answer {
            Ok(FsRep::Entry { attr, .. }) => self.to_inode_set([attr.ino]),
            Ok(FsRep::Dirents { entries, .. }) => {
                let attrs = entries.iter().filter_map(|entry| entry.attr.as_ref());
                self.to_inode_set(attrs.map(|attr| attr.ino))
            }
            _ => InodeSet::default(),
        };
        scope.add(&self.inodes_of(op));
        scope
    }

    /// Serves a lookup or walk after a read barrier.  A name created on another node must be found
    /// here as soon as it was acknowledged there.  The barrier of open does not ensure that, since
    /// the kernel opens only names that it has found.
    fn lookup_after_barrier(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        let client = self.clone();
        run_or_spawn(async move {
            let waited = client
                .pass_barrier(id, &client.inodes_of(&op), deadline)
                .await;
            let index = client.applied();
            let found = match (waited, &op) {
                (Ok(()), FsOp::Lookup { parent, name }) => client.lookup(*parent, name),
                (Ok(()), FsOp::Walk { dir, names }) => client.walk(*dir, names),
                (Ok(()), _) => Err(FsError::Unsupported),
                (Err(e), _) => return client.reply(id, index, Err(e)),
            };
            if matches!(found, Err(FsError::NotFound)) {
                client.share_read_lease();
            }
            client.reply(id, index, found);
        });
    }

    /// Waits until the invalidations up to `visible_index` are sent to fused, or `deadline`.
    pub(super) async fn wait_invalidated(&self, deadline: Instant) {
        let seen = self.mounts.store.visible_index();
        let mut applied = self.mounts.applied.clone();
        let pushed = applied.wait_for(|applied| *applied >= seen);
        // After a timeout the caller goes on without them.
        let _ = timeout_at(deadline, pushed).await;
    }

    /// Looks up `name` in the mount-local directory `parent`, from local state, and records that
    /// the kernel now knows the inode.
    pub(super) fn lookup(&self, parent: InodeNo, name: &[u8]) -> FsResult {
        let name = match (parent, name) {
            // Nothing above the mount's root is visible.
            (InodeNo::ROOT, b"..") => b".",
            (_, name) => name,
        };
        let parent = self.to_global_ino(parent)?;
        let attr = match name {
            b"." => self.handle_attr(parent)?,
            _ => lookup(&self.mounts.view(), parent, name)?,
        };
        let attr = self.to_local_attr(attr);
        Ok(FsRep::Entry {
            attr,
            created: false,
        })
    }

    /// Resolves the path components `names` from `dir` on, stopping at a symbolic link.  On a
    /// `dirty` mount, an inode that `is_uncertain` gives EIO.
    fn walk(&self, dir: InodeNo, names: &[Vec<u8>]) -> FsResult {
        let dir = self.to_global_ino(dir)?;
        let reader = self.mounts.view();
        let mut attr = inode::getattr(&reader, dir).map_err(fs_error)?;
        for name in names {
            if attr.is_symlink() {
                break;
            }
            attr = lookup(&reader, attr.ino, name)?;
            if self.conf.dirty && self.is_uncertain(attr.ino) {
                return Err(FsError::Io);
            }
        }
        drop(reader);
        Ok(FsRep::Attr(self.to_local_attr(attr)))
    }

    fn getattr(&self, ino: InodeNo) -> FsResult<Attr> {
        self.getattr_global(self.to_global_ino(ino)?)
    }

    /// The attributes of a global inode number, including acknowledged but uncommitted changes.
    pub(super) fn getattr_global(&self, ino: InodeNo) -> FsResult<Attr> {
        let attr = inode::getattr(&self.mounts.view(), ino).map_err(fs_error)?;
        Ok(self.to_local_attr(attr))
    }

    /// Calls `read` with the metadata and the global number of the mount-local inode `ino`.
    fn query<T>(
        &self,
        ino: InodeNo,
        read: impl FnOnce(&View<'_>, InodeNo) -> OpResult<T>,
    ) -> FsResult<T> {
        let ino = self.to_global_ino(ino)?;
        read(&self.mounts.view(), ino).map_err(fs_error)
    }

    /// Lists entries of a directory after cookie `after`.  With `plus` it includes attributes,
    /// except those that may be outdated: by an unapplied write whose result is not predicted, or
    /// by a log entry whose fate is unknown since a restart.
    fn readdir(&self, ino: InodeNo, after: Cookie, size: u32, plus: bool) -> FsResult {
        let ino = self.to_global_ino(ino)?;
        let size = (size as usize).min(IO_MAX);
        // Note the pending inodes first.  A write that resolves during the listing may be missing
        // from it, while the kernel already knows the larger size.
        let is_speculating = self.mounts.ahead.is_speculating();
        let queued = self.mounts.pending_inodes();
        let reader = self.mounts.view();
        let last = dirent::last(&reader, ino).map_err(fs_error)?;
        let (mut entries, _) =
            dirent::readdir(&reader, ino, after, size, plus).map_err(fs_error)?;
        drop(reader);
        for entry in &mut entries {
            let is_queued = |ino| queued.contains(&ino) || self.mounts.has_pending(ino);
            let is_attr_current =
                |ino| !self.is_uncertain(ino) && (is_speculating || !is_queued(ino));
            // The reply has one grant, which a changing inode would take from all others.
            let is_changing = |ino| self.takes_grants() && self.lease().is_changing(ino);
            entry
                .attr
                .take_if(|_| !is_attr_current(entry.ino) || is_changing(entry.ino));
            if let Some(attr) = entry.attr.as_deref_mut() {
                *attr = self.to_local_attr(attr.clone());
            }
            entry.ino = self.to_local_ino(entry.ino).unwrap_or(entry.ino);
        }
        Ok(FsRep::Dirents { entries, last })
    }

    /// The space within the quota of `ino`; if it has none, within that of the mount's root.
    pub(super) fn statfs(&self, ino: InodeNo) -> FsResult {
        // A restore checks the quotas separately: removed files leave those, but not the disk.
        if self.kind.is_dfsctl() {
            let sup = superblock::load(&self.mounts.view()).map_err(fs_error)?;
            return Ok(FsRep::Statfs(quota::disk_statfs(&sup)));
        }
        let root = self.to_global_ino(InodeNo::ROOT).unwrap_or(InodeNo::ROOT);
        let ino = self.to_global_ino(ino).unwrap_or(root);
        let v = self.mounts.view();
        let has_quota =
            inode::load(&v, ino).is_ok_and(|it| matches!(quota::of(&v, &it), Ok(Some(_))));
        let statfs = quota::statfs(&v, if has_quota { ino } else { root });
        statfs.map(FsRep::Statfs).map_err(fs_error)
    }

    /// Serves SEEK_HOLE if `hole` is set, and otherwise SEEK_DATA.
    fn seek(&self, ino: InodeNo, offset: u64, hole: bool) -> FsResult {
        let ino = self.to_global_ino(ino)?;
        let search = |from| self.search(ino, from, hole).map_err(fs_error);
        seek_with(offset, hole, search).map(FsRep::Offset)
    }

    /// Searches up to `SEEK_STEP` extents from block `from` on, for a hole if `hole` is set and
    /// otherwise for data.  Also returns the file's size.
    fn search(&self, ino: InodeNo, from: u64, hole: bool) -> OpResult<(u64, SearchResult)> {
        let reader = self.mounts.view();
        let inode = inode::load(&reader, ino)?;
        let ino = inode.file(ino);
        Ok(match inode.contents {
            // An inline file has no holes.
            Contents::Inline(bytes) if hole => (bytes.len() as u64, SearchResult::NotFound),
            Contents::Inline(bytes) => (bytes.len() as u64, SearchResult::Found(from)),
            Contents::Backing { size, .. } if hole => {
                (size, find_hole(&reader, ino, from, SEEK_STEP)?)
            }
            Contents::Backing { size, .. } => (size, find_data(&reader, ino, from, SEEK_STEP)?),
            Contents::Directory { .. } => return Err(FsError::IsDir.into()),
            _ => return Err(FsError::Invalid.into()),
        })
    }
}
