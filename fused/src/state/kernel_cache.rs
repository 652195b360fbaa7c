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

//! What the kernel of Linux was given to keep of an inode, and whether it has
//! taken it.  fused only; pure bookkeeping.
//!
//! Linux counts a notification of an inode, and each write(2) to it, and drops
//! attributes that it had asked for before; but whoever has asked goes on, with
//! the size and the mode that were known.  So a file that others change could
//! be read, sought or mapped as it was before a change that its reader must
//! see.  Against that:
//!
//! - The kernel is notified only of what it keeps.
//! - Once others have changed an inode it is `unsure`: its attributes are for
//!   the moment, so that the next change needs no notification, and files are
//!   opened past the pages, where the kernel's idea of the size does not count.
//! - It is sure again when the kernel has certainly taken attributes that are
//!   newer than the change.  From then on a notification may drop an answer:
//!   what the kernel knew before is as new as anybody was promised.
//!
//! - Pages that others make old have to be dropped all the same, if a descriptor
//!   from before fills them.  Who opens or locks such a file is told its end
//!   before, by a notification that makes the kernel's size no smaller than that.
//!   To be told of a smaller one he must ask: so no notification comes while he
//!   may be going to look, for a tenth of a second at most.
//!
//! That it has taken them shows the thread that had asked, by asking for
//! something else: it does one thing at a time.  Its question must have been
//! sent after the last notification, which is so if one before it was read
//! after that.

use common::fs::InodeNo;
use std::collections::HashMap;
use std::time::{Duration, Instant};

const PAGE: u64 = 4096;

/// The kernel is done with a change so long after it was answered.
pub const SETTLE_TIME: Duration = Duration::from_secs(1);

/// So long may old pages stay because somebody looks at the size.
pub const SIZE_CHECK_MAX: Duration = Duration::from_millis(100);

/// With more threads than this nobody is asked what he has seen.
const THREADS_MAX: usize = 4096;

/// Counts notifications that have returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tick(u64);

#[derive(Debug, Default)]
pub struct KernelCache {
    /// Attributes that are good until a notification.
    has_attrs: bool,
    /// There may be pages up to here.
    pages_end: u64,
    uncacheable: bool,
    /// Moves with whatever may make an answer under way old, or dropped.
    generation: u64,
    /// When the last notification returned; None while one is under way.
    notified: Option<Tick>,
    /// When a change by this node was last read or answered.
    changed_at: Option<Instant>,
    /// That one has made the inode.
    is_new: bool,
    size_checks: Option<Box<SizeChecks>>,
    /// The kernel knows of a size not smaller than this.
    min_size: u64,
    /// The size of which it was told last, and as of which index.
    last_eof: Option<Box<(u64, u64)>>,
}

/// Threads that may be going to look at the size.
#[derive(Debug, Default)]
struct SizeChecks {
    threads: u32,
    until: Option<Instant>,
    /// From where on pages are to be dropped after that, and at the latest when.
    stale: Option<(u64, Instant)>,
}

impl KernelCache {
    /// Of an inode that the kernel makes from the answer: it takes the size.
    pub fn new() -> KernelCache {
        KernelCache {
            notified: Some(Tick::default()),
            min_size: u64::MAX,
            ..KernelCache::default()
        }
    }

    /// The kernel makes the inode anew, as the one of that number.  What a thread has taken
    /// of it in an earlier life does not count.
    pub fn renew(&mut self, instantiation: u64) {
        *self = KernelCache {
            generation: instantiation << 32,
            notified: self.notified,
            size_checks: self.size_checks.take(),
            ..KernelCache::new()
        };
    }

    /// Attributes go to the kernel; true if it may keep them.
    pub fn send_attrs(&mut self, stale: bool) -> bool {
        self.uncacheable |= stale;
        self.has_attrs |= !self.uncacheable;
        !self.uncacheable
    }

    /// Bytes go through the pages, from or to the kernel.
    pub fn add_pages(&mut self, end: u64) {
        self.pages_end = self.pages_end.max(end.next_multiple_of(PAGE));
    }

    pub fn has_pages(&self, from: u64) -> bool {
        self.pages_end > from
    }

    /// Others have changed the inode, with `data` also its bytes from there on.
    /// Whether the kernel has to be notified.
    pub fn remote_change(&mut self, data: Option<u64>) -> bool {
        self.uncacheable = true;
        self.generation += 1;
        self.has_attrs || data.is_some_and(|from| self.has_pages(from))
    }

    pub fn is_uncacheable(&self) -> bool {
        self.uncacheable
    }

