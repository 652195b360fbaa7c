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

//! Block allocation maps of backing files.  A file is divided into extents of 1 MiB, and each
//! extent with any allocated block has a bitmap record.  The maps serve space accounting and
//! SEEK_DATA and SEEK_HOLE; the local file system decides where the data is stored.

use crate::meta::schema::EXTENT;
use crate::meta::versioned::RawAccess;
use crate::meta::{MetaError, MetaResult, View, WriteView, number};
use common::fs::{BLOCK, InodeNo};
use std::array;
use std::collections::BTreeMap;
use std::ops::Range;

pub const EXTENT_BLOCKS: u64 = 256;
pub const EXTENT_BYTES: u64 = EXTENT_BLOCKS * BLOCK;

/// The raw access to the bitmaps.  A bitmap changes along with the data of its extent, and
/// `make_copies` saves both for the snapshots.
#[derive(Clone, Copy)]
struct WithData;

impl RawAccess for WithData {}

/// The allocated blocks of one extent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Bitmap([u64; 4]);

impl Bitmap {
    pub(super) fn decode(value: &[u8]) -> MetaResult<Bitmap> {
        let (&[a, b, c, d], []) = value.as_chunks() else {
            return Err(MetaError::Corrupt("extent"));
        };
        Ok(Bitmap([a, b, c, d].map(u64::from_be_bytes)))
    }

    pub(super) fn encode(self) -> Vec<u8> {
        self.0.iter().flat_map(|w| w.to_be_bytes()).collect()
    }

    /// The number of allocated blocks.
    pub(super) fn count(self) -> u64 {
        self.0.iter().map(|w| u64::from(w.count_ones())).sum()
    }

    /// Whether `block`, counted from the start of the extent, is allocated.
    pub fn has(self, block: u64) -> bool {
        let word = self.0.get((block / 64) as usize);
        word.is_some_and(|word| word >> (block % 64) & 1 == 1)
    }

    /// The lowest allocated block.
    fn first(self) -> Option<u64> {
        let mut words = self.0.into_iter().zip([0, 64, 128, 192]);
        let (word, base) = words.find(|(word, _)| *word != 0)?;
        Some(base + u64::from(word.trailing_zeros()))
    }

    /// A bitmap with exactly this range of blocks set.
    fn from_range(blocks: Range<u64>) -> Bitmap {
        Bitmap([0, 64, 128, 192].map(|first| {
            let from = blocks.start.clamp(first, first + 64) - first;
            let to = blocks.end.clamp(first, first + 64) - first;
            let below = |n: u64| if n == 64 { u64::MAX } else { (1 << n) - 1 };
            below(to) & !below(from)
        }))
    }

    /// Only the blocks that hold the first `len` bytes of the extent.
    pub(super) fn first_bytes(self, len: u64) -> Bitmap {
        self.without(Bitmap::from_range(len.div_ceil(BLOCK)..EXTENT_BLOCKS))
    }

    fn or(self, other: Bitmap) -> Bitmap {
        Bitmap(array::from_fn(|i| self.0[i] | other.0[i]))
    }

    fn without(self, other: Bitmap) -> Bitmap {
        Bitmap(array::from_fn(|i| self.0[i] & !other.0[i]))
    }
}

/// The blocks that an operation will allocate, computed before it changes anything.
pub(super) struct Allocation {
    ino: InodeNo,
    /// The stored and the new bitmap of each extent that changes.
    bitmaps: BTreeMap<u64, (Bitmap, Bitmap)>,
    /// Number of newly allocated blocks.
    pub blocks: u64,
    /// Number of new extent records.
    pub extents: u64,
}

impl Allocation {
    pub fn new(ino: InodeNo) -> Allocation {
        Allocation {
            ino,
            bitmaps: BTreeMap::new(),
            blocks: 0,
            extents: 0,
        }
    }

