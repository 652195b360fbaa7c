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

//! Makes the Raft membership follow the member table (fs/member.rs).
//!
//! The leader derives each step from the table and from openraft's membership alone, and every step
//! can be repeated, so a new leader continues where the last one stopped.  A voter is removed only
//! if a majority of the remaining ones is up.

use super::membership::{
    POLL_INTERVAL, RemovedVoters, TIMEOUT, can_spare, change_membership, commit, has_locks,
    is_caught_up, is_departing, is_member, is_voter, member_table, own_addr, rejoins_as,
};
use super::version::{lacks_identity, new_identity, next_cluster_version};
use super::{pins, rekey, replace};
use crate::env::clock::{Instant, tick, timeout};
use crate::env::task::block_in_place;
use crate::fs::op::{Identity, Op, ReplaceStep};
use crate::fs::{Member, member};
use crate::peer::wire::PeerMsg;
use crate::raft::Consensus;
use crate::store::datadir::known_peers::StoreId;
use crate::store::types::{PeerNode, TypeConfig};
use common::conf::{Conf, VOTERS_MAX};
use common::ctl::MemberRole::{self, Learner, Leaving, Removed, Voter, Witness};
use common::fs::NodeId;
use common::{log_debug, log_info, log_warn};
use openraft::ChangeMembers::{AddVoterIds, RemoveNodes, RemoveVoters};
use openraft::RaftMetrics;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

/// Longer than an election takes.
const LEADERLESS_AFTER: Duration = Duration::from_secs(3);

/// Task: keeps a connection to each member and, on the leader, makes the Raft membership match the
/// member table.  Without a live leader, asks the peers for the members' addresses.
pub async fn run(consensus: Consensus, conf: watch::Receiver<Conf>) {
    let mut logged = String::new();
    let mut last_leader = Instant::now();
    loop {
        tick(POLL_INTERVAL).await;
        keep_links(&consensus);
        let my_addr = own_addr(&consensus, &conf.borrow());
        // `current_leader` still names a leader that is dead, has moved, or has been succeeded by
        // a node that this one does not know.
        let since_contact = consensus.leases.since_leader_contact();
        let leader = consensus.metrics().current_leader;
        let hears_leader = consensus.raft.is_leader() || since_contact < LEADERLESS_AFTER;
        if hears_leader && leader.is_some_and(|leader| consensus.is_up(leader)) {
            last_leader = Instant::now();
            if let Err(e) = pins::check(&consensus).await {
                log_debug!("members: {e}");
            }
        } else if last_leader.elapsed() > LEADERLESS_AFTER {
            refresh_members(&consensus).await;
            last_leader = Instant::now();
        }
        if !consensus.raft.is_leader() {
            let reported = replace::report_lost_logs(&consensus).await;
            if let Err(e) = introduce_replaced(&consensus, my_addr).await.and(reported) {
                log_debug!("members: {e}");
            }
            continue;
        }
        // A node that was elected during its own demotion would otherwise remain the leader.
        if !is_voter(&consensus.metrics(), consensus.id()) {
            consensus.transfer_leadership().await;
            continue;
        }
        // A new leader may not yet have applied the latest changes to the member table.
        if !has_work(&consensus, my_addr) || consensus.sync(TIMEOUT).await.is_err() {
            continue;
        }
        let cause = match timeout(TIMEOUT, step(&consensus, my_addr)).await {
            Ok(done) => done.err().unwrap_or_default(),
            Err(_) => "timed out".into(),
        };
        if cause != logged && !cause.is_empty() {
            log_debug!("members: {cause}");
        }
        logged = cause;
    }
}

