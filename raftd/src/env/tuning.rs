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

//! Sizes and thresholds that the simulator overrides, so that a short run reaches the paths that a
//! real cluster takes only after gigabytes.  Nothing overrides them in an installed raftd.

use common::sys::file::{MAP_SHOWS_WRITES, ORDERS_ALLOCATION};
use std::sync::OnceLock;

static OVERRIDES: OnceLock<Overrides> = OnceLock::new();

/// Each is described with its default, in the file that uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tunable {
    BatchEntryBytes,
    CheckpointEntries,
    CompactionEntries,
    ExportPartBytes,
    GcBatch,
    IndirectGroupMin,
    IndirectWriteMin,
    LogCacheBytes,
    LogReadBytes,
    MapGrowthBytes,
    ResyncSyncFiles,
    SegmentBytes,
    SpaceDivisor,
}

pub struct Overrides {
    pub values: Vec<(Tunable, u64)>,
    /// Use the disk as on OpenBSD.
    pub is_openbsd: bool,
    /// Stands in for sync(2) on that disk.
    pub sync: fn(),
}

impl Overrides {
    /// Only the first call in a process has an effect.
    pub fn install(self) {
        OVERRIDES.get_or_init(|| self);
    }
}

impl Tunable {
    /// The value that the simulator has set for this tunable, or else `default`.
    pub fn or<T: TryFrom<u64>>(self, default: T) -> T {
        let value = || {
            let (_, value) = OVERRIDES.get()?.values.iter().find(|v| v.0 == self)?;
            T::try_from(*value).ok()
        };
        value().unwrap_or(default)
    }
}

/// Returns `bytes`, a threshold of disk space or of queued bytes, unchanged except in the
/// simulator, which divides all such thresholds by the same number.
pub fn scaled(bytes: u64) -> u64 {
    bytes / Tunable::SpaceDivisor.or(1).max(1)
}

pub fn is_simulated() -> bool {
    OVERRIDES.get().is_some()
}

fn simulates_openbsd() -> bool {
    OVERRIDES.get().is_some_and(|all| all.is_openbsd)
}

/// Whether memory maps are coherent with read(2) and write(2), in the real or simulated kernel.
pub fn map_shows_writes() -> bool {
    MAP_SHOWS_WRITES && !simulates_openbsd()
}

/// Whether the real or simulated kernel writes the allocation of a block or an inode to disk in
/// order with what depends on it.  OpenBSD does not.
pub fn orders_allocation() -> bool {
    ORDERS_ALLOCATION && !simulates_openbsd()
}

/// The sync(2) of the simulated kernel, if that needs it.
pub fn simulated_sync() -> Option<fn()> {
    let all = OVERRIDES.get().filter(|all| all.is_openbsd)?;
    Some(all.sync)
}
