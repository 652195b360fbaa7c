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

//! Renews this node's leases, and tracks quorum and recovery.

use super::delegation::Delegations;
use super::lease::{Lease, SentAt};
use super::renewals::{Barrier, Renewals};
use super::staleness::Staleness;
use crate::env::clock::{Instant, sleep_until, tick};
use crate::env::task::spawn;
use crate::fs::op::Op;
use crate::fs::{capacity, lock};
use crate::peer::Peers;
use crate::peer::handshake::LocalNode;
use crate::raft::proposer::{NO_DEADLINE, Proposer};
use crate::raft::read_index::ReadIndex;
use common::fs::SessionId;
use common::log_info;
use common::timing::{PROBE_INTERVAL, PROBE_TIMEOUT};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The pause between probes while the mounts wait for recovery or a lease, or refuse changes.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(20);

/// The quorum counts as lost after this long: an election is much shorter, and must cause no error.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Whether this node's disk capacity is in the replicated state.  A witness needs none.
fn has_reported_capacity(me: &LocalNode) -> bool {
    if me.store.is_witness() {
        return true;
    }
    match capacity::reported(&me.store.meta().read(), me.node) {
        Ok(reported) => reported.is_some(),
        Err(e) => me.store.exit_on_error(e, "store"),
    }
}

/// Whether the log records that the session's lease has run out, so that other nodes may take its
/// locks.  A read barrier alone then renews nothing: `Op::RenewLease` must be committed.
fn is_lapsed(me: &LocalNode, session: SessionId) -> bool {
    let found = lock::is_lapsed(&me.store.meta().read(), session);
    found.unwrap_or_else(|e| me.store.exit_on_error(e, "store"))
}

/// The task that runs a read barrier (Raft's ReadIndex) several times a second.  Each success
/// renews the leases on this node's locks (renewals.rs) and delegation, and records how fresh the
/// local state is.  `quorum` tells whether one has succeeded lately.
///
/// `recovered`, which lets the mounts serve, is set at the first success.  It also needs a `settled`
/// session, or the files that this node opens would not count as open, and a reported disk
/// capacity, or space could be reserved that does not exist.
pub async fn probe(
    read_barrier: ReadIndex,
    peers: Arc<Peers>,
    proposer: Arc<Proposer>,
    staleness: Arc<Staleness>,
    (lease, delegations): (Arc<Lease>, Arc<Delegations>),
    quorum: watch::Sender<bool>,
    (settled, recovered): (watch::Receiver<bool>, watch::Sender<bool>),
) {
    let mut last = Instant::now();
    let mut applied = read_barrier.last_applied();
    let mut was_answered = false;
    let mut renewals = Renewals::default();
    let mut revival: Option<JoinHandle<_>> = None;
    let set_quorum = |has: bool| quorum.send_if_modified(|q| std::mem::replace(q, has) != has);
    loop {
        let sent = SentAt::now();
        let start = renewals.start_for(sent, &lease);
        let had_missed = renewals.has_missed();
        let age = start.map(|start| sent.since(start));
        let deadline = Instant::now() + PROBE_TIMEOUT;
        // A node whose disk has stood still serves as soon as that moves, even during a request.
        let resume = async {
            if let Some(index) = renewals.awaited_index().filter(|_| was_answered)
                && read_barrier.wait_applied(index, deadline).await.is_ok()
            {
                set_quorum(true);
            }
            pending().await
        };
        let answer = tokio::select! {
            biased;
            answer = read_barrier.renew(age, deadline) => answer,
            never = resume => never,
        };
        was_answered = answer.is_some();
        match answer {
            Some(index) => renewals.answered(Barrier { index, sent, start }, &lease),
            None => renewals.missed(),
        }
        // A node that is behind keeps asking at the same rate.
        let next = answer.map_or_else(Instant::now, |_| {
            deadline.min(Instant::now() + PROBE_INTERVAL)
        });
        while let Some(index) = renewals.awaited_index()
            && read_barrier.wait_applied(index, next).await.is_ok()
            && let Some(barrier) = renewals.take_applied()
        {
            if answer.is_some() {
                last = Instant::now();
                set_quorum(true);
            }
            staleness.note_barrier_passed(barrier.sent.boottime().unwrap_or_default());
            let session = proposer.session();
            // The store can be ahead of the reports of lost locks, but the revival's result is not.
            if revival.as_ref().is_some_and(|task| !task.is_finished()) {
                continue;
            }
            if session.is_some_and(|session| is_lapsed(&peers.me, session)) {
                // Without a recent renewal, the leader would only expire the lease again.
                let is_recent = |start| SentAt::now().since(start) < lease.length();
                if barrier.start.is_some_and(is_recent) {
                    let proposer = proposer.clone();
                    let revive = async move { proposer.commit(Op::RenewLease, NO_DEADLINE).await };
                    revival = Some(spawn(revive));
                }
                continue;
            }
            renewals.confirm(barrier, &lease);
            // The leader revokes the delegation when it expires the locks.
            if lease.left() >= delegations.lease.length() {
                delegations.lease.renew(barrier.sent);
            }
            let has_session = session.is_some() && *settled.borrow();
            if !*recovered.borrow() && has_session && has_reported_capacity(&peers.me) {
                recovered.send_replace(true);
                log_info!("recovered");
            }
        }
        // A follower that is seconds behind on a slow link still has a quorum.
        let has_progressed =
            std::mem::replace(&mut applied, read_barrier.last_applied()) != applied;
        if answer.is_some() && has_progressed {
            last = Instant::now();
        }
        let lost = last.elapsed() > LOST_AFTER;
        set_quorum(!lost);
        let is_returning = !*recovered.borrow() || !lease.is_valid();
        if answer.is_some() && had_missed {
            // That request has not extended the lease.
            continue;
        }
        if answer.is_some() && renewals.awaited_index().is_some() {
            sleep_until(next).await;
        } else if lost || answer.is_some() && is_returning {
            tick(RECOVERY_INTERVAL).await;
        } else {
            tick(PROBE_INTERVAL).await;
        }
    }
}
