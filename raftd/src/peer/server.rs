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

//! The accept loop for peers, with keep-alives and replies.  A `Handler` interprets the requests.

use super::Peers;
use super::frame::{Conn, FrameReader, FrameWriter};
use super::handshake::{self, Caller};
use super::wire::{PeerMsg, RequestId};
use crate::env::clock::{sleep, tick, timeout};
use crate::env::net::TcpListener;
use crate::env::task::spawn;
use crate::store::datadir::key::PublicKey;
use crate::store::datadir::known_peers::StoreId;
use crate::util::invalid;
use common::fs::NodeId;
use common::log_debug;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};

/// A connection on which nothing arrives for this long is closed; a live peer pings more often
/// (link.rs).  Otherwise the keep-alives would hide from the peer that its requests are lost.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(5);
/// Time limit for writing a reply.  Several large replies can be queued for a slow link.
pub const REPLY_MAX: Duration = Duration::from_secs(60);
/// Interval of the keep-alives from which the peer learns that the connection works (link.rs).
pub(super) const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// The most requests of one connection that can wait for a deferred reply.
const DEFERRED_MAX: usize = 64;

/// Serves connections after their handshake.
pub trait Handler: Clone + Send + 'static {
    /// Serves a node that wants to join.  It has proven that it owns `key`; `secret` is unchecked.
    fn serve_joining(
        self,
        conn: Conn,
        from: IpAddr,
        secret: [u8; 32],
        key: PublicKey,
    ) -> impl Future<Output = io::Result<()>> + Send;

    fn serve_peer(self, conn: Accepted) -> impl Future<Output = io::Result<()>> + Send;
}

/// Accepts connections forever, at most `connections` at a time.
///
/// A quarter of them is set aside for callers that are not authenticated yet.  When that share
/// is full, a new caller replaces the oldest, so silent callers can neither use up descriptors
/// nor lock out a peer, whose handshake is quick.  A caller from a peer's address is replaced
/// last, and only by another such caller.
pub async fn serve(
    listener: TcpListener,
    peers: Arc<Peers>,
    connections: usize,
    handler: impl Handler,
) {
    let handshakes_max = connections.div_ceil(4);
    let slots = Arc::new(Semaphore::new(connections - handshakes_max));
    // Oldest first; the flag says whether the caller has a peer's address.
    let mut handshakes = VecDeque::<(bool, AbortHandle)>::new();
    loop {
        let (stream, addr) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                // Out of descriptors, or the caller has hung up: go on, but do not spin.
                log_debug!("accept: {e}");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let from = addr.ip().to_canonical();
        let is_peer_addr = peers.is_peer_addr(from);
        handshakes.retain(|(_, task)| !task.is_finished());
        if handshakes.len() >= handshakes_max {
            let from_elsewhere = handshakes.iter().position(|(is_known, _)| !is_known);
            let oldest = from_elsewhere.or(is_peer_addr.then_some(0));
            let Some((_, oldest)) = oldest.and_then(|at| handshakes.remove(at)) else {
                continue;
            };
            oldest.abort();
        }
        let peers = peers.clone();
        let handler = handler.clone();
        let slots = slots.clone();
        let task = spawn(async move {
            let status_of = |id, incarnation| peers.status_of(id, incarnation);
            let caller = handshake::accept(&peers.me, status_of, stream, from).await;
            let (conn, slot) = match (caller, slots.try_acquire_owned()) {
                (Ok(Caller::Joining(conn, secret)), _) => {
                    let key = conn.key;
                    let served = handler.serve_joining(conn, from, secret, key).await;
                    return served.unwrap_or_else(|e| log_debug!("{addr}: refused: {e}"));
                }
                (Ok(Caller::Peer(conn)), Ok(slot)) => (conn, slot),
                (Err(e), _) => {
                    peers.note_refused_caller(from, &e);
                    return log_debug!("{addr}: refused: {e}");
                }
                (_, Err(e)) => return log_debug!("{addr}: refused: {e}"),
            };
            peers.note_caller(&conn, from);
            spawn(async move {
                let peer = conn.peer;
                if let Err(e) = serve_peer(conn, peers, handler).await {
                    log_debug!("peer {peer}: closed: {e}");
                }
                drop(slot);
            });
        });
        handshakes.push_back((is_peer_addr, task.abort_handle()));
    }
}

