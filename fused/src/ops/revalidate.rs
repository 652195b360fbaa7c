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

//! Keeps a mutation from acting on the wrong inode because of a stale dentry.
//!
//! Linux resolves a path from its dentry cache and sends only the resulting inode.  If a remote
//! rename or unlink has changed any component, fused returns ESTALE, and the kernel walks the path
//! again with a LOOKUP for each name.  OPEN has its own read barrier and check (open.rs).  Creating
//! a name follows a failed LOOKUP, which had a barrier.  Other mutations get theirs here.
//!
//! If the retry arrives at the same inode, the program has named it through its working directory
//! or a descriptor, and the mutation proceeds.

use super::{AttrOut, Caller, Completion, OnResponse, Ops, Response, Slot, State};
use crate::state::CacheMode;
use crate::util::lock;
use common::conf::Mount;
use common::fs::{Cred, FsError, InodeNo, ReqId};
use common::msg::{FsOp, FusedToRaftd};
use std::time::{Duration, Instant};

/// No path that a program can pass has more components.
const DEPTH_MAX: usize = 2048;

/// How the kernel resolved the target of a mutation.
#[derive(Clone, Copy)]
pub(super) enum Resolution {
    /// Through a descriptor, or through names that have just been checked.
    Verified,
    Cached,
}

impl State {
    /// Finds the nearest of `ino` and its ancestors that has lost a name through a remote change.
    /// Returns it and the names that lead down from it to directory `ino`.
    pub(super) fn stale_ancestor_path(&self, ino: InodeNo) -> Option<(InodeNo, Vec<Vec<u8>>)> {
        if self.stale_dentries.is_empty() {
            return None;
        }
        let (mut at, mut below) = (ino, Vec::new());
        while !self.stale_dentries.has(at) {
            let (parent, name) = self.inodes.parent_of(at)?;
            if below.len() >= DEPTH_MAX {
                return None;
            }
            below.push(name.to_vec());
            at = parent;
        }
        below.reverse();
        Some((at, below))
    }

    /// Whether thread `pid` must get ESTALE, because it may have reached one of `inodes` through a
    /// stale dentry and has not retried yet.
    fn must_rewalk(&mut self, pid: u32, inodes: &[InodeNo]) -> bool {
        let lost = |ino: &InodeNo| self.stale_ancestor_path(*ino).is_some();
        // The retry of a thread with pid 0 could not be recognized.
        let can_retry = self.cache_mode == CacheMode::Kernel && pid != 0;
        can_retry
            && inodes.iter().any(lost)
            && self.estale.begin_if_unverified(pid, inodes, Instant::now())
    }

    /// Whether `ino` can only have been named by a path, because it has no open descriptor.
    fn is_named_by_path(&mut self, ino: InodeNo) -> bool {
        let Some(inode) = self.inodes.get(ino).filter(|i| i.opens_are_visible) else {
            return false;
        };
        inode.if_active().is_none_or(|active| active.opens == 0)
    }

    /// Reports one link for a deleted file that the kernel may have just reached through a stale
    /// dentry.  With no links Linux would fail link(2) itself; this way it sends LINK, gets ESTALE
    /// and looks the name up again.
    pub(super) fn mask_zero_nlink(&mut self, mut out: AttrOut) -> AttrOut {
        let ino = out.attr.ino;
        let is_nameless = out.attr.nlink == 0 && self.is_named_by_path(ino);
        if is_nameless && !self.stale_dentries.names_of(ino, Instant::now()).is_empty() {
            (out.attr.nlink, out.ttl) = (1, Duration::ZERO);
        }
        out
    }

    /// Checks a mutation of `ino` itself for stale dentries.  Fails with `Moved` (ESTALE) if the
    /// kernel may have followed one.  Returns `Cached` if raftd must check too, and `Verified` if
    /// the inode may have been named by a descriptor or the call is already being retried.
    pub(super) fn check_path(
        &mut self,
        mount: &Mount,
        pid: u32,
        ino: InodeNo,
        op: &FsOp,
    ) -> Result<Resolution, FsError> {
        if let Some(e) = self.local_refusal(mount, op) {
            return Err(e);
        }
        let again = self.estale.take_moved(pid, Instant::now());
        if !self.is_named_by_path(ino) {
            return Ok(Resolution::Verified);
        }
        match self.must_rewalk(pid, &[ino]) {
            true => Err(FsError::Moved),
            false if again => Ok(Resolution::Verified),
            false => Ok(Resolution::Cached),
        }
    }

    /// The message for `op`.  If the kernel may have used cached dentries, it is `ReqByPath`, which
    /// raftd rejects if other mounts have removed more names than the `seen` that fused knows of.
    pub(super) fn request_message(
        &self,
        resolution: Resolution,
        id: ReqId,
        cred: Cred,
        op: FsOp,
    ) -> FusedToRaftd {
        // In these modes the kernel looks up every name each time.
        let uncached = self.strict || self.cache_mode == CacheMode::Fused;
        let seen = self.lost_name_count;
        match resolution {
            Resolution::Cached if !uncached => FusedToRaftd::ReqByPath { id, cred, op, seen },
            _ => FusedToRaftd::Req { id, cred, op },
        }
    }
}

impl Ops {
    /// Sends `op`, which creates a name in `dir`, or fails with `Moved` (ESTALE) if the path may
    /// have had a stale dentry.  The preceding LOOKUP has brought fused up to date on `dir`;
    /// only LINK needs raftd's check too, for its source inode.
    pub(super) fn send_create(
        &self,
        caller: Caller,
        dir: InodeNo,
        op: FsOp,
        then: impl OnResponse,
    ) {
        if let FsOp::Link { ino, .. } = op {
            let inodes = (vec![dir, ino], Resolution::Cached);
            return self.request_by_path(self.deadline(), caller, inodes, op, Box::new(then));
        }
        if lock(&self.state).must_rewalk(caller.pid, &[dir]) {
            let slot = Slot::until(self.deadline());
            return then(self, Response::local(slot, 0, Err(FsError::Moved)));
        }
        self.request(caller.cred, op, then);
    }

    /// Sends `op`, whose targets `inodes` the kernel may have resolved from cached dentries.  Fails
    /// with `Moved` (ESTALE) if one of those is stale.  With `Resolution::Cached`, raftd first
    /// checks for removals of names that fused has not heard of yet.
    pub(super) fn request_by_path(
        &self,
        deadline: Instant,
        caller: Caller,
        (inodes, resolution): (Vec<InodeNo>, Resolution),
        op: FsOp,
        then: Box<dyn OnResponse>,
    ) {
        let mut state = lock(&self.state);
        let refused = match state.local_refusal(&self.mount, &op) {
            None if state.must_rewalk(caller.pid, &inodes) => Some(FsError::Moved),
            refused => refused,
        };
        if let Some(e) = refused {
            drop(state);
            return then(self, Response::local(Slot::until(deadline), 0, Err(e)));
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
