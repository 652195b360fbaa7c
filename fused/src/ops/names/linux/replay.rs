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

//! What the replay of events (ops/events) needs of the kernel's names.

use super::dentry_table::CachedDentry;
use crate::ops::names::Names;
use crate::ops::{Dentry, Ops, State, Ticket};
use common::fs::InodeNo;
use std::time::Instant;

impl Names {
    /// Whether the kernel has refused to move a directory, because a program holds a lock.
    pub(in crate::ops) fn has_blocked_move(&self) -> bool {
        self.gates.moves.has_blocked()
    }

    /// Records that a replay has moved the directory `ino` to `at`, as the entry at log `index` did.
    /// The name counts as stale until `settle_replayed_move` or follow.rs has confirmed it.
    pub(in crate::ops) fn note_replayed_move(&mut self, at: Dentry, ino: InodeNo, index: u64) {
        let is_stale = true;
        self.dentries.place(
            at.parent,
            at.name,
            CachedDentry {
                ino,
                index,
                is_stale,
            },
        );
    }
}

impl Ops {
    /// Records that a replay has put the directory `ino` where it belongs.
    pub(in crate::ops) fn settle_replayed_move(&self, state: &mut State, ino: InodeNo) {
        let names = &mut state.names;
        let Some((parent, name)) = names.names_of(ino).next().cloned() else {
            return;
        };
        names.dentries.set_stale(parent, &name, ino, false);
        names.gates.moves.begin(ino, parent, true);
        let now = Ticket::until(Instant::now());
        self.defer_reply(state, now, move |ops, _| ops.end_move(ino));
    }

    /// Queues the end of any TTL of the name `at`.
    pub(in crate::ops) fn expire_for_replay(&self, state: &mut State, at: Dentry) {
        state
            .names
            .gates
            .names
            .set_stale((at.parent, at.name.into()));
        self.invalidations.push_entry(at.parent, at.name, None);
    }
}
