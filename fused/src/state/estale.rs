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
//! that they find.  Using such an inode is correct: the name referred to it during the call.

use common::fs::{InodeNo, ReqId};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a thread counts as retrying, excluding the time that its lookups wait for raftd.
pub const RETRY_WINDOW: Duration = Duration::from_secs(5);
const RETRIES_MAX: usize = 4096;

struct Retry {
    until: Instant,
    /// When the retry last looked up a name.  None if it has not yet.
    last_lookup: Option<Instant>,
    /// Pinned inodes, each with the ID of its pin, because pins of earlier calls expire too.
    pins: Vec<(ReqId, InodeNo)>,
    /// The inodes for which the call got ESTALE.
    failed_dirs: Vec<InodeNo>,
    /// The ESTALE came from `FsError::Moved`.
    moved: bool,
}

/// The retries, by thread ID.
#[derive(Default)]
pub struct EstaleRetries(HashMap<u32, Retry>);

impl EstaleRetries {
    /// Records that thread `pid` gets ESTALE.  Thread 0 cannot be identified and is not tracked.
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

    /// Records that thread `pid` gets ESTALE from a LOOKUP in `dir`, for `has_failed_in`.
    pub fn begin_from_lookup(&mut self, pid: u32, dir: InodeNo, now: Instant) {
        self.begin(pid, now);
        self.begin_lookup(pid, now);
        if let Some(retry) = self.0.get_mut(&pid) {
            retry.failed_dirs = vec![dir];
        }
    }

    /// Records that thread `pid` gets ESTALE because a name on its path may have changed.
    pub fn begin_moved(&mut self, pid: u32, now: Instant) {
        self.begin(pid, now);
        if let Some(retry) = self.0.get_mut(&pid) {
            retry.moved = true;
        }
    }

    /// Whether thread `pid` is retrying after an ESTALE for a changed path; clears that flag.  The
    /// kernel retries only once, so the call must not fail for that reason again.
    pub fn take_moved(&mut self, pid: u32, now: Instant) -> bool {
        let retry = self.0.get_mut(&pid).filter(|retry| retry.until > now);
        retry.is_some_and(|retry| std::mem::take(&mut retry.moved))
    }

    /// Whether thread `pid` has just got ESTALE for `dir`.  If its retry returns there, `dir` is
    /// the working directory or an open one, and was not reached through a stale dentry.
    pub fn has_failed_in(&self, pid: u32, dir: InodeNo, now: Instant) -> bool {
        let retry = self.0.get(&pid).filter(|retry| retry.until > now);
        retry.is_some_and(|retry| retry.failed_dirs.contains(&dir))
    }

    /// Whether one of `dirs` is the real target of the call that thread `pid` retries after ESTALE:
    /// a fresh lookup has found (pinned) it, or the retry has returned to the inode that failed.
    fn is_intended(&self, pid: u32, dirs: &[InodeNo], now: Instant) -> bool {
        let retry = self.0.get(&pid).filter(|retry| retry.until > now);
        retry.is_some_and(|retry| {
            let pinned = retry.pins.iter().map(|(_, ino)| ino);
            let mut known = pinned.chain(&retry.failed_dirs);
            known.any(|dir| dirs.contains(dir))
        })
    }

    /// Records that thread `pid` gets ESTALE because it may have reached one of `dirs` through a
    /// stale dentry.  Returns false instead if it is retrying and a fresh walk has led it there.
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

    /// Chooses the error for a call that failed because one of `dirs` was removed.  True: ESTALE,
    /// so that the kernel walks the path again.  False: ENOENT, as it has already done that.
    pub fn begin_or_end(&mut self, pid: u32, dirs: &[InodeNo], now: Instant) -> bool {
        let again = self.begin_if_unverified(pid, dirs, now);
        if !again {
            self.end(pid);
        }
        again
    }

    /// Records that thread `pid` sends a LOOKUP.  Returns whether it is retrying after ESTALE.
    pub fn begin_lookup(&mut self, pid: u32, now: Instant) -> bool {
        let retry = self.0.get_mut(&pid).filter(|retry| retry.until > now);
        retry.map(|retry| retry.last_lookup = Some(now)).is_some()
    }

