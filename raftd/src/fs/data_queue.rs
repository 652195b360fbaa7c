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

//! The changes to backing files that an operation has queued.
//!
//! A snapshot shares a backing file with the live tree, so its data must be copied before it is
//! overwritten, cut off or zeroed.  Each of those changes therefore needs an `Unshared`, which an
//! operation gets only from `make_copies` in snapshot/copy.rs.

use super::effects::DataOp;
use super::file::{self, FileNo};
use crate::meta::versioned::RawAccess;
use crate::meta::{MetaResult, View};
use common::mask::ByteMask;
use std::ops::Range;

/// A backing file in which no snapshot still reads the bytes that are about to change.
pub(super) struct Unshared(FileNo);

impl Unshared {
    /// Declares that `file` may change.  Only the code that keeps data for snapshots can know that.
    pub fn new(file: FileNo, _: impl RawAccess) -> Unshared {
        Unshared(file)
    }

    pub fn number(&self) -> FileNo {
        self.0
    }
}

/// The `DataOp`s of one operation, in order.
#[derive(Default)]
pub(super) struct DataQueue(Vec<DataOp>);

impl DataQueue {
    /// Queues the write of the command's payload at `offset`, or of the bytes that `mask` selects.
    pub fn write(&mut self, file: &Unshared, offset: u64, mask: Option<ByteMask>) {
        let ino = file.number();
        self.0.push(DataOp::Write { ino, offset, mask });
    }

    /// Queues a change of the size, which cuts off data or adds a hole.
    pub fn truncate(&mut self, file: &Unshared, size: u64) {
        let ino = file.number();
        self.0.push(DataOp::Truncate { ino, size });
    }

    /// Queues the zeroing of a range.
    pub fn zero(&mut self, file: &Unshared, bytes: Range<u64>) {
        self.0.push(DataOp::Zero {
            ino: file.number(),
            offset: bytes.start,
            len: bytes.end - bytes.start,
        });
    }

    /// Queues the copies for snapshots before all other changes, so that they get the old data.
    pub fn prepend_copies(&mut self, copies: Vec<DataOp>, _: impl RawAccess) {
        self.0.splice(0..0, copies);
    }

    /// Queues the creation of the backing file `ino`, which must not exist yet.
    pub fn create(&mut self, ino: FileNo, contents: Vec<u8>) {
        self.0.push(DataOp::Spill { ino, contents });
    }

    /// Queues the removal of the backing file `ino`, which no inode and no snapshot may still have.
    pub fn remove(&mut self, ino: FileNo) {
        self.0.push(DataOp::Remove { ino });
    }

    /// Queues the preallocation of a range, which changes no data.  `blocks` counts the blocks of
    /// the entire file, including this range.
    pub fn reserve(&mut self, ino: FileNo, bytes: Range<u64>, blocks: u64) {
        self.0.push(DataOp::Reserve {
            ino,
            offset: bytes.start,
            len: bytes.end - bytes.start,
            blocks,
        });
    }

    /// Queues a truncation to the size that is stored in `v`.  That changes no data, and frees the
    /// disk space that was preallocated beyond the end.
    pub fn free_preallocated(&mut self, v: &View<'_>, ino: FileNo) -> MetaResult<()> {
        if let Some(size) = file::size(v, ino)? {
            self.0.push(DataOp::Truncate { ino, size });
        }
        Ok(())
    }

    pub fn ops(&self) -> &[DataOp] {
        &self.0
    }

    pub fn into_ops(self) -> Vec<DataOp> {
        self.0
    }
}
