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

//! Frees the locks that Linux needs to move the dentry of a directory to another parent, and makes
//! the programs that use the new path wait until follow.rs has done that.
//!
//! A lookup of the new name only tries the mount's rename mutex and the old parent's lock
//! (`__d_unalias`), and otherwise fails with ESTALE.  Each local change holds such a lock for a whole
//! commit, and hands it to the next, so on a busy node it is never free.  A rename by the new path
//! even holds the mutex itself.
//!
//! Delaying a request does not help, because its caller may hold one of those locks.  So fused
//! *restarts* the call:
//!
//! 1. It invalidates the attributes of the request's directory, and gives them no TTL for now.
//! 2. It fails the request with ESTALE.  Linux releases all locks, and walks the path again.
//! 3. That walk checks the search permission of the directory before it takes a lock.  The reply to
//!    this GETATTR waits until the pending moves have ended.
//!
//! fused restarts a lookup of the new name.  Once the kernel has refused a move, it also restarts the
//! changes that hold those locks, before it has sent them to raftd.
//!
//! Linux repeats a call only once.  So a thread that may have had an ESTALE is not restarted until
//! it has made a change, nor is one outside dfsd's PID namespace, which fused cannot identify.  The
//! lookup of such a thread gets its entry, and only steps 1 and 3 apply.  If the kernel then makes the
//! move, an rmdir(2) or rename(2) waits with the new parent locked until the attempt has timed out.

use super::dentry_table::Name;
use crate::ops::names::lookup::Found;
use crate::ops::{Caller, Dentry, Ops, State, Ticket, Wake};
use crate::util::lock;
use common::fs::{Attr, InodeNo, ReqId};
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// How long a restarted call waits if no move ends, and no change releases a lock that one needs.
const PATIENCE: Duration = Duration::from_secs(3);
/// The tables of threads are cleared at this size.
const THREADS_MAX: usize = 4096;

/// A directory whose dentry may be in the wrong place.  An attempt to follow it is queued or running.
#[derive(Default)]
struct Move {
    /// The number of the oldest remote change that has yet to be followed.
    number: u64,
    /// The number of the first change since the last attempt began, which that attempt may miss.
    newer: Option<u64>,
    /// Its old and new parents, as far as they are known.
    parents: HashSet<InodeNo>,
    /// An attempt has failed.
    is_blocked: bool,
}

#[derive(Default)]
pub struct Moves {
    pending: HashMap<InodeNo, Move>,
    last_number: u64,
    /// The threads whose current call may be a repetition after ESTALE.
    retrying: HashSet<u32>,
    /// The directory at whose GETATTR each restarted thread is to wait.
    restarted: HashMap<u32, InodeNo>,
    /// The deferred replies to those GETATTRs.
    waiters: Vec<ReqId>,
    /// When a move has last ended, or a change has last arrived that blocks one.
    progress_at: Option<Instant>,
}

impl Moves {
    /// Records that `dir` has or had a name in `parent`, and returns its move.
    fn add(&mut self, dir: InodeNo, parent: InodeNo) -> &mut Move {
        self.last_number += 1;
        let pending = self.pending.entry(dir).or_insert_with(|| Move {
            number: self.last_number,
            ..Move::default()
        });
        pending.parents.insert(parent);
        pending
    }

    /// Records that another mount has taken a name in `parent` from `dir`.  The caller must queue
    /// the invalidation of that name.
    pub(in crate::ops::names) fn note_lost_name(&mut self, dir: InodeNo, parent: InodeNo) {
        let number = self.last_number + 1;
        self.add(dir, parent).newer.get_or_insert(number);
    }

    /// Records that an attempt to follow `dir` begins, for the invalidation of a name in `parent`.
    /// The kernel may have forgotten it by now, so that it no longer `is_dir`.
    pub(super) fn begin(&mut self, dir: InodeNo, parent: InodeNo, is_dir: bool) {
        if is_dir || self.pending.contains_key(&dir) {
            self.add(dir, parent).newer = None;
        }
    }

