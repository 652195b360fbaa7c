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

//! What several requests have in common: identifying the caller, interrupts, and locking.

use crate::kernel::convert::{call, empty_reply, inode, lock_in, sent_cred};
use crate::kernel::handover::{RESENT, is_resent};
use crate::kernel::relay;
use crate::ops::abandon::{Changed, Outcome};
use crate::ops::interrupt::CallKind;
use crate::ops::{Caller, FilePos, Ops, Reply};
use crate::state::latency::{METER, Tag};
use common::fs::{Cred, Fh, InodeNo};
use common::histogram::RequestClass as Class;
use common::load::Requester;
use common::lock::LockRange;
use fuser::{INodeNo, LockType, Owner, ReplyEmpty, Request};
use nix::errno::Errno;
use std::fs::File;
use std::sync::Arc;

pub struct Device {
    pub ops: Arc<Ops>,
    /// A duplicate of the device, for the replies in raw.rs.
    pub raw: Arc<File>,
    /// The kernel marks each WRITE that must clear the set-user-ID and set-group-ID bits.
    pub killpriv_v2: bool,
}

impl Device {
    /// The keys under which a request about `ino` is counted.
    pub(in crate::kernel) fn tag(&self, req: &Request, ino: INodeNo, class: Class) -> Tag {
        self.handle_tag(req, inode(ino), None, class)
    }

    /// Like `tag`, for a request on the open file `fh`.  If the kernel has sent it by itself, as
    /// with writeback, it is counted for the user who has opened the file.
    pub(super) fn handle_tag(
        &self,
        req: &Request,
        ino: InodeNo,
        fh: Option<Fh>,
        class: Class,
    ) -> Tag {
        let from = if METER.is_watched() {
            self.ops.requester(req.pid(), req.uid(), fh)
        } else {
            Requester::default()
        };
        Tag { class, ino, from }
    }

    /// The caller's IDs, for display.  They may be slightly out of date.
    pub(super) fn cred(&self, req: &Request) -> Cred {
        sent_cred(req).unwrap_or_else(|| self.ops.recent_cred(req.pid()))
    }

    /// Like `caller`, for a request whose result depends on the caller's privileges.
    pub(super) fn verified_caller(&self, req: &Request) -> Caller {
        let pid = req.pid();
        self.ops.note_request(pid);
        let cred = sent_cred(req).unwrap_or_else(|| self.ops.current_cred(pid));
        Caller { cred, pid }
    }

    /// Like `caller`, with the IDs that the new inode gets.  An idmapped mount translates them.
    pub(super) fn creator(&self, req: &Request, Owner { uid, gid, .. }: Owner) -> Caller {
        let cred = Cred { uid, gid };
        let pid = req.pid();
        self.ops.note_request(pid);
        Caller { cred, pid }
    }

    /// Identifies the thread behind a synchronous request.  Also tells `Ops` of it, because a new
    /// request proves that the kernel has processed the thread's previous reply.
    pub(super) fn caller(&self, req: &Request) -> Caller {
        self.ops.note_request(req.pid());
        let cred = self.cred(req);
        let pid = req.pid();
        Caller { cred, pid }
    }

    /// Makes a mutation interruptible.
    pub(super) fn interruptible_mutation<T: Outcome>(
        &self,
        req: &Request,
        changed: Changed,
        reply: Reply<T>,
    ) -> Reply<T> {
        self.ops
            .interruptible_as(call(req), CallKind::Mutation, changed, reply)
    }

    /// Fails the mutation of a process that has lost a lock, and otherwise returns `reply`.
    pub(super) fn unless_fenced<T>(&self, req: &Request, reply: Reply<T>) -> Option<Reply<T>> {
        if self.ops.is_fenced(req.pid(), req.uid()) {
            reply(Err(Errno::EIO));
            return None;
        }
        Some(reply)
    }

    /// Calls `run` for a mutation that must not be executed twice.  Fails it instead if the
    /// previous fused may have executed it, if its path may be outdated (`end_walk`), or if its
    /// process has lost a lock.
    pub(super) fn mutate_at_most_once<T: Outcome>(
        &self,
        req: &Request,
        changed: Changed,
        reply: Reply<T>,
        run: impl FnOnce(Reply<T>),
    ) {
        if is_resent(req) {
            reply(Err(Errno::EIO));
        } else {
            match self.ops.end_walk(req.pid(), changed.inode, Errno::EROFS) {
                Ok(()) => {
                    let reply = self.interruptible_mutation(req, changed, reply);
                    if let Some(reply) = self.unless_fenced(req, reply) {
                        run(reply);
                    }
                }
                Err(e) => reply(Err(e)),
            }
        }
    }

    /// The handle that the predecessor has made for an OPEN on OpenBSD.  The kernel may have it.
    pub(super) fn inherited_handle(&self, req: &Request) -> Option<Fh> {
        let id = req.request_id().0;
        relay::is_resent(id).then(|| self.ops.inherited_handle(id & !RESENT))?
    }

    /// Wraps the `reply` to a request on `ino` that opens a handle.  `publish` gets the result
    /// before the kernel does, with an ID of the request that stays the same when the kernel sends
    /// it again.  If the previous fused has opened a handle for this request, that is closed first.
    pub(super) fn publishing_reply<T: 'static>(
        &self,
        req: &Request,
        ino: INodeNo,
        reply: Reply<T>,
        publish: impl FnOnce(&Ops, &T, u64) + Send + 'static,
    ) -> Reply<T> {
        let ops = self.ops.clone();
        let opener = req.request_id().0 & !RESENT;
        if is_resent(req) {
            ops.undo_open(inode(ino), opener);
        }
        Box::new(move |result| {
            if let Ok(opened) = &result {
                publish(&ops, opened, opener);
            }
            reply(result);
        })
    }

    /// Locks or unlocks the bytes from `at` to `end`.
    pub(super) fn set_lock(
        &self,
        req: &Request,
        (at, end): (FilePos, u64),
        (owner, pid): (u64, u32),
        typ: LockType,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let tag = self.handle_tag(req, at.ino, Some(at.fh), Class::Lock);
        let reply = empty_reply(tag, reply);
        match lock_in(at, end, owner, pid, typ) {
            Some(lock_in) => {
                let caller = self.verified_caller(req);
                self.ops.lock(call(req).id, caller, lock_in, wait, reply);
            }
            None => {
                self.ops.note_request(req.pid());
                let range = LockRange::new(at.offset, end);
                self.ops.unlock(call(req), at, owner, range, reply);
            }
        }
    }
}
