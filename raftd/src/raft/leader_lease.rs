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

//! The leader lease, which lets the leader answer reads without a round of heartbeats.
//!
//! A follower that acknowledges a request votes for no other candidate for `LEADER_LEASE`.  So no
//! other leader can be elected for that long after the send time of the latest request that a
//! majority has acknowledged.  A leadership transfer or a system suspend voids the lease.

use super::config::Raft;
use super::read_lease::{Cause, GrantedLeases, HeldLease, delegated_to_others};
use super::round::Rounds;
use crate::env::clock::{Instant, boottime};
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::peer::Peers;
use crate::store::types::LogId;
use crate::util::Mutex;
use common::fs::NodeId;
use common::timing::LEADER_LEASE;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// A suspend shorter than this cannot have cost the lease.
const SUSPEND_MIN: Duration = Duration::from_millis(50);
/// A leader stops its heartbeats when their answers have been too late for a lease for this long.
const LATE_MAX: Duration = Duration::from_secs(5);

// `check_quorum` counts a quorum as late if its last acknowledgement is older than LEADER_LEASE but
// newer than LATE_MAX, so that range must not be empty.
const _: () = assert!(LEADER_LEASE.as_millis() < LATE_MAX.as_millis());

/// The state of the leader lease and the read leases, in both roles.  It is created before
/// openraft starts, because the network and the apply callback write to it.
pub struct Leases {
    pub peers: Arc<Peers>,
    pub granted: GrantedLeases,
    pub held: Arc<HeldLease>,
    pub(super) rounds: Rounds,
    /// The last entry that this node, as the leader, has offered for an early commit.
    pub(super) last_offer: Mutex<Option<LogId>>,
    /// Signalled when this node, as a follower, is to request such an offer.
    pub(super) offer_wanted: Notify,
    /// The highest index that this node has applied, or has reported to a follower as committed.
    /// While this node leads, no caller anywhere has been acknowledged beyond it, except for an
    /// early commit.
    acked_index: AtomicU64,
    /// The last term in which this node began a leadership transfer, which voids its lease.
    transfer_term: AtomicU64,
    /// Held for the duration of a leadership transfer.
    pub(super) transferring: tokio::sync::Mutex<()>,
    /// Held from the last check of a batch against the read leases until openraft has that batch.
    pub(super) submitting: tokio::sync::Mutex<()>,
    /// The last result of `check_quorum`: a quorum is out of reach.
    in_minority: AtomicBool,
    /// Set by `check_quorum`: for LATE_MAX, no quorum has answered in time to renew the lease.
    is_quorum_late: AtomicBool,
    /// Since when every `check_quorum` has found the quorum too slow for a lease.
    late_since: Mutex<Instant>,
    /// Signalled at each acknowledgement from a follower.
    acks: watch::Sender<()>,
    /// When this node last heard from a leader that it follows.
    leader_contact: Mutex<Option<Instant>>,
    clock: Mutex<ClockSample>,
}

impl Leases {
    pub fn new(peers: Arc<Peers>) -> Arc<Leases> {
        Arc::new(Leases {
            peers,
            granted: GrantedLeases::default(),
            held: Arc::default(),
            rounds: Rounds::default(),
            last_offer: Mutex::default(),
            offer_wanted: Notify::new(),
            acked_index: AtomicU64::new(0),
            transfer_term: AtomicU64::new(0),
            transferring: tokio::sync::Mutex::default(),
            submitting: tokio::sync::Mutex::default(),
            in_minority: AtomicBool::new(false),
            is_quorum_late: AtomicBool::new(false),
            late_since: Mutex::new(Instant::now()),
            acks: watch::Sender::new(()),
            leader_contact: Mutex::default(),
            // The first suspend may come before the first read.
            clock: Mutex::new(ClockSample {
                monotonic: Instant::now(),
                boottime: boottime().unwrap_or_default(),
                trusted_from: Instant::now(),
            }),
        })
    }

    /// On the leader: returns when no read lease covers what `ops` may change, apart from what
    /// `cause` exempts.
    pub async fn narrow_for(&self, raft: &Raft, cause: Cause, ops: &[&Op]) {
        // `narrow` returns true if it has waited, and new leases may have been granted meanwhile.
        while self
            .granted
            .narrow(raft, &self.peers, &self.held, cause, ops)
            .await
        {}
    }

    /// Excludes the write delegations of other nodes from this node's lease.  Each includes
    /// numbers for new inodes, which are chosen only in apply, after the leader has narrowed the
    /// leases.  Those inodes do not exist yet, so there is no TTL to wait for.
    pub fn exclude_delegated(&self) {
        let me = &self.peers.me;
        let scope = delegated_to_others(&me.store.meta().read(), me.node);
        let scope = scope.unwrap_or_else(|_| CacheScope::both(InodeSet::all()));
        self.held.exclude(&scope.into());
    }

