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

//! Revoked delegations: operations that the holder has acknowledged are still applied, up to the
//! first conflict.

use super::global_delegation::command;
use super::*;
use raftd::fs::apply::speculate;
use raftd::fs::delegation::SINCE;
use raftd::fs::inode_set::InodeSet;
use raftd::fs::revoked;

type Stream = (SessionId, u64);

/// Two sessions, of which `a` has a delegation of `dir`.
struct Scene {
    t: Tree,
    a: Stream,
    b: Stream,
    dir: InodeNo,
    since: u64,
    pending: Vec<(Command, Outcome)>,
}

impl Scene {
    fn new() -> Scene {
        let mut t = Tree::new();
        t.op(Op::SetClusterVersion(SINCE)).unwrap();
        let mut a = (t.session(1, 1), 1);
        let b = (t.session(2, 1), 1);
        let dir = t.make(mkdir(ROOT, "new"));
        let scope = InodeSet::of([dir]);
        t.by(&mut a, Op::AcquirePartial { scope });
        let since = t.index;
        let pending = Vec::new();
        Scene {
            t,
            a,
            b,
            dir,
            since,
            pending,
        }
    }

    fn speculate_with(&mut self, op: Op, payload: Payload) -> Outcome {
        let number = self.pending.len() as u64 + 1;
        let cmd = command(op, payload, number);
        let foreseen = speculate(&mut self.t.meta.speculate(number), &cmd, self.a.0);
        let outcome = foreseen.unwrap().0;
        if matches!(&outcome, Ok(reply) if !matches!(reply, Reply::Entry { created: false, .. })) {
            self.pending.push((cmd, outcome.clone()));
        }
        outcome
    }

    fn speculate(&mut self, op: Op) -> InodeNo {
        attr_of(self.speculate_with(op, Payload::none())).ino
    }

    fn revoke(&mut self) {
        self.t
            .op(Op::ReleaseDelegation { session: self.a.0 })
            .unwrap();
        assert_eq!(self.t.holds(), []);
    }

    fn by_b(&mut self, op: Op) {
        let verdict = self.t.by(&mut self.b, op);
        assert!(matches!(verdict, Verdict::Done(Ok(_))), "{verdict:?}");
    }

    /// Applies the pending operations, checks their predicted results, and returns how many
    /// succeeded.
    fn commit(&mut self) -> usize {
        let pending = std::mem::take(&mut self.pending);
        let mut verdicts = Vec::new();
        for (cmd, predicted) in pending {
            let verdict = self.t.apply_acknowledged(&mut self.a, cmd, self.since);
            assert!(verdict == Verdict::DelegationLost || verdict == Verdict::Done(predicted));
            verdicts.push(verdict == Verdict::DelegationLost);
        }
        assert!(verdicts.is_sorted(), "applied behind a lost one");
        self.t.meta.drop_speculative(u64::MAX);
        check_invariants(&self.t.meta);
        verdicts.iter().filter(|is_lost| !**is_lost).count()
    }

    fn records(&self) -> usize {
        revoked::all(&self.t.meta.read()).unwrap().len()
    }
}

#[test]
fn without_a_conflict_all_is_committed() {
    let mut s = Scene::new();
    let sub = s.speculate(mkdir(s.dir, "sub"));
    s.speculate(create(sub, "file"));
    s.revoke();
    s.revoke();
    s.by_b(mkdir(ROOT, "other"));
    s.by_b(rename(ROOT, "other", ROOT, "moved"));
    assert_eq!(s.commit(), 2);
    assert_eq!(names(&s.t.meta, sub), [".", "..", "file"]);
    assert_eq!(s.records(), 1);
    let session = s.a.0;
    s.t.by(&mut s.a, Op::ReleaseDelegation { session });
    assert_eq!(s.records(), 0);
}

#[test]
fn a_conflict_loses_the_rest_and_overwrites_nothing() {
    let mut s = Scene::new();
    let file = s.speculate(create(s.dir, "file"));
    assert_eq!(s.commit(), 1);
    s.speculate(setattr(file, chmod(0o600)));
    let lost = s.speculate(create(s.dir, "lock"));
    s.speculate(setattr(file, chmod(0o400)));
    s.revoke();
    s.by_b(create(s.dir, "lock"));
    let winner = s.t.lookup(s.dir, "lock").unwrap();
    assert_eq!(s.commit(), 1);
    assert_eq!(s.t.lookup(s.dir, "lock"), Ok(winner));
    assert_eq!(s.t.attr(file).mode & 0o777, 0o600);
    assert_eq!(s.records(), 0);

    let scope = InodeSet::of([s.dir]);
    s.t.by(&mut s.a, Op::AcquirePartial { scope });
    assert!(s.speculate(create(s.dir, "next")) > lost, "number reused");
}

#[test]
fn lock_expiry_or_a_new_session_ends_a_revoked_delegation() {
    let mut s = Scene::new();
    s.speculate(create(s.dir, "file"));
    s.revoke();
    s.t.op(Op::ExpireLocks { session: s.a.0 }).unwrap();
    assert_eq!(s.commit(), 0);

    let mut s = Scene::new();
    s.revoke();
    s.t.session(1, 2);
    assert_eq!(s.records(), 0);
}

/// Otherwise the next file would get its inode number, and its writes.
#[test]
fn an_operation_that_fails_ends_the_delegation() {
    let mut s = Scene::new();
    s.speculate(create(s.dir, "first"));
    s.speculate(create(s.dir, "second"));
    s.t.make(create(s.dir, "first"));
    assert_eq!(s.commit(), 0);
    assert_eq!(s.t.holds(), []);
}

#[test]
fn a_file_in_an_existing_directory_is_not_delegated() {
    let mut s = Scene::new();
    s.t.by(&mut s.a, create(ROOT, "lock"));
    s.by_b(unlink(ROOT, "lock"));
    assert_eq!(s.t.holds().len(), 1);
}

#[test]
fn random_conflicts() {
    let mut whole = 0;
    let mut cut_short = 0;
    for seed in 1..=40 {
        let mut s = Scene::new();
        let mut script = Script::new(seed);
        let scope = s.t.holds().remove(0).scope;
        for count in [30, 30] {
            s.commit();
            for step in 0..2000 {
                if step % 5 == 0 {
                    script.look(&s.t.meta.read_speculative());
                }
                let (op, payload) = script.op(step);
                let touched = InodeSet::touched(&s.t.meta.read_speculative(), &op).unwrap();
                if s.pending.len() < count && !touched.is_empty() && scope.covers(&touched) {
                    let _ = s.speculate_with(op, payload);
                }
            }
        }
        s.revoke();
        script.look(&s.t.meta.read());
        for step in 0..seed {
            let (op, payload) = script.op(step);
            if op.edit().inodes().count() > 0 && payload.len == 0 {
                s.t.by(&mut s.b, op);
            }
        }
        let pending = s.pending.len();
        if s.commit() == pending {
            whole += 1;
        } else {
            cut_short += 1;
        }
    }
    assert!(whole > 2 && cut_short > 2, "{whole} {cut_short}");
}
