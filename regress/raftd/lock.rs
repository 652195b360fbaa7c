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

//! File locks on a real store: POSIX range semantics, the order of waiters, deadlocks, and sessions
//! that end or lose their lease.  A long random run is compared with a byte-by-byte model, and the
//! lock indexes are checked against the locks.

use crate::dir::Dir;
use LockKind::{Exclusive, Shared};
use bytes::Bytes;
use common::fs::*;
use common::in_use::User;
use common::lock::{LockKind, LockRange};
use common::transaction::TreePath;
use raftd::fs::apply::{apply, init};
use raftd::fs::lock::{self, InodeLocks, LockOwner};
use raftd::fs::lock_limit::{INODE_MAX, LOCKS_MAX};
use raftd::fs::op::{Command, LockRequest, Op, Origin, PermCheck, WriteAt};
use raftd::fs::payload::Payload;
use raftd::fs::{Change, Effects, Outcome, Reply, Verdict, in_use};
use raftd::meta::Meta;
use std::collections::BTreeMap;
use std::time::Duration;

mod dir;

const MAP: usize = 16 << 20;
const LEASE: Duration = Duration::from_secs(10);

/// One node's file system with some files and two sessions.
struct Tree {
    meta: Meta,
    index: u64,
    files: Vec<InodeNo>,
    sessions: Vec<(SessionId, u64)>,
    _dir: Dir,
}

/// A lock owner: the index of its session, its mount and its ID.
type Who = (usize, u64, u64);

const A: Who = (0, 0, 1);
const B: Who = (1, 0, 1);
/// The same owner ID on another mount is a different owner.
const C: Who = (1, 1, 1);
const D: Who = (0, 0, 2);

fn range(start: u64, end: u64) -> LockRange {
    LockRange { start, end }
}

impl Tree {
    fn new() -> Tree {
        let dir = Dir::new("lock");
        let meta = Meta::open(&dir.0, MAP).unwrap();
        init(&mut meta.write()).unwrap();
        let mut t = Tree {
            meta,
            index: 0,
            files: Vec::new(),
            sessions: Vec::new(),
            _dir: dir,
        };
        for node in 0..2 {
            t.open_session(node, 1);
        }
        for name in ["a", "b", "c"] {
            t.make(name);
        }
        t
    }

    fn make(&mut self, name: &str) {
        let op = Op::Create {
            parent: InodeNo::ROOT,
            name: name.into(),
            mode: S_IFREG | 0o644,
            umask: 0,
            excl: true,
            cred: Cred::default(),
        };
        match self.free(op).0 {
            Ok(Reply::Entry { attr, .. }) => self.files.push(attr.ino),
            other => panic!("{other:?}"),
        }
    }

    fn apply(&mut self, origin: Option<Origin>, op: Op, payload: Payload) -> (Verdict, Effects) {
        self.index += 1;
        let time = Time::default();
        let cmd = Command {
            origin,
            time,
            op,
            payload,
        };
        apply(&mut self.meta.write(), self.index, &cmd).unwrap()
    }

    /// Applies `op` without a session.
    fn free(&mut self, op: Op) -> (Outcome, Effects) {
        match self.apply(None, op, Payload::none()) {
            (Verdict::Done(outcome), effects) => (outcome, effects),
            other => panic!("{other:?}"),
        }
    }

    fn open_session(&mut self, at: usize, nonce: u64) -> Effects {
        let node = NodeId(at as u64 + 1);
        let (outcome, effects) = self.free(Op::OpenSession {
            node,
            nonce,
            lease: LEASE,
        });
        assert_eq!(outcome, Ok(Reply::SessionStarted));
        self.sessions.truncate(at.max(self.sessions.len()));
        let session = (SessionId(self.index), 0);
        match self.sessions.get_mut(at) {
            Some(s) => *s = session,
            None => self.sessions.push(session),
        }
        effects
    }

    fn by(&mut self, session: usize, op: Op) -> (Outcome, Vec<Change>) {
        self.with(session, op, Payload::none())
    }

    fn with(&mut self, session: usize, op: Op, payload: Payload) -> (Outcome, Vec<Change>) {
        let (id, last) = &mut self.sessions[session];
        *last += 1;
        let origin = Origin {
            session: *id,
            seq: *last,
            acked: *last - 1,
        };
        match self.apply(Some(origin), op, payload) {
            (Verdict::Done(outcome), effects) => (outcome, effects.changes),
            other => panic!("{other:?}"),
        }
    }

    fn owner(&self, who: Who) -> LockOwner {
        LockOwner {
            session: self.sessions[who.0].0,
            mount: who.1,
            id: who.2,
        }
    }

    fn lock(
        &mut self,
        who: Who,
        file: usize,
        range: LockRange,
        kind: LockKind,
        wait: bool,
    ) -> (Outcome, Vec<Change>) {
        let wish = LockRequest {
            owner: who.2,
            pid: 100 + who.2 as u32,
            range,
            kind,
        };
        let op = Op::Lock {
            ino: self.files[file],
            mount: who.1,
            request: wish,
            wait,
        };
        self.by(who.0, op)
    }

    /// Takes a lock that must be granted at once and wake no waiter.
    fn locks(&mut self, who: Who, file: usize, range: LockRange, kind: LockKind) {
        let (outcome, changes) = self.lock(who, file, range, kind, false);
        assert_eq!(outcome, Ok(Reply::Locked { fence: self.index }));
        assert_eq!(changes, []);
    }

