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

//! The unanswered READs into Linux's page cache.  Their pages are locked and empty, so an
//! invalidation of those would block.  It can skip them if the READ is repeated afterwards.

use super::byte_ranges::{ByteRanges, overlap};
use crate::util::lock;
use common::fs::InodeNo;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The longest that an invalidation waits for a READ of its pages, and how often it checks.
const SLOW_READ: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_millis(1);
/// A READ is repeated this often at most, so that it ends although its pages keep changing.
const REPEATS_MAX: u32 = 16;

struct PageRead {
    ino: InodeNo,
    range: Range<u64>,
    must_repeat: bool,
    repeats: u32,
}

/// By the kernel's ID of the request.
#[derive(Default)]
pub struct PageReads(Mutex<HashMap<u64, PageRead>>);

impl PageReads {
    pub fn begin(&self, id: u64, ino: InodeNo, range: Range<u64>) {
        let read = PageRead {
            ino,
            range,
            must_repeat: false,
            repeats: 0,
        };
        lock(&self.0).insert(id, read);
    }

    pub fn end(&self, id: u64) {
        lock(&self.0).remove(&id);
    }

    /// Ends the READ `id`, which has its data, unless it must be repeated.  Returns whether it must.
    pub fn end_or_repeat(&self, id: u64) -> bool {
        let mut all = lock(&self.0);
        let read = all.get_mut(&id);
        if let Some(read) = read.filter(|it| it.must_repeat && it.repeats < REPEATS_MAX) {
            read.must_repeat = false;
            read.repeats += 1;
            return true;
        }
        all.remove(&id);
        false
    }

    /// Has the READs of these `changed` bytes repeated, since another may overtake them with newer
    /// data.
    pub fn note_change(&self, ino: InodeNo, changed: &Range<u64>) {
        let mut all = lock(&self.0);
        for read in all.values_mut().filter(|it| it.ino == ino) {
            read.must_repeat |= overlap(&read.range, changed);
        }
    }

    /// Removes from `stale` the pages of all READs of `ino`.
    pub fn skip_all(&self, ino: InodeNo, stale: &mut ByteRanges) {
        let all = lock(&self.0);
        let reads = all.values().filter(|it| it.ino == ino);
        reads.for_each(|read| stale.remove(&read.range));
    }

    /// Removes from `stale` the pages of slow READs of `ino`, and has those repeated.  They first get
    /// `SLOW_READ` to finish, since after a truncation the kernel pads a repeated READ with zeros.
    /// A READ that is a repetition is never skipped.
    pub fn skip_slow(&self, ino: InodeNo, stale: &mut ByteRanges) {
        let whole = stale.clone();
        let is_within =
            |it: &PageRead| it.ino == ino && it.repeats == 0 && whole.overlaps(&it.range);
        let mut all = lock(&self.0);
        let within = all.iter().filter(|(_, read)| is_within(read));
        let ids = Vec::from_iter(within.map(|(id, _)| *id));
        let began = Instant::now();
        let is_awaited = |read: &PageRead| is_within(read) && !read.must_repeat;
        while began.elapsed() < SLOW_READ && ids.iter().filter_map(|id| all.get(id)).any(is_awaited)
        {
            drop(all);
            std::thread::sleep(POLL);
            all = lock(&self.0);
        }
        // A READ that has arrived meanwhile waits behind a slow one, so it is skipped too.
        if ids.iter().filter_map(|id| all.get(id)).any(is_within) {
            for read in all.values_mut().filter(|read| is_within(read)) {
                stale.remove(&read.range);
                read.must_repeat = true;
            }
        }
    }
}
