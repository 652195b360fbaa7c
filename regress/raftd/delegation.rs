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

//! Several sessions with partial delegations: their predictions are right however far they lag,
//! quotas stay exact, and no inode changes while a read lease covers it.

use super::global_delegation::command;
use super::*;
use raftd::fs::apply::{apply_acknowledged, speculate};
use raftd::fs::delegation::{RESERVE_INODES, SINCE, SPECULATIVE_MAX, uses_current_rules};
use raftd::fs::inode_set::InodeSet;
use raftd::fs::{Delegation, superblock};
use raftd::peer::handshake::VERSIONS;
use raftd::raft::read_lease::{LogProgress, WriteSet};
use std::collections::VecDeque;
use std::time::Instant;

#[derive(Clone)]
struct Entry {
    cmd: Command,
    /// If acknowledged speculatively: the delegation, the operation number and the predicted
    /// outcome.
    answered: Option<(u64, u64, Outcome)>,
}

/// A node with its own store, which applies the log only on request.
struct Node {
    t: Tree,
    session: SessionId,
    seq: u64,
    number: u64,
    applied: usize,
    /// Proposals that this node has not applied yet, and how many of them are in the log.
    pending: VecDeque<Entry>,
    sent: usize,
    answered: usize,
    refused: usize,
}

fn nodes() -> Vec<Node> {
    nodes_of(SINCE)
}

fn nodes_of(level: u16) -> Vec<Node> {
    let node = |n: usize| {
        let mut t = Tree::new();
        t.op(Op::SetClusterVersion(level)).unwrap();
        let sessions = [1, 2, 3].map(|node| t.session(node, 1));
        Node {
            t,
            session: sessions[n],
            seq: 1,
            number: 0,
            applied: 0,
            pending: VecDeque::new(),
            sent: 0,
            answered: 0,
            refused: 0,
        }
    };
    (0..3).map(node).collect()
}

impl Node {
    fn hold(&self) -> Option<Delegation> {
        let mut holds = self.t.holds().into_iter();
        holds.find(|hold| hold.session == self.session)
    }

    fn waits(&self) -> bool {
        self.pending.back().is_some_and(|e| e.answered.is_none())
    }

    fn queue(&mut self, mut cmd: Command, answered: Option<(u64, u64, Outcome)>) {
        let seq = self.seq + self.pending.len() as u64;
        cmd.origin = by(self.session, seq, self.seq - 1, Op::Nop).origin;
        self.pending.push_back(Entry { cmd, answered });
    }

    fn propose(&mut self, op: Op) {
        self.queue(command(op, Payload::none(), 1), None);
    }

    /// Executes `cmd` speculatively if possible.  Unlike raftd, it also logs predicted failures
    /// where the rules allow, to check the prediction.
    fn change(&mut self, cmd: Command) {
        let scope = InodeSet::touched(&self.t.meta.read_speculative(), &cmd.op).unwrap();
        let Some(hold) = self.hold().filter(|hold| hold.scope.covers(&scope)) else {
            if !scope.is_all() {
                self.propose(Op::AcquirePartial { scope });
            }
            return self.queue(cmd, None);
        };
        self.number += 1;
        let foreseen = speculate(&mut self.t.meta.speculate(self.number), &cmd, hold.session);
        let answered = match foreseen.unwrap().0 {
            Err(FsError::NoSpace | FsError::Quota) => None,
            // The attributes of an existing file are not predicted.
            Ok(Reply::Entry { created: false, .. }) => return,
            Err(_) if uses_current_rules(&self.t.meta.read()).unwrap() => return,
            outcome => Some((hold.since, self.number, outcome)),
        };
        self.queue(cmd, answered);
    }

    fn send(&mut self, log: &mut Vec<Entry>) {
        log.extend(self.pending.iter().skip(self.sent).cloned());
        self.sent = self.pending.len();
    }

