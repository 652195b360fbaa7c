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

//! The space that snapshots keep: charging it to them, and hiding deleted files.

use super::version::{self, Old};
use super::{EXTENT, INODE, Versioning, is_copy, list, put, referenced};
use crate::fs::data_queue::Unshared;
use crate::fs::execution::Execution;
use crate::fs::file::{self, FileNo};
use crate::fs::inode::{self, Inode, inode_key};
use crate::fs::superblock::Kept;
use crate::meta::schema::VERSION;
use crate::meta::{MetaError, MetaResult, View, number};
use common::fs::{BLOCK, InodeNo};
use std::collections::BTreeMap;

/// The database's overhead for the two records of a version, in bytes.
const OVERHEAD: usize = 64;
/// The files that a recount lists at a time.
const PAGE: usize = 1000;

/// The space of a version and, for an extent, of its copy.
pub(super) fn version_cost(v: &View<'_>, record: &[u8], old: Old<'_>) -> MetaResult<Kept> {
    let copy = version::copy_of(old.filter(|_| record.first() == Some(&EXTENT)))?;
    let mut cost = Kept::default();
    if let Some(ino) = copy {
        cost = hidden_cost(&inode::get(v, ino)?.ok_or(MetaError::Corrupt("version"))?);
        // Its checksum file takes a second inode of the local disk.
        cost.bytes = Kept::RECORD_BYTES;
    }
    cost.bytes += (2 * record.len() + old.map_or(0, <[u8]>::len) + OVERHEAD) as u64;
    Ok(cost)
}

/// The space of a hidden inode, that is, of a backing file that only snapshots read.
pub(super) fn hidden_cost(inode: &Inode) -> Kept {
    Kept {
        blocks: inode.contents_blocks(),
        files: 1,
        bytes: 0,
    }
}

/// A version of the inode `ino` that has a certain backing file.
struct Reference {
    ino: InodeNo,
    id: u64,
    size: u64,
}

/// The saved versions of inodes that have this backing file, each with the size that it shows.
fn references(v: &View<'_>, file: FileNo) -> MetaResult<Vec<Reference>> {
    let mut all = Vec::new();
    for ino in file::owners(v, file)? {
        for item in version::since(v, inode_key(ino).bytes(Versioning), 0)? {
            let (id, old) = item?;
            let size = version::backing_size(file, ino, old)?;
            all.extend(size.map(|size| Reference { ino, id, size }));
        }
    }
    Ok(all)
}

/// The ID of the snapshot that is charged for a backing file that only snapshots read: the highest
/// ID among the saved versions of inodes that have the file.
pub(super) fn charged_snapshot(v: &View<'_>, file: FileNo) -> MetaResult<u64> {
    let last = references(v, file)?.iter().map(|it| it.id).max();
    last.ok_or(MetaError::Corrupt("hidden inode"))
}

/// If `record` is the key of an inode, the number of the backing file that its old value `old` has
/// or would get.
pub(super) fn file_of(record: &[u8], old: Old<'_>) -> MetaResult<Option<FileNo>> {
    match old.filter(|_| record.first() == Some(&INODE)) {
        Some(old) => Ok(Some(Inode::decode(old)?.file(InodeNo(number(record, 1)?)))),
        None => Ok(None),
    }
}

impl Execution<'_, '_> {
    /// Saves `old` as the value that the key `record` has in snapshot `id`, and charges the space
    /// to that snapshot.
    pub(super) fn add_version(&mut self, record: &[u8], id: u64, old: Old<'_>) -> MetaResult<()> {
        version::put(self.tx, record, id, old);
        self.charge_kept(id, version_cost(self.tx, record, old)?)
    }

    /// Deletes the value `old` that snapshot `id` has saved for the key `record`, and takes back
    /// the charge for its space.
    pub(super) fn remove_version(&mut self, record: &[u8], id: u64, old: Old) -> MetaResult<()> {
        version::delete(self.tx, record, id)?;
        self.uncharge_kept(id, version_cost(self.tx, record, old)?)
    }

    /// Whether a snapshot may have the inode, which has just been deleted.
    pub(in crate::fs) fn has_versions(&self, ino: InodeNo) -> MetaResult<bool> {
        let has_snapshots = self.sup.snapshots.newest.is_some();
        Ok(
            has_snapshots
                && version::first(self.tx, inode_key(ino).bytes(Versioning), 0)?.is_some(),
        )
    }

    /// Detaches the backing file from `inode`, which is being deleted or emptied, and releases its
    /// blocks from the usage and the quota.  The part that snapshots still read is kept, at their
    /// cost.
    pub(in crate::fs) fn disown(&mut self, file: FileNo, inode: &Inode) -> MetaResult<()> {
        let blocks = inode.contents_blocks();
        self.sup.used_blocks = self.decrement(self.sup.used_blocks, blocks);
        self.charge(inode.tree, -(blocks as i64), 0)?;
        self.keep_for_snapshots(file, inode)?;
        self.forget_owners(file)
    }

