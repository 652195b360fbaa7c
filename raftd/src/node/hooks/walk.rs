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

//! Sums the versions of all inodes at and below the paths of a hook, in the committed state.
//!
//! The walk reads in slices, so that apply continues.  A sum that mixes two states does no harm:
//! the entry between them causes another walk.

use super::watch::Watch;
use crate::env::clock::{sleep_until, Instant};
use crate::env::task::block_in_place;
use crate::fs::{dirent, inode, OpError, OpResult};
use crate::meta::View;
use crate::node::Node;
use crate::util::Mutex;
use common::conf::Mount;
use common::fs::{Attr, Cookie, FsError, InodeNo};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// All walks together take at most one part in this many of a processor's time.
const SHARE: u32 = 20;
/// The share of this much idle time can be used at once, so that a small tree never waits.
const CREDIT: Duration = Duration::from_secs(2);
/// The most that one slice is charged.  A slower one has waited for the disk or for apply.
const CHARGE_MAX: Duration = Duration::from_millis(50);
/// About this many inodes are read under one lock.
const SLICE: usize = 256;
/// The size of one readdir, for about 50 entries.
const READDIR_BYTES: usize = 8192;
/// Deeper directories are not read.  This bounds the memory of a walk, and ends a corrupt loop.
const DEPTH_MAX: u32 = 2048;

/// The time until which the walks have used up their share.
#[derive(Default)]
pub struct Budget(Mutex<Option<Instant>>);

impl Budget {
    /// Runs `work`, which may wait for the disk, as soon as the share allows.  It gets the result
    /// of `wait`, whose time is not charged.
    async fn spend<T>(&self, wait: impl FnOnce() -> T, work: impl FnOnce(T)) {
        let until = *self.0.lock();
        if let Some(until) = until.filter(|until| *until > Instant::now()) {
            sleep_until(until).await;
        }
        let (start, took) = block_in_place(|| {
            let input = wait();
            let start = Instant::now();
            work(input);
            (start, start.elapsed().min(CHARGE_MAX))
        });
        let earliest = start.checked_sub(CREDIT).unwrap_or(start);
        let mut until = self.0.lock();
        *until = Some(until.map_or(earliest, |until| until.max(earliest)) + took * SHARE);
    }
}

/// The entries of a directory that remain to be read.
struct Remainder {
    dir: InodeNo,
    after: Cookie,
    /// The last entry when the walk arrived.  A growing directory must not hold it up.
    last: Option<Cookie>,
    depth: u32,
}

struct Walk<'w> {
    watch: &'w Watch,
    sum: u64,
    stack: Vec<Remainder>,
}

/// Returns a number that changes with every change at or below `paths`, apart from access times,
/// and registers what it has read in `watch`.
pub async fn sum(node: &Node, paths: &[PathBuf], watch: &Watch) -> u64 {
    let (budget, meta) = (&node.hooks.budget, node.consensus.store.meta());
    let mut walk = Walk {
        watch,
        sum: 0,
        stack: Vec::new(),
    };
    let begin = |()| {
        let mounts = node.conf().mounts;
        watch.clear();
        for path in paths {
            let result = walk.begin(node, &mounts, path);
            walk.check(result);
        }
    };
    // `begin` takes its own views.
    budget.spend(|| drop(meta.read()), begin).await;
    while !walk.stack.is_empty() {
        let slice = |view| walk.read_slice(&view);
        budget.spend(|| meta.read(), slice).await;
        tokio::task::yield_now().await;
    }
    walk.sum.wrapping_add(watch.displaced())
}

impl Walk<'_> {
    /// Adds the inode at `path`, which is resolved as by `Node::resolve`.
    fn begin(&mut self, node: &Node, mounts: &[Mount], path: &Path) -> OpResult<()> {
        let meta = node.consensus.store.meta();
        let (mut root, mut rest) = (InodeNo::ROOT, path);
        if let Some(mount) = mounts.iter().find(|m| path.starts_with(&m.point)) {
            // The mount may be waiting for its subtree, or have followed a rename of it.
            let _ = self.resolve(&meta.read(), root, &mount.subtree);
            root = node.mounts.root(mount)?;
            rest = path.strip_prefix(&mount.point).unwrap_or(path);
            self.watch.add_root(root);
        }
        let view = meta.read();
        let ino = self.resolve(&view, root, rest)?;
        self.add(&inode::getattr(&view, ino)?, 0);
        Ok(())
    }

    /// Like `dirent::walk`, but registers each component, up to the first that is missing.
    fn resolve(&self, view: &View<'_>, from: InodeNo, path: &Path) -> OpResult<InodeNo> {
        let names = path.as_os_str().as_bytes().split(|b| *b == b'/');
        names.filter(|n| !n.is_empty()).try_fold(from, |dir, name| {
            self.watch.add_name(dir, name);
            Ok(dirent::lookup(view, dir, name)?.ino)
        })
    }

    /// Names need no part in the sum: they change the `data_version` of their directory.
    fn add(&mut self, attr: &Attr, depth: u32) {
        self.watch.add_inode(attr.ino);
        let mut hasher = DefaultHasher::new();
        (attr.ino, attr.data_version, attr.ctime.sec, attr.ctime.nsec).hash(&mut hasher);
        self.sum = self.sum.wrapping_add(hasher.finish());
        if attr.is_dir() && depth < DEPTH_MAX {
            self.stack.push(Remainder {
                dir: attr.ino,
                after: Cookie(0),
                last: None,
                depth,
            });
        }
    }

    fn read_slice(&mut self, view: &View<'_>) {
        let mut count = 0;
        while count < SLICE {
            let Some(remainder) = self.stack.pop() else {
                return;
            };
            let result = self.read_entries(view, remainder);
            count += result.as_ref().map_or(1, |read| 1 + read);
            self.check(result.map(drop));
        }
    }

    /// Adds the next entries of a directory, and returns their number.
    fn read_entries(&mut self, view: &View<'_>, mut rest: Remainder) -> OpResult<usize> {
        let (dir, depth) = (rest.dir, rest.depth);
        let last = rest.last.map_or_else(|| dirent::last(view, dir), Ok)?;
        let (entries, is_end) = dirent::readdir(view, dir, rest.after, READDIR_BYTES, true)?;
        if let Some(entry) = entries.last().filter(|e| !is_end && e.next < last) {
            (rest.after, rest.last) = (entry.next, Some(last));
            self.stack.push(rest);
        }
        for entry in &entries {
            match (&entry.attr, entry.name.as_slice()) {
                (_, b"." | b"..") => (),
                (Some(attr), _) => self.add(attr, depth + 1),
                (None, _) => self.watch.set_incomplete(),
            }
        }
        Ok(entries.len())
    }

    /// A missing path or directory is a state like any other.  Damaged metadata has its own alarm.
    fn check(&self, result: OpResult<()>) {
        use FsError::{NameTooLong, NotDir, NotFound, Stale};
        match result {
            Ok(()) | Err(OpError::Fs(NameTooLong | NotDir | NotFound | Stale)) => (),
            Err(_) => self.watch.set_incomplete(),
        }
    }
}