    fn apply(&mut self, log: &[Entry]) -> Option<Vec<Change>> {
        let Entry { cmd, answered } = log.get(self.applied)?;
        self.applied += 1;
        let (verdict, effects) = match answered {
            None => self.t.apply(cmd),
            Some((since, _, told)) => {
                self.t.index += 1;
                let done = apply_acknowledged(&mut self.t.meta.write(), self.t.index, cmd, *since)
                    .unwrap();
                assert_eq!(done.0, Verdict::Done(told.clone()), "{cmd}");
                done
            }
        };
        if cmd.origin.unwrap().session == self.session {
            self.pending.pop_front();
            self.sent -= 1;
            match verdict {
                Verdict::Done(_) => self.seq += 1,
                // A blocked proposal is the node's last one, and is abandoned.
                Verdict::Blocked { .. } => self.refused += 1,
                other => panic!("{other:?}"),
            }
            if let Some((_, number, told)) = answered {
                self.t.meta.drop_speculative(*number);
                self.answered += usize::from(told.is_ok());
            }
        }
        Some(effects.changes)
    }

    fn catch_up(&mut self, log: &[Entry]) {
        while self.apply(log).is_some() {}
    }

    /// Makes a random change, mostly in directories that the node has used before.
    fn work(&mut self, script: &mut Script, step: u64) {
        let hold = self.hold();
        if script.rng.below(100) == 0 {
            let session = self.session;
            return self.propose(Op::ReleaseDelegation { session });
        }
        loop {
            let (op, payload) = script.op(step);
            let has = |hold: &Delegation| hold.scope.covers(&InodeSet::of(op.edit().inodes()));
            let is_near = hold.as_ref().is_some_and(has) || script.rng.below(40) == 0;
            if is_near && op.edit().inodes().count() > 0 {
                return self.change(command(op, payload, step));
            }
        }
    }
}

fn settle(nodes: &mut [Node], log: &mut Vec<Entry>) {
    nodes.iter_mut().for_each(|node| node.send(log));
    nodes.iter_mut().for_each(|node| node.catch_up(log));
}

/// All nodes work concurrently, and send and apply at random times.
fn random_log(seed: u64, level: u16) -> (Vec<Node>, Vec<Entry>) {
    let mut nodes = nodes_of(level);
    let mut log = Vec::new();
    let mut scripts = [1, 2, 3].map(|n| Script::new(3 * seed + n));
    let mut dice = Rng(seed);
    for step in 1..=16_000 {
        let n = dice.below(3) as usize;
        let node = &mut nodes[n];
        let script = &mut scripts[n];
        match dice.below(10) {
            0 => node.send(&mut log),
            1 => {
                (0..dice.below(60)).for_each(|_| drop(node.apply(&log)));
                script.look(&node.t.meta.read_speculative());
            }
            _ if node.waits() => node.send(&mut log),
            _ => node.work(script, step),
        }
    }
    settle(&mut nodes, &mut log);
    (nodes, log)
}

#[test]
fn predictions_are_right() {
    for (seed, level) in [(1, SINCE), (2, SINCE), (3, SINCE), (4, SINCE - 1)] {
        let (nodes, _) = random_log(seed, level);
        for node in &nodes {
            assert!(node.answered > 50, "{}", node.answered);
            assert!(node.refused > 10, "{}", node.refused);
            let foreseen = dump(&node.t.meta.read_speculative());
            assert!(foreseen == dump(&nodes[0].t.meta.read()));
            check_invariants(&node.t.meta);
        }
    }
}

