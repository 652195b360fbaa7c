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

//! The metadata store: an ordered overlay in memory above one LMDB database.
//! Runs in raftd.  Apply writes the overlay; a checkpoint freezes it and
//! commits the frozen half to LMDB while apply and readers go on.  The only
//! file that names heed.  LMDB is never in the acknowledge path, and nothing
//! here knows what the keys mean but for those of this node:
//!
//! ```text
//! key            value
//! !format        FORMAT, 4 bytes big-endian; written when the store is made
//! !last_applied  log id of the last entry in the store  (state_machine.rs)
//! !membership    the last membership of the log         (state_machine.rs)
//! !dead          backing files to unlink                (checkpoint.rs)
//! !c ino:8       checksums of contents                   (sums.rs)
//! !digest        sum of all records of the tree, 8 bytes big-endian, and the
//!                value of !last_applied as of which it is (digest.rs)
//! ```
//!
//! All other keys belong to the replicated file system (fs/inode.rs has the
//! table) and are alike on all nodes at the same applied index.
//!
//! LMDB has no checksums.  Each record brings its own, big-endian, before its
//! value, and they are looked at whenever it is read from there:
//!
//! ```text
//! offset  length  what
//!      0       4  crc32c of the key
//!      4       4  crc32c of the key and the value
//!      8          the value
//! ```
//!
//! A search that one changed key has led astray finds nothing; so a key counts
//! as missing only if it is between two others that are as they were written.
//! The first sum is for that, so that a changed value harms nobody but itself.
//! What is found wrong is logged, is an alarm, and is never given out; whoever
//! reads for apply or for a checkpoint must end the process.  What LMDB notices
//! by itself is treated alike.  Of its own pages it checks little, though: a
//! change there can make it end the process, or show a page of earlier times.
//!
//! The overlay knows the sum of all records of the tree at any time, since it adds
//! what comes and subtracts what goes.  A store that has no such sum, or has been
//! used since by a raftd that knows none, is summed up at the start.
//!
//! A read looks at active, frozen and LMDB in this order:
//!
//! ```text
//!            writes               freeze                commit_frozen
//!   apply ---------->  active  ---------->  frozen  ------------------>  LMDB
//! ```
//!
//! Whoever reads holds the lock shared, and begins its LMDB transaction under
//! it.  `frozen` is dropped under the exclusive lock, after the commit.  So a
//! reader has either the old LMDB with frozen above it, or the new one with
//! or without; each is the same contents.

pub mod digest;
mod flush;
mod key;
pub mod migrate;
pub mod pages;

use self::digest::Sum;
use self::flush::{durably, Flush};
use self::key::Key;
use crate::env::clock::Instant;
use crate::env::file;
use crate::env::task::block_in_place;
use crate::fs::inode::describe;
use crate::util::{Mutex, RwLock};
use common::{fatal, log_warnx};
use crc32c::{crc32c, crc32c_append};
use heed::types::Bytes;
use heed::{
    CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, MdbError, RoTxn, RwTxn, WithoutTls,
};
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::cell::OnceCell;
use std::collections::{btree_map, BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::fs::{self, File};
use std::hint::spin_loop;
use std::io::{self, Write};
use std::iter::Peekable;
use std::ops::{Bound, Deref};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::Arc;
use std::sync::{RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};

/// Keys of this node alone begin with `!`, which no other does.
const FORMAT_KEY: &[u8] = b"!format";
pub const LAST_APPLIED: &[u8] = b"!last_applied";
pub const MEMBERSHIP: &[u8] = b"!membership";
pub const DIGEST: &[u8] = b"!digest";
/// Checksums of contents, which can be made anew.
pub const CONTENT_SUMS: &[u8] = b"!c";
/// Of this node alone, and yet the same on each as of the same checkpoint.
const LENT: [&[u8]; 3] = [LAST_APPLIED, MEMBERSHIP, DIGEST];

/// Version of keys and values; moves when an old raftd could not read them.
const FORMAT: u32 = 2;

/// The database.
const RECORDS: &str = "~records";
/// What the checksums of a record take.
const SUMS: usize = 8;

/// Where a map does not show what was written to the file, LMDB must write
/// through the map too, or it would not read what it wrote.  Elsewhere such a
/// map is forbidden, since each commit would flush all of it.
const WRITE_MAP: bool = !common::sys::file::MAP_SHOWS_WRITES;

/// What a map may grow to.
pub const MAP_SIZE: usize = if cfg!(target_pointer_width = "32") {
    1 << 30
} else {
    (64u64 << 30) as usize
};

/// By how much a map that is written through grows, and what it begins with.
const STEP: usize = 16 << 20;

/// How often the lock is tried before its thread is given away.
const SPINS: usize = 100;
/// Threads and snapshots that read at the same time.
const MAX_READERS: u32 = 1024;
/// LMDB read transactions kept for the next reader.
const MAX_IDLE: usize = 16;
/// Idle ones that are begun when there is none.
const SPARE_READS: usize = 3;
/// Pages that a checkpoint may need before it gives others back.
const COPIES: u64 = 64 << 20;
/// What the overlay may hold while the disk is full.
const WAITING: u64 = 16 << 20;
/// Damaged records that are logged and counted.
const DAMAGED_MAX: usize = 1000;
/// What an entry of the overlay costs beside its key and value.
const ENTRY_COST: usize = 64;

/// What went wrong below the file system.  Fatal to raftd when it applies: half
/// an entry may be left in the overlay.
#[non_exhaustive]
#[derive(Debug)]
pub enum MetaError {
    Lmdb(heed::Error),
    /// The map cannot take this checkpoint.
    Full {
        map_size: usize,
    },
    /// The store is of another version.
    Format {
        found: u32,
    },
    /// A record cannot be, named by its kind.
    Corrupt(&'static str),
    /// The record with this key is not what was written, or LMDB cannot get at
    /// it.
    Damaged {
        key: Vec<u8>,
        cause: Option<heed::Error>,
    },
    Io(io::Error),
}

impl MetaError {
    /// Whether the disk has changed the database.
    pub fn is_damage(&self) -> bool {
        match self {
            MetaError::Corrupt(_) | MetaError::Damaged { .. } => true,
            MetaError::Lmdb(heed::Error::Mdb(e)) => matches!(
                e,
                MdbError::Corrupted | MdbError::Invalid | MdbError::PageNotFound
            ),
            _ => false,
        }
    }

    /// Whether the disk has no room for it.  LMDB says EIO when it could write
    /// a part; `full` is what the disk says then.
    pub fn is_full_disk(&self, full: bool) -> bool {
        let (MetaError::Lmdb(heed::Error::Io(e)) | MetaError::Io(e)) = self else {
            return false;
        };
        match e.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT) => true,
            Some(libc::EIO) => full,
            _ => false,
        }
    }
}

impl fmt::Display for MetaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MetaError::Lmdb(e) => write!(f, "metadata: {e}"),
            MetaError::Full { map_size } => {
                write!(f, "metadata: map of {} MiB is full", map_size >> 20)
            }
            MetaError::Format { found } => {
                write!(f, "metadata: format {found}, need format {FORMAT}")
            }
            MetaError::Corrupt(what) => write!(f, "metadata: corrupt {what}"),
            MetaError::Damaged { key, cause } => match cause {
                Some(e) => write!(f, "metadata: {}: {e}", describe(key)),
                None => write!(f, "metadata: {}: wrong checksum", describe(key)),
            },
            MetaError::Io(e) => write!(f, "metadata: {e}"),
        }
    }
}

impl std::error::Error for MetaError {}

impl From<heed::Error> for MetaError {
    fn from(e: heed::Error) -> MetaError {
        MetaError::Lmdb(e)
    }
}

impl From<io::Error> for MetaError {
    fn from(e: io::Error) -> MetaError {
        MetaError::Io(e)
    }
}

/// Decodes a whole value; what is left over is corruption as well.
pub fn decode<T: DeserializeOwned>(value: &[u8], what: &'static str) -> Result<T, MetaError> {
    match postcard::take_from_bytes(value) {
        Ok((v, [])) => Ok(v),
        _ => Err(MetaError::Corrupt(what)),
    }
}

pub fn encode<T: Serialize>(value: &T, what: &'static str) -> Result<Vec<u8>, MetaError> {
    // One allocation, and no larger than what the overlay counts.
    let size = postcard::experimental::serialized_size(value);
    let bytes = size.and_then(|size| postcard::to_extend(value, Vec::with_capacity(size)));
    bytes.map_err(|_| MetaError::Corrupt(what))
}

/// What stands before a value.
fn sums(key: &[u8], value: &[u8]) -> [u8; SUMS] {
    let of_key = crc32c(key);
    let of_both = crc32c_append(of_key, value);
    (u64::from(of_key) << 32 | u64::from(of_both)).to_be_bytes()
}

/// What a record adds to the sum of all; those of this node alone add nothing.
pub fn part(key: &[u8], value: Option<&[u8]>) -> Sum {
    match value {
        Some(value) if !is_local(key) => Sum::of(sums(key, value)),
        _ => Sum::default(),
    }
}

