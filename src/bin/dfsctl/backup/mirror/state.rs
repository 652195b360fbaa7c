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
//! A file whose stamp is unchanged is known to be equal.  Any other file is compared, so a missing
//! or damaged state costs only time.

use crate::backup::tree::Node;
use common::fs::Attr;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};

const STATE: &str = "state";
const STATE_NEW: &str = "state.new";
/// A longer path in a record means damage.
const PATH_MAX: u64 = 16 << 20;

/// Begins with the local and the source inode number.
type Stamp = [u64; 7];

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

pub struct State {
    old: Option<BufReader<File>>,
    /// The first record of `old` that the walk has not passed.
    next: Option<Record>,
    new: BufWriter<File>,
    /// The length of `new`, in bytes.
    len: u64,
}

/// Times are only tested for equality, so clocks need not agree.
fn stamp(node: &Node, local: &Attr) -> Stamp {
    let ctime = |attr: &Attr| (attr.ctime.sec as u64) << 30 | u64::from(attr.ctime.nsec);
    [
        local.ino.0,
        node.ino(),
        // A new link changes the ctime, and only regular files can be compared instead.
        if local.is_file() { ctime(local) } else { 0 },
        u64::from(local.uid) << 32 | u64::from(local.gid),
        u64::from(local.mode) << 32 | u64::from(local.mtime.nsec),
        node.attr.data_version,
        ctime(&node.attr),
    ]
}

impl Record {
    fn read(from: &mut impl Read) -> io::Result<Record> {
        let mut numbers = [[0; 8]; 8];
        from.read_exact(numbers.as_flattened_mut())?;
        let ([len, stamp @ ..], mut path) = (numbers.map(u64::from_le_bytes), Vec::new());
        from.take(len.min(PATH_MAX)).read_to_end(&mut path)?;
        Ok(Record { path, stamp })
    }

    fn is_before(&self, path: &[u8]) -> bool {
        let is_slash = |byte: &u8| *byte == b'/';
        self.path.split(is_slash).lt(path.split(is_slash))
    }
}

impl State {
    pub fn open() -> io::Result<State> {
        let new = BufWriter::new(File::create(STATE_NEW)?);
        let mut state = State {
            old: File::open(STATE).ok().map(BufReader::new),
            next: None,
            new,
            len: 0,
        };
        state.advance();
        Ok(state)
    }

    pub fn is_first_run(&self) -> bool {
        self.old.is_none()
    }

    fn advance(&mut self) {
        self.next = self.old.as_mut().and_then(|old| Record::read(old).ok());
    }

    /// Paths must come in the order of the walk.
    pub fn history(&mut self, path: &[u8], node: &Node, local: &Attr) -> History {
        while self.next.as_ref().is_some_and(|next| next.is_before(path)) {
            self.advance();
        }
        let stamp = stamp(node, local);
        match self.next.as_ref().filter(|next| next.path == path) {
            Some(next) if next.stamp == stamp => History::Unchanged,
            Some(next) if next.stamp[..2] == stamp[..2] => History::Related,
            _ => History::Unknown,
        }
    }

    /// Records that `local` is equal to `node`, unless it is not `exact`.  Returns the position of
    /// the record.
    pub fn add(&mut self, path: &[u8], node: &Node, local: &Attr, exact: bool) -> io::Result<u64> {
        let (position, mut stamp) = (self.len, stamp(node, local));
        if !exact {
            stamp[2..].fill(0);
        }
        for number in [path.len() as u64].iter().chain(&stamp) {
            self.new.write_all(&number.to_le_bytes())?;
        }
        self.new.write_all(path)?;
        self.len += (size_of::<u64>() + size_of::<Stamp>() + path.len()) as u64;
        Ok(position)
    }

    /// The path and the local inode number of a record that `add` has written.
    pub fn added(&mut self, position: u64) -> io::Result<(Vec<u8>, u64)> {
        self.new.flush()?;
        let mut file = File::open(STATE_NEW)?;
        file.seek(SeekFrom::Start(position))?;
        let Record { path, stamp } = Record::read(&mut file)?;
        Ok((path, stamp[0]))
    }

    /// Replaces the old state.  The files must be on the disk.
    pub fn commit(mut self) -> io::Result<()> {
        self.new.flush()?;
        self.new.get_ref().sync_all()?;
        fs::rename(STATE_NEW, STATE)
    }
}
