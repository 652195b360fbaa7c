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
use crate::env::clock::{boottime, tick, Instant};
use crate::fs::capacity;
use crate::peer::handshake::LocalNode;
use crate::peer::Peers;
use crate::raft::proposer::Proposer;
use crate::raft::read_index::ReadIndex;
use common::{fatal, log_info};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often a node makes sure that there is a quorum.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The interval until this node has recovered, for which its mounts wait.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(20);

/// A quorum counts as lost after so long; an election is over much sooner,
/// and must not cost anybody an error.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Whether the log knows what this node's disk can hold.
fn has_room(me: &LocalNode) -> bool {
    if me.store.is_witness() {
        return true;
    }
    match capacity::reported(&me.store.meta().read(), me.node) {
        Ok(reported) => reported.is_some(),
        Err(e) => fatal!(e, "store"),
    }
}

/// Finds out, again and again, whether a quorum answers, and so keeps the
/// lease.  The first time that one does, this node has applied all that was
/// acknowledged before it started, by itself or by others: it has recovered.
/// A new node has not before the log knows what its disk can hold: what is
/// reserved until then could have no room.
pub async fn probe(
    barrier: ReadIndex,
    peers: Arc<Peers>,
    proposer: Arc<Proposer>,
    age: Arc<Staleness>,
    (lease, ahead): (Arc<Lease>, Arc<Delegations>),
    quorum: watch::Sender<bool>,
    recovered: watch::Sender<bool>,
) {
    let mut last = Instant::now();
    let mut applied = barrier.last_applied();
    // The oldest read index that is not applied yet, and when it was asked for.
    let mut awaited = None;
    loop {
        let (sent, asked) = (SentAt::now(), boottime());
        let deadline = Instant::now() + PROBE_INTERVAL;
        let answer = barrier.index(deadline).await;
        awaited = awaited.or(answer.ok().map(|index| (index, sent, asked)));
        let is_reached = match &awaited {
            Some((index, ..)) => barrier.wait_applied(*index, deadline).await.is_ok(),
            None => false,
        };
        // A follower that is seconds behind on a slow link still has a quorum.
        let has_moved = std::mem::replace(&mut applied, barrier.last_applied()) != applied;
        if answer.is_ok() && (is_reached || has_moved) {
            last = Instant::now();
        }
        if let Some((_, sent, asked)) = awaited.take_if(|_| is_reached) {
            lease.renew(sent);
            ahead.lease.renew(sent);
            age.passed(asked.unwrap_or_default());
            // And not before the log knows this run: what it holds open would be let go.
            let is_known = proposer.session().is_some();
            if !*recovered.borrow() && has_room(&peers.me) && is_known {
                recovered.send_replace(true);
                log_info!("recovered");
            }
        }
        let lost = last.elapsed() > LOST_AFTER;
        quorum.send_if_modified(|q| std::mem::replace(q, !lost) == lost);
        let interval = match answer.is_ok() && !*recovered.borrow() {
            true => RECOVERY_INTERVAL,
            false => PROBE_INTERVAL / 4,
        };
        tick(interval).await;
    }
}
