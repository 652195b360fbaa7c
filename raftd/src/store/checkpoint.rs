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

//! The checkpoint thread makes applied state durable, so that the log up to it can be purged.
//!
//! Apply and readers continue, except during the freeze and in `make_space`.  An I/O error is fatal:
//! after a failed sync the disk's contents are unknown, but the previous checkpoint and the log after it
//! are intact.  The exception is a full disk in step 3, which changes nothing and is retried.
//!
//! The steps follow, each with the result of a crash right after it.  "Replay" applies the log
//! again from the last committed checkpoint.  A "dead" file is the backing file of a removed inode.
//!
//! 1. Between two entries, freeze the overlay.  C is the last applied entry; it is durable in the
//!    local log, because apply waits for that.  Wait for the queued jobs up to C, and add their
//!    checksum records to the frozen overlay; like the files, those may be later than C.  Then take
//!    the set of dirty files, and add the list of the files that were removed up to C.
//!    Crash: nothing on disk has changed.
//! 2. Sync every dirty backing file, then the directories with new or removed entries.  Jobs may
//!    write to these files meanwhile, so their contents are as of C or later.
//!    Crash: the metadata is at the previous checkpoint, and files are at any later state.  Replay
//!    redoes every operation in order, and the last one to touch a byte determines it.
//! 3. Commit the frozen overlay, together with C, in one LMDB transaction.
//!    Crash before the commit: as in step 2.  After it: the metadata is at C, and the backing
//!    files of all its inodes exist, at C or later.  Replay begins at C + 1.
//! 4. Unlink the dead files.  Replay cannot refer to them: inode numbers are never reused.
//!    Crash: the list is in LMDB, so the first checkpoint after the restart unlinks the rest.  A
//!    file that reappears because its directory was not synced is still on the list: the next
//!    checkpoint syncs the directory before it replaces the list.
//! 5. Publish C.
//!    Crash: the log is longer than necessary.
//! 6. Unlink the dead files that hold indirect writes (indirect/).  The purge that follows step 5
//!    usually releases those writes, so that they need not be copied first.
//!
//! To openraft a checkpoint is a snapshot, and it purges nothing beyond its last snapshot.  When C
//! is published, space/compaction.rs therefore frees the log as follows:
//!
//! 1. `raft.trigger().snapshot()` makes openraft fetch the current checkpoint.  The trigger is
//!    lost if a snapshot is already being built, so it is repeated at the next checkpoint.
//! 2. Wait until `metrics().snapshot` reaches C.  An earlier purge would stop at the snapshot that
//!    openraft knows.
//! 3. `raft.trigger().purge_log(min(C, compaction index))`.  A leader defers this while a
//!    replication stream uses the entries.  Only this step is repeated when the compaction index
//!    advances.
//!
//! When the log is stalled on a full disk, apply waits for the log and openraft waits for apply.
//! The log is then purged directly (`LogStore::release`), and openraft catches up by the same steps
//! later.  Its automatic snapshots and purging must be off (raft/config.rs).

use super::Store;
use super::account::{Blocked, Need, Urgency};
use super::compactor::Compactor;
use super::data::DirtyFiles;
use super::queue::STUCK_AFTER;
use crate::env::clock::{Instant, sleep_blocking, timeout};
use crate::env::task::spawn_thread;
use crate::env::tuning::{Tunable, scaled};
use crate::meta::{self, Meta, MetaError};
use crate::metrics::CHECKPOINT;
use crate::util::{Condvar, Mutex};
use common::fs::InodeNo;
use common::log::reason;
use common::{fatal, fatalx, log_debug, log_info, log_warnx};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{MutexGuard, oneshot};

/// A checkpoint is due after this much log, in bytes or entries.  A segment that is recycled soon
/// is still in the page cache, whereas a new one must first be filled with zeros.
pub const LOG_BYTES: u64 = 256 << 20;
const LOG_ENTRIES: u64 = 500_000;
/// A checkpoint is due after this many bytes of indirect writes.  They must be copied if they are
/// overwritten before the log is purged.
const INDIRECT_BYTES: u64 = 32 << 20;
/// How long step 6 waits for the purge, and how often it checks.
const PURGE_MAX: Duration = Duration::from_secs(2);
pub(super) const PURGE_POLL: Duration = Duration::from_millis(20);
/// A checkpoint is due at this size of the overlay.  A commit also needs memory for a second
/// overlay and for LMDB's dirty pages.
const OVERLAY_BYTES: u64 = 8 << 20;
/// A checkpoint is due at this size of the overlay while a dropped snapshot is purged.  A large
/// commit delays the flushes of the log, which background work should avoid.
const SNAPSHOT_PURGE_OVERLAY_BYTES: usize = 128 << 10;
/// Such a checkpoint pauses after it has unlinked files for this long, and for at most so long.
const UNLINK_SLICE: Duration = Duration::from_millis(1);
const UNLINK_PAUSE_MAX: Duration = Duration::from_millis(100);
/// The longest time that an applied entry waits for a checkpoint.
const INTERVAL: Duration = Duration::from_secs(30);
/// Delay between commit attempts on a full disk.
const RETRY: Duration = Duration::from_secs(1);
/// The longest that sync(2) delays a stop.
const SYNC_GRACE: Duration = Duration::from_secs(1);

