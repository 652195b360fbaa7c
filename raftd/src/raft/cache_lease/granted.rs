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

//! The leader's side: which nodes have a lease, and what new leases must exclude.
//!
//! A change is excluded from the time of its proposal until the leader has applied it, and for a
//! second at least, since the same directory is likely to change again.  A node's own changes are
//! not excluded from its lease, because it applies them before it acknowledges them.

use super::proposed::{Components, Proposed};
use super::HeldCacheLease;
use crate::env::clock::{sleep_until, timeout_at, Instant};
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::{delegation, revoked, session};
use crate::meta::{MetaResult, View};
use crate::metrics::LEASE_WAITS;
use crate::peer::wire::PeerMsg;
use crate::peer::Peers;
use crate::raft::config::{with_drift, Raft, LEASE, OVERHANG};
use crate::raft::write_set::APPEND_TIME_MAX;
use crate::util::{Mutex, MutexGuard};
use common::fs::NodeId;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Changes are collected in periods of this length.
const PERIOD: Duration = Duration::from_millis(500);
/// Once a node has changed this many inodes in an aligned block of numbers, the block is excluded.
/// tar(1), `rm -r` and `chmod -R` then wait for the other nodes only a few times in each block.
const BLOCK_CHANGES: usize = 4;
const BLOCK: u64 = 256;

pub struct GrantedCacheLeases {
    started: Instant,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The last term in which this node has led.
    term: Option<u64>,
    grants: Vec<Grant>,
    periods: VecDeque<Period>,
}

struct Grant {
    node: NodeId,
    until: Instant,
    except: CacheScope,
}

struct Period {
    end: Instant,
    /// By the proposing node; None if no node is exempt.
    changes: BTreeMap<Option<NodeId>, CacheScope>,
    components: Components,
    /// An upper bound on the indexes of its entries.
    last: u64,
}

impl Default for GrantedCacheLeases {
    fn default() -> Self {
        GrantedCacheLeases {
            started: Instant::now(),
            table: Mutex::default(),
        }
    }
}

impl GrantedCacheLeases {
    /// Call this at each heartbeat, so that the start of a term is noticed soon.
    pub fn tick(&self, raft: &Raft) {
        drop(self.table(raft));
    }

    /// The table without what has expired, and with the leases that an earlier leader, or this one
    /// before its restart, may have granted.
    fn table(&self, raft: &Raft) -> MutexGuard<'_, Table> {
        let (mut table, now, m) = (self.table.lock(), Instant::now(), raft.metrics());
        let m = m.borrow_watched();
        if m.state.is_leader() && table.term.replace(m.current_term) != Some(m.current_term) {
            let until = now.max(self.started + LEASE) + with_drift(OVERHANG);
            for (&node, _) in m.membership_config.nodes() {
                let except = CacheScope::default();
                table.grants.push(Grant {
                    node,
                    until,
                    except,
                });
            }
        }
        table.grants.retain(|grant| now < grant.until);
        table.periods.retain_mut(|period| {
            if period.end + APPEND_TIME_MAX <= now {
                period.last = period.last.min(m.last_log_index.unwrap_or(0));
            }
            m.last_applied.map_or(0, |id| id.index) < period.last
        });
        table
    }

    /// Grants `node` a lease of `length`, and returns what it excludes.
    pub fn grant(
        &self,
        raft: &Raft,
        peers: &Peers,
        node: NodeId,
        length: Duration,
    ) -> Option<CacheScope> {
        let mut table = self.table(raft);
        let mut except = delegated_to_others(&peers.me.store.meta().read(), node).ok()?;
        for (from, changed) in table.periods.iter().flat_map(|period| &period.changes) {
            if *from != Some(node) {
                except.add(changed);
            }
        }
        table.grants.push(Grant {
            node,
            until: Instant::now() + with_drift(length),
            except: except.clone(),
        });
        Some(except)
    }

    /// Excludes what `ops` may change from the present and future leases of all nodes but `from`.
    /// Returns false if no lease had included any of it, so that they may be logged now.  Otherwise
    /// it has waited, and must be called again.  `held` is the leader's own lease.
    pub async fn narrow(
        &self,
        raft: &Raft,
        peers: &Peers,
        held: &HeldCacheLease,
        mut from: Option<NodeId>,
        ops: &[&Op],
    ) -> bool {
        let mut proposed = Proposed::new(ops);
        if proposed.is_empty() {
            return false;
        }
        let (excluded, holders) = {
            let mut table = self.table(raft);
            let recent = || table.periods.iter().map(|period| &period.components);
            if !proposed.transactions.is_empty() {
                // The periods lack the entries of earlier terms, and a resync applies nothing.
                let applied = raft.metrics().borrow_watched().last_applied;
                let is_behind = applied.is_none_or(|id| Some(id.leader_id.term) != table.term)
                    || peers.me.store.is_resyncing();
                let may_move = |name: &u32| is_behind || recent().any(|c| c.moved.contains(name));
                proposed.resolve(&peers.me.store.meta().read(), may_move);
            }
            // A move can overtake a transaction between this function and the log.  It therefore
            // excludes all names on behalf of that, also from the lease of its own node.
            if recent().any(|c| !c.followed.is_disjoint(&proposed.components.moved)) {
                (from, proposed.scope.names) = (None, InodeSet::all());
            }
            let holders = table.holders(from, &proposed.scope);
            (table.exclude(from, proposed), holders)
        };
        let ask =
            |(node, until): (&NodeId, &Instant)| ask_holder(peers, held, *node, &excluded, *until);
        join_all(holders.iter().map(ask)).await;
        for grant in &mut self.table.lock().grants {
            if holders
                .get(&grant.node)
                .is_some_and(|until| grant.until <= *until)
            {
                // Not `CacheScope::add`, which may record more than the holder has given up.
                grant.except.names.add(&excluded.names);
                grant.except.access.add(&excluded.access);
            }
        }
        !holders.is_empty()
    }
}

