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

//! Transactions: conditions, rollback, staged files, and conflicts with write delegations.

use super::*;
use common::transaction::{
    Abort, Access, Condition, Expect, ITEMS_MAX, Step, Transaction, TreePath, Version,
};
use raftd::fs::inode_set::InodeSet;
use raftd::raft::read_lease::Proposed;

const ACCESS: Access = Access {
    mode: None,
    uid: None,
    gid: None,
    umask: 0o022,
};

/// A session that numbers its proposals.
struct Proposer(SessionId, u64);

impl Proposer {
    fn new(t: &mut Tree, node: u64) -> Proposer {
        Proposer(t.session(node, 1), 0)
    }

    fn propose(&mut self, t: &mut Tree, op: Op) -> (Verdict, Effects) {
        let session = self.0;
        let seq = self.1 + 1;
        let acked = self.1;
        let applied = t.apply(&Command {
            origin: Some(Origin {
                session,
                seq,
                acked,
            }),
            time: time(t.index as i64 + 1),
            op,
            payload: Payload::none(),
        });
        self.1 += u64::from(matches!(applied.0, Verdict::Done(_)));
        applied
    }

    /// Stages a file of `len` bytes, and returns the step that puts it.
    fn put(&mut self, t: &mut Tree, text: &str, len: usize) -> Step {
        let (Verdict::Done(outcome), _) = self.propose(t, Op::Stage { path: path(text) }) else {
            panic!("not executed");
        };
        let ino = attr_of(outcome).ino;
        Step::Put {
            path: path(text),
            staged: Version::of(&attr_of(t.write(ino, 0, len).0)),
            access: ACCESS,
        }
    }
}

fn path(text: &str) -> TreePath {
    TreePath(text.into())
}

fn steps(steps: &[Step]) -> Op {
    let conditions = Vec::new();
    let steps = steps.to_vec();
    Op::Transaction(Transaction { conditions, steps })
}

fn test(text: &str, expect: Expect) -> Op {
    let path = path(text);
    let conditions = vec![Condition { path, expect }];
    let steps = Vec::new();
    Op::Transaction(Transaction { conditions, steps })
}

fn rm(text: &str) -> Step {
    Step::Remove { path: path(text) }
}

fn md(text: &str) -> Step {
    let path = path(text);
    let access = ACCESS;
    Step::Mkdir { path, access }
}

fn mv(from: &str, to: &str, exchange: bool) -> Step {
    let from = path(from);
    let to = path(to);
    Step::Rename { from, to, exchange }
}

fn aborted(number: usize, error: FsError) -> Outcome {
    let number = number as u32;
    Ok(Reply::Aborted(Abort::Step { number, error }))
}

#[test]
fn conditions() {
    let mut t = Tree::new();
    let d = t.make(mkdir(ROOT, "d"));
    let f = t.make(create(d, "f"));
    t.make(symlink(ROOT, "l", "d"));
    let holds = |t: &mut Tree, text, expect| t.op(test(text, expect)) == Ok(Reply::Done);
    for (text, exists) in [
        ("/", true),
        ("/d/f", true),
        ("/l", true),
        ("/d/f/x", false),
        ("/none/f", false),
        ("/d/..", false),
    ] {
        assert_eq!(holds(&mut t, text, Expect::Exists), exists, "{text}");
        assert_eq!(holds(&mut t, text, Expect::Absent), !exists, "{text}");
    }
    let untestable = Reply::Aborted(Abort::Symlink { number: 0 });
    assert_eq!(t.op(test("/l/f", Expect::Absent)), Ok(untestable));
    let first = Expect::Version(Version::of(&t.attr(f)));
    t.op(setattr(f, chmod(0o600))).unwrap();
    assert!(holds(&mut t, "/d/f", first));
    t.write(f, 0, 1).0.unwrap();
    let number = 0;
    let found = Some(Version::of(&t.attr(f)));
    let failed = Reply::Aborted(Abort::Condition { number, found });
    assert_eq!(t.op(test("/d/f", first)), Ok(failed));
    t.op(unlink(d, "f")).unwrap();
    t.make(create(d, "f"));
    assert!(!holds(&mut t, "/d/f", first), "a version has recurred");
}

