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

//! The errors of opening a data directory.

use super::datadir::identity;
use super::limits::TooSmall;
use super::wal::WalError;
use crate::env::file;
use crate::meta::MetaError;
use crate::util::below_chroot;
use common::fs::NodeId;
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// Why a data directory cannot be used.
#[non_exhaustive]
#[derive(Debug)]
pub enum StoreError {
    Io(PathBuf, io::Error),
    InUse(PathBuf),
    /// The directory is neither empty nor a data directory.
    Foreign(PathBuf),
    /// The identity file cannot be parsed.
    Damaged(PathBuf),
    Format(PathBuf, u32),
    Cluster(PathBuf, String),
    Node(PathBuf, NodeId),
    Cloned(PathBuf),
    /// The log is empty, although this node may have voted or acknowledged entries.
    LogGone(PathBuf),
    Meta(MetaError),
    Log(WalError),
    TooSmall(TooSmall),
}

pub const CLONED: &str = "clone of a running node: see \"Emptying a node\" in dfs-repair(7)";

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The caller names the data directory, which is the root of the chroot.
        let mut about = |path: &Path, what: &str| match below_chroot(path) {
            name if name.as_os_str().is_empty() => f.write_str(what),
            name => write!(f, "{}: {what}", name.display()),
        };
        match self {
            StoreError::Io(path, e) => about(path, &e.to_string()),
            StoreError::InUse(dir) => about(dir, "in use by another raftd"),
            StoreError::Foreign(dir) => about(dir, "not empty and not a dfsd data directory"),
            StoreError::Cloned(dir) => about(dir, CLONED),
            StoreError::Damaged(path) => about(path, "damaged"),
            StoreError::Format(dir, found) => {
                let need = identity::FORMAT;
                about(dir, &format!("format {found}, need format {need}"))
            }
            StoreError::Cluster(dir, name) => about(dir, &format!("belongs to cluster \"{name}\"")),
            StoreError::Node(dir, found) => about(dir, &format!("belongs to node {found}")),
            StoreError::LogGone(path) => about(path, "Raft log is missing"),
            StoreError::Meta(e) => e.fmt(f),
            StoreError::Log(e) => write!(f, "log: {e}"),
            StoreError::TooSmall(e) => e.fmt(f),
        }
    }
}

impl StoreError {
    /// Whether the log or the database is damaged.
    pub fn is_damage(&self) -> bool {
        !damaged_parts(self).is_empty()
    }

    pub fn is_full_disk(&self) -> bool {
        match self {
            StoreError::Io(_, e) | StoreError::Log(WalError::Io(e)) => file::is_full(e),
            StoreError::Meta(e) => e.is_full_disk(false),
            _ => false,
        }
    }
}

impl std::error::Error for StoreError {}

impl From<MetaError> for StoreError {
    fn from(e: MetaError) -> StoreError {
        StoreError::Meta(e)
    }
}

impl From<TooSmall> for StoreError {
    fn from(e: TooSmall) -> StoreError {
        StoreError::TooSmall(e)
    }
}

/// The subdirectories to set aside because of this error.  A lost database takes the log with it.
pub(super) fn damaged_parts(e: &StoreError) -> &'static [&'static str] {
    match e {
        StoreError::Meta(e) if e.is_damage() => &["wal", "meta"],
        StoreError::Log(e) if e.is_damage() => &["wal"],
        StoreError::LogGone(_) => &["wal"],
        _ => &[],
    }
}
