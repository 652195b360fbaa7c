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

//! Connecting to raftd, at the start and after each of its restarts.  Requests wait meanwhile,
//! within their deadlines.  raftd/src/mount/resume.rs is the other side.

use super::{dispatch, Completion, Ops, State};
use crate::parent::{ParentSender, Reconnect};
use crate::raftd;
use crate::state::mirror::Fact;
use crate::util::lock;
use common::fs::{FsError, ReqId};
use common::msg::Claim;
use std::os::fd::OwnedFd;
use std::sync::Arc;

impl State {
    pub(super) fn set_snapshot_slot(&mut self, slot: u16, id: u64) {
        let saved = Fact::SnapshotSlot { slot, id }.save();
        self.snapshot_slots.insert(slot, (id, saved));
    }

    fn claims(&self) -> Vec<Claim> {
        let slots = self.snapshot_slots.iter();
        let slots = slots.map(|(&slot, &(id, _))| Claim::SnapshotSlot { slot, id });
        let known = self.inodes.in_use().map(Claim::Known);
        known
            .chain(self.lock_owners.claims())
            .chain(slots)
            .collect()
    }
}

impl Ops {
    /// Begins to use new channels, once the readers of the old ones have ended.
    pub fn connect(self: &Arc<Self>, sockets: [OwnedFd; 2], parent: &ParentSender) {
        for id in self.unrepeatable() {
            self.control.ledger().cancel(id);
            self.on_response(id, 0, Err(FsError::Io), Vec::new(), (None, &[]));
        }
        let mut state = lock(&self.state);
        state.inodes.close_backing();
        // fused's own caches may name inodes that the kernel has forgotten and that are not claimed.
        state.name_cache.clear();
        state.dir_cache.clear();
        let (claims, seen) = (state.claims(), state.lost_name_count);
        drop(state);
        let readers = raftd::connect([&self.control, &self.bulk], sockets, claims, seen);
        let asker = Arc::new(Reconnect(parent.clone()));
        for reader in readers {
            dispatch::start(self, reader, asker.clone());
        }
    }

    /// The unanswered requests that have timed out, or that write under a lock that is lost.  They
    /// can fail now, because raftd serves nothing until they are applied or can no longer be.
    fn unrepeatable(&self) -> Vec<ReqId> {
        let mut ids = self.control.ledger().unanswered();
        let state = lock(&self.state);
        let wanted = state
            .inflight
            .iter()
            .filter(|(_, request)| match &request.completion {
                Completion::Write(write) => !write.is_under_lost_lock(&state),
                _ => true,
            });
        wanted.for_each(|(id, _)| _ = ids.remove(&id));
        ids.into_iter().collect()
    }

    /// Handles Resumed: anything may have changed while there was no connection.
    pub(super) fn on_resumed(&self, index: u64) {
        self.inval_all(index);
        lock(&self.state).lost_name_count += 1;
    }
}
