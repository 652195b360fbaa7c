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

//! The model of one file's data.  Each write repeats one byte, so the data are a few runs.

use super::linearize::Model;
use std::fmt;
use std::ops::Range;

/// `len` copies of `byte`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Run {
    pub byte: u8,
    pub len: u64,
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}*{:#04x}", self.len, self.byte)
    }
}

/// No run is empty, and adjacent runs have different bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct File(Vec<Run>);

#[derive(Debug, Clone)]
pub enum FileOp {
    /// A write at this offset.
    Write(Run, u64),
    /// A write at this offset that stores only these parts of its run, and none beyond the end.
    Masked(Run, u64, Vec<Range<u64>>),
    /// An append, and the offset that it has reported.
    Append(Run, Option<u64>),
    Truncate(u64),
    /// The empty file gets these data from a snapshot.
    Adopt(File),
    Size(u64),
    Read(File),
}

impl File {
    pub fn from_bytes(bytes: &[u8]) -> File {
        let run = |run: &[u8]| Run {
            byte: run[0],
            len: run.len() as u64,
        };
        File(bytes.chunk_by(u8::eq).map(run).collect())
    }

    fn size(&self) -> u64 {
        self.0.iter().map(|run| run.len).sum()
    }

    fn push(&mut self, byte: u8, len: u64) {
        match self.0.last_mut() {
            _ if len == 0 => {}
            Some(last) if last.byte == byte => last.len += len,
            _ => self.0.push(Run { byte, len }),
        }
    }

    /// Appends the bytes that `source` has between the offsets `from` and `to`.
    fn copy(&mut self, source: &File, from: u64, to: u64) {
        let mut at = 0;
        for run in &source.0 {
            self.push(run.byte, to.min(at + run.len).saturating_sub(from.max(at)));
            at += run.len;
        }
    }

    fn resized(&self, size: u64) -> File {
        let mut file = File::default();
        file.copy(self, 0, size);
        file.push(0, size.saturating_sub(self.size()));
        file
    }

    fn written(&self, run: Run, offset: u64) -> File {
        let mut file = self.resized(offset);
        file.push(run.byte, run.len);
        file.copy(self, offset + run.len, u64::MAX);
        file
    }

    fn merged(&self, byte: u8, offset: u64, parts: &[Range<u64>]) -> File {
        let store = |file: File, part: &Range<u64>| {
            let len = part.end - part.start;
            file.written(Run { byte, len }, offset + part.start)
        };
        parts.iter().fold(self.clone(), store).resized(self.size())
    }
}

impl Model for File {
    type Op = FileOp;

    fn step(&self, op: &FileOp) -> Option<File> {
        match *op {
            FileOp::Write(run, offset) => Some(self.written(run, offset)),
            FileOp::Masked(run, offset, ref parts) => Some(self.merged(run.byte, offset, parts)),
            FileOp::Append(_, Some(offset)) if offset != self.size() => None,
            FileOp::Append(run, _) => Some(self.written(run, self.size())),
            FileOp::Truncate(size) => Some(self.resized(size)),
            FileOp::Adopt(ref data) => (self.size() == 0).then(|| data.clone()),
            FileOp::Size(size) => (size == self.size()).then(|| self.clone()),
            FileOp::Read(ref data) => (data == self).then(|| self.clone()),
        }
    }

    fn is_read_only(op: &FileOp) -> bool {
        matches!(op, FileOp::Size(_) | FileOp::Read(_))
    }
}
