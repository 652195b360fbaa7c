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

//! Chooses the call that raises an event, and what its lookups are to find.
//!
//! A replay uses the real inode where the kernel knows it, so that a watch on the inode itself gets
//! its events, and otherwise a ghost.  The end of a rename that nobody can watch, or that must not
//! be touched, is a name in the ghost directory `ELSEWHERE`.

use super::ghost::ghost_number;
use super::holds::Use;
use crate::ops::{Dentry, State};
use common::event::{Event, Place, Replay, Subject, Touch};
use common::fs::{InodeNo, NAME_MAX};
use common::lookup::PATH_LEN_MAX;

/// Its name in the root is too long to be a real one.
const ELSEWHERE: [u8; NAME_MAX + 1] = [b'.'; NAME_MAX + 1];

/// What a LOOKUP of the events process finds.
#[derive(Clone, Copy)]
pub(super) enum StandIn {
    Missing,
    /// A directory on the path.
    Parent(InodeNo),
    /// The `real` inode if the kernel knows it, and otherwise the `ghost`.
    Inode {
        real: Option<InodeNo>,
        ghost: InodeNo,
    },
    /// Likewise, for an inode that the call removes.  The kernel then takes it for dead, so the real
    /// one must have no link left.
    Victim {
        real: Option<InodeNo>,
        ghost: InodeNo,
    },
}

pub(super) struct Answer {
    pub at: Place,
    pub stand_in: StandIn,
    /// The call changes this name or its inode.
    pub is_final: bool,
    pub is_looked_up: bool,
}

/// One call of the events process.
pub(super) struct Step {
    pub call: Replay,
    pub answers: Vec<Answer>,
    /// The log entry of the change.
    pub index: u64,
    /// The process that makes the call; 0 before that.
    pub pid: u32,
    /// The arriving directories whose dentries it has displaced.
    pub displaced: Vec<(Place, InodeNo)>,
    /// The real inode of its SETATTR, with the size in the reply.
    pub sized: Option<(InodeNo, u64)>,
}

impl Step {
    pub fn finals(&self) -> impl Iterator<Item = &Answer> {
        self.answers.iter().filter(|it| it.is_final)
    }

    pub fn is_about(&self, at: Dentry) -> bool {
        self.finals()
            .any(|it| it.at.dir == at.parent && it.at.name == at.name)
    }
}

#[derive(Default)]
pub(super) struct Plan {
    /// None if there is nothing to raise.
    pub step: Option<Step>,
    /// Some watcher will miss the event.
    pub is_incomplete: bool,
    /// Directories that the lookup process must move or find, after which the event needs a new plan.
    pub misplaced: Vec<InodeNo>,
}

pub(super) struct Planner<'s> {
    state: &'s mut State,
    index: u64,
    /// The last attempt for an event uses only ghosts, in case the kernel refuses a real inode.
    may_be_real: bool,
    answers: Vec<Answer>,
    plan: Plan,
    /// The ghost that `ELSEWHERE` is during this call.
    elsewhere: Option<InodeNo>,
}

impl State {
    /// The directory that the kernel may have under the name `at`, if programs may be in it.
    pub(super) fn entered_dir(&self, at: &Place) -> Option<InodeNo> {
        let is_live = |ino: &InodeNo| self.inodes.is_dir(*ino) && !self.inodes.is_orphan(*ino);
        let cached = self.names.target(at.dir, &at.name).filter(is_live);
        cached.filter(|ino| !self.events.holds.is_arriving(*ino))
    }

    /// The name under which a lookup of the directory `ino` moves no dentry that is in use.
    pub(super) fn place_of_dir(&self, ino: InodeNo) -> Option<Place> {
        if let Some((dir, name)) = self.names.names_of(ino).next() {
            return Some(Place::new(*dir, name));
        }
        let holds = &self.events.holds;
        let has_left = self.inodes.is_orphan(ino) || holds.is_moving(ino);
        let departed = holds.departed(ino).filter(|_| has_left);
        departed
            .filter(|at| self.entered_dir(at).is_none())
            .cloned()
    }

    pub(super) fn new_ghost(&mut self, is_dir: bool) -> InodeNo {
        self.events.ghosts += 1;
        ghost_number(self.events.ghosts, is_dir)
    }
}

