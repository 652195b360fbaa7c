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

//! The IDs, attributes, errors and limits of the file system, which all processes share.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A new type over an integer, with Display, ordering and serde.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident($int:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub $int);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}
pub(crate) use id;

id!(
    /// A member of the cluster.  Never reused.
    NodeId(u64)
);
id!(
    /// An inode number.  Never reused; the root is 1, as in FUSE.
    InodeNo(u64)
);
id!(
    /// One incarnation of a node's raftd: the index of the log entry that opened the session.
    SessionId(u64)
);
id!(
    /// A file handle within one fused.
    Fh(u64)
);
id!(
    /// A request from one fused to raftd.
    ReqId(u64)
);
id!(
    /// A directory tree with a quota: the index of the log entry that created it.  Never reused.
    TreeNo(u64)
);
id!(
    /// Position of an entry in its directory, stable while the entry lives.
    Cookie(u64)
);

impl InodeNo {
    pub const ROOT: InodeNo = InodeNo(1);
}

impl TreeNo {
    /// Outside every such tree: counted only towards the entire file system.
    pub const NONE: TreeNo = TreeNo(0);
}

/// Longest name of a directory entry, in bytes.
pub const NAME_MAX: usize = 255;
/// Longest target of a symbolic link, in bytes.
pub const SYMLINK_MAX: usize = 4095;
/// Most links to one inode.
pub const LINK_MAX: u32 = 65000;
/// The largest file size.  Every supported local file system can hold it (ext4 ends at 16 TiB), so
/// no node fails to apply a committed write.
pub const FILE_MAX: u64 = 1 << 43;
/// The most bytes that one fallocate may reserve, since every node applies it in one step.
pub const RESERVE_MAX: u64 = 64 << 30;
/// Most bytes in one WRITE or READ.
pub const IO_MAX: usize = 1 << 20;
/// File data up to this size is stored in the inode record, not in a backing file.
pub const INLINE_MAX: usize = 1536;
/// Unit of accounting and of checksums, in bytes.
pub const BLOCK: u64 = 4096;

/// File types, as in the S_IFMT bits of a mode.
pub const S_IFMT: u32 = 0o170000;
pub const S_IFREG: u32 = 0o100000;
pub const S_IFDIR: u32 = 0o040000;
pub const S_IFLNK: u32 = 0o120000;
pub const S_ISUID: u32 = 0o4000;
pub const S_ISGID: u32 = 0o2000;
pub const S_ISVTX: u32 = 0o1000;

/// Seconds and nanoseconds since the epoch, UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time {
    pub sec: i64,
    pub nsec: u32,
}

/// The attributes of an inode, as for stat(2).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attr {
    pub ino: InodeNo,
    pub size: u64,
    /// Blocks of 512 bytes.
    pub blocks: u64,
    /// Type and permissions.
    pub mode: u32,
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    pub rdev: u32,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    /// Changes with every change of the file data, so equal versions mean equal data.
    pub data_version: u64,
    /// Whether the inode has extended attributes.
    pub xattrs: bool,
    /// Differs from that of any inode with this number in another cluster, or before a recovery.
    pub generation: u32,
}

impl Attr {
    pub fn is_dir(&self) -> bool {
        self.mode & S_IFMT == S_IFDIR
    }

    pub fn is_symlink(&self) -> bool {
        self.mode & S_IFMT == S_IFLNK
    }

    pub fn is_file(&self) -> bool {
        self.mode & S_IFMT == S_IFREG
    }
}

/// The directory that a subtree mount shows, by its global inode number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountRoot {
    pub ino: InodeNo,
    pub generation: u32,
}

impl MountRoot {
    /// None unless `attr` is a directory that has not been removed.
    pub fn of(attr: &Attr) -> Option<MountRoot> {
        let ino = attr.ino;
        let generation = attr.generation;
        (attr.is_dir() && attr.nlink > 0).then_some(MountRoot { ino, generation })
    }
}

/// The age at which the access time is updated even if the inode has not changed.
const ATIME_SECONDS: i64 = 86400;

