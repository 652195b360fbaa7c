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

//! Sends the proposals of this node's session to the leader, exactly once and in order.
//!
//! Each queued operation gets the next sequence number (seq), and one task sends the queue to the
//! current leader.  The result always comes from this node's own apply, never from the leader: a
//! failure to send says nothing about what the log contains.
//!
//! ```text
//!   propose() --> pending --(one task, in order)--> leader's log
//!                    ^                                   |
//!                    +---- applied() <--- own apply <----+
//! ```
//!
//! An issued seq is never dropped.  When the leader changes, a connection breaks or a gap is found,
//! all pending operations are resent with their seqs, and the state machine executes only the first
//! copy of each.  An operation past its deadline becomes a Nop with the same seq, so that a resend
//! cannot execute it long after its caller got an error.
//!
//! Time alone causes no resend, since a slow link looks the same as a loss.  When results stop
//! coming, a Nop is queued as a probe: if the leader has dropped anything before it, its verdict is
//! a gap.
//!
//! Speculative operations (proposer/ahead.rs) have no deadline.  An operation that the state
//! machine has refused because of another node's delegation waits here until that delegation ends,
//! and so do all operations behind it.

mod ahead;
mod bulk;
pub mod journal;
mod resume;
mod send;
mod timer;
mod window;

use super::config::Raft;
use super::leader_lease::Leases;
use super::pacing::{Pacer, Write};
use crate::env::clock::{Instant, timeout_at};
use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Op, Origin};
use crate::fs::payload::Payload;
use crate::fs::service::ServiceNo;
use crate::fs::{Change, Outcome};
use crate::metrics::COMMIT;
use crate::store::state_machine::Applied;
use crate::util::{Mutex, MutexGuard};
use bytes::Bytes;
use common::fs::{FsError, SessionId};
use common::{fatalx, log_info};
use journal::{Journal, RequestKey};
use std::cell::LazyCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
pub use timer::BatchTimer;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
pub use window::{ClientId, Done, Permit, Speculative};
use window::{Pending, Window, concat};

/// Limit on the pending payloads of at most SMALL bytes.  Larger ones have their own (bulk.rs).
const SMALL_BYTES: usize = 2 << 20;
const SMALL: usize = 16 << 10;
/// Limit on this node's operations between request and apply.
const WINDOW_OPS: usize = 4096;
/// Operations that no caller awaits are held back until one of these limits is reached.  One log
/// entry then holds, for example, a write and the setattr that follows it.
const DELAY: BatchDelay = BatchDelay {
    time: Duration::from_millis(2),
    ops: 32,
    bytes: 64 << 10,
};
/// The limits for holding back speculative operations.
const SPECULATIVE_DELAY: BatchDelay = BatchDelay {
    time: Duration::from_millis(20),
    ops: 256,
    bytes: 256 << 10,
};
/// The timeout of an operation that must never be abandoned.
pub const NO_DEADLINE: Duration = Duration::from_secs(365 * 86400);

/// The deadline of an operation and its client.  Unless it is `awaited`, it may wait for a batch.
#[derive(Clone, Copy)]
pub struct ProposeOptions {
    pub deadline: Instant,
    pub client: Option<ClientId>,
    /// The request under which its result is kept in the journal.
    pub request: Option<RequestKey>,
    pub awaited: bool,
    /// It must not use what is reserved for root.
    pub is_unprivileged: bool,
    /// It may fail with `WouldBlock` instead of holding up later operations at the leader.
    pub is_postponable: bool,
    /// It comes from the volume of this service, and fails unless this node holds that.
    pub service: Option<ServiceNo>,
}

impl ProposeOptions {
    /// For an operation of raftd itself that is sent at once, and abandoned after `limit`.
    pub fn awaited(limit: Duration) -> ProposeOptions {
        ProposeOptions {
            deadline: Instant::now() + limit,
            client: None,
            request: None,
            awaited: true,
            is_unprivileged: false,
            is_postponable: false,
            service: None,
        }
    }

