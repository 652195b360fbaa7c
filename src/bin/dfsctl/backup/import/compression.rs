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

//! Decompresses the input, if it is compressed.
//!
//! The input may be any sequence of streams, with zeros between and after them.  Its end is
//! reported only after the last checksum has matched.
//!
//! | format | first bytes                       | checksum of the data              |
//! | ------ | --------------------------------- | --------------------------------- |
//! | gzip   | `1f 8b`                           | always                            |
//! | bzip2  | `BZh`                             | always                            |
//! | xz     | `fd 7zXZ 00`                      | unless made with `--check=none`   |
//! | zstd   | `28 b5 2f fd`                     | unless made with `--no-check`     |
//! |        | `5? 2a 4d 18`, a skippable frame  |                                   |
//! | lzma   | none: a plausible 13-byte header  | never                             |

use super::header::{BLOCK, Header};
use super::input::{PADDING_MAX, refused};
use crate::files::report::{Failure, Outcome};
use bzip2::bufread::BzDecoder;
use common::fs::IO_MAX;
use flate2::bufread::GzDecoder;
use lzma_rust2::{LzmaReader, XzReader};
use ruzstd::decoding::errors::FrameDecoderError;
use ruzstd::decoding::{FrameDecoder, StreamingDecoder};
use std::cell::Cell;
use std::io::{self, BufRead, ErrorKind, Read};
use std::rc::Rc;

/// The largest window or dictionary.  It is also the default limit of zstd(1).
const WINDOW_MAX: u32 = 128 << 20;
/// The memory limit of the LZMA decoders in KiB: `WINDOW_MAX` plus 8 MiB for their tables.
const LZMA_MEMORY_MAX: u32 = (WINDOW_MAX >> 10) + (8 << 10);
/// The compressed bytes that are read at a time.
const READ_SIZE: u64 = 128 << 10;

/// The first bytes of the formats that are only recognized, each with its program.
const UNSUPPORTED: [(&[u8], &str); 5] = [
    (b"\x1f\x9d", "compress"),
    (b"\x04\x22\x4d\x18", "lz4"),
    (b"\x02\x21\x4c\x18", "lz4"),
    (b"LZIP", "lzip"),
    (b"\x89LZO", "lzop"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Gzip,
    Bzip2,
    Xz,
    Zstd,
    Lzma,
}

pub struct Decompressor {
    /// The format of the current stream; None if the input is not compressed.
    pub format: Option<Format>,
    /// None after the end of the input.
    stream: Option<Box<dyn Stream>>,
    status: Rc<Status>,
}

/// What has happened to the input.  The errors of the libraries do not tell that reliably.
#[derive(Default)]
struct Status {
    bytes_read: Cell<u64>,
    has_ended: Cell<bool>,
    error: Cell<Option<io::Error>>,
}

/// The undecoded input, with lookahead.
struct Raw {
    file: Box<dyn Read>,
    buffer: Vec<u8>,
    /// The consumed bytes at the start of `buffer`.
    start: usize,
    status: Rc<Status>,
}

trait Stream: Read {
    /// Returns the input after the end of the stream.
    fn finish(self: Box<Self>) -> io::Result<Raw>;
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Format::Gzip => "gzip",
            Format::Bzip2 => "bzip2",
            Format::Xz => "xz",
            Format::Zstd => "zstd",
            Format::Lzma => "lzma",
        }
    }

    /// Recognizes the compression format by the first bytes of a stream.
    fn of(start: &[u8]) -> Option<Format> {
        match start {
            [0x1f, 0x8b, ..] => Some(Format::Gzip),
            [b'B', b'Z', b'h', ..] => Some(Format::Bzip2),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Format::Xz),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Format::Zstd),
            _ if skippable_size(start).is_some() => Some(Format::Zstd),
            _ => is_lzma(start).then_some(Format::Lzma),
        }
    }
}

/// The program that has compressed the data that begins with `start`, if any has.
pub fn compressor(start: &[u8]) -> Option<&'static str> {
    let mut unsupported = UNSUPPORTED.iter();
    let found = unsupported.find(|(magic, _)| start.starts_with(magic));
    let found = found.map(|(_, program)| *program);
    found.or_else(|| Format::of(start).map(Format::name))
}

/// The size of a skippable frame of zstd, with its header.
fn skippable_size(start: &[u8]) -> Option<u64> {
    match *start {
        [0x50..=0x5f, 0x2a, 0x4d, 0x18, a, b, c, d, ..] => {
            Some(8 + u64::from(u32::from_le_bytes([a, b, c, d])))
        }
        _ => None,
    }
}

