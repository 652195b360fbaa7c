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

//! Pins the parents of the directories in use, to avoid a hang in OpenBSD's kernel.
//!
//! That kernel resolves ".." itself, by the inode number of the directory in which it found the
//! child.  If it has reclaimed that vnode meanwhile, it creates one without a type, returns EIO and
//! leaves it locked, which soon hangs the machine.  But it first sends a GETATTR for the child, to
//! check search permission.  fused defers that reply until dfsd's lookup process (src/lookup.rs)
//! has opened the parent, which keeps its vnode alive.  The paths that it sends to that process
//! consist of inode numbers, so that renames and removals do not affect them:
//!
//! ```text
//! path = [name *("/" name)] "\n"    relative to the root of the mount; empty: the root
//! name = %x01 decimal-inode         resolves only for uid 0, while the path is outstanding
//! done = "\n"                       one acknowledgement for each path, in order
//! ```
//!
//! The kernel keeps a directory locked during a request, so ancestors are opened first, one by one.
//! A moved directory is opened in the same way, since only a lookup tells the kernel its new
//! parent.

use super::mirror::{Fact, Saved};
use common::fs::{InodeNo, ReqId};
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// How many directories the lookup process is sure to keep open, and for how long.  It really keeps
/// a few more, and closes them after being idle for twice that time.
const OPEN_MAX: usize = 48;
const OPEN_FOR: Duration = Duration::from_millis(500);
/// The longest path to send, in bytes.  The kernel accepts 1023.
const PATH_LEN_MAX: usize = 1000;
/// How many outstanding paths fit in the socket buffer.
const SENT_MAX: usize = 100;
const MARK: u8 = 1;

#[derive(Default)]
struct Dir {
    /// The directory in which the kernel last found this one.
    parent: InodeNo,
    /// The number of entries that have this one as `parent`.
    children: usize,
    /// The kernel has not forgotten the directory.
    known: bool,
    /// The next GETATTR is that of a new vnode.  The kernel then has the parent locked, so the
    /// parent needs no pin, and the lookup process could not open it.
    new: bool,
    saved: Saved,
}

impl Dir {
    fn save(&mut self, ino: InodeNo) {
        let Dir {
            parent, known, new, ..
        } = *self;
        self.saved = Fact::Parent {
            ino,
            parent,
            known,
            new,
        }
        .save();
    }
}

#[derive(Default)]
pub struct ParentPins {
    /// The socket to the lookup process.  None on Linux.
    lookups: Option<File>,
    /// The thread ID of the lookup process, once it has sent a request.
    lookup_thread: Option<u32>,
    dirs: HashMap<InodeNo, Dir>,
    /// Deferred replies, by the directory that must be opened first.
    waiters: HashMap<InodeNo, Vec<ReqId>>,
    /// The paths that the lookup process has not acknowledged yet, oldest first.
    sent: VecDeque<Vec<InodeNo>>,
    /// The directories that the lookup process has opened, and when; oldest first.
    open: VecDeque<(InodeNo, Instant)>,
}

impl ParentPins {
    /// `lookups` must be a non-blocking socket.
    pub fn new(lookups: Option<File>) -> ParentPins {
        ParentPins {
            lookups,
            ..ParentPins::default()
        }
    }

    pub fn lookups(&self) -> Option<File> {
        self.lookups.as_ref()?.try_clone().ok()
    }

    /// Records that a lookup found directory `ino` in `parent`.  Does nothing on Linux.
    pub fn set_parent(&mut self, ino: InodeNo, parent: InodeNo) {
        if self.lookups.is_some() && ino != InodeNo::ROOT {
            let new = self.dirs.get(&ino).is_none_or(|dir| dir.new || !dir.known);
            self.put(ino, parent, true, new);
        }
    }

    /// Stores the entry of a directory, also one of the predecessor.
    pub fn put(&mut self, ino: InodeNo, parent: InodeNo, known: bool, new: bool) {
        let dir = self.dirs.entry(ino).or_default();
        let before = std::mem::replace(&mut dir.parent, parent);
        (dir.known, dir.new) = (known, new);
        dir.save(ino);
        if before != parent {
            self.dirs.entry(parent).or_default().children += 1;
            self.remove_child(before);
        }
    }

    /// Whether `ino` is a directory that the kernel has not forgotten.
    pub fn is_known(&self, ino: InodeNo) -> bool {
        self.dirs.get(&ino).is_some_and(|dir| dir.known)
    }

    /// Whether a path from the root to `ino` is recorded.
    pub fn has_path(&self, ino: InodeNo) -> bool {
        let parent = self.dirs.get(&ino).map(|dir| dir.parent);
        ino == InodeNo::ROOT || parent.is_some_and(|parent| parent != InodeNo::default())
    }

    /// After directory `ino` was moved, has dfsd's lookup process open it at its new location,
    /// since OpenBSD updates ".." only on a lookup.  `ancestors` runs from a directory with a
    /// recorded path down to the new parent.
    pub fn moved(&mut self, ino: InodeNo, ancestors: &[InodeNo], now: Instant) {
        let (Some(first), Some(dir)) = (ancestors.first(), self.dirs.get(&ino)) else {
            return;
        };
        if !dir.known || ancestors.last() == Some(&dir.parent) {
            return;
        }
        let before = self.path(dir.parent);
        let mut path = self.path(*first);
        path.extend(ancestors.iter().skip(1));
        // A program inside may be about to follow "..", to the old parent or the new one.
        self.keep_open(&before, now);
        self.keep_open(&path, now);
        path.push(ino);
        self.send(path);
    }

