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

//! SETATTR, READLINK and STATFS.

use crate::ops::errno::errno;
use crate::ops::request::{attr_of, unexpected_response};
use crate::ops::{AttrOut, Caller, Completion, DataReply, Ops, Reply, Response, State};
use crate::state::Outdated;
use crate::state::access::{Access, WRITE, capabilities_for};
use crate::state::handle::Unapplied;
use crate::util::lock;
use common::fs::{Attr, Cred, FILE_MAX, Fh, InodeNo, SetAttr, SetTime, Statfs};
use common::msg::{FsOp, FsRep, FusedToRaftd, Kernel};
use nix::errno::Errno;
use std::time::{SystemTime, UNIX_EPOCH};

/// The age, in seconds, up to which a timestamp can mean "now".  A SETATTR may have been queued.
const TOUCH_AGE_MAX: i64 = 10;

/// A SETATTR in flight.  `reply` is None once the kernel has been answered.
pub struct PendingSetattr {
    ino: InodeNo,
    fh: Option<Fh>,
    reply: Option<Reply<AttrOut>>,
    unapplied: Option<Unapplied>,
}

impl PendingSetattr {
    /// Takes the reply, to send it before the change is applied.
    pub(in crate::ops) fn acknowledge(&mut self) -> Option<Reply<AttrOut>> {
        self.unapplied
            .get_or_insert_with(|| Unapplied::new(self.ino, self.fh));
        self.reply.take()
    }
}

impl State {
    /// Updates the caches after this mount's SETATTR has resulted in `attr`, at log `index`.
    pub(in crate::ops) fn note_setattr(&mut self, attr: &Attr, index: u64) {
        if let Some(inode) = self.inodes.get(attr.ino) {
            inode.note_local_version(attr.data_version);
            inode.set_access(Access::of(attr));
        }
        self.inodes.invalidate_checksums(attr.ino, Some(attr.size));
        self.data.note_change(index);
        self.note_local_inode_change(attr.ino, None, index);
    }

    /// The open handle with which thread `pid` has created `ino`.
    pub(in crate::ops) fn creating_handle(&mut self, pid: u32, ino: InodeNo) -> Option<Fh> {
        let created = self.inodes.if_active(ino)?.created_by?;
        self.handles.created_by(created, ino, pid)
    }
}

/// Replaces two equal, recent timestamps with "now".  OpenBSD has no such flag and sends touch(1)
/// that way.  Write permission is enough to set "now", while other times require ownership.
fn detect_touch(set: &mut SetAttr) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |since| since.as_secs() as i64);
    match (set.atime, set.mtime) {
        (Some(SetTime::At(atime)), Some(SetTime::At(mtime)))
            if atime == mtime && (now - TOUCH_AGE_MAX..=now).contains(&mtime.sec) =>
        {
            set.atime = Some(SetTime::Now);
            set.mtime = Some(SetTime::Now);
        }
        _ => (),
    }
}

impl Ops {
    /// Handles SETATTR: chmod, chown, truncate and utimes.  OpenBSD has not checked the caller's
    /// permission.
    pub fn setattr(
        &self,
        caller: Caller,
        ino: InodeNo,
        fh: Option<Fh>,
        mut set: SetAttr,
        reply: Reply<AttrOut>,
    ) {
        if let (Err(e), None) = (self.end_walk(caller.pid, Some(ino), Errno::EROFS), fh) {
            return reply(Err(e));
        }
        if self.kernel == Kernel::Linux || caller.cred.uid == 0 {
            return self.setattr_as(caller, ino, fh, set, reply);
        }
        if lock(&self.state).kernel_uid(ino) != Some(caller.cred.uid) {
            detect_touch(&mut set);
        }
        let wanted = set.clone();
        self.check_groups(caller, ino, wanted, move |ops, checked| match checked {
            Ok(caller) => ops.setattr_as(caller, ino, fh, set, reply),
            Err(e) => reply(Err(e)),
        });
    }

    /// Continues `setattr` with the caller to send to raftd.  A truncation by path is first checked
    /// for a revoked write permission, and takes OpenBSD's open lock.  Only Linux's ftruncate(2)
    /// comes with a handle.
    fn setattr_as(
        &self,
        caller: Caller,
        ino: InodeNo,
        fh: Option<Fh>,
        set: SetAttr,
        reply: Reply<AttrOut>,
    ) {
        let truncates_by_path = fh.is_none() && set.size.is_some();
        if !truncates_by_path {
            return self.send_setattr(caller, ino, fh, set, reply);
        }
        self.unless_revoked(caller, (ino, WRITE), reply, move |ops: &Ops, reply| {
            ops.lock_truncation(ino, caller.cred, move |ops, locked| match locked {
                Ok(()) => ops.send_setattr(caller, ino, fh, set, reply),
                Err(e) => reply(Err(e)),
            });
        });
    }

