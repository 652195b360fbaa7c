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

//! Serves a peer's resync or repair: the metadata as of one entry, and current file data.

use super::{inherited_tail, may_have_garbage, pause_blocking, wait_applied};
use crate::env::file::is_unreadable;
use crate::env::random::random_u64;
use crate::env::task::{block_in_place, spawn_blocking};
use crate::env::tuning::Tunable;
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::payload::Payload;
use crate::meta::{Meta, MetaError};
use crate::metrics::RESYNCS_SERVED;
use crate::peer::wire::{Block, BlockSum, Blocks, ExtentRequest, Fetch, Records};
use crate::raft::{Consensus, read_index};
use crate::store::Store;
use bytes::Buf;
use common::checksum::{BAD, UNKNOWN, UNVERIFIED, verify_blocks};
use common::fs::{BLOCK, NodeId};
use common::log_warn;
use ring::digest::{SHA256, digest};
use std::fmt::Display;
use std::io;
use std::sync::Arc;

/// Bytes of metadata per reply.
const PART_BYTES: usize = 512 << 10;
/// The limits of one fetch, in bytes and in extents.
pub const FETCH_BYTES_MAX: u64 = EXTENT_BYTES;
pub const EXTENTS_MAX: usize = 256;

/// The collision-resistant hash by which two nodes compare a block.
pub fn block_hash(block: &[u8]) -> BlockSum {
    let digest = digest(&SHA256, block);
    digest.as_ref().first_chunk().copied().unwrap_or_default()
}

/// Returns one part of the metadata, beginning at key `from`, for peer `to`.  Without the ID of an
/// `export`, opens a new one first.  None if the peer must try again later.
pub async fn serve_metadata(
    consensus: &Consensus,
    to: NodeId,
    export: Option<u64>,
    from: Vec<u8>,
) -> Option<Records> {
    let export = match export {
        Some(export) => export,
        None => begin_export(consensus, to).await?,
    };
    let store = consensus.store.clone();
    let read = spawn_blocking(move || pack(store.meta(), export, &from));
    ok_or_warn(read.await.ok()?)?
}

/// Logs an error as a problem of a resync, and turns it into None.
fn ok_or_warn<T>(result: Result<T, impl Display>) -> Option<T> {
    result.inspect_err(|e| log_warn!(e, "resync")).ok()
}

/// Opens a metadata export for peer `to`, and returns its random ID; None on timeout or while
/// another peer reads one.  The peer will need the log after the export.  From now on that is
/// retained, but the purge of any committed entry may already be decided, so this first waits until
/// the current commit index is applied.
async fn begin_export(consensus: &Consensus, to: NodeId) -> Option<u64> {
    let raft = &consensus.raft;
    let leases = &consensus.leases;
    let store = &consensus.store;
    consensus.peers.note_resync_served(to);
    let index = read_index::read_index(raft, leases).await.unwrap_or(0);
    wait_applied(store, index.max(store.committed()))
        .await
        .then_some(())?;
    let number = random_u64().ok()?;
    let _between = store.between_entries().await?;
    let is_open = ok_or_warn(block_in_place(|| store.meta().begin_export(number)))?;
    RESYNCS_SERVED.add(u64::from(is_open));
    is_open.then_some(number)
}

/// Encodes records from key `from` on, up to `PART_BYTES`.  Each is its key length and value length
/// (4 bytes each, little-endian), its key and its value.  None if the export is closed.
fn pack(meta: &Meta, export: u64, from: &[u8]) -> Result<Option<Records>, MetaError> {
    let limit = Tunable::ExportPartBytes.or(PART_BYTES);
    let mut records = Vec::with_capacity(limit);
    let mut next = None;
    let is_open = meta.read_export(export, from, |key, value| {
        if !records.is_empty() && records.len() + key.len() + value.len() > limit {
            next = Some(key.to_vec());
            return false;
        }
        records.extend_from_slice(&(key.len() as u32).to_le_bytes());
        records.extend_from_slice(&(value.len() as u32).to_le_bytes());
        records.extend_from_slice(key);
        records.extend_from_slice(value);
        true
    })?;
    let records = Payload::new(records.into());
    Ok(is_open.then_some(Records {
        snapshot: export,
        next,
        records,
    }))
}

