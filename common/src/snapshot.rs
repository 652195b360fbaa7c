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

//! Snapshots: their names, limits and inode numbers, and the listings that dfsctl reads.
//!
//! ```text
//! inode number in a request or reply
//!   bits 48-62   the snapshot's slot; 0 for the live tree
//!   bits 0-47    the inode
//! ```

use crate::fs::{Attr, FsError, InodeNo, Time};
pub use crate::identity::{ClusterId, ClusterIdentity};
use crate::transaction::TreePath;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Most named and scheduled snapshots together.  Each other kind has this limit for itself.
pub const SNAPSHOTS_MAX: usize = 256;
pub const SCHEDULES_MAX: usize = 4;
pub const SNAPSHOT_NAME_MAX: usize = 63;
/// Slots count from 1 to this value, and then start again.
pub const SLOT_MAX: u16 = 0x7fff;
const SLOT_SHIFT: u32 = 48;
/// The start of every temporary name of dfsctl import.
pub const IMPORT_PREFIX: &str = ".dfsd-import.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotKind {
    /// Stays until an administrator drops it.
    Named,
    /// Taken and dropped by the schedule with this period, in seconds.
    Scheduled { period: u64 },
    /// Dropped once it is not pinned.
    Temporary,
    /// Since cluster version 17: like `Named`, but taken by a command so that it can be undone.
    Undo,
}

impl SnapshotKind {
    /// Whether snapshots of both kinds count against the same limit.
    pub fn shares_limit(self, other: SnapshotKind) -> bool {
        let class = |kind| match kind {
            SnapshotKind::Scheduled { .. } => SnapshotKind::Named,
            kind => kind,
        };
        class(self) == class(other)
    }
}

/// How long the early drop of a scheduled snapshot, for lack of space, is announced beforehand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grace {
    Seconds(u64),
    /// The snapshot is not dropped early.
    Never,
}

impl Grace {
    pub const DEFAULT: Grace = Grace::Seconds(3600);

    pub fn seconds(self) -> Option<u64> {
        match self {
            Grace::Seconds(seconds) => Some(seconds),
            Grace::Never => None,
        }
    }
}

/// Takes a snapshot every `period` seconds, and keeps the newest `keep`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub period: u64,
    pub keep: u32,
}

/// Whether this may name a snapshot.  Such a name is safe as a file name and in a shell.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-+:@".contains(c);
    name.len() <= SNAPSHOT_NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

/// The number by which clients know `ino` in the snapshot with this slot.
pub fn join_ino(slot: u16, ino: InodeNo) -> InodeNo {
    InodeNo(u64::from(slot) << SLOT_SHIFT | ino.0)
}

/// The inverse of `join_ino`.
pub fn split_ino(ino: InodeNo) -> (u16, InodeNo) {
    let slot = (ino.0 >> SLOT_SHIFT) as u16;
    (slot, InodeNo(ino.0 & ((1 << SLOT_SHIFT) - 1)))
}

/// The snapshot that a dfsctl wants to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpenSnapshot {
    Existing(String),
    /// Takes a snapshot with this name, by which the command can be undone.
    New(String),
    /// Takes a snapshot that ends with the connection.
    Temporary,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedSnapshot {
    pub cluster: String,
    /// None until all nodes support one.
    pub identity: Option<ClusterIdentity>,
    pub name: String,
    /// The log index whose state it has.
    pub index: u64,
    pub time: Time,
    /// Its root directory.
    pub root: InodeNo,
}

/// How long the connection of a finished dfsctl stays open for the removal of its pins.  After that,
/// raftd removes them in the background.
pub const UNPIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A request of the backup commands of dfsctl.  Those that change something are answered with Done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupOp {
    /// Holds the snapshot with the index `source` until a restore or import of `to` has succeeded.
    BeginRestore { source: u64, to: TreePath },
    /// Releases the sources of all restores at or below `to`.
    EndRestore { to: TreePath },
    /// Answered with Origin.  `dir` may be in a snapshot.
    Origin { dir: InodeNo },
    /// Records the cluster whose archive was imported into `dir`.
    SetOrigin {
        dir: InodeNo,
        cluster: Option<ClusterId>,
    },
    /// Offline only.  Answered with Data: the `CtlRep` records of `CtlReq::ShowSnapshots`.
    ShowSnapshots,
    /// Answered with DataOwner.  `ino` is a file of a snapshot.
    DataOwner { ino: InodeNo },
}

/// The owner of the unchanged data of a file of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataOwner {
    /// Only snapshots, so that a new file can adopt it.
    Snapshots,
    /// A removed file that may still be open.
    Orphan,
    /// A live file, which has no other data.
    File { ino: InodeNo, nlink: u32 },
}

/// A part of a directory, in the order of the names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreePage {
    /// The name after which the next page begins; None at the end.
    pub next: Option<Vec<u8>>,
    /// May be empty even if more pages follow.
    pub entries: Vec<TreeEntry>,
}

impl TreePage {
    /// Decodes only `next`, so that the next page can be requested before the entries are copied.
    pub fn decode_next(page: &[u8]) -> Result<Option<Vec<u8>>, FsError> {
        decode(page)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeEntry {
    #[serde(with = "crate::fs::as_bytes")]
    pub name: Vec<u8>,
    /// An error if its records are damaged.
    pub file: Result<TreeFile, FsError>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeFile {
    pub attr: Attr,
    /// Names and values, in the order of the names.  None if they are too large for a page.
    pub xattrs: Option<Vec<(Vec<u8>, Vec<u8>)>>,
    /// The target of a symbolic link.  For a regular file, all its data or nothing.
    #[serde(with = "crate::fs::as_bytes")]
    pub data: Vec<u8>,
    /// Offline only: a log entry that may or may not be committed changes it.
    pub is_uncertain: bool,
}

/// The limits of a directory's quota; 0 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeQuota {
    pub dir: InodeNo,
    pub bytes: u64,
    pub inodes: u64,
}

/// Encodes a `TreePage` or a list of `TreeQuota` as the bulk bytes of a reply.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, FsError> {
    // A buffer that grows would copy the file data in a page several times.
    let size = postcard::serialized_size(value);
    let encoded =
        size.and_then(|size| postcard::serialize_with_flavor(value, Vec::with_capacity(size)));
    encoded.map_err(|_| FsError::Io)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FsError> {
    postcard::from_bytes(bytes).map_err(|_| FsError::Io)
}
