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

//! Tests the parent with OpenBSD's path lookups, which can block while a mount has no server.
//! Here each program accesses the mount before it starts, and so blocks at the same times.

use super::kernel::{start_traced, trace};
use super::kernel_locks::is_sysctl;
use super::restart::{OpenFile, must_stop, resends_requests, restart};
use super::restart_faults::{Node, must_fail, skip_if_sh_unblocks_signals};
use super::*;

pub fn wait_for_standbys(dfsd: &Running) {
    wait_until("the standbys", || {
        !dfsd.standbys("raftd").is_empty() && !dfsd.standbys("fused").is_empty()
    });
}

/// Returns None if the test is skipped.
pub fn start_blocking(test: &str) -> Option<Node> {
    if !common::sys::mount::blocks_lookups() && !resends_requests() {
        skipped(test, "needs Linux 6.9");
        return None;
    }
    let node = Node::start_with(test, &[("DFSD_BLOCKS_LOOKUPS", "1")])?;
    wait_for_standbys(&node.dfsd);
    let access = format!("cat '{}/file' >/dev/null 2>&1", node.dir.mnt().display());
    for program in ["dfsd", "raftd", "fused"] {
        node.install(program, &access);
    }
    Some(node)
}

pub fn must_be_quiet(dfsd: &Running) {
    let is_bad = |line: &&String| line.contains("in time") || line.contains("dead mount");
    assert_eq!(dfsd.log.iter().find(is_bad), None);
}

#[test]
fn standbys_follow_crashes() {
    let Some(mut node) = start_blocking("standbys_follow_crashes") else {
        return;
    };
    for (program, line) in [("fused", "taken over"), ("raftd", "ready")].repeat(3) {
        wait_for_standbys(&node.dfsd);
        let standby = node.dfsd.standbys(program);
        kill(one(node.dfsd.children(program)), "KILL");
        node.dfsd.wait_for("lost child");
        node.dfsd.wait_for(line);
        node.file.must_work();
        assert!(node.dfsd.children(program).contains(&one(standby)));
    }
    must_be_quiet(&node.dfsd);
}

#[test]
fn standbys_follow_a_restart() {
    let Some(mut node) = start_blocking("standbys_follow_a_restart") else {
        return;
    };
    for _ in 0..3 {
        wait_for_standbys(&node.dfsd);
        let mut old = ["raftd", "fused"]
            .map(|program| node.dfsd.standbys(program))
            .concat();
        old.extend(
            ["raftd", "fused", "watchdog"]
                .into_iter()
                .flat_map(|it| node.dfsd.children(it)),
        );
        restart(&node.dir);
        node.dfsd.wait_for("taken over");
        node.file.must_work();
        wait_until("the end of the old children", || {
            !old.iter().copied().any(runs)
        });
    }
    must_be_quiet(&node.dfsd);
    assert!(!node.dfsd.log.iter().any(|line| line.contains("lost child")));
    drop(node.file);
    must_stop(&node.dir, node.dfsd);
    assert!(!Dir::is_mounted(&node.dir.mnt()));
}

#[test]
fn a_late_successor_leaves_a_dead_mount() {
    let Some(mut node) = start_blocking("a_late_successor_leaves_a_dead_mount") else {
        return;
    };
    // Closing an inherited descriptor of the mount would block the programs started from here.
    node.file = OpenFile::create(&node.dir.path, "local");
    let fused = node.dfsd.child("fused");
    // The parent replaces a lost watchdog.
    let watchdog = node.dfsd.children("watchdog");
    kill(watchdog[0], "KILL");
    wait_until("another watchdog", || {
        node.dfsd
            .children("watchdog")
            .iter()
            .any(|pid| !watchdog.contains(pid))
    });
    kill(one(node.dfsd.standbys("fused")), "KILL");
    node.dfsd.wait_for("lost child: standby");
    kill(fused, "KILL");
    node.dfsd.wait_for("no successor in time");
    node.dfsd.wait_for("replacing a dead mount");
    node.dfsd.wait_for("serving");
    let text = fs::read_to_string(node.dir.mnt().join("file"));
    assert_eq!(text.expect("read"), "line\n");
}