#[test]
fn quotas_stay_exact() {
    const LIMIT: u64 = RESERVE_INODES + 1500;
    let mut nodes = nodes();
    let mut log = Vec::new();
    let mut dirs = Vec::new();
    for node in &mut nodes {
        let ino = ROOT;
        let bytes = None;
        let inodes = Some(LIMIT);
        node.t.op(Op::SetQuota { ino, bytes, inodes }).unwrap();
        dirs = ["a", "b", "c"]
            .map(|name| node.t.make(mkdir(ROOT, name)))
            .into();
    }
    let mut names = 0..;
    let mut new = |dir| create(dir, &names.next().unwrap().to_string());
    // Two nodes acknowledge as much as they may, without telling the others.
    for count in [1, SPECULATIVE_MAX] {
        settle(&mut nodes, &mut log);
        for (node, dir) in nodes.iter_mut().zip(&dirs).take(2) {
            (0..count).for_each(|_| node.change(command(new(*dir), Payload::none(), 1)));
        }
    }
    // The third node uses all the quota that it can get.
    let mut take_all = |node: &mut Node, log: &mut Vec<Entry>| loop {
        let used = |node: &Node| superblock::load(&node.t.meta.read()).unwrap().used_inodes;
        let before = used(node);
        node.propose(new(dirs[2]));
        node.send(log);
        node.catch_up(log);
        if used(node) == before {
            return before;
        }
    };
    assert_eq!(take_all(&mut nodes[2], &mut log), LIMIT - RESERVE_INODES);
    assert_eq!(nodes[2].refused, 1, "it is told to wait, not EDQUOT");
    settle(&mut nodes, &mut log);
    for (node, dir) in nodes.iter_mut().zip(&dirs).take(2) {
        assert_eq!(node.answered, SPECULATIVE_MAX);
        let session = node.session;
        let more = command(create(*dir, "more"), Payload::none(), 1);
        let foreseen = speculate(&mut node.t.meta.speculate(9999), &more, session);
        assert_eq!(foreseen.unwrap().0, Err(FsError::Quota));
        node.propose(Op::ReleaseDelegation { session });
    }
    settle(&mut nodes, &mut log);
    assert_eq!(take_all(&mut nodes[2], &mut log), LIMIT);
}

/// Moving a file that predates a quota charges it at once, even beyond the limit.
#[test]
fn acknowledged_operations_survive_late_charges() {
    let mut node = nodes().remove(0);
    let mut log = Vec::new();
    let dir = node.t.make(mkdir(ROOT, "d"));
    let [large, small] = ["large", "small"].map(|name| node.t.make(create(dir, name)));
    let reserve = fallocate(large, FallocateMode::Reserve, 0..600 << 20, false);
    node.t.op(reserve).unwrap();
    let ino = dir;
    let bytes = Some(500 << 20);
    let inodes = None;
    node.t.op(Op::SetQuota { ino, bytes, inodes }).unwrap();
    let scope = InodeSet::of([dir, large, small]);
    node.propose(Op::AcquirePartial { scope });
    settle(std::slice::from_mut(&mut node), &mut log);
    for op in [
        rename(dir, "large", dir, "a"),
        rename(dir, "small", dir, "b"),
        setattr(small, size(1)),
    ] {
        node.change(command(op, Payload::none(), 1));
    }
    settle(std::slice::from_mut(&mut node), &mut log);
    assert_eq!(node.answered, 3);
}

#[test]
fn no_deadlock() {
    let mut t = Tree::new();
    let mut a = (t.session(1, 1), 1);
    let mut b = (t.session(2, 1), 1);
    let [of_a, of_b] = ["a", "b"].map(|name| t.make(mkdir(ROOT, name)));
    let is_done = |verdict| matches!(verdict, Verdict::Done(Ok(_)));
    for (session, scope) in [(&mut a, InodeSet::of([of_a])), (&mut b, InodeSet::all())] {
        t.by(session, Op::AcquirePartial { scope });
    }
    let scopes: Vec<InodeSet> = t.holds().into_iter().map(|hold| hold.scope).collect();
    assert_eq!(scopes[1], InodeSet::of([InodeNo(0), ROOT, of_b]));
    assert!(is_done(t.by(&mut a, create(of_a, "own"))));
    assert!(is_done(t.by(&mut b, create(of_b, "own"))));
    let by = vec![b.0];
    assert_eq!(t.by(&mut a, create(of_b, "x")), Verdict::Blocked { by });
    assert!(is_done(t.by(&mut b, create(of_a, "x"))));
}

