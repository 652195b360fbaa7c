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

//! The blocks and inodes that are in use on one disk.  Holes and directories take no blocks.

use super::image::{BLOCK, Ino};
use crate::intercept::{Outcome, Space};
use crate::report;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The size of a disk that no workload fills, in bytes.
pub const CAPACITY: usize = 64 << 30;

/// Block numbers within a file.
pub type Blocks = BTreeSet<usize>;

#[derive(Default)]
pub struct Allocator {
    /// None for a disk of `CAPACITY`.
    pub size: Option<Space>,
    /// The most bytes that raftd can use while another program fills the disk.
    limit: Option<u64>,
    /// The files and directories that have a name.
    inodes: BTreeMap<Ino, Blocks>,
    used_bytes: u64,
    /// The highest usage so far.
    peak: Space,
    /// Freed space that a power loss may put in use again.
    freed: Space,
}

impl Allocator {
    pub fn emptied(&self) -> Allocator {
        Allocator {
            size: self.size,
            limit: self.limit,
            ..Allocator::default()
        }
    }

    pub fn total(&self) -> Space {
        self.size.unwrap_or(Space {
            bytes: CAPACITY as u64,
            inodes: (CAPACITY / BLOCK) as u64,
        })
    }

    pub fn free(&self) -> Space {
        let Space { bytes, inodes } = self.total();
        Space {
            bytes: bytes
                .min(self.limit.unwrap_or(bytes))
                .saturating_sub(self.used_bytes),
            inodes: inodes.saturating_sub(self.inodes.len() as u64),
        }
    }

    pub fn set_free(&mut self, bytes: Option<u64>) {
        self.limit = bytes.map(|bytes| self.used_bytes + bytes);
    }

    pub fn blocks(&self, ino: Ino) -> Option<&Blocks> {
        self.inodes.get(&ino)
    }

    pub fn check_free_inode(&self) -> Outcome {
        if self.free().inodes == 0 {
            report::count("disk: no free inode");
            return Err(libc::ENOSPC);
        }
        Ok(0)
    }

    pub fn add(&mut self, ino: Ino, blocks: Blocks) {
        self.used_bytes += (blocks.len() * BLOCK) as u64;
        self.inodes.insert(ino, blocks);
    }

    /// Frees a file at once, even if it is open.
    pub fn remove(&mut self, ino: Ino) {
        self.deallocate(ino, 0..usize::MAX);
        self.freed.inodes += u64::from(self.inodes.remove(&ino).is_some());
    }

    /// Allocates all blocks that overlap `bytes`, or none.
    pub fn allocate(&mut self, ino: Ino, bytes: Range<usize>) -> Outcome {
        let free = self.free();
        let range = bytes.start / BLOCK..bytes.end.div_ceil(BLOCK);
        let Some(blocks) = self.inodes.get_mut(&ino).filter(|_| !bytes.is_empty()) else {
            return Ok(0);
        };
        let more = ((range.len() - blocks.range(range.clone()).count()) * BLOCK) as u64;
        if more > free.bytes {
            report::count("disk: no free block");
            return Err(libc::ENOSPC);
        }
        blocks.extend(range);
        self.used_bytes += more;
        Ok(0)
    }

    /// Frees the blocks that lie within `bytes`.
    pub fn deallocate(&mut self, ino: Ino, bytes: Range<usize>) {
        if let Some(blocks) = self.inodes.get_mut(&ino) {
            let before = blocks.len();
            let range = bytes.start.div_ceil(BLOCK)..bytes.end / BLOCK;
            blocks.retain(|block| !range.contains(block));
            let freed = ((before - blocks.len()) * BLOCK) as u64;
            self.used_bytes -= freed;
            self.freed.bytes += freed;
        }
    }

    /// Whether a small disk has reused freed space.  The caller must then make all removals and
    /// truncations durable, or a power loss could leave more in use than there ever was.
    pub fn take_reuse(&mut self) -> bool {
        let bytes = self.used_bytes;
        let inodes = self.inodes.len() as u64;
        let peak = &mut self.peak;
        peak.bytes = peak.bytes.max(bytes);
        peak.inodes = peak.inodes.max(inodes);
        let is_reused =
            bytes + self.freed.bytes > peak.bytes || inodes + self.freed.inodes > peak.inodes;
        if is_reused {
            self.freed = Space::default();
        }
        is_reused && self.size.is_some()
    }
}