    /// Records the response to a retry's LOOKUP, and extends the retry by the time that it took.
    pub fn end_lookup(&mut self, pid: u32, now: Instant) {
        if let Some(retry) = self.0.get_mut(&pid) {
            let asked = retry.last_lookup.replace(now);
            retry.until += asked.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        }
    }

    /// Records raftd's reference `pin` to `ino`, which a lookup in the thread's retry has taken.
    pub fn add_pin(&mut self, pid: u32, pin: ReqId, ino: InodeNo) {
        if let Some(retry) = self.0.get_mut(&pid) {
            retry.pins.push((pin, ino));
        }
    }

    /// Whether thread `pid` is retrying after ESTALE and may open `ino` despite a stale dentry: a
    /// fresh lookup has found (pinned) it, or the retry used no name, as with /proc/self/fd/N.
    pub fn may_open(&self, pid: u32, ino: InodeNo, now: Instant) -> bool {
        let retry = self.0.get(&pid).filter(|retry| retry.until > now);
        let has_pin = |retry: &Retry| retry.pins.iter().any(|(_, pinned)| *pinned == ino);
        retry.is_some_and(|retry| retry.last_lookup.is_none() || has_pin(retry))
    }

    /// Ends the thread's ESTALE retry, if any, because its system call has completed.
    pub fn end(&mut self, pid: u32) {
        self.0.remove(&pid);
    }

    /// Called when the timer of `pin` fires.  Returns a new deadline if thread `pid` is still
    /// retrying, and None if the caller must release the pin.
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
    fn removed_directory_gives_estale_once() {
        let mut retries = EstaleRetries::default();
        let (now, a, b) = (Instant::now(), InodeNo(7), InodeNo(8));
        assert!(retries.begin_or_end(1, &[a], now), "maybe by an old name");
        assert!(!retries.begin_or_end(1, &[a], now), "the working directory");
        assert!(retries.begin_or_end(1, &[a], now), "another call");
        retries.add_pin(1, ReqId(1), b);
        assert!(!retries.begin_or_end(1, &[b, a], now), "found by the call");
        assert!(retries.begin_or_end(1, &[a], now));
        assert!(retries.begin_or_end(1, &[b], now), "by an old name again");
        assert!(retries.begin_or_end(1, &[b], now + RETRY_WINDOW));
        assert!(retries.begin_or_end(0, &[a], now) && retries.begin_or_end(0, &[a], now));
    }

    #[test]
    fn a_retry_pins_its_lookups() {
        let mut retries = EstaleRetries::default();
        let (now, ino) = (Instant::now(), InodeNo(7));
        let (first, second) = (ReqId(1), ReqId(2));
        retries.begin(0, now);
        assert!(!retries.begin_lookup(0, now));
        retries.add_pin(1, first, ino);
        assert!(!retries.may_open(1, ino, now), "not retrying");
        retries.begin(1, now);
        assert!(retries.may_open(1, ino, now), "without a lookup");
        assert!(retries.begin_lookup(1, now) && !retries.begin_lookup(2, now));
        assert!(!retries.may_open(1, ino, now), "a name that is not there");
        retries.add_pin(1, first, ino);
        assert_eq!(retries.expire_pin(1, second, now), None, "an old pin");
        assert!(retries.may_open(1, ino, now) && !retries.may_open(1, InodeNo(8), now));
        // A slow lookup extends the retry.
        let found = now + 2 * RETRY_WINDOW;
        retries.end_lookup(1, found);
        assert!(retries.may_open(1, ino, found));
        let over = found + RETRY_WINDOW;
        assert_eq!(retries.expire_pin(1, first, found), Some(over), "in use");
        assert!(!retries.may_open(1, ino, over) && !retries.begin_lookup(1, over));
        retries.begin(1, over);
        assert!(retries.may_open(1, InodeNo(8), over), "new call, no lookup");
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
