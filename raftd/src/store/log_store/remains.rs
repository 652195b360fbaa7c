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

//! The readable entries of a damaged log (wal/scan.rs), from which a salvage builds a new log.
//! Purged entries are included while their segment exists: a database that is older than the log
//! may need them.

use super::copy::{copy_marks, create};
use super::{LogOptions, decode, payload};
use crate::env::file::FileExt;
use crate::env::file::fs::{File, remove_file};
use crate::store::indirect::{IndirectRange, IndirectWrites};
use crate::store::types::{Entry, EntryPayload, LogId, Vote};
use crate::store::wal::scan::{ScanItem, body_offset, scan};
use crate::store::wal::{Kind, SegmentId};
use crate::util::invalid;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where the payload of an entry is.
struct PayloadPos {
    segment: SegmentId,
    offset: u64,
    len: usize,
    indirect_range: Option<Arc<IndirectRange>>,
}

pub struct DamagedLog {
    dir: PathBuf,
    pub indirect: Arc<IndirectWrites>,
    entries: BTreeMap<u64, (Entry, Option<PayloadPos>)>,
    /// Entries below this index are not kept.
    from: u64,
    /// One beyond the last entry, whether it is readable or not.
    next: u64,
    /// One beyond the last entry that is known to be committed.
    pub committed: u64,
    /// The highest term of any vote or entry.
    pub term: u64,
    /// Damage follows the last entry, or nothing was read: there may have been more.
    pub is_open_ended: bool,
    /// The segment and offset of each damaged place.
    pub damage: Vec<(SegmentId, u64)>,
    unused: Vec<SegmentId>,
}

impl DamagedLog {
    /// Reads the log in `dir`, which may be missing, from entry `from` on.  `data` is data/.
    pub fn read(dir: &Path, data: &Path, from: u64) -> io::Result<DamagedLog> {
        let mut log = DamagedLog {
            dir: dir.to_owned(),
            indirect: IndirectWrites::new(dir, data),
            entries: BTreeMap::new(),
            from,
            next: 0,
            committed: 0,
            term: 0,
            is_open_ended: false,
            damage: Vec::new(),
            unused: Vec::new(),
        };
        if dir.is_dir() {
            let mut stored = None;
            log.unused = scan(dir, |segment, at, item| {
                stored = log.take(segment, at, item, stored.take());
            })?;
            log.indirect.recovered()?;
        }
        log.is_open_ended |= log.end() == 0;
        Ok(log)
    }

    /// Processes one item of the scan of a damaged log.  A payload record precedes its entry, so
    /// this returns the position of a payload, which the caller passes back as `stored`.
    fn take(
        &mut self,
        segment: SegmentId,
        at: u64,
        item: ScanItem<'_>,
        stored: Option<PayloadPos>,
    ) -> Option<PayloadPos> {
        let ScanItem::Record { kind, index, body } = item else {
            self.damage.push((segment, at));
            match item {
                ScanItem::Gap => self.is_open_ended = true,
                ScanItem::Damaged { kind, index } => match kind {
                    Kind::Entry => self.push(index, None, None),
                    Kind::Purge => self.committed = self.committed.max(index.saturating_add(1)),
                    _ => {}
                },
                ScanItem::Record { .. } => {}
            }
            return None;
        };
        let mut here = PayloadPos {
            segment,
            offset: body_offset(at),
            len: body.len(),
            indirect_range: None,
        };
        let mut commit = |id: Option<LogId>| {
            let next = id.map_or(0, |id| id.index.saturating_add(1));
            self.committed = self.committed.max(next);
        };
        match kind {
            Kind::Payload => return Some(here),
            Kind::Indirect => {
                let (indirect_range, len) = IndirectRange::decode(&self.indirect, index, body)?;
                // The record ends with the payload bytes that are not in the backing file.
                here.len = len as usize - indirect_range.size();
                here.offset += (body.len() - here.len) as u64;
                here.indirect_range = Some(indirect_range);
                return Some(here);
            }
            Kind::Entry => self.push(index, decode(body), stored),
            Kind::Committed => commit(decode(body).flatten()),
            Kind::Purge => commit(decode(body)),
            Kind::Truncate => self.truncate(index),
            Kind::Vote => {
                let term = decode(body).map(|vote: Vote| vote.leader_id.term);
                self.term = self.term.max(term.unwrap_or(0));
            }
            Kind::Base | Kind::Mark => {}
        }
        None
    }

