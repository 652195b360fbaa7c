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
//! | `view` | reads, range scans and writes across the layers |
//! | `overlay`, `key`, `lock` | the in-memory layers, their key type and their lock |
//! | `lmdb`, `flush` | the database file, verified reads, durable commits |
//! | `record`, `digest` | checksums of one record; the digest of all records |
//! | `export` | reading a whole checkpoint, for snapshots and the scrub |
//! | `migrate` | conversion from format 1 |
//! | `pages` | reading a damaged file without LMDB, for salvage |
//! | `error` | `MetaError`; encoding and decoding of values |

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
mod view;

pub use error::{decode, encode, number, MetaError};
pub use export::SCRUB_EXPORT;
pub use lmdb::{MAP_PATH, MAP_SIZE};
pub use record::digest_of;
pub use schema::{BLOCK_CHECKSUMS, DIGEST, LAST_APPLIED, MEMBERSHIP};
pub use view::{ReadView, View, WriteView};

use common::fatal;
use digest::DigestSum;
use export::Exporter;
use flush::durably;
use heed::{MdbError, RwTxn};
use key::Key;
use lmdb::{decode_format, preallocate_to, put, Lmdb, GROWTH_STEP, WRITE_MAP};
use lock::{off_runtime, FairLock};
use overlay::Layers;
use schema::{FORMAT, FORMAT_KEY};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

/// Pages that a checkpoint may need before it gives others back.
const COPY_ON_WRITE_MAX: u64 = 64 << 20;
/// What the overlay may hold while the disk is full.
const OVERLAY_SLACK: u64 = 16 << 20;

/// Bytes for metadata; of free and growth some are needed already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapSpace {
    pub free: u64,
    pub growth: u64,
    pub needed: u64,
}

pub struct Meta {
    layers: FairLock<Layers>,
    /// Bytes of the active overlay, to be read without the lock.
    bytes: AtomicUsize,
    export: Exporter,
    lmdb: Lmdb,
}

impl Meta {
    /// Opens the store in a directory, and makes it there if there is none.
    /// Its map grows to that size, or to what it has already.
    pub fn open(dir: &Path, map_size: usize) -> Result<Meta, MetaError> {
        Meta::open_as(dir, map_size, WRITE_MAP)
    }

    fn open_as(dir: &Path, map_size: usize, write_map: bool) -> Result<Meta, MetaError> {
        let meta = Meta {
            layers: FairLock::default(),
            bytes: AtomicUsize::new(0),
            export: Exporter::default(),
            lmdb: Lmdb::open(dir, map_size, write_map)?,
        };
        match decode_format(meta.get_checkpointed(FORMAT_KEY)?.as_deref())? {
            FORMAT => {}
            found => return Err(MetaError::Format { found }),
        }
        let sum = match meta.saved_digest() {
            Some(sum) => Some(sum),
            None => meta.lmdb.compute_digest().ok(),
        };
        meta.layers.exclusive().sum = sum;
        Ok(meta)
    }

    /// What the last checkpoint has noted, if that is of its own entry.
    fn saved_digest(&self) -> Option<DigestSum> {
        let saved = self.get_checkpointed(DIGEST).ok()??;
        let (sum, applied) = saved.split_first_chunk()?;
        let is_current = self.get_checkpointed(LAST_APPLIED).ok()?.as_deref() == Some(applied);
        is_current.then_some(DigestSum(u64::from_be_bytes(*sum)))
    }