/// Decodes the keys and values that `pack` has encoded; None if they are malformed.
pub fn unpack(mut bytes: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let mut lens = bytes.split_off(..8)?;
        let key = lens.get_u32_le() as usize;
        let value = lens.get_u32_le() as usize;
        records.push((bytes.split_off(..key)?, bytes.split_off(..value)?));
    }
    Some(records)
}

/// Serves a peer's request for file data, once this node has applied entry `fetch.after`.  The data
/// are current, so the reply names an entry that is later than any whose writes they include
/// (`upto`).  None if the request is too large or cannot be served now.
pub async fn serve_blocks(store: Arc<Store>, fetch: Fetch) -> Option<Blocks> {
    let lens = fetch.extents.iter().map(|extent| u64::from(extent.len));
    let exceeds_limits = lens.sum::<u64>() > FETCH_BYTES_MAX || fetch.extents.len() > EXTENTS_MAX;
    if exceeds_limits || !wait_applied(&store, fetch.after).await {
        return None;
    }
    let read = spawn_blocking(move || {
        let mut states = Vec::new();
        let mut bytes = Vec::new();
        for extent in &fetch.extents {
            states.push(read_extent(&store, extent, &mut bytes)?);
        }
        // The data must include nothing of entry `upto`, for which a repair does not wait: the
        // peer would then copy that entry's own bytes for a snapshot.
        let applied = store.applied_index().max(store.visible_index());
        // After a crash or a resync, the files can be newer than the applied index.
        let written = applied.max(inherited_tail(&store)).max(store.resync_upto());
        io::Result::Ok(Blocks {
            upto: written + 1,
            states,
            bytes: Payload::new(bytes.into()),
        })
    });
    ok_or_warn(read.await.ok()?)
}

