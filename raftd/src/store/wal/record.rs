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

//! Encodes and decodes WAL records; mod.rs has the format.  Decoding trusts no input.

pub use crate::store::types::ENTRY_MAX;
use crate::util::ByteReader;
use std::fmt;

/// The first page of a segment is its own header; records follow.
pub(super) const SEGMENT_HEADER: u64 = 4096;
pub(super) const HEADER_LEN: usize = 40;
/// Bytes that a mark record takes.
pub(super) const MARK: usize = HEADER_LEN + MARK_BODY;

pub(super) const MAGIC: u32 = u32::from_le_bytes(*b"dfWR");
const MARK_BODY: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Base = 1,
    Mark = 2,
    Payload = 3,
    Entry = 4,
    Vote = 5,
    Committed = 6,
    Truncate = 7,
    Purge = 8,
    Indirect = 9,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        Some(match byte {
            1 => Kind::Base,
            2 => Kind::Mark,
            3 => Kind::Payload,
            4 => Kind::Entry,
            5 => Kind::Vote,
            6 => Kind::Committed,
            7 => Kind::Truncate,
            8 => Kind::Purge,
            9 => Kind::Indirect,
            _ => return None,
        })
    }
}

/// Position of a segment in the log, from 1; also the name of its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentId(pub u64);

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06}", self.0)
    }
}

/// A position in the log.  Positions compare in log order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WalPos {
    pub segment: SegmentId,
    pub offset: u64,
}

impl WalPos {
    pub fn new(segment: SegmentId, offset: u64) -> WalPos {
        WalPos { segment, offset }
    }

    fn decode(take: &mut ByteReader<'_>) -> Option<WalPos> {
        Some(WalPos::new(SegmentId(take.u64()?), take.u64()?))
    }
}

/// Reads a body that is prefixed with one byte of length.
fn short_body(take: &mut ByteReader<'_>) -> Option<Vec<u8>> {
    let len = take.u8()?;
    Some(take.bytes(usize::from(len))?.to_vec())
}

/// Records begin at multiples of 8.
pub(super) fn align(len: usize) -> usize {
    len.next_multiple_of(8)
}

/// Bytes that a record with a body of this length takes, with header and padding.
pub(super) fn record_len(body: usize) -> usize {
    HEADER_LEN + align(body)
}

/// Appends the zeros that follow a body of `body` bytes, so that the next record is aligned.
pub(super) fn pad(out: &mut Vec<u8>, body: usize) {
    out.resize(out.len() + align(body) - body, 0);
}

#[derive(Clone, Copy)]
pub(super) struct RecordHeader {
    pub kind: Kind,
    pub index: u64,
    pub len: u32,
    pub crc: u32,
    pub chain: u32,
    /// The header bytes that the chain checksum covers.
    raw: [u8; 32],
}

impl RecordHeader {
    /// None unless the header is well-formed and has the segment's `salt`, which excludes records
    /// from an earlier use of the file.  Checksums are not verified here.
    pub fn decode(bytes: &[u8], salt: u64) -> Option<RecordHeader> {
        let mut take = ByteReader(bytes);
        if take.u32()? != MAGIC {
            return None;
        }
        let kind = Kind::from_byte(take.u8()?)?;
        take.bytes(3)?;
        if take.u64()? != salt {
            return None;
        }
        let head = RecordHeader {
            kind,
            index: take.u64()?,
            len: take.u32()?,
            crc: take.u32()?,
            chain: take.u32()?,
            raw: bytes.get(..32)?.try_into().ok()?,
        };
        (head.len as usize <= ENTRY_MAX).then_some(head)
    }

    /// Whether this record directly follows the one whose header checksum is `chain`.
    pub fn follows(&self, chain: u32) -> bool {
        crc32c::crc32c_append(chain, &self.raw) == self.chain
    }

    /// The offset of the next record, if this one is at offset `at`.
    pub fn next(&self, at: u64) -> u64 {
        at + record_len(self.len as usize) as u64
    }
}

