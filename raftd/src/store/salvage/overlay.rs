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

//! File data as a replay of the log would leave it, without writing to the backing files.
//!
//! Each file that the replay changes gets a map of pieces, which say where its bytes are: still in
//! a backing file, or in the log.  Gaps between pieces are zeros.  Only bytes that no entry changes
//! are read from a backing file, so it does not matter how far the node had applied the log.

use crate::env::file::is_unreadable;
use crate::fs::DataOp;
use crate::fs::file;
use crate::meta::MetaResult;
use crate::store::checksum::ChecksumTable;
use crate::store::log_store::remains::DamagedLog;
use crate::store::types::EntryPayload;
use bytes::Bytes;
use common::checksum::{BAD, UNKNOWN, UNVERIFIED, verify_blocks};
use common::fs::{BLOCK, InodeNo};
use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

/// The payload of one operation of a log entry.
#[derive(Clone, Copy)]
pub struct PayloadId {
    pub index: u64,
    pub step: usize,
}

#[derive(Clone)]
enum Source {
    File(InodeNo),
    Payload(PayloadId),
    Memory(Bytes),
    Lost,
}

/// The bytes `at` of a file are in `source`, from `offset` on.
#[derive(Clone)]
struct Piece {
    at: Range<u64>,
    source: Source,
    offset: u64,
}

impl Piece {
    /// The part of this piece that lies `within` a range of the file.
    fn clip(&self, within: &Range<u64>) -> Option<Piece> {
        let at = self.at.start.max(within.start)..self.at.end.min(within.end);
        (!at.is_empty()).then(|| Piece {
            offset: self.offset + (at.start - self.at.start),
            source: self.source.clone(),
            at,
        })
    }
}

/// The pieces of one file, by the offset of their end.
#[derive(Default)]
struct Pieces(BTreeMap<u64, Piece>);

impl Pieces {
    /// A file whose first `len` bytes are in `source`.
    fn of(source: Source, len: u64) -> Pieces {
        let mut pieces = Pieces::default();
        pieces.replace(0..len, Some(source), 0);
        pieces
    }

    fn overlapping(&self, range: Range<u64>) -> impl Iterator<Item = &Piece> {
        let after = self.0.range(range.start.saturating_add(1)..);
        let after = after.map(|(_, piece)| piece);
        after.take_while(move |piece| piece.at.start < range.end)
    }

    /// The pieces in `range`, as those of a file that consists of only that range.
    fn slice(&self, range: Range<u64>) -> Pieces {
        let shift = |mut piece: Piece| {
            piece.at = piece.at.start - range.start..piece.at.end - range.start;
            (piece.at.end, piece)
        };
        let pieces = self.overlapping(range.clone());
        let pieces = pieces.filter_map(|piece| piece.clip(&range));
        Pieces(pieces.map(shift).collect())
    }

    /// Replaces the bytes `at` by those of `source` from `offset` on, or else by zeros.
    fn replace(&mut self, at: Range<u64>, source: Option<Source>, offset: u64) {
        let old: Vec<Piece> = self.overlapping(at.clone()).cloned().collect();
        let mut new = Vec::new();
        for piece in old {
            self.0.remove(&piece.at.end);
            new.extend(piece.clip(&(0..at.start)));
            new.extend(piece.clip(&(at.end..u64::MAX)));
        }
        let source = source.filter(|_| !at.is_empty());
        new.extend(source.map(|source| Piece { at, source, offset }));
        self.0
            .extend(new.into_iter().map(|piece| (piece.at.end, piece)));
    }
}

#[derive(Default)]
pub struct DataOverlay {
    files: BTreeMap<InodeNo, Pieces>,
    /// The blocks that the replay changes in part.  Their checksums may be of any state since the
    /// checkpoint, so their other bytes cannot be verified.
    edges: BTreeSet<(InodeNo, u64)>,
    /// The index and the payloads of the entry that was read last.
    cached: RefCell<(u64, Vec<Bytes>)>,
}

