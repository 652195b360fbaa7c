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

//! The start of a connection: fused claims what its mount still relies on, and repeats the requests
//! that the previous connection left unanswered.  A new mount has neither.
//!
//! ```text
//! fused   Claims ... Retry ... Resume   Req ...
//! raftd   holds the mutations, in order; once it has caught up:
//!         checks the locks, sends Resumed, answers or executes the mutations, serves
//! ```
//!
//! The bulk channel's thread does that before it reads its socket, so no new write overtakes.

use super::live::wait_finished;
use super::request::{wait, Request};
use super::Client;
use crate::env::clock::{boottime, timeout, Instant};
use crate::fs::op::Op;
use crate::fs::{inode, Outcome, Reply};
use crate::raft::proposer::journal::{Receipt, RequestKey};
use crate::raft::proposer::NO_DEADLINE;
use crate::store::read_error::fs_error;
use crate::util::Mutex;
use common::fs::{FsError, InodeNo, ReqId};
use common::log_warnx;
use common::msg::{Claim, FsOp, RaftdToFused};
use std::collections::{HashMap, HashSet, VecDeque};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the held mutations are checked for their deadlines.
const TICK: Duration = Duration::from_millis(200);
/// Most backing files that are passed again.  Other open files are read through raftd.
const BACKING_MAX: usize = 128;
/// Most claims of locks and of pins on one connection.
const CLAIMS_MAX: usize = 1 << 22;

/// A request, with what its message says about it.
pub(super) struct Received {
    pub request: Request,
    /// From ReqByPath.
    pub seen: Option<u64>,
    /// For a Retry, when it was first sent.
    pub sent: Option<Duration>,
}

impl Received {
    /// How much of its timeout has passed.  A long truncation has had its timeout renewed.
    fn age(&self) -> Duration {
        let truncates = matches!(&self.request.op, FsOp::Setattr { set, .. } if set.size.is_some());
        let times = self.sent.zip(boottime().ok()).filter(|_| !truncates);
        times.map_or(Duration::ZERO, |(sent, now)| now.saturating_sub(sent))
    }
}

pub(super) struct Resumption {
    /// Resume has arrived.
    has_all: watch::Sender<bool>,
    /// The connection is served.
    pub ready: watch::Sender<bool>,
    /// The mutations that wait for that, each with its deadline.
    held: Mutex<VecDeque<(Received, Instant)>>,
    /// The claimed lock owners, and whether fused believes that each holds a lock.
    owners: Mutex<HashMap<(InodeNo, u64), bool>>,
    /// Those whose locks have ended meanwhile, until fused acknowledges that.
    pub lost_locks: Mutex<HashSet<(InodeNo, u64)>>,
}

impl Default for Resumption {
    fn default() -> Self {
        Resumption {
            has_all: watch::Sender::new(false),
            ready: watch::Sender::new(false),
            held: Mutex::default(),
            owners: Mutex::default(),
            lost_locks: Mutex::default(),
        }
    }
}

impl Client {
    pub(super) fn request_key(&self, id: ReqId) -> Option<RequestKey> {
        self.key.map(|key| (key, id))
    }

    pub(super) fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    fn takes_claims(&self) -> bool {
        self.key.is_some() && !*self.resumption.has_all.borrow()
    }

    pub(super) fn claim(&self, claims: Vec<Claim>) {
        let mut owners = self.resumption.owners.lock();
        if !self.takes_claims() || owners.len() + self.open.lock().len() > CLAIMS_MAX {
            log_warnx!("dispatch_fused: unexpected IMSG_FS_CLAIMS");
            return self.shutdown();
        }
        for claim in claims {
            match claim {
                // The root has another number on a subtree mount, and is found by its path.
                Claim::Known(InodeNo::ROOT) | Claim::Pinned(InodeNo::ROOT, _) => {}
                Claim::Known(ino) => drop(self.known.lock().add(ino)),
                Claim::Pinned(ino, count) => {
                    self.known.lock().add(ino);
                    self.restore_open(ino, count);
                }
                Claim::Lock { ino, owner, holds } => {
                    self.known.lock().add(ino);
                    *owners.entry((ino, owner)).or_default() |= holds;
                }
                Claim::SnapshotSlot { slot, id } => {
                    self.snapshot_slots.lock().insert(slot, id);
                }
            }
        }
    }

    /// Handles Resume.
    pub(super) fn end_claims(&self, seen: u64) {
        if self.takes_claims() {
            self.moved.fetch_add(seen, Ordering::SeqCst);
            self.resumption.has_all.send_replace(true);
        }
    }

    /// Admits a request, or holds it if it is a mutation and the connection is not served yet.
    pub(super) fn receive(self: &Arc<Self>, received: Received) {
        let may_wait = self.key.is_some() && self.conf.snapshots.is_none();
        if may_wait && !self.is_ready() && received.request.op.is_mutation() {
            let mut held = self.resumption.held.lock();
            if !self.is_ready() {
                let deadline = Instant::now() + self.conf.timeout.saturating_sub(received.age());
                return held.push_back((received, deadline));
            }
        }
        match received.seen {
            Some(seen) => self.admit_by_path(received.request, seen),
            None => self.admit(received.request),
        }
    }

