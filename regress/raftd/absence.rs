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

//! Which removed files are kept for a node that is stopped, down or stalled.

use super::*;

fn propose(t: &mut Tree, s: SessionId, op: Op) -> Outcome {
    let next = session::session(&t.meta.read(), s).unwrap().unwrap().next;
    match t.apply(&by(s, next, 0, op)).0 {
        Verdict::Done(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

/// Removes a file, and returns the sessions for which it is kept.
fn remove(t: &mut Tree, name: &str) -> Vec<SessionId> {
    let ino = t.lookup(ROOT, name).unwrap().ino;
    t.op(unlink(ROOT, name)).unwrap();
    orphan::holders(&t.meta.read(), ino).unwrap().unwrap()
}

#[test]
fn an_absent_node_holds_only_older_files() {
    let mut t = Tree::new();
    let a = t.session(1, 1);
    let b = t.session(2, 1);
    let absent = || Op::Absent { session: b };
    for ends_absence in [Op::Present, create(ROOT, "own")] {
        t.make(create(ROOT, "old"));
        assert_eq!(
            t.effects(absent()).changes,
            [Change::SessionAbsent { session: b }]
        );
        t.make(create(ROOT, "new"));
        t.make(create(ROOT, "later"));
        assert_eq!(t.effects(absent()).changes, []);
        // A stalled node still sends proposals.
        propose(&mut t, b, Op::Nop).unwrap();
        assert_eq!(remove(&mut t, "old"), [a, b]);
        assert_eq!(remove(&mut t, "new"), [a]);
        propose(&mut t, b, ends_absence).unwrap();
        assert_eq!(remove(&mut t, "later"), [a, b]);
    }
    assert_eq!(remove(&mut t, "own"), [a, b]);
    check_invariants(&t.meta);
}

#[test]
fn an_exempt_node_holds_new_files_until_it_stops() {
    let mut t = Tree::new();
    let a = t.session(1, 1);
    let b = t.session(2, 1);
    let absent = || Op::Absent { session: b };
    t.op(absent()).unwrap();
    for op in [Op::AlwaysPresent, Op::Present, create(ROOT, "own")] {
        propose(&mut t, b, op).unwrap();
        assert_eq!(t.effects(absent()).changes, []);
        t.make(create(ROOT, "new"));
        assert_eq!(remove(&mut t, "new"), [a, b]);
    }
    propose(&mut t, b, absent()).unwrap();
    assert_eq!(remove(&mut t, "own"), [a]);
    check_invariants(&t.meta);
}

#[test]
fn a_stopped_node_holds_nothing_but_limits_the_capacity() {
    let mut t = Tree::new();
    let a = t.session(1, 1);
    let b = t.session(2, 1);
    for (node, bytes) in [(NodeId(1), 2 << 20), (NodeId(2), 1 << 20)] {
        t.op(Op::Capacity {
            node,
            bytes,
            inodes: 100,
        })
        .unwrap();
    }
    let ino = t.make(create(ROOT, "before"));
    t.make(create(ROOT, "after"));
    remove(&mut t, "before");
    release(&mut t, a, &[ino]);
    let absent = || Op::Absent { session: b };
    assert_eq!(propose(&mut t, a, absent()), Err(FsError::Invalid));
    propose(&mut t, b, absent()).unwrap();
    let reaped = t.effects(Op::ReapOrphans { max: 9 });
    assert_eq!(reaped.changes, [Change::Deleted { ino }]);
    assert_eq!(remove(&mut t, "after"), [a]);
    assert!(statfs(&t.meta.read(), ROOT).unwrap().bytes <= 1 << 20);

    t.session(2, 2);
    t.op(absent()).unwrap();
    assert!(!raftd::fs::absence::has_record(&t.meta.read(), b).unwrap());
    check_invariants(&t.meta);
}

#[test]
fn only_the_leader_releases_for_another_session() {
    let mut t = Tree::new();
    let a = t.session(1, 1);
    let session = t.session(2, 1);
    let ino = t.make(create(ROOT, "f"));
    remove(&mut t, "f");
    let inodes = vec![ROOT, ino];
    let op = Op::ReleaseOrphansOf { session, inodes };
    assert_eq!(propose(&mut t, a, op.clone()), Err(FsError::Invalid));
    t.op(op).unwrap();
    assert_eq!(orphan::list(&t.meta.read()).unwrap(), [(ino, vec![a])]);
}
