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

//! The attributes of the directories that this mount has recently changed.
//!
//! Linux drops a directory's attributes whenever it adds or removes a name, and asks for them
//! before the next change.  raftd's response already has them, so that GETATTR is served from here.

use common::fs::{Attr, InodeNo};
use common::msg::FsOp;
use std::collections::HashMap;

/// The limit on cached directories; more than programs usually change at a time.
const DIRS_MAX: usize = 256;

#[derive(Default)]
pub struct DirCache {
    /// The attributes after the last local change, and its index.
    attrs: HashMap<InodeNo, (Attr, u64)>,
}

impl DirCache {
    /// Drops the entries that this mount's `op` may have changed, and stores `dirs`, as of `index`.
    pub fn update(&mut self, op: &FsOp, dirs: Vec<Attr>, index: u64) {
        match op {
            FsOp::Create { parent, .. }
            | FsOp::Mknod { parent, .. }
            | FsOp::Mkdir { parent, .. }
            | FsOp::Symlink { parent, .. }
            | FsOp::Link { parent, .. }
            | FsOp::Unlink { parent, .. } => self.forget(*parent),
            // An rmdir or a rename may have changed any cached directory.
            _ => self.attrs.clear(),
        }
        if self.attrs.len() >= DIRS_MAX {
            self.attrs.clear();
        }
        let known = dirs.into_iter().map(|attr| (attr.ino, (attr, index)));
        self.attrs.extend(known);
    }

    /// The cached attributes of a directory, and their index.
    pub fn get(&self, ino: InodeNo) -> Option<(Attr, u64)> {
        self.attrs.get(&ino).cloned()
    }

    pub fn forget(&mut self, ino: InodeNo) {
        self.attrs.remove(&ino);
    }

    pub fn clear(&mut self) {
        self.attrs.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: InodeNo = InodeNo(2);

    fn attr(ino: InodeNo, nlink: u32) -> Attr {
        Attr {
            ino,
            nlink,
            ..Attr::default()
        }
    }

    #[test]
    fn caches_attrs_of_the_last_change() {
        let mkdir = FsOp::Mkdir {
            parent: DIR,
            name: b"x".to_vec(),
            mode: 0,
            umask: 0,
        };
        let mut dirs = DirCache::default();
        dirs.update(&mkdir, vec![attr(DIR, 3)], 5);
        assert_eq!(dirs.get(DIR), Some((attr(DIR, 3), 5)));
        dirs.update(&mkdir, vec![attr(DIR, 4)], 5);
        assert_eq!(dirs.get(DIR), Some((attr(DIR, 4), 5)));
        dirs.update(&mkdir, vec![], 6);
        assert_eq!(dirs.get(DIR), None, "no attributes in the response");
        dirs.update(&mkdir, vec![attr(DIR, 5)], 7);
        let rmdir = FsOp::Rmdir {
            parent: InodeNo(9),
            name: b"x".to_vec(),
        };
        dirs.update(&rmdir, vec![attr(InodeNo(9), 2)], 8);
        assert_eq!(dirs.get(DIR), None, "it may be the removed one");
        assert!(dirs.get(InodeNo(9)).is_some());
    }
}
