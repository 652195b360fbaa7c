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

//! Tests log records that are invalid although their checksums match.

use crate::dir::Dir;
use raftd::store::indirect::IndirectRange;
use raftd::store::log_store::LogStore;
use raftd::store::wal::scan::{ScanItem, scan};
use raftd::store::wal::{ENTRY_MAX, Kind, WalError};
use std::fs;

const SIZE: usize = 64 << 10;

/// The first segment of a log, with salt 0: a base and one record.
fn segment(kind: Kind, index: u64, body: &[u8]) -> Vec<u8> {
    let words = |words: &[u64]| Vec::from_iter(words.iter().flat_map(|w| w.to_le_bytes()));
    let mut out = [b"dfsdwal1".into(), words(&[1, 0, SIZE as u64])].concat();
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out.resize(4096, 0);
    let base = words(&[1, 4096, 0, 1, 0, 0, 0]);
    let mut chain = 0;
    for (kind, index, body) in [(Kind::Base, 0, &base[..]), (kind, index, body)] {
        let len_and_crc = body.len() as u64 | u64::from(crc32c::crc32c(body)) << 32;
        let rest = words(&[0, index, len_and_crc]);
        let head = [b"dfWR", &[kind as u8, 0, 0, 0], &rest[..]].concat();
        chain = crc32c::crc32c_append(chain, &head);
        out.extend([&head, &words(&[chain.into()]), body].concat());
    }
    out.resize(SIZE, 0);
    out
}

#[test]
fn the_highest_index_is_damage() {
    for index in [u64::MAX - 1, u64::MAX] {
        let id = postcard::to_vec(&[1, 1, index]).unwrap();
        let blank = [&id[..], &[0]].concat();
        for (kind, body) in [(Kind::Purge, id), (Kind::Entry, blank)] {
            let dir = Dir::new("highest");
            fs::write(dir.0.join("000001"), segment(kind, index, &body)).unwrap();
            match LogStore::open_with(&dir.0, &crate::small()) {
                Ok(_) => assert_ne!(index, u64::MAX),
                Err(e) => assert!(index == u64::MAX && matches!(e, WalError::BitRot { .. })),
            }
        }
    }
}

#[test]
fn an_indirect_payload_is_no_longer_than_an_entry() {
    let dir = Dir::new("long");
    let log = LogStore::open_with(&dir.0, &crate::small()).unwrap();
    for len in [ENTRY_MAX, ENTRY_MAX + 1] {
        let body = [1, 2, 0, len as u64].map(u64::to_le_bytes).concat();
        let decoded = IndirectRange::decode(log.indirect(), 1, &body);
        assert_eq!(decoded.is_some(), len == ENTRY_MAX);
    }
}

#[test]
fn a_partly_zeroed_header_is_not_an_empty_record() {
    let dir = Dir::new("zeroed");
    let mut bytes = segment(Kind::Vote, 0, b"vote");
    bytes[4096 + 24..].fill(0);
    fs::write(dir.0.join("000001"), bytes).unwrap();
    scan(&dir.0, |_, _, item| {
        assert!(!matches!(item, ScanItem::Record { .. }))
    })
    .unwrap();
}
