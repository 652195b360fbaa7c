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
use super::{Known, State};
use crate::state::{Keeper, TTL};
use common::fs::{Attr, InodeNo};
use common::msg::FsOp;
use std::time::{Duration, Instant};

impl State {
    pub(super) fn keeps_listings(&self) -> bool {
        self.keeper == Keeper::Kernel && !self.strict
    }

    /// By whom the kernel has judged what it asks now.
    pub(super) fn owner(&mut self, ino: InodeNo) -> Option<u32> {
        self.inodes.get(ino).and_then(|inode| inode.owner())
    }

    /// The group that the kernel was told last.
    pub(super) fn group(&mut self, ino: InodeNo) -> Option<u32> {
        self.inodes.get(ino).and_then(|inode| inode.group())
    }

    /// The size that the kernel was told last.
    pub(super) fn told_size(&mut self, ino: InodeNo) -> u64 {
        self.inodes.get(ino).map_or(0, |inode| inode.size())
    }

    /// Attributes for the kernel, which may keep them if nothing newer is on
    /// its way.
    pub(super) fn known(&mut self, mut attr: Attr, index: u64) -> Known {
        if let Some(inode) = self.inodes.get(attr.ino) {
            attr.size = inode.given.last_size(index, attr.size);
            inode.given.size(attr.size);
        }
        let newest = match self.inodes.get(attr.ino) {
            Some(inode) => inode.show(&attr, index),
            None => true,
        };
        let stale = !newest || self.changes.inode_since(attr.ino, index);
        if let Some(inode) = self.inodes.get(attr.ino).filter(|_| !stale) {
            inode.xattrs = Some(attr.xattrs);
        }
        let ttl = match self.keeper {
            Keeper::Kernel if self.strict => Duration::ZERO,
            Keeper::Kernel => {
                let inode = self.inodes.get(attr.ino);
                match inode.is_some_and(|inode| inode.given.give(stale)) {
                    true => TTL,
                    false => Duration::ZERO,
                }
            }
            Keeper::Fused => {
                self.inodes.tell(&attr, !stale && !self.strict);
                Duration::ZERO
            }
        };
        debug_assert!(ttl.is_zero() || !(stale || self.strict), "stale TTL");
        Known { attr, ttl }
    }

    /// The same in the answer to a change: Linux takes that without a look at
    /// what it was notified of meanwhile.
    pub(super) fn known_by_change(&mut self, attr: Attr, index: u64) -> Known {
        let known = self.known(attr, index);
        if let Some(inode) = self.inodes.get(known.attr.ino) {
            inode.given.changes(Instant::now());
        }
        Known {
            ttl: Duration::ZERO,
            ..known
        }
    }

    /// What is kept of the inode for a kernel that does not.
    pub(super) fn kept(&mut self, ino: InodeNo) -> Option<Attr> {
        match self.keeper {
            Keeper::Kernel => None,
            Keeper::Fused => self.inodes.get(ino)?.kept().cloned(),
        }
    }

    /// What the name means, as far as the kernel would have kept it.
    pub(super) fn remembered(&mut self, parent: InodeNo, name: &[u8]) -> Option<Attr> {
        let ino = self.names.get(parent, name)?;
        self.kept(ino)
    }

    /// Keeps what raftd has told of a name, for a kernel that does not.
    pub(super) fn remember(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        ino: Option<InodeNo>,
        index: u64,
    ) {
        let stale = self.changes.name_since(parent, name, index);
        if self.keeper == Keeper::Fused && !stale && !self.strict && !is_dot(name) {
            self.names.put(parent, name, ino);
        }
    }

    /// This mount has changed the inode with `index`, of which it is not told
    /// as of changes by others.  `attr`, if it is known, is as it is now.
    pub(super) fn changed(&mut self, ino: InodeNo, attr: Option<&Attr>, index: u64) {
        self.dirs.forget(ino);
        if self.keeper == Keeper::Kernel {
            return;
        }
        self.prune();
        let next = self.requests.next_id();
        self.changes.inode(ino, index, next);
        self.inodes.clear(ino, true);
        if let Some(attr) = attr {
            self.known(attr.clone(), index);
        }
    }

    /// This mount has made the name mean something else, with `index`.
    fn name_changed(&mut self, parent: InodeNo, name: &[u8], index: u64) {
        self.changed(parent, None, index);
        let next = self.requests.next_id();
        self.changes.name(parent, name, index, next);
        match self.names.take(parent, name) {
            Some(Some(before)) => self.changed(before, None, index),
            Some(None) => (),
            // Which inode has lost its name is not known: it could be any.
            None => {
                self.changes.all(index);
                self.inodes.clear_all(false);
            }
        }
    }

    /// This mount has made a name where there was none.
    fn name_made(&mut self, parent: InodeNo, name: &[u8], index: u64) {
        self.changed(parent, None, index);
        let next = self.requests.next_id();
        self.changes.name(parent, name, index, next);
        self.names.take(parent, name);
    }

    /// This mount has done `op`, with `index`, which has left these directories so.
    pub(super) fn tree_changed(&mut self, op: &FsOp, dirs: Vec<Attr>, index: u64) {
        if self.keeper == Keeper::Fused {
            self.drop_changed(op, index);
            for attr in &dirs {
                self.known(attr.clone(), index);
            }
        }
        self.dirs.changed(op, dirs, index);
    }

    /// Drops what is not so any more.
    fn drop_changed(&mut self, op: &FsOp, index: u64) {
        match op {
            FsOp::Unlink { parent, name } | FsOp::Rmdir { parent, name } => {
                self.name_changed(*parent, name, index);
            }
            FsOp::Rename {
                parent,
                name,
                new_parent,
                new_name,
                ..
            } => {
                self.name_changed(*parent, name, index);
                self.name_changed(*new_parent, new_name, index);
            }
            FsOp::Link { ino, parent, name } => {
                self.name_made(*parent, name, index);
                self.changed(*ino, None, index);
            }
            FsOp::Create { parent, name, .. }
            | FsOp::Mknod { parent, name, .. }
            | FsOp::Mkdir { parent, name, .. }
            | FsOp::Symlink { parent, name, .. } => self.name_made(*parent, name, index),
            FsOp::Setattr { ino, .. }
            | FsOp::Write { ino, .. }
            | FsOp::Fallocate { ino, .. }
            | FsOp::Setxattr { ino, .. }
            | FsOp::Removexattr { ino, .. } => self.changed(*ino, None, index),
            _ => (),
        }
    }

    /// Forgets what only requests that are answered by now had to know.
    pub(super) fn prune(&mut self) {
        let oldest = self.requests.oldest();
        self.changes.prune(oldest);
        self.lost.prune(oldest);
    }
}
