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

//! Indirect writes, which put large appends into backing files before they are committed.  Files
//! end up as they would otherwise, the log returns the payloads intact, and nothing is left over.

use super::*;
use common::checksum::verify_blocks;

const MIB: u64 = 1 << 20;

/// A node with indirect writes enabled that has applied nothing since its checkpoint.
fn placing(dir: &Path) -> Node {
    let node = Node::unapplied(dir);
    node.store.set_cluster_version(15).unwrap();
    node
}

fn with_file() -> (Dir, Node, InodeNo) {
    let dir = Dir::new("placed");
    let mut node = placing(&dir.0);
    node.run(head());
    let ino = node.create("f");
    (dir, node, ino)
}

/// Cheap test data in which no two blocks are equal.
fn bytes(seed: u64, len: u64) -> Vec<u8> {
    let mut bytes = Random::new(seed)
        .bytes(4099)
        .repeat(len as usize / 4099 + 1);
    bytes.truncate(len as usize);
    bytes
}

/// The number of files in wal/ whose names begin with `prefix`.
fn count(dir: &Dir, prefix: &str) -> usize {
    let names = fs::read_dir(dir.0.join("wal")).unwrap();
    let names = names.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with(prefix)).count()
}

fn payload(entry: &Entry) -> std::io::Result<Bytes> {
    match &entry.payload {
        EntryPayload::Normal(cmd) => cmd.payload.bytes(),
        _ => Ok(Bytes::new()),
    }
}

impl Node {
    fn entry(&mut self, index: u64) -> Entry {
        let mut reader = self.rt.block_on(self.log.get_log_reader());
        let found = self.rt.block_on(reader.try_get_log_entries(index..=index));
        found.unwrap().pop().unwrap()
    }

    fn catch_up(&mut self, to: u64) {
        let from = self.applied().map_or(0, |index| index + 1);
        self.apply_until(from, to);
    }

    fn take_back(&mut self, from: u64) {
        let cut = self.log.truncate_after(Some(log_id(from - 1)));
        self.rt.block_on(cut).unwrap();
    }

    /// Purges the log up to the checkpoint.
    fn purge(&mut self) {
        if let Some(id) = self.store.checkpointed().last_applied {
            self.rt.block_on(self.log.purge(id)).unwrap();
        }
        // Saving a vote waits until the purge is durable.
        let vote = Vote::new(1, ME);
        self.rt.block_on(self.log.save_vote(&vote)).unwrap();
    }

    /// Makes a final checkpoint, which does not wait for a purge; these tests would make none.
    fn last_checkpoint(&self) {
        Checkpoint::start(self.store.clone()).unwrap().shutdown();
    }

    fn tidy(&mut self, dir: &Dir) {
        self.last_checkpoint();
        self.purge();
        self.store.sweep();
        assert_eq!((count(dir, "file."), count(dir, "copy.")), (0, 0));
    }
}

#[test]
fn large_appends_bypass_the_log_without_a_copy() {
    let (dir, mut node, ino) = with_file();
    let first = node.end();
    let mut want = Vec::new();
    let mut entries = Vec::new();
    for (index, len) in (first..).zip([MIB, MIB - 7, 128 << 10, MIB]) {
        let at = WriteAt::EndAt(want.len() as u64);
        let bytes = bytes(index, len);
        entries.push(normal(index, write(ino, at), &bytes));
        want.extend(bytes);
    }
    node.run(entries);
    assert!(node.log.stats().payload < 4 * BLOCK);
    assert!(node.read(ino) == want);
    // A replay begins with an empty file.
    drop(node);
    let mut node = Node::open(&dir.0);
    assert!(node.read(ino) == want);
    assert_eq!((count(&dir, "file."), count(&dir, "copy.")), (1, 0));
    node.tidy(&dir);
    assert!(node.read(ino) == want);
}

