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

//! dfsctl replace: a node of dfsd.conf returns with an empty data directory and its old ID.
//!
//! The same happens automatically to such a node if it has lost only its log or its metadata,
//! because it still has its key.
//!
//! The node no longer knows which entries it acknowledged or how it voted, so it must leave the
//! Raft membership before it joins again.  A majority of the other voters then has every entry that
//! was committed with its help.  A peer accepts the new data directory only after it has applied
//! that removal (fs/replace.rs).  The node returns as a learner, catches up through the log or a
//! resync, and is then promoted.  The leader takes the steps, from reconcile.rs.

use super::membership::{
    self, POLL_INTERVAL, RemovedVoters, TIMEOUT, change_membership, commit, is_member, is_voter,
};
use crate::env::clock::{Instant, sleep};
use crate::fs::member;
use crate::fs::op::{Op, ReplaceStep};
use crate::fs::replace::{self, Replacement};
use crate::raft::Consensus;
use crate::store::types::PeerNode;
use common::conf::Conf;
use common::ctl::{CtlResult, MemberRole};
use common::fs::{FsError, NodeId};
use common::log_info;
use openraft::ChangeMembers::{AddVoterIds, RemoveNodes, RemoveVoters};

/// The replacements in progress, each with the ID of the lost data directory.
pub fn unfinished(consensus: &Consensus) -> Vec<(u64, Replacement)> {
    let mut lost = replace::list(&consensus.store.meta().read()).unwrap_or_default();
    lost.retain(|(_, lost)| lost.step != ReplaceStep::Member);
    lost
}

/// The peers that have reported the loss of their Raft log, each with its old data directory ID.
pub fn lost_logs(consensus: &Consensus) -> Vec<(NodeId, u64)> {
    let peers = &consensus.peers;
    let known_peers = consensus.store.known_peers();
    let mut nodes = known_peers.awaiting_rejoin();
    // If the node is also up with its old store, the report came from a copy of its disk.
    nodes.retain(|node| peers.view(*node).is_some_and(|view| !view.up));
    let store = |node| Some((node, known_peers.store_of(node)?.0));
    nodes.into_iter().filter_map(store).collect()
}

/// Begins the replacement of each peer that has reported the loss of its log to this node.  Followers
/// do so too, because such a peer cannot connect to a leader that has joined in its absence.
pub async fn report_lost_logs(consensus: &Consensus) -> Result<(), String> {
    for (node, store) in lost_logs(consensus) {
        if unfinished(consensus).iter().all(|(lost, _)| *lost != store) {
            let step = ReplaceStep::Leaving;
            commit(consensus, Op::ReplaceStore { node, store, step }).await?;
        }
    }
    Ok(())
}

