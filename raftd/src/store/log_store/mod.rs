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

//! openraft's log storage, on top of the write-ahead log.
//!
//! `index` locates entries on disk and caches the newest ones, and `reader` serves them.  An entry
//! is never evicted before it is durable, and its payload is never held twice.  Of openraft's
//! calls, only `save_vote` and reads of uncached entries wait for the disk.  `order` refuses a
//! truncation or purge of entries that the state machine depends on.
//!
//! ```text
//!  purged | first ................................ flushed ..... next
//!         |  ranges: segment, and an offset for each 64 KiB
//!         |                   recent: decoded, payload in memory ....
//! ```

mod copy;
mod index;
mod order;
mod reader;
pub(super) mod remains;

pub use index::Recovered;
pub use reader::{LogReader, LoggedPayload};

use super::account::Account;
use super::indirect::{self, IndirectWrites};
use super::types::{self, Entry, EntryPayload, LogId, TypeConfig, Vote};
use super::wal::{
    self, Kind, Record, ReplayError, ReplayedRecord, Segment, SegmentId, Wal, WalError, WalIndex,
    WalStats, WrittenEntry,
};
use crate::env::tuning::Tunable;
use crate::fs::payload::Payload;
use crate::util::{Mutex, MutexGuard, invalid};
use common::fs::NodeId;
use index::{CachedEntry, LogIndex};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{Membership, OptionalSend};
use serde::{Serialize, de::DeserializeOwned};
use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Approximate memory of an entry without its body and payload, in bytes.
const ENTRY_COST: usize = 256;

#[derive(Clone, Debug)]
pub struct LogOptions {
    pub wal: wal::WalOptions,
    /// Recent entries are kept decoded up to this many bytes.
    pub cache_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            wal: wal::WalOptions::default(),
            cache_bytes: Tunable::LogCacheBytes.or(8 << 20),
        }
    }
}

/// This node's Raft log.  Clones share the same log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<LogShared>,
    wal: Arc<Wal>,
    recovered: Arc<Recovered>,
}

struct LogShared {
    log_index: Mutex<LogIndex>,
    flushed: watch::Sender<u64>,
    cache_bytes: usize,
}

impl LogStore {
    /// Reads the command of a committed entry.  May block on the disk.
    pub(super) fn command(&self, index: u64) -> io::Result<crate::fs::op::Command> {
        self.shared.command(index)
    }

    /// Opens the log in `dir` with default options, creating it if necessary.
    pub fn open(dir: &Path) -> io::Result<LogStore> {
        Ok(LogStore::open_with(dir, &LogOptions::default())?)
    }

    pub fn open_with(dir: &Path, opts: &LogOptions) -> Result<LogStore, WalError> {
        let shared = Arc::new(LogShared {
            log_index: Mutex::default(),
            flushed: watch::Sender::new(0),
            cache_bytes: opts.cache_bytes,
        });
        let wal = Wal::open(dir, &opts.wal, shared.clone())?;
        let recovered = shared.lock().recovered();
        shared.publish(&shared.lock());
        Ok(LogStore {
            shared,
            wal: Arc::new(wal),
            recovered: Arc::new(recovered),
        })
    }

    /// Makes the log continue after `applied`, the last entry of a completed resync.  If the log
    /// lacks that entry, all its entries are discarded.
    pub fn follow(&self, applied: LogId) -> io::Result<()> {
        let has = |log_index: &LogIndex| {
            log_index.purged >= Some(applied) || log_index.log_id(applied.index) == Some(applied)
        };
        if has(&self.shared.lock()) {
            return Ok(());
        }
        self.shared.truncate(&self.wal, applied.index)?;
        self.shared.purge(&self.wal, applied)
    }

