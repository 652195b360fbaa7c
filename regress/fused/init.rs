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

//! The capabilities that fused requests in its reply to INIT.

#![forbid(unsafe_code)]

use crate::kernel::{INIT, message, u32_at, u32s};
use crate::{Options, unmounted};
use common::msg::Kernel;

const BIG_WRITES: u32 = 1 << 5;
const ASYNC_DIO: u32 = 1 << 15;
const EXPLICIT_INVAL_DATA: u32 = 1 << 25;
const SETXATTR_EXT: u32 = 1 << 29;

/// fuser requests all but EXPLICIT_INVAL_DATA by default.
#[test]
fn async_direct_io_and_extended_setxattr_are_declined() {
    let Some((_fused, device, _)) = unmounted(Kernel::Linux, Options::default()) else {
        return;
    };
    let wanted = BIG_WRITES | EXPLICIT_INVAL_DATA;
    let offer = u32s(&[7, 35, 1 << 17, wanted | ASYNC_DIO | SETXATTR_EXT]);
    let reply = device.send_raw(|unique| message(INIT, unique, 0, 0, &offer));
    assert_eq!(u32_at(&reply.unwrap(), 12), wanted);
}

#[test]
fn fused_exits_if_init_is_from_another_kernel() {
    for (named, offer, why) in [
        (Kernel::Linux, [7, 19, 0, 0], "kernel is too old"),
        (
            Kernel::OpenBsd,
            [7, 35, 1 << 17, EXPLICIT_INVAL_DATA],
            "unlike OpenBSD",
        ),
    ] {
        let Some((mut fused, device, _)) = unmounted(named, Options::default()) else {
            return;
        };
        let reply = device.send_raw(|unique| message(INIT, unique, 0, 0, &u32s(&offer)));
        assert!(reply.is_err(), "{named:?}");
        assert_eq!(fused.wait_exit().code(), Some(1));
        assert!(fused.log().contains(why), "{}", fused.log());
    }
}
