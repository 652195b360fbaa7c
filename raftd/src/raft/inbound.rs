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

//! Raft RPCs from a peer.  openraft asserts on impossible requests, so each is validated here
//! before openraft sees it.  An invalid request closes the connection.

use super::config::Raft;
use super::leader_lease::Leases;
use super::proposer::Proposer;
use super::round;
use super::{Consensus, early_commit, heartbeat, read_index, submit, vote_guard};
use crate::env::clock::timeout;
use crate::env::task::spawn;
use crate::peer::server::{Accepted, REPLY_MAX};
use crate::peer::wire::{Append, Body, Candidate, PeerMsg, Proposal, RequestId, Vote};
use crate::store::types::{LogId, TypeConfig};
use crate::store::wal::ENTRY_MAX;
use crate::util::{Mutex, invalid};
use common::fs::NodeId;
use futures_util::{StreamExt, stream};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use std::collections::{BTreeSet, VecDeque};
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::mpsc;

/// An upper bound on the bytes that a log entry adds to its proposal.
const ENTRY_OVERHEAD: usize = 512;
/// The most appends of one connection that wait for openraft to take them.
const APPENDS_MAX: usize = 16;

/// Serves the Raft RPCs that arrive on one connection.
pub struct Inbound {
    raft: Raft,
    leases: Arc<Leases>,
    proposer: Arc<Proposer>,
    pub conn: Accepted,
    appends: Option<AppendStream>,
    /// No request was waiting when the last one arrived.
    was_idle: bool,
}

impl Inbound {
    pub fn new(consensus: Consensus, conn: Accepted) -> Inbound {
        Inbound {
            raft: consensus.raft,
            leases: consensus.leases,
            proposer: consensus.proposer,
            conn,
            appends: None,
            was_idle: false,
        }
    }

    /// Reads the next request; None at the end.  Partial frames from the leader count as contact.
    pub async fn read(&mut self) -> io::Result<Option<(RequestId, PeerMsg)>> {
        let peer = self.conn.peer;
        let has_appended = self.appends.is_some();
        let leader = || self.raft.server_metrics().borrow_watched().current_leader;
        // On a slow link, heartbeats are lost or delayed among the packets of a
        // batch.  Those packets show as well that the leader is alive.
        let on_partial = || {
            if has_appended && leader() == Some(peer) {
                self.leases.note_leader_contact();
            }
        };
        let mut read = pin!(self.conn.read(on_partial));
        self.was_idle = false;
        // Note whether the read has to wait: `propose` never holds a batch from a backlog.
        poll_fn(|cx| {
            let polled = read.as_mut().poll(cx);
            self.was_idle |= polled.is_pending();
            polled
        })
        .await
    }

    /// Serves an AppendEntries RPC without entries; further requests do not wait for the reply.
    pub async fn heartbeat(&mut self, id: RequestId, rpc: Append) -> io::Result<()> {
        rpc.vote.check_leader(self.conn.peer)?;
        require(rpc.entries.is_empty(), "heartbeat with entries")?;
        check_commit(&rpc)?;
        let rpc = rpc.try_into()?;
        let raft = self.raft.clone();
        let leases = self.leases.clone();
        let answer = async move {
            let answer = heartbeat::answer(&raft, &leases, rpc).await;
            answer.map(PeerMsg::AppendRep)
        };
        self.conn.reply_later(id, answer).await
    }

    /// Serves a RequestVote RPC, or a pre-vote, whose answer promises nothing.  Refuses it if this
    /// node may have lost entries that it acknowledged (new or restored data directory).
    pub async fn vote(
        &mut self,
        id: RequestId,
        rpc: Candidate,
        is_pre_vote: bool,
    ) -> io::Result<()> {
        check_candidate(self.conn.peer, &rpc)?;
        let last = rpc.last.map_or(0, |id| id.index);
        let may_vote = vote_guard::may_vote(&self.raft, &self.leases.peers, last);
        let raft = self.raft.clone();
        let answer = async move {
            let rep = match (may_vote, is_pre_vote) {
                (true, true) => raft.pre_vote(rpc.into()).await.ok(),
                (true, false) => raft.vote(rpc.into()).await.ok(),
                (false, _) => None,
            };
            Some(PeerMsg::VoteRep(rep?.into()))
        };
        self.conn.reply_later(id, answer).await
    }

