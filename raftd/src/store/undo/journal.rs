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

//! The undo journal: the former length and bytes of each backing file that has changed since a
//! resync began.
//!
//! ```text
//! offset  size
//!      0    52  the header: the fields of `Header`, then their crc32c
//!  FIRST        records, each of:
//!           52    file, its former length, offset, length, stored bytes, their crc32c; crc32c
//!                 the stored bytes; there are none if the range was all zeros
//! ```
//!
//! All fields have 8 bytes and each last crc32c has 4, little-endian.  That of a record also covers
//! the journal's ID and the record's offset, so garbage from a power cut on FFS does not pass.  The
//! header is overwritten in place, which is atomic and needs no space.
//!
//! A byte is saved at most once.  A file's first record has an empty range.

use crate::env::file::fs::{self, File};
use crate::env::file::{self, Durable, FileExt, is_unreadable, open_retrying, read_full};
use crate::env::random::random_u64;
use crate::env::tuning::orders_allocation;
use crate::fs::snapshot::is_copy;
use crate::store::data_path::{backing_path, data_file, retired_path};
use crate::util::invalid;
use common::fatal;
use common::fs::{BLOCK, InodeNo};
use common::sys::file::next_data;
use crc32c::{crc32c, crc32c_append};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

pub const NAME: &str = "resync.undo";
/// The offset of the first record.  Below it, FFS would move the end of the file when that grows.
const FIRST: u64 = 1 << 20;
/// The largest block size of FFS.  The header fills one there, for the same reason.
const FFS_BLOCK: usize = 64 << 10;
/// The size of the header, and of a record without its stored bytes.
const HEAD: u64 = 6 * 8 + 4;
/// The most bytes that a record stores.
const STEP: u64 = 1 << 20;
/// In place of the length of a file that did not exist.
const ABSENT: u64 = u64::MAX;

fn encode(seed: u32, words: [u64; 6]) -> Vec<u8> {
    let mut bytes = Vec::from_iter(words.into_iter().flat_map(u64::to_le_bytes));
    bytes.extend(crc32c_append(seed, &bytes).to_le_bytes());
    bytes
}

/// Reads what `encode` has written at offset `at`.  None if it is incomplete or corrupt.
fn decode(file: &File, seed: u32, at: u64) -> io::Result<Option<[u64; 6]>> {
    let mut bytes = [0; HEAD as usize];
    let got = read_full(file, &mut bytes, at, 1)?;
    let mut fields = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    let words = [(); 6].map(|()| fields.next().unwrap_or(0));
    Ok((got == bytes.len() && encode(seed, words) == bytes).then_some(words))
}

#[derive(Clone, Copy)]
pub struct Header {
    id: u64,
    /// The last incarnation of raftd that has maintained the journal.
    pub run: u64,
    /// The records before this offset are durable.
    durable: u64,
    /// The old copy has no backing file from this number on, except copies for snapshots.
    pub next_file: u64,
    /// It has no copy for a snapshot from this number on.  Both are u64::MAX until they are known.
    pub next_copy: u64,
    /// A rollback has begun.
    pub is_restoring: bool,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let words = [
            self.id,
            self.run,
            self.durable,
            self.next_file,
            self.next_copy,
            self.is_restoring.into(),
        ];
        encode(0, words)
    }

    /// Whether the old copy may have this backing file or checksum file.
    pub fn covers(&self, file: InodeNo) -> bool {
        match data_file(file) {
            copy if is_copy(copy) => copy.0 < self.next_copy,
            file => file.0 < self.next_file,
        }
    }
}

/// The former contents of a range of a file.
#[derive(Clone)]
pub struct Saved {
    pub ino: InodeNo,
    pub range: Range<u64>,
    /// The offset of the record in the journal.
    pub at: u64,
    pub is_zeros: bool,
}

pub struct Journal {
    file: File,
    /// The data/ directory.
    data: PathBuf,
    pub header: Header,
    /// The former length of each changed file; None if it did not exist.
    pub lengths: BTreeMap<InodeNo, Option<u64>>,
    /// By file, and end of the range.
    pub saved: BTreeMap<(InodeNo, u64), Saved>,
    end: u64,
}