    /// Durably appends a membership with `node` as the only voter, in a new term, and marks the
    /// whole log as committed.  The caller must reopen the log.
    pub fn force_single_node(&self, node: NodeId) -> io::Result<()> {
        let log_index = self.shared.lock();
        let last = log_index.last();
        let vote = log_index.vote;
        drop(log_index);
        let last_term = last.map_or(0, |id| id.leader_id.term);
        let vote_term = vote.map_or(0, |vote| vote.leader_id.term);
        let vote = Vote::new(last_term.max(vote_term) + 1, node);
        let members = Membership::new(vec![[node].into()], types::members([node]));
        let entry = Entry {
            log_id: LogId::new(vote.leader_id, last.map_or(0, |id| id.index + 1)),
            payload: EntryPayload::Membership(members.map_err(io::Error::other)?),
        };
        let (sender, receiver) = mpsc::channel();
        let record = Record::new(Kind::Vote, 0, encode(&vote)?);
        self.wal.push(vec![record])?;
        self.wal.set_committed(encode(&Some(entry.log_id))?);
        let done = Box::new(move |result| drop(sender.send(result)));
        self.shared.append(&self.wal, vec![entry], done)?;
        receiver.recv().map_err(io::Error::other)?
    }

    /// The state of the log as it was found at startup.
    pub fn recovered(&self) -> &Recovered {
        &self.recovered
    }

    /// The last durable vote.
    pub fn vote(&self) -> Option<Vote> {
        self.shared.lock().vote
    }

    /// Subscribes to the highest durable index, which is 0 for an empty log.
    pub fn flushed(&self) -> watch::Receiver<u64> {
        self.shared.flushed.subscribe()
    }

    /// Bytes that are appended but not yet durable.
    pub fn queued_bytes(&self) -> usize {
        self.wal.queued_bytes()
    }

    /// Whether the uncommitted entries take more than about `limit` bytes, which must be less than
    /// the size of the cache.
    pub fn has_more_uncommitted_than(&self, limit: usize) -> bool {
        let log_index = self.shared.lock();
        let newest = log_index.recent.iter().rev();
        let mut uncommitted = newest.take_while(|it| Some(it.entry.log_id) > log_index.committed);
        let mut bytes = 0;
        uncommitted.any(|cached| {
            bytes += cached.cost;
            bytes > limit
        })
    }

    /// How long the last write and sync of the log has taken.
    pub fn flush_time(&self) -> Duration {
        self.wal.flush_time()
    }

    /// The most bytes that an entry and its payload can take.
    pub fn entry_max(&self) -> usize {
        self.wal.entry_max()
    }

    /// Disk space used by the log, without spare segments.
    pub fn bytes(&self) -> u64 {
        self.wal.bytes()
    }

    /// Whether all appended records are durable, and a durability marker on disk says so.
    pub fn is_marked(&self) -> bool {
        self.wal.is_marked()
    }

    /// Disk space that the log is about to take for its minimum of spare segments.
    pub fn unallocated(&self) -> u64 {
        self.wal.unallocated()
    }

    /// Disk space that the log takes for `bytes` of new entries, if it is compacted at `peak` bytes.
    pub fn growth(&self, bytes: u64, peak: u64) -> u64 {
        self.wal.growth(bytes, peak)
    }

    pub fn account(&self) -> &Arc<Account> {
        self.wal.account()
    }

    /// Removes a spare segment to free disk space; false if none can go.  The spare that is kept
    /// for recovery goes only with `even_last`.
    pub(super) fn remove_spare(&self, even_last: bool) -> bool {
        self.wal.remove_spare(even_last)
    }

    pub fn indirect(&self) -> &Arc<IndirectWrites> {
        self.wal.indirect()
    }

    pub fn stats(&self) -> WalStats {
        self.wal.stats()
    }

    /// Whether a reader has found the log corrupt or unreadable.
    pub fn is_damaged(&self) -> bool {
        self.wal.is_damaged()
    }

    /// Purges the log up to `upto` directly, while openraft is blocked by a full disk.  Does
    /// nothing unless that frees a segment, because there is space for only a few purge records.
    pub fn release(&self, upto: u64) -> io::Result<()> {
        let id = self.shared.lock().worth_freeing(upto);
        id.map_or(Ok(()), |id| self.shared.purge(&self.wal, id))
    }

    /// The ID of the last entry, or of the last purged one if the log is empty.
    pub fn last(&self) -> Option<LogId> {
        self.shared.lock().last()
    }

    /// For the scrub: the first segment after `after` that has durable entries, and the offset of
    /// one of its last entries.  The segment is not recycled while the caller holds it.
    pub fn next_segment(&self, after: SegmentId) -> Option<(Arc<Segment>, u64)> {
        let log_index = self.shared.lock();
        let ranges = log_index.ranges.iter();
        let mut ranges = ranges.filter(|span| !span.samples.is_empty());
        let first = ranges.clone().find(|span| span.segment.id() > after)?;
        let last = ranges.rfind(|span| span.segment.id() == first.segment.id())?;
        let (_, offset) = last.samples.last()?;
        Some((first.segment.clone(), u64::from(*offset)))
    }

