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

//! The changes of a restore.  A first pass removes names, so that their quota is free for the
//! second, which writes.  Existing directories are kept, since mounts and programs may be in them.
//!
//! A file that was renamed is *parked* before that: a link in a temporary directory, to which only
//! root has access, keeps it until it has its old names again.

use super::decide::{Decider, attributes_differ};
use super::owner::{self, PATIENCE, POLL_INTERVAL, RELEASE_TIMEOUT};
use super::space::Order;
use super::steps::{Choices, Origin, Reuse, Step, Steps};
use super::{Job, Place, Quotas, quotas_of};
use crate::backup::diff::Pair;
use crate::backup::tree::{Node, Tree};
use crate::backup::writer::{Entries, Handle, Kind, Metadata, Writer};
use crate::confirm::advise;
use crate::files::escape;
use crate::files::report::{Failure, Outcome, Progress};
use crate::files::session::Session;
use common::fs::{FsError, InodeNo, S_IFLNK, S_IFREG};
use common::log_warnx;
use common::msg::{FsOp, FsRep};
use common::snapshot::DataOwner;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The most temporary names between two waits for the writer.
const BATCH: usize = 2048;

struct Restore<'a> {
    session: &'a mut Session,
    writer: Writer,
    job: &'a Job,
    order: Order,
    /// The quotas in the snapshot, and those that were set before the restore.
    quotas: Quotas,
    live_quotas: Quotas,
    /// The directories that are to get their quotas, each with its path in the snapshot and live.
    recreated: Vec<(Handle, Vec<u8>, Vec<u8>)>,
    /// The temporary names that may still exist, each with its directory.
    temporary: Vec<(Handle, Vec<u8>)>,
    /// The copies of files with several names, by source inode.
    copies: HashMap<u64, Handle>,
    /// The name of the directories for parked files, and each of them by the directory that has it.
    parking_name: Vec<u8>,
    parking: HashMap<u64, InodeNo>,
    /// The source inodes that were adopted since the last `flush`, and the changes that wait for
    /// it, each with its label.
    adopting: HashSet<u64>,
    deferred: Vec<(Rc<str>, Change)>,
    patience: Duration,
    progress: Progress,
    bytes: u64,
}

/// A change that may have to wait for the result of an adoption: another restore can take the data
/// first, and then it is copied.
enum Change {
    /// Gives a new file the data and attributes of `node`, which is at `path` in the snapshot.
    Fill {
        file: Handle,
        node: Box<Node>,
        path: Vec<u8>,
    },
    Rename {
        file: Handle,
        dir: Handle,
        from: Vec<u8>,
        to: Vec<u8>,
        replaces: bool,
    },
    SetMetadata(Handle, Metadata),
}

/// Makes the planned changes to the live tree.  `session` reads the snapshots, of which `before`
/// has the previous state, and `for_writing` carries the changes.  A failure removes temporary
/// files.
pub fn execute(
    session: &mut Session,
    for_writing: Session,
    job: &Job,
    before: &Tree,
    place: Place,
    (decider, choices, order): (Decider, Choices, Order),
) -> Outcome {
    let mut restore = Restore {
        quotas: quotas_of(session, &job.snapshot)?,
        live_quotas: quotas_of(session, before)?,
        session,
        writer: Writer::new(for_writing),
        job,
        order,
        recreated: Vec::new(),
        temporary: Vec::new(),
        copies: HashMap::new(),
        parking_name: format!(".dfsd-restore-{:016x}", before.index).into(),
        parking: HashMap::new(),
        adopting: HashSet::new(),
        deferred: Vec::new(),
        patience: RELEASE_TIMEOUT - PATIENCE,
        progress: Progress::new(escape(&job.to.0), None),
        bytes: 0,
    };
    restore.run(&place, decider, choices).inspect_err(|_| {
        // If this fails too, the next run removes the temporary files.
        let _ = restore.clean_up();
    })
}

/// The live inode that a node of the snapshot before-restore shows.
fn live(node: &Node) -> Handle {
    InodeNo(node.ino()).into()
}

fn metadata(node: &Node) -> Metadata {
    Metadata {
        mode: node.attr.mode,
        uid: node.attr.uid,
        gid: node.attr.gid,
        atime: node.attr.atime,
        mtime: node.attr.mtime,
        xattrs: node.xattrs.clone(),
    }
}