#[test]
fn a_blocked_standby_does_not_block_the_parent() {
    let Some(mut node) = start_blocking("a_blocked_standby_does_not_block_the_parent") else {
        return;
    };
    // The next standby for raftd starts only once fused has been replaced.
    let gate = node.dir.path.join("gate");
    assert!(
        Command::new("mkfifo")
            .arg(&gate)
            .status()
            .expect("mkfifo")
            .success()
    );
    node.install("raftd", &format!("read line <'{}'", gate.display()));
    kill(node.dfsd.child("raftd"), "KILL");
    let gate = fs::OpenOptions::new().write(true).open(gate).expect("open");
    kill(node.dfsd.child("fused"), "KILL");
    node.dfsd.wait_for("taken over");
    node.file.must_work();
    drop(gate);
    wait_for_standbys(&node.dfsd);
    must_be_quiet(&node.dfsd);
}

#[test]
fn waiting_calls_do_not_block_a_late_raftd() {
    let Some(mut node) = start_blocking("waiting_calls_do_not_block_a_late_raftd") else {
        return;
    };
    kill(one(node.dfsd.standbys("raftd")), "KILL");
    node.dfsd.wait_for("lost child: standby for raftd");
    kill(node.dfsd.child("raftd"), "KILL");
    node.dfsd.wait_for("ready");
    node.file.must_work();
    must_be_quiet(&node.dfsd);
}

#[test]
fn a_stop_waits_for_the_successors_of_inherited_children() {
    if skip_if_sh_unblocks_signals("running_children_stopped") {
        return;
    }
    let Some(mut node) = start_blocking("running_children_stopped") else {
        return;
    };
    node.file = OpenFile::create(&node.dir.path, "local");
    node.install("dfsd", "[ -z \"$DFSD_RESTART\" ] || kill -TERM $$");
    must_fail(node.request(), "dfsd has stopped");
    node.dfsd.wait_for("taken over");
    assert_eq!(node.dfsd.wait().code(), Some(0));
    must_be_gone(&node.dir, &[]);
}

#[test]
fn a_restart_with_running_children_follows_the_configuration() {
    let Some(mut node) = start_blocking("running_children_reconfigured") else {
        return;
    };
    let [removed, changed, added] =
        ["removed", "changed", "added"].map(|it| node.dir.path.join(it));
    let statement = |point: &Path, options: &str| {
        fs::create_dir_all(point).expect("mkdir");
        format!("mount \"{}\" {options}\n", point.display())
    };
    let before = statement(&removed, "") + &statement(&changed, "");
    let after = statement(&changed, "{ read only yes }") + &statement(&added, "");
    node.dir.put("conf", &(node.dir.conf() + &before));
    must(dfsctl(&node.dir, &["reload"]), 0, "");
    node.dir.put("conf", &(node.dir.conf() + &after));
    restart(&node.dir);
    node.file.must_work();
    assert!(!Dir::is_mounted(&removed));
    assert!(added.join("file").exists() && changed.join("file").exists());
    assert!(fs::write(changed.join("file"), "").is_err());
}

#[test]
fn running_children_outlast_a_failed_exec() {
    let Some(mut node) = start_blocking("running_children_failed_exec") else {
        return;
    };
    node.install("dfsd", "rm $0");
    must_fail(node.request(), "not restarted: exec: ");
    node.file.must_work();
    must_stop(&node.dir, node.dfsd);
}

/// A release that cannot inherit running children gets paused mounts.
#[test]
fn a_restart_can_go_back() {
    let Some(mut node) = start_blocking("a_restart_can_go_back") else {
        return;
    };
    for program in ["raftd", "fused"] {
        node.install(program, "");
    }
    let check = "[ $1 != -n ] || exec echo restart OK";
    node.install("dfsd", &format!("{check}\necho $DFSD_RESTART_0 >$0.passed"));
    restart(&node.dir);
    node.file.must_work();
    let passed = fs::read_to_string(node.dir.path.join("dfsd.passed"));
    assert!(passed.expect("read").contains(" status=paused "));
}

