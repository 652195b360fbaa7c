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

//! The ordered queues of file I/O, one for each backing file that has work.
//!
//! Apply queues a `Job` under the metadata lock, together with the change that needs it.  Worker
//! threads (file_io.rs) execute the jobs later, so a backing file may lag behind its metadata.
//! The queues are not durable: the log is their redo journal.
//!
//! | Waiter | Waits for |
//! | --- | --- |
//! | a reader, repair, scrub | the file's queue, by a `Pause`, if it `has_jobs` |
//! | a writer on this node | the file's queue, if it `is_long` |
//! | a checkpoint, a replay | all jobs up to their entry |
//! | a job that lacks space | all earlier jobs, which may free it or need it first |
//! | apply | a disk that returns errors or is low on space (account.rs), and the limits on memory |
//!
//! Consecutive small writes become one job while they wait.
//!
//! A copy for a snapshot is made in the queue of its source, before the source changes.  Until it
//! is done, everything else for that copy goes in the same queue.

mod job;

pub(super) use self::job::Job;
use super::account::Account;
use super::reserves::Backlog;
use crate::env::clock::{Instant, timeout};
use crate::env::tuning::scaled;
use crate::fs::DataOp;
use crate::fs::payload::Location;
use crate::fs::snapshot::is_copy;
use crate::util::{Condvar, Mutex};
use bytes::Bytes;
use common::fs::{BLOCK, InodeNo};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// An idle worker looks for jobs after this time, so that a small write wakes no thread.
const TICK: Duration = Duration::from_millis(10);
/// Apply or a checkpoint starts a further worker if it has waited for this long.
pub(super) const STUCK_AFTER: Duration = Duration::from_millis(100);
/// A worker is woken at once for this much work, in bytes.
const WAKE_BYTES: u64 = 256 << 10;
/// The most workers, and the most that are started for jobs that nobody awaits.
const WORKERS_MAX: usize = 32;
const BACKGROUND_MAX: usize = 4;
/// A queue with more work than this, in bytes, slows its writers.
const LONG_BYTES: u64 = 16 << 20;
/// Above `ALL_LONG_BYTES` in total, a queue is long from `SHARED_LONG_BYTES` on.
const ALL_LONG_BYTES: u64 = 64 << 20;
const SHARED_LONG_BYTES: u64 = 64 << 10;
/// A copy takes three flushes, so it counts this many times its length.
const COPY_WEIGHT: u64 = 4;
/// Beyond this much memory, in one queue or in all, further payloads stay in the log.
const PAYLOADS_MAX: u64 = 1 << 20;
const ALL_PAYLOADS_MAX: u64 = 24 << 20;
/// Apply waits while all queues together take more memory than this.
/// Slow I/O on several files at once can therefore delay all other files.
const MEMORY_MAX: u64 = 32 << 20;
/// Apply waits while a queue delays a checkpoint and the metadata overlay is larger than this.
const OVERLAY_MAX: u64 = 64 << 20;

/// Totals over a set of jobs.
#[derive(Clone, Copy, Default)]
struct Load {
    /// Bytes to write, copy or free; at least a block for each job.
    work: u64,
    memory: u64,
}

impl Load {
    fn of(job: &Job) -> Load {
        let len = u64::from(job.payload.len);
        let is_in_memory = matches!(job.payload.at, Location::Memory(_));
        let (work, held) = match job.op {
            DataOp::Write { ref mask, .. } => {
                let mask = mask.as_ref().map_or(0, |mask| size_of_val(mask.words()));
                (len, u64::from(is_in_memory) * len + mask as u64)
            }
            DataOp::Spill { ref contents, .. } => (0, contents.capacity() as u64),
            DataOp::Truncate { size, .. } => (job.old_size.saturating_sub(size), 0),
            DataOp::Zero { len, .. } | DataOp::Reserve { len, .. } => (len, 0),
            DataOp::Copy { len, .. } => (len * COPY_WEIGHT, 0),
            DataOp::Remove { .. } => (0, 0),
        };
        Load {
            work: work.min(2 * scaled(LONG_BYTES)).max(BLOCK),
            // A queue's buffer may be half empty.
            memory: held + 2 * size_of::<Item>() as u64,
        }
    }

