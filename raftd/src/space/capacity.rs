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

//! Measures this node's disk and reports its capacity through the log.

use super::overwrites;
use crate::env::clock::{sleep, tick, timeout};
use crate::env::task::block_in_place;
use crate::fs::capacity;
use crate::fs::op::Op;
use crate::fs::overwrite::{self, OverwriteLimits};
use crate::fs::superblock::{self, Capacity};
use crate::raft::Consensus;
use crate::store::{limits, Store};
use common::conf::Conf;
use common::fs::BLOCK;
use common::log_warn;
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::time::Duration;
use tokio::sync::watch;

const CAPACITY_INTERVAL: Duration = Duration::from_secs(1);

/// With fewer bytes left, writers can use them up within that interval.  The disk is then
/// measured again when this part of them is written, but not sooner than after CHECK.
const HEADROOM_LOW: u64 = 2 << 30;

const HEADROOM_SHARE: u64 = 8;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

const INEXACT_MAX: u32 = 3;

/// A new node's users wait until it has said what its disk can hold.
const FIRST_INTERVAL: Duration = Duration::from_millis(20);

/// A change of the room smaller than this is not worth an entry, nor one
/// smaller than a fiftieth of it and an eighth of what is left.
const CAPACITY_STEP: u64 = 4 << 20;

/// Proposals of raftd itself may wait as long as it takes.
const FOREVER: Duration = Duration::from_secs(365 * 86400);

/// Tells the log what this node's disk can hold for the tree: what the tree
/// has of it, and what is left; and whether others have taken it.
pub async fn report_capacity(consensus: Consensus, conf: watch::Receiver<Conf>) {
    let node = consensus.id();
    if consensus.store.is_witness() {
        return;
    }
    let (mut reported, mut reported_pressure) = (None, None);
    let mut detector = PressureDetector::default();
    let mut overwrites = overwrites::Reporter::default();
    loop {
        let (session, start) = (consensus.proposer.session(), traffic(&consensus));
        let room = match session {
            Some(_) => measure(&consensus, &conf).await,
            None => None,
        };
        let due = room
            .as_ref()
            .and_then(Measurement::step)
            .map(|step| start + step);
        if let Some(room) = room.as_ref().filter(|room| room.is_consistent) {
            for op in overwrites.report(&consensus, &room.limits, room.budget) {
                consensus.submit(op, FOREVER).await;
            }
        }
        if let Some(room) = room.filter(|room| !detector.should_wait(room, &consensus.store)) {
            // While apply stands the tree does not hear what it was told.
            let applied = || capacity::has_disk_pressure(&consensus.store.meta().read(), node);
            let was_active = reported_pressure.unwrap_or_else(|| applied().unwrap_or(false));
            let active = detector.has_pressure(&room, was_active);
            let mut mark = (active != was_active).then_some(Op::DiskPressure { node, active });
            let (mut ops, Capacity { bytes, inodes }) = (Vec::new(), room.capacity);
            // Nobody shall go by the little that there is while others have the rest.
            ops.extend(mark.take_if(|_| active));
            if room.is_consistent
                && is_worth_reporting(reported, room.capacity, room.free, room.reserve)
            {
                reported = Some(room.capacity);
                ops.push(Op::Capacity {
                    node,
                    bytes,
                    inodes,
                });
            }
            ops.extend(mark);
            reported_pressure = Some(active);
            for op in ops {
                consensus.submit(op, FOREVER).await;
            }
        }
        let interval = match session {
            None => FIRST_INTERVAL,
            Some(_) => CAPACITY_INTERVAL,
        };
        match due {
            Some(due) => drop(timeout(interval, until_written(&consensus, due)).await),
            None => tick(interval).await,
        }
    }
}

/// Bytes written to the log and to backing files since the start.
fn traffic(consensus: &Consensus) -> u64 {
    consensus.store.log().stats().written + consensus.store.data().written()
}

