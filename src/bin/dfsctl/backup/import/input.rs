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

use super::header::BLOCK;
use crate::files::report::{Failure, Outcome, Progress};

/// The most bytes that may follow the end of an archive, and zeros that may follow a stream.
pub const PADDING_MAX: u64 = 64 << 20;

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
    /// The program that has compressed the archive.
    pub compression: Option<&'static str>,
    progress: Progress,
}

impl<'a> Input<'a> {
    pub fn new(source: Source<'a>, progress: Progress) -> Input<'a> {
        Input {
            source,
            buffer: Vec::new(),
            start: 0,
            position: 0,
            crc: 0,
            compression: None,
            progress,
        }
    }

    /// The bytes that are read but not consumed.
    fn buffered(&self) -> &[u8] {
        self.buffer.get(self.start..).unwrap_or_default()
    }

    /// The next `len` bytes, or fewer at the end of the input.  They are not consumed.
    pub fn peek(&mut self, len: usize) -> Outcome<&[u8]> {
        while self.buffered().len() < len {
            self.buffer.drain(..std::mem::take(&mut self.start));
            self.progress.update(self.position);
            if (self.source)(&mut self.buffer)? == 0 {
                break;
            }
        }
        Ok(self.buffered().get(..len).unwrap_or(self.buffered()))
    }

    /// The number of bytes up to the next block.
    pub fn padding(&self) -> usize {
        (self.position.next_multiple_of(BLOCK as u64) - self.position) as usize
    }

    /// The next line, without its newline.  None if it has `max` bytes or more.
    pub fn line(&mut self, max: usize) -> Outcome<Option<&[u8]>> {
        let newline = self.peek(max)?.iter().position(|byte| *byte == b'\n');
        let line = self.consume(newline.map_or(max, |at| at + 1))?;
        Ok(line.strip_suffix(b"\n"))
    }

    /// Returns the next `len` bytes, and adds them to the position and the CRC.  Fails if the input
    /// ends before that.
    pub fn consume(&mut self, len: usize) -> Outcome<&[u8]> {
        let available = self.peek(len)?.len();
        if available < len {
            let size = self.position + available as u64;
            return Err(refused(format_args!("cut short after {size} bytes")));
        }
        let range = self.start..self.start + len;
        self.start = range.end;
        self.position += len as u64;
        let bytes = self.buffer.get(range).unwrap_or_default();
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        Ok(bytes)
    }
}

/// A fault of the archive as a whole.
pub fn refused(text: impl std::fmt::Display) -> Failure {
    Failure::Error(format!("archive: {text}"))
}
