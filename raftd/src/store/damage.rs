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

//! The extents of file data that are corrupt or suspect, and are queued for repair.

use crate::env::clock::Instant;
use crate::fs::extent::EXTENT_BYTES;
use crate::util::Mutex;
use common::fs::{InodeNo, BLOCK};
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;
use tokio::sync::Notify;

/// Between two attempts to repair one extent.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// An extent of a file.
pub type ExtentId = (InodeNo, u64);

/// Those of an extent that have been written, a bit each.
#[derive(Clone, Copy, Default)]
pub struct WrittenBlocks([u64; 4]);

impl WrittenBlocks {
    pub fn has(&self, block: usize) -> bool {
        self.0
            .get(block / 64)
            .is_some_and(|word| word >> (block % 64) & 1 == 1)
    }

    fn add(&mut self, blocks: RangeInclusive<u64>) {
        for block in blocks {
            if let Some(word) = self.0.get_mut(block as usize / 64) {
                *word |= 1 << (block % 64);
            }
        }
    }
}

#[derive(Clone, Copy)]
struct SuspectExtent {
    /// Since somebody repairs it.
    written: WrittenBlocks,
    /// Repair has read it and found a checksum mismatch.
    is_corrupt: bool,
    since: Instant,
    /// When it was last reported, and when repair tries it next.
    reported: Instant,
    due: Instant,
}

impl SuspectExtent {
    fn new() -> SuspectExtent {
        let now = Instant::now();
        SuspectExtent {
            written: WrittenBlocks::default(),
            is_corrupt: false,
            since: now,
            reported: now,
            due: now,
        }
    }
}

/// Extents that are wrong, or may be, and who waits for them.
#[derive(Default)]
pub struct DamageMap {
    extents: Mutex<BTreeMap<ExtentId, SuspectExtent>>,
    /// One that is looked at, and whether something was written there since.
    scrubbed: Mutex<Option<(ExtentId, bool)>>,
    pub reported: Notify,
    /// Some are right again.
    pub repaired: Notify,
}

impl DamageMap {
    /// Queues an extent for repair, which decides whether it is corrupt.
    pub fn report(&self, at: ExtentId) {
        let mut extents = self.extents.lock();
        let extent = extents.entry(at).or_insert_with(SuspectExtent::new);
        extent.reported = Instant::now();
        extent.due = extent.due.min(extent.reported + RETRY_MIN);
        self.reported.notify_one();
    }

    /// The next extent that is due, round robin.  Otherwise when the first one will be.
    pub fn next(&self, after: Option<ExtentId>) -> Result<ExtentId, Option<Instant>> {
        let (extents, now) = (self.extents.lock(), Instant::now());
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut all = extents
            .range((from, Bound::Unbounded))
            .chain(extents.iter());
        match all.find(|(_, extent)| extent.due <= now) {
            Some((at, _)) => Ok(*at),
            None => Err(extents.values().map(|extent| extent.due).min()),
        }
    }

    /// Repair has failed.  The longer nobody has asked for the extent, the later it retries.
    pub fn postpone(&self, at: ExtentId) {
        if let Some(extent) = self.extents.lock().get_mut(&at) {
            let pause = (extent.reported.elapsed() / 16).clamp(RETRY_MIN, RETRY_MAX);
            extent.due = Instant::now() + pause;
        }
    }

    /// Marks a reported extent as corrupt.  Returns true the first time.
    pub fn confirm(&self, at: ExtentId) -> bool {
        let mut extents = self.extents.lock();
        let extent = extents.get_mut(&at);
        extent.is_some_and(|extent| !std::mem::replace(&mut extent.is_corrupt, true))
    }

    /// The number of extents that are known to be corrupt.
    pub fn count(&self) -> usize {
        let extents = self.extents.lock();
        extents.values().filter(|extent| extent.is_corrupt).count()
    }

    /// What is written there from now on is to be noticed.
    pub fn watch(&self, at: ExtentId) {
        let mut extents = self.extents.lock();
        extents.entry(at).or_insert_with(SuspectExtent::new).written = WrittenBlocks::default();
    }

    pub fn written(&self, at: ExtentId) -> WrittenBlocks {
        let extents = self.extents.lock();
        let extent = extents.get(&at);
        extent.map_or_else(WrittenBlocks::default, |extent| extent.written)
    }

    /// For how long it has been so.
    pub fn age(&self, at: ExtentId) -> Duration {
        let extents = self.extents.lock();
        let extent = extents.get(&at);
        extent.map_or(Duration::ZERO, |extent| extent.since.elapsed())
    }

    pub fn resolve(&self, at: ExtentId) {
        self.extents.lock().remove(&at);
        self.repaired.notify_waiters();
    }

    /// The same of one that nothing is known against, one at a time.
    pub fn begin_scrub(&self, at: ExtentId) {
        *self.scrubbed.lock() = Some((at, false));
    }

    /// Whether nothing was written there.
    pub fn end_scrub(&self) -> bool {
        let scrubbed = self.scrubbed.lock().take();
        scrubbed.is_some_and(|(_, is_written)| !is_written)
    }

    /// All from that byte on, up to another one.
    pub(super) fn touch(&self, ino: InodeNo, from: u64, to: u64) {
        let touched = (ino, from / EXTENT_BYTES)..=(ino, to / EXTENT_BYTES);
        if let Some((_, is)) = self
            .scrubbed
            .lock()
            .as_mut()
            .filter(|(at, _)| touched.contains(at))
        {
            *is = true;
        }
        let mut extents = self.extents.lock();
        for ((_, extent), found) in extents.range_mut(touched) {
            let begin = extent * EXTENT_BYTES;
            let first = from.saturating_sub(begin) / BLOCK;
            let last = (to - begin).min(EXTENT_BYTES - 1) / BLOCK;
            found.written.add(first..=last);
        }
    }
}
