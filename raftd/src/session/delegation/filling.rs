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

//! The directories that this node has just created and is still filling, and the newest files in
//! them.  Only changes to these may be acknowledged before their commit.
//!
//! A directory is being filled while it, or a directory beneath it, keeps reaching a new largest
//! number of entries.  Appending to a log, replacing a file, or creating and removing a lock file
//! is not growth.  An inode that has left the table never enters it again.

use crate::fs::inode_set::InodeSet;
use common::fs::InodeNo;
use std::collections::HashMap;

/// An inode is tracked for this many ticks (100 ms each) after its creation or last growth.
const LIFETIME: u64 = 6;
/// A delegation costs two log entries and a recall, so this many creations must come first.
const BULK: u32 = 8;
/// Once a directory's recorded path has this many bytes, paths beneath it start at that directory.
const PATH_MAX: usize = 1024;

/// Where a new inode is, for the report if a change to it is lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossPath {
    /// The existing directory in which the new tree was created.
    pub base: InodeNo,
    /// The directory that contains the inode.
    pub parent: InodeNo,
    /// Relative to `base`, with a leading slash.
    pub path: Vec<u8>,
}

/// A tracked inode: a new directory that this node is still filling, or a new file in one.
struct Growing {
    loss_path: LossPath,
    /// The tick at which the inode stops being tracked, unless it is a directory that grows first.
    until: u64,
    is_dir: bool,
    /// How far a directory's number of entries is below its peak.
    shrunk: u64,
}

#[derive(Default)]
pub struct Filling {
    entries: HashMap<InodeNo, Growing>,
    ticks: u64,
    /// Creations in these directories since the table was last empty.
    creations: u32,
}

impl Filling {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether this node has created enough in new directories to make a delegation worthwhile.
    pub fn is_bulk(&self) -> bool {
        self.creations >= BULK
    }

    /// Whether `ino` is a new directory that this node is still filling, or a new file in one.
    pub fn has(&self, ino: InodeNo) -> bool {
        self.entries.contains_key(&ino)
    }

    /// Whether all of `scope` is being filled, so that changes to it may be acknowledged early.
    pub fn covers(&self, scope: &InodeSet) -> bool {
        scope.inodes().all(|ino| self.has(ino))
    }

    /// The path to log if an acknowledged change to `ino` is lost; None unless `ino` is tracked.
    pub fn loss_path(&self, ino: InodeNo) -> Option<LossPath> {
        self.entries.get(&ino).map(|entry| entry.loss_path.clone())
    }

    /// The path to log if an acknowledged change to `name` in `dir` is lost; None unless `dir` is
    /// tracked.  To bound memory, it is relative to `dir` once the path of `dir` reaches PATH_MAX.
    pub fn loss_path_in(&self, dir: InodeNo, name: &[u8]) -> Option<LossPath> {
        let LossPath { base, path, .. } = &self.entries.get(&dir)?.loss_path;
        let (base, path) = if path.len() < PATH_MAX {
            (*base, path.as_slice())
        } else {
            (dir, [].as_slice())
        };
        Some(LossPath {
            base,
            parent: dir,
            path: [path, b"/", name].concat(),
        })
    }

    /// Records that this node has created `ino` as `name` in `parent`.  Tracks it for LIFETIME
    /// ticks if it is a directory, or a file in a new directory that is still being filled.
    pub fn note_created(&mut self, parent: InodeNo, name: &[u8], ino: InodeNo, is_dir: bool) {
        let loss_path = match self.loss_path_in(parent, name) {
            Some(loss_path) => loss_path,
            None if is_dir => LossPath {
                base: parent,
                parent,
                path: [b"/", name].concat(),
            },
            None => return,
        };
        self.note_added(parent);
        let entry = Growing {
            loss_path,
            until: self.ticks + LIFETIME,
            is_dir,
            shrunk: 0,
        };
        self.entries.insert(ino, entry);
    }

    /// Records a new name in `dir`.  Unless it only makes up for a removed one (`shrunk`), that is
    /// growth, which keeps `dir` and its ancestors tracked for another LIFETIME ticks.
    fn note_added(&mut self, mut dir: InodeNo) {
        let Some(entry) = self.entries.get_mut(&dir) else {
            return;
        };
        if entry.shrunk > 0 {
            entry.shrunk -= 1;
            return;
        }
        self.creations = self.creations.saturating_add(1);
        let until = self.ticks + LIFETIME;
        while let Some(entry) = self.entries.get_mut(&dir).filter(|e| e.until < until) {
            entry.until = until;
            dir = entry.loss_path.parent;
        }
    }

    /// Records that a name was removed from `dir`.  The next one added does not count as growth, so
    /// a lock file that comes and goes cannot keep the directory tracked as being filled.
    pub fn note_removed(&mut self, dir: InodeNo) {
        if let Some(entry) = self.entries.get_mut(&dir) {
            entry.shrunk += 1;
        }
    }

