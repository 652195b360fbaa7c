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

//! openraft's log storage on the write-ahead log.  Runs in raftd.  Knows
//! where some of the entries are, from which the others are found, and keeps the
//! most recent ones in memory; an entry that is in memory only is never dropped,
//! and a payload is never held twice.  Nothing here waits for the disk but
//! `save_vote` and reading what the memory does not hold.
//!
//! ```text
//!  purged | first ................................ flushed ..... next
//!         |  runs: segment, and an offset for each 64 KiB
//!         |                   recent: decoded, payload in memory ....
//! ```

pub(super) mod remains;

use super::indirect::{self, Piece, Pieces, Placed};
use super::types;
use super::types::{Entry, EntryPayload, LogId, TypeConfig, Vote};
use super::wal::{self, payload_offset, Index, Kind, Place, Replayed, Segment, Wal, WalStats};
use super::wal::{Before, Misfit, Record, SegmentId, WalError, Written};
use crate::env::task::spawn_blocking;
use crate::fs::payload::{Location, Payload};
use crate::store::logged_payload::LoggedPayload;
use crate::util::{invalid, Mutex, MutexGuard};
use bytes::Bytes;
use common::fs::NodeId;
use futures_util::{stream, Stream};
use openraft::alias::LeaderIdOf;
use openraft::errors::LeaderChanged;
use openraft::storage::{IOFlushed, LeaderBoundedStreamError, LogState, RaftLogStorage};
use openraft::{Membership, OptionalSend, RaftLogReader};
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::Path;
use std::sync::{mpsc, Arc};
use std::vec;
use tokio::sync::{oneshot, watch};

/// What one batch of entries may hold, of payloads and the rest.
const BATCH: usize = 1 << 20;
/// What an entry takes in memory beside its body and payload.
const ENTRY_COST: usize = 256;
/// Of so much log one place is known; what is wanted of it is found from there.
const SPARSE: u64 = 64 << 10;

#[derive(Clone, Debug)]
pub struct Options {
    pub wal: wal::Options,
    /// Recent entries are kept decoded up to this many bytes.
    pub cache_bytes: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            wal: wal::Options::default(),
            cache_bytes: 8 << 20,
        }
    }
}

/// What the log held at start.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    pub first: Option<u64>,
    /// Up to here the cluster must have committed before reads are right.
    pub last: Option<LogId>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
}

/// The log of this node; its clones are the same log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    wal: Arc<Wal>,
    recovered: Arc<Recovered>,
}

#[derive(Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

/// Entries that follow each other in one segment, with none between them that
/// was truncated: a walk from any of them finds the next.
struct Run {
    segment: Arc<Segment>,
    first: u64,
    /// One beyond the last.
    end: u64,
    /// The first one and some others: how many are before it, and the offset of
    /// its record; segments are shorter than 4 GiB.
    known: Vec<(u32, u32)>,
}

impl Run {
    fn new(segment: &Arc<Segment>, first: u64) -> Run {
        Run {
            segment: segment.clone(),
            first,
            end: first,
            known: Vec::new(),
        }
    }

    fn push(&mut self, offset: u64) {
        let last = self.known.last().map(|(_, at)| u64::from(*at));
        if last.is_none_or(|last| offset - last >= SPARSE) {
            let before = (self.end - self.first) as u32;
            self.known.push((before, offset as u32));
        }
        self.end += 1;
    }

    fn truncate(&mut self, from: u64) {
        self.end = self.end.min(from);
        let left = self.end.saturating_sub(self.first);
        self.known.retain(|(before, _)| u64::from(*before) < left);
    }

    /// What is there of a range.
    fn stretch(&self, range: &Range<u64>, pieces: &Pieces) -> Option<Stretch> {
        let range = range.start.max(self.first)..range.end.min(self.end);
        if range.is_empty() {
            return None;
        }
        let before = range.start - self.first;
        let after = |(at, _): &(u32, u32)| u64::from(*at) <= before;
        let at = self.known.partition_point(after).checked_sub(1)?;
        let (before, offset) = *self.known.get(at)?;
        Some(Stretch {
            segment: self.segment.clone(),
            from: Place {
                index: self.first + u64::from(before),
                offset: u64::from(offset),
            },
            pieces: pieces.of(&range),
            range,
        })
    }
}

#[derive(Clone)]
struct Recent {
    entry: Entry,
    /// Of the append that brought it: an index can come again.
    tag: u64,
    cost: usize,
}

