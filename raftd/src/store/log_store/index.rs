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

//! The in-memory index of the log: where entries are on disk, and a cache of the newest.

use super::order::Progress;
use super::{decode, payload};
use crate::store::indirect::{IndirectRange, IndirectRanges};
use crate::store::types::{Entry, LeaderId, LogId, Vote};
use crate::store::wal::{
    EntryPos, Kind, ReplayError, ReplayedPayload, ReplayedRecord, Segment, WrittenEntry,
};
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The index keeps one offset for this many bytes of log, and scans from there for other entries.
pub(super) const SPARSE: u64 = 64 << 10;

/// The state of the log at startup.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    pub first: Option<u64>,
    /// Reads are not served until commit and apply have passed this entry.
    pub last: Option<LogId>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
}

/// Consecutive entries in one segment, with no truncated entry between them, so that a scan from
/// any of them finds the next.
pub(super) struct EntryRange {
    pub segment: Arc<Segment>,
    first: u64,
    /// One beyond the last index.
    end: u64,
    /// The first entry and a sparse sample of the others, each as its index relative to `first` and
    /// the offset of its record.  Segments are shorter than 4 GiB.
    pub samples: Vec<(u32, u32)>,
}

impl EntryRange {
    /// Adds the next entry, whose record is at `offset`.  Only one offset per SPARSE bytes is kept.
    pub fn push(&mut self, offset: u64) {
        let last = self.samples.last().map(|(_, at)| u64::from(*at));
        if last.is_none_or(|last| offset - last >= SPARSE) {
            let before = (self.end - self.first) as u32;
            self.samples.push((before, offset as u32));
        }
        self.end += 1;
    }

    /// Removes the entries from index `from` on, and the sampled offsets of those.
    pub fn truncate(&mut self, from: u64) {
        self.end = self.end.min(from);
        let left = self.end.saturating_sub(self.first);
        self.samples.retain(|(before, _)| u64::from(*before) < left);
    }

    /// Plans the read of this range's part of `range`, if any, from the nearest earlier sample.
    fn disk_read(&self, range: &Range<u64>, indirect_ranges: &IndirectRanges) -> Option<DiskRead> {
        let range = range.start.max(self.first)..range.end.min(self.end);
        if range.is_empty() {
            return None;
        }
        let before = range.start - self.first;
        let after = |(at, _): &(u32, u32)| u64::from(*at) <= before;
        let at = self.samples.partition_point(after).checked_sub(1)?;
        let (before, offset) = *self.samples.get(at)?;
        Some(DiskRead {
            segment: self.segment.clone(),
            from: EntryPos {
                index: self.first + u64::from(before),
                offset: u64::from(offset),
            },
            indirect_ranges: indirect_ranges.of(&range),
            range,
        })
    }
}

#[derive(Clone)]
pub(super) struct CachedEntry {
    pub entry: Entry,
    /// Identifies the append, because an index can be appended again after a truncation.
    pub tag: u64,
    pub cost: usize,
}

/// Entries to read from disk.
pub(super) struct DiskRead {
    pub segment: Arc<Segment>,
    /// Where the scan starts: at or before the first entry of `range`.
    pub from: EntryPos,
    pub range: Range<u64>,
    pub indirect_ranges: IndirectRanges,
}

#[derive(Default)]
pub(super) struct LogIndex {
    first: u64,
    /// One beyond the last index.
    pub next: u64,
    /// The leader IDs in the log, each with the index of its first entry.
    pub leaders: VecDeque<(u64, LeaderId)>,
    /// The locations of the durable entries.
    pub ranges: VecDeque<EntryRange>,
    pub indirect_ranges: IndirectRanges,
    /// A truncation or dropped entry precedes the next written one, which so starts a new range.
    starts_range: bool,
    /// The cache: the newest entries, including all that are not yet durable.
    pub recent: VecDeque<CachedEntry>,
    pub recent_cost: usize,
    pub purged: Option<LogId>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    /// The highest durable index.
    pub flushed: Option<u64>,
    /// Limits truncations and purges.  None while the log has no state machine.
    pub progress: Option<Progress>,
    pub tag: u64,
}

impl LogIndex {
    fn is_empty(&self) -> bool {
        self.first == self.next
    }

    /// The index of the oldest entry or, if all are purged, of the next one.
    pub fn first_index(&self) -> u64 {
        match (&self.purged, self.is_empty()) {
            (Some(purged), true) => purged.index + 1,
            _ => self.first,
        }
    }