/// Asks every peer for the members and their addresses.  The leader may have joined while this node
/// was down, or may have moved to an address that only another member knows.
async fn refresh_members(consensus: &Consensus) {
    let peers = &consensus.peers;
    let known_peers = consensus.store.known_peers();
    for node in peers.nodes().into_keys() {
        let Ok(link) = peers.control(node) else {
            continue;
        };
        if let Ok(PeerMsg::MembersRep(members)) = link.call(PeerMsg::Members, TIMEOUT / 5).await {
            // The peer may be further behind than this node, so a key that works stays.
            for (node, identity) in members.into_iter().filter(|(id, _)| !consensus.is_up(*id)) {
                if let Err(e) = block_in_place(|| known_peers.pin_member(node, &identity)) {
                    log_debug!("peers: {e}");
                }
                peers.add_if_unknown(node, identity.addr);
                if peers.missing().contains(&node) {
                    peers.try_addr(node, identity.addr).await;
                }
            }
        }
    }
}

/// On a follower: commits the new key and data directory ID of a node that has returned with an
/// empty disk (dfsctl replace) and has connected here.  The leader may be unable to: that node
/// authenticates with the cluster secret, which a leader that joined with a token does not have.
async fn introduce_replaced(
    consensus: &Consensus,
    my_addr: Option<SocketAddr>,
) -> Result<(), String> {
    let returned = || {
        let mut returned = outdated_identities(consensus, my_addr, &member_table(consensus));
        let mut awaited = replace::unfinished(consensus);
        awaited.retain(|(_, lost)| lost.step == ReplaceStep::Joining);
        returned.retain(|(node, _)| awaited.iter().any(|(_, lost)| lost.node == *node));
        returned
    };
    if replace::unfinished(consensus).is_empty() || returned().is_empty() {
        return Ok(());
    }
    let current = consensus.sync(TIMEOUT / 5).await;
    current.map_err(|e| e.to_string())?;
    pins::check(consensus).await?;
    for (node, identity) in returned() {
        commit(consensus, Op::UpdateMember { node, identity }).await?;
    }
    Ok(())
}

/// Whether `step` may have work.  Uses only local state, to spare an idle cluster a read barrier.
fn has_work(consensus: &Consensus, my_addr: Option<SocketAddr>) -> bool {
    let table = member_table(consensus);
    let m = consensus.metrics();
    let is_in_effect = |(node, member): &(NodeId, Member)| match member.role {
        Removed => !is_member(&m, *node),
        Leaving => false,
        Learner => is_member(&m, *node) && !is_voter(&m, *node),
        Voter | Witness => is_voter(&m, *node),
    };
    m.membership_config.get_joint_config().len() > 1
        || consensus.store.lost_peers().is_some()
        || !replace::unfinished(consensus).is_empty()
        || !replace::lost_logs(consensus).is_empty()
        || next_cluster_version(consensus).is_some()
        || lacks_identity(consensus)
        || !rekey::uncommitted_keys(consensus).is_empty()
        || !outdated_identities(consensus, my_addr, &table).is_empty()
        || !table.iter().all(is_in_effect)
}

/// On the leader: takes the next step of each pending change of version, members and roles.
async fn step(consensus: &Consensus, my_addr: Option<SocketAddr>) -> Result<(), String> {
    let config = consensus.metrics().membership_config;
    if config.get_joint_config().len() > 1 {
        // A leader of an earlier release failed during joint consensus, which openraft now skips
        // for the change of one voter.  An empty change completes it.
        return change_membership(consensus, AddVoterIds([].into()), RemovedVoters::Stay).await;
    }
    if let Some(version) = next_cluster_version(consensus) {
        commit(consensus, Op::SetClusterVersion(version)).await?;
        log_info!("cluster version: raised to {version}");
    }
    if let Some(lost) = consensus.store.lost_peers() {
        return commit_recovery(consensus, &lost).await;
    }
    replace::report_lost_logs(consensus).await?;
    let replaced = replace::unfinished(consensus);
    // An error for one node must not delay the other nodes.
    let mut done = rekey::commit_new_keys(consensus).await;
    for (store, lost) in &replaced {
        done = replace::advance(consensus, *store, *lost).await.and(done);
    }
    pins::check(consensus).await?;
    for (node, identity) in outdated_identities(consensus, my_addr, &member_table(consensus)) {
        let op = Op::UpdateMember { node, identity };
        done = commit(consensus, op).await.and(done);
    }
    let table = member_table(consensus);
    for &(node, member) in &table {
        let is_replaced = replaced.iter().any(|(_, lost)| lost.node == node);
        // A rejoining node keeps its old ID until it is up under the new one.
        let is_awaited = member.role == Leaving
            && table.iter().any(|(next, other)| {
                *next != node && rejoins_as(&member, other) && !consensus.is_up(*next)
            });
        if !is_awaited && (!is_replaced || member.role == Leaving) {
            done = converge(consensus, node, member.role).await.and(done);
        }
    }
    // Last, because it waits for all delegations.
    set_identity(consensus).await.and(done)
}

