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

//! Tests the parent with a real raftd, fused and mount on one node: start, stop, the loss of a
//! child, mounting and unmounting, and reload.

#![forbid(unsafe_code)]

#[macro_use]
#[path = "../built.rs"]
mod built;
#[path = "dir.rs"]
mod dir;
mod kernel;
mod kernel_locks;
mod reload;
mod restart;
mod restart_faults;
mod standby;

use common::sys::mount::{blocks_lookups, detaches_dead};
use dir::{
    Dir, Running, bin, chmod, copy_program, have_user, kill, skip_unless_root, skipped, text,
    wait_until,
};
use std::fs;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

fn skip(test: &str) -> bool {
    if skip_unless_root(test) {
        return true;
    }
    let device = ["/dev/fuse", "/dev/fuse0"]
        .iter()
        .any(|d| Path::new(d).exists());
    let built = bin().join("raftd").exists() && bin().join("fused").exists();
    let why = match (have_user(), device, built) {
        (false, _, _) => "no user _dfsd",
        (_, false, _) => "no FUSE device",
        (_, _, false) => "raftd and fused are not built",
        _ => return false,
    };
    skipped(test, why);
    true
}

fn start(dir: &Dir) -> Running {
    Running::start(dir.dfsd_with(&bin()))
}

/// Installs a raftd and a fused in the test's directory, and returns it.  This fused fails once at
/// its start if there is a file `refuse`.
fn install_children(dir: &Dir) -> &Path {
    if !dir.path.join("fused").exists() {
        let refuse = dir.path.join("refuse");
        let fused = bin().join("fused");
        let refuse = refuse.display();
        let fused = fused.display();
        let script =
            format!("#!/bin/sh\nrm '{refuse}' 2>/dev/null && exit 1\nexec '{fused}' \"$@\"\n");
        let script = dir.put("script", &script);
        copy_program(script.to_str().expect("UTF-8"), &dir.path.join("fused"));
        // unveil(2) would resolve a symbolic link, and so forbid executing its replacement.
        let raftd = bin().join("raftd");
        let script = format!("#!/bin/sh\nexec '{}' \"$@\"\n", raftd.display());
        let script = dir.put("script", &script);
        copy_program(script.to_str().expect("UTF-8"), &dir.path.join("raftd"));
    }
    &dir.path
}

/// Like `start_current`, with the programs of `install_children`.
fn start_installed(dir: &Dir) -> Running {
    let mut dfsd = Running::start(dir.dfsd_with(install_children(dir)));
    dfsd.wait_for("serving");
    wait_current(dir);
    dfsd
}

/// Kills the standby for `program`, on a system that has one.  The next successor is then started
/// from the installed file.
fn kill_standby(dfsd: &mut Running, program: &str) {
    if blocks_lookups() {
        wait_until("the standby", || !dfsd.standbys(program).is_empty());
        kill(one(dfsd.standbys(program)), "KILL");
        dfsd.wait_for("lost child: standby");
    }
}

/// Kills a fused of `install_children`, and makes its successor fail as on an old kernel.
fn lose_mount(dir: &Dir, dfsd: &mut Running, fused: u32) {
    kill_standby(dfsd, "fused");
    dir.put("refuse", "");
    kill(fused, "KILL");
    dfsd.wait_for("cannot be taken over: replacing it");
}

/// Starts dfsd, and waits until the mount serves and the node is current.
fn start_current(dir: &Dir) -> Running {
    let mut dfsd = start(dir);
    dfsd.wait_for("serving");
    wait_current(dir);
    dfsd
}

fn wait_current(dir: &Dir) {
    wait_until("a node that is current", || {
        dfsctl(dir, &["status"]).status.success()
    });
}

fn tool(program: &str, dir: &Dir, args: &[&str]) -> Output {
    let mut command = Command::new(program);
    command.arg("-s").arg(dir.socket()).args(args);
    command.output().expect("run")
}