/// The longest that a slow queue delays a stop.
const QUEUE_GRACE: Duration = Duration::from_secs(5);
/// Key of the list of dead files, which are unlinked after the checkpoint that commits it.
const DEAD: &[u8] = b"!dead";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Regular,
    /// One of the many small ones while a snapshot is purged.  It avoids delaying writers.
    Background,
    Final,
}

/// Decides when the next checkpoint is due, and wakes the thread.
#[derive(Default)]
pub(super) struct Trigger {
    state: Mutex<TriggerState>,
    wake: Condvar,
}

#[derive(Default)]
struct TriggerState {
    entries: u64,
    bytes: u64,
    indirect: u64,
    due: bool,
    /// Only the purge of a snapshot calls for a checkpoint, which can then take its time.
    is_purge_due: bool,
    running: bool,
    stop: bool,
    waiting: Vec<oneshot::Sender<bool>>,
}

impl TriggerState {
    /// Whether a checkpoint must run without delay: one is due, a caller waits, or raftd stops.
    fn is_urgent(&self) -> bool {
        self.due || self.stop || !self.waiting.is_empty()
    }
}

impl Trigger {
    /// Counts an applied entry of `bytes`, and wakes the thread if that makes a checkpoint due.
    /// `overlay` is the size of the metadata changes in memory, in bytes.
    pub(super) fn count(&self, bytes: u64, overlay: usize) {
        let mut state = self.state.lock();
        state.entries += 1;
        state.bytes += bytes;
        let due = state.entries >= Tunable::CheckpointEntries.or(LOG_ENTRIES)
            || state.bytes >= scaled(LOG_BYTES)
            || state.indirect >= scaled(INDIRECT_BYTES)
            || overlay as u64 >= scaled(OVERLAY_BYTES);
        if due && !state.due {
            state.due = true;
            self.wake.notify_one();
        }
    }

    /// Called after a step of a snapshot's purge, in addition to `count`.  Asks for a background
    /// checkpoint already at a small `overlay`, because a large commit would delay the log's
    /// flushes.
    pub(super) fn count_snapshot_purge(&self, overlay: usize) {
        if overlay >= SNAPSHOT_PURGE_OVERLAY_BYTES {
            self.state.lock().is_purge_due = true;
            self.wake.notify_one();
        }
    }

    /// Counts applied bytes that the log had written straight to their backing file.
    pub(super) fn count_indirect(&self, bytes: u64) {
        self.state.lock().indirect += bytes;
    }

    /// Makes a checkpoint due, however little has changed.
    pub(super) fn set_due(&self) {
        self.state.lock().due = true;
        self.wake.notify_one();
    }

    /// Requests a checkpoint, and returns its outcome.  That fails if the thread is not running.
    fn request(&self) -> oneshot::Receiver<bool> {
        let (done, outcome) = oneshot::channel();
        let mut state = self.state.lock();
        if state.running {
            state.waiting.push(done);
            self.wake.notify_one();
        }
        outcome
    }

    /// Marks the thread as stopped, and fails the remaining waiters.
    fn end(&self) {
        let mut state = self.state.lock();
        state.running = false;
        state.waiting.clear();
    }

    /// Resets the counters for the next checkpoint.  Called between two entries.
    fn reset(&self) {
        let mut state = self.state.lock();
        state.entries = 0;
        state.bytes = 0;
        state.indirect = 0;
        state.due = false;
        state.is_purge_due = false;
    }

    /// Pauses background work that has run since `began` for twice that time, so that writers get
    /// the disk, and resets `began`.  An urgent checkpoint ends the pause.
    fn yield_disk(&self, began: &mut Instant) {
        let worked = began.elapsed();
        if worked >= UNLINK_SLICE {
            let state = self.state.lock();
            let pause = (2 * worked).min(UNLINK_PAUSE_MAX);
            drop(
                self.wake
                    .wait_timeout_while(state, pause, |s| !s.is_urgent()),
            );
            *began = Instant::now();
        }
    }

