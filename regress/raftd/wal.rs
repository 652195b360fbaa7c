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

//! Tests the write-ahead log against crashes, damage and a full disk.  Crashes are simulated with
//! images of the directory, and by killing a real process.

use crate::dir::{Dir, Tmpfs};
use bytes::Bytes;
use common::fs::{NodeId, Time};
use openraft::alias::LeaderIdOf;
use openraft::storage::{IOFlushed, LeaderBoundedStreamError, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use raftd::fs::op::{Command, Op};
use raftd::fs::payload::{Location, Payload};
use raftd::store::log_store::{LogOptions, LogStore, LoggedPayload};
use raftd::store::types::{Entry, EntryPayload, LogId, TypeConfig, Vote};
use raftd::store::wal::{
    self, Kind, Record, ReplayError, ReplayedRecord, SegmentId, Wal, WalError, WalIndex,
    WrittenEntry,
};
use std::collections::BTreeMap;
use std::fs;
use std::future::Future;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Barrier, mpsc};
use std::thread;
use std::time::{Duration, Instant};

mod dir;
mod wal_invalid;
mod wal_spares;

/// An idle time that no test reaches, so that no standalone mark is written.
const NEVER: Duration = Duration::from_secs(3600);
const LIMIT: Duration = Duration::from_secs(60);

/// All files of a log.
type Image = BTreeMap<PathBuf, Vec<u8>>;

fn image(dir: &Path) -> Image {
    let mut image = Image::new();
    for dirent in fs::read_dir(dir).unwrap() {
        let path = dirent.unwrap().path();
        let name = PathBuf::from(path.file_name().unwrap());
        // A spare that is being created may be renamed meanwhile.
        if let Ok(bytes) = fs::read(&path)
            && name != Path::new("new")
        {
            image.insert(name, bytes);
        }
    }
    image
}

fn restore(image: &Image) -> Dir {
    let dir = Dir::new("image");
    for (name, bytes) in image {
        fs::write(dir.0.join(name), bytes).unwrap();
    }
    dir
}

fn small() -> LogOptions {
    LogOptions {
        wal: wal::WalOptions {
            segment_size: 64 << 10,
            idle: NEVER,
            ..wal::WalOptions::default()
        },
        cache_bytes: 0,
    }
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < LIMIT, "{what}");
        thread::yield_now();
    }
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId {
        leader_id: LeaderIdOf::<TypeConfig> {
            term,
            node_id: NodeId(1),
        },
        index,
    }
}

fn vote(term: u64) -> Vote {
    Vote {
        leader_id: log_id(term, 0).leader_id,
        committed: true,
    }
}

/// Payload bytes that differ for each index and term.
fn contents(term: u64, index: u64, len: usize) -> Bytes {
    let mut x = index.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ term << 32 | 1;
    let bytes = std::iter::repeat_with(|| {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        x as u8
    });
    bytes.take(len).collect()
}

fn entry(term: u64, index: u64, len: usize) -> Entry {
    let command = Command {
        origin: None,
        time: Time {
            sec: index as i64,
            nsec: 0,
        },
        op: Op::Nop,
        payload: Payload::new(contents(term, index, len)),
    };
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(command),
    }
}

/// Asserts that the entry equals what `entry` made.  Returns its term.
fn check(entry: &Entry, index: u64) -> u64 {
    assert_eq!(entry.log_id.index, index);
    let EntryPayload::Normal(command) = &entry.payload else {
        panic!("entry {index} is of another kind");
    };
    assert_eq!(command.time.sec, index as i64);
    let bytes = command.payload.bytes().unwrap();
    let term = entry.log_id.leader_id.term;
    assert_eq!(bytes, contents(term, index, bytes.len()));
    term
}

/// Drives a future that never has to wait for another task.
fn block<F: Future>(future: F) -> F::Output {
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime =
            tokio::runtime::Builder::new_current_thread().build().unwrap();
    }
    RUNTIME.with(|runtime| runtime.block_on(future))
}

/// Appends without waiting for the disk.
fn start_append(
    log: &mut LogStore,
    entries: Vec<Entry>,
) -> impl Future<Output = io::Result<()>> + use<> {
    let (done, wait) = TypeConfig::oneshot();
    block(log.append(entries, IOFlushed::signal(done))).unwrap();
    async { wait.await.unwrap() }
}

fn append(log: &mut LogStore, entries: Vec<Entry>) {
    block(start_append(log, entries)).unwrap();
}

fn read(log: &mut LogStore) -> Vec<Entry> {
    block(async { log.get_log_reader().await.try_get_log_entries(..).await }).unwrap()
}

fn last_index(log: &mut LogStore) -> Option<u64> {
    let state = block(log.get_log_state()).unwrap();
    state.last_log_id.map(|id| id.index)
}

/// Checks every entry of the log.  Returns the term of each index.
fn check_all(log: &mut LogStore) -> BTreeMap<u64, u64> {
    let entries = read(log);
    let indexes = entries.iter().map(|entry| entry.log_id.index);
    let terms: BTreeMap<u64, u64> = indexes
        .zip(&entries)
        .map(|(index, entry)| (index, check(entry, index)))
        .collect();
    assert_eq!(terms.len(), entries.len());
    terms
}

fn open(dir: &Dir) -> LogStore {
    LogStore::open_with(&dir.0, &small()).unwrap()
}

/// An index that ignores all records, for tests of the WAL alone.
struct Nobody;

impl WalIndex for Nobody {
    fn recovered(&self, _: &ReplayedRecord<'_>) -> Result<(), ReplayError> {
        Ok(())
    }

