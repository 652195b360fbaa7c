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

//! The write-ahead log (WAL), which holds the Raft log and is the redo journal of all other state.
//!
//! `Wal::push` only queues records.  One thread writes and syncs them in groups (flush.rs), and
//! another prepares spare segments (segment.rs).  No record is acknowledged before its sync, and a
//! failed sync is never retried.  recovery.rs reopens the log; scan.rs reads a damaged one.
//!
//! The log is a chain of segments: files of one size, named by their ID (000001, 000002, ...).
//! They are filled with zeros in advance and recycled, so that a sync writes no file system
//! metadata and costs one device flush.  Integers are little-endian.
//!
//! ```text
//! segment:  offset  size
//!                0     8  "dfsdwal1"
//!                8     8  ID
//!               16     8  salt, new each time the file is recycled
//!               24     8  size of the file
//!               32     4  crc32c of the above
//!             4096        records: a base, then groups
//!
//! record:        0     4  "dfWR"
//!                4     1  kind
//!                5     3  0
//!                8     8  salt of the segment
//!               16     8  log index, see below
//!               24     4  length of the body
//!               28     4  crc32c of the body
//!               32     4  chain: crc32c of the 32 bytes above, seeded with the previous chain
//!               36     4  0
//!               40        body, then zeros to a multiple of 8
//!
//! kind         index          body
//! 1 base       0              end of the previous segment (ID, offset, chain); first and last live
//!                             index; index of the last purge; the bodies of the last vote,
//!                             committed and purge records, each after a length byte
//! 2 mark       0              position known to be durable (segment ID, offset); own offset; nonce
//! 3 payload    of its entry   the data of a write; directly precedes the entry
//! 4 entry      of the entry   opaque
//! 5 vote       0              opaque
//! 6 committed  0              opaque
//! 7 truncate   first removed  empty
//! 8 purge      last removed   opaque
//! 9 indirect   of its entry   replaces a payload that is in a backing file (indirect/range.rs)
//! ```
//!
//! A mark is a durability marker: it records how far the log was durable when it was written, which
//! lets recovery tell corruption from a torn write.  A group is a mark and the records that follow
//! it, within one segment, and costs one fdatasync(2).  If no group follows within 100 ms, a
//! standalone mark does.  When a segment is full, the log continues in a spare one, whose base
//! record says where the old one ends; the old one is entirely durable by then.
//!
//! The oldest segment is retired when it has no live entries and a mark covers the purge or
//! truncation that removed them, since recovery relies only on what marks cover.  The next base has
//! the rest of its state.  The file is recycled when the last reader drops the `Segment`.
//!
//! On a full disk the log stalls at the end of a segment.  A purge frees segments only once it is
//! written, so the end of each segment is reserved for purges, which overtake the waiting entries.
//! Votes at the front of the queue may use that space too, or no leader could be elected.  The log
//! stalls in the same way if it must wait for a checkpoint (account.rs).

mod flush;
mod reader;
mod record;
mod recovery;
pub mod scan;
mod segment;

pub use reader::{EntryPos, ScrubPos};
pub use record::{ENTRY_MAX, Kind, SegmentId};
pub use scan::remove_spares;
pub use segment::Segment;

use super::account::Account;
use super::indirect::{IndirectRange, IndirectWrites};
use super::with_context;
use crate::env::task::spawn_thread;
use crate::env::tuning::Tunable;
use crate::util::{Condvar, Mutex, MutexGuard, invalid};
use bytes::Bytes;
use common::fs::{IO_MAX, InodeNo};
use flush::Flusher;
use record::record_len;
use segment::{FILES_MIN, KEPT, SegmentPool};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

/// The most bytes in one group, unless it is a single record.
const GROUP_MAX: usize = 16 << 20;

#[derive(Clone, Debug)]
pub struct WalOptions {
    /// Bytes per segment, a multiple of 4096.  An entry can take at most half of it.
    pub segment_size: u64,
    /// Idle time after which a standalone mark is written.
    pub idle: Duration,
    /// The directory of the backing files.
    pub data: PathBuf,
    /// For tests: syncs fail after this many.
    pub fail_sync_after: Option<u64>,
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions {
            segment_size: Tunable::SegmentBytes.or(64 << 20),
            idle: Duration::from_millis(100),
            data: PathBuf::new(),
            fail_sync_after: None,
        }
    }
}