    /// Waits before a retry on a full disk.  Returns true if the thread must stop.
    fn pause(&self) -> bool {
        let state = self.state.lock();
        let woken = self.wake.wait_timeout_while(state, RETRY, |s| !s.stop);
        woken.0.stop
    }

    /// Sleeps until a checkpoint is due or requested, or INTERVAL ends with entries applied or
    /// with `is_pending` set.  Returns the requesters to notify, and the kind.
    fn wait(&self, is_pending: bool) -> (Vec<oneshot::Sender<bool>>, Kind) {
        let mut end = Instant::now() + INTERVAL;
        let mut state = self.state.lock();
        while !state.is_urgent() && !state.is_purge_due {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                if state.entries > 0 || is_pending {
                    break;
                }
                end += INTERVAL;
            }
            state = self.wake.wait_timeout(state, left).0;
        }
        let kind = if state.stop {
            Kind::Final
        } else if state.is_purge_due && !state.is_urgent() {
            Kind::Background
        } else {
            Kind::Regular
        };
        (std::mem::take(&mut state.waiting), kind)
    }
}

pub struct Checkpoint {
    store: Arc<Store>,
    thread: JoinHandle<()>,
}

impl Checkpoint {
    pub fn start(store: Arc<Store>) -> io::Result<Checkpoint> {
        let mut state = store.trigger.state.lock();
        state.running = true;
        state.stop = false;
        drop(state);
        let shared = store.clone();
        let thread = spawn_thread("checkpoint", move || run(&shared))?;
        Ok(Checkpoint { store, thread })
    }

    /// Checkpoints everything applied so far, and waits for completion.  False if the disk refuses
    /// a job, or the thread has stopped.
    pub async fn request(&self) -> bool {
        self.store.checkpoint_now().await
    }

    /// Makes a final checkpoint and joins the thread.  Call it after openraft has stopped.
    pub fn shutdown(self) {
        self.store.trigger.state.lock().stop = true;
        self.store.trigger.wake.notify_one();
        let _ = self.thread.join();
    }
}

impl Store {
    /// Takes a checkpoint while apply continues.  False if the disk refuses a job, or raftd stops.
    pub async fn checkpoint_now(&self) -> bool {
        self.trigger.request().await.unwrap_or(false)
    }

    /// Takes a checkpoint, and holds back apply until the result is dropped.  None if the
    /// checkpoint fails or is blocked.
    pub async fn pause_apply(&self) -> Option<MutexGuard<'_, ()>> {
        let paused = self.apply_lock.lock().await;
        await_checkpoint(self, true).await.then_some(paused)
    }
}

/// Waits until apply may queue file changes with this `need`: for a checkpoint if the disk is too
/// full for them, and for the end of any `pause_apply`.  The returned guard keeps out the next
/// pause.
pub(super) async fn make_space(store: &Store, need: Need) -> MutexGuard<'_, ()> {
    let urgency = (need.files > 0 && !store.is_witness()).then(|| {
        store
            .account()
            .urgency_on_credit(need, || store.data.disk())
    });
    // Jobs can free some bytes without a checkpoint, but no inodes.
    let is_optional = urgency.flatten().and_then(|urgency| match urgency {
        Urgency::Early => {
            store.trigger_checkpoint();
            None
        }
        other => Some(other == Urgency::Bytes),
    });
    if let (None, Ok(running)) = (is_optional, store.apply_lock.try_lock()) {
        return running;
    }
    store.account().set_behind(true);
    if let Some(is_optional) = is_optional {
        await_checkpoint(store, is_optional).await;
    }
    let running = store.apply_lock.lock().await;
    store.account().set_behind(false);
    running
}

/// Requests a checkpoint, waits for it, and returns whether it succeeded.  If it `is_optional`,
/// gives up when it fails or is blocked; otherwise retries once the queued file changes are done.
async fn await_checkpoint(store: &Store, is_optional: bool) -> bool {
    let is_blocked = || {
        let is_stuck = store.queues.slowest().is_some_and(|(_, age)| age >= RETRY);
        is_stuck || store.account().is_checkpoint_blocked()
    };
    let mut outcome = None;
    while !(is_optional && is_blocked()) {
        let began = Instant::now();
        let requested = outcome.get_or_insert_with(|| store.trigger.request());
        let done = timeout(STUCK_AFTER, requested).await;
        store.queues.count_apply_delay(began);
        match done {
            Err(_) => {}
            Ok(Ok(false)) if !is_optional => {
                store.queues.drain().await;
                // `drain` has cleared this.
                store.account().set_behind(true);
                outcome = None;
            }
            Ok(result) => return result == Ok(true),
        }
    }
    false
}

