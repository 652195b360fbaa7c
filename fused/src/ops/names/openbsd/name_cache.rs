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

//! The name cache, used on OpenBSD, whose kernel has none for FUSE.

use common::fs::InodeNo;
use std::collections::HashMap;

/// The cache is cleared when it reaches this size.
const NAMES_MAX: usize = 65536;

/// Maps a directory and a name to an inode, or to None if the name does not exist.  Such a negative
/// entry is used only to know that a rename replaces nothing.
#[derive(Default)]
pub struct NameCache {
    table: HashMap<(InodeNo, Vec<u8>), Option<InodeNo>>,
}

impl NameCache {
    pub fn put(&mut self, parent: InodeNo, name: &[u8], ino: Option<InodeNo>) {
        if self.table.len() >= NAMES_MAX {
            self.clear();
        }
        self.table.insert((parent, name.to_vec()), ino);
    }

    pub fn get(&self, parent: InodeNo, name: &[u8]) -> Option<InodeNo> {
        *self.table.get(&(parent, name.to_vec()))?
    }

    /// Removes and returns an entry.  None if the name is not cached.
    pub fn take(&mut self, parent: InodeNo, name: &[u8]) -> Option<Option<InodeNo>> {
        self.table.remove(&(parent, name.to_vec()))
    }

    pub fn clear(&mut self) {
        *self = NameCache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: InodeNo = InodeNo(2);
    const B: InodeNo = InodeNo(3);

    #[test]
    fn positive_and_negative_entries() {
        let mut names = NameCache::default();
        names.put(A, b"x", Some(B));
        names.put(A, b"free", None);
        assert_eq!(names.get(A, b"x"), Some(B));
        assert_eq!(names.get(A, b"free"), None);
        assert_eq!(names.take(A, b"free"), Some(None));
        assert_eq!(names.take(A, b"free"), None);
        assert_eq!(names.take(B, b"x"), None);
        names.put(A, b"x", Some(A));
        assert_eq!(names.table.len(), 1);
        assert_eq!(names.take(A, b"x"), Some(Some(A)));
        assert!(names.table.is_empty());
        for i in 0..=NAMES_MAX as u64 {
            names.put(InodeNo(i), b"x", None);
        }
        assert_eq!(names.table.len(), 1);
    }
}
