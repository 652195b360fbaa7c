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

//! dfsctl health: its output and its exit status.

use super::{Socket, dfsctl, must_be, text};
use common::ctl::health::Severity::{self, Critical, Notice, Warning};
use common::ctl::health::{CtlDisk, CtlNode, CtlProblem};
use common::ctl::{CtlRep, CtlReq, CtlResult};
use common::fs::NodeId;
use std::path::Path;

pub fn nodes() -> Vec<CtlRep> {
    let node = |id, free: Option<u64>| {
        CtlRep::Node(CtlNode {
            id: NodeId(id),
            has_reported: free.is_some(),
            disk: free.map(|free| CtlDisk {
                bytes: 100 << 30,
                bytes_free: free << 20,
            }),
        })
    };
    vec![node(1, Some(61_000)), node(2, Some(512)), node(3, None)]
}

fn problem(severity: Severity, node: Option<u64>, [kind, text, remedy]: [&str; 3]) -> CtlRep {
    CtlRep::Problem(CtlProblem {
        node: node.map(NodeId),
        ..CtlProblem::new(severity, kind, text, remedy)
    })
}

/// The second one has text that must not reach a terminal or a monitoring system as it is.
pub fn alarms() -> Vec<CtlRep> {
    let slow = ["slow", "log: slow: check the disk", "check the disk"];
    let subtree = [
        "subtree",
        "mount /a|b=1\n\u{1b}[1m: waiting",
        "create \"it\"",
    ];
    vec![
        problem(Warning, Some(2), slow),
        problem(Warning, Some(2), subtree),
    ]
}

#[test]
fn output_and_exit_status() {
    let socket = Socket::new("health");
    let notice = problem(Notice, Some(3), ["release", "older release", "upgrade it"]);
    let critical = problem(Critical, None, ["redundancy", "none", "restore node 3"]);
    let reply = |problems| [nodes(), problems, vec![CtlRep::End]].concat();
    let cases = [
        (0, reply(Vec::new())),
        (0, reply(vec![notice])),
        (1, reply(alarms())),
        (2, reply([vec![critical], alarms()].concat())),
        (3, vec![CtlRep::Result(CtlResult::Failed)]),
        (3, vec![CtlRep::Error("not\nnow".into())]),
        (3, vec![CtlRep::End]),
    ];
    for (args, file) in [
        (&["health"][..], "health.ok"),
        (&["-j", "hea"], "health.json.ok"),
    ] {
        let mut all = String::new();
        for (code, records) in &cases {
            let (asked, out) = socket.serve(&mut dfsctl(&socket.0, args), &[records]);
            assert_eq!(asked, [CtlReq::ShowHealth]);
            assert_eq!(out.status.code(), Some(*code), "{records:?}");
            assert_eq!(text(&out.stderr), "");
            all += &text(&out.stdout).replace(socket.0.to_str().expect("UTF-8"), "SOCKET");
        }
        let out = dfsctl(Path::new("/nonexistent"), args).output();
        let out = out.expect("run");
        assert_eq!(out.status.code(), Some(2));
        must_be(file, &(all + &text(&out.stdout)));
    }
}

#[test]
fn performance_data() {
    let socket = Socket::new("performance");
    let records = &[nodes(), alarms(), vec![CtlRep::End]].concat();
    let mut command = dfsctl(&socket.0, &["health", "-pt", "60"]);
    let (_, out) = socket.serve(&mut command, &[records]);
    assert_eq!(out.status.code(), Some(1));
    let want = "DFSD WARNING: 0 critical, 2 warning, 2 of 3 nodes reporting | \
                critical=0 warning=2 reporting=2;;;0;3 \
                free_1=63963136000B;;;0;107374182400 free_2=536870912B;;;0;107374182400";
    let printed = text(&out.stdout);
    assert_eq!(printed.lines().next(), Some(want));
    assert_eq!(printed.matches('|').count(), 1);
}

#[test]
fn usage_errors_are_unknown() {
    for args in [
        ["health", "now"],
        ["hea", "-j"],
        ["hea", "-t"],
        ["hea", "-t3"],
        ["hea", "-tx"],
        ["-x", "health"],
    ] {
        let out = dfsctl(Path::new("/nonexistent"), &args).output();
        assert_eq!(out.expect("run").status.code(), Some(3), "{args:?}");
    }
}
