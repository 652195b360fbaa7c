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
//! A replacement that only a handshake has shown is a claim, because a thief of the old key can sign
//! one too.  Claims are not stored.  They yield to a committed replacement, and to the node that
//! answers at the member's committed address.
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
pub struct ReplacedKeys(Mutex<State>);

struct State {
    /// The committed replacements, and those of this node's own key.
    certain: BTreeMap<[u8; 32], [u8; 32]>,
    /// Uncommitted replacements.  Claims that share an earlier key agree on its successor.
    claims: Vec<Claim>,
}

struct Claim {
    earlier: Vec<PublicKey>,
    key: PublicKey,
}

impl State {
    /// The latest successor of `key` by the replacements that are committed or this node's own;
    /// `key` itself if there is none.
    fn last_certain(&self, key: PublicKey) -> PublicKey {
        let line = successors(Some(key.0), |old| self.certain.get(old).copied());
        // The limit ends a cycle, which only a faulty peer can cause.
        let last = line.take(self.certain.len() + 1).last();
        last.map_or(key, PublicKey)
    }

    /// The key that has replaced `old` according to a peer's handshake, which is not committed yet.
    fn claimed_successor(&self, old: PublicKey) -> Option<PublicKey> {
        let claim = self.claims.iter().find(|c| c.earlier.contains(&old));
        claim.map(|claim| claim.key)
    }
}

impl ReplacedKeys {
    pub fn load(dir: &Path) -> ReplacedKeys {
        ReplacedKeys(Mutex::new(State {
            certain: checked::load(dir, NAME),
            claims: Vec::new(),
        }))
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let certain = self.0.lock().certain.clone();
        checked::save(dir, NAME, &certain)
    }

    /// Whether `key` was replaced, be it only according to a peer's handshake.
    pub fn contains(&self, key: PublicKey) -> bool {
        let state = self.0.lock();
        state.certain.contains_key(&key.0) || state.claimed_successor(key).is_some()
    }

    /// The latest successor of `key`, or `key` itself if it was not replaced.
    pub fn current(&self, key: PublicKey) -> PublicKey {
        let state = self.0.lock();
        let key = state.last_certain(key);
        state.claimed_successor(key).unwrap_or(key)
    }

    /// Records a committed replacement, or one of this node's key.  Returns whether it was unknown.
    pub fn insert(&self, old: PublicKey, new: PublicKey) -> bool {
        let mut state = self.0.lock();
        state.claims.retain(|claim| claim.earlier != [old]);
        state.certain.insert(old.0, new.0) != Some(new.0)
    }

    /// Notes, in memory only, that the member with the `pinned` key now uses `key`, if the
    /// signatures in `lineage` prove that.  A thief of the old key can sign too, so a key that
    /// conflicts with one learned earlier is ignored unless it `overrides`: the peer answered at
    /// the member's address.
    pub fn learn(&self, pinned: PublicKey, key: PublicKey, lineage: &Lineage, overrides: bool) {
        let first = self.0.lock().last_certain(pinned);
        let earlier = if key == first {
            Some(Vec::new())
        } else {
            lineage.verify(first, key)
        };
        let Some(earlier) = earlier else {
            return;
        };
        let is_in_line = |other: &PublicKey| *other == key || earlier.contains(other);
        let overlaps = |claim: &Claim| claim.earlier.iter().any(is_in_line);
        let is_rival = |claim: &Claim| overlaps(claim) && !is_in_line(&claim.key);
        let mut state = self.0.lock();
        let is_contested = !overrides && state.claims.iter().any(is_rival);
        if is_contested || state.certain.contains_key(&key.0) {
            return;
        }
        state
            .claims
            .retain(|claim| claim.key == key || !overlaps(claim));
        if key != first && state.claimed_successor(first).is_none() {
            state.claims.push(Claim { earlier, key });
        }
    }
}
