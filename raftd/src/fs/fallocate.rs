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

//! fallocate(2): preallocating, punching holes and zeroing.
//!
//! One entry handles at most `trim::STEP` extents of a long range, after checking that there can be
//! space for the entire range.  The proposer then submits the `rest`.  If raftd restarts meanwhile,
//! a preallocation starts again from its beginning.

use super::contents::check_file;
use super::data_queue::Unshared;
use super::effects::Reply;
use super::error::OpResult;
use super::execution::Execution;
use super::extent::{self, EXTENT_BYTES, SearchResult, find_data, find_hole};
use super::inode::{self, Contents, Inode};
use super::snapshot::Overwrite;
use super::trim;
use crate::meta::{MetaError, MetaResult};
use common::fs::{BLOCK, FILE_MAX, Fallocate, FallocateMode, FsError, INLINE_MAX, InodeNo};
use std::ops::Range;

/// Most ranges beyond the end of a file that one entry preallocates again.
const TAIL_RANGES_MAX: usize = 16;

/// Where one log entry stops, to keep apply short: at the end, or at the next multiple of 1 GiB.
fn end_of_entry(what: &Fallocate) -> u64 {
    let step = trim::STEP as u64 * EXTENT_BYTES;
    let end = what.offset.saturating_add(what.len);
    end.min((what.offset / step + 1).saturating_mul(step))
}

/// The part of the request that needs further log entries after the first, if any.
pub fn rest(what: &Fallocate) -> Option<Fallocate> {
    let offset = end_of_entry(what);
    let len = what.offset.saturating_add(what.len) - offset;
    (len > 0).then_some(Fallocate {
        offset,
        len,
        ..*what
    })
}

impl Execution<'_, '_> {
    /// Applies fallocate(2) to the part of the range that fits in one log entry; the proposer
    /// submits the `rest`.  Logs from before incremental trimming apply the entire range at once.
    /// If a part fails, the earlier parts remain in effect.
    pub(super) fn fallocate(&mut self, ino: InodeNo, what: &Fallocate) -> OpResult<Reply> {
        let mut inode = inode::load(self.tx, ino)?;
        check_file(&inode)?;
        if what.len == 0 || (what.how == FallocateMode::Punch && !what.keep_size) {
            return Err(FsError::Invalid.into());
        }
        let end = what.offset.checked_add(what.len);
        let end = end.filter(|e| *e <= FILE_MAX).ok_or(FsError::TooBig)?;
        let punch = what.how == FallocateMode::Punch;
        let stays_inline =
            matches!(inode.contents, Contents::Inline(_)) && (punch || end <= INLINE_MAX as u64);
        if !stays_inline && !punch {
            // Do not start if the entire range cannot possibly fit.
            let all = end.div_ceil(BLOCK) - what.offset / BLOCK;
            let least = all.saturating_sub(inode.contents_blocks());
            self.sup.check_blocks(least)?;
            self.check_quota(inode.tree, least, 0)?;
        }
        let end = if trim::is_enabled(self.tx)? {
            end_of_entry(what)
        } else {
            end
        };
        let bytes = what.offset..end;
        let old = inode.size();
        let size = if what.keep_size { old } else { old.max(end) };
        if stays_inline {
            let contents = self.resize_inline(&mut inode, size as usize)?;
            if what.how != FallocateMode::Reserve {
                let len = contents.len() as u64;
                let within = bytes.start.min(len) as usize..bytes.end.min(len) as usize;
                contents.get_mut(within).unwrap_or_default().fill(0);
            }
        } else if punch {
            self.punch(ino, &mut inode, &bytes)?;
        } else {
            self.reserve(ino, &mut inode, what.how, &bytes, size)?;
        }
        let changed = match what.how {
            FallocateMode::Reserve => (size != old).then_some(old..size),
            FallocateMode::Punch | FallocateMode::Zero => Some(what.offset.min(old)..bytes.end),
        };
        match changed {
            Some(_) => inode.touch(self.time),
            None => inode.ctime = self.time,
        }
        self.kill_priv(ino, &mut inode, what.kill_priv)?;
        self.put_inode(ino, &inode)?;
        self.file_changed(ino, &inode, changed);
        Ok(Reply::Attr(inode.attr(ino)))
    }

