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

//! Keeps stat(2) on Linux from going back to an older state when several threads read an inode.
//!
//! Linux returns the attributes in a GETATTR reply to the caller, but does not cache them if it has
//! accepted another reply since the request began.  The next stat(2) can then go back in two ways:
//!
//! 1. The other reply was older and had a TTL.  After a local change, Linux drops it only when the
//!    thread that made the change runs again.  So fused invalidates the attributes before it shows
//!    a change to a thread, if another thread was sent older ones with a TTL.
//! 2. `fuse_change_attributes_common` marks the cached attributes valid before it stores the new
//!    ones, and stat(2) reads them without a lock.  A thread on another CPU can get the old ones in
//!    between, if the old or the new reply has a TTL; no notification resets it.  So the replies
//!    after such an invalidation get a zero TTL, as do those for an inode that keeps changing while
//!    several threads read it (a *contended* one).  That makes the race rare; only a `strict` mount
//!    excludes it.

use common::fs::{Attr, Time};
use std::time::{Duration, Instant};

/// An inode's replies get a zero TTL if several threads have read one version of its attributes,
/// and the next version appears within this time.  They get a TTL again this long afterwards.
const INTERVAL: Duration = Duration::from_secs(1);
/// The most replies that get a zero TTL for one such change.  It limits the cost for busy readers.
const REPLIES_MAX: u32 = 4096;
/// The replies without a TTL after an invalidation.  Linux discards those that were in flight.
const REPLIES_AFTER_INVALIDATION: u32 = 8;
/// The thread ID for several threads or an unknown one.  Linux uses it for the latter too.
pub const ANY_THREAD: u32 = 0;

/// A version of the attributes, and the thread that it was sent to.
#[derive(Clone, Copy, Debug)]
struct Sent {
    version: (Time, u64),
    pid: u32,
}

impl Sent {
    fn new(pid: u32, attr: &Attr) -> Sent {
        let version = (attr.ctime, attr.data_version);
        Sent { version, pid }
    }

    /// Whether thread `pid` is known to be the only one that was sent this version.
    fn is_only_to(&self, pid: u32) -> bool {
        self.pid == pid && pid != ANY_THREAD
    }
}

#[derive(Debug, Default)]
pub struct AttrReaders {
    /// The oldest attributes with a TTL that Linux may cache, or may still accept.
    with_ttl: Option<Sent>,
    /// The attributes in the last GETATTR reply, and when they were first sent.
    last: Option<(Sent, Instant)>,
    /// How many more replies get a zero TTL, and until when.
    zero_ttl: Option<(u32, Instant)>,
}

impl AttrReaders {
    /// Whether Linux's attributes must be invalidated before thread `pid` is shown `attr`.  That is
    /// so if another thread was sent a different version with a TTL, which Linux may still cache.
    pub fn must_invalidate(&self, pid: u32, attr: &Attr) -> bool {
        let version = Sent::new(pid, attr).version;
        self.with_ttl
            .is_some_and(|old| old.version != version && !old.is_only_to(pid))
    }

    /// Records that thread `pid` is sent `attr` with a TTL.  The older record is replaced only if
    /// it is of the same thread, which has processed its earlier replies.  Otherwise Linux may
    /// still use the older version, so that stays on record, now for several threads.
    pub fn note_ttl(&mut self, pid: u32, attr: &Attr) {
        match &mut self.with_ttl {
            Some(old) if !old.is_only_to(pid) => old.pid = ANY_THREAD,
            _ => self.with_ttl = Some(Sent::new(pid, attr)),
        }
    }

    /// Records that the attributes sent so far are being invalidated.
    pub fn note_invalidation(&mut self) {
        self.with_ttl = None;
    }

    /// Records a GETATTR that shows `attr` to thread `pid`.  If that is a change soon after several
    /// threads have read the previous version, the following replies get a zero TTL.
    pub fn note_getattr(&mut self, pid: u32, attr: &Attr, now: Instant) {
        let new = Sent::new(pid, attr);
        if let Some((last, since)) = &mut self.last {
            if last.version == new.version {
                if last.pid != pid {
                    last.pid = ANY_THREAD;
                }
                return;
            }
            if last.pid == ANY_THREAD && now < *since + INTERVAL {
                self.zero_ttl = Some((REPLIES_MAX, now + INTERVAL));
            }
        }
        self.last = Some((new, now));
    }