    /// Blocks until the connection is served, or detached.
    pub(super) fn resume(self: &Arc<Self>) {
        if !wait(self.wait_caught_up()) {
            return;
        }
        let _ = self.to_global_ino(InodeNo::ROOT);
        wait(self.check_locks());
        self.report_earlier_losses();
        self.moved.fetch_add(1, Ordering::SeqCst);
        let index = self.applied();
        self.push(&RaftdToFused::Resumed { index });
        let open: Vec<_> = self.open.lock().keys().take(BACKING_MAX).copied().collect();
        open.into_iter().for_each(|ino| self.send_backing(ino));
        loop {
            let mut held = self.resumption.held.lock();
            let Some((received, deadline)) = held.pop_front() else {
                self.resumption.ready.send_replace(true);
                break;
            };
            drop(held);
            // An executed request predates Resumed, so fused must not cache its result.
            self.execute_held(received, deadline, index.saturating_sub(1));
        }
        self.mounts.orphaned.notify_one();
    }

    /// Waits for Resume, for this node to catch up, and for the mutations of the previous
    /// connection.  False if this one ends first.
    async fn wait_caught_up(self: &Arc<Self>) -> bool {
        let mut caught_up = pin!(async {
            let _ = self
                .resumption
                .has_all
                .subscribe()
                .wait_for(|has| *has)
                .await;
            let _ = self.mounts.recovered.clone().wait_for(|is| *is).await;
            let predecessor = self.predecessor.lock().clone();
            if predecessor.is_some() {
                wait_finished(predecessor).await;
                let _ = self
                    .mounts
                    .proposer
                    .flush(Instant::now() + NO_DEADLINE)
                    .await;
            }
        });
        let (began, lease) = (Instant::now(), &self.mounts.locks.lease);
        while timeout(TICK, &mut caught_up).await.is_err() {
            if self.mounts.is_detached(self) {
                return false;
            }
            // The previous raftd's lease has ended by now, and the leader may release the locks.
            if began.elapsed() > lease.length() && !lease.is_valid() {
                self.lose_locks(&HashSet::new());
            }
            let mut held = self.resumption.held.lock();
            let due = held
                .iter()
                .take_while(|(_, at)| *at <= Instant::now())
                .count();
            for (received, _) in held.drain(..due) {
                self.reply(received.request.id, 0, Err(FsError::NoQuorum));
            }
        }
        true
    }

    /// Releases the locks that fused has not claimed, and reports the claimed ones that are gone.
    async fn check_locks(&self) {
        let claimed = self.resumption.owners.lock().clone();
        let is_claimed = |ino, owner| claimed.contains_key(&(ino, owner));
        self.lose_locks(&self.mounts.locks.reclaim(self.locker, is_claimed).await);
        *self.resumption.owners.lock() = HashMap::new();
    }

    /// Tells fused that the locks that it has claimed to hold are lost, except those `kept`.
    fn lose_locks(&self, kept: &HashSet<(InodeNo, u64)>) {
        let mut owners = self.resumption.owners.lock();
        for ((ino, owner), _) in owners.extract_if(|key, holds| *holds && !kept.contains(key)) {
            self.resumption.lost_locks.lock().insert((ino, owner));
            self.push(&RaftdToFused::LockLost { ino, owner });
        }
    }

    /// Withdraws the claim of an owner whose lock request has timed out, and that holds no other.
    pub(super) fn unclaim(&self, op: &FsOp) {
        if let FsOp::Lock { ino, owner, .. } = *op {
            let mut owners = self.resumption.owners.lock();
            owners.retain(|key, holds| *holds || *key != (ino, owner));
        }
    }

    /// Whether `op` changes the data of a file under a lock that fused still believes to hold.
    pub(super) fn is_under_lost_lock(&self, op: &Op) -> bool {
        let ino = match op {
            Op::Write { ino, .. } | Op::Fallocate { ino, .. } => ino,
            Op::Setattr { ino, set, .. } if set.size.is_some() => ino,
            _ => return false,
        };
        let lost = self.resumption.lost_locks.lock();
        lost.iter().any(|(locked, _)| locked == ino)
    }

    fn execute_held(self: &Arc<Self>, received: Received, deadline: Instant, index: u64) {
        let Received {
            request,
            seen,
            sent,
        } = received;
        let retried = self.request_key(request.id).zip(sent);
        let receipt = retried.map(|(key, sent)| self.mounts.proposer.receipt(key, sent));
        match (receipt.and_then(|receipt| self.outcome(receipt)), seen) {
            (Some(outcome), _) => {
                let opens = matches!(request.op, FsOp::Create { .. } | FsOp::Tmpfile { .. });
                self.reply(request.id, index, self.to_reply(outcome, opens));
            }
            (None, Some(seen)) => self.admit_by_path(request, seen),
            (None, None) => self.mutate(request, deadline),
        }
    }

    /// The result of an executed request, with the present attributes.
    fn outcome(&self, receipt: Receipt) -> Option<Outcome> {
        // If the inode is gone by now, ESTALE would make the kernel repeat the call.
        let attr = |ino| {
            let found = inode::getattr(&self.mounts.view(), ino).map_err(fs_error);
            found.or(Err(FsError::Io))
        };
        Some(match receipt {
            Receipt::NotExecuted => return None,
            Receipt::Failed(e) => Err(e),
            Receipt::Done => Ok(Reply::Done),
            Receipt::Attr(ino) => attr(ino).map(Reply::Attr),
            Receipt::Entry { ino, created } => attr(ino).map(|attr| Reply::Entry { attr, created }),
            Receipt::Written { ino, offset } => {
                attr(ino).map(|attr| Reply::Written { offset, attr })
            }
        })
    }
}