impl<'s> Planner<'s> {
    pub fn new(state: &'s mut State, index: u64, may_be_real: bool) -> Planner<'s> {
        let answers = Vec::new();
        let plan = Plan::default();
        Planner {
            state,
            index,
            may_be_real,
            answers,
            plan,
            elsewhere: None,
        }
    }

    /// A call that raises nothing, but reaches fused only if the process is in this mount.
    pub fn probe(mut self) -> Plan {
        let ghost = self.state.new_ghost(true);
        let at = Place::new(InodeNo::ROOT, &ELSEWHERE);
        self.answer(at, StandIn::Inode { real: None, ghost }, true);
        self.finish(Some(Replay::Stat(ELSEWHERE.into())))
    }

    pub fn plan(mut self, event: &Event) -> Plan {
        let call = match event {
            Event::Created(subject, at) => self.create(*subject, at),
            Event::Removed(subject, at) => self.remove(*subject, at.as_ref()),
            Event::Moved {
                subject,
                from,
                to,
                target,
                is_exchange,
            } => self.rename(
                (*subject, from.as_ref()),
                (*target, to.as_ref()),
                *is_exchange,
            ),
            Event::Touched(subject, at, touch) => self.touch(*subject, at.as_ref(), *touch),
        };
        self.finish(call)
    }

    fn finish(self, call: Option<Replay>) -> Plan {
        let step = call.map(|call| Step {
            call,
            answers: self.answers,
            index: self.index,
            pid: 0,
            displaced: Vec::new(),
            sized: None,
        });
        Plan { step, ..self.plan }
    }

    fn answer(&mut self, at: Place, stand_in: StandIn, is_final: bool) {
        let is_looked_up = false;
        self.answers.push(Answer {
            at,
            stand_in,
            is_final,
            is_looked_up,
        });
    }

    /// Records that the call uses a ghost for `subject`, whose own watchers then get no event.
    fn forgo_real(&mut self, subject: Subject) {
        self.plan.is_incomplete |= self.state.inodes.is_known(subject.ino);
    }

    fn inode(&mut self, subject: Subject, may_be_real: bool) -> StandIn {
        if !self.may_be_real {
            self.forgo_real(subject);
        }
        let real = (self.may_be_real && may_be_real).then_some(subject.ino);
        let ghost = self.state.new_ghost(subject.is_dir);
        StandIn::Inode { real, ghost }
    }

    fn victim(&mut self, subject: Subject) -> StandIn {
        if !self.may_be_real {
            self.forgo_real(subject);
        }
        let real = self.may_be_real.then_some(subject.ino);
        let ghost = self.state.new_ghost(subject.is_dir);
        StandIn::Victim { real, ghost }
    }

    /// The path of `at` by the names that the kernel has.  A watch keeps only its own inode there, so
    /// the kernel may have forgotten those above.  None if that path is missing or too long.
    fn path(&mut self, at: &Place) -> Option<Vec<u8>> {
        let mut path = at.name.clone();
        let mut dir = at.dir;
        while dir != InodeNo::ROOT && path.len() <= PATH_LEN_MAX {
            let inodes = &self.state.inodes;
            let place = self.state.place_of_dir(dir);
            let is_cut_off = place.as_ref().is_some_and(|it| !inodes.is_known(it.dir));
            if inodes.is_orphan(dir) && is_cut_off {
                // No program can be in it, or the kernel would have its parent too.
                let (name, top) = self.elsewhere();
                self.answer(name, StandIn::Parent(dir), false);
                path = [&top[..], b"/", &path].concat();
                break;
            }
            let Some(place) = place.filter(|_| !is_cut_off) else {
                self.plan
                    .misplaced
                    .extend((!inodes.is_orphan(dir)).then_some(dir));
                return None;
            };
            path = [&place.name[..], b"/", &path].concat();
            let stand_in = StandIn::Parent(dir);
            dir = place.dir;
            self.answer(place, stand_in, false);
        }
        (path.len() <= PATH_LEN_MAX).then_some(path)
    }

    /// The path of a name that the call may change, and under which `own` stays or moves.  None if
    /// no event is due there, or none can be raised.
    fn reach(&mut self, at: &Place, own: Option<InodeNo>) -> Option<Vec<u8>> {
        let state = &self.state;
        // The removal of a directory by a local program has ended its watches.
        let is_removed =
            state.inodes.is_orphan(at.dir) && state.events.holds.departed(at.dir).is_none();
        let is_due = state.inodes.is_known(at.dir) && !is_removed;
        if !is_due || state.events.queue.is_overtaken(at, self.index) {
            return None;
        }
        let is_free = state.entered_dir(at).is_none_or(|dir| Some(dir) == own);
        let path = self.path(at).filter(|_| is_free);
        self.plan.is_incomplete |= path.is_none();
        path
    }

    /// A new name in `ELSEWHERE`, with its path.
    fn elsewhere(&mut self) -> (Place, Vec<u8>) {
        let ghost = *self
            .elsewhere
            .get_or_insert_with(|| self.state.new_ghost(true));
        let stand_in = StandIn::Inode { real: None, ghost };
        self.answer(Place::new(InodeNo::ROOT, &ELSEWHERE), stand_in, false);
        let name = self.answers.len().to_string().into_bytes();
        (
            Place::new(ghost, &name),
            [&ELSEWHERE[..], b"/", &name].concat(),
        )
    }

    /// Whether a watch can be on `subject` itself, although none can be on the directory of `at`.
    fn is_watched_alone(&self, subject: Subject, at: Option<&Place>) -> bool {
        let inodes = &self.state.inodes;
        inodes.is_known(subject.ino) && !at.is_some_and(|at| inodes.is_known(at.dir))
    }

    fn create(&mut self, Subject { is_dir, .. }: Subject, at: &Place) -> Option<Replay> {
        let path = self.reach(at, None)?;
        self.answer(at.clone(), StandIn::Missing, true);
        Some(Replay::Create { path, is_dir })
    }

    fn remove(&mut self, subject: Subject, at: Option<&Place>) -> Option<Replay> {
        let (at, path) = if self.is_watched_alone(subject, at) {
            self.elsewhere()
        } else {
            (at?.clone(), self.reach(at?, None)?)
        };
        let victim = self.victim(subject);
        self.answer(at, victim, true);
        let is_dir = subject.is_dir;
        Some(Replay::Remove { path, is_dir })
    }

    /// Returns `subject` if it is a directory whose dentry this replay is to move from `at`.
    fn movable_dir(&self, subject: Option<Subject>, at: Option<&Place>) -> Option<InodeNo> {
        let ino = subject?.ino;
        let is_there = at.is_some() && self.state.place_of_dir(ino).as_ref() == at;
        (self.state.events.holds.is_moving(ino) && is_there).then_some(ino)
    }

    fn rename(
        &mut self,
        (subject, from): (Subject, Option<&Place>),
        (target, to): (Option<Subject>, Option<&Place>),
        is_exchange: bool,
    ) -> Option<Replay> {
        let leaving = self.movable_dir(Some(subject), from);
        let returning = self.movable_dir(target.filter(|_| is_exchange), to);
        let source = from.and_then(|at| Some((at.clone(), self.reach(at, leaving)?)));
        let destination = to.and_then(|at| Some((at.clone(), self.reach(at, returning)?)));
        if source.is_none() || destination.is_none() || !self.may_be_real {
            self.plan
                .misplaced
                .extend(leaving.into_iter().chain(returning));
        }
        let is_victim_alone = target.is_some_and(|it| self.is_watched_alone(it, to));
        let is_alone = self.is_watched_alone(subject, from) && self.is_watched_alone(subject, to);
        // Only the lookup process moves such a directory, which raises nothing.
        self.plan.is_incomplete |= is_alone && subject.is_dir;
        let is_due = source.is_some() || destination.is_some() || is_alone || is_victim_alone;
        if !self.plan.misplaced.is_empty() || !is_due {
            return None;
        }
        let replaced = match target {
            Some(it) if is_exchange => self.inode(it, !it.is_dir || returning.is_some()),
            Some(it) if destination.is_some() || is_victim_alone => self.victim(it),
            _ => StandIn::Missing,
        };
        let moved = self.inode(subject, !subject.is_dir || leaving.is_some());
        let (old, from) = source.unwrap_or_else(|| self.elsewhere());
        let (new, to) = destination.unwrap_or_else(|| self.elsewhere());
        self.answer(old, moved, true);
        self.answer(new, replaced, true);
        Some(Replay::Rename {
            from,
            to,
            is_exchange,
        })
    }

    /// Chooses the name by which to reach `subject`: the writer's, or else one that the kernel has.
    fn place_of(&self, subject: Subject, at: Option<&Place>) -> Option<Place> {
        let state = &self.state;
        if subject.is_dir && state.inodes.is_known(subject.ino) {
            return state.place_of_dir(subject.ino);
        }
        let is_usable = |at: &&Place| {
            state.inodes.is_known(at.dir) && !state.events.queue.is_overtaken(at, self.index)
        };
        let cached = || {
            state
                .names
                .names_of(subject.ino)
                .next()
                .map(|(dir, name)| Place::new(*dir, name))
        };
        at.filter(is_usable).cloned().or_else(cached)
    }

    fn touch(&mut self, subject: Subject, at: Option<&Place>, touch: Touch) -> Option<Replay> {
        let ino = subject.ino;
        if ino == InodeNo::ROOT {
            let itself = self.inode(subject, true);
            self.answer(Place::new(ino, b"."), itself, true);
            return Some(Replay::Touch(b".".into(), touch));
        }
        // The kernel's size of an SQLite index is not the file's (locks/sqlite/).
        if self.state.is_sqlite_index(ino) {
            return None;
        }
        let at = self.place_of(subject, at);
        let (at, path) = if !self.is_watched_alone(subject, at.as_ref()) {
            let at = at?;
            let entered = self.state.entered_dir(&at);
            let is_free = entered.is_none_or(|dir| dir == ino && self.may_be_real);
            let path = self.path(&at).filter(|_| is_free);
            self.plan.is_incomplete = path.is_none();
            (at, path?)
        } else if subject.is_dir {
            self.plan
                .misplaced
                .extend((!self.state.inodes.is_orphan(ino)).then_some(ino));
            return None;
        } else {
            self.elsewhere()
        };
        let may_be_real = match touch {
            Touch::Closed => !self.state.is_program(ino),
            // A lookup would move a directory that the kernel gets meanwhile.
            _ => !subject.is_dir || self.state.inodes.is_known(ino),
        };
        if touch == Touch::Closed && may_be_real {
            self.state.events.holds.begin_use(ino, Use::Writes);
        } else if touch == Touch::Closed {
            self.forgo_real(subject);
        }
        let stand_in = self.inode(subject, may_be_real);
        self.answer(at, stand_in, true);
        Some(Replay::Touch(path, touch))
    }
}
