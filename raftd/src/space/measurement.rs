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

//! Measures this node's disk.

use crate::env::clock::sleep;
use crate::env::file::Disk;
use crate::env::tuning::scaled;
use crate::fs::file_limit::{self, FileLimits};
use crate::fs::overwrite::{self, OverwriteLimits};
use crate::fs::superblock::{self, Capacity};
use crate::store::Store;
use crate::store::reserves::{self, Usage, Use};
use common::fs::BLOCK;
use std::error::Error;
use std::time::Duration;

/// With less than `HEADROOM_LOW` bytes left, writers can use them up within one second.  The disk
/// is then measured again when 1/`HEADROOM_SHARE` of them is written.
const HEADROOM_LOW: u64 = 2 << 30;
const HEADROOM_SHARE: u64 = 8;
/// Attempts to measure the disk at a moment when its usage hardly changes.
const ATTEMPTS: u32 = 3;
const PAUSED_ATTEMPTS: u32 = 50;
const PAUSED_INTERVAL: Duration = Duration::from_millis(20);
/// A change of capacity smaller than this is not worth a log entry.
const CAPACITY_STEP: u64 = 4 << 20;

type Measured<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub struct Measurement {
    /// The space available to the file system, used and free.
    pub capacity: Capacity,
    /// The part of `capacity` that is neither used nor set aside.
    pub free: Capacity,
    pub reserve: u64,
    /// The disk refuses a change, which stops apply.
    pub is_stalled: bool,
    /// Up to this many bytes are missing from `capacity` until a preallocation has ended.
    pub preallocated: u64,
    /// Bytes of file data in the file system and its snapshots.
    pub file_bytes: u64,
    /// Bytes not used by other programs: file data, log, metadata, journals and free space.
    pub ours: u64,
    /// False if `ours` may be too low: freed space has yet to return, the log or the database changes
    /// its size, or space is being preallocated.
    pub is_exact: bool,
    pub local: Disk,
    /// Bytes of the log, the metadata and the journals.
    pub overhead: u64,
    /// Records and extents.  Each can take a block that `ours` misses, for checksums or an inode.
    pub objects: u64,
    /// The highest count of local files that the disk can hold; None if it has no such limit.
    pub file_limit: Option<i64>,
    pub files: FileLimits,
    pub dead_files: u64,
    /// Bytes written to backing files since the start; see `Data::written`.
    pub written: u64,
    /// Bytes that may be overwritten; None if that takes no space.
    pub budget: Option<u64>,
    pub limits: OverwriteLimits,
}

impl Measurement {
    /// The bytes that may be written before the next measurement: a share of the free space or of
    /// the overwrite `budget`, whichever is less.  None unless one of them is low but not zero.
    pub fn step(&self) -> Option<u64> {
        let left = [Some(self.free.bytes), self.budget].into_iter().flatten();
        let low = left.filter(|bytes| (1..scaled(HEADROOM_LOW)).contains(bytes));
        Some((low.min()? / HEADROOM_SHARE).max(scaled(1 << 20)))
    }

    /// Ignores as much of a drop from the `reported` capacity as a preallocation may have caused.
    pub fn discount_preallocation(&mut self, reported: Capacity) {
        let dropped = reported.bytes.saturating_sub(self.capacity.bytes);
        self.capacity.bytes += dropped.min(self.preallocated);
    }

    /// Whether the capacity differs enough from the `reported` one to be worth a log entry: by more
    /// than a fixed step, and by more than 1/50 of it or 1/8 of the free space, whichever is less.
    /// A drop by half of the `reserve`, the space kept free as a margin, always does.
    pub fn is_worth_reporting(&self, reported: Capacity) -> bool {
        let now = self.capacity;
        let free = self.free;
        let moved = |reported: u64, now: u64, free: u64, step: u64| {
            reported.abs_diff(now) > step.max((reported / 50).min(free / 8))
        };
        let dropped = reported.bytes.saturating_sub(now.bytes);
        // With a larger error, one operation could need more than the reserve covers.
        dropped > self.reserve / 2
            || moved(reported.bytes, now.bytes, free.bytes, scaled(CAPACITY_STEP))
            || moved(reported.inodes, now.inodes, free.inodes, self.inode_step())
    }

