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

//! The connections to a peer.  raftd only.
//!
//! There is one link of each class to each peer, and the task of a link keeps its
//! connection up whether anybody has something to say or not: openraft gives up
//! a heartbeat after a tenth of a second, which is less than it may take to
//! connect, and then to be answered.  The answer to what was given up is dropped,
//! not the connection.
//!
//! A connection on which no byte arrives for SILENCE is dead, and is replaced at once:
//! TCP would take minutes to notice, and backs off as long as an outage has lasted.
//! The peer sends keep-alives however busy it is (server.rs), so a slow link is not
//! mistaken for a dead one.  A peer of version 15 sends none, and is pinged instead.
//!
//! ```text
//!  class    what it carries
//!  Control  votes, heartbeats, pings, questions of the read barrier
//!  Entries  the log, from the leader; proposals, to the leader; with payloads
//! ```

use super::frame::{Conn, FrameReader};
use super::wire::{PeerMsg, RequestId};
use super::Peers;
use crate::env::clock::{sleep, timeout, Instant};
use crate::env::random::random_u64;
use crate::env::task::spawn;
use crate::store::datadir::known_peers::KnownPeers;
use crate::util::Mutex;
use common::fs::NodeId;
use common::log_debug;
use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// For all of the round trips that it takes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Between attempts to connect: at first, and at most, each time twice as long.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(2);
/// Without keep-alives: a pong can wait behind a whole batch.
const SILENCE_PINGED: Duration = Duration::from_secs(4);
const PING_EVERY: Duration = Duration::from_millis(500);
/// Without keep-alives a ping also follows each so many bytes, since the socket can
/// take many seconds' worth at once.
const PING_BYTES: u64 = 256 << 10;
/// An idle link pings this often, or the peer would close the connection (server.rs).
const IDLE_PING: Duration = Duration::from_secs(2);
/// Unanswered requests are looked through when there are so many.
const WAITING_MAX: usize = 1024;
/// Requests that wait for the connection to take them.
const QUEUE: usize = 4;

/// The way to one peer for one class of requests.
pub struct Link {
    requests: mpsc::Sender<Request>,
    state: watch::Receiver<State>,
}

struct Request {
    msg: PeerMsg,
    answer: Option<oneshot::Sender<PeerMsg>>,
}

struct State {
    /// Why there is no connection.
    down: Option<(io::ErrorKind, String)>,
    /// Moves whenever a request without an answer may have been lost.
    losses: u64,
}

fn lost() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl Link {
    /// Starts the task, which ends when nobody has the link any more.
    pub fn open(peers: Arc<Peers>, to: NodeId) -> Arc<Link> {
        let (requests, taken) = mpsc::channel(QUEUE);
        let (state_tx, state) = watch::channel(State {
            down: Some((io::ErrorKind::NotConnected, "not connected yet".into())),
            losses: 0,
        });
        spawn(keep(peers, to, taken, state_tx));
        Arc::new(Link { requests, state })
    }

    /// An error says why there is no connection.
    pub fn check(&self) -> io::Result<()> {
        match &self.state.borrow().down {
            None => Ok(()),
            Some((kind, why)) => Err(io::Error::new(*kind, why.clone())),
        }
    }

    /// Until there is a connection.
    pub async fn up(&self) {
        let mut state = self.state.clone();
        // The task goes on as long as this link is there.
        let _ = state.wait_for(|state| state.down.is_none()).await;
    }

    async fn queue(&self, request: Request) -> io::Result<()> {
        self.check()?;
        self.requests.send(request).await.map_err(|_| lost())
    }

    /// Sends a request behind all before.  The answer comes out of what is
    /// returned, or its end when the connection is lost.
    pub async fn request(&self, msg: PeerMsg) -> io::Result<oneshot::Receiver<PeerMsg>> {
        let (tx, rx) = oneshot::channel();
        let answer = Some(tx);
        self.queue(Request { msg, answer }).await?;
        Ok(rx)
    }

    pub async fn call(&self, msg: PeerMsg, limit: Duration) -> io::Result<PeerMsg> {
        let exchange = async { self.request(msg).await?.await.map_err(|_| lost()) };
        timeout(limit, exchange)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Sends what has no answer unless it is refused.
    pub async fn tell(&self, msg: PeerMsg) -> io::Result<()> {
        let answer = None;
        self.queue(Request { msg, answer }).await
    }

    pub fn losses(&self) -> u64 {
        self.state.borrow().losses
    }

    /// Until what was told since that count may be lost.
    pub async fn loses(&self, since: u64) {
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| state.losses != since).await;
    }
}

