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

//! Reads the data of one file with several requests at a time, and can skip its holes.

use super::report::{Failure, Outcome};
use super::session::{Answer, Session, unexpected_reply};
use common::fs::{Attr, BLOCK, FsError, IO_MAX, InodeNo, ReqId};
use common::msg::{FsOp, FsRep};
use std::collections::VecDeque;
use std::ops::Range;

/// The most ranges of data in a file.  The last one includes any further holes.
pub const RANGES_MAX: usize = 100_000;
/// The bytes and the reads that are requested at a time.  A stalled dfsctl makes raftd keep no more.
const WINDOW_BYTES: u64 = 3 * IO_MAX as u64;
const WINDOW_READS: usize = 64;

/// The failure of `next` if the file ends early.
pub const SHORT: &str = "file is shorter than its size";

pub struct Reader {
    ino: InodeNo,
    ranges: Vec<Range<u64>>,
    /// The range and the offset at which the next request begins.
    position: (usize, u64),
    /// In file order.
    requested: VecDeque<(ReqId, Range<u64>)>,
    /// The entire file, if it came with its listing and `next` has not returned it yet.
    whole: Option<Vec<u8>>,
    /// The bytes that `next` returned last are in one of these.
    answer: Option<Answer>,
    bytes: Vec<u8>,
    keeps_going: bool,
    lost: Vec<Range<u64>>,
}

impl Reader {
    /// Creates a reader that skips the holes of a sparse file, and asks raftd where those are.
    /// `whole` is the data of the file if the caller already has it, which saves reading it again.
    pub fn new(session: &mut Session, attr: &Attr, whole: Option<Vec<u8>>) -> Outcome<Reader> {
        if whole.as_ref().is_some_and(|d| d.len() as u64 != attr.size) {
            return Err(unexpected_reply());
        }
        let has_holes = attr.size > BLOCK && attr.blocks.saturating_mul(512) < attr.size;
        // A file with holes is read range by range, so that it stays sparse.
        let whole = whole.filter(|data| !has_holes && !data.is_empty());
        let mut reader = Reader::dense(attr);
        if has_holes {
            reader.ranges = data_ranges(session, attr)?;
        }
        if whole.is_some() {
            reader.position = (reader.ranges.len(), 0);
        }
        Ok(Reader { whole, ..reader })
    }

    /// A reader that returns holes as zeros.
    pub fn dense(attr: &Attr) -> Reader {
        Reader {
            ino: attr.ino,
            ranges: Vec::from_iter(Some(0..attr.size).filter(|all| !all.is_empty())),
            position: (0, 0),
            requested: VecDeque::new(),
            whole: None,
            answer: None,
            bytes: Vec::new(),
            keeps_going: false,
            lost: Vec::new(),
        }
    }

    /// The parts of the file that `next` returns.  The rest are holes.
    pub fn ranges(&self) -> &[Range<u64>] {
        &self.ranges
    }

    /// Makes `next` return zeros for damaged blocks, which `lost` then lists.
    pub fn keep_going(&mut self) {
        self.keeps_going = true;
    }

    pub fn lost(&self) -> &[Range<u64>] {
        &self.lost
    }

    /// The bytes of memory that the reader takes once its requests are answered.
    pub fn weight(&self) -> usize {
        let whole = self.whole.as_ref().map_or(0, Vec::len);
        whole + self.requested_bytes() as usize + size_of_val(self.ranges())
    }

    /// Whether `next` needs nothing more from raftd.
    pub fn is_complete(&self) -> bool {
        self.requested.is_empty() && self.position.0 == self.ranges.len()
    }

    fn requested_bytes(&self) -> u64 {
        self.requested.iter().map(|(_, r)| r.end - r.start).sum()
    }

    /// Requests the next parts of the file, without waiting for them.
    pub fn prefetch(&mut self, session: &mut Session) -> Outcome {
        while self.requested.len() < WINDOW_READS && self.requested_bytes() < WINDOW_BYTES {
            let (index, offset) = self.position;
            let Some(range) = self.ranges.get(index) else {
                break;
            };
            let start = offset.max(range.start);
            let end = range.end.min(start + IO_MAX as u64);
            self.position = (index + usize::from(end == range.end), end);
            let request = self.request(session, start..end)?;
            self.requested.push_back(request);
        }
        Ok(())
    }

    /// Queues a read of the bytes `part`, and returns the request's ID together with `part`.
    fn request(&self, session: &mut Session, part: Range<u64>) -> Outcome<(ReqId, Range<u64>)> {
        let ino = self.ino;
        let offset = part.start;
        let size = (part.end - part.start) as u32;
        let id = session.queue(FsOp::Read { ino, offset, size }, Vec::new())?;
        Ok((id, part))
    }

    /// The offset and the bytes of the next part, at most `IO_MAX`.  None at the end of the file.
    pub fn next(&mut self, session: &mut Session) -> Outcome<Option<(u64, &[u8])>> {
        if let Some(whole) = self.whole.take() {
            self.bytes = whole;
            return Ok(Some((0, &self.bytes)));
        }
        self.answer = None;
        loop {
            self.prefetch(session)?;
            let Some((id, part)) = self.requested.pop_front() else {
                return Ok(None);
            };
            let answer = session.wait(id)?;
            let len = (part.end - part.start) as usize;
            if !self.keeps_going || answer.result != Some(Err(FsError::Io)) {
                answer.reply()?;
                if answer.data().len() != len {
                    return Err(Failure::error(SHORT));
                }
                return Ok(Some((part.start, self.answer.insert(answer).data())));
            }
            if len as u64 <= BLOCK {
                match self.lost.last_mut() {
                    Some(last) if last.end == part.start => last.end = part.end,
                    _ => self.lost.push(part.clone()),
                }
                self.bytes = vec![0; len];
                return Ok(Some((part.start, &self.bytes)));
            }
            // Find out which blocks are damaged.
            for block in (0..(len as u64).div_ceil(BLOCK)).rev() {
                let start = part.start + block * BLOCK;
                let request = self.request(session, start..part.end.min(start + BLOCK))?;
                self.requested.push_front(request);
            }
        }
    }

    /// Drops the outstanding reads, for a caller that stops before the end of the file.
    pub fn cancel(self, session: &mut Session) {
        for (id, _) in self.requested {
            session.discard(id);
        }
    }
}

/// The ranges of a file that are not holes.
fn data_ranges(session: &mut Session, attr: &Attr) -> Outcome<Vec<Range<u64>>> {
    let ino = attr.ino;
    let size = attr.size;
    let mut seek = |offset, hole| match session.call(FsOp::Seek { ino, offset, hole })? {
        Ok(FsRep::Offset(found)) if found >= offset => Ok(found.min(size)),
        Ok(_) => Err(unexpected_reply()),
        Err(FsError::NoOffset) => Ok(size),
        // The rest counts as data, so that the reads report the damage.
        Err(FsError::Io) => Ok(if hole { size } else { offset }),
        Err(e) => Err(Failure::error(e)),
    };
    let mut ranges = Vec::new();
    let mut end = 0;
    while end < size {
        let start = seek(end, false)?;
        if start == size {
            break;
        }
        end = match ranges.len() + 1 {
            RANGES_MAX => size,
            _ => seek(start, true)?,
        };
        if end == start {
            return Err(unexpected_reply());
        }
        ranges.push(start..end);
    }
    Ok(ranges)
}
