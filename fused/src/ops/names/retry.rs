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

//! Begins and ends the kernel's retry of a system call after ESTALE (names/estale.rs).

use super::estale::TICK;
use crate::ops::inflight::changed_names;
use crate::ops::{Completion, Ops, State, Ticket};
use crate::state::CacheMode;
use crate::util::lock;
use common::fs::{InodeNo, ReqId};
use common::msg::FsOp;
use std::collections::HashSet;
use std::time::Instant;

impl State {
    /// Ends thread `pid`'s retry, if any, because its system call has reached its last request.
    pub(in crate::ops) fn end_retry(&mut self, pid: u32) {
        for ino in self.names.estale.end(pid) {
            self.names.stale_dentries.walked(ino, Instant::now());
        }
    }

    /// Records a LOOKUP of thread `pid` in `dir`.  Returns whether it belongs to a retry.
    pub(in crate::ops) fn note_retry_lookup(&mut self, pid: u32, dir: InodeNo) -> bool {
        (self.names.estale).begin_lookup(pid, || self.names.dentries.with_ancestors(dir))
    }
}

impl Ops {
    /// Records that thread `pid` gets ESTALE for a request about `inodes`.  OpenBSD does not retry.
    pub(in crate::ops) fn begin_retry(&self, state: &mut State, pid: u32, inodes: &[InodeNo]) {
        if state.cache_mode == CacheMode::Fused {
            return;
        }
        let path = |ino: &InodeNo| state.names.dentries.with_ancestors(*ino);
        state.names.estale.begin(pid, inodes.iter().flat_map(path));
        if !std::mem::replace(&mut state.names.estale.is_ticking, true) {
            self.tick_retries(state);
        }
    }

    /// Records a pin that raftd has taken for a LOOKUP in thread `pid`'s retry.
    pub(in crate::ops) fn keep_pin(&self, pid: u32, ino: InodeNo) {
        if !lock(&self.state).names.estale.add_pin(pid, ino) {
            self.release_inode(ino);
        }
    }

    /// Sets the timer that ages the retries, and releases the pins of those that have ended.
    fn tick_retries(&self, state: &mut State) {
        let next = state.inflight.next_id();
        let ticket = Ticket::until(Instant::now() + TICK);
        self.defer_reply(state, ticket, move |ops, _| {
            let mut state = lock(&ops.state);
            let (is_stalled, locked) = waits(&state, next);
            let pins = state.names.estale.tick(is_stalled, &locked);
            state.names.estale.is_ticking = !state.names.estale.is_empty();
            if state.names.estale.is_ticking {
                ops.tick_retries(&mut state);
            }
            drop(state);
            pins.into_iter().for_each(|ino| ops.release_inode(ino));
        });
    }
}

/// What a retry may be waiting for: whether raftd has yet to answer a request from before ID `next`,
/// and the directories that the kernel has locked for a mutation.
fn waits(state: &State, next: ReqId) -> (bool, HashSet<InodeNo>) {
    let (mut is_stalled, mut locked) = (false, HashSet::new());
    for (id, request) in state.inflight.iter() {
        let is_lock = matches!(request.op, Some(FsOp::Lock { .. }));
        let is_deferred = matches!(request.completion, Completion::Deferred(_));
        is_stalled |= id < next && !is_lock && !is_deferred;
        locked.extend(
            request
                .op
                .iter()
                .flat_map(changed_names)
                .map(|(dir, _)| dir),
        );
    }
    (is_stalled, locked)
}
