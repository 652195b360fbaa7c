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

//! Routes each request of a peer to the service that answers it.

use super::Node;
use crate::cluster::{introduce, join, membership, rejoin};
use crate::env::task::block_in_place;
use crate::peer::frame::Conn;
use crate::peer::server::{Accepted, Handler};
use crate::peer::wire::{Denied, PeerMsg, RequestId};
use crate::raft::inbound::Inbound;
use crate::raft::read_index::grant_lease;
use crate::raft::transfer::{self, Target};
use crate::repair::{source, verify};
use crate::session::delegation::RecallKind;
use crate::store::Store;
use crate::store::datadir::key::PublicKey;
use crate::store::types::LogId;
use crate::util::invalid;
use common::fs::NodeId;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

impl Handler for Arc<Node> {
    async fn serve_joining(
        self,
        conn: Conn,
        from: IpAddr,
        secret: [u8; 32],
        key: PublicKey,
    ) -> io::Result<()> {
        join::admit(&self.consensus, &self.conf(), conn, from, secret, key).await
    }

    async fn serve_peer(self, conn: Accepted) -> io::Result<()> {
        let mut inbound = Inbound::new(self.consensus.clone(), conn);
        while let Some((id, msg)) = inbound.read().await? {
            if must_refuse(&self.consensus.store, &msg) {
                inbound.conn.reply(id, PeerMsg::Refused).await?;
            } else {
                route(&self, &mut inbound, id, msg).await?;
            }
        }
        Ok(())
    }
}

/// Whether this node lacks the state to answer `msg`: it has lost its Raft state and waits to
/// rejoin, is in a resync, or is a witness, which stores no file data.
fn must_refuse(store: &Store, msg: &PeerMsg) -> bool {
    match msg {
        PeerMsg::Ping | PeerMsg::RollbackCheck | PeerMsg::Report { .. } => false,
        PeerMsg::TimedPing | PeerMsg::Overview | PeerMsg::AwaitApplied(_) => false,
        PeerMsg::RenewService { .. } | PeerMsg::QueryService(_) => false,
        _ if store.rejoin_id().is_some() => true,
        PeerMsg::Verify(_) | PeerMsg::Fetch(_) => store.is_resyncing() || store.is_witness(),
        // During a resync the node votes and takes heartbeats, but entries only if its source lags.
        PeerMsg::Append(_) | PeerMsg::AppendOwn(..) | PeerMsg::Commit(_) => {
            store.is_resyncing() && !store.source_lags()
        }
        PeerMsg::TransferLeader { .. } | PeerMsg::SnapshotRequest { .. } => store.is_resyncing(),
        _ => false,
    }
}

