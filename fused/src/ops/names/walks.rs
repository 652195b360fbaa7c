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

//! The four cases in which the reply to a thread depends on its previous one.
//!
//! - Without a quorum a name is resolved in the local state, because stat(2) must work.  The path
//!   is then *unverified*.  If the quorum returns during the call, it must open or change nothing.
//! - A call that has found a file may open it although it was removed since.  An open by file
//!   handle, which has no LOOKUP, may not.
//! - A call whose directory is removed meanwhile gets ESTALE, since its path may now lead to
//!   another.  Linux repeats a call only once, so the second time it gets ENOENT.
//! - On OpenBSD, a rename that can hang is recognized by its lookups (openbsd/self_move.rs).

use super::openbsd::self_move::RenameWalk;
use crate::ops::errno::errno;
use crate::ops::{Ops, State};
use crate::util::lock;
use common::fs::{FsError, InodeNo};
use common::msg::Kernel;
use nix::errno::Errno;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// How long a path stays unverified, not counting the time that its thread waits for raftd.
const UNVERIFIED_TIME: Duration = Duration::from_secs(1);
/// At least this many threads are remembered.
const THREADS_MAX: usize = 4096;

#[derive(Default)]
pub struct Walk {
    pub found: Option<InodeNo>,
    /// The lookup has failed with this error, and `found` is only what the kernel had before.
    pub error: Option<Errno>,
    unverified_until: Option<Instant>,
    pub(super) rename: RenameWalk,
}

impl Walk {
    /// Whether, at time `at`, the thread's path counts as resolved without a lease or read barrier,
    /// so that it may be outdated.
    fn is_unverified(&self, at: Instant) -> bool {
        self.unverified_until.is_some_and(|until| at < until)
    }
}

#[derive(Default)]
pub struct Walks {
    recent: HashMap<u32, Walk>,
    older: HashMap<u32, Walk>,
    /// The threads whose last change of a name has got ESTALE.
    retrying: HashSet<u32>,
}

impl Walks {
    pub(super) fn get(&mut self, pid: u32) -> Option<&mut Walk> {
        self.recent
            .get_mut(&pid)
            .or_else(|| self.older.get_mut(&pid))
    }

    /// The record of thread `pid`, which is created if necessary and then counts as recent.
    pub(super) fn entry(&mut self, pid: u32) -> &mut Walk {
        let older = self.older.remove(&pid);
        if self.recent.len() >= THREADS_MAX && !self.recent.contains_key(&pid) {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.entry(pid).or_insert(older.unwrap_or_default())
    }

    /// Records that a change of a name by thread `pid` gets ESTALE.
    pub fn note_retry(&mut self, pid: u32) {
        if self.retrying.len() >= THREADS_MAX {
            self.retrying.clear();
        }
        self.retrying.insert(pid);
    }

    /// Records a LOOKUP on OpenBSD, which cannot repeat a call.  One in the root begins a new path.
    pub fn note_resolved(&mut self, pid: u32, parent: InodeNo, is_verified: bool) {
        let walk = self.note_lookup(pid, is_verified);
        if is_verified && parent == InodeNo::ROOT {
            walk.unverified_until = None;
        }
    }

    /// Starts the record of a new LOOKUP by thread `pid`, and returns it for the caller to fill in.
    /// Unless a lease or read barrier has verified the lookup, the thread's path counts as
    /// unverified for `UNVERIFIED_TIME`; a verified one does not end that time.
    pub fn note_lookup(&mut self, pid: u32, is_verified: bool) -> &mut Walk {
        let walk = self.entry(pid);
        walk.found = None;
        walk.error = None;
        if !is_verified {
            walk.unverified_until = Some(Instant::now() + UNVERIFIED_TIME);
        }
        walk
    }
}

impl State {
    /// Extends the time for which the path of thread `pid` counts as unverified by its wait for
    /// raftd since `began`, so that a slow response does not let that time run out.
    pub(in crate::ops) fn note_walk_wait(&mut self, pid: u32, began: Instant) {
        let walk = self.names.walks.get(pid);
        if let Some(walk) = walk.filter(|walk| walk.is_unverified(began)) {
            walk.unverified_until = walk.unverified_until.map(|until| until + began.elapsed());
        }
    }

    /// Takes the error of a LOOKUP of `ino` that thread `pid` has just made, and that was answered
    /// with placeholder attributes (`reply_unanswered`).  The thread's GETATTR reports it instead.
    pub(in crate::ops) fn take_lookup_error(&mut self, pid: u32, ino: InodeNo) -> Option<Errno> {
        let walk = self.names.walks.get(pid)?;
        let has_failed = walk.error.is_some() && walk.found == Some(ino);
        (has_failed && walk.is_unverified(Instant::now())).then(|| std::mem::take(walk).error)?
    }

    /// Whether the last LOOKUP of thread `pid` may have found `ino`.
    pub(in crate::ops) fn may_have_found(&mut self, pid: u32, ino: InodeNo) -> bool {
        match self.names.walks.get(pid) {
            Some(walk) => walk.found == Some(ino) || pid == 0,
            None => self.inodes.get(ino).is_some_and(|it| it.is_inherited()),
        }
    }
}

impl Ops {
    /// Converts the `result` of thread `pid`'s change of a name to an errno.  `Stale` becomes
    /// ESTALE, which makes Linux walk the path again and repeat the call.  It does so only once, so
    /// a second `Stale` in a row, or one on OpenBSD, becomes `last`.
    pub(super) fn retry_stale_once<T>(
        &self,
        pid: u32,
        result: Result<T, FsError>,
        last: Errno,
    ) -> Result<T, Errno> {
        let state = &mut *lock(&self.state);
        let walks = &mut state.names.walks;
        let may_retry = !walks.retrying.remove(&pid) && pid != 0 && state.kernel == Kernel::Linux;
        result.map_err(|e| match e {
            FsError::Stale if may_retry => {
                walks.note_retry(pid);
                Errno::ESTALE
            }
            FsError::Stale => last,
            e => errno(e),
        })
    }

    /// Call this before thread `pid` opens or changes what it has looked up.  Fails if its path is
    /// unverified: with `error` while there is no quorum.  ESTALE makes Linux walk the path again.
    /// `changed` is an inode that the call may instead have named by a descriptor.
    pub fn end_walk(&self, pid: u32, changed: Option<InodeNo>, error: Errno) -> Result<(), Errno> {
        let state = &mut *lock(&self.state);
        let Some(walk) = state.names.walks.get(pid).map(std::mem::take) else {
            return Ok(());
        };
        if changed.is_some_and(|ino| {
            walk.found.is_some_and(|found| found != ino) && state.may_be_open(ino)
        }) {
            return Ok(());
        }
        match state.kernel {
            _ if !walk.is_unverified(Instant::now()) => Ok(()),
            _ if !state.waits_for_quorum(&self.mount) => Err(error),
            Kernel::Linux => {
                state.names.gates.moves.note_retry(pid);
                Err(walk.error.unwrap_or(Errno::ESTALE))
            }
            Kernel::OpenBsd => Err(Errno::EIO),
        }
    }
}
