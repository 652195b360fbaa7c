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

//! The clocks of a host, which differ from true time by an offset, a drift and its suspends.

use super::{Kernel, now, with};
use crate::random;
use std::time::Duration;

const UPTIME: Duration = Duration::from_secs(100_000);
/// The wall clock at boot, in milliseconds since 1970.
const BOOTED: i64 = 1_800_000_000_000;

pub(super) struct Clock {
    /// The boot clock at the true time `since`.
    base: Duration,
    since: Duration,
    /// Parts per million.
    drift: i64,
    /// The total time of all suspends, including the rest of the present one.
    slept: Duration,
    pub suspended_until: Duration,
    booted: i64,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock {
            // raftd's periodic tasks share one origin in a process, so hosts differ only by a phase.
            base: UPTIME + Duration::from_micros(random::below(200_000)),
            since: Duration::ZERO,
            drift: 0,
            slept: Duration::ZERO,
            suspended_until: Duration::ZERO,
            booted: BOOTED,
        }
    }
}

impl Clock {
    fn boottime(&self) -> Duration {
        let passed = (now() - self.since).as_nanos() as i64;
        self.base + Duration::from_nanos((passed + passed * self.drift / 1_000_000) as u64)
    }

    pub fn monotonic(&self) -> Duration {
        self.boottime() - self.slept
    }

    pub fn read(&self, clock: libc::clockid_t) -> Duration {
        match clock {
            libc::CLOCK_BOOTTIME => self.boottime(),
            libc::CLOCK_REALTIME => Duration::from_millis(self.booted as u64) + self.boottime(),
            _ => self.monotonic(),
        }
    }
}

impl Kernel {
    pub(super) fn my_clock(&self) -> &Clock {
        &self.clocks[self.me().host]
    }
}

pub fn step_wall(host: usize, millis: i64) {
    with(|k| k.clocks[host].booted = (k.clocks[host].booted + millis).max(0));
}

pub fn set_drift(host: usize, ppm: i64) {
    with(|k| {
        let clock = &mut k.clocks[host];
        clock.base = clock.boottime();
        clock.since = now();
        clock.drift = ppm;
    });
}

/// Stops the threads, the network interface and the monotonic clock of a host.
pub fn suspend(host: usize, time: Duration) {
    with(|k| {
        let clock = &mut k.clocks[host];
        let from = clock.suspended_until.max(now());
        clock.suspended_until = from.max(now() + time);
        // Only 95 percent, so that a monotonic clock that is 4 percent slow does not step back.
        clock.slept += (clock.suspended_until - from) * 95 / 100;
    });
}
