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

//! Simulates the system calls of OpenBSD 8.0 on a FUSE mount, using the device of kernel.rs.  Like
//! that kernel, it caches no data, attributes or names, checks permissions first, and behaves so:
//!
//! - Names are looked up one by one, and ".." is remembered.  Any error but ENXIO means ENOENT.
//! - A directory is locked from its permission check until the vnode of the name is locked, and
//!   while a name is created in it.  ".." unlocks it first.
//! - Each permission check is a GETATTR: of a directory before each name in it, and again after the
//!   last name if that is to be created, removed or renamed.
//! - rename(2) locks its source last, with the target's directory locked.
//! - A new vnode sends GETATTR with its parent locked.  If that fails, the vnode stays locked and
//!   later users hang.
//! - Directory entries that do not fit in the buffer as `struct dirent` leak memory.
//! - open(2) creates a file with MKNOD, truncates it with SETATTR, and then sends OPEN.
//! - All opens of a file with the same access mode share one handle.
//! - O_APPEND is a GETATTR followed by a WRITE at that size, which has no flags.
//! - FORGET is delayed, and does not count the reply to LINK.
//!
//! What would hang or leak in the real kernel fails the test.

#![forbid(unsafe_code)]

use crate::client::{Client, Space, Stat};
use crate::kernel::{Device, Op, u32_at, u32s, u64_at, u64s};
use crate::raftd::MockRaftd;
use crate::vnode_locks::{Lock, Locks};
use common::fs::{InodeNo, S_IFDIR, S_IFLNK, S_IFMT, S_IFREG};
use common::lookup::dirs::{BEGUN, GRACE, OPEN_MAX, REQUEST_LEN, Request, name_of};
use nix::Result;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::collections::HashMap;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// While a test holds this lock, the lookup process gets no processor time.
pub const PROCESSOR: u64 = 0;
const ROOT: u64 = 1;
const S_IFIFO: u32 = 0o010000;
const SYMLINKS_MAX: u32 = 32;
/// The buffer size of getcwd(3); that of readdir(3) is larger.
const DIR_BUF: usize = 4096;
/// One unused vnode is reclaimed after this many lookups.
const RECLAIM: u64 = 16;
const SET_MODE: u32 = 1;
const SET_UID: u32 = 2;
const SET_GID: u32 = 4;
const SET_SIZE: u32 = 8;
const SET_ATIME: u32 = 16;
const SET_MTIME: u32 = 32;

/// The shared handle of one access mode: read, write, or both.
#[derive(Clone, Copy, Default)]
struct Handle {
    fh: u64,
    opens: u32,
}

#[derive(Default)]
struct Vnode {
    parent: u64,
    nlookup: u64,
    /// The vnode is locked forever.
    stuck: bool,
    handles: [Option<Handle>; 3],
}

impl Vnode {
    fn opens(&self) -> u32 {
        self.handles.iter().flatten().map(|h| h.opens).sum()
    }
}

/// A reference to a vnode.  Any besides the table's keeps it from being reclaimed.
type Locked = Arc<Mutex<Vnode>>;

/// What a system call is going to do with a name that it looks up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intent {
    Use,
    Create,
    /// Also for the source of a rename.
    Remove,
    /// For the target of a rename.
    Replace,
}

/// The result of a path lookup.
#[derive(Clone)]
struct Found {
    node: u64,
    kind: u32,
    vnode: Locked,
}

struct Vnodes {
    device: Arc<Device>,
    table: Mutex<HashMap<u64, Locked>>,
    lookups: AtomicU64,
    keeps: AtomicBool,
    locks: Locks,
}

/// A mount of the simulated kernel, by default with a mock raftd.
#[derive(Clone)]
pub struct Simulated<R = Arc<MockRaftd>> {
    pub raftd: R,
    pub device: Arc<Device>,
    vnodes: Arc<Vnodes>,
    /// The working directory; None for the root.
    cwd: Option<Found>,
    /// The effective user and group ID of the caller.
    pub uid: u32,
    /// The buffer size for getdents(2).
    pub dir_buffer: usize,
}

