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

//! The window of pending proposals: their order, batching, and when to resend or probe.

use super::journal::{Journal, Receipt, Slot};
use crate::env::clock::Instant;
use crate::env::tuning::Tunable;
use crate::fs::op::{Op, Origin};
use crate::fs::payload::Payload;
use crate::fs::service::ServiceNo;
use crate::fs::{Outcome, Verdict, batch};
use crate::peer::link::Link;
use crate::peer::wire::Proposal;
use common::fatalx;
use common::fs::{FsError, InodeNo, SessionId, Time};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// Limits on one batch of proposals to the leader.
const BATCH_OPS: usize = batch::GROUP_MAX as usize;
const BATCH_BYTES: usize = 1 << 20;
/// Limit on the operations and payloads that are joined into one log entry.  A single operation may
/// be larger.
const ENTRY_BYTES: usize = 64 << 10;
/// A probe is sent after this long without a result: openraft silently drops a
/// proposal that reaches it just as its lease expires.  Doubled for each further probe.
const STALL_MIN: Duration = Duration::from_secs(1);
const STALL_MAX: Duration = Duration::from_secs(16);
/// The first probe also waits until a batch could have crossed a link this slow, in bytes a second.
const SLOW_LINK: usize = 256 << 10;

/// Called once with the log index and the result of an operation when this node has applied it, or
/// with index 0 and an error if the operation is abandoned.
pub type Done = Box<dyn FnOnce(u64, Outcome) + Send>;

/// Identifies one connection of a fused or dfsctl.  No other raftd of this node uses the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientId(pub u64);

/// An operation's share of the window, which is returned when the operation is resolved.
pub struct Permit {
    pub(super) _ops: OwnedSemaphorePermit,
    pub(super) _bytes: Option<OwnedSemaphorePermit>,
    pub(super) bulk: Option<super::bulk::BulkPermit>,
}

/// What is known of an operation that is acknowledged before its commit.
#[derive(Clone, Copy)]
pub struct Speculative {
    /// Its number among such operations.
    pub number: u64,
    pub predicted: Receipt,
    /// The directory in which it changes something.
    pub dir: InodeNo,
}

/// An operation that is queued and not yet resolved.
pub struct Pending {
    pub op: Op,
    pub payload: Payload,
    pub queued: Instant,
    pub deadline: Instant,
    pub done: Option<Done>,
    pub permit: Option<Permit>,
    pub client: Option<ClientId>,
    pub is_unprivileged: bool,
    pub is_postponable: bool,
    pub service: Option<ServiceNo>,
    pub speculative: Option<Speculative>,
    /// Where its result is recorded, if a mount has requested it.
    pub slot: Option<Slot>,
    /// It stands for a proposal of the previous raftd (resume.rs).
    pub is_filler: bool,
}

/// The pending operations of this node's session, which have consecutive seqs.
pub struct Window {
    pub session: Option<SessionId>,
    /// The seq of the first pending operation; all earlier ones are resolved.
    pub first: u64,
    pub pending: VecDeque<Pending>,
    /// The last seq that has been sent on the current route.
    pub sent: u64,
    /// This node is the leader, and no operation is in flight on an older route.
    pub local: bool,
    /// The link to a remote leader, if no operation is in flight on an older route.
    pub link: Option<Arc<Link>>,
    /// The sending task or a caller has taken a batch and not finished sending it.
    pub sending: bool,
    /// The seq from which the last Gap verdict asked for a resend.
    pub gap: Option<u64>,
    /// Seq of the latest probe, if nothing was resent after it was queued.
    pub probe: Option<u64>,
    /// The first pending operation was refused because of another node's delegation.
    pub blocked: bool,
    /// The leader's timestamp on this session's last entry, and when that entry was applied.
    /// `last_time` is the last estimate of the leader's clock that was made from it.
    pub clock: (Time, Instant),
    pub last_time: Time,
    /// The time until which unsent operations that no caller awaits are held back.
    pub delay_until: Option<Instant>,
    /// The number of threads that end that delay in place of the sending task (timer.rs).
    pub timers: usize,
    /// Incremented whenever `sent` is set back, so that a send in progress does not advance it.
    pub rewinds: u64,
    pub journal: Journal,
    /// The slots whose fillers were executed in their place.
    pub skipped: Vec<Slot>,
}

