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

//! Takes the snapshots of the schedules, and drops those that they no longer retain.
//!
//! Periods are numbered from 1970.  A schedule is examined once at the beginning of each period, and
//! is then either skipped or due until it has its snapshot.  Examining it later would catch the
//! first moment of a mistake, and let that snapshot displace a good one.  Every node keeps track, so
//! that a new leader continues and any node can tell that a schedule is overdue.

use super::shortage::Shortage;
use crate::env::clock::{Instant, unix_time};
use crate::env::task::block_in_place;
use crate::fs::op::Op;
use crate::fs::snapshot::{self, Snapshot};
use crate::fs::superblock::{self, Superblock};
use crate::meta::{MetaResult, View};
use crate::raft::Consensus;
use crate::util::Mutex;
use common::ctl::snapshot::{Period, Utc};
use common::log_warnx;
use common::snapshot::{SNAPSHOTS_MAX, Schedule, SnapshotKind};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A schedule is overdue when it has been due for its period and this long.
const OVERDUE_AFTER: Duration = Duration::from_secs(10);

/// What the scheduler has to tell the administrator.
#[derive(Clone, Default)]
pub struct ScheduleStatus {
    /// The schedules that are due, and since when.
    due: Vec<(Period, Instant)>,
    /// The limit on the number of snapshots prevents one that is due.
    is_blocked: bool,
}

impl ScheduleStatus {
    pub fn limit_alarm(&self) -> Option<String> {
        self.is_blocked.then(limit_message)
    }

    /// The schedules that are overdue for an unknown reason, each with its delay.
    pub fn overdue(&self) -> impl Iterator<Item = (Period, Duration)> + '_ {
        let delays = self.due.iter().map(|(period, at)| (*period, at.elapsed()));
        let is_late = |(period, delay): &(Period, Duration)| {
            delay.saturating_sub(OVERDUE_AFTER).as_secs() >= period.0
        };
        delays.filter(is_late).filter(|_| !self.is_blocked)
    }
}

fn limit_message() -> String {
    format!("snapshots: limit of {SNAPSHOTS_MAX} reached: a schedule cannot take its snapshot")
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The number of the period in which the schedule was last examined.
    examined: Option<u64>,
    /// The ID of its newest snapshot.
    newest: Option<u64>,
    due_since: Option<Instant>,
}

impl Progress {
    /// Updates and returns whether the schedule must take a snapshot.  It becomes due only at the
    /// first call in period `number`, if it then `lacks` one.  It stays due until it no longer
    /// lacks one, or the ID of its `newest` snapshot changes.
    fn update_due(&mut self, number: u64, newest: Option<u64>, lacks: bool) -> bool {
        if std::mem::replace(&mut self.newest, newest) != newest || !lacks {
            self.due_since = None;
        }
        if self.examined.replace(number) != Some(number) && lacks {
            self.due_since.get_or_insert_with(Instant::now);
        }
        self.due_since.is_some()
    }
}

pub struct Scheduler {
    status: Arc<Mutex<ScheduleStatus>>,
    /// By period.
    schedules: BTreeMap<u64, Progress>,
    shortage: Shortage,
    /// The commit index and the leadership with which there was last nothing to do.
    idle_at: Option<(u64, bool)>,
}

impl Scheduler {
    pub fn new(status: Arc<Mutex<ScheduleStatus>>) -> Scheduler {
        Scheduler {
            status,
            schedules: BTreeMap::new(),
            shortage: Shortage::default(),
            idle_at: None,
        }
    }

    /// Updates the progress of the snapshot schedules, on every node.  On the leader, returns the
    /// next operation to commit: it takes a snapshot, or announces or drops old ones.
    pub fn next_op(&mut self, consensus: &Consensus) -> MetaResult<Option<Op>> {
        let leads = consensus.raft.is_leader() && !consensus.store.is_resyncing();
        let now = unix_time().as_secs();
        let state = Some((consensus.store.committed(), leads));
        let is_examined = |(period, p): (&u64, &Progress)| p.examined == now.checked_div(*period);
        if self.idle_at == state && self.schedules.iter().all(is_examined) {
            return Ok(None);
        }
        self.idle_at = None;
        let meta = consensus.store.meta();
        let may_act = leads && has_applied_earlier_terms(consensus);
        let op = block_in_place(|| {
            self.shortage.observe(&meta.read(), may_act)?;
            let op = self.plan(&meta.read(), now, leads)?.filter(|_| may_act);
            // Retention comes first: it may free enough.
            let is_retention = matches!(op, Some(Op::DropSnapshot { .. }));
            if !may_act || is_retention {
                return Ok(op);
            }
            MetaResult::Ok(self.shortage.next_op(meta)?.or(op))
        })?;
        let is_idle = op.is_none() && may_act == leads && !self.shortage.is_waiting();
        self.idle_at = state.filter(|_| is_idle);
        Ok(op)
    }

