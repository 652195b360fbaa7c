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
    table: HashMap<InodeNo, HashMap<Vec<u8>, Option<InodeNo>>>,
    count: usize,
}

impl NameCache {
    pub fn put(&mut self, parent: InodeNo, name: &[u8], ino: Option<InodeNo>) {
        if self.count >= NAMES_MAX {
            self.clear();
        }
        let names = self.table.entry(parent).or_default();
        if names.insert(name.to_vec(), ino).is_none() {
            self.count += 1;
        }
    }

    pub fn get(&self, parent: InodeNo, name: &[u8]) -> Option<InodeNo> {
        *self.table.get(&parent)?.get(name)?
    }

    /// Removes and returns an entry.  None if the name is not cached.
    pub fn take(&mut self, parent: InodeNo, name: &[u8]) -> Option<Option<InodeNo>> {
        let names = self.table.get_mut(&parent)?;
        let ino = names.remove(name)?;
        self.count -= 1;
        if names.is_empty() {
            self.table.remove(&parent);
        }
        Some(ino)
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
        assert_eq!((names.count, names.take(A, b"x")), (1, Some(Some(A))));
        assert!(names.count == 0 && names.table.is_empty());
        for i in 0..=NAMES_MAX as u64 {
            names.put(InodeNo(i), b"x", None);
        }
        assert_eq!((names.count, names.table.len()), (1, 1));
    }
}