impl Window {
    pub fn new(journal: Journal) -> Window {
        Window {
            session: None,
            first: 1,
            pending: VecDeque::new(),
            sent: 0,
            local: false,
            link: None,
            timers: 0,
            sending: false,
            gap: None,
            probe: None,
            blocked: false,
            clock: (Time::default(), Instant::now()),
            last_time: Time::default(),
            delay_until: None,
            rewinds: 0,
            journal,
            skipped: Vec::new(),
        }
    }

    /// Handles the state machine's verdict on operation `seq`.  If that was executed and is the
    /// first pending one, removes it and returns it with its result.  After Gap (an earlier
    /// proposal is missing) or Blocked (by another node's delegation), sets `sent` back to resend.
    pub fn resolve(&mut self, seq: u64, verdict: &Verdict) -> Option<(Pending, Outcome)> {
        let outcome = match verdict {
            Verdict::Done(outcome) | Verdict::Duplicate(Some(outcome)) => Some(outcome),
            Verdict::Duplicate(None) if self.awaits_filler() => None,
            Verdict::Duplicate(None) => return None,
            Verdict::Gap { expected } => {
                // Resend once for a burst of equal gaps, and again if a probe shows that the resend
                // was lost.
                if self.gap.replace(*expected) != Some(*expected) || self.probe == Some(seq) {
                    self.probe = None;
                    self.sent = self.sent.min(expected.saturating_sub(1));
                    self.rewinds += 1;
                }
                return None;
            }
            Verdict::Blocked { .. } => {
                // The operations sent after it will get a Gap, which needs no further resend.
                self.blocked = true;
                self.gap = Some(seq);
                self.probe = None;
                self.sent = self.sent.min(seq.saturating_sub(1));
                self.rewinds += 1;
                return None;
            }
            // mount/ahead/loss.rs replaces the operation with a Nop.
            Verdict::DelegationLost => return None,
            Verdict::SessionEnded => fatalx!("session retired: another raftd runs as this node"),
        };
        // The previous raftd's entries may have been applied before this one resumed the session.
        // A number that was never issued comes from a faulty peer.
        debug_assert!(
            seq <= self.first || seq > self.last() || self.awaits_filler(),
            "results out of order"
        );
        if seq != self.first {
            return None;
        }
        let pending = self.pending.pop_front()?;
        // A refused operation is also resolved if it has expired into a Nop.
        self.blocked = false;
        match (pending.slot, outcome) {
            _ if pending.is_filler => self.record_filler(&pending, outcome),
            (Some(slot), Some(outcome)) => slot.record(outcome.into()),
            _ => {}
        }
        self.first += 1;
        self.journal.resolved(self.first);
        self.sent = self.sent.max(seq);
        Some((pending, outcome.cloned().unwrap_or(Err(FsError::Io))))
    }

    /// Marks all pending operations as unsent, after a change of leader or a possible loss.
    pub fn rewind(&mut self) {
        self.sent = self.first - 1;
        self.local = false;
        self.link = None;
        self.gap = None;
        self.probe = None;
        self.rewinds += 1;
    }

    /// Queues a Nop, whose Gap verdict causes a resend if the leader has dropped a proposal.
    fn queue_probe(&mut self) {
        self.pending.push_back(Pending::internal(Op::Nop));
        self.probe = Some(self.last());
    }

    /// Whether the unsent operations are still being held back to form a batch.
    pub fn is_delayed(&self) -> bool {
        self.delay_until.is_some_and(|until| Instant::now() < until)
    }

