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

//! Answers the requests of the events process.  Nothing here sends a mutation to raftd.
//!
//! Attributes come from this node's state and get no TTL.  So the process needs neither a lease nor
//! a gate, and waits a second at most for attributes while it has a directory locked.  The path by
//! which it reaches a directory may be stale, which is harmless: each request is checked against the
//! plan.

use super::ghost::{ghost_attr, is_ghost};
use super::holds::Use;
use super::plan::{StandIn, Step};
use crate::ops::data::OpenOut;
use crate::ops::names::EntryOut;
use crate::ops::request::{FALLBACK_TIMEOUT, attr_of};
use crate::ops::{AsOf, AttrOut, Dentry, Ops, Reply, State};
use crate::util::lock;
use common::event::{Place, Replay, Touch};
use common::fs::{Attr, Cred, Fh, FsError, InodeNo};
use common::msg::FsOp;
use nix::errno::Errno;
use std::time::Instant;

/// Linux drops a cached name if its UNLINK, RMDIR or RENAME fails with EINTR, and if its LOOKUP fails
/// with anything else.
const REFUSED: Errno = Errno::EPERM;
const LOOKUP_REFUSED: Errno = Errno::EINTR;

/// The attributes of a real inode, and their log index.  None if it no longer exists.
type Fetched = Option<(Attr, u64)>;

/// The requests of one events process, which is all that it can reach of fused.
#[derive(Clone, Copy)]
pub struct Replayed<'o> {
    pub(super) ops: &'o Ops,
    pub(super) pid: u32,
}

impl State {
    /// The call that process `pid` has been told to make.
    fn step_of(&mut self, pid: u32) -> Result<&mut Step, Errno> {
        self.events
            .step
            .as_mut()
            .filter(|it| it.pid == pid)
            .ok_or(REFUSED)
    }

    /// Decides what a LOOKUP of `at` finds, given what the kernel has there now.
    fn choose_stand_in(&mut self, pid: u32, at: &Place) -> Result<StandIn, Errno> {
        let step = self.step_of(pid)?;
        let index = step.index;
        let answer = step
            .answers
            .iter_mut()
            .rfind(|it| it.at == *at)
            .ok_or(REFUSED)?;
        answer.is_looked_up = true;
        let mut stand_in = answer.stand_in;
        if answer.is_final
            && self.events.queue.is_overtaken(at, index)
            && !self.is_cached_as(at, stand_in)
        {
            return Err(REFUSED);
        }
        let own = match &mut stand_in {
            StandIn::Missing => None,
            StandIn::Parent(dir) => Some(*dir),
            StandIn::Inode { real, .. } | StandIn::Victim { real, .. } => {
                real.take_if(|ino| !self.inodes.is_known(*ino));
                *real
            }
        };
        // The kernel would move a directory back that a program has found under a newer name.
        let is_victim = matches!(stand_in, StandIn::Victim { .. });
        let live_dir =
            own.filter(|ino| self.inodes.is_dir(*ino) && !is_ghost(at.dir) && !is_victim);
        if live_dir.is_some_and(|dir| self.place_of_dir(dir).as_ref() != Some(at))
            || self
                .entered_dir(at)
                .is_some_and(|dir| Some(dir) != own || is_victim)
        {
            return Err(REFUSED);
        }
        let cached = self
            .names
            .target(at.dir, &at.name)
            .filter(|ino| Some(*ino) != own);
        if let Some(dir) = cached.filter(|ino| self.events.holds.is_arriving(*ino)) {
            if self.events.holds.is_found(dir) {
                return Err(REFUSED);
            }
            self.events.holds.note_displaced(dir);
            self.step_of(pid)?.displaced.push((at.clone(), dir));
        }
        Ok(stand_in)
    }

    /// Whether the kernel has the real inode of `stand_in` under the name `at` already.
    fn is_cached_as(&self, at: &Place, stand_in: StandIn) -> bool {
        let cached = self.names.target(at.dir, &at.name);
        matches!(stand_in, StandIn::Inode { real, .. } if real.is_some() && real == cached)
    }

    /// Prepares what was `fetched` for a reply, which `is_lookup` or not.  It shows a link even if
    /// none is left, or the kernel would raise IN_DELETE_SELF before its time.
    fn prepare_replay_attr(
        &mut self,
        ino: InodeNo,
        fetched: Fetched,
        is_lookup: bool,
    ) -> Option<Attr> {
        let mut attr = match fetched {
            Some((attr, index)) if is_lookup => {
                self.prepare_lookup_attr(
                    attr,
                    AsOf {
                        index,
                        ..AsOf::default()
                    },
                )
                .attr
            }
            Some((attr, index)) => self.prepare_attr(attr, index).attr,
            None => {
                let attr = self.inodes.get(ino)?.placeholder_attr()?;
                if is_lookup {
                    self.inodes.note_lookup(ino);
                }
                attr
            }
        };
        attr.nlink = attr.nlink.max(1);
        Some(attr)
    }