    /// Queues a request that must wait, and returns its ticket.
    fn waits(&mut self, who: Who, file: usize, range: LockRange, kind: LockKind) -> u64 {
        let ticket = self.index + 1;
        let (outcome, changes) = self.lock(who, file, range, kind, true);
        assert_eq!(outcome, Ok(Reply::Waiting { ticket }));
        assert_eq!(changes, []);
        ticket
    }

    fn unlock(&mut self, who: Who, file: usize, range: LockRange) -> Vec<Change> {
        let op = Op::Unlock {
            ino: self.files[file],
            mount: who.1,
            owner: who.2,
            range,
        };
        let (outcome, changes) = self.by(who.0, op);
        assert_eq!(outcome, Ok(Reply::Done));
        changes
    }

    fn got(&self, who: Who, ticket: u64) -> Change {
        Change::LockWaitEnded {
            session: self.sessions[who.0].0,
            ticket,
            result: Ok(self.index),
        }
    }

    fn table(&self, file: usize) -> InodeLocks {
        lock::get(&self.meta.read(), self.files[file]).unwrap()
    }

    /// The locks that an owner holds, in order.
    fn held(&self, who: Who, file: usize) -> Vec<(u64, u64, LockKind)> {
        let held = self.table(file).held.into_iter();
        let own = held.filter(|l| l.owner == self.owner(who));
        let mut own: Vec<_> = own.map(|l| (l.range.start, l.range.end, l.kind)).collect();
        own.sort_by_key(|l| l.0);
        own
    }

    fn keys(&self, tags: &[u8]) -> usize {
        let v = self.meta.read();
        let all = v.range(&[], &[]).unwrap().map(|item| item.unwrap().0[0]);
        all.filter(|tag| tags.contains(tag)).count()
    }

    /// Checks that the indexes and the lock count match the locks.
    fn check(&self) {
        let v = self.meta.read();
        let all = lock::list(&v).unwrap();
        let mut members = BTreeMap::new();
        let mut waiting = 0;
        let mut count = 0;
        for (ino, locks) in &all {
            assert!(locks.held.len() + locks.waiting.len() > 0);
            for (i, a) in locks.held.iter().enumerate() {
                for b in &locks.held[i + 1..] {
                    let apart = !a.range.overlaps(&b.range);
                    let both = a.kind == Shared && b.kind == Shared;
                    assert!(apart || a.owner != b.owner && both, "{a:?} {b:?}");
                }
            }
            for w in &locks.waiting {
                let blocked = locks.held.iter().any(|h| {
                    h.owner != w.owner
                        && h.range.overlaps(&w.range)
                        && (h.kind == Exclusive || w.kind == Exclusive)
                });
                assert!(blocked, "could have it: {w:?}");
            }
            for l in locks.held.iter().chain(&locks.waiting) {
                members.insert((l.owner.session, l.owner.mount, *ino), ());
            }
            waiting += locks.waiting.len();
            count += locks.held.len() + locks.waiting.len();
        }
        drop(v);
        assert_eq!(self.keys(b"l"), all.len());
        assert_eq!(self.keys(b"w"), members.len());
        assert_eq!(self.keys(b"v"), waiting);
        assert_eq!(self.keys(b"n"), usize::from(count > 0));
    }
}

#[test]
fn ranges_of_one_owner() {
    let mut t = Tree::new();
    t.locks(A, 0, range(0, 99), Exclusive);
    assert!(t.unlock(A, 0, range(40, 59)).is_empty());
    assert_eq!(t.held(A, 0), [(0, 39, Exclusive), (60, 99, Exclusive)]);
    t.locks(A, 0, range(40, 59), Exclusive);
    assert_eq!(t.held(A, 0), [(0, 99, Exclusive)]);
    t.locks(A, 0, range(100, 199), Exclusive);
    assert_eq!(t.held(A, 0), [(0, 199, Exclusive)]);
    t.locks(A, 0, range(50, 59), Shared);
    assert_eq!(
        t.held(A, 0),
        [(0, 49, Exclusive), (50, 59, Shared), (60, 199, Exclusive)]
    );
    t.locks(A, 0, range(10, 300), Shared);
    assert_eq!(t.held(A, 0), [(0, 9, Exclusive), (10, 300, Shared)]);
    t.locks(A, 0, range(0, u64::MAX), Exclusive);
    assert_eq!(t.held(A, 0), [(0, u64::MAX, Exclusive)]);
    t.check();
    // Unlocking a free range succeeds, and does not affect other owners.
    assert!(t.unlock(B, 0, range(0, u64::MAX)).is_empty());
    assert!(t.unlock(A, 1, range(0, u64::MAX)).is_empty());
    assert!(t.unlock(A, 0, range(0, u64::MAX)).is_empty());
    assert_eq!(t.table(0), InodeLocks::default());
    t.check();
    let (outcome, _) = t.lock(A, 0, range(5, 4), Shared, true);
    assert_eq!(outcome, Err(FsError::Invalid));
}

