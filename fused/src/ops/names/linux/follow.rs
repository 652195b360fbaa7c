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

//! Makes Linux follow a directory that another node has renamed, and fetch a new owner.
//!
//! No notification does either.  But a lookup of the new name makes the kernel move the dentry,
//! along with the mounts and working directories below it, and a stat(2) makes it fetch the owner.
//! dfsd's lookup process does both.  The notifier of names calls these functions, and they block
//! it, so that `AwaitInvalidations` covers them and the old name is not dropped before.
//!
//! The kernel only tries the locks that a move needs (`__d_unalias`).  If a local program holds one,
//! as during any rename between directories, the lookup fails with ESTALE after fused has replied.
//! The table of dentries then has the new name, so only the lookup process can tell.
//!
//! A failed lookup of a moved directory's old name detaches the mounts below it (d_invalidate).
//!
//! Following a move can fail under overload, or if programs use both paths.  It does not protect
//! mounts that are on a `strict` mount or a bind mount, or that exist only in another namespace.
//!
//! While a file stays cached after a remote change of owner, a change of its attributes can fail
//! with EPERM through an idmapped mount.  So can a change that needs a capability, if the caller is
//! outside dfsd's PID namespace.

use super::dentry_table::Name;
use crate::ops::{Ops, Ticket};
use crate::util::lock;
use common::fs::{Cred, InodeNo};
use common::lookup::STALE;
use common::msg::{FsOp, FsRep};
use std::io::{BufRead, BufReader, Seek};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How long one step may block the notifier.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit on the steps for one directory.  Each stale name on its new path takes one.
const STEPS_MAX: usize = 8;
/// The pause after a move that the kernel has refused.  The notifier does other work meanwhile.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The kernel has refused to move a dentry, because a local program holds a lock.
struct Locked;

/// Runs the asynchronous operation `start` with a deadline of `STEP_TIMEOUT`, and blocks until it
/// sends a value.  None if it drops the sender instead.
fn wait_for<T>(start: impl FnOnce(Ticket, mpsc::Sender<T>)) -> Option<T> {
    let (sender, receiver) = mpsc::channel();
    start(Ticket::until(Instant::now() + STEP_TIMEOUT), sender);
    receiver.recv().ok()
}

pub(in crate::ops::names) fn join(dir: &[u8], name: &[u8]) -> Vec<u8> {
    match dir {
        [] => name.to_vec(),
        dir => [dir, b"/", name].concat(),
    }
}

/// How far the kernel's cached names lead along a path.
enum Walked {
    To(InodeNo),
    Uncached,
    /// To a stale name for `ino`, in the directory whose path is `dir`.
    Stale {
        dir: Vec<u8>,
        name: Name,
        ino: InodeNo,
    },
}

impl Ops {
    /// Brings the kernel's `name` up to date.  The directories that have `lost` it are moved.  Then
    /// it is dropped if it is stale, and otherwise only expires, which keeps the mounts below it.
    /// Returns true if the name stays cached, because the kernel has refused to move a directory.
    pub fn update_dentry(
        &self,
        parent: InodeNo,
        name: &[u8],
        mut lost: Vec<InodeNo>,
        drop_name: impl Fn(InodeNo, &[u8]),
        expire_name: impl Fn(InodeNo, &[u8]),
    ) -> bool {
        let cached = || lock(&self.state).names.dentries.get(parent, name);
        let stale = cached().filter(|dentry| dentry.is_stale && !lost.contains(&dentry.ino));
        lost.extend(stale.map(|dentry| dentry.ino));
        lost.retain(|ino| self.follow_rename(*ino, &drop_name).is_err());
        for ino in &lost {
            self.follow_later(*ino, parent, name);
        }
        // Either way the kernel first waits for running readers of the directory, so no stale
        // entry is added to its cache afterwards.
        if !self.take_stale_name(parent, name) {
            expire_name(parent, name);
            return !lost.is_empty();
        }
        drop_name(parent, name);
        // A lookup may have replaced the stale dentry before that, and getcwd(3) needs the new one.
        if let Some(dentry) = cached().filter(|d| lock(&self.state).inodes.is_dir(d.ino)) {
            self.look_up_cached(dentry.ino);
        }
        false
    }

    /// Moves the dentry of `ino` to its current path, if it is a directory that still has one.
    /// `drop_name` drops a name from the kernel's cache.
    fn follow_rename(
        &self,
        ino: InodeNo,
        drop_name: impl Fn(InodeNo, &[u8]),
    ) -> Result<(), Locked> {
        for _ in 0..STEPS_MAX {
            let Some(path) = self.current_path(ino) else {
                break;
            };
            self.stop_lookups(ino);
            if let Walked::Stale { dir, name, ino } = self.walk_cached(&path) {
                self.vacate(&dir, name, ino, &drop_name)?;
                continue;
            }
            // Even if the table has the path: the lookup that recorded it may have failed.
            self.look_up(&path)?;
            if matches!(self.walk_cached(&path), Walked::To(found) if found == ino) {
                break;
            }
        }
        Ok(())
    }

    /// Finds a mount at or below the directory `ino`, in the mount namespace of dfsd.
    pub(in crate::ops::names) fn find_mount(&self, ino: InodeNo) -> Option<Vec<u8>> {
        lock(&self.state).inodes.is_dir(ino).then_some(())?;
        let dir = self.cached_path(self.mount.point.as_os_str().as_encoded_bytes(), ino)?;
        let dir = Vec::from_iter(dir.into_iter().flat_map(|byte| match byte {
            b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
            _ => vec![byte],
        }));
        let mut table = lock(self.mountinfo.get()?);
        table.rewind().ok()?;
        let lines = BufReader::new(&*table).split(b'\n');
        lines.map_while(Result::ok).find(|line| {
            let point = line.split(|byte| *byte == b' ').nth(4).unwrap_or_default();
            matches!(point.strip_prefix(&*dir), Some([] | [b'/', ..]))
        })
    }

