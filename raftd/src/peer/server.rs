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

//! What this node answers its peers.  raftd only; openraft asserts on
//! impossible requests, so each is judged here before it sees it.

use super::frame::{Conn, FrameReader, FrameWriter};
use super::handshake::{self, Caller};
use super::heartbeat;
use super::wire::{Append, Body, Candidate, Denied, PeerMsg, Pong, Proposal, RequestId, Vote};
use super::Peers;
use crate::cluster::join;
use crate::cluster::membership;
use crate::cluster::rejoin;
use crate::env::clock::{sleep, tick, timeout};
use crate::env::net::TcpListener;
use crate::env::task::spawn;
use crate::node::Engine;
use crate::raft::config::Raft;
use crate::raft::proposer;
use crate::raft::read_index;
use crate::raft::transfer::{self, To};
use crate::repair::source;
use crate::repair::verify;
use crate::session::delegation::Wants;
use crate::store::datadir::known_peers::StoreId;
use crate::store::types::{LogId, TypeConfig};
use crate::store::wal::ENTRY_MAX;
use crate::util::{invalid, Mutex};
use common::fs::NodeId;
use common::log_debug;
use futures_util::stream;
use futures_util::StreamExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, Semaphore};
use tokio::task::{AbortHandle, JoinSet};

/// Whoever has something to say to us says it more often; what is silent so
/// long has died without a word.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Several large answers can be queued for a slow link.
const REPLY_MAX: Duration = Duration::from_secs(60);
/// Between keep-alives, by which the peer knows that the connection works (link.rs).
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// More than the log adds to a proposal.
const ENTRY_HEAD: usize = 512;
/// Appends read from one connection that openraft has not yet taken.
const APPENDS_MAX: usize = 16;
/// Requests of one connection whose answers take time.
const SLOW_MAX: usize = 64;

/// Accepts for ever, so many at a time, of which a quarter is for strangers.  When
/// they are more, each takes the place of the oldest: they must neither use up our
/// descriptors nor keep out a peer, which has said who it is in no time.  Who comes
/// from where a peer is makes room last, and only for the like.
pub async fn serve(listener: TcpListener, engine: Arc<Engine>, connections: usize) {
    let peers = engine.peers();
    let strangers_max = connections.div_ceil(4);
    let slots = Arc::new(Semaphore::new(connections - strangers_max));
    let mut strangers = VecDeque::<(bool, AbortHandle)>::new();
    loop {
        let (stream, addr) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                // Out of descriptors or a connection gone already: neither
                // may stop us, nor make us spin.
                log_debug!("accept: {e}");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let near = peers.is_at(addr.ip().to_canonical());
        strangers.retain(|(_, stranger)| !stranger.is_finished());
        if strangers.len() >= strangers_max {
            let from_elsewhere = strangers.iter().position(|(was_near, _)| !was_near);
            let oldest = from_elsewhere.or(near.then_some(0));
            let Some((_, oldest)) = oldest.and_then(|at| strangers.remove(at)) else {
                continue;
            };
            oldest.abort();
        }
        let (engine, slots) = (engine.clone(), slots.clone());
        let greeting = spawn(async move {
            let (peers, raft) = (engine.peers().clone(), engine.raft().clone());
            let standing = |id, run| {
                let peers = peers.clone();
                async move { peers.standing(id, run).await }
            };
            let greeted = handshake::accept(&peers.me, standing, stream).await;
            let from = addr.ip().to_canonical();
            let (conn, slot) = match (greeted, slots.try_acquire_owned()) {
                (Ok(Caller::New(conn, secret, key)), _) => {
                    let admitted = join::admit(&engine, conn, from, secret, key).await;
                    return admitted.unwrap_or_else(|e| log_debug!("{addr}: refused: {e}"));
                }
                (Ok(Caller::Peer(conn)), Ok(slot)) => (conn, slot),
                (Err(e), _) => return log_debug!("{addr}: refused: {e}"),
                (_, Err(e)) => return log_debug!("{addr}: refused: {e}"),
            };
            peers.called(&conn, from);
            spawn(async move {
                let peer = conn.peer;
                if let Err(e) = serve_peer(conn, engine, peers, raft).await {
                    log_debug!("peer {peer}: closed: {e}");
                }
                drop(slot);
            });
        });
        strangers.push_back((near, greeting.abort_handle()));
    }
}

