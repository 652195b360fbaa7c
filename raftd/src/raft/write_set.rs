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

//! The inodes for which the leader gives no lease: all that entries may change which it has
//! logged and not applied, all that somebody holds, and what has changed a moment ago and
//! may again.  raftd only.
//!
//! They are noted by periods.  One is forgotten when it has been over for CALM, so that all
//! its entries are in the log, and when that is applied.
//!
//! What an operation will find under a name the leader does not know when it logs it.  But
//! that is what it sees there, or what an entry on its way puts there, and so is noted
//! already.  It is noted once more when that entry is applied, in a period which is not
//! forgotten before the later one is.

use crate::env::clock::Instant;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::{delegation, inode, revoked, Change};
use crate::meta::{Meta, MetaError, View};
use std::time::Duration;

const CALM: Duration = Duration::from_secs(1);
/// With more than these everything counts as busy.
const RANGES_MAX: usize = 256;

/// The last entry of the leader's log, and the last that it has applied.
#[derive(Clone, Copy)]
pub struct Progress {
    pub logged: u64,
    pub applied: u64,
}

pub struct Busy {
    /// Of this period.  All, which costs nothing to keep, until somebody wants a lease.
    scope: InodeSet,
    /// What could be made at its beginning: that is busy as soon as anything is.
    unborn: InodeSet,
    /// When something was logged last.
    logged: Option<Instant>,
    before: Option<Period>,
}

struct Period {
    scope: InodeSet,
    logged: Option<Instant>,
    /// None of its entries is behind this one.
    last: u64,
}

impl Default for Busy {
    fn default() -> Busy {
        Busy {
            scope: InodeSet::all(),
            unborn: InodeSet::all(),
            logged: None,
            before: None,
        }
    }
}

impl Busy {
    /// All of them.
    pub fn scope(&mut self, v: &View<'_>, log: Progress, now: Instant) -> InodeSet {
        let mut before = self.before.take().unwrap_or_else(|| self.end_period(v));
        if before.logged.is_none_or(|at| at + CALM <= now) {
            before.last = before.last.min(log.logged);
        }
        let mut scope = self.scope.clone();
        if log.applied < before.last {
            scope.add(&before.scope);
            self.before = Some(before);
        }
        scope
    }

    fn end_period(&mut self, v: &View<'_>) -> Period {
        self.unborn = or_all(delegation::unallocated(v));
        Period {
            scope: std::mem::replace(&mut self.scope, or_all(held(v))),
            logged: self.logged,
            last: u64::MAX,
        }
    }

    /// These are to be logged; answers what they may change that nobody holds.
    pub fn logs(&mut self, meta: &Meta, ops: &[&Op], now: Instant) -> InodeSet {
        self.logged = Some(now);
        if self.scope.is_all() {
            return InodeSet::all();
        }
        let v = meta.read();
        let mut changed = InodeSet::default();
        for scope in ops.iter().filter_map(|op| may_change(&v, op)) {
            changed.add(&scope);
            changed.add(&self.unborn);
        }
        self.note(&changed);
        changed
    }

    /// An entry has made these.
    pub fn applied(&mut self, meta: &Meta, changes: &[Change]) {
        let gives = |change: &Change| matches!(change, Change::Entry { .. } | Change::Delegated(_));
        if self.scope.is_all() || !changes.iter().any(gives) {
            return;
        }
        let v = meta.read();
        let has_moved = |ino| match inode::get(&v, ino) {
            Ok(inode) => inode.is_some_and(|inode| inode.is_dir() && inode.nlink > 0),
            Err(_) => true,
        };
        self.scope.add(&self.unborn);
        for change in changes {
            match change {
                Change::Delegated(hold) => self.note(&hold.scope),
                Change::Inode { ino, .. } => self.note(&InodeSet::of([*ino])),
                Change::Entry { lost, .. } if lost.is_some_and(has_moved) => {
                    self.note(&InodeSet::all());
                }
                _ => {}
            }
        }
    }

    fn note(&mut self, scope: &InodeSet) {
        self.scope.add(scope);
        if self.scope.ranges() > RANGES_MAX {
            self.scope = InodeSet::all();
        }
    }
}

fn or_all(scope: Result<InodeSet, MetaError>) -> InodeSet {
    scope.unwrap_or_else(|_| InodeSet::all())
}

fn held(v: &View<'_>) -> Result<InodeSet, MetaError> {
    let mut held = InodeSet::default();
    // The holder of a revoked delegation may still log what it has acknowledged.
    for hold in delegation::all(v)?.iter().chain(&revoked::all(v)?) {
        held.add(&hold.scope);
    }
    Ok(held)
}

/// Beside what is held, and what it makes; None: nothing at all.
fn may_change(v: &View<'_>, op: &Op) -> Option<InodeSet> {
    match op {
        Op::Batch { .. } | Op::ReleaseDelegation { .. } => None,
        Op::Lock { .. } | Op::Unlock { .. } | Op::UnlockMount { .. } => None,
        Op::AcquirePartial { scope } if scope.ranges() <= RANGES_MAX => Some(scope.clone()),
        op if op.is_mutation() => Some(or_all(InodeSet::touched(v, op))),
        op => op.is_visible().then(InodeSet::all),
    }
}
