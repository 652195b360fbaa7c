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

//! Copying the extents of a backing file before they change, for the snapshots that still read them.
//!
//! A hole needs no copy.  It gets an empty version only when data is written into it, so truncating
//! a huge sparse file stays cheap.

use super::{EXTENT, version};
use super::{Overwrite, Snapshot, Versioning, referenced};
use crate::fs::data_queue::Unshared;
use crate::fs::execution::Execution;
use crate::fs::extent::{self, Bitmap, EXTENT_BYTES};
use crate::fs::file::{self, COPY_BIT, FileNo};
use crate::fs::inode::{self, Contents, Inode, inode_key};
use crate::fs::superblock::{self, Superblock};
use crate::fs::{DataOp, OpResult};
use crate::meta::schema::key2;
use crate::meta::{Meta, MetaResult, View};
use common::fs::{FsError, InodeNo};
use std::ops::Range;

/// Most copies in one `Op::CopyExtents`.  Each takes three flushes.
const STEP: usize = 8;
/// The copies that `check_space_for_copies` counts with one view, which delays apply.
const SLICE: usize = 128;

/// The versions of extents that an operation needs, computed before it changes anything.
pub(in crate::fs) struct Copies {
    ino: FileNo,
    snapshot: u64,
    extents: Vec<OldExtent>,
    /// None if they are made in advance.
    change: Option<Overwrite>,
}

impl Copies {
    /// The plan for a backing file of which nothing is to be saved.
    fn none(ino: FileNo) -> Copies {
        Copies {
            ino,
            snapshot: 0,
            extents: Vec::new(),
            change: None,
        }
    }

    /// The numbers of files and of data blocks that the planned copies take.  A hole takes neither.
    fn size(&self) -> (u64, u64) {
        let sizes = self.extents.iter().map(|extent| extent.bitmap.count());
        (sizes.clone().filter(|n| *n > 0).count() as u64, sizes.sum())
    }
}

struct OldExtent {
    number: u64,
    /// The bytes that snapshots read, and their blocks.  Without blocks it is a hole.
    len: u64,
    bitmap: Bitmap,
}

/// The offset at which the first `Op::CopyExtents` must stop, if zeroing or cutting off `bytes`
/// needs more copies for snapshots than one log entry may make.  None if it needs no more.
pub fn end_of_first_copy_step(
    v: &View<'_>,
    ino: InodeNo,
    bytes: Range<u64>,
) -> MetaResult<Option<u64>> {
    let (Some(newest), Some(inode)) = (superblock::load(v)?.snapshots.newest, inode::get(v, ino)?)
    else {
        return Ok(None);
    };
    let newest = referenced(v, newest)?;
    let copies = plan(
        v,
        &newest,
        (inode.file(ino), &inode),
        Overwrite::Clear(bytes),
        STEP + 1,
    )?;
    Ok(copies.extents.get(STEP).map(|e| e.number * EXTENT_BYTES))
}

/// Fails with `NoSpace` unless there is space for all the copies that snapshots need before `bytes`
/// is zeroed or cut off.  Counts them in batches, because holding a view delays apply.
pub fn check_space_for_copies(meta: &Meta, ino: InodeNo, mut bytes: Range<u64>) -> OpResult<()> {
    let mut files = 0;
    let mut blocks = 0;
    loop {
        let v = &meta.read();
        let sup = superblock::load(v)?;
        let (Some(newest), Some(inode)) = (sup.snapshots.newest, inode::get(v, ino)?) else {
            return Ok(());
        };
        let newest = referenced(v, newest)?;
        let change = Overwrite::Clear(bytes.clone());
        let copies = plan(v, &newest, (inode.file(ino), &inode), change, SLICE)?;
        let Some(last) = copies.extents.last() else {
            return Ok(());
        };
        let (new_files, new_blocks) = copies.size();
        files += new_files;
        blocks += new_blocks;
        check_space(&sup, files, blocks)?;
        bytes.start = (last.number + 1) * EXTENT_BYTES;
    }
}

/// Fails with `NoSpace` unless `copies` copies with `blocks` data blocks in total fit.  A copy and
/// its checksum file count as one metadata record each, and a record as one block.
fn check_space(sup: &Superblock, copies: u64, blocks: u64) -> Result<(), FsError> {
    sup.check_blocks(blocks + 2 * copies)?;
    sup.check_records(2 * copies)
}