    /// The number of unsent operations, and the payload bytes of the newest `few` of them.
    pub fn unsent(&self, few: usize) -> (usize, usize) {
        let skip = (self.sent + 1).saturating_sub(self.first) as usize;
        let unsent = self.pending.len().saturating_sub(skip);
        let bytes = self.pending.iter().rev().take(unsent.min(few));
        (unsent, bytes.map(|p| p.payload.len as usize).sum())
    }

    /// The sequence number of the newest operation that was queued.
    pub fn last(&self) -> u64 {
        self.first + self.pending.len() as u64 - 1
    }

    /// The next proposals for the leader, and the last sequence number in them.  Consecutive
    /// operations are joined into one log entry where possible.  While another node's write
    /// delegation blocks this node, the batch ends before the first mutation.  The journal records
    /// them as possibly sent.
    pub fn batch(&self) -> (Vec<Proposal>, Option<u64>) {
        debug_assert!(self.sent <= self.last(), "an issued seq is never dropped");
        let Some(session) = self.session else {
            return (Vec::new(), None);
        };
        let skip = (self.sent + 1).saturating_sub(self.first) as usize;
        let mut bytes = 0;
        let mut last = None;
        let mut group_bytes = 0;
        let mut groups: Vec<Vec<&Pending>> = Vec::new();
        for (i, p) in self.pending.iter().enumerate().skip(skip).take(BATCH_OPS) {
            let len = p.payload.len as usize + p.op.body_len();
            bytes += len;
            group_bytes += len;
            let is_blocked = self.blocked && p.op.is_mutation();
            if is_blocked || bytes > BATCH_BYTES && last.is_some() {
                break;
            }
            last = Some(self.first + i as u64);
            let can_join = |q: &&Pending| p.can_join(q);
            let is_joinable = |group: &&mut Vec<&Pending>| group.last().is_some_and(can_join);
            match groups.last_mut().filter(is_joinable) {
                Some(group) if group_bytes <= Tunable::BatchEntryBytes.or(ENTRY_BYTES) => {
                    group.push(p)
                }
                _ => {
                    groups.push(vec![p]);
                    group_bytes = len;
                }
            }
        }
        self.journal.record_sent(last.unwrap_or(0));
        let mut origin = Origin {
            session,
            seq: self.first + skip as u64,
            acked: self.first - 1,
        };
        let proposal = |group: Vec<&Pending>| {
            let mut first = origin;
            if group.iter().any(|p| p.is_unprivileged) {
                first.acked |= Origin::UNPRIVILEGED;
            }
            if matches!(group[..], [only] if only.is_postponable) {
                first.acked |= Origin::POSTPONABLE;
            }
            // A group has one client.
            let service = group.first().and_then(|p| p.service);
            first.acked |= service.map_or(0, Origin::service_flags);
            origin.seq += group.len() as u64;
            let (op, payload) = join_group(&group);
            Proposal {
                origin: Some(first),
                op,
                payload,
            }
        };
        (groups.into_iter().map(proposal).collect(), last)
    }
}

impl Pending {
    /// An operation whose result nobody awaits.
    pub fn internal(op: Op) -> Pending {
        Pending {
            op,
            payload: Payload::none(),
            queued: Instant::now(),
            deadline: Instant::now(),
            done: None,
            permit: None,
            client: None,
            is_unprivileged: false,
            is_postponable: false,
            service: None,
            speculative: None,
            slot: None,
            is_filler: false,
        }
    }

    /// Turns the operation into a Nop, which keeps its sequence number, and returns its callback.
    pub fn abandon(&mut self) -> Option<Done> {
        self.op = Op::Nop;
        self.payload = Payload::none();
        self.permit = None;
        if let Some(slot) = self.slot.take() {
            slot.abandon();
        }
        self.done.take()
    }

    /// Whether this operation can follow `other` in one log entry.  Both must have the same client
    /// and privilege, and be either speculative under one delegation or fit for an `Op::Group`.
    fn can_join(&self, other: &Pending) -> bool {
        let fit = match (&self.op, &other.op) {
            (Op::Batch { delegation: a, .. }, Op::Batch { delegation: b, .. }) => a == b,
            (a, b) => batch::may_follow(b, a),
        };
        fit && self.client == other.client && self.is_unprivileged == other.is_unprivileged
    }
}

