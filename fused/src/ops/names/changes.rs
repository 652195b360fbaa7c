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

//! Updates the caches of names after a change, and invalidates the kernel's.

use super::lookup::is_dot;
use crate::ops::{Dentry, Ops, State};
use crate::state::Outdated;
use crate::util::lock;
use common::fs::{InodeNo, ReqId};
use common::msg::{FsOp, Kernel};

impl State {
    /// Caches a lookup result (None: no such name) for OpenBSD, unless it changed since `index`.
    pub(in crate::ops) fn cache_lookup(&mut self, at: Dentry, ino: Option<InodeNo>, index: u64) {
        let Dentry { parent, name } = at;
        let stale = self.changes.name_changed_since(parent, name, index);
        let is_cacheable = !stale && self.may_cache_names(parent) && !is_dot(name);
        if self.kernel == Kernel::OpenBsd && is_cacheable {
            self.names.name_cache.put(parent, name, ino);
        }
    }

    /// Records that `request` has not found the name `at`, as of log `index`.  For use under the
    /// read lease, that is remembered only if the request was sent under it and no later change is
    /// known.
    pub(super) fn note_missing(&mut self, request: ReqId, at: Dentry, index: u64) {
        self.cache_lookup(at, None, index);
        let Dentry { parent, name } = at;
        let lease = self.read_lease.as_ref();
        let is_current = lease.is_some_and(|lease| lease.precedes(request))
            && self
                .inodes
                .get(parent)
                .is_some_and(|it| it.is_newest(index))
            && !self.changes.name_changed_since(parent, name, index);
        if is_current {
            self.names.missing.insert(parent, name);
        }
    }

    /// Drops the cached names and attributes that `op` has made stale.
    pub(in crate::ops) fn drop_cached(&mut self, op: &FsOp, index: u64) {
        let removes = op.edit().removes_names();
        for (parent, name) in op.edit().names() {
            self.note_local_inode_change(parent, None, index);
            self.names.missing.remove(parent, name);
            if self.kernel == Kernel::Linux {
                if let Some(before) = removes.then(|| self.names.target(parent, name)).flatten() {
                    self.note_local_inode_change(before, None, index);
                }
                continue;
            }
            let next = self.inflight.next_id();
            self.changes.record_name(parent, name, index, next);
            match self.names.name_cache.take(parent, name) {
                Some(Some(before)) if removes => self.note_local_inode_change(before, None, index),
                // The name was not cached, so any inode may be the one that lost a link.
                None if removes => {
                    self.changes.record_all(index);
                    self.inodes.clear_all_caches(Outdated::Attrs);
                }
                _ => (),
            }
        }
        if let Some(ino) = op.edit().inode() {
            self.note_local_inode_change(ino, None, index);
        }
    }
}

impl Ops {
    /// Handles a change of `name` by another mount at log `index`, and invalidates the dentry.
    /// `lost` is the inode that it used to refer to.  On OpenBSD, a moved directory needs its ".."
    /// corrected.
    pub fn inval_entry(&self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>, index: u64) {
        let mut state = lock(&self.state);
        let known = state.inodes.is_known(parent);
        let next = state.prune_changes();
        state.changes.record_name(parent, name, index, next);
        state.inodes.clear_cache(parent, Outdated::Attrs);
        state.names.missing.remove(parent, name);
        if let Some(ino) = lost {
            state.inodes.clear_cache(ino, Outdated::Attrs);
            state.data.invalidate(ino);
        }
        if state.kernel == Kernel::OpenBsd {
            let dir = lost.filter(|ino| state.names.open_parents.tree.contains(*ino));
            drop(state);
            if let Some(dir) = dir {
                self.find_new_ancestors(dir, Vec::new());
            }
            return self.invalidate_name(parent, name, lost);
        }
        let lost = lost.filter(|ino| known && state.inodes.is_known(*ino));
        if let Some(dir) = lost.filter(|ino| state.inodes.is_dir(*ino)) {
            state.names.gates.moves.note_lost_name(dir, parent);
            let at = Dentry::new(parent, name);
            state.names.gates.renamed.insert(at, dir);
        }
        let dentries = &mut state.names.dentries;
        let is_older = dentries.get(parent, name).is_some_and(|d| d.index < index);
        if let Some(ino) = lost.filter(|_| is_older) {
            dentries.set_stale(parent, name, ino, true);
        }
        // In a busy directory, the kernel has mostly neither the name nor a listing.
        let has_name = lost.is_some() || dentries.get(parent, name).is_some();
        let has_listing = state.inodes.get(parent).is_some_and(|dir| dir.listed);
        let has_ttl = state.names.gates.names.set_stale((parent, name.into()));
        if has_ttl || known && (has_name || has_listing) {
            self.invalidations.push_entry(parent, name, lost);
        }
    }

    /// Drops a name, which used to refer to `lost`, from fused's or the kernel's cache.
    pub(in crate::ops) fn invalidate_name(
        &self,
        parent: InodeNo,
        name: &[u8],
        lost: Option<InodeNo>,
    ) {
        let mut state = lock(&self.state);
        match state.kernel {
            Kernel::OpenBsd => {
                let cached = state.names.name_cache.take(parent, name).flatten();
                let both = [cached, lost].into_iter().flatten();
                both.for_each(|ino| state.inodes.clear_cache(ino, Outdated::Attrs));
                state.inodes.clear_cache(parent, Outdated::Attrs);
            }
            Kernel::Linux => {
                if let Some(ino) = state.names.target(parent, name) {
                    state.names.dentries.set_stale(parent, name, ino, true);
                }
                state.names.gates.names.set_stale((parent, name.into()));
                self.invalidations.push_entry(parent, name, lost);
            }
        }
    }

    /// Whether the kernel may have cached a listing of `dir`.  This also records the listing as
    /// dropped, so after a true result the caller must invalidate it.
    pub fn take_cached_listing(&self, dir: InodeNo) -> bool {
        let mut state = lock(&self.state);
        let listed = state.inodes.get(dir).map(|inode| &mut inode.listed);
        let listed = listed.is_some_and(std::mem::take);
        if listed {
            state.names.dir_streams.note_forget(dir);
        }
        listed
    }
}
