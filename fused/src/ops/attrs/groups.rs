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

use crate::ops::errno::errno;
use crate::ops::request::attr_of;
use crate::ops::{Caller, Ops};
use crate::state::CacheMode;
use crate::util::lock;
use common::fs::{Attr, Cred, InodeNo, SetAttr, SetTime, S_ISGID};
use common::msg::FsOp;
use nix::errno::Errno;

const S_IWGRP: u32 = 0o020;
const S_IWOTH: u32 = 0o002;

impl Caller {
    fn with_group(self, gid: u32) -> Caller {
        let cred = Cred { gid, ..self.cred };
        Caller { cred, ..self }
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
        then: impl FnOnce(&Ops, Result<Caller, Errno>) + Send + 'static,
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
            return then(self, self.as_member(caller, group));
        }
        if !sets_sgid(&set) && !is_touch(&set) {
            return then(self, Ok(caller));
        }
        if let Some(attr) = cached {
            return then(self, self.check_file_group(caller, &attr, &set));
        }
        self.request(caller.cred, FsOp::Getattr { ino }, move |ops, response| {
            let checked = match response.result {
                Ok(rep) => ops.check_file_group(caller, &attr_of(rep), &set),
                Err(e) => Err(errno(e)),
            };
            then(ops, checked);
        });
    }

    /// Checks a touch, or a chmod with the set-group-ID bit, of the file with `attr`.
    fn check_file_group(
        &self,
        caller: Caller,
        attr: &Attr,
        set: &SetAttr,
    ) -> Result<Caller, Errno> {
        if sets_sgid(set) {
            return self.as_member(caller, attr.gid);
        }
        let group_matters = (attr.mode & S_IWGRP != 0) != (attr.mode & S_IWOTH != 0);
        if caller.cred.uid == attr.uid || !group_matters {
            return Ok(caller);
        }
        match self.verified_membership(caller, attr.gid) {
            Some(true) => Ok(caller.with_group(attr.gid)),
            Some(false) => Ok(caller),
            None => Err(Errno::EACCES),
        }
    }

    /// The caller with `group` as its group.  Fails unless it is known to be a member.
    fn as_member(&self, caller: Caller, group: u32) -> Result<Caller, Errno> {
        match self.verified_membership(caller, group) {
            Some(true) => Ok(caller.with_group(group)),
            Some(false) | None => Err(Errno::EPERM),
        }
    }

    /// The caller to send with `op`, which creates a file in `dir`.  If the file inherits the group
    /// of `dir`, raftd lets only a member of that group give it the set-group-ID bit.
    pub(in crate::ops) fn creator_in(&self, caller: Caller, dir: InodeNo, op: &FsOp) -> Caller {
        let (FsOp::Create { mode, .. } | FsOp::Mknod { mode, .. } | FsOp::Tmpfile { mode, .. }) =
            op
        else {
            return caller;
        };
        if mode & S_ISGID == 0 || caller.cred.uid == 0 {
            return caller;
        }
        let mut state = lock(&self.state);
        // Linux checks a set-group-ID directory itself.
        let is_unchecked = state.cache_mode == CacheMode::Fused;
        let dir_has_sgid = is_unchecked && state.last_dir_attr(dir).mode & S_ISGID != 0;
        let group = state.inodes.get(dir).and_then(|dir| dir.group);
        drop(state);
        let inherited = group.filter(|_| self.mount.grpid || dir_has_sgid);
        let member = inherited.and_then(|group| self.as_member(caller, group).ok());
        member.unwrap_or(caller)
    }
}