fn dfsctl(dir: &Dir, args: &[&str]) -> Output {
    tool(&built!("CARGO_BIN_EXE_dfsctl"), dir, args)
}

fn mount_dfs(dir: &Dir, args: &[&str]) -> Output {
    tool(&built!("CARGO_BIN_EXE_mount_dfs"), dir, args)
}

/// Asserts the exit code and the text on stderr.
fn must(out: Output, code: i32, words: &str) {
    assert_eq!((out.status.code(), text(&out)), (Some(code), words.into()));
}

/// Linux shows a process as a zombie when its first thread has ended; its files are open
/// until the last one has.
fn runs(pid: u32) -> bool {
    let out = Command::new("ps")
        .args(["-o", "stat=", "-p", &pid.to_string()])
        .output();
    let stat = out.expect("ps").stdout;
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    !stat.is_empty() && !stat.starts_with(b"Z") || threads > 1
}

/// Waits until the orphaned children have exited, so that another dfsd can start.
fn wait_ended(dir: &Dir, children: &[u32]) {
    wait_until("the end of its children", || {
        !children.iter().any(|pid| runs(*pid))
    });
    wait_until("a socket at which nobody answers", || {
        UnixStream::connect(dir.socket()).is_err()
    });
}

fn one(pids: Vec<u32>) -> u32 {
    let [pid] = pids[..] else {
        panic!("not one process: {pids:?}");
    };
    pid
}

/// Asserts that a dfsd that stopped cleanly has left nothing behind.
fn must_be_gone(dir: &Dir, children: &[u32]) {
    assert!(!dir.socket().exists());
    assert!(!Dir::is_mounted(&dir.mnt()));
    for pid in children {
        assert!(!runs(*pid), "{pid} still runs");
    }
}

/// Whether the process has a seccomp(2) filter; always true on other systems than Linux.
fn is_restricted(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    status.map_or(true, |status| status.contains("\nSeccomp:\t2\n"))
}

#[test]
fn start_and_stop() {
    if skip("start_and_stop") {
        return;
    }
    let dir = Dir::new("stop");
    let file = dir.mnt().join("file");
    for how in ["TERM", "INT", "dfsctl"] {
        let mut dfsd = start_current(&dir);
        fs::write(&file, how).expect("write");
        let name = dir.socket();
        assert_eq!(dir.error(), format!("{}: already running", name.display()));
        let mut children = dfsd.children("raftd");
        children.extend(dfsd.children("fused"));
        assert_eq!(children.len(), 2);
        assert!(children.iter().all(|pid| is_restricted(*pid)));
        wait_until("a restricted lookup process", || {
            dfsd.children("lookup").into_iter().all(is_restricted)
        });
        match how {
            "dfsctl" => must(dfsctl(&dir, &["stop"]), 0, ""),
            signal => dfsd.signal(signal),
        }
        assert_eq!(dfsd.wait().code(), Some(0));
        dfsd.wait_for("terminating");
        must_be_gone(&dir, &children);
        assert!(!file.exists());
    }
    let _dfsd = start_current(&dir);
    assert_eq!(fs::read(&file).expect("read"), b"dfsctl");
}

#[test]
fn stops_with_a_busy_mount() {
    if skip("stops_with_a_busy_mount") {
        return;
    }
    let dir = Dir::new("busy");
    let mut dfsd = start_current(&dir);
    let file = fs::File::create(dir.mnt().join("file")).expect("create");
    dfsd.signal("TERM");
    assert_eq!(dfsd.wait().code(), Some(0));
    must_be_gone(&dir, &[]);
    drop(file);
}

fn has_device(pid: u32) -> bool {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).expect("/proc");
    let mut files = open.flatten().flat_map(|fd| fs::read_link(fd.path()));
    files.any(|file| file.starts_with("/dev/fuse"))
}