/// Serves one request of a peer.  Slow requests get a task of their own, so that they do not hold
/// up the connection.  LogGone and Diverged are the leader's notices that this node needs a
/// resync, and have no reply.  An error closes the connection.
async fn route(
    node: &Arc<Node>,
    inbound: &mut Inbound,
    id: RequestId,
    msg: PeerMsg,
) -> io::Result<()> {
    let peers = &node.consensus.peers;
    let peer = inbound.conn.peer;
    let reply = match msg {
        PeerMsg::Append(rpc) => return inbound.append(Some(id), rpc).await,
        PeerMsg::Commit(rpc) => return inbound.append(None, rpc).await,
        PeerMsg::AppendOwn(rpc, own) => return inbound.append_own(id, rpc, &own).await,
        PeerMsg::Heartbeat(rpc) => return inbound.heartbeat(id, rpc).await,
        PeerMsg::Vote(rpc) => return inbound.vote(id, rpc, false).await,
        PeerMsg::PreVote(rpc) => return inbound.vote(id, rpc, true).await,
        PeerMsg::TransferLeader { from, to, last } => {
            let last = last.map(LogId::from);
            return inbound.transfer_leader(id, from, to, last).await;
        }
        PeerMsg::ReadIndex => {
            let may_renew = |peer| node.liveness.renew_in_full(peer);
            return inbound.read_index(id, may_renew).await;
        }
        PeerMsg::ReadIndexRenewing { lease_age } => {
            let may_renew = |peer| node.liveness.renew(peer, lease_age);
            return inbound.read_index(id, may_renew).await;
        }
        PeerMsg::Propose(batch) => return inbound.propose(id, batch).await,
        PeerMsg::RequestEarlyCommit => return inbound.request_early_commit(id).await,
        PeerMsg::LogGone { from, first } => {
            from.check_leader(peer)?;
            if inbound.has_gap_before(first) {
                peers.log_gone.notify_one();
            }
            return Ok(());
        }
        PeerMsg::Diverged(from) => {
            from.check_leader(peer)?;
            peers.diverged.notify_one();
            return Ok(());
        }
        PeerMsg::Ping => {
            peers.note_pinged(peer);
            PeerMsg::Pong(peers.own_status())
        }
        PeerMsg::TimedPing => {
            peers.note_pinged(peer);
            PeerMsg::TimedPong(peers.own_status(), peers.clock_status())
        }
        PeerMsg::RollbackCheck => PeerMsg::RollbackCheckRep {
            once_applied: peers.once_applied(peer),
            committed: node.consensus.store.known_committed(),
        },
        PeerMsg::RequestLease { contents } => {
            let lease = grant_lease(&node.consensus.raft, &node.consensus.leases, peer, contents);
            lease.map_or(PeerMsg::Refused, PeerMsg::Lease)
        }
        PeerMsg::Members => PeerMsg::MembersRep(membership::current_members(&node.consensus)),
        PeerMsg::RenewService { .. } | PeerMsg::QueryService(_) => {
            node.services.ledger.answer(&msg)
        }
        PeerMsg::Overview => node.own_overview(),
        PeerMsg::MappingConflicts => {
            PeerMsg::MappingConflictsRep(node.mounts.mapping_conflicts.list())
        }
        PeerMsg::ResyncStatus => PeerMsg::ResyncStatusRep(node.show_local_resync()),
        PeerMsg::SnapshotRequest { .. }
        | PeerMsg::Fetch(_)
        | PeerMsg::Recall { .. }
        | PeerMsg::RequestTransfer(_)
        | PeerMsg::CanReach(_)
        | PeerMsg::Locate(_)
        | PeerMsg::Margin(_)
        | PeerMsg::Certify
        | PeerMsg::Rejoin(_)
        | PeerMsg::Report { .. }
        | PeerMsg::MeasureLoad { .. }
        | PeerMsg::Verify(_)
        | PeerMsg::NarrowLease(_)
        | PeerMsg::AnnounceChange(_)
        | PeerMsg::GiveUpOrphans { .. }
        | PeerMsg::AwaitApplied(_)
        | PeerMsg::DirLocks
        | PeerMsg::AwaitUnlocks(_) => {
            let answer = answer_slow(node.clone(), peer, msg);
            return inbound.conn.reply_later(id, answer).await;
        }
        PeerMsg::RecallToAcquire
        | PeerMsg::ReadIndexWithLease
        | PeerMsg::RevokeReadLease
        | PeerMsg::RequestCacheLease
        | PeerMsg::NarrowCacheLease => return Err(invalid("obsolete request")),
        PeerMsg::AppendRep(_)
        | PeerMsg::SnapshotRep(_)
        | PeerMsg::FetchRep(_)
        | PeerMsg::RecallRep(_)
        | PeerMsg::RequestTransferRep
        | PeerMsg::CanReachRep(_)
        | PeerMsg::ResyncStatusRep(_)
        | PeerMsg::CertifyRep(_)
        | PeerMsg::Introduce { .. }
        | PeerMsg::Join(_)
        | PeerMsg::JoinAccept
        | PeerMsg::JoinOffer { .. }
        | PeerMsg::JoinRefused(_)
        | PeerMsg::JoinRep(_)
        | PeerMsg::MembersRep(_)
        | PeerMsg::NotLeader
        | PeerMsg::Pong(_)
        | PeerMsg::TimedPong(..)
        | PeerMsg::Located(_)
        | PeerMsg::ReadIndexRep(_)
        | PeerMsg::ReadLease
        | PeerMsg::TimedReadLease
        | PeerMsg::ReadLeaseRevoked
        | PeerMsg::CacheLease
        | PeerMsg::CacheLeaseNarrowed
        | PeerMsg::Lease(_)
        | PeerMsg::LeaseNarrowed
        | PeerMsg::ChangeAnnounced(_)
        | PeerMsg::RollbackCheckRep { .. }
        | PeerMsg::Refused
        | PeerMsg::ReportRep(_)
        | PeerMsg::Load(_)
        | PeerMsg::MarginRep(_)
        | PeerMsg::MappingConflictsRep(_)
        | PeerMsg::Progress(_)
        | PeerMsg::ServiceRenewed
        | PeerMsg::ServiceEnded(_)
        | PeerMsg::DirLocksRep(_)
        | PeerMsg::OverviewRep { .. }
        | PeerMsg::EarlyCommit { .. }
        | PeerMsg::VerifyRep(_)
        | PeerMsg::OrphansGivenUp(_)
        | PeerMsg::Unlocked(_)
        | PeerMsg::TransferLeaderRep(_)
        | PeerMsg::VoteRep(_) => return Err(invalid("reply without a request")),
    };
    inbound.conn.reply(id, reply).await
}

