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

//! Finds the paths and directories of inodes.  A file does not record its names, so directory
//! entries are scanned, in small batches that each hold the metadata lock briefly.

use super::dirent::decode_listed;
use super::inode::{self, Contents};
use crate::meta::schema::{self, key};
use crate::meta::versioned::RawAccess;
use crate::meta::{Meta, number};
use common::fs::InodeNo;
use std::collections::{BTreeMap, BTreeSet};

/// The raw access of the search for paths, which only reads records.
#[derive(Clone, Copy)]
struct Reading;

impl RawAccess for Reading {}

const BY_COOKIE: u8 = schema::BY_COOKIE.byte(Reading);

/// Directory entries that are read under one lock.
const BATCH: usize = 500;
/// Most components of a path.
const DEPTH_MAX: usize = 2048;

pub type Paths = BTreeMap<InodeNo, Vec<u8>>;
/// A directory, and a name in it.
type Link = (InodeNo, Vec<u8>);

/// One absolute path for each of these inodes, unless its names are removed or damaged.
pub fn of(meta: &Meta, inodes: &BTreeSet<InodeNo>) -> Paths {
    Search::new(meta, || ()).everywhere(inodes)
}

/// The path of a directory.  Only the directories above it are scanned.
pub fn of_directory(meta: &Meta, dir: InodeNo) -> Option<Vec<u8>> {
    Search::new(meta, || ()).path(dir)
}

/// `inodes` and their ancestors, through every hard link.  The entire file system is scanned only
/// if a file has a name outside the directories in `inodes`.
pub fn with_ancestors(meta: &Meta, inodes: &BTreeSet<InodeNo>) -> BTreeSet<InodeNo> {
    let get = |ino| inode::get(&meta.read(), ino).ok().flatten();
    let mut dirs = Vec::new();
    let mut files = BTreeSet::new();
    let mut links = 0;
    for &ino in inodes {
        match get(ino).map(|inode| (inode.contents, inode.nlink)) {
            Some((Contents::Directory { .. }, _)) => dirs.push(ino),
            Some((_, nlink @ 1..)) => {
                files.insert(ino);
                links += u64::from(nlink);
            }
            _ => {}
        }
    }
    let mut found = 0;
    for dir in &dirs {
        if found < links {
            found += scan(meta, &key(BY_COOKIE, dir.0), &files).flatten().count() as u64;
        }
    }
    if found < links {
        let entries = scan(meta, &[BY_COOKIE], &files).flatten();
        dirs.extend(entries.map(|(_, (dir, _))| dir));
    }
    let mut all = BTreeSet::new();
    for mut dir in dirs {
        while all.insert(dir) {
            if let Some(Contents::Directory { parent, .. }) = get(dir).map(|dir| dir.contents) {
                dir = parent;
            }
        }
    }
    &all | inodes
}

/// A search for paths.  Each of its scans ends as soon as all inodes have a name.
pub struct Search<'a, F> {
    meta: &'a Meta,
    links: BTreeMap<InodeNo, Link>,
    /// Called after each batch, without the metadata lock.
    pause: F,
}

impl<'a, F: FnMut()> Search<'a, F> {
    pub fn new(meta: &'a Meta, pause: F) -> Self {
        let links = BTreeMap::new();
        Search { meta, links, pause }
    }

    /// The paths of `inodes`.  This may scan the entire file system.
    pub fn everywhere(mut self, inodes: &BTreeSet<InodeNo>) -> Paths {
        self.add_links(&[BY_COOKIE], inodes);
        self.paths(inodes)
    }

    /// The paths of those `files` that have a name in one of `dirs`.
    pub fn in_directories(&mut self, dirs: &[InodeNo], files: &BTreeSet<InodeNo>) -> Paths {
        for dir in dirs {
            self.add_links(&key(BY_COOKIE, dir.0), files);
        }
        self.paths(files)
    }

    /// The absolute paths of `inodes`.  Files whose name this search has not found are left out.
    fn paths(&mut self, inodes: &BTreeSet<InodeNo>) -> Paths {
        let path = |ino: &InodeNo| Some((*ino, self.path(*ino)?));
        inodes.iter().filter_map(path).collect()
    }

    /// Builds the absolute path of `ino` upwards.  A file has one only if this search has already
    /// found its name: only a directory records its parent.
    pub fn path(&mut self, ino: InodeNo) -> Option<Vec<u8>> {
        let mut path = Vec::new();
        let mut at = ino;
        for _ in 0..DEPTH_MAX {
            if at == InodeNo::ROOT {
                return Some(if path.is_empty() { b"/".into() } else { path });
            }
            if !self.links.contains_key(&at) {
                let dir = inode::get(&self.meta.read(), at).ok()??;
                let Contents::Directory { parent, .. } = dir.contents else {
                    return None;
                };
                self.add_links(&key(BY_COOKIE, parent.0), &[at].into());
            }
            let (parent, name) = self.links.get(&at)?;
            path.splice(0..0, [b"/", name.as_slice()].concat());
            at = *parent;
        }
        None
    }

    /// Scans the directory entries with this key prefix and remembers the names of `wanted` inodes.
    /// Stops as soon as each has a name, and calls `pause` after each batch.
    fn add_links(&mut self, prefix: &[u8], wanted: &BTreeSet<InodeNo>) {
        let mut batches = scan(self.meta, prefix, wanted);
        for ino in wanted {
            while !self.links.contains_key(ino) {
                let Some(batch) = batches.next() else {
                    return;
                };
                self.links.extend(batch);
                (self.pause)();
            }
        }
    }
}

/// Scans the directory entries with this key prefix, and yields for each batch the entries whose
/// inode is in `wanted`.  Skips unreadable records.
fn scan<'a>(
    meta: &'a Meta,
    prefix: &'a [u8],
    wanted: &'a BTreeSet<InodeNo>,
) -> impl Iterator<Item = Vec<(InodeNo, Link)>> + 'a {
    let mut next = Some(prefix.to_vec());
    std::iter::from_fn(move || {
        let from = next.take()?;
        let reader = meta.read();
        let mut batch = Vec::new();
        for (key, value) in reader.scan(&from, prefix).ok()?.take(BATCH).flatten() {
            // A damaged page can yield earlier keys, which would make the scan loop.
            if key >= from.as_slice() {
                next = Some([key, &[0]].concat());
            }
            if let (Ok(entry), Ok(parent)) = (decode_listed(value), number(key, 1))
                && wanted.contains(&entry.ino)
            {
                batch.push((entry.ino, (InodeNo(parent), entry.name.to_vec())));
            }
        }
        Some(batch)
    })
}
