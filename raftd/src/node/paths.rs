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

//! Finds the paths of inodes for dfsctl top and health, on a node that may be busy.
//!
//! A file does not record its names.  The first step tries earlier results and the directories among
//! the inodes, where most busy files were looked up or created.  Only the second step scans the entire
//! file system.  The steps have separate locks, so a long scan withholds no path that is easy to find.

use crate::env::clock::{Instant, sleep_blocking, timeout};
use crate::env::task::spawn_blocking;
use crate::fs::path::{Paths, Search};
use crate::fs::{dirent, inode};
use crate::meta::Meta;
use crate::store::Store;
use crate::util::Mutex;
use common::fs::InodeNo;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// After this time the remaining inodes get no paths.  A running step continues, for the next query.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Apply waits for each batch of a scan.  So after this much work, a scan rests `REST` times as long.
const SLICE: Duration = Duration::from_millis(5);
const REST: u32 = 3;
const CACHED_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct PathFinder {
    /// The results of earlier searches.  They may be out of date.
    cache: Mutex<Paths>,
    nearby: Arc<tokio::sync::Mutex<()>>,
    everywhere: Arc<tokio::sync::Mutex<()>>,
}

impl PathFinder {
    /// The paths of `inodes` that are found within `TIMEOUT`.
    pub async fn find(self: &Arc<Self>, store: Arc<Store>, inodes: BTreeSet<InodeNo>) -> Paths {
        let query = Arc::new(PathQuery {
            finder: self.clone(),
            store,
            found: Mutex::default(),
        });
        if !inodes.is_empty() {
            // After a timeout, the paths found so far are the result.
            let _ = timeout(TIMEOUT, query.clone().run(inodes)).await;
        }
        let found = query.found.lock();
        found.clone()
    }
}

struct PathQuery {
    finder: Arc<PathFinder>,
    store: Arc<Store>,
    found: Mutex<Paths>,
}

impl PathQuery {
    /// Searches for the paths of `inodes`: first nearby, and then, for those that remain, in the
    /// entire file system.  Each step runs on another thread, for one query at a time.
    async fn run(self: Arc<Self>, inodes: BTreeSet<InodeNo>) {
        let guard = self.finder.nearby.clone().lock_owned().await;
        let query = self.clone();
        let first = spawn_blocking(move || {
            let _guard = guard;
            query.search_nearby(inodes)
        });
        let mut files = first.await.unwrap_or_default();
        if files.is_empty() {
            return;
        }
        let guard = self.finder.everywhere.clone().lock_owned().await;
        let second = spawn_blocking(move || {
            let _guard = guard;
            // The previous scan may have found them meanwhile.
            files.retain(|ino| !self.add_cached(*ino));
            self.add(paced_search(self.store.meta()).everywhere(&files));
        });
        let _ = second.await;
    }

    /// Finds the paths that need no full scan: cached ones, those of the directories among
    /// `inodes`, and those of the files in these directories.  Returns the files that have their
    /// names elsewhere.
    fn search_nearby(&self, mut inodes: BTreeSet<InodeNo>) -> BTreeSet<InodeNo> {
        let meta = self.store.meta();
        let attr = |ino: &InodeNo| inode::getattr(&meta.read(), *ino).ok();
        let is_dir = |ino: &InodeNo| attr(ino).is_some_and(|it| it.is_dir());
        let is_linked = |ino: &InodeNo| attr(ino).is_some_and(|it| it.nlink > 0);
        let dirs: Vec<InodeNo> = inodes.iter().copied().filter(is_dir).collect();
        inodes.retain(|ino| is_linked(ino) && !self.add_cached(*ino));
        let mut search = paced_search(meta);
        for dir in &dirs {
            if inodes.remove(dir) {
                self.add(Paths::from_iter(search.path(*dir).map(|path| (*dir, path))));
            }
        }
        let found = search.in_directories(&dirs, &inodes);
        inodes.retain(|ino| !found.contains_key(ino) && is_linked(ino));
        self.add(found);
        inodes
    }

    /// Adds the cached path of `ino` to the result.  Returns false if there is none that still
    /// leads to it.
    fn add_cached(&self, ino: InodeNo) -> bool {
        let Some(path) = self.finder.cache.lock().get(&ino).cloned() else {
            return false;
        };
        let end = dirent::walk(&self.store.meta().read(), InodeNo::ROOT, &path).ok();
        if end == Some(ino) {
            self.found.lock().insert(ino, path);
        }
        end == Some(ino)
    }

    /// Adds `paths` to the result and to the cache.  A full cache keeps only this query's results.
    fn add(&self, paths: Paths) {
        let mut found = self.found.lock();
        let mut cache = self.finder.cache.lock();
        if cache.len() + paths.len() > CACHED_MAX {
            (*cache).clone_from(&found);
        }
        cache.extend(paths.clone());
        found.extend(paths);
    }
}

/// A path search that sleeps after every `SLICE` of work, so that it does not starve apply.
fn paced_search(meta: &Meta) -> Search<'_, impl FnMut()> {
    let mut began = Instant::now();
    Search::new(meta, move || {
        let worked = began.elapsed();
        if worked >= SLICE {
            sleep_blocking(TIMEOUT.min(worked * REST));
            began = Instant::now();
        }
    })
}