#[test]
fn owners_exclude_each_other() {
    let mut t = Tree::new();
    t.locks(A, 0, range(0, 9), Shared);
    t.locks(B, 0, range(5, 20), Shared);
    for who in [A, B, C, D] {
        let (outcome, _) = t.lock(who, 0, range(0, 99), Exclusive, false);
        assert_eq!(outcome, Err(FsError::WouldBlock));
    }
    let wish = |who: Who, kind| LockRequest {
        owner: who.2,
        pid: 0,
        range: range(0, 99),
        kind,
    };
    let test = |t: &Tree, who: Who, kind| {
        let owner = t.owner(who);
        let wish = wish(who, kind);
        lock::test(&t.meta.read(), t.files[0], owner, &wish).unwrap()
    };
    assert_eq!(test(&t, C, Shared), None);
    assert_eq!(test(&t, B, Exclusive).unwrap().owner, t.owner(A));
    assert_eq!(test(&t, A, Exclusive).unwrap().range, range(5, 20));
    // A failed request leaves the owner's locks unchanged.
    assert_eq!(t.held(A, 0), [(0, 9, Shared)]);
    t.locks(A, 0, range(0, 4), Exclusive);
    t.locks(D, 1, range(0, 4), Exclusive);
    t.check();
}

#[test]
fn a_test_finds_the_lowest_conflict() {
    let mut t = Tree::new();
    t.locks(A, 0, range(30, 39), Exclusive);
    t.locks(B, 0, range(20, 24), Exclusive);
    t.locks(A, 0, range(10, 14), Shared);
    t.locks(C, 0, range(0, 4), Exclusive);
    let lowest = |start, kind| {
        let request = LockRequest {
            owner: C.2,
            pid: 0,
            range: range(start, 99),
            kind,
        };
        let found = lock::test(&t.meta.read(), t.files[0], t.owner(C), &request);
        found.unwrap().map(|lock| lock.range)
    };
    assert_eq!(lowest(0, Exclusive), Some(range(10, 14)));
    assert_eq!(lowest(0, Shared), Some(range(20, 24)));
    assert_eq!(lowest(22, Exclusive), Some(range(20, 24)));
    assert_eq!(lowest(25, Exclusive), Some(range(30, 39)));
    assert_eq!(lowest(40, Exclusive), None);
}

#[test]
fn waiters_are_granted_in_order() {
    let mut t = Tree::new();
    let all = range(0, u64::MAX);
    t.locks(A, 0, all, Exclusive);
    let fence = t.index;
    let b = t.waits(B, 0, all, Exclusive);
    let c = t.waits(C, 0, range(0, 9), Shared);
    let d = t.waits(D, 0, range(5, 30), Shared);
    assert_eq!(t.unlock(A, 0, range(20, 30)), []);
    assert_eq!(t.unlock(A, 0, range(0, 9)), [t.got(C, c)]);
    assert_eq!(t.unlock(A, 0, all), [t.got(D, d)]);
    assert_eq!(t.unlock(C, 0, all), []);
    assert_eq!(t.unlock(D, 0, all), [t.got(B, b)]);
    assert_eq!(t.table(0).held[0].index, t.index);
    assert!(t.index > fence);
    t.check();
    // Compatible waiters are granted together, and a downgrade wakes waiters.
    let c = t.waits(C, 0, all, Shared);
    let d = t.waits(D, 0, all, Shared);
    let (outcome, changes) = t.lock(B, 0, all, Shared, true);
    assert_eq!(outcome, Ok(Reply::Locked { fence: t.index }));
    assert_eq!(changes, [t.got(C, c), t.got(D, d)]);
    // An owner that waits to upgrade keeps its shared lock meanwhile.
    let b = t.waits(B, 0, all, Exclusive);
    assert_eq!(t.held(B, 0), [(0, u64::MAX, Shared)]);
    assert_eq!(t.unlock(C, 0, all), []);
    assert_eq!(t.unlock(D, 0, all), [t.got(B, b)]);
    assert_eq!(t.held(B, 0), [(0, u64::MAX, Exclusive)]);
    t.check();
}

#[test]
fn deadlock_detection() {
    let mut t = Tree::new();
    let all = LockRange::WHOLE;
    t.locks(A, 0, all, Exclusive);
    t.locks(B, 1, all, Exclusive);
    t.locks(C, 2, all, Exclusive);
    // A cycle of two owners.
    let a = t.waits(A, 1, all, Shared);
    let (outcome, _) = t.lock(B, 0, all, Exclusive, true);
    assert_eq!(outcome, Err(FsError::Deadlock));
    let (outcome, _) = t.lock(B, 0, all, Exclusive, false);
    assert_eq!(outcome, Err(FsError::WouldBlock));
    // A cycle of three: A waits for B, and B for C.
    t.waits(B, 2, range(5, 5), Exclusive);
    let (outcome, _) = t.lock(C, 0, all, Shared, true);
    assert_eq!(outcome, Err(FsError::Deadlock));
    // D holds no lock, so it cannot be in a cycle.
    let d = t.waits(D, 0, all, Exclusive);
    t.check();
    assert_eq!(t.unlock(B, 1, all), [t.got(A, a)]);
    // A no longer waits, so C may.
    let c = t.waits(C, 0, range(0, 0), Exclusive);
    assert_eq!(t.unlock(A, 0, range(1, u64::MAX)), []);
    assert_eq!(t.unlock(A, 0, all), [t.got(D, d)]);
    assert_eq!(t.unlock(D, 0, all), [t.got(C, c)]);
    t.check();
    // Two holders of a shared lock both try to upgrade.
    let mut t = Tree::new();
    t.locks(A, 0, all, Shared);
    t.locks(B, 0, all, Shared);
    let a = t.waits(A, 0, all, Exclusive);
    let (outcome, _) = t.lock(B, 0, all, Exclusive, true);
    assert_eq!(outcome, Err(FsError::Deadlock));
    assert_eq!(t.unlock(B, 0, all), [t.got(A, a)]);
}

