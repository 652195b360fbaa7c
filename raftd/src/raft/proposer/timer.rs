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

//! Lets a thread that waits for requests end the batching delay.  Most writes are followed at once
//! by a close or an fsync, so waking the sending task only to set a timer would be wasted.

use super::{DELAY, Proposer};
use crate::env::clock::Instant;
use std::time::Duration;

/// While one exists, the sending task is not told of a delay.
pub struct BatchTimer<'a>(&'a Proposer);

impl<'a> BatchTimer<'a> {
    /// Makes the calling thread responsible for sending delayed batches: it must call `poll` until
    /// it drops the timer.
    pub fn new(proposer: &'a Proposer) -> Self {
        proposer.window.lock().timers += 1;
        BatchTimer(proposer)
    }

    /// Sends the batch if it is due.  Returns when to call again; None if nothing is held back.
    pub fn poll(&self) -> Option<Duration> {
        let window = self.0.window.lock();
        let left = window
            .delay_until?
            .saturating_duration_since(Instant::now());
        if left.is_zero() {
            self.0.send_now(window);
            return None;
        }
        // Another thread may shorten a longer delay.
        Some(left.min(DELAY.time))
    }
}

impl Drop for BatchTimer<'_> {
    /// Hands any remaining batching delay back to the sending task.
    fn drop(&mut self) {
        let mut window = self.0.window.lock();
        window.timers -= 1;
        if window.delay_until.is_some() {
            drop(window);
            self.0.wake.notify_one();
        }
    }
}
