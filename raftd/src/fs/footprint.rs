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

//! The inodes that an operation depends on or changes.

use super::delegation::unallocated;
use super::dirent::{self, NameRecord};
use super::inode_set::InodeSet;
use super::op::{Class, Op};
use super::transaction::{locate, step_edits};
use crate::meta::{MetaResult, View};
use common::edit::{Edit, Part};
use common::fs::InodeNo;

/// Which inodes the move of a directory counts as touching.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DirMove {
    /// All inodes, because any of them may be beneath the directory.
    TouchesAll,
    /// Only those that the rename refers to.
    TouchesEntries,
}

impl InodeSet {
    /// The inodes that `op` would change in the state `v`, or on which its result depends.  Quota
    /// changes and snapshots touch all inodes.  So does moving a directory: that changes the path
    /// of everything beneath it, and a file does not record its directory.
    pub fn touched(v: &View<'_>, op: &Op) -> MetaResult<InodeSet> {
        InodeSet::collect(v, op, DirMove::TouchesAll)
    }

    /// The inodes that `op` would change or depend on, without those beneath a directory that it
    /// moves.  The caller must allow for an earlier move changing where a transaction's paths lead.
    pub fn touched_directly(v: &View<'_>, op: &Op) -> MetaResult<InodeSet> {
        InodeSet::collect(v, op, DirMove::TouchesEntries)
    }

    /// The inodes that `op` would change or depend on.  A transaction need not include the
    /// directories further up its paths: only the move of a directory can change where a path
    /// leads, and with `DirMove::TouchesAll` that conflicts with everything.
    fn collect(v: &View<'_>, op: &Op, dir_move: DirMove) -> MetaResult<InodeSet> {
        let transaction = match op.describe() {
            Class::ByPath(transaction) => transaction,
            Class::Global => return Ok(InodeSet::all()),
            _ => return InodeSet::edited(v, op.edit(), dir_move),
        };
        let mut touched = InodeSet::default();
        for edit in step_edits(v, transaction)? {
            touched.add(&InodeSet::edited(v, edit, dir_move)?);
        }
        for condition in &transaction.conditions {
            let place = locate(v, &condition.path)?;
            let entry = place.entry.map(|entry| entry.ino);
            touched.add(&InodeSet::of(entry.into_iter().chain([place.dir])));
        }
        Ok(touched)
    }

    /// Only the inodes that `op` would modify directly in the state `v`.  Not for a transaction.
    pub fn modified(v: &View<'_>, op: &Op) -> MetaResult<InodeSet> {
        InodeSet::edited(v, op.edit(), DirMove::TouchesEntries)
    }

    /// The inodes that `edit` gives by number, and those that its names refer to.
    fn edited(v: &View<'_>, edit: Edit, dir_move: DirMove) -> MetaResult<InodeSet> {
        let named = named_entries(v, edit)?;
        if dir_move == DirMove::TouchesAll && moved_entries(edit, named).any(|entry| entry.is_dir())
        {
            return Ok(InodeSet::all());
        }
        let named = named.into_iter().flatten().map(|entry| entry.ino);
        Ok(InodeSet::of(edit.inodes().chain(named)))
    }
}

impl Op {
    /// Whether the operation gives no existing inode a new name, so that a later operation cannot
    /// reach an existing inode through it.
    pub fn is_self_contained(&self) -> bool {
        match self.edit() {
            Edit::Create(_) | Edit::Unlink(_) | Edit::Rmdir(_) => true,
            Edit::Inode(_, Part::Payload(_) | Part::Attrs(_)) => true,
            _ => matches!(self.describe(), Class::Grouped(_)),
        }
    }

    /// Whether the node that proposes this operation itself tests, with `may_change`, if it affects
    /// a read that the node serves under its read lease.
    pub fn is_checked_by_proposer(&self) -> bool {
        self.is_self_contained() || matches!(self.edit(), Edit::Rename(..) | Edit::Link(..))
    }

    /// Whether this operation, which is not a group, may change or create an inode in `scope` in
    /// the state `v`.
    pub fn may_change(&self, v: &View<'_>, scope: &InodeSet) -> MetaResult<bool> {
        if let Edit::Inode(ino, _) = self.edit() {
            return Ok(scope.contains(ino));
        }
        let may_create = self.edit().created().is_some() && unallocated(v)?.intersects(scope);
        Ok(may_create || InodeSet::touched_directly(v, self)?.intersects(scope))
    }
}

/// The edit of `op` or, for a transaction, those of its steps in the state `v`.
pub fn edits<'o>(v: &View<'_>, op: &'o Op) -> MetaResult<impl Iterator<Item = Edit<'o>> + use<'o>> {
    let steps = match op.describe() {
        Class::ByPath(transaction) => step_edits(v, transaction)?,
        _ => Vec::new(),
    };
    Ok(steps.into_iter().chain([op.edit()]))
}

/// The existing inodes to which `op` gives a new name in the state `v`.
pub fn newly_named(v: &View<'_>, op: &Op) -> MetaResult<Vec<InodeNo>> {
    let mut inodes = Vec::new();
    for edit in edits(v, op)? {
        match edit {
            Edit::Link(ino, _) => inodes.push(ino),
            Edit::Rename(..) => {
                inodes.extend(moved_entries(edit, named_entries(v, edit)?).map(|entry| entry.ino))
            }
            _ => {}
        }
    }
    Ok(inodes)
}

/// The entry that `edit` removes or moves, and the one at the target of a rename.
pub fn named_entries(v: &View<'_>, edit: Edit) -> MetaResult<[Option<NameRecord>; 2]> {
    let names = edit.names().filter(|_| edit.removes_names());
    let mut found = names.map(|(dir, name)| dirent::find(v, dir, name));
    let mut next = || found.next().unwrap_or(Ok(None));
    Ok([next()?, next()?])
}

/// The entries to which a rename gives another name: its source and, in an exchange, its target
/// too.  `named` holds those two.  Any other edit moves nothing.
fn moved_entries(edit: Edit, named: [Option<NameRecord>; 2]) -> impl Iterator<Item = NameRecord> {
    let count = match edit {
        Edit::Rename(_, _, exchange) => 1 + usize::from(exchange),
        _ => 0,
    };
    named.into_iter().take(count).flatten()
}