async fn serve_peer(
    conn: Conn,
    engine: Arc<Engine>,
    peers: Arc<Peers>,
    raft: Raft,
) -> io::Result<()> {
    let Conn {
        reader,
        writer,
        peer,
        store,
        ..
    } = conn;
    let writer = Arc::new(tokio::sync::Mutex::new(writer));
    let alive = keep_alive(writer.clone());
    let server = Server {
        engine,
        raft,
        peers,
        peer,
        store,
        reader,
        writer,
        appends: None,
        slow: JoinSet::new(),
    };
    tokio::select! {
        end = server.run() => end,
        end = alive => end,
    }
}

async fn keep_alive(writer: Writer) -> io::Result<()> {
    loop {
        reply(&writer, RequestId::KEEP_ALIVE, PeerMsg::Refused).await?;
        tick(KEEP_ALIVE).await;
    }
}

struct Server {
    engine: Arc<Engine>,
    raft: Raft,
    peers: Arc<Peers>,
    peer: NodeId,
    store: StoreId,
    reader: FrameReader,
    writer: Writer,
    appends: Option<Appends>,
    /// They end with the connection.
    slow: JoinSet<()>,
}

impl Server {
    async fn run(mut self) -> io::Result<()> {
        loop {
            let Some((id, msg)) = self.read().await? else {
                return Ok(());
            };
            if self.peers.me.store.met().is_lost(self.store) {
                return Err(invalid("its data directory was given up"));
            }
            match self.must_refuse(&msg) {
                true => self.reply(id, PeerMsg::Refused).await?,
                false => self.serve(id, msg).await?,
            }
        }
    }

    async fn read(&mut self) -> io::Result<Option<(RequestId, PeerMsg)>> {
        loop {
            if let Some(frame) = self.reader.parse()? {
                return Ok(Some(frame));
            }
            // On a slow link, heartbeats are lost or delayed among the packets of a
            // batch.  Those packets show as well that the leader is alive.
            if self.reader.is_in_frame() && self.appends.is_some() && self.is_leader() {
                self.peers.follows();
            }
            if !timeout(IDLE_MAX, self.reader.receive()).await?? {
                return Ok(None);
            }
        }
    }

    /// Whether the peer is the leader that this node follows.
    fn is_leader(&self) -> bool {
        self.raft.server_metrics().borrow_watched().current_leader == Some(self.peer)
    }

    /// What a node that has lost its log, or is without the tree, cannot tell.
    fn must_refuse(&self, msg: &PeerMsg) -> bool {
        let store = &self.peers.me.store;
        match msg {
            PeerMsg::Ping | PeerMsg::Recall => false,
            _ if store.forgotten().is_some() => true,
            PeerMsg::SumUp(_) | PeerMsg::Fetch(_) => store.is_resyncing() || store.is_witness(),
            // It votes and hears who leads, but its log begins anew.
            PeerMsg::Append(_)
            | PeerMsg::AppendOwn(..)
            | PeerMsg::TransferLeader { .. }
            | PeerMsg::Borrow { .. } => store.is_resyncing(),
            _ => false,
        }
    }

