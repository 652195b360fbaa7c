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

//! Latency histograms, which any thread can update without a lock.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The number of buckets.  Their upper bounds double, up to 17 seconds; the last has none.
pub const BUCKETS: usize = 22;
const FIRST_BOUND_NANOS: u64 = 16_000;

pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    nanos: AtomicU64,
}

/// The contents of a histogram at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Not cumulative: each duration counts in one bucket.
    pub buckets: [u64; BUCKETS],
    /// The sum of all durations.
    pub nanos: u64,
}

impl Histogram {
    #[allow(clippy::new_without_default)]
    pub const fn new() -> Histogram {
        Histogram {
            buckets: [const { AtomicU64::new(0) }; BUCKETS],
            nanos: AtomicU64::new(0),
        }
    }

    /// Counts a duration in the first bucket whose upper bound it does not exceed.  The bounds
    /// double, so the bucket is found by a binary logarithm.
    pub fn record(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let multiple = nanos.saturating_sub(1) / FIRST_BOUND_NANOS;
        let bucket = (u64::BITS - multiple.leading_zeros()) as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Relaxed);
        self.nanos.fetch_add(nanos, Relaxed);
    }

    pub fn counts(&self) -> Counts {
        Counts {
            buckets: self.buckets.each_ref().map(|count| count.load(Relaxed)),
            nanos: self.nanos.load(Relaxed),
        }
    }
}

/// The longest duration that counts in a bucket; None for the last one.
pub fn upper_bound(bucket: usize) -> Option<Duration> {
    (bucket < BUCKETS - 1).then(|| Duration::from_nanos(FIRST_BOUND_NANOS << bucket))
}

/// The classes of the kernel's requests, of which fused keeps one histogram each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestClass {
    Close,
    Create,
    Fsync,
    Getattr,
    Lock,
    Lookup,
    Open,
    Other,
    Read,
    Readdir,
    Remove,
    Rename,
    Setattr,
    Write,
}

impl RequestClass {
    /// In the order of their values.
    pub const ALL: [RequestClass; 14] = [
        RequestClass::Close,
        RequestClass::Create,
        RequestClass::Fsync,
        RequestClass::Getattr,
        RequestClass::Lock,
        RequestClass::Lookup,
        RequestClass::Open,
        RequestClass::Other,
        RequestClass::Read,
        RequestClass::Readdir,
        RequestClass::Remove,
        RequestClass::Rename,
        RequestClass::Setattr,
        RequestClass::Write,
    ];
}

impl fmt::Display for RequestClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// The histograms of one mount, in the order of `RequestClass::ALL`.
pub type Latencies = [Counts; RequestClass::ALL.len()];

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket_of(took: Duration) -> Option<usize> {
        let histogram = Histogram::new();
        histogram.record(took);
        histogram.counts().buckets.iter().position(|n| *n == 1)
    }

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        assert_eq!(bucket_of(Duration::ZERO), Some(0));
        for bucket in 0..BUCKETS - 1 {
            let bound = upper_bound(bucket).unwrap();
            assert_eq!(bucket_of(bound), Some(bucket));
            assert_eq!(bucket_of(bound + Duration::from_nanos(1)), Some(bucket + 1));
        }
        assert_eq!(bucket_of(Duration::MAX), Some(BUCKETS - 1));
    }

    #[test]
    fn classes_are_listed_in_order() {
        for (n, class) in RequestClass::ALL.into_iter().enumerate() {
            assert_eq!(class as usize, n);
        }
    }
}
