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

//! The fields of a header block, as leniently as GNU tar and bsdtar read them.
//!
//! tar-core supplies only the layout.  Its parser refuses signed checksums and negative numbers,
//! and takes the extended headers of Solaris and of the oldest formats for files.

use tar_core::UstarHeader;

pub const BLOCK: usize = tar_core::HEADER_SIZE;

/// A block with a valid checksum.
pub struct Header(tar_core::Header);

impl Header {
    /// The header at the start of `bytes`, if there is one.
    pub fn parse(bytes: &[u8]) -> Option<Header> {
        let header = *tar_core::Header::from_bytes(bytes.first_chunk()?);
        let field = &header.as_ustar().cksum;
        let stored = number(field)?;
        let unsigned = header.compute_checksum() as i64;
        // Some old programs have summed the bytes as signed.
        let negative = |bytes: &[u8]| bytes.iter().filter(|byte| !byte.is_ascii()).count() as i64;
        let signed = || unsigned - 256 * (negative(header.as_bytes()) - negative(field));
        (stored == unsigned || stored == signed() && !header.is_empty()).then_some(Header(header))
    }

    pub fn fields(&self) -> &UstarHeader {
        self.0.as_ustar()
    }

    /// The block in the layout of GNU tar, if it has that.
    pub fn as_gnu(&self) -> Option<&tar_core::GnuHeader> {
        self.0.try_as_gnu()
    }

    pub fn type_flag(&self) -> u8 {
        let [flag] = self.fields().typeflag;
        flag
    }

    /// The names of the user and the group.  The oldest format has none.
    pub fn owner_names(&self) -> (&[u8], &[u8]) {
        let fields = self.fields();
        if fields.magic.starts_with(b"ustar") {
            (string(&fields.uname), string(&fields.gname))
        } else {
            (&[], &[])
        }
    }

    /// The member's path.  In the ustar format, its first part may be in the prefix field.
    pub fn path(&self) -> Vec<u8> {
        let fields = self.fields();
        let prefix = string(&fields.prefix);
        let name = string(&fields.name);
        if fields.magic == *tar_core::USTAR_MAGIC && !prefix.is_empty() {
            [prefix, b"/", name].concat()
        } else {
            name.into()
        }
    }
}

/// The bytes before the first NUL.
pub fn string(field: &[u8]) -> &[u8] {
    field.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// A numeric field: octal, or big-endian two's complement after a set first bit.
pub fn number(field: &[u8]) -> Option<i64> {
    if let [first @ 0x80..=0xff, rest @ ..] = field {
        let start = i64::from((first << 1).cast_signed() >> 1);
        let add = |sum: i64, byte: &u8| sum.checked_mul(256)?.checked_add(i64::from(*byte));
        return rest.iter().try_fold(start, add);
    }
    // Old programs let the previous field overflow by its NUL.
    let digits = string(field.strip_prefix(b"\0").unwrap_or(field)).trim_ascii();
    let digits = digits.split(|byte| *byte == b' ').next()?;
    let add = |sum: i64, digit: &u8| Some(sum * 8 + i64::from(char::from(*digit).to_digit(8)?));
    digits.iter().try_fold(0, add)
}

/// A numeric field that holds a size or an offset.
pub fn unsigned(field: &[u8]) -> Option<u64> {
    number(field)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers() {
        for (field, value) in [
            (&b"0000644\0"[..], Some(0o644)),
            (b"   644 \0", Some(0o644)),
            (b"777777777777", Some((1 << 36) - 1)),
            (b"\0\0\0\0\0\0\0\0", Some(0)),
            (b"\x80\0\0\0\xff\xff\xff\xff", Some(u32::MAX.into())),
            (
                b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xfe",
                Some(-2),
            ),
            (b"\x80\0\0\x01\0\0\0\0\0\0\0\0", None),
            (b"0000648\0", None),
        ] {
            assert_eq!(number(field), value, "{field:?}");
        }
    }
}