#[test]
fn fused_lost_without_takeover() {
    if skip("fused_lost_without_takeover") {
        return;
    }
    let dir = Dir::new("fused");
    let mut dfsd = start_installed(&dir);
    let raftd = dfsd.child("raftd");
    let file = dir.mnt().join("file");
    fs::write(&file, "still here").expect("write");

    let fused = dfsd.child("fused");
    lose_mount(&dir, &mut dfsd, fused);
    let name = dir.mnt();
    let line = format!("lost child: fused {} terminated; signal 9", name.display());
    assert!(dfsd.log.contains(&line));
    // The parent reserves the next FUSE device: see State::Lost in src/parent/slot.rs.
    if Path::new("/proc/self/fd").exists() {
        wait_until("the device is open", || has_device(dfsd.pid()));
    }
    // The dead mount stays, so that nothing writes to the covered directory.
    assert!(Dir::is_mounted(&dir.mnt()));
    dfsd.wait_for("serving");
    assert_eq!(fs::read(&file).expect("read"), b"still here");
    assert_ne!(dfsd.child("fused"), fused);
    assert_eq!(dfsd.child("raftd"), raftd);
}

/// The parent is killed before it has replaced the lost fused.
#[test]
fn fused_and_parent_lost() {
    if skip("fused_and_parent_lost") {
        return;
    }
    let dir = Dir::new("both");
    let mut dfsd = start_installed(&dir);
    fs::write(dir.mnt().join("file"), "still here").expect("write");
    let raftd = dfsd.child("raftd");
    let fused = dfsd.child("fused");
    lose_mount(&dir, &mut dfsd, fused);
    dfsd.signal("KILL");
    dfsd.wait();
    wait_ended(&dir, &[raftd]);
    assert!(Dir::is_mounted(&dir.mnt()));
    let _dfsd = start_current(&dir);
    let text = fs::read(dir.mnt().join("file")).expect("read");
    assert_eq!(text, b"still here");
}

/// Kills a raftd of `install_children`, and makes the next one exit with an error, which ends dfsd.
fn fail_raftd(dir: &Dir, dfsd: &mut Running) {
    kill_standby(dfsd, "raftd");
    let raftd = dir.path.join("raftd");
    let saved = dir.path.join("saved");
    fs::rename(&raftd, &saved).expect("rename");
    copy_program("/usr/bin/false", &raftd);
    kill(dfsd.child("raftd"), "KILL");
    dfsd.wait_for("lost child: raftd exited abnormally; status 1");
    assert_eq!(dfsd.wait().code(), Some(1));
    fs::rename(&saved, &raftd).expect("rename");
}

#[test]
fn raftd_fails() {
    if skip("raftd_fails") {
        return;
    }
    let dir = Dir::new("raftd");
    let file = dir.mnt().join("file");
    {
        let mut dfsd = start_installed(&dir);
        fs::write(&file, "still here").expect("write");
        let fused = dfsd.child("fused");
        fail_raftd(&dir, &mut dfsd);
        wait_until("the end of fused", || !runs(fused));
    }
    assert!(!dir.socket().exists());
    assert!(Dir::is_mounted(&dir.mnt()));
    assert!(fs::write(&file, "").is_err());

    let mut dfsd = start(&dir);
    dfsd.wait_for("replacing a dead mount");
    dfsd.wait_for("serving");
    wait_current(&dir);
    assert_eq!(fs::read(&file).expect("read"), b"still here");
    dfsd.signal("TERM");
    assert_eq!(dfsd.wait().code(), Some(0));
    if detaches_dead() {
        must_be_gone(&dir, &[]);
    }
}

#[test]
fn parent_lost() {
    if skip("parent_lost") {
        return;
    }
    let dir = Dir::new("parent");
    let mut dfsd = start_current(&dir);
    let children = [dfsd.child("raftd"), dfsd.child("fused")];
    dfsd.signal("KILL");
    dfsd.wait();
    wait_ended(&dir, &children);
    assert!(Dir::is_mounted(&dir.mnt()));
    assert!(fs::write(dir.mnt().join("file"), "").is_err());
    must(
        dfsctl(&dir, &["status"]),
        1,
        &format!(
            "dfsctl: connect: {}: Connection refused\n",
            dir.socket().display()
        ),
    );

    let dfsd = start_current(&dir);
    fs::write(dir.mnt().join("file"), "").expect("write");
    drop(dfsd);
}