    /// For an operation of raftd itself that may wait for a batch.
    pub fn batched(limit: Duration) -> ProposeOptions {
        let mut options = ProposeOptions::awaited(limit);
        options.awaited = false;
        options
    }
}

struct BatchDelay {
    time: Duration,
    ops: usize,
    bytes: usize,
}

pub struct Proposer {
    pub pacer: Arc<Pacer>,
    raft: Raft,
    leases: Arc<Leases>,
    nonce: u64,
    lease: Duration,
    window: Mutex<Window>,
    journal: Journal,
    wake: Notify,
    ops: Arc<Semaphore>,
    bulk: Arc<bulk::BulkWindow>,
    /// Counts in KiB.
    small_bytes: Arc<Semaphore>,
    /// The last resolved seq, and the index of the log entry that resolved it.
    resolved: watch::Sender<(u64, u64)>,
    /// The order lock.  Its value is the number of the last speculative operation.
    order: Mutex<u64>,
    speculating: AtomicBool,
}

/// Converts bytes to the unit of the semaphores, rounding up.
fn to_kib(bytes: usize) -> u32 {
    bytes.div_ceil(1024) as u32
}

impl Proposer {
    /// `nonce` distinguishes this start of raftd from the node's other starts; `lease` is how long
    /// the session's file locks last without a renewal.
    pub fn new(
        raft: Raft,
        leases: Arc<Leases>,
        nonce: u64,
        lease: Duration,
        journal: Journal,
    ) -> Arc<Proposer> {
        let mut window = Window::new(journal);
        window.add_fillers();
        let resolved = watch::Sender::new((window.first - 1, 0));
        Arc::new(Proposer {
            pacer: Arc::new(Pacer::new(leases.peers.clone())),
            raft,
            leases,
            nonce,
            lease,
            window: Mutex::new(window),
            journal,
            wake: Notify::new(),
            ops: Arc::new(Semaphore::new(WINDOW_OPS)),
            bulk: Arc::default(),
            small_bytes: Arc::new(Semaphore::new(SMALL_BYTES >> 10)),
            resolved,
            order: Mutex::new(0),
            speculating: AtomicBool::new(false),
        })
    }

    /// The first of 2^32 numbers that no other run of raftd on this node uses, from which callers
    /// allocate IDs.
    pub fn first_unique_number(&self) -> u64 {
        self.nonce << 32
    }

    /// This node's session; None until the log has opened it.
    pub fn session(&self) -> Option<SessionId> {
        self.window.lock().session
    }

    /// Waits for room for one more operation with a payload of `bytes`: back-pressure on writers.
    pub async fn acquire(&self, bytes: usize) -> Permit {
        let ops = self.ops.clone().acquire_owned().await;
        let (bytes, bulk) = match bytes {
            0 => (None, None),
            1..=SMALL => (
                self.small_bytes
                    .clone()
                    .acquire_many_owned(to_kib(bytes))
                    .await
                    .ok(),
                None,
            ),
            _ => (None, Some(self.bulk.acquire(bytes).await)),
        };
        match ops {
            Ok(ops) => Permit {
                _ops: ops,
                _bytes: bytes,
                bulk,
            },
            Err(e) => fatalx!("proposal window: {e}"),
        }
    }

    /// Reserves room for one more operation with a payload of `bytes`; None if the window is full.
    pub fn try_acquire(&self, bytes: usize) -> Option<Permit> {
        let ops = self.ops.clone().try_acquire_owned().ok()?;
        let (bytes, bulk) = match bytes {
            0 => (None, None),
            1..=SMALL => (
                Some(
                    self.small_bytes
                        .clone()
                        .try_acquire_many_owned(to_kib(bytes))
                        .ok()?,
                ),
                None,
            ),
            _ => (None, Some(self.bulk.try_acquire(bytes)?)),
        };
        Some(Permit {
            _ops: ops,
            _bytes: bytes,
            bulk,
        })
    }