/// On the leader: takes the next step in replacing the lost data directory `store` of `node`: out
/// of Raft (Leaving), back as a learner and promoted (Joining), done (Member), cancelled (Alive).
pub async fn advance(
    consensus: &Consensus,
    store: u64,
    Replacement { node, step }: Replacement,
) -> Result<(), String> {
    let m = consensus.metrics();
    let is_voter = is_voter(&m, node);
    let is_member = is_member(&m, node);
    let is_up = consensus.peers.view(node).is_some_and(|view| view.up);
    let member = member::get(&consensus.store.meta().read(), node);
    let role = member.ok().flatten().map(|member| member.role);
    let is_learner = role == Some(MemberRole::Learner);
    let change = |change| change_membership(consensus, change, RemovedVoters::Leave);
    let step = match step {
        ReplaceStep::Leaving if is_voter && node == consensus.id() => ReplaceStep::Alive,
        // `is_up` is from the last periodic ping, and the node may have stopped since.
        ReplaceStep::Leaving if is_up && is_voter && consensus.peers.is_alive(node).await => {
            ReplaceStep::Alive
        }
        ReplaceStep::Leaving if is_voter => return change(RemoveVoters([node].into())).await,
        ReplaceStep::Leaving if is_member => return change(RemoveNodes([node].into())).await,
        ReplaceStep::Leaving if membership::has_locks(consensus, node) => {
            return Err(format!("node {node}: waiting for its locks to expire"));
        }
        ReplaceStep::Leaving => ReplaceStep::Joining,
        // A forced recovery has removed the node, so no successor can come.
        ReplaceStep::Joining if role == Some(MemberRole::Removed) => ReplaceStep::Member,
        ReplaceStep::Joining if is_voter => ReplaceStep::Member,
        ReplaceStep::Joining if !is_member => {
            // With `false` this does not wait for the learner to catch up.
            let added = consensus.raft.add_learner(node, PeerNode, false).await;
            return added.map(drop).map_err(|e| e.to_string());
        }
        ReplaceStep::Joining if !membership::is_caught_up(consensus, node) => return Ok(()),
        ReplaceStep::Joining if is_learner => ReplaceStep::Member,
        ReplaceStep::Joining => return change(AddVoterIds([node].into())).await,
        ReplaceStep::Member | ReplaceStep::Alive => return Ok(()),
    };
    commit(consensus, Op::ReplaceStore { node, store, step }).await?;
    match step {
        // The replacement was abandoned, not completed.
        _ if role == Some(MemberRole::Removed) => {}
        ReplaceStep::Member => log_info!("node {node}: replacement complete"),
        ReplaceStep::Alive => log_info!("node {node}: is up: replacement cancelled"),
        _ => log_info!(
            "node {node}: ready for replacement: \
             if it has lost its disk, start it with an empty data directory"
        ),
    }
    Ok(())
}

/// Serves dfsctl replace for a node of dfsd.conf that has lost its disk.  Waits until the leader
/// has removed `node` from Raft; it may then be started with an empty data directory.
pub async fn replace(consensus: &Consensus, conf: &Conf, node: NodeId) -> CtlResult {
    let deadline = Instant::now() + TIMEOUT;
    if let Err(e) = consensus.read_barrier.wait(deadline).await {
        return CtlResult::Refused(e);
    }
    let peers = &consensus.peers;
    if peers.view(node).is_none() {
        return CtlResult::NoSuchNode;
    }
    if node == peers.me.node || peers.is_alive(node).await {
        return CtlResult::NodeIsUp;
    }
    if conf.peer(node).is_none() {
        return CtlResult::NotInConf;
    }
    let is_member = is_member(&consensus.metrics(), node);
    let is_begun = unfinished(consensus).iter().any(|(_, r)| r.node == node);
    let store = match peers.me.store.known_peers().store_of(node) {
        Some(store) if is_member || is_begun => store.0,
        // The old store is already retired, so the node can join.
        None if is_begun => return CtlResult::Ok,
        None if is_member => return CtlResult::UnknownPeer,
        _ => return CtlResult::NoSuchNode,
    };
    let current_step = || {
        let lost = replace::list(&consensus.store.meta().read()).unwrap_or_default();
        let found = lost.into_iter().find(|(lost, _)| *lost == store);
        found.map(|(_, lost)| lost.step)
    };
    if current_step().is_none() {
        let step = ReplaceStep::Leaving;
        let op = Op::ReplaceStore { node, store, step };
        if let Err(e) = consensus.commit(op, TIMEOUT).await {
            return CtlResult::Refused(e);
        }
    }
    loop {
        match current_step() {
            // Long enough for the lock lease of the lost node to expire.
            Some(ReplaceStep::Leaving) if Instant::now() < deadline + TIMEOUT => {
                sleep(POLL_INTERVAL).await
            }
            Some(ReplaceStep::Leaving) => return CtlResult::Refused(FsError::TimedOut),
            Some(_) => return CtlResult::Ok,
            // The leader has reached the node, and has cancelled the replacement.
            None => return CtlResult::NodeIsUp,
        }
    }
}
