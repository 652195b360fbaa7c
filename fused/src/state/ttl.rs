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

//! How long the kernel may cache a name or attributes.
//!
//! Linux counts a TTL from when the calling thread runs again after the reply
//! (fuse_time_to_jiffies), so a delayed thread extends it.

use crate::util::boottime;
use std::time::Duration;

/// Kept as its end on the boot clock, so that a delayed reply does not extend it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ttl(Duration);

impl Ttl {
    pub const ZERO: Ttl = Ttl(Duration::ZERO);

    /// A TTL that ends at the time `end` on the boot clock.
    pub fn until(end: Duration) -> Ttl {
        Ttl(end)
    }

    pub fn after(length: Duration) -> Ttl {
        Ttl(boottime() + length)
    }

    pub fn left(self) -> Duration {
        match self {
            Ttl::ZERO => Duration::ZERO,
            Ttl(end) => end.saturating_sub(boottime()),
        }
    }

    /// Whether no time is left: the TTL was zero from the start, or has run out by now.
    pub fn is_zero(self) -> bool {
        self.left().is_zero()
    }
}
