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
//! It follows the symbolic links on those paths and below them.
//!
//! The walk reads in slices, so that apply continues.  A sum that mixes two states does no harm:
//! the entry between them causes another walk.

use super::problem::{BadLink, LinkFault};
use super::resolve::{MountTable, Place, Resolver, Unresolved};
use super::watch::{Watch, INODES_MAX};
use crate::env::clock::{sleep_until, Instant};
use crate::env::task::block_in_place;
use crate::fs::{dirent, inode, OpError, OpResult};
use crate::meta::View;
use crate::node::Node;
use crate::util::Mutex;
use common::fs::{Attr, Cookie, FsError};
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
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
struct Remainder<'w> {
    dir: Place<'w>,
    after: Cookie,
    /// The last entry when the walk arrived.  A growing directory must not hold it up.
    last: Option<Cookie>,
}

enum Work<'w> {
    Entries(Remainder<'w>),
    /// A symbolic link, by its directory and name.
    Link(Place<'w>, Vec<u8>),
}

/// The walk of one watched path.
struct Walk<'w> {
    path: &'w Path,
    mounts: &'w MountTable,
    watch: &'w Watch,
    sum: u64,
    /// Each item with its depth below the path.
    stack: Vec<(Work<'w>, u32)>,
    /// Up to `INODES_MAX` directories, so that links cause none to be read twice.
    visited: HashSet<Place<'w>>,
    bad_link: Option<BadLink>,
}

/// Returns a number that changes with every change at or below `paths`, apart from access times,
/// and the first link of each path that cannot be followed.  Registers what it has read in `watch`.
pub async fn sum(node: &Node, paths: &[PathBuf], watch: &Watch) -> (u64, Vec<BadLink>) {
    let (budget, meta) = (&node.hooks.budget, node.consensus.store.meta());
    let mut mounts = Vec::new();
    for mount in node.conf().mounts {
        let root = node.mounts.last_root(&mount);
        mounts.push((mount, root));
    }
    let mut walks = Vec::new();
    // In one view, so that no entry is applied while the names on the paths are not registered.
    let begin = |view| {
        watch.clear();
        for path in paths {
            walks.push(Walk::begin(&view, path, &mounts, watch));
        }
    };
    budget.spend(|| meta.read(), begin).await;
    let (mut sum, mut bad_links) = (0u64, Vec::new());
    for mut walk in walks {
        while !walk.stack.is_empty() {
            let slice = |view| walk.read_slice(&view);
            budget.spend(|| meta.read(), slice).await;
            tokio::task::yield_now().await;
        }
        sum = sum.wrapping_add(walk.sum);
        bad_links.extend(walk.bad_link);
    }
    (sum.wrapping_add(watch.displaced()), bad_links)
}

impl<'w> Walk<'w> {
    fn begin(view: &View<'_>, path: &'w Path, mounts: &'w MountTable, watch: &'w Watch) -> Self {
        let mut walk = Walk {
            path,
            mounts,
            watch,
            sum: 0,
            stack: Vec::new(),
            visited: HashSet::new(),
            bad_link: None,
        };
        let mut resolver = Resolver::new(mounts, watch);
        let found = resolver.watched(view, path);
        let result = walk.add_resolved(view, &resolver, found, 0);
        walk.check(result);
        walk
    }

    /// Adds the links that `resolver` has followed, and the inode that it has found.
    fn add_resolved(
        &mut self,
        view: &View<'_>,
        resolver: &Resolver<'w>,
        found: Result<Place<'w>, Unresolved>,
        depth: u32,
    ) -> OpResult<()> {
        for (_, link) in &resolver.links {
            self.add_version(link);
        }
        let fault = match found {
            Ok(place) => {
                let attr = inode::getattr(view, place.ino)?;
                if !attr.is_dir() || self.visited.len() < INODES_MAX {
                    self.add(place, &attr, depth);
                    return Ok(());
                }
                LinkFault::TooManyDirectories
            }
            Err(Unresolved::Leaves) => LinkFault::Leaves,
            Err(Unresolved::Loops) => LinkFault::Loops,
            Err(Unresolved::Failed(e)) => return Err(e),
        };
        if self.bad_link.is_none() {
            self.bad_link = resolver.links.last().map(|(name, _)| BadLink {
                watched: self.path.to_path_buf(),
                name: name.clone(),
                is_on_path: depth == 0,
                fault,
            });
        }
        Ok(())
    }

    /// Names need no part in the sum: they change the `data_version` of their directory.
    fn add_version(&mut self, attr: &Attr) {
        self.watch.add_inode(attr.ino);
        let mut hasher = DefaultHasher::new();
        (attr.ino, attr.data_version, attr.ctime.sec, attr.ctime.nsec).hash(&mut hasher);
        self.sum = self.sum.wrapping_add(hasher.finish());
    }

    fn add(&mut self, place: Place<'w>, attr: &Attr, depth: u32) {
        self.add_version(attr);
        if !attr.is_dir() || depth >= DEPTH_MAX {
            return;
        }
        if self.visited.len() == INODES_MAX || self.visited.insert(place) {
            let all = Remainder {
                dir: place,
                after: Cookie(0),
                last: None,
            };
            self.stack.push((Work::Entries(all), depth));
        }
    }

    fn read_slice(&mut self, view: &View<'_>) {
        let mut count = 0;
        while count < SLICE {
            let result = match self.stack.pop() {
                None => return,
                Some((Work::Entries(rest), depth)) => {
                    let read = self.read_entries(view, rest, depth);
                    count += read.as_ref().map_or(1, |read| 1 + read);
                    read.map(drop)
                }
                Some((Work::Link(dir, name), depth)) => {
                    let mut resolver = Resolver::new(self.mounts, self.watch);
                    let found = resolver.relative(view, dir, &name);
                    count += resolver.steps;
                    self.add_resolved(view, &resolver, found, depth)
                }
            };
            self.check(result);
        }
    }

    /// Adds the next entries of a directory, and returns their number.
    fn read_entries(
        &mut self,
        view: &View<'_>,
        mut rest: Remainder<'w>,
        depth: u32,
    ) -> OpResult<usize> {
        let dir = rest.dir;
        let last = rest.last.map_or_else(|| dirent::last(view, dir.ino), Ok)?;
        let (entries, is_end) = dirent::readdir(view, dir.ino, rest.after, READDIR_BYTES, true)?;
        if let Some(entry) = entries.last().filter(|e| !is_end && e.next < last) {
            (rest.after, rest.last) = (entry.next, Some(last));
            self.stack.push((Work::Entries(rest), depth));
        }
        for entry in &entries {
            match (&entry.attr, entry.name.as_slice()) {
                (_, b"." | b"..") => (),
                (Some(attr), name) if attr.is_symlink() => {
                    self.stack.push((Work::Link(dir, name.to_vec()), depth + 1));
                }
                (Some(attr), _) => self.add(dir.at(attr.ino), attr, depth + 1),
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
