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

//! Tracks what Linux has cached of an inode, and which attribute replies it has accepted.
//!
//! Linux discards a GETATTR reply if the inode was invalidated or written while the request was in
//! flight, and the caller continues with the old size and mode.  A program could thus read, seek or
//! map a file as it was before a change that it must see.  fused prevents this as follows:
//!
//! - It invalidates only what the kernel may have cached.
//! - A remote change makes the inode *uncacheable*.  Its attributes get a zero TTL, so further
//!   changes need no invalidation of those.
//! - The inode is cacheable again once the kernel has certainly accepted newer attributes.  A reply
//!   that is discarded after that does no harm: the cached attributes are new enough.
//! - Stale pages must still be invalidated.  So a larger size is pushed to the kernel before an
//!   open, a lock or the GETATTR of an open file returns.  A smaller size needs a GETATTR that meets
//!   no invalidation.  After an open or a lock, the thread therefore begins a *size check*, which
//!   postpones page invalidations until it has asked, for 100 ms at most.  If the GETATTR itself
//!   needs an invalidation, the lookup process fetches the size (ops/data/size.rs).
//!
//! A thread has one request at a time, so its next request proves that it has processed a reply.
//! The kernel accepted that reply if the request was sent after the last invalidation.  That is
//! certain if the thread's previous request was answered after the invalidation.
//!
//! One gap remains.  If another node truncates a file during local writes, reads and seeks may use
//! the old size, unless the file was just opened or locked, or the mount is `strict`.

use super::access::Access;
use super::attr_readers::AttrReaders;
use super::byte_ranges::ByteRanges;
use super::saved::{Fact, Saved};
use super::size_bounds::SizeBounds;
use super::ttl::Ttl;
use common::fs::{Attr, InodeNo};
use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The smallest page size.  It also serves for larger pages, because a READ covers whole ones.
pub const PAGE: u64 = 4096;
/// The most exact entries in `KernelCache::old_access`.
const OLD_ACCESS_MAX: usize = 8;
/// The time within which the kernel is assumed to have processed the reply to a mutation.
pub const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The longest time for which size checks postpone a page invalidation.
pub const SIZE_CHECK_MAX: Duration = Duration::from_millis(100);
/// A file that is truncated again within this time is being rewritten.
const REWRITE_INTERVAL: Duration = Duration::from_secs(2);
/// The thread table is cleared when it reaches this size.
const THREADS_MAX: usize = 4096;

/// A logical clock that counts completed invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tick(u64);

#[derive(Debug, Default)]
pub struct KernelCache {
    /// The kernel may have cached attributes.
    has_attrs: bool,
    /// It may have had some when the invalidations in progress were queued.
    had_attrs: bool,
    /// It has probably discarded them since, because of a local mutation.
    is_changed: bool,
    /// The kernel may have cached pages up to this offset.
    pages_end: u64,
    uncacheable: bool,
    /// Permissions that the kernel may still check against, although they may be revoked.
    old_access: Vec<(Access, Saved)>,
    /// Incremented by every event that may make a reply in flight stale, or get it discarded.
    generation: u64,
    /// When the last invalidation completed.  None while one is in progress.
    notified: Option<Tick>,
    /// When a local mutation last began or completed.
    changed_at: Option<Instant>,
    /// That mutation created the inode.
    is_new: bool,
    size_checks: Option<Box<SizeChecks>>,
    /// None until the kernel asks for the attributes again after instantiating the inode.
    readers: Option<Box<AttrReaders>>,
    /// A lower bound on the kernel's file size.
    pub min_size: u64,
    /// Another mount has truncated the file, and the kernel may still have a larger size.
    may_be_too_long: bool,
    /// Until when the last remote truncation counts as recent, and whether the one before was.
    truncated: (Ttl, bool),
    /// Unlike `min_size`, these hold at every moment, not only once the queued pushes are done.
    pub size_bounds: SizeBounds,
    /// The index and the size of raftd's last report of the end of the file.
    last_eof: Option<Box<(u64, u64)>>,
}

/// The running size checks of one inode.
#[derive(Debug, Default)]
struct SizeChecks {
    threads: u32,
    until: Option<Instant>,
    /// A postponed page invalidation: its pages and its deadline.
    stale: Option<(ByteRanges, Instant)>,
}

impl KernelCache {
    /// The state of an inode that the kernel instantiates from a reply, whose size it accepts.
    pub fn new() -> KernelCache {
        KernelCache {
            notified: Some(Tick::default()),
            min_size: u64::MAX,
            ..KernelCache::default()
        }
    }

