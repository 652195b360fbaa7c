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

//! Backing files, which raftd passes at open, and their block checksums.
//!
//! fused verifies each block that it reads.  After a mismatch it reads through raftd, which can
//! tell a concurrent write from corruption, and repairs the latter from another node.  FUSE
//! passthrough is not used because it would skip this check.
//!
//! A backing file may lag behind a change that raftd has reported.  Its old data would match the
//! old checksums, so every change must invalidate those, including this mount's own.

use super::checksum_cache::{ChecksumCache, FileChecksums};
use super::checksums::Checksums;
use common::fs::InodeNo;
use common::msg::CHECKSUMS_AT_OPEN;
use common::sys::file::read_uncached;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

pub struct Backing {
    file: File,
    /// raftd's number for it.  The inode may have got another backing file since.
    pub number: InodeNo,
    pub checksums: FileChecksums,
}

impl Backing {
    /// `first` is the file size and the checksums of the first blocks, if raftd has sent them.
    pub fn new(
        fd: OwnedFd,
        number: InodeNo,
        first: Option<(u64, Vec<u32>)>,
        cache: &Arc<ChecksumCache>,
    ) -> Arc<Self> {
        let checksums = FileChecksums::new(cache);
        if let Some(first) = first {
            checksums.insert(&Checksums::new(0, CHECKSUMS_AT_OPEN, first), 0);
        }
        Arc::new(Backing {
            file: File::from(fd),
            number,
            checksums,
        })
    }

    /// Invalidates the checksums after the file has changed from offset `from` on.
    pub fn invalidate(&self, from: u64) {
        self.checksums.invalidate(from);
    }

    /// Invalidates the checksums after a write of the range `bytes`.
    pub fn invalidate_range(&self, bytes: Range<u64>) {
        self.checksums.invalidate_range(bytes);
    }

    /// Reads until `buf` is full or the file ends.  `uncached` keeps it out of the page cache.
    pub fn read(&self, buf: &mut [u8], offset: u64, uncached: bool) -> io::Result<usize> {
        let file = &self.file;
        let mut n = 0;
        while let Some(rest) = buf.get_mut(n..).filter(|rest| !rest.is_empty()) {
            let at = offset.saturating_add(n as u64);
            let got = uncached.then(|| read_uncached(file, rest, at)).flatten();
            match got.unwrap_or_else(|| file.read_at(rest, at)) {
                Ok(0) => break,
                Ok(got) => n += got,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => (),
                Err(e) => return Err(e),
            }
        }
        Ok(n)
    }
}
