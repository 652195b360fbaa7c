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
//! discard a store to bytes that were written remotely before the page was read.  Most of the time
//! one number, the *base*, serves for all pages.  After a remote change it stays behind until the
//! outdated pages are gone, and the pages that are read meanwhile have versions of their own.

use super::kernel_cache::PAGE;
use super::saved::{Fact, Saved};
use common::fs::{InodeNo, ReqId};
use common::mask::MASKED_MAX;
use std::ops::Range;

/// The version of a direct write that is not applied yet.
const PENDING: u64 = u64::MAX;

/// Bytes that were read or written at a version after the base.
struct Access {
    range: Range<u64>,
    version: u64,
    _saved: Saved,
}

pub struct PageVersions {
    ino: InodeNo,
    /// fused has been notified of all changes up to this version.
    known: u64,
    /// `known` may be the version of a speculative change that was lost (`ahead yes`).
    is_in_doubt: bool,
    /// The last change that may have outdated a page.
    outdated_at: u64,
    /// None if a predecessor has not saved it.  Nothing is then left out of a page.
    base: Option<(u64, Saved)>,
    /// `direct_writes` includes writes of the predecessor, whose completion may never be seen.
    has_inherited_writes: bool,
    reads: Vec<Access>,
    /// The direct writes of this mount, which cached pages miss as they miss remote ones.  Each has
    /// its request while it is pending.
    direct_writes: Vec<(Option<ReqId>, Access)>,
}

impl PageVersions {
    /// The state of a file whose pages all have this `version`, if that is known.
    pub fn new(ino: InodeNo, version: Option<u64>) -> PageVersions {
        PageVersions {
            ino,
            known: version.unwrap_or(0),
            is_in_doubt: false,
            outdated_at: 0,
            base: version.map(|version| (version, Fact::PageVersion { ino, version }.save())),
            has_inherited_writes: false,
            reads: Vec::new(),
            direct_writes: Vec::new(),
        }
    }

    fn base(&self) -> Option<u64> {
        self.base.as_ref().map(|(version, _)| *version)
    }

    fn set_base(&mut self, version: u64) {
        let ino = self.ino;
        if self.base() != Some(version) {
            self.base = Some((version, Fact::PageVersion { ino, version }.save()));
        }
    }

    /// A read that begins now shows all changes up to this version.
    pub fn known(&self) -> u64 {
        self.known
    }

    /// Whether the base waits for the kernel to drop outdated pages.
    pub fn is_behind(&self) -> bool {
        self.has_inherited_writes || self.base().is_none_or(|base| base < self.outdated_at)
    }

    /// Records the version after a change through this mount.
    pub fn note_local_change(&mut self, version: u64) {
        self.known = self.known.max(version);
        if !self.is_behind() {
            self.advance(self.known);
        }
    }

    /// Records the version after a remote change.  raftd reports a speculative change again at its
    /// commit, so a lower version counts only after `doubt`.
    pub fn note_remote_change(&mut self, version: u64) {
        if std::mem::take(&mut self.is_in_doubt) && version < self.known {
            self.set_base(version.min(self.base().unwrap_or(version)));
            self.reads.clear();
            self.known = version;
            self.outdated_at = version;
        }
        self.known = self.known.max(version);
        self.outdated_at = self.outdated_at.max(version);
    }

    /// Records that speculative changes may have been lost.  raftd then sends the true version.
    pub fn doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Records that the kernel has no page left that misses a change up to `version`.
    pub fn advance(&mut self, version: u64) {
        let base = if version >= self.outdated_at {
            self.known
        } else {
            version.max(self.base().unwrap_or(0))
        };
        self.set_base(base);
        self.reads.retain(|read| read.version > base);
        self.has_inherited_writes = false;
        // A pending write without a request is the predecessor's, and has ended by now.
        self.direct_writes
            .retain(|(id, write)| id.is_some() || (base + 1..PENDING).contains(&write.version));
    }

    /// Records that the kernel is about to get the pages in `range`, as of `version`.  The data may
    /// show a change whose invalidation has yet to arrive.
    pub fn note_read(&mut self, range: Range<u64>, version: u64) {
        if self.base().is_none_or(|base| version > base) {
            let _saved = Fact::PageRead(self.ino, range.clone(), version).save();
            self.reads.push(Access {
                range,
                version,
                _saved,
            });
        }
    }

    fn add_direct_write(&mut self, id: Option<ReqId>, range: Range<u64>, version: u64) {
        let _saved = Fact::DirectWrite(self.ino, range.clone(), version).save();
        self.direct_writes.push((
            id,
            Access {
                range,
                version,
                _saved,
            },
        ));
    }

