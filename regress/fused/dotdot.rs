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

//! ".." on OpenBSD, whose kernel leaves a vnode locked for good if it has reclaimed the parent.  The
//! simulation reclaims all that it can before each "..".

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::kernel::{Op, u64_at};
use crate::raftd::Mode;
use crate::vnode::{OpenFile, PROCESSOR};
use crate::{OpenBsd, Options, openbsd, wait_until};
use common::lookup::dirs::OPEN_MAX;
use common::msg::Hang;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::net::Shutdown;
use std::thread;
use std::time::Duration;

const READ: OFlag = OFlag::O_RDONLY;

/// Makes a/b/c, and returns b's inode and c, once the vnodes of a and b have been reclaimed.
fn below_reclaimed(m: &OpenBsd) -> (u64, OpenFile) {
    for path in ["a", "a/b", "a/b/c"] {
        m.raftd.mkdir(path);
    }
    let b = m.node("a/b").unwrap();
    let c = m.open("a/b/c", READ, 0).unwrap();
    wait_until("the parent is reclaimed", || {
        m.reclaim();
        !m.has_vnode(b) && !m.has_vnode(1)
    });
    (b, c)
}

fn short_timeout() -> Options {
    Options {
        timeout: Duration::from_secs(2),
        ..Options::default()
    }
}

/// A mkdir that waits for a quorum has the root locked, so the parent cannot be pinned.
#[test]
fn dotdot_during_an_outage() {
    let Some(mut m) = openbsd(short_timeout()) else {
        return;
    };
    let (b, c) = below_reclaimed(&m);
    let root = m.lock(1);
    assert_eq!(m.up(&c), Err(Errno::EIO));
    drop(root);
    // Pinning needs no raftd.
    m.raftd.set_mode(Mode::Silent);
    assert_eq!(m.up(&c), Ok(b));
    m.raftd.respond_late();
    m.close(c).unwrap();
    m.end();
}

/// The kernel sends FORGET after a refused rmdir(2), although the vnode stays.
#[test]
fn dotdot_after_a_refused_removal() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let (b, c) = below_reclaimed(&m);
    m.simulated.uid = 1000;
    assert_eq!(m.rmdir("a/b/c"), Err(Errno::EACCES));
    wait_until("the parent is reclaimed", || {
        m.reclaim();
        !m.has_vnode(b)
    });
    assert_eq!(m.up(&c), Ok(b));
    m.close(c).unwrap();
    m.end();
}

/// Deeper than the lookup process can keep open, and than a path of inode numbers could be long.
#[test]
fn dotdot_at_a_great_depth() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let path = |depth| vec!["d"; depth].join("/");
    (1..=400).for_each(|depth| m.raftd.mkdir(&path(depth)));
    let bottom = m.open(&path(400), READ, 0).unwrap();
    wait_until("the parent is reclaimed", || {
        m.reclaim();
        !m.has_vnode(m.raftd.attr(&path(399)).ino.0)
    });
    assert_eq!(m.node_at(&bottom, &[".."; 400].join("/")), Ok(1));
    m.close(bottom).unwrap();
    m.end();
}

/// The lookup process cannot open a parent whose holder waits for the child, or has locked both.
#[test]
fn a_locked_parent_needs_no_pin() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let (b, c) = below_reclaimed(&m);
    let in_b = m.open("a/b", READ, 0).unwrap();
    let node = m.raftd.attr("a/b/c").ino.0;
    let is_idle = || {
        m.reclaim();
        !m.has_vnode(1)
    };
    wait_until("no pins", is_idle);
    assert_eq!(m.unveil(&in_b, "c"), Ok(()));
    wait_until("no pins", is_idle);
    thread::scope(|s| {
        let _lock = m.lock(node);
        s.spawn(|| assert_eq!(m.node_at(&in_b, "c"), Ok(node)));
        wait_until("the finder waits", || m.is_awaited(node));
        assert!(m.getattr(node).is_ok());
    });
    assert_eq!(m.up(&c), Ok(b));
    drop((in_b, c));
    m.end();
}

/// Nothing shows the end of the last lookup of d, so its thread might still have the root locked.
#[test]
fn a_delayed_lookup_process_shows_no_lock() {
    let Some(mut m) = openbsd(short_timeout()) else {
        return;
    };
    m.raftd.mkdir("d");
    let dir = m.open("d", READ, 0).unwrap();
    thread::scope(|s| s.spawn(|| m.node("d").unwrap()).join().unwrap());
    wait_until("the root is reclaimed", || {
        m.reclaim();
        !m.has_vnode(1)
    });
    let processor = m.lock(PROCESSOR);
    assert_eq!(m.up(&dir), Err(Errno::EIO));
    drop(processor);
    assert_eq!(m.up(&dir), Ok(1));
    m.close(dir).unwrap();
    m.end();
}

