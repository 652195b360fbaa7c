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

//! The leader's side: grants leases, and narrows them before a change.

use super::periods::{Excluded, Periods};
use super::{HeldLease, LogProgress, WriteSet};
use crate::env::clock::{Instant, sleep_until, timeout_at};
use crate::fs::Change;
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::meta::Meta;
use crate::metrics::LEASE_WAITS;
use crate::peer::Peers;
use crate::peer::wire::{LeaseScope, PeerMsg};
use crate::raft::config::Raft;
use crate::util::{Mutex, MutexGuard};
use common::fs::NodeId;
use common::timing::{LEADER_LEASE, OVERHANG, READ_LEASE_MAX, with_drift};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::BTreeMap;
use std::time::Duration;

/// A reader is dropped this long after its last request for contents.
const READER_KEPT: Duration = Duration::from_secs(60);

// Conflicts are found through a reader's write set, which must outlast its leases.
const _: () = assert!(2 * READ_LEASE_MAX.as_millis() < READER_KEPT.as_millis());

/// The leases that this node has granted as the leader.
pub struct GrantedLeases {
    started: Instant,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// A node can have several: it uses an older lease until the newer one arrives.
    grants: Vec<Grant>,
    /// The number of the last grant.
    last: u64,
    periods: Periods,
    /// The write set of each node that asks for contents, and when it has last done so.
    readers: BTreeMap<NodeId, (WriteSet, Instant)>,
    /// When the last proposal was submitted.
    proposed_at: Option<Instant>,
    log: LogProgress,
    /// The last term in which this node has led.
    term: Option<u64>,
    /// The term of the last applied entry.
    applied_term: Option<u64>,
}

struct Grant {
    node: NodeId,
    number: u64,
    until: Instant,
    except: LeaseScope,
}

/// Why leases are narrowed, which decides what the node that asks for it keeps of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The node keeps its cache part, and the contents that it checks itself.
    Proposal(NodeId),
    /// Nothing enters the node's write set, because its proposal will be checked too.
    Announcement(NodeId),
    /// A leadership transfer, which exempts no node.
    Transfer,
}

impl Cause {
    fn node(self) -> Option<NodeId> {
        match self {
            Cause::Proposal(node) | Cause::Announcement(node) => Some(node),
            Cause::Transfer => None,
        }
    }
}

/// For each node: what it must give up, and when its leases no longer cover the change anyway.
type Conflicts = BTreeMap<NodeId, (LeaseScope, Instant)>;

impl Default for GrantedLeases {
    fn default() -> Self {
        GrantedLeases {
            started: Instant::now(),
            table: Mutex::default(),
        }
    }
}

impl GrantedLeases {
    /// Updates the table of leases, as every access to it does.  Call this at each heartbeat, so
    /// that the start of a term is noticed soon.
    pub fn tick(&self, raft: &Raft) {
        drop(self.table(raft));
    }

    /// Locks the table of leases and brings it up to date: drops what has expired and, in a new
    /// term, assumes that every node has a lease from an earlier leader, or from this one before
    /// its restart.
    fn table(&self, raft: &Raft) -> MutexGuard<'_, Table> {
        let mut guard = self.table.lock();
        let now = Instant::now();
        let m = raft.metrics();
        let table = &mut *guard;
        let m = m.borrow_watched();
        let term = m.current_term;
        if m.state.is_leader() && table.term.replace(term) != Some(term) {
            let elected = now.max(self.started + LEADER_LEASE);
            table.readers.clear();
            for (&node, _) in m.membership_config.nodes() {
                table.add(node, elected + with_drift(OVERHANG), LeaseScope::default());
            }
        }
        table.applied_term = m.last_applied.map(|id| id.leader_id.term);
        table.log = LogProgress {
            logged: m.last_log_index.unwrap_or(0),
            applied: m.last_applied.map_or(0, |id| id.index),
        };
        table.grants.retain(|grant| now < grant.until);
        table.readers.retain(|_, (_, at)| now < *at + READER_KEPT);
        table.periods.expire(table.log, now);
        guard
    }

    /// Records a lease of this `length` for `node`, and returns what it excludes: all that is being
    /// changed or is delegated, and all contents unless it `has_contents`.  None if the metadata
    /// cannot be read.
    pub fn grant(
        &self,
        raft: &Raft,
        meta: &Meta,
        node: NodeId,
        length: Duration,
        has_contents: bool,
    ) -> Option<LeaseScope> {
        let table = &mut *self.table(raft);
        let v = meta.read();
        let now = Instant::now();
        let cache = table.periods.excluded_for(&v, node).ok()?;
        let mut contents = InodeSet::all();
        if has_contents {
            let new = || (WriteSet::new(table.proposed_at), now);
            let (write_set, asked_at) = table.readers.entry(node).or_insert_with(new);
            contents = write_set.inodes(&v, table.log, now);
            *asked_at = now;
        }
        let except = LeaseScope { contents, cache };
        table.add(node, now + with_drift(length), except.clone());
        Some(except)
    }

    /// In log order: tells the write sets what an entry has renamed, linked or delegated.
    pub fn applied(&self, changes: &[Change]) {
        for (write_set, _) in self.table.lock().readers.values_mut() {
            write_set.note_applied(changes);
        }
    }

    /// The names and permissions that new leases exclude because node `from` has just changed or
    /// announced them.
    pub fn excluded_by(&self, from: NodeId) -> CacheScope {
        self.table.lock().periods.excluded_by(Some(from))
    }

    /// Excludes what `ops` of node `from` may change from future leases.  Returns false if no
    /// present lease includes any of it, so that they may be logged now.
    pub fn exclude(&self, raft: &Raft, peers: &Peers, from: NodeId, ops: &[&Op]) -> bool {
        let cause = Cause::Proposal(from);
        let conflicts = self.table(raft).note_proposed(peers, cause, ops);
        !conflicts.is_empty()
    }

    /// Excludes what `ops` may change from present and future leases.  Returns false if no lease
    /// had included any of it.  Otherwise it has waited, and must be called again.  `held` is the
    /// leader's own lease.
    pub async fn narrow(
        &self,
        raft: &Raft,
        peers: &Peers,
        held: &HeldLease,
        cause: Cause,
        ops: &[&Op],
    ) -> bool {
        let (conflicts, last) = {
            let mut table = self.table(raft);
            (table.note_proposed(peers, cause, ops), table.last)
        };
        let has_conflicts = !conflicts.is_empty();
        let narrow = |(node, (scope, until))| async move {
            let asked = timeout_at(until, ask_holder(peers, held, node, &scope));
            if asked.await != Ok(Some(())) {
                LEASE_WAITS.add(1);
                return sleep_until(until).await;
            }
            let grants = &mut self.table.lock().grants;
            let is_older = |grant: &&mut Grant| grant.node == node && grant.number <= last;
            for Grant { except, .. } in grants.iter_mut().filter(is_older) {
                // Not `CacheScope::add`, which may record more than the holder has given up.
                except.contents.add(&scope.contents);
                except.cache.names.add(&scope.cache.names);
                except.cache.access.add(&scope.cache.access);
            }
        };
        join_all(conflicts.into_iter().map(narrow)).await;
        has_conflicts
    }
}

