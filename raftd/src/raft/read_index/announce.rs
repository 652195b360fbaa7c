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

//! Has the leases of other nodes narrowed for a change before that is proposed.
//!
//! The leader logs a node's proposals in order, so one that waits for a slow holder there holds up
//! all later ones.  An announcement moves that wait ahead of the queue.  It changes no result: the
//! leader checks each proposal again.
//!
//! To a distant leader, a change is announced only if that leader has postponed it (submit.rs), or
//! once it has been pending for long.  Postponing would reorder the changes of dfsctl, which are
//! therefore announced in batches (mount/dfsctl.rs).

use super::{REQUEST_TIMEOUT, ReadIndex};
use crate::env::clock::{Instant, sleep, timeout};
use crate::fs::cache_scope::CacheScope;
use crate::fs::op::Op;
use crate::peer::wire::PeerMsg;
use crate::raft::read_lease::{Cause, Release};
use crate::util::Mutex;
use common::fs::NodeId;
use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The leader excludes what was announced for longer than this.
const KEPT: Duration = Duration::from_millis(500);
/// An announcement costs a round trip to the leader.  That must be this short, or a small part of
/// the round trip to the most distant holder.
const NEAR: Duration = Duration::from_millis(1);
const NEAR_SHARE: u32 = 4;
/// Most announcements in flight.  More would crowd out the reads on the connection to the leader.
const IN_FLIGHT_MAX: usize = 8;

pub(super) struct Announcements {
    /// The result of the last one, and when that was sent.
    last: Mutex<Option<(CacheScope, Instant)>>,
    slots: Semaphore,
}

impl Default for Announcements {
    fn default() -> Self {
        let last = Mutex::default();
        let slots = Semaphore::new(IN_FLIGHT_MAX);
        Announcements { last, slots }
    }
}

impl ReadIndex {
    /// Asks the leader to narrow the other nodes' read leases for `op` before it is proposed,
    /// unless the leader is distant, too many such requests are in flight, or an earlier one covers
    /// `op`.  Returns a future if the caller has to wait for the holders of those leases.
    pub fn announce(&self, op: &Op) -> Option<Release> {
        let is_near = self.leader().is_some_and(|leader| self.is_near(leader));
        let has_slot = self.announced.slots.available_permits() > 0;
        if !is_near || !has_slot || self.is_announced(op) {
            return None;
        }
        let mut wait = Box::pin(self.clone().await_holders(op.clone()));
        (&mut wait).now_or_never().is_none().then_some(wait)
    }

    /// Whether the leader may have to wait for another node's cache before it logs `op`, and can
    /// then postpone it.  That is so unless `op` is announced.
    pub fn may_postpone(&self, op: &Op) -> bool {
        !self.is_announced(op)
    }

    /// Whether `op` is not announced, and the leader is too distant for `announce`.  The leader
    /// then finds out itself whether `op` must wait for a cache.
    pub fn is_left_to_leader(&self, op: &Op) -> bool {
        self.may_postpone(op) && self.leader().is_some_and(|leader| !self.is_near(leader))
    }

    /// Whether `op` needs no announcement to the leader: it changes nothing that is cached, or a
    /// recent announcement has had all of that excluded from the leases.
    fn is_announced(&self, op: &Op) -> bool {
        let scope = CacheScope::changed_by(op);
        let is_kept =
            |(kept, at): &(CacheScope, Instant)| at.elapsed() < KEPT && kept.covers(&scope);
        scope.is_empty() || self.announced.last.lock().as_ref().is_some_and(is_kept)
    }

    /// Has the leader, however distant, narrow the other nodes' read leases for `op`, unless an
    /// earlier announcement covers it.  A failure is ignored: the leader checks each proposal
    /// again.
    pub async fn await_holders(self, op: Op) {
        let _slot = self.announced.slots.acquire().await;
        let began = Instant::now();
        let scope = CacheScope::changed_by(&op);
        if let Some(leader) = self.leader().filter(|_| !self.is_announced(&op)) {
            let excluded = self.send_announcement(leader, op).await;
            *self.announced.last.lock() = Some((excluded.unwrap_or(scope), began));
        }
    }

    /// Task: announces changes again while they wait, as they do behind writes on a saturated link.
    /// The holders would otherwise get their leases back.
    pub async fn renew_announcements(self) {
        let held = self.held_lease();
        loop {
            sleep(KEPT / 2).await;
            let Some(scope) = held.slow_changes(KEPT / 2) else {
                held.change_began.notified().await;
                continue;
            };
            let op = Op::any_change_to(scope);
            if self.may_postpone(&op) {
                // A slow reply must not delay the next announcement.
                let _ = timeout(KEPT / 2, self.clone().await_holders(op)).await;
            }
        }
    }

    /// Whether a round trip to `leader` is cheap enough for an announcement: it is very short, or a
    /// small part of the round trip to the most distant member.
    fn is_near(&self, leader: NodeId) -> bool {
        let peers = self.peers();
        let rtt = |node: &NodeId| peers.view(*node).and_then(|view| view.round_trip);
        let members = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let longest = members.nodes().filter_map(|(node, _)| rtt(node)).max();
        let is_short = |rtt| rtt < NEAR + longest.unwrap_or_default() / NEAR_SHARE;
        leader == peers.me.node || rtt(&leader).is_some_and(is_short)
    }

    /// Asks `leader`, which may be this node, to narrow the read leases for `op`.  Returns what the
    /// leader now excludes from them for this node's changes; None if the request fails.
    async fn send_announcement(&self, leader: NodeId, op: Op) -> Option<CacheScope> {
        if leader == self.peers().me.node {
            return self.answer_announcement(leader, &op).await;
        }
        let link = self.peers().control(leader).ok()?;
        match link
            .call(PeerMsg::AnnounceChange(op), REQUEST_TIMEOUT)
            .await
        {
            Ok(PeerMsg::ChangeAnnounced(excluded)) => Some(excluded),
            _ => None,
        }
    }

    /// On the leader: narrows the other nodes' leases for `op`, and returns what `from` need not
    /// announce now.
    pub async fn answer_announcement(&self, from: NodeId, op: &Op) -> Option<CacheScope> {
        self.raft.is_leader().then_some(())?;
        let cause = Cause::Announcement(from);
        self.leases.narrow_for(&self.raft, cause, &[op]).await;
        Some(self.leases.granted.excluded_by(from))
    }
}
