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

//! The log of slow requests, with its limit on the number of lines.
//!
//! Lines are queued and written at the next tick, because apply answers requests and must not wait
//! for syslog.

use crate::env::clock::Instant;
use crate::metrics::{Number, SLOW_REQUESTS};
use crate::util::Mutex;
use common::ctl::CtlRequest;
use common::log_warnx;
use std::time::Duration;

/// The most requests that are logged in one `PERIOD`.
const LINES_MAX: u64 = 10;
const PERIOD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct SlowLog {
    /// A request that takes this many milliseconds is slow; 0 turns the log off.
    limit: Number,
    lines: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    queued: Vec<String>,
    /// When the present period began, with its first line, and the lines offered since.
    began: Option<Instant>,
    offered: u64,
}

impl Lines {
    /// Queues a line, unless `LINES_MAX` were queued in this period; then it is only counted.
    fn add(&mut self, now: Instant, line: impl FnOnce() -> String) {
        self.began.get_or_insert(now);
        self.offered += 1;
        if self.offered <= LINES_MAX {
            self.queued.push(line());
        }
    }

    /// Starts the count of lines afresh, and queues a line that says how many were omitted, if any.
    fn end_period(&mut self) {
        self.began = None;
        let omitted = std::mem::take(&mut self.offered).saturating_sub(LINES_MAX);
        if omitted > 0 {
            let line = format!("slow requests: {omitted} more messages omitted");
            self.queued.push(line);
        }
    }

    /// Removes and returns the queued lines, after ending the period if it is over.
    fn take(&mut self, now: Instant) -> Vec<String> {
        if self.began.is_some_and(|at| now >= at + PERIOD) {
            self.end_period();
        }
        std::mem::take(&mut self.queued)
    }
}

impl SlowLog {
    /// Applies `log slow`.  A change begins a new period, so that it takes effect at once.
    pub fn set_limit(&self, limit: Duration) {
        let millis = limit.as_millis() as u64;
        if millis != self.limit.get() {
            self.lines.lock().end_period();
            self.limit.set(millis);
        }
    }

    /// The time from which a request counts as slow; None if the log is off.
    pub(super) fn limit(&self) -> Option<Duration> {
        let millis = self.limit.get();
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    /// Counts a slow request that has been answered, and queues its line.
    pub(super) fn log_finished(&self, request: CtlRequest) {
        SLOW_REQUESTS.add(1);
        self.add(request, "waited");
    }

    /// Queues the line for a slow request that is still waiting.
    pub(super) fn log_unfinished(&self, request: CtlRequest) {
        self.add(request, "unfinished, has waited");
    }

    fn add(&self, request: CtlRequest, state: &str) {
        self.lines.lock().add(Instant::now(), || {
            let mount = request.mount;
            let operation = request.operation;
            let ino = request.ino;
            let uid = request.uid.map(|uid| format!(", uid {uid}"));
            let uid = uid.unwrap_or_default();
            let millis = request.millis;
            let wait = request.wait;
            let what = format!("{operation}, inode {ino}{uid}");
            format!("mount {mount}: slow request: {what}: {state} {millis} ms for {wait}")
        });
    }

    /// Writes the queued lines to syslog.
    pub(super) fn write(&self) {
        let lines = self.lines.lock().take(Instant::now());
        for line in lines {
            log_warnx!("{line}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_lines_a_minute_and_then_a_count() {
        let mut lines = Lines::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        (0..25).for_each(|n| lines.add(at(n), || n.to_string()));
        assert_eq!(lines.take(at(59)).concat(), "0123456789");
        let count = "slow requests: 15 more messages omitted";
        assert_eq!(lines.take(at(60)), [count]);
        lines.add(at(61), || "next".into());
        assert_eq!(lines.take(at(200)), ["next"]);
    }
}
