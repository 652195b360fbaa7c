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

//! Readahead for OpenBSD, whose kernel neither reads ahead nor caches FUSE data.  A small
//! sequential READ fills a buffer of 128 KiB, which serves later ones until the inode changes.

use std::ops::Range;
use std::sync::Arc;

pub const READAHEAD_SIZE: u32 = 128 << 10;
/// Larger reads gain nothing from readahead.
const SMALL_MAX: u32 = READAHEAD_SIZE / 2;
/// How many inodes may have a buffer: 8 MiB in all.
pub const READAHEAD_INODES_MAX: usize = 64;

/// Identifies a fill, so that its data can be discarded if the inode changes meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FillId(u64);

#[derive(Debug, PartialEq, Eq)]
pub enum ReadPlan {
    /// Reply with this range of the buffer.
    Hit(Arc<Vec<u8>>, Range<usize>),
    /// Read `READAHEAD_SIZE` bytes, reply with the first of them, and pass all to `finish_fill`.
    Fill(FillId),
    /// Read only what was asked for.
    Bypass,
}

#[derive(Default)]
pub struct Readahead {
    /// The offset at which a sequential reader continues.
    next: u64,
    /// The file offset of `bytes`.
    offset: u64,
    bytes: Option<Arc<Vec<u8>>>,
    /// The file ends after `bytes`.
    at_eof: bool,
    generation: u64,
    filling: bool,
}

impl Readahead {
    /// Decides how to serve a READ.  Only a small sequential one starts a fill, one at a time.
    pub fn plan(&mut self, offset: u64, size: u32) -> ReadPlan {
        let sequential = offset == self.next;
        self.next = offset.saturating_add(u64::from(size));
        if let Some((bytes, range)) = self.find(offset, size) {
            return ReadPlan::Hit(bytes, range);
        }
        if !sequential || self.filling || size > SMALL_MAX {
            return ReadPlan::Bypass;
        }
        self.filling = true;
        ReadPlan::Fill(FillId(self.generation))
    }

    /// The buffer and the range of it that serve a READ, if it has the data or reaches end of file.
    fn find(&self, offset: u64, size: u32) -> Option<(Arc<Vec<u8>>, Range<usize>)> {
        let bytes = self.bytes.clone()?;
        let from = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let to = from.checked_add(size as usize)?;
        let len = bytes.len();
        let range = if to <= len {
            from..to
        } else if self.at_eof {
            from.min(len)..len
        } else {
            return None;
        };
        Some((bytes, range))
    }

    /// Stores data that was read ahead.  Returns false instead if the fill was cancelled.
    pub fn finish_fill(&mut self, fill_id: FillId, offset: u64, bytes: &[u8]) -> bool {
        if fill_id != FillId(self.generation) {
            return false;
        }
        self.filling = false;
        self.offset = offset;
        self.bytes = Some(Arc::new(bytes.to_vec()));
        self.at_eof = bytes.len() < READAHEAD_SIZE as usize;
        true
    }

    /// Drops the buffer and cancels a running fill.
    pub fn clear(&mut self) {
        *self = Readahead {
            next: self.next,
            generation: self.generation + 1,
            ..Readahead::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn have(plan: ReadPlan) -> Vec<u8> {
        match plan {
            ReadPlan::Hit(bytes, range) => bytes[range].to_vec(),
            other => panic!("{other:?}"),
        }
    }

    fn fill(plan: ReadPlan) -> FillId {
        match plan {
            ReadPlan::Fill(fill_id) => fill_id,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn one_fill_for_many_reads() {
        let mut readahead = Readahead::default();
        let bytes: Vec<u8> = (0..READAHEAD_SIZE).map(|i| (i >> 8) as u8).collect();
        let fill_id = fill(readahead.plan(0, 2048));
        assert_eq!(readahead.plan(2048, 2048), ReadPlan::Bypass, "filling");
        assert!(readahead.finish_fill(fill_id, 0, &bytes));
        for at in (0..u64::from(READAHEAD_SIZE)).step_by(2048) {
            let from = at as usize;
            assert_eq!(have(readahead.plan(at, 2048)), bytes[from..from + 2048]);
        }
        // A second fill, which reaches the end of the file.
        let at = u64::from(READAHEAD_SIZE);
        let fill_id = fill(readahead.plan(at, 2048));
        assert!(readahead.finish_fill(fill_id, at, &[7; 3000]));
        assert_eq!(have(readahead.plan(at, 2048)), [7; 2048]);
        assert_eq!(have(readahead.plan(at + 2048, 2048)), [7; 952]);
        assert_eq!(have(readahead.plan(at + 3000, 2048)), [0; 0]);
        assert_eq!(have(readahead.plan(at + 9999, 1)), [0; 0]);
    }

    #[test]
    fn large_and_random_reads_bypass() {
        let mut readahead = Readahead::default();
        assert_eq!(readahead.plan(0, READAHEAD_SIZE), ReadPlan::Bypass);
        assert_eq!(readahead.plan(500, 100), ReadPlan::Bypass);
        assert_eq!(readahead.plan(700, 100), ReadPlan::Bypass);
        fill(readahead.plan(800, 100));
        assert_eq!(readahead.plan(u64::MAX, 100), ReadPlan::Bypass);
    }

    #[test]
    fn clear_discards_buffered_and_pending_data() {
        let mut readahead = Readahead::default();
        let fill_id = fill(readahead.plan(0, 100));
        readahead.clear();
        assert!(!readahead.finish_fill(fill_id, 0, b"old"));
        let fill_id = fill(readahead.plan(100, 100));
        assert!(readahead.finish_fill(fill_id, 0, &[1; 500]));
        assert_eq!(have(readahead.plan(200, 100)), [1; 100]);
        readahead.clear();
        fill(readahead.plan(300, 100));
    }
}
