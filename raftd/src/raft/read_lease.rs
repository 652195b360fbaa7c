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

//! Leases to read.  A node that looks much need not ask the leader each time whether it has
//! seen all (barrier.rs), but for the inodes that are being changed.  raftd only.
//!
//! ```text
//!  node    ReadMuch ------------> leader
//!          <------ ReadLease ---            for all inodes except these (readers/busy.rs)
//!             ...
//!          <-- EndReadLease -----           before anything is logged that changes another
//!          ReadLeaseEnded ------>           then it is
//! ```
//!
//! A lease is over before another leader can have been elected: who has elected this one
//! votes for nobody else for raft::LEASE after he has heard of it, and it counts from the
//! question.  One that hands over ends them all before.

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

/// From when it was asked for.
pub const LENGTH: Duration = Duration::from_millis(200);
/// The leader counts with more: clocks need not run at the same speed.
const SLACK: Duration = Duration::from_millis(50);
/// Who looks so often within a second looks much.
const MUCH: u32 = 16;
/// No farther away is who has one.
pub const NEAR: Duration = Duration::from_millis(20);
/// All members must know this version.
pub const SINCE: u16 = 14;

/// Of the leader: who may read without asking.
#[derive(Default)]
pub struct Readers {
    table: Mutex<Table>,
    /// Held by who ends their leases.
    ending: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Table {
    /// A node may go by an older one as long as the next has not reached it.
    leases: Vec<Given>,
    last: u64,
    /// When somebody last had to wait for the end of one.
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
    /// A lease for that node from this one, which leads in that term, and the inodes for
    /// which it is not; None if anything may change soon.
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
        // Who changes one old file after the other shall not wait for each.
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

    /// What this node has applied, in the order of the log.
    pub fn applied(&self, meta: &Meta, changes: &[Change]) {
        self.table.lock().busy.applied(meta, changes);
    }

    /// Waits until nobody reads anything without asking any more.
    pub async fn end(&self, peers: &Peers) {
        self.end_for(peers, &[&Op::AcquireGlobal]).await;
    }

    /// Waits until nobody reads without asking what these may change.  From the call on
    /// nobody is allowed to.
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

    /// They are to be logged.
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
        // Who does not answer has it for that long.
        if !matches!(timeout_at(self.until, told).await, Ok(Some(_))) {
            sleep_until(self.until).await;
        }
    }
}

/// Of any node: the lease that it has.
#[derive(Default)]
pub struct Reading {
    lease: Mutex<Lease>,
    /// Looks that have asked nobody.
    pub unasked: AtomicU64,
}

#[derive(Default)]
struct Lease {
    id: LeaseId,
    index: u64,
    except: InodeSet,
    /// By the clock that goes on while the machine is suspended.
    until: Duration,
    /// Those up to this one have ended.
    ended: LeaseId,
    /// In this second, and whether there were many in the last one.
    looks: u32,
    since: Duration,
    many: bool,
}

impl Reading {
    /// This node looks at these: up to where it must have applied the log, if it knows that.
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

    pub fn looks_much(&self) -> bool {
        let lease = self.lease.lock();
        lease.many || lease.looks >= MUCH
    }

    /// It has asked for it at that time.
    pub fn leased(&self, id: LeaseId, index: u64, except: InodeSet, asked: Duration) {
        let mut lease = self.lease.lock();
        if id > lease.ended {
            (lease.id, lease.index, lease.until) = (id, index, asked + LENGTH);
            lease.except = except;
        }
    }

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
        // Its answer was slower than its end.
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
