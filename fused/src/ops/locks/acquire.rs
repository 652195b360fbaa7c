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

//! Cluster-wide file locks: requests.  unlock.rs releases them.
//!
//! A flock(2) lock is a lock on `LockRange::FLOCK`, which no fcntl(2) lock can overlap.  Its owner
//! is the handle, since the kernel gives open file description locks the same owner ID.
//!
//! A mount does not keep a released lock for reuse.  If its node then failed, the leader could not
//! know that the lock was free, and would have to refuse it until the lock lease had expired.

use super::owners::Serial;
use super::sqlite::{IN_USE, Need, PENDING, Step};
use crate::ops::errno::errno;
use crate::ops::interrupt::{Call, CallKind, Tracked};
use crate::ops::request::unexpected_response;
use crate::ops::{Caller, Completion, Ops, Reply, Response, State, Ticket};
use crate::util::lock;
use common::fs::{Cred, Fh, FsError, InodeNo, ReqId};
use common::lock::{LockInfo, LockKind, LockRange};
use common::msg::{FsOp, FsRep, FusedToRaftd};
use nix::errno::Errno;
use std::time::{Duration, Instant};

/// The timeout of a blocking lock request.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86400);
/// How often a wait for a lock on an SQLite index checks whether a signal has ended it.
const INDEX_POLL: Duration = Duration::from_millis(100);

/// The arguments of GETLK and SETLK.
#[derive(Clone, Copy)]
pub struct LockIn {
    pub ino: InodeNo,
    pub fh: Fh,
    pub owner: u64,
    pub pid: u32,
    pub range: LockRange,
    pub kind: LockKind,
}

/// A blocking lock request that raftd has not answered.
pub struct LockWaiter {
    pub(super) request: ReqId,
    ino: InodeNo,
    /// When it was sent or, if that is later, when the lease ended.
    pub(super) began: Instant,
    interrupted: bool,
}

/// A SETLK or SETLKW, which may take several requests to raftd.
struct LockCall {
    id: u64,
    caller: Caller,
    lock_in: LockIn,
    wait: bool,
    /// It asks to make a flock(2) lock exclusive, and has not given up the shared lock yet.
    is_upgrade: bool,
    serial: Serial,
    /// The guard of an SQLite database under which it has been admitted.
    guard: Option<Need>,
    reply: Tracked<Reply<()>>,
}

impl Ops {
    /// Whether locks are cluster-wide, so that Linux must send lock requests.
    pub fn shares_locks(&self) -> bool {
        !self.mount.local_lock
    }

    /// Handles the SETLK with the kernel's ID `id`, or SETLKW if `wait` is set.
    pub fn lock(&self, id: u64, caller: Caller, lock_in: LockIn, wait: bool, reply: Reply<()>) {
        let LockIn { ino, fh, owner, .. } = lock_in;
        let mut state = lock(&self.state);
        if state.handles.has_lost_lock(fh) {
            drop(state);
            return reply(Err(Errno::EIO));
        }
        let is_upgrade = (lock_in.range, lock_in.kind) == (LockRange::FLOCK, LockKind::Exclusive)
            && state.locks.owners.holds(ino, owner, LockRange::FLOCK);
        // Register the owner before sending, so that any close from now on unlocks.
        let serial = state.locks.owners.begin_request(ino, owner, fh);
        drop(state);
        let kind = if wait {
            CallKind::LockWait
        } else {
            CallKind::Read
        };
        let pid = caller.pid;
        let call = LockCall {
            id,
            caller,
            lock_in,
            wait,
            is_upgrade,
            serial,
            guard: None,
            reply: self.track(Call { id, pid }, kind, reply),
        };
        self.prepare_lock(call);
    }

