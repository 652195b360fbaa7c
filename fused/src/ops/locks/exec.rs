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
//! shared lock on `LockRange::EXEC`, which ends with the last such handle.  raftd refuses to open
//! a file with that lock for writing.  The program runs even if the lock is refused or lost.

use crate::ops::{Ops, Response};
use crate::state::access::FMODE_EXEC;
use crate::util::lock;
use common::fs::{Cred, Fh, InodeNo};
use common::lock::{EXEC_OWNER, LockKind, LockRange};
use common::msg::{FsOp, Kernel};

impl Ops {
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
        let is_held = state.locks.owners.may_hold(ino, EXEC_OWNER);
        let serial = state.locks.owners.begin_request(ino, EXEC_OWNER, fh);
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
                state.locks.owners.note_grant(ino, EXEC_OWNER, fh);
                state
                    .locks
                    .owners
                    .add_range(ino, EXEC_OWNER, LockRange::EXEC);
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