/// Returns when `traffic` has reached `due`.
async fn until_written(consensus: &Consensus, due: u64) {
    let mut metrics = consensus.raft.metrics();
    loop {
        sleep(CHECK_INTERVAL).await;
        if traffic(consensus) >= due || metrics.changed().await.is_err() {
            return;
        }
    }
}

/// The disk of this node.
struct Measurement {
    /// What it can hold of the tree.
    capacity: Capacity,
    /// What of that is free.
    free: Capacity,
    reserve: u64,
    /// Apply is between two entries: all of this belongs together.
    is_consistent: bool,
    /// Bytes of the files of the tree.
    file_bytes: u64,
    /// That, the log, the metadata, and all that is free: what others do not have.
    /// None while files are removed.
    ours: Option<u64>,
    /// Bytes written since the start.
    written: u64,
    /// Bytes that may be overwritten; None if that takes no space.
    budget: Option<u64>,
    limits: OverwriteLimits,
}

impl Measurement {
    /// After how many written bytes the disk must be measured again, if that can be soon.
    fn step(&self) -> Option<u64> {
        let left = [Some(self.free.bytes), self.budget].into_iter().flatten();
        let headroom = left
            .filter(|bytes| (1..HEADROOM_LOW).contains(bytes))
            .min()?;
        Some((headroom / HEADROOM_SHARE).max(1 << 20))
    }
}

/// Whether others have filled the disk.  The room of the smallest disk is that of the
/// tree, but what else is put there shall hold up this node alone.
#[derive(Default)]
struct PressureDetector {
    /// The most that was ours since the start, and the least that the tree had.
    extremes: Option<(u64, u64)>,
    /// `Room::ours` and `Room::written` at the last look that knew both.
    last: (u64, u64),
    /// For so many looks nobody knows who has what.
    inexact: u32,
}

impl PressureDetector {
    /// There is little room, and some comes back with the next checkpoint.  That is
    /// waited for, but not long: others could go on removing.
    fn should_wait(&mut self, room: &Measurement, store: &Store) -> bool {
        if room.ours.is_some() || room.free.bytes >= superblock::LOW_SPACE / 2 {
            self.inexact = 0;
            return false;
        }
        self.inexact = self.inexact.saturating_add(1);
        if self.inexact == 1 {
            store.trigger_checkpoint();
        }
        self.inexact <= INEXACT_MAX
    }

    /// They have when there is no room to speak of, and they took more than the tree;
    /// until there is some again, and apply has gone on with it.
    fn has_pressure(&mut self, room: &Measurement, was_active: bool) -> bool {
        let mut others_took_more = false;
        if let Some(ours) = room.ours {
            let (most, least) = self.extremes.unwrap_or((ours, room.file_bytes));
            // Space that vanishes as files are overwritten was not taken by other programs.
            let (was_ours, was_written) = std::mem::replace(&mut self.last, (ours, room.written));
            let copies = was_ours
                .saturating_sub(ours)
                .min(room.written - was_written);
            let most = most.saturating_sub(room.budget.map_or(0, |_| copies));
            let (most, least) = (most.max(ours), least.min(room.file_bytes));
            self.extremes = Some((most, least));
            // Neither is exact.
            others_took_more = most - ours > room.file_bytes - least + superblock::LOW_SPACE / 4;
        }
        let free = room.free.bytes;
        match was_active {
            true => free < superblock::LOW_SPACE || !room.is_consistent,
            false => free < superblock::LOW_SPACE / 2 && others_took_more,
        }
    }
}

