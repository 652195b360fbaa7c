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

//! The inodes in the saved state, and what a new connection to raftd needs of them.

use super::{Inode, Inodes};
use crate::state::saved::{Fact, Saved, SavedInode};
use common::fs::InodeNo;

/// How often, after each lookup, an invalidation is retried for an inherited inode.
pub(super) const RETRIES_MAX: u16 = 2000;

impl<W> Inode<W> {
    /// Updates this inode in the saved state, for a successor, or removes it from there if the
    /// kernel has forgotten it.
    pub(super) fn save(&mut self) {
        let saved = SavedInode {
            ino: self.ino,
            nlookup: self.nlookup,
            kind: self.kind,
            owner: self.sent_owner(),
            owner_changed: self.owner_changed,
            orphan: self.orphan,
            has_vnode: self.has_vnode,
        };
        let fact = match self.generation {
            generation @ 1.. if self.is_dir() => Fact::Directory(saved, generation),
            _ => Fact::Inode(saved),
        };
        self.saved = match self.nlookup {
            0 => Saved::default(),
            _ => fact.save(),
        };
    }

    /// Whether this inode was taken over from the previous fused of the mount.
    pub fn is_inherited(&self) -> bool {
        self.retries.is_some()
    }

    /// Marks this as a removed directory, which raftd must keep until the kernel forgets it.
    pub fn set_orphan(&mut self) {
        self.orphan = true;
        self.save();
    }

    /// Records a chown through another mount, after which it is unknown which owner the kernel
    /// checks against.
    pub fn set_owner_changed(&mut self) {
        self.owner_changed = true;
        self.save();
    }
}

impl<W> Inodes<W> {
    /// Adopts an inode of the predecessor, of which the kernel may have cached anything.
    pub fn restore(&mut self, saved: SavedInode, generation: u32) {
        let inode = self.get_or_new(saved.ino);
        inode.nlookup = inode.nlookup.max(saved.nlookup);
        inode.kind = inode.kind.max(saved.kind);
        inode.generation = inode.generation.max(generation);
        let owner = inode.sent_owner();
        inode.owner_changed |= saved.owner_changed || owner.is_some_and(|o| Some(o) != saved.owner);
        (inode.owner, inode.group) = saved.owner.or(owner).unzip();
        inode.orphan |= saved.orphan;
        inode.has_vnode |= saved.has_vnode;
        inode.listed = inode.is_dir() || saved.ino == InodeNo::ROOT;
        inode.retries = Some(RETRIES_MAX);
        inode.is_size_unknown = true;
        inode.kernel_cache.inherit();
        inode.save();
    }

    /// Whether to repeat an invalidation of `ino` that failed because the kernel did not find the
    /// inode.  For an inherited inode each call uses up one of a limited number of retries: if the
    /// predecessor died before a reply, the lookup count is too high and the kernel may never have
    /// the inode.
    pub fn take_retry(&mut self, ino: InodeNo) -> bool {
        let Some(inode) = self.get(ino).filter(|inode| inode.nlookup > 0) else {
            return false;
        };
        inode.retries = inode.retries.map(|left| left.saturating_sub(1));
        inode.retries != Some(0)
    }

    /// The inodes that are known, open or changing.
    pub fn in_use(&self) -> impl Iterator<Item = InodeNo> + '_ {
        self.table.keys().copied()
    }

    /// The removed directories, each of which has a pin in raftd.
    pub fn orphans(&self) -> impl Iterator<Item = InodeNo> + '_ {
        self.table
            .values()
            .filter(|inode| inode.orphan)
            .map(|inode| inode.ino)
    }
}
