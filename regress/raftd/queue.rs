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

//! The queues of file I/O (store/queue.rs).  A pause stands in for a slow disk.

use super::*;
use raftd::store::pause::PausedFile;

const MIB: u64 = 1 << 20;

/// A checkpointed store with two backing files.
fn two_files(dir: &Path) -> (Node, Arc<Store>, [InodeNo; 2]) {
    let mut node = Node::open(dir);
    node.run(head());
    let files = ["slow", "other"].map(|name| node.create(name));
    for ino in files {
        node.op(write(ino, WriteAt::End), &[1; 4096]).unwrap();
    }
    node.checkpoint();
    let store = node.store.clone();
    (node, store, files)
}

fn pause<'s>(node: &Node, store: &'s Store, ino: InodeNo) -> PausedFile<'s> {
    node.rt
        .block_on(store.pause_file(ino, Instant::now() + PATIENCE))
        .unwrap()
}

/// Applies the operations without waiting for their file I/O.
fn queue(node: &mut Node, ops: impl IntoIterator<Item = (Op, Vec<u8>)>) {
    let from = node.end();
    let entries = (from..)
        .zip(ops)
        .map(|(index, (op, bytes))| normal(index, op, &bytes));
    node.append(entries.collect());
    let to = node.end();
    node.apply_metadata(from, to);
}

#[test]
fn a_stalled_queue_delays_no_other_and_leaves_its_payloads_in_the_log() {
    let dir = Dir::new("queue");
    let (mut node, store, [slow, other]) = two_files(&dir.0);
    let paused = pause(&node, &store, slow);
    let want = Random::new(1).bytes(20 * MIB);
    for round in want.chunks(MIB as usize) {
        queue(
            &mut node,
            round
                .chunks(8192)
                .map(|part| (write(slow, WriteAt::End), part.to_vec())),
        );
    }
    queue(
        &mut node,
        [(write(other, WriteAt::Offset(0)), vec![2; 4096])],
    );
    wait_until("the other file", || !store.queues().has_jobs(other));
    assert_eq!(node.read(other), [2; 4096]);
    assert!(store.queues().is_long(slow) && !store.queues().is_long(other));
    assert!(store.queues().memory() < 2 << 20);
    assert_eq!(store.account().backlog().bytes, 20 * MIB);
    drop(paused);
    drop(pause(&node, &store, slow));
    assert!(node.read(slow)[4096..] == want);
    assert_eq!(store.queues().memory(), 0);
}

#[test]
fn consecutive_small_writes_share_a_job() {
    let dir = Dir::new("queue");
    let (mut node, store, [slow, _]) = two_files(&dir.0);
    let paused = pause(&node, &store, slow);
    let want = Random::new(1).bytes(200_000);
    let append = |part: &[u8]| (write(slow, WriteAt::End), part.to_vec());
    queue(&mut node, want.chunks(100).map(append));
    // A job of its own takes more memory than such a payload.
    assert!(store.queues().memory() < want.len() + 10_000);
    queue(
        &mut node,
        [(write(slow, WriteAt::Offset(0)), vec![2; 4096])],
    );
    drop(paused);
    drop(pause(&node, &store, slow));
    assert!(node.read(slow) == [vec![2; 4096], want].concat());
    assert_eq!(store.queues().memory(), 0);
    assert_eq!(store.account().backlog().bytes, 0);
}

#[test]
fn apply_waits_at_the_memory_limit() {
    let dir = Dir::new("queue");
    let (mut node, store, _) = two_files(&dir.0);
    let files = Vec::from_iter((0..60).map(|n| node.create(&n.to_string())));
    let paused = Vec::from_iter(files.iter().map(|ino| pause(&node, &store, *ino)));
    // Payloads alone do not reach it, but they slow their writers.
    for _ in 0..2 {
        assert!(!store.queues().is_long(files[0]));
        queue(
            &mut node,
            files
                .iter()
                .map(|ino| (write(*ino, WriteAt::End), vec![1; 600 << 10])),
        );
    }
    assert!(store.queues().is_long(files[0]) && store.queues().memory() < 25 << 20);
    // Consecutive writes would share a job.
    let small = || (write(files[0], WriteAt::Offset(0)), vec![1]);
    let before = store.queues().memory();
    queue(&mut node, [small()]);
    let count = ((34 << 20) - before) / (store.queues().memory() - before);
    let writes = (0..count).map(|_| small());
    let from = node.end();
    let to = node.end() + count as u64;
    let entries = Vec::from_iter(
        (from..)
            .zip(writes)
            .map(|(index, (op, bytes))| normal(index, op, &bytes)),
    );
    node.append(entries.clone());
    node.rt.block_on(async {
        let mut apply = std::pin::pin!(
            node.sm
                .apply(stream::iter(entries.into_iter().map(|e| Ok((e, None)))))
        );
        while store.queues().memory() <= 32 << 20 {
            assert!(
                tokio::time::timeout(Duration::from_millis(50), &mut apply)
                    .await
                    .is_err()
            );
        }
        assert!(store.queues().memory() < 33 << 20);
        drop(paused);
        apply.await.unwrap();
    });
    assert_eq!(node.applied(), Some(to - 1));
}

