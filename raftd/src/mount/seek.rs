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

//! SEEK_DATA and SEEK_HOLE, answered from the block bitmaps in the metadata.

use super::Client;
use crate::fs::extent::{self, SearchResult};
use crate::fs::inode::{self, Contents};
use crate::fs::OpError;
use crate::store::read_error::fs_error;
use common::fs::{FsError, InodeNo, BLOCK};
use common::msg::FsRep;

/// Extents that are searched under one lock, which blocks apply.
const STEP: usize = 4096;

/// The size of a file, and whether it has a backing file.  An inline file has no holes.
fn size_and_backing(contents: &Contents) -> Result<(u64, bool), FsError> {
    match contents {
        Contents::Inline(bytes) => Ok((bytes.len() as u64, false)),
        Contents::Backing { size, .. } => Ok((*size, true)),
        Contents::Directory { .. } => Err(FsError::IsDir),
        _ => Err(FsError::Invalid),
    }
}

impl Client {
    /// Finds the next hole (if `hole`) or data at or after `offset`.  The end of the file counts as
    /// a hole; an `offset` at or beyond it is an error.
    pub(super) fn seek(&self, ino: InodeNo, offset: u64, hole: bool) -> Result<FsRep, FsError> {
        let ino = self.to_global_ino(ino)?;
        let mut from = offset / BLOCK;
        loop {
            let (size, found) = self.search(ino, from, hole).map_err(fs_error)?;
            if offset >= size {
                return Err(FsError::NoOffset);
            }
            let at = match found {
                SearchResult::Paused(block) if block.saturating_mul(BLOCK) < size => {
                    from = block;
                    continue;
                }
                SearchResult::Found(block) => block.saturating_mul(BLOCK).max(offset),
                SearchResult::Paused(_) | SearchResult::NotFound => u64::MAX,
            };
            return match hole {
                true => Ok(FsRep::Offset(at.min(size))),
                false if at >= size => Err(FsError::NoOffset),
                false => Ok(FsRep::Offset(at)),
            };
        }
    }

    /// Searches up to `STEP` extents from block `from` on; also returns the file's size.
    fn search(&self, ino: InodeNo, from: u64, hole: bool) -> Result<(u64, SearchResult), OpError> {
        let reader = self.mounts.store.meta().read_speculative();
        let (size, has_blocks) = size_and_backing(&inode::contents(&reader, ino)?)?;
        let found = match (has_blocks, hole) {
            (false, true) => SearchResult::NotFound,
            (false, false) => SearchResult::Found(from),
            (true, true) => extent::find_hole(&reader, ino, from, STEP)?,
            (true, false) => extent::find_data(&reader, ino, from, STEP)?,
        };
        Ok((size, found))
    }
}
