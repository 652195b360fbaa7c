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

//! The LMDB environment: opening it, preallocating its file, and reads that verify checksums.

use super::digest::DigestSum;
use super::error::{MetaError, MetaResult};
use super::flush::{self, Flush, durably};
use super::pages;
use super::record::{CHECKSUMS_LEN, checksums, is_key_intact, stored_digest, verified_value};
use super::schema::{BLOCK_CHECKSUMS, FORMAT, FORMAT_KEY, RECORDS};
use crate::env::file::fs::{self, File};
use crate::env::file::{self, Durable, FileExt};
use crate::env::task::off_runtime;
use crate::env::tuning::{Tunable, map_shows_writes};
use crate::util::{Mutex, ignore_missing};
use common::log_warnx;
use heed::types::Bytes;
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, RoTxn, RwTxn, WithoutTls};
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Without a unified buffer cache, LMDB must write through its map, or it would not read back its
/// own writes.  With one it must not, since each commit would flush the entire map.
pub(super) fn needs_write_map() -> bool {
    !map_shows_writes()
}

/// Maximum size of the map, in bytes.
pub const MAP_SIZE: usize = if cfg!(target_pointer_width = "32") {
    1 << 30
} else {
    (64u64 << 30) as usize
};

/// Initial size of a writable map, and the bytes by which it grows.
pub(super) const GROWTH_STEP: usize = 16 << 20;

/// Size of a new, empty database file.  Every map size is a multiple of it.
pub(super) const HEAD: usize = 64 << 10;

/// Name of the database file.
pub(super) const FILE: &str = "data.mdb";
/// Name of a database file while it is created.
pub(super) const NEW_FILE: &str = "data.new";
/// Path of the database file, relative to the data directory.
pub const MAP_PATH: &str = "/meta/data.mdb";

/// Most concurrent read transactions.
const MAX_READERS: u32 = 1024;
/// Most read transactions that are kept for reuse.
const MAX_IDLE: usize = 16;
/// Extra read transactions that are begun when none is idle.
const SPARE_READS: usize = 3;
/// Most corrupt records that are logged and counted.
const DAMAGED_MAX: usize = 1000;

pub(super) type RecordDb = Database<'static, Bytes, Bytes>;
type Neighbor<'t> = Result<Option<(&'t [u8], &'t [u8])>, heed::Error>;
pub(super) type ReadTxn = RoTxn<'static, WithoutTls>;

pub(super) struct Lmdb {
    /// Read transactions kept for reuse.  They are taken and returned under the store's lock, and
    /// dropped together with the frozen overlay, which hides that they predate its commit.
    pub idle: Mutex<Vec<ReadTxn>>,
    pub db: RecordDb,
    pub env: Env<WithoutTls>,
    pub flush: Flush,
    pub path: PathBuf,
    pub map_size: usize,
    pub write_map: bool,
    /// The messages about corrupt records, for the alarm.
    pub damaged: Arc<Mutex<BTreeSet<String>>>,
    /// LMDB has returned an error, which makes a transaction unusable; none is reused after that.
    broken: AtomicBool,
    /// During salvage, the keys whose records may have been lost.
    pub lost: pages::LostKeys,
}

impl Lmdb {
    /// Opens or creates the database file.  A `write_map` (OpenBSD) starts small and is preallocated.
    pub fn open(path: &Path, map_size: usize, write_map: bool) -> MetaResult<Lmdb> {
        let begin = if write_map {
            preallocate(path, map_size.min(Tunable::MapGrowthBytes.or(GROWTH_STEP)))?
        } else {
            map_size
        };
        let env = open_env(path, begin, write_map)?;
        let flush = flush::fsync(env.try_clone_inner_file()?);
        // The previous process may have been killed during a commit that is now visible but not
        // durable.  Sync it before the Raft log is purged up to it.
        let sync = || env.force_sync().map_err(MetaError::from);
        if write_map {
            flush::verify_wrapper(&flush, sync)?;
        } else {
            durably(&flush, sync)?;
        }
        // The file may be new, and POSIX does not promise that its sync covers its name.
        file::sync_dir(dir_of(path))?;
        let txn = env.write_txn()?;
        let created = durably(&flush, || {
            env.create_databases_and_commit(txn, |opener, txn| {
                let db = opener.create_database::<Bytes, Bytes>(txn, Some(RECORDS))?;
                if db.is_empty(txn)? {
                    put(&db, txn, FORMAT_KEY, &FORMAT.to_be_bytes())?;
                }
                Ok::<_, MetaError>(CommitOrAbort::<_, MetaError>::Commit(db))
            })
        });
        let db = match created {
            // A new map has room, and opening an intact database writes nothing.
            Err(MetaError::Lmdb(heed::Error::Mdb(heed::MdbError::MapFull))) => None,
            created => created?.commit(),
        };
        let db = db.ok_or(MetaError::Corrupt("database"))?;
        Ok(Lmdb {
            write_map,
            ..Lmdb::new(env, db, flush, path, map_size.max(begin))
        })
    }

