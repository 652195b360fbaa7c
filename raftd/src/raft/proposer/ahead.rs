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

//! The proposer's part of `ahead yes` (mount/ahead/): proposals that were executed speculatively,
//! under a delegation (session/delegation/).
//!
//! The speculative state must include every pending mutation.  So an ordinary mutation stops
//! speculation, which can begin again when no mutation is pending.

use super::journal::RequestKey;
use super::{ClientId, Done, NO_DEADLINE, Permit, ProposeOptions, Proposer, Speculative};
use crate::env::clock::{Instant, timeout_at};
use crate::fs::batch;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Command, Op};
use crate::util::MutexGuard;
use common::fatalx;
use common::fs::{InodeNo, SessionId, Time};
use std::sync::atomic::Ordering;
use std::time::Duration;

const NSEC: u64 = 1_000_000_000;
/// An entry can be applied this many seconds late, so a smaller step back is not a clock change.
const SET_BACK: i64 = 5;

impl Proposer {
    pub fn is_speculating(&self) -> bool {
        self.speculating.load(Ordering::SeqCst)
    }

    /// Allows acknowledging operations before their commit.  Returns false, and forbids it, while a
    /// mutation is pending, because the results would miss that.  `_order` proves that the caller
    /// holds the order lock.
    pub fn begin_speculation(&self, _order: &MutexGuard<'_, u64>) -> bool {
        let is_idle = !self.has_mutations();
        self.speculating.store(is_idle, Ordering::SeqCst);
        is_idle
    }

    fn has_mutations(&self) -> bool {
        let window = self.window.lock();
        window.pending.iter().any(|p| p.op.is_mutation())
    }

    /// Ends the batching delay, and waits until no mutation is pending, but not past `until`.
    pub async fn wait_no_mutations(&self, until: Instant) {
        let mut resolved = self.resolved.subscribe();
        self.flush_batch();
        let clear = async { while self.has_mutations() && resolved.changed().await.is_ok() {} };
        let _ = timeout_at(until, clear).await;
    }

    /// Queues a speculative operation, which has no deadline because it is
    /// acknowledged before its commit.  `delegation` is the log index that granted the delegation.
    pub fn propose_speculative(
        &self,
        speculative: Speculative,
        (cmd, delegation): (Command, u64),
        (client, request): (ClientId, Option<RequestKey>),
        permit: Permit,
        done: Done,
    ) {
        let op = match batch::item(&cmd) {
            Ok(items) => Op::Batch { delegation, items },
            Err(e) => fatalx!("speculative operation: {e}"),
        };
        let mut options = ProposeOptions::batched(NO_DEADLINE);
        options.client = Some(client);
        options.request = request;
        self.queue(op, cmd.payload, options, permit, done, Some(speculative));
    }

    /// Whether an operation that was acknowledged before its commit is still pending.
    pub fn has_speculative(&self) -> bool {
        let window = self.window.lock();
        window.pending.iter().any(|p| p.speculative.is_some())
    }

    /// The sequence number of this node's oldest proposal that is not applied yet, if any.
    pub fn oldest_pending_seq(&self) -> Option<u64> {
        let window = self.window.lock();
        (!window.pending.is_empty()).then_some(window.first)
    }

    /// Whether operation `seq` of `session` is this node's oldest pending one, and is speculative.
    pub fn is_oldest_speculative(&self, session: SessionId, seq: u64) -> bool {
        let window = self.window.lock();
        let oldest = window.pending.front();
        let is_speculative = oldest.is_some_and(|p| p.speculative.is_some());
        is_speculative && window.session == Some(session) && window.first == seq
    }

    /// The inodes that the pending speculative operations refer to by number, and the directories
    /// in which they make their changes.
    pub fn speculative_targets(&self, _order: &MutexGuard<'_, u64>) -> (InodeSet, Vec<InodeNo>) {
        let mut inodes = InodeSet::default();
        let mut dirs = Vec::new();
        for p in &self.window.lock().pending {
            if let Some(speculative) = p.speculative {
                dirs.push(speculative.dir);
                let ops = batch::ops(&p.op);
                inodes.add(&InodeSet::of(ops.iter().flat_map(|op| op.edit().inodes())));
            }
        }
        (inodes, dirs)
    }

    /// After the loss of a write delegation: turns the pending speculative operations, and each
    /// later mutation that `depends` on them, into Nops, which keep the sequence numbers.  Resends
    /// everything pending, and returns the callbacks of the discarded operations.
    pub fn take_speculative(
        &self,
        _order: &MutexGuard<'_, u64>,
        depends: impl Fn(&Op) -> bool,
    ) -> Vec<Done> {
        let mut window = self.window.lock();
        let mut taken = Vec::new();
        for p in &mut window.pending {
            if p.speculative.take().is_none() && !(p.op.is_mutation() && depends(&p.op)) {
                continue;
            }
            taken.extend(p.abandon());
        }
        window.sent = window.first - 1;
        window.rewinds += 1;
        self.wake.notify_one();
        taken
    }

    /// The timestamp for a speculative operation: the leader's time in this session's last applied
    /// entry plus the time since, so never ahead of the leader.  It increases with each call,
    /// because programs detect changes by ctime, unless the leader's clock went back.
    pub fn leader_time(&self) -> Time {
        let mut window = self.window.lock();
        let (stamp, at) = window.clock;
        let now = later(stamp, at.elapsed());
        // A new leader may have another time, and a clock may be set back.
        let was_set_back = now.sec + SET_BACK < window.last_time.sec;
        window.last_time = if was_set_back {
            now
        } else {
            now.max(later(window.last_time, Duration::from_nanos(1)))
        };
        window.last_time
    }
}

fn later(time: Time, by: Duration) -> Time {
    let nsec = u64::from(time.nsec) + by.as_nanos() as u64;
    Time {
        sec: time.sec + (nsec / NSEC) as i64,
        nsec: (nsec % NSEC) as u32,
    }
}
