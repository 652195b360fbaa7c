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

//! The stream of proposals of this node's session.  raftd only.
//!
//! Whoever wants the tree changed queues an operation here.  It gets the next
//! seq, and one task sends the queue, in order, to whoever leads.  The result
//! comes from this node's own apply, never from the leader: an error on the
//! way to the leader says nothing about what the log has.
//!
//! ```text
//!   propose() --> pending --(one task, in order)--> leader's log
//!                    ^                                   |
//!                    +---- applied() <--- own apply <----+
//! ```
//!
//! An issued seq is never dropped.  When the leader changes, a connection
//! breaks or a gap is found, everything pending goes again with the seqs it
//! has; the state machine carries out the first of each.  What outlives its
//! deadline is sent again, if at all, as a Nop of the same seq, so that it
//! does not happen long after its caller was told otherwise.
//!
//! Time alone causes no resend, since a slow link looks the same as a loss.  When
//! results stop coming, a Nop is queued as a probe: if the leader has dropped
//! anything before it, its verdict is a gap.
//!
//! What was answered ahead (ahead.rs) has no deadline.  What was refused because another
//! node holds what it needs waits here, and so does all that is behind it.

mod speculative;
mod window;

use super::config::Raft;
use super::leader_lease::Leases;
use super::submit::{may_write, submit};
use crate::env::clock::{sleep, sleep_until, tick, timeout, timeout_at, Instant};
use crate::fs::op::{Op, Origin};
use crate::fs::payload::Payload;
use crate::fs::Outcome;
use crate::peer::link::Link;
use crate::peer::wire::{PeerMsg, Proposal};
use crate::store::state_machine::Applied;
use crate::util::Mutex;
use bytes::Bytes;
use common::fs::{FsError, NodeId, SessionId};
use common::{fatalx, log_debug, log_info};
use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch, Notify, Semaphore};
use tokio::task::unconstrained;
use window::{concat, Pending, Stall, Window};
pub use window::{Attachment, Done, Room};

/// Payload bytes of a node between the request and its apply.  Whatever else
/// is proposed waits behind them in the log, so this is what a stream of writes
/// costs everybody else: as little as keeps disks and links busy.
const WINDOW_BYTES: usize = 8 << 20;
/// Those of small payloads, which do not wait for room beside large ones.
const SMALL_BYTES: usize = 2 << 20;
const SMALL: usize = 16 << 10;
/// Operations of a node between the request and their apply.
const WINDOW_OPS: usize = 4096;
/// What nobody waits for waits for company so long, and for so much: one
/// flush on every node then serves a write and the attributes set after it.
const LAZY: Lazy = Lazy {
    time: Duration::from_millis(2),
    ops: 32,
    bytes: 64 << 10,
};
/// The same of what was answered ahead.
const LAZY_AHEAD: Lazy = Lazy {
    time: Duration::from_millis(20),
    ops: 256,
    bytes: 256 << 10,
};
/// How often deadlines are looked at, and the session is asked for.
const TICK: Duration = Duration::from_millis(200);
/// Before a leader that was lost is tried again.
const RETRY: Duration = Duration::from_millis(20);

/// By when an operation is given up, for whom it is, and whether that one
/// waits for it.
#[derive(Clone, Copy)]
pub struct How {
    pub deadline: Instant,
    pub from: Option<Attachment>,
    pub awaited: bool,
}

struct Lazy {
    time: Duration,
    ops: usize,
    bytes: usize,
}

/// The way to the leader: in which term, and who.
enum Route {
    None,
    Local {
        term: u64,
    },
    Remote {
        term: u64,
        to: NodeId,
        link: Arc<Link>,
        /// Of the link, before anything was sent.
        losses: u64,
    },
}

impl Route {
    /// Whether anything sent on it may have been lost.
    fn has_losses(&self) -> bool {
        matches!(self, Route::Remote { link, losses, .. } if link.losses() != *losses)
    }
}

pub struct Proposer {
    raft: Raft,
    leases: Arc<Leases>,
    nonce: u64,
    lease: Duration,
    window: Mutex<Window>,
    wake: Notify,
    ops: Arc<Semaphore>,
    /// In units of 1 KiB.
    bytes: Arc<Semaphore>,
    small_bytes: Arc<Semaphore>,
    /// Up to which seq all are resolved, and by which entry.
    resolved: watch::Sender<(u64, u64)>,
    /// Operations are answered ahead, of which this is the number of the last.
    order: Mutex<u64>,
    ahead: AtomicBool,
}

