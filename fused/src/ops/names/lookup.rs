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

//! LOOKUP on Linux, and FORGET.  resolve.rs has LOOKUP on OpenBSD.

use crate::ops::errno::{errno, lookup_errno};
use crate::ops::request::attr_of;
use crate::ops::{AsOf, AttrOut, Caller, Dentry, Ops, Reply, Ticket};
use crate::state::SHORT_TTL;
use crate::state::access::EXECUTE;
use crate::state::ttl::Ttl;
use crate::util::lock;
use common::event::Place;
use common::fs::{Attr, FsError, InodeNo, check_name};
use common::msg::{FsOp, Kernel};
use nix::errno::Errno;
use std::time::Instant;

/// How often a lookup is repeated when remote changes keep overtaking it.
const LOOKUP_TRIES: u32 = 8;

/// The reply to LOOKUP and to the requests that create a name.
pub struct EntryOut {
    pub attr: Attr,
    pub attr_ttl: Ttl,
    pub entry_ttl: Ttl,
}

impl From<AttrOut> for EntryOut {
    /// The name gets no TTL.
    fn from(out: AttrOut) -> EntryOut {
        EntryOut {
            attr: out.attr,
            attr_ttl: out.ttl,
            entry_ttl: Ttl::ZERO,
        }
    }
}

pub fn is_dot(name: &[u8]) -> bool {
    name == b"." || name == b".."
}

/// A LOOKUP request that goes to raftd.
pub(super) struct Lookup {
    pub caller: Caller,
    pub parent: InodeNo,
    pub name: Vec<u8>,
    tries: u32,
    pub reply: Reply<EntryOut>,
}

/// How a LOOKUP that has found its name is answered (linux/moves.rs).
pub(super) enum Found {
    /// With the entry.
    InPlace,
    /// With the entry, after `Ops::prepare_restart`.  If the kernel refuses the move, it restarts the
    /// call by itself.
    MayBeRefused,
    /// With ESTALE, after `Ops::prepare_restart`.
    Restart,
}

impl Ops {
    /// Handles LOOKUP.  Linux's lookups for a file handle and those of dfsd's lookup process take
    /// their own paths.  All others are first checked for a revoked search permission in the
    /// directory.
    pub fn lookup(&self, caller: Caller, at: Dentry, reply: Reply<EntryOut>) {
        let is_linux = self.kernel == Kernel::Linux;
        if is_linux && is_dot(at.name) {
            return self.lookup_by_handle(caller, at, reply);
        }
        let parent = at.parent;
        let name = at.name.to_vec();
        let tries = LOOKUP_TRIES;
        let lookup = Lookup {
            caller,
            parent,
            name,
            tries,
            reply,
        };
        self.restore_unmoved(at);
        let mut state = lock(&self.state);
        let is_following = state.is_lookup_process(caller.cred.uid);
        let cached = is_following.then(|| state.names.answer_for_lookup_process(at));
        drop(state);
        if cached == Some(None) && self.end_late_revalidation(at) {
            // After any other error, Linux would detach the mounts of the moved dentry.
            return (lookup.reply)(Err(Errno::EINTR));
        }
        if let Some(cached) = cached {
            return self.lookup_to_follow(lookup, cached);
        }
        let search = (parent, EXECUTE);
        self.check_revoked(caller, search, move |ops, checked| match checked {
            Ok(()) if is_linux => ops.begin_lookup(lookup),
            Err(e) if is_linux => ops.reply_unanswered(lookup, e),
            Ok(()) => ops.resolve(lookup),
            Err(_) => (lookup.reply)(Err(lookup_errno(FsError::Io))),
        });
    }

    /// Looks a name up for Linux: replies at once if it is invalid, or known to be missing under a
    /// read lease, and otherwise asks raftd.
    fn begin_lookup(&self, lookup: Lookup) {
        let mut state = lock(&self.state);
        // A name that the kernel still has may have mounts below it.
        let is_cached = state.names.target(lookup.parent, &lookup.name).is_some();
        let is_missing = !is_cached && self.is_missing(&mut state, lookup.parent, &lookup.name);
        let needs_lease = state.needs_lease;
        drop(state);
        match check_name(&lookup.name) {
            Err(e) => (lookup.reply)(Err(errno(e))),
            Ok(()) if is_missing => self.reply_missing(lookup, 0),
            Ok(()) => self.request_lookup(lookup, needs_lease),
        }
    }

