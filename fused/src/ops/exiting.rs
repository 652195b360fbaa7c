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

//! Lets a process exit during an outage, although it has dirty shared mappings.  Linux only.
//!
//! An exiting process waits for the writeback of its mappings, and only then closes its sockets.  No
//! signal ends that wait, so a service that dfsctl lock has killed would keep its port until the
//! mount's timeout.  Such a writeback therefore fails once the outage has outlasted the lock lease.
//!
//! A writeback names no thread, so all processes count that have opened the file for mapping.  One
//! that exits by itself expects its changes to be stored, and waits.  The exception is a mount with
//! `fence mount`: a service may exit in response to SIGTERM, and Linux then discards the SIGKILL.

use super::{Ops, State};
use crate::util::lock;
use common::fs::InodeNo;
use common::sys::pending::PendingSignal;
use std::collections::BTreeSet;

impl Ops {
    /// Whether this node has lost its lock lease or its quorum.
    fn is_cut_off(&self, state: &State) -> bool {
        !state.quorum || self.shares_locks() && !state.locks.has_lease()
    }

    /// Whether the requests that delay the exit of `thread` are to be given up.
    pub(super) fn must_let_exit(&self, thread: u32) -> bool {
        let is_cut_off = self.is_cut_off(&lock(&self.state));
        let processes = self.processes.as_ref().filter(|_| is_cut_off);
        processes.is_some_and(|all| {
            all.signal(thread) == Some(PendingSignal::Fatal)
                || self.mount.fence_mount && all.is_exiting(thread)
        })
    }

    /// Whether the mappings of `ino` have already lost changes, so that their other writebacks need
    /// not wait for the end of an outage.
    pub(super) fn is_writeback_futile(&self, ino: InodeNo) -> bool {
        let state = lock(&self.state);
        self.is_cut_off(&state) && state.handles.has_lost_mapping(ino)
    }

    /// Decides whether a waiting writeback of `ino` is given up.  If so, it counts as lost.
    pub(super) fn gives_up_writeback(&self, ino: InodeNo) -> bool {
        let state = lock(&self.state);
        let mappers = BTreeSet::from_iter(state.handles.mappers(Some(ino)).map(|(.., pid)| pid));
        drop(state);
        let gives_up =
            self.is_writeback_futile(ino) || mappers.into_iter().any(|pid| self.must_let_exit(pid));
        if gives_up {
            self.lose_writeback(ino);
        }
        gives_up
    }
}
