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

//! Releases file locks: on request, and when their file is closed.
//!
//! The kernel does not unlock at close.  It names the owner of fcntl(2) locks in FLUSH; flock(2)
//! and open file description locks end with RELEASE.  close(2) does not wait for RELEASE, and a
//! FLUSH does not say whether one will follow.  So before raftd reports a conflict with a lock, it
//! asks the holder's fused to finish the closes in progress (`AwaitUnlocks`).

use super::owners::{Serial, UnlockStage};
use crate::ops::errno::errno;
use crate::ops::inflight::InflightRequest;
use crate::ops::interrupt::{Call, CallKind, Tracked};
use crate::ops::join::Join;
use crate::ops::{
    Completion, FilePos, Locked, OnResponse, Ops, Reply, Response, State, Ticket, Wake,
};
use crate::util::lock;
use common::fs::{Cred, Fh, FsError, InodeNo};
use common::lock::{EXEC_OWNER, LockRange};
use common::msg::{FsOp, FsRep, FusedToRaftd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a RELEASE that the kernel has queued may take to arrive.  A FLUSH without one in this
/// time has closed one of several descriptors.
pub(super) const RELEASE_DELAY_MAX: Duration = Duration::from_millis(200);

/// An unlock that is recorded as in flight, but not sent yet.
struct Unlock {
    ino: InodeNo,
    owner: u64,
    range: LockRange,
    serial: Serial,
    /// False at a RELEASE, for which no program waits.
    awaited: bool,
}

impl Unlock {
    /// Records an unlock as in progress.  From now on the owner no longer counts as holding
    /// `range`.
    fn begin(state: &mut Locked, ino: InodeNo, owner: u64, range: LockRange) -> Unlock {
        let serial = state.locks.owners.begin_unlock(ino, owner);
        state.locks.owners.remove_range(ino, owner, range);
        Unlock {
            ino,
            owner,
            range,
            serial,
            awaited: true,
        }
    }

    /// Like `begin`, for all locks of the owner, which is then forgotten.
    fn begin_all(state: &mut Locked, ino: InodeNo, owner: u64) -> Unlock {
        let unlock = Unlock::begin(state, ino, owner, LockRange::ALL);
        state.locks.owners.take(ino, owner);
        unlock
    }
}

impl State {
    /// Whether a RELEASE that ends a lock on `ino` may be on its way.  The end of a program sends
    /// no FLUSH before it.
    fn expects_release(&self, ino: InodeNo) -> bool {
        self.locks.owners.is_closing(ino) || self.locks.owners.has(ino, EXEC_OWNER)
    }

    /// Whether `ino` has pending mutations, all of which are writes on the control channel.
    fn has_only_control_writes(&mut self, ino: InodeNo) -> bool {
        let active = self.inodes.if_active(ino);
        let counts = active.map(|active| (active.control_writes as usize, active.pending.count()));
        let are_all = counts.is_some_and(|(writes, all)| writes > 0 && writes == all);
        are_all && !self.takeover.is_outage() && !self.inflight.has_any_late()
    }
}

impl Ops {
    /// Handles a SETLK that unlocks `range` through the handle at `at`.
    pub fn unlock(
        self: &Arc<Self>,
        call: Call,
        at: FilePos,
        owner: u64,
        range: LockRange,
        reply: Reply<()>,
    ) {
        let FilePos { ino, fh, .. } = at;
        self.end_size_check(call.pid, ino);
        let tracked = self.track(call, CallKind::Repeatable, reply);
        let mut state = lock(&self.state);
        state.unlock_index(ino, owner, range);
        let is_index_lock = state.is_index_lock(ino, range);
        let owners = &state.locks.owners;
        let is_held = owners.has(ino, owner) && !is_index_lock;
        // A range that is not locked may have had a write lock that is lost, or whose release a
        // signal has ended, so that this call is its repetition.
        let is_read_lock =
            owners.holds(ino, owner, range) && !owners.has_write_lock(ino, owner, range);
        let covers_writes = !is_index_lock && !is_read_lock;
        let unlock = is_held.then(|| Unlock::begin(&mut state, ino, owner, range));
        drop(state);
        if covers_writes {
            return self.unlock_after_writes((ino, fh), unlock, tracked);
        }
        let reply = move |result| tracked.take().map_or((), |reply| reply(result));
        self.send_requested_unlock(ino, unlock, Box::new(reply));
    }

    /// Releases a write lock after the changes that were made under it, including those of mappings,
    /// and fails the call if one of them is lost.  At the timeout it fails too, but the unlock stays
    /// queued.  A close needs none of this: the kernel writes the pages back first, and FLUSH reports
    /// the error.
    fn unlock_after_writes(
        self: &Arc<Self>,
        (ino, fh): (InodeNo, Fh),
        unlock: Option<Unlock>,
        tracked: Tracked<Reply<()>>,
    ) {
        let finish = self.with_deadline(move |ops, response| {
            if let Some(reply) = tracked.take() {
                let lost = lock(&ops.state).handles.take_unlock_error(fh);
                reply(lost.map_or(response.result.map(drop), Err).map_err(errno));
            }
        });
        let ops = self.clone();
        let both = Join::new(Box::new(move |result| {
            let result = result.map(|()| FsRep::Done).or(Err(FsError::Io));
            finish(
                &ops,
                Response::local(Ticket::until(Instant::now()), 0, result),
            );
        }));
        let send = move |ops: &Ops| {
            // The unlock may be sent right behind the writes, and be answered before them.
            let written = both.add();
            ops.after_requested(ino, move |_| written(Ok(())));
            ops.send_requested_unlock(ino, unlock, both.add());
        };
        self.store_mapped_changes(ino, 0, Box::new(send));
    }

    /// Sends the unlock that a SETLK has asked for; None if raftd has no such lock.
    fn send_requested_unlock(&self, ino: InodeNo, unlock: Option<Unlock>, reply: Reply<()>) {
        let Some(unlock) = unlock else {
            reply(Ok(()));
            return self.note_unlock(ino);
        };
        let Unlock { owner, range, .. } = unlock;
        self.send_unlock(unlock, move |ops, response| {
            let whole = range.start == 0 && range.end >= LockRange::WHOLE.end;
            if whole && response.result.is_ok() {
                lock(&ops.state).locks.owners.take(ino, owner);
            }
            reply(response.result.map(drop).map_err(errno));
        });
    }

    /// Releases all of an owner's locks on `ino`, then calls `then`.
    pub(in crate::ops) fn unlock_owner(
        &self,
        mut state: Locked,
        ino: InodeNo,
        owner: u64,
        then: impl OnResponse,
    ) {
        let unlock = Unlock::begin_all(&mut state, ino, owner);
        drop(state);
        self.send_unlock(unlock, then);
    }

    pub(super) fn unlock_range(
        &self,
        mut state: Locked,
        ino: InodeNo,
        owner: u64,
        range: LockRange,
        then: impl OnResponse,
    ) {
        let unlock = Unlock::begin(&mut state, ino, owner, range);
        drop(state);
        self.send_unlock(unlock, then);
    }

    /// Releases the locks that end with the RELEASE of `fh`.
    pub(in crate::ops) fn unlock_handle(&self, mut state: Locked, ino: InodeNo, fh: Fh) {
        state.locks.fences.release(fh);
        if !state.locks.owners.has_handle(fh) {
            return self.review_turn(state, ino);
        }
        state.extend_guard(ino);
        let mut unlocks = Vec::new();
        for owner in state.locks.owners.note_release(ino, fh) {
            if !state.keep_idle(ino, owner) {
                unlocks.push(Unlock::begin_all(&mut state, ino, owner));
            }
        }
        state.release_index(ino);
        let waiters = if state.expects_release(ino) {
            None
        } else {
            state.locks.release_waiters.remove(&ino)
        };
        drop(state);
        for mut unlock in unlocks {
            unlock.awaited = false;
            self.after_writebacks(ino, Box::new(|ops| ops.send_unlock(unlock, |_, _| ())));
        }
        self.resume_replies(waiters.unwrap_or_default());
    }

    /// Unlocks after the inode's pending mutations, so that the next holder sees them.  If all are
    /// writes on the control channel, the unlock is sent at once and raftd keeps the order.  It also
    /// waits for the changes to any file whose callers have given up.
    fn send_unlock(&self, unlock: Unlock, then: impl OnResponse) {
        let Unlock {
            ino,
            owner,
            range,
            serial,
            awaited,
        } = unlock;
        let then = self.limit_wait_for_late(then);
        let then = move |ops: &Ops, response: Response<'_>| {
            let waiters = lock(&ops.state).locks.owners.end_unlock(ino, serial);
            then(ops, response);
            waiters.into_iter().for_each(|wake| wake(ops));
            ops.note_unlock(ino);
        };
        let send = move |ops: &Ops, stage| {
            lock(&ops.state)
                .locks
                .owners
                .set_unlock_stage(ino, serial, stage);
            let op = FsOp::Unlock {
                ino,
                owner,
                range,
                awaited,
            };
            ops.request(Cred::default(), op, then);
        };
        let mut state = lock(&self.state);
        // A `Claim::Unlocking` ends with the owner's first unlock, so there must be no other.
        let may_follow =
            state.has_only_control_writes(ino) && state.locks.owners.count_unlocks(ino, owner) == 1;
        drop(state);
        if may_follow && self.calls.abandoned_changes().is_empty() {
            send(self, UnlockStage::BehindWrites);
        } else {
            self.after_abandoned(move |ops| {
                ops.after_writes(ino, move |ops| send(ops, UnlockStage::Sent))
            });
        }
    }

    /// Wraps the callback of an unlock.  An unlock waits, without a deadline, for raftd's responses
    /// to mutations that have timed out.  So if there are any, `then` gets a deadline of its own,
    /// at which it is called with a timeout while the unlock stays queued.
    fn limit_wait_for_late(&self, then: impl OnResponse) -> Box<dyn OnResponse> {
        if lock(&self.state).inflight.has_any_late() {
            self.with_deadline(then)
        } else {
            Box::new(then)
        }
    }

    /// Wraps `then` so that it is called with a timeout if no response comes within the mount's.
    fn with_deadline(&self, then: impl OnResponse) -> Box<dyn OnResponse> {
        let mut state = lock(&self.state);
        let deadline = self.deadline();
        let id = state.inflight.insert(InflightRequest {
            deadline,
            completion: Completion::Callback(Box::new(then)),
            op: None,
        });
        self.arm_timer(&mut state, deadline);
        Box::new(move |ops, response| {
            let request = lock(&ops.state).inflight.remove(id);
            if let Some(request) = request {
                ops.complete(request.completion, response);
            }
        })
    }

    /// Calls `then` once the unlocks of `ino` up to `last` are done: those of `owner`, or all.
    pub(super) fn after_unlocks(&self, ino: InodeNo, owner: Option<u64>, last: Serial, then: Wake) {
        let mut state = lock(&self.state);
        let Some(waiters) = state.locks.owners.unlock_waiters(ino, owner, last) else {
            drop(state);
            return then(self);
        };
        waiters.push(Box::new(move |ops| {
            ops.after_unlocks(ino, owner, last, then)
        }));
    }

    /// Handles `AwaitUnlocks`: answers once the locks on `ino` that have been closed are released.
    pub(in crate::ops) fn await_unlocks(&self, ino: InodeNo, number: u64) {
        let answer = move |ops: &Ops| {
            ops.release_idle(ino);
            let last = lock(&ops.state).locks.owners.next_serial();
            let send = move |ops: &Ops| ops.control.send(&FusedToRaftd::Unlocked { number });
            ops.after_unlocks(ino, None, last, Box::new(send));
        };
        let mut state = lock(&self.state);
        if !state.expects_release(ino) {
            drop(state);
            return answer(self);
        }
        let last = state.locks.owners.next_serial();
        let ticket = Ticket::until(Instant::now() + RELEASE_DELAY_MAX);
        let id = self.defer_reply(&mut state, ticket, move |ops, released| {
            if released.is_err() {
                ops.end_release_wait(ino, last);
            }
            answer(ops);
        });
        state.locks.release_waiters.entry(ino).or_default().push(id);
    }

    /// Handles the timeout of a wait for RELEASE: the closes up to `last` have caused none.
    fn end_release_wait(&self, ino: InodeNo, last: Serial) {
        let mut state = lock(&self.state);
        state.locks.owners.stop_expecting_release(ino, last);
        let mut waiters = state.locks.release_waiters.remove(&ino).unwrap_or_default();
        waiters.retain(|id| state.inflight.get(*id).is_some());
        if !waiters.is_empty() {
            state.locks.release_waiters.insert(ino, waiters);
        }
    }

    /// Calls `then` once the inode's current mutations have completed, and raftd has responded to all
    /// that have timed out.  Those may still be on their way, and must not land after a change of
    /// the next lock holder.
    pub(super) fn after_writes(&self, ino: InodeNo, then: impl FnOnce(&Ops) + Send + 'static) {
        let after_late = move |ops: &Ops| {
            let state = lock(&ops.state);
            let late = state.inflight.late_mutations();
            ops.after_responses(state, late, Box::new(then));
        };
        self.after_pending(ino, None, Box::new(after_late));
    }
}