/// Appends a record header to `out`.  `crc` is the body's checksum.  `chain` is the previous
/// header's checksum, which seeds this one's and is replaced by it.
pub(super) fn put_header(
    out: &mut Vec<u8>,
    salt: u64,
    chain: &mut u32,
    kind: Kind,
    index: u64,
    len: usize,
    crc: u32,
) {
    let start = out.len();
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.extend_from_slice(&[kind as u8, 0, 0, 0]);
    out.extend_from_slice(&salt.to_le_bytes());
    out.extend_from_slice(&index.to_le_bytes());
    out.extend_from_slice(&(len as u32).to_le_bytes());
    out.extend_from_slice(&crc.to_le_bytes());
    *chain = crc32c::crc32c_append(*chain, out.get(start..).unwrap_or(&[]));
    out.extend_from_slice(&chain.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
}

/// Appends a record with header, body and padding to `out`, and advances `chain` (`put_header`).
pub(super) fn put(
    out: &mut Vec<u8>,
    salt: u64,
    chain: &mut u32,
    kind: Kind,
    index: u64,
    body: &[u8],
) {
    let crc = crc32c::crc32c(body);
    put_header(out, salt, chain, kind, index, body.len(), crc);
    out.extend_from_slice(body);
    pad(out, body.len());
}

/// The body of a durability marker.  Salt, offset and checksum distinguish it from user data and
/// from an earlier use of the file, even where the chain is broken.
pub(super) struct Mark {
    pub durable: WalPos,
    /// The offset of the mark itself.
    pub offset: u64,
    /// Differs for every mark, so that a rewritten group never has the chain of the old one.
    pub nonce: u64,
}

impl Mark {
    pub fn encode(&self) -> [u8; MARK_BODY] {
        let WalPos { segment, offset } = self.durable;
        let words = [segment.0, offset, self.offset, self.nonce];
        let mut out = [0; MARK_BODY];
        out.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        out
    }

    pub fn decode(body: &[u8]) -> Option<Mark> {
        let mut take = ByteReader(body);
        Some(Mark {
            durable: WalPos::decode(&mut take)?,
            offset: take.u64()?,
            nonce: take.u64()?,
        })
    }
}

/// A summary of all records up to some position, as stored in a base.
#[derive(Clone, Debug, Default)]
pub(super) struct WalState {
    /// First and last index of the live entries: those neither purged nor truncated.
    pub live: Option<(u64, u64)>,
    /// The bodies of the last records of these kinds; empty if there were none.
    pub vote: Vec<u8>,
    pub committed: Vec<u8>,
    pub purge: (u64, Vec<u8>),
}

impl WalState {
    /// The kind, index and body of the records that the summary stands for, in replay order.
    pub fn records(&self) -> [(Kind, u64, &[u8]); 3] {
        [
            (Kind::Purge, self.purge.0, &self.purge.1),
            (Kind::Vote, 0, &self.vote),
            (Kind::Committed, 0, &self.committed),
        ]
    }

    /// Updates the summary with the next record.
    pub fn note(&mut self, kind: Kind, index: u64, body: &[u8]) {
        match kind {
            Kind::Entry => {
                let first = self.live.map_or(index, |(first, _)| first);
                self.live = Some((first, index));
            }
            Kind::Vote => self.vote = body.to_vec(),
            Kind::Committed => self.committed = body.to_vec(),
            Kind::Truncate => cut(&mut self.live, kind, index),
            Kind::Purge => {
                cut(&mut self.live, kind, index);
                self.purge = (index, body.to_vec());
            }
            Kind::Base | Kind::Mark | Kind::Payload | Kind::Indirect => {}
        }
    }
}

/// Removes entries from an inclusive range: from `index` on (truncate), or up to `index` (purge).
pub(super) fn cut(range: &mut Option<(u64, u64)>, kind: Kind, index: u64) {
    let Some((first, last)) = *range else { return };
    *range = match kind {
        Kind::Truncate if index <= first => None,
        Kind::Truncate => Some((first, last.min(index - 1))),
        Kind::Purge if index >= last => None,
        Kind::Purge => Some((first.max(index + 1), last)),
        _ => return,
    };
}

/// The first record of a segment: where the previous segment ends, and the state at that point.
pub(super) struct Base {
    pub prev: WalPos,
    pub prev_chain: u32,
    pub state: WalState,
}

impl Base {
    /// An empty log is encoded with the range 1 to 0 of live entries.
    pub fn encode(&self) -> Vec<u8> {
        let WalPos { segment, offset } = self.prev;
        let (first, last) = self.state.live.unwrap_or((1, 0));
        let chain = u64::from(self.prev_chain);
        let purged = self.state.purge.0;
        let words = [segment.0, offset, chain, first, last, purged];
        let mut out = words.map(u64::to_le_bytes).concat();
        for body in [&self.state.vote, &self.state.committed, &self.state.purge.1] {
            out.push(body.len() as u8);
            out.extend_from_slice(body);
        }
        out
    }

    pub fn decode(body: &[u8]) -> Option<Base> {
        let mut take = ByteReader(body);
        let prev = WalPos::decode(&mut take)?;
        let prev_chain = take.u64()? as u32;
        let first = take.u64()?;
        let last = take.u64()?;
        let purged = take.u64()?;
        Some(Base {
            prev,
            prev_chain,
            state: WalState {
                live: (first <= last).then_some((first, last)),
                vote: short_body(&mut take)?,
                committed: short_body(&mut take)?,
                purge: (purged, short_body(&mut take)?),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_round_trip() {
        let base = Base {
            prev: WalPos::new(SegmentId(7), 4711),
            prev_chain: 0xdead_beef,
            state: WalState {
                live: Some((3, 9)),
                vote: vec![1, 2],
                committed: Vec::new(),
                purge: (2, vec![3]),
            },
        };
        let body = base.encode();
        let back = Base::decode(&body).unwrap();
        assert_eq!(back.prev, base.prev);
        assert_eq!(back.prev_chain, base.prev_chain);
        assert_eq!(back.state.live, base.state.live);
        assert_eq!(back.state.vote, base.state.vote);
        assert_eq!(back.state.purge, base.state.purge);
        for n in 0..body.len() {
            assert!(Base::decode(&body[..n]).is_none());
        }
    }

    #[test]
    fn golden_bytes() {
        let bytes = |hex| common::conf::parse_hex(hex).unwrap();
        let kinds = (0..=u8::MAX).filter_map(|n| Some((n, Kind::from_byte(n)?)));
        let kinds = kinds.map(|(n, kind)| format!("{n}={}={kind:?}", kind as u8));
        let want = "1=1=Base 2=2=Mark 3=3=Payload 4=4=Entry 5=5=Vote 6=6=Committed \
                    7=7=Truncate 8=8=Purge 9=9=Indirect";
        assert_eq!(kinds.collect::<Vec<_>>().join(" "), want);

        let mut record = Vec::new();
        put(&mut record, 0x1122, &mut 5, Kind::Entry, 0x3344, b"abc");
        let want = "64665752040000002211000000000000443300000000000003000000b73f4b36\
                    58bd8593000000006162630000000000";
        assert_eq!(record, bytes(want));

        let segment = SegmentId(1);
        let offset = 2;
        let mark = Mark {
            durable: WalPos { segment, offset },
            offset: 3,
            nonce: 4,
        };
        let want = "0100000000000000020000000000000003000000000000000400000000000000";
        assert_eq!(mark.encode()[..], bytes(want));

        let base = Base {
            prev: WalPos { segment, offset },
            prev_chain: 3,
            state: WalState {
                live: Some((4, 5)),
                vote: b"v".into(),
                committed: b"c".into(),
                purge: (6, b"p".into()),
            },
        };
        let want = "0100000000000000020000000000000003000000000000000400000000000000\
                    05000000000000000600000000000000017601630170";
        assert_eq!(base.encode(), bytes(want));
    }

    #[test]
    fn ranges_are_cut() {
        let cases = [
            (Kind::Truncate, 3, None),
            (Kind::Truncate, 5, Some((3, 4))),
            (Kind::Truncate, 20, Some((3, 9))),
            (Kind::Purge, 2, Some((3, 9))),
            (Kind::Purge, 5, Some((6, 9))),
            (Kind::Purge, 9, None),
        ];
        for (kind, index, want) in cases {
            let mut range = Some((3, 9));
            cut(&mut range, kind, index);
            assert_eq!(range, want);
        }
    }

    #[test]
    fn a_record_is_chained_to_its_predecessor() {
        let mut out = Vec::new();
        let mut chain = 5;
        put(&mut out, 1, &mut chain, Kind::Vote, 0, b"abc");
        assert_eq!(out.len(), record_len(3));
        let head = RecordHeader::decode(&out, 1).unwrap();
        assert!(head.follows(5) && !head.follows(6));
        assert!(RecordHeader::decode(&out, 2).is_none());
        assert_eq!(head.chain, chain);
    }
}
