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

//! dfsctl rekey: replaces this node's key while it runs.
//!
//! 1. The node signs a new key with the old one, and replaces its key file.  The rename is atomic:
//!    after a crash the node uses the key that it finds, and the other steps follow by themselves.
//! 2. Its links reconnect.  Each handshake carries the signatures (store/datadir/lineage.rs), so a
//!    peer needs neither a quorum nor a third node to accept the new key and refuse the old one.
//! 3. The leader commits the replacement once it has dialled the node and found the new key.  The
//!    committed key overrides any other that a thief of the old one has presented to a peer.

use super::membership::{commit, find_member, is_departing, member_table, wait_until};
use super::{admin, introduce};
use crate::env::task::block_in_place;
use crate::fs::op::Op;
use crate::raft::Consensus;
use crate::store::datadir::key::PublicKey;
use common::ctl::MemberRole;
use common::fs::NodeId;
use common::log::reason;
use common::log_info;
use futures_util::future::join_all;
use std::io;

const UNCOMMITTED: &str = "the new key is in use but not committed yet, so some nodes may still \
                           accept the old one: see dfsctl health";

/// Serves dfsctl rekey, and waits until the new key is committed.  Calls must not overlap.
pub async fn rekey(consensus: &Consensus, warnings: &mut Vec<String>) -> Result<(), String> {
    let peers = &consensus.peers;
    let store = &consensus.store;
    if store.is_resyncing() || store.rejoin_id().is_some() {
        return Err(admin::IN_RESYNC.into());
    }
    admin::sync(consensus).await?;
    if !peers.me.may_propose() {
        return Err("the cluster version has not been raised yet: see the log".into());
    }
    let own = || find_member(consensus, consensus.id());
    let is_committed = || own().is_ok_and(|member| member.identity.key == peers.me.key().0);
    if own().is_ok_and(|member| is_departing(&member)) {
        return Err("this node is leaving the cluster".into());
    }
    // A key that never reached the member table would not be recorded as replaced.
    if wait_until(is_committed).await.is_err() {
        return Err("the present key is not committed yet: see dfsctl health".into());
    }
    switch_key(consensus).map_err(|e| format!("cannot store a new key: {}", reason(&e)))?;
    log_info!("node key: replaced by {}", peers.me.key());
    let members = peers.members();
    let mut handshakes = Vec::new();
    for node in &members {
        handshakes.push(peers.is_reachable(*node));
    }
    let reached = join_all(handshakes).await;
    for (node, is_reached) in members.into_iter().zip(reached) {
        if !is_reached {
            warnings.push(format!(
                "node {node}: unreachable: it accepts the old key until it has caught up"
            ));
        }
    }
    wait_until(is_committed)
        .await
        .map_err(|_| UNCOMMITTED.into())
}

/// Generates a new node key, certifies it with the old one, stores it and begins to use it.
fn switch_key(consensus: &Consensus) -> io::Result<()> {
    let me = &consensus.peers.me;
    let next = me.credentials().successor()?;
    introduce::certify_successor(consensus, next.key)?;
    block_in_place(|| me.replace_key(next))
}

/// The running members whose new keys the member table lacks, each with its old and its new key.
pub(super) fn uncommitted_keys(consensus: &Consensus) -> Vec<(NodeId, PublicKey, PublicKey)> {
    let store = &consensus.store;
    let mut found = Vec::new();
    for (node, member) in member_table(consensus) {
        let old = PublicKey(member.identity.key);
        let new = store.known_peers().replaced.current(old);
        let is_new = new != old && member.role != MemberRole::Removed;
        if is_new && consensus.is_up(node) {
            found.push((node, old, new));
        }
    }
    found
}

/// On the leader: commits the new keys.  It dials each node first, because an incoming connection
/// may be from a thief of the old key.
pub(super) async fn commit_new_keys(consensus: &Consensus) -> Result<(), String> {
    let mut done = Ok(());
    for (node, old, new) in uncommitted_keys(consensus) {
        if consensus.peers.answers_with(node, new).await {
            let old = old.0;
            let new = new.0;
            let op = Op::ReplaceKey { old, new };
            done = commit(consensus, op).await.and(done);
        }
    }
    done
}