impl DataOverlay {
    /// Records `op`, whose `payload` has `len` bytes.  `is_ahead` means that the source of a
    /// missing copy may have later bytes: from a resync, or because the copy was made and lost.
    pub fn apply(
        &mut self,
        disk: &ChecksumTable<'_>,
        op: &DataOp,
        (payload, len): (PayloadId, u64),
        is_ahead: bool,
    ) -> MetaResult<()> {
        let ino = op.ino();
        let source = match *op {
            DataOp::Write { .. } => Some(Source::Payload(payload)),
            DataOp::Zero { .. } | DataOp::Truncate { .. } => None,
            DataOp::Spill { ref contents, .. } => {
                let source = Source::Memory(contents.clone().into());
                let pieces = Pieces::of(source, contents.len() as u64);
                self.files.insert(ino, pieces);
                return Ok(());
            }
            DataOp::Copy {
                from, offset, len, ..
            } => {
                // The source is overwritten only after its copy exists.
                let pieces = if disk.data.exists(ino) {
                    Pieces::of(Source::File(ino), len)
                } else if is_ahead {
                    Pieces::of(Source::Lost, len)
                } else {
                    self.pieces(disk, from)?.slice(offset..offset + len)
                };
                self.files.insert(ino, pieces);
                return Ok(());
            }
            DataOp::Remove { .. } | DataOp::Reserve { .. } => return Ok(()),
        };
        let Some(at) = op.changed_range(len) else {
            return Ok(());
        };
        let in_file = |run: Range<usize>| at.start + run.start as u64..at.start + run.end as u64;
        let runs = match op.mask() {
            Some(mask) => mask.runs().map(in_file).collect(),
            None => vec![at.clone()],
        };
        for run in runs {
            let ends = [run.start, run.end].into_iter();
            let ends = ends.filter(|end| !end.is_multiple_of(BLOCK));
            self.edges.extend(ends.map(|end| (ino, end / BLOCK)));
            let offset = run.start - at.start;
            self.pieces(disk, ino)?.replace(run, source.clone(), offset);
        }
        Ok(())
    }

    /// The pieces of a file.  They begin as the backing file, with its size at the checkpoint.
    fn pieces(&mut self, disk: &ChecksumTable<'_>, ino: InodeNo) -> MetaResult<&mut Pieces> {
        let vacant = match self.files.entry(ino) {
            Entry::Occupied(known) => return Ok(known.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let inode = file::get_from(ino, |key| disk.meta.get_checkpointed(key))?;
        let size = inode.map_or(0, |inode| inode.size());
        Ok(vacant.insert(Pieces::of(Source::File(ino), size)))
    }

    /// Reads `len` bytes of a file.  None if they are corrupt, unreadable or missing.
    pub fn read(
        &self,
        disk: &ChecksumTable<'_>,
        log: &DamagedLog,
        ino: InodeNo,
        offset: u64,
        len: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        let Some(pieces) = self.files.get(&ino) else {
            return self.read_file(disk, ino, offset, len);
        };
        let mut bytes = Vec::with_capacity(len);
        for piece in pieces.slice(offset..offset + len as u64).0.into_values() {
            let from = piece.offset;
            let len = (piece.at.end - piece.at.start) as usize;
            let part = |all: &Bytes| Some(all.get(from as usize..)?.get(..len)?.to_vec());
            let found = match piece.source {
                Source::File(file) => self.read_file(disk, file, from, len)?,
                Source::Payload(id) => self.payload(log, id)?.as_ref().and_then(part),
                Source::Memory(all) => part(&all),
                Source::Lost => None,
            };
            let Some(found) = found else {
                return Ok(None);
            };
            bytes.resize(piece.at.start as usize, 0);
            bytes.extend(found);
        }
        bytes.resize(len, 0);
        Ok(Some(bytes))
    }

    /// Reads and verifies bytes of a backing file.  An UNVERIFIED block is accepted, as it is on a
    /// running node that has no peer to ask.
    fn read_file(
        &self,
        disk: &ChecksumTable<'_>,
        ino: InodeNo,
        offset: u64,
        len: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        let first = offset / BLOCK;
        let lead = (offset % BLOCK) as usize;
        let whole = (lead + len).next_multiple_of(BLOCK as usize);
        let mut bytes = match disk.data.read(ino, first * BLOCK, whole) {
            Err(e) if is_unreadable(&e) || e.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let mut known = disk.checksums(ino, first, whole as u64 / BLOCK)?;
        for (block, sum) in (first..).zip(&mut known) {
            if *sum == UNVERIFIED || *sum != BAD && self.edges.contains(&(ino, block)) {
                *sum = UNKNOWN;
            }
        }
        if bytes.len() < lead + len || !verify_blocks(&bytes, &known) {
            return Ok(None);
        }
        bytes.truncate(lead + len);
        bytes.drain(..lead);
        Ok(Some(bytes))
    }

    /// The data of one operation of a log entry; None if there is no such operation.  The payloads
    /// of the last entry are cached, because one entry can hold many writes.
    fn payload(&self, log: &DamagedLog, id: PayloadId) -> io::Result<Option<Bytes>> {
        let (index, payloads) = &mut *self.cached.borrow_mut();
        if *index != id.index {
            let EntryPayload::Normal(cmd) = log.entry(id.index)?.payload else {
                return Ok(None);
            };
            let steps = cmd.steps()?.into_iter().map(|(cmd, _)| cmd.payload.bytes());
            *payloads = steps.collect::<io::Result<_>>()?;
            *index = id.index;
        }
        Ok(payloads.get(id.step).cloned())
    }
}
