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

//! Sends requests to raftd, defers replies, and enforces the deadlines of both.

use super::inflight::InflightRequest;
use super::{Completion, OnResponse, OnResume, Ops, Response, State, Ticket};
use crate::util::{lock, wait, wait_timeout};
use common::conf::Mount;
use common::fatalx;
use common::fs::{Attr, Cred, FsError, ReqId};
use common::msg::{FsOp, FsRep, FusedToRaftd};
use std::time::{Duration, Instant};

/// After this long, STATFS and the root's GETATTR are answered from memory, so that df(1) and path
/// lookups do not hang when raftd does.
pub(super) const FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(5);

/// Exits because a response has the wrong type: raftd has a bug or another protocol version.
pub(super) fn unexpected_response() -> ! {
    fatalx!("raftd: response does not match its request: exiting")
}

/// The attributes in a response that must have some.  Exits if it is of another type.
pub(super) fn attr_of(rep: FsRep) -> Attr {
    match rep {
        FsRep::Attr(attr) | FsRep::Entry { attr, .. } | FsRep::Opened { attr, .. } => attr,
        _ => unexpected_response(),
    }
}

impl State {
    /// Whether a request that needs a quorum waits for one, rather than failing at once or using
    /// the local state.
    pub(super) fn waits_for_quorum(&self, mount: &Mount) -> bool {
        self.quorum || mount.wait
    }

    /// The error with which fused itself refuses `op`, if it is a mutation that must not be sent.
    /// That is `ReadOnly` on a read-only mount, or without a quorum unless the mount waits for one.
    /// It is `Io` if the node is in no cluster, or too many requests are already waiting for raftd
    /// to return.
    pub(super) fn local_refusal(&self, mount: &Mount, op: &FsOp) -> Option<FsError> {
        if !op.is_mutation() {
            None
        } else if mount.read_only || !self.waits_for_quorum(mount) {
            Some(FsError::ReadOnly)
        } else if self.takeover.is_outside_cluster || self.takeover.is_full() {
            Some(FsError::Io)
        } else {
            None
        }
    }
}