pub struct OpenFile {
    vnodes: Arc<Vnodes>,
    vnode: Locked,
    node: u64,
    kind: u32,
    class: usize,
    append: bool,
    offset: AtomicU64,
    open: bool,
}

struct Attr(Vec<u8>);

impl Attr {
    /// Decodes the attributes at offset `at` of a reply.
    fn stat(&self, at: usize) -> Stat {
        let a = &self.0[at..];
        let long = |n| u64_at(&self.0, at + n);
        Stat {
            ino: long(0),
            size: long(8),
            mode: u32_at(a, 60),
            nlink: u32_at(a, 64).into(),
            uid: u32_at(a, 68),
            gid: u32_at(a, 72),
            atime: (long(24) as i64, u32_at(a, 48).into()),
            mtime: (long(32) as i64, u32_at(a, 52).into()),
        }
    }
}

/// `name` with a terminating NUL.
fn c(name: &str) -> Vec<u8> {
    [name.as_bytes(), &[0]].concat()
}

/// Splits `path` after its last slash.
fn split(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |at| at + 1))
}

impl Vnodes {
    /// Returns the vnode of an inode, creating it if necessary, and counts a lookup.
    fn get(&self, node: u64, uid: u32) -> Result<Locked> {
        let mut table = self.table.lock().unwrap();
        let found = table.get(&node).cloned();
        let vnode = found.clone().unwrap_or_default();
        if found.is_some() {
            drop(table);
            let mut known = vnode.lock().unwrap();
            known.nlookup += 1;
            if known.stuck {
                self.device.fault(format!("whoever looks up {node} hangs"));
                return Err(Errno::EDEADLK);
            }
        } else {
            let mut new = vnode.lock().unwrap();
            new.nlookup = 1;
            table.insert(node, vnode.clone());
            drop(table);
            if node != ROOT
                && let Err(e) = self.device.call(Op::Getattr, node, uid, &[0; 16])
            {
                new.stuck = true;
                let fault = format!("GETATTR of {node}, which is new: {e}");
                self.device.fault(fault);
                return Err(e);
            }
        }
        Ok(vnode)
    }

    /// Reclaims an unused vnode on every `RECLAIM`th call.
    fn reclaim_some(&self) {
        let lookups = self.lookups.fetch_add(1, Ordering::Relaxed) + 1;
        if lookups.is_multiple_of(RECLAIM) && !self.keeps.load(Ordering::Relaxed) {
            self.reclaim(1);
        }
    }

    /// Reclaims up to `most` unused vnodes.
    fn reclaim(&self, most: usize) {
        let mut table = self.table.lock().unwrap();
        let idle = table
            .iter()
            .filter(|(_, vnode)| Arc::strong_count(vnode) == 1);
        let idle: Vec<u64> = idle.map(|(node, _)| *node).take(most).collect();
        for node in idle {
            let vnode = table.remove(&node).unwrap();
            if node != ROOT {
                self.device.forget(node, vnode.lock().unwrap().nlookup);
            }
        }
    }

    /// Releases all handles of a vnode, at its last close.
    fn inactive(&self, node: u64, kind: u32, vnode: &mut Vnode) {
        let op = match kind {
            S_IFDIR => Op::Releasedir,
            _ => Op::Release,
        };
        for (class, handle) in vnode.handles.iter_mut().enumerate() {
            if let Some(handle) = handle.take() {
                let body = [u64s(&[handle.fh]), u32s(&[class as u32, 0]), u64s(&[0])];
                let _ = self.device.call(op, node, 0, &body.concat());
            }
        }
    }
}

impl OpenFile {
    fn found(&self) -> Found {
        let node = self.node;
        let kind = self.kind;
        let vnode = self.vnode.clone();
        Found { node, kind, vnode }
    }

    fn fh(&self) -> u64 {
        let vnode = self.vnode.lock().unwrap();
        vnode.handles[self.class].map_or(u64::MAX, |handle| handle.fh)
    }

    fn end(&mut self) {
        if std::mem::take(&mut self.open) {
            let mut vnode = self.vnode.lock().unwrap();
            if let Some(handle) = &mut vnode.handles[self.class] {
                handle.opens -= 1;
            }
            if vnode.opens() == 0 {
                self.vnodes.inactive(self.node, self.kind, &mut vnode);
            }
        }
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.end();
    }
}

