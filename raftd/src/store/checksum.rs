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

//! Block checksums of this node's backing files.
//!
//! Checksums are local, not replicated state: file_io.rs computes them after each write.
//!
//! ```text
//! blocks of a file    stored in
//! 0 to 15             the metadata record `!c ino:8`, 4 bytes each, big-endian
//! from 16             data/XX/N.sums, 4 bytes each, big-endian, starting at offset 0
//! ```
//!
//! A copy for a snapshot has all of its checksums in the file, which is synced with it (copy.rs).
//!
//! A block has no checksum if it is a hole or predates checksums.  repair/scrub.rs adds missing
//! checksums, and repair/blocks.rs fetches corrupt blocks from peers.
//!
//! During replay a block may hold the result of later entries, or may have been corrupted since the
//! crash.  If replay changes part of a block that fails its checksum, the block is marked
//! UNVERIFIED.  It is not served until a peer confirms it, or no peer could check it for some time.
//! A block whose checksum is damaged or unreadable counts as UNVERIFIED too.

use super::Store;
use super::damage::ExtentId;
use super::data::{Data, blocks_of};
use super::data_path::checksum_file;
use crate::env::file::is_unreadable;
use crate::fs::DataOp;
use crate::fs::extent::{self, EXTENT_BLOCKS, EXTENT_BYTES};
use crate::fs::file;
use crate::fs::file_limit::{BLOCKS_WITHOUT_CHECKSUM_FILE, checksum_files};
use crate::fs::snapshot::is_copy;
use crate::meta::{BLOCK_CHECKSUMS, Meta, MetaError, View};
use common::checksum::{self, BAD, UNKNOWN, UNVERIFIED, block_checksum};
use common::fs::{BLOCK, InodeNo};
use common::{log_warn, log_warnx};
use std::borrow::Cow;
use std::io;

pub(super) const SUM_LEN: usize = 4;

/// Number of leading blocks of a file whose checksums are in the metadata record.
pub fn in_record(ino: InodeNo) -> u64 {
    if is_copy(ino) {
        0
    } else {
        BLOCKS_WITHOUT_CHECKSUM_FILE
    }
}

fn key(ino: InodeNo) -> Vec<u8> {
    [BLOCK_CHECKSUMS, &ino.0.to_be_bytes()].concat()
}

/// The record with the checksums of a file's first blocks.  If it is damaged, they are UNVERIFIED.
fn record<'v>(v: &'v View<'_>, ino: InodeNo) -> io::Result<Option<Cow<'v, [u8]>>> {
    match v.get(&key(ino)) {
        Err(MetaError::Damaged { .. }) => {
            let count = block_count(v, ino).min(in_record(ino)) as usize;
            Ok(Some(UNVERIFIED.to_be_bytes().repeat(count).into()))
        }
        found => Ok(found.map_err(io::Error::other)?.map(Cow::from)),
    }
}

/// The size of a backing file in blocks.  An UNVERIFIED block beyond it would never be repaired.
fn block_count(v: &View<'_>, ino: InodeNo) -> u64 {
    file::size(v, ino)
        .ok()
        .flatten()
        .unwrap_or(0)
        .div_ceil(BLOCK)
}

fn decode_sum(bytes: &[u8]) -> u32 {
    bytes.try_into().map_or(UNKNOWN, u32::from_be_bytes)
}

/// The byte range that an operation changes, and the state of the partly overwritten blocks: those
/// at its two ends, and any between them that a mask does not select whole.  A block that was
/// corrupt before a partial overwrite is still corrupt after it.
pub(super) struct Edges {
    from: u64,
    to: u64,
    /// For each of them that failed verification: the block number, and BAD or UNVERIFIED.
    markers: Vec<(u64, u32)>,
    /// One of the blocks is BAD and was not recorded as such before.
    is_new_damage: bool,
}

impl Edges {
    /// The value to store as the checksum of `block`: the new `checksum`, or the marker BAD or
    /// UNVERIFIED if the block failed verification before it was partly overwritten.  A corrupt
    /// block must never have a valid checksum, which a checkpoint could make durable.
    fn stored(&self, block: u64, checksum: u32) -> u32 {
        let mut markers = self.markers.iter();
        markers
            .find(|(at, _)| *at == block)
            .map_or(checksum, |(_, marker)| *marker)
    }
}

