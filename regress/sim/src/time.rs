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

//! The true time of a run, which no host sees directly.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

static NANOS: AtomicU64 = AtomicU64::new(0);

pub fn now() -> Duration {
    Duration::from_nanos(NANOS.load(Relaxed))
}

/// What the calling host's boot clock shows instead.
pub fn boottime() -> Duration {
    raftd::env::clock::boottime().expect("clock_gettime")
}

/// A number that is greater than all earlier ones.
pub fn stamp() -> u64 {
    NANOS.fetch_add(1, Relaxed) + 1
}

pub fn advance_to(time: Duration) {
    NANOS.fetch_max(time.as_nanos() as u64, Relaxed);
}
