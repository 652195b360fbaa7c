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

//! Fencing: a process whose lock is lost changes nothing until it has closed that descriptor.
//!
//! Programs lock one file to guard others, and may never use the locked descriptor again.  So every
//! mutation is checked, by its thread.  With `fence mount`, the threads of all processes are refused.
//!
//! | Lock | The fence of its process ends | With `fence mount` |
//! | --- | --- | --- |
//! | fcntl(2) | at the FLUSH of its owner | at RELEASE |
//! | flock(2), open file description | at RELEASE, since a FLUSH may close only a duplicate | at RELEASE |
//!
//! The writeback of a mapping names no thread, and fused does not see mmap(2).  It is refused while
//! the file is open for reading and writing through a handle that a fenced process has opened.  The
//! kernel is made to write such pages back before the fence ends.
//!
//! The locks that the mount takes for itself fence nothing.

use super::sqlite::GUARD_OWNER;
use super::unlock::RELEASE_DELAY_MAX;
use crate::ops::{Locked, Ops, State, Ticket};
use crate::state::saved::{Fact, FenceTarget, Saved, SavedFence};
use crate::util::lock;
use common::fs::{Fh, InodeNo};
use common::msg::{FENCED_MAX, FencedHolder};
use common::sys::holder::Holder;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How often a mutation looks for the RELEASE that another thread is about to handle.
const RELEASE_POLL: Duration = Duration::from_millis(1);

struct Fence {
    of: SavedFence,
    /// The last FLUSH of the handle, which a RELEASE may follow.
    flushed_at: Option<Instant>,
    _saved: Saved,
}

impl Fence {
    fn new(of: SavedFence) -> Fence {
        Fence {
            of,
            flushed_at: None,
            _saved: Fact::Fence(of).save(),
        }
    }

    /// Whether the handle had a FLUSH so recently that its RELEASE, which ends the fence, may be on
    /// its way.
    fn may_be_released(&self) -> bool {
        let is_recent = |at: Instant| at.elapsed() < RELEASE_DELAY_MAX;
        self.flushed_at.is_some_and(is_recent)
    }
}

#[derive(Default)]
pub(super) struct Fences(Vec<Fence>);

impl Fences {
    /// Records a close of `fh` by the lock owner `owner`.  That frees the owner's own process from
    /// its fence, but the entry stays until the RELEASE, since another process may share the
    /// descriptor.
    fn flush(&mut self, fh: Fh, owner: u64) {
        for fence in self.0.iter_mut().filter(|fence| fence.of.fh == fh) {
            if fence.of.owner == owner {
                let target = FenceTarget::Nobody;
                *fence = Fence::new(SavedFence { target, ..fence.of });
            }
            fence.flushed_at = Some(Instant::now());
        }
    }

    /// Ends all fences of `fh`, whose last descriptor has been closed.
    pub(super) fn release(&mut self, fh: Fh) {
        self.0.retain(|fence| fence.of.fh != fh);
    }
}

impl State {
    /// Starts to refuse the changes of a process that has lost a lock.  Does nothing if the
    /// descriptor is already closed, because no RELEASE would then end the fence.
    pub(in crate::ops) fn add_fence(&mut self, fence: SavedFence) {
        if self.handles.get(fence.fh).is_some() {
            self.locks.fences.0.push(Fence::new(fence));
        }
    }

    /// The inode and the opening process of each handle that can be mapped.  Those that have lost a
    /// lock are left out, so that the next holder on this mount can map their file.
    fn mappers(&self) -> impl Iterator<Item = (InodeNo, u32)> + '_ {
        let is_lost = |fh| self.locks.fences.0.iter().any(|fence| fence.of.fh == fh);
        let others = self.handles.mappers().filter(move |(fh, ..)| !is_lost(*fh));
        others.map(|(_, ino, opener)| (ino, opener))
    }

    /// Starts to refuse all changes by the processes of `owner`, which has lost its locks on `ino`.
    /// If those processes are unknown, all processes are refused.
    pub(super) fn fence_holders(&mut self, ino: InodeNo, owner: u64) {
        let owners = &self.locks.owners;
        // Its first request has not been granted yet.
        if owner == GUARD_OWNER || !owners.may_hold(ino, owner) {
            return;
        }
        let mut targets = Vec::from_iter(owners.processes_of(ino, owner).map(FenceTarget::Process));
        if targets.is_empty() {
            targets.push(FenceTarget::Everybody);
        }
        for fh in Vec::from_iter(owners.handles_of(ino, owner)) {
            for &target in &targets {
                self.add_fence(SavedFence {
                    ino,
                    fh,
                    owner,
                    target,
                });
            }
        }
    }
}

impl Ops {
    pub(super) fn find_holder(&self, pid: u32) -> Holder {
        Holder::find(pid, self.processes.as_ref())
    }

