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

//! Behaviour specific to OpenBSD: fused caches instead of the kernel, handles are shared, and some
//! errors have side effects in the kernel.

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::kernel::{Op, u32s, u64_at, u64s};
use crate::raftd::Mode;
use crate::{OpenBsd, Options, forbid_spawn, openbsd, unmounted, wait_until};
use common::fs::FsError;
use common::msg::Kernel;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

const READ: OFlag = OFlag::O_RDONLY;
const WRITE: OFlag = OFlag::O_WRONLY;
const BOTH: OFlag = OFlag::O_RDWR;
const HOUR: Duration = Duration::from_secs(3600);
const MEGABYTE: usize = 1 << 20;
/// The read size of stdio(3) on OpenBSD.
const BLOCK: usize = 2048;

fn short_timeout() -> Options {
    Options {
        timeout: Duration::from_secs(1),
        ..Options::default()
    }
}

fn asked(m: &OpenBsd) -> u64 {
    let all = ["lookup", "getattr", "open", "read", "readdir"];
    all.iter().map(|op| m.raftd.asked(op)).sum()
}

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i ^ (i >> 11)) as u8).collect()
}

/// Reads a whole file in small blocks, as stdio(3) does.
fn read_small(m: &OpenBsd, path: &str) -> Vec<u8> {
    let f = m.open(path, READ, 0).unwrap();
    let mut bytes = Vec::new();
    let mut buf = [0; BLOCK];
    loop {
        match m.read(&f, &mut buf).unwrap() {
            0 => break,
            n => bytes.extend_from_slice(&buf[..n]),
        }
    }
    m.close(f).unwrap();
    bytes
}

#[test]
fn cached_entries_need_no_request() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    m.mkdir("d", 0o755).unwrap();
    m.put("d/f", b"text").unwrap();
    let _no_child = forbid_spawn();
    let lease = m.raftd.share_read_lease(HOUR, &[]);
    let first = m.stat("d/f").unwrap();
    let before = asked(&m);
    let sent = m.device.sent(Op::Getattr) + m.device.sent(Op::Lookup);
    for _ in 0..1000 {
        assert_eq!(m.stat("d/f").unwrap(), first);
    }
    assert_eq!(asked(&m), before, "requests to raftd");
    let sent = m.device.sent(Op::Getattr) + m.device.sent(Op::Lookup) - sent;
    // The simulated lookup process may add a few requests for the root.
    assert!(
        (5000..5010).contains(&sent),
        "{sent} requests of the kernel"
    );

    // Without a lease, the absence of a name is not cached.
    drop(lease);
    for i in 1..=3 {
        assert_eq!(fails(m.stat("none")), Errno::ENOENT);
        assert_eq!(asked(&m), before + i);
    }
    m.end();
}

#[test]
fn small_reads_are_few_requests() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let want = pattern(MEGABYTE);
    m.put("f", &want).unwrap();
    assert!(read_small(&m, "f") == want);
    assert_eq!(m.raftd.asked("read"), 0, "there is a descriptor");

    // Without a descriptor, readahead goes through raftd.
    m.raftd.withhold_descriptors();
    let reads = m.device.sent(Op::Read);
    assert!(read_small(&m, "f") == want);
    assert_eq!(m.device.sent(Op::Read) - reads, 513);
    assert_eq!(m.raftd.asked("read"), 9);

    // A small file takes one request, with no second one to find its end.
    m.put("small", &[7; 1000]).unwrap();
    assert_eq!(read_small(&m, "small"), [7; 1000]);
    assert_eq!(m.raftd.asked("read"), 10);
    m.end();
}

#[test]
fn readahead_is_discarded_after_a_change() {
    read_ahead_and_change(true);
    read_ahead_and_change(false);
}

