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

//! Reading ahead for a kernel that does not, and that has no pages to keep
//! bytes in: a program that reads 2 KiB at a time is answered from what one
//! READ of 128 KiB has brought.  fused only; pure bookkeeping.
//!
//! ```text
//!   READ where the last one ended --> fill --> bytes --> READs answered
//!                                      |         |
//!              a change of the inode --+---------+--> dropped
//! ```

use std::ops::Range;
use std::sync::Arc;

/// Bytes that are read at once.
pub const READAHEAD_SIZE: u32 = 128 << 10;

/// Who reads so much at once gains nothing.
const SMALL_MAX: u32 = READAHEAD_SIZE / 2;

/// Most inodes that have bytes waiting: 8 MiB.
pub const READAHEAD_INODES_MAX: usize = 64;

/// Names a fill; what has changed since, it must not keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FillId(u64);

/// How a READ is answered.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadPlan {
    /// With these bytes.
    Hit(Arc<Vec<u8>>, Range<usize>),
    /// Read AHEAD bytes instead, answer with the first of them, and give them
    /// to `filled`.
    Fill(FillId),
    /// As it was asked.
    Bypass,
}

/// What was read of one inode.
#[derive(Default)]
pub struct Readahead {
    /// Where a sequential reader goes on.
    next: u64,
    /// Of the first byte.
    offset: u64,
    bytes: Option<Arc<Vec<u8>>>,
    /// The file ends behind them.
    at_eof: bool,
    generation: u64,
    filling: bool,
}

impl Readahead {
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

    fn find(&self, offset: u64, size: u32) -> Option<(Arc<Vec<u8>>, Range<usize>)> {
        let bytes = self.bytes.clone()?;
        let from = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let to = from.checked_add(size as usize)?;
        let len = bytes.len();
        let range = match to <= len {
            true => from..to,
            false if self.at_eof => from.min(len)..len,
            false => return None,
        };
        Some((bytes, range))
    }

    /// What a fill has read; fewer than AHEAD are the end of the file.  False
    /// if they are worth nothing by now.
    pub fn filled(&mut self, fill_id: FillId, offset: u64, bytes: &[u8]) -> bool {
        if fill_id != FillId(self.generation) {
            return false;
        }
        self.filling = false;
        self.offset = offset;
        self.bytes = Some(Arc::new(bytes.to_vec()));
        self.at_eof = bytes.len() < READAHEAD_SIZE as usize;
        true
    }

    /// The inode has changed, or a fill has failed.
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
        assert_eq!(
            readahead.plan(2048, 2048),
            ReadPlan::Bypass,
            "one fill at a time"
        );
        assert!(readahead.filled(fill_id, 0, &bytes));
        for at in (0..u64::from(READAHEAD_SIZE)).step_by(2048) {
            let from = at as usize;
            assert_eq!(have(readahead.plan(at, 2048)), bytes[from..from + 2048]);
        }
        // The next, and then the end.
        let at = u64::from(READAHEAD_SIZE);
        let fill_id = fill(readahead.plan(at, 2048));
        assert!(readahead.filled(fill_id, at, &[7; 3000]));
        assert_eq!(have(readahead.plan(at, 2048)), [7; 2048]);
        assert_eq!(have(readahead.plan(at + 2048, 2048)), [7; 952]);
        assert_eq!(have(readahead.plan(at + 3000, 2048)), [0; 0]);
        assert_eq!(have(readahead.plan(at + 9999, 1)), [0; 0]);
    }

    #[test]
    fn what_is_not_read_ahead() {
        let mut readahead = Readahead::default();
        assert_eq!(readahead.plan(0, READAHEAD_SIZE), ReadPlan::Bypass);
        assert_eq!(readahead.plan(500, 100), ReadPlan::Bypass);
        assert_eq!(readahead.plan(700, 100), ReadPlan::Bypass);
        fill(readahead.plan(800, 100));
        assert_eq!(readahead.plan(u64::MAX, 100), ReadPlan::Bypass);
    }

    #[test]
    fn nothing_survives_a_change() {
        let mut readahead = Readahead::default();
        let fill_id = fill(readahead.plan(0, 100));
        readahead.clear();
        assert!(!readahead.filled(fill_id, 0, b"old"));
        let fill_id = fill(readahead.plan(100, 100));
        assert!(readahead.filled(fill_id, 0, &[1; 500]));
        assert_eq!(have(readahead.plan(200, 100)), [1; 100]);
        readahead.clear();
        fill(readahead.plan(300, 100));
    }
}