/// Entries to read from disk.
struct Stretch {
    segment: Arc<Segment>,
    /// Of one that is not behind the first of them.
    from: Place,
    range: Range<u64>,
    pieces: Pieces,
}

#[derive(Default)]
struct Table {
    first: u64,
    /// The next one to come.
    next: u64,
    /// Each with the first entry that is its.
    leaders: VecDeque<(u64, LeaderIdOf<TypeConfig>)>,
    /// Where those are that were written.
    runs: VecDeque<Run>,
    pieces: Pieces,
    /// What is written next does not follow the last run.
    broken: bool,
    /// The last entries.
    recent: VecDeque<Recent>,
    recent_cost: usize,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Highest index on disk.
    flushed: Option<u64>,
    tag: u64,
}

struct Shared {
    table: Mutex<Table>,
    flushed: watch::Sender<u64>,
    cache_bytes: usize,
}

impl LogStore {
    /// Opens the log in that directory, and makes it if there is none.
    pub fn open(dir: &Path) -> io::Result<LogStore> {
        Ok(LogStore::open_with(dir, &Options::default())?)
    }

    pub fn open_with(dir: &Path, opts: &Options) -> Result<LogStore, WalError> {
        let shared = Arc::new(Shared {
            table: Mutex::default(),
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

    /// Goes on from that entry, if this log does not have it: what is there in its place or
    /// behind is no part of the log which has.
    pub fn follow(&self, applied: LogId) -> io::Result<()> {
        let has = |table: &Table| {
            table.purged >= Some(applied) || table.log_id(applied.index) == Some(applied)
        };
        if has(&self.shared.lock()) {
            return Ok(());
        }
        self.shared.truncate(&self.wal, applied.index)?;
        self.shared.purge(&self.wal, applied)
    }

    /// From the next start on this node is all members, by an entry behind all that
    /// there is, which counts as agreed then.
    pub fn go_alone(&self, node: NodeId) -> io::Result<()> {
        let (last, vote) = {
            let table = self.shared.lock();
            (table.last(), table.vote)
        };
        let terms = [
            last.map(|id| id.leader_id.term),
            vote.map(|v| v.leader_id.term),
        ];
        let term = terms.into_iter().flatten().max().unwrap_or(0) + 1;
        let vote = Vote::new(term, node);
        let members = Membership::new(vec![[node].into()], types::members([node]));
        let entry = Entry {
            log_id: LogId {
                leader_id: vote.leader_id,
                index: last.map_or(0, |id| id.index + 1),
            },
            payload: EntryPayload::Membership(members.map_err(io::Error::other)?),
        };
        let (sender, receiver) = mpsc::channel();
        let record = Record::new(Kind::Vote, 0, encode(&vote)?);
        self.wal.push(vec![record])?;
        self.wal.set_committed(encode(&Some(entry.log_id))?);
        let done = Box::new(move |result| {
            let _ = sender.send(result);
        });
        self.shared.append(&self.wal, vec![entry], done)?;
        receiver.recv().map_err(io::Error::other)?
    }

    pub fn recovered(&self) -> &Recovered {
        &self.recovered
    }

    /// The vote that is on the disk.
    pub fn vote(&self) -> Option<Vote> {
        self.shared.lock().vote
    }

    /// The highest index that is on this node's disk; 0 before the first.
    pub fn flushed(&self) -> watch::Receiver<u64> {
        self.shared.flushed.subscribe()
    }

    /// What has been appended and is not on disk.
    pub fn queued_bytes(&self) -> usize {
        self.wal.queued_bytes()
    }

    /// Longest body of an entry together with its payload.
    pub fn entry_max(&self) -> usize {
        self.wal.entry_max()
    }

    /// Room on disk that the log takes.
    pub fn bytes(&self) -> u64 {
        self.wal.bytes()
    }

    pub fn placed(&self) -> &Arc<Placed> {
        self.wal.placed()
    }

    pub fn stats(&self) -> WalStats {
        self.wal.stats()
    }

    /// Whether the disk has changed some of it, as far as anybody has read.
    pub fn is_damaged(&self) -> bool {
        self.wal.is_damaged()
    }

    /// Frees the log up to there without openraft, which comes to know later
    /// that it need not keep it; nothing, if that is less than a segment, for
    /// there is not room for many records that say so.
    pub fn release(&self, upto: u64) -> io::Result<()> {
        let id = self.shared.lock().worth_freeing(upto);
        match id {
            Some(id) => self.shared.purge(&self.wal, id),
            None => Ok(()),
        }
    }

    /// The last entry that is there.
    pub fn last(&self) -> Option<LogId> {
        self.shared.lock().last()
    }

    /// The first segment behind that one with entries that are on the disk, and where one
    /// of the last of them begins.  It is not used again before it is dropped.
    pub fn next_segment(&self, after: SegmentId) -> Option<(Arc<Segment>, u64)> {
        let table = self.shared.lock();
        let mut runs = table.runs.iter().filter(|run| !run.known.is_empty());
        let segment = runs.clone().find(|run| run.segment.id() > after)?;
        let segment = segment.segment.clone();
        let (_, last) = runs
            .rfind(|run| run.segment.id() == segment.id())?
            .known
            .last()?;
        Some((segment, u64::from(*last)))
    }

    /// The entry before the first that can be there.
    pub fn purged(&self) -> Option<LogId> {
        self.shared.lock().purged
    }

    /// The oldest index that is there, or the next one to come.
    pub fn first_index(&self) -> u64 {
        self.shared.lock().first_index()
    }
}

impl Table {
    fn is_empty(&self) -> bool {
        self.first == self.next
    }

    fn first_index(&self) -> u64 {
        match (&self.purged, self.is_empty()) {
            (Some(purged), true) => purged.index + 1,
            _ => self.first,
        }
    }

    fn log_id(&self, index: u64) -> Option<LogId> {
        let later = self.leaders.partition_point(|(first, _)| *first <= index);
        let (_, leader) = self.leaders.get(later.checked_sub(1)?)?;
        (self.first..self.next).contains(&index).then_some(LogId {
            leader_id: *leader,
            index,
        })
    }

    /// The run of that entry, or the next there is, and those after it.
    fn runs_from(&self, index: u64) -> impl Iterator<Item = &Run> {
        let before = self.runs.partition_point(|run| run.end <= index);
        self.runs.range(before..)
    }

    /// That entry, if the first one is of an earlier segment than the next.
    fn worth_freeing(&self, upto: u64) -> Option<LogId> {
        let segment = |index| {
            let run = self.runs_from(index).next()?;
            (run.first <= index).then(|| run.segment.id())
        };
        let first = segment(self.first)?;
        match segment(upto + 1) {
            Some(next) if next == first => None,
            _ => self.log_id(upto),
        }
    }

    fn last(&self) -> Option<LogId> {
        match self.next.checked_sub(1) {
            Some(last) if !self.is_empty() => self.log_id(last),
            _ => self.purged,
        }
    }

    /// Whether an entry of that index can come next.
    fn continues(&self, index: u64) -> bool {
        match (&self.purged, self.is_empty()) {
            (_, false) => index == self.next,
            (Some(purged), true) => index == purged.index + 1,
            (None, true) => true,
        }
    }

    fn push(&mut self, id: LogId) {
        if self.is_empty() {
            self.first = id.index;
            self.leaders.clear();
        }
        if self.leaders.back().map(|(_, leader)| *leader) != Some(id.leader_id) {
            self.leaders.push_back((id.index, id.leader_id));
        }
        self.next = id.index + 1;
    }

    /// The first entry that is in memory.
    fn recent_first(&self) -> u64 {
        self.next - self.recent.len() as u64
    }

    /// An entry has been written, unless it was truncated or purged since.
    fn written(&mut self, written: &Written) {
        let at = written.index.checked_sub(self.recent_first());
        let recent = at.and_then(|at| self.recent.get(at as usize));
        match recent.is_some_and(|recent| recent.tag == written.tag) {
            true => self.place(
                written.index,
                &written.segment,
                written.offset,
                written.piece.as_ref(),
            ),
            false => self.broken = true,
        }
    }

    fn place(
        &mut self,
        index: u64,
        segment: &Arc<Segment>,
        offset: u64,
        piece: Option<&Arc<Piece>>,
    ) {
        self.pieces.push(piece);
        let follows = |run: &&mut Run| run.end == index && run.segment.id() == segment.id();
        match self.runs.back_mut().filter(follows) {
            Some(run) if !self.broken => run.push(offset),
            _ => {
                let mut run = Run::new(segment, index);
                run.push(offset);
                self.runs.push_back(run);
            }
        }
        self.broken = false;
        self.flushed = Some(index);
    }

    /// Drops entries from memory, oldest first, if the disk has them.
    fn evict(&mut self, cache_bytes: usize) {
        while self.recent_cost > cache_bytes && self.flushed >= Some(self.recent_first()) {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        let recent = self.recent.pop_front();
        self.recent_cost -= recent.map_or(0, |recent| recent.cost);
    }

    /// Removes the entries from that index on.
    fn truncate(&mut self, from: u64) {
        while self.recent_first() < self.next && self.next > from {
            let recent = self.recent.pop_back();
            self.recent_cost -= recent.map_or(0, |recent| recent.cost);
            self.next -= 1;
        }
        self.next = self.next.min(from.max(self.first));
        while self.leaders.back().is_some_and(|(first, _)| *first >= from) {
            self.leaders.pop_back();
        }
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut() {
            run.truncate(from);
        }
        self.pieces.truncate(from);
        self.broken = true;
        let purged = self.purged.map(|id| id.index);
        let last = from.checked_sub(1);
        self.flushed = self.flushed.min(last).max(purged);
    }

    /// Removes the entries up to that one; it need not be there.
    fn purge(&mut self, id: LogId) {
        let first = self.first.max(id.index + 1);
        while !self.recent.is_empty() && self.recent_first() < first {
            self.forget_first();
        }
        self.first = first;
        self.next = self.next.max(first);
        while self.leaders.get(1).is_some_and(|(next, _)| *next <= first) {
            self.leaders.pop_front();
        }
        // Their segments are wanted for what comes.
        while self.runs.front().is_some_and(|run| run.end <= first) {
            self.runs.pop_front();
        }
        self.pieces.purge(id.index);
        self.purged = Some(id);
        self.flushed = self.flushed.max(Some(id.index));
    }

    /// The entries of a range: those to be read, and those at hand that follow
    /// them, of which there are up to so many bytes, or one.
    fn take(&self, range: Range<u64>, budget: usize) -> (Vec<Stretch>, Vec<Entry>) {
        let range = range.start.max(self.first)..range.end.min(self.next);
        let recent = self.recent_first();
        let on_disk = range.start..range.end.min(recent);
        // A batch need not go on in the next segment.
        let most = if budget == usize::MAX { budget } else { 1 };
        let runs = self.runs_from(on_disk.start).take(most);
        let stretches = runs
            .take_while(|run| run.first < on_disk.end)
            .filter_map(|run| run.stretch(&on_disk, &self.pieces))
            .collect();
        let (mut entries, mut cost) = (Vec::new(), 0);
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
        (stretches, entries)
    }

    /// Takes in a record found at start.
    fn replay(&mut self, record: &Replayed<'_>) -> Result<(), Misfit> {
        match record.kind {
            Kind::Entry => self.replay_entry(record)?,
            Kind::Vote => self.vote = Some(known(record.body)?),
            Kind::Committed => self.committed = known(record.body)?,
            Kind::Truncate => self.truncate(record.index),
            Kind::Purge => self.purge(known(record.body)?),
            Kind::Base | Kind::Mark | Kind::Payload | Kind::Placed => {
                return Err(Misfit::Misplaced)
            }
        }
        Ok(())
    }

    fn replay_entry(&mut self, record: &Replayed<'_>) -> Result<(), Misfit> {
        let entry: Entry = known(record.body)?;
        let payload = payload(&entry).map_or((0, 0), |p| (p.len, p.crc));
        let (is_its, piece) = match &record.payload {
            None => (payload == (0, 0), None),
            Some(Before::Bytes { len, crc }) => (payload == (*len, *crc), None),
            Some(Before::Placed { len, piece }) => (payload.0 == *len, Some(piece)),
        };
        if entry.log_id.index != record.index || !is_its {
            return Err(Misfit::Misplaced);
        }
        self.push(entry.log_id);
        self.place(record.index, record.segment, record.offset, piece);
        Ok(())
    }

    /// A commit index may have been saved that is beyond the entries which
    /// were.
    fn recovered(&mut self) -> Recovered {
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

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Tells what is on disk, while the table can not change.
    fn publish(&self, table: &Table) {
        let now = table.flushed.unwrap_or(0);
        self.flushed
            .send_if_modified(|flushed| std::mem::replace(flushed, now) != now);
    }

    fn append(&self, wal: &Wal, entries: Vec<Entry>, done: wal::Done) -> io::Result<()> {
        let mut records = Vec::with_capacity(entries.len());
        for entry in &entries {
            records.push(record(entry)?);
        }
        let Some(last) = records.last_mut() else {
            done(Ok(()));
            return Ok(());
        };
        last.done = Some(done);
        let mut table = self.lock();
        table.tag += 1;
        let tag = table.tag;
        for (entry, record) in entries.into_iter().zip(&mut records) {
            if !table.continues(record.index) {
                return Err(invalid(format!(
                    "append: hole before entry {}",
                    record.index
                )));
            }
            record.tag = tag;
            let cost = cost(record.body.len(), record.payload.len());
            table.push(entry.log_id);
            table.recent_cost += cost;
            table.recent.push_back(Recent { entry, tag, cost });
        }
        // Under the lock, so that the log has the order of the table.
        wal.push(records)
    }

    fn truncate(&self, wal: &Wal, from: u64) -> io::Result<()> {
        let mut table = self.lock();
        if from >= table.next {
            return Ok(());
        }
        table.truncate(from);
        self.publish(&table);
        wal.push(vec![Record::new(Kind::Truncate, from, Vec::new())])
    }

    fn purge(&self, wal: &Wal, id: LogId) -> io::Result<()> {
        let mut table = self.lock();
        if table.purged >= Some(id) {
            return Ok(());
        }
        table.purge(id);
        self.publish(&table);
        wal.push(vec![Record::new(Kind::Purge, id.index, encode(&id)?)])
    }

    async fn read(&self, range: Range<u64>, budget: usize) -> io::Result<Vec<Entry>> {
        let (stretches, recent) = self.lock().take(range, budget);
        if stretches.is_empty() {
            return Ok(recent);
        }
        let read = move || read(&stretches, budget);
        let mut entries = spawn_blocking(read).await??;
        // Unless the budget was too small for them.
        let next = entries.last().map(|entry| entry.log_id.index + 1);
        if recent.first().map(|entry| entry.log_id.index) == next {
            entries.extend(recent);
        }
        Ok(entries)
    }
}

impl Index for Shared {
    fn recovered(&self, record: &Replayed<'_>) -> Result<(), Misfit> {
        self.lock().replay(record)
    }

    fn flushed(&self, entries: &[Written]) {
        let mut table = self.lock();
        for written in entries {
            table.written(written);
        }
        table.evict(self.cache_bytes);
        self.publish(&table);
    }
}

/// The entries from disk, up to so many bytes, or one.
fn read(stretches: &[Stretch], budget: usize) -> io::Result<Vec<Entry>> {
    let (mut entries, mut taken) = (Vec::new(), 0);
    for stretch in stretches {
        let (segment, range) = (&stretch.segment, stretch.range.clone());
        let mut full = false;
        segment.entries(stretch.from, range, |place, body| {
            let entry = entry(stretch, place, body)?;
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

fn entry(stretch: &Stretch, place: Place, body: &[u8]) -> io::Result<Entry> {
    let segment = &stretch.segment;
    let mut entry: Entry = decode(body)
        .ok_or_else(|| invalid(format!("{segment}: entry {} is damaged", place.index)))?;
    if let EntryPayload::Normal(command) = &mut entry.payload {
        let payload = &mut command.payload;
        if payload.len > 0 {
            let piece = stretch.pieces.get(place.index);
            let placed = piece.as_ref().map_or(0, |piece| piece.size() as u32);
            payload.at = Location::Log(Arc::new(LoggedPayload {
                segment: segment.clone(),
                offset: payload_offset(place.offset, payload.len.saturating_sub(placed)),
                piece,
            }));
        }
    }
    Ok(entry)
}

/// What an entry takes in memory.
fn cost(body: usize, payload: usize) -> usize {
    body + payload + ENTRY_COST
}

fn payload(entry: &Entry) -> Option<&Payload> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.payload),
        _ => None,
    }
}

fn record(entry: &Entry) -> io::Result<Record> {
    let mut record = Record::new(Kind::Entry, entry.log_id.index, encode(entry)?);
    if let Some(payload) = payload(entry) {
        record.payload = match payload.len {
            0 => Bytes::new(),
            _ => payload.bytes()?,
        };
        record.payload_crc = payload.crc;
    }
    if let EntryPayload::Normal(cmd) = &entry.payload {
        if record.payload.len() >= indirect::WRITE_MIN {
            record.target = cmd.target();
        }
    }
    Ok(record)
}

fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    postcard::to_stdvec(value).map_err(io::Error::other)
}

fn known<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Misfit> {
    decode(bytes).ok_or(Misfit::Unknown)
}

/// None unless the bytes are one value and nothing else.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        _ => None,
    }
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

/// A walk over a range of entries, batch by batch.
struct Walk {
    shared: Arc<Shared>,
    range: Range<u64>,
    begun: bool,
    batch: vec::IntoIter<Entry>,
    /// Only as long as this leader's vote is the saved one.
    leader: Option<LeaderIdOf<TypeConfig>>,
}

impl Walk {
    fn new(shared: &Arc<Shared>, range: Range<u64>) -> Walk {
        Walk {
            shared: shared.clone(),
            range,
            begun: false,
            batch: Vec::new().into_iter(),
            leader: None,
        }
    }

    fn check_leader(&self) -> Result<(), LeaderBoundedStreamError<TypeConfig>> {
        let Some(leader) = self.leader else {
            return Ok(());
        };
        match self.shared.lock().vote {
            Some(vote) if vote.leader_id == leader && vote.committed => Ok(()),
            vote => Err(LeaderChanged::new(leader, vote).into()),
        }
    }

    async fn next(&mut self) -> Result<Option<Entry>, LeaderBoundedStreamError<TypeConfig>> {
        if self.batch.len() == 0 && !self.range.is_empty() {
            self.check_leader()?;
            let batch = self.shared.read(self.range.clone(), BATCH).await?;
            self.batch = batch.into_iter();
        }
        self.check_leader()?;
        let Some(entry) = self.batch.next() else {
            return Ok(None);
        };
        let index = entry.log_id.index;
        // What was purged may be missing at the beginning, and only there.
        if self.begun && index != self.range.start {
            let text = format!("entry {} is missing", self.range.start);
            return Err(invalid(text).into());
        }
        self.begun = true;
        self.range.start = index + 1;
        Ok(Some(entry))
    }
}

fn io_error(err: LeaderBoundedStreamError<TypeConfig>) -> io::Error {
    match err {
        LeaderBoundedStreamError::IoError(err) => err,
        other => io::Error::other(other),
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.shared.read(bounds(&range), usize::MAX).await
    }

    /// Empty if the first of them has been freed: these are for a peer, and a
    /// hole before them would not be seen there.  openraft sends a heartbeat
    /// instead.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.shared.read(start..end, BATCH).await?;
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
        let walk = Walk::new(&self.shared, bounds(&range));
        stream::try_unfold(walk, |mut walk| async move {
            let entry = walk.next().await.map_err(io_error)?;
            Ok(entry.map(|entry| (entry, walk)))
        })
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderIdOf<TypeConfig>,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, LeaderBoundedStreamError<TypeConfig>>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut walk = Walk::new(&self.shared, bounds(&range));
        walk.leader = Some(leader);
        stream::try_unfold(walk, |mut walk| async move {
            let entry = walk.next().await?;
            Ok(entry.map(|entry| (entry, walk)))
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let table = self.shared.lock();
        Ok(LogState {
            last_purged_log_id: table.purged,
            last_log_id: table.last(),
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader {
            shared: self.shared.clone(),
        }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let mut record = Record::new(Kind::Vote, 0, encode(vote)?);
        record.done = Some(Box::new(move |result| {
            let _ = sender.send(result);
        }));
        self.wal.push(vec![record])?;
        receiver.await.map_err(io::Error::other)??;
        self.shared.lock().vote = Some(*vote);
        Ok(())
    }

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

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::storage::RaftLogStorageExt;
    use std::fs;

    const ENTRIES: u64 = 60_000;

    /// What is known of a log that is all on disk goes by its bytes.
    fn is_sparse(log: &LogStore) {
        let table = log.shared.lock();
        assert!(table.recent.is_empty());
        assert_eq!(table.leaders.len(), 1);
        let known: usize = table.runs.iter().map(|run| run.known.len()).sum();
        let most = log.bytes() / SPARSE;
        assert!(known as u64 <= most, "{known} places, {most} expected");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_long_log_is_small_in_memory() {
        let dir = std::env::temp_dir().join(format!("dfsd-sparse-{}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).unwrap();
        let opts = Options {
            wal: wal::Options {
                segment_size: 1 << 20,
                ..wal::Options::default()
            },
            cache_bytes: 0,
        };
        let mut log = LogStore::open_with(&dir, &opts).unwrap();
        let entry = |index| Entry {
            log_id: LogId {
                leader_id: Vote::new(1, NodeId(1)).leader_id,
                index,
            },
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
