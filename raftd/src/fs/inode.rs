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

//! Inode records.  A record is an `Inode`, followed by its `Birth` if it has one, and by its
//! generation unless that is 0.  If it has an `other_file`, `OTHER_FILE` and that number
//! come first.

use super::error::OpResult;
use crate::meta::schema::INODE;
use crate::meta::versioned::{RawAccess, VersionedKey};
use crate::meta::{MetaError, MetaResult, View, WriteView, decode, number};
use common::fs::{
    Attr, BLOCK, Cookie, Cred, FsError, INLINE_MAX, InodeNo, KillPriv, S_IFDIR, S_IFLNK, S_IFMT,
    S_ISGID, S_ISUID, Time, TreeNo, as_bytes,
};
use serde::{Deserialize, Serialize};

/// The cluster version from which new inodes have a `Birth`.
pub const BIRTH_SINCE: u16 = 16;

/// No other record begins like this, because it would be a mode of more than 21 bits.
const OTHER_FILE: [u8; 3] = [0xff; 3];

pub(super) fn inode_key(ino: InodeNo) -> VersionedKey<[u8; 9]> {
    INODE.key(ino.0)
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
    /// The quota tree that the inode is charged to.
    pub tree: TreeNo,
    /// None for an inode that was created before cluster version `BIRTH_SINCE`.
    #[serde(skip)]
    pub birth: Option<Birth>,
    /// See `identity`.
    #[serde(skip)]
    pub generation: u32,
    /// The number of its backing file, if that is not its own; see `file`.
    #[serde(skip)]
    pub other_file: Option<InodeNo>,
}

/// When and how an inode was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Birth {
    pub time: Time,
    /// It was created with O_TMPFILE and has had no name yet, so it may be given one.
    pub is_linkable: bool,
}

/// The part of an inode that depends on its type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contents {
    /// All bytes of a small file.
    Inline(#[serde(with = "as_bytes")] Vec<u8>),
    /// A file whose data is in a backing file: its size in bytes, and its allocated blocks.
    Backing { size: u64, blocks: u64 },
    /// The target of a symbolic link.
    Symlink(#[serde(with = "as_bytes")] Vec<u8>),
    Directory {
        parent: InodeNo,
        /// The cookie of the next entry to be created.
        cookie: Cookie,
        entries: u64,
    },
    /// Device, pipe or socket.
    Special,
}

impl Inode {
    /// An inode with one name, owned by `cred` and created at `time`.
    pub(super) fn new(mode: u32, contents: Contents, cred: Cred, time: Time) -> Inode {
        Inode {
            mode,
            nlink: if mode & S_IFMT == S_IFDIR { 2 } else { 1 },
            uid: cred.uid,
            gid: cred.gid,
            rdev: 0,
            atime: time,
            mtime: time,
            ctime: time,
            data_version: 0,
            contents,
            xattrs: 0,
            tree: TreeNo::NONE,
            birth: None,
            generation: 0,
            other_file: None,
        }
    }

    /// Decodes an inode record.
    pub fn decode(value: &[u8]) -> MetaResult<Inode> {
        let (other_file, value) = match value.strip_prefix(&OTHER_FILE) {
            Some(rest) => {
                postcard::take_from_bytes(rest).map_err(|_| MetaError::Corrupt("inode"))?
            }
            None => (None, value),
        };
        let decoded = postcard::take_from_bytes::<Inode>(value);
        let (mut inode, rest) = decoded.map_err(|_| MetaError::Corrupt("inode"))?;
        inode.other_file = other_file;
        if !rest.is_empty() {
            let decoded = postcard::take_from_bytes(rest);
            let (birth, rest) = decoded.map_err(|_| MetaError::Corrupt("inode"))?;
            inode.birth = Some(birth);
            if !rest.is_empty() {
                inode.generation = decode(rest, "inode")?;
            }
        }
        Ok(inode)
    }

    /// An inode that only holds data for snapshots.
    pub(super) fn hidden(size: u64, blocks: u64, data_version: u64) -> Inode {
        let contents = Contents::Backing { size, blocks };
        Inode {
            nlink: 0,
            data_version,
            ..Inode::new(0, contents, Cred::default(), Time::default())
        }
    }

    /// Whether the inode only holds data for snapshots, and is no file that a client can see.
    pub fn is_hidden(&self) -> bool {
        self.mode == 0
    }

    /// The number of the backing file that this inode, whose number is `ino`, has or would get.
    pub fn file(&self, ino: InodeNo) -> InodeNo {
        self.other_file.unwrap_or(ino)
    }

    /// Like `file`, but None if it has no backing file.
    pub fn backing(&self, ino: InodeNo) -> Option<InodeNo> {
        matches!(self.contents, Contents::Backing { .. }).then(|| self.file(ino))
    }

    /// The file type: the S_IFMT bits of the mode.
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

    /// The blocks that count for quotas and in stat(2).
    pub fn blocks(&self) -> u64 {
        self.contents_blocks() + self.xattr_blocks()
    }

    /// The blocks of file data.  Inline data counts as one, so that spilling it changes no quota.
    pub fn contents_blocks(&self) -> u64 {
        match &self.contents {
            Contents::Inline(bytes) => u64::from(!bytes.is_empty()),
            Contents::Backing { blocks, .. } => *blocks,
            _ => 0,
        }
    }

    /// The metadata space that the inode takes beyond its own record, in units of about one block:
    /// for additional hard links, a long symbolic link target and large extended attributes.
    pub fn extra_records(&self) -> u64 {
        let extra_links = u64::from(self.nlink.saturating_sub(1));
        let names = match &self.contents {
            Contents::Directory { .. } => 0,
            Contents::Symlink(target) if target.len() > INLINE_MAX => extra_links + 2,
            _ => extra_links,
        };
        names + self.xattr_blocks()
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
            generation: self.generation,
        }
    }

    /// Records a change to the data of a file or the entries of a directory.
    pub(super) fn touch(&mut self, time: Time) {
        self.mtime = time;
        self.ctime = time;
        self.data_version += 1;
    }

    /// Clears the set-ID bits as the kernel does when an unprivileged user changes a file.
    pub(super) fn kill_priv(&mut self, how: KillPriv) {
        if self.is_dir() || how == KillPriv::No {
            return;
        }
        self.mode &= !S_ISUID;
        if self.mode & 0o010 != 0 || how == KillPriv::NotInGroup {
            self.mode &= !S_ISGID;
        }
    }

    /// Clears set-group-ID on a file if `cred` is neither root nor in the file's group.
    pub(super) fn drop_foreign_sgid(&mut self, cred: Cred) {
        if cred.uid != 0 && cred.gid != self.gid && !self.is_dir() {
            self.mode &= !S_ISGID;
        }
    }
}

