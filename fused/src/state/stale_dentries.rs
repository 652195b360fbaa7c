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

//! The inodes that have lost a name through a remote change.  The kernel may have resolved a
//! request through the stale dentry, even one that it sends after the invalidation.  So an inode
//! stays here until the kernel looks it up again or forgets it.

use common::fs::{InodeNo, ReqId};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The longest assumed delay between Linux's use of a dentry and the request that results.
const WALK_MAX: Duration = Duration::from_secs(1);
/// How many lost names are remembered per inode.
const LOST_NAMES_MAX: usize = 8;

/// The stale dentries of one inode, or of all.  `index` is that of the latest change.
struct StaleEntry {
    index: u64,
    /// The most recently lost names, each with its directory.
    names: Vec<(InodeNo, Vec<u8>)>,
    /// The number of invalidations that have not reached the kernel yet.
    unnotified: u32,
    /// The first request ID after the last invalidation, and when that completed.
    next: ReqId,
    notified_at: Instant,
    /// Replies that wait for the invalidations.
    deferred: Vec<ReqId>,
}

/// The entries by inode.  The key None means that any dentry may be stale.
#[derive(Default)]
pub struct StaleDentries(HashMap<Option<InodeNo>, StaleEntry>);

impl StaleDentries {
    /// Records that a remote change at log `index` removed or replaced `name`, which led to `ino`.
    pub fn record(&mut self, ino: InodeNo, (parent, name): (InodeNo, &[u8]), index: u64) {
        let names = &mut self.add(Some(ino), index).names;
        let name = (parent, name.to_vec());
        names.retain(|known| *known != name);
        if names.len() >= LOST_NAMES_MAX {
            names.remove(0);
        }
        names.push(name);
    }

    /// Records that any dentry cached before log `index` may be stale.
    pub fn record_all(&mut self, index: u64) {
        self.add(None, index);
    }

    /// Counts one more queued dentry invalidation for `ino` (None: all), and returns its entry.
    fn add(&mut self, ino: Option<InodeNo>, index: u64) -> &mut StaleEntry {
        let lost = self.0.entry(ino).or_insert(StaleEntry {
            index,
            names: Vec::new(),
            unnotified: 0,
            next: ReqId(0),
            notified_at: Instant::now(),
            deferred: Vec::new(),
        });
        lost.unnotified += 1;
        lost.index = lost.index.max(index);
        lost
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, ino: InodeNo) -> bool {
        self.0.contains_key(&Some(ino))
    }

    pub fn are_all_stale(&self) -> bool {
        self.0.contains_key(&None)
    }

    /// The names that remote changes have taken from `ino`, each with its directory.  Empty from
    /// `WALK_MAX` after their invalidation, when no path walk can still be using them.
    pub fn names_of(&self, ino: InodeNo, now: Instant) -> Vec<(InodeNo, Vec<u8>)> {
        let walked = |l: &&StaleEntry| {
            l.unnotified == 0 && now.saturating_duration_since(l.notified_at) > WALK_MAX
        };
        let lost = self.0.get(&Some(ino)).filter(|lost| !walked(lost));
        lost.map_or(Vec::new(), |lost| lost.names.clone())
    }

    /// Records a lookup of `ino` as of log `index`.  The inode no longer counts as having a stale
    /// dentry if the lookup is newer than the change and the kernel has dropped the old names.
    pub fn looked_up(&mut self, ino: InodeNo, index: u64) {
        let lost = self.0.get(&Some(ino));
        if lost.is_some_and(|l| l.unnotified == 0 && index >= l.index) {
            self.0.remove(&Some(ino));
        }
    }

    /// Removes the entry of an inode that the kernel has forgotten, unless replies wait for it.
    pub fn note_forget(&mut self, ino: InodeNo) {
        let lost = self.0.get(&Some(ino));
        if lost.is_some_and(|l| l.deferred.is_empty()) {
            self.0.remove(&Some(ino));
        }
    }

