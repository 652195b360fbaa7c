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

//! The second phase of a resync: brings the backing files up to the new metadata.
//!
//! A file is kept if its data version is unchanged and no earlier attempt has changed it.  For the
//! others, this node sends the hashes of its blocks, and the peer returns only those that differ.
//! Such a file gets the space that it is charged for, also beyond its end, and no more: a surplus
//! would count as the space of other programs (space/pressure.rs).

mod fetch;
mod progress;
mod space;
mod throttle;

pub use self::progress::Progress;

use self::fetch::Fetcher;
use self::throttle::Throttle;
use super::source::{self, EXTENTS_MAX, FETCH_BYTES_MAX};
use crate::env::file::is_full;
use crate::env::task::block_in_place;
use crate::env::tuning::Tunable;
use crate::fs::extent::{self, Bitmap, EXTENT_BLOCKS, EXTENT_BYTES, SearchResult};
use crate::fs::file;
use crate::fs::inode::Inode;
use crate::fs::snapshot::COPY_BIT;
use crate::fs::superblock;
use crate::meta::{Meta, MetaError, View};
use crate::peer::wire::{Block, BlockSum, Blocks, ExtentRequest, Fetch};
use crate::raft::Consensus;
use crate::store::checksum::in_record;
use crate::store::copy::describe;
use crate::store::data::Unregistered;
use crate::store::datadir::resync_history::ResyncHistory;
use crate::store::{Store, position};
use crate::util::invalid;
use bytes::Bytes;
use common::checksum::{BAD, UNKNOWN, block_checksum, verify_blocks};
use common::fs::{BLOCK, FILE_MAX, InodeNo};
use common::{fatal, log_warn, log_warnx};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

/// Bytes of metadata that are committed to the new database at a time.
pub(super) const BATCH_BYTES: usize = 16 << 20;
/// Concurrent fetches.  More would time out on a slow link.
const IN_FLIGHT: usize = 8;
/// Inodes that are compared at a time.
const INODES: usize = 256;
/// Backing files are synced after this many bytes or files.  The limit is lower while the cluster
/// is busy, because log flushes on the same disk wait behind a large sync.
const SYNC_BYTES: u64 = 256 << 20;
const SYNC_BYTES_BUSY: u64 = 16 << 20;
const SYNC_FILES: u64 = 4096;

/// A file whose local backing file is outdated or missing.
struct StaleFile {
    ino: InodeNo,
    size: u64,
    blocks: u64,
    /// A local backing file exists, and parts of it may be current.
    exists: bool,
    /// The old metadata may have a backing file for this inode, which a later attempt could keep.
    had_file: bool,
    /// `next_file` has prepared the backing file.
    is_begun: bool,
    /// The next extent to request.
    extent: u64,
    /// Below this byte offset, everything is requested or is a hole.
    done: u64,
}

struct RequestedExtent {
    extent: ExtentRequest,
    /// The checksums of the local blocks (store/checksum.rs).
    own: Vec<u32>,
    exists: bool,
    blocks: u64,
    /// The blocks of the extent that the metadata count as allocated.
    bitmap: Bitmap,
}

impl RequestedExtent {
    /// The peer's `states`, with `Zeros` for uncharged blocks that are zero on both nodes.  The local
    /// file may still have space for them.
    fn with_holes(&self, states: &[Block]) -> Vec<Block> {
        let hash_of_zeros = |len: u64| source::block_hash(&vec![0; len as usize]);
        let full = hash_of_zeros(BLOCK);
        let is_zero = |at: u64| {
            let rest = u64::from(self.extent.len).saturating_sub(at * BLOCK);
            let zeros = if rest < BLOCK {
                hash_of_zeros(rest)
            } else {
                full
            };
            self.extent.sums.get(at as usize) == Some(&zeros)
        };
        let state = |(at, state): (u64, &Block)| match state {
            Block::Same if is_zero(at) && !self.bitmap.has(at) => Block::Zeros,
            other => *other,
        };
        (0..).zip(states).map(state).collect()
    }
}

