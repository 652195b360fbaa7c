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

//! What is above the directories in use, which the kernel of OpenBSD must not
//! lose.  It resolves ".." by itself, by the number of the directory in which it
//! has found this one.  If it has reclaimed that vnode meanwhile, as it does at
//! any time while others look at many files, it makes a new one of no type, says
//! EIO and leaves it locked: whoever comes by later hangs, and soon the machine.
//!
//! But it always asks for the attributes of a directory first, whether it may be
//! searched.  That answer waits until dfsd's process for lookups (src/lookup.rs)
//! has the parent open, for then its vnode stays.  The names on the way there are
//! numbers of inodes, so that it does not matter who has renamed or removed what:
//!
//! ```text
//!   way  = [name *("/" name)] "\n"      from the root of the mount; empty: itself
//!   name = %x01 inode in decimal        only for root, and only while it is asked
//!   done = "\n"                         the answer, in the order of the ways
//! ```
//!
//! The kernel locks a directory while it asks, so the process must not come to one
//! before those above it are open: they are asked for first, and one by one.
//!
//! A directory that was moved is looked up in the same way: the kernel learns by
//! nothing else that it has another parent now.

use common::fs::{InodeNo, ReqId};
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// So many directories are open for sure, and for so long: the process has a few more,
/// and closes them when it has not been asked for twice that time.
const OPEN_MAX: usize = 48;
const OPEN_FOR: Duration = Duration::from_millis(500);

/// The longest way down; the kernel takes 1023 bytes.
const PATH_LEN_MAX: usize = 1000;

/// So many ways the socket has room for.
const SENT_MAX: usize = 100;
const MARK: u8 = 1;

#[derive(Default)]
struct Dir {
    /// Where the kernel has found it last.
    parent: InodeNo,
    /// How many others have this one as `up`.
    children: usize,
    /// The kernel has not forgotten it.
    known: bool,
    /// It is about to ask for the attributes of a new vnode, with the directory above
    /// locked: that one is not lost, and the process could not come to it.
    new: bool,
}

#[derive(Default)]
pub struct ParentPins {
    /// To the process for lookups; None where the kernel needs none.
    lookups: Option<File>,
    /// Its thread, once it has been seen.
    lookup_thread: Option<u32>,
    dirs: HashMap<InodeNo, Dir>,
    /// Who waits until these are open.
    waiters: HashMap<InodeNo, Vec<ReqId>>,
    /// The ways that the process has not done, each from below the root.
    sent: VecDeque<Vec<InodeNo>>,
    /// What it has open, the last one at the end.
    open: VecDeque<(InodeNo, Instant)>,
}

impl ParentPins {
    /// `lookups` does not block.
    pub fn new(lookups: Option<File>) -> ParentPins {
        ParentPins {
            lookups,
            ..ParentPins::default()
        }
    }

    /// The way to the process.
    pub fn lookups(&self) -> Option<File> {
        self.lookups.as_ref()?.try_clone().ok()
    }

    /// The kernel is told that `ino` is a directory in `parent`.
    pub fn set_parent(&mut self, ino: InodeNo, parent: InodeNo) {
        if self.lookups.is_some() && ino != InodeNo::ROOT {
            let dir = self.dirs.entry(ino).or_default();
            dir.new |= !dir.known;
            dir.known = true;
            if dir.parent != parent {
                let before = std::mem::replace(&mut dir.parent, parent);
                self.dirs.entry(parent).or_default().children += 1;
                self.remove_child(before);
            }
        }
    }

    /// Whether the kernel may come back to it by "..", or from it.
    pub fn is_known(&self, ino: InodeNo) -> bool {
        self.dirs.get(&ino).is_some_and(|dir| dir.known)
    }

    /// Whether the kernel has come there from the root.
    pub fn has_path(&self, ino: InodeNo) -> bool {
        let parent = self.dirs.get(&ino).map(|dir| dir.parent);
        ino == InodeNo::ROOT || parent.is_some_and(|parent| parent != InodeNo::default())
    }

