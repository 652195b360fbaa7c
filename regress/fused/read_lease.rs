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

//! Opens and lookups that fused serves by itself under a read lease, on both kernels.

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::grants::SHORT_TTL;
use crate::{forbid_spawn, scenarios};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::time::Duration;

const LONG: Duration = Duration::from_secs(3600);

scenarios![
    warm_reads_need_no_request,
    opens_ask_without_a_valid_lease,
    changes_outdate_a_cached_open,
    a_shared_pin_lasts_until_the_last_close,
    missing_names_last_as_long_as_the_lease,
];

/// Reads the file, and returns how many opens that has sent to raftd.
fn opens_for(c: &impl Client, path: &str, expected: &[u8]) -> u64 {
    let before = c.raftd().asked("open");
    assert_eq!(c.get(path).unwrap(), expected);
    c.raftd().asked("open") - before
}

fn warm_reads_need_no_request(c: &impl Client) {
    let files = [("inline", vec![1; 100]), ("backed", vec![2; 8192])];
    for (name, bytes) in &files {
        c.raftd().create(name, bytes);
    }
    let _lease = c.raftd().share_read_lease(LONG, &[]);
    let read_all = || {
        for (name, bytes) in &files {
            assert_eq!(&c.get(name).unwrap(), bytes);
        }
        ["open", "read", "sums", "lookup"].map(|op| c.raftd().asked(op))
    };
    let releases = c.raftd().releases();
    read_all();
    let warm = read_all();
    assert_eq!(read_all(), warm);
    assert_eq!(c.raftd().asked("open"), 2);
    assert_eq!(c.raftd().releases(), releases);
}

fn opens_ask_without_a_valid_lease(c: &impl Client) {
    // A child would hold the pipe open until it executes its program.
    let _no_child = forbid_spawn();
    c.raftd().create("f", b"old");
    let lease = c.raftd().share_read_lease(LONG, &[]);
    assert_eq!(opens_for(c, "f", b"old"), 1);
    assert_eq!(opens_for(c, "f", b"old"), 0);
    drop(lease);
    assert_eq!(opens_for(c, "f", b"old"), 1, "revoked");
    let _lease = c.raftd().share_read_lease(LONG, &["f"]);
    assert_eq!(opens_for(c, "f", b"old"), 1, "excluded");
    let _lease = c.raftd().share_read_lease(Duration::ZERO, &[]);
    assert_eq!(opens_for(c, "f", b"old"), 1, "expired");
    let _lease = c.raftd().share_read_lease(LONG, &[]);
    assert_eq!(opens_for(c, "f", b"old"), 0, "renewed");
    let before = c.raftd().asked("open");
    c.close(c.open("f", OFlag::O_RDWR, 0).unwrap()).unwrap();
    assert_eq!(c.raftd().asked("open"), before + 1, "for writing");
}

fn changes_outdate_a_cached_open(c: &impl Client) {
    c.raftd().create("f", b"one");
    c.raftd().create("other", b"same");
    let _lease = c.raftd().share_read_lease(LONG, &[]);
    assert_eq!(opens_for(c, "f", b"one"), 1);
    assert_eq!(opens_for(c, "other", b"same"), 1);
    c.raftd().write("f", 0, b"two!");
    c.raftd().await_invalidations();
    assert_eq!(opens_for(c, "f", b"two!"), 1, "remote write");
    let f = c.open("f", OFlag::O_WRONLY, 0).unwrap();
    assert_eq!(c.write(&f, b"three"), Ok(5));
    c.close(f).unwrap();
    assert_eq!(opens_for(c, "f", b"three"), 1, "local write");
    assert_eq!(opens_for(c, "other", b"same"), 0);
    c.raftd().inval_all();
    c.raftd().await_invalidations();
    assert_eq!(opens_for(c, "other", b"same"), 1);
}

fn a_shared_pin_lasts_until_the_last_close(c: &impl Client) {
    c.raftd().set_ttl(SHORT_TTL);
    c.raftd().create("kept", b"data");
    c.raftd().create("closed", b"data");
    let _lease = c.raftd().share_read_lease(LONG, &[]);
    let before = c.raftd().releases();
    assert_eq!(opens_for(c, "kept", b"data"), 1);
    assert_eq!(opens_for(c, "closed", b"data"), 1);
    let kept = c.open("kept", OFlag::O_RDONLY, 0).unwrap();
    c.raftd().unlink("kept");
    c.raftd().await_invalidations();
    c.unlink("closed").unwrap();
    c.raftd().wait_releases(before + 1);
    assert_eq!(c.fstat(&kept).unwrap().nlink, 0);
    assert_eq!(c.raftd().releases(), before + 1);
    c.close(kept).unwrap();
    c.raftd().wait_releases(before + 2);
}

fn missing_names_last_as_long_as_the_lease(c: &impl Client) {
    let _no_child = forbid_spawn();
    c.raftd().mkdir("busy");
    let lookups_for = |path| {
        let before = c.raftd().asked("lookup");
        assert_eq!(fails(c.stat(path)), Errno::ENOENT);
        c.raftd().asked("lookup") - before
    };
    let lease = c.raftd().share_read_lease(LONG, &["busy"]);
    assert_eq!([lookups_for("f"), lookups_for("f")], [1, 0]);
    lookups_for("busy/f");
    let before = c.raftd().asked("lookup");
    c.stat("busy").unwrap();
    let for_dir = c.raftd().asked("lookup") - before;
    assert_eq!(lookups_for("busy/f"), for_dir + 1, "excluded");
    drop(lease);
    c.raftd().create_quietly("f", b"new");
    assert_eq!(c.get("f").unwrap(), b"new");
}
