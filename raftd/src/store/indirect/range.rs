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

//! The whole blocks of a payload, which the log has in a backing file, or in a copy.  Runs
//! in raftd.  Whoever reads them holds them against the checksum in their entry.  Integers
//! are little-endian.
//!
//! ```text
//! body of the record:  offset  size
//!                           0     8  id, random
//!                           8     8  inode
//!                          16     8  offset in its file
//!                          24     4  length
//!                          28     4  how much of the payload is before it
//!                          32        that, and what is behind it
//!
//! wal/copy.ID:              0     8  how many pieces
//!                           8    16  for each its id, and its offset here
//!                                    their bytes
//! ```
//!
//! A copy has `.new` behind its name until it is on the disk.

use super::{Append, IndirectWrites};
use crate::env::file::{inodes, open_retrying, read_full, read_retrying, sync_dir};
use crate::env::random::random_u64;
use crate::util::{invalid, ByteReader};
use common::fs::InodeNo;
use std::collections::{HashMap, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

pub(super) const COPY: &str = "copy.";
/// Most pieces in one copy.
pub(super) const COPY_MAX: usize = 16;
const NEW: &str = "new";

pub struct IndirectRange {
    indirect: Arc<IndirectWrites>,
    pub(super) id: u64,
    /// Of its entry.
    pub(super) index: u64,
    pub(super) ino: InodeNo,
    pub(super) at: Range<u64>,
    /// Bytes of the payload before it.
    head: usize,
    /// With the offset there.  From then on the backing file may have anything.
    copy: OnceLock<(Arc<SavedCopy>, u64)>,
}

impl IndirectRange {
    pub(super) fn new(
        indirect: &Arc<IndirectWrites>,
        ino: InodeNo,
        append: &Append<'_>,
    ) -> io::Result<Arc<IndirectRange>> {
        let at = append.blocks();
        debug_assert!(!at.is_empty(), "an indirect write has a whole block");
        Ok(indirect.register(IndirectRange {
            id: random_u64()?,
            indirect: indirect.clone(),
            index: append.index,
            ino,
            head: (at.start - append.offset) as usize,
            at,
            copy: OnceLock::new(),
        }))
    }

    /// The body of its record.
    pub fn encode(&self, payload: &[u8]) -> Vec<u8> {
        let (head, _, tail) = self.split(payload);
        let words = [self.id, self.ino.0, self.at.start].map(u64::to_le_bytes);
        let lengths = [self.size() as u32, self.head as u32].map(u32::to_le_bytes);
        [&words.concat(), &lengths.concat(), head, tail].concat()
    }

    /// The piece of a record, and the length of all of its payload.
    pub fn decode(
        indirect: &Arc<IndirectWrites>,
        index: u64,
        body: &[u8],
    ) -> Option<(Arc<IndirectRange>, u32)> {
        let mut take = ByteReader(body);
        let (id, ino, start) = (take.u64()?, InodeNo(take.u64()?), take.u64()?);
        let (len, head) = (take.u32()?, take.u32()? as usize);
        let at = start..start.checked_add(u64::from(len))?;
        let all = len.checked_add(take.0.len() as u32)?;
        take.bytes(head)?;
        let range = indirect.register(IndirectRange {
            indirect: indirect.clone(),
            id,
            index,
            ino,
            at,
            head,
            copy: OnceLock::new(),
        });
        Some((range, all))
    }

    /// In bytes.
    pub fn size(&self) -> usize {
        (self.at.end - self.at.start) as usize
    }

    pub(super) fn is_copied(&self) -> bool {
        self.copy.get().is_some()
    }

    /// What its payload has before it, in it and behind it.
    pub(super) fn split<'a>(&self, payload: &'a [u8]) -> (&'a [u8], &'a [u8], &'a [u8]) {
        let (head, rest) = payload.split_at_checked(self.head).unwrap_or_default();
        let (own, tail) = rest.split_at_checked(self.size()).unwrap_or_default();
        (head, own, tail)
    }

    /// Its payload, from what the record has of it.  InvalidData: a file is gone or short.
    pub fn join(&self, ends: &[u8]) -> io::Result<Vec<u8>> {
        let (head, tail) = ends.split_at_checked(self.head).unwrap_or_default();
        let mut payload = Vec::with_capacity(ends.len() + self.size());
        payload.extend_from_slice(head);
        payload.resize(head.len() + self.size(), 0);
        let own = payload.get_mut(head.len()..).unwrap_or_default();
        let in_place = match self.is_copied() {
            true => Ok(()),
            false => read(&self.indirect.path(self.ino), own, self.at.start),
        };
        // It may have been copied meanwhile, and written over.
        match self.copy.get() {
            Some((copy, at)) => read(&copy.path, own, *at)?,
            None => in_place?,
        }
        payload.extend_from_slice(tail);
        Ok(payload)
    }
}

impl Drop for IndirectRange {
    fn drop(&mut self) {
        let size = self.size() as u64;
        self.indirect.bytes.fetch_sub(size, Ordering::Relaxed);
    }
}