#[test]
fn locks_end_with_their_mount_or_session() {
    let mut t = Tree::new();
    let all = LockRange::WHOLE;
    t.locks(B, 0, all, Exclusive);
    t.locks(C, 1, all, Exclusive);
    t.waits(B, 1, all, Shared);
    let a = t.waits(A, 1, all, Exclusive);
    let a0 = t.waits(A, 0, all, Exclusive);
    // C's mount ends; B is the first waiter.
    let (outcome, changes) = t.by(1, Op::UnlockMount { mount: 1 });
    assert_eq!(outcome, Ok(Reply::Done));
    assert!(matches!(
        changes[..],
        [Change::LockWaitEnded { result: Ok(_), .. }]
    ));
    assert_eq!(t.held(B, 1), [(0, all.end, Shared)]);
    t.check();
    // The node of B and C restarts.
    let effects = t.open_session(1, 2);
    let got = [t.got(A, a0), t.got(A, a)];
    assert!(got.iter().all(|g| effects.changes.contains(g)));
    t.check();
    let (outcome, _) = t.by(0, Op::UnlockMount { mount: 0 });
    assert_eq!(outcome, Ok(Reply::Done));
    assert_eq!(t.keys(b"lwvfn"), 0);
}

#[test]
fn lease_expiry_releases_locks() {
    let mut t = Tree::new();
    let all = LockRange::WHOLE;
    t.locks(B, 0, all, Exclusive);
    t.locks(C, 1, range(0, 0), Shared);
    t.locks(D, 2, all, Exclusive);
    let b = t.waits(B, 2, all, Exclusive);
    let a = t.waits(A, 0, all, Exclusive);
    let session = t.sessions[1].0;
    // Only the leader may expire locks.
    let (outcome, _) = t.by(0, Op::ExpireLocks { session });
    assert_eq!(outcome, Err(FsError::Invalid));

    let (outcome, effects) = t.free(Op::ExpireLocks { session });
    assert_eq!(outcome, Ok(Reply::Done));
    let lost = Change::LocksLost {
        session,
        locks: vec![(t.files[0], 0, 1), (t.files[1], 1, 1)],
    };
    let failed = Change::LockWaitEnded {
        session,
        ticket: b,
        result: Err(FsError::Io),
    };
    for change in [lost, failed, t.got(A, a)] {
        assert!(effects.changes.contains(&change), "{change:?}");
    }
    assert_eq!(effects.changes.len(), 3);
    t.check();

    // Writes to the file are fenced, because they were meant to be under the lock.
    let write = |t: &mut Tree, session: usize, file: usize| {
        let op = Op::Write {
            ino: t.files[file],
            at: WriteAt::Offset(0),
            kill_priv: KillPriv::No,
        };
        let bytes = Payload::new(Bytes::from_static(b"x"));
        t.with(session, op, bytes).0.map(drop)
    };
    let truncate = |t: &Tree, file: usize| Op::Setattr {
        ino: t.files[file],
        set: SetAttr {
            size: Some(9),
            ..SetAttr::default()
        },
        check: PermCheck::Kernel,
    };
    assert_eq!(write(&mut t, 1, 0), Err(FsError::Io));
    assert_eq!(write(&mut t, 1, 1), Err(FsError::Io));
    let op = truncate(&t, 0);
    assert_eq!(t.by(1, op).0, Err(FsError::Io));
    assert_eq!(write(&mut t, 1, 2), Ok(()));
    assert_eq!(write(&mut t, 0, 0), Ok(()));
    // Expiring again, or expiring an unknown session, changes nothing.
    assert!(t.free(Op::ExpireLocks { session }).1.changes.is_empty());
    let session = SessionId(9999);
    assert_eq!(t.free(Op::ExpireLocks { session }).0, Ok(Reply::Done));
    assert_eq!(write(&mut t, 1, 0), Err(FsError::Io));
    // Fencing lasts until the session confirms the loss.
    t.locks(B, 1, all, Exclusive);
    assert_eq!(t.by(1, Op::ResetLocks).0, Ok(Reply::Done));
    assert_eq!(write(&mut t, 1, 0), Ok(()));
    assert_eq!(t.held(B, 1), []);
    assert_eq!(t.keys(b"f"), 0);
    t.check();
    // An ended session leaves no records.
    t.locks(B, 1, all, Exclusive);
    let session = t.sessions[1].0;
    t.free(Op::ExpireLocks { session }).0.unwrap();
    assert_eq!(t.keys(b"f"), 1);
    t.open_session(1, 2);
    assert_eq!(t.keys(b"f"), 0);
    assert_eq!(write(&mut t, 1, 1), Ok(()));
}

