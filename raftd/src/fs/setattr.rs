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

//! Changes of mode, owner, size and times (also atime after reads), and their ownership checks.

use super::effects::{Change, Reply};
use super::error::OpResult;
use super::execution::Execution;
use super::inode::{self, Inode, PERM};
use super::op::PermCheck;
use common::fs::{Cred, FsError, InodeNo, KillPriv, SetAttr, SetTime, Time, atime_due};

const W_OK: u32 = 0o2;

impl Execution<'_, '_> {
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
            if let PermCheck::Apply(cred) = check {
                inode.drop_foreign_sgid(*cred);
            }
            self.chmod_acl(ino, &inode)?;
        }
        self.kill_priv(ino, &mut inode, kill_priv)?;
        inode.atime = set.atime.map_or(inode.atime, |t| self.resolve_time(t));
        inode.mtime = set.mtime.map_or(inode.mtime, |t| self.resolve_time(t));
        inode.ctime = self.time;
        self.put_inode(ino, &inode)?;
        self.file_changed(ino, &inode, data.map(|from| from..u64::MAX));
        if inode.uid != owner {
            self.notify(Change::Owner { ino });
        }
        Ok(Reply::Attr(inode.attr(ino)))
    }

    /// Updates the atime of inodes that were read, as Linux's `relatime` does: repeated reads cost
    /// at most one log entry a day.  Skips an inode whose ctime differs from the one at the read,
    /// because a user may have set its atime since.  Changes no ctime.
    pub(super) fn update_atime(&mut self, inodes: &[(InodeNo, Time)]) -> OpResult<Reply> {
        for (ino, ctime) in inodes {
            let Some(inode) = inode::get(self.tx, *ino)? else {
                continue;
            };
            let attr = inode.attr(*ino);
            if inode.ctime == *ctime && !inode.is_hidden() && self.time.sec >= atime_due(&attr) {
                self.put_atime(*ino, self.time)?;
                self.inode_changed(*ino);
            }
        }
        Ok(Reply::Done)
    }

    /// Resolves a requested time.  "Now" is the time of the log entry, so that all nodes agree.
    fn resolve_time(&self, time: SetTime) -> Time {
        match time {
            SetTime::Now => self.time,
            SetTime::At(time) => time,
        }
    }
}

/// Checks that `cred` may make these changes.  `cred.gid` is the one group of the caller that
/// matters for them, which fused has chosen.
pub(super) fn check_owner(inode: &Inode, set: &SetAttr, cred: Cred) -> Result<(), FsError> {
    if cred.uid == 0 {
        return Ok(());
    }
    let is_owner = cred.uid == inode.uid;
    let needs_owner = set.mode.is_some() || set.uid.is_some() || set.gid.is_some();
    let gives_away = set.uid.is_some_and(|uid| uid != inode.uid);
    let is_foreign = |gid| gid != inode.gid && gid != cred.gid;
    if (needs_owner && !is_owner) || gives_away || set.gid.is_some_and(is_foreign) {
        return Err(FsError::NotOwner);
    }
    // Write permission, by the mode bits alone, suffices to set both times to the current time.
    let shift = if cred.gid == inode.gid { 3 } else { 0 };
    match (set.atime, set.mtime) {
        _ if is_owner => Ok(()),
        (None, None) => Ok(()),
        (Some(SetTime::Now), Some(SetTime::Now)) if (inode.mode >> shift) & W_OK != 0 => Ok(()),
        (Some(SetTime::Now), Some(SetTime::Now)) => Err(FsError::NoPermission),
        _ => Err(FsError::NotOwner),
    }
}

/// Fails unless `uid` is root or the inode's current owner.
pub(super) fn must_own(inode: &Inode, uid: u32) -> Result<(), FsError> {
    if uid == 0 || uid == inode.uid {
        Ok(())
    } else {
        Err(FsError::NotOwner)
    }
}

/// Repeats the kernel's ownership check after the file's owner has changed.
fn check_new_owner(inode: &Inode, set: &SetAttr, uid: u32) -> Result<(), FsError> {
    let at = |time| matches!(time, Some(SetTime::At(_)));
    let needs = set.mode.is_some() || set.uid.is_some() || set.gid.is_some();
    if needs || at(set.atime) || at(set.mtime) {
        must_own(inode, uid)
    } else {
        Ok(())
    }
}
