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

//! What other programs, and the notifier of names, must leave to a replay (rules 3 to 5 in mod.rs).
//! Each wait for a replay ends after `PATIENCE`, and none begins for a directory while the events lag.

use crate::ops::{Ops, State, Ticket, Wake};
use crate::state::access::FMODE_EXEC;
use crate::state::invalidate::NO_NAME;
use crate::util::lock;
use common::event::{Event, Place, Subject};
use common::fs::{Fh, InodeNo, ReqId};
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(1);

/// A directory that waits for the events up to `number`.
#[derive(Clone, Copy)]
struct Awaited {
    number: u64,
    until: Instant,
    /// The replay of that event has moved it.
    is_replayed: bool,
}

/// What a replay does to a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    SetsSize,
    Writes,
}

#[derive(Default)]
pub(super) struct Holds {
    /// The new directories, which no program has entered yet.
    arriving: HashMap<InodeNo, Awaited>,
    /// Those, each with a thread that has looked it up and does not wait.  mount(2) sends no GETATTR.
    found: BTreeSet<(InodeNo, u32)>,
    /// The known directories that a replay is to move.
    moving: HashMap<InodeNo, Awaited>,
    /// Where the kernel last had those, and the removed ones.  Earlier events may need that path.
    departed: HashMap<InodeNo, Place>,
    in_use: Option<(InodeNo, Use, Instant)>,
    /// The handles of execve(2).  Some may be closed.
    programs: HashMap<Fh, InodeNo>,
    /// The deferred replies that check again after each replay.
    waiters: Vec<ReqId>,
}

impl Holds {
    pub fn is_arriving(&self, dir: InodeNo) -> bool {
        self.arriving.contains_key(&dir)
    }

    /// Whether some thread may be using the arriving `dir` without having entered it.
    pub fn is_found(&self, dir: InodeNo) -> bool {
        self.found
            .range((dir, 0)..=(dir, u32::MAX))
            .next()
            .is_some()
    }

    pub fn note_found(&mut self, ino: InodeNo, thread: u32) {
        if self.is_arriving(ino) {
            self.found.insert((ino, thread));
        }
    }

    fn end_arrival(&mut self, dir: InodeNo) {
        if self.arriving.remove(&dir).is_some() {
            self.found.retain(|(ino, _)| *ino != dir);
        }
    }

    pub fn is_moving(&self, dir: InodeNo) -> bool {
        self.moving.contains_key(&dir)
    }

    pub fn departed(&self, dir: InodeNo) -> Option<&Place> {
        self.departed.get(&dir)
    }

    fn set_departed(&mut self, dir: InodeNo, at: &Place) {
        self.departed.insert(dir, at.clone());
    }

    /// Records that the replay of the event with this `number` has moved `dir` to `at`.
    pub fn note_moved(&mut self, dir: InodeNo, at: &Place, number: Option<u64>) {
        self.set_departed(dir, at);
        if let Some(awaited) = self.moving.get_mut(&dir) {
            awaited.is_replayed = Some(awaited.number) == number;
        }
    }

    /// Records that a replay displaces the dentry of the arriving `dir`, and will restore it.
    pub fn note_displaced(&mut self, dir: InodeNo) {
        if let Some(awaited) = self.arriving.get_mut(&dir) {
            awaited.until = Instant::now() + PATIENCE;
        }
    }

    pub fn begin_use(&mut self, file: InodeNo, how: Use) {
        self.in_use = Some((file, how, Instant::now() + PATIENCE));
    }

    /// Until when a request for `ino` must wait, if it conflicts with this use.
    fn wait_until(&self, ino: InodeNo, conflict: Use) -> Option<Instant> {
        let in_use = self
            .in_use
            .filter(|(file, how, _)| *file == ino && *how == conflict);
        let until = in_use
            .map(|it| it.2)
            .or(self.arriving.get(&ino).map(|it| it.until));
        until.filter(|until| *until > Instant::now())
    }
}

impl State {
    /// Whether `file` may be running, or about to.
    pub(super) fn is_program(&mut self, file: InodeNo) -> bool {
        self.forget_ended_programs();
        self.events.holds.programs.values().any(|ino| *ino == file)
    }

