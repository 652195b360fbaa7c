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

//! strace(1) injects one I/O error while a checksum file is read, written, truncated or zeroed.
//! Apply continues, and both the file and its remaining checksums are correct.

use super::*;
use common::checksum::{UNKNOWN, UNVERIFIED, block_checksum};

const INO: InodeNo = InodeNo(2);
/// Checksums from block 1040 on are in the second block of the checksum file.
const BLOCKS: u64 = 1500;

fn allocate(how: FallocateMode, offset: u64, len: u64) -> Op {
    let what = Fallocate {
        how,
        offset,
        len,
        keep_size: true,
        kill_priv: KillPriv::No,
    };
    Op::Fallocate { ino: INO, what }
}

/// The test cases: the system call that fails on the checksum file, and the operation that causes
/// it.  All stay within the first block of that file.
fn changes() -> Vec<(&'static str, Op, Vec<u8>)> {
    let at = |block| WriteAt::Offset(block * BLOCK);
    let bytes = vec![7; 3 * BLOCK as usize];
    vec![
        ("pwrite64", write(INO, at(100)), bytes),
        ("pread64", write(INO, at(200)), vec![7; 100]),
        ("ftruncate", resize(INO, 300 * BLOCK + 5), vec![]),
        (
            "fallocate",
            allocate(FallocateMode::Punch, 100 * BLOCK + 5, 50 * BLOCK),
            vec![],
        ),
    ]
}

/// Not a test: the child that runs under strace(1).
#[test]
fn change() {
    let Ok(n) = std::env::var("DFSD_REGRESS_CHANGE") else {
        return;
    };
    let mut node = Node::open(Path::new(&std::env::var("DFSD_REGRESS_DIR").unwrap()));
    let (_, op, bytes) = changes().remove(n.parse().unwrap());
    node.op(op, &bytes).unwrap();
    node.checkpoint();
}

fn make_file(dir: &Path) {
    let mut node = Node::open(dir);
    node.run(head());
    assert_eq!(node.create("f"), INO);
    let mut r = Random::new(1);
    for _ in 0..BLOCKS / 100 {
        let bytes = r.bytes(100 * BLOCK);
        node.op(write(INO, WriteAt::End), &bytes).unwrap();
    }
    node.checkpoint();
}

#[test]
fn checksums_that_cannot_be_read() {
    if Process::new("strace").arg("-V").output().is_err() {
        eprintln!("SKIPPED: no strace");
        return;
    }
    let disk = Dir::new("sums");
    // tmpfs, for speed.
    let _tmpfs = Tmpfs::mount(disk.0.clone(), "256m");
    let [file, dir, other] = ["file", "dir", "other"].map(|name| disk.0.join(name));
    fs::create_dir(&file).unwrap();
    make_file(&file);
    for (n, (call, op, bytes)) in changes().into_iter().enumerate() {
        for copy in [&dir, &other] {
            fs::create_dir(copy).unwrap();
            copy_to(&file, copy);
        }
        let sums = dir.join("data/02/2.sums");
        let trace = disk.0.join("trace");
        let mut strace = Process::new("strace");
        strace.arg("-fqqP").arg(&sums).arg("-o").arg(&trace);
        strace.args(["-e", &format!("inject={call}:error=EIO:when=1")]);
        strace.arg(common::sys::process::current_exe().unwrap());
        strace.args(["--exact", "checksum::change"]);
        strace.env("DFSD_REGRESS_CHANGE", n.to_string());
        let done = strace.env("DFSD_REGRESS_DIR", &dir).output().unwrap();
        assert!(done.status.success(), "{call}: {done:?}");
        let trace = fs::read_to_string(trace).unwrap();
        assert!(trace.contains("(INJECTED)"), "{call}: {trace}");

        let mut good = Node::open(&other);
        good.op(op, &bytes).unwrap();
        let node = Node::open(&dir);
        let want = good.read(INO);
        assert!(node.read(INO) == want, "{call}");
        let known = node.store.checksums(INO, 0, BLOCKS).unwrap();
        for (n, block) in want.chunks(BLOCK as usize).enumerate() {
            let is_right = match known.get(n).copied().unwrap_or(UNKNOWN) {
                UNKNOWN => block.iter().all(|byte| *byte == 0),
                // The checksums in the metadata and in the second block survive.
                UNVERIFIED => (16..1040).contains(&n),
                sum => sum == block_checksum(block),
            };
            assert!(is_right, "{call}: block {n}");
        }
        drop((node, good));
        for copy in [&dir, &other] {
            fs::remove_dir_all(copy).unwrap();
        }
    }
}

