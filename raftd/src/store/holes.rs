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

//! Measures the space that files are charged for, but that the disk has not allocated.
//!
//! FFS cannot preallocate, so fallocate(2) and the zeros of a resync leave holes.  The space to fill
//! them looks free, and must not be promised to other files.  The list of such files is in memory:
//! a start finds them again.
//!
//! FFS cannot punch either.  A punched block stays allocated without being charged, and so hides a
//! hole of the same file.  The checksums give an upper bound on such blocks.

use super::Store;
use crate::env::tuning::orders_allocation;
use crate::fs::DataOp;
use crate::fs::extent::{self, EXTENT_BLOCKS, SearchResult};
use crate::fs::file::{self, FileNo};
use crate::meta::MetaResult;
use crate::util::Mutex;
use common::checksum::{UNKNOWN, UNVERIFIED, block_checksum};
use common::fs::{BLOCK, InodeNo};
use std::collections::BTreeMap;

/// Inodes that are listed under one lock.
const PAGE: usize = 256;
/// The checksums of a file are read again once jobs have changed one in this many of its bytes.
const RECOUNT_SHARE: u64 = 64;

pub(super) type Holes = Mutex<BTreeMap<FileNo, FileHoles>>;

/// The state of a file after its last job, in bytes.
#[derive(Default)]
pub(super) struct FileHoles {
    missing: u64,
    /// An upper bound on the space that is allocated but not charged.
    punched: u64,
    /// The length of the jobs since `punched` was counted.
    changed: u64,
}

impl Store {
    /// Finds the files that had holes before the start.  Reads all inodes.
    pub fn find_holes(&self) -> MetaResult<()> {
        let mut next = (!orders_allocation()).then_some(InodeNo(0));
        while let Some(from) = next {
            let page = file::list(&self.meta.read(), from, PAGE)?;
            page.files
                .iter()
                .for_each(|(file, _)| self.measure_holes(*file, u64::MAX, u64::MAX));
            next = page.next;
        }
        Ok(())
    }

    /// The bytes that files are charged for, but that the disk has not allocated.  This may include
    /// some that queued jobs are about to allocate.
    pub fn holes(&self) -> u64 {
        self.holes.lock().values().map(|file| file.missing).sum()
    }

    /// Updates the count of a file's bytes that are charged but not allocated.  To be called after
    /// each job, with its payload's length, once it has updated the checksums.
    pub(super) fn update_holes(&self, op: &DataOp, len: u64, old_size: u64) {
        let (changed, punched) = match *op {
            DataOp::Reserve { ino, len, .. } => return self.measure_holes(ino, len, 0),
            DataOp::Zero { len, .. } if !orders_allocation() => (len, len),
            DataOp::Truncate { size, .. } => (old_size.saturating_sub(size), 0),
            _ => (len, 0),
        };
        if punched > 0 || self.holes.lock().contains_key(&op.ino()) {
            self.measure_holes(op.ino(), changed, punched);
        }
    }

    /// Recomputes how many bytes `file` is charged for that the disk has not allocated, after a job
    /// that has `changed` this many bytes and `punched` at most so many.  u64::MAX forces a full
    /// recount.
    fn measure_holes(&self, file: FileNo, changed: u64, punched: u64) {
        // Held throughout, so that a job's result is not overwritten by an older one.
        let mut holes = self.holes.lock();
        let mut it = holes.remove(&file).unwrap_or_default();
        // A corrupt record raises its own alarm.  Nothing writes to a copy, so its holes stay.
        let inode = file::get(&self.meta.read(), file).unwrap_or(None);
        let Some(inode) = inode.filter(|_| !file::is_copy(file)) else {
            return;
        };
        let charged = inode.contents_blocks().saturating_mul(BLOCK);
        // FFS keeps the end of a small file in a fragment, which is no hole.
        let allocated = self
            .data
            .allocated(file)
            .unwrap_or(charged)
            .next_multiple_of(BLOCK);
        it.punched = it.punched.saturating_add(punched).min(allocated);
        it.changed = it.changed.saturating_add(changed);
        if it.punched > 0 && it.changed > charged / RECOUNT_SHARE {
            let counted = self.count_punched(file, inode.size(), allocated);
            it.punched = counted.unwrap_or(0);
            it.changed = 0;
        }
        it.missing = charged.saturating_sub(allocated - it.punched);
        if it.missing > 0 || it.punched > 0 {
            holes.insert(file, it);
        }
    }

    /// An upper bound on the `allocated` bytes of a file that it is not charged for, because FFS
    /// cannot free a punched block.  Checksums show which blocks hold data.  None after a read
    /// error.
    fn count_punched(&self, file: FileNo, size: u64, allocated: u64) -> Option<u64> {
        let blocks = size.div_ceil(BLOCK);
        let zeros = block_checksum(&[]);
        let gap = extent::find_hole(&self.meta.read(), file, 0, usize::MAX).ok()?;
        if matches!(gap, SearchResult::Found(block) if block >= blocks) {
            return Some(0);
        }
        let extents = extent::extents(&self.meta.read(), file, 0, usize::MAX).ok()?;
        let mut uncharged = blocks;
        let mut data = 0;
        for (extent, bitmap) in extents {
            let first = extent * EXTENT_BLOCKS;
            let mut sums = self.checksums(file, first, EXTENT_BLOCKS).ok()?;
            let count = blocks.saturating_sub(first).min(EXTENT_BLOCKS);
            sums.resize(count as usize, UNKNOWN);
            for (_, sum) in (0..).zip(sums).filter(|(block, _)| bitmap.has(*block)) {
                uncharged -= 1;
                data += u64::from(sum > UNVERIFIED && sum != zeros);
            }
        }
        Some((uncharged * BLOCK).min(allocated.saturating_sub(data * BLOCK)))
    }
}
