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

//! What OpenBSD's kernel believes about directories: which have a vnode, and where ".." leads.
//!
//! The kernel looks a directory up in these steps, with the parent locked throughout:
//!
//! 1. It sends LOOKUP.  Its thread is now the *finder* of the directory.
//! 2. For rmdir(2) and rename(2), it checks that the parent is writable.  If not, it sends FORGET
//!    for that one lookup, and stops.
//! 3. It locks the vnode, which may take long.  If there is none, it creates one and sends GETATTR.
//! 4. It stores the parent's inode number in the vnode.
//!
//! Only the finder's next request shows that step 4 is done, and some calls send none.  So a
//! directory that has moved can have several possible parents.

use crate::state::saved::{Fact, Saved};
use common::fs::InodeNo;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A finder can be overtaken by a later one for this long.
const OVERTAKEN_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub struct Finder {
    pub thread: u32,
    /// When it got the reply to its LOOKUP.
    pub at: Instant,
    /// It has sent a request for the directory since.
    pub has_arrived: bool,
}

/// A directory to which ".." may lead.
pub struct Link {
    pub parent: InodeNo,
    /// The last finder.  The lock of the parent shows that earlier ones are done.
    pub finder: Option<Finder>,
    saved: Saved,
}

impl Link {
    /// The thread that last looked the directory up in this parent, if it has sent no request for
    /// the directory since.  It may then still hold the parent's lock and wait for the vnode.
    pub fn waiting_finder(&self) -> Option<Finder> {
        self.finder.filter(|finder| !finder.has_arrived)
    }

    /// Whether `thread` has looked the directory up in this parent, and has sent no request for it
    /// since.
    fn awaits(&self, thread: u32) -> bool {
        self.waiting_finder().is_some_and(|f| f.thread == thread)
    }
}

#[derive(Default)]
struct Dir {
    /// The newest is last.
    links: Vec<Link>,
    /// The number of links to this directory.
    children: usize,
    /// Its lookup count is positive.
    is_known: bool,
    has_vnode: bool,
}

impl Dir {
    /// Stores each possible parent of this directory, `ino`, in the saved state for a successor.
    fn save(&mut self, ino: InodeNo) {
        let known = self.is_known;
        let new = !self.has_vnode;
        for link in &mut self.links {
            let parent = link.parent;
            link.saved = Fact::Parent {
                ino,
                parent,
                known,
                new,
            }
            .save();
        }
    }
}

/// The vnode for which the kernel has sent a GETATTR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vnode {
    /// That of the root or of a file, or one that existed before.
    Existing,
    /// Created by a lookup, which has the parent locked.
    New,
    /// Created for "..".  It has no type, and stays locked until the machine is reset.
    Untyped,
}

/// The directories that the kernel knows, and their ancestors.
#[derive(Default)]
pub struct DirTree {
    dirs: HashMap<InodeNo, Dir>,
}

impl DirTree {
    /// Whether `ino` is a directory with a recorded parent, which excludes the root.
    pub fn contains(&self, ino: InodeNo) -> bool {
        !self.links(ino).is_empty()
    }

