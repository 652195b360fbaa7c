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

//! The *plain mode* of an inode: the mode for a kernel that knows no ACLs, as OpenBSD's.
//!
//! In the stored mode of a file with an ACL, the group bits are the ACL's mask, and the other bits
//! do not apply to the users and groups that it names.  Taken alone, that mode would admit users
//! whom the ACL denies.  The plain mode grants no user more than the ACL does.  It is derived for
//! each reply and never stored, so apply does not depend on it.

use super::error::{OpError, OpResult};
use super::inode::Inode;
use super::setattr::check_owner;
use super::snapshot::Tree;
use super::xattr::decode_stored_acl;
use common::fs::{Attr, Cred, FsError, InodeNo, SetAttr};
use common::xattr::ACL_ACCESS;

/// Gives `inode`, which is `ino` in `tree`, its plain mode.  Returns whether it has an ACL.
fn restrict(tree: &Tree, ino: InodeNo, inode: &mut Inode) -> OpResult<bool> {
    if inode.xattrs == 0 {
        return Ok(false);
    }
    let acl = match tree.xattr(ino, ACL_ACCESS) {
        Err(OpError::Fs(FsError::NoAttr)) => return Ok(false),
        found => decode_stored_acl(found?)?,
    };
    inode.mode &= !acl.unsafe_bits(inode.uid, inode.gid);
    Ok(true)
}

/// The attributes of the inode `ino` of `tree`, with its plain mode.
pub fn getattr(tree: &Tree, ino: InodeNo) -> OpResult<Attr> {
    let mut inode = tree.inode(ino)?;
    restrict(tree, ino, &mut inode)?;
    Ok(inode.attr(ino))
}

/// Whether the inode has an ACL, and its plain mode denies `cred` the write permission that `set`
/// needs.  That concerns only a touch, which apply checks against the stored mode.
pub fn denies(tree: &Tree, ino: InodeNo, set: &SetAttr, cred: Cred) -> OpResult<bool> {
    let mut inode = tree.inode(ino)?;
    let has_acl = restrict(tree, ino, &mut inode)?;
    Ok(has_acl && check_owner(&inode, set, cred) == Err(FsError::NoPermission))
}
