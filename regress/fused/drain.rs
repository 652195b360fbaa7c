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

//! A drain on OpenBSD, where only commands and hooks hold cluster-wide locks.

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::raftd::Mode;
use crate::{Options, openbsd};
use nix::fcntl::OFlag;

#[test]
fn a_drain_waits_for_acknowledged_writes() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.create("f", b"old");
    let file = m.open("f", OFlag::O_WRONLY, 0).unwrap();
    for (mappings, text) in [(false, b"one"), (true, b"two")] {
        m.raftd.set_mode(Mode::Hold);
        m.pwrite(&file, text, 0).unwrap();
        m.raftd.wait_held(1);
        let number = m.raftd.begin_drain(mappings);
        assert!(!m.raftd.is_drained(number));
        m.raftd.apply_held();
        m.raftd.wait_drained(number);
        assert_eq!(m.raftd.contents("f"), text);
    }
}
