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

//! Repairs blocks that fail their checksum (store/checksum.rs) with copies from peers.
//!
//! Readers and the scrub report damaged extents (store/damage.rs); a reader then waits for the
//! repair.  A peer's copy is as of an entry that this node may not have applied yet.  So the repair
//! first waits for that entry, and then writes only the blocks that are corrupt here and that no
//! entry has written since they were examined.  If a block has a recorded checksum, the peer's copy
//! must match it.  The checksum is presumed corrupt too only if every data node has answered, and
//! at least two agree on another value that none contradicts.

use super::nearest::{self, Source};
use super::{
    is_replaying, no_source, pause, pause_blocking, request, source, wait_applied, wait_replayed,
};
use crate::env::clock::{sleep, timeout_at};
use crate::env::file::is_unreadable;
use crate::env::task::block_in_place;
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::file;
use crate::fs::payload::Payload;
use crate::fs::snapshot::is_copy;
use crate::metrics::{REPAIR_FAILURES, REPAIRS};
use crate::peer::wire::{Block, BlockSum, Blocks, ExtentRequest, Fetch, PeerMsg};
use crate::raft::Consensus;
use crate::store::Store;
use crate::store::damage::{ExtentId, NextRepair};
use crate::store::datadir::scrub::Progress;
use crate::store::pause::PausedFile;
use crate::util::invalid;
use bytes::Bytes;
use common::checksum::{BAD, UNKNOWN, UNVERIFIED, block_checksum, verify_blocks};
use common::fs::{BLOCK, InodeNo, NodeId};
use common::{log_debug, log_info, log_warn};
use std::io;
use std::time::Duration;

/// The pause after a write has interfered with a repair.
pub(super) const RETRY_SOON: Duration = Duration::from_millis(20);
/// An unverified block is accepted if no peer could check it for this long.
const UNVERIFIED_MAX: Duration = Duration::from_secs(10);

/// Whether `bytes`, the result of reading an extent, show damage: an unreadable or missing file, or
/// a block that fails its checksum, unless that is in doubt after a crash (UNVERIFIED).
pub fn mismatches(store: &Store, (ino, extent): ExtentId, bytes: &io::Result<Vec<u8>>) -> bool {
    let bytes = match bytes {
        Ok(bytes) => bytes,
        Err(e) => return is_unreadable(e) || e.kind() == io::ErrorKind::NotFound,
    };
    let count = (bytes.len() as u64).div_ceil(BLOCK);
    let recorded = store.checksums(ino, extent * EXTENT_BYTES / BLOCK, count);
    let recorded = recorded.unwrap_or_default();
    let mut blocks = bytes.chunks(BLOCK as usize).zip(recorded);
    blocks.any(|(block, recorded)| recorded != UNVERIFIED && !verify_blocks(block, &[recorded]))
}

/// Whether an extent (1 MiB of a file) is certainly corrupt on the disk.  Pauses the file, so that
/// no write is half done.  False if that fails, while file data and checksums need not agree, or
/// while the extent is being fetched.
pub fn is_corrupt(store: &Store, at @ (ino, extent): ExtentId) -> bool {
    let Ok(paused) = pause_blocking(store, ino) else {
        return false;
    };
    if store.is_witness() || store.is_resyncing() || is_replaying(store) {
        return false;
    }
    let data = store.data();
    let offset = extent * EXTENT_BYTES;
    let len = len_within(paused.size, extent) as usize;
    len > 0
        && !is_being_fetched(store, at)
        && mismatches(store, at, &data.read_direct(ino, offset, len))
}

/// Whether an extent has blocks that this node must fetch (marked BAD in place of a checksum), and
/// that a peer may still supply.
pub fn is_being_fetched(store: &Store, at: ExtentId) -> bool {
    !store.damage.has_no_source(at) && store.has_bad_blocks(at)
}

