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

//! The task that sends the pending operations to the leader.

use super::window::{Stall, Window};
use super::{DELAY, Proposer};
use crate::env::clock::{Instant, sleep, sleep_until, tick, timeout};
use crate::fs::op::Op;
use crate::fs::payload::Payload;
use crate::peer::link::Link;
use crate::peer::wire::{PeerMsg, Proposal};
use crate::raft::submit::{may_write, submit};
use crate::raft::{early_commit, round};
use crate::util::MutexGuard;
use common::fs::{FsError, NodeId};
use common::log_debug;
use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::unconstrained;

/// How often the sending task checks deadlines when it is idle.
const TICK: Duration = Duration::from_millis(200);
/// The pause before a failed send to the leader is retried.
const RETRY: Duration = Duration::from_millis(20);

/// Where proposals are sent: the leader and its term.
enum Route {
    None,
    Local {
        term: u64,
    },
    Remote {
        term: u64,
        to: NodeId,
        link: Arc<Link>,
        /// `Link::losses` before anything was sent on this route.
        losses: u64,
    },
}

impl Route {
    /// Whether a proposal sent to a remote leader may have been lost: since this route was chosen,
    /// the connection has broken or the node has replied NotLeader.
    fn has_losses(&self) -> bool {
        matches!(self, Route::Remote { link, losses, .. } if link.losses() != *losses)
    }
}

impl Proposer {
    /// Makes `run` notice a new leader or term before its next tick.
    pub fn note_new_leader(&self) {
        self.wake.notify_one();
    }

