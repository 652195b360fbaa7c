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

//! Finds the mounts below a directory, which Linux detaches if a lookup of its dentry fails.
//!
//! The table of dentries gets a moved directory's new name with the reply to its lookup, but the
//! kernel may then refuse the move (follow.rs).  fused would fail a lookup of the old name, under
//! which the kernel still has the directory and its mounts.  So while a directory is being followed,
//! the kernel's mount table corrects the table of dentries.

use super::dentry_table::{CachedDentry, Name};
use super::follow::join;
use crate::ops::{Dentry, Ops, State};
use crate::util::lock;
use common::fs::InodeNo;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long an old name may keep resolving for the sake of the mounts below it.
const PATIENCE: Duration = Duration::from_secs(10);

/// The directories that have yet to be followed after a remote rename, by their old names.
#[derive(Default)]
pub struct RenamedDirs(HashMap<Name, (InodeNo, Instant)>);

impl RenamedDirs {
    /// If several directories lose a name in turn, the kernel has the first one there.
    pub(in crate::ops::names) fn insert(&mut self, from: Dentry, dir: InodeNo) {
        if self.get(from).is_none() {
            let name = (from.parent, from.name.into());
            self.0.insert(name, (dir, Instant::now()));
        }
    }

    pub(super) fn remove(&mut self, dir: InodeNo) {
        self.0.retain(|_, (ino, _)| *ino != dir);
    }

    pub(super) fn contains(&self, dir: InodeNo) -> bool {
        self.0.values().any(|(ino, _)| *ino == dir)
    }

    /// The directory that has lost the name `from`, unless `PATIENCE` has passed since.
    fn get(&self, from: Dentry) -> Option<InodeNo> {
        // This spares most lookups a copy of their name.
        (!self.0.is_empty()).then_some(())?;
        let (dir, since) = self.0.get(&(from.parent, from.name.into()))?;
        (since.elapsed() < PATIENCE).then_some(*dir)
    }
}

impl State {
    /// The directory that has lost the name `at`, if the table of dentries has it elsewhere already.
    fn departed_dir(&self, at: Dentry) -> Option<InodeNo> {
        let dir = self.names.gates.renamed.get(at)?;
        let is_vacant = self.names.target(at.parent, at.name).is_none();
        (is_vacant && self.inodes.is_known(dir)).then_some(dir)
    }
}

impl Ops {
    /// Finds a mount at or below the directory `ino`, in the mount namespace of dfsd.
    pub(in crate::ops) fn find_mount(&self, ino: InodeNo) -> Option<Vec<u8>> {
        lock(&self.state).inodes.is_dir(ino).then_some(())?;
        self.find_mount_on(ino)
    }

    /// Like `find_mount`, for an inode of any type.
    pub(in crate::ops) fn find_mount_on(&self, ino: InodeNo) -> Option<Vec<u8>> {
        self.mount_within(&self.full_path(ino)?)
    }

    fn full_path(&self, ino: InodeNo) -> Option<Vec<u8>> {
        let point = self.mount.point.as_os_str().as_encoded_bytes();
        lock(&self.state).names.cached_path(point, ino)
    }

    /// Records the stale name `at` again, if mounts show that the kernel has refused to move its
    /// directory.  Call this before deciding what a lookup of that name finds.
    pub(in crate::ops) fn restore_unmoved(&self, at: Dentry) {
        if lock(&self.state).departed_dir(at).is_none() {
            return;
        }
        let path = self.full_path(at.parent).map(|dir| join(&dir, at.name));
        if path.and_then(|path| self.mount_within(&path)).is_none() {
            return;
        }
        let mut state = lock(&self.state);
        if let Some(ino) = state.departed_dir(at) {
            let dentry = CachedDentry {
                ino,
                index: 0,
                is_stale: true,
            };
            state.names.dentries.place(at.parent, at.name, dentry);
        }
    }

    /// Whether the stale name `at` must stay until the next attempt, because its directory has mounts below it.
    pub(super) fn must_keep_for_mounts(&self, at: Dentry) -> bool {
        self.restore_unmoved(at);
        let state = lock(&self.state);
        let dir = state.names.gates.renamed.get(at);
        let dir = dir.filter(|dir| state.names.target(at.parent, at.name) == Some(*dir));
        drop(state);
        dir.and_then(|dir| self.find_mount(dir)).is_some()
    }

    /// Ends the lookup process's revalidation of `at` (gate.rs), if the kernel has moved that dentry
    /// and its mounts meanwhile.  Returns whether it has.
    pub(in crate::ops::names) fn end_late_revalidation(&self, at: Dentry) -> bool {
        let mut state = lock(&self.state);
        let dir = state.departed_dir(at);
        let dir = dir.filter(|_| state.names.gates.needs_revalidation(at));
        drop(state);
        let has_moved = dir.and_then(|dir| self.find_mount(dir)).is_some();
        if has_moved {
            lock(&self.state).names.gates.note_reply(at);
        }
        has_moved
    }
}