/// The first append to the restored file is aimed at a file of its own number.
#[test]
fn appends_and_sweeps_follow_a_change_of_owner() {
    let (dir, mut node, emptied) = with_file();
    let append = |node: &mut Node, ino, at: u64| {
        node.op(write(ino, WriteAt::EndAt(at * MIB)), &bytes(at, MIB))
            .unwrap()
    };
    append(&mut node, emptied, 0);
    let restored = node.empty_and_restore(emptied);
    append(&mut node, emptied, 0);
    append(&mut node, restored, 1);
    append(&mut node, restored, 2);
    assert!(node.log.stats().payload < 4 * BLOCK);
    assert_eq!(
        node.store.data().file_size(restored).unwrap(),
        Some(2 * MIB)
    );
    assert_eq!(count(&dir, "copy."), 0);
    node.tidy(&dir);
    assert!(node.read(emptied) == bytes(0, MIB));
    assert!(node.read(restored) == [0, 1, 2].map(|at| bytes(at, MIB)).concat());
    assert_eq!(backing_files(&dir.0).len(), 2);
}

#[test]
fn appends_find_an_adopted_file_after_a_restart() {
    let (dir, mut node, emptied) = with_file();
    node.op(write(emptied, WriteAt::End), &bytes(0, BLOCK))
        .unwrap();
    let restored = node.empty_and_restore(emptied);
    node.tidy(&dir);
    drop(node);
    let mut node = Node::open(&dir.0);
    node.store.set_cluster_version(17).unwrap();
    node.op(write(restored, WriteAt::EndAt(BLOCK)), &bytes(1, MIB))
        .unwrap();
    assert_eq!((count(&dir, "file."), backing_files(&dir.0).len()), (1, 2));
    assert!(node.read(restored) == [bytes(0, BLOCK), bytes(1, MIB)].concat());
}

#[test]
fn disabled_until_allowed() {
    let dir = Dir::new("placed");
    let mut node = Node::open(&dir.0);
    node.run(head());
    let ino = node.create("f");
    node.op(write(ino, WriteAt::Offset(0)), &bytes(1, MIB))
        .unwrap();
    assert_eq!(node.log.stats().indirect, 0);
}

#[test]
fn data_of_truncated_entries_is_never_visible() {
    for gap in [100, MIB / 2, 2 * MIB] {
        let (dir, mut node, ino) = with_file();
        let index = node.end();
        let nobody = InodeNo(99);
        let stray = |index, ino| normal(index, write(ino, WriteAt::Offset(0)), &bytes(1, MIB));
        node.append(vec![stray(index, ino), stray(index + 1, nobody)]);
        assert_eq!(node.log.stats().indirect, 2 * MIB);
        node.take_back(index);
        // Simulate a crash between the data and its record.
        drop(node);
        let mut node = Node::open(&dir.0);
        node.op(write(ino, WriteAt::Offset(gap)), b"x").unwrap();
        node.tidy(&dir);
        assert!(node.read(ino) == [&vec![0; gap as usize][..], b"x"].concat());
        assert_eq!(backing_files(&dir.0).len(), usize::from(gap > 100));
    }
}

#[test]
fn a_read_entry_keeps_its_payload_after_a_purge() {
    let (dir, mut node, ino) = with_file();
    let index = node.end();
    node.op(write(ino, WriteAt::Offset(0)), &bytes(1, MIB))
        .unwrap();
    drop(node);
    let mut node = Node::open(&dir.0);
    let entry = node.entry(index);
    node.last_checkpoint();
    node.purge();
    node.op(resize(ino, 0), b"").unwrap();
    node.store.sweep();
    assert!(payload(&entry).unwrap() == bytes(1, MIB));
    drop(entry);
    node.tidy(&dir);
}

#[test]
fn corruption_is_detected_and_repaired_with_the_file() {
    let (dir, mut node, ino) = with_file();
    let index = node.end();
    let want = bytes(1, MIB);
    node.op(write(ino, WriteAt::Offset(0)), &want).unwrap();
    node.last_checkpoint();
    drop(node);
    let path = backing_files(&dir.0).remove(&ino.0).unwrap();
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[!want[9]], 9).unwrap();
    let mut node = Node::open(&dir.0);
    assert!(payload(&node.entry(index)).is_err() && node.log.is_damaged());
    node.store.data().repair(ino, 0, &want[..4096]).unwrap();
    assert!(payload(&node.entry(index)).unwrap() == want);
    drop(node);
    fs::remove_file(path).unwrap();
    let mut node = Node::open(&dir.0);
    assert!(payload(&node.entry(index)).is_err() && node.log.is_damaged());
}

