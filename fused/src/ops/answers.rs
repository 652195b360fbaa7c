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

//! What raftd says: answers, and what others have changed.  fused only.

#![forbid(unsafe_code)]

use super::{attr_of, errno, unexpected, Answer, Known, Ops, State, Then, Wake};
use crate::backing::Backing;
use crate::cache::Keeper;
use crate::given::SETTLED;
use crate::lock;
use common::fs::{Attr, Cred, Fh, FsError, InodeNo, ReqId};
use common::log_debug;
use common::msg::{FsOp, FsRep, FusedToRaftd};
use nix::errno::Errno;
use std::os::fd::OwnedFd;
use std::sync::MutexGuard;
use std::time::{Duration, Instant};

/// The kernel takes no longer path.
const ABOVE_MAX: usize = 500;

impl Ops {
    /// A WRITE or SETATTR is queued: the kernel need not wait any longer.
    pub fn accepted(&self, id: ReqId, attr: Option<Attr>) {
        let mut state = lock(&self.state);
        let Some(request) = state.requests.get(id) else {
            // Its time was over.
            return;
        };
        match &mut request.then {
            Then::Write(writing) if !writing.sync => {
                let (reply, len) = (writing.reply.take(), writing.len);
                let (ino, end) = writing.range();
                state.inodes.get_or_new(ino).grow(end);
                drop(state);
                if let Some(reply) = reply {
                    reply(Ok(len));
                }
            }
            Then::Setattr(setting) => {
                // Its times are the leader's to tell: nothing to keep.
                let Some(attr) = attr else { unexpected() };
                let reply = setting.reply.take();
                if let Some(inode) = state.inodes.get(attr.ino) {
                    inode.foresee(&attr);
                }
                drop(state);
                if let Some(reply) = reply {
                    let ttl = Duration::ZERO;
                    reply(Ok(Known { attr, ttl }));
                }
            }
            _ => (),
        }
    }

    /// The answer to a request.
    pub fn answered(
        &self,
        id: ReqId,
        index: u64,
        result: Result<FsRep, FsError>,
        dirs: Vec<Attr>,
        (fd, data): (Option<OwnedFd>, &[u8]),
    ) {
        let mut state = lock(&self.state);
        let Some(request) = state.requests.remove(id) else {
            let op = state.requests.take_late(id);
            // One that failed has changed nothing, and has no index.
            if let Some(op) = op.as_ref().filter(|_| result.is_ok()) {
                state.tree_changed(op, dirs, index);
            }
            let ready = state.late_over(op.as_ref());
            drop(state);
            if let Some(op) = op {
                self.late(op, result);
            }
            ready.into_iter().for_each(|wake| wake(self));
            return;
        };
        drop(state);
        let answer = Answer {
            id,
            deadline: request.deadline,
            index,
            result,
            dirs,
            fd,
            data,
        };
        self.conclude(request.then, answer);
    }

    pub(super) fn conclude(&self, then: Then, answer: Answer<'_>) {
        match then {
            Then::Answer(then) => then(self, answer),
            Then::Write(writing) => self.written(*writing, answer),
            Then::Setattr(setting) => self.set(*setting, answer),
            Then::Held(then) => then(self, Err(Errno::EIO)),
        }
    }

    /// A change of an inode has failed.  If the kernel has had its answer, the
    /// handle keeps the error, and what the kernel believes is wrong.
    pub(super) fn change_failed(
        &self,
        mut state: MutexGuard<'_, State>,
        ino: InodeNo,
        fh: Option<Fh>,
        error: FsError,
        reply: Option<Box<dyn FnOnce(Errno) + Send>>,
        ready: Vec<Wake>,
    ) {
        if reply.is_none() {
            state.handles.fail(ino, fh, error);
        }
        if let Some(inode) = state.inodes.get(ino) {
            inode.version = None;
        }
        state.inodes.tidy(ino);
        drop(state);
        self.stale_inode(ino, Some(0));
        ready.into_iter().for_each(|wake| wake(self));
        if let Some(reply) = reply {
            reply(errno(error));
        }
    }

    /// raftd has answered after the kernel was told EIO.  What has happened
    /// nevertheless is not told to this mount again.
    fn late(&self, op: FsOp, result: Result<FsRep, FsError>) {
        let name = |parent: InodeNo, name: &[u8]| {
            self.stale_name(parent, name, None);
            self.stale_inode(parent, Some(0));
        };
        match op {
            FsOp::Open { ino, .. } if result.is_ok() => self.release_inode(ino),
            FsOp::LookupHold { .. } => {
                if let Ok(FsRep::Entry { attr, .. }) = result {
                    self.release_inode(attr.ino);
                }
            }
            FsOp::Create {
                parent, name: n, ..
            } => {
                if let Ok(FsRep::Entry { attr, .. }) = result {
                    self.release_inode(attr.ino);
                }
                name(parent, &n);
            }
            FsOp::Mknod {
                parent, name: n, ..
            }
            | FsOp::Mkdir {
                parent, name: n, ..
            }
            | FsOp::Symlink {
                parent, name: n, ..
            }
            | FsOp::Unlink { parent, name: n }
            | FsOp::Rmdir { parent, name: n } => name(parent, &n),
            FsOp::Link {
                ino,
                parent,
                name: n,
            } => {
                name(parent, &n);
                self.stale_inode(ino, None);
            }
            FsOp::Rename {
                parent,
                name: old,
                new_parent,
                new_name,
                ..
            } => {
                name(parent, &old);
                name(new_parent, &new_name);
            }
            FsOp::Setattr { ino, .. } | FsOp::Write { ino, .. } | FsOp::Fallocate { ino, .. } => {
                self.stale_inode(ino, Some(0));
            }
            FsOp::Setxattr { ino, .. } | FsOp::Removexattr { ino, .. } => {
                lock(&self.state).forget_xattrs(ino);
                self.stale_inode(ino, None);
            }
            FsOp::Lock { ino, owner, .. } if result.is_ok() => self.late_lock(ino, owner),
            _ => (),
        }
    }

