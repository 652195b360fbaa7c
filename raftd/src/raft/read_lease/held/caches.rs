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

//! What mounts cache under the lease, and its recall before a change by any node (mount/gates.rs).

use super::{HeldLease, RENEW_AT, State, add, now};
use crate::env::clock::sleep;
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::peer::wire::LeaseScope;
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
    fn recall(self: Arc<Self>, scope: &LeaseScope) -> Option<Release>;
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
    recalled: LeaseScope,
    /// The pending changes by this node, in the order of their start.
    local: BTreeMap<u64, Pending>,
    last_local: u64,
    /// No TTL is given for state before this index, which may miss an answered local change.
    local_index: u64,
}

struct Pending {
    scope: LeaseScope,
    client: u64,
    /// The kernel of `client` does not follow the change of names by itself.
    moves_name: bool,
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

impl State {
    fn is_changing(&self, ino: InodeNo) -> bool {
        self.contents_end.is_none() && self.except.contents.contains(ino)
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
    fn recall(&self, scope: &LeaseScope, exempt: Option<u64>) -> Vec<Release> {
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
        if state.until < now + RENEW_AT {
            self.wanted.notify_one();
        }
        now < state.until && state.index <= index && !state.except.cache.intersects(scope)
    }

    /// Whether `scope`, as of log `index`, misses no change that another node has acknowledged.
    /// Also asks for a renewal if the lease ends soon.
    pub fn covers(&self, scope: &CacheScope, index: u64) -> bool {
        self.is_covered(&self.state.lock(), scope, index)
    }

    /// Whether the contents of `ino`, as of log `index`, miss no change that another node has
    /// acknowledged.  Also asks for a renewal if the lease ends soon.
    pub fn covers_contents(&self, ino: InodeNo, index: u64) -> bool {
        let state = self.state.lock();
        self.is_covered(&state, &CacheScope::access(ino), index)
            && now() < state.contents_until()
            && !state.except.contents.contains(ino)
    }

    /// Whether another node may be changing `ino`, so that no mount may cache its contents.
    pub fn is_changing(&self, ino: InodeNo) -> bool {
        let state = self.state.lock();
        now() < state.until && state.is_changing(ino)
    }

    /// Until when the mount `client` may cache the names in `dir`, and the permissions and contents
    /// of `inodes`, as read at `index`, unless they are recalled.  Nothing is granted that the lease
    /// does not cover, or that a change by this node may have outdated.
    pub fn grant(
        &self,
        client: u64,
        dir: Option<InodeNo>,
        inodes: &[InodeNo],
        index: u64,
    ) -> CacheGrant {
        let state = self.state.lock();
        let may_cache = |scope: CacheScope| {
            let is_unknown = |it: &&Pending| it.client != client || it.moves_name;
            let mut changes = state.caches.local.values().filter(is_unknown);
            self.is_covered(&state, &scope, index)
                && index >= state.caches.local_index
                && !changes.any(|it| it.scope.cache.intersects(&scope))
        };
        let is_changing = |&ino: &InodeNo| {
            let mut changes = state.caches.local.values();
            state.is_changing(ino)
                || changes.any(|it| it.client != client && it.scope.contents.contains(ino))
        };
        let names = dir.is_some_and(|dir| may_cache(CacheScope::names(InodeSet::of([dir]))));
        let access = inodes.iter().all(|ino| may_cache(CacheScope::access(*ino)));
        let until = state.until.saturating_sub(KERNEL_SLACK);
        CacheGrant {
            names: until * u32::from(names),
            access: until * u32::from(access),
            contents: access && !inodes.iter().any(is_changing),
        }
    }

    /// When the lease ends, on the boot clock; zero if mounts may cache nothing under it.
    pub fn end(&self) -> Duration {
        let state = self.state.lock();
        state.until * u32::from(!state.except.cache.access.is_all())
    }

    /// Registers the mount `client` as one that caches, so that it gets recalls and renewals.
    pub fn add_holder(&self, client: u64, holder: Arc<dyn Holder>) {
        self.holders.0.lock().insert(client, holder);
    }

    /// Recalls `contents` from the connected mounts other than `client`.  Unlike `release`, it does
    /// not outwait the TTLs of earlier connections.
    pub async fn recall_from_others(&self, contents: InodeSet, client: u64) {
        join_all(self.holders.recall(&contents.into(), Some(client))).await;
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
    pub fn release(&self, scope: &LeaseScope, exempt: Option<u64>) -> Option<Release> {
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
    /// unless that was done for the present lease.  Contents are recalled only `with_contents`.
    pub(super) async fn recall_for_renewal(&self, except: &LeaseScope, with_contents: bool) {
        let mut new = except.clone();
        if !with_contents {
            new.contents = InodeSet::default();
        }
        let old = {
            let mut state = self.state.lock();
            add(&mut state.except, &new);
            // From now on, contents are granted and recalled as under the new lease.
            if let Some(end) = state.contents_end.take_if(|_| with_contents) {
                state.until = end;
            }
            std::mem::replace(&mut state.caches.recalled, new.clone())
        };
        new.contents.subtract(&old.contents);
        // A recall of all permissions has left those of files in the kernels.
        if !old.cache.access.is_all() && !new.cache.access.is_all() {
            new.cache.names.subtract(&old.cache.names);
            new.cache.access.subtract(&old.cache.access);
        }
        if !new.is_empty() {
            join_all(self.holders.recall(&new, None)).await;
        }
    }

    /// Before the mount `client` proposes `op`: recalls what `op` changes from this node's other
    /// mounts, as the leader does for other nodes.  That includes the contents of the `changed`
    /// inodes.  Returns a guard that prevents new grants for those and for the inodes that may be
    /// `created`, and any wait for the recall.  None if `op` makes no cache wrong.
    pub fn begin_change(
        self: &Arc<Self>,
        client: u64,
        op: &Op,
        (changed, created): (InodeSet, InodeSet),
    ) -> Option<(LocalChange, Option<Release>)> {
        let scope = LeaseScope {
            contents: changed,
            cache: CacheScope::changed_by(op),
        };
        if scope.is_empty() {
            return None;
        }
        let mut change = Pending {
            scope: scope.clone(),
            client,
            // Linux keeps the TTL of a name that it moves to another directory.
            moves_name: op.edit().dirs().count() > 1,
            began: now(),
        };
        change.scope.contents.add(&created);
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
            wider.add(&change.scope.cache.names);
            wider.add(&change.scope.cache.access);
            if !wider.is_all() {
                slow = wider;
            }
        }
        (!state.caches.local.is_empty()).then_some(slow)
    }
}