    pub fn inodes(&self) -> impl Iterator<Item = InodeNo> + '_ {
        self.dirs.keys().copied()
    }

    /// The parents to which ".." in `ino` may lead, the newest last.
    pub fn links(&self, ino: InodeNo) -> &[Link] {
        self.dirs.get(&ino).map_or(&[], |dir| &dir.links)
    }

    /// The newest parent.
    pub fn parent(&self, ino: InodeNo) -> Option<InodeNo> {
        self.links(ino).last().map(|link| link.parent)
    }

    /// False if the vnode is known to be reclaimed.  The kernel sends no FORGET for the root.
    pub fn may_have_vnode(&self, ino: InodeNo) -> bool {
        ino == InodeNo::ROOT || self.dirs.get(&ino).is_some_and(|dir| dir.has_vnode)
    }

    /// `ino` and its ancestors.  Remote renames can leave a cycle, so the root may be missing.
    pub fn upward(&self, ino: InodeNo) -> impl Iterator<Item = InodeNo> + '_ {
        std::iter::successors(Some(ino), |at| self.parent(*at)).take(self.dirs.len() + 1)
    }

    /// Whether the recorded parents of `ino` lead up to the root.
    pub fn has_path(&self, ino: InodeNo) -> bool {
        self.upward(ino).any(|at| at == InodeNo::ROOT)
    }

    /// Makes `parent` the newest parent of `ino`.  Returns whether that is a change.
    pub fn set_parent(&mut self, ino: InodeNo, parent: InodeNo) -> bool {
        if ino == InodeNo::ROOT || self.parent(ino) == Some(parent) {
            return false;
        }
        let dir = self.dirs.entry(ino).or_default();
        if let Some(at) = dir.links.iter().position(|link| link.parent == parent) {
            let link = dir.links.remove(at);
            dir.links.push(link);
            return true;
        }
        dir.links.push(Link {
            parent,
            finder: None,
            saved: Saved::default(),
        });
        dir.save(ino);
        self.dirs.entry(parent).or_default().children += 1;
        true
    }

    /// Adopts a link of the predecessor.
    pub fn restore(&mut self, ino: InodeNo, parent: InodeNo, is_known: bool, has_vnode: bool) {
        let dir = self.dirs.entry(ino).or_default();
        dir.is_known = is_known;
        dir.has_vnode = has_vnode;
        self.set_parent(ino, parent);
    }

    /// Records that the LOOKUP or MKDIR of `thread` has found `ino` in `parent`.  Returns whether
    /// the parent is new.
    pub fn note_lookup(&mut self, ino: InodeNo, parent: InodeNo, thread: u32, at: Instant) -> bool {
        let is_new = self.set_parent(ino, parent);
        let dir = self.dirs.entry(ino).or_default();
        if let Some(link) = dir.links.last_mut() {
            link.finder = Some(Finder {
                thread,
                at,
                has_arrived: false,
            });
        }
        if !std::mem::replace(&mut dir.is_known, true) {
            dir.save(ino);
        }
        is_new
    }

    /// Whether a thread that has locked `parent` might wait forever for `ino`, because the holder
    /// of that waits for `parent`.  Remote renames have then exchanged their positions.
    pub fn would_deadlock(&self, parent: InodeNo, ino: InodeNo) -> bool {
        let mut awaited = vec![parent];
        let mut held = Vec::new();
        while let Some(dir) = awaited.pop() {
            for link in self.links(dir) {
                if link.waiting_finder().is_some() && !held.contains(&link.parent) {
                    held.push(link.parent);
                    awaited.push(link.parent);
                }
            }
        }
        held.contains(&ino)
    }

    /// Records a GETATTR of `ino` by `thread`, and returns whether the vnode existed before, or
    /// else how the kernel has come to create it.
    pub fn note_getattr(&mut self, ino: InodeNo, thread: u32, now: Instant) -> Vnode {
        let Some(dir) = self.dirs.get_mut(&ino).filter(|dir| !dir.links.is_empty()) else {
            return Vnode::Existing;
        };
        let vnode = match (dir.has_vnode, dir.is_known) {
            (true, _) => Vnode::Existing,
            (false, true) => Vnode::New,
            (false, false) => Vnode::Untyped,
        };
        if !std::mem::replace(&mut dir.has_vnode, true) {
            dir.save(ino);
        }
        self.note_arrival(ino, thread, now);
        vnode
    }

    /// Records a request which shows that the lookup of `ino` by `thread` is complete.  The kernel
    /// has then stored that thread's parent for "..", so older parents are dropped, unless a recent
    /// lookup through them may still complete.
    pub fn note_arrival(&mut self, ino: InodeNo, thread: u32, now: Instant) {
        let Some(dir) = self.dirs.get_mut(&ino) else {
            return;
        };
        let Some(at) = dir.links.iter().position(|link| link.awaits(thread)) else {
            return;
        };
        if let Some(finder) = dir.links.get_mut(at).and_then(|link| link.finder.as_mut()) {
            finder.has_arrived = true;
        }
        let is_over = |link: &mut Link| {
            let finder = link.waiting_finder();
            finder.is_none_or(|finder| finder.at + OVERTAKEN_MAX < now)
        };
        let outdated = dir.links.extract_if(..at, is_over).collect();
        self.unlink(outdated);
    }

    /// Records that `thread` has sent a FORGET for `count` lookups.  `is_known`: others remain.
    pub fn note_forget(&mut self, ino: InodeNo, thread: u32, count: u64, is_known: bool) {
        let Some(dir) = self.dirs.get_mut(&ino) else {
            return;
        };
        // A vnode that its finder has locked without a GETATTR has had another lookup before.
        let mut links = dir.links.iter_mut();
        match links.find(|link| count == 1 && link.awaits(thread)) {
            Some(refused) => refused.finder = None,
            None => dir.has_vnode = false,
        }
        dir.is_known = is_known;
        dir.save(ino);
        let links = self.remove_if_unused(ino);
        self.unlink(links);
    }

    /// Removes `ino` if the kernel has forgotten it and it is no recorded directory's parent.
    /// Returns its links to its own parents, which the caller must pass to `unlink`.
    fn remove_if_unused(&mut self, ino: InodeNo) -> Vec<Link> {
        let is_unused = |dir: &Dir| !dir.is_known && !dir.has_vnode && dir.children == 0;
        if self.dirs.get(&ino).is_some_and(is_unused) {
            self.dirs.remove(&ino).unwrap_or_default().links
        } else {
            Vec::new()
        }
    }

    /// Drops `links`, and the ancestors that only they have kept.
    fn unlink(&mut self, mut links: Vec<Link>) {
        while let Some(Link { parent, .. }) = links.pop() {
            if let Some(dir) = self.dirs.get_mut(&parent) {
                dir.children = dir.children.saturating_sub(1);
            }
            links.extend(self.remove_if_unused(parent));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: InodeNo = InodeNo::ROOT;
    const A: InodeNo = InodeNo(2);
    const B: InodeNo = InodeNo(3);

    fn walk(tree: &mut DirTree, parent: InodeNo, ino: InodeNo) -> Vnode {
        tree.note_lookup(ino, parent, 1, Instant::now());
        tree.note_getattr(ino, 1, Instant::now())
    }

    #[test]
    fn a_refused_lookup_leaves_the_vnode() {
        let mut tree = DirTree::default();
        let now = Instant::now();
        assert_eq!(walk(&mut tree, ROOT, A), Vnode::New);
        tree.note_lookup(A, ROOT, 2, now);
        tree.note_forget(A, 2, 1, true);
        assert_eq!(tree.note_getattr(A, 1, now), Vnode::Existing);

        // Another thread reclaims the vnode between the steps of a lookup.
        tree.note_lookup(A, ROOT, 2, now);
        tree.note_forget(A, 3, 1, true);
        assert_eq!(tree.note_getattr(A, 2, now), Vnode::New);
    }

    #[test]
    fn an_ancestor_stays_until_its_children_are_forgotten() {
        let mut tree = DirTree::default();
        walk(&mut tree, ROOT, A);
        walk(&mut tree, A, B);
        tree.note_forget(A, 1, 1, false);
        assert!(tree.has_path(B) && !tree.may_have_vnode(A));
        assert_eq!(tree.note_getattr(A, 1, Instant::now()), Vnode::Untyped);
        tree.note_forget(A, 1, 1, false);
        tree.note_forget(B, 1, 1, false);
        assert_eq!(tree.inodes().count(), 0);
    }

    #[test]
    fn the_old_parent_counts_until_the_finder_arrives() {
        let mut tree = DirTree::default();
        let now = Instant::now();
        let parents = |tree: &DirTree| Vec::from_iter(tree.links(B).iter().map(|l| l.parent));
        walk(&mut tree, ROOT, A);
        walk(&mut tree, A, B);
        tree.note_lookup(B, ROOT, 2, now);
        tree.note_getattr(B, 1, now);
        assert_eq!(parents(&tree), [A, ROOT]);
        tree.note_getattr(B, 2, now);
        assert_eq!(parents(&tree), [ROOT]);
    }
}
