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

//! Kills raftd at each step of a start that quarantines its log or database, or installs a resync.
//! The next start must open whatever is left, and reach the same state.

use super::*;
use raftd::fs::op::Identity;
use std::os::unix::process::ExitStatusExt;

/// The system calls that move, create, remove or truncate files, or follow a write to the log.
/// fsync(2) comes between two of them and changes nothing visible.
const CALLS: [&str; 6] = [
    "/^rename",
    "/^mkdir",
    "?unlink",
    "unlinkat",
    "ftruncate",
    "fdatasync",
];

/// Not a test: the child that is killed.
#[test]
fn start() {
    if let Ok(dir) = std::env::var("DFSD_REGRESS_START") {
        drop(open(Path::new(&dir)).unwrap());
    }
}

/// Runs `test` under strace(1), which kills it at the `when`th `call` of a thread.  Returns whether
/// it was killed.
fn is_killed(test: &str, dir: &Path, call: &str, when: u32) -> bool {
    let inject = format!("inject={call}:signal=KILL:when={when}");
    let mut strace = Process::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null"]);
    strace.args(["-e", &format!("trace={call}"), "-e", &inject]);
    strace.arg(common::sys::process::current_exe().unwrap());
    strace.args(["--exact", test]);
    let done = strace.env("DFSD_REGRESS_START", dir).output().unwrap();
    let is_killed = done.status.signal() == Some(9);
    assert!(
        is_killed || done.status.success(),
        "{call} {when}: {done:?}"
    );
    is_killed
}

/// The numbers at which every thread's `call` fails in a run of `test`, like the unlink(2) of a
/// missing file.  Such a call changes nothing, so a kill at the next one leaves the same state.
fn failing_calls(test: &str, dir: &Path, call: &str) -> BTreeSet<u32> {
    let traces = Dir::new("traces");
    let mut strace = Process::new("strace");
    strace
        .args(["-ff", "-qq", "-o"])
        .arg(traces.0.join("thread"));
    strace.args(["-e", &format!("trace={call}"), "-e", "signal=none"]);
    strace.arg(common::sys::process::current_exe().unwrap());
    strace.args(["--exact", test]);
    let done = strace.env("DFSD_REGRESS_START", dir).output().unwrap();
    assert!(done.status.success(), "{call}: {done:?}");
    let mut failed = BTreeSet::new();
    let mut succeeded = BTreeSet::new();
    for trace in fs::read_dir(&traces.0).unwrap() {
        let trace = fs::read_to_string(trace.unwrap().path()).unwrap();
        for (when, line) in (1..).zip(trace.lines()) {
            if line.contains(" = -1 ") {
                failed.insert(when);
            } else {
                succeeded.insert(when);
            }
        }
    }
    &failed - &succeeded
}

/// Kills a start at every possible step, each time on a fresh copy of `dir`.
fn at_each_step(dir: &Path, check: impl Fn(&Path)) {
    kill_at_each_step("quarantine::start", dir, check);
}

/// `test` finds the directory in DFSD_REGRESS_START.
pub fn kill_at_each_step(test: &str, dir: &Path, check: impl Fn(&Path)) {
    if Process::new("strace").arg("-V").output().is_err() {
        eprintln!("SKIPPED: no strace");
        return;
    }
    let disk = Dir::new("forgot");
    // tmpfs, for speed.
    let _tmpfs = Tmpfs::mount(disk.0.clone(), "256m");
    let copy = disk.0.join("copy");
    let began = Instant::now();
    let mut killed = 0;
    for call in CALLS {
        fs::create_dir(&copy).unwrap();
        copy_to(dir, &copy);
        let failing = failing_calls(test, &copy, call);
        fs::remove_dir_all(&copy).unwrap();
        for when in (1..).filter(|when| !failing.contains(when)) {
            fs::create_dir(&copy).unwrap();
            copy_to(dir, &copy);
            let is_killed = is_killed(test, &copy, call, when);
            println!("{call} {when}");
            check(&copy);
            fs::remove_dir_all(&copy).unwrap();
            if !is_killed {
                break;
            }
            killed += 1;
        }
    }
    println!("killed {killed} times, {:?}", began.elapsed());
    assert!(killed > 10);
}

const FILES: u64 = 9;