    /// Removes from the record of a backing file those former owners that no snapshot shows with
    /// that file any more.
    pub(super) fn forget_owners(&mut self, file: FileNo) -> MetaResult<()> {
        let Some(mut record) = file::record(self.tx, file)? else {
            return Ok(());
        };
        let all = references(self.tx, file)?;
        record
            .former
            .retain(|ino| all.iter().any(|it| it.ino == *ino));
        file::put_record(self.tx, file, &record)
    }

    /// Cuts a backing file that has no owner to the size that snapshots still read, and charges
    /// that to a snapshot; removes it if they read nothing.  The caller must have uncharged its
    /// blocks.
    pub(in crate::fs) fn keep_for_snapshots(
        &mut self,
        ino: FileNo,
        inode: &Inode,
    ) -> MetaResult<()> {
        let sizes = references(self.tx, ino)?.into_iter().map(|it| it.size);
        let needed = sizes.max().unwrap_or(0);
        let size = inode.size().min(needed.next_multiple_of(BLOCK));
        let freed = self.free_beyond(ino, size)?;
        self.sup.extents = self.decrement(self.sup.extents, freed.extents);
        if size == 0 {
            self.remove_file(ino, inode.size());
            return file::put_hidden(self.tx, ino, None, Versioning);
        }
        let is_cut = size < inode.size();
        // Truncating to the same size frees the blocks that were preallocated beyond it.
        if is_cut || freed.blocks > 0 {
            self.data.truncate(&Unshared::new(ino, Versioning), size);
        }
        let blocks = self.blocks_left(ino, inode.contents_blocks(), &freed)?;
        let hidden = Inode::hidden(size, blocks, inode.data_version + u64::from(is_cut));
        file::put_hidden(self.tx, ino, Some(&hidden), Versioning)?;
        self.charge_kept(charged_snapshot(self.tx, ino)?, hidden_cost(&hidden))
    }

    /// Takes back what `keep_for_snapshots` has charged to a snapshot for the backing file `ino`,
    /// before the file is hidden again or gets an owner.
    pub(in crate::fs) fn uncharge_hidden(&mut self, ino: FileNo, inode: &Inode) -> MetaResult<()> {
        self.uncharge_kept(charged_snapshot(self.tx, ino)?, hidden_cost(inode))
    }

    /// Adds to the space that snapshot `id` keeps, and to the total of all snapshots.
    fn charge_kept(&mut self, id: u64, more: Kept) -> MetaResult<()> {
        let mut snapshot = referenced(self.tx, id)?;
        snapshot.kept.add(more);
        self.sup.snapshots.kept.add(more);
        put(self.tx, &snapshot)
    }

    /// Subtracts from the space that snapshot `id` keeps, and from the total of all snapshots.
    fn uncharge_kept(&mut self, id: u64, less: Kept) -> MetaResult<()> {
        let mut snapshot = referenced(self.tx, id)?;
        snapshot.kept = self.subtract(snapshot.kept, less);
        self.sup.snapshots.kept = self.subtract(self.sup.snapshots.kept, less);
        put(self.tx, &snapshot)
    }

    /// Returns `from` minus `less`.  A field that would underflow becomes 0, and requests a
    /// recount.
    fn subtract(&mut self, from: Kept, less: Kept) -> Kept {
        Kept {
            blocks: self.decrement(from.blocks, less.blocks),
            files: self.decrement(from.files, less.files),
            bytes: self.decrement(from.bytes, less.bytes),
        }
    }

    /// Recomputes the kept space of each snapshot, and the total.
    pub(in crate::fs) fn recount_kept(&mut self) -> MetaResult<()> {
        let snapshots = list(self.tx)?;
        let mut kept: BTreeMap<u64, Kept> = BTreeMap::new();
        for item in self.tx.range(&[], &[VERSION])? {
            let (record, id, old) = version::parse(item?)?;
            let cost = version_cost(self.tx, record, old)?;
            kept.entry(id).or_default().add(cost);
        }
        let mut next = (!snapshots.is_empty()).then_some(InodeNo(0));
        while let Some(from) = next {
            let page = file::list(self.tx, from, PAGE)?;
            next = page.next;
            for (ino, inode) in page.files {
                if inode.is_hidden() && !is_copy(ino) {
                    let id = charged_snapshot(self.tx, ino)?;
                    kept.entry(id).or_default().add(hidden_cost(&inode));
                }
            }
        }
        self.sup.snapshots.kept = Kept::default();
        for mut snapshot in snapshots {
            snapshot.kept = kept.remove(&snapshot.id).unwrap_or_default();
            self.sup.snapshots.kept.add(snapshot.kept);
            put(self.tx, &snapshot)?;
        }
        Ok(())
    }
}
