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

//! Directory streams.  Each ends at the entry that was last when it began.  New names sort after
//! all others, so without that limit a program that renames each entry would never finish.
//!
//! Linux builds one cached listing from the replies to all streams.  An empty reply marks it as
//! complete, and all streams then continue in it.  So an empty reply is sent only if all streams
//! have the same end and no entry follows it.  Otherwise some streams would see names created after
//! they began, and later streams would miss names.
//!
//! On OpenBSD all readers of a directory share one handle, and so the end of the latest stream.

use crate::state::saved::{self, Fact, Saved};
use common::fs::{Cookie, Fh, InodeNo};
use std::collections::HashMap;

#[derive(Default)]
struct OpenDir {
    /// Each handle with the end of its stream, which is None before its first read.
    readers: Vec<(Fh, Option<Cookie>)>,
    /// The end of the listing that the kernel last cached as complete.
    cached_end: Option<Cookie>,
}

#[derive(Default)]
pub struct DirStreams {
    table: HashMap<InodeNo, OpenDir>,
    /// The kernel's ID of the request that opened each handle.
    saved: HashMap<Fh, (u64, Saved)>,
    last: u64,
}

impl DirStreams {
    pub fn open(&mut self, dir: InodeNo) -> Fh {
        self.last += 1;
        self.insert(dir, Fh(saved::first_unique() + self.last))
    }

    /// Enters a new handle, or one of the predecessor.
    pub fn insert(&mut self, dir: InodeNo, fh: Fh) -> Fh {
        let open_dir = self.table.entry(dir).or_default();
        // The kernel may serve the new stream from its cache before it sends a READDIR.
        open_dir.readers.push((fh, open_dir.cached_end));
        fh
    }

    /// Enters `fh` in the saved state, before the kernel gets it in the reply to request `opener`.
    pub fn publish(&mut self, ino: InodeNo, fh: Fh, opener: u64) {
        let saved = Fact::DirHandle { fh, ino, opener }.save();
        self.saved.insert(fh, (opener, saved));
    }

    /// The handle that was opened by the kernel's request with the ID `opener`.
    pub fn opened_by(&self, opener: u64) -> Option<Fh> {
        let mut handles = self.saved.iter();
        handles.find_map(|(fh, (by, _))| (*by == opener).then_some(*fh))
    }

    /// Whether the kernel has a handle of any directory.
    pub fn has_any(&self) -> bool {
        !self.saved.is_empty()
    }

    pub fn is_open(&self, dir: InodeNo) -> bool {
        self.table.get(&dir).is_some_and(|d| !d.readers.is_empty())
    }

    pub fn close(&mut self, dir: InodeNo, fh: Fh) {
        self.saved.remove(&fh);
        if let Some(open_dir) = self.table.get_mut(&dir) {
            open_dir.readers.retain(|(reader, _)| *reader != fh);
            self.drop_if_unused(dir);
        }
    }

    /// Records that the kernel has dropped its cached listing of `dir`.
    pub fn note_forget(&mut self, dir: InodeNo) {
        if let Some(open_dir) = self.table.get_mut(&dir) {
            open_dir.cached_end = None;
            self.drop_if_unused(dir);
        }
    }

    fn drop_if_unused(&mut self, dir: InodeNo) {
        let unused = |l: &OpenDir| l.readers.is_empty() && l.cached_end.is_none();
        if self.table.get(&dir).is_some_and(unused) {
            self.table.remove(&dir);
        }
    }

    /// The last position that stream `fh`, which continues at `after`, may list.  A stream that
    /// starts or is rewound gets `last`, the directory's current end, and keeps that limit from
    /// then on.  An unknown handle has no limit of its own.
    pub fn end(&mut self, dir: InodeNo, fh: Fh, after: Cookie, last: Cookie) -> Cookie {
        let readers = self.table.get_mut(&dir).map(|l| l.readers.iter_mut());
        match readers.and_then(|mut all| all.find(|(reader, _)| *reader == fh)) {
            Some((_, end)) if after == Cookie(0) => *end.insert(last),
            Some((_, end)) => *end.get_or_insert(last),
            None => last,
        }
    }

    /// Whether the kernel may cache a listing that ends at position `last` as complete.  All open
    /// streams would continue in that cache, so none may have another end.  A true result also
    /// records `last` as the end of the cached listing and of the streams that have not been read
    /// yet.
    pub fn may_cache(&mut self, dir: InodeNo, last: Cookie) -> bool {
        let Some(open_dir) = self.table.get_mut(&dir) else {
            return false;
        };
        let mut ends = open_dir.readers.iter().filter_map(|(_, end)| *end);
        let same_end = ends.all(|end| end == last);
        if same_end {
            open_dir.cached_end = Some(last);
            let readers = open_dir.readers.iter_mut();
            readers.for_each(|(_, end)| *end = Some(last));
        }
        same_end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: InodeNo = InodeNo(2);

    const START: Cookie = Cookie(0);

    #[test]
    fn each_stream_keeps_its_initial_end() {
        let mut l = DirStreams::default();
        let a = l.open(DIR);
        let b = l.open(DIR);
        assert_eq!(l.end(DIR, a, START, Cookie(5)), Cookie(5));
        assert_eq!(l.end(DIR, b, START, Cookie(7)), Cookie(7));
        assert_eq!(l.end(DIR, a, Cookie(4), Cookie(9)), Cookie(5));
        assert_eq!(l.end(DIR, a, START, Cookie(9)), Cookie(9));
        assert_eq!(l.end(DIR, b, Cookie(7), Cookie(9)), Cookie(7));
        // A stream that starts in the middle, at another stream's offset.
        let c = l.open(DIR);
        assert_eq!(l.end(DIR, c, Cookie(4), Cookie(9)), Cookie(9));
        assert_eq!(l.end(DIR, c, Cookie(4), Cookie(10)), Cookie(9));
        assert_eq!(l.end(DIR, Fh(0), Cookie(4), Cookie(10)), Cookie(10));
        for fh in [a, b, c] {
            l.close(DIR, fh);
        }
        assert!(l.table.is_empty());
    }

    #[test]
    fn caching_needs_a_common_end() {
        let mut l = DirStreams::default();
        let a = l.open(DIR);
        let b = l.open(DIR);
        l.end(DIR, a, START, Cookie(5));
        assert!(!l.may_cache(DIR, Cookie(6)), "a stream ends earlier");
        // Unread and new streams may be served from the cached listing.
        assert!(l.may_cache(DIR, Cookie(5)));
        let c = l.open(DIR);
        assert_eq!(l.end(DIR, b, Cookie(4), Cookie(9)), Cookie(5));
        assert_eq!(l.end(DIR, c, Cookie(4), Cookie(9)), Cookie(5));
        l.end(DIR, a, START, Cookie(9));
        assert!(!l.may_cache(DIR, Cookie(9)), "other streams are running");
        l.close(DIR, b);
        l.close(DIR, c);
        assert!(l.may_cache(DIR, Cookie(9)));
        l.note_forget(DIR);
        let d = l.open(DIR);
        // The listing is no longer cached.
        assert_eq!(l.end(DIR, d, Cookie(4), Cookie(12)), Cookie(12));
        l.close(DIR, d);
        l.close(DIR, a);
        assert!(l.table.is_empty());
    }
}