    /// Waits until the pacing admits `write`, but not beyond `until`.  `acquire` must follow.
    pub async fn pace(&self, write: Write, until: Instant) {
        self.pacer.admit(write, || self.in_flight(), until).await;
    }

    /// Like `try_acquire`, but also None if the pacing holds `write` back.
    pub fn try_acquire_paced(&self, write: Write) -> Option<Permit> {
        let acquire = || self.try_acquire(write.len);
        self.pacer.try_admit(write, self.in_flight(), acquire)
    }

    /// The payload bytes that have a permit.
    fn in_flight(&self) -> usize {
        SMALL_BYTES - (self.small_bytes.available_permits() << 10) + self.bulk.in_flight()
    }

    /// Queues `op` and its file data for the leader.  `done` is called when it is applied here.
    pub fn propose(
        &self,
        op: Op,
        bytes: Bytes,
        options: ProposeOptions,
        permit: Permit,
        done: Done,
    ) {
        self.propose_checked(op, bytes, options, permit, done, |_| Ok(()));
    }

    /// Queues `op` and its file data for the leader, unless `check` refuses it.  A mutation is
    /// checked and queued under the lock that orders it with speculative operations.
    pub fn propose_checked(
        &self,
        op: Op,
        bytes: Bytes,
        options: ProposeOptions,
        permit: Permit,
        done: Done,
        check: impl FnOnce(&Op) -> Result<(), FsError>,
    ) {
        let payload = if bytes.is_empty() {
            Payload::none()
        } else {
            Payload::new(bytes)
        };
        // Speculative results would not reflect this pending mutation, so speculation must stop.
        let _order = op.is_mutation().then(|| self.stop_speculation());
        match check(&op) {
            Ok(()) => self.queue(op, payload, options, permit, done, None),
            Err(e) => done(0, Err(e)),
        }
    }

