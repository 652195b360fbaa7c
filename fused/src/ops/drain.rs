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

//! Drain: tells raftd when all changes that the mount has accepted so far have their final result,
//! so that none can follow the end of a lock (raftd/src/mount/drain.rs).
//!
//! The steps follow the way of a change, so that none is missed between two of them:
//!
//! ```text
//! dirty pages --> calls of the kernel, which may wait here --> requests to raftd, also late ones
//! ```
//!
//! After a loss, the kernel may have further changes of a killed holder, which it sends only as
//! earlier ones end.  It does not show them, so the drain is repeated while they keep coming:
//!
//! | Kernel | Holds back |
//! | --- | --- |
//! | Linux before 6.16 | writeback beyond the limit of background requests |
//! | OpenBSD | calls that wait for a locked vnode, which no signal ends |

use super::{Locked, MAX_BACKGROUND, Ops, Ticket, Wake};
use crate::util::lock;
use common::fs::ReqId;
use common::msg::{FusedToRaftd, Kernel};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The time for a call on OpenBSD to get the vnode lock that a failed one has released.
const VNODE_PAUSE: Duration = Duration::from_millis(100);
/// The changes of other programs must not prolong a drain without end.
const SETTLE_MAX: Duration = Duration::from_secs(2);
/// The time for the device readers to get the requests that Linux has just released.
const READ_PAUSE: Duration = Duration::from_millis(20);
/// With this many writebacks in flight, Linux may be holding back more.
const NEAR_LIMIT: usize = MAX_BACKGROUND as usize / 4;
/// That is 2 GB of single pages.  By default Linux lets a mount dirty about 0.2% of the memory.
const FULL_ROUNDS_MAX: u32 = 1024;

impl Ops {
    /// Handles raftd's Drain: answers Drained once every change accepted so far has its final
    /// result.  With `mappings`, the kernel is first made to write back its dirty pages, and the
    /// lost locks known so far then count as drained.
    pub(super) fn on_drain(&self, number: u64, mappings: bool) {
        self.control.uncork();
        if !mappings {
            return self
                .after_changes(move |ops| ops.control.send(&FusedToRaftd::Drained { number }));
        }
        let mut state = lock(&self.state);
        let lost = BTreeSet::from_iter(state.locks.lost.iter().copied());
        let files = state.handles.written_files();
        self.write_back(&mut state, files);
        drop(state);
        let answer = move |ops: &Ops| {
            lock(&ops.state).locks.lost.retain(|it| !lost.contains(it));
            ops.control.send(&FusedToRaftd::Drained { number });
        };
        let settle = |ops: &Ops| {
            ops.after_changes_cease(
                Instant::now() + SETTLE_MAX,
                FULL_ROUNDS_MAX,
                Box::new(answer),
            )
        };
        self.after_write_back(Box::new(settle));
    }

    /// Calls `then` once the queued invalidations, which make the kernel write back dirty pages,
    /// are done.  A timeout only starts the wait again.
    fn after_write_back(&self, then: Wake) {
        let ticket = Ticket::until(self.deadline());
        self.after_all_invalidated(ticket, |ops, done| match done {
            Ok(()) => then(ops),
            Err(_) => ops.after_write_back(then),
        });
    }

    /// Like `after_changes`, but repeats the wait while the kernel keeps sending changes that it
    /// had held back.  It stops at the time `until`, except for up to `rounds` further waits while
    /// so many changes are in flight that Linux may be holding back more.
    fn after_changes_cease(&self, until: Instant, rounds: u32, then: Wake) {
        let check = move |ops: &Ops, _| {
            let changes = match ops.kernel {
                Kernel::Linux => lock(&ops.state).data.writebacks(),
                Kernel::OpenBsd => ops.calls.changes().len(),
            };
            if changes > 0 && Instant::now() < until {
                ops.after_changes_cease(until, rounds, then);
            } else if changes >= NEAR_LIMIT && rounds > 0 {
                ops.after_changes_cease(until, rounds - 1, then);
            } else {
                then(ops);
            }
        };
        self.after_changes(move |ops| {
            let pause = match ops.kernel {
                Kernel::Linux => READ_PAUSE,
                Kernel::OpenBsd => VNODE_PAUSE,
            };
            let pause = Ticket::until(Instant::now() + pause);
            ops.defer_reply(&mut lock(&ops.state), pause, check);
        });
    }

    /// Calls `then` once the kernel's current requests for changes have completed, and raftd has
    /// then responded to all outstanding mutations, including those that have timed out.
    fn after_changes(&self, then: impl FnOnce(&Ops) + Send + 'static) {
        self.after_calls(self.calls.changes(), |ops| {
            let state = lock(&ops.state);
            let requests = state.inflight.mutations();
            ops.after_responses(state, requests, Box::new(then));
        });
    }

    /// Calls `then` once raftd has responded to these requests, or will never get them.
    pub(super) fn after_responses(&self, mut state: Locked, requests: BTreeSet<ReqId>, then: Wake) {
        if requests.is_empty() {
            drop(state);
            return then(self);
        }
        state.inflight.add_waiter(requests, then);
    }
}
