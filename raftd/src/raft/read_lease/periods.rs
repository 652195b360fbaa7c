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

//! The names and permissions that the leader excludes from new leases.
//!
//! A change is excluded from the time of its proposal until the leader has applied it, and for a
//! second at least, since the same directory is likely to change again.

use super::proposed::Proposed;
use super::write_set::{APPEND_TIME_MAX, LogProgress};
use crate::env::clock::Instant;
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::{delegation, revoked, session};
use crate::meta::{Meta, MetaResult, View};
use common::fs::NodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Changes are collected in periods of this length.
const PERIOD: Duration = Duration::from_millis(500);
/// Once this many inodes in an aligned block of numbers have changed, the block is excluded.
/// `rm -r` and `chmod -R` then wait for the other nodes only a few times in each block.
const BLOCK_CHANGES: u64 = 4;
const BLOCK: u64 = 256;

#[derive(Default)]
pub struct Periods(VecDeque<Period>);

struct Period {
    end: Instant,
    /// By the proposing node; None if no node is exempt.
    changes: BTreeMap<Option<NodeId>, CacheScope>,
    /// See `Proposed::moved`.
    moved: BTreeSet<u32>,
    /// An upper bound on the indexes of its entries.
    last: u64,
}

/// What `note_proposed` has excluded from new leases.
pub struct Excluded {
    pub cache: CacheScope,
    /// See `Proposed::may_divert`.
    pub may_divert: bool,
}

impl Periods {
    /// Drops the periods whose log entries are all applied, so that new leases cover their changes
    /// again.  A period's last index is known only `APPEND_TIME_MAX` after its end.
    pub fn expire(&mut self, log: LogProgress, now: Instant) {
        self.0.retain_mut(|period| {
            if period.end + APPEND_TIME_MAX <= now {
                period.last = period.last.min(log.logged);
            }
            log.applied < period.last
        });
    }

    /// The names and permissions that a new lease of `node` must exclude: those that are delegated
    /// to other nodes, and those of recent changes from which `node` is not exempt.
    pub fn excluded_for(&self, v: &View<'_>, node: NodeId) -> MetaResult<CacheScope> {
        let mut except = delegated_to_others(v, node)?;
        let changes = self.0.iter().flat_map(|period| &period.changes);
        changes
            .filter(|(from, _)| **from != Some(node))
            .for_each(|(_, it)| except.add(it));
        Ok(except)
    }

    /// The names and permissions that the newest period excludes from leases because of the changes
    /// of node `from`.
    pub fn excluded_by(&self, from: Option<NodeId>) -> CacheScope {
        let changed = self.0.back().and_then(|period| period.changes.get(&from));
        changed.cloned().unwrap_or_default()
    }

    /// Excludes what `ops` may change from new leases.  `is_behind` means that entries of earlier
    /// terms may be unapplied.
    pub fn note_proposed(
        &mut self,
        meta: &Meta,
        from: Option<NodeId>,
        ops: &[&Op],
        is_behind: bool,
    ) -> Excluded {
        let mut proposed = Proposed::new(ops);
        if proposed.is_empty() {
            return Excluded {
                cache: proposed.scope,
                may_divert: false,
            };
        }
        if !proposed.transactions.is_empty() {
            let is_recent = |name: &u32| self.0.iter().any(|period| period.moved.contains(name));
            proposed.resolve(&meta.read(), |name| is_behind || is_recent(name));
        }
        let now = Instant::now();
        let scope = proposed.scope;
        let is_open = self.0.back().is_some_and(|period| now < period.end);
        let open = is_open.then(|| self.0.pop_back()).flatten();
        let mut period = open.unwrap_or(Period {
            end: now + PERIOD,
            changes: BTreeMap::new(),
            moved: BTreeSet::new(),
            last: u64::MAX,
        });
        period.moved.extend(proposed.moved);
        let changed = period.changes.entry(from).or_default();
        if !changed.covers(&scope) {
            changed.add(&scope);
            fill_blocks(&mut changed.names, &scope.names);
            fill_blocks(&mut changed.access, &scope.access);
        }
        self.0.push_back(period);
        Excluded {
            cache: scope,
            may_divert: proposed.may_divert,
        }
    }
}

/// For each range in `new`: adds its whole aligned block of inode numbers to `changed`, if
/// `BLOCK_CHANGES` inodes of that block are there already.  The others are likely to follow.
fn fill_blocks(changed: &mut InodeSet, new: &InodeSet) {
    let ranges = new.clone().into_ranges().into_iter();
    for range in ranges.filter(|it| it.end < u64::MAX) {
        let start = range.start / BLOCK * BLOCK;
        let block = start..start.saturating_add(BLOCK);
        if changed.count_within(&block) >= BLOCK_CHANGES {
            changed.insert(block);
        }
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
