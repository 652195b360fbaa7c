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

//! Inodes: their records, and the keys of the whole file system in the
//! metadata store.  Runs in raftd, pure; the read side serves fused, the
//! write side is for apply alone.
//!
//! Integers in keys are big-endian, so that keys sort like what they mean.
//! Values are postcard but for the bitmap; fields are only ever appended
//! together with a new format version.
//!
//! ```text
//! key                       value
//! s                         Super: counters, room, floor      (space.rs)
//! i ino:8                   Inode
//! d parent:8 name           Entry {ino, kind, cookie}         (dirent.rs)
//! c parent:8 cookie:8       Listed {ino, kind, name}          (dirent.rs)
//! e ino:8 extent:8          32 bytes, bit n of word n/64 (big-endian words)
//!                           is 4 KiB block n of 1 MiB extent; never zero
//! o ino:8                   sessions that may hold an orphan  (orphan.rs)
//! g                         InodeNo: holders that are gone are not in those
//!                           before it
//! t session:8               Session                           (dedup.rs)
//! r session:8 seq:8         Outcome                           (dedup.rs)
//! y session:8               NodeId: it seems to be dead         (away.rs)
//! k node:8                  Capacity                          (space.rs)
//! u node:8                  1: others have filled its disk    (space.rs)
//! O                         Limits of overwrites          (overwrite.rs)
//! m                         1: counters are wrong             (recount.rs)
//! j store:8                 Lost: that directory is           (replace.rs)
//! p node:8                  Member                            (member.rs)
//! h hash:32                 Token: lets a node join           (member.rs)
//! b                         level: the version that all know  (member.rs)
//! H                         who holds the whole, and since    (hold.rs)
//! P                         each Hold of a part               (hold.rs)
//! V                         each revoked Hold            (hold/revoked.rs)
//! N session:8               numbers for inodes that it makes  (hold.rs)
//! R entry:8                 Recovery: a node went on alone    (member.rs)
//! x ino:8 name              value of an extended attribute    (xattr.rs)
//! q tree:8                  Quota                             (quota.rs)
//! a tree:8 dir:8            Cookie: adopted up to there       (quota.rs)
//! l ino:8                   Locks: held, waiting              (lock.rs)
//! w session:8 mount:8 ino:8 1: somebody of the mount is in Locks
//! v session:8 mount:8 owner:8 ticket:8
//!                           ino:8, where the owner waits
//! f session:8 ino:8         1: lost a lock there, may not write
//! n                         how many locks there are
//! z                         1: Trim entries free what is long    (trim.rs)
//! z ino:8                   1: extents are left beyond its end, or it is gone
//! ```

use super::error::OpError;
use crate::meta::schema::{key, INODE};
use crate::meta::{decode, number, MetaError, View, WriteView};
use common::fs::{
    as_bytes, Attr, Cookie, FsError, InodeNo, KillPriv, Time, TreeNo, BLOCK, INLINE_MAX, S_IFDIR,
    S_IFLNK, S_IFMT, S_IFREG, S_ISGID, S_ISUID,
};
use serde::{Deserialize, Serialize};

