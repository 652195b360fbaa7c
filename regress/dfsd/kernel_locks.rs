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

//! Tests the rule of src/kernel_locks.rs for raftd, the standbys, the watchdog and the parent.
//! uname(2) and sysinfo(2) stand for OpenBSD's sysctl(2).  standby.rs traces the parent's takeovers.

use super::kernel::{start_traced, trace};
use super::restart::{OpenFile, resends_requests};
use super::standby::{must_be_quiet, start_blocking, wait_for_standbys};
use super::*;

pub fn is_sysctl(call: &str) -> bool {
    call.starts_with("uname(") || call.starts_with("sysinfo(")
}

/// Starts dfsd under strace with these options, and waits for its standbys.  None means skipped.
fn start_with_standbys(test: &str, options: &str) -> Option<(Running, Dir)> {
    if kernel::skip(test) {
        return None;
    }
    if !resends_requests() {
        skipped(test, "needs Linux 6.9");
        return None;
    }
    let dir = Dir::new(test);
    let options = format!("-E DFSD_BLOCKS_LOOKUPS=1 {options}");
    let mut dfsd = start_traced(&dir, &Vec::from_iter(options.split(' ')));
    dfsd.wait_for("serving");
    wait_current(&dir);
    wait_for_standbys(&dfsd);
    Some((dfsd, dir))
}

/// The calls of one thread, as `strace -ff` has recorded them.
fn calls_of(dir: &Dir, thread: u32) -> Vec<String> {
    let calls = fs::read_to_string(trace(dir).with_extension(thread.to_string()));
    calls.expect("trace").lines().map(String::from).collect()
}

/// The calls of each thread that one of `calls` has started, directly or not.
fn started_threads(dir: &Dir, calls: &[String]) -> Vec<Vec<String>> {
    let mut threads = Vec::new();
    for clone in calls.iter().filter(|call| call.contains("CLONE_THREAD")) {
        if let Some(Ok(thread)) = clone.rsplit(" = ").next().map(str::parse) {
            let calls = calls_of(dir, thread);
            threads.extend(started_threads(dir, &calls));
            threads.push(calls);
        }
    }
    threads
}

/// The calls of a child's main thread since it has told the parent that it is confined.
fn confined_calls(dir: &Dir, pid: u32) -> Vec<String> {
    let mut calls = calls_of(dir, pid);
    let report = calls.iter().position(|call| call.starts_with("sendmsg(3,"));
    let confined = calls.split_off(report.expect("a message to the parent"));
    assert!(calls.iter().any(|call| call.starts_with("chroot(")));
    confined
}

/// Paths are not checked, because they stay in the chroot.
fn must_need_no_lock(calls: &[String]) {
    let mut previous = "";
    for call in calls {
        // Only on Linux, LMDB asks for the release after fstatfs(2), and raftd after syncfs(2).
        let is_expected = previous.starts_with("fstatfs(") || previous.starts_with("syncfs(");
        let asks_release = is_expected && call.starts_with("uname(");
        let starts_process = (call.starts_with("clone") && !call.contains("CLONE_THREAD"))
            || call.starts_with("execve(");
        assert!(
            asks_release || !(is_sysctl(call) || starts_process),
            "{call} in {calls:#?}"
        );
        previous = call;
    }
}

fn is_core_dump_disabled(pid: u32) -> bool {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).expect("limits");
    let core = limits.lines().find(|line| line.contains("core file size"));
    core.expect("a limit").split_whitespace().nth(5) == Some("0")
}

#[test]
fn promoted_standbys_need_no_lock() {
    let options = "-ff -e trace=%process,chroot,sendmsg,fstatfs,syncfs,uname,sysinfo";
    let Some((mut dfsd, dir)) = start_with_standbys("standbys_need_no_lock", options) else {
        return;
    };
    for (program, line) in [("fused", "taken over"), ("raftd", "ready")] {
        kill(one(dfsd.children(program)), "KILL");
        dfsd.wait_for("lost child");
        dfsd.wait_for(line);
        OpenFile::create(&dir.mnt(), program);
        wait_for_standbys(&dfsd);
    }
    fs::create_dir(dir.mnt().join("dir")).expect("mkdir");
    fs::write(dir.mnt().join("large"), vec![1; 2 << 20]).expect("write");
    fs::rename(dir.mnt().join("large"), dir.mnt().join("dir/large")).expect("rename");
    fs::remove_dir_all(dir.mnt().join("dir")).expect("remove");
    must(dfsctl(&dir, &["status"]), 0, "");

    // regress/fused/ tests the other threads of fused.
    must_need_no_lock(&confined_calls(&dir, dfsd.child("fused")));
    let raftd = confined_calls(&dir, dfsd.child("raftd"));
    must_need_no_lock(&raftd);
    let threads = started_threads(&dir, &raftd);
    assert!(!threads.is_empty());
    threads.iter().for_each(|calls| must_need_no_lock(calls));
}

