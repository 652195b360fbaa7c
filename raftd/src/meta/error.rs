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

//! The error type of the metadata store, and decoding that reports corruption with it.

use super::schema::{FORMAT, describe, number_at};
use heed::MdbError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::{fmt, io};

pub type MetaResult<T> = Result<T, MetaError>;

/// A failure of the metadata store.  During apply it is fatal, because the overlay may hold half of
/// an entry's changes.
#[non_exhaustive]
#[derive(Debug)]
pub enum MetaError {
    Lmdb(heed::Error),
    /// The map is at its maximum size and cannot hold this checkpoint.
    Full {
        map_size: usize,
    },
    /// The store has another format version.
    Format {
        found: u32,
    },
    /// A record of the named kind is undecodable, missing or inconsistent with others.
    Corrupt(&'static str),
    /// The record with this key fails its checksum, or LMDB failed to read it (`cause`).
    Damaged {
        key: Vec<u8>,
        cause: Option<heed::Error>,
    },
    Io(io::Error),
    /// A resource limit forbids a map of this many bytes.
    NoAddressSpace {
        map_size: usize,
    },
}

impl MetaError {
    /// The error of reading a record that a salvage could not copy.
    pub(super) fn lost(key: &[u8]) -> MetaError {
        let key = key.to_vec();
        let cause = None;
        MetaError::Damaged { key, cause }
    }

    /// Whether the error means that the database is corrupt.
    pub fn is_damage(&self) -> bool {
        match self {
            MetaError::Corrupt(_) | MetaError::Damaged { .. } => true,
            MetaError::Lmdb(heed::Error::Mdb(e)) => matches!(
                e,
                MdbError::Corrupted
                    | MdbError::CursorFull
                    | MdbError::MapResized
                    | MdbError::PageFull
                    | MdbError::Incompatible
                    | MdbError::Invalid
                    | MdbError::PageNotFound
                    | MdbError::VersionMismatch
            ),
            _ => false,
        }
    }

    /// Whether the error means that the disk is full.  LMDB reports a partial write as EIO, so the
    /// caller passes in `full` whether the disk has no free space.
    pub fn is_full_disk(&self, full: bool) -> bool {
        let (MetaError::Lmdb(heed::Error::Io(e)) | MetaError::Io(e)) = self else {
            return false;
        };
        match e.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT) => true,
            Some(libc::EIO) => full,
            _ => false,
        }
    }
}

impl fmt::Display for MetaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MetaError::Lmdb(e) => write!(f, "metadata: {e}"),
            MetaError::Full { map_size } => {
                write!(f, "metadata: map of {} MiB is full", map_size >> 20)
            }
            MetaError::Format { found } => {
                write!(f, "metadata: format {found}, need format {FORMAT}")
            }
            MetaError::Corrupt(what) => write!(f, "metadata: corrupt {what}"),
            MetaError::Damaged { key, cause } => match cause {
                Some(e) => write!(f, "metadata: {}: {e}", describe(key)),
                None => write!(f, "metadata: {}: wrong checksum", describe(key)),
            },
            MetaError::Io(e) => write!(f, "metadata: {e}"),
            MetaError::NoAddressSpace { map_size } => write!(
                f,
                "metadata: cannot map {} MiB of address space: lift the memory limits (ulimit -a)",
                map_size >> 20
            ),
        }
    }
}

impl std::error::Error for MetaError {}

impl From<heed::Error> for MetaError {
    fn from(e: heed::Error) -> MetaError {
        MetaError::Lmdb(e)
    }
}

impl From<io::Error> for MetaError {
    fn from(e: io::Error) -> MetaError {
        MetaError::Io(e)
    }
}

/// Decodes a value.  Trailing bytes count as corruption; `what` names the value in the error.
pub fn decode<T: DeserializeOwned>(value: &[u8], what: &'static str) -> MetaResult<T> {
    match postcard::take_from_bytes(value) {
        Ok((v, [])) => Ok(v),
        _ => Err(MetaError::Corrupt(what)),
    }
}

pub fn encode<T: Serialize>(value: &T, what: &'static str) -> MetaResult<Vec<u8>> {
    // Allocate once and exactly, so that the overlay's byte count is accurate.
    let size = postcard::serialized_size(value);
    let bytes =
        size.and_then(|size| postcard::serialize_with_flavor(value, Vec::with_capacity(size)));
    bytes.map_err(|_| MetaError::Corrupt(what))
}

/// Decodes the big-endian u64 at offset `at` of a stored key or value.
pub fn number(key: &[u8], at: usize) -> MetaResult<u64> {
    number_at(key, at).ok_or(MetaError::Corrupt("key"))
}
