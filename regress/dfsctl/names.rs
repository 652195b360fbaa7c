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

//! The names of nodes in the output of dfsctl.  cluster/nodenames.sh tests them as arguments.

use super::{Socket, dfsctl, health, locks, peers, status, summary, syncs, text, verified};
use common::ctl::member::CtlToken;
use common::ctl::{CtlRep, CtlVerified};
use common::fs::NodeId;
use common::node_name::NodeName;
use std::path::Path;

fn problems() -> Vec<CtlRep> {
    [health::nodes(), health::alarms()].concat()
}

fn tokens() -> Vec<CtlRep> {
    vec![CtlRep::ValidToken(CtlToken {
        id: "0123456789abcdef".into(),
        expires: 0,
        replaces: Some(NodeId(9)),
        issuer: Some(NodeId(2)),
    })]
}

fn with_names(records: &[CtlRep]) -> Vec<CtlRep> {
    let names = [(1, "web1", false), (2, "db", false), (9, "old", true)];
    let names = names.map(|(id, name, is_removed)| {
        CtlRep::Name(NodeName {
            id: NodeId(id),
            name: name.into(),
            is_removed,
        })
    });
    [names.as_slice(), records].concat()
}

fn output(socket: &Socket, command: &str, records: &[CtlRep]) -> String {
    let args = Vec::from_iter(command.split(' '));
    let mut reply = records.to_vec();
    if reply.last() != Some(&CtlRep::End) {
        reply.push(CtlRep::End);
    }
    let (_, out) = socket.serve(&mut dfsctl(&socket.0, &args), &[&reply]);
    text(&out.stdout)
}

#[test]
fn a_pipe_gets_the_released_output() {
    let socket = Socket::new("names-lines");
    let incomplete = CtlRep::Verified(CtlVerified {
        missing: vec![NodeId(2)],
        ..verified()
    });
    for (command, records) in [
        ("show peers", peers()),
        ("show locks", locks()),
        ("show sync", syncs()),
        ("show tokens", tokens()),
        ("status", status(summary())),
        ("health", problems()),
        ("verify", vec![incomplete]),
    ] {
        let want = output(&socket, command, &records);
        assert_eq!(output(&socket, command, &with_names(&records)), want);
    }
}

#[test]
fn columns_and_keys() {
    let socket = Socket::new("names-columns");
    for (command, records, want) in [
        ("-N show peers", peers(), "\ndb   *    2 192.0.2.2 "),
        ("-N show peers", peers(), "\n-         3 192.0.2.3 "),
        ("-N show locks", locks(), "\nweb1      48001 "),
        ("-N show tokens", tokens(), " 9 (old)\n"),
        ("-N show tokens", tokens(), "\n2 (db) 0123456789abcdef "),
        ("-N status", status(summary()), "(web1), follower of 2 (db)"),
        ("-N health", problems(), "\nwarning: node 2 (db): log: "),
        ("-N health", problems(), "\nnames: 1=web1 2=db\n"),
        ("-j show peers", peers(), r#""voter","name":"db"}"#),
        ("-j show locks", locks(), r#"true,"node_name":"web1"}"#),
        ("-j status", status(summary()), r#""leader_name":"db"}"#),
        ("-j show names", Vec::new(), r#""old","removed":true}"#),
    ] {
        let got = output(&socket, command, &with_names(&records));
        assert!(got.contains(want), "{command}: {got}");
    }
}

#[test]
fn members_with_short_names_fit_a_terminal() {
    let mut records = peers();
    records.retain(|rep| matches!(rep, CtlRep::Peer(peer) if peer.addr.ends_with(":7400")));
    let socket = Socket::new("names-width");
    let got = output(&socket, "-N show peers", &with_names(&records));
    assert!(got.lines().count() > 3, "{got}");
    assert!(got.lines().all(|line| line.len() <= 80), "{got}");
}

#[test]
fn usage_errors_need_no_daemon() {
    for (command, want) in [
        ("token witness", "witness: not the ID or name of a node\n"),
        ("to -w", "-w: not the ID or name of a node\n"),
        (
            "address 192.0.2.1",
            "192.0.2.1: not the ID or name of a node\n",
        ),
        ("address web1", "missing argument: address\n"),
        ("remove web1 db", "superfluous argument: db\n"),
    ] {
        let args = Vec::from_iter(command.split(' '));
        let out = dfsctl(Path::new("/nonexistent"), &args).output().unwrap();
        assert_eq!(text(&out.stderr), want);
        assert_eq!(out.status.code(), Some(1));
    }
}
