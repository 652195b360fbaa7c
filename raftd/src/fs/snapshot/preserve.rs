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

//! Changing inodes, directory entries and attributes without changing what snapshots see.

use super::{referenced, version, Snapshot, Tree};
use crate::fs::dirent::{self, name_key, NameRecord};
use crate::fs::execution::Execution;
use crate::fs::inode::{self, inode_key, Inode};
use crate::fs::op::Op;
use crate::fs::OpResult;
use crate::meta::schema::{key2, BY_COOKIE};
use crate::meta::MetaResult;
use common::edit::Edit;
use common::fs::InodeNo;

impl Execution<'_, '_> {
    /// Fails with `NoSpace` if the metadata is full and `op` would add versions.  Removals may use
    /// `Superblock::removal_reserve`, and operations that add a name make their own check.
    pub(in crate::fs) fn check_versions(&self, op: &Op) -> OpResult<()> {
        let (Some(id), Err(full)) = (self.sup.snapshots.newest, self.sup.check_records(1)) else {
            return Ok(());
        };
        let needs_version = match op.edit() {
            Edit::Inode(ino, _) => {
                !referenced(self.tx, id)?.unborn.contains(ino)
                    && version::first(self.tx, &inode_key(ino), id)?.is_none()
            }
            edit => matches!(edit, Edit::Rename(..)),
        };
        if needs_version {
            Err(full.into())
        } else {
            Ok(())
        }
    }

    pub(in crate::fs) fn put_inode(&mut self, ino: InodeNo, inode: &Inode) -> MetaResult<()> {
        self.preserve(ino, &inode_key(ino))?;
        inode::put(self.tx, ino, inode)
    }

    /// Makes the existing `entry` refer to another inode.  It keeps its cookie.
    pub(in crate::fs) fn replace_entry(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        entry: &NameRecord,
        ino: InodeNo,
        mode: u32,
    ) -> MetaResult<()> {
        self.preserve_entry(parent, name, entry)?;
        dirent::set(self.tx, parent, name, entry.cookie, ino, mode)
    }

    /// Deletes a directory entry.  The caller saves `dir`.
    pub(in crate::fs) fn remove_entry(
        &mut self,
        parent: InodeNo,
        dir: &mut Inode,
        name: &[u8],
        entry: &NameRecord,
    ) -> MetaResult<()> {
        self.preserve_entry(parent, name, entry)?;
        dirent::remove(self.tx, parent, dir, name, entry)
    }

    /// Saves a version of `record`, the inode `ino` or one of its attributes, if one is needed.
    pub(in crate::fs) fn preserve(&mut self, ino: InodeNo, record: &[u8]) -> MetaResult<()> {
        match self.protector(ino)? {
            Some(newest) => self.save_once(record, newest.id),
            None => Ok(()),
        }
    }

    fn preserve_entry(&mut self, dir: InodeNo, name: &[u8], entry: &NameRecord) -> MetaResult<()> {
        let Some(newest) = self.protector(dir)? else {
            return Ok(());
        };
        let id = newest.id;
        if entry.cookie < Tree::of(self.tx, newest).next_cookie(dir)? {
            self.save_once(&name_key(dir, name), id)?;
            self.save_once(&key2(BY_COOKIE, dir.0, entry.cookie.0), id)?;
        }
        Ok(())
    }

    /// The newest snapshot, if `ino` is older.  A prediction has none: its commit saves the versions.
    fn protector(&self, ino: InodeNo) -> MetaResult<Option<Snapshot>> {
        match self.sup.snapshots.newest {
            Some(id) if !self.options.is_speculative => {
                Ok(Some(referenced(self.tx, id)?).filter(|s| !s.unborn.contains(ino)))
            }
            _ => Ok(None),
        }
    }

    /// Saves the present value of `record` for snapshot `id`, unless that reads a version already.
    fn save_once(&mut self, record: &[u8], id: u64) -> MetaResult<()> {
        if version::first(self.tx, record, id)?.is_some() {
            return Ok(());
        }
        let old = self.tx.get(record)?.map(<[u8]>::to_vec);
        self.add_version(record, id, old.as_deref())
    }
}
