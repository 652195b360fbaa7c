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

//! Threads whose call the kernel tries once more, because it was told ESTALE.
//! fused only.
//!
//! The second ESTALE the program would see.  A name that others replace again
//! and again could always have moved on between the kernel's LOOKUP and what it
//! asks of the inode next.  So while a thread is in here its LOOKUPs are made
//! behind a barrier, and hold what they find: that was the name's meaning while
//! the program's call was under way, which is all that it may ask for.

use common::fs::{InodeNo, ReqId};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The kernel tries again at once; what it waits for us meanwhile does not count.
pub const RETRY_WINDOW: Duration = Duration::from_secs(5);

/// More threads than this have no business here at a time.
const RETRIES_MAX: usize = 4096;

struct Retry {
    until: Instant,
    /// The call has looked a name up since, the last time then.
    last_lookup: Option<Instant>,
    /// Each with the hold that keeps it: one from a call before may end any time.
    pins: Vec<(ReqId, InodeNo)>,
    /// Directories in which its call failed.
    failed_dirs: Vec<InodeNo>,
    /// Its call failed because something has moved.
    moved: bool,
}

/// By the number of the thread, as the kernel tells it.
#[derive(Default)]
pub struct EstaleRetries(HashMap<u32, Retry>);

impl EstaleRetries {
    /// The thread is told ESTALE.  0 is one of whom the kernel cannot tell.
    pub fn begin(&mut self, pid: u32, now: Instant) {
        if self.0.len() >= RETRIES_MAX {
            self.0.retain(|_, retry| retry.until > now);
        }
        if pid != 0 && self.0.len() < RETRIES_MAX {
            let retry = self.0.entry(pid).or_insert(Retry {
                until: now,
                last_lookup: None,
                pins: Vec::new(),
                failed_dirs: Vec::new(),
                moved: false,
            });
            retry.until = now + RETRY_WINDOW;
            retry.last_lookup = None;
        }
    }

    /// The thread is told ESTALE by a LOOKUP in this directory.
    pub fn begin_from_lookup(&mut self, pid: u32, dir: InodeNo, now: Instant) {
        self.begin(pid, now);
        self.begin_lookup(pid, now);
        if let Some(retry) = self.0.get_mut(&pid) {
            retry.failed_dirs = vec![dir];
        }
    }

    /// The thread is told ESTALE because something has moved.
    pub fn begin_moved(&mut self, pid: u32, now: Instant) {
        self.begin(pid, now);
        if let Some(retry) = self.0.get_mut(&pid) {
            retry.moved = true;
        }
    }

    /// Whether this is the call that follows on that: it must not fail so again.
    pub fn take_moved(&mut self, pid: u32, now: Instant) -> bool {
        let retry = self.0.get_mut(&pid).filter(|retry| retry.until > now);
        retry.is_some_and(|retry| std::mem::take(&mut retry.moved))
    }

    /// Whether the call comes to this directory again, so not by a name.
    pub fn has_failed_in(&self, pid: u32, dir: InodeNo, now: Instant) -> bool {
        let retry = self.0.get(&pid).filter(|retry| retry.until > now);
        retry.is_some_and(|retry| retry.failed_dirs.contains(&dir))
    }

    /// Whether the call that the thread tries again has found one of these, or
    /// has come back to it and so means it.
    fn is_intended(&self, pid: u32, dirs: &[InodeNo], now: Instant) -> bool {
        let retry = self.0.get(&pid).filter(|retry| retry.until > now);
        retry.is_some_and(|retry| {
            let pinned = retry.pins.iter().map(|(_, ino)| ino);
            let mut known = pinned.chain(&retry.failed_dirs);
            known.any(|dir| dirs.contains(dir))
        })
    }

    /// The kernel may have come to one of these by a name that it has lost.  True
    /// if the thread shall try again.
    pub fn begin_if_unverified(&mut self, pid: u32, dirs: &[InodeNo], now: Instant) -> bool {
        if self.is_intended(pid, dirs, now) {
            return false;
        }
        self.begin_moved(pid, now);
        if let Some(retry) = self.0.get_mut(&pid) {
            retry.failed_dirs = dirs.to_vec();
        }
        true
    }

    /// A call for names in these directories has failed because one is gone.
    /// True if it shall be tried again; not if that was found by this call, or
    /// is where the program works.
    pub fn begin_or_end(&mut self, pid: u32, dirs: &[InodeNo], now: Instant) -> bool {
        let again = self.begin_if_unverified(pid, dirs, now);
        if !again {
            self.end(pid);
        }
        again
    }

    /// The thread looks a name up; true if it tries a call again.
    pub fn begin_lookup(&mut self, pid: u32, now: Instant) -> bool {
        match self.0.get_mut(&pid).filter(|retry| retry.until > now) {
            Some(retry) => {
                retry.last_lookup = Some(now);
                true
            }
            None => false,
        }
    }