/// Kibibytes, rounded up, as the semaphore counts.
fn kib(bytes: usize) -> u32 {
    bytes.div_ceil(1024) as u32
}

impl Proposer {
    /// `nonce` tells this run of raftd from all others of the node.
    pub fn new(raft: Raft, leases: Arc<Leases>, nonce: u64, lease: Duration) -> Arc<Proposer> {
        Arc::new(Proposer {
            raft,
            leases,
            nonce,
            lease,
            window: Mutex::new(Window::new()),
            wake: Notify::new(),
            ops: Arc::new(Semaphore::new(WINDOW_OPS)),
            bytes: Arc::new(Semaphore::new(WINDOW_BYTES >> 10)),
            small_bytes: Arc::new(Semaphore::new(SMALL_BYTES >> 10)),
            resolved: watch::Sender::new((0, 0)),
            order: Mutex::new(0),
            ahead: AtomicBool::new(false),
        })
    }

    pub fn session(&self) -> Option<SessionId> {
        self.window.lock().session
    }

    fn bytes(&self, payload: usize) -> Arc<Semaphore> {
        match payload <= SMALL {
            true => self.small_bytes.clone(),
            false => self.bytes.clone(),
        }
    }

    /// Waits for room in the window; back-pressure is this wait.
    pub async fn room(&self, bytes: usize) -> Room {
        let ops = self.ops.clone().acquire_owned().await;
        let bytes = match bytes {
            0 => None,
            n => self.bytes(n).acquire_many_owned(kib(n)).await.ok(),
        };
        match ops {
            Ok(ops) => Room {
                _ops: ops,
                _bytes: bytes,
            },
            Err(e) => fatalx!("proposal window: {e}"),
        }
    }

    /// The same, if there is room at once.
    pub fn try_room(&self, bytes: usize) -> Option<Room> {
        let ops = self.ops.clone().try_acquire_owned().ok()?;
        let bytes = match bytes {
            0 => None,
            n => Some(self.bytes(n).try_acquire_many_owned(kib(n)).ok()?),
        };
        Some(Room {
            _ops: ops,
            _bytes: bytes,
        })
    }

    /// Queues an operation behind all queued before.
    pub fn propose(&self, op: Op, bytes: Bytes, how: How, room: Room, done: Done) {
        self.propose_checked(op, bytes, how, room, done, |_| Ok(()));
    }

    /// Like `propose`, but `check` can refuse a mutation under the order lock.
    pub fn propose_checked(
        &self,
        op: Op,
        bytes: Bytes,
        how: How,
        room: Room,
        done: Done,
        check: impl FnOnce(&Op) -> Result<(), FsError>,
    ) {
        let payload = match bytes.is_empty() {
            true => Payload::none(),
            false => Payload::new(bytes),
        };
        // The speculative state does not include this operation.
        let _order = op.is_mutation().then(|| self.stop_ahead());
        match check(&op) {
            Ok(()) => self.queue(op, payload, how, room, done, None),
            Err(e) => done(0, Err(e)),
        }
    }

    fn queue(
        &self,
        op: Op,
        payload: Payload,
        how: How,
        room: Room,
        done: Done,
        foreseen: Option<u64>,
    ) {
        let mut window = self.window.lock();
        window.pending.push_back(Pending {
            op,
            payload,
            deadline: how.deadline,
            done: Some(done),
            room: Some(room),
            from: how.from,
            foreseen,
        });
        let lazy = match foreseen {
            Some(_) => LAZY_AHEAD,
            None => LAZY,
        };
        let (ops, bytes) = window.unsent(lazy.ops);
        if !how.awaited && ops < lazy.ops && bytes < lazy.bytes {
            let until = Instant::now() + lazy.time;
            if window.lazy.is_none_or(|other| other > until) {
                window.lazy = Some(until);
                // It looks after the delay.
                self.wake.notify_one();
            }
            return;
        }
        self.send_now(&mut window);
    }

    /// Waits until all that is queued now is applied here, and answers by which entry.
    pub async fn flushed(&self, deadline: Instant) -> Result<u64, FsError> {
        let last = self.window.lock().last();
        self.hurry();
        let mut resolved = self.resolved.subscribe();
        let wait = resolved.wait_for(|(seq, _)| *seq >= last);
        let waited = timeout_at(deadline, wait).await;
        match waited.map(|resolved| resolved.map(|resolved| resolved.1)) {
            Ok(Ok(index)) => Ok(index),
            Ok(Err(_)) => Err(FsError::Io),
            Err(_) => Err(FsError::TimedOut),
        }
    }

