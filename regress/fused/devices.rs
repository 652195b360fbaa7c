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

//! Device numbers on OpenBSD, whose encoding is not the stored one.

#![forbid(unsafe_code)]

use crate::kernel::{Op, u32_at, u32s};
use crate::{Options, openbsd};
use nix::errno::Errno;

#[test]
fn device_numbers_are_stored_as_on_linux() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    let mknod = |name: &str, rdev| {
        let body = [u32s(&[0o020600, rdev, 0, 0]), format!("{name}\0").into()];
        m.device.call(Op::Mknod, 1, 0, &body.concat()).map(drop)
    };
    for (name, native, stored) in [("8,44", 0x82c, 0x82c), ("8,300", 0x1_082c, 0x10_082c)] {
        mknod(name, native).unwrap();
        assert_eq!(m.raftd.attr(name).rdev, stored, "{name}");
        let shown = m
            .device
            .call(Op::Getattr, m.node(name).unwrap(), 0, &[0; 16]);
        assert_eq!(u32_at(&shown.unwrap(), 16 + 76), native, "{name}");
    }
    assert_eq!(mknod("8,1048576", 0x1000_0800), Err(Errno::EINVAL));
}
