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

//! Fencing: once a lock is lost, the processes that may rely on it change nothing until its descriptor
//! is closed.  fence_table.rs says which processes those are.
//!
//! Programs lock one file to guard others, and may never use the locked descriptor again.  So every
//! mutation is checked, by its thread.  With `fence mount`, the threads of all processes are refused.
//!
//! | Lock | The fence of its processes ends | With `fence mount` |
//! | --- | --- | --- |
//! | fcntl(2) | at the FLUSH of its owner | at RELEASE |
//! | flock(2), open file description | at RELEASE, since a FLUSH may close only a duplicate | at RELEASE |
//!
//! The writeback of a mapping names no thread, and fused does not see mmap(2).  It is refused while
//! the file is open for reading and writing through a handle that a fenced process has opened.  The
//! kernel is made to write such pages back before the fence ends.
//!
//! The locks that the mount takes for itself on Linux fence nothing.

use super::fence_table::Suspect;
use super::sqlite::GUARD_OWNER;
use super::unlock::RELEASE_DELAY_MAX;
use crate::ops::{Caller, Locked, Ops, State, Ticket};
use crate::state::saved::{FenceTarget, FirstLock, SavedFence};
use crate::util::lock;
use common::fs::{Fh, InodeNo};
use common::msg::{FencedHolder, Kernel};
use common::sys::holder::{self, Holder};
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

/// How often a mutation looks for the RELEASE that another thread is about to handle.
const RELEASE_POLL: Duration = Duration::from_millis(1);

impl State {
    /// Starts to refuse the changes of a process that has lost a lock.  Does nothing if the
    /// descriptor is already closed, because no RELEASE would then end the fence.
    pub(in crate::ops) fn add_fence(&mut self, fence: SavedFence) {
        let SavedFence { ino, fh, .. } = fence;
        if self.handles.get(fh).is_none() {
            return;
        }
        let origin = self.handles.origin(fh);
        let uid = origin.first_lock.map(|it| it.uid).or(self.handles.user(fh));
        self.locks.fences.add(fence, origin, uid.unwrap_or(0));
        // The next holder on this mount must be able to map the file.
        self.handles.forget_mapper(ino, fh);
    }

    /// Starts to refuse all changes by the processes of `owner`, which has lost its locks on `ino`.
    /// If those processes are unknown, all processes are refused.
    pub(super) fn fence_holders(&mut self, ino: InodeNo, owner: u64) {
        let owners = &self.locks.owners;
        // Its first request has not been granted yet.
        if owner == GUARD_OWNER || !owners.may_hold(ino, owner) {
            return;
        }
        let requesters = Vec::from_iter(owners.processes_of(ino, owner));
        for fh in Vec::from_iter(owners.handles_of(ino, owner)) {
            let opener = self.handles.origin(fh).first_lock.and_then(|it| it.opener);
            let opener = opener.filter(|it| requesters.iter().all(|other| other.pid != it.pid));
            let holders = requesters.iter().copied().chain(opener);
            let unknown = requesters.is_empty().then_some(FenceTarget::Everybody);
            for target in holders.map(FenceTarget::Process).chain(unknown) {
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

    /// Completes the origin of `fh`, if `caller`, a thread of `holder`, has been granted the first
    /// lock through it.
    pub(super) fn note_first_lock(&self, fh: Fh, caller: Caller, holder: Holder) {
        let mut origin = lock(&self.state).handles.origin(fh);
        if origin.first_lock.is_some() {
            return;
        }
        let opener = if [caller.pid, holder.pid].contains(&origin.thread) {
            Some(holder)
        } else {
            // The opener is not waiting for fused, so its start time must not be read.
            let pid = holder::process_of(origin.thread, self.processes.as_ref());
            Some(Holder::find(pid, None)).filter(|it| it.exists(None))
        };
        let opener = opener.filter(|it| it.pid != 0);
        let uid = caller.cred.uid;
        origin.first_lock = Some(FirstLock { opener, uid });
        lock(&self.state).handles.set_origin(fh, origin);
    }

    /// Blocks for up to `RELEASE_DELAY_MAX` while `thread` is fenced, and a RELEASE that ends a fence
    /// may be on its way.  close(2) returns before its RELEASE is handled, so the caller's next
    /// request can overtake that on another device reader, and would be refused.
    pub(in crate::ops) fn await_releases<'a>(
        &'a self,
        mut state: Locked<'a>,
        thread: u32,
        uid: Option<u32>,
    ) -> Locked<'a> {
        let began = Instant::now();
        let is_recent = |at: Instant| at.elapsed() < RELEASE_DELAY_MAX;
        while state.locks.fences.flushed_at.is_some_and(is_recent)
            && is_recent(began)
            && self.is_thread_fenced(&mut state, thread, uid)
        {
            drop(state);
            std::thread::sleep(RELEASE_POLL);
            state = lock(&self.state);
        }
        state
    }

    /// Whether the changes of `thread`, which the user `uid` runs, must be refused because a lock has
    /// been lost.
    pub(in crate::ops) fn is_thread_fenced(
        &self,
        state: &mut State,
        thread: u32,
        uid: Option<u32>,
    ) -> bool {
        let fences = &mut state.locks.fences;
        if fences.is_empty() || self.mount.fence_mount {
            return !fences.is_empty();
        }
        let processes = self.processes.as_ref();
        let pid = holder::process_of(thread, processes);
        let started = processes.and_then(|all| all.start_time(pid));
        fences.covers(Suspect { pid, started, uid }, processes)
    }

    /// Like `is_thread_fenced`, but it can block for a moment (`await_releases`), so only a device
    /// reader may call it.
    pub fn is_fenced(&self, thread: u32, uid: Option<u32>) -> bool {
        let mut state = self.await_releases(lock(&self.state), thread, uid);
        self.is_thread_fenced(&mut state, thread, uid)
    }

    /// Of `ino`, or of all files, those that a fenced process may have mapped.
    fn fenced_mappings(&self, state: &mut State, ino: Option<InodeNo>) -> BTreeSet<InodeNo> {
        let handles = &state.handles;
        let fences = &mut state.locks.fences;
        let mut verdicts = HashMap::new();
        let fenced = handles.mappers(ino).filter(|&(fh, _, pid)| {
            let started = handles.origin(fh).started;
            let uid = handles.user(fh);
            let suspect = Suspect { pid, started, uid };
            let covers =
                || self.mount.fence_mount || fences.covers(suspect, self.processes.as_ref());
            *verdicts.entry(suspect).or_insert_with(covers)
        });
        fenced.map(|(_, ino, _)| ino).collect()
    }

    /// Whether the writeback of `ino` must be refused.  The index of an SQLite database is exempt,
    /// since no mount trusts the stored one.
    pub(in crate::ops) fn is_mapping_fenced(&self, state: &mut State, ino: InodeNo) -> bool {
        if state.locks.fences.is_empty() || state.is_guarded_index(ino) {
            return false;
        }
        self.mount.fence_mount || !self.fenced_mappings(state, Some(ino)).is_empty()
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
        // On OpenBSD only the RELEASE ends a fence, and close(2) waits for that.
        if self.kernel == Kernel::OpenBsd || !state.locks.fences.has(fh) {
            drop(state);
            return then(self);
        }
        let files = self.fenced_mappings(&mut state, None);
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
        let summary = lock(&self.state).locks.fences.summary();
        summary.report(self.mount.fence_mount, self.processes.as_ref())
    }
}
