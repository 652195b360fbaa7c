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

//! Chooses the scheduled snapshot to drop when less than a tenth of the file system is free.
//!
//! A snapshot that keeps nothing may have to go so that a later one frees something.  So the unit
//! of judgement is a *run*: consecutive snapshots that may all be dropped.  The oldest snapshot of
//! a run is dropped if the whole run would free enough to matter.

use crate::env::clock::Instant;
use crate::fs::snapshot::{self, Snapshot};
use crate::fs::superblock::{self, Capacity, Kept, Superblock};
use crate::fs::trim;
use crate::meta::{Meta, MetaResult, View};
use common::fs::BLOCK;
use common::snapshot::SnapshotKind;
use std::collections::VecDeque;
use std::time::Duration;

/// Space is short if less than this part of the capacity is free.
const SHORT_SHARE: u64 = 10;
/// Freeing this part of the capacity matters, and so does doubling the free space.
const GAIN_SHARE: u64 = 100;
/// Freed files stay on each disk until its next checkpoint, and reduce the capacity for so long.
const RECLAIM_TIME: Duration = Duration::from_secs(45);
/// The pause after a forecast which showed that nothing would be gained.
const FORECAST_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Shortage {
    last: Superblock,
    /// The capacity before each recent purge.
    capacities: VecDeque<(Instant, Capacity)>,
    futile_at: Option<Instant>,
    /// `victim` has put off its decision.
    is_waiting: bool,
}

impl Shortage {
    /// Notes the current figures.  Followers do so too, in case they become the leader.
    pub fn observe(&mut self, v: &View<'_>) -> MetaResult<()> {
        let sup = superblock::load(v)?;
        let before = std::mem::replace(&mut self.last, sup);
        if sup.snapshots.kept.blocks < before.snapshots.kept.blocks {
            let capacity = before.usable().map(|capacity| (Instant::now(), capacity));
            self.capacities.extend(capacity);
        }
        let is_recent = |(at, _): &(Instant, _)| at.elapsed() < RECLAIM_TIME;
        self.capacities.retain(is_recent);
        self.is_waiting = false;
        Ok(())
    }

    /// Whether `victim` must be called again even if the state does not change.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// The snapshot to drop now, if any.  Call `observe` first.
    pub fn victim(&mut self, meta: &Meta) -> MetaResult<Option<Snapshot>> {
        let sup = self.last;
        let Some(now) = sup
            .usable()
            .filter(|c| matters(&sup, *c, sup.snapshots.kept))
        else {
            return Ok(None);
        };
        let capacity = self.capacities.iter().fold(now, |a, (_, b)| Capacity {
            bytes: a.bytes.max(b.bytes),
            inodes: a.inodes.max(b.inodes),
        });
        let is_pausing = (self.futile_at).is_some_and(|at| at.elapsed() < FORECAST_INTERVAL);
        if is_pausing || !matters(&sup, capacity, sup.snapshots.kept) {
            self.is_waiting = true;
            return Ok(None);
        }
        let runs = runs(&meta.read(), &sup)?;
        for (heir, run) in runs {
            let mut gain = snapshot::kept_by(&run);
            if let Some(heir) = heir.filter(|_| matters(&sup, capacity, gain)) {
                gain = snapshot::freed_by(meta, &heir, &run)?;
                self.futile_at = Some(Instant::now());
            }
            if matters(&sup, capacity, gain) {
                self.futile_at = None;
                return Ok(run.into_iter().next());
            }
        }
        Ok(None)
    }
}

/// The runs, oldest first, each with the snapshot before it.  Empty while space is being freed, or
/// if some was freed after `sup` was read.
fn runs(v: &View<'_>, sup: &Superblock) -> MetaResult<Vec<(Option<Snapshot>, Vec<Snapshot>)>> {
    let has_freed = superblock::load(v)?.disk_blocks() < sup.disk_blocks();
    if has_freed || snapshot::is_purge_due(v)? || trim::is_due(v).unwrap_or(false) {
        return Ok(Vec::new());
    }
    let mut runs = vec![(None, Vec::new())];
    for snapshot in snapshot::list(v)? {
        let is_scheduled = matches!(snapshot.kind, SnapshotKind::Scheduled { .. });
        let may_drop = is_scheduled && !snapshot::is_pinned(v, &snapshot)?;
        match runs.last_mut().filter(|_| may_drop) {
            Some((_, run)) => run.push(snapshot),
            None => runs.push((Some(snapshot), Vec::new())),
        }
    }
    Ok(runs)
}

/// Whether bytes or records are short, and freeing `gain` would make a difference to them.
fn matters(sup: &Superblock, capacity: Capacity, gain: Kept) -> bool {
    let helps = |all: u64, used: u64, gain: u64| {
        let free = all.saturating_sub(used);
        free < all / SHORT_SHARE && gain > free.min(all / GAIN_SHARE)
    };
    let blocks = gain.size() / BLOCK;
    helps(capacity.bytes / BLOCK, sup.disk_blocks(), blocks)
        || helps(capacity.inodes, sup.records(), gain.records())
}
