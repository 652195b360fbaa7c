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

//! The samples in the source tree, and the layout of inputs for binary formats.
//!
//! Such an input has no lengths or checksums, which few mutations would leave valid.  The target
//! adds them to each part, and then damages the result as the first part of the input says.

use common::conf::parse_hex;
use std::fs;
use std::path::{Path, PathBuf};

pub const SEPARATOR: &[u8] = b"\xfa\xf5";

pub struct Input<'a> {
    /// Its meaning depends on the target.
    pub mode: usize,
    /// The number of bytes that arrive at once.
    pub chunk: usize,
    /// Three bytes for each change: an offset, and the bits to flip there or 0 to truncate.
    damage: &'a [u8],
    pub parts: Vec<&'a [u8]>,
}

impl Input<'_> {
    pub fn decode(input: &[u8]) -> Input<'_> {
        let mut parts = split(input, SEPARATOR);
        let ([mode, chunk], damage) = parts
            .remove(0)
            .split_first_chunk()
            .unwrap_or((&[0; 2], &[]));
        Input {
            mode: usize::from(*mode),
            chunk: usize::from(*chunk) + 1,
            damage,
            parts,
        }
    }

    /// An intact and a damaged sample with these parts.
    pub fn samples(mode: u8, parts: &[Vec<u8>]) -> [Vec<u8>; 2] {
        let parts = parts.join(SEPARATOR);
        let [low, high, ..] = crc32c::crc32c(&parts).to_le_bytes();
        [&[mode, 6][..], &[mode, 6, low, high, 1]].map(|first| [first, &parts].join(SEPARATOR))
    }

    pub fn damage(&self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        for &[low, high, bits] in self.damage.as_chunks().0 {
            match usize::from(u16::from_le_bytes([low, high])).checked_rem(bytes.len()) {
                Some(at) if bits == 0 => bytes.truncate(at),
                Some(at) => bytes[at] ^= bits,
                None => break,
            }
        }
        bytes
    }
}

/// Returns at least one part.
pub fn split<'a>(input: &'a [u8], separator: &[u8]) -> Vec<&'a [u8]> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (at, byte) in input.iter().enumerate() {
        if *byte == separator[0] && at >= start && input[at..].starts_with(separator) {
            parts.push(&input[start..at]);
            start = at + separator.len();
        }
    }
    parts.push(&input[start..]);
    parts
}

pub fn source_path(name: &str) -> PathBuf {
    Path::new(&std::env::var_os("TOP").expect("TOP: the source tree")).join(name)
}

/// The encoded values of one type in a file of regress/golden.
pub fn golden(file: &str, name: &str) -> Vec<Vec<u8>> {
    let text = fs::read_to_string(source_path("regress/golden").join(file)).expect(file);
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    let lines = lines.filter(|(plan, _)| plan.split(' ').next() == Some(name));
    let values =
        lines.map(|(plan, value)| value.split(' ').next().and_then(parse_hex).expect(plan));
    let values = Vec::from_iter(values);
    assert!(!values.is_empty(), "{file}: no sample of {name}");
    values
}
