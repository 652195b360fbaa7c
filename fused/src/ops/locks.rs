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

//! Cluster-wide file locks.  raftd has the lock table.  fused records only which owners have
//! requested locks, so that other closes need no unlock, and through which handles, so that those
//! can fail if a lock is lost.
//!
//! The kernel does not unlock at close.  It names the owner of fcntl(2) locks in FLUSH; flock(2)
//! and open file description locks end with RELEASE.

use super::errno::errno;
use super::interrupt::LockWaiter;
use super::request::unexpected_response;
use super::{Caller, Completion, OnResponse, Ops, Reply, Response, Wake};
use crate::util::lock;
use common::fs::{Cred, Fh, InodeNo};
use common::lock::{LockInfo, LockKind, LockRange};
use common::msg::{FsOp, FsRep, FusedToRaftd};
use nix::errno::Errno;
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

/// The timeout of a blocking lock request.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86400);

const ALL: LockRange = LockRange {
    start: 0,
    end: u64::MAX,
};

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

/// What is known about one owner's locks on one inode.
#[derive(Default)]
struct OwnerLocks {
    handles: BTreeSet<Fh>,
    /// A lock was granted and may still be held.
    may_hold: bool,
    /// The number of lock requests in flight.
    inflight: u32,
}

/// The owners that hold or have requested locks, by inode and owner ID.
#[derive(Default)]
pub struct LockOwners {
    table: HashMap<(InodeNo, u64), OwnerLocks>,
    /// The owners that have used each handle.
    handles: HashMap<Fh, BTreeSet<u64>>,
}

impl LockOwners {
    /// Records a lock request in flight, so that a close of `fh` knows to unlock for `owner`.
    fn begin_request(&mut self, ino: InodeNo, owner: u64, fh: Fh) {
        let owned = self.table.entry((ino, owner)).or_default();
        owned.inflight += 1;
        owned.handles.insert(fh);
        self.handles.entry(fh).or_default().insert(owner);
    }

    /// Records whether a request was granted.  An owner with no lock and no request is removed.
    fn end_request(&mut self, ino: InodeNo, owner: u64, fh: Fh, held: bool) {
        if held {
            // Register again, since a close of another handle may have removed the owner meanwhile.
            // That counts a second request, so two are subtracted below.
            self.begin_request(ino, owner, fh);
        }
        if let Some(owned) = self.table.get_mut(&(ino, owner)) {
            owned.inflight = owned.inflight.saturating_sub(1 + u32::from(held));
            owned.may_hold |= held;
            if owned.inflight == 0 && !owned.may_hold {
                self.take(ino, owner);
            }
        }
    }

    /// Makes close release a lock granted after its timeout.  False if the owner has no entry.
    fn adopt(&mut self, ino: InodeNo, owner: u64) -> bool {
        let owned = self.table.get_mut(&(ino, owner));
        owned.map(|owned| owned.may_hold = true).is_some()
    }

    pub(super) fn has(&self, ino: InodeNo, owner: u64) -> bool {
        self.table.contains_key(&(ino, owner))
    }

    /// Removes the owner's entry for `ino`, and returns the handles that it used.
    fn take(&mut self, ino: InodeNo, owner: u64) -> BTreeSet<Fh> {
        let owned = self.table.remove(&(ino, owner)).unwrap_or_default();
        for fh in &owned.handles {
            if let Some(owners) = self.handles.get_mut(fh) {
                owners.remove(&owner);
                if owners.is_empty() {
                    self.handles.remove(fh);
                }
            }
        }
        owned.handles
    }

    /// Records that the owner has unlocked the whole file.  Requests in flight keep its entry.
    fn unlocked(&mut self, ino: InodeNo, owner: u64) {
        let owned = self.table.get_mut(&(ino, owner));
        match owned {
            Some(owned) if owned.inflight > 0 => owned.may_hold = false,
            _ => drop(self.take(ino, owner)),
        }
    }

