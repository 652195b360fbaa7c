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

//! What a writer logs while some mount of the cluster has `events yes`, on any kernel.
//!
//! An inode does not know its name, without which the watchers of its directory get no event.  Nor
//! does the log show a close.  The writer announces both, and does not wait for the result.

use crate::ops::{Locked, Ops, State};
use crate::util::lock;
use common::event::Place;
use common::fs::{Cred, Fh, InodeNo};
use common::msg::FsOp;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A name is repeated after this time, for the nodes that have started or forgotten it since.
const REPEAT_AFTER: Duration = Duration::from_secs(5);
/// The table is cleared at this size.
const INODES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Announced {
    /// The name that was last logged for each inode, and when.
    names: HashMap<InodeNo, (Place, Instant)>,
    /// raftd has resumed the connection, and so has said whether there are watchers.
    is_resumed: bool,
    /// The closes that wait for that, or for a quorum, up to `INODES_MAX`.
    closes: Vec<(InodeNo, Option<Place>)>,
}

impl Announced {
    fn postpone_close(&mut self, ino: InodeNo, at: Option<Place>) {
        if self.closes.len() < INODES_MAX {
            self.closes.push((ino, at));
        }
    }
}

impl State {
    /// The name by which the kernel has last found `ino`.
    fn place_for_announcement(&mut self, ino: InodeNo) -> Option<Place> {
        let cached = self
            .names
            .names_of(ino)
            .next()
            .map(|(dir, name)| Place::new(*dir, name));
        cached.or_else(|| self.inodes.get(ino)?.found_at.as_deref().cloned())
    }

    /// The name of `ino`, if it must be logged now.  That of a new file is in the log already.
    fn take_announcement(&mut self, ino: InodeNo) -> Option<Place> {
        let at = self.place_for_announcement(ino)?;
        let is_new = self
            .inodes
            .if_active(ino)
            .is_some_and(|it| it.created_by.is_some());
        let names = &mut self.events.announced.names;
        if names
            .get(&ino)
            .is_some_and(|(last, when)| *last == at && when.elapsed() < REPEAT_AFTER)
        {
            return None;
        }
        if names.len() >= INODES_MAX {
            names.clear();
        }
        let last = names.insert(ino, (at.clone(), Instant::now()));
        (last.is_some() || !is_new).then_some(at)
    }
}

impl Ops {
    /// Call this before a request that changes `ino` is executed.
    pub fn announce_change(&self, ino: InodeNo) {
        if !self.events.is_wanted() {
            return;
        }
        let due = lock(&self.state).take_announcement(ino);
        if let Some(at) = due {
            self.announce(ino, Some(at), false);
        }
    }

    /// Call this before the RELEASE of `fh` is executed.
    pub fn announce_close(&self, fh: Fh) {
        let mut state = lock(&self.state);
        let is_resumed = state.events.announced.is_resumed;
        let may_be_wanted = self.events.is_wanted() || !is_resumed;
        let handle = state.handles.get(fh).filter(|it| it.write && may_be_wanted);
        let Some(ino) = handle.map(|it| it.ino) else {
            return;
        };
        let at = state.place_for_announcement(ino);
        if is_resumed {
            self.announce_after_writes(state, ino, at);
        } else {
            state.events.announced.postpone_close(ino, at);
        }
    }

    /// Records that a new connection to raftd begins, which has yet to say whether there are watchers.
    pub(in crate::ops) fn suspend_announcements(&self, state: &mut State) {
        self.events.set_wanted(false);
        state.events.announced.is_resumed = false;
    }

    /// Handles Resumed: announces the closes since the connection began.
    pub(in crate::ops) fn resume_announcements(&self) {
        lock(&self.state).events.announced.is_resumed = true;
        self.announce_postponed_closes();
    }

    /// Call this when the node has regained its quorum.
    pub(in crate::ops) fn announce_postponed_closes(&self) {
        let mut state = lock(&self.state);
        if !state.events.announced.is_resumed {
            return;
        }
        let closes = std::mem::take(&mut state.events.announced.closes);
        drop(state);
        for (ino, at) in closes.into_iter().filter(|_| self.events.is_wanted()) {
            self.announce_after_writes(lock(&self.state), ino, at);
        }
    }

    fn announce_after_writes(&self, mut state: Locked, ino: InodeNo, at: Option<Place>) {
        let send = Box::new(move |ops: &Ops| ops.announce(ino, at, true));
        if let Err(send) = state.inodes.wait_pending(ino, None, send) {
            drop(state);
            send(self);
        }
    }

    fn announce(&self, ino: InodeNo, at: Option<Place>, is_closed: bool) {
        let close = is_closed.then(|| at.clone());
        let op = FsOp::Announce { ino, at, is_closed };
        self.request(Cred::default(), op, move |ops, response| {
            let mut state = lock(&ops.state);
            if let Some(at) = close.filter(|_| response.result.is_err() && !state.quorum) {
                state.events.announced.postpone_close(ino, at);
            }
        });
    }
}