/// Whether writing `bytes` of the inode `ino` would overwrite data that a snapshot still reads, so
/// that it must be copied first.
pub fn write_needs_copy(v: &View<'_>, ino: InodeNo, bytes: Range<u64>) -> OpResult<bool> {
    let inode = inode::load(v, ino)?;
    Ok(needs_copy(
        v,
        (inode.file(ino), &inode),
        Overwrite::Write(bytes),
    )?)
}

/// Whether `change` would destroy data that a snapshot still reads, so that it must be copied
/// first.
pub(super) fn needs_copy(
    v: &View<'_>,
    file: (FileNo, &Inode),
    change: Overwrite,
) -> MetaResult<bool> {
    let Some(newest) = superblock::load(v)?.snapshots.newest else {
        return Ok(false);
    };
    Ok(plan(v, &referenced(v, newest)?, file, change, 1)?.size().0 > 0)
}

/// Whether the size of a hidden inode counts.  It is rounded up, and no snapshot shows it, but a
/// purge must keep the same versions as nodes of cluster version 16 do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hidden {
    Counted,
    Ignored,
}

/// The largest size of the file in those snapshots up to `last` that have no older version of this
/// extent.  It can exceed the size in `last`, if a hole was cut off in between or the file has
/// changed its owner.
pub(super) fn visible_size(
    v: &View<'_>,
    file: FileNo,
    extent: u64,
    last: &Snapshot,
    hidden: Hidden,
) -> MetaResult<u64> {
    let older = version::last_before(v, &key2(EXTENT, file.0, extent), last.id)?;
    size_until(v, file, older.map_or(0, |id| id + 1), last, hidden)
}

/// The largest size of the file in the snapshots from the ID `first` up to `last`.
pub(super) fn size_until(
    v: &View<'_>,
    file: FileNo,
    first: u64,
    last: &Snapshot,
    hidden: Hidden,
) -> MetaResult<u64> {
    let mut size = None;
    let owners = file::owners(v, file)?.into_iter();
    'owners: for ino in owners.filter(|ino| !last.unborn.contains(*ino)) {
        for item in version::since(v, inode_key(ino).bytes(Versioning), first)? {
            let (id, old) = item?;
            size = size.max(version::backing_size(file, ino, old)?);
            if id >= last.id {
                continue 'owners;
            }
        }
        let live = inode::get(v, ino)?.filter(|it| it.backing(ino) == Some(file));
        let live = live.filter(|it| hidden == Hidden::Counted || !it.is_hidden());
        size = size.max(live.map(|it| it.size()));
    }
    Ok(size.unwrap_or(0))
}

/// Finds the extents that snapshots still read from the backing file and that `change` would alter;
/// their old state must be saved first.  `max` limits their number only for `Overwrite::Clear`.
fn plan(
    v: &View<'_>,
    newest: &Snapshot,
    (ino, inode): (FileNo, &Inode),
    change: Overwrite,
    max: usize,
) -> MetaResult<Copies> {
    let mut copies = Copies {
        ino,
        snapshot: newest.id,
        extents: Vec::new(),
        change: Some(change.clone()),
    };
    let (Contents::Backing { size, .. }, false) = (&inode.contents, newest.unborn.contains(ino))
    else {
        return Ok(copies);
    };
    let examine = |number: u64, start: u64| -> MetaResult<Option<OldExtent>> {
        let base = number * EXTENT_BYTES;
        if version::first(v, &key2(EXTENT, ino.0, number), newest.id)?.is_some() {
            return Ok(None);
        }
        let visible = visible_size(v, ino, number, newest, Hidden::Ignored)?;
        if start.max(base) >= visible {
            return Ok(None);
        }
        let len = visible.min(*size).saturating_sub(base).min(EXTENT_BYTES);
        let bitmap = extent::bitmap(v, ino, number)?.first_bytes(len);
        Ok(Some(OldExtent {
            number,
            len,
            bitmap,
        }))
    };
    match change {
        Overwrite::Write(bytes) => {
            for number in bytes.start / EXTENT_BYTES..bytes.end.div_ceil(EXTENT_BYTES) {
                copies.extents.extend(examine(number, bytes.start)?);
            }
        }
        Overwrite::Clear(bytes) if bytes.start < bytes.end.min(*size) => {
            let end = bytes.end.min(*size).div_ceil(EXTENT_BYTES);
            for record in extent::records(v, ino, bytes.start / EXTENT_BYTES)? {
                let number = record?.0;
                if number >= end || copies.extents.len() == max {
                    break;
                }
                let old = examine(number, bytes.start)?;
                copies.extents.extend(old.filter(|e| e.bitmap.count() > 0));
            }
        }
        Overwrite::Clear(_) => {}
    }
    Ok(copies)
}