    /// Updates the progress of all schedules at the time `now`, and returns their next operation.
    fn plan(&mut self, v: &View<'_>, now: u64, leads: bool) -> MetaResult<Option<Op>> {
        let schedules = snapshot::schedules(v)?;
        let exists = |period: &u64| schedules.iter().any(|s| s.period == *period);
        self.schedules.retain(|period, _| exists(period));
        let mut all = if schedules.is_empty() {
            Vec::new()
        } else {
            snapshot::list(v)?
        };
        all.retain(|s| !s.is_dropped && s.kind != SnapshotKind::Temporary);
        let counts = |s: &&Snapshot| s.kind.shares_limit(SnapshotKind::Named);
        let is_full = all.iter().filter(counts).count() >= SNAPSHOTS_MAX;
        let mut drop = None;
        let mut take = None;
        let mut due = Vec::new();
        for Schedule { period, keep } in schedules {
            let kind = SnapshotKind::Scheduled { period };
            let number = now / period.max(1);
            let own: Vec<&Snapshot> = all.iter().filter(|s| s.kind == kind).collect();
            let name = name(period, number);
            let is_needed = match own.last() {
                Some(newest) if covers(newest.time.sec, period, number) => false,
                Some(newest) => snapshot::has_changed_since(v, newest.id)?,
                None => true,
            };
            let lacks = is_needed && all.iter().all(|s| s.name != name);
            let progress = self.schedules.entry(period).or_default();
            let is_due = progress.update_due(number, own.last().map(|s| s.id), lacks);
            due.extend(progress.due_since.map(|at| (Period(period), at)));
            // At the limit, the snapshot that the next one would displace goes first.
            let keep = (keep as usize).saturating_sub(usize::from(is_due && is_full));
            for old in own.iter().rev().skip(keep.max(1)) {
                if !snapshot::is_protected(v, old)? {
                    drop = Some(Op::DropSnapshot { id: old.id });
                }
            }
            // Longer periods come first, so that a short one cannot starve them.
            let can_take =
                |sup: Superblock| snapshot::has_space(&all, &sup) && sup.leaves_bits_for_slots();
            if is_due && !is_full && can_take(superblock::load(v)?) {
                let pin = None;
                take = Some(Op::TakeSnapshot { name, kind, pin });
            }
        }
        let is_blocked = is_full && !due.is_empty() && drop.is_none();
        let mut status = self.status.lock();
        if is_blocked && !status.is_blocked && leads {
            log_warnx!("{}", limit_message());
        }
        status.due = due;
        status.is_blocked = is_blocked;
        Ok(drop.or(take))
    }
}

/// Whether the leader's state includes all that earlier leaders have committed.
fn has_applied_earlier_terms(consensus: &Consensus) -> bool {
    let m = consensus.metrics();
    let applied = m.last_applied.map(|id| id.leader_id.term);
    applied == Some(m.current_term)
}

/// Whether a snapshot from `time` makes one in period `number` needless.  One from the next period
/// does too, because clocks differ.  A later one is from a clock that was wrong, and must not stop
/// the schedule.
fn covers(time: i64, period: u64, number: u64) -> bool {
    let own = u64::try_from(time).unwrap_or(0) / period.max(1);
    matches!(own.checked_sub(number), Some(0 | 1))
}

/// The name of the snapshot for the period with this number, such as `1h-20261226T0500Z`.
fn name(period: u64, number: u64) -> String {
    let start = Utc((number * period) as i64).compact();
    match start
        .strip_suffix("00Z")
        .filter(|_| period.is_multiple_of(60))
    {
        Some(minute) => format!("{}-{minute}Z", Period(period)),
        None => format!("{}-{start}", Period(period)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        let time = 1_798_261_200;
        assert_eq!(name(3600, time / 3600), "1h-20261226T0500Z");
        assert_eq!(name(1, time), "1s-20261226T050000Z");
        assert_eq!(name(86400, time / 86400), "1d-20261226T0000Z");
    }

    #[test]
    fn clock_steps() {
        let needless = [8, 9, 10, 11].map(|number| covers(605, 60, number));
        assert_eq!(needless, [false, true, true, false]);
    }

    #[test]
    fn due_only_from_the_beginning_of_a_period() {
        let mut progress = Progress::default();
        assert!(progress.update_due(1, None, true) && progress.update_due(1, None, true));
        assert!(!progress.update_due(1, Some(7), false));
        assert!(!progress.update_due(1, None, true), "dropped by hand");
        assert!(!progress.update_due(2, Some(5), false));
        assert!(
            !progress.update_due(2, Some(5), true),
            "changed in the period"
        );
        assert!(progress.update_due(3, Some(5), true));
        let since = progress.due_since;
        assert!(progress.update_due(4, Some(5), true) && progress.due_since == since);
    }

    #[test]
    fn overdue_after_a_whole_period() {
        let since = Instant::now().checked_sub(OVERDUE_AFTER + Duration::from_secs(2));
        let due = [1, 3600].map(|period| (Period(period), since.unwrap()));
        let status = ScheduleStatus {
            due: due.into(),
            ..ScheduleStatus::default()
        };
        let late: Vec<_> = status.overdue().map(|(period, _)| period).collect();
        assert_eq!(late, [Period(1)]);
    }
}