/// The directory of a node that could rejoin through a peer, and its store ID.
fn member() -> (Dir, StoreId) {
    let dir = Dir::new("forgot");
    let mut node = Node::open(&dir.0);
    let met = node.store.known_peers();
    let identity = Identity {
        store: 2,
        key: [2; 32],
        addr: ([192, 0, 2, 2], 7400).into(),
    };
    met.pin_member(NodeId(2), &identity).unwrap();
    met.set_voters(&BTreeSet::from([NodeId(2)])).unwrap();
    node.run(head());
    files(&mut node, 0..FILES);
    let id = node.store.id();
    (dir, id)
}

fn files(node: &mut Node, numbers: std::ops::Range<u64>) {
    for n in numbers {
        let ino = node.create(&n.to_string());
        node.op(write(ino, WriteAt::End), &[n as u8; 5000]).unwrap();
    }
    node.checkpoint();
}

/// Asserts that the node has a new store ID and an empty log, and waits for a resync.
fn has_forgotten(dir: &Path, was: StoreId) {
    let mut ids = Vec::new();
    for _ in 0..2 {
        let store = open(dir).unwrap();
        assert!(store.is_resyncing(), "takes itself for whole");
        assert_eq!(store.log().last(), None);
        ids.push(store.id());
    }
    assert!(ids[0] != was && ids[0] == ids[1], "{was} {ids:?}");
}

#[test]
fn killed_while_quarantining_a_damaged_log() {
    let (dir, id) = member();
    let segment = dir.0.join("wal/000001");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4096 + 50] ^= 1;
    fs::write(segment, bytes).unwrap();
    at_each_step(&dir.0, |dir| has_forgotten(dir, id));
}

#[test]
fn killed_while_recovering_from_a_missing_log() {
    let (dir, id) = member();
    fs::remove_dir_all(dir.0.join("wal")).unwrap();
    fs::create_dir(dir.0.join("wal")).unwrap();
    at_each_step(&dir.0, |dir| has_forgotten(dir, id));
}

/// raftd has crashed on the database, and again while verifying it.
#[test]
fn killed_while_quarantining_a_damaged_database() {
    let (dir, id) = member();
    let file = fs::File::options()
        .write(true)
        .open(dir.0.join("meta/data.mdb"));
    file.unwrap().write_all_at(&[0x55; 1 << 16], 0).unwrap();
    for name in ["fault", "reading"] {
        fs::write(dir.0.join(name), "").unwrap();
    }
    at_each_step(&dir.0, |dir| has_forgotten(dir, id));
}

/// Only the log shows that there was a database.
#[test]
fn killed_while_recovering_from_a_missing_database() {
    let (dir, id) = member();
    let mut node = Node::open(&dir.0);
    let purged = node.log.purge(log_id(SESSION));
    node.rt.block_on(purged).unwrap();
    drop(node);
    fs::remove_file(dir.0.join("meta/data.mdb")).unwrap();
    at_each_step(&dir.0, |dir| has_forgotten(dir, id));
}

/// After a resync the log continues at the snapshot, and no longer counts as empty.
#[test]
fn killed_while_installing_a_resync() {
    let (dir, id) = member();
    let other = Dir::new("forgot");
    copy_to(&dir.0, &other.0);
    let mut node = Node::open(&other.0);
    files(&mut node, FILES..2 * FILES);
    let last = node.applied().unwrap();
    let files = node.dump();
    drop(node);
    fs::rename(other.0.join("meta"), dir.0.join("meta.new")).unwrap();
    copy_to(&other.0.join("data"), &dir.0.join("data"));
    fs::write(dir.0.join("resync"), format!("whole {last}\n")).unwrap();
    // The node had lost its log before the resync.
    fs::write(dir.0.join("forgot"), format!("{id}\n")).unwrap();
    fs::rename(dir.0.join("wal"), dir.0.join("wal.bad")).unwrap();
    at_each_step(&dir.0, |dir| {
        for _ in 0..2 {
            let mut node = Node::open(dir);
            assert_eq!((node.applied(), node.end()), (Some(last), last + 1));
            assert!(node.dump() == files, "another tree");
            assert_eq!(node.store.id(), id);
        }
        for left in ["forgot", "wal.bad", "meta.new"] {
            assert!(!dir.join(left).exists(), "{left}");
        }
    });
}