#[test]
fn an_unwritable_backing_file_falls_back_to_the_log() {
    let (dir, mut node, ino) = with_file();
    let path = dir.0.join(format!("data/{0:02x}/{0:x}", ino.0));
    std::os::unix::fs::symlink("/nowhere/at/all", &path).unwrap();
    let index = node.end();
    let want = bytes(1, MIB);
    node.append(vec![normal(index, write(ino, WriteAt::Offset(0)), &want)]);
    assert_eq!(node.log.stats().indirect, 0);
    fs::remove_file(path).unwrap();
    node.apply(index);
    node.tidy(&dir);
    assert!(node.read(ino) == want);
}

/// A random operation, usually an append at the presumed end of the file.
fn change(r: &mut Random, ino: InodeNo, end: &mut u64) -> (Op, Vec<u8>) {
    let large = [MIB, MIB, MIB - r.below(9000), 200_000][r.below(4) as usize];
    let small = 1 + r.below(9000);
    let inside = r.below(*end + 1);
    let was = *end;
    let (at, len) = match r.below(16) {
        _ if was > 6 * MIB => (inside % MIB, 0),
        0..=6 => (was, large),
        7 => (was + r.below(MIB), large),
        8 => (was + r.below(2) * r.below(MIB), small),
        9 => (inside, small),
        10 => (inside, large),
        11 => (0, 0),
        12 => (inside, 0),
        13 => (was + r.below(MIB), 0),
        _ => {
            let hows = [
                FallocateMode::Reserve,
                FallocateMode::Zero,
                FallocateMode::Punch,
            ];
            let what = Fallocate {
                how: hows[r.below(3) as usize],
                offset: inside,
                len: 1 + r.below(2 * MIB),
                keep_size: r.below(3) > 0,
                kill_priv: KillPriv::No,
            };
            return (Op::Fallocate { ino, what }, Vec::new());
        }
    };
    if len == 0 {
        *end = at;
        return (resize(ino, at), Vec::new());
    }
    *end = was.max(at + len);
    let how = [WriteAt::Offset, WriteAt::Offset, WriteAt::EndAt][r.below(3) as usize];
    (write(ino, how(at)), bytes(r.below(50), len))
}

/// A node with indirect writes, and a reference node without them that gets only committed entries.
struct Twins {
    node: Node,
    plain: Node,
    log: Vec<Entry>,
    /// The file that is being written, and its presumed size.
    file: (InodeNo, u64),
    /// After a replay, checksums may be unverified.
    has_replayed: bool,
}

impl Twins {
    fn append(&mut self, ops: Vec<(Op, Vec<u8>)>) {
        let from = self.log.len();
        let entries = (from as u64..).zip(ops);
        let entries = entries.map(|(index, (op, bytes))| normal(index, op, &bytes));
        self.log.extend(entries);
        self.node.append(self.log[from..].to_vec());
    }

    fn agree(&mut self, to: u64) {
        let from = self.plain.end();
        if from < to {
            self.plain
                .run(self.log[from as usize..to as usize].to_vec());
        }
        self.node.catch_up(to);
        let store = &self.node.store;
        let ino = self.file.0;
        let contents = inode::contents(&store.meta().read(), ino).unwrap();
        if let Contents::Backing { size, .. } = contents {
            let found = store.data().read(ino, 0, size as usize).unwrap();
            assert!(found == self.plain.read(ino), "before entry {to}");
            let sums = store.checksums(ino, 0, size.div_ceil(BLOCK)).unwrap();
            assert!(self.has_replayed || verify_blocks(&found, &sums));
        }
    }

    fn next_file(&mut self) {
        let inodes = vec![self.file.0];
        let ops = [unlink("f"), Op::ReleaseOrphans { inodes }, create("f")];
        self.append(ops.map(|op| (op, Vec::new())).into());
        self.file = (InodeNo(self.file.0.0 + 1), 0);
        self.has_replayed = false;
        self.agree(self.log.len() as u64);
    }

