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

//! Keeps other mounts from writing to a program that runs here.
//!
//! The kernel holds a program open while it runs, and marks that OPEN.  The mount then takes one
//! shared lock on `LockRange::EXEC`, and raftd refuses to open a file with that lock for writing.
//! The program runs even if the lock is refused or lost.
//!
//! After the last such handle the lock stays *idle* for a while, so that the next start needs no
//! commit.  A writer's node asks the holder before it reports a conflict (unlock.rs), which releases
//! an idle lock.  So does a new connection to raftd, on which it is not claimed.

use crate::ops::{Ops, Response, State};
use crate::state::access::FMODE_EXEC;
use crate::util::lock;
use common::fs::{Cred, Fh, InodeNo};
use common::lock::{EXEC_OWNER, LockKind, LockRange};
use common::msg::{FsOp, Kernel};
use std::time::{Duration, Instant};

/// The time for which an idle lock is kept at least.  It covers a job that runs every minute.
const IDLE_TIME: Duration = Duration::from_secs(70);
/// The most idle locks of a mount.  They count toward the cluster's limit on locks.
const IDLE_MAX: usize = 256;

impl State {
    /// Handles the RELEASE of the last handle of `owner`: if that was a program's, keeps its lock as
    /// an idle one, unless a writer waits for it.  Returns false if the owner must be unlocked.
    pub(super) fn keep_idle(&mut self, ino: InodeNo, owner: u64) -> bool {
        let locks = &mut self.locks;
        let keeps = owner == EXEC_OWNER
            && locks.owners.holds(ino, owner, LockRange::EXEC)
            && locks.idle_programs.len() < IDLE_MAX
            && !locks.release_waiters.contains_key(&ino)
            && !self.takeover.is_outage();
        if keeps {
            locks.owners.take(ino, owner);
            locks.idle_programs.insert(ino, Instant::now());
        }
        keeps
    }

    fn note_exec_grant(&mut self, ino: InodeNo, fh: Fh) {
        let owners = &mut self.locks.owners;
        owners.note_grant(ino, EXEC_OWNER, fh);
        owners.add_range(ino, EXEC_OWNER, LockRange::EXEC);
    }
}

impl Ops {
    /// Releases the lock on the program `ino` if it is idle.
    pub(super) fn release_idle(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        if state.locks.idle_programs.remove(&ino).is_some() {
            self.unlock_owner(state, ino, EXEC_OWNER, |_, _| ());
        }
    }

    /// Releases the locks that have been idle for `IDLE_TIME`.
    pub(in crate::ops) fn expire_idle_programs(&self) {
        let state = lock(&self.state);
        let idle = state.locks.idle_programs.iter();
        let expired = idle.filter(|(_, since)| since.elapsed() >= IDLE_TIME);
        let expired = Vec::from_iter(expired.map(|(ino, _)| *ino));
        drop(state);
        expired.into_iter().for_each(|ino| self.release_idle(ino));
    }

    /// If `fh` was opened by execve(2), as its `flags` show, takes the lock that keeps other mounts
    /// from writing to the program.  Calls `then` afterwards, even if that has failed, and at once
    /// for any other open.
    pub(in crate::ops) fn protect_program(
        &self,
        (ino, fh): (InodeNo, Fh),
        cred: Cred,
        flags: i32,
        then: impl FnOnce() + Send + 'static,
    ) {
        let is_exec = flags & FMODE_EXEC != 0 && self.kernel == Kernel::Linux;
        if !is_exec || !self.shares_locks() || self.mount.snapshots.is_some() {
            return then();
        }
        let mut state = lock(&self.state);
        let mut is_held = state.locks.owners.may_hold(ino, EXEC_OWNER);
        let serial = state.locks.owners.begin_request(ino, EXEC_OWNER, fh);
        if state.locks.idle_programs.remove(&ino).is_some() {
            state.note_exec_grant(ino, fh);
            is_held = true;
        }
        if is_held {
            state.locks.owners.end_request(ino, EXEC_OWNER, true);
            drop(state);
            return then();
        }
        drop(state);
        let op = FsOp::Lock {
            ino,
            owner: EXEC_OWNER,
            pid: 0,
            range: LockRange::EXEC,
            kind: LockKind::Shared,
            wait: false,
            dir: None,
        };
        let done = move |ops: &Ops, response: Response<'_>| {
            let mut state = lock(&ops.state);
            if response.result.is_ok() {
                state.note_exec_grant(ino, fh);
            }
            state.locks.owners.end_request(ino, EXEC_OWNER, true);
            drop(state);
            then();
        };
        let send = move |ops: &Ops| {
            ops.request_until(ops.fallback_deadline(true), cred, op, done);
        };
        self.after_unlocks(ino, Some(EXEC_OWNER), serial, Box::new(send));
    }
}
