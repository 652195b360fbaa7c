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

//! rename(2), with RENAME_NOREPLACE and RENAME_EXCHANGE.

use super::dirent;
use super::effects::Reply;
use super::error::OpResult;
use super::inode::{self, Contents, Inode};
use super::namespace::{check_empty, check_sticky, drop_subdir_link};
use super::op::{PermCheck, RenameHow};
use super::txn::Txn;
use crate::meta::{MetaError, MetaResult};
use common::fs::{check_name, FsError, InodeNo, LINK_MAX, S_IFDIR, S_IFMT};
use std::collections::BTreeMap;

impl Txn<'_, '_> {
    /// Applies rename(2): checks the flags, sticky bits, directory loops and quota boundaries, and
    /// then replaces or exchanges the target.  Two links to the same inode are left alone.
    pub(super) fn rename(
        &mut self,
        (parent, name): (InodeNo, &[u8]),
        (new_parent, new_name): (InodeNo, &[u8]),
        how: RenameHow,
        check: &PermCheck,
    ) -> OpResult<Reply> {
        check_name(name)?;
        check_name(new_name)?;
        let dir = self.dir(parent)?;
        let new_dir = self.dir(new_parent)?;
        let from = dirent::find(self.tx, parent, name)?.ok_or(FsError::NotFound)?;
        let to = dirent::find(self.tx, new_parent, new_name)?;
        match (how, &to) {
            (RenameHow::NoReplace, Some(_)) => return Err(FsError::Exists.into()),
            (RenameHow::Exchange, None) => return Err(FsError::NotFound.into()),
            (_, Some(to)) if to.ino == from.ino => return Ok(Reply::Done),
            _ => {}
        }
        let src = inode::linked(self.tx, from.ino)?;
        check_sticky(check, &dir, &src)?;
        self.check_loop(&src, from.ino, parent, new_parent)?;
        self.check_trees((from.ino, &src), (parent, &dir), (new_parent, &new_dir))?;
        let mut moved = BTreeMap::from([(parent, dir), (new_parent, new_dir), (from.ino, src)]);
        if let Some(to) = &to {
            let dst = inode::linked(self.tx, to.ino)?;
            if let Some(new_dir) = moved.get(&new_parent) {
                check_sticky(check, new_dir, &dst)?;
            }
            if how == RenameHow::Exchange {
                self.check_loop(&dst, to.ino, new_parent, parent)?;
                if let (Some(dir), Some(new_dir)) = (moved.get(&parent), moved.get(&new_parent)) {
                    self.check_trees((to.ino, &dst), (new_parent, new_dir), (parent, dir))?;
                }
            }
            // The target may be the source's parent, which is already in the map.
            moved.entry(to.ino).or_insert(dst);
        }
        let rename = Rename {
            parent,
            name,
            new_parent,
            new_name,
            from,
            to,
            inodes: moved,
        };
        match how {
            RenameHow::Exchange => self.exchange(rename),
            _ => self.replace(rename),
        }
    }

    /// Fails if a directory would move into itself or its own subtree.
    fn check_loop(
        &self,
        inode: &Inode,
        ino: InodeNo,
        parent: InodeNo,
        new_parent: InodeNo,
    ) -> OpResult<()> {
        let moves = inode.is_dir() && parent != new_parent;
        if moves && dirent::is_within(self.tx, new_parent, ino, self.sup.used_inodes)? {
            return Err(FsError::Invalid.into());
        }
        Ok(())
    }

    /// Completes a rename that replaces the target, if there is one.
    fn replace(&mut self, mut r: Rename<'_>) -> OpResult<Reply> {
        let mode = r.get(r.from.ino)?.mode;
        let is_dir = mode & S_IFMT == S_IFDIR;
        if let Some(to) = &r.to {
            let dst = r.get(to.ino)?;
            match (is_dir, dst.is_dir()) {
                (true, false) => return Err(FsError::NotDir.into()),
                (false, true) => return Err(FsError::IsDir.into()),
                (true, true) => check_empty(dst)?,
                (false, false) => {}
            }
        } else if is_dir && r.parent != r.new_parent && r.get(r.new_parent)?.nlink >= LINK_MAX {
            return Err(FsError::TooManyLinks.into());
        }

        let (parent, new_parent, from) = (r.parent, r.new_parent, r.from);
        let (name, new_name) = (r.name, r.new_name);
        dirent::remove(self.tx, parent, r.get_mut(parent)?, name, &from)?;
        match r.to {
            // Reuse the target's cookie, so that a concurrent readdir sees the name exactly once.
            Some(to) => dirent::set(self.tx, new_parent, new_name, to.cookie, from.ino, mode)?,
            None => {
                let new_dir = r.get_mut(new_parent)?;
                dirent::insert(self.tx, new_parent, new_dir, new_name, from.ino, mode)?;
            }
        }
        if is_dir {
            r.move_dir(from.ino, parent, new_parent)?;
        }
        r.adopt_moved(self, from.ino, new_parent)?;
        let victim = match r.to {
            Some(to) => r.inodes.remove(&to.ino).map(|inode| (to.ino, inode)),
            None => None,
        };
        if is_dir && victim.is_some() {
            drop_subdir_link(r.get_mut(new_parent)?);
        }
        self.put_renamed(r)?;
        if let Some((ino, inode)) = victim {
            self.drop_link(ino, inode)?;
        }
        Ok(Reply::Done)
    }

