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

//! Queries about the members, and single changes of the Raft membership.

use crate::env::clock::{Instant, sleep};
use crate::fs::op::{Identity, Op};
use crate::fs::{Member, member};
use crate::peer::wire::PeerMsg;
use crate::raft::Consensus;
use crate::session::expiry;
use crate::store::types::{PeerNode, TypeConfig};
use common::conf::{Conf, VOTERS_MAX};
use common::ctl::MemberRole;
use common::fs::NodeId;
use openraft::{ChangeMembers, RaftMetrics};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// A learner that is at most this many entries behind can vote without delaying commits.
const MAX_LAG: u64 = 1000;

/// The members that have not been removed, each with the address at which this node reaches it.
pub fn current_members(consensus: &Consensus) -> Vec<(NodeId, Identity)> {
    let members = member_table(consensus).into_iter();
    let current = members.filter(|(_, member)| member.role != MemberRole::Removed);
    let now = |(node, Member { identity, .. })| {
        let addr = consensus.peers.moved_addr(node).unwrap_or(identity.addr);
        (node, Identity { addr, ..identity })
    };
    current.map(now).collect()
}

/// Whether another voter may be added.  Members that are yet to be promoted count as voters.
pub fn has_voter_slot(consensus: &Consensus) -> bool {
    let votes = |role| matches!(role, MemberRole::Voter | MemberRole::Witness);
    let table = member_table(consensus).into_iter();
    let table = table.filter(|(_, member)| votes(member.role)).count();
    let voters = consensus.metrics().membership_config.voter_ids().count();
    table.max(voters) < VOTERS_MAX
}

/// The member table of the replicated state; empty if it cannot be read.
pub fn member_table(consensus: &Consensus) -> Vec<(NodeId, Member)> {
    member::list(&consensus.store.meta().read()).unwrap_or_default()
}

pub(super) fn is_departing(member: &Member) -> bool {
    matches!(member.role, MemberRole::Leaving | MemberRole::Removed)
}

/// Whether `other`, an entry with a different node ID, is the one under which `member` rejoins.  A
/// node that has lost its Raft state gets a new ID, but keeps its key.
pub(super) fn rejoins_as(member: &Member, other: &Member) -> bool {
    other.identity.key == member.identity.key && !is_departing(other)
}

/// Whether a session of `node` holds locks.  Such a node must not be removed until its lease has
/// expired (session/expiry.rs): if it is only partitioned, it still relies on them.
pub fn has_locks(consensus: &Consensus, node: NodeId) -> bool {
    // If the sessions cannot be read, assume that there are locks.
    let Ok(mut sessions) = expiry::sessions(&consensus.store).map(Vec::into_iter) else {
        return true;
    };
    sessions.any(|(_, session, has_locks)| session.node == node && has_locks)
}

pub(super) fn is_voter(m: &RaftMetrics<TypeConfig>, node: NodeId) -> bool {
    m.membership_config.voter_ids().any(|id| id == node)
}

pub(super) fn is_member(m: &RaftMetrics<TypeConfig>, node: NodeId) -> bool {
    m.membership_config.nodes().any(|(id, _)| *id == node)
}

/// On the leader: whether `node` is up, is not in a resync, and has nearly the entire log.
pub fn is_caught_up(consensus: &Consensus, node: NodeId) -> bool {
    let m = consensus.metrics();
    let matched = m.replication.as_ref().and_then(|all| *all.get(&node)?);
    let matched = matched.map_or(0, |id| id.index);
    let last = m.last_log_index.unwrap_or(0);
    let view = consensus.peers.view(node);
    let is_complete = view.is_some_and(|view| view.up && view.resync.is_none());
    matched > 0 && is_complete && last.saturating_sub(matched) <= MAX_LAG
}

/// Asks member `other` whether it can reach `node`.  Also false if `other` is down or does not
/// answer.
pub(super) async fn is_reachable_from(consensus: &Consensus, other: NodeId, node: NodeId) -> bool {
    let peers = &consensus.peers;
    let is_up = other != node && peers.view(other).is_some_and(|view| view.up);
    match peers.control(other) {
        Ok(link) if is_up => {
            let answer = link.call(PeerMsg::CanReach(node), TIMEOUT / 2).await;
            matches!(answer, Ok(PeerMsg::CanReachRep(true)))
        }
        _ => false,
    }
}

