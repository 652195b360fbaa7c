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

//! Computes this node's digests of a range of records or file data.

use super::EXTENT;
use crate::env::random::random_u64;
use crate::env::task::spawn_blocking;
use crate::fs::extent::{EXTENT_BYTES, extent_at};
use crate::fs::file;
use crate::meta::digest::DigestSum;
use crate::meta::schema::REPLICATED_TAGS;
use crate::meta::{self, MetaError};
use crate::peer::wire::{KeyRange, RangeDigest};
use crate::repair::{blocks, pause_blocking, wait_applied, wait_consistent};
use crate::store::Store;
use common::fs::{InodeNo, NodeId};
use common::log_warn;
use std::io;
use std::sync::Arc;

pub(super) const CONTENTS: u8 = REPLICATED_TAGS.end;
/// Sorts after every key.
pub(super) const END: &[u8] = &[0xff];
/// Longer than any key.
pub(super) const KEY_MAX: usize = 300;
/// A range has at most `RECORDS` records or `EXTENTS` extents.  `STEP` records are read under one
/// lock, which blocks apply.
pub(super) const RECORDS: usize = 1000;
pub(super) const STEP: usize = 50;
const EXTENTS: usize = 16;
/// A peer reads up to this many times as much, since it may have more keys in a range.
pub(super) const PEER_FACTOR: usize = 4;

/// The digest of each key in a range, in key order.
#[derive(Default)]
pub(super) struct KeyDigests {
    pub items: Vec<(Vec<u8>, DigestSum)>,
    pub bytes: u64,
    /// The keys of the extents that wait to be fetched from a peer.
    pub unfetched: Vec<Vec<u8>>,
    /// The key at which the next range begins; None at the end.
    pub next: Option<Vec<u8>>,
}

impl KeyDigests {
    /// Combines the digests of all keys into one digest for the range.
    pub fn sum(&self) -> DigestSum {
        let sums = self.items.iter().map(|(_, sum)| *sum);
        sums.fold(DigestSum::default(), DigestSum::with)
    }
}

/// The digest that `node` gives for an unreadable extent; it differs from every other node's.
fn unreadable(node: NodeId) -> DigestSum {
    DigestSum(u64::MAX - node.0)
}

/// The digest that `node` gives for a record or extent with a checksum mismatch.
pub(super) fn corrupt(node: NodeId) -> DigestSum {
    DigestSum(u64::MAX / 2 - node.0)
}

/// Computes a digest for each key from `from` up to `to`.  One call returns either metadata records
/// or extents of file data (tag CONTENTS), at most `factor` times the usual number.
pub(super) fn read_range(
    store: &Store,
    node: NodeId,
    from: &[u8],
    to: &[u8],
    factor: usize,
) -> Result<KeyDigests, MetaError> {
    let mut found = KeyDigests::default();
    if from.first() != Some(&CONTENTS) {
        let mut next = Some(from.to_vec());
        while let Some(from) = next.take_if(|_| found.items.len() < factor * RECORDS) {
            next = read_records(store, node, &from, to, &mut found.items)?;
        }
        found.next = next;
    }
    if found.items.is_empty() {
        return read_contents(store, node, from, to, factor * EXTENTS);
    }
    // The extents come in a later range.
    found.next.get_or_insert_with(|| vec![CONTENTS]);
    Ok(found)
}

/// Adds the digests of up to `STEP` metadata records to `items`.  A damaged record gets a value
/// unique to `node`.  Returns the key at which to continue; None at `to`.
fn read_records(
    store: &Store,
    node: NodeId,
    from: &[u8],
    to: &[u8],
    items: &mut Vec<(Vec<u8>, DigestSum)>,
) -> Result<Option<Vec<u8>>, MetaError> {
    let v = store.meta().read();
    let mut count = 0;
    for record in v.scan(from.max(&[REPLICATED_TAGS.start]), &[])? {
        let (key, value) = match record {
            // The key itself may be damaged, so it must not end the range.
            Err(MetaError::Damaged { key, cause: None }) => {
                if key.as_slice() < to {
                    items.push((key, corrupt(node)));
                }
                continue;
            }
            record => record?,
        };
        if key >= to {
            return Ok(None);
        }
        if count == STEP {
            return Ok(Some(key.to_vec()));
        }
        items.push((key.to_vec(), meta::digest_of(key, Some(value))));
        count += 1;
    }
    Ok(None)
}

/// The bytes of a backing file in one extent.
struct DataRange {
    ino: InodeNo,
    offset: u64,
    len: usize,
}

