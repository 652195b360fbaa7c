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

//! Follower read leases.  A read-heavy follower that holds one needs no ReadIndex request
//! (read_index.rs), except for the inodes that are being written (write_set.rs).
//!
//! ```text
//! follower                        leader
//!    --- ReadIndexWithLease --->
//!    <-- ReadLease -------------    covers all inodes except the write set
//!    <-- RevokeReadLease -------    before a change to a covered inode is logged
//!    --- ReadLeaseRevoked ----->    now it can be logged
//! ```
//!
//! A follower's own operations, if they are self-contained (fs/footprint.rs), neither revoke its
//! lease nor enter its write set.  While such an operation is pending, the follower sends a
//! ReadIndex request for reads that it may affect.  A node that creates or removes files one at a
//! time thus needs none for its lookups.
//!
//! A read lease counts from when the follower sent its request, and ends before the leader lease
//! does, so no other leader can be elected during it.  A leader revokes all read leases before it
//! transfers leadership.
//!
//! A node shares its lease with its mounts (mount/read_lease.rs), and for that purpose the leader
//! also grants one to itself.  Each share has a pipe.  Closing that revokes the share at once, with
//! no need to wait for fused.

pub use super::write_set::{LogProgress, WriteSet};
use crate::env::clock::{boottime, sleep_until, timeout_at, Instant};
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::Change;
use crate::meta::Meta;
use crate::peer::wire::{LeaseId, PeerMsg};
use crate::peer::Peers;
use crate::util::Mutex;
use common::fs::NodeId;
use common::sys::socket::pipe;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The length of a lease, from when the follower sent its request.
pub const LENGTH: Duration = common::msg::READ_LEASE;
/// The leader assumes that a lease lasts this much longer, to allow for clock drift.
const SLACK: Duration = Duration::from_millis(50);
/// A node with this many reads in a second is read-heavy.
const READ_HEAVY: u32 = 16;
/// Only a follower with a shorter round-trip time gets a lease.
pub const RTT_MAX: Duration = Duration::from_millis(20);
/// A lease is shared only after this many reads without a change by this node, which revokes it.
const QUIET_READS: u32 = 4;
/// The write set of a follower is dropped this long after its last request for a lease.
const WRITE_SET_KEPT: Duration = Duration::from_secs(60);

// The leader outwaits a follower whose clock is a tenth slower.
const _: () = assert!(LENGTH.as_millis() < 10 * SLACK.as_millis());
// Most of a lease is left when it arrives.
const _: () = assert!(2 * RTT_MAX.as_millis() < LENGTH.as_millis());
// Conflicts are found through a follower's write set, which must outlast its leases.
const _: () = assert!(LENGTH.as_millis() + SLACK.as_millis() < WRITE_SET_KEPT.as_millis());

/// The read leases that this node has granted as the leader.
#[derive(Default)]
pub struct GrantedLeases {
    table: Mutex<Grants>,
    /// Held for the duration of a revocation.
    revoking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Grants {
    /// A follower can have several: it uses an older lease until the newer one arrives.
    leases: Vec<Grant>,
    last: u64,
    /// When a proposal last had to wait for a revocation.
    revoked_at: Option<Instant>,
    /// When the last proposal was submitted.
    proposed_at: Option<Instant>,
    /// Each follower's write set, and the time of its last lease request.
    write_sets: BTreeMap<NodeId, (WriteSet, Instant)>,
}

#[derive(Clone)]
struct Grant {
    node: NodeId,
    id: LeaseId,
    until: Instant,
    except: InodeSet,
}

impl GrantedLeases {
    /// Grants follower `node` a read lease, replacing its older ones that the new one includes.
    /// Returns its ID and the inodes that it excludes, those being written.  None if that is all
    /// inodes, or a lease was revoked a moment ago.
    pub fn grant(
        &self,
        meta: &Meta,
        node: NodeId,
        term: u64,
        log: LogProgress,
    ) -> Option<(LeaseId, InodeSet)> {
        let now = Instant::now();
        let mut table = self.table.lock();
        let new = (WriteSet::new(table.proposed_at), now);
        let (write_set, asked_at) = table.write_sets.entry(node).or_insert(new);
        *asked_at = now;
        let except = write_set.inodes(&meta.read(), log, now);
        // A writer that changes one existing file after another must not wait for each.
        if except.is_all() || table.revoked_at.is_some_and(|at| at.elapsed() < LENGTH) {
            return None;
        }
        table.last += 1;
        let number = table.last;
        let id = LeaseId { term, number };
        let is_replaced = |old: &Grant| old.node == node && old.except.covers(&except);
        let is_kept = |old: &Grant| old.until > now && !is_replaced(old);
        table.leases.retain(is_kept);
        table.leases.push(Grant {
            node,
            id,
            until: now + LENGTH + SLACK,
            except: except.clone(),
        });
        Some((id, except))
    }

