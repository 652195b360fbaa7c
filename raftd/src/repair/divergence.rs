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

//! Decides when a node whose state digest differs from the majority's must resync.

use crate::cluster::membership::can_spare;
use crate::env::clock::{Instant, sleep, tick};
use crate::env::task::block_in_place;
use crate::peer::wire::PeerMsg;
use crate::raft::Consensus;
use common::{fs::NodeId, log_warn, log_warnx};
use std::collections::HashMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// By then a diverged node has recomputed its digest, which may have cured the mismatch.
const REQUEST_AFTER: Duration = Duration::from_secs(8);
/// The least time between two requests to one node: if one resync did not help, nor will more.
const REQUEST_INTERVAL: Duration = Duration::from_secs(3600);
/// Long enough for the peers to exchange their state digests.
const EXCHANGE_TIME: Duration = Duration::from_secs(3);

/// Task: on the leader, tells a member whose state digest differs from the majority's to resync.
/// Only one at a time, and only if the cluster can spare it: a bug could make all nodes diverge.
pub async fn watch_peers(consensus: Consensus) {
    let mut diverged: Option<(NodeId, Instant)> = None;
    let mut requested: HashMap<NodeId, Instant> = HashMap::new();
    loop {
        tick(POLL_INTERVAL).await;
        let peers = &consensus.peers;
        let is_reference = consensus.raft.is_leader() && !peers.has_diverged();
        let mut differing = peers.diverged_peers().into_iter().filter(|_| is_reference);
        let now = Instant::now();
        let found = differing.find(|node| can_spare(&consensus, *node));
        let unchanged = diverged.filter(|(node, _)| Some(*node) == found);
        diverged = unchanged.or(found.map(|node| (node, now)));
        let Some((node, since)) = diverged else {
            continue;
        };
        let is_recent = |at: &Instant| now - *at < REQUEST_INTERVAL;
        if requested.get(&node).is_some_and(is_recent) || now - since < REQUEST_AFTER {
            continue;
        }
        let vote = consensus.metrics().vote.into();
        if let Ok(link) = peers.control(node)
            && link.send(PeerMsg::Diverged(vote)).await.is_ok()
        {
            log_warnx!("node {node}: diverged from the majority: requesting a resync");
            requested.insert(node, now);
        }
    }
}

/// Returns when the leader has reported that this node's state digest differs from the majority's,
/// that still holds after it is recomputed, and the cluster can spare this node.
pub(super) async fn wait_diverged(consensus: &Consensus) {
    let peers = &consensus.peers;
    let meta = consensus.store.meta();
    loop {
        peers.diverged.notified().await;
        if let Err(e) = block_in_place(|| meta.recompute_digest()) {
            log_warn!(e, "state digest");
        }
        sleep(EXCHANGE_TIME).await;
        if peers.has_diverged() && can_spare(consensus, peers.me.node) {
            return;
        }
    }
}
