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

//! Transactions: conditions and changes of many paths, which take effect together or not at all.
//!
//! These types are part of the Raft log format.  Paths start at the root of the replicated file
//! system, and are resolved when the entry is applied.  Symbolic links are never followed.

use crate::fs::{Attr, FsError, InodeNo, as_bytes};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The most conditions and steps in one transaction, and the most bytes of all their paths.
pub const ITEMS_MAX: usize = 1024;
pub const PATH_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// All are tested before the first step.
    pub conditions: Vec<Condition>,
    /// Executed in order.  Each sees the effect of the earlier ones.
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TreePath(#[serde(with = "as_bytes")] pub Vec<u8>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub path: TreePath,
    pub expect: Expect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    Absent,
    Exists,
    Version(Version),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Gives a staged file this name, replacing whatever has it, except a directory.
    Put {
        path: TreePath,
        /// The version that the staged file has if every write to it has succeeded.
        staged: Version,
        access: Access,
    },
    Mkdir {
        path: TreePath,
        access: Access,
    },
    /// Removes a file or an empty directory.
    Remove {
        path: TreePath,
    },
    Rename {
        from: TreePath,
        to: TreePath,
        exchange: bool,
    },
}

/// The mode and owner of a new inode.  Those that are None come from the file that it replaces,
/// and otherwise are as if root had created it with `umask`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub umask: u32,
}

/// Why a transaction has changed nothing.  Conditions and steps are each numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Abort {
    /// `found` is the version of what the path names, if anything.
    Condition {
        number: u32,
        found: Option<Version>,
    },
    Step {
        number: u32,
        error: FsError,
    },
    /// The path of this condition leads through a symbolic link, so it cannot be tested.
    Symlink {
        number: u32,
    },
}

/// Identifies the data of a file or the entries of a directory.  A version never recurs, because
/// inode numbers are not reused.  It prints as `inode.changes`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub ino: InodeNo,
    pub data_version: u64,
}

impl Version {
    pub fn of(attr: &Attr) -> Version {
        Version {
            ino: attr.ino,
            data_version: attr.data_version,
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.ino, self.data_version)
    }
}

impl FromStr for Version {
    type Err = ();

    fn from_str(text: &str) -> Result<Version, ()> {
        let (ino, data_version) = text.split_once('.').ok_or(())?;
        Ok(Version {
            ino: InodeNo(ino.parse().map_err(drop)?),
            data_version: data_version.parse().map_err(drop)?,
        })
    }
}

impl TreePath {
    /// The components; none for the root.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split(|&b| b == b'/').filter(|name| !name.is_empty())
    }
}

impl Step {
    /// The paths that the step changes.
    pub fn paths(&self) -> impl Iterator<Item = &TreePath> {
        let (first, second) = match self {
            Step::Put { path, .. } | Step::Mkdir { path, .. } | Step::Remove { path } => {
                (path, None)
            }
            Step::Rename { from, to, .. } => (from, Some(to)),
        };
        std::iter::once(first).chain(second)
    }
}

impl Transaction {
    pub fn path_bytes(&self) -> usize {
        let tested = self.conditions.iter().map(|condition| &condition.path);
        let changed = self.steps.iter().flat_map(Step::paths);
        tested.chain(changed).map(|path| path.0.len()).sum()
    }

    pub fn is_within_limits(&self) -> bool {
        self.conditions.len() + self.steps.len() <= ITEMS_MAX && self.path_bytes() <= PATH_BYTES_MAX
    }
}
