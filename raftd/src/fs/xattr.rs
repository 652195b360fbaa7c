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

//! Extended attributes, including ACLs.
//!
//! An inode counts the bytes of its attribute names and values.  Up to `INLINE_MAX` bytes are free
//! of charge, like inline file data; beyond that they are charged as blocks of metadata.

use super::acl::Acl;
use super::effects::Reply;
use super::error::{OpError, OpResult};
use super::execution::Execution;
use super::inode::{self, Inode};
use super::op::PermCheck;
use super::payload::Payload;
use super::setattr::must_own;
use crate::meta::schema::XATTR;
use crate::meta::versioned::VersionedKey;
use crate::meta::{MetaError, MetaResult, View};
use common::fs::{BLOCK, Cred, FsError, INLINE_MAX, InodeNo, KillPriv, S_IFDIR, S_IFLNK, S_IFREG};
use common::xattr::{
    ACL_ACCESS, ACL_DEFAULT, ACL_SIZE_MAX, CAPABILITY, Namespace, XATTR_LIST_MAX, XATTR_SIZE_MAX,
    XATTRS_MAX, XattrMode, namespace,
};

const RWX: u32 = 0o777;

pub(super) fn xattr_key(ino: InodeNo, name: &[u8]) -> VersionedKey<Vec<u8>> {
    XATTR.named_key(ino.0, name)
}

pub fn get(v: &View<'_>, ino: InodeNo, name: &[u8]) -> OpResult<Vec<u8>> {
    inode::load(v, ino)?;
    namespace(name)?;
    let value = xattr_key(ino, name).get(v)?;
    Ok(value.ok_or(FsError::NoAttr)?.to_vec())
}

/// All attribute names, each terminated by a NUL, as listxattr(2) returns them.
pub fn list(v: &View<'_>, ino: InodeNo) -> OpResult<Vec<u8>> {
    inode::load(v, ino)?;
    let names = names(v, ino)?.into_iter();
    Ok(names.flat_map(|n| n.into_iter().chain([0])).collect())
}

fn names(v: &View<'_>, ino: InodeNo) -> MetaResult<Vec<Vec<u8>>> {
    let prefix = XATTR.key(ino.0);
    prefix
        .range(v)?
        .map(|item| {
            let name = prefix.strip_from(item?.0);
            Ok(name.ok_or(MetaError::Corrupt("key"))?.to_vec())
        })
        .collect()
}

/// The bytes that one attribute adds to `Inode::xattrs`.
fn cost(name: &[u8], value: &[u8]) -> u32 {
    (name.len() + value.len()) as u32
}

/// The blocks that are charged for this many bytes of attributes; up to `INLINE_MAX` are free.
fn blocks(bytes: u32) -> u64 {
    if bytes as usize <= INLINE_MAX {
        0
    } else {
        u64::from(bytes).div_ceil(BLOCK)
    }
}

