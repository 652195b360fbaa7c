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

//! LOOKUP on OpenBSD, where it gives close-to-open consistency.
//!
//! That kernel sends a LOOKUP for every name in every path, but no OPEN for a file that is already
//! open.  So there is one rule: a LOOKUP is answered from the cache only under a read lease that
//! covers the directory and the inode, and otherwise after a read barrier.  Either way the inode is
//! pinned (names/lookup_pins.rs), and the OPEN that follows needs no barrier of its own.
//!
//! Without a quorum a name is resolved in the local state (walks.rs), except with `wait yes`.

use crate::ops::errno::lookup_errno;
use crate::ops::names::lookup::{EntryOut, Lookup};
use crate::ops::request::attr_of;
use crate::ops::{AttrOut, Dentry, Ops, State};
use crate::util::lock;
use common::fs::{Attr, FsError, InodeNo, check_name};
use common::msg::FsOp;
use nix::errno::Errno;
use std::time::Instant;

impl State {
    /// The attributes of the inode at `at`, if fused has cached both the name and the attributes.
    pub(in crate::ops::names) fn cached_name(&mut self, at: Dentry) -> Option<Attr> {
        let ino = self.names.name_cache.get(at.parent, at.name)?;
        self.cached_attr(ino)
    }
}

impl Ops {
    /// Handles LOOKUP on OpenBSD.  It replies without a request for the directory that the lookup
    /// process is opening, and for a name that is cached or known to be missing under a lease.  All
    /// others go to `request_name`.
    pub(in crate::ops::names) fn resolve(&self, lookup: Lookup) {
        let caller = lookup.caller;
        let at = Dentry::new(lookup.parent, &lookup.name);
        let mut state = lock(&self.state);
        let pid = caller.pid;
        if let Err(e) = check_name(at.name) {
            drop(state);
            return (lookup.reply)(Err(lookup_errno(e)));
        }
        let is_root = caller.cred.uid == 0;
        let requested = is_root.then(|| state.names.open_parents.resolve(at.parent, at.name, pid));
        let requested = requested.flatten().map(|ino| state.last_dir_attr(ino));
        if let Some(attr) = requested.or_else(|| self.leased_name(&mut state, pid, at)) {
            drop(state);
            return (lookup.reply)(self.cached_entry(pid, at.parent, attr));
        }
        if self.is_missing(&mut state, at.parent, at.name) {
            state.names.walks.note_resolved(pid, at.parent, true);
            drop(state);
            return (lookup.reply)(Err(Errno::ENOENT));
        }
        let may_ask = state.waits_for_quorum(&self.mount) || self.mount.dirty;
        let has_barrier = may_ask && !state.shows_snapshots;
        drop(state);
        self.request_name(lookup, has_barrier, self.deadline());
    }

    /// The attributes for `at`, if its LOOKUP can be answered from the cache: a read lease covers
    /// it, which a `dirty` mount does not need, and the inode is pinned.  If so, this renews the
    /// pin and records the lookup for thread `pid`.
    fn leased_name(&self, state: &mut State, pid: u32, at: Dentry) -> Option<Attr> {
        let attr = state.cached_name(at)?;
        let lease = state.read_lease.as_ref();
        let is_leased = lease.is_some_and(|lease| lease.covers(&[at.parent, attr.ino]));
        if !(is_leased || self.mount.dirty) || !state.names.renew_pin(attr.ino) {
            return None;
        }
        if is_leased {
            self.count_leased_read(state);
        }
        state.names.walks.note_resolved(pid, at.parent, true);
        Some(attr)
    }

    /// Asks raftd for a name.  With `has_barrier` the result is current, and its inode is pinned.
    /// Without, as in snapshots, which never change, or for lack of a quorum, the cache or raftd's
    /// local state decides.
    fn request_name(&self, lookup: Lookup, has_barrier: bool, deadline: Instant) {
        let pid = lookup.caller.pid;
        let parent = lookup.parent;
        let name = lookup.name.clone();
        let mut state = lock(&self.state);
        let began = Instant::now();
        let is_verified = has_barrier || state.shows_snapshots;
        let cached = state.cached_name(Dentry::new(parent, &name));
        if let Some(attr) = cached.filter(|_| !has_barrier) {
            state.names.walks.note_resolved(pid, parent, is_verified);
            drop(state);
            return (lookup.reply)(self.cached_entry(pid, parent, attr));
        }
        drop(state);
        let op = if has_barrier {
            FsOp::LookupCurrent { parent, name }
        } else {
            FsOp::Lookup { parent, name }
        };
        self.request_until(deadline, lookup.caller.cred, op, move |ops, response| {
            let as_of = response.as_of();
            let found = response.result.map(attr_of);
            let mut state = lock(&ops.state);
            let at = Dentry::new(parent, &lookup.name);
            state.note_walk_wait(pid, began);
            let is_missing = found == Err(FsError::NotFound);
            if is_missing {
                state.note_missing(response.ticket.id, at, as_of.index);
            }
            if found.is_ok() || (is_missing && has_barrier) {
                state.names.walks.note_resolved(pid, parent, is_verified);
            }
            drop(state);
            let attr = match found {
                Ok(attr) => attr,
                Err(FsError::NoQuorum) if has_barrier && !ops.mount.dirty => {
                    return ops.request_name(lookup, false, deadline);
                }
                Err(e) => return (lookup.reply)(Err(lookup_errno(e))),
            };
            if has_barrier {
                // Before the reply, so that a removal that follows frees the file at once.
                ops.keep_pin(lock(&ops.state), attr.ino);
            }
            (lookup.reply)(ops.check_lock_order(parent, attr.ino).map(|()| {
                lock(&ops.state).data.note_lookup(attr.ino, pid);
                ops.prepare_entry(pid, at, attr, as_of)
            }));
        });
    }

    /// Builds the reply for a name that has needed no request, and counts a lookup.
    fn cached_entry(&self, pid: u32, parent: InodeNo, attr: Attr) -> Result<EntryOut, Errno> {
        self.check_lock_order(parent, attr.ino)?;
        let mut state = lock(&self.state);
        state.inodes.note_lookup(attr.ino);
        state.data.note_lookup(attr.ino, pid);
        drop(state);
        self.note_parent(pid, parent, &attr);
        Ok(AttrOut::uncached(attr).into())
    }

    /// Records that thread `pid` has finished the lookups for `op`, which removes or renames a name.
    /// The file that it deletes loses its pin, so that its space is free at once.  The kernel has
    /// that file locked, so no other call is about to open it.
    pub(in crate::ops) fn end_lookups(&self, pid: u32, op: &FsOp) {
        let mut state = lock(&self.state);
        let mut last = None;
        for (parent, name) in op.edit().names() {
            last = state.names.name_cache.get(parent, name);
            if let Some(ino) = last {
                state
                    .names
                    .open_parents
                    .tree
                    .note_arrival(ino, pid, Instant::now());
            }
        }
        let unpinned = last.filter(|ino| state.names.unpin(*ino));
        drop(state);
        if let Some(ino) = unpinned {
            self.send_oneway(FsOp::Release { ino });
        }
    }
}