    /// Records a FORGET, after which the vnode is new.  `known`: it was looked up again meanwhile.
    pub fn note_forget(&mut self, ino: InodeNo, known: bool) {
        if let Some(dir) = self.dirs.get_mut(&ino) {
            (dir.known, dir.new) = (known, true);
            dir.save(ino);
            self.drop_if_unused(ino);
        }
    }

    /// The parent of directory `ino`, if it must be pinned before `thread` gets its GETATTR reply.
    pub fn unpinned_parent(&mut self, ino: InodeNo, thread: u32, now: Instant) -> Option<InodeNo> {
        let dir = self.dirs.get_mut(&ino)?;
        if std::mem::take(&mut dir.new) {
            dir.save(ino);
            return None;
        }
        let parent = dir.parent;
        let is_open = self.is_open(parent, now, OPEN_FOR);
        // The lookup process must not wait for itself.
        (ino != InodeNo::ROOT && !is_open && self.lookup_thread != Some(thread)).then_some(parent)
    }

    /// Whether the lookup process opened `ino` less than `since` ago, and so still holds it.
    fn is_open(&self, ino: InodeNo, now: Instant, since: Duration) -> bool {
        let mut open = self.open.iter();
        open.any(|(dir, at)| *dir == ino && now.duration_since(*at) < since)
    }

    /// Pins `ino` and its ancestors.  Reply `id` waits for that, or times out.
    pub fn pin(&mut self, ino: InodeNo, id: ReqId, now: Instant) {
        self.waiters.entry(ino).or_default().push(id);
        self.keep_open(&self.path(ino), now);
    }

    /// Pins the root and each directory on `path`, top down, unless requested or opened recently.
    fn keep_open(&mut self, path: &[InodeNo], now: Instant) {
        for len in 0..=path.len() {
            let path = path.get(..len).unwrap_or(path);
            let is_open = self.is_open(end_of(path), now, OPEN_FOR / 2);
            if !is_open && !self.sent.iter().any(|sent| sent == path) {
                self.send(path.to_vec());
            }
        }
    }

    /// Records the acknowledgement of the oldest path.  Returns the replies that waited for it.
    pub fn done(&mut self, now: Instant) -> Vec<ReqId> {
        let Some(path) = self.sent.pop_front() else {
            return Vec::new();
        };
        let ino = end_of(&path);
        self.open.push_back((ino, now));
        if self.open.len() > OPEN_MAX {
            self.open.pop_front();
        }
        self.waiters.remove(&ino).unwrap_or_default()
    }

    /// Sends `path` to the lookup process, unless the line is too long or the socket is full.
    fn send(&mut self, path: Vec<InodeNo>) {
        let name = |ino: &InodeNo| format!("{}{}", char::from(MARK), ino.0);
        let names: Vec<_> = path.iter().map(name).collect();
        let line = names.join("/") + "\n";
        let fits = line.len() <= PATH_LEN_MAX && self.sent.len() < SENT_MAX;
        let lookups = self.lookups.as_ref().filter(|_| fits);
        if lookups.is_some_and(|mut lookups| lookups.write(line.as_bytes()).is_ok()) {
            self.sent.push_back(path);
        }
    }

    /// Forgets the replies that wait for the lookup process to open `ino`, after a timeout.
    pub fn cancel(&mut self, ino: InodeNo) {
        self.waiters.remove(&ino);
    }

    /// Resolves a name of the form `MARK` + inode number, if the inode is on an outstanding path.
    /// Remembers `thread` as the lookup process, which must never be made to wait for itself.
    pub fn resolve_numeric(&mut self, name: &[u8], thread: u32) -> Option<InodeNo> {
        let digits = name.strip_prefix(&[MARK])?;
        let ino = InodeNo(std::str::from_utf8(digits).ok()?.parse().ok()?);
        if !self.sent.iter().flatten().any(|at| *at == ino) {
            return None;
        }
        self.lookup_thread = Some(thread);
        Some(ino)
    }

    /// The directories from the root (excluded) down to `ino`.
    fn path(&self, ino: InodeNo) -> Vec<InodeNo> {
        let parent = |at: &InodeNo| self.dirs.get(at).map(|dir| dir.parent);
        let upward = std::iter::successors(Some(ino), parent)
            .take_while(|at| *at != InodeNo::ROOT)
            // Remote renames can leave a cycle in the recorded parents.
            .take(PATH_LEN_MAX);
        let mut path: Vec<_> = upward.collect();
        path.reverse();
        path
    }

    fn remove_child(&mut self, parent: InodeNo) {
        if let Some(dir) = self.dirs.get_mut(&parent) {
            dir.children = dir.children.saturating_sub(1);
            self.drop_if_unused(parent);
        }
    }

    /// Removes `ino` if the kernel has forgotten it and it has no children; likewise its ancestors.
    fn drop_if_unused(&mut self, mut ino: InodeNo) {
        while let Some(dir) = self.dirs.get(&ino) {
            if dir.known || dir.children > 0 {
                return;
            }
            let parent = dir.parent;
            self.dirs.remove(&ino);
            match self.dirs.get_mut(&parent) {
                Some(dir) => dir.children = dir.children.saturating_sub(1),
                None => return,
            }
            ino = parent;
        }
    }
}

fn end_of(path: &[InodeNo]) -> InodeNo {
    path.last().copied().unwrap_or(InodeNo::ROOT)
}