/// Task: repairs the extents reported as damaged one by one, and postpones those that fail.
pub async fn run(consensus: Consensus) {
    wait_replayed(&consensus.store).await;
    let damage = &consensus.store.damage;
    let mut last = None;
    let mut has_failed = false;
    loop {
        let at @ (ino, extent) = match damage.next(last) {
            NextRepair::Due(at) => at,
            NextRepair::Later(due) => {
                // Wake when the postponed repair is due, or earlier for a new report.
                let _ = timeout_at(due, damage.reported.notified()).await;
                continue;
            }
            NextRepair::Idle => {
                damage.reported.notified().await;
                continue;
            }
        };
        last = Some(at);
        match repair(&consensus, at).await {
            Ok(RepairOutcome::Intact) => damage.resolve(at),
            Ok(RepairOutcome::Repaired) => {
                REPAIRS.add(1);
                damage.resolve(at);
                let file = consensus.store.describe(ino);
                log_info!("{file}: megabyte {extent}: repaired");
            }
            Ok(RepairOutcome::Retry) => sleep(RETRY_SOON).await,
            Err(e) => {
                log_debug!("inode {ino}: megabyte {extent}: {e}");
                REPAIR_FAILURES.add(1);
                if !std::mem::replace(&mut has_failed, true) {
                    block_in_place(|| scrub_after_restart(&consensus.store));
                }
                damage.postpone(at);
                sleep(RETRY_SOON).await;
            }
        }
    }
}

/// Marks a new pass of the scrub as due, in the progress file that the next start reads.  A restart
/// empties the repair queue, so the scrub must then find the damage again.
fn scrub_after_restart(store: &Store) {
    let progress = Progress {
        began: 0,
        ..Progress::load(store.dir())
    };
    if let Err(e) = progress.save(store.dir()) {
        log_debug!("scrub: cannot save the position: {e}");
    }
}

enum RepairOutcome {
    /// No block was corrupt.
    Intact,
    Repaired,
    /// The extent was written during the repair.
    Retry,
}

/// The state of one extent on the local disk.
struct LocalExtent {
    len: u32,
    /// The recorded checksum of each block, or `UNKNOWN`.
    recorded: Vec<u32>,
    /// The hash of each block, for a peer to compare; zeros if the block is unreadable.
    hashes: Vec<BlockSum>,
    /// The blocks that are unreadable, unverified or fail their checksum.
    suspect: Vec<usize>,
}

impl LocalExtent {
    /// Whether all suspect blocks merely have a checksum that is in doubt after a crash.
    fn is_only_unverified(&self) -> bool {
        let recorded = |n: &usize| self.recorded.get(*n) == Some(&UNVERIFIED);
        self.suspect.iter().all(recorded)
    }

    /// Splits a peer's reply into the state and the bytes of each block of the extent.  The bytes
    /// are empty unless the state is `Included`.  Fails if the reply does not fit the extent.
    fn split_reply(&self, blocks: &Blocks) -> io::Result<Vec<(Block, Bytes)>> {
        let mut rest = blocks.bytes.bytes()?;
        let Some(states) = blocks.states.first() else {
            return Err(invalid("reply has no blocks"));
        };
        if states.len() != self.recorded.len() {
            return Err(invalid("reply has the wrong number of blocks"));
        }
        let split = |(n, state): (usize, &Block)| match (*state, self.block_len(n)) {
            (Block::Included, len) if len <= rest.len() => Ok((*state, rest.split_to(len))),
            (Block::Included, _) => Err(invalid("reply is too short")),
            _ => Ok((*state, Bytes::new())),
        };
        states.iter().enumerate().map(split).collect()
    }

    /// The length of block `n` of the extent.  Only the last block of a file can be short.
    fn block_len(&self, n: usize) -> usize {
        (u64::from(self.len) - n as u64 * BLOCK).min(BLOCK) as usize
    }

    /// Replaces by BAD each checksum for which `replies` agree on another value, so that their copy
    /// is accepted.  One reply is not enough: it may be unchecked.  Returns whether there was any.
    fn discard_corrupt_checksums(&mut self, replies: &[Blocks]) -> io::Result<bool> {
        let replies = replies.iter().map(|blocks| self.split_reply(blocks));
        let replies = replies.collect::<io::Result<Vec<_>>>()?;
        let mut is_any = false;
        for (n, recorded) in self.recorded.iter_mut().enumerate() {
            if *recorded <= UNVERIFIED || !self.suspect.contains(&n) {
                continue;
            }
            let checksum = |(state, bytes): &(Block, Bytes)| match *state {
                Block::Same => Some(*recorded),
                Block::Zeros | Block::Included => Some(block_checksum(bytes)),
                Block::Corrupt(was) => Some(was).filter(|was| *was > UNVERIFIED),
            };
            let copies = replies.iter().filter_map(|reply| reply.get(n));
            let sums: Vec<u32> = copies.filter_map(checksum).collect();
            let is_agreed = sums.len() >= 2 && sums.iter().min() == sums.iter().max();
            if is_agreed && !sums.contains(recorded) {
                *recorded = BAD;
                is_any = true;
            }
        }
        Ok(is_any)
    }

