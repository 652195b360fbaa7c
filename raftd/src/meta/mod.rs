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

//! The metadata store: an ordered key-value map, kept as in-memory overlays above LMDB.
//!
//! Apply writes to the active overlay.  A checkpoint freezes that overlay and commits it to
//! LMDB while apply and readers continue, so no acknowledgement waits for LMDB.  Operations
//! that were acknowledged before their Raft commit write to the speculative overlay, which
//! only speculative views see and which never reaches the disk.  A read takes the first
//! layer from the left that has the key:
//!
//! ```text
//!   speculative       active  --freeze-->  frozen  --commit_frozen-->  LMDB
//! ```
//!
//! A reader holds the lock shared, and begins its LMDB transaction under it.  The frozen
//! overlay is dropped under the exclusive lock, after the commit.  A reader therefore sees
//! either the old LMDB under the frozen overlay or the new LMDB; both have the same contents.
//!
//! | Module | Job |
//! | --- | --- |
//! | `schema` | every key, and the type of its value |
//! | `versioned` | the keys of records that an operation must not write directly |
//! | `view` | reads, range scans and writes across the layers |
//! | `overlay`, `key`, `lock` | the in-memory layers, their key type and their lock |
//! | `lmdb`, `flush` | the database file, verified reads, durable commits |
//! | `record`, `digest` | checksums of one record; the digest of all records |
//! | `export` | reading all records, for a resync or the scrub |
//! | `compact` | replacing a mostly empty file by a smaller copy |
//! | `migrate` | conversion from format 1 |
//! | `pages` | reading a damaged file without LMDB, for salvage or after a crash |
//! | `error` | `MetaError`; encoding and decoding of values |

mod compact;
pub mod digest;
mod error;
mod export;
mod flush;
mod key;
mod lmdb;
mod lock;
pub mod migrate;
mod overlay;
pub mod pages;
mod record;
pub mod schema;
#[cfg(test)]
mod tests;
pub mod versioned;
mod view;

pub use compact::CompactionStep;
pub use error::{MetaError, MetaResult, decode, encode, number};
pub use export::SCRUB_EXPORT;
pub use lmdb::{MAP_PATH, MAP_SIZE};
pub use record::digest_of;
pub use schema::{BLOCK_CHECKSUMS, DIGEST, LAST_APPLIED, MEMBERSHIP};
pub use view::{View, WriteView};

use crate::env::task::off_runtime;
use crate::env::tuning::Tunable;
use crate::util::{Mutex, RwLock};
use common::{fatal, fatalx};
use compact::Compaction;
use digest::DigestSum;
use export::Exporter;
use flush::durably;
use heed::{MdbError, RwTxn};
use key::Key;
use lmdb::{GROWTH_STEP, Lmdb, decode_format, needs_write_map, preallocate_to, put};
use lock::FairLock;
use overlay::Layers;
use schema::{FORMAT, FORMAT_KEY};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use view::Guard;

/// Space for metadata, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapSpace {
    /// The pages of the file that hold records.
    pub stored: u64,
    /// The changes in memory.
    pub overlay: u64,
    /// The other pages of the file.
    pub free: u64,
    /// By how much the file may still grow.
    pub growth: u64,
}

impl MapSpace {
    /// The size of all records, in the file and in memory.
    pub fn used(&self) -> u64 {
        self.stored + self.overlay
    }
}

pub struct Meta {
    layers: FairLock<Layers>,
    /// Size of the active overlay, readable without the lock.
    bytes: AtomicUsize,
    export: Exporter,
    /// Replaced by a compaction, under the exclusive lock of `layers`.
    lmdb: RwLock<Arc<Lmdb>>,
    /// Locked during each commit of a checkpoint and each step of a compaction; before `layers`.
    compaction: Mutex<Compaction>,
    is_freeing: AtomicBool,
}

impl Meta {
    /// Opens or creates the store in `dir`.  The map grows up to `map_size`.
    pub fn open(dir: &Path, map_size: usize) -> MetaResult<Meta> {
        Meta::open_as(dir, map_size, needs_write_map())
    }

    /// Opens an existing store without changing its files.  Writes stay in memory.
    pub fn open_read_only(dir: &Path) -> MetaResult<Meta> {
        Meta::new(Lmdb::open_read_only(dir)?)
    }