    /// Records that an attempt to follow `dir` has failed, so that local changes must give way.
    pub(super) fn set_blocked(&mut self, dir: InodeNo) {
        if let Some(pending) = self.pending.get_mut(&dir) {
            pending.is_blocked = true;
        }
    }

    /// Records that the current call of `thread` has had, or may get, an ESTALE.
    pub(in crate::ops::names) fn note_retry(&mut self, thread: u32) {
        if self.retrying.len() >= THREADS_MAX {
            self.retrying.clear();
        }
        self.retrying.insert(thread);
    }

    pub(super) fn has_blocked(&self) -> bool {
        self.pending.values().any(|it| it.is_blocked)
    }

    fn may_restart(&self, thread: u32) -> bool {
        thread != 0 && !self.retrying.contains(&thread)
    }

    /// Whether a restarted thread has yet to send its GETATTR of `dir`, which thus gets no TTL.
    pub(super) fn awaits_getattr(&self, dir: InodeNo) -> bool {
        self.restarted.values().any(|it| *it == dir)
    }
}

impl State {
    /// Whether a reply in which `at` refers to `attr` may make the kernel move a directory that it
    /// has elsewhere, and that the lookup process could follow.  Call this before the reply is
    /// counted as a lookup.
    pub(in crate::ops::names) fn may_move_dentry(&self, at: Dentry, attr: &Attr) -> bool {
        let is_here = |(parent, _): &Name| *parent == at.parent;
        attr.is_dir()
            && self.names.lookup_process.connection.is_some()
            && self.inodes.is_known(attr.ino)
            && (self.names.gates.moves.pending.contains_key(&attr.ino)
                || !self.names.dentries.names(attr.ino).any(is_here))
    }

    /// Whether calls can be restarted.  A `dirty` mount has no gates, which step 1 relies on.
    fn can_restart(&self) -> bool {
        self.needs_lease || self.strict
    }
}

impl Ops {
    /// Records that a request of `thread` fails with ESTALE.
    pub(in crate::ops) fn note_estale(&self, thread: u32) {
        lock(&self.state).names.gates.moves.note_retry(thread);
    }

    /// Decides how to answer a LOOKUP that has found `attr` under `at`, and has a directory followed
    /// whose move no invalidation has reported.
    pub(in crate::ops::names) fn check_found(
        &self,
        caller: Caller,
        at: Dentry,
        attr: &Attr,
    ) -> Found {
        let mut state = lock(&self.state);
        if !state.may_move_dentry(at, attr) {
            return Found::InPlace;
        }
        let may_wait = state.can_restart() && !state.is_lookup_process(caller.cred.uid);
        // After an error, the kernel would drop a cached name and detach the mounts below it.
        let is_cached = state.names.target(at.parent, at.name).is_some();
        let moves = &mut state.names.gates.moves;
        if !moves.pending.contains_key(&attr.ino) {
            self.invalidations
                .push_entry(at.parent, at.name, Some(attr.ino));
        }
        let pending = moves.add(attr.ino, at.parent);
        let needs_locks = pending.parents.len() > 1 || pending.is_blocked;
        let may_restart = moves.may_restart(caller.pid) && !is_cached;
        moves.note_retry(caller.pid);
        if !needs_locks || !may_wait {
            Found::InPlace
        } else if may_restart {
            Found::Restart
        } else {
            Found::MayBeRefused
        }
    }