    /// A stand-in for a peer's reply, for when no peer can check the blocks whose checksum is in
    /// doubt after a crash (UNVERIFIED).  It confirms those as they are, and repairs no others.
    fn accept_unverified(&self) -> Blocks {
        let state = |recorded: &u32| match *recorded {
            UNVERIFIED => Block::Same,
            recorded => Block::Corrupt(recorded),
        };
        Blocks {
            upto: 0,
            states: vec![self.recorded.iter().map(state).collect()],
            bytes: Payload::new(Bytes::new()),
        }
    }
}

/// Reads an extent block by block, hashes each block, and notes those that may be damaged.
fn examine(store: &Store, (ino, extent): ExtentId, len: u32) -> io::Result<LocalExtent> {
    let blocks = u64::from(len).div_ceil(BLOCK);
    let mut recorded = store.checksums(ino, extent * EXTENT_BYTES / BLOCK, blocks)?;
    recorded.resize(blocks as usize, UNKNOWN);
    let mut hashes = Vec::with_capacity(recorded.len());
    let mut suspect = Vec::new();
    for (n, recorded) in recorded.iter().enumerate() {
        let begin = n as u64 * BLOCK;
        let at = extent * EXTENT_BYTES + begin;
        let size = BLOCK as usize;
        // Check the page cache too: readers get its copy, which may differ from the disk's.
        let disk = store.data().read_direct(ino, at, size);
        let memory = store.data().read(ino, at, size);
        let rest = (u64::from(len) - begin).min(BLOCK) as usize;
        // Readers treat a backing file that is too short as corrupt, even where it had zeros.
        let memory = memory.ok().filter(|memory| memory.len() >= rest);
        // `read_direct` pads the last block of a file with zeros; `read` does not.
        let memory = memory.map(|mut memory| {
            memory.resize(size, 0);
            memory
        });
        let block = disk.ok().filter(|disk| memory.as_ref() == Some(disk));
        let is_intact = |block: &Vec<u8>| verify_blocks(block, &[*recorded]);
        if !block.as_ref().is_some_and(is_intact) {
            suspect.push(n);
        }
        let hash = block.map(|mut block| {
            block.resize(rest, 0);
            source::block_hash(&block)
        });
        hashes.push(hash.unwrap_or_default());
    }
    Ok(LocalExtent {
        len,
        recorded,
        hashes,
        suspect,
    })
}

/// The number of bytes that a file has in extent number `extent`; 0 if it has no backing file.
pub(super) fn extent_len(store: &Store, ino: InodeNo, extent: u64) -> io::Result<u32> {
    let size = file::size(&store.meta().read(), ino).map_err(io::Error::other)?;
    Ok(len_within(size, extent))
}

/// The number of bytes that a file of `size` has in extent number `extent`; 0 without a size.
fn len_within(size: Option<u64>, extent: u64) -> u32 {
    size.unwrap_or(0)
        .saturating_sub(extent * EXTENT_BYTES)
        .min(EXTENT_BYTES) as u32
}

