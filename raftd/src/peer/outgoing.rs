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

//! The writing half of a link's connection, and the requests that await their replies.
//!
//! The link's task writes the queued requests.  While there are none, a caller writes a small one
//! itself, which saves a task switch, or a wake-up of the runtime if it is another thread.

use super::frame::FrameWriter;
use super::wire::{PeerMsg, RequestId};
use crate::util::Mutex;
use futures_util::FutureExt;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// At this many unanswered requests, those that their callers have abandoned are dropped.
const WAITING_MAX: usize = 1024;

type Answer = oneshot::Sender<PeerMsg>;

pub(super) struct Request {
    msg: PeerMsg,
    answer: Option<Answer>,
    pub queued: Option<Arc<()>>,
}

impl Request {
    pub fn new(msg: PeerMsg, answer: Option<Answer>) -> Request {
        Request {
            msg,
            answer,
            queued: None,
        }
    }
}

#[derive(Default)]
pub(super) struct Outgoing {
    open: tokio::sync::Mutex<Option<Open>>,
    waiting: Mutex<HashMap<RequestId, Answer>>,
    /// Each queued request has a reference, so that no caller overtakes it.
    pub queued: Arc<()>,
    /// The socket has not taken all of a caller's frame, so the task must `flush`.
    pub unflushed: Notify,
}

struct Open {
    writer: FrameWriter,
    last: RequestId,
    /// A write has failed or was cancelled, perhaps within its frame.
    is_torn: bool,
    is_trusted: Box<dyn Fn() -> bool + Send>,
}