#[test]
fn a_lapsed_session_loses_only_what_is_wanted() {
    let mut t = Tree::new();
    let all = LockRange::WHOLE;
    let session = t.sessions[1].0;
    let lost = |t: &Tree| Vec::from_iter(lock::lost_files(&t.meta.read(), session).unwrap());
    (0..3).for_each(|file| t.locks(B, file, range(0, 9), Shared));
    t.locks(D, 1, range(20, 29), Exclusive);
    t.waits(B, 1, range(20, 29), Exclusive);
    let waiter = t.waits(A, 0, all, Exclusive);
    assert_eq!(t.by(0, Op::LapseLease { session }).0, Err(FsError::Invalid));
    let changes = t.free(Op::LapseLease { session }).1.changes;
    assert!(changes.contains(&t.got(A, waiter)));
    assert_eq!((lost(&t), t.keys(b"v")), (vec![t.files[0]], 0));
    assert_eq!(t.lock(B, 2, all, Shared, false).0, Err(FsError::Io));

    // Neither a compatible request takes anything, nor one that fails for another reason.
    t.locks(A, 1, range(0, 9), Shared);
    assert_eq!(
        t.lock(A, 1, all, Exclusive, false).0,
        Err(FsError::WouldBlock)
    );
    assert_eq!(lost(&t).len(), 1);
    assert!(t.lock(A, 1, range(0, 0), Exclusive, false).0.is_ok());
    assert_eq!(lost(&t), t.files[..2]);
    t.check();

    t.by(1, Op::RenewLease).0.unwrap();
    assert_eq!(
        t.lock(A, 2, all, Exclusive, false).0,
        Err(FsError::WouldBlock)
    );
    let ino = t.files[0];
    t.by(1, Op::ResetFileLocks { ino }).0.unwrap();
    assert_eq!((lost(&t), t.held(B, 2).len()), (vec![t.files[1]], 1));

    t.free(Op::LapseLease { session }).0.unwrap();
    t.free(Op::EvictSession { session }).0.unwrap();
    assert_eq!(lost(&t), t.files[1..]);
    t.open_session(1, 2);
    assert_eq!(t.keys(b"f$"), 0);
    t.check();
}

/// A file system of cluster version 19, in which B and a command of its session hold locks on the
/// first two files, and that session has lapsed.
fn lapsed() -> Tree {
    let mut t = Tree::new();
    t.free(Op::SetClusterVersion(19)).0.unwrap();
    t.locks(B, 0, LockRange::WHOLE, Exclusive);
    t.locks((1, lock::LOCAL_IDS, 1), 1, LockRange::WHOLE, Exclusive);
    t.locks(B, 2, LockRange::EXEC, Shared);
    let session = t.sessions[1].0;
    t.free(Op::LapseLease { session }).0.unwrap();
    t
}

#[test]
fn only_a_running_dfsctl_lock_puts_a_directory_in_use() {
    let mut t = Tree::new();
    t.free(Op::SetClusterVersion(19)).0.unwrap();
    t.files = vec![InodeNo::ROOT];
    let users = |t: &Tree| {
        let found = in_use::overlapping(&t.meta.read(), &[TreePath("/a".into())]).unwrap();
        Vec::from_iter(found.into_iter().map(|it| it.user))
    };
    let user = |node, pid, fence| {
        let node = NodeId(node);
        [User::Lock { node, pid, fence }]
    };
    let range = LockRange::WHOLE_AND_FLOCK;
    for who in [A, (0, lock::LOCAL_IDS, lock::HOOK_OWNER)] {
        t.locks(who, 0, range, Exclusive);
        assert_eq!(users(&t), []);
        t.unlock(who, 0, range);
    }
    t.locks((0, lock::LOCAL_IDS, 7), 0, range, Exclusive);
    let fence = t.index;
    t.waits((1, lock::LOCAL_IDS + 1, 8), 0, range, Exclusive);
    assert_eq!(users(&t), user(1, 107, fence));
    // The directory stays in use through a failover, but not after the last node has failed.
    let session = t.sessions[0].0;
    t.free(Op::LapseLease { session }).0.unwrap();
    assert_eq!(users(&t), user(2, 108, t.index));
    let session = t.sessions[1].0;
    t.free(Op::LapseLease { session }).0.unwrap();
    assert_eq!(users(&t), []);
}

#[test]
fn a_command_admits_the_open_locks_of_its_own_node() {
    let mut t = Tree::new();
    let command = (0, lock::LOCAL_IDS, 7);
    t.locks(command, 0, LockRange::WHOLE_AND_FLOCK, Exclusive);
    t.locks(A, 0, LockRange::OPEN, Exclusive);
    t.waits(B, 0, LockRange::OPEN, Shared);
    t.waits(D, 0, LockRange::WHOLE, Shared);

    t.locks(A, 1, LockRange::OPEN, Exclusive);
    t.waits(
        (1, lock::LOCAL_IDS, 8),
        1,
        LockRange::WHOLE_AND_FLOCK,
        Exclusive,
    );
    t.locks(command, 1, LockRange::WHOLE_AND_FLOCK, Exclusive);
}

/// Whether the session can create a file.
fn can_create(t: &mut Tree, session: usize) -> bool {
    let op = Op::Mkdir {
        parent: InodeNo::ROOT,
        name: t.index.to_string().into(),
        mode: S_IFDIR | 0o755,
        umask: 0,
        cred: Cred::default(),
    };
    match t.by(session, op).0 {
        Ok(_) => true,
        Err(FsError::Io) => false,
        Err(e) => panic!("{e:?}"),
    }
}

#[test]
fn a_rival_fences_all_files_until_the_loss_is_confirmed() {
    // A lock that is taken, that of a command, which has ended before, and one that ends by eviction.
    for (file, is_evicted) in [(0, false), (1, false), (0, true)] {
        let mut t = lapsed();
        let session = t.sessions[1].0;
        if is_evicted {
            t.free(Op::EvictSession { session }).0.unwrap();
        }
        assert!(can_create(&mut t, 1), "no rival yet");
        assert!(t.lock(A, file, LockRange::WHOLE, Shared, false).0.is_ok());
        t.by(1, Op::RenewLease).0.unwrap();
        assert!(!can_create(&mut t, 1) && can_create(&mut t, 0));
        let ino = t.files[file];
        t.by(1, Op::ResetFileLocks { ino }).0.unwrap();
        assert!(can_create(&mut t, 1));
        t.check();
    }
}

