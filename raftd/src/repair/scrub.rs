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

//! Background scrub: reads file data, metadata and the log to find damage that no reader meets.
//!
//! Its rate, hours and interval come from dfsd.conf.  It reports damaged blocks to blocks.rs;
//! damaged metadata or log lead to a resync.  It also records checksums for blocks that have none.

use super::blocks::{RETRY_SOON, extent_len};
use super::{may_have_garbage, wait_replayed};
use crate::env::clock::{Instant, now, sleep, unix_time};
use crate::env::task::block_in_place;
use crate::fs::extent::{self, EXTENT_BYTES};
use crate::fs::snapshot::COPY_BIT;
use crate::fs::superblock;
use crate::fs::{file, inode};
use crate::meta::digest::DigestSum;
use crate::meta::{DIGEST, LAST_APPLIED, Meta, MetaError, SCRUB_EXPORT, digest_of};
use crate::metrics::{SCRUB_BYTES, SCRUB_INODE, SCRUB_PASSES};
use crate::store::Store;
use crate::store::datadir::scrub::{Progress, Stage};
use crate::store::wal::{ScrubPos, SegmentId};
use crate::util::Mutex;
use common::checksum::{UNKNOWN, block_checksum, verify_blocks};
use common::conf::Conf;
use common::fs::{BLOCK, InodeNo};
use common::{log_debug, log_warn};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const RETRY: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(10);
/// Inodes that are listed at a time.
const INODES: usize = 64;
/// What listing one of them counts against the rate.
const INODE_BYTES: u64 = 256;
/// The shortest pause.  A timer rounds up to a millisecond, and a small file is read in less.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The approximate size of the checksums of one extent.
const CHECKSUM_BYTES: usize = 256;
/// Bytes of new checksums after which a checkpoint is requested.
const UNSYNCED_MAX: usize = 4 << 20;
/// The position within a pass is saved at this interval.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Attempts in one pass to read the metadata without being preempted.
const METADATA_ATTEMPTS: usize = 6;

/// The end of the last complete pass, in seconds since 1970.  Reading it does not wait for the disk.
#[derive(Clone)]
pub struct LastScrub(Arc<Mutex<Option<i64>>>);

impl LastScrub {
    pub fn load(store: &Store) -> LastScrub {
        let progress = block_in_place(|| Progress::load(store.dir()));
        LastScrub(Arc::new(Mutex::new(progress.completed)))
    }

    pub fn get(&self) -> Option<i64> {
        *self.0.lock()
    }
}

/// Task: once per interval reads all file data, then the metadata and the Raft log, to find
/// corruption.  After a restart it continues where it was.
pub async fn scrub(store: Arc<Store>, conf: watch::Receiver<Conf>, last: LastScrub) {
    let store = &*store;
    let conf = &conf;
    // A pass before init or join would count for files that it has never seen.
    if store.identity().cluster.is_empty() {
        return;
    }
    wait_replayed(store).await;
    queue_placeholders(store).await;
    let progress = block_in_place(|| Progress::load(store.dir()));
    let mut scrub = Scrub {
        store,
        conf,
        progress,
        saved: progress,
        saved_at: Instant::now(),
        unsynced: 0,
        throttle: Throttle::new(conf),
    };
    loop {
        wait_for_schedule(conf).await;
        let interval = conf.borrow().scrub_interval;
        scrub.progress = begin_if_due(scrub.progress, unix_time().as_secs(), interval);
        while let Stage::Files(ino, extent) = scrub.progress.stage {
            let next = scrub.files(ino, extent).await;
            scrub.reach(next.map_or(Stage::MetadataAndLog, |ino| Stage::Files(ino, 0)));
        }
        SCRUB_INODE.set(u64::MAX);
        if scrub.progress.stage == Stage::MetadataAndLog {
            let mut has_read_metadata = false;
            for _ in 0..METADATA_ATTEMPTS {
                has_read_metadata = scrub_metadata(store).await;
                if has_read_metadata {
                    break;
                }
                sleep(IDLE).await;
            }
            scrub_log(store, &mut scrub.throttle).await;
            SCRUB_PASSES.add(1);
            if has_read_metadata {
                scrub.progress.completed = Some(now().sec);
            }
        }
        scrub.reach(Stage::Finished);
        *last.0.lock() = scrub.progress.completed;
        sleep(IDLE).await;
    }
}

