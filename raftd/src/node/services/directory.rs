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
use crate::fs::{OpError, OpResult, dirent, lock};
use crate::meta::{Meta, MetaResult};
use common::fs::{Cookie, InodeNo, S_IFDIR};
use common::lock::LockRange;
use std::collections::BTreeSet;

/// The bytes of directory entries that are read under one lock.
const BATCH: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq)]
pub enum Obstacle {
    Missing,
    /// A program has a lock there, which the service's own locks would not see.
    Locked,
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
    let is_locked = !lock::get(&meta.read(), dir.ino)?.held.is_empty();
    // In a reserved directory nobody has got a lock, so a failover needs no search.
    if is_locked || record.reserved_dir() != Some(dir) && has_locks_below(meta, dir.ino)? {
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

/// Whether anything below `top` is locked.  A file does not record its directory, so this reads the
/// tree, unless the cluster has no locks.  The lock of a running program guards no data.
fn has_locks_below(meta: &Meta, top: InodeNo) -> MetaResult<bool> {
    let mut locks = lock::list(&meta.read())?;
    locks.retain(|(_, locks)| locks.held.iter().any(|it| it.range != LockRange::EXEC));
    let locked = BTreeSet::from_iter(locks.into_iter().map(|(ino, _)| ino));
    let mut pending = vec![(top, Cookie::default())];
    while let Some((dir, after)) = pending.pop().filter(|_| !locked.is_empty()) {
        let batch = dirent::readdir(&meta.read(), dir, after, BATCH, false);
        let (entries, is_last) = unless_refused(batch)?.unwrap_or((Vec::new(), true));
        pending.extend(entries.last().filter(|_| !is_last).map(|it| (dir, it.next)));
        for entry in entries
            .iter()
            .filter(|it| it.name != b"." && it.name != b"..")
        {
            if locked.contains(&entry.ino) {
                return Ok(true);
            }
            if entry.kind == S_IFDIR {
                pending.push((entry.ino, Cookie::default()));
            }
        }
    }
    Ok(false)
}