#[test]
fn moving_a_directory_is_blocked() {
    let mut t = Tree::new();
    let mut a = (t.session(1, 1), 1);
    let mut b = (t.session(2, 1), 1);
    let above = t.make(mkdir(ROOT, "above"));
    t.make(create(ROOT, "file"));
    let scope = InodeSet::of([t.make(mkdir(above, "below"))]);
    t.by(&mut a, Op::AcquirePartial { scope });
    for op in [
        rename(ROOT, "above", ROOT, "elsewhere"),
        rename_how(ROOT, "file", ROOT, "above", RenameHow::Exchange),
        rmdir(above, "below"),
    ] {
        assert_eq!(t.by(&mut b, op), Verdict::Blocked { by: vec![a.0] });
    }
    let moved = t.by(&mut b, rename(ROOT, "file", above, "file"));
    assert_eq!(moved, Verdict::Done(Ok(Reply::Done)));
}

/// The cluster versions at which this release grants leases.
const LEVELS: [u16; 2] = [*VERSIONS.start(), *VERSIONS.end()];

/// Simulates a leader that applies `log` late and keeps granting read leases, and a follower that
/// applies each entry at once.  The leases are for the node with session `reader`, which checks its
/// own self-contained operations, renames and links.  Returns the number granted while entries were
/// in flight.
fn lead(log: &[Entry], seed: u64, reader: SessionId, level: u16) -> usize {
    let [mut leader, mut follower] = [(); 2].map(|()| Node {
        session: SessionId(0),
        ..nodes_of(level).remove(0)
    });
    let mut busy = WriteSet::new(None);
    let mut dice = Rng(seed);
    let mut now = Instant::now();
    let mut leases = VecDeque::<InodeSet>::new();
    let mut given = 0;
    let mut unapplied = VecDeque::new();
    for (logged, entry) in (1..).zip(log) {
        let op = match entry.answered {
            Some((hold, ..)) => Op::Batch {
                delegation: hold,
                items: vec![],
            },
            None => entry.cmd.op.clone(),
        };
        let by_reader = entry.cmd.origin.unwrap().session == reader;
        let is_own = by_reader && op.is_self_contained();
        let ops = Vec::from_iter((!is_own).then_some(&op));
        let may = busy.note_proposed(&leader.t.meta, &ops, by_reader, now);
        leases.retain(|except| except.covers(&may));
        let touched = InodeSet::touched_directly(&follower.t.meta.read(), &entry.cmd.op).unwrap();
        let new = superblock::load(&follower.t.meta.read()).unwrap().next_ino;
        let is_predicted = |ino: &InodeNo| {
            let scope = InodeSet::of([*ino]);
            op.may_change(&follower.t.meta.read(), &scope).unwrap()
        };
        let is_checked = by_reader && op.is_checked_by_proposer() && !touched.is_all();
        if is_checked {
            assert!(touched.inodes().all(|ino| is_predicted(&ino)));
        }
        let modified = InodeSet::modified(&follower.t.meta.read(), &op).unwrap();
        let candidates = modified.inodes().chain([new]);
        let predicted = Vec::from_iter(candidates.filter(|ino| is_own && is_predicted(ino)));
        let changes = follower.apply(log).unwrap();
        let changed = changes.iter().filter_map(|change| match change {
            Change::Inode { ino, .. } => Some(*ino),
            _ => None,
        });
        let is_done = changed.clone().next().is_some();
        if is_own && is_done {
            let mut all = changed.chain(op.edit().created().map(|_| new));
            assert!(all.all(|ino| predicted.contains(&ino)), "{op:?}");
        }
        let touched = if is_done && !is_own && !is_checked {
            touched
        } else {
            InodeSet::default()
        };
        assert!(leases.iter().all(|except| except.covers(&touched)));
        unapplied.push_back(touched);
        while unapplied.len() as u64 > dice.below(20) {
            let Entry { cmd, answered } = &log[leader.applied];
            let changes = leader.apply(log).unwrap();
            if answered.is_some() || !cmd.op.is_self_contained() {
                busy.note_applied(&changes);
            }
            unapplied.pop_front();
        }
        now += Duration::from_millis(dice.below(2000));
        let applied = leader.applied as u64;
        let except = busy.inodes(&leader.t.meta.read(), LogProgress { logged, applied }, now);
        assert!(unapplied.iter().all(|touched| except.covers(touched)));
        given += usize::from(!except.is_all() && !unapplied.is_empty());
        leases.push_front(except);
        leases.truncate(20);
    }
    given
}

