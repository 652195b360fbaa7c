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

//! What is done to the tree bit by bit, so that no entry of the log is long:
//! the leader proposes the next bits when the last ones are applied.  raftd only.
//! Where it has come to is in the tree, so that whoever leads next goes on.

use crate::env::clock::{tick, Instant};
use crate::env::task::block_in_place;
use crate::fs::op::Op;
use crate::fs::{orphan, quota, recount, trim};
use crate::meta::{MetaError, View};
use crate::raft::Consensus;
use crate::store::read_error::fs_error;
use crate::store::Store;
use common::log_debug;
use futures_util::future::join_all;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader looks whether there is something to do.  Whoever has cut
/// a long file waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Orphans or names that are looked at at a time.
const BATCH: u32 = 500;
/// Trim entries on their way: the log takes longer than apply.
const TRIMS: usize = 8;
/// For one bit.
const TIMEOUT: Duration = Duration::from_secs(10);
/// All wait while the counters are made anew, so not again and again.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The task, which runs for ever.
pub async fn run(consensus: Consensus) {
    let mut recounted: Option<Instant> = None;
    // As of which entry there was nothing to do.
    let mut idle_at = None;
    loop {
        let may_recount = recounted.is_none_or(|at| at.elapsed() > RECOUNT_INTERVAL);
        let now = (consensus.store.committed(), may_recount);
        let leads = consensus.raft.is_leader();
        let next = match leads && idle_at != Some(now) {
            true => block_in_place(|| due_ops(&consensus.store.meta().read(), may_recount)),
            false => Ok(Vec::new()),
        };
        let done = match next {
            Ok(ops) if ops.is_empty() => {
                idle_at = leads.then_some(now);
                Ok(false)
            }
            Ok(ops) => {
                if ops.contains(&Op::Recount) {
                    recounted = Some(Instant::now());
                }
                let commits = ops.into_iter().map(|op| consensus.commit(op, TIMEOUT));
                let failed = join_all(commits).await.into_iter().find_map(Result::err);
                failed.map_or(Ok(true), Err)
            }
            Err(e) => Err(fs_error(e)),
        };
        match done {
            Ok(true) => continue,
            Ok(false) => {}
            Err(e) => log_debug!("garbage collection: {e}"),
        }
        tick(POLL_INTERVAL).await;
    }
}

/// All that can be done beside each other.
fn due_ops(v: &View<'_>, may_recount: bool) -> Result<Vec<Op>, MetaError> {
    let mut ops = Vec::new();
    // Damage there stops nothing else.
    if trim::is_due(v).unwrap_or(false) {
        ops.extend(repeat_n(Op::Trim, TRIMS));
    }
    if orphan::is_reap_due(v)? {
        ops.push(Op::ReapOrphans { max: BATCH });
    }
    if let Some(tree) = quota::unfinished(v)? {
        ops.push(Op::ScanQuota { tree, max: BATCH });
    }
    if may_recount && recount::is_due(v)? {
        ops.push(Op::Recount);
    }
    Ok(ops)
}

/// Frees what the log has left in and beside backing files.
pub async fn sweep(store: Arc<Store>) {
    loop {
        tick(SWEEP_INTERVAL).await;
        if !store.log().indirect().is_empty() {
            block_in_place(|| store.sweep());
        }
    }
}
