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

//! A successor takes over from a killed fused on OpenBSD, whose kernel sends no request again.

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::grants::SHORT_TTL;
use crate::openbsd_append::{APPEND, append_remotely};
use crate::raftd::Mode;
use crate::{OpenBsd, Options, openbsd};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

const READ: OFlag = OFlag::O_RDONLY;

fn supervised() -> Option<OpenBsd> {
    openbsd(Options {
        is_supervised: true,
        ..Options::default()
    })
}

#[test]
fn reads_are_repeated_and_mutations_fail() {
    let Some(mut m) = supervised() else {
        return;
    };
    let long = "n".repeat(255);
    m.raftd.create(&long, b"text");
    m.raftd.mkdir("d");
    let kernel = m.simulated.clone();
    let _dir = kernel.open("d", READ, 0).unwrap();
    thread::scope(|s| {
        let asked = m.raftd.asked("lookup");
        m.raftd.set_mode(Mode::Silent);
        let read = s.spawn(|| kernel.get(&long));
        m.raftd.wait_asked("lookup", asked + 1);
        m.take_over();
        assert_eq!(read.join().unwrap().unwrap(), b"text");

        m.raftd.set_mode(Mode::Mute);
        let mkdir = s.spawn(|| kernel.mkdir("d/e", 0o755));
        m.raftd.wait_asked("mkdir", 1);
        m.take_over();
        assert_eq!(mkdir.join().unwrap(), Err(Errno::EIO));
    });
    assert_eq!(m.raftd.asked("mkdir"), 1);
}

#[test]
fn a_call_continues_with_the_successor() {
    let Some(mut m) = supervised() else {
        return;
    };
    let kernel = m.simulated.clone();
    m.raftd.create("log", b"one ");
    let log = m.open("log", APPEND, 0).unwrap();
    let written = kernel.write_while(&log, b"three", || {
        m.take_over();
        append_remotely(&m, b"two ");
    });
    assert_eq!(written, Ok(5));
    assert_eq!(m.raftd.contents("log"), b"one two three");

    m.raftd.create("f", b"text");
    let opened = kernel.open_while("f", READ, || {
        m.take_over();
        m.raftd.unlink("f");
    });
    assert_eq!(m.fstat(&opened.unwrap()).unwrap().size, 4);
}

#[test]
fn an_inherited_getattr_waits_for_its_pin() {
    let Some(mut m) = supervised() else {
        return;
    };
    m.raftd.set_ttl(SHORT_TTL);
    m.raftd.mkdir("d");
    let kernel = m.simulated.clone();
    let dir = m.open("d", READ, 0).unwrap();
    m.raftd.chmod("d", 0o700);
    m.raftd.await_invalidations();
    crate::wait_until("the root is reclaimed", || {
        m.reclaim();
        !m.has_vnode(1)
    });
    thread::scope(|s| {
        let asked = m.raftd.asked("getattr");
        m.raftd.set_mode(Mode::Silent);
        let up = s.spawn(|| kernel.up(&dir));
        m.raftd.wait_asked("getattr", asked + 1);
        m.take_over();
        assert_eq!(up.join().unwrap(), Ok(1));
    });
}

#[test]
fn an_inherited_write_is_not_repeated() {
    let Some(mut m) = supervised() else {
        return;
    };
    let kernel = m.simulated.clone();
    m.raftd.create("log", b"");
    let log = m.open("log", APPEND, 0).unwrap();
    thread::scope(|s| {
        m.raftd.set_mode(Mode::Mute);
        let written = s.spawn(|| kernel.write(&log, b"text"));
        m.raftd.wait_asked("write", 1);
        m.take_over();
        assert_eq!(written.join().unwrap(), Err(Errno::EIO));
    });
    assert_eq!(m.fsync(&log), Err(Errno::EIO));
    assert_eq!(m.raftd.asked("write"), 1);
}

#[test]
fn a_successor_follows_the_lookup_process() {
    let Some(mut m) = supervised() else {
        return;
    };
    m.raftd.mkdir("d");
    let dir = m.open("d", READ, 0).unwrap();
    m.lookups.shutdown(Shutdown::Both).unwrap();
    assert_eq!(m.fused.wait_exit().code(), Some(1));
    m.take_over();
    assert_eq!(m.up(&dir), Ok(1));
}

#[test]
fn readers_see_no_error_wherever_fused_dies() {
    let Some(mut m) = supervised() else {
        return;
    };
    for path in ["a", "a/b", "a/b/c"] {
        m.raftd.mkdir(path);
    }
    m.raftd.create("a/b/c/f", b"text");
    let kernel = m.simulated.clone();
    let is_done = AtomicBool::new(false);
    let rounds = AtomicU64::new(0);
    let a = kernel.node("a").unwrap();
    thread::scope(|s| {
        let read = || {
            let dir = kernel.open("a/b/c", READ, 0).unwrap();
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(kernel.get("a/b/c/f").unwrap(), b"text");
                assert_eq!(kernel.node_at(&dir, "../.."), Ok(a));
                rounds.fetch_add(1, Ordering::Relaxed);
            }
        };
        let readers = [s.spawn(read), s.spawn(read), s.spawn(read)];
        for _ in 0..30 {
            let before = rounds.load(Ordering::Relaxed);
            crate::wait_until("progress", || {
                rounds.load(Ordering::Relaxed) > before + 3
                    || readers.iter().any(|r| r.is_finished())
            });
            m.take_over();
        }
        is_done.store(true, Ordering::Relaxed);
    });
}
