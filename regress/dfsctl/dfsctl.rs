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

//! Runs dfsctl(8) and mount_dfs(8) against a mock control socket.  Checks the requests that they
//! send, and compares their output with the .ok files here.

#![forbid(unsafe_code)]

#[macro_use]
#[path = "../built.rs"]
mod built;
mod health;
mod lock;
mod names;
mod recover;
mod restart;

use common::conf::MountId;
use common::ctl::audit::AuditReq;
use common::ctl::hook::{CtlHook, HookState};
use common::ctl::lock::{LockAction, LockReq};
use common::ctl::snapshot::{CtlSchedule, CtlSnapshot, CtlSnapshotTotals, SnapshotState};
use common::ctl::{
    CTL_FRAME_MAX, CtlAttach, CtlDifference, CtlLock, CtlLog, CtlMount, CtlPeer, CtlQuota, CtlRep,
    CtlReq, CtlResult, CtlSource, CtlSummary, CtlSync, CtlVerified, MemberRole, MountState,
    PeerState, Role,
};
use common::fs::{FsError, InodeNo, NodeId};
use common::hook::{HookEvent, HookResult};
use common::imsg::{ImsgError, Imsgbuf};
use common::lock::{LockKind, LockRange};
use common::snapshot::Grace;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread;

/// A temporary control socket.
struct Socket(PathBuf);

impl Socket {
    fn new(test: &str) -> Socket {
        let name = format!("dfsctl-{test}.{}", std::process::id());
        Socket(std::env::temp_dir().join(name))
    }

    /// Runs `client` and answers its requests in order.  Returns the requests and its output.
    fn serve(&self, client: &mut Command, answers: &[&[CtlRep]]) -> (Vec<CtlReq>, Output) {
        let _ = fs::remove_file(&self.0);
        let listener = UnixListener::bind(&self.0).expect("bind");
        let answers: Vec<Vec<CtlRep>> = answers.iter().map(|a| a.to_vec()).collect();
        let server = thread::spawn(move || {
            let mut asked = Vec::new();
            let mut answers = answers.into_iter();
            let (stream, _) = listener.accept().expect("accept");
            let mut channel = Imsgbuf::<CtlRep, CtlReq>::new(stream.into(), CTL_FRAME_MAX);
            while let Some(req) = next_request(&mut channel).expect("imsg") {
                asked.push(req);
                for rep in answers.next().expect("a question too many") {
                    channel.compose(&rep, 0, None, &[]).expect("compose");
                }
                channel.flush_blocking().expect("write");
            }
            asked
        });
        let output = client.output().expect("run");
        // Unblock the server in case the client never connected.
        drop(UnixStream::connect(&self.0));
        (server.join().expect("server"), output)
    }
}

