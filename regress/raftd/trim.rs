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

//! Files with more extents than one entry may touch: incremental allocation and freeing, the
//! counters in between, and concurrent writes.

use super::*;
use FallocateMode::{Punch, Reserve, Zero};
use raftd::fs::extent::{self, SearchResult};
use raftd::fs::fallocate::rest;
use raftd::fs::superblock;
use raftd::fs::trim::{STEP, has_leftover, is_due};

const GIB: u64 = 1 << 30;
const GIB_BLOCKS: u64 = GIB / BLOCK;

/// Applies `op`, and checks that it changes no more extents than allowed.
fn step(t: &mut Tree, op: Op) -> Outcome {
    let extents = |t: &Tree| -> BTreeMap<_, _> {
        let all = dump(&t.meta.read()).into_iter();
        all.filter(|(key, _)| key[0] == b'e').collect()
    };
    let before = extents(t);
    let outcome = t.op(op);
    let after = extents(t);
    let made = after.iter().filter(|(k, v)| before.get(*k) != Some(v));
    let gone = before.keys().filter(|k| !after.contains_key(*k));
    assert!(made.count() + gone.count() <= STEP);
    outcome
}

/// Applies all entries of one fallocate(2), and returns their number.
fn steps(t: &mut Tree, ino: InodeNo, how: FallocateMode, range: std::ops::Range<u64>) -> usize {
    let mut next = Some(range.start);
    for n in 0.. {
        let Some(offset) = next else {
            return n;
        };
        let op = fallocate(ino, how, offset..range.end, how == Punch);
        let Op::Fallocate { what, .. } = &op else {
            unreachable!()
        };
        next = rest(what).map(|rest| rest.offset);
        step(t, op).unwrap();
    }
    0
}

/// Trims until nothing is left, and returns the number of entries.
fn trim_all(t: &mut Tree) -> usize {
    let due = |t: &Tree| is_due(&t.meta.read()).unwrap();
    let mut n = 0;
    while due(t) {
        step(t, Op::Trim).unwrap();
        n += 1;
    }
    n
}

fn extents(t: &Tree) -> u64 {
    superblock::load(&t.meta.read()).unwrap().extents
}

#[test]
fn large_files_are_allocated_and_freed_incrementally() {
    let mut t = Tree::new();
    assert_eq!(trim_all(&mut t), 1, "the first says that there are such");
    let f = t.make(create(ROOT, "f"));
    assert_eq!(steps(&mut t, f, Reserve, 5..5 * GIB), 5);
    assert_eq!((t.attr(f).size, blocks(&t, f)), (5 * GIB, 5 * GIB_BLOCKS));
    assert_eq!(steps(&mut t, f, Zero, GIB - 1..GIB + 1), 2);
    assert_eq!(steps(&mut t, f, Punch, GIB..2 * GIB), 1);
    assert_eq!(blocks(&t, f), 4 * GIB_BLOCKS);
    check_invariants(&t.meta);

    // The size changes at once; the space is freed incrementally.
    let cut = attr_of(step(&mut t, setattr(f, size(BLOCK + 1))));
    assert_eq!(cut.size, BLOCK + 1);
    assert!(has_leftover(&t.meta.read(), f).unwrap() && blocks(&t, f) > 3 * GIB_BLOCKS - 256);
    check_invariants(&t.meta);
    assert_eq!(trim_all(&mut t), 4);
    assert_eq!((blocks(&t, f), t.used_blocks(), extents(&t)), (2, 2, 1));
    assert!(!has_leftover(&t.meta.read(), f).unwrap());

    // The leftover extents of a deleted file count only as metadata.
    steps(&mut t, f, Reserve, 0..3 * GIB);
    step(&mut t, unlink(ROOT, "f")).unwrap();
    assert_eq!((t.used_blocks(), extents(&t)), (0, 2 * STEP as u64));
    assert_eq!(trim_all(&mut t), 2);
    assert_eq!(extents(&t), 0);
    check_invariants(&t.meta);
}

