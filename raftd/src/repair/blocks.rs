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

//! Contents that this node's disk has changed: finds them by their checksums
//! (store/sums.rs), and gets them from other nodes.  raftd only.
//!
//! Who reads what is wrong waits until it is right again.  What nobody reads is looked at
//! now and then, as fast as dfsd.conf allows.
//!
//! A part of a file that another node gives is as of an entry that this one may not have
//! come to yet.  So it is put into the file when this node has applied that one as well,
//! only the blocks that are wrong here, and of these only what no entry has written in
//! between.  Where there is a checksum, what comes must have it.

use super::applied::{applied_index, is_replaying, wait_applied, wait_replayed};
use super::fetch::request;
use super::source;
use crate::env::clock::{sleep, timeout_at};
use crate::env::file::is_unreadable;
use crate::env::task::block_in_place;
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::inode::{self, Contents};
use crate::fs::payload::Payload;
use crate::peer::wire::{Block, BlockSum, Blocks, ExtentRequest, Fetch, PeerMsg};
use crate::raft::Consensus;
use crate::store::damage::ExtentId;
use crate::store::Store;
use crate::util::invalid;
use common::checksum::{block_checksum, verify_blocks, UNKNOWN, UNVERIFIED};
use common::fs::{InodeNo, BLOCK};
use common::{log_debug, log_info, log_warnx};
use std::io;
use std::time::Duration;

/// Somebody has written there; that may go on.
pub(super) const RETRY_SOON: Duration = Duration::from_millis(20);
/// What is only doubted is believed when nobody could tell for so long.
const UNVERIFIED_MAX: Duration = Duration::from_secs(10);

/// Whether these bytes of an extent have a checksum mismatch.  Unverified blocks have none.
pub fn mismatches(store: &Store, (ino, extent): ExtentId, bytes: &io::Result<Vec<u8>>) -> bool {
    let bytes = match bytes {
        Ok(bytes) => bytes,
        Err(e) => return is_unreadable(e) || e.kind() == io::ErrorKind::NotFound,
    };
    let count = (bytes.len() as u64).div_ceil(BLOCK);
    let recorded = store.checksums(ino, extent * EXTENT_BYTES / BLOCK, count);
    let mut blocks = bytes
        .chunks(BLOCK as usize)
        .zip(recorded.unwrap_or_default());
    blocks.any(|(block, recorded)| recorded != UNVERIFIED && !verify_blocks(block, &[recorded]))
}

/// Whether an extent is corrupt on the disk.  Pauses apply, so that no write is half done.
pub fn is_corrupt(store: &Store, at: ExtentId) -> bool {
    let (ino, extent) = at;
    let between = store.between_entries_blocking();
    if between.is_none() || store.is_witness() || store.is_resyncing() || is_replaying(store) {
        return false;
    }
    extent_len(store, ino, extent).is_ok_and(|len| {
        let read = || {
            store
                .data()
                .read_direct(ino, extent * EXTENT_BYTES, len as usize)
        };
        len > 0 && mismatches(store, at, &read())
    })
}

/// The task that repairs, for ever.
pub async fn run(consensus: Consensus) {
    wait_replayed(&consensus.store).await;
    let wrong = &consensus.store.damage;
    let mut last = None;
    loop {
        let at = match wrong.next(last) {
            Ok(at) => at,
            Err(Some(due)) => {
                let _ = timeout_at(due, wrong.reported.notified()).await;
                continue;
            }
            Err(None) => {
                wrong.reported.notified().await;
                continue;
            }
        };
        last = Some(at);
        let (ino, extent) = at;
        match repair(&consensus, at).await {
            Ok(RepairOutcome::Intact) => wrong.resolve(at),
            Ok(RepairOutcome::Repaired) => {
                wrong.resolve(at);
                log_info!("inode {ino}: megabyte {extent}: repaired");
            }
            Ok(RepairOutcome::Retry) => sleep(RETRY_SOON).await,
            Err(e) => {
                log_debug!("inode {ino}: megabyte {extent}: {e}");
                wrong.postpone(at);
                sleep(RETRY_SOON).await;
            }
        }
    }
}

enum RepairOutcome {
    /// There was nothing to do.
    Intact,
    Repaired,
    /// Something was written meanwhile, or is just now.
    Retry,
}

