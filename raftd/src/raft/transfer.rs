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

//! Leadership transfer, which spares the cluster an election timeout.  It is used at a clean stop,
//! when the leader is unhealthy (cluster/health.rs), and by `dfsctl transfer`.
//!
//! Once a transfer has begun, the leader appends no entries and sends no heartbeats, even if the
//! transfer fails.  In that case an election follows within about a second.  If this node declines
//! leadership and is still the leader, cluster/health.rs retries the transfer.

use super::Consensus;
use super::config::Raft;
use super::read_lease::Cause;
use crate::env::clock::{Instant, sleep, timeout};
use crate::env::task::spawn;
use crate::fs::op::Op;
use crate::peer::Peers;
use crate::peer::wire::PeerMsg;
use crate::store::types::LogId;
use common::fs::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;

/// How long the leader waits for the target to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the leader waits for a named target to receive all committed entries.
const CATCH_UP: Duration = Duration::from_secs(1);
/// Time limit for `dfsctl transfer`.
const REQUEST_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Any voter, preferably a healthy one.
    Any,
    /// Any healthy voter, even if this node is unhealthy.
    OnlyHealthy,
    /// The named voter, or else any.  Unless this node is unhealthy, the voter must be healthy, and
    /// its clock must not differ from the majority's.
    Healthy(Option<NodeId>),
}

/// If this node is the leader, transfers leadership to a voter that has all committed entries; a
/// named target gets a moment to catch up.  Returns whether a transfer was begun.  Transfers run
/// one at a time, since two targets would depose each other.
pub async fn transfer_leadership(consensus: &Consensus, to: Target) -> bool {
    // If a caller could cancel the transfer halfway, the leases would stay void for the whole term.
    spawn(transfer(consensus.clone(), to))
        .await
        .unwrap_or(false)
}

/// The task of `transfer_leadership`: chooses the target, ends all leases, starts the transfer and
/// waits briefly for it.  Returns whether it was begun, not whether it succeeded.
async fn transfer(consensus: Consensus, to: Target) -> bool {
    let raft = &consensus.raft;
    let peers = &consensus.peers;
    let leases = &consensus.leases;
    let _guard = leases.transferring.lock().await;
    if !raft.is_leader() {
        return false;
    }
    let committed = raft.metrics().borrow_watched().local_committed;
    let waits = matches!(to, Target::Healthy(Some(_)));
    let until = Instant::now() + CATCH_UP;
    let target = loop {
        match choose_target(raft, peers, to, committed) {
            Some(target) => break target,
            None if waits && Instant::now() < until => sleep(POLL).await,
            None => return false,
        }
    };
    // The target will not wait for the leases of this term to end, so end them.
    leases.void_for_transfer(raft.metrics().borrow_watched().current_term);
    leases
        .narrow_for(raft, Cause::Transfer, &[&Op::any_change()])
        .await;
    if raft.trigger().transfer_leader(target).await.is_err() {
        return false;
    }
    let mut metrics = raft.server_metrics();
    let gone = async { while raft.is_leader() && metrics.changed().await.is_ok() {} };
    let _ = timeout(TRANSFER_TIMEOUT, gone).await;
    true
}

/// Chooses an electable voter that matches `to` and has all entries up to `committed`; it receives
/// later ones before it stands for election.  Prefers a healthy voter, then one whose clock agrees
/// with the majority's, then the longest log.
fn choose_target(
    raft: &Raft,
    peers: &Peers,
    to: Target,
    committed: Option<LogId>,
) -> Option<NodeId> {
    let m = raft.metrics().borrow_watched().clone();
    let is_voter = |id: NodeId| m.membership_config.voter_ids().any(|voter| voter == id);
    let matched = m.replication.iter().flatten();
    let matched = matched.filter(|(id, _)| is_voter(**id) && !peers.is_unelectable(**id));
    let target = |(id, matched): (&NodeId, &Option<LogId>)| {
        let view = peers.view(*id).filter(|view| view.up)?;
        let has_all = matched.map(|id| id.index) >= committed.map(|id| id.index);
        let has_good_clock = !peers.is_clock_outvoted(*id);
        let is_wanted = match to {
            Target::Any => true,
            Target::OnlyHealthy => !view.unhealthy,
            Target::Healthy(wanted) => {
                let is_as_healthy = !view.unhealthy && has_good_clock || peers.is_unhealthy();
                is_as_healthy && wanted.is_none_or(|wanted| wanted == *id)
            }
        };
        (has_all && is_wanted).then_some((!view.unhealthy, has_good_clock, *matched, *id))
    };
    matched.filter_map(target).max().map(|(.., id)| id)
}

/// On any node: has leadership transferred to `to`, or to any other node; false on a timeout.
pub async fn request_transfer(consensus: &Consensus, to: Option<NodeId>) -> bool {
    let raft = &consensus.raft;
    let peers = &consensus.peers;
    let until = Instant::now() + REQUEST_MAX;
    let mut first = None;
    // The barrier confirms the leader; a partitioned node may still name an old one.
    while consensus.read_barrier.wait(until).await.is_ok() {
        let leader = raft.metrics().borrow_watched().current_leader;
        let was = *first.get_or_insert(leader);
        let Some(leader) = leader.filter(|_| Instant::now() < until) else {
            return false;
        };
        if to.map_or(Some(leader) != was, |to| to == leader) {
            return true;
        }
        if leader == peers.me.node {
            transfer_leadership(consensus, Target::Healthy(to)).await;
        } else if let Ok(link) = peers.control(leader) {
            // The next round observes the outcome.
            let msg = PeerMsg::RequestTransfer(to);
            let _ = link.call(msg, CATCH_UP + TRANSFER_TIMEOUT).await;
        }
        sleep(POLL).await;
    }
    false
}
