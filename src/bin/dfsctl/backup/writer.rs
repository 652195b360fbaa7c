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

//! Changes the live tree, by inode number, so that no symbolic link is ever followed.
//!
//! Every mutation costs a Raft commit, so the methods only queue *steps*, many of which share one.
//! A step is sent once its inodes exist; some also wait until the earlier steps of their inode have
//! succeeded.  A failure is returned by a later call, and nothing more is sent until `abandon`.
//! raftd reads requests even while its replies are not read, so a full socket is no deadlock.

pub mod postorder;

use crate::files::report::{Failure, Outcome};
use crate::files::session::{Answer, Session, unexpected_reply};
use common::fs::{
    Attr, BLOCK, Cookie, Dirent, FsError, IO_MAX, InodeNo, KillPriv, ReqId, S_IFMT, S_IFREG,
    SetAttr, SetTime, Time,
};
use common::msg::{FsOp, FsRep};
use common::xattr::{ACL_ACCESS, ACL_DEFAULT, XattrMode};
use postorder::{Postorder, Visit};
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::rc::Rc;

/// Limits on the unfinished steps.  A link of 10 Mbit/s must commit them within raftd's timeout.
pub const STEPS_MAX: usize = 3072;
const BYTES_MAX: usize = 12 << 20;
/// The bytes of entries that a removal holds for each level of directories.
const LISTING_BYTES: u32 = 4096;

/// An inode that may not exist yet.  Steps are ordered per handle: clone it, do not make another.
#[derive(Clone, Default)]
pub struct Handle(Rc<RefCell<Inode>>);

#[derive(Default)]
struct Inode {
    ino: Option<InodeNo>,
    /// The numbers of the unfinished steps that change this inode or its entries.
    steps: BTreeSet<u64>,
    is_new: bool,
    has_inherited_acl: bool,
    has_metadata: bool,
    /// The number of its `adopt` step, unless that has found the data taken.
    adoption: Option<u64>,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Kind {
    File,
    Dir,
    Symlink(Vec<u8>),
    /// `kind` has the S_IFMT bits.
    Special {
        kind: u32,
        rdev: u32,
    },
}

#[derive(Clone, Default)]
pub struct Metadata {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub atime: Time,
    pub mtime: Time,
    /// Names and values, ACLs included.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Requests, each with its bulk bytes.
type Requests = Vec<(FsOp, Vec<u8>)>;

/// The part of a step that is needed until its last reply.
struct Step {
    number: u64,
    label: Rc<str>,
    bytes: usize,
    /// The inode that the step creates or changes, and then the directories that it changes.
    handles: Vec<Handle>,
}

/// When a step may be sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    /// Its directory exists; the step creates its inode.
    DirExists,
    AllExist,
    /// All its inodes exist, and the earlier steps of the first one have succeeded.
    InTurn,
}

/// Builds the requests of a step from the numbers of its inodes, once they are known.
type Build = Box<dyn FnOnce(&Step) -> Requests>;

pub struct Writer {
    session: Session,
    label: Rc<str>,
    last_number: u64,
    unsent: Vec<(Step, When, Build)>,
    sent: HashMap<ReqId, Rc<Step>>,
    /// The number and the bytes of the steps in `unsent` and `sent`.
    steps: usize,
    bytes: usize,
    has_failed: bool,
}

impl From<InodeNo> for Handle {
    fn from(ino: InodeNo) -> Handle {
        let handle = Handle::default();
        handle.0.borrow_mut().ino = Some(ino);
        handle
    }
}

impl Handle {
    /// After `flush`: whether `adopt` has given the file its data.
    pub fn has_adopted(&self) -> bool {
        self.0.borrow().adoption.is_some()
    }

    fn ino(&self) -> Option<InodeNo> {
        self.0.borrow().ino
    }

