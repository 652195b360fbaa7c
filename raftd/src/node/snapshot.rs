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

//! The snapshot commands of dfsctl, and what health and the metrics say about snapshots.

use super::status::{QUOTA_TIMEOUT, SHOW_TIMEOUT};
use super::Node;
use crate::env::clock::now;
use crate::fs::op::Op;
use crate::fs::snapshot::{self, Snapshot};
use crate::fs::superblock;
use crate::meta::{MetaResult, View};
use crate::store::fs_error;
use common::ctl::health::{CtlProblem, Severity};
use common::ctl::snapshot::{CtlSnapshot, CtlSnapshotTotals, Period, SnapshotState};
use common::ctl::CtlRep;
use common::fs::FsError;
use common::snapshot::{Schedule, SnapshotKind, SCHEDULES_MAX, SNAPSHOTS_MAX};

/// The kind of all problems with snapshots.
pub const SNAPSHOT: &str = "snapshot";

const NOT_CURRENT: &str = "this node is not current: the list may be outdated";

impl Node {
    /// The operation conflicts with all delegations, so it follows all that was acknowledged.
    pub(super) async fn take_snapshot(&self, name: String) -> Result<(), String> {
        self.prepare_snapshot_command().await?;
        let (kind, pin) = (SnapshotKind::Named, None);
        let op = Op::TakeSnapshot { name, kind, pin };
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        done.map_err(|e| match e {
            FsError::Exists => "snapshot exists: drop it, or use another name".into(),
            FsError::NoSpace => "file system full: delete files first".into(),
            FsError::TooBig => {
                "inode numbers exceed 48 bits: copy the files to a new cluster".into()
            }
            FsError::TooManyLinks => format!("limit of {SNAPSHOTS_MAX} reached: drop a snapshot"),
            e => explain(e),
        })
    }

    pub(super) async fn drop_snapshot(&self, name: &str) -> Result<(), String> {
        self.prepare_snapshot_command().await?;
        let found = snapshot::find(&self.consensus.store.meta().read(), name.as_bytes());
        let op = match found.map_err(fs_error) {
            Ok(found) => found.map(|s| Op::DropSnapshot { id: s.id }),
            Err(e) => return Err(explain(e)),
        };
        let done = match op {
            Some(op) => self.consensus.commit(op, QUOTA_TIMEOUT).await,
            None => Err(FsError::NotFound),
        };
        done.map_err(|e| match e {
            FsError::NotFound => "no such snapshot: see dfsctl show snapshots".into(),
            FsError::Busy => "snapshot in use: end the command that reads it".into(),
            e => explain(e),
        })
    }

    pub(super) async fn set_schedule(&self, schedule: Schedule) -> Result<(), String> {
        if !Period(schedule.period).is_valid() {
            return Err(explain(FsError::Invalid));
        }
        self.prepare_snapshot_command().await?;
        let op = Op::SetSchedule(schedule);
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        done.map_err(|e| match e {
            FsError::NotFound => "no such schedule: see dfsctl show snapshots".into(),
            FsError::TooManyLinks => format!(
                "at most {SCHEDULES_MAX} schedules can keep at most {SNAPSHOTS_MAX} snapshots in all"
            ),
            e => explain(e),
        })
    }

    /// Makes the local state current.
    async fn prepare_snapshot_command(&self) -> Result<(), String> {
        let synced = self.consensus.sync(QUOTA_TIMEOUT).await;
        // Nothing is proposed yet, so the outcome is certain.
        synced.map_err(|_| "no quorum, or this node is not current: see dfsctl status".into())
    }

    /// The records of dfsctl show snapshots.  They come from one state, so the sizes add up.
    pub(super) async fn show_snapshots(&self) -> Result<Vec<CtlRep>, FsError> {
        let is_current = self.consensus.sync(SHOW_TIMEOUT).await.is_ok();
        let warning = (!is_current).then(|| CtlRep::Warning(NOT_CURRENT.into()));
        let records = records(&self.consensus.store.meta().read()).map_err(fs_error)?;
        Ok(warning.into_iter().chain(records).collect())
    }

    /// A problem of the cluster for each schedule that is overdue.
    pub(super) fn overdue_schedules(&self) -> Vec<CtlProblem> {
        let status = self.schedules.lock();
        let problems = status.overdue().map(|(period, delay)| {
            let delay = delay.as_secs();
            let text = format!("schedule every {period}: snapshot overdue for {delay} s");
            let remedy = "check the quorum, the free space, and the clocks of the nodes";
            CtlProblem::new(Severity::Warning, SNAPSHOT, text, remedy)
        });
        problems.collect()
    }
}

fn explain(error: FsError) -> String {
    match error {
        FsError::TimedOut => "timed out, but may take effect: see dfsctl show snapshots".into(),
        error => error.to_string(),
    }
}

fn records(v: &View<'_>) -> MetaResult<Vec<CtlRep>> {
    let mut records = Vec::new();
    for snapshot in snapshot::list(v)? {
        records.push(CtlRep::Snapshot(CtlSnapshot {
            state: state(v, &snapshot)?,
            name: snapshot.name,
            time: snapshot.time.sec,
            index: snapshot.id,
            kept_bytes: snapshot.kept.size(),
            period: match snapshot.kind {
                SnapshotKind::Scheduled { period } => Some(period),
                _ => None,
            },
        }));
    }
    records.extend(snapshot::schedules(v)?.into_iter().map(CtlRep::Schedule));
    records.push(CtlRep::SnapshotTotals(totals(v)?));
    Ok(records)
}

fn state(v: &View<'_>, snapshot: &Snapshot) -> MetaResult<SnapshotState> {
    Ok(match snapshot.kind {
        _ if snapshot.is_dropped => SnapshotState::Dropping,
        SnapshotKind::Temporary => SnapshotState::Temporary,
        _ if snapshot::is_pinned(v, snapshot)? => SnapshotState::InUse,
        _ => SnapshotState::Ready,
    })
}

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