/// The same of a record in LMDB, by what its checksums were, whatever it is now.
fn stored_part(key: &[u8], stored: &[u8]) -> Sum {
    match stored.first_chunk() {
        Some(sums) if !is_local(key) => Sum::of(*sums),
        _ => Sum::default(),
    }
}

fn is_local(key: &[u8]) -> bool {
    key.first() == Some(&b'!')
}

/// Whether the key is the one that was written.
fn is_key(key: &[u8], stored: &[u8]) -> bool {
    stored.starts_with(&crc32c(key).to_be_bytes())
}

/// The value, if it and the key are what was written.
fn value<'t>(key: &[u8], stored: &'t [u8]) -> Option<&'t [u8]> {
    let (found, value) = stored.split_at_checked(SUMS)?;
    (found == sums(key, value)).then_some(value)
}

type Map = BTreeMap<Key, Option<Vec<u8>>>;

/// Changes above LMDB; None is a deleted key.
#[derive(Default)]
struct Overlay {
    map: Map,
    bytes: usize,
}

impl Overlay {
    fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        self.bytes += value.as_ref().map_or(0, Vec::len);
        match self.map.insert(Key::new(key), value) {
            Some(old) => self.bytes -= old.map_or(0, |old| old.len()),
            None => self.bytes += key.len() + ENTRY_COST,
        }
    }

    fn forget(&mut self, key: &[u8]) {
        if let Some(value) = self.map.remove(&Key::new(key)) {
            self.bytes -= key.len() + ENTRY_COST + value.map_or(0, |v| v.len());
        }
    }
}

/// What this node's own operations will come to that are not agreed yet (../ahead.rs).
#[derive(Default)]
struct Foreseen {
    /// Each with the number of the last operation that has changed it.
    map: BTreeMap<Key, (Option<Vec<u8>>, u64)>,
    /// In the order of the operations.
    changed: VecDeque<(u64, Key)>,
}

impl Foreseen {
    fn set(&mut self, key: &[u8], value: Option<Vec<u8>>, number: u64) {
        let before = self.map.insert(Key::new(key), (value, number));
        if before.is_none_or(|(_, by)| by != number) {
            self.changed.push_back((number, Key::new(key)));
        }
    }

    /// All up to that operation is in the layers below.
    fn forget(&mut self, upto: u64) {
        while self
            .changed
            .front()
            .is_some_and(|(number, _)| *number <= upto)
        {
            let Some((number, key)) = self.changed.pop_front() else {
                return;
            };
            if self.map.get(&key).is_some_and(|(_, last)| *last == number) {
                self.map.remove(&key);
            }
        }
    }
}

#[derive(Default)]
struct State {
    foreseen: Foreseen,
    active: Overlay,
    frozen: Option<Arc<Overlay>>,
    /// Of all records; None when one that was replaced could not be found.
    sum: Option<Sum>,
}

/// Bytes for metadata; of free and growth some are needed already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapRoom {
    pub free: u64,
    pub growth: u64,
    pub needed: u64,
}

type Records = Database<'static, Bytes, Bytes>;
type Found<'t> = Result<Option<(&'t [u8], &'t [u8])>, heed::Error>;
type ReadTxn = RoTxn<'static, WithoutTls>;

/// How the path of the map ends: LMDB has one file in its directory.
pub const MAP_PATH: &str = "/meta/data.mdb";

/// The records as of a checkpoint, for another node.
struct Loan {
    number: u64,
    txn: ReadTxn,
    used: Instant,
    /// Of the file then.
    pages: usize,
}

impl Loan {
    /// As long as it lives LMDB uses no page again.
    fn is_over(&self, env: &Env<WithoutTls>) -> bool {
        let grown = env.info().last_page_number.saturating_sub(self.pages);
        self.used.elapsed() >= LOAN_MAX || grown > LOAN_PAGES.max(self.pages)
    }
}

/// It is over when nobody has read it for so long, or when the file has grown by so
/// much, or twice as large.
const LOAN_MAX: Duration = Duration::from_secs(10);
const LOAN_PAGES: usize = 1 << 18;
/// The number of the loan by which this node reads its own records.
pub const SCRUB: u64 = 0;

pub struct Meta {
    state: RwLock<State>,
    /// Held by a writer while it waits for that, and how many do.  The lock alone lets a
    /// reader that comes back at once in again, each time, before the writer is awake.
    turnstile: Mutex<()>,
    writers: AtomicUsize,
    /// Bytes of the active overlay, to be read without the lock.
    bytes: AtomicUsize,
    /// Idle read transactions, no older than the last commit but one; they
    /// are taken and given back under the shared lock.
    idle: Mutex<Vec<ReadTxn>>,
    loan: Mutex<Option<Loan>>,
    db: Records,
    env: Env<WithoutTls>,
    flush: Flush,
    path: PathBuf,
    map_size: usize,
    /// What was found, in words.
    damaged: Mutex<BTreeSet<String>>,
    /// LMDB has told an error: its transaction is good for nothing more.
    broken: AtomicBool,
    /// In a salvage: the keys whose absence proves nothing.
    lost: pages::Lost,
}

impl Meta {
    /// Opens the store in a directory, and makes it there if there is none.
    /// Its map grows to that size, or to what it has already.
    pub fn open(dir: &Path, map_size: usize) -> Result<Meta, MetaError> {
        Meta::open_as(dir, map_size, WRITE_MAP)
    }

    fn open_as(dir: &Path, map_size: usize, write_map: bool) -> Result<Meta, MetaError> {
        let begin = match write_map {
            true => preallocate(dir, map_size.min(STEP))?,
            false => map_size,
        };
        let env = open_env(dir, begin, write_map)?;
        let flush = flush::fsync(env.try_clone_inner_file()?);
        // The last process may have been killed in a commit that is visible now, and not
        // durable.  The log is about to be purged up to it.
        durably(&flush, || env.force_sync())?;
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
        let db = created?.commit().ok_or(MetaError::Corrupt("database"))?;
        let meta = Meta {
            state: RwLock::default(),
            turnstile: Mutex::default(),
            writers: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            idle: Mutex::default(),
            loan: Mutex::default(),
            db,
            env,
            flush,
            path: dir.join("data.mdb"),
            map_size: map_size.max(begin),
            damaged: Mutex::default(),
            broken: AtomicBool::new(false),
            lost: pages::Lost::default(),
        };
        match format(meta.get_committed(FORMAT_KEY)?.as_deref())? {
            FORMAT => {}
            found => return Err(MetaError::Format { found }),
        }
        let sum = match meta.saved_sum() {
            Some(sum) => Some(sum),
            None => meta.sum_up().ok(),
        };
        meta.exclusive().sum = sum;
        Ok(meta)
    }

    /// What the last checkpoint has noted, if that is of its own entry.
    fn saved_sum(&self) -> Option<Sum> {
        let saved = self.get_committed(DIGEST).ok()??;
        let (sum, applied) = saved.split_first_chunk()?;
        let is_current = self.get_committed(LAST_APPLIED).ok()?.as_deref() == Some(applied);
        is_current.then_some(Sum(u64::from_be_bytes(*sum)))
    }

    fn sum_up(&self) -> Result<Sum, MetaError> {
        let txn = self.env.read_txn()?;
        let mut sum = Sum::default();
        for record in self.db.iter(&txn)? {
            let (key, stored) = record?;
            sum = sum.with(stored_part(key, stored));
        }
        Ok(sum)
    }

    /// Does all of it in one transaction of LMDB's, again if the map has to grow.
    fn commit<T>(
        &self,
        write: impl Fn(&mut RwTxn<'_>) -> Result<T, MetaError>,
    ) -> Result<T, MetaError> {
        loop {
            let mut txn = self.env.write_txn()?;
            let done = write(&mut txn).and_then(|done| {
                durably(&self.flush, || txn.commit())?;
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
        let size = self.env.info().map_size;
        if size >= self.map_size {
            return Err(MetaError::Full { map_size: size });
        }
        // While it is lent no page is used again, and to grow ends that.
        let step = match self.loan.lock().is_some() {
            true => size.max(STEP),
            false => STEP,
        };
        let larger = preallocate_to(&self.path, size.saturating_add(step).min(self.map_size))?;
        let _nobody_reads = self.exclusive();
        self.idle.lock().clear();
        // Who has borrowed it begins anew.
        *self.loan.lock() = None;
        // SAFETY: all transactions are made and dropped under the lock, but for
        // the writer's, of which there is one at a time: this thread's, that is
        // over.
        if let Err(e) = unsafe { self.env.resize(larger) } {
            // There is no map any more, and others wait to read it.
            fatal!(e, "metadata");
        }
        Ok(())
    }

    /// A consistent view; apply waits while it lives, so let it be short.
    /// A thread that has one must not ask for another: a writer between the
    /// two would wait for the first and the second for the writer.
    pub fn read(&self) -> Reader<'_> {
        Reader(View::new(self, Hold::Shared(self.shared())))
    }

    /// Exclusive, for apply alone.
    pub fn write(&self) -> Writer<'_> {
        Writer(View::new(self, Hold::Exclusive(self.exclusive())))
    }

    /// The same as read(), with what is foreseen above all else.
    pub fn read_ahead(&self) -> Reader<'_> {
        let mut view = View::new(self, Hold::Shared(self.shared()));
        view.foresees = Some(0);
        Reader(view)
    }

    /// To foresee what the operation with that number, the next one, will come to.
    pub fn foresee(&self, number: u64) -> Writer<'_> {
        let mut view = View::new(self, Hold::Exclusive(self.exclusive()));
        view.foresees = Some(number);
        Writer(view)
    }

