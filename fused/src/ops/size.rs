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

//! That Linux has the size which a program must see: who looks at it, and when
//! pages may be dropped.  given.rs has the reasons.  fused only.

use super::errno::errno;
use super::request::unexpected;
use super::OnRelease;
use super::{Ops, State};
use crate::state::invalidate::{News, NO_NAME};
use crate::util::lock;
use common::fs::{Cred, InodeNo, ReqId};
use common::msg::{FsOp, FsRep};
use nix::errno::Errno;
use std::sync::MutexGuard;
use std::time::Instant;

impl State {
    /// The thread is answered attributes of the inode, as of `index`.
    pub(super) fn answered(&mut self, pid: u32, ino: InodeNo, index: u64) {
        let old = self.changes.inode_since(ino, index);
        let Some(inode) = self.inodes.get(ino).filter(|i| i.given.is_unsure()) else {
            return;
        };
        let changing = inode.if_busy().is_some_and(|busy| busy.pending.is_any());
        let last = !old && !changing && inode.is_newest(index);
        self.threads
            .answered(pid, ino, &inode.given, last, Instant::now());
    }
}

impl Ops {
    /// A thread asks for something, and waits for the answer.
    pub fn asks(&self, pid: u32) {
        let mut state = lock(&self.state);
        if let Some((ino, round)) = state.threads.asks(pid) {
            if let Some(inode) = state.inodes.get(ino) {
                inode.given.taken(round);
            }
        }
        if let Some(ino) = state.threads.has_looked(pid) {
            self.looked(state, ino);
        }
    }

    /// The thread unlocks or closes the inode.
    pub fn ends_looking(&self, pid: u32, ino: InodeNo) {
        let mut state = lock(&self.state);
        if state.threads.ends_looking(pid, ino) {
            self.looked(state, ino);
        }
    }

    fn looked(&self, mut state: MutexGuard<'_, State>, ino: InodeNo) {
        let inode = state.inodes.get(ino);
        if inode.is_some_and(|inode| inode.given.looked()) {
            drop(state);
            self.drop_old_pages(ino);
        }
    }

    /// A notification of the inode has returned.
    pub fn notified(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        let now = state.threads.tick();
        if let Some(inode) = state.inodes.get(ino) {
            if !self.invalidations.is_queued(ino) {
                inode.given.notified(now);
            }
        }
    }

    /// Pages from there on are old: they go as soon as nobody looks.
    pub(super) fn stale_pages(&self, state: &mut State, ino: InodeNo, from: u64) {
        let now = Instant::now();
        let inode = state.inodes.get(ino);
        match inode.and_then(|inode| inode.given.keep_pages(from, now)) {
            Some(Some(until)) => {
                state.old.entry(ino).or_default();
                self.hold(state, ReqId(0), until, move |ops, _| {
                    ops.drop_old_pages(ino);
                });
            }
            Some(None) => (),
            None => self.drop_inode(state, ino, Some(from)),
        }
    }

    fn drop_old_pages(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        // A kernel that has forgotten the inode has no pages of it.
        if let Some(inode) = state.inodes.get(ino).filter(|inode| inode.given.is_old()) {
            let Some(from) = inode.given.take_old(Instant::now()) else {
                return;
            };
            self.drop_inode(&mut state, ino, Some(from));
        }
        let held = state.old.remove(&ino).unwrap_or_default();
        drop(state);
        held.into_iter().for_each(|id| self.unhold(id));
    }

    /// Gives the answer when the kernel has dropped all that is old of the
    /// inode, also pages that wait for somebody.
    pub(super) fn after_old_pages(
        &self,
        ino: InodeNo,
        id: ReqId,
        deadline: Instant,
        then: OnRelease,
    ) {
        let mut state = lock(&self.state);
        if !state.old.contains_key(&ino) {
            drop(state);
            return self.after_invalidation(ino, id, deadline, then);
        }
        let id = self.hold(&mut state, id, deadline, move |ops, done| match done {
            Ok(()) => ops.after_invalidation(ino, id, deadline, then),
            Err(e) => then(ops, Err(e)),
        });
        state.old.entry(ino).or_default().push(id);
    }

    /// Gives the answer when the kernel has dropped all that is old now, of
    /// whatever inode or name.
    pub(super) fn after_all(&self, id: ReqId, deadline: Instant, then: OnRelease) {
        let old = lock(&self.state).old.keys().copied().collect();
        self.after_all_of(old, id, deadline, then);
    }

