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

//! ACLs on OpenBSD, whose kernel checks only the mode.  Its mounts get the plain mode of each inode
//! (fs/plain_mode.rs), so fused never caches or passes on another one.

use super::{Client, FsResult};
use crate::fs::op::{Op, PermCheck};
use crate::fs::plain_mode;
use crate::fs::snapshot::Tree;
use crate::store::fs_error;
use common::fs::{Attr, FsError};

impl Client {
    /// Gives `attr` its plain mode if this client needs that.  `read` gets the current attributes
    /// with that mode.  Their owner and group are taken too, since `attr` may be older than the ACL.
    pub(super) fn restrict_mode(&self, attr: &mut Attr, read: impl FnOnce() -> Option<Attr>) {
        if !attr.xattrs || self.kind.knows_acls() {
            return;
        }
        match read() {
            Some(plain) => {
                attr.mode = plain.mode;
                attr.uid = plain.uid;
                attr.gid = plain.gid;
            }
            // The inode is gone or damaged, so its ACL may have denied anyone but the owner.
            None => attr.mode &= !0o077,
        }
    }

    /// Refuses `op` if apply would permit it by bits that the plain mode lacks.
    pub(super) fn check_plain_mode(&self, op: &Op) -> FsResult<()> {
        let Op::Setattr {
            ino,
            set,
            check: PermCheck::Apply(cred),
        } = op
        else {
            return Ok(());
        };
        let denies = plain_mode::denies(&Tree::live(&self.mounts.view()), *ino, set, *cred);
        match denies.map_err(fs_error) {
            Ok(true) => Err(FsError::NoPermission),
            // If the inode is gone, apply reports that.
            Ok(false) | Err(FsError::Stale) => Ok(()),
            Err(e) => Err(e),
        }
    }
}
