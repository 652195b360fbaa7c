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
//! stays here until the kernel forgets it, or a later path walk has passed it.

use common::fs::{InodeNo, ReqId};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The longest assumed delay between Linux's use of a dentry and the request that results.
pub const WALK_MAX: Duration = Duration::from_secs(1);
/// The usual delay of a path walk, used where `WALK_MAX` would cause needless retries or waits.
pub const WALK_USUAL: Duration = Duration::from_millis(100);
/// How many lost names are remembered per inode.
const LOST_NAMES_MAX: usize = 8;

/// The stale dentries of one inode, or of all.
#[derive(Default)]
struct StaleEntry {
    /// The most recently lost names, each with its directory.
    names: Vec<(InodeNo, Vec<u8>)>,
    /// The number of invalidations that have not reached the kernel yet.
    unnotified: u32,
    /// When the last one took effect.
    notified_at: Option<Instant>,
    /// The kernel has looked the inode up since then.
    is_looked_up: bool,
    /// It is a symbolic link, so the invalidations also count for all paths.
    is_link: bool,
    /// The kernel has forgotten the inode before the last invalidation.
    is_forgotten: bool,
    /// Replies that wait for the invalidations.
    deferred: Vec<ReqId>,
}

impl StaleEntry {
    /// Whether a path walk that took `walk` and ended `at` may have used a stale dentry.
    fn affects(&self, at: Instant, walk: Duration) -> bool {
        self.unnotified > 0 || self.notified_at.is_some_and(|gone| at < gone + walk)
    }
}

/// The entries by inode.  The key None means that any path may be stale.
#[derive(Default)]
pub struct StaleDentries(HashMap<Option<InodeNo>, StaleEntry>);

impl StaleDentries {
    /// Records that a remote change removed or replaced `name`, which led to `ino`.
    pub fn record(&mut self, ino: InodeNo, (parent, name): (InodeNo, &[u8])) {
        let names = &mut self.add(Some(ino)).names;
        let name = (parent, name.to_vec());
        names.retain(|known| *known != name);
        if names.len() >= LOST_NAMES_MAX {
            names.remove(0);
        }
        names.push(name);
    }

    /// Records that any path may be stale, until an invalidation has reached the kernel.
    pub fn record_all(&mut self) {
        self.add(None);
    }

    /// Records that `ino`, which has just lost a name, is a symbolic link.
    pub fn record_link(&mut self, ino: InodeNo) {
        let lost = self.0.entry(Some(ino)).or_default();
        if !std::mem::replace(&mut lost.is_link, true) {
            self.record_all();
        }
    }

    /// Counts one more queued dentry invalidation for `ino` (None: all), and returns its entry.
    fn add(&mut self, ino: Option<InodeNo>) -> &mut StaleEntry {
        let lost = self.0.entry(ino).or_default();
        lost.unnotified += 1;
        (lost.is_looked_up, lost.is_forgotten) = (false, false);
        lost
    }

    pub fn has_inodes(&self) -> bool {
        self.0.keys().any(Option::is_some)
    }

    /// Whether a request of thread `pid` may have come through a lost name of `ino`.  The retry of
    /// thread 0 cannot be recognized, so for it any new lookup must be enough.
    pub fn has(&self, ino: InodeNo, pid: u32) -> bool {
        let lost = self.0.get(&Some(ino));
        lost.is_some_and(|lost| pid != 0 || !lost.is_looked_up)
    }

    /// Whether any path of a request that thread `pid` sent `at` may be stale.
    pub fn are_all_stale(&self, pid: u32, at: Instant) -> bool {
        self.0.get(&None).is_some_and(|all| match pid {
            0 => all.unnotified > 0,
            _ => all.affects(at, WALK_USUAL),
        })
    }

    /// The names that remote changes have taken from `ino`, each with its directory, if a request
    /// that arrived `at` may have come through one of them.
    pub fn names_of(&self, ino: InodeNo, at: Instant) -> Vec<(InodeNo, Vec<u8>)> {
        let lost = self.0.get(&Some(ino)).filter(|l| l.affects(at, WALK_MAX));
        lost.map_or(Vec::new(), |lost| lost.names.clone())
    }

