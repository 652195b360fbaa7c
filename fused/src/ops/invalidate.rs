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

//! Applies invalidations to the kernel's cache or fused's own, and defers replies until the kernel
//! has received them.  `data` is the offset from which file data is stale, if any is.

use super::{OnResume, Ops, Slot, State};
use crate::state::kernel_cache::SETTLE_TIME;
use crate::state::CacheMode;
use crate::util::lock;
use common::fs::InodeNo;
use common::msg::FusedToRaftd;
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Ops {
    /// Handles a change of `ino` by another mount at log `index`, of its data from offset `data`.
    /// Drops fused's cached state, and notifies Linux if it may cache the inode.  A file just
    /// created here is invalidated again later: the creating reply may overwrite the first.
    pub fn inval_inode(&self, ino: InodeNo, data: Option<u64>, index: u64) {
        let mut state = lock(&self.state);
        let next = state.prune_changes();
        state.changes.record_inode(ino, index, next);
        state.inodes.invalidate_checksums(ino, data);
        if let Some(inode) = state.inodes.get(ino) {
            inode.has_xattrs = None;
            inode.reset_atime();
        }
        state.dir_cache.forget(ino);
        if state.cache_mode == CacheMode::Fused {
            // fused's own cache may hold an inode that the kernel has forgotten.
            return state.inodes.clear_cache(ino, data.is_some());
        }
        if !state.inodes.is_known(ino) {
            return;
        }
        let cache = &mut state.inodes.get_or_new(ino).kernel_cache;
        let cacheable = !cache.is_uncacheable();
        let is_cached = cache.remote_change(data);
        if cache.take_new(Instant::now()) {
            let again = Instant::now() + SETTLE_TIME;
            self.defer_reply(&mut state, Slot::until(again), move |ops, _| {
                ops.invalidate_pages(&mut lock(&ops.state), ino, 0);
            });
        }
        match data {
            _ if !is_cached => (),
            Some(from) if !cacheable => self.invalidate_pages(&mut state, ino, from),
            data => self.drop_cached_inode(&mut state, ino, data),
        }
    }

    /// Handles a change of `name` by another mount at log `index`, and invalidates the dentry.
    /// `lost` is the inode that it used to refer to.  On Linux, requests for that inode may now
    /// need ESTALE; on OpenBSD (`CacheMode::Fused`), a moved directory needs its ".." corrected.
    pub fn inval_entry(&self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>, index: u64) {
        let mut state = lock(&self.state);
        let known = state.inodes.is_known(parent);
        let next = state.prune_changes();
        state.changes.record_name(parent, name, index, next);
        state.dir_cache.forget(parent);
        if let Some(ino) = lost {
            state.dir_cache.forget(ino);
            state.lost_name_count += 1;
        }
        if state.cache_mode == CacheMode::Fused {
            let dir = lost.filter(|ino| state.parent_pins.is_known(*ino));
            drop(state);
            if let Some(dir) = dir {
                self.find_new_ancestors(dir, Vec::new());
            }
            return self.invalidate_name(parent, name, lost);
        }
        let lost = lost.filter(|ino| known && state.inodes.is_known(*ino));
        if let Some(ino) = lost {
            state.stale_dentries.record(ino, (parent, name), index);
        }
        drop(state);
        if known {
            self.invalidate_name(parent, name, lost);
        }
    }

    /// Handles a remote chown.  Linux checks against its cached owner until it looks the name up
    /// again, so all names are invalidated.
    pub fn inval_owner(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        state.dir_cache.forget(ino);
        if let Some(inode) = state.inodes.get(ino) {
            inode.owner_changed = true;
        }
        if state.cache_mode == CacheMode::Kernel && state.inodes.is_known(ino) {
            drop(state);
            self.invalidations.push_epoch();
        }
    }

    /// Invalidates everything that fused or the kernel has cached from before log `index`.
    pub fn inval_all(&self, index: u64) {
        let mut state = lock(&self.state);
        state.changes.record_all(index);
        state.inodes.invalidate_all_checksums();
        state.dir_cache.clear();
        if state.cache_mode == CacheMode::Fused {
            state.name_cache.clear();
            state.inodes.clear_all_caches(true);
            return;
        }
        state.stale_dentries.record_all(index);
        let (known, listed) = state.inodes.invalidate_all();
        drop(state);
        self.invalidations.push_all(&known, &listed);
    }

    /// Acknowledges raftd's fence `number` once all earlier invalidations have reached the kernel,
    /// so that raftd knows that nothing older is cached.  After a timeout it sends nothing.
    pub fn fence(&self, number: u64) {
        self.after_all_invalidated(Slot::until(self.deadline()), move |ops, done| {
            if done.is_ok() {
                ops.control.send(&FusedToRaftd::Fenced { number });
            }
        });
    }

    /// Invalidates the attributes of `ino` and, from offset `data`, its data and checksums.
    pub(super) fn invalidate_inode(&self, ino: InodeNo, data: Option<u64>) {
        let mut state = lock(&self.state);
        state.inodes.invalidate_checksums(ino, data);
        self.drop_cached_inode(&mut state, ino, data);
    }

    /// Drops the attributes of `ino`, and its data from `data`, from fused's or the kernel's cache.
    pub(super) fn drop_cached_inode(&self, state: &mut State, ino: InodeNo, data: Option<u64>) {
        match state.cache_mode {
            CacheMode::Fused => state.inodes.clear_cache(ino, data.is_some()),
            CacheMode::Kernel => {
                if let Some(inode) = state.inodes.get(ino) {
                    inode.kernel_cache.begin_notify(data);
                }
                self.invalidations.push_inode(ino, data);
            }
        }
    }

    /// Drops a name, which used to refer to `lost`, from fused's or the kernel's cache.
    pub(super) fn invalidate_name(&self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>) {
        let mut state = lock(&self.state);
        match state.cache_mode {
            CacheMode::Fused => {
                let cached = state.name_cache.take(parent, name).flatten();
                let both = [cached, lost].into_iter().flatten();
                both.for_each(|ino| state.inodes.clear_cache(ino, false));
                state.inodes.clear_cache(parent, false);
            }
            CacheMode::Kernel => {
                drop(state);
                self.invalidations.push_entry(parent, name, lost);
            }
        }
    }

    /// Calls `then` once the queued invalidations of `ino` have reached the kernel.
    pub(super) fn after_inode_notified(&self, ino: InodeNo, slot: Slot, then: impl OnResume) {
        if !self.invalidations.is_queued(ino) {
            return then(self, Ok(()));
        }
        let id = self.defer_reply(&mut lock(&self.state), slot, then);
        if !self.invalidations.defer_for_inode(ino, id) {
            self.resume_reply(id);
        }
    }

    /// Calls `then` once all dentry and inode invalidations queued so far have reached the kernel.
    pub(super) fn after_queues_notified(&self, slot: Slot, then: impl OnResume) {
        let id = self.defer_reply(&mut lock(&self.state), slot, then);
        if !self.invalidations.defer_for_all(id) {
            self.resume_reply(id);
        }
    }

    pub fn can_inc_epoch(&self) -> bool {
        self.can_inc_epoch.load(Ordering::Relaxed)
    }

    /// Asks the kernel to evict some inodes if it knows too many.
    pub(super) fn prune_if_needed(&self, state: &mut State) {
        let due = state.inodes.prune_due();
        if let Some(count) = due.filter(|_| self.can_prune.load(Ordering::Relaxed)) {
            self.invalidations.push_prune(count);
        }
    }

    pub fn prune_candidates(&self, count: usize) -> Vec<InodeNo> {
        lock(&self.state).inodes.prune_candidates(count)
    }

    pub fn is_known(&self, ino: InodeNo) -> bool {
        lock(&self.state).inodes.is_known(ino)
    }

    /// Whether the kernel may have cached a listing of `dir`, which the caller must now invalidate.
    pub fn take_listed(&self, dir: InodeNo) -> bool {
        let mut state = lock(&self.state);
        let listed = state.inodes.get(dir).map(|inode| &mut inode.listed);
        let listed = listed.is_some_and(std::mem::take);
        if listed {
            state.dir_streams.note_forget(dir);
        }
        listed
    }

    /// Resumes the replies that waited for the stale dentries of `lost` (None: all) to be dropped.
    pub fn names_dropped(&self, lost: &[Option<InodeNo>]) {
        let mut state = lock(&self.state);
        let next = state.inflight.next_id();
        let notified = |ino: &Option<InodeNo>| state.stale_dentries.notified(*ino, next);
        let deferred = lost.iter().flat_map(notified).collect();
        drop(state);
        self.resume_replies(deferred);
    }
}