impl Journal {
    /// Durably creates a journal without records in the data directory `dir`.
    pub fn create(dir: &Path, run: u64) -> io::Result<()> {
        let header = Header {
            id: random_u64()?,
            run,
            durable: FIRST,
            next_file: u64::MAX,
            next_copy: u64::MAX,
            is_restoring: false,
        };
        let mut bytes = header.encode();
        if !orders_allocation() {
            bytes.resize(FFS_BLOCK, 0);
        }
        file::replace(dir, NAME, 0o600, &bytes)
    }

    /// Opens the journal and reads its header.  The error is InvalidData if that is corrupt.
    pub fn open(dir: &Path, may_write: bool) -> io::Result<Journal> {
        let file = open_retrying(File::options().read(true).write(may_write), &dir.join(NAME))?;
        let [id, run, durable, next_file, next_copy, is_restoring] =
            decode(&file, 0, 0)?.ok_or_else(|| invalid("invalid header"))?;
        Ok(Journal {
            file,
            data: dir.join("data"),
            header: Header {
                id,
                run,
                durable,
                next_file,
                next_copy,
                is_restoring: is_restoring != 0,
            },
            lengths: BTreeMap::new(),
            saved: BTreeMap::new(),
            end: FIRST,
        })
    }

    /// Finds the records.  A crash may have torn those that were not durable, but then their files
    /// are unchanged.  The error is InvalidData if a durable one is corrupt.
    pub fn load(&mut self) -> io::Result<()> {
        while let Some(words) = decode(&self.file, self.seed(), self.end)? {
            let [_, _, offset, len, stored, crc] = words;
            if offset.checked_add(len).is_none() || stored > STEP || stored != 0 && stored != len {
                break;
            }
            if self.end >= self.header.durable {
                let mut bytes = vec![0; stored as usize];
                let got = read_full(&self.file, &mut bytes, self.end + HEAD, 1)?;
                if got < bytes.len() || u64::from(crc32c(&bytes)) != crc {
                    break;
                }
            }
            self.note(words);
        }
        if self.end < self.header.durable {
            return Err(invalid(format!("invalid record at offset {}", self.end)));
        }
        Ok(())
    }

    fn seed(&self) -> u32 {
        crc32c(
            [self.header.id, self.end]
                .map(u64::to_le_bytes)
                .as_flattened(),
        )
    }

    /// Adds the record at the end of the journal to the index.
    fn note(&mut self, [ino, former_len, offset, len, stored, _]: [u64; 6]) {
        let ino = InodeNo(ino);
        let former_len = Some(former_len).filter(|len| *len != ABSENT);
        self.lengths.insert(ino, former_len);
        if len > 0 {
            let saved = Saved {
                ino,
                range: offset..offset + len,
                at: self.end,
                is_zeros: stored == 0,
            };
            self.saved.insert((ino, offset + len), saved);
        }
        self.end += HEAD + stored;
    }

    fn append(&mut self, ino: InodeNo, of: u64, range: Range<u64>, bytes: &[u8]) -> io::Result<()> {
        let len = range.end - range.start;
        let crc = crc32c(bytes).into();
        let words = [ino.0, of, range.start, len, bytes.len() as u64, crc];
        let record = [&encode(self.seed(), words)[..], bytes].concat();
        self.file.write_all_at(&record, self.end)?;
        self.note(words);
        Ok(())
    }

    /// The size of the records.
    pub fn bytes(&self) -> u64 {
        self.end - FIRST
    }

    /// Exits after an error, because a second sync could not be trusted.
    fn persist(&self) {
        self.file
            .persist_data()
            .unwrap_or_else(|e| fatal!(e, "{NAME}: fsync"));
    }