/// Where the inode is stored.
pub fn inode_key(ino: InodeNo) -> [u8; 9] {
    key(INODE, ino.0)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inode {
    /// Type and permissions.
    pub mode: u32,
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    pub rdev: u32,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    pub data_version: u64,
    pub contents: Contents,
    /// Bytes of the names and values of all extended attributes.
    pub xattrs: u32,
    /// Whose quota it is charged to.
    pub tree: TreeNo,
}

/// What the inode is beside its attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contents {
    /// All bytes of a small file.
    Inline(#[serde(with = "as_bytes")] Vec<u8>),
    /// A file whose bytes are in its backing file; blocks of BLOCK bytes.
    Backing { size: u64, blocks: u64 },
    /// The target.
    Symlink(#[serde(with = "as_bytes")] Vec<u8>),
    Directory {
        parent: InodeNo,
        /// For the next entry.
        cookie: Cookie,
        entries: u64,
    },
    /// Device, pipe or socket.
    Special,
}

impl Inode {
    pub fn kind(&self) -> u32 {
        self.mode & S_IFMT
    }

    pub fn is_dir(&self) -> bool {
        self.kind() == S_IFDIR
    }

    pub fn size(&self) -> u64 {
        match &self.contents {
            Contents::Inline(bytes) | Contents::Symlink(bytes) => bytes.len() as u64,
            Contents::Backing { size, .. } => *size,
            Contents::Directory { .. } => BLOCK,
            Contents::Special => 0,
        }
    }

    /// What it is charged for in blocks.
    pub fn blocks(&self) -> u64 {
        self.contents_blocks() + self.xattr_blocks()
    }

    /// A small file has one, as if it were not inline, and keeps it when it
    /// moves out.
    pub fn contents_blocks(&self) -> u64 {
        match &self.contents {
            Contents::Inline(bytes) => u64::from(!bytes.is_empty()),
            Contents::Backing { blocks, .. } => *blocks,
            _ => 0,
        }
    }

    /// What it takes of the metadata beyond what each inode may: further
    /// names, a target that is longer than a small file, and many attributes.
    pub fn extra_records(&self) -> u64 {
        let names = match &self.contents {
            Contents::Directory { .. } => 0,
            Contents::Symlink(target) if target.len() > INLINE_MAX => self.extra_links() + 2,
            _ => self.extra_links(),
        };
        names + self.xattr_blocks()
    }

    fn extra_links(&self) -> u64 {
        u64::from(self.nlink.saturating_sub(1))
    }

    pub fn attr(&self, ino: InodeNo) -> Attr {
        Attr {
            ino,
            size: self.size(),
            blocks: self.blocks() * (BLOCK / 512),
            mode: self.mode,
            nlink: self.nlink,
            uid: self.uid,
            gid: self.gid,
            rdev: self.rdev,
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            data_version: self.data_version,
            xattrs: self.xattrs > 0,
        }
    }

    /// The contents of a file or the entries of a directory have changed.
    pub(super) fn touch(&mut self, time: Time) {
        self.mtime = time;
        self.ctime = time;
        self.data_version += 1;
    }

    /// What the kernel does to a program that the unprivileged may change.
    pub(super) fn kill_priv(&mut self, how: KillPriv) {
        if self.is_dir() || how == KillPriv::No {
            return;
        }
        self.mode &= !S_ISUID;
        if self.mode & 0o010 != 0 || how == KillPriv::NotInGroup {
            self.mode &= !S_ISGID;
        }
    }
}

/// The record, or None if there is no such inode.
pub fn get(v: &View<'_>, ino: InodeNo) -> Result<Option<Inode>, MetaError> {
    v.load(&inode_key(ino), "inode")
}

/// Inodes from that one on, in order, so many at most.
pub fn list(v: &View<'_>, from: InodeNo, most: usize) -> Result<Vec<(InodeNo, Inode)>, MetaError> {
    let inodes = v.range(&inode_key(from), &[INODE])?.take(most);
    let inode = |item: Result<(&[u8], &[u8]), MetaError>| {
        let (key, value) = item?;
        Ok((InodeNo(number(key, 1)?), decode(value, "inode")?))
    };
    inodes.map(inode).collect()
}

/// The record of an inode that a caller names by number.
pub fn load(v: &View<'_>, ino: InodeNo) -> Result<Inode, OpError> {
    Ok(get(v, ino)?.ok_or(FsError::Stale)?)
}

/// The record of an inode that has a name.
pub(super) fn linked(v: &View<'_>, ino: InodeNo) -> Result<Inode, MetaError> {
    get(v, ino)?.ok_or(MetaError::Corrupt("dirent"))
}

pub(super) fn put(tx: &mut WriteView<'_>, ino: InodeNo, inode: &Inode) -> Result<(), MetaError> {
    tx.save(&inode_key(ino), inode, "inode")
}

pub(super) fn delete(tx: &mut WriteView<'_>, ino: InodeNo) -> Result<(), MetaError> {
    tx.delete(&inode_key(ino))
}

pub fn getattr(v: &View<'_>, ino: InodeNo) -> Result<Attr, OpError> {
    Ok(load(v, ino)?.attr(ino))
}

pub fn readlink(v: &View<'_>, ino: InodeNo) -> Result<Vec<u8>, OpError> {
    match load(v, ino)?.contents {
        Contents::Symlink(target) => Ok(target),
        _ => Err(FsError::Invalid.into()),
    }
}

/// The bytes, or where they are.
pub fn contents(v: &View<'_>, ino: InodeNo) -> Result<Contents, OpError> {
    Ok(load(v, ino)?.contents)
}

/// The kind bits of a mode fit a byte.
pub(super) fn kind_byte(mode: u32) -> u8 {
    ((mode & S_IFMT) >> 12) as u8
}

pub(super) fn kind_bits(byte: u8) -> u32 {
    u32::from(byte) << 12
}

pub(super) fn is_regular(mode: u32) -> bool {
    mode & S_IFMT == S_IFREG
}

/// The permission bits of a mode, with set-user-ID, set-group-ID and sticky.
pub(super) const PERM: u32 = 0o7777;
pub(super) const SYMLINK_MODE: u32 = S_IFLNK | 0o777;
