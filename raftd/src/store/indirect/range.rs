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

//! The block range of one indirect write, and its saved copy.
//!
//! Readers verify the data against the checksum in its log entry.  Integers are little-endian.
//!
//! ```text
//! body of the record:  offset  size
//!                           0     8  ID, random
//!                           8     8  inode
//!                          16     8  offset in the backing file
//!                          24     4  length
//!                          28     4  length of the head: the payload bytes before the range
//!                          32        the head, then the payload bytes after the range
//!
//! wal/copy.ID:              0     8  number of ranges
//!                           8    16  for each range: its ID, and its offset in this file
//!                                    the data of the ranges
//! ```
//!
//! A copy's name ends in `.new` until its contents are durable.

use super::{IndirectAppend, IndirectWrites};
use crate::env::file::fs::{self, File, OpenOptions};
use crate::env::file::{Durable, inodes, open_retrying, read_full, read_retrying, sync_dir};
use crate::env::random::random_u64;
use crate::store::types::ENTRY_MAX;
use crate::util::{ByteReader, invalid, outer_path};
use common::fs::InodeNo;
use std::collections::{HashMap, VecDeque};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

pub(super) const COPY: &str = "copy.";
/// The most ranges in one saved copy.
pub(super) const COPY_MAX: usize = 16;
const NEW: &str = "new";

pub struct IndirectRange {
    indirect: Arc<IndirectWrites>,
    pub(super) id: u64,
    /// The index of the log entry.
    pub(super) index: u64,
    pub(super) ino: InodeNo,
    pub(super) at: Range<u64>,
    /// Payload bytes before the range.
    head: usize,
    /// The saved copy and the range's offset in it.  Once set, the backing file may be overwritten.
    copy: OnceLock<(Arc<SavedCopy>, u64)>,
}

