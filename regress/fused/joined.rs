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

//! The code for OpenBSD in fused and in raftd together, beside a Linux mount (cluster.rs).

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::cluster::{Cluster, await_quorum};
use crate::kernel::{Op, u64_at};
use crate::node::Real;
use crate::openbsd_append::APPEND;
use crate::vnode::Simulated;
use crate::wait_until;
use common::fs::S_ISGID;
use common::msg::FsOp;
use common::timing::READ_LEASE_MAX;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};
use std::thread;

const READ: OFlag = OFlag::O_RDONLY;
const OWNER: u32 = 1000;
const OTHER: u32 = 1001;
const PERM: u32 = 0o7777;

/// Returns a copy of `m` whose requests have `uid` as their user ID and group ID.
fn as_user(m: &Simulated<Real>, uid: u32) -> Simulated<Real> {
    let mut m = m.clone();
    m.uid = uid;
    m
}

/// Calls a generic function for each pair of a mount that changes and one that reads.
macro_rules! for_each_pair {
    ($scenario:ident, $cluster:expr) => {
        $scenario(&$cluster.a, &$cluster.b, "from_openbsd");
        $scenario(&$cluster.linux, &$cluster.a, "from_linux");
        $scenario(&$cluster.b, &$cluster.linux, "to_linux");
    };
}

#[test]
fn only_the_owner_changes_mode_owner_and_times() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("f", b"").unwrap();
    c.linux.chown("f", OWNER, OWNER).unwrap();
    c.linux.chmod("f", 0o666).unwrap();
    let before = c.linux.stat("f").unwrap();
    let owner = as_user(&c.a, OWNER);
    let other = as_user(&c.b, OTHER);
    assert_eq!(other.chmod("f", 0o777), Err(Errno::EPERM));
    assert_eq!(other.chown("f", OTHER, OTHER), Err(Errno::EPERM));
    assert_eq!(other.utimes("f", (1, 0), (2, 0)), Err(Errno::EPERM));
    assert_eq!(owner.chown("f", OTHER, OWNER), Err(Errno::EPERM));
    assert_eq!(c.linux.stat("f"), Ok(before));

    owner.chmod("f", 0o600).unwrap();
    owner.utimes("f", (1, 0), (2, 0)).unwrap();
    let after = c.linux.stat("f").unwrap();
    assert_eq!((after.mode & PERM, after.mtime), (0o600, (2, 0)));

    // The check uses the present owner, not one that the mount has cached.
    c.b.chown("f", OTHER, OTHER).unwrap();
    assert_eq!(owner.chmod("f", 0o666), Err(Errno::EPERM));
    assert_eq!(other.chmod("f", 0o640), Ok(()));
}

#[test]
fn the_sticky_bit_protects_the_files_of_other_users() {
    let Some(c) = Cluster::start() else { return };
    c.linux.mkdir("tmp", 0o755).unwrap();
    c.linux.chmod("tmp", 0o1777).unwrap();
    let owner = as_user(&c.a, OWNER);
    let other = as_user(&c.b, OTHER);
    owner.put("tmp/f", b"kept").unwrap();
    owner.mkdir("tmp/d", 0o755).unwrap();
    other.put("tmp/mine", b"").unwrap();
    assert_eq!(other.unlink("tmp/f"), Err(Errno::EPERM));
    assert_eq!(other.rmdir("tmp/d"), Err(Errno::EPERM));
    assert_eq!(other.rename("tmp/f", "tmp/g"), Err(Errno::EPERM));
    assert_eq!(other.rename("tmp/mine", "tmp/f"), Err(Errno::EPERM));
    assert_eq!(c.linux.get("tmp/f").unwrap(), b"kept");

    owner.rename("tmp/f", "tmp/g").unwrap();
    owner.unlink("tmp/g").unwrap();
    c.b.rmdir("tmp/d").unwrap();
    assert_eq!(c.linux.names("tmp"), ["mine"]);
}

#[test]
fn a_user_gets_no_set_group_id_file_of_another_group() {
    let Some(c) = Cluster::start() else { return };
    c.linux.mkdir("d", 0o755).unwrap();
    c.linux.chown("d", 0, OTHER).unwrap();
    c.linux.chmod("d", S_ISGID | 0o777).unwrap();
    let create = OFlag::O_WRONLY | OFlag::O_CREAT;
    for (uid, mode) in [(OWNER, 0o755), (OTHER, S_ISGID | 0o755)] {
        let user = as_user(&c.a, uid);
        let path = format!("d/{uid}");
        let file = user.open(&path, create, S_ISGID | 0o755).unwrap();
        user.close(file).unwrap();
        let made = c.linux.stat(&path).unwrap();
        assert_eq!((made.gid, made.mode & PERM), (OTHER, mode));
    }
}

