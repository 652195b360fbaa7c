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

//! Sums the steps of a restore: what they allocate, free and destroy.  It changes nothing.

use super::decide::{Decider, attributes_differ};
use super::quota::{Allocation, Balances, GLOBAL, Release, Transfer};
use super::steps::{Choices, Origin, Reuse, Step, Steps};
use super::{Job, Place, owner, prefix, quotas_of, status};
use crate::backup::tree::{Node, Tree};
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::ctl::margin::Demand;
use common::ctl::{CtlLock, CtlQuota};
use common::fs::{BLOCK, INLINE_MAX, InodeNo};
use common::lock::database_of;
use common::snapshot::DataOwner;
use common::transaction::TreePath;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

#[derive(Default)]
pub struct Plan {
    pub choices: Choices,
    pub quotas: Vec<CtlQuota>,
    /// In the order of the second pass.
    pub allocations: Vec<Allocation>,
    /// The inodes that lose their last name in the first pass.
    pub removals: Vec<Release>,
    /// Without the file data, which is in `allocations`.
    pub demand: Demand,
    /// Some data must be copied only because a removed file is not released yet.
    pub has_orphans: bool,
    /// Some data must be copied only because a file was moved out of the destination.
    pub has_moved_out: bool,
    pub removed: Tally,
    pub replaced: Tally,
    /// The removed or replaced files that are locked, with their paths.
    pub locked: Vec<(Vec<u8>, CtlLock)>,
    /// By path: the SQLite databases in use of which a file is created, replaced or removed.
    pub databases: BTreeMap<Vec<u8>, CtlLock>,
}

/// A number of names, and the size of the files among them.
#[derive(Default)]
pub struct Tally {
    pub names: u64,
    pub bytes: u64,
}

/// A live inode that loses names.
struct Unlinked {
    release: Release,
    /// The names that it keeps, and those that it loses only to a copy of itself.
    left: u32,
    own: u32,
    /// The allocation that takes the last name that it loses in the second pass.
    last: Option<usize>,
}

/// A directory that the walk is in.
#[derive(Clone, Copy, Default)]
struct Level {
    quota: usize,
    /// The outermost restored directory of that quota, if it is live.
    top: Option<u64>,
}

/// The state of one walk.
#[derive(Default)]
struct Sum {
    plan: Plan,
    locks: HashMap<u64, CtlLock>,
    /// The index of each directory's quota, by its path.
    quota_paths: HashMap<String, usize>,
    unlinked: BTreeMap<u64, Unlinked>,
    /// The live inodes that get new names, and so are not freed.
    reused: HashSet<u64>,
    /// The quota of the copy of each file with several names, by source inode.
    copies: HashMap<u64, usize>,
    /// The first name of such a copy that is in another quota.
    crossing: Option<Vec<u8>>,
    /// By allocation: the live inode that has its data.
    owners: BTreeMap<usize, Reuse>,
    /// By allocation: its original inode, with the link count that it had in the snapshot.
    originals: HashMap<usize, (Reuse, u32)>,
    patience: Duration,
}

/// Sums what a restore would allocate, free and destroy, without changing anything.  Only the end
/// of a walk shows which live inodes can be reused.  If any can, a second walk sums the steps that
/// result.
pub fn plan(
    session: &mut Session,
    socket: &Path,
    job: &Job,
    place: &Place,
    decider: &mut Decider,
) -> Outcome<Plan> {
    let mut walk = |decider: &mut Decider, choices: &Choices, patience| -> Outcome<Sum> {
        let mut sum = Sum {
            locks: status::locks(socket)?,
            reused: choices.reused.values().map(|it| it.ino.0).collect(),
            patience,
            ..Sum::default()
        };
        sum.plan.quotas = status::quotas(socket)?;
        let steps = Steps::new(job, place, decider, choices, false);
        sum.add_all(session, job, place, steps).map(|()| sum)
    };
    let mut choices = Choices::default();
    let mut sum = walk(decider, &choices, owner::PATIENCE)?;
    choices.reused = sum.reusable(decider);
    if !choices.reused.is_empty() {
        let patience = std::mem::take(&mut sum).patience;
        sum = walk(decider, &choices, patience)?;
    }
    sum.plan.choices = choices;
    sum.finish(job)
}