/// Answers a request that may wait for the disk, a commit or another node.  None refuses it.
async fn answer_slow(node: Arc<Node>, peer: NodeId, msg: PeerMsg) -> Option<PeerMsg> {
    let consensus = &node.consensus;
    let delegations = node.delegations();
    let peers = &consensus.peers;
    let store = consensus.store.clone();
    match msg {
        PeerMsg::SnapshotRequest { snapshot, from } => {
            let part = source::serve_metadata(consensus, peer, snapshot, from).await;
            part.map(PeerMsg::SnapshotRep)
        }
        PeerMsg::Fetch(fetch) => source::serve_blocks(store, fetch)
            .await
            .map(PeerMsg::FetchRep),
        PeerMsg::Recall { holder, release } => {
            let kind = if release {
                RecallKind::Return
            } else {
                RecallKind::Flush
            };
            node.mounts.collect_corked().await;
            node.mounts.await_overdue_writes().await;
            let flushed = delegations.serve_recall(holder, kind).await;
            flushed.map(PeerMsg::RecallRep)
        }
        PeerMsg::RequestTransfer(to) => {
            transfer::transfer_leadership(consensus, Target::Healthy(to)).await;
            Some(PeerMsg::RequestTransferRep)
        }
        PeerMsg::NarrowLease(scope) => {
            consensus.leases.held.narrow(&scope).await;
            Some(PeerMsg::LeaseNarrowed)
        }
        PeerMsg::AnnounceChange(op) => {
            let excluded = consensus.read_barrier.answer_announcement(peer, &op).await;
            excluded.map(PeerMsg::ChangeAnnounced)
        }
        PeerMsg::AwaitApplied(index) => Some(PeerMsg::Progress(node.mounts.progress(index).await)),
        PeerMsg::DirLocks => Some(PeerMsg::DirLocksRep(node.mounts.dir_locks().await)),
        PeerMsg::CanReach(node) => Some(PeerMsg::CanReachRep(peers.is_reachable(node).await)),
        PeerMsg::Locate(addr) => peers.locate(peer, addr).await.map(PeerMsg::Located),
        PeerMsg::Margin(demand) => Some(PeerMsg::MarginRep(node.own_margin(demand))),
        PeerMsg::Certify => introduce::certify(consensus, peer).map(PeerMsg::CertifyRep),
        PeerMsg::Report { probe } => Some(PeerMsg::ReportRep(node.report(probe).await.report)),
        PeerMsg::MeasureLoad { query, is_for_root } if query.is_valid() => {
            Some(PeerMsg::Load(node.own_load(query, is_for_root).await))
        }
        PeerMsg::AwaitUnlocks(ino) => node.mounts.await_unlocks(ino).await.map(PeerMsg::Unlocked),
        PeerMsg::GiveUpOrphans { index, orphans } => {
            let given_up = block_in_place(|| node.mounts.give_up_orphans(index, orphans));
            Some(PeerMsg::OrphansGivenUp(given_up))
        }
        PeerMsg::Rejoin(store) => {
            let joined = rejoin::readmit(consensus, &node.conf(), peer, store).await;
            Some(PeerMsg::JoinRep(joined.map_err(Denied::from)))
        }
        PeerMsg::Verify(range) => {
            let digest = verify::digest_range(store, peers.me.node, range).await;
            digest.map(PeerMsg::VerifyRep)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::op::{Command, Op, Origin};
    use crate::fs::payload::Payload;
    use crate::peer::handshake::tests::{self, Dir, me, run};
    use crate::peer::handshake::{LocalNode, connect};
    use crate::peer::wire::{Append, Body, Candidate, Entry, JoinReq, LogId, Vote};
    use common::conf::{Conf, DEFAULTS, Peer};
    use common::ctl::MemberRole;
    use common::fs::{SessionId, Time};
    use common::sys::random::random_u64;
    use std::net::SocketAddr;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpSocket, TcpStream};
    use tokio::time::timeout;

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
            name: String::new(),
            listen: addr,
            data: DEFAULTS.data.into(),
            socket: DEFAULTS.socket.into(),
            socket_group: None,
            skips_drive_flush: false,
            lock_lease: DEFAULTS.lock_lease,
            log_limit: DEFAULTS.log_limit,
            log_slow: DEFAULTS.log_slow,
            reserve: DEFAULTS.reserve,
            scrub_rate: 0,
            scrub_hours: None,
            scrub_interval: DEFAULTS.scrub_interval,
            discover: Vec::new(),
            // Nothing listens on port 1.
            peers: vec![peer(1, addr.port()), peer(2, 1), peer(3, 1)],
            mounts: Vec::new(),
            hooks: Vec::new(),
            services: Vec::new(),
        }
    }

    /// Starts node 1 of three, with a limit of 16 connections.
    async fn start() -> (Arc<Node>, SocketAddr, Dir) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
        listener.set_nonblocking(true).expect("nonblocking");
        let addr = listener.local_addr().expect("addr");
        let tests::Node { identity, dir } = me(1);
        let journal = crate::raft::proposer::journal::Journal::for_test();
        let node = Node::start(conf(addr), identity, 1, journal, &[]).await;
        node.clone().serve_peers(listener.into(), 16);
        (node, addr, dir)
    }

    async fn dial(me: &LocalNode, at: SocketAddr) -> Conn {
        connect(me, NodeId(1), at, LIMIT).await.expect("connect")
    }

    async fn send_raw(to: &mut Conn, bytes: &[u8]) {
        // The server may have closed the connection already.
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

    async fn answers(me: &LocalNode, at: SocketAddr) -> bool {
        let mut conn = dial(me, at).await;
        let sent = conn.writer.write(RequestId(1), PeerMsg::Ping).await;
        sent.expect("write");
        let answer = timeout(LIMIT, answer(&mut conn)).await.expect("in time");
        matches!(answer, Ok(Some((RequestId(1), PeerMsg::Pong(_)))))
    }

    fn frame(head_len: u32, payload_len: u32, rest: &[u8]) -> Vec<u8> {
        let header = [head_len, payload_len, 1].map(u32::to_le_bytes);
        [header.as_flattened(), rest].concat()
    }

    fn message(msg: &PeerMsg) -> Vec<u8> {
        let head = postcard::to_vec(msg).expect("postcard");
        frame(head.len() as u32, 0, &head)
    }

    /// The ID of an entry that node 2 has appended as the leader.
    fn id(term: u64, index: u64) -> LogId {
        let node = NodeId(2);
        LogId { term, node, index }
    }

    /// Well-formed messages that no correct member would send.
    fn invalid_messages() -> Vec<PeerMsg> {
        let vote = |node, committed| Vote {
            term: u64::MAX / 2,
            node: NodeId(node),
            committed,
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
            PeerMsg::RecallToAcquire,
            PeerMsg::TransferLeaderRep(true),
            PeerMsg::Join(JoinReq {
                addr: None,
                port: 1,
                role: MemberRole::Voter,
            }),
        ]
    }

    /// An authenticated peer sends invalid frames and messages.
    #[test]
    fn invalid_requests_only_close_the_connection() {
        run(async {
            let (node, addr, dir) = start().await;
            let faulty = me(2);

            let mut frames = vec![
                frame(u32::MAX, 0, &[]),
                frame((8 << 20) + 1, 0, &[]),
                frame(16, u32::MAX, &[0; 16]),
                frame(0, 0, &[]),
                frame(64, 0, &[0xff; 64]),
                frame(1, 0, &[0x7f]),
                frame(1, 1000, &[11; 1001]),
            ];
            frames.extend(invalid_messages().iter().map(message));
            for bytes in frames {
                let mut conn = dial(&faulty.identity, addr).await;
                send_raw(&mut conn, &bytes).await;
                assert!(is_closed(&mut conn).await, "{bytes:?}");
            }
            for _ in 0..200 {
                let mut conn = dial(&faulty.identity, addr).await;
                let words: Vec<u64> = (0..20).map(|_| random_u64().expect("random")).collect();
                let mut head: Vec<u8> = words.iter().flat_map(|w| w.to_le_bytes()).collect();
                head[0] %= 15;
                send_raw(&mut conn, &frame(head.len() as u32, 0, &head)).await;
            }
            assert!(answers(&faulty.identity, addr).await);
            drop((node, dir));
        });
    }

    /// An AppendOwn omits a payload that this node does not have.
    #[test]
    fn append_own_without_the_payload_is_refused() {
        run(async {
            let (node, addr, dir) = start().await;
            let mut conn = dial(&me(2).identity, addr).await;
            let origin = Origin {
                session: SessionId(7),
                seq: 1,
                acked: 0,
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
                    id: id(1, 0),
                    body: Body::Command(command),
                }],
            };
            for own in [0, 1] {
                let msg = PeerMsg::AppendOwn(append.clone(), [own].into());
                let sent = conn.writer.write(RequestId(own + 1), msg).await;
                sent.expect("write");
                let answer = timeout(LIMIT, answer(&mut conn)).await.expect("in time");
                assert!(matches!(answer, Ok(Some((_, PeerMsg::Refused)))), "{own}");
            }
            drop((node, dir));
        });
    }

    #[test]
    fn silent_callers_do_not_lock_out_a_peer() {
        run(async {
            let (node, addr, dir) = start().await;
            let other = me(2);
            assert!(answers(&other.identity, addr).await);
            let mut silent = Vec::new();
            for _ in 0..300 {
                silent.push(TcpStream::connect(addr).await.expect("connect"));
            }
            assert!(answers(&other.identity, addr).await);
            drop((node, dir, silent));
        });
    }

    /// Callers from unknown addresses must not displace a slow handshake from a peer's address.
    #[test]
    fn unknown_callers_displace_only_each_other() {
        run(async {
            let (node, addr, dir) = start().await;
            let peer = TcpStream::connect(addr).await.expect("connect");
            let mut unknown = Vec::new();
            for _ in 0..20 {
                let socket = TcpSocket::new_v4().expect("socket");
                if socket.bind(([127, 0, 0, 9], 0).into()).is_err() {
                    // This system has only one loopback address.
                    return;
                }
                unknown.push(socket.connect(addr).await.expect("connect"));
            }
            let ended = timeout(LIMIT, unknown[10].read_u8()).await;
            assert!(ended.expect("an unknown caller stays").is_err());
            let error = peer.try_read(&mut [0]).expect_err("hung up");
            assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
            drop((node, dir));
        });
    }
}
