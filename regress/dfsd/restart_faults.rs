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

//! Tests dfsctl restart with broken programs, unusable configurations and concurrent events.

use super::restart::{OpenFile, must_stop, resends_requests, restart};
use super::*;
use std::net::TcpListener;
use std::process::{Child, Stdio};

const BUSY: &str = "another such command is running: try again later";
const STOPPED: &str = "dfsd has stopped: see the log";

/// A node whose programs can be replaced, with a file that stays open.
pub struct Node {
    pub dfsd: Running,
    pub file: OpenFile,
    pub dir: Dir,
}

impl Node {
    /// Returns None if the test is skipped.
    pub fn start(test: &str) -> Option<Node> {
        Node::start_with(test, &[])
    }

    pub fn start_with(test: &str, variables: &[(&str, &str)]) -> Option<Node> {
        if skip(test) {
            return None;
        }
        let dir = Dir::new(test);
        let program = install_children(&dir).join("dfsd");
        copy_program(&built!("CARGO_BIN_EXE_dfsd"), &program);
        let mut command = Command::new(program);
        command.arg("-df").arg(dir.path.join("conf"));
        command.env("DFSD_LIBEXEC", &dir.path);
        command.envs(variables.iter().copied());
        let mut dfsd = Running::start(command);
        dfsd.wait_for("serving");
        wait_current(&dir);
        let file = OpenFile::create(&dir.mnt(), "file");
        Some(Node { dfsd, file, dir })
    }

    /// Replaces `program` by a script that runs `commands` and then the real one.
    pub fn install(&self, program: &str, commands: &str) {
        let real = bin().join(program);
        let path = self.dir.path.join(program);
        let text = format!("#!/bin/sh\n{commands}\nexec '{}' \"$@\"\n", real.display());
        let _ = fs::remove_file(&path);
        copy_program(
            self.dir.put("script", &text).to_str().expect("UTF-8"),
            &path,
        );
    }

    pub fn request(&self) -> Child {
        let mut command = Command::new(built!("CARGO_BIN_EXE_dfsctl"));
        command.arg("-s").arg(self.dir.socket()).arg("restart");
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn().expect("run")
    }

    fn must_refuse(&mut self, why: &str) {
        let raftd = self.dfsd.children("raftd");
        must_fail(self.request(), why);
        assert_eq!(self.dfsd.children("raftd"), raftd);
        self.file.must_work();
    }

    /// Begins a restart that waits for a stopped fused.  Returns dfsctl and that fused.
    fn stall_hand_over(&mut self) -> (Child, u32) {
        let fused = self.dfsd.child("fused");
        // Closing an inherited descriptor of the mount would block the programs started from here.
        self.file = OpenFile::create(&self.dir.path, "local");
        kill(fused, "STOP");
        let request = self.request();
        self.dfsd.wait_for("restarting");
        // On OpenBSD the hand-over begins only in the new parent.
        if blocks_lookups() {
            self.dfsd.wait_for("startup");
        }
        (request, fused)
    }

    /// Begins a restart whose check hangs.  Returns dfsctl and a child process of the check.
    fn stall_check(&self) -> (Child, u32) {
        let path = self.dir.put("dfsd.pid", "");
        self.install("dfsd", "sleep 100 & echo $! >$0.pid; wait");
        let request = self.request();
        let pid = || fs::read_to_string(&path).ok()?.trim().parse().ok();
        wait_until("the check", || pid().is_some());
        (request, pid().expect("pid"))
    }
}

pub fn must_fail(request: Child, why: &str) {
    let out = request.wait_with_output().expect("wait");
    assert!(text(&out).contains(why), "no \"{why}\" in: {}", text(&out));
    assert_eq!(out.status.code(), Some(1));
}

/// For a test whose script must pass a pending signal on to dfsd.
pub fn skip_if_sh_unblocks_signals(test: &str) -> bool {
    let version = Command::new("/bin/sh")
        .args(["-c", "echo $KSH_VERSION"])
        .output();
    let unblocks = text(&version.expect("sh")).contains("PD KSH");
    if unblocks {
        skipped(test, "this sh(1) unblocks all signals");
    }
    unblocks
}