    fn flushed(&self, _: &[WrittenEntry]) {}

    fn progress(&self) -> Option<(u64, u64)> {
        None
    }
}

#[test]
fn waiting_appends_share_one_flush() {
    const WRITERS: u64 = 64;
    const EACH: u64 = 25;
    let dir = Dir::new("group");
    let opts = wal::WalOptions {
        segment_size: 1 << 20,
        idle: NEVER,
        ..wal::WalOptions::default()
    };
    let wal = Wal::open(&dir.0, &opts, Arc::new(Nobody)).unwrap();
    let start = Barrier::new(WRITERS as usize);
    thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| {
                start.wait();
                for _ in 0..EACH {
                    let (done, wait) = mpsc::channel();
                    let mut record = Record::new(Kind::Vote, 0, vec![7; 16]);
                    record.done = Some(Box::new(move |result| done.send(result).unwrap()));
                    wal.push(vec![record]).unwrap();
                    wait.recv().unwrap().unwrap();
                }
            });
        }
    });
    let stats = wal.stats();
    println!("{} records, {} flushes", WRITERS * EACH, stats.flushes);
    assert_eq!(stats.flushes, stats.groups);
    assert!(stats.flushes * 8 <= WRITERS * EACH, "{stats:?}");
    wait_until("queue is empty", || wal.queued_bytes() == 0);
}

#[test]
fn an_entry_out_of_order_stops_the_log() {
    let dir = Dir::new("order");
    let reopen = || Wal::open(&dir.0, &small().wal, Arc::new(Nobody)).unwrap();
    let push = |wal: &Wal, index: u64| -> io::Result<()> {
        let (done, wait) = mpsc::channel();
        let mut record = Record::new(Kind::Entry, index, vec![7; 16]);
        record.done = Some(Box::new(move |result| done.send(result).unwrap()));
        wal.push(vec![record])?;
        wait.recv().unwrap()
    };
    let wal = reopen();
    push(&wal, 0).unwrap();
    let written = wal.stats().written;
    let error = push(&wal, 2).unwrap_err().to_string();
    assert!(error.contains("out of order"), "{error}");
    assert!(push(&wal, 1).is_err());
    assert_eq!(wal.stats().written, written);
    drop(wal);
    push(&reopen(), 1).unwrap();
}

#[test]
fn a_lone_append_costs_one_flush() {
    let dir = Dir::new("lone");
    let mut log = open(&dir);
    append(&mut log, vec![entry(1, 0, 0)]);
    let before = log.stats();
    for index in 1..=8 {
        append(&mut log, vec![entry(1, index, 4096)]);
    }
    let after = log.stats();
    assert_eq!(after.flushes - before.flushes, 8);
    assert_eq!(after.payload - before.payload, 8 * 4096);
    // A group writes only the pages that its records touch.
    assert!(after.written - before.written <= 8 * 3 * 4096);
}

#[test]
fn contents_survive_reopening() {
    let dir = Dir::new("reopen");
    let sizes = [0, 1, 7, 8, 511, 1023, 1024, 4096, 9999, 30_000];
    let mut log = open(&dir);
    assert!(log.recovered().last.is_none());
    block(log.save_vote(&vote(3))).unwrap();
    for round in 0..5 {
        let index = |i: usize| round * sizes.len() as u64 + i as u64;
        let entries = sizes.iter().enumerate();
        let entries = entries.map(|(i, len)| entry(3, index(i), *len)).collect();
        append(&mut log, entries);
    }
    block(log.save_committed(Some(log_id(3, 40)))).unwrap();
    append(&mut log, vec![entry(3, 50, 100)]);
    assert_eq!(*log.flushed().borrow(), 50);
    drop(log);
    // With and without a preceding clean stop.
    for _ in 0..3 {
        let mut log = open(&dir);
        let recovered = log.recovered().clone();
        assert_eq!(recovered.first, Some(0));
        assert_eq!(recovered.last, Some(log_id(3, 50)));
        assert_eq!(recovered.vote, Some(vote(3)));
        assert_eq!(recovered.committed, Some(log_id(3, 40)));
        assert_eq!(*log.flushed().borrow(), 50);
        assert_eq!(check_all(&mut log).len(), 51);
    }
}

/// An idle node still knows its commit index after a crash.
#[test]
fn a_late_commit_index_is_persisted() {
    let dir = Dir::new("late");
    let mut opts = small();
    opts.wal.idle = Duration::from_millis(1);
    let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
    append(&mut log, vec![entry(1, 0, 100), entry(1, 1, 100)]);
    let committed = |log: &LogStore| log.recovered().committed;
    for index in 0..2 {
        block(log.save_committed(Some(log_id(1, index)))).unwrap();
        wait_until("the commit index is on disk", || {
            let copy = restore(&image(&dir.0));
            committed(&open(&copy)) == Some(log_id(1, index))
        });
    }
    drop(log);
}

#[test]
fn entries_can_be_read_before_they_are_written() {
    let dir = Dir::new("before");
    let mut log = open(&dir);
    let done: Vec<_> = (0..200)
        .map(|index| start_append(&mut log, vec![entry(1, index, 2000)]))
        .collect();
    assert_eq!(check_all(&mut log).len(), 200);
    for done in done {
        block(done).unwrap();
    }
    // The cache has size zero, so these are read from the disk.
    let entries = read(&mut log);
    for (index, entry) in entries.iter().enumerate() {
        check(entry, index as u64);
        let EntryPayload::Normal(command) = &entry.payload else {
            panic!("a blank entry");
        };
        assert!(matches!(command.payload.at, Location::Log { .. }));
    }
}