    /// Apply has come to that operation.
    pub fn came_true(&self, number: u64) {
        self.exclusive().foreseen.forget(number);
    }

    /// What the map can still take: without more of the disk, which is within
    /// its file or waits in the overlay, and by how much the file can grow.  A
    /// checkpoint writes each page that it changes anew, so there must be some
    /// to begin with.
    pub fn room(&self) -> Result<MapRoom, MetaError> {
        let view = self.read();
        let state = view.state();
        let frozen = state.frozen.as_ref().map_or(0, |f| f.bytes);
        let overlay = state.active.bytes + frozen;
        let stat = self.db.stat(view.txn()?)?;
        let page = u64::from(stat.page_size);
        let pages = stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        let used = page * pages as u64;
        let info = self.env.info();
        let file = match WRITE_MAP {
            true => info.map_size as u64,
            false => page * (info.last_page_number as u64 + 1),
        };
        let growth = (self.map_size as u64).saturating_sub(file);
        Ok(MapRoom {
            free: file.saturating_sub(used) + growth.min(WAITING),
            growth,
            needed: used.min(COPIES) + overlay as u64,
        })
    }

    /// Sums up all records anew, as they are by now, while everybody waits: what has
    /// changed behind our back is in no sum before that.
    pub fn recount(&self) -> Result<(), MetaError> {
        let mut tx = self.write();
        let mut sum = Sum::default();
        for record in tx.range(b"", b"")? {
            match record {
                Ok((key, value)) => sum = sum.with(part(key, Some(value))),
                Err(MetaError::Damaged { cause: None, .. }) => {}
                Err(e) => return Err(e),
            }
        }
        if let Hold::Exclusive(state) = &mut tx.0.hold {
            state.sum = Some(sum);
        }
        Ok(())
    }

    /// From now on it is an error to read these keys, unless they have been written.
    pub fn set_lost(&mut self, lost: pages::Lost) {
        self.lost = lost;
    }

    /// Bytes changed since the last freeze.
    pub fn overlay_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// First step of a checkpoint, between two entries: what is written from
    /// now on belongs to the next one.  False if the last is not committed.
    pub fn freeze(&self) -> bool {
        let mut state = self.exclusive();
        if state.frozen.is_some() {
            return false;
        }
        let applied = state
            .active
            .map
            .get(&Key::new(LAST_APPLIED))
            .cloned()
            .flatten();
        if let (Some(sum), Some(applied)) = (state.sum, applied) {
            let saved = [&sum.0.to_be_bytes()[..], &applied].concat();
            state.active.set(DIGEST, Some(saved));
        }
        state.frozen = Some(Arc::new(std::mem::take(&mut state.active)));
        self.bytes.store(0, Ordering::Relaxed);
        true
    }

    /// Second step of a checkpoint: the frozen overlay goes to disk, in one
    /// transaction, while readers and apply go on.  Nothing to do without a
    /// frozen overlay.  After an error the process must end, unless the disk is
    /// full: then nothing has happened, and it can be tried again.
    pub fn commit_frozen(&self) -> Result<(), MetaError> {
        let Some(frozen) = self.shared().frozen.clone() else {
            return Ok(());
        };
        self.loan.lock().take_if(|loan| loan.is_over(&self.env));
        let committed = self.commit(|txn| {
            for (key, value) in &frozen.map {
                // Beside a changed key LMDB could put it where the old one is not.
                let is_there = self.has(txn, key)?;
                match value {
                    Some(value) => put(&self.db, txn, key, value)?,
                    None if is_there => drop(self.db.delete(txn, key)?),
                    None => {}
                }
            }
            Ok(())
        });
        if let Err(e) = committed {
            *self.loan.lock() = None;
            return Err(e);
        }
        let mut state = self.exclusive();
        // The map is freed below, by the last owner, when the lock is gone.
        state.frozen = None;
        self.idle.lock().clear();
        drop(state);
        drop(frozen);
        Ok(())
    }

    /// Lends out all records as of the last checkpoint, by that number, one at a time.
    /// False while another is read.
    pub fn lend(&self, number: u64) -> Result<bool, MetaError> {
        off_runtime(|| self.begin_loan(number))
    }

    fn begin_loan(&self, number: u64) -> Result<bool, MetaError> {
        let _no_resize = self.shared();
        let mut loan = self.loan.lock();
        // Who only looks whether all is right can do that later.
        let is_read = |loan: &Loan| loan.number != SCRUB && !loan.is_over(&self.env);
        if loan.as_ref().is_some_and(is_read) {
            return Ok(false);
        }
        *loan = Some(Loan {
            number,
            txn: self.take_read()?,
            used: Instant::now(),
            pages: self.env.info().last_page_number,
        });
        Ok(true)
    }

    /// Reads from it, in order, from that key on, as long as `take` wants more.  Without
    /// more it is over.  False if it was before.
    pub fn lent(
        &self,
        number: u64,
        from: &[u8],
        mut take: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, MetaError> {
        let mut slot = self.loan.lock();
        let Some(loan) = slot.as_mut().filter(|loan| loan.number == number) else {
            return Ok(false);
        };
        loan.used = Instant::now();
        let is_lent = |key: &[u8]| !is_local(key) || LENT.contains(&key);
        // The checksums of contents come first, and are not lent.
        let bounds = (Bound::Included(from.max(DIGEST)), Bound::Unbounded);
        let records = self.db.range(&loan.txn, &bounds)?;
        for record in records {
            let (key, stored) = record.map_err(|e| self.damaged(from, Some(e)))?;
            let value = value(key, stored).ok_or_else(|| self.damaged(key, None))?;
            if is_lent(key) && !take(key, value) {
                return Ok(true);
            }
        }
        // Ending a transaction writes to the lock file too.
        off_runtime(|| *slot = None);
        Ok(true)
    }

    /// The sum of all records that were lent is another than the one which was noted with
    /// them: some are missing, or are those of earlier times.
    pub fn misses_some(&self) -> MetaError {
        self.damaged(DIGEST, None)
    }

    /// Takes in what another node has lent, durably.
    pub fn load(&self, records: &[(&[u8], &[u8])]) -> Result<(), MetaError> {
        self.commit(|txn| {
            for (key, value) in records {
                put(&self.db, txn, key, value)?;
            }
            Ok(())
        })
    }

    /// Whatever there is as of the last checkpoint: an error, if the disk has changed any
    /// of it.
    pub fn read_all(&self) -> Result<(), MetaError> {
        let txn = self.env.read_txn()?;
        for record in self.db.iter(&txn)? {
            let (key, stored) = record.map_err(|e| self.damaged(FORMAT_KEY, Some(e)))?;
            if value(key, stored).is_none() && !key.starts_with(CONTENT_SUMS) {
                return Err(self.damaged(key, None));
            }
        }
        Ok(())
    }

    /// Whether all has come that the other had, and nothing else.
    pub fn is_whole(&self) -> Result<bool, MetaError> {
        let sum = self.saved_sum();
        Ok(sum.is_some() && sum == Some(self.sum_up()?))
    }

    /// Straight from LMDB: the value as of the last checkpoint.
    pub fn get_committed(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MetaError> {
        let _no_resize = self.shared();
        let txn = self.env.read_txn()?;
        Ok(self.find(&txn, key)?.map(<[u8]>::to_vec))
    }

    /// What is wrong with the records that were read since the start.
    pub fn alarm(&self) -> Option<String> {
        let damaged = self.damaged.lock();
        let first = damaged.first()?;
        Some(match damaged.len() {
            1 => first.clone(),
            n => format!("{first}, and {} more", n - 1),
        })
    }

    /// Logged once for each record, for it may be read again and again.
    fn damaged(&self, key: &[u8], cause: Option<heed::Error>) -> MetaError {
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

    /// The value in LMDB.
    fn find<'t>(&self, txn: &'t RoTxn<'_>, key: &[u8]) -> Result<Option<&'t [u8]>, MetaError> {
        let Some(stored) = self.stored(txn, key)? else {
            return Ok(None);
        };
        match value(key, stored) {
            // It is made anew; with a wrong key it could not be written over.
            None if key.starts_with(CONTENT_SUMS) && is_key(key, stored) => {
                let (key, cause) = (key.to_vec(), None);
                Err(MetaError::Damaged { key, cause })
            }
            None => Err(self.damaged(key, None)),
            value => Ok(value),
        }
    }

    /// Whether LMDB has the key, with whatever value.
    fn has(&self, txn: &RoTxn<'_>, key: &[u8]) -> Result<bool, MetaError> {
        match self.stored(txn, key)? {
            Some(stored) if !is_key(key, stored) => Err(self.damaged(key, None)),
            stored => Ok(stored.is_some()),
        }
    }

    /// The record as it is, or that there is none.
    fn stored<'t>(&self, txn: &'t RoTxn<'_>, key: &[u8]) -> Result<Option<&'t [u8]>, MetaError> {
        if self.lost.has(key) {
            return Err(MetaError::Corrupt("record"));
        }
        let before = match self.db.get_lower_than_or_equal_to(txn, key) {
            Ok(Some((found, stored))) if found == key => return Ok(Some(stored)),
            found => self.checked(key, found)?,
        };
        let after = self.checked(key, self.db.get_greater_than(txn, key))?;
        match before.is_some_and(|k| k > key) || after.is_some_and(|k| k < key) {
            true => Err(self.damaged(key, None)),
            false => Ok(None),
        }
    }

    /// A key beside the one that was looked for, if there is any.
    fn checked<'t>(&self, key: &[u8], found: Found<'t>) -> Result<Option<&'t [u8]>, MetaError> {
        match found {
            Ok(Some((near, stored))) if is_key(near, stored) => Ok(Some(near)),
            Ok(Some((near, _))) => Err(self.damaged(near, None)),
            Ok(None) => Ok(None),
            Err(e) => Err(self.damaged(key, Some(e))),
        }
    }

    /// An idle read transaction, or a new one.  The caller holds the lock.
    fn take_read(&self) -> Result<ReadTxn, MetaError> {
        let idle = self.idle.lock().pop();
        idle.map_or_else(|| off_runtime(|| self.begin_reads()), Ok)
    }

    /// Begins a read transaction, and some idle ones.  Beginning one writes to the mapped lock
    /// file, which blocks while the disk is stalled; using an idle one does not.
    fn begin_reads(&self) -> Result<ReadTxn, MetaError> {
        for _ in 0..SPARE_READS {
            let spare = self.env.clone().static_read_txn()?;
            self.idle.lock().push(spare);
        }
        Ok(self.env.clone().static_read_txn()?)
    }

    fn shared(&self) -> RwLockReadGuard<'_, State> {
        if self.writers.load(Ordering::Relaxed) > 0 {
            drop(locked(
                || self.turnstile.try_lock(),
                || self.turnstile.lock(),
            ));
        }
        locked(|| self.state.try_read(), || self.state.read())
    }

