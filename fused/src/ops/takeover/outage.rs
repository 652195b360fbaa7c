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

//! An outage: the time from the start of fused, or from the end of a connection, until raftd sends
//! Resumed.  fused holds mutations and lock requests meanwhile, so that it can drop those that time
//! out.  Its thread also watches the lease on the locks.

use super::Takeover;
use crate::ops::{AsOf, Locked, Ops, State};
use crate::util::{lock, spawn, wait_timeout};
use common::fs::FsError;
use common::msg::FsOp;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often timed-out requests are dropped.
const TICK: Duration = Duration::from_millis(100);
/// How often the lease is checked outside an outage.
const LEASE_TICK: Duration = Duration::from_millis(500);
/// The cost of the held requests at which writes wait in the kernel, and at which mutations fail.
/// The kernel sets no such limit: it sends a request for each thread, also for killed ones.
const THROTTLE_COST: u64 = 64 << 20;
const COST_MAX: u64 = 128 << 20;
/// How long requests wait while they may be blocking the start of raftd (src/parent/standby.rs).
const LATE_LIMIT: Duration = Duration::from_secs(5);

// An expired lease is noticed within the leader's margin, which is at least a second.
const _: () = assert!(TICK.as_millis() + LEASE_TICK.as_millis() < 1000);

pub struct Outage {
    began: Instant,
    /// The total `cost` of the requests in flight.  Those that have ended count until the next tick.
    cost: u64,
}

/// The memory that a held request takes, in bytes.
fn cost(op: &FsOp) -> u64 {
    4096 + match op {
        FsOp::Write { len, .. } | FsOp::Setxattr { len, .. } => u64::from(*len),
        _ => 0,
    }
}

impl Takeover {
    pub fn is_outage(&self) -> bool {
        self.outage.is_some()
    }

    /// During an outage, adds the memory that `op` takes to the total of the requests that are held
    /// back for raftd.
    pub fn count_held(&mut self, op: &FsOp) {
        if let Some(outage) = &mut self.outage {
            outage.cost += cost(op);
        }
    }

    /// Whether no further mutation can be held.
    pub fn is_full(&self) -> bool {
        self.outage.as_ref().is_some_and(|it| it.cost >= COST_MAX)
    }
}

impl State {
    /// Recomputes the memory of the requests that are held back for raftd, so that those which have
    /// ended no longer count.
    fn recount_held(&mut self) {
        if let Some(outage) = &mut self.takeover.outage {
            let ops = self.inflight.iter().filter_map(|(_, r)| r.op.as_ref());
            outage.cost = ops.map(cost).sum();
        }
    }
}

/// Begins the outage with which fused starts, and starts the thread that watches the lock lease
/// and, during an outage, drops the held requests that have timed out.
pub(in crate::ops) fn start(ops: &Arc<Ops>) {
    ops.begin_outage();
    let ops = ops.clone();
    spawn("outage", move || {
        loop {
            std::thread::sleep(TICK);
            let mut state = lock(&ops.state);
            while !state.takeover.is_outage() && !state.locks.has_lease_ended() {
                state = wait_timeout(&ops.outage_changed, state, LEASE_TICK);
            }
            let is_outage = state.takeover.is_outage();
            let late_since = state.takeover.raftd_late_since;
            ops.check_lock_lease(state);
            if !is_outage {
                continue;
            }
            if late_since.is_some_and(|since| since.elapsed() > LATE_LIMIT) {
                ops.limit_requests(Instant::now());
            }
            ops.cancel_timed_out(FsOp::is_held);
            lock(&ops.state).recount_held();
            ops.outage_changed.notify_all();
        }
    });
}

impl Ops {
    /// Starts to hold back mutations and lock requests, until raftd has resumed a connection.
    pub(in crate::ops) fn begin_outage(&self) {
        self.control.ledger().is_resumed = false;
        let mut state = lock(&self.state);
        let began = Instant::now();
        state
            .takeover
            .outage
            .get_or_insert(Outage { began, cost: 0 });
        state.takeover.is_outside_cluster = false;
        state.recount_held();
        self.outage_changed.notify_all();
        drop(state);
        self.control.uncork();
    }

    /// Records whether the parent is waiting for a raftd to start.  Waiting requests can block that
    /// start, so they are failed once it has taken `LATE_LIMIT`.
    pub fn note_late_raftd(&self, is_late: bool) {
        lock(&self.state).takeover.raftd_late_since = is_late.then(Instant::now);
    }

    /// Sends the requests that were held back, now that raftd has resumed the connection.
    pub(in crate::ops) fn end_outage(&self) {
        lock(&self.state).takeover.outage = None;
        self.control.send_held();
        self.outage_changed.notify_all();
    }

    /// Blocks the calling device reader while the requests held back for raftd take too much
    /// memory, so that a restart of raftd fails no write.  That can delay all requests, so it ends
    /// once the outage has lasted for the mount's timeout; with `wait yes`, once this call has.
    pub(in crate::ops) fn throttle_held<'a>(&self, mut state: Locked<'a>) -> Locked<'a> {
        let call_began = self.mount.wait.then(Instant::now);
        let must_wait = |outage: &Outage| {
            let waited = call_began.unwrap_or(outage.began).elapsed();
            outage.cost >= THROTTLE_COST && waited < self.mount.timeout
        };
        while state.takeover.outage.as_ref().is_some_and(must_wait) {
            state = wait_timeout(&self.outage_changed, state, TICK);
        }
        state
    }

    /// Drops the requests that have timed out and were not sent on the present connection, so that
    /// they are never repeated.  `is_unsent` selects the operations of which that is true.  Later
    /// requests cannot overtake them: raftd resumes only once they are applied or cannot be.
    pub(in crate::ops) fn cancel_timed_out(&self, is_unsent: fn(&FsOp) -> bool) {
        // An unlock must take effect however late, because no close will repeat it.
        let may_cancel = |op: &FsOp| is_unsent(op) && !matches!(op, FsOp::Unlock { .. });
        let mut ids = self.control.ledger().unanswered(may_cancel);
        let mut state = lock(&self.state);
        ids.retain(|id| state.inflight.get(*id).is_none());
        drop(state);
        for id in ids {
            let Some(request) = self.control.ledger().cancel(id) else {
                continue;
            };
            let as_of = AsOf::default();
            let failed = Err(FsError::Io);
            self.on_response(id, as_of, failed, Vec::new(), (None, &[]));
            // The previous raftd may have granted it.
            if let (FsOp::Lock { ino, owner, .. }, Some(_)) = (request.op, request.sent) {
                self.on_late_lock(ino, owner);
            }
        }
    }
}