    /// The number of the oldest unfinished step that involves this inode.
    fn first_step(&self) -> Option<u64> {
        self.0.borrow().steps.first().copied()
    }
}

impl Step {
    /// Whether this step may be sent: the inodes that it needs exist and, for `InTurn`, no earlier
    /// step of its first inode is unfinished.
    fn is_ready(&self, when: When) -> bool {
        let mut needed = self
            .handles
            .iter()
            .skip(usize::from(when == When::DirExists));
        let first = || self.handles.first().and_then(Handle::first_step);
        needed.all(|handle| handle.ino().is_some())
            && (when != When::InTurn || first() == Some(self.number))
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        for handle in &self.handles {
            handle.0.borrow_mut().steps.remove(&self.number);
        }
    }
}

/// A list of one request without bulk data.
fn only(op: FsOp) -> Requests {
    vec![(op, Vec::new())]
}

fn setattr(ino: InodeNo, set: SetAttr) -> FsOp {
    FsOp::Setattr {
        ino,
        set,
        early: false,
        owner: None,
    }
}

fn times(atime: Time, mtime: Time) -> SetAttr {
    SetAttr {
        atime: Some(SetTime::At(atime)),
        mtime: Some(SetTime::At(mtime)),
        ..SetAttr::default()
    }
}

pub fn is_zero(bytes: &[u8]) -> bool {
    // Without a branch for each byte, the compiler uses vector instructions.
    let is_zero = |chunk: &[u8]| chunk.iter().fold(0, |all, byte| all | byte) == 0;
    bytes.chunks(256).all(is_zero)
}

/// Splits the bytes at `offset` of a file at its blocks of zeros.  Returns the parts between those,
/// each with its offset and at most `IO_MAX` long.
pub fn data_runs(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut start = 0;
    let mut end = 0;
    std::iter::from_fn(move || {
        while end < data.len() {
            let room = BLOCK - (offset + end as u64) % BLOCK;
            let block = data.get(end..data.len().min(end + room as usize))?;
            let is_hole = is_zero(block);
            if start < end && (is_hole || end - start + block.len() > IO_MAX) {
                break;
            }
            end += block.len();
            if is_hole {
                start = end;
            }
        }
        let start = std::mem::replace(&mut start, end);
        let run = data.get(start..end).filter(|run| !run.is_empty())?;
        Some((offset + start as u64, run))
    })
}

impl Writer {
    pub fn new(session: Session) -> Writer {
        Writer {
            session,
            label: "".into(),
            last_number: 0,
            unsent: Vec::new(),
            sent: HashMap::new(),
            steps: 0,
            bytes: 0,
            has_failed: false,
        }
    }

    /// Sets the printable path with which the failures of the following steps begin.
    pub fn set_label(&mut self, label: impl Display) {
        self.label = label.to_string().into();
    }

    pub fn label(&self) -> Rc<str> {
        self.label.clone()
    }

    /// A failure that begins with the current label.
    pub fn failure(&self, text: impl Display) -> Failure {
        Failure::error(text).at(&self.label)
    }

    /// Creates an inode under an unused name.  Only root has access until `set_metadata`.
    pub fn create(&mut self, dir: &Handle, name: &[u8], kind: Kind) -> Outcome<Handle> {
        let handle = Handle::default();
        let name = name.to_vec();
        handle.0.borrow_mut().is_new = true;
        let bytes = match &kind {
            Kind::Symlink(target) => target.len(),
            _ => 0,
        };
        self.queue(
            [&handle, dir],
            When::DirExists,
            bytes,
            move |[_, parent]| {
                let mknod = |name, kind: u32, rdev| FsOp::Mknod {
                    parent,
                    name,
                    mode: kind | 0o600,
                    umask: 0,
                    rdev,
                };
                only(match kind {
                    // Create would also open the file.
                    Kind::File => mknod(name, S_IFREG, 0),
                    Kind::Special { kind, rdev } => mknod(name, kind, rdev),
                    Kind::Dir => FsOp::Mkdir {
                        parent,
                        name,
                        mode: 0o700,
                        umask: 0,
                    },
                    Kind::Symlink(target) => FsOp::Symlink {
                        parent,
                        name,
                        target,
                    },
                })
            },
        )?;
        Ok(handle)
    }

    /// Writes to a part of a file that is still a hole.  Blocks of zeros are left as holes.
    pub fn write(&mut self, file: &Handle, offset: u64, data: &[u8]) -> Outcome {
        for (offset, run) in data_runs(offset, data) {
            let run = run.to_vec();
            self.queue([file], When::AllExist, run.len(), move |[ino]| {
                let write = FsOp::Write {
                    ino,
                    offset,
                    len: run.len() as u32,
                    append: false,
                    kill_priv: KillPriv::No,
                    sync: true,
                    mask: None,
                };
                vec![(write, run)]
            })?;
        }
        Ok(())
    }

    /// Gives a new file the data of `source` in a snapshot, if only snapshots have it.
    pub fn adopt(&mut self, file: &Handle, snapshot: u64, source: InodeNo) -> Outcome {
        file.0.borrow_mut().adoption = Some(self.last_number + 1);
        self.queue([file], When::AllExist, 0, move |[ino]| {
            only(FsOp::Adopt {
                ino,
                snapshot,
                source,
            })
        })
    }