    async fn serve(&mut self, id: RequestId, msg: PeerMsg) -> io::Result<()> {
        match msg {
            PeerMsg::Ping => self.pong(id).await,
            PeerMsg::Recall => {
                let had = self.peers.recall(self.peer);
                let agreed = self.peers.me.store.known();
                self.reply(id, PeerMsg::Recalled { had, agreed }).await
            }
            PeerMsg::Append(rpc) => self.append(id, rpc).await,
            PeerMsg::AppendOwn(mut rpc, own) => match self.fill_in(&mut rpc, &own) {
                true => self.append(id, rpc).await,
                false => self.reply(id, PeerMsg::Refused).await,
            },
            PeerMsg::Heartbeat(rpc) => self.heartbeat(id, rpc).await,
            PeerMsg::Vote(rpc) => self.vote(id, rpc, false).await,
            PeerMsg::PreVote(rpc) => self.vote(id, rpc, true).await,
            PeerMsg::TransferLeader { from, to, last } => {
                self.take_over(id, from, to, last.map(LogId::from)).await
            }
            PeerMsg::LogGone { from, first } => self.log_gone(&from, first),
            PeerMsg::Differs(from) => {
                check_leader(self.peer, &from)?;
                self.peers.differs.notify_one();
                Ok(())
            }
            PeerMsg::ReadIndex => self.read_index(id, None).await,
            PeerMsg::ReadMuch => self.read_index(id, Some(self.peer)).await,
            PeerMsg::EndReadLease(lease) => {
                self.peers.reading.end(lease);
                self.reply(id, PeerMsg::ReadLeaseEnded).await
            }
            PeerMsg::Propose(batch) => self.propose(id, batch).await,
            PeerMsg::Members => {
                let members = membership::there(&self.engine);
                self.reply(id, PeerMsg::MembersRep(members)).await
            }
            PeerMsg::HowFar => {
                let taken = self.engine.show_sync();
                self.reply(id, PeerMsg::HowFarRep(taken)).await
            }
            PeerMsg::Borrow { .. }
            | PeerMsg::Fetch(_)
            | PeerMsg::Flush { .. }
            | PeerMsg::HandOver(_)
            | PeerMsg::Hears(_)
            | PeerMsg::Rejoin(_)
            | PeerMsg::SumUp(_)
            | PeerMsg::Turn(_) => {
                let answer = in_time(self.engine.clone(), self.peer, msg);
                self.answer(id, answer).await
            }
            PeerMsg::AppendRep(_)
            | PeerMsg::BorrowRep(_)
            | PeerMsg::FetchRep(_)
            | PeerMsg::Flushed(_)
            | PeerMsg::HandOverRep
            | PeerMsg::HearsRep(_)
            | PeerMsg::HowFarRep(_)
            | PeerMsg::Join(_)
            | PeerMsg::JoinRep(_)
            | PeerMsg::MembersRep(_)
            | PeerMsg::NotLeader
            | PeerMsg::Pong(_)
            | PeerMsg::ReadIndexRep(_)
            | PeerMsg::ReadLease { .. }
            | PeerMsg::ReadLeaseEnded
            | PeerMsg::Recalled { .. }
            | PeerMsg::Refused
            | PeerMsg::SumUpRep(_)
            | PeerMsg::TransferLeaderRep(_)
            | PeerMsg::VoteRep(_) => Err(invalid("answer without a question")),
        }
    }

    async fn heartbeat(&mut self, id: RequestId, rpc: Append) -> io::Result<()> {
        check_leader(self.peer, &rpc.vote)?;
        if !rpc.entries.is_empty() {
            return Err(invalid("heartbeat with entries"));
        }
        let rpc = rpc.try_into()?;
        let (raft, peers) = (self.raft.clone(), self.peers.clone());
        self.answer(id, async move {
            let answer = heartbeat::answer(&raft, &peers, rpc).await;
            answer.map(PeerMsg::AppendRep)
        })
        .await
    }

    /// If `only_asks`, nothing is promised by the answer.
    async fn vote(&mut self, id: RequestId, rpc: Candidate, only_asks: bool) -> io::Result<()> {
        check_candidate(self.peer, &rpc)?;
        let may = self.may_vote(rpc.last.map_or(0, |id| id.index));
        let raft = self.raft.clone();
        self.answer(id, async move {
            let rep = match (may, only_asks) {
                (true, true) => raft.pre_vote(rpc.into()).await.ok(),
                (true, false) => raft.vote(rpc.into()).await.ok(),
                (false, _) => None,
            };
            Some(PeerMsg::VoteRep(rep?.into()))
        })
        .await
    }

