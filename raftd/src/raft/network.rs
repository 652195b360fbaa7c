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

//! Outgoing Raft RPCs: openraft's network traits, implemented over the links of peer/link.rs.

use super::batching::Batching;
use super::config::SnapshotData;
use super::leader_lease::Leases;
use crate::env::clock::{Instant, sleep, sleep_until, timeout};
use crate::peer::Activity;
use crate::peer::link::Link;
use crate::peer::wire::PeerMsg;
use crate::store::types::{Entry, EntryPayload, LogId, PeerNode, TypeConfig, Vote};
use crate::util::invalid;
use common::fs::NodeId;
use common::timing::{HEARTBEAT, LEADER_LEASE};
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;

/// Limits on the unanswered appends to one follower, and on their payload bytes: enough to fill a
/// long link, yet little memory if the follower is slow.
const INFLIGHT_MAX: usize = 64;
const INFLIGHT_BYTES: usize = 8 << 20;
/// The most unanswered heartbeats: more than are sent within the longest round trip.
const HEARTBEATS_MAX: usize = 32;
/// How often replication to an unreachable follower is retried.
const RETRY: Duration = Duration::from_millis(300);
/// Delays the completion of a snapshot: while openraft defers a purge, it sends the next at once.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(20);
/// An append that only carries a new commit index waits this long for entries to travel with.  With
/// a single writer, most messages would otherwise be of that kind.
const COMMIT_DELAY: Duration = Duration::from_millis(5);
/// A smaller payload is cheaper to send back to its proposer than to look up there.
const OWN_MIN: u32 = 4096;
/// For a peer that is connected but does not answer; the link itself notices when it is
/// dead.  A batch that is merely slow must not be sent again behind itself.
const APPEND_TIMEOUT: Duration = Duration::from_secs(30);

// A reply that could still renew the leader lease must not be discarded.
const _: () = assert!(HEARTBEATS_MAX as u128 * HEARTBEAT.as_millis() > LEADER_LEASE.as_millis());

pub struct NetworkFactory {
    pub leases: Arc<Leases>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: NodeId, _node: &PeerNode) -> Network {
        Network {
            leases: self.leases.clone(),
            target,
            heartbeats: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &PeerNode) -> Network {
        Network {
            heartbeats: Some(FuturesUnordered::new()),
            ..self.new_client(target, node).await
        }
    }
}

/// The error for an RPC that failed after it may have been sent.
fn lost(e: io::Error) -> RpcError {
    NetworkError::new(&e).into()
}

/// openraft's client for one peer.
pub struct Network {
    leases: Arc<Leases>,
    target: NodeId,
    /// The unanswered heartbeats; None unless openraft uses this client for heartbeats.
    heartbeats: Option<FuturesUnordered<InFlight>>,
}

type Append = AppendEntriesRequest<TypeConfig>;
type RpcError = RPCError<TypeConfig>;
type Reply = Result<AppendResult<TypeConfig>, RpcError>;
type VoteResult = Result<VoteResponse<TypeConfig>, RpcError>;
type Replies<'s> = BoxStream<'s, Reply>;

fn unexpected() -> RpcError {
    lost(invalid("unexpected reply"))
}

