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

//! The pages of SQLite indexes whose writeback is pending or has failed.
//!
//! The kernel forgets a page that it could not write, and SQLite would go on with an older index.
//! But under the exclusive guard (sqlite.rs) no other mount uses the index, and the next one
//! rebuilds it.  So fused can keep such pages itself, until they are written or the index is closed.

use crate::state::saved::{Fact, Saved};
use common::fs::InodeNo;
use std::collections::BTreeMap;
use std::ops::Range;

/// The bytes in one fact of the saved state.  It divides the size of a page.
const PIECE: usize = 256;
/// The limit for a mount, in bytes.  An index has 32 KiB for each 4096 pages of its log.
const KEPT_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct Unwritten(BTreeMap<(InodeNo, u64), (Vec<u8>, Saved)>);

impl Unwritten {
    pub fn insert(&mut self, ino: InodeNo, offset: u64, bytes: &[u8]) {
        let saved = Fact::IndexBytes { ino, offset, bytes }.save();
        self.0.insert((ino, offset), (bytes.into(), saved));
    }

    /// Keeps the pages of a writeback, if they are within the limit.  `remove` older ones first.
    pub fn keep(&mut self, ino: InodeNo, offset: u64, pages: &[u8]) {
        if self.0.len() * PIECE + pages.len() <= KEPT_MAX {
            let pieces = (offset..).step_by(PIECE).zip(pages.chunks(PIECE));
            pieces.for_each(|(offset, bytes)| self.insert(ino, offset, bytes));
        }
    }

    pub fn has(&self, ino: InodeNo, offset: u64) -> bool {
        self.0.contains_key(&(ino, offset))
    }

    /// Removes the pieces that overlap `range`.
    pub fn remove(&mut self, ino: InodeNo, range: Range<u64>) {
        for (offset, _) in self.find(ino, range) {
            self.0.remove(&(ino, offset));
        }
    }

    /// The pieces that overlap `range`, each with its offset.
    pub fn find(&self, ino: InodeNo, range: Range<u64>) -> Vec<(u64, Vec<u8>)> {
        let start = range.start - range.start % PIECE as u64;
        let pieces = self.0.range((ino, start)..(ino, range.end.max(start)));
        pieces
            .map(|(key, piece)| (key.1, piece.0.clone()))
            .collect()
    }
}

/// `data`, which was read at `offset`, with `pieces` in place of its older bytes.
pub fn overlay(data: &[u8], offset: u64, pieces: &[(u64, Vec<u8>)]) -> Vec<u8> {
    let mut data = data.to_vec();
    for (at, bytes) in pieces {
        let old = data.iter_mut().skip(at.saturating_sub(offset) as usize);
        let new = bytes.iter().skip(offset.saturating_sub(*at) as usize);
        old.zip(new).for_each(|(old, new)| *old = *new);
    }
    data
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_at_any_offset_see_the_kept_bytes() {
        let (mut kept, ino) = (Unwritten::default(), InodeNo(2));
        kept.keep(ino, 4096, &[7; 4100]);
        kept.keep(InodeNo(3), 0, &vec![9; KEPT_MAX]);
        assert!(kept.has(ino, 4096) && !kept.has(InodeNo(3), 0));
        let read = |kept: &Unwritten, at| overlay(&[0; 4], at, &kept.find(ino, at..at + 4));
        assert_eq!(read(&kept, 4094), [0, 0, 7, 7]);
        assert_eq!(read(&kept, 8194), [7, 7, 0, 0]);
        kept.remove(ino, 4096..8192);
        assert_eq!(read(&kept, 8190), [0, 0, 7, 7]);
    }
}
