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

//! Cache invalidation.

use super::{Ops, State};
use crate::state::kernel_cache::SETTLED;
use crate::state::Keeper;
use crate::util::lock;
use common::fs::{InodeNo, ReqId};
use common::msg::FusedToRaftd;
use nix::errno::Errno;
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Ops {
    pub fn inval_inode(&self, ino: InodeNo, data: Option<u64>, index: u64) {
        let mut state = lock(&self.state);
        state.prune();
        let next = state.requests.next_id();
        state.changes.inode(ino, index, next);
        state.inodes.changed(ino, data);
        state.forget_xattrs(ino);
        state.forget_access(ino);
        state.dirs.forget(ino);
        if state.keeper == Keeper::Fused {
            // What is kept here may outlive what the kernel knows.
            return state.inodes.clear(ino, data.is_some());
        }
        if !state.inodes.is_known(ino) {
            return;
        }
        let given = &mut state.inodes.get_or_new(ino).given;
        let sure = !given.is_unsure();
        let keeps = given.changed(data);
        if given.take_young(Instant::now()) {
            let again = Instant::now() + SETTLED;
            self.hold(&mut state, ReqId(0), again, move |ops, _| {
                ops.stale_pages(&mut lock(&ops.state), ino, 0);
            });
        }
        match data {
            _ if !keeps => (),
            Some(from) if !sure => self.stale_pages(&mut state, ino, from),
            data => self.drop_inode(&mut state, ino, data),
        }
    }

    pub fn inval_entry(&self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>, index: u64) {
        let mut state = lock(&self.state);
        let known = state.inodes.is_known(parent);
        state.prune();
        let next = state.requests.next_id();
        state.changes.name(parent, name, index, next);
        [Some(parent), lost]
            .into_iter()
            .flatten()
            .for_each(|ino| state.dirs.forget(ino));
        if lost.is_some() {
            state.moved += 1;
        }
        if state.keeper == Keeper::Fused {
            let dir = lost.filter(|ino| state.parents.is_known(*ino));
            drop(state);
            if let Some(dir) = dir {
                self.find_above(dir, Vec::new());
            }
            return self.stale_name(parent, name, lost);
        }
        let lost = lost.filter(|ino| known && state.inodes.is_known(*ino));
        if let Some(ino) = lost {
            state.lost.lost(ino, (parent, name), index);
        }
        drop(state);
        if known {
            self.stale_name(parent, name, lost);
        }
    }

    pub fn inval_owner(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        state.dirs.forget(ino);
        if let Some(inode) = state.inodes.get(ino) {
            inode.give_away();
        }
        if state.keeper == Keeper::Kernel && state.inodes.is_known(ino) {
            drop(state);
            self.invalidations.names();
        }
    }

    pub fn inval_all(&self, index: u64) {
        let mut state = lock(&self.state);
        state.changes.all(index);
        state.inodes.all_changed();
        state.dirs.clear();
        if state.keeper == Keeper::Fused {
            state.names.clear();
            state.inodes.clear_all(true);
            return;
        }
        state.lost.lost_all(index);
        let (known, listed) = state.inodes.known();
        drop(state);
        self.invalidations.everything(&known, &listed);
    }

    pub fn fence(&self, number: u64) {
        let then = move |ops: &Ops, done: Result<(), Errno>| {
            if done.is_ok() {
                ops.control.send(&FusedToRaftd::Fenced { number });
            }
        };
        self.after_all(ReqId(0), self.deadline(), Box::new(then));
    }

    /// What was told of the inode is not true any more nor, with `data`, are
    /// its bytes from there on: whoever keeps it drops it.
    pub(super) fn stale_inode(&self, ino: InodeNo, data: Option<u64>) {
        let mut state = lock(&self.state);
        state.inodes.changed(ino, data);
        self.drop_inode(&mut state, ino, data);
    }

    pub(super) fn drop_inode(&self, state: &mut State, ino: InodeNo, data: Option<u64>) {
        match state.keeper {
            Keeper::Fused => state.inodes.clear(ino, data.is_some()),
            Keeper::Kernel => {
                if let Some(inode) = state.inodes.get(ino) {
                    inode.given.notify(data);
                }
                self.invalidations.inode(ino, data);
            }
        }
    }

    /// The name does not mean any more what was told, which was `lost`.
    pub(super) fn stale_name(&self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>) {
        let mut state = lock(&self.state);
        match state.keeper {
            Keeper::Fused => {
                let meant = state.names.take(parent, name).flatten();
                let both = [meant, lost].into_iter().flatten();
                both.for_each(|ino| state.inodes.clear(ino, false));
                state.inodes.clear(parent, false);
            }
            Keeper::Kernel => {
                drop(state);
                self.invalidations.entry(parent, name, lost);
            }
        }
    }

    /// Gives the answer when the inode's invalidations have returned from the
    /// kernel, so that nothing newer than the answer is still cached.
    pub(super) fn after_invalidation(
        &self,
        ino: InodeNo,
        id: ReqId,
        deadline: Instant,
        then: impl FnOnce(&Ops, Result<(), Errno>) + Send + 'static,
    ) {
        if !self.invalidations.is_queued(ino) {
            return then(self, Ok(()));
        }
        let mut state = lock(&self.state);
        let id = self.hold(&mut state, id, deadline, then);
        drop(state);
        if !self.invalidations.hold(ino, id) {
            self.unhold(id);
        }
    }

    /// Gives the answer when the kernel has been told of all that is queued now.
    pub(super) fn after_queued(
        &self,
        id: ReqId,
        deadline: Instant,
        then: impl FnOnce(&Ops, Result<(), Errno>) + Send + 'static,
    ) {
        let mut state = lock(&self.state);
        let id = self.hold(&mut state, id, deadline, then);
        drop(state);
        if !self.invalidations.hold_all(id) {
            self.unhold(id);
        }
    }

    pub fn has_epochs(&self) -> bool {
        self.epochs.load(Ordering::Relaxed)
    }

    pub fn set_epochs(&self, epochs: bool) {
        self.epochs.store(epochs, Ordering::Relaxed);
    }

    pub fn set_prunes(&self, prunes: bool) {
        self.prunes.store(prunes, Ordering::Relaxed);
    }

    /// Has the kernel forget some inodes if it keeps too many.
    pub(super) fn make_room(&self, state: &mut State) {
        if let Some(count) = state.inodes.crowd() {
            if self.prunes.load(Ordering::Relaxed) {
                self.invalidations.crowded(count);
            }
        }
    }

    /// What it may forget of the next so many.
    pub fn idle(&self, count: usize) -> Vec<InodeNo> {
        lock(&self.state).inodes.idle(count)
    }

    pub fn is_known(&self, ino: InodeNo) -> bool {
        lock(&self.state).inodes.is_known(ino)
    }

    /// Whether the kernel may have kept something of the listing, which is
    /// now going to be dropped.
    pub fn take_listed(&self, dir: InodeNo) -> bool {
        let mut state = lock(&self.state);
        let listed = state.inodes.get(dir).map(|inode| &mut inode.listed);
        let listed = listed.is_some_and(std::mem::take);
        if listed {
            state.listings.forgotten(dir);
        }
        listed
    }

    /// The kernel has dropped names of these inodes; None: all names.
    pub fn names_dropped(&self, lost: &[Option<InodeNo>]) {
        let mut state = lock(&self.state);
        let next = state.requests.next_id();
        let held: Vec<ReqId> = lost
            .iter()
            .flat_map(|ino| state.lost.told(*ino, next))
            .collect();
        drop(state);
        held.into_iter().for_each(|id| self.unhold(id));
    }
}