    /// Records that `fh` is closed.  Returns the owners with no handle left, to be unlocked.
    pub(super) fn closed(&mut self, ino: InodeNo, fh: Fh) -> Vec<u64> {
        let owners = self.handles.remove(&fh).unwrap_or_default();
        let mut released = Vec::new();
        for owner in owners {
            if let Some(owned) = self.table.get_mut(&(ino, owner)) {
                owned.handles.remove(&fh);
                if owned.handles.is_empty() {
                    self.table.remove(&(ino, owner));
                    released.push(owner);
                }
            }
        }
        released
    }
}

impl Ops {
    /// Whether locks are cluster-wide, so that the kernel must send lock requests.
    pub fn shares_locks(&self) -> bool {
        !self.mount.local_lock
    }

    /// Handles SETLK, or SETLKW if `wait` is set.
    pub fn lock(&self, caller: Caller, lock_in: LockIn, wait: bool, reply: Reply<()>) {
        let LockIn { ino, fh, owner, .. } = lock_in;
        let mut state = lock(&self.state);
        if state.handles.has_lost_lock(fh) {
            drop(state);
            return reply(Err(Errno::EIO));
        }
        let op = FsOp::Lock {
            ino,
            owner,
            pid: lock_in.pid,
            range: lock_in.range,
            kind: lock_in.kind,
            wait,
        };
        let deadline = match wait {
            true => Instant::now() + NO_TIMEOUT,
            false => self.deadline(),
        };
        // Register the owner before sending, so that any close from now on unlocks.
        state.lock_owners.begin_request(ino, owner, fh);
        let then = Completion::Callback(Box::new(move |ops, response| {
            ops.finish_lock(caller.pid, lock_in, response, reply);
        }));
        let id = self.register(&mut state, deadline, &op, then);
        if wait {
            let waiter = LockWaiter {
                thread: caller.pid,
                ino,
                interrupted: false,
            };
            state.lock_waiters.insert(id, waiter);
            self.lock_wait_began.notify_one();
        }
        drop(state);
        let cred = caller.cred;
        self.control.send(&FusedToRaftd::Req { id, cred, op });
    }

    /// Handles raftd's response to a lock request.  Success is reported only once the kernel's
    /// caches show the previous holder's writes; if that fails, the lock is released again.
    fn finish_lock(&self, pid: u32, lock_in: LockIn, response: Response<'_>, reply: Reply<()>) {
        let LockIn { ino, fh, owner, .. } = lock_in;
        let held = response.result.is_ok();
        let mut state = lock(&self.state);
        state.lock_owners.end_request(ino, owner, fh, held);
        let waiter = state.lock_waiters.remove(&response.slot.id);
        drop(state);
        match response.result {
            Ok(_) => {}
            Err(_) if waiter.is_some_and(|w| w.interrupted) => return reply(Err(Errno::EINTR)),
            Err(e) => return reply(Err(errno(e))),
        }
        let then = move |ops: &Ops, done: Result<(), Errno>| {
            if done.is_err() {
                ops.send_unlock(ino, owner, lock_in.range, |_, _| ());
            }
            reply(done);
        };
        // This node has applied all that the previous holder wrote, to any file.  The kernel must
        // drop what it cached before that, and learn the size of this file.
        let mut slot = response.slot;
        slot.deadline = self.deadline();
        self.after_all_invalidated(slot, move |ops, done| match done {
            Ok(()) => ops.sync_size(pid, ino, slot, then),
            Err(e) => then(ops, Err(e)),
        });
    }