/// Skips the login name, which has no reply.
fn next_request(channel: &mut Imsgbuf<CtlRep, CtlReq>) -> Result<Option<CtlReq>, ImsgError> {
    match channel.recv_blocking()?.map(|imsg| imsg.msg) {
        Some(CtlReq::Audit(AuditReq::Login(_))) => next_request(channel),
        other => Ok(other),
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

fn dfsctl(socket: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(built!("CARGO_BIN_EXE_dfsctl"));
    command.arg("-s").arg(socket).args(args);
    command
}

fn mount_dfs(socket: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(built!("CARGO_BIN_EXE_mount_dfs"));
    command.arg("-s").arg(socket).args(args);
    command
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

fn must_be(file: &str, got: &str) {
    let path = Path::new(&built!("CARGO_MANIFEST_DIR"))
        .join("regress/dfsctl")
        .join(file);
    let want = fs::read_to_string(&path).expect(file);
    assert!(got == want, "{file}: expected\n{want}but got\n{got}");
}

fn summary() -> CtlSummary {
    CtlSummary {
        cluster: "prod".into(),
        node: NodeId(1),
        role: Role::Follower,
        leader: Some(NodeId(2)),
        term: 7,
        applied: 48211,
        committed: 48211,
        quorum: true,
        current: true,
        age: Some(0),
        alarm: None,
        version: 12,
        newest_version: 12,
        bytes: 10 << 30,
        bytes_free: 9 << 30,
        inodes: 1000000,
        inodes_free: 999000,
    }
}

fn peers() -> Vec<CtlRep> {
    let peer = |id: u64, role, matched: Option<u64>, since, state| {
        CtlRep::Peer(CtlPeer {
            id: NodeId(id),
            addr: format!("192.0.2.{id}:7400"),
            descr: (id == 3).then(|| "in the \"other\"\nbuilding".into()),
            role,
            matched,
            lag: matched.map(|matched| 48211 - matched),
            round_trip: (state == PeerState::Up).then_some(id * id * id * 1234),
            since,
            state,
            member: matched.map(|_| MemberRole::Voter),
        })
    };
    let day = 86400;
    let CtlRep::Peer(far) = peer(5, Role::Unknown, None, 9 * day + 3 * 3600, PeerState::Down)
    else {
        panic!()
    };
    let far = CtlPeer {
        addr: "[2001:db8:77:1200::5]:7401".into(),
        ..far
    };
    vec![
        peer(1, Role::Follower, Some(48211), 8047, PeerState::ThisNode),
        peer(2, Role::Leader, Some(48211), 8038, PeerState::Up),
        peer(3, Role::Follower, Some(48102), 41, PeerState::Up),
        peer(
            4,
            Role::Learner,
            Some(0),
            day + 7500,
            PeerState::NeedsResync,
        ),
        CtlRep::Peer(far),
        peer(6, Role::Unknown, None, 8047, PeerState::NotMember),
    ]
}

fn mounts() -> Vec<CtlRep> {
    let mount = |id, point: &str, subtree: &str, read_only, open, state| {
        CtlRep::Mount(CtlMount {
            id: MountId(id),
            point: point.into(),
            subtree: subtree.into(),
            read_only,
            open,
            state,
        })
    };
    vec![
        mount(0, "/mnt/home", "/home", false, 12, MountState::Serving),
        mount(1, "/var/www", "/", true, 0, MountState::Starting),
        mount(7, "/mnt/x\u{1b}[1m", "/", true, 0, MountState::Detached),
    ]
}

fn log() -> CtlRep {
    CtlRep::Log(CtlLog {
        first: 30001,
        last: 48215,
        flushed: 48213,
        committed: 48211,
        applied: 48211,
        checkpoint: 47000,
        floor: 30000,
        segments: 3,
        spare: 2,
        bytes: 190 << 20,
        limit: 4 << 30,
        groups: 12034,
        flushes: 12040,
        written: 999,
        checkpoints: 17,
        ahead: 4,
        recalls: 4,
        unasked: 9,
    })
}

fn quotas() -> Vec<CtlRep> {
    let quota = |path: &str, used: u64, limit: u64, inodes: u64, most: u64, counting| {
        CtlRep::Quota(CtlQuota {
            path: path.into(),
            used_bytes: used,
            limit_bytes: limit,
            used_inodes: inodes,
            limit_inodes: most,
            counting,
        })
    };
    vec![
        quota("/", 3 << 30, 0, 123456, 0, false),
        quota("/home/anna", 512 << 20, 1 << 30, 4711, 10000, false),
        quota("/www/\u{1b}[1m", 4096, 0, 2, 5, true),
    ]
}

fn locks() -> Vec<CtlRep> {
    let lock = |id, node, range, kind, held| {
        CtlRep::Lock(CtlLock {
            id,
            ino: InodeNo(9000 + node),
            node: NodeId(node),
            pid: 4711,
            range,
            kind,
            held,
            path: None,
        })
    };
    let some = LockRange { start: 5, end: 99 };
    vec![
        lock(48001, 1, LockRange::WHOLE, LockKind::Exclusive, true),
        lock(48017, 2, some, LockKind::Shared, true),
        lock(48020, 2, LockRange::WHOLE, LockKind::Shared, false),
    ]
}

fn syncs() -> Vec<CtlRep> {
    let sync = |node, files, bytes, seconds| {
        CtlRep::Sync(CtlSync {
            node: NodeId(node),
            files,
            all_files: 51_000,
            bytes,
            all_bytes: 2 << 30,
            seconds,
        })
    };
    vec![sync(4, 12_034, 512 << 20, 6), sync(5, 0, 0, 0)]
}

fn sources() -> Vec<CtlRep> {
    let source = |source: &str, found: &[&str], error: Option<&str>| {
        let found = found.iter().map(|addr| addr.parse().expect("address"));
        CtlRep::Source(CtlSource {
            source: source.into(),
            found: found.collect(),
            error: error.map(String::from),
        })
    };
    let nodes = ["192.0.2.1:7400", "[2001:db8::2]:7401"];
    vec![
        source("file /etc/hosts.dfs", &nodes, None),
        source("multicast 239.255.74.0", &[], None),
        source("srv _dfsd._tcp.a", &nodes[..1], Some("no\nanswer")),
    ]
}

/// The totals of a verify that found nothing.
fn verified() -> CtlVerified {
    CtlVerified {
        nodes: vec![NodeId(1), NodeId(2), NodeId(3)],
        missing: Vec::new(),
        records: 91822,
        bytes: 37 << 30,
        changing: 0,
        complete: true,
    }
}

fn hooks() -> Vec<CtlRep> {
    let failed = CtlHook {
        name: "certs".into(),
        event: HookEvent::Change,
        state: HookState::Retrying,
        runs: 12,
        failures: 2,
        result: Some(HookResult::Exited(1)),
        age: Some(61),
    };
    let new = CtlHook {
        name: "carp".into(),
        event: HookEvent::Quorum,
        state: HookState::Starting,
        runs: 0,
        failures: 0,
        result: None,
        age: None,
    };
    vec![CtlRep::Hook(new), CtlRep::Hook(failed)]
}

fn snapshots() -> Vec<CtlRep> {
    let snapshot = |name: &str, index, kept_bytes, period, state| {
        CtlRep::Snapshot(CtlSnapshot {
            is_held: false,
            name: name.into(),
            time: 1_798_261_200,
            index,
            kept_bytes,
            period,
            state,
        })
    };
    let named = "before-restore-20261226T050000Z";
    let hourly = "1h-20261226T0500Z";
    let period = 3600;
    let keep = 24;
    vec![
        snapshot(named, 40112, 1 << 29, None, SnapshotState::Ready),
        snapshot(hourly, 48007, 1032, Some(period), SnapshotState::InUse),
        CtlRep::Schedule(CtlSchedule {
            period,
            keep,
            grace: Grace::DEFAULT,
        }),
        CtlRep::SnapshotTotals(CtlSnapshotTotals {
            count: 2,
            age: Some(61),
            kept_bytes: (1 << 29) + 1032,
        }),
    ]
}

fn status(summary: CtlSummary) -> Vec<CtlRep> {
    let mut records = vec![CtlRep::Summary(summary)];
    records.extend(peers());
    records.extend(mounts());
    records.extend(health::nodes());
    records.extend(health::alarms());
    records.push(CtlRep::End);
    records
}

#[test]
fn table_output() {
    let socket = Socket::new("columns");
    let ended = |mut records: Vec<CtlRep>| {
        records.push(CtlRep::End);
        records
    };
    let cases = [
        ("status", CtlReq::ShowSummary, status(summary())),
        ("show summary", CtlReq::ShowSummary, status(summary())),
        ("show peers", CtlReq::ShowPeers, ended(peers())),
        ("show mounts", CtlReq::ShowMounts, ended(mounts())),
        ("show log", CtlReq::ShowLog, ended(vec![log()])),
        ("quota", CtlReq::ShowQuota(None), ended(quotas())),
        ("show locks", CtlReq::ShowLocks, ended(locks())),
        ("show sync", CtlReq::ShowSync, ended(syncs())),
        ("show discovery", CtlReq::ShowDiscovery, ended(sources())),
        ("show hooks", CtlReq::ShowHooks, ended(hooks())),
        ("show snapshots", CtlReq::ShowSnapshots, ended(snapshots())),
        ("show recoveries", CtlReq::ShowRecoveries, ended(Vec::new())),
        (
            "verify",
            CtlReq::Verify,
            ended(vec![CtlRep::Verified(verified())]),
        ),
    ];
    for (command, req, records) in cases {
        let words: Vec<&str> = command.split(' ').collect();
        let name = words.last().expect("word").replace("summary", "status");
        for (json, suffix) in [(None, "ok"), (Some("-j"), "json.ok")] {
            let args: Vec<&str> = json.into_iter().chain(words.iter().copied()).collect();
            let (asked, out) = socket.serve(&mut dfsctl(&socket.0, &args), &[&records]);
            assert_eq!(asked, std::slice::from_ref(&req));
            assert_eq!(text(&out.stderr), "");
            assert_eq!(out.status.code(), Some(0));
            must_be(&format!("{name}.{suffix}"), &text(&out.stdout));
        }
    }
}

#[test]
fn status_summary_lines() {
    let socket = Socket::new("first");
    let cases = [
        CtlSummary {
            role: Role::Leader,
            leader: Some(NodeId(1)),
            ..summary()
        },
        CtlSummary {
            role: Role::Candidate,
            leader: None,
            quorum: false,
            current: false,
            age: Some(3672),
            ..summary()
        },
        CtlSummary {
            current: false,
            ..summary()
        },
        CtlSummary {
            role: Role::Unknown,
            leader: None,
            term: 0,
            applied: 0,
            quorum: false,
            current: false,
            age: None,
            ..summary()
        },
        CtlSummary {
            version: 11,
            ..summary()
        },
        CtlSummary {
            current: false,
            alarm: Some("data/00/1f: No space\nleft on device".into()),
            ..summary()
        },
    ];
    let mut lines = String::new();
    for case in cases {
        let well = case.quorum && case.current;
        let records = [CtlRep::Summary(case), CtlRep::End];
        let (_, out) = socket.serve(&mut dfsctl(&socket.0, &["status"]), &[&records]);
        assert_eq!(out.status.code(), Some(if well { 0 } else { 1 }));
        let out = text(&out.stdout);
        let header = out.find("  Node").expect("header");
        lines += &out[..header];
    }
    must_be("first.ok", &lines);
}

/// The requests of the membership commands, and the message when raftd refuses one.
#[test]
fn membership_commands() {
    let socket = Socket::new("members");
    let addr = |text: &str| text.parse().expect("address");
    let cases: [(&[&str], CtlReq); 11] = [
        (
            &["init", "prod", "192.0.2.1"],
            CtlReq::Init {
                cluster: "prod".into(),
                addr: Some(std::net::IpAddr::from([192, 0, 2, 1])),
            },
        ),
        (
            &["join", "-w", " 8a1f\r"],
            CtlReq::Join {
                token: "8a1f".into(),
                role: MemberRole::Witness,
                force: false,
            },
        ),
        (&["revoke", "8a1f"], CtlReq::RevokeToken("8a1f".into())),
        (&["show", "tokens"], CtlReq::ShowTokens),
        (&["leave"], CtlReq::Leave),
        (&["rekey"], CtlReq::Rekey),
        (&["remove", "3"], CtlReq::Remove(NodeId(3))),
        (
            &["demote", "3"],
            CtlReq::SetVoter {
                node: NodeId(3),
                votes: false,
            },
        ),
        (
            &["address", "3", "2001:db8::3"],
            CtlReq::SetAddress {
                node: NodeId(3),
                addr: addr("[2001:db8::3]:7400"),
            },
        ),
        (&["token"], CtlReq::CreateToken(None)),
        (&["token", "3"], CtlReq::CreateToken(Some(NodeId(3)))),
    ];
    for (words, req) in cases {
        let no = CtlRep::Error("not now".into());
        let (asked, out) = socket.serve(&mut dfsctl(&socket.0, words), &[&[no]]);
        assert_eq!(asked, std::slice::from_ref(&req), "{words:?}");
        // A token is a secret.
        let words = if words.contains(&"join") || words.contains(&"revoke") {
            &words[..1]
        } else {
            words
        };
        let said = format!("dfsctl: {}: not now\n", words.join(" "));
        assert_eq!((out.status.code(), text(&out.stderr)), (Some(1), said));
    }
    let token = CtlRep::Token("8a1f".into());
    let (_, out) = socket.serve(&mut dfsctl(&socket.0, &["token"]), &[&[token]]);
    assert_eq!(text(&out.stdout), "8a1f\n");
}

#[test]
fn token_and_snapshot_as_json() {
    let socket = Socket::new("as-json");
    let token = (CtlReq::CreateToken(None), CtlRep::Token("8a1f".into()));
    let ok = CtlRep::Result(CtlResult::Ok);
    let take = (CtlReq::TakeSnapshot("a".into()), ok);
    for (line, (req, rep), want) in [
        ("-j token", &token, "8a1f"),
        ("token -j", &token, r#"{"token":"8a1f"}"#),
        ("token -jy", &token, r#"{"token":"8a1f"}"#),
        ("-j snapshot take a", &take, "ok"),
        ("snapshot take -j a", &take, r#"{"snapshot":"a"}"#),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let (asked, out) =
            socket.serve(&mut dfsctl(&socket.0, &words), &[std::slice::from_ref(rep)]);
        assert_eq!(asked, std::slice::from_ref(req), "{line}");
        assert_eq!(text(&out.stdout), format!("{want}\n"), "{line}");
    }
}

/// verify exits with 1 if anything differs or could not be compared.
#[test]
fn verify_reports_differences() {
    let socket = Socket::new("differences");
    let differs = |nodes: &[u64], what: &str| {
        CtlRep::Difference(CtlDifference {
            nodes: nodes.iter().copied().map(NodeId).collect(),
            what: what.into(),
        })
    };
    let part = CtlRep::Verified(CtlVerified {
        records: 1000,
        complete: false,
        ..verified()
    });
    let missing = CtlVerified {
        nodes: vec![NodeId(1), NodeId(2)],
        missing: vec![NodeId(3)],
        ..verified()
    };
    let changing = CtlVerified {
        changing: 2,
        ..verified()
    };
    let cases = [
        vec![
            part.clone(),
            differs(&[3], "inode 4711: contents, bytes 0 to 1048575"),
            CtlRep::Verified(verified()),
        ],
        vec![
            differs(&[1, 2], "directory 1: name \"\u{1b}\""),
            differs(&[2], "inode 12"),
            part,
        ],
        vec![CtlRep::Verified(missing)],
        vec![CtlRep::Verified(changing)],
    ];
    for (json, file) in [
        (None, "verify.differs.ok"),
        (Some("-j"), "verify.differs.json.ok"),
    ] {
        let mut said = String::new();
        for case in &cases {
            let args: Vec<&str> = json.into_iter().chain(["verify"]).collect();
            let records = [&case[..], &[CtlRep::End]].concat();
            let (_, out) = socket.serve(&mut dfsctl(&socket.0, &args), &[&records]);
            assert_eq!(out.status.code(), Some(1));
            said += &text(&out.stdout);
        }
        must_be(file, &said);
    }
}

#[test]
fn commands_may_be_abbreviated() {
    let socket = Socket::new("short");
    let cases: [(&[&str], CtlReq); 15] = [
        (&["r"], CtlReq::Reload),
        (&["re"], CtlReq::Reload),
        (&["show", "s"], CtlReq::ShowSummary),
        (&["stat"], CtlReq::ShowSummary),
        (&["sh", "su"], CtlReq::ShowSummary),
        (&["sh", "p"], CtlReq::ShowPeers),
        (&["log", "v"], CtlReq::LogVerbose(true)),
        (&["log", "brief"], CtlReq::LogVerbose(false)),
        (&["rel"], CtlReq::Reload),
        (&["rep", "2"], CtlReq::Replace(NodeId(2))),
        (&["sh", "locks"], CtlReq::ShowLocks),
        (&["c", "17"], CtlReq::CancelLock(17)),
        (&["tr"], CtlReq::Transfer(None)),
        (&["tr", "3"], CtlReq::Transfer(Some(NodeId(3)))),
        (&["stop"], CtlReq::Stop),
    ];
    for (words, req) in cases {
        let answer = if req.is_show() {
            CtlRep::End
        } else {
            CtlRep::Result(CtlResult::Ok)
        };
        let (asked, out) = socket.serve(&mut dfsctl(&socket.0, words), &[&[answer]]);
        assert_eq!(asked, std::slice::from_ref(&req), "{words:?}");
        if !req.is_show() {
            assert_eq!(text(&out.stdout), "ok\n");
            assert_eq!(out.status.code(), Some(0));
        }
    }
}

#[test]
fn errors() {
    let nowhere = Path::new("/nonexistent/dfsd.sock");
    let mut all = String::new();
    let cases: [&[&str]; 23] = [
        &[],
        &["cancel"],
        &["cancel", "x"],
        &["cancel", "1", "2"],
        &["s"],
        &["st"],
        &["frob"],
        &["show"],
        &["show", "frob"],
        &["log", ""],
        &["status", "now"],
        &["quota", "-x"],
        &["quota", "-d"],
        &["quota", "-d", "-b1", "/"],
        &["quota", "-b", "1,5G", "/"],
        &["init", "prod", "myhost"],
        &["init", "192.0.2.1"],
        &["init", "--version"],
        &["address", "1", "::1", "0"],
        &["quota", "-i", "16777216T", "/"],
        &["quota", "/", "/"],
        &["-x"],
        &["status"],
    ];
    for words in cases {
        let out = dfsctl(nowhere, words).output().expect("run");
        assert_eq!(out.status.code(), Some(1), "{words:?}");
        assert_eq!(text(&out.stdout), "");
        all += &format!("$ dfsctl {}\n{}", words.join(" "), text(&out.stderr));
    }
    must_be("errors.ok", &all);
}

#[test]
fn error_results_are_reported() {
    let socket = Socket::new("results");
    let mut all = String::new();
    for result in [CtlResult::Permission, CtlResult::ConfigError] {
        let answer = [CtlRep::Result(result)];
        let (_, out) = socket.serve(&mut dfsctl(&socket.0, &["reload"]), &[&answer]);
        assert_eq!(out.status.code(), Some(1));
        all += &text(&out.stderr);
    }
    assert_eq!(
        all,
        "dfsctl: reload: need root privileges\n\
         dfsctl: reload: configuration not changed: see the log\n"
    );
}

#[test]
fn quota_options() {
    let socket = Socket::new("quota");
    let set = |path: &str, bytes, inodes| CtlReq::SetQuota {
        path: path.into(),
        bytes,
        inodes,
    };
    let show = |path: &str| CtlReq::ShowQuota(Some(path.into()));
    let cases: [(&[&str], CtlReq); 10] = [
        (&["quota", "-b1.5GB", "/"], set("/", Some(3 << 29), None)),
        (&["quota", "/a"], show("/a")),
        (&["quota", "b/../c/./d"], show("/usr/c/d")),
        (&["quota", "/../a//b/"], show("/a/b")),
        (&["quota", "."], show("/usr")),
        (&["quota", "-b", "10g", "/"], set("/", Some(10 << 30), None)),
        (&["quota", "-i", "2K", "/a"], set("/a", None, Some(2048))),
        (
            &["quota", "-b0", "-i7", "a"],
            set("/usr/a", Some(0), Some(7)),
        ),
        (&["q", "-d", "/a"], CtlReq::DropQuota("/a".into())),
        (
            &["quota", "-d", "--", "-d"],
            CtlReq::DropQuota("/usr/-d".into()),
        ),
    ];
    for (words, req) in cases {
        let answer = if req.is_show() {
            CtlRep::End
        } else {
            CtlRep::Result(CtlResult::Ok)
        };
        let mut command = dfsctl(&socket.0, words);
        let (asked, _) = socket.serve(command.current_dir("/usr"), &[&[answer]]);
        assert_eq!(asked, [req], "{words:?}");
    }
    let mut all = String::new();
    for result in [
        CtlResult::Refused(FsError::NotFound),
        CtlResult::NestedQuota,
        CtlResult::NoQuota,
    ] {
        let answer = [CtlRep::Result(result)];
        let mut command = dfsctl(&socket.0, &["quota", "-i", "1", "/a"]);
        let (_, out) = socket.serve(&mut command, &[&answer]);
        assert_eq!(out.status.code(), Some(1));
        all += &text(&out.stderr);
    }
    assert_eq!(
        all,
        "dfsctl: quota -i 1 /a: not found\n\
         dfsctl: quota -i 1 /a: quotas cannot be nested: dfsctl quota shows the one above or below\n\
         dfsctl: quota -i 1 /a: has no quota\n"
    );
}

#[test]
fn arguments_need_not_be_utf8() {
    let mut socket = Socket::new("bytes");
    socket.0.as_mut_os_string().push(OsStr::from_bytes(b"\xff"));
    let path = OsStr::from_bytes(b"/caf\xe9");

    let refusal = CtlRep::Result(CtlResult::NoQuota);
    let mut quota = dfsctl(&socket.0, &["quota", "-d"]);
    let req = CtlReq::DropQuota(path.into());
    let (asked, out) = socket.serve(quota.arg(path), &[&[refusal]]);
    assert_eq!(asked, [req]);
    let want = "dfsctl: quota -d /caf\u{fffd}: has no quota\n";
    assert_eq!(text(&out.stderr), want);

    let mut lock = dfsctl(&socket.0, &["lock"]);
    lock.arg(path).arg("echo").arg(path);
    let answers = [
        [CtlRep::End],
        [lock::GRANTED],
        [lock::VALID],
        [lock::RELEASED],
    ];
    let (asked, out) = socket.serve(&mut lock, &answers.each_ref().map(|a| &a[..]));
    assert!(
        matches!(&asked[1], CtlReq::Lock(LockReq { action: LockAction::Acquire { path: sent, .. }, .. }) if sent.as_os_str() == path)
    );
    assert_eq!(out.stdout, b"/caf\xe9\n");
}

#[test]
fn control_characters_are_escaped() {
    let socket = Socket::new("control");
    for c in ['\u{1b}', '\u{7f}', '\u{9b}', '\u{202e}'] {
        let name = format!("/a{c}b");
        let check = |out: Output| {
            let all = text(&out.stdout) + &text(&out.stderr);
            assert!(all.contains("/a\\u") && !all.contains(c), "{all:?}");
        };
        for words in [
            &[][..],
            &["status"],
            &["cancel"],
            &["quota", "-b"],
            &["init", "a"],
        ] {
            check(dfsctl(&socket.0, words).arg(&name).output().expect("run"));
        }
        let summary = CtlSummary {
            alarm: Some(name.clone()),
            ..summary()
        };
        let records = [CtlRep::Summary(summary), CtlRep::End];
        let cases: [(&[&str], &[CtlRep]); 4] = [
            (&["status"], &records),
            (&["-j", "status"], &records),
            (&["reload"], &[CtlRep::Error(name.clone())]),
            (&["token"], &[CtlRep::Token(name.clone())]),
        ];
        for (words, answer) in cases {
            check(socket.serve(&mut dfsctl(&socket.0, words), &[answer]).1);
        }
    }
}

/// Neither needs a running dfsd.
#[test]
fn help_and_version() {
    let run = |words: &[&str]| {
        let out = dfsctl(Path::new("/nonexistent"), words).output();
        let out = out.expect("run");
        assert_eq!((out.status.code(), text(&out.stderr)), (Some(0), "".into()));
        text(&out.stdout)
    };
    for word in ["help", "-h", "--help"] {
        must_be("help.ok", &run(&[word]));
    }
    let list = run(&["help"]);
    assert_eq!(run(&["help", "frob"]), list);
    let entries = list.lines().filter_map(|line| line.strip_prefix("  "));
    for entry in entries.filter(|entry| !entry.starts_with(' ')) {
        let is_group = ["log ", "service ", "show ", "snapshot "]
            .iter()
            .any(|g| entry.starts_with(g));
        let name = Vec::from_iter(entry.split(' ').take(1 + usize::from(is_group)));
        let usage = run(&[&["help"], &name[..]].concat());
        let synopsis = entry.split("  ").next().expect("synopsis");
        assert!(
            usage.starts_with(&format!("usage: dfsctl {synopsis}\n\n")),
            "{usage}"
        );
        let operand: &[&str] = if name == ["help"] { &[] } else { &["3"] };
        assert_eq!(run(&[&name[..], &["--help"]].concat()), usage);
        assert_eq!(run(&[&name[..], operand, &["-h"]].concat()), usage);
    }
    assert_eq!(run(&["-h", "le"]), run(&["--help", "leave"]));
    assert!(run(&["snapshot", "-h"]).contains("\n  snapshot drop name "));
    for topic in ["export", "snapshot"] {
        assert!(run(&["help", topic]).contains("\nSee dfs-backup(7)."));
    }
    assert!(run(&["help", "leave"]).contains("\nSee dfsctl(8)."));
    let version = concat!("dfsctl ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(run(&["-V"]), version);
}

#[test]
fn status_without_a_cluster() {
    let socket = Socket::new("none");
    let records = status(CtlSummary {
        node: NodeId(0),
        quorum: false,
        alarm: Some("in no cluster".into()),
        ..summary()
    });
    let (_, out) = socket.serve(&mut dfsctl(&socket.0, &["status"]), &[&records]);
    assert_eq!(out.status.code(), Some(1));
    assert!(text(&out.stdout).starts_with("alarm: in no cluster\n  Node"));
}

#[test]
fn a_closed_output_pipe_is_not_reported() {
    let socket = Socket::new("gone");
    let sh = |socket: &Path| {
        let mut sh = Command::new("sh");
        sh.arg("-c")
            .arg("\"$0\" -s \"$1\" status | :")
            .arg(built!("CARGO_BIN_EXE_dfsctl"))
            .arg(socket);
        sh
    };
    let (_, out) = socket.serve(&mut sh(&socket.0), &[&status(summary())]);
    assert_eq!(text(&out.stderr), "");
}

#[test]
fn mounts_are_found_by_path() {
    let socket = Socket::new("mount");
    let dir = std::env::temp_dir().join(format!("mount_dfs.{}", std::process::id()));
    fs::create_dir_all(dir.join("real")).expect("mkdir");
    let dir = dir.canonicalize().expect("canonicalize");
    std::os::unix::fs::symlink("real", dir.join("link")).expect("symlink");
    let record = |id: u32, point: PathBuf| {
        CtlRep::Mount(CtlMount {
            id: MountId(id),
            point: point.to_str().expect("UTF-8").into(),
            subtree: "/".into(),
            read_only: false,
            open: 0,
            state: MountState::Detached,
        })
    };
    // Neither mount point exists, which shows that mount_dfs does not access them.
    let shown = [
        record(4, dir.join("real/a")),
        record(9, dir.join("link/b")),
        CtlRep::End,
    ];
    let ok: &[CtlRep] = &[CtlRep::Result(CtlResult::Ok)];
    for (name, id) in [
        ("real/a", 4),
        ("link/b", 9),
        ("link/a", 4),
        ("./real//b/", 9),
    ] {
        let mut command = mount_dfs(&socket.0, &[name]);
        command.current_dir(&dir);
        let (asked, out) = socket.serve(&mut command, &[&shown, ok]);
        assert_eq!(
            asked,
            [
                CtlReq::ShowMounts,
                CtlReq::Mount(CtlAttach::as_is(MountId(id)))
            ]
        );
        assert_eq!((out.status.code(), text(&out.stderr)), (Some(0), "".into()));
    }

    let name = dir.join("real/a");
    let name = name.to_str().expect("UTF-8");
    let not: &[CtlRep] = &[CtlRep::Result(CtlResult::NotMounted)];
    let (asked, out) = socket.serve(&mut mount_dfs(&socket.0, &["-u", name]), &[&shown, not]);
    assert_eq!(asked, [CtlReq::ShowMounts, CtlReq::Umount(MountId(4))]);
    assert_eq!(
        text(&out.stderr),
        format!("mount_dfs: {name}: not mounted\n")
    );
    assert_eq!(out.status.code(), Some(1));

    let error: &[CtlRep] = &[CtlRep::Error("not now".into())];
    for replies in [&[error][..], &[&shown, error]] {
        let (_, out) = socket.serve(&mut mount_dfs(&socket.0, &["-u", name]), replies);
        assert_eq!(text(&out.stderr), "mount_dfs: not now\n");
        assert_eq!(out.status.code(), Some(1));
    }

    let (asked, out) = socket.serve(&mut mount_dfs(&socket.0, &["/mnt/x"]), &[&shown]);
    assert_eq!(asked, [CtlReq::ShowMounts]);
    assert_eq!(
        text(&out.stderr),
        "mount_dfs: /mnt/x: not in dfsd.conf; add: mount \"/mnt/x\" { }\n"
    );
    assert_eq!(out.status.code(), Some(1));

    let out = mount_dfs(&socket.0, &[]).output().expect("run");
    assert_eq!(
        text(&out.stderr),
        "usage: mount_dfs [-uv] [-o options] [-s socket] [spec] directory\n"
    );
    fs::remove_dir_all(&dir).expect("rmdir");
}
