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

//! Reports this node's capacity, file limit and overwrite limit through the log.
//!
//! The file system is as large as the smallest reported disk (fs/capacity.rs).  A disk that other
//! programs have filled is reported as under pressure instead, so that it stalls only its node.

use super::measurement::{Measurement, measure, measure_paused};
use super::pressure::{PressureDetector, has_inode_pressure};
use crate::env::clock::{Instant, sleep, tick, timeout};
use crate::env::task::block_in_place;
use crate::fs::capacity;
use crate::fs::op::Op;
use crate::fs::overwrite::OverwriteLimits;
use crate::fs::superblock::Capacity;
use crate::raft::Consensus;
use crate::store::datadir::baseline::Baseline;
use common::conf::Conf;
use common::fs::{BLOCK, NodeId};
use common::log_warnx;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;
use tokio::sync::watch;

const CAPACITY_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest interval, while writers fill the disk.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The interval until this node has a session.  A new node's mounts wait for its first report.
const FIRST_INTERVAL: Duration = Duration::from_millis(20);
/// Reports are retried without a deadline.
const FOREVER: Duration = Duration::from_secs(365 * 86400);
/// A proposed overwrite limit is expected to be applied within this time.
const APPLIED_WITHIN: Duration = Duration::from_secs(2);
/// The overwrite limit of a peer that has been down for so long is removed.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// The overwrite limit is renewed when it is off by this part of the budget.
const STEP_SHARE: u64 = 8;
/// Pauses of apply that yield no exact measurement take at most this part of the time.
const PAUSE_SHARE: u32 = 10;

/// Task: measures the local disk, more often while it fills, and proposes each change of capacity,
/// disk pressure and limits.  A witness stores no file data, and reports nothing.
pub async fn report_capacity(consensus: Consensus, conf: watch::Receiver<Conf>) {
    if consensus.store.is_witness() {
        return;
    }
    let mut reported = Reported::default();
    let dir = consensus.store.dir();
    let mut detector = PressureDetector::new(block_in_place(|| Baseline::load(dir)));
    if let Err(e) = block_in_place(|| consensus.store.find_holes()) {
        log_warnx!("disk: {e}");
    }
    let mut overwrites = LimitReporter::default();
    let mut unallocated_log = u64::MAX;
    let mut next_pause = Instant::now();
    loop {
        let session = consensus.proposer.session();
        let start = traffic(&consensus);
        // A new node is still creating its spare segments.  Later ones are mostly recycled.
        if unallocated_log > 0 {
            let now = block_in_place(|| consensus.store.log().unallocated());
            unallocated_log = unallocated_log.min(now);
        }
        let reserve = conf.borrow().reserve;
        let measure = || {
            let disk = block_in_place(|| measure(&consensus.store, reserve, unallocated_log));
            disk.inspect_err(|e| log_warnx!("disk: {e}")).ok()
        };
        let mut disk = session.and_then(|_| measure());
        let now = Instant::now();
        if now >= next_pause && disk.as_ref().is_some_and(|disk| detector.needs_pause(disk)) {
            disk = measure_paused(&consensus.store, measure)
                .await
                .or_else(measure);
            if !disk.as_ref().is_some_and(|disk| disk.is_exact) {
                next_pause = now + now.elapsed() * PAUSE_SHARE;
            }
        }
        let step = disk.as_ref().and_then(Measurement::step);
        if let Some(disk) = disk.as_ref().filter(|disk| !disk.is_stalled) {
            for op in overwrites.report(&consensus, &disk.limits, disk.budget) {
                consensus.submit(op, FOREVER).await;
            }
        }
        if let Some(disk) = disk {
            for op in reported.update(&consensus, &mut detector, disk) {
                consensus.submit(op, FOREVER).await;
            }
            block_in_place(|| detector.save(dir));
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

/// What this raftd has last proposed about its disk.
#[derive(Default)]
struct Reported {
    capacity: Option<Capacity>,
    /// The limit on local files, which may be none; the outer None means no proposal yet.
    file_limit: Option<Option<i64>>,
    /// Whether there is disk pressure, for as long as the applied state says otherwise.
    unapplied_pressure: Option<bool>,
}

impl Reported {
    /// Returns the operations that report how `disk` has changed, and records them as proposed.
    fn update(
        &mut self,
        consensus: &Consensus,
        detector: &mut PressureDetector,
        mut disk: Measurement,
    ) -> Vec<Op> {
        let node = consensus.id();
        // Prefer a proposal that is not applied yet: apply may be stalled.  Otherwise use the
        // state, which a proposal of the previous raftd can still change.
        let applied = capacity::has_disk_pressure(&consensus.store.meta().read(), node);
        let applied = applied.unwrap_or(false);
        let account = consensus.store.account();
        if capacity::reported(&consensus.store.meta().read(), node).ok() == Some(self.capacity) {
            account.count_report(None);
        }
        let was_active = self.unapplied_pressure.unwrap_or(applied);
        let files = self
            .file_limit
            .unwrap_or(disk.files.nodes.get(&node).copied());
        let lacks_inodes = has_inode_pressure(&disk, files, was_active);
        let postponed = detector.postpone_report(&disk, &consensus.store);
        let active = detector.update_pressure(&disk, was_active) || lacks_inodes;
        if let Some(last) = self.capacity {
            disk.discount_preallocation(last);
            if let Some(growth) = postponed {
                let bytes = disk.capacity.bytes.max(last.bytes.saturating_sub(growth));
                disk.capacity = Capacity { bytes, ..last };
            }
        }
        let mut pressure_change =
            (active != was_active).then_some(Op::DiskPressure { node, active });
        let mut ops = Vec::new();
        let Capacity { bytes, inodes } = disk.capacity;
        // Report pressure before the capacity, and its end after it, so that the reduced
        // capacity never limits the cluster.
        ops.extend(pressure_change.take_if(|_| active));
        if let Some(limit) = disk
            .next_file_limit(files)
            .filter(|_| !lacks_inodes && postponed.is_none())
        {
            self.file_limit = Some(limit);
            ops.push(Op::FileLimit { node, limit });
        }
        let is_new = self
            .capacity
            .map_or(postponed.is_none(), |last| disk.is_worth_reporting(last));
        if is_new && !disk.is_stalled {
            self.capacity = Some(disk.capacity);
            account.count_report(Some(bytes));
            ops.push(Op::Capacity {
                node,
                bytes,
                inodes,
            });
        }
        ops.extend(pressure_change);
        self.unapplied_pressure = (active != applied).then_some(active);
        ops
    }
}

/// Bytes written to the log and to backing files since the start; see `Data::written`.
fn traffic(consensus: &Consensus) -> u64 {
    consensus.store.log().stats().written + consensus.store.data().written()
}

/// Returns when the bytes written to the disk since the start (`traffic`) have reached `due`, or
/// Raft has stopped.
async fn until_written(consensus: &Consensus, due: u64) {
    let mut metrics = consensus.raft.metrics();
    loop {
        sleep(CHECK_INTERVAL).await;
        if traffic(consensus) >= due || metrics.changed().await.is_err() {
            return;
        }
    }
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

    #[test]
    fn only_changes_are_proposed() {
        let mut reporter = LimitReporter::default();
        let node = NodeId(1);
        let start = Instant::now();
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
