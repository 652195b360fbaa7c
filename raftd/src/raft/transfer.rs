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

//! Leadership that goes to another node without an election that somebody waits
//! for: at a clean stop, when the leader is sick (health.rs), when an administrator
//! wants it (dfsctl transfer), on any node.  raftd only.
//!
//! From the moment on in which it hands over a leader logs nothing more and sends no
//! heartbeats, whatever comes of it.  If the other one does not take over at once,
//! somebody is elected a second later, and health.rs sees to it that it tries again.

use super::config::Raft;
use super::Consensus;
use crate::env::clock::{sleep, timeout, Instant};
use crate::peer::wire::PeerMsg;
use crate::peer::Peers;
use crate::store::types::LogId;
use common::fs::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;

/// For another one to take over.
const HANDOVER: Duration = Duration::from_secs(2);
/// For a node that is wanted to have what was committed, while others write.
const CATCH_UP: Duration = Duration::from_secs(1);
/// An administrator waits no longer.
const TRANSFER: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum To {
    /// Rather to one that is well.
    Anybody,
    /// Only to one that is well, if this node is: to this one, if it is said which.
    Well(Option<NodeId>),
}

/// From this node, if it leads.  One at a time: two who were told to take over would
/// depose each other.  Answers whether one was told.
pub async fn hand_over(consensus: &Consensus, to: To) -> bool {
    let (raft, peers, leases) = (&consensus.raft, &consensus.peers, &consensus.leases);
    let _alone = leases.handing_over.lock().await;
    if !raft.is_leader() {
        return false;
    }
    let committed = raft.metrics().borrow_watched().local_committed;
    let waits = matches!(to, To::Well(Some(_)));
    let until = Instant::now() + CATCH_UP;
    let fit = loop {
        match fit(raft, peers, to, committed) {
            Some(fit) => break fit,
            None if waits && Instant::now() < until => sleep(POLL).await,
            None => return false,
        }
    };
    // The other one need not wait until this lease is over.
    leases.hand_over(raft.metrics().borrow_watched().current_term);
    leases.readers.end(peers).await;
    if raft.trigger().transfer_leader(fit).await.is_err() {
        return false;
    }
    let mut metrics = raft.server_metrics();
    let gone = async { while raft.is_leader() && metrics.changed().await.is_ok() {} };
    let _ = timeout(HANDOVER, gone).await;
    true
}

/// Nobody else can be elected than who has all that is committed.  What comes
/// meanwhile it gets before it stands for election.
fn fit(raft: &Raft, peers: &Peers, to: To, committed: Option<LogId>) -> Option<NodeId> {
    let m = raft.metrics().borrow_watched().clone();
    let is_voter = |id: NodeId| m.membership_config.voter_ids().any(|voter| voter == id);
    let matched = m.replication.iter().flatten();
    let matched = matched.filter(|(id, _)| is_voter(**id));
    let fit = |(id, matched): (&NodeId, &Option<LogId>)| {
        let view = peers.view(*id).filter(|view| view.up)?;
        let has_all = matched.map(|id| id.index) >= committed.map(|id| id.index);
        let is_wanted = match to {
            To::Anybody => true,
            To::Well(wanted) => {
                let is_no_worse = !view.sick || peers.is_sick();
                is_no_worse && wanted.is_none_or(|wanted| wanted == *id)
            }
        };
        (has_all && is_wanted).then_some((!view.sick, *matched, *id))
    };
    matched.filter_map(fit).max().map(|(_, _, id)| id)
}

/// Has another node lead, or that one, wherever the leader is.  Answers whether it
/// does.
pub async fn transfer(consensus: &Consensus, to: Option<NodeId>) -> bool {
    let (raft, peers) = (&consensus.raft, &consensus.peers);
    let until = Instant::now() + TRANSFER;
    let mut first = None;
    // Who is cut off may believe in one that leads no more.
    while consensus.barrier.wait(until).await.is_ok() {
        let leader = raft.metrics().borrow_watched().current_leader;
        let was = *first.get_or_insert(leader);
        let Some(leader) = leader.filter(|_| Instant::now() < until) else {
            return false;
        };
        if to.map_or(Some(leader) != was, |to| to == leader) {
            return true;
        }
        if leader == peers.me.node {
            hand_over(consensus, To::Well(to)).await;
        } else {
            ask(peers, leader, to).await;
        }
        sleep(POLL).await;
    }
    false
}

/// That it is done is seen here.
async fn ask(peers: &Peers, leader: NodeId, to: Option<NodeId>) {
    if let Ok(link) = peers.control(leader) {
        let _ = link.call(PeerMsg::HandOver(to), CATCH_UP + HANDOVER).await;
    }
}