    /// Takes a lock request through the steps that precede raftd.  It waits for the lock lease and
    /// for the guard of an SQLite database (sqlite/) if it needs them, and starts over after each
    /// wait.  A transaction's lock on an SQLite index is granted here; all others go on to
    /// `send_lock`.
    fn prepare_lock(&self, mut call: LockCall) {
        let lock_in @ LockIn { ino, fh, owner, .. } = call.lock_in;
        let mut state = lock(&self.state);
        let need = state.needed_guard(&lock_in);
        let is_guard_in_doubt = need.is_some_and(|need| state.is_lock_in_doubt(need.wal, None));
        if is_guard_in_doubt || state.is_lock_in_doubt(ino, Some(fh)) {
            return self.after_lease(state, move |ops, renewed| {
                let is_lost = lock(&ops.state).handles.has_lost_lock(fh);
                if renewed.is_ok() && !is_lost {
                    ops.prepare_lock(call)
                } else {
                    ops.end_lock(call, Err(Errno::EIO))
                }
            });
        }
        if state.handles.has_lost_lock(fh) || state.would_join_failed_index(&lock_in) {
            drop(state);
            return self.end_lock(call, Err(Errno::EIO));
        }
        let is_local = state.is_index_lock(ino, lock_in.range);
        let is_blocked = is_local && state.index_conflict(&lock_in).is_some();
        let is_outdated = need.is_some_and(|need| state.is_outdated_rebuild(&lock_in, need.wal));
        if is_outdated || is_blocked && (!call.wait || call.reply.is_abandoned()) {
            drop(state);
            return self.end_lock(call, Err(Errno::EAGAIN));
        }
        let admitted = match need {
            _ if is_blocked => Err(Step::Wait(Some(Instant::now() + INDEX_POLL))),
            Some(need) => state.admit(&lock_in, need),
            None => Ok(()),
        };
        if let (Some(need), Err(step)) = (need, admitted) {
            let again = move |ops: &Ops, result: Result<(), Errno>| match result {
                Ok(()) => ops.prepare_lock(call),
                Err(_) => ops
                    .refuse_without_guard(&lock_in, need, move |ops, _| ops.end_lock(call, result)),
            };
            return self.seek_guard(state, need, step, Box::new(again));
        }
        call.guard = need;
        if is_local {
            state.lock_index(&lock_in);
            drop(state);
            return self.end_lock(call, Ok(()));
        }
        let is_downgrade = lock_in.kind == LockKind::Shared
            && state.locks.owners.has_write_lock(ino, owner, lock_in.range);
        drop(state);
        // An earlier unlock by the same owner must not release this lock.
        let serial = call.serial;
        let send = if is_downgrade {
            Ops::downgrade
        } else {
            Ops::send_lock
        };
        self.after_unlocks(
            ino,
            Some(owner),
            serial,
            Box::new(move |ops| send(ops, call)),
        );
    }

    /// Turns a write lock into a read lock.  Like an unlock, that follows the changes that were
    /// made under the lock, and fails if one is lost.  It is then left a write lock.
    fn downgrade(&self, call: LockCall) {
        let LockIn { ino, fh, .. } = call.lock_in;
        let send = move |ops: &Ops, stored: Result<(), Errno>| {
            // After a signal, the program still relies on its write lock, and hears of no error.
            if call.reply.is_abandoned() {
                return ops.end_lock(call, Err(Errno::EINTR));
            }
            let lost = lock(&ops.state).handles.take_unlock_error(fh);
            match lost.map_or(stored, |e| Err(errno(e))) {
                Ok(()) => ops.send_lock(call),
                Err(e) => ops.end_lock(call, Err(e)),
            }
        };
        let id = self.defer_reply(&mut lock(&self.state), Ticket::until(self.deadline()), send);
        let wait = move |ops: &Ops| ops.after_writes(ino, move |ops| ops.resume_reply(id));
        self.store_mapped_changes(ino, 0, Box::new(wait));
    }

    /// Sends the lock request to raftd.  A blocking one has no timeout, and is recorded so that a
    /// signal can cancel it.  The first attempt of a flock(2) upgrade never blocks
    /// (`upgrade_by_unlock`).
    fn send_lock(&self, call: LockCall) {
        let LockIn { ino, owner, .. } = call.lock_in;
        let cred = call.caller.cred;
        let call_id = call.id;
        let wait = call.wait && !call.is_upgrade;
        let op = FsOp::Lock {
            ino,
            owner,
            pid: call.lock_in.pid,
            range: call.lock_in.range,
            kind: call.lock_in.kind,
            wait,
            dir: lock(&self.state).names.directory_of(ino),
        };
        let deadline = if wait {
            Instant::now() + NO_TIMEOUT
        } else {
            self.deadline()
        };
        let then = Completion::Callback(Box::new(|ops, response| ops.finish_lock(call, response)));
        let mut state = lock(&self.state);
        let id = self.register(&mut state, deadline, &op, then);
        if wait {
            let waiter = LockWaiter {
                request: id,
                ino,
                began: Instant::now(),
                interrupted: false,
            };
            state.locks.waiters.insert(call_id, waiter);
        }
        drop(state);
        self.control.send(&FusedToRaftd::Req { id, cred, op });
    }

