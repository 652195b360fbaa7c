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

//! The backing files of the old copy that a resync keeps (../undo/).

use super::Data;
use crate::env::file::MetadataExt;
use crate::env::file::fs;
use crate::store::data_path::{checksum_file, retired_path};
use crate::store::indirect::FileGuard;
use crate::store::undo::{Journal, OldCopy, Room};
use common::fs::InodeNo;
use std::io;
use std::ops::Range;

impl Room for Data {
    fn lacks(&self, bytes: u64, inodes: u64) -> io::Result<Option<u64>> {
        if self.has_space(bytes)? && self.disk()?.inodes_free >= inodes {
            return Ok(None);
        }
        Ok(Some(bytes.saturating_sub(self.free_space()?)))
    }
}

impl Data {
    pub fn old_copy(&self) -> &OldCopy {
        &self.old_copy
    }

    /// Makes every change save what `old_copy` needs.
    pub(in crate::store) fn set_old_copy(&mut self, old_copy: OldCopy) {
        self.old_copy = old_copy;
    }

    /// For an offline export: makes `read` and `exists` show the files of the old copy.
    pub(in crate::store) fn show_old_copy(&mut self, journal: Journal) {
        self.shown = Some(journal);
    }

    /// Must precede a write to `range`.
    pub(super) fn keep_range(&self, ino: InodeNo, range: Range<u64>) -> io::Result<()> {
        let bytes = range.end - range.start;
        self.old_copy.keep(self, ino, range, bytes)
    }

    /// Must precede a change of the length or the allocation, which keeps the first `size` bytes.
    pub(super) fn keep_tail(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        self.old_copy.keep(self, ino, size..u64::MAX, 0)
    }

    /// Saves the checksums of a stale file and its bytes beyond `size`, which a resync is about to
    /// drop, so that many such files share one sync.
    pub fn prepare_resync(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        self.old_copy.prepare(self, ino, size..u64::MAX)?;
        self.old_copy.prepare(self, checksum_file(ino), 0..u64::MAX)
    }

    /// Unlinks a file, or retires it if the old copy needs it.
    pub(super) fn unlink_or_retire(&self, guard: &FileGuard<'_>, ino: InodeNo) -> io::Result<()> {
        let retire = || {
            let retired = retired_path(&self.dir, ino);
            if retired.try_exists()? {
                // The file has been created again since.
                return Ok(None);
            }
            let bytes = fs::metadata(self.path(ino))?.blocks().saturating_mul(512);
            guard.rename(&retired).map(|()| Some(bytes))
        };
        if self.old_copy.retire(ino, retire)? {
            Ok(())
        } else {
            guard.unlink()
        }
    }
}
