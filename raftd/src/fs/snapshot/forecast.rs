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

//! Predicts how much space dropping snapshots would free.

use super::copy::{Hidden, size_until};
use super::kept::{charged_snapshot, file_of, hidden_cost, version_cost};
use super::purge::is_version_needed;
use super::{Snapshot, version};
use crate::fs::file;
use crate::fs::superblock::Kept;
use crate::meta::schema::{VERSIONS_OF, key};
use crate::meta::{Meta, MetaResult, View, number};
use common::fs::BLOCK;

/// The versions that are examined with one view, which delays apply.
const SLICE: usize = 128;
/// The most versions that one forecast examines.
const VERSIONS_MAX: usize = 1_000_000;

/// The total space that is charged to these snapshots.
pub fn kept_by(snapshots: &[Snapshot]) -> Kept {
    let mut total = Kept::default();
    snapshots.iter().for_each(|s| total.add(s.kept));
    total
}

/// The space that is freed if the consecutive snapshots `dropped` go and `heir`, the one before
/// them, stays.  It is an underestimate beyond `VERSIONS_MAX` versions.
pub fn freed_by(meta: &Meta, heir: &Snapshot, dropped: &[Snapshot]) -> MetaResult<Kept> {
    let kept = kept_by(dropped);
    let inherited = inherited(meta, heir, dropped)?;
    Ok(Kept {
        blocks: kept.blocks.saturating_sub(inherited.blocks),
        files: kept.files.saturating_sub(inherited.files),
        bytes: kept.bytes.saturating_sub(inherited.bytes),
    })
}

/// The part of the space of the consecutive snapshots `dropped` that `heir`, the one before them,
/// still needs.  Works in batches, because holding a view delays apply.
fn inherited(meta: &Meta, heir: &Snapshot, dropped: &[Snapshot]) -> MetaResult<Kept> {
    let (Some(first), Some(last)) = (dropped.first(), dropped.last()) else {
        return Ok(Kept::default());
    };
    let mut from = key(VERSIONS_OF, first.id).to_vec();
    let mut total = Kept::default();
    let prefix_len = from.len();
    for _ in 0..VERSIONS_MAX / SLICE {
        let v = meta.read();
        let mut next = None;
        for item in v.range(&from, &[VERSIONS_OF])?.take(SLICE) {
            let key = item?.0;
            let id = number(key, 1)?;
            let record = key.get(prefix_len..).unwrap_or_default();
            if id > last.id {
                return Ok(total);
            }
            total.add(needed_by(&v, heir, record, id)?);
            next = Some([key, &[0]].concat());
        }
        let Some(next) = next else {
            return Ok(total);
        };
        from = next;
    }
    // No snapshot may be lost on a guess, so all that was not examined counts as needed.
    let first_unknown = number(&from, 1)?;
    let unknown = dropped.iter().filter(|s| s.id >= first_unknown);
    unknown.for_each(|s| total.add(s.kept));
    Ok(total)
}

/// The space that the older snapshot `heir` still needs of what snapshot `id` keeps for `record`:
/// the saved version if `heir` reads it, and the data of a deleted file that is charged with it.
fn needed_by(v: &View<'_>, heir: &Snapshot, record: &[u8], id: u64) -> MetaResult<Kept> {
    let old = version::find(v, record, id)?.value();
    let mut needed = if is_version_needed(v, heir, (record, id, old))? {
        version_cost(v, record, old)?
    } else {
        Kept::default()
    };
    let Some(file) = file_of(record, old)?.filter(|file| !heir.unborn.contains(*file)) else {
        return Ok(needed);
    };
    if let Some(hidden) = file::get(v, file)?.filter(|inode| inode.is_hidden())
        && charged_snapshot(v, file)? == id
    {
        // A file that has grown since is cut to the size that the remaining snapshots read.
        let size = size_until(v, file, 0, heir, Hidden::Ignored)?;
        let mut cost = hidden_cost(&hidden);
        cost.blocks = cost.blocks.min(size.div_ceil(BLOCK));
        needed.add(cost);
    }
    Ok(needed)
}
