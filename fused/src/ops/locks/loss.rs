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

//! The loss of locks to a rival, after the node's lease has expired, and the loss of writes after
//! which a file's handles must fail in the same way.

use crate::ops::{Ops, State};
use crate::util::lock;
use common::fs::{FsError, InodeNo};
use common::lock::EXEC_OWNER;
use common::msg::Kernel;

impl State {
    /// Whether the dirty pages of `ino` may have been written under a lock that is lost.  A new
    /// lock is reported only after those pages are dropped.
    pub(in crate::ops) fn is_under_lost_lock(&self, ino: InodeNo) -> bool {
        let owners = &self.locks.owners;
        self.handles.has_writer_with_lost_lock(ino)
            && !owners.is_locked(ino)
            && !owners.is_unlocking(ino)
    }

    /// Makes the handles fail that must not go on after a lost write to `ino`: those of its SQLite
    /// database, and those of a locked file while there is no lease, whose holder would continue
    /// with older data.  Call this when a write fails that its program believes done.
    pub(in crate::ops) fn on_lost_write(&mut self, ino: InodeNo) {
        self.fail_database(ino);
        if !self.locks.has_lease() {
            self.fail_if_locked(ino);
        }
        // With exclusive locking, a log has no guard.
        let database = self.sibling(ino, b"-wal", b"");
        if database.is_some_and(|database| self.locks.owners.is_locked(database)) {
            self.fail_handles(ino);
        }
    }

    /// Handles a failed writeback, whatever its cause.  The file's mappings would go back to older
    /// data, so all of its open handles fail.  The kernel itself reports the error to fsync(2).
    pub(in crate::ops) fn on_lost_writeback(&mut self, ino: InodeNo) {
        let usable = self.handles.without_lost_lock(ino);
        self.on_lost_write(ino);
        self.fail_if_locked(ino);
        self.fail_handles(ino);
        self.handles.fail_unlocks(ino, FsError::Io);
        for fh in usable {
            self.handles.set_lost_mapping(fh);
        }
    }

    fn fail_if_locked(&mut self, ino: InodeNo) {
        if self.relies_on_lock(ino) {
            // With exclusive locking, SQLite locks only the database itself.
            if let Some(wal) = self.sibling(ino, b"", b"-wal") {
                self.fail_handles(wal);
            }
            self.fail_handles(ino);
        }
    }

    /// Fences the processes of an owner and makes its handles fail, and then forgets its locks.
    fn lose_locks(&mut self, ino: InodeNo, owner: u64) {
        if self.kernel == Kernel::OpenBsd {
            self.lose_open_lock(ino);
        } else if owner == EXEC_OWNER {
            // A running program loses only its protection.
            self.locks.idle_programs.remove(&ino);
        } else {
            self.locks.unwritten.remove(ino, 0..u64::MAX);
            self.extend_guard(ino);
            self.fence_holders(ino, owner);
            for fh in self.locks.owners.handles_of(ino, owner) {
                self.handles.set_lost_lock(fh);
            }
        }
        self.locks.owners.take(ino, owner);
    }
}

impl Ops {
    /// Handles the expiry of an owner's locks.  raftd refuses the changes that are on their way
    /// until the drain that follows.
    pub fn on_lock_lost(&self, ino: InodeNo, owner: u64) {
        let mut state = lock(&self.state);
        state.lose_locks(ino, owner);
        // A read-only mount has no changes, and is not drained.
        if owner != EXEC_OWNER && !self.mount.read_only {
            state.locks.lost.push((ino, owner));
        }
        drop(state);
        self.invalidate_inode(ino, Some(0));
    }
}
