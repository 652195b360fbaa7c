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

//! Serializes replies for OpenBSD.  Its kernel finds a request in a list, remembers the preceding
//! entry, and may sleep before it unlinks the request; a concurrent reply can free that entry.
//!
//! fuser has no such lock.  It replies by itself only to DESTROY, which `close` makes the last reply,
//! and to an invalid request.  The relay writes those replies under its own lock.

use super::relay;
use crate::state::latency::{self, Tag};
use crate::util::lock;
use common::histogram::RequestClass;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// Held while a reply is written.  True after `close`.
static CLOSED: Mutex<bool> = Mutex::new(false);

static LOCK_REQUESTS: AtomicUsize = AtomicUsize::new(0);
static OTHER_REQUESTS: AtomicUsize = AtomicUsize::new(0);

/// The counter of unanswered requests for `class`.  Lock requests have their own, because a
/// handover need not wait for them.
fn counter(class: RequestClass) -> &'static AtomicUsize {
    match class {
        RequestClass::Lock => &LOCK_REQUESTS,
        _ => &OTHER_REQUESTS,
    }
}

/// The numbers of lock requests and of other requests whose replies are not written yet.
pub fn unanswered() -> (usize, usize) {
    (
        LOCK_REQUESTS.load(Ordering::SeqCst),
        OTHER_REQUESTS.load(Ordering::SeqCst),
    )
}

/// Waits for the reply in progress and discards later ones, whose requests the kernel will fail.
pub fn close() {
    *lock(&CLOSED) = true;
}

/// A reply object of the FUSE library, which writes to the device when it is used or dropped.
/// The time until then counts as the latency of its request.
pub struct Serial<R> {
    reply: Option<R>,
    tag: Tag,
    /// The bytes that the request has read or written.
    len: u64,
    began: Instant,
    is_direct: bool,
}

impl<R> Serial<R> {
    /// Wraps the `reply` of a request that has just arrived.  It counts as unanswered until this is
    /// dropped.
    pub fn new(tag: Tag, reply: R) -> Serial<R> {
        counter(tag.class).fetch_add(1, Ordering::SeqCst);
        Serial {
            reply: Some(reply),
            tag,
            len: 0,
            began: Instant::now(),
            is_direct: false,
        }
    }

    /// Sends the reply by calling `write`, which may run under a global lock and must not lock `Ops`.
    pub fn send(mut self, write: impl FnOnce(R)) {
        self.finish(write);
    }

    /// Like `send`, for a reply that does not pass through fuser (direct.rs).
    pub fn send_direct(mut self, write: impl FnOnce(R)) {
        self.is_direct = true;
        self.finish(write);
    }

    /// Like `send`, for a request that has read or written `len` bytes.
    pub fn send_counted(mut self, len: u64, write: impl FnOnce(R)) {
        self.len = len;
        self.finish(write);
    }

    /// Writes the reply once.  After `close` it is leaked, since dropping it would write an error.
    fn finish(&mut self, write: impl FnOnce(R)) {
        let Some(reply) = self.reply.take() else {
            return;
        };
        // Count it first: the caller may ask for the metrics as soon as it has the reply.
        latency::record(&self.tag, self.len, self.began.elapsed());
        if !relay::is_running() {
            return write(reply);
        }
        let closed = lock(&CLOSED);
        if *closed {
            return std::mem::forget(reply);
        }
        write(reply);
        if !self.is_direct {
            relay::flush();
        }
    }
}

impl<R> Drop for Serial<R> {
    fn drop(&mut self) {
        self.finish(drop);
        counter(self.tag.class).fetch_sub(1, Ordering::SeqCst);
    }
}