#[test]
fn manual_mount_and_unmount() {
    if skip("manual_mount_and_unmount") {
        return;
    }
    let dir = Dir::new("hand");
    let hand = dir.path.join("hand");
    let name = hand.to_str().expect("UTF-8");
    fs::create_dir(&hand).expect("mkdir");
    let conf = format!("{}mount \"{name}\" {{ auto no }}\n", dir.conf());
    dir.put("conf", &conf);
    let mut dfsd = start_current(&dir);
    assert!(!Dir::is_mounted(&hand));

    must(mount_dfs(&dir, &[name]), 0, "");
    fs::write(dir.mnt().join("file"), "one tree").expect("write");
    assert_eq!(fs::read(hand.join("file")).expect("read"), b"one tree");
    let already = format!("mount_dfs: {name}: already mounted\n");
    must(mount_dfs(&dir, &[name]), 1, &already);
    must(mount_dfs(&dir, &["-u", name]), 0, "");
    assert!(!Dir::is_mounted(&hand));
    // Read up to here, or the lines below could be those of this mount.
    dfsd.wait_for(&format!("mount {name}: detached"));
    let not = format!("mount_dfs: {name}: not mounted\n");
    must(mount_dfs(&dir, &["-u", name]), 1, &not);

    // umount(8) works too.
    must(mount_dfs(&dir, &[name]), 0, "");
    dfsd.wait_for(&format!("mount {name}: serving"));
    let umount = Command::new("umount").arg(&hand).status();
    assert!(umount.expect("umount").success());
    dfsd.wait_for(&format!("mount {name}: detached"));
    must(mount_dfs(&dir, &["-u", name]), 1, &not);
    must(mount_dfs(&dir, &[name]), 0, "");

    // A missing mount point makes the mount fail.
    must(mount_dfs(&dir, &["-u", name]), 0, "");
    let covered = fs::File::open(&hand).expect("open");
    common::sys::file::set_immutable(std::os::fd::AsFd::as_fd(&covered), false).expect("flags");
    fs::remove_dir(&hand).expect("rmdir");
    let failed = format!("mount_dfs: {name}: mount failed: see the log\n");
    must(mount_dfs(&dir, &[name]), 1, &failed);
    dfsd.wait_for(&format!("mount {name}: No such file or directory"));

    let not_ours = dir.path.join("db");
    let not_ours = not_ours.to_str().expect("UTF-8");
    let add = format!("mount_dfs: {not_ours}: not in dfsd.conf; add: mount \"{not_ours}\" {{ }}\n");
    must(mount_dfs(&dir, &[not_ours]), 1, &add);
}