    fn exclusive(&self) -> RwLockWriteGuard<'_, State> {
        let wait = || {
            self.writers.fetch_add(1, Ordering::Relaxed);
            let _first = self.turnstile.lock();
            let state = self.state.write();
            self.writers.fetch_sub(1, Ordering::Relaxed);
            state
        };
        locked(|| self.state.try_write(), wait)
    }
}

/// Takes the lock.  It is free after some microseconds mostly, but after an entry
/// that does much in milliseconds.  A task that has to wait so long leaves its
/// thread of the runtime to the others, heartbeats among them.
fn locked<G>(attempt: impl Fn() -> Option<G>, wait: impl FnOnce() -> G) -> G {
    for _ in 0..SPINS {
        match attempt() {
            Some(guard) => return guard,
            None => spin_loop(),
        }
    }
    off_runtime(wait)
}

/// Runs what may block while the runtime's other tasks go on in another thread.
fn off_runtime<T>(wait: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(wait),
        _ => wait(),
    }
}

#[allow(unsafe_code)]
fn open_env(dir: &Path, map_size: usize, write_map: bool) -> Result<Env<WithoutTls>, MetaError> {
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    options
        .map_size(map_size)
        .max_readers(MAX_READERS)
        .max_dbs(1);
    if write_map {
        // SAFETY: a writable map needs that nobody else writes to the file or
        // to stray addresses of the map; the first is the reason for the lock
        // on the data directory, the second that the rest of raftd is safe.
        unsafe { options.flags(EnvFlags::WRITE_MAP) };
    }
    // SAFETY: the map must not change underneath: the data directory is
    // raftd's own and locked by it, on a local disk, and LMDB locks as well.
    Ok(unsafe { options.open(dir) }?)
}

fn format(value: Option<&[u8]>) -> Result<u32, MetaError> {
    let bytes = value.and_then(|v| v.try_into().ok());
    bytes
        .map(u32::from_be_bytes)
        .ok_or(MetaError::Corrupt("format"))
}

fn put(
    db: &Database<'_, Bytes, Bytes>,
    txn: &mut RwTxn<'_>,
    key: &[u8],
    value: &[u8],
) -> Result<(), heed::Error> {
    db.put_reserved(txn, key, SUMS + value.len(), |space| {
        space.write_all(&sums(key, value))?;
        space.write_all(value)
    })
}

/// What LMDB begins a file with, and what a map is a multiple of.
const HEAD: usize = 64 << 10;

/// Makes the file of a writable map, at least of that size.  Answers the size
/// to map: a map grows, wherever an interrupted attempt has left its end, and
/// never shrinks.
fn preallocate(dir: &Path, map_size: usize) -> Result<usize, MetaError> {
    let path = dir.join("data.mdb");
    if path.exists() {
        return preallocate_to(&path, map_size);
    }
    // LMDB must write its first pages itself; an interrupted attempt is made
    // again from the beginning.
    let new = dir.join("new");
    match fs::remove_dir_all(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e.into()),
        _ => fs::create_dir(&new)?,
    }
    let env = open_env(&new, HEAD, true)?;
    let flush = flush::fsync(env.try_clone_inner_file()?);
    durably(&flush, || env.force_sync())?;
    env.prepare_for_closing().wait();
    let file = File::options()
        .read(true)
        .write(true)
        .open(new.join("data.mdb"))?;
    let mut head = Vec::new();
    io::Read::read_to_end(&mut &file, &mut head)?;
    file.write_all_at(&head, 0)?;
    file::inodes::register()?;
    fill(&file, head.len() as u64, map_size as u64)?;
    fs::rename(new.join("data.mdb"), &path)?;
    fs::remove_dir_all(&new)?;
    file::sync_dir(dir)?;
    Ok(map_size)
}

/// Gives all of a writable map real blocks, since a store through a map into
/// a hole of a full file system is SIGBUS.
fn preallocate_to(path: &Path, map_size: usize) -> Result<usize, MetaError> {
    let file = file::open_retrying(File::options().write(true), path)?;
    let len = file.metadata()?.len();
    let size = map_size.max(len as usize).next_multiple_of(HEAD);
    if let Err(e) = fill(&file, len, size as u64) {
        // What the disk still had is for others.  A file that stays longer does
        // no harm.
        let _ = file.set_len(len);
        return Err(e.into());
    }
    Ok(size)
}

fn fill(file: &File, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; 1 << 20];
    let mut at = from;
    while at < to {
        let n = zeros.len().min((to - at) as usize);
        file.write_all_at(zeros.get(..n).unwrap_or_default(), at)?;
        at += n as u64;
    }
    file.sync_all()
}

enum Hold<'m> {
    Shared(RwLockReadGuard<'m, State>),
    Exclusive(RwLockWriteGuard<'m, State>),
}

/// What readers and writers can both do.  Values are borrowed from where they
/// are, without a copy.
pub struct View<'m> {
    meta: &'m Meta,
    txn: OnceCell<ReadTxn>,
    hold: Hold<'m>,
    /// It sees what is foreseen, and a writer changes it by that operation.
    foresees: Option<u64>,
}

impl<'m> View<'m> {
    fn new(meta: &'m Meta, hold: Hold<'m>) -> View<'m> {
        View {
            meta,
            txn: OnceCell::new(),
            hold,
            foresees: None,
        }
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<&[u8]>, MetaError> {
        let (state, key) = (self.state(), &Key::new(key));
        if self.foresees.is_some() {
            if let Some((value, _)) = state.foreseen.map.get(key) {
                return Ok(value.as_deref());
            }
        }
        if let Some(value) = state.active.map.get(key) {
            return Ok(value.as_deref());
        }
        if let Some(value) = state.frozen.as_ref().and_then(|f| f.map.get(key)) {
            return Ok(value.as_deref());
        }
        self.meta.find(self.txn()?, key)
    }

    /// A value decoded; `what` names it if it cannot be.
    pub fn load<T: DeserializeOwned>(
        &self,
        key: &[u8],
        what: &'static str,
    ) -> Result<Option<T>, MetaError> {
        self.get(key)?.map(|v| decode(v, what)).transpose()
    }