    /// The change of the free inodes that is worth a new report.  When few are left it is a quarter
    /// of those held in reserve (`inode_floor`), so that an outdated report cannot use them up.
    fn inode_step(&self) -> u64 {
        (reserves::inode_floor(self.local) / 4).max((self.local.inodes_free / 8).min(1024))
    }

    /// The limit on local files to report in place of the `reported` one; None if the change is not
    /// worth a log entry, and Some(None) to remove the limit.  It does not fall below the current
    /// number of files: that would refuse no more, and hide disk pressure.
    pub fn next_file_limit(&self, reported: Option<i64>) -> Option<Option<i64>> {
        let Some((old, now)) = reported.zip(self.file_limit) else {
            return (reported != self.file_limit).then_some(self.file_limit);
        };
        let now = now.max(old.min(self.files.count));
        let step = self.inode_step().max(now.abs_diff(self.files.count) / 8);
        (old.abs_diff(now) > step).then_some(Some(now))
    }
}

/// Measures the disk, and repeats that if much was allocated or freed meanwhile.  `reserve` is that
/// of dfsd.conf, and `unallocated_log` the bytes that spare log segments have yet to take.
pub fn measure(store: &Store, reserve: u64, unallocated_log: u64) -> Measured<Measurement> {
    if store.data().is_cow() {
        // Called for its effect: on a nearly full disk it brings the free space up to date.
        store.data().exact_free_space()?;
    }
    let mut attempts = 1;
    loop {
        let (disk, error) = measure_once(store, reserve, unallocated_log)?;
        if error <= scaled(CAPACITY_STEP) || attempts == ATTEMPTS {
            return Ok(disk);
        }
        attempts += 1;
    }
}

/// Measures the disk with apply paused, so that removals cannot keep the result inexact.
pub async fn measure_paused(
    store: &Store,
    measure: impl Fn() -> Option<Measurement>,
) -> Option<Measurement> {
    let _paused = store.pause_apply().await?;
    let mut last = measure()?;
    // The log is purged after the checkpoint, and XFS frees the blocks of a file after its unlink.
    for _ in 0..PAUSED_ATTEMPTS {
        sleep(PAUSED_INTERVAL).await;
        let before = std::mem::replace(&mut last, measure()?);
        if before.is_exact && last.is_exact && last.ours <= before.ours {
            break;
        }
    }
    Some(last)
}

