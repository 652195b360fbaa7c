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

//! The space that a series of changes takes beyond its file data.  The client counts the changes,
//! and raftd, which knows how they are stored, answers with the margin.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// The bytes of data blocks to be written, the number of their files, and their size with holes.
    pub data: u64,
    pub files: u64,
    pub size: u64,
    /// New inodes and hard links, and how many of them adopt their data from a snapshot.
    pub names: u64,
    pub adopted: u64,
    /// Inodes that change or lose a name under a snapshot, and how many of them are freed first.
    pub changed: u64,
    pub freed: u64,
    /// The bytes of names, inline data and extended attributes that are stored in addition.
    pub values: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Margin {
    /// Metadata records.  Each takes one block and one of the free inodes.
    pub records: u64,
    /// The bytes by which the growth of the log lowers `free`.
    pub log: u64,
    /// The free bytes of the fullest node.  statfs(2) can show more: it follows them in steps.
    pub free: u64,
}

impl Margin {
    pub const NONE: Margin = Margin {
        records: 0,
        log: 0,
        free: u64::MAX,
    };
}
