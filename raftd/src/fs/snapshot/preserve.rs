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

use super::{Snapshot, Tree, Versioning, referenced, version};
use crate::fs::OpResult;
use crate::fs::dirent::{self, NameRecord, cookie_key, name_key};
use crate::fs::execution::Execution;
use crate::fs::inode::{self, Contents, Inode, inode_key};
use crate::fs::op::Op;
use crate::fs::xattr::xattr_key;
use crate::meta::MetaResult;
use crate::meta::versioned::VersionedKey;
use common::edit::Edit;
use common::fs::{InodeNo, Time, TreeNo};

impl Execution<'_, '_> {
    /// Fails with `NoSpace` if the metadata is full and `op` would have to save old records for a
    /// snapshot.  Removals may use `Superblock::removal_reserve`, and operations that add a name
    /// make their own check.
    pub(in crate::fs) fn check_versions(&self, op: &Op) -> OpResult<()> {
        let (Some(id), Err(full)) = (self.sup.snapshots.newest, self.sup.check_records(1)) else {
            return Ok(());
        };
        let needs_version = match op.edit() {
            Edit::Inode(ino, _) => {
                !referenced(self.tx, id)?.unborn.contains(ino)
                    && version::first(self.tx, inode_key(ino).bytes(Versioning), id)?.is_none()
            }
            edit => matches!(edit, Edit::Rename(..)),
        };
        if needs_version {
            Err(full.into())
        } else {
            Ok(())
        }
    }

    /// Stores an inode, after saving its old value if a snapshot still reads that.
    pub(in crate::fs) fn put_inode(&mut self, ino: InodeNo, inode: &Inode) -> MetaResult<()> {
        self.preserve_inode(ino)?;
        inode::put(self.tx, ino, inode, Versioning)
    }

    /// Saves the current value of the inode if a snapshot still reads it.  Call it before a change.
    pub(in crate::fs) fn preserve_inode(&mut self, ino: InodeNo) -> MetaResult<()> {
        self.preserve(ino, &inode_key(ino))
    }

    /// Stores a record that belongs to the inode `ino`, such as an extended attribute.  Its old
    /// value is saved first if a snapshot still reads that.
    pub(in crate::fs) fn put_versioned(
        &mut self,
        ino: InodeNo,
        key: &VersionedKey<impl AsRef<[u8]>>,
        value: Vec<u8>,
    ) -> MetaResult<()> {
        self.preserve(ino, key)?;
        self.tx.put(key.bytes(Versioning), value);
        Ok(())
    }

    /// Deletes a record that belongs to the inode `ino`, after saving it if a snapshot still reads
    /// it.
    pub(in crate::fs) fn delete_versioned(
        &mut self,
        ino: InodeNo,
        key: &VersionedKey<impl AsRef<[u8]>>,
    ) -> MetaResult<()> {
        self.preserve(ino, key)?;
        self.tx.delete(key.bytes(Versioning))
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
        dirent::set(self.tx, parent, name, entry.cookie, ino, mode, Versioning)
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
        dirent::remove(self.tx, parent, dir, name, entry, Versioning)
    }

    /// Saves the current value of `record`, the inode `ino` or one of its extended attributes, if
    /// the newest snapshot still reads it.
    fn preserve(
        &mut self,
        ino: InodeNo,
        record: &VersionedKey<impl AsRef<[u8]>>,
    ) -> MetaResult<()> {
        match self.snapshot_to_save_for(ino)? {
            Some(newest) => self.save_once(record.bytes(Versioning), newest.id),
            None => Ok(()),
        }
    }