    fn forget_ended_programs(&mut self) {
        let programs = &mut self.events.holds.programs;
        programs.retain(|fh, _| self.handles.get(*fh).is_some());
    }
}

impl Ops {
    /// Protects the directories that the event with this `number` creates, moves or removes.
    pub(super) fn hold_directories(&self, state: &mut State, event: &Event, number: u64) {
        match event {
            Event::Created(subject, _) => self.hold_directory(state, *subject, None, number),
            Event::Removed(subject, Some(at)) => note_removal(state, *subject, at),
            Event::Moved {
                subject,
                from,
                to,
                target,
                is_exchange,
            } => {
                let is_known = |at: &&Place| state.inodes.is_known(at.dir);
                let ends = from
                    .as_ref()
                    .filter(is_known)
                    .zip(to.as_ref().filter(is_known));
                self.hold_directory(state, *subject, ends.map(|it| it.0), number);
                match (*target, to) {
                    (Some(target), _) if *is_exchange => {
                        self.hold_directory(state, target, ends.map(|it| it.1), number);
                    }
                    (Some(target), Some(at)) => note_removal(state, target, at),
                    _ => (),
                }
            }
            Event::Removed(_, None) | Event::Touched(..) => (),
        }
    }

    /// Makes a directory that gets a name wait for its event.  A replay can move it `from` there.
    fn hold_directory(&self, state: &mut State, dir: Subject, from: Option<&Place>, number: u64) {
        let ino = dir.ino;
        let is_prompt = self.events.is_connected() && state.events.queue.lag() < PATIENCE;
        let holds = &mut state.events.holds;
        if let Some(awaited) = holds.arriving.get_mut(&ino).or(holds.moving.get_mut(&ino)) {
            awaited.number = number;
            awaited.is_replayed = false;
            return;
        }
        if !dir.is_dir || !is_prompt {
            return;
        }
        let until = Instant::now() + PATIENCE;
        if !state.inodes.is_known(ino) {
            holds.arriving.insert(
                ino,
                Awaited {
                    number,
                    until,
                    is_replayed: false,
                },
            );
        } else if let Some(from) = from {
            holds.moving.insert(
                ino,
                Awaited {
                    number,
                    until,
                    is_replayed: false,
                },
            );
            holds.set_departed(ino, from);
            self.defer_reply(state, Ticket::until(until), move |ops, _| {
                let mut state = lock(&ops.state);
                if state
                    .events
                    .holds
                    .moving
                    .get(&ino)
                    .is_some_and(|it| it.until == until)
                {
                    ops.leave_to_lookup(&mut state, ino);
                }
            });
        }
    }

    /// Whether the dentry of the renamed directory `ino` is left to a replay, which queues its
    /// invalidation again.  Not with mounts below it, which make its old name resolve meanwhile.
    /// Nor after a lookup of its new name, which may have moved the dentry before the replay can.
    pub(in crate::ops) fn leaves_to_replay(&self, ino: InodeNo) -> bool {
        if !self.mount.events || !lock(&self.state).events.holds.is_moving(ino) {
            return false;
        }
        let has_mounts = self.find_mount(ino).is_some();
        let mut state = lock(&self.state);
        if has_mounts || state.place_of_dir(ino).as_ref() != state.events.holds.departed(ino) {
            state.events.holds.moving.remove(&ino);
        }
        state.events.holds.is_moving(ino)
    }

    /// Has the lookup process bring the directory `ino` to its present path.
    pub(super) fn leave_to_lookup(&self, state: &mut State, ino: InodeNo) {
        let holds = &mut state.events.holds;
        holds.moving.remove(&ino);
        let cached = state.names.names_of(ino).next();
        let cached = cached.map(|(dir, name)| Place::new(*dir, name));
        let at = cached
            .or(holds.departed(ino).cloned())
            .unwrap_or(Place::new(ino, NO_NAME));
        self.invalidations.push_entry(at.dir, &at.name, Some(ino));
        if !state.inodes.is_orphan(ino) {
            holds.departed.remove(&ino);
        }
    }