    /// So many bytes that this node has proposed from that operation on, as long as that
    /// is not resolved.
    pub fn kept(&self, origin: Origin, len: u32) -> Option<Payload> {
        let window = self.window.lock();
        let own = window.session == Some(origin.session);
        let at = origin.seq.checked_sub(window.first).filter(|_| own)?;
        let (mut payloads, mut found) = (Vec::new(), 0);
        for pending in window.pending.iter().skip(usize::try_from(at).ok()?) {
            if found >= len {
                break;
            }
            found += pending.payload.len;
            payloads.push(pending.payload.clone());
        }
        drop(window);
        (found >= len).then(|| concat(payloads.iter()))
    }

    pub fn queued(&self) -> usize {
        self.window.lock().pending.len()
    }

    /// Waits until no more than so many are queued.
    pub async fn has_room(&self, most: usize) {
        let mut resolved = self.resolved.subscribe();
        while self.queued() > most && resolved.changed().await.is_ok() {}
    }

    /// Those have let go for whom an operation was refused.
    pub fn go_on(&self) {
        self.window.lock().held = false;
        self.wake.notify_one();
    }

    /// Proposes what nobody else has asked for, and waits until this node has
    /// applied it.
    pub async fn carry_out(&self, op: Op, limit: Duration) -> Outcome {
        let room = self.room(0).await;
        let how = How {
            deadline: Instant::now() + limit,
            from: None,
            awaited: true,
        };
        let (tx, rx) = oneshot::channel();
        let done = Box::new(move |_, outcome| {
            let _ = tx.send(outcome);
        });
        self.propose(op, Bytes::new(), how, room, done);
        rx.await.unwrap_or(Err(FsError::Io))
    }

    /// Somebody waits for what was queued.
    pub fn hurry(&self) {
        let mut window = self.window.lock();
        if window.lazy.is_some() {
            self.send_now(&mut window);
        }
    }

    /// On the leader what is not sent goes to openraft without a switch to the
    /// task, unless that is in the middle of a batch.  The lock keeps the
    /// order; if this node leads no longer, the task will see that, and rewind.
    /// The metadata is read under that lock: who has a view of it must not propose.
    fn send_now(&self, window: &mut Window) {
        window.lazy = None;
        let (batch, last) = match window.local && !window.sending {
            true => window.batch(),
            false => (Vec::new(), None),
        };
        // tokio's task budget must not stop it halfway: the task would log all again.
        let taken = unconstrained(submit(&self.raft, &self.leases, batch));
        match last {
            Some(seq) if taken.now_or_never() == Some(true) => {
                window.sent = seq;
                if seq < window.last() {
                    self.wake.notify_one();
                }
            }
            _ => self.wake.notify_one(),
        }
    }

    /// The fused of this node that asked for the entry and waits for it.
    pub fn source(&self, applied: &Applied) -> Option<Attachment> {
        let origin = applied.origin?;
        let window = self.window.lock();
        // Some of a run may have been carried out before.
        let seqs = origin.seq..origin.seq + applied.verdicts.len() as u64;
        if window.session != Some(origin.session) || !seqs.contains(&window.first) {
            return None;
        }
        let pending = window.pending.front()?;
        pending.done.as_ref().and(pending.from)
    }

    /// What the state machine did with an entry; called in log order.
    pub fn applied(&self, applied: &Applied) {
        if applied.opened == Some((self.leases.peers.me.node, self.nonce)) {
            self.opened(SessionId(applied.index));
        }
        let Some(origin) = applied.origin else {
            return;
        };
        let (resolved, last) = {
            let mut window = self.window.lock();
            if window.session != Some(origin.session) {
                return;
            }
            window.clock = (applied.time, Instant::now());
            let verdicts = (origin.seq..).zip(&applied.verdicts);
            let resolved = verdicts.filter_map(|(seq, verdict)| window.take(seq, verdict));
            (resolved.collect::<Vec<_>>(), window.first - 1)
        };
        if resolved.is_empty() {
            return self.wake.notify_one();
        }
        if let Some(number) = resolved.iter().filter_map(|(p, _)| p.foreseen).max() {
            self.leases.peers.me.store.meta().drop_speculative(number);
        }
        for (mut pending, outcome) in resolved {
            if let Some(done) = pending.done.take() {
                done(applied.index, outcome);
            }
        }
        self.resolved.send_replace((last, applied.index));
    }

    fn opened(&self, session: SessionId) {
        let mut window = self.window.lock();
        if window.session.is_none() {
            window.session = Some(session);
            log_info!("session {session} opened");
            drop(window);
            self.wake.notify_one();
        }
    }

