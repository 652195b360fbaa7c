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

//! The context in which one operation executes.  The modules of `fs` add operations as methods.

use super::data_queue::DataQueue;
use super::effects::{Change, Effects};
use super::error::OpResult;
use super::inode::{self, Inode};
use super::superblock::Superblock;
use crate::meta::WriteView;
use common::fs::{FsError, InodeNo, SessionId, Time};
use std::ops::Range;

/// An operation in progress.  Writes to `tx` take effect at once, so outside a transaction a method
/// must make all its checks first.  `sup`, `data` and `changes` are kept only on success.
pub(super) struct Execution<'t, 'm> {
    pub(super) tx: &'t mut WriteView<'m>,
    pub(super) index: u64,
    pub(super) time: Time,
    pub(super) sup: Superblock,
    pub(super) data: DataQueue,
    pub(super) changes: Vec<Change>,
    /// How many more extents this operation may examine for freeing.
    pub(super) extent_budget: usize,
    /// A usage counter was found to be wrong; see `recount`.
    pub(super) miscounted: bool,
    /// The checksum files that it has created, minus those removed.  Those of copies do not count.
    pub(super) checksum_files: i64,
    /// The local inodes that it must leave free; see `minfree`.
    pub(super) inodes_for_root: u64,
    pub(super) options: ExecOptions,
}

/// How delegations affect the execution of an operation.
#[derive(Clone, Copy, Default)]
pub(super) struct ExecOptions {
    /// The session under whose partial delegation this runs.  New inodes come from its range.
    pub partial_holder: Option<SessionId>,
    /// The caller was already told that the operation succeeded, so lack of space must not fail it.
    pub is_acknowledged: bool,
    /// This is only a prediction.  It updates no usage counter, because the speculative value would
    /// hide what other nodes allocate meanwhile.
    pub is_speculative: bool,
    /// Quota checks must leave the reserve for acknowledged operations untouched.
    pub keeps_reserve: bool,
}

impl Execution<'_, '_> {
    /// Ends a successful operation, and returns its effects outside the metadata.
    pub(super) fn into_effects(self) -> Effects {
        Effects {
            data: self.data.into_ops(),
            changes: self.changes,
        }
    }

    /// Loads a directory to change.  `Stale` if it was removed, so the kernel repeats its lookup.
    pub(super) fn dir(&self, ino: InodeNo) -> OpResult<Inode> {
        let dir = inode::load(self.tx, ino)?;
        if !dir.is_dir() {
            return Err(FsError::NotDir.into());
        }
        if dir.nlink == 0 {
            return Err(FsError::Stale.into());
        }
        Ok(dir)
    }

    /// Queues a notification, which the node's caches and services get if the operation succeeds.
    pub(super) fn notify(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Reports that an inode's attributes have changed.
    pub(super) fn inode_changed(&mut self, ino: InodeNo) {
        self.notify(Change::Inode {
            ino,
            data: None,
            version: 0,
        });
    }

    /// Reports that the attributes of `inode` have changed, and the bytes in `data`.
    pub(super) fn file_changed(&mut self, ino: InodeNo, inode: &Inode, data: Option<Range<u64>>) {
        let version = data.as_ref().map_or(0, |_| inode.data_version);
        self.notify(Change::Inode { ino, data, version });
    }

    /// Reports that a directory entry has changed.  `lost` is the inode that it referred to before.
    pub(super) fn entry_changed(&mut self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>) {
        let name = name.to_vec();
        self.notify(Change::Entry { parent, name, lost });
    }

    /// Releases the metadata space counted for hard links, long symlinks or extended attributes.
    pub(super) fn free_records(&mut self, extra: u64) {
        self.sup.extra_records = self.decrement(self.sup.extra_records, extra);
    }

    /// Subtracts from a usage counter.  On underflow, returns 0 and requests a recount.
    pub(super) fn decrement(&mut self, counter: u64, by: u64) -> u64 {
        let left = counter.checked_sub(by);
        self.miscounted |= left.is_none();
        left.unwrap_or(0)
    }
}
