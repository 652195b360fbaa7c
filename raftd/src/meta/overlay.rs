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

//! The in-memory layers above LMDB.

use super::digest::DigestSum;
use super::schema::is_local;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::sync::Arc;

/// Estimated bytes of memory for an overlay entry, excluding its key and value.
pub(super) const ENTRY_COST: usize = 64;

/// Changes that are not in LMDB yet.  A value of None marks a deleted key.
#[derive(Default)]
pub(super) struct Overlay {
    pub map: BTreeMap<Key, Option<Vec<u8>>>,
    pub bytes: usize,
}

impl Overlay {
    pub fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        self.bytes += value.as_ref().map_or(0, Vec::len);
        match self.map.insert(Key::new(key), value) {
            Some(old) => self.bytes -= old.map_or(0, |old| old.len()),
            None => self.bytes += key.len() + ENTRY_COST,
        }
    }

    /// Removes `key` without leaving a tombstone.
    pub fn forget(&mut self, key: &[u8]) {
        if let Some(value) = self.map.remove(&Key::new(key)) {
            self.bytes -= key.len() + ENTRY_COST + value.map_or(0, |v| v.len());
        }
    }
}

/// The predicted changes of this node's operations that are acknowledged but not yet applied.
#[derive(Default)]
pub(super) struct SpeculativeOverlay {
    /// Each key's value, with the number of the last operation that changed it.
    pub map: BTreeMap<Key, (Option<Vec<u8>>, u64)>,
    /// The keys that each operation changed, in the order of the operations.
    changed: VecDeque<(u64, Key)>,
}

impl SpeculativeOverlay {
    pub fn set(&mut self, key: &[u8], value: Option<Vec<u8>>, number: u64) {
        debug_assert!(!is_local(key), "speculation writes only replicated records");
        let before = self.map.insert(Key::new(key), (value, number));
        if before.is_none_or(|(_, by)| by != number) {
            self.changed.push_back((number, Key::new(key)));
        }
    }

    /// Drops the keys whose last change was by operation `upto` or an earlier one.
    pub fn forget(&mut self, upto: u64) {
        let count = self.changed.iter().take_while(|(n, _)| *n <= upto).count();
        for (number, key) in self.changed.drain(..count) {
            if self.map.get(&key).is_some_and(|(_, last)| *last == number) {
                self.map.remove(&key);
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Layers {
    pub speculative: SpeculativeOverlay,
    pub active: Overlay,
    pub frozen: Option<Arc<Overlay>>,
    /// The state digest, without speculative changes.  None after replacing an unreadable record.
    pub sum: Option<DigestSum>,
}

/// The key type of the overlays.  Keys sort as byte strings.  Most are short, so their first 24
/// bytes are stored inline and compared as three integers, which avoids a heap access and a call of
/// memcmp(3) for each comparison.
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
    Long(Box<[u8]>),
}

impl Key {
    pub fn new(bytes: &[u8]) -> Key {
        let mut head = [[0; 8]; 3];
        let flat = head.as_flattened_mut();
        let len = bytes.len().min(flat.len());
        flat[..len].copy_from_slice(&bytes[..len]);
        let rest = match len == bytes.len() {
            true => Tail::Short(len),
            false => Tail::Long(bytes.into()),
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