/// The lookup process needs the lock of a, which is held for a GETATTR that needs the parent of a.
#[test]
fn the_lookup_process_does_not_wait_for_its_own_pin() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    for path in ["g", "g/a", "g/a/busy", "g/a/b", "g/a/b/c"] {
        m.raftd.mkdir(path);
    }
    let deep = |depth| vec!["d"; depth].join("/");
    (1..=OPEN_MAX + 4).for_each(|depth| m.raftd.mkdir(&deep(depth)));
    let [g, a, b] = ["g", "g/a", "g/a/b"].map(|path| m.node(path).unwrap());
    let [busy, c] = ["g/a/busy", "g/a/b/c"].map(|path| m.open(path, READ, 0).unwrap());
    // An ancestor of a pinned directory is closed only to make room.
    wait_until("only a is pinned", || {
        thread::scope(|s| {
            let walker = s.spawn(|| m.node(&deep(OPEN_MAX + 4)).unwrap());
            while !walker.is_finished() {
                m.fstat(&busy).unwrap();
            }
        });
        m.reclaim();
        !m.has_vnode(g) && !m.has_vnode(b)
    });
    thread::scope(|s| {
        let _lock = m.lock(a);
        s.spawn(|| assert_eq!(m.up(&c), Ok(b)));
        wait_until("the lookup process waits", || m.is_awaited(a));
        assert!(m.getattr(a).is_ok());
    });
    drop((busy, c));
    m.end();
}

#[test]
fn one_thread_can_exchange_directories() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("a", 0o755).unwrap();
    m.mkdir("a/b", 0o755).unwrap();
    m.rename("a/b", "b").unwrap();
    m.rename("a", "b/a").unwrap();
    assert!(m.stat("b/a").is_ok());
}

/// One thread has a locked and waits for b, when other nodes move a into b.
#[test]
fn exchanged_directories_do_not_deadlock() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.mkdir("a");
    m.raftd.mkdir("a/b");
    let a = m.open("a", READ, 0).unwrap();
    let b = m.open("a/b", READ, 0).unwrap();
    let [in_a, in_b] = ["a", "a/b"].map(|path| m.raftd.attr(path).ino.0);
    thread::scope(|s| {
        let _lock = m.lock(in_b);
        s.spawn(|| m.node_at(&a, "b").unwrap());
        wait_until("the finder waits", || m.is_awaited(in_b));
        m.raftd.rename("a/b", "b");
        m.raftd.rename("a", "b/a");
        let entry = m.device.call(Op::Lookup, in_b, 0, b"a\0");
        assert_eq!(entry.map(|entry| u64_at(&entry, 0)), Err(Errno::ENXIO));
    });
    wait_until("the new path", || m.node("b/a") == Ok(in_a));
    drop((a, b));
    m.end();
}

#[test]
fn a_hang_is_reported() {
    let Some(mut m) = openbsd(short_timeout()) else {
        return;
    };
    let (b, c) = below_reclaimed(&m);
    let root = m.lock(1);
    assert_eq!(m.raftd.hang(), None);
    assert_eq!(m.up(&c), Err(Errno::EIO));
    wait_until("the report", || m.raftd.hang() == Some(Hang::LookupProcess));
    drop(root);
    wait_until("its end", || m.raftd.hang().is_none());

    wait_until("the parent is reclaimed", || {
        m.reclaim();
        !m.has_vnode(b)
    });
    // What the kernel sends if it has followed ".." there after all.
    assert!(m.getattr(b).is_ok());
    assert_eq!(m.raftd.hang(), Some(Hang::LockedVnode));
    m.close(c).unwrap();
    m.end();
}

#[test]
fn a_locked_vnode_costs_only_its_subtree() {
    let Some(mut m) = openbsd(Options {
        is_supervised: true,
        ..Options::default()
    }) else {
        return;
    };
    m.raftd.create("other", b"text");
    let (b, c) = below_reclaimed(&m);
    m.follow_unsafely(&c);
    assert_eq!(m.device.take_faults().len(), 1);
    for is_successor in [false, true] {
        if is_successor {
            m.take_over();
        }
        assert_eq!(m.node("a/b"), Err(Errno::ENXIO));
        assert_eq!(m.up(&c), Err(Errno::ENXIO));
        assert!(m.node("a").is_ok_and(|a| a != b));
        assert_eq!(m.get("other").unwrap(), b"text");
        assert_eq!(m.raftd.hang(), Some(Hang::LockedVnode));
    }
    m.close(c).unwrap();
    m.end();
}

