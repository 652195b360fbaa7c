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

//! The changes that requests in flight may have missed.  A response older than a change can reach
//! the kernel after the invalidation, which found nothing to drop.  So it must not be cached.

use common::fs::{InodeNo, ReqId};
use std::collections::{HashMap, VecDeque};

/// Beyond this many changes, everything is treated as changed.
const CHANGES_MAX: usize = 65536;

/// A directory and a name in it, or an inode and the empty name.
type Key = (InodeNo, Vec<u8>);

/// The index of a change, and the ID of the first request sent after it was reported.
#[derive(Clone, Copy)]
struct Change {
    index: u64,
    next: ReqId,
}

#[derive(Default)]
pub struct RecentChanges {
    /// Every inode and name counts as changed at this index.
    all_index: u64,
    highest: u64,
    latest: HashMap<Key, Change>,
    order: VecDeque<(ReqId, Key)>,
}

impl RecentChanges {
    /// Records that `ino` changed at log `index`.  Requests with IDs below `next` may miss that.
    pub fn record_inode(&mut self, ino: InodeNo, index: u64, next: ReqId) {
        self.record_name(ino, b"", index, next);
    }

    /// Records that `name` changed at log `index`.  Requests with IDs below `next` may miss that.
    pub fn record_name(&mut self, parent: InodeNo, name: &[u8], index: u64, next: ReqId) {
        let index = index.max(self.index_of(parent, name));
        let key = (parent, name.to_vec());
        self.latest.insert(key.clone(), Change { index, next });
        self.highest = self.highest.max(index);
        self.order.push_back((next, key));
        if self.order.len() > CHANGES_MAX {
            self.record_all(index);
        }
    }

    /// Replaces all records with one: everything changed at `index`, or at `highest` if later.
    pub fn record_all(&mut self, index: u64) {
        let highest = self.highest.max(index);
        *self = RecentChanges {
            all_index: highest,
            highest,
            ..RecentChanges::default()
        };
    }

    /// The log index of the last recorded change of `name` in `parent`, or with the empty name of
    /// the inode `parent` itself.  A change of everything (`record_all`) counts too.
    fn index_of(&self, parent: InodeNo, name: &[u8]) -> u64 {
        let change = self.latest.get(&(parent, name.to_vec()));
        change.map_or(0, |c| c.index).max(self.all_index)
    }

    /// Forgets the changes reported before request `oldest`, the oldest in flight, was sent: no
    /// response can predate them.  A record with a different `next` is of a later change and stays.
    pub fn prune(&mut self, oldest: ReqId) {
        let due = self.order.iter().take_while(|(next, _)| *next <= oldest);
        for (next, key) in self.order.drain(..due.count()) {
            if self.latest.get(&key).is_some_and(|c| c.next == next) {
                self.latest.remove(&key);
            }
        }
    }

    /// Whether a response as of log `index` misses a known change of `ino`.
    pub fn inode_changed_since(&self, ino: InodeNo, index: u64) -> bool {
        index < self.index_of(ino, b"")
    }

    /// Whether a response as of log `index` misses a known change of `name`.
    pub fn name_changed_since(&self, parent: InodeNo, name: &[u8], index: u64) -> bool {
        index < self.index_of(parent, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: InodeNo = InodeNo(2);
    const B: InodeNo = InodeNo(3);

    #[test]
    fn replies_older_than_a_change() {
        let mut changes = RecentChanges::default();
        changes.record_inode(A, 10, ReqId(5));
        changes.record_name(A, b"x", 11, ReqId(6));
        assert!(changes.inode_changed_since(A, 9));
        assert!(!changes.inode_changed_since(A, 10));
        assert!(!changes.inode_changed_since(B, 0));
        assert!(changes.name_changed_since(A, b"x", 10));
        assert!(!changes.name_changed_since(A, b"x", 11));
        assert!(!changes.name_changed_since(A, b"y", 0));
        assert!(!changes.name_changed_since(B, b"x", 0));

        // Requests sent before the later changes are still in flight.
        changes.record_inode(A, 20, ReqId(9));
        changes.prune(ReqId(5));
        assert!(changes.inode_changed_since(A, 19) && changes.name_changed_since(A, b"x", 10));
        changes.prune(ReqId(8));
        assert!(changes.inode_changed_since(A, 19) && !changes.name_changed_since(A, b"x", 10));
        changes.prune(ReqId(9));
        assert!(!changes.inode_changed_since(A, 19));
        assert!(changes.latest.is_empty());

        changes.record_all(30);
        assert!(changes.inode_changed_since(B, 29) && changes.name_changed_since(B, b"z", 29));
        assert!(!changes.inode_changed_since(B, 30));
    }

    #[test]
    fn a_change_index_never_decreases() {
        let mut changes = RecentChanges::default();
        changes.record_inode(A, 50, ReqId(1));
        changes.record_name(A, b"x", 60, ReqId(1));
        changes.record_inode(A, 0, ReqId(2));
        changes.record_name(A, b"x", 7, ReqId(2));
        assert!(changes.inode_changed_since(A, 49) && changes.name_changed_since(A, b"x", 59));
        changes.record_all(0);
        assert!(changes.inode_changed_since(A, 59) && changes.inode_changed_since(B, 59));
        assert!(!changes.inode_changed_since(A, 60));
    }

    #[test]
    fn overflow_marks_everything_changed() {
        let mut changes = RecentChanges::default();
        for i in 0..=CHANGES_MAX as u64 {
            changes.record_inode(InodeNo(i), i, ReqId(1));
        }
        assert!(changes.latest.is_empty());
        assert!(changes.inode_changed_since(InodeNo(1 << 40), CHANGES_MAX as u64 - 1));
    }
}
