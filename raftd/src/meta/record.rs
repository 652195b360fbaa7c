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

//! Record checksums.  LMDB has none, so each value is stored behind two big-endian checksums, which
//! every read verifies:
//!
//! ```text
//! offset  length  field
//!      0       4  crc32c of the key
//!      4       4  crc32c of the key and the value
//!      8          the value
//! ```
//!
//! A corrupt key can mislead LMDB's search for other keys, so a key counts as absent only if both
//! its neighbors are intact.  The key has its own checksum so that a corrupt value affects no other
//! record.
//!
//! A corrupt record is logged, raises an alarm and is never returned; if apply or a checkpoint
//! needs it, the process must exit.  Errors that LMDB detects are treated the same way.  LMDB
//! checks little of its own page structure, however: corruption there can crash the process or
//! expose a stale page.

use super::digest::DigestSum;
use super::schema::is_local;
use crc32c::{crc32c, crc32c_append};

pub(super) const CHECKSUMS_LEN: usize = 8;

/// Computes the header that is stored before `value`.
pub(super) fn checksums(key: &[u8], value: &[u8]) -> [u8; CHECKSUMS_LEN] {
    let of_key = crc32c(key);
    let of_both = crc32c_append(of_key, value);
    (u64::from(of_key) << 32 | u64::from(of_both)).to_be_bytes()
}

/// A record's contribution to the state digest; zero for a local or absent record.
pub fn digest_of(key: &[u8], value: Option<&[u8]>) -> DigestSum {
    match value {
        Some(value) if !is_local(key) => DigestSum::of(checksums(key, value)),
        _ => DigestSum::default(),
    }
}

/// Like `digest_of`, from the stored checksums.  It is correct even if the value is corrupt.
pub(super) fn stored_digest(key: &[u8], stored: &[u8]) -> DigestSum {
    match stored.first_chunk() {
        Some(sums) if !is_local(key) => DigestSum::of(*sums),
        _ => DigestSum::default(),
    }
}

/// Whether `key` matches the checksum at the start of its `stored` value.  The value itself may
/// still be corrupt.
pub(super) fn is_key_intact(key: &[u8], stored: &[u8]) -> bool {
    stored.starts_with(&crc32c(key).to_be_bytes())
}

/// Returns the value in `stored` if both checksums match.
pub(super) fn verified_value<'t>(key: &[u8], stored: &'t [u8]) -> Option<&'t [u8]> {
    let (found, value) = stored.split_at_checked(CHECKSUMS_LEN)?;
    (found == checksums(key, value)).then_some(value)
}
