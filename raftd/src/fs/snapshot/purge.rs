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

//! Freeing dropped snapshots in bounded steps, the oldest first.
//!
//! Each version passes to the previous snapshot if that one reads it, and is deleted otherwise.  No
//! file data moves, and the work is proportional to what changed after the dropped snapshot.

use super::copy::{Hidden, visible_size};
use super::kept::file_of;
use super::version::{self, Old};
use super::{BY_COOKIE, BY_NAME, EXTENT, Snapshot, Tree, list, put, referenced};
use crate::fs::dirent::NameRecord;
use crate::fs::execution::Execution;
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::file;
use crate::meta::schema::{SNAPSHOT, SNAPSHOT_QUOTAS, VERSIONS_OF, key};
use crate::meta::{MetaError, MetaResult, View, decode, number};
use common::fs::{Cookie, InodeNo};

/// Most versions that one entry handles, which takes one or two milliseconds.
const STEP: usize = 64;

/// Whether `snapshot` or an older one reads the version of `record` that has the ID `id`.
pub(super) fn is_version_needed(
    v: &View<'_>,
    snapshot: &Snapshot,
    (record, id, old): (&[u8], u64, Old<'_>),
) -> MetaResult<bool> {
    let ino = InodeNo(number(record, 1)?);
    let first = version::first(v, record, snapshot.id)?;
    if snapshot.unborn.contains(ino) || first.is_some_and(|(own, _)| own < id) {
        return Ok(false);
    }
    let cookie = match record.first().copied().unwrap_or_default() {
        BY_NAME => decode::<NameRecord>(old.unwrap_or_default(), "dirent")?.cookie,
        BY_COOKIE => Cookie(number(record, 9)?),
        EXTENT => {
            let extent = number(record, 9)?;
            let size = visible_size(v, ino, extent, snapshot, Hidden::Counted)?;
            return Ok(extent * EXTENT_BYTES < size);
        }
        _ => return Ok(true),
    };
    Ok(cookie < Tree::of(v, snapshot.clone()).next_cookie(ino)?)
}

impl Execution<'_, '_> {
    /// Frees the next `STEP` saved records of the oldest dropped snapshot, or passes them to the
    /// snapshot before it.  Deletes the snapshot itself once it has none left.
    pub(in crate::fs) fn purge_snapshot(&mut self) -> MetaResult<()> {
        let all = list(self.tx)?;
        let Some(&Snapshot { id, ref purged, .. }) = all.iter().find(|s| s.is_dropped) else {
            return Ok(());
        };
        let previous = all.iter().rfind(|s| s.id < id);
        let prefix = key(VERSIONS_OF, id);
        // A dropped snapshot gets no new versions: it is neither the newest nor an heir.
        let from = [prefix.as_slice(), purged].concat();
        let keys = self.tx.range(&from, &prefix)?.take(STEP);
        let keys = keys.map(|item| Ok(item?.0.get(prefix.len()..).unwrap_or_default().to_vec()));
        let mut records: Vec<Vec<u8>> = keys.collect::<MetaResult<_>>()?;
        for record in &records {
            self.purge_version(record, id, previous)?;
        }
        if records.len() < STEP {
            self.tx.delete(&key(SNAPSHOT, id))?;
            return self.tx.delete(&key(SNAPSHOT_QUOTAS, id));
        }
        let mut snapshot = referenced(self.tx, id)?;
        snapshot.purged = records.pop().unwrap_or_default();
        put(self.tx, &snapshot)
    }

    /// Takes the saved value of `record` from the dropped snapshot `id`.  It passes to `previous`
    /// if that snapshot reads it too, and is otherwise deleted, with any file data that only it
    /// needed.
    fn purge_version(
        &mut self,
        record: &[u8],
        id: u64,
        previous: Option<&Snapshot>,
    ) -> MetaResult<()> {
        let old = match version::first(self.tx, record, id)? {
            Some((found, old)) if found == id => old.map(<[u8]>::to_vec),
            _ => return Err(MetaError::Corrupt("version")),
        };
        let old = old.as_deref();
        let tag = record.first().copied();
        let heir = match previous {
            Some(it) if is_version_needed(self.tx, it, (record, id, old))? => Some(it.id),
            _ => None,
        };
        let file = file_of(record, old)?;
        let found = file.map(|file| file::get(self.tx, file)).transpose()?;
        let hidden = file.zip(found.flatten().filter(|inode| inode.is_hidden()));
        // The size of a deleted file, and the snapshot that pays for it, depend on the versions of
        // its inode.  So its charge is taken back here, and `keep_for_snapshots` computes both
        // again below.
        if let Some((file, inode)) = &hidden {
            self.uncharge_hidden(*file, inode)?;
        }
        self.remove_version(record, id, old)?;
        if let Some(heir) = heir {
            self.add_version(record, heir, old)?;
        } else if let Some(copy) = version::copy_of(old.filter(|_| tag == Some(EXTENT)))? {
            self.delete_copy(copy)?;
        }
        if let Some((file, inode)) = &hidden {
            self.keep_for_snapshots(*file, inode)?;
        }
        file.map_or(Ok(()), |file| self.forget_owners(file))
    }
}
