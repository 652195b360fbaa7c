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

//! A selection of bytes within a range of a file.  The writeback of a mapping carries one, so that
//! it stores only the bytes that were changed through the mapping.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The most bytes that a mask covers.  A log entry has no room for the mask of a full-sized write.
pub const MASKED_MAX: usize = 256 << 10;

const WORD: usize = u64::BITS as usize;

/// One bit for each of `len` bytes.  A position beyond `len`, or beyond the words that another
/// process has sent, is not selected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByteMask {
    len: u32,
    words: Vec<u64>,
}

impl ByteMask {
    /// A mask of `len` bytes that selects none.
    pub fn new(len: usize) -> ByteMask {
        ByteMask::from_words(len, vec![0; len.div_ceil(WORD)])
    }

    pub fn from_words(len: usize, words: Vec<u64>) -> ByteMask {
        let len = len as u32;
        ByteMask { len, words }
    }

    /// Selects the bytes of `new` that differ from `old`, as far as both reach.
    pub fn difference(new: &[u8], old: &[u8]) -> ByteMask {
        let word = |(new, old): (&[u8], &[u8])| {
            let pairs = new.iter().zip(old).enumerate();
            pairs.fold(0, |word, (bit, (a, b))| word | u64::from(a != b) << bit)
        };
        let words = new.chunks(WORD).zip(old.chunks(WORD)).map(word).collect();
        ByteMask::from_words(new.len().min(old.len()), words)
    }

    /// The number of bytes that it covers, whether they are selected or not.
    pub fn covered(&self) -> usize {
        self.len as usize
    }

    pub fn words(&self) -> &[u64] {
        &self.words
    }

    /// Whether this is a well-formed mask for `len` bytes.
    pub fn fits(&self, len: usize) -> bool {
        self.covered() == len && len <= MASKED_MAX && self.words.len() == len.div_ceil(WORD)
    }

    /// The first position from `at` on that is selected, or with `false` is not; `len` if none.
    fn find(&self, mut at: usize, is_selected: bool) -> usize {
        while at < self.covered() {
            let word = self.words.get(at / WORD).copied().unwrap_or(0);
            let rest = if is_selected { word } else { !word } >> (at % WORD);
            if rest != 0 {
                return self.covered().min(at + rest.trailing_zeros() as usize);
            }
            at += WORD - at % WORD;
        }
        self.covered()
    }

    /// The ranges of selected bytes, in order.
    pub fn runs(&self) -> impl Iterator<Item = Range<usize>> + '_ {
        let mut end = 0;
        std::iter::from_fn(move || {
            let start = self.find(end, true);
            end = self.find(start, false);
            (start < end).then_some(start..end)
        })
    }

    /// The range from the first selected byte to the last; None if there is none.
    pub fn span(&self) -> Option<Range<usize>> {
        self.runs().reduce(|first, last| first.start..last.end)
    }

    /// Whether all of `range` is selected.
    pub fn contains(&self, range: Range<usize>) -> bool {
        self.find(range.start, false) >= range.end
    }

    /// Selects the bytes in `range`, or with `false` deselects them.
    pub fn set(&mut self, range: Range<usize>, is_selected: bool) {
        let end = range.end.min(self.covered());
        let mut at = range.start;
        while at < end {
            let count = (WORD - at % WORD).min(end - at);
            let bits = u64::MAX >> (WORD - count) << (at % WORD);
            match self.words.get_mut(at / WORD) {
                Some(word) if is_selected => *word |= bits,
                Some(word) => *word &= !bits,
                None => return,
            }
            at += count;
        }
    }

    /// Like `set`, for a range of the file, if the mask begins at `offset`.
    pub fn set_in_file(&mut self, offset: u64, range: Range<u64>, is_selected: bool) {
        let within = |at: u64| at.saturating_sub(offset).min(self.len.into()) as usize;
        self.set(within(range.start)..within(range.end), is_selected);
    }

    /// The mask of only the bytes in `range`.
    pub fn slice(&self, range: Range<usize>) -> ByteMask {
        let mut part = ByteMask::new(range.len());
        let within = |at: usize| at.saturating_sub(range.start);
        for run in self.runs() {
            part.set(within(run.start)..within(run.end), true);
        }
        part
    }

    /// Copies the selected bytes of `from` to the same positions in `to`.
    pub fn copy(&self, from: &[u8], to: &mut [u8]) {
        for run in self.runs() {
            if let (Some(from), Some(to)) = (from.get(run.clone()), to.get_mut(run)) {
                to.copy_from_slice(from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bools(mask: &ByteMask) -> Vec<bool> {
        let mut all = vec![false; mask.covered()];
        mask.runs().for_each(|run| all[run].fill(true));
        all
    }

    #[test]
    fn random_changes_match_the_model() {
        let mut seed = 1_u64;
        let mut below = |limit: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1);
            (seed >> 33) as usize % limit
        };
        for _ in 0..300 {
            let len = 1 + below(300);
            let mut mask = ByteMask::new(len);
            let mut model = vec![false; len];
            for _ in 0..below(12) {
                let start = below(len);
                let end = start + below(150);
                let is_selected = below(3) > 0;
                mask.set_in_file(1000, 1000 + start as u64..1000 + end as u64, is_selected);
                model[start..end.min(len)].fill(is_selected);
            }
            assert!(mask.fits(len));
            assert_eq!(bools(&mask), model);
            let start = below(len);
            let part = start..start + 1 + below(len - start);
            assert_eq!(bools(&mask.slice(part.clone())), model[part.clone()]);
            assert_eq!(mask.contains(part.clone()), !model[part].contains(&false));
            let first = model.iter().position(|is| *is);
            let last = model.iter().rposition(|is| *is);
            assert_eq!(mask.span(), first.zip(last).map(|(a, b)| a..b + 1));

            let mut merged = vec![0; len];
            mask.copy(&vec![1; len], &mut merged);
            assert_eq!(ByteMask::difference(&merged, &vec![0; len]), mask);
        }
    }

    #[test]
    fn missing_words_select_nothing() {
        let mask = ByteMask::from_words(100, vec![u64::MAX]);
        assert!(!mask.fits(100));
        assert_eq!(mask.span(), Some(0..64));
        assert_eq!(ByteMask::from_words(3, vec![u64::MAX]).span(), Some(0..3));
    }
}
