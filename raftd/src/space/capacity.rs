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

//! Measures this node's disk and reports its capacity and overwrite limit through the log.
//!
//! The file system is as large as the smallest reported disk (fs/capacity.rs).  A disk that other
//! programs have filled is reported as under pressure instead, so that it stalls only its node.

use crate::env::clock::{sleep, tick, timeout, Instant};
use crate::env::task::block_in_place;
use crate::fs::capacity;
use crate::fs::op::Op;
use crate::fs::overwrite::{self, OverwriteLimits};
use crate::fs::superblock::{self, Capacity};
use crate::raft::Consensus;
use crate::store::reserves::{self, Usage};
use crate::store::reserves::{PRESSURE_BEGINS, PRESSURE_ENDS, PRESSURE_MARGIN};
use crate::store::Store;
use common::conf::Conf;
use common::fs::{NodeId, BLOCK};
use common::log_warnx;
use openraft::async_runtime::watch::WatchReceiver;
use std::error::Error;
use std::time::Duration;
use tokio::sync::watch;

const CAPACITY_INTERVAL: Duration = Duration::from_secs(1);
/// With less than `HEADROOM_LOW` bytes left, writers can use them up within one interval.  The disk
/// is then measured again when 1/`HEADROOM_SHARE` of them is written, but at most once per
/// `CHECK_INTERVAL`.
const HEADROOM_LOW: u64 = 2 << 30;
const HEADROOM_SHARE: u64 = 8;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Attempts to measure the disk at a moment when its usage hardly changes.
const ATTEMPTS: u32 = 3;
/// Inexact measurements that are skipped in a row.
const INEXACT_MAX: u32 = 3;
/// The interval until this node has a session.  A new node's mounts wait for its first report.
const FIRST_INTERVAL: Duration = Duration::from_millis(20);
/// A change of capacity smaller than this is not worth a log entry.
const CAPACITY_STEP: u64 = 4 << 20;
/// Reports are retried without a deadline.
const FOREVER: Duration = Duration::from_secs(365 * 86400);
/// A proposed overwrite limit is expected to be applied within this time.
const APPLIED_WITHIN: Duration = Duration::from_secs(2);
/// The overwrite limit of a peer that has been down for so long is removed.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// The overwrite limit is renewed when it is off by this part of the budget.
const STEP_SHARE: u64 = 8;

/// Task: measures the local disk, more often while it fills, and proposes each change of capacity,
/// disk pressure and overwrite limit.  A witness stores no file data, and reports nothing.
pub async fn report_capacity(consensus: Consensus, conf: watch::Receiver<Conf>) {
    let node = consensus.id();
    if consensus.store.is_witness() {
        return;
    }
    let (mut reported, mut proposed_pressure) = (None, None);
    let mut detector = PressureDetector::default();
    let mut overwrites = LimitReporter::default();
    let mut unallocated_log = u64::MAX;
    loop {
        let (session, start) = (consensus.proposer.session(), traffic(&consensus));
        // A new node is still creating its spare segments.  Later ones are mostly recycled.
        if unallocated_log > 0 {
            let now = block_in_place(|| consensus.store.log().unallocated());
            unallocated_log = unallocated_log.min(now);
        }
        let reserve = conf.borrow().reserve;
        let disk = match session {
            Some(_) => {
                let disk = block_in_place(|| measure(&consensus.store, reserve, unallocated_log));
                disk.inspect_err(|e| log_warnx!("disk: {e}")).ok()
            }
            None => None,
        };
        let step = disk.as_ref().and_then(Measurement::step);
        if let Some(disk) = disk.as_ref().filter(|disk| !disk.is_stalled) {
            for op in overwrites.report(&consensus, &disk.limits, disk.budget) {
                consensus.submit(op, FOREVER).await;
            }
        }
        if let Some(mut disk) = disk.filter(|disk| !detector.should_wait(disk, &consensus.store)) {
            // Prefer a proposal that is not applied yet: apply may be stalled.  Otherwise use the
            // state, which a proposal of the previous raftd can still change.
            let applied = capacity::has_disk_pressure(&consensus.store.meta().read(), node);
            let applied = applied.unwrap_or(false);
            let was_active = proposed_pressure.unwrap_or(applied);
            let active = detector.has_pressure(&disk, was_active);
            if let Some(last) = reported {
                disk.discount_preallocation(last);
            }
            let mut mark = (active != was_active).then_some(Op::DiskPressure { node, active });
            let (mut ops, Capacity { bytes, inodes }) = (Vec::new(), disk.capacity);
            // Report pressure before the capacity, and its end after it, so that the reduced
            // capacity never limits the cluster.
            ops.extend(mark.take_if(|_| active));
            if !disk.is_stalled && reported.is_none_or(|last| disk.is_worth_reporting(last)) {
                reported = Some(disk.capacity);
                ops.push(Op::Capacity {
                    node,
                    bytes,
                    inodes,
                });
            }
            ops.extend(mark);
            proposed_pressure = Some(active).filter(|_| active != applied);
            for op in ops {
                consensus.submit(op, FOREVER).await;
            }
        }
        let interval = match session {
            None => FIRST_INTERVAL,
            Some(_) => CAPACITY_INTERVAL,
        };
        match step {
            Some(step) => drop(timeout(interval, until_written(&consensus, start + step)).await),
            None => tick(interval).await,
        }
    }
}

