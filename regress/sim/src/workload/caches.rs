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
//! second, and each chmod sets a new mode.

use super::caller::{Caller, attr_of};
use super::history::now;
use super::names::{Area, MODE, create};
use super::{HEALTHY_LIMIT, Workload, retry};
use crate::check::Moment;
use crate::check::cache::Register;
use crate::client::kernel_cache::{Key, PERMISSIONS};
use crate::client::{Client, Error, Result};
use crate::host::Host;
use crate::random::{pick, range};
use crate::report::count;
use common::fs::{FsError, InodeNo, SetAttr};
use common::msg::{FsOp, FsRep};
use common::transaction::{Access, Step, Transaction, TreePath, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::thread::sleep;
use std::time::Duration;

/// The name that is read in each directory.
const FILE: &str = "file";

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
}

impl CacheChange {
    pub const ALL: [Self; 5] = [
        Self::Replace,
        Self::Transaction,
        Self::ChmodFile,
        Self::ChmodDirectory,
        Self::Move,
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

    /// Changes one of the paths.  Call it on the host of `mount`.
    pub fn change_cached(&self, mount: &Arc<Client>, change: CacheChange) -> Result {
        let caller = Caller::new(self, mount);
        let dirs = &self.layout().cached;
        for dir in dirs {
            caller.resolve(&dir.path, dir.ino)?;
        }
        let [first, second] = dirs;
        let dir = pick(dirs);
        match change {
            CacheChange::Replace => caller.replace_file(pick(dirs), dir),
            CacheChange::Transaction => self.dfsctl(&mount.host, |caller| caller.put_file(dir)),
            CacheChange::ChmodFile => {
                let ino = caller.read_key(&file_in(dir))?;
                caller.chmod(InodeNo(ino.ok_or(Error::NotExecuted)?))
            }
            CacheChange::ChmodDirectory => caller.chmod(dir.ino),
            CacheChange::Move => {
                let op = rename(first, FILE, second);
                caller.change_key(op, file_in(second), None, Some(file_in(first)))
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

    /// The names and modes that a kernel has read stale because it overstays its TTLs.
    pub fn overstayed(&self) -> BTreeSet<Key> {
        self.caches().overstayed.clone()
    }
}

impl Caller<'_> {
    fn call_through_kernel(&self, op: FsOp) -> Result<FsRep> {
        let reply = self.client.call_through_kernel(op.clone());
        reply.map_err(|e| self.classify_request(e, &op))
    }

    /// Reads a name or mode as the kernel does, and checks it.  None if the file is missing.
    fn read_key(&self, key: &Key) -> Result<Option<u64>> {
        let (kind, op) = match key.clone() {
            Key::Name(parent, name) => ("name", FsOp::LookupLeased { parent, name }),
            Key::Mode(ino) => ("mode", FsOp::GetattrLeased { ino }),
        };
        let start = now();
        let cached = self.client.kernel_cache().get(key);
        if cached.is_some() && !self.client.is_unmounted() {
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
        if matches!(key, Key::Mode(_)) {
            return Ok(mode);
        }
        let ino = found.map(|attr| attr.ino.0);
        self.check_key(key, start, ino, "raftd");
        Ok(ino)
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

    /// Executes and records `op`, which sets `key`, to `value` if known, and removes `removed`.
    fn change_key(&self, op: FsOp, key: Key, value: Option<u64>, removed: Option<Key>) -> Result {
        let client = &self.client.name;
        let start = now();
        trace!("cache: {client}: {key}: changing to {value:?}");
        let mut effects = vec![(&key, value, false)];
        effects.extend(removed.iter().map(|key| (key, None, true)));
        for &(key, _, is_removal) in &effects {
            self.workload
                .caches()
                .register(key)
                .begin(start, is_removal);
        }
        let result = match self.call_through_kernel(op) {
            Ok(FsRep::Aborted(_)) => Err(Error::NotExecuted),
            result => result.map(drop),
        };
        trace!("cache: {client}: {key}: change to {value:?}: {result:?}");
        let end = now();
        let mut caches = self.workload.caches();
        for (key, value, _) in effects {
            match result {
                Ok(()) => caches.register(key).acknowledge(start, end, value),
                Err(Error::Indeterminate) => {}
                Err(_) => caches.register(key).cancel(start),
            }
        }
        result
    }

    fn replace_file(&self, from: &Area, dir: &Area) -> Result {
        let name = self.workload.unique().to_string();
        let ino = attr_of(self.call_through_kernel(create(from.ino, name.clone().into()))?).ino;
        self.client.release(ino);
        self.check_key(&Key::Mode(ino), now(), Some(MODE.into()), "raftd");
        self.change_key(rename(from, &name, dir), file_in(dir), Some(ino.0), None)?;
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
        let conditions = Vec::new();
        let steps = vec![Step::Put {
            path,
            staged,
            access,
        }];
        let op = FsOp::Transaction(Transaction { conditions, steps });
        self.change_key(op, file_in(dir), Some(attr.ino.0), None)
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
        self.change_key(op, Key::Mode(ino), Some(mode.into()), None)
    }
}
