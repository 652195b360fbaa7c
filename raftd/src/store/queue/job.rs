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

//! One change of a backing file, and the space that it needs.

use crate::fs::DataOp;
use crate::fs::file_limit::checksum_files;
use crate::fs::payload::{Location, Payload};
use crate::store::checksum::Edges;
use crate::store::indirect::WRITE_MIN;
use crate::store::reserves::Backlog;
use bytes::BytesMut;

pub(in crate::store) struct Job {
    /// The log entry, and the number of the operation within it.
    pub index: u64,
    pub step: usize,
    pub op: DataOp,
    /// The file's size before that operation; u64::MAX if it is not needed.
    pub old_size: u64,
    /// The data of a write.  If its bytes are `Nowhere`, they are looked up in the log.
    pub payload: Payload,
    /// The bytes that the metadata counts as used, and that this job has yet to allocate.
    pub allocates: u64,
    /// Kept from a failed attempt, which may have changed those blocks.
    pub edges: Option<Box<Edges>>,
}

impl Job {
    /// Whether `next` is a write that continues this one, so that one job can make both.  Together
    /// they must be too small for an indirect write, whose bytes may be in place already.
    pub fn is_continued_by(&self, next: &Job) -> bool {
        let DataOp::Write {
            ino,
            offset,
            mask: None,
        } = self.op
        else {
            return false;
        };
        let end = offset + u64::from(self.payload.len);
        let continuation = DataOp::Write {
            ino,
            offset: end,
            mask: None,
        };
        let is_in_memory = |job: &Job| matches!(job.payload.at, Location::Memory(_));
        next.op == continuation
            && next.old_size == self.old_size.max(end)
            && ((self.payload.len + next.payload.len) as usize) < WRITE_MIN
            && is_in_memory(self)
            && is_in_memory(next)
            && self.edges.is_none()
    }

    /// Takes over the write `next`, which continues this one.
    pub fn extend(&mut self, next: &Job) {
        if let (Location::Memory(bytes), Location::Memory(more)) =
            (&mut self.payload.at, &next.payload.at)
        {
            let mut joined = BytesMut::from(std::mem::take(bytes));
            joined.extend_from_slice(more);
            *bytes = joined.freeze();
            self.payload.crc = crc32c::crc32c_append(self.payload.crc, more);
            self.payload.len += next.payload.len;
            self.allocates += next.allocates;
        }
    }

    /// The space that the job has yet to take or free.
    pub fn backlog(&self) -> Backlog {
        let mut backlog = Backlog::default();
        let len = u64::from(self.payload.len);
        let new_files = |end| checksum_files(end).saturating_sub(checksum_files(self.old_size));
        match self.op {
            DataOp::Write { .. } => {
                backlog.files = self.op.changed_range(len).map_or(0, |it| new_files(it.end));
            }
            DataOp::Spill { .. } => backlog.files = 1,
            DataOp::Truncate { size, .. } => {
                backlog.files = new_files(size);
                backlog.cut = self.old_size.saturating_sub(size);
            }
            DataOp::Zero { len, .. } => backlog.cut = len,
            DataOp::Reserve { .. } => backlog.preallocated = self.allocates,
            DataOp::Copy { .. } => backlog.files = 2,
            DataOp::Remove { .. } => backlog.removals = 1,
        }
        // The old size may be unknown, and sums must not overflow.
        backlog.cut = backlog.cut.min(u32::MAX.into());
        backlog.bytes = self.allocates;
        backlog.overwritten = len.saturating_sub(self.allocates);
        backlog
    }
}
