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

use super::{EXTENT, Overwrite, version};
use crate::fs::execution::Execution;
use crate::fs::extent::{self, EXTENT_BYTES};
use crate::fs::member::cluster_version;
use crate::meta::schema::{ADVANCE_COPIES, key, key2};
use crate::meta::{MetaResult, View};
use common::fs::InodeNo;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The most ranges in `AdvanceCopies::changed`.  Beyond that, the closest two are joined.
const RANGES_MAX: usize = 32;
/// The most extents that one `Op::FreeCopies` examines.
const STEP: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceCopies {
    /// The inode of the first advance copy.  Later ones have higher numbers.
    first: InodeNo,
    /// The index of the last entry that has copied or cleared a part of the file.
    pub last_step: u64,
    /// The numbers of the extents that have changed since the first, in order.
    changed: Vec<Range<u64>>,
    /// The extent at which `Op::FreeCopies` continues.
    next: u64,
}

impl AdvanceCopies {
    /// Adds these extent numbers to `changed`, which stays sorted and merged.  Beyond `RANGES_MAX`
    /// ranges, the smallest gap counts as changed too, which only keeps some needless copies.
    fn note_change(&mut self, extents: Range<u64>) {
        if extents.is_empty() {
            return;
        }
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

/// The backing files whose extents were recently copied for snapshots in advance of a truncation or
/// fallocate.  If that operation has failed, `Op::FreeCopies` frees the copies.
pub fn advance_copies(v: &View<'_>) -> MetaResult<Vec<(InodeNo, AdvanceCopies)>> {
    v.load_range(&[], &[ADVANCE_COPIES], InodeNo, "advance copies")?
        .collect()
}

pub fn has_advance_copies(v: &View<'_>, ino: InodeNo) -> MetaResult<bool> {
    Ok(load(v, ino)?.is_some())
}

fn load(v: &View<'_>, ino: InodeNo) -> MetaResult<Option<AdvanceCopies>> {
    v.load(&key(ADVANCE_COPIES, ino.0), "advance copies")
}

impl Execution<'_, '_> {
    /// Records that this entry copies extents of the backing file `ino` in advance, so that
    /// unneeded copies can be freed later.  Call it before making them; `next` is the number of the
    /// first.
    pub(super) fn note_advance_copies(&mut self, ino: InodeNo, next: InodeNo) -> MetaResult<()> {
        if cluster_version(self.tx)? < super::HOLDS_SINCE {
            return Ok(());
        }
        let old = load(self.tx, ino)?;
        let (first, changed) = old.map_or((next, Vec::new()), |old| (old.first, old.changed));
        let record = AdvanceCopies {
            first,
            last_step: self.index,
            changed,
            next: 0,
        };
        self.put_advance_copies(ino, &record)
    }

    /// Records which extents `change` touches if the file has advance copies, because those copies
    /// must not be freed.  Call it for each change to the data of a file while a snapshot exists.
    pub(super) fn note_change(&mut self, ino: InodeNo, change: &Overwrite) -> MetaResult<()> {
        let Some(mut record) = load(self.tx, ino)? else {
            return Ok(());
        };
        let (Overwrite::Write(bytes) | Overwrite::Clear(bytes)) = change;
        record.note_change(bytes.start / EXTENT_BYTES..bytes.end.div_ceil(EXTENT_BYTES));
        // A long fallocate is applied in parts, and the later ones still need their copies.
        if let Overwrite::Clear(_) = change {
            record.last_step = self.index;
        }
        self.put_advance_copies(ino, &record)
    }

    /// Frees the advance copies of those extents of the backing file `ino` that have not changed,
    /// so that snapshots read the file itself again.  Each call examines the next `STEP` extents.
    pub(in crate::fs) fn free_copies(&mut self, ino: InodeNo) -> MetaResult<()> {
        let Some(mut record) = load(self.tx, ino)? else {
            return Ok(());
        };
        let extents = extent::records(self.tx, ino, record.next)?.take(STEP);
        let extents: Vec<u64> = extents.map(|item| Ok(item?.0)).collect::<MetaResult<_>>()?;
        for number in &extents {
            if !record.changed.iter().any(|range| range.contains(number)) {
                self.free_extent(&key2(EXTENT, ino.0, *number), record.first)?;
            }
        }
        match extents.get(STEP - 1) {
            Some(last) => record.next = last + 1,
            None => return self.tx.delete(&key(ADVANCE_COPIES, ino.0)),
        }
        self.put_advance_copies(ino, &record)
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

    fn put_advance_copies(&mut self, ino: InodeNo, record: &AdvanceCopies) -> MetaResult<()> {
        self.tx
            .save(&key(ADVANCE_COPIES, ino.0), record, "advance copies")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_change_is_forgotten() {
        let mut record = AdvanceCopies {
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