    /// Resets the state when the kernel instantiates a forgotten inode again.  `instantiation` is
    /// unique, so that a reply from the inode's earlier life cannot match the new generation.
    pub fn renew(&mut self, instantiation: u64) {
        *self = KernelCache {
            generation: instantiation << 32,
            notified: self.notified,
            size_checks: self.size_checks.take(),
            ..KernelCache::new()
        };
    }

    /// Sets the state for an inode taken over from the previous fused.  What the kernel has cached
    /// is unknown, so it is assumed to have attributes, all pages, and a size that may be too
    /// small.
    pub fn inherit(&mut self) {
        self.has_attrs = true;
        self.uncacheable = true;
        self.pages_end = u64::MAX;
        self.min_size = 0;
        self.size_bounds.include(0);
        self.size_bounds.include(u64::MAX);
    }

    /// Records that attributes are sent to the kernel, and returns whether they may get a TTL.
    /// After `stale` ones, none do until the kernel has certainly accepted current attributes.
    /// attr_readers.rs withholds the TTL in further cases.
    pub fn note_attrs_sent(&mut self, stale: bool) -> bool {
        self.uncacheable |= stale;
        let readers = self.readers.as_mut();
        let is_withheld = readers.is_some_and(|readers| readers.take_zero_ttl(Instant::now()));
        let has_ttl = !self.uncacheable && !is_withheld;
        self.has_attrs |= has_ttl;
        self.is_changed = false;
        has_ttl
    }

    pub fn readers(&mut self) -> &mut AttrReaders {
        self.readers.get_or_insert_default()
    }

    /// Whether the kernel's attributes must be invalidated before thread `pid` is shown `attr`.
    pub fn must_invalidate(&self, pid: u32, attr: &Attr) -> bool {
        let readers = self.readers.as_ref();
        readers.is_some_and(|readers| readers.must_invalidate(pid, attr))
    }

    fn note_invalidation(&mut self) {
        if let Some(readers) = &mut self.readers {
            readers.note_invalidation();
        }
    }

    /// Records that the kernel's page cache may hold the file's data up to offset `end`.
    pub fn add_pages(&mut self, end: u64) {
        self.pages_end = self.pages_end.max(end.next_multiple_of(PAGE));
    }

    /// Whether the kernel's page cache may hold data of the file at or after offset `from`.
    pub fn has_pages(&self, from: u64) -> bool {
        self.pages_end > from
    }

    /// Records a remote change, also of the bytes in `data`.  Returns whether to notify the kernel.
    pub fn note_remote_change(&mut self, data: Option<&Range<u64>>) -> bool {
        self.uncacheable = true;
        self.generation += 1;
        // The caller invalidates.  A GETATTR must not do so again, or Linux would discard its size.
        self.note_invalidation();
        self.has_attrs || data.is_some_and(|it| self.has_pages(it.start))
    }

    /// Records that another mount has truncated the file at `offset`.
    pub fn note_truncation(&mut self, offset: u64) {
        if self.size_bounds.may_exceed(offset) {
            self.may_be_too_long = true;
            self.truncated = (Ttl::after(REWRITE_INTERVAL), !self.truncated.0.is_zero());
        }
    }

    /// Whether the kernel may still have a size from before a remote truncation.
    pub fn may_be_too_long(&self) -> bool {
        self.may_be_too_long
    }

