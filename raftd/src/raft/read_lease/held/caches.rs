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

//! The names and permissions that mounts cache under the cache part, and their recall before a
//! change by any node (mount/gates.rs).  fused's overview explains why those two suffice.

use super::{HeldLease, RENEW_AT, State, now};
use crate::env::clock::sleep;
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::util::Mutex;
use common::fs::InodeNo;
use common::msg::CacheGrant;
use common::timing::KERNEL_SLACK;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Completes when no mount uses something any more.
pub type Release = BoxFuture<'static, ()>;

/// A mount that caches.
pub trait Holder: Send + Sync {
    /// Makes the mount drop what it has cached of `scope`.  Returns the wait for that; None if it
    /// has nothing of `scope`.
    fn recall(self: Arc<Self>, scope: &CacheScope) -> Option<Release>;
    /// Tells the mount that the lease has a new end.
    fn note_renewal(&self);
}

/// By client.
#[derive(Default)]
pub(super) struct Holders(Mutex<BTreeMap<u64, Arc<dyn Holder>>>);

#[derive(Default)]
pub(super) struct Caches {
    /// The end of the TTLs that the previous raftd, or a lost holder, may have given.
    pub inherited: Duration,
    /// What the holders have given up when the lease was accepted.
    recalled: CacheScope,
    /// The pending changes by this node, in the order of their start.
    local: BTreeMap<u64, Pending>,
    last_local: u64,
    /// No TTL is given for state before this index, which may miss an answered local change.
    local_index: u64,
}

struct Pending {
    scope: CacheScope,
    /// The client whose kernel follows the change by itself.
    own: Option<u64>,
    began: Duration,
}

/// Keeps TTLs from being given for what an unanswered change by this node concerns.
pub struct LocalChange {
    held: Arc<HeldLease>,
    number: u64,
}

impl LocalChange {
    /// Ends the change, and allows TTLs again only for state as of `index` or later.  Call this
    /// before the reply to the change, with an index that is at least that of its entry.
    pub fn end(self, index: u64) {
        let caches = &mut self.held.state.lock().caches;
        caches.local_index = caches.local_index.max(index);
    }
}

impl Drop for LocalChange {
    fn drop(&mut self) {
        self.held.state.lock().caches.local.remove(&self.number);
    }
}

impl Holders {
    /// The mounts that cache, except the client `exempt`.
    fn all_but(&self, exempt: Option<u64>) -> Vec<Arc<dyn Holder>> {
        let holders = self.0.lock();
        let others = holders.iter().filter(|(id, _)| Some(**id) != exempt);
        others.map(|(_, holder)| holder.clone()).collect()
    }

    /// Makes all mounts but `exempt` drop `scope` from their caches, and returns the waits for
    /// that.  `scope` must be excluded from new grants already.
    fn recall(&self, scope: &CacheScope, exempt: Option<u64>) -> Vec<Release> {
        let holders = self.all_but(exempt).into_iter();
        holders.filter_map(|holder| holder.recall(scope)).collect()
    }

    pub fn note_renewal(&self) {
        self.all_but(None).iter().for_each(|it| it.note_renewal());
    }
}

impl HeldLease {
    /// Whether the lease lets a mount cache `scope` as read at log `index`.  Also asks for a
    /// renewal if the lease ends soon.
    fn is_covered(&self, state: &State, scope: &CacheScope, index: u64) -> bool {
        let now = now();
        if state.cache_until < now + RENEW_AT {
            self.wanted.notify_one();
        }
        now < state.cache_until && state.index <= index && !state.except.cache.intersects(scope)
    }

    /// Whether `scope`, as of log `index`, misses no change that another node has acknowledged.
    /// Also asks for a renewal if the lease ends soon.
    pub fn covers(&self, scope: &CacheScope, index: u64) -> bool {
        self.is_covered(&self.state.lock(), scope, index)
    }

    /// Until when the mount `client` may cache the names in `dir` and the permissions of `inodes`,
    /// as read at `index`, unless they are recalled.  A time is zero if the lease does not cover
    /// them, or a change by this node may have outdated them.
    pub fn grant(
        &self,
        client: u64,
        dir: Option<InodeNo>,
        inodes: &[InodeNo],
        index: u64,
    ) -> CacheGrant {
        let state = self.state.lock();
        let may_cache = |scope: CacheScope| {
            let mut changes = state.caches.local.values();
            self.is_covered(&state, &scope, index)
                && index >= state.caches.local_index
                && !changes.any(|it| it.own != Some(client) && it.scope.intersects(&scope))
        };
        let names = dir.is_some_and(|dir| may_cache(CacheScope::names(InodeSet::of([dir]))));
        let access = inodes.iter().all(|ino| may_cache(CacheScope::access(*ino)));
        let until = state.cache_until.saturating_sub(KERNEL_SLACK);
        CacheGrant {
            names: until * u32::from(names),
            access: until * u32::from(access),
        }
    }