    /// Gives the inode exactly this metadata, after its earlier steps.  A new file needs its
    /// `size`, since it may end with a hole.
    pub fn set_metadata(&mut self, handle: &Handle, to: &Metadata, size: Option<u64>) -> Outcome {
        let mut unwanted = self.xattr_names(handle)?;
        let set = SetAttr {
            mode: Some(to.mode & !S_IFMT),
            uid: Some(to.uid),
            gid: Some(to.gid),
            size,
            ..times(to.atime, to.mtime)
        };
        let inode = handle.0.clone();
        let xattrs = to.xattrs.clone();
        inode.borrow_mut().has_metadata = true;
        let bytes = xattrs.iter().map(|(n, v)| n.len() + v.len() + 256).sum();
        self.queue([handle], When::InTurn, bytes, move |[ino]| {
            if std::mem::take(&mut inode.borrow_mut().has_inherited_acl) {
                unwanted.extend([ACL_ACCESS.to_vec(), ACL_DEFAULT.to_vec()]);
            }
            let owner = None;
            let mut requests = Vec::new();
            for name in unwanted {
                if !xattrs.iter().any(|(wanted, _)| *wanted == name) {
                    requests.extend(only(FsOp::Removexattr { ino, name, owner }));
                }
            }
            // Before the ACL, whose mask a change of the mode would replace.
            requests.extend(only(setattr(ino, set)));
            for (name, value) in xattrs {
                let op = FsOp::Setxattr {
                    ino,
                    name,
                    len: value.len() as u32,
                    how: XattrMode::Any,
                    owner,
                };
                requests.push((op, value));
            }
            requests
        })
    }

    /// The names of the inode's extended attributes, except those that a new inode inherits.
    fn xattr_names(&mut self, handle: &Handle) -> Outcome<Vec<Vec<u8>>> {
        if handle.0.borrow().has_metadata {
            self.flush()?;
        } else if handle.0.borrow().is_new {
            return Ok(Vec::new());
        }
        let ino = self.resolve(handle)?;
        let answer = self.ask(FsOp::Listxattr { ino })?;
        if let Some(Err(e)) = answer.result {
            return Err(self.failure(e));
        }
        let names = answer.data().split(|&byte| byte == 0);
        Ok(names.filter(|n| !n.is_empty()).map(Vec::from).collect())
    }

    /// Sets the times after the earlier steps of the inode, and of its entries.
    pub fn set_times(&mut self, handle: &Handle, atime: Time, mtime: Time) -> Outcome {
        let build = move |[ino]: [InodeNo; 1]| only(setattr(ino, times(atime, mtime)));
        self.queue([handle], When::InTurn, 0, build)
    }

    /// Creates a hard link under an unused name.
    pub fn link(&mut self, file: &Handle, dir: &Handle, name: &[u8]) -> Outcome {
        let name = name.to_vec();
        self.queue([file, dir], When::AllExist, 0, |[ino, parent]| {
            only(FsOp::Link { ino, parent, name })
        })
    }

    /// Renames the inode `moved` once its earlier steps have succeeded.
    pub fn rename(
        &mut self,
        moved: &Handle,
        (dir, name): (&Handle, &[u8]),
        (new_dir, new_name): (&Handle, &[u8]),
        replaces: bool,
    ) -> Outcome {
        let name = name.to_vec();
        let new_name = new_name.to_vec();
        let build = move |[_, parent, new_parent]: [InodeNo; 3]| {
            only(FsOp::Rename {
                parent,
                name,
                new_parent,
                new_name,
                no_replace: !replaces,
                exchange: false,
                whiteout: false,
            })
        };
        self.queue([moved, dir, new_dir], When::InTurn, 0, build)
    }

    /// Removes the entry `name` of the inode `ino`, with everything below it.  None of that may
    /// have unfinished steps, and the name is unused only after `flush`.
    pub fn remove(&mut self, dir: &Handle, name: &[u8], ino: InodeNo, is_dir: bool) -> Outcome {
        if !is_dir {
            return self.unlink(&ino.into(), dir, name.to_vec());
        }
        let mut walk = Postorder::new(dir, name, ino);
        while let Some(visit) = walk.next(self)? {
            self.remove_visited(visit)?;
        }
        Ok(())
    }

    /// Removes one entry of a walk, whose earlier entries have been passed here too.
    pub fn remove_visited(&mut self, visit: Visit) -> Outcome {
        if visit.is_dir {
            self.rmdir(&visit.inode, &visit.dir, visit.name)
        } else {
            self.unlink(&visit.inode, &visit.dir, visit.name)
        }
    }