impl Network {
    /// Sends a heartbeat, and returns the newest reply to it or to an earlier one: the caller cancels
    /// this call when the next heartbeat is due, which may be sooner than a round trip.  An earlier
    /// reply is safe to pass on, because the leader lease counts from each heartbeat's true send
    /// time.  A leader without a quorum sends none to live followers, which frees their votes.
    async fn heartbeat(&mut self, rpc: Append) -> Reply {
        if self.leases.withholds_heartbeat(self.target) {
            return Err(unreachable(io::Error::other("no quorum")));
        }
        let at = Instant::now();
        let term = rpc.vote.leader_id.term;
        let prev = rpc.prev_log_id;
        self.leases.raise_acked_index(commit_index(&rpc));
        let link = self.control()?;
        let answer = link.request(PeerMsg::Heartbeat(rpc.into())).await;
        let answer = answer.map_err(unreachable)?;
        let in_flight = self.heartbeats.get_or_insert_default();
        if in_flight.len() >= HEARTBEATS_MAX {
            in_flight.clear();
        }
        in_flight.push(InFlight {
            at,
            bytes: 0,
            last: None,
            answer,
        });
        // If several replies have arrived, use the last.
        let mut last = in_flight.next().await;
        while let Some(Some(next)) = in_flight.next().now_or_never() {
            last = Some(next);
        }
        match last {
            Some((sent, Ok(PeerMsg::AppendRep(rep)))) => {
                let rep = AppendResult::from(rep);
                self.note_ack(term, sent, &rep);
                // openraft would misread an earlier heartbeat's conflict as the reply to this one.
                match rep {
                    Err(AppendError::Conflict { log_id, .. }) if Some(log_id) != prev => {
                        Ok(Ok(None))
                    }
                    rep => Ok(rep),
                }
            }
            Some((_, Err(e))) => Err(lost(e)),
            Some(_) | None => Err(unexpected()),
        }
    }

    /// Counts a reply toward the leader lease, unless the follower has a higher vote.
    fn note_ack(&self, term: u64, sent: Instant, rep: &AppendResult<TypeConfig>) {
        if !matches!(rep, Err(AppendError::HigherVote(_))) {
            self.leases.note_ack(self.target, term, sent);
        }
    }

    /// Asks for a vote or pre-vote.  One from a peer whose log has lost applied entries (it was
    /// restored from a backup) becomes an error: it could elect a leader that lacks them.
    async fn request_vote(&self, msg: PeerMsg, option: RPCOption) -> VoteResult {
        let PeerMsg::VoteRep(rep) = self.call(msg, option.soft_ttl()).await? else {
            return Err(unexpected());
        };
        let last = rep.last.map_or(0, |id| id.index);
        if rep.granted && !self.leases.peers.vote_counts(self.target, last) {
            Err(lost(io::Error::other("vote of a rolled-back node")))
        } else {
            Ok(rep.into())
        }
    }

    fn control(&self) -> Result<Arc<Link>, RpcError> {
        self.leases.peers.control(self.target).map_err(unreachable)
    }

    async fn call(&self, msg: PeerMsg, limit: Duration) -> Result<PeerMsg, RpcError> {
        self.control()?.call(msg, limit).await.map_err(lost)
    }
}

/// The error for an RPC that could not be sent, after which openraft backs off.
fn unreachable(e: io::Error) -> RpcError {
    Unreachable::new(&e).into()
}

struct InFlight {
    at: Instant,
    /// The payload bytes that it carries.
    bytes: usize,
    /// The index of the last entry that it carries.
    last: Option<u64>,
    answer: oneshot::Receiver<PeerMsg>,
}

/// Yields the send time of the request, and the reply.
impl Future for InFlight {
    type Output = (Instant, io::Result<PeerMsg>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = Pin::new(&mut self.answer).poll(cx);
        let reset = |_| io::ErrorKind::ConnectionReset.into();
        answer.map(|answer| (self.at, answer.map_err(reset)))
    }
}

/// A pipeline of appends to one follower.  It is dropped at the first failure or rejection.
struct Pipeline<'s, S> {
    net: &'s mut Network,
    link: Arc<Link>,
    /// The leader's term, which is the same in all of the appends.
    term: u64,
    input: Option<S>,
    /// An append without entries, and until when it is held back.  A later append supersedes it.
    held: Option<(Append, Instant)>,
    /// The last entry that this pipeline has sent.
    last_sent: Option<LogId>,
    activity: Arc<Activity>,
    batching: Batching,
    inflight: VecDeque<InFlight>,
    bytes: usize,
}

