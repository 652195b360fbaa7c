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

//! Slows the writers of a file whose queue on this node is long (store/queue.rs).
//!
//! Their replies are held back until the disk has caught up.  The changes are committed, so that
//! must cause no error: a reply waits for at most half of the time that its request has left.

use super::{Client, Mounts};
use crate::env::clock::Instant;
use crate::env::task::spawn;
use common::fs::{InodeNo, ReqId};
use common::log_debug;
use std::collections::HashMap;
use std::sync::Arc;

/// The replies that are held back for each inode, in the order of the log.
pub(super) type HeldReplies = HashMap<InodeNo, Vec<Box<dyn FnOnce() + Send>>>;

/// The instant halfway from now to `deadline`.  A committed request waits no longer for work that
/// its result does not need, so that such work cannot make it time out.
pub(super) fn halfway_to(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now) / 2
}

impl Mounts {
    /// Sends, in order, the replies for `ino` that were held back to slow its writers.
    pub(super) fn send_held_replies(&self, ino: InodeNo) {
        // The lock keeps later replies behind these.
        let mut held = self.held_replies.lock();
        held.remove(&ino)
            .into_iter()
            .flatten()
            .for_each(|reply| reply());
    }

    /// The number of the backing file of `ino`, if so many changes to it are waiting for the local
    /// disk that its writers should be slowed.
    pub(super) fn file_with_long_queue(&self, ino: InodeNo) -> Option<InodeNo> {
        let queues = Some(self.store.queues()).filter(|queues| queues.may_be_long())?;
        let file = self.applied_file(ino).ok()??.number;
        queues.is_long(file).then_some(file)
    }
}

impl Client {
    /// Slows a writer: if many changes to `ino` are waiting for the local disk, waits until those
    /// are done, or `until`.
    pub(super) async fn wait_for_disk(&self, id: ReqId, ino: InodeNo, until: Instant) {
        if let Some(file) = self.mounts.file_with_long_queue(ino) {
            log_debug!("inode {ino}: long queue: delaying its writer");
            // The wait only paces the writer, so a failure or timeout is no error.
            let _ = self.pause_file(id, file, until).await;
        }
    }

    /// Calls `reply` for an applied mutation of `ino`, after any earlier replies for that file.  If
    /// it changes data (`has_data`) and the disk lags behind, the reply is delayed to slow the
    /// writer.
    pub(super) fn reply_paced(
        self: Arc<Self>,
        (id, deadline): (ReqId, Instant),
        ino: InodeNo,
        has_data: bool,
        reply: impl FnOnce() + Send + 'static,
    ) {
        let must_wait = has_data && self.mounts.file_with_long_queue(ino).is_some();
        if !must_wait {
            self.mounts.send_held_replies(ino);
            return reply();
        }
        self.mounts
            .held_replies
            .lock()
            .entry(ino)
            .or_default()
            .push(Box::new(reply));
        spawn(async move {
            self.wait_for_disk(id, ino, halfway_to(deadline)).await;
            self.mounts.send_held_replies(ino);
        });
    }
}
