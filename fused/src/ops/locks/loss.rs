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

//! The loss of locks when the node's lease expires.

use super::exec::EXEC_OWNER;
use crate::ops::{Locked, Ops, State, Ticket};
use crate::util::{boottime, lock};
use common::edit::Fence;
use common::fs::InodeNo;
use common::log_warnx;
use common::msg::{FsOp, FusedToRaftd};
use std::time::{Duration, Instant};

const REMOVAL_POLL: Duration = Duration::from_millis(50);

impl State {
    /// Whether the dirty pages of `ino` may have been written under a lock that is lost.  A new
    /// lock is reported only after those pages are dropped.
    pub(in crate::ops) fn is_under_lost_lock(&self, ino: InodeNo) -> bool {
        self.handles.has_writer_with_lost_lock(ino) && !self.locks.owners.is_locked(ino)
    }

    /// Makes the handles of an owner fail from now on, and then forgets its locks.
    pub(super) fn lose_locks(&mut self, ino: InodeNo, owner: u64) {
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
    /// Watches the lease during an outage.  When it ends, gives up all locks and waits.
    pub(in crate::ops) fn check_lock_lease(&self, mut state: Locked) {
        // The saved state keeps the lease until the handles are marked.
        if let Some(_expired) = state.locks.lease.take_if(|(until, _)| *until <= boottime()) {
            let holders = state.locks.owners.holders();
            self.limit_lock_waits(&mut state, Duration::ZERO);
            self.give_up_locks(state, &holders);
            if !holders.is_empty() {
                log_warnx!("lock lease: expired: {} locks lost", holders.len());
            }
        } else if state.locks.lease.is_none() {
            self.limit_lock_waits(&mut state, self.mount.timeout);
        }
    }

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
