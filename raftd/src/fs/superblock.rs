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

//! The superblock: global usage counters and limits, and the free space checks.  They use only
//! capacities that were reported through the log, never the local disk.
//!
//! Metadata space is counted in records.  One record is an upper estimate of one block, and stands
//! for an inode with its first name and inline data, for an additional hard link, or for 32
//! extents; long values take several.  A node reports the counted usage plus its measured free
//! space, so each report corrects any overestimate.  Space freed inside the database is reusable
//! only for metadata, which is why `Capacity::inodes` is reported separately.

use crate::env::tuning::scaled;
use crate::meta::schema::SUPERBLOCK;
use crate::meta::{MetaError, MetaResult, View, WriteView, decode, encode};
use common::fs::{BLOCK, FsError, InodeNo, Statfs};
use serde::{Deserialize, Serialize};

/// This many extent records fill half a database page, the cost assumed for an inode.
pub const EXTENTS_PER_RECORD: u64 = 32;

/// Removing this many files of a snapshot adds about one block of versions, with the longest names.
pub const REMOVALS_PER_RECORD: u64 = 4;

/// Free bytes below which space counts as low.  Most file systems have more, and it covers what all
/// nodes can write before they notice.
pub const LOW_SPACE: u64 = 64 << 20;

/// Free records below which metadata space counts as low.
const LOW_RECORDS: u64 = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superblock {
    pub next_ino: InodeNo,
    /// Blocks of the backing files of the live tree.
    pub used_blocks: u64,
    pub used_inodes: u64,
    /// Blocks that are charged to users but stored in the metadata: one for each inline file, and
    /// those of large extended attributes.
    pub inline_blocks: u64,
    /// The sum of `Inode::extra_records` over all inodes.
    pub extra_records: u64,
    /// The quota of the entire file system.
    pub limit: QuotaLimit,
    /// The value of `capacity::minimum`; None until a node has reported.
    pub capacity: Option<Capacity>,
    /// No live peer needs the log up to and including this index.
    pub compaction_index: u64,
    pub extents: u64,
    /// Stored after the other fields, and only if it is not the default.  Without snapshots the
    /// record is thus the same as in cluster version 15.
    #[serde(skip)]
    pub snapshots: SnapshotTotals,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTotals {
    /// The ID of the newest snapshot that is not dropped.
    pub newest: Option<u64>,
    pub last_slot: u16,
    /// The number of copies of extents ever made.  Their inode numbers come from it.
    pub copies: u64,
    pub kept: Kept,
}

/// Space that only snapshots need.  It is charged to no quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The data blocks of hidden inodes, and the number of those inodes.
    pub blocks: u64,
    pub files: u64,
    /// The size of the versions, and of the checksum files of copies.
    pub bytes: u64,
}

impl Kept {
    /// The `bytes` that count as one record.  Database pages are at least half full.
    pub const RECORD_BYTES: u64 = BLOCK / 2;

    /// The size in bytes, as users see it.
    pub fn size(&self) -> u64 {
        self.blocks.saturating_mul(BLOCK).saturating_add(self.bytes)
    }

    /// Upper estimate of the metadata, in records.
    pub fn records(&self) -> u64 {
        self.files
            .saturating_add(self.bytes.div_ceil(Kept::RECORD_BYTES))
    }

    pub fn add(&mut self, more: Kept) {
        self.blocks += more.blocks;
        self.files += more.files;
        self.bytes += more.bytes;
    }
}

/// How much a disk can hold: bytes of data and metadata, and metadata records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub bytes: u64,
    pub inodes: u64,
}

impl Superblock {
    /// The blocks that count against the global quota.
    pub fn charged_blocks(&self) -> u64 {
        self.used_blocks.saturating_add(self.inline_blocks)
    }

    /// Upper estimate of the size of the metadata, in records.
    pub fn records(&self) -> u64 {
        let extents = self.extents.div_ceil(EXTENTS_PER_RECORD);
        let inodes = self.used_inodes.saturating_add(self.extra_records);
        let kept = self.snapshots.kept.records();
        inodes.saturating_add(extents).saturating_add(kept)
    }

    /// Upper estimate of the disk blocks that data and metadata occupy.
    pub fn disk_blocks(&self) -> u64 {
        self.data_blocks().saturating_add(self.records())
    }

    /// Blocks of all backing files, including those that only snapshots need.
    pub fn data_blocks(&self) -> u64 {
        self.used_blocks.saturating_add(self.snapshots.kept.blocks)
    }

    /// The records by which the metadata grows if all files are removed while a snapshot has them.
    /// Removal must not fail, so they are set aside while a snapshot exists.
    pub fn removal_reserve(&self) -> u64 {
        self.used_inodes.saturating_add(self.extra_records) / REMOVALS_PER_RECORD
    }

    /// Whether the high bits of all inode numbers are free for the slot number that tells snapshots
    /// apart.  Only a salvage can have raised the numbers too far.
    pub fn leaves_bits_for_slots(&self) -> bool {
        common::snapshot::split_ino(self.next_ino).0 == 0
    }

    /// The metadata records that are kept free so that removing files cannot fail: the
    /// `removal_reserve` while a snapshot exists, else 0.
    pub fn set_aside(&self) -> u64 {
        self.snapshots.newest.map_or(0, |_| self.removal_reserve())
    }

