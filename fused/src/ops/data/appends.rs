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

//! Recognizes appends on OpenBSD, whose WRITE has no flags.
//!
//! For O_APPEND that kernel locks the vnode, sends GETATTR, and writes at the size in the reply.
//! Another node may append in between.  So a WRITE at the size that its thread was last sent, with
//! no local change since, is stored at the end of the file as it then is, if the file was opened
//! with O_APPEND.  Where no other node interferes, that is the offset of the WRITE.
//!
//! The kernel sends no OPEN, and so no flags, if the file is already open in that access mode.
//! Such a WRITE may then be an append or may follow fstat(2), and is `Ambiguous`.  So is one
//! that follows a LOOKUP and a single GETATTR: open(2) and a plain write send that, but so do
//! realpath(3) and an append.

use crate::state::saved::{Fact, Saved};
use common::fs::{IO_MAX, InodeNo};
use std::collections::{HashMap, HashSet};
use std::time::Instant;

/// The most threads that are remembered for one file.
const THREADS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    AtOffset,
    AtEnd,
    /// It is stored at the end, which overwrites nothing, and fails unless that is its offset.
    Ambiguous,
}

struct End {
    /// Several only after a takeover, when it is unknown which reply the kernel has accepted.
    sizes: Vec<(u64, Saved)>,
    sent_at: Instant,
    /// It was the first since the thread's LOOKUP, and so may have answered the check of open(2).
    follows_lookup: bool,
}

impl End {
    fn has(&self, size: u64) -> bool {
        self.sizes.iter().any(|(sent, _)| *sent == size)
    }
}

#[derive(Default)]
struct File {
    /// Exists if an OPEN has had O_APPEND.
    appending: Option<Saved>,
    /// The file was looked up while it was open, so it may have been opened without an OPEN.
    is_shared: bool,
    /// The threads that, since their last LOOKUP, have sent an OPEN without O_APPEND or have
    /// truncated the file.
    overwriters: HashSet<u32>,
    /// The threads that have been sent no size since their last LOOKUP.
    finders: HashSet<u32>,
    /// The size last sent to each thread since the last local change.
    ends: HashMap<u32, End>,
}

/// The files that are open for writing.
#[derive(Default)]
pub struct Appends(HashMap<InodeNo, File>);

impl Appends {
    /// Records an OPEN for writing.
    pub fn note_open(&mut self, ino: InodeNo, thread: u32, appends: bool) {
        let file = self.0.entry(ino).or_default();
        file.ends.remove(&thread);
        file.finders.remove(&thread);
        if appends {
            file.appending
                .get_or_insert_with(|| Fact::Appending { ino }.save());
        } else {
            file.overwriters.insert(thread);
        }
    }

    /// Adopts a file that the predecessor had open for writing.  Thread 0 stands for its unknown
    /// openers, and the file may have been opened again without an OPEN.
    pub fn restore(&mut self, ino: InodeNo, appends: bool) {
        self.note_open(ino, 0, appends);
        self.note_lookup(ino, 0);
    }

    /// Whether an OPEN of `ino` has had O_APPEND.
    pub fn is_appending(&self, ino: InodeNo) -> bool {
        self.0.get(&ino).is_some_and(|it| it.appending.is_some())
    }

    /// Whether `ino` is open for writing, and no thread can have opened it without an OPEN.
    pub fn has_one_opener(&self, ino: InodeNo) -> bool {
        self.0.get(&ino).is_some_and(|it| !it.is_shared)
    }

    /// Forgets `ino` when its last handle is released.  The kernel releases all handles of a file
    /// together.
    pub fn note_release(&mut self, ino: InodeNo) {
        self.0.remove(&ino);
    }

    /// Records that `thread` has looked up `ino`.  If the file is already open, the thread may now
    /// open it without an OPEN, and so with flags that fused does not see.
    pub fn note_lookup(&mut self, ino: InodeNo, thread: u32) {
        if let Some(file) = self.0.get_mut(&ino) {
            file.is_shared = true;
            file.overwriters.remove(&thread);
            if file.finders.len() >= THREADS_MAX {
                file.finders.clear();
            }
            file.finders.insert(thread);
        }
    }

    /// Records that `thread` is sent this size, or would continue an append there.
    pub fn note_size(&mut self, ino: InodeNo, thread: u32, size: u64) {
        let Some(file) = self.0.get_mut(&ino) else {
            return;
        };
        if file.ends.len() >= THREADS_MAX && !file.ends.contains_key(&thread) {
            let oldest = file.ends.iter().min_by_key(|(_, end)| end.sent_at);
            let oldest = oldest.map_or(0, |(thread, _)| *thread);
            file.ends.remove(&oldest);
        }
        let end = End {
            sizes: vec![(size, Fact::EndOfFile { ino, thread, size }.save())],
            sent_at: Instant::now(),
            follows_lookup: file.finders.remove(&thread),
        };
        file.ends.insert(thread, end);
    }

