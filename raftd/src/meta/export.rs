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

//! Reads all records of one checkpoint, over several calls, for a snapshot transfer or
//! the scrub.

use super::error::MetaError;
use super::lmdb::{Lmdb, ReadTxn};
use super::lock::off_runtime;
use super::record::verified_value;
use super::schema::{is_local, DIGEST, LAST_APPLIED, MEMBERSHIP};
use crate::env::clock::Instant;
use crate::util::Mutex;
use heed::{Env, WithoutTls};
use std::ops::Bound;
use std::time::Duration;

/// Of this node alone, and yet the same on each as of the same checkpoint.
const EXPORTED_LOCAL: [&[u8]; 3] = [LAST_APPLIED, MEMBERSHIP, DIGEST];

/// It is over when nobody has read it for so long, or when the file has grown by so
/// much, or twice as large.
const IDLE_MAX: Duration = Duration::from_secs(10);
const GROWTH_PAGES: usize = 1 << 18;
/// The number of the loan by which this node reads its own records.
pub const SCRUB_EXPORT: u64 = 0;

/// The records as of a checkpoint, for another node.
struct Export {
    id: u64,
    txn: ReadTxn,
    used: Instant,
    /// Of the file then.
    pages: usize,
}

impl Export {
    /// As long as it lives LMDB uses no page again.
    fn is_expired(&self, env: &Env<WithoutTls>) -> bool {
        let grown = env.info().last_page_number.saturating_sub(self.pages);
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

    pub fn end(&self) {
        *self.0.lock() = None;
    }

    pub fn end_if_expired(&self, lmdb: &Lmdb) {
        self.0.lock().take_if(|export| export.is_expired(&lmdb.env));
    }

    /// Implements `Meta::begin_export`.  The caller holds the lock shared.
    pub fn begin(&self, lmdb: &Lmdb, id: u64) -> Result<bool, MetaError> {
        let mut export = self.0.lock();
        // Who only looks whether all is right can do that later.
        let is_read = |export: &Export| export.id != SCRUB_EXPORT && !export.is_expired(&lmdb.env);
        if export.as_ref().is_some_and(is_read) {
            return Ok(false);
        }
        *export = Some(Export {
            id,
            txn: lmdb.take_read()?,
            used: Instant::now(),
            pages: lmdb.env.info().last_page_number,
        });
        Ok(true)
    }

    /// Implements `Meta::read_export`.
    pub fn read(
        &self,
        lmdb: &Lmdb,
        id: u64,
        from: &[u8],
        mut take: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, MetaError> {
        let mut slot = self.0.lock();
        let Some(export) = slot.as_mut().filter(|export| export.id == id) else {
            return Ok(false);
        };
        export.used = Instant::now();
        let is_exported = |key: &[u8]| !is_local(key) || EXPORTED_LOCAL.contains(&key);
        // The checksums of contents come first, and are not lent.
        let bounds = (Bound::Included(from.max(DIGEST)), Bound::Unbounded);
        let records = lmdb.db.range(&export.txn, &bounds)?;
        for record in records {
            let (key, stored) = record.map_err(|e| lmdb.damaged(from, Some(e)))?;
            let value = verified_value(key, stored).ok_or_else(|| lmdb.damaged(key, None))?;
            if is_exported(key) && !take(key, value) {
                return Ok(true);
            }
        }
        // Ending a transaction writes to the lock file too.
        off_runtime(|| *slot = None);
        Ok(true)
    }
}
