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

//! Tracks, per inode, the mutations that are accepted but not yet applied, so that later requests
//! on this node can wait for them (read your writes).

use super::Mounts;
use crate::env::clock::{timeout_at, Instant};
use crate::fs::inode;
use crate::util::Mutex;
use common::fs::{Attr, FsError, InodeNo};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Bytes of writes that may always be queued.
const LIMIT_MIN: usize = 2 << 20;
const PERIOD: Duration = Duration::from_secs(1);

/// The pending mutations of one inode.  They are numbered from 1 and resolve in order.
pub(super) struct PendingMutations {
    count: u32,
    /// The number of the newest one.
    last: u64,
    /// The number of the last one that is resolved.
    resolved: watch::Sender<u64>,
    /// The attributes that the inode will have after all of them.
    attr: Option<Attr>,
}

impl Mounts {
    /// Registers an accepted mutation of `ino`, whose effect on the attributes is `change`.
    /// Returns the attributes expected after all pending mutations.
    pub(super) fn add_pending(&self, ino: InodeNo, change: impl FnOnce(&mut Attr)) -> Option<Attr> {
        let mut pending = self.pending.lock();
        let entry = pending.entry(ino).or_insert_with(|| PendingMutations {
            count: 0,
            last: 0,
            resolved: watch::Sender::new(0),
            attr: inode::getattr(&self.view(), ino).ok(),
        });
        entry.count += 1;
        entry.last += 1;
        if let Some(attr) = &mut entry.attr {
            change(attr);
        }
        entry.attr.clone()
    }

    /// Marks the oldest pending mutation of `ino` as applied or failed, and wakes its waiters.
    pub(super) fn remove_pending(&self, ino: InodeNo) {
        let mut pending = self.pending.lock();
        if let Some(entry) = pending.get_mut(&ino) {
            debug_assert!(entry.count > 0 && entry.last >= u64::from(entry.count));
            entry.count -= 1;
            let left = u64::from(entry.count);
            entry.resolved.send_replace(entry.last - left);
            if entry.count == 0 {
                pending.remove(&ino);
            }
        }
    }

    pub(super) fn pending_inodes(&self) -> HashSet<InodeNo> {
        self.pending.lock().keys().copied().collect()
    }

    pub(super) fn has_pending(&self, ino: InodeNo) -> bool {
        self.pending.lock().contains_key(&ino)
    }

    /// Waits until the mutations of `ino` that this node has accepted so far are applied or have
    /// failed.  Any that are held back for batching are sent at once.
    pub(super) async fn wait_pending(&self, ino: InodeNo, until: Instant) -> Result<(), FsError> {
        let subscribe = |entry: &PendingMutations| (entry.resolved.subscribe(), entry.last);
        let Some((mut resolved, last)) = self.pending.lock().get(&ino).map(subscribe) else {
            return Ok(());
        };
        self.proposer.flush_batch();
        let waited = timeout_at(until, resolved.wait_for(|&r| r >= last)).await;
        // The sender is dropped when the last one is resolved, which also counts as success.
        waited.map(drop).map_err(|_| FsError::TimedOut)
    }
}

/// Limits queued writes to what the cluster commits in a few seconds.
///
/// A large write is acknowledged when it is queued, and fails if it is not committed within the
/// mount's timeout.  Queues that keep a fast link busy would take a slow one longer than that.  So
/// beyond the limit a writer waits for its commit.
#[derive(Clone, Default)]
pub(super) struct Pace(Arc<Mutex<Meter>>);

/// Bytes of all mounts of this node.
#[derive(Default)]
struct Meter {
    queued: usize,
    /// Resolved in the current period, and in the one before.
    current: usize,
    previous: usize,
    period_start: Option<Instant>,
}

/// The bytes of one write, which count as queued until this is dropped.
pub(super) struct PacedBytes {
    pace: Pace,
    len: usize,
}

impl Meter {
    /// Starts a new period of measuring the commit rate if the current one is over.
    fn advance(&mut self, now: Instant) {
        let elapsed = now.duration_since(*self.period_start.get_or_insert(now));
        if elapsed >= PERIOD {
            let was_idle = elapsed >= 2 * PERIOD;
            self.previous = if was_idle { 0 } else { self.current };
            (self.current, self.period_start) = (0, Some(now));
        }
    }

    /// Moves the `len` bytes of a committed or failed write from the queue to this period's count.
    fn resolved(&mut self, len: usize, now: Instant) {
        self.advance(now);
        self.queued -= len;
        self.current += len;
    }

    /// The bytes of writes that may be uncommitted: twice the amount completed in this or the
    /// previous period.  The factor lets the limit grow within a few round trips on a fast link.
    fn limit(&mut self, now: Instant) -> usize {
        self.advance(now);
        LIMIT_MIN.max(2 * self.current.max(self.previous))
    }
}

impl Pace {
    /// Whether `len` more bytes would exceed the limit, so that the write must wait for its commit.
    pub(super) fn is_full(&self, len: usize) -> bool {
        let mut meter = self.0.lock();
        len > 0 && meter.queued + len > meter.limit(Instant::now())
    }

    /// Counts `len` bytes as uncommitted until the result is dropped; None for 0.
    pub(super) fn add(&self, len: usize) -> Option<PacedBytes> {
        (len > 0).then(|| {
            self.0.lock().queued += len;
            let pace = self.clone();
            PacedBytes { pace, len }
        })
    }
}

impl Drop for PacedBytes {
    fn drop(&mut self) {
        self.pace.0.lock().resolved(self.len, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_commit_rate() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        meter.queued = 100 << 20;
        assert_eq!(meter.limit(at(0)), LIMIT_MIN);
        meter.resolved(30 << 20, at(100));
        assert_eq!(meter.limit(at(1500)), 60 << 20);
        meter.resolved(1 << 19, at(1600));
        assert_eq!(meter.limit(at(2600)), LIMIT_MIN);
        meter.resolved(30 << 20, at(2700));
        assert_eq!(meter.limit(at(9000)), LIMIT_MIN);
    }
}