pub fn get(v: &View<'_>, ino: InodeNo) -> MetaResult<Option<Inode>> {
    inode_key(ino).get(v)?.map(Inode::decode).transpose()
}

/// Returns up to `limit` inodes in order of their numbers, starting at `from`.
pub fn list(v: &View<'_>, from: InodeNo, limit: usize) -> MetaResult<Vec<(InodeNo, Inode)>> {
    let records = INODE.prefix().range_from(v, &inode_key(from))?;
    let inodes = records.map(|record| {
        let (key, value) = record?;
        Ok((InodeNo(number(key, 1)?), Inode::decode(value)?))
    });
    inodes.take(limit).collect()
}

/// Loads an inode that a client refers to by number; `Stale` if it no longer exists.
pub fn load(v: &View<'_>, ino: InodeNo) -> OpResult<Inode> {
    let inode = get(v, ino)?.filter(|inode| !inode.is_hidden());
    Ok(inode.ok_or(FsError::Stale)?)
}

/// Loads an inode that a directory entry refers to, so that its absence is corruption.
pub(super) fn linked(v: &View<'_>, ino: InodeNo) -> MetaResult<Inode> {
    get(v, ino)?.ok_or(MetaError::Corrupt("dirent"))
}

/// Stores an inode without first saving its old value for snapshots.  An operation must call
/// `Execution::put_inode` instead, which does save it.
pub(super) fn put(
    tx: &mut WriteView<'_>,
    ino: InodeNo,
    inode: &Inode,
    access: impl RawAccess,
) -> MetaResult<()> {
    let key = inode_key(ino);
    match inode.other_file {
        None => put_after(tx, key.bytes(access), (), inode),
        file => put_after(tx, key.bytes(access), (OTHER_FILE, file), inode),
    }
}

/// Stores an inode record that begins with `prefix`.  Birth and generation follow the inode only if
/// it has them, so that other records keep their older encoding.
fn put_after(
    tx: &mut WriteView<'_>,
    key: &[u8],
    prefix: impl Serialize,
    inode: &Inode,
) -> MetaResult<()> {
    match (&inode.birth, inode.generation) {
        (None, _) => tx.save(key, &(prefix, inode), "inode"),
        (Some(birth), 0) => tx.save(key, &(prefix, inode, birth), "inode"),
        (Some(birth), generation) => tx.save(key, &(prefix, inode, birth, generation), "inode"),
    }
}

/// Deletes an inode record without first saving its old value for snapshots.
pub(super) fn delete(
    tx: &mut WriteView<'_>,
    ino: InodeNo,
    access: impl RawAccess,
) -> MetaResult<()> {
    tx.delete(inode_key(ino).bytes(access))
}

pub fn getattr(v: &View<'_>, ino: InodeNo) -> OpResult<Attr> {
    Ok(load(v, ino)?.attr(ino))
}

pub fn birth_time(v: &View<'_>, ino: InodeNo) -> OpResult<Option<Time>> {
    Ok(load(v, ino)?.birth.map(|birth| birth.time))
}

pub fn readlink(v: &View<'_>, ino: InodeNo) -> OpResult<Vec<u8>> {
    match load(v, ino)?.contents {
        Contents::Symlink(target) => Ok(target),
        _ => Err(FsError::Invalid.into()),
    }
}

pub fn contents(v: &View<'_>, ino: InodeNo) -> OpResult<Contents> {
    Ok(load(v, ino)?.contents)
}

/// The file type bits of a mode, as directory entries store them.
pub(super) fn kind_byte(mode: u32) -> u8 {
    ((mode & S_IFMT) >> 12) as u8
}

/// Converts the file type of a directory entry back to the S_IFMT bits of a mode.
pub(super) fn kind_bits(byte: u8) -> u32 {
    u32::from(byte) << 12
}

/// The permission bits of a mode, with set-user-ID, set-group-ID and sticky.
pub(super) const PERM: u32 = 0o7777;
pub(super) const SYMLINK_MODE: u32 = S_IFLNK | 0o777;
