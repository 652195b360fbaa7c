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

//! Admission of new local files: backing files, copies for snapshots, and their checksum files.
//!
//! Each takes an inode of every node's disk.  The count of records cannot stand for them: a small
//! file has none, and gets two when it grows.  So the state machine counts local files, each node
//! reports the count that its disk can hold, and a change beyond that fails with ENOSPC.
//!
//! Only differences matter.  The count begins at 0 with the first report, and a node reports the
//! current count plus its free inodes, which corrects any error.

use super::capacity;
use super::effects::DataOp;
use super::error::OpResult;
use super::execution::Execution;
use super::file::{FileNo, is_copy};
use crate::meta::schema::FILE_LIMITS;
use crate::meta::{MetaResult, View, WriteView};
use common::fs::{BLOCK, FsError, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A backing file of more blocks has a checksum file.
pub const BLOCKS_WITHOUT_CHECKSUM_FILE: u64 = 16;
/// A prediction leaves this many files to each node: two for each operation that it can have
/// acknowledged before the commit.
const ACKNOWLEDGED_FILES: u64 = 8192;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FileLimits {
    /// Local files created minus those removed.
    pub count: i64,
    /// The last entry that removed files, and their number.  That entry cannot reuse their inodes:
    /// only a checkpoint frees them, and none can come within an entry.
    removed: (u64, i64),
    /// The highest `count` that each node's disk can hold.
    pub nodes: BTreeMap<NodeId, i64>,
}

impl FileLimits {
    /// The number of local files that the log entry at `index`, the current one, has removed so
    /// far.
    fn removed_by(&self, index: u64) -> i64 {
        i64::from(self.removed.0 == index) * self.removed.1
    }
}

/// 1 if a backing file of this size has a checksum file, else 0.
pub fn checksum_files(size: u64) -> u64 {
    (size > BLOCKS_WITHOUT_CHECKSUM_FILE * BLOCK).into()
}

pub fn load(v: &View<'_>) -> MetaResult<FileLimits> {
    Ok(v.load(FILE_LIMITS, "file limits")?.unwrap_or_default())
}

/// Sets or removes the highest count of local files that the disk of `node` can hold.
pub(super) fn set(tx: &mut WriteView<'_>, node: NodeId, limit: Option<i64>) -> MetaResult<()> {
    let mut limits = load(tx)?;
    let old = limits.nodes.remove(&node);
    limits.nodes.extend(limit.map(|limit| (node, limit)));
    if old == limit {
        Ok(())
    } else {
        tx.save(FILE_LIMITS, &limits, "file limits")
    }
}

impl Execution<'_, '_> {
    /// Fails with `NoSpace` if `more` local files would exceed the limit of a node that counts for
    /// the capacity, unless success was already reported.
    pub(super) fn check_files(&self, more: u64) -> OpResult<()> {
        if more == 0 || self.options.is_acknowledged {
            return Ok(());
        }
        let limits = load(self.tx)?;
        let count = limits.count.saturating_add(limits.removed_by(self.index));
        let uncounted = ACKNOWLEDGED_FILES * limits.nodes.len() as u64;
        let more = more + u64::from(self.options.is_speculative) * uncounted;
        let count = count.saturating_add_unsigned(more.saturating_add(self.inodes_for_root));
        let is_over = |node: &NodeId| limits.nodes.get(node).is_some_and(|limit| count > *limit);
        if limits.nodes.keys().any(is_over)
            && capacity::counted(self.tx)?.iter().any(|it| is_over(&it.0))
        {
            return Err(FsError::NoSpace.into());
        }
        Ok(())
    }

    /// Counts the local files that a successful operation has created and removed.
    pub(super) fn count_files(&mut self) -> MetaResult<()> {
        let of = |op: &DataOp| match op {
            DataOp::Spill { .. } => 1,
            // A copy for a snapshot always comes with a checksum file.
            DataOp::Copy { .. } => 2,
            DataOp::Remove { ino } => -1 - i64::from(is_copy(*ino)),
            DataOp::Write { .. } | DataOp::Truncate { .. } => 0,
            DataOp::Zero { .. } | DataOp::Reserve { .. } => 0,
        };
        let change = self.checksum_files + self.data.ops().iter().map(of).sum::<i64>();
        if change == 0 || self.options.is_speculative {
            return Ok(());
        }
        let mut limits = load(self.tx)?;
        if limits.nodes.is_empty() {
            return Ok(());
        }
        limits.count = limits.count.saturating_add(change);
        if change < 0 {
            limits.removed = (self.index, limits.removed_by(self.index) - change);
        }
        self.tx.save(FILE_LIMITS, &limits, "file limits")
    }

    /// Removes a backing file of `size` bytes, with its checksum file.
    pub(super) fn remove_file(&mut self, ino: FileNo, size: u64) {
        self.checksum_files -= checksum_files(size) as i64;
        self.data.remove(ino);
    }
}
