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

//! The times on which all nodes, and all processes of a node, must agree.
//!
//! A lease is safe only if its holder stops relying on it before its grantor acts as if it had
//! ended.  Each side computes that moment from its own copy of these constants, and the handshake
//! does not compare them.  Suppose that one node had a longer `ELECTION_MAX`.  As the leader, it
//! would still answer reads after the voters had elected a successor that accepts writes, so those
//! reads would be stale.  Other differences give stale caches, or two holders of one lock.
//!
//! So none of these times may become an option of dfsd.conf.  `lock lease` is safe as an option
//! only because each session records its value in the log, where the leader reads it.
//!
//! During an upgrade, nodes of two releases run together, so a change needs two steps:
//!
//! - To lengthen a lease, first make every node wait for the longer time.  Holders may rely on it
//!   only from a new cluster version on (raftd/src/peer/handshake.rs).
//! - To shorten a lease, first make every holder stop sooner.  The other nodes may wait less only
//!   from a new cluster version on.
//!
//! The assertions here relate these times to each other.  A time that is private to one module
//! stays there, with its own assertion.  man/ARCHITECTURE.md lists the leases.

use std::time::Duration;

// Elections and the leader lease.

/// The interval between the leader's heartbeats.
pub const HEARTBEAT: Duration = Duration::from_millis(100);
/// The bounds of the random election timeout.
pub const ELECTION_MIN: Duration = Duration::from_millis(300);
pub const ELECTION_MAX: Duration = Duration::from_millis(500);
/// A follower does not stand for election for this long after any sign of the leader.
pub const LEADER_HEARD: Duration = Duration::from_millis(200);
/// A voter that has acknowledged a leader votes for no other candidate for this long.  The leader
/// itself is exempt from that, but not in the pre-vote that precedes each of its elections.
pub const LEADER_LEASE: Duration = ELECTION_MAX;
/// The leader stops trusting its lease this long before its end, to allow for clock drift.
pub const LEADER_LEASE_SLACK: Duration = Duration::from_millis(100);

const _: () = {
    let heartbeat = HEARTBEAT.as_millis();
    let heard = LEADER_HEARD.as_millis();
    let lease = LEADER_LEASE.as_millis();
    // openraft's voters keep their promise for the longest election timeout.  With a longer lease,
    // a deposed leader would serve stale reads.
    assert!(lease == ELECTION_MAX.as_millis());
    // The leader's lease ends in time even if its clock is a tenth slower than a voter's.
    assert!(lease < 10 * LEADER_LEASE_SLACK.as_millis());
    // Two lost heartbeats must not end the lease.
    assert!(3 * heartbeat < lease);
    // The random part of the timeout must separate two candidates.
    assert!(ELECTION_MIN.as_millis() + heartbeat < ELECTION_MAX.as_millis());
    // Elections stay off between two heartbeats.  They are checked once in each interval, and must
    // be on again before the shortest timeout has passed.
    assert!(heartbeat < heard && heard + heartbeat <= ELECTION_MIN.as_millis());
};

// Read leases (raftd/src/raft/read_lease/), and the caches under them.

/// A read lease may outlast the leader lease by this much, or little of it would reach a distant
/// node.  A new leader assumes for as long that every node has one.
pub const OVERHANG: Duration = Duration::from_millis(200);
/// The greatest length of a read lease.
pub const READ_LEASE_MAX: Duration = LEADER_LEASE.saturating_add(OVERHANG);
/// A kernel may use a TTL this much longer: Linux counts it in clock ticks, from the time at which
/// the calling thread runs again.
pub const KERNEL_SLACK: Duration = Duration::from_millis(50);
/// Gates are closed this long before their lease ends, which is enough for the most that are open.
pub const GATE_MARGIN: Duration = Duration::from_millis(150);
/// After this long, raftd tells fused whether a read barrier is only slow: the leader is in reach.
pub const CONTACT_CHECK: Duration = Duration::from_secs(1);
/// Otherwise, calls on open files and directories do without the barrier after this long.
pub const BARRIER_PATIENCE: Duration = Duration::from_millis(1600);

/// How long a read lease of `length` can last on a clock that is a tenth slower.
pub fn with_drift(length: Duration) -> Duration {
    length + length / 9
}

