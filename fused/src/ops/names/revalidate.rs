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

//! Keeps a call from acting on the wrong inode because of a stale dentry.
//!
//! Linux resolves a path from its dentry cache and sends only the resulting inode.  If a remote
//! rename or unlink has changed any component, fused returns ESTALE, and the kernel walks the path
//! again with a LOOKUP for each name.  OPEN has its own read barrier (open.rs).  Creating a name
//! follows a failed LOOKUP, which had a barrier.  Other mutations get theirs here.
//!
//! If the retry arrives at the same inode, the program has named it through its working directory
//! or a descriptor, and the mutation proceeds.

use super::stale_dentries::WALK_USUAL;
use crate::ops::{AttrOut, Caller, Completion, Locked, OnResponse, Ops, Response, State, Ticket};
use crate::state::CacheMode;
use crate::util::lock;
use common::fs::{Cred, FsError, InodeNo, ReqId};
use common::lookup::{Call, Request};
use common::msg::{FsOp, FusedToRaftd};
use std::time::{Duration, Instant};

/// How the kernel resolved the target of a mutation.
#[derive(Clone, Copy)]
pub(in crate::ops) enum Resolution {
    /// Through a descriptor, or through names that have just been checked.
    Verified,
    Cached,
    /// Like `Cached`, but fused checked the names earlier, when it knew of this many removals.
    CachedAsOf(u64),
}

/// Why the path of a request may be stale.
#[derive(Clone, Copy)]
pub(in crate::ops) enum Suspect {
    /// This inode on it has lost a name.
    Inode(InodeNo),
    AnyPath,
}

impl State {
    /// Whether the kernel uses names without asking fused.
    pub(in crate::ops) fn kernel_caches_names(&self) -> bool {
        self.cache_mode == CacheMode::Kernel && !self.strict
    }

    /// The nearest of `ino` and its ancestors whose stale dentry thread `pid` may have used.
    pub(in crate::ops) fn stale_ancestor(&self, pid: u32, ino: InodeNo) -> Option<InodeNo> {
        if !self.names.stale_dentries.has_inodes() {
            return None;
        }
        let mut path = self.names.dentries.with_ancestors(ino);
        path.find(|at| {
            self.names.stale_dentries.has(*at, pid) && !self.names.estale.trusts(pid, *at)
        })
    }

    /// Whether the request that thread `pid` sent `at` may have reached `ino` through a stale dentry.
    pub(in crate::ops) fn suspect(&self, pid: u32, ino: InodeNo, at: Instant) -> Option<Suspect> {
        if !self.kernel_caches_names() {
            return None;
        }
        let is_any =
            self.names.stale_dentries.are_all_stale(pid, at) && !self.names.estale.trusts(pid, ino);
        let lost = self.stale_ancestor(pid, ino).map(Suspect::Inode);
        lost.or(is_any.then_some(Suspect::AnyPath))
    }

    /// Like `suspect`, for a mutation of `inodes`.  The retry of thread 0 could not be recognized.
    fn suspect_mutation(&self, pid: u32, inodes: &[InodeNo]) -> Option<Suspect> {
        let mut inodes = inodes.iter().filter(|_| pid != 0);
        inodes.find_map(|ino| self.suspect(pid, *ino, Instant::now()))
    }

    /// Whether a program may have a descriptor of `ino`.  The kernel opens FIFOs and devices itself.
    pub(in crate::ops) fn may_be_open(&mut self, ino: InodeNo) -> bool {
        let has_handle = self.inodes.if_active(ino).is_some_and(|a| a.opens > 0);
        let is_visible = self.inodes.get(ino).is_some_and(|i| i.opens_are_visible());
        has_handle || !is_visible || self.names.dir_streams.is_open(ino)
    }

    /// Reports one link for a deleted file that the kernel may have just reached through a stale
    /// dentry.  With no links Linux would fail link(2) itself; this way it sends LINK, gets ESTALE
    /// and looks the name up again.
    pub(in crate::ops) fn mask_zero_nlink(&mut self, mut out: AttrOut) -> AttrOut {
        let (ino, now) = (out.attr.ino, Instant::now());
        let is_nameless = out.attr.nlink == 0 && !out.attr.is_dir() && !self.may_be_open(ino);
        if is_nameless && !self.names.stale_dentries.names_of(ino, now).is_empty() {
            (out.attr.nlink, out.ttl) = (1, Duration::ZERO);
        }
        out
    }

    /// The message for `op`.  If the kernel may have used cached dentries, it is `ReqByPath`, which
    /// raftd rejects if other mounts have removed more names than the `seen` that fused knows of.
    pub(in crate::ops) fn request_message(
        &self,
        resolution: Resolution,
        id: ReqId,
        cred: Cred,
        op: FsOp,
    ) -> FusedToRaftd {
        let seen = match resolution {
            Resolution::Verified => None,
            Resolution::Cached => Some(self.names.lost_name_count),
            Resolution::CachedAsOf(seen) => Some(seen),
        };
        match seen.filter(|_| self.kernel_caches_names()) {
            Some(seen) => FusedToRaftd::ReqByPath { id, cred, op, seen },
            None => FusedToRaftd::Req { id, cred, op },
        }
    }
}

impl Ops {
    /// Calls `then`, which replies with ESTALE, once the kernel has dropped the stale dentry or moved
    /// it, or at the deadline of `ticket`.  A retry that met it would detach the mounts below it.
    pub(in crate::ops) fn after_stale_dentry(
        &self,
        mut state: Locked,
        suspect: Suspect,
        ticket: Ticket,
        then: impl FnOnce(&Ops) + Send + 'static,
    ) {
        let lost = match suspect {
            Suspect::Inode(ino) => Some(ino),
            Suspect::AnyPath => None,
        };
        if state.names.stale_dentries.waiters(lost).is_none() {
            drop(state);
            return then(self);
        }
        let id = self.defer_reply(&mut state, ticket, |ops, _| then(ops));
        if let Some(waiters) = state.names.stale_dentries.waiters(lost) {
            waiters.push(id);
        }
    }

