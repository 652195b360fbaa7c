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

//! An outgoing connection to a peer, which reconnects by itself.
//!
//! A link stays connected even when it is idle, because a heartbeat is abandoned after 100 ms,
//! which may be less than a handshake takes.  A late reply to an abandoned request is dropped, and
//! the connection is kept.
//!
//! A connection on which no byte arrives for SILENCE is dead, and is replaced at once: TCP would
//! take minutes to notice, and backs off as long as an outage has lasted.  The peer sends
//! keep-alives however busy it is (server.rs), so a slow link is not mistaken for a dead one.
//!
//! There are two links to each member:
//!
//! ```text
//! control  votes, heartbeats, pings, ReadIndex requests, recalls
//! entries  messages with payloads: appends, proposals, resync data
//! ```

use super::Peers;
use super::frame::{Conn, FrameReader};
use super::outgoing::{Outgoing, Request, lost};
use super::refusal::Refusal;
use super::server::{IDLE_MAX, KEEP_ALIVE};
use super::wire::{PeerMsg, RequestId};
use crate::env::clock::{Instant, sleep, tick, timeout};
use crate::env::random::random_u64;
use crate::env::task::spawn;
use common::fs::NodeId;
use common::log_debug;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Time limit for the TCP, TLS and hello exchanges together.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between connection attempts doubles from RETRY_MIN to RETRY_MAX.
const RETRY_MIN: Duration = Duration::from_millis(50);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(2);
/// An idle link pings this often, or the peer would close the connection (server.rs).
const IDLE_PING: Duration = Duration::from_secs(2);
/// The most requests that can be queued for the connection.
const QUEUE: usize = 4;

// A late keep-alive does not end a working connection.
const _: () = assert!(2 * KEEP_ALIVE.as_millis() < SILENCE.as_millis());
// A late ping does not make the peer close an idle connection.
const _: () = assert!(2 * IDLE_PING.as_millis() < IDLE_MAX.as_millis());

/// Sends requests to one peer over one connection, in order, and matches the replies to them.
pub struct Link {
    requests: mpsc::Sender<Request>,
    outgoing: Arc<Outgoing>,
    state: watch::Receiver<State>,
}

struct State {
    /// The reason why there is no connection; None while there is one.
    down: Option<io::Error>,
    /// Incremented whenever a one-way message may have been lost or refused.
    losses: u64,
}

impl Link {
    /// Starts the task that maintains the connection.  It ends when the link is dropped.
    pub fn open(peers: Arc<Peers>, to: NodeId) -> Arc<Link> {
        let (requests, taken) = mpsc::channel(QUEUE);
        let cause = io::Error::new(io::ErrorKind::NotConnected, "not connected yet");
        let down = Some(cause);
        let (state_tx, state) = watch::channel(State { down, losses: 0 });
        let outgoing = Arc::<Outgoing>::default();
        spawn(maintain(peers, to, taken, outgoing.clone(), state_tx));
        Arc::new(Link {
            requests,
            outgoing,
            state,
        })
    }

    /// Succeeds if the link is connected; otherwise the error gives the reason.
    pub fn check(&self) -> io::Result<()> {
        match &self.state.borrow().down {
            None => Ok(()),
            Some(e) => Err(io::Error::new(e.kind(), e.to_string())),
        }
    }

    /// The reason why the link is down, if its last handshake has failed.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        Refusal::of(self.state.borrow().down.as_ref()?).cloned()
    }

    pub async fn wait_up(&self) {
        let mut state = self.state.clone();
        // This cannot fail: the task runs for as long as the link exists.
        let _ = state.wait_for(|state| state.down.is_none()).await;
    }

    /// Writes `request` at once if possible, and otherwise queues it for the link's task.  Fails if
    /// the link is down.
    async fn queue(&self, mut request: Request) -> io::Result<()> {
        self.check()?;
        if !self.outgoing.try_write(&mut request) {
            request.queued = Some(self.outgoing.queued.clone());
            self.requests.send(request).await.map_err(|_| lost())?;
        }
        Ok(())
    }

    /// Queues a request.  The receiver yields the reply, or fails if the connection is lost first.
    pub async fn request(&self, msg: PeerMsg) -> io::Result<oneshot::Receiver<PeerMsg>> {
        let (tx, rx) = oneshot::channel();
        self.queue(Request::new(msg, Some(tx))).await?;
        Ok(rx)
    }

    /// Sends a request and waits at most `limit` for its reply.
    pub async fn call(&self, msg: PeerMsg, limit: Duration) -> io::Result<PeerMsg> {
        let exchange = async { self.request(msg).await?.await.map_err(|_| lost()) };
        timeout(limit, exchange).await?
    }

    /// Queues a one-way message, to which the peer replies only to refuse it.
    pub async fn send(&self, msg: PeerMsg) -> io::Result<()> {
        self.queue(Request::new(msg, None)).await
    }

    /// A counter that changes whenever a one-way message may have been lost or refused.
    pub fn losses(&self) -> u64 {
        self.state.borrow().losses
    }

    /// Waits until a one-way message may have been lost or refused since `losses` was `since`.
    pub async fn wait_loss(&self, since: u64) {
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| state.losses != since).await;
    }
}