    /// Its LOOKUP is answered.
    pub fn end_lookup(&mut self, pid: u32, now: Instant) {
        if let Some(retry) = self.0.get_mut(&pid) {
            let asked = retry.last_lookup.replace(now);
            retry.until += asked.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        }
    }

    /// A LOOKUP of the thread holds the inode; to be let go of later.
    pub fn add_pin(&mut self, pid: u32, pin: ReqId, ino: InodeNo) {
        if let Some(retry) = self.0.get_mut(&pid) {
            retry.pins.push((pin, ino));
        }
    }

    /// Whether a LOOKUP of the call that the thread is in has found this inode;
    /// or the call has made none, and so goes by no name, as of /proc/self/fd.
    pub fn may_open(&self, pid: u32, ino: InodeNo, now: Instant) -> bool {
        let retry = self.0.get(&pid).filter(|retry| retry.until > now);
        let has_pin = |retry: &Retry| retry.pins.iter().any(|(_, pinned)| *pinned == ino);
        retry.is_some_and(|retry| retry.last_lookup.is_none() || has_pin(retry))
    }

    /// The call is over: the next one of the thread begins anew.
    pub fn end(&mut self, pid: u32) {
        self.0.remove(&pid);
    }

    /// The time of a hold is over.  It goes on if the thread still tries: until
    /// then.
    pub fn expire_pin(&mut self, pid: u32, pin: ReqId, now: Instant) -> Option<Instant> {
        let retry = self.0.get_mut(&pid)?;
        let at = retry.pins.iter().position(|(pinned, _)| *pinned == pin)?;
        if retry.until > now {
            return Some(retry.until);
        }
        retry.pins.swap_remove(at);
        if retry.pins.is_empty() {
            self.0.remove(&pid);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_directories_that_are_gone() {
        let mut retries = EstaleRetries::default();
        let (now, a, b) = (Instant::now(), InodeNo(7), InodeNo(8));
        assert!(retries.begin_or_end(1, &[a], now), "maybe by an old name");
        assert!(!retries.begin_or_end(1, &[a], now), "it works in there");
        assert!(retries.begin_or_end(1, &[a], now), "another call");
        retries.add_pin(1, ReqId(1), b);
        assert!(!retries.begin_or_end(1, &[b, a], now), "found by the call");
        assert!(retries.begin_or_end(1, &[a], now));
        assert!(
            retries.begin_or_end(1, &[b], now),
            "found by an old name again"
        );
        assert!(retries.begin_or_end(1, &[b], now + RETRY_WINDOW));
        assert!(retries.begin_or_end(0, &[a], now) && retries.begin_or_end(0, &[a], now));
    }

    #[test]
    fn a_thread_tries_again() {
        let mut retries = EstaleRetries::default();
        let (now, ino) = (Instant::now(), InodeNo(7));
        let (first, second) = (ReqId(1), ReqId(2));
        retries.begin(0, now);
        assert!(!retries.begin_lookup(0, now));
        retries.add_pin(1, first, ino);
        assert!(!retries.may_open(1, ino, now), "it does not try again");
        retries.begin(1, now);
        assert!(retries.may_open(1, ino, now), "by no name");
        assert!(retries.begin_lookup(1, now) && !retries.begin_lookup(2, now));
        assert!(!retries.may_open(1, ino, now), "a name that is not there");
        retries.add_pin(1, first, ino);
        assert_eq!(retries.expire_pin(1, second, now), None, "of a call before");
        assert!(retries.may_open(1, ino, now) && !retries.may_open(1, InodeNo(8), now));
        // raftd has taken so long to find it.
        let found = now + 2 * RETRY_WINDOW;
        retries.end_lookup(1, found);
        assert!(retries.may_open(1, ino, found));
        let over = found + RETRY_WINDOW;
        assert_eq!(
            retries.expire_pin(1, first, found),
            Some(over),
            "it still tries"
        );
        assert!(!retries.may_open(1, ino, over) && !retries.begin_lookup(1, over));
        retries.begin(1, over);
        assert!(
            retries.may_open(1, InodeNo(8), over),
            "another call, by no name"
        );
        assert_eq!(retries.expire_pin(1, first, over + RETRY_WINDOW), None);
        assert!(retries.0.is_empty());
        retries.begin_from_lookup(1, InodeNo(9), now);
        assert!(retries.has_failed_in(1, InodeNo(9), now) && !retries.has_failed_in(1, ino, now));
        assert!(!retries.may_open(1, ino, now), "found by no LOOKUP");
        assert!(!retries.take_moved(1, now));
        retries.begin_moved(1, now);
        assert!(retries.take_moved(1, now) && !retries.take_moved(1, now));
        retries.end(1);
        assert!(!retries.may_open(1, ino, now) && !retries.begin_lookup(1, now));
        assert_eq!(retries.expire_pin(1, first, now), None);
    }
}