    /// Whether another mount keeps truncating the file.  Linux pads a short READ with zeros up to
    /// its cached size if any invalidation meets it, which only direct I/O rules out.
    pub fn is_being_rewritten(&self) -> bool {
        let (until, is_repeated) = self.truncated;
        is_repeated && !until.is_zero()
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Records that the kernel has fetched the size, unless an event after `generation` has made it
    /// discard that.
    pub fn note_size_fetched(&mut self, generation: u64) {
        self.may_be_too_long &= self.generation != generation;
    }

    /// A lower bound on the kernel's file size, which also counts this mount's writes.
    pub fn least_size(&self) -> u64 {
        self.min_size.max(self.size_bounds.min())
    }

    pub fn has_attrs(&self) -> bool {
        self.has_attrs
    }

    /// Like `has_attrs`, but also true until their queued invalidation has ended.
    pub fn may_use_attrs(&self) -> bool {
        self.has_attrs || self.had_attrs
    }

    /// Whether the kernel probably lacks the attributes, and would cache them.
    pub fn needs_attrs(&self) -> bool {
        !self.uncacheable && (self.is_changed || !self.has_attrs)
    }

    pub fn is_uncacheable(&self) -> bool {
        self.uncacheable
    }

    /// Records that an invalidation is queued for the kernel: of the attributes, and of these
    /// `pages`.  Linux may then discard attribute replies in flight.
    pub fn begin_notify(&mut self, pages: &ByteRanges) {
        self.had_attrs |= std::mem::take(&mut self.has_attrs);
        self.note_invalidation();
        self.generation += 1;
        self.notified = None;
        if let Some(tail) = pages.iter().find(|it| it.end >= self.pages_end) {
            self.pages_end = self.pages_end.min(tail.start / PAGE * PAGE);
        }
    }

    /// Records an invalidation outside the queue, which may have made Linux discard attributes.
    pub fn note_unqueued(&mut self) {
        self.generation += 1;
        self.notified = None;
    }

    /// Records that the kernel has processed the last queued invalidation, at logical time `at`.
    pub fn note_notified(&mut self, at: Tick) {
        self.notified = Some(at);
        self.had_attrs = false;
    }

    /// Records the start or end of a local mutation.  It can make Linux discard a GETATTR reply,
    /// and the attributes in its own reply overwrite the cache unconditionally.
    pub fn note_local_change(&mut self, now: Instant) {
        self.generation += 1;
        self.is_changed = true;
        self.changed_at = Some(now);
        self.is_new = false;
    }

    /// Records that this mount has created the inode.
    pub fn note_creation(&mut self, now: Instant) {
        self.note_local_change(now);
        self.is_new = true;
    }

    /// Returns true, once, if the inode is so new that Linux may still apply the attributes of the
    /// creating reply after an invalidation.  The invalidation must then be repeated later.
    pub fn take_is_new(&mut self, now: Instant) -> bool {
        let is_recent = self.is_new && !self.is_settled(now);
        self.is_new = false;
        is_recent
    }

    /// Whether the kernel has had time to process the replies to all local mutations.
    pub fn is_settled(&self, now: Instant) -> bool {
        let settled = |at| now.saturating_duration_since(at) > SETTLE_TIME;
        self.changed_at.is_none_or(settled)
    }

    /// Lowers the known minimum of the kernel's file size, because the kernel may adopt `size`.
    pub fn lower_min_size(&mut self, size: u64) {
        self.min_size = self.min_size.min(size);
        self.size_bounds.include(size);
    }

    /// Raises the known minimum of the kernel's file size, because `size` is pushed to it.
    pub fn raise_min_size(&mut self, size: u64) {
        self.min_size = self.min_size.max(size);
        self.size_bounds.raise_max(size);
    }

    /// Records the file size as of log `index`, so that an older reply does not undo it.
    pub fn record_eof(&mut self, index: u64, size: u64) {
        self.last_eof = Some(Box::new((index, size)));
    }

    /// The file size for a reply as of log `index`: `size`, unless raftd has reported a newer one.
    /// Linux would let the reply to a mutation overwrite a newer size that fused has pushed to it.
    pub fn newest_size(&self, index: u64, size: u64) -> u64 {
        let later = self.last_eof.as_ref().filter(|end| end.0 > index);
        later.map_or(size, |end| end.1)
    }

    /// Records that one more thread has opened or locked the file and is about to fetch its size.
    /// An invalidation could make Linux discard that reply, so those of pages wait, up to
    /// `SIZE_CHECK_MAX`.
    fn begin_size_check(&mut self, now: Instant) {
        let checks = self.size_checks.get_or_insert_default();
        checks.threads += 1;
        checks.until = Some(now + SIZE_CHECK_MAX);
    }

    /// Ends a size check.  Returns true if it was the last and a postponed invalidation is due.
    pub fn end_size_check(&mut self) -> bool {
        let Some(checks) = &mut self.size_checks else {
            return false;
        };
        checks.threads = checks.threads.saturating_sub(1);
        let over = checks.threads == 0;
        if over && checks.stale.is_none() {
            self.size_checks = None;
            return false;
        }
        over
    }

    /// Postpones the invalidation of these `pages` during a size check after a truncation.  Returns
    /// None if the caller must invalidate now, `Some(Some(deadline))` if it must set a timer, and
    /// `Some(None)` if one is already set.
    pub fn postpone_drop(&mut self, pages: &ByteRanges, now: Instant) -> Option<Option<Instant>> {
        let checks = self.size_checks.as_mut()?;
        let checking = checks.threads > 0 && checks.until.is_some_and(|until| until > now);
        match &mut checks.stale {
            Some((old, _)) => {
                old.add(pages);
                Some(None)
            }
            None if checking && !self.may_be_too_long => None,
            None if checking => {
                checks.stale = Some((pages.clone(), now + SIZE_CHECK_MAX));
                Some(Some(now + SIZE_CHECK_MAX))
            }
            None => {
                self.size_checks = None;
                None
            }
        }
    }

    /// Whether a page invalidation is being delayed, so that the kernel still has stale pages.
    pub fn has_stale_pages(&self) -> bool {
        let checks = self.size_checks.as_ref();
        checks.is_some_and(|checks| checks.stale.is_some())
    }

    /// Whether the postponed page invalidation must go on waiting for a size check.
    pub fn is_drop_postponed(&self, now: Instant) -> bool {
        let checks = self.size_checks.as_ref().filter(|it| it.threads > 0);
        checks.is_some_and(|it| it.stale.as_ref().is_some_and(|(_, until)| now < *until))
    }

    /// Takes the pages of the postponed invalidation.
    pub fn take_stale_pages(&mut self) -> Option<ByteRanges> {
        let (pages, _) = self.size_checks.as_mut()?.stale.take()?;
        Some(pages)
    }

    /// Records that Linux has certainly accepted attributes that were sent at `generation`.  If
    /// nothing has changed since, the inode may be cached again, and its old permissions are out of
    /// use.
    pub fn confirm(&mut self, generation: u64) {
        if self.generation == generation {
            self.uncacheable = false;
            self.may_be_too_long = false;
            self.clear_old_access();
        }
    }

    /// Records that the kernel may still check against the outdated permissions `access`.  The
    /// inode is uncacheable until the kernel has certainly accepted newer attributes (`confirm`).
    pub fn add_old_access(&mut self, ino: InodeNo, mut access: Access) {
        self.uncacheable = true;
        self.generation += 1;
        if self.old_access.len() >= OLD_ACCESS_MAX {
            // One entry that allows everything stands for all further ones.
            access.mode = 0o777;
            access.uid = 0;
            access.gid = 0;
        }
        if !self.old_access().contains(&access) {
            let saved = Fact::OldAccess(ino, access).save();
            self.old_access.push((access, saved));
        }
    }

    pub fn old_access(&self) -> Vec<Access> {
        self.old_access.iter().map(|(access, _)| *access).collect()
    }

    pub fn clear_old_access(&mut self) {
        self.old_access = Vec::new();
    }

    /// Whether Linux will accept the attributes for a request sent after logical time `since`.  It
    /// may discard them if an invalidation or a local mutation overlaps the request.
    fn will_accept(&self, since: Tick, now: Instant) -> bool {
        self.notified.is_some_and(|at| at <= since) && self.is_settled(now)
    }
}

/// A thread that got a reply about an uncacheable inode at time `at`.
struct ThreadState {
    at: Tick,
    /// The inode and generation of attributes that the thread's next request will confirm.
    unconfirmed: Option<(InodeNo, u64)>,
    /// The inode of the thread's size check, and whether the thread has been sent its size.
    size_check: Option<InodeNo>,
    got_size: bool,
}

/// The threads that use uncacheable inodes, by thread ID.
#[derive(Default)]
pub struct ThreadTable {
    now: Tick,
    table: HashMap<u32, ThreadState>,
}

impl ThreadTable {
    /// Advances the clock when an invalidation completes.
    pub fn tick(&mut self) -> Tick {
        self.now.0 += 1;
        self.now
    }