    pub fn inval_inode(&self, ino: InodeNo, data: Option<u64>, index: u64) {
        let mut state = lock(&self.state);
        state.prune();
        let next = state.requests.next_id();
        state.changes.inode(ino, index, next);
        state.inodes.changed(ino, data);
        state.forget_xattrs(ino);
        state.forget_access(ino);
        state.dirs.forget(ino);
        if state.keeper == Keeper::Fused {
            // What is kept here may outlive what the kernel knows.
            return state.inodes.clear(ino, data.is_some());
        }
        if !state.inodes.is_known(ino) {
            return;
        }
        let given = &mut state.inodes.get_or_new(ino).given;
        let sure = !given.is_unsure();
        let keeps = given.changed(data);
        if given.take_young(Instant::now()) {
            let again = Instant::now() + SETTLED;
            self.hold(&mut state, ReqId(0), again, move |ops, _| {
                ops.stale_pages(&mut lock(&ops.state), ino, 0);
            });
        }
        match data {
            _ if !keeps => (),
            Some(from) if !sure => self.stale_pages(&mut state, ino, from),
            data => self.drop_inode(&mut state, ino, data),
        }
    }

    pub fn inval_entry(&self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>, index: u64) {
        let mut state = lock(&self.state);
        let known = state.inodes.is_known(parent);
        state.prune();
        let next = state.requests.next_id();
        state.changes.name(parent, name, index, next);
        [Some(parent), lost]
            .into_iter()
            .flatten()
            .for_each(|ino| state.dirs.forget(ino));
        if lost.is_some() {
            state.moved += 1;
        }
        if state.keeper == Keeper::Fused {
            let dir = lost.filter(|ino| state.parents.is_known(*ino));
            drop(state);
            if let Some(dir) = dir {
                self.find_above(dir, Vec::new());
            }
            return self.stale_name(parent, name, lost);
        }
        let lost = lost.filter(|ino| known && state.inodes.is_known(*ino));
        if let Some(ino) = lost {
            state.lost.lost(ino, (parent, name), index);
        }
        drop(state);
        if known {
            self.stale_name(parent, name, lost);
        }
    }

    /// A directory has gone from where it was, perhaps to another one.  `above` is what is
    /// known of the new way there.
    fn find_above(&self, ino: InodeNo, mut above: Vec<InodeNo>) {
        let parent = above.first().copied().unwrap_or(ino);
        let name = b"..".to_vec();
        let op = FsOp::Lookup { parent, name };
        self.ask(Cred::default(), op, move |ops, answer| {
            let Ok(up) = answer.result.map(|rep| attr_of(rep).ino) else {
                return;
            };
            above.insert(0, up);
            let mut state = lock(&ops.state);
            if state.parents.has_way(up) {
                state.parents.moved(ino, &above, Instant::now());
            } else if above.len() < ABOVE_MAX {
                drop(state);
                ops.find_above(ino, above);
            }
        });
    }

    /// Other kernels tell nothing of what they forget.
    pub fn orphan(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        let keeps = state.keeper == Keeper::Kernel && state.inodes.orphan(ino);
        drop(state);
        if !keeps {
            self.release_inode(ino);
        }
    }

    pub fn inval_owner(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        state.dirs.forget(ino);
        if let Some(inode) = state.inodes.get(ino) {
            inode.give_away();
        }
        if state.keeper == Keeper::Kernel && state.inodes.is_known(ino) {
            drop(state);
            self.invalidations.names();
        }
    }

    pub fn inval_all(&self, index: u64) {
        let mut state = lock(&self.state);
        state.changes.all(index);
        state.inodes.all_changed();
        state.dirs.clear();
        if state.keeper == Keeper::Fused {
            state.names.clear();
            state.inodes.clear_all(true);
            return;
        }
        state.lost.lost_all(index);
        let (known, listed) = state.inodes.known();
        drop(state);
        self.invalidations.everything(&known, &listed);
    }

    pub fn fence(&self, number: u64) {
        let then = move |ops: &Ops, done: Result<(), Errno>| {
            if done.is_ok() {
                ops.control.send(&FusedToRaftd::Fenced { number });
            }
        };
        self.after_all(ReqId(0), self.deadline(), Box::new(then));
    }

    pub fn backing(&self, ino: InodeNo, fd: OwnedFd) {
        let backing = Backing::new(ino, fd, None, self.control.clone());
        lock(&self.state).inodes.set_backing(ino, backing);
    }

    pub fn revoke(&self, ino: InodeNo) {
        let backing = lock(&self.state).inodes.take_backing(ino);
        match backing {
            Some(backing) => backing.revoke(),
            None => self.control.send(&FusedToRaftd::RevokeAck { ino }),
        }
    }

    pub fn lost(&self, ino: InodeNo) {
        lock(&self.state).handles.fail(ino, None, FsError::Io);
    }

    pub fn short(&self, short: bool) {
        lock(&self.state).short = short;
    }

    pub fn quorum(&self, quorum: bool) {
        lock(&self.state).quorum = quorum;
        let what = if quorum { "quorum" } else { "no quorum" };
        log_debug!("mount {}: {what}", self.mount.point.display());
    }
}
