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

//! This node's leases on its locks and on its delegation.

use crate::env::clock::boottime;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Of a hold, for who has it; and how long the leader waits for that one.
pub const HOLD: Duration = Duration::from_secs(1);

/// The clock of leases; it goes on while the machine is suspended.  Without it
/// nothing can be held.
pub(super) fn now() -> Duration {
    boottime().unwrap_or(Duration::MAX)
}

/// The lease of this node's session.
pub struct Lease {
    length: Duration,
    /// Until when, in milliseconds of that clock.
    until: AtomicU64,
}

/// When a renewal was sent.
#[derive(Clone, Copy)]
pub struct Sent(Duration);

impl Sent {
    pub fn now() -> Sent {
        Sent(now())
    }
}

impl Lease {
    pub fn new(length: Duration) -> Lease {
        Lease {
            length,
            until: AtomicU64::new(0),
        }
    }

    pub fn renewed(&self, sent: Sent) {
        let until = sent.0.saturating_add(self.length).as_millis() as u64;
        if sent.0 < Duration::MAX {
            self.until.fetch_max(until, Ordering::SeqCst);
        }
    }

    /// In milliseconds of its clock.
    pub fn until(&self) -> u64 {
        self.until.load(Ordering::SeqCst)
    }

    /// How long it lasts; zero when it has run out.
    pub fn left(&self) -> Duration {
        Duration::from_millis(self.until()).saturating_sub(now())
    }

    pub fn holds(&self) -> bool {
        !self.left().is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn counts_from_the_sending() {
        let lease = Lease::new(10 * S);
        assert!(!lease.holds());
        let sent = Sent::now();
        lease.renewed(sent);
        assert!(lease.holds() && lease.left() <= 10 * S);
        // An answer that took longer than another one renews nothing.
        lease.renewed(Sent(sent.0.saturating_sub(10 * S)));
        assert!(lease.holds());
        let old = Lease::new(10 * S);
        old.renewed(Sent(now().saturating_sub(10 * S)));
        assert!(!old.holds());
    }
}
