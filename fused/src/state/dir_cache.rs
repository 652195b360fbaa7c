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

//! The attributes of the directories that this mount has recently changed.
//!
//! Linux drops a directory's attributes whenever it adds or removes a name, and asks for them
//! before the next change.  raftd's response already has them, so that GETATTR is served from here.

use common::fs::{Attr, InodeNo};
use common::msg::FsOp;
use std::collections::HashMap;

/// The limit on cached directories; more than programs usually change at a time.
const DIRS_MAX: usize = 256;

#[derive(Default)]
pub struct DirCache {
    /// The attributes after the last local change, and its index.
    attrs: HashMap<InodeNo, (Attr, u64)>,
    writers: HashMap<InodeNo, LastWriter>,
    changes: u64,
}

/// The thread that last changed a directory.  It may not have processed its reply yet.
#[derive(Default)]
struct LastWriter {
    pid: u32,
    /// The sequence number of the change.
    number: u64,
    /// The directory's version after the change, until a GETATTR has returned it.
    version: Option<u64>,
    /// Other threads read the attributes too, and may be as slow to process an older reply.
    is_shared: bool,
}

impl DirCache {
    /// Drops the entries that this mount's `op` may have changed, and stores `dirs`, as of `index`.
    pub fn update(&mut self, op: &FsOp, dirs: Vec<Attr>, index: u64) {
        match op {
            FsOp::Create { parent, .. }
            | FsOp::Mknod { parent, .. }
            | FsOp::Mkdir { parent, .. }
            | FsOp::Symlink { parent, .. }
            | FsOp::Link { parent, .. }
            | FsOp::Unlink { parent, .. } => self.forget(*parent),
            // An rmdir or a rename may have changed any cached directory.
            _ => self.attrs.clear(),
        }
        if self.attrs.len() >= DIRS_MAX {
            self.attrs.clear();
        }
        let known = dirs.into_iter().map(|attr| (attr.ino, (attr, index)));
        self.attrs.extend(known);
    }

    /// Records thread `pid` as the last to change `dirs`, just before it gets its reply.
    pub fn record_writer(&mut self, pid: u32, dirs: &[Attr]) {
        if self.writers.len() >= DIRS_MAX {
            // Keep the most recent writers.  One change adds at most two entries.
            let old = self.changes.saturating_sub(DIRS_MAX as u64 / 4);
            self.writers.retain(|_, writer| writer.number > old);
        }
        self.changes += 1;
        for dir in dirs {
            let writer = self.writers.entry(dir.ino).or_default();
            (writer.pid, writer.version) = (pid, Some(dir.data_version));
            writer.number = self.changes;
        }
    }

    /// Whether Linux's cached attributes of a directory must be invalidated before `attr` is sent
    /// to thread `pid`.  True for the first GETATTR that shows a local change, if threads other
    /// than the writer have asked too.  Linux drops the old attributes only when the writer runs
    /// again, and may not cache this reply, so the next stat(2) could go back in time.
    pub fn overtakes_writer(&mut self, pid: u32, attr: &Attr) -> bool {
        let Some(writer) = self.writers.get_mut(&attr.ino) else {
            return false;
        };
        let is_other_process = writer.pid != pid;
        writer.is_shared |= is_other_process;
        let first = writer.version.take_if(|v| attr.data_version >= *v);
        first.is_some() && std::mem::replace(&mut writer.is_shared, is_other_process)
    }

    /// The cached attributes of a directory, and their index.
    pub fn get(&self, ino: InodeNo) -> Option<(Attr, u64)> {
        self.attrs.get(&ino).cloned()
    }

    pub fn forget(&mut self, ino: InodeNo) {
        self.attrs.remove(&ino);
    }

    pub fn clear(&mut self) {
        *self = DirCache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: InodeNo = InodeNo(2);

    fn attr(ino: InodeNo, nlink: u32) -> Attr {
        Attr {
            ino,
            nlink,
            ..Attr::default()
        }
    }

    #[test]
    fn recent_writers_survive_eviction() {
        let mut dirs = DirCache::default();
        let dir = |n| attr(InodeNo(n), 2);
        dirs.record_writer(1, &[dir(0)]);
        for n in 1..3 * DIRS_MAX as u64 {
            dirs.record_writer(1, &[dir(n)]);
            assert!(dirs.overtakes_writer(2, &dir(n - 1)));
        }
        assert!(dirs.writers.len() <= DIRS_MAX);
    }

    #[test]
    fn caches_attrs_of_the_last_change() {
        let mkdir = FsOp::Mkdir {
            parent: DIR,
            name: b"x".to_vec(),
            mode: 0,
            umask: 0,
        };
        let mut dirs = DirCache::default();
        dirs.update(&mkdir, vec![attr(DIR, 3)], 5);
        assert_eq!(dirs.get(DIR), Some((attr(DIR, 3), 5)));
        dirs.update(&mkdir, vec![attr(DIR, 4)], 5);
        assert_eq!(dirs.get(DIR), Some((attr(DIR, 4), 5)));
        dirs.update(&mkdir, vec![], 6);
        assert_eq!(dirs.get(DIR), None, "no attributes in the response");
        dirs.update(&mkdir, vec![attr(DIR, 5)], 7);
        let rmdir = FsOp::Rmdir {
            parent: InodeNo(9),
            name: b"x".to_vec(),
        };
        dirs.update(&rmdir, vec![attr(InodeNo(9), 2)], 8);
        assert_eq!(dirs.get(DIR), None, "it may be the removed one");
        assert!(dirs.get(InodeNo(9)).is_some());
    }

    #[test]
    fn getattr_overtakes_the_writer() {
        let [old, new] = [1, 2].map(|data_version| Attr {
            data_version,
            ..attr(DIR, 2)
        });
        let mut dirs = DirCache::default();
        for (first, overtakes) in [(7, false), (8, true), (7, true), (7, false)] {
            dirs.record_writer(7, std::slice::from_ref(&new));
            assert!(!dirs.overtakes_writer(first, &old));
            assert_eq!(dirs.overtakes_writer(first, &new), overtakes);
            assert!(!dirs.overtakes_writer(first, &new), "once is enough");
        }
    }
}
