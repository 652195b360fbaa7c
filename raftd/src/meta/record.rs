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

//! LMDB has no checksums.  Each record brings its own, big-endian, before its
//! value, and they are looked at whenever it is read from there:
//!
//! ```text
//! offset  length  what
//!      0       4  crc32c of the key
//!      4       4  crc32c of the key and the value
//!      8          the value
//! ```
//!
//! A search that one changed key has led astray finds nothing; so a key counts
//! as missing only if it is between two others that are as they were written.
//! The first sum is for that, so that a changed value harms nobody but itself.
//! What is found wrong is logged, is an alarm, and is never given out; whoever
//! reads for apply or for a checkpoint must end the process.  What LMDB notices
//! by itself is treated alike.  Of its own pages it checks little, though: a
//! change there can make it end the process, or show a page of earlier times.

use super::digest::DigestSum;
use super::schema::is_local;
use crc32c::{crc32c, crc32c_append};

/// What the checksums of a record take.
pub(super) const CHECKSUMS_LEN: usize = 8;

/// What stands before a value.
pub(super) fn checksums(key: &[u8], value: &[u8]) -> [u8; CHECKSUMS_LEN] {
    let of_key = crc32c(key);
    let of_both = crc32c_append(of_key, value);
    (u64::from(of_key) << 32 | u64::from(of_both)).to_be_bytes()
}

/// What a record adds to the sum of all; those of this node alone add nothing.
pub fn digest_of(key: &[u8], value: Option<&[u8]>) -> DigestSum {
    match value {
        Some(value) if !is_local(key) => DigestSum::of(checksums(key, value)),
        _ => DigestSum::default(),
    }
}

/// The same of a record in LMDB, by what its checksums were, whatever it is now.
pub(super) fn stored_digest(key: &[u8], stored: &[u8]) -> DigestSum {
    match stored.first_chunk() {
        Some(sums) if !is_local(key) => DigestSum::of(*sums),
        _ => DigestSum::default(),
    }
}

/// Whether the key is the one that was written.
pub(super) fn is_key_intact(key: &[u8], stored: &[u8]) -> bool {
    stored.starts_with(&crc32c(key).to_be_bytes())
}

/// The value, if it and the key are what was written.
pub(super) fn verified_value<'t>(key: &[u8], stored: &'t [u8]) -> Option<&'t [u8]> {
    let (found, value) = stored.split_at_checked(CHECKSUMS_LEN)?;
    (found == checksums(key, value)).then_some(value)
}
