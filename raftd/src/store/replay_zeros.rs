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

//! Restores the zeros beside a replayed change, on FFS.
//!
//! A new block holds garbage after a power cut, unless it was synced (data/ffs.rs).  raftd can be
//! killed before that sync, and the power can fail before the next raftd has made up for it.  Holes
//! have no checksums that would reveal this.  So a replay zeroes the bytes that may share a disk
//! block with a change, and were zeros before it.  Later entries rewrite what they have put there.
//!
//! replay_checksums.rs covers the holes that the extent map counts as allocated, and checksum
//! files.

use crate::fs::extent::{self, EXTENT_BLOCKS};
use crate::fs::op::Command;
use crate::fs::{DataOp, file};
use crate::meta::{MetaResult, View};
use common::fs::BLOCK;
use std::ops::Range;

/// The largest block size of FFS.
pub const DISK_BLOCK: u64 = 64 << 10;

/// The holes that may share a disk block with a write, as byte ranges in order; on FFS they can
/// hold garbage after a power cut.  `v` is the state before the write.
pub fn holes_beside(v: &View<'_>, cmd: &Command) -> MetaResult<Vec<Range<u64>>> {
    let mut holes: Vec<Range<u64>> = Vec::new();
    let Some((ino, start)) = cmd.op.edit().write_offset() else {
        return Ok(holes);
    };
    let end = start.saturating_add(cmd.payload.len.into());
    let Some(limit) = end.checked_next_multiple_of(DISK_BLOCK) else {
        return Ok(holes);
    };
    // A masked write also keeps bytes within its range.
    let kept_until = cmd.op.mask().map_or(start, |_| end);
    let before = (start - start % DISK_BLOCK) / BLOCK..kept_until.div_ceil(BLOCK);
    let after = before.end.max(end / BLOCK)..limit / BLOCK;
    let ino = file::of(v, ino)?;
    for block in before.chain(after) {
        if extent::bitmap(v, ino, block / EXTENT_BLOCKS)?.has(block % EXTENT_BLOCKS) {
            continue;
        }
        match holes.last_mut().filter(|hole| hole.end == block * BLOCK) {
            Some(hole) => hole.end += BLOCK,
            None => holes.push(block * BLOCK..(block + 1) * BLOCK),
        }
    }
    Ok(holes)
}

/// For a replay on FFS, where a power cut can leave garbage in new blocks: if `ops` write `len`
/// bytes to or extend a backing file of `old_size` bytes, inserts operations that first zero its
/// `holes`, both ends of any gap behind its old end, and a new last block.
pub fn insert(ops: &mut Vec<DataOp>, mut holes: Vec<Range<u64>>, old_size: u64, len: u64) {
    let change = ops.iter().enumerate().find_map(|(i, op)| match *op {
        DataOp::Write { ino, offset, .. } => Some((i, ino, offset)),
        DataOp::Truncate { ino, size } => Some((i, ino, size)),
        _ => None,
    });
    // A spill replaces the whole file.
    let spills = ops.iter().any(|op| matches!(op, DataOp::Spill { .. }));
    let Some((i, ino, start)) = change.filter(|_| !spills) else {
        return;
    };
    // Only whole blocks: the old last block keeps its checksum, which reveals any garbage in it.
    let old_end = old_size.next_multiple_of(BLOCK);
    for hole in &mut holes {
        hole.end = hole.end.min(old_end);
    }
    if start > old_end {
        let end = start.next_multiple_of(BLOCK);
        let first = old_end..old_end.next_multiple_of(DISK_BLOCK).min(end);
        let last = first.end.max((start - 1) / DISK_BLOCK * DISK_BLOCK)..end;
        holes.extend([first, last]);
    }
    // Otherwise the block's checksum would cover garbage that a later gap makes part of the file.
    let end = start.saturating_add(len);
    if len > 0 && end > old_end {
        holes.push(end - end % BLOCK..end.next_multiple_of(BLOCK));
    }
    let zero = |hole: Range<u64>| DataOp::Zero {
        ino,
        offset: hole.start,
        len: hole.end - hole.start,
    };
    ops.splice(
        i..i,
        holes.into_iter().filter(|hole| !hole.is_empty()).map(zero),
    );
}
