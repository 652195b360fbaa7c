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

use crate::meta::schema::{key, key2, EXTENT};
use crate::meta::{number, MetaError, MetaResult, View, WriteView};
use common::fs::{InodeNo, BLOCK};
use std::collections::BTreeMap;
use std::ops::Range;

/// Blocks in one extent.
pub const EXTENT_BLOCKS: u64 = 256;
pub const EXTENT_BYTES: u64 = EXTENT_BLOCKS * BLOCK;

/// The allocated blocks of one extent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Bitmap([u64; 4]);

impl Bitmap {
    fn decode(value: &[u8]) -> MetaResult<Bitmap> {
        if value.len() != 32 {
            return Err(MetaError::Corrupt("extent"));
        }
        let mut words = [0; 4];
        for (word, at) in words.iter_mut().zip([0, 8, 16, 24]) {
            *word = number(value, at)?;
        }
        Ok(Bitmap(words))
    }

    fn encode(self) -> Vec<u8> {
        self.0.iter().flat_map(|w| w.to_be_bytes()).collect()
    }

    fn count(self) -> u64 {
        self.0.iter().map(|w| u64::from(w.count_ones())).sum()
    }

    pub fn has(self, block: u64) -> bool {
        let word = self.0.get((block / 64) as usize);
        word.is_some_and(|word| word >> (block % 64) & 1 == 1)
    }

    /// The lowest allocated block.
    fn first(self) -> Option<u64> {
        let words = self.0.iter().zip([0, 64, 128, 192]);
        let mut set = words.filter(|(word, _)| **word != 0);
        set.next()
            .map(|(word, base)| base + u64::from(word.trailing_zeros()))
    }

    /// A bitmap with exactly this range of blocks set.
    fn from_range(blocks: Range<u64>) -> Bitmap {
        let mut words = [0; 4];
        for (word, first) in words.iter_mut().zip([0, 64, 128, 192]) {
            let from = blocks.start.clamp(first, first + 64) - first;
            let to = blocks.end.clamp(first, first + 64) - first;
            let below = |n: u64| if n == 64 { u64::MAX } else { (1 << n) - 1 };
            *word = below(to) & !below(from);
        }
        Bitmap(words)
    }

    fn or(self, other: Bitmap) -> Bitmap {
        let [a, b, c, d] = self.0;
        let [e, f, g, h] = other.0;
        Bitmap([a | e, b | f, c | g, d | h])
    }

    fn without(self, other: Bitmap) -> Bitmap {
        let [a, b, c, d] = self.0;
        let [e, f, g, h] = other.0;
        Bitmap([a & !e, b & !f, c & !g, d & !h])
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
            let key = key2(EXTENT, self.ino.0, *extent);
            tx.replace(&key, old.as_deref(), new.encode());
        }
    }
}

/// The allocation bitmap of one extent (1 MiB) of a file; empty if it has no record.
fn bitmap(v: &View<'_>, ino: InodeNo, extent: u64) -> MetaResult<Bitmap> {
    match v.get(&key2(EXTENT, ino.0, extent))? {
        Some(value) => Bitmap::decode(value),
        None => Ok(Bitmap::default()),
    }
}

/// The result of `free`.
pub(super) struct Freed {
    pub blocks: u64,
    pub extents: u64,
    /// Number of extent records that were examined.
    pub visited: usize,
    /// Whether the entire range was freed.
    pub all: bool,
}

