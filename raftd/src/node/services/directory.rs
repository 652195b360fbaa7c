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

//! What keeps a node from claiming a service's directory.

use crate::fs::service::{self, ServiceRecord, ServiceTable};
use crate::fs::{OpError, OpResult, dirent, lock, session};
use crate::meta::{Meta, MetaResult, View};
use common::fs::{Cookie, InodeNo, S_IFDIR};
use common::lock::LockRange;
use std::collections::{BTreeMap, BTreeSet};

/// The bytes of directory entries that are read under one lock.
const BATCH: usize = 64 << 10;

pub enum Obstacle {
    Missing,
    /// A program has a lock there, which the service's own locks would not see.
    Locked,
    /// Only nodes whose lease has run out have, or have had, locks there, on these inodes.  Those
    /// nodes must be fenced first.
    Lapsed(BTreeSet<InodeNo>),
    /// It overlaps the volume of another service.
    Shared,
}

/// The obstacle for a node that has the path `subtree`, if there is one.  May block.
pub fn obstacle(
    meta: &Meta,
    table: &ServiceTable,
    record: &ServiceRecord,
    subtree: &[u8],
) -> MetaResult<Option<Obstacle>> {
    let found = service::directory(&meta.read(), record, subtree);
    let Some(dir) = unless_refused(found)? else {
        return Ok(Some(Obstacle::Missing));
    };
    // In a reserved directory nobody has got a lock, so a failover needs no search.
    if record.reserved_dir() != Some(dir)
        && let Some(found) = locked_within(meta, dir.ino)?
    {
        return Ok(Some(found));
    }
    if !lock::get(&meta.read(), dir.ino)?.held.is_empty() {
        return Ok(Some(Obstacle::Locked));
    }
    let claimable = service::claimable(&meta.read(), table, record, subtree);
    Ok(unless_refused(claimable)?
        .is_none()
        .then_some(Obstacle::Shared))
}

fn unless_refused<T>(result: OpResult<T>) -> MetaResult<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(OpError::Fs(_)) => Ok(None),
        Err(OpError::Meta(e)) => Err(e),
    }
}

/// The inodes with a lock that guards data, and whether a node that has its lease holds one there.
/// A lock that a node has lost counts too, while that node may still change files under it.
fn locked_inodes(v: &View<'_>) -> MetaResult<BTreeMap<InodeNo, bool>> {
    let mut inodes = BTreeMap::new();
    for (id, record) in session::sessions(v)? {
        if record.fenced && !lock::is_displaced(v, id)? {
            inodes.extend(lock::lost_files(v, id)?.into_iter().map(|ino| (ino, false)));
        }
    }
    for (ino, locks) in lock::list(v)? {
        // The lock of a running program guards no data.
        for held in locks.held.iter().filter(|it| it.range != LockRange::EXEC) {
            *inodes.entry(ino).or_default() |= !lock::is_lapsed(v, held.owner.session)?;
        }
    }
    Ok(inodes)
}

/// The obstacle of the locks at or below `top`, if any.  A file does not record its directory, so
/// this reads the tree, unless the cluster has no locks.
fn locked_within(meta: &Meta, top: InodeNo) -> MetaResult<Option<Obstacle>> {
    let locked = locked_inodes(&meta.read())?;
    let mut lapsed = BTreeSet::new();
    let mut is_held = |ino| {
        let found = locked.get(&ino);
        lapsed.extend(found.map(|_| ino));
        found == Some(&true)
    };
    if is_held(top) {
        return Ok(Some(Obstacle::Locked));
    }
    let mut pending = vec![(top, Cookie::default())];
    while let Some((dir, after)) = pending.pop().filter(|_| !locked.is_empty()) {
        let batch = dirent::readdir(&meta.read(), dir, after, BATCH, false);
        let (entries, is_last) = unless_refused(batch)?.unwrap_or((Vec::new(), true));
        pending.extend(entries.last().filter(|_| !is_last).map(|it| (dir, it.next)));
        for entry in entries
            .iter()
            .filter(|it| it.name != b"." && it.name != b"..")
        {
            if is_held(entry.ino) {
                return Ok(Some(Obstacle::Locked));
            }
            if entry.kind == S_IFDIR {
                pending.push((entry.ino, Cookie::default()));
            }
        }
    }
    Ok((!lapsed.is_empty()).then_some(Obstacle::Lapsed(lapsed)))
}
