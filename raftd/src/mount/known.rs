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

//! The inodes that the kernel of a mount may have cached, and so needs invalidations for.

use common::fs::InodeNo;
use std::collections::HashMap;

/// With more known inodes than this, a kernel is assumed to know all.
const KNOWN_MAX: usize = 1 << 18;

#[derive(Default)]
pub(super) struct KnownInodes {
    /// A bitmap for each 64 inode numbers.  The files of a directory tend to have adjacent numbers,
    /// so a listing touches far less memory than with one entry for each.
    bitmaps: HashMap<u64, u64>,
    count: usize,
}

impl KnownInodes {
    /// A set that contains every inode, for a client whose known inodes are not tracked.
    pub fn all() -> KnownInodes {
        KnownInodes {
            bitmaps: HashMap::new(),
            count: usize::MAX,
        }
    }

    /// Records that the kernel may cache `ino`; true if that is new.
    pub fn add(&mut self, ino: InodeNo) -> bool {
        if self.has(ino) {
            return false;
        }
        let (key, bit) = position(ino);
        *self.bitmaps.entry(key).or_default() |= bit;
        self.count += 1;
        if self.count > KNOWN_MAX {
            *self = KnownInodes::all();
        }
        true
    }

    /// Whether the kernel may have cached `ino`.  True for any inode once there are too many to
    /// track.
    pub fn has(&self, ino: InodeNo) -> bool {
        self.count > KNOWN_MAX || self.is_recorded(ino)
    }

    /// Whether `add` has recorded `ino`.  Unlike `has`, this is false for all inodes once there are
    /// too many to track.
    pub fn is_recorded(&self, ino: InodeNo) -> bool {
        let (key, bit) = position(ino);
        self.bitmaps.get(&key).is_some_and(|bits| bits & bit != 0)
    }
}

/// The key of the bitmap that has `ino`, and the mask of its bit.
fn position(ino: InodeNo) -> (u64, u64) {
    (ino.0 / 64, 1 << (ino.0 % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_up_to_the_limit_and_then_all() {
        let mut known = KnownInodes::default();
        for ino in (0..KNOWN_MAX as u64).map(|n| InodeNo(3 * n)) {
            assert!(known.add(ino) && !known.add(ino));
            assert!(known.is_recorded(ino) && !known.has(InodeNo(ino.0 + 1)));
        }
        assert!(known.add(InodeNo(u64::MAX)));
        assert!(known.has(InodeNo(1)) && !known.add(InodeNo(1)));
        assert!(!known.is_recorded(InodeNo(3)));
    }
}
