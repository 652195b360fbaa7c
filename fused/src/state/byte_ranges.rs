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

//! The parts of a file that an invalidation concerns.

use std::ops::Range;

/// With more ranges than this, the set becomes one range from its first byte to its last.
const RANGES_MAX: usize = 64;

/// Sorted ranges of bytes that are not empty, and neither overlap nor adjoin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByteRanges(Vec<Range<u64>>);

impl ByteRanges {
    pub fn of(ranges: impl IntoIterator<Item = Range<u64>>) -> ByteRanges {
        let mut set = ByteRanges::default();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }

    /// All bytes from `offset` on, or none.
    pub fn from_offset(offset: Option<u64>) -> ByteRanges {
        ByteRanges::of(offset.map(|from| from..u64::MAX))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        self.0.iter().cloned()
    }

    pub fn overlaps(&self, range: &Range<u64>) -> bool {
        self.0.iter().any(|own| overlap(own, range))
    }

    fn insert(&mut self, mut range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let is_full = self.0.len() >= RANGES_MAX;
        self.0.retain(|own| {
            let is_apart = !is_full && (own.end < range.start || range.end < own.start);
            if !is_apart {
                range = own.start.min(range.start)..own.end.max(range.end);
            }
            is_apart
        });
        let at = self.0.partition_point(|own| own.end < range.start);
        self.0.insert(at, range);
    }

    /// Adds `other`, and more if the set would be too large.
    pub fn add(&mut self, other: &ByteRanges) {
        other.iter().for_each(|range| self.insert(range));
    }

    pub fn remove(&mut self, cut: &Range<u64>) {
        let sides = self.iter().flat_map(|own| {
            let before = own.start..own.end.min(cut.start);
            [before, own.start.max(cut.end)..own.end]
        });
        self.0 = sides.filter(|side| !side.is_empty()).collect();
    }
}

pub fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_merged_cut_and_limited() {
        let mut set = ByteRanges::of([50..60, 0..10, 10..20, 5..5]);
        assert_eq!(Vec::from_iter(set.iter()), [0..20, 50..60]);
        set.remove(&(15..55));
        assert_eq!(Vec::from_iter(set.iter()), [0..15, 55..60]);
        assert!(set.overlaps(&(14..16)) && !set.overlaps(&(15..55)));
        let many = ByteRanges::of((0..=RANGES_MAX as u64).map(|n| 2 * n..2 * n + 1));
        assert_eq!(many, ByteRanges::of(Some(0..2 * RANGES_MAX as u64 + 1)));
    }
}
