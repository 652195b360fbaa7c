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

//! The one generator that decides everything in a run: SplitMix64, so that the meaning of a seed
//! does not depend on the version of a library.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

static STATE: AtomicU64 = AtomicU64::new(0);

pub fn set_seed(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
    STATE.store(next(), Ordering::Relaxed);
}

pub fn next() -> u64 {
    let mut z = STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns 0 if `n` is 0.
pub fn below(n: u64) -> u64 {
    ((u128::from(next()) * u128::from(n)) >> 64) as u64
}

pub fn index(len: usize) -> usize {
    below(len as u64) as usize
}

pub fn range(range: RangeInclusive<u64>) -> u64 {
    range.start() + below((range.end() - range.start()).saturating_add(1))
}

pub fn chance(probability: f64) -> bool {
    (next() as f64) < probability * u64::MAX as f64
}

pub fn pick<T>(items: &[T]) -> &T {
    &items[index(items.len())]
}

pub fn shuffle<T>(items: &mut [T]) {
    for i in 1..items.len() {
        items.swap(i, index(i + 1));
    }
}

pub fn fill(bytes: &mut [u8]) {
    bytes.fill_with(|| next() as u8);
}

/// A number whose logarithm is uniformly distributed.  It avoids floating-point functions, which
/// round differently between systems.
pub fn log_uniform(least: u64, most: u64) -> u64 {
    let least = least.max(1);
    let most = most.max(1);
    loop {
        let low = least << below(u64::from((most / least).ilog2()) + 1);
        let value = low + below(low);
        if value <= most || least == most {
            return value.min(most);
        }
    }
}

pub fn millis(least: u64, most: u64) -> Duration {
    Duration::from_micros(log_uniform(1000 * least, 1000 * most))
}
