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

//! Decides whether a live file can stand for a file of the snapshot.
//!
//! A restored file is a new inode, so inode numbers and data versions prove equality only until
//! the first restore.  After it, files of the same size and time are compared, unless the live one
//! has adopted the data of the other.

use super::owner;
use crate::backup::tree::Node;
use crate::backup::writer::is_zero;
use crate::files::reader::Reader;
use crate::files::report::Outcome;
use crate::files::session::Session;
use common::fs::BLOCK;
use common::snapshot::DataOwner;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Keep,
    /// Keep the inode, but change its attributes.
    Adjust,
    Replace,
}

/// Keeps hard links exact: each inode of the snapshot gets one live inode of its own.
#[derive(Default)]
pub struct Decider {
    /// The live inode for each inode of the snapshot that has several names; None for a new one.
    links: BTreeMap<u64, Option<u64>>,
    /// The live inodes that stand for a file of the snapshot, and might be chosen for another.
    taken: BTreeSet<u64>,
    /// The result of each comparison, by live inode, its data version, and inode of the snapshot.
    compared: BTreeMap<(u64, u64, u64), bool>,
}

impl Decider {
    /// Prepares for another walk, which need not compare the same files again.  `taken` are the
    /// live inodes that are already assigned to a file of the snapshot.
    pub fn restart(&mut self, taken: impl Iterator<Item = u64>) {
        self.links.clear();
        self.taken = taken.collect();
    }

    /// Decides whether the live file `old` can stay in place of the snapshot's `new`, which has the
    /// same type.  If so, it records the pair, so that hard links come out as in the snapshot.
    pub fn decide(&mut self, session: &mut Session, old: &Node, new: &Node) -> Outcome<Verdict> {
        let verdict = if attributes_differ(old, new) {
            Verdict::Adjust
        } else {
            Verdict::Keep
        };
        if new.attr.is_dir() {
            return Ok(verdict);
        }
        match self.earlier_choice(new) {
            Some(ino) if ino == Some(old.ino()) => return Ok(Verdict::Keep),
            Some(_) => return Ok(Verdict::Replace),
            None if self.is_taken(old.ino()) => return Ok(Verdict::Replace),
            None => {}
        }
        let is_same = old.ino() == new.ino();
        let is_shared = old.attr.nlink > 1;
        // Adjusting an unrelated inode would also change the files under its other names.
        let may_stay = (is_same && old.attr.data_version == new.attr.data_version)
            || ((verdict == Verdict::Keep || !is_shared)
                && self.has_same_data(session, old, new)?);
        if !may_stay {
            return Ok(Verdict::Replace);
        }
        if !is_same || is_shared {
            self.taken.insert(old.ino());
        }
        self.link(new, Some(old.ino()));
        Ok(verdict)
    }

    /// The live inode chosen at an earlier name of the snapshot's file `source`.  Returns None if
    /// there was no earlier name, and `Some(None)` if that name gets a new inode.
    pub fn earlier_choice(&self, source: &Node) -> Option<Option<u64>> {
        self.links.get(&source.ino()).copied()
    }

    /// Records which `live` inode all names of the snapshot's file `source` get; None means a new
    /// one.
    pub fn link(&mut self, source: &Node, live: Option<u64>) {
        if source.attr.nlink > 1 {
            self.links.insert(source.ino(), live);
        }
    }

    /// Whether the live inode is already assigned to a file of the snapshot, so that no other may
    /// use it.
    pub fn is_taken(&self, live: u64) -> bool {
        self.taken.contains(&live)
    }

    /// Whether two files have the same contents; the result of reading them is cached.  A file with
    /// another size or time is taken to differ, without reading it.
    fn has_same_data(&mut self, session: &mut Session, old: &Node, new: &Node) -> Outcome<bool> {
        let key = |node: &Node| (node.attr.size, node.attr.mtime, node.attr.rdev);
        if key(old) != key(new) || old.target != new.target {
            return Ok(false);
        }
        if !new.attr.is_file() {
            return Ok(true);
        }
        let files = (old.ino(), old.attr.data_version, new.ino());
        Ok(match self.compared.entry(files) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => *unknown.insert(compare(session, old, new)?),
        })
    }
}

pub fn attributes_differ(old: &Node, new: &Node) -> bool {
    let key = |Node { attr, .. }: &Node| (attr.mode, attr.uid, attr.gid, attr.mtime);
    key(old) != key(new) || old.xattrs != new.xattrs
}

/// Whether two files of the same size have the same data.
fn compare(session: &mut Session, old: &Node, new: &Node) -> Outcome<bool> {
    let mut patience = Duration::ZERO;
    let owner = owner::find(session, new, &mut patience)?;
    if matches!(owner, Some(DataOwner::File { ino, .. }) if ino.0 == old.ino()) {
        return Ok(true);
    }
    let mut old = Blocks::new(session, old)?;
    let mut new = Blocks::new(session, new)?;
    loop {
        let block = old.next(session)?;
        let is_equal = block == new.next(session)?;
        if !is_equal || block.is_none() {
            old.reader.cancel(session);
            new.reader.cancel(session);
            return Ok(is_equal);
        }
    }
}

/// The blocks of a file that are not all zero, each with its offset.
struct Blocks {
    reader: Reader,
    ready: VecDeque<(u64, Vec<u8>)>,
}

impl Blocks {
    fn new(session: &mut Session, node: &Node) -> Outcome<Blocks> {
        let reader = node.reader(session)?;
        let ready = VecDeque::new();
        Ok(Blocks { reader, ready })
    }

    /// Returns the next block that is not all zeros, with its offset; None at the end of the file.
    fn next(&mut self, session: &mut Session) -> Outcome<Option<(u64, Vec<u8>)>> {
        while self.ready.is_empty() {
            let Some((offset, data)) = self.reader.next(session)? else {
                break;
            };
            let blocks = (offset..)
                .step_by(BLOCK as usize)
                .zip(data.chunks(BLOCK as usize));
            let blocks = blocks.filter(|(_, block)| !is_zero(block));
            self.ready
                .extend(blocks.map(|(at, block)| (at, block.into())));
        }
        Ok(self.ready.pop_front())
    }
}