    /// In log order: excludes from future leases what an entry has renamed, linked or delegated.
    pub fn applied(&self, meta: &Meta, changes: &[Change]) {
        for (write_set, _) in self.table.lock().write_sets.values_mut() {
            write_set.note_applied(meta, changes);
        }
    }

    /// Revokes all read leases, and waits.  `AcquireGlobal` only stands for a change to any inode.
    pub async fn revoke_all(&self, peers: &Peers, held: &HeldLease) {
        self.revoke_for(peers, held, peers.me.node, &[&Op::AcquireGlobal])
            .await;
    }

    /// Before the leader logs `ops` for node `from`: revokes the read leases on inodes that they may
    /// change, and waits for confirmation or expiry.  Later leases exclude those inodes.  `held` is
    /// the leader's own lease.
    pub async fn revoke_for(&self, peers: &Peers, held: &HeldLease, from: NodeId, ops: &[&Op]) {
        let meta = peers.me.store.meta();
        if self.conflicting(meta, from, ops).is_empty() {
            return;
        }
        let _guard = self.revoking.lock().await;
        loop {
            let leases = self.conflicting(meta, from, ops);
            if leases.is_empty() {
                return;
            }
            join_all(leases.iter().map(|lease| lease.revoke(peers, held))).await;
            let has_ended = |id| leases.iter().any(|lease| lease.id == id);
            let mut table = self.table.lock();
            table.leases.retain(|lease| !has_ended(lease.id));
        }
    }

    /// Excludes the inodes that `ops` may change from future read leases, and returns the current
    /// leases that include any of them.  `revoked_at` then pauses new grants for a moment.
    /// Self-contained operations do not affect the leases of `from`.
    fn conflicting(&self, meta: &Meta, from: NodeId, ops: &[&Op]) -> Vec<Grant> {
        let now = Instant::now();
        let table = &mut *self.table.lock();
        table.proposed_at = Some(now);
        table.leases.retain(|lease| lease.until > now);
        let write_sets = &mut table.write_sets;
        write_sets.retain(|_, (_, asked_at)| now < *asked_at + WRITE_SET_KEPT);
        let mut leases = Vec::new();
        for (node, (write_set, _)) in write_sets {
            let mut ops = ops.to_vec();
            ops.retain(|op| from != *node || !op.is_self_contained());
            let changed = write_set.note_proposed(meta, &ops, now);
            let conflicts = |lease: &&Grant| lease.node == *node && !lease.except.covers(&changed);
            leases.extend(table.leases.iter().filter(conflicts).cloned());
        }
        if !leases.is_empty() {
            table.revoked_at = Some(now);
        }
        leases
    }
}

impl Grant {
    /// Asks the follower to give up this read lease, and returns when it can no longer be in use.
    async fn revoke(&self, peers: &Peers, held: &HeldLease) {
        if self.node == peers.me.node {
            return held.revoke(self.id);
        }
        let confirmed = async {
            let link = peers.control(self.node).ok()?;
            let msg = PeerMsg::RevokeReadLease(self.id);
            link.call(msg, LENGTH).await.ok()
        };
        // Without a confirmation, wait until the lease has expired.
        if !matches!(timeout_at(self.until, confirmed).await, Ok(Some(_))) {
            sleep_until(self.until).await;
        }
    }
}

/// A mount's share of the read lease.
pub struct SharedLease {
    /// Its end, on the boot clock.
    pub until: Duration,
    pub except: InodeSet,
    /// The reading end of a pipe, whose writing end is closed to revoke the share.
    pub pipe: OwnedFd,
}

/// The read lease that this node holds.
#[derive(Default)]
pub struct HeldLease {
    lease: Mutex<HeldState>,
    /// The number of reads that a lease has spared a ReadIndex request.
    pub local_reads: AtomicU64,
}

#[derive(Default)]
struct HeldState {
    id: LeaseId,
    index: u64,
    except: InodeSet,
    /// The end of the lease on the boot clock, which keeps running during a suspend.
    until: Duration,
    /// All leases up to this ID are revoked, even if their grant is yet to arrive.
    revoked: LeaseId,
    /// The reads in the second that began at `since`.
    reads: u32,
    since: Duration,
    was_read_heavy: bool,
    /// For each client with a share: the lease, and the writing end of its pipe.
    shares: BTreeMap<u64, (LeaseId, OwnedFd)>,
    /// The reads that a share would have spared, since this node last proposed a change.
    quiet_reads: u32,
}

impl HeldLease {
    /// The index that must be applied before `scope` is read under this node's read lease; None if
    /// the leader must be asked.  Also counts reads per second, for `is_read_heavy`.
    pub fn check(&self, scope: &InodeSet) -> Option<u64> {
        let now = boottime().ok()?;
        let mut lease = self.lease.lock();
        let passed = now.saturating_sub(lease.since).as_secs();
        if passed > 0 {
            lease.was_read_heavy = passed == 1 && lease.reads >= READ_HEAVY;
            (lease.reads, lease.since) = (0, now);
        }
        lease.reads = lease.reads.saturating_add(1);
        let is_leased = now < lease.until && !lease.except.intersects(scope);
        is_leased.then_some(lease.index)
    }

