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

//! Copies for snapshots (store/copy.rs): a crash at each step, replay, resync, corrupt sources and
//! a full disk.

use super::*;
use common::checksum::{BAD, UNVERIFIED};
use common::snapshot::SnapshotKind;
use raftd::fs::snapshot::is_copy;
use raftd::store::damage::NextRepair;

const INO: InodeNo = InodeNo(2);
const MIB: u64 = 1 << 20;
/// The file ends within a block of its second extent.
const SIZE: u64 = MIB + 20 * BLOCK + 100;

pub fn take(name: &str) -> Op {
    Op::TakeSnapshot {
        name: name.into(),
        kind: SnapshotKind::Named,
        pin: None,
    }
}

/// A checkpointed store with one file and a snapshot of it.  Also returns the file's data.
fn with_snapshot(dir: &Path) -> (Node, Vec<u8>) {
    let mut node = Node::open(dir);
    node.run(head());
    assert_eq!(node.create("f"), INO);
    let mut old = Random::new(1).bytes(SIZE);
    old[30 * BLOCK as usize..200 * BLOCK as usize].fill(0);
    for part in old.chunks(IO_MAX) {
        node.op(write(INO, WriteAt::End), part).unwrap();
    }
    node.op(take("s"), b"").unwrap();
    node.checkpoint();
    (node, old)
}

/// Appends an overwrite at `offset` to the log, and returns its index.
fn log_overwrite(node: &mut Node, offset: u64) -> u64 {
    let index = node.end();
    let op = write(INO, WriteAt::Offset(offset));
    node.append(vec![normal(index, op, &[9; BLOCK as usize])]);
    index
}

fn overwrite(node: &mut Node, offset: u64) {
    let index = log_overwrite(node, offset);
    node.apply(index);
}

/// The copy with the highest number, and its backing file.
fn last_copy(dir: &Path) -> (InodeNo, PathBuf) {
    let (ino, path) = backing_files(dir).pop_last().unwrap();
    assert!(is_copy(InodeNo(ino)), "no copy");
    (InodeNo(ino), path)
}

fn has_bytes(node: &Node, copy: InodeNo, want: &[u8]) -> bool {
    let read = node.store.read_verified(copy, 0, IO_MAX).unwrap();
    read.as_deref() == Some(want)
}

/// The blocks of a copy that have `marker` in place of a checksum.
fn marked(node: &Node, copy: InodeNo, marker: u32) -> Vec<u64> {
    let checksums = (0..).zip(node.store.checksums(copy, 0, 256).unwrap());
    let marked = checksums.filter(|(_, sum)| *sum == marker);
    marked.map(|(block, _)| block).collect()
}

fn is_queued(node: &Node, copy: InodeNo) -> bool {
    node.store.damage.next(Some((INO, u64::MAX))) == NextRepair::Due((copy, 0))
}

fn corrupt(path: &Path, offset: u64) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"corrupt", offset).unwrap();
}

#[test]
fn copies_keep_holes_and_end_at_the_old_size() {
    use std::os::unix::fs::MetadataExt;
    let dir = Dir::new("copy");
    let (mut node, old) = with_snapshot(&dir.0);
    overwrite(&mut node, 0);
    let (copy, path) = last_copy(&dir.0);
    assert!(has_bytes(&node, copy, &old[..MIB as usize]));
    assert!(fs::metadata(path).unwrap().blocks() * 512 < MIB / 2);

    node.op(write(INO, WriteAt::End), b"appended").unwrap();
    node.op(resize(INO, MIB + 1), b"").unwrap();
    assert!(has_bytes(&node, last_copy(&dir.0).0, &old[MIB as usize..]));
}

/// Not a test: the child that runs under strace(1).
#[test]
fn replay() {
    if let Ok(dir) = std::env::var("DFSD_REGRESS_COPY") {
        Node::open(Path::new(&dir));
    }
}

/// Applies the log of `dir` in a child, and returns its completed system calls on `paths`.  `kill`
/// names the call, and which occurrence of it, before which the child is killed.
fn traced_replay(dir: &Path, paths: &[&Path], kill: Option<(&str, u32)>) -> String {
    let trace = dir.with_extension("trace");
    let mut strace = Process::new("strace");
    strace.arg("-fqqyo").arg(&trace);
    for path in paths {
        strace.arg("-P").arg(path);
    }
    if let Some((call, nth)) = kill {
        strace.args(["-e", &format!("inject={call}:signal=KILL:when={nth}")]);
    }
    strace.arg(common::sys::process::current_exe().unwrap());
    strace.args(["--exact", "copy::replay"]);
    let done = strace.env("DFSD_REGRESS_COPY", dir).output().unwrap();
    assert_eq!(done.status.success(), kill.is_none(), "{kill:?}: {done:?}");
    let trace = fs::read_to_string(trace).unwrap();
    let calls = trace.split_inclusive('\n');
    calls.filter(|call| !call.ends_with("= ?\n")).collect()
}

