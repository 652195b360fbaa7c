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

//! The leader's side of a proposal: stamps it with the leader's clock and appends it to the log.

use super::config::Raft;
use super::leader_lease::Leases;
use super::read_lease::Cause;
use crate::env::clock::{now, sleep, timeout};
use crate::fs::op::{Command, Op, Origin};
use crate::fs::payload::Payload;
use crate::peer::wire::Proposal;
use common::fs::NodeId;
use common::log_debug;
use common::timing::{HEARTBEAT, LEADER_LEASE};
use futures_util::future::join_all;
use openraft::async_runtime::{Instant as _, watch::WatchReceiver};
use std::time::Duration;

/// Proposals wait while the leader's log has more than this in memory, waiting to be flushed.
const QUEUE_BYTES: usize = 64 << 20;
/// A leader whose lease has expired holds proposals this long for its renewal.  To
/// refuse them would make the proposer resend those that are already logged.
const LEASE_GRACE: Duration = Duration::from_secs(2);
/// Interval at which a waiting batch checks the lease and the log's queue again.
const RETRY: Duration = Duration::from_millis(20);
/// A proposal is postponed once it has waited for holders this long, plus the two round trips that
/// a postponement costs its caller.
const POSTPONE_AFTER: Duration = Duration::from_millis(5);

// A waiting proposal sees the renewal by a later heartbeat.
const _: () = assert!(HEARTBEAT.as_millis() + RETRY.as_millis() < LEASE_GRACE.as_millis());

/// On the leader, stamps the proposals of node `from` with the time and logs them in order, after
/// waiting for the log to drain and narrowing conflicting leases.  False if this node is not
/// the leader.  A part may be logged even then; the state machine recognizes a resend by its
/// sequence number.
pub async fn submit(raft: &Raft, leases: &Leases, from: NodeId, mut batch: Vec<Proposal>) -> bool {
    let peers = &leases.peers;
    let log = peers.me.store.log();
    let mut flushed = log.flushed();
    let _submitting = loop {
        if !await_lease(raft).await {
            return false;
        }
        if log.queued_bytes() > QUEUE_BYTES {
            // A leader whose disk stays slow transfers leadership (cluster/health.rs).
            let _ = timeout(RETRY, flushed.changed()).await;
            continue;
        }
        postpone_slow(raft, leases, from, &mut batch).await;
        let ops: Vec<&Op> = batch.iter().map(|p| &p.op).collect();
        let is_visible = ops.iter().any(|op| op.is_visible());
        // What an operation changes depends on the renames before it in the log.  So no batch may
        // overtake one that has passed this check against the read leases.
        let submitting = leases.submitting.lock().await;
        let has_conflicts = is_visible && leases.granted.exclude(raft, peers, from, &ops);
        if has_conflicts {
            drop(submitting);
            leases.narrow_for(raft, Cause::Proposal(from), &ops).await;
            continue;
        }
        // The leader lease may have expired meanwhile.
        if may_write(raft) {
            break submitting;
        }
    };
    leases.rounds.note_batch(peers, payload_bytes(&batch));
    for p in batch {
        let command = Command {
            origin: p.origin,
            time: now(),
            op: p.op,
            payload: p.payload,
        };
        if raft.client_write_ff(command, None).await.is_err() {
            return false;
        }
    }
    true
}

/// Narrows the read leases for each proposal that is flagged `POSTPONABLE`, and clears the flag.
/// If a lease holder is slow, replaces the proposal with `Op::Postponed`, so that it does not delay
/// later ones.  Its node then announces it (read_index/announce.rs), and proposes it again.
async fn postpone_slow(raft: &Raft, leases: &Leases, from: NodeId, batch: &mut [Proposal]) {
    let waits = batch.iter_mut().filter_map(|p| {
        let acked = &mut p.origin.as_mut()?.acked;
        if *acked & Origin::POSTPONABLE == 0 {
            return None;
        }
        *acked &= !Origin::POSTPONABLE;
        let rtt = leases.peers.view(from).and_then(|view| view.round_trip);
        let limit = POSTPONE_AFTER + 2 * rtt.unwrap_or_default();
        Some(async move {
            let ops = [&p.op];
            tokio::select! {
                biased;
                () = leases.narrow_for(raft, Cause::Proposal(from), &ops) => return,
                // Most proposals have no conflict, and need no timer.
                () = async { sleep(limit).await } => {}
            }
            log_debug!("node {from}: proposal postponed");
            p.op = Op::Postponed;
            p.payload = Payload::none();
        })
    });
    join_all(waits).await;
}

pub(super) fn payload_bytes(batch: &[Proposal]) -> usize {
    batch.iter().map(|p| p.payload.len as usize).sum()
}

/// Appends operations to the log outside any session; false if this node is not the leader.
pub async fn submit_ops(raft: &Raft, leases: &Leases, ops: impl IntoIterator<Item = Op>) -> bool {
    let proposal = |op| Proposal {
        origin: None,
        op,
        payload: Payload::none(),
    };
    let batch = ops.into_iter().map(proposal).collect();
    submit(raft, leases, leases.peers.me.node, batch).await
}

/// Whether openraft would accept a proposal now.  It silently drops proposals while the leader has
/// no valid lease, as a new leader has none before its first acknowledgements.
pub fn may_write(raft: &Raft) -> bool {
    lease_age(raft).is_some_and(|age| age < LEADER_LEASE)
}

/// Whether this node leads with a valid lease.  Waits up to LEASE_GRACE for an expired one.
async fn await_lease(raft: &Raft) -> bool {
    loop {
        match lease_age(raft) {
            Some(age) if age < LEADER_LEASE => return true,
            Some(age) if age < LEADER_LEASE + LEASE_GRACE => sleep(RETRY).await,
            _ => return false,
        }
    }
}

/// The time since a quorum last acknowledged this node; None unless it is the leader.
pub fn lease_age(raft: &Raft) -> Option<Duration> {
    let m = raft.metrics();
    let m = m.borrow_watched();
    match m.membership_config.voter_ids().count() {
        _ if !m.state.is_leader() => None,
        1 => Some(Duration::ZERO),
        _ => m.last_quorum_acked.map(|at| at.elapsed()),
    }
}
