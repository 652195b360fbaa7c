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

//! The shares that mounts have of the contents part (mount/read_lease.rs).  Each has a pipe.  Closing
//! that revokes the share at once, with no need to wait for fused.

use super::{HeldLease, now};
use crate::fs::inode_set::InodeSet;
use common::sys::socket::pipe;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Only a node with this many reads in a second shares its lease.
const READ_HEAVY: u32 = 16;
/// A lease is shared only after this many reads without a change by this node, which revokes it.
const QUIET_READS: u32 = 4;

pub struct SharedLease {
    /// Its end, on the boot clock.
    pub until: Duration,
    pub except: InodeSet,
    /// The reading end of the pipe.
    pub pipe: OwnedFd,
}

#[derive(Default)]
pub(super) struct Shares {
    /// By client: the number of the lease, and the writing end of the pipe.
    pipes: BTreeMap<u64, (u64, OwnedFd)>,
    /// The reads in the second that began at `since`.
    reads: u32,
    since: Duration,
    was_read_heavy: bool,
    /// The reads that a share would have spared, since this node last proposed a change.
    quiet_reads: u32,
}

impl Shares {
    /// Counts a read in the present second.  When a new second begins, notes whether the one just
    /// before it was read-heavy.
    pub fn count_read(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.since).as_secs();
        if passed > 0 {
            self.was_read_heavy = passed == 1 && self.reads >= READ_HEAVY;
            self.reads = 0;
            self.since = now;
        }
        self.reads = self.reads.saturating_add(1);
    }

    /// Closes all pipes, which tells each mount at once that its share of the lease has ended.
    pub fn revoke(&mut self) {
        self.pipes.clear();
    }
}

impl HeldLease {
    /// Counts a read that a mount could have served itself with a share of the lease.  Returns
    /// whether it should get one: this node reads much, and has not just proposed a change.
    pub fn is_worth_sharing(&self) -> bool {
        let shares = &mut self.state.lock().shares;
        shares.quiet_reads = shares.quiet_reads.saturating_add(1);
        shares.quiet_reads >= QUIET_READS && (shares.was_read_heavy || shares.reads >= READ_HEAVY)
    }

    /// Creates a share of the lease, under which the mount `client` answers some reads without
    /// raftd until its pipe closes.  None if it has one of this lease, or the lease covers nothing
    /// or its index is above `applied`.
    pub fn share(&self, client: u64, applied: u64) -> Option<SharedLease> {
        let state = &mut *self.state.lock();
        let number = state.number;
        let until = state.contents_until();
        let pipes = &mut state.shares.pipes;
        let has_share = pipes.get(&client).is_some_and(|(of, _)| *of == number);
        if has_share || until <= now() || state.except.contents.is_all() || state.index > applied {
            return None;
        }
        let (pipe, writer) = pipe().ok()?;
        pipes.insert(client, (number, writer));
        let except = state.except.contents.clone();
        Some(SharedLease {
            until,
            except,
            pipe,
        })
    }

    /// Counts the reads that a mount has served under its share.
    pub fn count_shared_reads(&self, reads: u32) {
        self.local_reads.fetch_add(reads.into(), Ordering::Relaxed);
        let shares = &mut self.state.lock().shares;
        shares.reads = shares.reads.saturating_add(reads);
    }

    /// Ends the share of the lease that the mount `client` has, by closing its pipe.
    pub fn revoke_share(&self, client: u64) {
        self.state.lock().shares.pipes.remove(&client);
    }

    /// Revokes all shares, before this node proposes a change that may leave the lease in force.
    pub fn revoke_shares(&self) {
        let shares = &mut self.state.lock().shares;
        shares.revoke();
        shares.quiet_reads = 0;
    }
}
