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

//! A socket to raftd that carries the requests of a mount.  No wait on it is unlimited.

use super::plan::UserPath;
use super::report::{Failure, Outcome};
use crate::client;
use common::conf::MountId;
use common::ctl::{CtlMount, CtlRep, CtlReq};
use common::fs::{Attr, Cred, FsError, InodeNo, MountRoot, ReqId};
use common::imsg::{Imsg, ImsgReader, ImsgWriter, Imsgbuf, Message, ReadStatus};
use common::msg::{BULK_BUF, FUSED_FRAME_MAX, FsOp, FsRep, FusedToRaftd, RaftdToFused};
use common::snapshot::UNPIN_TIMEOUT;
use common::sys::poll::{self, PollFlags};
use common::sys::socket::{set_bufs, socketpair};
use common::transaction::TreePath;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// raftd answers each request within 30 seconds, and may wait 5 more for the mounts.
const TIMEOUT: Duration = Duration::from_secs(40);
const NO_ANSWER: &str = "raftd does not answer";
pub const CLOSED: &str = "connection closed by dfsd";
const LOCK_EXPIRED: &str = "lock expired: this node had no quorum";

/// The contents of each `CtlRep::MountRoot`.
type Roots = BTreeMap<MountId, Option<MountRoot>>;

pub struct Session {
    /// Offline only: raftd has reported damage that belongs to no particular file.
    pub has_losses: bool,
    reader: ImsgReader<RaftdToFused>,
    writer: ImsgWriter<FusedToRaftd>,
    mounts: Vec<CtlMount>,
    /// The roots that have not been compared with their configured paths yet.
    roots: Roots,
    last_id: u64,
    timeout: Duration,
    /// Results that arrived while `wait` was waiting for another one.
    early: HashMap<ReqId, Answer>,
    /// Requests whose results are to be dropped when they arrive.
    discarded: HashSet<ReqId>,
    /// This session has asked for a snapshot, which stays pinned until its end.
    has_pins: bool,
}

impl Drop for Session {
    /// Waits for raftd to close the socket, which it does after removing the session's pins.
    fn drop(&mut self) {
        if self.has_pins && self.writer.shutdown_sending().is_ok() {
            while receive(&mut self.reader, UNPIN_TIMEOUT).is_ok() {}
        }
    }
}

/// A message about one request.
pub struct Answer {
    pub id: ReqId,
    /// None if the request is only accepted so far.
    pub result: Option<Result<FsRep, FsError>>,
    imsg: Imsg<RaftdToFused>,
}

impl Answer {
    /// The bytes that follow `FsRep::Data`.
    pub fn data(&self) -> &[u8] {
        self.imsg.bulk()
    }

    /// The reply, or the error of the request as a failure.
    pub fn reply(&self) -> Outcome<&FsRep> {
        let result = self.result.as_ref().ok_or_else(unexpected_reply)?;
        result.as_ref().map_err(Failure::error)
    }
}

pub fn unexpected_reply() -> Failure {
    Failure::error("unexpected reply from raftd")
}

impl Session {
    /// Opens a file session: creates a socket pair, and passes one end to raftd over the control
    /// socket at `socket`.
    pub fn open(socket: &Path) -> Outcome<Session> {
        let (ours, theirs) = socketpair().map_err(|e| Failure::error(e).at("socketpair"))?;
        for end in [&ours, &theirs] {
            set_bufs(end.as_fd(), BULK_BUF).map_err(|e| Failure::error(e).at("setsockopt"))?;
        }
        let (mounts, roots) = attach(socket, theirs)?;
        let mut session = Session::new(ours);
        session.mounts = mounts;
        session.roots = roots;
        Ok(session)
    }

    /// A session on a socket whose other end raftd already has.
    pub fn new(socket: OwnedFd) -> Session {
        let (reader, writer) = Imsgbuf::new(socket, FUSED_FRAME_MAX).into_split();
        Session {
            has_losses: false,
            reader,
            writer,
            mounts: Vec::new(),
            roots: Roots::new(),
            last_id: 0,
            timeout: TIMEOUT,
            early: HashMap::new(),
            discarded: HashSet::new(),
            has_pins: false,
        }
    }

