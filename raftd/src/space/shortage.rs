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

//! Chooses the scheduled snapshots to drop when less than a tenth of the file system is free.
//!
//! They are the oldest that may go, and as few as end the shortage; if all of them would not, none
//! goes.  A snapshot that keeps nothing may have to go so that a later one frees something.  So the
//! unit of a forecast is a *run*: consecutive snapshots that may all be dropped.
//!
//! The grace time runs on the leader's monotonic clock, and begins again with each leader, so that
//! no step of a clock can shorten it.

use crate::env::clock::Instant;
use crate::fs::op::Op;
use crate::fs::snapshot::{self, Snapshot};
use crate::fs::superblock::{self, Capacity, Kept, Superblock};
use crate::fs::{minfree, trim};
use crate::meta::{Meta, MetaResult, View};
use common::fs::BLOCK;
use common::log_warnx;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub const CAUSE: &str = "less than a tenth of the file system is free";
/// Space is short if less than this part of the capacity is free.
const SHORT_SHARE: u64 = 10;
/// Freed files stay on each disk until its next checkpoint, and reduce the capacity for so long.
const RECLAIM_TIME: Duration = Duration::from_secs(45);
/// The pause between two forecasts is this long at least, and so many times their duration.
const FORECAST_INTERVAL: Duration = Duration::from_secs(1);
const FORECAST_PAUSES: u32 = 20;

/// Consecutive snapshots that may be dropped, and the one before them.
struct Run {
    heir: Option<Snapshot>,
    snapshots: Vec<Snapshot>,
}

#[derive(Default)]
pub struct Shortage {
    last: Superblock,
    /// The capacity before each recent purge.
    capacities: VecDeque<(Instant, Capacity)>,
    next_forecast: Option<Instant>,
    /// When this leader first saw each announced snapshot, by ID.
    announced: BTreeMap<u64, Instant>,
    /// `next_op` has put off its decision.
    is_waiting: bool,
}

impl Shortage {
    /// Notes the usage and the capacity for `next_op`; followers do so too, in case they become the
    /// leader.  If this node `leads`, also starts the grace time of each newly announced drop.
    pub fn observe(&mut self, v: &View<'_>, leads: bool) -> MetaResult<()> {
        let sup = minfree::subtract(v, superblock::load(v)?)?;
        let before = std::mem::replace(&mut self.last, sup);
        if sup.snapshots.kept.blocks < before.snapshots.kept.blocks {
            let capacity = before.usable().map(|capacity| (Instant::now(), capacity));
            self.capacities.extend(capacity);
        }
        let is_recent = |(at, _): &(Instant, _)| at.elapsed() < RECLAIM_TIME;
        self.capacities.retain(is_recent);
        self.is_waiting = false;
        let known = std::mem::take(&mut self.announced);
        if leads {
            for (id, _) in snapshot::early_drops(v)?.announced {
                let since = known.get(&id).copied().unwrap_or_else(Instant::now);
                self.announced.insert(id, since);
            }
        }
        Ok(())
    }

    /// Whether `next_op` must be called again even if the state does not change.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// While space is short, returns the operation that announces which snapshots will be dropped
    /// or, after their grace time, drops them.  Withdraws the announcement when the shortage ends.
    /// Call `observe` first.
    pub fn next_op(&mut self, meta: &Meta) -> MetaResult<Option<Op>> {
        let sup = self.last;
        let is_short = |capacity: &Capacity| !suffices(&sup, *capacity, Kept::default());
        let Some(now) = sup.usable().filter(is_short) else {
            return Ok((!self.announced.is_empty()).then(|| Op::AnnounceDrops(Vec::new())));
        };
        let began = Instant::now();
        self.is_waiting = true;
        if self.next_forecast.is_some_and(|at| began < at) || is_freeing(&meta.read(), &sup)? {
            return Ok(None);
        }
        let capacity = self.capacities.iter().fold(now, |a, (_, b)| Capacity {
            bytes: a.bytes.max(b.bytes),
            inodes: a.inodes.max(b.inodes),
        });
        let graces = snapshot::graces_of_droppable(&meta.read())?;
        let runs = runs(&meta.read(), &graces)?;
        let victims = choose(meta, runs, |gain| suffices(&sup, capacity, gain))?;
        let pause = FORECAST_INTERVAL.max(began.elapsed() * FORECAST_PAUSES);
        self.next_forecast = Some(Instant::now() + pause);
        self.is_waiting = !victims.is_empty() || !self.capacities.is_empty();

        let ids = Vec::from_iter(victims.iter().map(|s| s.id));
        if !ids.iter().eq(self.announced.keys()) {
            let is_new = |s: &&Snapshot| !self.announced.contains_key(&s.id);
            for snapshot in victims.iter().filter(is_new) {
                log_warnx!("snapshot {}: to be dropped: {CAUSE}", snapshot.name);
            }
            self.is_waiting = true;
            return Ok(Some(Op::AnnounceDrops(ids)));
        }
        let is_due = |(id, since): (&u64, &Instant)| {
            graces
                .get(id)
                .is_some_and(|grace| since.elapsed().as_secs() >= *grace)
        };
        if ids.is_empty() || !self.announced.iter().all(is_due) {
            return Ok(None);
        }
        for snapshot in victims {
            log_warnx!("snapshot {}: dropped: {CAUSE}", snapshot.name);
        }
        Ok(Some(Op::DropEarly(ids)))
    }
}

