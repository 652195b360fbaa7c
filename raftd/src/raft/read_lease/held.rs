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

//! A node's side: the lease that it holds.  All times are on the boot clock, which keeps running
//! during a suspend.

mod caches;
mod shares;

pub use caches::{Holder, LocalChange, Release};
pub use shares::SharedLease;

use crate::env::clock::boottime;
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::peer::wire::{LeaseLengths, LeaseScope};
use crate::util::Mutex;
use caches::{Caches, Holders};
use common::timing::READ_LEASE_MAX;
use shares::Shares;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::Notify;

/// A node renews its lease for this long after a read, so that even rare reads find it.
const RENEWED_FOR: Duration = Duration::from_secs(60);
/// A lease under which mounts cache is renewed when less than this is left.
pub const RENEW_AT: Duration = Duration::from_millis(400);
/// Above this many ranges, all contents are excluded.
const RANGES_MAX: usize = 1024;

pub struct HeldLease {
    state: Mutex<State>,
    holders: Holders,
    /// The number of reads that a lease has spared a ReadIndex request.
    pub local_reads: AtomicU64,
    /// Signalled when a lease should be requested at once.
    pub wanted: Notify,
    /// Signalled by `begin_change`.
    pub change_began: Notify,
}

#[derive(Default)]
struct State {
    /// The number of the request that has obtained the lease.
    number: u64,
    /// The lease holds for state that is as of this log index or later.
    index: u64,
    except: LeaseScope,
    until: Duration,
    /// The contents part ends earlier only while the cluster may have a leader of release 0.4.0.
    /// Mounts then cache contents without recalls, and so see changes only when they are applied.
    contents_end: Option<Duration>,
    /// For each request in flight: what was given up since, which its reply may not exclude.
    requests: BTreeMap<u64, LeaseScope>,
    last_request: u64,
    reads_until: Duration,
    shares: Shares,
    caches: Caches,
}

impl State {
    fn contents_until(&self) -> Duration {
        self.contents_end.unwrap_or(self.until)
    }
}

/// The time on the boot clock, which keeps running during a suspend, so that no lease outlasts one.
pub fn now() -> Duration {
    boottime().unwrap_or_else(|e| common::fatal!(e, "clock_gettime"))
}

impl Default for HeldLease {
    /// Starts without a lease.  The mounts may still cache under the lease of the previous raftd,
    /// so recalls wait until that must have ended.
    fn default() -> Self {
        let mut state = State::default();
        state.caches.inherited = now() + READ_LEASE_MAX;
        HeldLease {
            state: Mutex::new(state),
            holders: Holders::default(),
            local_reads: AtomicU64::default(),
            wanted: Notify::new(),
            change_began: Notify::new(),
        }
    }
}

/// Adds `other` to `own`.  Contents with more than `RANGES_MAX` ranges become all inodes.
fn add(own: &mut LeaseScope, other: &LeaseScope) {
    own.contents.add_within(&other.contents, RANGES_MAX);
    own.cache.add(&other.cache);
}

/// A copy of `scope`, which has come from a peer: sorted, and widened if it is too large.
fn limited(scope: &LeaseScope) -> LeaseScope {
    let mut limited = LeaseScope::default();
    add(&mut limited, scope);
    limited
}

impl HeldLease {
    /// If the lease covers a read of the inodes in `scope`, returns the index that must be applied
    /// first; None if the leader must be asked.  Also records the read, which keeps the lease
    /// renewed.
    pub fn check(&self, scope: &InodeSet) -> Option<u64> {
        let mut state = self.state.lock();
        let now = now();
        if std::mem::replace(&mut state.reads_until, now + RENEWED_FOR) <= now {
            self.wanted.notify_one();
        }
        state.shares.count_read(now);
        let is_leased = now < state.contents_until() && !state.except.contents.intersects(scope);
        is_leased.then_some(state.index)
    }

    /// Whether this node has read so recently that its lease is renewed at each heartbeat.
    pub fn has_read_recently(&self) -> bool {
        now() < self.state.lock().reads_until
    }

    /// Excludes `scope` from the present lease, and from those that are being requested.
    pub fn exclude(&self, scope: &LeaseScope) {
        let state = &mut *self.state.lock();
        add(&mut state.except, scope);
        state.requests.values_mut().for_each(|it| add(it, scope));
        if !scope.contents.is_empty() {
            state.shares.revoke();
        }
    }

