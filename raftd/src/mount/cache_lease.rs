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

//! Serves names and attributes under this node's read lease (raft/read_lease/), and gives the
//! replies their TTLs.

use super::gates::GateState;
use super::request::MutationRequest;
use super::{Client, FsResult};
use crate::env::clock::{Instant, tick, timeout};
use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::raft::read_lease::{HeldLease, Release, now};
use common::fs::{Attr, FsError, InodeNo, ReqId};
use common::msg::{CacheGrant, FsOp, FsRep, RaftdToFused};
use common::timing::CONTACT_CHECK;
use futures_util::future::{FutureExt, join};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The time that fused needs before a deadline to do without a read barrier.
const FALLBACK_TIME: Duration = Duration::from_secs(2);
/// How often a request that waits on a stalled node checks whether that still holds.
const STALL_CHECK: Duration = Duration::from_millis(250);

/// Whether a lookup has passed a read barrier, after which any result is current.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Barrier {
    Passed,
    NotPassed,
}

impl Client {
    /// This node's read lease, under which mounts may cache names and permissions.
    pub(super) fn lease(&self) -> &Arc<HeldLease> {
        self.mounts.read_barrier.held_lease()
    }

    pub(super) fn takes_grants(&self) -> bool {
        !(self.conf.dirty || self.conf.strict || self.kind.is_dfsctl())
    }

    /// Awaits a read barrier, but fails once the quorum is lost: fused can then do without it.
    /// A mount with `wait yes` keeps waiting.  So does a node that only cannot apply what is
    /// committed, as it would if it were slow, until it is too close to the `deadline`.
    pub(super) async fn unless_quorum_lost(
        &self,
        barrier: impl Future<Output = FsResult<()>>,
        deadline: Instant,
    ) -> FsResult<()> {
        let mut quorum = self.mounts.quorum.clone();
        let lost = async {
            while quorum.wait_for(|&has| !has).await.is_ok()
                && self.mounts.is_stalled()
                && Instant::now() + FALLBACK_TIME < deadline
            {
                tick(STALL_CHECK).await;
            }
        };
        tokio::select! {
            biased;
            passed = barrier => passed,
            () = lost, if !self.conf.wait => Err(FsError::NoQuorum),
        }
    }

    /// Serves a getattr whose permissions must be current: under the read lease, or else after a
    /// read barrier.  `is_gate` means that the kernel will then trust its cached names in this
    /// directory.
    pub(super) async fn serve_getattr_leased(
        self: Arc<Self>,
        id: ReqId,
        ino: InodeNo,
        is_gate: bool,
        deadline: Instant,
    ) {
        let names = self.to_inode_set(is_gate.then_some(ino));
        let access = self.to_inode_set([ino]);
        let scope = CacheScope { names, access };
        if scope.access.is_all() || !self.lease().covers(&scope, self.applied()) {
            // Without a lease, no recall has taken back the permissions of the files behind a gate.
            let inodes = if is_gate && self.lease().end() <= now() {
                InodeSet::all()
            } else {
                scope.access
            };
            let barrier = self.pass_barrier(id, &inodes, deadline);
            if let Err(e) = self.unless_quorum_lost(barrier, deadline).await {
                return self.reply(id, 0, Err(e));
            }
        }
        self.serve_read(id, FsOp::Getattr { ino }, deadline);
    }

    /// Serves a getattr that must miss no acknowledged change: under the read lease, or else after
    /// a read barrier.
    pub(super) async fn serve_getattr_current(
        self: Arc<Self>,
        id: ReqId,
        ino: InodeNo,
        deadline: Instant,
    ) {
        let is_covered = |ino| self.lease().covers_contents(ino, self.applied());
        let op = FsOp::Getattr { ino };
        let mut ready = pin!(async {
            if !self.to_global_ino(ino).is_ok_and(is_covered) {
                let inodes = self.to_inode_set([ino]);
                let barrier = self.pass_barrier(id, &inodes, deadline);
                self.unless_quorum_lost(barrier, deadline).await?;
            }
            match self.pending_inode(&op) {
                Some(ino) => self.wait_pending(id, ino, deadline).await,
                None => Ok(()),
            }
        });
        let ready = match timeout(CONTACT_CHECK, &mut ready).await {
            Ok(ready) => ready,
            Err(_) => {
                if self.mounts.read_barrier.has_leader_contact() {
                    self.push(&RaftdToFused::Progress { id });
                }
                ready.await
            }
        };
        match ready {
            Ok(()) => self.reply_to_read(id, op.clone(), deadline),
            Err(e) => self.reply(id, 0, Err(e)),
        }
    }

    /// Serves a lookup that must be current: from local state if the read lease covers the result,
    /// and otherwise after a read barrier.
    pub(super) async fn serve_lookup_leased(
        self: Arc<Self>,
        id: ReqId,
        parent: InodeNo,
        name: Vec<u8>,
        deadline: Instant,
    ) {
        let served = async {
            // The lease does not cover a missing name.
            if self
                .try_lookup(id, (parent, &name), Barrier::NotPassed, deadline)
                .await?
            {
                return Ok(true);
            }
            let barrier = self.pass_name_barrier(id, parent, &name, deadline);
            self.unless_quorum_lost(barrier, deadline).await?;
            self.try_lookup(id, (parent, &name), Barrier::Passed, deadline)
                .await
        };
        if let Err(e) = served.await {
            self.reply(id, 0, Err(e));
        }
    }

