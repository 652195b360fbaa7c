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

//! Writing and truncating files.  A small file is stored inline in its inode record; when it
//! outgrows that, it spills to a backing file and stays there.  Changes to backing files are only
//! queued here; see `data_queue`.

use super::data_queue::Unshared;
use super::effects::{Change, Reply};
use super::error::OpResult;
use super::execution::Execution;
use super::extent::{self, Allocation, Freed};
use super::file_limit::checksum_files;
use super::inode::{self, Contents, Inode};
use super::op::WriteAt;
use super::payload::Payload;
use super::snapshot::Overwrite;
use crate::meta::{MetaError, MetaResult};
use common::fs::{
    BLOCK, FILE_MAX, FsError, INLINE_MAX, InodeNo, KillPriv, S_IFDIR, S_IFREG, TreeNo,
};
use common::mask::ByteMask;
use std::ops::Range;

/// Fails unless the inode is a regular file.
pub(super) fn check_file(inode: &Inode) -> Result<(), FsError> {
    match inode.kind() {
        S_IFREG => Ok(()),
        S_IFDIR => Err(FsError::IsDir),
        _ => Err(FsError::Invalid),
    }
}

impl Execution<'_, '_> {
    /// Applies a write, inline or to the backing file.  `kill_priv` clears set-ID bits.
    pub(super) fn write(
        &mut self,
        ino: InodeNo,
        at: &WriteAt,
        kill_priv: KillPriv,
        payload: &Payload,
    ) -> OpResult<Reply> {
        let mut inode = inode::load(self.tx, ino)?;
        check_file(&inode)?;
        let mut len = u64::from(payload.len);
        let (offset, mask) = match at {
            WriteAt::Offset(offset) => (*offset, None),
            WriteAt::End | WriteAt::EndAt(_) => (inode.size(), None),
            WriteAt::Masked(offset, mask) if mask.fits(len as usize) => {
                // The file may have been truncated since the mapping was changed.
                len = len.min(inode.size().saturating_sub(*offset));
                (*offset, Some(mask.slice(0..len as usize)))
            }
            WriteAt::Masked(..) => return Err(FsError::Invalid.into()),
        };
        let end = offset.checked_add(len);
        let end = end.filter(|e| *e <= FILE_MAX).ok_or(FsError::TooBig)?;
        if len > 0 {
            match &inode.contents {
                Contents::Inline(bytes) if end <= INLINE_MAX as u64 => {
                    let size = bytes.len().max(end as usize);
                    let bytes = self.resize_inline(&mut inode, size)?;
                    let new = payload.bytes().map_err(MetaError::Io)?;
                    let target = bytes.get_mut(offset as usize..end as usize);
                    match (target, mask) {
                        (Some(target), Some(mask)) => mask.copy(&new, target),
                        (Some(target), None) if target.len() == new.len() => {
                            target.copy_from_slice(&new);
                        }
                        _ => return Err(MetaError::Corrupt("payload").into()),
                    }
                }
                _ => self.write_backing(ino, &mut inode, offset..end, mask)?,
            }
            self.kill_priv(ino, &mut inode, kill_priv)?;
            if at.is_end() {
                // For writes other than appends, the kernel removes capabilities itself.
                self.drop_capability(ino, &mut inode)?;
            }
            inode.touch(self.time);
            self.put_inode(ino, &inode)?;
            self.file_changed(ino, &inode, Some(offset..end));
        }
        let attr = inode.attr(ino);
        Ok(Reply::Written { offset, attr })
    }

    /// Allocates blocks for a write of `offset..end`, grows the file, and queues the write to its
    /// backing file.  Even an overwrite can fail with ENOSPC, as a node's disk may copy on write.
    fn write_backing(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
        Range { start: offset, end }: Range<u64>,
        mask: Option<ByteMask>,
    ) -> OpResult<()> {
        let plan = self.plan_allocation(ino, inode, offset..end)?;
        let blocks = end.div_ceil(BLOCK) - offset / BLOCK;
        let limits = self.admit_write(blocks, offset < inode.size() && plan.blocks < blocks)?;
        let copies = self.plan_copies(ino, inode, Overwrite::Write(offset..end), plan.blocks)?;
        self.allocate(ino, inode, &plan, end)?;
        let file = self.make_copies(copies)?;
        self.count_write(&limits)?;
        if let Contents::Backing { size, .. } = &mut inode.contents {
            *size = end.max(*size);
        }
        self.data.write(&file, offset, mask);
        Ok(())
    }

    /// Sets the size, and returns the offset from which data changed.  The caller saves the inode.
    pub(super) fn resize(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
        size: u64,
    ) -> OpResult<Option<u64>> {
        check_file(inode)?;
        if size > FILE_MAX {
            return Err(FsError::TooBig.into());
        }
        let old = inode.size();
        if size == old {
            return Ok(None);
        }
        match &inode.contents {
            Contents::Inline(_) if size <= INLINE_MAX as u64 => {
                self.resize_inline(inode, size as usize)?;
            }
            _ => self.resize_backing(ino, inode, size)?,
        }
        inode.data_version += 1;
        Ok(Some(size.min(old)))
    }