fn read_ahead_and_change(has_descriptor: bool) {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    if !has_descriptor {
        m.raftd.withhold_descriptors();
    }
    m.put("f", &[0; 100_000]).unwrap();
    let f = m.open("f", BOTH, 0).unwrap();
    let at = |offset: u64| {
        let mut byte = [0; BLOCK];
        let n = m.pread(&f, &mut byte, offset).unwrap();
        (n, byte[0])
    };
    // Two sequential reads start readahead.
    let ahead = || {
        at(0);
        at(BLOCK as u64);
    };
    let mut last = at(4096).1;
    for _ in 0..40 {
        ahead();
        // A remote write is seen after its invalidation.
        last += 1;
        m.raftd.write("f", 4096, &[last; 10]);
        wait_until("their bytes", || at(4096).1 == last);
        ahead();
        // A local write is seen at once.
        last += 1;
        assert_eq!(m.pwrite(&f, &[last; 10], 4096), Ok(10));
        assert_eq!(at(4096), (BLOCK, last));
    }
    ahead();
    m.ftruncate(&f, 5000).unwrap();
    assert_eq!(at(4096), (904, last));
    ahead();
    m.raftd.truncate("f", 4100);
    wait_until("their size", || at(4096) == (4, last));
    m.ftruncate(&f, 100_000).unwrap();
    assert_eq!(at(8192), (BLOCK, 0));
    m.close(f).unwrap();
    m.end();
}

#[test]
fn remote_changes_invalidate_the_cache() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    m.raftd.create("a", b"a");
    m.raftd.create("b", b"bb");
    for i in 0..200 {
        // Every change but the last of a round hits a cached entry.
        let size = |name: &str| {
            let _lease = m.raftd.share_read_lease(HOUR, &[]);
            m.stat(name).map(|st| st.size)
        };
        let mode = 0o600 + i % 8;
        m.raftd.chmod("a", mode);
        wait_until("the mode", || m.stat("a").unwrap().mode & 0o7777 == mode);
        m.raftd.write("a", 0, &vec![1; 10 + i as usize]);
        wait_until("the size", || size("a") == Ok(10 + u64::from(i)));
        assert_eq!(size("b"), Ok(2));
        m.raftd.rename("a", "c");
        // Use the new name first, until the inode is cached again.
        wait_until("c is kept", || {
            let before = asked(&m);
            size("c") == Ok(10 + u64::from(i)) && asked(&m) == before
        });
        wait_until("a goes", || size("a") == Err(Errno::ENOENT));
        m.raftd.rename("b", "c");
        wait_until("b replaces it", || size("c") == Ok(2));
        m.raftd.unlink("c");
        wait_until("c goes", || size("c") == Err(Errno::ENOENT));
        m.raftd.create("a", b"a");
        m.raftd.create("b", b"bb");
        wait_until("both are back", || m.exists("a") && m.exists("b"));
    }
    m.end();
}

/// Checks that the attributes and data of `paths`, as seen through the mount, match the mock's.
fn compare(m: &OpenBsd, paths: &[String], step: &str) {
    // This waits until fused has processed all earlier invalidations, and lets it use its cache.
    let _lease = m.raftd.share_read_lease(HOUR, &[]);
    for path in paths {
        if !m.raftd.is_there(path) {
            assert_eq!(fails(m.stat(path)), Errno::ENOENT, "{step}: {path}");
            continue;
        }
        let st = m.stat(path).unwrap();
        let attr = m.raftd.attr(path);
        let told = (st.ino, st.size, st.mode, st.nlink);
        let is = (attr.ino.0, attr.size, attr.mode, u64::from(attr.nlink));
        assert_eq!(told, is, "{step}: {path}");
        assert_eq!(st.mtime.0, attr.mtime.sec, "{step}: {path}");
        assert_eq!(st.mtime.1, i64::from(attr.mtime.nsec), "{step}: {path}");
        if attr.is_file() {
            assert!(
                read_small(m, path) == m.raftd.contents(path),
                "{step}: {path}"
            );
        }
    }
    for dir in ["", "d"] {
        let st = m.stat(dir).unwrap();
        let attr = m.raftd.attr(dir);
        assert_eq!(st.mtime.1, i64::from(attr.mtime.nsec), "{step}: {dir}");
    }
}