/// Whether space is being freed, or some was freed after `sup` was read.
fn is_freeing(v: &View<'_>, sup: &Superblock) -> MetaResult<bool> {
    let has_freed = superblock::load(v)?.disk_blocks() < sup.disk_blocks();
    Ok(has_freed || snapshot::is_purge_due(v)? || trim::is_due(v).unwrap_or(false))
}

/// Splits the snapshots whose IDs are in `droppable` into runs of consecutive ones, oldest first.
/// Each run has the snapshot before it, which stays.
fn runs(v: &View<'_>, droppable: &BTreeMap<u64, u64>) -> MetaResult<Vec<Run>> {
    let run = |heir| Run {
        heir,
        snapshots: Vec::new(),
    };
    let mut runs = vec![run(None)];
    for snapshot in snapshot::list(v)? {
        match runs.last_mut() {
            Some(run) if droppable.contains_key(&snapshot.id) => run.snapshots.push(snapshot),
            _ => runs.push(run(Some(snapshot))),
        }
    }
    runs.retain(|run| !run.snapshots.is_empty());
    Ok(runs)
}

/// Chooses the oldest snapshots whose removal frees an amount of space that `is_enough`, and
/// returns them oldest first.  Returns none if even all of `runs` would not suffice.
fn choose(
    meta: &Meta,
    runs: Vec<Run>,
    is_enough: impl Fn(Kept) -> bool,
) -> MetaResult<Vec<Snapshot>> {
    let at_most = sum(runs.iter().map(|run| snapshot::kept_by(&run.snapshots)));
    if is_enough(Kept::default()) || !is_enough(at_most) {
        return Ok(Vec::new());
    }
    let mut chosen = Vec::new();
    let mut total = Kept::default();
    for run in runs {
        let gain = run.frees(meta, run.snapshots.len())?;
        total.add(gain);
        chosen.push((run, gain));
        if is_enough(total) {
            break;
        }
    }
    if !is_enough(total) {
        return Ok(Vec::new());
    }
    // Spare the newest snapshots of each run, as far as the rest suffices.
    let mut victims = Vec::new();
    let mut later = Kept::default();
    while let Some((mut run, mut gain)) = chosen.pop() {
        let others = sum(chosen.iter().map(|(_, gain)| *gain).chain([later]));
        let mut low = 0;
        let mut high = run.snapshots.len();
        while low < high {
            let count = low.midpoint(high);
            let less = run.frees(meta, count)?;
            if is_enough(sum([others, less])) {
                high = count;
                gain = less;
            } else {
                low = count + 1;
            }
        }
        later.add(gain);
        run.snapshots.truncate(high);
        victims.splice(0..0, run.snapshots);
    }
    Ok(victims)
}

impl Run {
    /// The space that dropping its first `count` snapshots frees.
    fn frees(&self, meta: &Meta, count: usize) -> MetaResult<Kept> {
        let dropped = self.snapshots.get(..count).unwrap_or_default();
        match &self.heir {
            Some(heir) => snapshot::freed_by(meta, heir, dropped),
            None => Ok(snapshot::kept_by(dropped)),
        }
    }
}

fn sum(parts: impl IntoIterator<Item = Kept>) -> Kept {
    let mut total = Kept::default();
    parts.into_iter().for_each(|part| total.add(part));
    total
}

/// Whether at least 1/`SHORT_SHARE` of the `capacity` is free, both in bytes and in records, once
/// `gain` is freed.
fn suffices(sup: &Superblock, capacity: Capacity, gain: Kept) -> bool {
    let is_enough = |all: u64, used: u64, gain: u64| {
        all.saturating_sub(used.saturating_sub(gain)) >= all / SHORT_SHARE
    };
    let blocks = gain.size() / BLOCK;
    is_enough(capacity.bytes / BLOCK, sup.disk_blocks(), blocks)
        && is_enough(capacity.inodes, sup.records(), gain.records())
}
