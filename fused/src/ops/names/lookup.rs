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

use crate::ops::errno::errno;
use crate::ops::request::attr_of;
use crate::ops::{Caller, Dentry, Ops, Reply, Ticket};
use crate::state::CacheMode;
use crate::util::lock;
use common::fs::{check_name, Attr, FsError, InodeNo, S_IFDIR};
use common::msg::FsOp;
use nix::errno::Errno;
use std::time::{Duration, Instant};

/// How often a lookup is repeated when remote changes keep overtaking it.
const LOOKUP_TRIES: u32 = 8;

/// The reply to LOOKUP and to the requests that create a name.
pub struct EntryOut {
    pub attr: Attr,
    pub attr_ttl: Duration,
    pub entry_ttl: Duration,
}

pub fn is_dot(name: &[u8]) -> bool {
    name == b"." || name == b".."
}

/// A LOOKUP request that goes to raftd.
pub(in crate::ops) struct Lookup {
    pub caller: Caller,
    pub parent: InodeNo,
    pub name: Vec<u8>,
    pub began: Instant,
    /// The kernel is retrying after ESTALE, so raftd keeps the inode even if it is unlinked.
    pub pin: bool,
    /// A name that is found needs no further check (stale_lookup.rs).
    pub is_confirmed: bool,
    tries: u32,
    pub reply: Reply<EntryOut>,
}

impl Ops {
    /// Handles LOOKUP.  A read lease may show that the name is missing.  Everything else goes to
    /// raftd.
    pub fn lookup(&self, caller: Caller, at: Dentry, reply: Reply<EntryOut>) {
        let Dentry { parent, name } = at;
        let mut state = lock(&self.state);
        if state.cache_mode == CacheMode::Fused {
            drop(state);
            return self.resolve(caller, at, reply);
        } else if is_dot(name) {
            drop(state);
            return self.lookup_by_handle(caller, at, reply);
        }
        let alias = state.names.lookup_process.alias.as_ref();
        let alias = alias.filter(|(alias, _)| alias == name && caller.cred.uid == 0);
        let alias = alias.map(|(_, ino)| *ino);
        let pin = state.note_retry_lookup(caller.pid, parent);
        let is_missing = !pin && self.is_missing(&mut state, parent, name);
        drop(state);
        let lookup = Lookup {
            caller,
            parent,
            name: name.to_vec(),
            began: Instant::now(),
            pin,
            is_confirmed: false,
            tries: LOOKUP_TRIES,
            reply,
        };
        match (check_name(name), alias) {
            (Err(e), _) => (lookup.reply)(Err(errno(e))),
            (_, Some(ino)) => {
                self.request(
                    caller.cred,
                    FsOp::Getattr { ino },
                    |ops, response| match response.result {
                        Ok(rep) => ops.reply_found(lookup, attr_of(rep), response.index),
                        Err(e) => ops.reply_error(lookup, errno(e)),
                    },
                )
            }
            _ if is_missing => {
                self.check_missing(lookup, FsError::NotFound, Ticket::until(self.deadline()), 0);
            }
            _ => self.request_lookup(lookup),
        }
    }

