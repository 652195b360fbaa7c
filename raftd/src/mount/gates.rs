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

//! Recalls names and attributes from a mount: from Linux, or on OpenBSD from fused's own cache.
//!
//! Linux uses no name in a directory without that directory's attributes, its *gate*
//! (fused/src/ops/names/linux/gate.rs).  So it is enough that the gates are closed when the lease ends.
//! Most gates have a long TTL too, and raftd closes them through its own descriptor of the mount.
//! It also does so if fused does not confirm a recall.  fstat(2) passes no gate, so the attributes of
//! open files are closed likewise.

use super::Client;
use crate::env::clock::{sleep, timeout};
use crate::env::task::{block_in_place, spawn};
use crate::metrics::{LEASE_RECALLS, LEASE_WAITS};
use crate::peer::wire::LeaseScope;
use crate::raft::read_lease::{Holder, RENEW_AT, Release, now};
use crate::util::{Mutex, MutexGuard};
use common::fs::InodeNo;
use common::log_debug;
use common::msg::{CacheGrant, RaftdToFused};
use common::sys::notifier::Notifier;
use common::timing::{GATE_MARGIN, KERNEL_SLACK};
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Most gates with a long TTL.  Closing them takes about 35 ms.
const OPEN_MAX: usize = 16384;
/// Those gates are closed if no further one opens for this long, so that the lease may end.
const IDLE: Duration = Duration::from_secs(600);
/// How long a recall waits for fused before raftd closes all gates.
const RECALL_TIMEOUT: Duration = Duration::from_millis(100);
/// How often a renewal that is due is checked.
const RENEWAL_POLL: Duration = Duration::from_millis(100);
/// A recall of more inodes is sent without checking whether the kernel knows any.
const CHECKED_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Gates {
    state: Mutex<GateState>,
    /// Signalled when the first gate opens, and at the end.
    changed: Notify,
}

#[derive(Default)]
pub(super) struct GateState {
    is_used: bool,
    has_ended: bool,
    notifier: Option<Notifier>,
    /// The gates with a long TTL, by mount-local number, and when they count as idle.
    open: BTreeSet<InodeNo>,
    idle_at: Duration,
    /// When all other TTLs of gates have run out.
    short_ttls_end: Duration,
    /// The latest end in a CacheLease.  Until then, a fused that has yet to read a recall answers
    /// from its own cache, without a read barrier.
    lease_end: Duration,
    last_recall: u64,
    unconfirmed: BTreeMap<u64, watch::Sender<bool>>,
    /// Nothing is granted until the recalls up to this one are confirmed.
    last_late: u64,
}

impl GateState {
    /// Whether no caching may be granted now: the connection has ended, or fused has yet to confirm
    /// a recall that is overdue.
    fn is_suspended(&self) -> bool {
        self.has_ended || self.unconfirmed.range(..=self.last_late).next().is_some()
    }

    /// Invalidates the kernel's attributes of all directories that have a long TTL (open gates), so
    /// that it uses no cached name in them without asking.  Linux also discards the replies that
    /// are on their way, and with them their TTLs.
    fn close_all(&mut self) {
        let open = std::mem::take(&mut self.open);
        if let Some(notifier) = self.notifier.as_ref().filter(|_| !open.is_empty()) {
            // A directory that the kernel has evicted has no names either.
            let close = |dir: &InodeNo| drop(notifier.invalidate_attributes(*dir));
            block_in_place(|| open.iter().for_each(close));
        }
    }
}

impl Gates {
    pub fn lock(&self) -> MutexGuard<'_, GateState> {
        self.state.lock()
    }

    pub fn set_notifier(&self, notifier: Option<Notifier>) {
        self.lock().notifier = notifier;
    }
}

impl Client {
    /// Lets this mount cache names and permissions under the read lease, after fused has declared
    /// that it answers recalls (`Claim::Gates`).  That claim precedes all requests.
    pub(super) fn begin_gates(self: &Arc<Self>) {
        if !std::mem::replace(&mut self.gates.lock().is_used, true) {
            self.lease().add_holder(self.id.0, self.clone());
            self.note_renewal();
            spawn(self.clone().watch_gates());
        }
    }

    /// Ends this mount's caching when its connection ends: invalidates the directories with a long
    /// TTL, and closes raftd's descriptor of the mount, which would keep it alive after fused dies.
    pub(super) fn end_gates(&self) {
        let mut gates = self.gates.lock();
        gates.close_all();
        gates.notifier = None;
        gates.has_ended = true;
        let mut ttls_end = gates.short_ttls_end;
        // On OpenBSD, fused serves its own cache until it notices the end of the connection.
        if !self.kind.caches_names() {
            ttls_end = ttls_end.max(gates.lease_end);
        }
        drop(gates);
        self.gates.changed.notify_one();
        self.lease().remove_holder(self.id.0, ttls_end);
    }

