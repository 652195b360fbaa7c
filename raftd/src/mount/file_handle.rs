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

//! Resolves file handles, as NFS servers and open_by_handle_at(2) use them.
//!
//! A handle holds an inode number, which is the same on all nodes and never reused.  If the kernel
//! does not have that inode, it looks up "." in it.  Anyone can guess a number, so a mount of a
//! subtree first checks that the inode is inside.  A directory records its parent, but a file does
//! not: the subtree is searched, and all its files are remembered for the next handles.  A search
//! that does not find its file delays the next one, which limits the cost of guessed handles.

use super::{Client, FsResult};
use crate::env::clock::{Instant, sleep, timeout_at};
use crate::env::task::{block_in_place, spawn};
use crate::fs::inode_set::InodeSet;
use crate::fs::{dirent, inode, superblock};
use crate::store::fs_error;
use crate::util::Mutex;
use common::fs::{Attr, Cookie, FsError, InodeNo, ReqId, S_IFDIR};
use common::msg::FsOp;
use std::collections::HashMap;
use std::sync::Arc;

/// The bytes of directory entries that a search reads under one lock, which blocks apply.
const SEARCH_STEP: usize = 32768;
/// The pause after an unsuccessful search, as a multiple of its duration.  Such searches thus take
/// at most a tenth of the time of one thread for each mount.
const PAUSE_FACTOR: u32 = 9;

/// The files that the last search of a subtree has found.
#[derive(Default)]
pub(super) struct SubtreeFiles {
    last: Mutex<Search>,
    /// The earliest start of the next search.  Locked during a search and the pause before it.
    next_start: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Search {
    /// The applied index at its start.
    index: u64,
    /// Bit `ino % 64` of the word `ino / 64` is set for each file.
    found: HashMap<u64, u64>,
}

impl Search {
    fn has(&self, InodeNo(ino): InodeNo) -> bool {
        let word = self.found.get(&(ino / 64));
        word.is_some_and(|word| word >> (ino % 64) & 1 != 0)
    }
}

impl SubtreeFiles {
    /// Whether the last search of the subtree has found `ino`.  None if a new search is needed: it
    /// has not found `ino`, but began before log `index`.
    fn cached(&self, ino: InodeNo, index: u64) -> Option<bool> {
        let last = self.last.lock();
        (last.has(ino) || last.index >= index).then(|| last.has(ino))
    }

    /// Whether `ino` is in the subtree as of `index`.  One `search` serves all waiting callers.
    async fn contains(
        &self,
        ino: InodeNo,
        index: u64,
        search: impl FnOnce() -> FsResult<Search>,
    ) -> FsResult<bool> {
        if let Some(is_inside) = self.cached(ino, index) {
            return Ok(is_inside);
        }
        let mut next_start = self.next_start.lock().await;
        if let Some(is_inside) = self.cached(ino, index) {
            return Ok(is_inside);
        }
        if let Some(at) = *next_start {
            sleep(at.saturating_duration_since(Instant::now())).await;
        }
        let started = Instant::now();
        let result = search();
        let is_inside = result.as_ref().is_ok_and(|found| found.has(ino));
        *next_start = (!is_inside).then(|| Instant::now() + PAUSE_FACTOR * started.elapsed());
        *self.last.lock() = result?;
        Ok(is_inside)
    }
}

impl Client {
    /// Serves the lookup of "." in `ino`, by which the kernel resolves an NFS file handle.  The
    /// handle may be from another node or guessed, so an unknown inode is first checked to be in
    /// this mount.
    pub(super) async fn serve_handle(self: Arc<Self>, id: ReqId, ino: InodeNo, deadline: Instant) {
        let is_given = self.known.lock().is_recorded(ino);
        if !is_given && ino != InodeNo::ROOT {
            if let Err(e) = self.check_handle(id, ino, deadline).await {
                return self.reply(id, 0, Err(e));
            }
            self.known.lock().add(ino);
        }
        let parent = ino;
        let name = b".".to_vec();
        self.serve_read(id, FsOp::Lookup { parent, name }, deadline);
    }