    /// Does all of it in one transaction of LMDB's, again if the map has to grow.
    fn commit<T>(
        &self,
        write: impl Fn(&mut RwTxn<'_>) -> Result<T, MetaError>,
    ) -> Result<T, MetaError> {
        loop {
            let mut txn = self.lmdb.env.write_txn()?;
            let done = write(&mut txn).and_then(|done| {
                durably(&self.lmdb.flush, || txn.commit())?;
                Ok(done)
            });
            match done {
                Err(MetaError::Lmdb(heed::Error::Mdb(MdbError::MapFull))) => self.grow()?,
                done => return done,
            }
        }
    }

    /// Makes the map larger by a step, which is on the disk before LMDB can
    /// write there.  No transaction may be open: that of apply's checkpoints has
    /// ended, and who reads has the lock.
    #[allow(unsafe_code)]
    fn grow(&self) -> Result<(), MetaError> {
        let size = self.lmdb.env.info().map_size;
        if size >= self.lmdb.map_size {
            return Err(MetaError::Full { map_size: size });
        }
        // While it is lent no page is used again, and to grow ends that.
        let step = match self.export.is_active() {
            true => size.max(GROWTH_STEP),
            false => GROWTH_STEP,
        };
        let larger = preallocate_to(
            &self.lmdb.path,
            size.saturating_add(step).min(self.lmdb.map_size),
        )?;
        let _nobody_reads = self.layers.exclusive();
        self.lmdb.idle.lock().clear();
        // Who has borrowed it begins anew.
        self.export.end();
        // SAFETY: all transactions are made and dropped under the lock, but for
        // the writer's, of which there is one at a time: this thread's, that is
        // over.
        if let Err(e) = unsafe { self.lmdb.env.resize(larger) } {
            // There is no map any more, and others wait to read it.
            fatal!(e, "metadata");
        }
        Ok(())
    }

    /// A consistent view; apply waits while it lives, so let it be short.
    /// A thread that has one must not ask for another: a writer between the
    /// two would wait for the first and the second for the writer.
    pub fn read(&self) -> ReadView<'_> {
        ReadView::new(&self.lmdb, self.layers.shared(), false)
    }