#[test]
fn a_checkpoint_includes_the_checksums_of_queued_writes() {
    let dir = Dir::new("queue");
    let (mut node, store, [slow, _]) = two_files(&dir.0);
    let paused = pause(&node, &store, slow);
    queue(
        &mut node,
        [(write(slow, WriteAt::Offset(0)), vec![2; 4096])],
    );
    let checkpoint = Checkpoint::start(store.clone()).unwrap();
    store.trigger_checkpoint();
    wait_until("freeze", || store.meta().overlay_bytes() == 0);
    let applied = node.applied();
    assert!(store.checkpointed().index() < applied);
    drop(paused);
    wait_until("checkpoint", || store.checkpointed().index() == applied);
    let key = [&b"!c"[..], &slow.0.to_be_bytes()].concat();
    let want = common::checksum::block_checksum(&[2; 4096]).to_be_bytes();
    assert_eq!(store.meta().get_checkpointed(&key).unwrap().unwrap(), want);
    checkpoint.shutdown();
}

/// The disk can hold either file, but not both.
#[test]
fn a_later_write_leaves_an_earlier_one_its_space() {
    let Some((dir, _data, _tmpfs)) = small_disk() else {
        return;
    };
    let (mut node, store, [slow, other]) = two_files(&dir.0);
    let paused = pause(&node, &store, slow);
    let fill = |ino| (0..10).map(move |n| (write(ino, WriteAt::Offset(n * MIB)), vec![2; IO_MAX]));
    queue(
        &mut node,
        fill(slow)
            .chain([(resize(slow, 0), Vec::new())])
            .chain(fill(other)),
    );
    let overtaken = store.pause_file(other, Instant::now() + Duration::from_millis(200));
    assert!(node.rt.block_on(overtaken).is_err());
    drop(paused);
    drop(pause(&node, &store, other));
    assert!(node.read(other) == vec![2; 10 << 20]);
    drop((store, node));
}

#[test]
fn masked_writes_read_their_dropped_payloads_from_the_log() {
    const LEN: u64 = 64 << 10;
    let dir = Dir::new("queue");
    let (mut node, store, [slow, _]) = two_files(&dir.0);
    let size = 8 * MIB - 100;
    node.op(resize(slow, size), b"").unwrap();
    let mut want = node.read(slow);
    let paused = pause(&node, &store, slow);
    let bytes = Random::new(1).bytes(8 * MIB);
    let runs = [(7, 5000), (LEN - 200, LEN)];
    // Each entry is a group of two.  The last write reaches beyond the end of the file.
    for (pair, offset) in (0..).zip((0..8 * MIB).step_by(2 * LEN as usize)) {
        let ops = [offset, offset + LEN].map(|at| masked(slow, at, LEN, &runs));
        let group = raftd::fs::batch::group(ops.iter().map(|op| (op, LEN as u32))).unwrap();
        let index = node.end();
        let mut entry = normal(index, group, &bytes[offset as usize..][..2 * LEN as usize]);
        if let EntryPayload::Normal(cmd) = &mut entry.payload {
            cmd.origin.as_mut().unwrap().seq += pair;
        }
        node.append(vec![entry]);
        node.apply_metadata(index, index + 1);
    }
    assert!(store.queues().memory() < 3 << 20);
    drop(paused);
    drop(pause(&node, &store, slow));
    for (at, byte) in (0..).zip(&mut want) {
        if runs.iter().any(|run| (run.0..run.1).contains(&(at % LEN))) {
            *byte = bytes[at as usize];
        }
    }
    assert!(store.read_verified(slow, 0, want.len()).unwrap() == Some(want));
    assert_eq!(store.queues().memory(), 0);
}

#[test]
fn a_masked_write_beyond_the_end_claims_no_checksum_file() {
    let dir = Dir::new("queue");
    let (mut node, store, [slow, _]) = two_files(&dir.0);
    let _paused = pause(&node, &store, slow);
    let op = masked(slow, 0, 32 * BLOCK, &[(0, 1)]);
    queue(&mut node, [(op, vec![2; 32 * BLOCK as usize])]);
    assert!(store.queues().has_jobs(slow));
    assert_eq!(store.account().backlog().files, 0);
}

/// The backing file is not recreated, because its inode is gone by the time of the write.
#[test]
fn a_masked_write_to_a_missing_and_removed_file_does_not_stall() {
    let dir = Dir::new("queue");
    let (node, store, [slow, _]) = two_files(&dir.0);
    drop((node, store));
    fs::remove_file(&backing_files(&dir.0)[&slow.0]).unwrap();
    let mut node = Node::open(&dir.0);
    let store = node.store.clone();
    let paused = pause(&node, &store, slow);
    let ops = [
        (masked(slow, 0, 100, &[(0, 1)]), vec![2; 100]),
        (unlink("slow"), Vec::new()),
        (Op::ReleaseOrphans { inodes: vec![slow] }, Vec::new()),
    ];
    queue(&mut node, ops);
    drop(paused);
    let drained = store.pause_file(slow, Instant::now() + PATIENCE / 6);
    let is_drained = node.rt.block_on(drained).is_ok();
    if !is_drained {
        // The runtime would wait for the stalled worker.
        std::mem::forget(node);
    }
    assert!(is_drained);
}