    /// Like `open`.  With `write_map`, LMDB writes through its memory map, as OpenBSD requires.
    fn open_as(dir: &Path, map_size: usize, write_map: bool) -> MetaResult<Meta> {
        let lmdb = Lmdb::open(&dir.join(lmdb::FILE), map_size, write_map)?;
        compact::remove_copies(dir);
        Meta::new(lmdb)
    }

    /// The current database.  A reader must lock `layers` first.
    fn lmdb(&self) -> Arc<Lmdb> {
        self.lmdb.read().clone()
    }

    /// Checks the format of the database, and loads or recomputes its digest.
    fn new(lmdb: Lmdb) -> MetaResult<Meta> {
        let meta = Meta {
            layers: FairLock::default(),
            bytes: AtomicUsize::new(0),
            export: Exporter::default(),
            lmdb: RwLock::new(Arc::new(lmdb)),
            compaction: Mutex::default(),
            is_freeing: AtomicBool::new(false),
        };
        match decode_format(meta.get_checkpointed(FORMAT_KEY)?.as_deref())? {
            FORMAT => {}
            found => return Err(MetaError::Format { found }),
        }
        let saved = meta.saved_digest();
        let sum = saved.or_else(|| meta.lmdb().compute_digest().ok());
        meta.layers.exclusive().sum = sum;
        Ok(meta)
    }

    /// The digest that the last checkpoint saved, if it belongs to that checkpoint's last entry.
    fn saved_digest(&self) -> Option<DigestSum> {
        let saved = self.get_checkpointed(DIGEST).ok()??;
        let (sum, applied) = saved.split_first_chunk()?;
        let is_current = self.get_checkpointed(LAST_APPLIED).ok()?.as_deref() == Some(applied);
        is_current.then_some(DigestSum(u64::from_be_bytes(*sum)))
    }

    /// Runs `write` in one durable LMDB transaction.  If the map is full, grows it and retries.
    fn commit<T>(&self, write: impl Fn(&mut RwTxn<'_>) -> MetaResult<T>) -> MetaResult<T> {
        let lmdb = self.lmdb();
        loop {
            let mut txn = lmdb.env.write_txn()?;
            let done = write(&mut txn).and_then(|done| {
                durably(&lmdb.flush, || txn.commit())?;
                Ok(done)
            });
            match done {
                Err(MetaError::Lmdb(heed::Error::Mdb(MdbError::MapFull))) => self.grow()?,
                done => return done,
            }
        }
    }

    /// Writes the entries of an overlay to LMDB, in one transaction.
    fn commit_changes<'a>(
        &self,
        changes: impl Iterator<Item = (&'a Key, &'a Option<Vec<u8>>)> + Clone,
    ) -> MetaResult<()> {
        let lmdb = self.lmdb();
        self.commit(|txn| {
            for (key, value) in changes.clone() {
                // Check the neighbors first: next to a corrupt key, LMDB could insert the record at
                // the wrong place and leave the old one.
                let is_there = lmdb.find_unverified(txn, key)?.is_some();
                match value {
                    Some(value) => put(&lmdb.db, txn, key, value)?,
                    None if is_there => drop(lmdb.db.delete(txn, key)?),
                    None => {}
                }
            }
            Ok(())
        })
    }

    /// Enlarges the map, after allocating the new part on disk.  No LMDB transaction may be open.
    #[allow(unsafe_code)]
    fn grow(&self) -> MetaResult<()> {
        let size = self.lmdb().env.info().map_size;
        if size >= self.lmdb().map_size {
            return Err(MetaError::Full { map_size: size });
        }
        // An export's long read transaction keeps LMDB from reusing pages, and growing aborts it.
        // Double the map, so that the next export is likely to finish.
        let least = Tunable::MapGrowthBytes.or(GROWTH_STEP);
        let step = if self.export.is_active() {
            size.max(least)
        } else {
            least
        };
        let wanted = size.saturating_add(step).min(self.lmdb().map_size);
        let larger = preallocate_to(&self.lmdb().path, wanted)?;
        let _exclusive = self.layers.exclusive();
        self.lmdb().idle.lock().clear();
        // The peer that was reading the export starts again.
        self.export.end();
        // SAFETY: no transaction is open.  Read transactions are created and dropped under the
        // lock, or were just dropped above, and the only write transaction, this thread's, has
        // ended.  `verify_records` and `matches_digest` take no lock, but run only while a single
        // thread uses the database.  A compaction reads under `compaction`, which excludes commits.
        if let Err(e) = unsafe { self.lmdb().env.resize(larger) } {
            // The old map is gone, and readers are waiting for it.
            fatal!(e, "metadata");
        }
        Ok(())
    }

