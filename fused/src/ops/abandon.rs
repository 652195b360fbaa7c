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

//! Cleans up after a request that a signal has ended (interrupt.rs), once its operation completes.
//! The kernel has not seen the result, so it will release nothing, and its caches may be stale.

use super::data::OpenOut;
use super::interrupt::{Call, CallKind};
use super::names::{EntryOut, ReaddirOut};
use super::{AttrOut, Dentry, Ops, Reply};
use crate::state::access::Access;
use crate::util::lock;
use common::fs::{Fh, InodeNo, Statfs, Time};
use common::lock::LockInfo;
use nix::errno::Errno;
use std::sync::Arc;

/// The result of an operation.
pub trait Outcome: Sized + 'static {
    /// Releases what the kernel would have acquired with this result.
    fn discard(self, _ops: &Ops) {}
}

impl Outcome for () {}
impl Outcome for u32 {}
impl Outcome for u64 {}
impl Outcome for Statfs {}
impl Outcome for Option<LockInfo> {}

impl Outcome for AttrOut {
    /// The kernel never got these attributes, although fused has recorded them as sent.  It may
    /// have any older permissions, so they are taken to allow everything, and are invalidated.
    fn discard(self, ops: &Ops) {
        if let Some(cache) = lock(&ops.state).inodes.kernel_cache(self.attr.ino) {
            let mode = 0o777;
            let uid = 0;
            let gid = 0;
            cache.add_old_access(self.attr.ino, Access { mode, uid, gid });
        }
        ops.invalidate_inode(self.attr.ino, None);
    }
}

impl Outcome for (AttrOut, Option<Time>) {
    fn discard(self, ops: &Ops) {
        self.0.discard(ops);
    }
}

impl Outcome for EntryOut {
    /// Takes back the lookup that was counted for this reply, which the kernel never got.
    fn discard(self, ops: &Ops) {
        ops.invalidate_inode(self.attr.ino, None);
        ops.forget(self.attr.ino, 1);
    }
}

impl Outcome for OpenOut {
    /// Closes the handle, which the kernel never got.  Unless the reply had `keep_cache`, it would
    /// have made the kernel drop its pages, so those are invalidated instead.
    fn discard(self, ops: &Ops) {
        let ino = lock(&ops.state).handles.get(self.fh).map(|h| h.ino);
        if let Some(ino) = ino.filter(|_| !self.keep_cache) {
            ops.invalidate_inode(ino, Some(0));
        }
        ops.release(self.fh);
    }
}

impl Outcome for (EntryOut, OpenOut) {
    fn discard(self, ops: &Ops) {
        self.1.discard(ops);
        self.0.discard(ops);
    }
}

impl Outcome for ReaddirOut {
    /// Takes back the lookup that was counted for each entry with attributes.
    fn discard(self, ops: &Ops) {
        for listed in self.entries.iter().filter(|e| e.dirent.attr.is_some()) {
            ops.forget(listed.dirent.ino, 1);
        }
    }
}

/// What a mutation changes.
#[derive(Default)]
pub struct Changed {
    pub inode: Option<InodeNo>,
    names: Vec<(InodeNo, Vec<u8>)>,
}

impl Changed {
    pub fn inode(ino: InodeNo) -> Changed {
        let inode = Some(ino);
        let names = Vec::new();
        Changed { inode, names }
    }

    pub fn name(at: Dentry) -> Changed {
        Changed::default().and_name(at)
    }

    pub fn and_name(mut self, at: Dentry) -> Changed {
        self.names.push((at.parent, at.name.to_vec()));
        self
    }

    /// Invalidates the changed names, their directories and the changed inode, since the kernel was
    /// told that the mutation failed.
    fn invalidate(self, ops: &Ops) {
        for (parent, name) in self.names {
            ops.invalidate_name(parent, &name, None);
            ops.invalidate_inode(parent, Some(0));
        }
        if let Some(ino) = self.inode {
            ops.invalidate_inode(ino, Some(0));
        }
    }
}

impl Ops {
    /// Wraps the `reply` to a request that changes nothing, so that a signal can end the request.
    pub fn interruptible<T: Outcome>(self: &Arc<Self>, call: Call, reply: Reply<T>) -> Reply<T> {
        self.interruptible_as(call, CallKind::Read, Changed::default(), reply)
    }

    /// Wraps `reply` so that a signal can end the request, by the rules for `kind`.  If the
    /// operation succeeds after that, what it has `changed` is invalidated and its result is
    /// released.
    pub fn interruptible_as<T: Outcome>(
        self: &Arc<Self>,
        call: Call,
        kind: CallKind,
        changed: Changed,
        reply: Reply<T>,
    ) -> Reply<T> {
        self.or_clean_up(call, kind, reply, |ops, outcome| {
            if let Some(outcome) = outcome {
                changed.invalidate(ops);
                outcome.discard(ops);
            }
        })
    }

    /// Wraps the `reply` to an OPENDIR so that a signal can end the request.  A handle that is
    /// opened after that is closed again, since the kernel never gets it.
    pub fn interruptible_opendir(
        self: &Arc<Self>,
        call: Call,
        ino: InodeNo,
        reply: Reply<(Fh, bool)>,
    ) -> Reply<(Fh, bool)> {
        self.or_clean_up(call, CallKind::Read, reply, move |ops, opened| {
            if let Some((fh, _)) = opened {
                ops.releasedir(ino, fh);
            }
        })
    }

    /// Returns a callback that replies or, if the request has been abandoned, calls `clean_up` with
    /// the result; None stands for an error.
    fn or_clean_up<T: 'static>(
        self: &Arc<Self>,
        call: Call,
        kind: CallKind,
        reply: Reply<T>,
        clean_up: impl FnOnce(&Ops, Option<T>) + Send + 'static,
    ) -> Reply<T> {
        let ops = self.clone();
        let tracked = self.track(call, kind, reply);
        Box::new(move |result| {
            if matches!(result, Err(Errno::ESTALE)) {
                ops.note_estale(call.pid);
            }
            match tracked.take() {
                Some(reply) => reply(result),
                None => clean_up(&ops, result.ok()),
            }
        })
    }
}