#[test]
fn reload() {
    if skip("reload") {
        return;
    }
    let dir = Dir::new("reload");
    let mut dfsd = start_current(&dir);
    let more = dir.path.join("more");
    let name = more.to_str().expect("UTF-8");
    fs::create_dir(&more).expect("mkdir");

    // Add a mount with dfsctl reload, and remove it with SIGHUP.
    let conf = format!("mount \"{name}\"\n{}", dir.conf());
    dir.put("conf", &conf);
    must(dfsctl(&dir, &["reload"]), 0, "");
    dfsd.wait_for(&format!("mount {name}: serving"));
    fs::write(dir.mnt().join("file"), "one tree").expect("write");
    assert_eq!(fs::read(more.join("file")).expect("read"), b"one tree");
    dir.put("conf", &dir.conf());
    dfsd.signal("HUP");
    dfsd.wait_for(&format!("mount {name}: detached"));
    assert!(!Dir::is_mounted(&more));

    // The other mount keeps its fused until its own options change.
    let fused = dfsd.child("fused");
    dir.put(
        "conf",
        &dir.conf().replace("timeout 60", "timeout 60\n\tauto no"),
    );
    must(dfsctl(&dir, &["reload"]), 0, "");
    assert_eq!(dfsd.child("fused"), fused);
    dir.put("conf", &dir.conf().replace("timeout 60", "read only yes"));
    must(dfsctl(&dir, &["reload"]), 0, "");
    dfsd.wait_for(": detached");
    dfsd.wait_for(": serving");
    assert_eq!(fs::read(dir.mnt().join("file")).expect("read"), b"one tree");
    assert!(fs::write(dir.mnt().join("file"), "").is_err());

    // An error, or a change that needs a restart, leaves the configuration as it was.
    let not = |why: &str| format!("dfsctl: reload: configuration not changed: {why}\n");
    let conf = dir.put("conf", "cluster\n");
    let why = format!("{}:1: expected a string, found end of line", conf.display());
    must(dfsctl(&dir, &["reload"]), 1, &not(&why));
    dfsd.wait_for("conf:1: ");
    for (what, from, to) in [
        ("cluster", "\"test\"", "\"other\""),
        ("data", "/db\"", "/db2\""),
        ("socket", "/sock\"", "/sock2\""),
        ("lock lease", "node 1", "node 1\nlock lease 5"),
    ] {
        dir.put("conf", &dir.conf().replace(from, to));
        let why = format!("{what} cannot change: ");
        let out = dfsctl(&dir, &["reload"]);
        assert!(text(&out).starts_with(not(&why).trim_end()), "{out:?}");
        assert_eq!(out.status.code(), Some(1));
        dfsd.wait_for(&format!("reload: {why}"));
    }
    let fused = dfsd.child("fused");
    assert!(runs(fused) && Dir::is_mounted(&dir.mnt()));
    dir.put("conf", &dir.conf());
    must(dfsctl(&dir, &["reload"]), 0, "");
    dfsd.wait_for(": serving");
    fs::write(dir.mnt().join("file"), "").expect("write");
}

/// The message of a reload in which these mounts have failed.
fn partly_reloaded(failures: &[(&Path, &str)]) -> String {
    let describe = |(point, why): &(&Path, &str)| format!("mount {}: {why}; ", point.display());
    let failures: String = failures.iter().map(describe).collect();
    format!("dfsctl: reload: {failures}the rest of the configuration is in effect\n")
}

#[test]
fn reload_reports_each_failed_mount() {
    if skip("reload_reports_each_failed_mount") {
        return;
    }
    let dir = Dir::new("partly");
    let _dfsd = start_current(&dir);
    let [missing, good, file] = ["missing", "good", "file"].map(|name| dir.path.join(name));
    fs::create_dir(&good).expect("mkdir");
    fs::write(&file, "").expect("write");
    let statements = [&missing, &good, &file].map(|p| format!("mount \"{}\"\n", p.display()));
    dir.put("conf", &(dir.conf() + &statements.concat()));
    let failures = [
        (&*missing, "No such file or directory"),
        (&*file, "not a directory"),
    ];
    must(dfsctl(&dir, &["reload"]), 1, &partly_reloaded(&failures));
    fs::write(good.join("file"), "one tree").expect("write");

    // Each reload tries the failed mounts again.
    fs::create_dir(&missing).expect("mkdir");
    let want = partly_reloaded(&failures[1..]);
    must(dfsctl(&dir, &["reload"]), 1, &want);
    assert_eq!(fs::read(missing.join("file")).expect("read"), b"one tree");

    // mount_dfs -u ends the attempts, and a failed mount_dfs does not resume them.
    let name = file.to_str().expect("UTF-8");
    let not = format!("mount_dfs: {name}: not mounted\n");
    must(mount_dfs(&dir, &["-u", name]), 1, &not);
    must(dfsctl(&dir, &["reload"]), 0, "");
    let failed = format!("mount_dfs: {name}: mount failed: see the log\n");
    must(mount_dfs(&dir, &[name]), 1, &failed);
    must(dfsctl(&dir, &["reload"]), 0, "");
    dir.put("conf", &(dir.conf() + &statements[..2].concat()));
    must(dfsctl(&dir, &["reload"]), 0, "");

    // It leaves alone a mount that was detached on request.
    must(
        mount_dfs(&dir, &["-u", good.to_str().expect("UTF-8")]),
        0,
        "",
    );
    must(dfsctl(&dir, &["reload"]), 0, "");
    assert!(!Dir::is_mounted(&good));
}