#[test]
fn random_local_and_remote_changes() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o777).unwrap();
    let paths: Vec<String> = ["a", "b", "c", "d/a", "d/b"].map(String::from).to_vec();
    let mut held = Vec::new();
    let mut random = 0x1234_5678_9abc_def1_u64;
    let mut next = |n: u64| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random % n
    };
    for i in 0..1500 {
        if i == 1000 {
            m.keep_vnodes();
        }
        let path = &paths[next(5) as usize];
        let to = &paths[next(5) as usize];
        let there = m.raftd.is_there(path);
        let size = next(9000);
        let byte = vec![i as u8; 1 + next(300) as usize];
        let what = next(6);
        let ours = next(2) == 0;
        let step = format!("step {i}: {what} {path} {to} {size}, by us: {ours}");
        match (what, ours) {
            (0, true) if !there => m.put(path, &byte).unwrap(),
            (0, false) if !there => m.raftd.create(path, &byte),
            _ if !there => continue,
            (0, _) if !m.raftd.is_there(to) => m.link(path, to).unwrap(),
            (0 | 1, true) => {
                let f = m.open(path, BOTH, 0).unwrap();
                read_small(&m, path);
                m.pwrite(&f, &byte, size).unwrap();
                m.close(f).unwrap();
            }
            (0 | 1, false) => m.raftd.write(path, size, &byte),
            (2, true) => m.truncate(path, size).unwrap(),
            (2, false) => m.raftd.truncate(path, size),
            (3, true) => m.chmod(path, 0o600 + size as u32 % 0o100).unwrap(),
            (3, false) => m.raftd.chmod(path, 0o600 + size as u32 % 0o100),
            (4, _) if m.raftd.attr(path).ino == m.raftd.attr_or(to).ino => continue,
            (4, true) => m.rename(path, to).unwrap(),
            (4, false) => m.raftd.rename(path, to),
            (_, true) => m.unlink(path).unwrap(),
            (_, false) => m.raftd.unlink(path),
        }
        compare(&m, &paths, &step);
        // Open files keep their readahead data.
        held.extend(m.open(path, READ, 0));
        held.truncate(3 * (i % 50).min(1));
    }
    drop(held);
    m.end();
}

#[test]
fn attributes_reflect_local_changes() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o755).unwrap();
    let mut dir = m.stat("d").unwrap();
    let mut root = m.stat("").unwrap();
    let mut changed = |what: &str, dir_changes: bool, root_changes: bool| {
        let d = m.stat("d").unwrap();
        let r = m.stat("").unwrap();
        assert_eq!(d != dir, dir_changes, "{what}: d");
        assert_eq!(r != root, root_changes, "{what}: root");
        dir = d;
        root = r;
    };
    m.put("d/f", b"1").unwrap();
    changed("create", true, false);
    m.mkdir("d/e", 0o755).unwrap();
    changed("mkdir", true, false);
    m.symlink("f", "d/s").unwrap();
    changed("symlink", true, false);
    m.link("d/f", "l").unwrap();
    changed("link", false, true);
    m.rename("d/s", "s").unwrap();
    changed("rename", true, true);
    m.unlink("s").unwrap();
    changed("unlink", false, true);
    m.rmdir("d/e").unwrap();
    changed("rmdir", true, false);
    m.put("d/f", b"more").unwrap();
    changed("write", false, false);
    m.end();
}