fn read_after_each_close(writer: &impl Client<Real>, reader: &impl Client<Real>, path: &str) {
    writer.put(path, b"").unwrap();
    // While the file is open, OpenBSD sends no further OPEN.
    let mut held = None;
    for round in 0..20 {
        let bytes = vec![round as u8; [10, 10, 70000, 70000, 3][round % 5]];
        writer.put(path, &bytes).unwrap();
        for _ in 0..3 {
            assert!(reader.get(path).unwrap() == bytes, "{path}: round {round}");
        }
        if round == 10 {
            held = Some(reader.open(path, READ, 0).unwrap());
        }
    }
    reader.close(held.unwrap()).unwrap();
}

#[test]
fn an_open_sees_what_was_closed_elsewhere() {
    let Some(c) = Cluster::start() else { return };
    for_each_pair!(read_after_each_close, c);
}

const RECORDS: usize = 50;

fn append_records(m: &impl Client<Real>, name: &str) {
    let log = m.open("log", APPEND, 0).unwrap();
    for number in 0..RECORDS {
        let record = format!("{name} {number}\n");
        assert_eq!(m.write(&log, record.as_bytes()), Ok(record.len()));
    }
    m.close(log).unwrap();
}

#[test]
fn appends_from_all_mounts_are_kept_in_order() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("log", b"").unwrap();
    thread::scope(|s| {
        s.spawn(|| append_records(&c.a, "a"));
        s.spawn(|| append_records(&c.b, "b"));
        append_records(&c.linux, "linux");
    });
    let log = String::from_utf8(c.a.get("log").unwrap()).unwrap();
    assert_eq!(log.lines().count(), 3 * RECORDS);
    for name in ["a ", "b ", "linux "] {
        let numbers = log.lines().filter_map(|line| line.strip_prefix(name));
        assert!(numbers.eq((0..RECORDS).map(|n| n.to_string())), "{log}");
    }
}

#[test]
fn an_append_follows_those_that_overtake_it() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("log", b"").unwrap();
    let log = c.a.open("log", APPEND, 0).unwrap();
    let written = c.a.write_while(&log, b"last\n", || {
        append_records(&c.b, "b");
        append_records(&c.linux, "linux");
    });
    assert_eq!(written, Ok(5));
    c.a.close(log).unwrap();
    let log = String::from_utf8(c.linux.get("log").unwrap()).unwrap();
    assert!(
        log.starts_with("b 0\n") && log.ends_with("\nlast\n"),
        "{log}"
    );
    assert_eq!(log.lines().count(), 2 * RECORDS + 1);
}

#[test]
fn dotdot_works_below_reclaimed_and_moved_directories() {
    let Some(c) = Cluster::start() else { return };
    for path in ["a", "a/b", "a/b/c", "z"] {
        c.linux.mkdir(path, 0o755).unwrap();
    }
    let ino = |path| c.linux.stat(path).unwrap().ino;
    let b = c.a.node("a/b").unwrap();
    let dir = c.a.open("a/b/c", READ, 0).unwrap();
    wait_until("the parent is reclaimed", || {
        c.a.reclaim();
        !c.a.has_vnode(b)
    });
    assert_eq!(c.a.up(&dir), Ok(ino("a/b")));
    assert_eq!(c.a.node_at(&dir, "../.."), Ok(ino("a")));

    // The kernel learns a new parent only from a lookup.
    c.b.rename("a/b/c", "z/c").unwrap();
    c.a.node("z/c").unwrap();
    assert_eq!(c.a.up(&dir), Ok(ino("z")));
    assert_eq!(c.a.node_at(&dir, "../.."), Ok(1));
    c.a.close(dir).unwrap();
}

fn look_up_after_each_change(writer: &impl Client<Real>, reader: &impl Client<Real>, dir: &str) {
    let old = &format!("{dir}/old");
    let new = &format!("{dir}/new");
    // Repeated, so that the reader has its caches filled before the next change.
    let expect = |at_old: Option<&[u8]>, at_new: Option<&[u8]>| {
        for _ in 0..20 {
            for (path, bytes) in [(old, at_old), (new, at_new)] {
                let wanted = bytes.map(Vec::from).ok_or(Errno::ENOENT);
                assert_eq!(reader.get(path), wanted, "{path}");
            }
        }
    };
    writer.mkdir(dir, 0o755).unwrap();
    for _ in 0..3 {
        expect(None, None);
        writer.put(old, b"one").unwrap();
        expect(Some(b"one"), None);
        writer.rename(old, new).unwrap();
        expect(None, Some(b"one"));
        writer.put(old, b"two").unwrap();
        writer.rename(old, new).unwrap();
        expect(None, Some(b"two"));
        assert_eq!(reader.names(dir), ["new"]);
        writer.unlink(new).unwrap();
    }
    writer.rmdir(dir).unwrap();
    assert_eq!(fails(reader.stat(dir)), Errno::ENOENT);
}

