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

//! The group of a new inode.  With the mount option `grpid` it is that of the directory.
//!
//! The group is chosen before the proposal and logged as the creator's, so apply does not depend on
//! the option.  The kernel has just looked up the new name, which has made this node current.

use super::Client;
use crate::fs::inode;
use crate::fs::op::{Op, RenameHow};
use common::fs::S_ISGID;

impl Client {
    /// Sets the group of the inode that `op` creates, if any.  Clears the set-group-ID bit of a file
    /// that inherits a group other than the caller's, unless the kernel has seen to that.  fused
    /// sends a supplementary group as the caller's where that matters.
    pub(super) fn choose_group(&self, op: &mut Op) {
        let (parent, cred, mode) = match op {
            Op::Create {
                parent, cred, mode, ..
            }
            | Op::Mknod {
                parent, cred, mode, ..
            }
            | Op::Tmpfile {
                parent, cred, mode, ..
            } => (*parent, cred, Some(mode)),
            Op::Mkdir { parent, cred, .. }
            | Op::Symlink { parent, cred, .. }
            | Op::Rename {
                parent,
                how: RenameHow::Whiteout { cred, .. },
                ..
            } => (*parent, cred, None),
            op => return debug_assert!(op.edit().created().is_none(), "no group chosen"),
        };
        let sgid_mode = mode.filter(|mode| **mode & S_ISGID != 0 && cred.uid != 0);
        if !self.conf.grpid && (self.kind.kernel_checks() || sgid_mode.is_none()) {
            return;
        }
        // If the directory is gone, apply reports that.
        let dir = inode::getattr(&self.mounts.view(), parent).ok();
        let inherits = |dir_mode| self.conf.grpid || dir_mode & S_ISGID != 0;
        let group = dir.map(|dir| {
            if inherits(dir.mode) {
                dir.gid
            } else {
                cred.gid
            }
        });
        if let Some(mode) = sgid_mode.filter(|_| group != Some(cred.gid)) {
            *mode &= !S_ISGID;
        }
        cred.gid = group.unwrap_or(cred.gid);
    }
}
