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
pub const SETTLED: Duration = Duration::from_secs(1);

/// So long may old pages stay because somebody looks at the size.
pub const LOOK: Duration = Duration::from_millis(100);

/// With more threads than this nobody is asked what he has seen.
const THREADS_MAX: usize = 4096;

/// Counts notifications that have returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tick(u64);

#[derive(Debug, Default)]
pub struct Given {
    /// Attributes that are good until a notification.
    attrs: bool,
    /// There may be pages up to here.
    pages: u64,
    unsure: bool,
    /// Moves with whatever may make an answer under way old, or dropped.
    round: u64,
    /// When the last notification returned; None while one is under way.
    notified: Option<Tick>,
    /// When a change by this node was last read or answered.
    changed: Option<Instant>,
    /// That one has made the inode.
    made: bool,
    looks: Option<Box<Looks>>,
    /// The kernel knows of a size not smaller than this.
    size: u64,
    /// The size of which it was told last, and as of which index.
    end: Option<Box<(u64, u64)>>,
}

/// Threads that may be going to look at the size.
#[derive(Debug, Default)]
struct Looks {
    threads: u32,
    until: Option<Instant>,
    /// From where on pages are to be dropped after that, and at the latest when.
    old: Option<(u64, Instant)>,
}

impl Given {
    /// Of an inode that the kernel makes from the answer: it takes the size.
    pub fn new() -> Given {
        Given {
            notified: Some(Tick::default()),
            size: u64::MAX,
            ..Given::default()
        }
    }

    /// The kernel makes the inode anew, as the one of that number.  What a thread has taken
    /// of it in an earlier life does not count.
    pub fn renew(&mut self, birth: u64) {
        *self = Given {
            round: birth << 32,
            notified: self.notified,
            looks: self.looks.take(),
            ..Given::new()
        };
    }

    /// Attributes go to the kernel; true if it may keep them.
    pub fn give(&mut self, stale: bool) -> bool {
        self.unsure |= stale;
        self.attrs |= !self.unsure;
        !self.unsure
    }

    /// Bytes go through the pages, from or to the kernel.
    pub fn page(&mut self, end: u64) {
        self.pages = self.pages.max(end.next_multiple_of(PAGE));
    }

    pub fn has_pages(&self, from: u64) -> bool {
        self.pages > from
    }

    /// Others have changed the inode, with `data` also its bytes from there on.
    /// Whether the kernel has to be notified.
    pub fn changed(&mut self, data: Option<u64>) -> bool {
        self.unsure = true;
        self.round += 1;
        self.attrs || data.is_some_and(|from| self.has_pages(from))
    }

    pub fn is_unsure(&self) -> bool {
        self.unsure
    }

    /// The kernel is going to be notified.
    pub fn notify(&mut self, data: Option<u64>) {
        self.attrs = false;
        self.round += 1;
        self.notified = None;
        if let Some(from) = data {
            self.pages = self.pages.min(from / PAGE * PAGE);
        }
    }

    /// It has been, and is not to be again for now.
    pub fn notified(&mut self, at: Tick) {
        self.notified = Some(at);
    }

    /// A change by this node has been read, or is answered: Linux counts it as
    /// well, or takes the attributes in the answer without a look at the count.
    pub fn changes(&mut self, now: Instant) {
        self.round += 1;
        self.changed = Some(now);
        self.made = false;
    }

    /// This node has made the inode.
    pub fn made(&mut self, now: Instant) {
        self.changes(now);
        self.made = true;
    }

    /// Whether Linux may still take the attributes that it was made with, after
    /// a notification that it has taken already; told once.
    pub fn take_young(&mut self, now: Instant) -> bool {
        let young = self.made && !self.is_settled(now);
        self.made = false;
        young
    }

    /// Whether the kernel has taken the answers to the changes by this node.
    pub fn is_settled(&self, now: Instant) -> bool {
        let settled = |at| now.saturating_duration_since(at) > SETTLED;
        self.changed.is_none_or(settled)
    }

    /// The kernel may take that size.
    pub fn size(&mut self, size: u64) {
        self.size = self.size.min(size);
    }