    /// Exclusive, for apply alone.
    pub fn write(&self) -> WriteView<'_> {
        WriteView::new(&self.lmdb, &self.bytes, self.layers.exclusive(), None)
    }

    /// The same as read(), with what is foreseen above all else.
    pub fn read_speculative(&self) -> ReadView<'_> {
        ReadView::new(&self.lmdb, self.layers.shared(), true)
    }

    /// To foresee what the operation with that number, the next one, will come to.
    pub fn speculate(&self, number: u64) -> WriteView<'_> {
        WriteView::new(
            &self.lmdb,
            &self.bytes,
            self.layers.exclusive(),
            Some(number),
        )
    }

    /// Apply has come to that operation.
    pub fn drop_speculative(&self, number: u64) {
        self.layers.exclusive().speculative.forget(number);
    }

    /// What the map can still take: without more of the disk, which is within
    /// its file or waits in the overlay, and by how much the file can grow.  A
    /// checkpoint writes each page that it changes anew, so there must be some
    /// to begin with.
    pub fn space(&self) -> Result<MapSpace, MetaError> {
        let view = self.read();
        let layers = view.layers();
        let frozen = layers.frozen.as_ref().map_or(0, |f| f.bytes);
        let overlay = layers.active.bytes + frozen;
        let stat = self.lmdb.db.stat(view.txn()?)?;
        let page = u64::from(stat.page_size);
        let pages = stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        let used = page * pages as u64;
        let info = self.lmdb.env.info();
        let file = match WRITE_MAP {
            true => info.map_size as u64,
            false => page * (info.last_page_number as u64 + 1),
        };
        let growth = (self.lmdb.map_size as u64).saturating_sub(file);
        Ok(MapSpace {
            free: file.saturating_sub(used) + growth.min(OVERLAY_SLACK),
            growth,
            needed: used.min(COPY_ON_WRITE_MAX) + overlay as u64,
        })
    }

    /// Sums up all records anew, as they are by now, while everybody waits: what has
    /// changed behind our back is in no sum before that.
    pub fn recompute_digest(&self) -> Result<(), MetaError> {
        let mut tx = self.write();
        let mut sum = DigestSum::default();
        for record in tx.range(b"", b"")? {
            match record {
                Ok((key, value)) => sum = sum.with(digest_of(key, Some(value))),
                Err(MetaError::Damaged { cause: None, .. }) => {}
                Err(e) => return Err(e),
            }
        }
        tx.set_digest(sum);
        Ok(())
    }

    /// From now on it is an error to read these keys, unless they have been written.
    pub fn set_lost(&mut self, lost: pages::LostKeys) {
        self.lmdb.lost = lost;
    }

    /// Bytes changed since the last freeze.
    pub fn overlay_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// First step of a checkpoint, between two entries: what is written from
    /// now on belongs to the next one.  False if the last is not committed.
    pub fn freeze(&self) -> bool {
        let mut layers = self.layers.exclusive();
        if layers.frozen.is_some() {
            return false;
        }
        let applied = layers
            .active
            .map
            .get(&Key::new(LAST_APPLIED))
            .cloned()
            .flatten();
        if let (Some(sum), Some(applied)) = (layers.sum, applied) {
            let saved = [&sum.0.to_be_bytes()[..], &applied].concat();
            layers.active.set(DIGEST, Some(saved));
        }
        layers.frozen = Some(Arc::new(std::mem::take(&mut layers.active)));
        self.bytes.store(0, Ordering::Relaxed);
        true
    }

    /// Second step of a checkpoint: the frozen overlay goes to disk, in one
    /// transaction, while readers and apply go on.  Nothing to do without a
    /// frozen overlay.  After an error the process must end, unless the disk is
    /// full: then nothing has happened, and it can be tried again.
    pub fn commit_frozen(&self) -> Result<(), MetaError> {
        let Some(frozen) = self.layers.shared().frozen.clone() else {
            return Ok(());
        };
        self.export.end_if_expired(&self.lmdb);
        let committed = self.commit(|txn| {
            for (key, value) in &frozen.map {
                // Beside a changed key LMDB could put it where the old one is not.
                let is_there = self.lmdb.has(txn, key)?;
                match value {
                    Some(value) => put(&self.lmdb.db, txn, key, value)?,
                    None if is_there => drop(self.lmdb.db.delete(txn, key)?),
                    None => {}
                }
            }
            Ok(())
        });
        if let Err(e) = committed {
            self.export.end();
            return Err(e);
        }
        let mut layers = self.layers.exclusive();
        // The map is freed below, by the last owner, when the lock is gone.
        layers.frozen = None;
        self.lmdb.idle.lock().clear();
        drop(layers);
        drop(frozen);
        Ok(())
    }

    /// Lends out all records as of the last checkpoint, by that number, one at a time.
    /// False while another is read.
    pub fn begin_export(&self, number: u64) -> Result<bool, MetaError> {
        off_runtime(|| {
            let _no_resize = self.layers.shared();
            self.export.begin(&self.lmdb, number)
        })
    }

    /// Reads from it, in order, from that key on, as long as `take` wants more.  Without
    /// more it is over.  False if it was before.
    pub fn read_export(
        &self,
        number: u64,
        from: &[u8],
        take: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, MetaError> {
        self.export.read(&self.lmdb, number, from, take)
    }

    /// The sum of all records that were lent is another than the one which was noted with
    /// them: some are missing, or are those of earlier times.
    pub fn report_digest_mismatch(&self) -> MetaError {
        self.lmdb.damaged(DIGEST, None)
    }

    /// Takes in what another node has lent, durably.
    pub fn import(&self, records: &[(&[u8], &[u8])]) -> Result<(), MetaError> {
        self.commit(|txn| {
            for (key, value) in records {
                put(&self.lmdb.db, txn, key, value)?;
            }
            Ok(())
        })
    }

    /// Whatever there is as of the last checkpoint: an error, if the disk has changed any
    /// of it.
    pub fn verify_records(&self) -> Result<(), MetaError> {
        self.lmdb.verify_records()
    }

    /// Whether all has come that the other had, and nothing else.
    pub fn matches_digest(&self) -> Result<bool, MetaError> {
        let sum = self.saved_digest();
        Ok(sum.is_some() && sum == Some(self.lmdb.compute_digest()?))
    }

    /// Straight from LMDB: the value as of the last checkpoint.
    pub fn get_checkpointed(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MetaError> {
        let _no_resize = self.layers.shared();
        let txn = self.lmdb.env.read_txn()?;
        Ok(self.lmdb.find(&txn, key)?.map(<[u8]>::to_vec))
    }

    /// What is wrong with the records that were read since the start.
    pub fn alarm(&self) -> Option<String> {
        self.lmdb.alarm()
    }
}