/// Flips a bit in each occurrence of `bytes` in a file.
fn corrupt(path: &Path, bytes: &[u8]) {
    let mut all = fs::read(path).unwrap();
    assert!(all.windows(bytes.len()).any(|found| found == bytes));
    while let Some(at) = all.windows(bytes.len()).position(|found| found == bytes) {
        all[at] ^= 1;
    }
    fs::write(path, all).unwrap();
}

#[test]
fn a_damaged_checksum_record_does_not_pass_corrupt_data() {
    let dir = Dir::new("record");
    let block = Random::new(1).bytes(BLOCK);
    let mut node = Node::open(&dir.0);
    node.run(head());
    assert_eq!(node.create("f"), INO);
    node.op(write(INO, WriteAt::End), &block).unwrap();
    node.checkpoint();
    drop(node);
    corrupt(&dir.0.join("data/02/2"), &block);
    corrupt(
        &dir.0.join("meta/data.mdb"),
        &block_checksum(&block).to_be_bytes(),
    );
    let node = Node::open(&dir.0);
    assert_eq!(node.store.read_verified(INO, 0, 10).unwrap(), None);
    assert_eq!(node.store.checksums(INO, 0, 16).unwrap(), [UNVERIFIED]);
}

/// Not a test: the child that the next test traces.
#[test]
fn recreate() {
    if let Ok(dir) = std::env::var("DFSD_REGRESS_RECREATE") {
        let node = Node::open(Path::new(&dir));
        node.store.recreate_missing(INO, u64::MAX).unwrap();
    }
}

/// Otherwise a power cut could leave zeros that no checksum contradicts.
#[test]
fn markers_are_synced_before_a_missing_file_becomes_a_hole() {
    if Process::new("strace").arg("-V").output().is_err() {
        eprintln!("SKIPPED: no strace");
        return;
    }
    let disk = Dir::new("missing");
    let _tmpfs = Tmpfs::mount(disk.0.clone(), "256m");
    let dir = disk.0.join("node");
    let trace = disk.0.join("trace");
    fs::create_dir(&dir).unwrap();
    make_file(&dir);
    for name in ["data/02/2", "data/02/2.sums"] {
        fs::remove_file(dir.join(name)).unwrap();
    }
    let mut strace = Process::new("strace");
    strace.arg("-fqqyo").arg(&trace);
    strace.args(["-e", "trace=pwrite64,fdatasync,fsync,syncfs,ftruncate"]);
    strace.arg(common::sys::process::current_exe().unwrap());
    strace.args(["--exact", "checksum::recreate"]);
    let done = strace.env("DFSD_REGRESS_RECREATE", &dir).output().unwrap();
    assert!(done.status.success(), "{done:?}");

    let trace = fs::read_to_string(trace).unwrap();
    let calls: Vec<&str> = trace.lines().collect();
    let last = |call: &str, file: &str| {
        let is_it = |line: &&str| line.contains(call) && line.contains(file);
        calls.iter().rposition(is_it).expect(&trace)
    };
    let marked = last("pwrite64(", "/02/2.sums>");
    let hole = last("ftruncate(", "/02/2>");
    let between = calls.get(marked..hole).expect(&trace);
    for file in ["/02/2.sums>", "/data/02>"] {
        // A copy-on-write file system is synced as a whole.
        let syncs = |c: &&str| c.contains("sync(") && c.contains(file) || c.contains("syncfs(");
        assert!(between.iter().any(syncs), "{file}: {trace}");
    }
}