#[test]
fn a_new_session_inherits_the_losses() {
    for has_waiter in [false, true] {
        let mut t = Tree::new();
        t.free(Op::SetClusterVersion(19)).0.unwrap();
        t.locks(B, 0, LockRange::WHOLE, Exclusive);
        if has_waiter {
            t.waits(A, 0, LockRange::WHOLE, Exclusive);
        }
        t.open_session(1, 2);
        assert_eq!(can_create(&mut t, 1), !has_waiter);
        t.locks(A, 0, LockRange::WHOLE, Exclusive);
        assert!(!can_create(&mut t, 1));
        let ino = t.files[0];
        t.by(1, Op::ResetFileLocks { ino }).0.unwrap();
        assert!(can_create(&mut t, 1));
        t.check();
    }
}

#[test]
fn a_waiting_rival_fences_at_the_lapse() {
    let mut t = Tree::new();
    t.free(Op::SetClusterVersion(19)).0.unwrap();
    t.locks(B, 0, LockRange::WHOLE, Exclusive);
    t.waits(A, 0, LockRange::WHOLE, Exclusive);
    let session = t.sessions[1].0;
    t.free(Op::LapseLease { session }).0.unwrap();
    assert!(!can_create(&mut t, 1));
}

#[test]
fn the_lock_of_a_running_program_fences_nothing() {
    let mut t = lapsed();
    let ino = t.files[2];
    let request = LockRequest {
        owner: 0,
        pid: 0,
        range: LockRange::EXEC,
        kind: Exclusive,
    };
    t.by(0, Op::ContestLocks { ino, request }).0.unwrap();
    assert_eq!(t.held(B, 2), []);
    assert!(t.lock(A, 2, LockRange::WHOLE, Exclusive, false).0.is_ok());
    assert!(can_create(&mut t, 1));
}

#[test]
fn the_files_of_a_database_are_lost_together() {
    let index = range(128, 128);
    let database = range((1 << 30) + 2, (1 << 30) + 511);
    let ranges = [LockRange::WAL, database, index, database];
    for (wanted, lost) in [(0, 0..3), (1, 0..3), (2, 0..3), (3, 3..4)] {
        let mut t = Tree::new();
        t.make("another database");
        let request = LockRequest {
            owner: 9,
            pid: t.files[1].0 as u32,
            range: LockRange::WAL,
            kind: Exclusive,
        };
        let guard = Op::Lock {
            ino: t.files[0],
            mount: B.1,
            request,
            wait: false,
        };
        t.by(1, guard).0.unwrap();
        (1..4).for_each(|file| t.locks(B, file, ranges[file], Shared));
        let session = t.sessions[1].0;
        t.free(Op::LapseLease { session }).0.unwrap();
        assert!(
            t.lock(A, wanted, ranges[wanted], Exclusive, false)
                .0
                .is_ok()
        );
        let found = lock::lost_files(&t.meta.read(), session).unwrap();
        assert_eq!(Vec::from_iter(found), t.files[lost]);
        t.check();
    }
}

#[test]
fn guards_are_recalled_and_granted_in_order() {
    let mut t = Tree::new();
    let shared = LockRange::WAL;
    let guard = LockRange::WAL_GUARD;
    let recall = |t: &Tree, who: Who, wanted| Change::GuardWanted {
        holder: (t.sessions[who.0].0, who.1),
        ino: t.files[0],
        wanted,
    };
    t.locks(A, 0, shared, Shared);
    t.locks(B, 0, shared, Shared);
    let (outcome, changes) = t.lock(A, 0, guard, Exclusive, true);
    let upgrade = t.index;
    assert_eq!(outcome, Ok(Reply::Waiting { ticket: upgrade }));
    assert_eq!(changes, [recall(&t, B, Exclusive)]);
    let (outcome, _) = t.lock(B, 0, guard, Exclusive, true);
    assert_eq!(outcome, Err(FsError::Deadlock));

    // A new reader does not overtake the writer, and gets the guard when that is downgraded.
    let (outcome, _) = t.lock(C, 0, shared, Shared, true);
    let reader = t.index;
    assert_eq!(outcome, Ok(Reply::Waiting { ticket: reader }));
    let changes = t.unlock(B, 0, guard);
    assert_eq!(changes, [t.got(A, upgrade), recall(&t, A, Shared)]);
    let (_, changes) = t.lock(A, 0, shared, Shared, false);
    assert_eq!(changes, [t.got(C, reader)]);

    // It also gets the guard when the writer gives up.
    t.lock(A, 0, guard, Exclusive, true).0.unwrap();
    let ino = t.files[0];
    let ticket = t.index;
    t.lock(B, 0, shared, Shared, true).0.unwrap();
    let reader = t.index;
    let (_, changes) = t.by(0, Op::CancelLock { ino, ticket });
    assert!(changes.contains(&t.got(B, reader)));

    // Waits for two databases are no deadlock.
    t.locks(B, 2, shared, Shared);
    t.locks(A, 2, shared, Shared);
    t.lock(B, 0, guard, Exclusive, true).0.unwrap();
    t.lock(A, 2, guard, Exclusive, true).0.unwrap();

    // A mount of 0.2.0 locks only the guard, and cannot give it up.
    t.locks(A, 1, guard, Exclusive);
    t.waits(B, 1, shared, Shared);
    t.check();
}