    fn after_all_of(&self, mut old: Vec<InodeNo>, id: ReqId, deadline: Instant, then: OnRelease) {
        let Some(ino) = old.pop() else {
            return self.after_queued(id, deadline, then);
        };
        let next = move |ops: &Ops, done: Result<(), Errno>| match done {
            Ok(()) => ops.after_all_of(old, id, deadline, then),
            Err(e) => then(ops, Err(e)),
        };
        self.after_old_pages(ino, id, deadline, Box::new(next));
    }

    /// Gives the answer to a thread that has opened or locked the inode.  What it
    /// reads through the pages ends where the kernel knows the end to be.  That
    /// asks before; but a write(2) of another program makes it drop the answer.
    /// So it is told, if it may know of a smaller size.
    pub(super) fn tell_end(
        &self,
        (pid, ino): (u32, InodeNo),
        id: ReqId,
        deadline: Instant,
        then: OnRelease,
    ) {
        let mut state = lock(&self.state);
        let inode = state.inodes.get(ino);
        let unsure = inode.is_some_and(|inode| inode.given.is_unsure());
        drop(state);
        if !unsure {
            return self.before_look((pid, ino), id, deadline, then);
        }
        self.ask_end(ino, deadline, move |ops, end| {
            let (index, size, _) = match end {
                Ok(end) => end,
                Err(e) => return then(ops, Err(e)),
            };
            let mut state = lock(&ops.state);
            let inode = state.inodes.get(ino);
            let (least, settled) = inode.map_or((u64::MAX, true), |inode| {
                inode.given.told_end(index, size);
                let settled = inode.given.is_settled(Instant::now());
                (inode.given.least_size(), settled)
            });
            let grown = size > least;
            if !grown && settled {
                drop(state);
                return ops.before_look((pid, ino), id, deadline, then);
            }
            if grown {
                // What was written to a mapping of the last page must be in the file
                // before that is told to end there.
                ops.drop_inode(&mut state, ino, Some(least.saturating_sub(1)));
            }
            drop(state);
            // Who changes the attributes holds the inode until the kernel has taken
            // the answer, which may have an older size, also a larger one.  To ask
            // for a name in it waits for that.
            ops.invalidations.entry(ino, NO_NAME, None);
            ops.after_queued(id, deadline, move |ops, done| match done {
                Ok(()) if grown => ops.store_end((pid, ino), id, deadline, then),
                Ok(()) => ops.before_look((pid, ino), id, deadline, then),
                Err(e) => then(ops, Err(e)),
            });
        });
    }

    /// As of which index the file has which size and last byte.
    fn ask_end(
        &self,
        ino: InodeNo,
        deadline: Instant,
        then: impl FnOnce(&Ops, Result<(u64, u64, u8), Errno>) + Send + 'static,
    ) {
        let op = FsOp::End { ino };
        self.ask_by(deadline, Cred::default(), op, move |ops, answer| {
            match answer.result {
                Ok(FsRep::End { size, last }) => then(ops, Ok((answer.index, size, last))),
                Ok(_) => unexpected(),
                Err(e) => then(ops, Err(errno(e))),
            };
        });
    }

    fn store_end(&self, (pid, ino): (u32, InodeNo), id: ReqId, deadline: Instant, then: OnRelease) {
        self.ask_end(ino, deadline, move |ops, end| {
            let (size, last) = match end {
                Ok((_, size, last)) => (size, last),
                Err(e) => return then(ops, Err(e)),
            };
            let mut state = lock(&ops.state);
            if let Some(inode) = state.inodes.get(ino) {
                inode.given.notify(None);
                inode.given.stored_end(size);
            }
            let end = Some((size, last));
            ops.invalidations.news(ino, News { data: None, end });
            drop(state);
            ops.before_look((pid, ino), id, deadline, then);
        });
    }

    /// The kernel is answered that the file ends there.
    pub fn read_ends(&self, ino: InodeNo, end: u64) {
        if let Some(inode) = lock(&self.state).inodes.get(ino) {
            inode.given.size(end);
        }
    }

    /// Gives the answer to a thread that has opened or locked the inode, and may
    /// then look at its size: no notification is under way then, and those of
    /// old pages do not come before it has.
    pub(super) fn before_look(
        &self,
        (pid, ino): (u32, InodeNo),
        id: ReqId,
        deadline: Instant,
        then: OnRelease,
    ) {
        let mut state = lock(&self.state);
        let State {
            threads, inodes, ..
        } = &mut *state;
        let inode = inodes.get(ino).filter(|inode| inode.given.is_unsure());
        let before = inode.and_then(|i| threads.looks(pid, ino, &mut i.given, Instant::now()));
        match before {
            Some(before) => self.looked(state, before),
            None => drop(state),
        }
        self.after_invalidation(ino, id, deadline, then);
    }
}