#[derive(Debug)]
pub enum WalError {
    /// A system call failed, or the disk cannot read a segment (InvalidData).
    Io(io::Error),
    /// A record that was durable is corrupt.
    BitRot { segment: SegmentId, offset: u64 },
    /// A record is intact, but this version cannot decode it.
    Unknown { segment: SegmentId, offset: u64 },
}

impl WalError {
    /// Whether the log is corrupt or unreadable.  A record of a newer version is not damage.
    pub fn is_damage(&self) -> bool {
        match self {
            WalError::Io(e) => e.kind() == io::ErrorKind::InvalidData,
            WalError::BitRot { .. } => true,
            WalError::Unknown { .. } => false,
        }
    }
}

impl fmt::Display for WalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WalError::Io(err) => write!(f, "{err}"),
            WalError::BitRot { segment, offset } => {
                write!(f, "segment {segment}: corrupt record at offset {offset}")
            }
            WalError::Unknown { segment, offset } => write!(
                f,
                "segment {segment}: the record at offset {offset} is of a newer version"
            ),
        }
    }
}

impl std::error::Error for WalError {}

impl From<WalError> for io::Error {
    fn from(err: WalError) -> io::Error {
        match err {
            WalError::Io(err) => err,
            rot => invalid(rot),
        }
    }
}

impl From<io::Error> for WalError {
    fn from(err: io::Error) -> WalError {
        WalError::Io(err)
    }
}

/// Called once the record and all earlier ones are durable, or the log has failed.
pub type FlushCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

pub struct Record {
    pub kind: Kind,
    pub index: u64,
    /// Passed back in `WrittenEntry`.
    pub tag: u64,
    pub body: Vec<u8>,
    /// The data that is written before the record, and its crc32c.
    pub payload: Bytes,
    pub payload_crc: u32,
    /// The inode and offset at which the payload is expected, if it may be written indirectly.  The
    /// flush thread clears this when it has decided.
    pub target: Option<(InodeNo, u64)>,
    /// Set after an indirect write; `payload` is then the body of the indirect record.
    indirect_range: Option<Arc<IndirectRange>>,
    pub done: Option<FlushCallback>,
}

impl Record {
    pub fn new(kind: Kind, index: u64, body: Vec<u8>) -> Record {
        Record {
            kind,
            index,
            tag: 0,
            body,
            payload: Bytes::new(),
            payload_crc: 0,
            target: None,
            indirect_range: None,
            done: None,
        }
    }

    /// Bytes that the record and its payload take in a segment.
    fn size(&self) -> usize {
        let payload = match self.payload.len() {
            0 => 0,
            len => record_len(len),
        };
        payload + record_len(self.body.len())
    }
}

/// An entry that has become durable.
pub struct WrittenEntry {
    pub index: u64,
    pub tag: u64,
    pub segment: Arc<Segment>,
    /// Offset of the entry's record in the segment.
    pub offset: u64,
    pub indirect_range: Option<Arc<IndirectRange>>,
}

/// A record found by recovery.  A base is replayed as its purge, vote and committed records.
pub struct ReplayedRecord<'a> {
    pub kind: Kind,
    pub index: u64,
    pub body: &'a [u8],
    pub segment: &'a Arc<Segment>,
    pub offset: u64,
    pub payload: Option<ReplayedPayload>,
}

/// The payload record that precedes a replayed entry.
pub enum ReplayedPayload {
    /// The whole payload is in the segment.
    Bytes { len: u32, crc: u32 },
    /// The part that is in a backing file, and the length of the whole payload.
    Indirect(Arc<IndirectRange>, u32),
}

/// The offset of a payload of `len` bytes, given the offset of its entry's record.
pub fn payload_offset(entry: u64, len: u32) -> u64 {
    entry.saturating_sub(record::align(len as usize) as u64)
}

/// Why the index rejects a record that has a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayError {
    /// The body cannot be decoded.
    Unknown,
    /// The record contradicts its position or its payload.
    Misplaced,
}