    /// Removes one name of a file that is not a directory, after the earlier steps of its inode.
    fn unlink(&mut self, inode: &Handle, dir: &Handle, name: Vec<u8>) -> Outcome {
        self.queue([inode, dir], When::InTurn, 0, move |[_, parent]| {
            only(FsOp::Unlink { parent, name })
        })
    }

    /// Removes a directory after the earlier steps of its inode.  It must be empty by then.
    pub fn rmdir(&mut self, inode: &Handle, dir: &Handle, name: Vec<u8>) -> Outcome {
        self.queue([inode, dir], When::InTurn, 0, move |[_, parent]| {
            only(FsOp::Rmdir { parent, name })
        })
    }

    /// Waits until every step is committed.
    pub fn flush(&mut self) -> Outcome {
        self.run_until(|writer| writer.steps == 0)
    }

    /// Like `flush`, and returns the session.  The caller must wait for each request that it sends.
    pub fn idle_session(&mut self) -> Outcome<&mut Session> {
        self.flush()?;
        Ok(&mut self.session)
    }

    /// Like `flush`, and also waits until the mounts of this node show the changes.
    pub fn publish(&mut self) -> Outcome {
        self.flush()?;
        // The changes are committed whatever this returns.
        self.call(FsOp::Fsync { ino: InodeNo::ROOT }).map(drop)
    }

    /// After a failure: drops the unsent steps and waits for the sent ones, so that the caller can
    /// clean up.  If raftd does not answer, every later call fails.
    pub fn abandon(&mut self) {
        self.unsent.clear();
        self.has_failed = true;
        while !self.sent.is_empty() {
            match self.session.receive() {
                Ok(answer) => drop(self.record(answer)),
                Err(_) => return,
            }
        }
        self.steps = 0;
        self.bytes = 0;
        self.has_failed = false;
    }

    /// Waits until the inode exists.
    pub fn resolve(&mut self, handle: &Handle) -> Outcome<InodeNo> {
        if handle.ino().is_none() {
            self.run_until(|_| handle.ino().is_some())?;
        }
        handle.ino().ok_or_else(unexpected_reply)
    }

    /// Looks up a name, without waiting for unfinished steps.
    pub fn lookup(&mut self, dir: &Handle, name: &[u8]) -> Outcome<Option<Attr>> {
        let parent = self.resolve(dir)?;
        let name = name.to_vec();
        match self.call(FsOp::Lookup { parent, name })? {
            Ok(FsRep::Attr(attr) | FsRep::Entry { attr, .. }) => Ok(Some(attr)),
            Ok(_) => Err(unexpected_reply()),
            Err(FsError::NotFound) => Ok(None),
            Err(e) => Err(self.failure(e)),
        }
    }

    /// Sends a request at once, ahead of unsent steps, and waits for its result.
    pub fn call(&mut self, op: FsOp) -> Outcome<Result<FsRep, FsError>> {
        self.ask(op)?.result.ok_or_else(unexpected_reply)
    }

    /// Sends a request at once and waits for its answer, recording the answers to queued steps that
    /// arrive meanwhile.
    fn ask(&mut self, op: FsOp) -> Outcome<Answer> {
        self.check_usable()?;
        let id = self.session.send(op, Vec::new())?;
        loop {
            let answer = self.session.receive()?;
            if answer.id == id && answer.result.is_some() {
                return Ok(answer);
            }
            self.record(answer)?;
        }
    }

    fn check_usable(&self) -> Outcome {
        if self.has_failed {
            Err(self.failure("an earlier change has failed"))
        } else {
            Ok(())
        }
    }

    /// Queues a change (a step) to the inodes `handles`.  Once `when` holds, `build` gets their
    /// numbers and returns the requests.  The step takes `bytes` of memory; at the limit of steps
    /// or memory, this waits until a quarter is free.
    fn queue<const N: usize>(
        &mut self,
        handles: [&Handle; N],
        when: When,
        bytes: usize,
        build: impl FnOnce([InodeNo; N]) -> Requests + 'static,
    ) -> Outcome {
        self.last_number += 1;
        let step = Step {
            number: self.last_number,
            label: self.label.clone(),
            bytes: bytes + self.label.len(),
            handles: handles.map(Handle::clone).into(),
        };
        for handle in handles {
            handle.0.borrow_mut().steps.insert(step.number);
        }
        self.steps += 1;
        self.bytes += step.bytes;
        let build = move |step: &Step| {
            let ino = |at| step.handles.get(at).and_then(Handle::ino);
            build(std::array::from_fn(|at| ino(at).unwrap_or_default()))
        };
        self.unsent.push((step, when, Box::new(build)));
        if self.steps < STEPS_MAX && self.bytes < BYTES_MAX {
            return Ok(());
        }
        self.run_until(|writer| {
            writer.steps < STEPS_MAX / 4 * 3 && writer.bytes < BYTES_MAX / 4 * 3
        })
    }

