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

//! INTERRUPT: decides when a signal ends a request of the kernel.
//!
//! Linux waits for the reply to every request that fused has read, even if its thread is killed.
//! It sends one INTERRUPT, for the first signal, and does not say which signal that is.
//!
//! A wait for a lock ends for any signal.  No other call fails because of a handled signal on a
//! local file system, and programs rely on that.  So such a request gets `GRACE` to complete.  Then
//! /proc is read once, and the request ends if its thread is being killed.  Otherwise it ends only
//! if it is stalled for longer than an election or a restart takes; this also frees a thread that
//! is killed after a handled signal.  With `wait yes` no handled signal ends such a request, so
//! /proc is read again and again to notice a later kill.  A process that is exiting gets no INTERRUPT,
//! so closes and writebacks are examined without one (exiting.rs).
//!
//! To end a request is to *abandon* it: the kernel gets an error, but the operation goes on, so
//! that later ones keep their order.  abandon.rs cleans up after it.  raftd may hold a change
//! back for a recall of caches, so unlocks wait here for the abandoned ones.

use super::{DataReply, Ops, Reply, Ticket, Wake};
use crate::util::{lock, spawn, wait};
use common::fs::InodeNo;
use common::msg::ABANDON_AFTER;
use common::sys::pending::PendingSignal;
use nix::errno::Errno;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// How often interrupted requests are examined.
const TICK: Duration = Duration::from_millis(100);
/// The first pause of a wait for other requests.  It doubles up to TICK.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// How long a request may take although its thread is killed, and a lock wait to be cancelled.
const GRACE: Duration = ABANDON_AFTER;
/// The age at which a handled signal ends a read, and a handled SIGINT or SIGTERM any request.
const STALL: Duration = Duration::from_secs(2);
/// The age at which other signals end a wait for a commit, which a busy disk alone can make slow.
const LONG_STALL: Duration = Duration::from_secs(10);

/// The kernel's ID of a request, and the thread that waits for it.
#[derive(Clone, Copy)]
pub struct Call {
    pub id: u64,
    pub pid: u32,
}

/// How a request reacts to a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// It has no lasting effect, and fails with EINTR.
    Read,
    /// It fills the page cache.  In a page fault any error is a SIGBUS, so only a kill ends it.
    PageRead,
    /// It waits for a commit, but can safely be repeated, and so fails with EINTR.
    Repeatable,
    /// CREATE without O_EXCL: a mutation that is repeatable.
    Create,
    /// It may still be applied.  It fails with EIO, as after a timeout: after EINTR, programs would
    /// repeat it.
    Mutation,
    /// FLUSH, which fails like a mutation.  A killed process sends it without an INTERRUPT.
    Close,
    /// The mutation that stores pages of a shared mapping.  It has no thread.
    Writeback(InodeNo),
    LockWait,
}

impl CallKind {
    fn errno(self) -> Errno {
        match self {
            CallKind::Mutation | CallKind::Close | CallKind::Writeback(_) => Errno::EIO,
            _ => Errno::EINTR,
        }
    }

    /// How long a request of this kind may have lasted before `signal` ends it.  None if that
    /// signal never does.
    fn age_max(self, signal: PendingSignal) -> Option<Duration> {
        match (self, signal) {
            (_, PendingSignal::Fatal) => Some(GRACE),
            (CallKind::PageRead, _) => None,
            (CallKind::Read, _) | (_, PendingSignal::Termination) => Some(STALL),
            (_, PendingSignal::Other) => Some(LONG_STALL),
        }
    }
}

/// A request whose operation has not completed.
struct OpenCall {
    pid: u32,
    kind: CallKind,
    began: Instant,
    interrupted: bool,
    /// When the signals of its thread are to be looked up.
    examine_at: Option<Instant>,
    /// When it is to be abandoned.
    deadline: Option<Instant>,
    /// Fails the request.  None once it is abandoned.
    fail: Option<Box<dyn FnOnce(Errno) + Send>>,
}

impl OpenCall {
    fn is_change(&self) -> bool {
        matches!(
            self.kind,
            CallKind::Mutation | CallKind::Create | CallKind::Writeback(_)
        )
    }

    /// Whether the "interrupts" thread has work for this request: looking up the signals of its
    /// thread, or ending it at its deadline.
    fn is_watched(&self) -> bool {
        // The cancellation of a lock wait is repeated until it has taken effect.
        let is_open = self.fail.is_some() || self.kind == CallKind::LockWait;
        is_open && (self.examine_at.is_some() || self.deadline.is_some())
    }
}

#[derive(Default)]
struct CallTable {
    calls: HashMap<u64, OpenCall>,
    /// The changes among them that may still be applied, although a signal has made fused fail
    /// their requests.  Each unlock asks for these.
    abandoned_changes: BTreeSet<u64>,
    /// The thread that examines the requests is awake.
    is_watching: bool,
}

#[derive(Default)]
pub struct Calls {
    table: Mutex<CallTable>,
    wake: Condvar,
}