#[test]
fn a_failed_lookup_is_not_enoent() {
    let Some(m) = openbsd(short_timeout()) else {
        return;
    };
    m.raftd.create("known", b"text");
    let _lease = m.raftd.share_read_lease(HOUR, &[]);
    assert_eq!(m.stat("known").unwrap().size, 4);
    m.raftd.set_mode(Mode::Silent);
    // With ENOENT the kernel would go on to create a name that may exist.
    let create = WRITE | OFlag::O_CREAT;
    assert_eq!(fails(m.open("new", create, 0o644)), Errno::ENXIO);
    assert_eq!(fails(m.stat("new")), Errno::ENXIO);
    assert_eq!(fails(m.rename("known", "new")), Errno::ENXIO);
    assert_eq!(m.raftd.asked("mknod") + m.raftd.asked("rename"), 0);
    // Under the lease, cached attributes are still served.
    assert_eq!(m.stat("known").unwrap().size, 4);
    assert_eq!(fails(m.open("known", READ, 0)), Errno::EIO);
}

/// A vnode's first GETATTR succeeds whatever has happened since the lookup.  Later ones may fail.
#[test]
fn a_new_vnode_has_attributes() {
    for strict in [false, true] {
        let Some(mut m) = openbsd(Options {
            strict,
            ..short_timeout()
        }) else {
            return;
        };
        for name in ["gone", "late"] {
            m.raftd.create(name, b"text");
        }
        let look = |name: &str| {
            let entry = m.device.call(Op::Lookup, 1, 0, name.as_bytes());
            u64_at(&entry.unwrap(), 0)
        };
        let gone = look("gone\0");
        let late = look("late\0");
        m.raftd.unlink("gone");
        m.raftd.chmod("late", 0o600);
        m.raftd.await_invalidations();
        wait_until("its pin ends", || m.raftd.pins(gone).is_none());
        assert_eq!(m.getattr(gone).unwrap().size, 4);
        assert_eq!(m.getattr(gone), Err(Errno::ESTALE));
        m.raftd.set_mode(Mode::Silent);
        assert_eq!(m.getattr(late).unwrap().size, 4);
        assert_eq!(m.getattr(late), Err(Errno::EIO));
        // The vnode is reclaimed between LOOKUP and GETATTR; the second time there is no LOOKUP.
        m.raftd.set_mode(Mode::Apply);
        look("late\0");
        m.raftd.set_mode(Mode::Silent);
        for _ in 0..2 {
            m.device.forget(late, 1);
            assert!(m.getattr(late).is_ok());
        }
        assert_eq!(m.getattr(12345).unwrap().nlink, 0);
        m.raftd.respond_late();
        m.end();
    }
}

/// An orderly exit of fused does not come between a LOOKUP and the vnode's first GETATTR.
#[test]
fn no_vnode_is_created_during_exit() {
    for raftd_exits in [false, true] {
        let Some(mut m) = openbsd(Options::default()) else {
            return;
        };
        let device = m.device.clone();
        let look = |name: &[u8]| device.call(Op::Lookup, 1, 0, name);
        m.raftd.create("new", b"text");
        m.raftd.create("known", b"text");
        let _lease = m.raftd.share_read_lease(HOUR, &[]);
        let new = u64_at(&look(b"new\0").unwrap(), 0);
        assert!(look(b"known\0").is_ok());
        m.raftd.chmod("new", 0o600);
        m.raftd.await_invalidations();
        if raftd_exits {
            m.raftd.hang_up();
        }
        m.fused.parent = None;
        wait_until("the end", || look(b"known\0") == Err(Errno::ENXIO));
        assert_eq!(m.getattr(new).unwrap().size, 4);
        assert_eq!(m.fused.wait_exit().code(), Some(1));
    }
}