#[test]
fn batches_are_bounded_by_bytes() {
    let dir = Dir::new("batch");
    let mut opts = small();
    opts.wal.segment_size = 4 << 20;
    let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
    let entries = (0..40).map(|index| entry(1, index, 100_000)).collect();
    append(&mut log, entries);
    let mut reader = block(log.get_log_reader());
    let batch = block(reader.limited_get_log_entries(0, 40)).unwrap();
    assert_eq!(batch.len(), 10);
    let mut next = 0;
    let mut stream = pin!(block(reader.entries_stream(0..40)));
    while let Some(entry) = block(futures_util::StreamExt::next(&mut stream)) {
        check(&entry.unwrap(), next);
        next += 1;
    }
    assert_eq!(next, 40);
}

/// openraft collects the stream long before a slow node applies its entries.
#[test]
fn streamed_entries_do_not_keep_evicted_payloads() {
    let dir = Dir::new("prefetch");
    let mut opts = small();
    opts.wal.segment_size = 4 << 20;
    opts.cache_bytes = 250_000;
    let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
    let mut reader = block(log.get_log_reader());
    let mut buffers = Vec::new();
    let mut streamed = Vec::new();
    for index in 0..10 {
        let entry = entry(1, index, 100_000);
        if let EntryPayload::Normal(command) = &entry.payload {
            buffers.push(command.payload.bytes().unwrap());
        }
        append(&mut log, vec![entry]);
        let mut stream = pin!(block(reader.entries_stream(index..=index)));
        streamed.extend(block(futures_util::StreamExt::next(&mut stream)));
    }
    assert_eq!(buffers.iter().filter(|b| !b.is_unique()).count(), 2);
    assert_eq!(streamed.len(), 10);
    for (index, entry) in (0..).zip(streamed) {
        check(&entry.unwrap(), index);
    }
}

/// A peer assumes that the entries it receives follow the previous one.
#[test]
fn no_entries_are_sent_after_a_gap() {
    let dir = Dir::new("hole");
    let mut log = open(&dir);
    append(&mut log, (0..20).map(|i| entry(1, i, 10)).collect());
    block(log.purge(log_id(1, 9))).unwrap();
    let mut reader = block(log.get_log_reader());
    let mut sent = |start| {
        let batch = block(reader.limited_get_log_entries(start, 20)).unwrap();
        batch.first().map(|entry| entry.log_id.index)
    };
    assert_eq!(sent(5), None);
    assert_eq!(sent(9), None);
    assert_eq!(sent(10), Some(10));
}

#[test]
fn a_new_vote_ends_the_leaders_stream() {
    let dir = Dir::new("leader");
    let mut opts = small();
    opts.wal.segment_size = 4 << 20;
    let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
    let entries = (0..40).map(|index| entry(1, index, 100_000)).collect();
    append(&mut log, entries);
    block(log.save_vote(&vote(1))).unwrap();
    let mut reader = block(log.get_log_reader());
    let leader = log_id(1, 0).leader_id;
    let mut stream = pin!(block(reader.leader_bounded_stream(leader, 0..40)));
    let mut next = || block(futures_util::StreamExt::next(&mut stream));
    check(&next().unwrap().unwrap(), 0);
    block(log.save_vote(&vote(2))).unwrap();
    assert!(matches!(
        next(),
        Some(Err(LeaderBoundedStreamError::LeaderChanged(_)))
    ));
}

#[test]
fn truncated_entries_do_not_reappear() {
    let dir = Dir::new("truncate");
    let mut log = open(&dir);
    append(&mut log, (0..60).map(|i| entry(1, i, 1500)).collect());
    block(log.truncate_after(Some(log_id(1, 20)))).unwrap();
    assert_eq!(*log.flushed().borrow(), 20);
    append(&mut log, (21..30).map(|i| entry(2, i, 1500)).collect());
    assert_eq!(*log.flushed().borrow(), 29);
    // An entry that was truncated while it was queued does not count as flushed.
    let old = start_append(&mut log, vec![entry(2, 30, 100)]);
    block(log.truncate_after(Some(log_id(2, 29)))).unwrap();
    let new = start_append(&mut log, vec![entry(4, 30, 200)]);
    block(old).unwrap();
    block(new).unwrap();
    drop(log);
    let mut log = open(&dir);
    let terms = check_all(&mut log);
    assert_eq!(terms.len(), 31);
    for (index, term) in terms {
        assert_eq!(
            term,
            match index {
                0..=20 => 1,
                21..=29 => 2,
                _ => 4,
            }
        );
    }
    block(log.truncate_after(None)).unwrap();
    append(&mut log, vec![entry(5, 0, 10)]);
    drop(log);
    assert_eq!(check_all(&mut open(&dir)).len(), 1);
}