    /// The commit index, or 0.  openraft saves it before it applies the entries up to it.
    pub fn commit_index(&self) -> u64 {
        self.shared.lock().committed.map_or(0, |id| id.index)
    }

    /// The last entry that is known to be committed, if `leader` still has this node's vote.  An
    /// entry that a later leader has committed need not be in the log that `leader` replicates.
    pub fn committed_under(&self, leader: &Vote) -> Option<LogId> {
        let log_index = self.shared.lock();
        let is_current = log_index.vote.as_ref() == Some(leader);
        log_index.committed.filter(|_| is_current)
    }

    pub fn purged(&self) -> Option<LogId> {
        self.shared.lock().purged
    }

    /// The index of the oldest entry, or of the next one if the log is empty.
    pub fn first_index(&self) -> u64 {
        self.shared.lock().first_index()
    }
}

impl LogShared {
    fn lock(&self) -> MutexGuard<'_, LogIndex> {
        self.log_index.lock()
    }

    /// Publishes the highest durable index.  The caller holds the lock of `log_index`.
    fn publish(&self, log_index: &LogIndex) {
        let now = log_index.flushed.unwrap_or(0);
        self.flushed
            .send_if_modified(|flushed| std::mem::replace(flushed, now) != now);
    }

    /// Adds entries to the cache and queues them for the WAL; `done` runs when they are durable.
    fn append(&self, wal: &Wal, entries: Vec<Entry>, done: wal::FlushCallback) -> io::Result<()> {
        let mut records = Vec::with_capacity(entries.len());
        for entry in &entries {
            records.push(record(entry)?);
        }
        let Some(last) = records.last_mut() else {
            done(Ok(()));
            return Ok(());
        };
        last.done = Some(done);
        let mut log_index = self.lock();
        // Check all entries first, so that the index never has one that the WAL lacks.
        let mut next = None;
        for index in records.iter().map(|record| record.index) {
            if !next.map_or(log_index.continues(index), |next: u64| next == index) {
                return Err(invalid(format!("append: hole before entry {index}")));
            }
            next = Some(index.saturating_add(1));
        }
        log_index.tag += 1;
        let tag = log_index.tag;
        for (entry, record) in entries.into_iter().zip(&mut records) {
            record.tag = tag;
            let cost = cost(record.body.len(), record.payload.len());
            log_index.push(entry.log_id);
            log_index.recent_cost += cost;
            log_index.recent.push_back(CachedEntry { entry, tag, cost });
        }
        // Push under the lock, so that the WAL has the same order as the index.
        wal.push(records)
    }

    /// Removes the entries from index `from` on, and queues a record of that for the WAL.  Fails if
    /// one of them is already applied.
    fn truncate(&self, wal: &Wal, from: u64) -> io::Result<()> {
        let mut log_index = self.lock();
        if from >= log_index.next {
            return Ok(());
        }
        if let Some(progress) = log_index.progress {
            progress.check_truncate(from)?;
        }
        log_index.truncate(from);
        self.publish(&log_index);
        wal.push(vec![Record::new(Kind::Truncate, from, Vec::new())])
    }

    /// Removes the entries up to and including `id`, and queues a record of that for the WAL.
    /// Fails if the last checkpoint does not cover them.
    fn purge(&self, wal: &Wal, id: LogId) -> io::Result<()> {
        let mut log_index = self.lock();
        if log_index.purged >= Some(id) {
            return Ok(());
        }
        if let Some(progress) = log_index.progress {
            progress.check_purge(id.index)?;
        }
        log_index.purge(id);
        self.publish(&log_index);
        wal.push(vec![Record::new(Kind::Purge, id.index, encode(&id)?)])
    }
}

impl WalIndex for LogShared {
    fn recovered(&self, record: &ReplayedRecord<'_>) -> Result<(), ReplayError> {
        self.lock().replay(record)
    }