impl Calls {
    /// The abandoned requests whose changes may still be applied.
    pub(super) fn abandoned_changes(&self) -> Vec<u64> {
        Vec::from_iter(lock(&self.table).abandoned_changes.iter().copied())
    }

    /// All requests that make changes, whether they are abandoned or not.
    pub(super) fn changes(&self) -> Vec<u64> {
        let table = lock(&self.table);
        let calls = table.calls.iter().filter(|(_, call)| call.is_change());
        calls.map(|(id, _)| *id).collect()
    }

    /// Wakes the thread that examines interrupted requests, unless it is awake already.
    fn watch(&self, table: &mut CallTable) {
        if !std::mem::replace(&mut table.is_watching, true) {
            self.wake.notify_one();
        }
    }

    /// Fails the kernel's request `id` now, unless it has been answered.  Its operation goes on,
    /// and abandon.rs cleans up after it.
    fn abandon(&self, id: u64) {
        let mut table = lock(&self.table);
        if table.calls.get(&id).is_some_and(OpenCall::is_change) {
            table.abandoned_changes.insert(id);
        }
        let call = table.calls.get_mut(&id);
        let fail = call.and_then(|call| call.fail.take().zip(Some(call.kind.errno())));
        drop(table);
        if let Some((fail, errno)) = fail {
            fail(errno);
        }
    }
}

/// The reply to a request that a signal can end.
pub struct Tracked<R> {
    id: u64,
    calls: Arc<Calls>,
    reply: Arc<Mutex<Option<R>>>,
}

impl<R> Tracked<R> {
    /// Returns the reply, unless the request has been abandoned.
    pub fn take(self) -> Option<R> {
        lock(&self.reply).take()
    }

    /// Whether the kernel has already been sent an error for this request, as after a signal.
    pub fn is_abandoned(&self) -> bool {
        lock(&self.reply).is_none()
    }
}

impl<R> Drop for Tracked<R> {
    fn drop(&mut self) {
        // The entry owns a callback, which is dropped only after the table is unlocked.
        let mut table = lock(&self.calls.table);
        let call = table.calls.remove(&self.id);
        table.abandoned_changes.remove(&self.id);
        drop(table);
        drop(call);
    }
}

/// Starts the thread that examines interrupted requests every `TICK`, and ends those that are due.
/// It sleeps while there are none.
pub fn start(ops: &Arc<Ops>) {
    let ops = ops.clone();
    spawn("interrupts", move || {
        loop {
            let mut table = lock(&ops.calls.table);
            table.is_watching = table.calls.values().any(OpenCall::is_watched);
            while !table.is_watching {
                table = wait(&ops.calls.wake, table);
            }
            drop(table);
            std::thread::sleep(TICK);
            ops.examine_calls();
            ops.end_calls();
        }
    });
}

