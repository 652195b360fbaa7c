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

//! Walks a live tree in the order of its removal: each directory follows its entries.
//!
//! The walk holds one page of entries for each level.  It lists by inode number, so it never follows
//! a symbolic link, but it stays in a directory that is moved away until `prune` notices that.

use super::{Entries, Handle, Writer};
use crate::files::report::Outcome;
use crate::files::session::unexpected_reply;
use common::fs::{FsError, InodeNo, S_IFDIR};
use common::msg::{FsOp, FsRep};

pub struct Postorder {
    /// The directory that has the top of the tree.
    parent: Handle,
    levels: Vec<Level>,
    /// The names of `levels`, each after a slash.
    path: Vec<u8>,
    /// The number of levels that `prune` has found in place since `expire`.
    verified: usize,
}

/// A directory that the walk is in.
struct Level {
    ino: InodeNo,
    handle: Handle,
    name: Vec<u8>,
    entries: Entries,
}

/// The entry `name` of `dir`.
pub struct Visit {
    pub dir: Handle,
    pub name: Vec<u8>,
    pub ino: InodeNo,
    /// For a directory, this is the `dir` of its entries.
    pub inode: Handle,
    pub is_dir: bool,
}

impl Postorder {
    /// Starts at the directory `ino`, which is the entry `name` of `parent`.
    pub fn new(parent: &Handle, name: &[u8], ino: InodeNo) -> Postorder {
        let mut walk = Postorder {
            parent: parent.clone(),
            levels: Vec::new(),
            path: Vec::new(),
            verified: 0,
        };
        walk.enter(name.into(), ino);
        walk
    }

    /// The path from `parent` to the `dir` of the last visit, with a slash before each name.
    pub fn path(&self) -> &[u8] {
        &self.path
    }

    pub fn depth(&self) -> usize {
        self.levels.len()
    }

    /// Returns the next entry.  The last one is the top of the tree.
    pub fn next(&mut self, writer: &mut Writer) -> Outcome<Option<Visit>> {
        while let Some(level) = self.levels.last_mut() {
            match level.entries.next(writer)? {
                Some(entry) if entry.kind == S_IFDIR => self.enter(entry.name, entry.ino),
                Some(entry) => {
                    return Ok(Some(Visit {
                        dir: level.handle.clone(),
                        name: entry.name,
                        ino: entry.ino,
                        inode: entry.ino.into(),
                        is_dir: false,
                    }));
                }
                None => break,
            }
        }
        Ok(self.leave().map(|level| Visit {
            dir: self.dir_of(self.depth()).clone(),
            name: level.name,
            ino: level.ino,
            inode: level.handle,
            is_dir: true,
        }))
    }

    /// Makes the next `prune` check all levels again.
    pub fn expire(&mut self) {
        self.verified = 0;
    }

    /// Leaves the directories that are no longer where the walk has found them, without visiting
    /// them.  Returns whether there were any.
    pub fn prune(&mut self, writer: &mut Writer) -> Outcome<bool> {
        while let Some(level) = self.levels.get(self.verified) {
            let parent = writer.resolve(self.dir_of(self.verified))?;
            let name = level.name.clone();
            match writer.call(FsOp::Lookup { parent, name })? {
                Ok(FsRep::Entry { attr, .. }) if attr.ino == level.ino => self.verified += 1,
                Ok(FsRep::Entry { .. }) | Err(FsError::NotFound | FsError::Stale) => break,
                Ok(_) => return Err(unexpected_reply()),
                Err(e) => return Err(writer.failure(e)),
            }
        }
        let has_moved = self.depth() > self.verified;
        while self.depth() > self.verified {
            self.leave();
        }
        Ok(has_moved)
    }

    /// The directory that has the level with this number.
    fn dir_of(&self, number: usize) -> &Handle {
        let above = number.checked_sub(1).and_then(|it| self.levels.get(it));
        above.map_or(&self.parent, |level| &level.handle)
    }

    fn enter(&mut self, name: Vec<u8>, ino: InodeNo) {
        self.path.push(b'/');
        self.path.extend(&name);
        self.levels.push(Level {
            ino,
            handle: ino.into(),
            name,
            entries: Entries::until_removed(ino),
        });
    }

    fn leave(&mut self) -> Option<Level> {
        let level = self.levels.pop()?;
        self.path.truncate(self.path.len() - level.name.len() - 1);
        self.verified = self.verified.min(self.depth());
        Some(level)
    }
}