    /// The attributes of the global inode of a handle.  A removed one is stale unless it is open.
    pub(super) fn handle_attr(&self, ino: InodeNo) -> FsResult<Attr> {
        let attr = inode::getattr(&self.mounts.view(), ino).map_err(fs_error)?;
        let exists = attr.nlink > 0 || self.has_open(ino);
        exists.then_some(attr).ok_or(FsError::Stale)
    }

    /// Fails with `Stale` unless `ino` exists below the root of this mount.
    async fn check_handle(self: &Arc<Self>, id: ReqId, ino: InodeNo, end: Instant) -> FsResult<()> {
        // Any directory above `ino` may have been moved into a subtree.
        let scope = if self.root() == Some(InodeNo::ROOT) {
            InodeSet::of([ino])
        } else {
            InodeSet::all()
        };
        self.pass_barrier(id, &scope, end).await?;
        let attr = self.handle_attr(ino)?;
        let root = self.to_global_ino(InodeNo::ROOT)?;
        let is_inside = if root == InodeNo::ROOT {
            true
        } else if attr.is_dir() {
            let v = self.mounts.view();
            let inodes = superblock::load(&v).map_err(fs_error)?.used_inodes;
            dirent::is_within(&v, ino, root, inodes).map_err(fs_error)?
        } else {
            // In a task, so that a search that outlasts this request still serves the next.
            let search = spawn(self.clone().contains_file(root, ino, self.applied()));
            let found = timeout_at(end, search).await;
            found.ok().and_then(Result::ok).ok_or(FsError::TimedOut)??
        };
        is_inside.then_some(()).ok_or(FsError::Stale)
    }

    /// Whether a search of `root` finds `ino`.  It is repeated if the last one began before `index`.
    async fn contains_file(
        self: Arc<Self>,
        root: InodeNo,
        ino: InodeNo,
        index: u64,
    ) -> FsResult<bool> {
        let search = || block_in_place(|| self.search_subtree(root));
        self.subtree_files.contains(ino, index, search).await
    }

    /// Finds all inodes below `root` that are not directories.  Reads the directories in small
    /// batches, because holding the metadata lock blocks apply.
    fn search_subtree(&self, root: InodeNo) -> FsResult<Search> {
        let index = self.applied();
        let mut found = HashMap::new();
        let mut todo = vec![(root, dirent::DOTDOT)];
        while let Some((dir, after)) = todo.pop() {
            let listed = dirent::readdir(&self.mounts.view(), dir, after, SEARCH_STEP, false);
            let (entries, is_end) = match listed.map_err(fs_error) {
                Err(FsError::Stale) => continue,
                listed => listed?,
            };
            let next: Option<Cookie> = entries.last().map(|entry| entry.next);
            todo.extend(next.filter(|_| !is_end).map(|next| (dir, next)));
            for entry in entries {
                match entry.kind {
                    S_IFDIR => todo.push((entry.ino, dirent::DOTDOT)),
                    _ => *found.entry(entry.ino.0 / 64).or_default() |= 1 << (entry.ino.0 % 64),
                }
            }
        }
        Ok(Search { index, found })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::clock::sleep_blocking;
    use futures_util::FutureExt;
    use std::time::Duration;

    const SEARCH_TIME: Duration = Duration::from_millis(5);
    const INSIDE: InodeNo = InodeNo(2);
    const OUTSIDE: InodeNo = InodeNo(3);

    fn search(index: u64) -> FsResult<Search> {
        sleep_blocking(SEARCH_TIME);
        let found = HashMap::from([(0, 1 << INSIDE.0)]);
        Ok(Search { index, found })
    }

    #[tokio::test]
    async fn only_an_unsuccessful_search_delays_the_next() {
        let files = SubtreeFiles::default();
        assert_eq!(files.contains(INSIDE, 1, || search(1)).await, Ok(true));
        let started = Instant::now();
        let first = files.contains(OUTSIDE, 2, || search(2));
        assert_eq!(first.now_or_never(), Some(Ok(false)));
        let results = tokio::join!(
            files.contains(OUTSIDE, 3, || search(4)),
            files.contains(OUTSIDE, 4, || panic!("the search is not shared")),
            async { files.contains(INSIDE, 5, || search(5)).now_or_never() },
        );
        assert_eq!(results, (Ok(false), Ok(false), Some(Ok(true))));
        // A lower bound holds under any load.
        assert!(started.elapsed() >= 10 * SEARCH_TIME);
    }
}
