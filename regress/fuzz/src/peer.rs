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

//! Peer frames: the result does not depend on how the bytes arrive, buffers stay within the limits,
//! payloads match their checksums, and a message survives being encoded again.

use crate::Target;
use crate::input::{Input, SEPARATOR, golden};
use bytes::{Bytes, BytesMut};
use raftd::fs::payload::Payload;
use raftd::peer::frame::parse;
use raftd::peer::wire::{PeerMsg, Proposal};
use raftd::store::types::TypeConfig;

pub const TARGET: Target = Target {
    name: "peer",
    count: 30_000,
    separator: SEPARATOR,
    samples,
    check,
};

/// The longest frames of a member and of a node that is joining.
const MEMBER_MAX: usize = 12 + (12 << 20);
const JOINING_MAX: usize = 12 + 2048;

fn samples() -> Vec<Vec<u8>> {
    let mut values = golden("types.ok", "PeerMsg");
    for op in golden("types.ok", "Op") {
        let op = postcard::from_bytes(&op).expect("Op");
        let proposal = Proposal {
            origin: None,
            op,
            payload: Payload::none(),
        };
        values.push([&head(&PeerMsg::Propose(vec![proposal]))[..], b"data"].concat());
    }
    let members = values
        .chunks(1)
        .chain(values.chunks(3))
        .flat_map(|parts| Input::samples(1, parts));
    members
        .chain(values.chunks(2).flat_map(|parts| Input::samples(0, parts)))
        .collect()
}

fn head(msg: &PeerMsg) -> Vec<u8> {
    postcard::to_vec(msg).expect("encode")
}

fn frame(id: u32, head: &[u8], payloads: &[u8]) -> Vec<u8> {
    let header = [head.len() as u32, payloads.len() as u32, id].map(u32::to_le_bytes);
    [header.as_flattened(), head, payloads].concat()
}

fn encode(id: u32, msg: &mut PeerMsg) -> Vec<u8> {
    let mut all = Vec::new();
    for payload in msg.payloads() {
        let bytes = payload.bytes().expect("payload");
        assert_eq!(
            (payload.len, payload.crc),
            (bytes.len() as u32, crc32c::crc32c(&bytes))
        );
        all.extend_from_slice(&bytes);
    }
    frame(id, &head(msg), &all)
}

/// Frames a message.  The bytes that follow it in `part` are divided among its payloads.
fn repair(part: &[u8]) -> Vec<u8> {
    if let Ok((mut msg, rest)) = postcard::take_from_bytes::<PeerMsg>(part) {
        let mut rest = Bytes::copy_from_slice(rest);
        for payload in msg.payloads() {
            *payload = Payload::new(rest.split_to(rest.len().div_ceil(2)));
        }
        if !msg.payloads().is_empty() {
            return encode(1, &mut msg);
        }
    }
    frame(1, part, &[])
}

/// Returns the messages encoded again, and the error or the length of an incomplete last frame.
fn receive(stream: &[u8], chunk: usize, is_member: bool) -> (Vec<Vec<u8>>, Result<usize, String>) {
    let longest = if is_member { MEMBER_MAX } else { JOINING_MAX };
    let mut buf = BytesMut::new();
    let mut all = Vec::new();
    let mut chunks = stream.chunks(chunk);
    loop {
        let before = buf.len();
        let parsed = parse(&mut buf, is_member);
        // A buffer may double when it grows.
        assert!(buf.capacity() <= 2 * (longest + stream.len()));
        match parsed {
            Ok(Some((id, mut msg))) => {
                assert!(before - buf.len() <= longest);
                assert!(is_member || msg.payloads().iter().all(|payload| payload.len == 0));
                all.push(encode(id.0, &mut msg));
                if let PeerMsg::Append(rpc) = msg {
                    let _ = openraft::raft::AppendEntriesRequest::<TypeConfig>::try_from(rpc);
                }
            }
            Ok(None) => match chunks.next() {
                Some(bytes) => buf.extend_from_slice(bytes),
                None => return (all, Ok(buf.len())),
            },
            Err(e) => return (all, Err(e.to_string())),
        }
    }
}

fn check(input: &[u8]) -> bool {
    let input = Input::decode(input);
    let frames = Vec::from_iter(input.parts.iter().take(32).map(|part| repair(part)));
    let stream = input.damage(&frames.concat());
    let is_member = input.mode != 0;
    let whole = receive(&stream, usize::MAX, is_member);
    assert_eq!(receive(&stream, input.chunk, is_member), whole);
    let (all, end) = whole;
    let is_accepted = end == Ok(0) && !all.is_empty();
    assert_eq!(receive(&all.concat(), usize::MAX, is_member), (all, Ok(0)));
    is_accepted
}