    /// Completes a rename that swaps source and target.
    fn exchange(&mut self, mut r: Rename<'_>) -> OpResult<Reply> {
        let to = r.to.ok_or(MetaError::Corrupt("dirent"))?;
        let (parent, new_parent, from) = (r.parent, r.new_parent, r.from);
        let (mode, new_mode) = (r.get(from.ino)?.mode, r.get(to.ino)?.mode);
        let is_dir = mode & S_IFMT == S_IFDIR;
        let new_is_dir = new_mode & S_IFMT == S_IFDIR;
        if parent != new_parent && is_dir != new_is_dir {
            let grows = if is_dir { new_parent } else { parent };
            if r.get(grows)?.nlink >= LINK_MAX {
                return Err(FsError::TooManyLinks.into());
            }
        }

        dirent::set(self.tx, parent, r.name, from.cookie, to.ino, new_mode)?;
        dirent::set(self.tx, new_parent, r.new_name, to.cookie, from.ino, mode)?;
        if is_dir {
            r.move_dir(from.ino, parent, new_parent)?;
        }
        if new_is_dir {
            r.move_dir(to.ino, new_parent, parent)?;
        }
        r.adopt_moved(self, from.ino, new_parent)?;
        r.adopt_moved(self, to.ino, parent)?;
        self.put_renamed(r)?;
        Ok(Reply::Done)
    }

    /// Saves every inode that the rename has changed, and reports both entries.
    fn put_renamed(&mut self, mut r: Rename<'_>) -> MetaResult<()> {
        r.get_mut(r.parent)?.touch(self.time);
        if r.new_parent != r.parent {
            r.get_mut(r.new_parent)?.touch(self.time);
        }
        for (ino, inode) in &mut r.inodes {
            inode.ctime = self.time;
            inode::put(self.tx, *ino, inode)?;
            self.inode_changed(*ino, None);
        }
        self.entry_changed(r.parent, r.name, Some(r.from.ino));
        self.entry_changed(r.new_parent, r.new_name, r.to.map(|to| to.ino));
        Ok(())
    }
}

/// A rename in progress.  One inode can have several roles in it (either parent, source, target),
/// so `inodes` holds a single copy of each.
struct Rename<'a> {
    parent: InodeNo,
    name: &'a [u8],
    new_parent: InodeNo,
    new_name: &'a [u8],
    from: dirent::NameRecord,
    to: Option<dirent::NameRecord>,
    inodes: BTreeMap<InodeNo, Inode>,
}

impl Rename<'_> {
    fn get(&self, ino: InodeNo) -> MetaResult<&Inode> {
        self.inodes.get(&ino).ok_or(MetaError::Corrupt("inode"))
    }

    fn get_mut(&mut self, ino: InodeNo) -> MetaResult<&mut Inode> {
        self.inodes.get_mut(&ino).ok_or(MetaError::Corrupt("inode"))
    }

    /// Charges `ino` to the quota of its new directory `into`, if the background scan that counts
    /// that quota's existing files is unfinished and might miss it.
    fn adopt_moved(
        &mut self,
        txn: &mut Txn<'_, '_>,
        ino: InodeNo,
        into: InodeNo,
    ) -> MetaResult<()> {
        let tree = self.get(into)?.tree;
        txn.adopt_moved(ino, self.get_mut(ino)?, tree)
    }

    /// Points the `..` of a moved directory at its new parent, and updates both link counts.
    fn move_dir(&mut self, ino: InodeNo, from: InodeNo, to: InodeNo) -> MetaResult<()> {
        drop_subdir_link(self.get_mut(from)?);
        self.get_mut(to)?.nlink += 1;
        match &mut self.get_mut(ino)?.contents {
            Contents::Directory { parent, .. } => *parent = to,
            _ => return Err(MetaError::Corrupt("directory")),
        }
        Ok(())
    }
}
