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

//! Reopens the log after a clean stop or a crash, before openraft sees it.
//!
//! Recovery never discards a record that was durable.  An invalid record after the highest mark is
//! a torn write, and ends the log.  One before it is corruption, and the entire log is rejected
//! (datadir/quarantine.rs).
//!
//! ```text
//!            certainly durable        possibly only in the page cache
//!  base ... records ... M | mark records ... | p  invalid
//!                       ^                    ^
//!                       highest position     first invalid record
//!                       that a mark covers
//! ```
//!
//! The tail, the records between M and p, is copied to a fresh segment and synced.  The base of
//! that segment is written last, and makes the old segment end at M.  If an earlier recovery has used
//! the last spare of a full disk, the tail is written again in place, and a new mark follows it.

use super::reader::SegmentCursor;
use super::record::{
    Base, ENTRY_MAX, Kind, MARK, Mark, RecordHeader, SEGMENT_HEADER, SegmentId, WalPos, WalState,
    cut, put,
};
use super::segment::{Segment, SegmentFile, SegmentPool, Spare};
use super::{GROUP_MAX, ReplayError, ReplayedPayload, ReplayedRecord, WalError, WalIndex};
use crate::env::file::{Durable, FileExt};
use crate::env::random::random_u64;
use crate::store::indirect::{IndirectRange, IndirectRanges, IndirectWrites};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// A segment that is part of the log.
pub(super) struct LiveSegment {
    pub segment: Arc<Segment>,
    /// An upper bound of the indexes of its entries that are not truncated.
    pub last_index: Option<u64>,
}

impl LiveSegment {
    pub fn new(segment: &Arc<Segment>) -> LiveSegment {
        LiveSegment {
            segment: segment.clone(),
            last_index: None,
        }
    }

    /// Lowers `last_index`, because the entries from index `first` on are truncated.
    pub fn truncate(&mut self, first: u64) {
        self.last_index = self.last_index.min(first.checked_sub(1));
    }
}

/// The state in which the flush thread starts.
pub(super) struct RecoveredWal {
    pub ring: VecDeque<LiveSegment>,
    pub indirect_ranges: IndirectRanges,
    pub offset: u64,
    pub chain: u32,
    pub state: WalState,
    /// A commit index that was found after the highest mark, and must be written again.
    pub committed: Option<Vec<u8>>,
    /// A tail was rewritten, and no mark covers it yet.
    pub owes_mark: bool,
}

/// A segment that has a base record, so it is or was part of the log.
struct ActiveSegment {
    segment: Arc<Segment>,
    head: RecordHeader,
    base: Base,
}

impl ActiveSegment {
    /// The offset of the first record after the segment's base record.
    fn first(&self) -> u64 {
        self.head.next(SEGMENT_HEADER)
    }

    /// Whether this is the log's very first segment, which names itself as its predecessor.
    fn starts_log(&self) -> bool {
        self.base.prev.segment == self.segment.id()
    }
}

/// The records of the newest segment that no mark covers.
struct WalTail {
    /// The offset of the first one, and the chain checksum before it.
    from: u64,
    chain: u32,
    /// M, the highest position that a mark covers, is in this segment, at `from`.
    has_mark: bool,
    /// The offset of p, the first invalid record.
    end: u64,
    /// The offset and chain checksum before p, or before a payload whose entry was torn off.
    whole: (u64, u32),
    /// The tail has an entry, vote, truncation or purge, which may have been acknowledged.
    needs_rewrite: bool,
    committed: Option<Vec<u8>>,
}

struct Recovery<'a> {
    pool: &'a Arc<SegmentPool>,
    indirect: &'a Arc<IndirectWrites>,
    index: &'a dyn WalIndex,
    active: BTreeMap<SegmentId, ActiveSegment>,
    /// Files beyond the newest segment: spares.
    free: Vec<SegmentId>,
    /// Older files that are not part of the log.  They are released only after recovery succeeds.
    obsolete: Vec<SegmentId>,
    ring: VecDeque<LiveSegment>,
    indirect_ranges: IndirectRanges,
    state: WalState,
    /// The entries that were live before the oldest remaining segment.  The replayed records must
    /// purge or truncate them all.
    missing_entries: Option<(u64, u64)>,
}

