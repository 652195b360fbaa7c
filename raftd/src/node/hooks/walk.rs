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
//! It follows the symbolic links on those paths and below them.  The latter come last and have a
//! limit, because any user who can write there can link to the entire file system.
//!
//! The walk reads in slices, so that apply continues.  A sum that mixes two states does no harm:
//! the entry between them causes another walk.

use super::problem::{BadLink, LinkFault};
use super::resolve::{MountTable, Place, Resolver, Unresolved};
use super::watch::{INODES_MAX, Watch};
use crate::env::clock::{Instant, sleep_until};
use crate::env::task::block_in_place;
use crate::fs::{OpError, OpResult, dirent, inode};
use crate::meta::View;
use crate::node::Node;
use crate::util::Mutex;
use common::fs::{Attr, Cookie, FsError};
use common::hook::HookRule;
use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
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
/// The most components and directory entries that are read for the links below one path.
const LINK_READS_MAX: usize = 100_000;

/// The time until which the walks have used up their share.
#[derive(Default)]
pub struct Budget(Mutex<Option<Instant>>);

impl Budget {
    /// Runs `work`, which may wait for the disk, once the walks are within their share of processor
    /// time, and charges its duration to them.  `work` gets the result of `wait`, such as a view of
    /// the metadata, whose time is not charged.
    async fn run_throttled<T>(&self, wait: impl FnOnce() -> T, work: impl FnOnce(T)) {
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
    depth: u32,
}

/// A symbolic link that remains to be followed.
struct Link<'w> {
    dir: Place<'w>,
    name: Vec<u8>,
    depth: u32,
}

/// The walk of one watched path.
struct Walk<'w> {
    path: &'w Path,
    mounts: &'w MountTable,
    watch: &'w Watch,
    skips_linked_dirs: bool,
    sum: u64,
    stack: Vec<Remainder<'w>>,
    /// The next one is followed when `stack` is empty.
    links: VecDeque<Link<'w>>,
    /// The name of the link that was last taken from `links`.
    following: Option<Vec<u8>>,
    /// Counts towards `LINK_READS_MAX`.
    link_reads: usize,
    /// Up to `INODES_MAX` directories, so that links cause none to be read twice.
    visited: HashSet<Place<'w>>,
    bad_link: Option<BadLink>,
}

/// Returns a number that changes with every change at or below the paths, apart from access times,
/// and for each path one link that cannot be followed.  Registers what it has read in `watch`.
pub async fn sum(node: &Node, rule: &HookRule, watch: &Watch) -> (u64, Vec<BadLink>) {
    let budget = &node.hooks.budget;
    let meta = node.consensus.store.meta();
    let mut mounts = Vec::new();
    for mount in node.conf().mounts {
        let root = node.mounts.last_root(&mount);
        mounts.push((mount, root));
    }
    let mut walks = Vec::new();
    // In one view, so that no entry is applied while the names on the paths are not registered.
    let begin = |view| {
        watch.clear();
        for path in &rule.paths {
            walks.push(Walk::begin(&view, path, &mounts, watch));
        }
    };
    budget.run_throttled(|| meta.read(), begin).await;
    let mut sum = 0u64;
    let mut bad_links = Vec::new();
    for mut walk in walks {
        // The links on the path itself have been followed.
        walk.skips_linked_dirs = rule.skips_linked_dirs;
        while !walk.stack.is_empty() || !walk.links.is_empty() {
            let slice = |view| walk.read_slice(&view);
            budget.run_throttled(|| meta.read(), slice).await;
            tokio::task::yield_now().await;
        }
        sum = sum.wrapping_add(walk.sum);
        bad_links.extend(walk.bad_link);
    }
    (sum.wrapping_add(watch.displaced()), bad_links)
}

impl<'w> Walk<'w> {
    /// Resolves the watched `path`, and starts a walk at the inode that it names.
    fn begin(view: &View<'_>, path: &'w Path, mounts: &'w MountTable, watch: &'w Watch) -> Self {
        let mut walk = Walk {
            path,
            mounts,
            watch,
            skips_linked_dirs: false,
            sum: 0,
            stack: Vec::new(),
            links: VecDeque::new(),
            following: None,
            link_reads: 0,
            visited: HashSet::new(),
            bad_link: None,
        };
        let mut resolver = Resolver::new(mounts, watch);
        let found = resolver.watched(view, path);
        let result = walk.add_resolved(view, &resolver, found, 0);
        walk.check(result);
        walk
    }

