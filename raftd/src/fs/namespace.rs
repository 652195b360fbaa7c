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

//! Operations that add or remove a directory entry.

use super::dirent;
use super::effects::Reply;
use super::error::OpResult;
use super::inode::{self, Contents, Inode, PERM, SYMLINK_MODE};
use super::op::PermCheck;
use super::txn::Txn;
use crate::meta::MetaResult;
use common::fs::{
    check_name, Attr, Cred, FsError, InodeNo, LINK_MAX, SYMLINK_MAX, S_IFDIR, S_IFMT, S_IFREG,
    S_ISGID, S_ISVTX,
};

/// File types that mknod(2) can create, besides regular files.
const S_IFIFO: u32 = 0o010000;
const S_IFCHR: u32 = 0o020000;
const S_IFBLK: u32 = 0o060000;
const S_IFSOCK: u32 = 0o140000;

/// The initial attributes and contents of an inode.
struct NewInode {
    mode: u32,
    umask: u32,
    rdev: u32,
    contents: Contents,
    cred: Cred,
}

impl Txn<'_, '_> {
    pub(super) fn create(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        excl: bool,
        cred: Cred,
    ) -> OpResult<Reply> {
        check_name(name)?;
        let dir = self.dir(parent)?;
        let new = NewInode {
            mode: S_IFREG | mode & PERM,
            umask,
            rdev: 0,
            contents: Contents::Inline(Vec::new()),
            cred,
        };
        match dirent::find(self.tx, parent, name)? {
            None => self.make_inode(parent, dir, name, new),
            Some(_) if excl => Err(FsError::Exists.into()),
            Some(entry) => self.create_found(entry.ino),
        }
    }

    /// Answers a create without O_EXCL that has found an existing file.  The file is not changed,
    /// because the caller's permission to open it has not been checked yet.
    fn create_found(&mut self, ino: InodeNo) -> OpResult<Reply> {
        let inode = inode::linked(self.tx, ino)?;
        if inode.is_dir() {
            return Err(FsError::IsDir.into());
        }
        Ok(Reply::Entry {
            attr: inode.attr(ino),
            created: false,
        })
    }

    pub(super) fn mknod(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        rdev: u32,
        cred: Cred,
    ) -> OpResult<Reply> {
        let (kind, rdev, contents) = match mode & S_IFMT {
            0 | S_IFREG => (S_IFREG, 0, Contents::Inline(Vec::new())),
            kind @ (S_IFCHR | S_IFBLK) => (kind, rdev, Contents::Special),
            kind @ (S_IFIFO | S_IFSOCK) => (kind, 0, Contents::Special),
            _ => return Err(FsError::Invalid.into()),
        };
        let dir = self.check_vacant(parent, name)?;
        let new = NewInode {
            mode: kind | mode & PERM,
            umask,
            rdev,
            contents,
            cred,
        };
        self.make_inode(parent, dir, name, new)
    }

    pub(super) fn mkdir(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        cred: Cred,
    ) -> OpResult<Reply> {
        let dir = self.check_vacant(parent, name)?;
        if dir.nlink >= LINK_MAX {
            return Err(FsError::TooManyLinks.into());
        }
        let new = NewInode {
            mode: S_IFDIR | mode & PERM,
            umask,
            rdev: 0,
            contents: directory(parent),
            cred,
        };
        self.make_inode(parent, dir, name, new)
    }

    pub(super) fn symlink(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        target: &[u8],
        cred: Cred,
    ) -> OpResult<Reply> {
        if target.len() > SYMLINK_MAX {
            return Err(FsError::NameTooLong.into());
        }
        if target.is_empty() || target.contains(&0) {
            return Err(FsError::Invalid.into());
        }
        let dir = self.check_vacant(parent, name)?;
        let new = NewInode {
            mode: SYMLINK_MODE,
            umask: 0,
            rdev: 0,
            contents: Contents::Symlink(target.to_vec()),
            cred,
        };
        self.make_inode(parent, dir, name, new)
    }

