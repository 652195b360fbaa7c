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

//! Tests dfsctl restart, which must work with the raftd of another release.

use super::*;
use common::imsg::{IMSG_HEADER_SIZE, IMSG_VERSION, Message};
use std::io::Read;

/// Returns the frame type and the payload of `msg`.
fn encoding<M: Message>(msg: M) -> (u32, Vec<u8>) {
    let (ours, mut theirs) = UnixStream::pair().expect("socketpair");
    let mut channel = Imsgbuf::<M, M>::new(ours.into(), CTL_FRAME_MAX);
    channel.compose(&msg, 0, None, &[]).expect("compose");
    channel.flush_blocking().expect("write");
    drop(channel);
    let mut bytes = Vec::new();
    theirs.read_to_end(&mut bytes).expect("read");
    // The version frame comes first.
    (M::CHANNEL, bytes.split_off(2 * IMSG_HEADER_SIZE + 4))
}

/// Released programs rely on these bytes.  Never change them.
#[test]
fn encodings_are_fixed() {
    assert_eq!(encoding(CtlReq::Restart), (7, vec![40]));
    for (reply, bytes) in [
        (CtlRep::Result(CtlResult::Ok), vec![8, 0]),
        (CtlRep::Result(CtlResult::Permission), vec![8, 1]),
        (CtlRep::Result(CtlResult::Failed), vec![8, 8]),
        (CtlRep::Result(CtlResult::Busy), vec![8, 14]),
        (CtlRep::Error("no".into()), vec![16, 2, b'n', b'o']),
    ] {
        assert_eq!(encoding(reply), (8, bytes));
    }
}

/// Runs dfsctl restart.  Each connection gets the next version and answer, and is then closed.
/// Returns the requests that arrived in the right version, and the output.
fn restart(test: &str, connections: Vec<(u32, Vec<CtlRep>)>) -> (Vec<CtlReq>, Output) {
    let socket = Socket::new(test);
    let listener = UnixListener::bind(&socket.0).expect("bind");
    let count = connections.len();
    let serve = move |(version, answer): (u32, Vec<CtlRep>)| {
        let (stream, _) = listener.accept().expect("accept");
        let mut channel =
            Imsgbuf::<CtlRep, CtlReq>::with_version(stream.into(), CTL_FRAME_MAX, version);
        let request = next_request(&mut channel).ok().flatten();
        for reply in answer {
            channel.compose(&reply, 0, None, &[]).expect("compose");
        }
        channel.flush_blocking().ok()?;
        request
    };
    let server = thread::spawn(|| connections.into_iter().filter_map(serve).collect());
    let output = dfsctl(&socket.0, &["restart"]).output().expect("run");
    // Unblock the server in case the client has connected too seldom.
    (0..count).for_each(|_| drop(UnixStream::connect(&socket.0)));
    (server.join().expect("server"), output)
}

#[test]
fn adopts_the_version_of_raftd_and_waits_for_the_mounts() {
    let other = IMSG_VERSION + 1;
    let starting = [mounts(), vec![CtlRep::End]].concat();
    let connections = vec![
        (other, vec![]),
        (other, vec![CtlRep::Result(CtlResult::Ok)]),
        (IMSG_VERSION, vec![]),
        (IMSG_VERSION, vec![CtlRep::Result(CtlResult::Busy)]),
        (IMSG_VERSION, starting),
        (IMSG_VERSION, vec![CtlRep::End]),
    ];
    let (asked, out) = restart("restart", connections);
    assert_eq!(asked[0], CtlReq::Restart);
    assert_eq!(asked[1..], [const { CtlReq::RestartResult }; 4]);
    assert_eq!(
        (text(&out.stdout), text(&out.stderr)),
        ("ok\n".into(), "".into())
    );
    assert!(out.status.success());
}

#[test]
fn failures() {
    let too_old = "the running dfsd is too old for this command: stop it and start it";
    for (version, answer, error) in [
        (14, vec![], too_old),
        (IMSG_VERSION, vec![CtlRep::Error("why".into())], "why"),
        (
            IMSG_VERSION,
            vec![CtlRep::Result(CtlResult::Permission)],
            "need root privileges",
        ),
    ] {
        let (_, out) = restart("not-restarted", vec![(version, answer)]);
        assert_eq!(text(&out.stderr), format!("dfsctl: restart: {error}\n"));
        assert_eq!(out.status.code(), Some(1));
    }
}