pub(super) fn lost() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl Outgoing {
    /// Begins to use a connection, for as long as its peer `is_trusted`.
    pub async fn open(&self, writer: FrameWriter, is_trusted: impl Fn() -> bool + Send + 'static) {
        *self.open.lock().await = Some(Open {
            writer,
            last: RequestId::KEEP_ALIVE,
            is_torn: false,
            is_trusted: Box::new(is_trusted),
        });
    }

    /// Stops using the connection, and fails the unanswered requests.  Returns its writing half.
    pub async fn close(&self) -> Option<FrameWriter> {
        let open = self.open.lock().await.take();
        self.waiting.lock().clear();
        Some(open?.writer)
    }

    /// Writes `request` on the caller's thread, without waiting.  Returns false if it must be
    /// queued instead: the connection is busy or unusable, the frame is large, or it would overtake
    /// a queued request.
    pub fn try_write(&self, request: &mut Request) -> bool {
        let Ok(mut open) = self.open.try_lock() else {
            return false;
        };
        // Each queued request holds a reference to `queued`.
        let is_idle = Arc::strong_count(&self.queued) == 1;
        let Some(open) = open
            .as_mut()
            .filter(|open| is_idle && !open.is_torn && (open.is_trusted)())
        else {
            return false;
        };
        if !open.writer.stage(open.last.next(), &mut request.msg) {
            return false;
        }
        self.register(open, request.answer.take());
        if !matches!(open.writer.flush().now_or_never(), Some(Ok(()))) {
            self.unflushed.notify_one();
        }
        true
    }

    /// Writes a request from the link's task, and waits until the socket has taken it.  Fails if
    /// the connection is closed, or its peer is no longer trusted.
    pub async fn write(&self, request: Request) -> io::Result<()> {
        let mut open = self.open.lock().await;
        let open = open
            .as_mut()
            .filter(|open| (open.is_trusted)())
            .ok_or_else(lost)?;
        self.register(open, request.answer);
        // If the write fails or is cancelled, this keeps `try_write` from following half a frame.
        open.is_torn = true;
        open.writer.write(open.last, request.msg).await?;
        open.is_torn = false;
        Ok(())
    }

    /// Sends the rest of a frame that `try_write` could not write completely.
    pub async fn flush(&self) -> io::Result<()> {
        let mut open = self.open.lock().await;
        open.as_mut().ok_or_else(lost)?.writer.flush().await
    }

    /// The ID of the last request on this connection.
    pub async fn last(&self) -> Option<RequestId> {
        Some(self.open.lock().await.as_ref()?.last)
    }

    /// Removes and returns the channel on which the caller of request `id` awaits its reply.
    pub fn take_answer(&self, id: RequestId) -> Option<Answer> {
        self.waiting.lock().remove(&id)
    }

    /// Gives the next request its ID, in `open.last`, and keeps the channel for its reply under
    /// that ID.
    fn register(&self, open: &mut Open, answer: Option<Answer>) {
        open.last = open.last.next();
        if let Some(answer) = answer {
            let mut waiting = self.waiting.lock();
            if waiting.len() >= WAITING_MAX {
                // A peer may never answer a request that its caller has abandoned.
                waiting.retain(|_, answer| !answer.is_closed());
            }
            waiting.insert(open.last, answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::op::Op;
    use crate::fs::payload::Payload;
    use crate::peer::frame::FrameReader;
    use crate::peer::handshake::tests::{greet, me, run};
    use crate::peer::wire::Proposal;
    use bytes::Bytes;
    use common::fs::NodeId;
    use tokio::io::AsyncWriteExt;
    use tokio::task::unconstrained;

    async fn pair(is_trusted: bool) -> (Outgoing, FrameReader) {
        let (client, server) = greet(&me(1), NodeId(2), &me(2)).await;
        let outgoing = Outgoing::default();
        let writer = client.expect("connect").writer;
        outgoing.open(writer, move || is_trusted).await;
        (outgoing, server.expect("accept").reader)
    }

    /// Small enough for `try_write`.
    fn payload(n: u32) -> Bytes {
        Bytes::from(n.to_le_bytes().repeat(1000))
    }

    fn request(n: u32) -> Request {
        let proposal = Proposal {
            origin: None,
            op: Op::Nop,
            payload: Payload::new(payload(n)),
        };
        Request::new(PeerMsg::Propose(vec![proposal]), None)
    }

    /// Reads to the end of the connection, which must have exactly the requests 1 to `last`.
    async fn expect_requests(mut peer: FrameReader, last: u32) {
        for n in 1..=last {
            let Some((id, PeerMsg::Propose(batch))) = peer.read().await.expect("read") else {
                panic!("request {n} is missing");
            };
            assert_eq!(id, RequestId(n));
            assert_eq!(batch[0].payload.bytes().expect("bytes"), payload(n));
        }
        assert!(peer.read().await.expect("end").is_none());
    }

    async fn shut_down(outgoing: &Outgoing) -> FrameWriter {
        let mut writer = outgoing.close().await.expect("writer");
        writer.half.shutdown().await.expect("shutdown");
        writer
    }

    #[test]
    fn frames_stay_whole_when_the_socket_fills() {
        // Either the next request or a flush completes the last frame.
        for has_next in [false, true] {
            run(async {
                let (outgoing, peer) = pair(true).await;
                // The socket must stop the writes, rather than tokio's task budget.
                let last = unconstrained(async {
                    let mut last = 0;
                    while outgoing.try_write(&mut request(last + 1)) {
                        last += 1;
                    }
                    last
                })
                .await;
                assert!(outgoing.unflushed.notified().now_or_never().is_some());
                let finish = async {
                    if has_next {
                        outgoing.write(request(last + 1)).await.expect("write");
                    } else {
                        outgoing.flush().await.expect("flush");
                    }
                    shut_down(&outgoing).await
                };
                tokio::join!(finish, expect_requests(peer, last + u32::from(has_next)));
            });
        }
    }

    #[test]
    fn no_caller_overtakes_a_queued_request() {
        run(async {
            let (outgoing, peer) = pair(true).await;
            let mut first = request(1);
            let mut second = request(2);
            first.queued = Some(outgoing.queued.clone());
            assert!(!outgoing.try_write(&mut second));
            outgoing.write(first).await.expect("write");
            assert!(outgoing.try_write(&mut second));
            outgoing.flush().await.expect("flush");
            tokio::join!(shut_down(&outgoing), expect_requests(peer, 2));
        });
    }

    #[test]
    fn an_untrusted_peer_gets_nothing() {
        run(async {
            let (outgoing, peer) = pair(false).await;
            assert!(!outgoing.try_write(&mut request(1)));
            assert!(outgoing.write(request(1)).await.is_err());
            outgoing.flush().await.expect("flush");
            tokio::join!(shut_down(&outgoing), expect_requests(peer, 0));
        });
    }
}