/// The checkpoint thread: takes each checkpoint that is due, tells its requesters the result, and
/// compacts the database in between.  Returns when raftd stops.
fn run(store: &Store) {
    let mut last = Kind::Regular;
    let mut result = true;
    let mut released = Instant::now();
    let mut compactor = Compactor::default();
    loop {
        // The last checkpoint may have put off the release of memory, failed, or left dead files.
        let is_pending = last == Kind::Background || !result || !store.data.is_reclaimed();
        let (waiting, kind) = store.trigger.wait(is_pending || compactor.is_pending);
        result = checkpoint(store, kind);
        last = kind;
        store.account().set_checkpoint_blocked(None);
        if result && (kind != Kind::Background || released.elapsed() >= INTERVAL) {
            // Return the freed overlay and LMDB's mapped pages to the system.
            common::sys::memory::trim_heap();
            common::sys::memory::release_mapped(meta::MAP_PATH);
            released = Instant::now();
        }
        for done in waiting {
            let _ = done.send(result);
        }
        // An abandoned checkpoint cannot be followed by another.
        if kind == Kind::Final || !result && store.trigger.state.lock().stop {
            store.trigger.end();
            return;
        }
        compactor.run(store, |mut began| {
            store.trigger.yield_disk(&mut began);
            let state = store.trigger.state.lock();
            !state.is_urgent() && !state.is_purge_due
        });
    }
}

/// Makes all applied entries durable: syncs the backing files, commits the metadata, and unlinks
/// the files of removed inodes (steps 1 to 6 above).  False if the disk refuses a job, or raftd
/// stops on a full disk or while sync(2) is blocked.
fn checkpoint(store: &Store, kind: Kind) -> bool {
    let started = Instant::now();
    let at = store.cursor.blocking_lock();
    if store.queues.failure().is_some() {
        // The next applied entry makes the checkpoint due again.
        let mut state = store.trigger.state.lock();
        state.due = false;
        state.is_purge_due = false;
        return false;
    }
    let position = at.clone();
    // The overlay can change without an entry: repair and scrub store checksums in it.
    let is_same = position.last_applied == store.checkpointed().last_applied;
    // The end of the old copy needs repaired files to be durable, which may leave no trace there.
    let is_due = store.old_copy().exists() && !store.is_resyncing();
    if is_same && !is_due && store.meta.overlay_bytes() == 0 && store.data.is_reclaimed() {
        store.finish_resync_at(&position);
        store.remove_unreadable_journals_at(&position);
        store.trigger.reset();
        return true;
    }
    if let Err(e) = store.log.check_checkpoint(position.index()) {
        fatal!(e, "checkpoint");
    }
    if !store.meta.freeze() {
        fatalx!("checkpoint: the previous checkpoint is not committed");
    }
    store.trigger.reset();
    store.account().begin_checkpoint();
    let last_job = store.queues.last_seq();
    drop(at);

    if !await_jobs(store, last_job) {
        store.meta.thaw();
        return false;
    }
    // Before `take_dirty`, so that the data of each checksum is synced.
    store.meta.freeze_also(meta::BLOCK_CHECKSUMS);
    let dirty = if store.is_resyncing() {
        // A resync must make its files durable itself: it does not wait for this checkpoint.
        store.data.take_dead()
    } else {
        store.data.take_dirty_upto(position.index().unwrap_or(0))
    };
    put_dead(&store.meta, &dirty.dead).unwrap_or_else(|e| store.exit_on_error(e, "checkpoint"));
    store.meta.freeze_also(DEAD);

    if !register(store, &dirty) {
        return false;
    }
    if let Err(e) = store.data.sync_registered(&dirty) {
        fatal!(e, "checkpoint");
    }
    let measure = || store.data.disk();
    let commit = || commit(store, &dirty.dead);
    if !store.account().watch_commit(measure, commit) {
        return false;
    }
    let mut counted = dirty.counted;
    // Files that hold log payloads wait for the purge, or those would have to be copied out.
    let is_needed = |ino: &InodeNo| store.log.indirect().has_ranges(*ino);
    let (needed, dead): (Vec<_>, Vec<_>) = dirty.dead.into_iter().partition(is_needed);
    store.account().end_checkpoint();
    let mut left = unlink(store, &dead, kind, &mut counted);
    CHECKPOINT.record(started.elapsed());
    let millis = started.elapsed().as_millis();
    log_debug!("checkpoint {:?} in {millis} ms", position.index());
    store.publish(position);
    let end = Instant::now() + PURGE_MAX;
    while needed.iter().any(is_needed) && Instant::now() < end && !store.trigger.state.lock().stop {
        sleep_blocking(PURGE_POLL);
    }
    left.extend(unlink(store, &needed, kind, &mut counted));
    store.data.queue_unlink(left);
    true
}