/// A failure after any number of steps leaves no trace, wherever the old records are stored.
#[test]
fn a_failed_step_undoes_the_others() {
    for checkpoints in [false, true] {
        let mut t = Tree::new();
        let mut session = Proposer::new(&mut t, 1);
        let d = t.make(mkdir(ROOT, "d"));
        let ino = d;
        let bytes = Some(1 << 30);
        let inodes = None;
        t.op(Op::SetQuota { ino, bytes, inodes }).unwrap();
        for name in ["old", "gone", "moved"] {
            let ino = t.make(create(d, name));
            t.write(ino, 0, 5000).0.unwrap();
        }
        t.make(mkdir(ROOT, "a"));
        let all = [
            session.put(&mut t, "/d/old", 9000),
            md("/d/sub"),
            session.put(&mut t, "/d/sub/new", 10),
            rm("/d/gone"),
            mv("/d/moved", "/d/sub/moved", false),
            mv("/d", "/a", true),
            rm("/d"),
        ];
        if checkpoints {
            t.checkpoint();
        }
        let state = |t: &Tree| {
            let v = t.meta.read();
            (dump(&v), v.digest(), t.meta.overlay_bytes())
        };
        let before = state(&t);
        for count in 0..=all.len() {
            let op = steps(&[&all[..count], &[rm("/none")]].concat());
            let (outcome, effects) = t.full(op, Payload::none());
            assert_eq!(outcome, aborted(count, FsError::NotFound));
            assert_eq!(effects, Effects::default());
            assert!(state(&t) == before, "step {count} left a trace");
        }
        assert_eq!(t.op(steps(&all)), Ok(Reply::Done));
        assert_eq!(names(&t.meta, ROOT), [".", "..", "a"]);
        assert_eq!(names(&t.meta, d), [".", "..", "old", "sub"]);
        assert_eq!(t.lookup(d, "old").unwrap().size, 9000);
        check_invariants(&t.meta);
    }
}

#[test]
fn step_errors() {
    use FsError::*;
    let mut t = Tree::new();
    let mut session = Proposer::new(&mut t, 1);
    let d = t.make(mkdir(ROOT, "d"));
    t.make(create(d, "f"));
    let late = t.make(mkdir(ROOT, "late"));
    let fits = session.put(&mut t, "/late/f", 1);
    let too_large = session.put(&mut t, "/late/g", 9000);
    let ino = late;
    let bytes = Some(2 * BLOCK);
    let inodes = None;
    t.op(Op::SetQuota { ino, bytes, inodes }).unwrap();
    let mut lost_write = session.put(&mut t, "/x", 1);
    if let Step::Put { staged, .. } = &mut lost_write {
        staged.data_version += 1;
    }
    for (step, error) in [
        (session.put(&mut t, "/d", 1), IsDir),
        (session.put(&mut t, "/d/f/x", 1), NotDir),
        (session.put(&mut t, "/none/x", 1), NotFound),
        (session.put(&mut t, "/", 1), Invalid),
        (session.put(&mut t, "/d/..", 1), Invalid),
        (too_large, Quota),
        (lost_write, Stale),
        (md("/d"), Exists),
        (rm("/d"), NotEmpty),
        (mv("/d", "/d/e", false), Invalid),
        (mv("/d", "/none", true), NotFound),
    ] {
        let outcome = t.op(steps(std::slice::from_ref(&step)));
        assert_eq!(outcome, aborted(0, error), "{step:?}");
    }
    assert_eq!(t.op(steps(&[fits])), Ok(Reply::Done));
    let twice = session.put(&mut t, "/twice", 1);
    assert_eq!(t.op(steps(&[twice.clone(), twice])), aborted(1, Stale));
    assert_eq!(t.op(steps(&vec![rm("/d"); ITEMS_MAX + 1])), Err(TooBig));
    check_invariants(&t.meta);
}

#[test]
fn a_staged_file_ends_with_its_session_unless_it_is_put() {
    let mut t = Tree::new();
    let mut session = Proposer::new(&mut t, 1);
    t.session(2, 1);
    let kept = session.put(&mut t, "/kept", 5000);
    session.put(&mut t, "/dropped", 50000);
    assert_eq!(t.op(steps(&[kept])), Ok(Reply::Done));
    // A release that was proposed before the transaction was applied has no effect.
    let inodes = vec![t.lookup(ROOT, "kept").unwrap().ino];
    session.propose(&mut t, Op::ReleaseOrphans { inodes });
    t.session(1, 2);
    assert_eq!(orphan::list(&t.meta.read()).unwrap(), []);
    assert_eq!(t.used_blocks(), 2);
    check_invariants(&t.meta);
}