    fn truncate(&mut self, from: u64) {
        self.entries.split_off(&from);
        self.next = self.next.min(from);
    }

    /// Adds an entry, with the position of its payload; None if the entry is unreadable.  It
    /// replaces all entries from its index on, even if the truncate record is lost.
    fn push(&mut self, index: u64, entry: Option<Entry>, stored: Option<PayloadPos>) {
        if index < self.next {
            self.truncate(index);
        }
        let entry = entry.filter(|entry| entry.log_id.index == index);
        if let Some(entry) = entry {
            let term = entry.log_id.leader_id.term;
            let before = self.entries.last_key_value();
            let is_new = before.is_some_and(|(_, (last, _))| last.log_id.leader_id.term != term);
            if self.is_open_ended && is_new && !matches!(entry.payload, EntryPayload::Blank) {
                // A term began in the unreadable part before this entry (a leader's first entry is
                // blank), and may have replaced uncommitted entries.
                self.entries.split_off(&self.committed);
            }
            self.term = self.term.max(term);
            if index >= self.from {
                self.entries.insert(index, (entry, stored));
            }
        }
        self.next = index.saturating_add(1);
        self.is_open_ended = false;
    }

    /// One beyond the last entry that is known to have existed.
    pub fn end(&self) -> u64 {
        self.next.max(self.committed)
    }

    /// The readable entries from that index on, without their payloads.
    pub fn from(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.range(index..).map(|(_, (entry, _))| entry)
    }

    /// An entry with its payload in memory, verified.
    pub fn entry(&self, index: u64) -> io::Result<Entry> {
        let missing = || invalid(format!("entry {index} is damaged"));
        let (entry, stored) = self.entries.get(&index).ok_or_else(missing)?;
        let mut entry = entry.clone();
        if payload(&entry).is_none_or(|payload| payload.len == 0) {
            return Ok(entry);
        }
        let stored = stored.as_ref().ok_or_else(missing)?;
        let mut bytes = vec![0; stored.len];
        let segment = File::open(self.dir.join(stored.segment.to_string()))?;
        segment.read_exact_at(&mut bytes, stored.offset)?;
        if let Some(indirect_range) = &stored.indirect_range {
            bytes = indirect_range.join(&bytes)?;
        }
        if let EntryPayload::Normal(cmd) = &mut entry.payload {
            cmd.payload.join(bytes.into())?;
        }
        Ok(entry)
    }

    /// The last intact entry that follows `after` without a hole, or `after` if there is none.
    pub fn last_replayable(&self, after: Option<LogId>) -> Option<LogId> {
        let same = after.and_then(|id| self.entries.get(&id.index));
        if same.is_some_and(|(entry, _)| Some(entry.log_id) != after) {
            // This log conflicts with the database.
            return after;
        }
        let mut last = after;
        while let Ok(entry) = self.entry(last.map_or(0, |id| id.index + 1)) {
            if Some(entry.log_id) < last {
                break;
            }
            last = Some(entry.log_id);
        }
        last
    }

    /// Removes the segments that contain nothing, to make room for a new log.
    pub fn remove_unused(&self) -> io::Result<()> {
        let mut paths = self.unused.iter().map(|id| self.dir.join(id.to_string()));
        paths.try_for_each(remove_file)
    }

    /// Durably creates a log in the empty `dir`, with `vote` and the entries `purged + 1..=last`.
    pub fn write(
        &self,
        dir: &Path,
        opts: &LogOptions,
        vote: Vote,
        (purged, last): (Option<LogId>, Option<LogId>),
    ) -> io::Result<()> {
        create(dir, opts, vote, (purged, last), last, |index| {
            self.entry(index)
        })
    }

    /// Copies to the log in `dir` the marker files which say that a backing file may be longer than
    /// its inode, because the log has written payloads to it.
    pub fn copy_marks(&self, dir: &Path) -> io::Result<()> {
        copy_marks(&self.dir, dir)
    }
}
