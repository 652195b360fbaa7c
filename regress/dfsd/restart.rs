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

//! Tests that a mount and its open files survive a restart of raftd, of fused and of dfsd itself.

use super::*;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

/// A file that stays open during a test.
pub struct OpenFile {
    file: File,
    path: PathBuf,
    written: String,
}

impl OpenFile {
    pub fn create(point: &Path, name: &str) -> OpenFile {
        let path = point.join(name);
        let file = File::create(&path).expect("create");
        let written = String::new();
        let mut open = OpenFile {
            file,
            path,
            written,
        };
        open.must_work();
        open
    }

    pub fn must_work(&mut self) {
        self.file.write_all(b"line\n").expect("write");
        self.file.sync_all().expect("fsync");
        self.written += "line\n";
        assert_eq!(fs::read_to_string(&self.path).expect("read"), self.written);
    }
}

/// Whether the kernel can send the requests of a killed fused again: Linux 6.9 and later.
pub fn resends_requests() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let numbers = release.split(['.', '-']).map_while(|n| n.parse().ok());
    numbers.collect::<Vec<u32>>() >= vec![6, 9]
}

pub fn restart(dir: &Dir) {
    let out = dfsctl(dir, &["restart"]);
    assert_eq!(out.stdout, b"ok\n", "{}", text(&out));
    must(out, 0, "");
}

pub fn must_stop(dir: &Dir, mut dfsd: Running) {
    dfsd.signal("TERM");
    assert_eq!(dfsd.wait().code(), Some(0));
    assert!(!dir.socket().exists());
}

#[test]
fn raftd_is_killed() {
    if skip("raftd_is_killed") {
        return;
    }
    let dir = Dir::new("raftd-killed");
    let mut dfsd = start_current(&dir);
    let mut file = OpenFile::create(&dir.mnt(), "file");
    let fused = dfsd.child("fused");
    for _ in 0..3 {
        kill(dfsd.child("raftd"), "KILL");
        dfsd.wait_for("lost child: raftd terminated; signal 9");
        dfsd.wait_for("raftd: restarting");
        file.must_work();
    }
    assert!(!dfsd.log.iter().any(|line| line.contains("keeps crashing")));
    assert_eq!(dfsd.child("fused"), fused);
}

#[test]
fn stops_while_raftd_keeps_crashing() {
    if skip("stops_while_raftd_keeps_crashing") {
        return;
    }
    let lines = [1, 2].map(|seconds| format!("raftd: keeps crashing: next start in {seconds} s"));
    stops_during_backoff("raftd-crashes", "kill -USR1 $$", &lines);
}

#[test]
fn stops_while_raftd_restarts_on_a_full_disk() {
    if skip("stops_while_raftd_restarts_on_a_full_disk") {
        return;
    }
    let command = format!("exit {}", common::proc::DISK_FULL);
    let lines = ["raftd: disk full: waiting for space", "raftd: restarting"].map(String::from);
    stops_during_backoff("raftd-full", &command, &lines);
}

#[test]
fn start_fails_on_a_full_disk() {
    if skip("start_fails_on_a_full_disk") {
        return;
    }
    let dir = Dir::new("start-full");
    let command = dir.dfsd_with(install_children(&dir));
    replace_raftd(&dir, &format!("exit {}", common::proc::DISK_FULL));
    assert_eq!(Running::start(command).wait().code(), Some(1));
}

fn replace_raftd(dir: &Dir, command: &str) {
    let script = dir.put("script", &format!("#!/bin/sh\n{command}\n"));
    fs::remove_file(dir.path.join("raftd")).expect("unlink");
    copy_program(script.to_str().expect("UTF-8"), &dir.path.join("raftd"));
}

/// Replaces raftd by a shell command that ends it, and expects `lines` in the log.
fn stops_during_backoff(name: &str, command: &str, lines: &[String]) {
    let dir = Dir::new(name);
    let mut dfsd = start_installed(&dir);
    kill_standby(&mut dfsd, "raftd");
    replace_raftd(&dir, command);
    kill(dfsd.child("raftd"), "KILL");
    for line in lines {
        dfsd.wait_for(line);
    }
    must_stop(&dir, dfsd);
}

#[test]
fn restart_and_init_keep_the_mount() {
    if skip("restart_and_init_keep_the_mount") {
        return;
    }
    let dir = Dir::new("init");
    let conf = dir.conf();
    let mut lines: Vec<&str> = conf.split_inclusive('\n').collect();
    lines.retain(|line| !matches!(line.split(' ').next(), Some("cluster" | "node" | "peer")));
    dir.put("conf", &lines.concat());
    let mut dfsd = start(&dir);
    dfsd.wait_for("serving");
    let first = dfsd.child("fused");
    restart(&dir);
    wait_until("the old fused", || !dfsd.children("fused").contains(&first));
    assert!(dfsd.wait_for("mount ").ends_with(": taken over"));
    let fused = dfsd.child("fused");
    let init = dfsctl(&dir, &["init", "test"]);
    assert!(init.status.success(), "{}", text(&init));
    dfsd.wait_for("raftd: restarting");
    OpenFile::create(&dir.mnt(), "file");
    assert_eq!(dfsd.child("fused"), fused);
}

