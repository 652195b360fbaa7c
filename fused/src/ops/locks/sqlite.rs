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

//! SQLite in WAL mode: many mounts may read a database, or one may read and write it.
//!
//! The connections to database X share an index of the log X-wal by mapping X-shm.  Mounts do not
//! share memory, so one would overwrite the transactions of another.  Therefore a mount holds a
//! *guard*, a lock on `LockRange::WAL` of X-wal, until it closes its last handle of that file.  By
//! then SQLite has unmapped the index.  Like any lock, a lost guard makes late writes fail.
//!
//! SQLite's locks on X-shm (<https://sqlite.org/walformat.html>) show the guard it needs.  Without
//! that guard they are refused, and SQLite tries again.  They must not wait for it instead: SQLite
//! has by then decided whether to rebuild the index, which it must do if the holder has crashed.
//! Some builds take their locks in another order, so a write to X-wal needs the exclusive guard too.

use super::LockIn;
use crate::ops::errno::errno;
use crate::ops::request::attr_of;
use crate::ops::{Dentry, OnResume, Ops, Response, State, Ticket};
use crate::util::lock;
use common::fs::{Cred, InodeNo};
use common::lock::LockKind::{self, Exclusive, Shared};
use common::lock::{database_of, LockRange};
use common::msg::FsOp;
use nix::errno::Errno;
use std::time::{Duration, Instant};

/// SQLite's locks on X-shm.  Each process probes `IN_USE`, resets the index under an exclusive lock
/// if that byte is free, and then keeps a shared lock.
const WRITE: LockRange = LockRange::new(120, 120);
const CHECKPOINT: LockRange = LockRange::new(121, 121);
const READ: LockRange = LockRange::new(123, 127);
const IN_USE: LockRange = LockRange::new(128, 128);

const GUARD_OWNER: u64 = u64::MAX;
/// Delays each refusal of `IN_USE`, so that SQLite's 100 attempts outlast the default lock lease.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// The last byte of a guard.  An exclusive one is longer, so that the saved range gives its kind.
fn guard_end(kind: LockKind) -> u64 {
    match kind {
        Shared => LockRange::WAL.start,
        Exclusive => LockRange::WAL.end,
    }
}

impl State {
    /// The file beside `ino` whose name has the suffix `to` instead of `from`.
    pub(super) fn sibling(&self, ino: InodeNo, from: &[u8], to: &[u8]) -> Option<InodeNo> {
        self.names.of(ino).find_map(|(parent, name)| {
            let name = [name.strip_suffix(from)?, to].concat();
            self.names.target(*parent, &name)
        })
    }

    fn has_guard(&self, wal: InodeNo, kind: LockKind) -> bool {
        let end = LockRange::new(guard_end(kind), guard_end(kind));
        self.locks.owners.holds(wal, GUARD_OWNER, end)
    }

    pub(super) fn is_guarded_index(&self, ino: InodeNo) -> bool {
        let wal = self.sibling(ino, b"-shm", b"-wal");
        wal.is_some_and(|wal| self.has_guard(wal, Shared))
    }

    /// Whether `ino` is an index that is in use here, and that no other mount may use.
    pub(in crate::ops) fn is_private_index(&self, ino: InodeNo) -> bool {
        let wal = self.sibling(ino, b"-shm", b"-wal");
        wal.is_some_and(|wal| self.has_guard(wal, Exclusive)) && self.locks.owners.is_locked(ino)
    }

    /// Whether `ino` is a log that other mounts may be reading.
    pub(in crate::ops) fn is_shared_log(&self, ino: InodeNo) -> bool {
        self.has_guard(ino, Shared) && !self.has_guard(ino, Exclusive)
    }

    /// The log and the kind of guard that `request` needs, unless the mount has that guard.
    fn missing_guard(&self, request: &LockIn) -> Option<(InodeNo, LockKind)> {
        let holds = |range| self.locks.owners.holds(request.ino, request.owner, range);
        let kind = match (request.range, request.kind) {
            (IN_USE, _) => Shared,
            // A reader that rebuilds the index takes both too: without `READ`, and `WRITE` first.
            (WRITE, Exclusive) if holds(READ) => Exclusive,
            (CHECKPOINT, Exclusive) if !holds(WRITE) => Exclusive,
            _ => return None,
        };
        let wal = self.sibling(request.ino, b"-shm", b"-wal")?;
        let is_missing = !self.has_guard(wal, kind) && !self.shows_snapshots;
        (is_missing && !self.handles.usable(wal).is_empty()).then_some((wal, kind))
    }

