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

//! The node keys that dfsctl rekey has replaced, each with a successor.
//!
//! A pin of a replaced key stands for its latest successor.  So an old key cannot return through a
//! replayed log or a peer that is behind.  The replicated state has the committed replacements too
//! (fs/rekey.rs), but is behind after a crash and incomplete during a resync.
//!
//! ```text
//! rekeyed: a map from old to new public keys (checked.rs)
//! ```

use super::checked;
use super::key::PublicKey;
use super::lineage::Lineage;
use crate::util::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::iter::successors;
use std::path::Path;

const NAME: &str = "rekeyed";

/// Only `load` and `save` use the disk, so a full or stalled one does not keep an old key valid.
pub struct ReplacedKeys(Mutex<BTreeMap<[u8; 32], [u8; 32]>>);

impl ReplacedKeys {
    pub fn load(dir: &Path) -> ReplacedKeys {
        ReplacedKeys(Mutex::new(checked::load(dir, NAME)))
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let all = self.0.lock().clone();
        checked::save(dir, NAME, &all)
    }

    pub fn contains(&self, key: PublicKey) -> bool {
        self.0.lock().contains_key(&key.0)
    }

    /// The latest successor of `key`, or `key` itself if it was not replaced.
    pub fn current(&self, key: PublicKey) -> PublicKey {
        let all = self.0.lock();
        let line = successors(Some(key.0), |old| all.get(old).copied());
        // The limit ends a cycle, which only a faulty peer can cause.
        line.take(all.len() + 1).last().map_or(key, PublicKey)
    }

    /// Displaces any other successor of `old`.  Returns whether that has changed anything.
    pub fn insert(&self, old: PublicKey, new: PublicKey) -> bool {
        self.0.lock().insert(old.0, new.0) != Some(new.0)
    }

    /// Records the replacements from the `trusted` key to `key`, if `lineage` proves them.  A
    /// replaced key cannot name a second successor.
    pub fn learn(&self, trusted: PublicKey, key: PublicKey, lineage: &Lineage) {
        let earlier = lineage.verify(self.current(trusted), key);
        let mut all = self.0.lock();
        for old in earlier.unwrap_or_default() {
            all.entry(old.0).or_insert(key.0);
        }
    }
}
