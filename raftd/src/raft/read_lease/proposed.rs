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

//! What a batch of proposals may make wrong in a cache, as the leader sees it before logging them.
//!
//! The leader resolves the paths of a transaction in its applied state.  If all their directories
//! exist, they lead elsewhere at apply only if one of those loses its name first; symbolic links
//! are never followed.  The leader detects that by the name alone, whatever directory has it,
//! because that needs no knowledge of the state in between.  Only earlier proposals matter, since
//! a later one cannot overtake the transaction (../submit.rs).

use crate::fs::batch;
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Class, Op};
use crate::fs::transaction::{locate, step_edits};
use crate::meta::View;
use common::edit::Edit;
use common::transaction::{Step, Transaction};
use crc32c::crc32c;
use std::collections::BTreeSet;

#[derive(Default)]
pub struct Proposed<'a> {
    /// Includes the transactions only after `resolve`.
    pub scope: CacheScope,
    /// Hashes of the names that a directory may lose.  A collision only widens a scope.
    pub moved: BTreeSet<u32>,
    pub transactions: Vec<&'a Transaction>,
    /// Whether a move may lead a path of a transaction to another directory than the leader finds.
    pub may_divert: bool,
}

impl<'a> Proposed<'a> {
    /// Collects the cached names and permissions that `ops` may change, and the names that they may
    /// take from a directory.  Transactions name their files by path, and are set aside for
    /// `resolve`.
    pub fn new(ops: &[&'a Op]) -> Proposed<'a> {
        let mut new = Proposed::default();
        for op in ops {
            new.note_moves(op);
            let mut add = |op: &Op| new.scope.add(&CacheScope::changed_by(op));
            match op.describe() {
                Class::ByPath(transaction) => new.transactions.push(transaction),
                Class::Grouped(_) => batch::ops(op).iter().for_each(add),
                Class::Acknowledged(_) => batch::ops(op).iter().for_each(|op| new.note_moves(op)),
                _ => add(op),
            }
        }
        new
    }

    pub fn is_empty(&self) -> bool {
        self.scope.is_empty() && self.moved.is_empty() && self.transactions.is_empty()
    }

    /// Records a hash of each name that `op` may take from a directory, which would lead a path
    /// through that name elsewhere.
    fn note_moves(&mut self, op: &Op) {
        let moved = &mut self.moved;
        if let Class::ByPath(transaction) = op.describe() {
            let may_move = |step: &&Step| !matches!(step, Step::Put { .. } | Step::Mkdir { .. });
            let steps = transaction.steps.iter().filter(may_move);
            let paths = steps.flat_map(Step::paths);
            moved.extend(paths.filter_map(|path| path.names().last()).map(crc32c));
        } else if op.edit().may_move_dir() {
            moved.extend(op.edit().names().map(|(_, name)| crc32c(name)));
        }
    }

    /// Adds the directories of the transactions to the scope, or all if they are uncertain.
    /// `may_move` says whether an earlier proposal that `v` lacks may have moved a component.
    pub fn resolve(&mut self, v: &View<'_>, may_move: impl Fn(&u32) -> bool) {
        let steps = self.transactions.iter().flat_map(|it| &it.steps);
        let mut followed = BTreeSet::new();
        for path in steps.flat_map(Step::paths) {
            let depth = path.names().count().saturating_sub(1);
            followed.extend(path.names().take(depth).map(crc32c));
        }
        self.may_divert = !followed.is_disjoint(&self.moved) || followed.iter().any(may_move);
        let dirs = self.existing_dirs(v).filter(|_| !self.may_divert);
        let dirs = dirs.unwrap_or_else(InodeSet::all);
        self.scope.add(&CacheScope::names(dirs));
    }

    /// The directories of the transactions in the state `v`; None if one is missing.
    fn existing_dirs(&self, v: &View<'_>) -> Option<InodeSet> {
        let mut dirs = Vec::new();
        for transaction in &self.transactions {
            for path in transaction.steps.iter().flat_map(Step::paths) {
                locate(v, path).ok().filter(|place| place.is_last)?;
            }
            let edits = step_edits(v, transaction).ok()?;
            dirs.extend(edits.into_iter().flat_map(Edit::dirs));
        }
        Some(InodeSet::of(dirs))
    }
}