impl Execution<'_, '_> {
    /// Plans the copies that snapshots need before `change`.  Fails unless there is space for them
    /// and for `more` blocks.  Speculative execution fails if it needs any: it cannot be sure of
    /// the space.
    pub(in crate::fs) fn plan_copies(
        &self,
        ino: InodeNo,
        inode: &Inode,
        change: Overwrite,
        more: u64,
    ) -> OpResult<Copies> {
        self.plan_at_most((inode.file(ino), inode), change, more, usize::MAX)
    }

    /// Plans the copies that snapshots need before `change`, at most `max` if it clears a range.
    /// If data must be copied, fails unless it and `more` blocks fit, and always in speculative
    /// execution.
    fn plan_at_most(
        &self,
        file: (FileNo, &Inode),
        change: Overwrite,
        more: u64,
        max: usize,
    ) -> OpResult<Copies> {
        let Some(newest) = self.sup.snapshots.newest else {
            return Ok(Copies::none(file.0));
        };
        let copies = plan(self.tx, &referenced(self.tx, newest)?, file, change, max)?;
        let (files, blocks) = copies.size();
        match (self.options.is_speculative, blocks) {
            (true, 0) => return Ok(Copies::none(file.0)),
            (true, _) => return Err(FsError::NoSpace.into()),
            (false, 0) => return Ok(copies),
            (false, _) => {}
        }
        check_space(&self.sup, files, blocks + more)?;
        // The change itself may give the source a checksum file.
        self.check_files(2 * files + 1)?;
        Ok(copies)
    }

    /// Saves the planned versions, and queues their copies before all other changes to the file.
    /// Returns the proof that the operation needs to queue the change that it has planned.
    pub(in crate::fs) fn make_copies(&mut self, copies: Copies) -> MetaResult<Unshared> {
        if let Some(change) = &copies.change {
            self.note_change(copies.ino, change)?;
        }
        let mut ops = Vec::new();
        for old in copies.extents {
            let record = key2(EXTENT, copies.ino.0, old.number);
            if old.bitmap.count() == 0 {
                self.add_version(&record, copies.snapshot, None)?;
                continue;
            }
            let ino = InodeNo(COPY_BIT | self.sup.snapshots.copies);
            self.sup.snapshots.copies += 1;
            self.sup.extents += 1;
            inode::put(
                self.tx,
                ino,
                &Inode::hidden(old.len, old.bitmap.count(), 1),
                Versioning,
            )?;
            self.tx.put(&key2(EXTENT, ino.0, 0), old.bitmap.encode());
            self.add_version(&record, copies.snapshot, Some(&ino.0.to_be_bytes()))?;
            ops.push(DataOp::Copy {
                ino,
                from: copies.ino,
                offset: old.number * EXTENT_BYTES,
                len: old.len,
            });
        }
        self.data.prepend_copies(ops, Versioning);
        Ok(Unshared::new(copies.ino, Versioning))
    }

    /// Makes up to `STEP` of the copies that snapshots need before `bytes` is zeroed or cut off.
    /// This spreads the copying for a large truncation or fallocate over several log entries.
    pub(in crate::fs) fn copy_extents(&mut self, ino: InodeNo, bytes: Range<u64>) -> OpResult<()> {
        let inode = inode::load(self.tx, ino)?;
        let copies =
            self.plan_at_most((inode.file(ino), &inode), Overwrite::Clear(bytes), 0, STEP)?;
        if !copies.extents.is_empty() {
            self.note_advance_copies(copies.ino, InodeNo(COPY_BIT | self.sup.snapshots.copies))?;
        }
        let change = None;
        self.make_copies(Copies { change, ..copies })?;
        Ok(())
    }

    /// Deletes a copy whose version is gone.
    pub(super) fn delete_copy(&mut self, ino: InodeNo) -> MetaResult<()> {
        inode::delete(self.tx, ino, Versioning)?;
        self.tx.delete(&key2(EXTENT, ino.0, 0))?;
        self.sup.extents = self.decrement(self.sup.extents, 1);
        self.data.remove(ino);
        Ok(())
    }
}