    /// Records that one dentry invalidation for `ino` (None: all inodes) has reached the kernel.
    /// Requests from ID `next` on come after it.  After the last, returns the replies that waited.
    pub fn notified(&mut self, ino: Option<InodeNo>, next: ReqId) -> Vec<ReqId> {
        let Some(lost) = self.0.get_mut(&ino) else {
            return Vec::new();
        };
        lost.unnotified = lost.unnotified.saturating_sub(1);
        lost.next = next;
        lost.notified_at = Instant::now();
        match lost.unnotified {
            0 => std::mem::take(&mut lost.deferred),
            _ => Vec::new(),
        }
    }

    /// Removes the entry for all dentries, once no request in flight predates their invalidation.
    pub fn prune(&mut self, oldest: ReqId) {
        self.0
            .retain(|ino, lost| ino.is_some() || lost.unnotified > 0 || lost.next > oldest);
    }

    /// Whether request `open`, answered as of log `index`, may have reached `ino` through a name
    /// that was gone by then.  An invalidation of all names (key None) counts only for requests
    /// sent before it completed.
    pub fn is_stale(&self, ino: InodeNo, open: ReqId, index: u64) -> bool {
        [Some(ino), None].iter().any(|key| {
            let lost = self.0.get(key);
            let all = key.is_none();
            let sent = |l: &StaleEntry| !all || l.unnotified > 0 || open < l.next;
            lost.is_some_and(|l| index >= l.index && sent(l))
        })
    }

    /// Defers reply `id` until the stale dentries of `ino` are dropped.  False if they already are.
    pub fn defer_reply(&mut self, ino: InodeNo, id: ReqId) -> bool {
        for key in [Some(ino), None] {
            if let Some(lost) = self.0.get_mut(&key).filter(|lost| lost.unnotified > 0) {
                lost.deferred.push(id);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: InodeNo = InodeNo(2);
    const B: InodeNo = InodeNo(3);

    #[test]
    fn opens_through_a_stale_dentry() {
        let mut lost = StaleDentries::default();
        assert!(!lost.is_stale(A, ReqId(1), 100));
        lost.record(A, (B, b"x"), 10);
        assert_eq!(lost.names_of(A, Instant::now()), [(B, b"x".to_vec())]);
        assert!(!lost.is_stale(A, ReqId(5), 9), "before it lost the name");
        assert!(lost.is_stale(A, ReqId(5), 10));
        assert!(!lost.is_stale(B, ReqId(5), 10));
        assert!(lost.defer_reply(A, ReqId(5)));
        assert_eq!(lost.notified(Some(A), ReqId(7)), [ReqId(5)]);
        assert!(lost.is_stale(A, ReqId(6), 10), "sent before that");
        assert!(lost.is_stale(A, ReqId(7), 10), "resolved before it");
        assert!(!lost.defer_reply(A, ReqId(6)));
        assert_eq!(lost.names_of(A, Instant::now()).len(), 1);
        let later = Instant::now() + 2 * WALK_MAX;
        assert!(lost.names_of(A, later).is_empty(), "no walk is that slow");
        lost.prune(ReqId(8));
        lost.looked_up(A, 9);
        assert!(lost.is_stale(A, ReqId(8), 10), "an outdated lookup");
        lost.looked_up(A, 10);
        assert!(!lost.is_stale(A, ReqId(8), 10));
        lost.record(A, (B, b"y"), 12);
        assert_eq!(lost.names_of(A, Instant::now()), [(B, b"y".to_vec())]);
        lost.looked_up(A, 12);
        assert!(lost.is_stale(A, ReqId(8), 12), "not invalidated yet");
        lost.note_forget(A);
        assert!(lost.0.is_empty());
        assert!(lost.names_of(A, Instant::now()).is_empty());
        assert!(!lost.are_all_stale());
        lost.record_all(20);
        assert!(lost.are_all_stale());
        assert!(lost.is_stale(B, ReqId(8), 20));
    }
}