fn kill_child(dfsd: &mut Running, pid: u32) {
    kill(pid, "KILL");
    dfsd.wait_for("lost child");
}

/// Kills `fused`, and stops its successor until the traced parent has received a reload request.
fn kill_and_reload(dir: &Dir, dfsd: &mut Running, fused: u32) {
    let standby = one(dfsd.standbys("fused"));
    kill(standby, "STOP");
    kill_child(dfsd, fused);
    // CtlReload has 18 bytes, and ends with 4 and the number of the client.
    let is_reload = |call: &str| call.contains("\\4\\") && call.ends_with(" = 18");
    std::thread::scope(|scope| {
        let reload = scope.spawn(|| dfsctl(dir, &["reload"]));
        wait_until("the request", || {
            let calls = fs::read_to_string(trace(dir)).expect("trace");
            calls
                .lines()
                .any(|call| call.starts_with("recvmsg(") && is_reload(call))
        });
        kill(standby, "CONT");
        must(reload.join().expect("reload"), 0, "");
    });
}

#[test]
fn the_parent_looks_up_no_path_without_a_server() {
    let test = "the_parent_looks_up_no_path_without_a_server";
    if kernel::skip(test) {
        return;
    }
    if !resends_requests() {
        return skipped(test, "needs Linux 6.9");
    }
    let dir = Dir::new("lookups");
    let hook = "hook h {\non quorum\nrun true\nuser nobody\n}\n";
    dir.put("conf", &(dir.conf() + hook));
    let options = "-E DFSD_BLOCKS_LOOKUPS=1 -s 200 \
        -e trace=%file,bind,connect,write,sendmsg,recvmsg,uname,sysinfo";
    let mut dfsd = start_traced(&dir, &Vec::from_iter(options.split(' ')));
    // The first fused has the title of a standby until it gets its mount.
    dfsd.wait_for("serving");
    let mut deaths = Vec::new();
    for (program, line) in [("fused", "serving"), ("raftd", "ready")] {
        wait_for_standbys(&dfsd);
        let pid = one(dfsd.children(program));
        // The signal may be merged with that of another child.
        deaths.push(format!("CLD_KILLED, si_pid={pid},"));
        deaths.push(format!("\"lost child: {program} "));
        match program {
            "fused" => kill_and_reload(&dir, &mut dfsd, pid),
            _ => kill_child(&mut dfsd, pid),
        }
        dfsd.wait_for(line);
    }
    wait_for_standbys(&dfsd);
    restart(&dir);

    let calls = fs::read_to_string(trace(&dir)).expect("trace");
    let mut awaited = None;
    let mut outages = 0;
    let mut is_restarting = false;
    for call in calls.lines() {
        is_restarting |= call.starts_with("execve(") && outages > 0;
        // HandOver is the only message of 17 bytes with this encoding.
        let is_hand_over = is_restarting && call.contains("\\5\", iov_len=17}");
        let is_death = deaths.iter().any(|death| call.contains(death));
        if awaited.is_none() && (is_death || is_hand_over) {
            awaited = Some(if outages == 0 {
                "serving\\n"
            } else {
                "ready\\n"
            });
            outages += 1;
        }
        awaited.take_if(|line| call.starts_with("write(2") && call.contains(*line));
        // Linux has the mount table, the state of a process and the readahead in files.
        let names_path =
            call.contains("\"/") && !call.contains("\"/proc/") && !call.contains("\"/sys/");
        let is_data = call.starts_with("write(")
            || call.starts_with("sendmsg(")
            || call.starts_with("recvmsg(");
        assert!(awaited.is_none() || is_data || !names_path, "{call}");
        assert!(awaited.is_none() || !is_sysctl(call), "{call}");
    }
    assert_eq!((outages, awaited), (3, None));
}