    /// Whether this node has read often enough, in this second or the last, to ask for a lease.
    pub fn is_read_heavy(&self) -> bool {
        let lease = self.lease.lock();
        lease.was_read_heavy || lease.reads >= READ_HEAVY
    }

    /// Stores a read lease, unless its revocation has overtaken it.  It lasts LENGTH from `asked`,
    /// the request's boot time, and covers all inodes but `except` once `index` is applied.
    pub fn accept(&self, id: LeaseId, index: u64, except: InodeSet, asked: Duration) {
        let mut lease = self.lease.lock();
        if id > lease.revoked {
            (lease.id, lease.index, lease.until) = (id, index, asked + LENGTH);
            lease.except = except;
        }
    }

    /// Revokes the lease `id` and all earlier ones.
    pub fn revoke(&self, id: LeaseId) {
        let mut lease = self.lease.lock();
        lease.revoked = lease.revoked.max(id);
        lease.shares.clear();
        if id >= lease.id {
            lease.until = Duration::ZERO;
        }
    }

    /// Counts a read that a share would spare, and returns whether it is time for one.
    pub fn is_worth_sharing(&self) -> bool {
        let mut lease = self.lease.lock();
        lease.quiet_reads = lease.quiet_reads.saturating_add(1);
        lease.quiet_reads >= QUIET_READS
    }

    pub fn is_valid(&self) -> bool {
        boottime().is_ok_and(|now| now < self.lease.lock().until)
    }

    /// Creates a share for `client`, unless it has one of this lease, or the lease has ended or its
    /// index is above `applied`.
    pub fn share(&self, client: u64, applied: u64) -> Option<SharedLease> {
        let (now, mut lease) = (boottime().ok()?, self.lease.lock());
        let (id, index, until) = (lease.id, lease.index, lease.until);
        let has_share = lease.shares.get(&client).is_some_and(|(of, _)| *of == id);
        if has_share || until <= now || index > applied {
            return None;
        }
        let (pipe, writer) = pipe().ok()?;
        lease.shares.insert(client, (id, writer));
        let except = lease.except.clone();
        Some(SharedLease {
            until,
            except,
            pipe,
        })
    }

    /// Counts the reads that a mount has served under its share.
    pub fn count_shared_reads(&self, reads: u32) {
        self.local_reads.fetch_add(reads.into(), Ordering::Relaxed);
        let mut lease = self.lease.lock();
        lease.reads = lease.reads.saturating_add(reads);
    }

    pub fn revoke_share(&self, client: u64) {
        self.lease.lock().shares.remove(&client);
    }

    /// Revokes all shares, before this node proposes a change that may leave the lease in force.
    pub fn revoke_shares(&self) {
        let mut lease = self.lease.lock();
        lease.shares.clear();
        lease.quiet_reads = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::InodeNo;

    #[test]
    fn a_revoked_lease_stays_revoked() {
        let held = HeldLease::default();
        let now = || boottime().unwrap();
        let [read, busy] = [2, 3].map(|ino| InodeSet::of([InodeNo(ino)]));
        let id = |term, number| LeaseId { term, number };
        assert_eq!(held.check(&read), None);
        held.accept(id(1, 1), 7, busy.clone(), now());
        assert_eq!(held.check(&read), Some(7));
        assert_eq!(held.check(&busy), None);
        // The revocation overtakes the grant.
        held.revoke(id(1, 2));
        held.accept(id(1, 2), 8, busy.clone(), now());
        assert_eq!(held.check(&read), None);
        held.accept(id(2, 1), 9, busy.clone(), now());
        assert_eq!(held.check(&read), Some(9));
        held.revoke(id(1, 3));
        assert_eq!(held.check(&read), Some(9), "stale revocation");
        held.accept(id(2, 2), 9, busy.clone(), now() - LENGTH);
        assert_eq!(held.check(&read), None, "expired on arrival");
        assert!(!held.is_read_heavy());
        for _ in 0..READ_HEAVY {
            held.check(&read);
        }
        assert!(held.is_read_heavy());
    }
}