#[test]
fn servers_dump_no_core() {
    let Some((dfsd, _dir)) = start_with_standbys("servers_dump_no_core", "-e trace=none") else {
        return;
    };
    assert!(is_core_dump_disabled(dfsd.child("fused")));
    assert!(is_core_dump_disabled(one(dfsd.standbys("fused"))));
    wait_until("two lookup processes without core dumps", || {
        let lookups = dfsd.children("lookup");
        lookups.len() == 2 && lookups.into_iter().all(is_core_dump_disabled)
    });
}

/// Returns the calls of the watchdog's threads, the main one first, after the parent is killed.
fn trace_watchdog(test: &str) -> Option<Vec<Vec<String>>> {
    let options = "-ff -e trace=%process,%file,recvmsg,uname,sysinfo";
    let (mut dfsd, dir) = start_with_standbys(test, options)?;
    let watchdog = dfsd.child("watchdog");
    let children = ["raftd", "fused"].map(|program| one(dfsd.children(program)));
    let threads = || {
        let main = calls_of(&dir, watchdog);
        [vec![main.clone()], started_threads(&dir, &main)].concat()
    };
    wait_until("the title", || {
        threads().concat().iter().any(|it| is_sysctl(it))
    });
    dfsd.signal("KILL");
    dfsd.wait();
    wait_ended(&dir, &children);
    wait_until("the end of the watchdog", || !runs(watchdog));
    Some(threads())
}

#[test]
fn the_watchdog_needs_no_lock() {
    let Some(threads) = trace_watchdog("the_watchdog_needs_no_lock") else {
        return;
    };
    must_need_no_lock(&threads[0]);
    assert_eq!(threads[0].iter().find(|call| call.contains("\"/")), None);
}

#[test]
fn an_orphaned_watchdog_closes_the_device_itself() {
    let Some(threads) = trace_watchdog("an_orphaned_watchdog") else {
        return;
    };
    let takes_device = |call: &String| call.contains("SCM_RIGHTS") && !call.contains("MSG_PEEK");
    assert!(threads[0].iter().any(takes_device), "{:#?}", threads[0]);
}

#[test]
fn a_blocked_hook_does_not_block_the_parent() {
    let Some(mut node) = start_blocking("a_blocked_hook") else {
        return;
    };
    // Closing an inherited descriptor of the mount would block the programs started from here.
    node.file = OpenFile::create(&node.dir.path, "local");
    // exec(2) looks up this interpreter in the mount.
    let script = format!("#!{}/missing\n", node.dir.mnt().display());
    let script = node.dir.put("script", &script);
    let program = node.dir.path.join("dfsd");
    fs::remove_file(&program).expect("unlink");
    copy_program(script.to_str().expect("UTF-8"), &program);
    let hook = "hook h {\non quorum\nrun true\nuser nobody\n}\n";
    node.dir.put("conf", &(node.dir.conf() + hook));

    let fused = node.dfsd.child("fused");
    let forks = node.dfsd.children("dfsd");
    kill(fused, "STOP");
    node.dfsd.signal("HUP");
    wait_until("the fork", || {
        node.dfsd
            .children("dfsd")
            .iter()
            .any(|pid| !forks.contains(pid))
    });
    kill(fused, "KILL");
    let line = node.dfsd.wait_for("hook h: ");
    let error = format!("exec: {}: No such file or directory", program.display());
    assert!(line.ends_with(&error), "{line}");
    must_be_quiet(&node.dfsd);
    fs::write(node.dir.mnt().join("file"), "").expect("write");
}

#[test]
fn no_device_is_opened_without_a_server() {
    let test = "no_device_is_opened";
    let Some((mut dfsd, dir)) = start_with_standbys(test, "-s 200 -e trace=openat,write") else {
        return;
    };
    let standby = one(dfsd.standbys("raftd"));
    kill(standby, "STOP");
    kill(dfsd.child("raftd"), "KILL");
    dfsd.wait_for("raftd: restarting");
    kill(one(dfsd.standbys("fused")), "KILL");
    dfsd.wait_for("lost child: standby");
    dir.put("refuse", "");
    kill(dfsd.child("fused"), "KILL");
    dfsd.wait_for("cannot be taken over: replacing it");
    kill(standby, "CONT");
    dfsd.wait_for("serving");

    let calls = fs::read_to_string(trace(&dir)).expect("trace");
    let (_, outage) = calls.split_once("lost child: raftd").expect("the loss");
    let (outage, later) = outage.split_once("ready\\n").expect("the next raftd");
    assert!(!outage.contains("\"/dev/fuse\""), "{outage}");
    assert!(later.contains("\"/dev/fuse\""));
}
