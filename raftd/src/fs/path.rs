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
use crate::meta::schema::{key, BY_COOKIE};
use crate::meta::{number, Meta};
use common::fs::InodeNo;
use std::collections::{BTreeMap, BTreeSet};

/// Directory entries that are read under one lock.
const BATCH: usize = 500;
/// Most components of a path.
const DEPTH_MAX: usize = 2048;

/// The directory and the name of each inode.
type Names = BTreeMap<InodeNo, (InodeNo, Vec<u8>)>;

/// One absolute path for each of these inodes, unless its names are removed or damaged.
pub fn of(meta: &Meta, inodes: &BTreeSet<InodeNo>) -> BTreeMap<InodeNo, Vec<u8>> {
    let mut names = Names::new();
    if !inodes.is_empty() {
        add_names(meta, &[BY_COOKIE], inodes, &mut names);
    }
    let path = |ino: &InodeNo| Some((*ino, path(meta, *ino, &mut names)?));
    inodes.iter().filter_map(path).collect()
}

/// The path of a directory.  Only the directories above it are scanned.
pub fn of_directory(meta: &Meta, dir: InodeNo) -> Option<Vec<u8>> {
    path(meta, dir, &mut Names::new())
}

/// `inodes` and their ancestors, through every hard link.  The entire file system is scanned only
/// if a file has a name outside the directories in `inodes`.
pub fn with_ancestors(meta: &Meta, inodes: &BTreeSet<InodeNo>) -> BTreeSet<InodeNo> {
    let get = |ino| inode::get(&meta.read(), ino).ok().flatten();
    let (mut dirs, mut files, mut links) = (Vec::new(), BTreeSet::new(), 0);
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
            scan(meta, &key(BY_COOKIE, dir.0), &files, |_, _, _| found += 1);
        }
    }
    if found < links {
        scan(meta, &[BY_COOKIE], &files, |_, dir, _| dirs.push(dir));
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

/// Builds the absolute path of `ino` upwards.  `names` caches each inode's directory and name, and
/// must already have those of a file: only a directory records its parent.
fn path(meta: &Meta, ino: InodeNo, names: &mut Names) -> Option<Vec<u8>> {
    let (mut path, mut at) = (Vec::new(), ino);
    for _ in 0..DEPTH_MAX {
        if at == InodeNo::ROOT {
            return Some(if path.is_empty() { b"/".into() } else { path });
        }
        if !names.contains_key(&at) {
            let dir = inode::get(&meta.read(), at).ok()??;
            let Contents::Directory { parent, .. } = dir.contents else {
                return None;
            };
            add_names(meta, &key(BY_COOKIE, parent.0), &[at].into(), names);
        }
        let (parent, name) = names.get(&at)?;
        path.splice(0..0, [b"/", name.as_slice()].concat());
        at = *parent;
    }
    None
}

fn add_names(meta: &Meta, prefix: &[u8], wanted: &BTreeSet<InodeNo>, names: &mut Names) {
    scan(meta, prefix, wanted, |ino, dir, name| {
        names.insert(ino, (dir, name.to_vec()));
    });
}

/// Scans the directory entries with this key prefix, and calls `each` with the inode, the directory
/// and the name of each entry whose inode is in `wanted`.  Skips unreadable records.
fn scan(
    meta: &Meta,
    prefix: &[u8],
    wanted: &BTreeSet<InodeNo>,
    mut each: impl FnMut(InodeNo, InodeNo, &[u8]),
) {
    let mut next = Some(prefix.to_vec());
    while let Some(from) = next.take() {
        let reader = meta.read();
        let Ok(entries) = reader.scan(&from, prefix) else {
            return;
        };
        for (key, value) in entries.take(BATCH).flatten() {
            // A damaged page can yield earlier keys, which would make the scan loop.
            if key >= from.as_slice() {
                next = Some([key, &[0]].concat());
            }
            if let (Ok(entry), Ok(parent)) = (decode_listed(value), number(key, 1)) {
                if wanted.contains(&entry.ino) {
                    each(entry.ino, InodeNo(parent), entry.name);
                }
            }
        }
    }
}
