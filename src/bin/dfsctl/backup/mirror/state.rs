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

//! `.dfsd/state`: for each file of the last complete run, its path and a stamp of the source and
//! the local inode.  The records are in the order of the walk, so they are read as a stream.
//!
//! | bytes  | contents of a record, little-endian |
//! | ------ | ----------------------------------- |
//! | 8      | the length of the path              |
//! | 7 x 8  | the fields of `Stamp`               |
//! | length | the path                            |
//!
//! A file whose stamp is unchanged is known to be equal.  Any other file is compared, so a missing
//! or damaged state costs only time.

use crate::backup::tree::Node;
use common::fs::{Attr, InodeNo};
use common::sys::dir::Dir;
use common::sys::file::close;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};

const STATE: &str = "state";
const STATE_NEW: &str = "state.new";
/// The old state may be damaged, so no more of a path is kept in memory.
const PATH_MAX: u64 = 16 << 20;

/// Only times of one clock are compared, so clocks need not agree.  The stamp of a copy that lacks
/// an attribute has only the inode numbers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Stamp {
    pub local_ino: InodeNo,
    pub source_ino: u64,
    local_ctime: u64,
    local_owner: u64,
    local_mode_nsec: u64,
    source_version: u64,
    source_ctime: u64,
}

/// What the last run tells about a local file and its source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum History {
    Unchanged,
    /// The file was a copy of this source, but one of them may have changed.
    Related,
    Unknown,
}

struct Record {
    path: Vec<u8>,
    stamp: Stamp,
}

/// The state of the last run.
pub struct Records {
    file: Option<BufReader<File>>,
    /// The first record that has not been passed.
    next: Option<Record>,
}

/// The state of this run.
pub struct NewState {
    file: BufWriter<File>,
    /// In bytes.
    len: u64,
}

/// Packs a time into one number, with the nanoseconds in the low 30 bits, as a `Stamp` stores it.
pub fn packed(sec: i64, nsec: u32) -> u64 {
    (sec as u64) << 30 | u64::from(nsec)
}

fn ctime(attr: &Attr) -> u64 {
    packed(attr.ctime.sec, attr.ctime.nsec)
}

impl Stamp {
    /// Records the attributes of the source `node` and its copy `local` by which a later run can
    /// tell that neither has changed.
    fn new(node: &Node, local: &Attr) -> Stamp {
        Stamp {
            local_ino: local.ino,
            source_ino: node.ino(),
            // A new link changes the ctime, and only regular files can be compared instead.
            local_ctime: if local.is_file() { ctime(local) } else { 0 },
            local_owner: u64::from(local.uid) << 32 | u64::from(local.gid),
            local_mode_nsec: u64::from(local.mode) << 32 | u64::from(local.mtime.nsec),
            source_version: node.attr.data_version,
            source_ctime: ctime(&node.attr),
        }
    }

    /// The inode number and the ctime of the source.
    pub fn source_key(self) -> (u64, u64) {
        (self.source_ino, self.source_ctime)
    }

    /// Whether the copy may have this version of the source's data.  A stamp without a ctime
    /// records no version, so any is possible.
    pub fn may_have_version(self, version: u64) -> bool {
        self.source_version == version || self.source_ctime == 0
    }

    /// The stamp after the mirror itself has changed the names of the copy, and so its ctime.
    pub fn relinked(mut self, before: &Attr, after: &Attr) -> Stamp {
        if self.local_ctime == ctime(before) && before.mtime == after.mtime {
            self.local_ctime = ctime(after);
        }
        self
    }
}

impl History {
    /// Compares a file's stamp from the last run, `old`, with its source `node` and its copy
    /// `local`.
    pub fn of(old: Option<Stamp>, node: &Node, local: &Attr) -> History {
        match old {
            Some(old) if old == Stamp::new(node, local) => History::Unchanged,
            Some(old) if (old.local_ino, old.source_ino) == (local.ino, node.ino()) => {
                History::Related
            }
            _ => History::Unknown,
        }
    }
}