impl Ops {
    /// Registers a request so that a signal can end it with an error.  The caller gets `reply` back
    /// from the returned `Tracked`, unless that has happened.
    pub(super) fn track<T: 'static>(
        &self,
        call: Call,
        kind: CallKind,
        reply: Reply<T>,
    ) -> Tracked<Reply<T>> {
        self.track_with(call, kind, reply, |reply, e| reply(Err(e)))
    }

    /// Makes a request interruptible that returns data, and so leaves nothing to clean up.
    pub fn interruptible_data(&self, call: Call, kind: CallKind, reply: DataReply) -> DataReply {
        let tracked = self.track_with(call, kind, reply, |reply, e| reply(Err(e)));
        Box::new(move |result| {
            if let Some(reply) = tracked.take() {
                reply(result);
            }
        })
    }

    /// Like `track`, for any type of reply; `fail` sends an error through it.  The operation and
    /// the signal share the reply, and whichever takes it first answers the kernel.
    fn track_with<R: Send + 'static>(
        &self,
        Call { id, pid }: Call,
        kind: CallKind,
        reply: R,
        fail: fn(R, Errno),
    ) -> Tracked<R> {
        let reply = Arc::new(Mutex::new(Some(reply)));
        let shared = reply.clone();
        let fail = move |e| {
            let reply = lock(&shared).take();
            if let Some(reply) = reply {
                fail(reply, e);
            }
        };
        let can_delay_exit = matches!(kind, CallKind::Close | CallKind::Writeback(_));
        let must_examine = can_delay_exit && self.processes.is_some();
        let began = Instant::now();
        let call = OpenCall {
            pid,
            kind,
            began,
            interrupted: false,
            examine_at: must_examine.then(|| began + GRACE),
            deadline: None,
            fail: Some(Box::new(fail)),
        };
        let calls = self.calls.clone();
        let mut table = lock(&calls.table);
        table.calls.insert(id, call);
        if must_examine {
            calls.watch(&mut table);
        }
        drop(table);
        Tracked { id, calls, reply }
    }

    /// Handles an INTERRUPT of request `id`.  If the request is not tracked yet, fuser calls this
    /// again when the request's handler has returned.
    pub fn interrupt(&self, id: u64) {
        let mut table = lock(&self.calls.table);
        let Some(call) = table.calls.get_mut(&id) else {
            return;
        };
        let is_lock_wait = call.kind == CallKind::LockWait;
        if std::mem::replace(&mut call.interrupted, true) {
            return;
        }
        if is_lock_wait {
            call.deadline = Some(Instant::now() + GRACE);
        } else {
            call.examine_at = Some(call.began + GRACE);
        }
        self.calls.watch(&mut table);
        drop(table);
        if is_lock_wait {
            self.cancel_lock_wait(id);
        }
    }

    /// Fails all waits for a lock with ENOLCK.  The kernel would pass EINTR on as ERESTARTSYS.
    pub fn fail_lock_waits(&self) {
        let mut table = lock(&self.calls.table);
        let waits = table
            .calls
            .iter_mut()
            .filter(|(_, call)| call.kind == CallKind::LockWait);
        let waits: Vec<_> = waits
            .filter_map(|(id, call)| Some((*id, call.fail.take()?)))
            .collect();
        drop(table);
        for (id, fail) in waits {
            self.cancel_lock_wait(id);
            fail(Errno::ENOLCK);
        }
    }

    /// Calls `then` once the changes that are abandoned now have completed or timed out.
    pub(super) fn after_abandoned(&self, then: impl FnOnce(&Ops) + Send + 'static) {
        self.after_calls(self.calls.abandoned_changes(), then);
    }

    /// Calls `then` once the operations of these requests have completed.
    pub(super) fn after_calls(&self, ids: Vec<u64>, then: impl FnOnce(&Ops) + Send + 'static) {
        self.poll_calls(ids, FIRST_PAUSE, Box::new(then));
    }

    /// Calls `then` once none of the requests `ids` is in progress.  Until then it checks again
    /// after `pause`, which doubles up to `TICK`.
    fn poll_calls(&self, mut ids: Vec<u64>, pause: Duration, then: Wake) {
        let table = lock(&self.calls.table);
        ids.retain(|id| table.calls.contains_key(id));
        drop(table);
        if ids.is_empty() {
            return then(self);
        }
        let ticket = Ticket::until(Instant::now() + pause);
        let again = move |ops: &Ops, _| ops.poll_calls(ids, TICK.min(2 * pause), then);
        self.defer_reply(&mut lock(&self.state), ticket, again);
    }

    /// Looks up the pending signal of each request that is due for examination, and sets the
    /// deadline at which that signal ends it.  Without an INTERRUPT, or with `wait yes`, only a fatal
    /// signal counts, so a request without one is examined again later.
    fn examine_calls(&self) {
        let now = Instant::now();
        let mut threads = Vec::new();
        for (id, call) in &mut lock(&self.calls.table).calls {
            if call.examine_at.take_if(|at| *at <= now).is_some() {
                threads.push((*id, call.pid, call.kind));
            }
        }
        for (id, pid, kind) in threads {
            let signal = match kind {
                CallKind::Writeback(ino) => {
                    self.gives_up_writeback(ino).then_some(PendingSignal::Fatal)
                }
                CallKind::Close if self.must_let_exit(pid) => Some(PendingSignal::Fatal),
                _ => self.processes.as_ref().and_then(|p| p.signal(pid)),
            };
            let signal = signal.unwrap_or(PendingSignal::Other);
            let mut table = lock(&self.calls.table);
            let is_fatal = signal == PendingSignal::Fatal;
            let Some(call) = table.calls.get_mut(&id) else {
                continue;
            };
            if (self.mount.wait || !call.interrupted) && !is_fatal {
                call.examine_at = Some(now + GRACE);
            } else {
                call.deadline = call.kind.age_max(signal).map(|age| call.began + age);
            }
        }
    }

    /// Abandons the requests that are due, and repeats the cancellation of lock waits.
    fn end_calls(&self) {
        let table = lock(&self.calls.table);
        let calls = table.calls.iter().filter(|(_, call)| call.is_watched());
        let calls: Vec<_> = calls.map(|(id, c)| (*id, c.kind, c.deadline)).collect();
        drop(table);
        for (id, kind, deadline) in calls {
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                self.calls.abandon(id);
            }
            if kind == CallKind::LockWait {
                self.cancel_lock_wait(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_as_abandoned_until_it_ends() {
        let calls = Arc::<Calls>::default();
        let track = |id, kind| {
            let call = OpenCall {
                pid: 1,
                kind,
                began: Instant::now(),
                interrupted: false,
                examine_at: None,
                deadline: None,
                fail: Some(Box::new(drop)),
            };
            lock(&calls.table).calls.insert(id, call);
            let calls = calls.clone();
            let reply = Arc::new(Mutex::new(Some(())));
            Tracked { id, calls, reply }
        };
        let change = track(1, CallKind::Mutation);
        let _others = [track(2, CallKind::LockWait), track(3, CallKind::Mutation)];
        for id in [1, 2, 4] {
            calls.abandon(id);
        }
        assert_eq!(calls.abandoned_changes(), [1]);
        drop(change);
        assert!(calls.abandoned_changes().is_empty());
    }
}
