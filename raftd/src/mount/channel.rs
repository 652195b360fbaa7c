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

//! One socket to a fused process.  A dedicated thread reads it; any task or thread writes.  A
//! malformed message closes the socket: it is a bug or an attack.
//!
//! Each write wakes a thread of fused, so messages that are not urgent wait for the next one.  Their
//! order never changes.

use crate::env::clock::sleep;
use crate::env::task::{spawn, spawn_blocking};
use crate::util::Mutex;
use common::fs::InodeNo;
use common::imsg::{ImsgReader, ImsgWriter, Imsgbuf};
use common::log_warnx;
use common::msg::{FUSED_FRAME_MAX, FusedToRaftd, RaftdToFused};
use common::sys::poll::{self, PollFlags};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a message that no caller waits for is held back, to be sent together with another.
const COALESCE_DELAY: Duration = Duration::from_millis(1);
/// With this many bytes queued, fused has stopped reading, and the socket is closed.
const QUEUE_MAX: usize = 64 << 20;

/// Limits on the inodes whose invalidations are held back, and on the bytes of those.
const INVALIDATED_MAX: usize = 32;
const HELD_BYTES: usize = 16 << 10;

/// Something that fused or the kernel can cache again only after a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cached {
    Inode(InodeNo),
    Listing(InodeNo),
}

pub struct Channel {
    socket: Arc<OwnedFd>,
    writer: Mutex<ImsgWriter<RaftdToFused>>,
    /// What was invalidated since fused was last sent anything to cache.  Locked after `writer`.
    invalidated: Mutex<Vec<Cached>>,
    /// Wakes `drain`, because messages are queued.
    wake: Notify,
    soon: AtomicBool,
    /// `queue` was called since the last `flush`.
    has_queued: AtomicBool,
    /// Ends `drain`, which would otherwise keep the socket open.
    is_closed: AtomicBool,
}

pub type Reader = ImsgReader<FusedToRaftd>;

impl Channel {
    /// Wraps a socket to fused, and spawns the task that writes its queue.  Needs the runtime.
    pub fn new(fd: OwnedFd) -> (Arc<Channel>, Reader) {
        let mut imsgbuf = Imsgbuf::new(fd, FUSED_FRAME_MAX);
        imsgbuf.allow_fdpass();
        let (reader, writer) = imsgbuf.into_split();
        let channel = Arc::new(Channel {
            socket: reader.socket(),
            writer: Mutex::new(writer),
            wake: Notify::new(),
            invalidated: Mutex::default(),
            soon: AtomicBool::new(false),
            has_queued: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        });
        spawn(channel.clone().drain());
        (channel, reader)
    }

    /// Sends a message, with an optional descriptor and `bulk` data, without blocking.  A
    /// background task writes the remainder.  If fused lets too much pile up, the socket is closed.
    pub fn send(&self, msg: &RaftdToFused, fd: Option<OwnedFd>, bulk: bytes::Bytes) {
        let mut writer = self.writer.lock();
        self.invalidated.lock().clear();
        let composed = if bulk.is_empty() {
            writer.compose(msg, 0, fd, &[])
        } else {
            writer.compose_owned(msg, 0, fd, bulk)
        };
        if let Err(e) = composed {
            log_warnx!("fused: {e}");
            return;
        }
        self.write(&mut writer);
    }

    /// Writes as much of the queue as the socket takes, and leaves the rest to the `drain` task.
    /// Closes the socket after an error, or if fused has let more than `QUEUE_MAX` bytes pile up.
    fn write(&self, writer: &mut ImsgWriter<RaftdToFused>) {
        self.has_queued.store(false, Ordering::SeqCst);
        let full = writer.queued_bytes() > QUEUE_MAX;
        match writer.write() {
            Ok(true) => {}
            Ok(false) if !full => self.wake.notify_one(),
            // The reading thread notices the shutdown and detaches the client.
            Ok(false) | Err(_) => drop(writer.shutdown()),
        }
    }

