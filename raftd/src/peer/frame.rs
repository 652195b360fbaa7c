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

//! The framing of messages between nodes, inside the TLS session and after the handshake.  TLS
//! ensures integrity; a malformed frame closes the connection.
//!
//! ```text
//!  offset size
//!       0    4  length of the head, at most HEAD_MAX; all integers are little-endian
//!       4    4  total length of the payloads, at most PAYLOAD_MAX
//!       8    4  request ID, which the reply repeats; 0 in a keep-alive
//!      12       head: a PeerMsg, encoded by postcard
//!               payloads, in the order in which the head lists their lengths and checksums
//! ```

use super::tls::{Session, TlsStream};
use super::wire::{Body, Entry, PeerMsg, RequestId};
use crate::env::clock::timeout;
use crate::env::random::random_u64;
use crate::env::task::block_in_place;
use crate::fs::payload::{Location, Payload};
use crate::store::datadir::key::PublicKey;
use crate::store::datadir::known_peers::StoreId;
use crate::util::invalid;
use bytes::{Buf, Bytes, BytesMut};
use common::fs::NodeId;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};

const HEADER_LEN: usize = 12;
/// Most heads fit in this many bytes.
const HEAD_USUAL: usize = 244;
/// Large enough for a full batch of entries with long names or link targets.
const HEAD_MAX: usize = 8 << 20;
/// HEAD_MAX for a caller that is not known as a member.  A full chain of certificates fits.
const JOINING_HEAD_MAX: usize = 2048;
/// A batch of payloads is at most 1 MiB, or one payload.
const PAYLOAD_MAX: usize = 4 << 20;
/// Payloads up to this total are copied behind the head, to go in one write.
const COALESCE_MAX: usize = 64 << 10;

static TRAFFIC: AtomicU64 = AtomicU64::new(0);

/// Bytes that this process has sent to and received from all peers.
pub fn traffic() -> u64 {
    TRAFFIC.load(Ordering::Relaxed)
}

fn payload(entry: &mut Entry) -> Option<&mut Payload> {
    match &mut entry.body {
        Body::Command(cmd) => Some(&mut cmd.payload),
        _ => None,
    }
}

impl PeerMsg {
    /// The message's payloads that follow the head, in their order in the frame.
    pub fn payloads(&mut self) -> Vec<&mut Payload> {
        match self {
            PeerMsg::Append(rpc) | PeerMsg::Commit(rpc) => {
                rpc.entries.iter_mut().filter_map(payload).collect()
            }
            PeerMsg::AppendOwn(rpc, own) => {
                let entries = (0..).zip(&mut rpc.entries);
                let others = entries.filter(|(i, _)| !own.contains(i));
                others.filter_map(|(_, entry)| payload(entry)).collect()
            }
            PeerMsg::Propose(batch) => batch.iter_mut().map(|p| &mut p.payload).collect(),
            PeerMsg::SnapshotRep(part) => vec![&mut part.records],
            PeerMsg::FetchRep(blocks) => vec![&mut blocks.bytes],
            _ => Vec::new(),
        }
    }
}

/// A random ID of one run of raftd.  It tells a restarted node from a cloned one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incarnation(pub(super) [u8; 3]);

impl Incarnation {
    /// Draws a random ID for this process.  It is never zero, which stands for an unknown one.
    pub(super) fn new() -> io::Result<Incarnation> {
        let [a, b, c, ..] = random_u64()?.to_le_bytes();
        Ok(Incarnation([a | 1, b, c]))
    }

    /// Whether these are the IDs of two different raftd processes.  Zero stands for an unknown one.
    pub fn differs_from(self, other: Incarnation) -> bool {
        self != other && self != Incarnation::default() && other != Incarnation::default()
    }
}

/// A connection after its handshake.
pub struct Conn {
    pub reader: FrameReader,
    pub writer: FrameWriter,
    /// The node ID, the store ID and the key of the other end.
    pub peer: NodeId,
    pub store: StoreId,
    pub key: PublicKey,
    /// The highest protocol version of the other end.
    pub version: u16,
    pub incarnation: Incarnation,
}

impl Conn {
    pub fn new(session: Session, peer: NodeId, store: StoreId, version: u16) -> Conn {
        let (reader, writer) = split(session.stream);
        Conn {
            reader: FrameReader {
                half: reader,
                buf: BytesMut::with_capacity(16 << 10),
                is_member: true,
            },
            writer: FrameWriter {
                half: writer,
                unsent: Bytes::new(),
            },
            peer,
            store,
            key: session.key,
            version,
            incarnation: Incarnation::default(),
        }
    }
}

pub struct FrameReader {
    half: ReadHalf<TlsStream>,
    buf: BytesMut,
    is_member: bool,
}

