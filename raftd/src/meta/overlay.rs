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
use super::key::Key;
use super::schema::{DIGEST, LAST_APPLIED, is_local};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Estimated bytes of memory for an overlay entry, excluding its key and value.
pub(super) const ENTRY_COST: usize = 64;

/// A value of None marks a deleted key.
pub(super) type Records = BTreeMap<Key, Option<Vec<u8>>>;

/// Changes that are not in LMDB yet.
#[derive(Clone, Default)]
pub(super) struct Overlay {
    pub map: Records,
    pub bytes: usize,
}

impl Overlay {
    /// Stores a value or, with None, a tombstone that hides the key in the layers below.
    pub fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        self.bytes += value.as_ref().map_or(0, Vec::len);
        match self.map.insert(Key::new(key), value) {
            Some(old) => self.bytes -= old.map_or(0, |old| old.len()),
            None => self.bytes += key.len() + ENTRY_COST,
        }
    }

    /// Moves the changes with this key prefix to the overlay below.
    pub fn move_to(&mut self, below: &mut Overlay, prefix: &[u8]) {
        let from = Key::new(prefix);
        while let Some((key, value)) = self
            .map
            .range(&from..)
            .next()
            .filter(|(key, _)| key.starts_with(prefix))
        {
            below.set(key, value.clone());
            self.forget(&key.clone());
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
    /// Stores the value, or with None the deletion, that uncommitted operation `number` predicts.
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

impl Layers {
    /// Encodes the `DIGEST` record: the state digest, then the ID of the last applied entry.  None
    /// if no entry was applied since the last `freeze`, or the digest is unknown.
    pub fn digest_record(&self) -> Option<Vec<u8>> {
        let applied = self.active.map.get(&Key::new(LAST_APPLIED))?.as_ref()?;
        Some([&self.sum?.0.to_be_bytes()[..], applied].concat())
    }

    /// A copy of all that a checkpoint would write now.
    pub fn changes(&self) -> Records {
        let frozen = self.frozen.iter().flat_map(|frozen| &frozen.map);
        let mut all = Records::new();
        for (key, value) in frozen.chain(&self.active.map) {
            all.insert(Key::new(key), value.clone());
        }
        if let Some(digest) = self.digest_record() {
            all.insert(Key::new(DIGEST), Some(digest));
        }
        all
    }
}