async fn measure(consensus: &Consensus, conf: &watch::Receiver<Conf>) -> Option<Measurement> {
    let store = &consensus.store;
    let is_cow = store.data().is_cow();
    if is_cow {
        // Before apply is paused.  An error comes again below.
        let _ = block_in_place(|| store.data().exact_free_space());
    }
    // What an entry takes is charged before the disk has it.
    let between = store.between_entries().await;
    let measured = || {
        io::Result::Ok((
            store.log_and_meta_bytes()?,
            store.data().free_space()?,
            store.log_and_meta_bytes()?,
        ))
    };
    let (taken, room, still) = match measured() {
        Ok(measured) => measured,
        Err(e) => {
            log_warn!(e, "disk");
            return None;
        }
    };
    let map = match store.meta().space() {
        Ok(map) => map,
        Err(e) => {
            log_warn!(e, "metadata");
            return None;
        }
    };
    let totals = superblock::load(&store.meta().read()).ok()?;
    let limits = overwrite::load(&store.meta().read()).ok()?;
    let reserve = limits::reserve(conf.borrow().reserve, room.all);
    let placed = store.log().indirect().bytes();
    let kept = reserve.saturating_add(room.reserve_deficit + placed);
    // A disk that is full of contents still has room for names: half of the
    // reserve is theirs.
    let grows = map.growth.min(room.bytes.saturating_sub(reserve / 2));
    let metadata = map.free.saturating_add(grows).saturating_sub(map.needed);
    let free = Capacity {
        bytes: room.bytes.saturating_sub(kept),
        inodes: room.inodes.min(metadata / BLOCK),
    };
    // What is gone of the reserve is restored before anything else is taken.
    let bytes = totals.disk_blocks().saturating_mul(BLOCK);
    let bytes = bytes.saturating_add(room.bytes).saturating_sub(kept);
    let inodes = totals.records().saturating_add(free.inodes);
    let files = totals.used_blocks.saturating_mul(BLOCK);
    let ours = files.saturating_add(taken).saturating_add(room.bytes);
    Some(Measurement {
        capacity: Capacity { bytes, inodes },
        free,
        reserve,
        is_consistent: between.is_some(),
        file_bytes: files,
        ours: (taken == still && store.data().is_reclaimed()).then_some(ours),
        written: store.data().written(),
        budget: is_cow.then(|| overwrites::budget(room.bytes.saturating_sub(placed), reserve)),
        limits,
    })
}

/// The less is left, the more exact it has to be.
fn is_worth_reporting(
    reported: Option<Capacity>,
    now: Capacity,
    free: Capacity,
    reserve: u64,
) -> bool {
    let moved = |reported: u64, now: u64, free: u64, step: u64| {
        reported.abs_diff(now) > step.max((reported / 50).min(free / 8))
    };
    match reported {
        None => true,
        Some(reported) => {
            // Beyond the reserve one operation could take what is not there.
            reported.bytes > now.bytes.saturating_add(reserve / 2)
                || moved(reported.bytes, now.bytes, free.bytes, CAPACITY_STEP)
                || moved(reported.inodes, now.inodes, free.inodes, 1024)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_comes_from_other_programs() {
        const MIB: u64 = 1 << 20;
        let mut detector = PressureDetector::default();
        let mut active = |free, ours: Option<u64>, file_bytes, was_active| {
            let capacity = |mib| Capacity {
                bytes: mib * MIB,
                inodes: 9,
            };
            let room = Measurement {
                capacity: capacity(0),
                free: capacity(free),
                reserve: 0,
                is_consistent: true,
                file_bytes: file_bytes * MIB,
                ours: ours.map(|ours| ours * MIB),
                written: 0,
                budget: None,
                limits: OverwriteLimits::default(),
            };
            detector.has_pressure(&room, was_active)
        };
        // It was full before anybody looked.
        assert!(!active(0, Some(900), 500, false) && active(0, Some(900), 500, true));
        // The tree takes the last, and a little goes elsewhere.
        assert!(!active(100, Some(1000), 500, true));
        assert!(!active(0, Some(950), 550, false));
        // A file is removed, and then it is gone.
        assert!(!active(0, None, 500, false) && !active(50, Some(950), 500, false));
        assert!(!active(64, None, 500, true));
        // Others take it, and the tree what they leave, or gives back.
        assert!(!active(40, Some(930), 500, false) && active(0, Some(930), 500, false));
        assert!(active(0, Some(930), 530, true) && active(63, Some(930), 500, true));
        assert!(!active(64, Some(930), 499, true) && active(0, Some(930), 530, false));
    }
}
