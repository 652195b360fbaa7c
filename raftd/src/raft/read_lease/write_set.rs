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

//! A write set: the inodes whose contents the leader excludes from one node's leases.  It contains
//! those that logged but unapplied entries may change, delegated ones, and recently changed ones,
//! which are likely to change again.  The node's own self-contained operations, renames and links
//! are left out, because the node checks its reads against those itself.
//!
//! The inode that such a rename or link gives a new name is remembered apart from the set.  It
//! enters the set with a transaction, or when another node removes or moves a name, which may be
//! that one.  So the first such operation within about two seconds waits for the node, in whatever
//! directory.  In return, the node can use its renamed files without a round trip.
//!
//! Inodes are collected in periods.  A closed one is dropped once APPEND_TIME_MAX has passed since
//! its last proposal, so that all its entries are in the log, and those entries are applied.
//!
//! When the leader logs an operation on a name, it does not know which inode the name will have at
//! apply.  But that is either the inode it has now, or one that an earlier unapplied entry puts
//! there, which is in the set or remembered already.  When the earlier entry is applied, that inode
//! is carried over to the current period, which lasts until the later entry is applied too.  An inode
//! that an unapplied entry creates needs no such tracking: the later operation adds all unallocated
//! inode numbers.  All this relies on operations being logged in the order of their last check
//! (../submit.rs).
//!
//! A directory is renamed like a file.  Only its own record has its parent, and it cannot leave its
//! quota, so no inode beneath it changes.  Their paths do, which matters in three places:
//! - A kernel resolves a path by one lookup for each name, which depends only on that directory.
//! - A request that depends on a whole path passes a read barrier for all inodes (`pass_barrier`).
//! - A transaction whose paths the rename may divert adds all inodes (proposed.rs).

use crate::env::clock::Instant;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Class, Op};
use crate::fs::{Change, batch, delegation, revoked};
use crate::meta::{Meta, MetaError, View};
use common::edit::Edit;
use common::fs::InodeNo;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// By this time after its submission, a proposal is in the log.
pub(super) const APPEND_TIME_MAX: Duration = Duration::from_secs(1);
/// A set with more ranges than this also gets the inodes between the closest ones.
const RANGES_MAX: usize = 256;
/// The inodes within one of these distances of a changed one are excluded with it, if one in
/// `DENSITY` of them has changed.  tar(1), `rm -r` and `chmod -R` then wait for the other nodes
/// only a few times after their first 16 files, and fewer changing files cost no other its cache.
const DISTANCES: [u64; 3] = [1024, 256, 64];
const DENSITY: u64 = 8;
/// A streak has this many inodes at most, and ends if no further one changes for `STREAK_GAP`.
const STREAK_MAX: usize = 32;
const STREAK_GAP: Duration = Duration::from_millis(700);

/// The last index of the leader's log, and its applied index.
#[derive(Clone, Copy, Default)]
pub struct LogProgress {
    pub logged: u64,
    pub applied: u64,
}

pub struct WriteSet {
    /// The inodes of the current period.  Until a lease is requested: all, which needs no upkeep.
    scope: InodeSet,
    /// Those of them that existed and have really changed.
    changed: InodeSet,
    /// The inode numbers that were unallocated when the period began.
    unallocated: InodeSet,
    /// The inodes to which the node's own renames and links may have given a new name.
    renamed: InodeSet,
    /// When the last proposal was submitted.
    logged: Option<Instant>,
    closed: Option<Period>,
    streak: Streak,
}

/// The last inodes that have changed one soon after another.  A writer that waits for a distant
/// node at each file changes too few in a period to have their neighbors excluded.
#[derive(Default)]
struct Streak {
    inodes: VecDeque<InodeNo>,
    extended: Option<Instant>,
}

impl Streak {
    fn extend(&mut self, changed: &InodeSet, now: Instant) {
        if self.extended.is_some_and(|at| at + STREAK_GAP <= now) {
            self.inodes.clear();
        }
        for ino in changed.inodes().take(STREAK_MAX) {
            if !self.inodes.contains(&ino) {
                if self.inodes.len() == STREAK_MAX {
                    self.inodes.pop_front();
                }
                self.inodes.push_back(ino);
                self.extended = Some(now);
            }
        }
    }
}

struct Period {
    scope: InodeSet,
    changed: InodeSet,
    renamed: InodeSet,
    logged: Option<Instant>,
    /// An upper bound on the indexes of the period's entries.
    last: u64,
}

impl WriteSet {
    /// A set of all inodes, because earlier proposals were not tracked.  `logged` is when the last
    /// of those was submitted.
    pub fn new(logged: Option<Instant>) -> WriteSet {
        WriteSet {
            scope: InodeSet::all(),
            changed: InodeSet::default(),
            unallocated: InodeSet::all(),
            renamed: InodeSet::default(),
            logged,
            closed: None,
            streak: Streak::default(),
        }
    }