    /// The capacity without what is `set_aside`; None until a node has reported.
    pub fn usable(&self) -> Option<Capacity> {
        let Capacity { bytes, inodes } = self.capacity?;
        let aside = self.set_aside();
        Some(Capacity {
            bytes: bytes.saturating_sub(aside.saturating_mul(BLOCK)),
            inodes: inodes.saturating_sub(aside),
        })
    }

    /// The bytes and the records that are left of the capacity; None until a node has reported.
    pub(super) fn free(&self) -> Option<(u64, u64)> {
        let Capacity { bytes, inodes } = self.usable()?;
        let bytes = bytes.saturating_sub(self.disk_blocks().saturating_mul(BLOCK));
        Some((bytes, inodes.saturating_sub(self.records())))
    }

    /// Whether the file system is close to its capacity or its global quota.
    pub fn is_low_on_space(&self) -> bool {
        let is_low = |(bytes, records)| bytes < scaled(LOW_SPACE) || records < LOW_RECORDS;
        self.free().is_some_and(is_low) || self.limit.is_low_on_space(self.charged_blocks())
    }

    /// Fails with `NoSpace` if this many more data blocks would exceed the capacity.
    pub(super) fn check_blocks(&self, blocks: u64) -> Result<(), FsError> {
        let capacity = self.usable().map_or(u64::MAX, |r| r.bytes / BLOCK);
        if blocks > 0 && self.disk_blocks().saturating_add(blocks) > capacity {
            return Err(FsError::NoSpace);
        }
        Ok(())
    }

    /// Fails with `NoSpace` if this many more metadata records would exceed the capacity.
    pub(super) fn check_records(&self, more: u64) -> Result<(), FsError> {
        let capacity = self.usable().map_or(u64::MAX, |r| r.inodes);
        if more > 0 && self.records().saturating_add(more) > capacity {
            return Err(FsError::NoSpace);
        }
        Ok(())
    }

    /// Fails with `NoSpace` if this many more extent records would exceed the metadata capacity.
    pub(super) fn check_extents(&self, more: u64) -> Result<(), FsError> {
        let records = |extents: u64| extents.div_ceil(EXTENTS_PER_RECORD);
        let after = records(self.extents.saturating_add(more));
        self.check_records(after - records(self.extents))
    }
}

/// The limits of a quota; 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaLimit {
    pub bytes: u64,
    pub inodes: u64,
}

impl QuotaLimit {
    /// Fails with `Quota` if adding to the `used` blocks and inodes would exceed a limit.  Adding
    /// nothing succeeds even over the limit.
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

    /// Changes the limits that are given.
    pub(super) fn set(&mut self, bytes: Option<u64>, inodes: Option<u64>) {
        self.bytes = bytes.unwrap_or(self.bytes);
        self.inodes = inodes.unwrap_or(self.inodes);
    }

    /// Bytes left below the limit.
    pub(super) fn left(&self, used_blocks: u64) -> u64 {
        match self.bytes {
            0 => u64::MAX,
            bytes => bytes.saturating_sub(used_blocks.saturating_mul(BLOCK)),
        }
    }

    /// Whether less than an eighth of the limit is left.  That threshold is between 1 and 64 MiB.
    pub(super) fn is_low_on_space(&self, used_blocks: u64) -> bool {
        self.left(used_blocks) < scaled(LOW_SPACE).min((self.bytes / 8).max(scaled(LOW_SPACE) / 64))
    }

    /// Reduces the totals and free counts in `statfs` to this limit.
    pub(super) fn clamp_statfs(&self, statfs: &mut Statfs, used_blocks: u64, used_inodes: u64) {
        if self.bytes != 0 {
            statfs.bytes = statfs.bytes.min(self.bytes);
            let free = self.left(used_blocks);
            statfs.bytes_free = statfs.bytes_free.min(free).min(statfs.bytes);
        }
        if self.inodes != 0 {
            statfs.inodes = statfs.inodes.min(self.inodes);
            let free = self.inodes.saturating_sub(used_inodes);
            statfs.inodes_free = statfs.inodes_free.min(free).min(statfs.inodes);
        }
    }
}

/// The superblock; None before `apply::init`.
pub fn find(v: &View<'_>) -> MetaResult<Option<Superblock>> {
    let Some(value) = v.get(&[SUPERBLOCK])? else {
        return Ok(None);
    };
    let decoded = postcard::take_from_bytes::<Superblock>(value);
    let (mut sup, rest) = decoded.map_err(|_| MetaError::Corrupt("superblock"))?;
    if !rest.is_empty() {
        sup.snapshots = decode(rest, "superblock")?;
    }
    Ok(Some(sup))
}

pub fn load(v: &View<'_>) -> MetaResult<Superblock> {
    find(v)?.ok_or(MetaError::Corrupt("superblock"))
}

pub(super) fn save(tx: &mut WriteView<'_>, sup: &Superblock) -> MetaResult<()> {
    let mut value = encode(sup, "superblock")?;
    if sup.snapshots != SnapshotTotals::default() {
        value.extend(encode(&sup.snapshots, "superblock")?);
    }
    tx.put(&[SUPERBLOCK], value);
    Ok(())
}

pub fn compaction_index(v: &View<'_>) -> MetaResult<u64> {
    Ok(load(v)?.compaction_index)
}