    /// Returns a consistent view of the applied state.  Apply waits while it exists, so keep it
    /// short-lived.  A thread must not take a second view: a writer that arrives between the two
    /// would deadlock with it.
    pub fn read(&self) -> View<'_> {
        let layers = self.layers.shared();
        View::new(self.lmdb(), Guard::Shared(layers), None)
    }

    /// Returns the exclusive view through which apply changes the state.
    pub fn write(&self) -> WriteView<'_> {
        let layers = self.layers.exclusive();
        WriteView::new(self.lmdb(), &self.bytes, layers, None)
    }

    /// Like `read`, but also shows this node's operations that are acknowledged but not applied.
    pub fn read_speculative(&self) -> View<'_> {
        let layers = self.layers.shared();
        View::new(self.lmdb(), Guard::Shared(layers), Some(0))
    }

    /// Returns an exclusive view for the predicted changes of an operation that is acknowledged
    /// before its commit.  They stay in memory.  `number` orders this node's such operations.
    pub fn speculate(&self, number: u64) -> WriteView<'_> {
        let layers = self.layers.exclusive();
        WriteView::new(self.lmdb(), &self.bytes, layers, Some(number))
    }

    /// Drops the predicted changes of the operations up to and including `number`: applied or lost.
    pub fn drop_speculative(&self, number: u64) {
        self.layers.exclusive().speculative.forget(number);
    }

    /// Measures the bytes that the records take on disk and in memory, and the room for more.
    pub fn space(&self) -> MetaResult<MapSpace> {
        let view = self.read();
        let layers = view.layers();
        let frozen = layers.frozen.as_ref().map_or(0, |f| f.bytes);
        let overlay = layers.active.bytes + frozen;
        let lmdb = self.lmdb();
        let stat = lmdb.db.stat(view.txn()?)?;
        let page = u64::from(stat.page_size);
        let pages = stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        let stored = page * pages as u64;
        let info = lmdb.env.info();
        let file = if lmdb.write_map {
            info.map_size as u64
        } else {
            page * (info.last_page_number as u64 + 1)
        };
        Ok(MapSpace {
            stored,
            overlay: overlay as u64,
            free: file.saturating_sub(stored),
            growth: (lmdb.map_size as u64).saturating_sub(file),
        })
    }

    /// Recomputes the state digest from all records, blocking readers and apply meanwhile.  The
    /// incremental digest does not notice records that have changed on disk.
    pub fn recompute_digest(&self) -> MetaResult<()> {
        let mut tx = self.write();
        let mut sum = DigestSum::default();
        for record in tx.range(b"", b"")? {
            match record {
                Ok((key, value)) => sum = sum.with(digest_of(key, Some(value))),
                // A record with a wrong checksum is left out.  It has raised its own alarm.
                Err(MetaError::Damaged { cause: None, .. }) => {}
                Err(e) => return Err(e),
            }
        }
        tx.set_digest(sum);
        Ok(())
    }

    /// For salvage: makes reading any of these keys an error, until the key is written.
    pub fn set_lost(&mut self, lost: pages::LostKeys) {
        self.export.end();
        match Arc::get_mut(&mut self.lmdb.write()) {
            Some(lmdb) => lmdb.lost = lost,
            None => fatalx!("metadata: database in use"),
        }
    }

    /// Size of the changes since the last `freeze`.
    pub fn overlay_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// First step of a checkpoint, called between two log entries: freezes the in-memory changes
    /// (the active overlay) with their state digest, so that later writes belong to the next
    /// checkpoint.  Returns false if the previous frozen overlay is not committed yet.
    pub fn freeze(&self) -> bool {
        let mut layers = self.layers.exclusive();
        if layers.frozen.is_some() {
            return false;
        }
        if let Some(saved) = layers.digest_record() {
            layers.active.set(DIGEST, Some(saved));
        }
        layers.frozen = Some(Arc::new(std::mem::take(&mut layers.active)));
        self.bytes.store(0, Ordering::Relaxed);
        true
    }

    /// Adds to the running checkpoint the changes that were made since `freeze` to the records with
    /// this key prefix.  Those must be node-local records, which the state digest does not cover.
    pub fn freeze_also(&self, prefix: &[u8]) {
        let layers = &mut *self.layers.exclusive();
        if let Some(frozen) = &mut layers.frozen {
            layers.active.move_to(Arc::make_mut(frozen), prefix);
            self.bytes.store(layers.active.bytes, Ordering::Relaxed);
        }
    }

    /// Undoes `freeze` for a checkpoint that is abandoned: merges the frozen changes back into the
    /// active overlay, so that the next checkpoint writes them.
    pub fn thaw(&self) {
        let mut layers = self.layers.exclusive();
        if let Some(mut all) = layers.frozen.take().map(Arc::unwrap_or_clone) {
            layers.active.move_to(&mut all, b"");
            self.bytes.store(all.bytes, Ordering::Relaxed);
            layers.active = all;
        }
    }

    /// Second step of a checkpoint: writes the frozen overlay, if any, to LMDB in one transaction,
    /// while readers and apply continue.  After an error the process must exit, unless the disk is
    /// full: then nothing has changed, and the call may be retried.
    pub fn commit_frozen(&self) -> MetaResult<()> {
        let Some(frozen) = self.layers.shared().frozen.clone() else {
            return Ok(());
        };
        self.export.end_if_expired();
        let mut compaction = self.compaction.lock();
        if let Err(e) = self.commit_changes(frozen.map.iter()) {
            // Both take space that the next attempt may need.
            self.export.end();
            self.discard_copy(&mut compaction);
            return Err(e);
        }
        self.update_copy(&mut compaction, &frozen.map);
        let mut layers = self.layers.exclusive();
        // `frozen` is the last reference, so the overlay is freed after the lock is released.
        layers.frozen = None;
        self.lmdb().idle.lock().clear();
        drop(layers);
        drop(frozen);
        Ok(())
    }

    /// Opens export `number`: of the last checkpoint for the scrub, and otherwise of the applied
    /// state, for which apply must be paused between two entries.  Returns false if a peer is still
    /// reading another export.
    pub fn begin_export(&self, number: u64) -> MetaResult<bool> {
        off_runtime(|| {
            let layers = self.layers.shared();
            self.export.begin(self.lmdb(), &layers, number)
        })
    }

    /// Passes the exported records from key `from` on to `take`, in order, until it returns false.
    /// The export ends after its last record.  Returns false if export `number` has already ended.
    pub fn read_export(
        &self,
        number: u64,
        from: &[u8],
        take: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> MetaResult<bool> {
        self.export.read(number, from, take)
    }

    /// Raises the alarm that an export does not match its digest: records are missing or stale.
    pub fn report_digest_mismatch(&self) -> MetaError {
        self.lmdb().report_damage(DIGEST, None)
    }

    /// Writes records, as exported by another node, durably to LMDB.
    pub fn import(&self, records: &[(&[u8], &[u8])]) -> MetaResult<()> {
        let mut compaction = self.compaction.lock();
        self.discard_copy(&mut compaction);
        let lmdb = self.lmdb();
        self.commit(|txn| {
            for (key, value) in records {
                put(&lmdb.db, txn, key, value)?;
            }
            Ok(())
        })
    }

    /// Reads all records of the last checkpoint, and fails at the first corrupt one.
    pub fn verify_records(&self) -> MetaResult<()> {
        self.lmdb().verify_records()
    }

    /// Verifies LMDB's page headers and free list.  Must not run during an LMDB commit.
    pub fn verify_structure(&self) -> MetaResult<()> {
        let pages = pages::Pages::open(lmdb::dir_of(&self.lmdb().path))?;
        if pages.is_some_and(|pages| pages.has_valid_structure()) {
            Ok(())
        } else {
            Err(MetaError::Corrupt("database structure"))
        }
    }

    /// Whether the records in LMDB add up to the saved digest, as they do after a complete import.
    pub fn matches_digest(&self) -> MetaResult<bool> {
        let sum = self.saved_digest();
        Ok(sum.is_some() && sum == Some(self.lmdb().compute_digest()?))
    }

    /// Returns the value as of the last checkpoint, ignoring the overlays.
    pub fn get_checkpointed(&self, key: &[u8]) -> MetaResult<Option<Vec<u8>>> {
        let _no_resize = self.layers.shared();
        let lmdb = self.lmdb();
        let txn = lmdb.env.read_txn()?;
        Ok(lmdb.find(&txn, key)?.map(<[u8]>::to_vec))
    }

    /// Describes the corrupt records found since the start, if any.
    pub fn alarm(&self) -> Option<String> {
        self.lmdb().alarm()
    }
}