fn xattr_length(node: &Node) -> usize {
    node.xattrs.iter().map(|(n, v)| n.len() + v.len()).sum()
}

/// The bytes that the extended attributes of `node` are charged to its quota.
fn xattr_charge(node: &Node) -> u64 {
    match xattr_length(node) {
        ..=INLINE_MAX => 0,
        length => (length as u64).next_multiple_of(BLOCK),
    }
}

impl Sum {
    /// The index in `Plan::quotas` of the quota that is set on the directory `path` itself, if any.
    fn quota_at(&self, path: &[u8]) -> Option<usize> {
        let found = self.quota_paths.get(&*String::from_utf8_lossy(path));
        found.copied()
    }

    /// Adds the cost of every step of the restore to the plan, keeping track of the quota that
    /// covers the current directory.
    fn add_all(
        &mut self,
        session: &mut Session,
        job: &Job,
        place: &Place,
        mut steps: Steps,
    ) -> Outcome {
        let paths = self.plan.quotas.iter().map(|quota| quota.path.clone());
        self.quota_paths = paths.zip(0..).collect();
        let above = (1..=place.depth).find_map(|count| self.quota_at(&prefix(&job.to, count).0));
        let mut level = Level::default();
        let mut outer = Vec::new();
        level.quota = above.unwrap_or(GLOBAL);
        self.change(&place.parent);
        while let Some(step) = steps.next(session)? {
            match &step {
                Step::Remove(old) => self.note_database(session, &steps.path, Some(old))?,
                Step::Put(old, ..) => self.note_database(session, &steps.path, old.as_ref())?,
                _ => {}
            }
            match &step {
                Step::Enter(None, _) => outer.push(level),
                Step::Enter(Some(old), _) | Step::Remove(old) if old.attr.is_dir() => {
                    outer.push(level);
                    let quota = self.quota_at(&steps.path).unwrap_or(level.quota);
                    let top = level.top.filter(|_| quota == level.quota);
                    level.quota = quota;
                    level.top = top.or(Some(old.ino()));
                }
                _ => {}
            }
            match step {
                Step::Parent(model) => {
                    // Unlike the other directories, a parent gets its quota before its contents.
                    let limits = quotas_of(session, &job.snapshot)?.remove(&steps.path);
                    if let (Some(limits), GLOBAL) = (limits, level.quota) {
                        level.quota = self.add_quota(&steps.path, limits);
                    }
                    self.create(level, &model, Transfer::Copy);
                }
                Step::Remove(old) => self.unlink(level, &steps, &old, None),
                Step::Enter(None, new) => self.create(level, &new, Transfer::Copy),
                Step::Enter(Some(_), _) => {}
                Step::Leave { pair, is_touched } => {
                    if let (Some(old), Some(new)) = (&pair.old, &pair.new) {
                        // A restore that only removes has no allocation, and is never refused.
                        if is_touched && xattr_charge(new) <= xattr_charge(old) {
                            self.change(old);
                        } else if attributes_differ(old, new) {
                            self.adjust(level, old, new);
                        }
                    }
                    level = outer.pop().unwrap_or_default();
                }
                Step::Adjust(old, new) => self.adjust(level, &old, &new),
                Step::Put(old, new, origin) => {
                    if let Some(old) = old {
                        self.unlink(level, &steps, &old, Some(&new));
                    }
                    match origin {
                        Origin::New => self.new_file(session, job, level, &new)?,
                        _ => self.link(level, &steps.path, &new),
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds the quota that the restore will set on the new directory `path`, and returns its index
    /// in `Plan::quotas`.
    fn add_quota(&mut self, path: &[u8], (limit_bytes, limit_inodes): (u64, u64)) -> usize {
        let index = self.plan.quotas.len();
        self.plan.quotas.push(CtlQuota {
            path: String::from_utf8_lossy(path).into_owned(),
            limit_bytes,
            limit_inodes,
            ..CtlQuota::default()
        });
        index
    }

    /// Notes the database to which the changed `path` belongs, if SQLite has locked that.  Only the
    /// main file is sure to be locked, and it may be unchanged or outside the destination.
    fn note_database(&mut self, session: &mut Session, path: &[u8], old: Option<&Node>) -> Outcome {
        let mut note = |path: &[u8], file: Option<&Node>| {
            let lock = file.and_then(|file| self.locks.get(&file.ino()));
            if let Some(lock) = lock.filter(|lock| status::is_of_sqlite(lock)) {
                self.plan.databases.insert(path.into(), lock.clone());
            }
        };
        note(path, old);
        let main = database_of(path).or(path.strip_suffix(b"-journal"));
        if let Some(main) = main.filter(|main| !main.ends_with(b"/") && !self.locks.is_empty()) {
            let file = Tree::live().find(session, &TreePath(main.into()))?;
            note(main, file.as_ref());
        }
        Ok(())
    }

    /// Adds a new file, and notes the live inodes that might stand for it.
    fn new_file(&mut self, session: &mut Session, job: &Job, level: Level, new: &Node) -> Outcome {
        let at = self.plan.allocations.len();
        let mut transfer = Transfer::Copy;
        let reuse = |ino, nlink, park_in| Reuse {
            ino,
            nlink,
            park_in,
        };
        if new.attr.nlink > 1 {
            self.copies.insert(new.ino(), level.quota);
            if let Some(nlink) =
                owner::original_link_count(session, new.attr.ino)?.filter(|_| job.from == job.to)
            {
                let original = reuse(InodeNo(new.ino()), nlink, None);
                self.originals.insert(at, (original, new.attr.nlink));
            }
        }
        match owner::find(session, new, &mut self.patience)? {
            Some(DataOwner::Snapshots) => transfer = Transfer::Adopt,
            Some(DataOwner::Orphan) => self.plan.has_orphans = true,
            Some(DataOwner::File { ino, nlink }) => {
                self.owners.insert(at, reuse(ino, nlink, level.top));
            }
            None => {}
        }
        self.create(level, new, transfer);
        Ok(())
    }

    /// Counts a new inode for the snapshot's file `new`, with its name, data and attributes.
    /// `transfer` says how it gets its data.
    fn create(&mut self, level: Level, new: &Node, transfer: Transfer) {
        let size = new.attr.size;
        let xattrs = xattr_charge(new);
        let blocks = u64::from(new.attr.is_file()) * size.div_ceil(BLOCK).saturating_mul(BLOCK);
        let allocated = new.attr.blocks.saturating_mul(512).saturating_sub(xattrs);
        let (data, inline) = if size > INLINE_MAX as u64 {
            (blocks.min(allocated), xattrs)
        } else {
            (0, blocks + xattrs)
        };
        self.plan.demand.names += 1;
        self.plan.demand.values += xattrs + new.target.len() as u64;
        self.plan.allocations.push(Allocation {
            source: new.attr.ino,
            size,
            quota: level.quota,
            inodes: 1,
            data,
            transfer,
            inline,
            ..Allocation::default()
        });
    }

    /// Counts a further name for an inode that needs no new data.  It notes `path` if the link
    /// would cross the boundary of a quota, which makes the plan fail.
    fn link(&mut self, level: Level, path: &[u8], new: &Node) {
        let first = self.copies.get(&new.ino());
        if first.is_some_and(|quota| *quota != level.quota) {
            self.crossing.get_or_insert(path.into());
        }
        self.plan.demand.names += 1;
        self.adjust(level, new, new);
    }

    /// Counts a change of the live inode `old` to the attributes of `new`.  Only larger extended
    /// attributes take more quota.
    fn adjust(&mut self, level: Level, old: &Node, new: &Node) {
        let inline = xattr_charge(new).saturating_sub(xattr_charge(old));
        self.change(old);
        self.plan.demand.values += inline;
        self.plan.allocations.push(Allocation {
            source: new.attr.ino,
            quota: level.quota,
            inline,
            ..Allocation::default()
        });
    }

    /// Counts a live inode whose present state the undo snapshot will keep.
    fn change(&mut self, old: &Node) {
        let inline = Some(old.attr.size).filter(|size| *size <= INLINE_MAX as u64);
        self.plan.demand.changed += 1;
        self.plan.demand.values += inline.unwrap_or(0) + xattr_length(old) as u64;
    }

    /// Counts the loss of one name of the live inode `old`.  Without `new`, the first pass removes
    /// the name.  With it, the next allocation replaces the file.
    fn unlink(&mut self, level: Level, steps: &Steps, old: &Node, new: Option<&Node>) {
        self.change(old);
        let plan = &mut self.plan;
        let ino = old.ino();
        let quota = level.quota;
        plan.demand.values += steps.name().len() as u64;
        let tally = new.map_or(&mut plan.removed, |_| &mut plan.replaced);
        let size = u64::from(old.attr.is_file()) * old.attr.size;
        tally.names += 1;
        tally.bytes = tally.bytes.saturating_add(size);
        if self.reused.contains(&ino) {
            return;
        }
        let lost = self.unlinked.entry(ino).or_insert_with(|| {
            let lock = self.locks.get(&ino).cloned();
            plan.locked.extend(lock.map(|it| (steps.path.clone(), it)));
            let bytes = old.attr.blocks.saturating_mul(512);
            Unlinked {
                release: Release { ino, quota, bytes },
                left: if old.attr.is_dir() { 1 } else { old.attr.nlink },
                own: 0,
                last: None,
            }
        });
        lost.left = lost.left.saturating_sub(1);
        lost.own += u32::from(new.is_some_and(|new| new.ino() == ino));
        lost.last = new.map(|_| plan.allocations.len()).or(lost.last);
    }

    /// The live inodes that save a new file: its original, if that has lost some of its names but
    /// keeps others, or else the owner of its data, if that loses all its names.
    fn reusable(&self, decider: &Decider) -> BTreeMap<InodeNo, Reuse> {
        let mut reused = BTreeMap::new();
        let mut parked = Vec::new();
        let mut balances = Balances::new(&self.plan.quotas);
        let mut tops = HashSet::new();
        for (at, file) in self.plan.allocations.iter().enumerate() {
            let lost = |it: &Reuse| self.unlinked.get(&it.ino.0);
            // No link can cross the boundary of a quota.
            let is_usable = |it: &Reuse| {
                !decider.is_taken(it.ino.0)
                    && lost(it).is_none_or(|l| l.release.quota == file.quota)
            };
            let keeps_some = |(it, nlink): &&(Reuse, u32)| {
                is_usable(it)
                    && (1..*nlink).contains(&lost(it).map_or(it.nlink, |l| l.left + l.own))
            };
            let loses_all = |it: &&Reuse| {
                is_usable(it) && it.park_in.is_some() && lost(it).is_some_and(|l| l.left == 0)
            };
            if let Some((original, _)) = self.originals.get(&at).filter(keeps_some) {
                reused.insert(file.source, *original);
            } else if let Some(owner) = self.owners.get(&at).filter(loses_all) {
                balances.add(file.quota, (0, -i128::from(tops.insert(owner.park_in))));
                parked.push((file, *owner));
            } else {
                balances.debit(file);
            }
        }
        // A directory for parked files exists from before the first removal until the end, so it
        // needs an inode that no removal has to free.
        parked.retain(|(file, _)| !balances.exceeds_inodes(file.quota));
        reused.extend(parked.iter().map(|(file, owner)| (file.source, *owner)));
        reused
    }

    /// Completes the plan by crediting the inodes that lose all their names.  A locked file is
    /// open, and is not freed.  Fails if a hard link would cross the boundary of a quota.
    fn finish(self, job: &Job) -> Outcome<Plan> {
        if let Some(path) = &self.crossing {
            let text = "hard link between two quotas: restore to a new path, \
                        or restore the two names one by one";
            return Err(Failure::error(text).at(escape(path)));
        }
        let mut plan = self.plan;
        let is_freed = |it: &&Unlinked| it.left == 0 && !self.locks.contains_key(&it.release.ino);
        for lost in self.unlinked.values().filter(is_freed) {
            match lost.last.and_then(|at| plan.allocations.get_mut(at)) {
                Some(allocation) => allocation.release = Some(lost.release),
                None => plan.removals.push(lost.release),
            }
        }
        for (at, owner) in self.owners {
            let lost = self.unlinked.get(&owner.ino.0);
            plan.has_moved_out |= lost.is_none() && job.from == job.to;
            let is_removed = lost.filter(is_freed).is_some_and(|it| it.last.is_none());
            if let Some(file) = plan.allocations.get_mut(at).filter(|_| is_removed) {
                file.transfer = Transfer::AdoptRemoved;
            }
        }
        // A parked file has a further name for a while.
        plan.demand.names += self.reused.len() as u64;
        Ok(plan)
    }
}