    pub fn least_size(&self) -> u64 {
        self.size
    }

    /// It is told that the file ends there.
    pub fn stored_end(&mut self, size: u64) {
        self.size = self.size.max(size);
    }

    pub fn told_end(&mut self, index: u64, size: u64) {
        self.end = Some(Box::new((index, size)));
    }

    /// The size to answer for one as of that index: Linux takes what it is answered
    /// to a change even if it was told of a later end.
    pub fn last_size(&self, index: u64, size: u64) -> u64 {
        let later = self.end.as_ref().filter(|end| end.0 > index);
        later.map_or(size, |end| end.1)
    }

    fn look(&mut self, now: Instant) {
        let looks = self.looks.get_or_insert_default();
        looks.threads += 1;
        looks.until = Some(now + LOOK);
    }

    /// A thread does not look any more; true if old pages can go now.
    pub fn looked(&mut self) -> bool {
        let Some(looks) = &mut self.looks else {
            return false;
        };
        looks.threads = looks.threads.saturating_sub(1);
        let over = looks.threads == 0;
        if over && looks.old.is_none() {
            self.looks = None;
            return false;
        }
        over
    }

    /// Pages from there on are old.  If somebody looks they can stay, until when
    /// the first of them tells.
    pub fn keep_pages(&mut self, from: u64, now: Instant) -> Option<Option<Instant>> {
        let looks = self.looks.as_mut()?;
        let looking = looks.threads > 0 && looks.until.is_some_and(|until| until > now);
        match &mut looks.old {
            Some((old, _)) => {
                *old = from.min(*old);
                Some(None)
            }
            None if looking => {
                looks.old = Some((from, now + LOOK));
                Some(Some(now + LOOK))
            }
            None => {
                self.looks = None;
                None
            }
        }
    }

    /// Whether there are old pages that stay.
    pub fn is_old(&self) -> bool {
        self.looks.as_ref().is_some_and(|looks| looks.old.is_some())
    }

    /// Old pages go now, because nobody looks or their time is over; from where
    /// on.
    pub fn take_old(&mut self, now: Instant) -> Option<u64> {
        let looks = self.looks.as_mut()?;
        let over = |old: &mut (u64, Instant)| looks.threads == 0 || old.1 <= now;
        looks.old.take_if(over).map(|(from, _)| from)
    }

    /// A thread has taken attributes that it was answered in that round.
    pub fn taken(&mut self, round: u64) {
        self.unsure &= self.round != round;
    }

    /// Whether the kernel takes the answer to a question that was sent after
    /// `since`, if nothing comes in between.
    fn takes(&self, since: Tick, now: Instant) -> bool {
        self.notified.is_some_and(|at| at <= since) && self.is_settled(now)
    }
}

/// A thread that was answered something of an inode which is unsure.
struct Thread {
    at: Tick,
    /// It will take the attributes: of that inode, in that round.
    takes: Option<(InodeNo, u64)>,
    /// It may be going to look at the size of that one, or has asked for it.
    looks: Option<InodeNo>,
    asked: bool,
}

/// By the number of the thread, as the kernel tells it.
#[derive(Default)]
pub struct Threads {
    now: Tick,
    table: HashMap<u32, Thread>,
}

impl Threads {
    /// A notification has returned.
    pub fn tick(&mut self) -> Tick {
        self.now.0 += 1;
        self.now
    }

    /// The thread asks for something, and so has taken its last answer.
    pub fn asks(&mut self, pid: u32) -> Option<(InodeNo, u64)> {
        self.table.get_mut(&pid)?.takes.take()
    }

    /// The inode at whose size the thread looks no more, having asked for it.
    pub fn has_looked(&mut self, pid: u32) -> Option<InodeNo> {
        let thread = self.table.get_mut(&pid).filter(|thread| thread.asked)?;
        thread.looks.take()
    }

    /// The thread is done with the inode.
    pub fn ends_looking(&mut self, pid: u32, ino: InodeNo) -> bool {
        let thread = self.table.get_mut(&pid);
        let thread = thread.filter(|thread| thread.looks == Some(ino));
        thread.and_then(|thread| thread.looks.take()).is_some()
    }