    fn add(&mut self, other: Load) {
        self.work += other.work;
        self.memory += other.memory;
    }

    fn subtract(&mut self, other: Load) {
        self.work -= other.work;
        self.memory -= other.memory;
    }
}

/// Identifies an item: its queue, and its number in the order of all items.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    queue: InodeNo,
    seq: u64,
}

struct Item {
    seq: u64,
    /// No later item of the queue belongs to an earlier log entry than this.
    index: u64,
    file: InodeNo,
    /// None while a worker has the job, or once the pause has begun.
    action: Option<Action>,
}

enum Action {
    Run(Job),
    Pause(oneshot::Sender<()>),
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    load: Load,
    pauses: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Awaited,
    Background,
}

#[derive(Default)]
struct State {
    queues: BTreeMap<InodeNo, Queue>,
    /// For each copy that has items in the queue of its source: that source, and their number.
    copies: BTreeMap<InodeNo, (InodeNo, usize)>,
    /// The log index of each queue's first item, by sequence number.
    fronts: BTreeMap<u64, u64>,
    /// The queues whose first job can run, and those where it waits for all earlier items.
    ready: BTreeMap<(Priority, u64), InodeNo>,
    postponed: BTreeMap<u64, InodeNo>,
    /// The alarm of each job that the disk refuses.
    failures: BTreeMap<u64, String>,
    load: Load,
    last_seq: u64,
    /// The last entry whose jobs are all queued.
    applied: u64,
    /// A checkpoint waits for the items up to this one.
    checkpoint: Option<u64>,
    start_worker: Option<Box<dyn Fn() + Send>>,
    workers: usize,
    /// Since when a worker has each job, and its file.
    running: BTreeMap<u64, (Instant, InodeNo)>,
    taken_at: Option<Instant>,
    /// Apply's recent waiting time minus its running time, and the end of its last wait.
    apply_delay: Option<(Duration, Instant)>,
}

impl State {
    /// The queue of `file`: its own or, for a snapshot's unfinished copy, that of the source.
    fn queue_of(&self, file: InodeNo) -> InodeNo {
        self.copies.get(&file).map_or(file, |(source, _)| *source)
    }

    fn load_of(&self, queue: InodeNo) -> Load {
        self.queues
            .get(&queue)
            .map(|queue| queue.load)
            .unwrap_or_default()
    }

    /// Whether all items up to sequence number `seq` have left their queues.
    fn is_done(&self, seq: u64) -> bool {
        self.fronts.keys().next().is_none_or(|first| *first > seq)
    }

    /// The log index up to which all changes have reached the backing files.
    fn written_upto(&self) -> u64 {
        let first = self.fronts.values().next();
        first.map_or(self.applied, |index| index.saturating_sub(1))
    }

    /// Apply's recent waiting time less its running time until `time`; zero after a long run.
    fn apply_delay_at(&self, time: Instant) -> Duration {
        let (delay, last) = self.apply_delay.unwrap_or((Duration::ZERO, time));
        match time.saturating_duration_since(last) {
            ran if ran < 3 * STUCK_AFTER => delay.saturating_sub(ran),
            _ => Duration::ZERO,
        }
    }

    /// Whether the disk is behind with many files.  A few stalled ones do not suffice.
    fn is_congested(&self) -> bool {
        let mut sum = 0;
        let exceeds = |queue: &Queue| {
            sum += queue.load.work.min(scaled(LONG_BYTES));
            sum > scaled(ALL_LONG_BYTES)
        };
        self.load.work > scaled(ALL_LONG_BYTES) && self.queues.values().any(exceeds)
    }

    fn has_awaited_job(&self) -> bool {
        matches!(self.ready.keys().next(), Some((Priority::Awaited, _)))
    }

