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

//! The leader's part: frees each service whose lease has ended, and forgets removed nodes.

use super::lease::{ask_voters, lease_of, now};
use crate::env::clock::{Instant, sleep};
use crate::fs::op::Op;
use crate::fs::service::{ServiceNo, ServiceOp, ServiceRecord, ServiceTable};
use crate::node::Node;
use crate::peer::wire::PeerMsg;
use crate::raft::submit::{may_write, submit_ops};
use common::log_warnx;
use common::timing::service_margin;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// The pause while a lease has ended by this node's record, but not by that of a majority.
const RETRY: Duration = Duration::from_millis(25);
/// The longest pause.  It is shorter than any lease, since a renewal can shorten a long one.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Task of every node, which acts only while it leads.
pub async fn run(node: Arc<Node>) {
    let mut changes = node.services.table.subscribe();
    loop {
        let table = changes.borrow_and_update().clone();
        let checks = table.services.iter().map(|(no, it)| check(&node, *no, it));
        let pause = join_all(checks).await.into_iter().min();
        forget_removed(&node, &table).await;
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = sleep(pause.unwrap_or(PAUSE_MAX)), if *table != ServiceTable::default() => {}
        }
    }
}

/// Frees the service if its lease has ended.  Returns how soon to check again.
async fn check(node: &Node, number: ServiceNo, record: &ServiceRecord) -> Duration {
    let Some((holder, lease)) = record.holder.zip(lease_of(number, record)) else {
        return PAUSE_MAX;
    };
    let Some(end) = node.services.ledger.end_of(lease) else {
        return PAUSE_MAX;
    };
    let margin = service_margin(lease.length);
    if let Some(left) = (end + margin).checked_sub(now()) {
        return left.min(PAUSE_MAX);
    }
    let consensus = &node.consensus;
    let asked = Instant::now();
    // The voters answer at different times, and must all cover the moment before the question.
    let has_ended = |reply| matches!(reply, PeerMsg::ServiceEnded(Some(ago)) if ago >= margin + asked.elapsed());
    let query = || PeerMsg::QueryService(lease);
    if !may_write(&consensus.raft) || !ask_voters(node, query, has_ended).await {
        // A learner has no records, and a voter that is cut off has old ones.
        let is_recent = now().saturating_sub(end) < 2 * lease.length;
        return if is_recent { RETRY } else { 10 * RETRY };
    }
    let expire = Op::Service(
        record.name.clone(),
        ServiceOp::Expire { fence: lease.fence },
    );
    if submit_ops(&consensus.raft, &consensus.leases, [expire]).await {
        log_warnx!(
            "service {}: node {}: lease ended: freeing it",
            record.name,
            holder.node
        );
    }
    PAUSE_MAX
}

/// Drops the candidacies and drains of nodes that are no longer members.
async fn forget_removed(node: &Node, table: &ServiceTable) {
    let consensus = &node.consensus;
    if !may_write(&consensus.raft) {
        return;
    }
    let membership = consensus.metrics().membership_config;
    let is_removed = |id: &_| membership.membership().get_node(id).is_none();
    let mut ops = Vec::new();
    for record in table.services.values() {
        let removed = record.candidates.keys().copied().filter(is_removed);
        ops.extend(removed.map(|id| Op::Service(record.name.clone(), ServiceOp::Withdraw(id))));
    }
    let removed = table.drained.iter().copied().filter(is_removed);
    ops.extend(removed.map(|node| Op::Drain {
        node,
        is_drained: false,
    }));
    if !ops.is_empty() {
        submit_ops(&consensus.raft, &consensus.leases, ops).await;
    }
}
