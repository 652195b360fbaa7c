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

//! Tests dfsctl lock, which must also work with the raftd of a later release.

use super::*;
use common::ctl::lock::{FIRST_VERSION, LockAction, LockRep, LockReq};
use common::imsg::IMSG_VERSION;
use std::process::Stdio;
use std::time::Duration;

const INO: InodeNo = InodeNo(5);
pub const GRANTED: CtlRep = CtlRep::Locked(LockRep::Granted {
    fence: 48001,
    ino: INO,
});
/// The next renewal is due after a tenth of the grace time, which no test lasts.
pub const VALID: CtlRep = valid(3000);
pub const RELEASED: CtlRep = CtlRep::Locked(LockRep::Released);
const ENDLESS: [&str; 4] = ["/x", "sh", "-c", "sleep 600; true"];

const fn valid(grace: u64) -> CtlRep {
    let left = Duration::from_secs(3600);
    let grace = Duration::from_secs(grace);
    CtlRep::Locked(LockRep::Valid { left, grace })
}

/// Runs dfsctl lock.  Each connection has a protocol version, and closes after its last reply.
/// Returns the lock requests that were answered, and the output.
fn lock(test: &str, args: &[&str], connections: Vec<(u32, Vec<CtlRep>)>) -> (Vec<LockReq>, Output) {
    let socket = Socket::new(test);
    let listener = UnixListener::bind(&socket.0).expect("bind");
    let count = connections.len();
    let serve = move |(version, replies): (u32, Vec<CtlRep>)| {
        let (stream, _) = listener.accept().expect("accept");
        let mut channel =
            Imsgbuf::<CtlRep, CtlReq>::with_version(stream.into(), CTL_FRAME_MAX, version);
        let mut asked = Vec::new();
        let mut replies = replies.into_iter();
        while let (Ok(()), Ok(Some(imsg))) = (channel.flush_blocking(), channel.recv_blocking()) {
            let answer = match imsg.msg {
                CtlReq::ShowMounts => mounts().into_iter().chain([CtlRep::End]).collect(),
                CtlReq::Lock(req) => {
                    let Some(reply) = replies.next() else { break };
                    asked.push(req);
                    vec![reply]
                }
                other => panic!("{other:?}"),
            };
            for reply in answer {
                channel.compose(&reply, 0, None, &[]).expect("compose");
            }
        }
        asked
    };
    let server = thread::spawn(|| connections.into_iter().flat_map(serve).collect());
    let mut client = dfsctl(&socket.0, &["lock"]);
    let output = client.args(args).stdin(Stdio::null()).output();
    // Unblock the server in case the client has connected too seldom.
    (0..count).for_each(|_| drop(UnixStream::connect(&socket.0)));
    (server.join().expect("server"), output.expect("run"))
}

fn has_lost(out: &Output) -> bool {
    let is_reported = text(&out.stderr).contains("dfsctl: /x: lock lost\n");
    out.status.code() == Some(70) && is_reported
}

#[test]
fn requests_and_exit_codes() {
    let run = |args: &[&str], replies: &[CtlRep]| {
        lock("lock", args, vec![(IMSG_VERSION, replies.to_vec())])
    };
    let held = [GRANTED, VALID, RELEASED];
    let script = "echo $DFSD_LOCK_FENCE; exit 7";
    let (asked, out) = run(&["/mnt/home/x/../a", "sh", "-c", script], &held);
    let actions: Vec<_> = asked.into_iter().map(|req| req.action).collect();
    match &actions[..] {
        [
            LockAction::Acquire { path, wait, .. },
            LockAction::Renew { ino: INO },
            LockAction::Release,
        ] => {
            assert_eq!((&**path, *wait), (Path::new("/mnt/home/a"), true))
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(out.status.code(), Some(7));
    assert_eq!(text(&out.stdout), "48001\n");
    let (asked, out) = run(&["-w", "0", "/x", "true"], &held);
    assert!(matches!(
        asked[0].action,
        LockAction::Acquire { wait: false, .. }
    ));
    assert_eq!(out.status.code(), Some(0));
    // The output stays open until the command's children are terminated too.
    let (_, out) = run(&ENDLESS, &[GRANTED, valid(1), CtlRep::LockLost, RELEASED]);
    assert!(has_lost(&out), "{out:?}");
    let (_, out) = run(&["/x", "/nonexistent/command"], &held);
    assert_eq!(out.status.code(), Some(71));
    for (result, code) in [
        (CtlResult::Lock(FsError::WouldBlock), 75),
        (CtlResult::Lock(FsError::NotFound), 66),
        (CtlResult::Lock(FsError::Io), 69),
        (CtlResult::Lock(FsError::NoLocks), 69),
        (CtlResult::Lock(FsError::NoQuorum), 69),
        (CtlResult::Permission, 77),
    ] {
        let (_, out) = run(&["/x", "echo", "ran"], &[CtlRep::Result(result)]);
        assert_eq!(out.status.code(), Some(code), "{result:?}");
        assert!(out.stdout.is_empty() && text(&out.stderr).starts_with("dfsctl: /x: "));
    }
    let (_, out) = run(&["-w", "60", &"/x".repeat(50_000), "true"], &[]);
    assert_eq!(out.status.code(), Some(66));
    // raftd does not answer.
    let (_, out) = run(&["-w", "1", "/x", "true"], &[]);
    assert_eq!(out.status.code(), Some(75));
}

#[test]
fn adopts_the_version_of_each_raftd() {
    let no_quorum = CtlRep::Result(CtlResult::Lock(FsError::NoQuorum));
    let connections = vec![
        (IMSG_VERSION, vec![]),
        (IMSG_VERSION + 1, vec![]),
        (IMSG_VERSION + 1, vec![no_quorum]),
        (IMSG_VERSION + 1, vec![GRANTED]),
        (IMSG_VERSION + 2, vec![]),
        (IMSG_VERSION + 2, vec![VALID, RELEASED]),
    ];
    let (asked, out) = lock("lock-upgrade", &["/x", "true"], connections);
    assert_eq!(out.status.code(), Some(0), "{out:?}");
    assert!(asked.len() == 4 && asked.iter().all(|req| req.key == asked[0].key));
}

#[test]
fn a_raftd_without_these_messages_is_an_error() {
    let connections = vec![(FIRST_VERSION - 1, vec![])];
    let (_, out) = lock("lock-too-old", &["/x", "echo", "ran"], connections);
    assert!(
        out.status.code() == Some(69) && out.stdout.is_empty(),
        "{out:?}"
    );
}

/// A new raftd can answer before it has a lease.
#[test]
fn a_shorter_promise_does_not_replace_a_longer_one() {
    let left = Duration::ZERO;
    let grace = Duration::from_secs(1);
    let none = CtlRep::Locked(LockRep::Valid { left, grace });
    let replies = [
        vec![GRANTED, valid(1)],
        vec![none; 3],
        vec![CtlRep::LockLost, RELEASED],
    ];
    let (asked, out) = lock("shorter", &ENDLESS, vec![(IMSG_VERSION, replies.concat())]);
    assert!(has_lost(&out), "{out:?}");
    let actions: Vec<_> = asked.into_iter().map(|req| req.action).collect();
    assert_eq!(actions[1..6], vec![LockAction::Renew { ino: INO }; 5]);
}
