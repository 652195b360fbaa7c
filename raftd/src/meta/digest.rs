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

//! The state digest: a number that is equal on all nodes at the same applied index unless their
//! replicated records have diverged.
//!
//! It is the sum, modulo 2^64, of a hash of each replicated record's checksums.  It therefore does
//! not depend on the order of the changes, and is updated in constant time for each change.  It
//! detects accidents, not attacks: collisions are easy to construct.

use crate::util::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Number of entries whose digest is kept.  A peer's digest can be about a second old.
const HISTORY: usize = 16384;

/// The digest of a set of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestSum(pub u64);

impl DigestSum {
    /// The digest of one record with these checksums.  They are mixed with the SplitMix64
    /// finalizer, a bijection, so that changes to two records do not cancel out.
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

/// The state digest after the log entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub index: u64,
    pub sum: DigestSum,
}

/// The digests of the most recently applied entries, without gaps.
#[derive(Default)]
pub struct DigestHistory(Mutex<VecDeque<Digest>>);

impl DigestHistory {
    /// Records the digest after entry `index`.  An unknown digest clears the history.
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

    /// Whether this node had the same digest at `other.index`; None if that is not in the history.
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
    fn history_keeps_recent_digests() {
        let digests = DigestHistory::default();
        let with_sum = |index, sum| Digest { index, sum };
        let digest = |index| with_sum(index, DigestSum(index * 7));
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
        let other = with_sum(20_000, DigestSum(1));
        assert_eq!(digests.matches(other), Some(false));
        digests.record(20_001, None);
        assert_eq!(digests.last(), None);
    }
}