    /// If there are mounts at or below directory `ino`, stops the lookups of its old name before it
    /// is moved: gives that name a TTL, and pauses for those on their way.  One that failed after
    /// the move would detach the mounts, and fused cannot tell it from a new one, which must fail.
    fn stop_lookups(&self, ino: InodeNo) {
        if self.find_mount(ino).is_some() {
            self.look_up_cached(ino);
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Queues the invalidation of `name`, which `ino` has lost, again after `RETRY_DELAY`.
    fn follow_later(&self, ino: InodeNo, parent: InodeNo, name: &[u8]) {
        let mut state = lock(&self.state);
        if !state.names.lookup_process.retries.insert(ino) {
            return;
        }
        let ticket = Ticket::until(Instant::now() + RETRY_DELAY);
        let name = name.to_vec();
        self.defer_reply(&mut state, ticket, move |ops, _| {
            let mut state = lock(&ops.state);
            state.names.lookup_process.retries.remove(&ino);
            if state.inodes.is_known(ino) {
                ops.invalidations.push_entry(parent, &name, Some(ino));
            }
        });
    }

    /// Frees the stale `name` of `ino`, in the directory at path `dir`.  A directory that still
    /// exists, as after an exchange, first moves to a temporary name, and from there to its own.
    fn vacate(
        &self,
        dir: &[u8],
        name: Name,
        ino: InodeNo,
        drop_name: impl Fn(InodeNo, &[u8]),
    ) -> Result<(), Locked> {
        let (parent, name) = name;
        match self.current_path(ino) {
            Some(path) if path == join(dir, &name) => {
                lock(&self.state)
                    .names
                    .dentries
                    .set_stale(parent, &name, ino, false);
                return Ok(());
            }
            Some(_) => {
                self.stop_lookups(ino);
                let alias = format!(".dfsd-moving-{ino}").into_bytes();
                lock(&self.state).names.lookup_process.alias = Some((alias.clone(), ino));
                let moved = self.look_up(&join(dir, &alias));
                lock(&self.state).names.lookup_process.alias = None;
                self.invalidate_name(parent, &alias, None);
                moved?;
            }
            None => (),
        }
        if self.take_stale_name(parent, &name) {
            drop_name(parent, &name);
        }
        Ok(())
    }

    /// Follows `path` from the root through the names that the kernel has cached, and stops at the
    /// first one that is missing or stale.
    fn walk_cached(&self, path: &[u8]) -> Walked {
        let state = lock(&self.state);
        let mut at = InodeNo::ROOT;
        let mut dir = Vec::new();
        for name in path.split(|byte| *byte == b'/') {
            let Some(dentry) = state.names.dentries.get(at, name) else {
                return Walked::Uncached;
            };
            if dentry.is_stale {
                let name = (at, name.into());
                let ino = dentry.ino;
                return Walked::Stale { dir, name, ino };
            }
            at = dentry.ino;
            dir = join(&dir, name);
        }
        Walked::To(at)
    }

    /// Asks raftd for the path of `ino`, if it is a directory that the kernel can be made to follow.
    fn current_path(&self, ino: InodeNo) -> Option<Vec<u8>> {
        let state = lock(&self.state);
        let is_dir = state.inodes.is_dir(ino);
        if !is_dir || state.inodes.is_orphan(ino) || !state.names.lookup_process.takes_path() {
            return None;
        }
        drop(state);
        wait_for(|ticket, sender| {
            let op = FsOp::DirPath { ino };
            self.request_until(ticket.deadline, Cred::default(), op, move |_, response| {
                if let Ok(FsRep::Target(path)) = response.result {
                    let _ = sender.send(path);
                }
            });
        })
    }

    /// Has the lookup process look up `path`, which makes the kernel move a renamed directory
    /// there.  Fails only if the kernel has refused that move; a missing process or answer is no
    /// error.
    fn look_up(&self, path: &[u8]) -> Result<(), Locked> {
        let connection = lock(&self.state).names.lookup_process.connection.clone();
        match connection.and_then(|it| it.ask(path, STEP_TIMEOUT)) {
            Some(STALE) => Err(Locked),
            _ => Ok(()),
        }
    }

    /// Makes the kernel fetch the new owner of `ino`: chmod(2) and the like check against the cached
    /// one even if the attributes are invalid.  An expired name is enough for calls that use one.
    pub fn refresh_owner(&self, ino: InodeNo, expire_name: impl Fn(InodeNo, &[u8])) {
        // The kernel discards attributes that an invalidation overtakes.
        wait_for(|ticket, sender: mpsc::Sender<()>| {
            self.after_inode_notified(ino, ticket, |_, _| drop(sender));
        });
        let mut state = lock(&self.state);
        let names = Vec::from_iter(state.names.dentries.names(ino).cloned());
        let needs_stat = state.inodes.is_dir(ino) || state.may_be_open(ino) || !self.can_expire();
        drop(state);
        if self.can_expire() {
            names.iter().for_each(|(dir, name)| expire_name(*dir, name));
        }
        if needs_stat {
            self.look_up_cached(ino);
        }
    }

    /// Has the lookup process look `ino` up by the path at which the kernel has last found it.
    /// This is only an attempt: an unknown path or a failure is ignored.
    fn look_up_cached(&self, ino: InodeNo) {
        let _ = self.cached_path(b".", ino).map(|path| self.look_up(&path));
    }

    fn cached_path(&self, root: &[u8], ino: InodeNo) -> Option<Vec<u8>> {
        lock(&self.state).names.cached_path(root, ino)
    }
}
