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

//! Extents that files need no longer.  One entry looks at so many of them and
//! leaves the others, with a mark, to the Trim entries that the leader puts into
//! the log: no entry shall hold the metadata for long.  Runs in raftd, pure.
//!
//! What is left over is beyond the end of its file, where nobody reads, or the
//! file has been removed.  Its blocks count as long as they are there, but for
//! those of a removed file.  A file that grows over them in the meantime has them
//! again, as room that is taken and full of zeros, for the backing file was cut.
//!
//! Logs from before that have entries that freed everything at once.  So apply
//! does until it comes to the first Trim.

use super::extent::{self, Freed};
use super::inode::{self, Contents};
use super::txn::Txn;
use crate::meta::schema::{key, TRIM};
use crate::meta::{number, MetaError, View};
use common::fs::{InodeNo, TreeNo, BLOCK};

/// Extents that one entry looks at: some milliseconds of apply.
pub const STEP: usize = 1024;

/// Whether a Trim entry would do anything.
pub fn is_due(v: &View<'_>) -> Result<bool, MetaError> {
    Ok(!is_enabled(v)? || first(v)?.is_some())
}

/// Whether the file has extents that are to go.
pub fn has_leftover(v: &View<'_>, ino: InodeNo) -> Result<bool, MetaError> {
    Ok(v.get(&key(TRIM, ino.0))?.is_some())
}

/// Whether a Trim entry has come by.
pub(super) fn is_enabled(v: &View<'_>) -> Result<bool, MetaError> {
    Ok(v.get(&[TRIM])?.is_some())
}

fn first(v: &View<'_>) -> Result<Option<InodeNo>, MetaError> {
    match v.range(&[TRIM, 0], &[TRIM])?.next() {
        Some(item) => Ok(Some(InodeNo(number(item?.0, 1)?))),
        None => Ok(None),
    }
}

impl Txn<'_, '_> {
    /// Frees the blocks of a file that lie whole at or beyond this size, or as
    /// many as this entry still may.
    pub(super) fn free_beyond(&mut self, ino: InodeNo, size: u64) -> Result<Freed, MetaError> {
        let beyond = size.div_ceil(BLOCK)..u64::MAX;
        let most = match is_enabled(self.tx)? {
            true => self.extent_budget,
            false => usize::MAX,
        };
        let freed = extent::free(self.tx, ino, beyond, most)?;
        self.extent_budget = self.extent_budget.saturating_sub(freed.visited);
        if !freed.all {
            self.tx.put(&key(TRIM, ino.0), vec![1]);
        }
        Ok(freed)
    }

    /// Somebody wants what he takes beyond the end of the file: nothing there may
    /// go any more.
    pub(super) fn cancel_trim(&mut self, ino: InodeNo) -> Result<(), MetaError> {
        self.tx.delete(&key(TRIM, ino.0))
    }

    /// Goes on where other entries have left off.
    pub(super) fn trim(&mut self) -> Result<(), MetaError> {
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

    fn trim_file(&mut self, ino: InodeNo) -> Result<(), MetaError> {
        let Some(mut inode) = inode::get(self.tx, ino)? else {
            let freed = self.free_beyond(ino, 0)?;
            // The blocks were given back with the inode.
            return self.release_blocks(TreeNo::NONE, &Freed { blocks: 0, ..freed });
        };
        let freed = self.free_beyond(ino, inode.size())?;
        if let Contents::Backing { blocks, .. } = &mut inode.contents {
            *blocks = self.blocks_left(ino, *blocks, &freed)?;
        }
        self.release_blocks(inode.tree, &freed)?;
        inode::put(self.tx, ino, &inode)?;
        if freed.all {
            self.inode_changed(ino, None);
        }
        Ok(())
    }
}
