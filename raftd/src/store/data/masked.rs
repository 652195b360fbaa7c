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

//! The data of a masked write, which stores only some bytes of its range.

use super::Data;
use crate::fs::DataOp;
use common::fs::BLOCK;
use common::mask::ByteMask;
use std::io;
use std::ops::Range;

/// Divides the bytes of `mask`, which begins at `offset` in its file, at the ends of blocks.
pub(in crate::store) fn blocks_of(
    offset: u64,
    mask: &ByteMask,
) -> impl Iterator<Item = Range<usize>> {
    let end = offset + mask.covered() as u64;
    let within = move |at: u64| (at.clamp(offset, end) - offset) as usize;
    (offset / BLOCK..end.div_ceil(BLOCK)).map(move |n| within(n * BLOCK)..within((n + 1) * BLOCK))
}

impl Data {
    /// If `op` is a masked write, returns the present bytes of its range with the selected ones of
    /// `payload` in their places.  One write of those costs far less than one for each run.
    pub(in crate::store) fn merge(
        &self,
        op: &DataOp,
        payload: &[u8],
    ) -> io::Result<Option<Vec<u8>>> {
        let DataOp::Write {
            ino,
            offset,
            mask: Some(ref mask),
        } = *op
        else {
            return Ok(None);
        };
        let mut bytes = Vec::with_capacity(mask.covered());
        for part in blocks_of(offset, mask) {
            // A block that is overwritten whole has not been verified, and may be unreadable.
            if !mask.contains(part.clone()) {
                let at = offset + part.start as u64;
                match self.read(ino, at, part.len()) {
                    // As for any write, the checksums reveal a lost file.
                    Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                    read => bytes.extend(read?),
                }
            }
            bytes.resize(part.end, 0);
        }
        mask.copy(payload, &mut bytes);
        Ok(Some(bytes))
    }
}