/// The kernel sends MKNOD and OPEN to create a file, and raftd gets a single Create.
#[test]
fn mknod_and_open_are_one_request() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let asked = |m: &OpenBsd| ["create", "mknod", "open"].map(|op| m.raftd.asked(op));
    let [made, ..] = asked(&m);
    for n in 0..20 {
        m.put(&format!("f{n}"), b"x").unwrap();
    }
    assert_eq!(asked(&m), [made + 20, 0, 0]);
    // Without an OPEN, the handle is released after a timeout.
    let released = m.raftd.asked("release");
    m.name("alone").unwrap();
    wait_until("a release", || m.raftd.asked("release") > released);
    assert_eq!(m.get("alone").unwrap(), b"");
    m.end();
}

#[test]
fn lookup_in_a_removed_directory_fails() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o755).unwrap();
    let d = m.node("d").unwrap();
    m.rmdir("d").unwrap();
    let lookup = m.device.call(Op::Lookup, d, 0, b"x\0");
    assert_eq!(lookup, Err(Errno::ENOENT));
    m.end();
}

#[test]
fn io_works_with_any_file_handle() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.put("f", &pattern(10_000)).unwrap();
    let node = m.node("f").unwrap();
    let mut bytes = [0; 3000];
    for fh in [0, 77, u64::MAX] {
        assert_eq!(m.read_node(node, fh, &mut bytes, 5000), Ok(3000));
        assert!(bytes == pattern(10_000)[5000..8000]);
        assert_eq!(m.write_node(node, fh, b"pager", 9000), Ok(5));
    }
    assert_eq!(m.get("f").unwrap()[9000..9005], *b"pager");

    // Opens with the same access mode share a handle.  All handles are released at the last close.
    let opens = m.device.sent(Op::Open);
    let f = m.open("f", BOTH, 0).unwrap();
    let g = m.open("f", BOTH, 0).unwrap();
    let h = m.open("f", READ, 0).unwrap();
    assert_eq!(m.device.sent(Op::Open) - opens, 2);
    let releases = m.device.sent(Op::Release);
    m.close(f).unwrap();
    m.unlink("f").unwrap();
    m.pwrite(&g, b"still", 0).unwrap();
    m.pread_exact(&h, &mut bytes[..5], 0);
    assert_eq!(bytes[..5], *b"still");
    m.close(g).unwrap();
    assert_eq!(m.device.sent(Op::Release), releases);
    m.close(h).unwrap();
    assert_eq!(m.device.sent(Op::Release) - releases, 2);
    m.end();
}

#[test]
fn a_failed_write_is_reported_to_its_possible_writers() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.put("f", b"old bytes").unwrap();
    let f = m.open("f", BOTH, 0).unwrap();
    let other = m.open("f", BOTH, 0).unwrap();
    m.raftd.set_mode(Mode::Refuse(FsError::NoSpace));
    assert_eq!(m.pwrite(&f, b"new", 0), Ok(3));
    // The two opens share a handle, which keeps the error so that both get it.
    assert_eq!(fails(m.fsync(&other)), Errno::ENOSPC);
    assert_eq!(fails(m.fsync(&f)), Errno::ENOSPC);
    // The error of a write without a valid handle goes to all writers.
    let node = m.node("f").unwrap();
    assert_eq!(m.write_node(node, u64::MAX, b"new", 0), Ok(3));
    wait_until("it is refused", || m.raftd.asked("write") >= 3);
    assert_eq!(fails(m.close(f)), Errno::ENOSPC);
    m.close(other).unwrap();
    m.raftd.set_mode(Mode::Apply);
    assert_eq!(m.get("f").unwrap(), b"old bytes");
    m.end();
}

#[test]
fn the_first_open_determines_o_sync() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.put("f", b"old").unwrap();
    for (first, second) in [
        (WRITE | OFlag::O_SYNC, WRITE),
        (WRITE, WRITE | OFlag::O_SYNC),
    ] {
        let f = m.open("f", first, 0).unwrap();
        let g = m.open("f", second, 0).unwrap();
        m.raftd.set_mode(Mode::Refuse(FsError::NoSpace));
        if first.contains(OFlag::O_SYNC) {
            assert_eq!(m.pwrite(&g, b"new", 0), Err(Errno::ENOSPC));
        } else {
            assert_eq!(m.pwrite(&g, b"new", 0), Ok(3));
            assert_eq!(m.fsync(&g), Err(Errno::ENOSPC));
        }
        m.raftd.set_mode(Mode::Apply);
        m.close(f).unwrap();
        m.close(g).unwrap();
    }
    m.end();
}