/// The transfer of file data for the metadata in `new`.
pub(super) struct DataTransfer<'a> {
    consensus: &'a Consensus,
    store: &'a Store,
    progress: &'a Progress,
    new: Meta,
    history: ResyncHistory,
    /// The metadata are as of this entry.  File data are as of entries from there to `upto`.
    meta_index: u64,
    upto: u64,
    /// The inode at which the search for stale files continues; None when it is finished.
    next: Option<InodeNo>,
    files: VecDeque<StaleFile>,
    /// The files with charged blocks beyond their ends.  These are preallocated last, because they
    /// may need the space of holes in other files.
    tails: Vec<StaleFile>,
    unsynced_bytes: u64,
    unsynced_files: u64,
    /// Until the transfer is complete, a power cut may discard these: the next one fetches them.
    synced: Unregistered,
    /// Files to unlink.  A checkpoint would put that off until sync(2) returns, or for good.
    dead: Vec<InodeNo>,
    throttle: Throttle,
    /// Whether the reply that is being stored comes from a peer that was replaying its log.
    is_source_replaying: bool,
}

impl<'a> DataTransfer<'a> {
    /// Fails if `new` is older than the local metadata.
    pub fn new(consensus: &'a Consensus, progress: &'a Progress, new: Meta) -> io::Result<Self> {
        let store = &consensus.store;
        let meta_index = position::last_applied(&new.read()).map_err(io::Error::other)?;
        let lags = Some(meta_index) < store.checkpointed().index();
        block_in_place(|| store.set_source_lags(lags));
        if lags {
            let cause = "the peer's state is older than the local state";
            return Err(io::Error::other(cause));
        }
        consensus.peers.set_resync_index(meta_index);
        block_in_place(|| store.note_role(&new));
        let history = block_in_place(|| store.resync_history())?;
        Ok(DataTransfer {
            consensus,
            store,
            progress,
            new,
            meta_index,
            upto: meta_index.max(history.upto),
            history,
            next: Some(InodeNo(0)),
            files: VecDeque::new(),
            tails: Vec::new(),
            unsynced_bytes: 0,
            unsynced_files: 0,
            synced: Unregistered::default(),
            dead: Vec::new(),
            throttle: Throttle::new(),
            is_source_replaying: false,
        })
    }

    /// Fetches and syncs the extents that differ from those of `new`, pausing while that slows
    /// commits.  The peers send current data, so this returns the last log entry whose writes they may
    /// include; this node must not serve reads before it has applied that entry.
    pub async fn run(mut self) -> io::Result<u64> {
        let result = self.transfer().await;
        if result.as_ref().is_err_and(is_full) && self.store.old_copy().exists() {
            let least = self.store.old_copy().missing().unwrap_or(1);
            let missing = block_in_place(|| self.missing_space())?.max(least);
            self.progress.set_missing(missing);
        }
        result
    }