/// Measures the disk while apply continues.  The usage is read before and after the free space, and
/// the lower figure counts.  Also returns the bytes by which the capacity may thus be too low.
fn measure_once(store: &Store, reserve: u64, unallocated_log: u64) -> Measured<(Measurement, u64)> {
    let meta = store.meta();
    let data = store.data();
    // A segment or a database is unlinked some time before its blocks are freed.
    let is_freeing = || {
        store.log().stats().is_removing
            || meta.is_freeing()
            || !data.is_reclaimed()
            || store.old_copy().exists()
    };
    let overhead = store.overhead_bytes()?;
    // Apply changes the usage and the backlog together, under the lock that this view holds.
    let view = meta.read();
    let before = superblock::load(&view)?;
    let limits = overwrite::load(&view)?;
    let backlog = store.account().backlog();
    let files = file_limit::load(&view)?;
    let is_stalled = store.queues().failure().is_some();
    // A stalled node takes no checkpoint.
    let dead_files = u64::from(!is_stalled) * store.account().dead_files();
    drop(view);
    let map = meta.space()?;
    let was_freeing = is_freeing() || backlog.cut > 0;
    let written = data.written();
    let holes = store.holes();
    let kept = store.old_copy().usage();
    let (mut local, unsynced) = data.measure()?;
    // The old copy of a resync must not lower the capacity: a voter gives it up to make room.
    let (kept_bytes, kept_files) = kept.min(store.old_copy().usage());
    local.free = local.free.saturating_add(kept_bytes).min(local.all);
    local.inodes_free = local.inodes_free.saturating_add(kept_files);
    let after = superblock::load(&meta.read())?;
    let last_backlog = store.account().backlog();
    let drained = backlog.bytes.saturating_sub(last_backlog.bytes);
    let [first, last] = [before, after].map(|sup| sup.data_blocks().saturating_mul(BLOCK));
    let last_overhead = store.overhead_bytes()?;
    let used = first.min(last).saturating_add(overhead.min(last_overhead));
    let ours = used
        .saturating_add(local.free)
        .saturating_sub(backlog.bytes);
    // The holes of copies are not measured.  But only a copy-on-write disk, which may
    // compress, can really hold more than its size.
    let holes = holes.max(u64::from(!data.is_cow()) * ours.saturating_sub(local.all));
    let usage = Usage {
        disk: local,
        dead_files: dead_files.min(store.account().dead_files()),
        is_cow: data.is_cow(),
        reserve: reserves::reserve(reserve, local.all),
        totals: if last < first { after } else { before },
        backlog,
        map,
        holes,
        indirect: store.log().indirect().bytes(),
        unallocated_log,
    };
    let budget = reserves::budget(&usage);
    // What is queued for a file with holes, or written to it meanwhile, is subtracted twice.
    let fills_holes = holes > 0 && (backlog.bytes > 0 || data.written() > written);
    let is_exact = backlog.removals + last_backlog.removals + backlog.preallocated == 0
        && last_overhead == overhead
        && last >= first
        && !(was_freeing || is_freeing() || fills_holes);
    let disk = Measurement {
        capacity: budget.capacity,
        free: budget.free,
        reserve: usage.reserve,
        is_stalled,
        preallocated: match backlog.preallocated {
            0 => 0,
            bytes => bytes.saturating_add(unsynced),
        },
        file_bytes: last,
        ours: ours.saturating_sub(holes + Use::Apply.floor(local.all)),
        is_exact,
        local,
        overhead: last_overhead,
        objects: after.records().saturating_add(after.extents),
        file_limit: (local.inodes > 0).then(|| files.count.saturating_add(budget.files)),
        files,
        dead_files,
        written: data.written(),
        budget: budget.overwrites,
        limits,
    };
    Ok((disk, first.abs_diff(last).saturating_add(drained)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub const MIB: u64 = 1 << 20;

    fn capacity(mib: u64) -> Capacity {
        Capacity {
            bytes: mib * MIB,
            inodes: 9,
        }
    }

    pub fn with_free(mib: u64) -> Measurement {
        Measurement {
            capacity: capacity(mib),
            free: capacity(mib),
            reserve: 64 * MIB,
            is_stalled: false,
            preallocated: 0,
            file_bytes: 0,
            ours: 0,
            is_exact: false,
            local: Disk {
                free: (mib + 100) * MIB,
                all: 2000 * MIB,
                inodes_free: 5000,
                inodes: 8000,
            },
            overhead: 0,
            objects: 0,
            file_limit: None,
            files: FileLimits::default(),
            dead_files: 0,
            written: 0,
            budget: None,
            limits: OverwriteLimits::default(),
        }
    }

    #[test]
    fn a_preallocation_in_progress_is_no_loss_of_capacity() {
        let loss = |mib: u64, dropped: u64| {
            let mut disk = Measurement {
                preallocated: mib * MIB,
                ..with_free(1000)
            };
            disk.discount_preallocation(capacity(1000 + dropped));
            1000 + dropped - disk.capacity.bytes / MIB
        };
        assert_eq!([loss(512, 0), loss(512, 100), loss(512, 512)], [0; 3]);
        assert_eq!([loss(1024, 1216), loss(0, 30)], [192, 30]);
    }
}
