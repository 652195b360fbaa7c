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

//! Keeps OpenBSD's ".." safe and correct, with dfsd's lookup process.  names/openbsd/open_parents.rs explains the
//! mechanism.

use super::dir_tree::Vnode;
use super::open_parents::{Getattr, TICK};
use crate::ops::names::lookup_process::receive;
use crate::ops::request::attr_of;
use crate::ops::{AttrOut, Locked, Ops, Reply, State, Ticket};
use crate::util::{lock, wait_timeout};
use common::fs::{Attr, Cred, InodeNo};
use common::lookup::dirs::BEGUN;
use common::msg::{FsOp, Hang, Kernel};
use common::{fatalx, log_warnx};
use nix::errno::Errno;
use std::fs::File;
use std::time::{Duration, Instant};

/// A directory that is moved below more unknown ones keeps its old "..".
const ANCESTORS_MAX: usize = 500;
/// How often the lookup process opens the root of an idle mount.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

impl Ops {
    /// The thread that reads the answers of the lookup process.
    pub(in crate::ops) fn read_lookup_acks(&self, lookups: File) {
        let mut answer = [0];
        while receive(&lookups, &mut answer) {
            let mut state = lock(&self.state);
            let parents = &mut state.names.open_parents;
            if answer == [BEGUN] {
                parents.note_progress();
                continue;
            }
            parents.finish_open(answer == [1], Instant::now());
            self.advance_parents(state);
        }
        // A successor takes over, with a new lookup process.
        fatalx!("lookup process: connection closed: exiting");
    }

    /// The thread that does what is due by time: closes, retries, probes, and replies.
    pub(in crate::ops) fn run_parent_timer(&self) {
        let mut probe_at = Instant::now() + PROBE_INTERVAL;
        loop {
            let mut state = lock(&self.state);
            while !state.names.open_parents.is_busy() && Instant::now() < probe_at {
                let left = probe_at.saturating_duration_since(Instant::now());
                state = wait_timeout(&self.open_parents_used, state, left);
            }
            if probe_at <= Instant::now() {
                probe_at = Instant::now() + PROBE_INTERVAL;
                state.names.open_parents.probe(Instant::now());
            }
            state.names.open_parents.tick();
            self.advance_parents(state);
            std::thread::sleep(TICK);
        }
    }

    /// Gives the lookup process its next directory to open or close, and sends the GETATTR replies
    /// that need wait no longer.  Wakes the timer thread if work remains.
    fn advance_parents(&self, mut state: Locked) {
        let ready = state.names.open_parents.advance(Instant::now());
        if state.names.open_parents.is_busy() {
            self.open_parents_used.notify_one();
        }
        drop(state);
        self.resume_replies(ready);
    }

    /// Records a GETATTR of `ino` by `thread`, and warns if it shows that the kernel has locked the
    /// vnode for good.  Returns whether `ino` is a directory other than the root, and whether the
    /// kernel may resolve ".." in it next, so that its parent must be open.  Fails if the GETATTR
    /// is the last request before a rename that can hang (self_move.rs).
    pub(in crate::ops) fn note_vnode(
        &self,
        state: &mut State,
        ino: InodeNo,
        thread: u32,
    ) -> Result<(bool, bool), Errno> {
        let parents = &mut state.names.open_parents;
        if parents.is_lookup_thread(thread) {
            parents.note_progress();
        }
        let vnode = parents.tree.note_getattr(ino, thread, Instant::now());
        if vnode == Vnode::Untyped {
            parents.note_lost(ino);
            let point = self.mount.point.display();
            log_warnx!("mount {point}: inode {ino}: the kernel has locked it for good");
        }
        let is_dir = parents.tree.contains(ino);
        if state.names.is_self_move(thread, ino, vnode) {
            return Err(Errno::EINVAL);
        }
        Ok((is_dir, is_dir && vnode == Vnode::Existing))
    }

    /// Replies to the GETATTR of a directory once ".." is safe, or else with an error.
    pub(in crate::ops) fn reply_when_parent_open(
        &self,
        mut state: Locked,
        getattr: Getattr,
        out: AttrOut,
        reply: Reply<AttrOut>,
    ) {
        if state.names.open_parents.admit(getattr, Instant::now()) {
            drop(state);
            return reply(Ok(out));
        }
        let ticket = Ticket::until(getattr.began + self.mount.timeout);
        let id = self.defer_reply(&mut state, ticket, move |ops, opened| {
            if opened.is_err() {
                let state = &mut *lock(&ops.state);
                state
                    .names
                    .open_parents
                    .cancel(|id| state.inflight.get(id).is_none());
            }
            let is_cut_off = lock(&ops.state)
                .names
                .open_parents
                .is_below_lost(getattr.ino);
            if is_cut_off {
                return reply(Err(Errno::ENXIO));
            }
            reply(opened.map(|()| out));
        });
        state.names.open_parents.defer(id, getattr);
        self.advance_parents(state);
    }

