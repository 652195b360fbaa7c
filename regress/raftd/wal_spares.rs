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

//! Tests which files of a damaged log are removed to make room for a new log.

use super::{Image, append, entry, image, open, restore, wait_until};
use crate::dir::Dir;
use raftd::store::wal::{SegmentId, remove_spares};
use std::path::PathBuf;

/// The newest segment that has records.
const USED: u64 = 2;
const SPARE: u64 = USED + 1;
const LAST: u64 = USED + 2;

type Damage = fn(&mut Vec<u8>);

const FLIP_BIT: Damage = |bytes| bytes[17] ^= 1;
const ZERO_HEADER: Damage = |bytes| bytes[..512].fill(0);
const ZERO_ALL: Damage = |bytes| bytes.fill(0);
const TRUNCATE: Damage = |bytes| bytes.truncate(4096);

fn name(id: u64) -> PathBuf {
    SegmentId(id).to_string().into()
}

/// A log with two used segments and two spares.
fn log_with_spares() -> Image {
    let dir = Dir::new("spares");
    let mut log = open(&dir);
    for index in 1..=5 {
        append(&mut log, vec![entry(1, index, 10_000)]);
    }
    wait_until("spares", || dir.0.join(name(LAST)).exists());
    drop(log);
    let mut files = image(&dir.0);
    files.retain(|file, _| *file <= name(LAST));
    files
}

/// Damages some segments.  Asserts that those up to `newest` remain unchanged, and no other file.
#[track_caller]
fn expect_kept(log: &Image, damaged: &[(u64, Damage)], newest: u64) {
    let mut files = log.clone();
    for (id, damage) in damaged {
        damage(files.get_mut(&name(*id)).unwrap());
    }
    let dir = restore(&files);
    remove_spares(&dir.0).unwrap();
    files.retain(|file, _| *file <= name(newest));
    let kept = image(&dir.0);
    assert!(kept == files, "{:?}", kept.keys());
    // `image` omits the file that is being created.
    assert!(!dir.0.join("new").exists());
}

#[test]
fn damaged_spares_are_removed() {
    let mut log = log_with_spares();
    log.insert("new".into(), vec![0; 8192]);
    expect_kept(&log, &[], USED);
    for damage in [FLIP_BIT, ZERO_HEADER, ZERO_ALL, TRUNCATE] {
        expect_kept(&log, &[(LAST, damage)], USED);
        expect_kept(&log, &[(SPARE, FLIP_BIT), (LAST, damage)], USED);
    }
}

#[test]
fn a_segment_that_may_have_been_used_is_kept() {
    let log = log_with_spares();
    for damage in [FLIP_BIT, ZERO_HEADER, ZERO_ALL, TRUNCATE] {
        expect_kept(&log, &[(USED, damage)], USED);
    }
    for damage in [ZERO_HEADER, ZERO_ALL, TRUNCATE] {
        expect_kept(&log, &[(SPARE, damage)], SPARE);
        expect_kept(&log, &[(SPARE, damage), (LAST, damage)], LAST);
    }
}