/// Replays the existing log into `index`, or creates an empty log.
pub(super) fn recover(
    pool: &Arc<SegmentPool>,
    indirect: &Arc<IndirectWrites>,
    index: &dyn WalIndex,
) -> Result<RecoveredWal, WalError> {
    let mut recovery = Recovery {
        pool,
        indirect,
        index,
        active: BTreeMap::new(),
        free: Vec::new(),
        obsolete: Vec::new(),
        ring: VecDeque::new(),
        indirect_ranges: IndirectRanges::default(),
        state: WalState::default(),
        missing_entries: None,
    };
    recovery.classify()?;
    match recovery.active.keys().next_back().copied() {
        Some(newest) => recovery.reopen(newest),
        None => recovery.create(),
    }
}

impl Recovery<'_> {
    /// Sorts the files into `active`, and unused ones before (`obsolete`) and after (`free`) the
    /// newest active one.  Fails if a damaged segment might be the newest part of the log.
    fn classify(&mut self) -> Result<(), WalError> {
        let mut blank = Vec::new();
        let mut bad = Vec::new();
        for (id, found) in self.pool.list()? {
            match found {
                SegmentFile::Bad => bad.push(id),
                SegmentFile::Free => self.obsolete.push(id),
                SegmentFile::Segment(segment) => match SegmentCursor::new(&segment).base()? {
                    Some((head, base)) => {
                        let active = ActiveSegment {
                            segment,
                            head,
                            base,
                        };
                        self.active.insert(id, active);
                    }
                    None => blank.push(segment),
                },
            }
        }
        let newest = self.active.keys().next_back().copied().unwrap_or_default();
        if let Some(id) = bad.iter().find(|id| **id > newest) {
            return Err(bit_rot(*id, 0));
        }
        let (obsolete, free): (Vec<_>, Vec<_>) = blank.iter().partition(|s| s.id() <= newest);
        if let Some(next) = free.first()
            && marked_beyond(next, SEGMENT_HEADER)?
        {
            return Err(bit_rot(next.id(), SEGMENT_HEADER));
        }
        self.free.extend(free.iter().map(|segment| segment.id()));
        self.obsolete
            .extend(obsolete.iter().map(|segment| segment.id()));
        self.obsolete.extend(bad);
        Ok(())
    }

    /// Starts a new, empty log.
    fn create(mut self) -> Result<RecoveredWal, WalError> {
        self.pool.start(SegmentId(1), self.free.drain(..));
        let Spare { segment, file } = self.pool.take_any()?;
        let prev = WalPos::new(segment.id(), SEGMENT_HEADER);
        let (image, chain) = self.image(&segment, prev, 0);
        file.write_all_at(&image, SEGMENT_HEADER)?;
        file.persist_data()?;
        let offset = SEGMENT_HEADER + image.len() as u64;
        self.ring.push_back(LiveSegment::new(&segment));
        self.finish(offset, chain)
    }

    /// Encodes the base of a segment that continues the log at `prev`.  Also returns the new chain.
    fn image(&self, segment: &Segment, prev: WalPos, prev_chain: u32) -> (Vec<u8>, u32) {
        let base = Base {
            prev,
            prev_chain,
            state: self.state.clone(),
        };
        let mut image = Vec::new();
        let mut chain = prev_chain;
        let body = base.encode();
        put(&mut image, segment.salt(), &mut chain, Kind::Base, 0, &body);
        (image, chain)
    }

    /// Recycles the unused files and prepares a spare.  The log ends at `offset`, with `chain`.
    fn finish(self, offset: u64, chain: u32) -> Result<RecoveredWal, WalError> {
        for id in self.obsolete {
            self.pool.release(id);
        }
        match self.pool.ensure() {
            // The spare thread keeps trying, and the log can be read meanwhile.
            Err(err) if err.kind() == io::ErrorKind::StorageFull => {}
            other => other?,
        }
        Ok(RecoveredWal {
            ring: self.ring,
            indirect_ranges: self.indirect_ranges,
            offset,
            chain,
            state: self.state,
            committed: None,
            owes_mark: false,
        })
    }

    /// Replays an existing log up to its last durability marker, then rewrites and replays the
    /// tail.  An invalid record ends the log, unless a later marker proves that it was durable.
    ///
    /// The tail may have been synced and acknowledged, so it must be kept.  It may also be only in
    /// the page cache, where a failed sync leaves it clean, so it must be written again.
    ///
    /// | The last run ended | `needs_rewrite` | `discards_newest` | The log continues |
    /// | --- | --- | --- | --- |
    /// | after a mark, with no whole record to keep | no | no | at M in the newest segment |
    /// | in or after a group, before the next mark | yes | no | in a copy of the tail |
    /// | after a new base, with no whole record to keep | no | yes | in the previous segment |
    /// | in or after a new segment's first group | yes | yes | in a copy of the tail |
    ///
    /// A clean stop is the first case, and so is the result of `rewrite_in_place`.
    /// In the last two, no mark covers the newest segment's base,
    /// so M is the end of the previous segment.  The log's first base is synced by `create`.
    ///
    /// A crash in `rewrite` leaves the same case if the copy has no base yet, and the last case
    /// otherwise.  So a segment with a tail to keep is released only once the copy is durable.
    fn reopen(mut self, newest_id: SegmentId) -> Result<RecoveredWal, WalError> {
        let newest = self.active.get(&newest_id);
        let newest = newest.ok_or(bit_rot(newest_id, SEGMENT_HEADER))?;
        let mut tail = scan_tail(newest)?;
        if marked_beyond(&newest.segment, tail.end)? {
            return Err(bit_rot(newest_id, tail.end));
        }
        let mark_fits = tail.whole.0 + MARK as u64 <= newest.segment.size();
        if tail.needs_rewrite && self.free.is_empty() && mark_fits {
            self.rewrite_in_place(newest, &tail)?;
            tail = scan_tail(newest)?;
        }
        let durable = if tail.has_mark || newest.starts_log() {
            WalPos::new(newest_id, tail.from)
        } else {
            newest.base.prev
        };
        let segment = newest.segment.clone();

        let chain = self.replay_to(durable)?;
        let discards_newest = durable.segment != newest_id;
        // `replay_to` has taken the segments of the log out of `active`.
        self.obsolete
            .extend(self.active.keys().filter(|id| **id != newest_id));
        if !tail.needs_rewrite {
            // The next record goes to `durable`.  A newest segment that begins after that would
            // hide the record, so it is recycled first, which invalidates its base.
            self.check_none_missing()?;
            let next = newest_id.0 + u64::from(!discards_newest);
            let newest = discards_newest.then_some(newest_id).into_iter();
            self.pool
                .start(SegmentId(next), newest.chain(self.free.drain(..)));
            if let Some(body) = &tail.committed {
                // It need not have been durable: a commit index stays true, and no entries follow.
                self.report_state(&segment, tail.from, (Kind::Committed, 0, body))?;
            }
            let mut opened = self.finish(durable.offset, chain)?;
            opened.committed = tail.committed;
            return Ok(opened);
        }
        self.pool
            .start(SegmentId(newest_id.0 + 1), self.free.drain(..));
        let (offset, chain) = self.rewrite(&segment, &tail, durable, chain)?;
        // The purge of the missing entries may be in the tail.
        self.check_none_missing()?;
        if discards_newest {
            self.obsolete.push(newest_id);
        }
        let mut opened = self.finish(offset, chain)?;
        opened.owes_mark = true;
        Ok(opened)
    }

    /// Passes a record to the index.
    fn report(&self, record: &ReplayedRecord<'_>) -> Result<(), WalError> {
        let segment = record.segment.id();
        let offset = record.offset;
        self.index.recovered(record).map_err(|e| match e {
            ReplayError::Misplaced => bit_rot(segment, offset),
            ReplayError::Unknown => WalError::Unknown { segment, offset },
        })
    }

    /// Passes to the index a purge, vote or commit index that was found at `offset`.
    fn report_state(
        &self,
        segment: &Arc<Segment>,
        offset: u64,
        (kind, index, body): (Kind, u64, &[u8]),
    ) -> Result<(), WalError> {
        self.report(&ReplayedRecord {
            kind,
            index,
            body,
            segment,
            offset,
            payload: None,
        })
    }

    /// Replays the log up to `durable`, and returns the chain checksum at that position.  The base
    /// record of each segment says where the previous segment ends, so the segments are found
    /// backwards from `durable`, and then replayed from the oldest.
    fn replay_to(&mut self, durable: WalPos) -> Result<u32, WalError> {
        // Where each segment's part of the log ends, newest first.
        let mut ends = vec![durable];
        let mut id = durable.segment;
        while let Some(active) = self.active.get(&id) {
            let prev = active.base.prev;
            let has_previous = prev.segment <= id && self.active.contains_key(&prev.segment);
            if active.starts_log() || !has_previous {
                break;
            }
            id = prev.segment;
            ends.push(prev);
        }
        let mut chain = None;
        for end in ends.iter().rev() {
            let active = self.active.remove(&end.segment);
            let active = active.ok_or(bit_rot(end.segment, 0))?;
            if chain.is_some_and(|chain| chain != active.base.prev_chain) {
                return Err(bit_rot(end.segment, SEGMENT_HEADER));
            }
            if chain.is_none() {
                self.begin(&active)?;
            }
            let from = active.first();
            chain = Some(self.replay(&active.segment, from, active.head.chain, end.offset)?);
        }
        chain.ok_or(bit_rot(durable.segment, 0))
    }

    /// Initializes the state from the oldest segment's base, which summarizes all earlier ones.
    fn begin(&mut self, oldest: &ActiveSegment) -> Result<(), WalError> {
        self.state = oldest.base.state.clone();
        // `live` tracks the replayed entries, and `missing_entries` the earlier ones.
        self.missing_entries = self.state.live.take();
        for record @ (_, _, body) in self.state.records() {
            if !body.is_empty() {
                self.report_state(&oldest.segment, SEGMENT_HEADER, record)?;
            }
        }
        Ok(())
    }

    /// Replays the records in `from..end`, which must all be valid.  Returns the advanced `chain`.
    fn replay(
        &mut self,
        segment: &Arc<Segment>,
        from: u64,
        mut chain: u32,
        end: u64,
    ) -> Result<u32, WalError> {
        self.ring.push_back(LiveSegment::new(segment));
        let mut cursor = SegmentCursor::new(segment);
        let mut at = from;
        let mut payload = None;
        while at < end {
            let rot = bit_rot(segment.id(), at);
            let Some((head, body)) = cursor.record(at, |head| head.follows(chain))? else {
                return Err(rot);
            };
            let RecordHeader { len, crc, .. } = head;
            if head.kind == Kind::Payload {
                payload = Some(ReplayedPayload::Bytes { len, crc });
            } else if head.kind == Kind::Indirect {
                // The data was durable before this record was written.
                let decoded = IndirectRange::decode(self.indirect, head.index, body);
                let (range, len) = decoded.ok_or(rot)?;
                payload = Some(ReplayedPayload::Indirect(range, len));
            } else {
                let record = ReplayedRecord {
                    kind: head.kind,
                    index: head.index,
                    body,
                    segment,
                    offset: at,
                    payload: payload.take(),
                };
                if !self.track(&record) {
                    return Err(rot);
                }
                if head.kind != Kind::Mark {
                    self.report(&record)?;
                }
            }
            at = head.next(at);
            chain = head.chain;
        }
        if at != end {
            return Err(bit_rot(segment.id(), end));
        }
        Ok(chain)
    }

    /// Updates the recovered state with a record; false if it is invalid at this position.
    fn track(&mut self, record: &ReplayedRecord<'_>) -> bool {
        let kind = record.kind;
        let index = record.index;
        match kind {
            Kind::Mark => return true,
            Kind::Base | Kind::Payload | Kind::Indirect => return false,
            Kind::Entry => {
                // Entries must be contiguous.
                if self.state.live.is_some_and(|(_, last)| index != last + 1) {
                    return false;
                }
                if let Some(live) = self.ring.back_mut() {
                    live.last_index = Some(index);
                }
                if let Some(ReplayedPayload::Indirect(indirect_range, _)) = &record.payload {
                    self.indirect_ranges.push(Some(indirect_range));
                }
            }
            Kind::Truncate => {
                cut(&mut self.missing_entries, kind, index);
                self.ring.iter_mut().for_each(|live| live.truncate(index));
                self.indirect_ranges.truncate(index);
            }
            Kind::Purge => {
                cut(&mut self.missing_entries, kind, index);
                self.indirect_ranges.purge(index);
            }
            Kind::Vote | Kind::Committed => {}
        }
        self.state.note(kind, index, record.body);
        true
    }

    /// Copies `tail` to a fresh segment that continues the log at `prev`, and replays it.  The base
    /// is synced last, which makes this atomic.  Returns the end offset and the chain there.
    fn rewrite(
        &mut self,
        newest: &Segment,
        tail: &WalTail,
        prev: WalPos,
        prev_chain: u32,
    ) -> Result<(u64, u32), WalError> {
        let spare = self.pool.take_any()?;
        let fresh = spare.segment;
        let file = spare.file;
        let (mut image, base_chain) = self.image(&fresh, prev, prev_chain);
        let base = image.len();
        copy_tail(newest, tail, &mut image, fresh.salt(), base_chain)?;
        let end = SEGMENT_HEADER + image.len() as u64;
        if end > fresh.size() {
            let size = fresh.size();
            let text = format!("{newest}: tail does not fit in a segment of {size} bytes");
            return Err(io::Error::other(text).into());
        }
        let (base_image, records) = image.split_at(base);
        let first = SEGMENT_HEADER + base as u64;
        file.write_all_at(records, first)?;
        file.persist_data()?;
        file.write_all_at(base_image, SEGMENT_HEADER)?;
        file.persist_data()?;
        let chain = self.replay(&fresh, first, base_chain, end)?;
        Ok((end, chain))
    }

    /// Makes `tail` durable where it is, and adds a mark.  Like every append, this assumes that a
    /// torn write keeps the bytes that it does not change.
    fn rewrite_in_place(&self, newest: &ActiveSegment, tail: &WalTail) -> Result<(), WalError> {
        let segment = &newest.segment;
        let file = self.pool.open_write(newest.segment.id())?;
        let from = if tail.has_mark {
            tail.from
        } else {
            SEGMENT_HEADER
        };
        let mut bytes = vec![0; (tail.whole.0 - from) as usize];
        segment.read_exact_at(&mut bytes, from)?;
        file.write_all_at(&bytes, from)?;
        file.persist_data()?;
        // Pages that a failed sync left clean may have been evicted since the first scan.
        let (offset, mut chain) = scan_tail(newest)?.whole;
        let mark = Mark {
            durable: WalPos::new(segment.id(), offset),
            offset,
            nonce: random_u64()?,
        };
        let mut record = Vec::new();
        let salt = segment.salt();
        put(&mut record, salt, &mut chain, Kind::Mark, 0, &mark.encode());
        file.write_all_at(&record, offset)?;
        Ok(file.persist_data()?)
    }

    /// Fails if a missing segment had entries that are still live.
    fn check_none_missing(&self) -> Result<(), WalError> {
        let oldest = self.ring.front().map(|live| live.segment.id());
        match (self.missing_entries, oldest) {
            (Some(_), Some(id)) => Err(bit_rot(SegmentId(id.0.saturating_sub(1)), 0)),
            _ => Ok(()),
        }
    }
}