/// Returns the position of a new pass if one is due, and otherwise `last`.  One is due when the
/// last began an `interval` before `now`, or as long after it, by a clock that was wrong.
///
/// The last pass must have read all files, but not necessarily the metadata and the log: those have
/// no saved position, so frequent restarts could prevent that forever.
fn begin_if_due(last: Progress, now: u64, interval: Duration) -> Progress {
    let is_due = last.began == 0 || now.abs_diff(last.began) >= interval.as_secs();
    if is_due && !matches!(last.stage, Stage::Files(..)) {
        Progress {
            began: now,
            stage: Stage::Files(InodeNo(0), 0),
            ..last
        }
    } else {
        last
    }
}

struct Scrub<'a> {
    store: &'a Store,
    conf: &'a watch::Receiver<Conf>,
    progress: Progress,
    saved: Progress,
    saved_at: Instant,
    /// Bytes of new checksums that await a checkpoint.
    unsynced: usize,
    throttle: Throttle<'a>,
}

impl Scrub<'_> {
    /// Records how far the scrub has come, and saves that on disk so that a restart continues
    /// there.  Among the files, it saves at most once per SAVE_INTERVAL.
    fn reach(&mut self, stage: Stage) {
        self.progress.stage = stage;
        if matches!(stage, Stage::Files(..)) && self.saved_at.elapsed() < SAVE_INTERVAL {
            return;
        }
        let mut progress = self.progress;
        if self.store.damage.count() > 0 {
            // A restart empties the repair queue, so a new pass must then find the damage again.
            progress.began = 0;
        }
        if progress != self.saved {
            match block_in_place(|| progress.save(self.store.dir())) {
                Ok(()) => self.saved = progress,
                Err(e) => log_debug!("scrub: cannot save the position: {e}"),
            }
            self.saved_at = Instant::now();
        }
    }

    /// Scrubs a batch of files, beginning at extent number `extent` of inode `first`.  Returns the
    /// inode with which the next batch begins; None at the end.
    async fn files(&mut self, first: InodeNo, extent: u64) -> Option<InodeNo> {
        let store = self.store;
        wait_for_schedule(self.conf).await;
        if self.unsynced > UNSYNCED_MAX {
            // On an idle node nothing else would trigger one.
            store.trigger_checkpoint();
            self.unsynced = 0;
        }
        if store.is_witness() {
            return None;
        }
        let started = Instant::now();
        let listed = block_in_place(|| file::list(&store.meta().read(), first, INODES));
        let bytes = INODES as u64 * INODE_BYTES;
        self.throttle.pause_for(bytes, started).await;
        let Ok(page) = listed else {
            // Skip the damaged records; `scrub_metadata` deals with them.
            let next = first.0.checked_add(INODES as u64)?;
            let is_unused = (next_ino(store)..COPY_BIT).contains(&next);
            sleep(RETRY).await;
            return Some(InodeNo(if is_unused { COPY_BIT } else { next }));
        };
        for (ino, _) in page.files {
            SCRUB_INODE.set(ino.0);
            self.file(ino, if ino == first { extent } else { 0 }).await;
        }
        page.next.inspect(|next| SCRUB_INODE.set(next.0 - 1))
    }

    /// Scrubs a file from extent `next` on, at the configured rate.
    async fn file(&mut self, ino: InodeNo, mut next: u64) {
        let store = self.store;
        loop {
            let found = extent::extents(&store.meta().read(), ino, next, 1);
            let Some((extent, _)) = found.ok().and_then(|mut found| found.pop()) else {
                return;
            };
            next = extent + 1;
            let started = Instant::now();
            // Ignore errors: the file may have been removed, and the next pass tries again.
            let (bytes_read, new) = scrub_extent(store, ino, extent).await.unwrap_or_default();
            self.unsynced += new;
            self.reach(Stage::Files(ino, next));
            self.throttle.after_read(bytes_read, started).await;
        }
    }
}

/// Queues the placeholders (store/copy.rs) that were not filled before a restart.  This reads only
/// checksums, and ignores the schedule: the node lacks these data until they are fetched.
async fn queue_placeholders(store: &Store) {
    let mut from = InodeNo(COPY_BIT);
    while !store.is_witness() {
        let listed = block_in_place(|| inode::list(&store.meta().read(), from, INODES));
        // Damaged metadata lead to a resync, after which this runs again.
        let copies = listed.unwrap_or_default();
        let Some((last, _)) = copies.last() else {
            return;
        };
        from = InodeNo(last.0 + 1);
        for (ino, _) in copies {
            if block_in_place(|| store.has_bad_blocks((ino, 0))) {
                store.damage.report((ino, 0));
            }
        }
        sleep(RETRY_SOON).await;
    }
}