    pub fn begin_direct_write(&mut self, id: ReqId, range: Range<u64>) {
        self.add_direct_write(Some(id), range, PENDING);
    }

    /// Ends the direct write `id`.  Unless it has failed, `landed` has its bytes and the version
    /// that it has made.
    pub fn end_direct_write(&mut self, id: ReqId, landed: Option<(Range<u64>, u64)>) {
        if let Some((range, version)) = landed {
            self.outdated_at = self.outdated_at.max(version);
            self.add_direct_write(None, range, version);
        }
        self.direct_writes.retain(|(of, _)| *of != Some(id));
    }

    /// Adopts a direct write of the predecessor.
    pub fn restore_direct_write(&mut self, range: Range<u64>, version: u64) {
        self.has_inherited_writes = true;
        self.add_direct_write(None, range, version);
    }

    /// The bytes of the direct writes that a page of this `version` has missed.
    pub fn direct_writes_since(&self, version: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        let writes = self.direct_writes.iter().map(|(_, write)| write);
        let missed = writes.filter(move |write| write.version > version);
        missed.map(|write| write.range.clone())
    }

    /// Divides the pages in `range` into parts that have one version each, and fit a mask.
    pub fn split(&self, range: Range<u64>) -> Vec<(Range<u64>, u64)> {
        let overlaps =
            |read: &&Access| read.range.start < range.end && range.start < read.range.end;
        let reads = Vec::from_iter(self.reads.iter().filter(overlaps));
        let mut parts: Vec<(Range<u64>, u64)> = Vec::new();
        for page in range.start / PAGE..range.end.div_ceil(PAGE) {
            let start = range.start.max(page * PAGE);
            let end = range.end.min((page + 1) * PAGE);
            let own = reads.iter().filter(|read| read.range.contains(&start));
            let version = own.map(|read| read.version).max().or(self.base());
            let version = version.unwrap_or(u64::MAX);
            match parts.last_mut() {
                Some((part, of)) if *of == version && end - part.start <= MASKED_MAX as u64 => {
                    part.end = end;
                }
                _ => parts.push((start..end, version)),
            }
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_version(version: u64) -> PageVersions {
        PageVersions::new(InodeNo(2), Some(version))
    }

    #[test]
    fn only_pages_that_were_read_again_have_seen_a_remote_change() {
        let mut pages = at_version(4);
        pages.note_local_change(5);
        pages.note_remote_change(6);
        pages.note_read(PAGE..2 * PAGE, 6);
        pages.note_local_change(7);
        let parts = [(0..PAGE, 5), (PAGE..2 * PAGE, 6), (2 * PAGE..9000, 5)];
        assert_eq!(pages.split(0..9000), parts);
        pages.advance(6);
        let max = MASKED_MAX as u64;
        assert_eq!(pages.split(0..max + 1), [(0..max, 7), (max..max + 1, 7)]);
        assert!(!pages.is_behind());
    }

    #[test]
    fn the_base_advances_while_remote_changes_go_on() {
        let mut pages = at_version(5);
        pages.note_remote_change(6);
        pages.note_read(0..PAGE, 8);
        pages.note_remote_change(7);
        pages.advance(6);
        assert_eq!(pages.split(0..9000), [(0..PAGE, 8), (PAGE..9000, 6)]);
        assert!(pages.is_behind());
    }

    #[test]
    fn versions_go_back_only_after_a_loss() {
        let mut pages = at_version(5);
        pages.note_remote_change(3);
        assert_eq!(pages.split(0..1), [(0..1, 5)]);
        pages.doubt();
        pages.note_remote_change(3);
        assert_eq!(pages.split(0..1), [(0..1, 3)]);
    }

    #[test]
    fn a_direct_write_counts_until_its_pages_are_dropped() {
        let mut pages = at_version(5);
        let ends = |pages: &PageVersions, version| {
            Vec::from_iter(pages.direct_writes_since(version).map(|range| range.end))
        };
        pages.begin_direct_write(ReqId(1), 10..u64::MAX);
        pages.advance(5);
        assert_eq!(ends(&pages, 5), [u64::MAX]);
        pages.end_direct_write(ReqId(1), Some((20..30, 6)));
        pages.note_local_change(6);
        assert_eq!(ends(&pages, 5), [30]);
        assert!(ends(&pages, 6).is_empty());
        pages.advance(6);
        assert!(ends(&pages, 5).is_empty());
    }
}
