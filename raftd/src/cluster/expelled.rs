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

//! Stops a node that the cluster has removed.
//!
//! After `dfsctl recover` the nodes that were taken for lost can return and form a majority of
//! their own.  A node that hears from a known peer that it is no longer a member records that in
//! its data directory and restarts.  From then on it neither stands for election nor accepts peers,
//! so it is part of no quorum.

use super::membership;
use crate::env::clock::tick;
use crate::env::task::block_in_place;
use crate::raft::Consensus;
use common::{fatal, log_warnx};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub const ALARM: &str = "removed from the cluster: not serving, see dfsd(8)";

/// Returns when a peer has reported this node's removal and that is recorded on disk; the caller
/// must then restart raftd.  Never returns if the removal was recorded before the start.
pub async fn watch(consensus: &Consensus) {
    let (store, peers) = (&consensus.store, &consensus.peers);
    if store.is_expelled() {
        log_warnx!("{ALARM}");
        return std::future::pending().await;
    }
    let by = loop {
        tick(POLL_INTERVAL).await;
        let mut nodes = peers.nodes().into_keys();
        // A node that has left on request is stopped by that request.
        match nodes.find(|node| peers.reports_removal(*node) && peers.knows(*node)) {
            Some(node) if !membership::has_left(consensus) => break node,
            _ => {}
        }
    };
    log_warnx!("node {by}: reports that this node was removed: stopping service");
    if let Err(e) = block_in_place(|| store.expel()) {
        fatal!(e, "expelled");
    }
}