    /// All keys with this prefix from `from` on, in order.
    pub fn range(&self, from: &[u8], prefix: &[u8]) -> Result<Range<'_>, MetaError> {
        let first = from.max(prefix);
        if self.meta.lost.meets(first, prefix) {
            return Err(MetaError::Corrupt("record"));
        }
        if !first.is_empty() {
            // What it would begin with could stand there.
            let before = self.meta.db.get_lower_than(self.txn()?, first);
            self.meta.checked(first, before)?;
        }
        self.scan(from, prefix)
    }

    /// The same, for who finds out by himself when the first ones are missing.
    pub fn scan(&self, from: &[u8], prefix: &[u8]) -> Result<Range<'_>, MetaError> {
        let from = from.max(prefix);
        let bounds = (Bound::Included(from), Bound::Unbounded);
        let state = self.state();
        let txn = self.txn()?;
        // LMDB knows no empty keys, not even as a bound.
        let lmdb = if from.is_empty() {
            self.meta.db.range(txn, &(..))
        } else {
            self.meta.db.range(txn, &bounds)
        };
        let lmdb = Stored {
            meta: self.meta,
            from: from.to_vec(),
            records: lmdb.map_err(|e| self.meta.damaged(from, Some(e)))?,
        };
        let from = &Key::new(from);
        let foreseen = self.foresees.map(|_| &state.foreseen.map);
        Ok(Range {
            meta: self.meta,
            foreseen: foreseen.map(|map| map.range(from..).peekable()),
            active: state.active.map.range(from..).peekable(),
            frozen: state
                .frozen
                .as_ref()
                .map(|f| f.map.range(from..).peekable()),
            lmdb: lmdb.peekable(),
            prefix: prefix.to_vec(),
        })
    }

    /// What a record adds to the sum of all that a layer below the active one has;
    /// None if there is none.
    fn below(&self, key: &[u8]) -> Result<Option<Sum>, MetaError> {
        let frozen = self.state().frozen.as_ref();
        if let Some(value) = frozen.and_then(|f| f.map.get(&Key::new(key))) {
            return Ok(value.as_deref().map(|value| part(key, Some(value))));
        }
        match self.meta.stored(self.txn()?, key)? {
            Some(stored) if !is_key(key, stored) => Err(self.meta.damaged(key, None)),
            stored => Ok(stored.map(|stored| stored_part(key, stored))),
        }
    }

    /// The sum of all records of the tree, as digest.rs has it, if it is known.
    pub fn sum(&self) -> Option<Sum> {
        self.state().sum
    }

    fn state(&self) -> &State {
        match &self.hold {
            Hold::Shared(state) => state,
            Hold::Exclusive(state) => state,
        }
    }

    fn txn(&self) -> Result<&ReadTxn, MetaError> {
        if let Some(txn) = self.txn.get() {
            return Ok(txn);
        }
        let txn = self.meta.take_read()?;
        Ok(self.txn.get_or_init(|| txn))
    }
}

impl Drop for View<'_> {
    fn drop(&mut self) {
        // The lock is still held, so the transaction cannot be stale.
        if let Some(txn) = self.txn.take() {
            let mut idle = self.meta.idle.lock();
            if idle.len() < MAX_IDLE && !self.meta.broken.load(Ordering::Relaxed) {
                idle.push(txn);
            }
        }
    }
}

pub struct Reader<'m>(View<'m>);

impl<'m> Deref for Reader<'m> {
    type Target = View<'m>;

    fn deref(&self) -> &View<'m> {
        &self.0
    }
}

pub struct Writer<'m>(View<'m>);

impl<'m> Deref for Writer<'m> {
    type Target = View<'m>;

    fn deref(&self) -> &View<'m> {
        &self.0
    }
}

impl Writer<'_> {
    pub fn put(&mut self, key: &[u8], value: Vec<u8>) {
        if let Some((foreseen, number)) = self.foreseen() {
            return foreseen.set(key, Some(value), number);
        }
        let old = match self.state().active.map.get(&Key::new(key)) {
            Some(value) => Some(part(key, value.as_deref())),
            None if is_local(key) => Some(Sum::default()),
            None => self.below(key).map(Option::unwrap_or_default).ok(),
        };
        let new = part(key, Some(&value));
        self.change(old.map(|old| (old, new)), |active| {
            active.set(key, Some(value));
        });
    }

    /// The same for who has just read what is there, so that it need not be found
    /// again: of many records that would be most of the work.
    pub fn replace(&mut self, key: &[u8], old: Option<&[u8]>, value: Vec<u8>) {
        if let Some((foreseen, number)) = self.foreseen() {
            return foreseen.set(key, Some(value), number);
        }
        let sums = (part(key, old), part(key, Some(&value)));
        self.change(Some(sums), |active| {
            active.set(key, Some(value));
        });
    }

    /// What the layers below never knew leaves no trace in the overlay, so
    /// that short lives (replies, temporary files) never reach the disk.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), MetaError> {
        if let Some((foreseen, number)) = self.foreseen() {
            foreseen.set(key, None, number);
            return Ok(());
        }
        let below = self.below(key)?;
        let old = match self.state().active.map.get(&Key::new(key)) {
            Some(value) => part(key, value.as_deref()),
            None => below.unwrap_or_default(),
        };
        self.change(Some((old, Sum::default())), |active| match below {
            Some(_) => active.set(key, None),
            None => active.forget(key),
        });
        Ok(())
    }

    /// Where it writes if that is not agreed yet, and by which operation.
    fn foreseen(&mut self) -> Option<(&mut Foreseen, u64)> {
        match (&mut self.0.hold, self.0.foresees) {
            (Hold::Exclusive(state), Some(number)) => Some((&mut state.foreseen, number)),
            _ => None,
        }
    }

    /// Encodes and puts.
    pub fn save<T: Serialize>(
        &mut self,
        key: &[u8],
        value: &T,
        what: &'static str,
    ) -> Result<(), MetaError> {
        self.put(key, encode(value, what)?);
        Ok(())
    }

    /// Changes a record, which has added that to the sum, if that is known, and now
    /// adds this.
    fn change(&mut self, sums: Option<(Sum, Sum)>, change: impl FnOnce(&mut Overlay)) {
        // A Writer is made with the exclusive lock and no other way.
        if let Hold::Exclusive(state) = &mut self.0.hold {
            let all = state.sum.zip(sums);
            state.sum = all.map(|(all, (old, new))| all.without(old).with(new));
            change(&mut state.active);
            let bytes = state.active.bytes;
            self.0.meta.bytes.store(bytes, Ordering::Relaxed);
        }
    }
}

/// A key and the value above all others; None is deleted.
type Item<'v> = (&'v [u8], Option<&'v [u8]>);

type Layer<'v, T = Option<Vec<u8>>> = Peekable<btree_map::Range<'v, Key, T>>;

/// Records of LMDB in order, of which only the keys have been looked at.
struct Stored<'v> {
    meta: &'v Meta,
    from: Vec<u8>,
    records: heed::RoRange<'v, Bytes, Bytes>,
}

impl<'v> Iterator for Stored<'v> {
    type Item = Result<(&'v [u8], &'v [u8]), MetaError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.records.next()? {
            Ok((key, stored)) if is_key(key, stored) => Ok((key, stored)),
            Ok((key, _)) => Err(self.meta.damaged(key, None)),
            Err(e) => Err(self.meta.damaged(&self.from, Some(e))),
        })
    }
}

/// Keys and values of all layers merged; the upper hides the lower.
pub struct Range<'v> {
    meta: &'v Meta,
    foreseen: Option<Layer<'v, (Option<Vec<u8>>, u64)>>,
    active: Layer<'v>,
    frozen: Option<Layer<'v>>,
    lmdb: Peekable<Stored<'v>>,
    prefix: Vec<u8>,
}

impl<'v> Range<'v> {
    /// The lowest key of all layers with its uppermost value; None behind the
    /// last one.  That LMDB's next is another's must be sure, its value not.
    fn step(&mut self) -> Result<Option<Item<'v>>, MetaError> {
        let lmdb = match self.lmdb.next_if(Result::is_err) {
            Some(Err(e)) => return Err(e),
            _ => self.lmdb.peek().and_then(|r| r.as_ref().ok()).copied(),
        };
        let active = self.active.peek().map(|(k, _)| k.as_slice());
        let frozen = self.frozen.as_mut().and_then(Peekable::peek);
        let frozen = frozen.map(|(k, _)| k.as_slice());
        let foreseen = self.foreseen.as_mut().and_then(Peekable::peek);
        let foreseen = foreseen.map(|(k, _)| k.as_slice());
        let layers = [foreseen, active, frozen, lmdb.map(|(k, _)| k)];
        let Some(key) = layers.into_iter().flatten().min() else {
            return Ok(None);
        };
        if !key.starts_with(&self.prefix) {
            return Ok(None);
        }
        let stored = lmdb.filter(|(k, _)| *k == key).map(|(_, stored)| stored);
        if stored.is_some() {
            self.lmdb.next();
        }
        let mut upper = None;
        if frozen == Some(key) {
            upper = self.frozen.as_mut().and_then(Iterator::next);
        }
        if active == Some(key) {
            upper = self.active.next();
        }
        let mut upper = upper.map(|(_, value)| value);
        if foreseen == Some(key) {
            let next = self.foreseen.as_mut().and_then(Iterator::next);
            upper = next.map(|(_, (value, _))| value);
        }
        let value = match (upper, stored) {
            (Some(value), _) => value.as_deref(),
            (None, Some(stored)) => match value(key, stored) {
                None => return Err(self.meta.damaged(key, None)),
                value => value,
            },
            (None, None) => None,
        };
        Ok(Some((key, value)))
    }
}

