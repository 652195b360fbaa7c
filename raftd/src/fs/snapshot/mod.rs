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

//! Snapshots: read-only states of the whole tree, each taken by one log entry.
//!
//! Taking one copies nothing.  The first change of a record after the newest snapshot saves the old
//! record as a *version*.  A snapshot reads the first version whose ID is at least its own, or else
//! the live record.  So a read takes one more lookup, however many snapshots there are.
//!
//! | Change to a file that a snapshot has | What keeps the old data |
//! | --- | --- |
//! | any, to an inline file | the version of the inode |
//! | append | nothing: the snapshot reads only up to its own size |
//! | overwrite, truncate, punch | a *copy* of each extent, made once per snapshot |
//! | delete, truncate to 0 | the backing file itself |
//!
//! Copies and deleted files are *hidden inodes*.  Resync, scrub and repair treat them like any file.
//!
//! Invariants:
//!
//! - The ID of each version is that of a `Snapshot` record, which is charged for it.
//! - A copy has exactly one version that names it.  A deleted file stays hidden while a version of
//!   an owner needs data, and is charged to the newest of those versions.
//! - A snapshot protects every inode that existed when it was taken, even an orphan that it cannot
//!   reach.  An older snapshot may have a name for that orphan, and read the same versions.
//!   Freeing an orphan saves no version, so a snapshot must not lead a reader to one.
//! - Later inodes and directory entries get no versions.  Their numbers and cookies show that they
//!   are later, so files that come and go between two snapshots leave nothing.
//!
//! | Module | Job |
//! | --- | --- |
//! | `version` | keys and values of versions; reading records as of a snapshot |
//! | `tree` | the files of one snapshot |
//! | `manage` | take, drop, pin, schedules |
//! | `hold`, `early_drop` | keeping snapshots from being dropped; dropping them for lack of space |
//! | `advance` | freeing the copies of a truncation that has failed |
//! | `preserve`, `copy` | saving versions of records; of extents |
//! | `adopt` | backing files that change their owner |
//! | `kept`, `purge` | hidden inodes and space accounting; freeing dropped snapshots |
//! | `forecast` | how much space dropping would free |

mod adopt;
mod advance;
mod copy;
mod early_drop;
mod forecast;
mod hold;
mod kept;
mod manage;
mod preserve;
mod purge;
mod tree;
mod version;

pub use super::file::{COPY_BIT, is_copy};
pub use adopt::data_owner;
pub use advance::{AdvanceCopies, advance_copies, has_advance_copies};
pub use copy::{check_space_for_copies, end_of_first_copy_step, write_needs_copy};
pub use early_drop::{EarlyDrops, early_drops, grace, graces_of_droppable};
pub use forecast::{freed_by, kept_by};
pub use hold::{Holds, holds};
pub use tree::{Location, Tree};

use super::inode_set::InodeSet;
use super::superblock::{Kept, Superblock};
use super::{quota, session, superblock};
use crate::meta::schema::{self, SCHEDULES, SNAPSHOT, SNAPSHOT_QUOTAS, VERSIONS_OF, key};
use crate::meta::versioned::RawAccess;
use crate::meta::{MetaError, MetaResult, View, WriteView, decode};
use common::fs::{InodeNo, SessionId, Time};
use common::snapshot::{Schedule, SnapshotKind, TreeQuota};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The cluster version that has holds, grace times, undo snapshots and `Op::FreeCopies`.
const HOLDS_SINCE: u16 = 17;
/// On a full disk, the most bytes of versions that a temporary snapshot may keep without a
/// `removal_reserve`.  They come out of the reserve of each node.
const UNRESERVED_MAX: u64 = 8 << 20;

/// A session, and its client that reads the snapshot.
pub type Pin = (SessionId, u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The index of the log entry that took it.
    pub id: u64,
    pub name: String,
    pub time: Time,
    /// Distinguishes its inode numbers from those of other snapshots.
    pub slot: u16,
    pub kind: SnapshotKind,
    /// Those of ended and evicted sessions do not count.
    pub pins: Vec<Pin>,
    /// It cannot be read any more, and `Op::PurgeSnapshot` is to free its space.
    pub is_dropped: bool,
    /// The key of the record whose version was purged last.  A scan from the start would pass the
    /// tombstones of all earlier ones.
    pub purged: Vec<u8>,
    /// What was changed or removed between this snapshot and the next.
    pub kept: Kept,
    /// The inode numbers that were not assigned yet.
    pub unborn: InodeSet,
}

/// The raw access of the modules here, which save the versions.
#[derive(Clone, Copy)]
struct Versioning;

impl RawAccess for Versioning {}

// The raw tags of the versioned records, for this module and its children.
const INODE: u8 = schema::INODE.byte(Versioning);
const BY_NAME: u8 = schema::BY_NAME.byte(Versioning);
const BY_COOKIE: u8 = schema::BY_COOKIE.byte(Versioning);
const EXTENT: u8 = schema::EXTENT.byte(Versioning);
const XATTR: u8 = schema::XATTR.byte(Versioning);

/// A change to a byte range of a file.
#[derive(Clone)]
pub(super) enum Overwrite {
    Write(Range<u64>),
    /// Zeroes the range or cuts it off.
    Clear(Range<u64>),
}

