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

const CHECK: Duration = Duration::from_millis(10);

const UNSURE_LOOKS: u32 = 3;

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
    let (mut told, mut told_crowded) = (None, None);
    let mut crowd = Crowd::default();
    let mut overwrites = overwrites::Reporter::default();
    loop {
        let (session, start) = (consensus.proposer.session(), traffic(&consensus));
        let room = match session {
            Some(_) => look(&consensus, &conf).await,
            None => None,
        };
        let due = room.as_ref().and_then(Room::step).map(|step| start + step);
        if let Some(room) = room.as_ref().filter(|room| room.is_whole) {
            for op in overwrites.report(&consensus, &room.limits, room.budget) {
                consensus.submit(op, FOREVER).await;
            }
        }
        if let Some(room) = room.filter(|room| !crowd.is_unsure(room, &consensus.store)) {
            // While apply stands the tree does not hear what it was told.
            let applied = || capacity::has_disk_pressure(&consensus.store.meta().read(), node);
            let was = told_crowded.unwrap_or_else(|| applied().unwrap_or(false));
            let is = crowd.is_crowded(&room, was);
            let mut mark = (is != was).then_some(Op::DiskPressure { node, active: is });
            let (mut ops, Capacity { bytes, inodes }) = (Vec::new(), room.holds);
            // Nobody shall go by the little that there is while others have the rest.
            ops.extend(mark.take_if(|_| is));
            if room.is_whole && worth_telling(told, room.holds, room.free, room.reserve) {
                told = Some(room.holds);
                ops.push(Op::Capacity {
                    node,
                    bytes,
                    inodes,
                });
            }
            ops.extend(mark);
            told_crowded = Some(is);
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
        sleep(CHECK).await;
        if traffic(consensus) >= due || metrics.changed().await.is_err() {
            return;
        }
    }
}

/// The disk of this node.
struct Room {
    /// What it can hold of the tree.
    holds: Capacity,
    /// What of that is free.
    free: Capacity,
    reserve: u64,
    /// Apply is between two entries: all of this belongs together.
    is_whole: bool,
    /// Bytes of the files of the tree.
    tree: u64,
    /// That, the log, the metadata, and all that is free: what others do not have.
    /// None while files are removed.
    ours: Option<u64>,
    /// Bytes written since the start.
    written: u64,
    /// Bytes that may be overwritten; None if that takes no space.
    budget: Option<u64>,
    limits: OverwriteLimits,
}

impl Room {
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
struct Crowd {
    /// The most that was ours since the start, and the least that the tree had.
    had: Option<(u64, u64)>,
    /// `Room::ours` and `Room::written` at the last look that knew both.
    last: (u64, u64),
    /// For so many looks nobody knows who has what.
    unsure: u32,
}

impl Crowd {
    /// There is little room, and some comes back with the next checkpoint.  That is
    /// waited for, but not long: others could go on removing.
    fn is_unsure(&mut self, room: &Room, store: &Store) -> bool {
        if room.ours.is_some() || room.free.bytes >= superblock::LOW_SPACE / 2 {
            self.unsure = 0;
            return false;
        }
        self.unsure = self.unsure.saturating_add(1);
        if self.unsure == 1 {
            store.trigger_checkpoint();
        }
        self.unsure <= UNSURE_LOOKS
    }

    /// They have when there is no room to speak of, and they took more than the tree;
    /// until there is some again, and apply has gone on with it.
    fn is_crowded(&mut self, room: &Room, was: bool) -> bool {
        let mut took_more = false;
        if let Some(ours) = room.ours {
            let (most, least) = self.had.unwrap_or((ours, room.tree));
            // Space that vanishes as files are overwritten was not taken by other programs.
            let (was_ours, was_written) = std::mem::replace(&mut self.last, (ours, room.written));
            let copies = was_ours
                .saturating_sub(ours)
                .min(room.written - was_written);
            let most = most.saturating_sub(room.budget.map_or(0, |_| copies));
            let (most, least) = (most.max(ours), least.min(room.tree));
            self.had = Some((most, least));
            // Neither is exact.
            took_more = most - ours > room.tree - least + superblock::LOW_SPACE / 4;
        }
        let free = room.free.bytes;
        match was {
            true => free < superblock::LOW_SPACE || !room.is_whole,
            false => free < superblock::LOW_SPACE / 2 && took_more,
        }
    }
}

async fn look(consensus: &Consensus, conf: &watch::Receiver<Conf>) -> Option<Room> {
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
    let tree = superblock::load(&store.meta().read()).ok()?;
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
    let bytes = tree.disk_blocks().saturating_mul(BLOCK);
    let bytes = bytes.saturating_add(room.bytes).saturating_sub(kept);
    let inodes = tree.records().saturating_add(free.inodes);
    let files = tree.used_blocks.saturating_mul(BLOCK);
    let ours = files.saturating_add(taken).saturating_add(room.bytes);
    Some(Room {
        holds: Capacity { bytes, inodes },
        free,
        reserve,
        is_whole: between.is_some(),
        tree: files,
        ours: (taken == still && store.data().is_reclaimed()).then_some(ours),
        written: store.data().written(),
        budget: is_cow.then(|| overwrites::budget(room.bytes.saturating_sub(placed), reserve)),
        limits,
    })
}

/// The less is left, the more exact it has to be.
fn worth_telling(told: Option<Capacity>, now: Capacity, free: Capacity, reserve: u64) -> bool {
    let moved = |told: u64, now: u64, free: u64, step: u64| {
        told.abs_diff(now) > step.max((told / 50).min(free / 8))
    };
    match told {
        None => true,
        Some(told) => {
            // Beyond the reserve one operation could take what is not there.
            told.bytes > now.bytes.saturating_add(reserve / 2)
                || moved(told.bytes, now.bytes, free.bytes, CAPACITY_STEP)
                || moved(told.inodes, now.inodes, free.inodes, 1024)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_filled_the_disk() {
        const MIB: u64 = 1 << 20;
        let mut crowd = Crowd::default();
        let mut is = |free, ours: Option<u64>, tree, was| {
            let capacity = |mib| Capacity {
                bytes: mib * MIB,
                inodes: 9,
            };
            let room = Room {
                holds: capacity(0),
                free: capacity(free),
                reserve: 0,
                is_whole: true,
                tree: tree * MIB,
                ours: ours.map(|ours| ours * MIB),
                written: 0,
                budget: None,
                limits: OverwriteLimits::default(),
            };
            crowd.is_crowded(&room, was)
        };
        // It was full before anybody looked.
        assert!(!is(0, Some(900), 500, false) && is(0, Some(900), 500, true));
        // The tree takes the last, and a little goes elsewhere.
        assert!(!is(100, Some(1000), 500, true));
        assert!(!is(0, Some(950), 550, false));
        // A file is removed, and then it is gone.
        assert!(!is(0, None, 500, false) && !is(50, Some(950), 500, false));
        assert!(!is(64, None, 500, true));
        // Others take it, and the tree what they leave, or gives back.
        assert!(!is(40, Some(930), 500, false) && is(0, Some(930), 500, false));
        assert!(is(0, Some(930), 530, true) && is(63, Some(930), 500, true));
        assert!(!is(64, Some(930), 499, true) && is(0, Some(930), 530, false));
    }
}
