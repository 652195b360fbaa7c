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

//! stat(2) on Linux must not go back to an older state when several threads read an inode.

#![forbid(unsafe_code)]

use crate::raftd::Mode;
use crate::{Mount, Options, forbid_spawn, mount, output, wait_until};
use std::fs::{self, File};
use std::process::Command;
use std::thread;

/// Makes the next GETATTR of any directory reach raftd: an rmdir empties fused's directory cache.
fn clear_dir_cache(m: &Mount) {
    fs::create_dir(m.path("other")).unwrap();
    fs::remove_dir(m.path("other")).unwrap();
}

/// Overlaps two GETATTRs of `file`, whose attributes must not be cached, and calls `change` between
/// their replies.  Linux caches the first and only returns the second.  `change` sends no
/// invalidation, like a local change whose thread has not run since its reply.
fn check_overlap(m: &Mount, file: &File, change: impl FnOnce()) {
    let _no_spawn = forbid_spawn();
    // Not `File::metadata`, which first asks raftd for the birth time.
    let state = || {
        let stat = nix::sys::stat::fstat(file).unwrap();
        (stat.st_size, stat.st_mtime, stat.st_mtime_nsec)
    };
    let asked = m.raftd.asked("getattr");
    m.raftd.set_mode(Mode::Silent);
    thread::scope(|s| {
        let first = s.spawn(state);
        m.raftd.wait_asked("getattr", asked + 1);
        let second = s.spawn(|| (state(), state()));
        m.raftd.wait_asked("getattr", asked + 2);
        m.raftd.respond_to_oldest("getattr");
        let old = first.join().unwrap();
        change();
        m.raftd.respond_late();
        let (new, next) = second.join().unwrap();
        assert_ne!(new, old);
        assert_eq!(next, new, "stat went back");
    });
}

#[test]
fn an_older_reply_about_a_file_is_dropped() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    let file = File::create_new(m.path("f")).unwrap();
    file.set_len(1).unwrap();
    check_overlap(&m, &file, || m.raftd.write_quietly("f", 0, b"longer"));
}

#[test]
fn an_older_reply_about_a_directory_is_dropped() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    fs::create_dir(m.path("d")).unwrap();
    let dir = File::open(m.path("d")).unwrap();
    fs::create_dir(m.path("d/first")).unwrap();
    clear_dir_cache(&m);
    check_overlap(&m, &dir, || m.raftd.create_quietly("d/second", b""));
}

/// Checks that Linux stops caching the attributes of `name` while `change` alternates with several
/// readers, and resumes afterwards.  With a TTL, a race in Linux can make stat(2) go back.
fn check_contention(m: &Mount, name: &str, mut change: impl FnMut()) {
    let path = m.path(name);
    let read_in_new_process = || {
        let mut stat = Command::new("stat");
        let stat = stat.args(["--cached=never", "-c", "%h"]).arg(&path);
        assert!(output(stat).unwrap().status.success());
    };
    let is_cached = || {
        clear_dir_cache(m);
        // Enough replies for caching to resume after a remote change.
        (0..8).for_each(|_| assert!(path.exists()));
        let asked = m.raftd.asked("getattr");
        (0..8).for_each(|_| assert!(path.exists()));
        m.raftd.asked("getattr") < asked + 8
    };
    wait_until("attributes are cached", is_cached);
    wait_until("caching stops", || {
        for _ in 0..2 {
            change();
            read_in_new_process();
            read_in_new_process();
        }
        !is_cached()
    });
    wait_until("caching resumes", is_cached);
}

#[test]
fn contended_attributes_are_not_cached() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    fs::create_dir(m.path("dir")).unwrap();
    let mut names = (0..).map(|n| m.path(&format!("dir/{n}")));
    check_contention(&m, "dir", || fs::create_dir(names.next().unwrap()).unwrap());
    let file = File::create_new(m.path("local")).unwrap();
    check_contention(&m, "local", || file.set_len(1).unwrap());
    m.raftd.create_quietly("remote", b"");
    check_contention(&m, "remote", || m.raftd.truncate("remote", 1));
}
