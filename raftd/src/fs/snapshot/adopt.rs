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

//! The two ways in which a backing file changes its owner, so that no data has to be copied.
//!
//! An inode that is emptied leaves its file to the snapshots, and gets a new one.  An inode that
//! is restored *adopts* a file that only snapshots have.  They go on reading it, so its new owner
//! copies extents before it changes them, like the first.

use super::copy::needs_copy;
use super::{EXTENT, Overwrite, Tree, Versioning, list};
use crate::fs::data_queue::Unshared;
use crate::fs::execution::Execution;
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::file::{self, FileNo, FileRecord, State};
use crate::fs::inode::{self, Contents, Inode};
use crate::fs::member::cluster_version;
use crate::fs::{Change, OpResult, Reply};
use crate::meta::schema::{VERSION, VERSIONS_OF, key};
use crate::meta::{MetaResult, View, number};
use common::fs::{FsError, InodeNo};
use common::snapshot::DataOwner;

/// The cluster version from which a backing file can change its owner.
const ADOPTION_SINCE: u16 = 17;

/// A backing file that still has all the data of a file of a snapshot, in its first `size` bytes.
struct Intact {
    file: FileNo,
    size: u64,
    /// Its owner, or a hidden inode.
    now: Inode,
}

/// The backing file that `source` has in snapshot `id`, if a restore could use it without copying.
/// None if its data has changed since, or if another snapshot reads more of the file.
fn find_intact(v: &View<'_>, id: u64, source: InodeNo) -> OpResult<Option<Intact>> {
    let then = Tree::open(v, id)?.inode(source)?;
    let (Some(file), size) = (then.backing(source), then.size()) else {
        return Ok(None);
    };
    let Some(now) = file::get(v, file)?.filter(|now| now.size() >= size) else {
        return Ok(None);
    };
    let is_intact = cluster_version(v)? >= ADOPTION_SINCE
        && !is_overwritten(v, file, size, id)?
        && !needs_copy(v, (file, &now), Overwrite::Clear(size..now.size()))?;
    Ok(is_intact.then_some(Intact { file, size, now }))
}

/// Whether any extent in the first `size` bytes of the file has changed since snapshot `id`, so
/// that the snapshot reads a saved version of it.
fn is_overwritten(v: &View<'_>, file: FileNo, size: u64, id: u64) -> MetaResult<bool> {
    let has_version = |table: &[u8]| -> MetaResult<bool> {
        let prefix = [table, &key(EXTENT, file.0)].concat();
        match v.range(&[], &prefix)?.next().transpose()? {
            Some((first, _)) => Ok(number(first, prefix.len())? < size.div_ceil(EXTENT_BYTES)),
            None => Ok(false),
        }
    };
    if has_version(&[VERSION])? {
        // The file may have any number of older versions, but there are few snapshots.
        for later in list(v)?.iter().filter(|snapshot| snapshot.id >= id) {
            if has_version(&key(VERSIONS_OF, later.id))? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Who now has the unchanged backing file that `source` has in snapshot `id`: only snapshots, an
/// unlinked file or a live file.  None if a restore must copy the data.
pub fn data_owner(v: &View<'_>, id: u64, source: InodeNo) -> OpResult<Option<DataOwner>> {
    let Some(Intact { file, size, now }) = find_intact(v, id, source)? else {
        return Ok(None);
    };
    Ok(match (file::owner(v, file)?, now.nlink) {
        _ if now.is_hidden() => Some(DataOwner::Snapshots),
        (_, 0) => Some(DataOwner::Orphan),
        (Some(ino), nlink) if now.size() == size => Some(DataOwner::File { ino, nlink }),
        _ => None,
    })
}

impl Execution<'_, '_> {
    /// Truncates `inode` to 0 by leaving its backing file to the snapshots and giving it a new one,
    /// if that saves copying data for them.  Returns whether it has done so.  The caller saves the
    /// inode.
    pub(in crate::fs) fn leave_file_to_snapshots(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
    ) -> OpResult<bool> {
        let old = inode.file(ino);
        if self.options.is_speculative
            || cluster_version(self.tx)? < ADOPTION_SINCE
            || !needs_copy(self.tx, (old, inode), Overwrite::Clear(0..inode.size()))?
        {
            return Ok(false);
        }
        self.sup.check_records(1)?;
        self.check_files(1)?;
        let new = self.allocate_ino()?;
        self.preserve_inode(ino)?;
        // Without a record of the file, a hidden inode would replace this one.
        file::set_state(self.tx, old, State::Removed)?;
        self.disown(old, inode)?;
        file::put_record(self.tx, new, &FileRecord::owned_by(ino))?;
        inode.other_file = Some(new);
        inode.contents = Contents::Backing { size: 0, blocks: 0 };
        self.data.create(new, Vec::new());
        self.notify(Change::BackingReplaced { ino, file: new });
        Ok(true)
    }

    /// Restores a file without copying: gives the empty file `ino` the backing file that `source`
    /// has in snapshot `id`.  Fails with `Busy` unless that is unchanged and only snapshots have
    /// it.
    pub(in crate::fs) fn adopt_file(
        &mut self,
        ino: InodeNo,
        id: u64,
        source: InodeNo,
    ) -> OpResult<Reply> {
        let mut inode = inode::load(self.tx, ino)?;
        if inode.contents != Contents::Inline(Vec::new()) {
            return Err(FsError::Invalid.into());
        }
        let found = find_intact(self.tx, id, source)?.filter(|it| it.now.is_hidden());
        let Intact { file, size, now } = found.ok_or(FsError::Busy)?;
        self.uncharge_hidden(file, &now)?;
        if file::record(self.tx, file)?.is_none() {
            inode::delete(self.tx, file, Versioning)?;
        }
        file::set_state(self.tx, file, State::Owned(ino))?;
        self.sup.used_blocks += now.contents_blocks();
        // The quota is charged but not checked: the file that this one is to replace still counts.
        self.charge(inode.tree, now.contents_blocks() as i64, 0)?;
        inode.other_file = Some(file);
        inode.contents = now.contents;
        if size < inode.size() {
            self.note_change(file, &Overwrite::Clear(size..inode.size()))?;
            self.set_backing_size(&Unshared::new(file, Versioning), &mut inode, size)?;
        }
        inode.data_version = inode.data_version.max(now.data_version);
        inode.touch(self.time);
        self.put_inode(ino, &inode)?;
        self.notify(Change::Spilled { ino });
        self.file_changed(ino, &inode, Some(0..u64::MAX));
        Ok(Reply::Attr(inode.attr(ino)))
    }
}