    /// The thread is told that it has opened or locked the inode.  Returns the
    /// one at which it looked so far.
    pub fn looks(
        &mut self,
        pid: u32,
        ino: InodeNo,
        given: &mut Given,
        now: Instant,
    ) -> Option<InodeNo> {
        if pid == 0 {
            return None;
        }
        given.look(now);
        let thread = Thread {
            at: self.now,
            takes: None,
            looks: Some(ino),
            asked: false,
        };
        self.put(pid, thread)?.looks
    }

    fn put(&mut self, pid: u32, thread: Thread) -> Option<Thread> {
        if self.table.len() >= THREADS_MAX {
            self.table.clear();
        }
        self.table.insert(pid, thread)
    }

    /// The thread is answered attributes of an inode that is unsure: with `last` of
    /// the last change that is known, and none is under way.  0 is one of whom the
    /// kernel cannot tell.
    pub fn answered(&mut self, pid: u32, ino: InodeNo, given: &Given, last: bool, now: Instant) {
        if pid == 0 {
            return;
        }
        let thread = self.table.get(&pid);
        let takes = last && thread.is_some_and(|thread| given.takes(thread.at, now));
        let looks = thread.and_then(|thread| thread.looks);
        let thread = Thread {
            at: self.now,
            takes: takes.then_some((ino, given.round)),
            looks,
            asked: looks == Some(ino),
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
        let mut given = Given::new();
        assert!(!given.changed(Some(0)), "it has nothing");
        assert!(!given.give(false), "for the moment only");
        assert!(!given.changed(None));
        given.page(5000);
        assert!(!given.changed(None) && !given.changed(Some(8192)));
        assert!(given.changed(Some(8191)), "a page of which the end changes");
        given.notify(Some(5000));
        assert!(given.has_pages(4095) && !given.has_pages(4096));

        let mut given = Given::new();
        assert!(given.give(false), "nobody has changed it");
        assert!(given.changed(None));
        given.notify(None);
        assert!(!given.changed(None));
        let mut given = Given::new();
        assert!(!given.give(true), "others have, meanwhile");
    }

    #[test]
    fn a_thread_shows_what_it_has_taken() {
        let (mut threads, mut given, now) = (Threads::default(), Given::new(), Instant::now());
        let ask = |threads: &mut Threads, given: &mut Given, pid| {
            if let Some((_, round)) = threads.asks(pid) {
                given.taken(round);
            }
        };
        given.give(false);
        given.changed(None);
        given.notify(None);
        given.notified(threads.tick());
        threads.answered(1, A, &given, true, now);
        ask(&mut threads, &mut given, 1);
        assert!(
            given.is_unsure(),
            "it may have asked before the notification"
        );
        threads.answered(1, A, &given, true, now);
        ask(&mut threads, &mut given, 2);
        assert!(given.is_unsure(), "another thread");
        given.changed(None);
        ask(&mut threads, &mut given, 1);
        assert!(given.is_unsure(), "changed since");
        threads.answered(1, A, &given, true, now);
        given.notify(Some(0));
        ask(&mut threads, &mut given, 1);
        assert!(given.is_unsure(), "the answer may have been dropped");
        threads.answered(1, A, &given, true, now);
        ask(&mut threads, &mut given, 1);
        assert!(given.is_unsure(), "the notification is under way");
        given.notified(threads.tick());
        given.changes(now);
        for (at, unsure) in [(now, true), (now + 2 * SETTLED, false)] {
            threads.answered(1, A, &given, true, at);
            threads.answered(1, A, &given, true, at);
            ask(&mut threads, &mut given, 1);
            assert_eq!(given.is_unsure(), unsure, "a write may not be counted yet");
        }
        given.changed(None);
        threads.answered(1, A, &given, false, now + 2 * SETTLED);
        ask(&mut threads, &mut given, 1);
        assert!(given.is_unsure(), "an old answer");
        threads.answered(0, A, &given, true, now);
        assert!(threads.asks(0).is_none());
    }
}
