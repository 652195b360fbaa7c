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

//! The flush thread, the only writer of an open log: writes the queued records as one group, syncs
//! once, and runs their callbacks.  It retries a write only on a full disk, and never a sync.

mod roll;

use super::record::{MARK, Mark, SegmentId, WalPos, WalState, pad, put, put_header, record_len};
use super::recovery::{LiveSegment, RecoveredWal};
use super::segment::{Segment, SegmentPool};
use super::{
    FlushCallback, GROUP_MAX, Kind, Record, WalIndex, WalOptions, WalShared, WrittenEntry, add,
};
use crate::env::clock::{Instant, sleep_blocking};
use crate::env::file::pwritev;
use crate::env::file::{Durable, fs::File};
use crate::env::random::random_u64;
use crate::metrics::LOG_FLUSH;
use crate::store::indirect::{IndirectAppend, IndirectRange, IndirectRanges};
use crate::store::with_context;
use bytes::Bytes;
use common::{log_info, log_warn, log_warnx};
use nix::errno::Errno;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes kept free at the end of a segment, for purges and votes while there is no next segment.
const RESERVE: u64 = 16 << 10;
/// The part of RESERVE that votes must leave for purges.
const PURGES: u64 = 6 << 10;
/// The part of RESERVE that is only for marks, and for the larger base of a segment to which
/// recovery copies a tail.
const MARKS: u64 = 1024;
/// Groups are padded to whole pages, so that the kernel need not read a page before writing it.
const PAGE: u64 = 4096;
/// Smaller payloads are copied into the buffer; larger ones get their own iovec.
const COPY_MAX: usize = 1024;
/// Capacity of the buffer that is kept between groups.
const COPIED_MAX: usize = 1 << 20;
/// The most slices that one pwritev(2) accepts.
const IOV_MAX: usize = 1024;
/// Delay between write attempts on a full disk.
const RETRY: Duration = Duration::from_secs(1);

enum Next {
    Work,
    Idle,
    Closed,
}

pub(super) struct Flusher {
    shared: Arc<WalShared>,
    pool: Arc<SegmentPool>,
    index: Arc<dyn WalIndex>,
    idle: Duration,
    syncs_left: Option<u64>,

    ring: VecDeque<LiveSegment>,
    /// The indirect writes of live entries.  Those of purged or truncated entries stay in
    /// `dropped_ranges` until the group that drops them is durable.
    indirect_ranges: IndirectRanges,
    dropped_ranges: Vec<Arc<IndirectRange>>,
    segment: Arc<Segment>,
    /// The file of `segment`, the current segment.
    file: File,
    /// The offset of the next record, and the chain checksum before it.
    offset: u64,
    chain: u32,
    state: WalState,
    durable: WalPos,
    /// Segments before this one are retired once the next mark is durable.
    oldest: SegmentId,
    nonce: u64,
    /// Since when a mark has been owed, for the last group or for a new commit index.
    unmarked: Option<Instant>,

    pending: VecDeque<Record>,
    committed: Option<Vec<u8>>,

    // The group that is being assembled.
    start: u64,
    copied: Vec<u8>,
    /// Large payloads, each with the offset in `copied` at which it belongs.
    payloads: Vec<(usize, Bytes)>,
    written: Vec<WrittenEntry>,
    callbacks: Vec<FlushCallback>,
    taken: usize,
}

