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

//! Moves the flush thread to the next segment.  While there is none, only purges and votes are
//! written, into the reserved end of the current segment.

use super::{Flusher, MARKS, PURGES};
use crate::env::clock::Instant;
use crate::store::wal::record::{Base, MARK, SEGMENT_HEADER};
use crate::store::wal::recovery::LiveSegment;
use crate::store::wal::segment::{FILES_MIN, KEPT, Spare};
use crate::store::wal::{Kind, Record};
use common::log_warnx;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often the log checks for a checkpoint that it awaits, and when it begins to count as stalled.
const CHECKPOINT_POLL: Duration = Duration::from_millis(20);
const CHECKPOINT_GRACE: Duration = Duration::from_secs(2);

impl Flusher {
    /// Whether the log must wait for a checkpoint before it takes another segment, because the
    /// entries since the last one would take disk space that is promised to files.  Also requests
    /// that checkpoint, one segment early.
    fn must_await_checkpoint(&self) -> bool {
        let Some((checkpoint, committed)) = self.index.progress() else {
            return false;
        };
        let ends = self.ring.iter().filter_map(|live| live.last_index);
        let mut ends = ends.filter(|end| *end > checkpoint);
        let Some(first) = ends.next() else {
            return false;
        };
        let needed = ends.count() + FILES_MIN;
        let allowed = self.pool.files_allowed(self.ring.len());
        if needed >= allowed {
            self.pool.account.request_checkpoint(first);
        }
        // An uncommitted entry may need a later one to commit it.
        needed > allowed && first <= committed
    }

    /// Waits for a spare segment other than the one kept for recovery, and for a checkpoint if
    /// necessary.  Meanwhile writes queued purges, which free segments, and votes.
    fn wait_for_segment(&mut self) -> io::Result<Spare> {
        self.mark_and_retire()?;
        let shared = self.shared.clone();
        let counters = &shared.counters;
        let mut seen = 0;
        let began = Instant::now();
        loop {
            self.write_ahead_of_queue(seen)?;
            seen = self.pending.len();
            let awaits_checkpoint = self.must_await_checkpoint();
            let is_late = awaits_checkpoint && began.elapsed() >= CHECKPOINT_GRACE;
            let no_space =
                counters.no_space.load(Ordering::Relaxed) || is_late && !self.pool.has_plenty();
            let mut queue = shared.queue.lock();
            // On close, take even the spare kept for recovery: the final mark makes it unnecessary.
            let left = if queue.closed && !no_space { 0 } else { KEPT };
            let may_take = queue.closed || !awaits_checkpoint;
            if let Some(spare) = may_take.then(|| self.pool.take(left)).flatten() {
                counters.stalled.store(false, Ordering::Relaxed);
                return Ok(spare);
            }
            if queue.closed {
                return Err(io::Error::other("no spare segment"));
            }
            if no_space && !counters.stalled.swap(true, Ordering::Relaxed) {
                drop(queue);
                log_warnx!("wal: no space for a new segment: stalled until space is freed");
                continue;
            }
            if queue.records.is_empty() {
                queue.sleeping = true;
                queue = if awaits_checkpoint {
                    shared.wake.wait_timeout(queue, CHECKPOINT_POLL).0
                } else {
                    shared.wake.wait(queue)
                };
                queue.sleeping = false;
            }
            self.pending.append(&mut queue.records);
        }
    }

    /// While the log waits for a segment: writes purges and votes ahead of the other pending
    /// records, into the reserved end of the current segment.  The first `from` records were
    /// examined before.
    fn write_ahead_of_queue(&mut self, from: usize) -> io::Result<()> {
        let mut overtaking = Vec::new();
        let mut size = MARK;
        let mut at = from;
        while let Some(record) = self.pending.get(at) {
            if !self.can_overtake(record, at) {
                at += 1;
                continue;
            }
            let is_vote = record.kind == Kind::Vote;
            let kept = MARKS + if is_vote { PURGES } else { 0 };
            let end = self.offset + (size + record.size()) as u64 + kept;
            if end <= self.segment.size() {
                size += record.size();
                overtaking.extend(self.pending.remove(at));
            } else if is_vote {
                at += 1;
            } else {
                // Purges must stay in order.
                break;
            }
        }
        if overtaking.is_empty() {
            return Ok(());
        }
        self.begin_group();
        for record in overtaking {
            self.taken += record.size();
            self.append(record);
        }
        self.end_group()?;
        self.mark_and_retire()
    }

    /// Writes durability markers until they cover all records, and all purged segments are released
    /// for recycling.  A purge frees its segments only when a marker follows it.
    fn mark_and_retire(&mut self) -> io::Result<()> {
        while self.mark_fits() && (self.unmarked.is_some() || self.can_retire()) {
            self.mark()?;
        }
        Ok(())
    }

    /// Whether the pending record at position `at` may be written out of order.  A purge may,
    /// if it covers no pending entry.  A vote must be first in the queue: its completion tells
    /// openraft that all earlier appends are durable.
    fn can_overtake(&self, record: &Record, at: usize) -> bool {
        let entries = |other: &&Record| matches!(other.kind, Kind::Entry | Kind::Truncate);
        match record.kind {
            Kind::Vote => at == 0,
            Kind::Purge => {
                let mut entries = self.pending.iter().filter(entries);
                entries.all(|other| other.index > record.index)
            }
            _ => false,
        }
    }

    /// Switches from the synced current segment to the next, and starts that with a base record.
    pub(super) fn roll(&mut self) -> io::Result<()> {
        let spare = (!self.must_await_checkpoint()).then(|| self.pool.take(KEPT));
        let next = match spare.flatten() {
            Some(spare) => spare,
            None => self.wait_for_segment()?,
        };
        // Recovery takes everything before a base for durable.
        self.check_synced("new segment")?;
        let prev = self.durable;
        self.segment = next.segment;
        self.file = next.file;
        self.ring.push_back(LiveSegment::new(&self.segment));
        let base = Base {
            prev,
            prev_chain: self.chain,
            state: self.state.clone(),
        };
        self.offset = SEGMENT_HEADER;
        self.start = self.offset;
        self.put(Kind::Base, 0, &base.encode());
        let count = self.ring.len() as u64;
        let segments = &self.shared.counters.segments;
        segments.store(count, Ordering::Relaxed);
        Ok(())
    }
}