/// Half of it and more, so that nodes that have lost each other at the same
/// moment do not go on in step.
fn jitter(pause: Duration) -> Duration {
    let half = pause / 2;
    let part = random_u64().unwrap_or(0) % (half.as_micros() as u64 + 1);
    half + Duration::from_micros(part)
}

async fn keep(
    peers: Arc<Peers>,
    to: NodeId,
    mut requests: mpsc::Receiver<Request>,
    state: watch::Sender<State>,
) {
    let mut pause = RETRY_MIN;
    let mut told = String::new();
    loop {
        let began = Instant::now();
        let e = match peers.connect(to, CONNECT_TIMEOUT).await {
            Ok(mut conn) => {
                pause = RETRY_MIN;
                told.clear();
                state.send_modify(|state| state.down = None);
                let Err(e) = carry(
                    &mut conn,
                    &mut requests,
                    &state,
                    peers.me.store.known_peers(),
                )
                .await;
                conn.abort();
                e
            }
            Err(e) => e,
        };
        let why = e.to_string();
        if why != told {
            log_debug!("link to {to}: {why}");
            told = why;
        }
        state.send_modify(|state| {
            state.down = Some((e.kind(), e.to_string()));
            state.losses += 1;
        });
        // Whoever was in the queue hears that it was lost.
        while requests.try_recv().is_ok() {}
        if requests.is_closed() {
            return;
        }
        // An attempt that timed out was its own pause.
        sleep(jitter(pause).saturating_sub(began.elapsed())).await;
        pause = RETRY_MAX.min(2 * pause);
    }
}

/// The callers that wait for an answer.
type Waiting = HashMap<RequestId, oneshot::Sender<PeerMsg>>;

/// All that goes over one connection, until it is lost.
async fn carry(
    conn: &mut Conn,
    requests: &mut mpsc::Receiver<Request>,
    state: &watch::Sender<State>,
    met: &KnownPeers,
) -> io::Result<Infallible> {
    let (reader, writer, store) = (&mut conn.reader, &mut conn.writer, conn.store);
    let waiting = Mutex::<Waiting>::default();
    let sends_keep_alives = AtomicBool::new(false);
    let write = async {
        let mut id = RequestId::KEEP_ALIVE;
        let (mut pinged_at, mut pinged_after) = (Instant::now(), 0);
        loop {
            let next_ping = match sends_keep_alives.load(Ordering::Relaxed) {
                true => IDLE_PING,
                false if writer.written() - pinged_after >= PING_BYTES => Duration::ZERO,
                false => PING_EVERY,
            };
            let left = next_ping.checked_sub(pinged_at.elapsed());
            let request = match left {
                Some(left) => match timeout(left, requests.recv()).await {
                    Ok(request) => request.ok_or_else(lost)?,
                    Err(_) => continue,
                },
                None => {
                    (pinged_at, pinged_after) = (Instant::now(), writer.written());
                    let (msg, answer) = (PeerMsg::Ping, None);
                    Request { msg, answer }
                }
            };
            if met.is_retired(store) {
                return Err(lost());
            }
            if sends_keep_alives.load(Ordering::Relaxed) {
                // Any request keeps the connection open.
                pinged_at = Instant::now();
            }
            id = id.next();
            if let Some(answer) = request.answer {
                let mut waiting = waiting.lock();
                if waiting.len() >= WAITING_MAX {
                    // A peer need not answer what nobody waits for any more.
                    waiting.retain(|_, answer| !answer.is_closed());
                }
                waiting.insert(id, answer);
            }
            writer.write(id, request.msg).await?;
        }
    };
    let read = async {
        let mut silence = SILENCE_PINGED;
        loop {
            let (id, msg) = next_frame(reader, silence).await?;
            if id == RequestId::KEEP_ALIVE {
                sends_keep_alives.store(true, Ordering::Relaxed);
                silence = SILENCE;
                continue;
            }
            let answer = waiting.lock().remove(&id);
            match answer {
                Some(answer) => drop(answer.send(msg)),
                None if matches!(msg, PeerMsg::NotLeader) => {
                    state.send_modify(|state| state.losses += 1);
                }
                None => {}
            }
        }
    };
    tokio::select! {
        end = write => end,
        end = read => end,
    }
}

/// A frame may take any time, as long as its bytes keep arriving.
async fn next_frame(
    reader: &mut FrameReader,
    silence: Duration,
) -> io::Result<(RequestId, PeerMsg)> {
    loop {
        if let Some(frame) = reader.parse()? {
            return Ok(frame);
        }
        if !timeout(silence, reader.receive()).await?? {
            return Err(lost());
        }
    }
}
