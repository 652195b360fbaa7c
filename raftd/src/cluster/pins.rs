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

//! Checks the pinned keys against the member table.
//!
//! A node that is behind takes keys from its peers (reconcile.rs) and from certificates
//! (introduce.rs).  These may come from a node whose removal it has missed, so they last only until
//! it has caught up.  Such pins have an address, like those from the table.  A pin without one comes
//! from a handshake, and may be newer than the table.

use super::membership::{TIMEOUT, member_table};
use crate::env::task::block_in_place;
use crate::fs::op::Identity;
use crate::raft::Consensus;
use crate::store::datadir::key::PublicKey;
use crate::store::datadir::known_peers::StoreId;
use common::fs::NodeId;
use common::log_info;

/// Corrects the pins (the peers' keys that this node has stored) that differ from the member table,
/// after a read barrier has made that current.  Call it before a pin is copied to the table.
pub(super) async fn check(consensus: &Consensus) -> Result<(), String> {
    if peers_with_wrong_pins(consensus).is_empty() {
        return Ok(());
    }
    let current = consensus.sync(TIMEOUT / 5).await;
    current.map_err(|e| e.to_string())?;
    let peers = &consensus.peers;
    let known_peers = consensus.store.known_peers();
    for (node, key, identity) in peers_with_wrong_pins(consensus) {
        let corrected = block_in_place(|| match identity {
            Some(identity) => known_peers.pin_member(node, &identity),
            None => known_peers.forget(node, key),
        });
        corrected.map_err(|e| e.to_string())?;
        log_info!("node {node}: dropped a key that the member table does not have");
        let is_member = member_table(consensus).iter().any(|(id, _)| *id == node);
        if !is_member {
            peers.remove(node);
        }
    }
    Ok(())
}

/// The peers whose pins (stored key and data directory ID) differ from this node's member table.
/// Each comes with its pinned key, and with its identity in the table unless that is retired.
fn peers_with_wrong_pins(consensus: &Consensus) -> Vec<(NodeId, PublicKey, Option<Identity>)> {
    let known_peers = consensus.store.known_peers();
    let pin = |(node, _)| Some((node, known_peers.store_of(node)?, known_peers.key_of(node)?));
    // Read the pins first: apply changes them after the table.
    let pins = Vec::from_iter(known_peers.addresses().into_iter().filter_map(pin));
    let table = member_table(consensus);
    let recorded = |node| table.iter().find(|(id, _)| *id == node);
    // The table is incomplete or unreadable.
    if consensus.store.is_resyncing() || recorded(consensus.id()).is_none() {
        return Vec::new();
    }
    let difference = |(node, store, key): (NodeId, StoreId, PublicKey)| {
        let identity = recorded(node).map(|(_, member)| member.identity);
        let identity = identity.filter(|of| !known_peers.is_retired(StoreId(of.store)));
        let current = |of: Identity| known_peers.replaced.current(PublicKey(of.key));
        let matches = identity.is_some_and(|of| (of.store, current(of)) == (store.0, key));
        (node != consensus.id() && !matches).then_some((node, key, identity))
    };
    pins.into_iter().filter_map(difference).collect()
}
