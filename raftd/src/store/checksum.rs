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

//! Checksums of the contents of backing files on this node's disk, and which of them are
//! wrong.  Runs in raftd.  They are no part of the tree: apply makes them from what it
//! has written, after it has, and so does a replay.
//!
//! ```text
//! of the blocks of a file    where
//!  0 to 15                   record `!c ino:8` of the metadata, 4 bytes each, big-endian
//! 16 on                      data/XX/N.sums, 4 bytes each, big-endian, from the start
//! ```
//!
//! A block without one has not been written since the directory has checksums, or is a
//! hole.  ../repair.rs makes those that are missing, and gets from other nodes what is
//! wrong.
//!
//! A replay comes upon blocks that are as later entries have left them, or as the disk
//! has since the crash.  If it changes such a block in part nobody reads it until another
//! node has the same there, or for some time none can tell.

use super::data::Data;
use super::data_path::checksum_file;
use super::Store;
use crate::env::file::is_unreadable;
use crate::fs::extent::{self, EXTENT_BLOCKS, EXTENT_BYTES};
use crate::fs::inode::{self, Contents};
use crate::fs::DataOp;
use crate::meta::{Meta, MetaError, View, BLOCK_CHECKSUMS};
use common::checksum::{self, block_checksum, BAD, UNKNOWN, UNVERIFIED};
use common::fs::{InodeNo, BLOCK};
use common::{log_warn, log_warnx};
use std::io;

/// Blocks whose checksums are in the record.
pub const IN_RECORD: u64 = 16;
const SUM_LEN: usize = 4;

fn key(ino: InodeNo) -> Vec<u8> {
    [BLOCK_CHECKSUMS, &ino.0.to_be_bytes()].concat()
}

/// One that the disk has changed is as good as none: it is made anew.
fn record<'v>(v: &'v View<'_>, ino: InodeNo) -> io::Result<Option<&'v [u8]>> {
    match v.get(&key(ino)) {
        Err(MetaError::Damaged { .. }) => Ok(None),
        found => found.map_err(io::Error::other),
    }
}

fn decode_sum(bytes: &[u8]) -> u32 {
    bytes.try_into().map_or(UNKNOWN, u32::from_be_bytes)
}

/// What an operation changes of a file, and which of the blocks at its ends were wrong
/// before: what it leaves of them still is.
#[derive(Clone, Copy)]
pub(super) struct Edges {
    from: u64,
    to: u64,
    /// BAD or UNVERIFIED.
    markers: [Option<(u64, u32)>; 2],
    /// That one is BAD was not known.
    is_new_damage: bool,
}

