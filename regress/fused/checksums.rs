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

//! How many checksums fused fetches for its reads of a backing file, on both kernels.

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::scenarios;
use nix::fcntl::OFlag;

const MIB: u64 = 1 << 20;
/// On Linux, O_APPEND gives direct I/O, so that each read reaches fused.
const UNCACHED: OFlag = OFlag::O_RDWR.union(OFlag::O_APPEND);

scenarios![
    random_reads_fetch_few_checksums_once,
    sequential_reads_fetch_whole_windows,
];

/// The requests for checksums, the blocks that they cover, and the reads through raftd.
fn requests(c: &impl Client) -> [u64; 3] {
    ["sums", "blocks of sums", "read"].map(|op| c.raftd().asked(op))
}

fn random_reads_fetch_few_checksums_once(c: &impl Client) {
    let places = Vec::from_iter((1..=100).map(|i| (i * 16 * MIB, [i as u8; 4096])));
    c.raftd().create("f", &[1; 8192]);
    for (at, bytes) in &places {
        c.raftd().write_quietly("f", *at, bytes);
    }
    let f = c.open("f", UNCACHED, 0).unwrap();
    let mut buf = [0; 4096];
    for (at, bytes) in places.iter().chain(&places) {
        c.pread_exact(&f, &mut buf, *at);
        assert_eq!(buf, *bytes);
    }
    assert_eq!(requests(c), [100, 100 * 256, 0]);

    c.raftd().truncate("f", 50 * 16 * MIB);
    c.raftd().await_invalidations();
    c.pread_exact(&f, &mut buf, 16 * MIB);
    assert_eq!(requests(c)[0], 100, "before the change");
    assert_eq!(c.pread(&f, &mut buf, 60 * 16 * MIB), Ok(0));
}

fn sequential_reads_fetch_whole_windows(c: &impl Client) {
    c.raftd().create("f", &[1; 8192]);
    c.raftd().write_quietly("f", 40 * MIB, b"end");
    let f = c.open("f", UNCACHED, 0).unwrap();
    let mut buf = vec![0; 60_000];
    for at in (0..39 * MIB).step_by(buf.len()) {
        c.pread_exact(&f, &mut buf, at);
    }
    let [fetches, _, reads] = requests(c);
    assert_eq!((fetches, reads), (3, 0));
}
