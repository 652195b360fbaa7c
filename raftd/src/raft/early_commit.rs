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

//! Early commit: a distant follower commits its own proposals, and so saves one of two round trips.
//!
//! ```text
//! follower                            leader
//!          --- Propose ------------>  appends entry E in term T
//!          --- RequestEarlyCommit ->
//!          <-- Append --------------
//!          <-- EarlyCommit(T, E) ---  once the leader has flushed E
//! flushes E, commits it, and applies it
//!          --- AppendRep ---------->  commits E as usual
//! ```
//!
//! Raft commits an entry of the leader's term once a quorum has flushed it in that term.  The
//! leader's *offer* says that only this follower's flush is missing.  The follower then asks its
//! own openraft for the reply that it sends to the leader, and draws the conclusion that the leader
//! would draw.  So no entry is committed that Raft would not commit.  A lost offer only costs time.
//!
//! - **Elections.**  Each later leader needs the vote of one of the two nodes.  Both have flushed E
//!   in T, so neither votes for a log without E.  The follower checks its term after the offer has
//!   arrived.  That E is in its log is not enough: a later leader can have copied E there without
//!   committing it (figure 8 of the Raft paper).
//! - **Truncation.**  Only a later leader without E can replace E on the old leader.  The old leader
//!   gives that one no vote, so the follower has voted for it, and its check of the term fails.
//! - **Membership.**  The two nodes must be a quorum of the newest membership in the leader's log.
//!   openraft decides that as for any commit, also in a joint membership.  Thus only clusters of at
//!   most three voters have offers.  A membership that is logged later follows E, so a candidate
//!   with it has E too.
//! - **A learner** is in no set of voters and adds nothing.  **A witness** has the whole log and
//!   counts like any voter.
//! - **A node that has lost its log** rejoins (vote_guard.rs), or is found to be rolled back
//!   (peer/rollback.rs), before it votes again.  The same two disks have E as after any commit.
//! - **Leadership transfer** skips the wait for the leader lease, but not the election.
//! - **Read barriers.**  The follower can acknowledge E before the leader knows of the commit.  So
//!   the leader gives out no read index until its commit has passed its last offer.  The offer
//!   itself is no read index, because E may never be committed.  A new leader first commits an entry
//!   of its own term, which passes all earlier offers.  That includes a restarted leader, which has
//!   forgotten its offers: it must win a new term (config.rs).
//! - **Read leases** do not wait for offers.  They exclude what E changes from before it is logged
//!   until the leader has applied it.  The proposer's own lease may cover E, but the proposer asks
//!   for a read index while E is pending, and after a restart before it serves.
//!
//! The price is that read barriers wait for the commit of an offer.  If the third voter is down and
//! the follower's disk stalls, they stop together with the writes.

use super::config::Raft;
use super::leader_lease::Leases;
use super::submit::may_write;
use crate::env::clock::timeout;
use crate::peer::Peers;
use crate::peer::wire::{self, PeerMsg};
use crate::store::types::{LogId, TypeConfig, Vote};
use crate::util::invalid;
use common::fs::NodeId;
use common::log_debug;
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::RaftState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::membership::QuorumSet;
use openraft::raft::AppendEntriesRequest;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The round trip must exceed a flush by this much, or the gain is not worth two more messages.
const GAIN_MIN: Duration = Duration::from_millis(1);
/// Reads wait for the commit of an offer, so none is made behind more uncommitted bytes than this.
/// The slowest supported link carries them in a quarter of a second.
const BACKLOG_MAX: usize = 256 << 10;
/// An early commit is abandoned after this time.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);
/// A read index waits this long for the commit of an offer, and is then requested again.  That is
/// enough for BACKLOG_MAX and the longest supported round trip.
pub const COMMIT_TIMEOUT: Duration = Duration::from_millis(450);

/// Whether the round trip to `peer` takes longer than a flush of this node's log, by enough to make
/// an early commit worthwhile.
fn is_distant(peers: &Peers, peer: NodeId) -> bool {
    peers.is_farther_than(peer, GAIN_MIN + peers.me.store.log().flush_time())
}

