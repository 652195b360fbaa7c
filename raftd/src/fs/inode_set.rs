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

//! Sets of inode numbers: the scope of a delegation, or the inodes that a request depends on.
//!
//! Inodes that are created together have consecutive numbers, so a set is a sorted list of
//! non-empty, non-adjacent ranges.  A malformed set from a peer gives wrong answers, but the same
//! ones on every node.

use common::fs::InodeNo;
use serde::{Deserialize, Serialize};
use std::ops::Range;

const ALL: Range<u64> = 0..u64::MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeSet(Vec<Range<u64>>);

impl InodeSet {
    /// All inodes, including future ones.
    pub fn all() -> InodeSet {
        InodeSet(vec![ALL])
    }

    pub fn of(inodes: impl IntoIterator<Item = InodeNo>) -> InodeSet {
        let mut scope = InodeSet::default();
        for InodeNo(ino) in inodes {
            scope.insert(ino..ino.saturating_add(1));
        }
        scope
    }

    pub fn inodes(&self) -> impl Iterator<Item = InodeNo> + '_ {
        self.0.iter().cloned().flatten().map(InodeNo)
    }

    pub fn into_ranges(self) -> Vec<Range<u64>> {
        self.0
    }

    pub fn contains(&self, ino: InodeNo) -> bool {
        self.0.iter().any(|range| range.contains(&ino.0))
    }

    pub fn is_all(&self) -> bool {
        self.0 == [ALL]
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of ranges, which determines the cost of storing and sending the set.
    pub fn ranges(&self) -> usize {
        self.0.len()
    }

    /// The first range that ends after `number`.
    fn first_after(&self, number: u64) -> Option<&Range<u64>> {
        self.0.iter().find(|range| range.end > number)
    }

    /// Whether every inode of `other` is in this set.
    pub fn covers(&self, other: &InodeSet) -> bool {
        other.0.iter().all(|range| {
            let own = self.first_after(range.start);
            own.is_some_and(|own| own.start <= range.start && range.end <= own.end)
        })
    }

    pub fn intersects(&self, other: &InodeSet) -> bool {
        other.0.iter().any(|range| {
            let own = self.first_after(range.start);
            own.is_some_and(|own| own.start < range.end)
        })
    }

    /// Adds a range, merged with those that it overlaps or adjoins.
    pub fn insert(&mut self, mut range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        self.0.retain(|own| {
            let is_disjoint = own.end < range.start || range.end < own.start;
            if !is_disjoint {
                range = own.start.min(range.start)..own.end.max(range.end);
            }
            is_disjoint
        });
        let before = self.0.iter().take_while(|own| own.end < range.start);
        self.0.insert(before.count(), range);
    }

    pub fn add(&mut self, other: &InodeSet) {
        other.0.iter().for_each(|range| self.insert(range.clone()));
    }

    /// Adds `other`, or all inodes if either set would have more ranges than `limit`.
    pub fn add_within(&mut self, other: &InodeSet, limit: usize) {
        if other.ranges() <= limit {
            self.add(other);
        }
        if self.ranges().max(other.ranges()) > limit {
            *self = InodeSet::all();
        }
    }

    /// Adds `other`.  If that gives more ranges than `limit`, the smallest gaps are filled.
    pub fn add_coarsely(&mut self, other: &InodeSet, limit: usize) {
        self.add(other);
        let excess = self.ranges().saturating_sub(limit);
        if excess > 0 {
            let pairs = self.0.iter().zip(self.0.iter().skip(1));
            let mut gaps = Vec::from_iter(pairs.map(|(before, after)| before.end..after.start));
            gaps.sort_by_key(|gap| gap.end.saturating_sub(gap.start));
            gaps.into_iter().take(excess).for_each(|it| self.insert(it));
        }
    }

    /// The number of inodes in `window`.
    pub fn count_within(&self, window: &Range<u64>) -> u64 {
        let overlap = |it: &Range<u64>| {
            let end = it.end.min(window.end);
            end.saturating_sub(it.start.max(window.start))
        };
        self.0.iter().map(overlap).fold(0, u64::saturating_add)
    }

    pub fn subtract(&mut self, other: &InodeSet) {
        for cut in other.0.iter().filter(|cut| !cut.is_empty()) {
            let sides = self.0.iter().flat_map(|own| {
                let before = own.start..own.end.min(cut.start);
                [before, own.start.max(cut.end)..own.end]
            });
            self.0 = sides.filter(|side| !side.is_empty()).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(bits: u8) -> InodeSet {
        let numbers = [5, 0, 7, 2, 1, 6, 4, 3].into_iter();
        InodeSet::of(numbers.filter(|n| bits >> n & 1 == 1).map(InodeNo))
    }

    #[test]
    fn set_operations_match_bit_operations() {
        for (a, b) in (0..=255).flat_map(|a| (0..=255).map(move |b| (a, b))) {
            assert_eq!(of(a).covers(&of(b)), a & b == b);
            assert_eq!(of(a).intersects(&of(b)), a & b != 0);
            let mut both = of(a);
            let mut rest = of(a);
            both.add(&of(b));
            rest.subtract(&of(b));
            assert_eq!((both, rest), (of(a | b), of(a & !b)));
        }
        assert!(of(0b0010_0011).inodes().eq([0, 1, 5].map(InodeNo)));
        assert!(InodeSet::all().covers(&of(255)) && !of(255).covers(&InodeSet::all()));
    }

    #[test]
    fn a_coarse_union_loses_nothing_and_fills_no_more_gaps_than_needed() {
        for (a, b) in (0..=255).flat_map(|a| (0..=255).map(move |b| (a, b))) {
            let exact = of(a | b);
            for limit in 1..=4 {
                let mut coarse = of(a);
                coarse.add_coarsely(&of(b), limit);
                assert!(coarse.covers(&exact));
                assert_eq!(coarse.ranges(), exact.ranges().min(limit));
                assert_eq!(coarse == exact, exact.ranges() <= limit);
            }
        }
    }

    #[test]
    fn a_coarse_union_fills_the_smallest_gaps() {
        let mut set = InodeSet::of([10, 100, 1000].map(InodeNo));
        set.add_coarsely(&InodeSet(vec![13..14, 95..96, 5000..u64::MAX]), 4);
        assert_eq!(set.0, [10..14, 95..101, 1000..1001, 5000..u64::MAX]);
        assert_eq!(set.count_within(&(12..97)), 4);
    }
}
