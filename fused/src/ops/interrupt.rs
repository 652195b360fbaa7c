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

//! Lets a signal interrupt a wait for a lock, the only wait without a deadline.
//!
//! fuser rejects INTERRUPT, after which Linux ignores signals for requests that fused has read.  So
//! a thread polls /proc for pending signals, cancels the wait in raftd and replies EINTR.  The
//! kernel then fails or restarts the call, or kills the process, as on any file system.

use super::Ops;
use crate::util::{lock, spawn, wait};
use common::fs::{InodeNo, ReqId};
use common::msg::FusedToRaftd;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SIGNAL_POLL: Duration = Duration::from_millis(100);

/// A thread that is blocked in SETLKW.
pub struct LockWaiter {
    pub thread: u32,
    pub ino: InodeNo,
    pub interrupted: bool,
}

/// Starts the thread that polls for signals, if /proc is available.
pub fn start(ops: &Arc<Ops>) {
    let ops = ops.clone();
    if ops.processes.is_some() {
        spawn("signals", move || ops.poll_signals());
    }
}

impl Ops {
    /// The thread that interrupts the lock waits of threads with a pending signal.
    fn poll_signals(&self) {
        loop {
            let mut state = lock(&self.state);
            while state.lock_waiters.is_empty() {
                state = wait(&self.lock_wait_began, state);
            }
            let all = state.lock_waiters.iter();
            let all: Vec<_> = all.map(|(id, w)| (*id, w.thread)).collect();
            drop(state);
            let started = Instant::now();
            for (id, thread) in all {
                let processes = self.processes.as_ref();
                if processes.is_some_and(|p| p.has_signal(thread)) {
                    self.interrupt(id);
                }
            }
            // However many threads wait, polling takes at most a tenth of the time.
            std::thread::sleep(SIGNAL_POLL.max(10 * started.elapsed()));
        }
    }

    /// Asks raftd to cancel lock request `id`.  Every poll repeats this, because the request may
    /// not have reached the log yet.
    fn interrupt(&self, id: ReqId) {
        let mut state = lock(&self.state);
        let Some(waiter) = state.lock_waiters.get_mut(&id) else {
            return;
        };
        let (ino, first) = (waiter.ino, !waiter.interrupted);
        waiter.interrupted = true;
        if first {
            // Give the request a deadline: without a quorum the cancellation cannot complete.
            if let Some(mut request) = state.inflight.remove(id) {
                request.deadline = self.deadline();
                self.arm_timer(&mut state, request.deadline);
                state.inflight.reinsert(id, request);
            }
        }
        drop(state);
        self.control.send(&FusedToRaftd::CancelLock { id, ino });
    }
}
