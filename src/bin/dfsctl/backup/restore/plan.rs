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

//! Predicts what `execute` will allocate, free and destroy.  It changes nothing.

use super::decide::{Decider, Verdict};
use super::{cost, join, owner, prefix, quotas_of, Job, Place};
use crate::backup::diff::{Pair, Step, Walk};
use crate::backup::tree::Node;
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::ctl::{CtlLock, CtlQuota};
use common::fs::InodeNo;
use common::msg::{FsOp, FsRep};
use common::snapshot::DataOwner;
use common::xattr::{ACL_ACCESS, ACL_DEFAULT};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

/// The index in `Plan::quotas` of the quota of the entire file system, which covers every file.
pub const GLOBAL: usize = 0;
/// The most locked files that are named.
const LOCKED_MAX: usize = 20;

#[derive(Default)]
pub struct Plan {
    pub quotas: Vec<CtlQuota>,
    /// In the order of the second pass.
    pub allocations: Vec<Allocation>,
    /// The inodes that lose their last name in the first pass.
    pub removals: Vec<Release>,
    pub moves: Vec<Move>,
    /// Some data must be copied only because a removed file is not released yet.
    pub has_orphans: bool,
    /// Likewise, because a file was moved out of the destination.
    pub has_moved_out: bool,
    /// The bytes of metadata that belong to no allocation.
    pub versions: u64,
    pub removed: Tally,
    pub replaced: Tally,
    /// The first removed or replaced files that are locked, with their paths, and the number of all.
    pub locked: Vec<(Vec<u8>, CtlLock)>,
    pub locked_count: usize,
}

/// A change that fails if space or quota is lacking.  Sizes are bytes.
#[derive(Default)]
pub struct Allocation {
    /// The inode in the snapshot, with its slot, and its size.
    pub source: InodeNo,
    pub size: u64,
    /// An index in `Plan::quotas`.
    pub quota: usize,
    pub inodes: u64,
    /// Data blocks.  Until `is_exact`, this includes those of zeros, which are not written.
    pub data: u64,
    pub is_exact: bool,
    pub transfer: Transfer,
    /// The quota for inline data and attributes.
    pub inline: u64,
    /// Without `cost::data_metadata`.
    pub metadata: u64,
    /// The inode that loses its last name by this change.
    pub release: Option<Release>,
}

/// How a new file gets its data.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Transfer {
    #[default]
    Copy,
    /// It takes over what only snapshots have, which needs quota but no space.
    Adopt,
    /// Likewise, once all nodes have released a file that the first pass removes.
    AdoptRemoved,
}

/// A live inode that has the data of a file of the snapshot, and loses all its names.  It gets the
/// names of that file instead.
#[derive(Clone, Copy)]
pub struct Move {
    /// The inode in the snapshot, with its slot.
    pub source: InodeNo,
    pub ino: InodeNo,
    pub nlink: u32,
    /// A live directory above its first new name, and in the same quota.
    pub top: u64,
}

/// A live inode that leaves its quota, once all nodes have released it.
#[derive(Clone, Copy)]
pub struct Release {
    pub ino: u64,
    pub quota: usize,
    pub bytes: u64,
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
    nlink: u32,
    /// The names that it loses in the first pass, and in the second.
    removed: u32,
    replaced: u32,
    /// The allocation that takes the last of the latter.
    last: Option<usize>,
}

/// A file of the snapshot whose inode is still live.  Whether `execute` links it again depends on
/// the names that it has by then, so it counts as a copy until the walk has ended.
struct Relink {
    allocation: usize,
    live_nlink: u32,
    source_nlink: u32,
    /// The inode is known to be in the quota of its new name.
    is_in_quota: bool,
    /// The metadata of the change, if it is a link.
    metadata: u64,
}

/// A directory that the walk is in.
#[derive(Clone, Copy, Default)]
struct Level {
    quota: usize,
    /// The outermost restored directory of that quota, if it is live.
    top: Option<u64>,
    /// The length of the default ACL, which new inodes have until they get their own attributes.
    inherited: usize,
    /// Whether its entries change.
    is_touched: bool,
}