    /// Sends the queued steps that are ready and processes their answers, until `is_done` holds.
    fn run_until(&mut self, is_done: impl Fn(&Writer) -> bool) -> Outcome {
        self.check_usable()?;
        while !is_done(self) {
            self.send_ready()?;
            // Only a step that `abandon` has dropped can be missing.
            if self.sent.is_empty() {
                return Err(self.failure(FsError::NotFound));
            }
            // Searching the unsent steps after every reply would take quadratic time.
            let left = self.sent.len() / 2;
            while self.sent.len() > left && !is_done(self) {
                let answer = self.session.receive()?;
                self.record(answer)?;
            }
        }
        self.send_ready()
    }

    /// Passes to the session the requests of each queued step that no longer waits for another one.
    fn send_ready(&mut self) -> Outcome {
        let ready = self
            .unsent
            .extract_if(.., |(step, when, _)| step.is_ready(*when));
        for (step, _, build) in ready {
            let step = Rc::new(step);
            for (op, bulk) in build(&step) {
                self.sent
                    .insert(self.session.queue(op, bulk)?, step.clone());
            }
        }
        Ok(())
    }

    /// Records the answer to a request of a step: stores the number of a new inode, or marks the
    /// writer as failed.  An adoption whose data is taken (`Busy`) is no failure: the caller copies
    /// instead.
    fn record(&mut self, answer: Answer) -> Outcome {
        let finished = answer
            .result
            .and_then(|r| Some((r, self.sent.remove(&answer.id)?)));
        let Some((result, step)) = finished else {
            return Ok(());
        };
        // Each unanswered request holds the step, so this was its last one.
        if Rc::strong_count(&step) == 1 {
            self.steps -= 1;
            self.bytes -= step.bytes;
        }
        match (result, step.handles.first()) {
            (Ok(FsRep::Entry { attr, .. }), Some(created)) if created.ino().is_none() => {
                let mut inode = created.0.borrow_mut();
                inode.ino = Some(attr.ino);
                inode.has_inherited_acl = attr.xattrs;
                Ok(())
            }
            (Ok(_), _) => Ok(()),
            (Err(FsError::Busy), Some(file)) if file.0.borrow().adoption == Some(step.number) => {
                file.0.borrow_mut().adoption = None;
                Ok(())
            }
            (Err(e), _) => {
                self.has_failed = true;
                Err(Failure::error(e).at(&step.label))
            }
        }
    }
}

/// Lists a live directory, which may lose entries meanwhile.
pub struct Entries {
    ino: InodeNo,
    after: Cookie,
    /// The last position at the start, so that new entries cannot prolong the listing.
    end: Option<Cookie>,
    page: std::vec::IntoIter<Dirent>,
    may_be_removed: bool,
}

impl Entries {
    pub fn of(ino: InodeNo) -> Entries {
        Entries {
            ino,
            after: Cookie(0),
            end: None,
            page: Vec::new().into_iter(),
            may_be_removed: false,
        }
    }

    /// Like `of`, but the listing ends without a failure if the directory is removed.
    pub fn until_removed(ino: InodeNo) -> Entries {
        Entries {
            may_be_removed: true,
            ..Entries::of(ino)
        }
    }

    /// Returns the next entry other than `.` and `..`, and fetches another page when necessary.
    pub fn next(&mut self, writer: &mut Writer) -> Outcome<Option<Dirent>> {
        loop {
            let found = self.page.find(|e| e.name != b"." && e.name != b"..");
            if found.is_some() || self.end.is_some_and(|end| self.after >= end) {
                return Ok(found);
            }
            let readdir = FsOp::Readdir {
                ino: self.ino,
                after: self.after,
                size: LISTING_BYTES,
                plus: false,
            };
            let reply = match writer.call(readdir)? {
                Err(FsError::NotFound | FsError::Stale) if self.may_be_removed => return Ok(None),
                result => result.map_err(|e| writer.failure(e))?,
            };
            let FsRep::Dirents { entries, last } = reply else {
                return Err(unexpected_reply());
            };
            let end = *self.end.get_or_insert(last);
            self.after = entries.last().map_or(end, |entry| entry.next);
            self.page = entries.into_iter();
        }
    }
}