#[test]
fn cancellation() {
    let mut t = Tree::new();
    let all = LockRange::WHOLE;
    t.locks(A, 0, all, Exclusive);
    let b = t.waits(B, 0, all, Exclusive);
    let c = t.waits(C, 0, all, Exclusive);
    let cancel = |t: &Tree, file: usize, ticket| Op::CancelLock {
        ino: t.files[file],
        ticket,
    };
    for (file, ticket) in [(0, 1), (1, b)] {
        let op = cancel(&t, file, ticket);
        assert_eq!(t.by(0, op).0, Err(FsError::NotFound));
    }
    let op = cancel(&t, 0, b);
    let (outcome, changes) = t.by(0, op);
    assert_eq!(outcome, Ok(Reply::Done));
    let session = t.sessions[1].0;
    let ticket = b;
    let result = Err(FsError::Io);
    let gone = Change::LockWaitEnded {
        session,
        ticket,
        result,
    };
    assert_eq!(changes, [gone]);
    assert_eq!(t.unlock(A, 0, all), [t.got(C, c)]);
    t.check();
}

#[test]
fn deleting_a_file_drops_its_locks() {
    let mut t = Tree::new();
    let all = LockRange::WHOLE;
    t.locks(A, 0, all, Exclusive);
    let ticket = t.waits(B, 0, all, Exclusive);
    let ino = t.files[0];
    let op = Op::Unlink {
        parent: InodeNo::ROOT,
        name: b"a".to_vec(),
        check: PermCheck::Kernel,
    };
    assert_eq!(t.by(0, op).0, Ok(Reply::Done));
    // An open orphan can be locked.
    t.locks(A, 0, range(0, 9), Exclusive);
    let release = || Op::ReleaseOrphans { inodes: vec![ino] };
    t.by(0, release()).0.unwrap();
    let (_, changes) = t.by(1, release());
    let session = t.sessions[1].0;
    let result = Err(FsError::Stale);
    assert!(changes.contains(&Change::LockWaitEnded {
        session,
        ticket,
        result
    }));
    assert_eq!(t.keys(b"lwvn"), 0);
    let (outcome, _) = t.lock(A, 0, all, Exclusive, false);
    assert_eq!(outcome, Err(FsError::Stale));
}

/// The limit is exact, and includes waiting requests.
#[test]
fn lock_count_is_limited() {
    let mut t = Tree::new();
    let most = INODE_MAX as u64;
    t.locks(A, 0, range(0, 0), Exclusive);
    for n in 1..most / 2 {
        t.locks(A, 0, range(2 * n, 2 * n), Exclusive);
        t.waits(B, 0, range(0, 0), Shared);
    }
    let refused = |t: &mut Tree, file, wait| {
        let (outcome, _) = t.lock(B, file, range(0, 0), Shared, wait);
        assert_eq!(outcome, Err(FsError::NoLocks));
    };
    refused(&mut t, 0, true);
    refused(&mut t, 0, false);
    t.check();

    // The global limit leaves space for the split that a lock can cause.
    let mut t = Tree::new();
    let per_file = 50;
    let files = (LOCKS_MAX - 1) / per_file;
    while (t.files.len() as u64) <= files {
        t.make(&t.files.len().to_string());
    }
    for n in 0..LOCKS_MAX - 1 {
        let at = 2 * (n % per_file);
        t.locks(A, (n / per_file) as usize, range(at, at), Exclusive);
    }
    refused(&mut t, files as usize, false);
    t.unlock(A, 0, range(0, 0));
    t.locks(B, 0, range(0, 0), Shared);
    refused(&mut t, files as usize, false);
}

/// Takes shared locks of three bytes for `uid`, `per_file` on each file from `first` on, until one
/// is refused.  Returns their number.
fn take_all(t: &mut Tree, (mount, uid): (u64, u32), first: usize, per_file: u64) -> u64 {
    let is_refused = |n: &u64| {
        let file = first + (n / per_file) as usize;
        let at = 4 * (n % per_file);
        while t.files.len() <= file {
            t.make(&t.files.len().to_string());
        }
        let request = LockRequest {
            owner: uid.into(),
            pid: 1,
            range: range(at, at + 2),
            kind: Shared,
        };
        let ino = t.files[file];
        let wait = false;
        let op = match uid {
            0 => Op::Lock {
                ino,
                mount,
                request,
                wait,
            },
            _ => Op::UserLock {
                ino,
                mount,
                request,
                wait,
                uid,
            },
        };
        t.by(0, op).0 == Err(FsError::NoLocks)
    };
    (0..2 * LOCKS_MAX).find(is_refused).unwrap()
}