#[test]
fn a_forgotten_inode_is_usable_but_not_cached() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o755).unwrap();
    m.put("d/f", b"text").unwrap();
    let d = m.node("d").unwrap();
    let f = m.node("d/f").unwrap();
    m.link("d/f", "l").unwrap();
    m.reclaim();
    // Had the LINK counted as a lookup, the inode would stay cached forever.
    for i in 0..3 {
        let before = m.raftd.asked("getattr");
        assert_eq!(m.getattr(f).unwrap().size, 4);
        assert_eq!(m.raftd.asked("getattr"), before + 1, "round {i}");
    }
    assert_eq!(m.getattr(d).unwrap().mode & 0o7777, 0o755);
    m.raftd.write("d/f", 0, b"longer");
    wait_until("the size", || m.getattr(f).unwrap().size == 6);
    // After a new lookup it is cached again.
    assert_eq!(m.stat("d/f").unwrap().size, 6);
    let before = m.raftd.asked("getattr");
    assert_eq!(m.getattr(f).unwrap().nlink, 2);
    assert_eq!(m.raftd.asked("getattr"), before);
    // FORGET with too high a count, and of an unknown inode.
    m.device.forget(f, u64::MAX);
    m.device.forget(12345, 1);
    m.device.forget(1, 99);
    assert_eq!(m.get("d/f").unwrap(), b"longer");
    m.end();
}

#[test]
fn a_write_clears_setid_bits() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.put("f", b"x").unwrap();
    m.chmod("f", 0o6777).unwrap();
    assert_eq!(m.stat("f").unwrap().mode & 0o7777, 0o6777);
    m.simulated.uid = 1000;
    let f = m.open("f", WRITE, 0).unwrap();
    m.pwrite(&f, b"y", 0).unwrap();
    assert_eq!(m.fstat(&f).unwrap().mode & 0o7777, 0o777);
    m.close(f).unwrap();
    m.end();
}

#[test]
fn opening_a_fifo_is_unsupported() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.mkfifo("fifo", 0o644).unwrap();
    for flags in [READ, WRITE, BOTH] {
        assert_eq!(fails(m.open("fifo", flags, 0)), Errno::EOPNOTSUPP);
    }
    m.raftd.wait_releases(3);
    m.unlink("fifo").unwrap();
    m.end();
}

#[test]
fn unlink_of_a_directory() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o755).unwrap();
    assert_eq!(m.unlink("d"), Err(Errno::EPERM));
    m.rmdir("d").unwrap();
    m.end();
}

/// A user who does not own a file may set its times only to "now".
#[test]
fn touch_by_a_non_owner() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.create("f", b"text");
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let touched = |m: &OpenBsd, atime: (i64, i64), mtime: (i64, i64)| {
        m.utimes("f", atime, mtime).unwrap();
        let st = m.stat("f").unwrap();
        (st.atime, st.mtime) != (atime, mtime)
    };
    let recent = (now - 2, 123_456_789);
    let old = (now - 3600, 123_456_789);
    assert!(!touched(&m, recent, recent), "by the owner");
    m.simulated.uid = 1000;
    assert!(touched(&m, recent, recent));
    assert!(!touched(&m, old, old) && !touched(&m, old, recent));
    m.end();
}

