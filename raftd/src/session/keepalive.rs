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
use super::staleness::Staleness;
use crate::env::clock::{Instant, boottime, tick};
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
/// renews the leases on this node's locks and delegation, counted from the request, and records how
/// fresh the local state is.  `quorum` tells whether one has succeeded lately.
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
    let read_barrier = read_barrier.separate();
    let mut last = Instant::now();
    let mut applied = read_barrier.last_applied();
    // The oldest read index that is not applied yet, and when it was asked for.
    let mut awaited = None;
    let mut renewal: Option<JoinHandle<_>> = None;
    loop {
        let sent = SentAt::now();
        let asked = boottime();
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let answer = read_barrier.index(deadline).await;
        awaited = awaited.or(answer.ok().map(|index| (index, sent, asked)));
        let is_applied = match &awaited {
            Some((index, ..)) => read_barrier.wait_applied(*index, deadline).await.is_ok(),
            None => false,
        };
        // A follower that is seconds behind on a slow link still has a quorum.
        let has_progressed =
            std::mem::replace(&mut applied, read_barrier.last_applied()) != applied;
        if answer.is_ok() && (is_applied || has_progressed) {
            last = Instant::now();
        }
        if let Some((_, sent, asked)) = awaited.take_if(|_| is_applied) {
            staleness.note_barrier_passed(asked.unwrap_or_default());
            let session = proposer.session();
            // The store can be ahead of the reports of lost locks, but the renewal's result is not.
            let is_renewing = renewal.as_ref().is_some_and(|task| !task.is_finished());
            if !is_renewing && !session.is_some_and(|session| is_lapsed(&peers.me, session)) {
                lease.renew(sent);
                delegations.lease.renew(sent);
                let has_session = session.is_some() && *settled.borrow();
                if !*recovered.borrow() && has_session && has_reported_capacity(&peers.me) {
                    recovered.send_replace(true);
                    log_info!("recovered");
                }
            } else if !is_renewing {
                let proposer = proposer.clone();
                let renew = async move { proposer.commit(Op::RenewLease, NO_DEADLINE).await };
                renewal = Some(spawn(renew));
            }
        }
        let lost = last.elapsed() > LOST_AFTER;
        quorum.send_if_modified(|q| std::mem::replace(q, !lost) == lost);
        let is_returning = !*recovered.borrow() || !lease.is_valid();
        let interval = if lost || answer.is_ok() && is_returning {
            RECOVERY_INTERVAL
        } else {
            PROBE_INTERVAL
        };
        tick(interval).await;
    }
}