/// Those of a log, in the order of their entries.
#[derive(Default)]
pub struct IndirectRanges(VecDeque<Arc<IndirectRange>>);

impl IndirectRanges {
    pub fn push(&mut self, range: Option<&Arc<IndirectRange>>) {
        self.0.extend(range.cloned());
    }

    fn before(&self, index: u64) -> usize {
        self.0.partition_point(|range| range.index < index)
    }

    pub fn get(&self, index: u64) -> Option<Arc<IndirectRange>> {
        let next = self.0.get(self.before(index));
        next.filter(|range| range.index == index).cloned()
    }

    pub fn of(&self, entries: &Range<u64>) -> IndirectRanges {
        let from = self.0.range(self.before(entries.start)..);
        IndirectRanges(
            from.take_while(|range| range.index < entries.end)
                .cloned()
                .collect(),
        )
    }

    /// Takes out those from that entry on.
    pub fn truncate(&mut self, first: u64) -> Vec<Arc<IndirectRange>> {
        self.0.drain(self.before(first)..).collect()
    }

    /// Takes out those up to that entry.
    pub fn purge(&mut self, last: u64) -> Vec<Arc<IndirectRange>> {
        self.0
            .drain(..self.before(last.saturating_add(1)))
            .collect()
    }
}

fn read(path: &Path, buf: &mut [u8], offset: u64) -> io::Result<()> {
    let got = match open_retrying(OpenOptions::new().read(true), path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
        file => read_full(&file?, buf, offset, 1)?,
    };
    if got < buf.len() {
        let text = format!("{}: payload at offset {offset} is missing", path.display());
        return Err(invalid(text));
    }
    Ok(())
}

/// Zeros where the disk has lost them: whoever needs them finds that by their checksum,
/// and mostly nobody does.
fn read_or_zeros(file: &File, range: &IndirectRange) -> io::Result<Vec<u8>> {
    let (mut bytes, what) = (vec![0; range.size()], format!("inode {}", range.ino));
    match read_retrying(what, || read_full(file, &mut bytes, range.at.start, 1)) {
        Err(e) if e.kind() != io::ErrorKind::InvalidData => Err(e),
        _ => Ok(bytes),
    }
}

/// Its file is there as long as a piece has it.
pub(super) struct SavedCopy {
    path: PathBuf,
    /// From which file, if it was made since the start.
    pub of: Option<InodeNo>,
}

impl SavedCopy {
    /// Of up to COPY_MAX pieces of that backing file.  Durable when this returns.
    pub fn make(
        indirect: &IndirectWrites,
        from: &File,
        ranges: &[Arc<IndirectRange>],
    ) -> io::Result<()> {
        let name = format!("{COPY}{:016x}", random_u64()?);
        let (new, path) = (format!("{name}.{NEW}"), indirect.wal.join(name));
        let new = indirect.wal.join(new);
        let mut table = (ranges.len() as u64).to_le_bytes().to_vec();
        let (mut at, mut offsets) = (8 + 16 * ranges.len() as u64, Vec::new());
        for range in ranges {
            table.extend([range.id, at].map(u64::to_le_bytes).concat());
            offsets.push(at);
            at += range.size() as u64;
        }
        let write = || {
            let mut file = open_retrying(OpenOptions::new().write(true).create_new(true), &new)?;
            file.write_all(&table)?;
            for range in ranges {
                file.write_all(&read_or_zeros(from, range)?)?;
            }
            inodes::register()?;
            file.sync_all()?;
            fs::rename(&new, &path)
        };
        write().inspect_err(|_| drop(fs::remove_file(&new)))?;
        let copy = Arc::new(SavedCopy {
            path: path.clone(),
            of: ranges.first().map(|range| range.ino),
        });
        indirect
            .state
            .lock()
            .copies
            .push((path, Arc::downgrade(&copy)));
        sync_dir(&indirect.wal)?;
        for (range, at) in ranges.iter().zip(offsets) {
            range.copy.get_or_init(|| (copy.clone(), at));
        }
        Ok(())
    }

    /// Gives one that was found at the start to those of these, by their ids, that it has.
    pub fn recover(
        path: &Path,
        ranges: &HashMap<u64, Arc<IndirectRange>>,
    ) -> io::Result<Weak<SavedCopy>> {
        if path.extension().is_some_and(|last| last == NEW) {
            return Ok(Weak::new());
        }
        let (file, mut table) = (File::open(path)?, [0; 8 + 16 * COPY_MAX]);
        read_retrying(path.display(), || read_full(&file, &mut table, 0, 1))?;
        let (mut take, path) = (ByteReader(&table), path.to_owned());
        let copy = Arc::new(SavedCopy { path, of: None });
        let count = take.u64().unwrap_or(0);
        for (id, at) in (0..count).map_while(|_| take.u64().zip(take.u64())) {
            if let Some(range) = ranges.get(&id) {
                range.copy.get_or_init(|| (copy.clone(), at));
            }
        }
        Ok(Arc::downgrade(&copy))
    }
}