pub struct Planner<'a> {
    session: &'a mut Session,
    job: &'a Job,
    decider: &'a mut Decider,
    locks: &'a HashMap<u64, CtlLock>,
    plan: Plan,
    /// The index of each directory's quota, by its path.
    quota_paths: HashMap<String, usize>,
    unlinked: BTreeMap<u64, Unlinked>,
    relinks: HashMap<u64, Relink>,
    /// The quota of the copy of each file with several names, by source inode.
    copies: HashMap<u64, usize>,
    /// The quota of each kept live inode that has several names in the snapshot.
    kept: HashMap<u64, usize>,
    /// The allocations whose data a live inode has.  Whether that keeps a name is known only later.
    candidates: Vec<(usize, Move)>,
    /// Each such allocation with that inode, even if there is no directory to park it in.
    owners: Vec<(usize, u64)>,
    patience: Duration,
}

impl Tally {
    fn add(&mut self, node: &Node) {
        self.names += 1;
        if node.attr.is_file() {
            self.bytes = self.bytes.saturating_add(node.attr.size);
        }
    }
}

impl Level {
    fn enter(self, live: &Node) -> Level {
        let acl = live.xattrs.iter().find(|(name, _)| name == ACL_DEFAULT);
        Level {
            quota: self.quota,
            top: self.top,
            inherited: acl.map_or(0, |(_, value)| value.len()),
            is_touched: false,
        }
    }

    /// The most bytes that the attributes of a copy of `node` take in this directory.
    fn xattrs(self, node: &Node) -> u64 {
        let acls = match node.attr.is_dir() {
            true => ACL_ACCESS.len() + ACL_DEFAULT.len() + 2 * self.inherited,
            false => ACL_ACCESS.len() + self.inherited,
        };
        cost::xattrs(node).max(cost::xattr_bytes(acls))
    }
}