    /// Answers a LOOKUP by dfsd's lookup process, or of a stale name with mounts below it, with the
    /// inode that the kernel has `cached`: a refusal would detach those mounts.  Only a stale name
    /// with known mounts gets a TTL, which ends when follow.rs moves or drops it.
    fn lookup_to_follow(&self, lookup: Lookup, cached: Option<InodeNo>) {
        let Some(ino) = cached else {
            return self.begin_lookup(lookup);
        };
        let cred = lookup.caller.cred;
        let op = FsOp::Getattr { ino };
        self.request(cred, op, move |ops, response| {
            let as_of = response.as_of();
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(FsError::Stale) => return ops.begin_lookup(lookup),
                Err(e) => return ops.reply_unanswered(lookup, errno(e)),
            };
            let has_mounts = !ops.mount.strict && ops.find_mount(ino).is_some();
            let mut state = lock(&ops.state);
            let names = &state.names;
            let at = Dentry::new(lookup.parent, &lookup.name);
            if names.target(at.parent, at.name).is_none() && names.dir_with_alias(at).is_some() {
                // The kernel moves the directory to its alias.
                drop(state);
                return ops.reply_found(lookup, attr, as_of);
            }
            let dentry = names.dentries.get(at.parent, at.name);
            let is_revalidation = state.names.gates.needs_revalidation(at);
            let mut entry = EntryOut::from(state.prepare_lookup_attr(attr, as_of));
            if has_mounts && dentry.is_some_and(|it| it.is_stale) {
                entry.entry_ttl = Ttl::after(SHORT_TTL);
            }
            if is_revalidation {
                // The GETATTR that follows proves that the kernel has processed this reply.
                entry.attr_ttl = Ttl::ZERO;
                state.names.gates.note_revalidated(lookup.caller.pid, at);
                if has_mounts {
                    // The lookup process stops at a mount point, without that GETATTR.
                    state.names.gates.note_reply(at);
                }
            }
            drop(state);
            (lookup.reply)(Ok(entry));
        });
    }

    /// Looks the name up in raftd: in its local state, unless `is_leased`.  Repeats that if the name
    /// changes before the response arrives, because its inode may be gone by then.
    fn request_lookup(&self, mut lookup: Lookup, is_leased: bool) {
        let Caller { cred, pid } = lookup.caller;
        let began = Instant::now();
        let parent = lookup.parent;
        let name = lookup.name.clone();
        let cached = lock(&self.state).names.target(parent, &name);
        let op = if is_leased {
            FsOp::LookupLeased { parent, name }
        } else {
            FsOp::Lookup { parent, name }
        };
        self.request(cred, op, move |ops, response| {
            let as_of = response.as_of();
            let found = response.result.map(attr_of);
            let at = Dentry::new(parent, &lookup.name);
            ops.restore_unmoved(at);
            let mut state = lock(&ops.state);
            state.note_walk_wait(pid, began);
            let is_verified = is_leased || !state.needs_lease;
            let index = as_of.index;
            match &found {
                Ok(attr) => state.names.walks.note_lookup(pid, is_verified).found = Some(attr.ino),
                Err(FsError::NotFound) => state.note_missing(response.ticket.id, at, index),
                Err(_) => (),
            }
            let has_changed = state.changes.name_changed_since(parent, at.name, index);
            let dentry = state.names.dentries.get(parent, at.name);
            let cached = cached.or(dentry.filter(|it| it.is_stale).map(|it| it.ino));
            let lost = cached.filter(|ino| dentry.is_none_or(|it| it.is_stale || it.ino != *ino));
            let lost = lost.filter(|ino| !found.as_ref().is_ok_and(|attr| attr.ino == *ino));
            drop(state);
            match found {
                _ if lookup.tries > 0 && lost.and_then(|ino| ops.find_mount(ino)).is_some() => {
                    lookup.tries -= 1;
                    ops.lookup_to_follow(lookup, lost);
                }
                Ok(_) if has_changed && lookup.tries > 0 => {
                    lookup.tries -= 1;
                    ops.request_lookup(lookup, is_leased);
                }
                Ok(attr) => ops.reply_unless_moved(lookup, attr, as_of, response.ticket),
                Err(FsError::Stale | FsError::NotFound) => ops.reply_missing(lookup, as_of.index),
                Err(FsError::NoQuorum) if is_leased => ops.request_lookup(lookup, false),
                Err(e) => ops.reply_unanswered(lookup, errno(e)),
            }
        });
    }

    /// Replies with `attr`, unless it is a moved directory for which the caller must wait (moves.rs).
    /// The request's `ticket` keeps the changes since `as_of` on record while the reply is deferred.
    fn reply_unless_moved(&self, lookup: Lookup, attr: Attr, as_of: AsOf, ticket: Ticket) {
        let pid = lookup.caller.pid;
        let parent = lookup.parent;
        match self.check_found(lookup.caller, Dentry::new(parent, &lookup.name), &attr) {
            Found::InPlace => self.reply_found(lookup, attr, as_of),
            Found::MayBeRefused => {
                self.prepare_restart(pid, parent, ticket, move |ops| {
                    ops.reply_found(lookup, attr, as_of)
                });
            }
            Found::Restart => {
                self.prepare_restart(pid, parent, ticket, |_| (lookup.reply)(Err(Errno::ESTALE)))
            }
        }
    }

    fn reply_found(&self, lookup: Lookup, attr: Attr, as_of: AsOf) {
        let pid = lookup.caller.pid;
        let at = Dentry::new(lookup.parent, &lookup.name);
        let entry = self.prepare_entry(pid, at, attr, as_of);
        let mut state = lock(&self.state);
        state.note_attr_reply(pid, entry.attr.ino, as_of.index);
        if !state.is_lookup_process(lookup.caller.cred.uid) {
            state.events.note_found(entry.attr.ino, pid);
        }
        drop(state);
        (lookup.reply)(Ok(entry));
    }

    /// Replies that the name does not exist as of log `index`.
    fn reply_missing(&self, lookup: Lookup, index: u64) {
        let parent = lookup.parent;
        let name = &lookup.name;
        let mut state = lock(&self.state);
        state.names.gates.note_reply(Dentry::new(parent, name));
        state.names.dentries.remove(parent, name, index);
        drop(state);
        self.reply_error(lookup, errno(FsError::NotFound));
    }

    /// Handles a lookup that has failed with `e` without showing whether the name exists.  After an
    /// error Linux would drop a cached name, and detach the mounts at and below it.  So such a name
    /// is confirmed with attributes that grant nothing, and the thread's next request fails
    /// instead.
    fn reply_unanswered(&self, lookup: Lookup, e: Errno) {
        let mut state = lock(&self.state);
        let dentry = state.names.dentries.get(lookup.parent, &lookup.name);
        let ino = dentry.filter(|dentry| !dentry.is_stale).map(|d| d.ino);
        let attr = ino.and_then(|ino| state.inodes.get(ino)?.placeholder_attr());
        let Some(attr) = attr else {
            drop(state);
            return self.reply_error(lookup, e);
        };
        state.inodes.note_lookup(attr.ino);
        if let Some(cache) = state.inodes.kernel_cache(attr.ino) {
            cache.size_bounds.include(attr.size);
        }
        let walk = state.names.walks.note_lookup(lookup.caller.pid, false);
        walk.found = Some(attr.ino);
        walk.error = Some(e);
        drop(state);
        (lookup.reply)(Ok(AttrOut::uncached(attr).into()));
    }

    fn reply_error(&self, lookup: Lookup, e: Errno) {
        (lookup.reply)(Err(e));
        // A negative dentry would keep a removed directory until the kernel runs short of memory.
        if lock(&self.state).inodes.is_orphan(lookup.parent) {
            self.invalidate_name(lookup.parent, &lookup.name, None);
        }
    }

    /// Takes back lookups that the kernel has not counted.
    pub fn forget(&self, ino: InodeNo, nlookup: u64) {
        self.forget_by(0, ino, nlookup);
    }

    /// Handles FORGET.  The last one drops the inode's state, and releases a removed one.
    pub fn forget_by(&self, pid: u32, ino: InodeNo, nlookup: u64) {
        let mut state = lock(&self.state);
        let mut is_pinned = state.inodes.forget(ino, nlookup);
        let known = state.inodes.is_known(ino);
        let tree = &mut state.names.open_parents.tree;
        tree.note_forget(ino, pid, nlookup, known);
        if !known {
            is_pinned |= state.kernel == Kernel::Linux && state.names.unpin(ino);
            state.names.note_forget(ino);
        }
        drop(state);
        if is_pinned {
            self.send_oneway(FsOp::Release { ino });
        }
    }

    /// Builds the reply for a name that resolved to `attr`, and counts a lookup.
    pub(in crate::ops) fn prepare_entry(
        &self,
        pid: u32,
        at: Dentry,
        attr: Attr,
        as_of: AsOf,
    ) -> EntryOut {
        let mut state = lock(&self.state);
        let out = state.prepare_lookup_attr(attr, as_of);
        let attr = &out.attr;
        state.cache_lookup(at, Some(attr.ino), as_of.index);
        if self.kernel == Kernel::OpenBsd {
            state.inodes.get_or_new(attr.ino).found_at =
                Some(Box::new(Place::new(at.parent, at.name)));
        }
        let entry_ttl = self.note_name_sent(&mut state, at, attr, as_of);
        self.prune_if_needed(&mut state);
        drop(state);
        self.note_parent(pid, at.parent, attr);
        EntryOut {
            attr: out.attr,
            attr_ttl: out.ttl,
            entry_ttl,
        }
    }

    /// Whether the mount supports file handles, as NFS and open_by_handle_at(2) use them.  A mount
    /// of snapshots does not: its inode numbers are reused, so a handle could later name a file of
    /// another snapshot.
    pub fn has_file_handles(&self) -> bool {
        self.mount.snapshots.is_none()
    }

    /// A lookup with which Linux resolves a file handle: "." in an inode that it does not have, or
    /// ".." to connect a directory to the tree.  Neither tells by which name the inode is known.
    fn lookup_by_handle(&self, caller: Caller, at: Dentry, reply: Reply<EntryOut>) {
        let parent = at.parent;
        let name = at.name.to_vec();
        let op = FsOp::Lookup { parent, name };
        self.request(caller.cred, op, |ops, response| {
            let as_of = response.as_of();
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(e) => return reply(Err(errno(e))),
            };
            let mut state = lock(&ops.state);
            let out = state.prepare_lookup_attr(attr, as_of);
            ops.prune_if_needed(&mut state);
            drop(state);
            reply(Ok(out.into()));
        });
    }
}