    /// The task that sends; runs for ever.
    pub async fn run(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        let mut route = Route::None;
        let mut stall = Stall::new(0, Instant::now());
        let mut asked = None;
        loop {
            self.expire();
            let (leader, term) = {
                let m = metrics.borrow_watched();
                (m.current_leader, m.vote.leader_id.term)
            };
            stall.probe_if_due(&mut self.window.lock(), Instant::now());
            route = self.follow(route, leader, term);
            match self.send(&mut route, &mut asked).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(e) => {
                    log_debug!("to the leader: {e}");
                    self.window.lock().rewind();
                    sleep(RETRY).await;
                    if let Route::Remote { link, .. } = &route {
                        let _ = timeout(TICK, link.up()).await;
                    }
                    route = Route::None;
                    continue;
                }
            }
            tokio::select! {
                _ = self.wake.notified() => {}
                changed = metrics.changed() => if changed.is_err() {
                    // openraft has stopped, and so does raftd.
                    return;
                },
                () = loses(&route) => {
                    route = Route::None;
                    sleep(RETRY).await;
                }
                () = self.pause() => {}
            }
        }
    }

    /// Until the task must look again.
    async fn pause(&self) {
        let lazy = self.window.lock().lazy;
        match lazy {
            Some(until) => sleep_until(until).await,
            None => tick(TICK).await,
        }
    }

    /// Gives up what has outlived its deadline; its seq stays.
    fn expire(&self) {
        let now = Instant::now();
        let mut expired = Vec::new();
        for p in self.window.lock().pending.iter_mut() {
            if p.done.is_some() && p.deadline <= now {
                p.op = Op::Nop;
                p.payload = Payload::none();
                p.room = None;
                expired.extend(p.done.take());
            }
        }
        for done in expired {
            done(0, Err(FsError::TimedOut));
        }
    }

    /// Keeps to the leader of the term, or goes over to a new one, who is
    /// then sent everything.
    fn follow(&self, route: Route, leader: Option<NodeId>, now: u64) -> Route {
        let me = self.leases.peers.me.node;
        match (leader, route) {
            (None, _) => {
                self.window.lock().rewind();
                Route::None
            }
            (Some(to), Route::Local { term }) if to == me && term == now => Route::Local { term },
            (Some(leader), route @ Route::Remote { term, to, .. })
                if to == leader && term == now && !route.has_losses() =>
            {
                route
            }
            (Some(to), _) => {
                self.window.lock().rewind();
                if to == me {
                    self.window.lock().local = true;
                    return Route::Local { term: now };
                }
                match self.leases.peers.entries(to) {
                    Ok(link) => Route::Remote {
                        term: now,
                        to,
                        losses: link.losses(),
                        link,
                    },
                    Err(e) => {
                        log_debug!("leader {to}: {e}");
                        Route::None
                    }
                }
            }
        }
    }

    /// Sends one batch; true if there may be more.
    async fn send(&self, route: &mut Route, asked: &mut Option<Instant>) -> io::Result<bool> {
        if matches!(route, Route::None) {
            return Ok(false);
        }
        let (mut batch, mut last, rewinds) = {
            let mut window = self.window.lock();
            if window.is_lazy() {
                return Ok(false);
            }
            window.lazy = None;
            let (batch, last) = window.batch();
            window.sending = !batch.is_empty();
            (batch, last, window.rewinds)
        };
        let _sending = Sending(self);
        if self.session().is_none() {
            if asked.is_some_and(|at: Instant| at.elapsed() < 5 * TICK) {
                return Ok(false);
            }
            *asked = Some(Instant::now());
            batch = vec![self.open_session()];
            last = None;
        }
        if batch.is_empty() {
            return Ok(false);
        }
        match route {
            Route::None => return Ok(false),
            Route::Local { .. } => {
                // No rewind: earlier batches stay in the log while the term lasts.
                if !may_write(&self.raft) || !submit(&self.raft, &self.leases, batch).await {
                    sleep(RETRY).await;
                    return Ok(true);
                }
            }
            Route::Remote { link, .. } => {
                match timeout(TICK, link.tell(PeerMsg::Propose(batch))).await {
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

/// Waits until the leader says that it is not, or the connection ends.
async fn loses(route: &Route) {
    match route {
        Route::Remote { link, losses, .. } => link.loses(*losses).await,
        _ => std::future::pending().await,
    }
}

/// While it lives, the task has a batch in its hands.
struct Sending<'a>(&'a Proposer);

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.0.window.lock().sending = false;
    }
}