impl<R: Clone + Send + Sync + 'static> Simulated<R> {
    pub fn new(raftd: R, device: Arc<Device>) -> Self {
        let vnodes = Vnodes {
            device: device.clone(),
            table: Mutex::default(),
            lookups: AtomicU64::new(0),
            keeps: AtomicBool::new(false),
            locks: Locks::default(),
        };
        Simulated {
            raftd,
            device,
            vnodes: Arc::new(vnodes),
            cwd: None,
            uid: 0,
            dir_buffer: DIR_BUF,
        }
    }

    fn call(&self, op: Op, node: u64, body: &[u8]) -> Result<Vec<u8>> {
        self.device.call(op, node, self.uid, body)
    }

    pub fn getattr(&self, node: u64) -> Result<Stat> {
        let answer = self.call(Op::Getattr, node, &[0; 16])?;
        Ok(Attr(answer).stat(16))
    }

    fn root(&self) -> Result<Found> {
        self.found(ROOT, S_IFDIR)
    }

    fn found(&self, node: u64, kind: u32) -> Result<Found> {
        let vnode = self.vnodes.get(node, self.uid)?;
        Ok(Found { node, kind, vnode })
    }

    /// Locks a vnode, as a system call does.
    pub fn lock(&self, node: u64) -> Lock<'_> {
        self.vnodes.locks.lock(node)
    }

    pub fn is_awaited(&self, node: u64) -> bool {
        self.vnodes.locks.has_waiter(node)
    }

    pub fn has_vnode(&self, node: u64) -> bool {
        self.vnodes.table.lock().unwrap().contains_key(&node)
    }

    /// Looks up one path component.
    fn lookup(&self, dir: &Found, name: &str, intent: Intent) -> Result<Found> {
        self.lookup_locked(dir, name, intent, &mut Some(self.lock(dir.node)))
    }

    fn lookup_locked(
        &self,
        dir: &Found,
        name: &str,
        intent: Intent,
        lock: &mut Option<Lock>,
    ) -> Result<Found> {
        if name.len() > 255 {
            return Err(Errno::ENAMETOOLONG);
        }
        // The check for search permission.
        let stat = self.getattr(dir.node)?;
        if stat.mode & S_IFMT != S_IFDIR {
            return Err(Errno::ENOTDIR);
        }
        match name {
            "." => return Ok(dir.clone()),
            ".." => return self.parent_of(&dir.vnode, lock.take()),
            _ => (),
        }
        self.vnodes.reclaim_some();
        let entry = match self.call(Op::Lookup, dir.node, &c(name)) {
            Ok(entry) => entry,
            Err(Errno::ENXIO) => return Err(Errno::ENXIO),
            Err(_) => {
                if matches!(intent, Intent::Create | Intent::Replace) {
                    // The check for write permission.
                    self.getattr(dir.node)?;
                }
                return Err(Errno::ENOENT);
            }
        };
        let node = u64_at(&entry, 0);
        assert!(node > ROOT, "such an entry is EIO");
        if matches!(intent, Intent::Remove | Intent::Replace) {
            // The check for write permission.
            let may_write = |dir: Stat| self.uid == 0 || self.uid == dir.uid || dir.mode & 2 != 0;
            let checked = self.getattr(dir.node).map(may_write);
            if let Err(e) = checked.and_then(|may| may.then_some(()).ok_or(Errno::EACCES)) {
                self.device.forget(node, 1);
                return Err(e);
            }
        }
        // A thread that waits for a vnode keeps it from being reclaimed.
        let _awaited = self.vnodes.table.lock().unwrap().get(&node).cloned();
        let _lock = self.lock(node);
        let found = self.found(node, u32_at(&entry, 40 + 60) & S_IFMT)?;
        found.vnode.lock().unwrap().parent = dir.node;
        Ok(found)
    }

    /// Resolves ".." without a request.  If the parent's vnode was reclaimed, the kernel creates
    /// one without a type, rejects it as not a directory, and leaves it locked.
    fn parent_of(&self, dir: &Locked, lock: Option<Lock>) -> Result<Found> {
        let parent = dir.lock().unwrap().parent.max(ROOT);
        self.reclaim();
        // The kernel does not sleep between the unlock and taking this reference.
        let known = self.vnodes.table.lock().unwrap().get(&parent).cloned();
        drop(lock);
        let is_known = known.is_some();
        let _lock = self.lock(parent);
        let found = self.found(parent, S_IFDIR)?;
        found.vnode.lock().unwrap().nlookup -= 1;
        if !is_known {
            found.vnode.lock().unwrap().stuck = true;
            self.device
                .fault(format!("\"..\" is {parent}, which is new"));
            self.device.forget(parent, 1);
            return Err(Errno::EIO);
        }
        Ok(found)
    }

    /// mknod(2) of a regular file, without an open.
    pub fn name(&self, path: &str) -> Result<()> {
        self.mknod(path, S_IFREG | 0o644).map(drop)
    }

    /// The inode of ".." in an open directory.
    pub fn up(&self, dir: &OpenFile) -> Result<u64> {
        self.node_at(dir, "..")
    }

    /// Follows ".." without the GETATTR that fused would delay, as after a wrong guess of fused.
    pub fn follow_unsafely(&self, dir: &OpenFile) {
        assert_eq!(self.parent_of(&dir.vnode, None).err(), Some(Errno::EIO));
    }

    /// The inode of a path that is relative to an open directory.
    pub fn node_at(&self, dir: &OpenFile, path: &str) -> Result<u64> {
        let step = |at: Found, name| self.lookup(&at, name, Intent::Use);
        Ok(path.split('/').try_fold(dir.found(), step)?.node)
    }

    /// unveil(2) checks the permissions of a directory with its parent still locked.
    pub fn unveil(&self, dir: &OpenFile, name: &str) -> Result<()> {
        let mut lock = Some(self.lock(dir.node));
        let found = self.lookup_locked(&dir.found(), name, Intent::Use, &mut lock)?;
        let _lock = self.lock(found.node);
        self.getattr(found.node).map(drop)
    }

    /// Acts as dfsd's lookup process until fused exits.  Returns a copy of its socket.
    pub fn start_lookup_process(&self, socket: OwnedFd) -> UnixStream {
        let mut socket = UnixStream::from(socket);
        socket.set_nonblocking(false).unwrap();
        let kernel = Simulated {
            uid: 0,
            ..self.clone()
        };
        let copy = socket.try_clone().unwrap();
        std::thread::spawn(move || {
            let mut open = HashMap::<_, OpenFile>::new();
            let mut bytes = [0; REQUEST_LEN];
            while socket.read_exact(&mut bytes).is_ok() {
                match Request::decode(bytes) {
                    Request::Close(dir) => drop(open.remove(&dir)),
                    Request::Open { parent, dir } => {
                        drop(kernel.lock(PROCESSOR));
                        let _ = socket.write_all(&[BEGUN]);
                        let found = match dir {
                            InodeNo::ROOT => kernel.root(),
                            _ => kernel.lookup(&open[&parent].found(), &name_of(dir), Intent::Use),
                        };
                        let opened = found.and_then(|f| kernel.open_found(f, OFlag::O_RDONLY));
                        let _ = socket.write_all(&[opened.is_ok().into()]);
                        open.extend(opened.map(|opened| (dir, opened)));
                    }
                }
                if open.len() > OPEN_MAX {
                    kernel.device.fault("too many open directories".into());
                }
            }
            std::thread::sleep(GRACE);
        });
        copy
    }

    /// Resolves `path`, which begins in the directory `from` unless it is absolute.  None stands for
    /// the root.  `follow` says whether a symbolic link is followed in the last name too.
    fn walk(&self, from: Option<Found>, path: &str, follow: bool, depth: u32) -> Result<Found> {
        if depth > SYMLINKS_MAX {
            return Err(Errno::ELOOP);
        }
        let from = from.filter(|_| !path.starts_with('/'));
        let mut at = from.map_or_else(|| self.root(), Ok)?;
        let mut names = path.split('/').filter(|name| !name.is_empty()).peekable();
        while let Some(name) = names.next() {
            let found = self.lookup(&at, name, Intent::Use)?;
            let last = names.peek().is_none();
            if found.kind == S_IFLNK && (follow || !last) {
                let target = self.target(found.node)?;
                let rest: Vec<&str> = names.collect();
                let path = format!("{target}/{}", rest.join("/"));
                return self.walk(Some(at), &path, follow, depth + 1);
            }
            at = found;
        }
        Ok(at)
    }

    fn at(&self, path: &str) -> Result<Found> {
        self.walk(self.cwd.clone(), path, true, 0)
    }

    /// chdir(2).  Returns a process that has the new working directory.
    pub fn chdir(&self, path: &str) -> Result<Self> {
        let dir = self.at(path)?;
        // The check for search permission.
        self.getattr(dir.node)?;
        Ok(Simulated {
            cwd: Some(dir),
            ..self.clone()
        })
    }

    /// rename(2), which calls `between` just before it locks the source.
    pub fn rename_while(&self, from: &str, to: &str, between: impl FnOnce()) -> Result<()> {
        let (old_dir, old) = self.parent(from)?;
        let moved = self.lookup(&old_dir, old, Intent::Remove)?;
        let (dir, name) = self.parent(to)?;
        let mut lock = Some(self.lock(dir.node));
        let replaced = match self.lookup_locked(&dir, name, Intent::Replace, &mut lock) {
            Ok(there) if there.node == moved.node => return Ok(()),
            Ok(there) => match (moved.kind, there.kind) {
                (S_IFDIR, S_IFDIR) => Some(there),
                (S_IFDIR, _) => return Err(Errno::ENOTDIR),
                (_, S_IFDIR) => return Err(Errno::EISDIR),
                _ => Some(there),
            },
            Err(Errno::ENOENT) => None,
            Err(e) => return Err(e),
        };
        if moved.node == dir.node {
            return Err(Errno::EINVAL);
        }
        let _replaced = replaced.as_ref().map(|there| self.lock(there.node));
        between();
        let _moved = self.lock(moved.node);
        let body = [u64s(&[dir.node]), c(old), c(name)].concat();
        self.call(Op::Rename, old_dir.node, &body).map(drop)
    }

    /// The inode of a path.  It takes the same requests as access(2) with F_OK.
    pub fn node(&self, path: &str) -> Result<u64> {
        Ok(self.at(path)?.node)
    }

    fn parent<'a>(&self, path: &'a str) -> Result<(Found, &'a str)> {
        let (dir, name) = split(path);
        Ok((self.at(dir)?, name))
    }

    fn target(&self, node: u64) -> Result<String> {
        let size = self.device.io_max;
        let target = self
            .device
            .call_sized(Op::Readlink, node, self.uid, &[], size)?;
        Ok(String::from_utf8(target).unwrap())
    }

    /// Resolves and locks the directory for a new entry, which must not exist.
    fn free(&self, path: &str) -> Result<(Found, String, Option<Lock<'_>>)> {
        let (dir, name) = self.parent(path)?;
        let mut lock = Some(self.lock(dir.node));
        match self.lookup_locked(&dir, name, Intent::Create, &mut lock) {
            Err(Errno::ENOENT) => Ok((dir, name.to_string(), lock)),
            Ok(_) => Err(Errno::EEXIST),
            Err(e) => Err(e),
        }
    }

    fn make(&self, op: Op, path: &str, fixed: &[u8], rest: &[u8]) -> Result<Found> {
        let (dir, name, _lock) = self.free(path)?;
        let entry = self.call(op, dir.node, &[fixed, &c(&name), rest].concat())?;
        let node = u64_at(&entry, 0);
        assert!(node > ROOT, "such an entry is EIO");
        self.found(node, u32_at(&entry, 40 + 60) & S_IFMT)
    }

    fn mknod(&self, path: &str, mode: u32) -> Result<Found> {
        self.make(Op::Mknod, path, &u32s(&[mode, 0, 0o022, 0]), &[])
    }

    fn setattr(&self, node: u64, valid: u32, set: Stat) -> Result<()> {
        let mut body = u32s(&[valid, 0]);
        body.extend(u64s(&[0, set.size, 0]));
        body.extend(u64s(&[set.atime.0 as u64, set.mtime.0 as u64, 0]));
        let atime = set.atime.1 as u32;
        let mtime = set.mtime.1 as u32;
        body.extend(u32s(&[atime, mtime, 0, set.mode, 0]));
        body.extend(u32s(&[set.uid, set.gid, 0]));
        self.call(Op::Setattr, node, &body).map(drop)
    }

    fn set_size(&self, node: u64, size: u64) -> Result<()> {
        let set = Stat { size, ..NOTHING };
        self.setattr(node, SET_SIZE, set)
    }

    /// open(2) of an existing file, which calls `between` after its last LOOKUP.
    pub fn open_while(&self, path: &str, flags: OFlag, between: impl FnOnce()) -> Result<OpenFile> {
        let found = self.at(path)?;
        between();
        self.open_found(found, flags)
    }

    /// write(2), which calls `between` before its first WRITE.
    pub fn write_while(
        &self,
        file: &OpenFile,
        bytes: &[u8],
        between: impl FnOnce(),
    ) -> Result<usize> {
        let _lock = self.lock(file.node);
        let offset = if file.append {
            self.getattr(file.node)?.size
        } else {
            file.offset.load(Ordering::Relaxed)
        };
        between();
        let n = self.pwrite(file, bytes, offset)?;
        file.offset.store(offset + n as u64, Ordering::Relaxed);
        Ok(n)
    }

    /// The part of open(2) that follows the path lookup.
    fn open_found(&self, found: Found, flags: OFlag) -> Result<OpenFile> {
        let _lock = self.lock(found.node);
        // The permission check.
        self.getattr(found.node)?;
        if found.kind == S_IFDIR && flags & OFlag::O_ACCMODE != OFlag::O_RDONLY {
            return Err(Errno::EISDIR);
        }
        if flags.contains(OFlag::O_TRUNC) {
            self.set_size(found.node, 0)?;
        }
        self.open_node(found, flags)
    }

    /// Opens a vnode.  Sends OPEN only if it has no handle for this access mode.
    fn open_node(&self, found: Found, flags: OFlag) -> Result<OpenFile> {
        let class = (flags & OFlag::O_ACCMODE).bits() as usize;
        let Found { node, kind, vnode } = found;
        let op = match kind {
            S_IFDIR => Op::Opendir,
            _ => Op::Open,
        };
        let mut own = vnode.lock().unwrap();
        if own.handles[class].is_none() {
            let gone = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_TRUNC;
            let body = u32s(&[(flags - gone).bits() as u32, 0]);
            let opened = self.call(op, node, &body)?;
            let fh = u64_at(&opened, 0);
            own.handles[class] = Some(Handle { fh, opens: 0 });
        }
        if let Some(handle) = &mut own.handles[class] {
            handle.opens += 1;
        }
        drop(own);
        Ok(OpenFile {
            vnodes: self.vnodes.clone(),
            vnode,
            node,
            kind,
            class,
            append: flags.contains(OFlag::O_APPEND),
            offset: AtomicU64::new(0),
            open: true,
        })
    }

    /// Lists a directory, and calls `then` for each name as it is read.
    pub fn readdir_while(
        &self,
        path: &str,
        mut then: impl FnMut(&str),
    ) -> Result<Vec<(String, u64)>> {
        let dir = self.open_node(self.at(path)?, OFlag::O_RDONLY)?;
        let node = dir.node;
        let fh = dir.fh();
        let mut names = Vec::new();
        let mut next = 0;
        loop {
            let mut body = u64s(&[fh, next]);
            body.extend(u32s(&[self.dir_buffer as u32, 0, 0, 0, 0, 0]));
            let bytes =
                self.device
                    .call_sized(Op::Readdir, node, self.uid, &body, self.dir_buffer)?;
            if bytes.is_empty() {
                break;
            }
            let mut at = 0;
            let mut room = self.dir_buffer;
            while at < bytes.len() {
                let len = u32_at(&bytes, at + 16) as usize;
                // `struct dirent` adds a NUL to the name.
                let Some(rest) = room.checked_sub((24 + len + 1).next_multiple_of(8)) else {
                    self.device
                        .fault(format!("{path}: a listing is lost memory"));
                    break;
                };
                room = rest;
                let name = std::str::from_utf8(&bytes[at + 24..at + 24 + len]).unwrap();
                let ino = u64_at(&bytes, at);
                assert!((1..=255).contains(&len) && !name.contains('/') && ino != 0);
                next = u64_at(&bytes, at + 8);
                then(name);
                names.push((name.to_string(), ino));
                at += (24 + len).next_multiple_of(8);
            }
        }
        Ok(names)
    }

    pub fn read_node(&self, node: u64, fh: u64, buf: &mut [u8], offset: u64) -> Result<usize> {
        let mut n = 0;
        while n < buf.len() {
            let size = (buf.len() - n).min(self.device.io_max);
            let mut body = u64s(&[fh, offset + n as u64]);
            body.extend(u32s(&[size as u32, 0, 0, 0, 0, 0]));
            let bytes = self
                .device
                .call_sized(Op::Read, node, self.uid, &body, size)?;
            buf[n..n + bytes.len()].copy_from_slice(&bytes);
            n += bytes.len();
            if bytes.len() < size {
                break;
            }
        }
        Ok(n)
    }

    pub fn write_node(&self, node: u64, fh: u64, bytes: &[u8], offset: u64) -> Result<usize> {
        let mut n = 0;
        while n < bytes.len() {
            let part = &bytes[n..bytes.len().min(n + self.device.io_max)];
            let mut body = u64s(&[fh, offset + n as u64]);
            body.extend(u32s(&[part.len() as u32, 0, 0, 0, 0, 0]));
            body.extend(part);
            let written = self.call(Op::Write, node, &body)?;
            n += u32_at(&written, 0) as usize;
        }
        Ok(n)
    }

    /// Stops the automatic reclaiming of vnodes.
    pub fn keep_vnodes(&self) {
        self.vnodes.keeps.store(true, Ordering::Relaxed);
    }

    /// Reclaims all unused vnodes.
    pub fn reclaim(&self) {
        self.vnodes.reclaim(usize::MAX);
    }

    /// unmount(2) of a mount that is not busy.
    pub fn unmount(&self) -> Result<()> {
        self.reclaim();
        self.device.unmount()
    }
}