    /// The leader wants that node to lead.
    async fn take_over(
        &mut self,
        id: RequestId,
        from: Vote,
        to: NodeId,
        last: Option<LogId>,
    ) -> io::Result<()> {
        check_leader(self.peer, &from)?;
        let req = TransferLeaderRequest::new(from.into(), to, last);
        let may = self.may_vote(self.last());
        let raft = self.raft.clone();
        self.answer(id, async move {
            let rep = match may {
                true => raft.handle_transfer_leader(req).await.ok(),
                false => None,
            }?;
            Some(PeerMsg::TransferLeaderRep(rep.is_ok()))
        })
        .await
    }

    fn log_gone(&self, from: &Vote, first: u64) -> io::Result<()> {
        check_leader(self.peer, from)?;
        let last = self.raft.metrics().borrow_watched().last_log_index;
        if first > last.map_or(0, |last| last.saturating_add(1)) {
            self.peers.left_behind.notify_one();
        }
        Ok(())
    }

    /// `reader` reads much, and wants a lease.
    async fn read_index(&mut self, id: RequestId, reader: Option<NodeId>) -> io::Result<()> {
        // A node that was removed shall not keep its locks.
        let may = self.is_member() && self.peers.heard.from(self.peer);
        let (raft, peers, peer) = (self.raft.clone(), self.peers.clone(), self.peer);
        self.answer(id, async move {
            let answer = match may {
                true => read_index::answer(&raft, &peers, reader).await,
                false => PeerMsg::ReadIndexRep(None),
            };
            peers.waits(peer).reads();
            Some(answer)
        })
        .await
    }

    async fn propose(&mut self, id: RequestId, batch: Vec<Proposal>) -> io::Result<()> {
        check_proposals(&batch)?;
        let session = batch.first().and_then(|p| p.origin).map(|o| o.session);
        self.peers.waits(self.peer).proposes(session);
        match proposer::take(&self.raft, &self.peers, batch).await {
            true => Ok(()),
            false => self.reply(id, PeerMsg::NotLeader).await,
        }
    }

    fn is_member(&self) -> bool {
        let m = self.raft.metrics();
        let m = m.borrow_watched();
        let mut nodes = m.membership_config.nodes();
        nodes.any(|(id, _)| *id == self.peer)
    }

    /// Where the log of this node ends.
    fn last(&self) -> u64 {
        self.peers.me.store.log().last().map_or(0, |id| id.index)
    }

    async fn pong(&self, id: RequestId) -> io::Result<()> {
        let store = &self.peers.me.store;
        let pong = Pong {
            last_index: self.last(),
            applied: store.agreed(),
            floor: store.floor(),
            sick: self.peers.is_sick(),
            reach: self.peers.reach(),
            digest: store.digests().last(),
            resync: self.peers.resync(),
        };
        self.reply(id, PeerMsg::Pong(pong)).await
    }

    /// Not before all peers were met and asked, nor for one that lacks what this node
    /// once had.
    fn may_vote(&self, last: u64) -> bool {
        let (peers, raft) = (&self.peers, &self.raft);
        peers.unmet(raft).is_empty() && !peers.is_unsure(raft) && peers.may_lead(last)
    }

    async fn reply(&self, id: RequestId, msg: PeerMsg) -> io::Result<()> {
        reply(&self.writer, id, msg).await
    }

    /// Answers when it can, while others are answered; None refuses.  While the log
    /// is stalled some answers wait, but pings must not.
    async fn answer(
        &mut self,
        id: RequestId,
        answer: impl Future<Output = Option<PeerMsg>> + Send + 'static,
    ) -> io::Result<()> {
        while self.slow.try_join_next().is_some() {}
        if self.slow.len() >= SLOW_MAX {
            return self.reply(id, PeerMsg::Refused).await;
        }
        let writer = self.writer.clone();
        self.slow.spawn(async move {
            let msg = answer.await.unwrap_or(PeerMsg::Refused);
            // Whoever does not take it asks again.
            let _ = reply(&writer, id, msg).await;
        });
        Ok(())
    }

