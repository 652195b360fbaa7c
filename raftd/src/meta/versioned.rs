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

//! The keys of the records that snapshots keep versions of: inodes, directory entries, extended
//! attributes and the bitmaps of extents.
//!
//! A snapshot shares these records with the live tree, so a plain write would change the snapshot
//! too.  Such a write does not compile, because it needs the bytes of the key or of its tag, and
//! those need a `RawAccess`.  Operations use the methods in fs/snapshot/preserve.rs instead.

use super::schema::{VersionedTag, key, key2};
use super::view::Scan;
use super::{MetaResult, View};

/// The right to change what snapshots share with the live tree, without saving it for them.  A
/// module that has this right keeps its type private, and says there why the right is safe.
pub trait RawAccess: Copy {}

impl VersionedTag {
    /// The prefix of all keys with this tag.
    pub fn prefix(self) -> VersionedKey<[u8; 1]> {
        VersionedKey([self.0])
    }

    /// Builds a key from this tag and one number.
    pub fn key(self, n: u64) -> VersionedKey<[u8; 9]> {
        VersionedKey(key(self.0, n))
    }

    /// Builds a key from this tag and two numbers.
    pub fn key2(self, n: u64, m: u64) -> VersionedKey<[u8; 17]> {
        VersionedKey(key2(self.0, n, m))
    }

    /// Builds a key from this tag, a number and a name.
    pub fn named_key(self, n: u64, name: &[u8]) -> VersionedKey<Vec<u8>> {
        VersionedKey([&key(self.0, n)[..], name].concat())
    }

    /// The raw tag.  The unused argument proves that the caller may build raw keys from it.
    pub const fn byte(self, _: impl RawAccess) -> u8 {
        self.0
    }
}

/// The key of a versioned record, or a prefix of such keys.  Any code may read the records.
pub struct VersionedKey<K>(K);

impl<K: AsRef<[u8]>> VersionedKey<K> {
    /// The value of the live record.
    pub fn get<'v>(&self, v: &'v View<'_>) -> MetaResult<Option<&'v [u8]>> {
        v.get(self.0.as_ref())
    }

    /// Iterates in order over the live records whose keys begin with this prefix.
    pub fn range<'v>(&self, v: &'v View<'_>) -> MetaResult<Scan<'v>> {
        v.range(&[], self.0.as_ref())
    }

    /// Iterates in order over the live records with this prefix, starting at the key `from`.
    pub fn range_from<'v>(
        &self,
        v: &'v View<'_>,
        from: &VersionedKey<impl AsRef<[u8]>>,
    ) -> MetaResult<Scan<'v>> {
        v.range(from.0.as_ref(), self.0.as_ref())
    }

    /// The rest of the raw key `key` after this prefix; None if `key` begins otherwise.
    pub fn strip_from<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        key.strip_prefix(self.0.as_ref())
    }

    /// The raw key.  The unused argument proves that the caller may write the record without saving
    /// its old value for snapshots.
    pub fn bytes(&self, _: impl RawAccess) -> &[u8] {
        self.0.as_ref()
    }
}