    /// Sets how long raftd may stay silent.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Translates `path` like `tree_path`, but fails if it leads through a mount whose directory
    /// has been renamed away from its configured path.  Following the mount would be wrong in a
    /// snapshot from before the rename.  A mount that has passed is not checked again.
    pub fn locate(&mut self, path: &UserPath) -> Outcome<TreePath> {
        let is_above = |mount: &&CtlMount| path.as_path().starts_with(&mount.point);
        if let Some(mount) = self.mounts.iter().find(is_above).cloned() {
            self.check_root(&mount)?;
            self.roots.remove(&mount.id);
        }
        Ok(self.tree_path(path))
    }

    /// Fails if the directory that `mount` shows has been renamed, so that the configured subtree
    /// no longer names it.  A path through the mount point would then be translated to the wrong
    /// file.
    fn check_root(&mut self, mount: &CtlMount) -> Outcome {
        let point = &mount.point;
        let subtree = &mount.subtree;
        let refuse = |text: &str| Failure::Error(format!("mount {point}: {text}"));
        let Some(root) = self.roots.get(&mount.id).copied() else {
            return Ok(());
        };
        let root = root.ok_or_else(|| refuse("fused does not answer: try again later"))?;
        let absent = [FsError::NotFound, FsError::NotDir].map(Failure::error);
        match self.stat(&TreePath(subtree.as_bytes().into())) {
            Ok(attr) if attr.ino == root.ino => return Ok(()),
            Err(failure) if !absent.contains(&failure) => return Err(failure),
            _ => {}
        }
        match self.call(FsOp::Getattr { ino: root.ino })? {
            Ok(FsRep::Attr(attr)) if MountRoot::of(&attr) == Some(root) => Err(refuse(&format!(
                "its directory is no longer at {subtree}: see dfsctl health, \
                 or give the path from the root of the file system"
            ))),
            // The directory has been removed, so the mount follows the path again.
            Ok(_) | Err(FsError::Stale) => Ok(()),
            Err(e) => Err(Failure::error(e)),
        }
    }

    /// Translates a path that leads through a mount point of dfsd.conf, and removes extra slashes.
    /// It does not check the root of that mount, as `locate` does.
    pub fn tree_path(&self, path: &UserPath) -> TreePath {
        let path = path.as_path();
        let through = |mount: &CtlMount| {
            let below = path.strip_prefix(&mount.point).ok()?;
            Some(Path::new(&mount.subtree).join(below))
        };
        let path = self.mounts.iter().find_map(through).unwrap_or(path.into());
        let path: PathBuf = path.components().collect();
        TreePath(path.as_os_str().as_bytes().into())
    }

    /// Sends a request with its bulk bytes, without waiting for the answer.
    pub fn send(&mut self, op: FsOp, bulk: Vec<u8>) -> Outcome<ReqId> {
        let id = self.queue(op, bulk)?;
        self.flush()?;
        Ok(id)
    }

    /// Like `send`, but the request is written with others by the next `send`, `wait` or `receive`.
    pub fn queue(&mut self, op: FsOp, bulk: Vec<u8>) -> Outcome<ReqId> {
        self.last_id += 1;
        self.has_pins |= matches!(op, FsOp::OpenSnapshot(_));
        let id = ReqId(self.last_id);
        let cred = Cred::default();
        let request = FusedToRaftd::Req { id, cred, op };
        let composed = self.writer.compose_owned(&request, 0, None, bulk);
        composed.map_err(Failure::error)?;
        Ok(id)
    }

    /// Writes all queued requests.  Fails if raftd accepts no bytes for the session's timeout.
    fn flush(&mut self) -> Outcome {
        while !self.writer.write().map_err(write_error)? {
            let ready = poll::wait(self.reader.as_fd(), PollFlags::POLLOUT, Some(self.timeout));
            if !ready.map_err(Failure::error)? {
                return Err(Failure::error(NO_ANSWER));
            }
        }
        Ok(())
    }

    /// The next message on the socket.  It is never one that `wait` has set aside.
    pub fn receive(&mut self) -> Outcome<Answer> {
        self.flush()?;
        let mut imsg = receive(&mut self.reader, self.timeout)?;
        let (id, result) = match &mut imsg.msg {
            RaftdToFused::Accepted { id, .. } => (*id, None),
            RaftdToFused::Rep { id, result, .. } => {
                (*id, Some(std::mem::replace(result, Ok(FsRep::Done))))
            }
            RaftdToFused::LockLost { .. } => return Err(Failure::error(LOCK_EXPIRED)),
            _ => return Err(unexpected_reply()),
        };
        Ok(Answer { id, result, imsg })
    }