const _: () = {
    let heartbeat = HEARTBEAT.as_millis();
    let lease = READ_LEASE_MAX.as_millis() - LEADER_LEASE_SLACK.as_millis();
    // A lease that is granted just before a heartbeat is acknowledged outlasts its renewal at the
    // next one, so that the gates stay open.
    assert!(2 * heartbeat + GATE_MARGIN.as_millis() < lease);
    // A node that was cut off before a request has been silent for a leader lease at the check.
    assert!(LEADER_LEASE.as_millis() < CONTACT_CHECK.as_millis());
    assert!(CONTACT_CHECK.as_millis() < BARRIER_PATIENCE.as_millis());
};

// The leases of a session, on its locks and its delegation (raftd/src/session/).

/// Time limit for one probe, the request that renews these leases.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two probes.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time from the start of one probe to the start of the next.
pub const PROBE_GAP: Duration = PROBE_TIMEOUT.saturating_add(PROBE_INTERVAL);
/// To allow for clock drift, the leader waits at least this much longer than a lease lasts.
pub const EXPIRY_SLACK: Duration = Duration::from_secs(1);

/// The shortest `lock lease` that dfsd.conf accepts.
pub const LOCK_LEASE_MIN: Duration = Duration::from_secs(5);
/// The longest that raftd promises a command that its lock will last.  It bounds the wait for a
/// lock that nobody claims, whatever the lease.  A raftd relies on this for the promises of its
/// predecessor, so it must never be lowered.
pub const PROMISE_MAX: Duration = Duration::from_secs(60);
/// A lock is kept this long after its last promise, for the killed command to disappear.
pub const PROMISE_MARGIN: Duration = Duration::from_secs(1);

/// The length of the lease on a delegation.
pub const DELEGATION_LEASE: Duration = Duration::from_secs(1);
/// A delegation that another node waits for is revoked after this long without a renewal.
pub const WANTED_MAX: Duration = Duration::from_secs(2);
/// A partial delegation is revoked by then even if no node waits: it has a share of every quota.
pub const UNWANTED_MAX: Duration = Duration::from_secs(30);
/// A node that waits for a delegation repeats its recall within this time.
pub const RECALL_GAP: Duration = Duration::from_secs(3);

/// A node that answers no ping for this long is presumed dead, and its open files are released.
pub const DEAD_AFTER: Duration = Duration::from_secs(9 * 60);

/// How long the leader waits for the renewal of a lock lease of this `length`.  The extra tenth
/// allows for clock drift.
pub fn lock_expiry(length: Duration) -> Duration {
    length.saturating_add(EXPIRY_SLACK.max(length / 10))
}

/// How long before the end of a lock lease of this `length` a command under a lock gets SIGTERM.
pub const fn lock_grace(length: Duration) -> Duration {
    Duration::from_millis(length.as_millis() as u64 / 4)
}

// The leases of services (raftd/src/node/services/lease.rs).

/// The length of a service's lease during dfsctl restart, unless its own is longer.  A voter that
/// has just started assumes that it has granted such a lease, so this must never be raised alone.
pub const RESTART_LEASE: Duration = Duration::from_secs(30);

/// How long after the end of a service's lease of this `length` another node may get the service.
/// That allows for clock drift, and for the removal of the old holder's addresses.
pub fn service_margin(length: Duration) -> Duration {
    length / 10
}

const _: () = {
    let delegation = DELEGATION_LEASE.as_millis();
    let locks = LOCK_LEASE_MIN.as_millis();
    let probe_gap = PROBE_GAP.as_millis();
    let wanted = WANTED_MAX.as_millis();
    // The holder of a delegation stops acknowledging before the leader revokes it, even with clock
    // drift.
    assert!(delegation + EXPIRY_SLACK.as_millis() <= wanted);
    // That also holds for a delegation that no node waits for.
    assert!(wanted <= UNWANTED_MAX.as_millis());
    // It also holds for the revocation that precedes the expiry of locks.
    assert!(delegation <= locks);
    // A delegation is renewed before half of its lease has passed.
    assert!(2 * PROBE_INTERVAL.as_millis() < delegation);
    // One failed probe does not cost a holder its delegation.
    assert!(probe_gap < wanted);
    // Locks and their commands survive a change of leader: the old leader's lease, an election
    // timeout of at most the same length, a failed probe and a successful one.
    let failover = 2 * (LEADER_LEASE.as_millis() + probe_gap);
    assert!(failover + lock_grace(LOCK_LEASE_MIN).as_millis() < locks);
};
