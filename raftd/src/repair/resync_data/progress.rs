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

//! How far a resync has got, and whether it lacks space.

use common::ctl::{CtlSync, member::RESYNC_DISK_FULL};
use common::fs::{BLOCK, NodeId};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The progress of a resync, for dfsctl.
#[derive(Default)]
pub struct Progress {
    pub(super) files: AtomicU64,
    pub(super) all_files: AtomicU64,
    pub(super) blocks: AtomicU64,
    pub(super) all_blocks: AtomicU64,
    /// One more than `blocks` when the last attempt filled the disk; otherwise 0.  The disk counts
    /// as full until a later attempt gets further.
    pub(super) full_at: AtomicU64,
    /// The most bytes that the last attempt lacked to finish and to keep the old copy.
    missing: AtomicU64,
}

impl Progress {
    /// Records whether the attempt that has just failed did so for lack of disk space.
    pub(in crate::repair) fn set_disk_full(&self, is_full: bool) {
        let next = self.blocks.load(Relaxed).saturating_add(1);
        self.full_at.store(if is_full { next } else { 0 }, Relaxed);
    }

    /// Whether the last attempt has failed for lack of disk space.
    pub(super) fn was_disk_full(&self) -> bool {
        self.full_at.load(Relaxed) > 0
    }

    /// Whether it has, and no later attempt has got further.
    pub fn is_disk_full(&self) -> bool {
        self.blocks.load(Relaxed) < self.full_at.load(Relaxed)
    }

    /// While the disk is full, the most bytes that it lacks to finish and to keep the old copy.
    pub fn missing(&self) -> Option<u64> {
        Some(self.missing.load(Relaxed)).filter(|bytes| *bytes > 0 && self.is_disk_full())
    }

    pub(in crate::repair) fn set_missing(&self, bytes: u64) {
        self.missing.store(bytes, Relaxed);
    }

    pub fn show(&self, node: NodeId, seconds: u64) -> CtlSync {
        let at = |n: &AtomicU64| n.load(Relaxed);
        CtlSync {
            node,
            files: at(&self.files),
            all_files: at(&self.all_files),
            bytes: at(&self.blocks).saturating_mul(BLOCK),
            all_bytes: at(&self.all_blocks).saturating_mul(BLOCK),
            seconds,
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |n: &AtomicU64| n.load(Relaxed);
        let mib = |blocks: &AtomicU64| at(blocks).saturating_mul(BLOCK) >> 20;
        let files = at(&self.files);
        let done = mib(&self.blocks);
        let total = mib(&self.all_blocks);
        let is_full = self.is_disk_full();
        match at(&self.all_files) {
            0 if is_full => write!(f, "{RESYNC_DISK_FULL}: no room for the metadata"),
            _ if is_full => write!(f, "{RESYNC_DISK_FULL}: {done} of {total} MB copied"),
            0 => f.write_str("resync: copying metadata"),
            all => write!(
                f,
                "resync: copying: {files} of {all} files, {done} of {total} MB"
            ),
        }
    }
}
