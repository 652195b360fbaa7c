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

//! Room: which blocks files have, how much the tree takes, and what the
//! voters say they can hold.  Runs in raftd, pure.  The disk of this node is
//! never asked: only what is in the log may refuse an operation.
//!
//! The metadata takes room as well.  An inode, with its first name and the
//! contents of a small file, counts for one block of the disk, which is about
//! the most that it can take; so do each further name and every 32 extents, and
//! long values count for as many as they need.  A voter measures its disk and
//! reports that on top of what was so counted, so what was counted too high
//! comes back with the next report.  What is removed from the metadata leaves
//! room for metadata only, which a voter knows and `inodes` of its report says.

use crate::meta::schema::SUPERBLOCK;
use crate::meta::{MetaError, View, WriteView};
use common::fs::{FsError, InodeNo, Statfs, BLOCK};
use serde::{Deserialize, Serialize};

/// So many extents take a page of the metadata that is half full, which is
/// what an inode counts as.
const EXTENTS_PER_RECORD: u64 = 32;

/// What counts as little room.  Small enough that most trees have more, and large
/// enough for what all nodes together write while nobody has looked.
pub const LOW_SPACE: u64 = 64 << 20;

/// The same of the metadata, in units of one inode.
const LOW_RECORDS: u64 = 4096;

/// The counters of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superblock {
    pub next_ino: InodeNo,
    /// Blocks of all backing files.
    pub used_blocks: u64,
    pub used_inodes: u64,
    /// Blocks that are charged for and are in the metadata: one for each small
    /// file, and those of large attributes.
    pub inline_blocks: u64,
    /// What names and long values take of the metadata beside the inodes, in
    /// units of one inode.
    pub extra_records: u64,
    /// For the whole tree, set by the operator.
    pub limit: QuotaLimit,
    /// The least that any voter can hold whose disk counts; None while none has
    /// said.
    pub capacity: Option<Capacity>,
    /// No live peer needs the log up to and including this index.
    pub compaction_index: u64,
    /// Of all backing files.
    pub extents: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub bytes: u64,
    pub inodes: u64,
}

impl Superblock {
    /// Blocks as users are charged for them.
    pub fn charged_blocks(&self) -> u64 {
        self.used_blocks.saturating_add(self.inline_blocks)
    }

    /// What the metadata may take, in units of one inode.
    pub fn records(&self) -> u64 {
        let extents = self.extents.div_ceil(EXTENTS_PER_RECORD);
        self.used_inodes
            .saturating_add(self.extra_records)
            .saturating_add(extents)
    }

    /// What all of it may take on a disk, in blocks.
    pub fn disk_blocks(&self) -> u64 {
        self.used_blocks.saturating_add(self.records())
    }

    /// May this many blocks be taken?  Giving back always may; for overwrites see overwrite.rs.
    pub(super) fn check_blocks(&self, blocks: u64) -> Result<(), FsError> {
        let capacity = self.capacity.map_or(u64::MAX, |r| r.bytes / BLOCK);
        if blocks > 0 && self.disk_blocks().saturating_add(blocks) > capacity {
            return Err(FsError::NoSpace);
        }
        Ok(())
    }

    /// May this many inodes, further names or units of long values be made?
    pub(super) fn check_records(&self, more: u64) -> Result<(), FsError> {
        let capacity = self.capacity.map_or(u64::MAX, |r| r.inodes);
        if more > 0 && self.records().saturating_add(more) > capacity {
            return Err(FsError::NoSpace);
        }
        Ok(())
    }

    /// May this many extents be made?
    pub(super) fn check_extents(&self, more: u64) -> Result<(), FsError> {
        let records = |extents: u64| extents.div_ceil(EXTENTS_PER_RECORD);
        let after = records(self.extents.saturating_add(more));
        self.check_records(after - records(self.extents))
    }
}

/// Bytes and inodes; 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaLimit {
    pub bytes: u64,
    pub inodes: u64,
}

impl QuotaLimit {
    /// May that be taken?  Taking nothing always may.
    pub(super) fn check(&self, used: (u64, u64), blocks: u64, inodes: u64) -> Result<(), FsError> {
        let over = |limit: u64, used: u64, more: u64, unit: u64| {
            let sum = used.saturating_add(more).saturating_mul(unit);
            limit != 0 && more != 0 && sum > limit
        };
        if over(self.bytes, used.0, blocks, BLOCK) || over(self.inodes, used.1, inodes, 1) {
            return Err(FsError::Quota);
        }
        Ok(())
    }

    pub(super) fn set(&mut self, bytes: Option<u64>, inodes: Option<u64>) {
        self.bytes = bytes.unwrap_or(self.bytes);
        self.inodes = inodes.unwrap_or(self.inodes);
    }

    /// Bytes that may still be taken.
    pub(super) fn left(&self, used_blocks: u64) -> u64 {
        match self.bytes {
            0 => u64::MAX,
            bytes => bytes.saturating_sub(used_blocks.saturating_mul(BLOCK)),
        }
    }

    /// Whether it leaves little room.
    pub(super) fn is_low_on_space(&self, used_blocks: u64) -> bool {
        self.left(used_blocks) < LOW_SPACE.min((self.bytes / 8).max(LOW_SPACE / 64))
    }

    /// What statfs tells where there is such a limit.
    pub(super) fn clamp_statfs(&self, statfs: &mut Statfs, used_blocks: u64, used_inodes: u64) {
        if self.bytes != 0 {
            let used = used_blocks.saturating_mul(BLOCK);
            statfs.bytes = statfs.bytes.min(self.bytes);
            let free = self.bytes.saturating_sub(used);
            statfs.bytes_free = statfs.bytes_free.min(free).min(statfs.bytes);
        }
        if self.inodes != 0 {
            statfs.inodes = statfs.inodes.min(self.inodes);
            let free = self.inodes.saturating_sub(used_inodes);
            statfs.inodes_free = statfs.inodes_free.min(free).min(statfs.inodes);
        }
    }
}

/// None before the tree has been made.
pub(super) fn find(v: &View<'_>) -> Result<Option<Superblock>, MetaError> {
    v.load(&[SUPERBLOCK], "super")
}

pub fn load(v: &View<'_>) -> Result<Superblock, MetaError> {
    find(v)?.ok_or(MetaError::Corrupt("super"))
}

pub(super) fn save(tx: &mut WriteView<'_>, sup: &Superblock) -> Result<(), MetaError> {
    tx.save(&[SUPERBLOCK], sup, "super")
}

/// Whether little room is left for the whole tree.
pub fn is_low_on_space(v: &View<'_>) -> Result<bool, MetaError> {
    let Some(sup) = find(v)? else {
        return Ok(false);
    };
    let capacity = sup.capacity.is_some_and(|capacity| {
        let bytes = capacity
            .bytes
            .saturating_sub(sup.disk_blocks().saturating_mul(BLOCK));
        let records = capacity.inodes.saturating_sub(sup.records());
        bytes < LOW_SPACE || records < LOW_RECORDS
    });
    Ok(capacity || sup.limit.is_low_on_space(sup.charged_blocks()))
}

/// No live peer needs the log up to and including this index.
pub fn compaction_index(v: &View<'_>) -> Result<u64, MetaError> {
    Ok(load(v)?.compaction_index)
}
