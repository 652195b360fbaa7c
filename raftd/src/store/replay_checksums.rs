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

//! Finds the garbage that replay_zeros.rs cannot overwrite, on FFS.
//!
//! - A new block of a checksum file can hold garbage too, which would make holes seem corrupt.  A
//!   replay clears the checksums of the holes that may share a disk block with those of a change.
//! - The extent map counts some holes as allocated, as after fallocate(2).  They have no checksum,
//!   but neither has data from before checksums, so they must not be zeroed.  If such a block
//!   beside a write is not all zeros, it is marked UNVERIFIED, and a peer decides.
//!
//! As always in a replay, later entries rewrite the checksums of the blocks that they change.

use super::Store;
use super::checksum::{SUM_LEN, in_record};
use super::replay_zeros::DISK_BLOCK;
use crate::env::file::is_unreadable;
use crate::fs::DataOp;
use crate::fs::extent::{self, Bitmap, EXTENT_BLOCKS};
use common::checksum::{UNKNOWN, UNVERIFIED, block_checksum};
use common::fs::{BLOCK, InodeNo};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

/// The number of checksums in a disk block of a checksum file.
const PER_DISK_BLOCK: u64 = DISK_BLOCK / SUM_LEN as u64;

/// The disk blocks of checksum files that this replay has cleaned.
#[derive(Default)]
pub(super) struct ReplayChecksums(BTreeSet<(InodeNo, u64)>);

impl ReplayChecksums {
    /// In a replay on FFS, deals with the garbage that a power cut may have left around a change:
    /// clears wrong checksums of holes, and marks doubtful blocks beside a write as UNVERIFIED.  To
    /// be called before `op`, with a payload of `len` bytes, changes a file of `old_size` bytes,
    /// and after the extent map has changed.
    pub fn prepare(
        &mut self,
        store: &Store,
        op: &DataOp,
        len: u64,
        old_size: u64,
    ) -> io::Result<()> {
        let (ino, bytes) = match *op {
            DataOp::Write { ino, .. } => (ino, op.changed_range(len).unwrap_or_default()),
            DataOp::Truncate { ino, size } if size > old_size => (ino, size..size),
            _ => return Ok(()),
        };
        let old_blocks = old_size.div_ceil(BLOCK);
        let first = bytes.start / BLOCK;
        let last = bytes.end.saturating_sub(1) / BLOCK;
        for block in [first.min(old_blocks), first, last] {
            let Some(part) = block
                .checked_sub(in_record(ino))
                .map(|n| n / PER_DISK_BLOCK)
            else {
                continue;
            };
            if !self.0.contains(&(ino, part)) {
                let from = in_record(ino) + part * PER_DISK_BLOCK;
                clear_holes(store, ino, from, old_blocks)?;
                self.0.insert((ino, part));
            }
        }
        if bytes.is_empty() {
            Ok(())
        } else {
            mark_beside(store, ino, &bytes, op.mask().is_some(), old_blocks)
        }
    }
}

/// Looks up the blocks of one file in the extent map, and keeps the last bitmap.
struct Allocation<'a> {
    store: &'a Store,
    ino: InodeNo,
    /// An extent and its bitmap, which is None if the record is damaged.
    last: Option<(u64, Option<Bitmap>)>,
}

impl Allocation<'_> {
    fn of(store: &Store, ino: InodeNo) -> Allocation<'_> {
        let last = None;
        Allocation { store, ino, last }
    }

    /// Whether `block` is allocated.  It counts as such if its record is damaged: that keeps its
    /// checksum, and does not stall an entry that does not need the record.
    fn has(&mut self, block: u64) -> io::Result<bool> {
        let number = block / EXTENT_BLOCKS;
        let bitmap = match self.last {
            Some((last, bitmap)) if last == number => bitmap,
            _ => match extent::bitmap(&self.store.meta.read(), self.ino, number) {
                Err(e) if e.is_damage() => None,
                read => Some(read.map_err(io::Error::other)?),
            },
        };
        self.last = Some((number, bitmap));
        Ok(bitmap.is_none_or(|bitmap| bitmap.has(block % EXTENT_BLOCKS)))
    }
}

/// Among PER_DISK_BLOCK blocks, clears the checksums that say that a hole is not zeros.  All blocks
/// from `old_blocks` on count as holes.
fn clear_holes(store: &Store, ino: InodeNo, from: u64, old_blocks: u64) -> io::Result<()> {
    let zeros = block_checksum(&[]);
    let mut wrong = Vec::new();
    let mut allocation = Allocation::of(store, ino);
    for (block, sum) in (from..).zip(store.checksums(ino, from, PER_DISK_BLOCK)?) {
        let is_data = sum > UNVERIFIED && sum != zeros;
        if is_data && (block >= old_blocks || !allocation.has(block)?) {
            wrong.push(block);
        }
    }
    for run in wrong.chunk_by(|a, b| a + 1 == *b) {
        if let (Some(first), Some(last)) = (run.first(), run.last()) {
            let table = store.checksum_table();
            table.clear_checksums(ino, *first, last + 1)?;
        }
    }
    Ok(())
}

/// Marks as UNVERIFIED, for a peer to check, the blocks beside a write of `bytes` that may hold
/// garbage after a power cut: they may share a disk block with its ends, have no checksum, and are
/// not all zeros outside of `bytes`.  If the write `is_masked`, the blocks within `bytes` count too.
fn mark_beside(
    store: &Store,
    ino: InodeNo,
    bytes: &Range<u64>,
    is_masked: bool,
    old_blocks: u64,
) -> io::Result<()> {
    let kept_until = if is_masked { bytes.end } else { bytes.start };
    let before = bytes.start - bytes.start % DISK_BLOCK..kept_until;
    let after = bytes.end..bytes.end.next_multiple_of(DISK_BLOCK);
    let mut allocation = Allocation::of(store, ino);
    for side in [before, after].into_iter().filter(|side| !side.is_empty()) {
        let blocks = side.start / BLOCK..side.end.div_ceil(BLOCK).min(old_blocks);
        let count = blocks.end.saturating_sub(blocks.start);
        let mut checksums = store.checksums(ino, blocks.start, count)?;
        checksums.resize(count as usize, UNKNOWN);
        for (block, sum) in blocks.zip(checksums) {
            let within = side.start.max(block * BLOCK)..side.end.min((block + 1) * BLOCK);
            if sum == UNKNOWN && allocation.has(block)? && has_data(store, ino, within)? {
                store.set_checksums(ino, block, &[UNVERIFIED])?;
                store.damage.report((ino, block / EXTENT_BLOCKS));
            }
        }
    }
    Ok(())
}

/// Whether a range of a backing file is not all zeros.  Apply handles unreadable data elsewhere.
fn has_data(store: &Store, ino: InodeNo, at: Range<u64>) -> io::Result<bool> {
    match store.data.read(ino, at.start, (at.end - at.start) as usize) {
        Err(e) if is_unreadable(&e) || e.kind() == io::ErrorKind::NotFound => Ok(false),
        read => Ok(read?.iter().any(|byte| *byte != 0)),
    }
}
