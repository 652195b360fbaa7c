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

//! The model of the names in one directory tree, including transactions on them.
//!
//! An indeterminate creation has no known inode number.  It gets a placeholder, which the first
//! read of its name replaces.

use super::linearize::Model;
use common::fs::FsError;
use std::collections::BTreeMap;
use std::fmt;

/// Stands for the inode number of the tree's top directory.
pub const TOP: u64 = 0;
const PLACEHOLDER: u64 = u64::MAX;

/// The inode number of a directory, and a name in it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(pub u64, pub char);

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Name(TOP, name) => write!(f, "{name}"),
            Name(dir, name) => write!(f, "{dir}/{name}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameMode {
    Replace,
    NoReplace,
    Exchange,
}

#[derive(Clone, Debug)]
pub enum DirOp {
    Lookup(Name),
    List(u64),
    Create(Name),
    Mkdir(Name),
    Link(u64, Name),
    Unlink(Name),
    Rmdir(Name),
    Rename(Name, Name, RenameMode),
    /// The inode that each name must have, if any; and the steps.
    Transaction(Vec<(Name, Option<u64>)>, Vec<DirOp>),
    /// In a transaction: gives a staged file this name.
    Put(u64, Name),
    /// In a transaction: Unlink or Rmdir.
    Remove(Name),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Unknown,
    Done,
    Inode(u64),
    Entries(BTreeMap<char, u64>),
    ConditionFailed,
    Failed(FsError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    ino: u64,
    is_dir: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tree(BTreeMap<Name, Entry>);

impl Tree {
    fn name_of(&self, ino: u64) -> Option<Name> {
        let found = self.0.iter().find(|(_, entry)| entry.ino == ino);
        found.map(|(name, _)| *name)
    }

    fn find(&self, name: Name) -> Result<Option<Entry>, FsError> {
        if name.0 == TOP || self.name_of(name.0).is_some() {
            Ok(self.0.get(&name).copied())
        } else {
            Err(FsError::Stale)
        }
    }

    fn get(&self, name: Name) -> Result<Entry, FsError> {
        self.find(name)?.ok_or(FsError::NotFound)
    }

    fn list(&self, dir: u64) -> BTreeMap<char, u64> {
        let entries = self.0.iter().filter(|(name, _)| name.0 == dir);
        entries.map(|(name, entry)| (name.1, entry.ino)).collect()
    }

    fn is_beneath(&self, name: Name, dir: u64) -> bool {
        std::iter::successors(Some(name), |name| self.name_of(name.0)).any(|name| name.0 == dir)
    }

    fn replace_placeholder(&mut self, name: Name, ino: u64) {
        let is_new = self.name_of(ino).is_none();
        if let Some(entry) = self
            .0
            .get_mut(&name)
            .filter(|e| is_new && e.ino == PLACEHOLDER)
        {
            entry.ino = ino;
        }
    }

    fn insert(&mut self, name: Name, ino: u64, is_dir: bool) -> Result<Outcome, FsError> {
        if self.find(name)?.is_some() {
            return Err(FsError::Exists);
        }
        self.0.insert(name, Entry { ino, is_dir });
        Ok(Outcome::Inode(ino))
    }

    fn remove(&mut self, name: Name, is_dir: bool) -> Result<Outcome, FsError> {
        let entry = self.get(name)?;
        match (entry.is_dir, is_dir) {
            (true, false) => return Err(FsError::IsDir),
            (false, true) => return Err(FsError::NotDir),
            _ if !self.list(entry.ino).is_empty() => return Err(FsError::NotEmpty),
            _ => self.0.remove(&name),
        };
        Ok(Outcome::Done)
    }

    fn rename(&mut self, from: Name, to: Name, mode: RenameMode) -> Result<Outcome, FsError> {
        let target = self.find(to)?;
        let source = self.get(from)?;
        let is_same = from == to || (target == Some(source) && source.ino != PLACEHOLDER);
        match (mode, target) {
            (RenameMode::NoReplace, Some(_)) => return Err(FsError::Exists),
            (RenameMode::Exchange, None) => return Err(FsError::NotFound),
            _ if is_same => return Ok(Outcome::Done),
            _ if self.is_beneath(to, source.ino) => return Err(FsError::Invalid),
            (RenameMode::Exchange, Some(target)) if self.is_beneath(from, target.ino) => {
                return Err(FsError::Invalid);
            }
            (RenameMode::Exchange, Some(target)) => self.0.insert(from, target),
            (RenameMode::Replace, Some(_)) => {
                self.remove(to, source.is_dir)?;
                self.0.remove(&from)
            }
            (_, None) => self.0.remove(&from),
        };
        self.0.insert(to, source);
        Ok(Outcome::Done)
    }

    /// Executes `op`, with `new` as the number of a new inode.  An error changes nothing.
    fn apply(&mut self, op: &DirOp, new: u64) -> Result<Outcome, FsError> {
        match *op {
            DirOp::Lookup(name) => Ok(Outcome::Inode(self.get(name)?.ino)),
            DirOp::List(dir) => Ok(Outcome::Entries(self.list(dir))),
            DirOp::Create(name) => self.insert(name, new, false),
            DirOp::Mkdir(name) => self.insert(name, new, true),
            DirOp::Link(ino, name) => match (self.find(name)?, self.name_of(ino)) {
                (None, None) => Err(FsError::NotFound),
                _ => self.insert(name, ino, false),
            },
            DirOp::Unlink(name) => self.remove(name, false),
            DirOp::Rmdir(name) => self.remove(name, true),
            DirOp::Remove(name) => self.remove(name, self.get(name)?.is_dir),
            DirOp::Rename(from, to, mode) => self.rename(from, to, mode),
            DirOp::Put(ino, name) => {
                if self.find(name)?.is_some() {
                    self.remove(name, false)?;
                }
                self.insert(name, ino, false)
            }
            DirOp::Transaction(ref conditions, ref steps) => {
                let ino_of = |name| self.0.get(name).map(|entry| entry.ino);
                if conditions.iter().any(|(name, ino)| ino_of(name) != *ino) {
                    return Ok(Outcome::ConditionFailed);
                }
                let mut tree = self.clone();
                for step in steps {
                    tree.apply(step, PLACEHOLDER)?;
                }
                *self = tree;
                Ok(Outcome::Done)
            }
        }
    }
}

impl Model for Tree {
    type Op = (DirOp, Outcome);

    fn step(&self, (op, outcome): &Self::Op) -> Option<Tree> {
        let mut tree = self.clone();
        let mut new = PLACEHOLDER;
        match (op, outcome) {
            (DirOp::Lookup(name), Outcome::Inode(ino)) => tree.replace_placeholder(*name, *ino),
            (DirOp::List(dir), Outcome::Entries(entries)) => {
                for (name, ino) in entries {
                    tree.replace_placeholder(Name(*dir, *name), *ino);
                }
            }
            // An inode without a name may have been freed.
            (DirOp::Link(ino, _) | DirOp::List(ino), Outcome::Failed(FsError::Stale))
                if *ino != TOP && self.name_of(*ino).is_none() =>
            {
                return Some(tree);
            }
            (_, Outcome::Inode(ino)) => new = *ino,
            _ => {}
        }
        let expected = tree.apply(op, new).unwrap_or_else(Outcome::Failed);
        (*outcome == expected || *outcome == Outcome::Unknown).then_some(tree)
    }

    fn is_read_only((op, outcome): &Self::Op) -> bool {
        matches!(op, DirOp::Lookup(_) | DirOp::List(_))
            || matches!(outcome, Outcome::Failed(_) | Outcome::ConditionFailed)
    }
}
