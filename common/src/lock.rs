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

//! The types that describe file locks.

use serde::{Deserialize, Serialize};

/// The owner of a mount's lock on `LockRange::EXEC`.  Handles begin at 1, and the kernel's owner
/// IDs are random.
pub const EXEC_OWNER: u64 = 0;

/// A byte range.  Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRange {
    pub start: u64,
    pub end: u64,
}

impl LockRange {
    /// The whole file, as locked by fcntl(2) with length 0.  No such lock extends further.
    pub const WHOLE: LockRange = LockRange::new(0, i64::MAX as u64);
    /// The byte that flock(2) locks.  It lies beyond `WHOLE`, so the two kinds do not conflict.
    pub const FLOCK: LockRange = LockRange::new(1 << 63, 1 << 63);
    /// Conflicts with both kinds, as the lock of `dfsctl lock` does.
    pub const WHOLE_AND_FLOCK: LockRange = LockRange::new(0, LockRange::FLOCK.end);
    /// What an OpenBSD mount locks while it has the file open.  Its extra byte tells it from the
    /// lock of a command.
    pub const OPEN: LockRange = LockRange::new(0, LockRange::FLOCK.end + 1);
    /// The byte that a mount locks, shared, while it executes the file.
    pub const EXEC: LockRange = LockRange::new(u64::MAX, u64::MAX);
    /// The bytes of an SQLite write-ahead log that a mount locks while it uses the database.
    pub const WAL: LockRange = LockRange::new(u64::MAX - 4, u64::MAX - 2);
    /// The part of `WAL` that it keeps until it closes the log.
    /// A guard that a mount has kept since release 0.2.0 lacks it.
    pub const WAL_USER: LockRange = LockRange::new(u64::MAX - 4, u64::MAX - 4);
    /// The part that it gives up when another mount waits for it.
    pub const WAL_GUARD: LockRange = LockRange::new(u64::MAX - 3, u64::MAX - 2);
    /// The bytes that SQLite itself locks in a database, and in the index of its log.
    pub const SQLITE_DATABASE: LockRange = LockRange::new(1 << 30, (1 << 30) + 511);
    pub const SQLITE_INDEX: LockRange = LockRange::new(120, 128);
    pub const ALL: LockRange = LockRange::new(0, u64::MAX);

    pub const fn new(start: u64, end: u64) -> LockRange {
        LockRange { start, end }
    }

    /// The bytes of the file that a lock on this range stands for.  The locks for flock(2) and for
    /// an SQLite log use reserved offsets beyond any file, and stand for the whole file.
    pub fn in_file(self) -> LockRange {
        if self.overlaps(&LockRange::FLOCK) || self.is_within(&LockRange::WAL) {
            LockRange::WHOLE
        } else {
            self
        }
    }

    pub fn is_valid(&self) -> bool {
        self.start <= self.end
    }

    pub fn overlaps(&self, other: &LockRange) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    pub fn is_within(&self, other: &LockRange) -> bool {
        other.start <= self.start && self.end <= other.end
    }

    /// Whether the two ranges overlap or are adjacent.
    pub fn touches(&self, other: &LockRange) -> bool {
        self.start <= other.end.saturating_add(1) && other.start <= self.end.saturating_add(1)
    }

    /// Returns the parts of this range that lie before and after `other`.
    pub fn without(&self, other: &LockRange) -> [Option<LockRange>; 2] {
        let before = other.start.checked_sub(1).filter(|end| *end >= self.start);
        let behind = other.end.checked_add(1).filter(|start| *start <= self.end);
        let range = |start, end| LockRange { start, end };
        [
            before.map(|end| range(self.start, end.min(self.end))),
            behind.map(|start| range(start.max(self.start), self.end)),
        ]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockKind {
    Shared,
    Exclusive,
}

impl LockKind {
    pub fn name(self) -> &'static str {
        match self {
            LockKind::Shared => "shared",
            LockKind::Exclusive => "exclusive",
        }
    }
}

/// A conflicting lock, as F_GETLK reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockInfo {
    pub range: LockRange,
    pub kind: LockKind,
    /// 0 for a process of another node.
    pub pid: u32,
}

/// The name of the SQLite database whose write-ahead log or index would be called `name`.
pub fn database_of(name: &[u8]) -> Option<&[u8]> {
    name.strip_suffix(b"-wal").or(name.strip_suffix(b"-shm"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges() {
        let r = |start, end| LockRange { start, end };
        assert!(r(0, 9).overlaps(&r(9, 9)) && !r(0, 9).overlaps(&r(10, 19)));
        assert!(r(0, 9).touches(&r(10, 19)) && !r(0, 9).touches(&r(11, 19)));
        assert!(r(0, u64::MAX).touches(&r(5, 5)));
        assert_eq!(r(0, 9).without(&r(3, 5)), [Some(r(0, 2)), Some(r(6, 9))]);
        assert_eq!(r(0, 9).without(&r(0, 5)), [None, Some(r(6, 9))]);
        assert_eq!(r(0, 9).without(&r(5, 20)), [Some(r(0, 4)), None]);
        assert_eq!(r(3, 5).without(&r(0, u64::MAX)), [None, None]);
        assert_eq!(r(3, 5).without(&r(7, 9)), [Some(r(3, 5)), None]);
        assert_eq!(r(3, 5).without(&r(0, 1)), [None, Some(r(3, 5))]);
        assert!(!r(1, 0).is_valid());
    }
}
