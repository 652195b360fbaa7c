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

//! Names of the backing files and of their checksum files.
//!
//! ```text
//! data/XX/N        data of inode N
//! data/XX/N.sums   its checksums from block 16 on, or all for a copy (checksum.rs)
//! data/XX/*.kept   either of them, removed but kept for the old copy (undo/)
//! data/XX/new      a copy for a snapshot, until it is durable (copy.rs)
//!                    N   inode number, hexadecimal without leading zeros
//!                    XX  low byte of N, two hexadecimal digits
//! ```

use common::fs::InodeNo;
use std::path::{Path, PathBuf};

pub(super) const NEW_COPY: &str = "new";
pub(super) const CHECKSUM_SUFFIX: &str = ".sums";
pub(super) const RETIRED_SUFFIX: &str = ".kept";

/// This bit, which no inode number has, selects the inode's checksum file.
const CHECKSUM_BIT: u64 = 1 << 63;

/// The pseudo inode number of the checksum file of `ino`.  `Data` writes and syncs that file like
/// any backing file.
pub(super) fn checksum_file(ino: InodeNo) -> InodeNo {
    InodeNo(ino.0 | CHECKSUM_BIT)
}

/// The path of a backing file or checksum file.  `dir` is the data/ directory.
pub(super) fn backing_path(dir: &Path, ino: InodeNo) -> PathBuf {
    let is_data = ino.0 & CHECKSUM_BIT == 0;
    let kind = if is_data { "" } else { CHECKSUM_SUFFIX };
    let sub = dir_of(ino);
    let ino = ino.0 & !CHECKSUM_BIT;
    dir.join(format!("{sub:02x}/{ino:x}{kind}"))
}

/// The backing file to which a checksum file belongs, or else `ino` itself.
pub(super) fn data_file(ino: InodeNo) -> InodeNo {
    InodeNo(ino.0 & !CHECKSUM_BIT)
}

/// The path of a backing file or checksum file that only the old copy needs.
pub(super) fn retired_path(dir: &Path, ino: InodeNo) -> PathBuf {
    let mut path = backing_path(dir, ino).into_os_string();
    path.push(RETIRED_SUFFIX);
    path.into()
}

/// The backing file or checksum file that has this name, if any.
pub(super) fn parse_name(name: &str) -> Option<InodeNo> {
    let number = |text| u64::from_str_radix(text, 16).ok().map(InodeNo);
    match name.strip_suffix(CHECKSUM_SUFFIX) {
        Some(name) => number(name).map(checksum_file),
        None => number(name),
    }
}

/// The number of the subdirectory of data/ that holds the files of `ino`.
pub(super) fn dir_of(ino: InodeNo) -> u8 {
    (ino.0 & 0xff) as u8
}