/// The end of the ordinary inode numbers.  Only the copies for snapshots have higher ones.
fn next_ino(store: &Store) -> u64 {
    superblock::load(&store.meta().read()).map_or(1, |totals| totals.next_ino.0)
}

/// Verifies the Raft log at the configured rate; lagging peers and the next start depend on it.
async fn scrub_log(store: &Store, throttle: &mut Throttle<'_>) {
    let mut after = SegmentId::default();
    let mut at = SegmentId::default();
    let mut from = ScrubPos::default();
    while let Some((segment, last)) = store.log().next_segment(after) {
        let id = segment.id();
        let started = Instant::now();
        if std::mem::replace(&mut at, id) != id {
            from = ScrubPos::default();
        }
        let next = match block_in_place(|| segment.check(from, last)) {
            Ok(next) => next,
            Err(e) => return log_warn!(e, "log"),
        };
        // The end of the log may have been truncated meanwhile.
        let bytes_read = next.map_or(last, |next| next.at).saturating_sub(from.at);
        match next {
            Some(next) => from = next,
            None => after = id,
        }
        // Do not keep the segment from being recycled during the pause.
        drop(segment);
        throttle.after_read(bytes_read, started).await;
    }
}

/// Reads every metadata record of the last checkpoint, which verifies its checksum, and compares
/// the digest of all records with the stored one, which detects missing records.  Sleeps ten times
/// as long as it reads.  False if it has lost the one read transaction (the export), as to a peer.
async fn scrub_metadata(store: &Store) -> bool {
    let meta = store.meta();
    let mut scan = MetaScan::default();
    let mut is_open = meta.begin_export(SCRUB_EXPORT);
    while let Ok(true) = is_open {
        let started = Instant::now();
        is_open = block_in_place(|| scan.advance(meta, started));
        if scan.next.is_empty() {
            break;
        }
        sleep(10 * started.elapsed()).await;
    }
    if matches!(is_open, Ok(true)) && scan.has_mismatch() {
        meta.report_digest_mismatch();
    }
    !matches!(is_open, Ok(false))
}

/// The state of a scan over the records of one checkpoint.
#[derive(Default)]
struct MetaScan {
    /// The key at which to continue; empty at the end.
    next: Vec<u8>,
    sum: DigestSum,
    /// The stored digest, followed by the log position that it belongs to.
    digest: Vec<u8>,
    applied: Vec<u8>,
}

impl MetaScan {
    /// Adds metadata records to the running digest for one time slice, and notes the stored digest
    /// and log position.  False if a peer's resync has taken over the read transaction.
    fn advance(&mut self, meta: &Meta, started: Instant) -> Result<bool, MetaError> {
        let from = std::mem::take(&mut self.next);
        meta.read_export(SCRUB_EXPORT, &from, |key, value| {
            if started.elapsed() > TIME_SLICE && key != from {
                self.next = key.to_vec();
                return false;
            }
            match key {
                DIGEST => self.digest = value.to_vec(),
                LAST_APPLIED => self.applied = value.to_vec(),
                _ => {}
            }
            self.sum = self.sum.with(digest_of(key, Some(value)));
            true
        })
    }

    /// Whether the digest computed from the scanned records differs from the stored one.  That is 8
    /// bytes followed by a log position, and counts only if the checkpoint has the same position.
    fn has_mismatch(&self) -> bool {
        let stored = self.digest.split_first_chunk();
        let stored = stored.filter(|(_, applied)| *applied == self.applied);
        stored.is_some_and(|(sum, _)| u64::from_be_bytes(*sum) != self.sum.0)
    }
}

/// Keeps the scrub to the configured rate, and has it pause for at least as long as it reads.
struct Throttle<'a> {
    conf: &'a watch::Receiver<Conf>,
    /// The pauses that have been put off, because they are shorter than `PAUSE_MIN`.
    owed: Duration,
}

impl<'a> Throttle<'a> {
    fn new(conf: &'a watch::Receiver<Conf>) -> Self {
        let owed = Duration::ZERO;
        Throttle { conf, owed }
    }

    /// Like `pause_for`, and counts the bytes as scrubbed.
    async fn after_read(&mut self, bytes_read: u64, started: Instant) {
        SCRUB_BYTES.add(bytes_read);
        self.pause_for(bytes_read, started).await;
    }