#[test]
fn nothing_changes_under_a_lease() {
    for (seed, level) in (5..).zip(LEVELS) {
        let (nodes, log) = random_log(seed, level);
        for reader in [SessionId(0), nodes[0].session] {
            assert!(lead(&log, seed, reader, level) > log.len() / 4);
        }
    }
}

/// Without delegations, on few names, so that an operation often finds an inode that an unapplied
/// entry of the reader has put there.
#[test]
fn nothing_changes_under_the_lease_of_a_writer() {
    let level = *VERSIONS.end();
    let mut nodes = nodes_of(level);
    let mut log = Vec::new();
    let mut dice = Rng(8);
    for _ in 0..6000 {
        let [a, b] = [(); 2].map(|()| dice.below(6).to_string());
        let node = &mut nodes[usize::from(dice.below(8) == 0)];
        node.propose(match dice.below(9) {
            0 | 1 => create(ROOT, &a),
            2 => unlink(ROOT, &a),
            3 => mkdir(ROOT, &a),
            4 => rmdir(ROOT, &a),
            5 => rename_how(ROOT, &a, ROOT, &b, RenameHow::Exchange),
            _ => rename(ROOT, &a, ROOT, &b),
        });
        node.send(&mut log);
    }
    assert!(lead(&log, 8, nodes[0].session, level) > log.len() / 4);
}

/// The reader renames a file twice before the leader has applied either rename.  Another node's
/// unlink of the last name must narrow a lease that covers the file, even if the write set has had
/// all inodes meanwhile.
#[test]
fn a_renamed_file_is_remembered_while_all_inodes_are_excluded() {
    let mut t = Tree::new();
    let file = t.make(create(ROOT, "a"));
    let [first, second] = [("a", "b"), ("b", "c")].map(|(from, to)| rename(ROOT, from, ROOT, to));
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut busy = WriteSet::new(None);
    let grant = |busy: &mut WriteSet, t: &Tree, logged, applied, now| {
        busy.inodes(&t.meta.read(), LogProgress { logged, applied }, now)
    };
    grant(&mut busy, &t, 0, 0, at(0));
    busy.note_proposed(&t.meta, &[&first], true, at(0));
    assert!(!grant(&mut busy, &t, 1, 0, at(1)).contains(file));
    busy.note_proposed(&t.meta, &[&second], true, at(1));
    busy.note_unpredictable(at(1));
    let changes = t.effects(first).changes;
    busy.note_applied(&changes);
    // The period of the first rename is dropped, and that of the second is closed.
    grant(&mut busy, &t, 2, 1, at(2));
    grant(&mut busy, &t, 2, 1, at(2));
    let changed = busy.note_proposed(&t.meta, &[&unlink(ROOT, "c")], false, at(2));
    assert!(changed.contains(file));
}

/// Read leases also cover a file that is renamed so often that the leader's state never has its
/// current name.
#[test]
fn nothing_changes_under_a_lease_with_repeated_renames() {
    let makers = [create, mkdir];
    for (make, level) in makers.iter().flat_map(|make| LEVELS.map(|it| (make, it))) {
        let mut node = nodes_of(level).remove(0);
        let mut log = Vec::new();
        node.propose(make(ROOT, "0"));
        // Pad the log until the leader has applied that.
        (0..20).for_each(|_| node.propose(Op::Nop));
        for n in 0..2000 {
            node.propose(rename(ROOT, &n.to_string(), ROOT, &(n + 1).to_string()));
        }
        node.send(&mut log);
        lead(&log, 7, node.session, level);
    }
}