/// After any appends, truncations and purges, durable or not, a read returns the last entry that
/// was appended at each index.
#[test]
fn reads_return_the_latest_entry_at_each_index() {
    for seed in 1..=6u64 {
        let mut x = seed;
        let mut below = |n: u64| {
            x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (x >> 33) % n
        };
        let mut opts = small();
        opts.wal.segment_size <<= 2 * (seed % 3);
        let dir = Dir::new("last");
        let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
        let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
        let mut next = 0;
        let mut term = 1;
        for _ in 0..150 {
            let first = terms.first_key_value().map_or(next, |(first, _)| *first);
            let some = first + below(next - first + 1);
            match below(10) {
                0 if first < some => {
                    block(log.truncate_after(Some(log_id(terms[&(some - 1)], some - 1)))).unwrap();
                    terms.split_off(&some);
                    next = some;
                    term += 1;
                }
                1 if first < some => {
                    wait_until("all is on disk", || *log.flushed().borrow() + 1 >= next);
                    block(log.purge(log_id(terms[&(some - 1)], some - 1))).unwrap();
                    terms = terms.split_off(&some);
                }
                2 => {
                    // Flushing must not stall for lack of segments.
                    wait_until("all is on disk", || *log.flushed().borrow() + 1 >= next);
                    drop(log);
                    log = LogStore::open_with(&dir.0, &opts).unwrap();
                }
                _ => {
                    let indexes = next..next + 1 + below(20);
                    next = indexes.end;
                    terms.extend(indexes.clone().map(|index| (index, term)));
                    let entries = indexes.map(|index| entry(term, index, below(3000) as usize));
                    drop(start_append(&mut log, entries.collect()));
                }
            }
            assert_eq!(check_all(&mut log), terms, "seed {seed}");
            let mut reader = block(log.get_log_reader());
            let range = some..some + below(30);
            let entries = block(reader.try_get_log_entries(range.clone())).unwrap();
            let read = entries.iter().map(|entry| entry.log_id.index);
            assert!(read.eq(terms.range(range).map(|(index, _)| *index)));
        }
    }
}

#[test]
fn a_torn_tail_is_cut_at_every_byte() {
    let dir = Dir::new("torn");
    let mut log = open(&dir);
    append(&mut log, (0..5).map(|i| entry(1, i, 300)).collect());
    let before = image(&dir.0);
    append(&mut log, vec![entry(1, 5, 200), entry(1, 6, 0)]);
    let after = image(&dir.0);
    drop(log);
    let name = PathBuf::from("000001");
    let old = &before[&name];
    let new = &after[&name];
    let differs = |i: &usize| old[*i] != new[*i];
    let first = (0..new.len()).find(differs).unwrap();
    let last = (0..new.len()).rfind(differs).unwrap();
    let mut most = 0;
    for cut in first..=last + 1 {
        let mut torn = after.clone();
        let tail = if cut % 2 == 0 {
            &old[cut..]
        } else {
            &[0xa5; 300][..]
        };
        let bytes = torn.get_mut(&name).unwrap();
        let end = bytes.len().min(cut + tail.len());
        bytes[cut..end].copy_from_slice(&tail[..end - cut]);
        // Without the spares, the tail is rewritten in place.
        let alone = Image::from([(name.clone(), bytes.clone())]);
        for dir in [restore(&torn), restore(&alone)] {
            let mut log = open(&dir);
            let there = check_all(&mut log).len();
            // A longer prefix of the file never yields fewer entries.
            assert!(there >= 5 && there >= most, "cut at {cut}: {there}");
            most = there;
            append(&mut log, vec![entry(2, there as u64, 50)]);
            drop(log);
            assert_eq!(check_all(&mut open(&dir)).len(), there + 1);
        }
    }
    assert_eq!(most, 7);
}

#[test]
fn a_flipped_bit_below_the_mark_is_reported() {
    let dir = Dir::new("rot");
    let mut log = open(&dir);
    append(&mut log, (0..3).map(|i| entry(1, i, 90)).collect());
    append(&mut log, vec![entry(1, 3, 10)]);
    let whole = image(&dir.0);
    append(&mut log, vec![entry(1, 4, 10)]);
    let more = image(&dir.0);
    drop(log);
    let name = PathBuf::from("000001");
    let marked = (4096..whole[&name].len())
        .find(|i| whole[&name][*i] != more[&name][*i])
        .unwrap();
    let mut harmless = 0;
    // Only the first 36 bytes of the first page are used.
    for at in (0..36).chain(4096..marked) {
        let mut bad = more.clone();
        let byte = &mut bad.get_mut(&name).unwrap()[at];
        *byte ^= 1 << (at % 8);
        let dir = restore(&bad);
        match LogStore::open_with(&dir.0, &small()) {
            Err(WalError::BitRot { segment, offset }) => {
                assert_eq!(segment, SegmentId(1));
                assert!(offset <= at as u64);
            }
            Err(err) => panic!("byte {at}: {err}"),
            // The bit was in padding, so nothing is lost.
            Ok(mut log) => {
                assert_eq!(check_all(&mut log).len(), 5);
                harmless += 1;
            }
        }
    }
    println!("{marked} bytes, {harmless} of them padding");
    assert!(harmless < 300);
}

/// The segment that holds the payload of each entry.
fn segments(log: &mut LogStore) -> Vec<u64> {
    let segment = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(command) => match &command.payload.at {
            Location::Log(stored) => {
                let stored: &dyn std::any::Any = &**stored;
                stored
                    .downcast_ref::<LoggedPayload>()
                    .unwrap()
                    .segment
                    .id()
                    .0
            }
            _ => 0,
        },
        _ => 0,
    };
    read(log).iter().map(segment).collect()
}

