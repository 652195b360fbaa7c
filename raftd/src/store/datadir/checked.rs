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

//! Small files whose contents the node can obtain again.
//!
//! ```text
//! a value in postcard, then its CRC-32C (4 bytes, little-endian)
//! ```

use crate::env::file;
use crate::env::file::fs::read;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::path::Path;

/// The stored value; the default if the file is missing or damaged.
pub fn load<T: DeserializeOwned + Default>(dir: &Path, name: &str) -> T {
    let bytes = read(dir.join(name)).unwrap_or_default();
    let intact = bytes.split_last_chunk();
    let intact = intact.filter(|(value, crc)| crc32c::crc32c(value).to_le_bytes() == **crc);
    let value = intact.and_then(|(value, _)| postcard::from_bytes(value).ok());
    value.unwrap_or_default()
}

pub fn save<T: Serialize + ?Sized>(dir: &Path, name: &str, value: &T) -> io::Result<()> {
    let mut bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    file::replace(dir, name, 0o644, &bytes)
}