impl<S: Stream<Item = Append> + Unpin> Pipeline<'_, S> {
    /// Returns the follower's next reply.  Meanwhile sends the appends from openraft's `input`,
    /// within the limits on unanswered ones.  None when the input has ended and all is answered.
    async fn next(&mut self) -> Option<Reply> {
        loop {
            let has_capacity = self.inflight.len() < INFLIGHT_MAX && self.bytes < INFLIGHT_BYTES;
            let waiting = !self.inflight.is_empty();
            let pause = self.batching.paused_until();
            let held = self.held.as_ref().map(|(_, until)| *until);
            let takes_input = self.input.is_some() && has_capacity && pause.is_none();
            if self.input.is_none() && !waiting && self.held.is_none() {
                return None;
            }
            let due = tokio::select! {
                biased;
                rep = oldest_reply(&mut self.inflight), if waiting => {
                    return Some(self.handle_reply(rep).await);
                }
                req = next_of(&mut self.input), if takes_input => self.delay_commit_only(req),
                () = wait_due(pause, &self.activity), if pause.is_some() => {
                    self.batching.resume();
                    None
                }
                () = wait_due(held, &self.activity), if held.is_some() => {
                    self.held.take().map(|(req, _)| req)
                }
            };
            let Some(req) = due else { continue };
            if let Err(e) = self.send(req).await {
                return Some(Err(lost(e)));
            }
        }
    }

    /// Takes openraft's next append (None at the end) and returns the one to send now.  One that
    /// only carries a commit index is held to save a message, unless the follower may be waiting
    /// for it, or a pause has delayed it already.  A later append replaces the held one, and its
    /// reply serves for both.
    fn delay_commit_only(&mut self, req: Option<Append>) -> Option<Append> {
        let held = self.held.take();
        let may_hold = || !self.activity.may_be_waiting() && !self.batching.has_paused();
        match req {
            Some(req) if req.entries.is_empty() && may_hold() => {
                let until = held.map_or_else(|| Instant::now() + COMMIT_DELAY, |(_, until)| until);
                self.held = Some((req, until));
                None
            }
            Some(req) => Some(req),
            None => {
                self.input = None;
                held.map(|(req, _)| req)
            }
        }
    }

    /// Sends `req`, less the payloads that the follower has, and adds it to the appends in flight.
    async fn send(&mut self, mut req: Append) -> io::Result<()> {
        let log = self.net.leases.peers.me.store.log();
        // A log that was out of space may have purged entries behind openraft's back.  They read as
        // none, and openraft would ask for them forever unless this stream ends.
        if req.entries.is_empty() && req.prev_log_id < log.purged() {
            return Err(io::Error::other("entries purged"));
        }
        // Until a new leader has committed an entry of its own term, openraft omits what earlier
        // leaders have committed.  That first commit may need this follower, whose disk would
        // meanwhile fill with entries that it can neither apply nor purge.
        req.leader_commit = req.leader_commit.max(log.committed_under(&req.vote));
        let own = self.own_entries(&req);
        let at = Instant::now();
        let bytes = payload_bytes(&req, &own);
        self.term = req.vote.leader_id.term;
        self.net.leases.raise_acked_index(commit_index(&req));
        if self.needs_no_reply(&req) {
            let commit = self.link.send(PeerMsg::Commit(req.into()));
            return timeout(APPEND_TIMEOUT, commit).await?;
        }
        self.last_sent = req.entries.last().map(|entry| entry.log_id);
        let last = self.last_sent.map(|id| id.index);
        if let Some(last) = last {
            self.batching.note_append(at, bytes, self.is_urgent(last));
        }
        let request = self.link.request(if own.is_empty() {
            PeerMsg::Append(req.into())
        } else {
            PeerMsg::AppendOwn(req.into(), own)
        });
        let answer = timeout(APPEND_TIMEOUT, request).await??;
        self.bytes += bytes;
        self.inflight.push_back(InFlight {
            at,
            bytes,
            last,
            answer,
        });
        Ok(())
    }

    /// Whether the follower needs the entries after `last` without a pause: it is catching up, or
    /// has callers that wait.  Also true if another voter is unfit to lead, such as a witness: if
    /// only that voter had all committed entries, a failover would take seconds.
    fn is_urgent(&self, last: u64) -> bool {
        let peers = &self.net.leases.peers;
        last < peers.own_last_index()
            || self.activity.may_be_waiting()
            || peers.has_unfit_voter_besides(self.net.target)
    }

    /// Whether `req` only advances the commit index, so that its reply would add nothing.  If it
    /// is lost, the next heartbeat carries that index.
    fn needs_no_reply(&self, req: &Append) -> bool {
        let follows_entries = self.last_sent.is_some() && req.prev_log_id == self.last_sent;
        req.entries.is_empty() && follows_entries
    }

    /// The positions in `req` of the entries whose payloads the follower has proposed and still
    /// has.  Small payloads are always sent.
    fn own_entries(&self, req: &Append) -> BTreeSet<u32> {
        let is_own = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(cmd) if cmd.payload.len >= OWN_MIN => {
                let origin = cmd.origin;
                let index = entry.log_id.index;
                origin.is_some_and(|origin| self.activity.has_payload(origin.session, index))
            }
            _ => false,
        };
        let own = (0..).zip(&req.entries).filter(|(_, e)| is_own(e));
        own.map(|(i, _)| i).collect()
    }

    /// Handles the reply to the oldest append in flight.  Anything but success ends the pipeline.
    async fn handle_reply(&mut self, (sent, rep): (Instant, io::Result<PeerMsg>)) -> Reply {
        let rep = match rep {
            Ok(PeerMsg::AppendRep(rep)) => AppendResult::from(rep),
            Ok(PeerMsg::Refused) => {
                // It may lack an omitted payload, so send all present entries whole from now on.
                let last = self.net.leases.peers.own_last_index();
                self.activity.note_refusal(last);
                self.inflight.pop_front();
                self.drain().await;
                return Err(lost(io::Error::other("refused")));
            }
            Ok(_) => return Err(unexpected()),
            Err(e) => return Err(lost(e)),
        };
        let answered = self.inflight.pop_front();
        self.bytes -= answered.as_ref().map_or(0, |append| append.bytes);
        if let Some(last) = answered.and_then(|append| append.last) {
            let log = self.net.leases.peers.me.store.log();
            self.batching.note_ack(last, log.commit_index());
        }
        self.net.note_ack(self.term, sent, &rep);
        if rep.is_err() {
            self.drain().await;
        }
        Ok(rep)
    }

    /// Ends the pipeline after a rejection.  The follower refuses all appends still in flight; wait
    /// for that, so that openraft's next pipeline does not overlap with this one.
    async fn drain(&mut self) {
        self.input = None;
        self.held = None;
        let all = std::mem::take(&mut self.inflight);
        let refused = FuturesUnordered::from_iter(all).for_each(|_| async {});
        let _ = timeout(APPEND_TIMEOUT, refused).await;
    }
}