    /// Opens an existing database without writing to any file.  Every commit fails.
    pub fn open_read_only(dir: &Path) -> MetaResult<Lmdb> {
        let env = open_env_read_only(dir)?;
        let opened = env.open_databases_and_commit(env.read_txn()?, |opener, txn| {
            let db = opener.open_database::<Bytes, Bytes>(txn, Some(RECORDS))?;
            Ok::<_, MetaError>(db.map_or(CommitOrAbort::Abort(()), CommitOrAbort::Commit))
        });
        let db = opened?.commit().ok_or(MetaError::Corrupt("database"))?;
        let flush = flush::fsync(env.try_clone_inner_file()?);
        Ok(Lmdb::new(env, db, flush, &dir.join(FILE), 0))
    }

    fn new(env: Env<WithoutTls>, db: RecordDb, flush: Flush, path: &Path, map_size: usize) -> Lmdb {
        Lmdb {
            idle: Mutex::default(),
            db,
            env,
            flush,
            path: path.to_owned(),
            write_map: false,
            map_size,
            damaged: Arc::default(),
            broken: AtomicBool::new(false),
            lost: pages::LostKeys::default(),
        }
    }

    /// Computes the state digest from the stored checksums of all replicated records.
    pub fn compute_digest(&self) -> MetaResult<DigestSum> {
        let txn = self.env.read_txn()?;
        let mut sum = DigestSum::default();
        for record in self.db.iter(&txn)? {
            let (key, stored) = record?;
            sum = sum.with(stored_digest(key, stored));
        }
        Ok(sum)
    }

    /// Verifies all records except block checksums, which can be recomputed.
    pub fn verify_records(&self) -> MetaResult<()> {
        let txn = self.env.read_txn()?;
        for record in self.db.iter(&txn)? {
            let (key, stored) = record.map_err(|e| self.report_damage(FORMAT_KEY, Some(e)))?;
            if verified_value(key, stored).is_none() && !key.starts_with(BLOCK_CHECKSUMS) {
                return Err(self.report_damage(key, None));
            }
        }
        Ok(())
    }

    /// Describes the first corrupt record found, and counts the further ones; None without any.
    pub fn alarm(&self) -> Option<String> {
        let damaged = self.damaged.lock();
        let first = damaged.first()?;
        Some(match damaged.len() {
            1 => first.clone(),
            n => format!("{first}, and {} more", n - 1),
        })
    }

    /// Builds the error for a corrupt record, notes it for the alarm, and logs it the first time.
    pub fn report_damage(&self, key: &[u8], cause: Option<heed::Error>) -> MetaError {
        if cause.is_some() {
            self.broken.store(true, Ordering::Relaxed);
        }
        let key = key.to_vec();
        let e = MetaError::Damaged { key, cause };
        let mut damaged = self.damaged.lock();
        if damaged.len() < DAMAGED_MAX && damaged.insert(e.to_string()) {
            log_warnx!("{e}");
        }
        e
    }

    /// Returns the value of `key` after verifying its checksums.  A corrupt record is an error.
    pub fn find<'t>(&self, txn: &'t RoTxn<'_>, key: &[u8]) -> MetaResult<Option<&'t [u8]>> {
        let Some(stored) = self.stored(txn, key)? else {
            return Ok(None);
        };
        match verified_value(key, stored) {
            // Block checksums with an intact key are recomputed, so they raise no alarm.
            None if key.starts_with(BLOCK_CHECKSUMS) && is_key_intact(key, stored) => {
                let key = key.to_vec();
                let cause = None;
                Err(MetaError::Damaged { key, cause })
            }
            None => Err(self.report_damage(key, None)),
            value => Ok(value),
        }
    }