    /// Makes the records durable.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.header.durable == self.end {
            return Ok(());
        }
        self.persist();
        self.header.durable = self.end;
        // An older value is true as well, so this one can wait for the next sync.
        self.file.write_all_at(&self.header.encode(), 0)
    }

    /// Durably stores a changed header.
    pub fn sync_header(&self) -> io::Result<()> {
        self.file.write_all_at(&self.header.encode(), 0)?;
        self.persist();
        Ok(())
    }

    /// Durably removes whatever follows the last valid record, so that new ones can be appended.
    pub fn cut_torn_tail(&mut self) -> io::Result<()> {
        if self.file.metadata()?.len() > self.end {
            self.file.set_len(self.end)?;
            self.persist();
        }
        self.sync()
    }

    /// Durably removes the records from offset `at` on.  The index must not be used afterwards.
    pub fn cut(&mut self, at: u64) -> io::Result<()> {
        self.end = at;
        self.header.durable = at;
        self.sync_header()?;
        self.cut_torn_tail()
    }

    /// The file that has the unsaved bytes of the old `ino`: the retired one, if that exists.
    fn open_base(&self, ino: InodeNo) -> io::Result<Option<File>> {
        for path in [retired_path, backing_path] {
            match open_retrying(File::options().read(true), &path(&self.data, ino)) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                opened => return opened.map(Some),
            }
        }
        Ok(None)
    }

    /// The length of a file of the old copy; None if that has no such file.
    pub fn former_len(&self, ino: InodeNo) -> io::Result<Option<u64>> {
        if !self.header.covers(ino) {
            return Ok(None);
        }
        if let Some(len) = self.lengths.get(&ino) {
            return Ok(*len);
        }
        for path in [retired_path, backing_path] {
            match fs::metadata(path(&self.data, ino)) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                found => return Ok(Some(found?.len())),
            }
        }
        Ok(None)
    }

    /// The saved ranges of a file that end after byte `at`, in order.
    pub fn saved_after(&self, ino: InodeNo, at: u64) -> impl Iterator<Item = &Saved> {
        let keys = (ino, at.saturating_add(1))..=(ino, u64::MAX);
        self.saved.range(keys).map(|(_, saved)| saved)
    }

    /// Saves the length of a file and the blocks in `range`, unless they are saved.  Does not sync.
    /// `make_room` is called with the size of each record, and may refuse it.
    pub fn save(
        &mut self,
        ino: InodeNo,
        range: Range<u64>,
        make_room: impl Fn(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.header.covers(ino) {
            return Ok(());
        }
        let former_len = self.former_len(ino)?;
        if !self.lengths.contains_key(&ino) {
            self.append(ino, former_len.unwrap_or(ABSENT), 0..0, &[])?;
        }
        let Some(len) = former_len.filter(|len| range.start < range.end.min(*len)) else {
            return Ok(());
        };
        let Some(base) = self.open_base(ino)? else {
            return Ok(());
        };
        let end = range.end.min(len).next_multiple_of(BLOCK).min(len);
        let mut at = range.start - range.start % BLOCK;
        while at < end {
            let next = self.saved_after(ino, at).next();
            let next = next.map_or(end..end, |saved| saved.range.clone());
            if next.start <= at {
                at = next.end;
                continue;
            }
            let gap_end = next.start.min(end);
            let data = next_data(&base, at).map_or(gap_end, |data| data - data % BLOCK);
            if data > at {
                self.append(ino, len, at..data.min(gap_end), &[])?;
                at = data.min(gap_end);
                continue;
            }
            let bytes = read_padded(&base, at, (gap_end - at).min(STEP) as usize)?;
            let has_data = |block: &[u8]| block.iter().any(|byte| *byte != 0);
            let blocks = Vec::from_iter(bytes.chunks(BLOCK as usize).map(has_data));
            let mut rest = &bytes[..];
            for run in blocks.chunk_by(PartialEq::eq) {
                let (part, after) = rest.split_at(rest.len().min(run.len() * BLOCK as usize));
                let stored = if run.contains(&true) { part } else { &[] };
                make_room(stored.len() as u64)?;
                self.append(ino, len, at..at + part.len() as u64, stored)?;
                at += part.len() as u64;
                rest = after;
            }
        }
        Ok(())
    }

    /// Reads the part `within` of a saved range.  The file's own checksums detect any corruption.
    pub fn read_saved(&self, saved: &Saved, within: Range<u64>) -> io::Result<Vec<u8>> {
        let len = (within.end - within.start) as usize;
        if saved.is_zeros {
            return Ok(vec![0; len]);
        }
        let at = saved.at + HEAD + (within.start - saved.range.start);
        read_padded(&self.file, at, len)
    }

    /// Reads up to `len` bytes of a file of the old copy; fewer only at its end.
    pub fn read_former(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let size = self.former_len(ino)?.ok_or(io::ErrorKind::NotFound)?;
        let end = size.min(offset.saturating_add(len as u64)).max(offset);
        let mut bytes = vec![0; (end - offset) as usize];
        if let Some(base) = self.open_base(ino)? {
            read_full(&base, &mut bytes, offset, 1)?;
        }
        let saved = self.saved_after(ino, offset);
        for saved in saved.take_while(|saved| saved.range.start.max(offset) < end) {
            let within = saved.range.start.max(offset)..saved.range.end.min(end);
            let place = (within.start - offset) as usize..(within.end - offset) as usize;
            bytes.splice(place, self.read_saved(saved, within)?);
        }
        Ok(bytes)
    }
}