impl FrameReader {
    /// Resets the connection, so that the kernel does not deliver unsent data after an outage.
    pub fn abort(self, writer: FrameWriter) {
        let stream = self.half.unsplit(writer.half);
        let _ = stream.get_ref().0.get_ref().set_zero_linger();
    }

    /// Accepts only small frames without payloads from now on, for a caller that is not a member.
    pub fn restrict(&mut self) {
        self.is_member = false;
    }

    /// Reads the next message and verifies its payloads; None at the end of the connection.  Cancel
    /// safe: bytes already read stay in the buffer.
    pub async fn read(&mut self) -> io::Result<Option<(RequestId, PeerMsg)>> {
        loop {
            if let Some(frame) = parse(&mut self.buf, self.is_member)? {
                return Ok(Some(frame));
            }
            if !self.receive().await? {
                return Ok(None);
            }
        }
    }

    /// Reads the next message like `read`, but fails if a gap between bytes exceeds `silence`.
    /// Calls `on_partial` whenever it has to wait for the rest of a frame.
    pub async fn read_within(
        &mut self,
        silence: Duration,
        on_partial: impl Fn(),
    ) -> io::Result<Option<(RequestId, PeerMsg)>> {
        loop {
            if let Some(frame) = parse(&mut self.buf, self.is_member)? {
                return Ok(Some(frame));
            }
            if !self.buf.is_empty() {
                on_partial();
            }
            if !timeout(silence, self.receive()).await?? {
                return Ok(None);
            }
        }
    }

    /// Reads more bytes; false at the end of the connection, or an error if that is within a frame.
    async fn receive(&mut self) -> io::Result<bool> {
        let read = match self.half.read_buf(&mut self.buf).await {
            // Peers send no TLS close_notify.  The framing detects truncation.
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => 0,
            read => read?,
        };
        TRAFFIC.fetch_add(read as u64, Ordering::Relaxed);
        match read {
            0 if self.buf.is_empty() => Ok(false),
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(true),
        }
    }
}

/// Takes the next complete frame from `buf`.  Only a member may send payloads.
pub fn parse(buf: &mut BytesMut, is_member: bool) -> io::Result<Option<(RequestId, PeerMsg)>> {
    let Some(mut header) = buf.get(..HEADER_LEN) else {
        buf.reserve(HEADER_LEN);
        return Ok(None);
    };
    let head_len = header.get_u32_le() as usize;
    let payload_len = header.get_u32_le() as usize;
    let id = RequestId(header.get_u32_le());
    let (head_max, payload_max) = if is_member {
        (HEAD_MAX, PAYLOAD_MAX)
    } else {
        (JOINING_HEAD_MAX, 0)
    };
    if head_len > head_max || payload_len > payload_max {
        return Err(invalid("frame: too large"));
    }
    let len = HEADER_LEN + head_len + payload_len;
    if buf.len() < len {
        buf.reserve(len - buf.len());
        return Ok(None);
    }
    let mut frame = buf.split_to(len).freeze();
    frame.advance(HEADER_LEN);
    let head = frame.split_to(head_len);
    let (mut msg, rest) = postcard::take_from_bytes::<PeerMsg>(&head)
        .map_err(|e| invalid(format!("frame: {e:?}")))?;
    if !rest.is_empty() {
        return Err(invalid("frame: trailing bytes"));
    }
    attach_payloads(&mut msg, frame)?;
    Ok(Some((id, msg)))
}

/// Distributes a frame's raw `bytes` to the payloads of `msg`, and verifies their checksums.
fn attach_payloads(msg: &mut PeerMsg, mut bytes: Bytes) -> io::Result<()> {
    for payload in msg.payloads() {
        let len = payload.len as usize;
        if len > bytes.len() {
            return Err(invalid("frame: payload missing"));
        }
        let own = bytes.split_to(len);
        // Copy a small payload: the log caches it, and a slice would pin the whole receive buffer.
        let own = if len <= COALESCE_MAX {
            Bytes::copy_from_slice(&own)
        } else {
            own
        };
        // An empty payload is verified too.
        payload.join(own)?;
    }
    if bytes.is_empty() {
        Ok(())
    } else {
        Err(invalid("frame: trailing payload"))
    }
}

pub struct FrameWriter {
    pub(crate) half: WriteHalf<TlsStream>,
    /// The rest of the frame from `stage`.
    unsent: Bytes,
}

impl FrameWriter {
    /// Sends one frame: header, encoded message, raw payloads.  Small payloads share one write.
    pub async fn write(&mut self, id: RequestId, mut msg: PeerMsg) -> io::Result<()> {
        self.half.write_all_buf(&mut self.unsent).await?;
        let (head, payloads) = encode(id, &mut msg)?;
        self.half.write_all(&head).await?;
        for payload in payloads {
            self.half.write_all(&payload).await?;
        }
        self.half.flush().await
    }

