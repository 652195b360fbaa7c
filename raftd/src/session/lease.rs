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

//! The holder's side of the leases on a session's locks and on its delegation.
//!
//! The ReadIndex requests that every node sends several times a second (keepalive.rs) double as
//! renewals.  Once the node has applied the index in the answer, its lease runs from the time when
//! it sent the request.  The leader counts from when it received the request, and adds a margin
//! (expiry.rs), so the holder always stops relying on its lease first.  While the node is behind,
//! both count its lock lease from an earlier time (renewals.rs).

use crate::env::clock::boottime;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The boot clock, which keeps running during a suspend.  If it fails, all leases count as expired.
pub(super) fn now() -> Duration {
    boottime().unwrap_or(Duration::MAX)
}

pub struct Lease {
    length: Duration,
    until: AtomicU64,
    renewed: Notify,
}

/// The time at which a renewal was sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SentAt(Duration);

impl SentAt {
    pub fn now() -> SentAt {
        SentAt(now())
    }

    #[cfg(test)]
    pub fn ago(age: Duration) -> SentAt {
        SentAt(now().saturating_sub(age))
    }

    pub fn since(self, earlier: SentAt) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The time on the boot clock; None if that has failed.
    pub fn boottime(self) -> Option<Duration> {
        Some(self.0).filter(|at| *at < Duration::MAX)
    }
}

impl Lease {
    pub fn new(length: Duration) -> Lease {
        Lease {
            length,
            until: AtomicU64::new(0),
            renewed: Notify::new(),
        }
    }

    /// Extends the lease to its length from `sent`, never shortens it, and ignores a failed clock.
    pub fn renew(&self, sent: SentAt) {
        let until = sent.0.saturating_add(self.length).as_millis() as u64;
        if sent.0 < Duration::MAX {
            debug_assert!(sent.0 <= now(), "a lease counts from the sending");
            self.until.fetch_max(until, Ordering::SeqCst);
            self.renewed.notify_one();
        }
    }

    /// Waits for a renewal since the last call.  Only one task may call it.
    pub async fn wait_renewed(&self) {
        self.renewed.notified().await;
    }

    pub fn length(&self) -> Duration {
        self.length
    }

    /// The end of the lease, in milliseconds on the boot clock.
    pub fn until(&self) -> u64 {
        self.until.load(Ordering::SeqCst)
    }

    /// The remaining time; zero once the lease has expired.
    pub fn left(&self) -> Duration {
        Duration::from_millis(self.until()).saturating_sub(now())
    }

    pub fn is_valid(&self) -> bool {
        !self.left().is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn lease_runs_from_the_send_time() {
        let lease = Lease::new(10 * S);
        assert!(!lease.is_valid());
        let sent = SentAt::now();
        lease.renew(sent);
        assert!(lease.is_valid() && lease.left() <= 10 * S);
        // A late answer to an older renewal does not shorten the lease.
        lease.renew(SentAt(sent.0.saturating_sub(10 * S)));
        assert!(lease.is_valid());
        let old = Lease::new(10 * S);
        old.renew(SentAt(now().saturating_sub(10 * S)));
        assert!(!old.is_valid());
    }
}
