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

//! Versions: what a record was before its first change after a snapshot.
//!
//! | Record | Value of its version |
//! | --- | --- |
//! | inode, directory entry, attribute | the byte 1, then the old value |
//! | attribute that did not exist | empty |
//! | extent with data | the byte 1, then `ino:8` of its copy |
//! | extent that was a hole | empty |
//!
//! Names contain no NUL, so the versions of one record are adjacent, and sort as their records do.

use super::Versioning;
use crate::fs::file::FileNo;
use crate::fs::inode::{Inode, inode_key};
use crate::meta::schema::{VERSION, VERSIONS_OF, key};
use crate::meta::{MetaError, MetaResult, View, WriteView, number};
use common::fs::InodeNo;

/// The old value of a record; None if it did not exist.
pub(super) type Old<'v> = Option<&'v [u8]>;

/// The bytes of a version's key after the key of its record.
const SUFFIX: usize = 9;

/// A record as of a snapshot.
#[derive(Clone, Copy)]
pub(super) enum Found<'v> {
    Version(Old<'v>),
    /// It has not changed since.
    Live(Old<'v>),
}

impl<'v> Found<'v> {
    pub fn value(self) -> Old<'v> {
        let (Found::Version(value) | Found::Live(value)) = self;
        value
    }
}

/// The key under which snapshot `id` saves the old value of the key `record`.
fn version_key(record: &[u8], id: u64) -> Vec<u8> {
    [&[VERSION], record, &[0], &id.to_be_bytes()].concat()
}

/// The key that lists `record` among the versions of snapshot `id`, so that a purge can find them.
fn index_key(record: &[u8], id: u64) -> Vec<u8> {
    [&key(VERSIONS_OF, id), record].concat()
}

/// Splits a stored version into the key of its record, its snapshot ID and the old value.
pub(super) fn parse<'v>(
    (key, value): (&'v [u8], &'v [u8]),
) -> MetaResult<(&'v [u8], u64, Old<'v>)> {
    let end = key.len().saturating_sub(SUFFIX);
    let record = key.get(1..end).ok_or(MetaError::Corrupt("version"))?;
    Ok((record, number(key, end + 1)?, value.get(1..)))
}

/// Saves `old` as the value of the key `record` in snapshot `id`, with its index entry.  That
/// version must not exist yet.
pub(super) fn put(tx: &mut WriteView<'_>, record: &[u8], id: u64, old: Old<'_>) {
    let value = old.map_or_else(Vec::new, |old| [&[1], old].concat());
    tx.replace(&version_key(record, id), None, value);
    tx.replace(&index_key(record, id), None, vec![1]);
}

pub(super) fn delete(tx: &mut WriteView<'_>, record: &[u8], id: u64) -> MetaResult<()> {
    tx.delete(&version_key(record, id))?;
    tx.delete(&index_key(record, id))
}

/// Iterates over the versions of a record whose IDs are at least `from`.
pub(super) fn since<'v>(
    v: &'v View<'_>,
    record: &[u8],
    from: u64,
) -> MetaResult<impl Iterator<Item = MetaResult<(u64, Old<'v>)>>> {
    let first = version_key(record, from);
    let prefix = first.get(..record.len() + 2).unwrap_or_default();
    let versions = v.range(&first, prefix)?;
    Ok(versions.map(|item| parse(item?).map(|(_, id, old)| (id, old))))
}

/// The version that snapshot `id` reads, if the record has changed since.
pub(super) fn first<'v>(
    v: &'v View<'_>,
    record: &[u8],
    id: u64,
) -> MetaResult<Option<(u64, Old<'v>)>> {
    since(v, record, id)?.next().transpose()
}

/// The ID of the newest version of a record that is older than `before`.
pub(super) fn last_before(v: &View<'_>, record: &[u8], before: u64) -> MetaResult<Option<u64>> {
    let mut last = None;
    for version in since(v, record, 0)? {
        match version?.0 {
            id if id < before => last = Some(id),
            _ => break,
        }
    }
    Ok(last)
}

/// Reads a record as of snapshot `id`.  It may also return one that was created later.
pub(super) fn find<'v>(v: &'v View<'_>, record: &[u8], id: u64) -> MetaResult<Found<'v>> {
    Ok(match first(v, record, id)? {
        Some((_, old)) => Found::Version(old),
        None => Found::Live(v.get(record)?),
    })
}

/// Like `find`, for the records with this prefix from key `from` on.  It also yields the keys that
/// only other snapshots have, without a value, so that each step takes a bounded time.
pub(super) fn range<'v>(
    v: &'v View<'_>,
    from: &[u8],
    prefix: &[u8],
    id: u64,
) -> MetaResult<impl Iterator<Item = MetaResult<(&'v [u8], Found<'v>)>> + use<'v>> {
    let tagged = |key: &[u8]| [&[VERSION], key].concat();
    let mut live = v.range(from, prefix)?.peekable();
    let versions = v.range(&tagged(from), &tagged(prefix))?;
    let mut versions = versions.map(|item| parse(item?)).peekable();
    let mut step = move || {
        live.next_if(Result::is_err).transpose()?;
        versions.next_if(Result::is_err).transpose()?;
        let next_live = live.peek().and_then(|r| Some(r.as_ref().ok()?.0));
        let next_old = versions.peek().and_then(|r| Some(r.as_ref().ok()?.0));
        let Some(key) = next_live.into_iter().chain(next_old).min() else {
            return Ok(None);
        };
        let now = live.next_if(|_| next_live == Some(key)).transpose()?;
        let mut found = None;
        while let Some(version) = versions.next_if(|r| r.as_ref().map_or(true, |r| r.0 == key)) {
            let (_, version_id, old) = version?;
            found = found.or((version_id >= id).then_some(Found::Version(old)));
        }
        let live = Found::Live(now.map(|(_, value)| value));
        Ok(Some((key, found.unwrap_or(live))))
    };
    Ok(std::iter::from_fn(move || step().transpose()))
}

/// The inode as of snapshot `id`.
pub(super) fn inode(v: &View<'_>, ino: InodeNo, id: u64) -> MetaResult<Option<Inode>> {
    let value = find(v, inode_key(ino).bytes(Versioning), id)?.value();
    value.map(Inode::decode).transpose()
}

/// The size in `inode`, an encoded record of the inode `ino`, if its backing file is `file`.
pub(super) fn backing_size(file: FileNo, ino: InodeNo, inode: Old<'_>) -> MetaResult<Option<u64>> {
    let inode = inode.map(Inode::decode).transpose()?;
    Ok(inode
        .filter(|it| it.backing(ino) == Some(file))
        .map(|it| it.size()))
}

/// Decodes the saved version of an extent: the number of the file with its copy, or None for a
/// hole.
pub(super) fn copy_of(extent: Old<'_>) -> MetaResult<Option<InodeNo>> {
    extent
        .map(|value| number(value, 0).map(InodeNo))
        .transpose()
}
