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

//! Tests of segment files and their pool.

use super::super::WalError;
use super::*;

#[test]
fn a_read_error_is_damage() {
    // Address 0 is not mapped, so reading this file there fails with EIO.
    let unreadable = Path::new("/proc/self/mem");
    if !unreadable.exists() {
        return;
    }
    let dir = crate::store::test_dir("unread");
    let pool = SegmentPool::new(&dir, 1 << 20).unwrap();
    let Spare { segment, .. } = pool.take_any().unwrap();
    segment.read_exact_at(&mut [0; 8], 0).unwrap();
    assert!(!pool.is_damaged());
    pool.files.evict(segment.id());
    let path = pool.files.path(segment.id());
    fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink(unreadable, &path).unwrap();
    let failed = segment.read_exact_at(&mut [0; 8], 0).unwrap_err();
    assert!(pool.is_damaged(), "{failed}");
    assert!(WalError::from(failed).is_damage());
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn the_old_name_of_an_interrupted_rename_is_not_recycled() {
    let dir = crate::store::test_dir("linked");
    let pool = SegmentPool::new(&dir, 1 << 20).unwrap();
    let old = SegmentId(1);
    let new = SegmentId(5);
    pool.start(new, []);
    let in_use = pool.take_any().unwrap();
    fs::hard_link(pool.files.path(new), pool.files.path(old)).unwrap();
    pool.release(old);
    let next = pool.take_any().unwrap();
    assert!(matches!(pool.open(new).unwrap(), SegmentFile::Segment(_)));
    let inode = |spare: &Spare| spare.file.metadata().unwrap().ino();
    assert_ne!(inode(&in_use), inode(&next));
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_disk_with_free_space_keeps_the_segments_of_a_burst() {
    let dir = crate::store::test_dir("burst");
    let mut pool = SegmentPool::new(&dir, 1 << 16).unwrap();
    Arc::get_mut(&mut pool).unwrap().wanted = SPARES_MIN;
    pool.start(SegmentId(1), []);
    let burst: Vec<_> = (0..20).map(|_| pool.take_any().unwrap()).collect();
    for spare in burst {
        pool.release(spare.segment.id());
        pool.prepare(|| false).unwrap();
    }
    let wanted = if pool.has_plenty() {
        SPARES
    } else {
        SPARES_MIN
    };
    assert_eq!(fs::read_dir(&dir).unwrap().count(), wanted + SPARES_OVER);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn header_round_trip() {
    let head = encode_header(SegmentId(7), 8, 9);
    assert_eq!(decode_header(&head), Some((SegmentId(7), 8, 9)));
    for at in 0..head.len() {
        let mut bad = head.clone();
        bad[at] ^= 1;
        assert_eq!(decode_header(&bad), None);
    }
    assert_eq!(decode_header(&head[..35]), None);
}
