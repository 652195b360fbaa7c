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

//! Finds the ranges of a file whose bytes follow its headers in the archive.
//!
//! | format  | map of the ranges                                                        |
//! | ------- | ------------------------------------------------------------------------ |
//! | old GNU | type `S`: 4 ranges in the header, and 21 in each of the following blocks |
//! | pax 0.0 | records `GNU.sparse.offset` and `GNU.sparse.numbytes` in turn            |
//! | pax 0.1 | record `GNU.sparse.map`: offsets and lengths, separated by commas        |
//! | pax 1.0 | blocks before the data: a line each for the count, offsets and lengths   |

use super::header::{BLOCK, Header, unsigned};
use super::input::Input;
use super::pax::{Records, decimal};
use crate::files::reader::RANGES_MAX;
use crate::files::report::{Failure, Outcome};
use common::fs::{FILE_MAX, FsError};
use std::collections::VecDeque;
use std::ops::Range;

/// The most bytes of a line in format 1.0, which may be a comment.
const LINE_MAX: usize = 1024;
/// The bytes of an offset or a length in the old format.
const FIELD: usize = 12;

#[derive(Default)]
pub struct Layout {
    /// In ascending order, and not empty.
    pub ranges: VecDeque<Range<u64>>,
    /// The size of the file, with its holes.
    pub size: u64,
    /// The number of ranges in the map, with the empty ones.
    count: usize,
}

fn invalid() -> Failure {
    Failure::error("invalid sparse map")
}

/// Fails if a sparse map has too many ranges.  One more than `RANGES_MAX` is allowed, because
/// export adds an empty range after a final hole.
fn check_count(count: u64) -> Outcome {
    if count <= RANGES_MAX as u64 + 1 {
        Ok(())
    } else {
        Err(Failure::Error(format!(
            "too many sparse entries: the limit is {RANGES_MAX}"
        )))
    }
}

impl Layout {
    /// Reads the map, if the file has one.  `stored` is the size that its headers give.
    pub fn read(
        input: &mut Input<'_>,
        header: &Header,
        records: &Records,
        mut stored: u64,
    ) -> Outcome<Layout> {
        let mut layout = Layout::default();
        let real_size = records.number("GNU.sparse.realsize")?;
        let real_size = real_size.or(records.number("GNU.sparse.size")?);
        let version = ["GNU.sparse.major", "GNU.sparse.minor"].map(|key| records.get(key));
        let is_sparse = records.iter().any(|r| r.0.starts_with(b"GNU.sparse."));
        layout.size = match (header.type_flag(), version, real_size) {
            (b'S', ..) => layout.read_old(input, header)?,
            _ if !is_sparse => layout.push(Some(0), Some(stored)).map(|()| stored)?,
            (_, [Some(b"1"), Some(b"0")], Some(size)) => {
                let map_size = layout.read_lines(input, stored)?;
                stored -= map_size;
                size
            }
            (_, [None | Some(b"0"), _], Some(size)) => {
                layout.read_records(records).map(|()| size)?
            }
            _ => return Err(Failure::error("unknown sparse format")),
        };
        if layout.size > FILE_MAX {
            return Err(Failure::error(FsError::TooBig));
        }
        let total: u64 = layout.ranges.iter().map(|r| r.end - r.start).sum();
        if total == stored && layout.end() <= layout.size {
            Ok(layout)
        } else {
            Err(invalid())
        }
    }

    fn end(&self) -> u64 {
        self.ranges.back().map_or(0, |range| range.end)
    }

    /// Adds one entry of the sparse map; an empty one is only counted.  Fails if a number is
    /// missing, or if the range begins before the end of the previous one.
    fn push(&mut self, offset: Option<u64>, length: Option<u64>) -> Outcome {
        let (offset, length) = offset.zip(length).ok_or_else(invalid)?;
        self.count += 1;
        check_count(self.count as u64)?;
        match offset.checked_add(length) {
            _ if length == 0 => {}
            Some(end) if offset >= self.end() => self.ranges.push_back(offset..end),
            _ => return Err(invalid()),
        }
        Ok(())
    }

    /// Reads a sparse map in the old GNU format, from the header and the blocks that continue it.
    /// Returns the size of the file.
    fn read_old(&mut self, input: &mut Input<'_>, header: &Header) -> Outcome<u64> {
        let gnu = header.as_gnu();
        let gnu = gnu.ok_or_else(|| Failure::error("unknown sparse format"))?;
        for entry in gnu.sparse.iter().take_while(|entry| !entry.is_empty()) {
            self.push(unsigned(&entry.offset), unsigned(&entry.numbytes))?;
        }
        let mut is_continued = gnu.isextended != [0];
        while is_continued {
            let (entries, rest) = input.consume(BLOCK)?.as_chunks::<{ 2 * FIELD }>();
            for entry in entries.iter().take_while(|entry| !entry.starts_with(b"\0")) {
                let (offset, length) = entry.split_at(FIELD);
                self.push(unsigned(offset), unsigned(length))?;
            }
            is_continued = !rest.starts_with(b"\0");
        }
        unsigned(&gnu.realsize).ok_or_else(invalid)
    }

    /// Reads a sparse map from pax records, in GNU's format 0.1 (one list) or 0.0 (pairs of
    /// records).
    fn read_records(&mut self, records: &Records) -> Outcome {
        if let Some(map) = records.get("GNU.sparse.map") {
            let mut numbers = map.split(|byte| *byte == b',').map(decimal);
            while let Some(offset) = numbers.next() {
                self.push(offset, numbers.next().flatten())?;
            }
            return Ok(());
        }
        let mut offset = None;
        for (key, value) in records.iter() {
            match key {
                b"GNU.sparse.offset" => offset = decimal(value),
                b"GNU.sparse.numbytes" => self.push(offset.take(), decimal(value))?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads a sparse map in GNU's format 1.0: lines of numbers before the data.  Returns the size
    /// of the map with its padding, which is at most `stored`.
    fn read_lines(&mut self, input: &mut Input<'_>, stored: u64) -> Outcome<u64> {
        let start = input.position;
        let mut next = || loop {
            let line = input.line(LINE_MAX)?.ok_or_else(invalid)?;
            if !line.starts_with(b"#") {
                return Ok(decimal(line));
            }
        };
        let count = next()?.ok_or_else(invalid)?;
        check_count(count)?;
        for _ in 0..count {
            self.push(next()?, next()?)?;
        }
        input.consume(input.padding())?;
        let size = input.position - start;
        (size <= stored).then_some(size).ok_or_else(invalid)
    }
}
