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

//! Tells whether an applied entry may have changed the trees that a hook watches.
//!
//! The walk registers each inode and each path component in the view in which it reads them.  So a
//! change is either seen by the walk or reported afterwards.  A new file is noticed through its
//! directory, and a renamed ancestor through its name.

use crate::fs::Change;
use crate::util::Mutex;
use common::fs::{InodeNo, NAME_MAX};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use tokio::sync::Notify;

/// The most inodes, and the most names, remembered for one hook.  With more, every change causes
/// a walk.
pub const INODES_MAX: usize = 100_000;

#[derive(Default)]
pub struct Watch {
    filter: Mutex<Filter>,
    woken: Notify,
}

#[derive(Default)]
struct Filter {
    /// The inodes at and below the watched paths.
    inodes: HashSet<InodeNo>,
    /// The components of the watched paths and of the targets of links, by directory.
    names: BTreeMap<InodeNo, BTreeSet<Vec<u8>>>,
    name_count: usize,
    /// The roots of the mounts through which paths are resolved.
    roots: BTreeSet<InodeNo>,
    /// Some inodes or names are missing.
    is_incomplete: bool,
    displaced: u64,
    local_changes: u64,
}

impl Filter {
    /// Whether `change` concerns a watched inode, a name on a watched path, or the root of a mount.
    /// Also counts in `displaced` each such name that loses its inode.
    fn examine_change(&mut self, change: &Change) -> bool {
        match change {
            Change::Inode { ino, .. } => self.inodes.contains(ino),
            Change::Entry { parent, name, lost } => {
                let is_on_path = self.names.get(parent).is_some_and(|n| n.contains(name));
                let was_root = lost.is_some_and(|ino| self.roots.contains(&ino));
                self.displaced += u64::from(is_on_path && lost.is_some());
                is_on_path || was_root
            }
            _ => false,
        }
    }
}

impl Watch {
    /// Wakes the hook if the `changes` of an applied entry may concern it.  `is_local` says that a
    /// mount of this node has requested the entry.
    pub fn applied(&self, changes: &[Change], is_local: bool) {
        let mut filter = self.filter.lock();
        // Not `any`: `examine_change` must see every change, because it counts some of them.
        let is_match = changes.iter().filter(|c| filter.examine_change(c)).count() > 0;
        filter.local_changes += u64::from(is_match && is_local);
        if is_match || filter.is_incomplete && !changes.is_empty() {
            self.wake();
        }
    }

    pub fn wake(&self) {
        self.woken.notify_one();
    }

    /// Waits for a possible change since the last such wait.
    pub async fn wait_woken(&self) {
        self.woken.notified().await;
    }

    /// Forgets the registered inodes and names, at the start of a walk that registers them again.
    pub fn clear(&self) {
        let mut filter = self.filter.lock();
        filter.inodes.clear();
        filter.names.clear();
        filter.name_count = 0;
        filter.roots.clear();
        filter.is_incomplete = false;
    }

    /// Registers `ino`, so that a change to it wakes the hook.  Beyond `INODES_MAX`, every change
    /// does.
    pub fn add_inode(&self, ino: InodeNo) {
        let mut filter = self.filter.lock();
        if filter.inodes.len() < INODES_MAX {
            filter.inodes.insert(ino);
        } else {
            filter.is_incomplete = true;
        }
    }

    /// Registers the entry `name` in `dir`, so that a change to it wakes the hook.  Beyond
    /// `INODES_MAX` names, every change does.
    pub fn add_name(&self, dir: InodeNo, name: &[u8]) {
        // The target of a link can have a longer component, but no directory entry can.
        if name.len() > NAME_MAX {
            return;
        }
        let mut filter = self.filter.lock();
        if filter.name_count == INODES_MAX {
            filter.is_incomplete = true;
        } else if filter.names.entry(dir).or_default().insert(name.into()) {
            filter.name_count += 1;
        }
    }

    /// Registers the root directory of a mount, so that the hook is woken if that loses its name.
    pub fn add_root(&self, root: InodeNo) {
        self.filter.lock().roots.insert(root);
    }

    /// Records that the walk could not read a part of the trees.
    pub fn set_incomplete(&self) {
        self.filter.lock().is_incomplete = true;
    }

    /// Whether the registered inodes or names have reached `INODES_MAX`.
    pub fn is_full(&self) -> bool {
        let filter = self.filter.lock();
        filter.inodes.len().max(filter.name_count) == INODES_MAX
    }

    /// How often a component of a watched path has lost its inode.  An ancestor that is renamed and
    /// renamed back leaves no other trace, although a command may have missed its files meanwhile.
    pub fn displaced(&self) -> u64 {
        self.filter.lock().displaced
    }

    /// How many entries from this node's mounts have changed the watched trees.
    pub fn local_changes(&self) -> u64 {
        self.filter.lock().local_changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn wakes(watch: &Watch, change: Change) -> bool {
        watch.applied(&[change], false);
        watch.wait_woken().now_or_never().is_some()
    }

    fn write(ino: u64) -> Change {
        let ino = InodeNo(ino);
        let data = Some(0..1);
        let version = 1;
        Change::Inode { ino, data, version }
    }

    fn create(parent: u64, name: &str) -> Change {
        let parent = InodeNo(parent);
        let name = name.into();
        let lost = None;
        Change::Entry { parent, name, lost }
    }

    #[test]
    fn unrelated_changes_cause_no_walk() {
        let watch = Watch::default();
        watch.add_name(InodeNo(1), b"ssl");
        watch.add_inode(InodeNo(7));
        assert!(wakes(&watch, write(7)) && wakes(&watch, create(1, "ssl")));
        for change in [write(1), write(8), create(1, "www"), create(2, "ssl")] {
            assert!(!wakes(&watch, change));
        }
    }

    #[test]
    fn an_impossible_name_takes_no_memory() {
        let watch = Watch::default();
        watch.add_name(InodeNo(1), &[b'a'; NAME_MAX]);
        watch.add_name(InodeNo(1), &[b'a'; NAME_MAX + 1]);
        assert_eq!(watch.filter.lock().name_count, 1);
    }

    #[test]
    fn too_many_names_pass_everything() {
        let watch = Watch::default();
        (0..=INODES_MAX as u64).for_each(|dir| watch.add_name(InodeNo(dir), b"a"));
        assert!(watch.is_full() && wakes(&watch, create(INODES_MAX as u64, "a")));
        watch.clear();
        assert!(!watch.is_full());
    }

    #[test]
    fn a_full_filter_passes_everything() {
        let watch = Watch::default();
        (0..=INODES_MAX as u64).for_each(|ino| watch.add_inode(InodeNo(ino)));
        assert!(watch.is_full() && wakes(&watch, write(INODES_MAX as u64)));
        watch.clear();
        assert!(!wakes(&watch, write(INODES_MAX as u64)));
    }
}