    async fn transfer(&mut self) -> io::Result<u64> {
        if !self.store.is_resyncing() {
            // Apply would be changing the same files.
            return Err(io::Error::other("no resync is in progress"));
        }
        if self.store.is_witness() {
            return Ok(self.upto);
        }
        let totals = superblock::load(&self.new.read()).map_err(io::Error::other)?;
        self.progress.files.store(0, Relaxed);
        self.progress.blocks.store(0, Relaxed);
        let files = totals.used_inodes + totals.snapshots.kept.files;
        self.progress.all_files.store(files, Relaxed);
        self.progress
            .all_blocks
            .store(totals.data_blocks(), Relaxed);
        let next_copy = InodeNo(COPY_BIT | totals.snapshots.copies);
        block_in_place(|| self.free_space(next_copy))?;
        // After files were deleted, no attempt can get as far as the one that filled the disk.
        if totals.data_blocks() < self.progress.full_at.load(Relaxed) {
            self.progress.set_disk_full(false);
        }
        let fetcher = Fetcher::new(self.consensus).await;
        let mut in_flight = FuturesOrdered::new();
        loop {
            while in_flight.len() < IN_FLIGHT {
                let requested = block_in_place(|| self.next_extents())?;
                if requested.is_empty() {
                    break;
                }
                let fetch = Fetch {
                    after: self.meta_index,
                    extents: requested.iter().map(|r| r.extent.clone()).collect(),
                };
                let reply = fetcher.clone().fetch(self.consensus, fetch);
                in_flight.push_back(async move { (requested, reply.await) });
            }
            let Some((requested, (blocks, is_replaying))) = in_flight.next().await else {
                break;
            };
            self.is_source_replaying = is_replaying;
            block_in_place(|| self.store_blocks(&requested, &blocks))?;
            self.throttle.pause_if_due(self.consensus).await;
            if self.consensus.peers.compaction_index() > self.meta_index {
                let cause = "the log after the peer's metadata was compacted: starting over";
                return Err(io::Error::other(cause));
            }
        }
        block_in_place(|| {
            for file in &self.tails {
                self.reserve_tail(file)?;
            }
            self.sync();
            self.store.data().protect(&self.synced)?;
            self.commit_checksums(0)?;
            self.store.keep_old_log()
        })?;
        // A kept file may have writes from after this node's checkpoint, whose log may be lost.
        Ok(self.upto.max(self.consensus.peers.max_applied()))
    }

    /// Whether the backing file already has the data of the `new` inode.  It does not if the inode
    /// in the `old` metadata is unreadable.
    fn is_current(&self, old: &View<'_>, ino: InodeNo, new: &Inode) -> bool {
        let is_same =
            |was: Inode| was.data_version == new.data_version && was.contents == new.contents;
        // An earlier attempt's `free_space` removes and shortens files without a record.
        file::get(old, ino).is_ok_and(|was| was.is_some_and(is_same))
            && self.store.data().file_size(ino).ok().flatten() >= Some(new.size())
            && !self.history.has_changed(ino)
    }

    /// Collects the next request's extents of outdated files, with the hashes of the local blocks,
    /// and zeroes the holes between them.  Empty when everything has been requested.
    fn next_extents(&mut self) -> io::Result<Vec<RequestedExtent>> {
        let mut requested = Vec::new();
        let mut bytes = 0;
        while bytes < FETCH_BYTES_MAX && requested.len() < EXTENTS_MAX {
            let Some(mut file) = self.next_file()? else {
                break;
            };
            let extents = extent::extents(&self.new.read(), file.ino, file.extent, 1);
            let extent = extents.map_err(io::Error::other)?.pop();
            let extent = extent.filter(|(n, _)| n.saturating_mul(EXTENT_BYTES) < file.size);
            let Some((extent, bitmap)) = extent else {
                self.punch_hole(&file, file.size)?;
                let tail = self.next_run(file.ino, file.size.div_ceil(BLOCK));
                if tail.map_err(io::Error::other)?.is_some() {
                    self.tails.push(file);
                }
                self.progress.files.fetch_add(1, Relaxed);
                continue;
            };
            let offset = extent * EXTENT_BYTES;
            let len = (file.size - offset).min(EXTENT_BYTES);
            if bytes + len > FETCH_BYTES_MAX {
                self.files.push_front(file);
                break;
            }
            self.punch_hole(&file, offset)?;
            let (sums, own) = if file.exists {
                self.read_local(file.ino, offset, len)
            } else {
                Default::default()
            };
            requested.push(RequestedExtent {
                extent: ExtentRequest {
                    ino: file.ino,
                    extent,
                    len: len as u32,
                    sums,
                },
                own,
                exists: file.exists,
                blocks: file.blocks,
                bitmap,
            });
            bytes += len;
            file.extent = extent + 1;
            file.done = offset + len;
            self.files.push_front(file);
        }
        Ok(requested)
    }

