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

//! The sockets to raftd.  Sending never blocks: what a socket does not accept is queued, and a
//! writer thread sends it later.  ops/dispatch.rs reads the other direction.

mod cork;
mod ledger;
mod payload;

use crate::util::{lock, spawn, wait, wait_timeout};
use common::fatal;
use common::imsg::{ImsgReader, ImsgWriter, Imsgbuf};
use common::msg::{Claim, FUSED_FRAME_MAX, FusedToRaftd, RaftdToFused};
use common::sys::poll::{self, PollFlags};
use cork::Cork;
use ledger::Ledger;
use payload::Payload;
pub use payload::free_spare_buffers;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Instant;

/// WRITE requests are throttled while this many bytes are queued.
const QUEUED_MAX: usize = 32 << 20;
/// The claims in one message.
const CLAIMS_MAX: usize = 4096;

type Writer = ImsgWriter<FusedToRaftd>;
pub type Reader = ImsgReader<RaftdToFused>;

/// The sending half of one channel to raftd.  Without a socket, requests only enter the ledger.
#[derive(Default)]
pub struct RaftdChannel {
    writer: Mutex<Option<Writer>>,
    /// Locked after `writer`, and never during a write to the socket.
    cork: Mutex<Cork>,
    /// Wakes the writer thread when data is left in the queue.
    queued: Condvar,
    /// Signalled when the queue is below `QUEUED_MAX`.
    drained: Condvar,
    /// Shared by both channels, and locked after their writers.
    ledger: Arc<Mutex<Ledger>>,
}

fn queued_bytes(writer: &Option<Writer>) -> usize {
    writer.as_ref().map_or(0, Writer::queued_bytes)
}

/// Appends `msg` and its `payload` to the writer's queue, without sending anything yet.
fn compose(writer: &mut Writer, msg: &FusedToRaftd, payload: Payload) {
    let composed = if payload.as_ref().is_empty() {
        writer.compose(msg, 0, None, &[])
    } else {
        writer.compose_owned(msg, 0, None, payload)
    };
    composed.unwrap_or_else(|e| fatal!(e, "raftd: cannot queue message"));
}

fn split(socket: OwnedFd) -> (Reader, Writer) {
    let mut imsgbuf = Imsgbuf::new(socket, FUSED_FRAME_MAX);
    imsgbuf.allow_fdpass();
    imsgbuf.into_split()
}

/// Gives the control and bulk channels new sockets, and returns their receiving halves.  The
/// `claims`, the pins and the unanswered requests that are not held precede all other messages.
pub fn connect(
    channels: [&RaftdChannel; 2],
    sockets: [OwnedFd; 2],
    mut claims: Vec<Claim>,
) -> [Reader; 2] {
    let [(control_reader, mut control), (bulk_reader, bulk)] = sockets.map(split);
    let [mut to_control, mut to_bulk] = channels.map(|channel| lock(&channel.writer));
    let [channel, _] = channels;
    let mut ledger = channel.ledger();
    claims.extend(ledger.claims());
    for claims in claims.chunks(CLAIMS_MAX) {
        compose(
            &mut control,
            &FusedToRaftd::Claims(claims.to_vec()),
            Payload::new(&[]),
        );
    }
    for (retry, payload) in ledger.retries(false) {
        compose(&mut control, &retry, payload);
    }
    compose(&mut control, &FusedToRaftd::Resume, Payload::new(&[]));
    *to_control = Some(control);
    *to_bulk = Some(bulk);
    for channel in channels {
        channel.queued.notify_one();
        channel.drained.notify_all();
    }
    [control_reader, bulk_reader]
}

impl RaftdChannel {
    /// Creates the control and bulk channels, and starts their writer threads.
    pub fn pair() -> [Arc<RaftdChannel>; 2] {
        let ledger = Arc::<Mutex<Ledger>>::default();
        [ledger.clone(), ledger].map(|ledger| {
            let channel = Arc::new(RaftdChannel {
                ledger,
                ..RaftdChannel::default()
            });
            let drain = channel.clone();
            spawn("writer", move || drain.drain());
            channel
        })
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.ledger)
    }

    pub fn send(&self, msg: &FusedToRaftd) {
        self.send_with(msg, &[]);
    }

    /// Queues `msg` and `payload`, and sends them at once unless the writer thread is at work.
    pub fn send_with(&self, msg: &FusedToRaftd, payload: &[u8]) {
        self.send_after_corked(Some((msg, Payload::new(payload))));
    }

    /// Sends the messages that are due or that `next` must follow (cork.rs), and then `next`.
    fn send_after_corked(&self, next: Option<(&FusedToRaftd, Payload)>) {
        let mut connected = lock(&self.writer);
        let before = lock(&self.cork).take_before(next.as_ref().map(|(msg, _)| *msg));
        let before = before.iter().map(|(msg, payload)| (msg, payload.clone()));
        let idle = queued_bytes(&connected) == 0;
        for (msg, payload) in before.chain(next) {
            let may_send = self.ledger().admit(msg, &payload);
            if let Some(writer) = connected.as_mut().filter(|_| may_send) {
                compose(writer, msg, payload);
            }
        }
        if idle && queued_bytes(&connected) > 0 && !write(&mut connected) {
            self.queued.notify_one();
        }
    }

    /// Sends the held requests, and holds no further ones.  Call it on the control channel.
    pub fn send_held(&self) {
        let mut connected = lock(&self.writer);
        let Some(writer) = connected.as_mut() else {
            return;
        };
        let mut ledger = self.ledger();
        for (retry, payload) in ledger.retries(true) {
            compose(writer, &retry, payload);
        }
        compose(writer, &FusedToRaftd::Retried, Payload::new(&[]));
        ledger.is_resumed = true;
        self.queued.notify_one();
    }

    pub fn has_capacity(&self) -> bool {
        queued_bytes(&lock(&self.writer)) < QUEUED_MAX
    }

    /// Waits until the send queue is below `QUEUED_MAX`.  Returns false at `deadline`.
    pub fn wait_capacity(&self, deadline: Instant) -> bool {
        let mut writer = lock(&self.writer);
        while queued_bytes(&writer) >= QUEUED_MAX {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            writer = wait_timeout(&self.drained, writer, left);
        }
        true
    }

    /// The writer thread: sends queued data whenever the socket is writable.
    fn drain(&self) {
        let mut writer = lock(&self.writer);
        loop {
            let waiting = writer.as_ref().filter(|writer| writer.queued_bytes() > 0);
            let Some(socket) = waiting.map(Writer::socket) else {
                writer = wait(&self.queued, writer);
                continue;
            };
            drop(writer);
            if let Err(e) = poll::wait(socket.as_fd(), PollFlags::POLLOUT, None) {
                fatal!(e, "raftd: poll");
            }
            writer = lock(&self.writer);
            write(&mut writer);
            if queued_bytes(&writer) < QUEUED_MAX {
                self.drained.notify_all();
            }
        }
    }
}

/// Sends what the socket takes, and returns whether nothing is left.  An error ends the connection.
fn write(connected: &mut Option<Writer>) -> bool {
    let Some(writer) = connected else {
        return true;
    };
    let written = writer.write();
    if written.is_err() {
        let _ = writer.shutdown();
        *connected = None;
    }
    written.unwrap_or(true)
}