    /// Encodes a frame into a buffer, for `flush` to send.  Returns false, and buffers nothing, if
    /// the frame is large, would have to be read from the disk, or another one is still unsent.
    pub fn stage(&mut self, id: RequestId, msg: &mut PeerMsg) -> bool {
        let payloads = msg.payloads();
        let total: usize = payloads.iter().map(|p| p.len as usize).sum();
        if !self.unsent.is_empty() || total > COALESCE_MAX || payloads.iter().any(is_on_disk) {
            return false;
        }
        encode(id, msg)
            .map(|(frame, _)| self.unsent = frame.into())
            .is_ok()
    }

    /// Sends the staged frame.  Cancel safe.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.half.write_all_buf(&mut self.unsent).await?;
        self.half.flush().await
    }
}

/// Encodes `msg` as a frame, and counts it as traffic.  Small payloads are copied into the frame;
/// those that exceed COALESCE_MAX together are returned separately, to be written after it.
fn encode(id: RequestId, msg: &mut PeerMsg) -> io::Result<(Vec<u8>, Vec<Bytes>)> {
    let mut payloads = load_payloads(msg)?;
    let total: usize = payloads.iter().map(Bytes::len).sum();
    let copied = if total <= COALESCE_MAX { total } else { 0 };
    let mut buf = Vec::with_capacity(HEADER_LEN + HEAD_USUAL + copied);
    buf.resize(HEADER_LEN, 0);
    buf =
        postcard::serialize_with_flavor(&msg, buf).map_err(|e| invalid(format!("frame: {e:?}")))?;
    let head_len = buf.len() - HEADER_LEN;
    if head_len > HEAD_MAX || total > PAYLOAD_MAX {
        return Err(invalid("frame: too large"));
    }
    buf[..4].copy_from_slice(&(head_len as u32).to_le_bytes());
    buf[4..8].copy_from_slice(&(total as u32).to_le_bytes());
    buf[8..HEADER_LEN].copy_from_slice(&id.0.to_le_bytes());
    TRAFFIC.fetch_add((buf.len() + total) as u64, Ordering::Relaxed);
    if copied > 0 {
        payloads.drain(..).for_each(|p| buf.extend_from_slice(&p));
    }
    Ok((buf, payloads))
}

fn is_on_disk(payload: &&mut Payload) -> bool {
    matches!(payload.at, Location::Log { .. })
}

/// The bytes of a message's payloads, read back from the log where needed.
fn load_payloads(msg: &mut PeerMsg) -> io::Result<Vec<Bytes>> {
    let payloads = msg.payloads();
    let nonempty = payloads.iter().filter(|p| p.len > 0);
    let read = || nonempty.map(|p| p.bytes()).collect();
    if payloads.iter().any(is_on_disk) {
        // Reading the log may block on the disk.
        block_in_place(read)
    } else {
        read()
    }
}

#[cfg(test)]
mod tests {
    use super::super::wire::Proposal;
    use super::*;
    use crate::fs::op::Op;
    use crate::peer::handshake::tests::{greet, me, run};

    async fn pair() -> (Conn, Conn) {
        let (client, server) = greet(&me(1), NodeId(2), &me(2)).await;
        (client.expect("connect"), server.expect("accept"))
    }

    fn proposal(bytes: &'static [u8]) -> Proposal {
        Proposal {
            origin: None,
            op: Op::Nop,
            payload: Payload::new(Bytes::from_static(bytes)),
        }
    }

    #[test]
    fn payloads_follow_the_head() {
        run(async {
            let (mut a, mut b) = pair().await;
            let batch = vec![proposal(b"one"), proposal(b""), proposal(b"three")];
            let id = RequestId(7);
            let written = a.writer.write(id, PeerMsg::Propose(batch)).await;
            written.expect("write");
            let frame = b.reader.read().await.expect("read");
            let Some((RequestId(7), PeerMsg::Propose(got))) = frame else {
                panic!("another message");
            };
            let got = got.iter().map(|p| p.payload.bytes().expect("bytes"));
            assert_eq!(Vec::from_iter(got), [&b"one"[..], b"", b"three"]);
            drop(a);
            assert!(b.reader.read().await.expect("end").is_none());
        });
    }

    #[test]
    fn garbage_is_an_error() {
        run(async {
            let (mut a, mut b) = pair().await;
            a.writer.half.write_all(&[0xff; 64]).await.expect("write");
            a.writer.half.flush().await.expect("flush");
            assert!(b.reader.read().await.is_err());

            let (mut a, mut b) = pair().await;
            a.writer.half.write_all(&[7; 5]).await.expect("write");
            a.writer.half.flush().await.expect("flush");
            drop(a);
            assert!(b.reader.read().await.is_err());
        });
    }
}