    /// If `ino` has a guard, extends it to the handles that have been opened since its request.
    pub(super) fn extend_guard(&mut self, ino: InodeNo) {
        if self.has_guard(ino, Shared) {
            for fh in self.handles.usable(ino) {
                self.locks.owners.granted(ino, GUARD_OWNER, fh);
            }
        }
    }

    /// Forgets the kept pages of the index of `wal`, unless the mount still has the guard.
    pub(super) fn release_index(&mut self, wal: InodeNo) {
        let index = self.sibling(wal, b"-wal", b"-shm");
        if let Some(index) = index.filter(|_| !self.has_guard(wal, Shared)) {
            self.locks.unwritten.remove(index, 0..u64::MAX);
        }
    }

    /// Fails the handles of the log of `ino`.  With exclusive locking, SQLite locks only X itself.
    pub(super) fn fail_wal_handles(&mut self, ino: InodeNo) {
        if let Some(wal) = self.sibling(ino, b"", b"-wal") {
            self.fail_handles(wal);
        }
    }

    /// Fails all descriptors of the database to which `ino` belongs, if this mount writes to that.
    /// After a lost write, the index no longer matches the other files, and must be rebuilt.
    pub(super) fn fail_database(&mut self, ino: InodeNo) {
        let suffixes = [&b"-wal"[..], b"-shm", b""];
        let database = suffixes
            .into_iter()
            .find_map(|from| self.sibling(ino, from, b""));
        let files = suffixes.map(|to| self.sibling(database?, b"", to));
        let [wal, ..] = files;
        if wal.is_some_and(|wal| self.has_guard(wal, Exclusive)) {
            files
                .into_iter()
                .flatten()
                .for_each(|file| self.fail_handles(file));
        }
    }

    /// Whether `request` would join connections that have failed, and trust their index.
    fn joins_failed(&self, request: &LockIn) -> bool {
        request.range == IN_USE
            && self.locks.owners.holders().into_iter().any(|(ino, owner)| {
                let mut handles = self.locks.owners.handles_of(ino, owner);
                ino == request.ino && handles.any(|fh| self.handles.has_lost_lock(fh))
            })
    }

    pub(super) fn fail_handles(&mut self, ino: InodeNo) {
        self.extend_guard(ino);
        for fh in self.handles.usable(ino) {
            self.handles.set_lost_lock(fh);
        }
    }
}

impl Ops {
    /// Calls `then` once the mount has any guard that `request` needs, or with EAGAIN.
    pub(super) fn with_guard(&self, request: LockIn, then: impl OnResume) {
        if lock(&self.state).joins_failed(&request) {
            return then(self, Err(Errno::EIO));
        }
        let Some((wal, kind)) = lock(&self.state).missing_guard(&request) else {
            return then(self, Ok(()));
        };
        if kind == Exclusive {
            return self.take_guard(wal, kind, then);
        }
        if request.kind == Shared {
            // The caller has decided to trust the index while the mount had no guard.
            return then(self, Err(Errno::EAGAIN));
        }
        let then = move |ops: &Ops, result| match result {
            Err(Errno::EAGAIN) => {
                let ticket = Ticket::until(Instant::now() + REFUSAL_DELAY);
                let refuse = move |ops: &Ops, _| then(ops, result);
                ops.defer_reply(&mut lock(&ops.state), ticket, refuse);
            }
            _ => then(ops, result),
        };
        self.choose_guard(wal, move |ops, kind| match kind {
            Ok(Shared) => ops.take_guard(wal, Shared, move |ops, taken| match taken {
                Ok(()) => ops.confirm_shared(request.ino, wal, then),
                Err(_) => then(ops, taken),
            }),
            Ok(Exclusive) => ops.take_guard(wal, Exclusive, then),
            Err(e) => then(ops, Err(e)),
        });
    }

