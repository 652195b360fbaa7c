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

//! Frees the copies that were made ahead of a truncation or fallocate that has then failed.
//!
//! Such a copy equals its extent of the live file until something changes that extent.  So from the
//! first `Op::CopyExtents` on, a record notes which extents of the file change.  The versions of the
//! others can be deleted, and the snapshots then read the live file again.

use super::version;
use crate::fs::execution::Execution;
use crate::fs::extent;
use crate::fs::identity::SINCE;
use crate::fs::inode;
use crate::fs::member::cluster_version;
use crate::meta::schema::{key, key2, EARLY_COPIES, EXTENT};
use crate::meta::{MetaResult, View};
use common::fs::InodeNo;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The most ranges in `EarlyCopies::changed`.  Beyond that, the closest two are joined.
const RANGES_MAX: usize = 32;
/// The most extents that one `Op::FreeCopies` examines.
const STEP: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyCopies {
    /// The inode of the first early copy.  Later ones have higher numbers.
    first: InodeNo,
    /// The index of the last `Op::CopyExtents`.
    pub last_step: u64,
    /// The numbers of the extents that have changed since the first, in order.
    changed: Vec<Range<u64>>,
    /// The extent at which `Op::FreeCopies` continues.
    next: u64,
}

impl EarlyCopies {
    fn note_change(&mut self, extents: Range<u64>) {
        let touches = |r: &mut Range<u64>| r.start <= extents.end && extents.start <= r.end;
        let join = |a: Range<u64>, b: Range<u64>| a.start.min(b.start)..a.end.max(b.end);
        let touched = self.changed.extract_if(.., touches);
        let joined = touched.fold(extents.clone(), join);
        let at = self.changed.partition_point(|r| r.start < joined.start);
        self.changed.insert(at, joined);
        if self.changed.len() > RANGES_MAX {
            let pairs = self.changed.iter().zip(self.changed.iter().skip(1));
            let closest = pairs.min_by_key(|(a, b)| b.start - a.end);
            if let Some(gap) = closest.map(|(a, b)| a.end..b.start) {
                self.note_change(gap);
            }
        }
    }
}

/// The files that have early copies, or have had them recently.
pub fn early_copies(v: &View<'_>) -> MetaResult<Vec<(InodeNo, EarlyCopies)>> {
    v.load_range(&[], &[EARLY_COPIES], InodeNo, "early copies")?
        .collect()
}

pub fn has_early_copies(v: &View<'_>, ino: InodeNo) -> MetaResult<bool> {
    Ok(load(v, ino)?.is_some())
}

fn load(v: &View<'_>, ino: InodeNo) -> MetaResult<Option<EarlyCopies>> {
    v.load(&key(EARLY_COPIES, ino.0), "early copies")
}

impl Execution<'_, '_> {
    /// To be called before each step makes its copies, the first of which gets the inode `next`.
    pub(super) fn note_early_copies(&mut self, ino: InodeNo, next: InodeNo) -> MetaResult<()> {
        if cluster_version(self.tx)? < SINCE {
            return Ok(());
        }
        let old = load(self.tx, ino)?;
        let (first, changed) = old.map_or((next, Vec::new()), |old| (old.first, old.changed));
        let record = EarlyCopies {
            first,
            last_step: self.index,
            changed,
            next: 0,
        };
        self.put_early_copies(ino, &record)
    }

    /// To be called for each change to the data of a file while a snapshot exists.
    pub(super) fn note_change(&mut self, ino: InodeNo, extents: Range<u64>) -> MetaResult<()> {
        let Some(mut record) = load(self.tx, ino)? else {
            return Ok(());
        };
        record.note_change(extents);
        self.put_early_copies(ino, &record)
    }

    pub(in crate::fs) fn free_copies(&mut self, ino: InodeNo) -> MetaResult<()> {
        let Some(mut record) = load(self.tx, ino)? else {
            return Ok(());
        };
        let mut extents = Vec::new();
        // A deleted file has been cut to what its snapshots need besides the copies.
        if inode::get(self.tx, ino)?.is_some_and(|inode| !inode.is_hidden()) {
            for item in extent::records(self.tx, ino, record.next)?.take(STEP) {
                extents.push(item?.0);
            }
        }
        for number in &extents {
            if !record.changed.iter().any(|range| range.contains(number)) {
                self.free_extent(&key2(EXTENT, ino.0, *number), record.first)?;
            }
        }
        match extents.get(STEP - 1) {
            Some(last) => record.next = last + 1,
            None => return self.tx.delete(&key(EARLY_COPIES, ino.0)),
        }
        self.put_early_copies(ino, &record)
    }

    /// Deletes the versions of an extent whose copies are numbered `first` or higher.
    fn free_extent(&mut self, record: &[u8], first: InodeNo) -> MetaResult<()> {
        let mut early = Vec::new();
        for item in version::since(self.tx, record, 0)? {
            let (id, old) = item?;
            let copy = version::copy_of(old)?.filter(|copy| *copy >= first);
            early.extend(copy.map(|copy| (id, copy)));
        }
        for (id, copy) in early {
            self.remove_version(record, id, Some(&copy.0.to_be_bytes()))?;
            self.delete_copy(copy)?;
        }
        Ok(())
    }

    fn put_early_copies(&mut self, ino: InodeNo, record: &EarlyCopies) -> MetaResult<()> {
        self.tx
            .save(&key(EARLY_COPIES, ino.0), record, "early copies")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_change_is_forgotten() {
        let mut record = EarlyCopies {
            first: InodeNo(0),
            last_step: 0,
            changed: Vec::new(),
            next: 0,
        };
        let extents = Vec::from_iter((0..200).map(|n| n * 7919 % 1000));
        for (count, extent) in extents.iter().enumerate() {
            record.note_change(*extent..extent + 1);
            let is_noted = |n| record.changed.iter().any(|range| range.contains(n));
            assert!(extents[..=count].iter().all(is_noted));
            assert!(record.changed.len() <= RANGES_MAX.min(count + 1));
            assert!(record.changed.is_sorted_by(|a, b| a.end < b.start));
        }
    }
}