#[test]
fn broken_programs() {
    let Some(mut node) = Node::start("broken_programs") else {
        return;
    };
    for (program, foreign) in [
        ("raftd", "raftd: not of the same release as dfsd"),
        ("fused", "fused: not of the same release as dfsd"),
        ("dfsd", "dfsd: cannot take over: stop dfsd and start it"),
    ] {
        for (commands, why) in [
            ("echo no library >&2; exit 127", "no library"),
            ("kill -KILL $$", "signal"),
            ("exit 0", foreign),
        ] {
            node.install(program, commands);
            node.must_refuse(why);
        }
        let path = node.dir.path.join(program);
        let error = |why| format!("not restarted: exec: {}: {why}", path.display());
        chmod(&path, 0o644);
        node.must_refuse(&error("Permission denied"));
        fs::remove_file(&path).expect("unlink");
        node.must_refuse(&error("No such file or directory"));
        node.install(program, "");
    }
    restart(&node.dir);
    node.file.must_work();
}

#[test]
fn unusable_configurations() {
    let Some(mut node) = Node::start("unusable_configurations") else {
        return;
    };
    let taken = TcpListener::bind("127.0.0.1:0").expect("bind");
    let taken = format!("port {}", taken.local_addr().expect("address").port());
    let conf = node.dir.conf();
    let port = format!("port {}", node.dir.port);
    let peer = format!("{conf}peer 127.0.0.1 {taken} {{ id 2 }}\n");
    for (text, why) in [
        (
            "cluster\n".into(),
            "conf:1: expected a string, found end of line",
        ),
        (conf.replace(&port, &taken), "Address already in use"),
        (conf.replace("\"test\"", "\"other\""), "cluster \"test\""),
        (
            conf.replace("node 1", "node 2").replace("id 1", "id 2"),
            "node 1",
        ),
        (
            conf.replace("/db\"", "/no/db\""),
            "No such file or directory",
        ),
        (conf.replace("/db\"", "/db/wal\""), "/db/wal: "),
        (conf.replace("/sock\"", "/other\""), "socket cannot change"),
        (peer.replace("/db\"", "/new\""), "dfsd.key: missing"),
    ] {
        node.dir.put("conf", &text);
        node.must_refuse(why);
    }
}

#[test]
fn failed_mount() {
    let Some(mut node) = Node::start("failed_mount") else {
        return;
    };
    let mount = format!("mount \"{}/none\"\n", node.dir.path.display());
    node.dir.put("conf", &(node.dir.conf() + &mount));
    must_fail(node.request(), "none: No such file or directory; the rest");
    node.file.must_work();
}

#[test]
fn failed_exec() {
    let Some(mut node) = Node::start("failed_exec") else {
        return;
    };
    node.install("dfsd", "rm $0");
    must_fail(node.request(), "not restarted: exec: ");
    node.file.must_work();
    must_stop(&node.dir, node.dfsd);
}

#[test]
fn check_hangs() {
    let Some(mut node) = Node::start("check_hangs") else {
        return;
    };
    let (request, check) = node.stall_check();
    must_fail(node.request(), BUSY);
    must_fail(request, "dfsd -n: no result in 20 s");
    wait_until("the end of the check", || !runs(check));

    let (request, check) = node.stall_check();
    kill(node.dfsd.child("raftd"), "KILL");
    must_fail(request, "closed by dfsd");
    wait_until("the end of the check", || !runs(check));
    node.file.must_work();

    let (request, check) = node.stall_check();
    must_stop(&node.dir, node.dfsd);
    must_fail(request, "dfsd is stopping");
    wait_until("the end of the check", || !runs(check));
}

#[test]
fn stop_in_hand_over() {
    let Some(mut node) = Node::start("stop_in_hand_over") else {
        return;
    };
    let (request, _) = node.stall_hand_over();
    must_fail(node.request(), BUSY);
    assert!(text(&dfsctl(&node.dir, &["reload"])).contains(BUSY));
    must_stop(&node.dir, node.dfsd);
    must_fail(request, STOPPED);
}

