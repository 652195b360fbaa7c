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

//! Dropping scheduled snapshots for lack of space, before their schedule would.
//!
//! The leader chooses them (space/shortage.rs), announces them, and drops them after their grace
//! time.  Apply checks again that each may go, because a hold may have come in between.

use super::{is_protected, list, schedules};
use crate::fs::OpResult;
use crate::fs::execution::Execution;
use crate::meta::schema::{EARLY_DROPS, GRACES};
use crate::meta::{MetaResult, View};
use common::fs::{FsError, Time};
use common::snapshot::{Grace, SnapshotKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyDrops {
    /// The IDs of the snapshots that are to be dropped, each with the time of its announcement.
    pub announced: Vec<(u64, Time)>,
    /// How many were dropped since the alarm was dismissed, and the name of the last.
    pub dropped: u64,
    pub last_dropped: String,
}

pub fn early_drops(v: &View<'_>) -> MetaResult<EarlyDrops> {
    Ok(v.load(EARLY_DROPS, "early drops")?.unwrap_or_default())
}

/// The grace times that differ from the default, each with the period of its schedule.
fn graces(v: &View<'_>) -> MetaResult<Vec<(u64, Grace)>> {
    Ok(v.load(GRACES, "grace times")?.unwrap_or_default())
}

/// How long after the announcement a snapshot of the schedule with this period may be dropped for
/// lack of space.  The setting stays when the schedule is ended.
pub fn grace(v: &View<'_>, period: u64) -> MetaResult<Grace> {
    let found = graces(v)?.into_iter().find(|(own, _)| *own == period);
    Ok(found.map_or(Grace::DEFAULT, |(_, grace)| grace))
}

/// The snapshots that may be dropped early, by ID, with their grace times in seconds.  They exclude
/// the newest of each schedule, also of an ended one.
pub fn graces_of_droppable(v: &View<'_>) -> MetaResult<BTreeMap<u64, u64>> {
    let mut periods = BTreeSet::new();
    let mut droppable = BTreeMap::new();
    for snapshot in list(v)?.iter().rev().filter(|s| !s.is_dropped) {
        if let SnapshotKind::Scheduled { period } = snapshot.kind {
            let is_newest = periods.insert(period);
            if !is_newest && !is_protected(v, snapshot)? {
                let seconds = grace(v, period)?.seconds();
                droppable.extend(seconds.map(|seconds| (snapshot.id, seconds)));
            }
        }
    }
    Ok(droppable)
}

impl Execution<'_, '_> {
    /// Sets how long after the announcement a snapshot with this period may be dropped early.  Also
    /// forgets the grace times of periods that have neither a schedule nor a snapshot.
    pub(in crate::fs) fn set_grace(&mut self, period: u64, grace: Grace) -> MetaResult<()> {
        let schedules = schedules(self.tx)?;
        let snapshots = list(self.tx)?;
        let mut all = graces(self.tx)?;
        all.retain(|(own, _)| *own != period);
        all.push((period, grace));
        all.retain(|&(period, grace)| {
            let kind = SnapshotKind::Scheduled { period };
            let is_scheduled = schedules.iter().any(|s| s.period == period);
            grace != Grace::DEFAULT && (is_scheduled || snapshots.iter().any(|s| s.kind == kind))
        });
        if all.is_empty() {
            self.tx.delete(GRACES)
        } else {
            self.tx.save(GRACES, &all, "grace times")
        }
    }

    /// Replaces the list of the snapshots that are to be dropped for lack of space.  One that was
    /// already listed keeps the time of its announcement, from which its grace time runs.
    pub(in crate::fs) fn announce_drops(&mut self, ids: &[u64]) -> MetaResult<()> {
        let mut drops = early_drops(self.tx)?;
        let before = BTreeMap::from_iter(drops.announced);
        let with_time = |id: &u64| (*id, before.get(id).copied().unwrap_or(self.time));
        drops.announced = ids.iter().map(with_time).collect();
        self.put_early_drops(&drops)
    }

    /// Drops these snapshots for lack of space, and counts them for the alarm.  Fails with `Busy`,
    /// and drops none, unless each was announced and may still go: a hold may have come in between.
    pub(in crate::fs) fn drop_early(&mut self, ids: &[u64]) -> OpResult<()> {
        let mut drops = early_drops(self.tx)?;
        let droppable = graces_of_droppable(self.tx)?;
        let is_announced = |id: &u64| drops.announced.iter().any(|(own, _)| own == id);
        if !ids
            .iter()
            .all(|id| is_announced(id) && droppable.contains_key(id))
        {
            return Err(FsError::Busy.into());
        }
        for snapshot in list(self.tx)?.into_iter().filter(|s| ids.contains(&s.id)) {
            self.drop_snapshot(snapshot.id)?;
            drops.dropped += 1;
            drops.last_dropped = snapshot.name;
        }
        drops.announced.clear();
        Ok(self.put_early_drops(&drops)?)
    }

    /// Ends the alarm about snapshots that were dropped early.  Announced drops stay announced.
    pub(in crate::fs) fn dismiss_drops(&mut self) -> MetaResult<()> {
        let drops = EarlyDrops {
            announced: early_drops(self.tx)?.announced,
            ..EarlyDrops::default()
        };
        self.put_early_drops(&drops)
    }

    fn put_early_drops(&mut self, drops: &EarlyDrops) -> MetaResult<()> {
        if *drops == EarlyDrops::default() {
            self.tx.delete(EARLY_DROPS)
        } else {
            self.tx.save(EARLY_DROPS, drops, "early drops")
        }
    }
}