    /// Serves the leader's notice that node `to` is to stand for election once it has entry `last`.
    /// Refuses it while this node may not vote, because its log may have lost entries.
    pub async fn transfer_leader(
        &mut self,
        id: RequestId,
        from: Vote,
        to: NodeId,
        last: Option<LogId>,
    ) -> io::Result<()> {
        from.check_leader(self.conn.peer)?;
        let req = TransferLeaderRequest::new(from.into(), to, last);
        let peers = &self.leases.peers;
        let may_vote = vote_guard::may_vote(&self.raft, peers, peers.own_last_index());
        let raft = self.raft.clone();
        let answer = async move {
            if !may_vote {
                return None;
            }
            let rep = raft.handle_transfer_leader(req).await.ok()?;
            Some(PeerMsg::TransferLeaderRep(rep.is_ok()))
        };
        self.conn.reply_later(id, answer).await
    }

    /// Whether this node's committed entries end too early to be continued by a log that begins at
    /// `first`.  Uncommitted entries may conflict with those that the leader has purged.
    pub fn has_gap_before(&self, first: u64) -> bool {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        first > committed.map_or(0, |id| id.index.saturating_add(1))
    }

    /// Serves a follower's ReadIndex request.  An index in the reply can renew the leases on
    /// the follower's locks and delegation.  So a removed node gets none, nor does one that `may_renew`
    /// refuses (session/expiry.rs).
    pub async fn read_index(
        &mut self,
        id: RequestId,
        may_renew: impl FnOnce(NodeId) -> bool,
    ) -> io::Result<()> {
        let raft = self.raft.clone();
        let leases = self.leases.clone();
        let peer = self.conn.peer;
        let may_answer = self.is_from_member() && may_renew(peer);
        let answer = async move {
            let index = if may_answer {
                read_index::answer(&raft, &leases).await
            } else {
                None
            };
            leases.peers.activity(peer).note_read();
            Some(PeerMsg::ReadIndexRep(index))
        };
        self.conn.reply_later(id, answer).await
    }

    fn is_from_member(&self) -> bool {
        let m = self.raft.metrics();
        let m = m.borrow_watched();
        let mut nodes = m.membership_config.nodes();
        nodes.any(|(id, _)| *id == self.conn.peer)
    }

    /// Logs the peer's proposals, or replies NotLeader.  The peer gets the results by applying.
    pub async fn propose(&mut self, id: RequestId, batch: Vec<Proposal>) -> io::Result<()> {
        check_proposals(&batch)?;
        let session = batch.first().and_then(|p| p.origin).map(|o| o.session);
        let activity = self.leases.peers.activity(self.conn.peer);
        activity.note_proposal(session);
        // The batches that arrive meanwhile follow without a wait.
        let peers = &self.leases.peers;
        let bytes = submit::payload_bytes(&batch);
        if self.was_idle && self.leases.rounds.must_hold(peers, bytes) {
            round::wait(&self.raft, peers).await;
        }
        if submit::submit(&self.raft, &self.leases, self.conn.peer, batch).await {
            Ok(())
        } else {
            self.conn.reply(id, PeerMsg::NotLeader).await
        }
    }

    /// Answers with an offer once this node has flushed the peer's proposals, or with Refused.
    pub async fn request_early_commit(&mut self, id: RequestId) -> io::Result<()> {
        let raft = self.raft.clone();
        let leases = self.leases.clone();
        let peer = self.conn.peer;
        let answer = async move { early_commit::offer(&raft, &leases, peer).await };
        self.conn.reply_later(id, answer).await
    }

    /// Serves an append that omits the payloads at the positions `own`, which this node proposed.
    /// If one is no longer pending here, replies Refused, and the leader resends the entries whole.
    pub async fn append_own(
        &mut self,
        id: RequestId,
        mut rpc: Append,
        own: &BTreeSet<u32>,
    ) -> io::Result<()> {
        let is_complete = own.iter().all(|i| {
            let entry = rpc.entries.get_mut(*i as usize);
            let Some(Body::Command(cmd)) = entry.map(|entry| &mut entry.body) else {
                return false;
            };
            let len = cmd.payload.len;
            let crc = cmd.payload.crc;
            let pending = |origin| self.proposer.pending_payload(origin, len);
            let kept = cmd.origin.and_then(pending);
            let kept = kept.filter(|kept| (kept.len, kept.crc) == (len, crc));
            kept.map(|kept| cmd.payload = kept).is_some()
        });
        if is_complete {
            self.append(Some(id), rpc).await
        } else {
            self.conn.reply(id, PeerMsg::Refused).await
        }
    }

    /// Validates an AppendEntries RPC and passes it to this connection's `AppendStream`, whose task
    /// writes the reply, unless `id` is None.  Starts a new stream if a rejected append has ended
    /// the last one.
    pub async fn append(&mut self, id: Option<RequestId>, rpc: Append) -> io::Result<()> {
        rpc.vote.check_leader(self.conn.peer)?;
        check_entries(&rpc)?;
        check_commit(&rpc)?;
        let rpc = rpc.try_into()?;
        let running = self.appends.as_ref().filter(|appends| appends.register(id));
        let requests = match running {
            Some(appends) => appends.requests.clone(),
            None => {
                let appends = self.start_append_stream();
                appends.register(id);
                self.appends.insert(appends).requests.clone()
            }
        };
        // A stream that has ended meanwhile refuses this request with its others.  If the log
        // blocks for REPLY_MAX, the leader has already reconnected.
        let _ = timeout(REPLY_MAX, requests.send(rpc)).await?;
        Ok(())
    }