#[test]
fn fused_is_killed() {
    if skip("fused_is_killed") {
        return;
    }
    if !blocks_lookups() && !resends_requests() {
        return skipped("fused_is_killed", "needs Linux 6.9");
    }
    let dir = Dir::new("fused-killed");
    let mut dfsd = start_current(&dir);
    let mut file = OpenFile::create(&dir.mnt(), "file");
    // SIGKILL never counts as a crash.
    for _ in 0..5 {
        kill(dfsd.child("fused"), "KILL");
        dfsd.wait_for("lost child: fused");
        dfsd.wait_for("taken over");
        file.must_work();
    }
    drop(file);
    // Only a crash soon after the start counts, so a slow machine may need more than three.
    let is_given_up = (0..10).any(|_| {
        kill(dfsd.child("fused"), "USR1");
        dfsd.wait_for("taken over").contains("cannot be")
    });
    assert!(is_given_up);
    dfsd.wait_for("replacing a dead mount");
    dfsd.wait_for("serving");
    OpenFile::create(&dir.mnt(), "file");
}

#[test]
fn restart_keeps_open_files() {
    if skip("restart_keeps_open_files") {
        return;
    }
    let dir = Dir::new("upgrade");
    let mut dfsd = start_current(&dir);
    let mut file = OpenFile::create(&dir.mnt(), "file");
    for _ in 0..3 {
        let old = ["raftd", "fused"].map(|program| one(dfsd.children(program)));
        restart(&dir);
        dfsd.wait_for("taken over");
        file.must_work();
        wait_until("the end of the old children", || !old.into_iter().any(runs));
    }
    let is_bad = |line: &String| line.contains("lost child") || line.contains("killing");
    assert!(!dfsd.log.iter().any(is_bad));
    drop(file);
    must_stop(&dir, dfsd);
    assert!(!Dir::is_mounted(&dir.mnt()));
}

#[test]
fn restarts_leak_nothing() {
    if skip("restarts_leak_nothing") {
        return;
    }
    if !Path::new("/proc/self/fd").exists() {
        return skipped("restarts_leak_nothing", "no /proc");
    }
    let dir = Dir::new("leaks");
    let hook = "hook h {\non quorum\nrun true\nuser nobody\n}\n";
    dir.put("conf", &(dir.conf() + hook));
    let dfsd = start_current(&dir);
    let count = || {
        let fds = fs::read_dir(format!("/proc/{}/fd", dfsd.pid())).expect("/proc");
        let children = ["dfsd", "raftd", "fused"].map(|name| dfsd.children(name).len());
        fds.count() + children.iter().sum::<usize>()
    };
    let before = count();
    (0..10).for_each(|_| restart(&dir));
    wait_until("no more descriptors and children", || count() <= before);
}

#[test]
fn restart_follows_the_configuration() {
    if skip("restart_follows_the_configuration") {
        return;
    }
    if !detaches_dead() {
        return skipped(
            "restart_follows_the_configuration",
            "dead mounts would stay",
        );
    }
    let dir = Dir::new("reconfigured");
    let points = ["manual", "dismissed", "removed", "changed"].map(|name| dir.path.join(name));
    for point in &points {
        fs::create_dir(point).expect("mkdir");
    }
    let [manual, dismissed, removed, changed] = &points;
    let name = |point: &Path| point.to_str().expect("UTF-8").to_string();
    let statement = |point: &Path, options: &str| format!("mount \"{}\" {options}\n", name(point));
    let kept = dir.conf() + &statement(manual, "{ auto no }") + &statement(dismissed, "");
    dir.put(
        "conf",
        &(kept.clone() + &statement(removed, "") + &statement(changed, "")),
    );
    let _dfsd = start_current(&dir);
    must(mount_dfs(&dir, &[&name(manual)]), 0, "");
    must(mount_dfs(&dir, &["-u", &name(dismissed)]), 0, "");
    let mut file = OpenFile::create(manual, "file");

    dir.put("conf", &(kept + &statement(changed, "{ read only yes }")));
    restart(&dir);
    file.must_work();
    assert!(!Dir::is_mounted(dismissed) && !Dir::is_mounted(removed));
    assert!(changed.join("file").exists());
    assert!(fs::write(changed.join("file"), "").is_err());
}
