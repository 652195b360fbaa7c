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

//! Keeps a node from voting while its data directory may be new, or rolled back.  Such a node
//! could have forgotten entries that it acknowledged, and elect a leader that lacks them.

use super::config::Raft;
use crate::peer::Peers;
use common::fs::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

/// Whether this node may vote for a candidate whose log ends at `last`.  An emptied or restored
/// data directory could elect a leader that lacks committed entries.  So its peers must first have
/// checked for both, and the candidate must have all that they know to be committed.
pub fn may_vote(raft: &Raft, peers: &Peers, last: u64) -> bool {
    unknown_voters(raft, peers).is_empty()
        && !awaits_rollback_check(raft, peers)
        && peers.may_vote_for(last)
}

/// The voters in dfsd.conf with which this node has never completed a handshake.  It must not vote
/// until there are none: if its data directory was emptied, any one of them may be the last that
/// remembers the old one.  The cluster already knows of the loss if a node went through `dfsctl
/// replace`, and a node that joined with a token has a new ID.
pub fn unknown_voters(raft: &Raft, peers: &Peers) -> Vec<NodeId> {
    let m = raft.metrics();
    let m = m.borrow_watched();
    let known_peers = peers.me.store.known_peers();
    if known_peers.is_replaced(peers.me.node) {
        return Vec::new();
    }
    let is_unknown = |&id: &NodeId| {
        id != peers.me.node
            && peers.is_configured(id)
            && known_peers.store_of(id).is_none()
            && !known_peers.is_replaced(id)
    };
    m.membership_config.voter_ids().filter(is_unknown).collect()
}

/// Whether a running voter has yet to tell this node, after its start, how much of the log it once
/// had.  Until then it must not vote: two of three nodes that were restored from backups would be a
/// majority that has forgotten committed entries.
pub fn awaits_rollback_check(raft: &Raft, peers: &Peers) -> bool {
    let m = raft.metrics();
    let m = m.borrow_watched();
    peers.awaits_rollback_check(m.membership_config.voter_ids())
}