    /// Waits for the result of a request.  The results of others are kept for their own `wait`.
    pub fn wait(&mut self, id: ReqId) -> Outcome<Answer> {
        self.flush()?;
        if let Some(answer) = self.early.remove(&id) {
            return Ok(answer);
        }
        loop {
            let answer = self.receive()?;
            if answer.result.is_none() || self.discarded.remove(&answer.id) {
                continue;
            }
            if answer.id == id {
                return Ok(answer);
            }
            self.early.insert(answer.id, answer);
        }
    }

    /// Drops the result of a request for which `wait` will not be called.
    pub fn discard(&mut self, id: ReqId) {
        if self.early.remove(&id).is_none() {
            self.discarded.insert(id);
        }
    }

    /// Sends a request and waits for its result.
    pub fn call(&mut self, op: FsOp) -> Outcome<Result<FsRep, FsError>> {
        let id = self.queue(op, Vec::new())?;
        self.wait(id)?.result.ok_or_else(unexpected_reply)
    }

    /// Resolves `path` after a read barrier, in one state of the file system.
    pub fn stat(&mut self, path: &TreePath) -> Outcome<Attr> {
        let attr = self.walk(path.names())?;
        // raftd stops at the first symbolic link, which need not be the last component.
        if attr.is_symlink() {
            self.check_parent(path)?;
        }
        Ok(attr)
    }

    /// Fails unless the directory of `path` exists.
    pub fn check_parent(&mut self, path: &TreePath) -> Outcome {
        let count = path.names().count().saturating_sub(1);
        if self.walk(path.names().take(count))?.is_dir() {
            Ok(())
        } else {
            Err(Failure::error(FsError::NotDir))
        }
    }

    /// Resolves `names` from the root in one request.  It stops at the first symbolic link.
    fn walk<'n>(&mut self, names: impl Iterator<Item = &'n [u8]>) -> Outcome<Attr> {
        let dir = InodeNo::ROOT;
        let names = names.map(Vec::from).collect();
        let found = self.call(FsOp::Walk { dir, names })?;
        match found.map_err(Failure::error)? {
            FsRep::Attr(attr) => Ok(attr),
            _ => Err(unexpected_reply()),
        }
    }
}

/// Passes `socket` to raftd over the control socket, and returns the mounts of the node.
fn attach(control: &Path, socket: OwnedFd) -> Outcome<(Vec<CtlMount>, Roots)> {
    let failed = |e| Failure::error(e).at(format_args!("connect: {}", control.display()));
    let mut connection = client::connect(control).map_err(failed)?;
    connection.allow_fdpass();
    let composed = connection.compose(&CtlReq::AttachFiles, 0, Some(socket), &[]);
    composed.map_err(Failure::error)?;
    connection.flush_blocking().map_err(write_error)?;
    let mut reader = connection.into_split().0;
    let mut mounts = Vec::new();
    let mut roots = Roots::new();
    loop {
        match receive(&mut reader, TIMEOUT)?.msg {
            CtlRep::Mount(mount) => mounts.push(mount),
            CtlRep::MountRoot(id, root) => roots.extend([(id, root)]),
            CtlRep::End => return Ok((mounts, roots)),
            CtlRep::Error(text) => return Err(Failure::Error(text)),
            CtlRep::Result(result) => return Err(Failure::error(result)),
            _ => return Err(unexpected_reply()),
        }
    }
}

/// Waits for the next message.  Fails if raftd closes the socket or is silent for `timeout`.
fn receive<M: Message>(reader: &mut ImsgReader<M>, timeout: Duration) -> Outcome<Imsg<M>> {
    loop {
        if let Some(imsg) = reader.get().map_err(Failure::error)? {
            return Ok(imsg);
        }
        if !reader
            .wait_readable(Some(timeout))
            .map_err(Failure::error)?
        {
            return Err(Failure::error(NO_ANSWER));
        }
        if reader.read().map_err(Failure::error)? == ReadStatus::Closed {
            return Err(Failure::error(CLOSED));
        }
    }
}

fn write_error(e: io::Error) -> Failure {
    match e.kind() {
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Failure::error(CLOSED),
        _ => Failure::error(e),
    }
}