/// ".." works even if the kernel would have reclaimed the parent's vnode.
#[test]
fn dotdot_to_a_reclaimed_vnode() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    m.mkdir("d", 0o755).unwrap();
    m.mkdir("d/e", 0o755).unwrap();
    let d = m.node("d").unwrap();
    let e = m.open("d/e", READ, 0).unwrap();
    let in_d = m.open("d", READ, 0).unwrap();
    m.mkdir("d/e/f", 0o755).unwrap();
    let f = m.open("d/e/f", READ, 0).unwrap();
    for _ in 0..3 {
        m.reclaim();
        assert_eq!(m.up(&in_d), Ok(1));
        m.reclaim();
        assert_eq!(m.up(&e), Ok(d));
    }
    // Also after a remote rename of an ancestor.
    m.close(in_d).unwrap();
    m.close(e).unwrap();
    m.raftd.rename("d", "b");
    m.reclaim();
    let e = m.up(&f).unwrap();
    assert_eq!(m.node("b/e"), Ok(e));
    m.rmdir("b/e/f").unwrap();
    m.rmdir("b/e").unwrap();
    m.reclaim();
    assert_eq!(m.up(&f), Err(Errno::ENOENT));
    m.close(f).unwrap();
    m.end();
}

/// Two threads follow ".." at once, one of them from the other's parent directory.
#[test]
fn concurrent_dotdot() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    m.mkdir("d", 0o755).unwrap();
    m.mkdir("d/e", 0o755).unwrap();
    let dirs = ["d/e", "d"].map(|path| m.open(path, READ, 0).unwrap());
    for _ in 0..20 {
        m.reclaim();
        thread::scope(|s| {
            for dir in &dirs {
                s.spawn(|| m.up(dir).unwrap());
            }
        });
    }
    for dir in dirs {
        m.close(dir).unwrap();
    }
    m.end();
}

/// The path to one thread's parent directory leads through the other thread's directory.
#[test]
fn concurrent_dotdot_on_one_path() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    for path in ["a", "a/b", "a/b/c", "a/b/c/d"] {
        m.mkdir(path, 0o755).unwrap();
    }
    let dirs = ["a/b/c/d", "a/b"].map(|path| m.open(path, READ, 0).unwrap());
    for _ in 0..20 {
        m.reclaim();
        thread::scope(|s| {
            for dir in &dirs {
                s.spawn(|| m.up(dir).unwrap());
            }
        });
    }
    for dir in dirs {
        m.close(dir).unwrap();
    }
    m.end();
}

/// fused cannot protect ".." without the lookup process, so it exits and dfsd restarts both.
#[test]
fn exits_when_the_lookup_process_does() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.mkdir("d", 0o755).unwrap();
    m.lookups.shutdown(Shutdown::Both).unwrap();
    assert_eq!(m.fused.wait_exit().code(), Some(1));
}

/// A new directory's first GETATTR must not wait for the lookup process: the parent is locked.
#[test]
fn new_directories_need_no_pin() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    let mut path = String::from("0");
    let mut depth = 0;
    wait_until("40 directories in each other", || {
        m.mkdir(&path, 0o755).unwrap();
        depth += 1;
        path += &format!("/{depth}");
        depth == 40
    });
    m.end();
}

/// The kernel does not notice that a directory has a new parent, after a local or a remote rename.
#[test]
fn dotdot_after_a_rename() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    for path in ["x", "x/y", "z"] {
        m.mkdir(path, 0o755).unwrap();
    }
    let x = m.node("x").unwrap();
    let z = m.node("z").unwrap();
    let y = m.open("x/y", READ, 0).unwrap();
    let leads_to = |parent| wait_until("the way up", || m.up(&y) == Ok(parent));
    leads_to(x);
    m.rename("x/y", "z/y").unwrap();
    leads_to(z);
    m.raftd.rename("z/y", "x/y");
    leads_to(x);
    // Move it into directories that the kernel has never looked up.
    m.raftd.mkdir("x/new");
    m.raftd.mkdir("x/new/er");
    m.raftd.rename("x/y", "x/new/er/y");
    wait_until("the way up", || m.up(&y).is_ok_and(|up| up != x));
    assert_eq!(m.up(&y), m.node("x/new/er"));
    m.close(y).unwrap();
    m.end();
}