    /// The next file whose local data are outdated; None if there is no more.  On its first visit,
    /// its backing file is set to the new size, and its old checksums are dropped.
    fn next_file(&mut self) -> io::Result<Option<StaleFile>> {
        if self.files.is_empty() {
            // Collect many files, so that they share one sync of the history.
            while let Some(from) = self.next.filter(|_| self.files.len() < INODES) {
                self.find_stale_files(from).map_err(io::Error::other)?;
            }
            let old = self.files.iter().filter(|file| file.had_file);
            self.history.record(old.map(|file| file.ino))?;
        }
        let mut file = self.files.pop_front();
        if let Some(file) = file.as_mut().filter(|file| !file.is_begun) {
            file.is_begun = true;
            self.store.data().clear_checksums(file.ino)?;
            self.store.data().truncate(file.ino, file.size)?;
            self.unsynced_files += 1;
        }
        Ok(file)
    }

    /// Compares a batch of the new inodes, starting at `from`, with the old metadata, and
    /// queues the files whose data must be fetched.  Unchanged files keep their data and checksums.
    fn find_stale_files(&mut self, from: InodeNo) -> Result<(), MetaError> {
        let page = file::list(&self.new.read(), from, INODES)?;
        self.next = page.next;
        let old = self.store.meta().read();
        let mut files = page.others;
        let mut blocks_same = 0;
        let mut same = Vec::new();
        for (ino, inode) in page.files {
            let size = inode.size();
            let blocks = inode.contents_blocks();
            if self.is_current(&old, ino, &inode) {
                files += 1;
                blocks_same += blocks;
                same.push(ino);
                continue;
            }
            self.files.push_back(StaleFile {
                ino,
                size,
                blocks,
                exists: matches!(self.store.data().file_size(ino), Ok(Some(_))),
                had_file: !matches!(file::get(&old, ino), Ok(None)),
                is_begun: false,
                extent: 0,
                done: 0,
            });
        }
        drop(old);
        self.progress.files.fetch_add(files, Relaxed);
        self.progress.blocks.fetch_add(blocks_same, Relaxed);
        self.keep_checksums(&same).map_err(MetaError::Io)
    }

    /// Copies the block checksums of unchanged files from the old metadata to the new.  Only those
    /// of the first few blocks are stored there; the rest are in a file that stays in place.
    fn keep_checksums(&self, same: &[InodeNo]) -> io::Result<()> {
        for ino in same {
            let checksums = self.store.checksums(*ino, 0, in_record(*ino))?;
            if !checksums.is_empty() {
                self.store.put_checksums(&self.new, *ino, 0, &checksums)?;
            }
        }
        self.commit_checksums(BATCH_BYTES)
    }

    /// Writes the checksums collected in memory to the new database, if over `threshold` bytes.
    fn commit_checksums(&self, threshold: usize) -> io::Result<()> {
        if self.new.overlay_bytes() > threshold && self.new.freeze() {
            self.new.commit_frozen().map_err(io::Error::other)
        } else {
            Ok(())
        }
    }

    /// For each local block in a range, the hash that a peer compares with its copy, and the
    /// checksum to record if they match.  Empty after a read error, so that all is fetched.  Reads
    /// the disk, because the page cache may hold data that never reached it.
    fn read_local(&self, ino: InodeNo, offset: u64, len: u64) -> (Vec<BlockSum>, Vec<u32>) {
        let bytes = self.store.data().read_direct(ino, offset, len as usize);
        let bytes = bytes.inspect_err(|e| log_warn!(e, "inode {ino}"));
        let bytes = bytes.unwrap_or_default();
        let sums = |block: &[u8]| (source::block_hash(block), block_checksum(block));
        bytes.chunks(BLOCK as usize).map(sums).unzip()
    }

    /// Zeroes the hole in an old backing file from the last requested extent to byte `upto`.
    fn punch_hole(&self, file: &StaleFile, upto: u64) -> io::Result<()> {
        if file.exists && upto > file.done {
            self.free_blocks(file.ino, file.done, upto - file.done)?;
        }
        Ok(())
    }