    /// The log ID of entry `index`, with the leader that wrote it; None if the log does not have
    /// it.
    pub fn log_id(&self, index: u64) -> Option<LogId> {
        let later = self.leaders.partition_point(|(first, _)| *first <= index);
        let (_, leader) = self.leaders.get(later.checked_sub(1)?)?;
        let is_live = (self.first..self.next).contains(&index);
        is_live.then(|| LogId::new(*leader, index))
    }

    /// The ranges that end after `index`, in order.
    fn ranges_from(&self, index: u64) -> impl Iterator<Item = &EntryRange> {
        let before = self.ranges.partition_point(|span| span.end <= index);
        self.ranges.range(before..)
    }

    /// The log ID at `upto`, if purging up to it would free at least one segment.
    pub fn worth_freeing(&self, upto: u64) -> Option<LogId> {
        let segment = |index| {
            let span = self.ranges_from(index).next()?;
            (span.first <= index).then(|| span.segment.id())
        };
        let first = segment(self.first)?;
        match segment(upto + 1) {
            Some(next) if next == first => None,
            _ => self.log_id(upto),
        }
    }

    /// The ID of the last entry, or of the last purged one if the log is empty.
    pub fn last(&self) -> Option<LogId> {
        match self.next.checked_sub(1) {
            Some(last) if !self.is_empty() => self.log_id(last),
            _ => self.purged,
        }
    }

    /// Whether appending an entry at `index` keeps the log contiguous.
    pub fn continues(&self, index: u64) -> bool {
        match (&self.purged, self.is_empty()) {
            (_, false) => index == self.next,
            (Some(purged), true) => index == purged.index + 1,
            (None, true) => true,
        }
    }

    /// Appends a log ID.  The leader ID is stored only where it changes.
    pub fn push(&mut self, id: LogId) {
        if self.is_empty() {
            self.first = id.index;
            self.leaders.clear();
        }
        if self.leaders.back().map(|(_, leader)| *leader) != Some(id.leader_id) {
            self.leaders.push_back((id.index, id.leader_id));
        }
        self.next = id.index + 1;
    }

    /// The index of the oldest cached entry.
    fn recent_first(&self) -> u64 {
        self.next - self.recent.len() as u64
    }

    /// Records the location of a durable entry, unless it was truncated or purged meanwhile: it is
    /// then no longer cached with the `tag` of that append.
    pub fn written(&mut self, written: &WrittenEntry) {
        let at = written.index.checked_sub(self.recent_first());
        let recent = at.and_then(|at| self.recent.get(at as usize));
        let range = written.indirect_range.as_ref();
        if recent.is_some_and(|recent| recent.tag == written.tag) {
            self.record_position(written.index, &written.segment, written.offset, range);
        } else {
            self.starts_range = true;
        }
    }

    /// Records where the durable entry `index` is.  Extends the last range or starts a new one.
    fn record_position(
        &mut self,
        index: u64,
        segment: &Arc<Segment>,
        offset: u64,
        indirect_range: Option<&Arc<IndirectRange>>,
    ) {
        self.indirect_ranges.push(indirect_range);
        let follows =
            |span: &&mut EntryRange| span.end == index && span.segment.id() == segment.id();
        match self.ranges.back_mut().filter(follows) {
            Some(span) if !self.starts_range => span.push(offset),
            _ => self.ranges.push_back(EntryRange {
                segment: segment.clone(),
                first: index,
                end: index + 1,
                samples: vec![(0, offset as u32)],
            }),
        }
        self.starts_range = false;
        debug_assert!(index < self.next, "only appended entries are flushed");
        self.flushed = Some(index);
    }

    /// Shrinks the cache to `cache_bytes`, oldest entry first, but evicts only durable entries.
    pub fn evict(&mut self, cache_bytes: usize) {
        while self.recent_cost > cache_bytes && self.flushed >= Some(self.recent_first()) {
            self.evict_first();
        }
    }

    fn evict_first(&mut self) {
        let recent = self.recent.pop_front();
        self.recent_cost -= recent.map_or(0, |recent| recent.cost);
    }

    /// Removes the entries from index `from` on.
    pub fn truncate(&mut self, from: u64) {
        while self.recent_first() < self.next && self.next > from {
            let recent = self.recent.pop_back();
            self.recent_cost -= recent.map_or(0, |recent| recent.cost);
            self.next -= 1;
        }
        self.next = self.next.min(from.max(self.first));
        while self.leaders.back().is_some_and(|(first, _)| *first >= from) {
            self.leaders.pop_back();
        }
        while self.ranges.back().is_some_and(|span| span.first >= from) {
            self.ranges.pop_back();
        }
        if let Some(span) = self.ranges.back_mut() {
            span.truncate(from);
        }
        self.indirect_ranges.truncate(from);
        self.starts_range = true;
        let purged = self.purged.map(|id| id.index);
        let last = from.checked_sub(1);
        self.flushed = self.flushed.min(last).max(purged);
    }