    /// Passes the kind of a mount's first guard to `then`.  Unless the log is empty, a mount could
    /// see half of the index that another has rebuilt, and a connection that can write would later
    /// commit or checkpoint on that basis.
    fn choose_guard(
        &self,
        wal: InodeNo,
        then: impl FnOnce(&Ops, Result<LockKind, Errno>) + Send + 'static,
    ) {
        let op = FsOp::Getattr { ino: wal };
        self.request(Cred::default(), op, move |ops, response| {
            let state = lock(&ops.state);
            let database = state.sibling(wal, b"-wal", b"");
            let can_write = database.is_none_or(|ino| state.handles.has_writer(ino));
            drop(state);
            let kind = |rep| match attr_of(rep).size > 0 && can_write {
                true => Exclusive,
                false => Shared,
            };
            then(ops, response.result.map(kind).map_err(errno));
        });
    }

    /// Gives up a new shared guard if the log has grown before its grant, unless it is in use.
    fn confirm_shared(&self, index: InodeNo, wal: InodeNo, then: impl OnResume) {
        self.choose_guard(wal, move |ops, kind| {
            let state = lock(&ops.state);
            let is_used = state.locks.owners.is_locked(index) || state.has_guard(wal, Exclusive);
            if kind == Ok(Shared) || is_used {
                drop(state);
                return then(ops, Ok(()));
            }
            ops.unlock_owner(state, wal, GUARD_OWNER, |ops, _| {
                then(ops, Err(Errno::EAGAIN))
            });
        });
    }

    /// Requests a guard.  Only one request is in flight, so that none downgrades another.
    pub(in crate::ops) fn take_guard(&self, ino: InodeNo, kind: LockKind, then: impl OnResume) {
        let (mut state, owner) = (lock(&self.state), GUARD_OWNER);
        let is_held = state.has_guard(ino, kind);
        let must_ask = !is_held && !state.locks.owners.is_requesting(ino, owner);
        let Some(fh) = state.handles.usable(ino).pop().filter(|_| must_ask) else {
            drop(state);
            return then(self, is_held.then_some(()).ok_or(Errno::EAGAIN));
        };
        let serial = state.locks.owners.begin_request(ino, owner, fh);
        drop(state);
        let range = LockRange::new(LockRange::WAL.start, guard_end(kind));
        let op = FsOp::Lock {
            ino,
            owner,
            pid: 0,
            range,
            kind,
            wait: false,
        };
        let done = move |ops: &Ops, response: Response<'_>| {
            let mut state = lock(&ops.state);
            let owners = &mut state.locks.owners;
            let mut result = response.result.map(drop).map_err(errno);
            if result.is_ok() && owners.adopt(ino, owner) {
                // Without a handle, the guard has been released or lost meanwhile.
                match owners.handles_of(ino, owner).count() {
                    0 => result = Err(Errno::EAGAIN),
                    _ => owners.add_range(ino, owner, range),
                }
            }
            match owners.end_request(ino, owner, result.is_ok()) {
                true => ops.unlock_owner(state, ino, owner, |_, _| ()),
                false => drop(state),
            }
            then(ops, result);
        };
        let send = move |ops: &Ops| ops.request(ops.opener_cred(fh), op, done);
        self.after_unlocks(ino, Some(owner), serial, Box::new(send));
    }

    /// Whether the lock that `probe` has found is `IN_USE` of a mount without a guard: one that took it
    /// under release 0.1.0, or is giving up its locks.  That mount's index may be outdated.
    pub(super) fn is_index_foreign(&self, probe: &LockIn) -> bool {
        let state = lock(&self.state);
        let wal = state.sibling(probe.ino, b"-shm", b"-wal");
        let is_writer = wal.is_some_and(|wal| state.has_guard(wal, Exclusive));
        probe.range == IN_USE && is_writer && !state.locks.owners.is_locked(probe.ino)
    }

    /// Whether `at` is the log or index of a database that another mount may have taken over.
    pub fn is_of_lost_database(&self, at: Dentry) -> bool {
        database_of(at.name).is_some_and(|name| {
            let state = lock(&self.state);
            let database = state.names.target(at.parent, name);
            database.is_some_and(|ino| state.is_under_lost_lock(ino))
        })
    }
}