/// All snapshots, oldest first, including those that are dropped but not yet purged.
pub fn list(v: &View<'_>) -> MetaResult<Vec<Snapshot>> {
    let all = v.range(&[], &[SNAPSHOT])?;
    all.map(|item| decode(item?.1, "snapshot")).collect()
}

/// The snapshot with this ID, unless it is dropped.
pub fn get(v: &View<'_>, id: u64) -> MetaResult<Option<Snapshot>> {
    let found: Option<Snapshot> = v.load(&key(SNAPSHOT, id), "snapshot")?;
    Ok(found.filter(|snapshot| !snapshot.is_dropped))
}

/// The snapshot with this name, unless it is dropped.
pub fn find(v: &View<'_>, name: &[u8]) -> MetaResult<Option<Snapshot>> {
    let is_it = |s: &Snapshot| !s.is_dropped && s.name.as_bytes() == name;
    Ok(list(v)?.into_iter().find(is_it))
}

/// The schedules, by period.
pub fn schedules(v: &View<'_>) -> MetaResult<Vec<Schedule>> {
    Ok(v.load(SCHEDULES, "schedules")?.unwrap_or_default())
}

/// The quotas at snapshot `id`, or with None those of the live tree, including those of orphans.
fn quotas(v: &View<'_>, id: Option<u64>) -> MetaResult<Vec<TreeQuota>> {
    if let Some(id) = id {
        let saved = v.load(&key(SNAPSHOT_QUOTAS, id), "snapshot quotas")?;
        return Ok(saved.unwrap_or_default());
    }
    let global = Some(superblock::load(v)?.limit).filter(|limit| *limit != Default::default());
    let global = global.map(|limit| (InodeNo::ROOT, limit));
    let trees = quota::list(v)?.into_iter().map(|q| (q.root, q.limit));
    let all = global.into_iter().chain(trees);
    let to_quota = |(dir, limit): (_, superblock::QuotaLimit)| TreeQuota {
        dir,
        bytes: limit.bytes,
        inodes: limit.inodes,
    };
    Ok(all.map(to_quota).collect())
}

/// Whether a client of a live session has pinned the snapshot.
pub fn is_pinned(v: &View<'_>, snapshot: &Snapshot) -> MetaResult<bool> {
    let live = session::holders(v)?;
    Ok(snapshot.pins.iter().any(|(s, _)| live.contains(s)))
}

/// Whether the snapshot is pinned or held.
pub fn is_protected(v: &View<'_>, snapshot: &Snapshot) -> MetaResult<bool> {
    Ok(is_pinned(v, snapshot)? || holds(v, snapshot.id)?.is_some())
}

/// Whether the space that removing all files would take (`removal_reserve`) was free when the
/// snapshots began.  Only a temporary snapshot skips that check, so that an export is possible on a
/// full disk.
fn has_reserve(all: &[Snapshot]) -> bool {
    let is_lasting = |s: &Snapshot| !s.is_dropped && s.kind != SnapshotKind::Temporary;
    all.iter().any(is_lasting)
}

/// Whether there is space for another lasting snapshot: the metadata that removing all files would
/// add (`removal_reserve`) is already set aside for the snapshots in `all`, or is free.
pub fn has_space(all: &[Snapshot], sup: &Superblock) -> bool {
    // Under a temporary snapshot it is set aside, but may not have been free.
    let more = sup.snapshots.newest.map_or(sup.removal_reserve(), |_| 1);
    has_reserve(all) || sup.check_records(more).is_ok()
}

/// Whether pins allow dropping the snapshot: it has none, or it must go despite them because the
/// metadata is full, no space was set aside for removals, and it keeps more than `UNRESERVED_MAX`.
pub fn may_drop(v: &View<'_>, snapshot: &Snapshot) -> MetaResult<bool> {
    let overflows = snapshot.kept.bytes > UNRESERVED_MAX
        && superblock::load(v)?.check_records(1).is_err()
        && !has_reserve(&list(v)?);
    Ok(overflows || !is_pinned(v, snapshot)?)
}

/// Whether any file or directory has changed since snapshot `id`.  Access times do not count.
pub fn has_changed_since(v: &View<'_>, id: u64) -> MetaResult<bool> {
    let first = v.first_number(&key(VERSIONS_OF, id), &[VERSIONS_OF])?;
    Ok(first.is_some())
}

/// Whether a dropped snapshot still has space for `Op::PurgeSnapshot` to free.
pub fn is_purge_due(v: &View<'_>) -> MetaResult<bool> {
    Ok(list(v)?.iter().any(|snapshot| snapshot.is_dropped))
}

/// Loads a snapshot that a version or the superblock refers to, so that its absence is corruption.
fn referenced(v: &View<'_>, id: u64) -> MetaResult<Snapshot> {
    let found = v.load(&key(SNAPSHOT, id), "snapshot")?;
    found.ok_or(MetaError::Corrupt("snapshot"))
}

fn put(tx: &mut WriteView<'_>, snapshot: &Snapshot) -> MetaResult<()> {
    tx.save(&key(SNAPSHOT, snapshot.id), snapshot, "snapshot")
}