    /// Call this when thread `pid` sends a new request, which proves that the kernel has processed
    /// its previous reply.  Takes the inode and generation of the attributes in that reply, if
    /// Linux was sure to accept them.
    pub fn take_confirmed(&mut self, pid: u32) -> Option<(InodeNo, u64)> {
        self.table.get_mut(&pid)?.unconfirmed.take()
    }

    /// Ends the size check of thread `pid` if it has been sent the size, and returns the inode.
    pub fn take_finished_check(&mut self, pid: u32) -> Option<InodeNo> {
        let thread = self.table.get_mut(&pid).filter(|thread| thread.got_size)?;
        thread.size_check.take()
    }

    /// Ends thread `pid`'s size check of `ino`.  Returns whether it had one.
    pub fn end_size_check(&mut self, pid: u32, ino: InodeNo) -> bool {
        let thread = self.table.get_mut(&pid);
        let thread = thread.filter(|thread| thread.size_check == Some(ino));
        thread.and_then(|thread| thread.size_check.take()).is_some()
    }

    /// Begins a size check of `ino` for thread `pid`, unless that is unknown (0).  A thread has one
    /// check at a time; returns the inode of its previous one, which the caller must end.
    pub fn begin_size_check(
        &mut self,
        pid: u32,
        ino: InodeNo,
        cache: &mut KernelCache,
        now: Instant,
    ) -> Option<InodeNo> {
        if pid == 0 {
            return None;
        }
        cache.begin_size_check(now);
        let thread = ThreadState {
            at: self.now,
            unconfirmed: None,
            size_check: Some(ino),
            got_size: false,
        };
        self.put(pid, thread)?.size_check
    }