impl Store {
    pub(super) fn checksum_table(&self) -> ChecksumTable<'_> {
        let meta = &self.meta;
        let data = &self.data;
        ChecksumTable { meta, data }
    }

    /// The checksums of `count` blocks from block `from` on.  Trailing unknown ones may be omitted.
    pub fn checksums(&self, ino: InodeNo, from: u64, count: u64) -> io::Result<Vec<u32>> {
        self.checksum_table().checksums(ino, from, count)
    }

    pub fn set_checksums(&self, ino: InodeNo, from: u64, checksums: &[u32]) -> io::Result<()> {
        self.put_checksums(&self.meta, ino, from, checksums)
    }

    /// Like `set_checksums`, but stores the records in `meta`, the new database of a resync.
    pub fn put_checksums(
        &self,
        meta: &Meta,
        ino: InodeNo,
        from: u64,
        checksums: &[u32],
    ) -> io::Result<()> {
        let data = &self.data;
        ChecksumTable { meta, data }.put_checksums(ino, from, checksums)
    }

    /// Whether an extent has blocks that are marked to be fetched from a peer.
    pub fn has_bad_blocks(&self, (ino, extent): ExtentId) -> bool {
        let checksums = self.checksums(ino, extent * EXTENT_BLOCKS, EXTENT_BLOCKS);
        checksums.is_ok_and(|checksums| checksums.contains(&BAD))
    }

    /// Marks a queued extent as corrupt, and logs that the first time.
    pub fn confirm_corrupt(&self, at @ (ino, extent): ExtentId) {
        if self.damage.confirm(at) {
            let file = self.describe(ino);
            log_warnx!("{file}: wrong checksum in megabyte {extent}");
        }
    }

    /// Reads and verifies up to `len` bytes.  None if they are corrupt, unreadable or missing.
    pub fn read_verified(
        &self,
        ino: InodeNo,
        offset: u64,
        len: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        let lead = offset % BLOCK;
        let whole = (lead as usize + len).next_multiple_of(BLOCK as usize);
        let first = offset / BLOCK;
        let mut bytes = match self.data.read(ino, offset - lead, whole) {
            Err(e) if is_unreadable(&e) || e.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let known = self.checksums(ino, first, (whole as u64) / BLOCK)?;
        if !checksum::verify_blocks(&bytes, &known) {
            return Ok(None);
        }
        bytes.truncate(lead as usize + len);
        bytes.drain(..(lead as usize).min(bytes.len()));
        Ok(Some(bytes))
    }

    /// Replaces a missing backing file by a sparse one of the same size, and queues its extents for
    /// repair from a peer.  The caller has the file's queue, where its size is at most `size_max`.
    pub fn recreate_missing(&self, ino: InodeNo, size_max: u64) -> io::Result<()> {
        if !self.data.is_missing(ino) {
            return Ok(());
        }
        let Some(size) = file::size(&self.meta.read(), ino).map_err(io::Error::other)? else {
            return Ok(());
        };
        let size = size.min(size_max);
        for extent in self.mark_missing(ino, size)? {
            self.damage.report((ino, extent));
        }
        self.data.truncate(ino, size)?;
        self.trigger_checkpoint();
        log_warnx!("{}: backing file is missing", self.describe(ino));
        Ok(())
    }

    /// Prepares for a hole to replace the missing backing file of `ino`, which must not pass for
    /// data: marks the allocated blocks without a real checksum as BAD.  Returns its extents.
    fn mark_missing(&self, ino: InodeNo, size: u64) -> io::Result<Vec<u64>> {
        let table = self.checksum_table();
        let extents = extent::extents(&self.meta.read(), ino, 0, usize::MAX);
        let extents = extents.map_err(io::Error::other)?;
        for (extent, bitmap) in &extents {
            let first = extent * EXTENT_BLOCKS;
            let count = EXTENT_BLOCKS.min(size.div_ceil(BLOCK).saturating_sub(first));
            let mut checksums = table.checksums(ino, first, count)?;
            checksums.resize(count as usize, UNKNOWN);
            for (block, sum) in (0..).zip(&mut checksums) {
                if bitmap.has(block) && *sum <= UNVERIFIED {
                    *sum = BAD;
                }
            }
            table.put_checksums(ino, first, &checksums)?;
        }
        // After a power cut the hole must not exist without the markers in the checksum file.
        if table.has_checksum_file(ino) {
            self.data.sync_checksums(ino)?;
        }
        Ok(extents.into_iter().map(|(extent, _)| extent).collect())
    }

    /// Before `op`, with a payload of `len` bytes, changes a file: verifies the partly overwritten
    /// blocks, so that their new checksums hide no corruption.  Recreates a missing backing file.
    /// None if no data changes.
    pub(super) fn verify_edges(
        &self,
        op: &DataOp,
        len: u64,
        old_size: u64,
        is_replay: bool,
    ) -> Option<Edges> {
        // A spill or a copy creates the backing file; it need not exist yet.
        let needs_file = !matches!(
            op,
            DataOp::Spill { .. } | DataOp::Remove { .. } | DataOp::Copy { .. }
        );
        if needs_file && !self.data.exists(op.ino()) {
            if let Err(e) = self.recreate_missing(op.ino(), old_size) {
                log_warn!(e, "inode {}: cannot recreate the backing file", op.ino());
            }
            self.missing_upto
                .lock()
                .insert(op.ino(), self.visible_index());
        }
        let changed = op.changed_range(len)?;
        let ino = op.ino();
        let from = changed.start;
        let to = changed.end;
        if from == to {
            return None;
        }
        let is_unaligned = |at: u64| !at.is_multiple_of(BLOCK) && at < u64::MAX;
        // If the write reaches the end of the file, nothing of the old block remains after it.
        let has_rest = || !self.data.read(ino, to, 1).is_ok_and(|rest| rest.is_empty());
        let first = is_unaligned(from).then_some(from / BLOCK);
        let last = Some(to / BLOCK).filter(|last| Some(*last) != first);
        let marker = |block: u64| Some((block, self.damage_marker(ino, block, is_replay)?));
        let last = last.filter(|_| is_unaligned(to)).and_then(marker);
        let mut markers = Vec::from_iter(first.and_then(marker));
        markers.extend(last.filter(|_| has_rest()));
        if let Some(mask) = op.mask() {
            let partial = blocks_of(from, mask).filter(|part| !mask.contains(part.clone()));
            let partial = partial.map(|part| (from + part.start as u64) / BLOCK);
            markers.extend(partial.filter_map(marker));
            markers.sort_unstable();
            markers.dedup();
        }
        let is_new = |(block, marker): (u64, u32)| {
            marker == BAD && matches!(self.checksums(ino, block, 1), Ok(known) if known != [BAD])
        };
        let is_new_damage = markers.iter().copied().any(is_new);
        Some(Edges {
            from,
            to,
            markers,
            is_new_damage,
        })
    }

    /// Verifies a block before a partial overwrite.  On a mismatch, returns the value to store in
    /// place of its checksum: BAD, or UNVERIFIED in a replay, where the block may just hold later
    /// writes.  An unreadable block cannot be partly written either, so it is zeroed.
    fn damage_marker(&self, ino: InodeNo, block: u64, is_replay: bool) -> Option<u32> {
        let known = self.checksums(ino, block, 1).unwrap_or_default();
        let is_intact = match self.data.read(ino, block * BLOCK, BLOCK as usize) {
            Ok(bytes) => checksum::verify_blocks(&bytes, &known),
            Err(e) if is_unreadable(&e) => {
                if let Err(e) = self.data.zero_block(ino, block * BLOCK) {
                    log_warn!(e, "inode {ino}: cannot overwrite unreadable block {block}");
                }
                return Some(BAD);
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => checksum::verify_blocks(&[], &known),
            Err(_) => !matches!(known[..], [BAD | UNVERIFIED]),
        };
        match known.first() {
            _ if is_intact => None,
            Some(known @ (&BAD | &UNVERIFIED)) => Some(*known),
            _ if is_replay => Some(UNVERIFIED),
            _ => Some(BAD),
        }
    }

    /// Updates the block checksums after `op` has written `bytes`.  A partly overwritten block that
    /// had failed verification (`verify_edges`) keeps its marker and is queued for repair; new
    /// corruption is logged.
    pub(super) fn update_checksums(
        &self,
        op: &DataOp,
        edges: &Edges,
        bytes: &[u8],
    ) -> io::Result<()> {
        let Edges { from, to, .. } = *edges;
        let ino = op.ino();
        let table = self.checksum_table();
        match op {
            DataOp::Write { offset, .. } => self.checksum_write(ino, edges, *offset, bytes)?,
            DataOp::Spill { contents, .. } => {
                table.truncate_checksums(ino, contents.len() as u64)?;
                self.checksum_write(ino, edges, 0, contents)?;
            }
            DataOp::Truncate { size, .. } => {
                table.truncate_checksums(ino, *size)?;
                // Its inode was admitted with this size, and may be gone by the first write.  An
                // entry of an earlier release was admitted without it, so this must not fail.
                if checksum_files(*size) > 0 && !table.has_checksum_file(ino) {
                    let _ = self.data.truncate(checksum_file(ino), 0);
                }
                self.checksum_edge(ino, edges, *size)?;
            }
            DataOp::Zero { .. } => {
                table.clear_checksums(ino, from.div_ceil(BLOCK), to / BLOCK)?;
                self.checksum_edge(ino, edges, from)?;
                self.checksum_edge(ino, edges, to)?;
            }
            DataOp::Remove { .. } => {
                let deleted = self.meta.write().delete(&key(ino));
                deleted.map_err(io::Error::other)?;
            }
            DataOp::Reserve { .. } | DataOp::Copy { .. } => return Ok(()),
        }
        self.damage.touch(ino, from, to);
        for &(block, marker) in &edges.markers {
            self.set_checksums(ino, block, &[marker])?;
            let at = (ino, block * BLOCK / EXTENT_BYTES);
            self.damage.report(at);
            if edges.is_new_damage && marker == BAD {
                self.confirm_corrupt(at);
            }
        }
        if edges.is_new_damage {
            // Persist the marker: replay could not tell this corruption from a later write.
            self.trigger_checkpoint();
        }
        Ok(())
    }

    /// Updates the checksums of the blocks touched by a write of `bytes` at `offset`.
    fn checksum_write(
        &self,
        ino: InodeNo,
        edges: &Edges,
        offset: u64,
        bytes: &[u8],
    ) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let blocks = offset / BLOCK..end.div_ceil(BLOCK);
        let mut checksums = Vec::with_capacity((blocks.end - blocks.start) as usize);
        for block in blocks.clone() {
            let at = block * BLOCK;
            let start = at.checked_sub(offset).map(|start| start as usize);
            let whole = start.and_then(|start| bytes.get(start..start + BLOCK as usize));
            let checksum = match whole {
                Some(whole) => block_checksum(whole),
                None => block_checksum(&self.data.read(ino, at, BLOCK as usize)?),
            };
            checksums.push(edges.stored(block, checksum));
        }
        self.set_checksums(ino, blocks.start, &checksums)
    }

    /// Recomputes the checksum, if any, of the block that was partly zeroed at offset `at`.
    fn checksum_edge(&self, ino: InodeNo, edges: &Edges, at: u64) -> io::Result<()> {
        let block = at / BLOCK;
        if at.is_multiple_of(BLOCK) || self.checksums(ino, block, 1)?.first() <= Some(&UNKNOWN) {
            return Ok(());
        }
        let bytes = self.data.read(ino, block * BLOCK, BLOCK as usize)?;
        self.set_checksums(ino, block, &[edges.stored(block, block_checksum(&bytes))])
    }
}

