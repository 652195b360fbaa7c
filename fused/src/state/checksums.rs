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

//! Verifies data from a backing file against the block checksums that raftd has sent.

use common::checksum::{self, UNKNOWN};
use common::fs::BLOCK;

/// A snapshot of the checksums of consecutive blocks.
pub struct Checksums {
    pub(super) first_block: u64,
    pub(super) values: Vec<u32>,
    /// The file size at the snapshot.  The backing file may hold uncommitted data beyond it.
    pub(super) size: u64,
    /// The data version at the snapshot, or 0 if fused had already been notified of it.
    pub version: u64,
    /// The inode has changed since, and may now be longer than the backing file.
    pub(super) is_stale: bool,
}

impl Checksums {
    /// The checksums of `count` blocks from block `first`, padded with `UNKNOWN` as for a hole.
    pub fn new(first: u64, count: u64, (size, mut checksums): (u64, Vec<u32>)) -> Checksums {
        checksums.resize(count as usize, UNKNOWN);
        Checksums {
            first_block: first,
            values: checksums,
            size,
            version: 0,
            is_stale: false,
        }
    }

    /// Cuts `bytes`, read at `offset`, off at the file size of the snapshot.
    pub fn clamp<'a>(&self, offset: u64, bytes: &'a [u8]) -> &'a [u8] {
        let len = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        bytes.get(..len).unwrap_or(bytes)
    }

    /// The checksums of `count` blocks from block `first`, or None if some are out of range.
    fn slice(&self, first: u64, count: u64) -> Option<&[u32]> {
        let skip = usize::try_from(first.checked_sub(self.first_block)?).ok()?;
        self.values.get(skip..skip.checked_add(count as usize)?)
    }

    /// Verifies `bytes`, the result of reading `wanted` bytes at the block-aligned `offset`.  The
    /// verdict is `Unknown` if these checksums cannot decide: the data extends past their file
    /// size, is short after the file has changed, or has a non-zero block without a checksum.
    pub fn verify(&self, offset: u64, bytes: &[u8], wanted: usize) -> Verdict {
        let count = wanted.div_ceil(BLOCK as usize) as u64;
        let Some(known) = self.slice(offset / BLOCK, count) else {
            return Verdict::Unknown;
        };
        let is_longer = !bytes.is_empty() && offset + bytes.len() as u64 > self.size;
        let is_short = self.is_stale && bytes.len() < wanted;
        let mut blocks = bytes.chunks(BLOCK as usize).zip(known);
        let is_unchecked =
            |(block, known): (&[u8], &u32)| *known == UNKNOWN && block.iter().any(|b| *b != 0);
        if !checksum::verify_blocks(bytes, known) {
            Verdict::Mismatch
        } else if is_longer || is_short || blocks.any(is_unchecked) {
            Verdict::Unknown
        } else {
            Verdict::Valid
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Valid,
    /// The data is corrupt or has changed since the snapshot.  Only raftd can tell which.
    Mismatch,
    /// The snapshot does not cover the data.
    Unknown,
}