/// Commits a random cluster ID, if the cluster has none and can get one now.
async fn set_identity(consensus: &Consensus) -> Result<(), String> {
    if lacks_identity(consensus) {
        commit(consensus, new_identity().map_err(|e| e.to_string())?).await
    } else {
        Ok(())
    }
}

/// After dfsctl recover has made this node the only member: commits a record of that and of the
/// `lost` nodes, waits for a checkpoint, and removes the recovery marker from the data directory.
async fn commit_recovery(consensus: &Consensus, lost: &[(NodeId, StoreId)]) -> Result<(), String> {
    let members = consensus.metrics().membership_config;
    let op = Op::Recover {
        node: consensus.id(),
        last: members.log_id().map_or(0, |id| id.index),
        lost: lost.iter().map(|(node, store)| (*node, store.0)).collect(),
    };
    commit(consensus, op).await?;
    // The delegations of the lost nodes may have prevented this so far.
    let identified = set_identity(consensus).await;
    // Until a checkpoint covers that entry, only the recovery marker lists the lost nodes.
    let store = &consensus.store;
    let mut checkpoints = consensus.store.checkpoints();
    let applied = store.visible_index();
    while checkpoints.borrow_and_update().index() < Some(applied) {
        store.trigger_checkpoint();
        checkpoints.changed().await.map_err(|e| e.to_string())?;
    }
    block_in_place(|| store.end_recovery()).map_err(|e| e.to_string())?;
    identified
}

/// On the leader: takes one step to give `node` in the Raft membership the `role` that the member
/// table has for it.  A joining node becomes a learner and, once caught up, a voter.  A leaving one
/// loses its vote, is dropped once it has learned of that, and is marked as removed when its file
/// lock lease has ended.  A leader that must lose its vote transfers leadership first.
async fn converge(consensus: &Consensus, node: NodeId, role: MemberRole) -> Result<(), String> {
    let m = consensus.metrics();
    let is_voter = is_voter(&m, node);
    let is_member = is_member(&m, node);
    match role {
        Leaving | Removed | Learner if is_voter => {
            if !can_spare(consensus, node) {
                return Err(format!("node {node}: keeps its vote: needed for a quorum"));
            }
            if node == consensus.id() {
                consensus.transfer_leadership().await;
                return Ok(());
            }
            change_membership(consensus, RemoveVoters([node].into()), RemovedVoters::Stay).await?;
            log_info!("node {node}: no longer a voter");
        }
        Leaving | Removed if is_member && !may_stop_replicating_to(consensus, &m, node) => {}
        Leaving | Removed if is_member => {
            change_membership(consensus, RemoveNodes([node].into()), RemovedVoters::Leave).await?;
        }
        Leaving if has_locks(consensus, node) => {
            return Err(format!("node {node}: waiting for its locks to expire"));
        }
        Leaving => {
            let role = Removed;
            commit(consensus, Op::SetRole { node, role }).await?;
            log_info!("node {node}: has left");
        }
        Voter | Witness | Learner if !is_member => {
            // With `false` this does not wait for the learner to catch up.
            let added = consensus.raft.add_learner(node, PeerNode, false).await;
            added.map_err(|e| e.to_string())?;
        }
        Voter | Witness if !is_voter => {
            let has_slot = m.membership_config.voter_ids().count() < VOTERS_MAX;
            if has_slot && is_caught_up(consensus, node) {
                change_membership(consensus, AddVoterIds([node].into()), RemovedVoters::Leave)
                    .await?;
                log_info!("node {node}: promoted to voter");
            }
        }
        Voter | Witness | Learner | Removed => {}
    }
    Ok(())
}