impl Table {
    /// Records a lease of `node` for all but `except`.
    fn add(&mut self, node: NodeId, until: Instant, except: LeaseScope) {
        self.last += 1;
        self.grants.push(Grant {
            node,
            number: self.last,
            until,
            except,
        });
    }

    /// Excludes what `ops` may change from future leases, and returns what the holders of present
    /// ones must give up.  A holder gives up all that is being changed, so that it is asked less
    /// often.
    fn note_proposed(&mut self, peers: &Peers, cause: Cause, ops: &[&Op]) -> Conflicts {
        let from = cause.node();
        let store = &peers.me.store;
        let now = Instant::now();
        let mut conflicts = Conflicts::new();
        // The periods lack the entries of earlier terms, and a resync applies nothing.
        let is_behind = self.applied_term != self.term || store.is_resyncing();
        let Excluded { cache, may_divert } =
            self.periods
                .note_proposed(store.meta(), from, ops, is_behind);
        self.proposed_at = Some(now);
        let mut written = BTreeMap::new();
        for (node, (write_set, _)) in &mut self.readers {
            let mut ops = ops.to_vec();
            let is_own = from == Some(*node);
            ops.retain(|op| !is_own || !op.is_self_contained());
            let inodes = if cause == Cause::Announcement(*node) {
                InodeSet::default()
            } else if may_divert {
                write_set.note_unpredictable(now)
            } else {
                write_set.note_proposed(store.meta(), &ops, is_own, now)
            };
            written.insert(*node, inodes);
        }
        let all = InodeSet::all();
        for grant @ Grant { node, except, .. } in &self.grants {
            let written = written.get(node).unwrap_or(&all);
            if !except.contents.covers(written) {
                let (scope, until) = conflicts
                    .entry(*node)
                    .or_insert((LeaseScope::default(), now));
                let write_set = self.readers.get_mut(node).map(|(write_set, _)| write_set);
                scope.contents = write_set.map_or(all.clone(), |it| it.widen(written));
                *until = grant.until.max(*until);
            }
            if Some(*node) != from && !except.cache.covers(&cache) {
                let (scope, until) = conflicts
                    .entry(*node)
                    .or_insert((LeaseScope::default(), now));
                scope.cache = self.periods.excluded_by(from);
                *until = grant.until.max(*until);
            }
        }
        conflicts
    }
}

/// Asks `node`, which may be this one, to give up `scope` of its read lease.  Some if it has
/// confirmed that it no longer uses that.
async fn ask_holder(
    peers: &Peers,
    held: &HeldLease,
    node: NodeId,
    scope: &LeaseScope,
) -> Option<()> {
    if node == peers.me.node {
        held.narrow(scope).await;
        return Some(());
    }
    let link = peers.control(node).ok()?;
    let reply = link
        .call(PeerMsg::NarrowLease(scope.clone()), READ_LEASE_MAX)
        .await;
    matches!(reply, Ok(PeerMsg::LeaseNarrowed)).then_some(())
}
