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

//! The digest of the tree: one number that nodes have in common as of the same
//! entry of the log, as long as their trees are the same.  Runs in raftd.
//!
//! It is the sum, modulo 2^64, of a number for each replicated record, which is made
//! of the record's checksums as meta.rs has them.  So it does not depend on the
//! order in which they came to be, and a change of one record costs as much as that
//! record, not the tree.  It tells of errors, not of lies: who can choose what
//! records say can make two trees that have the same.

use crate::util::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Entries of which the digest is remembered: a peer tells one of a second ago.
const HISTORY: usize = 16384;

/// Of some records, or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestSum(pub u64);

impl DigestSum {
    /// What a record with these checksums adds.  They must be mixed, or a change of
    /// two records could cancel out; this is the end of SplitMix64, which gives each
    /// number another one.
    pub fn of(sums: [u8; 8]) -> DigestSum {
        let mut z = u64::from_be_bytes(sums).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        DigestSum(z ^ (z >> 31))
    }

    pub fn with(self, more: DigestSum) -> DigestSum {
        DigestSum(self.0.wrapping_add(more.0))
    }

    pub fn without(self, less: DigestSum) -> DigestSum {
        DigestSum(self.0.wrapping_sub(less.0))
    }
}

/// The sum of all records as of that entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub index: u64,
    pub sum: DigestSum,
}

/// The digests of the last entries, without gaps.
#[derive(Default)]
pub struct DigestHistory(Mutex<VecDeque<Digest>>);

impl DigestHistory {
    /// That entry has been applied; None if it is not known what came of it.
    pub fn record(&self, index: u64, sum: Option<DigestSum>) {
        let mut digests = self.0.lock();
        let Some(sum) = sum else {
            return digests.clear();
        };
        if digests.len() == HISTORY {
            digests.pop_front();
        }
        digests.push_back(Digest { index, sum });
    }

    pub fn last(&self) -> Option<Digest> {
        self.0.lock().back().copied()
    }

    /// Whether the tree here was the same as of that entry, if that is known.
    pub fn matches(&self, other: Digest) -> Option<bool> {
        let digests = self.0.lock();
        let first = digests.front()?.index;
        let at = usize::try_from(other.index.checked_sub(first)?).ok()?;
        digests.get(at).map(|own| *own == other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_are_remembered() {
        let digests = DigestHistory::default();
        let digest = |index| Digest {
            index,
            sum: DigestSum(index * 7),
        };
        assert_eq!(digests.matches(digest(1)), None);
        for index in 5..=20_000 {
            digests.record(index, Some(DigestSum(index * 7)));
        }
        assert_eq!(digests.last(), Some(digest(20_000)));
        let first = 20_001 - HISTORY as u64;
        assert_eq!(digests.matches(digest(first - 1)), None);
        assert_eq!(digests.matches(digest(first)), Some(true));
        assert_eq!(digests.matches(digest(20_000)), Some(true));
        assert_eq!(digests.matches(digest(20_001)), None);
        let other = Digest {
            index: 20_000,
            sum: DigestSum(1),
        };
        assert_eq!(digests.matches(other), Some(false));
        digests.record(20_001, None);
        assert_eq!(digests.last(), None);
    }
}