/// Bytes written to the log and to backing files since the start; see `Data::written`.
fn traffic(consensus: &Consensus) -> u64 {
    consensus.store.log().stats().written + consensus.store.data().written()
}

/// Returns when `traffic` has reached `due` bytes.
async fn until_written(consensus: &Consensus, due: u64) {
    let mut metrics = consensus.raft.metrics();
    loop {
        sleep(CHECK_INTERVAL).await;
        if traffic(consensus) >= due || metrics.changed().await.is_err() {
            return;
        }
    }
}

type Measured<T> = Result<T, Box<dyn Error + Send + Sync>>;

struct Measurement {
    /// The space available to the file system, used and free.
    capacity: Capacity,
    /// The part of `capacity` that is neither used nor set aside.
    free: Capacity,
    reserve: u64,
    /// The disk refuses a change, which stops apply.
    is_stalled: bool,
    /// Up to this many bytes are missing from `capacity` until a preallocation has ended.
    preallocated: u64,
    /// Bytes of file data in the file system and its snapshots.
    file_bytes: u64,
    /// Bytes not used by other programs: file data, log, metadata, journals and free space.  None
    /// while backing files or log segments are being removed, or space is being preallocated.
    ours: Option<u64>,
    /// Bytes written to backing files since the start; see `Data::written`.
    written: u64,
    /// Bytes that may be overwritten; None if that takes no space.
    budget: Option<u64>,
    limits: OverwriteLimits,
}

impl Measurement {
    /// The bytes that may be written before the next measurement: a share of the free space or of
    /// the overwrite `budget`, whichever is less.  None unless one of them is low but not zero.
    fn step(&self) -> Option<u64> {
        let left = [Some(self.free.bytes), self.budget].into_iter().flatten();
        let low = left.filter(|bytes| (1..HEADROOM_LOW).contains(bytes));
        Some((low.min()? / HEADROOM_SHARE).max(1 << 20))
    }

    /// Ignores as much of a drop from the `reported` capacity as a preallocation may have caused.
    fn discount_preallocation(&mut self, reported: Capacity) {
        let dropped = reported.bytes.saturating_sub(self.capacity.bytes);
        self.capacity.bytes += dropped.min(self.preallocated);
    }

