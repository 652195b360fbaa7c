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

//! The leader lease.

use super::config::LEASE;
use super::read_lease::{Readers, Reading};
use crate::env::clock::{boottime, Instant};
use crate::peer::Peers;
use crate::util::Mutex;
use common::fs::NodeId;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A suspend shorter than this cannot have cost the lease.
const SUSPEND_MIN: Duration = Duration::from_millis(50);

/// The state of the leader lease and of the read leases, in both roles.  It is created before
/// openraft starts, because the network and the apply callback write to it.
pub struct Leases {
    pub peers: Arc<Peers>,
    /// The read leases that this node has granted as the leader.
    pub readers: Readers,
    /// The read lease that this node holds as a follower.
    pub reading: Reading,
    /// The highest index that this node has applied, or has reported to a follower as committed.
    /// While this node leads, no caller anywhere has been acknowledged beyond it.
    answered: AtomicU64,
    /// The last term in which this node began a leadership transfer, which voids its lease.
    handed_over: AtomicU64,
    /// Held for the duration of a leadership transfer.
    pub(super) handing_over: tokio::sync::Mutex<()>,
    /// The last result of `check_quorum`: a quorum is out of reach.
    in_minority: AtomicBool,
    /// Signalled at each acknowledgement from a follower.
    followed: watch::Sender<()>,
    /// When this node last heard from a leader that it follows.
    led: Mutex<Option<Instant>>,
}

impl Leases {
    pub fn new(peers: Arc<Peers>) -> Arc<Leases> {
        Arc::new(Leases {
            peers,
            readers: Readers::default(),
            reading: Reading::default(),
            answered: AtomicU64::new(0),
            handed_over: AtomicU64::new(0),
            handing_over: tokio::sync::Mutex::default(),
            in_minority: AtomicBool::new(false),
            followed: watch::Sender::new(()),
            led: Mutex::default(),
        })
    }

    /// To be called before a caller is answered by that entry, and before a peer
    /// is told that it is committed.
    pub fn will_answer(&self, index: u64) {
        self.answered.fetch_max(index, Ordering::SeqCst);
    }

    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::SeqCst)
    }

    pub fn hand_over(&self, term: u64) {
        self.handed_over.store(term, Ordering::SeqCst);
    }

    pub fn has_handed_over(&self, term: u64) -> bool {
        self.handed_over.load(Ordering::SeqCst) == term
    }

    pub(super) fn follows(&self) {
        *self.led.lock() = Some(Instant::now());
    }

    /// For how long no leader was heard.
    pub fn silent_for(&self) -> Duration {
        let led = *self.led.lock();
        led.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// A follower refuses its vote while it hears a leader, and a majority may need that
    /// vote.  So a leader in a minority sends heartbeats only to the nodes that it has lost.
    pub(crate) fn withholds_heartbeat(&self, id: NodeId) -> bool {
        self.in_minority.load(Ordering::Relaxed) && self.peers.view(id).is_some_and(|peer| peer.up)
    }

    /// The last moment at which this node is known to have led, in that term: a
    /// majority has answered what was sent then or later.  `members` is as
    /// openraft has it, two sets while they change.
    pub fn led_at(&self, term: u64, members: &[BTreeSet<NodeId>]) -> Option<Instant> {
        let now = Instant::now();
        let followed = |id: &NodeId| match self.peers.last_ack(*id) {
            _ if *id == self.peers.me.node => Some(now),
            Some((of, at)) if of == term => Some(at),
            _ => None,
        };
        let majority = |set: &BTreeSet<NodeId>| {
            let mut at: Vec<Option<Instant>> = set.iter().map(followed).collect();
            at.sort();
            // As many or more are not older.
            at.get(set.len().checked_sub(1)? / 2).copied().flatten()
        };
        members.iter().map(majority).min().flatten()
    }

    /// Records that a follower has acknowledged, in `term`, a request sent at `sent`.
    pub(super) fn followed(&self, id: NodeId, term: u64, sent: Instant) {
        self.peers.note_ack(id, term, sent);
        self.followed.send_replace(());
    }

    /// Returns a receiver that is signalled at each acknowledgement from a follower.
    pub(super) fn watch_followed(&self) -> watch::Receiver<()> {
        self.followed.subscribe()
    }

    /// Updates the flag on which `withholds_heartbeat` depends.
    pub fn check_quorum(&self, voters: &[BTreeSet<NodeId>]) {
        let in_minority = self.peers.lacks_quorum(voters);
        self.in_minority.store(in_minority, Ordering::Relaxed);
    }
}

/// Whether the machine slept less than a lease ago.  The lease is measured on a
/// clock that stands still meanwhile, so that a leader which woke up would trust
/// one that has long run out.
pub(super) fn suspended() -> bool {
    static CLOCK: Mutex<Option<Clock>> = Mutex::new(None);
    let Ok(boottime) = boottime() else {
        return true;
    };
    let now = Instant::now();
    let mut clock = CLOCK.lock();
    let clock = clock.get_or_insert(Clock {
        awake: now,
        all: boottime,
        trusted: now,
    });
    let slept = boottime
        .saturating_sub(clock.all)
        .saturating_sub(now.saturating_duration_since(clock.awake));
    if slept > SUSPEND_MIN {
        *clock = Clock {
            awake: now,
            all: boottime,
            trusted: now + LEASE,
        };
    }
    now < clock.trusted
}

/// Two clocks at one moment, and from when on a lease can be trusted.
struct Clock {
    awake: Instant,
    all: Duration,
    trusted: Instant,
}