#[test]
fn an_unmarked_tail_is_rewritten() {
    let dir = Dir::new("anew");
    let mut log = open(&dir);
    append(&mut log, vec![entry(1, 0, 900)]);
    append(&mut log, vec![entry(1, 1, 900), entry(1, 2, 900)]);
    let killed = restore(&image(&dir.0));
    drop(log);
    let mut log = open(&killed);
    assert_eq!(segments(&mut log), [1, 2, 2]);
    let moved = image(&killed.0);
    append(&mut log, vec![entry(1, 3, 900)]);
    let marked = image(&killed.0);
    drop(log);

    // A crash before the base of the fresh segment was written.
    let mut bad = moved.clone();
    bad.get_mut(Path::new("000002")).unwrap()[4096..4200].fill(0);
    assert_eq!(check_all(&mut open(&restore(&bad))).len(), 3);
    // A crash after it was written: only a mark proves the copied tail durable.
    let again = restore(&moved);
    assert_eq!(segments(&mut open(&again)), [1, 3, 3]);
    assert_eq!(check_all(&mut open(&again)).len(), 3);
    // Without a spare it stays where it is, and gets that mark.
    let mut spareless = moved.clone();
    spareless.retain(|name, _| name.as_path() <= Path::new("000002"));
    let in_place = restore(&spareless);
    let mut log = open(&in_place);
    assert_eq!(segments(&mut log), [1, 2, 2]);
    // A crash at any byte of that mark, with or without garbage after it.
    let name = Path::new("000002");
    let old = &spareless[name];
    let new = &image(&in_place.0)[name];
    let changed = Vec::from_iter((0..new.len()).filter(|i| old[*i] != new[*i]));
    assert!(changed.len() > 8);
    for (&cut, rest) in changed.iter().zip([0, 0xa5].into_iter().cycle()) {
        let mut torn = spareless.clone();
        let bytes = torn.get_mut(name).unwrap();
        bytes[..cut].copy_from_slice(&new[..cut]);
        bytes[cut..cut + 100].fill(rest);
        let dir = restore(&torn);
        assert_eq!(check_all(&mut open(&dir)).len(), 3, "cut at {cut}");
    }
    let mut bad = image(&in_place.0);
    bad.get_mut(Path::new("000002")).unwrap()[5000] ^= 1;
    let reopened = LogStore::open_with(&restore(&bad).0, &small());
    assert!(matches!(reopened, Err(WalError::BitRot { .. })));
    // Damage to the old tail is ignored, and damage to the new one is detected.
    let mut bad = marked.clone();
    let old = bad.get_mut(Path::new("000001")).unwrap();
    let last = old.iter().rposition(|byte| *byte != 0).unwrap();
    old[last] ^= 1;
    assert_eq!(check_all(&mut open(&restore(&bad))).len(), 4);
    let mut bad = marked.clone();
    bad.get_mut(Path::new("000002")).unwrap()[5000] ^= 1;
    match LogStore::open_with(&restore(&bad).0, &small()) {
        Err(WalError::BitRot { segment, .. }) => assert_eq!(segment, SegmentId(2)),
        Err(err) => panic!("{err}"),
        Ok(_) => panic!("the damage was not seen"),
    }
}

#[test]
fn a_missing_segment_is_reported() {
    let dir = Dir::new("missing");
    let mut log = open(&dir);
    for index in 0..20 {
        append(&mut log, vec![entry(1, index, 20_000)]);
    }
    drop(log);
    let whole = image(&dir.0);
    for name in ["000001", "000002", "000003"] {
        let mut holed = whole.clone();
        holed.remove(Path::new(name)).unwrap();
        match LogStore::open_with(&restore(&holed).0, &small()) {
            Err(WalError::BitRot { segment, .. }) => assert_eq!(segment.to_string(), name),
            Err(err) => panic!("{err}"),
            Ok(_) => panic!("the hole was not seen"),
        }
    }
}

/// Recycles a few segments many times, with crashes at any moment.  Records from an earlier use of
/// a file never reappear, and purged entries stay purged.
#[test]
fn stale_records_never_validate() {
    let dir = Dir::new("stale");
    let mut log = open(&dir);
    let mut next = 0;
    for term in 1..60 {
        let from = next;
        for _ in 0..7 {
            append(&mut log, vec![entry(term, next, 3000)]);
            next += 1;
        }
        let unwritten = start_append(&mut log, vec![entry(term, next, 5000)]);
        let stopped = image(&dir.0);
        block(unwritten).unwrap();
        block(log.purge(log_id(term, from))).unwrap();
        next += 1;
        let copy = restore(&stopped);
        let mut other = open(&copy);
        let terms = check_all(&mut other);
        let last = last_index(&mut other).unwrap();
        assert!(last == next - 1 || last == next - 2, "{last} of {next}");
        for (index, found) in terms {
            assert_eq!(found, index / 8 + 1);
        }
    }
    let names = image(&dir.0);
    assert!(names.len() < 8, "{:?}", names.keys());
    let highest = names.keys().next_back().unwrap().to_str().unwrap();
    assert!(highest > "000020", "{highest}");
}

