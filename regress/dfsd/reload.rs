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

//! Tests the hand-over of a reload with broken programs and concurrent events, and with
//! OpenBSD's path lookups.  cluster/programs/reload_options.py tests the options.

use super::restart::{OpenFile, must_stop, resends_requests};
use super::restart_faults::{Node, must_fail};
use super::standby::{must_be_quiet, start_blocking, wait_for_standbys};
use super::*;
use std::process::{Child, Stdio};

impl Node {
    fn send(&self, command: &str) -> Child {
        let mut dfsctl = Command::new(built!("CARGO_BIN_EXE_dfsctl"));
        dfsctl.arg("-s").arg(self.dir.socket()).arg(command);
        dfsctl.stdout(Stdio::null()).stderr(Stdio::piped());
        dfsctl.spawn().expect("run")
    }

    /// Begins a reload with this line in place of the mount's timeout.
    fn reload(&self, option: &str) -> Child {
        let conf = self.dir.conf().replace("timeout 60", option);
        self.dir.put("conf", &conf);
        self.send("reload")
    }

    /// Begins a reload that waits for a stopped fused.  Returns dfsctl and that fused.
    fn stall_reload(&mut self) -> (Child, u32) {
        let fused = self.dfsd.child("fused");
        // Closing an inherited descriptor of the mount would block the programs started from here.
        self.file = OpenFile::create(&self.dir.path, "local");
        kill(fused, "STOP");
        let request = self.reload("timeout 50");
        self.dfsd.wait_for("configuration reloaded");
        (request, fused)
    }

    fn must_have_kept_its_mount(&mut self) {
        self.dfsd.wait_for(": taken over");
        OpenFile::create(&self.dir.mnt(), "new");
        assert!(!self.dfsd.log.iter().any(|line| line.contains("replacing")));
    }
}

fn must_succeed(request: Child) {
    must(request.wait_with_output().expect("wait"), 0, "");
}

#[test]
fn a_reload_keeps_raftd_and_the_mount() {
    for start in [Node::start, start_blocking] {
        let Some(mut node) = start("reload_keeps") else {
            continue;
        };
        let raftd = node.dfsd.children("raftd");
        for option in ["timeout 50", "dirty yes", "timeout 60"] {
            let fused = node.dfsd.child("fused");
            must_succeed(node.reload(option));
            node.dfsd.wait_for(": taken over");
            node.file.must_work();
            wait_until("the end of the old fused", || !runs(fused));
        }
        assert!(raftd.into_iter().all(runs));
        must_be_quiet(&node.dfsd);
        assert!(!node.dfsd.log.iter().any(|line| line.contains("lost child")));
    }
}

#[test]
fn a_broken_fused_changes_nothing() {
    let Some(mut node) = Node::start("reload_broken") else {
        return;
    };
    let fused = node.dfsd.children("fused");
    for (commands, why) in [
        ("echo no library >&2; exit 127", "fused -V: no library"),
        (
            "exec echo fused 9.9.9 protocol 0",
            "not of the same release",
        ),
    ] {
        node.install("fused", commands);
        for option in ["timeout 50", "noexec yes"] {
            must_fail(node.reload(option), why);
            node.file.must_work();
        }
    }
    fs::remove_file(node.dir.path.join("fused")).expect("unlink");
    must_fail(node.reload("timeout 50"), "configuration not changed: exec");
    must_succeed(node.reload("timeout 60"));
    assert_eq!(node.dfsd.children("fused"), fused);
    node.file.must_work();
}

#[test]
fn a_successor_that_dies_is_reported() {
    let test = "reload_dies";
    if !detaches_dead() {
        return skipped(test, "a dead mount would stay");
    }
    let Some(node) = Node::start(test) else {
        return;
    };
    node.install("fused", "[ $1 = -V ] || exit 1");
    let want = partly_reloaded(&[(&node.dir.mnt(), "fused exited abnormally; status 1")]);
    let out = node.reload("timeout 50").wait_with_output();
    must(out.expect("wait"), 1, &want);
    node.install("fused", "");
    must_succeed(node.send("reload"));
    OpenFile::create(&node.dir.mnt(), "new");
}

#[test]
fn a_reload_replaces_a_lost_standby_first() {
    let Some(mut node) = start_blocking("reload_standby") else {
        return;
    };
    wait_for_standbys(&node.dfsd);
    kill(one(node.dfsd.standbys("fused")), "KILL");
    node.dfsd.wait_for("lost child: standby");
    must_succeed(node.reload("timeout 50"));
    node.dfsd.wait_for(": taken over");
    node.file.must_work();
    must_be_quiet(&node.dfsd);
}

#[test]
fn requests_wait_for_the_hand_over() {
    let Some(mut node) = Node::start("reload_requests") else {
        return;
    };
    let (mut first, fused) = node.stall_reload();
    let second = node.request();
    node.dfsd.wait_for("restart: started");
    node.dfsd.signal("HUP");
    kill(fused, "CONT");
    must_succeed(second);
    // The restart may end its connection.
    first.wait().expect("wait");
    node.must_have_kept_its_mount();
}

#[test]
fn kills_in_a_reload() {
    let Some(mut node) = Node::start("reload_kills") else {
        return;
    };
    let raftd = node.dfsd.child("raftd");
    let (request, fused) = node.stall_reload();
    kill(raftd, "KILL");
    must_fail(request, "closed");
    node.dfsd.wait_for("ready");
    kill(fused, if resends_requests() { "KILL" } else { "CONT" });
    node.must_have_kept_its_mount();
}

#[test]
fn a_stop_ends_a_stalled_reload() {
    for variables in [&[][..], &[("DFSD_BLOCKS_LOOKUPS", "1")]] {
        let Some(mut node) = Node::start_with("reload_stop", variables) else {
            return;
        };
        let (mut request, _) = node.stall_reload();
        must_stop(&node.dir, node.dfsd);
        request.wait().expect("wait");
    }
}