    /// Queues a message to go with the next one, or with `flush`, which the caller must call.
    pub fn queue(&self, msg: &RaftdToFused) {
        compose(&mut self.writer.lock(), msg);
        self.has_queued.store(true, Ordering::SeqCst);
    }

    /// Sends the messages from `queue` in one write, which wakes fused once.
    pub fn flush(&self) {
        if self.has_queued.load(Ordering::SeqCst) {
            self.write(&mut self.writer.lock());
        }
    }

    /// Queues an invalidation of `of`.  If that was already invalidated and fused has had no reply
    /// since, nothing can be cached, so `flush` need not send it.  It still goes with the next
    /// message, because a later reply may be older than the change.
    pub fn queue_invalidation(&self, of: Cached, msg: &RaftdToFused) {
        let mut writer = self.writer.lock();
        compose(&mut writer, msg);
        let mut invalidated = self.invalidated.lock();
        let is_repeated = invalidated.contains(&of);
        if !is_repeated && invalidated.len() < INVALIDATED_MAX {
            invalidated.push(of);
        }
        if !is_repeated || writer.queued_bytes() > HELD_BYTES {
            self.has_queued.store(true, Ordering::SeqCst);
        }
    }

    /// Queues a message that fused may cache, to go with the next one or with `flush`.  Repeated
    /// invalidations are therefore no longer held back.
    pub fn queue_reply(&self, msg: &RaftdToFused) {
        let mut writer = self.writer.lock();
        compose(&mut writer, msg);
        self.invalidated.lock().clear();
        self.has_queued.store(true, Ordering::SeqCst);
    }

    /// Call this on the control channel before a reply that fused may cache, such as an ACL, goes
    /// on the bulk channel.  Sends the invalidations that were held back as repetitions.
    pub fn note_bulk_reply(&self) {
        let mut writer = self.writer.lock();
        if !std::mem::take(&mut *self.invalidated.lock()).is_empty() {
            self.write(&mut writer);
        }
    }

    /// Sends the queued messages after `COALESCE_DELAY`, unless another one takes them along.
    pub fn flush_soon(&self) {
        if self.has_queued.load(Ordering::SeqCst) && !self.soon.swap(true, Ordering::Relaxed) {
            self.wake.notify_one();
        }
    }

    /// Task: writes queued messages when woken; after `COALESCE_DELAY` if they are not urgent.
    async fn drain(self: Arc<Self>) {
        while !self.is_closed.load(Ordering::SeqCst) {
            self.wake.notified().await;
            if self.soon.load(Ordering::Relaxed) {
                sleep(COALESCE_DELAY).await;
                self.soon.store(false, Ordering::Relaxed);
            }
            let written = self.writer.lock().write();
            let written = match written {
                Ok(false) => self.write_rest().await,
                written => written.map(drop),
            };
            if written.is_err() {
                return;
            }
        }
    }

    /// Writes until the queue is empty.  It blocks a thread, because a socket that the runtime
    /// watches would wake the runtime for every message.
    async fn write_rest(self: &Arc<Self>) -> io::Result<()> {
        let channel = self.clone();
        let write = move || {
            while !channel.writer.lock().write()? {
                poll::wait(channel.socket.as_fd(), PollFlags::POLLOUT, None)?;
            }
            Ok(())
        };
        spawn_blocking(write).await?
    }

    /// Whether the other end has closed the socket, even if it still has data to read.
    pub fn has_hung_up(&self) -> bool {
        let hang_up = poll::wait(
            self.socket.as_fd(),
            PollFlags::POLLHUP,
            Some(Duration::ZERO),
        );
        hang_up.unwrap_or(true)
    }

    /// Closes the connection and ends the `drain` task.  An error of the socket no longer matters.
    pub fn shutdown(&self) {
        let _ = self.writer.lock().shutdown();
        self.is_closed.store(true, Ordering::SeqCst);
        self.wake.notify_one();
    }
}