impl Store {
    fn checksum_table(&self) -> ChecksumTable<'_> {
        let (meta, data) = (&self.meta, &self.data);
        ChecksumTable { meta, data }
    }

    /// Of so many blocks from that one on; fewer where the rest are not known.
    pub fn checksums(&self, ino: InodeNo, from: u64, count: u64) -> io::Result<Vec<u32>> {
        self.checksum_table().checksums(ino, from, count)
    }

    pub fn set_checksums(&self, ino: InodeNo, from: u64, sums: &[u32]) -> io::Result<()> {
        self.put_checksums(&self.meta, ino, from, sums)
    }

    /// The same with the records in another database than that in use.
    pub fn put_checksums(
        &self,
        meta: &Meta,
        ino: InodeNo,
        from: u64,
        sums: &[u32],
    ) -> io::Result<()> {
        let data = &self.data;
        ChecksumTable { meta, data }.put_checksums(ino, from, sums)
    }

    /// What there is of a file from there on, which begins with a block, unless it is
    /// not what was written, as far as that can be told.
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

    /// Replaces a missing backing file by a hole of the same size and queues it for repair.
    /// The caller must keep apply from changing the file.
    pub fn recreate_missing(&self, ino: InodeNo) -> io::Result<()> {
        if !self.data.is_missing(ino) {
            return Ok(());
        }
        let inode = inode::get(&self.meta.read(), ino).map_err(io::Error::other)?;
        let Some(Contents::Backing { size, .. }) = inode.map(|inode| inode.contents) else {
            return Ok(());
        };
        let extents = extent::extents(&self.meta.read(), ino, 0, usize::MAX);
        for (extent, bitmap) in extents.map_err(io::Error::other)? {
            let first = extent * EXTENT_BLOCKS;
            let count = size
                .div_ceil(BLOCK)
                .saturating_sub(first)
                .min(EXTENT_BLOCKS);
            let mut sums = self.checksums(ino, first, count)?;
            sums.resize(count as usize, UNKNOWN);
            // The checksums may be gone too, and without one the hole would pass for data.
            for (block, sum) in (0..).zip(&mut sums) {
                if bitmap.has(block) && *sum <= UNVERIFIED {
                    *sum = BAD;
                }
            }
            self.set_checksums(ino, first, &sums)?;
            self.damage.report((ino, extent));
        }
        // After a power cut the hole must not exist without these marks.
        self.data.sync_checksums(ino)?;
        self.data.truncate(ino, size)?;
        self.trigger_checkpoint();
        log_warnx!("inode {ino}: backing file is missing");
        Ok(())
    }

    /// To be called before the operation.
    pub(super) fn edges(&self, op: &DataOp, len: u64, is_replay: bool) -> Option<Edges> {
        // Every backing file begins with a spill, also in a replay.
        let needs_file = !matches!(op, DataOp::Spill { .. } | DataOp::Remove { .. });
        if needs_file && !self.data.exists(op.ino()) {
            if let Err(e) = self.recreate_missing(op.ino()) {
                log_warn!(e, "inode {}: cannot recreate the backing file", op.ino());
            }
        }
        let (ino, from, to) = match op {
            DataOp::Write { ino, offset } => (*ino, *offset, offset.saturating_add(len)),
            DataOp::Zero { ino, offset, len } => (*ino, *offset, offset.saturating_add(*len)),
            DataOp::Truncate { ino, size } => (*ino, *size, u64::MAX),
            DataOp::Spill { ino, .. } | DataOp::Remove { ino } => (*ino, 0, u64::MAX),
            DataOp::Reserve { .. } => return None,
        };
        if from == to {
            return None;
        }
        let is_part = |at: u64| !at.is_multiple_of(BLOCK) && at < u64::MAX;
        // Behind the end of the file nothing is left of the old block.
        let has_rest = || !self.data.read(ino, to, 1).is_ok_and(|rest| rest.is_empty());
        let first = is_part(from).then_some(from / BLOCK);
        let last = Some(to / BLOCK).filter(|last| Some(*last) != first);
        let marker = |block: u64| Some((block, self.damage_marker(ino, block, is_replay)?));
        let last = last.filter(|_| is_part(to)).and_then(marker);
        let markers = [first.and_then(marker), last.filter(|_| has_rest())];
        let is_new = |(block, marker): (u64, u32)| {
            marker == BAD
                && self
                    .checksums(ino, block, 1)
                    .is_ok_and(|sums| sums != [BAD])
        };
        let is_new_damage = markers.into_iter().flatten().any(is_new);
        Some(Edges {
            from,
            to,
            markers,
            is_new_damage,
        })
    }

    /// What has to stand in place of the checksum of a block that is changed in part, if
    /// it is not what was written.  One that the disk cannot read it cannot write in part
    /// either: it becomes zeros.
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

    /// To be called after it.
    pub(super) fn update_checksums(
        &self,
        op: &DataOp,
        edges: Edges,
        bytes: &[u8],
    ) -> io::Result<()> {
        let Edges {
            from,
            to,
            markers,
            is_new_damage,
        } = edges;
        let ino = match op {
            DataOp::Write { ino, offset } => {
                self.checksum_write(*ino, *offset, bytes)?;
                *ino
            }
            DataOp::Spill { ino, contents } => {
                self.checksum_table()
                    .truncate_checksums(*ino, contents.len() as u64)?;
                self.checksum_write(*ino, 0, contents)?;
                *ino
            }
            DataOp::Truncate { ino, size } => {
                self.checksum_table().truncate_checksums(*ino, *size)?;
                self.checksum_edge(*ino, *size)?;
                *ino
            }
            DataOp::Zero { ino, .. } => {
                self.checksum_table()
                    .clear_checksums(*ino, from.div_ceil(BLOCK), to / BLOCK)?;
                self.checksum_edge(*ino, from)?;
                self.checksum_edge(*ino, to)?;
                *ino
            }
            DataOp::Remove { ino } => {
                let deleted = self.meta.write().delete(&key(*ino));
                deleted.map_err(io::Error::other)?;
                *ino
            }
            DataOp::Reserve { .. } => return Ok(()),
        };
        self.damage.touch(ino, from, to);
        for (block, marker) in markers.into_iter().flatten() {
            self.set_checksums(ino, block, &[marker])?;
            self.damage.report((ino, block * BLOCK / EXTENT_BYTES));
        }
        if is_new_damage {
            // A replay knows it only from there.
            self.trigger_checkpoint();
        }
        Ok(())
    }

    /// These bytes have been written there.
    fn checksum_write(&self, ino: InodeNo, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let blocks = offset / BLOCK..end.div_ceil(BLOCK);
        let mut sums = Vec::with_capacity((blocks.end - blocks.start) as usize);
        for block in blocks.clone() {
            let at = block * BLOCK;
            let whole = at.checked_sub(offset).and_then(|at| {
                let at = at as usize;
                bytes.get(at..at + BLOCK as usize)
            });
            sums.push(match whole {
                Some(whole) => block_checksum(whole),
                None => block_checksum(&self.data.read(ino, at, BLOCK as usize)?),
            });
        }
        self.set_checksums(ino, blocks.start, &sums)
    }

    /// The block of that byte has been changed from there on, or up to there.
    fn checksum_edge(&self, ino: InodeNo, at: u64) -> io::Result<()> {
        let block = at / BLOCK;
        let is_known =
            || Ok::<_, io::Error>(self.checksums(ino, block, 1)?.first() > Some(&UNKNOWN));
        if at.is_multiple_of(BLOCK) || !is_known()? {
            return Ok(());
        }
        let bytes = self.data.read(ino, block * BLOCK, BLOCK as usize)?;
        self.set_checksums(ino, block, &[block_checksum(&bytes)])
    }
}

