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

//! The protocol between fused and dfsd's lookup process on OpenBSD (src/lookup/openbsd.rs), which
//! keeps directories open.  A request has two inode numbers of 8 bytes, in native byte order:
//!
//! | first  | second    | request                          | answer, in bytes               |
//! | ------ | --------- | -------------------------------- | ------------------------------ |
//! | 1      | 1         | open the root of the mount       | `BEGUN`, then 1 or 0 (failure) |
//! | parent | directory | open it in the parent, once open | `BEGUN`, then 1 or 0 (failure) |
//! | 0      | directory | close it                         | none                           |
//!
//! The process names a directory by `name_of`, which fused resolves only while that request is
//! unanswered.  So renames and removals do not affect it, and it can reach no other path.

use crate::fs::InodeNo;
use std::time::Duration;

/// The most directories that are open at a time.
pub const OPEN_MAX: usize = 256;
/// How long a directory stays open after the last reply that relies on it.  The caller only has to
/// wake up in this time, which it does in the kernel and ahead of all user code.
pub const GRACE: Duration = Duration::from_millis(500);
pub const REQUEST_LEN: usize = 16;
/// The process is about to call open(2).
pub const BEGUN: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// The root is its own parent.
    Open {
        parent: InodeNo,
        dir: InodeNo,
    },
    Close(InodeNo),
}

impl Request {
    pub fn encode(self) -> Vec<u8> {
        let numbers = match self {
            Request::Open { parent, dir } => [parent.0, dir.0],
            Request::Close(dir) => [0, dir.0],
        };
        numbers.map(u64::to_ne_bytes).concat()
    }

    pub fn decode(bytes: [u8; REQUEST_LEN]) -> Request {
        let mut numbers = bytes.as_chunks().0.iter();
        let mut next = || InodeNo(numbers.next().map_or(0, |n| u64::from_ne_bytes(*n)));
        match (next(), next()) {
            (InodeNo(0), dir) => Request::Close(dir),
            (parent, dir) => Request::Open { parent, dir },
        }
    }
}

/// The artificial name by which the lookup process opens `dir` in its parent: the byte 1, followed
/// by the inode number in decimal.
pub fn name_of(dir: InodeNo) -> String {
    format!("\x01{}", dir.0)
}