/// Whether the leader can stop replicating to the departing `node`: it has applied the latest
/// membership change, or is down and cannot.
fn may_stop_replicating_to(
    consensus: &Consensus,
    m: &RaftMetrics<TypeConfig>,
    node: NodeId,
) -> bool {
    let is_up = consensus.peers.view(node).is_some_and(|view| view.up);
    let changed = m.membership_config.log_id().map_or(0, |id| id.index);
    !is_up || consensus.peers.applied(node) >= changed
}

/// The members whose data directory ID, key or address is missing or outdated in the replicated
/// member `table`, each with the values that this node knows from handshakes.  A recorded address
/// changes only if the peer was found elsewhere.  `my_addr` is the address of this node.
fn outdated_identities(
    consensus: &Consensus,
    my_addr: Option<SocketAddr>,
    table: &[(NodeId, Member)],
) -> Vec<(NodeId, Identity)> {
    let peers = &consensus.peers;
    let known_peers = consensus.store.known_peers();
    let members = consensus.metrics().membership_config;
    let nodes = peers.nodes();
    let update = |node: NodeId| {
        let known = match table.iter().find(|(id, _)| *id == node) {
            Some((_, member)) if !is_departing(member) => Some(member.identity),
            None if members.voter_ids().any(|id| id == node) => None,
            _ => return None,
        };
        let (addr, store, key) = if node == peers.me.node {
            (my_addr?, consensus.store.id(), peers.me.key())
        } else {
            (
                nodes.get(&node)?.0,
                known_peers.store_of(node)?,
                known_peers.key_of(node)?,
            )
        };
        // Only `Op::ReplaceKey` changes the key of a data directory.
        let same_store = known.filter(|known| known.store == store.0);
        let identity = Identity {
            store: store.0,
            key: same_store.map_or(key.0, |known| known.key),
            addr: known.map_or(addr, |known| peers.moved_addr(node).unwrap_or(known.addr)),
        };
        (known != Some(identity)).then_some((node, identity))
    };
    members.nodes().filter_map(|(id, _)| update(*id)).collect()
}

/// Opens and closes peer connections to match the Raft membership and any newer members.  Also
/// records on disk which voters store file data: a node that loses its log needs one to rejoin.
fn keep_links(consensus: &Consensus) {
    let peers = &consensus.peers;
    let known_peers = consensus.store.known_peers();
    let config = consensus.metrics().membership_config;
    let mut members: BTreeSet<NodeId> = config.nodes().map(|(id, _)| *id).collect();
    if !members.is_empty() {
        // The members that have joined in this node's absence may be the only sources for a resync.
        let meta = consensus.store.meta().read();
        let pinned = known_peers.addresses().into_iter().map(|(node, _)| node);
        let mut newer: Vec<NodeId> = pinned.filter(|node| !members.contains(node)).collect();
        let stays = |member: Option<Member>| !member.is_some_and(|member| is_departing(&member));
        newer.retain(|node| member::get(&meta, *node).is_ok_and(stays));
        members.extend(newer);
    }
    let mut voters: BTreeSet<NodeId> = config.voter_ids().collect();
    peers.keep_links(&members, &voters);
    voters.retain(|id| !peers.view(*id).is_some_and(|p| p.is_witness));
    // A node that has only just joined knows no voters yet.
    if !voters.is_empty()
        && !known_peers.has_voters(&voters)
        && let Err(e) = block_in_place(|| known_peers.set_voters(&voters))
    {
        log_warn!(e, "peers");
    }
}
