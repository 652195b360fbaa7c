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

//! The space and the inodes that only root may use, named after the same setting of FFS.
//!
//! The proposer marks the operations of other users (`Origin::UNPRIVILEGED`), and apply executes
//! them with a smaller capacity.  Data and metadata share the disks, so a reserved inode also
//! reserves a block, and users get no inode once they have no block left.
//!
//! The reserved space counts as free in dfsctl status and the metrics, but as used for the warnings
//! of dfsctl health and for dropping snapshots.

use super::superblock::{Capacity, Superblock};
use crate::meta::schema::MINFREE;
use crate::meta::{MetaResult, View, WriteView};
use common::fs::{BLOCK, MinFree};

/// The space and inodes that are reserved for root; None if nothing is reserved.
pub fn get(v: &View<'_>) -> MetaResult<Option<MinFree>> {
    v.load(MINFREE, "minfree")
}

/// Sets the bytes and inodes that are reserved for root.  None leaves an amount unchanged.
pub(super) fn set(
    tx: &mut WriteView<'_>,
    bytes: Option<u64>,
    inodes: Option<u64>,
) -> MetaResult<()> {
    let old = get(tx)?.unwrap_or_default();
    match (bytes.unwrap_or(old.bytes), inodes.unwrap_or(old.inodes)) {
        (0, 0) => tx.delete(MINFREE),
        (bytes, inodes) => tx.save(MINFREE, &MinFree { bytes, inodes }, "minfree"),
    }
}

/// Returns `sup` with its capacity reduced by the reserve for root.  A reserved inode also reserves
/// one block, because data and metadata share the disks.
pub fn subtract(v: &View<'_>, mut sup: Superblock) -> MetaResult<Superblock> {
    if let (Some(capacity), Some(MinFree { bytes, inodes })) = (&mut sup.capacity, get(v)?) {
        let bytes = bytes.saturating_add(inodes.saturating_mul(BLOCK));
        capacity.bytes = capacity.bytes.saturating_sub(bytes);
        capacity.inodes = capacity.inodes.saturating_sub(inodes);
    }
    Ok(sup)
}

/// The capacity within which the next operation of a user other than root must stay.
pub(super) fn user_capacity(v: &View<'_>, sup: Superblock) -> MetaResult<Option<Capacity>> {
    let reduced = subtract(v, sup)?;
    let (Some(mut capacity), Some((bytes, records))) = (reduced.capacity, reduced.free()) else {
        return Ok(None);
    };
    // While there is a reserve, users get no more inodes than they have free blocks.
    if reduced != sup {
        capacity.inodes -= records.saturating_sub(bytes / BLOCK);
    }
    Ok(Some(capacity))
}
