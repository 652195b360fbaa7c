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

//! The handshake and the frames between peers.  The test plays a node of versions 18 to 19,
//! byte by byte, against the accepting side.

use crate::dir::Dir;
use crate::sample::sample;
use crate::samples::Samples;
use common::conf::{Conf, Secret};
use common::fs::NodeId;
use raftd::fs::op::Op;
use raftd::fs::payload::Payload;
use raftd::peer::frame::Conn;
use raftd::peer::handshake::{Caller, LocalNode, PeerStatus, VERSIONS, accept};
use raftd::peer::tls::{Session, Tls};
use raftd::peer::wire::{PeerMsg, Proposal, RequestId};
use raftd::store::datadir::key;
use raftd::store::datadir::known_peers::StoreId;
use ring::hmac;
use std::future::ready;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const SECRET: [u8; 32] = [7; 32];
const STORE: u64 = 0x1112_1314_1516_1718;

/// The first 112 bytes of a hello.
fn claim(from: u64, to: u64) -> Vec<u8> {
    let mut claim = b"dfsdpeer\x12\0\x13\0\x04\x01\x02\x03".to_vec();
    claim.extend([from, to].map(u64::to_le_bytes).concat());
    claim.extend(b"test");
    claim.resize(96, 0);
    claim.extend([STORE, 0].map(u64::to_le_bytes).concat());
    claim
}

fn proof(side: &[u8], session: &Session, claim: &[u8]) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &SECRET);
    let tag = hmac::sign(&key, &[side, &session.binding, claim].concat());
    tag.as_ref().to_vec()
}

/// Connects, and sends the hello that `hello` builds for the TLS session.
async fn connect(
    server: &LocalNode,
    client: &Tls,
    standing: PeerStatus,
    hello: impl Fn(&Session) -> Vec<u8>,
) -> (Session, io::Result<Caller>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let calls = async {
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await;
        let mut session = client.connect(stream.unwrap()).await.unwrap();
        let hello = hello(&session);
        session.stream.write_all(&hello).await.unwrap();
        session.stream.flush().await.unwrap();
        session
    };
    let accepts = async {
        let (stream, from) = listener.accept().await.unwrap();
        accept(server, |_, _| ready(standing), stream, from.ip()).await
    };
    tokio::join!(calls, accepts)
}

/// Checks the reply hello, except for its version range, random bytes and proof.
async fn check_answer(samples: &mut Samples, name: &str, session: &mut Session) {
    let mut hello = [0; 144];
    session.stream.read_exact(&mut hello).await.unwrap();
    let (claim, its_proof) = hello.split_at_mut(112);
    assert_eq!(its_proof, proof(b"s", session, claim));
    let versions = [VERSIONS.start(), VERSIONS.end()].map(|v| v.to_le_bytes());
    assert_eq!(claim[8..12], versions.concat());
    claim[8..12].fill(0);
    claim[13..16].fill(0);
    samples.check_bytes(name, claim);
}

/// Checks that the frame is echoed unchanged.
async fn check_frame(samples: &mut Samples, session: &mut Session, mut conn: Conn) {
    let proposal = |bytes: &'static str| Proposal {
        origin: None,
        op: Op::Nop,
        payload: Payload::new(bytes.into()),
    };
    let id = RequestId(0x0a0b);
    let msg = PeerMsg::Propose(vec![proposal("ab"), proposal("c")]);
    let mut frame = vec![0; 12 + postcard::to_vec(&msg).unwrap().len() + 3];
    conn.writer.write(id, msg).await.unwrap();
    session.stream.read_exact(&mut frame).await.unwrap();
    samples.check_bytes("frame with payloads", &frame);
    session.stream.write_all(&frame).await.unwrap();
    session.stream.flush().await.unwrap();
    let Some((same, PeerMsg::Propose(batch))) = conn.reader.read().await.unwrap() else {
        panic!("another frame");
    };
    let payloads: Vec<_> = batch.iter().map(|p| p.payload.bytes().unwrap()).collect();
    assert_eq!((same, payloads), (id, vec!["ab".into(), "c".into()]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hello_and_frames() {
    let mut samples = Samples::open("handshake.ok");
    let dir = Dir::new("golden");
    let client_dir = Dir::new("golden");
    let conf = Conf {
        cluster: "test".into(),
        node: NodeId(2),
        name: String::new(),
        ..sample("").unwrap().0
    };
    let store = Arc::new(crate::files::store(&dir.0));
    let server = LocalNode::new(&conf, store, Some(Secret(SECRET))).unwrap();
    key::make(&client_dir.0).unwrap();
    let client = Tls::new(&key::load(&client_dir.0).unwrap().0).unwrap();

    let hello = |session: &Session| [claim(1, 2), proof(b"c", session, &claim(1, 2))].concat();
    for (name, standing) in [
        ("hello to an unknown peer", PeerStatus::Known),
        ("hello to a known peer", PeerStatus::Known),
        ("hello to a removed node", PeerStatus::Removed),
        ("hello to a cloned node", PeerStatus::Duplicate),
    ] {
        let (mut session, caller) = connect(&server, &client, standing, hello).await;
        check_answer(&mut samples, name, &mut session).await;
        assert_eq!(caller.is_ok(), standing == PeerStatus::Known, "{name}");
    }

    let (mut session, caller) = connect(&server, &client, PeerStatus::Known, hello).await;
    let Ok(Caller::Peer(conn)) = caller else {
        panic!("not accepted as a peer");
    };
    assert_eq!(conn.peer, NodeId(1));
    assert_eq!((conn.store, conn.version), (StoreId(STORE), 19));
    session.stream.read_exact(&mut [0; 144]).await.unwrap();
    check_frame(&mut samples, &mut session, conn).await;

    let with_token = |_: &Session| [claim(0, 0), vec![9; 32]].concat();
    let (_session, caller) = connect(&server, &client, PeerStatus::Unknown, with_token).await;
    assert!(matches!(caller, Ok(Caller::Joining(_, secret)) if secret == [9; 32]));

    // A node that has only version 18 is refused, whether it is a member or wants to join.
    for mut old in [claim(1, 2), claim(0, 0)] {
        old[10] = 18;
        let hello = |session: &Session| [old.clone(), proof(b"c", session, &old)].concat();
        let (_session, caller) = connect(&server, &client, PeerStatus::Known, hello).await;
        let cause = caller.err().expect("refused").to_string();
        assert_eq!(
            cause,
            "handshake: peer has versions 18 to 18, need 19 to 20"
        );
    }
    samples.finish();
}