#[test]
fn many_files_in_one_entry() {
    let mut t = Tree::new();
    trim_all(&mut t);
    let me = t.session(1, 1);
    let name = |n: u64| format!("f{n}");
    let inodes: Vec<InodeNo> = (0..8).map(|n| t.make(create(ROOT, &name(n)))).collect();
    for (n, ino) in inodes.iter().enumerate() {
        steps(&mut t, *ino, Reserve, 0..GIB / 2);
        t.op(unlink(ROOT, &name(n as u64))).unwrap();
    }
    assert_eq!(t.used_blocks(), 4 * GIB_BLOCKS);
    let origin = Some(Origin {
        session: me,
        seq: 1,
        acked: 0,
    });
    let before = extents(&t);
    t.apply(&Command {
        origin,
        time: time(0),
        op: Op::ReleaseOrphans { inodes },
        payload: Payload::none(),
    });
    assert_eq!(t.used_blocks(), 0);
    assert_eq!(extents(&t), before - STEP as u64);
    assert!(trim_all(&mut t) <= 4);
    assert_eq!(extents(&t), 0);
    check_invariants(&t.meta);
}

/// Entries from before incremental trimming replay as they did then.
#[test]
fn entries_before_the_first_trim_apply_in_one_step() {
    let mut t = Tree::new();
    let f = t.make(create(ROOT, "f"));
    t.op(fallocate(f, Reserve, 0..2 * GIB + 1, false)).unwrap();
    assert_eq!((blocks(&t, f), extents(&t)), (2 * GIB_BLOCKS + 1, 2049));
    t.op(setattr(f, size(0))).unwrap();
    assert_eq!((blocks(&t, f), extents(&t)), (0, 0));
    assert_eq!(trim_all(&mut t), 1);
}

/// Data written and space reserved during trimming are kept.
#[test]
fn writes_during_trimming_are_kept() {
    let mut t = Tree::new();
    trim_all(&mut t);
    let mut rng = Rng(5);
    let f = t.make(create(ROOT, "f"));
    let mut written: Vec<u64> = Vec::new();
    for n in 0..60 {
        let at = rng.below(6 * GIB_BLOCKS) * BLOCK;
        match rng.below(6) {
            0 => drop(steps(&mut t, f, Reserve, at..at + GIB)),
            1 => {
                steps(&mut t, f, Punch, at..at + 2 * GIB);
                written.retain(|w| !(at..at + 2 * GIB).contains(w));
            }
            2 | 3 => {
                step(&mut t, setattr(f, size(at))).unwrap();
                written.retain(|w| *w < at);
            }
            4 => {
                t.write(f, at, BLOCK as usize).0.unwrap();
                written.push(at);
            }
            _ => drop(step(&mut t, Op::Trim)),
        }
        for at in &written {
            let found = extent::find_data(&t.meta.read(), f, at / BLOCK, 1).unwrap();
            assert_eq!(found, SearchResult::Found(at / BLOCK), "{n}");
        }
        blocks(&t, f);
    }
    check_invariants(&t.meta);

    // A file that grows over its leftover extents keeps them as allocated space.
    steps(&mut t, f, Reserve, 0..4 * GIB);
    step(&mut t, setattr(f, size(0))).unwrap();
    step(&mut t, setattr(f, size(2 * GIB))).unwrap();
    trim_all(&mut t);
    assert_eq!(blocks(&t, f), GIB_BLOCKS);

    // Space is reserved beyond the end during trimming.
    steps(&mut t, f, Reserve, 0..4 * GIB);
    step(&mut t, setattr(f, size(0))).unwrap();
    let kept = 3 * GIB..3 * GIB + 10 * BLOCK;
    step(&mut t, fallocate(f, Reserve, kept, true)).unwrap();
    trim_all(&mut t);
    assert!(blocks(&t, f) >= 10);
    step(&mut t, setattr(f, size(5 * GIB))).unwrap();
    step(&mut t, setattr(f, size(0))).unwrap();
    trim_all(&mut t);
    assert_eq!((blocks(&t, f), t.used_blocks()), (0, 0));
}
