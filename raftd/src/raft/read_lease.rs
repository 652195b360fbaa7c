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
//! A read lease counts from when the follower sent its request, and ends before the leader lease
//! does, so no other leader can be elected during it.  A leader revokes all read leases before it
//! transfers leadership.

pub use super::write_set::{Busy, Progress};
use crate::env::clock::{boottime, sleep_until, timeout_at, Instant};
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::Change;
use crate::meta::Meta;
use crate::peer::wire::{LeaseId, PeerMsg};
use crate::peer::Peers;
use crate::util::Mutex;
use common::fs::NodeId;
use futures_util::future::join_all;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The length of a lease, from when the follower sent its request.
pub const LENGTH: Duration = Duration::from_millis(200);
/// The leader assumes that a lease lasts this much longer, to allow for clock drift.
const SLACK: Duration = Duration::from_millis(50);
/// A node with this many reads in a second is read-heavy.
const MUCH: u32 = 16;
/// Only a follower with a shorter round-trip time gets a lease.
pub const NEAR: Duration = Duration::from_millis(20);
/// The cluster version from which read leases are used.
pub const SINCE: u16 = 14;

/// The read leases that this node has granted as the leader.
#[derive(Default)]
pub struct Readers {
    table: Mutex<Table>,
    /// Held for the duration of a revocation.
    ending: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Table {
    /// A follower can have several: it uses an older lease until the newer one arrives.
    leases: Vec<Given>,
    last: u64,
    /// When a proposal last had to wait for a revocation.
    ended: Option<Instant>,
    busy: Busy,
}

#[derive(Clone)]
struct Given {
    node: NodeId,
    id: LeaseId,
    until: Instant,
    except: InodeSet,
}

impl Readers {
    /// Grants `node` a lease, and returns its ID and the inodes that it excludes.  None if any
    /// inode may change soon, or a lease had to be revoked a moment ago.
    pub fn lease(
        &self,
        meta: &Meta,
        node: NodeId,
        term: u64,
        log: Progress,
    ) -> Option<(LeaseId, InodeSet)> {
        let now = Instant::now();
        let mut table = self.table.lock();
        let except = table.busy.scope(&meta.read(), log, now);
        // A writer that changes one existing file after another must not wait for each.
        if except.is_all() || table.ended.is_some_and(|at| at.elapsed() < LENGTH) {
            return None;
        }
        table.last += 1;
        let id = LeaseId {
            term,
            number: table.last,
        };
        let is_replaced = |old: &Given| old.node == node && old.except.covers(&except);
        table
            .leases
            .retain(|old| old.until > now && !is_replaced(old));
        table.leases.push(Given {
            node,
            id,
            until: now + LENGTH + SLACK,
            except: except.clone(),
        });
        Some((id, except))
    }

    /// Adds the changes of an applied entry to the write set.  Called in log order.
    pub fn applied(&self, meta: &Meta, changes: &[Change]) {
        self.table.lock().busy.applied(meta, changes);
    }

    /// Revokes all leases, and waits until their holders have confirmed that or they have expired.
    pub async fn end(&self, peers: &Peers) {
        self.end_for(peers, &[&Op::AcquireGlobal]).await;
    }

    /// Revokes the leases on inodes that `ops` may change, and waits until their holders have
    /// confirmed that or they have expired.  Leases granted from now on exclude those inodes.
    pub async fn end_for(&self, peers: &Peers, ops: &[&Op]) {
        let meta = peers.me.store.meta();
        if self.in_the_way(meta, ops).is_empty() {
            return;
        }
        let _alone = self.ending.lock().await;
        loop {
            let leases = self.in_the_way(meta, ops);
            if leases.is_empty() {
                return;
            }
            join_all(leases.iter().map(|lease| lease.end(peers))).await;
            let has_ended = |id| leases.iter().any(|lease| lease.id == id);
            self.table
                .lock()
                .leases
                .retain(|lease| !has_ended(lease.id));
        }
    }