    /// Prepares the reply to a SETATTR, whose size Linux takes although it may have a newer one.
    fn prepare_replay_setattr(&mut self, ino: InodeNo, fetched: Fetched) -> Option<Attr> {
        let Some((mut attr, index)) = fetched else {
            return self.prepare_replay_attr(ino, None, false);
        };
        let inode = self.inodes.get(ino)?;
        if attr.is_file() && !inode.is_newest(index) {
            attr.size = attr.size.max(inode.size);
        }
        if attr.is_file() && !inode.kernel_cache.may_be_too_long() {
            let pushed = Some(inode.kernel_cache.least_size()).filter(|size| *size < u64::MAX);
            attr.size = attr.size.max(pushed.unwrap_or(0));
        }
        attr.nlink = attr.nlink.max(1);
        inode.kernel_cache.note_local_change(Instant::now());
        Some(self.prepare_attr(attr, index).attr)
    }

    /// Checks that process `pid` may change exactly these `names`, and returns its call.
    fn check_names(&mut self, pid: u32, names: &[Dentry]) -> Result<Replay, Errno> {
        let step = self.step_of(pid)?;
        let index = step.index;
        let names = Vec::from_iter(names.iter().map(|at| Place::new(at.parent, at.name)));
        if !step.finals().map(|it| &it.at).eq(&names) {
            return Err(REFUSED);
        }
        // Linux then repeats the call, and looks up every name.
        if !step.finals().all(|it| it.is_looked_up) {
            return Err(Errno::ESTALE);
        }
        let call = step.call.clone();
        let is_overtaken = names
            .iter()
            .any(|at| self.events.queue.is_overtaken(at, index));
        (!is_overtaken).then_some(call).ok_or(REFUSED)
    }

    /// Checks that process `pid` has reached the inode that it is to `touch`.
    fn check_touch(&mut self, pid: u32, ino: InodeNo, touch: Touch) -> Result<(), Errno> {
        let step = self.step_of(pid)?;
        if !matches!(step.call, Replay::Touch(_, planned) if planned == touch) {
            return Err(REFUSED);
        }
        let is_meant =
            |it| matches!(it, StandIn::Inode { real, ghost } if ghost == ino || real == Some(ino));
        step.finals()
            .any(|it| is_meant(it.stand_in))
            .then_some(())
            .ok_or(Errno::ESTALE)
    }
}

impl Ops {
    /// Fetches the attributes of `ino`.  For a file, also waits until the kernel has dropped the
    /// pages that are older, since the reply may raise its size.
    fn fetch_for_replay(
        &self,
        ino: InodeNo,
        then: impl FnOnce(&Ops, Result<Fetched, Errno>) + Send + 'static,
    ) {
        let deadline = Instant::now() + FALLBACK_TIMEOUT;
        self.request_until(
            deadline,
            Cred::default(),
            FsOp::Getattr { ino },
            move |ops, response| {
                let attr = match response.result {
                    Ok(rep) => attr_of(rep),
                    Err(FsError::Stale) => return then(ops, Ok(None)),
                    Err(_) => return then(ops, Err(REFUSED)),
                };
                let is_file = attr.is_file();
                let fetched = Some((attr, response.index));
                if !is_file {
                    return then(ops, Ok(fetched));
                }
                let ticket = response.ticket;
                ops.after_queued_invalidation(ino, ticket, |ops, done| {
                    then(ops, done.and(Ok(fetched)).or(Err(REFUSED)))
                });
            },
        );
    }
}

