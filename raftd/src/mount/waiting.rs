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

//! The unanswered requests of each mount, and what they wait for.
//!
//! A request records only the step that it has reached.  What holds that step up, such as an
//! election or the local disk, is worked out when somebody looks: dfsctl show requests, or the
//! tick that finds slow requests.

use super::{Client, FsResult, Mounts};
use crate::env::clock::Instant;
use crate::util::Mutex;
use common::ctl::{CtlRequest, Wait};
use common::fs::{InodeNo, ReqId};
use common::msg::{Class, DISK_READ_INTERVAL, DISK_READS_MAX, DiskRead, FsOp};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::time::Duration;

/// Consecutive requests go to different shards, so that threads rarely meet at a lock.
const SHARDS: usize = 32;
/// The most requests that dfsctl shows.
const SHOWN_MAX: usize = 1000;

/// The unanswered requests of one mount.
#[derive(Default)]
pub(super) struct Unanswered {
    /// Each in the order of arrival.
    shards: [Mutex<VecDeque<Entry>>; SHARDS],
    /// The reads of backing files that fused has reported as unfinished.
    disk_reads: Mutex<VecDeque<Entry>>,
}

#[derive(Clone, Copy)]
struct Entry {
    id: ReqId,
    operation: &'static str,
    ino: InodeNo,
    uid: Option<u32>,
    /// The length of a write.
    len: u32,
    /// It creates an open file.
    creates: bool,
    is_mutation: bool,
    since: Instant,
    step: Wait,
    /// The cause that most ticks have found, and its lead in ticks (a majority vote).
    usual: Option<(Wait, u32)>,
    /// It has been logged as still waiting.
    is_logged: bool,
}

/// What the requests of this node would wait for now, in each of the steps that need the cluster.
struct Causes {
    is_recovered: bool,
    lock: Wait,
    barrier: Wait,
    recall: Wait,
    commit: Wait,
}

impl Causes {
    /// What holds up a request that has reached `step`.
    fn of(&self, step: Wait) -> Wait {
        match step {
            _ if !self.is_recovered => Wait::Recovery,
            Wait::Lock => self.lock,
            Wait::Barrier => self.barrier,
            Wait::Delegation(_) => self.recall,
            Wait::Commit => self.commit,
            _ => step,
        }
    }
}

impl Entry {
    fn new(id: ReqId, (operation, ino): (&'static str, InodeNo), step: Wait) -> Entry {
        Entry {
            id,
            operation,
            ino,
            uid: None,
            len: 0,
            creates: false,
            is_mutation: false,
            since: Instant::now(),
            step,
            usual: None,
            is_logged: false,
        }
    }

    /// Adds one sample of what the request waits for.  This is the Boyer-Moore majority vote: if
    /// one cause has most samples, it ends up in `usual`.
    fn vote(&mut self, cause: Wait) {
        self.usual = Some(match self.usual {
            Some((usual, lead)) if usual == cause => (usual, lead.saturating_add(1)),
            Some((usual, lead)) if lead > 0 => (usual, lead - 1),
            _ => (cause, 1),
        });
    }

    /// Whether it has waited for `limit` at least, other than for a file lock.
    fn exceeds(&self, limit: Duration) -> bool {
        self.step != Wait::Lock && self.since.elapsed() >= limit
    }
}

impl Unanswered {
    fn shard(&self, id: ReqId) -> &Mutex<VecDeque<Entry>> {
        &self.shards[id.0 as usize % SHARDS]
    }

    fn for_each(&self, mut visit: impl FnMut(&mut Entry)) {
        for shard in self.shards.iter().chain([&self.disk_reads]) {
            shard.lock().iter_mut().for_each(&mut visit);
        }
    }
}

impl Client {
    /// Records the arrival of a request.
    pub(super) fn begin_request(&self, id: ReqId, uid: u32, op: &FsOp) {
        let described = op.describe();
        let step = match (described.class, op) {
            (Class::Notice, _) => return,
            (Class::Read(_), _) => Wait::Disk,
            (_, FsOp::Lock { wait: true, .. }) => Wait::Lock,
            (_, FsOp::TestLock { .. }) => Wait::Barrier,
            _ => Wait::Commit,
        };
        let has_caller = !matches!(
            op,
            FsOp::WaitPending { .. } | FsOp::LastByte { .. } | FsOp::Unlock { .. }
        );
        let mut entry = Entry::new(id, (described.name, described.ino), step);
        entry.creates = described.pins && op.is_mutation();
        entry.is_mutation = op.is_mutation();
        entry.uid = has_caller.then_some(uid);
        if let FsOp::Write { len, .. } = op {
            entry.len = *len;
        }
        self.unanswered.shard(id).lock().push_back(entry);
    }

    /// Whether a request that creates an open file is unanswered.
    pub(super) fn is_creating(&self) -> bool {
        let mut found = false;
        self.unanswered.for_each(|entry| found |= entry.creates);
        found
    }

    /// Whether a mutation that arrived at or before `time` is still unanswered.
    pub(super) fn has_unanswered_mutation_before(&self, time: Instant) -> bool {
        let mut found = false;
        let visit = |entry: &mut Entry| found |= entry.is_mutation && entry.since <= time;
        self.unanswered.for_each(visit);
        found
    }

    /// Records the step that a request has reached.
    pub(super) fn set_step(&self, id: ReqId, step: Wait) {
        let mut shard = self.unanswered.shard(id).lock();
        if let Some(entry) = shard.iter_mut().rfind(|entry| entry.id == id) {
            entry.step = step;
        }
    }

