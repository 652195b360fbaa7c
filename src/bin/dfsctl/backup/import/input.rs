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

//! The bytes of an archive: a buffer that knows its position and the CRC of what was consumed.

use crate::files::report::{Failure, Outcome, Progress};
use common::fs::IO_MAX;
use std::io::{self, Read};

/// Appends the next bytes of the archive, at most `IO_MAX`, and returns their number; 0 at its end.
pub type Source<'a> = Box<dyn FnMut(&mut Vec<u8>) -> Outcome<usize> + 'a>;

pub struct Input<'a> {
    source: Source<'a>,
    buffer: Vec<u8>,
    /// The consumed bytes at the start of `buffer`.
    start: usize,
    /// The number and the CRC of all consumed bytes.
    pub position: u64,
    pub crc: u32,
    progress: Progress,
}

pub fn read_stdin(buffer: &mut Vec<u8>) -> Outcome<usize> {
    buffer.reserve(IO_MAX);
    let read = io::stdin().take(IO_MAX as u64).read_to_end(buffer);
    read.map_err(|e| Failure::error(e).at("stdin"))
}

impl<'a> Input<'a> {
    pub fn new(source: Source<'a>, progress: Progress) -> Input<'a> {
        Input {
            source,
            buffer: Vec::new(),
            start: 0,
            position: 0,
            crc: 0,
            progress,
        }
    }

    /// The bytes that are read but not consumed.
    pub fn buffered(&self) -> &[u8] {
        self.buffer.get(self.start..).unwrap_or_default()
    }

    /// Reads more bytes; false at the end of the input.
    pub fn read_more(&mut self) -> Outcome<bool> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        self.progress.update(self.position);
        Ok((self.source)(&mut self.buffer)? > 0)
    }

    /// Reads until `len` bytes are buffered.
    pub fn require(&mut self, len: usize) -> Outcome {
        while self.buffered().len() < len {
            if !self.read_more()? {
                let size = self.position + self.buffered().len() as u64;
                return Err(refused(format_args!("cut short after {size} bytes")));
            }
        }
        Ok(())
    }

    pub fn consume(&mut self, len: usize) -> Outcome<&[u8]> {
        self.require(len)?;
        let range = self.start..self.start + len;
        (self.start, self.position) = (range.end, self.position + len as u64);
        let bytes = self.buffer.get(range).unwrap_or_default();
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        Ok(bytes)
    }
}

/// A fault of the archive as a whole.
pub fn refused(text: impl std::fmt::Display) -> Failure {
    Failure::Error(format!("archive: {text}"))
}