/// Reads `len` bytes.  Zeros stand for those beyond the end of the file, and for each block that
/// the disk cannot read: it is lost already, and its checksum will say so.
fn read_padded(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    match read_full(file, &mut bytes, offset, 1) {
        Err(e) if is_unreadable(&e) => {}
        read => return read.map(|_| bytes),
    }
    for (n, block) in (0..).zip(bytes.chunks_mut(BLOCK as usize)) {
        match read_full(file, block, offset + n * BLOCK, 1) {
            Err(e) if is_unreadable(&e) => block.fill(0),
            read => drop(read?),
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::conf::parse_hex;

    /// A node can be upgraded in a resync, so later releases must read these bytes.
    const HEADER: &str = "\
        0807060504030201070000000000000007011000000000000c000000000000000000000000000080\
        000000000000000059d91911";
    /// File 9 had "old", file 10 did not exist, and file 11 had two zeros.
    const RECORDS: &str = "\
        09000000000000000300000000000000000000000000000000000000000000000000000000000000\
        000000000000000010ac5c5b09000000000000000300000000000000000000000000000003000000\
        0000000003000000000000000401baff00000000c7dbedad6f6c640a00000000000000ffffffffff\
        ffffff000000000000000000000000000000000000000000000000000000000000000096dc32520b\
        00000000000000020000000000000000000000000000000000000000000000000000000000000000\
        00000000000000dbe2b22d0b00000000000000020000000000000000000000000000000200000000\
        00000000000000000000000000000000000000c75f69fd";

    #[test]
    fn a_stored_journal_shows_the_former_files() {
        let dir = crate::store::test_dir("undo");
        let mut bytes = parse_hex(HEADER).unwrap();
        bytes.resize(1 << 20, 0);
        bytes.extend(parse_hex(RECORDS).unwrap());
        fs::write(dir.join(NAME), &bytes).unwrap();
        let load = || {
            let mut journal = Journal::open(&dir, false)?;
            journal.load().map(|()| journal)
        };
        let journal = load().unwrap();
        assert_eq!((journal.header.run, journal.header.next_file), (7, 12));
        let former = |ino| journal.read_former(InodeNo(ino), 0, 10).ok();
        assert_eq!(former(9), Some(b"old".into()));
        assert_eq!(former(10), None);
        assert_eq!(former(11), Some(vec![0, 0]));

        bytes[1 << 20] ^= 1;
        fs::write(dir.join(NAME), &bytes).unwrap();
        let damage = load().err().map(|e| e.kind());
        assert_eq!(damage, Some(io::ErrorKind::InvalidData));
        fs::remove_dir_all(dir).unwrap();
    }
}
