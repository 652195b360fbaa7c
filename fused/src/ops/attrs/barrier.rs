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

//! Read barriers for the inodes whose contents raftd has not granted, because they may be changing.
//!
//! Calls on open files work without a quorum.  So they wait for a barrier only briefly, unless raftd
//! says that it is in touch with the leader.  After such a timeout the node counts as *cut off*, and
//! they do not wait again until it has a lease.

use crate::ops::errno::errno;
use crate::ops::{OnResume, Ops, Response, State};
use crate::util::lock;
use common::fs::{Cred, FsError, InodeNo};
use common::msg::FsOp;
use common::timing::BARRIER_PATIENCE;
use std::collections::HashMap;
use std::time::Instant;

/// The table of threads is cleared at this size.
const THREADS_MAX: usize = 4096;

#[derive(Default)]
pub(in crate::ops) struct Barriers {
    pub is_cut_off: bool,
    /// On Linux, the file of each thread whose last GETATTR has passed a barrier.
    passed: HashMap<u32, InodeNo>,
}

impl Barriers {
    /// Records a GETATTR of thread `pid`, with its file if it has `passed` a barrier.
    pub(super) fn note_getattr(&mut self, pid: u32, passed: Option<InodeNo>) {
        if self.passed.len() >= THREADS_MAX {
            self.passed.clear();
        }
        match passed.filter(|_| pid != 0) {
            Some(ino) => self.passed.insert(pid, ino),
            None => self.passed.remove(&pid),
        };
    }
}

impl State {
    /// Whether fused has been notified of every acknowledged change to `ino`, or need not be.  On a
    /// `strict` mount, raftd passes a barrier for each request.
    pub(in crate::ops) fn is_current(&mut self, ino: InodeNo) -> bool {
        let is_granted = self.inodes.get(ino).is_some_and(|it| it.is_granted);
        !self.needs_lease
            || is_granted && self.names.gates.has_lease()
            || self.read_lease.as_ref().is_some_and(|it| it.covers(&[ino]))
    }

    /// Whether the open(2) of `ino` by thread `pid` has passed a barrier already.  If Linux has no
    /// valid attributes, each open(2) sends a GETATTR to check the permission.
    pub(in crate::ops) fn take_passed_barrier(&mut self, pid: u32, ino: InodeNo) -> bool {
        let has_passed = self.attrs.barriers.passed.remove(&pid) == Some(ino);
        let cache = self.inodes.kernel_cache(ino);
        has_passed && cache.is_some_and(|it| !it.may_use_attrs())
    }
}

impl Ops {
    /// Asks raftd for the attributes of `ino` after a read barrier.  `then` gets None if the node
    /// has no quorum or is cut off.
    pub(super) fn request_current(
        &self,
        cred: Cred,
        ino: InodeNo,
        then: impl FnOnce(&Ops, Option<Response<'_>>) + Send + 'static,
    ) {
        let state = lock(&self.state);
        let is_hopeless = !state.quorum || state.attrs.barriers.is_cut_off;
        drop(state);
        if is_hopeless {
            return then(self, None);
        }
        let until = Instant::now() + BARRIER_PATIENCE;
        let op = FsOp::GetattrCurrent { ino };
        self.request_until(until, cred, op, move |ops, response| {
            match response.result {
                // Progress would have moved the deadline.
                Err(FsError::TimedOut) if response.ticket.deadline <= until => {
                    lock(&ops.state).attrs.barriers.is_cut_off = true;
                    then(ops, None);
                }
                Err(FsError::NoQuorum) => then(ops, None),
                _ => then(ops, Some(response)),
            }
        });
    }

    /// Calls `then` once fused has been notified of every acknowledged change to `ino`, or the node
    /// turns out to be cut off.  It gets an error only if the node lags beyond the mount's timeout.
    pub(in crate::ops) fn after_barrier(&self, cred: Cred, ino: InodeNo, then: impl OnResume) {
        if lock(&self.state).is_current(ino) {
            return then(self, Ok(()));
        }
        self.request_current(cred, ino, move |ops, response| match response {
            Some(response) if response.result == Err(FsError::TimedOut) => {
                then(ops, Err(errno(FsError::TimedOut)));
            }
            Some(response) => {
                if let Some(inode) = lock(&ops.state).inodes.get(ino) {
                    inode.is_granted |= response.cache.contents;
                }
                then(ops, Ok(()));
            }
            None => then(ops, Ok(())),
        });
    }
}