    /// Grants caching of the names in `dir` and the attributes of `inodes`, and returns for how
    /// long.  `gate` is the mount-local number of `dir` if the reply has its attributes.  Its names
    /// may then be cached until raftd invalidates those attributes.
    pub(super) fn grant_gated(
        &self,
        gates: &mut GateState,
        (dir, inodes): (Option<InodeNo>, &[InodeNo]),
        gate: Option<InodeNo>,
        index: u64,
    ) -> CacheGrant {
        if !gates.is_used || gates.is_suspended() {
            return CacheGrant::default();
        }
        let lease = self.lease();
        let mut grant = lease.grant(self.id.0, dir, inodes, index);
        grant.contents = grant.contents && !self.is_written_by_sibling(inodes);
        let end = grant.names.max(grant.access) + KERNEL_SLACK;
        gates.short_ttls_end = gates.short_ttls_end.max(end);
        // The root's TTL stays short, so that no daemon has to close the paths through it.
        let may_stay_open = grant.names.min(grant.access) > now() + GATE_MARGIN
            && gates.notifier.is_some()
            && gate != Some(InodeNo::ROOT);
        if let Some(gate) = gate.filter(|_| may_stay_open) {
            if gates.open.is_empty() {
                self.gates.changed.notify_one();
            }
            if gates.open.len() < OPEN_MAX && gates.open.insert(gate) {
                gates.idle_at = now() + IDLE;
            }
            if gates.open.contains(&gate) {
                grant.names = CacheGrant::UNTIL_CLOSED;
            }
        }
        grant
    }

    /// Task: while the kernel caches directories with a long TTL (open gates), has the read lease
    /// renewed, and invalidates them before it ends.
    async fn watch_gates(self: Arc<Self>) {
        while !self.gates.lock().has_ended {
            match self.check_gates() {
                Some(pause) => sleep(pause).await,
                None => self.gates.changed.notified().await,
            }
        }
    }

    /// Invalidates the directories with a long TTL if the read lease is about to end or they are
    /// idle, and otherwise asks for its renewal when due.  Returns the time until the next check;
    /// None if no such directory is left.
    fn check_gates(&self) -> Option<Duration> {
        let mut gates = self.gates.lock();
        let now = now();
        let left = self.lease().end().saturating_sub(now);
        if left <= GATE_MARGIN || now >= gates.idle_at {
            gates.close_all();
        }
        if gates.open.is_empty() {
            return None;
        }
        if left >= RENEW_AT {
            return Some(left - RENEW_AT + Duration::from_millis(1));
        }
        self.lease().wanted.notify_one();
        Some(RENEWAL_POLL.min(left - GATE_MARGIN))
    }

    /// Records that fused has completed the recall with this `number`, and wakes its waiter.  After
    /// the last overdue one, fused is told the present end of the lease.
    pub(super) fn confirm_recall(&self, number: u64) {
        let mut gates = self.gates.lock();
        let was_suspended = gates.is_suspended();
        if let Some(confirmed) = gates.unconfirmed.remove(&number) {
            confirmed.send_replace(true);
        }
        let has_resumed = was_suspended && !gates.is_suspended();
        drop(gates);
        if has_resumed {
            self.note_renewal();
        }
    }

    /// Waits for fused to confirm recall `number`.  If that is late, raftd stops granting,
    /// invalidates the directories with a long TTL and the open files itself, and waits at most until
    /// the short TTLs and the lease that fused knows have run out.
    async fn await_recall(self: Arc<Self>, number: u64, mut confirmed: watch::Receiver<bool>) {
        let is_suspended = self.gates.lock().is_suspended();
        if !is_suspended && timeout(RECALL_TIMEOUT, confirmed.changed()).await.is_ok() {
            return;
        }
        let open_files = Vec::from_iter(self.open.lock().keys().copied());
        let left = {
            let mut gates = self.gates.lock();
            gates.last_late = gates.last_late.max(number);
            gates.open.extend(open_files);
            gates.close_all();
            let end = gates.short_ttls_end.max(gates.lease_end);
            end.saturating_sub(now())
        };
        if !left.is_zero() && timeout(left, confirmed.changed()).await.is_err() {
            log_debug!("mount {}: recall timed out", self.conf.point.display());
            LEASE_WAITS.add(1);
        }
    }
}

impl Holder for Client {
    /// Tells fused to drop what it has cached of `scope`, and returns a future that ends when that
    /// is gone.  None if the kernel knows none of those inodes.
    fn recall(self: Arc<Self>, scope: &LeaseScope) -> Option<Release> {
        let sets = [&scope.cache.names, &scope.cache.access, &scope.contents];
        let inodes = sets.iter().flat_map(|set| set.inodes());
        let mut inodes = inodes.take(CHECKED_MAX + 1).enumerate();
        let is_known = |ino| self.root() == Some(ino) || self.known.lock().has(ino);
        if !inodes.any(|(at, ino)| at == CHECKED_MAX || is_known(ino)) {
            return None;
        }
        LEASE_RECALLS.add(1);
        let [names, access, contents] =
            sets.map(|set| self.to_local_set(set.clone()).into_ranges());
        let (sender, confirmed) = watch::channel(false);
        let mut gates = self.gates.lock();
        gates.last_recall += 1;
        let number = gates.last_recall;
        gates.unconfirmed.insert(number, sender);
        self.push(&RaftdToFused::Recall {
            names,
            access,
            contents,
            number,
        });
        drop(gates);
        Some(self.await_recall(number, confirmed).boxed())
    }

    /// Tells fused when the read lease, under which it caches, now ends.
    fn note_renewal(&self) {
        // Under this lock, no earlier end can follow a Recall of everything.
        let mut gates = self.gates.lock();
        let mut until = self.lease().end();
        // Otherwise each change would wait for a hung fused.
        if gates.is_suspended() {
            until = until.min(gates.lease_end);
        }
        gates.lease_end = gates.lease_end.max(until);
        self.push(&RaftdToFused::CacheLease { until });
    }
}
