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

//! The key type of the overlays.  Keys sort as byte strings.  Most are short, so their first 24
//! bytes are stored inline and compared as three integers, which avoids a heap access and a call of
//! memcmp(3) for each comparison.

use std::cmp::Ordering;
use std::ops::Deref;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key {
    /// The first 24 bytes, padded with zeros.
    head: [[u8; 8]; 3],
    rest: Tail,
}

#[derive(Clone, PartialEq, Eq)]
enum Tail {
    /// The key fits in `head` and has this length.
    Short(usize),
    /// The entire key.
    Long(Box<[u8]>),
}

impl Key {
    pub fn new(bytes: &[u8]) -> Key {
        let mut head = [[0; 8]; 3];
        let flat = head.as_flattened_mut();
        let len = bytes.len().min(flat.len());
        flat[..len].copy_from_slice(&bytes[..len]);
        let rest = if len == bytes.len() {
            Tail::Short(len)
        } else {
            Tail::Long(bytes.into())
        };
        Key { head, rest }
    }

    pub fn as_slice(&self) -> &[u8] {
        match &self.rest {
            Tail::Short(len) => &self.head.as_flattened()[..*len],
            Tail::Long(bytes) => bytes,
        }
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        match self.head.iter().zip(&other.head).find(|(a, b)| a != b) {
            Some((a, b)) => u64::from_be_bytes(*a).cmp(&u64::from_be_bytes(*b)),
            None => self.as_slice().cmp(other.as_slice()),
        }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_order_matches_byte_order() {
        let mut all = vec![Vec::new()];
        for (len, most) in (0..27).flat_map(|len| [(len, 0), (len, 7)]) {
            all.extend([0, 7, 255].map(|last| [vec![most; len], vec![last]].concat()));
        }
        for a in &all {
            assert_eq!(Key::new(a).as_slice(), a);
            for b in &all {
                assert_eq!(Key::new(a).cmp(&Key::new(b)), a.cmp(b));
            }
        }
    }
}