impl Replayed<'_> {
    pub fn lookup(self, at: Dentry, reply: Reply<EntryOut>) {
        self.ops.restore_unmoved(at);
        let at = Place::new(at.parent, at.name);
        let stand_in = lock(&self.ops.state).choose_stand_in(self.pid, &at);
        let (ino, ghost, is_victim) = match stand_in {
            Err(_) => return reply(Err(LOOKUP_REFUSED)),
            Ok(StandIn::Missing) => return reply(Err(Errno::ENOENT)),
            Ok(StandIn::Inode { real: None, ghost } | StandIn::Victim { real: None, ghost }) => {
                return reply(Ok(ghost_attr(ghost).into()));
            }
            Ok(StandIn::Parent(dir)) => (dir, None, false),
            Ok(StandIn::Inode {
                real: Some(ino),
                ghost,
            }) => (ino, Some(ghost), false),
            Ok(StandIn::Victim {
                real: Some(ino),
                ghost,
            }) => (ino, Some(ghost), true),
        };
        self.ops.fetch_for_replay(ino, move |ops, fetched| {
            let found = fetched.and_then(|fetched| {
                let is_linked = fetched.as_ref().is_some_and(|(attr, _)| attr.nlink > 0);
                let prepare = || lock(&ops.state).prepare_replay_attr(ino, fetched, true);
                match (!is_victim || !is_linked).then(prepare).flatten() {
                    Some(attr) if is_victim => Ok(AttrOut::uncached(Attr { nlink: 0, ..attr })),
                    Some(attr) => Ok(AttrOut::uncached(attr)),
                    None => ghost.map(ghost_attr).ok_or(REFUSED),
                }
            });
            reply(found.map(EntryOut::from).or(Err(LOOKUP_REFUSED)));
        });
    }

    pub fn getattr(self, ino: InodeNo, reply: Reply<AttrOut>) {
        if is_ghost(ino) {
            return reply(Ok(ghost_attr(ino)));
        }
        self.ops.fetch_for_replay(ino, move |ops, fetched| {
            let prepare = |it| {
                lock(&ops.state)
                    .prepare_replay_attr(ino, it, false)
                    .ok_or(REFUSED)
            };
            reply(fetched.and_then(prepare).map(AttrOut::uncached));
        });
    }

    /// Handles MKNOD and MKDIR.
    pub fn create(self, at: Dentry, reply: Reply<EntryOut>) {
        let mut state = lock(&self.ops.state);
        let created = state
            .check_names(self.pid, &[at])
            .and_then(|call| match call {
                Replay::Create { is_dir, .. } => Ok(ghost_attr(state.new_ghost(is_dir)).into()),
                _ => Err(REFUSED),
            });
        drop(state);
        reply(created);
    }

    /// Handles UNLINK and RMDIR.
    pub fn remove(self, at: Dentry, reply: Reply<()>) {
        let call = lock(&self.ops.state).check_names(self.pid, &[at]);
        reply(call.and_then(|it| {
            matches!(it, Replay::Remove { .. })
                .then_some(())
                .ok_or(REFUSED)
        }));
    }

    pub fn rename(self, from: Dentry, to: Dentry, reply: Reply<()>) {
        let mut state = lock(&self.ops.state);
        let result = state.check_names(self.pid, &[from, to]).and_then(|_| {
            let step = state.step_of(self.pid)?;
            let index = step.index;
            let stand_ins = Vec::from_iter(step.finals().map(|it| it.stand_in));
            for (stand_in, at) in stand_ins.into_iter().zip([to, from]) {
                if let StandIn::Inode {
                    real: Some(ino), ..
                } = stand_in
                    && state.inodes.is_dir(ino)
                {
                    state.names.note_replayed_move(at, ino, index);
                    let number = state.events.queue.first().map(|it| it.number);
                    state
                        .events
                        .holds
                        .note_moved(ino, &Place::new(at.parent, at.name), number);
                }
            }
            Ok(())
        });
        drop(state);
        reply(result);
    }

    pub fn setattr(self, ino: InodeNo, reply: Reply<AttrOut>) {
        let checked = lock(&self.ops.state).check_touch(self.pid, ino, Touch::Modified);
        if checked.is_err() || is_ghost(ino) {
            return reply(checked.map(|()| ghost_attr(ino)));
        }
        let pid = self.pid;
        self.ops.fetch_for_replay(ino, move |ops, fetched| {
            let mut state = lock(&ops.state);
            let out = fetched.and_then(|fetched| {
                let attr = state.prepare_replay_setattr(ino, fetched).ok_or(REFUSED)?;
                state.step_of(pid)?.sized = Some((ino, attr.size));
                state.events.holds.begin_use(ino, Use::SetsSize);
                Ok(AttrOut::uncached(attr))
            });
            drop(state);
            reply(out);
        });
    }

    pub fn removexattr(self, ino: InodeNo, reply: Reply<()>) {
        let checked = lock(&self.ops.state).check_touch(self.pid, ino, Touch::AttrsChanged);
        reply(checked);
    }

    /// Handles OPEN.  No handle has the number 0, so its RELEASE does nothing.
    pub fn open(self, ino: InodeNo, reply: Reply<OpenOut>) {
        let mut state = lock(&self.ops.state);
        let checked = state.check_touch(self.pid, ino, Touch::Closed);
        if checked.is_ok() {
            state.events.holds.begin_use(ino, Use::Writes);
        }
        drop(state);
        reply(checked.map(|()| OpenOut {
            fh: Fh(0),
            keep_cache: true,
            direct: false,
            no_flush: true,
        }));
    }
}