/// Appends the records of `tail` to `image`, re-encoded with the `salt` and chain of a new segment.
/// Omits durability markers, which refer to the old segment.
fn copy_tail(
    segment: &Segment,
    tail: &WalTail,
    image: &mut Vec<u8>,
    salt: u64,
    mut new_chain: u32,
) -> Result<(), WalError> {
    let mut cursor = SegmentCursor::new(segment);
    let mut at = tail.from;
    let mut chain = tail.chain;
    while at < tail.whole.0 {
        let record = cursor.record(at, |head| head.follows(chain))?;
        let (head, body) = record.ok_or(bit_rot(segment.id(), at))?;
        if !matches!(head.kind, Kind::Mark | Kind::Base) {
            put(image, salt, &mut new_chain, head.kind, head.index, body);
        }
        at = head.next(at);
        chain = head.chain;
    }
    Ok(())
}

/// Scans the newest segment up to its first invalid record, and finds the tail.
fn scan_tail(newest: &ActiveSegment) -> Result<WalTail, WalError> {
    let mut found = WalTail {
        from: newest.first(),
        chain: newest.head.chain,
        has_mark: false,
        end: newest.first(),
        whole: (newest.first(), newest.head.chain),
        needs_rewrite: false,
        committed: None,
    };
    let mut chain = newest.head.chain;
    let mut cursor = SegmentCursor::new(&newest.segment);
    while let Some((head, body)) = cursor.record(found.end, |head| head.follows(chain))? {
        let at = found.end;
        match head.kind {
            Kind::Mark => {
                let here = WalPos::new(newest.segment.id(), at);
                if Mark::decode(body).is_some_and(|mark| mark.durable == here) {
                    found.from = at;
                    found.chain = chain;
                    found.has_mark = true;
                    found.needs_rewrite = false;
                    found.committed = None;
                }
            }
            Kind::Committed => found.committed = Some(body.to_vec()),
            // A payload matters only together with its entry.
            Kind::Payload | Kind::Indirect => {}
            _ => found.needs_rewrite = true,
        }
        found.end = head.next(at);
        chain = head.chain;
        if !matches!(head.kind, Kind::Payload | Kind::Indirect) {
            found.whole = (found.end, chain);
        }
    }
    Ok(found)
}

/// Whether a later durability marker proves that the invalid record at `from` was synced, and so is
/// corrupt, not torn.  Searches the length of one group, since the next begins with a marker.
fn marked_beyond(segment: &Segment, from: u64) -> io::Result<bool> {
    let beyond = WalPos::new(segment.id(), from);
    let end = from + (GROUP_MAX + 2 * ENTRY_MAX) as u64;
    let mut cursor = SegmentCursor::new(segment);
    let mut at = from;
    while let Some(mark) = cursor.find_mark(at..end)? {
        if mark.durable > beyond {
            return Ok(true);
        }
        at = mark.offset + 8;
    }
    Ok(false)
}

fn bit_rot(segment: SegmentId, offset: u64) -> WalError {
    WalError::BitRot { segment, offset }
}
