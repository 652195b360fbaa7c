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
//! Without a quorum a name is resolved in the local state (walks.rs).

use super::lookup::EntryOut;
use crate::ops::errno::lookup_errno;
use crate::ops::inflight::changed_names;
use crate::ops::request::attr_of;
use crate::ops::{Caller, Dentry, Ops, Reply, Response, State};
use crate::state::ttl::Ttl;
use crate::util::lock;
use common::fs::{check_name, Attr, FsError, InodeNo};
use common::msg::FsOp;
use nix::errno::Errno;
use std::time::Instant;

/// A LOOKUP that goes to raftd.
struct Resolve {
    caller: Caller,
    parent: InodeNo,
    name: Vec<u8>,
    deadline: Instant,
    reply: Reply<EntryOut>,
}

impl State {
    fn cached_name(&mut self, at: Dentry) -> Option<Attr> {
        let ino = self.names.name_cache.get(at.parent, at.name)?;
        self.cached_attr(ino)
    }
}

impl Ops {
    pub(in crate::ops) fn resolve(&self, caller: Caller, at: Dentry, reply: Reply<EntryOut>) {
        let (mut state, pid) = (lock(&self.state), caller.pid);
        if let Err(e) = check_name(at.name) {
            drop(state);
            return reply(Err(lookup_errno(e)));
        }
        let is_root = caller.cred.uid == 0;
        let requested = is_root.then(|| state.names.open_parents.resolve(at.parent, at.name, pid));
        let requested = requested.flatten().map(|ino| state.last_dir_attr(ino));
        if let Some(attr) = requested.or_else(|| self.leased_name(&mut state, pid, at)) {
            drop(state);
            return reply(self.cached_entry(pid, at.parent, attr));
        }
        if self.is_missing(&mut state, at.parent, at.name) {
            state.names.walks.note_resolved(pid, at.parent, true);
            drop(state);
            return reply(Err(Errno::ENOENT));
        }
        let has_barrier = (state.quorum || self.mount.dirty) && !state.shows_snapshots;
        drop(state);
        let resolve = Resolve {
            caller,
            parent: at.parent,
            name: at.name.to_vec(),
            deadline: self.deadline(),
            reply,
        };
        match has_barrier {
            true => self.resolve_current(resolve),
            false => self.resolve_locally(resolve),
        }
    }

    /// The attributes of a cached name that is current and pinned.  A `dirty` mount needs no lease.
    fn leased_name(&self, state: &mut State, pid: u32, at: Dentry) -> Option<Attr> {
        let attr = state.cached_name(at)?;
        let lease = state.read_lease.as_ref();
        let is_leased = lease.is_some_and(|lease| lease.covers(&[at.parent, attr.ino]));
        if !(is_leased || self.mount.dirty) || !state.names.lookup_pins.renew(attr.ino) {
            return None;
        }
        if is_leased {
            self.count_leased_read(state);
        }
        state.names.walks.note_resolved(pid, at.parent, true);
        Some(attr)
    }

    fn resolve_current(&self, resolve: Resolve) {
        let (parent, name) = (resolve.parent, resolve.name.clone());
        let began = Instant::now();
        let (cred, op) = (resolve.caller.cred, FsOp::LookupCurrent { parent, name });
        self.request_until(resolve.deadline, cred, op, move |ops, response| {
            let mut state = lock(&ops.state);
            state.note_walk_wait(resolve.caller.pid, began);
            let mut spare = None;
            match &response.result {
                Err(FsError::NoQuorum) if !ops.mount.dirty => {
                    drop(state);
                    return ops.resolve_locally(resolve);
                }
                Ok(rep) => {
                    let ino = attr_of(rep.clone()).ino;
                    ops.wake_sweeper(&state);
                    spare = (!state.names.lookup_pins.insert(ino)).then_some(ino);
                    state
                        .names
                        .walks
                        .note_resolved(resolve.caller.pid, parent, true);
                }
                Err(FsError::NotFound) => {
                    state
                        .names
                        .walks
                        .note_resolved(resolve.caller.pid, parent, true);
                }
                Err(_) => (),
            }
            drop(state);
            // Before the reply, so that a removal that follows frees the file at once.
            if let Some(ino) = spare {
                ops.send_oneway(FsOp::Release { ino });
            }
            ops.finish_resolve(resolve, response);
        });
    }

    /// Resolves a name without a quorum, or in snapshots, which never change.
    fn resolve_locally(&self, resolve: Resolve) {
        let (Caller { cred, pid }, parent) = (resolve.caller, resolve.parent);
        let mut state = lock(&self.state);
        let is_verified = state.shows_snapshots;
        if let Some(attr) = state.cached_name(Dentry::new(parent, &resolve.name)) {
            state.names.walks.note_resolved(pid, parent, is_verified);
            drop(state);
            return (resolve.reply)(self.cached_entry(pid, parent, attr));
        }
        drop(state);
        let name = resolve.name.clone();
        let op = FsOp::Lookup { parent, name };
        self.request_until(resolve.deadline, cred, op, move |ops, response| {
            if response.result.is_ok() {
                lock(&ops.state)
                    .names
                    .walks
                    .note_resolved(pid, parent, is_verified);
            }
            ops.finish_resolve(resolve, response);
        });
    }

    fn finish_resolve(&self, resolve: Resolve, response: Response<'_>) {
        let at = Dentry::new(resolve.parent, &resolve.name);
        let (pid, index) = (resolve.caller.pid, response.index);
        let as_of = response.as_of();
        let entry = match response.result.map(attr_of) {
            Ok(attr) => self.check_lock_order(at.parent, attr.ino).map(|()| {
                lock(&self.state).data.note_lookup(attr.ino, pid);
                self.entry_out(pid, at, attr, as_of)
            }),
            Err(e) => {
                if e == FsError::NotFound {
                    let mut state = lock(&self.state);
                    state.cache_lookup(at, None, index);
                    if let Some(lease) = &mut state.read_lease {
                        lease.note_missing(response.ticket.id, at.parent, at.name);
                    }
                }
                Err(lookup_errno(e))
            }
        };
        (resolve.reply)(entry);
    }

    /// Builds the reply for a name that has needed no request, and counts a lookup.
    fn cached_entry(&self, pid: u32, parent: InodeNo, attr: Attr) -> Result<EntryOut, Errno> {
        self.check_lock_order(parent, attr.ino)?;
        let mut state = lock(&self.state);
        state.inodes.looked_up(attr.ino);
        state.data.note_lookup(attr.ino, pid);
        drop(state);
        self.note_parent(pid, parent, &attr);
        Ok(EntryOut {
            attr,
            attr_ttl: Ttl::ZERO,
            entry_ttl: Ttl::ZERO,
        })
    }

    /// Records that thread `pid` has finished the lookups for `op`, which removes or renames a name.
    /// The file that it deletes loses its pin, so that its space is free at once.  The kernel has
    /// that file locked, so no other call is about to open it.
    pub(in crate::ops) fn end_lookups(&self, pid: u32, op: &FsOp) {
        let (mut state, mut last) = (lock(&self.state), None);
        for (parent, name) in changed_names(op) {
            last = state.names.name_cache.get(parent, name);
            if let Some(ino) = last {
                (state.names.open_parents.tree).note_arrival(ino, pid, Instant::now());
            }
        }
        let unpinned = last.filter(|ino| state.names.lookup_pins.remove(*ino));
        drop(state);
        if let Some(ino) = unpinned {
            self.send_oneway(FsOp::Release { ino });
        }
    }
}
