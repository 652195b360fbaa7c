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

//! Mutations that make apply copy extents for a snapshot (fs/snapshot/copy.rs).
//!
//! A copy needs space and three flushes.  So a write that needs one is not acknowledged before it
//! is applied, and the copies of a long truncation or fallocate are made first, a few per entry.
//! If it fails, they are freed again (fs/snapshot/advance.rs).

use super::backpressure::halfway_to;
use super::request::MutationRequest;
use super::{Client, FsResult, Mounts};
use crate::env::clock::Instant;
use crate::env::task::block_in_place;
use crate::fs::file;
use crate::fs::op::Op;
use crate::fs::snapshot;
use crate::store::fs_error;
use common::ctl::Wait;
use common::edit::Part;
use common::fs::{FILE_MAX, FallocateMode, FsError, InodeNo};
use common::msg::RaftdToFused;
use std::ops::Range;
use std::sync::atomic::Ordering;

/// How often the copies for one mutation are made.  Each new snapshot needs its own.
const PASSES_MAX: usize = 3;

/// The file and the bytes that `op` cuts off or zeroes.
fn cleared_by(op: &Op) -> Option<(InodeNo, Range<u64>)> {
    match op.edit().part()? {
        (ino, Part::Attrs(set)) => Some((ino, set.size?..FILE_MAX)),
        (ino, Part::Range(what)) if what.how != FallocateMode::Reserve => {
            let end = what.offset.checked_add(what.len)?;
            (end <= FILE_MAX).then_some((ino, what.offset..end))
        }
        (_, Part::Range(_) | Part::Payload(_) | Part::Xattr(_) | Part::Backing) => None,
    }
}

impl Mounts {
    /// Whether `op` writes below the end of its file while a snapshot exists, and so may change
    /// data that the snapshot reads.
    pub(super) fn overwrites(&self, op: &Op) -> bool {
        let Some((ino, at)) = op.edit().write_offset() else {
            return false;
        };
        let is_inside = || self.pending_size(ino).is_some_and(|size| at < size);
        self.has_snapshots.load(Ordering::Relaxed) && is_inside()
    }

    /// Whether `op` is a write, of `len` bytes, over data that must first be copied for a snapshot.
    pub(super) fn needs_copy(&self, op: &Op, len: usize) -> bool {
        let Some((ino, at)) = op.edit().write_offset() else {
            return false;
        };
        let bytes = at..at.saturating_add(len as u64);
        snapshot::write_needs_copy(&self.store.meta().read(), ino, bytes).unwrap_or(false)
    }
}

impl Client {
    /// Whether `op` cuts off or zeroes more data that snapshots read than one log entry should
    /// copy, so that `copy_extents` must make the copies in advance.
    pub(super) fn needs_copy_steps(&self, op: &Op) -> bool {
        // An emptied file leaves its backing file to the snapshots.
        let empties = matches!(op, Op::Setattr { set, .. } if set.size == Some(0));
        !empties && cleared_by(op).is_some_and(|(ino, bytes)| self.step_end(ino, bytes).is_some())
    }

    /// The offset up to which the next `Op::CopyExtents` should copy; None if clearing `bytes`
    /// needs few enough copies for one log entry.  An error gives None too, because apply reports
    /// it.
    fn step_end(&self, ino: InodeNo, bytes: Range<u64>) -> Option<u64> {
        snapshot::end_of_first_copy_step(&self.mounts.store.meta().read(), ino, bytes).ok()?
    }

    /// Before a large truncation or fallocate, commits the copies that snapshots need until only a
    /// few are left.  Fails at once if they cannot all fit; if space runs out later, frees them
    /// again.
    pub(super) async fn copy_extents(&self, request: &mut MutationRequest) -> FsResult<()> {
        let Some((ino, bytes)) = cleared_by(&request.op) else {
            return Ok(());
        };
        // Each committed step renews the deadline, so a changed one shows that copies were made.
        let deadline = request.deadline;
        let copied = self.copy_in_steps(request, ino, bytes).await;
        // Without a step of its own, any copies are those of another request.
        let has_filled = copied == Err(FsError::NoSpace) && request.deadline != deadline;
        let ino = file::of(&self.mounts.store.meta().read(), ino).map_err(fs_error)?;
        // In other cases, and if this fails too, the leader frees them later (space/gc.rs).
        let has_copies = || snapshot::has_advance_copies(&self.mounts.store.meta().read(), ino);
        while has_filled && has_copies().unwrap_or(false) {
            let freed = self
                .step(Op::FreeCopies { ino }, self.propose_options(request))
                .await;
            if freed.1.is_err() {
                break;
            }
        }
        copied
    }

    /// Commits `Op::CopyExtents` entries for `bytes`, one at a time so that other writers get
    /// theirs in between.  Each renews the request's deadline.  Starts over if a new snapshot needs
    /// more copies.  If snapshots keep arriving faster than the data is copied, the truncation or
    /// hole punch fails with EBUSY and leaves the file unchanged.
    async fn copy_in_steps(
        &self,
        request: &mut MutationRequest,
        ino: InodeNo,
        bytes: Range<u64>,
    ) -> FsResult<()> {
        let id = request.id;
        let meta = self.mounts.store.meta();
        for _ in 0..PASSES_MAX {
            if !self.needs_copy_steps(&request.op) {
                return Ok(());
            }
            block_in_place(|| snapshot::check_space_for_copies(meta, ino, bytes.clone()))
                .map_err(fs_error)?;
            let mut start = bytes.start;
            while let Some(end) = self.step_end(ino, start..bytes.end) {
                self.set_step(id, Wait::Commit);
                let op = Op::CopyExtents { ino, start, end };
                self.step(op, self.propose_options(request)).await.1?;
                self.wait_for_disk(id, ino, halfway_to(request.deadline))
                    .await;
                start = end;
                request.deadline = Instant::now() + self.conf.timeout;
                let progress = if self.kind.is_dfsctl() {
                    RaftdToFused::Accepted { id, attr: None }
                } else {
                    RaftdToFused::Progress { id }
                };
                self.push(&progress);
            }
        }
        if self.needs_copy_steps(&request.op) {
            // All copies in one entry would fill the file's queue.
            Err(FsError::Busy)
        } else {
            Ok(())
        }
    }
}
