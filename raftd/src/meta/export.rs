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

//! Reads all records as of one entry, over several calls, for a resync or the scrub.
//!
//! The scrub reads the last checkpoint.  A peer gets the applied state, which is that checkpoint
//! under a copy of the overlays: a new checkpoint could have to wait for sync(2).

use super::error::MetaResult;
use super::key::Key;
use super::lmdb::{Lmdb, ReadTxn};
use super::overlay::{Layers, Records};
use super::record::verified_value;
use super::schema::{DIGEST, LAST_APPLIED, MEMBERSHIP, is_local};
use crate::env::clock::Instant;
use crate::env::task::off_runtime;
use crate::util::Mutex;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// Local records that are exported too, because they describe the state, not the node.
const EXPORTED_LOCAL: [&[u8]; 3] = [LAST_APPLIED, MEMBERSHIP, DIGEST];

/// An export expires when it has not been read for `IDLE_MAX`, or when the file has both doubled
/// and grown by `GROWTH_PAGES` since the export began.
const IDLE_MAX: Duration = Duration::from_secs(10);
const GROWTH_PAGES: usize = 1 << 18;
/// The ID of the export through which the scrub reads this node's own records.
pub const SCRUB_EXPORT: u64 = 0;

/// A read transaction that is kept open on one checkpoint.
struct Export {
    id: u64,
    txn: ReadTxn,
    lmdb: Arc<Lmdb>,
    /// The changes since that checkpoint.
    changes: Records,
    used: Instant,
    /// Size of the file, in pages, when the export began.
    pages: usize,
}

impl Export {
    /// Whether a peer is still reading the export, so that no other may replace it.  The scrub's
    /// own export may be replaced, because the scrub runs again later.
    fn is_needed(&self) -> bool {
        self.id != SCRUB_EXPORT && !self.is_expired()
    }

    /// Whether the export is idle, or the file has grown too much since it began: LMDB reuses no
    /// page while its read transaction is open.
    fn is_expired(&self) -> bool {
        let grown = self
            .lmdb
            .env
            .info()
            .last_page_number
            .saturating_sub(self.pages);
        self.used.elapsed() >= IDLE_MAX || grown > GROWTH_PAGES.max(self.pages)
    }
}

/// Holds the export in progress; there is at most one.
#[derive(Default)]
pub(super) struct Exporter(Mutex<Option<Export>>);

impl Exporter {
    pub fn is_active(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Whether a peer is reading an export, which must then not be replaced or compacted away.
    pub fn is_needed(&self) -> bool {
        self.0.lock().as_ref().is_some_and(Export::is_needed)
    }

    pub fn end(&self) {
        *self.0.lock() = None;
    }

    pub fn end_if_expired(&self) {
        self.0.lock().take_if(|export| export.is_expired());
    }

    /// Opens export `id`: a fixed view of all records, for a peer or the scrub.  Returns false if a
    /// peer is still reading the previous one.  The caller holds the store's lock shared.
    pub fn begin(&self, lmdb: Arc<Lmdb>, layers: &Layers, id: u64) -> MetaResult<bool> {
        let mut export = self.0.lock();
        if export.as_ref().is_some_and(Export::is_needed) {
            return Ok(false);
        }
        *export = Some(Export {
            id,
            txn: lmdb.take_read()?,
            changes: match id {
                SCRUB_EXPORT => Records::new(),
                _ => layers.changes(),
            },
            used: Instant::now(),
            pages: lmdb.env.info().last_page_number,
            lmdb,
        });
        Ok(true)
    }

    /// Passes the records of export `id` from key `from` on to `take`, until that returns false.
    /// Omits node-local records, except for `EXPORTED_LOCAL`.  The export ends after its last
    /// record.  Returns false if it had already ended.
    pub fn read(
        &self,
        id: u64,
        from: &[u8],
        mut take: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> MetaResult<bool> {
        let mut slot = self.0.lock();
        let Some(export) = slot.as_mut().filter(|export| export.id == id) else {
            return Ok(false);
        };
        export.used = Instant::now();
        let lmdb = &export.lmdb;
        let is_exported = |key: &[u8]| !is_local(key) || EXPORTED_LOCAL.contains(&key);
        let mut is_full = |key: &[u8], value: Option<&[u8]>| {
            value.is_some_and(|value| is_exported(key) && !take(key, value))
        };
        // Skip the block checksums, which sort before `DIGEST` and are not exported.
        let first = from.max(DIGEST);
        let bounds = (Bound::Included(first), Bound::Unbounded);
        let mut changes = export.changes.range(Key::new(first)..).peekable();
        for record in lmdb.db.range(&export.txn, &bounds)? {
            let (key, stored) = record.map_err(|e| lmdb.report_damage(from, Some(e)))?;
            // Merge in the in-memory changes up to this key.  A change of the key itself hides it.
            let mut is_hidden = false;
            while let Some((changed, value)) = changes.next_if(|(k, _)| k.as_slice() <= key) {
                is_hidden = changed.as_slice() == key;
                if is_full(changed, value.as_deref()) {
                    return Ok(true);
                }
            }
            if !is_hidden {
                let value =
                    verified_value(key, stored).ok_or_else(|| lmdb.report_damage(key, None))?;
                if is_full(key, Some(value)) {
                    return Ok(true);
                }
            }
        }
        if changes.any(|(key, value)| is_full(key, value.as_deref())) {
            return Ok(true);
        }
        // Ending a transaction writes to the mapped lock file, which may block.
        off_runtime(|| *slot = None);
        Ok(true)
    }
}
