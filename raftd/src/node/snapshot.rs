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

//! The snapshot commands of dfsctl, and what health says about snapshots.

use super::Node;
use super::status::{QUOTA_TIMEOUT, SHOW_TIMEOUT};
use crate::env::task::spawn;
use crate::fs::op::Op;
use crate::fs::snapshot;
use crate::meta::{MetaResult, View};
use crate::space::listing::{describe, records};
use crate::space::shortage::CAUSE;
use crate::store::fs_error;
use common::ctl::CtlRep;
use common::ctl::health::{CtlProblem, Severity};
use common::ctl::snapshot::{Period, SnapshotState, Utc};
use common::fs::{FsError, Time};
use common::snapshot::{Grace, SCHEDULES_MAX, SNAPSHOTS_MAX, Schedule, SnapshotKind};
use std::iter::once;

/// The kind of all problems with snapshots.
pub const SNAPSHOT: &str = "snapshot";

const NO_SNAPSHOT: &str = "no such snapshot: see dfsctl show snapshots";
const NOT_CURRENT: &str = "this node is not current: the list may be outdated";

impl Node {
    /// Serves dfsctl snapshot: commits a snapshot named `name`.  The operation conflicts with all
    /// delegations, so the snapshot includes every change that was acknowledged.
    pub(super) async fn take_snapshot(&self, name: String) -> Result<(), String> {
        self.prepare_snapshot_command().await?;
        self.mounts.collect_corked().await;
        let kind = SnapshotKind::Named;
        let pin = None;
        let op = Op::TakeSnapshot { name, kind, pin };
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        done.map_err(|e| match e {
            FsError::Exists => "snapshot exists: use another name".into(),
            FsError::NoSpace => "file system full: delete files first".into(),
            FsError::TooBig => {
                "inode numbers exceed 48 bits: copy the files to a new cluster".into()
            }
            FsError::TooManyLinks => format!("limit of {SNAPSHOTS_MAX} reached: drop a snapshot"),
            e => explain(e),
        })
    }

    /// Serves dfsctl snapshot drop.  Fails if an administrator holds the snapshot.  The hold of an
    /// unfinished restore does not prevent the drop, and ends with it.
    pub(super) async fn drop_snapshot(&self, name: &str) -> Result<(), String> {
        let (id, state, is_held) = self.find_snapshot(name).await?;
        let op = match state {
            SnapshotState::Held => {
                return Err("snapshot is held: see dfsctl snapshot release".into());
            }
            _ if is_held => Op::DropRestoreSource { id },
            _ => Op::DropSnapshot { id },
        };
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        done.map_err(|e| match e {
            FsError::NotFound => NO_SNAPSHOT.into(),
            FsError::Busy => "snapshot in use: end the command that reads it".into(),
            e => explain(e),
        })
    }

    /// Sets (`is_held`) or releases the hold that keeps the snapshot `name` from being dropped.
    pub(super) async fn hold_snapshot(&self, name: &str, is_held: bool) -> Result<(), String> {
        let (id, ..) = self.find_snapshot(name).await?;
        let op = Op::HoldSnapshot { id, is_held };
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        done.map_err(|e| match e {
            FsError::NotFound => NO_SNAPSHOT.into(),
            FsError::Invalid => "snapshot is temporary: it ends with its command".into(),
            e => explain(e),
        })
    }

    /// The ID and the state of a snapshot, and whether it has any hold.
    async fn find_snapshot(&self, name: &str) -> Result<(u64, SnapshotState, bool), String> {
        self.prepare_snapshot_command().await?;
        let v = &self.consensus.store.meta().read();
        let found = snapshot::find(v, name.as_bytes()).and_then(|found| {
            let shown = found.map(|snapshot| describe(v, snapshot));
            shown.transpose()
        });
        let found = found.map_err(|e| explain(fs_error(e)))?;
        let found = found.ok_or(NO_SNAPSHOT)?;
        Ok((found.index, found.state, found.is_held))
    }

    /// Commits a schedule of snapshots and then, if one is given, the `grace` time of its
    /// snapshots.
    pub(super) async fn set_schedule(
        &self,
        schedule: Schedule,
        grace: Option<Grace>,
    ) -> Result<(), String> {
        let period = schedule.period;
        let seconds = grace.and_then(Grace::seconds);
        if !once(period).chain(seconds).all(|n| Period(n).is_valid()) {
            return Err(explain(FsError::Invalid));
        }
        self.prepare_snapshot_command().await?;
        let commit = |op| self.consensus.commit(op, QUOTA_TIMEOUT);
        let mut done = commit(Op::SetSchedule(schedule)).await;
        // The snapshots of an ended schedule can still get another grace time.
        if let (Some(grace), Ok(()) | Err(FsError::NotFound)) = (grace, done) {
            done = commit(Op::SetGrace { period, grace }).await;
        }
        done.map_err(|e| match e {
            FsError::NotFound => "no such schedule: see dfsctl show snapshots".into(),
            FsError::TooManyLinks => format!(
                "at most {SCHEDULES_MAX} schedules can keep at most {SNAPSHOTS_MAX} snapshots in all"
            ),
            e => explain(e),
        })
    }

    /// Passes a read barrier, so that a snapshot command sees the current state.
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

    /// Ends the alarm about dropped snapshots on all nodes.
    pub(super) fn dismiss_drops(&self) {
        let drops = snapshot::early_drops(&self.consensus.store.meta().read());
        if drops.is_ok_and(|drops| drops.dropped > 0) {
            let consensus = self.consensus.clone();
            spawn(async move { consensus.submit(Op::DismissDrops, QUOTA_TIMEOUT).await });
        }
    }

    /// A problem for each schedule that is overdue.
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

/// The text for dfsctl about an error that any snapshot command can have.
fn explain(error: FsError) -> String {
    match error {
        FsError::TimedOut => "timed out, but may take effect: see dfsctl show snapshots".into(),
        error => error.to_string(),
    }
}

/// The alarms about snapshots that are to be dropped, or were, for lack of space; with remedies.
pub(super) fn shortage_alarms(v: &View<'_>) -> MetaResult<Vec<(String, &'static str)>> {
    let drops = snapshot::early_drops(v)?;
    let mut alarms = Vec::new();
    let subject = |name: &str, count: u64| match count {
        ..=1 => format!("snapshot {name}"),
        _ => format!("snapshot {name} and {} more", count - 1),
    };
    if let Some((first, _)) = drops.announced.first() {
        let graces = snapshot::graces_of_droppable(v)?;
        let end = |(id, since): &(u64, Time)| Some(since.sec + *graces.get(id)? as i64);
        // A snapshot that may no longer go is about to leave the list.
        let ends: Option<Vec<i64>> = drops.announced.iter().map(end).collect();
        let end = ends.and_then(|ends| ends.into_iter().max());
        if let (Some(end), Some(first)) = (end, snapshot::get(v, *first)?) {
            let subject = subject(&first.name, drops.announced.len() as u64);
            let text = format!("{subject}: to be dropped after {}: {CAUSE}", Utc(end));
            alarms.push((text, "free space, or use dfsctl snapshot hold"));
        }
    }
    if drops.dropped > 0 {
        let subject = subject(&drops.last_dropped, drops.dropped);
        let remedy = "free space, then use dfsctl reload";
        alarms.push((format!("{subject}: dropped: {CAUSE}"), remedy));
    }
    Ok(alarms)
}
