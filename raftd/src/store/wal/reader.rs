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

//! Reads and verifies the records of a segment.

use super::record::{Base, HEADER_LEN, Kind, MAGIC, Mark, RecordHeader, SEGMENT_HEADER};
use super::segment::Segment;
use crate::util::invalid;
use std::io;
use std::ops::Range;

/// Default read-ahead of a cursor, in bytes.
const WINDOW: u64 = 1 << 20;
/// Read-ahead when reading entries, whose payloads are skipped.
const READ_AHEAD: u64 = 64 << 10;
/// Bytes that one call of `Segment::check` verifies.
const CHECK: u64 = 1 << 20;

/// The index of an entry, and the offset of its record in a segment.
#[derive(Clone, Copy, Debug)]
pub struct EntryPos {
    pub index: u64,
    pub offset: u64,
}

/// How far the scrub has verified a segment.
#[derive(Clone, Copy)]
pub struct ScrubPos {
    pub at: u64,
    /// The chain checksum of the previous record, if known.
    chain: Option<u32>,
}

impl Default for ScrubPos {
    fn default() -> ScrubPos {
        ScrubPos {
            at: SEGMENT_HEADER,
            chain: None,
        }
    }
}

impl Segment {
    /// Verifies the bodies and the chain of about CHECK bytes of records, bypassing the page cache.
    /// Returns where to continue, or None when the record at offset `last` has been verified.
    pub fn check(&self, from: ScrubPos, last: u64) -> io::Result<Option<ScrubPos>> {
        let mut cursor = SegmentCursor::new(self);
        cursor.direct = true;
        let ScrubPos { mut at, mut chain } = from;
        while at <= last && at - from.at < CHECK {
            let Some((head, _)) = cursor.record(at, |head| follows(head, chain))? else {
                self.note_damage();
                return Err(invalid(format!("{self}: checksum mismatch at offset {at}")));
            };
            at = head.next(at);
            chain = Some(head.chain);
        }
        Ok((at <= last).then_some(ScrubPos { at, chain }))
    }

    /// Passes the verified body of each entry in `range` to `each`, until that returns false.  The
    /// entries must be contiguous from `from`, where the search starts, to the end of `range`.
    pub fn entries(
        &self,
        from: EntryPos,
        range: Range<u64>,
        mut each: impl FnMut(EntryPos, &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut cursor = SegmentCursor::new(self);
        cursor.window = READ_AHEAD;
        let mut pos = from;
        let mut chain = None;
        while pos.index < range.end {
            let at = pos.offset;
            let index = pos.index;
            let damaged = || self.damaged(pos);
            let head = cursor.head(at)?.filter(|head| follows(head, chain));
            let head = head.ok_or_else(damaged)?;
            if head.kind == Kind::Entry {
                if head.index != index {
                    return Err(damaged());
                }
                if index >= range.start {
                    let body = cursor.body(at, &head)?.ok_or_else(damaged)?;
                    if !each(pos, body)? {
                        break;
                    }
                }
                pos.index += 1;
            }
            pos.offset = head.next(at);
            chain = Some(head.chain);
        }
        Ok(())
    }

    /// Marks the log as damaged, and returns the error for the corrupt entry at `pos`.
    fn damaged(&self, pos: EntryPos) -> io::Error {
        self.note_damage();
        let EntryPos { index, offset } = pos;
        let text = format!("{self}: entry {index}: checksum mismatch at offset {offset}");
        invalid(text)
    }
}

/// Whether `head` follows the header whose checksum is `chain`, where that is known.
fn follows(head: &RecordHeader, chain: Option<u32>) -> bool {
    chain.is_none_or(|chain| head.follows(chain))
}

/// A buffered reader of one segment's records.
pub(super) struct SegmentCursor<'a> {
    segment: &'a Segment,
    window: u64,
    /// Reads bypass the page cache.
    direct: bool,
    buf: Vec<u8>,
    start: u64,
}