    /// Looks the name up in raftd, again if it changes before the response arrives.
    pub(in crate::ops) fn request_lookup(&self, mut lookup: Lookup) {
        let (parent, name) = (lookup.parent, lookup.name.clone());
        let op = match lookup.pin {
            false => FsOp::Lookup { parent, name },
            true => FsOp::LookupPin { parent, name },
        };
        self.request(lookup.caller.cred, op, move |ops, response| {
            let (ticket, index) = (response.ticket, response.index);
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(e @ (FsError::Stale | FsError::NotFound)) => {
                    let mut state = lock(&ops.state);
                    if let Some(lease) =
                        state.read_lease.as_mut().filter(|_| e == FsError::NotFound)
                    {
                        lease.note_missing(ticket.id, parent, &lookup.name);
                    }
                    drop(state);
                    return ops.check_missing(lookup, e, ticket, index);
                }
                Err(e) => return ops.reply_unanswered(lookup, e),
            };
            if lookup.pin {
                ops.keep_pin(lookup.caller.pid, attr.ino);
            }
            let mut state = lock(&ops.state);
            let changed = state
                .changes
                .name_changed_since(parent, &lookup.name, index);
            let must_confirm = state.must_confirm(&lookup);
            drop(state);
            if changed && lookup.tries > 0 {
                lookup.tries -= 1;
                ops.request_lookup(lookup);
            } else if must_confirm {
                ops.confirm_found(lookup, attr, ticket, index);
            } else {
                ops.reply_found(lookup, attr, index);
            }
        });
    }

    pub(in crate::ops) fn reply_found(&self, lookup: Lookup, attr: Attr, index: u64) {
        let at = Dentry::new(lookup.parent, &lookup.name);
        let mut entry = self.entry_out(lookup.caller.pid, at, attr, index);
        lock(&self.state).note_attr_reply(lookup.caller.pid, entry.attr.ino, index);
        if lookup.pin {
            // The pinned result is valid for this system call only.
            entry.entry_ttl = Duration::ZERO;
        }
        (lookup.reply)(Ok(entry));
    }

    /// Replies that the name does not exist as of log `index`.
    pub(in crate::ops) fn reply_missing(&self, lookup: Lookup, index: u64) {
        let mut state = lock(&self.state);
        state
            .names
            .dentries
            .remove(lookup.parent, &lookup.name, index);
        state.names.estale.lookup_failed(lookup.caller.pid);
        drop(state);
        self.reply_error(lookup, errno(FsError::NotFound));
    }

    /// Replies when raftd cannot answer.  Linux would drop a cached directory after an error, and
    /// detach the mounts below it.  So that keeps its name, and the GETATTR that follows fails.
    fn reply_unanswered(&self, lookup: Lookup, e: FsError) {
        let mut state = lock(&self.state);
        let dentry = state.names.dentries.get(lookup.parent, &lookup.name);
        let ino = dentry.filter(|dentry| !dentry.is_stale).map(|d| d.ino);
        let attr = ino.and_then(|ino| {
            let dir = state.inodes.get(ino).filter(|inode| inode.is_dir())?;
            let (uid, gid) = dir.sent_owner()?;
            Some(Attr {
                ino,
                mode: S_IFDIR,
                nlink: 2,
                uid,
                gid,
                generation: dir.generation,
                ..Attr::default()
            })
        });
        let Some(attr) = attr else {
            drop(state);
            return self.reply_error(lookup, errno(e));
        };
        state.inodes.looked_up(attr.ino);
        drop(state);
        (lookup.reply)(Ok(EntryOut {
            attr,
            attr_ttl: Duration::ZERO,
            entry_ttl: Duration::ZERO,
        }));
    }

    pub(in crate::ops) fn reply_error(&self, lookup: Lookup, e: Errno) {
        (lookup.reply)(Err(e));
        self.drop_negative_dentry(lookup.parent, &lookup.name);
    }

    /// Invalidates the negative dentry `name` if its directory has been removed.  Otherwise the
    /// dentry keeps that directory alive until the kernel runs short of memory.
    fn drop_negative_dentry(&self, parent: InodeNo, name: &[u8]) {
        if lock(&self.state).inodes.is_orphan(parent) {
            self.invalidate_name(parent, name, None);
        }
    }

    /// Takes back lookups that the kernel has not counted.
    pub fn forget(&self, ino: InodeNo, nlookup: u64) {
        self.forget_by(0, ino, nlookup);
    }

    /// Handles FORGET.  The last one drops the inode's state, and releases a removed directory.
    pub fn forget_by(&self, pid: u32, ino: InodeNo, nlookup: u64) {
        let mut state = lock(&self.state);
        let orphan = state.inodes.forget(ino, nlookup);
        let known = state.inodes.is_known(ino);
        state
            .names
            .open_parents
            .tree
            .note_forget(ino, pid, nlookup, known);
        if !known {
            state.names.stale_dentries.note_forget(ino);
            state.names.dentries.note_forget(ino);
            state.names.dir_streams.note_forget(ino);
        }
        drop(state);
        if orphan {
            self.release_inode(ino);
        }
    }

    /// Builds the reply for a name that resolved to `attr` as of log `index`, and counts a lookup.
    pub(in crate::ops) fn entry_out(
        &self,
        pid: u32,
        at: Dentry,
        attr: Attr,
        index: u64,
    ) -> EntryOut {
        let Dentry { parent, name } = at;
        let mut state = lock(&self.state);
        let out = state.attr_out_of_lookup(attr, index);
        let attr = &out.attr;
        if !state.changes.name_changed_since(parent, name, index) {
            state.names.stale_dentries.walked(attr.ino, Instant::now());
        }
        state.cache_lookup(at, Some(attr.ino), index);
        let entry_ttl = self.send_name(&mut state, at, attr, index);
        self.prune_if_needed(&mut state);
        drop(state);
        self.note_parent(pid, parent, attr);
        EntryOut {
            attr: out.attr,
            attr_ttl: out.ttl,
            entry_ttl,
        }
    }

    /// Whether handles stay valid.  Those of a snapshot would later name a file of another.
    pub fn has_file_handles(&self) -> bool {
        self.mount.snapshots.is_none()
    }

    /// A lookup with which Linux resolves a file handle: "." in an inode that it does not have, or
    /// ".." to connect a directory to the tree.  Neither tells by which name the inode is known.
    fn lookup_by_handle(&self, caller: Caller, at: Dentry, reply: Reply<EntryOut>) {
        let (parent, name) = (at.parent, at.name.to_vec());
        let op = FsOp::Lookup { parent, name };
        self.request(caller.cred, op, |ops, response| {
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(e) => return reply(Err(errno(e))),
            };
            let mut state = lock(&ops.state);
            let out = state.attr_out_of_lookup(attr, response.index);
            ops.prune_if_needed(&mut state);
            drop(state);
            reply(Ok(EntryOut {
                attr: out.attr,
                attr_ttl: out.ttl,
                entry_ttl: Duration::ZERO,
            }));
        });
    }
}
