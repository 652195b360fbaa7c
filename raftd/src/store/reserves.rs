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

//! All reserves of the local disk, and the capacity that they leave.  Nothing here does I/O.
//!
//! Each use of the disk stops when the free space, less the backlog, has fallen to its floor.  A is
//! a 32nd of the disk, at most 64 MiB.  R is `reserve` in dfsd.conf; by default an 8th, from 64 to
//! 256 MiB.  I is a 128th of the inodes, from 64 to 4096.
//!
//! | Use | Bytes | Inodes | The rest is for |
//! | --- | --- | --- | --- |
//! | a checkpoint | 0 | 0 | |
//! | `Apply` | A | 0 | checkpoints, which free the log and removed files |
//! | `Segment` | A + a quarter segment | 0 | apply, without which there is no checkpoint |
//! | the same, with copy-on-write | A + a segment | 0 | also the overwrites that are admitted |
//! | `Compaction` | A + 32 MiB | 0 | the log, and the steps in which a map grows |
//! | `Metadata`, `Overwrite` | A + R / 2 | I | the log, and the error of the last report |
//! | `FileData` | A + R | I | names and overwrites in a full file system |
//! | `Optimization` | 1 GiB | I + 1024 | copies of indirect writes, and all other uses |
//!
//! `Metadata`, `Overwrite` and `FileData` must be refused by all nodes alike.  `budget` therefore
//! turns their floors into the figures that a node reports through the log (space/capacity.rs).
//! The state machine divides the reported capacity further, by rules that depend on no disk
//! (fs/superblock.rs).

use crate::env::file::Disk;
use crate::env::tuning::scaled;
use crate::fs::superblock::{Capacity, LOW_SPACE, Superblock};
use crate::meta::MapSpace;
use common::fs::BLOCK;

const MIB: u64 = 1 << 20;
/// Most bytes of free pages that a checkpoint needs before it frees the pages it has copied.
const CHECKPOINT_PAGES_MAX: u64 = 64 * MIB;
/// Bytes of metadata that may wait in memory while the disk is full.
const OVERLAY_SLACK: u64 = 16 * MIB;

/// Disk pressure can begin below the first amount of `Budget::free`, and ends at the second.
pub const PRESSURE_BEGINS: u64 = LOW_SPACE / 2;
pub const PRESSURE_ENDS: u64 = LOW_SPACE;
/// A smaller loss of space may be an error of measurement, and is not blamed on other programs.
pub const PRESSURE_MARGIN: u64 = LOW_SPACE / 4;

/// A use of disk space.  `reserve` is the result of the function of that name.
#[derive(Clone, Copy, Debug)]
pub enum Use {
    /// Writing committed entries to backing files.
    Apply,
    /// A new log segment.
    Segment { size: u64, is_cow: bool },
    /// The compacted copy of the database.
    Compaction,
    /// Admitting new records.
    Metadata { reserve: u64 },
    /// Admitting overwrites on a copy-on-write disk.
    Overwrite { reserve: u64 },
    /// Admitting new blocks.
    FileData { reserve: u64 },
    /// Indirect writes, spare segments that are not needed yet, the speculative allocation of XFS
    /// and the delayed accounting of btrfs.
    Optimization,
}

impl Use {
    /// The bytes that this use leaves free on a disk of `all` bytes.
    pub fn floor(self, all: u64) -> u64 {
        let above_apply = match self {
            Use::Apply => 0,
            Use::Segment { size, is_cow: true } => size,
            Use::Segment { size, .. } => size / 4,
            Use::Compaction => scaled(32 * MIB),
            Use::Metadata { reserve } | Use::Overwrite { reserve } => reserve / 2,
            Use::FileData { reserve } => reserve,
            Use::Optimization => return scaled(1024 * MIB),
        };
        (all / 32).min(scaled(64 * MIB)).saturating_add(above_apply)
    }

    /// The bytes that this use may still take.
    pub fn available(self, disk: Disk) -> u64 {
        disk.free.saturating_sub(self.floor(disk.all))
    }

    /// Whether this use may create a file.  For admissions, `budget` decides that.
    pub fn has_inode(self, disk: Disk) -> bool {
        match self {
            Use::Optimization => disk.inodes_free > inode_floor(disk) + 1024,
            _ => disk.inodes_free > 0,
        }
    }
}

/// Whether the disk is fuller than new entries and their log can make it: less than half of the
/// space that apply leaves for checkpoints is free.
pub fn is_exhausted(disk: Disk) -> bool {
    disk.free < Use::Apply.floor(disk.all) / 2
}

/// The number of the disk's inodes that are held in reserve, and not given to the file system.
pub fn inode_floor(disk: Disk) -> u64 {
    (disk.inodes / 128).clamp(64, 4096)
}

/// The reserve in bytes: `conf`, or if that is 0 the default for a disk of `all` bytes.
pub fn reserve(conf: u64, all: u64) -> u64 {
    match conf {
        0 => (all / 8).clamp(scaled(64 * MIB), scaled(256 * MIB)),
        conf => conf,
    }
}

