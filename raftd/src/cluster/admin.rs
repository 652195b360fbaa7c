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

//! Membership commands: dfsctl leave, remove, promote, demote and address.
//!
//! Each edits the member table; reconcile.rs does the rest.  An error is the text for dfsctl.

use super::address;
use super::membership::{
    TIMEOUT, can_spare, commit, find_member, has_left, has_voter_slot, is_member,
    is_reachable_from, is_voter, member_table, rejoins_as, wait_until,
};
use super::recover::EXPELLED;
use crate::env::clock::timeout;
use crate::fs::op::Op;
use crate::peer::PING_INTERVAL;
use crate::raft::Consensus;
use crate::session::delegation::Delegations;
use common::ctl::MemberRole::{Learner, Leaving, Removed, Voter, Witness};
use common::fs::NodeId;
use std::net::SocketAddr;

/// The ID may be a slip, so this does not say how to remove a running node.
const ONLY_DOWN: &str = "only a node that is down can be removed: check the ID with dfsctl status";

pub(super) const IN_RESYNC: &str = "resync in progress: try again when it is complete";

/// Read barrier, so that the checks of a command see the current member table.
pub(super) async fn sync(consensus: &Consensus) -> Result<(), String> {
    let current = consensus.sync(TIMEOUT).await;
    current.map_err(|e| match &consensus.store {
        store if store.is_expelled() => EXPELLED.into(),
        store if store.is_resyncing() => IN_RESYNC.into(),
        _ => format!(
            "{e}: start the missing nodes or repair the network; \
             if they have moved, see \"Changing an address\" in dfs-guide(7); \
             if they are lost, see \"Loss of quorum\" in dfs-repair(7)"
        ),
    })
}

/// Serves dfsctl leave: marks this node as leaving in the member table.  Returns Ok once it has
/// lost its vote, and so can stop.
pub async fn leave(consensus: &Consensus, delegations: &Delegations) -> Result<(), String> {
    let node = consensus.id();
    if has_left(consensus) {
        return Ok(());
    }
    if consensus.store.is_resyncing() {
        if is_needed_for_quorum(consensus) {
            return Err(format!("the quorum needs this node: {IN_RESYNC}"));
        }
        return Err(format!(
            "resync in progress: wait; if it cannot finish, stop dfsd and run dfsctl remove {node} \
             on another node"
        ));
    }
    sync(consensus).await?;
    find_member(consensus, node)?;
    check_remaining(consensus, node).await?;
    // Commit the operations that were acknowledged early: after the removal they would be lost.
    delegations.stop().await;
    let role = Leaving;
    commit(consensus, Op::SetRole { node, role }).await?;
    wait_until(|| has_left(consensus)).await
}

/// Whether this node votes, and the other voters that are up are no majority.
fn is_needed_for_quorum(consensus: &Consensus) -> bool {
    let me = consensus.id();
    let m = consensus.metrics();
    let voters = || m.membership_config.voter_ids();
    let others_up = voters().filter(|id| *id != me && consensus.is_up(*id));
    is_voter(&m, me) && 2 * others_up.count() <= voters().count()
}

/// Fails unless the cluster can continue when node `without` no longer votes.
async fn check_remaining(consensus: &Consensus, without: NodeId) -> Result<(), String> {
    let members = consensus.metrics().membership_config;
    let is_witness = |id| find_member(consensus, id).is_ok_and(|member| member.role == Witness);
    if members
        .voter_ids()
        .all(|id| id == without || is_witness(id))
    {
        return Err("no other voter stores file data: promote or add one first".into());
    }
    // A voter that has just returned counts only from its first pong, which follows a reconnect.
    let is_spared = wait_until(|| can_spare(consensus, without));
    if timeout(3 * PING_INTERVAL, is_spared).await != Ok(Ok(())) {
        let cause = "the other voters would have no majority, or no file data: \
                     start them and wait for any resync; remove those that are lost";
        return Err(cause.into());
    }
    Ok(())
}

/// Serves dfsctl remove for a `node` that no member can reach, and waits until it is removed.
pub async fn remove(consensus: &Consensus, node: NodeId) -> Result<(), String> {
    sync(consensus).await?;
    check_down(consensus, node).await?;
    remove_down(consensus, node).await
}

/// Fails unless `node` is a member that no other member can reach.  Call `sync` first.
pub(super) async fn check_down(consensus: &Consensus, node: NodeId) -> Result<(), String> {
    if node == consensus.id() || consensus.peers.is_alive(node).await {
        return Err(
            match consensus.peers.view(node).and_then(|view| view.resync) {
                Some(_) => format!("the node is up and in a resync: {ONLY_DOWN}"),
                None => format!("the node is up: {ONLY_DOWN}"),
            },
        );
    }
    let m = consensus.metrics();
    if !is_member(&m, node) {
        find_member(consensus, node)?;
    }
    for (other, _) in m.membership_config.nodes() {
        if is_reachable_from(consensus, *other, node).await {
            return Err(format!("still reachable from node {other}: {ONLY_DOWN}"));
        }
    }
    Ok(())
}

/// Removes a `node` that has passed `check_down`, and waits until that is in effect.
pub(super) async fn remove_down(consensus: &Consensus, node: NodeId) -> Result<(), String> {
    let must_wait = !can_spare(consensus, node);
    check_remaining(consensus, node).await?;
    if must_wait {
        // The node itself may have returned meanwhile.
        check_down(consensus, node).await?;
    }
    let member = find_member(consensus, node)?;
    let role = Leaving;
    for (next, other) in member_table(consensus) {
        // If the node was about to rejoin under a new ID, remove that ID too.
        if next != node && rejoins_as(&member, &other) && !consensus.peers.is_alive(next).await {
            commit(consensus, Op::SetRole { node: next, role }).await?;
        }
    }
    commit(consensus, Op::SetRole { node, role }).await?;
    wait_until(|| find_member(consensus, node).is_err()).await
}

/// Promotes `node` to voter or demotes it to learner, and waits until that is in effect.
pub async fn set_voter(consensus: &Consensus, node: NodeId, votes: bool) -> Result<(), String> {
    sync(consensus).await?;
    let member = find_member(consensus, node)?;
    let role = match (member.role, votes) {
        (Voter | Learner, true) => Voter,
        (Voter | Learner, false) => Learner,
        (Witness, true) => return Ok(()),
        (Witness, false) => return Err("a witness cannot be demoted: it has no file data".into()),
        (Leaving | Removed, _) => return Err("the node is leaving the cluster".into()),
    };
    if !votes {
        check_remaining(consensus, node).await?;
    } else if member.role == Learner && !has_voter_slot(consensus) {
        return Err("cluster: has seven voters already: demote one first".into());
    }
    commit(consensus, Op::SetRole { node, role }).await?;
    wait_until(|| is_voter(&consensus.metrics(), node) == votes).await
}

/// Serves dfsctl address: checks `addr`, and commits it as the address of member `node`.
pub async fn set_address(
    consensus: &Consensus,
    node: NodeId,
    addr: SocketAddr,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    sync(consensus).await?;
    let mut identity = find_member(consensus, node)?.identity;
    identity.addr = addr;
    address::check_member(consensus, &identity, None, warnings).await?;
    commit(consensus, Op::UpdateMember { node, identity }).await
}