    /// Raises the leader's read index.  Call it before a caller gets the result of entry `index`,
    /// and before a follower learns of its commit; otherwise a later read could miss that entry.
    pub fn raise_acked_index(&self, index: u64) {
        self.acked_index.fetch_max(index, Ordering::SeqCst);
    }

    /// The index that a linearizable read has to wait for, if this node is the leader.
    pub fn acked_index(&self) -> u64 {
        self.acked_index.load(Ordering::SeqCst)
    }

    /// Voids the leader lease for the rest of `term`: the target of a leadership transfer is
    /// elected without waiting for the lease to end.
    pub fn void_for_transfer(&self, term: u64) {
        self.transfer_term.store(term, Ordering::SeqCst);
    }

    /// Whether this node has begun a leadership transfer in `term`, which voids its leader lease.
    pub fn began_transfer(&self, term: u64) -> bool {
        self.transfer_term.load(Ordering::SeqCst) == term
    }

    pub(super) fn note_leader_contact(&self) {
        *self.leader_contact.lock() = Some(Instant::now());
    }

    /// The time since this node last heard from a leader; `Duration::MAX` if it never has.
    pub fn since_leader_contact(&self) -> Duration {
        let contact = *self.leader_contact.lock();
        contact.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Whether to send no heartbeat to `id`.  A leader without a quorum stops them to live
    /// followers, which refuse to vote while they hear a leader; a new leader may need their votes.
    /// A leader with a late quorum cannot serve, and sends none, so that another node is elected.
    pub(crate) fn withholds_heartbeat(&self, id: NodeId) -> bool {
        self.is_quorum_late.load(Ordering::Relaxed)
            || self.in_minority.load(Ordering::Relaxed)
                && self.peers.view(id).is_some_and(|peer| peer.up)
    }

    /// The latest time at which this node is known to have been the leader of `term`: a majority
    /// has acknowledged requests that were sent then or later.  During a membership change `voters`
    /// has two sets, and both need a majority.
    pub fn quorum_acked_at(&self, term: u64, voters: &[BTreeSet<NodeId>]) -> Option<Instant> {
        let now = Instant::now();
        let acked_at = |id: &NodeId| match self.peers.last_ack(*id) {
            _ if *id == self.peers.me.node => Some(now),
            Some((of, at)) if of == term => Some(at),
            _ => None,
        };
        let majority = |set: &BTreeSet<NodeId>| {
            let mut at: Vec<Option<Instant>> = set.iter().map(acked_at).collect();
            at.sort();
            // This time and the later ones are a majority.
            at.get(set.len().checked_sub(1)? / 2).copied().flatten()
        };
        voters.iter().map(majority).min().flatten()
    }

    /// Records that follower `id` has acknowledged a request sent at `sent`, which may extend the
    /// leader lease, and wakes the reads that wait for that.
    pub(super) fn note_ack(&self, id: NodeId, term: u64, sent: Instant) {
        self.peers.note_ack(id, term, sent);
        self.acks.send_replace(());
    }

    pub(super) fn watch_acks(&self) -> watch::Receiver<()> {
        self.acks.subscribe()
    }

    /// Records for `withholds_heartbeat` whether a majority of `voters` is out of reach or late.
    /// `term` is None unless this node leads.
    pub fn check_quorum(&self, term: Option<u64>, voters: &[BTreeSet<NodeId>]) {
        let acked_at = term.and_then(|term| self.quorum_acked_at(term, voters));
        let age = acked_at.map_or(Duration::MAX, |at| at.elapsed());
        let in_minority = self.peers.lacks_quorum(voters);
        // Very late replies are discarded, so the followers seem down.  Count that as late, or they
        // would keep getting heartbeats.
        let is_unanswered = term.is_some() && in_minority;
        let mut late_since = self.late_since.lock();
        // If no other leader is elected, heartbeats resume once `age` has grown and pings succeed.
        if !(LEADER_LEASE..LATE_MAX).contains(&age) && !is_unanswered {
            *late_since = Instant::now();
        }
        let is_late = late_since.elapsed() > LATE_MAX;
        self.is_quorum_late.store(is_late, Ordering::Relaxed);
        self.in_minority.store(in_minority, Ordering::Relaxed);
    }

    /// Whether the machine woke from a suspend less than one lease ago.  The lease is measured on a
    /// clock that stops during a suspend, so it could seem valid long after it has expired.
    pub(super) fn was_suspended(&self) -> bool {
        let Ok(boottime) = boottime() else {
            return true;
        };
        let now = Instant::now();
        let mut clock = self.clock.lock();
        let slept = boottime
            .saturating_sub(clock.boottime)
            .saturating_sub(now.saturating_duration_since(clock.monotonic));
        if slept > SUSPEND_MIN {
            *clock = ClockSample {
                monotonic: now,
                boottime,
                trusted_from: now + LEADER_LEASE,
            };
        }
        now < clock.trusted_from
    }
}

/// The monotonic and the boot clock at one moment, and the time from which the lease is trusted.
struct ClockSample {
    monotonic: Instant,
    boottime: Duration,
    trusted_from: Instant,
}