    /// Gives those entries the bytes that this node has proposed them with.
    fn fill_in(&self, rpc: &mut Append, own: &BTreeSet<u32>) -> bool {
        let proposer = &self.engine.proposer;
        own.iter().all(|i| {
            let entry = rpc.entries.get_mut(*i as usize);
            let Some(Body::Command(cmd)) = entry.map(|entry| &mut entry.body) else {
                return false;
            };
            let len = cmd.payload.len;
            let kept = cmd.origin.and_then(|origin| proposer.kept(origin, len));
            let kept =
                kept.filter(|kept| (kept.len, kept.crc) == (cmd.payload.len, cmd.payload.crc));
            kept.map(|kept| cmd.payload = kept).is_some()
        })
    }

    async fn append(&mut self, id: RequestId, rpc: Append) -> io::Result<()> {
        check_leader(self.peer, &rpc.vote)?;
        check_entries(&rpc)?;
        let rpc = rpc.try_into()?;
        let begun = self.appends.as_ref().filter(|appends| appends.takes(id));
        let requests = match begun {
            Some(appends) => appends.requests.clone(),
            None => {
                let appends = self.start_appends();
                appends.takes(id);
                self.appends.insert(appends).requests.clone()
            }
        };
        // If it has ended meanwhile, this one is refused with the rest.  The leader
        // has connected anew when the log takes so long.
        let _ = timeout(REPLY_MAX, requests.send(rpc)).await?;
        Ok(())
    }

    /// It ends with the first that is not taken: openraft then wants to hear
    /// from an earlier point of the log.
    fn start_appends(&self) -> Appends {
        let (requests, rx) = mpsc::channel(APPENDS_MAX);
        let input = stream::unfold(
            rx,
            |mut rx| async move { rx.recv().await.map(|rpc| (rpc, rx)) },
        );
        let mut results = Box::pin(self.raft.stream_append(input));
        let writer = self.writer.clone();
        let unanswered = Arc::new(Mutex::new(Some(VecDeque::new())));
        let appends = Appends {
            requests,
            unanswered: unanswered.clone(),
        };
        spawn(async move {
            while let Some(Ok(rep)) = results.next().await {
                let id = unanswered.lock().as_mut().and_then(VecDeque::pop_front);
                let (Some(id), last) = (id, rep.is_err()) else {
                    break;
                };
                let written = reply(&writer, id, PeerMsg::AppendRep(rep.into())).await;
                if last || written.is_err() {
                    break;
                }
            }
            let left = unanswered.lock().take();
            for id in left.into_iter().flatten() {
                if reply(&writer, id, PeerMsg::Refused).await.is_err() {
                    return;
                }
            }
        });
        appends
    }
}

/// The way to a running Raft::stream_append, whose results another task writes
/// back.
struct Appends {
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    /// In their order; None when it has ended.
    unanswered: Arc<Mutex<Option<VecDeque<RequestId>>>>,
}

impl Appends {
    /// Whether that request will be answered.
    fn takes(&self, id: RequestId) -> bool {
        let mut unanswered = self.unanswered.lock();
        let ids = unanswered.as_mut();
        ids.map(|ids| ids.push_back(id)).is_some()
    }
}