    /// Records that the process `holder` has a lock as `owner`, so that it can be fenced if the
    /// lock is lost.  Processes that have exited are forgotten.
    pub(super) fn add_holder(&self, state: &mut State, ino: InodeNo, owner: u64, holder: Holder) {
        let exists = |known: &Holder| known.exists(self.processes.as_ref());
        state.locks.owners.add_holder(ino, owner, holder, exists);
    }

    /// Whether `fence` refuses the changes of a certain process.  `is_holder` tells whether that
    /// process is the given holder of the lost lock.  With `fence mount`, every process is refused.
    fn applies(&self, fence: &Fence, is_holder: impl FnOnce(&Holder) -> bool) -> bool {
        self.mount.fence_mount
            || match &fence.of.target {
                FenceTarget::Process(holder) => is_holder(holder),
                FenceTarget::Nobody => false,
                FenceTarget::Everybody => true,
            }
    }

    fn fences_thread(&self, fence: &Fence, thread: u32) -> bool {
        self.applies(fence, |it| it.has_thread(thread, self.processes.as_ref()))
    }

    /// Blocks for up to `RELEASE_DELAY_MAX` while a RELEASE that would end a fence of `thread` may
    /// be on its way.  close(2) returns before its RELEASE is handled, so the caller's next request
    /// can overtake that on another device reader, and would be refused.
    pub(in crate::ops) fn await_releases<'a>(
        &'a self,
        mut state: Locked<'a>,
        thread: u32,
    ) -> Locked<'a> {
        let began = Instant::now();
        let may_end = |fence: &Fence| fence.may_be_released() && self.fences_thread(fence, thread);
        while state.locks.fences.0.iter().any(may_end) && began.elapsed() < RELEASE_DELAY_MAX {
            drop(state);
            std::thread::sleep(RELEASE_POLL);
            state = lock(&self.state);
        }
        state
    }

    /// Whether the changes of `thread` must be refused, because a lock has been lost.
    pub(in crate::ops) fn is_thread_fenced(&self, state: &State, thread: u32) -> bool {
        let mut fences = state.locks.fences.0.iter();
        fences.any(|fence| self.fences_thread(fence, thread))
    }

    /// Whether a mutation by `thread` must be refused, because a lock has been lost.  It can block
    /// for a moment (`await_releases`), so only a device reader may call it.
    pub fn is_fenced(&self, thread: u32) -> bool {
        let state = self.await_releases(lock(&self.state), thread);
        self.is_thread_fenced(&state, thread)
    }

    /// Whether the writeback of `ino` must be refused.  The index of an SQLite database is exempt,
    /// since no mount trusts the stored one.
    pub(in crate::ops) fn is_mapping_fenced(&self, state: &State, ino: InodeNo) -> bool {
        if state.locks.fences.0.is_empty() || state.is_guarded_index(ino) {
            return false;
        }
        let mut mappers = state.mappers();
        self.mount.fence_mount
            || mappers.any(|(of, opener)| of == ino && self.is_thread_fenced(state, opener))
    }

    /// Makes the kernel write back and drop the pages of `files`, other than SQLite's indexes.
    pub(in crate::ops) fn write_back(&self, state: &mut State, files: BTreeSet<InodeNo>) {
        for ino in files {
            if !state.is_guarded_index(ino) {
                self.drop_cached_inode(state, ino, Some(0));
            }
        }
    }

    /// Begins a FLUSH of `fh` by `owner`.  If that may end a fence, `then` is called only after the
    /// dirty pages of the fenced mappings have been refused.
    pub(in crate::ops) fn begin_fenced_flush(
        &self,
        fh: Fh,
        owner: u64,
        then: impl FnOnce(&Ops) + Send + 'static,
    ) {
        let mut state = lock(&self.state);
        if state.locks.fences.0.iter().all(|fence| fence.of.fh != fh) {
            drop(state);
            return then(self);
        }
        let mappers = state.mappers();
        let fenced = mappers.filter(|(_, opener)| self.is_thread_fenced(&state, *opener));
        let files = fenced.map(|(ino, _)| ino).collect();
        self.write_back(&mut state, files);
        drop(state);
        self.after_all_invalidated(Ticket::until(self.deadline()), move |ops, done| {
            if done.is_ok() {
                lock(&ops.state).locks.fences.flush(fh, owner);
            }
            then(ops);
        });
    }

    /// The fences that refuse anything, for dfsctl health.
    pub(in crate::ops) fn fenced_holders(&self) -> Vec<FencedHolder> {
        let exists = |holder: &Holder| holder.exists(self.processes.as_ref());
        let mut holders = BTreeSet::new();
        for fence in &lock(&self.state).locks.fences.0 {
            if self.applies(fence, exists) {
                let pid = match &fence.of.target {
                    FenceTarget::Process(holder) if exists(holder) => holder.pid,
                    _ => 0,
                };
                let ino = fence.of.ino;
                holders.insert(FencedHolder { pid, ino });
            }
        }
        holders.into_iter().take(FENCED_MAX).collect()
    }
}