/// Rule 1.  The process is killed at each step; the power fails at once, or after a replay.  The
/// disk keeps the overwrite, but of the copy only what was synced.
#[test]
fn a_copy_is_durable_before_the_overwrite() {
    if Process::new("strace").arg("-V").output().is_err() {
        eprintln!("SKIPPED: no strace");
        return;
    }
    let disk = Dir::new("copy");
    // tmpfs, for speed.
    let _tmpfs = Tmpfs::mount(disk.0.clone(), "256m");
    let [before, dir] = ["before", "dir"].map(|name| disk.0.join(name));
    fs::create_dir(&before).unwrap();
    let (mut node, old) = with_snapshot(&before);
    log_overwrite(&mut node, 0);
    drop(node);
    let reset = || {
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir(&dir).unwrap();
        copy_to(&before, &dir);
    };
    reset();
    drop(Node::open(&dir));
    let (copy, path) = last_copy(&dir);
    let subdir = path.parent().unwrap();
    let sums = path.with_extension("sums");
    let new = subdir.join("new");
    let source = dir.join("data/02/2");
    let paths = [subdir, &path, &sums, &new, &source];

    reset();
    let trace = traced_replay(&dir, &paths, None);
    let mut kills = vec![None];
    for call in ["pwrite64", "ftruncate", "fdatasync", "rename", "fsync"] {
        let count = trace.matches(&format!(" {call}(")).count() as u32;
        kills.extend((1..=count).map(|nth| Some((call, nth))));
    }
    for (kill, replays) in kills.iter().flat_map(|kill| [(kill, 0), (kill, 1)]) {
        reset();
        let mut trace = traced_replay(&dir, &paths, *kill);
        for _ in 0..replays {
            trace += &traced_replay(&dir, &paths, None);
        }
        let is_synced = |path: &Path| {
            let file = format!("<{}>", path.display());
            let mut calls = trace.lines();
            calls.any(|call| call.contains("sync(") && call.contains(&file))
        };
        if path.exists() && !is_synced(subdir) {
            fs::rename(&path, &new).unwrap();
        }
        for (file, synced_as) in [(&path, &new), (&new, &new), (&sums, &sums)] {
            if file.exists() && !is_synced(synced_as) {
                fs::write(file, b"what the disk had before").unwrap();
            }
        }
        let node = Node::open(&dir);
        let is_kept = has_bytes(&node, copy, &old[..MIB as usize]);
        assert!(is_kept && !new.exists(), "{kill:?}, {replays}: {trace}");
    }
}

/// Rule 2.  No peer is needed to verify the copy.
#[test]
fn replay_keeps_a_copy_and_detects_corruption() {
    let dir = Dir::new("copy");
    let (mut node, old) = with_snapshot(&dir.0);
    overwrite(&mut node, 0);
    drop(node);
    let node = Node::open(&dir.0);
    let (copy, path) = last_copy(&dir.0);
    assert!(has_bytes(&node, copy, &old[..MIB as usize]));
    assert!(!is_queued(&node, copy));
    drop(node);

    corrupt(&path, 5);
    let node = Node::open(&dir.0);
    assert_eq!(node.store.read_verified(copy, 0, 10).unwrap(), None);
}

/// Rule 3.  The resync has fetched the source, with checksums, as of after the overwrite.
#[test]
fn a_resynced_source_is_not_copied() {
    let dir = Dir::new("copy");
    let (mut node, old) = with_snapshot(&dir.0);
    let upto = log_overwrite(&mut node, 20 * BLOCK);
    node.apply(upto);
    drop(node);
    let (copy, path) = last_copy(&dir.0);
    fs::remove_file(path.with_extension("sums")).unwrap();
    fs::remove_file(path).unwrap();
    fs::write(dir.0.join("resync"), format!("upto {upto}\n")).unwrap();

    // A crash does not turn the placeholder into data.
    for _ in 0..2 {
        let node = Node::open(&dir.0);
        assert_eq!(marked(&node, copy, BAD), Vec::from_iter(0..256));
        assert!(is_queued(&node, copy));
    }
    let mut node = Node::open(&dir.0);
    overwrite(&mut node, MIB);
    assert!(has_bytes(&node, last_copy(&dir.0).0, &old[MIB as usize..]));
}

