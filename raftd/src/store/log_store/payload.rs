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

//! Reads the payload of a log entry back from the WAL.

use crate::fs::payload::Stored;
use crate::store::indirect::IndirectRange;
use crate::store::wal::Segment;
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// The place of a payload in a WAL segment.
pub struct LoggedPayload {
    /// This reference keeps the segment from being recycled.
    pub segment: Arc<Segment>,
    pub offset: u64,
    /// The part that an indirect write has put into the backing file instead.
    pub indirect_range: Option<Arc<IndirectRange>>,
}

impl Stored for LoggedPayload {
    /// Reads and verifies the payload.  The segment has only the bytes outside `indirect_range`.
    fn read(&self, len: u32, crc: u32) -> io::Result<Bytes> {
        let segment = &self.segment;
        let indirect = self
            .indirect_range
            .as_ref()
            .map_or(0, |indirect_range| indirect_range.size());
        let mut buf = vec![0; (len as usize).saturating_sub(indirect)];
        segment.read_exact_at(&mut buf, self.offset)?;
        if let Some(indirect_range) = &self.indirect_range {
            buf = segment.read_retrying(|| indirect_range.join(&buf))?;
        }
        if crc32c::crc32c(&buf) != crc {
            segment.note_damage();
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("payload: checksum mismatch in {segment}"),
            ));
        }
        Ok(Bytes::from(buf))
    }
}