    /// Adds a job or pause for `file` to queue `key`.  A pause gives the jobs before it priority.
    fn append(&mut self, key: InodeNo, file: InodeNo, action: Action) -> Ticket {
        self.last_seq += 1;
        if key != file {
            self.copies.entry(file).or_insert((key, 0)).1 += 1;
        }
        let seq = self.last_seq;
        let queue = self.queues.entry(key).or_default();
        let index = match &action {
            Action::Run(job) => {
                queue.load.add(Load::of(job));
                self.load.add(Load::of(job));
                job.index
            }
            Action::Pause(_) => {
                queue.pauses += 1;
                let front = queue.items.front().map_or(seq, |item| item.seq);
                if self.ready.remove(&(Priority::Background, front)).is_some() {
                    self.ready.insert((Priority::Awaited, front), key);
                }
                self.applied + 1
            }
        };
        queue.items.push_back(Item {
            seq,
            index,
            file,
            action: Some(action),
        });
        if queue.items.len() == 1 {
            self.begin_front(key);
        }
        Ticket { queue: key, seq }
    }

    /// Offers the first job of a queue to the workers, or begins its pause.
    fn begin_front(&mut self, key: InodeNo) {
        let Some(queue) = self.queues.get_mut(&key) else {
            return;
        };
        let Some(item) = queue.items.front_mut() else {
            self.queues.remove(&key);
            return;
        };
        self.fronts.insert(item.seq, item.index);
        match item
            .action
            .take_if(|action| matches!(action, Action::Pause(_)))
        {
            Some(Action::Pause(begun)) => _ = begun.send(()),
            _ if queue.pauses > 0 => _ = self.ready.insert((Priority::Awaited, item.seq), key),
            _ => _ = self.ready.insert((Priority::Background, item.seq), key),
        }
    }

    /// Removes a finished job or, without one, a pause, which need not have begun.
    fn remove(&mut self, at: Ticket, job: Option<&Job>) -> Option<()> {
        let queue = self.queues.get_mut(&at.queue)?;
        let place = queue.items.binary_search_by_key(&at.seq, |item| item.seq);
        let file = queue.items.remove(place.ok()?)?.file;
        match job.map(Load::of) {
            Some(load) => {
                queue.load.subtract(load);
                self.load.subtract(load);
            }
            None => queue.pauses -= 1,
        }
        if let Some((_, count)) = self.copies.get_mut(&file).filter(|_| file != at.queue) {
            *count -= 1;
            if *count == 0 {
                self.copies.remove(&file);
            }
        }
        self.fronts.remove(&at.seq)?;
        self.begin_front(at.queue);
        self.resume_oldest()
    }

    /// Makes the oldest job ready if it was postponed: no earlier one is left to free space.
    fn resume_oldest(&mut self) -> Option<()> {
        let oldest = *self.fronts.keys().next()?;
        let key = self.postponed.remove(&oldest)?;
        self.ready.insert((Priority::Awaited, oldest), key);
        Some(())
    }

    fn take(&mut self) -> Option<(Ticket, Job)> {
        let ((_, seq), queue) = self.ready.pop_first()?;
        let item = self.queues.get_mut(&queue)?.items.front_mut()?;
        match item.action.take()? {
            Action::Run(job) => Some((Ticket { queue, seq }, job)),
            Action::Pause(_) => None,
        }
    }

    fn add_worker(&mut self, most: usize) {
        if let Some(start) = self.start_worker.as_ref().filter(|_| self.workers < most) {
            self.workers += 1;
            start();
        }
    }
}

#[derive(Default)]
pub struct Queues {
    account: Arc<Account>,
    state: Mutex<State>,
    /// These wake an idle worker, the checkpoint thread, and apply.
    work: Condvar,
    done: Condvar,
    progress: Notify,
}

/// A place in a file's queue.  Once it is `reached`, the file stays unchanged until it is dropped.
pub(super) struct Pause<'a> {
    queues: &'a Queues,
    at: Ticket,
    begun: oneshot::Receiver<()>,
}

impl Pause<'_> {
    pub async fn reached(&mut self) {
        // The sender outlives this.
        let _ = (&mut self.begun).await;
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut state = self.queues.state.lock();
        state.remove(self.at, None);
        self.queues.schedule(&mut state);
        self.queues.wake_waiters(&state);
    }
}