/// By how much the disk lags behind the metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Bytes and local files that are counted as used, and not allocated yet.
    pub bytes: u64,
    pub files: u64,
    /// The part of `bytes` for fallocate(2).  A call in progress has already taken some of it.
    pub preallocated: u64,
    /// Further bytes to write, which take space only on a copy-on-write disk.
    pub overwritten: u64,
    /// Bytes to cut from files, and files to remove.  Their space is already counted as free.
    pub cut: u64,
    pub removals: u64,
}

impl Backlog {
    pub(super) fn combine(&mut self, other: Backlog, by: fn(u64, u64) -> u64) {
        self.bytes = by(self.bytes, other.bytes);
        self.files = by(self.files, other.files);
        self.preallocated = by(self.preallocated, other.preallocated);
        self.overwritten = by(self.overwritten, other.overwritten);
        self.cut = by(self.cut, other.cut);
        self.removals = by(self.removals, other.removals);
    }

    /// Returns `disk` as it will be once the queued jobs have allocated their bytes and files.
    pub(super) fn subtract_from(self, mut disk: Disk) -> Disk {
        disk.free = disk.free.saturating_sub(self.bytes);
        disk.inodes_free = disk.inodes_free.saturating_sub(self.files);
        disk
    }
}

/// All that the capacity of a node depends on.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub disk: Disk,
    /// Local inodes that count as free, because apply can wait for the checkpoint that frees them.
    pub dead_files: u64,
    pub is_cow: bool,
    pub reserve: u64,
    pub totals: Superblock,
    /// The part of `totals` that `disk` does not show yet.
    pub backlog: Backlog,
    pub map: MapSpace,
    /// Bytes of `totals` that are known to be unallocated, apart from the backlog.
    pub holes: u64,
    /// Bytes of indirect writes, which may have to be copied.
    pub indirect: u64,
    /// Bytes that the first spare segments of the log have yet to take.
    pub unallocated_log: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The space available to the file system, used and free.
    pub capacity: Capacity,
    /// The part of `capacity` that is neither used nor set aside.
    pub free: Capacity,
    /// Bytes that may be overwritten; None if that takes no space.
    pub overwrites: Option<u64>,
    /// Local files that may be created; negative if the free inodes are below their floor.
    pub files: i64,
}