    /// Pauses, if that is due after `bytes` were read since `started`.  Outside the configured hours,
    /// it first waits for them.
    async fn pause_for(&mut self, bytes: u64, started: Instant) {
        let took = started.elapsed();
        let allowed = bytes as f64 / wait_for_schedule(self.conf).await as f64;
        self.owed += Duration::from_secs_f64(allowed).max(2 * took) - took;
        if self.owed >= PAUSE_MIN {
            sleep(std::mem::take(&mut self.owed)).await;
        }
    }
}

/// Waits until dfsd.conf allows scrubbing; returns the rate in bytes per second.
async fn wait_for_schedule(conf: &watch::Receiver<Conf>) -> u64 {
    loop {
        let (rate, hours) = {
            let conf = conf.borrow();
            (conf.scrub_rate, conf.scrub_hours)
        };
        if rate > 0 && is_within(hours, unix_time().as_secs() / 3600 % 24) {
            return rate;
        }
        sleep(IDLE).await;
    }
}

/// Whether `hour` is in the range `hours`, which may wrap past midnight.  None means always.
fn is_within(hours: Option<(u64, u64)>, hour: u64) -> bool {
    hours.is_none_or(|(begin, end)| {
        if begin <= end {
            (begin..end).contains(&hour)
        } else {
            hour >= begin || hour < end
        }
    })
}

/// Verifies one extent, unless a job writes it meanwhile; queues it for repair if damaged, and adds
/// missing checksums.  Returns the bytes read and the approximate size of the new checksums.
async fn scrub_extent(store: &Store, ino: InodeNo, extent: u64) -> io::Result<(u64, usize)> {
    let at = (ino, extent);
    let len = u64::from(extent_len(store, ino, extent)?);
    if len == 0 {
        return Ok((0, 0));
    }
    let may_have_garbage = may_have_garbage(store);
    store.damage.begin_scrub(at);
    let offset = extent * EXTENT_BYTES;
    let count = len.div_ceil(BLOCK);
    let read = block_in_place(|| {
        let recorded = store.checksums(ino, offset / BLOCK, count)?;
        let bytes = store.data().read_direct(ino, offset, len as usize);
        Ok::<_, io::Error>((recorded, bytes))
    });
    let paused = super::pause(store, ino).await;
    let is_unchanged = store.damage.end_scrub() && paused.is_ok();
    let (mut recorded, bytes) = read?;
    if !is_unchanged {
        return Ok((len, 0));
    }
    let Some(bytes) = bytes.ok().filter(|bytes| verify_blocks(bytes, &recorded)) else {
        store.damage.report(at);
        return Ok((len, 0));
    };
    // A checksum would make garbage pass for data, and hide it from the replay.
    if may_have_garbage {
        return Ok((len, 0));
    }
    recorded.resize(count as usize, UNKNOWN);
    let mut is_new = false;
    for (block, recorded) in bytes.chunks(BLOCK as usize).zip(&mut recorded) {
        if *recorded == UNKNOWN && block.iter().any(|byte| *byte != 0) {
            *recorded = block_checksum(block);
            is_new = true;
        }
    }
    if !is_new {
        return Ok((len, 0));
    }
    block_in_place(|| store.set_checksums(ino, offset / BLOCK, &recorded))?;
    Ok((len, CHECKSUM_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_begins_once_per_interval() {
        let begins = |began, stage, now| {
            let last = Progress {
                began,
                stage,
                completed: None,
            };
            begin_if_due(last, now, Duration::from_secs(100)) != last
        };
        for stage in [Stage::Finished, Stage::MetadataAndLog] {
            let found = [400, 499, 500, 599, 600].map(|now| begins(500, stage, now));
            assert_eq!(found, [true, false, false, false, true]);
            assert!(begins(0, stage, 1));
        }
        assert!(!begins(500, Stage::Files(InodeNo(9), 3), 9000));
    }

    #[test]
    fn scrub_hours_may_span_midnight() {
        let within = |hours| (0..24).filter(|hour| is_within(hours, *hour)).count();
        assert_eq!(within(None), 24);
        assert_eq!(within(Some((1, 5))), 4);
        assert_eq!(within(Some((22, 4))), 6);
        assert!(is_within(Some((22, 4)), 23) && is_within(Some((22, 4)), 3));
        assert!(!is_within(Some((22, 4)), 4) && !is_within(Some((1, 5)), 0));
    }
}
