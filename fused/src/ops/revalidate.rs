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

use super::{Answer, OnAnswer, Then};
use super::{Caller, Known, Ops, State};
use crate::state::Keeper;
use crate::util::lock;
use common::conf::Mount;
use common::fs::{Cred, FsError, InodeNo, ReqId};
use common::msg::{FsOp, FusedToRaftd};
use std::time::{Duration, Instant};

/// More directories than this no path has that a program can name.
const DEPTH_MAX: usize = 2048;

/// How the kernel has come to what is to be changed.
#[derive(Clone, Copy)]
pub(super) enum Way {
    /// By a descriptor, or names that it has just asked for.
    Certain,
    ByPath,
}

impl State {
    /// What has lost a name by which the kernel may have come to the inode: that
    /// one itself or a directory above.
    pub(super) fn lost_on_the_way(&self, ino: InodeNo) -> Option<InodeNo> {
        self.lost_above(ino).map(|(at, _)| at)
    }

    /// The same, with the names that lead down from there to a directory.
    pub(super) fn lost_above(&self, ino: InodeNo) -> Option<(InodeNo, Vec<Vec<u8>>)> {
        if self.lost.is_empty() {
            return None;
        }
        let (mut at, mut below) = (ino, Vec::new());
        while !self.lost.has(at) {
            let (parent, name) = self.inodes.found(at)?;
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
    fn leads_astray(&mut self, pid: u32, ways: &[InodeNo]) -> bool {
        let lost = |ino: &InodeNo| self.lost_on_the_way(*ino).is_some();
        // Of a thread without a number it is not known when it comes back.
        let known = self.keeper == Keeper::Kernel && pid != 0;
        known && ways.iter().any(lost) && self.retries.begin_lost(pid, ways, Instant::now())
    }

    /// Whether a program can have named the inode by a path alone.
    fn is_by_path(&mut self, ino: InodeNo) -> bool {
        let Some(inode) = self.inodes.get(ino).filter(|i| i.opens_are_told) else {
            return false;
        };
        inode.if_busy().is_none_or(|busy| busy.opens == 0)
    }

    /// Linux fails link(2) by itself for a file without links.  One to which it may have
    /// just come by its last name has that for the moment: so LINK comes, and is told to walk
    /// once more.
    pub(super) fn with_lost_name(&mut self, mut known: Known) -> Known {
        let ino = known.attr.ino;
        let is_nameless = known.attr.nlink == 0 && self.is_by_path(ino);
        if is_nameless && !self.lost.names_of(ino, Instant::now()).is_empty() {
            (known.attr.nlink, known.ttl) = (1, Duration::ZERO);
        }
        known
    }

    /// For a change of the inode itself, why it is not even sent; or how it is.
    pub(super) fn way_to(
        &mut self,
        mount: &Mount,
        pid: u32,
        ino: InodeNo,
        op: &FsOp,
    ) -> Result<Way, FsError> {
        if let Some(e) = self.refuse(mount, op) {
            return Err(e);
        }
        let again = self.retries.take_moved(pid, Instant::now());
        if !self.is_by_path(ino) {
            return Ok(Way::Certain);
        }
        match self.leads_astray(pid, &[ino]) {
            true => Err(FsError::Moved),
            false if again => Ok(Way::Certain),
            false => Ok(Way::ByPath),
        }
    }

    pub(super) fn request(&self, way: Way, id: ReqId, cred: Cred, op: FsOp) -> FusedToRaftd {
        // Of these names are asked for each time.
        let certain = self.strict || self.keeper == Keeper::Fused;
        let seen = self.moved;
        match way {
            Way::ByPath if !certain => FusedToRaftd::ReqByPath { id, cred, op, seen },
            _ => FusedToRaftd::Req { id, cred, op },
        }
    }
}

impl Ops {
    /// Makes a name in a directory to which the kernel has walked.
    pub(super) fn ask_to_make(
        &self,
        caller: Caller,
        parent: InodeNo,
        op: FsOp,
        then: impl FnOnce(&Ops, Answer<'_>) + Send + 'static,
    ) {
        if let FsOp::Link { ino, .. } = op {
            let ways = (vec![parent, ino], Way::ByPath);
            return self.ask_by_path(self.deadline(), caller, ways, op, Box::new(then));
        }
        if lock(&self.state).leads_astray(caller.pid, &[parent]) {
            return then(
                self,
                Answer::failed(ReqId(0), self.deadline(), FsError::Moved),
            );
        }
        self.ask(caller.cred, op, move |ops, answer| {
            lock(&ops.state).dirs.changed_by(caller.pid, &answer.dirs);
            then(ops, answer);
        });
    }

    /// Changes names in directories to which the kernel has walked.
    pub(super) fn ask_by_path(
        &self,
        deadline: Instant,
        caller: Caller,
        (ways, way): (Vec<InodeNo>, Way),
        op: FsOp,
        then: OnAnswer,
    ) {
        let mut state = lock(&self.state);
        let refused = match state.refuse(&self.mount, &op) {
            None if state.leads_astray(caller.pid, &ways) => Some(FsError::Moved),
            refused => refused,
        };
        if let Some(e) = refused {
            drop(state);
            return then(self, Answer::failed(ReqId(0), deadline, e));
        }
        let again = op.clone();
        let then = move |ops: &Ops, answer: Answer<'_>| match answer.result {
            // Something has moved: perhaps not on this way.  All that was done before
            // the program called is known here now.
            Err(FsError::Moved) => {
                ops.ask_by_path(deadline, caller, (ways, Way::Certain), again, then);
            }
            _ => {
                lock(&ops.state).dirs.changed_by(caller.pid, &answer.dirs);
                then(ops, answer);
            }
        };
        let id = self.register(&mut state, deadline, &op, Then::Answer(Box::new(then)));
        let req = state.request(way, id, caller.cred, op);
        drop(state);
        self.control.send(&req);
    }
}