    /// Adds to the sum the links that `resolver` has followed, and the inode that it has `found`.
    /// The first link that loops or leaves the file system is kept for dfsctl health.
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
                if !(self.skips_linked_dirs && attr.is_dir()) {
                    self.add(place, &attr, depth);
                }
                return Ok(());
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

    /// Adds a hash of the inode's version to the sum, and registers the inode with the watch.
    /// Names need no part in the sum: they change the `data_version` of their directory.
    fn add_version(&mut self, attr: &Attr) {
        self.watch.add_inode(attr.ino);
        let mut hasher = DefaultHasher::new();
        (attr.ino, attr.data_version, attr.ctime.sec, attr.ctime.nsec).hash(&mut hasher);
        self.sum = self.sum.wrapping_add(hasher.finish());
    }

    /// Adds an inode to the sum.  A directory is also queued to be read, unless it is too deep or
    /// is known to have been visited.
    fn add(&mut self, place: Place<'w>, attr: &Attr, depth: u32) {
        self.add_version(attr);
        if !attr.is_dir() || depth >= DEPTH_MAX {
            return;
        }
        if self.visited.len() == INODES_MAX || self.visited.insert(place) {
            self.stack.push(Remainder {
                dir: place,
                after: Cookie(0),
                last: None,
                depth,
            });
        }
    }

    /// Does one bounded batch of the walk, of about `SLICE` reads, so that `view` is released soon.
    /// Reads the queued directories first, and then follows the queued symbolic links.
    fn read_slice(&mut self, view: &View<'_>) {
        let mut count = 0;
        while count < SLICE {
            let (reads, result) = if let Some(rest) = self.stack.pop() {
                let read = self.read_entries(view, rest);
                (read.as_ref().map_or(1, |read| 1 + read), read.map(drop))
            } else if let Some(link) = self.links.pop_front() {
                let mut resolver = Resolver::new(self.mounts, self.watch);
                let found = resolver.relative(view, link.dir, &link.name);
                self.following = Some(link.name);
                let result = self.add_resolved(view, &resolver, found, link.depth);
                (resolver.steps, result)
            } else {
                return;
            };
            self.check(result);
            self.charge_link(reads);
            count += reads;
        }
    }

    /// Counts `reads` if a symbolic link has caused them, and ends the walk at `LINK_READS_MAX`.
    /// Any user could otherwise make it read the entire file system, with one link.
    fn charge_link(&mut self, reads: usize) {
        let Some(name) = &self.following else {
            return;
        };
        self.link_reads += reads;
        if self.link_reads >= LINK_READS_MAX {
            self.stack.clear();
            self.links.clear();
            self.bad_link = Some(BadLink {
                watched: self.path.to_path_buf(),
                name: name.clone(),
                is_on_path: false,
                fault: LinkFault::OverLimit,
            });
        }
    }

    /// Adds the next entries of a directory to the sum, and returns their number.  Queues the rest
    /// of the directory, and the symbolic links among the entries.
    fn read_entries(&mut self, view: &View<'_>, mut rest: Remainder<'w>) -> OpResult<usize> {
        let dir = rest.dir;
        let depth = rest.depth + 1;
        let last = rest.last.map_or_else(|| dirent::last(view, dir.ino), Ok)?;
        // With `true` the entries come with their attributes.
        let (entries, is_end) = dirent::readdir(view, dir.ino, rest.after, READDIR_BYTES, true)?;
        if let Some(entry) = entries.last().filter(|e| !is_end && e.next < last) {
            rest.after = entry.next;
            rest.last = Some(last);
            self.stack.push(rest);
        }
        for entry in &entries {
            match (&entry.attr, entry.name.as_slice()) {
                (_, b"." | b"..") => (),
                (Some(attr), name) => {
                    self.add(dir.at(attr.ino), attr, depth);
                    // The walk would end before it reached any further link.
                    if attr.is_symlink() && self.links.len() < LINK_READS_MAX {
                        let name = name.to_vec();
                        self.links.push_back(Link { dir, name, depth });
                    }
                }
                (None, _) => self.watch.set_incomplete(),
            }
        }
        Ok(entries.len())
    }

    /// Marks the watch as incomplete after an unexpected error, so that any change causes a new
    /// walk.  A missing path or directory is a state like any other.  Damaged metadata has its own
    /// alarm.
    fn check(&self, result: OpResult<()>) {
        use FsError::{NameTooLong, NotDir, NotFound, Stale};
        match result {
            Ok(()) | Err(OpError::Fs(NameTooLong | NotDir | NotFound | Stale)) => (),
            Err(_) => self.watch.set_incomplete(),
        }
    }
}