    /// When the lease on cached names and permissions ends, on the boot clock; zero if it covers
    /// nothing.
    pub fn end(&self) -> Duration {
        let state = self.state.lock();
        state.cache_until * u32::from(!state.except.cache.access.is_all())
    }

    /// Registers the mount `client` as one that caches, so that it gets recalls and renewals.
    pub fn add_holder(&self, client: u64, holder: Arc<dyn Holder>) {
        self.holders.0.lock().insert(client, holder);
    }

    /// Unregisters the mount `client`.  Its kernel can no longer be asked to drop its cache, so
    /// changes wait until `ttls_end`, when the last cached directory of that mount has expired.
    pub fn remove_holder(&self, client: u64, ttls_end: Duration) {
        let mut state = self.state.lock();
        state.caches.inherited = state.caches.inherited.max(ttls_end);
        drop(state);
        self.holders.0.lock().remove(&client);
    }

    /// Recalls `scope` from the caches of all mounts but `exempt`.  The returned future also
    /// outwaits the TTLs that cannot be recalled.  None if there is nothing to wait for.
    pub(super) fn release(&self, scope: &CacheScope, exempt: Option<u64>) -> Option<Release> {
        if scope.is_empty() {
            return None;
        }
        let mut recalls = self.holders.recall(scope, exempt);
        // Only now, so that it covers a holder that has just gone.
        let delay = self.state.lock().caches.inherited.saturating_sub(now());
        recalls.extend((!delay.is_zero()).then(|| sleep(delay).boxed()));
        (!recalls.is_empty()).then(|| join_all(recalls).map(drop).boxed())
    }

    /// Before a new lease is accepted: recalls what it excludes (`except`) from the mounts' caches,
    /// unless that was done for the present lease.
    pub(super) async fn recall_for_renewal(&self, except: &CacheScope) {
        let (mut new, old) = {
            let mut state = self.state.lock();
            state.except.cache.add(except);
            let old = std::mem::replace(&mut state.caches.recalled, except.clone());
            (except.clone(), old)
        };
        // A recall of all permissions has left those of files in the kernels.
        if !old.access.is_all() && !new.access.is_all() {
            new.names.subtract(&old.names);
            new.access.subtract(&old.access);
        }
        if !new.is_empty() {
            join_all(self.holders.recall(&new, None)).await;
        }
    }

    /// Before the mount `client` proposes `op`: recalls what `op` changes from this node's other
    /// mounts, as the leader does for other nodes.  Returns a guard that prevents new TTLs for
    /// that, and any wait for the recall.  None if `op` makes no cache wrong.
    pub fn begin_change(
        self: &Arc<Self>,
        client: u64,
        op: &Op,
    ) -> Option<(LocalChange, Option<Release>)> {
        let scope = Some(CacheScope::changed_by(op)).filter(|scope| !scope.is_empty())?;
        // Linux keeps the TTL of a name that it moves to another directory.
        let own = (op.edit().dirs().count() <= 1).then_some(client);
        let change = Pending {
            scope: scope.clone(),
            own,
            began: now(),
        };
        let mut state = self.state.lock();
        state.caches.last_local += 1;
        let held = self.clone();
        let number = state.caches.last_local;
        state.caches.local.insert(number, change);
        drop(state);
        self.change_began.notify_one();
        Some((
            LocalChange { held, number },
            self.release(&scope, Some(client)),
        ))
    }

    /// The inodes of this node's changes that have been pending for at least `age`.  Returns None if
    /// no change is pending.  A change is left out if the set would then cover all inodes.  That
    /// includes transactions: the leader can postpone them, and their second attempt meets no backlog.
    pub fn slow_changes(&self, age: Duration) -> Option<InodeSet> {
        let state = self.state.lock();
        let now = now();
        let mut slow = InodeSet::default();
        let changes = state.caches.local.values();
        for change in changes.take_while(|it| it.began + age <= now) {
            let mut wider = slow.clone();
            wider.add(&change.scope.names);
            wider.add(&change.scope.access);
            if !wider.is_all() {
                slow = wider;
            }
        }
        (!state.caches.local.is_empty()).then_some(slow)
    }
}