#[test]
fn an_emptied_copy_is_not_made_again() {
    let dir = Dir::new("copy");
    let (mut node, _) = with_snapshot(&dir.0);
    overwrite(&mut node, 20 * BLOCK);
    let (copy, _) = last_copy(&dir.0);
    node.store.data().truncate_all(&[copy]);
    drop(node);
    let node = Node::open(&dir.0);
    assert_eq!(marked(&node, copy, BAD), Vec::from_iter(0..256));
}

#[test]
fn corrupt_source_blocks_are_bad_in_the_copy() {
    let dir = Dir::new("copy");
    let (mut node, _) = with_snapshot(&dir.0);
    let source = dir.0.join("data/02/2");
    corrupt(&source, 3 * BLOCK);
    corrupt(&source, 100 * BLOCK);
    overwrite(&mut node, 3 * BLOCK);
    let (copy, _) = last_copy(&dir.0);
    assert!(is_queued(&node, copy));
    drop(node);
    let mut node = Node::open(&dir.0);
    assert_eq!(marked(&node, copy, BAD), [3, 100]);
    assert!(is_queued(&node, copy));

    let file = fs::File::options().write(true).open(source).unwrap();
    file.set_len(MIB + 19 * BLOCK).unwrap();
    overwrite(&mut node, MIB);
    assert_eq!(marked(&node, last_copy(&dir.0).0, BAD), [19, 20]);
}

/// A single node could never repair a BAD block.
#[test]
fn a_block_that_replay_cannot_verify_is_not_bad_in_the_copy() {
    let dir = Dir::new("copy");
    let (mut node, _) = with_snapshot(&dir.0);
    let ino = node.create("g");
    node.op(write(ino, WriteAt::End), &[1; 9000]).unwrap();
    node.checkpoint();
    node.op(write(ino, WriteAt::Offset(5000)), b"part").unwrap();
    node.op(take("t"), b"").unwrap();
    let want = node.read(ino);
    drop(node);
    let mut node = Node::open(&dir.0);
    node.op(resize(ino, 0), b"").unwrap();
    let (copy, path) = last_copy(&dir.0);
    assert_eq!(marked(&node, copy, UNVERIFIED), [1]);
    assert!(marked(&node, copy, BAD).is_empty() && fs::read(path).unwrap() == want);
}

#[test]
fn full_disk_stalls_a_copy_and_its_overwrite() {
    let Some((dir, data, _tmpfs)) = small_disk() else {
        return;
    };
    let (mut node, old) = with_snapshot(&dir.0);
    let index = log_overwrite(&mut node, 0);
    assert!(fs::write(data.join("guest"), vec![0; 16 << 20]).is_err());
    let store = node.store.clone();
    let guest = Guest(data.join("guest"));
    let source = std::thread::spawn(move || {
        let _guest = guest;
        wait_until("alarm", || store.alarm().is_some());
        store.data().read(INO, 0, SIZE as usize).unwrap()
    });
    node.apply(index);
    assert!(source.join().unwrap() == old);
    assert!(has_bytes(&node, last_copy(&dir.0).0, &old[..MIB as usize]));
}

/// Random entries, with a snapshot taken now and then, and the one before the last dropped.
fn entries_with_snapshots(seed: u64, range: std::ops::Range<u64>) -> Vec<Entry> {
    let entry = |index: u64| {
        let op = match index % 40 {
            10 => take(&format!("s{index}")),
            25 if index > 80 => Op::DropSnapshot { id: index - 55 },
            26 | 30 | 35 => Op::PurgeSnapshot,
            _ => return random_entry(seed, index),
        };
        normal(index, op, b"")
    };
    range.map(entry).collect()
}

/// The data of all backing files, hidden ones included.
fn file_data(node: &Node) -> BTreeMap<InodeNo, Vec<u8>> {
    let page = raftd::fs::file::list(&node.store.meta().read(), InodeNo(0), usize::MAX).unwrap();
    let read = |(file, inode): (InodeNo, inode::Inode)| {
        (
            file,
            node.store
                .data()
                .read(file, 0, inode.size() as usize)
                .unwrap(),
        )
    };
    page.files.into_iter().map(read).collect()
}