/// The Unix time from which a read must update the access time.  As with relatime, that is at once
/// (`i64::MIN`) if the inode has changed since the last access, else a day after it.
pub fn atime_due(attr: &Attr) -> i64 {
    if attr.atime <= attr.mtime || attr.atime <= attr.ctime {
        i64::MIN
    } else {
        attr.atime.sec.saturating_add(ATIME_SECONDS)
    }
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dirent {
    pub ino: InodeNo,
    /// The position at which to continue after this entry.
    pub next: Cookie,
    /// S_IFMT bits.
    pub kind: u32,
    #[serde(with = "as_bytes")]
    pub name: Vec<u8>,
    /// Present for readdirplus.  Boxed, because most entries of a long listing have none.
    pub attr: Option<Box<Attr>>,
}

/// The capacity and free space, as for statfs(2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statfs {
    pub bytes: u64,
    pub bytes_free: u64,
    pub inodes: u64,
    pub inodes_free: u64,
    /// What is free for users other than root.
    pub bytes_available: u64,
    pub inodes_available: u64,
}

/// The free space and inodes that only root may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinFree {
    pub bytes: u64,
    pub inodes: u64,
}

/// The file system user and group ID of the calling process, as the kernel reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cred {
    pub uid: u32,
    pub gid: u32,
}

/// The new value of a timestamp in `SetAttr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetTime {
    /// The leader's clock when the operation is proposed.
    Now,
    At(Time),
}

/// The privileges that a modification removes from a file.  Older logs have a boolean here, which
/// decodes as the first or second variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum KillPriv {
    #[default]
    No,
    /// Capabilities, the set-user-id bit and, of group executables, the set-group-id bit.
    Program,
    /// As Program, but the set-group-id bit always, because the caller is not in the file's group.
    NotInGroup,
}

/// The attributes to change; None leaves one as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAttr {
    /// Permission bits only.
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<SetTime>,
    pub mtime: Option<SetTime>,
    pub kill_priv: KillPriv,
}

impl SetAttr {
    /// Applies the change to `attr`, to predict the result before it is committed.  This omits
    /// times set to "now", which come from the leader's clock, and mode bits that a chown clears.
    pub fn preview(&self, attr: &mut Attr) {
        let mode = self.mode.unwrap_or(attr.mode);
        attr.mode = (attr.mode & S_IFMT) | (mode & !S_IFMT);
        attr.uid = self.uid.unwrap_or(attr.uid);
        attr.gid = self.gid.unwrap_or(attr.gid);
        attr.size = self.size.unwrap_or(attr.size);
        let time = |set: Option<SetTime>, now: Time| match set {
            Some(SetTime::At(time)) => time,
            Some(SetTime::Now) | None => now,
        };
        attr.atime = time(self.atime, attr.atime);
        attr.mtime = time(self.mtime, attr.mtime);
    }
}

/// The arguments of fallocate(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fallocate {
    pub how: FallocateMode,
    pub offset: u64,
    pub len: u64,
    /// The file size stays the same, even if the range extends beyond it.
    pub keep_size: bool,
    pub kill_priv: KillPriv,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FallocateMode {
    /// Allocates space for the range, without changing any data.
    Reserve,
    /// Zeroes the range and frees its space.
    Punch,
    /// Zeroes the range and allocates space for it.
    Zero,
}

/// The errors of file system operations.  Only fused maps them to errno values.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FsError {
    NotFound,
    Exists,
    NotDir,
    IsDir,
    NotEmpty,
    /// The inode is gone, or is no longer what it was looked up as.
    Stale,
    NameTooLong,
    Invalid,
    /// A directory would become its own ancestor.
    Loop,
    TooManyLinks,
    TooBig,
    NoSpace,
    NoPermission,
    NotOwner,
    ReadOnly,
    Unsupported,
    /// There is no quorum, so nothing can be committed.
    NoQuorum,
    /// The deadline has passed.  The operation may still take effect.
    TimedOut,
    /// The session that held the handle has ended, or the store has failed.
    Io,
    /// A quota of the directory tree or of the entire file system is exceeded.
    Quota,
    /// No such extended attribute.
    NoAttr,
    /// The buffer is too small for the answer.
    Range,
    /// An attribute value is too long.
    TooLong,
    /// Another owner holds a conflicting lock.
    WouldBlock,
    /// Waiting for the lock would deadlock.
    Deadlock,
    /// The two names are in different quota trees.
    CrossTree,
    /// Seek found no data, or no hole, at or after the offset.
    NoOffset,
    Busy,
    /// The limit on the number of locks is reached.
    NoLocks,
    /// Never returned; it keeps the positions of later variants.
    Moved,
}