/// Access to the checksums in one database and in the checksum files.
pub(super) struct ChecksumTable<'a> {
    pub meta: &'a Meta,
    pub data: &'a Data,
}

impl ChecksumTable<'_> {
    /// The checksums of `count` blocks from block `from` on; trailing unknown ones may be omitted.
    /// Those of the first blocks are in the metadata, the rest in the checksum file.  Checksums
    /// that cannot be read are returned as UNVERIFIED.
    pub fn checksums(&self, ino: InodeNo, from: u64, count: u64) -> io::Result<Vec<u32>> {
        let mut found = Vec::new();
        if from < in_record(ino) {
            let meta = self.meta.read();
            let record = record(&meta, ino)?.unwrap_or_default();
            let record = record.chunks(SUM_LEN).map(decode_sum);
            found.extend(record.skip(from as usize).take(count as usize));
        }
        let first = from.max(in_record(ino));
        let end = from.saturating_add(count);
        if first < end && self.has_checksum_file(ino) {
            found.resize((first - from) as usize, UNKNOWN);
            let at = (first - in_record(ino)).saturating_mul(SUM_LEN as u64);
            let len = (end - first) as usize * SUM_LEN;
            match self.data.read(checksum_file(ino), at, len) {
                Ok(bytes) => found.extend(bytes.chunks(SUM_LEN).map(decode_sum)),
                Err(e) if is_unreadable(&e) => {
                    let end = end.min(block_count(&self.meta.read(), ino));
                    found.extend((first..end).map(|_| UNVERIFIED));
                }
                Err(e) => return Err(e),
            }
        }
        Ok(found)
    }

    fn has_checksum_file(&self, ino: InodeNo) -> bool {
        self.data.exists(checksum_file(ino))
    }

    /// Stores the checksums of the blocks from `from` on: in the record, or in the checksum file.
    pub fn put_checksums(&self, ino: InodeNo, from: u64, checksums: &[u32]) -> io::Result<()> {
        let count = in_record(ino)
            .saturating_sub(from)
            .min(checksums.len() as u64) as usize;
        let (first, rest) = checksums.split_at(count);
        if !first.is_empty() {
            let mut meta = self.meta.write();
            let mut value = record(&meta, ino)?.unwrap_or_default().into_owned();
            let at = from as usize * SUM_LEN;
            let end = at + first.len() * SUM_LEN;
            value.resize(value.len().max(end), 0);
            let into = value.get_mut(at..end).unwrap_or_default();
            for (into, sum) in into.chunks_mut(SUM_LEN).zip(first) {
                into.copy_from_slice(&sum.to_be_bytes());
            }
            meta.put(&key(ino), value);
        }
        if !rest.is_empty() {
            let at = (from.max(in_record(ino)) - in_record(ino)) * SUM_LEN as u64;
            let bytes: Vec<u8> = rest.iter().flat_map(|sum| sum.to_be_bytes()).collect();
            let blocks = at / BLOCK..(at + bytes.len() as u64).div_ceil(BLOCK);
            self.retry_unreadable(ino, blocks, |file| self.data.write(file, at, &bytes))?;
        }
        Ok(())
    }

    /// Drops the checksums of the blocks beyond `size` bytes.
    pub fn truncate_checksums(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        let blocks = size.div_ceil(BLOCK);
        self.clear_checksums(ino, blocks, u64::MAX)?;
        if self.has_checksum_file(ino) {
            let len = blocks.saturating_sub(in_record(ino)) * SUM_LEN as u64;
            self.retry_unreadable(ino, [len / BLOCK], |file| self.data.truncate(file, len))?;
        }
        Ok(())
    }

    /// Zeroes the checksums of blocks `from..to`.  If `to` is u64::MAX, only those in the metadata
    /// are zeroed, and the caller must truncate the checksum file.
    pub fn clear_checksums(&self, ino: InodeNo, from: u64, to: u64) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        if from < in_record(ino) {
            let mut meta = self.meta.write();
            let value = record(&meta, ino)?.map(Cow::into_owned);
            if let Some(mut value) = value {
                let end = (to.min(in_record(ino)) as usize * SUM_LEN).min(value.len());
                let start = (from as usize * SUM_LEN).min(end);
                value.get_mut(start..end).unwrap_or_default().fill(0);
                meta.put(&key(ino), value);
            }
        }
        if to > in_record(ino) && to < u64::MAX && self.has_checksum_file(ino) {
            let from = from.max(in_record(ino)) - in_record(ino);
            let at = from * SUM_LEN as u64;
            let end = (to - in_record(ino)) * SUM_LEN as u64;
            let edges = [at / BLOCK, end / BLOCK];
            self.retry_unreadable(ino, edges, |file| self.data.zero(file, at, end - at))?;
        }
        Ok(())
    }

    /// Runs `change` on the checksum file of `ino`.  If the disk cannot read it, fills `blocks` of
    /// it with UNVERIFIED, which also makes them writable, and tries again.
    fn retry_unreadable(
        &self,
        ino: InodeNo,
        blocks: impl IntoIterator<Item = u64>,
        change: impl Fn(InodeNo) -> io::Result<()>,
    ) -> io::Result<()> {
        let file = checksum_file(ino);
        match change(file) {
            Err(e) if is_unreadable(&e) => {
                let count = block_count(&self.meta.read(), ino).saturating_sub(in_record(ino));
                let end = count * SUM_LEN as u64;
                for block in blocks {
                    self.data.zero_block(file, block * BLOCK)?;
                    let len = end.saturating_sub(block * BLOCK).min(BLOCK) as usize;
                    let markers = UNVERIFIED.to_be_bytes().repeat(len / SUM_LEN);
                    if len > 0 {
                        self.data.write(file, block * BLOCK, &markers)?;
                    }
                }
                change(file)
            }
            changed => changed,
        }
    }
}