    /// Why the mount seems to hang, if it does: the kernel has locked a vnode for good, or the
    /// lookup process is stuck.  That may take two timeouts, since a directory is locked for at
    /// most two requests at a time.
    pub(in crate::ops) fn hang_cause(&self) -> Option<Hang> {
        let parents = &lock(&self.state).names.open_parents;
        let is_stuck = parents.blocked_for(Instant::now()) > 2 * self.mount.timeout;
        let hang = parents.has_lost().then_some(Hang::LockedVnode);
        hang.or(is_stuck.then_some(Hang::LookupProcess))
    }

    /// Fails a LOOKUP that has found `ino` in `parent`, if the kernel could never lock it.
    pub(in crate::ops) fn check_lock_order(
        &self,
        parent: InodeNo,
        ino: InodeNo,
    ) -> Result<(), Errno> {
        let parents = &lock(&self.state).names.open_parents;
        let tree = &parents.tree;
        if parents.is_lost(ino) || tree.contains(ino) && tree.would_deadlock(parent, ino) {
            return Err(Errno::ENXIO);
        }
        Ok(())
    }

    /// Records on OpenBSD that thread `pid` is about to be sent the directory `attr` as an entry of
    /// `parent`, to which its ".." will then lead.  Does nothing for other files, or on Linux.
    pub(in crate::ops) fn note_parent(&self, pid: u32, parent: InodeNo, attr: &Attr) {
        if !attr.is_dir() {
            return;
        }
        let mut state = lock(&self.state);
        if state.kernel == Kernel::Linux {
            return;
        }
        if let Some(walk) = state.names.walks.get(pid) {
            walk.rename.note_found(attr.ino);
        }
        let tree = &mut state.names.open_parents.tree;
        let has_moved = tree.contains(attr.ino);
        let has_moved = tree.note_lookup(attr.ino, parent, pid, Instant::now()) && has_moved;
        // A cycle: `parent` has moved too, perhaps while there was no connection to raftd.
        if has_moved && !tree.has_path(parent) {
            drop(state);
            self.find_new_ancestors(parent, Vec::new());
        }
    }

    fn note_move(&self, mut state: Locked, ino: InodeNo, ancestors: &[InodeNo]) {
        state.names.open_parents.queue_move(ino, ancestors);
        self.advance_parents(state);
    }

    /// Finds where a remote rename has moved directory `ino`, so that OpenBSD's ".." can be
    /// corrected.  Looks up ".." in raftd until it reaches a directory with a known path.
    /// `ancestors` has those found so far, topmost first.
    pub(in crate::ops) fn find_new_ancestors(&self, ino: InodeNo, mut ancestors: Vec<InodeNo>) {
        let parent = ancestors.first().copied().unwrap_or(ino);
        let name = b"..".to_vec();
        let op = FsOp::Lookup { parent, name };
        self.request(Cred::default(), op, move |ops, response| {
            let Ok(up) = response.result.map(|rep| attr_of(rep).ino) else {
                return;
            };
            ancestors.insert(0, up);
            let state = lock(&ops.state);
            let tree = &state.names.open_parents.tree;
            // The recorded path of the new parent may lead through the moved directory.
            if tree
                .upward(up)
                .take_while(|at| *at != ino)
                .any(|at| at == InodeNo::ROOT)
            {
                ops.note_move(state, ino, &ancestors);
            } else if ancestors.len() < ANCESTORS_MAX {
                drop(state);
                ops.find_new_ancestors(ino, ancestors);
            }
        });
    }

    /// After a local rename, makes OpenBSD look a moved directory up again, to update its "..".
    pub(in crate::ops) fn update_renamed_parent(&self, op: &FsOp) {
        // Only a rename changes two names.
        let mut names = op.edit().names();
        let Some(((parent, name), (new_parent, new_name))) = names.next().zip(names.next()) else {
            return;
        };
        let state = lock(&self.state);
        if state.kernel == Kernel::Linux || parent == new_parent {
            return;
        }
        let known = state.names.name_cache.get(parent, name);
        let parent = new_parent;
        if let Some(ino) = known {
            return self.note_move(state, ino, &[parent]);
        }
        drop(state);
        let name = new_name.to_vec();
        let op = FsOp::Lookup { parent, name };
        self.request(Cred::default(), op, move |ops, response| {
            if let Ok(ino) = response.result.map(|rep| attr_of(rep).ino) {
                ops.note_move(lock(&ops.state), ino, &[parent]);
            }
        });
    }
}
