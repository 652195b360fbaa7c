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

//! The table of requests that await a response from raftd, and of deferred replies.

use super::{Completion, Wake};
use crate::state::saved;
use common::fs::{InodeNo, ReqId};
use common::msg::FsOp;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

pub struct InflightRequest {
    pub deadline: Instant,
    pub completion: Completion,
    /// The operation, if a late response to it would need cleaning up.
    pub op: Option<FsOp>,
}

#[derive(Default)]
pub struct Inflight {
    last: u64,
    table: BTreeMap<ReqId, InflightRequest>,
    deadlines: BTreeSet<(Instant, ReqId)>,
    /// Requests that have timed out, and to which raftd has not responded yet.
    late: HashMap<ReqId, FsOp>,
    /// Callbacks, each with the requests whose responses it still awaits.
    waiters: Vec<(BTreeSet<ReqId>, Wake)>,
    /// When the timer thread will wake up.  None: only when it is signalled.
    pub timer_deadline: Option<Instant>,
}

impl Inflight {
    pub fn next_id(&self) -> ReqId {
        // raftd's journal may still have the IDs of a predecessor.
        ReqId(saved::first_unique() + self.last + 1)
    }

    /// The lowest ID in flight, or the next ID if there is none.
    pub fn oldest(&self) -> ReqId {
        let first = self.table.first_key_value();
        first.map_or(self.next_id(), |(id, _)| *id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ReqId, &InflightRequest)> {
        self.table.iter().map(|(id, request)| (*id, request))
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub fn insert(&mut self, request: InflightRequest) -> ReqId {
        let id = self.next_id();
        self.last += 1;
        self.reinsert(id, request)
    }

    /// Inserts a request under an ID that has been used and removed before.
    pub fn reinsert(&mut self, id: ReqId, request: InflightRequest) -> ReqId {
        self.deadlines.insert((request.deadline, id));
        self.table.insert(id, request);
        debug_assert_eq!(self.deadlines.len(), self.table.len(), "one deadline each");
        id
    }

    pub fn get(&mut self, id: ReqId) -> Option<&mut InflightRequest> {
        self.table.get_mut(&id)
    }

    pub fn remove(&mut self, id: ReqId) -> Option<InflightRequest> {
        let request = self.table.remove(&id)?;
        self.deadlines.remove(&(request.deadline, id));
        Some(request)
    }

    /// Moves the deadline of a request to a later time, unless the request has timed out.
    pub fn postpone(&mut self, id: ReqId, deadline: Instant) {
        if let Some(mut request) = self.remove(id) {
            request.deadline = deadline;
            self.reinsert(id, request);
        }
    }

    /// Whether a mutation of `ino` has timed out and may still be applied.
    pub fn has_late(&self, ino: InodeNo) -> bool {
        let mut edits = self.late.values().map(FsOp::edit);
        edits.any(|edit| edit.written_file() == Some(ino))
    }

    /// Whether any mutation has timed out and may still be applied.
    pub fn has_any_late(&self) -> bool {
        self.late.values().any(FsOp::is_mutation)
    }

    /// The mutations that have timed out, and to which raftd has not responded yet.
    pub fn late_mutations(&self) -> BTreeSet<ReqId> {
        let mutations = self.late.iter().filter(|(_, op)| op.is_mutation());
        mutations.map(|(id, _)| *id).collect()
    }

    /// All mutations to which raftd has not responded, including the late ones.
    pub fn mutations(&self) -> BTreeSet<ReqId> {
        let mut all = self.late_mutations();
        for (id, request) in self.iter() {
            if request.op.as_ref().is_some_and(FsOp::is_mutation) {
                all.insert(id);
            }
        }
        all
    }

    /// Stores `then` until raftd has responded to all `requests`; `note_response` then returns it.
    pub fn add_waiter(&mut self, requests: BTreeSet<ReqId>, then: Wake) {
        self.waiters.push((requests, then));
    }

    /// Records the response to `id`, and returns the callbacks that await no other.
    pub fn note_response(&mut self, id: ReqId) -> Vec<Wake> {
        let is_last = |(ids, _): &mut (BTreeSet<ReqId>, Wake)| ids.remove(&id) && ids.is_empty();
        let ready = self.waiters.extract_if(.., is_last);
        ready.map(|(_, then)| then).collect()
    }

    /// Takes the operation of request `id` if that has timed out, so that the caller can clean up
    /// after its late response.
    pub fn take_late(&mut self, id: ReqId) -> Option<FsOp> {
        self.late.remove(&id)
    }

    /// Takes one request whose deadline has passed.  Its operation, if stored, moves to `late`.
    pub fn expire(&mut self, now: Instant) -> Option<(ReqId, InflightRequest)> {
        let (_, id) = *self.deadlines.first().filter(|(at, _)| *at <= now)?;
        let mut request = self.remove(id)?;
        if let Some(op) = request.op.take() {
            self.late.insert(id, op);
        }
        Some((id, request))
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn requests_expire_at_their_deadline() {
        let mut requests = Inflight::default();
        let start = Instant::now();
        let mut insert = |seconds, op| {
            requests.insert(InflightRequest {
                deadline: start + Duration::from_secs(seconds),
                completion: Completion::Deferred(Box::new(|_, _| ())),
                op,
            })
        };
        let long = insert(30, None);
        let ino = InodeNo(2);
        let open = FsOp::Open {
            ino,
            write: false,
            looked_up: common::msg::LookedUp::Unpinned,
        };
        let short = insert(1, Some(open));
        assert_eq!(requests.oldest(), long);
        assert!(requests.expire(start).is_none());
        let at = requests.next_deadline().unwrap();
        assert_eq!(requests.expire(at).map(|(id, _)| id), Some(short));
        assert!(requests.expire(at).is_none());
        assert!(requests.remove(short).is_none());
        assert!(requests.take_late(short).is_some());
        assert!(requests.take_late(short).is_none());
        assert!(requests.remove(long).is_some());
        assert_eq!(requests.next_deadline(), None);
        assert_eq!(requests.oldest(), requests.next_id());
    }
}
