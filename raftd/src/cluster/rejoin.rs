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

//! Readmits a node that has lost its Raft state (store/datadir/quarantine.rs) under a new ID.
//!
//! Until then the node answers only pings: it does not vote, replicate or serve reads.  Its key
//! proves that it was a member, so it needs no token.  Its resync fetches only data that differ.

use super::join::{join_reply, min_new_id, pin_members};
use super::membership::TIMEOUT;
use crate::env::{clock::sleep, task::block_in_place};
use crate::fs::op::Op;
use crate::peer::wire::{Joined, PeerMsg};
use crate::raft::Consensus;
use common::fs::{FsError, NodeId};
use common::{conf::Conf, log_debug, log_warn, log_warnx};
use std::time::Duration;

const RETRY: Duration = Duration::from_secs(1);

/// For a node that has lost its Raft log and vote: asks the peers in turn until one has readmitted
/// it under a new node ID.  `store` is the new ID of its data directory.  raftd must then restart.
pub async fn rejoin(consensus: &Consensus, store: u64) {
    log_warnx!("log or metadata are lost: rejoining with a new node ID");
    loop {
        for node in consensus.peers.nodes().into_keys() {
            let Ok(link) = consensus.peers.control(node) else {
                continue;
            };
            match link.call(PeerMsg::Rejoin(store), 2 * TIMEOUT).await {
                Ok(PeerMsg::JoinRep(Ok(joined))) => {
                    let adopted = block_in_place(|| {
                        pin_members(&consensus.store, &joined)?;
                        consensus.store.set_node_id(joined.node)
                    });
                    match adopted {
                        Ok(()) => return,
                        Err(e) => log_warn!(e, "join"),
                    }
                }
                Ok(PeerMsg::JoinRep(Err(e))) => log_debug!("node {node}: {e}"),
                Ok(_) => log_debug!("node {node}: refused"),
                Err(e) => log_debug!("node {node}: {e}"),
            }
        }
        sleep(RETRY).await;
    }
}

/// Readmits member `node`, which has lost its Raft log and vote, under a new node ID; under the old
/// one it could vote twice.  `store` is the new ID of its data directory.
pub async fn readmit(
    consensus: &Consensus,
    conf: &Conf,
    node: NodeId,
    store: u64,
) -> Result<Joined, FsError> {
    let min_id = min_new_id(consensus, conf);
    let op = Op::Rejoin {
        node,
        store,
        min_id,
    };
    consensus.commit(op, TIMEOUT).await?;
    join_reply(consensus, |identity| identity.store == store)
}