/// Keeps track of where entries are.  The WAL calls it in log order.
pub trait WalIndex: Send + Sync + 'static {
    fn recovered(&self, record: &ReplayedRecord<'_>) -> Result<(), ReplayError>;
    /// Receives the entries of a group, after its sync and before its callbacks.
    fn flushed(&self, entries: &[WrittenEntry]);
    /// The index of the last checkpoint, and the highest that is committed and flushed, if known.
    fn progress(&self) -> Option<(u64, u64)>;
}

/// Counters since the start, and the current state of the segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Calls of fdatasync(2).
    pub flushes: u64,
    /// Groups of records; the other flushes were standalone marks.
    pub groups: u64,
    /// Bytes written to segments, padding included.
    pub written: u64,
    /// The payload bytes among `written`.
    pub payload: u64,
    /// Bytes written to backing files instead.
    pub indirect: u64,
    pub segments: u64,
    pub spare: u64,
    /// The disk has no space for a spare segment.
    pub no_space: bool,
    /// Writes are waiting for disk space.
    pub stalled: bool,
    /// A segment file is being unlinked.
    pub is_removing: bool,
}

#[derive(Default)]
struct Counters {
    flushes: AtomicU64,
    /// See `Wal::flush_time`.
    flush_micros: AtomicU64,
    groups: AtomicU64,
    written: AtomicU64,
    payload: AtomicU64,
    indirect: AtomicU64,
    segments: AtomicU64,
    /// The bytes of the current segment that entries can no longer use.
    filled: AtomicU64,
    no_space: AtomicBool,
    stalled: AtomicBool,
    queued: AtomicUsize,
}

fn add(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}

/// The open log.  Dropping it writes the queued records, if there is space, and a final mark.
pub struct Wal {
    shared: Arc<WalShared>,
    pool: Arc<SegmentPool>,
    flush: Option<JoinHandle<()>>,
    spare: Option<JoinHandle<()>>,
    entry_max: usize,
    segment_size: u64,
}

struct WalShared {
    queue: Mutex<Queue>,
    wake: Condvar,
    counters: Counters,
    indirect: Arc<IndirectWrites>,
}

impl WalShared {
    /// Releases the lock of `queue`, and wakes the flush thread if it sleeps.
    fn wake_up(&self, mut queue: MutexGuard<'_, Queue>) {
        let sleeping = std::mem::take(&mut queue.sleeping);
        drop(queue);
        if sleeping {
            self.wake.notify_one();
        }
    }
}

#[derive(Default)]
struct Queue {
    records: VecDeque<Record>,
    /// The body of a new commit index, to be written with the next group or mark.
    committed: Option<Vec<u8>>,
    sleeping: bool,
    /// The flush thread sleeps without a timeout, because no mark is owed.
    idle: bool,
    closed: bool,
    /// The I/O error that has stopped the log.
    failed: Option<Arc<io::Error>>,
}

impl Wal {
    /// Recovers the log in `dir`, replaying its records into `index`, and starts its threads.
    pub fn open(dir: &Path, opts: &WalOptions, index: Arc<dyn WalIndex>) -> Result<Wal, WalError> {
        let pool = SegmentPool::new(dir, opts.segment_size)?;
        let indirect = IndirectWrites::new(dir, &opts.data);
        let opened = recovery::recover(&pool, &indirect, &*index)?;
        indirect.recovered()?;
        let shared = Arc::new(WalShared {
            queue: Mutex::new(Queue::default()),
            wake: Condvar::new(),
            counters: Counters::default(),
            indirect,
        });
        let mut wal = Wal {
            shared: shared.clone(),
            pool: pool.clone(),
            flush: None,
            spare: None,
            entry_max: ENTRY_MAX.min(opts.segment_size as usize / 2),
            segment_size: opts.segment_size,
        };
        let flusher = Flusher::new(shared.clone(), pool.clone(), index, opts, opened)?;
        wal.flush = Some(spawn_thread("wal flush", move || flusher.run())?);
        wal.spare = Some(spawn_thread("wal spare", move || pool.run(&shared))?);
        Ok(wal)
    }

    pub fn indirect(&self) -> &Arc<IndirectWrites> {
        &self.shared.indirect
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.pool.account
    }