impl Queues {
    pub(super) fn new(account: Arc<Account>) -> Queues {
        Queues {
            account,
            ..Queues::default()
        }
    }

    /// Whether the file may lag behind the metadata that the caller has already read.
    pub fn has_jobs(&self, file: InodeNo) -> bool {
        let state = self.state.lock();
        state.load_of(state.queue_of(file)).work > 0
    }

    /// Whether the writers of the file should wait for its queue.
    pub fn is_long(&self, file: InodeNo) -> bool {
        let state = self.state.lock();
        let work = state.load_of(file).work;
        work > scaled(LONG_BYTES) || work > scaled(SHARED_LONG_BYTES) && state.is_congested()
    }

    /// A cheap test for all files at once: false means that no queue `is_long`.
    pub fn may_be_long(&self) -> bool {
        self.state.lock().load.work > scaled(LONG_BYTES)
    }

    /// The file of the job that has been running longest, and for how long.
    pub fn slowest(&self) -> Option<(InodeNo, Duration)> {
        let (began, file) = *self.state.lock().running.values().min()?;
        Some((file, began.elapsed()))
    }

    /// The memory that the jobs take, in bytes.
    pub fn memory(&self) -> usize {
        self.state.lock().load.memory as usize
    }

    /// For how long the disk has held up apply: in a replay, at a limit on memory, or for space.
    pub fn apply_delay(&self) -> Duration {
        self.state.lock().apply_delay_at(Instant::now())
    }

    /// The alarm of the oldest job that the disk refuses.
    pub fn failure(&self) -> Option<String> {
        self.state.lock().failures.values().next().cloned()
    }

    /// Waits until everything that is queued now is done.
    pub async fn drain(&self) {
        let last = self.last_seq();
        self.wait_until(|state| state.is_done(last)).await;
    }

    /// Waits until apply may go on.  `overlay` is the size of the metadata changes in memory.
    /// A replay continues past a copy that fails, so that `unneeded_source` can find a truncation.
    pub(super) async fn wait_for_room(&self, overlay: usize, is_replay: bool) {
        self.wait_until(|state| {
            let is_overdue = state.checkpoint.is_some() && overlay as u64 > scaled(OVERLAY_MAX);
            let may_pass =
                |seq| is_replay && state.running.get(seq).is_some_and(|it| is_copy(it.1));
            state.failures.keys().all(may_pass)
                && state.load.memory <= scaled(MEMORY_MAX)
                && !is_overdue
        })
        .await;
    }

    /// Makes apply wait until `is_met`, and allows more workers while no job finishes.
    async fn wait_until(&self, is_met: impl Fn(&State) -> bool) {
        let mut most = BACKGROUND_MAX;
        loop {
            let progress = self.progress.notified();
            {
                let mut state = self.state.lock();
                let is_met = is_met(&state);
                self.account.set_behind(!is_met);
                if is_met {
                    return;
                }
                self.wake_or_start_worker(&mut state, most);
            }
            let began = Instant::now();
            most = timeout(STUCK_AFTER, progress)
                .await
                .map_or(WORKERS_MAX, |()| BACKGROUND_MAX);
            self.count_apply_delay(began);
        }
    }