/// Appends a message without descriptor or data to the queue.  A failure is only logged.
fn compose(writer: &mut ImsgWriter<RaftdToFused>, msg: &RaftdToFused) {
    if let Err(e) = writer.compose(msg, 0, None, &[]) {
        log_warnx!("fused: {e}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::Attr;
    use common::imsg::ReadStatus;
    use common::msg::CONTROL_BUF;
    use common::sys::socket::{set_bufs, socketpair};

    const INO: InodeNo = InodeNo::ROOT;

    /// A channel and fused's end of it.  The log index identifies each message.
    struct Pair {
        channel: Arc<Channel>,
        fused: Imsgbuf<FusedToRaftd, RaftdToFused>,
    }

    impl Pair {
        /// Sends invalidation 1, and holds 2.  `drain` never runs, so only the test writes.
        fn with_held() -> Pair {
            let runtime = tokio::runtime::Builder::new_current_thread().build();
            let runtime = runtime.expect("runtime");
            let _entered = runtime.enter();
            let (ours, theirs) = socketpair().expect("socketpair");
            for end in [&ours, &theirs] {
                set_bufs(end.as_fd(), CONTROL_BUF).expect("buffers");
            }
            let mut pair = Pair {
                channel: Channel::new(ours).0,
                fused: Imsgbuf::new(theirs, FUSED_FRAME_MAX),
            };
            assert_eq!(pair.invalidate(1), [1]);
            assert!(pair.invalidate(2).is_empty());
            pair
        }

        /// Invalidates INO, and returns what fused receives.
        fn invalidate(&mut self, index: u64) -> Vec<u64> {
            let ino = INO;
            let data = None;
            let msg = RaftdToFused::InvalInode {
                ino,
                data,
                version: 0,
                index,
            };
            self.channel.queue_invalidation(Cached::Inode(ino), &msg);
            self.channel.flush();
            self.received()
        }

        fn received(&mut self) -> Vec<u64> {
            while self.fused.read().expect("read") == ReadStatus::Data {}
            std::iter::from_fn(|| self.fused.get().expect("message"))
                .map(|imsg| match imsg.msg {
                    RaftdToFused::InvalInode { index, .. }
                    | RaftdToFused::DirAttr { index, .. } => index,
                    _ => panic!("another message"),
                })
                .collect()
        }
    }

    /// The channel treats this like any reply.
    fn reply(index: u64) -> RaftdToFused {
        let attr = Attr::default();
        RaftdToFused::DirAttr { attr, index }
    }

    #[test]
    fn a_held_invalidation_precedes_the_next_reply() {
        let mut pair = Pair::with_held();
        pair.channel.send(&reply(3), None, bytes::Bytes::new());
        assert_eq!(pair.received(), [2, 3]);
        assert_eq!(pair.invalidate(4), [4], "urgent again");
    }

    #[test]
    fn a_held_invalidation_precedes_a_queued_reply() {
        let mut pair = Pair::with_held();
        pair.channel.queue_reply(&reply(3));
        pair.channel.flush();
        assert_eq!(pair.received(), [2, 3]);
        assert_eq!(pair.invalidate(4), [4], "urgent again");
    }

    #[test]
    fn a_bulk_reply_releases_a_held_invalidation() {
        let mut pair = Pair::with_held();
        pair.channel.note_bulk_reply();
        assert_eq!(pair.received(), [2]);
        assert_eq!(pair.invalidate(3), [3], "urgent again");
    }

    #[test]
    fn the_byte_limit_releases_held_invalidations() {
        let mut pair = Pair::with_held();
        for index in 3..HELD_BYTES as u64 {
            let held = pair.channel.writer.lock().queued_bytes();
            assert!(held <= HELD_BYTES);
            let received = pair.invalidate(index);
            if !received.is_empty() {
                assert!(held > HELD_BYTES / 2, "released at {held} bytes");
                assert_eq!(received, Vec::from_iter(2..=index));
                return;
            }
        }
        panic!("never released");
    }
}