/// On the leader: offers `follower` an early commit, that is, to count the leader's last entry as
/// committed once the follower has flushed it too.  That covers the proposals that have preceded
/// the request.  None if an offer would be unsafe or not worthwhile.
pub async fn offer(raft: &Raft, leases: &Leases, follower: NodeId) -> Option<PeerMsg> {
    let me = &leases.peers.me;
    let log = me.store.log();
    // An offer postpones the follower's election like a heartbeat.  So a leader that has lost its
    // quorum makes none, or it could keep a follower that it cannot connect to from replacing it.
    if !is_distant(&leases.peers, follower) || !may_write(raft) {
        return None;
    }
    let pair = [me.node, follower];
    let found = raft.with_raft_state(move |state| last_if_quorum(state, pair));
    let (vote, last) = found.await.ok()??;
    timeout(ATTEMPT_MAX, wait_flushed(leases, last))
        .await
        .ok()?
        .ok()?;
    if log.has_more_uncommitted_than(BACKLOG_MAX) {
        return None;
    }
    {
        let mut offered = leases.last_offer.lock();
        *offered = offered.max(Some(last));
    }
    Some(PeerMsg::EarlyCommit {
        from: vote.into(),
        last: last.into(),
    })
}

/// The leader's vote and last entry, if the nodes in `pair` are a quorum.  That entry is of the
/// leader's term, which has begun with a blank entry.
fn last_if_quorum(state: &RaftState<TypeConfig>, pair: [NodeId; 2]) -> Option<(Vote, LogId)> {
    let membership = state.membership_state.effective();
    // The lease is known from openraft's metrics, which are outdated while it saves a new vote.
    if !state.server_state.is_leader() || !membership.is_quorum(pair.iter()) {
        return None;
    }
    Some((*state.vote_ref(), *state.log_ids.last()?))
}

/// On the leader: waits until the last entry that it has offered for an early commit is committed
/// here too, and raises the read index to that.  A follower may already have acknowledged that
/// entry.  None if the commit is overdue.
pub async fn await_offers(raft: &Raft, leases: &Leases) -> Option<()> {
    let offered = *leases.last_offer.lock();
    if offered.is_some() {
        let mut progress = raft.watch_commit_progress();
        let committed = timeout(COMMIT_TIMEOUT, progress.wait_until_ge(&offered)).await;
        leases.raise_acked_index(committed.ok()?.ok()??.index);
    }
    Some(())
}

/// On a follower that has sent proposals: has `request_offers` ask for an early commit, if the
/// leader is distant enough for that to save time.
pub fn note_proposal(raft: &Raft, leases: &Leases) {
    let leader = raft.server_metrics().borrow_watched().current_leader;
    if leader.is_some_and(|leader| is_distant(&leases.peers, leader)) {
        leases.offer_wanted.notify_one();
    }
}

/// Task: on a follower, attempts an early commit whenever `note_proposal` asks for one, several at
/// a time.  A failure only costs time: the entries are then committed as usual.
pub async fn request_offers(raft: Raft, leases: Arc<Leases>) {
    let mut attempts = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = leases.offer_wanted.notified() => {
                attempts.push(timeout(ATTEMPT_MAX, commit_offer(&raft, &leases)));
            }
            Some(result) = attempts.next() => {
                if let Ok(Err(e)) = result {
                    log_debug!("early commit: {e}");
                }
            }
        }
    }
}

/// On a follower: asks the leader for its last flushed entry (the offer), waits until that is
/// flushed here too, and commits it without a further round trip.  No offer is no error.
async fn commit_offer(raft: &Raft, leases: &Leases) -> io::Result<()> {
    let Some(leader) = raft.server_metrics().borrow_watched().current_leader else {
        return Ok(());
    };
    // The leader serves the requests of one link in order, so this one follows the proposals.
    let link = leases.peers.entries(leader)?;
    let reply = link.call(PeerMsg::RequestEarlyCommit, ATTEMPT_MAX).await?;
    let PeerMsg::EarlyCommit { from, last } = reply else {
        return Ok(());
    };
    check_offer(leader, &from, &last)?;
    let last = LogId::from(last);
    if last.index <= leases.peers.me.store.log().commit_index() {
        return Ok(());
    }
    // The entries travel on another connection, and may follow the offer.
    wait_flushed(leases, last).await?;
    commit_if_accepted(raft, from.into(), last).await
}