    /// Fails a mutation with `Moved` (ESTALE).  The wait is short, because the caller may have locked
    /// a directory that the invalidation needs.
    fn refuse_stale(&self, state: Locked, suspect: Suspect, then: impl OnResponse) {
        let ticket = Ticket::until(Instant::now() + WALK_USUAL);
        self.after_stale_dentry(state, suspect, ticket, move |ops| {
            then(ops, Response::local(ticket, 0, Err(FsError::Moved)));
        });
    }

    /// Checks a mutation of `ino` itself for stale dentries.  `then` gets `Moved` (ESTALE) if the
    /// kernel may have followed one, and `CachedAsOf` if raftd must check too.
    ///
    /// The requests of chmod(2) and fchmod(2) look the same, and the kernel does not retry the
    /// latter.  So if the inode may be open, the lookup process is asked which call it is.  The
    /// thread that has created an open file does not wait for raftd, nor for that answer unless
    /// a stale dentry is already known.
    pub(in crate::ops) fn check_path(
        &self,
        pid: u32,
        ino: InodeNo,
        then: impl FnOnce(&Ops, Result<Resolution, FsError>) + Send + 'static,
    ) {
        let mut state = lock(&self.state);
        let is_checked =
            state.creating_handle(pid, ino).is_some() || state.names.estale.trusts(pid, ino);
        let is_suspect = state.suspect_mutation(pid, &[ino]).is_some();
        let is_verified = !state.kernel_caches_names() || (is_checked && !is_suspect);
        let may_be_open = state.may_be_open(ino);
        // Without a recognizable retry, a second `Moved` could reach the program.
        let is_dir = state.inodes.get(ino).is_none_or(|inode| inode.is_dir());
        drop(state);
        let by_path = move |ops: &Ops, call| {
            let state = lock(&ops.state);
            match (call, state.suspect_mutation(pid, &[ino])) {
                (Call::Changes, Some(suspect)) => {
                    ops.refuse_stale(state, suspect, |ops, _| then(ops, Err(FsError::Moved)));
                }
                (Call::Changes, None) => {
                    // A removal that arrives from now on is unchecked, so raftd must find it.
                    let resolution = Resolution::CachedAsOf(state.names.lost_name_count);
                    drop(state);
                    then(ops, Ok(resolution));
                }
                _ => {
                    drop(state);
                    then(ops, Ok(Resolution::Verified));
                }
            }
        };
        if is_verified || (pid == 0 && (may_be_open || is_dir)) {
            by_path(self, Call::Unknown);
        } else if may_be_open {
            let ticket = Ticket::until(self.deadline());
            self.ask_lookup_process(Request::Thread(pid, b""), ticket, by_path);
        } else {
            by_path(self, Call::Changes);
        }
    }

    /// Sends `op`, which creates a name in `dir`.  The preceding LOOKUP has brought fused up to date
    /// on `dir`; only LINK needs raftd's check too, for its source inode.
    pub(in crate::ops) fn send_create(
        &self,
        caller: Caller,
        dir: InodeNo,
        op: FsOp,
        then: impl OnResponse,
    ) {
        let caller = self.creator_in(caller, dir, &op);
        let inodes = match op {
            FsOp::Link { ino, .. } => (vec![dir, ino], Resolution::Cached),
            _ => (vec![dir], Resolution::Verified),
        };
        self.request_by_path(self.deadline(), caller, inodes, op, Box::new(then));
    }

    /// Sends `op`, whose targets `inodes` the kernel may have resolved from cached dentries.  Fails
    /// with `Moved` (ESTALE) if one of those is stale.  Unless the resolution is `Verified`, raftd
    /// first checks for removals of names whose invalidations fused has not received.
    pub(in crate::ops) fn request_by_path(
        &self,
        deadline: Instant,
        caller: Caller,
        (inodes, resolution): (Vec<InodeNo>, Resolution),
        op: FsOp,
        then: Box<dyn OnResponse>,
    ) {
        let mut state = lock(&self.state);
        if let Some(e) = state.local_refusal(&self.mount, &op) {
            drop(state);
            return then(self, Response::local(Ticket::until(deadline), 0, Err(e)));
        }
        if let Some(suspect) = state.suspect_mutation(caller.pid, &inodes) {
            return self.refuse_stale(state, suspect, then);
        }
        let again = op.clone();
        let then = move |ops: &Ops, response: Response<'_>| match response.result {
            // Some name was removed remotely, perhaps on another path.  All invalidations from
            // before the call have arrived by now, so check again and send without a barrier.
            Err(FsError::Moved) => {
                let inodes = (inodes, Resolution::Verified);
                ops.request_by_path(deadline, caller, inodes, again, then);
            }
            _ => then(ops, response),
        };
        let then = Completion::Callback(Box::new(then));
        let id = self.register(&mut state, deadline, &op, then);
        let req = state.request_message(resolution, id, caller.cred, op);
        drop(state);
        self.control.send(&req);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_after_the_check_does_not_count_as_seen() {
        let state = State {
            cache_mode: CacheMode::Kernel,
            lost_name_count: 8,
            ..State::default()
        };
        let (id, cred, checked) = (ReqId(1), Cred::default(), Resolution::CachedAsOf(7));
        let message = state.request_message(checked, id, cred, FsOp::Statfs);
        assert!(matches!(message, FusedToRaftd::ReqByPath { seen: 7, .. }));
    }
}