    /// The kernel is going to be notified.
    pub fn begin_notify(&mut self, data: Option<u64>) {
        self.has_attrs = false;
        self.generation += 1;
        self.notified = None;
        if let Some(from) = data {
            self.pages_end = self.pages_end.min(from / PAGE * PAGE);
        }
    }

    /// It has been, and is not to be again for now.
    pub fn notified(&mut self, at: Tick) {
        self.notified = Some(at);
    }

    /// A change by this node has been read, or is answered: Linux counts it as
    /// well, or takes the attributes in the answer without a look at the count.
    pub fn local_change(&mut self, now: Instant) {
        self.generation += 1;
        self.changed_at = Some(now);
        self.is_new = false;
    }

    /// This node has made the inode.
    pub fn created(&mut self, now: Instant) {
        self.local_change(now);
        self.is_new = true;
    }

    /// Whether Linux may still take the attributes that it was made with, after
    /// a notification that it has taken already; told once.
    pub fn take_new(&mut self, now: Instant) -> bool {
        let is_recent = self.is_new && !self.is_settled(now);
        self.is_new = false;
        is_recent
    }

    /// Whether the kernel has taken the answers to the changes by this node.
    pub fn is_settled(&self, now: Instant) -> bool {
        let settled = |at| now.saturating_duration_since(at) > SETTLE_TIME;
        self.changed_at.is_none_or(settled)
    }

    /// The kernel may take that size.
    pub fn lower_min_size(&mut self, size: u64) {
        self.min_size = self.min_size.min(size);
    }

    pub fn min_size(&self) -> u64 {
        self.min_size
    }

    /// It is told that the file ends there.
    pub fn raise_min_size(&mut self, size: u64) {
        self.min_size = self.min_size.max(size);
    }

    pub fn record_eof(&mut self, index: u64, size: u64) {
        self.last_eof = Some(Box::new((index, size)));
    }

    /// The size to answer for one as of that index: Linux takes what it is answered
    /// to a change even if it was told of a later end.
    pub fn newest_size(&self, index: u64, size: u64) -> u64 {
        let later = self.last_eof.as_ref().filter(|end| end.0 > index);
        later.map_or(size, |end| end.1)
    }

    fn begin_size_check(&mut self, now: Instant) {
        let checks = self.size_checks.get_or_insert_default();
        checks.threads += 1;
        checks.until = Some(now + SIZE_CHECK_MAX);
    }

    /// A thread does not look any more; true if old pages can go now.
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

    /// Pages from there on are old.  If somebody looks they can stay, until when
    /// the first of them tells.
    pub fn postpone_drop(&mut self, from: u64, now: Instant) -> Option<Option<Instant>> {
        let checks = self.size_checks.as_mut()?;
        let checking = checks.threads > 0 && checks.until.is_some_and(|until| until > now);
        match &mut checks.stale {
            Some((old, _)) => {
                *old = from.min(*old);
                Some(None)
            }
            None if checking => {
                checks.stale = Some((from, now + SIZE_CHECK_MAX));
                Some(Some(now + SIZE_CHECK_MAX))
            }
            None => {
                self.size_checks = None;
                None
            }
        }
    }

    /// Whether there are old pages that stay.
    pub fn has_stale_pages(&self) -> bool {
        self.size_checks
            .as_ref()
            .is_some_and(|checks| checks.stale.is_some())
    }

    /// Old pages go now, because nobody looks or their time is over; from where
    /// on.
    pub fn take_stale_pages(&mut self, now: Instant) -> Option<u64> {
        let checks = self.size_checks.as_mut()?;
        let over = |old: &mut (u64, Instant)| checks.threads == 0 || old.1 <= now;
        checks.stale.take_if(over).map(|(from, _)| from)
    }

    /// A thread has taken attributes that it was answered in that round.
    pub fn confirm(&mut self, generation: u64) {
        self.uncacheable &= self.generation != generation;
    }

    /// Whether the kernel takes the answer to a question that was sent after
    /// `since`, if nothing comes in between.
    fn will_accept(&self, since: Tick, now: Instant) -> bool {
        self.notified.is_some_and(|at| at <= since) && self.is_settled(now)
    }
}

/// A thread that was answered something of an inode which is unsure.
struct ThreadState {
    at: Tick,
    /// It will take the attributes: of that inode, in that round.
    unconfirmed: Option<(InodeNo, u64)>,
    /// It may be going to look at the size of that one, or has asked for it.
    size_check: Option<InodeNo>,
    got_size: bool,
}

