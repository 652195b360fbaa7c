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

//! dfsctl recover: forced recovery as a one-node cluster after the loss of a majority.
//!
//! The nodes that were taken for lost can return and form a majority of their own.  So a node that
//! hears from a known peer that it is no longer a member records that on disk and restarts.  From
//! then on it neither stands for election nor accepts peers, so it is part of no quorum.

use super::membership::{POLL_INTERVAL, TIMEOUT, has_left, member_table, wait_until};
use crate::env::clock::{Instant, sleep, tick};
use crate::env::exit;
use crate::env::task::block_in_place;
use crate::peer::PeerView;
use crate::peer::handshake::NO_NODE_ID;
use crate::peer::wire::{Candidate, LogId, PeerMsg, Vote};
use crate::raft::Consensus;
use crate::store::datadir::known_peers::StoreId;
use crate::store::resync::INCOMPLETE;
use common::ctl::MemberRole;
use common::fs::NodeId;
use common::log_warnx;
use std::time::Duration;

/// This long after the start, every live peer has connected or has refused this node.
const CONTACT_TIME: Duration = Duration::from_secs(4);
pub const EXPELLED: &str = "removed from the cluster: not serving, see dfs-repair(7)";

/// Serves dfsctl recover, after the loss of a majority: marks the data directory so that this node
/// is the only member from its next start.  `cluster` must repeat the cluster's name.  Fails if the
/// local copy is incomplete, if a majority is up, or if a live peer has a newer log.
pub async fn recover(consensus: &Consensus, started: Instant, cluster: &str) -> Result<(), String> {
    let me = &consensus.peers.me;
    let peers = &consensus.peers;
    let store = &consensus.store;
    if me.node == NO_NODE_ID || cluster != me.cluster {
        return Err("not the name of this cluster".into());
    }
    if store.is_witness() {
        return Err("a witness has no file data: recover on another node".into());
    }
    if !store.is_resyncing() && !store.has_whole_copy() {
        // A resync counts as complete only after a checkpoint.
        store.trigger_checkpoint();
        // After a timeout, the next check fails.
        let _ = wait_until(|| store.resync_upto() == 0).await;
    }
    if !store.has_whole_copy() {
        return Err(INCOMPLETE.into());
    }
    let members = consensus.metrics().membership_config;
    if members.voter_ids().all(|id| id == me.node) {
        return Err("this node is the only voter: nothing to recover".into());
    }
    sleep(CONTACT_TIME.saturating_sub(started.elapsed())).await;
    // A node that lost its Raft state or is being resynced cannot help to form a quorum.
    let is_up = |id: &NodeId| {
        let is_complete = |p: PeerView| p.up && p.resync.is_none();
        *id == me.node || peers.view(*id).is_some_and(is_complete)
    };
    let mut others: Vec<NodeId> = members.nodes().map(|(id, _)| *id).collect();
    others.retain(|id| *id != me.node);
    if let Some(node) = others.iter().find(|id| peers.reports_removal(**id)) {
        return Err(format!(
            "node {node}: reports that this node is no member any more: \
             stop dfsd, move its data directory away, and join as a new node"
        ));
    }
    if 2 * members.voter_ids().filter(is_up).count() > members.voter_ids().count() {
        return Err("a majority is up: no recovery is needed: see dfsctl health".into());
    }
    if store.old_copy().exists() && !store.is_resyncing() {
        choose_copy(consensus, &others).await?;
    }
    check_log_is_newest(consensus, &others).await?;
    let mut lost = store.known_peers().all();
    // A replaced member has no pin from the retirement of its old disk until its new one connects.
    for (node, member) in member_table(consensus) {
        if member.role != MemberRole::Removed && !lost.iter().any(|(id, _)| *id == node) {
            lost.push((node, StoreId(member.identity.store)));
        }
    }
    lost.retain(|(node, _)| *node != me.node);
    block_in_place(|| store.force_single_node(&lost)).map_err(|e| e.to_string())
}

/// For a node that has an old copy beside the result of its resync.  Waits for the end of the old
/// copy if that is near.  Otherwise the recovery goes back to it, so this fails if one of `nodes`
/// has a whole copy: the log in use says nothing about the age of the old one.
async fn choose_copy(consensus: &Consensus, nodes: &[NodeId]) -> Result<(), String> {
    let store = &consensus.store;
    if store.has_replayed() {
        wait_until(|| store.resync_upto() == 0 || store.awaits_blocks()).await?;
    }
    let mut sources = nodes.iter().filter(|node| has_copy(consensus, **node));
    match sources.next().filter(|_| store.old_copy().exists()) {
        Some(node) => Err(format!(
            "node {node} has a whole copy, and this node only an old one: \
             see \"The old copy in a resync\" in dfs-repair(7)"
        )),
        None => Ok(()),
    }
}

/// Whether `node` is up and has a complete copy.
fn has_copy(consensus: &Consensus, node: NodeId) -> bool {
    let is_complete = |p: PeerView| p.up && !p.is_witness && p.resync.is_none();
    consensus.peers.view(node).is_some_and(is_complete)
}

/// Fails if one of `nodes` is up and has a newer log.  Asks by pre-vote, which changes no state.
async fn check_log_is_newest(consensus: &Consensus, nodes: &[NodeId]) -> Result<(), String> {
    let m = consensus.metrics();
    let peers = &consensus.peers;
    let own = consensus.store.log().last().map(LogId::from);
    let vote = Vote {
        term: m.current_term + 1,
        node: peers.me.node,
        committed: false,
    };
    // A peer ignores a candidate whose log ends before a committed entry (raft/vote_guard.rs).
    // This index passes that test, and term 0 makes the peer refuse, naming its own last entry.
    let probe = LogId {
        term: 0,
        node: peers.me.node,
        index: u64::MAX,
    };
    let candidate = Candidate {
        vote,
        last: Some(probe),
        transfer: false,
    };
    let order = |id: Option<LogId>| id.map(|id| (id.term, id.index));
    for node in nodes.iter().filter(|node| has_copy(consensus, **node)) {
        let link = peers.control(*node).map_err(|e| e.to_string())?;
        match link.call(PeerMsg::PreVote(candidate), TIMEOUT / 5).await {
            Ok(PeerMsg::VoteRep(voted)) if order(voted.last) > order(own) => {
                return Err(format!("node {node} has a newer log: recover there"));
            }
            Ok(PeerMsg::VoteRep(_)) => {}
            _ => {
                return Err(format!(
                    "node {node} may have a newer log, and did not reply: \
                     try again once dfsctl status shows it as up, or if it is lost"
                ));
            }
        }
    }
    Ok(())
}

/// Returns when a peer has reported this node's removal and that is recorded on disk; the caller
/// must then restart raftd.  Never returns if the removal was recorded before the start.
pub async fn wait_expelled(consensus: &Consensus) {
    let store = &consensus.store;
    let peers = &consensus.peers;
    if store.is_expelled() {
        log_warnx!("{EXPELLED}");
        return std::future::pending().await;
    }
    let by = loop {
        tick(POLL_INTERVAL).await;
        let mut nodes = peers.nodes().into_keys();
        // A node that has left on request is stopped by that request.
        match nodes.find(|node| peers.reports_removal(*node) && peers.knows(*node)) {
            Some(node) if !has_left(consensus) => break node,
            _ => {}
        }
    };
    log_warnx!("node {by}: reports that this node was removed: stopping service");
    if let Err(e) = block_in_place(|| store.expel()) {
        exit::without_marker(e, "removal");
    }
}
