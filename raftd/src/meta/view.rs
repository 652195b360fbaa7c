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

//! Consistent views that merge the overlays with LMDB: point reads, range scans and writes.

use super::digest::DigestSum;
use super::error::{MetaError, MetaResult, decode, encode, number};
use super::key::Key;
use super::lmdb::{Lmdb, ReadTxn};
use super::overlay::{Layers, Overlay, SpeculativeOverlay};
use super::record::{digest_of, is_key_intact, stored_digest, verified_value};
use super::schema::is_local;
use crate::util::{RwLockReadGuard, RwLockWriteGuard};
use heed::types::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::OnceCell;
use std::collections::btree_map;
use std::iter::Peekable;
use std::ops::{Bound, Deref};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(super) enum Guard<'m> {
    Shared(RwLockReadGuard<'m, Layers>),
    Exclusive(RwLockWriteGuard<'m, Layers>),
}

/// A consistent view of the store.  It holds the store's lock, and returns values without copying.
pub struct View<'m> {
    lmdb: Arc<Lmdb>,
    txn: OnceCell<ReadTxn>,
    guard: Guard<'m>,
    /// If set, reads include the speculative overlay, and writes go there under this number.
    speculative_op: Option<u64>,
}

impl<'m> View<'m> {
    pub(super) fn new(lmdb: Arc<Lmdb>, guard: Guard<'m>, speculative_op: Option<u64>) -> View<'m> {
        View {
            lmdb,
            txn: OnceCell::new(),
            guard,
            speculative_op,
        }
    }

    /// Returns the value from the newest layer that has the key.
    pub fn get(&self, key: &[u8]) -> MetaResult<Option<&[u8]>> {
        let layers = self.layers();
        let key = &Key::new(key);
        let speculative = self.speculative_op.map(|_| &layers.speculative.map);
        let in_memory = speculative
            .and_then(|map| Some(&map.get(key)?.0))
            .or_else(|| layers.active.map.get(key))
            .or_else(|| layers.frozen.as_ref()?.map.get(key));
        match in_memory {
            Some(value) => Ok(value.as_deref()),
            None => self.lmdb.find(self.txn()?, key),
        }
    }

    /// Reads and decodes a value.  `what` names it in the error if it is corrupt.
    pub fn load<T: DeserializeOwned>(
        &self,
        key: &[u8],
        what: &'static str,
    ) -> MetaResult<Option<T>> {
        self.get(key)?.map(|v| decode(v, what)).transpose()
    }

    /// Iterates in order over the records with this key prefix, starting at key `from`.  During a
    /// salvage, fails if any of them may have been lost.
    pub fn range(&self, from: &[u8], prefix: &[u8]) -> MetaResult<Scan<'_>> {
        let first = from.max(prefix);
        if self.lmdb.lost.intersects(first, prefix) {
            return Err(MetaError::lost(first));
        }
        if !first.is_empty() {
            // The first record of the range could be hiding there under a corrupt key.
            let before = self.lmdb.db.get_lower_than(self.txn()?, first);
            self.lmdb.verify_neighbor(first, before)?;
        }
        self.scan(from, prefix)
    }

    /// Like `range`, for keys of `prefix` and a number.  Yields `id(number)` and the decoded value.
    pub fn load_range<K, T: DeserializeOwned>(
        &self,
        from: &[u8],
        prefix: &[u8],
        id: fn(u64) -> K,
        what: &'static str,
    ) -> MetaResult<impl Iterator<Item = MetaResult<(K, T)>> + use<'_, 'm, K, T>> {
        let at = prefix.len();
        Ok(self.range(from, prefix)?.map(move |item| {
            let (key, value) = item?;
            Ok((id(number(key, at)?), decode(value, what)?))
        }))
    }

    /// The number that follows `prefix` in the first key of the `range`, if it has any.
    pub fn first_number(&self, from: &[u8], prefix: &[u8]) -> MetaResult<Option<u64>> {
        let first = self.range(from, prefix)?.next().transpose()?;
        first.map(|(key, _)| number(key, prefix.len())).transpose()
    }