    /// Looks up a name, and replies if the result is known to be current: a read barrier has
    /// passed, or the read lease covers it.  Returns whether it has replied.
    async fn try_lookup(
        &self,
        id: ReqId,
        (parent, name): (InodeNo, &[u8]),
        barrier: Barrier,
        deadline: Instant,
    ) -> FsResult<bool> {
        let op = FsOp::Lookup {
            parent,
            name: name.to_vec(),
        };
        if let Some(ino) = self.pending_inode(&op) {
            self.wait_pending(id, ino, deadline).await?;
        }
        let order = self.order_lock();
        let applied = self.applied();
        let seen = self.read_point();
        let found = self.lookup(parent, name);
        let is_covered = |attr: &Attr| {
            let names = self.to_inode_set([parent]);
            let access = self.to_inode_set([attr.ino]);
            self.lease().covers(&CacheScope { names, access }, applied)
        };
        if barrier == Barrier::NotPassed
            && !matches!(&found, Ok(FsRep::Entry { attr, .. }) if is_covered(attr))
        {
            return Ok(false);
        }
        let index = seen.index(|| self.inodes_in_reply(&op, &found));
        if found == Err(FsError::NotFound) {
            drop(order);
            self.share_read_lease();
        }
        self.reply_cacheable(id, index, found, Some(parent));
        Ok(true)
    }

    /// Replies, and tells fused for how long it may cache the names and permissions in `result`.
    /// Those names are in the mount-local directory `dir`.
    pub(super) fn reply_cacheable(
        &self,
        id: ReqId,
        index: u64,
        result: FsResult,
        dir: Option<InodeNo>,
    ) {
        let mut gates = self.gates.lock();
        let cache = self.cache_grant(&mut gates, dir, &result, index);
        match &result {
            Ok(FsRep::Attr(attr)) if attr.is_dir() && !cache.access.is_zero() => {
                self.used_dirs.note(attr.ino)
            }
            _ => {}
        }
        self.push(&self.reply_msg(id, index, result, Vec::new(), cache));
    }

    /// For how long fused may cache the names and permissions in `result`, which is as of log
    /// `index`.  Records that grant; `gates` must stay locked until the reply is queued, so that no
    /// Recall overtakes it.
    pub(super) fn cache_grant(
        &self,
        gates: &mut GateState,
        dir: Option<InodeNo>,
        result: &FsResult,
        index: u64,
    ) -> CacheGrant {
        // Each grant can delay a change, so none is given that fused would not use.
        let attrs: Vec<&Attr> = match result {
            _ if !self.takes_grants() => Vec::new(),
            Ok(FsRep::Attr(attr) | FsRep::Entry { attr, .. }) => vec![attr],
            Ok(FsRep::Dirents { entries, .. }) => entries
                .iter()
                .filter_map(|entry| entry.attr.as_deref())
                .collect(),
            _ => Vec::new(),
        };
        let Some(root) = self.root().filter(|_| !attrs.is_empty()) else {
            return CacheGrant::default();
        };
        let global = |ino| if ino == InodeNo::ROOT { root } else { ino };
        let inodes = Vec::from_iter(attrs.iter().map(|attr| global(attr.ino)));
        let dir = dir.filter(|_| self.kind.caches_names()).map(global);
        let gate = match result {
            Ok(FsRep::Attr(attr)) if attr.is_dir() => Some(attr.ino),
            _ => None,
        };
        self.grant_gated(gates, (gate.map(global).or(dir), &inodes), gate, index)
    }

    /// Starts to recall what `request` makes stale from the caches of mounts, here and on other
    /// nodes.  Returns the future to await before proposing it, if any.
    pub(super) fn begin_local_change(&self, request: &MutationRequest) -> Option<Release> {
        let contents = self.changed_for_siblings(&request.op);
        let (change, here) = self
            .lease()
            .begin_change(self.id.0, &request.op, contents)?;
        self.local_changes.lock().insert(request.id, change);
        // These callers are not meant to wait for the leader.
        let is_announced = !request.early && !self.conf.ahead;
        let elsewhere = is_announced.then(|| self.mounts.read_barrier.announce(&request.op));
        match (here, elsewhere.flatten()) {
            (Some(here), Some(elsewhere)) => Some(join(here, elsewhere).map(drop).boxed()),
            (here, elsewhere) => here.or(elsewhere),
        }
    }

    /// Ends what `begin_local_change` has begun for request `id`, if anything, so that what it
    /// changes may be cached again.  Call this before the reply to any request.
    pub(super) fn end_local_change(&self, id: ReqId) {
        let change = self.local_changes.lock().remove(&id);
        if let Some(change) = change {
            change.end(self.mounts.store.visible_index());
        }
    }
}