    /// Records that apply has waited since `began`.  A longer wait must do so every `STUCK_AFTER`.
    pub(super) fn count_apply_delay(&self, began: Instant) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.apply_delay = Some((state.apply_delay_at(began) + (now - began), now));
    }

    pub(super) fn last_seq(&self) -> u64 {
        self.state.lock().last_seq
    }

    /// Blocks a checkpoint until the items up to `seq` are done.  False if the disk refuses a job, or
    /// if `may_wait`, which is called regularly, returns false.
    pub(super) fn wait_done(&self, seq: u64, mut may_wait: impl FnMut() -> bool) -> bool {
        let mut state = self.state.lock();
        state.checkpoint = Some(seq);
        let mut goes_on = true;
        while goes_on && !state.is_done(seq) && state.failures.is_empty() {
            let is_stuck = state.taken_at.is_some_and(|at| at.elapsed() >= STUCK_AFTER);
            self.wake_or_start_worker(
                &mut state,
                if is_stuck {
                    WORKERS_MAX
                } else {
                    BACKGROUND_MAX
                },
            );
            drop(self.done.wait_timeout(state, STUCK_AFTER));
            goes_on = may_wait();
            state = self.state.lock();
        }
        state.checkpoint = None;
        self.progress.notify_waiters();
        state.is_done(seq)
    }

    /// If jobs wait for space, calls `free`, and lets them try again.
    pub(super) fn retry_postponed(&self, free: impl FnOnce()) {
        if self.state.lock().postponed.is_empty() {
            return;
        }
        free();
        let mut state = self.state.lock();
        while let Some((seq, key)) = state.postponed.pop_first() {
            state.ready.insert((Priority::Background, seq), key);
        }
        self.wake_or_start_worker(&mut state, WORKERS_MAX);
    }

    /// Sets how to start a worker: `start` must have a new thread call `next` until it gets None.
    pub(super) fn set_starter(&self, applied: u64, start: Box<dyn Fn() + Send>) {
        let mut state = self.state.lock();
        state.applied = applied;
        state.start_worker = Some(start);
    }

    /// Queues a job.  The caller holds the metadata lock, and calls `end_entry` afterwards.  A job
    /// of an entry that `is_inherited` from before the start is a replay, and stays on its own.
    pub(super) fn push(&self, mut job: Job, is_inherited: impl Fn(u64) -> bool) {
        let mut state = self.state.lock();
        let file = job.op.ino();
        let key = match job.op {
            DataOp::Copy { from, .. } => from,
            _ => state.queue_of(file),
        };
        if let Location::Memory(bytes) = &job.payload.at {
            let is_full = state.load_of(key).memory + bytes.len() as u64 > scaled(PAYLOADS_MAX)
                || state.load.memory + bytes.len() as u64 > scaled(ALL_PAYLOADS_MAX);
            job.payload.at = if is_full {
                Location::Nowhere
            } else {
                // A slice would keep the entire message in memory.
                Location::Memory(Bytes::copy_from_slice(bytes))
            };
        }
        if self.join(&mut state, key, &job, is_inherited).is_none() {
            self.account.charge(job.backlog());
            state.append(key, file, Action::Run(job));
        }
    }

    /// Adds the write `job` to the last one of queue `key`, if it continues that and no worker has
    /// begun it.  None if it needs an item of its own.
    fn join(
        &self,
        state: &mut State,
        key: InodeNo,
        job: &Job,
        is_inherited: impl Fn(u64) -> bool,
    ) -> Option<()> {
        let queue = state.queues.get_mut(&key)?;
        let item = queue.items.back_mut()?;
        let Some(Action::Run(last)) = &mut item.action else {
            return None;
        };
        // It would overtake the later items of other queues, whose space it must not take.
        let Backlog { bytes, files, .. } = job.backlog();
        let keeps_order = item.seq == state.last_seq || bytes + files == 0;
        if !keeps_order || !last.is_continued_by(job) || is_inherited(last.index) {
            return None;
        }
        let load = Load::of(last);
        let backlog = last.backlog();
        last.extend(job);
        self.account.charge(last.backlog());
        self.account.release(backlog);
        for total in [&mut queue.load, &mut state.load] {
            total.subtract(load);
            total.add(Load::of(last));
        }
        Some(())
    }

    /// Records that entry `index` is applied.  Returns the entry up to which all jobs are done.
    pub(super) fn end_entry(&self, index: u64) -> u64 {
        let mut state = self.state.lock();
        state.applied = index;
        self.schedule(&mut state);
        state.written_upto()
    }

    /// Queues a pause behind the jobs of `file`, which holds back later jobs until it is dropped.
    pub(super) fn pause(&self, file: InodeNo) -> Pause<'_> {
        let mut state = self.state.lock();
        let (begin, begun) = oneshot::channel();
        let key = state.queue_of(file);
        let at = state.append(key, file, Action::Pause(begin));
        self.schedule(&mut state);
        Pause {
            queues: self,
            at,
            begun,
        }
    }

    /// Makes sure that the ready jobs will run, although each busy worker may be stuck.
    fn schedule(&self, state: &mut State) {
        if state.has_awaited_job() {
            return self.wake_or_start_worker(state, WORKERS_MAX);
        }
        let is_due = if state.ready.is_empty() {
            false
        } else if state.running.len() < state.workers {
            state.load.work >= WAKE_BYTES
        } else {
            state.workers == 0 || state.taken_at.is_some_and(|at| at.elapsed() > TICK)
        };
        if is_due {
            self.wake_or_start_worker(state, BACKGROUND_MAX);
        }
    }

    /// Wakes a worker for a ready job, or starts one if all are busy and fewer than `most` exist.
    fn wake_or_start_worker(&self, state: &mut State, most: usize) {
        if state.ready.is_empty() {
            return;
        }
        if state.running.len() < state.workers {
            self.work.notify_one();
        } else {
            state.add_worker(most);
        }
    }

    /// Wakes apply if it waits for the queues, and the checkpoint if its jobs are done.
    fn wake_waiters(&self, state: &State) {
        self.progress.notify_waiters();
        if state.checkpoint.is_some_and(|seq| state.is_done(seq)) {
            self.done.notify_all();
        }
    }

    /// A worker's next job, which it must `finish` or `postpone`.  None if the worker must end.
    pub(super) fn next(&self) -> Option<(Ticket, Job)> {
        let mut state = self.state.lock();
        if state.ready.is_empty() {
            state = self.work.wait_timeout(state, TICK).0;
        }
        let Some(taken) = state.take() else {
            state.workers -= 1;
            return None;
        };
        let now = *state.taken_at.insert(Instant::now());
        state.running.insert(taken.0.seq, (now, taken.1.op.ino()));
        if state.has_awaited_job() {
            self.wake_or_start_worker(&mut state, WORKERS_MAX);
        }
        Some(taken)
    }

    /// Removes a completed job.  Returns the log index up to which all jobs are done.
    pub(super) fn finish(&self, at: Ticket, job: &Job) -> u64 {
        let mut state = self.state.lock();
        state.running.remove(&at.seq);
        state.failures.remove(&at.seq);
        self.account.release(job.backlog());
        state.remove(at, Some(job));
        self.wake_waiters(&state);
        state.written_upto()
    }

    /// For a running copy from offset `end`: the bytes of its source that have already been copied or
    /// need no copy, if only further copies stand between it and a truncation that removes them.
    pub(super) fn unneeded_source(&self, at: Ticket, mut end: u64) -> Option<Range<u64>> {
        let state = self.state.lock();
        let items = state.queues.get(&at.queue)?.items.iter().skip(1);
        for item in items {
            let Some(Action::Run(job)) = &item.action else {
                break;
            };
            match job.op {
                DataOp::Copy { offset, .. } => end = end.min(offset),
                DataOp::Truncate { ino, size } if ino == at.queue => {
                    return Some(size.next_multiple_of(BLOCK)..end).filter(|it| !it.is_empty());
                }
                _ => break,
            }
        }
        None
    }

    /// Whether all earlier items, of every queue, are done.
    pub(super) fn is_oldest(&self, at: Ticket) -> bool {
        self.state.lock().is_done(at.seq - 1)
    }

    /// Puts back a job that lacks disk space, until all earlier items are done.
    pub(super) fn postpone(&self, at: Ticket, job: Job) {
        let mut state = self.state.lock();
        state.running.remove(&at.seq);
        let queue = state.queues.get_mut(&at.queue);
        if let Some(item) = queue.and_then(|queue| queue.items.front_mut()) {
            item.action = Some(Action::Run(job));
        }
        state.postponed.insert(at.seq, at.queue);
        state.resume_oldest();
    }

    /// Stops checkpoints and `wait_for_room` until the job is finished.  Returns true the first time.
    pub(super) fn fail(&self, at: Ticket, alarm: String) -> bool {
        let mut state = self.state.lock();
        // Other jobs may free space.
        self.wake_or_start_worker(&mut state, WORKERS_MAX);
        self.done.notify_all();
        state.failures.insert(at.seq, alarm).is_none()
    }
}
