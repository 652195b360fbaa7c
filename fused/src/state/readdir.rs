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

//! Who reads which directory, and where its end was when he began.  A new name
//! gets a place behind all others: without that end, a program that renames
//! what it finds would find it again for ever.  fused only; pure bookkeeping.
//!
//! Linux puts together what it tells all readers of a directory, and once one
//! of them is told that there is no more, takes that for the whole: then
//! everybody goes on in it, wherever he is.  So that is told only if all of them
//! have the same end and nothing is behind it.  Else some would see what was made
//! after they began, and those who come later would miss what was made after he
//! did who was told.
//!
//! On OpenBSD all readers of a directory share one handle, and so the end of him
//! who began last.

use common::fs::{Cookie, Fh, InodeNo};
use std::collections::HashMap;

#[derive(Default)]
struct OpenDir {
    /// The end is None to who has not read anything yet.
    readers: Vec<(Fh, Option<Cookie>)>,
    /// The end of what the kernel took for the whole last.
    cached_end: Option<Cookie>,
}

#[derive(Default)]
pub struct DirStreams {
    table: HashMap<InodeNo, OpenDir>,
    last: u64,
}

impl DirStreams {
    pub fn open(&mut self, dir: InodeNo) -> Fh {
        self.last += 1;
        let fh = Fh(self.last);
        let open_dir = self.table.entry(dir).or_default();
        // He may be given that before he asks here.
        open_dir.readers.push((fh, open_dir.cached_end));
        fh
    }

    pub fn close(&mut self, dir: InodeNo, fh: Fh) {
        if let Some(open_dir) = self.table.get_mut(&dir) {
            open_dir.readers.retain(|(reader, _)| *reader != fh);
            self.drop_if_unused(dir);
        }
    }

    /// The kernel has forgotten the directory, or at least what it kept of its
    /// listing.
    pub fn forgotten(&mut self, dir: InodeNo) {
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

    /// The end for a reader who goes on after `after`, in a directory whose last
    /// entry is `last` now.  To who is not known nothing is hidden.
    pub fn end(&mut self, dir: InodeNo, fh: Fh, after: Cookie, last: Cookie) -> Cookie {
        let readers = self.table.get_mut(&dir).map(|l| l.readers.iter_mut());
        match readers.and_then(|mut all| all.find(|(reader, _)| *reader == fh)) {
            Some((_, end)) if after == Cookie(0) => *end.insert(last),
            Some((_, end)) => *end.get_or_insert(last),
            None => last,
        }
    }

    /// Whether the kernel may take what ends with `last` for the whole.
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
    fn each_has_the_end_of_his_beginning() {
        let mut l = DirStreams::default();
        let (a, b) = (l.open(DIR), l.open(DIR));
        assert_eq!(l.end(DIR, a, START, Cookie(5)), Cookie(5));
        assert_eq!(l.end(DIR, b, START, Cookie(7)), Cookie(7));
        assert_eq!(l.end(DIR, a, Cookie(4), Cookie(9)), Cookie(5));
        assert_eq!(l.end(DIR, a, START, Cookie(9)), Cookie(9));
        assert_eq!(l.end(DIR, b, Cookie(7), Cookie(9)), Cookie(7));
        // From the middle, by a place that another one was told.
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
    fn the_whole_is_that_of_all() {
        let mut l = DirStreams::default();
        let (a, b) = (l.open(DIR), l.open(DIR));
        l.end(DIR, a, START, Cookie(5));
        assert!(!l.may_cache(DIR, Cookie(6)), "he has not seen it");
        // Who has read nothing, and who comes now, may begin with that.
        assert!(l.may_cache(DIR, Cookie(5)));
        let c = l.open(DIR);
        assert_eq!(l.end(DIR, b, Cookie(4), Cookie(9)), Cookie(5));
        assert_eq!(l.end(DIR, c, Cookie(4), Cookie(9)), Cookie(5));
        l.end(DIR, a, START, Cookie(9));
        assert!(!l.may_cache(DIR, Cookie(9)), "others are in the middle");
        l.close(DIR, b);
        l.close(DIR, c);
        assert!(l.may_cache(DIR, Cookie(9)));
        l.forgotten(DIR);
        let d = l.open(DIR);
        assert_eq!(l.end(DIR, d, Cookie(4), Cookie(12)), Cookie(12), "no more");
        l.close(DIR, d);
        l.close(DIR, a);
        assert!(l.table.is_empty());
    }
}