    /// Whether the capacity differs enough from the `reported` one to be worth a log entry: by more
    /// than a fixed step, and by more than 1/50 of it or 1/8 of the free space, whichever is less.
    /// A drop by half of the `reserve`, the space kept free as a margin, always does.
    fn is_worth_reporting(&self, reported: Capacity) -> bool {
        let (now, free) = (self.capacity, self.free);
        let moved = |reported: u64, now: u64, free: u64, step: u64| {
            reported.abs_diff(now) > step.max((reported / 50).min(free / 8))
        };
        let dropped = reported.bytes.saturating_sub(now.bytes);
        // With a larger error, one operation could need more than the reserve covers.
        dropped > self.reserve / 2
            || moved(reported.bytes, now.bytes, free.bytes, CAPACITY_STEP)
            || moved(reported.inodes, now.inodes, free.inodes, 1024)
    }
}

/// Detects that other programs, not the file system, have filled the disk.
#[derive(Default)]
struct PressureDetector {
    /// The highest `Measurement::ours` and the lowest `file_bytes` since the start.
    extremes: Option<(u64, u64)>,
    /// `Measurement::ours` and `written` of the last measurement that had both.
    last: (u64, u64),
    /// The value of `ours` that ends the current pressure, if this incarnation saw it begin.
    ends_at: Option<u64>,
    /// Consecutive measurements with little free space and without `ours`.
    inexact: u32,
}

impl PressureDetector {
    /// Whether to skip a measurement: space is low, but the next checkpoint will free that of files
    /// being removed.  Only a few are skipped, because removals could continue indefinitely.
    fn should_wait(&mut self, disk: &Measurement, store: &Store) -> bool {
        if disk.ours.is_some() || disk.free.bytes >= PRESSURE_BEGINS {
            self.inexact = 0;
            return false;
        }
        self.inexact = self.inexact.saturating_add(1);
        if self.inexact == 1 {
            store.trigger_checkpoint();
        }
        self.inexact <= INEXACT_MAX
    }

    /// Whether other programs have filled the disk.  Pressure begins when it is nearly full and the
    /// space left to dfsd (`ours`) has fallen from its peak by more than the file data have grown.
    /// It ends when apply is not stalled and there is free space again, or
    /// `ours` is well above the value at which it began: new files may take the space at once.
    fn has_pressure(&mut self, disk: &Measurement, was_active: bool) -> bool {
        let mut ends_at = None;
        if let Some(ours) = disk.ours {
            let (most, least) = self.extremes.unwrap_or((ours, disk.file_bytes));
            // Space that vanishes as files are overwritten was not taken by other programs.
            let (was_ours, was_written) = std::mem::replace(&mut self.last, (ours, disk.written));
            let vanished = was_ours.saturating_sub(ours);
            let copies = vanished.min(disk.written - was_written);
            let most = most.saturating_sub(disk.budget.map_or(0, |_| copies));
            let (most, least) = (most.max(ours), least.min(disk.file_bytes));
            self.extremes = Some((most, least));
            let begins_at = most.saturating_sub(disk.file_bytes - least + PRESSURE_MARGIN);
            ends_at = (ours < begins_at).then_some(begins_at + PRESSURE_MARGIN / 2);
        }
        let free = disk.free.bytes;
        if was_active {
            let is_returned = self.ends_at.is_some() && disk.ours >= self.ends_at;
            return disk.is_stalled || free < PRESSURE_ENDS && !is_returned;
        }
        self.ends_at = ends_at.filter(|_| free < PRESSURE_BEGINS);
        self.ends_at.is_some()
    }
}

/// Measures the disk, and repeats that if much was allocated or freed meanwhile.
fn measure(store: &Store, reserve: u64, unallocated_log: u64) -> Measured<Measurement> {
    if store.data().is_cow() {
        store.data().exact_free_space()?;
    }
    let mut attempts = 1;
    loop {
        let (disk, error) = measure_once(store, reserve, unallocated_log)?;
        if error <= CAPACITY_STEP || attempts == ATTEMPTS {
            return Ok(disk);
        }
        attempts += 1;
    }
}