    /// Records that link(2) or rename(2) names `ino` as `name` in `dir`.  A tracked new file gets
    /// its new path, or leaves the table if `dir` is not tracked, since other nodes may now use it.
    /// Moving a tracked directory invalidates the recorded paths, so it clears the table.
    pub fn note_named(&mut self, ino: InodeNo, dir: InodeNo, name: &[u8]) {
        let loss_path = self.loss_path_in(dir, name);
        match (self.entries.get_mut(&ino), loss_path) {
            (None, _) => {}
            (Some(entry), _) if entry.is_dir => self.clear(),
            (Some(entry), Some(loss_path)) => entry.loss_path = loss_path,
            (Some(_), None) => drop(self.entries.remove(&ino)),
        }
    }

    /// Records an fsync(2) of `ino`.  A new directory is then taken to be finished, or a spool: it
    /// and its direct entries leave the table, so changes to them wait for their commit again.
    pub fn note_synced(&mut self, ino: InodeNo) {
        if self.entries.get(&ino).is_some_and(|entry| entry.is_dir) {
            self.entries
                .retain(|other, entry| *other != ino && entry.loss_path.parent != ino);
        }
    }

    /// Forgets all new directories and files, so that changes to them wait for their commit again.
    pub fn clear(&mut self) {
        self.entries = HashMap::new();
        self.creations = 0;
    }

    /// Advances time, and forgets the inodes whose creation or last growth is LIFETIME ticks old.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.entries.retain(|_, entry| entry.until > self.ticks);
        if self.is_empty() {
            self.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: InodeNo = InodeNo(1);
    const TOP: InodeNo = InodeNo(2);
    const SUB: InodeNo = InodeNo(3);
    const FILE: InodeNo = InodeNo(4);

    fn tree() -> Filling {
        let mut filling = Filling::default();
        filling.note_created(OLD, b"top", TOP, true);
        filling.note_created(TOP, b"sub", SUB, true);
        filling.note_created(SUB, b"file", FILE, false);
        filling
    }

    #[test]
    fn only_new_directories_are_filled() {
        let mut filling = tree();
        filling.note_created(OLD, b"lock", InodeNo(5), false);
        assert!(filling.covers(&InodeSet::of([TOP, SUB, FILE])));
        assert!(!filling.has(OLD) && !filling.has(InodeNo(5)));
        assert!(!filling.covers(&InodeSet::all()) && !filling.is_bulk());
        let loss_path = filling.loss_path(FILE).unwrap();
        assert_eq!((loss_path.base, loss_path.parent), (OLD, SUB));
        assert_eq!(loss_path.path, b"/top/sub/file");
    }

    #[test]
    fn growth_keeps_ancestor_directories_but_not_files() {
        let mut filling = tree();
        filling.note_created(TOP, b"done", InodeNo(5), true);
        for n in 10..10 + 3 * LIFETIME {
            filling.note_created(SUB, b"more", InodeNo(n), false);
            filling.tick();
        }
        assert!(filling.has(TOP) && filling.has(SUB) && filling.is_bulk());
        assert!(!filling.has(FILE) && !filling.has(InodeNo(5)));
        (0..LIFETIME).for_each(|_| filling.tick());
        assert!(filling.is_empty() && !filling.is_bulk());
    }

    #[test]
    fn a_lock_file_does_not_count_as_growth() {
        let mut filling = tree();
        for n in 10..10 + LIFETIME {
            filling.note_created(SUB, b"lock", InodeNo(n), false);
            filling.note_removed(SUB);
            filling.tick();
        }
        assert!(!filling.has(SUB) && !filling.has(TOP));
    }

    #[test]
    fn publishing_or_syncing_ends_filling() {
        let mut filling = tree();
        filling.note_named(FILE, TOP, b"moved");
        assert_eq!(filling.loss_path(FILE).unwrap().path, b"/top/moved");
        filling.note_named(FILE, OLD, b"published");
        assert!(!filling.has(FILE) && filling.has(SUB));
        filling.note_named(TOP, OLD, b"live");
        assert!(filling.is_empty());

        let mut filling = tree();
        filling.note_synced(FILE);
        assert!(filling.has(FILE));
        filling.note_synced(SUB);
        assert!(!filling.has(SUB) && !filling.has(FILE) && filling.has(TOP));
    }

    #[test]
    fn paths_are_bounded() {
        let mut filling = Filling::default();
        for n in 1..5000 {
            filling.note_created(InodeNo(n), b"deeper", InodeNo(n + 1), true);
            assert!(filling.loss_path(InodeNo(n + 1)).unwrap().path.len() < PATH_MAX + 8);
        }
    }
}