const NOTHING: Stat = Stat {
    ino: 0,
    size: 0,
    mode: 0,
    nlink: 0,
    uid: 0,
    gid: 0,
    atime: (0, 0),
    mtime: (0, 0),
};

impl<R: Clone + Send + Sync + 'static> Client<R> for Simulated<R> {
    type File = OpenFile;

    fn raftd(&self) -> &R {
        &self.raftd
    }

    fn open(&self, path: &str, flags: OFlag, mode: u32) -> Result<OpenFile> {
        let create = flags.contains(OFlag::O_CREAT);
        let found = match self.at(path) {
            Ok(_) if create && flags.contains(OFlag::O_EXCL) => return Err(Errno::EEXIST),
            Ok(found) => found,
            Err(Errno::ENOENT) if create => self.mknod(path, S_IFREG | (mode & !0o022))?,
            Err(e) => return Err(e),
        };
        self.open_found(found, flags)
    }

    fn close(&self, mut file: OpenFile) -> Result<()> {
        let flushed = match file.class {
            0 => Ok(()),
            _ => self
                .call(Op::Flush, file.node, &u64s(&[file.fh(), 0, 0]))
                .map(drop),
        };
        file.end();
        flushed
    }

    fn read(&self, file: &OpenFile, buf: &mut [u8]) -> Result<usize> {
        let offset = file.offset.load(Ordering::Relaxed);
        let n = self.pread(file, buf, offset)?;
        file.offset.store(offset + n as u64, Ordering::Relaxed);
        Ok(n)
    }

    fn write(&self, file: &OpenFile, bytes: &[u8]) -> Result<usize> {
        self.write_while(file, bytes, || ())
    }

    fn pread(&self, file: &OpenFile, buf: &mut [u8], offset: u64) -> Result<usize> {
        self.read_node(file.node, file.fh(), buf, offset)
    }

    fn pwrite(&self, file: &OpenFile, bytes: &[u8], offset: u64) -> Result<usize> {
        self.write_node(file.node, file.fh(), bytes, offset)
    }

    fn fstat(&self, file: &OpenFile) -> Result<Stat> {
        self.getattr(file.node)
    }

    fn fsync(&self, file: &OpenFile) -> Result<()> {
        let handles = file.vnode.lock().unwrap().handles;
        for handle in handles[1..].iter().flatten() {
            let body = [u64s(&[handle.fh]), u32s(&[0, 0])].concat();
            self.call(Op::Fsync, file.node, &body)?;
        }
        Ok(())
    }

    fn ftruncate(&self, file: &OpenFile, size: u64) -> Result<()> {
        self.set_size(file.node, size)
    }

    fn stat(&self, path: &str) -> Result<Stat> {
        let found = self.at(path)?;
        self.getattr(found.node)
    }

    fn readdir(&self, path: &str) -> Result<Vec<(String, u64)>> {
        self.readdir_while(path, |_| ())
    }

    fn readlink(&self, path: &str) -> Result<String> {
        let found = self.walk(self.cwd.clone(), path, false, 0)?;
        match found.kind {
            S_IFLNK => self.target(found.node),
            _ => Err(Errno::EINVAL),
        }
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.rename_while(from, to, || ())
    }

    fn link(&self, from: &str, to: &str) -> Result<()> {
        let found = self.at(from)?;
        let (dir, name, _lock) = self.free(to)?;
        let body = [u64s(&[found.node]), c(&name)].concat();
        self.call(Op::Link, dir.node, &body).map(drop)
    }

    fn symlink(&self, target: &str, path: &str) -> Result<()> {
        self.make(Op::Symlink, path, &[], &c(target)).map(drop)
    }

    fn unlink(&self, path: &str) -> Result<()> {
        let (dir, name) = self.parent(path)?;
        // The kernel does not check the file type.
        let _taken = self.lookup(&dir, name, Intent::Remove)?;
        self.call(Op::Unlink, dir.node, &c(name)).map(drop)
    }

    fn mkdir(&self, path: &str, mode: u32) -> Result<()> {
        let mode = S_IFDIR | (mode & !0o022);
        self.make(Op::Mkdir, path, &u32s(&[mode, 0o022]), &[])
            .map(drop)
    }

    fn rmdir(&self, path: &str) -> Result<()> {
        let (dir, name) = self.parent(path)?;
        let taken = self.lookup(&dir, name, Intent::Remove)?;
        match taken.kind {
            S_IFDIR => self.call(Op::Rmdir, dir.node, &c(name)).map(drop),
            _ => Err(Errno::ENOTDIR),
        }
    }

    fn mkfifo(&self, path: &str, mode: u32) -> Result<()> {
        self.mknod(path, S_IFIFO | (mode & !0o022)).map(drop)
    }

    fn chmod(&self, path: &str, mode: u32) -> Result<()> {
        let found = self.at(path)?;
        self.setattr(found.node, SET_MODE, Stat { mode, ..NOTHING })
    }

    fn chown(&self, path: &str, uid: u32, gid: u32) -> Result<()> {
        let set = Stat {
            uid,
            gid,
            ..NOTHING
        };
        let found = self.at(path)?;
        self.setattr(found.node, SET_UID | SET_GID, set)
    }

    fn utimes(&self, path: &str, atime: (i64, i64), mtime: (i64, i64)) -> Result<()> {
        let set = Stat {
            atime,
            mtime,
            ..NOTHING
        };
        let found = self.at(path)?;
        self.setattr(found.node, SET_ATIME | SET_MTIME, set)
    }

    fn truncate(&self, path: &str, size: u64) -> Result<()> {
        let found = self.at(path)?;
        self.set_size(found.node, size)
    }

    fn statfs(&self) -> Result<Space> {
        let st = self.call(Op::Statfs, ROOT, &[])?;
        Ok(Space {
            bytes: u64_at(&st, 0) * u64::from(u32_at(&st, 48)),
            files: u64_at(&st, 24),
            name_max: u32_at(&st, 44).into(),
        })
    }
}