#[test]
fn a_revoked_backing_file_is_given_up() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let data = pattern(4 * MEGABYTE);
    let mut buf = [0; BLOCK];
    m.raftd.create("f", &data);
    let f = m.open("f", READ, 0).unwrap();
    m.pread(&f, &mut buf, 0).unwrap();
    assert_eq!(m.raftd.asked("read"), 0);
    m.raftd.revoke_backing("f");
    // Its reply follows the revocation.
    m.statfs().unwrap();
    m.pread(&f, &mut buf, 3 * MEGABYTE as u64).unwrap();
    assert_eq!(buf, data[3 * MEGABYTE..][..BLOCK]);
    assert!(m.raftd.asked("read") > 0);
    drop(f);
    m.end();
}

#[test]
fn all_calls_fail_when_fused_dies() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.put("f", b"text").unwrap();
    let f = m.open("f", READ, 0).unwrap();
    m.raftd.set_mode(Mode::Silent);
    let simulated = &m.simulated;
    let fused = &mut m.fused;
    thread::scope(|s| {
        let waiting = s.spawn(|| simulated.stat("unknown"));
        wait_until("it is asked", || simulated.raftd.asked("lookup") >= 1);
        fused.kill();
        assert_eq!(fails(waiting.join().unwrap()), Errno::ENXIO);
    });
    assert_eq!(fails(m.fstat(&f)), Errno::ENXIO);
    assert_eq!(fails(m.statfs()), Errno::ENXIO);
}

#[test]
fn unmount_with_writes_in_flight() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let f = m.open("f", BOTH | OFlag::O_CREAT, 0o644).unwrap();
    m.raftd.set_mode(Mode::Hold);
    m.pwrite(&f, b"late", 0).unwrap();
    m.raftd.wait_held(1);
    // As with umount -f: RELEASE and DESTROY without a FLUSH.
    drop(f);
    m.simulated.unmount().unwrap();
    m.raftd.apply_held();
    assert_eq!(m.fused.wait_exit().code(), Some(0));
    assert_eq!(m.raftd.contents("f"), b"late");
}

/// OpenBSD 7.8 and 7.9 start with 184 bytes: a null pointer, and the value 19 at offset 20.
#[test]
fn a_kernel_that_is_too_old() {
    let Some((mut fused, device, _)) = unmounted(Kernel::OpenBsd, Options::default()) else {
        return;
    };
    let mut request = vec![0; 184];
    request[20] = 19;
    device.send(&request);
    assert_eq!(fused.wait_exit().code(), Some(1));
    let log = fused.log();
    assert!(log.contains("FUSE device: unknown protocol"), "{log}");
}

#[test]
fn readdir_terminates_while_entries_are_added() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o755).unwrap();
    let name = |k| format!("{k:03}.{}", "n".repeat(100));
    for k in 0..200 {
        m.put(&format!("d/{}", name(k)), b"").unwrap();
    }
    let found = m.readdir_while("d", |name| {
        if !name.starts_with('.') {
            assert!(!name.ends_with('x'), "{name}");
            m.rename(&format!("d/{name}"), &format!("d/{name}x"))
                .unwrap();
        }
    });
    assert_eq!(found.unwrap().len(), 2 + 200);
    let mut made = 0;
    let found = m.readdir_while("d", |_| {
        m.put(&format!("d/{made}"), b"").unwrap();
        made += 1;
    });
    assert_eq!((found.unwrap().len(), made), (202, 202));
    assert_eq!(m.names("d").len(), 402);
}

#[test]
fn readdir_replies_fit_the_buffer() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    for (len, buffer) in [(1, 4096), (8, 280), (9, 4096), (128, 1000), (255, 280)] {
        m.simulated.dir_buffer = buffer;
        let dir = format!("d{len}");
        let names = 1 + 30_000 / (25 + len);
        m.mkdir(&dir, 0o755).unwrap();
        let mut made = Vec::new();
        for k in 0..names.min(26 * len * len) {
            let start = (b'a' + (k % 26) as u8) as char;
            made.push(match len {
                1 => start.to_string(),
                _ => format!("{start}{k:0>0$}", len - 1),
            });
            m.raftd.create(&format!("{dir}/{}", made[k]), b"");
        }
        let mut found = m.names(&dir);
        found.sort();
        made.sort();
        assert!(found == made, "names of {len} bytes");
    }
    m.end();
}