#[test]
fn a_delegation_blocks_only_transactions_that_concern_it() {
    let mut t = Tree::new();
    let mut holder = Proposer::new(&mut t, 1);
    let mut other = Proposer::new(&mut t, 2);
    let held = t.make(mkdir(ROOT, "held"));
    t.make(mkdir(ROOT, "free"));
    t.make(mkdir(ROOT, "third"));
    let scope = InodeSet::of([held]);
    holder.propose(&mut t, Op::AcquirePartial { scope });
    let blocked = Verdict::Blocked { by: vec![holder.0] };
    for op in [
        test("/held/new/deep", Expect::Absent),
        test("/held", Expect::Exists),
        steps(&[other.put(&mut t, "/held/f", 1)]),
        steps(&[md("/free/a"), rm("/held")]),
        steps(&[mv("/third", "/free/third", false)]),
    ] {
        assert_eq!(other.propose(&mut t, op.clone()).0, blocked, "{op:?}");
    }
    let op = steps(&[other.put(&mut t, "/free/f", 1)]);
    assert_eq!(other.propose(&mut t, op).0, Verdict::Done(Ok(Reply::Done)));
}

#[test]
fn a_revoked_delegation_loses_what_a_transaction_has_changed() {
    let mut t = Tree::new();
    let mut holder = Proposer::new(&mut t, 1);
    let mut other = Proposer::new(&mut t, 2);
    t.op(Op::SetClusterVersion(16)).unwrap();
    let next = t.make(mkdir(ROOT, "next"));
    let scope = InodeSet::of([t.make(mkdir(next, "sub"))]);
    let acquire = Op::AcquirePartial {
        scope: scope.clone(),
    };
    holder.propose(&mut t, acquire);
    t.op(Op::ReleaseDelegation { session: holder.0 }).unwrap();
    let is_kept = |t: &Tree| {
        raftd::fs::revoked::all(&t.meta.read()).unwrap()[0]
            .scope
            .covers(&scope)
    };
    let moved = mv("/next", "/live", false);
    let put = other.put(&mut t, "/live/sub/f", 1);
    other.propose(&mut t, steps(&[moved.clone(), put.clone(), rm("/none")]));
    assert!(is_kept(&t));
    other.propose(&mut t, steps(&[moved, put]));
    assert!(!is_kept(&t));
}

/// The leader computes the cache scope before the entries ahead of the transaction are applied.
#[test]
fn the_cache_scope_has_each_directory_that_loses_a_name() {
    let all = [
        rm("/a/f"),
        rm("/a/d/f"),
        rm("/e/f"),
        rm("/new/f"),
        rm("/link/f"),
        rm("/e"),
        rm("/link"),
        md("/e"),
        md("/new"),
        mv("/a", "/b", true),
        mv("/link", "/b", true),
        mv("/b", "/e", false),
        mv("/b", "/new", false),
        mv("/b/f", "/e/f", false),
        mv("/a/d", "/b", true),
    ];
    let singles = all.iter().map(|step| vec![step.clone()]);
    let recreate = vec![rm("/e"), md("/e"), mv("/b/f", "/e/f", false)];
    let mut narrow = 0;
    for before in singles.chain([recreate]) {
        for (step, is_joined) in all.iter().flat_map(|step| [(step, false), (step, true)]) {
            let mut t = Tree::new();
            let [a, b, _] = ["a", "b", "e"].map(|name| t.make(mkdir(ROOT, name)));
            for dir in [a, b, t.make(mkdir(a, "d"))] {
                t.make(create(dir, "f"));
            }
            t.make(symlink(ROOT, "link", "a"));
            let both = [&before[..], std::slice::from_ref(step)].concat();
            let (ahead, own) = both.split_at(if is_joined { 0 } else { before.len() });
            let ahead = steps(ahead);
            let own = steps(own);
            let moved = Proposed::new(&[&ahead]).moved;
            let mut proposed = Proposed::new(&[&own]);
            proposed.resolve(&t.meta.read(), |name| moved.contains(name));
            let scope = proposed.scope.names;
            narrow += usize::from(!scope.is_all());
            t.op(ahead).unwrap();
            for change in Proposer::new(&mut t, 1).propose(&mut t, own).1.changes {
                if let Change::Entry { parent, .. } = change {
                    assert!(scope.contains(parent), "{both:?}, {is_joined}: {scope:?}");
                }
            }
        }
    }
    assert!(
        narrow > all.len() * all.len(),
        "only {narrow} narrow scopes"
    );
}

#[test]
fn an_rmdir_under_a_delegation_widens_the_cache_scope() {
    let mut t = Tree::new();
    let dir = t.make(mkdir(ROOT, "d"));
    let own = steps(&[rm("/d/f")]);
    for (name, want) in [("d", InodeSet::all()), ("other", InodeSet::of([dir]))] {
        let items = postcard::to_vec(&(time(0), 0u32, rmdir(ROOT, name))).unwrap();
        let batch = Op::Batch {
            delegation: 1,
            items,
        };
        let mut proposed = Proposed::new(&[&batch, &own]);
        proposed.resolve(&t.meta.read(), |_| false);
        assert_eq!(proposed.scope.names, want);
    }
}
