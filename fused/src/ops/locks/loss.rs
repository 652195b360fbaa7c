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

//! The loss of locks to a rival, after the node's lease has expired.

use super::exec::EXEC_OWNER;
use crate::ops::{Ops, State, Ticket};
use crate::util::lock;
use common::edit::Fence;
use common::fs::InodeNo;
use common::msg::{FsOp, FusedToRaftd};
use std::time::{Duration, Instant};

const REMOVAL_POLL: Duration = Duration::from_millis(50);

impl State {
    /// Whether the dirty pages of `ino` may have been written under a lock that is lost.  A new
    /// lock is reported only after those pages are dropped.
    pub(in crate::ops) fn is_under_lost_lock(&self, ino: InodeNo) -> bool {
        self.handles.has_writer_with_lost_lock(ino) && !self.locks.owners.is_locked(ino)
    }

    /// Call this when a write fails that its program believes done: an acknowledged one, or the
    /// writeback of a mapping.  A holder that outlasts an outage must not go on with older data.
    pub(in crate::ops) fn on_lost_write(&mut self, ino: InodeNo) {
        self.fail_database(ino);
        if !self.locks.has_lease() && self.locks.owners.is_locked(ino) {
            self.fail_wal_handles(ino);
            self.fail_handles(ino);
        }
        // With exclusive locking, a log has no guard.
        let database = self.sibling(ino, b"-wal", b"");
        if database.is_some_and(|database| self.locks.owners.is_locked(database)) {
            self.fail_handles(ino);
        }
    }

    /// Makes the handles of an owner fail from now on, and then forgets its locks.
    fn lose_locks(&mut self, ino: InodeNo, owner: u64) {
        self.locks.unwritten.remove(ino, 0..u64::MAX);
        self.extend_guard(ino);
        self.fail_wal_handles(ino);
        // A running program loses only its protection.
        let handles = self.locks.owners.handles_of(ino, owner);
        for fh in handles.filter(|_| owner != EXEC_OWNER) {
            self.handles.set_lost_lock(fh);
        }
        self.locks.owners.take(ino, owner);
    }
}

impl Ops {
    /// Handles the expiry of an owner's locks.  Its handles fail with EIO from now on, and raftd
    /// gets an acknowledgement when no write made under the locks is in flight.
    pub fn on_lock_lost(&self, ino: InodeNo, owner: u64) {
        let mut state = lock(&self.state);
        state.lose_locks(ino, owner);
        state.locks.lost.push((ino, owner));
        drop(state);
        self.invalidate_inode(ino, Some(0));
        self.after_writes(ino, move |ops| ops.acknowledge_loss(ino, owner));
    }

    /// The acknowledgement ends the fencing, so it also waits for removals of SQLite's files.
    fn acknowledge_loss(&self, ino: InodeNo, owner: u64) {
        let removes = |op: &FsOp| matches!(op.edit().fence(), Some(Fence::Database(_)));
        let must_wait = !self.control.ledger().unanswered(removes).is_empty();
        let mut state = lock(&self.state);
        if must_wait {
            let ticket = Ticket::until(Instant::now() + REMOVAL_POLL);
            let again = move |ops: &Ops, _| ops.acknowledge_loss(ino, owner);
            self.defer_reply(&mut state, ticket, again);
            return;
        }
        state.locks.lost.retain(|lost| *lost != (ino, owner));
        drop(state);
        self.control.send(&FusedToRaftd::LockLostAck { ino, owner });
    }
}