    /// Sends a SETATTR to raftd.  Rejects a truncation after a lost lock instead, and skips one with
    /// which Linux undoes a failed WRITE.
    fn send_setattr(
        &self,
        caller: Caller,
        ino: InodeNo,
        fh: Option<Fh>,
        mut set: SetAttr,
        reply: Reply<AttrOut>,
    ) {
        let Caller { cred, pid } = caller;
        let changes_owner = set.uid.is_some() || set.gid.is_some();
        let kills = changes_owner || (set.size.is_some() && cred.uid != 0);
        set.kill_priv = self.kill_priv(caller, ino, kills);
        if set.size.is_some_and(|size| size > FILE_MAX) {
            return reply(Err(Errno::EFBIG));
        }
        let set_to = set.size;
        let set_size = set_to.is_some();
        let owner = self.checked_owner(caller, ino, capabilities_for(&set));
        let mut state = lock(&self.state);
        // The thread that created the file is answered before the change is applied, also if it
        // uses a path, as tar does.  Its close reports a failure.
        let creator = state.creating_handle(pid, ino);
        let early = creator.is_some() && !set_size;
        let fh = if early { creator } else { fh };
        state.names.note_arrival(ino, pid);
        if set_size {
            state.data.note_truncation(ino, pid);
        }
        let op = FsOp::Setattr {
            ino,
            set,
            early,
            owner,
        };
        if set_size && fh.is_some_and(|fh| state.handles.has_lost_lock(fh)) {
            drop(state);
            return reply(Err(Errno::EIO));
        }
        if let (Some(size), Some(fh)) = (set_to, fh) {
            let recorded = state.kernel_size(ino);
            if let Some(rollback) = state.handles.take_rollback(fh, pid, size, recorded) {
                drop(state);
                let e = rollback.error;
                // Until the reply, a successor could get this request again.
                let reply = Box::new(move |result| {
                    reply(result);
                    drop(rollback);
                });
                return self.skip_rollback(cred, ino, size, e, reply);
            }
        }
        if let Some(e) = state.local_refusal(&self.mount, &op) {
            drop(state);
            return reply(Err(errno(e)));
        }
        if let Some(size) = set_to {
            state.locks.unwritten.remove(ino, size..u64::MAX);
        }
        let setattr = PendingSetattr {
            ino,
            fh,
            reply: Some(reply),
            unapplied: None,
        };
        // Reads wait for a pending change of the size.
        let range = if set_size { 0..u64::MAX } else { 0..0 };
        let then = Completion::Setattr(Box::new(setattr));
        let id = self.register(&mut state, self.deadline(), &op, then);
        let inode = state.inodes.get_or_new(ino);
        inode.begin_mutation(id, range, Outdated::with_data_from(set_to));
        let channel = self.channel_for(&state, ino);
        drop(state);
        channel.send(&FusedToRaftd::Req { id, cred, op });
    }

    /// Answers, without truncating, a SETATTR that may be Linux's rollback of a WRITE that failed
    /// with `e`.  The kernel ignores the reply, but a program's own ftruncate(2) looks the same.
    /// So it succeeds only if the file already has `size` and the write can no longer be applied.
    fn skip_rollback(&self, cred: Cred, ino: InodeNo, size: u64, e: Errno, reply: Reply<AttrOut>) {
        let refused = [Errno::EDQUOT, Errno::ENOSPC, Errno::EFBIG, Errno::EROFS];
        let is_final = refused.contains(&e);
        // Bypass `getattr`: it may wait for invalidations, which wait for writes that the kernel
        // sends only after this truncation.
        self.request(cred, FsOp::Getattr { ino }, move |ops, response| {
            let out = match response.result {
                Ok(rep) => lock(&ops.state).prepare_mutation_attr(attr_of(rep), response.index),
                Err(_) => return reply(Err(e)),
            };
            if is_final && out.attr.size == size {
                reply(Ok(out))
            } else {
                reply(Err(e))
            }
        });
    }

    /// Completes a SETATTR: updates the caches, wakes its waiters, and replies unless that is done.
    pub(in crate::ops) fn finish_setattr(&self, setattr: PendingSetattr, response: Response<'_>) {
        let ino = setattr.ino;
        let mut state = lock(&self.state);
        let ready = state.inodes.end_pending(ino, response.ticket.id);
        let attr = match response.result {
            Ok(rep) => attr_of(rep),
            Err(e) => {
                return self.fail_mutation(state, ino, setattr.fh, e, setattr.reply, ready);
            }
        };
        state.note_setattr(&attr, response.index);
        let out = state.prepare_mutation_attr(attr, response.index);
        state.inodes.drop_if_unused(ino);
        drop(state);
        ready.into_iter().for_each(|wake| wake(self));
        if let Some(reply) = setattr.reply {
            reply(Ok(out));
        }
    }

    pub fn readlink(&self, Caller { cred, .. }: Caller, ino: InodeNo, reply: DataReply) {
        if lock(&self.state).take_atime_due(&self.mount, ino) {
            self.send_oneway(FsOp::Accessed { ino });
        }
        let op = FsOp::Readlink { ino };
        self.request(cred, op, move |_, response| match response.result {
            Ok(FsRep::Target(target)) => reply(Ok(&target)),
            Ok(_) => unexpected_response(),
            Err(e) => reply(Err(errno(e))),
        });
    }

    /// Handles STATFS.  If raftd fails or is slow, replies with its last result.
    pub fn statfs(&self, cred: Cred, ino: InodeNo, reply: Reply<Statfs>) {
        let cached = lock(&self.state).attrs.last_statfs(ino).is_some();
        let deadline = self.fallback_deadline(cached);
        let op = match ino {
            InodeNo::ROOT => FsOp::Statfs,
            _ => FsOp::StatfsAt { ino },
        };
        self.request_until(deadline, cred, op, move |ops, response| {
            let mut state = lock(&ops.state);
            let statfs = match response.result {
                Ok(FsRep::Statfs(statfs)) => Ok(state.attrs.record_statfs(ino, statfs)),
                Ok(_) => unexpected_response(),
                Err(e) => state.attrs.last_statfs(ino).ok_or(e),
            };
            drop(state);
            reply(statfs.map_err(errno));
        });
    }
}