/// The checksums in a database and beside the backing files.
pub(super) struct ChecksumTable<'a> {
    pub meta: &'a Meta,
    pub data: &'a Data,
}

impl ChecksumTable<'_> {
    /// Of so many blocks from that one on; fewer where the rest are not known.
    pub fn checksums(&self, ino: InodeNo, from: u64, count: u64) -> io::Result<Vec<u32>> {
        let mut found = Vec::new();
        if from < IN_RECORD {
            let meta = self.meta.read();
            let record = record(&meta, ino)?.unwrap_or_default();
            let record = record.chunks(SUM_LEN).map(decode_sum);
            found.extend(record.skip(from as usize).take(count as usize));
        }
        let (first, end) = (from.max(IN_RECORD), from.saturating_add(count));
        if first < end && self.has_checksum_file(ino) {
            found.resize((first - from) as usize, UNKNOWN);
            let at = (first - IN_RECORD).saturating_mul(SUM_LEN as u64);
            let len = (end - first) as usize * SUM_LEN;
            match self.data.read(checksum_file(ino), at, len) {
                Ok(bytes) => found.extend(bytes.chunks(SUM_LEN).map(decode_sum)),
                // Lost checksums are recomputed.
                Err(e) if is_unreadable(&e) => {}
                Err(e) => return Err(e),
            }
        }
        Ok(found)
    }

    fn has_checksum_file(&self, ino: InodeNo) -> bool {
        self.data.exists(checksum_file(ino))
    }

    pub fn put_checksums(&self, ino: InodeNo, from: u64, sums: &[u32]) -> io::Result<()> {
        let in_record = IN_RECORD.saturating_sub(from).min(sums.len() as u64) as usize;
        let (first, rest) = sums.split_at(in_record);
        if !first.is_empty() {
            let mut meta = self.meta.write();
            let mut value = record(&meta, ino)?.unwrap_or_default().to_vec();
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
            let at = (from.max(IN_RECORD) - IN_RECORD) * SUM_LEN as u64;
            let bytes: Vec<u8> = rest.iter().flat_map(|sum| sum.to_be_bytes()).collect();
            let into = checksum_file(ino);
            match self.data.write(into, at, &bytes) {
                Err(e) if is_unreadable(&e) => {
                    for block in at / BLOCK..(at + bytes.len() as u64).div_ceil(BLOCK) {
                        self.data.zero_block(into, block * BLOCK)?;
                    }
                    self.data.write(into, at, &bytes)?;
                }
                written => written?,
            }
        }
        Ok(())
    }

    /// The file has that size.
    pub fn truncate_checksums(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        let blocks = size.div_ceil(BLOCK);
        self.clear_checksums(ino, blocks, u64::MAX)?;
        if self.has_checksum_file(ino) {
            let len = blocks.saturating_sub(IN_RECORD) * SUM_LEN as u64;
            self.retry_unreadable(ino, [len, len], || {
                self.data.truncate(checksum_file(ino), len)
            })?;
        }
        Ok(())
    }

    /// Of blocks that have become holes.
    pub fn clear_checksums(&self, ino: InodeNo, from: u64, to: u64) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        if from < IN_RECORD {
            let mut meta = self.meta.write();
            let value = record(&meta, ino)?.map(<[u8]>::to_vec);
            if let Some(mut value) = value {
                let end = (to.min(IN_RECORD) as usize * SUM_LEN).min(value.len());
                let start = (from as usize * SUM_LEN).min(end);
                value.get_mut(start..end).unwrap_or_default().fill(0);
                meta.put(&key(ino), value);
            }
        }
        if to > IN_RECORD && to < u64::MAX && self.has_checksum_file(ino) {
            let from = from.max(IN_RECORD) - IN_RECORD;
            let (at, len) = (
                from * SUM_LEN as u64,
                (to - IN_RECORD - from) * SUM_LEN as u64,
            );
            self.retry_unreadable(ino, [at, at + len], || {
                self.data.zero(checksum_file(ino), at, len)
            })?;
        }
        Ok(())
    }

    /// Changes a file of checksums, also where the disk cannot read the blocks in which
    /// that begins and ends: then these are zeros, which say nothing.
    fn retry_unreadable(
        &self,
        ino: InodeNo,
        edges: [u64; 2],
        change: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        match change() {
            Err(e) if is_unreadable(&e) => {
                for at in edges {
                    self.data
                        .zero_block(checksum_file(ino), at / BLOCK * BLOCK)?;
                }
                change()
            }
            changed => changed,
        }
    }
}