/// Computes the digests of up to `max` extents between two keys, reading the disk and not the page
/// cache.  A corrupt or unreadable extent gets a value that no other node gives.
fn read_contents(
    store: &Store,
    node: NodeId,
    from: &[u8],
    to: &[u8],
    max: usize,
) -> Result<KeyDigests, MetaError> {
    let mut found = KeyDigests::default();
    let mut lagging = None;
    for (key, extent) in extents(store, from, to, max, &mut found.next)? {
        let DataRange { ino, offset, len } = extent;
        let at = (ino, offset / EXTENT_BYTES);
        if store.queues().has_jobs(ino)
            && (lagging == Some(ino) || pause_blocking(store, ino).is_err())
        {
            // It counts as changing.
            found.items.push((key, DigestSum(random_u64()?)));
            lagging = Some(ino);
            continue;
        }
        let read = store.data().read_direct(ino, offset, len);
        let mismatches = blocks::mismatches(store, at, &read);
        let sum = match read {
            _ if mismatches && blocks::is_corrupt(store, at) => corrupt(node),
            // A new digest each time makes the extent count as changing, not as corrupt.
            _ if mismatches && blocks::is_being_fetched(store, at) => {
                store.damage.report(at);
                found.unfetched.push(key.clone());
                DigestSum(random_u64()?)
            }
            Ok(bytes) => meta::digest_of(&key, Some(&bytes)),
            // It may have been removed just now.
            Err(e) if e.kind() == io::ErrorKind::NotFound => unreadable(node),
            Err(e) => {
                log_warn!(e, "inode {ino}");
                unreadable(node)
            }
        };
        found.items.push((key, sum));
        found.bytes += len as u64;
    }
    Ok(found)
}

/// Lists up to `max` allocated extents between two keys, and sets `next` if there are more.  The
/// key of an extent's data is that of its metadata record, with tag CONTENTS in place of EXTENT.
fn extents(
    store: &Store,
    from: &[u8],
    to: &[u8],
    max: usize,
    next: &mut Option<Vec<u8>>,
) -> Result<Vec<(Vec<u8>, DataRange)>, MetaError> {
    let with = |tag: u8, key: &[u8]| [&[tag], key.get(1..).unwrap_or_default()].concat();
    let from = match from.first() {
        Some(&CONTENTS) => with(EXTENT, from),
        _ => vec![EXTENT],
    };
    let v = store.meta().read();
    let mut found = Vec::new();
    let mut file = None;
    for (count, record) in v.scan(&from, &[EXTENT])?.enumerate() {
        let record = match record {
            // Already reported with the records.
            Err(MetaError::Damaged { cause: None, .. }) => continue,
            record => record?.0,
        };
        let key = with(CONTENTS, record);
        if key.as_slice() >= to {
            break;
        }
        if count >= max {
            *next = Some(key);
            break;
        }
        let (ino, extent) = extent_at(record)?;
        let size = match file {
            Some((last, size)) if last == ino => size,
            // It may be removed and not yet trimmed, or damaged.
            _ => file::size(&v, ino).ok().flatten().unwrap_or(0),
        };
        file = Some((ino, size));
        let offset = extent.saturating_mul(EXTENT_BYTES);
        let len = size.saturating_sub(offset).min(EXTENT_BYTES) as usize;
        if len > 0 {
            found.push((key, DataRange { ino, offset, len }));
        }
    }
    Ok(found)
}

/// Serves dfsctl verify: once entry `range.after` is applied, returns the digest of a range of
/// metadata or file data, and with `range.each` that of each key.  Only then are corrupt extents
/// queued for repair, or they would be gone before they could be named.  With `range.each` it also
/// waits until the backing files match the applied log.  None on failure.
pub async fn digest_range(store: Arc<Store>, node: NodeId, range: KeyRange) -> Option<RangeDigest> {
    if range.from.len().max(range.to.len()) > KEY_MAX || !wait_applied(&store, range.after).await {
        return None;
    }
    if range.each && !wait_consistent(&store).await {
        return None;
    }
    let read_task = spawn_blocking(move || {
        let part = read_range(&store, node, &range.from, &range.to, PEER_FACTOR)?;
        for (key, sum) in part.items.iter().filter(|_| range.each) {
            if *sum == corrupt(node) && key.first() == Some(&CONTENTS) {
                store.damage.report(extent_at(key)?);
            }
        }
        Ok::<_, MetaError>(RangeDigest {
            applied: store.applied_index(),
            sum: part.sum(),
            next: part.next.filter(|next| *next < range.to),
            each: if range.each { part.items } else { Vec::new() },
        })
    });
    let digest = read_task.await.ok()?;
    digest.inspect_err(|e| log_warn!(e, "verify")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StoreOptions;
    use std::collections::BTreeSet;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_replicated_tag_is_compared() {
        let dir = crate::store::test_dir("verify-tags");
        let node = NodeId(1);
        let mut opts = StoreOptions {
            map_size: 1 << 20,
            open_files: 64,
            log: Default::default(),
        };
        opts.log.wal.segment_size = 1 << 16;
        let store = Store::open(&dir, "test", node, &opts).unwrap();
        for tag in REPLICATED_TAGS {
            store.meta().write().put(&[tag, 0], vec![1]);
        }
        let items = read_range(&store, node, &[], END, 1).unwrap().items;
        let compared = BTreeSet::from_iter(items.iter().map(|(key, _)| key[0]));
        assert_eq!(compared, BTreeSet::from_iter(REPLICATED_TAGS));
        drop(store);
        crate::env::file::fs::remove_dir_all(dir).unwrap();
    }
}
