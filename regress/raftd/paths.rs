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

//! The search for the paths of inodes.

use super::*;
use raftd::fs::path::Search;

#[test]
fn a_search_ends_early_and_pauses_without_the_lock() {
    let mut t = Tree::new();
    let [large, small] = ["large", "small"].map(|name| t.make(mkdir(ROOT, name)));
    let first = t.make(create(large, "first"));
    for n in 0..2000 {
        t.make(create(large, &n.to_string()));
    }
    let last = t.make(create(small, "last"));
    // A batch has 500 entries.  The name of the directory takes one more batch.
    for (file, dir, want, want_batches) in [
        (first, None, Some("/large/first"), 2),
        (last, None, Some("/small/last"), 6),
        (last, Some(small), Some("/small/last"), 2),
        (first, Some(small), None, 2),
    ] {
        let files = BTreeSet::from([file]);
        let mut batches = 0;
        let mut search = Search::new(&t.meta, || {
            t.checkpoint();
            batches += 1;
        });
        let paths = match dir {
            Some(dir) => search.in_directories(&[dir], &files),
            None => search.everywhere(&files),
        };
        assert_eq!(paths.get(&file).map(Vec::as_slice), want.map(str::as_bytes));
        assert_eq!(batches, want_batches, "{want:?}");
    }
}
