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

//! Measures the space that files are charged for, but that FFS has not allocated.
//!
//! FFS cannot preallocate, so fallocate(2) and the zeros of a resync leave holes.  The space to fill
//! them looks free, and must not be promised to other files.  The list of such files is in memory:
//! a start finds them again.

use super::Store;
use crate::env::tuning::{orders_allocation, scaled};
use crate::fs::file::{self, FileNo};
use crate::fs::inode::Inode;
use crate::meta::MetaResult;
use common::fs::{InodeNo, BLOCK};

/// A file whose holes total fewer bytes is ignored, so that a measurement examines few files.
const HOLES_MIN: u64 = 1 << 20;
/// Inodes that are listed under one lock.
const PAGE: usize = 256;

impl Store {
    /// Finds the files that had holes before the start.  Reads all inodes.
    pub fn find_holes(&self) -> MetaResult<()> {
        let mut next = (!orders_allocation()).then_some(InodeNo(0));
        while let Some(from) = next {
            let page = file::list(&self.meta.read(), from, PAGE)?;
            for (file, inode) in page.files {
                if self.holes_of(file, &inode) > 0 {
                    self.data.set_has_holes(file, true);
                }
            }
            next = page.next;
        }
        Ok(())
    }

    /// The bytes of all holes.  This may include some of the backlog.
    pub fn holes(&self) -> u64 {
        let measure = |file| {
            // A corrupt record raises its own alarm.
            let inode = file::get(&self.meta.read(), file).unwrap_or(None);
            inode.map_or(0, |inode| self.holes_of(file, &inode))
        };
        let mut sum = 0u64;
        for file in self.data.files_with_holes() {
            let bytes = measure(file);
            sum = sum.saturating_add(bytes);
            if bytes == 0 {
                self.data.set_has_holes(file, false);
                // A preallocation may have ended meanwhile.
                if measure(file) > 0 {
                    self.data.set_has_holes(file, true);
                }
            }
        }
        sum
    }

    /// Nothing writes to a copy for a snapshot, so its holes stay.
    fn holes_of(&self, file: FileNo, inode: &Inode) -> u64 {
        let charged = inode.contents_blocks().saturating_mul(BLOCK);
        if charged < scaled(HOLES_MIN) || file::is_copy(file) {
            return 0;
        }
        let holes = charged.saturating_sub(self.data.allocated(file).unwrap_or(charged));
        u64::from(holes >= scaled(HOLES_MIN)) * holes
    }
}
