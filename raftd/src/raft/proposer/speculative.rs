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

//! Proposals that were executed speculatively, under a delegation (session/delegation/).
//!
//! The speculative state must include every pending mutation.  So an ordinary mutation stops
//! speculation, which can begin again when no mutation is pending.

use super::{ClientId, Done, Permit, ProposeOptions, Proposer, NO_DEADLINE};
use crate::env::clock::{timeout_at, Instant};
use crate::fs::batch;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Command, Op};
use crate::fs::payload::Payload;
use crate::util::MutexGuard;
use common::fatalx;
use common::fs::{SessionId, Time};
use std::sync::atomic::Ordering;
use std::time::Duration;

const NSEC: u64 = 1_000_000_000;
/// An entry can be applied this many seconds late, so a smaller step back is not a clock change.
const SET_BACK: i64 = 5;

impl Proposer {
    /// The order lock, which counts the speculative operations.  Replies that are sent under
    /// it leave in the order of the states that they describe.
    pub fn order(&self) -> MutexGuard<'_, u64> {
        self.order.lock()
    }

    pub fn is_speculating(&self) -> bool {
        self.speculating.load(Ordering::SeqCst)
    }

    /// Begins speculation, unless a mutation is pending.
    pub fn begin_speculation(&self, _order: &MutexGuard<'_, u64>) -> bool {
        let is_clear = !self.has_mutations();
        self.speculating.store(is_clear, Ordering::SeqCst);
        is_clear
    }

    /// Stops speculation, and returns the order lock.
    pub fn stop_speculation(&self) -> MutexGuard<'_, u64> {
        let order = self.order();
        self.speculating.store(false, Ordering::SeqCst);
        order
    }

    fn has_mutations(&self) -> bool {
        let window = self.window.lock();
        window.pending.iter().any(|p| p.op.is_mutation())
    }

    /// Sends what is held back, and waits until no mutation is pending, but not past `until`.
    pub async fn wait_no_mutations(&self, until: Instant) {
        let mut resolved = self.resolved.subscribe();
        self.hurry();
        let clear = async { while self.has_mutations() && resolved.changed().await.is_ok() {} };
        let _ = timeout_at(until, clear).await;
    }

    /// Queues the speculative operation `number`, made under the delegation that the log entry
    /// `delegation` granted.
    pub fn propose_speculative(
        &self,
        number: u64,
        (cmd, delegation): (Command, u64),
        client: ClientId,
        permit: Permit,
        done: Done,
    ) {
        let op = match batch::item(&cmd) {
            Ok(items) => Op::Batch { delegation, items },
            Err(e) => fatalx!("speculative operation: {e}"),
        };
        let options = ProposeOptions {
            deadline: Instant::now() + NO_DEADLINE,
            client: Some(client),
            awaited: false,
        };
        self.queue(op, cmd.payload, options, permit, done, Some(number));
    }

    pub fn has_speculative(&self) -> bool {
        let window = self.window.lock();
        window.pending.iter().any(|p| p.speculative.is_some())
    }

    /// The seq of the first pending operation.
    pub fn oldest(&self) -> Option<u64> {
        let window = self.window.lock();
        (!window.pending.is_empty()).then_some(window.first)
    }

    /// Whether this is the first pending operation, and speculative.
    pub fn is_oldest_speculative(&self, session: SessionId, seq: u64) -> bool {
        let window = self.window.lock();
        let is_speculative = window
            .pending
            .front()
            .is_some_and(|p| p.speculative.is_some());
        is_speculative && window.session == Some(session) && window.first == seq
    }

    /// Replaces with Nops all speculative operations, and each later mutation for which `depends`
    /// says that it builds on their inodes.  Returns the callbacks of the replaced operations.
    pub fn take_speculative(
        &self,
        _order: &MutexGuard<'_, u64>,
        depends: impl Fn(&Op, &InodeSet) -> bool,
    ) -> Vec<Done> {
        let mut window = self.window.lock();
        let (mut lost, mut taken) = (InodeSet::default(), Vec::new());
        for p in &mut window.pending {
            if p.speculative.take().is_some() {
                lost.add(&InodeSet::of(batch::ops(&p.op).iter().flat_map(Op::inodes)));
            } else if !p.op.is_mutation() || !depends(&p.op, &lost) {
                continue;
            }
            (p.op, p.payload, p.permit) = (Op::Nop, Payload::none(), None);
            taken.extend(p.done.take());
        }
        window.sent = window.first - 1;
        window.rewinds += 1;
        self.wake.notify_one();
        taken
    }

    /// An estimate of the leader's clock that is never ahead of it.  It increases with each call,
    /// because programs detect a change to a file by its ctime.
    pub fn leader_time(&self) -> Time {
        let mut window = self.window.lock();
        let (stamp, at) = window.clock;
        let now = later(stamp, at.elapsed());
        // A new leader may have another time, and a clock may be set back.
        let was_set_back = now.sec + SET_BACK < window.last_time.sec;
        window.last_time = match was_set_back {
            true => now,
            false => now.max(later(window.last_time, Duration::from_nanos(1))),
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
