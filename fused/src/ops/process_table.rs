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

//! The thread that reads OpenBSD's process table, for supplementary groups and for dfsctl top.
//!
//! sysctl(2) takes one lock for the whole machine, and a query for a working directory holds it
//! while it waits for this mount.  So no other thread calls it, and no answer waits long for this one:
//!
//! | Needed | Until it is known |
//! | --- | --- |
//! | the process of a thread | the request is counted under its thread (load.rs) |
//! | the groups of a caller | the reply is deferred, and after a moment the call is ended |
//!
//! Deferring is not enough, because the holder of the sysctl lock may be waiting for a vnode that the
//! caller has locked.  Ending the call releases those locks:
//!
//! | Call | Reply | The program |
//! | --- | --- | --- |
//! | chown(2), chmod(2), utimes(2) | ERESTART | notices nothing |
//! | open(2) of a new file | ERESTART | gets EINTR |
//! | rename(2) | EINTR, since the kernel takes ERESTART there for success | gets EINTR |

use super::errno::RESTART;
use super::{Caller, Ops, Ticket};
use crate::util::{lock, spawn, wait};
use common::fs::ReqId;
use common::load::Process;
use common::sys::groups;
use common::sys::pending::Processes;
use nix::errno::Errno;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// How long a call waits for its groups, if its program does not notice the end, and if it does.
/// No program can start during a deadlock.  The first doubles with each restart, for a slow machine.
pub(super) const UNNOTICED: Duration = Duration::from_millis(200);
pub(super) const NOTICED: Duration = Duration::from_secs(2);
/// After this long the process of a thread is looked up again.  execve(2) changes its name.
pub(super) const RECENT: Duration = Duration::from_millis(100);
const THREADS_MAX: usize = 1 << 16;

/// A deferred reply that waits for the groups of its caller.
struct GroupQuery {
    id: ReqId,
    caller: Caller,
    groups: Arc<OnceLock<Vec<u32>>>,
}

#[derive(Default)]
struct Table {
    queries: VecDeque<GroupQuery>,
    /// The user of each thread that is to be looked up.
    wanted: BTreeMap<u32, u32>,
    /// The process of each thread, and when it was last wanted.
    known: BTreeMap<u32, (Option<Process>, Instant)>,
    /// How long each thread whose call was restarted waits the next time.
    patience: BTreeMap<u32, Duration>,
}

#[derive(Default)]
pub(super) struct ProcessTable {
    table: Mutex<Table>,
    has_work: Condvar,
}

impl ProcessTable {
    /// The last known process of `thread`, which belongs to user `uid`.  If that is missing or
    /// older than `RECENT`, this also queues a lookup, but does not wait for it.
    pub(super) fn process(&self, thread: u32, uid: u32) -> Option<Process> {
        let mut table = lock(&self.table);
        let known = table.known.get(&thread).copied();
        let process = known.and_then(|(process, _)| process);
        if known.is_none_or(|(_, at)| at.elapsed() > RECENT) {
            table.remember(thread, process);
            if table.wanted.len() < THREADS_MAX {
                table.wanted.insert(thread, uid);
            }
            self.has_work.notify_one();
        }
        process
    }

    /// Like `process`, without a lookup.
    pub(super) fn known_process(&self, thread: u32) -> Option<Process> {
        lock(&self.table).known.get(&thread)?.0
    }

    pub(super) fn forget_processes(&self) {
        lock(&self.table).known.clear();
    }
}

impl Table {
    fn remember(&mut self, thread: u32, process: Option<Process>) {
        if self.known.len() >= THREADS_MAX {
            self.known.clear();
        }
        self.known.insert(thread, (process, Instant::now()));
    }
}

/// Starts the thread.  Where the kernel is only simulated, `proc` stands for its process table.
pub fn start(ops: &Arc<Ops>, proc: Option<Processes>) {
    let ops = ops.clone();
    spawn("processes", move || {
        loop {
            let mut table = lock(&ops.process_table.table);
            while table.queries.is_empty() && table.wanted.is_empty() {
                table = wait(&ops.process_table.has_work, table);
            }
            let queries = std::mem::take(&mut table.queries);
            let wanted = std::mem::take(&mut table.wanted);
            drop(table);
            for query in queries {
                ops.answer_query(query, proc.as_ref());
            }
            for (thread, process) in list(&wanted, proc.as_ref()) {
                lock(&ops.process_table.table).remember(thread, Some(process));
            }
        }
    });
}

/// The processes of the `wanted` threads, as far as they still exist, and perhaps of others.
fn list(wanted: &BTreeMap<u32, u32>, proc: Option<&Processes>) -> Vec<(u32, Process)> {
    if let Some(proc) = proc {
        let find = |thread: &u32| Some((*thread, proc.process(*thread)?));
        return wanted.keys().filter_map(find).collect();
    }
    let users = BTreeSet::from_iter(wanted.values().copied()).into_iter();
    users.flat_map(groups::processes_by_thread).collect()
}

impl Ops {
    /// Calls `then` with the supplementary groups of the caller, with None if they cannot be found,
    /// or with an error if the process table stays locked for `patience`.
    pub(super) fn with_groups(
        &self,
        caller: Caller,
        patience: Duration,
        then: impl FnOnce(&Ops, Result<Option<&[u32]>, Errno>) + Send + 'static,
    ) {
        let is_repeated = patience == UNNOTICED;
        let raised = lock(&self.process_table.table).patience.remove(&caller.pid);
        let patience = raised.filter(|_| is_repeated).unwrap_or(patience);
        let groups = Arc::new(OnceLock::<Vec<u32>>::new());
        let found = groups.clone();
        let resume = move |ops: &Ops, answered: Result<(), Errno>| {
            if answered.is_ok() {
                return then(ops, Ok(found.get().map(Vec::as_slice)));
            }
            let mut table = lock(&ops.process_table.table);
            table.queries.retain(|it| !Arc::ptr_eq(&it.groups, &found));
            // The doubled waits add up to about the timeout.
            let is_last_try = 2 * patience > ops.mount.timeout;
            if is_repeated && !is_last_try && table.patience.len() < THREADS_MAX {
                table.patience.insert(caller.pid, 2 * patience);
            }
            drop(table);
            then(ops, Err(if is_last_try { Errno::EIO } else { RESTART }));
        };
        let ticket = Ticket::until(Instant::now() + patience);
        let id = self.defer_reply(&mut lock(&self.state), ticket, resume);
        let query = GroupQuery { id, caller, groups };
        lock(&self.process_table.table).queries.push_back(query);
        self.process_table.has_work.notify_one();
    }

    /// Looks up the supplementary groups that `query` asks for, and resumes its deferred reply.
    /// The groups stay unset if they cannot be found.
    fn answer_query(&self, query: GroupQuery, proc: Option<&Processes>) {
        let Caller { cred, pid } = query.caller;
        let groups = match proc {
            Some(proc) => proc.groups(pid).filter(|_| proc.cred(pid) == Some(cred)),
            None => groups::of_thread(pid, cred),
        };
        if let Some(groups) = groups {
            let _ = query.groups.set(groups);
        }
        self.resume_reply(query.id);
    }
}