impl fmt::Display for FsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FsError::NotFound => "not found",
            FsError::Exists => "exists",
            FsError::NotDir => "not a directory",
            FsError::IsDir => "is a directory",
            FsError::NotEmpty => "directory not empty",
            FsError::Stale => "stale inode",
            FsError::NameTooLong => "name too long",
            FsError::Invalid => "invalid argument",
            FsError::Loop => "would make a loop",
            FsError::TooManyLinks => "too many links",
            FsError::TooBig => "file too large",
            FsError::NoSpace => "no space left",
            FsError::NoPermission => "permission denied",
            FsError::NotOwner => "not owner",
            FsError::ReadOnly => "read-only mount",
            FsError::Unsupported => "not supported",
            FsError::NoQuorum => "no quorum",
            FsError::TimedOut => "timed out",
            FsError::Io => "input/output error",
            FsError::Quota => "quota exceeded",
            FsError::NoAttr => "no such attribute",
            FsError::Range => "buffer too small",
            FsError::TooLong => "value too long",
            FsError::WouldBlock => "locked",
            FsError::Deadlock => "deadlock",
            FsError::CrossTree => "crosses a quota boundary",
            FsError::NoOffset => "no data or hole after that offset",
            FsError::Busy => "busy",
            FsError::NoLocks => "too many locks",
            FsError::Moved => "path changed during the operation",
        })
    }
}

impl std::error::Error for FsError {}

/// Checks that a name is 1 to 255 bytes without `/` and NUL, and neither `.` nor `..`.
pub fn check_name(name: &[u8]) -> Result<(), FsError> {
    if name.len() > NAME_MAX {
        return Err(FsError::NameTooLong);
    }
    if matches!(name, b"" | b"." | b"..") || name.iter().any(|&b| b == b'/' || b == 0) {
        return Err(FsError::Invalid);
    }
    Ok(())
}

/// Encodes a Vec<u8> as one byte string, which is much faster than serde's element by element.
pub mod as_bytes {
    use serde::Serializer;
    use serde::de::{Deserializer, Error, Visitor};
    use std::fmt;

    pub fn serialize<S: Serializer>(bytes: &[u8], s: S) -> Result<S::Ok, S::Error> {
        s.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<u8>, D::Error> {
        struct Bytes;

        impl Visitor<'_> for Bytes {
            type Value = Vec<u8>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
                Ok(bytes.to_vec())
            }
        }

        d.deserialize_byte_buf(Bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn atime_update_deadline() {
        let time = |sec, nsec| Time { sec, nsec };
        let mut attr = Attr {
            atime: time(100, 5),
            mtime: time(100, 4),
            ctime: time(100, 4),
            ..Attr::default()
        };
        assert_eq!(atime_due(&attr), 100 + 86400);
        attr.ctime = attr.atime;
        assert_eq!(atime_due(&attr), i64::MIN);
        attr.ctime = time(0, 0);
        attr.mtime = time(101, 0);
        assert_eq!(atime_due(&attr), i64::MIN);
        attr.atime = time(i64::MAX, 0);
        assert_eq!(atime_due(&attr), i64::MAX);
    }

    #[test]
    fn names() {
        assert_eq!(check_name(b"a"), Ok(()));
        assert_eq!(check_name(&[b'x'; 255]), Ok(()));
        assert_eq!(check_name(&[b'x'; 256]), Err(FsError::NameTooLong));
        for bad in [&b""[..], b".", b"..", b"a/b", b"a\0b"] {
            assert_eq!(check_name(bad), Err(FsError::Invalid));
        }
    }
}
