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

//! Resolves watched paths and symbolic links as a command on this node would, and registers every
//! name that it looks up, up to the first that is missing.
//!
//! An absolute target, or ".." at the root of a mount, leads into the local file system.  raftd
//! cannot see that, so it follows only the direct path from there to a mount point of dfsd.conf.
//! The target of any other link into the local file system is not watched; dfsctl health says so.

use super::watch::Watch;
use crate::fs::{OpError, dirent, inode};
use crate::meta::View;
use crate::mount::subtree;
use common::conf::Mount;
use common::fs::{Attr, InodeNo, MountRoot};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The most symbolic links in one resolution, as on Linux.  OpenBSD follows 32.
const LINKS_MAX: usize = 40;
/// The most components in one resolution, which holds the metadata lock.
const STEPS_MAX: usize = 4096;

/// An inode, and the mount through which it was reached.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Place<'a> {
    pub ino: InodeNo,
    root: InodeNo,
    /// None for a path from the root of the file system.
    point: Option<&'a Path>,
}

impl Place<'_> {
    /// The place of inode `ino` in the same mount.
    pub fn at(self, ino: InodeNo) -> Self {
        Place { ino, ..self }
    }
}

enum Position<'a> {
    Inside(Place<'a>),
    /// A local directory above a mount point.
    Outside(PathBuf),
}

pub enum Unresolved {
    Leaves,
    Loops,
    Failed(OpError),
}

impl From<OpError> for Unresolved {
    fn from(e: OpError) -> Unresolved {
        Unresolved::Failed(e)
    }
}

/// Each configured mount with its `Mounts::last_root`.
pub type MountTable = [(Mount, Option<MountRoot>)];

/// One resolution.
pub struct Resolver<'a> {
    mounts: &'a MountTable,
    watch: &'a Watch,
    /// The names and attributes of the links that were followed.
    pub links: Vec<(Vec<u8>, Attr)>,
    pub steps: usize,
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|b| *b == b'/').filter(|name| !name.is_empty())
}

impl<'a> Resolver<'a> {
    pub fn new(mounts: &'a MountTable, watch: &'a Watch) -> Self {
        Resolver {
            mounts,
            watch,
            links: Vec::new(),
            steps: 0,
        }
    }

    /// Resolves a path of dfsd.conf: through the mount above it, or else from the root.
    pub fn watched(&mut self, v: &View<'_>, path: &Path) -> Result<Place<'a>, Unresolved> {
        for (mount, last) in self.mounts {
            if let Ok(rest) = path.strip_prefix(&mount.point) {
                let root = self.enter(v, mount, *last)?;
                return self.relative(v, root, rest.as_os_str().as_bytes());
            }
        }
        let ino = InodeNo::ROOT;
        let root = InodeNo::ROOT;
        let point = None;
        self.relative(v, Place { ino, root, point }, path.as_os_str().as_bytes())
    }

    /// Resolves `path` from the directory `dir`.
    pub fn relative(
        &mut self,
        v: &View<'_>,
        dir: Place<'a>,
        path: &[u8],
    ) -> Result<Place<'a>, Unresolved> {
        match self.follow(v, Position::Inside(dir), path)? {
            Position::Inside(place) => Ok(place),
            Position::Outside(_) => Err(Unresolved::Leaves),
        }
    }

    /// Resolves `path` from `at`, one component at a time.  Too many components or symbolic links
    /// count as a loop.
    fn follow(
        &mut self,
        v: &View<'_>,
        mut at: Position<'a>,
        path: &[u8],
    ) -> Result<Position<'a>, Unresolved> {
        for name in names(path) {
            self.steps += 1;
            if self.steps > STEPS_MAX || self.links.len() > LINKS_MAX {
                return Err(Unresolved::Loops);
            }
            at = match at {
                Position::Inside(dir) => self.step_inside(v, dir, name)?,
                Position::Outside(dir) => self.step_outside(v, dir, name)?,
            };
        }
        Ok(at)
    }

    /// Looks up `name` in a directory of the replicated file system, and registers it with the
    /// watch.  Follows a symbolic link, and leaves the mount for ".." at its root.
    fn step_inside(
        &mut self,
        v: &View<'_>,
        dir: Place<'a>,
        name: &[u8],
    ) -> Result<Position<'a>, Unresolved> {
        if name == b".." && dir.ino == dir.root {
            let point = dir.point.ok_or(Unresolved::Leaves)?;
            return self.step_outside(v, point.to_path_buf(), name);
        }
        // ".." changes only with a rename of `dir`, which is noticed on the path that led here.
        self.watch.add_name(dir.ino, name);
        let attr = dirent::lookup(v, dir.ino, name)?;
        if !attr.is_symlink() {
            return Ok(Position::Inside(dir.at(attr.ino)));
        }
        let target = inode::readlink(v, attr.ino)?;
        self.links.push((name.to_vec(), attr));
        let from = if target.starts_with(b"/") {
            Position::Outside(PathBuf::from("/"))
        } else {
            Position::Inside(dir)
        };
        self.follow(v, from, &target)
    }

    /// Moves from the local directory `dir` to `name`, by the text of the path alone: raftd cannot
    /// see the local file system.  Fails unless the result is a mount point or lies above one.
    fn step_outside(
        &self,
        v: &View<'_>,
        mut dir: PathBuf,
        name: &[u8],
    ) -> Result<Position<'a>, Unresolved> {
        if name == b".." {
            dir.pop();
        } else if name != b"." {
            dir.push(OsStr::from_bytes(name));
        }
        // Mounts cannot be nested.
        match self.mounts.iter().find(|(m, _)| m.point.starts_with(&dir)) {
            Some((mount, last)) if mount.point == dir => {
                self.enter(v, mount, *last).map(Position::Inside)
            }
            Some(_) => Ok(Position::Outside(dir)),
            None => Err(Unresolved::Leaves),
        }
    }

    /// Returns the root directory of `mount`, and registers it and the path of the mount's subtree
    /// with the watch.  `last` is the root that the mount has shown last.  A snapshot mount counts
    /// as outside the file system.
    fn enter(
        &self,
        v: &View<'_>,
        mount: &'a Mount,
        last: Option<MountRoot>,
    ) -> Result<Place<'a>, Unresolved> {
        if mount.snapshots.is_some() {
            return Err(Unresolved::Leaves);
        }
        // The mount may be waiting for its subtree, or have followed a rename of it.
        let _ = names(mount.subtree.as_os_str().as_bytes()).try_fold(InodeNo::ROOT, |dir, name| {
            self.watch.add_name(dir, name);
            dirent::lookup(v, dir, name).map(|attr| attr.ino)
        });
        let root = subtree::choose_root(v, mount, last)?.ino;
        self.watch.add_root(root);
        let ino = root;
        let point = Some(mount.point.as_path());
        Ok(Place { ino, root, point })
    }
}