/// Measures the disk while apply continues.  The usage is read before and after the free space, and
/// the lower figure counts.  Also returns the bytes by which the capacity may thus be too low.
fn measure_once(store: &Store, reserve: u64, unallocated_log: u64) -> Measured<(Measurement, u64)> {
    let (meta, data) = (store.meta(), store.data());
    // A segment or a database is unlinked some time before its blocks are freed.
    let is_freeing =
        || store.log().stats().is_removing || meta.is_freeing() || !data.is_reclaimed();
    let overhead = store.overhead_bytes()?;
    // Apply changes the usage and the backlog together, under the lock that this view holds.
    let view = meta.read();
    let (before, limits) = (superblock::load(&view)?, overwrite::load(&view)?);
    let backlog = store.queues().backlog();
    drop(view);
    let (map, was_freeing) = (meta.space()?, backlog.is_freeing || is_freeing());
    let local = data.free_space()?;
    let after = superblock::load(&meta.read())?;
    let drained = backlog.bytes.saturating_sub(store.queues().backlog().bytes);
    let [first, last] = [before, after].map(|sup| sup.data_blocks().saturating_mul(BLOCK));
    let usage = Usage {
        disk: local.disk,
        disk_inodes: local.inodes,
        is_cow: data.is_cow(),
        reserve: reserves::reserve(reserve, local.disk.all),
        totals: if last < first { after } else { before },
        backlog,
        map,
        indirect: store.log().indirect().bytes(),
        unallocated_log,
    };
    let budget = reserves::budget(&usage);
    let has_freed = was_freeing || last < first || is_freeing();
    let is_exact = !has_freed && backlog.preallocated == 0 && store.overhead_bytes()? == overhead;
    let ours = first.saturating_add(overhead).saturating_add(local.bytes);
    let disk = Measurement {
        capacity: budget.capacity,
        free: budget.free,
        reserve: usage.reserve,
        is_stalled: store.queues().failure().is_some(),
        preallocated: match backlog.preallocated {
            0 => 0,
            bytes => bytes.saturating_add(local.unsynced),
        },
        file_bytes: last,
        ours: is_exact.then_some(ours.saturating_sub(backlog.bytes)),
        written: data.written(),
        budget: budget.overwrites,
        limits,
    };
    Ok((disk, first.abs_diff(last).saturating_add(drained)))
}

/// Decides when to propose the overwrite limits of fs/overwrite.rs.
#[derive(Default)]
struct LimitReporter {
    /// The limit that this node has last proposed, and when.
    proposed: Option<(Option<u64>, Instant)>,
}

impl LimitReporter {
    /// The changes to propose to the limits that keep overwrites from filling a copy-on-write disk:
    /// this node's new limit and, on the leader, the removal of those of dead nodes.  `budget` is
    /// the bytes this disk can still take, measured with `limits`; None if it overwrites in place.
    fn report(
        &mut self,
        consensus: &Consensus,
        limits: &OverwriteLimits,
        budget: Option<u64>,
    ) -> Vec<Op> {
        let peers = &consensus.peers;
        let own = self.own(peers.me.node, limits, budget, Instant::now());
        // A node that is down cannot raise its limit, and must not block the live nodes.
        let is_down = |node: &NodeId| {
            let view = peers.view(*node).filter(|_| *node != peers.me.node);
            view.is_some_and(|view| !view.up && view.since > DOWN_AFTER)
        };
        let nodes = limits.nodes.iter().map(|(node, _)| *node);
        let down = nodes.filter(|node| is_down(node) && consensus.raft.is_leader());
        let removals = down.map(|node| Op::OverwriteLimit { node, limit: None });
        own.into_iter().chain(removals).collect()
    }