/// With OpenBSD's order, the inherited raftd has no parent that would answer.
#[test]
fn requests_in_a_hand_over_after_exec() {
    let variables = [("DFSD_BLOCKS_LOOKUPS", "1")];
    let Some(mut node) = Node::start_with("requests_after_exec", &variables) else {
        return;
    };
    let (mut request, fused) = node.stall_hand_over();
    if !blocks_lookups() {
        node.dfsd.wait_for("startup");
    }
    must_fail(node.request(), BUSY);
    assert!(text(&dfsctl(&node.dir, &["reload"])).contains(BUSY));
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| dfsctl(&node.dir, &["stop"]));
        node.dfsd.wait_for("stop: started");
        kill(fused, "CONT");
        must(stop.join().expect("stop"), 0, "");
    });
    assert_eq!(node.dfsd.wait().code(), Some(0));
    request.wait().expect("wait");
}

#[test]
fn stop_in_exec() {
    if skip_if_sh_unblocks_signals("stop_in_exec") {
        return;
    }
    let Some(mut node) = Node::start("stop_in_exec") else {
        return;
    };
    node.install("dfsd", "[ -z \"$DFSD_RESTART\" ] || kill -TERM $$");
    must_fail(node.request(), STOPPED);
    assert_eq!(node.dfsd.wait().code(), Some(0));
    must_be_gone(&node.dir, &[]);
}

#[test]
fn kills_in_hand_over() {
    let Some(mut node) = Node::start("kills_in_hand_over") else {
        return;
    };
    let raftd = node.dfsd.child("raftd");
    let (mut request, fused) = node.stall_hand_over();
    // This answer follows the one to the first request.
    must_fail(node.request(), BUSY);
    node.dfsd.signal("HUP");
    kill(raftd, "KILL");
    node.dfsd.wait_for("recovered");
    assert_eq!(request.try_wait().expect("wait"), None);
    kill(fused, if resends_requests() { "KILL" } else { "CONT" });
    must(request.wait_with_output().expect("wait"), 0, "");
    if !blocks_lookups() {
        node.dfsd.wait_for("startup");
    }
    node.dfsd.wait_for(": taken over");
    OpenFile::create(&node.dir.mnt(), "file");
}

/// The package stops and starts the service only if the running release lacks dfsctl restart.
#[test]
fn debian_postinst() {
    if !Path::new("/proc/self").exists() {
        return skipped("debian_postinst", "needs /proc and GNU tail");
    }
    let Some(mut node) = Node::start("debian_postinst") else {
        return;
    };
    let path = node.dir.path.to_str().expect("UTF-8");
    let unitctl = include_str!("../../etc/systemd/unitctl").replace("/usr/local/sbin", path);
    node.install("unitctl", &unitctl);
    let script = include_str!("../../etc/debian/postinst")
        .replace("/run/systemd/system", path)
        .replace("/usr/libexec/dfsd", path)
        .replace("/usr/sbin", path);
    node.install("getent", "exit 0");
    let pid = node.dfsd.pid();
    let systemctl = format!("[ $1 = show ] && echo {pid} || echo $1; exit 0");
    node.install("systemctl", &systemctl);
    // The default socket may belong to a real dfsd.
    node.install("dfsctl", "[ $1 = -s ] || exit 1");
    let configure = || {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &script, "postinst", "configure", "0.1.0"]);
        command.env("PATH", format!("{path}:/usr/bin:/bin"));
        let out = command.output().expect("run");
        (out.status.success(), out.stdout.ends_with(b"try-restart\n"))
    };
    assert_eq!(configure(), (true, false));
    node.install("raftd", "exit 1");
    assert_eq!(configure(), (false, false));
    node.install("dfsctl", "echo too old for this command >&2; exit 1");
    assert_eq!(configure(), (true, true));
    node.file.must_work();
}