/// Clears a range of blocks in a file's allocation bitmaps, one record per extent of 1 MiB.  Stops
/// after `extents` records; `all` in the result tells whether it finished.
pub(super) fn free(
    tx: &mut WriteView<'_>,
    ino: InodeNo,
    blocks: Range<u64>,
    extents: usize,
) -> MetaResult<Freed> {
    let mut all = true;
    let mut touched = Vec::new();
    let from = key2(EXTENT, ino.0, blocks.start / EXTENT_BLOCKS);
    for item in tx.range(&from, &key(EXTENT, ino.0))? {
        let (key, value) = item?;
        let extent = number(key, 9)?;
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
        let key = key2(EXTENT, ino.0, extent);
        if new == Bitmap::default() {
            tx.delete(&key)?;
            freed.extents += 1;
        } else if new != old {
            tx.put(&key, new.encode());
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
    let extents = v.range(&key2(EXTENT, ino.0, from), &key(EXTENT, ino.0))?;
    let extent = |item: MetaResult<(&[u8], &[u8])>| {
        let (key, value) = item?;
        Ok((number(key, 9)?, Bitmap::decode(value)?))
    };
    extents.take(limit).map(extent).collect()
}

/// Decodes the key of an extent record into inode and extent number.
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

/// Finds the first allocated block at or after block `from`.  After `extents` bitmap records it
/// returns `Paused` with the block at which to resume.
pub fn find_data(
    v: &View<'_>,
    ino: InodeNo,
    from: u64,
    extents: usize,
) -> MetaResult<SearchResult> {
    let start = key2(EXTENT, ino.0, from / EXTENT_BLOCKS);
    let mut next = from;
    for (n, item) in v.range(&start, &key(EXTENT, ino.0))?.enumerate() {
        if n == extents {
            return Ok(SearchResult::Paused(next));
        }
        let (key, value) = item?;
        let base = number(key, 9)?.saturating_mul(EXTENT_BLOCKS);
        let after = from.saturating_sub(base).min(EXTENT_BLOCKS);
        let rest = Bitmap::decode(value)?.without(Bitmap::from_range(0..after));
        if let Some(bit) = rest.first() {
            return Ok(SearchResult::Found(base.saturating_add(bit)));
        }
        next = base.saturating_add(EXTENT_BLOCKS);
    }
    Ok(SearchResult::NotFound)
}

/// Finds the first unallocated block at or after block `from`; an extent without a bitmap record is
/// a hole.  After `extents` records it returns `Paused` with the block at which to resume.
pub fn find_hole(
    v: &View<'_>,
    ino: InodeNo,
    from: u64,
    extents: usize,
) -> MetaResult<SearchResult> {
    let start = key2(EXTENT, ino.0, from / EXTENT_BLOCKS);
    let mut next = from;
    for (n, item) in v.range(&start, &key(EXTENT, ino.0))?.enumerate() {
        if n == extents {
            return Ok(SearchResult::Paused(next));
        }
        let (key, value) = item?;
        let base = number(key, 9)?.saturating_mul(EXTENT_BLOCKS);
        if base > next {
            break;
        }
        let missing =
            Bitmap::from_range(next - base..EXTENT_BLOCKS).without(Bitmap::decode(value)?);
        if let Some(bit) = missing.first() {
            return Ok(SearchResult::Found(base.saturating_add(bit)));
        }
        next = base.saturating_add(EXTENT_BLOCKS);
    }
    Ok(SearchResult::Found(next))
}

/// Counts the allocated blocks of a file.
pub fn count(v: &View<'_>, ino: InodeNo) -> MetaResult<u64> {
    let mut blocks = 0;
    for item in v.range(&[], &key(EXTENT, ino.0))? {
        blocks += Bitmap::decode(item?.1)?.count();
    }
    Ok(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bitmap_of_a_block_range() {
        for (from, to) in [(0, 0), (0, 1), (63, 65), (0, 256), (255, 256), (10, 200)] {
            let from_range = Bitmap::from_range(from..to);
            assert_eq!(from_range.count(), to - from);
            let bits = from_range.0.iter().enumerate();
            let set: Vec<u64> = bits
                .flat_map(|(i, w)| {
                    (0..64)
                        .filter(move |b| w >> b & 1 == 1)
                        .map(move |b| i as u64 * 64 + b)
                })
                .collect();
            assert_eq!(set, (from..to).collect::<Vec<_>>());
            assert!((0..300).all(|block| from_range.has(block) == (from..to).contains(&block)));
            assert!(Bitmap::decode(&from_range.encode()).is_ok_and(|b| b == from_range));
        }
        assert!(Bitmap::decode(&[0; 31]).is_err());
    }
}
