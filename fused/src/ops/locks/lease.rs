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

//! The time without a lease, in which a rival may have taken any lock.
//!
//! Reads, writes and lock requests that rely on a lock wait, within the mount's timeout.  raftd
//! reports all losses before it sends the next lease.

use super::Locks;
use super::open_lock::OpenLock;
use crate::ops::{Locked, OnResume, Ops, State, Ticket};
use crate::util::{boottime, lock};
use common::fs::{Fh, FsError, InodeNo};
use common::lock::EXEC_OWNER;
use common::msg::Kernel;
use std::time::{Duration, Instant};

impl Locks {
    /// Whether the lease on this node's locks is still running, so that no rival can have taken
    /// one.
    pub(in crate::ops) fn has_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(|it| it.0 > boottime())
    }

    /// Whether `check_lock_lease` has yet to handle the end of the lease.
    pub(in crate::ops) fn has_lease_ended(&self) -> bool {
        self.lease.is_some() && !self.has_lease()
    }
}

impl State {
    /// Whether a program may rely on a lock on `ino`.
    pub(super) fn relies_on_lock(&self, ino: InodeNo) -> bool {
        match self.kernel {
            Kernel::Linux => self.locks.owners.is_locked(ino),
            Kernel::OpenBsd => self.has_open_lock(ino, OpenLock::Shared),
        }
    }

    /// Whether a request through `fh`, or with None through a mapping, relies on a lock that may
    /// be lost.  The log of an SQLite database relies on the locks of that database.
    pub(in crate::ops) fn is_lock_in_doubt(&self, ino: InodeNo, fh: Option<Fh>) -> bool {
        let owners = &self.locks.owners;
        if owners.is_empty() || self.locks.has_lease() {
            return false;
        }
        if self.kernel == Kernel::OpenBsd {
            return self.relies_on_lock(ino);
        }
        let is_holder = |fh| owners.holders_through(ino, fh).any(|it| it != EXEC_OWNER);
        let database = self.sibling(ino, b"-wal", b"");
        fh.map_or_else(|| owners.is_locked(ino), is_holder)
            || database.is_some_and(|database| owners.is_locked(database))
    }

    /// Whether a read or write must wait until the lock lease is renewed.  I/O on an SQLite index
    /// need not, since SQLite takes a lock before it trusts the index, and a timeout would raise
    /// SIGBUS.
    pub(in crate::ops) fn awaits_lease(&self, ino: InodeNo, fh: Option<Fh>) -> bool {
        self.is_lock_in_doubt(ino, fh) && !self.is_guarded_index(ino)
    }
}

impl Ops {
    /// Calls `then` once there is a lease, or with EIO at the timeout.
    pub(in crate::ops) fn after_lease(&self, mut state: Locked, then: impl OnResume) {
        let mut waiters = std::mem::take(&mut state.locks.lease_waiters);
        waiters.retain(|id| state.inflight.get(*id).is_some());
        waiters.push(self.defer_reply(&mut state, Ticket::until(self.deadline()), then));
        state.locks.lease_waiters = waiters;
    }

    /// Whether a lock request that has failed with `error` is to be repeated once there is a lease,
    /// which only a mount with `wait yes` does.  Without a lease raftd refuses the request, and so
    /// does the state machine, which also ends the waits of a session whose lease has lapsed.
    pub(super) fn must_repeat_lock(&self, state: &State, error: FsError) -> bool {
        let has_lapsed = error == FsError::Io && !state.locks.has_lease();
        self.mount.wait && (error == FsError::NoQuorum || has_lapsed)
    }

    /// Resumes the requests that wait for the lock lease, if there is now both a lease and a
    /// quorum.  Call it after news of either, since they arrive in any order.
    pub(in crate::ops) fn end_lease_waits(&self) {
        let mut state = lock(&self.state);
        if state.locks.has_lease() && state.quorum {
            let waiters = std::mem::take(&mut state.locks.lease_waiters);
            drop(state);
            self.resume_replies(waiters);
        }
    }

    /// Called periodically.  When the lock lease has just ended, drops the cached pages of locked
    /// files, so that their reads reach fused, and fails the waits for locks.  With `wait yes`
    /// those waits first get the mount's timeout, as do all waits that begin later in the outage.
    pub(in crate::ops) fn check_lock_lease(&self, mut state: Locked) {
        if !state.locks.has_lease_ended() {
            if state.locks.lease.is_none() {
                self.limit_lock_waits(&mut state, self.mount.timeout);
            }
            return;
        }
        state.locks.lease = None;
        if !self.mount.wait {
            self.limit_lock_waits(&mut state, Duration::ZERO);
        }
        let mut holders = state.locks.owners.holders();
        holders.retain(|(ino, owner)| *owner != EXEC_OWNER && !state.is_guarded_index(*ino));
        self.limit_waits_without_lease(state);
        for (ino, _) in holders {
            self.invalidate_inode(ino, Some(0));
        }
    }

    /// With `wait yes`, fails the waits for locks unless a lease arrives within the timeout.
    fn limit_waits_without_lease(&self, mut state: Locked) {
        if !self.mount.wait || state.locks.waiters.is_empty() {
            return;
        }
        for waiter in state.locks.waiters.values_mut() {
            waiter.began = Instant::now();
        }
        self.after_lease(state, |ops, renewed| {
            if renewed.is_err() {
                ops.limit_lock_waits(&mut lock(&ops.state), ops.mount.timeout);
            }
        });
    }
}
