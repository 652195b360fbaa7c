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

//! Builds the segments of a log from the parts of an input, with a model of their contents.
//!
//! A part is a record kind and a body, which is adjusted so that raftd could have written it.  A
//! forged record, with FORGED in its kind or an undecodable body, only gets valid checksums.

use bytes::Bytes;
use raftd::fs::payload::Payload;
use raftd::store::types::{Entry, EntryPayload, LogId, Vote};
pub use record::Kind;
use record::{Base, Mark, SegmentId, WalPos, WalState};
use std::ops::Range;

#[allow(dead_code)]
#[path = "../parsers/record.rs"]
mod record;

pub const FORGED: u8 = 0x80;
pub const SEGMENT_SIZE: usize = 16 << 10;
/// The offset of the first record in a segment.
pub const START: usize = record::SEGMENT_HEADER as usize;
/// The used bytes before START.
pub const HEADER_LEN: usize = 36;
const PART_MAX: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Contents {
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    /// Each encoded entry, followed by its payload.
    pub entries: Vec<Bytes>,
}

pub struct Record {
    /// The position in `Image::segments`.
    pub segment: usize,
    pub at: Range<usize>,
    pub kind: Kind,
    pub index: u64,
    pub body: Vec<u8>,
    /// The log up to and including this record.
    pub contents: Contents,
}

#[derive(Default)]
pub struct Image {
    /// Without the zeros after their last record.
    pub segments: Vec<Vec<u8>>,
    pub records: Vec<Record>,
    /// There is a forged record, so the model does not apply.
    pub is_forged: bool,
    contents: Contents,
    state: WalState,
    chain: u32,
}

impl Image {
    pub fn new(parts: &[&[u8]]) -> Image {
        use Kind::*;
        let kinds = [
            Indirect, Base, Mark, Payload, Entry, Vote, Committed, Truncate, Purge,
        ];
        let mut image = Image::default();
        image.add_segment(WalPos::new(SegmentId(1), START as u64), &[]);
        for (first, body) in parts.iter().take(32).filter_map(|part| part.split_first()) {
            let kind = kinds[usize::from(first & !FORGED) % kinds.len()];
            let body = &body[..body.len().min(PART_MAX)];
            if image.end().offset as usize > SEGMENT_SIZE - 3 * PART_MAX {
                image.next_segment();
            }
            if *first == FORGED | Base as u8 {
                image.add_segment(image.end(), body);
                image.is_forged = true;
            } else if first & FORGED != 0 || image.add(kind, body).is_none() {
                // Entries and purges begin with their log ID.
                let index = postcard::from_bytes::<LogId>(body).map_or(0, |id| id.index);
                image.put(kind, index, body);
                image.is_forged = true;
            }
        }
        image
    }

    fn end(&self) -> WalPos {
        let offset = self.segments.last().map_or(0, Vec::len);
        WalPos::new(SegmentId(self.segments.len() as u64), offset as u64)
    }

    /// Recovery relies on a mark in each full segment: a real one is larger than any group.
    fn next_segment(&mut self) {
        let mut own = self.records.iter().rev().take_while(|r| r.at.start > START);
        if !own.any(|record| record.kind == Kind::Mark) {
            self.add(Kind::Mark, &[]);
        }
        self.add_segment(self.end(), &[]);
    }

    /// The bits that are set in `flips` are inverted in the body of its base.
    fn add_segment(&mut self, prev: WalPos, flips: &[u8]) {
        // The ID is also the salt.
        let id = self.segments.len() as u64 + 1;
        let words = [id, id, SEGMENT_SIZE as u64].map(u64::to_le_bytes);
        let mut header = [b"dfsdwal1", words.as_flattened()].concat();
        header.extend(crc32c::crc32c(&header).to_le_bytes());
        self.segments
            .push([header, vec![0; START - HEADER_LEN]].concat());
        let base = Base {
            prev,
            prev_chain: self.chain,
            state: self.state.clone(),
        };
        let mut body = base.encode();
        body.iter_mut()
            .zip(flips)
            .for_each(|(byte, bits)| *byte ^= bits);
        self.put(Kind::Base, 0, &body);
    }

    fn put(&mut self, kind: Kind, index: u64, body: &[u8]) {
        let segment = self.segments.len() - 1;
        let out = &mut self.segments[segment];
        let start = out.len();
        record::put(out, segment as u64 + 1, &mut self.chain, kind, index, body);
        self.state.note(kind, index, body);
        let at = start..out.len();
        let body = body.to_vec();
        let contents = self.contents.clone();
        self.records.push(Record {
            segment,
            at,
            kind,
            index,
            body,
            contents,
        });
    }

    /// Appends a valid record; None if `body` does not describe one.
    fn add(&mut self, kind: Kind, body: &[u8]) -> Option<()> {
        let first = self.contents.purged.map_or(0, |id| id.index + 1);
        let len = self.contents.entries.len() as u64;
        let end = self.end();
        match kind {
            Kind::Base => self.next_segment(),
            Kind::Mark => {
                let mark = Mark {
                    durable: end,
                    offset: end.offset,
                    nonce: 0,
                };
                self.put(kind, 0, &mark.encode());
            }
            Kind::Entry => self.add_entry(first + len, body)?,
            Kind::Vote => {
                let vote = postcard::from_bytes(body).ok()?;
                self.contents.vote = Some(vote);
                self.put(kind, 0, &postcard::to_vec(&vote).ok()?);
            }
            Kind::Committed => {
                let id: LogId = postcard::from_bytes(body).ok()?;
                self.put(kind, 0, &postcard::to_vec(&Some(id)).ok()?);
            }
            Kind::Truncate => {
                let kept = postcard::from_bytes::<LogId>(body).ok()?.index % (len + 1);
                self.contents.entries.truncate(kept as usize);
                self.put(kind, first + kept, &[]);
            }
            Kind::Purge => {
                let mut id: LogId = postcard::from_bytes(body).ok()?;
                id.index = first + id.index % (len + 2);
                self.contents
                    .entries
                    .drain(..len.min(id.index + 1 - first) as usize);
                self.contents.purged = Some(id);
                self.put(kind, id.index, &postcard::to_vec(&id).ok()?);
            }
            Kind::Payload | Kind::Indirect => return None,
        }
        Some(())
    }

    /// The bytes that follow a command in `body` become its payload.
    fn add_entry(&mut self, index: u64, body: &[u8]) -> Option<()> {
        let (mut entry, mut payload) = postcard::take_from_bytes::<Entry>(body).ok()?;
        entry.log_id.index = index;
        match &mut entry.payload {
            EntryPayload::Normal(command) => {
                command.payload = Payload::new(payload.to_vec().into())
            }
            _ => payload = &[],
        }
        if !payload.is_empty() {
            self.put(Kind::Payload, index, payload);
        }
        let body = postcard::to_vec(&entry).ok()?;
        self.contents.entries.push([&body, payload].concat().into());
        self.put(Kind::Entry, index, &body);
        Some(())
    }
}
