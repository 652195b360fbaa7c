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

//! The names that were found missing.  They are current whenever a read lease covers their directory.
//!
//! The kernel must not cache negative dentries.  A remote create would have to wait for their
//! invalidation, which needs the directory's lock, and a local create may hold that.

use common::fs::InodeNo;
use std::collections::{HashMap, HashSet};

/// The table is cleared when this many names have been entered.
const NAMES_MAX: usize = 16384;

#[derive(Default)]
pub struct MissingNames {
    dirs: HashMap<InodeNo, HashSet<Box<[u8]>>>,
    entered: usize,
}

impl MissingNames {
    /// Records that `dir` lacks `name`.  A full table is cleared first, which only costs lookups.
    pub fn insert(&mut self, dir: InodeNo, name: &[u8]) {
        if self.entered >= NAMES_MAX {
            *self = MissingNames::default();
        }
        self.entered += usize::from(self.dirs.entry(dir).or_default().insert(name.into()));
    }

    pub fn contains(&self, dir: InodeNo, name: &[u8]) -> bool {
        self.dirs
            .get(&dir)
            .is_some_and(|names| names.contains(name))
    }

    pub fn remove(&mut self, dir: InodeNo, name: &[u8]) {
        if let Some(names) = self.dirs.get_mut(&dir) {
            names.remove(name);
        }
    }

    /// Frees the names of a directory that the kernel has forgotten.
    pub fn remove_dir(&mut self, dir: InodeNo) {
        self.dirs.remove(&dir);
    }
}