/// An extent as the disk has it.
struct LocalExtent {
    len: u32,
    /// Of each block, as far as they are known.
    recorded: Vec<u32>,
    /// For others to compare; nothing that a block can have where it cannot be read.
    sums: Vec<BlockSum>,
    suspect: Vec<usize>,
}

impl LocalExtent {
    /// After a crash the disk may have just what it should.
    fn is_only_unverified(&self) -> bool {
        let recorded = |n: &usize| self.recorded.get(*n) == Some(&UNVERIFIED);
        self.suspect.iter().all(recorded)
    }

    /// What is only doubted is what it should be.
    fn accept_unverified(&self) -> Blocks {
        let state = |recorded: &u32| match *recorded {
            UNVERIFIED => Block::Same,
            recorded => Block::Corrupt(recorded),
        };
        Blocks {
            upto: 0,
            states: vec![self.recorded.iter().map(state).collect()],
            bytes: Payload::new(bytes::Bytes::new()),
        }
    }
}

fn examine(store: &Store, (ino, extent): ExtentId) -> io::Result<LocalExtent> {
    let len = extent_len(store, ino, extent)?;
    let blocks = u64::from(len).div_ceil(BLOCK);
    let mut recorded = store.checksums(ino, extent * EXTENT_BYTES / BLOCK, blocks)?;
    recorded.resize(blocks as usize, UNKNOWN);
    let (mut sums, mut suspect) = (Vec::with_capacity(recorded.len()), Vec::new());
    for (n, recorded) in recorded.iter().enumerate() {
        let begin = n as u64 * BLOCK;
        let (at, size) = (extent * EXTENT_BYTES + begin, BLOCK as usize);
        // Memory may have something else, and that is what others read.
        let (disk, memory) = (
            store.data().read_direct(ino, at, size),
            store.data().read(ino, at, size),
        );
        let rest = (u64::from(len) - begin).min(BLOCK) as usize;
        // Readers take a file that ends too early for corrupt, also where it had zeros.
        let memory = memory.ok().filter(|memory| memory.len() >= rest);
        // The last block of a file is short, and only the first of these is padded.
        let memory = memory.map(|mut memory| {
            memory.resize(size, 0);
            memory
        });
        let local = disk
            .ok()
            .filter(|disk| memory.is_some_and(|memory| memory == *disk));
        if !local
            .as_ref()
            .is_some_and(|local| verify_blocks(local, &[*recorded]))
        {
            suspect.push(n);
        }
        let sum = local.map(|mut local| {
            local.resize(rest, 0);
            source::block_hash(&local)
        });
        sums.push(sum.unwrap_or_default());
    }
    Ok(LocalExtent {
        len,
        recorded,
        sums,
        suspect,
    })
}

/// How much of an extent its file has.
pub(super) fn extent_len(store: &Store, ino: InodeNo, extent: u64) -> io::Result<u32> {
    let size = match inode::get(&store.meta().read(), ino).map_err(io::Error::other)? {
        Some(inode) => match inode.contents {
            Contents::Backing { size, .. } => size,
            _ => 0,
        },
        None => 0,
    };
    Ok(size.saturating_sub(extent * EXTENT_BYTES).min(EXTENT_BYTES) as u32)
}