#[test]
fn readers_of_one_handle_share_the_stream_end() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o755).unwrap();
    m.put("d/a", b"").unwrap();
    let node = m.node("d").unwrap();
    let opened = m.device.call(Op::Opendir, node, 0, &[0; 8]).unwrap();
    let fh = u64_at(&opened, 0);
    let read = |after| {
        let body = [u64s(&[fh, after]), u32s(&[4096, 0, 0, 0, 0, 0])].concat();
        m.device.call_sized(Op::Readdir, node, 0, &body, 4096)
    };
    let all = read(0).unwrap();
    // The offset after ".", ".." and "a", which take 32 bytes each.
    let next = u64_at(&all, 2 * 32 + 8);
    assert_eq!(all.len(), 3 * 32);
    m.put("d/b", b"").unwrap();
    assert!(read(next).unwrap().is_empty());
    assert_eq!(read(0).unwrap().len(), 4 * 32);
    assert_eq!(read(next).unwrap().len(), 32);
}

/// Concurrent replies can corrupt OpenBSD's request list.  strace(1) delays each reply, so that an
/// overlap would show.
#[test]
fn replies_are_serialized() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let trace = m.fused.dir.join("trace");
    let pid = m.fused.child.id().to_string();
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-e", "trace=writev"]);
    strace.args(["-e", "inject=writev:delay_enter=1000", "-p", &pid, "-o"]);
    let Ok(mut strace) = strace.arg(&trace).spawn() else {
        println!("SKIPPED: no strace");
        return;
    };
    let is_traced = |thread: std::io::Result<fs::DirEntry>| {
        let status = fs::read_to_string(thread.unwrap().path().join("status"));
        !status.unwrap().contains("TracerPid:\t0\n")
    };
    wait_until("all threads are traced", || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
        threads.all(is_traced)
    });
    m.put("f", b"text").unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            // One name is cached and the other needs raftd, so different threads reply.
            scope.spawn(|| (0..100).for_each(|_| assert!(m.exists("f"))));
            scope.spawn(|| (0..100).for_each(|_| assert!(!m.exists("none"))));
        }
    });
    m.end();
    strace.wait().unwrap();

    let text = fs::read_to_string(&trace).unwrap();
    let mut threads = BTreeSet::new();
    let mut under_way = None;
    for line in text.lines() {
        let thread = line.split_whitespace().next();
        threads.insert(thread);
        if line.contains(" writev(") {
            assert_eq!(under_way, None, "{line}");
        }
        under_way = thread.filter(|_| line.ends_with("<unfinished ...>"));
    }
    assert!(threads.len() > 1, "one thread answers all");
}

#[test]
fn a_cached_request_costs_one_read_and_one_write() {
    let Some(mut m) = openbsd(Options {
        dirty: true,
        ..Options::default()
    }) else {
        return;
    };
    m.keep_vnodes();
    m.put("f", b"text").unwrap();
    let requests = || m.device.sent(Op::Lookup) + m.device.sent(Op::Getattr);
    let calls = || -> u64 {
        let io = std::fs::read_to_string(format!("/proc/{}/io", m.fused.child.id()));
        let io = io.unwrap_or_default();
        let counts = io.lines().filter(|line| line.starts_with("sysc"));
        counts.map(|it| it[7..].parse::<u64>().unwrap()).sum()
    };
    let requests_before = requests();
    let calls_before = calls();
    for _ in 0..500 {
        m.stat("f").unwrap();
    }
    let requests = requests() - requests_before;
    let calls = calls() - calls_before;
    assert!(
        requests >= 1500 && calls <= 3 * requests,
        "{calls} for {requests}"
    );
    m.end();
}
