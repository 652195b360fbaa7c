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

//! Draws raftd's sizes and thresholds from the seed, so that short runs compact, resync and evict.

use crate::intercept::Space;
use crate::random::{chance, log_uniform, pick, range};
use crate::report::count;
use raftd::env::tuning::{Overrides, Tunable::*};
use std::sync::OnceLock;

/// The inodes of an empty data directory, and those that raftd holds back.
const BASE_INODES: u64 = 280 + 64;
/// The spare files and directories that it also has on OpenBSD.
const SPARE_INODES: u64 = 68;

/// The divisor of all sizes in a seed with small disks.
const DIVISOR: u64 = 256;

static SMALLEST_DISK: OnceLock<Space> = OnceLock::new();

pub fn draw(is_openbsd: bool, needs_indirect_writes: bool) -> Overrides {
    let mut values = vec![
        (SegmentBytes, *pick(&[96 << 10, 128 << 10, 256 << 10])),
        (MapGrowthBytes, *pick(&[64 << 10, 256 << 10])),
        (BatchEntryBytes, log_uniform(256, 8 << 10)),
        (CheckpointEntries, log_uniform(4, 400)),
        (CompactionEntries, log_uniform(2, 40)),
    ];
    let optional = [
        (ExportPartBytes, 256, 8 << 10),
        (GcBatch, 1, 4),
        (LogCacheBytes, 256, 64 << 10),
        (LogReadBytes, 256, 64 << 10),
        (ResyncSyncFiles, 1, 4),
    ];
    for (tunable, least, most) in optional {
        values.extend(chance(0.5).then(|| (tunable, log_uniform(least, most))));
    }
    if chance(0.4) || needs_indirect_writes {
        values.extend([(IndirectWriteMin, 8 << 10), (IndirectGroupMin, 8 << 10)]);
    }
    set_dead_after(log_uniform(3, 20));
    Overrides {
        values,
        is_openbsd,
        sync: crate::kernel::inodes::sync,
    }
}

/// Sets the seconds after which the leader presumes a node dead.
pub fn set_dead_after(seconds: u64) {
    crate::intercept::set_variable("DFSD_DEAD_AFTER", &seconds.to_string());
}

/// Makes this a seed with small disks.  They stand for 700 to 1200 MiB, and raftd's reserves, log
/// segments and queue limits shrink by the same divisor.
pub fn scale_down(overrides: &mut Overrides) {
    count("space: small disks");
    let scaled = [
        (SpaceDivisor, DIVISOR),
        (SegmentBytes, (64 << 20) / DIVISOR),
        (MapGrowthBytes, (16 << 20) / DIVISOR),
        // Frequent checkpoints would hide the space that waits for one.
        (CheckpointEntries, log_uniform(40, 4000)),
    ];
    overrides
        .values
        .retain(|old| scaled.iter().all(|new| new.0 != old.0));
    overrides.values.extend(scaled);
    SMALLEST_DISK.get_or_init(|| Space {
        bytes: (range(700..=1200) << 20) / DIVISOR,
        inodes: BASE_INODES
            + u64::from(overrides.is_openbsd) * SPARE_INODES
            + *pick(&[range(20..=80), 4000]),
    });
}

/// The lower bound of the disk sizes, if the workload of this seed can fill them.
pub fn smallest_disk() -> Option<Space> {
    SMALLEST_DISK.get().copied()
}

pub fn has_small_disks() -> bool {
    smallest_disk().is_some()
}

/// The `log limit` of one host, in bytes.
pub fn log_limit() -> u64 {
    *pick(&[1, 1, 256 << 10])
}