    /// Records that a path walk with fresh lookups has passed `ino`.  It is removed unless other
    /// threads may still be on their way from a stale dentry.
    pub fn walked(&mut self, ino: InodeNo, now: Instant) {
        match self.0.get_mut(&Some(ino)) {
            Some(lost) if lost.affects(now, WALK_MAX) => lost.is_looked_up = lost.unnotified == 0,
            Some(_) => drop(self.0.remove(&Some(ino))),
            None => (),
        }
    }

    /// Removes the entry of an inode that the kernel has forgotten, once it is not being invalidated.
    pub fn note_forget(&mut self, ino: InodeNo) {
        match self.0.get_mut(&Some(ino)) {
            Some(lost) if lost.unnotified > 0 => lost.is_forgotten = true,
            _ => drop(self.0.remove(&Some(ino))),
        }
    }

    /// Records that one dentry invalidation for `ino` (None: all inodes) has reached the kernel, and
    /// takes effect `at`.  After the last, returns the replies that waited.
    pub fn notified(&mut self, ino: Option<InodeNo>, at: Instant) -> Vec<ReqId> {
        let Some(lost) = self.0.get_mut(&ino) else {
            return Vec::new();
        };
        lost.unnotified = lost.unnotified.saturating_sub(1);
        lost.notified_at = lost.notified_at.max(Some(at));
        if lost.unnotified > 0 {
            return Vec::new();
        }
        let (mut ready, is_link) = (
            std::mem::take(&mut lost.deferred),
            std::mem::take(&mut lost.is_link),
        );
        if std::mem::take(&mut lost.is_forgotten) {
            self.0.remove(&ino);
        }
        if is_link {
            ready.extend(self.notified(None, at));
        }
        ready
    }

    /// The replies that wait for the stale dentries of `ino` (None: all), unless those are gone.
    pub fn waiters(&mut self, ino: Option<InodeNo>) -> Option<&mut Vec<ReqId>> {
        let lost = self.0.get_mut(&ino).filter(|lost| lost.unnotified > 0);
        lost.map(|lost| &mut lost.deferred)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: InodeNo = InodeNo(2);
    const B: InodeNo = InodeNo(3);

    #[test]
    fn a_lost_name_outlasts_its_invalidation() {
        let (mut lost, now) = (StaleDentries::default(), Instant::now());
        let later = now + 2 * WALK_MAX;
        lost.record(A, (B, b"x"));
        assert_eq!(lost.names_of(A, later), [(B, b"x".to_vec())]);
        lost.walked(A, later);
        assert!(lost.has(A, 1) && lost.has(A, 0) && !lost.has(B, 1));
        lost.waiters(Some(A)).unwrap().push(ReqId(5));
        assert_eq!(lost.notified(Some(A), now), [ReqId(5)]);
        assert!(lost.waiters(Some(A)).is_none());
        assert_eq!(lost.names_of(A, now).len(), 1);
        assert!(lost.names_of(A, later).is_empty());
        lost.walked(A, now);
        assert!(lost.has(A, 1) && !lost.has(A, 0));
        lost.walked(A, later);
        assert!(!lost.has_inodes());
        lost.record(A, (B, b"y"));
        lost.note_forget(A);
        lost.notified(Some(A), now);
        assert!(!lost.has_inodes());
    }

    #[test]
    fn all_paths_are_stale_only_briefly() {
        let (mut lost, now) = (StaleDentries::default(), Instant::now());
        assert!(!lost.are_all_stale(1, now));
        lost.record(A, (B, b"x"));
        lost.record_link(A);
        assert!(lost.are_all_stale(0, now) && lost.are_all_stale(1, now + WALK_MAX));
        lost.notified(Some(A), now);
        assert!(!lost.are_all_stale(0, now) && lost.are_all_stale(1, now));
        assert!(!lost.are_all_stale(1, now + WALK_MAX));
    }
}