    /// Iterates over the records with this prefix from key `from` on, merging the in-memory layers
    /// with LMDB.  Unlike in `range`, a corrupt key may hide the first records without an error.
    pub fn scan(&self, from: &[u8], prefix: &[u8]) -> MetaResult<Scan<'_>> {
        let from = from.max(prefix);
        let bounds = (Bound::Included(from), Bound::Unbounded);
        let layers = self.layers();
        let txn = self.txn()?;
        // LMDB rejects an empty key, even as a bound.
        let lmdb = if from.is_empty() {
            self.lmdb.db.range(txn, &(..))
        } else {
            self.lmdb.db.range(txn, &bounds)
        };
        let lmdb = LmdbScan {
            lmdb: &self.lmdb,
            from: from.to_vec(),
            records: lmdb.map_err(|e| self.lmdb.report_damage(from, Some(e)))?,
        };
        let from = &Key::new(from);
        let speculative = self.speculative_op.map(|_| &layers.speculative.map);
        let frozen = layers.frozen.as_ref();
        Ok(Scan {
            lmdb: &self.lmdb,
            speculative: speculative.map(|map| map.range(from..).peekable()),
            active: layers.active.map.range(from..).peekable(),
            frozen: frozen.map(|f| f.map.range(from..).peekable()),
            records: lmdb.peekable(),
            prefix: prefix.to_vec(),
        })
    }

    /// What the record `key` contributes to the state digest in the layers below the active overlay
    /// (the frozen one and LMDB); None if it is absent there.
    fn digest_below(&self, key: &[u8]) -> MetaResult<Option<DigestSum>> {
        let frozen = self.layers().frozen.as_ref();
        if let Some(value) = frozen.and_then(|f| f.map.get(&Key::new(key))) {
            return Ok(value.as_deref().map(|value| digest_of(key, Some(value))));
        }
        let stored = self.lmdb.find_unverified(self.txn()?, key)?;
        Ok(stored.map(|stored| stored_digest(key, stored)))
    }

    /// The state digest, a checksum of all replicated records; None if it is unknown.
    pub fn digest(&self) -> Option<DigestSum> {
        self.layers().sum
    }

    pub(super) fn layers(&self) -> &Layers {
        match &self.guard {
            Guard::Shared(layers) => layers,
            Guard::Exclusive(layers) => layers,
        }
    }

    /// The view's LMDB read transaction, which is taken on first use.
    pub(super) fn txn(&self) -> MetaResult<&ReadTxn> {
        if let Some(txn) = self.txn.get() {
            return Ok(txn);
        }
        let txn = self.lmdb.take_read()?;
        Ok(self.txn.get_or_init(|| txn))
    }
}

impl Drop for View<'_> {
    fn drop(&mut self) {
        if let Some(txn) = self.txn.take() {
            self.lmdb.return_read(txn);
        }
    }
}

pub struct WriteView<'m> {
    view: View<'m>,
    /// `Meta::bytes`, updated after each change.
    bytes: &'m AtomicUsize,
    undo: Option<Undo>,
}

/// What `WriteView::rollback` restores.
struct Undo {
    sum: Option<DigestSum>,
    /// Each changed key with its previous entry in the active overlay, oldest change first.
    entries: Vec<(Key, Option<Option<Vec<u8>>>)>,
}

impl<'m> Deref for WriteView<'m> {
    type Target = View<'m>;

    fn deref(&self) -> &View<'m> {
        &self.view
    }
}