#[test]
fn a_reader_keeps_its_segment() {
    let dir = Dir::new("reader");
    let mut opts = small();
    opts.wal.idle = Duration::from_millis(1);
    let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
    for index in 0..30 {
        append(&mut log, vec![entry(1, index, 20_000)]);
    }
    let held = read(&mut log).swap_remove(1);
    let inode = |name: &str| {
        use std::os::unix::fs::MetadataExt;
        fs::metadata(dir.0.join(name)).map(|m| m.ino()).ok()
    };
    let first = inode("000001");
    let second = inode("000005");
    assert!(first.is_some() && second.is_some());
    block(log.purge(log_id(1, 28))).unwrap();
    let last = vec![entry(1, 30, 10)];
    append(&mut log, last);
    wait_until("segments are recycled", || inode("000005") != second);
    wait_until("segments are retired", || log.stats().segments <= 2);
    check(&held, 1);
    assert_eq!(inode("000001"), first);
    // A stray segment in the directory does not affect the log.
    let copy = restore(&image(&dir.0));
    let mut other = open(&copy);
    assert_eq!(check_all(&mut other).len(), 2);
    let state = block(other.get_log_state()).unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 28)));
    drop(other);
    drop(held);
    wait_until("the last one is recycled", || inode("000001") != first);
    drop(log);
    let mut log = open(&dir);
    assert_eq!(log.recovered().first, Some(29));
    assert_eq!(log.recovered().last, Some(log_id(1, 30)));
    assert_eq!(log.first_index(), 29);
    // A purge beyond the end of the log, as after a snapshot.
    block(log.purge(log_id(2, 99))).unwrap();
    assert_eq!(*log.flushed().borrow(), 99);
    append(&mut log, vec![entry(2, 100, 10)]);
    drop(log);
    assert_eq!(open(&dir).recovered().first, Some(100));
}

#[test]
fn a_failed_sync_fails_all_later_operations() {
    let dir = Dir::new("fail");
    let mut opts = small();
    opts.wal.fail_sync_after = Some(2);
    let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
    append(&mut log, vec![entry(1, 0, 10)]);
    append(&mut log, vec![entry(1, 1, 10)]);
    let third = start_append(&mut log, vec![entry(1, 2, 10)]);
    let err = block(third).unwrap_err();
    assert_eq!(
        err.to_string(),
        "wal: segment 000001: fdatasync: injected failure"
    );
    let (done, _) = TypeConfig::oneshot();
    let later = log.append(vec![entry(1, 3, 10)], IOFlushed::signal(done));
    assert!(block(later).is_err());
    assert!(block(log.save_vote(&vote(9))).is_err());
    assert_eq!(*log.flushed().borrow(), 1);
    drop(log);
    assert!(check_all(&mut open(&dir)).len() >= 2);
}

#[test]
fn an_oversized_entry_is_refused() {
    let dir = Dir::new("large");
    let mut log = open(&dir);
    let (done, _) = TypeConfig::oneshot();
    let large = entry(1, 0, log.entry_max());
    assert!(block(log.append(vec![large], IOFlushed::signal(done))).is_err());
}

/// Appends more than fits in one group or one pwritev(2).
#[test]
fn large_groups() {
    let dir = Dir::new("groups");
    let mut opts = small();
    opts.wal.segment_size = 32 << 20;
    let mut log = LogStore::open_with(&dir.0, &opts).unwrap();
    let many = (0..6000).map(|i| entry(1, i, 1500)).collect();
    let large = (6000..6030).map(|i| entry(1, i, 1 << 20)).collect();
    let many = start_append(&mut log, many);
    let large = start_append(&mut log, large);
    block(many).unwrap();
    block(large).unwrap();
    assert!(log.stats().flushes <= 6, "{:?}", log.stats());
    drop(log);
    assert_eq!(check_all(&mut open(&dir)).len(), 6030);
}

/// A disk that holds only a few segments.
fn small_disk() -> Option<(Dir, PathBuf, Tmpfs)> {
    let dir = Dir::new("full");
    let Some(tmpfs) = Tmpfs::mount(dir.0.clone(), "512k") else {
        eprintln!("SKIPPED: cannot mount a tmpfs");
        return None;
    };
    let wal = dir.0.join("wal");
    Some((dir, wal, tmpfs))
}

/// On a full disk the log stalls, and it resumes when space is freed.
#[test]
fn a_full_disk() {
    let Some((dir, wal, _tmpfs)) = small_disk() else {
        return;
    };
    let mut opts = small();
    opts.wal.idle = Duration::from_millis(1);
    let mut log = LogStore::open_with(&wal, &opts).unwrap();
    let done: Vec<_> = (0..40)
        .map(|index| start_append(&mut log, vec![entry(1, index, 20_000)]))
        .collect();
    wait_until("the log stands still", || log.stats().stalled);
    assert_eq!(log.stats().spare, 1);
    // Waiting entries are readable, but do not count as flushed.
    assert_eq!(check_all(&mut log).len(), 40);
    let flushed = *log.flushed().borrow();
    assert!(flushed > 5 && flushed < 39);
    // The log opens on the full disk too, with all acknowledged entries.
    drop(log);
    for (index, done) in (0..).zip(done) {
        assert_eq!(block(done).is_ok(), index <= flushed, "entry {index}");
    }
    let mut log = LogStore::open_with(&wal, &opts).unwrap();
    assert_eq!(check_all(&mut log).len() as u64, flushed + 1);
    let done: Vec<_> = (flushed + 1..40)
        .map(|index| start_append(&mut log, vec![entry(1, index, 20_000)]))
        .collect();
    wait_until("the disk is still full", || log.stats().stalled);
    // Make space available from outside.
    let remount = std::process::Command::new("mount")
        .args(["-o", "remount,size=4096k"])
        .arg(&dir.0)
        .status();
    assert!(remount.unwrap().success());
    for done in done {
        block(done).unwrap();
    }
    assert_eq!(*log.flushed().borrow(), 39);
    assert!(!log.stats().no_space && !log.stats().stalled);
    drop(log);
    let mut log = LogStore::open_with(&wal, &opts).unwrap();
    assert_eq!(check_all(&mut log).len(), 40);
}