/// By the number of the thread, as the kernel tells it.
#[derive(Default)]
pub struct ThreadTable {
    now: Tick,
    table: HashMap<u32, ThreadState>,
}

impl ThreadTable {
    /// A notification has returned.
    pub fn tick(&mut self) -> Tick {
        self.now.0 += 1;
        self.now
    }

    /// The thread asks for something, and so has taken its last answer.
    pub fn take_confirmed(&mut self, pid: u32) -> Option<(InodeNo, u64)> {
        self.table.get_mut(&pid)?.unconfirmed.take()
    }

    /// The inode at whose size the thread looks no more, having asked for it.
    pub fn take_finished_check(&mut self, pid: u32) -> Option<InodeNo> {
        let thread = self.table.get_mut(&pid).filter(|thread| thread.got_size)?;
        thread.size_check.take()
    }

    /// The thread is done with the inode.
    pub fn end_size_check(&mut self, pid: u32, ino: InodeNo) -> bool {
        let thread = self.table.get_mut(&pid);
        let thread = thread.filter(|thread| thread.size_check == Some(ino));
        thread.and_then(|thread| thread.size_check.take()).is_some()
    }

    /// The thread is told that it has opened or locked the inode.  Returns the
    /// one at which it looked so far.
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

    fn put(&mut self, pid: u32, thread: ThreadState) -> Option<ThreadState> {
        if self.table.len() >= THREADS_MAX {
            self.table.clear();
        }
        self.table.insert(pid, thread)
    }

    /// The thread is answered attributes of an inode that is unsure: with `last` of
    /// the last change that is known, and none is under way.  0 is one of whom the
    /// kernel cannot tell.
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
    fn the_kernel_is_told_of_what_it_keeps() {
        let mut cache = KernelCache::new();
        assert!(!cache.remote_change(Some(0)), "it has nothing");
        assert!(!cache.send_attrs(false), "for the moment only");
        assert!(!cache.remote_change(None));
        cache.add_pages(5000);
        assert!(!cache.remote_change(None) && !cache.remote_change(Some(8192)));
        assert!(
            cache.remote_change(Some(8191)),
            "a page of which the end changes"
        );
        cache.begin_notify(Some(5000));
        assert!(cache.has_pages(4095) && !cache.has_pages(4096));

        let mut cache = KernelCache::new();
        assert!(cache.send_attrs(false), "nobody has changed it");
        assert!(cache.remote_change(None));
        cache.begin_notify(None);
        assert!(!cache.remote_change(None));
        let mut cache = KernelCache::new();
        assert!(!cache.send_attrs(true), "others have, meanwhile");
    }

    #[test]
    fn a_thread_shows_what_it_has_taken() {
        let (mut threads, mut cache, now) =
            (ThreadTable::default(), KernelCache::new(), Instant::now());
        let ask = |threads: &mut ThreadTable, cache: &mut KernelCache, pid| {
            if let Some((_, generation)) = threads.take_confirmed(pid) {
                cache.confirm(generation);
            }
        };
        cache.send_attrs(false);
        cache.remote_change(None);
        cache.begin_notify(None);
        cache.notified(threads.tick());
        threads.note_attr_reply(1, A, &cache, true, now);
        ask(&mut threads, &mut cache, 1);
        assert!(
            cache.is_uncacheable(),
            "it may have asked before the notification"
        );
        threads.note_attr_reply(1, A, &cache, true, now);
        ask(&mut threads, &mut cache, 2);
        assert!(cache.is_uncacheable(), "another thread");
        cache.remote_change(None);
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "changed since");
        threads.note_attr_reply(1, A, &cache, true, now);
        cache.begin_notify(Some(0));
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "the answer may have been dropped");
        threads.note_attr_reply(1, A, &cache, true, now);
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "the notification is under way");
        cache.notified(threads.tick());
        cache.local_change(now);
        for (at, uncacheable) in [(now, true), (now + 2 * SETTLE_TIME, false)] {
            threads.note_attr_reply(1, A, &cache, true, at);
            threads.note_attr_reply(1, A, &cache, true, at);
            ask(&mut threads, &mut cache, 1);
            assert_eq!(
                cache.is_uncacheable(),
                uncacheable,
                "a write may not be counted yet"
            );
        }
        cache.remote_change(None);
        threads.note_attr_reply(1, A, &cache, false, now + 2 * SETTLE_TIME);
        ask(&mut threads, &mut cache, 1);
        assert!(cache.is_uncacheable(), "an old answer");
        threads.note_attr_reply(0, A, &cache, true, now);
        assert!(threads.take_confirmed(0).is_none());
    }
}