    /// Like `note_size`, but keeps the earlier size too.  The predecessor may have answered a
    /// resent GETATTR just before it died, and the kernel then rejects the second reply.
    pub fn note_possible_size(&mut self, ino: InodeNo, thread: u32, size: u64) {
        let file = self.0.get_mut(&ino);
        match file.and_then(|file| file.ends.get_mut(&thread)) {
            None => self.note_size(ino, thread, size),
            Some(end) if end.has(size) => {}
            Some(end) => {
                let saved = Fact::EndOfFile { ino, thread, size }.save();
                end.sizes.push((size, saved));
            }
        }
    }

    /// Records that `thread` truncates `ino`.  The sizes sent so far no longer mark the end of the
    /// file, and the thread is taken to overwrite the file rather than append to it.
    pub fn note_truncation(&mut self, ino: InodeNo, thread: u32) {
        if let Some(file) = self.0.get_mut(&ino) {
            file.ends.clear();
            if file.overwriters.len() >= THREADS_MAX {
                file.overwriters.clear();
            }
            file.overwriters.insert(thread);
        }
    }

    /// Decides whether a WRITE of `len` bytes at `offset` is an append, which it can be only if
    /// `offset` is the size that `thread` was last sent.  Also forgets the sizes sent so far, which
    /// the WRITE outdates.
    pub fn classify_write(
        &mut self,
        ino: InodeNo,
        thread: u32,
        offset: u64,
        len: usize,
    ) -> Placement {
        let Some(file) = self.0.get_mut(&ino) else {
            return Placement::AtOffset;
        };
        let end = file.ends.remove(&thread).filter(|end| end.has(offset));
        file.ends.clear();
        let Some(End { follows_lookup, .. }) = end else {
            return Placement::AtOffset;
        };
        let overwrites = file.overwriters.contains(&thread);
        let is_appending = file.appending.is_some();
        if !is_appending && (overwrites || !file.is_shared) {
            return Placement::AtOffset;
        }
        let placement = if is_appending && !overwrites && !follows_lookup {
            Placement::AtEnd
        } else {
            Placement::Ambiguous
        };
        // The kernel splits a longer append, and sends no GETATTR between its parts.
        if len == IO_MAX {
            self.note_size(ino, thread, offset.saturating_add(len as u64));
        }
        placement
    }
}

#[cfg(test)]
mod tests {
    use super::Placement::*;
    use super::*;

    const INO: InodeNo = InodeNo(2);

    #[test]
    fn an_append_is_at_the_size_that_its_thread_was_sent() {
        let mut appends = Appends::default();
        appends.note_open(INO, 1, true);
        assert_eq!(
            appends.classify_write(INO, 1, 0, 10),
            AtOffset,
            "no GETATTR"
        );
        appends.note_size(INO, 1, 10);
        appends.note_size(INO, 2, 20);
        assert_eq!(appends.classify_write(INO, 1, 10, IO_MAX), AtEnd);
        assert_eq!(appends.classify_write(INO, 1, 10 + IO_MAX as u64, 5), AtEnd);
        assert_eq!(
            appends.classify_write(INO, 2, 20, 5),
            AtOffset,
            "a write since"
        );
        appends.note_size(INO, 1, 30);
        assert_eq!(appends.classify_write(INO, 1, 29, 5), AtOffset);
    }

    #[test]
    fn an_append_may_follow_either_reply_to_a_resent_getattr() {
        let mut appends = Appends::default();
        appends.restore(INO, true);
        for (offset, placement) in [(4, AtEnd), (8, AtEnd), (6, AtOffset)] {
            appends.note_possible_size(INO, 1, 4);
            appends.note_possible_size(INO, 1, 8);
            assert_eq!(appends.classify_write(INO, 1, offset, 5), placement);
        }
        appends.note_possible_size(INO, 1, 4);
        appends.note_size(INO, 1, 8);
        assert_eq!(
            appends.classify_write(INO, 1, 4, 5),
            AtOffset,
            "a later GETATTR"
        );
    }

    #[test]
    fn only_unknown_flags_are_ambiguous() {
        let mut appends = Appends::default();
        let at_end = |appends: &mut Appends, thread| {
            appends.note_size(INO, thread, 0);
            appends.classify_write(INO, thread, 0, 1)
        };
        appends.note_open(INO, 1, false);
        assert_eq!(at_end(&mut appends, 2), AtOffset, "no other open");
        appends.note_lookup(INO, 2);
        assert_eq!(
            [1, 2].map(|t| at_end(&mut appends, t)),
            [AtOffset, Ambiguous]
        );
        appends.note_truncation(INO, 2);
        assert_eq!(at_end(&mut appends, 2), AtOffset);
        appends.note_lookup(INO, 2);
        assert_eq!(at_end(&mut appends, 2), Ambiguous, "opened again");
        appends.note_open(INO, 2, true);
        assert_eq!([1, 2].map(|t| at_end(&mut appends, t)), [Ambiguous, AtEnd]);
        appends.note_lookup(INO, 3);
        assert_eq!(at_end(&mut appends, 3), Ambiguous, "the GETATTR of open");
        appends.note_lookup(INO, 3);
        appends.note_size(INO, 3, 0);
        assert_eq!(at_end(&mut appends, 3), AtEnd, "the one after it");
    }
}
