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

//! What may be cached.

use super::lookup::is_dot;
use super::{AttrOut, State};
use crate::state::{CacheMode, TTL};
use common::fs::{Attr, InodeNo};
use common::msg::FsOp;
use std::time::{Duration, Instant};

impl State {
    pub(super) fn kernel_caches_dirs(&self) -> bool {
        self.cache_mode == CacheMode::Kernel && !self.strict
    }

    /// By whom the kernel has judged what it asks now.
    pub(super) fn kernel_uid(&mut self, ino: InodeNo) -> Option<u32> {
        self.inodes.get(ino).and_then(|inode| inode.owner())
    }

    /// The group that the kernel was told last.
    pub(super) fn kernel_gid(&mut self, ino: InodeNo) -> Option<u32> {
        self.inodes.get(ino).and_then(|inode| inode.group())
    }

    /// The size that the kernel was told last.
    pub(super) fn kernel_size(&mut self, ino: InodeNo) -> u64 {
        self.inodes.get(ino).map_or(0, |inode| inode.size())
    }

    /// Attributes for the kernel, which may keep them if nothing newer is on
    /// its way.
    pub(super) fn attr_out(&mut self, mut attr: Attr, index: u64) -> AttrOut {
        if let Some(inode) = self.inodes.get(attr.ino) {
            attr.size = inode.kernel_cache.newest_size(index, attr.size);
            inode.kernel_cache.lower_min_size(attr.size);
        }
        let newest = match self.inodes.get(attr.ino) {
            Some(inode) => inode.record_sent(&attr, index),
            None => true,
        };
        let stale = !newest || self.changes.inode_changed_since(attr.ino, index);
        if let Some(inode) = self.inodes.get(attr.ino).filter(|_| !stale) {
            inode.has_xattrs = Some(attr.xattrs);
        }
        let ttl = match self.cache_mode {
            CacheMode::Kernel if self.strict => Duration::ZERO,
            CacheMode::Kernel => {
                let inode = self.inodes.get(attr.ino);
                match inode.is_some_and(|inode| inode.kernel_cache.send_attrs(stale)) {
                    true => TTL,
                    false => Duration::ZERO,
                }
            }
            CacheMode::Fused => {
                self.inodes.cache_attr(&attr, !stale && !self.strict);
                Duration::ZERO
            }
        };
        debug_assert!(ttl.is_zero() || !(stale || self.strict), "stale TTL");
        AttrOut { attr, ttl }
    }

    /// The same in the answer to a change: Linux takes that without a look at
    /// what it was notified of meanwhile.
    pub(super) fn attr_out_of_mutation(&mut self, attr: Attr, index: u64) -> AttrOut {
        let out = self.attr_out(attr, index);
        if let Some(inode) = self.inodes.get(out.attr.ino) {
            inode.kernel_cache.local_change(Instant::now());
        }
        AttrOut {
            ttl: Duration::ZERO,
            ..out
        }
    }

    /// What is kept of the inode for a kernel that does not.
    pub(super) fn cached_attr(&mut self, ino: InodeNo) -> Option<Attr> {
        match self.cache_mode {
            CacheMode::Kernel => None,
            CacheMode::Fused => self.inodes.get(ino)?.cached_attr().cloned(),
        }
    }

    /// What the name means, as far as the kernel would have kept it.
    pub(super) fn cached_lookup(&mut self, parent: InodeNo, name: &[u8]) -> Option<Attr> {
        let ino = self.name_cache.get(parent, name)?;
        self.cached_attr(ino)
    }

    /// Keeps what raftd has told of a name, for a kernel that does not.
    pub(super) fn cache_lookup(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        ino: Option<InodeNo>,
        index: u64,
    ) {
        let stale = self.changes.name_changed_since(parent, name, index);
        if self.cache_mode == CacheMode::Fused && !stale && !self.strict && !is_dot(name) {
            self.name_cache.put(parent, name, ino);
        }
    }

    /// This mount has changed the inode with `index`, of which it is not told
    /// as of changes by others.  `attr`, if it is known, is as it is now.
    pub(super) fn local_inode_change(&mut self, ino: InodeNo, attr: Option<&Attr>, index: u64) {
        self.dir_cache.forget(ino);
        if self.cache_mode == CacheMode::Kernel {
            return;
        }
        self.prune_changes();
        let next = self.inflight.next_id();
        self.changes.record_inode(ino, index, next);
        self.inodes.clear_cache(ino, true);
        if let Some(attr) = attr {
            self.attr_out(attr.clone(), index);
        }
    }

    /// This mount has made the name mean something else, with `index`.
    fn local_name_removed(&mut self, parent: InodeNo, name: &[u8], index: u64) {
        self.local_inode_change(parent, None, index);
        let next = self.inflight.next_id();
        self.changes.record_name(parent, name, index, next);
        match self.name_cache.take(parent, name) {
            Some(Some(before)) => self.local_inode_change(before, None, index),
            Some(None) => (),
            // Which inode has lost its name is not known: it could be any.
            None => {
                self.changes.record_all(index);
                self.inodes.clear_all_caches(false);
            }
        }
    }

    /// This mount has made a name where there was none.
    fn local_name_added(&mut self, parent: InodeNo, name: &[u8], index: u64) {
        self.local_inode_change(parent, None, index);
        let next = self.inflight.next_id();
        self.changes.record_name(parent, name, index, next);
        self.name_cache.take(parent, name);
    }

    /// This mount has done `op`, with `index`, which has left these directories so.
    pub(super) fn local_mutation(&mut self, op: &FsOp, dirs: Vec<Attr>, index: u64) {
        if self.cache_mode == CacheMode::Fused {
            self.drop_cached(op, index);
            for attr in &dirs {
                self.attr_out(attr.clone(), index);
            }
        }
        self.dir_cache.update(op, dirs, index);
    }

    /// Drops what is not so any more.
    fn drop_cached(&mut self, op: &FsOp, index: u64) {
        match op {
            FsOp::Unlink { parent, name } | FsOp::Rmdir { parent, name } => {
                self.local_name_removed(*parent, name, index);
            }
            FsOp::Rename {
                parent,
                name,
                new_parent,
                new_name,
                ..
            } => {
                self.local_name_removed(*parent, name, index);
                self.local_name_removed(*new_parent, new_name, index);
            }
            FsOp::Link { ino, parent, name } => {
                self.local_name_added(*parent, name, index);
                self.local_inode_change(*ino, None, index);
            }
            FsOp::Create { parent, name, .. }
            | FsOp::Mknod { parent, name, .. }
            | FsOp::Mkdir { parent, name, .. }
            | FsOp::Symlink { parent, name, .. } => self.local_name_added(*parent, name, index),
            FsOp::Setattr { ino, .. }
            | FsOp::Write { ino, .. }
            | FsOp::Fallocate { ino, .. }
            | FsOp::Setxattr { ino, .. }
            | FsOp::Removexattr { ino, .. } => self.local_inode_change(*ino, None, index),
            _ => (),
        }
    }

    /// Forgets what only requests that are answered by now had to know.
    pub(super) fn prune_changes(&mut self) {
        let oldest = self.inflight.oldest();
        self.changes.prune(oldest);
        self.stale_dentries.prune(oldest);
    }
}