    /// Returns the record with its checksums, even if its value is corrupt.  The key is verified.
    pub fn find_unverified<'t>(&self, txn: &'t RoTxn, key: &[u8]) -> MetaResult<Option<&'t [u8]>> {
        match self.stored(txn, key)? {
            Some(stored) if !is_key_intact(key, stored) => Err(self.report_damage(key, None)),
            stored => Ok(stored),
        }
    }

    /// Returns the record with its checksums, unverified.  Reports a key as absent only if its
    /// neighbors are intact and in order, since a corrupt key can mislead LMDB's search.
    fn stored<'t>(&self, txn: &'t RoTxn<'_>, key: &[u8]) -> MetaResult<Option<&'t [u8]>> {
        if self.lost.has(key) {
            return Err(MetaError::lost(key));
        }
        let before = match self.db.get_lower_than_or_equal_to(txn, key) {
            Ok(Some((found, stored))) if found == key => return Ok(Some(stored)),
            found => self.verify_neighbor(key, found)?,
        };
        let after = self.verify_neighbor(key, self.db.get_greater_than(txn, key))?;
        if before.is_some_and(|k| k > key) || after.is_some_and(|k| k < key) {
            Err(self.report_damage(key, None))
        } else {
            Ok(None)
        }
    }

    /// Verifies the key that LMDB has found next to `key`, and returns it.
    pub fn verify_neighbor<'t>(
        &self,
        key: &[u8],
        found: Neighbor<'t>,
    ) -> MetaResult<Option<&'t [u8]>> {
        match found {
            Ok(Some((near, stored))) if is_key_intact(near, stored) => Ok(Some(near)),
            Ok(Some((near, _))) => Err(self.report_damage(near, None)),
            Ok(None) => Ok(None),
            Err(e) => Err(self.report_damage(key, Some(e))),
        }
    }

    /// Takes an idle read transaction, or begins one.  The caller holds the store's lock.
    pub fn take_read(&self) -> MetaResult<ReadTxn> {
        let idle = self.idle.lock().pop();
        idle.map_or_else(|| off_runtime(|| self.begin_reads()), Ok)
    }

    /// Begins a read transaction, and some idle ones.  Beginning one writes to the mapped lock
    /// file, which blocks while the disk is stalled; using an idle one does not.
    fn begin_reads(&self) -> MetaResult<ReadTxn> {
        for _ in 0..SPARE_READS {
            let spare = self.env.clone().static_read_txn()?;
            self.idle.lock().push(spare);
        }
        Ok(self.env.clone().static_read_txn()?)
    }

    /// Keeps a read transaction for reuse.  The caller still holds the lock, so it cannot be stale.
    pub fn return_read(&self, txn: ReadTxn) {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE && !self.broken.load(Ordering::Relaxed) {
            idle.push(txn);
        }
    }
}

pub(super) fn dir_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// Opens a database file.  The lock file of `FILE` is lock.mdb; that of another, NAME-lock.
#[allow(unsafe_code)]
pub(super) fn open_env(
    mut path: &Path,
    map_size: usize,
    write_map: bool,
) -> MetaResult<Env<WithoutTls>> {
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    if path.ends_with(FILE) {
        path = dir_of(path);
        check_sizes(path)?;
    } else {
        // SAFETY: this flag only changes the names of the files.
        unsafe { options.flags(EnvFlags::NO_SUB_DIR) };
    }
    options
        .map_size(map_size)
        .max_readers(MAX_READERS)
        .max_dbs(1);
    if write_map {
        // SAFETY: a writable map requires that no other process writes to the file, which the lock
        // on the data directory ensures, and that no stray pointer writes to the map, which safe
        // Rust ensures.
        unsafe { options.flags(EnvFlags::WRITE_MAP) };
    }
    // SAFETY: the file must not change under the map.  The data directory is on a local disk, and
    // raftd owns and locks it; LMDB has its own lock too.
    let opened = unsafe { options.open(path) };
    opened.map_err(|e| match e {
        heed::Error::Io(e) if e.raw_os_error() == Some(libc::ENOMEM) => {
            MetaError::NoAddressSpace { map_size }
        }
        e => e.into(),
    })
}

