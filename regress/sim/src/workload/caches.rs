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

//! Resolves two paths through the kernel's cache, while other clients now and then change them.
//!
//! As check/cache.rs requires, no value returns: a file moves only from the first directory to the
//! second, each chmod sets a new mode, and each change of contents sets a new ctime.

use super::caller::{Caller, attr_of, setattr};
use super::files::{Handle, object, write};
use super::history::now;
use super::names::{Area, MODE, create};
use super::{HEALTHY_LIMIT, Workload, retry};
use crate::check::Moment;
use crate::check::cache::Register;
use crate::check::file::{FileOp, Run};
use crate::client::kernel_cache::{Key, PERMISSIONS, contents_of};
use crate::client::{Client, Error, Result};
use crate::host::Host;
use crate::random::{below, chance, millis, pick, range, shuffle};
use crate::report::count;
use common::fs::{FsError, InodeNo, SetAttr};
use common::msg::{FsOp, FsRep, LookedUp};
use common::transaction::{Abort, Access, Step, Transaction, TreePath, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::thread::sleep;
use std::time::Duration;

/// The name that is read in each directory.
const FILE: &str = "file";
/// The value of all written bytes.
const BYTE: u8 = 1;

#[derive(Clone, Copy, Debug)]
pub enum CacheChange {
    /// Creates a file in either directory, and renames it over the old one.
    Replace,
    /// Replaces the file with dfsctl.
    Transaction,
    ChmodFile,
    ChmodDirectory,
    /// Moves the file of the first directory to the second.
    Move,
    /// Opens the file of the second directory, which always has one, and appends to it.
    Write,
    /// Also writes before a pause, during which the file stays open.
    WriteTwice,
    Truncate,
    Utimes,
    /// Gives that file a second name.
    Link,
    /// Removes the second name, or adds it if it is missing.
    Unlink,
    /// Does the same, but removes it with dfsctl.
    RemoveLink,
}

impl CacheChange {
    pub const OF_PATHS: [Self; 5] = [
        Self::Replace,
        Self::Transaction,
        Self::ChmodFile,
        Self::ChmodDirectory,
        Self::Move,
    ];
    /// In this order, each removal finds a link.
    pub const OF_CONTENTS: [Self; 8] = [
        Self::Write,
        Self::WriteTwice,
        Self::Truncate,
        Self::Utimes,
        Self::Link,
        Self::Unlink,
        Self::Link,
        Self::RemoveLink,
    ];
}

#[derive(Default)]
pub struct Caches {
    registers: BTreeMap<Key, Register>,
    last_mode: u32,
    /// The stale reads of kernels that overstay their TTLs.
    overstayed: BTreeSet<Key>,
}

impl Caches {
    fn register(&mut self, key: &Key) -> &mut Register {
        self.registers.entry(key.clone()).or_default()
    }

    fn new_mode(&mut self) -> Option<u32> {
        self.last_mode += 1;
        (self.last_mode < MODE).then_some(self.last_mode)
    }
}

fn file_in(dir: &Area) -> Key {
    Key::Name(dir.ino, FILE.into())
}

/// The second name of the file `ino`, which never refers to another.
fn link_name(ino: InodeNo) -> String {
    format!("link{ino}")
}

fn transaction(step: Step) -> FsOp {
    let conditions = Vec::new();
    let steps = vec![step];
    FsOp::Transaction(Transaction { conditions, steps })
}

/// A key that a change affects, its new value if that is known, and whether it is removed.
type Effect = (Key, Option<u64>, bool);

fn new_contents(ino: InodeNo) -> Effect {
    (Key::Contents(ino), None, false)
}

fn rename(from: &Area, name: &str, to: &Area) -> FsOp {
    FsOp::Rename {
        parent: from.ino,
        name: name.into(),
        new_parent: to.ino,
        new_name: FILE.into(),
        no_replace: false,
        exchange: false,
        whiteout: false,
    }
}

impl Workload {
    fn caches(&self) -> MutexGuard<'_, Caches> {
        self.caches.lock().unwrap()
    }

    /// Pauses briefly, and resolves both paths.  Returns whether the kernel then has TTLs for all
    /// their names and modes.  Call it on the host of `mount`.
    pub fn read_cached(&self, mount: &Arc<Client>) -> Result<bool> {
        sleep(Duration::from_millis(range(10..=50)));
        let caller = Caller::new(self, mount);
        let dirs = &self.layout().cached;
        let mut keys = Vec::new();
        for dir in dirs {
            keys.extend([Key::Mode(dir.ino), file_in(dir)]);
            caller.resolve(&dir.path, dir.ino)?;
            caller.read_key(&Key::Mode(dir.ino))?;
            if let Some(ino) = caller.read_key(&file_in(dir))? {
                caller.read_key(&Key::Mode(InodeNo(ino)))?;
                keys.push(Key::Mode(InodeNo(ino)));
            }
        }
        let cache = mount.kernel_cache();
        Ok(keys.iter().all(|key| cache.get(key).is_some()))
    }

    /// Does the opendir of both directories and the stat of their files.  Returns whether the kernel
    /// then has grants for all those contents.  Call it on the host of `mount`.
    pub fn read_contents(&self, mount: &Arc<Client>) -> Result<bool> {
        let caller = Caller::new(self, mount);
        let mut keys = Vec::new();
        for dir in &self.layout().cached {
            caller.resolve(&dir.path, dir.ino)?;
            let file = caller.read_key(&file_in(dir))?.map(InodeNo);
            keys.extend([dir.ino].into_iter().chain(file).map(Key::Contents));
        }
        // The first barrier would hide that a later answer lacks one.
        shuffle(&mut keys);
        for key in &keys {
            caller.read_key(key)?;
        }
        let cache = mount.kernel_cache();
        Ok(keys.iter().all(|key| cache.get(key).is_some()))
    }

    /// Changes one of the paths, or a file on it.  Call it on the host of `mount`.
    pub fn change_cached(&self, mount: &Arc<Client>, change: CacheChange) -> Result {
        let caller = Caller::new(self, mount);
        let dirs = &self.layout().cached;
        for dir in dirs {
            caller.resolve(&dir.path, dir.ino)?;
        }
        let [first, second] = dirs;
        let dir = pick(dirs);
        let file_of = |dir| {
            let ino = caller.read_key(&file_in(dir))?;
            ino.map(InodeNo).ok_or(Error::NotExecuted)
        };
        match change {
            CacheChange::Replace => caller.replace_file(pick(dirs), dir),
            CacheChange::Transaction => self.dfsctl(&mount.host, |caller| caller.put_file(dir)),
            CacheChange::ChmodFile => caller.chmod(file_of(dir)?),
            CacheChange::ChmodDirectory => caller.chmod(dir.ino),
            CacheChange::Move => {
                let effects = vec![(file_in(second), None, false), (file_in(first), None, true)];
                caller
                    .change_keys(rename(first, FILE, second), effects)
                    .map(drop)
            }
            CacheChange::Write => caller.append_after(file_of(second)?, &[Duration::ZERO]),
            CacheChange::WriteTwice => {
                caller.append_after(file_of(second)?, &[Duration::ZERO, millis(100, 3000)])
            }
            CacheChange::Truncate => {
                let ino = file_of(second)?;
                let size = below(100);
                caller
                    .change_size(ino, setattr(ino, Some(size)), FileOp::Truncate(size))
                    .map(drop)
            }
            CacheChange::Utimes => caller
                .change_keys(setattr(file_of(second)?, None), Vec::new())
                .map(drop),
            CacheChange::Link => caller.link(file_of(second)?, second),
            CacheChange::Unlink | CacheChange::RemoveLink => {
                let ino = file_of(second)?;
                let removed = match change {
                    CacheChange::Unlink => caller.unlink(ino, second),
                    _ => self.dfsctl(&mount.host, |caller| caller.remove_link(ino, second)),
                };
                match removed {
                    Err(Error::Fs(FsError::NotFound)) => {
                        return self.change_cached(mount, CacheChange::Link);
                    }
                    removed => removed,
                }
            }
        }?;
        count(&format!("cache: change, {change:?}"));
        Ok(())
    }

    /// Puts a new file at each path, through a healthy host.
    pub fn restore_cached(&self, host: &Arc<Host>) {
        for dir in &self.layout().cached {
            let put = |_| self.dfsctl(host, |caller| caller.put_file(dir));
            retry(HEALTHY_LIMIT, put).unwrap_or_else(|e| fail!("liveness: setup: {e}"));
        }
    }

    /// The keys that a kernel has read stale because it overstays its TTLs.
    pub fn overstayed(&self) -> BTreeSet<Key> {
        self.caches().overstayed.clone()
    }
}

