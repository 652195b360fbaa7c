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

//! Changes of what a program has named by a path.  fused only.
//!
//! Linux walks by names that it keeps, and sends the inode to which they led it.
//! Where others have given one of them a new meaning, at whatever depth, that is
//! the wrong one: the kernel is told ESTALE, and walks once more, asking for each
//! name.  OPEN has its barrier and its check in contents.rs; what is made comes
//! after a LOOKUP which found no such name, and that has had a barrier for its
//! directory; the rest gets one here, and so does the file that gets another name.
//!
//! A program that works in a directory, or names a file by a descriptor, comes
//! back to the same inode, and means it.

use super::{AttrOut, Caller, Ops, State};
use super::{Completion, OnResponse, Response};
use crate::state::CacheMode;
use crate::util::lock;
use common::conf::Mount;
use common::fs::{Cred, FsError, InodeNo, ReqId};
use common::msg::{FsOp, FusedToRaftd};
use std::time::{Duration, Instant};

/// More directories than this no path has that a program can name.
const DEPTH_MAX: usize = 2048;

/// How the kernel has come to what is to be changed.
#[derive(Clone, Copy)]
pub(super) enum Resolution {
    /// By a descriptor, or names that it has just asked for.
    Verified,
    Cached,
}

impl State {
    /// What has lost a name by which the kernel may have come to the inode: that
    /// one itself or a directory above.
    pub(super) fn stale_ancestor(&self, ino: InodeNo) -> Option<InodeNo> {
        self.stale_ancestor_path(ino).map(|(at, _)| at)
    }

    /// The same, with the names that lead down from there to a directory.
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

    /// Whether the kernel shall walk to these once more.
    fn must_rewalk(&mut self, pid: u32, inodes: &[InodeNo]) -> bool {
        let lost = |ino: &InodeNo| self.stale_ancestor(*ino).is_some();
        // Of a thread without a number it is not known when it comes back.
        let known = self.cache_mode == CacheMode::Kernel && pid != 0;
        known
            && inodes.iter().any(lost)
            && self.estale.begin_if_unverified(pid, inodes, Instant::now())
    }

    /// Whether a program can have named the inode by a path alone.
    fn is_named_by_path(&mut self, ino: InodeNo) -> bool {
        let Some(inode) = self.inodes.get(ino).filter(|i| i.opens_are_visible) else {
            return false;
        };
        inode.if_active().is_none_or(|active| active.opens == 0)
    }

    /// Linux fails link(2) by itself for a file without links.  One to which it may have
    /// just come by its last name has that for the moment: so LINK comes, and is told to walk
    /// once more.
    pub(super) fn mask_zero_nlink(&mut self, mut known: AttrOut) -> AttrOut {
        let ino = known.attr.ino;
        let is_nameless = known.attr.nlink == 0 && self.is_named_by_path(ino);
        if is_nameless && !self.stale_dentries.names_of(ino, Instant::now()).is_empty() {
            (known.attr.nlink, known.ttl) = (1, Duration::ZERO);
        }
        known
    }

    /// For a change of the inode itself, why it is not even sent; or how it is.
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

    pub(super) fn request_message(
        &self,
        resolution: Resolution,
        id: ReqId,
        cred: Cred,
        op: FsOp,
    ) -> FusedToRaftd {
        // Of these names are asked for each time.
        let uncached = self.strict || self.cache_mode == CacheMode::Fused;
        let seen = self.lost_name_count;
        match resolution {
            Resolution::Cached if !uncached => FusedToRaftd::ReqByPath { id, cred, op, seen },
            _ => FusedToRaftd::Req { id, cred, op },
        }
    }
}

impl Ops {
    /// Makes a name in a directory to which the kernel has walked.
    pub(super) fn request_new_entry(
        &self,
        caller: Caller,
        parent: InodeNo,
        op: FsOp,
        then: impl FnOnce(&Ops, Response<'_>) + Send + 'static,
    ) {
        if let FsOp::Link { ino, .. } = op {
            let inodes = (vec![parent, ino], Resolution::Cached);
            return self.request_by_path(self.deadline(), caller, inodes, op, Box::new(then));
        }
        if lock(&self.state).must_rewalk(caller.pid, &[parent]) {
            return then(
                self,
                Response::failed(ReqId(0), self.deadline(), FsError::Moved),
            );
        }
        self.request(caller.cred, op, move |ops, response| {
            lock(&ops.state)
                .dir_cache
                .record_writer(caller.pid, &response.dirs);
            then(ops, response);
        });
    }

    /// Changes names in directories to which the kernel has walked.
    pub(super) fn request_by_path(
        &self,
        deadline: Instant,
        caller: Caller,
        (inodes, resolution): (Vec<InodeNo>, Resolution),
        op: FsOp,
        then: OnResponse,
    ) {
        let mut state = lock(&self.state);
        let refused = match state.local_refusal(&self.mount, &op) {
            None if state.must_rewalk(caller.pid, &inodes) => Some(FsError::Moved),
            refused => refused,
        };
        if let Some(e) = refused {
            drop(state);
            return then(self, Response::failed(ReqId(0), deadline, e));
        }
        let again = op.clone();
        let then = move |ops: &Ops, response: Response<'_>| match response.result {
            // Something has moved: perhaps not on this way.  All that was done before
            // the program called is known here now.
            Err(FsError::Moved) => {
                ops.request_by_path(
                    deadline,
                    caller,
                    (inodes, Resolution::Verified),
                    again,
                    then,
                );
            }
            _ => {
                lock(&ops.state)
                    .dir_cache
                    .record_writer(caller.pid, &response.dirs);
                then(ops, response);
            }
        };
        let id = self.register(
            &mut state,
            deadline,
            &op,
            Completion::Callback(Box::new(then)),
        );
        let req = state.request_message(resolution, id, caller.cred, op);
        drop(state);
        self.control.send(&req);
    }
}
