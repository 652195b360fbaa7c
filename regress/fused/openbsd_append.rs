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

//! Appends on OpenBSD, which are a GETATTR and a WRITE.  Here another node appends in between.

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::{OpenBsd, Options, openbsd};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::thread;

const WRITE: OFlag = OFlag::O_WRONLY;
pub const APPEND: OFlag = WRITE.union(OFlag::O_APPEND);

pub fn append_remotely(m: &OpenBsd, bytes: &[u8]) {
    m.raftd.write("log", m.raftd.attr("log").size, bytes);
}

#[test]
fn appends_follow_those_of_other_nodes() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.lag();
    let log = m.open("log", APPEND | OFlag::O_CREAT, 0o644).unwrap();
    let mut want = Vec::new();
    for len in [1, 5000, 3 * m.device.io_max + 7] {
        // The test of a split append needs the real kernel's limit.
        if len > m.device.io_max && m.device.io_max < common::fs::IO_MAX {
            continue;
        }
        let ours = vec![len as u8; len];
        let written = m.write_while(&log, &ours, || append_remotely(&m, b"theirs"));
        assert_eq!(written, Ok(len));
        want.extend([&b"theirs"[..], &ours].concat());
        assert!(m.raftd.contents("log") == want, "{len} bytes");
    }
}

#[test]
fn other_writes_stay_at_their_offsets() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.create("log", b"1234");
    let alone = m.open("log", WRITE, 0).unwrap();
    assert_eq!(m.fstat(&alone).unwrap().size, 4);
    append_remotely(&m, b"5678");
    assert_eq!(m.pwrite(&alone, b"a", 4), Ok(1));
    m.close(alone).unwrap();

    let _log = m.open("log", APPEND, 0);
    let other = m.open("log", WRITE, 0).unwrap();
    assert_eq!(m.write(&other, b"b"), Ok(1));
    m.close(other).unwrap();
    assert_eq!(m.raftd.contents("log"), b"b234a678");
}

/// The second open sends no OPEN, so its O_APPEND is unknown.
#[test]
fn an_append_through_a_shared_handle_overwrites_nothing() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.create("log", b"");
    let _first = m.open("log", WRITE, 0).unwrap();
    thread::scope(|s| {
        s.spawn(|| {
            let log = m.open("log", APPEND, 0).unwrap();
            assert_eq!(m.write(&log, b"one "), Ok(4));
            let written = m.write_while(&log, b"three", || append_remotely(&m, b"two "));
            assert_eq!(written, Err(Errno::EIO));
        });
    });
    assert_eq!(m.raftd.contents("log"), b"one two three");
}