/// Waits for the queued changes of backing files up to sequence number `last`.  False if the disk
/// refuses one, or raftd must stop.
fn await_jobs(store: &Store, last: u64) -> bool {
    let began = Instant::now();
    let mut freed_at = began;
    let mut is_logged = false;
    store.queues.wait_done(last, || {
        // Other files must not wait for the space that this checkpoint would free.
        if freed_at.elapsed() >= RETRY {
            store.queues.retry_postponed(|| store.data.truncate_dead());
            freed_at = Instant::now();
        }
        if began.elapsed() >= INTERVAL && !std::mem::replace(&mut is_logged, true) {
            log_warnx!("checkpoint: waiting for a slow backing file");
        }
        began.elapsed() < QUEUE_GRACE || !store.trigger.state.lock().stop
    })
}

/// On OpenBSD, waits for the sync(2) that new backing files need.  False if raftd stops meanwhile:
/// sync(2) may be waiting for a mount, and so for the next raftd.  The log has every change.
fn register(store: &Store, dirty: &DirtyFiles) -> bool {
    let ticket = store.data.register(dirty);
    let ticket = ticket.unwrap_or_else(|e| fatal!(e, "checkpoint"));
    while !ticket.wait_timeout(SYNC_GRACE) {
        store.account().set_checkpoint_blocked(Some(Blocked::Sync));
        if store.trigger.state.lock().stop {
            log_info!("checkpoint: skipped: sync(2) has not returned");
            return false;
        }
    }
    true
}

/// Unlinks the files of removed inodes, and returns those to retry at the next checkpoint.
/// `counted` is how many files of this checkpoint `Account::dead_files` still includes; both fall
/// with each file.
fn unlink(store: &Store, dead: &[InodeNo], kind: Kind, counted: &mut usize) -> Vec<InodeNo> {
    let mut left = Vec::new();
    let mut began = Instant::now();
    for ino in dead.chunks(1) {
        left.extend(store.data.unlink(ino));
        store.account().count_dead(-i64::from(*counted > 0));
        *counted = counted.saturating_sub(1);
        if kind == Kind::Background {
            store.trigger.yield_disk(&mut began);
        }
    }
    left
}

/// Commits the frozen metadata changes to LMDB.  While the disk is full, empties the files of
/// removed (`dead`) inodes and retries.  False if raftd stops meanwhile; the log has every change.
fn commit(store: &Store, dead: &[InodeNo]) -> bool {
    let mut is_logged = false;
    loop {
        let full = || matches!(store.data.exact_free_space(), Ok(0));
        match store.meta.commit_frozen() {
            Ok(()) => break,
            Err(e) if e.is_full_disk(full()) => {
                let e = reason(&e);
                store.data.truncate_dead();
                store.data.truncate_all(dead);
                if !std::mem::replace(&mut is_logged, true) {
                    log_warnx!("checkpoint: {e}");
                }
                store.set_alarm(Some(format!("checkpoint: {e}")));
                store.account().set_checkpoint_blocked(Some(Blocked::Space));
                if store.trigger.pause() {
                    return false;
                }
            }
            Err(e) => store.exit_on_error(e, "checkpoint"),
        }
    }
    if is_logged {
        store.set_alarm(None);
        log_info!("checkpoint: space available: resumed");
    }
    true
}

/// Stores the list of removed inodes whose files await unlinking, or deletes it if it is empty.
fn put_dead(meta: &Meta, dead: &[InodeNo]) -> Result<(), MetaError> {
    let mut tx = meta.write();
    match dead {
        [] if tx.get(DEAD)?.is_none() => Ok(()),
        [] => tx.delete(DEAD),
        dead => tx.save(DEAD, &dead, "dead files"),
    }
}

/// The removed inodes whose backing files the last checkpoint may not have unlinked.
pub(super) fn load_dead(meta: &Meta) -> Result<Vec<InodeNo>, MetaError> {
    let value = meta.get_checkpointed(DEAD)?;
    value.map_or(Ok(Vec::new()), |value| meta::decode(&value, "dead files"))
}