    /// Whether a change of a name in `dir` by `thread` must be restarted, because it blocks a move.
    /// A rename between two directories `holds_mutex`.
    pub(in crate::ops::names) fn must_give_way(
        &self,
        thread: u32,
        dir: InodeNo,
        holds_mutex: bool,
    ) -> bool {
        let mut state = lock(&self.state);
        let can_restart = state.can_restart();
        let moves = &mut state.names.gates.moves;
        let is_in_way = |it: &Move| it.is_blocked && (holds_mutex || it.parents.contains(&dir));
        let is_in_way = can_restart && moves.pending.values().any(is_in_way);
        if is_in_way {
            moves.progress_at = Some(Instant::now());
        }
        if !is_in_way || !moves.may_restart(thread) {
            moves.retrying.remove(&thread);
            return false;
        }
        state.names.walks.note_retry(thread);
        true
    }

    /// Calls `fail`, which must reply with ESTALE to a change in `dir` that has to give way.
    pub(in crate::ops::names) fn restart_change(
        &self,
        thread: u32,
        dir: InodeNo,
        fail: impl FnOnce(&Ops) + Send + 'static,
    ) {
        self.prepare_restart(thread, dir, Ticket::until(self.deadline()), fail);
    }

    /// Calls `reply` once `thread` is certain to send a GETATTR of `dir` if it repeats its call.
    pub(in crate::ops::names) fn prepare_restart(
        &self,
        thread: u32,
        dir: InodeNo,
        ticket: Ticket,
        reply: impl FnOnce(&Ops) + Send + 'static,
    ) {
        let mut state = lock(&self.state);
        let moves = &mut state.names.gates.moves;
        if moves.restarted.len() >= THREADS_MAX {
            moves.restarted.clear();
        }
        if thread != 0 && !moves.pending.is_empty() {
            moves.restarted.insert(thread, dir);
        }
        let is_queued = self.invalidate_attrs_if_cached(&mut state, dir);
        drop(state);
        if !is_queued {
            return reply(self);
        }
        self.after_queued_invalidation(dir, ticket, |ops, _| reply(ops));
    }

    /// Calls `then`, which serves a GETATTR of `ino` by `thread`.  If that is the one of a restarted
    /// call, first waits for the moves that are pending now.
    pub fn after_moves(&self, thread: u32, ino: InodeNo, then: impl FnOnce(&Ops) + Send + 'static) {
        let mut state = lock(&self.state);
        let moves = &mut state.names.gates.moves;
        if moves.restarted.get(&thread) != Some(&ino) {
            drop(state);
            return then(self);
        }
        moves.restarted.remove(&thread);
        let last = moves.last_number;
        drop(state);
        self.await_moves(last, Instant::now(), Box::new(then));
    }

    /// Calls `then` once the moves up to number `last` have ended.  The wait, which `began` then,
    /// also ends after `PATIENCE` without progress, and after the mount's timeout.
    fn await_moves(&self, last: u64, began: Instant, then: Wake) {
        let mut state = lock(&self.state);
        let moves = &state.names.gates.moves;
        let since = moves.progress_at.map_or(began, |at| at.max(began));
        let end = (since + PATIENCE).min(began + self.mount.timeout);
        if Instant::now() >= end || moves.pending.values().all(|it| it.number > last) {
            drop(state);
            return then(self);
        }
        let again = move |ops: &Ops, _| ops.await_moves(last, began, then);
        let id = self.defer_reply(&mut state, Ticket::until(end), again);
        state.names.gates.moves.waiters.push(id);
    }

    /// Records that `dir` has been followed, or cannot be for now, and resumes the waiting calls.
    pub(super) fn end_move(&self, dir: InodeNo) {
        let mut state = lock(&self.state);
        let moves = &mut state.names.gates.moves;
        let Some(mut ended) = moves.pending.remove(&dir) else {
            return;
        };
        if let Some(number) = ended.newer.take() {
            moves.pending.insert(dir, Move { number, ..ended });
        }
        if moves.pending.is_empty() {
            moves.restarted.clear();
        }
        moves.progress_at = Some(Instant::now());
        let waiters = std::mem::take(&mut moves.waiters);
        drop(state);
        self.resume_replies(waiters);
    }
}
