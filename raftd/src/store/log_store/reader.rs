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

//! openraft's log reader: serves entries from the cache, and older ones from the WAL.

use super::index::DiskRead;
use super::{LogShared, cost, decode, payload};
use crate::env::task::{off_runtime, spawn_blocking};
use crate::env::tuning::Tunable;
use crate::fs::op::Command;
use crate::fs::payload::{Location, Stored};
use crate::store::indirect::IndirectRange;
use crate::store::types::{Entry, EntryPayload, LeaderId, TypeConfig, Vote};
use crate::store::wal::{EntryPos, Segment, payload_offset};
use crate::util::invalid;
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use openraft::errors::LeaderChanged;
use openraft::{OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::{io, vec};

/// The memory budget of one batch of entries, in bytes.
const BATCH: usize = 1 << 20;
/// A cached payload up to this size stays in an entry that waits to be applied.
const PREFETCH_PAYLOAD_MAX: u32 = 4096;

type StreamError = openraft::storage::LeaderBoundedStreamError<TypeConfig>;

#[derive(Clone)]
pub struct LogReader {
    pub(super) shared: Arc<LogShared>,
}

impl LogShared {
    /// Reads the command of a committed entry.  May block on the disk.
    pub(super) fn command(&self, index: u64) -> io::Result<Command> {
        match self.entry(index)?.payload {
            EntryPayload::Normal(command) => Ok(command),
            _ => Err(invalid(format!("entry {index} is missing"))),
        }
    }

    /// Reads one entry.  May block on the disk.
    pub(super) fn entry(&self, index: u64) -> io::Result<Entry> {
        let (disk_reads, cached) = self.lock().take(index..index + 1, usize::MAX);
        let mut entries = read(&disk_reads, usize::MAX)?.into_iter().chain(cached);
        let found = entries.find(|entry| entry.log_id.index == index);
        found.ok_or_else(|| invalid(format!("entry {index} is missing")))
    }

    /// Reads entries from the disk and the cache.  `budget` limits each part in bytes.
    async fn read(&self, range: Range<u64>, budget: usize) -> io::Result<Vec<Entry>> {
        let (disk_reads, recent) = self.lock().take(range, budget);
        if disk_reads.is_empty() {
            return Ok(recent);
        }
        let read = move || read(&disk_reads, budget);
        let mut entries = spawn_blocking(read).await??;
        // Add the cached entries, unless the budget ended the disk reads before them.
        let next = entries.last().map(|entry| entry.log_id.index + 1);
        if recent.first().map(|entry| entry.log_id.index) == next {
            entries.extend(recent);
        }
        Ok(entries)
    }
}

/// Reads entries from the WAL, up to `budget` bytes but at least one.
fn read(disk_reads: &[DiskRead], budget: usize) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let mut taken = 0;
    for disk_read in disk_reads {
        let segment = &disk_read.segment;
        let range = disk_read.range.clone();
        let mut full = false;
        segment.entries(disk_read.from, range, |pos, body| {
            let entry = entry(disk_read, pos, body)?;
            taken += cost(body.len(), payload(&entry).map_or(0, |p| p.len as usize));
            full = taken > budget && !entries.is_empty();
            if !full {
                entries.push(entry);
            }
            Ok(!full)
        })?;
        if full {
            break;
        }
    }
    Ok(entries)
}

/// Decodes an entry read from a segment.  Its payload is not read, only located.
fn entry(disk_read: &DiskRead, pos: EntryPos, body: &[u8]) -> io::Result<Entry> {
    let segment = &disk_read.segment;
    let mut entry: Entry = decode(body)
        .ok_or_else(|| invalid(format!("{segment}: entry {} is damaged", pos.index)))?;
    if let EntryPayload::Normal(command) = &mut entry.payload {
        let payload = &mut command.payload;
        if payload.len > 0 {
            let indirect_range = disk_read.indirect_ranges.get(pos.index);
            let indirect = indirect_range.as_ref().map_or(0, |r| r.size() as u32);
            payload.at = Location::Log(Arc::new(LoggedPayload {
                segment: segment.clone(),
                offset: payload_offset(pos.offset, payload.len.saturating_sub(indirect)),
                indirect_range,
            }));
        }
    }
    Ok(entry)
}

fn bounds<R: RangeBounds<u64>>(range: &R) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end.max(start)
}

/// Yields a range of entries, which it reads in batches.
struct EntryStream {
    shared: Arc<LogShared>,
    range: Range<u64>,
    begun: bool,
    batch: vec::IntoIter<Entry>,
    /// If set, the stream fails once the saved vote is no longer this leader's committed vote.
    leader: Option<LeaderId>,
}

