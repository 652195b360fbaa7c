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

//! Batches and groups: all nodes reach the same state however operations are joined and resent.

use super::*;
use common::lock::{LockKind, LockRange};
use raftd::fs::batch;
use raftd::fs::op::LockRequest;

const HOLD: u64 = FIRST;

/// A batch of `ops`, whose first item has sequence number `seq`.
fn together(index: u64, seq: u64, ops: &[Command]) -> Entry {
    let items = ops
        .iter()
        .flat_map(|cmd| batch::item(cmd).unwrap())
        .collect();
    let bytes: Vec<u8> = ops
        .iter()
        .flat_map(|cmd| cmd.payload.bytes().unwrap())
        .collect();
    let mut entry = normal(
        index,
        Op::Batch {
            delegation: HOLD,
            items,
        },
        &bytes,
    );
    if let EntryPayload::Normal(cmd) = &mut entry.payload {
        let origin = cmd.origin.as_mut().unwrap();
        origin.seq = seq;
        origin.acked = seq - 1;
    }
    entry
}

fn node(dir: &Path) -> Node {
    let mut node = Node::open(dir);
    node.run(head());
    node.run(vec![normal(HOLD, Op::AcquireGlobal, b"")]);
    node
}

#[test]
fn grouping_does_not_matter() {
    let one = Dir::new("run-one");
    let many = Dir::new("run-many");
    let ops = random_entries(11, FIRST..FIRST + 600).into_iter();
    let ops = ops.filter_map(|entry| match entry.payload {
        EntryPayload::Normal(cmd) if cmd.op.is_mutation() => Some(cmd),
        _ => None,
    });
    let ops: Vec<Command> = ops.collect();
    assert!(ops.len() > 300, "{}", ops.len());
    let seq = |at: usize| at as u64 + 2;

    let mut a = node(&one.0);
    for (at, op) in ops.iter().enumerate() {
        let index = a.end();
        let applied = a.run(vec![together(index, seq(at), std::slice::from_ref(op))]);
        assert!(matches!(applied[0].verdicts[..], [Verdict::Done(_)]));
    }

    let mut b = node(&many.0);
    let mut random = Random::new(5);
    let mut at = 0;
    while at < ops.len() {
        // As after a leader change, some of the items are duplicates.
        let from = at - (random.below(4) as usize).min(at);
        let to = ops.len().min(at + 1 + random.below(20) as usize);
        let index = b.end();
        let applied = b.run(vec![together(index, seq(from), &ops[from..to])]);
        let verdicts = &applied[0].verdicts;
        assert_eq!(verdicts.len(), to - from);
        for (n, verdict) in (from..to).zip(verdicts) {
            if n < at {
                assert_eq!(*verdict, Verdict::Duplicate(None));
            } else {
                assert!(matches!(verdict, Verdict::Done(_)), "{verdict:?}");
            }
        }
        at = to;
    }
    // An earlier proposal is missing.
    let index = b.end();
    let gap = b.run(vec![together(index, seq(at + 1), &ops[..2])]);
    let expected = seq(at);
    assert_eq!(
        gap[0].verdicts,
        [Verdict::Gap { expected }, Verdict::Gap { expected }]
    );

    assert!(a.dump() == b.dump());
    b.checkpoint();
    drop(b);
    assert!(a.dump() == Node::open(&many.0).dump());
    // Without a checkpoint, a restart replays everything.
    drop(a);
    assert!(Node::open(&one.0).dump() == Node::open(&many.0).dump());
}

