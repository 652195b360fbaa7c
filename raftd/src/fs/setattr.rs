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

//! Changes of mode, owner, size and times, and the ownership checks for them.

use super::effects::{Change, Reply};
use super::error::OpResult;
use super::inode::{self, Inode, PERM};
use super::op::PermCheck;
use super::txn::Txn;
use common::fs::{Cred, FsError, InodeNo, KillPriv, SetAttr, SetTime, Time, S_ISGID};

const W_OK: u32 = 0o2;

impl Txn<'_, '_> {
    /// Applies chmod, chown, truncate and utimes.  Permissions are checked here if the kernel does
    /// not check them (`Apply`), or did so against an owner that has changed since (`Owner`).
    pub(super) fn setattr(
        &mut self,
        ino: InodeNo,
        set: &SetAttr,
        check: &PermCheck,
    ) -> OpResult<Reply> {
        let mut inode = inode::load(self.tx, ino)?;
        let mut kill_priv = set.kill_priv;
        match check {
            PermCheck::Apply(cred) => {
                check_owner(&inode, set, *cred)?;
                let is_chown = set.uid.is_some() || set.gid.is_some();
                if cred.uid != 0 && (is_chown || set.size.is_some()) {
                    kill_priv = KillPriv::Program;
                }
            }
            PermCheck::Owner { uid, owner } if *owner != inode.uid => {
                check_new_owner(&inode, set, *uid)?;
            }
            _ => {}
        }
        let owner = inode.uid;
        let mut data = None;
        if let Some(size) = set.size {
            data = self.resize(ino, &mut inode, size)?;
            inode.mtime = self.time;
        }
        inode.uid = set.uid.unwrap_or(inode.uid);
        inode.gid = set.gid.unwrap_or(inode.gid);
        if let Some(mode) = set.mode {
            inode.mode = inode.kind() | mode & PERM;
            drop_foreign_sgid(&mut inode, check);
            self.chmod_acl(ino, &inode)?;
        }
        self.kill_priv(ino, &mut inode, kill_priv)?;
        if let Some(t) = set.atime {
            inode.atime = self.at(t);
        }
        if let Some(t) = set.mtime {
            inode.mtime = self.at(t);
        }
        inode.ctime = self.time;
        inode::put(self.tx, ino, &inode)?;
        self.inode_changed(ino, data);
        if inode.uid != owner {
            self.effects.changes.push(Change::Owner { ino });
        }
        Ok(Reply::Attr(inode.attr(ino)))
    }

    fn at(&self, time: SetTime) -> Time {
        match time {
            SetTime::Now => self.time,
            SetTime::At(time) => time,
        }
    }
}

/// Checks that `cred` may make these changes.  Only the caller's primary group is known here, so a
/// chgrp to a supplementary group fails.
fn check_owner(inode: &Inode, set: &SetAttr, cred: Cred) -> Result<(), FsError> {
    if cred.uid == 0 {
        return Ok(());
    }
    let owner = cred.uid == inode.uid;
    if !owner && (set.mode.is_some() || set.uid.is_some() || set.gid.is_some()) {
        return Err(FsError::NotOwner);
    }
    if set.uid.is_some_and(|uid| uid != inode.uid) {
        return Err(FsError::NotOwner);
    }
    if set
        .gid
        .is_some_and(|gid| gid != inode.gid && gid != cred.gid)
    {
        return Err(FsError::NotOwner);
    }
    match (set.atime, set.mtime) {
        (None, None) => Ok(()),
        // Write permission suffices to set both times to the current time.
        (Some(SetTime::Now), Some(SetTime::Now)) if !owner => match may_write(inode, cred) {
            true => Ok(()),
            false => Err(FsError::NoPermission),
        },
        _ if !owner => Err(FsError::NotOwner),
        _ => Ok(()),
    }
}

/// Fails unless `uid` is root or the inode's current owner.
pub(super) fn must_own(inode: &Inode, uid: u32) -> Result<(), FsError> {
    match uid == 0 || uid == inode.uid {
        true => Ok(()),
        false => Err(FsError::NotOwner),
    }
}

/// Repeats the kernel's ownership check after the file's owner has changed.
fn check_new_owner(inode: &Inode, set: &SetAttr, uid: u32) -> Result<(), FsError> {
    let at = |time| matches!(time, Some(SetTime::At(_)));
    let needs = set.mode.is_some() || set.uid.is_some() || set.gid.is_some();
    match needs || at(set.atime) || at(set.mtime) {
        true => must_own(inode, uid),
        false => Ok(()),
    }
}

/// Whether the mode bits let `cred` write.  ACLs and supplementary groups are ignored.
fn may_write(inode: &Inode, cred: Cred) -> bool {
    let bits = if cred.uid == inode.uid {
        inode.mode >> 6
    } else if cred.gid == inode.gid {
        inode.mode >> 3
    } else {
        inode.mode
    };
    cred.uid == 0 || bits & W_OK != 0
}

/// Clears set-group-ID on a file if the caller is neither root nor in the file's group.
fn drop_foreign_sgid(inode: &mut Inode, check: &PermCheck) {
    match check {
        PermCheck::Apply(cred) if cred.uid != 0 && cred.gid != inode.gid && !inode.is_dir() => {
            inode.mode &= !S_ISGID;
        }
        _ => {}
    }
}