    /// Handles raftd's response to a lock request.  Success is reported only once the kernel's
    /// caches show the previous holder's writes.
    fn finish_lock(&self, call: LockCall, response: Response<'_>) {
        let LockIn { ino, fh, owner, .. } = call.lock_in;
        let pid = call.caller.pid;
        let is_granted = response.result.is_ok();
        let holder = is_granted.then(|| self.find_holder(call.lock_in.pid));
        if let Some(holder) = holder {
            self.note_first_lock(fh, call.caller, holder);
        }
        let mut state = lock(&self.state);
        let waiter = state.locks.waiters.remove(&call.id);
        if let Some(holder) = holder {
            state.locks.owners.note_grant(ino, owner, fh);
            self.add_holder(&mut state, ino, owner, holder);
            state.locks.owners.add_range(ino, owner, call.lock_in.range);
            state
                .locks
                .owners
                .set_kind(ino, owner, call.lock_in.range, call.lock_in.kind);
            if call.guard.is_some() && call.lock_in.range.is_within(&LockRange::SQLITE_DATABASE) {
                state.locks.owners.add_range(ino, owner, PENDING);
            }
        }
        drop(state);
        match response.result {
            Ok(_) => {}
            Err(FsError::WouldBlock) if call.is_upgrade => return self.upgrade_by_unlock(call),
            Err(_) if waiter.is_some_and(|waiter| waiter.interrupted) => {
                return self.end_lock(call, Err(Errno::EINTR));
            }
            Err(e) if self.must_repeat_lock(&lock(&self.state), e) => {
                return self.repeat_lock(call);
            }
            Err(e) => return self.end_lock(call, Err(errno(e))),
        }
        // This node has applied all that the previous holder wrote, to any file.  The kernel must
        // drop what it cached before that, and learn the size of this file.
        let mut ticket = response.ticket;
        ticket.deadline = self.deadline();
        self.after_all_invalidated(ticket, move |ops, done| match done {
            Ok(()) => ops.sync_size(pid, ino, ticket, |ops, done| ops.end_grant(call, done)),
            Err(e) => ops.end_lock(call, Err(e)),
        });
    }

    /// Replies to a lock request that raftd has granted.  With `wait yes`, the grant may date from
    /// before an outage.  So without a lease the reply waits for the next one, which shows that no
    /// rival has taken the lock since.
    fn end_grant(&self, call: LockCall, result: Result<(), Errno>) {
        let state = lock(&self.state);
        if self.mount.wait && result.is_ok() && !state.locks.has_lease() {
            return self.after_lease(state, |ops, renewed| ops.end_lock(call, renewed));
        }
        drop(state);
        self.end_lock(call, result);
    }

    /// Begins `call` again once there is a lease.
    fn repeat_lock(&self, mut call: LockCall) {
        call.guard.take().inspect(|need| self.end_admission(*need));
        self.after_lease(lock(&self.state), move |ops, renewed| {
            // After a signal, its owner may have made a newer request, which it must not replace.
            if renewed.is_ok() && !call.reply.is_abandoned() {
                ops.prepare_lock(call);
            } else {
                ops.end_lock(call, Err(Errno::EIO));
            }
        });
    }

    /// Continues a flock(2) upgrade that has met a conflict.  Like Linux, it gives up the shared
    /// lock first, so that two holders who both upgrade do not deadlock.
    fn upgrade_by_unlock(&self, mut call: LockCall) {
        let LockIn { ino, owner, .. } = call.lock_in;
        call.is_upgrade = false;
        let state = lock(&self.state);
        if call.reply.is_abandoned() {
            drop(state);
            self.end_lock(call, Err(Errno::EINTR));
        } else if state.locks.owners.is_sole_request(ino, owner, call.serial) {
            self.unlock_owner(state, ino, owner, |ops, _| ops.send_lock(call));
        } else {
            // The unlock could release what another thread has just been granted.
            drop(state);
            self.send_lock(call);
        }
    }

