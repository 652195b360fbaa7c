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
//! has received them.

use super::{OnResume, Ops, State, Ticket};
use crate::state::Outdated;
use crate::state::byte_ranges::ByteRanges;
use crate::state::invalidate::InodeInval;
use crate::state::kernel_cache::SETTLE_TIME;
use crate::util::lock;
use common::fs::InodeNo;
use common::msg::{FusedToRaftd, Kernel};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Ops {
    /// Handles a change of `ino` by another mount at log `index`, also of the bytes in `data`, after
    /// which its data has this `version`.  Drops fused's cached state, and notifies Linux if it may
    /// cache the inode.  A file just created here is invalidated again later: the creating reply may
    /// overwrite the first.
    pub fn inval_inode(&self, ino: InodeNo, data: Option<Range<u64>>, version: u64, index: u64) {
        let from = data.as_ref().map(|it| it.start);
        let mut state = lock(&self.state);
        let next = state.prune_changes();
        state.changes.record_inode(ino, index, next);
        state.inodes.invalidate_checksums(ino, from);
        if let Some(inode) = state.inodes.get(ino) {
            inode.has_xattrs = None;
            inode.reset_atime();
            if data.is_some() {
                inode.note_remote_version(version);
            }
        }
        state
            .inodes
            .clear_cache(ino, Outdated::with_data_from(from));
        state.data.invalidate(ino);
        if state.kernel == Kernel::OpenBsd || !state.inodes.is_known(ino) {
            return;
        }
        let inode = state.inodes.get_or_new(ino);
        inode.note_exact_size();
        let cache = &mut inode.kernel_cache;
        let cacheable = !cache.is_uncacheable();
        let has_attrs = cache.has_attrs();
        let is_cached = cache.note_remote_change(data.as_ref());
        let may_grow = data.as_ref().is_some_and(|it| it.end > cache.least_size());
        if let Some(truncated) = data.as_ref().filter(|it| it.end == u64::MAX) {
            cache.note_truncation(truncated.start);
        }
        // After a truncation, the kernel would pad a repeated READ with zeros.
        if let Some(written) = data.as_ref().filter(|_| !cache.may_be_too_long()) {
            self.invalidations.page_reads.note_change(ino, written);
        }
        if cache.take_is_new(Instant::now()) {
            let again = Instant::now() + SETTLE_TIME;
            self.defer_reply(&mut state, Ticket::until(again), move |ops, _| {
                let all = ByteRanges::from_offset(Some(0));
                ops.invalidate_pages(&mut lock(&ops.state), ino, all);
            });
        }
        match ByteRanges::of(data) {
            _ if !is_cached => (),
            pages if !cacheable && !pages.is_empty() => {
                self.invalidate_pages(&mut state, ino, pages)
            }
            pages => self.drop_kernel_pages(&mut state, ino, pages),
        }
        self.advance_pages(&mut state, ino);
        if may_grow {
            self.follow_size(&mut state, ino);
        }
        if has_attrs && state.names.gates.has_lapsed() && !state.inodes.is_dir(ino) {
            self.hold_gates_for(&mut state, ino);
        }
    }

    /// Invalidates the kernel's attributes of `ino`, whose permissions may have changed.  Until
    /// that is done, path walks wait at the GETATTR of each closed gate (names/linux/gate.rs).
    fn hold_gates_for(&self, state: &mut State, ino: InodeNo) {
        if self.invalidate_attrs_if_cached(state, ino) {
            state.add_stale_file(ino);
        }
    }

    /// Handles a remote chown.  Linux checks against its cached owner until it fetches a new one.
    pub fn inval_owner(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        state.inodes.clear_cache(ino, Outdated::Attrs);
        if let Some(inode) = state.inodes.get(ino) {
            inode.set_owner_changed();
        }
        if state.kernel == Kernel::Linux && state.inodes.is_known(ino) {
            let cache = &mut state.inodes.get_or_new(ino).kernel_cache;
            if cache.note_remote_change(None) {
                self.drop_cached_inode(&mut state, ino, None);
                if state.names.gates.has_lapsed() {
                    self.hold_gates_for(&mut state, ino);
                }
            }
            for dir in self.expire_names_of(&mut state, ino) {
                self.invalidate_attrs_if_cached(&mut state, dir);
            }
            self.invalidations.push_owner(ino);
        }
    }

    /// Invalidates everything that fused or the kernel has cached from before log `index`.  Names
    /// only expire, so that those which are unchanged keep their mounts.
    pub fn inval_all(&self, index: u64) {
        let mut state = lock(&self.state);
        state.changes.record_all(index);
        state.inodes.invalidate_all_checksums();
        state.clear_caches(index);
        if state.kernel == Kernel::Linux {
            self.expire_names(&mut state);
            state.inodes.invalidate_all(&self.invalidations);
            if state.names.gates.is_enabled() {
                let all = Vec::from_iter(state.inodes.in_use());
                all.into_iter()
                    .for_each(|ino| self.hold_gates_for(&mut state, ino));
            }
        }
    }

    /// Acknowledges `AwaitInvalidations` once all earlier invalidations have reached the kernel,
    /// so that raftd knows that nothing older is cached.  After a timeout it sends nothing.
    pub fn await_invalidations(&self, number: u64) {
        self.after_all_invalidated(Ticket::until(self.deadline()), move |ops, done| {
            if done.is_ok() {
                ops.control.send(&FusedToRaftd::Invalidated { number });
            }
        });
    }

    /// Invalidates the attributes of `ino` and, from offset `data`, its data and checksums.
    pub(super) fn invalidate_inode(&self, ino: InodeNo, data: Option<u64>) {
        let mut state = lock(&self.state);
        state.inodes.invalidate_checksums(ino, data);
        state.data.invalidate(ino);
        self.drop_cached_inode(&mut state, ino, data);
    }

    /// Drops the attributes of `ino`, and its data from `data`, from fused's or the kernel's cache.
    pub(super) fn drop_cached_inode(&self, state: &mut State, ino: InodeNo, data: Option<u64>) {
        match state.kernel {
            Kernel::OpenBsd => state
                .inodes
                .clear_cache(ino, Outdated::with_data_from(data)),
            Kernel::Linux => self.drop_kernel_pages(state, ino, ByteRanges::from_offset(data)),
        }
    }

    /// Queues an invalidation of Linux's attributes of `ino`, and of the pages in `data`.
    pub(super) fn drop_kernel_pages(&self, state: &mut State, ino: InodeNo, data: ByteRanges) {
        if let Some(cache) = state.inodes.kernel_cache(ino) {
            cache.begin_notify(&data);
        }
        self.invalidations
            .push_inval(ino, InodeInval { data, eof: None });
    }

    /// Calls `then` once the queued invalidations of `ino` have reached the kernel.
    pub(super) fn after_inode_notified(&self, ino: InodeNo, ticket: Ticket, then: impl OnResume) {
        if !self.invalidations.is_queued(ino) {
            return then(self, Ok(()));
        }
        let id = self.defer_reply(&mut lock(&self.state), ticket, then);
        if !self.invalidations.defer_for_inode(ino, id) {
            self.resume_reply(id);
        }
    }

    /// Calls `then` once the invalidation of `ino` that is queued now has reached the kernel.  Unlike
    /// `after_inode_notified`, this does not wait for later ones.
    pub(super) fn after_queued_invalidation(
        &self,
        ino: InodeNo,
        ticket: Ticket,
        then: impl OnResume,
    ) {
        let id = self.defer_reply(&mut lock(&self.state), ticket, then);
        if !self.invalidations.defer_for_queued(ino, id) {
            self.resume_reply(id);
        }
    }

    /// Asks the kernel to evict some inodes if it knows too many.
    pub(super) fn prune_if_needed(&self, state: &mut State) {
        let due = state.inodes.take_prune_batch();
        if let Some(count) = due.filter(|_| self.can_prune.load(Ordering::Relaxed)) {
            self.invalidations.push_prune(count);
        }
    }

    pub fn prune_candidates(&self, count: usize) -> Vec<InodeNo> {
        lock(&self.state).inodes.prune_candidates(count)
    }

    pub fn take_retry(&self, ino: InodeNo) -> bool {
        lock(&self.state).inodes.take_retry(ino)
    }
}
