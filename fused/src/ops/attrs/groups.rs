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

//! Supplementary groups in the checks that the kernel leaves to the file system.
//!
//! A request to raftd, like a log entry, has room for one group of the caller.  But each check
//! concerns only one group, so fused sends that one instead of the primary group if the caller is a
//! member.  If the file's group changes meanwhile, raftd treats the caller as a non-member.
//! The groups are looked up only if the result depends on them.
//!
//! On Linux, supplementary groups are unknown if /proc is mounted with hidepid.  Setting an ACL
//! then clears the set-group-ID bit of a file outside the caller's primary group, and never that of
//! a directory.  A write clears the bit only if the group may execute the file.

use crate::ops::cred::IsMember;
use crate::ops::errno::errno;
use crate::ops::process_table::{NOTICED, UNNOTICED};
use crate::ops::request::attr_of;
use crate::ops::{Caller, Ops};
use crate::util::lock;
use common::fs::{Attr, Cred, InodeNo, S_ISGID, SetAttr, SetTime};
use common::msg::{FsOp, Kernel};
use nix::errno::Errno;
use std::time::Duration;

const S_IWGRP: u32 = 0o020;
const S_IWOTH: u32 = 0o002;

/// Gets the caller to send to raftd, or the error to reply.
pub trait OnCaller: FnOnce(&Ops, Result<Caller, Errno>) + Send + 'static {}
impl<F: FnOnce(&Ops, Result<Caller, Errno>) + Send + 'static> OnCaller for F {}

impl Caller {
    fn with_group(self, gid: u32) -> Caller {
        let cred = Cred { gid, ..self.cred };
        Caller { cred, ..self }
    }

    /// The caller with `group` as its group.  Fails unless it is known to be a member.
    fn as_member(self, group: u32, is_member: IsMember) -> Result<Caller, Errno> {
        match is_member(group) {
            Some(true) => Ok(self.with_group(group)),
            Some(false) | None => Err(Errno::EPERM),
        }
    }

    /// The caller to send to raftd for a touch, or a chmod that sets the set-group-ID bit, of the
    /// file with `attr`.  It gets the file's group if the result depends on that and it is a
    /// member.  Fails if it needs to be a member and is not, or if its membership matters and is
    /// unknown.
    fn for_file(self, attr: &Attr, set: &SetAttr, is_member: IsMember) -> Result<Caller, Errno> {
        if sets_sgid(set) {
            return self.as_member(attr.gid, is_member);
        }
        let group_matters = (attr.mode & S_IWGRP != 0) != (attr.mode & S_IWOTH != 0);
        if self.cred.uid == attr.uid || !group_matters {
            return Ok(self);
        }
        match is_member(attr.gid) {
            Some(true) => Ok(self.with_group(attr.gid)),
            Some(false) => Ok(self),
            None => Err(Errno::EACCES),
        }
    }
}

fn sets_sgid(set: &SetAttr) -> bool {
    set.mode.is_some_and(|mode| mode & S_ISGID != 0)
}

fn is_touch(set: &SetAttr) -> bool {
    (set.atime, set.mtime) == (Some(SetTime::Now), Some(SetTime::Now))
}

impl Ops {
    /// Applies the group rules of FFS to an unprivileged SETATTR on OpenBSD.  `then` gets the
    /// caller to send to raftd, or the refusal.  raftd could refuse too, but too late for a SETATTR
    /// that is acknowledged early.
    pub(in crate::ops) fn check_groups(
        &self,
        caller: Caller,
        ino: InodeNo,
        set: SetAttr,
        then: impl OnCaller,
    ) {
        let mut state = lock(&self.state);
        let sent_group = state.inodes.get(ino).and_then(|inode| inode.group);
        let cached = state.cached_attr(ino);
        drop(state);
        if set.uid.is_some_and(|uid| uid != caller.cred.uid) {
            return then(self, Err(Errno::EPERM));
        }
        // chown(2) has just sent a GETATTR, so `sent_group` is current.
        if let Some(group) = set.gid.filter(|group| Some(*group) != sent_group) {
            let check = move |is_member: IsMember| caller.as_member(group, is_member);
            return self.check_caller(caller, UNNOTICED, check, then);
        }
        if !sets_sgid(&set) && !is_touch(&set) {
            return then(self, Ok(caller));
        }
        let check = move |ops: &Ops, attr: Result<Attr, Errno>| match attr {
            Ok(attr) => {
                let check = move |is_member: IsMember| caller.for_file(&attr, &set, is_member);
                ops.check_caller(caller, UNNOTICED, check, then);
            }
            Err(e) => then(ops, Err(e)),
        };
        if let Some(attr) = cached {
            return check(self, Ok(attr));
        }
        self.request(caller.cred, FsOp::Getattr { ino }, move |ops, response| {
            check(ops, response.result.map(attr_of).map_err(errno));
        });
    }

    /// Like `check_by_groups`, for a check that can refuse.
    fn check_caller(
        &self,
        caller: Caller,
        patience: Duration,
        check: impl Fn(IsMember) -> Result<Caller, Errno> + Send + 'static,
        then: impl OnCaller,
    ) {
        let then = |ops: &Ops, checked: Result<_, _>| then(ops, checked.and_then(|it| it));
        self.check_by_groups(caller, Ops::verified_membership, patience, check, then);
    }

    /// Finds the caller to send with `op`, which creates a file in `dir`.  If the file inherits the
    /// group of `dir`, raftd lets only a member of that group give it the set-group-ID bit.
    pub(in crate::ops) fn find_creator(
        &self,
        caller: Caller,
        dir: InodeNo,
        op: FsOp,
        then: impl FnOnce(&Ops, Result<Caller, Errno>, FsOp) + Send + 'static,
    ) {
        let (FsOp::Create { mode, .. } | FsOp::Mknod { mode, .. } | FsOp::Tmpfile { mode, .. }) =
            op
        else {
            return then(self, Ok(caller), op);
        };
        if mode & S_ISGID == 0 || caller.cred.uid == 0 {
            return then(self, Ok(caller), op);
        }
        let mut state = lock(&self.state);
        // Linux checks a set-group-ID directory itself.
        let is_unchecked = state.kernel == Kernel::OpenBsd;
        let dir_has_sgid = is_unchecked && state.last_dir_attr(dir).mode & S_ISGID != 0;
        let group = state.inodes.get(dir).and_then(|dir| dir.group);
        drop(state);
        let inherited = group.filter(|_| self.mount.grpid || dir_has_sgid);
        let check = move |is_member: IsMember| {
            let member = inherited.and_then(|group| caller.as_member(group, is_member).ok());
            Ok(member.unwrap_or(caller))
        };
        self.check_caller(caller, NOTICED, check, |ops, creator| {
            then(ops, creator, op)
        });
    }
}