    /// Runs `work`, and records it as the step of request `id` if it has to wait.
    pub(super) async fn in_step<F: Future>(&self, id: ReqId, step: Wait, work: F) -> F::Output {
        let mut work = pin!(work);
        let mut step = Some(step);
        poll_fn(|cx| {
            let polled = work.as_mut().poll(cx);
            if let Some(step) = step.take_if(|_| polled.is_pending()) {
                self.set_step(id, step);
            }
            polled
        })
        .await
    }

    /// Records that a request is being answered.
    pub(super) fn end_request(&self, id: ReqId, result: &FsResult) {
        let mut shard = self.unanswered.shard(id).lock();
        let at = shard.iter().position(|entry| entry.id == id);
        let entry = at.and_then(|at| shard.remove(at));
        drop(shard);
        if let Some(entry) = entry {
            self.note_if_slow(&entry);
            if self.kind.is_dfsctl() && self.mounts.meter.is_watched() {
                self.count_load(entry.ino, entry.len, result, entry.since.elapsed());
            }
        }
    }

    /// Replaces the list of the reads that fused is serving from backing files.
    pub(super) fn set_disk_reads(&self, mut reads: Vec<DiskRead>) {
        reads.truncate(DISK_READS_MAX);
        let mut entries = self.unanswered.disk_reads.lock();
        let mut ended = std::mem::take(&mut *entries);
        for read in reads {
            let id = ReqId(read.number);
            let known = ended.iter().position(|entry| entry.id == id);
            entries.push_back(known.and_then(|at| ended.remove(at)).unwrap_or_else(|| {
                let mut entry = Entry::new(id, ("read", read.ino), Wait::Disk);
                let began = entry.since.checked_sub(DISK_READ_INTERVAL);
                entry.uid = Some(read.uid);
                entry.since = began.unwrap_or(entry.since);
                entry
            }));
        }
        drop(entries);
        ended.iter().for_each(|entry| self.note_if_slow(entry));
    }

    /// Passes a finished request to the log if it was slow.
    fn note_if_slow(&self, entry: &Entry) {
        let log = &self.mounts.slow_log;
        if log.limit().is_some_and(|limit| entry.exceeds(limit)) {
            let cause = entry.usual.map_or(entry.step, |(usual, _)| usual);
            log.log_finished(self.show_request(entry, cause));
        }
    }

    fn show_request(&self, entry: &Entry, wait: Wait) -> CtlRequest {
        CtlRequest {
            mount: self.conf.point.to_string_lossy().into_owned(),
            operation: entry.operation.into(),
            ino: entry.ino,
            uid: entry.uid,
            wait,
            millis: entry.since.elapsed().as_millis() as u64,
        }
    }

    /// The number of unanswered requests.
    pub(super) fn unanswered_count(&self) -> usize {
        let mut count = 0;
        self.unanswered.for_each(|_| count += 1);
        count
    }
}

impl Mounts {
    /// Whether the quorum counts as lost because this node does not apply committed entries.
    pub(super) fn is_stalled(&self) -> bool {
        let has_quorum = *self.quorum.borrow();
        !has_quorum && self.read_barrier.committed() > self.read_barrier.last_applied()
    }

    /// Works out what holds up each kind of step now, such as a missing quorum, an election or the
    /// disk.  Reads no metadata, so that a stalled apply or disk cannot block it.
    fn causes(&self) -> Causes {
        let applied = *self.applied.borrow();
        let flushed = *self.store.log().flushed().borrow();
        let is_behind = self.read_barrier.committed() > applied;
        let general = match self.read_barrier.leader() {
            _ if self.is_stalled() => Some(Wait::Disk),
            _ if !*self.quorum.borrow() => Some(Wait::Quorum),
            None => Some(Wait::Election),
            _ if is_behind && flushed <= applied => Some(Wait::Flush),
            _ => is_behind.then_some(Wait::Apply),
        };
        let holder = self.ahead.awaited_holder();
        let recall = holder.map(|node| Wait::Delegation(Some(node)));
        let blocker = recall.filter(|_| self.proposer.is_blocked());
        Causes {
            is_recovered: *self.recovered.borrow(),
            lock: match general {
                Some(cause @ (Wait::Disk | Wait::Quorum | Wait::Election)) => cause,
                _ => Wait::Lock,
            },
            barrier: general.unwrap_or(Wait::Barrier),
            recall: recall.or(general).unwrap_or(Wait::Delegation(None)),
            commit: blocker.or(general).unwrap_or(Wait::Commit),
        }
    }

    /// The oldest unanswered requests of all mounts, oldest first, and the number omitted.
    pub fn show_requests(&self) -> (Vec<CtlRequest>, u64) {
        let clients = self.all();
        let causes = self.causes();
        let mut all = Vec::new();
        for client in &clients {
            client.unanswered.for_each(|e| all.push((client, *e)));
        }
        all.sort_by_key(|(_, entry)| entry.since);
        let omitted = all.len().saturating_sub(SHOWN_MAX) as u64;
        let shown = all.iter().take(SHOWN_MAX);
        let shown = shown.map(|(client, entry)| client.show_request(entry, causes.of(entry.step)));
        (shown.collect(), omitted)
    }

    /// Called several times a second.  Samples what each request waits for, and writes the log of
    /// slow requests.  One that has waited for twice the limit may never finish, so it is logged.
    pub(super) fn check_slow_requests(&self) {
        if let Some(limit) = self.slow_log.limit() {
            let causes = self.causes();
            for client in self.all() {
                client.unanswered.for_each(|entry| {
                    let cause = causes.of(entry.step);
                    entry.vote(cause);
                    if !entry.is_logged && entry.exceeds(2 * limit) {
                        entry.is_logged = true;
                        self.slow_log
                            .log_unfinished(client.show_request(entry, cause));
                    }
                });
            }
        }
        self.slow_log.write();
    }
}