    /// Replies to a lock call.  A grant that cannot be reported is undone, unless the owner has
    /// other locks on the file, which the grant may have replaced.
    fn end_lock(&self, call: LockCall, result: Result<(), Errno>) {
        let LockIn { ino, owner, .. } = call.lock_in;
        let reply = call.reply.take();
        let mut state = lock(&self.state);
        let result = if state.handles.has_lost_lock(call.lock_in.fh) {
            Err(Errno::EIO)
        } else {
            result
        };
        let is_reported = reply.is_some() && result.is_ok();
        if state.locks.owners.end_request(ino, owner, is_reported) {
            self.unlock_owner(state, ino, owner, |_, _| ());
        } else {
            drop(state);
        }
        if let Some(reply) = reply {
            reply(result);
        }
        call.guard.inspect(|need| self.end_admission(*need));
    }

    /// Asks raftd to cancel the wait of the SETLKW `call`.  That has no effect until the request is
    /// queued in the log, so that a lock that is free is granted in spite of a signal.
    pub(in crate::ops) fn cancel_lock_wait(&self, call: u64) {
        let mut state = lock(&self.state);
        let Some(waiter) = state.locks.waiters.get_mut(&call) else {
            return;
        };
        let id = waiter.request;
        let ino = waiter.ino;
        if !std::mem::replace(&mut waiter.interrupted, true) {
            // Give the request a deadline: without a quorum the cancellation cannot complete.
            self.set_deadline(&mut state, id, self.deadline());
        }
        drop(state);
        self.control.send(&FusedToRaftd::CancelLock { id, ino });
    }

    /// Fails the waits for a lock that have lasted for `limit`.
    pub(super) fn limit_lock_waits(&self, state: &mut State, limit: Duration) {
        let waiters = state.locks.waiters.values();
        let due = waiters.filter(|waiter| waiter.began.elapsed() >= limit);
        for id in Vec::from_iter(due.map(|waiter| waiter.request)) {
            self.set_deadline(state, id, Instant::now());
        }
    }

    /// Handles GETLK: replies with the lowest lock that conflicts with `lock_in`, if there is one.
    /// The mount itself answers some of SQLite's probes; raftd answers all others.
    pub fn test_lock(&self, cred: Cred, lock_in: LockIn, reply: Reply<Option<LockInfo>>) {
        let op = FsOp::TestLock {
            ino: lock_in.ino,
            owner: lock_in.owner,
            range: lock_in.range,
            kind: lock_in.kind,
        };
        let state = lock(&self.state);
        // raftd does not know the locks that the mount grants itself.
        let local = state.index_conflict(&lock_in);
        let answer = if state.is_index_lock(lock_in.ino, lock_in.range) {
            Some(Ok(local))
        } else if state.would_join_failed_index(&lock_in) {
            Some(Err(Errno::EIO))
        } else {
            state.must_hide_connections(&lock_in).then_some(Ok(None))
        };
        let need = state
            .needed_guard(&lock_in)
            .filter(|_| lock_in.range == IN_USE);
        // The guard ends the locks of a dead writer first, so that SQLite empties the stored index.
        if let (None, Some(need)) = (answer, need.filter(|it| !state.uses_log(it.wal))) {
            let range = IN_USE;
            let kind = LockKind::Exclusive;
            let pid = 0;
            let refusal = Ok(Some(LockInfo { range, kind, pid }));
            let again = move |ops: &Ops, result| match result {
                Ok(()) => ops.test_lock(cred, lock_in, reply),
                Err(_) => ops.refuse_without_guard(&lock_in, need, move |_, _| reply(refusal)),
            };
            return self.seek_guard(state, need, Step::Change, Box::new(again));
        }
        drop(state);
        if let Some(answer) = answer {
            return reply(answer);
        }
        self.request(cred, op, move |_, response| match response.result {
            Ok(FsRep::Lock(found)) => reply(Ok(found
                .into_iter()
                .chain(local)
                .min_by_key(|it| it.range.start))),
            Ok(_) => unexpected_response(),
            Err(e) => reply(Err(errno(e))),
        });
    }

    /// Handles a lock granted after its request timed out: unlocks it, unless a close will.
    pub(in crate::ops) fn on_late_lock(&self, ino: InodeNo, owner: u64) {
        let mut state = lock(&self.state);
        if !state.locks.owners.adopt(ino, owner) {
            self.unlock_owner(state, ino, owner, |_, _| ());
        }
    }
}
