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
use crate::util::boottime;
use common::fs::{Cred, InodeNo, ReqId};
use common::msg::{Claim, Class, FsOp, FusedToRaftd, RaftdToFused};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// A request without a response.
pub struct Unanswered {
    cred: Cred,
    pub op: FsOp,
    payload: Payload,
    /// For an operation that `is_held`: when it was first sent, on the boot clock.
    pub sent: Option<Duration>,
}

#[derive(Default)]
pub struct Ledger {
    /// A request has a higher ID than those that it depends on.
    requests: BTreeMap<ReqId, Unanswered>,
    pins: HashMap<InodeNo, u32>,
    /// The connection is up and resumed, so no request is held.
    pub is_resumed: bool,
}

impl Ledger {
    /// Records an outgoing message: keeps a request until its response, or drops a pin for a
    /// Release.  Returns false if the message must be held back until raftd has resumed the
    /// connection.
    pub(super) fn admit(&mut self, msg: &FusedToRaftd, payload: &Payload) -> bool {
        let FusedToRaftd::Req { id, cred, ref op } = *msg else {
            return true;
        };
        match *op {
            FsOp::Release { ino } => self.unpin(ino),
            _ if matches!(op.describe().class, Class::Notice) => {}
            _ => {
                let request = Unanswered {
                    cred,
                    op: op.clone(),
                    payload: payload.clone(),
                    sent: (self.is_resumed && op.is_held()).then(boottime),
                };
                self.requests.insert(id, request);
            }
        }
        self.is_resumed || !op.is_held()
    }

    /// Records a message from raftd: forgets the request that it answers, and counts the pin that
    /// it gives to this mount, if any.
    pub fn note_received(&mut self, msg: &RaftdToFused) {
        match msg {
            RaftdToFused::Orphan { ino } => self.pin(*ino),
            RaftdToFused::Rep { id, result, .. } => {
                if let (Some(Unanswered { op, .. }), Ok(rep)) = (self.requests.remove(id), result) {
                    op.pinned(rep).into_iter().for_each(|ino| self.pin(ino));
                }
            }
            _ => {}
        }
    }

    /// Counts one more reference (pin) with which this mount keeps `ino` in existence in raftd.
    pub fn pin(&mut self, ino: InodeNo) {
        *self.pins.entry(ino).or_default() += 1;
    }

    fn unpin(&mut self, ino: InodeNo) {
        match self.pins.get_mut(&ino) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.pins.remove(&ino)),
        }
    }

    pub fn unanswered(&self, is_wanted: impl Fn(&FsOp) -> bool) -> BTreeSet<ReqId> {
        let wanted = self.requests.iter().filter(|(_, r)| is_wanted(&r.op));
        wanted.map(|(id, _)| *id).collect()
    }

    /// Removes and returns request `id`, so that it is not repeated on a new connection.  None if
    /// the connection has been resumed, since the request has then been sent.
    pub fn cancel(&mut self, id: ReqId) -> Option<Unanswered> {
        if self.is_resumed {
            None
        } else {
            self.requests.remove(&id)
        }
    }

    /// The number of pins of each inode, to be reported to raftd on a new connection.
    pub(super) fn claims(&self) -> impl Iterator<Item = Claim> + '_ {
        self.pins
            .iter()
            .map(|(ino, count)| Claim::Pinned(*ino, *count))
    }

    /// Builds the Retry messages that repeat unanswered requests on a new connection.  `held`
    /// selects those with a lasting effect, which wait until raftd has resumed, or else all others.
    /// A request without a time of first sending gets the present one.
    pub(super) fn retries(
        &mut self,
        held: bool,
    ) -> impl Iterator<Item = (FusedToRaftd, Payload)> + '_ {
        let requests = self.requests.iter_mut();
        let requests = requests.filter(move |(_, request)| request.op.is_held() == held);
        requests.map(|(&id, request)| {
            let retry = FusedToRaftd::Retry {
                id,
                cred: request.cred,
                op: request.op.clone(),
                sent: *request.sent.get_or_insert_with(boottime),
            };
            (retry, request.payload.clone())
        })
    }
}
