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

//! Clocks and timers.
//!
//! | clock              | counts a suspend | used for                      |
//! | ------------------ | ---------------- | ----------------------------- |
//! | `Instant`          | not always       | timeouts and intervals        |
//! | `boottime`         | yes              | leases and staleness          |
//! | `unix_time`, `now` | yes; can be set  | timestamps and token lifetime |

use common::fs::Time;
use nix::time::{ClockId, clock_gettime};
use std::future::IntoFuture;
use std::io;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Sleep, Timeout};

pub use std::time::Instant;

/// Monotonic time since boot.  It keeps running during suspend, which `Instant` does not on Linux.
/// Its values are never compared between machines.
pub fn boottime() -> io::Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_BOOTTIME)?.into())
}

/// Wall-clock time since 1970; zero if the clock is set earlier.
pub fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Wall-clock time as a file timestamp.  Only the leader's enters the log.
pub fn now() -> Time {
    let since = unix_time();
    Time {
        sec: since.as_secs() as i64,
        nsec: since.subsec_nanos(),
    }
}

pub fn sleep(duration: Duration) -> Sleep {
    tokio::time::sleep(duration)
}

pub fn sleep_until(deadline: Instant) -> Sleep {
    tokio::time::sleep_until(deadline.into())
}

/// Blocks the calling thread.
pub fn sleep_blocking(duration: Duration) {
    std::thread::sleep(duration)
}

pub fn timeout<F: IntoFuture>(limit: Duration, future: F) -> Timeout<F::IntoFuture> {
    tokio::time::timeout(limit, future)
}

pub fn timeout_at<F: IntoFuture>(deadline: Instant, future: F) -> Timeout<F::IntoFuture> {
    tokio::time::timeout_at(deadline.into(), future)
}

/// Sleeps until the next multiple of `every` that is at least half of `every` away.  All
/// periodic tasks count from the same origin, so an idle node wakes once for all of them.
pub async fn tick(every: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let half = ORIGIN.elapsed() + every / 2;
    let ticks = half.as_micros() / every.as_micros().max(1) + 1;
    sleep_until(*ORIGIN + every * ticks as u32).await;
}

#[cfg(test)]
mod tests {
    #[test]
    fn clock_is_monotonic() {
        let before = super::boottime().unwrap();
        assert!(!before.is_zero());
        assert!(super::boottime().unwrap() >= before);
    }
}