impl<'m> WriteView<'m> {
    pub(super) fn new(
        lmdb: Arc<Lmdb>,
        bytes: &'m AtomicUsize,
        layers: RwLockWriteGuard<'m, Layers>,
        speculative_op: Option<u64>,
    ) -> WriteView<'m> {
        let view = View::new(lmdb, Guard::Exclusive(layers), speculative_op);
        WriteView {
            view,
            bytes,
            undo: None,
        }
    }

    /// Makes the following changes reversible.  Not for a speculative view.
    pub fn savepoint(&mut self) {
        debug_assert!(self.speculative_op.is_none());
        self.undo = Some(Undo {
            sum: self.digest(),
            entries: Vec::new(),
        });
    }

    /// Keeps the changes since `savepoint`.
    pub fn release_savepoint(&mut self) {
        self.undo = None;
    }

    /// Reverts the changes since `savepoint`.  The view's lock has kept them from other threads.
    pub fn rollback(&mut self) {
        let (Some(undo), Guard::Exclusive(layers)) = (self.undo.take(), &mut self.view.guard)
        else {
            return;
        };
        for (key, entry) in undo.entries.into_iter().rev() {
            match entry {
                Some(value) => layers.active.set(&key, value),
                None => layers.active.forget(&key),
            }
        }
        layers.sum = undo.sum;
        self.bytes.store(layers.active.bytes, Ordering::Relaxed);
    }

    pub(super) fn set_digest(&mut self, sum: DigestSum) {
        if let Guard::Exclusive(layers) = &mut self.view.guard {
            layers.sum = Some(sum);
        }
    }

    /// Stores a record in memory.  Updates the state digest, unless the view is speculative.
    pub fn put(&mut self, key: &[u8], value: Vec<u8>) {
        if let Some((speculative, number)) = self.speculative() {
            return speculative.set(key, Some(value), number);
        }
        let old = match self.layers().active.map.get(&Key::new(key)) {
            Some(value) => Some(digest_of(key, value.as_deref())),
            None if is_local(key) => Some(DigestSum::default()),
            None => self.digest_below(key).map(Option::unwrap_or_default).ok(),
        };
        let sums = old.map(|old| (old, digest_of(key, Some(&value))));
        self.change(key, sums, |active| active.set(key, Some(value)));
    }

    /// Like `put`, for a caller that has just read the `old` value.  It saves looking that value up
    /// again for the digest, which dominates the cost of writing many records.
    pub fn replace(&mut self, key: &[u8], old: Option<&[u8]>, value: Vec<u8>) {
        if let Some((speculative, number)) = self.speculative() {
            return speculative.set(key, Some(value), number);
        }
        let sums = (digest_of(key, old), digest_of(key, Some(&value)));
        self.change(key, Some(sums), |active| active.set(key, Some(value)));
    }

    /// Deletes a record.  One that exists only in the active overlay leaves no tombstone, so
    /// short-lived records (replies, temporary files) never reach the disk.
    pub fn delete(&mut self, key: &[u8]) -> MetaResult<()> {
        if let Some((speculative, number)) = self.speculative() {
            speculative.set(key, None, number);
            return Ok(());
        }
        let below = self.digest_below(key)?;
        let old = match self.layers().active.map.get(&Key::new(key)) {
            Some(value) => digest_of(key, value.as_deref()),
            None => below.unwrap_or_default(),
        };
        let sums = Some((old, DigestSum::default()));
        self.change(key, sums, |active| match below {
            Some(_) => active.set(key, None),
            None => active.forget(key),
        });
        Ok(())
    }

    /// Deletes all records with this key prefix.
    pub fn delete_prefix(&mut self, prefix: &[u8]) -> MetaResult<()> {
        let keys = self.range(&[], prefix)?.map(|item| Ok(item?.0.to_vec()));
        let keys: Vec<Vec<u8>> = keys.collect::<MetaResult<_>>()?;
        keys.iter().try_for_each(|key| self.delete(key))
    }

    /// If this view holds the predicted changes of an uncommitted operation: the overlay that
    /// receives them, and the operation's number.
    fn speculative(&mut self) -> Option<(&mut SpeculativeOverlay, u64)> {
        match (&mut self.view.guard, self.view.speculative_op) {
            (Guard::Exclusive(layers), Some(number)) => Some((&mut layers.speculative, number)),
            _ => None,
        }
    }

    pub fn save<T: Serialize>(
        &mut self,
        key: &[u8],
        value: &T,
        what: &'static str,
    ) -> MetaResult<()> {
        self.put(key, encode(value, what)?);
        Ok(())
    }

    /// Changes one record of the active overlay.  `sums` is its old and new digest contribution;
    /// None makes the state digest unknown.
    fn change(
        &mut self,
        key: &[u8],
        sums: Option<(DigestSum, DigestSum)>,
        change: impl FnOnce(&mut Overlay),
    ) {
        // Always matches: `WriteView::new` takes the exclusive guard.
        if let Guard::Exclusive(layers) = &mut self.view.guard {
            if let Some(undo) = &mut self.undo {
                let key = Key::new(key);
                let entry = layers.active.map.get(&key).cloned();
                undo.entries.push((key, entry));
            }
            let all = layers.sum.zip(sums);
            layers.sum = all.map(|(all, (old, new))| all.without(old).with(new));
            change(&mut layers.active);
            self.bytes.store(layers.active.bytes, Ordering::Relaxed);
        }
    }
}

