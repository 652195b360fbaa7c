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

//! When the tasks look that do so now and then: all at the same moments, so that an idle
//! node wakes its processor for all of them at once and not for each.  raftd only.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{sleep_until, Instant};

/// From which all count.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Waits for about `every`: half of it at least, for the moments are those of all.
pub async fn tick(every: Duration) {
    let half = START.elapsed() + every / 2;
    let ticks = half.as_micros() / every.as_micros().max(1) + 1;
    sleep_until(*START + every * ticks as u32).await;
}