    /// The inodes being written, which a read lease must exclude: those of the current period and
    /// of a closed one.  Once the closed one is dropped, the next call closes the current one.
    pub fn inodes(&mut self, v: &View<'_>, log: LogProgress, now: Instant) -> InodeSet {
        let mut closed = self.closed.take().unwrap_or_else(|| self.end_period(v));
        if closed.logged.is_none_or(|at| at + APPEND_TIME_MAX <= now) {
            closed.last = closed.last.min(log.logged);
        }
        let mut scope = self.scope.clone();
        if log.applied < closed.last {
            scope.add(&closed.scope);
            self.closed = Some(closed);
        }
        scope
    }

    /// Starts a new period of collecting written inodes, and returns the old one, whose last log
    /// index is not known yet.  Delegated inodes carry over: they may be written at any time.
    fn end_period(&mut self, v: &View<'_>) -> Period {
        self.unallocated = or_all(delegation::unallocated(v));
        Period {
            scope: std::mem::replace(&mut self.scope, or_all(delegated(v))),
            changed: std::mem::take(&mut self.changed),
            renamed: std::mem::take(&mut self.renamed),
            logged: self.logged,
            last: u64::MAX,
        }
    }

    /// Before `ops` are logged: adds the inodes that they may change to the write set, and returns
    /// those that no lease may cover.  Unless a change names its one inode, it also adds all
    /// unallocated inode numbers, for the files that it may create or find.  With `are_own`, the
    /// node that holds the leases has proposed them, and the inodes of renames and links are only
    /// remembered.
    pub fn note_proposed(
        &mut self,
        meta: &Meta,
        ops: &[&Op],
        are_own: bool,
        now: Instant,
    ) -> InodeSet {
        if ops.is_empty() {
            return InodeSet::default();
        }
        self.logged = Some(now);
        if self.scope.is_all() {
            // In a small file system, the streak's own neighbors can be all inodes.
            self.streak.extended = Some(now);
            return InodeSet::all();
        }
        let v = meta.read();
        let mut changed = InodeSet::default();
        let mut renamed = InodeSet::default();
        let mut uses_names = false;
        let mut note = |op: &Op| {
            let Some(mut scope) = may_change(&v, op) else {
                return;
            };
            let is_checked = are_own && op.is_checked_by_proposer() && !scope.is_all();
            if is_checked {
                scope.subtract(&InodeSet::of(op.edit().dirs()));
            }
            let into = if is_checked {
                &mut renamed
            } else {
                &mut changed
            };
            into.add(&scope);
            if !matches!(op.edit(), Edit::Inode(..)) {
                into.add(&self.unallocated);
            }
            let is_by_path = matches!(op.describe(), Class::ByPath(_));
            uses_names |= !is_checked && (is_by_path || op.edit().removes_names());
        };
        for op in ops {
            match op {
                Op::Group { .. } => batch::ops(op).iter().for_each(&mut note),
                op => note(op),
            }
        }
        self.renamed.add_coarsely(&renamed, RANGES_MAX);
        let mut existing = changed.clone();
        existing.subtract(&self.unallocated);
        self.changed.add_coarsely(&existing, RANGES_MAX);
        self.streak.extend(&existing, now);
        if uses_names {
            changed.add(&self.renamed);
            if let Some(closed) = &self.closed {
                changed.add(&closed.renamed);
            }
        }
        self.add(&changed);
        changed
    }

    /// Before operations that may change any inode are logged: extends the write set to all inodes,
    /// and returns that.
    pub fn note_unpredictable(&mut self, now: Instant) -> InodeSet {
        self.logged = Some(now);
        self.scope = InodeSet::all();
        InodeSet::all()
    }

    /// Adds `changed` to the set, with the neighbors of each inode around which many have changed.
    /// Returns the whole set, which a node whose lease covers `changed` must give up, so that it is
    /// asked less often.
    pub fn widen(&mut self, changed: &InodeSet) -> InodeSet {
        let mut recent = self.changed.clone();
        self.closed.iter().for_each(|it| recent.add(&it.changed));
        recent.add(&InodeSet::of(self.streak.inodes.iter().copied()));
        self.add(&neighbors(changed, &recent));
        self.add(changed);
        self.scope.clone()
    }

    /// Adds the inodes that an applied entry has delegated.  Carries those that it has renamed or
    /// linked over from the closed period: a later entry, already logged, may reach them by their
    /// new name.
    pub fn note_applied(&mut self, changes: &[Change]) {
        for change in changes {
            if let Change::Delegated(granted) = change {
                self.add(&self.unallocated.clone());
                self.add(&granted.scope);
            }
        }
        let named = possibly_named(changes);
        // Even if the set has all inodes: a lease from before that may still cover a renamed one.
        if let Some(closed) = &self.closed {
            let renamed = intersection(&named, &closed.renamed);
            let changed = intersection(&named, &closed.scope);
            self.renamed.add_coarsely(&renamed, RANGES_MAX);
            self.add(&changed);
        }
    }

    fn add(&mut self, scope: &InodeSet) {
        self.scope.add_coarsely(scope, RANGES_MAX);
    }
}

