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

//! Measures the space that files are charged for, but that the disk has not allocated.
//!
//! FFS cannot preallocate, so fallocate(2) and the zeros of a resync leave holes.  The space to fill
//! them looks free, and must not be promised to other files.  The list of such files is in memory:
//! a start finds them again.

use super::Store;
use crate::env::tuning::orders_allocation;
use crate::fs::file::{self, FileNo};
use crate::fs::DataOp;
use crate::meta::MetaResult;
use crate::util::Mutex;
use common::fs::{InodeNo, BLOCK};
use std::collections::BTreeMap;

/// Inodes that are listed under one lock.
const PAGE: usize = 256;

/// The missing bytes of each file, as of its last job.
pub(super) type Holes = Mutex<BTreeMap<FileNo, u64>>;

impl Store {
    /// Finds the files that had holes before the start.  Reads all inodes.
    pub fn find_holes(&self) -> MetaResult<()> {
        let mut next = (!orders_allocation()).then_some(InodeNo(0));
        while let Some(from) = next {
            let page = file::list(&self.meta.read(), from, PAGE)?;
            (page.files.iter()).for_each(|(file, _)| self.measure_holes(*file));
            next = page.next;
        }
        Ok(())
    }

    /// The bytes of all holes.  This may include some of the backlog.
    pub fn holes(&self) -> u64 {
        self.holes.lock().values().sum()
    }

    /// To be called after each job.
    pub(super) fn update_holes(&self, op: &DataOp) {
        if matches!(op, DataOp::Reserve { .. }) || self.holes.lock().contains_key(&op.ino()) {
            self.measure_holes(op.ino());
        }
    }

    fn measure_holes(&self, file: FileNo) {
        // Held throughout, so that a job's result is not overwritten by an older one.
        let mut holes = self.holes.lock();
        // A corrupt record raises its own alarm.  Nothing writes to a copy, so its holes stay.
        let inode = file::get(&self.meta.read(), file).unwrap_or(None);
        let inode = inode.filter(|_| !file::is_copy(file));
        let charged = inode.map_or(0, |inode| inode.contents_blocks().saturating_mul(BLOCK));
        let allocated = (charged > 0).then(|| self.data.allocated(file).unwrap_or(charged));
        // FFS keeps the end of a small file in a fragment, which is no hole.
        match charged.saturating_sub(allocated.unwrap_or(0).next_multiple_of(BLOCK)) {
            0 => holes.remove(&file),
            bytes => holes.insert(file, bytes),
        };
    }
}
