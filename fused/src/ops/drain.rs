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

use super::{Locked, Ops, Ticket, Wake};
use crate::util::lock;
use common::fs::ReqId;
use common::msg::FusedToRaftd;
use std::collections::BTreeSet;

impl Ops {
    pub(super) fn on_drain(&self, number: u64, mappings: bool) {
        if !mappings {
            return self
                .after_changes(move |ops| ops.control.send(&FusedToRaftd::Drained { number }));
        }
        let mut state = lock(&self.state);
        let lost = state.locks.lost.clone();
        let files = state.handles.written_files();
        self.write_back(&mut state, files);
        drop(state);
        let answer = move |ops: &Ops| {
            lock(&ops.state).locks.lost.retain(|it| !lost.contains(it));
            ops.control.send(&FusedToRaftd::Drained { number });
        };
        self.after_write_back(Box::new(move |ops| ops.after_changes(answer)));
    }

    /// Calls `then` once the queued invalidations are done, however long that takes.
    fn after_write_back(&self, then: Wake) {
        let ticket = Ticket::until(self.deadline());
        self.after_all_invalidated(ticket, |ops, done| match done {
            Ok(()) => then(ops),
            Err(_) => ops.after_write_back(then),
        });
    }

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
