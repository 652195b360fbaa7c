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

//! The threads whose system call the kernel is retrying after ESTALE.
//!
//! The kernel retries only once, and a name that is replaced again and again could be stale on
//! every attempt.  So during a retry the thread's lookups use a read barrier and pin the inodes
//! that they find.  The retry *trusts* such an inode: the name referred to it during the call.  It
//! also trusts the inodes on the path that failed.  The kernel looks up every name of a retry, so
//! it can return to those without a lookup only from a working directory or a descriptor.
//!
//! fused does not see the end of a retry that the kernel completes by itself, such as stat(2), and
//! takes the thread's next calls for a part of it until it expires.  The names of trusted inodes
//! get no TTL, so those calls look them up again too.  An open by file handle has no lookup, so it
//! can reach a removed file until the retry's pin expires.

use common::fs::InodeNo;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

pub const TICK: Duration = Duration::from_secs(1);
/// How many ticks a retry lasts, excluding those in which it may be waiting for raftd.
const TICKS: u32 = 5;
/// How many of them remain after a lookup has failed, which usually ends the call.
const TICKS_AFTER_FAILURE: u32 = 2;
/// Beyond this many ticks or lookups, a retry has certainly ended, and waiting no longer extends it.
const AGE_MAX: u32 = 600;
const LOOKUPS_MAX: u32 = 256;
const RETRIES_MAX: usize = 4096;

#[derive(Default)]
struct Retry {
    trusted: HashSet<InodeNo>,
    /// The inodes that raftd has pinned for it, once each.
    pins: HashSet<InodeNo>,
    lookups: u32,
    age: u32,
    ticks_left: u32,
}

#[derive(Default)]
pub struct EstaleRetries {
    /// By thread ID.
    retries: HashMap<u32, Retry>,
    /// The pins of ended retries, which the next open or tick releases.
    released: Vec<InodeNo>,
    /// A timer for the next tick is set.
    pub is_ticking: bool,
}

impl EstaleRetries {
    pub fn is_empty(&self) -> bool {
        self.retries.is_empty()
    }

    /// Records that thread `pid` gets ESTALE for the inodes on `path`.  Thread 0 cannot be
    /// identified and is not tracked.
    pub fn begin(&mut self, pid: u32, path: impl Iterator<Item = InodeNo>) {
        self.end(pid);
        if pid != 0 && self.retries.len() < RETRIES_MAX {
            let retry = Retry {
                trusted: path.collect(),
                ticks_left: TICKS,
                ..Retry::default()
            };
            self.retries.insert(pid, retry);
        }
    }

    /// Records that thread `pid` sends a LOOKUP, and returns whether it is retrying.  The first one
    /// is in the directory where the path starts, so the inodes on the `path` to it are trusted.
    pub fn begin_lookup<P>(&mut self, pid: u32, path: impl FnOnce() -> P) -> bool
    where
        P: Iterator<Item = InodeNo>,
    {
        let Some(retry) = self.retries.get_mut(&pid) else {
            return false;
        };
        if retry.lookups == 0 {
            retry.trusted.extend(path());
        }
        retry.lookups = retry.lookups.saturating_add(1);
        true
    }

    /// Records that a lookup of thread `pid` has found no such name.
    pub fn lookup_failed(&mut self, pid: u32) {
        if let Some(retry) = self.retries.get_mut(&pid) {
            retry.ticks_left = retry.ticks_left.min(TICKS_AFTER_FAILURE);
        }
    }

    /// Records that a lookup of thread `pid` has pinned `ino`.  False if that pin is not needed.
    pub fn add_pin(&mut self, pid: u32, ino: InodeNo) -> bool {
        self.retries.get_mut(&pid).is_some_and(|retry| {
            retry.trusted.insert(ino);
            retry.pins.insert(ino)
        })
    }

    pub fn trusts(&self, pid: u32, ino: InodeNo) -> bool {
        let retry = self.retries.get(&pid);
        retry.is_some_and(|retry| retry.trusted.contains(&ino))
    }

    pub fn has_pinned(&self, pid: u32, ino: InodeNo) -> bool {
        let retry = self.retries.get(&pid);
        retry.is_some_and(|retry| retry.pins.contains(&ino))
    }

    /// Whether the names of `ino` must get no TTL.
    pub fn forbids_caching(&self, ino: InodeNo) -> bool {
        let mut retries = self.retries.values();
        retries.any(|retry| retry.age <= TICKS && retry.trusted.contains(&ino))
    }

    /// Ends the retry of thread `pid`, if any, and returns the inodes that it trusted.
    pub fn end(&mut self, pid: u32) -> HashSet<InodeNo> {
        let retry = self.retries.remove(&pid).unwrap_or_default();
        self.released.extend(retry.pins);
        retry.trusted
    }

    /// Ages the retries, and returns the pins to release.  A retry may be waiting in the kernel for
    /// one of the `locked` directories, or for anything if raftd `is_stalled`.
    pub fn tick(&mut self, is_stalled: bool, locked: &HashSet<InodeNo>) -> Vec<InodeNo> {
        self.retries.retain(|_, retry| {
            retry.age += 1;
            let may_wait = is_stalled || !retry.trusted.is_disjoint(locked);
            if !may_wait || retry.age > AGE_MAX || retry.lookups > LOOKUPS_MAX {
                retry.ticks_left -= 1;
            }
            if retry.ticks_left == 0 {
                self.released.extend(retry.pins.drain());
            }
            retry.ticks_left > 0
        });
        self.take_released()
    }

    /// Takes the pins of the retries that have ended, for the caller to release.
    pub fn take_released(&mut self) -> Vec<InodeNo> {
        std::mem::take(&mut self.released)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter::once;

    const A: InodeNo = InodeNo(7);
    const B: InodeNo = InodeNo(8);
    const C: InodeNo = InodeNo(9);

    #[test]
    fn a_retry_trusts_its_own_path() {
        let mut retries = EstaleRetries::default();
        retries.begin(0, once(A));
        assert!(!retries.begin_lookup(0, || once(B)) && !retries.add_pin(0, A));
        retries.begin(1, once(A));
        assert!(retries.begin_lookup(1, || once(B)) && retries.begin_lookup(1, || once(C)));
        assert!(retries.trusts(1, A) && retries.trusts(1, B));
        assert!(!retries.trusts(1, C) && !retries.trusts(2, A));
        assert!(retries.add_pin(1, C) && !retries.add_pin(1, C));
        assert!(retries.trusts(1, C) && retries.forbids_caching(C));
        assert!(retries.has_pinned(1, C) && !retries.has_pinned(1, A));
        assert_eq!(retries.end(1).len(), 3);
        assert!(!retries.forbids_caching(C));
        assert_eq!(retries.tick(false, &HashSet::new()), [C]);
    }

    #[test]
    fn waiting_does_not_age_a_retry() {
        let mut retries = EstaleRetries::default();
        retries.begin(1, once(A));
        retries.add_pin(1, B);
        for _ in 0..10 * TICKS {
            assert_eq!(retries.tick(true, &HashSet::new()), []);
            assert_eq!(retries.tick(false, &HashSet::from([A])), []);
        }
        let pins = (0..TICKS).flat_map(|_| retries.tick(false, &HashSet::from([C])));
        assert_eq!(Vec::from_iter(pins), [B]);
        retries.begin(1, once(A));
        for _ in 0..AGE_MAX + TICKS {
            retries.tick(true, &HashSet::new());
        }
        assert!(retries.is_empty());
    }
}
