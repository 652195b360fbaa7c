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

#![forbid(unsafe_code)]

use super::apply::Apply;
use super::inode::{self, key, number, Contents};
use super::space::{self, Freed};
use crate::meta::{MetaError, View};
use common::fs::{InodeNo, TreeNo, BLOCK};

pub(super) const TRIM: u8 = b'z';

/// Extents that one entry looks at: some milliseconds of apply.
pub const STEP: usize = 1024;

/// Whether a Trim entry would do anything.
pub fn is_due(v: &View<'_>) -> Result<bool, MetaError> {
    Ok(!has_begun(v)? || first(v)?.is_some())
}

/// Whether the file has extents that are to go.
pub fn is_left(v: &View<'_>, ino: InodeNo) -> Result<bool, MetaError> {
    Ok(v.get(&key(TRIM, ino.0))?.is_some())
}

/// Whether a Trim entry has come by.
pub(super) fn has_begun(v: &View<'_>) -> Result<bool, MetaError> {
    Ok(v.get(&[TRIM])?.is_some())
}

fn first(v: &View<'_>) -> Result<Option<InodeNo>, MetaError> {
    match v.range(&[TRIM, 0], &[TRIM])?.next() {
        Some(item) => Ok(Some(InodeNo(number(item?.0, 1)?))),
        None => Ok(None),
    }
}

impl Apply<'_, '_> {
    /// Frees the blocks of a file that lie whole at or beyond this size, or as
    /// many as this entry still may.
    pub(super) fn cut(&mut self, ino: InodeNo, size: u64) -> Result<Freed, MetaError> {
        let beyond = size.div_ceil(BLOCK)..u64::MAX;
        let most = match has_begun(self.tx)? {
            true => self.looks,
            false => usize::MAX,
        };
        let freed = space::free(self.tx, ino, beyond, most)?;
        self.looks = self.looks.saturating_sub(freed.looked);
        if !freed.all {
            self.tx.put(&key(TRIM, ino.0), vec![1]);
        }
        Ok(freed)
    }

    /// Somebody wants what he takes beyond the end of the file: nothing there may
    /// go any more.
    pub(super) fn keep_beyond(&mut self, ino: InodeNo) -> Result<(), MetaError> {
        self.tx.delete(&key(TRIM, ino.0))
    }

    /// Goes on where other entries have left off.
    pub(super) fn trim(&mut self) -> Result<(), MetaError> {
        if !has_begun(self.tx)? {
            self.tx.put(&[TRIM], vec![1]);
        }
        while let Some(ino) = first(self.tx)?.filter(|_| self.looks > 0) {
            self.tx.delete(&key(TRIM, ino.0))?;
            self.trim_file(ino)?;
            self.looks = self.looks.saturating_sub(1);
        }
        Ok(())
    }

    fn trim_file(&mut self, ino: InodeNo) -> Result<(), MetaError> {
        let Some(mut inode) = inode::get(self.tx, ino)? else {
            let freed = self.cut(ino, 0)?;
            // The blocks were given back with the inode.
            return self.give_back(TreeNo::NONE, &Freed { blocks: 0, ..freed });
        };
        let freed = self.cut(ino, inode.size())?;
        if let Contents::Backing { blocks, .. } = &mut inode.contents {
            *blocks = self.blocks_left(ino, *blocks, &freed)?;
        }
        self.give_back(inode.tree, &freed)?;
        inode::put(self.tx, ino, &inode)?;
        if freed.all {
            self.changed(ino, None);
        }
        Ok(())
    }
}