/// A random time from half of `pause` to all of it, so that nodes do not reconnect in step.
fn jitter(pause: Duration) -> Duration {
    let half = pause / 2;
    let part = random_u64().unwrap_or(0) % (half.as_micros() as u64 + 1);
    half + Duration::from_micros(part)
}

/// The task of a link: connects, exchanges messages until that fails, and retries with backoff.
/// Each failure counts in `losses`, which tells the senders of one-way messages to resend.
async fn maintain(
    peers: Arc<Peers>,
    to: NodeId,
    mut requests: mpsc::Receiver<Request>,
    outgoing: Arc<Outgoing>,
    state: watch::Sender<State>,
) {
    let mut pause = RETRY_MIN;
    let mut logged = String::new();
    loop {
        let started = Instant::now();
        let own_key = peers.me.key();
        let e = match peers.connect(to, CONNECT_TIMEOUT).await {
            Ok(Conn {
                mut reader,
                writer,
                peer,
                store,
                key,
                ..
            }) => {
                pause = RETRY_MIN;
                logged.clear();
                let own = peers.me.store.clone();
                // After dfsctl rekey, only a new handshake tells the peer of the new key.
                let is_trusted = move || {
                    let known = own.known_peers();
                    !known.is_revoked(peer, store, key) && !known.replaced.contains(own_key)
                };
                outgoing.open(writer, is_trusted).await;
                state.send_modify(|state| state.down = None);
                let Err(e) = exchange(&mut reader, &mut requests, &outgoing, &state).await;
                if let Some(writer) = outgoing.close().await {
                    reader.abort(writer);
                }
                e
            }
            Err(e) => e,
        };
        let cause = e.to_string();
        if cause != logged {
            log_debug!("link to {to}: {cause}");
            logged = cause;
        }
        state.send_modify(|state| {
            state.down = Some(e);
            state.losses += 1;
        });
        // Dropping the queued requests fails their callers.
        while requests.try_recv().is_ok() {}
        if requests.is_closed() {
            return;
        }
        // The time that the attempt took counts as part of the pause.
        sleep(jitter(pause).saturating_sub(started.elapsed())).await;
        pause = RETRY_MAX.min(2 * pause);
    }
}

/// Writes requests and delivers replies until the connection fails or falls silent, or the peer is
/// no longer trusted.  NotLeader refuses a one-way message, and counts as a loss.
async fn exchange(
    reader: &mut FrameReader,
    requests: &mut mpsc::Receiver<Request>,
    outgoing: &Outgoing,
    state: &watch::Sender<State>,
) -> io::Result<Infallible> {
    let read = async {
        loop {
            let (id, msg) = reader.read_within(SILENCE, || {}).await?.ok_or_else(lost)?;
            if id == RequestId::KEEP_ALIVE {
                continue;
            }
            match outgoing.take_answer(id) {
                Some(answer) => drop(answer.send(msg)),
                None if matches!(msg, PeerMsg::NotLeader) => {
                    state.send_modify(|state| state.losses += 1);
                }
                None => {}
            }
        }
    };
    tokio::select! {
        end = write_requests(requests, outgoing) => end,
        end = read => end,
    }
}

/// Writes what the callers could not write themselves, and pings the peer when the link is idle.
async fn write_requests(
    requests: &mut mpsc::Receiver<Request>,
    outgoing: &Outgoing,
) -> io::Result<Infallible> {
    let mut due = pin!(tick(IDLE_PING / 2));
    let mut last = None;
    loop {
        tokio::select! {
            request = requests.recv() => outgoing.write(request.ok_or_else(lost)?).await?,
            () = outgoing.unflushed.notified() => outgoing.flush().await?,
            () = &mut due => {
                due.set(tick(IDLE_PING / 2));
                if std::mem::replace(&mut last, outgoing.last().await) == last {
                    outgoing.write(Request::new(PeerMsg::Ping, None)).await?;
                }
            }
        }
    }
}