impl<'v> Iterator for Range<'v> {
    type Item = Result<(&'v [u8], &'v [u8]), MetaError>;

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

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    const MIB: usize = 1 << 20;

    /// A directory of one test's own, gone with it.
    struct Dir(PathBuf);

    impl Dir {
        fn new(name: &str) -> Dir {
            let name = format!("dfsd-meta-{}-{name}", std::process::id());
            let dir = Dir(std::env::temp_dir().join(name));
            fs::create_dir(&dir.0).unwrap();
            dir
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn all(v: &View<'_>, from: &str, prefix: &str) -> String {
        let items = v.range(from.as_bytes(), prefix.as_bytes()).unwrap();
        let pairs = items.map(|item| {
            let (k, v) = item.unwrap();
            let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
            format!("{}={}", text(k), text(v))
        });
        pairs
            .filter(|p| !p.starts_with('!'))
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn put(meta: &Meta, pairs: &[(&str, &str)]) {
        let mut tx = meta.write();
        for (k, v) in pairs {
            tx.put(k.as_bytes(), v.as_bytes().to_vec());
        }
    }

    fn checkpoint(meta: &Meta) {
        assert!(meta.freeze());
        meta.commit_frozen().unwrap();
    }

    /// It is above all else until apply has come to it, and never in a checkpoint.
    #[test]
    fn what_is_foreseen() {
        let dir = Dir::new("foreseen");
        let meta = Meta::open(&dir.0, MIB).unwrap();
        put(&meta, &[("a", "1"), ("b", "1"), ("c", "1")]);
        checkpoint(&meta);
        put(&meta, &[("b", "2")]);
        {
            let mut tx = meta.foresee(1);
            tx.put(b"b", b"3".to_vec());
            tx.delete(b"a").unwrap();
            tx.put(b"d", b"3".to_vec());
            assert_eq!(all(&tx, "", ""), "b=3 c=1 d=3");
        }
        meta.foresee(2).put(b"d", b"4".to_vec());
        assert_eq!(all(&meta.read(), "", ""), "a=1 b=2 c=1");
        assert_eq!(all(&meta.read_ahead(), "", ""), "b=3 c=1 d=4");
        checkpoint(&meta);
        assert_eq!(all(&meta.read(), "", ""), "a=1 b=2 c=1");
        put(&meta, &[("b", "3"), ("d", "3")]);
        meta.write().delete(b"a").unwrap();
        meta.came_true(1);
        assert_eq!(all(&meta.read_ahead(), "", ""), "b=3 c=1 d=4");
        put(&meta, &[("d", "4")]);
        meta.came_true(2);
        assert!(meta.exclusive().foreseen.map.is_empty());
        assert_eq!(all(&meta.read_ahead(), "", ""), "b=3 c=1 d=4");
    }

    /// Apply may hold the lock for some time; the runtime goes on.
    #[test]
    fn who_waits_leaves_its_thread_to_others() {
        let dir = Dir::new("wait");
        let meta = Arc::new(Meta::open(&dir.0, MIB).unwrap());
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).build().unwrap();
        let (tx, rx) = std::sync::mpsc::channel();
        let writer = meta.write();
        let (reader, begun) = (meta.clone(), tx.clone());
        let waits = runtime.spawn(async move {
            begun.send("waits").unwrap();
            reader.read().get(b"a").unwrap().is_none()
        });
        let limit = std::time::Duration::from_secs(30);
        assert_eq!(rx.recv_timeout(limit), Ok("waits"));
        runtime.spawn(async move { tx.send("runs") });
        assert_eq!(rx.recv_timeout(limit), Ok("runs"));
        drop(writer);
        assert!(runtime.block_on(waits).unwrap());
    }

    #[test]
    fn layers() {
        let dir = Dir::new("layers");
        let meta = Meta::open(&dir.0, MIB).unwrap();
        put(
            &meta,
            &[("a1", "lmdb"), ("a2", "lmdb"), ("a3", "lmdb"), ("b", "x")],
        );
        checkpoint(&meta);
        put(&meta, &[("a2", "frozen"), ("a4", "frozen")]);
        meta.write().delete(b"a1").unwrap();
        assert!(meta.freeze());
        assert!(!meta.freeze());
        put(
            &meta,
            &[("a0", "active"), ("a4", "active"), ("a1", "again")],
        );
        meta.write().delete(b"a3").unwrap();

        let want = "a0=active a1=again a2=frozen a4=active";
        assert_eq!(all(&meta.read(), "", "a"), want);
        assert_eq!(all(&meta.read(), "a2", "a"), "a2=frozen a4=active");
        assert_eq!(all(&meta.read(), "a5", "a"), "");
        assert_eq!(all(&meta.read(), "", ""), format!("{want} b=x"));
        assert_eq!(meta.read().get(b"a3").unwrap(), None);
        assert_eq!(meta.read().get(b"a2").unwrap(), Some(&b"frozen"[..]));
        assert_eq!(meta.get_committed(b"a2").unwrap(), Some(b"lmdb".to_vec()));

        meta.commit_frozen().unwrap();
        assert_eq!(all(&meta.read(), "", "a"), want);
        assert_eq!(meta.get_committed(b"a2").unwrap(), Some(b"frozen".to_vec()));
        assert_eq!(meta.get_committed(b"a1").unwrap(), None);
        assert_eq!(meta.get_committed(b"a3").unwrap(), Some(b"lmdb".to_vec()));
        checkpoint(&meta);
        assert_eq!(all(&meta.read(), "", "a"), want);
        assert_eq!(meta.get_committed(b"a3").unwrap(), None);
    }

    /// As of one checkpoint, whatever comes after it, and as long as somebody reads.
    #[test]
    fn records_are_lent() {
        let (dir, other) = (Dir::new("lends"), Dir::new("borrows"));
        let meta = Meta::open(&dir.0, MIB).unwrap();
        let key = |n: u32| format!("{n:04}").into_bytes();
        for n in 0..1000 {
            meta.write().put(&key(n), vec![n as u8; 50]);
        }
        put(&meta, &[("!last_applied", "7"), ("!dead", "x")]);
        checkpoint(&meta);
        let want = sum(&meta);
        assert!(meta.lend(1).unwrap());
        assert!(!meta.lend(2).unwrap() && !meta.lent(2, b"", |_, _| true).unwrap());
        let new = Meta::open(&other.0, MIB).unwrap();
        let (mut from, mut parts) = (Vec::new(), 0);
        loop {
            let (mut records, mut next) = (Vec::new(), None);
            let lent = meta.lent(1, &from, |key, value| {
                if records.len() == 100 {
                    next = Some(key.to_vec());
                    return false;
                }
                records.push((key.to_vec(), value.to_vec()));
                true
            });
            assert!(lent.unwrap());
            assert!(!new.is_whole().unwrap());
            let records: Vec<_> = records.iter().map(|(k, v)| (&k[..], &v[..])).collect();
            new.load(&records).unwrap();
            parts += 1;
            meta.write().put(&key(5000 + parts), vec![1]);
            meta.write().delete(&key(parts * 90)).unwrap();
            checkpoint(&meta);
            match next {
                Some(next) => from = next,
                None => break,
            }
        }
        assert!(parts > 10 && new.is_whole().unwrap());
        assert!(!meta.lent(1, b"", |_, _| true).unwrap() && meta.lend(2).unwrap());
        put(&meta, &[("!dead", "")]);
        let has = |meta: &Meta, key: &[u8]| meta.get_committed(key).unwrap().is_some();
        assert!(has(&meta, b"!dead") && !has(&new, b"!dead"));
        assert!(has(&new, LAST_APPLIED) && sum(&new).0 == want.0 - 1);
        new.load(&[(b"0001", b"another")]).unwrap();
        assert!(!new.is_whole().unwrap());
    }

    /// Whatever the way to it, and whoever has noted it.
    #[test]
    fn the_sum_is_that_of_the_records() {
        let dir = Dir::new("sum");
        let open = || Meta::open(&dir.0, MIB).unwrap();
        let counted = |meta: &Meta| {
            let v = meta.read();
            let records = v.range(b"", b"").unwrap().map(Result::unwrap);
            records.fold(Sum::default(), |sum, (k, v)| sum.with(part(k, Some(v))))
        };
        let meta = open();
        assert_eq!(meta.read().sum(), Some(Sum::default()));
        for turn in 0..2000u32 {
            let random = turn.wrapping_mul(0x9e37_79b9);
            let key = format!("{}", random >> 25);
            match random % 3 {
                0 => meta.write().delete(key.as_bytes()).unwrap(),
                _ => put(&meta, &[(&key, &turn.to_string()), ("!own", &key)]),
            }
            match turn % 100 {
                50 => assert!(meta.freeze()),
                70 => meta.commit_frozen().unwrap(),
                _ => {}
            }
            assert_eq!(meta.read().sum(), Some(counted(&meta)), "{turn}");
        }
        let sum = meta.read().sum();
        assert_ne!(sum, Some(Sum::default()));
        meta.write().put(LAST_APPLIED, vec![7]);
        checkpoint(&meta);
        drop(meta);

        // It is what was noted, and not what is there by now.
        let meta = open();
        assert_eq!(meta.read().sum(), sum);
        put(&meta, &[("new", "x")]);
        let with_new = meta.read().sum();
        assert_ne!(with_new, sum);
        meta.exclusive().sum = Some(Sum(1));
        meta.recount().unwrap();
        assert_eq!(meta.read().sum(), with_new);
        meta.exclusive().sum = Some(Sum(1));
        meta.write().put(LAST_APPLIED, vec![8]);
        checkpoint(&meta);
        drop(meta);
        let meta = open();
        assert_eq!(meta.read().sum(), Some(Sum(1)));

        // Somebody who knows no sums has changed something.
        meta.write().put(LAST_APPLIED, vec![9]);
        meta.exclusive().sum = None;
        checkpoint(&meta);
        drop(meta);
        assert_eq!(open().read().sum(), with_new);
    }

    #[test]
    fn overlay_is_lost_without_commit() {
        let dir = Dir::new("reopen");
        let meta = Meta::open(&dir.0, MIB).unwrap();
        put(&meta, &[("a", "1")]);
        checkpoint(&meta);
        put(&meta, &[("a", "2"), ("b", "2")]);
        assert!(meta.freeze());
        drop(meta);
        let meta = Meta::open(&dir.0, MIB).unwrap();
        assert_eq!(all(&meta.read(), "", ""), "a=1");
    }

    #[test]
    fn bytes_of_the_overlay() {
        let dir = Dir::new("bytes");
        let meta = Meta::open(&dir.0, MIB).unwrap();
        assert_eq!(meta.overlay_bytes(), 0);
        put(&meta, &[("key", "value")]);
        assert_eq!(meta.overlay_bytes(), 8 + ENTRY_COST);
        put(&meta, &[("key", "v")]);
        assert_eq!(meta.overlay_bytes(), 4 + ENTRY_COST);
        meta.write().delete(b"key").unwrap();
        assert_eq!(meta.overlay_bytes(), 0, "nothing below knows it");
        put(&meta, &[("key", "value")]);
        assert!(meta.freeze());
        assert_eq!(meta.overlay_bytes(), 0);
        meta.write().delete(b"key").unwrap();
        assert_eq!(meta.overlay_bytes(), 3 + ENTRY_COST, "frozen has it");
        meta.commit_frozen().unwrap();
        assert_eq!(meta.read().get(b"key").unwrap(), None);
    }

    #[test]
    fn map_full_is_an_error() {
        let dir = Dir::new("full");
        let meta = Meta::open(&dir.0, 128 << 10).unwrap();
        let mut tx = meta.write();
        for n in 0..200u32 {
            tx.put(&n.to_be_bytes(), vec![7; 1000]);
        }
        drop(tx);
        assert!(meta.freeze());
        match meta.commit_frozen() {
            Err(MetaError::Full { map_size }) => assert_eq!(map_size, 128 << 10),
            other => panic!("{other:?}"),
        }
        // What was there is still read.
        let value = meta
            .read()
            .get(&7u32.to_be_bytes())
            .unwrap()
            .map(<[u8]>::len);
        assert_eq!(value, Some(1000));
    }

    #[test]
    fn room_follows_what_is_stored() {
        let dir = Dir::new("room");
        let meta = Meta::open(&dir.0, 64 * MIB).unwrap();
        let left = |meta: &Meta| {
            let room = meta.room().unwrap();
            (room.free + room.growth).saturating_sub(room.needed)
        };
        let empty = left(&meta);
        let mut tx = meta.write();
        for n in 0..4000u32 {
            tx.put(&n.to_be_bytes(), vec![7; 1000]);
        }
        drop(tx);
        let waiting = left(&meta);
        assert!(waiting + 4_000_000 <= empty, "{waiting} {empty}");
        checkpoint(&meta);
        let stored = left(&meta);
        assert!(stored + 4_000_000 <= empty, "{stored} {empty}");
        let mut tx = meta.write();
        for n in 0..4000u32 {
            tx.delete(&n.to_be_bytes()).unwrap();
        }
        drop(tx);
        checkpoint(&meta);
        let again = left(&meta);
        assert!(again > stored + 4_000_000, "{again} {stored}");
    }

    #[test]
    fn other_formats_are_refused() {
        let dir = Dir::new("format");
        let meta = Meta::open(&dir.0, MIB).unwrap();
        meta.write().put(FORMAT_KEY, 7u32.to_be_bytes().to_vec());
        checkpoint(&meta);
        drop(meta);
        match Meta::open(&dir.0, MIB).map(|_| ()) {
            Err(e @ MetaError::Format { found: 7 }) => {
                assert_eq!(e.to_string(), "metadata: format 7, need format 2")
            }
            other => panic!("{other:?}"),
        }
        fs::write(dir.0.join("data.mdb"), [0x5a; 8192]).unwrap();
        assert!(Meta::open(&dir.0, MIB).is_err());
    }

    /// The bytes with a bit of that record changed, also where a page has a copy
    /// that it does not use any more.
    fn rot(good: &[u8], record: &[u8], at: usize, bit: u32) -> Vec<u8> {
        let mut bad = good.to_vec();
        for (n, window) in good.windows(record.len()).enumerate() {
            if window == record {
                bad[n + at] ^= 1 << bit;
            }
        }
        assert!(bad != good);
        bad
    }

    /// Whichever bit of whichever record has changed: each key has its value, is
    /// missing, or is an error, and a checkpoint makes nothing worse.
    #[test]
    fn changed_records_are_noticed() {
        let dir = Dir::new("damaged");
        let key = |n: u32| format!("{:08x}", n.wrapping_mul(0x9e37_79b9)).into_bytes();
        let text = |n: u32| vec![b'a' + (n % 26) as u8; (n % 61) as usize];
        let meta = Meta::open(&dir.0, MIB).unwrap();
        for n in 0..1000 {
            meta.write().put(&key(n), text(n));
        }
        checkpoint(&meta);
        drop(meta);
        let path = dir.0.join("data.mdb");
        let good = fs::read(&path).unwrap();

        for turn in 0..150u32 {
            let changed = turn * 6;
            let (key_of, its_text) = (key(changed), text(changed));
            let record = [&key_of[..], &sums(&key_of, &its_text), &its_text].concat();
            let at = (turn * 7) as usize % record.len();
            fs::write(&path, rot(&good, &record, at, turn % 8)).unwrap();

            let meta = Meta::open(&dir.0, MIB).unwrap();
            let look = |upto: u32| {
                let mut errors = 0;
                for n in 0..2000 {
                    match meta.read().get(&key(n)) {
                        Ok(Some(found)) => assert!(n < upto && found == text(n)),
                        Ok(None) => assert!(n >= upto, "{turn}: {n}"),
                        Err(MetaError::Damaged { .. }) => errors += 1,
                        Err(e) => panic!("{e}"),
                    }
                }
                let mut errors_of_all = 0;
                for item in meta.read().range(b"", b"").unwrap() {
                    match item {
                        Ok((k, v)) => assert!(k == FORMAT_KEY || v.len() < 61),
                        Err(_) => errors_of_all += 1,
                    }
                }
                assert_eq!(errors_of_all, 1, "{turn}");
                errors
            };
            let errors = look(1000);
            let in_value = at >= key_of.len() + 4;
            assert!(errors == 1 || errors > 0 && !in_value, "{turn}: {errors}");
            assert!(meta.alarm().unwrap().contains("wrong checksum"));
            for n in 1000..1100 {
                meta.write().put(&key(n), text(n));
            }
            assert!(meta.freeze());
            match meta.commit_frozen() {
                Ok(()) => assert!(look(1100) > 0),
                Err(e) => assert!(!in_value, "{e}"),
            }
        }
    }

    #[test]
    fn a_changed_value_can_be_replaced() {
        let dir = Dir::new("replaced");
        let meta = Meta::open(&dir.0, MIB).unwrap();
        put(&meta, &[("a", "one"), ("b", "rotten"), ("c", "three")]);
        checkpoint(&meta);
        drop(meta);
        let path = dir.0.join("data.mdb");
        let good = fs::read(&path).unwrap();
        fs::write(&path, rot(&good, b"rotten", 1, 0)).unwrap();
        let meta = Meta::open(&dir.0, MIB).unwrap();
        assert!(meta.read().get(b"b").is_err() && meta.get_committed(b"b").is_err());
        assert_eq!(meta.read().get(b"bb").unwrap(), None);
        assert_eq!(all(&meta.read(), "", "a"), "a=one");
        assert_eq!(all(&meta.read(), "c", "c"), "c=three");
        put(&meta, &[("b", "new")]);
        assert_eq!(all(&meta.read(), "", ""), "a=one b=new c=three");
        checkpoint(&meta);
        assert_eq!(all(&meta.read(), "", ""), "a=one b=new c=three");
    }

    /// About 20 MiB.
    fn many(meta: &Meta) {
        let mut tx = meta.write();
        for n in 0..50_000u32 {
            let key = n.wrapping_mul(0x9e37_79b9).to_be_bytes();
            tx.put(&[&b"x"[..], &key].concat(), vec![n as u8; 400]);
        }
    }

    fn sum(meta: &Meta) -> (usize, u32) {
        let items = meta.read();
        let items = items.range(b"", b"").unwrap().map(Result::unwrap);
        items.fold((0, 0), |(n, crc), (k, v)| {
            (n + 1, crc32c_append(crc32c_append(crc, k), v))
        })
    }

    #[test]
    fn preallocated_map() {
        use std::os::unix::fs::MetadataExt;
        let dir = Dir::new("prealloc");
        fs::create_dir(dir.0.join("new")).unwrap();
        fs::write(dir.0.join("new/data.mdb"), b"interrupted").unwrap();
        assert_eq!(preallocate(&dir.0, 2 * MIB).unwrap(), 2 * MIB);
        let stat = fs::metadata(dir.0.join("data.mdb")).unwrap();
        assert_eq!(stat.len(), 2 * MIB as u64);
        assert!(stat.blocks() * 512 >= 2 * MIB as u64);
        assert_eq!(preallocate(&dir.0, 3 * MIB).unwrap(), 3 * MIB);
        assert_eq!(preallocate(&dir.0, MIB).unwrap(), 3 * MIB);
        // As OpenBSD has it, whatever system this is.
        let open = |size| Meta::open_as(&dir.0, size, true).unwrap();
        let meta = open(MIB);
        assert_eq!(meta.map_size, 3 * MIB);
        put(&meta, &[("a", "3"), ("b", "2")]);
        checkpoint(&meta);
        drop(meta);
        // The power went while it grew.
        let file = File::options().write(true).open(dir.0.join("data.mdb"));
        let file = file.unwrap();
        file.write_all_at(&[0; 12_345], 3 * MIB as u64).unwrap();
        assert_eq!(open(MIB).map_size, 3 * MIB + HEAD);
        assert_eq!(all(&open(4 * MIB).read(), "", ""), "a=3 b=2");
        // Nothing was cut off, nor grown into a hole.
        let stat = fs::metadata(dir.0.join("data.mdb")).unwrap();
        assert_eq!(stat.len(), 4 * MIB as u64);
        assert!(stat.blocks() * 512 >= 4 * MIB as u64);
    }

    /// The contents of the file at each flush are what a power cut can leave.
    #[test]
    fn a_writable_map_is_flushed_data_first() {
        let (dir, crashed) = (Dir::new("order"), Dir::new("order-crashed"));
        let mut meta = Meta::open_as(&dir.0, MIB, true).unwrap();
        let images = Arc::new(Mutex::new(Vec::new()));
        let (path, seen) = (meta.path.clone(), images.clone());
        meta.flush = Arc::new(move || {
            seen.lock().push(fs::read(&path)?);
            Ok(())
        });
        let recovered = |image: &[u8]| {
            fs::write(crashed.0.join("data.mdb"), image).unwrap();
            let meta = Meta::open_as(&crashed.0, MIB, true).unwrap();
            let records = all(&meta.read(), "", "");
            records
        };
        let meta_pages = 2 * meta.env.unnamed_database_stat().page_size as usize;
        let check = |before: &str, after: &str| {
            let images = std::mem::take(&mut *images.lock());
            assert_eq!(images.len(), 2);
            assert_eq!(recovered(&images[0]), before);
            assert_eq!(recovered(&images[1]), after);
            assert!(images[0][meta_pages..] == images[1][meta_pages..]);
        };
        put(&meta, &[("a", "1")]);
        checkpoint(&meta);
        check("", "a=1");
        meta.load(&[(b"b", b"2")]).unwrap();
        check("a=1", "a=1 b=2");

        // Neither a failed flush nor a missing one lets the meta page follow.
        meta.flush = Arc::new(|| Err(io::Error::from_raw_os_error(libc::ENOSPC)));
        let e = meta.load(&[(b"c", b"3")]).unwrap_err();
        assert!(e.is_full_disk(false), "{e}");
        let mut txn = meta.env.write_txn().unwrap();
        super::put(&meta.db, &mut txn, b"c", b"3").unwrap();
        assert!(txn.commit().is_err());
        assert_eq!(recovered(&fs::read(&meta.path).unwrap()), "a=1 b=2");
    }

    /// While others read, to its bound, and not when the disk is full.
    #[test]
    fn a_map_grows_with_use() {
        use std::os::unix::fs::MetadataExt;
        const BOUND: usize = 3 * STEP;
        let dir = Dir::new("grows");
        let path = dir.0.join("data.mdb");
        let blocks = || fs::metadata(&path).unwrap().blocks() as usize * 512;
        let mut meta = Meta::open_as(&dir.0, BOUND, true).unwrap();
        assert_eq!(meta.env.info().map_size, STEP);
        assert!((STEP..2 * STEP).contains(&blocks()));
        many(&meta);
        let want = sum(&meta);

        assert!(meta.freeze());
        if Path::new("/dev/full").exists() {
            meta.path = PathBuf::from("/dev/full");
            let e = meta.commit_frozen().unwrap_err();
            assert!(e.is_full_disk(false), "{e}");
            assert_eq!(sum(&meta), want);
        }
        meta.path = path.clone();
        std::thread::scope(|s| {
            let commit = s.spawn(|| meta.commit_frozen().unwrap());
            while !commit.is_finished() {
                assert_eq!(sum(&meta), want);
            }
        });
        assert_eq!(sum(&meta), want);
        assert!(blocks() > STEP && blocks() < BOUND + MIB);

        for n in 0..50_000u32 {
            meta.write().put(&n.to_be_bytes(), vec![0; 400]);
        }
        assert!(meta.freeze());
        let e = meta.commit_frozen().unwrap_err();
        assert_eq!(e.to_string(), "metadata: map of 48 MiB is full");
        drop(meta);
        assert_eq!(sum(&Meta::open_as(&dir.0, BOUND, true).unwrap()), want);
    }

    /// Two keys always move together; no reader ever sees them apart, and
    /// none sees them go back, while checkpoints run.
    #[test]
    fn readers_are_consistent() {
        const LAST: u64 = 3000;
        let dir = Dir::new("readers");
        let meta = Meta::open(&dir.0, 64 * MIB).unwrap();
        let done = |v: &View<'_>| match v.get(b"x").unwrap() {
            Some(x) => {
                assert_eq!(Some(x), v.get(b"y").unwrap());
                let pairs = v.range(b"x", b"").unwrap().map(|i| i.unwrap().1);
                assert!(pairs.into_iter().all(|value| value == x));
                u64::from_be_bytes(x.try_into().unwrap())
            }
            None => 0,
        };
        std::thread::scope(|s| {
            s.spawn(|| {
                for n in 1..=LAST {
                    let mut tx = meta.write();
                    tx.put(b"x", n.to_be_bytes().to_vec());
                    tx.put(b"y", n.to_be_bytes().to_vec());
                    tx.put(&n.to_be_bytes(), vec![0; 100]);
                }
            });
            s.spawn(|| loop {
                meta.freeze();
                meta.commit_frozen().unwrap();
                if done(&meta.read()) == LAST {
                    return;
                }
            });
            for _ in 0..2 {
                s.spawn(|| {
                    let mut last = 0;
                    while last < LAST {
                        let now = done(&meta.read());
                        assert!(now >= last);
                        last = now;
                    }
                });
            }
        });
        checkpoint(&meta);
        let last = meta.get_committed(b"x").unwrap();
        assert_eq!(last, Some(LAST.to_be_bytes().to_vec()));
    }

    #[test]
    fn values() {
        let bytes = encode(&(7u32, "x"), "pair").unwrap();
        assert_eq!(decode::<(u32, String)>(&bytes, "pair").unwrap().0, 7);
        let mut long = bytes.clone();
        long.push(0);
        for bad in [&long[..], &bytes[..1], b""] {
            let e = decode::<(u32, String)>(bad, "pair").unwrap_err();
            assert_eq!(e.to_string(), "metadata: corrupt pair");
        }
    }
}