/// When the log itself has filled the disk, the purge record that frees it must overtake the
/// entries that wait for space.
#[test]
fn a_log_that_fills_its_disk_can_be_purged() {
    let Some((_dir, wal, _tmpfs)) = small_disk() else {
        return;
    };
    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    let done: Vec<_> = (0..40)
        .map(|index| start_append(&mut log, vec![entry(1, index, 20_000)]))
        .collect();
    wait_until("the log stands still", || log.stats().stalled);
    // A vote must not overtake: to openraft it means that the earlier entries are durable too.
    let (voted, wait) = mpsc::channel();
    let voter = thread::spawn({
        let mut log = log.clone();
        move || voted.send(block(log.save_vote(&vote(2))))
    });
    let flushed = log.flushed();
    while *flushed.borrow() < 39 {
        let upto = *flushed.borrow();
        block(log.purge(log_id(1, upto))).unwrap();
        wait_until("the log goes on", || *flushed.borrow() > upto);
    }
    for done in done {
        block(done).unwrap();
    }
    wait.recv_timeout(LIMIT).expect("the vote waits").unwrap();
    voter.join().unwrap().unwrap();
    let first = log.first_index();
    drop(log);
    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    let terms = check_all(&mut log);
    assert_eq!(terms.keys().next_back(), Some(&39));
    assert_eq!(terms.keys().next(), Some(&first));
    assert_eq!(log.recovered().vote, Some(vote(2)));
}

/// Restores an image of the log, on a disk that it fills.
fn put_back(image: &Image, dir: &Dir) {
    let wal = dir.0.join("wal");
    // Another test's child may hold the files open between fork and exec, and with them their
    // space.
    for file in fs::read_dir(&wal).unwrap() {
        fs::File::create(file.unwrap().path()).unwrap();
    }
    fs::remove_dir_all(&wal).unwrap();
    fs::create_dir(&wal).unwrap();
    for (name, bytes) in image {
        fs::write(wal.join(name), bytes).unwrap();
    }
    let mut others = fs::File::create(dir.0.join("others")).unwrap();
    while others.write_all(&[1; 4096]).is_ok() {}
}

/// Appends until the log stalls.  Returns the last durable index.
fn fill(log: &mut LogStore) -> u64 {
    for index in 0.. {
        drop(start_append(log, vec![entry(1, index, 500)]));
        wait_until("flushed", || {
            *log.flushed().borrow() >= index || log.stats().stalled
        });
        if log.stats().stalled {
            break;
        }
    }

    *log.flushed().borrow()
}

/// A stop after a purge was written, but before any segment was recycled.
#[test]
fn purged_segments_are_freed_after_a_restart() {
    let Some((dir, wal, _tmpfs)) = small_disk() else {
        return;
    };
    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    let flushed = fill(&mut log);
    let mut killed = image(&wal);
    let current = segments(&mut log)[flushed as usize];
    block(log.purge(log_id(1, flushed - 1))).unwrap();
    wait_until("the log goes on", || *log.flushed().borrow() > flushed);
    let current = PathBuf::from(SegmentId(current).to_string());
    let purged = fs::read(wal.join(&current)).unwrap();
    killed.insert(current, purged);
    drop(log);
    put_back(&killed, &dir);

    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    assert_eq!(check_all(&mut log).len(), 1);
    let done = start_append(&mut log, vec![entry(1, flushed + 1, 20_000)]);
    wait_until("the log goes on", || *log.flushed().borrow() > flushed);
    block(done).unwrap();
}

/// Neither votes nor purges that free nothing use up the space reserved for purges.
#[test]
fn space_is_reserved_for_a_purge_that_frees_segments() {
    let Some((_dir, wal, _tmpfs)) = small_disk() else {
        return;
    };
    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    let flushed = fill(&mut log);
    drop(log);
    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    // No earlier record is pending, so the vote may use the reserve.
    let (voted, wait) = mpsc::channel();
    let voter = thread::spawn({
        let mut log = log.clone();
        move || {
            for term in 2..500 {
                voted.send(block(log.save_vote(&vote(term)))).unwrap();
            }
        }
    });
    wait.recv_timeout(LIMIT).expect("the vote waits").unwrap();
    let mut more = 0;
    wait_until("the votes wait", || {
        let one_more = wait.recv_timeout(Duration::from_millis(100));
        more += u32::from(one_more.is_ok());
        one_more.is_err() && log.stats().stalled && log.queued_bytes() > 0
    });
    assert!(more > 0);
    let first_of_second = segments(&mut log).iter().position(|id| *id > 1).unwrap();
    let flushes = log.stats().flushes;
    for upto in 0..first_of_second as u64 - 1 {
        log.release(upto).unwrap();
    }
    assert_eq!(log.stats().flushes, flushes);
    log.release(flushed).unwrap();
    voter.join().unwrap();
    let done = start_append(&mut log, vec![entry(1, flushed + 1, 20_000)]);
    block(done).unwrap();
}

/// Crashes with an unmarked tail when there is no space for another segment.  Does it twice,
/// because the first recovery uses the spare that was kept for it, and the second has none.
#[test]
fn tail_recovery_on_a_full_disk() {
    let Some((dir, wal, _tmpfs)) = small_disk() else {
        return;
    };
    let small_entry = |index| vec![entry(1, index, 500)];
    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    // Find how many entries fit.
    let mut most = 0;
    while !log.stats().stalled {
        drop(start_append(&mut log, small_entry(most + 1)));
        wait_until("flushed", || {
            *log.flushed().borrow() > most || log.stats().stalled
        });
        most += 1;
    }
    drop(log);
    fs::remove_dir_all(&wal).unwrap();
    // The tail is in the last segment, and has no standalone mark yet.
    let mut log = LogStore::open_with(&wal, &small()).unwrap();
    for index in 1..most - 3 {
        append(&mut log, small_entry(index));
    }
    for index in most - 3..most - 1 {
        let killed = image(&wal);
        drop(log);
        put_back(&killed, &dir);
        log = LogStore::open_with(&wal, &small()).unwrap();
        assert_eq!(check_all(&mut log).len() as u64, index - 1);
        wait_until("no segment is left", || {
            let stats = log.stats();
            stats.no_space && stats.spare == 0
        });
        append(&mut log, small_entry(index));
    }
}