async fn repair(consensus: &Consensus, at: ExtentId) -> io::Result<RepairOutcome> {
    let (store, (ino, extent)) = (&consensus.store, at);
    let after = match store.between_entries().await {
        Some(_between) => {
            block_in_place(|| store.recreate_missing(ino))?;
            store.damage.watch(at);
            applied_index(store)
        }
        None => return Ok(RepairOutcome::Retry),
    };
    // A bad disk takes long, and nobody else shall wait for it.
    let local = block_in_place(|| examine(store, at))?;
    if local.suspect.is_empty() {
        return Ok(RepairOutcome::Intact);
    }
    if !local.is_only_unverified() && !is_replaying(store) {
        // A block that apply wrote while it was being read only seemed corrupt.
        let between = store.between_entries().await;
        let written = store.damage.written(at);
        let is_corrupt =
            |n: &usize| !written.has(*n) && local.recorded.get(*n) != Some(&UNVERIFIED);
        if between.is_some() && local.suspect.iter().any(is_corrupt) && store.damage.confirm(at) {
            log_warnx!("inode {ino}: wrong checksum in megabyte {extent}");
        }
    }
    let is_alone = consensus.metrics().membership_config.nodes().count() < 2;
    if is_alone || store.damage.age(at) > UNVERIFIED_MAX {
        let Some(_between) = store.between_entries().await else {
            return Ok(RepairOutcome::Retry);
        };
        let outcome =
            block_in_place(|| write_blocks(store, at, &local, &local.accept_unverified()));
        if local.is_only_unverified() {
            return outcome;
        }
    }
    let wanted = ExtentRequest {
        ino,
        extent,
        len: local.len,
        sums: local.sums.clone(),
    };
    let extents = vec![wanted];
    let fetch = Fetch { after, extents };
    let mut last = io::Error::new(io::ErrorKind::NotFound, "no peer has a copy");
    for node in consensus.peers.sources() {
        let blocks = match request(consensus, node, PeerMsg::Fetch(fetch.clone())).await {
            Ok(PeerMsg::FetchRep(blocks)) => blocks,
            Ok(_) => continue,
            Err(e) => {
                last = e;
                continue;
            }
        };
        // The entry behind may be on its way there, and never come.
        if !wait_applied(store, blocks.upto.saturating_sub(1)).await {
            return Ok(RepairOutcome::Retry);
        }
        let Some(_between) = store.between_entries().await else {
            return Ok(RepairOutcome::Retry);
        };
        match block_in_place(|| write_blocks(store, at, &local, &blocks)) {
            Ok(outcome) => return Ok(outcome),
            Err(e) => last = e,
        }
    }
    Err(last)
}

fn write_blocks(
    store: &Store,
    at: ExtentId,
    local: &LocalExtent,
    blocks: &Blocks,
) -> io::Result<RepairOutcome> {
    let (ino, extent) = at;
    if extent_len(store, ino, extent)? != local.len {
        return Ok(RepairOutcome::Retry);
    }
    let mut rest = blocks.bytes.bytes()?;
    let states = blocks
        .states
        .first()
        .ok_or(invalid("reply has no blocks"))?;
    if states.len() != local.recorded.len() {
        return Err(invalid("reply is too short"));
    }
    let (data, written) = (store.data(), store.damage.written(at));
    let (mut is_repaired, mut is_complete, mut failed) = (false, true, None);
    for (n, (state, recorded)) in states.iter().zip(&local.recorded).enumerate() {
        let begin = n as u64 * BLOCK;
        let size = (u64::from(local.len) - begin).min(BLOCK) as usize;
        let given = match state {
            Block::Included if size <= rest.len() => rest.split_to(size),
            Block::Included => return Err(invalid("reply is too short")),
            _ => bytes::Bytes::new(),
        };
        if !local.suspect.contains(&n) {
            continue;
        }
        if written.has(n) {
            is_complete = false;
            continue;
        }
        let (at, number) = (
            extent * EXTENT_BYTES + begin,
            extent * EXTENT_BYTES / BLOCK + n as u64,
        );
        let own = || {
            data.read_direct(ino, at, size)
                .map(|own| block_checksum(&own))
        };
        let is_own = match state {
            // The other has changed its copy, and knows what that was.
            Block::Corrupt(was) if *was > UNVERIFIED && own().is_ok_and(|own| own == *was) => true,
            Block::Corrupt(_) => {
                failed = Some("corrupt on the peer too");
                continue;
            }
            // It was the checksum that was wrong, or nothing.
            Block::Same => true,
            _ if *recorded > UNVERIFIED && block_checksum(&given) != *recorded => {
                failed = Some("the peer's block fails the local checksum");
                continue;
            }
            Block::Zeros | Block::Included => false,
        };
        if is_own {
            store.set_checksums(ino, number, &[own()?])?;
            is_repaired |= *recorded != UNVERIFIED;
            continue;
        }
        let mut block = given.to_vec();
        block.resize(size, 0);
        match data.repair(ino, at, &block) {
            // A part of a block cannot be written where the rest cannot be read.
            Err(e) if is_unreadable(&e) => {
                data.zero_block(ino, at)?;
                data.repair(ino, at, &block)?;
            }
            written => written?,
        }
        if size < BLOCK as usize {
            data.shorten(ino, at + size as u64)?;
        }
        store.set_checksums(ino, number, &[block_checksum(&given)])?;
        is_repaired = true;
    }
    if let Some(why) = failed {
        return Err(invalid(why));
    }
    Ok(match (is_complete, is_repaired) {
        (false, _) => RepairOutcome::Retry,
        (true, true) => RepairOutcome::Repaired,
        (true, false) => RepairOutcome::Intact,
    })
}