/// Repairs one extent: finds its bad blocks, and asks the peers in turn for copies.  Blocks that
/// a job writes meanwhile (`damage.watch`) are left alone.  Those whose checksum is only in doubt
/// after a crash are accepted as they are if no peer exists, or none has offered a copy in time.
async fn repair(consensus: &Consensus, at: ExtentId) -> io::Result<RepairOutcome> {
    let store = &consensus.store;
    let (ino, extent) = at;
    let paused = pause(store, ino).await?;
    block_in_place(|| store.recreate_missing(ino, paused.size.unwrap_or(0)))?;
    store.damage.watch(at);
    let after = store.applied_index().max(store.visible_index());
    let len = len_within(paused.size, extent);
    // The file's queue continues meanwhile, since a failing disk can take long.
    drop(paused);
    let mut local = block_in_place(|| examine(store, at, len))?;
    if local.suspect.is_empty() {
        return Ok(RepairOutcome::Intact);
    }
    // A BAD block is not new damage: a resync could not fetch it, or the code that marked it has
    // logged the cause.  The repair logs it only if no peer supplies it.
    let has_unfetched = local
        .suspect
        .iter()
        .any(|n| local.recorded.get(*n) == Some(&BAD));
    confirm_mismatches(store, at, &local).await?;
    let extents = vec![ExtentRequest {
        ino,
        extent,
        len: local.len,
        sums: local.hashes.clone(),
    }];
    let fetch = Fetch { after, extents };
    let mut last = no_source();
    let mut answered = vec![consensus.id()];
    let mut replies = Vec::new();
    let mut is_behind = false;
    for Source { node, .. } in nearest::sources(&consensus.peers) {
        let blocks = match request(consensus, node, PeerMsg::Fetch(fetch.clone())).await {
            Ok(PeerMsg::FetchRep(blocks)) => blocks,
            Ok(_) => continue,
            Err(e) => {
                last = e;
                continue;
            }
        };
        // The peer's data may be ahead of this node.  `upto` itself may never be committed.
        if !wait_applied(store, blocks.upto.saturating_sub(1)).await {
            is_behind |= may_wait_for(consensus, node);
            continue;
        }
        let paused = pause(store, ino).await?;
        match block_in_place(|| write_blocks(store, &paused, at, &local, &blocks)) {
            Ok(outcome) => return Ok(outcome),
            Err(e) => last = e,
        }
        answered.push(node);
        replies.push(blocks);
    }
    if is_behind {
        store.damage.note_pending_copy(at);
        return Ok(RepairOutcome::Retry);
    }
    let have_all_answered = includes_all_data_nodes(consensus, &answered);
    if have_all_answered && matches!(local.discard_corrupt_checksums(&replies), Ok(true)) {
        let paused = pause(store, ino).await?;
        for blocks in &replies {
            match block_in_place(|| write_blocks(store, &paused, at, &local, blocks)) {
                Ok(outcome) => return Ok(outcome),
                Err(e) => last = e,
            }
        }
    }
    let is_single_node = consensus.metrics().membership_config.nodes().count() < 2;
    let is_overdue = store.damage.time_without_copy(at) > UNVERIFIED_MAX;
    if is_single_node || is_overdue {
        let paused = pause(store, ino).await?;
        let outcome =
            block_in_place(|| write_blocks(store, &paused, at, &local, &local.accept_unverified()));
        if local.is_only_unverified() {
            return outcome;
        }
    }
    let is_final = have_all_answered && !has_unverified_block(&replies);
    if has_unfetched && is_final && !is_copy(ino) && !is_replaying(store) {
        store.confirm_corrupt(at);
    } else if has_unfetched && is_overdue && store.damage.confirm(at) {
        log_warn!(last, "{}: cannot fetch", store.describe(ino));
    }
    store.damage.note_no_copy(at, is_final);
    Err(last)
}

/// Marks the extent as corrupt if a block of it fails its checksum, and neither a replay nor a
/// concurrent write explains that.
async fn confirm_mismatches(store: &Store, at: ExtentId, local: &LocalExtent) -> io::Result<()> {
    let (ino, _) = at;
    let is_mismatch = |n: &&usize| !matches!(local.recorded.get(**n), Some(&(BAD | UNVERIFIED)));
    let mismatched = Vec::from_iter(local.suspect.iter().filter(is_mismatch));
    if !mismatched.is_empty() && !is_replaying(store) {
        // A block that a job wrote while it was being read only seemed corrupt.
        let _paused = pause(store, ino).await?;
        let written = store.damage.written(at);
        if mismatched.iter().any(|n| !written.has(**n)) {
            store.confirm_corrupt(at);
        }
    }
    Ok(())
}

/// Whether `nodes` includes every member that stores file data.
fn includes_all_data_nodes(consensus: &Consensus, nodes: &[NodeId]) -> bool {
    let is_witness = |id| consensus.peers.view(id).is_some_and(|peer| peer.is_witness);
    let metrics = consensus.metrics();
    let mut members = metrics.membership_config.nodes().map(|(id, _)| *id);
    members.all(|id| nodes.contains(&id) || is_witness(id))
}

/// Whether a peer has yet to verify one of the blocks in its reply, and so may soon have a good
/// copy.
fn has_unverified_block(replies: &[Blocks]) -> bool {
    let mut states = replies
        .iter()
        .flat_map(|reply| reply.states.iter().flatten());
    states.any(|state| matches!(state, Block::Corrupt(UNKNOWN | UNVERIFIED)))
}