/// The inodes to which an entry with these `changes` may have given a new name.
fn possibly_named(changes: &[Change]) -> InodeSet {
    // A directory whose entries have changed has no new name itself, unless it has lost one.
    let parents = InodeSet::of(changes.iter().filter_map(|change| match change {
        Change::Entry { parent, .. } => Some(*parent),
        _ => None,
    }));
    let mut named = InodeSet::default();
    if parents.is_empty() {
        return named;
    }
    for change in changes {
        match change {
            Change::Inode { ino, .. } if !parents.contains(*ino) => {
                named.add(&InodeSet::of([*ino]))
            }
            Change::Entry { lost, .. } => named.add(&InodeSet::of(*lost)),
            _ => {}
        }
    }
    named
}

fn intersection(one: &InodeSet, other: &InodeSet) -> InodeSet {
    let mut outside = one.clone();
    outside.subtract(other);
    let mut inside = one.clone();
    inside.subtract(&outside);
    inside
}

/// The inodes around `new` ones that are likely to follow, judging by those that have `changed`.
fn neighbors(new: &InodeSet, changed: &InodeSet) -> InodeSet {
    let mut neighbors = InodeSet::default();
    let ranges = new.clone().into_ranges().into_iter();
    for Range { start, .. } in ranges.filter(|it| it.end < u64::MAX) {
        let is_dense = |distance: &u64| {
            changed.count_within(&around(start, *distance)) * DENSITY >= 2 * distance
        };
        if let Some(distance) = DISTANCES.into_iter().find(is_dense) {
            neighbors.insert(around(start, distance));
        }
    }
    neighbors
}

fn around(number: u64, distance: u64) -> Range<u64> {
    number.saturating_sub(distance)..number.saturating_add(distance)
}

/// Treats unreadable metadata as "all inodes", the safe answer for what a read lease excludes.
fn or_all(scope: Result<InodeSet, MetaError>) -> InodeSet {
    scope.unwrap_or_else(|_| InodeSet::all())
}

/// The inodes for which some node has a write delegation, and so may change without notice.
fn delegated(v: &View<'_>) -> Result<InodeSet, MetaError> {
    let mut held = InodeSet::default();
    // The holder of a revoked delegation may still log what it has acknowledged.
    for granted in delegation::all(v)?.iter().chain(&revoked::all(v)?) {
        held.add(&granted.scope);
    }
    Ok(held)
}

/// The inodes that leases must give up before `op` is logged, apart from new inodes.  None
/// for locks and housekeeping, and for a batch under a write delegation, whose inodes no lease
/// covers.  All inodes for any other operation that reads must observe.
fn may_change(v: &View<'_>, op: &Op) -> Option<InodeSet> {
    match op.describe() {
        Class::Acknowledged(_) => None,
        Class::Locking(ino) => ino.map(|ino| InodeSet::of([ino])),
        Class::Delegate(Some(scope)) if scope.ranges() <= RANGES_MAX => Some(scope.clone()),
        _ if !op.is_mutation() => op.is_visible().then(InodeSet::all),
        _ => Some(or_all(InodeSet::touched_directly(v, op))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: u64 = 10_000;

    fn span(range: Range<u64>) -> InodeSet {
        let mut set = InodeSet::default();
        set.insert(range);
        set
    }

    #[test]
    fn neighbors_grow_with_the_number_of_changes() {
        let new = span(NEW..NEW + 1);
        let cases = [
            (15, 0),
            (16, 64),
            (63, 64),
            (64, 256),
            (255, 256),
            (256, 1024),
        ];
        for (count, distance) in cases {
            let found = neighbors(&new, &span(NEW - count..NEW));
            assert_eq!(found, span(NEW - distance..NEW + distance), "{count}");
        }
    }

    #[test]
    fn a_streak_lasts_only_while_further_inodes_change() {
        let mut streak = Streak::default();
        let start = Instant::now();
        let mut change = |ino: u64, step: u32| {
            streak.extend(&span(ino..ino + 1), start + STREAK_GAP / 2 * step);
            streak.inodes.len()
        };
        for step in 0..40u32 {
            assert_eq!(change(step.into(), step), STREAK_MAX.min(step as usize + 1));
        }
        assert_eq!([change(39, 40), change(39, 41)], [STREAK_MAX, 1]);
    }

    #[test]
    fn sparse_or_distant_changes_have_no_neighbors() {
        let new = span(NEW..NEW + 1);
        let sparse = InodeSet::of((0..2 * NEW).step_by(10).map(InodeNo));
        assert!(neighbors(&new, &sparse).is_empty());
        assert!(neighbors(&new, &span(0..NEW - 1024)).is_empty());
    }

    #[test]
    fn neighbors_end_at_zero_and_ignore_unallocated_numbers() {
        assert_eq!(neighbors(&span(20..21), &span(4..20)), span(0..84));
        assert!(neighbors(&span(NEW..u64::MAX), &span(0..NEW)).is_empty());
    }
}