    /// The task that sends pending operations to the leader.  It expires them, resends them after
    /// a change of leader or a loss, and probes when results stop coming.
    pub async fn run(self: Arc<Self>) {
        let metrics = self.raft.server_metrics();
        let mut route = Route::None;
        let mut stall = Stall::new(1, Instant::now());
        let mut session_asked = None;
        loop {
            self.expire();
            let (leader, term) = {
                let m = metrics.borrow_watched();
                (m.current_leader, m.vote.leader_id.term)
            };
            // Any operation may need this version, so none gets a route before it is applied
            // (cluster/version.rs).  Without a route, `send_now` submits nothing either.
            let leader = leader.filter(|_| self.leases.peers.me.may_propose());
            stall.probe_if_due(&mut self.window.lock(), Instant::now());
            route = self.update_route(route, leader, term);
            match self.send(&mut route, &mut session_asked).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(e) => {
                    log_debug!("proposal to the leader: {e}");
                    self.window.lock().rewind();
                    sleep(RETRY).await;
                    if let Route::Remote { link, .. } = &route {
                        let _ = timeout(TICK, link.wait_up()).await;
                    }
                    route = Route::None;
                    continue;
                }
            }
            tokio::select! {
                _ = self.wake.notified() => {}
                () = wait_loss(&route) => {
                    route = Route::None;
                    sleep(RETRY).await;
                }
                () = self.pause() => {}
            }
        }
    }

    /// Sleeps until the present batching delay ends or, if there is none, until the next tick.
    async fn pause(&self) {
        let delay = self.window.lock().delay_until;
        match delay {
            Some(until) => sleep_until(until).await,
            None => tick(TICK).await,
        }
    }

    /// Fails the pending operations that are past their deadline.  Each becomes a Nop that keeps
    /// its sequence number, so that a resend cannot execute it after its caller got the error.
    fn expire(&self) {
        let now = Instant::now();
        let mut expired = Vec::new();
        for p in self.window.lock().pending.iter_mut() {
            if p.done.is_some() && p.deadline <= now {
                let is_acknowledged = p.speculative.is_some();
                debug_assert!(!is_acknowledged, "acknowledged operations never expire");
                expired.extend(p.abandon());
            }
        }
        for done in expired {
            done(0, Err(FsError::TimedOut));
        }
    }

    /// Returns the route to `leader`.  If the leader or the term has changed, or the old route may
    /// have lost a proposal, all pending operations are resent; apply ignores the duplicates.
    fn update_route(&self, route: Route, leader: Option<NodeId>, new_term: u64) -> Route {
        let me = self.leases.peers.me.node;
        match (leader, route) {
            (None, _) => {
                self.window.lock().rewind();
                Route::None
            }
            (Some(to), route @ Route::Local { term }) if to == me && term == new_term => route,
            (Some(leader), route @ Route::Remote { term, to, .. })
                if to == leader && term == new_term && !route.has_losses() =>
            {
                route
            }
            (Some(to), _) => {
                self.window.lock().rewind();
                if to == me {
                    self.window.lock().local = true;
                    return Route::Local { term: new_term };
                }
                match self.leases.peers.entries(to) {
                    Ok(link) => {
                        let losses = link.losses();
                        self.window.lock().link = Some(link.clone());
                        Route::Remote {
                            term: new_term,
                            to,
                            losses,
                            link,
                        }
                    }
                    Err(e) => {
                        log_debug!("leader {to}: {e}");
                        Route::None
                    }
                }
            }
        }
    }

    /// Sends the next batch to the leader or, once a second until the session is open, the request
    /// to open it (last sent at `session_asked`).  True if the caller should call again at once.
    async fn send(
        &self,
        route: &mut Route,
        session_asked: &mut Option<Instant>,
    ) -> io::Result<bool> {
        if matches!(route, Route::None) {
            // `pause` would return at once for as long as there is no leader.
            self.window.lock().delay_until = None;
            return Ok(false);
        }
        if matches!(route, Route::Local { .. }) && self.must_hold(&self.window.lock()) {
            round::wait(&self.raft, &self.leases.peers).await;
        }
        let (mut batch, mut last, rewinds) = {
            let mut window = self.window.lock();
            if window.sending {
                // `send_now` wakes this task for what it leaves unsent.
                window.delay_until = None;
                return Ok(false);
            }
            if window.is_delayed() {
                return Ok(false);
            }
            window.delay_until = None;
            let (batch, last) = window.batch();
            if batch.is_empty() && window.session.is_some() {
                return Ok(false);
            }
            window.sending = true;
            (batch, last, window.rewinds)
        };
        let _sending = Sending(self);
        if self.session().is_none() {
            if session_asked.is_some_and(|at: Instant| at.elapsed() < 5 * TICK) {
                return Ok(false);
            }
            *session_asked = Some(Instant::now());
            batch = vec![self.open_session()];
            last = None;
        }
        if batch.is_empty() {
            return Ok(false);
        }
        match route {
            Route::None => return Ok(false),
            Route::Local { .. } => {
                // Retry only this batch: earlier ones stay in the log while the term lasts.
                if !may_write(&self.raft) || !self.submit_locally(batch).await {
                    sleep(RETRY).await;
                    return Ok(true);
                }
            }
            Route::Remote { link, .. } => {
                match timeout(TICK, self.send_remote(link, batch)).await {
                    Ok(queued) => queued?,
                    // The link is busy and has not taken the batch.
                    Err(_) => return Ok(true),
                }
            }
        }
        if let Some(seq) = last {
            let mut window = self.window.lock();
            if window.rewinds == rewinds {
                window.sent = window.sent.max(seq);
            }
        }
        Ok(last.is_some())
    }

    /// Ends the batching delay.  Tries to send the unsent operations on this thread, which saves a
    /// wake-up, and otherwise leaves them to the task.  If the route is outdated, the task resends.
    ///
    /// This reads metadata, so never propose while holding a metadata view.
    pub(super) fn send_now(&self, mut window: MutexGuard<'_, Window>) {
        window.delay_until = None;
        // Behind other operations, the wait for the task makes the batch larger.
        let link = window.link.clone().filter(|_| window.sent < window.first);
        let may_send =
            (window.local && !self.must_hold(&window) || link.is_some()) && !window.sending;
        let Some((batch, Some(last))) = may_send.then(|| window.batch()) else {
            drop(window);
            return self.wake.notify_one();
        };
        let rewinds = window.rewinds;
        window.sending = true;
        drop(window);
        let send = async {
            match link {
                Some(link) => self.send_remote(&link, batch).await.is_ok(),
                None => self.submit_locally(batch).await,
            }
        };
        // If tokio's task budget interrupted this, the task would send the batch again.
        let is_sent = unconstrained(send).now_or_never() == Some(true);
        let mut window = self.window.lock();
        window.sending = false;
        if is_sent && window.rewinds == rewinds {
            window.sent = window.sent.max(last);
        }
        if window.sent < window.last() {
            drop(window);
            self.wake.notify_one();
        }
    }

    /// On the leader: whether the unsent operations are few and small, and should wait for the
    /// replication in flight, so that they share the next commit with later ones (round.rs).
    fn must_hold(&self, window: &Window) -> bool {
        let (ops, bytes) = window.unsent(DELAY.ops);
        (1..DELAY.ops).contains(&ops) && self.leases.rounds.must_hold(&self.leases.peers, bytes)
    }

    /// Queues `batch` on the link to the leader, and asks for an early commit if that is
    /// worthwhile.
    async fn send_remote(&self, link: &Link, batch: Vec<Proposal>) -> io::Result<()> {
        link.send(PeerMsg::Propose(batch)).await?;
        early_commit::note_proposal(&self.raft, &self.leases);
        Ok(())
    }

    /// Appends `batch` to this node's own log; false if this node is not the leader.
    async fn submit_locally(&self, batch: Vec<Proposal>) -> bool {
        submit(&self.raft, &self.leases, self.leases.peers.me.node, batch).await
    }

    /// Builds the proposal that opens this node's session.
    fn open_session(&self) -> Proposal {
        Proposal {
            origin: None,
            op: Op::StartSession {
                node: self.leases.peers.me.node,
                nonce: self.nonce,
                lease: self.lease,
            },
            payload: Payload::none(),
        }
    }
}

/// Waits until a remote leader replies NotLeader, or the connection to it is lost.
async fn wait_loss(route: &Route) {
    match route {
        Route::Remote { link, losses, .. } => link.wait_loss(*losses).await,
        _ => std::future::pending().await,
    }
}

/// Clears `Window::sending` when it is dropped.
struct Sending<'a>(&'a Proposer);

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.0.window.lock().sending = false;
    }
}