const FEW: &str = "DFSD_WAL_FEW";

/// Not a test: the child that the next test runs with a low limit on open files.
#[test]
fn many_segments() {
    const EACH: u64 = 60;
    let Some(dir) = std::env::var_os(FEW) else {
        return;
    };
    for round in 0..2 {
        let mut log = LogStore::open_with(Path::new(&dir), &small()).unwrap();
        for index in round * EACH..(round + 1) * EACH {
            append(&mut log, vec![entry(1, index, 30_000)]);
        }
        let terms = check_all(&mut log);
        assert_eq!(terms.len() as u64, (round + 1) * EACH);
        assert!(log.stats().segments > round * EACH);
    }
}

#[test]
fn segments_may_exceed_the_open_file_limit() {
    let dir = Dir::new("few");
    let output = std::process::Command::new("sh")
        .args(["-c", "ulimit -n 48 && exec \"$0\" --exact many_segments"])
        .arg(common::sys::process::current_exe().unwrap())
        .env(FEW, &dir.0)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

const CHILD: &str = "DFSD_WAL_CHILD";
const FULL: &str = "DFSD_WAL_FULL";

/// Not a test: the child that is killed.  Appends endlessly and prints the durable index.
#[test]
fn child() {
    let Some(dir) = std::env::var_os(CHILD) else {
        return;
    };
    if std::env::var_os(FULL).is_some() {
        return child_on_a_full_disk(Path::new(&dir));
    }
    let mut opts = small();
    opts.wal.idle = Duration::from_millis(3);
    let mut log = LogStore::open_with(Path::new(&dir), &opts).unwrap();
    let mut out = io::stdout();
    let mut next = last_index(&mut log).map_or(0, |last| last + 1);
    loop {
        let mut done = Vec::new();
        for _ in 0..next % 7 + 1 {
            let len = (next * 997 % 6000) as usize;
            done.push((next, start_append(&mut log, vec![entry(1, next, len)])));
            next += 1;
        }
        for (index, done) in done {
            block(done).unwrap();
            writeln!(out, "acked {index}").unwrap();
        }
        if next > log.first_index() + 90 {
            let upto = log_id(1, next - 40);
            block(log.purge(upto)).unwrap();
            writeln!(out, "purged {}", upto.index).unwrap();
        }
        out.flush().unwrap();
    }
}

/// The child's variant that purges only when the log is stalled.
fn child_on_a_full_disk(dir: &Path) {
    let mut opts = small();
    opts.wal.idle = Duration::from_millis(3);
    let mut log = LogStore::open_with(dir, &opts).unwrap();
    let mut out = io::stdout();
    let flushed = log.flushed();
    let mut next = last_index(&mut log).map_or(0, |last| last + 1);
    loop {
        for _ in 0..next % 7 + 1 {
            let len = (next * 997 % 6000) as usize;
            drop(start_append(&mut log, vec![entry(1, next, len)]));
            next += 1;
        }
        while *flushed.borrow() + 1 < next {
            let upto = flushed.borrow().saturating_sub(1 + next % 5);
            if log.stats().stalled && upto >= log.first_index() {
                writeln!(out, "purged {upto}").unwrap();
                block(log.purge(log_id(1, upto))).unwrap();
            }
            thread::yield_now();
        }
        writeln!(out, "acked {}", next - 1).unwrap();
        out.flush().unwrap();
    }
}

#[test]
fn nothing_acknowledged_is_lost_to_kill() {
    let dir = Dir::new("kill");
    kill_again_and_again(&dir.0.join("wal"), false);
}

#[test]
fn nothing_acknowledged_is_lost_to_kill_on_a_full_disk() {
    if let Some((_dir, wal, _tmpfs)) = small_disk() {
        kill_again_and_again(&wal, true);
    }
}

fn kill_again_and_again(wal: &Path, full: bool) {
    let mut acked = None;
    let mut purged = None;
    for round in 0..15u64 {
        let mut child = std::process::Command::new(common::sys::process::current_exe().unwrap())
            .args(["child", "--exact", "--nocapture"])
            .env(CHILD, wal)
            .envs(full.then_some((FULL, "")))
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = 0;
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            let line = line.unwrap();
            let number = |word: &str| line.strip_prefix(word).and_then(|n| n.parse::<u64>().ok());
            acked = number("acked ").or(acked);
            purged = number("purged ").or(purged);
            lines += 1;
            if lines == 20 + round * 37 {
                child.kill().unwrap();
            }
        }
        assert!(!child.wait().unwrap().success());
        let mut log = LogStore::open_with(wal, &small()).unwrap();
        let terms = check_all(&mut log);
        let last = last_index(&mut log);
        assert!(last >= acked, "round {round}: {last:?} < {acked:?}");
        let first = terms.keys().next().copied();
        assert!(first <= purged.map_or(Some(0), |p| Some(p + 90)));
        assert_eq!(terms.len() as u64, last.unwrap() + 1 - first.unwrap());
        acked = last;
    }
    assert!(acked > Some(1000));
}