/// The access and the default ACL that a new inode inherits, each as attribute name and value.
type InheritedAcls = [Option<(&'static [u8], Vec<u8>)>; 2];

impl Inode {
    pub fn xattr_blocks(&self) -> u64 {
        blocks(self.xattrs)
    }
}

impl Execution<'_, '_> {
    /// Applies setxattr(2).  An ACL is validated, and an access ACL also sets the mode.
    pub(super) fn set_xattr(
        &mut self,
        ino: InodeNo,
        name: &[u8],
        how: XattrMode,
        (cred, check): (Cred, &PermCheck),
        payload: &Payload,
    ) -> OpResult<Reply> {
        let mut inode = inode::load(self.tx, ino)?;
        let namespace = namespace(name)?;
        if payload.len as usize > XATTR_SIZE_MAX {
            return Err(FsError::TooLong.into());
        }
        check_kind(namespace, &inode)?;
        check_owner(namespace, &inode, check)?;
        let exists = xattr_key(ino, name).get(self.tx)?.is_some();
        match how {
            XattrMode::Create if exists => return Err(FsError::Exists.into()),
            XattrMode::Replace if !exists => return Err(FsError::NoAttr.into()),
            _ => {}
        }
        let value = payload.bytes().map_err(MetaError::Io)?;
        let value = match namespace {
            Namespace::AclAccess => apply_access_acl(&mut inode, &value, cred)?,
            Namespace::AclDefault => Some(decode_new_acl(&value)?.encode()),
            _ => Some(value.to_vec()),
        };
        self.put_xattr(ino, &mut inode, name, value)?;
        self.finish_xattr_change(ino, inode)
    }

    pub(super) fn remove_xattr(
        &mut self,
        ino: InodeNo,
        name: &[u8],
        check: &PermCheck,
    ) -> OpResult<Reply> {
        let mut inode = inode::load(self.tx, ino)?;
        let namespace = namespace(name)?;
        check_owner(namespace, &inode, check)?;
        if xattr_key(ino, name).get(self.tx)?.is_none() {
            return match namespace {
                // Removing an absent ACL succeeds, because the mode acts as a minimal ACL.
                Namespace::AclAccess | Namespace::AclDefault => Ok(Reply::Attr(inode.attr(ino))),
                _ => Err(FsError::NoAttr.into()),
            };
        }
        self.put_xattr(ino, &mut inode, name, None)?;
        self.finish_xattr_change(ino, inode)
    }

    /// Saves the inode with a new ctime, reports the change, and replies with its attributes.
    fn finish_xattr_change(&mut self, ino: InodeNo, mut inode: Inode) -> OpResult<Reply> {
        inode.ctime = self.time;
        self.put_inode(ino, &inode)?;
        self.inode_changed(ino);
        Ok(Reply::Attr(inode.attr(ino)))
    }

    /// Sets an attribute, or removes it if `value` is None.  If a limit is exceeded, fails before
    /// changing anything.  The caller saves the inode.
    fn put_xattr(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
        name: &[u8],
        value: Option<Vec<u8>>,
    ) -> OpResult<()> {
        let key = xattr_key(ino, name);
        let old = key.get(self.tx)?.map(|old| cost(name, old));
        let new = value.as_ref().map(|new| cost(name, new));
        let left = match inode.xattrs.checked_sub(old.unwrap_or(0)) {
            Some(left) => left,
            None => self.recount_other_xattrs(ino, name)?,
        };
        let total = left + new.unwrap_or(0);
        if new > old && total > XATTRS_MAX {
            return Err(FsError::NoSpace.into());
        }
        if old.is_none() && new.is_some() {
            let listed: usize = names(self.tx, ino)?.iter().map(|n| n.len() + 1).sum();
            if listed + name.len() + 1 > XATTR_LIST_MAX {
                return Err(FsError::NoSpace.into());
            }
        }
        let before = inode.xattr_blocks();
        let after = blocks(total);
        let more = after.saturating_sub(before);
        self.check_quota(inode.tree, more, 0)?;
        self.sup.check_records(more)?;
        self.sup.inline_blocks += after;
        self.sup.extra_records += after;
        self.charge(inode.tree, after as i64, 0)?;
        self.free_inline(before);
        self.free_records(before);
        self.charge(inode.tree, -(before as i64), 0)?;
        inode.xattrs = total;
        match value {
            Some(value) => self.put_versioned(ino, &key, value)?,
            None if old.is_some() => self.delete_versioned(ino, &key)?,
            None => {}
        }
        Ok(())
    }

    /// Recounts the bytes of all attributes except `but`, after `Inode::xattrs` proved wrong.
    fn recount_other_xattrs(&mut self, ino: InodeNo, but: &[u8]) -> MetaResult<u32> {
        self.miscounted = true;
        let mut bytes = 0;
        for name in names(self.tx, ino)?.iter().filter(|name| *name != but) {
            let value = xattr_key(ino, name).get(self.tx)?;
            bytes += value.map_or(0, |value| cost(name, value));
        }
        Ok(bytes)
    }

    /// Drops set-ID bits and capabilities on an unprivileged change.  The caller saves the inode.
    pub(super) fn kill_priv(
        &mut self,
        ino: InodeNo,
        inode: &mut Inode,
        how: KillPriv,
    ) -> MetaResult<()> {
        inode.kill_priv(how);
        match how {
            KillPriv::No => Ok(()),
            _ => self.drop_capability(ino, inode),
        }
    }

    /// Removes the file capabilities, which no change to a file may preserve, even one by root.
    pub(super) fn drop_capability(&mut self, ino: InodeNo, inode: &mut Inode) -> MetaResult<()> {
        if inode.xattrs == 0 || inode.is_dir() {
            return Ok(());
        }
        match self.put_xattr(ino, inode, CAPABILITY, None) {
            Err(OpError::Meta(e)) => Err(e),
            // A removal cannot exceed a limit.
            Err(OpError::Fs(_)) => Err(MetaError::Corrupt("xattr")),
            Ok(()) => Ok(()),
        }
    }

    /// Updates the inode's access ACL, if any, to match its new mode.
    pub(super) fn chmod_acl(&mut self, ino: InodeNo, inode: &Inode) -> MetaResult<()> {
        if inode.xattrs == 0 {
            return Ok(());
        }
        let key = xattr_key(ino, ACL_ACCESS);
        let Some(old) = key.get(self.tx)? else {
            return Ok(());
        };
        let mut acl = decode_stored_acl(old)?;
        acl.chmod(inode.mode);
        // The size is unchanged, so no counter needs updating.
        self.put_versioned(ino, &key, acl.encode())
    }

    /// Derives the ACLs, `mode` and `xattrs` of a new inode from the default ACL of its directory.
    /// Without a default ACL, applies the umask.
    pub(super) fn inherit(
        &self,
        parent: InodeNo,
        dir: &Inode,
        inode: &mut Inode,
        umask: u32,
    ) -> MetaResult<InheritedAcls> {
        if inode.kind() == S_IFLNK {
            return Ok([None, None]);
        }
        let default = match dir.xattrs {
            0 => None,
            _ => xattr_key(parent, ACL_DEFAULT).get(self.tx)?,
        };
        let Some(default) = default else {
            inode.mode &= !(umask & RWX);
            return Ok([None, None]);
        };
        let mut acl = decode_stored_acl(default)?;
        inode.mode = inode.mode & !RWX | acl.create(inode.mode);
        let (_, all) = acl.mode();
        let access = (!all).then(|| (ACL_ACCESS, acl.encode()));
        let default = inode.is_dir().then(|| (ACL_DEFAULT, default.to_vec()));
        let acls = [access, default];
        inode.xattrs = acls.iter().flatten().map(|(n, acl)| cost(n, acl)).sum();
        Ok(acls)
    }

    /// Stores the inherited ACLs of a new inode, which has already been charged for them.
    pub(super) fn put_inherited(&mut self, ino: InodeNo, acls: InheritedAcls) {
        for (name, acl) in acls.into_iter().flatten() {
            self.put_inherited_acl(ino, name, acl);
        }
    }

    /// Gives an existing file the access ACL and mode that it would get if it were created in
    /// `dir`. The caller saves the inode.
    pub(super) fn inherit_acl(
        &mut self,
        parent: InodeNo,
        dir: &Inode,
        ino: InodeNo,
        inode: &mut Inode,
        umask: u32,
    ) -> OpResult<()> {
        let mut new = inode.clone();
        let [access, _] = self.inherit(parent, dir, &mut new, umask)?;
        inode.mode = new.mode;
        self.put_xattr(ino, inode, ACL_ACCESS, access.map(|(_, acl)| acl))
    }

    /// Gives `inode` the access ACL of the inode `from`, if any.  The caller saves the inode.
    pub(super) fn copy_acl(
        &mut self,
        from: InodeNo,
        ino: InodeNo,
        inode: &mut Inode,
    ) -> OpResult<()> {
        let acl = xattr_key(from, ACL_ACCESS)
            .get(self.tx)?
            .map(<[u8]>::to_vec);
        self.put_xattr(ino, inode, ACL_ACCESS, acl)
    }

    /// Deletes all attributes of a deleted inode, and releases their blocks.
    pub(super) fn free_xattrs(&mut self, ino: InodeNo, inode: &Inode) -> MetaResult<()> {
        if inode.xattrs == 0 {
            return Ok(());
        }
        for name in names(self.tx, ino)? {
            self.delete_versioned(ino, &xattr_key(ino, &name))?;
        }
        self.free_inline(inode.xattr_blocks());
        self.charge(inode.tree, -(inode.xattr_blocks() as i64), 0)
    }
}

/// Repeats the kernel's check that this type of file may have attributes in this namespace.
fn check_kind(namespace: Namespace, inode: &Inode) -> Result<(), FsError> {
    match namespace {
        Namespace::User if !matches!(inode.kind(), S_IFREG | S_IFDIR) => Err(FsError::NotOwner),
        Namespace::AclAccess | Namespace::AclDefault if inode.kind() == S_IFLNK => {
            Err(FsError::Unsupported)
        }
        Namespace::AclDefault if !inode.is_dir() => Err(FsError::NoPermission),
        _ => Ok(()),
    }
}

/// Repeats the kernel's ownership check for an ACL if the owner has changed since.
fn check_owner(namespace: Namespace, inode: &Inode, check: &PermCheck) -> Result<(), FsError> {
    let is_acl = matches!(namespace, Namespace::AclAccess | Namespace::AclDefault);
    match check {
        PermCheck::Owner { uid, owner } if is_acl && *owner != inode.uid => must_own(inode, *uid),
        _ => Ok(()),
    }
}

/// Decodes and validates an ACL that a client wants to set.
fn decode_new_acl(value: &[u8]) -> Result<Acl, FsError> {
    if value.len() > ACL_SIZE_MAX {
        return Err(FsError::TooLong);
    }
    Acl::decode(value)
}

/// Decodes a stored ACL.  It was validated when it was set, so an error means corruption.
pub(super) fn decode_stored_acl(value: &[u8]) -> MetaResult<Acl> {
    Acl::decode(value).map_err(|_| MetaError::Corrupt("acl"))
}

/// Sets the inode's mode from an access ACL.  Returns the ACL to store, or None if the mode
/// expresses all of it.
///
/// As chmod(2) does, this clears set-group-ID on a file if the caller is not in its group; fused
/// passes that group in `cred` if the caller is a member.  For directories, fused clears the bit.
fn apply_access_acl(
    inode: &mut Inode,
    value: &[u8],
    cred: Cred,
) -> Result<Option<Vec<u8>>, FsError> {
    let acl = decode_new_acl(value)?;
    let (mode, all) = acl.mode();
    inode.mode = inode.mode & !RWX | mode;
    inode.drop_foreign_sgid(cred);
    Ok((!all).then(|| acl.encode()))
}