/// Whether `start` looks like the legacy lzma format, which has no magic number.  Its header has
/// the properties, the dictionary size and the data size.  A zero follows it.
fn is_lzma(start: &[u8]) -> bool {
    let Some(&[properties, a, b, c, d, ref size @ .., 0]) = start.first_chunk::<14>() else {
        return false;
    };
    let dictionary = u32::from_le_bytes([a, b, c, d]);
    let size = u64::from_le_bytes(*size);
    properties < 9 * 5 * 5
        && dictionary != 0
        && dictionary.is_multiple_of(2048)
        && (size == u64::MAX || (1..1 << 48).contains(&size))
}

impl Decompressor {
    /// Detects by its first bytes whether `file` is compressed.  Other input is passed on as it is.
    pub fn open(file: Box<dyn Read>) -> Outcome<Decompressor> {
        let mut this = Decompressor {
            format: None,
            stream: None,
            status: Rc::default(),
        };
        let mut raw = Raw {
            file,
            buffer: Vec::new(),
            start: 0,
            status: this.status.clone(),
        };
        let start = raw.peek(BLOCK).map_err(|e| this.explain(e))?;
        // The name of the first member may look like a magic number.
        if Header::parse(start).is_some() || Format::of(start).is_none() {
            this.stream = Some(Box::new(raw));
        } else {
            this.next_stream(raw)?;
        }
        Ok(this)
    }

    /// Appends at most `IO_MAX` bytes, and returns their number; 0 at the verified end.
    pub fn read(&mut self, buffer: &mut Vec<u8>) -> Outcome<usize> {
        buffer.reserve(IO_MAX);
        while let Some(mut stream) = self.stream.take() {
            let read = stream.by_ref().take(IO_MAX as u64).read_to_end(buffer);
            let len = read.map_err(|e| self.explain(e))?;
            if len == IO_MAX {
                self.stream = Some(stream);
            } else {
                let raw = stream.finish().map_err(|e| self.explain(e))?;
                self.next_stream(raw)?;
            }
            if len > 0 {
                return Ok(len);
            }
        }
        Ok(0)
    }

    /// Skips padding, and opens the next stream unless the input ends.
    fn next_stream(&mut self, mut raw: Raw) -> Outcome {
        let mut zeros = 0;
        loop {
            let position = raw.position();
            let start = raw.peek(BLOCK).map_err(|e| self.explain(e))?;
            let format = Format::of(start);
            let skippable = skippable_size(start);
            let padding = start.iter().take_while(|byte| **byte == 0).count();
            if start.is_empty() {
                return Ok(());
            } else if padding > 0 && zeros < PADDING_MAX {
                raw.consume(padding);
                zeros += padding as u64;
                continue;
            } else if let Some(size) = skippable {
                self.format = format;
                raw.skip(size).map_err(|e| self.explain(e))?;
                continue;
            }
            let Some(format) = format else {
                let last = self.format.map_or("", Format::name);
                let text = format!("{last}: data after its end at byte {position}");
                return Err(refused(text));
            };
            self.format = Some(format);
            self.stream = Some(open_stream(format, raw).map_err(|e| self.explain(e))?);
            return Ok(());
        }
    }

    /// Turns a decoder's error into a message.  The libraries do not reliably tell a read error or
    /// truncated input from damage, so this consults what `Status` has recorded.
    fn explain(&self, error: io::Error) -> Failure {
        let (format, error) = match (self.format, self.status.error.take()) {
            (Some(format), None) => (format.name(), error),
            (_, of_file) => return Failure::error(of_file.unwrap_or(error)).at("stdin"),
        };
        let text = if error.kind() == ErrorKind::OutOfMemory {
            let limit = WINDOW_MAX >> 20;
            format!("needs a window of more than {limit} MiB: decompress it to a file first")
        } else if self.status.has_ended.get() {
            format!("cut short after {} bytes", self.status.bytes_read.get())
        } else {
            format!("damaged: {:.100}", error.to_string())
        };
        refused(format_args!("{format}: {text}"))
    }
}