impl EntryStream {
    fn start(
        shared: Arc<LogShared>,
        range: Range<u64>,
        leader: Option<LeaderId>,
    ) -> impl Stream<Item = Result<Entry, StreamError>> {
        let state = EntryStream {
            shared,
            range,
            begun: false,
            batch: vec::IntoIter::default(),
            leader,
        };
        stream::try_unfold(state, |mut state| async move {
            Ok(state.next().await?.map(|entry| (entry, state)))
        })
    }

    /// If the stream reads for a leader, fails once the saved vote is no longer that leader's
    /// committed vote: another leader may have replaced the entries.
    fn check_leader(&self) -> Result<(), StreamError> {
        let Some(leader) = self.leader else {
            return Ok(());
        };
        match self.shared.lock().vote {
            Some(vote) if vote.leader_id == leader && vote.committed => Ok(()),
            vote => Err(LeaderChanged::new(leader, vote).into()),
        }
    }

    /// The next entry, from a new batch if necessary; None at the end of the range.
    async fn next(&mut self) -> Result<Option<Entry>, StreamError> {
        if self.batch.len() == 0 && !self.range.is_empty() {
            self.check_leader()?;
            let batch = self
                .shared
                .read(self.range.clone(), Tunable::LogReadBytes.or(BATCH))
                .await?;
            self.batch = batch.into_iter();
        }
        self.check_leader()?;
        let Some(entry) = self.batch.next() else {
            return Ok(None);
        };
        let index = entry.log_id.index;
        // Entries may be missing at the start of the range because of a purge, but nowhere else.
        if self.begun && index != self.range.start {
            let text = format!("entry {} is missing", self.range.start);
            return Err(invalid(text).into());
        }
        self.begun = true;
        self.range.start = index + 1;
        Ok(Some(entry))
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.shared.read(bounds(&range), usize::MAX).await
    }

    /// Reads one batch for replication.  Empty if `start` has been purged, because the peer would
    /// not notice the hole; openraft then sends a heartbeat instead.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self
            .shared
            .read(start..end, Tunable::LogReadBytes.or(BATCH))
            .await?;
        if entries.first().map(|entry| entry.log_id.index) != Some(start) {
            entries.clear();
        }
        Ok(entries)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let shared = self.shared.clone();
        let entries = EntryStream::start(shared.clone(), bounds(&range), None);
        let entries = entries.map_ok(move |entry| defer_large_payload(&shared, entry));
        entries.map_err(|err| match err {
            StreamError::IoError(err) => err,
            other => io::Error::other(other),
        })
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, StreamError>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        EntryStream::start(self.shared.clone(), bounds(&range), Some(leader))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.lock().vote)
    }
}

/// A payload that is looked up when it is needed.  openraft reads a thousand entries ahead of apply,
/// whatever their size, so they must not keep payloads in memory that the cache has evicted.
struct DeferredPayload {
    shared: Arc<LogShared>,
    index: u64,
}

/// Replaces a large payload that `entry` holds in memory by a `DeferredPayload`.
fn defer_large_payload(shared: &Arc<LogShared>, mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(command) = &mut entry.payload {
        let payload = &mut command.payload;
        if matches!(payload.at, Location::Memory(_)) && payload.len > PREFETCH_PAYLOAD_MAX {
            let shared = shared.clone();
            let index = entry.log_id.index;
            payload.at = Location::Log(Arc::new(DeferredPayload { shared, index }));
        }
    }
    entry
}

impl Stored for DeferredPayload {
    fn read(&self, _len: u32, _crc: u32) -> io::Result<Bytes> {
        self.shared.command(self.index)?.payload.bytes()
    }
}

/// The place of a payload in a WAL segment.
pub struct LoggedPayload {
    /// This reference keeps the segment from being recycled.
    pub segment: Arc<Segment>,
    pub offset: u64,
    /// The part that an indirect write has put into the backing file instead.
    pub indirect_range: Option<Arc<IndirectRange>>,
}

impl Stored for LoggedPayload {
    /// Reads and verifies the payload.  The segment has only the bytes outside `indirect_range`.
    fn read(&self, len: u32, crc: u32) -> io::Result<Bytes> {
        let segment = &self.segment;
        let indirect = self.indirect_range.as_ref().map_or(0, |range| range.size());
        let mut buf = vec![0; (len as usize).saturating_sub(indirect)];
        segment.read_exact_at(&mut buf, self.offset)?;
        if let Some(indirect_range) = &self.indirect_range {
            buf = off_runtime(|| segment.read_retrying(|| indirect_range.join(&buf)))?;
        }
        if crc32c::crc32c(&buf) != crc {
            segment.note_damage();
            return Err(invalid(format!("payload: checksum mismatch in {segment}")));
        }
        Ok(Bytes::from(buf))
    }
}
