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

use super::decide::{Decider, Verdict};
use super::owner::{self, PATIENCE, POLL_INTERVAL, RELEASE_TIMEOUT};
use super::plan::Move;
use super::space::Order;
use super::{join, prefix, quotas_of, Job, Place, Quotas};
use crate::backup::diff::{Pair, Step, Walk};
use crate::backup::tree::{Node, Tree};
use crate::backup::writer::{Entries, Handle, Kind, Metadata, Writer};
use crate::confirm::advise;
use crate::files::escape;
use crate::files::report::{Failure, Outcome, Progress};
use crate::files::session::Session;
use common::fs::{FsError, InodeNo, S_IFLNK, S_IFREG};
use common::log_warnx;
use common::msg::{FsOp, FsRep};
use common::snapshot::{split_ino, DataOwner};
use common::transaction::TreePath;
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
    decider: Decider,
    order: Order,
    /// The quotas in the snapshot, and those that were set before the restore.
    quotas: Quotas,
    live_quotas: Quotas,
    /// The directories that are to get their quotas, each with its path in the snapshot and live.
    recreated: Vec<(Handle, Vec<u8>, Vec<u8>)>,
    /// The temporary names that may still exist, each with its directory.
    temporary: Vec<(Handle, Vec<u8>)>,
    /// The copies of files with several names that `decider` does not know yet, by source inode.
    copies: HashMap<u64, Handle>,
    /// The name of the directories for parked files, and each of them by the directory that has it.
    parking_name: Vec<u8>,
    parking: HashMap<u64, InodeNo>,
    /// The source inodes of the parked files that do not have their attributes yet.
    parked: HashSet<u64>,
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

/// A live directory that the walk is in.
struct Level {
    dir: Handle,
    /// Whether its entries have changed, and with them its time.
    is_touched: bool,
}