    /// Checks that `name` is valid and unused in `parent`, and returns that directory.
    fn check_vacant(&self, parent: InodeNo, name: &[u8]) -> OpResult<Inode> {
        check_name(name)?;
        let dir = self.dir(parent)?;
        if dirent::find(self.tx, parent, name)?.is_some() {
            return Err(FsError::Exists.into());
        }
        Ok(dir)
    }

    /// Creates an inode, and links it into `dir` under a name that the caller has found unused.  It
    /// inherits the directory's default ACL, quota (`tree`) and, with set-group-ID, group.
    fn make_inode(
        &mut self,
        parent: InodeNo,
        mut dir: Inode,
        name: &[u8],
        mut new: NewInode,
    ) -> OpResult<Reply> {
        let acls = self.inherit(parent, &dir, &mut new.mode, new.umask)?;
        let tree = self.tree_of(&dir)?;
        self.check_quota(tree, acls.blocks(), 1)?;
        let is_dir = new.mode & S_IFMT == S_IFDIR;
        let inherits = dir.mode & S_ISGID != 0;
        let inode = Inode {
            mode: new.mode | if is_dir && inherits { S_ISGID } else { 0 },
            nlink: if is_dir { 2 } else { 1 },
            uid: new.cred.uid,
            gid: if inherits { dir.gid } else { new.cred.gid },
            rdev: new.rdev,
            atime: self.time,
            mtime: self.time,
            ctime: self.time,
            data_version: 0,
            contents: new.contents,
            xattrs: acls.bytes(),
            tree,
        };
        self.sup.check_records(1 + inode.extra_records())?;
        let ino = self.allocate_ino()?;
        debug_assert!(
            !matches!(inode::get(self.tx, ino), Ok(Some(_))),
            "inode number reused"
        );
        self.sup.used_inodes += 1;
        self.sup.extra_records += inode.extra_records();
        self.sup.inline_blocks += acls.blocks();
        self.charge(tree, acls.blocks() as i64, 1)?;
        self.put_inherited(ino, &acls);
        inode::put(self.tx, ino, &inode)?;
        dirent::insert(self.tx, parent, &mut dir, name, ino, inode.mode)?;
        if is_dir {
            dir.nlink += 1;
        }
        self.put_dir(parent, &mut dir, name, None)?;
        Ok(created(inode.attr(ino)))
    }

    /// Saves a directory whose entry `name` has changed.  `lost` is the inode that the entry
    /// referred to before.
    fn put_dir(
        &mut self,
        ino: InodeNo,
        dir: &mut Inode,
        name: &[u8],
        lost: Option<InodeNo>,
    ) -> MetaResult<()> {
        dir.touch(self.time);
        inode::put(self.tx, ino, dir)?;
        self.inode_changed(ino, None);
        self.entry_changed(ino, name, lost);
        Ok(())
    }

    /// Creates a hard link.  Fails for a directory (EPERM), an unlinked file, or across quota
    /// trees.
    pub(super) fn link(&mut self, ino: InodeNo, parent: InodeNo, name: &[u8]) -> OpResult<Reply> {
        let mut inode = inode::load(self.tx, ino)?;
        if inode.is_dir() {
            return Err(FsError::NotOwner.into());
        }
        let mut dir = self.check_vacant(parent, name)?;
        if inode.nlink == 0 {
            return Err(FsError::NotFound.into());
        }
        if inode.nlink >= LINK_MAX {
            return Err(FsError::TooManyLinks.into());
        }
        if self.tree_of(&inode)? != self.tree_of(&dir)? {
            return Err(FsError::CrossTree.into());
        }
        self.sup.check_records(1)?;
        self.sup.extra_records += 1;
        inode.nlink += 1;
        inode.ctime = self.time;
        inode::put(self.tx, ino, &inode)?;
        self.inode_changed(ino, None);
        dirent::insert(self.tx, parent, &mut dir, name, ino, inode.mode)?;
        self.put_dir(parent, &mut dir, name, None)?;
        Ok(created(inode.attr(ino)))
    }

