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

//! A node's side: its lease, and the shares that its mounts have of it.

use crate::env::clock::boottime;
use crate::fs::inode_set::InodeSet;
use crate::peer::wire::LeaseId;
use crate::util::Mutex;
use common::sys::socket::pipe;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// A follower renews its lease for this long after a read.
const RENEWED_FOR: Duration = Duration::from_secs(60);
/// Only a node with this many reads in a second shares its lease.
const READ_HEAVY: u32 = 16;
/// A lease is shared only after this many reads without a change by this node, which revokes it.
const QUIET_READS: u32 = 4;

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
    /// Signalled when a lease should be requested at once.
    pub wanted: Notify,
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
    wanted_until: Duration,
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
    /// the leader must be asked.  Also counts the read.
    pub fn check(&self, scope: &InodeSet) -> Option<u64> {
        let now = boottime().ok()?;
        let mut lease = self.lease.lock();
        if std::mem::replace(&mut lease.wanted_until, now + RENEWED_FOR) <= now {
            self.wanted.notify_one();
        }
        let passed = now.saturating_sub(lease.since).as_secs();
        if passed > 0 {
            lease.was_read_heavy = passed == 1 && lease.reads >= READ_HEAVY;
            (lease.reads, lease.since) = (0, now);
        }
        lease.reads = lease.reads.saturating_add(1);
        let is_leased = now < lease.until && !lease.except.intersects(scope);
        is_leased.then_some(lease.index)
    }

    /// Whether this node has read so recently that it should keep a lease.
    pub fn is_wanted(&self) -> bool {
        boottime().is_ok_and(|now| now < self.lease.lock().wanted_until)
    }

    /// Stores a read lease, unless its revocation has overtaken it.  It lasts `until` a boot time,
    /// and covers all inodes but `except` once `index` is applied.
    pub fn accept(&self, id: LeaseId, index: u64, except: InodeSet, until: Duration) {
        let mut lease = self.lease.lock();
        if id > lease.revoked.max(lease.id) {
            (lease.id, lease.index, lease.until) = (id, index, until);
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
            self.wanted.notify_one();
        }
    }

    /// Counts a read that a share would spare, and returns whether it is time for one.
    pub fn is_worth_sharing(&self) -> bool {
        let mut lease = self.lease.lock();
        lease.quiet_reads = lease.quiet_reads.saturating_add(1);
        lease.quiet_reads >= QUIET_READS && (lease.was_read_heavy || lease.reads >= READ_HEAVY)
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
        let end = || boottime().unwrap() + RENEWED_FOR;
        let [read, busy] = [2, 3].map(|ino| InodeSet::of([InodeNo(ino)]));
        let id = |term, number| LeaseId { term, number };
        assert_eq!(held.check(&read), None);
        held.accept(id(1, 1), 7, busy.clone(), end());
        assert_eq!(held.check(&read), Some(7));
        assert_eq!(held.check(&busy), None);
        // The revocation overtakes the grant.
        held.revoke(id(1, 2));
        held.accept(id(1, 2), 8, busy.clone(), end());
        assert_eq!(held.check(&read), None);
        held.accept(id(2, 1), 9, busy.clone(), end());
        assert_eq!(held.check(&read), Some(9));
        held.revoke(id(1, 3));
        assert_eq!(held.check(&read), Some(9), "stale revocation");
        held.accept(id(2, 2), 9, busy.clone(), boottime().unwrap());
        assert_eq!(held.check(&read), None, "expired on arrival");
    }

    #[test]
    fn one_read_wants_a_lease_and_many_share_it() {
        let held = HeldLease::default();
        assert!(!held.is_wanted());
        held.check(&InodeSet::all());
        assert!(held.is_wanted() && !(0..QUIET_READS).any(|_| held.is_worth_sharing()));
        held.count_shared_reads(READ_HEAVY);
        assert!(held.is_worth_sharing());
    }
}