/// Passes the connection to the handler, and sends keep-alives for as long as it is served.
async fn serve_peer(conn: Conn, peers: Arc<Peers>, handler: impl Handler) -> io::Result<()> {
    let writer = ReplyWriter(Arc::new(tokio::sync::Mutex::new(conn.writer)));
    peers.callers.lock().push(conn.peer);
    let accepted = Accepted {
        peers,
        peer: conn.peer,
        store: conn.store,
        key: conn.key,
        reader: conn.reader,
        writer: writer.clone(),
        deferred: JoinSet::new(),
    };
    tokio::select! {
        end = handler.serve_peer(accepted) => end,
        end = keep_alive(writer) => end,
    }
}

/// Writes a frame at regular intervals, so that the peer can tell a busy connection from a dead
/// one.  Only the request ID matters; `Refused` is filler.
async fn keep_alive(writer: ReplyWriter) -> io::Result<()> {
    loop {
        let filler = PeerMsg::Refused;
        writer.reply(RequestId::KEEP_ALIVE, filler).await?;
        tick(KEEP_ALIVE).await;
    }
}

/// The writing half of an accepted connection, shared by all tasks that reply on it.
#[derive(Clone)]
pub struct ReplyWriter(Arc<tokio::sync::Mutex<FrameWriter>>);

impl ReplyWriter {
    pub async fn reply(&self, id: RequestId, msg: PeerMsg) -> io::Result<()> {
        let write = async { self.0.lock().await.write(id, msg).await };
        timeout(REPLY_MAX, write).await?
    }
}

/// A connection on which an authenticated peer sends requests to this node.
pub struct Accepted {
    peers: Arc<Peers>,
    pub peer: NodeId,
    /// The peer's data directory and key, as in the handshake.
    store: StoreId,
    key: PublicKey,
    reader: FrameReader,
    pub writer: ReplyWriter,
    /// The tasks of `reply_later`, which end with the connection.
    deferred: JoinSet<()>,
}

impl Drop for Accepted {
    /// Removes this connection from the count by which `Peers::note_pinged` judges the peer's
    /// links.
    fn drop(&mut self) {
        let mut callers = self.peers.callers.lock();
        if let Some(at) = callers.iter().position(|id| *id == self.peer) {
            callers.swap_remove(at);
        }
    }
}

impl Accepted {
    /// Reads the next request; None at the end.  Calls `on_partial` while a frame is incomplete.
    /// Fails if the peer is idle for too long, or is no longer trusted.
    pub async fn read(
        &mut self,
        on_partial: impl Fn(),
    ) -> io::Result<Option<(RequestId, PeerMsg)>> {
        let frame = self.reader.read_within(IDLE_MAX, on_partial).await?;
        let known_peers = self.peers.me.store.known_peers();
        if frame.is_some() && known_peers.is_revoked(self.peer, self.store, self.key) {
            return Err(invalid(
                "its data directory was retired, or its key revoked",
            ));
        }
        Ok(frame)
    }

    pub async fn reply(&self, id: RequestId, msg: PeerMsg) -> io::Result<()> {
        self.writer.reply(id, msg).await
    }

    /// Awaits `answer` in a task of its own and replies with it, or with `Refused` if it is
    /// None.  Some answers wait while the log is stalled, and pings must not wait behind them.
    pub async fn reply_later(
        &mut self,
        id: RequestId,
        answer: impl Future<Output = Option<PeerMsg>> + Send + 'static,
    ) -> io::Result<()> {
        while self.deferred.try_join_next().is_some() {}
        if self.deferred.len() >= DEFERRED_MAX {
            return self.reply(id, PeerMsg::Refused).await;
        }
        let writer = self.writer.clone();
        self.deferred.spawn(async move {
            let msg = answer.await.unwrap_or(PeerMsg::Refused);
            // A peer that misses the reply asks again.
            let _ = writer.reply(id, msg).await;
        });
        Ok(())
    }
}
