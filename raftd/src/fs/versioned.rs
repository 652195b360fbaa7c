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

//! The keys of the records that snapshots keep versions of: inodes, directory entries and extended
//! attributes.
//!
//! A snapshot shares these records with the live tree, so a plain write would change the snapshot
//! too.  Such a write does not compile, because it needs the bytes of the key, and those need a
//! `RawAccess`.  Operations use the methods in snapshot/preserve.rs instead.

use crate::meta::{MetaResult, View};

/// The right to write a versioned record without saving a version.  Only `snapshot`, `fsck` and
/// `apply::init` have a type that implements this, and each keeps its type private.
pub(super) trait RawAccess: Copy {}

/// The key of a versioned record.  Any code may read the record.
pub(super) struct VersionedKey<K>(K);

impl<K: AsRef<[u8]>> VersionedKey<K> {
    pub fn new(bytes: K) -> VersionedKey<K> {
        VersionedKey(bytes)
    }

    /// The value of the live record.
    pub fn get<'v>(&self, v: &'v View<'_>) -> MetaResult<Option<&'v [u8]>> {
        v.get(self.0.as_ref())
    }

    /// The raw key.  The unused argument proves that the caller may write the record without saving
    /// its old value for snapshots.
    pub fn bytes(&self, _: impl RawAccess) -> &[u8] {
        self.0.as_ref()
    }
}
