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

//! Jobs on a small disk get the bytes and inodes that earlier changes have freed (store/account.rs).

use super::*;

const MIB: u64 = 1 << 20;

fn append(node: &mut Node, ino: InodeNo, mib: u8) {
    for n in 1..=mib {
        node.op(write(ino, WriteAt::End), &[n; IO_MAX]).unwrap();
    }
}

/// Opens the store as after a crash, and replays all of its log as committed.
fn replay(mut node: Node, dir: &Path) -> Node {
    let last = log_id(node.end() - 1);
    node.rt
        .block_on(node.log.save_committed(Some(last)))
        .unwrap();
    drop(node);
    let node = Node::unapplied(dir);
    let replayed = node
        .rt
        .block_on(async { tokio::time::timeout(PATIENCE, node.sm.replay()).await });
    if replayed.is_err() {
        let alarm = node.store.alarm();
        // Its runtime would wait for the job.
        std::mem::forget(node);
        panic!("{alarm:?}");
    }
    replayed.unwrap().unwrap();
    node
}

/// The disk can hold either file, but a replay from before the first would need both.
#[test]
fn truncated_space_is_reused_only_after_a_checkpoint() {
    let Some((dir, _, _tmpfs)) = small_disk() else {
        return;
    };
    let mut node = Node::open(&dir.0);
    node.run(head());
    let [first, second] = ["first", "second"].map(|name| node.create(name));
    append(&mut node, first, 10);
    node.op(resize(first, 0), b"").unwrap();
    let truncation = node.applied();
    let checkpoint = Checkpoint::start(node.store.clone()).unwrap();
    append(&mut node, second, 1);
    assert!(node.store.checkpointed().index() >= truncation);
    checkpoint.shutdown();
}

/// Release 0.2.0 could let the log take the space of the copies.
#[test]
fn the_copies_of_a_truncation_can_take_the_space_of_their_source() {
    let Some((dir, _, _tmpfs)) = small_disk() else {
        return;
    };
    let mut node = Node::open(&dir.0);
    node.run(head());
    let ino = node.create("f");
    append(&mut node, ino, 12);
    node.op(copy::take("s"), b"").unwrap();
    node.checkpoint();
    let start = 5000;
    let end = 12 * MIB;
    let ops = [Op::CopyExtents { ino, start, end }, resize(ino, start)];
    let entries = (node.end()..)
        .zip(ops)
        .map(|(index, op)| normal(index, op, b""));
    node.append(entries.collect());

    let node = replay(node, &dir.0);
    assert_eq!(node.read(ino), [1; 5000]);
    for n in 0..12 {
        let copy = InodeNo(raftd::fs::snapshot::COPY_BIT | n);
        let bytes = node.store.read_verified(copy, 0, IO_MAX).unwrap();
        assert!(bytes == Some(vec![n as u8 + 1; IO_MAX]), "copy {n}");
    }
}

/// Only its blocks are charged, so it must not need space for its holes.
#[test]
fn the_copy_of_a_sparse_extent_needs_only_its_blocks() {
    let Some((dir, data, _tmpfs)) = small_disk() else {
        return;
    };
    let mut node = Node::open(&dir.0);
    node.run(head());
    let ino = node.create("f");
    let last_byte = || write(ino, WriteAt::Offset(MIB - 1));
    node.op(last_byte(), b"a").unwrap();
    node.op(copy::take("s"), b"").unwrap();
    node.checkpoint();
    fs::write(data.join("guest"), vec![1; 15 * MIB as usize]).unwrap();
    node.op(last_byte(), b"b").unwrap();
    node.checkpoint();
    assert_eq!(node.store.alarm(), None);
}

/// The count of fs/file_limit.rs equals the files on the disk, and stops at the limit.
#[test]
fn local_files_are_counted_and_limited() {
    let dir = Dir::new("files");
    let mut node = Node::open(&dir.0);
    node.run(head());
    let bytes = 1 << 30;
    let inodes = 1000;
    let limit = Some(8);
    node.op(
        Op::Capacity {
            node: ME,
            bytes,
            inodes,
        },
        b"",
    )
    .unwrap();
    node.op(Op::FileLimit { node: ME, limit }, b"").unwrap();
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| node.create(name));
    let mut count_after = |op, len: usize| {
        node.op(op, &vec![1; len]).ok()?;
        node.checkpoint();
        let subdirs = fs::read_dir(dir.0.join("data")).unwrap();
        let files: usize = subdirs
            .map(|sub| fs::read_dir(sub.unwrap().path()).unwrap().count())
            .sum();
        let limits = raftd::fs::file_limit::load(&node.store.meta().read()).unwrap();
        assert_eq!(
            (limits.count, node.store.account().dead_files()),
            (files as i64, 0)
        );
        Some(files)
    };
    let at = |ino, offset| write(ino, WriteAt::Offset(offset));
    assert_eq!(count_after(at(a, 0), 10), Some(0));
    assert_eq!(count_after(at(a, 0), 65536), Some(1));
    assert_eq!(count_after(at(a, 65536), 1), Some(2));
    assert_eq!(count_after(resize(b, MIB), 0), Some(4));
    assert_eq!(count_after(at(b, MIB - 1), 1), Some(4));
    assert_eq!(count_after(unlink("b"), 0), Some(4));
    assert_eq!(
        count_after(Op::ReleaseOrphans { inodes: vec![b] }, 0),
        Some(2)
    );
    assert_eq!(count_after(at(c, MIB), 1), Some(4));
    assert_eq!(count_after(copy::take("s"), 0), Some(4));
    assert_eq!(count_after(at(a, 0), 1), Some(6));
    assert_eq!(count_after(resize(d, 5000), 0), Some(7));
    assert_eq!(count_after(at(c, MIB), 1), None);
    assert_eq!(count_after(resize(d, MIB), 0), Some(8));
    let e = node.create("e");
    node.op(at(e, 0), b"inline").unwrap();
    assert_eq!(
        node.op(resize(e, 5000), b""),
        Err(common::fs::FsError::NoSpace)
    );
    // A disk that other programs have filled does not count.
    for other in [NodeId(ME.0 + 1), NodeId(ME.0 + 2)] {
        node.op(
            Op::Capacity {
                node: other,
                bytes,
                inodes,
            },
            b"",
        )
        .unwrap();
    }
    node.op(
        Op::DiskPressure {
            node: ME,
            active: true,
        },
        b"",
    )
    .unwrap();
    node.op(resize(e, 5000), b"").unwrap();
}

/// With "ahead yes", operations that are acknowledged but not applied have not been counted yet.
#[test]
fn a_prediction_leaves_local_files_to_acknowledged_operations() {
    let dir = Dir::new("predicted");
    let mut node = Node::open(&dir.0);
    node.run(head());
    let bytes = 1 << 40;
    let inodes = 1 << 30;
    let capacity = Op::Capacity {
        node: ME,
        bytes,
        inodes,
    };
    node.op(capacity, b"").unwrap();
    let grow = command(resize(node.create("f"), 5000), b"");
    let mut is_predicted = |limit| {
        node.op(Op::FileLimit { node: ME, limit }, b"").unwrap();
        let mut tx = node.store.meta().speculate(1);
        let predicted = raftd::fs::apply::speculate(&mut tx, &grow, SessionId(SESSION));
        predicted.unwrap().0.map(drop)
    };
    assert_eq!(is_predicted(Some(8000)), Err(FsError::NoSpace));
    assert_eq!(is_predicted(Some(9000)), Ok(()));
}
