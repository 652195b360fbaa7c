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

//! Converts device numbers between the stored encoding, which is that of Linux, and OpenBSD's.
//!
//! | Bits    | 0-7        | 8-15  | 16-19       | 20-31       |
//! |---------|------------|-------|-------------|-------------|
//! | stored  | minor, low | major | major, high | minor, high |
//! | OpenBSD | minor, low | major | minor, high | minor, high |

const LOW: u32 = 0xffff;

/// Converts a stored device number, in the encoding of Linux, to that of OpenBSD.  A number with
/// bits in 16-19 stays as it is: either release 0.2.0 has stored it in OpenBSD's encoding, or its
/// major is too large for that.  So OpenBSD shows wrong numbers for a major above 255.
pub fn to_openbsd(stored: u32) -> u32 {
    match stored >> 16 & 0xf {
        0 => stored >> 20 << 16 | stored & LOW,
        _ => stored,
    }
}

/// Converts a device number of OpenBSD to the stored encoding, that of Linux.  None if the minor
/// has more than the 20 bits that are stored.
pub fn from_openbsd(native: u32) -> Option<u32> {
    (native >> 28 == 0).then_some(native >> 16 << 20 | native & LOW)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_encodings_are_read() {
        assert_eq!(from_openbsd(0x0123_bc45), Some(0x1230_bc45));
        assert_eq!(to_openbsd(0x1230_bc45), 0x0123_bc45);
        assert_eq!(to_openbsd(0x0123_bc45), 0x0123_bc45, "stored by 0.2.0");
    }
}