/// Concatenates the payloads of pending operations, which are always in memory.
pub fn concat<'p>(payloads: impl Iterator<Item = &'p Payload> + Clone) -> Payload {
    let payloads = payloads.filter(|payload| payload.len > 0);
    match payloads.clone().count() {
        0 | 1 => payloads.clone().next().cloned().unwrap_or_default(),
        _ => {
            let bytes = payloads.filter_map(|payload| payload.bytes().ok());
            Payload::new(bytes.collect::<Vec<_>>().concat().into())
        }
    }
}

/// One log entry's operation and payload: a single operation, several `Op::Batch` concatenated, or
/// an `Op::Group`.
fn join_group(group: &[&Pending]) -> (Op, Payload) {
    let op = match group {
        [] => Op::Nop,
        [only] => only.op.clone(),
        [
            Pending {
                op: Op::Batch { delegation, .. },
                ..
            },
            ..,
        ] => {
            let items = group.iter().flat_map(|p| match &p.op {
                Op::Batch { items, .. } => items.as_slice(),
                _ => &[],
            });
            let delegation = *delegation;
            let items = items.copied().collect();
            Op::Batch { delegation, items }
        }
        _ => batch::group(group.iter().map(|p| (&p.op, p.payload.len)))
            .unwrap_or_else(|e| fatalx!("cannot encode a proposal: {e}")),
    };
    (op, concat(group.iter().map(|p| &p.payload)))
}

/// Decides when to send a probe.
pub struct Stall {
    /// The value of `Window::first` at the last result.
    first: u64,
    /// The time of the last result or probe.
    since: Instant,
    limit: Duration,
}

impl Stall {
    pub fn new(first: u64, since: Instant) -> Stall {
        Stall {
            first,
            since,
            limit: STALL_MIN,
        }
    }

    /// Queues a probe, a Nop whose result reveals lost proposals, if sent operations have had no
    /// result for `limit` plus the time that their payloads take on a SLOW_LINK.  Doubles `limit`.
    pub fn probe_if_due(&mut self, window: &mut Window, now: Instant) {
        let awaits_result = window.sent >= window.first && !window.blocked;
        if window.first != self.first || !awaits_result {
            *self = Stall::new(window.first, now);
            return;
        }
        let Some(late) = now.duration_since(self.since).checked_sub(self.limit) else {
            return;
        };
        let bytes: usize = window.pending.iter().map(|p| p.payload.len as usize).sum();
        if late.as_secs() >= (bytes.min(BATCH_BYTES) / SLOW_LINK) as u64 {
            window.queue_probe();
            self.since = now;
            self.limit = STALL_MAX.min(2 * self.limit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_sent() -> Window {
        let mut window = Window::new(Journal::for_test());
        (0..3).for_each(|_| window.queue_probe());
        window.sent = 3;
        window.probe = None;
        window
    }

    #[test]
    fn a_stall_sends_probes_and_resends_nothing() {
        let mut window = three_sent();
        let start = Instant::now();
        let mut stall = Stall::new(1, start);
        let mut probes = Vec::new();
        for second in 0..50 {
            stall.probe_if_due(&mut window, start + Duration::from_secs(second));
            if window.sent < window.last() {
                probes.push(second);
                window.sent += 1;
            }
        }
        assert_eq!(probes, [1, 3, 7, 15, 31, 47]);
        assert_eq!(window.rewinds, 0);
    }

    #[test]
    fn a_probe_finds_a_lost_resend() {
        let mut window = three_sent();
        let gap = Verdict::Gap { expected: 1 };
        window.resolve(2, &gap);
        assert_eq!(window.sent, 0);
        window.sent = 3;
        window.resolve(3, &gap);
        assert_eq!(window.sent, 3, "one resend for a burst of gaps");
        window.queue_probe();
        window.sent = 4;
        window.resolve(4, &gap);
        assert_eq!(window.sent, 0);
    }
}