#[test]
fn names_changed_elsewhere_are_seen_at_once() {
    let Some(c) = Cluster::start() else { return };
    for_each_pair!(look_up_after_each_change, c);
}

/// fused's cache lasts as long as the lease, and not only as long as the TTLs that raftd has given.
#[test]
fn a_change_outwaits_the_cache_of_a_disconnected_fused() {
    let Some(c) = Cluster::start() else { return };
    let relay = c.node_a.insert_relay();
    let stats = || relay.count(|op| matches!(op, FsOp::GetattrCurrent { .. }));
    c.b.put("f", b"old").unwrap();
    let writer = c.b.open("f", OFlag::O_WRONLY, 0).unwrap();
    // A file that was just written gets no grant, and one that fused has cached gets no request.
    wait_until("the attributes are granted", || {
        c.a.reclaim();
        relay.has_granted(c.a.stat("f").unwrap().ino)
    });
    let reader = c.a.open("f", READ, 0).unwrap();
    // A missing name renews the lease, and gets no TTL.
    let after_ttls = relay.lease_end() + 2 * READ_LEASE_MAX;
    wait_until("the lease outlasts all TTLs", || {
        assert!(c.a.device.call(Op::Lookup, 1, 0, b"none\0").is_err());
        relay.lease_end() > after_ttls
    });

    relay.cut();
    c.b.ftruncate(&writer, 1).unwrap();
    let before = stats();
    thread::scope(|s| {
        // Without a response from raftd, fstat(2) falls back to the old size in the end.
        let fstat = s.spawn(|| (c.a.fstat(&reader), stats() > before));
        wait_until("fused asks", || fstat.is_finished() || stats() > before);
        relay.close();
        c.node_a.reconnect();
        let (stat, has_asked) = fstat.join().unwrap();
        assert!(has_asked, "answered from the cache: {stat:?}");
    });
    assert_eq!(c.a.get("f").unwrap(), b"o");
}

/// Only a kernel that caches names needs a removed inode that it has not just looked up.
#[test]
fn a_stopped_fused_keeps_no_removed_file() {
    let Some(c) = Cluster::start() else { return };
    let used_inodes = || {
        let statfs = c.b.device.call(Op::Statfs, 1, 0, &[]).unwrap();
        u64_at(&statfs, 24) - u64_at(&statfs, 32)
    };
    let relay = c.node_a.insert_relay();
    let before = used_inodes();
    c.b.put("f", b"").unwrap();
    c.a.keep_vnodes();
    let node = c.a.node("f").unwrap();
    // The pin of the lookup ends sooner once the attributes are invalid.
    c.b.put("f", b"text").unwrap();
    wait_until("the pin ends", || {
        relay.count(|op| matches!(op, FsOp::Release { ino } if ino.0 == node)) > 0
    });
    wait_until("the file is counted", || used_inodes() > before);
    c.node_a.pause_fused();
    c.b.unlink("f").unwrap();
    wait_until("the file is deleted", || used_inodes() == before);
}

#[test]
fn open_files_and_checks_survive_restarts() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("log", b"").unwrap();
    c.linux.put("lock", b"").unwrap();
    let log = c.a.open("log", APPEND, 0).unwrap();
    let lock = || {
        Flock::lock(
            c.linux.open("lock", READ, 0).unwrap(),
            FlockArg::LockExclusiveNonblock,
        )
    };
    let held = lock().unwrap();
    let check = || {
        await_quorum(&c.a);
        await_quorum(&c.linux);
        assert_eq!(c.a.write(&log, b"x"), Ok(1));
        assert_eq!(as_user(&c.a, OTHER).chmod("log", 0), Err(Errno::EPERM));
        assert_eq!(fails(lock().map_err(|(_, e)| e)), Errno::EAGAIN);
    };
    for node in [&c.node_a, &c.node_linux] {
        node.kill_raftd();
        node.start_raftd();
        check();
    }
    c.node_a.kill_fused();
    c.node_a.start_fused();
    check();
    c.node_b.pause_raftd();
    check();
    c.node_b.resume();
    await_quorum(&c.b);
    drop(held);
    c.a.close(log).unwrap();
    assert_eq!(c.b.get("log").unwrap(), b"xxxx");
}