    /// Starts an append stream and the task that writes its replies.  After the first append that
    /// openraft rejects, the task refuses all later ones: the leader must resume further back.
    fn start_append_stream(&self) -> AppendStream {
        let (requests, mut rx) = mpsc::channel(APPENDS_MAX);
        let input = stream::poll_fn(move |cx| rx.poll_recv(cx));
        let mut results = Box::pin(self.raft.stream_append(input));
        let writer = self.conn.writer.clone();
        let unanswered = Arc::new(Mutex::new(Some(VecDeque::new())));
        let appends = AppendStream {
            requests,
            unanswered: unanswered.clone(),
        };
        spawn(async move {
            while let Some(Ok(rep)) = results.next().await {
                let id = unanswered.lock().as_mut().and_then(VecDeque::pop_front);
                let (Some(id), is_rejected) = (id, rep.is_err()) else {
                    break;
                };
                let written = match id {
                    Some(id) => writer.reply(id, PeerMsg::AppendRep(rep.into())).await,
                    None => Ok(()),
                };
                if is_rejected || written.is_err() {
                    break;
                }
            }
            let left = unanswered.lock().take();
            for id in left.into_iter().flatten().flatten() {
                if writer.reply(id, PeerMsg::Refused).await.is_err() {
                    return;
                }
            }
        });
        appends
    }
}

/// The input side of a running `Raft::stream_append`.
struct AppendStream {
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    /// The unfinished requests, oldest first, with the ID of each that gets a reply; None once the
    /// stream has ended.
    unanswered: Arc<Mutex<Option<VecDeque<Option<RequestId>>>>>,
}

impl AppendStream {
    /// Queues `id` for a reply.  Returns false if the stream has ended.
    fn register(&self, id: Option<RequestId>) -> bool {
        let mut unanswered = self.unanswered.lock();
        let ids = unanswered.as_mut();
        ids.map(|ids| ids.push_back(id)).is_some()
    }
}

fn require(is_valid: bool, error: &str) -> io::Result<()> {
    is_valid.then_some(()).ok_or_else(|| invalid(error))
}

/// Checks that a candidate asks for a vote for itself, and does not claim to be elected.
fn check_candidate(peer: NodeId, rpc: &Candidate) -> io::Result<()> {
    let is_candidate = !rpc.vote.committed && rpc.vote.node == peer;
    require(is_candidate, "vote request for another node")
}

/// Checks that each proposal fits in a log entry: openraft stops if the log refuses one.
fn check_proposals(batch: &[Proposal]) -> io::Result<()> {
    let fits = |p: &Proposal| {
        let head = postcard::serialized_size(p).unwrap_or(usize::MAX);
        head.saturating_add(p.payload.len as usize) < ENTRY_MAX - ENTRY_OVERHEAD
    };
    require(batch.iter().all(fits), "proposal too large")
}

/// Checks that the commit index is not that of a later leader, which may have replaced the entries
/// that this node would then apply.
fn check_commit(rpc: &Append) -> io::Result<()> {
    let sender = (rpc.vote.term, rpc.vote.node);
    let is_valid = rpc.commit.is_none_or(|id| (id.term, id.node) <= sender);
    require(is_valid, "commit index of a later term")
}

/// Checks that indexes are consecutive, and that terms neither decrease nor exceed the sender's.
fn check_entries(rpc: &Append) -> io::Result<()> {
    let mut prev = rpc.prev;
    for entry in &rpc.entries {
        let id = entry.id;
        let want = prev.map_or(0, |p| p.index.saturating_add(1));
        let back = prev.is_some_and(|p| (id.term, id.node) < (p.term, p.node));
        if id.index != want || back || (id.term, id.node) > (rpc.vote.term, rpc.vote.node) {
            return Err(invalid("entries out of order"));
        }
        prev = Some(id);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::wire;
    use crate::store::types;

    #[test]
    fn the_commit_index_of_a_later_term_is_refused() {
        let node = NodeId(1);
        let index = 9;
        for (term, is_valid) in [(4, true), (5, true), (6, false)] {
            let append = Append {
                vote: types::Vote::new_committed(5, node).into(),
                prev: None,
                commit: Some(wire::LogId { term, node, index }),
                entries: Vec::new(),
            };
            assert_eq!(check_commit(&append).is_ok(), is_valid);
        }
    }
}