    /// Plans to allocate the blocks that cover this byte range, and counts those that are new.
    pub fn add(&mut self, v: &View<'_>, bytes: Range<u64>) -> MetaResult<()> {
        let blocks = bytes.start / BLOCK..bytes.end.div_ceil(BLOCK);
        if bytes.is_empty() {
            return Ok(());
        }
        for extent in blocks.start / EXTENT_BLOCKS..blocks.end.div_ceil(EXTENT_BLOCKS) {
            let base = extent * EXTENT_BLOCKS;
            let (stored, old) = match self.bitmaps.get(&extent) {
                Some(planned) => *planned,
                None => {
                    let stored = bitmap(v, self.ino, extent)?;
                    (stored, stored)
                }
            };
            let from = blocks.start.max(base) - base;
            let to = (blocks.end - base).min(EXTENT_BLOCKS);
            let new = old.or(Bitmap::from_range(from..to));
            if new != old {
                self.blocks += new.count() - old.count();
                self.extents += u64::from(old == Bitmap::default());
                self.bitmaps.insert(extent, (stored, new));
            }
        }
        Ok(())
    }

    /// Stores the new bitmaps.  The old values are passed along to save looking them up again.
    pub fn save(&self, tx: &mut WriteView<'_>) {
        for (extent, (stored, new)) in &self.bitmaps {
            debug_assert!(*new != Bitmap::default(), "an empty extent has no record");
            let old = (*stored != Bitmap::default()).then(|| stored.encode());
            let key = EXTENT.key2(self.ino.0, *extent);
            tx.replace(key.bytes(WithData), old.as_deref(), new.encode());
        }
    }
}

/// The allocation bitmap of one extent (1 MiB) of a file; empty if it has no record.
pub fn bitmap(v: &View<'_>, ino: InodeNo, extent: u64) -> MetaResult<Bitmap> {
    let value = EXTENT.key2(ino.0, extent).get(v)?;
    value.map_or(Ok(Bitmap::default()), Bitmap::decode)
}

/// Iterates over the extent records of a file, starting at extent number `from`.  The bitmaps are
/// not decoded, so that a malformed one beyond the caller's range is no error.
pub(super) fn records<'v>(
    v: &'v View<'_>,
    ino: InodeNo,
    from: u64,
) -> MetaResult<impl Iterator<Item = MetaResult<(u64, &'v [u8])>>> {
    let records = EXTENT.key(ino.0).range_from(v, &EXTENT.key2(ino.0, from))?;
    Ok(records.map(|item| {
        let (key, value) = item?;
        Ok((number(key, 9)?, value))
    }))
}

pub(super) struct Freed {
    pub blocks: u64,
    pub extents: u64,
    /// Number of extent records that were examined.
    pub visited: usize,
    /// Whether the entire range was freed.
    pub all: bool,
}

/// Clears a range of blocks in a file's allocation bitmaps.  Stops after `extents` records.
pub(super) fn free(
    tx: &mut WriteView<'_>,
    ino: InodeNo,
    blocks: Range<u64>,
    extents: usize,
) -> MetaResult<Freed> {
    let mut all = true;
    let mut touched = Vec::new();
    for item in records(tx, ino, blocks.start / EXTENT_BLOCKS)? {
        let (extent, value) = item?;
        if extent >= blocks.end.div_ceil(EXTENT_BLOCKS) {
            break;
        }
        if touched.len() == extents {
            all = false;
            break;
        }
        touched.push((extent, Bitmap::decode(value)?));
    }
    let mut freed = Freed {
        blocks: 0,
        extents: 0,
        visited: touched.len(),
        all,
    };
    for (extent, old) in touched {
        let base = extent * EXTENT_BLOCKS;
        let from = blocks.start.saturating_sub(base).min(EXTENT_BLOCKS);
        let to = blocks.end.saturating_sub(base).min(EXTENT_BLOCKS);
        let new = old.without(Bitmap::from_range(from..to.max(from)));
        freed.blocks += old.count() - new.count();
        let key = EXTENT.key2(ino.0, extent);
        if new == Bitmap::default() {
            tx.delete(key.bytes(WithData))?;
            freed.extents += 1;
        } else if new != old {
            tx.put(key.bytes(WithData), new.encode());
        }
    }
    Ok(freed)
}