    /// Gives up `scope` of this node's lease at the leader's request, and waits until no mount uses
    /// it.
    pub async fn narrow(&self, scope: &LeaseScope) {
        let mut scope = limited(scope);
        self.exclude(&scope);
        if self.state.lock().contents_end.is_some() {
            scope.contents = InodeSet::default();
        }
        if let Some(released) = self.release(&scope, None) {
            released.await;
        }
    }

    /// Registers a request for a lease, and returns its number.  None if no request is due: this
    /// node has not read recently, and the lease on its caches is not about to end.
    pub fn begin_request(&self) -> Option<u64> {
        let state = &mut *self.state.lock();
        let now = now();
        (now < state.reads_until || state.until < now + RENEW_AT).then(|| {
            state.last_request += 1;
            state
                .requests
                .insert(state.last_request, LeaseScope::default());
            state.last_request
        })
    }

    /// Forgets the request for a lease that `begin_request` has registered as `number`.
    pub fn end_request(&self, number: u64) {
        self.state.lock().requests.remove(&number);
    }

    /// Stores the lease that request `number`, sent at `asked`, has obtained.  The leader will not
    /// ask for what that excludes, so the mounts give it up first.  Calls must not overlap.
    pub async fn accept(
        &self,
        (number, asked): (u64, Duration),
        index: u64,
        lengths: LeaseLengths,
        except: LeaseScope,
    ) {
        if number < self.state.lock().number {
            return;
        }
        let mut except = limited(&except);
        let [contents, length] = [lengths.contents, lengths.cache].map(|it| it.min(READ_LEASE_MAX));
        let contents_end = (contents < length).then_some(asked + contents);
        self.recall_for_renewal(&except, contents_end.is_none())
            .await;
        let mut state = self.state.lock();
        if let Some(narrowed) = state.requests.get(&number) {
            add(&mut except, narrowed);
            state.number = number;
            state.index = index;
            state.except = except;
            state.until = asked + length;
            state.contents_end = contents_end;
        }
        drop(state);
        self.holders.note_renewal();
    }
}

impl From<CacheScope> for LeaseScope {
    fn from(cache: CacheScope) -> LeaseScope {
        let contents = InodeSet::default();
        LeaseScope { contents, cache }
    }
}

impl From<InodeSet> for LeaseScope {
    fn from(contents: InodeSet) -> LeaseScope {
        let cache = CacheScope::default();
        LeaseScope { contents, cache }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::InodeNo;

    #[tokio::test]
    async fn what_was_given_up_stays_excluded_from_an_earlier_request() {
        let held = HeldLease::default();
        let [read, busy, given] = [2, 3, 4].map(|ino| InodeSet::of([InodeNo(ino)]));
        let contents = READ_LEASE_MAX;
        let cache = READ_LEASE_MAX;
        let accept = |number, index, asked| {
            let lengths = LeaseLengths { contents, cache };
            held.accept((number, asked), index, lengths, busy.clone().into())
        };
        // So that a slow test cannot outlast a lease.
        let future = now() + RENEWED_FOR;
        assert_eq!(held.check(&read), None);
        let [first, second] = [(); 2].map(|()| held.begin_request().unwrap());
        held.narrow(&given.clone().into()).await;
        accept(second, 8, future).await;
        accept(first, 7, future).await;
        let checks = || [&read, &busy, &given].map(|scope| held.check(scope));
        assert_eq!(checks(), [Some(8), None, None]);
        accept(held.begin_request().unwrap(), 9, future).await;
        assert_eq!(checks(), [Some(9), None, Some(9)]);
        accept(held.begin_request().unwrap(), 9, Duration::ZERO).await;
        assert_eq!(checks(), [None; 3], "expired on arrival");
    }

    #[tokio::test]
    async fn a_scope_beyond_the_limit_excludes_everything() {
        let held = HeldLease::default();
        let scattered = InodeSet::of((0..=RANGES_MAX as u64).map(|n| InodeNo(2 * n)));
        held.narrow(&scattered.into()).await;
        assert!(held.state.lock().except.contents.is_all());
    }

    #[test]
    fn one_read_wants_a_lease_and_many_share_it() {
        let held = HeldLease::default();
        assert!(!held.has_read_recently());
        held.check(&InodeSet::all());
        assert!(held.has_read_recently() && !(0..100).any(|_| held.is_worth_sharing()));
        held.count_shared_reads(100);
        assert!(held.is_worth_sharing());
    }
}
