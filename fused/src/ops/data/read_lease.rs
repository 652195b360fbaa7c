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

//! Opens files and reports missing names under a read lease, without a request to raftd.
//!
//! raftd shares its lease with a read-heavy mount.  fused then caches the responses to read-only
//! opens, and reuses them for files that the lease covers and that have had no invalidation.
//! One thread sweeps that cache and the pins of lookups.

use super::open_cache::OpenedFile;
use crate::ops::{Ops, State};
use crate::state::read_lease::ReadLease;
use crate::util::{lock, spawn, wait};
use common::fs::InodeNo;
use common::msg::{FsOp, FusedToRaftd, Kernel};
use common::timing::OVERHANG;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often cache entries are dropped.  The space of a removed file is free only after that.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// Opens are still cached this long after a lease has expired, since another is likely to follow.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);

// raftd learns of the reads under a share before it ends, and so shares the next lease too.
const _: () = assert!(SWEEP_INTERVAL.as_millis() < OVERHANG.as_millis());

impl State {
    /// Stores the read lease that raftd has sent.  Without the `pipe`, which shows whether raftd
    /// still upholds the lease, the mount has none.
    pub(in crate::ops) fn set_read_lease(
        &mut self,
        until: Duration,
        except: Vec<Range<u64>>,
        pipe: Option<OwnedFd>,
    ) {
        let next = self.inflight.next_id();
        self.read_lease = pipe.map(|pipe| ReadLease::new(until, except, pipe, next));
    }

    /// Whether the sweeping thread has work: reads to report, cached opens, or pins of lookups.
    fn uses_read_lease(&self) -> bool {
        self.data.leased_reads > 0 || !self.data.open_cache.is_empty() || self.names.pin_count() > 0
    }

    /// Whether a read lease is held, or is likely to be renewed.
    fn expects_read_lease(&self) -> bool {
        let lease = self.read_lease.as_ref();
        lease.is_some_and(|lease| lease.expired_for() <= RENEWAL_WAIT)
    }
}

/// Starts the thread that sweeps the cache, and that keeps raftd's counters right.
pub(in crate::ops) fn start(ops: &Arc<Ops>) {
    let ops = ops.clone();
    spawn("read lease", move || {
        loop {
            let mut state = lock(&ops.state);
            while !state.uses_read_lease() {
                state = wait(&ops.read_lease_used, state);
            }
            drop(state);
            std::thread::sleep(SWEEP_INTERVAL);
            ops.sweep_open_cache();
        }
    });
}

impl Ops {
    /// Releases the cached opens and the pins of lookups that are outdated or unused.  Also tells
    /// raftd how many reads and opens fused has served without it, if there is anything new.
    fn sweep_open_cache(&self) {
        let mut state = lock(&self.state);
        let mut dropped = state.data.open_cache.sweep(Instant::now());
        let may_cache = self.mount.dirty || state.expects_read_lease();
        dropped.extend(state.sweep_lookup_pins(may_cache));
        let reads = std::mem::take(&mut state.data.leased_reads);
        let unpinned_opens =
            state.data.open_cache.unpinned_opens() - state.names.pin_count() as i64;
        let reported = state.data.reported_unpinned.replace(unpinned_opens);
        drop(state);
        for ino in dropped {
            self.send_oneway(FsOp::Release { ino });
        }
        if reads > 0 || reported != Some(unpinned_opens) {
            self.control.send(&FusedToRaftd::LeaseUse {
                reads,
                unpinned_opens,
            });
        }
    }

    /// Wakes the sweeping thread if it is idle.  Call this under the lock, before adding the work
    /// that makes `uses_read_lease` true.
    pub(in crate::ops) fn wake_sweeper(&self, state: &State) {
        if !state.uses_read_lease() {
            self.read_lease_used.notify_one();
        }
    }

    /// Counts an open or lookup that was served without a request, for the next report to raftd.
    pub(in crate::ops) fn count_leased_read(&self, state: &mut State) {
        self.wake_sweeper(state);
        state.data.leased_reads = state.data.leased_reads.saturating_add(1);
    }

    /// Opens `ino` for reading, if that needs no request.
    pub(in crate::ops) fn open_cached(
        &self,
        state: &mut State,
        ino: InodeNo,
    ) -> Option<OpenedFile> {
        let lease = state.read_lease.as_ref()?;
        let is_leased = || !state.inodes.has_pending(ino) && lease.covers(&[ino]);
        let file = state.data.open_cache.open(ino, is_leased)?;
        self.count_leased_read(state);
        Some(file)
    }

    /// Whether `name` is known to be missing under a read lease, so that its lookup needs no
    /// request.  A true result is also counted as a read under that lease.
    pub(in crate::ops) fn is_missing(&self, state: &mut State, dir: InodeNo, name: &[u8]) -> bool {
        let lease = state.read_lease.as_ref();
        let is_missing =
            state.names.is_missing(dir, name) && lease.is_some_and(|it| it.covers(&[dir]));
        if is_missing {
            self.count_leased_read(state);
        }
        is_missing
    }

    /// Offers `data`, read from the start of `ino` as of log `index`, to the open cache, which
    /// keeps it if it is a whole small file.  Only OpenBSD needs this, since Linux has its page
    /// cache.
    pub(in crate::ops) fn cache_small_file(&self, ino: InodeNo, data: &[u8], index: u64) {
        let mut state = lock(&self.state);
        let may_be_stale =
            state.inodes.has_pending(ino) || state.changes.inode_changed_since(ino, index);
        if state.kernel == Kernel::OpenBsd && !may_be_stale {
            state.data.open_cache.set_data(ino, data, index);
        }
    }

    /// Caches raftd's response to an open for reading, unless a change has overtaken it.
    pub(in crate::ops) fn cache_open(&self, state: &mut State, file: &OpenedFile) {
        let ino = file.attr.ino;
        let index = file.index;
        if !state.expects_read_lease() {
            return;
        }
        let inode = state.inodes.get(ino);
        let is_newest = inode.is_some_and(|inode| inode.is_newest(index) && !inode.has_pending());
        if is_newest && !state.changes.inode_changed_since(ino, index) {
            self.wake_sweeper(state);
            state.data.open_cache.insert(file);
        }
    }
}
