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

//! A node's side: its lease, and the TTLs that its mounts have got under it.  All times are on the
//! boot clock.

use crate::env::clock::{boottime, sleep};
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::metrics::LEASE_WAITS;
use crate::raft::config::{LEASE, OVERHANG};
use crate::util::Mutex;
use common::fs::InodeNo;
use common::msg::{CacheGrant, KERNEL_SLACK};
use futures_util::future::{join_all, BoxFuture, FutureExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The longest TTL without gates.  A longer one saves lookups, but delays the removal of a name that is in use.
const TTL: Duration = Duration::from_millis(150);
/// A lease that is in use is renewed when less than this is left.
pub const RENEW_AT: Duration = Duration::from_millis(400);
/// If two changes within this time have had to wait, mounts without gates get no TTLs for as long.
/// A program that changes one busy file after another would otherwise wait for each.
const PAUSE: Duration = Duration::from_secs(1);
/// For this long, they get no TTL for what a change by this node has had to wait for.
const CONTENDED: Duration = Duration::from_secs(10);

/// Completes when a kernel no longer uses something.
pub type Release = BoxFuture<'static, ()>;

/// A mount whose TTLs are recalled.
pub trait Holder: Send + Sync {
    /// None if it has nothing of `scope`.
    fn recall(self: Arc<Self>, scope: &CacheScope) -> Option<Release>;
    fn note_renewal(&self);
}

pub struct HeldCacheLease {
    state: Mutex<State>,
    /// By client.
    holders: Mutex<BTreeMap<u64, Arc<dyn Holder>>>,
    /// Signalled when the lease should be renewed.
    pub wanted: Notify,
}

#[derive(Default)]
struct State {
    until: Duration,
    /// The lease holds for state that is as of this log index or later.
    index: u64,
    except: CacheScope,
    /// What was given up since the last request for a lease, whose reply may not exclude it.
    narrowed: CacheScope,
    /// The part of `except` that the holders have given up when the lease was accepted.
    recalled: CacheScope,
    names: Ttls,
    access: Ttls,
    /// The end of the TTLs that the previous raftd, or a lost holder, may have given.
    inherited: Duration,
    /// The unanswered changes by this node, and the client whose kernel follows each by itself.
    local: BTreeMap<u64, (CacheScope, Option<u64>)>,
    last_local: u64,
    /// No TTL is given for state before this index, which may miss an answered local change.
    local_index: u64,
    contended: CacheScope,
    contended_until: Duration,
    /// The end of the last wait for TTLs.
    waited_until: Option<Duration>,
    paused_until: Duration,
}

/// By inode and client: when the kernel has certainly stopped using its last TTL.
#[derive(Default)]
struct Ttls(BTreeMap<(u64, u64), Duration>);

impl Ttls {
    fn record(&mut self, InodeNo(ino): InodeNo, client: u64, end: Duration) {
        let last = self.0.entry((ino, client)).or_default();
        *last = end.max(*last);
    }

    /// The end of the TTLs for `inodes`, of all clients but `exempt`.
    fn end(&self, inodes: &InodeSet, exempt: Option<u64>) -> Duration {
        let ranges = inodes
            .clone()
            .into_ranges()
            .into_iter()
            .filter(|range| !range.is_empty());
        let given = ranges.flat_map(|range| self.0.range((range.start, 0)..(range.end, 0)));
        let counted = given.filter(|((_, client), _)| Some(*client) != exempt);
        counted.map(|(_, end)| *end).max().unwrap_or_default()
    }
}

/// Keeps TTLs from being given for what an unanswered change by this node concerns.
pub struct LocalChange {
    held: Arc<HeldCacheLease>,
    number: u64,
}

impl LocalChange {
    /// Call this before the reply to the change, with an index that is at least that of its entry.
    pub fn end(self, index: u64) {
        let mut state = self.held.state.lock();
        state.local_index = state.local_index.max(index);
    }
}

impl Drop for LocalChange {
    fn drop(&mut self) {
        self.held.state.lock().local.remove(&self.number);
    }
}

pub fn now() -> Duration {
    boottime().unwrap_or_else(|e| common::fatal!(e, "clock_gettime"))
}

impl Default for HeldCacheLease {
    fn default() -> Self {
        let inherited = now() + LEASE + OVERHANG;
        HeldCacheLease {
            state: Mutex::new(State {
                inherited,
                ..State::default()
            }),
            holders: Mutex::default(),
            wanted: Notify::new(),
        }
    }
}

impl State {
    fn covers(&self, scope: &CacheScope, index: u64, now: Duration) -> bool {
        now < self.until && self.index <= index && !self.except.intersects(scope)
    }

    /// Whether `client` may get a TTL for `scope`, which the lease covers.
    fn may_cache(&self, client: u64, scope: &CacheScope, now: Duration) -> bool {
        let is_contended = now < self.contended_until && self.contended.intersects(scope);
        !is_contended && !self.is_changing(client, scope)
    }

    /// Whether this node is changing `scope` in a way that the kernel of `client` does not follow.
    fn is_changing(&self, client: u64, scope: &CacheScope) -> bool {
        let mut changes = self.local.values();
        changes.any(|(changed, own)| *own != Some(client) && changed.intersects(scope))
    }

    /// How long a change of `scope` must wait for the TTLs of all clients but `exempt`.
    fn delay(&mut self, scope: &CacheScope, exempt: Option<u64>, now: Duration) -> Duration {
        let end = self.names.end(&scope.names, exempt);
        let end = end.max(self.access.end(&scope.access, exempt));
        if end > now {
            LEASE_WAITS.add(1);
            let previous = self.waited_until.replace(end);
            if previous.is_some_and(|at| (at..at + PAUSE).contains(&now)) {
                self.paused_until = end + PAUSE;
            }
        }
        end.max(self.inherited).saturating_sub(now)
    }

    /// Linux keeps the TTL of a name that it moves to another directory.  Records such TTLs for
    /// both `dirs`, or returns false if the lease does not cover that.
    fn move_ttls(&mut self, client: u64, dirs: &CacheScope) -> bool {
        let end = self.names.end(&dirs.names, None);
        let is_covered = end <= self.until && !self.except.intersects(dirs);
        if !is_covered || !self.may_cache(client, dirs, Duration::MAX) {
            return false;
        }
        dirs.names
            .inodes()
            .for_each(|dir| self.names.record(dir, client, end));
        true
    }
}

impl HeldCacheLease {
    fn note_use(&self, state: &State, now: Duration) {
        if state.until < now + RENEW_AT {
            self.wanted.notify_one();
        }
    }

    /// Whether `scope`, as of log `index`, misses no change that another node has acknowledged.
    pub fn covers(&self, scope: &CacheScope, index: u64) -> bool {
        let (state, now) = (self.state.lock(), now());
        self.note_use(&state, now);
        state.covers(scope, index, now)
    }

    /// Gives `client` TTLs for the names in `dir` and the permissions of `inodes`, as of `index`.
    pub fn grant(
        &self,
        client: u64,
        dir: Option<InodeNo>,
        inodes: &[InodeNo],
        index: u64,
    ) -> CacheGrant {
        let (mut state, now, mut grant) = (self.state.lock(), now(), CacheGrant::default());
        self.note_use(&state, now);
        let until = (now + TTL).min(state.until.saturating_sub(KERNEL_SLACK));
        if until <= now || now < state.paused_until || index < state.local_index {
            return grant;
        }
        let may_cache =
            |scope| state.covers(&scope, index, now) && state.may_cache(client, &scope, now);
        let dir = dir.filter(|dir| may_cache(CacheScope::names(InodeSet::of([*dir]))));
        if inodes.iter().all(|ino| may_cache(CacheScope::access(*ino))) {
            grant.access = until;
            for ino in inodes {
                state.access.record(*ino, client, until + KERNEL_SLACK);
            }
        }
        if let Some(dir) = dir {
            grant.names = until;
            state.names.record(dir, client, until + KERNEL_SLACK);
        }
        grant
    }

    /// Lets a holder cache the names in `dir` and the permissions of `inodes`, as of `index`, until
    /// the end of the lease or a recall.
    pub fn grant_until_recall(
        &self,
        client: u64,
        dir: Option<InodeNo>,
        inodes: &[InodeNo],
        index: u64,
    ) -> CacheGrant {
        let (state, now) = (self.state.lock(), now());
        self.note_use(&state, now);
        let may_cache = |scope: CacheScope| {
            index >= state.local_index
                && state.covers(&scope, index, now)
                && !state.is_changing(client, &scope)
        };
        let names = dir.is_some_and(|dir| may_cache(CacheScope::names(InodeSet::of([dir]))));
        let access = inodes.iter().all(|ino| may_cache(CacheScope::access(*ino)));
        let until = state.until.saturating_sub(KERNEL_SLACK);
        CacheGrant {
            names: until * u32::from(names),
            access: until * u32::from(access),
        }
    }

    /// The end of the lease; zero if it covers nothing.
    pub fn end(&self) -> Duration {
        let state = self.state.lock();
        state.until * u32::from(!state.except.access.is_all())
    }

    pub fn add_holder(&self, client: u64, holder: Arc<dyn Holder>) {
        self.holders.lock().insert(client, holder);
    }

    /// Changes then wait until `ttls_end`, when the last gate of that holder has closed.
    pub fn remove_holder(&self, client: u64, ttls_end: Duration) {
        let mut state = self.state.lock();
        state.inherited = state.inherited.max(ttls_end);
        drop(state);
        self.holders.lock().remove(&client);
    }

    fn holders(&self, exempt: Option<u64>) -> Vec<Arc<dyn Holder>> {
        let holders = self.holders.lock();
        let others = holders.iter().filter(|(id, _)| Some(**id) != exempt);
        others.map(|(_, holder)| holder.clone()).collect()
    }

    /// Recalls `scope`, which must be excluded from new grants.  `State::inherited` then covers any
    /// holder that has just gone.
    fn recall(&self, scope: &CacheScope, exempt: Option<u64>) -> Vec<Release> {
        let holders = self.holders(exempt).into_iter();
        holders.filter_map(|holder| holder.recall(scope)).collect()
    }

    /// Excludes `scope` from the present lease, and from one that is being requested.
    pub fn exclude(&self, scope: &CacheScope) {
        let mut state = self.state.lock();
        state.except.add(scope);
        state.narrowed.add(scope);
    }

    /// Gives up `scope` for the leader, and waits until no kernel uses it.
    pub async fn narrow(&self, scope: &CacheScope) {
        self.exclude(scope);
        let recalls = self.recall(scope, None);
        let delay = self.state.lock().delay(scope, None, now());
        if let Some(released) = release(recalls, delay) {
            released.await;
        }
    }

    /// Does for a change by `client` what the leader does for other nodes, and returns any wait
    /// for that.  None if `op` makes no cache wrong.
    pub fn begin_change(
        self: &Arc<Self>,
        client: u64,
        op: &Op,
    ) -> Option<(LocalChange, Option<Release>)> {
        let scope = Some(CacheScope::changed_by(op)).filter(|scope| !scope.is_empty())?;
        let (mut state, now) = (self.state.lock(), now());
        let moves = op.edit().dirs().count() > 1;
        let keeps_own = !moves || state.move_ttls(client, &scope);
        let delay = state.delay(&scope, keeps_own.then_some(client), now);
        if !delay.is_zero() && !scope.names.is_all() {
            if state.contended_until <= now {
                (state.contended, state.contended_until) = (CacheScope::default(), now + CONTENDED);
            }
            state.contended.add(&scope);
        }
        state.last_local += 1;
        let (held, number) = (self.clone(), state.last_local);
        let own = (!moves).then_some(client);
        state.local.insert(number, (scope.clone(), own));
        drop(state);
        let recalls = self.recall(&scope, Some(client));
        let delay = delay.max(self.state.lock().inherited.saturating_sub(now));
        Some((LocalChange { held, number }, release(recalls, delay)))
    }

    /// Begins a request for a lease, unless none is due, and returns the time from which it counts.
    /// Only one request may be in flight.
    pub fn begin_request(&self) -> Option<Duration> {
        let (mut state, now) = (self.state.lock(), now());
        state.narrowed = CacheScope::default();
        state.names.0.retain(|_, end| now < *end);
        state.access.0.retain(|_, end| now < *end);
        (state.until < now + RENEW_AT).then_some(now)
    }

    /// Stores the lease that the last request has obtained.  The leader will not ask for what that
    /// excludes, so the holders give it up first.
    pub async fn accept(&self, until: Duration, index: u64, except: CacheScope) {
        self.exclude(&except);
        let (mut new, old) = (except.clone(), self.state.lock().recalled.clone());
        // A recall of all permissions has left those of files in the kernels.
        if !old.access.is_all() && !new.access.is_all() {
            new.names.subtract(&old.names);
            new.access.subtract(&old.access);
        }
        if !new.is_empty() {
            join_all(self.recall(&new, None)).await;
        }
        let mut state = self.state.lock();
        (state.until, state.index, state.recalled) = (until, index, except);
        state.except = std::mem::take(&mut state.narrowed);
        drop(state);
        self.holders(None).iter().for_each(|it| it.note_renewal());
    }
}

/// Waits for `recalls`, and for at least `delay`.  None if that is no wait.
fn release(mut recalls: Vec<Release>, delay: Duration) -> Option<Release> {
    recalls.extend((!delay.is_zero()).then(|| sleep(delay).boxed()));
    (!recalls.is_empty()).then(|| join_all(recalls).map(drop).boxed())
}
