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

//! Sends the new attributes of a directory along with its invalidation, if the mount is using it.
//! The kernel asks for them at each path that leads through a directory that other nodes change.

use super::Client;
use crate::env::clock::Instant;
use crate::fs::Change;
use crate::fs::inode_set::InodeSet;
use crate::store::state_machine::Applied;
use crate::util::Mutex;
use common::fs::InodeNo;
use common::msg::RaftdToFused;
use std::time::Duration;

/// A directory is in use for this long after a request for its attributes.  After that, fused
/// has to ask again.
const USED_FOR: Duration = Duration::from_millis(200);
const SLOTS: usize = 16;

/// Some directories in use, by mount-local number, each with the end of its use.
#[derive(Default)]
pub(super) struct UsedDirs(Mutex<Vec<(InodeNo, Instant)>>);

impl UsedDirs {
    /// Marks `dir` as in use for `USED_FOR`, unless `SLOTS` other directories are.
    pub fn note(&self, dir: InodeNo) {
        let mut dirs = self.0.lock();
        let now = Instant::now();
        dirs.retain(|(ino, until)| *ino != dir && now < *until);
        if dirs.len() < SLOTS {
            dirs.push((dir, now + USED_FOR));
        }
    }

    fn contains(&self, dir: InodeNo) -> bool {
        self.0
            .lock()
            .iter()
            .any(|(ino, until)| *ino == dir && Instant::now() < *until)
    }
}

impl Client {
    /// Queues for fused the new attributes of the directories that another client's entry has
    /// changed, if this mount is using them; that saves it a request.  Call it after queuing the
    /// invalidations.
    pub(super) fn queue_dir_attrs(&self, applied: &Applied) {
        // Speculative changes would not be as of this index.
        if self.mounts.ahead.is_enabled() {
            return;
        }
        let index = applied.index;
        let dirs = InodeSet::of(applied.changes.iter().filter_map(|change| match change {
            Change::Entry { parent, .. } => Some(*parent),
            _ => None,
        }));
        for ino in dirs.inodes() {
            let is_used = self
                .to_local_ino(ino)
                .is_some_and(|dir| self.used_dirs.contains(dir));
            if let Some(Ok(attr)) = is_used.then(|| self.getattr_global(ino)) {
                self.control
                    .queue_reply(&RaftdToFused::DirAttr { attr, index });
            }
        }
    }
}