/// Runs each part of a log, takes a checkpoint or cuts the power after it, and compares the files
/// with those of a node that never crashes.  Returns how many copies were made.
fn run_with_power_cuts(seed: u64, parts: impl Iterator<Item = Vec<Entry>>) -> u64 {
    let clean_dir = Dir::new("copy");
    let dir = Dir::new("copy");
    let mut clean = Node::open(&clean_dir.0);
    let mut node = Node::open(&dir.0);
    let mut saved = BTreeMap::new();
    let mut r = Random::new(seed);
    for part in parts {
        clean.run(part.clone());
        node.run(part);
        match r.below(4) {
            0 => {
                node.checkpoint();
                saved = save(&dir.0);
            }
            1 => node.store.data().truncate_dead(),
            _ => {}
        }
        drop(node);
        // Copies are durable.
        let files = save(&dir.0).into_iter();
        saved.extend(files.filter(|(ino, _)| is_copy(InodeNo(*ino))));
        lose(&dir.0, &saved, &mut r);
        node = Node::open(&dir.0);
        let files = file_data(&node);
        let end = node.end();
        assert!(files == file_data(&clean), "seed {seed}, entry {end}");
        assert!(files.keys().all(|ino| marked(&node, *ino, BAD).is_empty()));
        let digest = |node: &Node| node.store.meta().read().digest();
        assert_eq!(digest(&node), digest(&clean));
    }
    node.checkpoint();
    let inodes = file_data(&node).into_keys().map(|ino| ino.0);
    assert!(inodes.eq(backing_files(&dir.0).into_keys()));
    let totals = raftd::fs::superblock::load(&node.store.meta().read());
    totals.unwrap().snapshots.copies
}

#[test]
fn power_cuts_between_random_entries() {
    let run = |seed| {
        let part = |at| entries_with_snapshots(seed, at..at + 20);
        run_with_power_cuts(seed, (0..400).step_by(20).map(part))
    };
    let copies: u64 = (1..=2).map(run).sum();
    assert!(copies >= 10, "only {copies} extents were copied");
}

#[test]
fn a_power_cut_after_each_step_of_taking_and_dropping() {
    let old = Random::new(1).bytes(9 * BLOCK);
    let at = || WriteAt::Offset(100);
    let first = FIRST + 2;
    let second = FIRST + 4;
    let inodes = vec![INO];
    let steps: [(Op, &[u8]); 13] = [
        (create("f"), b""),
        (write(INO, WriteAt::End), &old),
        (take("first"), b""),
        (write(INO, at()), &old),
        (take("second"), b""),
        (resize(INO, 5000), b""),
        (write(INO, at()), b"new"),
        (unlink("f"), b""),
        (Op::ReleaseOrphans { inodes }, b""),
        (Op::DropSnapshot { id: second }, b""),
        (Op::PurgeSnapshot, b""),
        (Op::DropSnapshot { id: first }, b""),
        (Op::PurgeSnapshot, b""),
    ];
    for seed in 1..=3 {
        let steps = (FIRST..).zip(steps.clone());
        let steps = steps.map(|(index, (op, bytes))| vec![normal(index, op, bytes)]);
        let parts = [head()].into_iter().chain(steps);
        assert_eq!(run_with_power_cuts(seed, parts), 2);
    }
}

#[test]
fn a_power_cut_after_each_step_of_emptying_and_restoring() {
    let old = Random::new(1).bytes(9 * BLOCK + 5);
    let at = || WriteAt::Offset(100);
    let snapshot = FIRST + 4;
    let ino = InodeNo(3);
    let steps: [(Op, &[u8]); 13] = [
        (Op::SetClusterVersion(17), b""),
        (create("f"), b""),
        (create("g"), b""),
        (write(INO, WriteAt::End), &old),
        (take("s"), b""),
        (write(INO, WriteAt::End), &old),
        (resize(INO, 0), b""),
        (write(INO, at()), &old),
        (
            Op::Adopt {
                ino,
                snapshot,
                source: INO,
            },
            b"",
        ),
        (write(ino, WriteAt::Offset(10 * BLOCK)), &old),
        (write(ino, at()), b"new"),
        (Op::DropSnapshot { id: snapshot }, b""),
        (Op::PurgeSnapshot, b""),
    ];
    for seed in 1..=2 {
        let steps = (FIRST..).zip(steps.clone());
        let steps = steps.map(|(index, (op, bytes))| vec![normal(index, op, bytes)]);
        assert_eq!(
            run_with_power_cuts(seed, [head()].into_iter().chain(steps)),
            1
        );
    }
}
