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

//! Tells small writes, which are never paced, from bulk data in small pieces.
//!
//! Only the volume decides, since fused joins writes.  Each file has an allowance, so one fast writer does not use up that of
//! the node.  The node has one too, or a copy of many small files would not count as bulk data.

use super::Write;
use crate::env::clock::Instant;
use common::fs::InodeNo;
use std::collections::BTreeMap;
use std::time::Duration;

/// The bytes of small writes in each PERIOD, to one file and to all.
const FILE_BYTES: usize = 128 << 10;
const NODE_BYTES: usize = 512 << 10;
const PERIOD: Duration = Duration::from_secs(1);

/// The small writes of the current period.
pub(super) struct SmallWrites {
    since: Instant,
    files: BTreeMap<Option<InodeNo>, usize>,
    total: usize,
}

impl SmallWrites {
    pub fn new(since: Instant) -> SmallWrites {
        SmallWrites {
            since,
            files: BTreeMap::new(),
            total: 0,
        }
    }

    /// Whether `write` is a small write, if it is made now.
    pub fn includes(&mut self, write: Write, now: Instant) -> bool {
        if now >= self.since + PERIOD {
            *self = SmallWrites::new(now);
        }
        let to_file = self.files.get(&write.file).copied().unwrap_or(0);
        to_file + write.len <= FILE_BYTES && self.total + write.len <= NODE_BYTES
    }

    pub fn count(&mut self, write: Write) {
        *self.files.entry(write.file).or_default() += write.len;
        self.total += write.len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_small(small: &mut SmallWrites, file: u64, len: usize, now: Instant) -> bool {
        let file = Some(InodeNo(file));
        let write = Write { file, len };
        let is_small = small.includes(write, now);
        if is_small {
            small.count(write);
        }
        is_small
    }

    #[test]
    fn only_the_busy_file_has_bulk_writes() {
        let now = Instant::now();
        let mut small = SmallWrites::new(now);
        assert!(!is_small(&mut small, 1, FILE_BYTES + 1, now));
        let count = (0..1000).filter(|_| is_small(&mut small, 1, 4096, now));
        assert_eq!(count.count(), FILE_BYTES / 4096);
        assert!(is_small(&mut small, 2, 4096, now));
        assert!(is_small(&mut small, 1, 4096, now + PERIOD));
    }

    #[test]
    fn many_small_files_are_bulk_data() {
        let now = Instant::now();
        let mut small = SmallWrites::new(now);
        let count = (0..1000).filter(|file| is_small(&mut small, *file, 4096, now));
        assert_eq!(count.count(), NODE_BYTES / 4096);
    }
}
