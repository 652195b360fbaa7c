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

//! The effect of a masked write on the metadata.  masked_write.rs tests the backing files.

use super::*;
use common::mask::MASKED_MAX;

const B: usize = BLOCK as usize;

/// A mask that selects the first and the last of `len` bytes.
fn ends(len: usize) -> ByteMask {
    let mut mask = ByteMask::new(len);
    mask.set(0..1, true);
    mask.set(len - 1..len, true);
    mask
}

fn write_ends(t: &mut Tree, ino: InodeNo, offset: u64, len: usize) -> (Outcome, Effects) {
    t.write_at(ino, WriteAt::Masked(offset, ends(len)), &vec![b'M'; len])
}

#[test]
fn an_inline_file_keeps_its_other_bytes_and_its_size() {
    let mut t = Tree::new();
    let f = t.make(create(ROOT, "f"));
    t.write(f, 0, 8).0.unwrap();
    let (_, effects) = write_ends(&mut t, f, 1, 3);
    assert_eq!(effects.changes, [t.data_change(f, 1..4)]);
    assert_eq!(t.inline(f), b"xMxMxxxx");
    let (_, effects) = write_ends(&mut t, f, 6, B);
    assert_eq!(effects.data, [], "the payload alone must not spill it");
    assert_eq!(t.inline(f), b"xMxMxxMx");
}

#[test]
fn nothing_is_stored_beyond_the_end() {
    let mut t = Tree::new();
    let f = t.make(create(ROOT, "f"));
    t.op(setattr(f, size(BLOCK + 10))).unwrap();
    let (_, effects) = write_ends(&mut t, f, BLOCK, 3 * B);
    let want = DataOp::Write {
        ino: f,
        offset: BLOCK,
        mask: Some(ends(3 * B).slice(0..10)),
    };
    assert_eq!(effects.data, [want]);
    assert_eq!((t.attr(f).size, t.used_blocks()), (BLOCK + 10, 1));

    let attr = t.attr(f);
    for offset in [BLOCK + 10, 9 * BLOCK] {
        let attr = attr.clone();
        let written = Ok(Reply::Written { offset, attr });
        assert_eq!(
            write_ends(&mut t, f, offset, B),
            (written, Effects::default())
        );
    }
}

#[test]
fn a_malformed_mask_is_refused() {
    let mut t = Tree::new();
    let f = t.make(create(ROOT, "f"));
    t.write(f, 0, 2 * MASKED_MAX).0.unwrap();
    let before = dump(&t.meta.read());
    for (mask, len) in [
        (ends(99), 100),
        (ends(101), 100),
        (ByteMask::from_words(100, vec![1]), 100),
        (ByteMask::from_words(100, vec![1; 3]), 100),
        (ends(MASKED_MAX + 1), MASKED_MAX + 1),
    ] {
        let got = t.write_at(f, WriteAt::Masked(0, mask), &vec![1; len]);
        assert_eq!(got, (Err(FsError::Invalid), Effects::default()));
    }
    assert!(before == dump(&t.meta.read()), "a refusal left a trace");
}

/// The backing file gets every block of the range, whether the mask selects any of it or not.
#[test]
fn all_holes_in_the_range_count_for_the_quota() {
    let mut t = Tree::new();
    let d = t.make(mkdir(ROOT, "d"));
    let quota = Op::SetQuota {
        ino: d,
        bytes: Some(3 * BLOCK),
        inodes: None,
    };
    t.op(quota).unwrap();
    let f = t.make(create(d, "f"));
    t.op(setattr(f, size(4 * BLOCK))).unwrap();
    let before = dump(&t.meta.read());
    assert_eq!(write_ends(&mut t, f, 0, 4 * B).0, Err(FsError::Quota));
    assert!(before == dump(&t.meta.read()), "a refusal left a trace");
    // The part beyond the end needs no space, and neither does an overwrite.
    for _ in 0..2 {
        write_ends(&mut t, f, BLOCK, 9 * B).0.unwrap();
        assert_eq!(t.used_blocks(), 3);
    }
    check_invariants(&t.meta);
}
