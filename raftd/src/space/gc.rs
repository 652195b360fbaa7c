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

//! Garbage collection in small steps, so that no log entry takes long to apply.
//!
//! The leader proposes the next steps when the previous ones are applied.  Progress is part of the
//! replicated state, so a new leader continues the work.

use super::schedule::Scheduler;
use crate::env::clock::{Instant, sleep, tick};
use crate::env::task::block_in_place;
use crate::env::tuning::Tunable;
use crate::fs::op::Op;
use crate::fs::{orphan, quota, recount, snapshot, trim};
use crate::meta::{MetaError, View};
use crate::raft::Consensus;
use crate::store::Store;
use crate::store::fs_error;
use common::fs::InodeNo;
use common::log_debug;
use common::snapshot::SnapshotKind;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader checks for work.  A caller that truncates a large file waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Orphans or directory entries per step.
const BATCH: u32 = 500;
/// Trim operations in flight: a commit takes longer than its apply.
const TRIMS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The least time between two recounts, each of which blocks all other operations.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(600);
/// Copies that were made for a truncation are freed when it has taken no step for this long.
const ADVANCE_COPY_TIME: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Task: on the leader, commits the steps of background cleanup (`due_ops`) and the operations of
/// the `scheduler` until none is due.
pub async fn run(consensus: Consensus, mut scheduler: Scheduler) {
    let mut recounted: Option<Instant> = None;
    // The state in which there was last nothing to do; it need not be scanned again.
    let mut idle_at = None;
    let mut copying = Copying::default();
    loop {
        let may_recount = recounted.is_none_or(|at| at.elapsed() > RECOUNT_INTERVAL);
        let now = (consensus.store.committed(), may_recount);
        let leads = consensus.raft.is_leader();
        let next = if leads && (idle_at != Some(now) || !copying.0.is_empty()) {
            block_in_place(|| {
                let v = &consensus.store.meta().read();
                let mut ops = due_ops(v, may_recount)?;
                ops.extend(or_nothing(copying.next_op(v)));
                Ok(ops)
            })
        } else {
            Ok(Vec::new())
        };
        if next.as_ref().is_ok_and(Vec::is_empty) {
            idle_at = leads.then_some(now);
        }
        let mut ops = or_nothing(next);
        ops.extend(or_nothing(scheduler.next_op(&consensus)));
        if ops.contains(&Op::Recount) {
            recounted = Some(Instant::now());
        }
        if !ops.is_empty() {
            let purge_began = ops.contains(&Op::PurgeSnapshot).then(Instant::now);
            let commits = ops.into_iter().map(|op| consensus.commit(op, TIMEOUT));
            match join_all(commits).await.into_iter().find_map(Result::err) {
                Some(e) => log_debug!("garbage collection: {e}"),
                None => {
                    // A purge can be long, and leaves half of the time to clients.
                    if let Some(began) = purge_began {
                        sleep(began.elapsed().min(POLL_INTERVAL)).await;
                    }
                    continue;
                }
            }
        }
        tick(POLL_INTERVAL).await;
    }
}

/// For each file with advance copies: its last step, and when this node first saw that step.
#[derive(Default)]
struct Copying(BTreeMap<InodeNo, (u64, Instant)>);

impl Copying {
    /// Finds a file whose extents were copied for snapshots ahead of a truncation or fallocate that
    /// has made no progress for `ADVANCE_COPY_TIME`, and returns the operation that frees those
    /// copies.  Also notes the progress of all such files, for the next call.
    fn next_op(&mut self, v: &View<'_>) -> Result<Option<Op>, MetaError> {
        let before = std::mem::take(&mut self.0);
        for (ino, copies) in snapshot::advance_copies(v)? {
            let known = before.get(&ino).filter(|(at, _)| *at == copies.last_step);
            let since = known.map_or_else(Instant::now, |(_, since)| *since);
            self.0.insert(ino, (copies.last_step, since));
        }
        let mut all = self.0.iter();
        let idle = all.find(|(_, (_, since))| since.elapsed() >= ADVANCE_COPY_TIME);
        Ok(idle.map(|(ino, _)| Op::FreeCopies { ino: *ino }))
    }
}

/// Logs an error and returns the empty default instead, because a corrupt record must not stop the
/// other work.  Any other error of the store is fatal (`fs_error`).
fn or_nothing<T: Default>(result: Result<T, MetaError>) -> T {
    let result = result.map_err(fs_error);
    result
        .inspect_err(|e| log_debug!("garbage collection: {e}"))
        .unwrap_or_default()
}

/// The next bounded steps of background cleanup, which can be in flight together: freeing the
/// extents of truncated or deleted files (Trim), releasing unlinked files that ended sessions had
/// open, counting the usage under a new quota, recomputing wrong usage counters, and removing
/// snapshots.
fn due_ops(v: &View<'_>, may_recount: bool) -> Result<Vec<Op>, MetaError> {
    let mut ops = Vec::new();
    // A corrupt trim record must not stop the other work.
    if trim::is_due(v).unwrap_or(false) {
        ops.extend(repeat_n(Op::Trim, TRIMS));
    }
    if orphan::is_reap_due(v)? {
        ops.push(Op::ReapOrphans {
            max: Tunable::GcBatch.or(BATCH),
        });
    }
    if let Some(tree) = quota::unfinished(v)? {
        ops.push(Op::ScanQuota {
            tree,
            max: Tunable::GcBatch.or(BATCH),
        });
    }
    if may_recount && recount::is_due(v)? {
        ops.push(Op::Recount);
    }
    ops.extend(or_nothing(snapshot_ops(v)));
    Ok(ops)
}

/// Drops the temporary snapshots that are unused or threaten a full disk, and purges dropped ones.
fn snapshot_ops(v: &View<'_>) -> Result<Vec<Op>, MetaError> {
    let all = snapshot::list(v)?;
    let mut ops = Vec::new();
    for s in all.iter().filter(|s| !s.is_dropped) {
        if s.kind == SnapshotKind::Temporary && snapshot::may_drop(v, s)? {
            ops.push(Op::DropSnapshot { id: s.id });
        }
    }
    // One step at a time, because a write may have to wait for all that are in flight.
    if all.iter().any(|s| s.is_dropped) {
        ops.push(Op::PurgeSnapshot);
    }
    Ok(ops)
}

/// Task: periodically frees the leftovers of indirect writes, which are large appends whose data go
/// straight to the backing file instead of the log, and may never be committed.
pub async fn sweep(store: Arc<Store>) {
    loop {
        tick(SWEEP_INTERVAL).await;
        if !store.log().indirect().is_empty() {
            block_in_place(|| store.sweep());
        }
    }
}