/// Waits for the reply to the oldest append, and leaves that append in the queue.
async fn oldest_reply(inflight: &mut VecDeque<InFlight>) -> (Instant, io::Result<PeerMsg>) {
    let Some(sent) = inflight.front_mut() else {
        return std::future::pending().await;
    };
    let at = sent.at;
    let reply = timeout(APPEND_TIMEOUT, sent).await;
    reply.unwrap_or_else(|_| (at, Err(io::ErrorKind::TimedOut.into())))
}

/// Waits until a delayed append is due at `until`, or a read or proposal of the follower needs it.
async fn wait_due(until: Option<Instant>, activity: &Activity) {
    tokio::select! {
        () = sleep_until(until.unwrap_or_else(Instant::now)) => {}
        () = activity.notified() => {}
    }
}

/// The next item of `input`; None if the stream has ended or is gone.
async fn next_of<S: Stream + Unpin>(input: &mut Option<S>) -> Option<S::Item> {
    input.as_mut()?.next().await
}

fn commit_index(req: &Append) -> u64 {
    req.leader_commit.map_or(0, |id| id.index)
}

/// The payload bytes that `req` carries, without those omitted at the positions `own`.
fn payload_bytes(req: &Append, own: &BTreeSet<u32>) -> usize {
    let entries = (0..).zip(&req.entries);
    let bytes = entries.map(|(i, e)| match &e.payload {
        EntryPayload::Normal(cmd) if !own.contains(&i) => cmd.payload.len as usize,
        _ => 0,
    });
    bytes.sum()
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotData;

    async fn append_entries(&mut self, rpc: Append, _option: RPCOption) -> Reply {
        self.leases.raise_acked_index(commit_index(&rpc));
        let msg = PeerMsg::Append(rpc.into());
        match self.call(msg, APPEND_TIMEOUT).await? {
            PeerMsg::AppendRep(rep) => Ok(rep.into()),
            _ => Err(unexpected()),
        }
    }

    /// Pipelines the appends of `input` to the follower, and yields the replies up to the first
    /// failure or rejection.  On openraft's heartbeat client, sends a single heartbeat instead.
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> Pin<Box<dyn Future<Output = Result<Replies<'s>, RpcError>> + Send + 's>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            if self.heartbeats.is_some() {
                let Some(rpc) = input.next().await else {
                    return Ok(stream::empty().boxed());
                };
                // openraft sends no further heartbeat to this peer until this call returns.
                let answer = timeout(HEARTBEAT, self.heartbeat(rpc)).await;
                let answer = answer.map_err(|elapsed| lost(elapsed.into()))??;
                return Ok(stream::iter([Ok(answer)]).boxed());
            }
            let peers = &self.leases.peers;
            let link = peers.entries(self.target).map_err(unreachable)?;
            // An error now would cost another RETRY, however soon the link is back.
            let _ = timeout(RETRY, link.wait_up()).await;
            link.check().map_err(unreachable)?;
            let appends = Pipeline {
                activity: peers.activity(self.target),
                batching: Batching::default(),
                net: self,
                link,
                term: 0,
                input: Some(input),
                held: None,
                last_sent: None,
                inflight: VecDeque::new(),
                bytes: 0,
            };
            let results = stream::unfold(Some(appends), |appends| async {
                let mut appends = appends?;
                let result = appends.next().await?;
                let goes_on = matches!(result, Ok(Ok(_)));
                Some((result, goes_on.then_some(appends)))
            });
            Ok(results.boxed())
        })
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY)))
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, option: RPCOption) -> VoteResult {
        self.request_vote(PeerMsg::Vote(rpc.into()), option).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<TypeConfig>, option: RPCOption) -> VoteResult {
        let msg = PeerMsg::PreVote(rpc.into());
        self.request_vote(msg, option).await
    }

    /// Sends no state, but tells the follower that the entries it lacks are purged, and fails.
    /// The follower then fetches the state itself (a resync).  openraft retries, and this succeeds
    /// once the follower has reached `snapshot`, which stands for the start of the log.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotData>,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let peers = &self.leases.peers;
        let begins = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        // A rolled-back follower lacks entries that it has reported as applied.
        let last = peers.view(self.target).map_or(0, |p| p.last_index);
        if peers.applied(self.target).min(last) >= begins {
            sleep(SNAPSHOT_PAUSE).await;
            return Ok(SnapshotResponse::new(vote));
        }
        peers.mark_needs_resync(self.target);
        if let Ok(link) = self.control() {
            let from = vote.into();
            let first = begins + 1;
            // If this is lost, openraft's retry sends it again.
            let _ = link.send(PeerMsg::LogGone { from, first }).await;
        }
        let e = io::Error::new(io::ErrorKind::Unsupported, "needs resync");
        Err(Unreachable::new(&e).into())
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        match self.call(req.into(), option.soft_ttl()).await? {
            PeerMsg::TransferLeaderRep(true) => Ok(Ok(())),
            _ => Err(unexpected()),
        }
    }
}
