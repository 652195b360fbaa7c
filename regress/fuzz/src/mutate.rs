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

//! Random changes to the bytes, words and parts (lines, frames or records) of an input.

use crate::input::split;
use std::ops::Range;

const INPUT_MAX: usize = 32 << 10;

/// Byte order marks, line ends, quoting, and characters that a terminal acts on.
const TEXTS: &[&str] = &[
    "\u{feff}", "\r", "\r\n", "\\\n", "\"", "'", "\\\\", "\\\"", "#", "/..", ".", " ", "\u{e9}",
    "\u{202e}", "\u{85}",
];

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % n as u64) as usize
    }

    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }

    /// A number from 1 to 2 to the power of `bits`; small ones are more likely.
    fn length(&mut self, bits: usize) -> usize {
        let most = 1 << self.below(bits + 1);
        1 + self.below(most)
    }

    /// A number near a power of two.
    fn boundary(&mut self) -> u64 {
        let any = self.below(64);
        let bits = *self.pick(&[any, any, any % 16, 1, 8, 16, 32, 63, 64]);
        ((1u128 << bits) as u64).wrapping_add_signed(*self.pick(&[-2, -1, -1, 0, 1]))
    }
}

pub struct Mutator<'a> {
    separator: &'a [u8],
    /// The distinct parts and words of the samples.
    parts: Vec<&'a [u8]>,
    words: Vec<&'a [u8]>,
}

fn distinct<'a>(all: impl Iterator<Item = &'a [u8]>) -> Vec<&'a [u8]> {
    Vec::from_iter(std::collections::BTreeSet::from_iter(all))
}

/// The longest range around `at` whose bytes all pass `test`.
fn around(input: &[u8], at: usize, test: fn(&u8) -> bool) -> Range<usize> {
    let before = input[..at].iter().rev().take_while(|b| test(b)).count();
    at - before..at + input[at..].iter().take_while(|b| test(b)).count()
}

impl<'a> Mutator<'a> {
    pub fn new(samples: &'a [Vec<u8>], separator: &'a [u8]) -> Mutator<'a> {
        let parts = distinct(samples.iter().flat_map(|input| split(input, separator)));
        let words = distinct(
            parts
                .iter()
                .flat_map(|part| part.split(u8::is_ascii_whitespace)),
        );
        Mutator {
            separator,
            parts,
            words,
        }
    }

    pub fn mutate(&self, random: &mut Random, input: &mut Vec<u8>) {
        for _ in 0..random.length(3) {
            match random.below(4) {
                0 => *input = self.change_parts(random, input),
                _ => self.change_bytes(random, input),
            }
            input.truncate(INPUT_MAX);
        }
    }

    fn change_parts(&self, random: &mut Random, input: &[u8]) -> Vec<u8> {
        let mut parts = split(input, self.separator);
        let at = random.below(parts.len());
        let other = random.below(parts.len());
        match random.below(8) {
            0 => drop(parts.remove(at)),
            1 => parts.swap(at, other),
            2 => drop(parts.splice(at..at, vec![parts[at]; random.length(11)])),
            _ => parts.insert(at + 1, *random.pick(&self.parts)),
        }
        parts.join(self.separator)
    }

    fn change_bytes(&self, random: &mut Random, input: &mut Vec<u8>) {
        let len = input.len();
        let at = random.below(input.len() + 1);
        let span = |n: usize| at..len.min(at + n);
        let some = span(random.length(6));
        let byte = input.get(at).copied().unwrap_or(0);
        let number = random.boundary();
        let (range, new) = match random.below(12) {
            0 => (span(1), vec![byte ^ (1 << random.below(8))]),
            1 => (span(1), vec![byte.wrapping_add(*random.pick(&[1, 255]))]),
            2 => (span(1), vec![random.below(256) as u8]),
            3 => (span(0), some.map(|_| random.below(256) as u8).collect()),
            4 => (some, Vec::new()),
            5 => (span(0), input[some].repeat(random.length(9))),
            6 => {
                let width = 1 << random.below(4);
                (span(width), number.to_le_bytes()[..width].to_vec())
            }
            7 => {
                let varint = around(input, at, |b| *b >= 0x80);
                let new = postcard::to_vec(&number).expect("varint");
                (varint.start..len.min(varint.end + 1), new)
            }
            8 => {
                let digit = at + input[at..].iter().position(u8::is_ascii_digit).unwrap_or(0);
                (
                    around(input, digit, u8::is_ascii_digit),
                    number.to_string().into(),
                )
            }
            9 => (
                around(input, at, u8::is_ascii_graphic),
                random.pick(&self.words).to_vec(),
            ),
            10 => (span(0), random.pick(TEXTS).as_bytes().to_vec()),
            _ => {
                let part = random.pick(&self.parts);
                (at..len, part[random.below(part.len() + 1)..].to_vec())
            }
        };
        *input = [&input[..range.start], &new, &input[range.end..]].concat();
    }
}
