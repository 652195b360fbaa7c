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

//! Raises the cluster version, and gives the cluster its identity.
//!
//! This release uses all features of its lowest protocol version without checking for them.  A new
//! cluster, and data of an older format, start below that version, so the proposer sends nothing
//! until this node has applied it (raft/proposer/send.rs).  `raise_to_lowest` proposes it outside
//! any session, and does not wait for dead members.  Every node does so, because a leader of the
//! previous release would wait for them.  The identity follows in the same batch, so that the first
//! files have a generation (fs/identity.rs).
//!
//! A higher version needs all members to be up and to support it: `next_cluster_version`.  If that
//! holds from the start, `raise_to_lowest` goes there at once.  Otherwise the leader does so later.

use super::membership::{POLL_INTERVAL, TIMEOUT};
use crate::env::clock::{Instant, sleep, timeout};
use crate::env::random::random_u64;
use crate::fs::op::Op;
use crate::fs::payload::Payload;
use crate::fs::{identity, revoked};
use crate::peer::handshake::VERSIONS;
use crate::peer::wire::{PeerMsg, Proposal};
use crate::raft::Consensus;
use crate::raft::submit::submit;
use common::fs::NodeId;
use common::identity::ClusterId;
use common::{log_debug, log_info, log_warnx};
use futures_util::future::try_join_all;
use std::io;
use std::time::Duration;

/// The proposal has no reply, and is repeated if it is not applied within this time.
const RESEND_AFTER: Duration = Duration::from_secs(1);
/// A member that is merely starting has connected by this time.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// Task: raises the cluster version to the lowest one of this release, and then ends.
pub async fn raise_to_lowest(consensus: Consensus) {
    let is_raised = || consensus.peers.me.may_propose();
    let mut blocked_since = None;
    let mut warned_of = None;
    let mut has_proposed = false;
    while !is_raised() {
        let mut pause = POLL_INTERVAL;
        // The log may have the version already, and members that this node does not know yet.
        if consensus.sync(TIMEOUT).await.is_ok() && !is_raised() {
            match find_outdated(&consensus).await {
                Ok(None) => match propose(&consensus).await {
                    Ok(()) => {
                        pause = RESEND_AFTER;
                        has_proposed = true;
                    }
                    Err(e) => log_debug!("cluster version: {e}"),
                },
                Ok(Some(node)) => {
                    let waited = blocked_since.get_or_insert_with(Instant::now).elapsed();
                    if waited > WARN_AFTER && warned_of.replace(node) != Some(node) {
                        log_warnx!(
                            "cluster version: node {node} answers only other nodes: \
                             upgrade it, or let this node reach it"
                        );
                    }
                }
                Err(e) => log_debug!("cluster version: {e}"),
            }
        }
        sleep(pause).await;
    }
    if has_proposed {
        let version = consensus.store.cluster_version();
        log_info!("cluster version: raised to {version}");
    }
}

/// Finds a member that has completed no handshake with this node, although another member can
/// connect to it.  It may be too old for this release, but not for the previous one.  The previous
/// release checks versions only in the handshake, so it would keep sending entries that the member
/// applies by older rules.
async fn find_outdated(consensus: &Consensus) -> io::Result<Option<NodeId>> {
    let peers = &consensus.peers;
    let config = consensus.metrics().membership_config;
    let mut others: Vec<NodeId> = config.nodes().map(|(id, _)| *id).collect();
    others.retain(|node| *node != consensus.id());
    let mut queries = Vec::new();
    for &node in &others {
        if peers.version(node).is_some() {
            continue;
        }
        for &other in &others {
            let Some(link) = peers
                .control(other)
                .ok()
                .filter(|link| link.check().is_ok())
            else {
                continue;
            };
            queries.push(async move {
                let reply = link.call(PeerMsg::CanReach(node), TIMEOUT / 2).await?;
                io::Result::Ok(matches!(reply, PeerMsg::CanReachRep(true)).then_some(node))
            });
        }
    }
    let reached = try_join_all(queries).await?;
    Ok(reached.into_iter().flatten().next())
}

/// Sends the new cluster version and a cluster ID to the leader, outside any session, and does not
/// wait for their commit.  Apply ignores duplicates.
async fn propose(consensus: &Consensus) -> io::Result<()> {
    let version = next_cluster_version(consensus).unwrap_or(*VERSIONS.start());
    let ops = [Op::SetClusterVersion(version), new_identity()?];
    let proposal = |op| Proposal {
        origin: None,
        op,
        payload: Payload::none(),
    };
    let batch = Vec::from_iter(ops.into_iter().map(proposal));
    let me = consensus.id();
    if let Some(leader) = consensus.read_barrier.leader().filter(|id| *id != me) {
        let link = consensus.peers.entries(leader)?;
        return timeout(RESEND_AFTER, link.send(PeerMsg::Propose(batch))).await?;
    }
    if submit(&consensus.raft, &consensus.leases, me, batch).await {
        Ok(())
    } else {
        Err(io::Error::other("no leader"))
    }
}

/// The operation that gives the cluster a random ID.
pub(super) fn new_identity() -> io::Result<Op> {
    Ok(Op::SetClusterId(ClusterId([random_u64()?, random_u64()?])))
}

/// Whether the cluster has no ID, and can get one now: the cluster version has been raised, and no
/// revoked delegation is left.
pub(super) fn lacks_identity(consensus: &Consensus) -> bool {
    let v = &consensus.store.meta().read();
    consensus.peers.me.may_propose()
        && matches!(identity::get(v), Ok(None))
        && revoked::all(v).is_ok_and(|all| all.is_empty())
}

/// The version to which the cluster can be raised: the highest protocol version that all members
/// support.  None unless that is above the lowest version that this node accepts, and all members
/// are connected.
pub(super) fn next_cluster_version(consensus: &Consensus) -> Option<u16> {
    let peers = &consensus.peers;
    let members = consensus.metrics().membership_config;
    // A node that has just stopped may come back with a different version.
    let is_connected = |node| peers.control(node).is_ok_and(|link| link.check().is_ok());
    let version_of = |node: NodeId| match peers.view(node) {
        _ if node == peers.me.node => Some(*VERSIONS.end()),
        Some(view) if view.up && is_connected(node) => peers.version(node),
        _ => None,
    };
    let all: Option<Vec<u16>> = members.nodes().map(|(id, _)| version_of(*id)).collect();
    let lowest = all?.into_iter().min()?.min(*VERSIONS.end());
    (lowest > peers.me.lowest_version()).then_some(lowest)
}