    /// Resizes inline data, and returns it.  It is charged one block unless it is empty.
    pub(super) fn resize_inline<'i>(
        &mut self,
        inode: &'i mut Inode,
        size: usize,
    ) -> OpResult<&'i mut Vec<u8>> {
        debug_assert!(size <= INLINE_MAX, "too large to stay inline");
        let old = inode.contents_blocks();
        let new = u64::from(size > 0);
        self.check_quota(inode.tree, new.saturating_sub(old), 0)?;
        self.charge(inode.tree, new as i64 - old as i64, 0)?;
        self.sup.inline_blocks = self.decrement(self.sup.inline_blocks + new, old);
        match &mut inode.contents {
            Contents::Inline(bytes) => {
                bytes.resize(size, 0);
                Ok(bytes)
            }
            _ => Err(MetaError::Corrupt("inode").into()),
        }
    }

    /// Truncates or extends a file that has, or now needs, a backing file.  Growth adds a hole.
    fn resize_backing(&mut self, ino: InodeNo, inode: &mut Inode, new: u64) -> OpResult<()> {
        if new == 0 && self.leave_file_to_snapshots(ino, inode)? {
            return Ok(());
        }
        let plan = self.plan_allocation(ino, inode, 0..0)?;
        let copies = self.plan_copies(ino, inode, Overwrite::Clear(new..inode.size()), 0)?;
        self.allocate(ino, inode, &plan, new)?;
        let file = self.make_copies(copies)?;
        Ok(self.set_backing_size(&file, inode, new)?)
    }

    /// Resizes the backing file of `inode`, and frees the blocks beyond its new end.
    pub(super) fn set_backing_size(
        &mut self,
        file: &Unshared,
        inode: &mut Inode,
        new: u64,
    ) -> MetaResult<()> {
        if let Contents::Backing { size, blocks } = &mut inode.contents {
            if new < *size {
                let ino = file.number();
                let freed = self.free_beyond(ino, new)?;
                *blocks = self.blocks_left(ino, *blocks, &freed)?;
                self.release_blocks(inode.tree, &freed)?;
            }
            *size = new;
        }
        self.data.truncate(file, new);
        Ok(())
    }

    /// Plans to allocate the blocks of this byte range, and those for the file's inline data.
    pub(super) fn plan_allocation(
        &self,
        ino: InodeNo,
        inode: &Inode,
        bytes: Range<u64>,
    ) -> MetaResult<Allocation> {
        let mut plan = Allocation::new(inode.file(ino));
        if let Contents::Inline(inline) = &inode.contents {
            plan.add(self.tx, 0..inline.len() as u64)?;
        }
        plan.add(self.tx, bytes)?;
        Ok(plan)
    }

    /// Allocates the blocks of `plan` for a file that is to reach `end`, and moves inline data to a
    /// backing file.  Fails before any change if space or quota is lacking.
    pub(super) fn allocate(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
        plan: &Allocation,
        end: u64,
    ) -> OpResult<()> {
        // The plan includes the block of an inline file, which is already charged to the quota.
        let spills = matches!(inode.contents, Contents::Inline(_));
        let inline = if spills { inode.contents_blocks() } else { 0 };
        let more = plan.blocks.saturating_sub(inline);
        self.check_quota(inode.tree, more, 0)?;
        self.sup.check_blocks(plan.blocks)?;
        // The first extent takes the place of the inline data, so it needs no new space.
        let extents = plan.extents.saturating_sub(u64::from(spills));
        self.sup.check_extents(extents)?;
        let checksums = checksum_files(end).saturating_sub(checksum_files(inode.size()));
        self.check_files(u64::from(spills) + checksums)?;
        self.checksum_files += checksums as i64;
        self.charge(inode.tree, more as i64, 0)?;
        self.sup.used_blocks += plan.blocks;
        self.sup.extents += plan.extents;
        self.free_inline(inline);
        plan.save(self.tx);
        match &mut inode.contents {
            Contents::Inline(bytes) => {
                let contents = std::mem::take(bytes);
                inode.contents = Contents::Backing {
                    size: contents.len() as u64,
                    blocks: plan.blocks,
                };
                self.data.create(ino, contents);
                self.notify(Change::Spilled { ino });
            }
            Contents::Backing { blocks, .. } => *blocks += plan.blocks,
            _ => return Err(MetaError::Corrupt("inode").into()),
        }
        Ok(())
    }

    /// Subtracts freed blocks and extents from the superblock and from the quota of `tree`.
    pub(super) fn release_blocks(&mut self, tree: TreeNo, freed: &Freed) -> MetaResult<()> {
        self.sup.used_blocks = self.decrement(self.sup.used_blocks, freed.blocks);
        self.sup.extents = self.decrement(self.sup.extents, freed.extents);
        self.charge(tree, -(freed.blocks as i64), 0)
    }

    /// The block count of a file that had `blocks` before `freed`.  On underflow the count was
    /// wrong: it is then taken from the file's bitmaps, and a global recount is requested.
    pub(super) fn blocks_left(
        &mut self,
        ino: InodeNo,
        blocks: u64,
        freed: &Freed,
    ) -> MetaResult<u64> {
        if let Some(left) = blocks.checked_sub(freed.blocks) {
            return Ok(left);
        }
        self.miscounted = true;
        extent::count(self.tx, ino)
    }

    /// Subtracts from the count of blocks that are charged for data stored in the metadata.
    pub(super) fn free_inline(&mut self, blocks: u64) {
        self.sup.inline_blocks = self.decrement(self.sup.inline_blocks, blocks);
    }
}
