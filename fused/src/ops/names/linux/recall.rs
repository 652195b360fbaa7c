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

//! Opens and closes gates (gate.rs) as the read lease allows.  raftd/src/mount/gates.rs is the
//! other side.  Both close all gates before the lease ends, so either may be stopped.
//! fstat(2) passes no gate, so the attributes of open files are closed with them.

use crate::ops::{Ops, State, Ticket};
use crate::state::TTL;
use crate::state::ttl::Ttl;
use crate::util::{lock, spawn, wait, wait_timeout};
use common::fs::InodeNo;
use common::msg::{CacheGrant, FusedToRaftd, Kernel};
use common::timing::GATE_MARGIN;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

impl State {
    /// Records that the kernel may have old permissions of `file`, whose invalidation is queued.
    pub(in crate::ops) fn add_stale_file(&mut self, file: InodeNo) {
        self.names.gates.add_stale_file(file);
        if let Some(inode) = self.inodes.get(file) {
            inode.is_access_revoked = true;
        }
    }

    /// Records how long raftd's grant, which has come with the attributes of `dir`, guarantees both
    /// the names in that directory and its permissions.
    pub(in crate::ops) fn note_gate_grant(&mut self, dir: InodeNo, cache: CacheGrant) {
        let gates = &mut self.names.gates;
        let ttl = Ttl::until(cache.names.min(cache.access));
        if ttl > gates.lease_left(dir) && self.inodes.is_known(dir) {
            gates.covered.insert(dir, ttl);
        }
    }
}

/// Starts the thread that closes the gates if raftd does not renew the lease.
pub(in crate::ops) fn start(ops: &Arc<Ops>) {
    let ops = ops.clone();
    spawn("gates", move || {
        let mut state = lock(&ops.state);
        loop {
            let gates = &state.names.gates;
            let left = gates.lease.left().saturating_sub(GATE_MARGIN);
            if !gates.must_close {
                state = wait(&ops.gates_opened, state);
            } else if left.is_zero() {
                ops.close_gates(&mut state);
            } else {
                state = wait_timeout(&ops.gates_opened, state, left);
            }
        }
    });
}

impl Ops {
    /// Handles CacheLease.  OpenBSD has no gates: there a recall only ends the grants to fused.
    pub(in crate::ops) fn on_cache_lease(&self, until: Duration) {
        let state = &mut *lock(&self.state);
        let gates = &mut state.names.gates;
        let is_linux = state.kernel == Kernel::Linux;
        gates.is_enabled = is_linux;
        gates.lease = Ttl::until(until);
        let has_lease = gates.has_lease();
        if is_linux && has_lease && !std::mem::replace(&mut gates.must_close, true) {
            self.gates_opened.notify_one();
        }
        state.attrs.barriers.is_cut_off &= !has_lease;
    }

    /// Returns the TTL for the reply to a GETATTR of `dir`: the long one if raftd's `grant` lasts
    /// until it is recalled, and otherwise `ttl`.  With the long one, `dir` is recorded as an open
    /// gate, which must be closed before the lease ends.
    pub(in crate::ops) fn open_gate(
        &self,
        state: &mut State,
        dir: InodeNo,
        grant: CacheGrant,
        ttl: Ttl,
    ) -> Ttl {
        let gates = &mut state.names.gates;
        if grant.names != CacheGrant::UNTIL_CLOSED || ttl.is_zero() || gates.is_closing() {
            return ttl;
        }
        gates.open.insert(dir);
        Ttl::after(TTL)
    }

    /// Queues an invalidation of the attributes of each open gate and each open file.
    /// Returns those for which one is now queued, so that the caller can wait for them.
    fn close_gates(&self, state: &mut State) -> Vec<InodeNo> {
        let mut open = Vec::from_iter(std::mem::take(&mut state.names.gates.open));
        if std::mem::take(&mut state.names.gates.must_close) {
            open.extend(state.inodes.open_files());
        }
        open.retain(|ino| self.invalidate_attrs_if_cached(state, *ino));
        open
    }

    /// Ends the lease, because the connection to raftd or this process ends.  Calls `then` once only
    /// the gates with a short TTL are open.
    pub fn end_cache_lease(&self, then: impl Fn(&Ops) + Send + Sync + 'static) {
        let mut state = lock(&self.state);
        state.names.gates.lease = Ttl::ZERO;
        let closed = self.close_gates(&mut state);
        drop(state);
        self.after_all_notified(closed, then);
    }