    /// Removes the entries up to and including `id`, which may be beyond the end of the log.
    pub fn purge(&mut self, id: LogId) {
        let first = self.first.max(id.index + 1);
        while !self.recent.is_empty() && self.recent_first() < first {
            self.evict_first();
        }
        // A burst of small entries leaves megabytes of empty slots.
        self.recent.shrink_to(2 * self.recent.len());
        self.first = first;
        self.next = self.next.max(first);
        while self.leaders.get(1).is_some_and(|(next, _)| *next <= first) {
            self.leaders.pop_front();
        }
        // Release their segments for recycling.
        while self.ranges.front().is_some_and(|span| span.end <= first) {
            self.ranges.pop_front();
        }
        self.indirect_ranges.purge(id.index);
        self.purged = Some(id);
        self.flushed = self.flushed.max(Some(id.index));
    }

    /// Splits a read of `range` into disk reads and the cached entries that follow them.  Those are
    /// limited to `budget` bytes, but include at least one; usize::MAX is no limit.
    pub fn take(&self, range: Range<u64>, budget: usize) -> (Vec<DiskRead>, Vec<Entry>) {
        let range = range.start.max(self.first)..range.end.min(self.next);
        let recent = self.recent_first();
        let on_disk = range.start..range.end.min(recent);
        // With a limit, plan only one disk read: the batch may end early.
        let most = if budget == usize::MAX { budget } else { 1 };
        let ranges = self.ranges_from(on_disk.start).take(most);
        let disk_reads = ranges
            .take_while(|span| span.first < on_disk.end)
            .filter_map(|span| span.disk_read(&on_disk, &self.indirect_ranges))
            .collect();
        let mut entries = Vec::new();
        let mut cost = 0;
        for index in range.start.max(recent)..range.end {
            let Some(recent) = self.recent.get((index - recent) as usize) else {
                break;
            };
            cost += recent.cost;
            if cost > budget && !entries.is_empty() {
                break;
            }
            entries.push(recent.entry.clone());
        }
        (disk_reads, entries)
    }

    /// Adds a record that recovery has found.
    pub fn replay(&mut self, record: &ReplayedRecord<'_>) -> Result<(), ReplayError> {
        match record.kind {
            Kind::Entry => self.replay_entry(record)?,
            Kind::Vote => self.vote = Some(decode_replayed(record.body)?),
            Kind::Committed => self.committed = decode_replayed(record.body)?,
            Kind::Truncate => self.truncate(record.index),
            Kind::Purge => self.purge(check_index(decode_replayed(record.body)?)?),
            Kind::Base | Kind::Mark | Kind::Payload | Kind::Indirect => {
                return Err(ReplayError::Misplaced);
            }
        }
        Ok(())
    }

    /// Indexes an entry found by recovery, if its index and payload match the WAL's records.
    fn replay_entry(&mut self, record: &ReplayedRecord<'_>) -> Result<(), ReplayError> {
        let entry: Entry = decode_replayed(record.body)?;
        let payload = payload(&entry).map_or((0, 0), |p| (p.len, p.crc));
        let (is_match, indirect_range) = match &record.payload {
            None => (payload == (0, 0), None),
            Some(ReplayedPayload::Bytes { len, crc }) => (payload == (*len, *crc), None),
            Some(ReplayedPayload::Indirect(range, len)) => (payload.0 == *len, Some(range)),
        };
        if entry.log_id.index != record.index || !is_match {
            return Err(ReplayError::Misplaced);
        }
        self.push(check_index(entry.log_id)?);
        self.record_position(record.index, record.segment, record.offset, indirect_range);
        Ok(())
    }

    /// The state after recovery.  Clamps the commit index, which may be saved ahead of the entries.
    pub fn recovered(&mut self) -> Recovered {
        let last = self.last();
        self.committed = match self.committed {
            Some(id) if Some(id) <= self.purged => self.purged,
            Some(id) if Some(id.index) > last.map(|last| last.index) => last,
            Some(id) => self.log_id(id.index).filter(|there| *there == id),
            None => None,
        };
        Recovered {
            first: (!self.is_empty()).then_some(self.first),
            last,
            vote: self.vote,
            committed: self.committed,
        }
    }
}

/// Rejects the highest index, after which the log could not continue.
fn check_index(id: LogId) -> Result<LogId, ReplayError> {
    match id.index {
        u64::MAX => Err(ReplayError::Misplaced),
        _ => Ok(id),
    }
}

fn decode_replayed<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ReplayError> {
    decode(bytes).ok_or(ReplayError::Unknown)
}