impl<'a> SegmentCursor<'a> {
    pub fn new(segment: &'a Segment) -> SegmentCursor<'a> {
        SegmentCursor {
            segment,
            window: WINDOW,
            direct: false,
            buf: Vec::new(),
            start: 0,
        }
    }

    /// `len` bytes at offset `at`, or None if they are not within the segment.
    fn get(&mut self, at: u64, len: usize) -> io::Result<Option<&[u8]>> {
        let size = self.segment.size();
        let Some(end) = at.checked_add(len as u64).filter(|end| *end <= size) else {
            return Ok(None);
        };
        if at < self.start || end > self.start + self.buf.len() as u64 {
            let want = (len as u64).max(self.window).min(size - at);
            if self.direct {
                self.buf = self.segment.read_direct(at, want as usize)?;
            } else {
                self.buf.resize(want as usize, 0);
                self.segment.read_exact_at(&mut self.buf, at)?;
            }
            self.start = at;
        }
        let from = (at - self.start) as usize;
        Ok(self.buf.get(from..from + len))
    }

    /// The record header at offset `at`, if it is well-formed.  Its checksums are not verified.
    fn head(&mut self, at: u64) -> io::Result<Option<RecordHeader>> {
        let salt = self.segment.salt();
        let bytes = self.get(at, HEADER_LEN)?;
        Ok(bytes.and_then(|bytes| RecordHeader::decode(bytes, salt)))
    }

    /// The body of the record at offset `at`, if its checksum matches.
    fn body(&mut self, at: u64, head: &RecordHeader) -> io::Result<Option<&[u8]>> {
        let body = self.get(at + HEADER_LEN as u64, head.len as usize)?;
        Ok(body.filter(|b| crc32c::crc32c(b) == head.crc))
    }

    /// The header and body of the record at offset `at`, if `is_wanted` and intact.
    pub fn record(
        &mut self,
        at: u64,
        is_wanted: impl FnOnce(&RecordHeader) -> bool,
    ) -> io::Result<Option<(RecordHeader, &[u8])>> {
        match self.head(at)?.filter(is_wanted) {
            Some(head) => Ok(self.body(at, &head)?.map(|body| (head, body))),
            None => Ok(None),
        }
    }

    /// The segment's base record, which links it to the previous segment; None if invalid.
    pub fn base(&mut self) -> io::Result<Option<(RecordHeader, Base)>> {
        let record = self.record(SEGMENT_HEADER, |head| head.kind == Kind::Base)?;
        let base = record.and_then(|(head, body)| Some((head, Base::decode(body)?)));
        Ok(base.filter(|(head, base)| head.follows(base.prev_chain)))
    }

    /// The first durability marker that starts in `range`.  Its link to the previous record is not
    /// checked, so it can be found beyond damage.
    pub fn find_mark(&mut self, range: Range<u64>) -> io::Result<Option<Mark>> {
        static ZEROS: [u8; 4096] = [0; 4096];
        let end = range.end.min(self.segment.size());
        for start in (range.start..end).step_by(ZEROS.len()) {
            // Most of a new segment is empty.
            if self.get(start, ZEROS.len())? == Some(&ZEROS[..]) {
                continue;
            }
            for at in (start..end.min(start + ZEROS.len() as u64)).step_by(8) {
                if let Some(mark) = self.mark(at)? {
                    return Ok(Some(mark));
                }
            }
        }
        Ok(None)
    }

    /// The durability marker at offset `at`, if there is an intact one that names this offset as
    /// its own.
    fn mark(&mut self, at: u64) -> io::Result<Option<Mark>> {
        let magic = MAGIC.to_le_bytes();
        if self.get(at, magic.len())? != Some(&magic[..]) {
            return Ok(None);
        }
        let record = self.record(at, |head| head.kind == Kind::Mark)?;
        let mark = record.and_then(|(_, body)| Mark::decode(body));
        Ok(mark.filter(|mark| mark.offset == at))
    }
}