impl Flusher {
    pub fn new(
        shared: Arc<WalShared>,
        pool: Arc<SegmentPool>,
        index: Arc<dyn WalIndex>,
        opts: &WalOptions,
        opened: RecoveredWal,
    ) -> io::Result<Flusher> {
        let last = opened.ring.back().map(|live| live.segment.clone());
        let last = last.ok_or_else(|| io::Error::other("no segment"))?;
        let oldest = opened.ring.front().map(|live| live.segment.id());
        let count = opened.ring.len() as u64;
        shared.counters.segments.store(count, Ordering::Relaxed);
        let file = pool.open_write(last.id())?;
        let mut flusher = Flusher {
            shared,
            pool,
            index,
            idle: opts.idle,
            syncs_left: opts.fail_sync_after,
            ring: opened.ring,
            indirect_ranges: opened.indirect_ranges,
            dropped_ranges: Vec::new(),
            file,
            durable: WalPos::new(last.id(), opened.offset),
            segment: last,
            offset: opened.offset,
            chain: opened.chain,
            state: opened.state,
            oldest: oldest.unwrap_or_default(),
            nonce: random_u64()?,
            unmarked: opened.owes_mark.then(Instant::now),
            pending: VecDeque::new(),
            committed: opened.committed,
            start: opened.offset,
            copied: Vec::new(),
            payloads: Vec::new(),
            written: Vec::new(),
            callbacks: Vec::new(),
            taken: 0,
        };
        // The last run may have stopped between a purge and the retirement of its segments.
        if flusher.unmarked.is_none() {
            flusher.find_oldest();
        }
        Ok(flusher)
    }

    /// The main loop: writes groups, and a durability marker when the log is idle or closed.
    pub fn run(mut self) {
        loop {
            let done = match self.take_queue() {
                Next::Work => self.write_group(),
                Next::Idle => self.mark(),
                Next::Closed if self.unmarked.is_none() => return,
                Next::Closed => self.mark(),
            };
            if let Err(err) = done {
                return self.fail(err);
            }
        }
    }

    /// Moves the queued records to `pending`.  Sleeps until there are any, a close, or a due mark.
    fn take_queue(&mut self) -> Next {
        let shared = self.shared.clone();
        let mut queue = shared.queue.lock();
        loop {
            if let Some(committed) = queue.committed.take() {
                self.committed = Some(committed);
                self.unmarked.get_or_insert_with(Instant::now);
            }
            self.pending.append(&mut queue.records);
            if !self.pending.is_empty() {
                return Next::Work;
            }
            if queue.closed {
                return Next::Closed;
            }
            let owed_for = self.unmarked.map(|since| since.elapsed());
            let rest = owed_for.map(|time| self.idle.saturating_sub(time));
            if rest == Some(Duration::ZERO) {
                return Next::Idle;
            }
            queue.sleeping = true;
            queue.idle = rest.is_none();
            queue = match rest {
                None => shared.wake.wait(queue),
                Some(rest) => shared.wake.wait_timeout(queue, rest).0,
            };
            queue.sleeping = false;
            queue.idle = false;
        }
    }

    /// Writes and syncs as many pending records as fit in one group.  Stops at a record that still
    /// has a `target`: the next `write_indirect` may send its payload straight to that file.
    fn write_group(&mut self) -> io::Result<()> {
        self.write_indirect()?;
        let size = self.pending.front().map_or(0, Record::size);
        if !self.fits(MARK + size) {
            self.roll()?;
        }
        self.begin_group();
        while let Some(record) = self.pending.pop_front() {
            let size = record.size();
            let full = self.taken > 0 && self.taken + size > GROUP_MAX;
            if full || record.target.is_some() || !self.fits(size) {
                self.pending.push_front(record);
                break;
            }
            if let Err(err) = self.check_consecutive(&record) {
                // `fail` runs its callback.
                self.pending.push_front(record);
                return Err(err);
            }
            self.taken += size;
            self.append(record);
        }
        self.append_committed();
        self.end_group()
    }

