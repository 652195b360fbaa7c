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

//! Tests of the directory attributes in raftd's responses, and of lost acknowledged changes.

#![forbid(unsafe_code)]

use crate::{Options, mount, wait_until};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;

#[test]
fn a_lost_change_fails_the_writers_of_its_file() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    let [mut lost, mut kept] = ["lost", "kept"].map(|name| File::create_new(m.path(name)).unwrap());
    m.raftd.lose("lost");
    let error = lost.write_all(b"more").unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EIO));
    kept.write_all(b"more").unwrap();
    kept.sync_all().unwrap();
}

/// Linux asks for a directory's attributes before each new name.  fused has them from the last one.
#[test]
fn directory_attributes_come_with_the_response() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    fs::create_dir(m.path("d")).unwrap();
    File::create_new(m.path("d/first")).unwrap();
    let asked = m.raftd.asked("getattr");
    for n in 0..10 {
        fs::create_dir(m.path("d").join(n.to_string())).unwrap();
        assert_eq!(fs::metadata(m.path("d")).unwrap().nlink(), 3 + n);
    }
    assert_eq!(m.raftd.asked("getattr"), asked);
    m.raftd.mkdir("d/theirs");
    wait_until("the change of another node is seen", || {
        fs::metadata(m.path("d")).unwrap().nlink() == 13
    });
}