impl Record {
    /// Reads one record of the state file, and keeps at most `path_max` bytes of its path.
    fn read(from: &mut impl Read, path_max: u64) -> io::Result<Record> {
        let mut numbers = [[0; 8]; 8];
        from.read_exact(numbers.as_flattened_mut())?;
        let [len, local_ino, source_ino, local_ctime, rest @ ..] = numbers.map(u64::from_le_bytes);
        let [local_owner, local_mode_nsec, source_version, source_ctime] = rest;
        let mut whole = from.take(len);
        let mut path = Vec::new();
        (&mut whole).take(path_max).read_to_end(&mut path)?;
        if path.len() as u64 + io::copy(&mut whole, &mut io::sink())? != len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let stamp = Stamp {
            local_ino: InodeNo(local_ino),
            source_ino,
            local_ctime,
            local_owner,
            local_mode_nsec,
            source_version,
            source_ctime,
        };
        Ok(Record { path, stamp })
    }

    /// Whether the walk reaches this record's path before `path`.  Paths are compared name by name.
    fn is_before(&self, path: &[u8]) -> bool {
        let is_slash = |byte: &u8| *byte == b'/';
        self.path.split(is_slash).lt(path.split(is_slash))
    }
}

impl Records {
    /// Opens the last run's state and reads its first record.  An error counts as a missing state,
    /// which only makes the run compare more files.
    pub fn open(own: &Dir) -> Records {
        let file = own.open_file(STATE.as_bytes()).ok().map(BufReader::new);
        let mut records = Records { file, next: None };
        records.next();
        records
    }

    pub fn is_first_run(&self) -> bool {
        self.file.is_none()
    }

    /// Advances to `path`, and returns its stamp from the last run, if it has one.  Paths must come
    /// in the order of the walk.
    pub fn advance_to(&mut self, path: &[u8]) -> Option<Stamp> {
        while self.next.as_ref()?.is_before(path) {
            self.next();
        }
        let found = self.next.as_ref().filter(|next| next.path == path);
        found.map(|record| record.stamp)
    }
}

impl Iterator for Records {
    type Item = Stamp;

    fn next(&mut self) -> Option<Stamp> {
        let following = Record::read(self.file.as_mut()?, PATH_MAX).ok();
        std::mem::replace(&mut self.next, following).map(|record| record.stamp)
    }
}

impl NewState {
    pub fn create() -> io::Result<NewState> {
        let file = BufWriter::new(File::create(STATE_NEW)?);
        Ok(NewState { file, len: 0 })
    }

    /// Records that `local` is equal to `node`, unless it is not `exact`.  Returns the position of
    /// the record.
    pub fn add(&mut self, path: &[u8], node: &Node, local: &Attr, exact: bool) -> io::Result<u64> {
        let stamp = if exact {
            Stamp::new(node, local)
        } else {
            Stamp {
                local_ino: local.ino,
                source_ino: node.ino(),
                ..Stamp::default()
            }
        };
        let numbers = [
            path.len() as u64,
            stamp.local_ino.0,
            stamp.source_ino,
            stamp.local_ctime,
            stamp.local_owner,
            stamp.local_mode_nsec,
            stamp.source_version,
            stamp.source_ctime,
        ];
        let position = self.len;
        let numbers = numbers.map(u64::to_le_bytes);
        self.file.write_all(numbers.as_flattened())?;
        self.file.write_all(path)?;
        self.len += (size_of_val(&numbers) + path.len()) as u64;
        Ok(position)
    }

    /// The path and the local inode number of a record that `add` has written.
    pub fn read_back(&mut self, position: u64) -> io::Result<(Vec<u8>, InodeNo)> {
        self.file.flush()?;
        let mut file = File::open(STATE_NEW)?;
        file.seek(SeekFrom::Start(position))?;
        let Record { path, stamp } = Record::read(&mut file, u64::MAX)?;
        Ok((path, stamp.local_ino))
    }

    /// Replaces the old state.  The files must be on the disk.
    pub fn commit(self) -> io::Result<()> {
        let file = self.file.into_inner()?;
        file.sync_all()?;
        close(file)?;
        fs::rename(STATE_NEW, STATE)
    }
}
