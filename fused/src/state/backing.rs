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

use crate::util::lock;
use common::checksum::{self, UNKNOWN};
use common::fs::{BLOCK, InodeNo};
use common::msg::{CHECKSUM_WINDOW, CHECKSUMS_AT_OPEN};
use common::sys::file::read_uncached;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The number of checksum windows cached per file: 1 MiB of checksums for 1 GiB of data.
const WINDOWS_MAX: usize = 64;

/// A snapshot of the checksums of consecutive blocks.
#[derive(Clone)]
pub struct Checksums {
    first_block: u64,
    values: Vec<u32>,
    /// The file size at the snapshot.  The backing file may hold uncommitted data beyond it.
    size: u64,
    /// The data version at the snapshot, or 0 if fused had already been notified of it.
    pub version: u64,
    /// The inode has changed since, and may now be longer than the backing file.
    is_stale: bool,
}

impl Checksums {
    /// The checksums of `count` blocks from block `first`, padded with `UNKNOWN` as for a hole.
    pub fn new(first: u64, count: u64, (size, mut checksums): (u64, Vec<u32>)) -> Checksums {
        checksums.resize(count as usize, UNKNOWN);
        Checksums {
            first_block: first,
            values: checksums,
            size,
            version: 0,
            is_stale: false,
        }
    }

    /// Cuts `bytes`, read at `offset`, off at the file size of the snapshot.
    pub fn clamp<'a>(&self, offset: u64, bytes: &'a [u8]) -> &'a [u8] {
        let len = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        bytes.get(..len).unwrap_or(bytes)
    }

    /// The checksums of `count` blocks from block `first`, or None if some are out of range.
    fn slice(&self, first: u64, count: u64) -> Option<&[u32]> {
        let skip = usize::try_from(first.checked_sub(self.first_block)?).ok()?;
        self.values.get(skip..skip.checked_add(count as usize)?)
    }

    /// Verifies `bytes`, the result of reading `wanted` bytes at the block-aligned `offset`.  The
    /// verdict is `Unknown` if these checksums cannot decide: the data extends past their file
    /// size, is short after the file has changed, or has a non-zero block without a checksum.
    pub fn verify(&self, offset: u64, bytes: &[u8], wanted: usize) -> Verdict {
        let count = wanted.div_ceil(BLOCK as usize) as u64;
        let Some(known) = self.slice(offset / BLOCK, count) else {
            return Verdict::Unknown;
        };
        let is_longer = !bytes.is_empty() && offset + bytes.len() as u64 > self.size;
        let is_short = self.is_stale && bytes.len() < wanted;
        let mut blocks = bytes.chunks(BLOCK as usize).zip(known);
        let is_unchecked =
            |(block, known): (&[u8], &u32)| *known == UNKNOWN && block.iter().any(|b| *b != 0);
        if !checksum::verify_blocks(bytes, known) {
            Verdict::Mismatch
        } else if is_longer || is_short || blocks.any(is_unchecked) {
            Verdict::Unknown
        } else {
            Verdict::Valid
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Valid,
    /// The data is corrupt or has changed since the snapshot.  Only raftd can tell which.
    Mismatch,
    /// The snapshot does not cover the data.
    Unknown,
}

pub struct Backing {
    file: File,
    /// raftd's number for it.  The inode may have got another backing file since.
    pub number: InodeNo,
    /// The cached windows of `CHECKSUM_WINDOW` blocks, by window number.
    checksums: Mutex<BTreeMap<u64, Checksums>>,
    /// Counts calls of `invalidate`.  Changed only with `checksums` locked.
    changes: AtomicU64,
}

impl Backing {
    /// `first` is the file size and the checksums of the first blocks, if raftd has sent them.
    pub fn new(fd: OwnedFd, number: InodeNo, first: Option<(u64, Vec<u32>)>) -> Arc<Self> {
        let backing = Backing {
            file: File::from(fd),
            number,
            checksums: Mutex::default(),
            changes: AtomicU64::new(0),
        };
        if let Some(first) = first {
            backing.cache_checksums(0, Checksums::new(0, CHECKSUMS_AT_OPEN, first), 0);
        }
        Arc::new(backing)
    }

    /// Marks the cached checksums as stale after the file has changed from offset `from` on.  Data
    /// past `from` is no longer trusted: it may be left over from before a truncation.
    pub fn invalidate(&self, from: u64) {
        let mut known = lock(&self.checksums);
        self.changes.fetch_add(1, Ordering::Relaxed);
        for checksums in known.values_mut() {
            checksums.size = checksums.size.min(from);
            checksums.is_stale = true;
        }
    }

    /// Marks the cached checksums as stale after a write of the range `bytes`.  Those of the
    /// written blocks are replaced by `BAD`, so that the old data no longer verifies.
    pub fn invalidate_range(&self, bytes: Range<u64>) {
        let mut known = lock(&self.checksums);
        self.changes.fetch_add(1, Ordering::Relaxed);
        for checksums in known.values_mut() {
            let place = |block: u64| {
                block
                    .saturating_sub(checksums.first_block)
                    .min(checksums.values.len() as u64) as usize
            };
            let blocks = place(bytes.start / BLOCK)..place(bytes.end.div_ceil(BLOCK));
            checksums
                .values
                .get_mut(blocks)
                .unwrap_or_default()
                .fill(checksum::BAD);
            checksums.is_stale = true;
        }
    }

    /// The number of invalidations so far.  Read it before fetching checksums, and pass it to
    /// `cache_checksums`.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Caches the checksums of window number `window`.  `changes` is what `changes()` returned
    /// before they were fetched: if the file was invalidated since, they may be stale and are
    /// dropped.
    pub fn cache_checksums(&self, window: u64, checksums: Checksums, changes: u64) {
        let mut known = lock(&self.checksums);
        if changes != self.changes() {
            return;
        }
        if known.len() >= WINDOWS_MAX {
            known.clear();
        }
        known.insert(window, checksums);
    }

    /// Verifies a read against the cached checksums, and also returns their `version`.  Unless it
    /// is valid, they are evicted.
    pub fn verify(&self, offset: u64, bytes: &[u8], wanted: usize) -> (Verdict, u64) {
        let window = offset / BLOCK / CHECKSUM_WINDOW;
        let mut known = lock(&self.checksums);
        let cached = known.get(&window);
        let verdict = cached.map_or(Verdict::Unknown, |sums| sums.verify(offset, bytes, wanted));
        let version = cached.map_or(0, |sums| sums.version);
        if verdict != Verdict::Valid {
            known.remove(&window);
        }
        (verdict, version)
    }

    /// Whether checksums are cached for `len` bytes at the block-aligned `offset`.
    pub fn has_checksums(&self, offset: u64, len: usize) -> bool {
        let first = offset / BLOCK;
        let count = (len as u64).div_ceil(BLOCK);
        let known = lock(&self.checksums);
        let checksums = known.get(&(first / CHECKSUM_WINDOW));
        checksums.is_some_and(|checksums| checksums.slice(first, count).is_some())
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
