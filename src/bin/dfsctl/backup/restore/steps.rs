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

//! The walk that turns the difference between two trees into the steps of a restore.  It changes
//! nothing: its callers sum or execute the steps.

use super::decide::{Decider, Verdict};
use super::{Job, Place, join, owner, prefix};
use crate::backup::diff::{self, Pair, Walk};
use crate::backup::tree::Node;
use crate::files::report::Outcome;
use crate::files::session::Session;
use common::fs::InodeNo;
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

/// Where a step has two files, the first is the live one and the second that of the snapshot.
pub enum Step {
    /// Creates a missing directory above the destination, and enters it.
    Parent(Node),
    /// Removes a name.  A directory is entered.
    Remove(Node),
    /// Enters a directory, after creating it if there is no live one.
    Enter(Option<Node>, Node),
    /// Leaves a directory.  It `is_touched` if its entries have changed, and with them its time.
    Leave { pair: Pair, is_touched: bool },
    /// Changes the attributes of a file.
    Adjust(Node, Node),
    /// Gives a name to another inode.
    Put(Option<Node>, Node, Origin),
}

/// The inode that a `Step::Put` uses.
#[derive(Clone, Copy)]
pub enum Origin {
    New,
    Reused(Reuse),
    /// The inode of an earlier name of the file; None if that inode is new.
    Link(Option<u64>),
    /// The temporary file of an interrupted restore.
    Leftover(InodeNo),
}

/// A live inode that has the data of a file of the snapshot, and gets the names of that file.
#[derive(Clone, Copy)]
pub struct Reuse {
    pub ino: InodeNo,
    /// Its link count at the time of the plan.
    pub nlink: u32,
    /// If it loses all its names: a live directory above its first new name, in the same quota.
    pub park_in: Option<u64>,
}

/// The decisions that depend on later steps, and so come from an earlier walk.
#[derive(Default)]
pub struct Choices {
    /// By the inode in the snapshot, with its slot.
    pub reused: BTreeMap<InodeNo, Reuse>,
    /// The live inodes that are removed in the first pass, although they are to be replaced.
    pub early: HashSet<u64>,
}

pub struct Steps<'a> {
    job: &'a Job,
    decider: &'a mut Decider,
    choices: &'a Choices,
    parents: Range<usize>,
    walk: Walk,
    /// `is_touched` of each directory that the walk is in.
    touched: Vec<bool>,
    /// The live path of the last step.
    pub path: Vec<u8>,
}

impl<'a> Steps<'a> {
    /// Starts a walk that compares the destination, as found in `place`, with the snapshot.
    /// `with_data` fetches small files with their listings.
    pub fn new(
        job: &'a Job,
        place: &Place,
        decider: &'a mut Decider,
        choices: &'a Choices,
        with_data: bool,
    ) -> Steps<'a> {
        decider.restart(choices.reused.values().map(|reuse| reuse.ino.0));
        Steps {
            job,
            decider,
            choices,
            parents: job.missing_parents(place),
            walk: Walk::new(place.found.clone(), job.source.clone(), with_data),
            touched: Vec::new(),
            path: Vec::new(),
        }
    }

    pub fn name(&self) -> &[u8] {
        self.path.rsplit(|b| *b == b'/').next().unwrap_or_default()
    }

    /// The path of the last step in the snapshot.
    pub fn source_path(&self) -> Vec<u8> {
        join(&self.job.from, self.walk.path())
    }

    /// If `node`, the file of the last step, is a directory, omits its entries and its `Leave`.
    pub fn skip(&mut self, node: &Node) {
        self.touched.pop_if(|_| node.attr.is_dir());
        self.walk.skip();
    }

    /// Returns the next step of the restore: first the missing parents of the destination, and then
    /// the differences between the trees.  Returns None at the end.
    pub fn next(&mut self, session: &mut Session) -> Outcome<Option<Step>> {
        if let Some(count) = self.parents.next() {
            let path = prefix(&self.job.to, count);
            self.path.clone_from(&path.0);
            return Ok(Some(Step::Parent(self.job.parent_model(session, &path))));
        }
        while let Some(visited) = self.walk.next(session)? {
            self.path = join(&self.job.to, self.walk.path());
            let step = match visited {
                diff::Step::Entry(pair) => self.step_for_entry(session, pair)?,
                diff::Step::Leave(pair) => self
                    .touched
                    .pop()
                    .map(|is_touched| Step::Leave { pair, is_touched }),
                diff::Step::Unreadable(failure) => return Err(failure),
            };
            if step.is_some() {
                return Ok(step);
            }
        }
        Ok(None)
    }

    /// Chooses the step for one name, or None if nothing changes.  It also notes whether the step
    /// changes the entries of the parent directory, whose time must then be set again.
    fn step_for_entry(&mut self, session: &mut Session, pair: Pair) -> Outcome<Option<Step>> {
        let is_dir = pair.is_dir();
        let step = match (pair.old, pair.new) {
            (old, None) => old.map(Step::Remove),
            (old, Some(new)) if is_dir => Some(Step::Enter(old, new)),
            (old, Some(new)) => self.step_for_file(session, old, new)?,
        };
        if let (Some(step), Some(is_touched)) = (&step, self.touched.last_mut()) {
            *is_touched |= !matches!(step, Step::Adjust(..) | Step::Enter(Some(_), _));
        }
        self.touched.extend(is_dir.then_some(false));
        Ok(step)
    }

    /// Chooses the step that makes the live file `old` equal to the snapshot's `new`, which is not
    /// a directory.  Returns None if the live file stays as it is.
    fn step_for_file(
        &mut self,
        session: &mut Session,
        old: Option<Node>,
        new: Node,
    ) -> Outcome<Option<Step>> {
        let linked = self.decider.earlier_choice(&new);
        if let (None, Some(&reuse)) = (linked, self.choices.reused.get(&new.attr.ino)) {
            self.decider.link(&new, Some(reuse.ino.0));
            return Ok(Some(match old {
                Some(old) if old.ino() == reuse.ino.0 => Step::Adjust(old, new),
                old => Step::Put(old, new, Origin::Reused(reuse)),
            }));
        }
        let early = &self.choices.early;
        if let Some(old) = old.as_ref().filter(|old| !early.contains(&old.ino())) {
            match self.decider.decide(session, old, &new)? {
                Verdict::Keep => return Ok(None),
                Verdict::Adjust => return Ok(Some(Step::Adjust(old.clone(), new))),
                Verdict::Replace => {}
            }
        }
        self.decider.link(&new, linked.flatten());
        let origin = match self.walk.path() {
            [] => owner::find_leftover(session, self.job, &new)?.map(Origin::Leftover),
            _ => linked.map(Origin::Link),
        };
        Ok(Some(Step::Put(old, new, origin.unwrap_or(Origin::New))))
    }
}
