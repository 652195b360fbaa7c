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

//! Decides whether fencing explains an EIO.  A node may refuse all changes only from a loss of its
//! lock until it has confirmed that, and only if another node has asked for the lock.

use super::Workload;
use crate::coverage::lock_losses_since;
use crate::kernel::now;
use std::time::Duration;

/// A request for the lock.
pub struct Attempt {
    host: usize,
    start: Duration,
    /// When its result arrived.  Without a definite one, it may reach the log at any time.
    end: Option<Duration>,
    is_granted: bool,
}

impl Workload {
    /// Records that `host` requests the lock.  Returns the number for `end_attempt`.
    pub(super) fn begin_attempt(&self, host: usize) -> usize {
        let mut attempts = self.attempts.lock().unwrap();
        attempts.push(Attempt {
            host,
            start: now(),
            end: None,
            is_granted: false,
        });
        attempts.len() - 1
    }

    pub(super) fn end_attempt(&self, number: usize, is_granted: bool) {
        let attempt = &mut self.attempts.lock().unwrap()[number];
        attempt.end = Some(now());
        attempt.is_granted = is_granted;
    }

    /// Whether `host` may have been fenced by a rival at some time after `since`.
    pub(super) fn has_lost_to_rival(&self, host: usize, since: Duration) -> bool {
        let attempts = self.attempts.lock().unwrap();
        let has_rival = |reported: Duration| {
            // The rival follows, in the log, every grant that the node knew before the loss.
            let own = attempts
                .iter()
                .filter(|it| it.host == host && it.is_granted);
            let earlier = own.filter(|it| it.end < Some(reported));
            let held_from = earlier.map(|it| it.start).max().unwrap_or_default();
            let mut others = attempts.iter().filter(|it| it.host != host);
            others.any(|it| it.end.is_none_or(|end| end >= held_from))
        };
        lock_losses_since(host, since).into_iter().any(has_rival)
    }
}
