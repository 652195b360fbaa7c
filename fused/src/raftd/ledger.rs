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

//! What a new raftd must be told of the old one's connection: the requests that have no response,
//! with their data, and the pins.  Both are updated as each message is sent or received.

use super::payload::Payload;
use common::fs::{InodeNo, ReqId};
use common::msg::{Claim, FsOp, FusedToRaftd, RaftdToFused};
use nix::time::{clock_gettime, ClockId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

#[derive(Default)]
pub struct Ledger {
    /// The Retry message of each.  A request has a higher ID than those that it depends on.
    requests: BTreeMap<ReqId, (FusedToRaftd, Payload)>,
    pins: HashMap<InodeNo, u32>,
}

impl Ledger {
    pub(super) fn note_sent(&mut self, msg: &FusedToRaftd, payload: &Payload) {
        let (id, cred, op, seen) = match *msg {
            FusedToRaftd::Req { id, cred, ref op } => (id, cred, op, None),
            FusedToRaftd::ReqByPath {
                id,
                cred,
                ref op,
                seen,
            } => (id, cred, op, Some(seen)),
            _ => return,
        };
        match *op {
            FsOp::Release { ino } => self.unpin(ino),
            FsOp::Accessed { .. } => {}
            _ => {
                let now = op
                    .is_mutation()
                    .then(|| clock_gettime(ClockId::CLOCK_BOOTTIME).ok());
                let (op, sent) = (
                    op.clone(),
                    now.flatten().map_or(Duration::ZERO, Duration::from),
                );
                let retry = FusedToRaftd::Retry {
                    id,
                    cred,
                    op,
                    seen,
                    sent,
                };
                self.requests.insert(id, (retry, payload.clone()));
            }
        }
    }

    pub fn note_received(&mut self, msg: &RaftdToFused) {
        match msg {
            RaftdToFused::Orphan { ino } => self.pin(*ino),
            RaftdToFused::Rep { id, result, .. } => {
                if let (Some((FusedToRaftd::Retry { op, .. }, _)), Ok(rep)) =
                    (self.requests.remove(id), result)
                {
                    op.pinned(rep).into_iter().for_each(|ino| self.pin(ino));
                }
            }
            _ => {}
        }
    }

    pub fn pin(&mut self, ino: InodeNo) {
        *self.pins.entry(ino).or_default() += 1;
    }

    fn unpin(&mut self, ino: InodeNo) {
        match self.pins.get_mut(&ino) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.pins.remove(&ino)),
        }
    }

    pub fn unanswered(&self) -> BTreeSet<ReqId> {
        self.requests.keys().copied().collect()
    }

    /// Keeps request `id` from being repeated.
    pub fn cancel(&mut self, id: ReqId) {
        self.requests.remove(&id);
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = Claim> + '_ {
        self.pins
            .iter()
            .map(|(ino, count)| Claim::Pinned(*ino, *count))
    }

    pub(super) fn retries(&self) -> impl Iterator<Item = &(FusedToRaftd, Payload)> {
        self.requests.values()
    }
}
