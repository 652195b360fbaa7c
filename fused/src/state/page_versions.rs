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

//! The data version that each of Linux's cached pages has seen, for a file that may be mapped.  A
//! writeback leaves out what others have written since (ops/data/writeback.rs).
//!
//! A version that is too new would let a page undo a remote write, and one that is too old would
//! drop a store to bytes that a remote write has changed before.  Most of the time one number
//! serves for all pages.  Only while an invalidation is under way do the pages that are read
//! meanwhile have their own.

use super::kernel_cache::PAGE;
use super::saved::{Fact, Saved};
use common::fs::{InodeNo, ReqId};
use common::mask::MASKED_MAX;
use std::collections::BTreeMap;
use std::ops::Range;

/// The version of pages that a predecessor has not tracked.  Nothing is left out of them.
pub const UNTRACKED: u64 = u64::MAX;

/// A direct write of this mount, which cached pages miss as they miss a remote one.
struct DirectWrite {
    id: ReqId,
    range: Range<u64>,
    /// `u64::MAX` while it is pending.
    version: u64,
}

pub struct PageVersions {
    ino: InodeNo,
    /// fused has heard of all changes up to this version, and has queued their invalidations.
    known: u64,
    /// The version of all pages that are not in `reread`.
    base: u64,
    /// By the number of the page.
    reread: BTreeMap<u64, u64>,
    direct_writes: Vec<DirectWrite>,
    _saved: Saved,
}

impl PageVersions {
    /// The state of a file whose pages all have this `version`.
    pub fn new(ino: InodeNo, version: u64) -> PageVersions {
        PageVersions {
            ino,
            known: if version == UNTRACKED { 0 } else { version },
            base: version,
            reread: BTreeMap::new(),
            direct_writes: Vec::new(),
            _saved: Fact::PageVersion { ino, version }.save(),
        }
    }

    fn set_base(&mut self, version: u64) {
        let ino = self.ino;
        if std::mem::replace(&mut self.base, version) != version {
            self._saved = Fact::PageVersion { ino, version }.save();
        }
        self.reread.clear();
    }

    /// Records the version after a change through this mount.
    pub fn note_local_change(&mut self, version: u64) {
        self.known = self.known.max(version);
    }

    /// Records the version after a remote change.  It is below a known one only if that was
    /// predicted for a change that has been lost (`ahead yes`).
    pub fn note_remote_change(&mut self, version: u64) {
        if version < self.known {
            self.set_base(self.base.min(version.saturating_sub(1)));
        }
        self.known = version;
    }

    /// Records that the kernel has dropped all pages that the known changes have outdated.
    pub fn catch_up(&mut self) {
        self.set_base(self.known);
        let base = self.base;
        self.direct_writes.retain(|write| write.version > base);
    }

    /// Records that the kernel is about to get the pages in `range`.
    pub fn note_read(&mut self, range: Range<u64>) {
        if self.base != self.known {
            let pages = range.start / PAGE..range.end.div_ceil(PAGE);
            self.reread.extend(pages.map(|page| (page, self.known)));
        }
    }

    pub fn begin_direct_write(&mut self, id: ReqId, range: Range<u64>) {
        let version = u64::MAX;
        self.direct_writes.push(DirectWrite { id, range, version });
    }

    /// Records where write `id` has landed and the version that it has made, if it is a direct one.
    /// None means that it has failed.
    pub fn end_write(&mut self, id: ReqId, written: Option<(Range<u64>, u64)>) {
        let Some(at) = self.direct_writes.iter().position(|write| write.id == id) else {
            return;
        };
        self.direct_writes.swap_remove(at);
        let done = written.map(|(range, version)| DirectWrite { id, range, version });
        self.direct_writes.extend(done);
    }

    /// The bytes of the direct writes that a page of this `version` has missed.
    pub fn direct_writes_since(&self, version: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        let missed = self
            .direct_writes
            .iter()
            .filter(move |it| it.version > version);
        missed.map(|write| write.range.clone())
    }

    /// Divides the pages in `range` into parts that have one version each, and fit a mask.
    pub fn split(&self, range: Range<u64>) -> Vec<(Range<u64>, u64)> {
        let mut parts: Vec<(Range<u64>, u64)> = Vec::new();
        for page in range.start / PAGE..range.end.div_ceil(PAGE) {
            let version = self.reread.get(&page).copied().unwrap_or(self.base);
            let end = range.end.min((page + 1) * PAGE);
            match parts.last_mut() {
                Some((part, of)) if *of == version && end - part.start <= MASKED_MAX as u64 => {
                    part.end = end;
                }
                _ => parts.push((range.start.max(page * PAGE)..end, version)),
            }
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_that_were_read_again_have_seen_a_remote_change() {
        let mut pages = PageVersions::new(InodeNo(2), 5);
        pages.note_remote_change(6);
        pages.note_read(PAGE..2 * PAGE);
        pages.note_local_change(7);
        let parts = [(0..PAGE, 5), (PAGE..2 * PAGE, 6), (2 * PAGE..9000, 5)];
        assert_eq!(pages.split(0..9000), parts);
        pages.catch_up();
        let max = MASKED_MAX as u64;
        assert_eq!(pages.split(0..max + 1), [(0..max, 7), (max..max + 1, 7)]);
        pages.note_remote_change(3);
        assert_eq!(
            pages.split(0..1),
            [(0..1, 2)],
            "predicted versions were lost"
        );
    }

    #[test]
    fn a_direct_write_counts_until_its_pages_are_dropped() {
        let mut pages = PageVersions::new(InodeNo(2), 5);
        let ends = |pages: &PageVersions, version| {
            Vec::from_iter(pages.direct_writes_since(version).map(|range| range.end))
        };
        pages.begin_direct_write(ReqId(1), 10..u64::MAX);
        pages.catch_up();
        assert_eq!(ends(&pages, 5), [u64::MAX]);
        pages.end_write(ReqId(1), Some((20..30, 6)));
        pages.note_local_change(6);
        assert_eq!(ends(&pages, 5), [30]);
        assert!(ends(&pages, 6).is_empty());
        pages.catch_up();
        assert!(ends(&pages, 5).is_empty());
    }
}
