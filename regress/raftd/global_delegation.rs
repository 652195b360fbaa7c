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

//! Delegations of the entire file system, as in logs up to cluster version 15.  Other sessions are
//! blocked, and operations acknowledged under an ended delegation are not applied.

use super::*;
use raftd::fs::apply::{apply_acknowledged, speculate};
use raftd::fs::inode_set::InodeSet;
use raftd::fs::{Delegation, delegation};

impl Tree {
    /// Applies `op` as the next proposal of session `s`.
    pub fn by(&mut self, s: &mut (SessionId, u64), op: Op) -> Verdict {
        let verdict = self.apply(&by(s.0, s.1, 0, op)).0;
        s.1 += u64::from(matches!(verdict, Verdict::Done(_)));
        verdict
    }

    pub fn apply_acknowledged(
        &mut self,
        s: &mut (SessionId, u64),
        cmd: Command,
        since: u64,
    ) -> Verdict {
        let origin = by(s.0, s.1, s.1.saturating_sub(9), Op::Nop).origin;
        self.index += 1;
        let cmd = Command { origin, ..cmd };
        let confirmed = apply_acknowledged(&mut self.meta.write(), self.index, &cmd, since);
        let verdict = confirmed.unwrap().0;
        s.1 += u64::from(matches!(verdict, Verdict::Done(_)));
        verdict
    }

    fn hold(&mut self, s: &mut (SessionId, u64)) -> u64 {
        assert_eq!(
            self.by(s, Op::AcquireGlobal),
            Verdict::Done(Ok(Reply::Done))
        );
        self.index
    }

    pub fn holds(&self) -> Vec<Delegation> {
        delegation::all(&self.meta.read()).unwrap()
    }
}

pub fn command(op: Op, payload: Payload, sec: u64) -> Command {
    Command {
        origin: None,
        time: time(sec as i64),
        op,
        payload,
    }
}

#[test]
fn other_sessions_are_blocked() {
    let mut t = Tree::new();
    let mut a = (t.session(1, 1), 1);
    let mut b = (t.session(2, 1), 1);
    let done = Verdict::Done(Ok(Reply::Done));
    let since = t.hold(&mut a);
    // A second session does not get the delegation.
    t.hold(&mut b);
    let session = a.0;
    let scope = InodeSet::all();
    t.by(
        &mut b,
        Op::AcquirePartial {
            scope: InodeSet::of([ROOT]),
        },
    );
    assert_eq!(
        t.holds(),
        [Delegation {
            session,
            since,
            scope
        }]
    );

    assert_eq!(
        t.by(&mut b, create(ROOT, "b")),
        Verdict::Blocked { by: vec![session] }
    );
    // Operations that change no file still pass, and another session cannot end the delegation.
    assert_eq!(t.by(&mut b, Op::Nop), done);
    let refused = Verdict::Done(Err(FsError::Invalid));
    assert_eq!(t.by(&mut b, Op::ReleaseDelegation { session }), refused);
    assert!(matches!(
        t.by(&mut a, create(ROOT, "a")),
        Verdict::Done(Ok(_))
    ));
    assert_eq!(t.by(&mut a, Op::ReleaseDelegation { session }), done);
    assert!(matches!(
        t.by(&mut b, create(ROOT, "b")),
        Verdict::Done(Ok(_))
    ));

    // It ends with the session.
    t.hold(&mut a);
    t.session(1, 2);
    assert_eq!(t.holds(), []);
}

#[test]
fn nothing_is_applied_after_revocation() {
    let mut t = Tree::new();
    let mut a = (t.session(1, 1), 1);
    let mut b = (t.session(2, 1), 1);
    let since = t.hold(&mut a);
    let new = |name| command(create(ROOT, name), Payload::none(), 9);
    assert!(matches!(
        t.apply_acknowledged(&mut a, new("a"), since),
        Verdict::Done(Ok(_))
    ));
    // The leader revokes the delegation.
    t.op(Op::ReleaseDelegation { session: a.0 }).unwrap();
    assert!(matches!(
        t.by(&mut b, create(ROOT, "b")),
        Verdict::Done(Ok(_))
    ));
    assert_eq!(
        t.apply_acknowledged(&mut a, new("lost"), since),
        Verdict::DelegationLost
    );
    // The proposals after it are not applied either.
    let next = by(a.0, a.1 + 1, 0, create(ROOT, "behind"));
    assert!(matches!(t.apply(&next).0, Verdict::Gap { .. }));
    // Not even after the session gets a new delegation.
    t.hold(&mut a);
    assert_eq!(
        t.apply_acknowledged(&mut a, new("lost"), since),
        Verdict::DelegationLost
    );
    assert_eq!(names(&t.meta, ROOT), [".", "..", "a", "b"]);
}

/// An acknowledged operation succeeds although the capacity has shrunk since.
#[test]
fn acknowledged_operations_ignore_capacity() {
    let mut t = Tree::new();
    let mut a = (t.session(1, 1), 1);
    let since = t.hold(&mut a);
    let node = NodeId(1);
    let bytes = 0;
    let inodes = 0;
    let none = Op::Capacity {
        node,
        bytes,
        inodes,
    };
    t.op(none).unwrap();
    let new = command(create(ROOT, "a"), Payload::none(), 9);
    let refused = speculate(&mut t.meta.speculate(1), &new, a.0).unwrap().0;
    assert_eq!(refused, Err(FsError::NoSpace));
    assert!(matches!(
        t.apply_acknowledged(&mut a, new, since),
        Verdict::Done(Ok(_))
    ));
    assert_eq!(t.op(create(ROOT, "b")), Err(FsError::NoSpace));
}
