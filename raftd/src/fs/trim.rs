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

//! Incremental freeing of extents, so that no entry holds the metadata lock for long.  One entry
//! frees at most `STEP` extents and flags the file; the leader's `Op::Trim` entries free the rest.
//!
//! Leftover extents lie beyond the end of their file or belong to a deleted one, so they are never
//! read.  Their blocks stay charged, unless the file was deleted.  If the file grows over them
//! first, they are allocated space that reads as zeros, because the backing file was truncated at
//! once.
//!
//! Older logs freed all extents in one entry, so apply does that until the first `Op::Trim`.

use super::execution::Execution;
use super::extent::{self, Freed};
use super::file::{self, FileNo};
use super::inode::Contents;
use crate::meta::schema::{TRIM, key};
use crate::meta::{MetaResult, View};
use common::fs::{BLOCK, InodeNo, TreeNo};

/// Most extents that one entry examines, which takes a few milliseconds.
pub const STEP: usize = 1024;

/// Whether the leader should propose `Op::Trim`: to enable trimming, or to free leftover extents.
pub fn is_due(v: &View<'_>) -> MetaResult<bool> {
    Ok(!is_enabled(v)? || first(v)?.is_some())
}

/// Whether the file has extents that are waiting to be freed.
pub fn has_leftover(v: &View<'_>, ino: InodeNo) -> MetaResult<bool> {
    Ok(v.get(&key(TRIM, file::of(v, ino)?.0))?.is_some())
}

/// Whether freeing is incremental.  The first `Op::Trim` enables it, so old logs replay unchanged.
pub(super) fn is_enabled(v: &View<'_>) -> MetaResult<bool> {
    Ok(v.get(&[TRIM])?.is_some())
}

/// The lowest inode that has extents left to free.  The bare key `TRIM` is a flag, and is skipped.
fn first(v: &View<'_>) -> MetaResult<Option<InodeNo>> {
    Ok(v.first_number(&[TRIM, 0], &[TRIM])?.map(InodeNo))
}

impl Execution<'_, '_> {
    /// Frees a file's blocks beyond `size`, within the budget; the rest is queued for `Op::Trim`.
    pub(super) fn free_beyond(&mut self, ino: InodeNo, size: u64) -> MetaResult<Freed> {
        let beyond = size.div_ceil(BLOCK)..u64::MAX;
        let limit = if is_enabled(self.tx)? {
            self.extent_budget
        } else {
            usize::MAX
        };
        let freed = extent::free(self.tx, ino, beyond, limit)?;
        self.extent_budget = self.extent_budget.saturating_sub(freed.visited);
        if !freed.all {
            self.tx.put(&key(TRIM, ino.0), vec![1]);
        }
        Ok(freed)
    }

    /// Cancels the trimming of a file, because fallocate(2) has reserved blocks beyond its end.
    pub(super) fn cancel_trim(&mut self, ino: InodeNo) -> MetaResult<()> {
        self.tx.delete(&key(TRIM, ino.0))
    }

    /// Frees leftover extents, within the budget.  The first call enables incremental freeing.
    pub(super) fn trim(&mut self) -> MetaResult<()> {
        if !is_enabled(self.tx)? {
            self.tx.put(&[TRIM], vec![1]);
        }
        while let Some(ino) = first(self.tx)?.filter(|_| self.extent_budget > 0) {
            self.tx.delete(&key(TRIM, ino.0))?;
            self.trim_file(ino)?;
            self.extent_budget = self.extent_budget.saturating_sub(1);
        }
        Ok(())
    }

    /// Frees more of the extents beyond the end of a truncated file, or of a deleted one.
    fn trim_file(&mut self, ino: FileNo) -> MetaResult<()> {
        let Some(mut inode) = file::get(self.tx, ino)? else {
            let freed = self.free_beyond(ino, 0)?;
            // The blocks were already released when the inode was deleted.
            return self.release_blocks(TreeNo::NONE, &Freed { blocks: 0, ..freed });
        };
        if inode.is_hidden() {
            self.uncharge_hidden(ino, &inode)?;
            return self.keep_for_snapshots(ino, &inode);
        }
        let freed = self.free_beyond(ino, inode.size())?;
        if let Contents::Backing { blocks, .. } = &mut inode.contents {
            *blocks = self.blocks_left(ino, *blocks, &freed)?;
        }
        self.release_blocks(inode.tree, &freed)?;
        if freed.all {
            // A resync or a punch may have preallocated the leftover extents again.
            self.data.free_preallocated(self.tx, ino)?;
        }
        let ino = file::owner(self.tx, ino)?.unwrap_or(ino);
        self.put_block_count(ino, inode.contents_blocks())?;
        if freed.all {
            self.inode_changed(ino);
        }
        Ok(())
    }
}