    /// Zeroes and frees a range of blocks, of which the last may be partial at the end of the file.
    fn free_blocks(&self, ino: InodeNo, offset: u64, len: u64) -> io::Result<()> {
        self.store
            .data()
            .zero(ino, offset, len.next_multiple_of(BLOCK))
    }

    /// Preallocates the blocks that the file is charged for beyond its end.
    fn reserve_tail(&self, file: &StaleFile) -> io::Result<()> {
        let mut from = file.size.div_ceil(BLOCK);
        while let Some(run) = self.next_run(file.ino, from).map_err(io::Error::other)? {
            let len = (run.end - run.start) * BLOCK;
            self.store
                .data()
                .reserve(file.ino, run.start * BLOCK, len, file.blocks)?;
            from = run.end;
        }
        Ok(())
    }

    /// The first run of charged blocks at or after block `from`, within the largest file size.
    fn next_run(&self, ino: InodeNo, from: u64) -> Result<Option<Range<u64>>, MetaError> {
        let view = self.new.read();
        let SearchResult::Found(start) = extent::find_data(&view, ino, from, usize::MAX)? else {
            return Ok(None);
        };
        let end = match extent::find_hole(&view, ino, start, usize::MAX)? {
            SearchResult::Found(end) | SearchResult::Paused(end) => end.min(FILE_MAX / BLOCK),
            SearchResult::NotFound => return Ok(None),
        };
        Ok((start < end).then_some(start..end))
    }

    /// Writes a peer's reply, syncing at intervals.  Blocks that were not sent still get space.
    fn store_blocks(&mut self, requested: &[RequestedExtent], blocks: &Blocks) -> io::Result<()> {
        let mut bytes = blocks.bytes.bytes()?;
        if requested.len() != blocks.states.len() {
            return Err(invalid("reply does not match the request"));
        }
        self.upto = self.upto.max(blocks.upto);
        self.prepare_overwrites(requested, blocks)?;
        for (requested, states) in requested.iter().zip(&blocks.states) {
            self.store_extent(requested, &requested.with_holes(states), &mut bytes)?;
            if states.iter().any(|state| *state != Block::Included) {
                self.reserve(requested)?;
            }
            let allocated = (0..EXTENT_BLOCKS).filter(|block| requested.bitmap.has(*block));
            let count = allocated.count() as u64;
            self.progress.blocks.fetch_add(count, Relaxed);
            self.unsynced_bytes += u64::from(requested.extent.len);
        }
        if !bytes.is_empty() {
            return Err(invalid("reply is too long"));
        }
        let limit = if self.throttle.is_cluster_busy {
            SYNC_BYTES_BUSY
        } else {
            SYNC_BYTES
        };
        if self.unsynced_bytes >= limit
            || self.unsynced_files >= Tunable::ResyncSyncFiles.or(SYNC_FILES)
        {
            self.sync();
        }
        self.commit_checksums(BATCH_BYTES)
    }

    /// Saves the blocks that a reply overwrites for the old copy, so that they share one sync.
    fn prepare_overwrites(&self, requested: &[RequestedExtent], blocks: &Blocks) -> io::Result<()> {
        let data = self.store.data();
        for (RequestedExtent { extent, .. }, states) in requested.iter().zip(&blocks.states) {
            let mut at = extent.extent * EXTENT_BYTES;
            for run in states.chunk_by(PartialEq::eq) {
                let end = at + run.len() as u64 * BLOCK;
                if matches!(run.first(), Some(Block::Included | Block::Zeros)) {
                    data.old_copy().prepare(data, extent.ino, at..end)?;
                }
                at = end;
            }
        }
        Ok(())
    }

