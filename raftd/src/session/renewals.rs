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

//! Decides from when each read barrier of keepalive.rs renews the lock lease.
//!
//! The request tells the leader that start, and the leader counts from no later one.  The two sides
//! therefore agree on the end of the lease, however far this node is behind:
//!
//! ```text
//! this node                            the lease starts        and takes effect
//! has applied every earlier answer     with the request        when the answer is applied
//! is behind, and has a lease           with the last request   with the answer, if the lease
//!                                      whose answer is applied   has not ended meanwhile
//! is behind by less than half a lease  with the request        when the answer is applied
//! is further behind                    not at all
//! ```
//!
//! An answer must normally be applied first, because the log up to it may have taken locks away.
//! The second row is safe without that: no leader expires a lease that its holder still has.
//!
//! A request that has timed out may still have reached the leader.  So the next one counts as that
//! of a node that is behind, or a node whose answers are all late would keep its locks for good.

use super::lease::{Lease, SentAt};
use std::collections::VecDeque;

/// The most barriers that wait for the apply: those of some minutes.
const AWAITED_MAX: usize = 1024;

/// A read barrier that the leader has answered.
#[derive(Clone, Copy)]
pub(super) struct Barrier {
    pub index: u64,
    pub sent: SentAt,
    /// The start of the lease that the request has named.
    pub start: Option<SentAt>,
}

#[derive(Default)]
pub(super) struct Renewals {
    /// The barriers whose index is not applied yet, oldest first.
    awaited: VecDeque<Barrier>,
    /// When the last barrier was sent that has been applied and has found the session in force.
    confirmed: Option<SentAt>,
    /// The last request has got no answer in time.
    has_missed: bool,
}

impl Renewals {
    /// The start of the lease for a request that is `sent` now; None if it is to renew nothing.
    pub fn start_for(&self, sent: SentAt, lease: &Lease) -> Option<SentAt> {
        match self.awaited.front() {
            _ if self.has_missed => self.confirmed,
            None => Some(sent),
            Some(_) if lease.is_valid() => self.confirmed,
            Some(oldest) => (sent.since(oldest.sent) < lease.length() / 2).then_some(sent),
        }
    }

    /// Records that a request has timed out.  Before the first barrier, there is no lease to end.
    pub fn missed(&mut self) {
        self.has_missed = self.confirmed.is_some();
    }

    /// Whether the last request has timed out, so that the next one cannot renew in full.
    pub fn has_missed(&self) -> bool {
        self.has_missed
    }

    /// Records the leader's answer, and extends `lease` if that need not wait for the apply.
    pub fn answered(&mut self, barrier: Barrier, lease: &Lease) {
        let is_confirmed = |start: &SentAt| Some(*start) <= self.confirmed;
        if let Some(start) = barrier.start.filter(is_confirmed)
            && lease.is_valid()
        {
            lease.renew(start);
        }
        self.has_missed = false;
        self.awaited.truncate(AWAITED_MAX - 1);
        self.awaited.push_back(barrier);
    }

    /// The index that the oldest barrier waits for.
    pub fn awaited_index(&self) -> Option<u64> {
        self.awaited.front().map(|barrier| barrier.index)
    }

    /// Removes and returns the oldest barrier, whose index must be applied.
    pub fn take_applied(&mut self) -> Option<Barrier> {
        self.awaited.pop_front()
    }

    /// Extends `lease` by an applied barrier that has found the session in force.
    pub fn confirm(&mut self, barrier: Barrier, lease: &Lease) {
        self.confirmed = Some(barrier.sent);
        if let Some(start) = barrier.start {
            lease.renew(start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const S: Duration = Duration::from_secs(1);

    /// Has the leader answer a request that was sent `age` seconds ago.
    fn ask(renewals: &mut Renewals, lease: &Lease, age: u32) -> Barrier {
        let sent = SentAt::ago(age * S);
        let start = renewals.start_for(sent, lease);
        let index = 1;
        let barrier = Barrier { index, sent, start };
        renewals.answered(barrier, lease);
        barrier
    }

    fn apply(renewals: &mut Renewals, lease: &Lease) {
        let barrier = renewals.take_applied().unwrap();
        renewals.confirm(barrier, lease);
    }

    #[test]
    fn a_node_that_is_behind_relies_only_on_what_the_leader_knows() {
        let lease = Lease::new(100 * S);
        let mut renewals = Renewals::default();
        let first = ask(&mut renewals, &lease, 9);
        assert!(!lease.is_valid(), "not applied yet");
        apply(&mut renewals, &lease);
        let until = lease.until();
        let [second, third, _] = [8, 7, 6].map(|age| ask(&mut renewals, &lease, age));
        assert!(second.start == Some(second.sent) && third.start == Some(first.sent));
        assert_eq!(lease.until(), until);
        apply(&mut renewals, &lease);
        let until = lease.until();
        apply(&mut renewals, &lease);
        assert_eq!(lease.until(), until, "the leader has yet to hear of it");
        assert!(ask(&mut renewals, &lease, 0).start == Some(third.sent));
        assert!(lease.until() > until);
    }

    #[test]
    fn requests_with_late_answers_renew_nothing() {
        let lease = Lease::new(100 * S);
        let mut renewals = Renewals::default();
        let first = ask(&mut renewals, &lease, 9);
        apply(&mut renewals, &lease);
        renewals.missed();
        assert!(ask(&mut renewals, &lease, 1).start == Some(first.sent));
        apply(&mut renewals, &lease);
        let next = ask(&mut renewals, &lease, 0);
        assert!(next.start == Some(next.sent));
    }

    #[test]
    fn an_ended_lease_is_renewed_only_by_the_apply() {
        let lease = Lease::new(4 * S);
        let mut renewals = Renewals::default();
        ask(&mut renewals, &lease, 9);
        let [near, far] = [8, 1].map(|age| ask(&mut renewals, &lease, age));
        assert!(near.start.is_some() && far.start.is_none());
        (0..3).for_each(|_| apply(&mut renewals, &lease));
        // The lease was valid at the request, and has ended before the answer.
        let start = Some(far.sent);
        renewals.answered(Barrier { start, ..far }, &lease);
        assert!(!lease.is_valid());
        apply(&mut renewals, &lease);
        assert!(lease.is_valid());
    }
}
