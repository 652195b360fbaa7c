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

//! Reads the members of a tar archive, in any of the formats that tar-core knows.

use super::input::{refused, Input};
use super::member::{Defaults, Member};
use crate::backup::writer::is_zero;
use crate::files::reader::RANGES_MAX;
use crate::files::report::Outcome;
use common::fs::IO_MAX;
use std::collections::VecDeque;
use tar_core::parse::{Limits, ParseError, ParseEvent, Parser};
use tar_core::{EntryType, Header, PaxExtensions, SparseEntry, HEADER_SIZE};

/// The most bytes of one member's extended headers, and of all its headers with its sparse map.
const EXTENDED_MAX: u32 = 4 << 20;
const HEADERS_MAX: usize = 8 << 20;
const PATH_MAX: u32 = 64 << 10;
/// The most zeros that may fill the last record.
const PADDING_MAX: u64 = 64 << 20;

/// The first bytes of compressed files, each with the program that decompresses them.
const COMPRESSED: [(&[u8], &str); 6] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x1f\x9d", "compress"),
    (b"BZh", "bzip2"),
    (b"\xfd7zXZ", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\x04\x22\x4d\x18", "lz4"),
];

pub struct Tar<'a> {
    pub input: Input<'a>,
    parser: Parser,
    defaults: Defaults,
    /// The parts of the current member that are still to be read.
    ranges: VecDeque<SparseEntry>,
}