    /// Queues an invalidation of the attributes of `ino`, if the kernel may have cached any.
    /// Returns whether one is queued now, by this call or an earlier one.
    pub(in crate::ops) fn invalidate_attrs_if_cached(
        &self,
        state: &mut State,
        ino: InodeNo,
    ) -> bool {
        let has_attrs = state
            .inodes
            .kernel_cache(ino)
            .is_some_and(|it| it.has_attrs());
        if has_attrs && state.inodes.is_known(ino) {
            self.drop_cached_inode(state, ino, None);
        }
        self.invalidations.is_queued(ino)
    }

    /// Handles Recall, which raftd sends before a change.  It ends the grants for the names in the
    /// directories `names`, for the permissions of the inodes `access`, and for the `contents` of
    /// others, all given as ranges of inode numbers.  Answers Recalled once the kernel has dropped
    /// the affected attributes.
    pub(in crate::ops) fn recall(
        &self,
        [names, access, contents]: [&[Range<u64>]; 3],
        number: u64,
    ) {
        let mut state = lock(&self.state);
        let mut closed = Vec::new();
        for range in names.iter().filter(|range| !range.is_empty()) {
            let gates = &mut state.names.gates;
            let dirs = InodeNo(range.start)..InodeNo(range.end);
            for (_, ttl) in gates.covered.range_mut(dirs.clone()) {
                *ttl = Ttl::ZERO;
            }
            let next = |from| gates.names.next_gate(from).filter(|dir| *dir < dirs.end);
            closed.extend(std::iter::successors(next(dirs.start), |dir| {
                next(InodeNo(dir.0 + 1))
            }));
        }
        let is_all = access.iter().any(|range| range.end == u64::MAX);
        if is_all {
            state.names.gates.lease = Ttl::ZERO;
        }
        let mut files = Vec::new();
        for range in access.iter().filter(|range| !range.is_empty()) {
            for (ino, is_dir) in state
                .inodes
                .end_grants(InodeNo(range.start)..InodeNo(range.end))
            {
                if !is_all {
                    closed.extend(self.expire_names_of(&mut state, ino));
                }
                if is_dir {
                    closed.push(ino);
                } else {
                    files.extend((!is_all).then_some(ino));
                }
            }
        }
        closed.retain(|dir| self.invalidate_attrs_if_cached(&mut state, *dir));
        // raftd may have given up waiting, and then relies on the gates.
        files.retain(|file| self.invalidate_attrs_if_cached(&mut state, *file));
        for file in files {
            state.add_stale_file(file);
            closed.push(file);
        }
        let is_linux = state.kernel == Kernel::Linux;
        for range in contents.iter().filter(|range| !range.is_empty()) {
            let range = InodeNo(range.start)..InodeNo(range.end);
            for file in state.inodes.end_content_grants(range) {
                if is_linux && self.recall_attrs(&mut state, file) {
                    state.names.gates.add_stale_file(file);
                    closed.push(file);
                }
            }
        }
        drop(state);
        self.after_all_notified(closed, move |ops| {
            ops.control.send(&FusedToRaftd::Recalled { number });
        });
    }

    /// Queues an invalidation of the attributes of `file`, if the kernel may still use any.  Returns
    /// whether it may until that is done.
    fn recall_attrs(&self, state: &mut State, file: InodeNo) -> bool {
        let cache = state.inodes.kernel_cache(file);
        cache.is_some_and(|it| it.may_use_attrs()) && self.invalidate_attrs_if_cached(state, file)
    }

    /// Has the names of `ino` expired, and returns their directories.  Without a LOOKUP, Linux checks
    /// chmod(2), and removals from a sticky directory, against the owner that it has cached.
    pub(in crate::ops) fn expire_names_of(&self, state: &mut State, ino: InodeNo) -> Vec<InodeNo> {
        let names = &mut state.names;
        let mut dirs = Vec::new();
        for name in names.dentries.names(ino) {
            if names.gates.names.set_stale(name.clone()) {
                self.invalidations.push_entry(name.0, &name.1, None);
                dirs.push(name.0);
            }
        }
        dirs
    }

    /// Calls `then` once the queued invalidations of `inodes` have reached the kernel, or timed out.
    fn after_all_notified(
        &self,
        inodes: Vec<InodeNo>,
        then: impl Fn(&Ops) + Send + Sync + 'static,
    ) {
        if inodes.is_empty() {
            return then(self);
        }
        let shared = Arc::new((AtomicUsize::new(inodes.len()), then));
        for ino in inodes {
            let shared = shared.clone();
            self.after_inode_notified(ino, Ticket::until(self.deadline()), move |ops, _| {
                if shared.0.fetch_sub(1, Ordering::SeqCst) == 1 {
                    (shared.1)(ops);
                }
            });
        }
    }
}
