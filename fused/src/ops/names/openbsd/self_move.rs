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

//! Refuses to move a directory below itself, as `mv * archive/2026/` tries, before OpenBSD hangs.
//!
//! rename(2) locks the target's directory and then the source, while a lookup locks downward.  The
//! two deadlock before RENAME is sent, so fused recognizes the call by its earlier requests.  Each
//! name in a path is preceded by a GETATTR of its directory, for the search permission.  "." and
//! ".." need no more; any other name gets a LOOKUP.  After the last name of each of rename's paths,
//! the kernel checks the write permission with another GETATTR of the same directory:
//!
//! ```text
//! rename("a", "a/b/a")    GETATTR .    LOOKUP a    GETATTR .    the source
//!                         GETATTR .    LOOKUP a
//!                         GETATTR a    LOOKUP b
//!                         GETATTR b    LOOKUP a    GETATTR b    fails with EINVAL
//! ```
//!
//! Other calls can send such requests too, so fused refuses only if they form one unbroken walk of
//! a thread, and the two last names are equal, as when mv(1) moves into a directory.  Even so,
//! `access("./a", F_OK)` directly followed by `mkdir("./a/b/a")` cannot be told from a rename, and
//! is refused once.  A move below itself under another name, and two crossed moves, can still hang.

use super::dir_tree::{DirTree, Vnode};
use crate::ops::names::Names;
use crate::ops::{Dentry, Ops};
use crate::util::lock;
use common::fs::InodeNo;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// A request other than GETATTR, as far as it matters for a walk.
#[derive(Clone, Copy)]
pub enum Step<'a> {
    Lookup(Dentry<'a>),
    Readlink,
    Forget(InodeNo),
    /// A request that no walk sends.
    Other,
}

#[derive(Clone, Copy)]
struct Lookup {
    dir: InodeNo,
    name_hash: u64,
    /// The result, if it is a directory.
    found: Option<InodeNo>,
}

/// How far a thread has come in what may be the path of a rename's target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// At the start of the path or of a symbolic link's contents, which can be in any directory.
    Start,
    /// In this directory, after its GETATTR.
    In(InodeNo),
    /// At a name that is no directory, so the walk goes on only if it is a symbolic link.
    Leaf,
}

/// A directory that a thread may be moving.
#[derive(Clone, Copy)]
struct Source {
    ino: InodeNo,
    name_hash: u64,
    position: Position,
}

/// What the recent requests of one thread say about a rename.
#[derive(Default)]
pub struct RenameWalk {
    /// The last request, if it was a LOOKUP.
    lookup: Option<Lookup>,
    source: Option<Source>,
}

impl RenameWalk {
    fn note_step(&mut self, step: Step) {
        match step {
            Step::Lookup(at) => {
                let position = Position::In(at.parent);
                self.source.take_if(|source| source.position != position);
                let hasher = BuildHasherDefault::<DefaultHasher>::default();
                self.lookup = Some(Lookup {
                    dir: at.parent,
                    name_hash: hasher.hash_one(at.name),
                    found: None,
                });
            }
            Step::Readlink => {
                self.lookup = None;
                if let Some(source) = &mut self.source {
                    source.position = Position::Start;
                }
            }
            // A FORGET of the source shows that the kernel has denied the write permission.  Any
            // other comes from reclaiming a vnode, which a walk does if it needs a new one.
            Step::Forget(ino) => self.source = self.source.filter(|source| source.ino != ino),
            Step::Other => *self = RenameWalk::default(),
        }
    }

    /// Records that the thread's LOOKUP has found the directory `ino`.
    pub(super) fn note_found(&mut self, ino: InodeNo) {
        if let Some(lookup) = &mut self.lookup {
            lookup.found = Some(ino);
        }
    }

    /// Records a GETATTR of `ino`.  Returns whether it ends the walk to a target below the source.
    fn note_getattr(&mut self, tree: &DirTree, ino: InodeNo, vnode: Vnode) -> bool {
        let lookup = self.lookup.take();
        let source = self.source.take();
        // The first GETATTR of a vnode checks no permission, and must never fail.
        let checked = lookup.filter(|lookup| lookup.dir == ino && vnode == Vnode::Existing);
        let Some(Lookup {
            name_hash, found, ..
        }) = checked
        else {
            self.source = source.and_then(|source| source.advance(tree, lookup, ino, vnode));
            return false;
        };
        // The kernel itself refuses a target directly in the source.
        let is_above = |source: Source| tree.upward(ino).skip(1).any(|dir| dir == source.ino);
        if source.is_some_and(|source| source.name_hash == name_hash && is_above(source)) {
            return true;
        }
        self.source = found.map(|ino| Source {
            ino,
            name_hash,
            position: Position::Start,
        });
        false
    }
}

impl Source {
    /// Follows the walk to a GETATTR of `ino`, which `lookup` may have preceded.  None if no single
    /// path leads there, so that the thread has begun another call.
    fn advance(
        self,
        tree: &DirTree,
        lookup: Option<Lookup>,
        ino: InodeNo,
        vnode: Vnode,
    ) -> Option<Source> {
        let is_parent_of = |dir| tree.links(dir).iter().any(|link| link.parent == ino);
        let position = match (lookup.map(|lookup| lookup.found), self.position) {
            (Some(Some(found)), _) if found == ino => Position::In(ino),
            // A new symbolic link gets a GETATTR before its READLINK.
            (Some(None), _) => Position::Leaf,
            // A new source gets one after the check of its directory.
            (None, Position::Start) if vnode == Vnode::New => Position::Start,
            (None, Position::Start) => Position::In(ino),
            (None, Position::In(dir)) if dir == ino || is_parent_of(dir) => Position::In(ino),
            _ => return None,
        };
        Some(Source { position, ..self })
    }
}

impl Names {
    /// Records a GETATTR of `ino` by `thread`.  Returns whether it must fail with EINVAL, because
    /// the thread is about to move a directory below itself.
    pub(super) fn is_self_move(&mut self, thread: u32, ino: InodeNo, vnode: Vnode) -> bool {
        let tree = &self.open_parents.tree;
        let walk = self.walks.get(thread);
        walk.is_some_and(|walk| walk.rename.note_getattr(tree, ino, vnode))
    }
}

impl Ops {
    /// Records a request of `thread` on OpenBSD, in the order of the device.
    pub fn note_step(&self, thread: u32, step: Step) {
        let walks = &mut lock(&self.state).names.walks;
        let walk = match step {
            Step::Lookup(_) => Some(walks.entry(thread)),
            _ => walks.get(thread),
        };
        if let Some(walk) = walk {
            walk.rename.note_step(step);
        }
    }
}