#[test]
fn users_leave_locks_for_others() {
    let mut t = Tree::new();
    t.free(Op::SetClusterVersion(17)).0.unwrap();
    let take = |t: &mut Tree, who| take_all(t, who, t.files.len(), 8);
    assert_eq!(take(&mut t, (0, 1)), LOCKS_MAX - 1);
    assert_eq!(take(&mut t, (1, 1)), 0, "on another mount");
    assert_eq!(take(&mut t, (0, 2)), 7282);
    let split = Op::Unlock {
        ino: t.files[3],
        mount: 0,
        owner: 1,
        range: range(1, 1),
    };
    assert_eq!(t.by(0, split).0, Err(FsError::NoLocks));
    let rest: u64 = (3..30).map(|uid| take(&mut t, (0, uid))).sum();
    assert!((1..1024).contains(&rest));
    assert!(take(&mut t, (0, 0)) >= 8192);
    assert_eq!(take(&mut t, (lock::LOCAL_IDS, 0)), 8192);
    t.open_session(0, 2);
    assert_eq!(t.keys(b"lnL"), 0);
}

#[test]
fn root_and_commands_can_lock_a_crowded_file() {
    let mut t = Tree::new();
    t.free(Op::SetClusterVersion(17)).0.unwrap();
    let all = [(0, 1), (0, 2), (0, 0), (lock::LOCAL_IDS, 0)];
    assert_eq!(
        all.map(|who| take_all(&mut t, who, 0, 2000)),
        [1023, 0, 128, 128]
    );
    t.check();
}

#[test]
fn splitting_a_lock_respects_the_limit() {
    let mut t = Tree::new();
    t.locks(A, 0, range(0, u64::MAX), Exclusive);
    let mut at = 0;
    let full = loop {
        at += 2;
        let op = Op::Unlock {
            ino: t.files[0],
            mount: A.1,
            owner: A.2,
            range: range(at, at),
        };
        match t.by(A.0, op).0 {
            Ok(_) => assert!(at < 4 * INODE_MAX as u64),
            full => break full,
        }
    };
    assert_eq!(full, Err(FsError::NoLocks));
    let (outcome, _) = t.lock(B, 0, range(2, 2), Shared, false);
    assert_eq!(outcome, Err(FsError::NoLocks));
    t.check();
    t.locks(B, 1, range(2, 2), Shared);
    assert!(t.unlock(A, 0, range(0, u64::MAX)).is_empty());
    t.locks(B, 0, range(2, 2), Shared);
    t.check();
}

/// A reference model: the holders of each byte of one file.
#[derive(Default)]
struct Bytewise(BTreeMap<(Who, u64), LockKind>);

const SMALL: u64 = 24;

impl Bytewise {
    fn is_free(&self, who: Who, r: LockRange, kind: LockKind) -> bool {
        !self.0.iter().any(|((owner, at), held)| {
            let hit = *owner != who && r.start <= *at && *at <= r.end;
            hit && (*held == Exclusive || kind == Exclusive)
        })
    }

    fn set(&mut self, who: Who, r: LockRange, kind: Option<LockKind>) {
        for at in r.start..=r.end.min(SMALL) {
            match kind {
                Some(kind) => self.0.insert((who, at), kind),
                None => self.0.remove(&(who, at)),
            };
        }
    }
}

#[test]
fn random_locks_match_the_model() {
    let mut t = Tree::new();
    let mut bytes = Bytewise::default();
    let mut waiting: Vec<(u64, Who, LockRange, LockKind)> = Vec::new();
    let mut seed = 42u64;
    let mut random = move |n: u64| {
        seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1);
        (seed >> 33) % n
    };
    let all = [A, B, C, D];
    let mut granted = 0;
    let mut deadlocks = 0;
    for round in 0..4000 {
        let who = all[random(4) as usize];
        let x = random(SMALL);
        let y = random(SMALL);
        let r = range(x.min(y), x.max(y));
        let kind = if random(2) == 0 { Shared } else { Exclusive };
        let changes = match random(5) {
            0 | 1 => {
                bytes.set(who, r, None);
                t.unlock(who, 0, r)
            }
            n => {
                let wait = n == 4 && !waiting.iter().any(|w| w.1 == who);
                let (outcome, changes) = t.lock(who, 0, r, kind, wait);
                match outcome {
                    Ok(Reply::Locked { .. }) => {
                        assert!(bytes.is_free(who, r, kind), "round {round}");
                        bytes.set(who, r, Some(kind));
                    }
                    Ok(Reply::Waiting { ticket }) => {
                        assert!(wait && !bytes.is_free(who, r, kind), "round {round}");
                        waiting.push((ticket, who, r, kind));
                    }
                    Err(FsError::Deadlock) => {
                        assert!(wait && !bytes.is_free(who, r, kind));
                        deadlocks += 1;
                    }
                    Err(FsError::WouldBlock) => assert!(!bytes.is_free(who, r, kind)),
                    other => panic!("round {round}: {other:?}"),
                }
                changes
            }
        };
        for change in changes {
            let Change::LockWaitEnded { ticket, result, .. } = change else {
                panic!("{change:?}");
            };
            assert_eq!(result, Ok(t.index));
            let at = waiting.iter().position(|w| w.0 == ticket).unwrap();
            let (_, who, r, kind) = waiting.remove(at);
            assert!(bytes.is_free(who, r, kind), "round {round}");
            bytes.set(who, r, Some(kind));
            granted += 1;
        }
        for (_, who, r, kind) in &waiting {
            assert!(!bytes.is_free(*who, *r, *kind), "round {round}: forgotten");
        }
        let mut held = BTreeMap::new();
        for who in all {
            for (start, end, kind) in t.held(who, 0) {
                held.extend((start..=end).map(|at| ((who, at), kind)));
            }
        }
        assert_eq!(held, bytes.0, "round {round}");
        t.check();
    }
    assert!(granted > 30 && deadlocks > 10, "{granted} {deadlocks}");
}