    pub(super) fn unlink(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        check: &PermCheck,
    ) -> OpResult<Reply> {
        let (mut dir, entry, inode) = self.find_removable(parent, name, check)?;
        if inode.is_dir() {
            return Err(FsError::IsDir.into());
        }
        dirent::remove(self.tx, parent, &mut dir, name, &entry)?;
        self.put_dir(parent, &mut dir, name, Some(entry.ino))?;
        self.drop_link(entry.ino, inode)?;
        Ok(Reply::Done)
    }

    pub(super) fn rmdir(
        &mut self,
        parent: InodeNo,
        name: &[u8],
        check: &PermCheck,
    ) -> OpResult<Reply> {
        let (mut dir, entry, inode) = self.find_removable(parent, name, check)?;
        check_empty(&inode)?;
        dirent::remove(self.tx, parent, &mut dir, name, &entry)?;
        drop_subdir_link(&mut dir);
        self.put_dir(parent, &mut dir, name, Some(entry.ino))?;
        self.drop_link(entry.ino, inode)?;
        Ok(Reply::Done)
    }

    /// Looks up a name that is to be removed, and checks the sticky bit.  Returns the directory,
    /// the entry and its inode.
    fn find_removable(
        &self,
        parent: InodeNo,
        name: &[u8],
        check: &PermCheck,
    ) -> OpResult<(Inode, dirent::NameRecord, Inode)> {
        check_name(name)?;
        let dir = self.dir(parent)?;
        let entry = dirent::find(self.tx, parent, name)?.ok_or(FsError::NotFound)?;
        let inode = inode::linked(self.tx, entry.ino)?;
        check_sticky(check, &dir, &inode)?;
        Ok((dir, entry, inode))
    }

    /// Decrements the link count after a name was removed, and releases the metadata space of that
    /// name.  At zero the inode becomes an orphan, which is kept while a node may have it open.
    pub(super) fn drop_link(&mut self, ino: InodeNo, mut inode: Inode) -> MetaResult<()> {
        let extra = inode.extra_records();
        inode.nlink = match inode.is_dir() {
            true => 0,
            false => inode.nlink.saturating_sub(1),
        };
        self.free_records(extra - inode.extra_records());
        inode.ctime = self.time;
        self.inode_changed(ino, None);
        if inode.nlink == 0 {
            return self.orphan(ino, &inode);
        }
        inode::put(self.tx, ino, &inode)
    }
}

/// The contents of a new, empty directory in `parent`.
pub(super) fn directory(parent: InodeNo) -> Contents {
    Contents::Directory {
        parent,
        cookie: dirent::FIRST_COOKIE,
        entries: 0,
    }
}

/// Drops the link that the `..` of a former subdirectory had to `dir`.
pub(super) fn drop_subdir_link(dir: &mut Inode) {
    dir.nlink = dir.nlink.saturating_sub(1);
}

fn created(attr: Attr) -> Reply {
    Reply::Entry {
        attr,
        created: true,
    }
}

pub(super) fn check_empty(inode: &Inode) -> Result<(), FsError> {
    match inode.contents {
        Contents::Directory { entries: 0, .. } => Ok(()),
        Contents::Directory { .. } => Err(FsError::NotEmpty),
        _ => Err(FsError::NotDir),
    }
}

/// In a sticky directory, only root and the owners of the file or the directory may remove a name.
pub(super) fn check_sticky(check: &PermCheck, dir: &Inode, inode: &Inode) -> Result<(), FsError> {
    match check {
        PermCheck::Apply(cred)
            if dir.mode & S_ISVTX != 0
                && cred.uid != 0
                && cred.uid != inode.uid
                && cred.uid != dir.uid =>
        {
            Err(FsError::NotOwner)
        }
        _ => Ok(()),
    }
}
