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

//! Remembers the guards of SQLite databases that another mount has asked for, on any node.
//!
//! A request for a guard leaves the queue after a second, and SQLite makes a new one later.  So the
//! queue alone does not show that a long transaction is blocking another mount.

use super::Mounts;
use crate::env::clock::Instant;
use crate::fs::lock::{self, Lock};
use crate::util::Mutex;
use common::fs::{InodeNo, SessionId};
use common::lock::LockRange;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After this long without a request, nobody counts as waiting for the guard.
const WANTED_FOR: Duration = Duration::from_secs(60);
/// The most recalls that are remembered.  The one that was repeated least recently makes room.
const RECALLS_MAX: usize = 1024;

/// The session and the mount that hold a guard.
type Holder = (SessionId, u64);

struct Recall {
    /// The fencing number of the guard.  A mount that has yielded gets a new one.
    fence: u64,
    first: Instant,
    last: Instant,
}

impl Recall {
    fn is_recent(&self) -> bool {
        self.last.elapsed() < WANTED_FOR
    }
}

#[derive(Default)]
pub struct GuardRecalls(Mutex<BTreeMap<(InodeNo, Holder), Recall>>);

/// The session and mount that hold `held`, if it is the guard of an SQLite database: the lock that
/// a mount gives up when another one waits for it.
fn guard_holder(held: &Lock) -> Option<Holder> {
    let is_yielded = held.is_guard() && held.range.overlaps(&LockRange::WAL_GUARD);
    is_yielded.then_some((held.owner.session, held.owner.mount))
}

impl GuardRecalls {
    /// The SQLite write-ahead logs whose guard lock another mount has asked for within
    /// `WANTED_FOR`.
    pub fn inodes(&self) -> BTreeSet<InodeNo> {
        let recalls = self.0.lock();
        let recent = recalls.iter().filter(|(_, recall)| recall.is_recent());
        recent.map(|((ino, _), _)| *ino).collect()
    }

    /// For how long another mount has wanted the lock `held` on `ino`, if that is a guard.
    pub fn age(&self, ino: InodeNo, held: &Lock) -> Option<Duration> {
        let recalls = self.0.lock();
        let recall = recalls.get(&(ino, guard_holder(held)?))?;
        (recall.fence == held.index && recall.is_recent()).then(|| recall.first.elapsed())
    }

    /// Records a request for the guard that `holder` has on `ino` with this fencing number.  A
    /// repeated request keeps the time of the first, so that `age` shows the entire wait.
    fn note(&self, ino: InodeNo, holder: Holder, fence: u64) {
        let mut recalls = self.0.lock();
        let last = Instant::now();
        let earlier = recalls.remove(&(ino, holder));
        let earlier = earlier.filter(|recall| recall.fence == fence && recall.is_recent());
        let first = earlier.map_or(last, |recall| recall.first);
        if recalls.len() >= RECALLS_MAX {
            let oldest = recalls.iter().min_by_key(|(_, recall)| recall.last);
            if let Some((&key, _)) = oldest {
                recalls.remove(&key);
            }
        }
        recalls.insert((ino, holder), Recall { fence, first, last });
    }
}

impl Mounts {
    /// Records that the log entry at `index` asks `holder` to give up its lock on the SQLite
    /// write-ahead log `ino`, so that a long wait for it can be reported.
    pub(super) fn note_guard_recall(&self, ino: InodeNo, holder: Holder, index: u64) {
        let locks = lock::get(&self.store.meta().read(), ino).unwrap_or_default();
        // The store can be ahead of this entry, and then have a guard that nobody has asked for.
        let is_recalled = |held: &&Lock| guard_holder(held) == Some(holder) && held.index <= index;
        if let Some(guard) = locks.held.iter().find(is_recalled) {
            self.guard_recalls.note(ino, holder, guard.index);
        }
    }
}