/// Commits `last` if this node would acknowledge it to the leader that has `vote`.
async fn commit_if_accepted(raft: &Raft, vote: Vote, last: LogId) -> io::Result<()> {
    let append = |leader_commit| {
        raft.append_entries(AppendEntriesRequest {
            vote,
            prev_log_id: Some(last),
            entries: Vec::new(),
            leader_commit,
        })
    };
    // This succeeds only in the leader's term, and only when `last` is flushed.  openraft would
    // take a commit index even from a request that it rejects.
    let reply = append(None).await.map_err(io::Error::other)?;
    reply.map_err(|_| io::Error::other("the offer is outdated"))?;
    log_debug!("committing entry {} early", last.index);
    append(Some(last)).await.map(drop).map_err(io::Error::other)
}

/// Checks that an offer is the leader's own, and for an entry of its term.
fn check_offer(leader: NodeId, from: &wire::Vote, last: &wire::LogId) -> io::Result<()> {
    from.check_leader(leader)?;
    if (last.term, last.node) != (from.term, from.node) {
        return Err(invalid("offer of an entry of another term"));
    }
    Ok(())
}

async fn wait_flushed(leases: &Leases, entry: LogId) -> io::Result<()> {
    let mut flushed = leases.peers.me.store.log().flushed();
    let waited = flushed.wait_for(|index| *index >= entry.index).await;
    waited.map(drop).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handshake::tests::{me, run};
    use crate::raft::heartbeat::tests::{LEADER, append, start_raft};

    /// The follower has another entry at the offered index.  The entries before it are on both
    /// nodes, but of an earlier term, so a third node could still replace them.
    #[test]
    fn a_rejected_offer_commits_nothing() {
        run(async {
            let node = me(1);
            let leases = Leases::new(Peers::new(node.identity, &[]));
            let raft = start_raft(&leases).await;
            let committed = || raft.with_raft_state(|state| state.local_committed().copied());
            let shared = raft.append_entries(append(2)).await.unwrap().unwrap();
            raft.append_entries(append(3)).await.unwrap().unwrap();
            let vote = Vote::new_committed(3, LEADER);
            let mut request = append(0);
            request.vote = vote;
            request.prev_log_id = shared;
            raft.append_entries(request.clone()).await.unwrap().unwrap();

            let last = LogId::new(vote.leader_id, 2);
            assert!(commit_if_accepted(&raft, vote, last).await.is_err());
            assert_eq!(committed().await.unwrap(), None);

            request.entries = append(1).entries;
            request.entries[0].log_id = last;
            raft.append_entries(request).await.unwrap().unwrap();
            assert_eq!(committed().await.unwrap(), None);
            commit_if_accepted(&raft, vote, last).await.unwrap();
            assert_eq!(committed().await.unwrap(), Some(last));
            raft.shutdown().await.unwrap();
        });
    }

    #[test]
    fn an_offer_must_be_the_leaders_own_and_of_its_term() {
        let node = NodeId(1);
        let from = wire::Vote::from(Vote::new_committed(5, node));
        let entry = |term| wire::LogId {
            term,
            node,
            index: 9,
        };
        assert!(check_offer(node, &from, &entry(5)).is_ok());
        assert!(check_offer(node, &from, &entry(4)).is_err());
        assert!(check_offer(node, &from, &entry(6)).is_err());
        assert!(check_offer(NodeId(2), &from, &entry(5)).is_err());
        assert!(check_offer(node, &Vote::new(5, node).into(), &entry(5)).is_err());
    }
}