/// Answers what takes a while, and needs nothing of the connection.
async fn in_time(engine: Arc<Engine>, peer: NodeId, msg: PeerMsg) -> Option<PeerMsg> {
    let (raft, peers, ahead) = (engine.raft(), engine.peers(), engine.ahead());
    let store = peers.me.store.clone();
    match msg {
        PeerMsg::Borrow { loan, from } => {
            let part = source::lend(raft, peers, peer, loan, from).await;
            part.map(PeerMsg::BorrowRep)
        }
        PeerMsg::Fetch(fetch) => source::give(store, fetch).await.map(PeerMsg::FetchRep),
        PeerMsg::Flush { holder, let_go } => {
            let wants = match let_go {
                true => Wants::Return,
                false => Wants::Flush,
            };
            ahead.flush(holder, wants).await.map(PeerMsg::Flushed)
        }
        PeerMsg::Turn(holder) => {
            let flushed = ahead.flush(holder, Wants::Return).await;
            flushed.map(PeerMsg::Flushed)
        }
        PeerMsg::HandOver(to) => {
            transfer::hand_over(raft, peers, To::Well(to)).await;
            Some(PeerMsg::HandOverRep)
        }
        PeerMsg::Hears(node) => Some(PeerMsg::HearsRep(peers.reaches(node).await)),
        PeerMsg::Rejoin(store) => {
            let joined = rejoin::readmit(&engine, peer, store).await;
            Some(PeerMsg::JoinRep(joined.map_err(Denied::from)))
        }
        PeerMsg::SumUp(span) => {
            let summed = verify::sum_up(store, peers.me.node, span).await;
            summed.map(PeerMsg::SumUpRep)
        }
        _ => None,
    }
}

type Writer = Arc<tokio::sync::Mutex<FrameWriter>>;

async fn reply(writer: &Writer, id: RequestId, msg: PeerMsg) -> io::Result<()> {
    let write = async { writer.lock().await.write(id, msg).await };
    timeout(REPLY_MAX, write).await.map_err(io::Error::from)?
}

/// A leader speaks for itself, by a vote that a quorum has granted.
fn check_leader(peer: NodeId, vote: &Vote) -> io::Result<()> {
    match vote.committed && vote.node == peer {
        true => Ok(()),
        false => Err(invalid("not the leader it says it is")),
    }
}

fn check_candidate(peer: NodeId, rpc: &Candidate) -> io::Result<()> {
    match !rpc.vote.committed && rpc.vote.node == peer {
        true => Ok(()),
        false => Err(invalid("asks votes for another node")),
    }
}

/// The log takes no entry that is larger, and openraft stops when the log
/// refuses one.
fn check_proposals(batch: &[Proposal]) -> io::Result<()> {
    let fits = |p: &Proposal| {
        let head = postcard::experimental::serialized_size(p).unwrap_or(usize::MAX);
        head.saturating_add(p.payload.len as usize) < ENTRY_MAX - ENTRY_HEAD
    };
    match batch.iter().all(fits) {
        true => Ok(()),
        false => Err(invalid("proposal too large")),
    }
}