    /// Adds the inodes that `ops` may change to the write set, and returns the leases that cover
    /// any.
    fn in_the_way(&self, meta: &Meta, ops: &[&Op]) -> Vec<Given> {
        let now = Instant::now();
        let mut table = self.table.lock();
        let changed = table.busy.logs(meta, ops, now);
        table.leases.retain(|lease| lease.until > now);
        let is_for_some = |lease: &&Given| !lease.except.covers(&changed);
        let leases: Vec<Given> = table.leases.iter().filter(is_for_some).cloned().collect();
        if !leases.is_empty() {
            table.ended = Some(now);
        }
        leases
    }
}

impl Given {
    async fn end(&self, peers: &Peers) {
        let told = async {
            let link = peers.control(self.node).ok()?;
            link.call(PeerMsg::EndReadLease(self.id), LENGTH).await.ok()
        };
        // Without a confirmation, wait until the lease has expired.
        if !matches!(timeout_at(self.until, told).await, Ok(Some(_))) {
            sleep_until(self.until).await;
        }
    }
}

/// The read lease that this node holds as a follower.
#[derive(Default)]
pub struct Reading {
    lease: Mutex<Lease>,
    /// The number of reads that a lease has spared a ReadIndex request.
    pub unasked: AtomicU64,
}

#[derive(Default)]
struct Lease {
    id: LeaseId,
    index: u64,
    except: InodeSet,
    /// The end of the lease on the boot clock, which keeps running during a suspend.
    until: Duration,
    /// All leases up to this ID are revoked, even if their grant is yet to arrive.
    ended: LeaseId,
    /// The reads in the second that began at `since`.
    looks: u32,
    since: Duration,
    many: bool,
}

impl Reading {
    /// Counts a read of the inodes in `scope`.  If the lease covers them, returns the index that
    /// must be applied first.
    pub fn look(&self, scope: &InodeSet) -> Option<u64> {
        let now = boottime().ok()?;
        let mut lease = self.lease.lock();
        let passed = now.saturating_sub(lease.since).as_secs();
        if passed > 0 {
            lease.many = passed == 1 && lease.looks >= MUCH;
            (lease.looks, lease.since) = (0, now);
        }
        lease.looks = lease.looks.saturating_add(1);
        let is_leased = now < lease.until && !lease.except.intersects(scope);
        if is_leased {
            self.unasked.fetch_add(1, Ordering::Relaxed);
        }
        is_leased.then_some(lease.index)
    }

    /// Whether this node has read often enough, in this second or the last, to ask for a lease.
    pub fn looks_much(&self) -> bool {
        let lease = self.lease.lock();
        lease.many || lease.looks >= MUCH
    }

    /// Takes a lease that was requested at boot time `asked`, unless it is already revoked.
    pub fn leased(&self, id: LeaseId, index: u64, except: InodeSet, asked: Duration) {
        let mut lease = self.lease.lock();
        if id > lease.ended {
            (lease.id, lease.index, lease.until) = (id, index, asked + LENGTH);
            lease.except = except;
        }
    }

    /// Revokes the lease `id` and all earlier ones.
    pub fn end(&self, id: LeaseId) {
        let mut lease = self.lease.lock();
        lease.ended = lease.ended.max(id);
        if id >= lease.id {
            lease.until = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::InodeNo;

    #[test]
    fn what_has_ended_does_not_begin_again() {
        let reading = Reading::default();
        let now = || boottime().unwrap();
        let [read, busy] = [2, 3].map(|ino| InodeSet::of([InodeNo(ino)]));
        let id = |term, number| LeaseId { term, number };
        assert_eq!(reading.look(&read), None);
        reading.leased(id(1, 1), 7, busy.clone(), now());
        assert_eq!(reading.look(&read), Some(7));
        assert_eq!(reading.look(&busy), None);
        // The revocation overtakes the grant.
        reading.end(id(1, 2));
        reading.leased(id(1, 2), 8, busy.clone(), now());
        assert_eq!(reading.look(&read), None);
        reading.leased(id(2, 1), 9, busy.clone(), now());
        assert_eq!(reading.look(&read), Some(9));
        reading.end(id(1, 3));
        assert_eq!(reading.look(&read), Some(9), "of a leader that was");
        reading.leased(id(2, 2), 9, busy.clone(), now() - LENGTH);
        assert_eq!(reading.look(&read), None, "it took too long");
        assert!(!reading.looks_much());
        for _ in 0..MUCH {
            reading.look(&read);
        }
        assert!(reading.looks_much());
    }
}