/// How much the cluster may store on a node.
pub fn budget(usage: &Usage) -> Budget {
    let Usage {
        disk,
        reserve,
        totals,
        backlog,
        map,
        ..
    } = *usage;
    let available = |to: Use| to.available(disk).saturating_sub(backlog.bytes);

    // Any shortfall of the reserve reduces the capacity below what is used.
    let used = totals.disk_blocks().saturating_mul(BLOCK);
    let floor = Use::FileData { reserve }.floor(disk.all);
    let withheld = [
        floor,
        backlog.bytes,
        usage.holes,
        usage.indirect,
        usage.unallocated_log,
    ];
    let bytes = withheld
        .into_iter()
        .fold(used.saturating_add(disk.free), u64::saturating_sub);

    // Free pages take new records even on a full disk.  A checkpoint copies every page that it
    // changes, so it needs some even if it adds nothing.
    let growth = map.growth.min(available(Use::Metadata { reserve }));
    let pages = map.free + growth + map.growth.min(scaled(OVERLAY_SLACK));
    let pages = pages.saturating_sub(map.stored.min(scaled(CHECKPOINT_PAGES_MAX)) + map.overlay);
    // The records that are set aside need no inodes of the local file system.
    let aside = totals.set_aside();
    let inodes = disk.inodes_free.saturating_add(usage.dead_files);
    let files = 0i64.saturating_add_unsigned(inodes) - (backlog.files + inode_floor(disk)) as i64;
    let records = (files.max(0) as u64)
        .saturating_add(aside)
        .min(pages / BLOCK);

    // An overwrite takes as much space in the log.
    let copies = usage.indirect + backlog.overwritten;
    let overwrites = available(Use::Overwrite { reserve }).saturating_sub(copies) / 2;
    Budget {
        capacity: Capacity {
            bytes,
            inodes: totals.records().saturating_add(records),
        },
        free: Capacity {
            bytes: bytes.saturating_sub(used).saturating_sub(aside * BLOCK),
            inodes: records.saturating_sub(aside),
        },
        overwrites: usage.is_cow.then_some(overwrites),
        files,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub struct Random(pub u64);

    impl Random {
        /// A number of up to `bits` bits; each length is equally likely.
        pub fn bits(&mut self, bits: u64) -> u64 {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            (self.0 >> 16) % (1 << (self.0 % (bits + 1)))
        }

        fn usage(&mut self) -> Usage {
            let free = self.bits(20) * MIB + self.bits(20);
            let all = free + self.bits(44);
            let mut totals = Superblock {
                used_blocks: self.bits(30),
                used_inodes: self.bits(24),
                ..Superblock::default()
            };
            totals.snapshots.newest = self.bits(2).checked_sub(1);
            Usage {
                disk: Disk {
                    free,
                    all,
                    inodes_free: self.bits(40),
                    inodes: self.bits(40),
                },
                dead_files: self.bits(12),
                is_cow: self.bits(2) > 0,
                reserve: reserve(self.bits(4) * 64 * MIB, all),
                totals,
                backlog: Backlog {
                    bytes: self.bits(32),
                    files: self.bits(12),
                    overwritten: self.bits(28),
                    ..Backlog::default()
                },
                map: MapSpace {
                    stored: self.bits(34),
                    overlay: self.bits(25),
                    free: self.bits(34),
                    growth: self.bits(16) * MIB,
                },
                holes: self.bits(28),
                indirect: self.bits(28),
                unallocated_log: self.bits(28),
            }
        }
    }

    /// Checks a property of random nodes, their budgets, and a random number of blocks.
    fn for_all(holds: impl Fn(Usage, Budget, u64) -> bool) {
        let mut random = Random(0x9e37_79b9_7f4a_7c15);
        for _ in 0..20_000 {
            let usage = random.usage();
            let blocks = random.bits(20);
            assert!(holds(usage, budget(&usage), blocks), "{usage:?} {blocks}");
        }
    }

    #[test]
    fn admission_stops_before_the_log_and_the_log_before_apply() {
        for_all(|Usage { disk, reserve, .. }, _, _| {
            let size = 64 * MIB;
            let is_cow = false;
            let order = [
                Use::Apply,
                Use::Segment { size, is_cow },
                Use::Compaction,
                Use::Metadata { reserve },
                Use::Overwrite { reserve },
                Use::FileData { reserve },
            ];
            order.is_sorted_by_key(|to| to.floor(disk.all))
        });
    }

    #[test]
    fn all_that_is_admitted_fits() {
        for_all(|u, b, _| {
            let reserve = u.reserve;
            let writable = Use::Apply.available(u.disk);
            let fits = |bytes, rest| bytes == 0 || bytes + u.backlog.bytes + rest <= writable;
            let aside = u.totals.set_aside() * BLOCK;
            let growth = (b.free.inodes * BLOCK).saturating_sub(u.map.free + OVERLAY_SLACK);
            fits(
                b.free.bytes,
                reserve + u.holes + u.indirect + u.unallocated_log + aside,
            ) && fits(
                2 * b.overwrites.unwrap_or(0),
                reserve / 2 + u.indirect + u.backlog.overwritten,
            ) && fits(growth, reserve / 2)
                && growth <= u.map.growth
                && b.free.inodes <= b.files.max(0) as u64
                && b.files + 64 + u.backlog.files as i64
                    <= (u.disk.inodes_free + u.dead_files) as i64
        });
    }

    #[test]
    fn the_state_machine_finds_the_same_free_space() {
        for_all(|mut u, b, _| {
            u.totals.capacity = Some(b.capacity);
            let statfs = crate::fs::quota::disk_statfs(&u.totals);
            (statfs.bytes_free, statfs.inodes_free) == (b.free.bytes, b.free.inodes)
        });
    }

    #[test]
    fn applying_a_write_does_not_change_the_capacity() {
        for_all(|mut u, b, blocks| {
            u.totals.used_blocks += blocks;
            u.backlog.bytes += blocks * BLOCK;
            budget(&u).capacity.bytes == b.capacity.bytes
        });
    }

    #[test]
    fn writing_the_backlog_changes_nothing() {
        for_all(|mut u, b, blocks| {
            let bytes = (blocks * BLOCK).min(u.backlog.bytes).min(u.disk.free);
            let files = blocks.min(u.backlog.files).min(u.disk.inodes_free);
            u.backlog.bytes -= bytes;
            u.disk.free -= bytes;
            u.backlog.files -= files;
            u.disk.inodes_free -= files;
            budget(&u) == b
        });
    }

    #[test]
    fn more_free_space_never_admits_less() {
        for_all(|mut u, b, blocks| {
            u.disk.free += blocks * BLOCK;
            let Budget {
                free, overwrites, ..
            } = budget(&u);
            free.bytes >= b.free.bytes && free.inodes >= b.free.inodes && overwrites >= b.overwrites
        });
    }

    #[test]
    fn free_pages_take_metadata_but_no_file_data() {
        for_all(|mut u, _, blocks| {
            u.disk.free = 0;
            u.disk.inodes_free = 1 << 60;
            u.map.free += CHECKPOINT_PAGES_MAX + u.map.overlay;
            let before = budget(&u).capacity;
            u.map.free += blocks * BLOCK;
            let after = budget(&u).capacity;
            (after.bytes, after.inodes) == (before.bytes, before.inodes + blocks)
        });
    }
}