impl Restore<'_> {
    /// Performs the restore: secures the live inodes that are reused, removes names in a first
    /// pass, writes in a second, and finally sets the quotas of recreated directories.
    fn run(&mut self, place: &Place, mut decider: Decider, mut choices: Choices) -> Outcome {
        self.writer.set_label(escape(&self.job.to.0));
        for (source, reuse) in std::mem::take(&mut choices.reused) {
            if self.reserve_for_reuse(source, reuse)? {
                choices.reused.insert(source, reuse);
            }
        }
        self.flush()?;
        let parent = live(&place.parent);
        let is_new = place.found.is_none();
        if !is_new {
            let steps = Steps::new(self.job, place, &mut decider, &choices, false);
            self.remove_extra(parent.clone(), steps, &choices.early)?;
        }
        let steps = Steps::new(self.job, place, &mut decider, &choices, is_new);
        self.write_missing(parent, steps)?;
        // Last, since a quota may be below the usage, and hard links cannot cross its boundary.
        for (dir, from, to) in std::mem::take(&mut self.recreated) {
            self.set_quota(&dir, &from, &to)?;
        }
        self.writer.publish()
    }

    /// Creates a missing directory above the destination, with the attributes of `model`.  It is
    /// prepared under a temporary name: a repeated restore leaves existing parents alone, so a new
    /// one must appear complete.
    fn create_parent(&mut self, dir: &Handle, steps: &Steps, model: &Node) -> Outcome<Handle> {
        let temporary = self.temporary_name(dir, steps, model)?;
        let new = self.writer.create(dir, &temporary, Kind::Dir)?;
        self.writer.set_metadata(&new, &metadata(model), None)?;
        self.set_quota(&new, &steps.path, &steps.path)?;
        self.writer
            .rename(&new, (dir, &temporary), (dir, steps.name()), false)?;
        self.flush()?;
        Ok(new)
    }

    /// Returns whether a live inode can still be reused for the snapshot's file `source`, as
    /// planned.  If it is about to lose all its names, this links it into a temporary directory
    /// (parks it).
    fn reserve_for_reuse(&mut self, source: InodeNo, reuse: Reuse) -> Outcome<bool> {
        let Reuse { ino, nlink, .. } = reuse;
        let Some(top) = reuse.park_in else {
            return Ok(owner::original_link_count(self.session, source)? == Some(nlink));
        };
        if owner::ask(self.session, source)? != Some(DataOwner::File { ino, nlink }) {
            return Ok(false);
        }
        let Some(dir) = self.parking_dir(top)? else {
            // Its data is free once the first pass has removed it.
            self.order.adoptions.insert(source);
            return Ok(false);
        };
        let name = ino.to_string().into_bytes();
        self.writer.link(&ino.into(), &dir.into(), &name)?;
        Ok(true)
    }

    /// Returns the temporary directory in `top` that keeps renamed files until they get their old
    /// names, and creates it at the first call.  Returns None if there is no space or quota for it.
    fn parking_dir(&mut self, top: u64) -> Outcome<Option<InodeNo>> {
        if !self.parking.contains_key(&top) {
            let mkdir = FsOp::Mkdir {
                parent: InodeNo(top),
                name: self.parking_name.clone(),
                mode: 0o700,
                umask: 0,
            };
            if let Ok(FsRep::Entry { attr, .. }) = self.writer.call(mkdir)? {
                self.parking.insert(top, attr.ino);
            }
        }
        Ok(self.parking.get(&top).copied())
    }

    /// Removes the directory for parked files from `top`.  Returns whether there was one.
    fn unpark(&mut self, top: u64) -> Outcome<bool> {
        let Some(&dir) = self.parking.get(&top) else {
            return Ok(false);
        };
        self.writer.flush()?;
        self.writer
            .remove(&InodeNo(top).into(), &self.parking_name, dir, true)?;
        self.writer.flush()?;
        Ok(self.parking.remove(&top).is_some())
    }

    /// The first pass: removes the live names that the snapshot lacks, so that their quota is free
    /// for the writes.  It also removes the inodes in `early`, whose replacements would not fit
    /// beside them.
    fn remove_extra(&mut self, parent: Handle, mut steps: Steps, early: &HashSet<u64>) -> Outcome {
        let mut dirs = vec![parent];
        while let (Some(step), Some(dir)) = (steps.next(self.session)?, dirs.last()) {
            match step {
                Step::Put(Some(old), ..) if !early.contains(&old.ino()) => {}
                Step::Remove(old) | Step::Put(Some(old), ..) => {
                    let ino = InodeNo(old.ino());
                    let is_dir = old.attr.is_dir();
                    self.writer.set_label(escape(&steps.path));
                    self.writer.remove(dir, steps.name(), ino, is_dir)?;
                    steps.skip(&old);
                }
                Step::Enter(Some(old), _) => dirs.push(live(&old)),
                Step::Enter(None, new) => steps.skip(&new),
                Step::Leave { .. } => drop(dirs.pop()),
                Step::Parent(_) | Step::Adjust(..) | Step::Put(None, ..) => {}
            }
        }
        self.flush()
    }

    /// Waits until the removed files whose quota `new` needs are freed.  If some are not, the
    /// restore may fit all the same.
    fn wait_for_quota(&mut self, new: &Node) -> Outcome {
        let Some(mut inodes) = self.order.waits.remove(&new.attr.ino) else {
            return Ok(());
        };
        self.flush()?;
        let mut deadline = Instant::now() + RELEASE_TIMEOUT;
        while let Some(&last) = inodes.last() {
            match self.writer.call(FsOp::Getattr { ino: InodeNo(last) })? {
                Ok(FsRep::Attr(attr)) if attr.nlink == 0 => sleep(POLL_INTERVAL),
                _ => {
                    inodes.pop();
                    deadline = Instant::now() + RELEASE_TIMEOUT;
                }
            }
            if Instant::now() > deadline {
                let to = escape(&self.job.to.0);
                advise(format!(
                    "{to}: removed files still count against the quota: stop the programs \
                     that have them open, and start the nodes that are down"
                ));
                break;
            }
        }
        Ok(())
    }

    /// The second pass: creates, replaces and adjusts files until they equal the snapshot.  Each
    /// new file is prepared under a temporary name, and then renamed into place.
    fn write_missing(&mut self, parent: Handle, mut steps: Steps) -> Outcome {
        let mut dirs = vec![parent];
        while let (Some(step), Some(dir)) = (steps.next(self.session)?, dirs.last().cloned()) {
            self.writer.set_label(escape(&steps.path));
            if let Step::Enter(None, new) | Step::Adjust(_, new) | Step::Put(_, new, _) = &step {
                self.wait_for_quota(new)?;
            }
            match step {
                Step::Parent(model) => dirs.push(self.create_parent(&dir, &steps, &model)?),
                Step::Remove(old) => steps.skip(&old),
                Step::Enter(Some(old), _) => dirs.push(live(&old)),
                Step::Enter(None, _) => {
                    dirs.push(self.writer.create(&dir, steps.name(), Kind::Dir)?)
                }
                Step::Leave { pair, is_touched } => {
                    dirs.pop();
                    self.leave(dir, &steps, &pair, is_touched)?;
                }
                Step::Adjust(old, new) => drop(self.adjust(live(&old), &new)?),
                Step::Put(old, new, origin) => {
                    let from = match origin {
                        Origin::Leftover(_) => self.job.temporary_name(steps.name(), &new),
                        _ => self.temporary_name(&dir, &steps, &new)?,
                    };
                    let file = match self.link_existing(&dir, &from, &new, origin)? {
                        Some(file) => file,
                        None => self.create(&dir, &from, &new, steps.source_path())?,
                    };
                    let rename = Change::Rename {
                        file,
                        dir,
                        from,
                        to: steps.name().into(),
                        replaces: old.is_some(),
                    };
                    self.submit(rename, self.adopting.contains(&new.ino()))?;
                }
            }
        }
        self.flush()
    }

    /// Gives `file` the owner, mode, times and extended attributes of `to`, and returns it.
    fn adjust(&mut self, file: Handle, to: &Node) -> Outcome<Handle> {
        self.writer.set_metadata(&file, &metadata(to), None)?;
        Ok(file)
    }

    /// Queues `change` in the writer.  With `is_deferred` it is kept until `flush` instead, when it
    /// is known whether new files could take over their data from the snapshot or need a copy.
    fn submit(&mut self, change: Change, is_deferred: bool) -> Outcome {
        if is_deferred {
            self.deferred.push((self.writer.label(), change));
            return Ok(());
        }
        match change {
            Change::Fill { file, node, path } => {
                let size = node.attr.is_file().then_some(node.attr.size);
                if size.is_some() && !file.has_adopted() {
                    self.copy_data(&file, &node, &path)?;
                }
                self.writer.set_metadata(&file, &metadata(&node), size)
            }
            Change::Rename {
                file,
                dir,
                from,
                to,
                replaces,
            } => self
                .writer
                .rename(&file, (&dir, &from), (&dir, &to), replaces),
            Change::SetMetadata(dir, to) => self.writer.set_metadata(&dir, &to, None),
        }
    }

    fn copy_data(&mut self, file: &Handle, node: &Node, path: &[u8]) -> Outcome {
        let at_source = |failure: Failure| failure.at(escape(path));
        let mut reader = node.reader(self.session).map_err(at_source)?;
        while let Some((offset, data)) = reader.next(self.session).map_err(at_source)? {
            self.writer.write(file, offset, data)?;
            self.bytes += data.len() as u64;
            self.progress.update(self.bytes);
        }
        Ok(())
    }

    /// Finishes a directory: sets its attributes, last because its entries change its time, and
    /// notes whether it must get its quota back.  `is_touched` says that its entries have changed.
    fn leave(&mut self, dir: Handle, steps: &Steps, pair: &Pair, is_touched: bool) -> Outcome {
        let (old, Some(new)) = (pair.old.as_ref(), &pair.new) else {
            return Ok(());
        };
        self.wait_for_quota(new)?;
        let had_parked = old.map_or(Ok(false), |old| self.unpark(old.ino()))?;
        if is_touched || had_parked || old.is_none_or(|old| attributes_differ(old, new)) {
            if self.deferred.len() >= BATCH {
                self.flush()?;
            }
            let change = Change::SetMetadata(dir.clone(), metadata(new));
            self.submit(change, !self.deferred.is_empty())?;
        }
        let from = steps.source_path();
        let to = steps.path.clone();
        // Another inode may be the work of an interrupted restore.
        let is_recreated = old.is_none_or(|old| {
            old.ino() != new.ino() && to != b"/" && !self.live_quotas.contains_key(&to)
        });
        if is_recreated && self.quotas.contains_key(&from) {
            self.recreated.push((dir, from, to));
        }
        Ok(())
    }

    /// Gives `dir`, at the path `to`, the quota that the snapshot has at `from`, if any.
    fn set_quota(&mut self, dir: &Handle, from: &[u8], to: &[u8]) -> Outcome {
        let Some(&(bytes, inodes)) = self.quotas.get(from) else {
            return Ok(());
        };
        self.flush()?;
        let ino = self.writer.resolve(dir)?;
        let to = escape(to);
        match self.writer.call(FsOp::SetQuota { ino, bytes, inodes })? {
            Ok(_) => {}
            Err(FsError::CrossTree) => {
                log_warnx!("dfsctl: {to}: quota not restored: quotas cannot be nested")
            }
            Err(e) => return Err(Failure::error(e).at(format_args!("{to}: quota"))),
        }
        Ok(())
    }

    /// Returns the unused name under which `node` is prepared, and records it for `clean_up`.  The
    /// first pass has removed what an earlier run has left, but only below the destination, so any
    /// other leftover is removed here.
    fn temporary_name(&mut self, dir: &Handle, steps: &Steps, node: &Node) -> Outcome<Vec<u8>> {
        if self.temporary.len() >= BATCH {
            self.flush()?;
        }
        let temporary = self.job.temporary_name(steps.name(), node);
        if steps.path.len() <= self.job.to.0.len() {
            self.remove_if_present(dir, &temporary)?;
            self.flush()?;
        }
        self.temporary.push((dir.clone(), temporary.clone()));
        Ok(temporary)
    }

    /// Gives `name` to the existing inode that stands for `node`.  None if a new one is needed.
    fn link_existing(
        &mut self,
        dir: &Handle,
        name: &[u8],
        node: &Node,
        origin: Origin,
    ) -> Outcome<Option<Handle>> {
        let file = match (origin, self.copies.get(&node.ino())) {
            (_, Some(copy)) => copy.clone(),
            (Origin::New | Origin::Link(None), _) => return Ok(None),
            (Origin::Link(Some(ino)), _) => InodeNo(ino).into(),
            (Origin::Leftover(ino), _) => return self.adjust(ino.into(), node).map(Some),
            (Origin::Reused(it), _) if it.park_in.is_some() => self.adjust(it.ino.into(), node)?,
            (Origin::Reused(Reuse { ino, .. }), _) => {
                // It may have been written since the plan, through a name outside the destination.
                if owner::original_link_count(self.session, node.attr.ino)?.is_none() {
                    return Ok(None);
                }
                // This fails if its other names, outside the destination, are in another quota.
                let parent = self.writer.resolve(dir)?;
                let name = name.into();
                let linked = self.writer.call(FsOp::Link { ino, parent, name })?.ok();
                return linked.map(|_| self.adjust(ino.into(), node)).transpose();
            }
        };
        self.writer.link(&file, dir, name)?;
        Ok(Some(file))
    }

    /// Creates a copy of `node`, which is at `path` in the snapshot, under the name `name`.
    fn create(&mut self, dir: &Handle, name: &[u8], node: &Node, path: Vec<u8>) -> Outcome<Handle> {
        let kind = node.kind();
        let rdev = node.attr.rdev;
        let kind = match kind {
            S_IFREG => Kind::File,
            S_IFLNK => Kind::Symlink(node.target.clone()),
            _ => Kind::Special { kind, rdev },
        };
        let adopts = self.claim_adoption(node)?;
        let file = self.writer.create(dir, name, kind)?;
        if adopts {
            self.writer
                .adopt(&file, self.job.snapshot.index, InodeNo(node.ino()))?;
            self.adopting.insert(node.ino());
        }
        let fill = Change::Fill {
            file: file.clone(),
            node: node.clone().into(),
            path,
        };
        self.submit(fill, adopts)?;
        if node.attr.nlink > 1 {
            self.copies.insert(node.ino(), file.clone());
        }
        Ok(file)
    }

    /// Whether a new file can take over (adopt) the data of `node` instead of copying it: the plan
    /// says so, and only snapshots have that data.  It may wait for a removed file to release the
    /// data.
    fn claim_adoption(&mut self, node: &Node) -> Outcome<bool> {
        if !self.order.adoptions.remove(&node.attr.ino) {
            return Ok(false);
        }
        let mut found = owner::find(self.session, node, &mut self.patience.min(PATIENCE))?;
        if found == Some(DataOwner::Orphan) && !self.patience.is_zero() {
            advise(format!(
                "{}: waiting for the removed file that has its data: close that file in \
                 all programs, or it is copied; if the copy fails, close it and repeat the restore",
                self.writer.label()
            ));
            found = owner::find(self.session, node, &mut self.patience)?;
        }
        Ok(found == Some(DataOwner::Snapshots))
    }

    /// Waits until all changes are committed, including those deferred until an adoption's result.
    fn flush(&mut self) -> Outcome {
        self.writer.flush()?;
        let current = self.writer.label();
        for (label, change) in std::mem::take(&mut self.deferred) {
            self.writer.set_label(label);
            self.submit(change, false)?;
        }
        self.writer.set_label(current);
        self.writer.flush()?;
        self.adopting.clear();
        self.temporary.clear();
        Ok(())
    }

    fn remove_if_present(&mut self, dir: &Handle, name: &[u8]) -> Outcome {
        match self.writer.lookup(dir, name)? {
            Some(attr) => self.writer.remove(dir, name, attr.ino, attr.is_dir()),
            None => Ok(()),
        }
    }

    /// Whether `dir` contains a file that has no other name, and would be lost with the directory.
    fn has_last_name(&mut self, dir: InodeNo) -> Outcome<bool> {
        let mut entries = Entries::of(dir);
        while let Some(entry) = entries.next(&mut self.writer)? {
            let attr = self.writer.lookup(&dir.into(), &entry.name)?;
            if attr.is_some_and(|attr| attr.nlink == 1) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes the temporary files after a failure.  Files that are still parked stay for the next
    /// run, since programs may have them open.
    fn clean_up(&mut self) -> Outcome {
        self.writer.abandon();
        for (dir, name) in std::mem::take(&mut self.temporary) {
            // The directory may never have been created.
            let _ = self.remove_if_present(&dir, &name);
        }
        self.writer.flush()?;
        for (top, dir) in self.parking.clone() {
            if !self.has_last_name(dir)? {
                self.unpark(top)?;
            }
        }
        self.writer.publish()
    }
}