impl<'a> Tar<'a> {
    pub fn new(mut input: Input<'a>) -> Outcome<Tar<'a>> {
        while input.buffered().len() < HEADER_SIZE && input.read_more()? {}
        check_start(input.buffered())?;
        let mut parser = Parser::new(Limits {
            max_metadata_size: EXTENDED_MAX,
            max_path_len: Some(PATH_MAX),
            max_sparse_entries: RANGES_MAX + 1,
            ..Limits::default()
        });
        // tar-core takes a time before 1970 for an error.  `Member` checks the values instead.
        parser.set_ignore_pax_errors(true);
        Ok(Tar {
            input,
            parser,
            defaults: Defaults::default(),
            ranges: VecDeque::new(),
        })
    }

    /// Skips the rest of the current member, and returns the next.  `crc` is set to the CRC of all
    /// bytes before its headers.
    pub fn next(&mut self, crc: &mut u32) -> Outcome<Option<Member>> {
        loop {
            while self.data()?.is_some() {}
            let position = self.input.position.next_multiple_of(HEADER_SIZE as u64);
            self.input
                .consume((position - self.input.position) as usize)?;
            *crc = self.input.crc;
            let damaged = |text: &dyn std::fmt::Display| {
                refused(format_args!("header at byte {position}: {text}"))
            };
            let (bytes, patched) = (
                self.input.buffered(),
                with_sparse_size(self.input.buffered()),
            );
            let event = self.parser.parse(patched.as_deref().unwrap_or(bytes));
            let (consumed, entry, sparse) = match event.map_err(|e| damaged(&explain(e)))? {
                ParseEvent::NeedData { .. } if bytes.len() >= HEADERS_MAX => {
                    return Err(damaged(&format_args!("longer than {HEADERS_MAX} bytes")));
                }
                // In a sparse map, the number that tar-core asks for may be buffered already.
                ParseEvent::NeedData { .. } => {
                    self.input.require(bytes.len() + 1)?;
                    continue;
                }
                ParseEvent::End { .. } => return self.check_padding().map(|()| None),
                // tar-core would skip it, and with it a member whose header was wiped.
                _ if bytes.get(..HEADER_SIZE).is_some_and(is_zero) => {
                    return Err(damaged(&"only zeros"));
                }
                ParseEvent::GlobalExtensions { consumed, pax_data } => {
                    self.defaults
                        .update(pax_data)
                        .map_err(|f| f.at("archive"))?;
                    self.input.consume(consumed)?;
                    continue;
                }
                ParseEvent::Entry { consumed, entry } => (consumed, entry, None),
                ParseEvent::SparseEntry {
                    consumed,
                    entry,
                    sparse_map,
                    real_size,
                } => (consumed, entry, Some((sparse_map, real_size))),
            };
            let is_label = entry.entry_type == EntryType::Other(b'V');
            let parsed = (!is_label).then(|| Member::parse(&entry, sparse, &self.defaults));
            self.input.consume(consumed)?;
            if let Some((member, ranges)) = parsed.transpose()? {
                self.ranges = ranges.into_iter().filter(|r| r.length > 0).collect();
                return Ok(Some(member));
            }
        }
    }

    /// The next bytes of the current member, with their offset in the file.
    pub fn data(&mut self) -> Outcome<Option<(u64, &[u8])>> {
        let Some(SparseEntry { offset, length }) = self.ranges.pop_front() else {
            return Ok(None);
        };
        let len = length.min(IO_MAX as u64);
        if len < length {
            let (offset, length) = (offset + len, length - len);
            self.ranges.push_front(SparseEntry { offset, length });
        }
        Ok(Some((offset, self.input.consume(len as usize)?)))
    }

    /// Reads to the end of the input.  Zeroed headers must not pass for the end of the archive.
    fn check_padding(&mut self) -> Outcome {
        let end = self.input.position;
        loop {
            let len = self.input.buffered().len();
            if !is_zero(self.input.consume(len)?) || self.input.position - end > PADDING_MAX {
                let text =
                    format_args!("data after its end at byte {end}: damaged or concatenated");
                return Err(refused(text));
            }
            if !self.input.read_more()? {
                return Ok(());
            }
        }
    }
}

/// Fails unless `bytes` can begin an archive.
fn check_start(bytes: &[u8]) -> Outcome {
    let is_valid = |header: &Header| header.is_empty() || header.verify_checksum().is_ok();
    let compressed = COMPRESSED
        .iter()
        .find(|(magic, _)| bytes.starts_with(magic));
    let text = match (header_at(bytes, 0).map(is_valid), compressed) {
        (Some(true), _) => return Ok(()),
        (_, Some((_, program))) => format!("compressed: pipe it through {program} -d"),
        (Some(false), _) => "not in tar format".into(),
        (None, _) if bytes.is_empty() => "the input is empty".into(),
        (None, _) => "cut short, or not in tar format".into(),
    };
    Err(refused(text))
}

fn header_at(bytes: &[u8], at: usize) -> Option<&Header> {
    Some(Header::from_bytes(bytes.get(at..)?.first_chunk()?))
}

/// tar-core subtracts a sparse map of format 1.0 from the size in the ustar header, which is 0 if a
/// pax record has the size, as from 8 GiB on.  For such a member, returns a copy of `bytes` with the
/// largest size in that header.  The pax record still overrides it.
fn with_sparse_size(bytes: &[u8]) -> Option<Vec<u8>> {
    let extended = header_at(bytes, 0).filter(|h| h.entry_type() == EntryType::XHeader)?;
    let len = u32::try_from(extended.entry_size().ok()?).ok()? as usize;
    let records = bytes.get(HEADER_SIZE..)?.get(..len)?;
    let has = |key: &[u8]| {
        let mut records = PaxExtensions::new(records).map_while(Result::ok);
        records.any(|record| record.key_bytes() == key)
    };
    (has(b"GNU.sparse.major") && has(b"size")).then_some(())?;
    let at = HEADER_SIZE + len.next_multiple_of(HEADER_SIZE);
    let mut header = *header_at(bytes, at).filter(|h| h.verify_checksum().is_ok())?;
    header.set_size_small(u32::MAX);
    header.set_checksum();
    Some(
        [
            bytes.get(..at)?,
            header.as_bytes(),
            bytes.get(at + HEADER_SIZE..)?,
        ]
        .concat(),
    )
}

fn explain(error: ParseError) -> String {
    match error {
        ParseError::Header(_) => "damaged".into(),
        ParseError::MetadataTooLarge { limit, .. } => format!("longer than {limit} bytes"),
        ParseError::PathTooLong { limit, .. } => format!("path longer than {limit} bytes"),
        // The text may quote a line of the archive.
        other => other.to_string().chars().take(100).collect(),
    }
}