/// The background process of a command that has succeeded finishes its work.
#[test]
fn discover_command_is_not_killed_after_success() {
    if skip("discover_command_is_not_killed_after_success") {
        return;
    }
    let dir = Dir::new("discover");
    let work = dir.path.join("work");
    fs::create_dir(&work).expect("mkdir");
    chmod(&work, 0o777);
    let later = "while [ -e wait ]; do sleep 0.1; done; touch done";
    // Without exec, ksh(1) keeps a copy of the output descriptor.
    let command = format!(
        "cd {}; (exec >/dev/null; {later}) & echo 127.0.0.2",
        work.display()
    );
    fs::write(work.join("wait"), "").expect("write");
    let conf = format!("{}discover command \"{command}\"\n", dir.conf());
    dir.put("conf", &conf);
    let _dfsd = start_current(&dir);
    let out = dfsctl(&dir, &["show", "discovery"]).stdout;
    let want = format!("command {command}: 127.0.0.2\n");
    assert_eq!(String::from_utf8_lossy(&out), want);
    fs::remove_file(work.join("wait")).expect("unlink");
    wait_until("the background process", || work.join("done").exists());
}

/// Status requests must not stall a node that is writing.
#[test]
fn control_requests_during_writes() {
    if skip("control_requests_during_writes") {
        return;
    }
    let dir = Dir::new("asked");
    let _dfsd = start_current(&dir);
    let write = |n: u32| {
        let file = dir.mnt().join(n.to_string());
        for _ in 0..1000 {
            fs::write(&file, "text").expect("write");
        }
    };
    let ask = || {
        for _ in 0..1000 {
            must(dfsctl(&dir, &["show", "log"]), 0, "");
        }
    };
    std::thread::scope(|s| {
        for n in 0..16 {
            s.spawn(move || write(n));
        }
        for _ in 0..4 {
            s.spawn(ask);
        }
    });
}

#[test]
fn log_level() {
    if skip("log_level") {
        return;
    }
    let dir = Dir::new("log");
    let _dfsd = start_current(&dir);
    must(dfsctl(&dir, &["log", "verbose"]), 0, "");
    must(dfsctl(&dir, &["log", "brief"]), 0, "");
}

#[test]
fn control_socket_permissions() {
    if skip("control_socket_permissions") {
        return;
    }
    let dir = Dir::new("others");
    let _dfsd = start_current(&dir);
    let program = dir.path.join("dfsctl");
    copy_program(&built!("CARGO_BIN_EXE_dfsctl"), &program);
    let socket = dir.socket();
    let as_nobody = |args: &[&str]| {
        let mut command = Command::new(&program);
        command.arg("-s").arg(&socket).args(args);
        command.uid(65534).gid(65534).output().expect("run")
    };
    let denied = format!("dfsctl: connect: {}: Permission denied\n", socket.display());
    must(as_nobody(&["status"]), 1, &denied);
    // If the socket is open to all users, they may use the show commands.
    chmod(&socket, 0o666);
    must(as_nobody(&["status"]), 0, "");
    must(
        as_nobody(&["reload"]),
        1,
        "dfsctl: reload: need root privileges\n",
    );
    must(
        as_nobody(&["stop"]),
        1,
        "dfsctl: stop: need root privileges\n",
    );
    wait_current(&dir);
}
