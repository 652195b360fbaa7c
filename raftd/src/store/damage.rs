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
use common::fs::{BLOCK, InodeNo};
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;
use tokio::sync::Notify;

/// Bounds of the delay between two attempts to repair one extent.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// After this many futile repairs in a row, a backup no longer waits for the extent.
const FAILURES_MAX: u32 = 4;

/// An inode, and the number of an extent (EXTENT_BYTES) within it.
pub type ExtentId = (InodeNo, u64);

/// A bitmap of the blocks of an extent that a job has written.
#[derive(Clone, Copy, Default)]
pub struct WrittenBlocks([u64; 4]);

impl WrittenBlocks {
    pub fn has(&self, block: usize) -> bool {
        let word = self.0.get(block / 64);
        word.is_some_and(|word| word >> (block % 64) & 1 == 1)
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
    /// Blocks written since the current repair attempt began.
    written: WrittenBlocks,
    /// It has a checksum mismatch, or BAD blocks that no peer has supplied.
    is_corrupt: bool,
    /// Consecutive repairs in which every member with data answered, and none had a good copy.
    failures: u32,
    /// In the last failed repair, every member with data answered, and none had a good copy.
    has_no_source: bool,
    since: Instant,
    /// In the last attempt, a peer had a copy that could not be used yet.
    has_pending_copy: bool,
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
            failures: 0,
            has_no_source: false,
            since: now,
            has_pending_copy: false,
            reported: now,
            due: now,
        }
    }
}

/// What the repair task does next.
#[derive(Debug, PartialEq, Eq)]
pub enum NextRepair {
    /// This extent is due.
    Due(ExtentId),
    /// No extent is due before this time.
    Later(Instant),
    /// The queue is empty.
    Idle,
}

/// The repair queue.  It also tracks writes that race with a repair or the scrub.
#[derive(Default)]
pub struct DamageMap {
    extents: Mutex<BTreeMap<ExtentId, SuspectExtent>>,
    /// The extent that is being scrubbed, and whether a job has written to it meanwhile.
    scrubbed: Mutex<Option<(ExtentId, bool)>>,
    pub reported: Notify,
    /// Notified when an extent leaves the queue or proves unrepairable, for waiting reads.
    pub repaired: Notify,
}

impl DamageMap {
    /// Queues an extent for repair.  It counts as corrupt only after `confirm`.
    pub fn report(&self, at: ExtentId) {
        let mut extents = self.extents.lock();
        let extent = extents.entry(at).or_insert_with(SuspectExtent::new);
        extent.reported = Instant::now();
        extent.due = extent.due.min(extent.reported + RETRY_MIN);
        self.reported.notify_one();
    }

    /// Chooses the next extent to repair: the first after `after` that is due, round robin.
    pub fn next(&self, after: Option<ExtentId>) -> NextRepair {
        let extents = self.extents.lock();
        let now = Instant::now();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut all = extents.range((from, Bound::Unbounded)).chain(&*extents);
        if let Some((at, _)) = all.find(|(_, extent)| extent.due <= now) {
            return NextRepair::Due(*at);
        }
        let first_due = extents.values().map(|extent| extent.due).min();
        first_due.map_or(NextRepair::Idle, NextRepair::Later)
    }

    /// Delays the next attempt after a failed repair, the longer the older the last report is.
    pub fn postpone(&self, at: ExtentId) {
        if let Some(extent) = self.extents.lock().get_mut(&at) {
            let pause = (extent.reported.elapsed() / 16).clamp(RETRY_MIN, RETRY_MAX);
            extent.due = Instant::now() + pause;
        }
    }

    /// Records that a repair has found no good copy of the extent.  `is_final` means that all
    /// members with data gave a definite answer; only such failures in a row make it unrepairable.
    pub fn note_no_copy(&self, at: ExtentId, is_final: bool) {
        if let Some(extent) = self.extents.lock().get_mut(&at) {
            extent.has_no_source = is_final;
            extent.failures = if is_final && extent.is_corrupt {
                extent.failures.saturating_add(1)
            } else {
                0
            };
            if extent.failures == FAILURES_MAX {
                self.repaired.notify_waiters();
            }
        }
    }

    /// Whether all members with data answered the last failed repair, and none had a good copy.
    pub fn has_no_source(&self, at: ExtentId) -> bool {
        let extents = self.extents.lock();
        extents.get(&at).is_some_and(|extent| extent.has_no_source)
    }

    /// Whether repeated attempts have found no good copy of a corrupt extent.
    pub fn is_unrepairable(&self, at: ExtentId) -> bool {
        let extents = self.extents.lock();
        extents.get(&at).is_some_and(|e| e.failures >= FAILURES_MAX)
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

    /// Starts recording which blocks of the extent a job writes; see `written`.
    pub fn watch(&self, at: ExtentId) {
        let mut extents = self.extents.lock();
        extents.entry(at).or_insert_with(SuspectExtent::new).written = WrittenBlocks::default();
    }

    /// The blocks that a job has written since `watch`, of which a copy from a peer is stale.
    pub fn written(&self, at: ExtentId) -> WrittenBlocks {
        let extents = self.extents.lock();
        let extent = extents.get(&at);
        extent.map_or_else(WrittenBlocks::default, |extent| extent.written)
    }

    /// Records that a peer has a copy that cannot be used yet.
    pub fn note_pending_copy(&self, at: ExtentId) {
        if let Some(extent) = self.extents.lock().get_mut(&at) {
            extent.has_pending_copy = true;
        }
    }

    /// Called after a failed repair: returns for how long no peer has had a copy of the extent.  If
    /// one had a copy that was not usable yet (`note_pending_copy`), restarts that time now, since
    /// other extents may have delayed this attempt.
    pub fn time_without_copy(&self, at: ExtentId) -> Duration {
        let mut extents = self.extents.lock();
        let Some(extent) = extents.get_mut(&at) else {
            return Duration::ZERO;
        };
        if std::mem::take(&mut extent.has_pending_copy) {
            extent.since = Instant::now();
        }
        extent.since.elapsed()
    }

    /// Removes an extent from the repair queue, and wakes the reads that wait for it.
    pub fn resolve(&self, at: ExtentId) {
        self.extents.lock().remove(&at);
        self.repaired.notify_waiters();
    }

    /// Starts watching an extent for writes while the scrub reads it.  One extent at a time.
    pub fn begin_scrub(&self, at: ExtentId) {
        *self.scrubbed.lock() = Some((at, false));
    }

    /// Stops watching.  Returns true if the extent was not written since `begin_scrub`.
    pub fn end_scrub(&self) -> bool {
        let scrubbed = self.scrubbed.lock().take();
        scrubbed.is_some_and(|(_, is_written)| !is_written)
    }

    /// Records that a job has changed bytes `from..to`, for a concurrent scrub or repair.
    pub(super) fn touch(&self, ino: InodeNo, from: u64, to: u64) {
        let touched = (ino, from / EXTENT_BYTES)..=(ino, to / EXTENT_BYTES);
        if let Some((at, is_written)) = &mut *self.scrubbed.lock() {
            *is_written |= touched.contains(at);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extent_is_unrepairable_only_if_all_members_have_answered() {
        let damage = DamageMap::default();
        let at = (InodeNo(2), 0);
        damage.report(at);
        damage.confirm(at);
        for is_final in [false, true, false] {
            (0..FAILURES_MAX).for_each(|_| damage.note_no_copy(at, is_final));
            assert_eq!(damage.is_unrepairable(at), is_final);
        }
    }
}
