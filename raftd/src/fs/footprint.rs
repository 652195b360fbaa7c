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
use super::op::{Op, RenameHow};
use super::transaction::{equivalent_ops, locate};
use crate::meta::{MetaResult, View};
use common::fs::InodeNo;
use common::transaction::Transaction;
use std::borrow::Cow;

impl InodeSet {
    /// The inodes that `op` would change in the state `v`, or on which its result depends.  Quota
    /// changes and snapshots touch all inodes.  So does moving a directory: that changes the path
    /// of everything beneath it, and a file does not record its directory.
    pub fn touched(v: &View<'_>, op: &Op) -> MetaResult<InodeSet> {
        InodeSet::collect(v, op, true)
    }

    /// Like `touched`, but moving a directory does not touch the inodes beneath it.
    pub fn touched_directly(v: &View<'_>, op: &Op) -> MetaResult<InodeSet> {
        InodeSet::collect(v, op, false)
    }

    fn collect(v: &View<'_>, op: &Op, with_subtrees: bool) -> MetaResult<InodeSet> {
        if let Op::Transaction(transaction) = op {
            return InodeSet::touched_by(v, transaction, with_subtrees);
        }
        let named @ [source, target] = named(v, op)?;
        let needs_all = match op {
            Op::SetQuota { .. } | Op::DropQuota { .. } | Op::ScanQuota { .. } => true,
            Op::TakeSnapshot { .. } | Op::SetClusterId(_) => true,
            Op::Rename { how, .. } if with_subtrees => {
                let moved = [source, target.filter(|_| *how == RenameHow::Exchange)];
                moved.iter().flatten().any(NameRecord::is_dir)
            }
            _ => false,
        };
        Ok(match needs_all {
            true => InodeSet::all(),
            false => InodeSet::with_named(op, named),
        })
    }

    /// Only the inodes that `op` would modify directly in the state `v`.  Not for a transaction.
    pub fn modified(v: &View<'_>, op: &Op) -> MetaResult<InodeSet> {
        Ok(InodeSet::with_named(op, named(v, op)?))
    }

    /// The directories further up a path are not included: only moving a directory can change where
    /// the path leads, and `with_subtrees` that touches all inodes.
    fn touched_by(
        v: &View<'_>,
        transaction: &Transaction,
        with_subtrees: bool,
    ) -> MetaResult<InodeSet> {
        let mut touched = InodeSet::default();
        for op in equivalent_ops(v, transaction)? {
            touched.add(&InodeSet::collect(v, &op, with_subtrees)?);
        }
        for condition in &transaction.conditions {
            let place = locate(v, &condition.path)?;
            let entry = place.entry.map(|entry| entry.ino);
            touched.add(&InodeSet::of(entry.into_iter().chain([place.dir])));
        }
        Ok(touched)
    }

    /// The inodes that `op` gives by number, and those in `named`, which it finds by name.
    fn with_named(op: &Op, named: [Option<NameRecord>; 2]) -> InodeSet {
        let named = named.into_iter().flatten().map(|entry| entry.ino);
        InodeSet::of(op.inodes().into_iter().chain(named))
    }
}

impl Op {
    /// Whether the operation gives no existing inode a new name, so that a later operation cannot
    /// reach an existing inode through it.
    pub fn is_self_contained(&self) -> bool {
        let removes = matches!(self, Op::Unlink { .. } | Op::Rmdir { .. });
        let writes = matches!(
            self,
            Op::Write { .. } | Op::Setattr { .. } | Op::Group { .. }
        );
        self.creates() || removes || writes
    }

    /// Whether its proposer checks it with `may_change` before it reads under a read lease.
    pub fn is_checked_by_proposer(&self) -> bool {
        self.is_self_contained() || matches!(self, Op::Rename { .. } | Op::Link { .. })
    }

    /// Whether this operation, which is not a group, may change or create an inode in `scope` in
    /// the state `v`.  For a rename, that is certain only for its directories.
    pub fn may_change(&self, v: &View<'_>, scope: &InodeSet) -> MetaResult<bool> {
        if let Op::Write { ino, .. } | Op::Setattr { ino, .. } = self {
            return Ok(scope.contains(*ino));
        }
        let may_create = self.creates() && unallocated(v)?.intersects(scope);
        Ok(may_create || InodeSet::touched(v, self)?.intersects(scope))
    }
}

/// `op` itself or, for a transaction, the equivalents of its steps in the state `v`.
pub fn ordinary_ops<'o>(v: &View<'_>, op: &'o Op) -> MetaResult<Cow<'o, [Op]>> {
    Ok(match op {
        Op::Transaction(transaction) => equivalent_ops(v, transaction)?.into(),
        op => std::slice::from_ref(op).into(),
    })
}

/// The existing inodes to which `op` gives a new name in the state `v`.
pub fn published(v: &View<'_>, op: &Op) -> MetaResult<Vec<InodeNo>> {
    let mut inodes = Vec::new();
    for op in ordinary_ops(v, op)?.iter() {
        match op {
            Op::Link { ino, .. } => inodes.push(*ino),
            Op::Rename { how, .. } => {
                let [source, target] = named(v, op)?;
                let moved = [source, target.filter(|_| *how == RenameHow::Exchange)];
                inodes.extend(moved.iter().flatten().map(|entry| entry.ino));
            }
            _ => {}
        }
    }
    Ok(inodes)
}

/// The entry that the operation removes or moves, and the one at the target of a rename.
pub fn named(v: &View<'_>, op: &Op) -> MetaResult<[Option<NameRecord>; 2]> {
    let find = |parent: &InodeNo, name: &[u8]| dirent::find(v, *parent, name);
    Ok(match op {
        Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name, .. } => {
            [find(parent, name)?, None]
        }
        Op::Rename {
            parent,
            name,
            new_parent,
            new_name,
            ..
        } => [find(parent, name)?, find(new_parent, new_name)?],
        _ => [None, None],
    })
}