    /// Unlocks once the inode's pending writes are applied, so that the next holder sees them.
    pub fn unlock(&self, pid: u32, ino: InodeNo, owner: u64, range: LockRange, reply: Reply<()>) {
        self.end_size_check(pid, ino);
        if !lock(&self.state).lock_owners.has(ino, owner) {
            return reply(Ok(()));
        }
        let then = move |ops: &Ops, response: Response<'_>| {
            let whole = range.start == 0 && range.end >= LockRange::WHOLE.end;
            if whole && response.result.is_ok() {
                lock(&ops.state).lock_owners.unlocked(ino, owner);
            }
            reply(response.result.map(drop).map_err(errno));
        };
        self.after_writes(ino, move |ops| ops.send_unlock(ino, owner, range, then));
    }

    /// Releases all of an owner's locks on `ino` when it closes the file, then calls `then`.
    pub(super) fn unlock_owner(&self, ino: InodeNo, owner: u64, then: impl OnResponse) {
        lock(&self.state).lock_owners.take(ino, owner);
        self.after_writes(ino, move |ops| ops.send_unlock(ino, owner, ALL, then));
    }

    /// Calls `then` once the inode's current mutations have completed, even those that time out.
    fn after_writes(&self, ino: InodeNo, then: impl FnOnce(&Ops) + Send + 'static) {
        let then: Wake = Box::new(then);
        self.after_pending(ino, None, Box::new(move |ops| ops.after_late(ino, then)));
    }

    /// Calls `then` once raftd has responded to the inode's timed-out mutations.  Such a write may
    /// still be on its way, and must not land after a write of the next lock holder.
    fn after_late(&self, ino: InodeNo, then: Wake) {
        let mut state = lock(&self.state);
        if state.inflight.has_late(ino) {
            state.late_waiters.entry(ino).or_default().push(then);
            return;
        }
        drop(state);
        then(self);
    }

    fn send_unlock(&self, ino: InodeNo, owner: u64, range: LockRange, then: impl OnResponse) {
        self.request(Cred::default(), FsOp::Unlock { ino, owner, range }, then);
    }

    pub fn test_lock(&self, cred: Cred, lock_in: LockIn, reply: Reply<Option<LockInfo>>) {
        let op = FsOp::TestLock {
            ino: lock_in.ino,
            owner: lock_in.owner,
            range: lock_in.range,
            kind: lock_in.kind,
        };
        self.request(cred, op, |_, response| match response.result {
            Ok(FsRep::Lock(found)) => reply(Ok(found)),
            Ok(_) => unexpected_response(),
            Err(e) => reply(Err(errno(e))),
        });
    }

    /// Handles a lock granted after its request timed out: unlocks it, unless a close will.
    pub(super) fn on_late_lock(&self, ino: InodeNo, owner: u64) {
        let adopted = lock(&self.state).lock_owners.adopt(ino, owner);
        if !adopted {
            self.send_unlock(ino, owner, ALL, |_, _| ());
        }
    }

    /// Handles the expiry of an owner's locks.  Its handles fail with EIO from now on, and raftd
    /// gets an acknowledgement when no write made under the locks is in flight.
    pub fn on_lock_lost(&self, ino: InodeNo, owner: u64) {
        let mut state = lock(&self.state);
        for fh in state.lock_owners.take(ino, owner) {
            state.handles.set_lost_lock(fh);
        }
        drop(state);
        self.invalidate_inode(ino, Some(0));
        self.after_writes(ino, move |ops| {
            ops.control.send(&FusedToRaftd::LockLostAck { ino, owner });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_to_unlock_at_close() {
        let mut owners = LockOwners::default();
        let (ino, a, b) = (InodeNo(2), Fh(1), Fh(2));
        owners.begin_request(ino, 7, a);
        assert!(owners.has(ino, 7), "it may be held before it is answered");
        owners.end_request(ino, 7, a, false);
        assert!(!owners.has(ino, 7));
        assert!(!owners.adopt(ino, 7));

        owners.begin_request(ino, 7, a);
        owners.begin_request(ino, 7, b);
        owners.end_request(ino, 7, b, true);
        owners.unlocked(ino, 7);
        assert!(owners.has(ino, 7), "a request is in flight");
        owners.end_request(ino, 7, b, true);
        assert!(owners.closed(ino, a).is_empty(), "the other handle is open");
        assert!(owners.closed(ino, a).is_empty());
        assert_eq!(owners.closed(ino, b), [7]);
        assert!(!owners.has(ino, 7));

        owners.begin_request(ino, 8, a);
        assert!(owners.adopt(ino, 8));
        owners.end_request(ino, 8, a, false);
        assert!(owners.has(ino, 8));
        assert_eq!(owners.take(ino, 8), BTreeSet::from([a]));
        assert!(owners.closed(ino, a).is_empty());
        assert!(owners.table.is_empty() && owners.handles.is_empty());
    }
}