/// Whether a repair may keep waiting for the entries that a copy from `node` needs.  Uncommitted
/// entries need a quorum, which may need a peer's resync, which may be waiting for this repair.
fn may_wait_for(consensus: &Consensus, node: NodeId) -> bool {
    let peers = &consensus.peers;
    let committed = peers.applied(node).max(consensus.read_barrier.committed());
    let is_resyncing = |id| peers.view(id).is_some_and(|p| p.up && p.resync.is_some());
    consensus.store.applied_index() < committed || !peers.members().into_iter().any(is_resyncing)
}

/// Repairs the suspect blocks of an extent from a peer's reply, and records their checksums; fails
/// if the reply cannot repair all.
fn write_blocks(
    store: &Store,
    paused: &PausedFile<'_>,
    at @ (ino, extent): ExtentId,
    local: &LocalExtent,
    blocks: &Blocks,
) -> io::Result<RepairOutcome> {
    if len_within(paused.size, extent) != local.len {
        return Ok(RepairOutcome::Retry);
    }
    let mut checksums = Vec::new();
    let outcome = write_data(store, at, local, blocks, &mut checksums);
    // After a power loss, the old bytes would seem corrupt beside a checksum in place of a marker.
    let has_marker = local
        .recorded
        .iter()
        .any(|r| matches!(*r, BAD | UNVERIFIED));
    if has_marker && !checksums.is_empty() {
        store.data().sync_file(ino)?;
    }
    for (block, checksum) in checksums {
        store.set_checksums(ino, block, &[checksum])?;
    }
    outcome
}

/// Writes the data for `write_blocks`, and adds the number and checksum of each good block to
/// `checksums`.  A block written since it was examined is skipped, and causes Retry.  Values up to
/// UNVERIFIED are markers, not checksums.
fn write_data(
    store: &Store,
    at @ (ino, extent): ExtentId,
    local: &LocalExtent,
    blocks: &Blocks,
    checksums: &mut Vec<(u64, u32)>,
) -> io::Result<RepairOutcome> {
    let reply = local.split_reply(blocks)?;
    let data = store.data();
    let written = store.damage.written(at);
    let mut is_repaired = false;
    let mut is_complete = true;
    let mut failed = None;
    for (n, ((state, received), recorded)) in reply.iter().zip(&local.recorded).enumerate() {
        if !local.suspect.contains(&n) {
            continue;
        }
        if written.has(n) {
            is_complete = false;
            continue;
        }
        let at = extent * EXTENT_BYTES + n as u64 * BLOCK;
        let size = local.block_len(n);
        let own = || io::Result::Ok(block_checksum(&data.read_direct(ino, at, size)?));
        let is_own = match state {
            // The peer's block is corrupt, but its recorded checksum confirms the local block.
            Block::Corrupt(was) if *was > UNVERIFIED && own().is_ok_and(|own| own == *was) => true,
            Block::Corrupt(UNKNOWN | UNVERIFIED) => {
                failed = Some("not yet verified on the peer");
                continue;
            }
            Block::Corrupt(_) => {
                failed = Some("corrupt on the peer too");
                continue;
            }
            // The peer has the same bytes, so at most the local checksum was wrong.
            Block::Same => true,
            _ if *recorded > UNVERIFIED && block_checksum(received) != *recorded => {
                failed = Some("the peer's block fails the local checksum");
                continue;
            }
            Block::Zeros | Block::Included => false,
        };
        if is_own {
            checksums.push((at / BLOCK, own()?));
            is_repaired |= *recorded != UNVERIFIED;
            continue;
        }
        let mut block = received.to_vec();
        block.resize(size, 0);
        match data.repair(ino, at, &block) {
            // A partial write to an unreadable block fails, so overwrite all of it first.
            Err(e) if is_unreadable(&e) => {
                data.zero_block(ino, at)?;
                data.repair(ino, at, &block)?;
            }
            written => written?,
        }
        if size < BLOCK as usize {
            data.shorten(ino, at + size as u64)?;
        }
        checksums.push((at / BLOCK, block_checksum(received)));
        is_repaired = true;
    }
    if let Some(cause) = failed {
        return Err(invalid(cause));
    }
    Ok(match (is_complete, is_repaired) {
        (false, _) => RepairOutcome::Retry,
        (true, true) => RepairOutcome::Repaired,
        (true, false) => RepairOutcome::Intact,
    })
}