    /// Applies a peer's reply for one extent, by runs of blocks with the same state, taking data
    /// from the front of `bytes`.  Records the checksums, so that reads are verified at once.
    fn store_extent(
        &self,
        requested: &RequestedExtent,
        states: &[Block],
        bytes: &mut Bytes,
    ) -> io::Result<()> {
        let store = self.store;
        let ino = requested.extent.ino;
        let data = store.data();
        let mut checksums = Vec::with_capacity(states.len());
        let len = u64::from(requested.extent.len);
        if states.len() as u64 != len.div_ceil(BLOCK) {
            return Err(invalid("reply is too short"));
        }
        let first = requested.extent.extent * EXTENT_BLOCKS;
        let mut at = 0;
        while let Some(state) = states.get(at as usize) {
            let rest = states.iter().skip(at as usize);
            let next = at + rest.take_while(|other| *other == state).count() as u64;
            let offset = (first + at) * BLOCK;
            let run = (next * BLOCK).min(len) - at * BLOCK;
            match state {
                Block::Same => {
                    checksums.extend(requested.own.get(at as usize..next as usize).unwrap_or(&[]))
                }
                Block::Corrupt(known) => {
                    checksums.extend(self.checksums_of_corrupt(ino, first + at, next - at, *known));
                }
                Block::Zeros => {
                    if requested.exists {
                        self.free_blocks(ino, offset, run)?;
                    }
                    checksums.resize(next as usize, block_checksum(&[]));
                }
                Block::Included if run > bytes.len() as u64 => {
                    return Err(invalid("reply is too short"));
                }
                Block::Included => {
                    let received = bytes.split_to(run as usize);
                    data.write(ino, offset, &received)?;
                    checksums.extend(received.chunks(BLOCK as usize).map(block_checksum));
                }
            }
            checksums.resize(next as usize, UNKNOWN);
            at = next;
        }
        store.put_checksums(&self.new, ino, first, &checksums)
    }

    /// The checksums for `count` blocks, from block `from`, that no peer has intact: `known`, the
    /// peer's recorded checksum, if the local block matches it, or else BAD, so that reads fail.
    fn checksums_of_corrupt(&self, ino: InodeNo, from: u64, count: u64, known: u32) -> Vec<u32> {
        let data = self.store.data();
        let checksum = |block| match data.read(ino, block * BLOCK, BLOCK as usize) {
            Ok(own) if known > BAD && verify_blocks(&own, &[known]) => known,
            _ => BAD,
        };
        let checksums: Vec<u32> = (from..from + count).map(checksum).collect();
        let lost = checksums.iter().filter(|sum| **sum == BAD).count();
        // On a replaying peer, a block may merely hold a write that this node will replay too.
        if lost > 0 && !self.is_source_replaying {
            let file = describe(&self.new, ino);
            log_warnx!(
                "{file}: {lost} blocks from {from} on: corrupt on all nodes: restore the file"
            );
        }
        checksums
    }

    /// Preallocates each run of blocks that the extent's bitmap marks as allocated, even if they
    /// are zero, so that later writes to them cannot run out of space.
    fn reserve(&self, requested: &RequestedExtent) -> io::Result<()> {
        let data = self.store.data();
        let extent = &requested.extent;
        let mut at = 0;
        while at < EXTENT_BLOCKS {
            let state = requested.bitmap.has(at);
            let end = (at..EXTENT_BLOCKS).find(|block| requested.bitmap.has(*block) != state);
            let end = end.unwrap_or(EXTENT_BLOCKS);
            if state {
                let offset = extent.extent * EXTENT_BYTES + at * BLOCK;
                data.reserve(extent.ino, offset, (end - at) * BLOCK, requested.blocks)?;
            }
            at = end;
        }
        Ok(())
    }

    /// Syncs the changed backing files, and unlinks the removed ones or keeps them for next time.
    fn sync(&mut self) {
        let data = self.store.data();
        let mut dirty = data.take_dirty();
        dirty.dead.append(&mut self.dead);
        if let Err(e) = data.sync_contents(&dirty, &mut self.synced) {
            fatal!(e, "resync");
        }
        // A checkpoint would record them in the old database, which may still use them.
        self.dead = data.unlink(&dirty.dead);
        self.unsynced_bytes = 0;
        self.unsynced_files = 0;
    }
}