/// A key and its value in the uppermost layer that has it; None if it is deleted.
type Merged<'v> = (&'v [u8], Option<&'v [u8]>);

type Layer<'v, T = Option<Vec<u8>>> = Peekable<btree_map::Range<'v, Key, T>>;

/// Iterates over LMDB's records, verifying their keys but not their values.
struct LmdbScan<'v> {
    lmdb: &'v Lmdb,
    from: Vec<u8>,
    records: heed::RoRange<'v, Bytes, Bytes>,
}

impl<'v> Iterator for LmdbScan<'v> {
    type Item = MetaResult<(&'v [u8], &'v [u8])>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.records.next()? {
            Ok((key, stored)) if is_key_intact(key, stored) => Ok((key, stored)),
            Ok((key, _)) => Err(self.lmdb.report_damage(key, None)),
            Err(e) => Err(self.lmdb.report_damage(&self.from, Some(e))),
        })
    }
}

/// Iterates over the records of all layers in key order.  Upper layers hide lower ones.
pub struct Scan<'v> {
    lmdb: &'v Lmdb,
    speculative: Option<Layer<'v, (Option<Vec<u8>>, u64)>>,
    active: Layer<'v>,
    frozen: Option<Layer<'v>>,
    records: Peekable<LmdbScan<'v>>,
    prefix: Vec<u8>,
}

impl<'v> Scan<'v> {
    /// Advances to the lowest key of any layer; None at the end of the range.  A value from LMDB is
    /// verified only if no overlay hides it.
    fn step(&mut self) -> MetaResult<Option<Merged<'v>>> {
        let lmdb = match self.records.next_if(Result::is_err) {
            Some(Err(e)) => return Err(e),
            _ => self.records.peek().and_then(|r| r.as_ref().ok()).copied(),
        };
        let active = self.active.peek().map(|(k, _)| k.as_slice());
        let frozen = self.frozen.as_mut().and_then(Peekable::peek);
        let frozen = frozen.map(|(k, _)| k.as_slice());
        let speculative = self.speculative.as_mut().and_then(Peekable::peek);
        let speculative = speculative.map(|(k, _)| k.as_slice());
        let layers = [speculative, active, frozen, lmdb.map(|(k, _)| k)];
        let Some(key) = layers.into_iter().flatten().min() else {
            return Ok(None);
        };
        if !key.starts_with(&self.prefix) {
            return Ok(None);
        }
        let stored = lmdb.filter(|(k, _)| *k == key).map(|(_, stored)| stored);
        if stored.is_some() {
            self.records.next();
        }
        let mut upper = None;
        if frozen == Some(key) {
            upper = self.frozen.as_mut().and_then(Iterator::next);
        }
        if active == Some(key) {
            upper = self.active.next();
        }
        let mut upper = upper.map(|(_, value)| value);
        if speculative == Some(key) {
            let next = self.speculative.as_mut().and_then(Iterator::next);
            upper = next.map(|(_, (value, _))| value);
        }
        let value = match (upper, stored) {
            (Some(value), _) => value.as_deref(),
            (None, Some(stored)) => match verified_value(key, stored) {
                None => return Err(self.lmdb.report_damage(key, None)),
                value => value,
            },
            (None, None) => None,
        };
        Ok(Some((key, value)))
    }
}

impl<'v> Iterator for Scan<'v> {
    type Item = MetaResult<(&'v [u8], &'v [u8])>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.step() {
                Err(e) => return Some(Err(e)),
                Ok(None) => return None,
                Ok(Some((key, Some(value)))) => return Some(Ok((key, value))),
                Ok(Some((_, None))) => {}
            }
        }
    }
}