    fn flushed(&self, entries: &[WrittenEntry]) {
        let mut log_index = self.lock();
        for written in entries {
            log_index.written(written);
        }
        log_index.evict(self.cache_bytes);
        self.publish(&log_index);
    }

    fn progress(&self) -> Option<(u64, u64)> {
        let log_index = self.lock();
        let checkpoint = log_index.progress?.checkpointed.unwrap_or(0);
        Some((
            checkpoint,
            log_index.committed?.index.min(log_index.flushed?),
        ))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log_index = self.shared.lock();
        Ok(LogState {
            last_purged_log_id: log_index.purged,
            last_log_id: log_index.last(),
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        let shared = self.shared.clone();
        LogReader { shared }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let mut record = Record::new(Kind::Vote, 0, encode(vote)?);
        record.done = Some(Box::new(move |result| drop(sender.send(result))));
        self.wal.push(vec![record])?;
        receiver.await.map_err(io::Error::other)??;
        self.shared.lock().vote = Some(*vote);
        Ok(())
    }

    /// Does not wait for the disk: the commit index is written with the next records or marker.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.shared.lock().committed = committed;
        self.wal.set_committed(encode(&committed)?);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let done = Box::new(move |result| callback.io_completed(result));
        self.shared
            .append(&self.wal, entries.into_iter().collect(), done)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        self.shared.truncate(&self.wal, from)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.shared.purge(&self.wal, log_id)
    }
}

/// Approximate memory of an entry, in bytes, given the lengths of its body and payload.
fn cost(body: usize, payload: usize) -> usize {
    body + payload + ENTRY_COST
}

fn payload(entry: &Entry) -> Option<&Payload> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.payload),
        _ => None,
    }
}

/// Builds the WAL record of an entry.  For a large write it also names the file and offset, so that
/// the WAL may put the payload straight there (an indirect write).
fn record(entry: &Entry) -> io::Result<Record> {
    let mut record = Record::new(Kind::Entry, entry.log_id.index, encode(entry)?);
    if let EntryPayload::Normal(cmd) = &entry.payload {
        if cmd.payload.len > 0 {
            record.payload = cmd.payload.bytes()?;
        }
        record.payload_crc = cmd.payload.crc;
        if record.payload.len() >= Tunable::IndirectWriteMin.or(indirect::WRITE_MIN) {
            record.target = cmd.target();
        }
    }
    Ok(record)
}

fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

/// Decodes one value.  None if that fails, or bytes are left over.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::index::SPARSE;
    use super::*;
    use openraft::RaftLogReader;
    use openraft::storage::RaftLogStorageExt;
    use std::fs;

    const ENTRIES: u64 = 60_000;

    /// Asserts that the index of a durable log grows with its bytes, not with its entries.
    fn is_sparse(log: &LogStore) {
        let log_index = log.shared.lock();
        assert!(log_index.recent.is_empty());
        assert_eq!(log_index.leaders.len(), 1);
        let samples: usize = log_index.ranges.iter().map(|span| span.samples.len()).sum();
        let most = log.bytes() / SPARSE;
        assert!(samples as u64 <= most, "{samples} places, {most} expected");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_long_log_is_small_in_memory() {
        let dir = crate::store::test_dir("sparse");
        let mut opts = LogOptions::default();
        opts.wal.segment_size = 1 << 20;
        opts.cache_bytes = 0;
        let mut log = LogStore::open_with(&dir, &opts).unwrap();
        let entry = |index| Entry {
            log_id: LogId::new(Vote::new(1, NodeId(1)).leader_id, index),
            payload: EntryPayload::Blank,
        };
        for from in (0..ENTRIES).step_by(1000) {
            let entries = (from..from + 1000).map(entry);
            log.blocking_append(entries).await.unwrap();
        }
        is_sparse(&log);
        drop(log);
        let mut log = LogStore::open_with(&dir, &opts).unwrap();
        is_sparse(&log);
        let mut reader = log.get_log_reader().await;
        for from in (0..ENTRIES - 3).step_by(997) {
            let found = reader.try_get_log_entries(from..from + 3).await.unwrap();
            let found: Vec<u64> = found.iter().map(|entry| entry.log_id.index).collect();
            assert_eq!(found, [from, from + 1, from + 2]);
        }
        drop((log, reader));
        fs::remove_dir_all(dir).unwrap();
    }
}