#[test]
fn a_group_has_the_results_of_its_operations() {
    let one = Dir::new("group-one");
    let many = Dir::new("group-many");
    let mut a = Node::open(&one.0);
    let mut b = Node::open(&many.0);
    a.run(head());
    b.run(head());
    let ops = random_entries(12, FIRST..FIRST + 600).into_iter();
    let ops = ops.filter_map(|entry| match entry.payload {
        EntryPayload::Normal(cmd) if cmd.op.is_mutation() => Some(cmd),
        _ => None,
    });
    let ops: Vec<Command> = ops.collect();
    let entry = |index, seq, acked, op, bytes: &[u8], time| {
        let mut entry = normal(index, op, bytes);
        if let EntryPayload::Normal(cmd) = &mut entry.payload {
            let origin = cmd.origin.as_mut().unwrap();
            origin.seq = seq;
            origin.acked = acked;
            cmd.time = time;
        }
        entry
    };
    let mut seq = 1;
    let mut grouped = 0;
    let joins = |a: &Command, b: &Command| batch::may_follow(&a.op, &b.op);
    for run in ops.chunk_by(joins) {
        let is_group = run.len() > 1;
        let time = run[0].time;
        let acked = seq - 1;
        let mut results = Vec::new();
        for (i, cmd) in (0..).zip(run) {
            let bytes = cmd.payload.bytes().unwrap();
            let seq = seq + u64::from(i);
            let nsec = time.nsec + i;
            let time = Time { nsec, ..time };
            let alone = entry(a.end(), seq, acked, cmd.op.clone(), &bytes, time);
            results.append(&mut a.run(vec![alone])[0].verdicts);
        }
        let op = if is_group {
            batch::group(run.iter().map(|cmd| (&cmd.op, cmd.payload.len))).unwrap()
        } else {
            run[0].op.clone()
        };
        let bytes = run.iter().flat_map(|cmd| cmd.payload.bytes().unwrap());
        let bytes: Vec<u8> = bytes.collect();
        let first = entry(b.end(), seq, acked, op.clone(), &bytes, time);
        assert_eq!(b.run(vec![first])[0].verdicts, results);

        // A resend gets the stored results.
        let stored = results.into_iter().map(|verdict| match verdict {
            Verdict::Done(outcome) => Verdict::Duplicate(Some(outcome)),
            other => panic!("{other:?}"),
        });
        let again = entry(b.end(), seq, acked, op, &bytes, time);
        assert_eq!(b.run(vec![again])[0].verdicts, Vec::from_iter(stored));
        seq += run.len() as u64;
        grouped += run.len() - 1;
    }
    assert!(grouped > 30, "{grouped}");
    assert!(a.dump() == b.dump());
    drop(b);
    assert!(a.dump() == Node::open(&many.0).dump());
}

#[test]
fn a_group_ends_before_an_operation_that_needs_its_own_entry() {
    let write = Op::Write {
        ino: InodeNo(2),
        at: WriteAt::End,
        kill_priv: KillPriv::No,
    };
    let steps = |ops: Vec<&Op>| {
        let op = batch::group(ops.into_iter().map(|op| (op, 0))).unwrap();
        match normal(FIRST, op, b"").payload {
            EntryPayload::Normal(cmd) => cmd.steps().unwrap().len(),
            _ => unreachable!(),
        }
    };
    assert_eq!(steps(vec![&write, &Op::AcquireGlobal, &write]), 1);
    assert_eq!(steps(vec![&Op::AcquireGlobal, &write]), 0);
    let ino = InodeNo(2);
    let mount = 1;
    let owner = 1;
    let range = LockRange::FLOCK;
    let unlock = Op::Unlock {
        ino,
        mount,
        owner,
        range,
    };
    let lock = |range| {
        let pid = 1;
        let kind = LockKind::Exclusive;
        let wait = true;
        let request = LockRequest {
            owner,
            pid,
            range,
            kind,
        };
        Op::Lock {
            ino,
            mount,
            request,
            wait,
        }
    };
    let exec = lock(LockRange::EXEC);
    let lock = lock(range);
    assert_eq!(steps(vec![&write, &write, &unlock, &lock, &write]), 4);
    assert_eq!(steps(vec![&unlock, &unlock]), 1);
    assert_eq!(steps(vec![&lock, &lock]), 1);
    assert_eq!(steps(vec![&lock, &unlock]), 1);
    assert_eq!(steps(vec![&write, &exec]), 1);
    assert_eq!(steps(vec![&write; 1000]), batch::GROUP_MAX as usize);
    let long = batch::group([(&write, 0); 1000]).unwrap();
    assert_eq!(batch::ops(&long).len(), batch::GROUP_MAX as usize);
}