    /// Ends the move of the directory `ino` if the replay of its last event has made it.
    /// The lookup process would find any newer path, and so take the move from its event.
    fn settle_move(&self, state: &mut State, ino: InodeNo) -> bool {
        let holds = &mut state.events.holds;
        let is_settled = holds.moving.get(&ino).is_some_and(|it| it.is_replayed)
            && !state.inodes.is_orphan(ino)
            && !state.events.queue.has_overflowed();
        if is_settled {
            holds.moving.remove(&ino);
            holds.departed.remove(&ino);
            self.settle_replayed_move(state, ino);
        }
        is_settled
    }

    /// Ends the holds for the events up to `number`.  With `is_last`, no further one is queued.
    pub(super) fn end_holds(&self, state: &mut State, event: &Event, number: u64, is_last: bool) {
        let dirs = match event {
            Event::Created(subject, _) => [Some(*subject), None],
            Event::Moved {
                subject, target, ..
            } => [Some(*subject), *target],
            Event::Removed(..) | Event::Touched(..) => [None, None],
        };
        if let Event::Removed(gone, _)
        | Event::Moved {
            target: Some(gone),
            is_exchange: false,
            ..
        } = event
        {
            state.events.holds.departed.remove(&gone.ino);
        }
        for Subject { ino, .. } in dirs.into_iter().flatten() {
            let holds = &mut state.events.holds;
            let is_done = |it: &Awaited| it.number <= number;
            if holds.arriving.get(&ino).is_some_and(is_done) {
                holds.end_arrival(ino);
            }
            if holds.moving.get(&ino).is_some_and(is_done) && !self.settle_move(state, ino) {
                self.leave_to_lookup(state, ino);
            }
        }
        if is_last {
            state.events.holds.departed = HashMap::new();
        }
    }

    /// Ends the use of a file, and lets the waiting requests check again.
    pub(super) fn resume_held(&self) {
        let mut state = lock(&self.state);
        let holds = &mut state.events.holds;
        holds.in_use = None;
        let waiters = std::mem::take(&mut holds.waiters);
        drop(state);
        self.resume_replies(waiters);
    }

    /// Calls `then` once a GETATTR of `ino` may go on.  A directory then counts as entered.
    pub(in crate::ops) fn getattr_after_replays(
        &self,
        thread: u32,
        ino: InodeNo,
        then: impl FnOnce(&Ops) + Send + 'static,
    ) {
        if self.mount.events {
            lock(&self.state).events.holds.found.remove(&(ino, thread));
            self.after_replays(ino, Use::SetsSize, Box::new(then));
        } else {
            then(self);
        }
    }

    /// Calls `then` once the OPEN that has made the handle `fh` with `flags` may be answered.
    pub(in crate::ops) fn exec_after_replays(
        &self,
        (ino, fh): (InodeNo, Fh),
        flags: i32,
        then: impl FnOnce(&Ops) + Send + 'static,
    ) {
        if !self.mount.events || flags & FMODE_EXEC == 0 {
            return then(self);
        }
        let mut state = lock(&self.state);
        let programs = &state.events.holds.programs;
        if programs.len() == programs.capacity() {
            state.forget_ended_programs();
        }
        state.events.holds.programs.insert(fh, ino);
        drop(state);
        self.after_replays(ino, Use::Writes, Box::new(then));
    }

    fn after_replays(&self, ino: InodeNo, conflict: Use, then: Wake) {
        let mut state = lock(&self.state);
        let Some(until) = state.events.holds.wait_until(ino, conflict) else {
            state.events.holds.end_arrival(ino);
            drop(state);
            return then(self);
        };
        let again = move |ops: &Ops, _| ops.after_replays(ino, conflict, then);
        let id = self.defer_reply(&mut state, Ticket::until(until), again);
        state.events.holds.waiters.push(id);
    }
}

/// Records the last name of a directory that is removed, unless a replay has yet to move it there.
fn note_removal(state: &mut State, dir: Subject, at: &Place) {
    let holds = &mut state.events.holds;
    if dir.is_dir && state.inodes.is_known(dir.ino) && !holds.is_moving(dir.ino) {
        holds.set_departed(dir.ino, at);
    }
}
