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

//! Histories that the checkers must reject, each beside a similar one that they must accept.

use super::Moment;
use super::directory::{DirOp, Name, Outcome, TOP, Tree};
use super::file::{File, FileOp, Run};
use super::guarded::{self, Change, View};
use super::linearize::{Event, check};
use super::lock::{self, Grant};
use common::fs::FsError;
use common::lock::LockKind::{Exclusive, Shared};
use std::time::Duration;

const A: Name = Name(TOP, 'a');
const B: Name = Name(TOP, 'b');

fn at(stamp: u64) -> Moment {
    let time = Duration::from_secs(stamp);
    Moment { stamp, time }
}

fn event<Op>(start: u64, end: impl Into<Option<u64>>, op: Op) -> Event<Op> {
    Event {
        client: "client".into(),
        start: at(start),
        end: end.into().map(at),
        after: None,
        op,
    }
}

fn write(byte: u8, len: u64, offset: u64) -> FileOp {
    FileOp::Write(Run { byte, len }, offset)
}

fn read(data: &str) -> FileOp {
    FileOp::Read(File::from_bytes(data.as_bytes()))
}

#[test]
fn a_stale_read_is_reported() {
    let run = |start| check::<File>(&[event(1, 3, write(b'x', 1, 0)), event(start, 5, read(""))]);
    assert_eq!(run(2), Ok(()));
    let report = run(4).unwrap_err();
    assert!(report.contains("impossible:\n    4.000000 to 5.000000 client: Read"));
}

#[test]
fn a_masked_write_keeps_the_other_bytes_and_the_size() {
    let is_valid = |data| {
        let masked = FileOp::Masked(Run { byte: b'm', len: 5 }, 1, vec![0..1, 2..5]);
        check::<File>(&[
            event(1, 2, write(b'x', 5, 0)),
            event(3, 4, masked),
            event(5, 6, read(data)),
        ])
        .is_ok()
    };
    assert!(is_valid("xmxmm"));
    assert!(!is_valid("xmmmm") && !is_valid("xmxmmm"));
}

#[test]
fn an_indeterminate_append_takes_effect_at_most_once() {
    let is_valid = |first, second| {
        let append = event(1, None, FileOp::Append(Run { byte: b'x', len: 1 }, None));
        check::<File>(&[append, event(2, 3, read(first)), event(4, 5, read(second))]).is_ok()
    };
    assert!(is_valid("", "") && is_valid("", "x") && is_valid("x", "x"));
    assert!(!is_valid("x", "") && !is_valid("x", "xx"));
}

#[test]
fn pipelined_writes_keep_their_order() {
    let is_valid = |data| {
        let mut second = event(2, 4, write(b'y', 1, 2));
        second.after = Some(at(1));
        check::<File>(&[
            event(1, 3, write(b'x', 3, 1)),
            second,
            event(5, 6, read(data)),
        ])
        .is_ok()
    };
    assert!(is_valid("\0xyx") && !is_valid("\0xxx"));
}

#[test]
fn an_exclusive_creation_has_one_winner() {
    let create = |start, outcome| event(start, start + 2, (DirOp::Create(A), outcome));
    let is_valid = |first, second| check::<Tree>(&[create(1, first), create(2, second)]).is_ok();
    let exists = || Outcome::Failed(FsError::Exists);
    assert!(is_valid(exists(), Outcome::Inode(5)));
    assert!(!is_valid(Outcome::Inode(4), Outcome::Inode(5)) && !is_valid(exists(), exists()));
}

#[test]
fn an_indeterminate_creation_has_one_inode() {
    let lookup = |start, ino| event(start, start + 1, (DirOp::Lookup(A), Outcome::Inode(ino)));
    let create = || event(1, None, (DirOp::Create(A), Outcome::Unknown));
    let is_valid = |ino| check::<Tree>(&[create(), lookup(2, 7), lookup(4, ino)]).is_ok();
    assert!(is_valid(7) && !is_valid(8));
}

#[test]
fn a_transaction_is_atomic() {
    let is_valid = |entries: &[(char, u64)]| {
        let put = DirOp::Transaction(vec![(A, None)], vec![DirOp::Put(7, A), DirOp::Put(8, B)]);
        let list = (
            DirOp::List(TOP),
            Outcome::Entries(entries.iter().copied().collect()),
        );
        check::<Tree>(&[event(1, None, (put, Outcome::Unknown)), event(2, 3, list)]).is_ok()
    };
    assert!(is_valid(&[]) && is_valid(&[('a', 7), ('b', 8)]) && !is_valid(&[('a', 7)]));
}

#[test]
fn locks_exclude_and_tokens_rise() {
    let grant = |start, kind, token| Grant {
        client: "client".into(),
        kind,
        token,
        granted: at(start),
        confirmed: at(start + 2),
    };
    let is_valid = |first, second| lock::check(&[first, second]).is_ok();
    assert!(is_valid(grant(1, Shared, None), grant(2, Shared, None)));
    assert!(!is_valid(grant(1, Shared, None), grant(2, Exclusive, None)));
    assert!(is_valid(
        grant(1, Exclusive, Some(5)),
        grant(4, Exclusive, Some(6))
    ));
    assert!(!is_valid(
        grant(1, Exclusive, Some(5)),
        grant(4, Exclusive, Some(5))
    ));
}

#[test]
fn changes_of_a_holder_precede_the_next_grant() {
    let change = |grant, adds, removes, is_done| Change {
        text: "change".into(),
        grant,
        start: at(grant),
        adds,
        removes,
        is_done,
    };
    // A rival is granted the lock at index 5, and reads `seen`.
    let is_valid = |changes: &[Change], seen: &[u32], last: &[u32]| {
        let view = View {
            client: "rival".into(),
            grant: 5,
            end: at(5),
            marks: seen.iter().copied().collect(),
        };
        guarded::check(changes, &[view], &last.iter().copied().collect()).is_ok()
    };
    let add = |grant, is_done| change(grant, Some(1), None, is_done);
    assert!(is_valid(&[add(1, None)], &[1], &[1]));
    assert!(is_valid(&[add(1, None)], &[], &[]));
    assert!(!is_valid(&[add(1, None)], &[], &[1]));
    assert!(is_valid(&[add(5, None)], &[], &[1]));
    assert!(!is_valid(&[add(1, Some(false))], &[1], &[1]));
    assert!(!is_valid(&[add(1, Some(true))], &[], &[]));
    let remove = |grant| change(grant, None, Some(1), None);
    assert!(is_valid(&[remove(2)], &[1], &[1]));
    assert!(!is_valid(&[remove(2)], &[1], &[]));
    assert!(is_valid(&[add(1, Some(true)), remove(5)], &[1], &[]));
}