impl Table {
    /// Excludes a batch from future leases.  Returns all that `from` has excluded in this period.
    fn exclude(&mut self, from: Option<NodeId>, proposed: Proposed) -> CacheScope {
        let (now, scope, new) = (Instant::now(), &proposed.scope, proposed.components);
        let is_open = self.periods.back().is_some_and(|period| now < period.end);
        let open = is_open.then(|| self.periods.pop_back()).flatten();
        let mut period = open.unwrap_or(Period {
            end: now + PERIOD,
            changes: BTreeMap::new(),
            components: Components::default(),
            last: u64::MAX,
        });
        period.components.moved.extend(new.moved);
        period.components.followed.extend(new.followed);
        let changed = period.changes.entry(from).or_default();
        if !changed.covers(scope) {
            changed.add(scope);
            fill_block(&mut changed.names, &scope.names);
            fill_block(&mut changed.access, &scope.access);
        }
        let changed = changed.clone();
        self.periods.push_back(period);
        changed
    }

    /// The nodes but `from` whose leases include any of `scope`, and when the last of those ends.
    fn holders(&self, from: Option<NodeId>, scope: &CacheScope) -> BTreeMap<NodeId, Instant> {
        let mut holders = BTreeMap::new();
        for grant in &self.grants {
            if Some(grant.node) != from && !grant.except.covers(scope) {
                let until = holders.entry(grant.node).or_insert(grant.until);
                *until = grant.until.max(*until);
            }
        }
        holders
    }
}

/// Adds the block of the first inode in `new` to `changed`, if that has enough of it already.
fn fill_block(changed: &mut InodeSet, new: &InodeSet) {
    let Some(start) = new.inodes().next().map(|ino| ino.0 / BLOCK * BLOCK) else {
        return;
    };
    let block = start..start.saturating_add(BLOCK);
    let ranges = changed.clone().into_ranges().into_iter();
    let within = ranges.flat_map(|range| range.start.max(block.start)..range.end.min(block.end));
    if within.count() >= BLOCK_CHANGES {
        changed.insert(block);
    }
}

/// Returns when `node` no longer uses `scope`: it has confirmed that, or its lease ends at `until`.
async fn ask_holder(
    peers: &Peers,
    held: &HeldCacheLease,
    node: NodeId,
    scope: &CacheScope,
    until: Instant,
) {
    if node == peers.me.node {
        return held.narrow(scope).await;
    }
    let confirmed = async {
        let link = peers.control(node).ok()?;
        let reply = link
            .call(PeerMsg::NarrowCacheLease(scope.clone()), LEASE)
            .await;
        matches!(reply, Ok(PeerMsg::CacheLeaseNarrowed)).then_some(())
    };
    if !matches!(timeout_at(until, confirmed).await, Ok(Some(()))) {
        LEASE_WAITS.add(1);
        sleep_until(until).await;
    }
}

/// The inodes that nodes other than `node` may change without notice, under a write delegation.
pub fn delegated_to_others(v: &View<'_>, node: NodeId) -> MetaResult<CacheScope> {
    let mut scope = CacheScope::default();
    for granted in delegation::all(v)? {
        if session::session(v, granted.session)?.is_none_or(|holder| holder.node != node) {
            scope.add(&CacheScope::both(granted.scope));
        }
    }
    // The holder of a revoked delegation may still log what it has acknowledged.
    for granted in revoked::all(v)? {
        scope.add(&CacheScope::both(granted.scope));
    }
    Ok(scope)
}