    /// Takes the lock that orders speculative operations (acknowledged before their commit); its
    /// value counts them.  Replies sent under it leave in the order of the states that they
    /// describe.
    pub fn order(&self) -> MutexGuard<'_, u64> {
        self.order.lock()
    }

    /// Stops acknowledging before the commit.  The caller can queue under the returned order lock.
    pub fn stop_speculation(&self) -> MutexGuard<'_, u64> {
        let order = self.order();
        self.speculating.store(false, Ordering::SeqCst);
        order
    }

    /// Adds a pending operation.  Sends at once if it is awaited or a batch is full, and otherwise
    /// sets a timer, so that several share one log flush.  Speculative operations may wait longer.
    fn queue(
        &self,
        op: Op,
        payload: Payload,
        options: ProposeOptions,
        permit: Permit,
        done: Done,
        speculative: Option<Speculative>,
    ) {
        let now = Instant::now();
        let mut window = self.window.lock();
        if op.is_mutation() {
            self.leases.held.revoke_shares();
        }
        let seq = window.last() + 1;
        let slot = options.request.map(|key| self.journal.add(key, seq));
        if let Some((slot, early)) = slot.zip(speculative) {
            slot.predict(early.predicted, early.dir);
        }
        window.pending.push_back(Pending {
            op,
            payload,
            queued: now,
            deadline: options.deadline,
            done: Some(done),
            permit: Some(permit),
            client: options.client,
            is_unprivileged: options.is_unprivileged,
            is_postponable: options.is_postponable,
            service: options.service,
            speculative,
            slot,
            is_filler: false,
        });
        let delay = match speculative {
            Some(_) => SPECULATIVE_DELAY,
            None => DELAY,
        };
        let (ops, bytes) = window.unsent(delay.ops);
        if !options.awaited && ops < delay.ops && bytes < delay.bytes {
            let until = now + delay.time;
            if window.delay_until.is_none_or(|other| other > until) {
                window.delay_until = Some(until);
                if window.timers == 0 {
                    drop(window);
                    self.wake.notify_one();
                }
            }
            return;
        }
        self.send_now(window);
    }

    /// Sends all queued operations, waits until they are applied, and returns the last one's index.
    pub async fn flush(&self, deadline: Instant) -> Result<u64, FsError> {
        let last = self.window.lock().last();
        self.flush_batch();
        let mut resolved = self.resolved.subscribe();
        let wait = resolved.wait_for(|(seq, _)| *seq >= last);
        let waited = timeout_at(deadline, wait).await;
        let waited = waited.map_err(|_| FsError::TimedOut)?;
        waited.map(|resolved| resolved.1).map_err(|_| FsError::Io)
    }

    /// Rebuilds the payload of an entry that this node has proposed, so that the leader can omit
    /// it.  Joins `len` bytes of the operations from `origin.seq` on; None if they are resolved.
    pub fn pending_payload(&self, origin: Origin, len: u32) -> Option<Payload> {
        let window = self.window.lock();
        let own = window.session == Some(origin.session);
        let at = origin.seq.checked_sub(window.first).filter(|_| own)?;
        let mut payloads = Vec::new();
        let mut found = 0;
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

    /// The sequence number of this node's last operation that has its result.
    pub fn resolved(&self) -> u64 {
        self.resolved.borrow().0
    }

    /// The number of this node's operations that have no result yet, whether sent or not.
    pub fn queued(&self) -> usize {
        self.window.lock().pending.len()
    }

    pub async fn wait_queued_at_most(&self, most: usize) {
        let mut resolved = self.resolved.subscribe();
        while self.queued() > most && resolved.changed().await.is_ok() {}
    }

    /// Whether another node's delegation blocks this node's mutations.  Returns false instead of
    /// waiting if the window is locked, since the holder of that lock may be waiting for the
    /// metadata.
    pub fn is_blocked(&self) -> bool {
        self.window.try_lock().is_some_and(|window| window.blocked)
    }

    /// Resumes sending mutations, after the other nodes' delegations that blocked them have ended.
    pub fn resume(&self) {
        self.window.lock().blocked = false;
        self.wake.notify_one();
    }

    /// Proposes an operation without payload or client, and waits until this node has applied it.
    pub async fn commit(&self, op: Op, limit: Duration) -> Outcome {
        let permit = self.acquire(0).await;
        let options = ProposeOptions::awaited(limit);
        let (tx, rx) = oneshot::channel();
        let done = Box::new(move |_, outcome| {
            let _ = tx.send(outcome);
        });
        self.propose(op, Bytes::new(), options, permit, done);
        rx.await.unwrap_or(Err(FsError::Io))
    }

    /// Sends the operations that are being held back for batching, because a caller now waits.
    pub fn flush_batch(&self) {
        let window = self.window.lock();
        if window.delay_until.is_some() {
            self.send_now(window);
        }
    }

    /// Whether a pending operation of this node may change an inode in `scope` without revoking
    /// this node's read lease.  A read then cannot rely on that lease.  Do not call while holding a
    /// metadata view.
    pub fn may_change(&self, scope: &InodeSet) -> bool {
        let window = self.window.lock();
        let meta = self.leases.peers.me.store.meta();
        let v = LazyCell::new(|| meta.read());
        let may_change = |pending: &Pending| match &pending.op {
            // A filler or an abandoned operation: the original may still be executed.
            op if pending.is_filler || *op == Op::Nop => true,
            op => op.is_checked_by_proposer() && op.may_change(&v, scope).unwrap_or(true),
        };
        // Until the session is open, proposals of the previous raftd may still be executed.
        window.session.is_none() || window.pending.iter().any(may_change)
    }

    /// The files that this node's pending operations write to, which a mount must not read under
    /// its share of the read lease.  None if other inodes may change too, or the session is not
    /// open yet.
    pub fn written_inodes(&self) -> Option<InodeSet> {
        let window = self.window.lock();
        let mut written = Vec::new();
        for pending in &window.pending {
            let file = pending.op.edit().written_file();
            match &pending.op {
                op if op.is_self_contained() && file.is_some() => written.extend(file),
                op if pending.is_filler || *op == Op::Nop || op.is_mutation() => return None,
                _ => {}
            }
        }
        window.session.map(|_| InodeSet::of(written))
    }

    /// The local fused process that requested the applied entry, if it still awaits all results.
    /// The entry has one verdict per operation, for consecutive sequence numbers from `origin.seq`.
    pub fn client_of(&self, applied: &Applied) -> Option<ClientId> {
        let origin = applied.origin?;
        let window = self.window.lock();
        // The first operations of a batch may have been resolved by an earlier entry.
        let seqs = origin.seq..origin.seq.saturating_add(applied.verdicts.len() as u64);
        if window.session != Some(origin.session) || !seqs.contains(&window.first) {
            return None;
        }
        let mut pending = window
            .pending
            .iter()
            .take((seqs.end - window.first) as usize);
        let client = window.pending.front()?.client;
        client.filter(|_| pending.all(|p| p.done.is_some()))
    }

    /// Called for each applied entry, in log order.  Completes this node's operations in it, and
    /// drops their speculative changes.  Also notices the entry that opens this node's session.
    pub fn applied(&self, applied: &Applied) {
        debug_assert!(
            applied.index <= self.leases.acked_index(),
            "later reads must see the result"
        );
        if applied.opened == Some((self.leases.peers.me.node, self.nonce)) {
            self.opened(SessionId(applied.index));
        }
        let Some(origin) = applied.origin else {
            // The sending task may be waiting for this version.
            if applied
                .changes
                .iter()
                .any(|c| matches!(c, Change::ClusterVersion(_)))
            {
                self.wake.notify_one();
            }
            return;
        };
        let (resolved, last, route, now) = {
            let mut window = self.window.lock();
            let is_own = window.session == Some(origin.session);
            self.pacer
                .applied(applied.index, applied.payload_len, is_own);
            if !is_own {
                return self.bulk.count_foreign(applied.payload_len);
            }
            let now = Instant::now();
            window.clock = (applied.time, now);
            let verdicts = (origin.seq..=u64::MAX).zip(&applied.verdicts);
            let resolved = verdicts.filter_map(|(seq, verdict)| window.resolve(seq, verdict));
            let resolved = Vec::from_iter(resolved);
            (resolved, window.first - 1, window.rewinds, now)
        };
        // An operation that is not resolved may have to be resent.
        if resolved.len() < applied.verdicts.len().max(1) {
            self.wake.notify_one();
        }
        if resolved.is_empty() {
            return;
        }
        let speculative = resolved.iter().filter_map(|(p, _)| p.speculative);
        if let Some(number) = speculative.map(|early| early.number).max() {
            self.leases.peers.me.store.meta().drop_speculative(number);
        }
        let oldest = resolved.first().map_or(now, |(pending, _)| pending.queued);
        for (mut pending, outcome) in resolved {
            if let Some(done) = pending.done.take() {
                let latency = now.saturating_duration_since(pending.queued);
                COMMIT.record(latency);
                let bulk = pending.permit.as_mut().and_then(|it| it.bulk.as_mut());
                self.bulk.committed(bulk, route, latency);
                done(applied.index, outcome);
            }
        }
        if applied.payload_len > 0 {
            self.pacer.committed(now.saturating_duration_since(oldest));
        }
        self.resolved.send_replace((last, applied.index));
    }

    /// Records this node's session ID.  Only the first counts: the request may be logged twice.
    fn opened(&self, session: SessionId) {
        let mut window = self.window.lock();
        if window.session.is_none() {
            window.session = Some(session);
            self.journal.begin_session(session, self.nonce);
            log_info!("session {session} opened");
            drop(window);
            self.wake.notify_one();
        }
    }
}