/// Classifies each block of an extent for the requesting peer: Same if the peer's hash matches,
/// Zeros, or Included, whose data are appended to `bytes`.  A block that is corrupt here is never
/// sent, and is queued for repair.  In place of a checksum, BAD marks an unreadable block, UNKNOWN
/// one without a checksum, and UNVERIFIED one whose checksum is in doubt after a crash.
///
/// A block that may be garbage from a power cut is withheld as `Corrupt(UNKNOWN)`.  A resync then
/// tries the other peers, or leaves the block to a later repair.  It must not wait as it does for
/// UNVERIFIED: the rest of this node's replay may need a quorum that includes the resyncing peer.
fn read_extent(
    store: &Store,
    extent: &ExtentRequest,
    bytes: &mut Vec<u8>,
) -> io::Result<Vec<Block>> {
    let ino = extent.ino;
    let len = extent.len as usize;
    // Read whole blocks: the file may have grown, and a checksum covers the entire block.
    let aligned_len = len.next_multiple_of(BLOCK as usize);
    let offset = extent.extent.saturating_mul(EXTENT_BYTES);
    let count = len.div_ceil(BLOCK as usize);
    let read = || match store.data().read(ino, offset, aligned_len) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok((Vec::new(), vec![BAD; count])),
        // Find out which blocks are unreadable.
        Err(e) if is_unreadable(&e) => {
            let known = store.checksums(ino, offset / BLOCK, count as u64)?;
            let blocks = (0..count as u64).map(|n| {
                let known = known.get(n as usize).copied().unwrap_or(UNKNOWN);
                let read = store.data().read(ino, offset + n * BLOCK, BLOCK as usize);
                let recorded = read.as_ref().map_or(BAD, |_| known);
                let mut block = read.unwrap_or_default();
                block.resize(BLOCK as usize, 0);
                (block, recorded)
            });
            let (blocks, recorded): (Vec<_>, Vec<_>) = blocks.unzip();
            Ok((blocks.concat(), recorded))
        }
        found => Ok::<_, io::Error>((found?, store.checksums(ino, offset / BLOCK, count as u64)?)),
    };
    let may_have_garbage = may_have_garbage(store);
    if store.queues().has_jobs(ino) {
        pause_blocking(store, ino)?;
    }
    let (mut found, mut recorded) = read()?;
    if !verify_blocks(&found, &recorded) {
        // A write in progress also causes a mismatch, so read again with the file paused.
        let paused = pause_blocking(store, ino)?;
        (found, recorded) = read()?;
        if paused.size.is_none() {
            // The file has been removed; the peer will learn that from the log.
            (found, recorded) = Default::default();
        }
    }
    found.resize(aligned_len, 0);
    let mut states = Vec::new();
    for (n, block) in found.chunks(BLOCK as usize).enumerate() {
        let recorded = recorded.get(n).copied().unwrap_or(UNKNOWN);
        let is_intact = verify_blocks(block, &[recorded]);
        let rest = len - n * BLOCK as usize;
        let block = block.get(..rest).unwrap_or(block);
        let peer_hash = extent.sums.get(n);
        let is_same = peer_hash.is_some_and(|hash| *hash == block_hash(block));
        states.push(if is_same && (is_intact || recorded == UNVERIFIED) {
            // Two disks do not corrupt a block in the same way, so a match verifies it.
            Block::Same
        } else if !is_intact {
            Block::Corrupt(recorded)
        } else if block.iter().all(|byte| *byte == 0) {
            Block::Zeros
        } else if may_have_garbage && recorded == UNKNOWN {
            Block::Corrupt(UNKNOWN)
        } else {
            bytes.extend_from_slice(block);
            Block::Included
        });
    }
    let is_damaged = |state: &Block| matches!(*state, Block::Corrupt(sum) if sum != UNKNOWN);
    if states.iter().any(is_damaged) {
        store.damage.report((ino, extent.extent));
    }
    Ok(states)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::types::{Entry, EntryPayload, LogId, Vote};
    use crate::store::{StoreOptions, test_dir};
    use openraft::storage::RaftLogStorageExt;

    /// Before a crash, the files may have received the writes of any entry in the log.
    #[tokio::test(flavor = "multi_thread")]
    async fn data_of_a_replaying_node_may_be_as_new_as_its_log() {
        let dir = test_dir("replaying");
        let mut opts = StoreOptions {
            map_size: 1 << 20,
            open_files: 16,
            log: Default::default(),
        };
        opts.log.wal.segment_size = 1 << 16;
        let open = || Arc::new(Store::open(&dir, "test", NodeId(1), &opts).unwrap());
        let entry = |index| Entry {
            log_id: LogId::new(Vote::new(1, NodeId(1)).leader_id, index),
            payload: EntryPayload::Blank,
        };
        let store = open();
        let entries = (0..=9).map(entry);
        store.log().clone().blocking_append(entries).await.unwrap();
        drop(store);
        let blocks = serve_blocks(open(), Fetch::default()).await.unwrap();
        assert_eq!(blocks.upto, 10);
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn golden_bytes() {
        let want = common::conf::parse_hex("ba7816bf8f01cfea414140de5dae2223").unwrap();
        assert_eq!(block_hash(b"abc")[..], want);

        let dir = std::env::temp_dir().join(format!("dfsd-export-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        let meta = Meta::open(&dir, 1 << 20).unwrap();
        meta.import(&[(b"a", b"xy"), (b"bc", b"")]).unwrap();
        assert!(meta.begin_export(1).unwrap());
        let packed = pack(&meta, 1, b"").unwrap().unwrap().records;
        let want = b"\x01\0\0\0\x02\0\0\0axy\x02\0\0\0\0\0\0\0bc";
        assert_eq!(packed.bytes().unwrap()[..], want[..]);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