/// Indexes are consecutive and leaders do not go back, as in any log.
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
    use super::super::wire::{Entry, JoinReq, LogId};
    use super::*;
    use crate::env::net::TcpStream;
    use crate::env::random::random_u64;
    use crate::fs::op::{Command, Op, Origin};
    use crate::fs::payload::Payload;
    use crate::peer::handshake::tests::{me, run, Dir, Node};
    use crate::peer::handshake::{connect, Identity};
    use common::conf::{Conf, Peer, DEFAULTS};
    use common::ctl::MemberRole;
    use common::fs::{SessionId, Time};
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpSocket;

    const LIMIT: Duration = Duration::from_secs(30);

    fn conf(addr: SocketAddr) -> Conf {
        let peer = |id, port| Peer {
            id: NodeId(id),
            addr: (addr.ip(), port).into(),
            descr: None,
        };
        Conf {
            cluster: "test".into(),
            node: NodeId(1),
            listen: addr,
            data: DEFAULTS.data.into(),
            socket: DEFAULTS.socket.into(),
            lock_lease: DEFAULTS.lock_lease,
            log_limit: DEFAULTS.log_limit,
            reserve: DEFAULTS.reserve,
            scrub_rate: 0,
            scrub_hours: None,
            discover: Vec::new(),
            // Nobody is at home there.
            peers: vec![peer(1, addr.port()), peer(2, 1), peer(3, 1)],
            mounts: Vec::new(),
        }
    }

    /// Node 1 of three, which takes 16 connections.
    async fn start() -> (Arc<Engine>, SocketAddr, Dir) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
        listener.set_nonblocking(true).expect("nonblocking");
        let addr = listener.local_addr().expect("addr");
        let Node { identity, dir } = me(1);
        let engine = Engine::start(conf(addr), identity, 1).await;
        engine.clone().serve_peers(listener.into(), 16);
        (engine, addr, dir)
    }

    async fn say(to: &mut Conn, bytes: &[u8]) {
        // It may have hung up already.
        let _ = to.writer.half.write_all(bytes).await;
        let _ = to.writer.half.flush().await;
    }

    async fn is_closed(conn: &mut Conn) -> bool {
        let end = async { while matches!(conn.reader.read().await, Ok(Some(_))) {} };
        timeout(LIMIT, end).await.is_ok()
    }

    /// The next frame that is not a keep-alive.
    async fn answer(conn: &mut Conn) -> io::Result<Option<(RequestId, PeerMsg)>> {
        loop {
            match conn.reader.read().await {
                Ok(Some((RequestId::KEEP_ALIVE, _))) => {}
                other => return other,
            }
        }
    }

    async fn answers(me: &Identity, at: SocketAddr) -> bool {
        let conn = connect(me, NodeId(1), at, LIMIT).await;
        let mut conn = conn.expect("connect");
        let said = conn.writer.write(RequestId(1), PeerMsg::Ping).await;
        said.expect("write");
        let answer = timeout(LIMIT, answer(&mut conn)).await.expect("in time");
        matches!(answer, Ok(Some((RequestId(1), PeerMsg::Pong(_)))))
    }

    fn frame(head_len: u32, payload_len: u32, rest: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for word in [head_len, payload_len, 1] {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        bytes.extend_from_slice(rest);
        bytes
    }

    fn message(msg: &PeerMsg) -> Vec<u8> {
        let head = postcard::to_stdvec(msg).expect("postcard");
        frame(head.len() as u32, 0, &head)
    }

    /// Whole messages that no member in its right mind would send.
    fn nonsense() -> Vec<PeerMsg> {
        let vote = |node, committed| Vote {
            term: u64::MAX / 2,
            node: NodeId(node),
            committed,
        };
        let id = |term, index| LogId {
            term,
            node: NodeId(2),
            index,
        };
        let append = |vote, prev, entries: &[LogId]| {
            let entry = |id: &LogId| Entry {
                id: *id,
                body: Body::Blank,
            };
            PeerMsg::Append(Append {
                vote,
                prev,
                commit: None,
                entries: entries.iter().map(entry).collect(),
            })
        };
        let candidate = |vote| Candidate {
            vote,
            last: None,
            transfer: false,
        };
        vec![
            append(vote(3, true), None, &[]),
            append(vote(2, false), None, &[]),
            append(vote(2, true), None, &[id(1, 5)]),
            append(vote(2, true), None, &[id(2, 0), id(1, 1)]),
            append(vote(2, true), Some(id(3, u64::MAX)), &[id(3, 0)]),
            PeerMsg::Vote(candidate(vote(3, false))),
            PeerMsg::PreVote(candidate(vote(2, true))),
            PeerMsg::NotLeader,
            PeerMsg::TransferLeaderRep(true),
            PeerMsg::Join(JoinReq {
                addr: None,
                port: 1,
                role: MemberRole::Voter,
            }),
        ]
    }

    /// It has proven who it is, and then says what it should not.
    #[test]
    fn a_mad_peer_harms_nobody() {
        run(async {
            let (engine, addr, dir) = start().await;
            let mad = me(2);

            let mut said = vec![
                frame(u32::MAX, 0, &[]),
                frame((8 << 20) + 1, 0, &[]),
                frame(16, u32::MAX, &[0; 16]),
                frame(0, 0, &[]),
                frame(64, 0, &[0xff; 64]),
                frame(1, 0, &[0x7f]),
                frame(1, 1000, &[11; 1001]),
            ];
            said.extend(nonsense().iter().map(message));
            for bytes in said {
                let conn = connect(&mad.identity, NodeId(1), addr, LIMIT).await;
                let mut conn = conn.expect("connect");
                say(&mut conn, &bytes).await;
                assert!(is_closed(&mut conn).await, "{bytes:?}");
            }
            for _ in 0..200 {
                let conn = connect(&mad.identity, NodeId(1), addr, LIMIT).await;
                let mut conn = conn.expect("connect");
                let words: Vec<u64> = (0..20).map(|_| random_u64().expect("random")).collect();
                let mut head: Vec<u8> = words.iter().flat_map(|w| w.to_le_bytes()).collect();
                head[0] %= 15;
                say(&mut conn, &frame(head.len() as u32, 0, &head)).await;
            }
            assert!(answers(&mad.identity, addr).await);
            drop((engine, dir));
        });
    }

    /// Without the bytes, which this node has not proposed, or keeps no more.
    #[test]
    fn what_is_not_kept_is_refused() {
        run(async {
            let (engine, addr, dir) = start().await;
            let conn = connect(&me(2).identity, NodeId(1), addr, LIMIT).await;
            let mut conn = conn.expect("connect");
            let origin = Origin {
                session: SessionId(7),
                seq: 1,
                acked: 0,
            };
            let id = LogId {
                term: 1,
                node: NodeId(2),
                index: 0,
            };
            let command = Command {
                origin: Some(origin),
                time: Time::default(),
                op: Op::Nop,
                payload: Payload::new(vec![1; 100_000].into()),
            };
            let append = Append {
                vote: Vote {
                    term: 1,
                    node: NodeId(2),
                    committed: true,
                },
                prev: None,
                commit: None,
                entries: vec![Entry {
                    id,
                    body: Body::Command(command),
                }],
            };
            for own in [0, 1] {
                let msg = PeerMsg::AppendOwn(append.clone(), [own].into());
                conn.writer
                    .write(RequestId(own + 1), msg)
                    .await
                    .expect("write");
                let answer = timeout(LIMIT, answer(&mut conn)).await.expect("in time");
                assert!(matches!(answer, Ok(Some((_, PeerMsg::Refused)))), "{own}");
            }
            drop((engine, dir));
        });
    }

    /// Who says nothing must not keep out who has something to say.
    #[test]
    fn the_silent_make_room() {
        run(async {
            let (engine, addr, dir) = start().await;
            let other = me(2);
            assert!(answers(&other.identity, addr).await);
            let mut silent = Vec::new();
            for _ in 0..300 {
                silent.push(TcpStream::connect(addr).await.expect("connect"));
            }
            assert!(answers(&other.identity, addr).await);
            drop((engine, dir, silent));
        });
    }

    /// Nor must those from elsewhere keep out who is far, and slow to say it.
    #[test]
    fn strangers_make_room_for_their_own() {
        run(async {
            let (engine, addr, dir) = start().await;
            let peer = TcpStream::connect(addr).await.expect("connect");
            let mut strangers = Vec::new();
            for _ in 0..20 {
                let socket = TcpSocket::new_v4().expect("socket");
                if socket.bind(([127, 0, 0, 9], 0).into()).is_err() {
                    // Where the loopback has one address.
                    return;
                }
                strangers.push(socket.connect(addr).await.expect("connect"));
            }
            let ended = timeout(LIMIT, strangers[10].read_u8()).await;
            assert!(ended.expect("a stranger stays").is_err());
            let said = peer.try_read(&mut [0]).expect_err("hung up");
            assert_eq!(said.kind(), io::ErrorKind::WouldBlock);
            drop((engine, dir));
        });
    }
}