impl<'a> Planner<'a> {
    pub fn new(
        session: &'a mut Session,
        job: &'a Job,
        decider: &'a mut Decider,
        quotas: Vec<CtlQuota>,
        locks: &'a HashMap<u64, CtlLock>,
    ) -> Planner<'a> {
        decider.restart();
        let paths = quotas.iter().map(|quota| quota.path.clone());
        Planner {
            session,
            job,
            decider,
            locks,
            quota_paths: paths.zip(0..).collect(),
            plan: Plan {
                quotas,
                ..Plan::default()
            },
            unlinked: BTreeMap::new(),
            relinks: HashMap::new(),
            copies: HashMap::new(),
            kept: HashMap::new(),
            candidates: Vec::new(),
            owners: Vec::new(),
            patience: owner::PATIENCE,
        }
    }

    pub fn run(mut self, place: &Place) -> Outcome<Plan> {
        let mut levels = vec![self.parents(place)?];
        let mut walk = Walk::new(place.found.clone(), self.job.source.clone(), false);
        while let Some(step) = walk.next(self.session)? {
            match step {
                Step::Entry(pair) => {
                    let Some(level) = levels.last_mut() else {
                        break;
                    };
                    let entered = self.entry(level, &join(&self.job.to, walk.path()), &pair)?;
                    levels.extend(entered);
                }
                Step::Leave(pair) => {
                    if let (Some(level), Some(old), Some(new)) = (levels.pop(), pair.old, pair.new)
                    {
                        self.leave(level, &old, &new)?;
                    }
                }
                Step::Unreadable(failure) => return Err(failure),
            }
        }
        self.confirm_relinks();
        self.plan.has_moved_out = self.job.from == self.job.to
            && self.owners.iter().any(|(at, ino)| {
                let has_data = self.plan.allocations.get(*at).is_some_and(|it| it.data > 0);
                has_data && !self.unlinked.contains_key(ino)
            });
        self.confirm_moves();
        self.assign_releases();
        Ok(self.plan)
    }

    fn quota_at(&self, path: &[u8]) -> Option<usize> {
        let found = self.quota_paths.get(&*String::from_utf8_lossy(path));
        found.copied()
    }

    /// Plans the missing directories above the destination.  Returns the innermost directory.
    fn parents(&mut self, place: &Place) -> Outcome<Level> {
        let mut level = Level::default().enter(&place.parent);
        let mut above = (1..=place.depth).map(|count| prefix(&self.job.to, count));
        level.quota = (above.find_map(|path| self.quota_at(&path.0))).unwrap_or(GLOBAL);
        self.plan.versions += cost::inode_versions(&place.parent);
        let missing = self.job.missing_parents(place);
        if missing.is_empty() {
            return Ok(level);
        }
        let limits = quotas_of(self.session, &self.job.snapshot)?;
        for path in missing.map(|count| prefix(&self.job.to, count)) {
            let model = self.job.parent_model(self.session, &path);
            let mut allocation = copy(level, &model);
            // Unlike the other directories, a parent gets its quota before its contents.
            if let (Some(&(bytes, inodes)), GLOBAL) = (limits.get(&path.0), level.quota) {
                level.quota = self.plan.quotas.len();
                allocation.quota = level.quota;
                self.plan.quotas.push(CtlQuota {
                    path: String::from_utf8_lossy(&path.0).into_owned(),
                    used_bytes: 0,
                    limit_bytes: bytes,
                    used_inodes: 0,
                    limit_inodes: inodes,
                    counting: false,
                });
            }
            self.plan.allocations.push(allocation);
            level = level.enter(&model);
        }
        Ok(level)
    }

    /// Plans one name in `level`.  Returns the directory that the walk enters, if any.
    fn entry(&mut self, level: &mut Level, path: &[u8], pair: &Pair) -> Outcome<Option<Level>> {
        match (&pair.old, &pair.new) {
            (Some(old), new) if old.attr.is_dir() => {
                let mut inner = level.enter(old);
                inner.quota = self.quota_at(path).unwrap_or(level.quota);
                if level.top.is_none() || inner.quota != level.quota {
                    inner.top = Some(old.ino());
                }
                match new {
                    Some(new) if cost::xattrs(new) > cost::xattrs(old) => {
                        self.adjust(inner.quota, old, new)
                    }
                    Some(_) => {}
                    None => {
                        level.is_touched = true;
                        self.unlink(inner.quota, path, old, None);
                    }
                }
                return Ok(Some(inner));
            }
            (Some(old), None) => {
                level.is_touched = true;
                self.unlink(level.quota, path, old, None);
            }
            (None, Some(new)) if new.attr.is_dir() => {
                level.is_touched = true;
                self.plan.allocations.push(copy(*level, new));
                return Ok(Some(*level));
            }
            (old, Some(new)) => self.file(level, path, old.as_ref(), new)?,
            (None, None) => {}
        }
        Ok(None)
    }

    fn leave(&mut self, level: Level, old: &Node, new: &Node) -> Outcome {
        if level.is_touched {
            self.plan.versions += cost::inode_versions(old) + cost::xattr_versions(new);
        } else if cost::xattrs(new) <= cost::xattrs(old)
            && self.decider.decide(self.session, old, new)? == Verdict::Adjust
        {
            self.adjust(level.quota, old, new);
        }
        Ok(())
    }

    fn file(&mut self, level: &mut Level, path: &[u8], old: Option<&Node>, new: &Node) -> Outcome {
        if let Some(old) = old.filter(|_| !self.copies.contains_key(&new.ino())) {
            let verdict = self.decider.decide(self.session, old, new)?;
            if verdict == Verdict::Adjust {
                self.adjust(level.quota, old, new);
            }
            if verdict != Verdict::Replace {
                if new.attr.nlink > 1 {
                    self.kept.insert(old.ino(), level.quota);
                }
                return Ok(());
            }
        }
        level.is_touched = true;
        let allocation = self.prepare(*level, path, new)?;
        if let Some(old) = old {
            self.unlink(level.quota, path, old, Some(self.plan.allocations.len()));
        }
        self.plan.allocations.push(allocation);
        Ok(())
    }

    /// Plans a copy of `new`, or a link to the file that stands for it.
    fn prepare(&mut self, level: Level, path: &[u8], new: &Node) -> Outcome<Allocation> {
        let copied_in = self.copies.get(&new.ino());
        if copied_in.is_some_and(|quota| *quota != level.quota) {
            let text = "hard link between two quotas: restore each of their directories by itself";
            return Err(Failure::error(text).at(escape(path)));
        }
        let link = cost::LINK + cost::inode_versions(new);
        if copied_in.is_some() || self.decider.linked(new.ino()).is_some() {
            return Ok(Allocation {
                source: new.attr.ino,
                quota: level.quota,
                metadata: copied_in.map_or(link, |_| cost::LINK),
                ..Allocation::default()
            });
        }
        if let Some(live_nlink) = self.live_nlink(new)? {
            self.decider.take(new.ino());
            self.decider.link(new.ino(), new.ino());
            let relink = Relink {
                allocation: self.plan.allocations.len(),
                live_nlink,
                source_nlink: new.attr.nlink,
                is_in_quota: self.plan.quotas.len() == 1,
                metadata: link,
            };
            self.relinks.insert(new.ino(), relink);
        } else if new.attr.nlink > 1 {
            self.copies.insert(new.ino(), level.quota);
        }
        let mut allocation = copy(level, new);
        if path == self.job.to.0 && owner::leftover(self.session, self.job, new)?.is_some() {
            (allocation.inodes, allocation.data) = (0, 0);
            return Ok(allocation);
        }
        match owner::find(self.session, new, &mut self.patience)? {
            Some(DataOwner::Snapshots) => allocation.transfer = Transfer::Adopt,
            Some(DataOwner::Orphan) => self.plan.has_orphans = true,
            Some(DataOwner::File { ino, nlink }) => {
                let (at, source) = (self.plan.allocations.len(), new.attr.ino);
                let moved = level.top.map(|top| Move {
                    source,
                    ino,
                    nlink,
                    top,
                });
                self.candidates.extend(moved.map(|moved| (at, moved)));
                self.owners.push((at, ino.0));
            }
            None => {}
        }
        Ok(allocation)
    }

    /// The link count of the original inode of `node`, if `execute` may link that again.
    fn live_nlink(&mut self, node: &Node) -> Outcome<Option<u32>> {
        if !self.job.may_relink(node) || self.decider.is_taken(node.ino()) {
            return Ok(None);
        }
        let ino = InodeNo(node.ino());
        let Ok(FsRep::Attr(attr)) = self.session.call(FsOp::Getattr { ino })? else {
            return Ok(None);
        };
        let is_usable = attr.nlink > 0 && attr.data_version == node.attr.data_version;
        Ok(is_usable.then_some(attr.nlink))
    }

    /// Plans to give `old` the attributes of `new`.
    fn adjust(&mut self, quota: usize, old: &Node, new: &Node) {
        let inline = cost::xattrs(new).saturating_sub(cost::xattrs(old));
        let versions = cost::inode_versions(old) + cost::xattr_versions(new);
        self.plan.allocations.push(Allocation {
            source: new.attr.ino,
            quota,
            inline,
            metadata: cost::extra_records(inline) + versions,
            ..Allocation::default()
        });
    }

    /// Plans to take the name `path` from `old`: in the first pass, or by the allocation `by`.
    fn unlink(&mut self, quota: usize, path: &[u8], old: &Node, by: Option<usize>) {
        let (plan, ino) = (&mut self.plan, old.ino());
        let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        plan.versions += cost::name_versions(name);
        let unlinked = self.unlinked.entry(ino).or_insert_with(|| {
            plan.versions += cost::inode_versions(old);
            if let Some(lock) = self.locks.get(&ino) {
                plan.locked_count += 1;
                if plan.locked.len() < LOCKED_MAX {
                    plan.locked.push((path.into(), lock.clone()));
                }
            }
            let bytes = cost::charge(old);
            Unlinked {
                release: Release { ino, quota, bytes },
                nlink: if old.attr.is_dir() { 1 } else { old.attr.nlink },
                removed: 0,
                replaced: 0,
                last: None,
            }
        });
        let (names, tally) = match by {
            Some(_) => (&mut unlinked.replaced, &mut plan.replaced),
            None => (&mut unlinked.removed, &mut plan.removed),
        };
        *names += 1;
        tally.add(old);
        unlinked.last = by.or(unlinked.last);
    }

    /// Turns the copies of those files into links whose inodes are sure to keep a name.
    fn confirm_relinks(&mut self) {
        for (ino, relink) in &self.relinks {
            let Some(allocation) = self.plan.allocations.get_mut(relink.allocation) else {
                continue;
            };
            let lost = self.unlinked.get(ino);
            let (removed, replaced) = lost.map_or((0, 0), |lost| (lost.removed, lost.replaced));
            let left = relink.live_nlink.saturating_sub(removed);
            let is_in_quota = relink.is_in_quota || self.kept.get(ino) == Some(&allocation.quota);
            if is_in_quota && replaced < left && left < relink.source_nlink {
                (allocation.inodes, allocation.data, allocation.inline) = (0, 0, 0);
                allocation.metadata = relink.metadata;
            } else {
                // The names that it has kept become links to the copy.
                allocation.metadata += u64::from(left) * relink.metadata;
            }
        }
    }

    /// The quotas that have an inode to spare for the directory of parked files.  It exists from
    /// before the first removal until the end, so no freed inode counts.
    fn quotas_with_parking(&self) -> HashSet<usize> {
        let fits = |quota: usize, need: u64| {
            self.plan.quotas.get(quota).is_some_and(|it| {
                let free = it.limit_inodes.saturating_sub(it.used_inodes);
                it.limit_inodes == 0 || (!it.counting && need <= free)
            })
        };
        // For each quota, the new inodes, and how many of them parking saves.
        let mut counts: HashMap<usize, (u64, u64)> = HashMap::new();
        for allocation in &self.plan.allocations {
            counts.entry(allocation.quota).or_default().0 += allocation.inodes;
        }
        for (at, moved) in &self.candidates {
            let quota = self.unlinked.get(&moved.ino.0).map(|it| it.release.quota);
            let allocation = self.plan.allocations.get(*at);
            if let Some(allocation) = allocation.filter(|it| Some(it.quota) == quota) {
                counts.entry(allocation.quota).or_default().1 += allocation.inodes;
            }
        }
        let mut total: u64 = counts.values().map(|(new, _)| new).sum();
        counts.retain(|quota, (new, saved)| *saved > 0 && fits(*quota, *new - *saved + 1));
        total -= counts.values().map(|(_, saved)| saved - 1).sum::<u64>();
        counts.into_keys().filter(|_| fits(GLOBAL, total)).collect()
    }

    /// Saves the copies of those files whose data is in a live inode that loses all its names.
    fn confirm_moves(&mut self) {
        self.candidates.retain(|(_, moved)| {
            let lost = self.unlinked.get(&moved.ino.0);
            lost.is_some_and(|it| it.removed + it.replaced >= it.nlink)
        });
        let (mut tops, with_parking) = (HashSet::new(), self.quotas_with_parking());
        for (at, moved) in &self.candidates {
            let ino = moved.ino.0;
            let lost = self.unlinked.get(&ino);
            let (Some(lost), Some(allocation)) = (lost, self.plan.allocations.get_mut(*at)) else {
                continue;
            };
            let is_locked = self.locks.contains_key(&ino);
            if lost.release.quota == allocation.quota && with_parking.contains(&allocation.quota) {
                // It has a further name for a while, in a temporary directory below `top`.
                (allocation.inodes, allocation.data) = (0, 0);
                allocation.metadata += u64::from(tops.insert(moved.top)) * cost::LINK + cost::LINK;
                self.plan.locked.retain(|(_, lock)| lock.ino != moved.ino);
                self.plan.locked_count -= usize::from(is_locked);
                self.plan.moves.push(*moved);
                self.unlinked.remove(&ino);
            } else if lost.replaced == 0 && !is_locked {
                // No link can cross the boundary of a quota.  Whether the file is open is unknown.
                allocation.transfer = Transfer::AdoptRemoved;
            }
        }
    }

    /// Credits the inodes that lose all their names.  A locked file is open, and is not freed.
    fn assign_releases(&mut self) {
        for (ino, lost) in &self.unlinked {
            if lost.removed + lost.replaced < lost.nlink || self.locks.contains_key(ino) {
                continue;
            }
            match lost.last.and_then(|at| self.plan.allocations.get_mut(at)) {
                Some(allocation) => allocation.release = Some(lost.release),
                None => self.plan.removals.push(lost.release),
            }
        }
    }
}

/// A new inode like `node` in the directory `level`.
fn copy(level: Level, node: &Node) -> Allocation {
    let xattrs = level.xattrs(node);
    Allocation {
        source: node.attr.ino,
        size: node.attr.size,
        quota: level.quota,
        inodes: 1,
        data: cost::data(node),
        is_exact: false,
        transfer: Transfer::Copy,
        inline: cost::inline_data(node) + xattrs,
        metadata: cost::inode(node) + cost::extra_records(xattrs),
        release: None,
    }
}