/// Whether the cluster can continue without `node`, as seen from here: a majority of the other
/// voters is up and needs no resync, and at least one of those stores file data.
pub fn can_spare(consensus: &Consensus, node: NodeId) -> bool {
    let peers = &consensus.peers;
    let me = peers.me.node;
    let store = &consensus.store;
    let is_complete = |id: &NodeId| match peers.view(*id) {
        _ if *id == me => !store.is_resyncing(),
        Some(p) => p.up && p.resync.is_none() && !p.needs_resync,
        None => false,
    };
    let is_witness = |id: &NodeId| {
        if *id == me {
            store.is_witness()
        } else {
            peers.view(*id).is_some_and(|p| p.is_witness)
        }
    };
    let members = consensus.metrics().membership_config;
    let others: BTreeSet<NodeId> = members.voter_ids().filter(|id| *id != node).collect();
    let complete: Vec<&NodeId> = others.iter().filter(|id| is_complete(id)).collect();
    2 * complete.len() > others.len() && complete.iter().any(|id| !is_witness(id))
}

/// What becomes of the voters that a change of the Raft membership removes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RemovedVoters {
    /// They become learners, and so still receive the log.
    Stay,
    Leave,
}

/// Changes the Raft membership.
pub async fn change_membership(
    consensus: &Consensus,
    change: ChangeMembers<NodeId, PeerNode>,
    removed: RemovedVoters,
) -> Result<(), String> {
    let retain = removed == RemovedVoters::Stay;
    let changed = consensus.raft.change_membership(change, retain).await;
    changed.map(drop).map_err(|e| e.to_string())
}

/// Commits `op` within the usual time limit, and turns an error into a text for dfsctl or the log.
pub(super) async fn commit(consensus: &Consensus, op: Op) -> Result<(), String> {
    let done = consensus.commit(op, TIMEOUT).await;
    done.map_err(|e| e.to_string())
}

/// The table entry of `node`; an error if there is none or it was removed.
pub(super) fn find_member(consensus: &Consensus, node: NodeId) -> Result<Member, String> {
    let found = member::get(&consensus.store.meta().read(), node);
    let found = found.map_err(|e| e.to_string())?;
    let found = found.filter(|member| member.role != MemberRole::Removed);
    found.ok_or("no such node".into())
}

/// Polls until `is_done` returns true, or fails after a timeout.
pub(super) async fn wait_until(is_done: impl Fn() -> bool) -> Result<(), String> {
    // Long enough for the lock lease of a dead node to expire.
    let end = Instant::now() + 2 * TIMEOUT;
    while !is_done() {
        if Instant::now() > end {
            return Err("still in progress: see dfsctl status".into());
        }
        sleep(POLL_INTERVAL / 4).await;
    }
    Ok(())
}

/// Whether this node has asked to leave, and a committed membership no longer has it as a voter.
pub fn has_left(consensus: &Consensus) -> bool {
    let node = consensus.id();
    let own = member::get(&consensus.store.meta().read(), node);
    let leaves = matches!(own, Ok(Some(member)) if is_departing(&member));
    let members = consensus.metrics().committed_membership_config;
    leaves && !members.voter_ids().any(|id| id == node)
}

/// The address at which peers reach this node: from its `peer` statement, else as recorded in the
/// data directory, else from `listen on`.  None if that is a wildcard.
pub fn own_addr(consensus: &Consensus, conf: &Conf) -> Option<SocketAddr> {
    let me = &consensus.peers.me;
    let known = me.store.known_peers().addresses();
    let known = known.into_iter().find(|(node, _)| *node == me.node);
    let configured = conf.peer(me.node).map(|peer| peer.addr);
    let listens = Some(conf.listen).filter(|addr| !addr.ip().is_unspecified());
    configured.or(known.map(|(_, addr)| addr)).or(listens)
}