/// Opens an existing environment without writing to any file, not even to the lock file.
#[allow(unsafe_code)]
pub(super) fn open_env_read_only(dir: &Path) -> MetaResult<Env<WithoutTls>> {
    check_sizes(dir)?;
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    // LMDB enlarges the map to the size of the database.
    options.map_size(HEAD).max_dbs(1);
    // SAFETY: LMDB's lock is not needed and the file does not change under the map, because the
    // caller has locked the data directory.
    Ok(unsafe {
        options.flags(EnvFlags::READ_ONLY | EnvFlags::NO_LOCK);
        options.open(dir)
    }?)
}

/// Fails if the header of an existing database has a corrupt page size or last page number.
fn check_sizes(dir: &Path) -> MetaResult<()> {
    if pages::Pages::open(dir)?.is_some_and(|pages| pages.has_bad_sizes()) {
        Err(MetaError::Corrupt("database header"))
    } else {
        Ok(())
    }
}

pub(super) fn decode_format(value: Option<&[u8]>) -> MetaResult<u32> {
    let bytes = value.and_then(|v| v.try_into().ok());
    let bytes = bytes.ok_or(MetaError::Corrupt("format"))?;
    Ok(u32::from_be_bytes(bytes))
}

/// Writes a record, with its checksums before the value.
pub(super) fn put(
    db: &Database<'_, Bytes, Bytes>,
    txn: &mut RwTxn<'_>,
    key: &[u8],
    value: &[u8],
) -> Result<(), heed::Error> {
    db.put_reserved(txn, key, CHECKSUMS_LEN + value.len(), |space| {
        space.write_all(&checksums(key, value))?;
        space.write_all(value)
    })
}

/// Creates or extends a writable map's file.  Returns the size to map, which never shrinks.
pub(super) fn preallocate(path: &Path, map_size: usize) -> MetaResult<usize> {
    if path.exists() {
        preallocate_to(path, map_size)
    } else {
        create_file(path, map_size, true).map(|()| map_size)
    }
}

/// Creates an empty database of at least `size` bytes.  Its header is the same under any name,
/// whereas LMDB would record `NO_SUB_DIR` there, which pages/structure.rs takes for damage.
pub(super) fn create_file(path: &Path, size: usize, write_map: bool) -> MetaResult<()> {
    let dir = dir_of(path);
    let new_path = dir.join(NEW_FILE);
    ignore_missing(fs::remove_file(&new_path))?;
    // LMDB must write the first pages itself.  Do that in a temporary directory, so that an
    // interrupted attempt can start over.
    let new = dir.join("new");
    ignore_missing(fs::remove_dir_all(&new))?;
    fs::create_dir(&new)?;
    let env = open_env(&new.join(FILE), HEAD, write_map)?;
    let flush = flush::fsync(env.try_clone_inner_file()?);
    durably(&flush, || env.force_sync())?;
    env.prepare_for_closing().wait();
    let head = fs::read(new.join(FILE))?;
    let file = file::inodes::create(&new_path, 0o600)?;
    file.write_all_at(&head, 0)?;
    fill(&file, head.len() as u64, size as u64)?;
    fs::rename(new_path, path)?;
    fs::remove_dir_all(&new)?;
    Ok(file::sync_dir(dir)?)
}

/// Extends the file with written zeros, and returns its size.  A hole would not do: storing into
/// one through the map raises SIGBUS if the disk is full.
pub(super) fn preallocate_to(path: &Path, map_size: usize) -> MetaResult<usize> {
    let file = file::open_retrying(File::options().write(true), path)?;
    let len = file.metadata()?.len();
    let size = map_size.max(len as usize).next_multiple_of(HEAD);
    if let Err(e) = fill(&file, len, size as u64) {
        // Return the space to other users of the disk.  If that fails, the longer file is harmless.
        let _ = file.set_len(len);
        return Err(e.into());
    }
    Ok(size)
}

/// Writes zeros to bytes `from..to` of the file, and syncs it.
fn fill(file: &File, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; 1 << 20];
    for at in (from..to).step_by(zeros.len()) {
        let n = zeros.len().min((to - at) as usize);
        file.write_all_at(zeros.get(..n).unwrap_or_default(), at)?;
    }
    file.persist_all()
}