    /// Somebody has moved the directory below these, of which the first has a way.  Until
    /// the kernel has been shown that, it goes up from there to where it was.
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
        // Who is in there may be about to go up.
        self.keep_open(&before, now);
        self.keep_open(&path, now);
        path.push(ino);
        self.send(path);
    }

    /// The kernel has given up the vnode; if it is `known` all the same, it has looked it up
    /// once more meanwhile.
    pub fn forgotten(&mut self, ino: InodeNo, known: bool) {
        if let Some(dir) = self.dirs.get_mut(&ino) {
            (dir.known, dir.new) = (known, true);
            self.drop_if_unused(ino);
        }
    }

    /// The directory above `ino` if the kernel may have lost it, for a thread that
    /// can wait.
    pub fn unpinned_parent(&mut self, ino: InodeNo, thread: u32, now: Instant) -> Option<InodeNo> {
        let dir = self.dirs.get_mut(&ino)?;
        if std::mem::take(&mut dir.new) {
            return None;
        }
        let parent = dir.parent;
        let is_open = self.is_open(parent, now, OPEN_FOR);
        // Who looks must not wait for himself.
        (ino != InodeNo::ROOT && !is_open && self.lookup_thread != Some(thread)).then_some(parent)
    }

    fn is_open(&self, ino: InodeNo, now: Instant, since: Duration) -> bool {
        let mut open = self.open.iter();
        open.any(|(dir, at)| *dir == ino && now.duration_since(*at) < since)
    }

    /// Has `ino` opened, for `id` to go on when it is.  If that fails the time of `id`
    /// runs out.
    pub fn pin(&mut self, ino: InodeNo, id: ReqId, now: Instant) {
        self.waiters.entry(ino).or_default().push(id);
        self.keep_open(&self.path(ino), now);
    }

    /// All on the way, the root too, for at least half of the time.
    fn keep_open(&mut self, path: &[InodeNo], now: Instant) {
        for len in 0..=path.len() {
            let path = path.get(..len).unwrap_or(path);
            let is_open = self.is_open(end_of(path), now, OPEN_FOR / 2);
            if !is_open && !self.sent.iter().any(|sent| sent == path) {
                self.send(path.to_vec());
            }
        }
    }

    /// The process has done the next one.  Who has waited for that.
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

    fn send(&mut self, path: Vec<InodeNo>) {
        let name = |ino: &InodeNo| format!("{}{}", char::from(MARK), ino.0);
        let names: Vec<_> = path.iter().map(name).collect();
        let line = names.join("/") + "\n";
        let sent = match self.lookups.as_ref() {
            Some(mut lookups) if line.len() <= PATH_LEN_MAX && self.sent.len() < SENT_MAX => {
                lookups.write(line.as_bytes())
            }
            _ => return,
        };
        if sent.is_ok() {
            self.sent.push_back(path);
        }
    }

    /// Nobody waits any longer.
    pub fn cancel(&mut self, ino: InodeNo) {
        self.waiters.remove(&ino);
    }

    /// What a name on such a way means, to a thread of root.
    pub fn resolve_numeric(&mut self, name: &[u8], thread: u32) -> Option<InodeNo> {
        let (&MARK, digits) = name.split_first()? else {
            return None;
        };
        let ino = InodeNo(std::str::from_utf8(digits).ok()?.parse().ok()?);
        if !self.sent.iter().flatten().any(|at| *at == ino) {
            return None;
        }
        self.lookup_thread = Some(thread);
        Some(ino)
    }

    /// From below the root to the directory.
    fn path(&self, ino: InodeNo) -> Vec<InodeNo> {
        let parent = |at: &InodeNo| self.dirs.get(at).map(|dir| dir.parent);
        let upward = std::iter::successors(Some(ino), parent)
            .take_while(|at| *at != InodeNo::ROOT)
            // Others may have moved two directories into each other in turn.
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

    /// Drops a directory that nobody can come back to, and those above it.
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