/// Returns up to `limit` extent records of a file, starting at extent number `from`.
pub fn extents(
    v: &View<'_>,
    ino: InodeNo,
    from: u64,
    limit: usize,
) -> MetaResult<Vec<(u64, Bitmap)>> {
    let decode = |(extent, value)| Ok((extent, Bitmap::decode(value)?));
    let records = records(v, ino, from)?.take(limit);
    records.map(|item| item.and_then(decode)).collect()
}

/// Decodes the key of an extent record into the backing file and the extent number.
pub fn extent_at(key: &[u8]) -> MetaResult<(InodeNo, u64)> {
    Ok((InodeNo(number(key, 1)?), number(key, 9)?))
}

/// The result of a search for data or a hole, as a block number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchResult {
    Found(u64),
    /// The search has reached its limit, and should resume at this block.
    Paused(u64),
    NotFound,
}

/// Finds the first allocated block at or after block `from`, in at most `max` extent records.
pub fn find_data(v: &View<'_>, ino: InodeNo, from: u64, max: usize) -> MetaResult<SearchResult> {
    search(records(v, ino, from / EXTENT_BLOCKS)?, from, max, false)
}

/// Finds the first unallocated block at or after block `from`, in at most `max` extent records.
pub fn find_hole(v: &View<'_>, ino: InodeNo, from: u64, max: usize) -> MetaResult<SearchResult> {
    search(records(v, ino, from / EXTENT_BLOCKS)?, from, max, true)
}

/// Finds the first hole (`wants_hole`) or the first data at or after block `from`, in at most `max`
/// of `records`.  Those are extent numbers with bitmaps; an extent without a record is a hole.
pub(super) fn search<'v>(
    records: impl Iterator<Item = MetaResult<(u64, &'v [u8])>>,
    from: u64,
    max: usize,
    wants_hole: bool,
) -> MetaResult<SearchResult> {
    let mut next = from;
    for (n, item) in records.enumerate() {
        if n == max {
            return Ok(SearchResult::Paused(next));
        }
        let (extent, value) = item?;
        let base = extent.saturating_mul(EXTENT_BLOCKS);
        let skipped = from.saturating_sub(base).min(EXTENT_BLOCKS);
        let wanted = if !wants_hole {
            Bitmap::decode(value)?.without(Bitmap::from_range(0..skipped))
        } else if base > next {
            break;
        } else {
            Bitmap::from_range(skipped..EXTENT_BLOCKS).without(Bitmap::decode(value)?)
        };
        if let Some(bit) = wanted.first() {
            return Ok(SearchResult::Found(base.saturating_add(bit)));
        }
        next = base.saturating_add(EXTENT_BLOCKS);
    }
    if wants_hole {
        Ok(SearchResult::Found(next))
    } else {
        Ok(SearchResult::NotFound)
    }
}

/// Counts the allocated blocks of a backing file by reading all of its bitmaps.
pub fn count(v: &View<'_>, ino: InodeNo) -> MetaResult<u64> {
    let all = EXTENT.key(ino.0).range(v)?;
    all.map(|item| Ok(Bitmap::decode(item?.1)?.count())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bitmap_of_a_block_range() {
        for (from, to) in [(0, 0), (0, 1), (63, 65), (0, 256), (255, 256), (10, 200)] {
            let from_range = Bitmap::from_range(from..to);
            assert_eq!(from_range.count(), to - from);
            let is_set = |bit: &u64| from_range.0[*bit as usize / 64] >> (bit % 64) & 1 == 1;
            assert!((0..256).filter(is_set).eq(from..to));
            assert!((0..300).all(|block| from_range.has(block) == (from..to).contains(&block)));
            assert!(Bitmap::decode(&from_range.encode()).is_ok_and(|b| b == from_range));
        }
        assert!(Bitmap::decode(&[0; 31]).is_err());
    }
}
