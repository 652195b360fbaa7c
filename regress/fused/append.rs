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

//! The mount option `async append`, on Linux.  openbsd_append.rs has OpenBSD's appends.

#![cfg(target_os = "linux")]
#![forbid(unsafe_code)]

use crate::raftd::Mode;
use crate::{Mount, Options, errno, forbid_spawn, mount};
use common::fs::FsError;
use nix::errno::Errno;
use std::fs::{self, File};
use std::io::Write;

/// Mounts, and opens a log whose writes raftd holds back.
fn held_log() -> Option<(Mount, File)> {
    let m = mount(Options {
        async_append: true,
        ..Options::default()
    })?;
    m.raftd.create("log", b"first\n");
    let log = File::options().append(true).open(m.path("log")).unwrap();
    m.raftd.set_mode(Mode::Hold);
    Some((m, log))
}

#[test]
fn appends_return_early_and_are_joined() {
    let Some((m, mut log)) = held_log() else {
        return;
    };
    let _no_flush = forbid_spawn();
    let lines = Vec::from_iter((0..2000).map(|n| format!("line {n}\n")));
    for line in &lines {
        log.write_all(line.as_bytes()).unwrap();
    }
    assert_eq!(m.raftd.contents("log"), b"first\n");
    m.raftd.apply_held();
    log.sync_all().unwrap();
    let expected = format!("first\n{}", lines.concat());
    assert_eq!(m.raftd.contents("log"), expected.as_bytes());
    assert!(m.raftd.asked("write") < 10, "{}", m.raftd.asked("write"));
    assert_eq!(fs::read_to_string(m.path("log")).unwrap(), expected);
}

#[test]
fn the_last_append_is_sent_without_a_further_call() {
    let Some((m, mut log)) = held_log() else {
        return;
    };
    log.write_all(b"a").unwrap();
    m.raftd.wait_held(1);
    log.write_all(b"b").unwrap();
    m.raftd.apply_held();
    m.raftd.wait_asked("write", 2);
    assert_eq!(m.raftd.contents("log"), b"first\nab");
}

#[test]
fn fsync_reports_a_failed_append() {
    let Some((m, mut log)) = held_log() else {
        return;
    };
    log.write_all(b"lost").unwrap();
    m.raftd.wait_held(1);
    m.raftd.refuse_held(FsError::NoSpace);
    assert_eq!(errno(log.sync_all()), Errno::ENOSPC);
}