    fn restart(mut self, dir: &Dir) -> Twins {
        drop(self.node);
        self.node = placing(&dir.0);
        self.has_replayed = true;
        for index in self.node.log.first_index().max(FIRST + 1)..self.node.end() {
            let found = self.node.entry(index);
            let want = &self.log[index as usize];
            assert!(payload(&found).unwrap() == payload(want).unwrap());
        }
        self
    }
}

/// The environment variable SEEDS sets the number of runs.
#[test]
fn random_operations_match_the_reference_node() {
    let seeds = std::env::var("SEEDS").map_or(3, |seeds| seeds.parse().unwrap());
    let (placed, copies): (Vec<_>, Vec<_>) = (1..=seeds).map(any_order).unzip();
    assert!(placed.iter().sum::<u64>() > 10 * MIB && copies.iter().sum::<usize>() > 0);
}

/// Returns the bytes written indirectly, and the number of saved copies seen.
fn any_order(seed: u64) -> (u64, usize) {
    println!("seed {seed}");
    let (dir, node, ino) = with_file();
    let plain_dir = Dir::new("plain");
    let mut t = Twins {
        node,
        plain: Node::open(&plain_dir.0),
        log: [head(), vec![normal(FIRST, create("f"), b"")]].concat(),
        file: (ino, 0),
        has_replayed: false,
    };
    t.agree(FIRST + 1);
    let r = &mut Random::new(seed);
    let mut placed = 0;
    let mut copies = 0;
    for _ in 0..150 {
        let agreed = t.plain.end();
        let further = agreed + r.below(t.log.len() as u64 - agreed + 1);
        match r.below(24) {
            0..=7 => {
                let ops = (0..=r.below(3)).map(|_| change(r, t.file.0, &mut t.file.1));
                let ops = ops.collect();
                t.append(ops);
            }
            8..=10 => t.agree(further),
            11..=13 => t.agree(t.log.len() as u64),
            14 | 15 => {
                t.node.take_back(further);
                t.log.truncate(further as usize);
            }
            16 | 17 => t.node.last_checkpoint(),
            18 | 19 => t.node.purge(),
            20 | 21 => t.node.store.sweep(),
            22 => t.next_file(),
            _ => {
                placed += t.node.log.stats().indirect;
                t = t.restart(&dir);
                t.node.catch_up(r.below(agreed + 1));
            }
        }
        copies += count(&dir, "copy.");
    }
    t = t.restart(&dir);
    t.agree(t.log.len() as u64);
    t.node.tidy(&dir);
    assert_same(&dir.0, &t.node, &t.plain);
    (placed, copies)
}

#[test]
fn replay_keeps_preallocated_space() {
    use std::os::unix::fs::MetadataExt;
    let (dir, mut node, ino) = with_file();
    node.op(write(ino, WriteAt::Offset(0)), &bytes(1, MIB))
        .unwrap();
    node.last_checkpoint();
    let what = Fallocate {
        how: FallocateMode::Reserve,
        offset: 0,
        len: 80 * MIB,
        keep_size: false,
        kill_priv: KillPriv::No,
    };
    node.op(Op::Fallocate { ino, what }, b"").unwrap();
    let mib = || {
        fs::metadata(&backing_files(&dir.0)[&ino.0])
            .unwrap()
            .blocks()
            >> 11
    };
    let reserved = mib();
    drop(node);
    drop(Node::open(&dir.0));
    assert_eq!(mib(), reserved);
}

#[test]
fn truncation_before_an_indirect_append_shrinks_the_file() {
    let (dir, mut node, ino) = with_file();
    node.op(resize(ino, 1 << 30), b"").unwrap();
    let index = node.end();
    let want = bytes(1, MIB);
    let append = normal(index + 1, write(ino, WriteAt::EndAt(1 << 30)), &want);
    node.run(vec![normal(index, resize(ino, 0), b""), append]);
    assert_eq!(node.log.stats().indirect, MIB);
    assert!(node.read(ino) == want);
    node.tidy(&dir);
}