    /// Gives the space of one spare segment to a job that lacks it; false if none can go.  The log
    /// keeps the files that it needs to continue after a purge.  The spare for recovery goes only with
    /// `even_last`.
    pub fn remove_spare(&self, even_last: bool) -> bool {
        self.pool.remove_spare(|| {
            let to_continue = FILES_MIN.saturating_sub(self.stats().segments as usize);
            to_continue.max(usize::from(!even_last) * KEPT)
        })
    }

    /// The most bytes that an entry and its payload can take.
    pub fn entry_max(&self) -> usize {
        self.entry_max
    }

    /// Queues records.  They are written in order, except that purges may overtake on a full disk.
    pub fn push(&self, records: Vec<Record>) -> io::Result<()> {
        let mut size = 0;
        for record in &records {
            if record.size() > self.entry_max {
                let text = format!("wal: entry {} is too large", record.index);
                return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
            }
            size += record.size();
        }
        let mut queue = self.shared.queue.lock();
        if let Some(failure) = &queue.failed {
            return Err(with_context("wal", failure));
        }
        let queued = &self.shared.counters.queued;
        queued.fetch_add(size, Ordering::Relaxed);
        queue.records.extend(records);
        self.shared.wake_up(queue);
        Ok(())
    }

    /// Queues the encoded commit index.  It is written with the next records or, if none come, with
    /// a durability marker, so that an idle node still knows it after a restart.
    pub fn set_committed(&self, body: Vec<u8>) {
        let mut queue = self.shared.queue.lock();
        queue.committed = Some(body);
        let idle = std::mem::take(&mut queue.idle);
        drop(queue);
        if idle {
            self.shared.wake.notify_one();
        }
    }

    /// Whether all queued records are durable, and a durability marker covers them.
    pub fn is_marked(&self) -> bool {
        let queue = self.shared.queue.lock();
        queue.idle && queue.records.is_empty()
    }

    pub fn is_damaged(&self) -> bool {
        self.pool.is_damaged()
    }

    pub fn queued_bytes(&self) -> usize {
        self.shared.counters.queued.load(Ordering::Relaxed)
    }

    /// Estimates the disk space for the new segments that `bytes` of entries need, if the log is
    /// compacted at `peak` bytes.  The rest of the current segment and surplus spares cost nothing.
    pub fn growth(&self, bytes: u64, peak: u64) -> u64 {
        let filled = &self.shared.counters.filled;
        let size = self.segment_size;
        let excess = bytes.saturating_sub(size.saturating_sub(filled.load(Ordering::Relaxed)));
        // A write that does not fit leaves the end of its segment unused.
        let unused = IO_MAX.min(self.entry_max) as u64;
        let further = bytes
            .min(excess.saturating_add(unused))
            .saturating_sub(size);
        let begun = u64::from(excess > 0) + further.div_ceil(size - unused);
        let until_peak = (peak / size + 1).saturating_sub(self.stats().segments);
        begun.min(until_peak).saturating_sub(self.pool.surplus()) * size
    }

    pub fn bytes(&self) -> u64 {
        self.stats().segments * self.segment_size
    }

    /// Disk space that the log is about to take for its minimum of spare segments.
    pub fn unallocated(&self) -> u64 {
        self.pool.unallocated()
    }

    /// How long it has taken to write and sync the last group or mark.
    pub fn flush_time(&self) -> Duration {
        Duration::from_micros(self.shared.counters.flush_micros.load(Ordering::Relaxed))
    }

    pub fn stats(&self) -> WalStats {
        let counters = &self.shared.counters;
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        WalStats {
            flushes: get(&counters.flushes),
            groups: get(&counters.groups),
            written: get(&counters.written),
            payload: get(&counters.payload),
            indirect: get(&counters.indirect),
            segments: get(&counters.segments),
            spare: self.pool.ready() as u64,
            no_space: counters.no_space.load(Ordering::Relaxed),
            stalled: counters.stalled.load(Ordering::Relaxed),
            is_removing: self.pool.is_removing(),
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.wake.notify_one();
        self.pool.close();
        for thread in [self.flush.take(), self.spare.take()].into_iter().flatten() {
            let _ = thread.join();
        }
    }
}
