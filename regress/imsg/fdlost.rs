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

//! A message must arrive, with `fd_lost`, if the receiver has no free descriptor slot.  This is a
//! program of its own, because the limit applies to the whole process.

use common::imsg::{Imsgbuf, Message};
use common::sys::socket;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::process::Command;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pass(u32);

impl Message for Pass {
    const CHANNEL: u32 = 1;

    fn name(&self) -> &'static str {
        "IMSG_PASS"
    }

    fn wants_fd(&self) -> bool {
        true
    }
}

const REFUSED: &str = "DFSD_IMSG_REFUSED";

/// The cases run in sequence, because all threads share the limit.
#[test]
fn fd_lost() {
    if std::env::var_os(REFUSED).is_some() {
        return refused();
    }
    no_slot();
    let strace = Command::new("strace")
        .args(["-f", "-qq", "-o", "/dev/null"])
        .args(["-e", "inject=sendmsg:error=EMFILE:when=3"])
        .args(["-e", "inject=recvmsg:error=EMSGSIZE:when=1"])
        .arg(common::sys::process::current_exe().unwrap())
        .args(["--exact", "fd_lost"])
        .env(REFUSED, "1")
        .output();
    match strace {
        Ok(out) => assert!(out.status.success(), "{out:?}"),
        Err(_) => println!("SKIPPED: refused: no strace"),
    }
}

/// Injects OpenBSD's errors for a full descriptor table and for too many descriptors in flight.
fn refused() {
    let (mut tx, mut rx) = pair();
    for i in 0..3 {
        let null = File::open("/dev/null").unwrap();
        tx.compose(&Pass(i), i, Some(null.into()), &[]).unwrap();
    }
    tx.flush_blocking().unwrap();
    let mut lost = 0;
    for i in 0..3 {
        let pass = rx.recv_blocking().unwrap().unwrap();
        assert_eq!(pass.msg, Pass(i));
        assert_eq!(pass.fd.is_none(), pass.fd_lost);
        lost += u32::from(pass.fd_lost);
    }
    assert_eq!(lost, 1);
}

fn pair() -> (Imsgbuf<Pass, Pass>, Imsgbuf<Pass, Pass>) {
    let (a, b) = socket::socketpair().unwrap();
    let mut tx = Imsgbuf::new(a, 4096);
    let mut rx = Imsgbuf::new(b, 4096);
    tx.allow_fdpass();
    rx.allow_fdpass();
    (tx, rx)
}

fn no_slot() {
    let (mut tx, mut rx) = pair();
    for i in 0..3 {
        let null = File::open("/dev/null").unwrap();
        tx.compose(&Pass(i), i, Some(null.into()), &[]).unwrap();
    }
    tx.flush_blocking().unwrap();

    let first = rx.recv_blocking().unwrap().unwrap();
    assert!(first.fd.is_some() && !first.fd_lost);

    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 3, hard).unwrap();
    let second = rx.recv_blocking();
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
    let second = second.unwrap().unwrap();
    assert_eq!(second.msg, Pass(1));
    assert!(second.fd.is_none() && second.fd_lost);

    let third = rx.recv_blocking().unwrap().unwrap();
    assert_eq!(third.msg, Pass(2));
    assert!(third.fd.is_some() && !third.fd_lost);
}
