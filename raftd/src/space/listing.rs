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

//! The records of dfsctl show snapshots, for a running node and a stopped one.

use crate::env::clock::now;
use crate::fs::snapshot::{self, Snapshot};
use crate::fs::superblock;
use crate::meta::{MetaResult, View};
use common::ctl::CtlRep;
use common::ctl::snapshot::{CtlSchedule, CtlSnapshot, CtlSnapshotTotals, SnapshotState};
use common::snapshot::{Schedule, SnapshotKind};

/// Each snapshot, each schedule, and the totals.
pub fn records(v: &View<'_>) -> MetaResult<Vec<CtlRep>> {
    let mut records = Vec::new();
    for snapshot in snapshot::list(v)? {
        records.push(CtlRep::Snapshot(describe(v, snapshot)?));
    }
    for Schedule { period, keep } in snapshot::schedules(v)? {
        let grace = snapshot::grace(v, period)?;
        records.push(CtlRep::Schedule(CtlSchedule {
            period,
            keep,
            grace,
        }));
    }
    records.push(CtlRep::SnapshotTotals(totals(v)?));
    Ok(records)
}

pub fn describe(v: &View<'_>, snapshot: Snapshot) -> MetaResult<CtlSnapshot> {
    let holds = snapshot::holds(v, snapshot.id)?;
    Ok(CtlSnapshot {
        state: match snapshot.kind {
            _ if snapshot.is_dropped => SnapshotState::Dropping,
            SnapshotKind::Temporary => SnapshotState::Temporary,
            _ if holds.as_ref().is_some_and(|holds| holds.is_manual) => SnapshotState::Held,
            _ if snapshot::is_pinned(v, &snapshot)? => SnapshotState::InUse,
            _ => SnapshotState::Ready,
        },
        is_held: holds.is_some(),
        name: snapshot.name,
        time: snapshot.time.sec,
        index: snapshot.id,
        kept_bytes: snapshot.kept.size(),
        period: match snapshot.kind {
            SnapshotKind::Scheduled { period } => Some(period),
            _ => None,
        },
    })
}

/// Sums up the snapshots for dfsctl.  The count and the age of the newest leave out temporary and
/// dropped ones.
pub fn totals(v: &View<'_>) -> MetaResult<CtlSnapshotTotals> {
    let mut lasting = snapshot::list(v)?;
    lasting.retain(|s| !s.is_dropped && s.kind != SnapshotKind::Temporary);
    let age = |s: &Snapshot| now().sec.saturating_sub(s.time.sec).max(0) as u64;
    Ok(CtlSnapshotTotals {
        count: lasting.len() as u64,
        age: lasting.last().map(age),
        kept_bytes: superblock::load(v)?.snapshots.kept.size(),
    })
}