    /// Saves both records of a directory entry before it changes, if the newest snapshot has it.
    /// An entry that was created after that snapshot has a higher cookie than any in it.
    fn preserve_entry(&mut self, dir: InodeNo, name: &[u8], entry: &NameRecord) -> MetaResult<()> {
        let Some(newest) = self.snapshot_to_save_for(dir)? else {
            return Ok(());
        };
        let id = newest.id;
        if entry.cookie < Tree::of(self.tx, newest).next_cookie(dir)? {
            self.save_once(name_key(dir, name).bytes(Versioning), id)?;
            self.save_once(cookie_key(dir, entry.cookie).bytes(Versioning), id)?;
        }
        Ok(())
    }

    /// The snapshot for which old records of `ino` must be saved: the newest, unless `ino` was
    /// created after it.  None in speculative execution, because the committed operation saves
    /// them.
    fn snapshot_to_save_for(&self, ino: InodeNo) -> MetaResult<Option<Snapshot>> {
        match self.sup.snapshots.newest {
            Some(id) if !self.options.is_speculative => {
                Ok(Some(referenced(self.tx, id)?).filter(|s| !s.unborn.contains(ino)))
            }
            _ => Ok(None),
        }
    }

    /// Saves the current value of `record` for snapshot `id`, unless an earlier change has done so.
    fn save_once(&mut self, record: &[u8], id: u64) -> MetaResult<()> {
        if version::first(self.tx, record, id)?.is_some() {
            return Ok(());
        }
        let old = self.tx.get(record)?.map(<[u8]>::to_vec);
        self.add_version(record, id, old.as_deref())
    }
}

/// The writes that save no version.  Each is limited to the case that its comment justifies.
impl Execution<'_, '_> {
    /// Adds a new name to a directory.  Its cookie shows snapshots that it is newer than they are.
    /// The caller saves `dir`.
    pub(in crate::fs) fn insert_entry(
        &mut self,
        parent: InodeNo,
        dir: &mut Inode,
        name: &[u8],
        ino: InodeNo,
        mode: u32,
    ) -> MetaResult<()> {
        dirent::insert(self.tx, parent, dir, name, ino, mode, Versioning)
    }

    /// Stores an ACL of an inode that this operation has created, and that no snapshot has.
    pub(in crate::fs) fn put_inherited_acl(&mut self, ino: InodeNo, name: &[u8], acl: Vec<u8>) {
        self.tx.put(xattr_key(ino, name).bytes(Versioning), acl);
    }

    /// Deletes an inode that has no name.  It got a version when it lost its last name, and a later
    /// snapshot cannot reach it.
    pub(in crate::fs) fn delete_orphan(&mut self, ino: InodeNo) -> MetaResult<()> {
        inode::delete(self.tx, ino, Versioning)
    }

    /// Records a read.  Snapshots show no access times, or reading the tree would copy its inodes.
    pub(in crate::fs) fn put_atime(&mut self, ino: InodeNo, atime: Time) -> MetaResult<()> {
        self.update_in_place(ino, |inode| inode.atime = atime)
    }

    /// Records the quota that an inode is charged to, which snapshots do not show.
    pub(in crate::fs) fn put_quota_tree(&mut self, ino: InodeNo, tree: TreeNo) -> MetaResult<()> {
        self.update_in_place(ino, |inode| inode.tree = tree)
    }

    /// Records how many blocks a file has left after `Op::Trim`.  The freed blocks lay beyond its
    /// end, so a snapshot shows the same data, and only a lower count of blocks.
    pub(in crate::fs) fn put_block_count(&mut self, ino: InodeNo, count: u64) -> MetaResult<()> {
        self.update_in_place(ino, |inode| {
            if let Contents::Backing { blocks, .. } = &mut inode.contents {
                *blocks = count;
            }
        })
    }

    /// Changes an inode without saving its old value, so snapshots that share the record get the
    /// change too.  Only for fields that they do not show, or that do not affect their data.
    fn update_in_place(&mut self, ino: InodeNo, change: impl FnOnce(&mut Inode)) -> MetaResult<()> {
        let mut inode = inode::linked(self.tx, ino)?;
        change(&mut inode);
        inode::put(self.tx, ino, &inode, Versioning)
    }
}