/// Starts the decoder for one compressed stream.  The window of xz, lzma and zstd is limited.
fn open_stream(format: Format, raw: Raw) -> io::Result<Box<dyn Stream>> {
    Ok(match format {
        Format::Gzip => Box::new(GzDecoder::new(raw)),
        Format::Bzip2 => Box::new(BzDecoder::new(raw)),
        Format::Xz => Box::new(XzReader::new_mem_limit(raw, false, LZMA_MEMORY_MAX)),
        Format::Lzma => Box::new(LzmaReader::new_mem_limit(raw, LZMA_MEMORY_MAX, None)?),
        Format::Zstd => match StreamingDecoder::new_with_max_window_size(raw, WINDOW_MAX.into()) {
            Ok(decoder) => Box::new(Zstd { decoder, size: 0 }),
            Err(FrameDecoderError::WindowSizeTooBig { .. }) => Err(ErrorKind::OutOfMemory)?,
            Err(e) => Err(io::Error::other(e))?,
        },
    })
}

impl Stream for Raw {
    fn finish(self: Box<Self>) -> io::Result<Raw> {
        Ok(*self)
    }
}

impl Stream for GzDecoder<Raw> {
    fn finish(self: Box<Self>) -> io::Result<Raw> {
        Ok(self.into_inner())
    }
}

impl Stream for BzDecoder<Raw> {
    fn finish(self: Box<Self>) -> io::Result<Raw> {
        Ok(self.into_inner())
    }
}

impl Stream for XzReader<Raw> {
    fn finish(self: Box<Self>) -> io::Result<Raw> {
        Ok(self.into_inner())
    }
}

impl Stream for LzmaReader<Raw> {
    /// Returns the input, after putting back the bytes that the decoder has read but not used.
    fn finish(self: Box<Self>) -> io::Result<Raw> {
        let (mut raw, unused) = self.into_parts();
        raw.buffer.splice(..std::mem::take(&mut raw.start), unused);
        Ok(raw)
    }
}

/// One frame.  ruzstd leaves it to its caller to compare the checksum and the size.
struct Zstd {
    decoder: StreamingDecoder<Raw, FrameDecoder>,
    size: u64,
}

impl Read for Zstd {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.decoder.read(buffer)?;
        self.size += len as u64;
        Ok(len)
    }
}

impl Stream for Zstd {
    /// Checks the frame's checksum and size, which ruzstd does not do, and returns the input.
    fn finish(self: Box<Self>) -> io::Result<Raw> {
        let (raw, frame) = self.decoder.into_parts();
        let stored = frame.get_checksum_from_data();
        if stored.is_some() && stored != frame.get_calculated_checksum() {
            return Err(io::Error::other("wrong checksum"));
        }
        // A size of 0 means that the header has none.
        if [0, self.size].contains(&frame.content_size()) {
            Ok(raw)
        } else {
            Err(io::Error::other("wrong size"))
        }
    }
}

impl Raw {
    fn buffered(&self) -> &[u8] {
        self.buffer.get(self.start..).unwrap_or_default()
    }

    fn position(&self) -> u64 {
        self.status.bytes_read.get() - self.buffered().len() as u64
    }

    /// The next `len` bytes, or fewer at the end of the input.  They are not consumed.
    fn peek(&mut self, len: usize) -> io::Result<&[u8]> {
        if self.buffered().len() < len {
            self.buffer.drain(..std::mem::take(&mut self.start));
            let mut file = self.file.by_ref().take(READ_SIZE);
            self.status.record(file.read_to_end(&mut self.buffer))?;
        }
        Ok(self.buffered().get(..len).unwrap_or(self.buffered()))
    }

    fn skip(&mut self, len: u64) -> io::Result<()> {
        if io::copy(&mut self.by_ref().take(len), &mut io::sink())? == len {
            Ok(())
        } else {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }
}

impl Status {
    /// Counts the bytes of a successful read.  An error is kept for `Decompressor::explain`, and
    /// the decoder gets only a placeholder.
    fn record(&self, read: io::Result<usize>) -> io::Result<usize> {
        match read {
            Ok(len) => {
                self.bytes_read.update(|bytes| bytes + len as u64);
                Ok(len)
            }
            Err(e) => {
                self.error.set(Some(e));
                Err(ErrorKind::Other.into())
            }
        }
    }
}

impl BufRead for Raw {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.peek(1)?.is_empty() {
            self.status.has_ended.set(true);
        }
        Ok(self.buffered())
    }

    fn consume(&mut self, len: usize) {
        self.start += len;
    }
}

impl Read for Raw {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(buffer)?;
        self.consume(len);
        Ok(len)
    }
}