impl Caller<'_> {
    fn call_through_kernel(&self, op: FsOp) -> Result<FsRep> {
        let data = match op {
            FsOp::Write { len, .. } => vec![BYTE; len as usize],
            _ => Vec::new(),
        };
        let reply = self.client.send_through_kernel(op.clone(), data);
        reply.map_err(|e| self.classify_request(e, &op))
    }

    /// Reads a key as the kernel does, and checks it.  None if the file is missing.
    fn read_key(&self, key: &Key) -> Result<Option<u64>> {
        let (kind, op) = match key.clone() {
            Key::Name(parent, name) => ("name", FsOp::LookupLeased { parent, name }),
            Key::Mode(ino) => ("mode", FsOp::GetattrLeased { ino }),
            Key::Contents(ino) => ("contents", FsOp::GetattrCurrent { ino }),
        };
        let start = now();
        let cached = self.client.kernel_cache().get(key);
        // At the lowest cluster version, only raftd's answers for contents are sure to be current.
        let is_old_version = self.workload.has_old_version.load(Ordering::Relaxed);
        let is_recalled = !(is_old_version && matches!(key, Key::Contents(_)));
        if cached.is_some() && is_recalled && !self.client.is_unmounted() {
            count(&format!("cache: {kind} used within its TTL"));
            self.check_key(key, start, cached, "kernel");
            return Ok(cached);
        }
        let found = match self.call_through_kernel(op) {
            Err(Error::Fs(FsError::NotFound | FsError::Stale)) => None,
            reply => Some(attr_of(reply?)),
        };
        count(&match self.client.kernel_cache().get(key) {
            Some(_) => format!("cache: {kind} returned with a TTL"),
            None => format!("cache: {kind} returned without a TTL"),
        });
        let mode = found
            .as_ref()
            .map(|attr| u64::from(attr.mode & PERMISSIONS));
        if let Some(attr) = &found {
            self.check_key(&Key::Mode(attr.ino), start, mode, "raftd");
        }
        let value = match key {
            Key::Mode(_) => return Ok(mode),
            Key::Contents(_) if found.is_none() => return Ok(None),
            Key::Contents(_) => found.as_ref().map(contents_of),
            Key::Name(..) => found.map(|attr| attr.ino.0),
        };
        self.check_key(key, start, value, "raftd");
        Ok(value)
    }

    fn check_key(&self, key: &Key, start: Moment, value: Option<u64>, source: &str) {
        let client = &self.client.name;
        trace!("cache: {client}: {key}: {value:?} from {source}");
        let checked = self
            .workload
            .caches()
            .register(key)
            .read(start, now(), value);
        if let Err(report) = checked {
            if self.client.kernel_cache().overstay.is_zero() {
                fail!("cache: {client}: {key}: stale in {source}: {report}");
            }
            trace!("cache: {client}: {key}: overstayed: {report}");
            self.workload.caches().overstayed.insert(key.clone());
        }
    }

    /// Executes and records `op`, which has these `effects`, and also changes the contents of the
    /// inodes that it gives by number.
    fn change_keys(&self, op: FsOp, mut effects: Vec<Effect>) -> Result<FsRep> {
        let client = &self.client.name;
        let start = now();
        effects.extend(op.edit().inodes().map(new_contents));
        for (key, value, is_removal) in &effects {
            trace!("cache: {client}: {key}: changing to {value:?}");
            self.workload
                .caches()
                .register(key)
                .begin(start, *is_removal);
        }
        let result = match self.call_through_kernel(op) {
            Ok(FsRep::Aborted(Abort::Step {
                error: error @ FsError::NotFound,
                ..
            })) => Err(Error::Fs(error)),
            Ok(FsRep::Aborted(_)) => Err(Error::NotExecuted),
            result => result,
        };
        for (key, ..) in effects.iter().filter(|it| matches!(it.0, Key::Contents(_))) {
            self.client.kernel_cache().remove(key);
        }
        let end = now();
        let outcome = result.as_ref().map(drop);
        let mut caches = self.workload.caches();
        for (key, value, _) in &effects {
            trace!("cache: {client}: {key}: change to {value:?}: {outcome:?}");
            match outcome {
                Ok(()) => caches.register(key).acknowledge(start, end, *value),
                Err(Error::Indeterminate) => {}
                Err(_) => caches.register(key).cancel(start),
            }
        }
        result
    }

    fn replace_file(&self, from: &Area, dir: &Area) -> Result {
        let name = self.workload.unique().to_string();
        let ino = attr_of(self.change_keys(create(from.ino, name.clone().into()), Vec::new())?).ino;
        self.client.release(ino);
        self.check_key(&Key::Mode(ino), now(), Some(MODE.into()), "raftd");
        let effects = vec![(file_in(dir), Some(ino.0), false), new_contents(ino)];
        self.change_keys(rename(from, &name, dir), effects)?;
        if self.client.kernel_cache().get(&file_in(dir)).is_some() {
            count("cache: TTL kept in a rename");
        }
        Ok(())
    }

    fn put_file(&self, dir: &Area) -> Result {
        let path = TreePath(format!("{}/{FILE}", dir.path).into());
        let attr = attr_of(self.call(FsOp::Stage { path: path.clone() })?);
        let access = Access {
            mode: Some(MODE),
            ..Access::default()
        };
        let staged = Version::of(&attr);
        let op = transaction(Step::Put {
            path,
            staged,
            access,
        });
        let effects = vec![
            (file_in(dir), Some(attr.ino.0), false),
            new_contents(dir.ino),
        ];
        self.change_keys(op, effects).map(drop)
    }

    /// Opens a file for writing, and appends to it after each of the `pauses`.  A write counts as
    /// acknowledged at its final reply, for which fsync(2) and close(2) wait.
    fn append_after(&self, ino: InodeNo, pauses: &[Duration]) -> Result {
        let opened = now();
        let open = FsOp::Open {
            ino,
            write: true,
            looked_up: LookedUp::Unpinned,
        };
        let mut size = attr_of(self.call(open)?).size;
        let _handle = Handle::new(&self.client, ino, opened);
        for pause in pauses {
            sleep(*pause);
            let run = Run {
                byte: BYTE,
                len: 10,
            };
            let (op, _) = write(ino, run, size, true, chance(0.5));
            size = self.change_size(ino, op, FileOp::Append(run, None))?;
        }
        Ok(())
    }

    /// Executes `op`, and enters it as `change` in the file's history, against which snapshots are
    /// checked.  Returns the new size.
    fn change_size(&self, ino: InodeNo, op: FsOp, mut change: FileOp) -> Result<u64> {
        if self.workload.history().files.is_saturated(&object(ino)) {
            return Err(Error::NotExecuted);
        }
        let start = now();
        let reply = self.change_keys(op, Vec::new());
        if let (FileOp::Append(_, at), Ok(FsRep::Written { offset, .. })) = (&mut change, &reply) {
            *at = Some(*offset);
        }
        if matches!(reply, Ok(_) | Err(Error::Indeterminate)) {
            let event = self.event(start, reply.is_ok(), change);
            self.workload.history().files.push(object(ino), event);
        }
        reply.map(|reply| attr_of(reply).size)
    }

    fn link(&self, ino: InodeNo, dir: &Area) -> Result {
        let op = FsOp::Link {
            ino,
            parent: dir.ino,
            name: link_name(ino).into(),
        };
        self.change_keys(op, Vec::new()).map(drop)
    }

    fn unlink(&self, ino: InodeNo, dir: &Area) -> Result {
        let op = FsOp::Unlink {
            parent: dir.ino,
            name: link_name(ino).into(),
        };
        self.change_keys(op, vec![new_contents(ino)]).map(drop)
    }

    fn remove_link(&self, ino: InodeNo, dir: &Area) -> Result {
        let path = TreePath(format!("{}/{}", dir.path, link_name(ino)).into());
        let effects = [ino, dir.ino].map(new_contents).into();
        self.change_keys(transaction(Step::Remove { path }), effects)
            .map(drop)
    }

    fn chmod(&self, ino: InodeNo) -> Result {
        let mode = self
            .workload
            .caches()
            .new_mode()
            .ok_or(Error::NotExecuted)?;
        let set = SetAttr {
            mode: Some(mode),
            ..SetAttr::default()
        };
        let op = FsOp::Setattr {
            ino,
            set,
            early: false,
            owner: None,
        };
        self.change_keys(op, vec![(Key::Mode(ino), Some(mode.into()), false)])
            .map(drop)
    }
}
