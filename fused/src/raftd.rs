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

use crate::util::{linger, lock, spawn, wait, wait_timeout};
use common::imsg::{ImsgReader, ImsgWriter, Imsgbuf};
use common::msg::{FusedToRaftd, RaftdToFused, FUSED_FRAME_MAX};
use common::sys::poll::{self, PollFlags};
use common::{fatal, log_info};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

/// Payloads up to this size are copied into the send queue and may use the control channel.
pub const SMALL_PAYLOAD_MAX: usize = 16384;
/// The number of buffers that are kept for reuse by larger payloads.
const SPARE_PAYLOADS: usize = 4;
/// WRITE requests are throttled while this many bytes are queued.
const QUEUED_MAX: usize = 32 << 20;

/// The sending half of one socket to raftd.
pub struct RaftdChannel {
    socket: Arc<OwnedFd>,
    writer: Mutex<ImsgWriter<FusedToRaftd>>,
    /// Wakes the writer thread when data is left in the queue.
    queued: Condvar,
    /// Signalled when the queue is below `QUEUED_MAX`.
    drained: Condvar,
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
}

pub type Reader = ImsgReader<RaftdToFused>;

/// A copy of the data of a large WRITE.  When it is dropped, its buffer returns to the pool.
struct Payload {
    bytes: Vec<u8>,
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        let mut spare = lock(&self.spare);
        if spare.len() < SPARE_PAYLOADS {
            spare.push(std::mem::take(&mut self.bytes));
        }
    }
}

pub fn exit_lost_raftd() -> ! {
    linger();
    // Not logged as fatal: raftd also restarts after init, join and resync.  The dead mount then
    // fails every call with ENOTCONN, so nothing is written to the directory below it.
    log_info!("fused: raftd has exited: stopping");
    common::log::exit(1)
}

impl RaftdChannel {
    /// Sets up a socket to raftd and starts its writer thread.  Also returns the receiving half.
    pub fn new(socket: OwnedFd) -> (Arc<RaftdChannel>, Reader) {
        let mut imsgbuf = Imsgbuf::new(socket, FUSED_FRAME_MAX);
        imsgbuf.allow_fdpass();
        // Send the protocol version, which `Imsgbuf::new` has queued.
        if imsgbuf.write().is_err() {
            exit_lost_raftd();
        }
        let (reader, writer) = imsgbuf.into_split();
        if let Err(e) = reader.set_blocking() {
            fatal!(e, "raftd: cannot set up the socket");
        }
        let channel = Arc::new(RaftdChannel {
            socket: writer.socket(),
            writer: Mutex::new(writer),
            queued: Condvar::new(),
            drained: Condvar::new(),
            spare: Arc::default(),
        });
        let drain = channel.clone();
        spawn("writer", move || drain.drain());
        (channel, reader)
    }

    pub fn send(&self, msg: &FusedToRaftd) {
        self.send_with(msg, &[]);
    }

    /// Queues `msg` and `payload`, and sends them at once unless the writer thread is at work.
    pub fn send_with(&self, msg: &FusedToRaftd, payload: &[u8]) {
        let mut writer = lock(&self.writer);
        let idle = writer.queued_bytes() == 0;
        let composed = match payload.len() <= SMALL_PAYLOAD_MAX {
            true => writer.compose(msg, 0, None, payload),
            false => writer.compose_owned(msg, 0, None, self.payload(payload)),
        };
        if let Err(e) = composed {
            fatal!(e, "raftd: cannot queue message");
        }
        if !idle {
            return;
        }
        match writer.write() {
            Ok(true) => (),
            Ok(false) => self.queued.notify_one(),
            // Exit from another thread: this one may have to answer the kernel during `linger`.
            Err(_) => spawn("lost", || exit_lost_raftd()),
        }
    }

    /// Copies `data` into a buffer from the pool, to save an allocation for each large WRITE.
    fn payload(&self, data: &[u8]) -> Payload {
        let spare = self.spare.clone();
        let mut bytes = lock(&spare).pop().unwrap_or_default();
        bytes.clear();
        bytes.extend_from_slice(data);
        Payload { bytes, spare }
    }

    pub fn has_capacity(&self) -> bool {
        lock(&self.writer).queued_bytes() < QUEUED_MAX
    }

    /// Waits until the send queue is below `QUEUED_MAX`.  Returns false at `deadline`.
    pub fn wait_capacity(&self, deadline: Instant) -> bool {
        let mut writer = lock(&self.writer);
        while writer.queued_bytes() >= QUEUED_MAX {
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
            while writer.queued_bytes() == 0 {
                writer = wait(&self.queued, writer);
            }
            drop(writer);
            if poll::wait(self.socket.as_fd(), PollFlags::POLLOUT, None).is_err() {
                exit_lost_raftd();
            }
            writer = lock(&self.writer);
            if writer.write().is_err() {
                exit_lost_raftd();
            }
            if writer.queued_bytes() < QUEUED_MAX {
                self.drained.notify_all();
            }
        }
    }
}