pub fn execute(
    session: &mut Session,
    for_writing: Session,
    job: &Job,
    before: &Tree,
    place: Place,
    (mut decider, order): (Decider, Order),
) -> Outcome {
    decider.restart();
    let mut restore = Restore {
        quotas: quotas_of(session, &job.snapshot)?,
        live_quotas: quotas_of(session, before)?,
        session,
        writer: Writer::new(for_writing),
        job,
        decider,
        order,
        recreated: Vec::new(),
        temporary: Vec::new(),
        copies: HashMap::new(),
        parking_name: format!(".dfsd-restore-{:016x}", before.index).into(),
        parking: HashMap::new(),
        parked: HashSet::new(),
        adopting: HashSet::new(),
        deferred: Vec::new(),
        patience: RELEASE_TIMEOUT - PATIENCE,
        progress: Progress::new(escape(&job.to.0), None),
        bytes: 0,
    };
    restore.run(&place).inspect_err(|_| {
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
    fn run(&mut self, place: &Place) -> Outcome {
        let mut parent = live(&place.parent);
        for count in self.job.missing_parents(place) {
            parent = self.create_parent(&parent, &prefix(&self.job.to, count))?;
        }
        self.writer.set_label(escape(&self.job.to.0));
        for moved in std::mem::take(&mut self.order.moves) {
            self.park(moved)?;
        }
        self.flush()?;
        if place.found.is_some() {
            self.remove_extra(&parent, place)?;
        }
        self.write_missing(parent, place)?;
        self.flush()?;
        // Last, since a quota may be below the usage, and hard links cannot cross its boundary.
        for (dir, from, to) in std::mem::take(&mut self.recreated) {
            self.set_quota(&dir, &from, &to)?;
        }
        self.writer.publish()
    }

    /// The name of the current step in its directory.  Later errors begin with its path.
    fn name(&mut self, walk: &Walk) -> Vec<u8> {
        self.writer
            .set_label(escape(&join(&self.job.to, walk.path())));
        match walk.path() {
            [] => self.job.to.names().last().unwrap_or_default().into(),
            _ => walk.name().into(),
        }
    }

    /// Creates a directory above the restored path, like the one in the snapshot if there is one.
    fn create_parent(&mut self, dir: &Handle, path: &TreePath) -> Outcome<Handle> {
        let name = path.names().last().unwrap_or_default();
        self.writer.set_label(escape(&path.0));
        let model = self.job.parent_model(self.session, path);
        // A repeated restore leaves existing parents alone, so this one must appear complete.
        let temporary = self.temporary_name(dir, name, &model, true)?;
        let new = self.writer.create(dir, &temporary, Kind::Dir)?;
        self.writer.set_metadata(&new, &metadata(&model), None)?;
        self.set_quota(&new, &path.0, &path.0)?;
        self.writer
            .rename(&new, (dir, &temporary), (dir, name), false)?;
        self.flush()?;
        Ok(new)
    }

    /// Parks a file, unless it has changed since the plan.
    fn park(&mut self, moved: Move) -> Outcome {
        let Move {
            source,
            ino,
            nlink,
            top,
        } = moved;
        if owner::ask(self.session, source)? != Some(DataOwner::File { ino, nlink }) {
            return Ok(());
        }
        let Some(dir) = self.parking_dir(top)? else {
            // Its data is free once the first pass has removed it.
            self.order.adoptions.insert(source);
            return Ok(());
        };
        let source = split_ino(source).1 .0;
        self.decider.take(ino.0);
        self.decider.link(source, ino.0);
        self.parked.insert(source);
        self.writer
            .link(&ino.into(), &dir.into(), ino.to_string().as_bytes())
    }

    /// The directory for parked files in `top`.  None if there is no space or quota for it.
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

    fn remove_extra(&mut self, parent: &Handle, place: &Place) -> Outcome {
        let mut walk = Walk::new(place.found.clone(), self.job.source.clone(), false);
        let mut dirs = vec![parent.clone()];
        while let Some(step) = walk.next(self.session)? {
            match step {
                Step::Entry(Pair { old, new }) => match (old, new, dirs.last()) {
                    (Some(old), Some(_), _) if old.attr.is_dir() => dirs.push(live(&old)),
                    (Some(old), new, Some(dir)) if new.is_none() || self.is_early(&old) => {
                        let (name, is_dir) = (self.name(&walk), old.attr.is_dir());
                        self.writer.remove(dir, &name, InodeNo(old.ino()), is_dir)?;
                        walk.skip();
                    }
                    _ => walk.skip(),
                },
                Step::Leave(_) => drop(dirs.pop()),
                Step::Unreadable(failure) => return Err(failure),
            }
        }
        self.flush()
    }

    fn is_early(&self, old: &Node) -> bool {
        self.order.early.contains(&old.ino())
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

    fn write_missing(&mut self, dir: Handle, place: &Place) -> Outcome {
        let (old, new) = (place.found.clone(), self.job.source.clone());
        let mut walk = Walk::new(old, new, place.found.is_none());
        let is_touched = false;
        let mut levels = vec![Level { dir, is_touched }];
        while let Some(step) = walk.next(self.session)? {
            match step {
                Step::Entry(pair) => {
                    let Some(level) = levels.last_mut() else {
                        break;
                    };
                    let entered = self.entry(level, &mut walk, &pair)?;
                    levels.extend(entered.map(|dir| Level { dir, is_touched }));
                }
                Step::Leave(pair) => {
                    if let (Some(level), Some(new)) = (levels.pop(), &pair.new) {
                        self.leave(&level, &walk, pair.old.as_ref(), new)?;
                    }
                }
                Step::Unreadable(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Restores one name in `level`.  Returns the live directory if the walk is to enter one.
    fn entry(
        &mut self,
        level: &mut Level,
        walk: &mut Walk,
        pair: &Pair,
    ) -> Outcome<Option<Handle>> {
        let name = self.name(walk);
        if let Some(new) = &pair.new {
            self.wait_for_quota(new)?;
        }
        let (new, verdict) = match (&pair.old, &pair.new) {
            (_, None) => {
                level.is_touched = true;
                walk.skip();
                return Ok(None);
            }
            (Some(old), Some(_)) if old.attr.is_dir() => return Ok(Some(live(old))),
            (None, Some(new)) if new.attr.is_dir() => {
                level.is_touched = true;
                return self.writer.create(&level.dir, &name, Kind::Dir).map(Some);
            }
            (Some(old), Some(new))
                if !self.copies.contains_key(&new.ino()) && !self.is_early(old) =>
            {
                (new, self.decider.decide(self.session, old, new)?)
            }
            (_, Some(new)) => (new, Verdict::Replace),
        };
        match (verdict, &pair.old) {
            // `decider` takes a parked file for restored, but it may have had this name all along.
            (Verdict::Keep, Some(old)) if self.parked.remove(&new.ino()) => {
                self.writer.set_metadata(&live(old), &metadata(new), None)?
            }
            (Verdict::Keep, _) => {}
            (Verdict::Adjust, Some(old)) => {
                self.writer.set_metadata(&live(old), &metadata(new), None)?
            }
            (_, old) => {
                level.is_touched = true;
                let (dir, to, replaces) = (level.dir.clone(), name, old.is_some());
                let (file, from) = self.temporary_file(&dir, &to, new, walk)?;
                let rename = Change::Rename {
                    file,
                    dir,
                    from,
                    to,
                    replaces,
                };
                self.submit(rename, self.adopting.contains(&new.ino()))?;
            }
        }
        Ok(None)
    }

    /// Returns the file that is to get `name`, and its temporary name.
    fn temporary_file(
        &mut self,
        dir: &Handle,
        name: &[u8],
        node: &Node,
        walk: &Walk,
    ) -> Outcome<(Handle, Vec<u8>)> {
        let is_outside = walk.path().is_empty();
        if is_outside {
            if let Some(file) = owner::leftover(self.session, self.job, node)?.map(Handle::from) {
                self.writer.set_metadata(&file, &metadata(node), None)?;
                return Ok((file, self.job.temporary_name(name, node)));
            }
        }
        let temporary = self.temporary_name(dir, name, node, is_outside)?;
        Ok((self.prepare(dir, &temporary, node, walk)?, temporary))
    }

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

    /// A directory gets its attributes last, since its entries change its time.
    fn leave(&mut self, level: &Level, walk: &Walk, old: Option<&Node>, new: &Node) -> Outcome {
        self.name(walk);
        let is_equal = match old {
            Some(old) => {
                !self.unpark(old.ino())?
                    && self.decider.decide(self.session, old, new)? == Verdict::Keep
            }
            None => false,
        };
        if !is_equal || level.is_touched {
            if self.deferred.len() >= BATCH {
                self.flush()?;
            }
            let change = Change::SetMetadata(level.dir.clone(), metadata(new));
            self.submit(change, !self.deferred.is_empty())?;
        }
        let [from, to] = [&self.job.from, &self.job.to].map(|top| join(top, walk.path()));
        // Another inode may be the work of an interrupted restore.
        let is_recreated = old.is_none_or(|old| {
            old.ino() != new.ino() && to != b"/" && !self.live_quotas.contains_key(&to)
        });
        if is_recreated && self.quotas.contains_key(&from) {
            self.recreated.push((level.dir.clone(), from, to));
        }
        Ok(())
    }

    /// Gives `dir`, at the path `to`, the quota that the snapshot has at `from`, if any.
    fn set_quota(&mut self, dir: &Handle, from: &[u8], to: &[u8]) -> Outcome {
        let Some(&(bytes, inodes)) = self.quotas.get(from) else {
            return Ok(());
        };
        self.flush()?;
        let (ino, to) = (self.writer.resolve(dir)?, escape(to));
        match self.writer.call(FsOp::SetQuota { ino, bytes, inodes })? {
            Ok(_) => {}
            Err(FsError::CrossTree) => {
                log_warnx!("dfsctl: {to}: quota not restored: quotas cannot be nested")
            }
            Err(e) => return Err(Failure::error(e).at(format_args!("{to}: quota"))),
        }
        Ok(())
    }

    /// Returns the unused name under which `node` is prepared.  The first pass has removed what an
    /// earlier run has left, except `is_outside` the restored directory.
    fn temporary_name(
        &mut self,
        dir: &Handle,
        name: &[u8],
        node: &Node,
        is_outside: bool,
    ) -> Outcome<Vec<u8>> {
        if self.temporary.len() >= BATCH {
            self.flush()?;
        }
        let temporary = self.job.temporary_name(name, node);
        if is_outside {
            self.remove_if_present(dir, &temporary)?;
            self.flush()?;
        }
        self.temporary.push((dir.clone(), temporary.clone()));
        Ok(temporary)
    }

    /// Creates a copy of `node` under the name `name`, or a link to the file that stands for it.
    fn prepare(&mut self, dir: &Handle, name: &[u8], node: &Node, walk: &Walk) -> Outcome<Handle> {
        let known = self
            .decider
            .linked(node.ino())
            .map(|ino| InodeNo(ino).into());
        if let Some(file) = known.or_else(|| self.copies.get(&node.ino()).cloned()) {
            if self.parked.remove(&node.ino()) {
                self.writer.set_metadata(&file, &metadata(node), None)?;
            }
            self.writer.link(&file, dir, name)?;
            return Ok(file);
        }
        if self.relink(dir, name, node)? {
            let file = live(node);
            self.writer.set_metadata(&file, &metadata(node), None)?;
            return Ok(file);
        }
        let (kind, rdev) = (node.kind(), node.attr.rdev);
        let kind = match kind {
            S_IFREG => Kind::File,
            S_IFLNK => Kind::Symlink(node.target.clone()),
            _ => Kind::Special { kind, rdev },
        };
        let adopts = self.may_adopt(node)?;
        let file = self.writer.create(dir, name, kind)?;
        if adopts {
            self.writer
                .adopt(&file, self.job.snapshot.index, InodeNo(node.ino()))?;
            self.adopting.insert(node.ino());
        }
        let fill = Change::Fill {
            file: file.clone(),
            node: node.clone().into(),
            path: join(&self.job.from, walk.path()),
        };
        self.submit(fill, adopts)?;
        if node.attr.nlink > 1 {
            self.copies.insert(node.ino(), file.clone());
        }
        Ok(file)
    }

    fn may_adopt(&mut self, node: &Node) -> Outcome<bool> {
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

    /// Links the original inode of `node` again, if that has lost a name but still has its data.
    /// Returns whether it has done so.
    fn relink(&mut self, dir: &Handle, name: &[u8], node: &Node) -> Outcome<bool> {
        let ino = InodeNo(node.ino());
        if !self.job.may_relink(node) || self.decider.is_taken(ino.0) {
            return Ok(false);
        }
        let Ok(FsRep::Attr(attr)) = self.session.call(FsOp::Getattr { ino })? else {
            return Ok(false);
        };
        let has_lost_name = (1..node.attr.nlink).contains(&attr.nlink);
        if !has_lost_name || attr.data_version != node.attr.data_version {
            return Ok(false);
        }
        // This fails across quotas, or if a queued rename has just taken the last name.
        let (parent, name) = (self.writer.resolve(dir)?, name.into());
        let is_linked = self.writer.call(FsOp::Link { ino, parent, name })?.is_ok();
        if is_linked {
            self.decider.take(ino.0);
            self.decider.link(ino.0, ino.0);
        }
        Ok(is_linked)
    }

    /// Waits until all changes are committed.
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
        for (source, file) in self.copies.drain() {
            self.decider.link(source, self.writer.resolve(&file)?.0);
        }
        Ok(())
    }

    fn remove_if_present(&mut self, dir: &Handle, name: &[u8]) -> Outcome {
        match self.writer.lookup(dir, name)? {
            Some(attr) => self.writer.remove(dir, name, attr.ino, attr.is_dir()),
            None => Ok(()),
        }
    }

    /// Whether a file has no other name than that in `dir`.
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