impl Ops {
    /// The time at which a request that begins now times out.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.mount.timeout
    }

    /// The deadline of a request, shortened if a `cached` result can stand in for the response.
    pub(super) fn fallback_deadline(&self, cached: bool) -> Instant {
        if cached {
            Instant::now() + FALLBACK_TIMEOUT.min(self.mount.timeout)
        } else {
            self.deadline()
        }
    }

    pub(super) fn request(&self, cred: Cred, op: FsOp, then: impl OnResponse) {
        self.request_until(self.deadline(), cred, op, then);
    }

    /// Sends `op` to raftd without blocking.  `then` is called once: with the response, with a
    /// timeout at `end`, or at once if fused itself refuses the operation.
    pub(super) fn request_until(&self, end: Instant, cred: Cred, op: FsOp, then: impl OnResponse) {
        let mut state = lock(&self.state);
        if let Some(e) = state.local_refusal(&self.mount, &op) {
            drop(state);
            return then(self, Response::local(Ticket::until(end), 0, Err(e)));
        }
        let then = Completion::Callback(Box::new(then));
        let id = self.register(&mut state, end, &op, then);
        drop(state);
        self.control.send(&FusedToRaftd::Req { id, cred, op });
    }

    /// Sends `op`, to which raftd does not respond.
    pub(super) fn send_oneway(&self, op: FsOp) {
        let id = ReqId(0);
        let cred = Cred::default();
        self.control.send(&FusedToRaftd::Req { id, cred, op });
    }

    /// Enters `op` in the in-flight table; the caller then sends it with the returned ID.  An `op`
    /// with side effects is stored too, to clean up if its response arrives after the timeout.
    pub(super) fn register(
        &self,
        state: &mut State,
        deadline: Instant,
        op: &FsOp,
        then: Completion,
    ) -> ReqId {
        let takes_reference = op.describe().pins || matches!(op, FsOp::Lock { .. });
        debug_assert!(state.local_refusal(&self.mount, op).is_none());
        let has_effect = op.is_mutation() || takes_reference;
        if has_effect {
            state.takeover.count_held(op);
        }
        let request = InflightRequest {
            deadline,
            completion: then,
            op: has_effect.then(|| op.clone()),
        };
        let id = state.inflight.insert(request);
        self.arm_timer(state, deadline);
        id
    }

    /// Wakes the timer thread if `deadline` is earlier than the one that it waits for.
    pub(super) fn arm_timer(&self, state: &mut State, deadline: Instant) {
        if state.inflight.timer_deadline.is_none_or(|at| at > deadline) {
            state.inflight.timer_deadline = Some(deadline);
            self.timer.notify_one();
        }
    }

    pub(super) fn set_deadline(&self, state: &mut State, id: ReqId, deadline: Instant) {
        if let Some(mut request) = state.inflight.remove(id) {
            request.deadline = deadline;
            self.arm_timer(state, deadline);
            state.inflight.reinsert(id, request);
        }
    }

    /// Makes all requests time out by `deadline`, except the waits for locks.
    pub fn limit_requests(&self, deadline: Instant) {
        let mut state = lock(&self.state);
        let waits = state.locks.waiting_requests();
        let later = state.inflight.iter().filter(|(_, r)| r.deadline > deadline);
        let ids = later.map(|(id, _)| id);
        for id in Vec::from_iter(ids.filter(|id| !waits.contains(id))) {
            self.set_deadline(&mut state, id, deadline);
        }
    }

    /// Stores `then` until `resume_reply` is called with the returned ID, or until the deadline of
    /// `ticket`, when it gets EIO; so this also serves as a timer.
    pub(super) fn defer_reply(
        &self,
        state: &mut State,
        ticket: Ticket,
        then: impl OnResume,
    ) -> ReqId {
        let Ticket { id, deadline } = ticket;
        let request = InflightRequest {
            deadline,
            completion: Completion::Deferred(Box::new(then)),
            op: None,
        };
        let id = match id {
            ReqId(0) => state.inflight.insert(request),
            id => state.inflight.reinsert(id, request),
        };
        self.arm_timer(state, deadline);
        id
    }

    /// Runs the deferred reply `id`, unless it has timed out.
    pub fn resume_reply(&self, id: ReqId) {
        let request = lock(&self.state).inflight.remove(id);
        if let Some(Completion::Deferred(then)) = request.map(|request| request.completion) {
            then(self, Ok(()));
        }
    }

    pub fn resume_replies(&self, ids: Vec<ReqId>) {
        ids.into_iter().for_each(|id| self.resume_reply(id));
    }

    /// The timer thread: fails each request whose deadline has passed.
    pub(super) fn run_timer(&self) {
        let mut state = lock(&self.state);
        loop {
            let now = Instant::now();
            if let Some((id, request)) = state.inflight.expire(now) {
                drop(state);
                let deadline = request.deadline;
                let response = Response::local(Ticket { id, deadline }, 0, Err(FsError::TimedOut));
                self.complete(request.completion, response);
                state = lock(&self.state);
                continue;
            }
            let next = state.inflight.next_deadline();
            state.inflight.timer_deadline = next;
            state = match next {
                Some(at) => wait_timeout(&self.timer, state, at.saturating_duration_since(now)),
                None => wait(&self.timer, state),
            };
        }
    }

    /// Waits up to `limit` for all responses.  Called after the unmount, which flushes mapped
    /// pages: writes that are still queued in fused would be lost at exit.
    pub fn drain(&self, limit: Duration) {
        let until = Instant::now() + limit;
        while !lock(&self.state).inflight.is_empty() && Instant::now() < until {
            std::thread::sleep(DRAIN_POLL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::InodeNo;

    #[test]
    fn only_mutations_need_a_quorum() {
        let ino = InodeNo(2);
        let mutations = [
            FsOp::Unlink {
                parent: ino,
                name: b"x".to_vec(),
            },
            FsOp::Setattr {
                ino,
                set: common::fs::SetAttr::default(),
                early: false,
                owner: None,
            },
        ];
        assert!(mutations.iter().all(FsOp::is_mutation));
        let reads = [
            FsOp::Open {
                ino,
                write: true,
                looked_up: common::msg::LookedUp::Unpinned,
            },
            FsOp::Getattr { ino },
            FsOp::Fsync { ino },
            FsOp::Release { ino },
            FsOp::Statfs,
        ];
        assert!(!reads.iter().any(FsOp::is_mutation));
    }
}