impl IndirectRange {
    /// Registers the whole blocks of `append` as the part that goes straight to the backing file.
    pub(super) fn new(
        indirect: &Arc<IndirectWrites>,
        ino: InodeNo,
        append: &IndirectAppend<'_>,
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

    /// The body of the WAL record that replaces `payload`; the format is at the top of this file.
    pub fn encode(&self, payload: &[u8]) -> Vec<u8> {
        let (head, _, tail) = self.split(payload);
        let words = [self.id, self.ino.0, self.at.start].map(u64::to_le_bytes);
        let lengths = [self.size() as u32, self.head as u32].map(u32::to_le_bytes);
        [&words.concat(), &lengths.concat(), head, tail].concat()
    }

    /// Decodes and registers the range in a WAL record.  Also returns the whole payload's length.
    pub fn decode(
        indirect: &Arc<IndirectWrites>,
        index: u64,
        body: &[u8],
    ) -> Option<(Arc<IndirectRange>, u32)> {
        let mut take = ByteReader(body);
        let id = take.u64()?;
        let ino = InodeNo(take.u64()?);
        let start = take.u64()?;
        let len = take.u32()?;
        let head = take.u32()? as usize;
        let at = start..start.checked_add(u64::from(len))?;
        let all = len.checked_add(take.0.len() as u32)?;
        if all as usize > ENTRY_MAX {
            return None;
        }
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

    /// The length of the range, in bytes.
    pub fn size(&self) -> usize {
        (self.at.end - self.at.start) as usize
    }

    /// Whether the data has been saved to a separate file, so that its place may be overwritten.
    pub(super) fn is_copied(&self) -> bool {
        self.copy.get().is_some()
    }

    /// Splits a payload into the parts before, in and after the range.
    pub(super) fn split<'a>(&self, payload: &'a [u8]) -> (&'a [u8], &'a [u8], &'a [u8]) {
        let (head, rest) = payload.split_at_checked(self.head).unwrap_or_default();
        let (own, tail) = rest.split_at_checked(self.size()).unwrap_or_default();
        (head, own, tail)
    }

    /// Reassembles a payload: reads this range from the backing file or its saved copy, and adds
    /// `ends`, the bytes before and after it.  InvalidData if the file is missing or too short.
    pub fn join(&self, ends: &[u8]) -> io::Result<Vec<u8>> {
        let (head, tail) = ends.split_at_checked(self.head).unwrap_or_default();
        let mut payload = Vec::with_capacity(ends.len() + self.size());
        payload.extend_from_slice(head);
        payload.resize(head.len() + self.size(), 0);
        let own = payload.get_mut(head.len()..).unwrap_or_default();
        let in_place = if self.is_copied() {
            Ok(())
        } else {
            read(&self.indirect.path(self.ino), own, self.at.start)
        };
        // The range may have been saved and overwritten during the read.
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

/// The ranges of a log, sorted by entry index.
#[derive(Default)]
pub struct IndirectRanges(VecDeque<Arc<IndirectRange>>);

impl IndirectRanges {
    pub fn push(&mut self, range: Option<&Arc<IndirectRange>>) {
        self.0.extend(range.cloned());
    }

    /// The number of ranges that belong to entries before `index`.
    fn before(&self, index: u64) -> usize {
        self.0.partition_point(|range| range.index < index)
    }

    pub fn get(&self, index: u64) -> Option<Arc<IndirectRange>> {
        let next = self.0.get(self.before(index));
        next.filter(|range| range.index == index).cloned()
    }

    /// The ranges that belong to these log entries.
    pub fn of(&self, entries: &Range<u64>) -> IndirectRanges {
        let from = self.0.range(self.before(entries.start)..);
        let within = from.take_while(|range| range.index < entries.end);
        IndirectRanges(within.cloned().collect())
    }

    /// Removes and returns the ranges of the entries from `first` on.
    pub fn truncate(&mut self, first: u64) -> Vec<Arc<IndirectRange>> {
        self.0.drain(self.before(first)..).collect()
    }

    /// Removes and returns the ranges of the entries up to and including `last`.
    pub fn purge(&mut self, last: u64) -> Vec<Arc<IndirectRange>> {
        let count = self.before(last.saturating_add(1));
        self.0.drain(..count).collect()
    }
}

/// Fills `buf` from the file at `path`.  A missing or short file is InvalidData, since part of a
/// log payload is then lost.
fn read(path: &Path, buf: &mut [u8], offset: u64) -> io::Result<()> {
    let got = match open_retrying(OpenOptions::new().read(true), path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
        file => read_full(&file?, buf, offset, 1)?,
    };
    if got < buf.len() {
        let text = format!(
            "{}: payload at offset {offset} is missing",
            outer_path(path)
        );
        return Err(invalid(text));
    }
    Ok(())
}

/// Reads a range for saving, with zeros where the disk cannot read it.  Most copies are never used,
/// and a reader would detect the loss by the checksum.
fn read_or_zeros(file: &File, range: &IndirectRange) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; range.size()];
    let what = format!("inode {}", range.ino);
    match read_retrying(what, || read_full(file, &mut bytes, range.at.start, 1)) {
        Err(e) if e.kind() != io::ErrorKind::InvalidData => Err(e),
        _ => Ok(bytes),
    }
}

/// A file with copies of ranges.  It is kept as long as a range refers to it.
pub(super) struct SavedCopy {
    path: PathBuf,
    /// The inode that the ranges belong to, if this run made the copy.
    pub of: Option<InodeNo>,
}

impl SavedCopy {
    /// Durably copies up to COPY_MAX `ranges` out of the file `from`, and redirects their readers.
    pub fn make(
        indirect: &IndirectWrites,
        from: &File,
        ranges: &[Arc<IndirectRange>],
    ) -> io::Result<()> {
        let name = format!("{COPY}{:016x}", random_u64()?);
        let new = indirect.wal.join(format!("{name}.{NEW}"));
        let path = indirect.wal.join(name);
        let mut table = (ranges.len() as u64).to_le_bytes().to_vec();
        let mut at = 8 + 16 * ranges.len() as u64;
        let mut offsets = Vec::new();
        for range in ranges {
            table.extend([range.id, at].map(u64::to_le_bytes).concat());
            offsets.push(at);
            at += range.size() as u64;
        }
        let write = || {
            let mut options = OpenOptions::new();
            let mut file = open_retrying(options.read(true).write(true).create_new(true), &new)?;
            file.write_all(&table)?;
            for range in ranges {
                file.write_all(&read_or_zeros(from, range)?)?;
            }
            file.persist_all()?;
            inodes::protect(&indirect.wal, &[(&path, &file)])?;
            fs::rename(&new, &path)
        };
        write().inspect_err(|_| drop(fs::remove_file(&new)))?;
        let copy = Arc::new(SavedCopy {
            path: path.clone(),
            of: ranges.first().map(|range| range.ino),
        });
        let weak = Arc::downgrade(&copy);
        indirect.state.lock().copies.push((path, weak));
        sync_dir(&indirect.wal)?;
        for (range, at) in ranges.iter().zip(offsets) {
            range.copy.get_or_init(|| (copy.clone(), at));
        }
        Ok(())
    }

    /// At startup, redirects the log payloads in `ranges`, keyed by ID, to the copy at `path` if it
    /// contains them.  The result is dangling if none does, or the copy is unfinished.
    pub fn recover(
        path: &Path,
        ranges: &HashMap<u64, Arc<IndirectRange>>,
    ) -> io::Result<Weak<SavedCopy>> {
        if path.extension().is_some_and(|last| last == NEW) {
            return Ok(Weak::new());
        }
        let file = File::open(path)?;
        let mut table = [0; 8 + 16 * COPY_MAX];
        read_retrying(outer_path(path), || read_full(&file, &mut table, 0, 1))?;
        let mut take = ByteReader(&table);
        let path = path.to_owned();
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