    /// Writes the large appends of the next group to their backing files, and replaces their
    /// payloads by references.  The data is durable before any record refers to it.
    fn write_indirect(&mut self) -> io::Result<()> {
        let mut files = BTreeMap::<_, Vec<_>>::new();
        let mut size = 0;
        for record in &mut self.pending {
            size += record.size();
            if size > GROUP_MAX {
                break;
            }
            if let Some((ino, offset)) = record.target.take() {
                files.entry(ino).or_default().push((offset, record));
            }
        }
        let indirect = &self.shared.indirect;
        let counters = &self.shared.counters;
        for (ino, records) in files {
            let appends = records.iter().map(|(offset, record)| IndirectAppend {
                index: record.index,
                offset: *offset,
                bytes: &record.payload,
            });
            let ranges =
                indirect.write_appends(ino, &Vec::from_iter(appends), || self.pool.has_plenty());
            let ranges = ranges.map_err(|e| with_context(format_args!("inode {ino}"), &e))?;
            for ((_, record), range) in records.into_iter().zip(ranges) {
                let Some(range) = range else { continue };
                let size = record.size();
                record.payload = range.encode(&record.payload).into();
                record.payload_crc = crc32c::crc32c(&record.payload);
                add(&counters.indirect, range.size() as u64);
                record.indirect_range = Some(range);
                let saved = size - record.size();
                counters.queued.fetch_sub(saved, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Writes and syncs the assembled group, then reports its records as durable.
    fn end_group(&mut self) -> io::Result<()> {
        self.write()?;
        add(&self.shared.counters.groups, 1);
        self.unmarked = Some(Instant::now());
        self.acknowledge()
    }

    /// Writes and syncs a standalone durability marker, with the commit index if that has changed.
    fn mark(&mut self) -> io::Result<()> {
        // Only a segment whose tail recovery has rewritten can be this full.
        if !self.mark_fits() {
            self.roll()?;
        }
        self.begin_group();
        self.append_committed();
        self.write()?;
        self.unmarked = None;
        Ok(())
    }

    /// Whether `size` more bytes fit before the segment's RESERVE.
    fn fits(&self, size: usize) -> bool {
        self.offset + size as u64 <= self.segment.size() - RESERVE
    }

    /// Whether the segment has space for one more durability marker, counting its reserved end.
    fn mark_fits(&self) -> bool {
        self.offset + MARKS <= self.segment.size()
    }

    /// Starts a group of records with a durability marker, which says how far the log is synced.
    fn begin_group(&mut self) {
        if self.copied.is_empty() {
            self.start = self.offset;
        }
        self.nonce = self.nonce.wrapping_add(1);
        let mark = Mark {
            durable: self.durable,
            offset: self.offset,
            nonce: self.nonce,
        };
        self.put(Kind::Mark, 0, &mark.encode());
    }

    /// Adds a record to the group in memory, and advances the offset and the chain checksum.
    fn put(&mut self, kind: Kind, index: u64, body: &[u8]) {
        let salt = self.segment.salt();
        put(&mut self.copied, salt, &mut self.chain, kind, index, body);
        self.offset += record_len(body.len()) as u64;
    }

    /// Adds a record and its payload to the group, and tracks which entries each segment holds.
    fn append(&mut self, record: Record) {
        let payload = record.payload;
        if !payload.is_empty() {
            let range = record.indirect_range.as_ref();
            let kind = range.map_or(Kind::Payload, |_| Kind::Indirect);
            self.append_payload(kind, record.index, payload, record.payload_crc);
        }
        if record.kind == Kind::Entry {
            self.indirect_ranges.push(record.indirect_range.as_ref());
            self.written.push(WrittenEntry {
                index: record.index,
                tag: record.tag,
                segment: self.segment.clone(),
                offset: self.offset,
                indirect_range: record.indirect_range,
            });
            if let Some(live) = self.ring.back_mut() {
                live.last_index = Some(record.index);
            }
        }
        if record.kind == Kind::Truncate {
            for live in &mut self.ring {
                live.truncate(record.index);
            }
            let dropped = self.indirect_ranges.truncate(record.index);
            self.dropped_ranges.extend(dropped);
        }
        if record.kind == Kind::Purge {
            self.dropped_ranges
                .extend(self.indirect_ranges.purge(record.index));
        }
        self.put(record.kind, record.index, &record.body);
        self.state.note(record.kind, record.index, &record.body);
        self.callbacks.extend(record.done);
    }

    /// Adds a payload record with checksum `crc` to the group.  A large one is not copied.
    fn append_payload(&mut self, kind: Kind, index: u64, payload: Bytes, crc: u32) {
        let len = payload.len();
        let salt = self.segment.salt();
        let out = &mut self.copied;
        let chain = &mut self.chain;
        put_header(out, salt, chain, kind, index, len, crc);
        if len < COPY_MAX {
            out.extend_from_slice(&payload);
        } else {
            self.payloads.push((out.len(), payload));
        }
        pad(&mut self.copied, len);
        self.offset += record_len(len) as u64;
        add(&self.shared.counters.payload, len as u64);
    }

    /// Adds the commit index to the group, unless records are still pending: it may refer to them.
    fn append_committed(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        if let Some(body) = self.committed.take() {
            self.put(Kind::Committed, 0, &body);
            self.state.note(Kind::Committed, 0, &body);
        }
    }

    /// Writes the group, `copied` with `payloads` spliced in, padded to a whole page, and syncs it.
    fn write(&mut self) -> io::Result<()> {
        let end = self.offset.next_multiple_of(PAGE);
        let padding = (end - self.offset) as usize;
        self.copied.resize(self.copied.len() + padding, 0);
        let mut slices = Vec::with_capacity(2 * self.payloads.len() + 1);
        let mut rest = self.copied.as_slice();
        let mut at = 0;
        for (before, payload) in &self.payloads {
            let (head, tail) = rest.split_at(before - at);
            slices.push(IoSlice::new(head));
            slices.push(IoSlice::new(payload));
            rest = tail;
            at = *before;
        }
        slices.push(IoSlice::new(rest));
        let began = Instant::now();
        write_all(&self.shared, &self.file, &mut slices, self.start)
            .map_err(|err| self.context("write", err))?;
        self.sync().map_err(|err| self.context("fdatasync", err))?;
        let took = began.elapsed();
        LOG_FLUSH.record(took);
        let flush_micros = &self.shared.counters.flush_micros;
        flush_micros.store(took.as_micros() as u64, Ordering::Relaxed);
        add(&self.shared.counters.written, end - self.start);
        self.copied.clear();
        self.copied.shrink_to(COPIED_MAX);
        self.payloads.clear();
        self.dropped_ranges.clear();
        self.start = self.offset;
        self.durable = WalPos::new(self.segment.id(), self.offset);
        let filled = &self.shared.counters.filled;
        filled.store(self.offset + RESERVE, Ordering::Relaxed);
        self.retire();
        Ok(())
    }

    fn context(&self, what: &str, err: io::Error) -> io::Error {
        with_context(format_args!("{}: {what}", self.segment), &err)
    }

    /// Makes the current segment durable.  Tests can make this fail after `syncs_left` calls.
    fn sync(&mut self) -> io::Result<()> {
        if let Some(left) = &mut self.syncs_left {
            let failure = || io::Error::other("injected failure");
            *left = left.checked_sub(1).ok_or_else(failure)?;
        }
        add(&self.shared.counters.flushes, 1);
        self.file.persist_data()
    }

    /// Releases for recycling the segments that had no live entries after the previous group, now
    /// that a durability marker covers it.  Then finds the segments to release next time.
    fn retire(&mut self) {
        let mut retired = Vec::new();
        while self.can_retire() {
            retired.extend(self.ring.pop_front());
        }
        self.find_oldest();
        let count = self.ring.len() as u64;
        let segments = &self.shared.counters.segments;
        segments.store(count, Ordering::Relaxed);
        // Only now, or the pool could count a released file as live, and remove one too many.
        for live in retired {
            live.segment.retire();
        }
    }

    /// Whether the first segment waits only for the next durability marker to be retired.
    fn can_retire(&self) -> bool {
        matches!(self.ring.front(), Some(live) if live.segment.id() < self.oldest)
    }

    /// Sets `oldest` to the first segment with an entry that is neither purged nor truncated.
    fn find_oldest(&mut self) {
        let first = self.state.live.map(|(first, _)| first);
        let has_live = |live: &&LiveSegment| first.is_some() && live.last_index >= first;
        let oldest = self.ring.iter().find(has_live);
        self.oldest = oldest.map_or(self.segment.id(), |live| live.segment.id());
    }

    /// Reports the durable group to the index, then runs its callbacks.
    fn acknowledge(&mut self) -> io::Result<()> {
        self.check_synced("acknowledgement")?;
        self.index.flushed(&self.written);
        self.written.clear();
        for done in self.callbacks.drain(..) {
            done(Ok(()));
        }
        let taken = std::mem::take(&mut self.taken);
        let queued = &self.shared.counters.queued;
        queued.fetch_sub(taken, Ordering::Relaxed);
        Ok(())
    }

    /// Fails unless all records so far are durable, as `step` requires.
    fn check_synced(&self, step: &str) -> io::Result<()> {
        if self.durable != WalPos::new(self.segment.id(), self.offset) {
            let text = format!("out of order: {step} before the sync");
            return Err(io::Error::other(text));
        }
        Ok(())
    }

    /// Fails if `record` is an entry other than the next.  Recovery would reject the entire log.
    fn check_consecutive(&self, record: &Record) -> io::Result<()> {
        match (record.kind, self.state.live) {
            (Kind::Entry, Some((_, last))) if last.checked_add(1) != Some(record.index) => {
                let text = format!("out of order: entry {} after entry {last}", record.index);
                Err(io::Error::other(text))
            }
            _ => Ok(()),
        }
    }

    /// After an error, fails all queued and future records: the disk's contents may be unknown.
    fn fail(mut self, err: io::Error) {
        log_warn!(err, "wal");
        // Leak these, so that payloads stored in backing files are not overwritten: the next start
        // may need any of them, and apply can still run for a moment.
        std::mem::forget((self.indirect_ranges, self.dropped_ranges));
        let failure = Arc::new(err);
        let mut queue = self.shared.queue.lock();
        queue.failed = Some(failure.clone());
        self.pending.append(&mut queue.records);
        drop(queue);
        let pending = self.pending.drain(..).filter_map(|record| record.done);
        for done in self.callbacks.drain(..).chain(pending) {
            done(Err(with_context("wal", &failure)));
        }
    }
}

/// Writes all `slices` at offset `at`, waiting while the disk is full: with copy-on-write even a
/// zero-filled segment may need space.  Unlike a failed sync, a refused write loses nothing.
fn write_all(
    shared: &WalShared,
    file: &File,
    mut slices: &mut [IoSlice<'_>],
    mut at: u64,
) -> io::Result<()> {
    let stalled = &shared.counters.stalled;
    let mut has_waited = false;
    // Skip empty slices at the front, which would make pwritev(2) return 0.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        let some = slices.get(..IOV_MAX).unwrap_or(slices);
        match pwritev(file, some, at as libc::off_t) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                at += n as u64;
                IoSlice::advance_slices(&mut slices, n);
            }
            Err(Errno::EINTR) => {}
            Err(Errno::ENOSPC | Errno::EDQUOT) if !shared.queue.lock().closed => {
                if !std::mem::replace(&mut has_waited, true) {
                    log_warnx!("wal: disk full: waiting for space");
                    stalled.store(true, Ordering::Relaxed);
                }
                sleep_blocking(RETRY);
            }
            Err(errno) => return Err(errno.into()),
        }
    }
    if has_waited {
        log_info!("wal: space available: writing again");
        stalled.store(false, Ordering::Relaxed);
    }
    Ok(())
}
