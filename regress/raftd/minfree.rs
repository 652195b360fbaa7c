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

//! The space and the inodes that are reserved for root.

use super::*;
use common::snapshot::SnapshotKind;

/// A file system of 100 blocks and 20 inodes, with this reserve, a session and an empty file.
fn reserving(bytes: u64, inodes: u64) -> (Tree, SessionId, InodeNo) {
    let mut t = Tree::new();
    t.op(Op::SetClusterVersion(17)).unwrap();
    t.op(Op::Capacity {
        node: NodeId(1),
        bytes: 100 * BLOCK,
        inodes: 20,
    })
    .unwrap();
    for (bytes, inodes) in [(Some(bytes), None), (None, Some(inodes))] {
        t.op(Op::SetMinFree { bytes, inodes }).unwrap();
    }
    let session = t.session(1, 1);
    let ino = t.make(create(ROOT, "f"));
    (t, session, ino)
}

fn as_user(t: &mut Tree, s: SessionId, op: Op) -> Result<(), FsError> {
    let next = session::session(&t.meta.read(), s).unwrap().unwrap().next;
    let mut cmd = by(s, next, Origin::UNPRIVILEGED, op);
    cmd.payload = Payload::new(vec![1; BLOCK as usize].into());
    match t.apply(&cmd).0 {
        Verdict::Done(outcome) => outcome.map(drop),
        other => panic!("{other:?}"),
    }
}

fn write_block(ino: InodeNo, block: u64) -> Op {
    let at = WriteAt::Offset(block * BLOCK);
    let kill_priv = KillPriv::No;
    Op::Write { ino, at, kill_priv }
}

#[test]
fn only_root_uses_the_reserved_space() {
    let (mut t, s, f) = reserving(30 * BLOCK, 0);
    let end = (0..).find(|n| as_user(&mut t, s, write_block(f, *n)).is_err());
    let left = statfs(&t.meta.read(), ROOT).unwrap();
    assert_eq!((left.bytes_free, left.bytes_available), (30 * BLOCK, 0));
    assert_eq!(as_user(&mut t, s, create(ROOT, "g")), Err(FsError::NoSpace));
    as_user(&mut t, s, write_block(f, 0)).unwrap();
    let resent = t.apply(&by(s, 1, 0, Op::Nop)).0;
    assert!(matches!(resent, Verdict::Duplicate(Some(Ok(_)))));
    t.write(f, end.unwrap() * BLOCK, 30 * BLOCK as usize)
        .0
        .unwrap();
    assert_eq!(t.write(f, 200 * BLOCK, 1).0, Err(FsError::NoSpace));
    as_user(&mut t, s, setattr(f, size(0))).unwrap();
    as_user(&mut t, s, write_block(f, 0)).unwrap();
    check_invariants(&t.meta);
}

#[test]
fn only_root_uses_the_reserved_inodes() {
    for reserved in [0, 5] {
        let (mut t, s, _) = reserving(0, reserved);
        let mut files = (0..).map(|n| create(ROOT, &n.to_string()));
        while as_user(&mut t, s, files.next().unwrap()).is_ok() {}
        let left = statfs(&t.meta.read(), ROOT).unwrap();
        assert_eq!(left.bytes_free - left.bytes_available, reserved * BLOCK);
        let made = files.map_while(|op| t.op(op).ok()).count();
        assert_eq!(made as u64, reserved);
    }
}

#[test]
fn a_user_can_remove_but_not_copy_for_a_snapshot() {
    let (mut t, s, f) = reserving(u64::MAX, u64::MAX);
    t.write(f, 0, 8192).0.unwrap();
    let name = "s".into();
    let kind = SnapshotKind::Named;
    let pin = None;
    t.op(Op::TakeSnapshot { name, kind, pin }).unwrap();
    assert_eq!(as_user(&mut t, s, write_block(f, 0)), Err(FsError::NoSpace));
    t.write(f, 0, 1).0.unwrap();
    as_user(&mut t, s, unlink(ROOT, "f")).unwrap();
}