    /// Withholds the TTL from the next few replies, so that Linux has stored the new attributes
    /// before it trusts its cache again.
    pub fn suspend_ttl(&mut self, now: Instant) {
        let left = self.zero_ttl.filter(|(_, until)| now < *until);
        if left.is_none_or(|(left, _)| left < REPLIES_AFTER_INVALIDATION) {
            self.zero_ttl = Some((REPLIES_AFTER_INVALIDATION, now + INTERVAL));
        }
    }

    /// Whether the next reply with attributes must have a zero TTL.  Each call uses up one of the
    /// replies that `note_getattr` or `suspend_ttl` has ordered to be sent that way.
    pub fn take_zero_ttl(&mut self, now: Instant) -> bool {
        self.zero_ttl = match self.zero_ttl {
            Some((left, until)) if left > 0 && now < until => Some((left - 1, until)),
            _ => None,
        };
        self.zero_ttl.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attr(data_version: u64) -> Attr {
        Attr {
            data_version,
            ..Attr::default()
        }
    }

    #[test]
    fn older_replies_to_other_threads_are_invalidated() {
        let mut readers = AttrReaders::default();
        for version in 1..3 {
            assert!(!readers.must_invalidate(7, &attr(version)), "one thread");
            readers.note_ttl(7, &attr(version));
        }
        assert!(!readers.must_invalidate(8, &attr(2)), "unchanged");
        assert!(readers.must_invalidate(8, &attr(3)));
        // A LOOKUP has the new version, but Linux may accept the older reply instead.
        readers.note_ttl(ANY_THREAD, &attr(3));
        assert!(readers.must_invalidate(7, &attr(3)));
        assert!(readers.must_invalidate(ANY_THREAD, &attr(3)));
        readers.note_invalidation();
        assert!(!readers.must_invalidate(8, &attr(3)), "once is enough");
    }

    /// The state after `pids` have read one version at `start`, and thread 1 the next at `changed`.
    fn after(pids: &[u32], start: Instant, changed: Instant) -> AttrReaders {
        let mut readers = AttrReaders::default();
        readers.note_getattr(9, &attr(0), start);
        for pid in pids {
            readers.note_getattr(*pid, &attr(1), start);
        }
        assert!(!readers.take_zero_ttl(start), "a single change");
        readers.note_getattr(1, &attr(2), changed);
        readers
    }

    #[test]
    fn contention_needs_several_readers_and_frequent_changes() {
        let now = Instant::now();
        let later = now + INTERVAL;
        assert!(after(&[1, 2], now, now).take_zero_ttl(now));
        assert!(!after(&[1, 1], now, now).take_zero_ttl(now), "one thread");
        assert!(!after(&[2], now, now).take_zero_ttl(now), "one at a time");
        assert!(!after(&[1, 2], now, later).take_zero_ttl(later), "rare");
    }

    #[test]
    fn a_suspension_is_short_and_does_not_end_contention() {
        let now = Instant::now();
        let suspended = |mut readers: AttrReaders| {
            readers.suspend_ttl(now);
            (0..).find(|_| !readers.take_zero_ttl(now))
        };
        let idle = AttrReaders::default();
        assert_eq!(suspended(idle), Some(REPLIES_AFTER_INVALIDATION));
        assert_eq!(suspended(after(&[1, 2], now, now)), Some(REPLIES_MAX));
    }

    #[test]
    fn contention_ends_by_time_or_by_count() {
        let now = Instant::now();
        assert!(!after(&[1, 2], now, now).take_zero_ttl(now + INTERVAL));
        let mut readers = after(&[1, 2], now, now);
        assert!((0..REPLIES_MAX).all(|_| readers.take_zero_ttl(now)));
        assert!(!readers.take_zero_ttl(now));
    }
}