    /// The operation that sets this node's overwrite limit to the cluster's count of written blocks
    /// plus `budget` (bytes), or removes it if `budget` is None.  None if the current limit, or one
    /// that was just proposed and may not be applied yet, is close enough.
    fn own(
        &mut self,
        node: NodeId,
        limits: &OverwriteLimits,
        budget: Option<u64>,
        now: Instant,
    ) -> Option<Op> {
        let written = limits.written;
        let current = match self.proposed {
            Some((limit, at)) if now.duration_since(at) < APPLIED_WITHIN => limit,
            _ => limits.of(node),
        };
        let blocks = budget.map(|budget| budget / BLOCK);
        let is_close = match (current, blocks) {
            (Some(limit), Some(blocks)) => {
                limit.saturating_sub(written).abs_diff(blocks) <= blocks / STEP_SHARE
            }
            (current, blocks) => current == blocks,
        };
        if is_close {
            return None;
        }
        let limit = blocks.map(|blocks| written.saturating_add(blocks));
        self.proposed = Some((limit, now));
        Some(Op::OverwriteLimit { node, limit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn capacity(mib: u64) -> Capacity {
        Capacity {
            bytes: mib * MIB,
            inodes: 9,
        }
    }

    fn with_free(mib: u64) -> Measurement {
        Measurement {
            capacity: capacity(mib),
            free: capacity(mib),
            reserve: 64 * MIB,
            is_stalled: false,
            preallocated: 0,
            file_bytes: 0,
            ours: None,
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

    #[test]
    fn pressure_comes_from_other_programs() {
        let mut detector = PressureDetector::default();
        let mut active = |free, ours: Option<u64>, file_bytes, was_active| {
            let disk = Measurement {
                file_bytes: file_bytes * MIB,
                ours: ours.map(|ours| ours * MIB),
                ..with_free(free)
            };
            detector.has_pressure(&disk, was_active)
        };
        // The disk was full before the first measurement.
        assert!(!active(0, Some(900), 500, false) && active(0, Some(900), 500, true));
        // The file system takes the rest, and other programs a little.
        assert!(!active(100, Some(1000), 500, true));
        assert!(!active(0, Some(950), 550, false));
        // During the removal of a file, and after it.
        assert!(!active(0, None, 500, false) && !active(50, Some(950), 500, false));
        assert!(!active(64, None, 500, true));
        // Other programs take the space; the file system takes the rest or frees some.
        assert!(!active(40, Some(930), 500, false) && active(0, Some(930), 500, false));
        assert!(active(0, Some(930), 530, true) && active(63, Some(930), 500, true));
        assert!(!active(64, Some(930), 499, true) && active(0, Some(930), 530, false));
        // The space comes back, first in part, and new files have taken it by each measurement.
        assert!(active(0, None, 600, true) && active(0, Some(956), 600, true));
        assert!(!active(0, Some(1000), 600, true));
    }

    #[test]
    fn only_changes_are_proposed() {
        let (mut reporter, node, start) = (LimitReporter::default(), NodeId(1), Instant::now());
        let mut own = |second, written, applied: Option<u64>, blocks: Option<u64>| {
            let nodes = applied.map(|limit| (node, limit)).into_iter().collect();
            let budget = blocks.map(|n| n * BLOCK);
            let now = start + Duration::from_secs(second);
            match reporter.own(node, &OverwriteLimits { written, nodes }, budget, now) {
                Some(Op::OverwriteLimit { limit, .. }) => Some(limit),
                _ => None,
            }
        };
        assert_eq!(own(0, 0, None, None), None);
        assert_eq!(own(0, 0, None, Some(800)), Some(Some(800)));
        assert_eq!(own(1, 0, None, Some(800)), None, "not applied yet");
        assert_eq!(own(5, 50, Some(800), Some(800)), None);
        assert_eq!(own(6, 500, Some(800), Some(800)), Some(Some(1300)));
        assert_eq!(own(9, 600, Some(1300), Some(0)), Some(Some(600)));
        assert_eq!(own(12, 900, Some(600), Some(0)), None);
        let renewed = own(15, 900, None, Some(0));
        assert_eq!(renewed, Some(Some(900)), "removed by the leader");
        assert_eq!(own(18, 900, Some(900), None), Some(None), "on another disk");
    }
}