    /// Zeroes the range and frees the blocks that lie entirely within it.  A partial last block is
    /// freed too if the range reaches the end of the file.
    fn punch(&mut self, ino: InodeNo, inode: &mut Inode, bytes: &Range<u64>) -> OpResult<()> {
        let copies = self.plan_copies(ino, inode, Overwrite::Clear(bytes.clone()), 0)?;
        let file = self.make_copies(copies)?;
        let ino = file.number();
        let Contents::Backing { size, blocks } = &mut inode.contents else {
            return Err(MetaError::Corrupt("inode").into());
        };
        let last = if bytes.end >= *size {
            bytes.end.div_ceil(BLOCK)
        } else {
            bytes.end / BLOCK
        };
        let first = bytes.start.div_ceil(BLOCK);
        let tail = find_data(self.tx, ino, first.max(size.div_ceil(BLOCK)), trim::STEP)?;
        let freed = extent::free(self.tx, ino, first..last, usize::MAX)?;
        *blocks = self.blocks_left(ino, *blocks, &freed)?;
        self.release_blocks(inode.tree, &freed)?;
        self.data
            .zero(&file, bytes.start..bytes.end.max(last * BLOCK));
        if matches!(tail, SearchResult::Found(block) if block < last) {
            self.reallocate_tail(&file, *size, *blocks)?;
        }
        Ok(())
    }

    /// ext4 ignores a punch beyond the end of a file.  So this frees all disk space there, and
    /// preallocates the blocks that remain charged.  Does nothing if that is too much for one entry.
    fn reallocate_tail(&mut self, file: &Unshared, size: u64, blocks: u64) -> MetaResult<()> {
        let ino = file.number();
        let mut ranges = Vec::new();
        let mut from = size.div_ceil(BLOCK);
        while let SearchResult::Found(start) = find_data(self.tx, ino, from, trim::STEP)? {
            from = match find_hole(self.tx, ino, start, trim::STEP)? {
                SearchResult::Found(end) | SearchResult::Paused(end)
                    if ranges.len() < TAIL_RANGES_MAX =>
                {
                    end
                }
                _ => return Ok(()),
            };
            ranges.push(start * BLOCK..from * BLOCK);
        }
        self.data.truncate(file, size);
        for bytes in ranges {
            self.data.reserve(ino, bytes, blocks);
        }
        Ok(())
    }

    /// Allocates the blocks of the range, zeroes them if `how` says so, and grows the file to `new`
    /// bytes.  Blocks beyond that size must not be freed by the cleanup of an earlier truncate.
    fn reserve(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
        how: FallocateMode,
        bytes: &Range<u64>,
        new: u64,
    ) -> OpResult<()> {
        let plan = self.plan_allocation(ino, inode, bytes.clone())?;
        let cleared = match how {
            FallocateMode::Zero => bytes.clone(),
            _ => 0..0,
        };
        let copies = self.plan_copies(ino, inode, Overwrite::Clear(cleared), plan.blocks)?;
        self.allocate(ino, inode, &plan, new)?;
        let file = self.make_copies(copies)?;
        let ino = file.number();
        if bytes.end > new {
            self.cancel_trim(ino)?;
        }
        if how == FallocateMode::Zero {
            self.data.zero(&file, bytes.clone());
        }
        if let Contents::Backing { size, blocks } = &mut inode.contents {
            self.data.reserve(ino, bytes.clone(), *blocks);
            if new > *size {
                *size = new;
                self.data.truncate(&file, new);
            }
        }
        Ok(())
    }
}