    /// Replaces the thread's state and returns the old one.  A full table is cleared first.
    fn put(&mut self, pid: u32, thread: ThreadState) -> Option<ThreadState> {
        if self.table.len() >= THREADS_MAX {
            self.table.clear();
        }
        self.table.insert(pid, thread)
    }

    /// Records that thread `pid` is sent attributes of an uncacheable inode.  If they are current
    /// (`last`) and Linux is sure to accept them, the thread's next request re-enables caching.
    pub fn note_attr_reply(
        &mut self,
        pid: u32,
        ino: InodeNo,
        cache: &KernelCache,
        last: bool,
        now: Instant,
    ) {
        if pid == 0 {
            return;
        }
        let thread = self.table.get(&pid);
        let takes = last && thread.is_some_and(|thread| cache.will_accept(thread.at, now));
        let checks = thread.and_then(|thread| thread.size_check);
        let thread = ThreadState {
            at: self.now,
            unconfirmed: takes.then_some((ino, cache.generation)),
            size_check: checks,
            got_size: checks == Some(ino),
        };
        self.put(pid, thread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: InodeNo = InodeNo(2);
    #[test]
    fn only_cached_state_is_invalidated() {
        let mut cache = KernelCache::new();
        assert!(
            !cache.note_remote_change(Some(&(0..9000))),
            "nothing is cached"
        );
        assert!(!cache.note_attrs_sent(false), "uncacheable");
        assert!(!cache.note_remote_change(None));
        cache.add_pages(5000);
        assert!(!cache.note_remote_change(None) && !cache.note_remote_change(Some(&(8192..9000))));
        assert!(
            cache.note_remote_change(Some(&(8191..9000))),
            "the end of a cached page"
        );
        cache.begin_notify(&ByteRanges::of(Some(0..1)));
        assert!(cache.has_pages(8191), "only the first page is dropped");
        cache.begin_notify(&ByteRanges::from_offset(Some(5000)));
        assert!(cache.has_pages(4095) && !cache.has_pages(4096));

        let mut cache = KernelCache::new();
        assert!(cache.note_attrs_sent(false), "unchanged");
        assert!(cache.note_remote_change(None));
        cache.begin_notify(&ByteRanges::from_offset(None));
        assert!(!cache.note_remote_change(None));
        let mut cache = KernelCache::new();
        assert!(!cache.note_attrs_sent(true), "changed meanwhile");
    }

    #[test]
    fn next_request_confirms_a_reply() {
        let mut threads = ThreadTable::default();
        let mut cache = KernelCache::new();
        let now = Instant::now();
        let ask = |threads: &mut ThreadTable, cache: &mut KernelCache, pid| {
            if let Some((_, generation)) = threads.take_confirmed(pid) {
                cache.confirm(generation);
            }
        };
        cache.note_attrs_sent(false);
        cache.note_remote_change(None);
        cache.begin_notify(&ByteRanges::from_offset(None));
        cache.note_notified(threads.tick());
        threads.note_attr_reply(1, A, &cache, true, now);
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "may predate the invalidation");
        threads.note_attr_reply(1, A, &cache, true, now);
        ask(&mut threads, &mut cache, 2);
        assert!(cache.is_uncacheable(), "another thread");
        cache.note_remote_change(None);
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "changed since");
        threads.note_attr_reply(1, A, &cache, true, now);
        cache.begin_notify(&ByteRanges::from_offset(Some(0)));
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "the reply may be discarded");
        threads.note_attr_reply(1, A, &cache, true, now);
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "invalidation in progress");
        cache.note_notified(threads.tick());
        cache.note_local_change(now);
        for (at, uncacheable) in [(now, true), (now + 2 * SETTLE_TIME, false)] {
            threads.note_attr_reply(1, A, &cache, true, at);
            threads.note_attr_reply(1, A, &cache, true, at);
            ask(&mut threads, &mut cache, 1);
            assert_eq!(cache.is_uncacheable(), uncacheable, "a recent write");
        }
        cache.note_remote_change(None);
        threads.note_attr_reply(1, A, &cache, false, now + 2 * SETTLE_TIME);
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "a stale reply");
        threads.note_attr_reply(0, A, &cache, true, now);
        assert!(threads.take_confirmed(0).is_none());
    }
}
