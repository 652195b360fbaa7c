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

//! Hands each applied entry to the services.

use super::hooks::Hooks;
use super::services::Services;
use crate::env::task::block_in_place;
use crate::fs::op::ReplaceStep;
use crate::fs::{self, Change, Member, member};
use crate::meta::MetaError;
use crate::mount::Mounts;
use crate::peer::Peers;
use crate::raft::leader_lease::Leases;
use crate::session::expiry::Liveness;
use crate::store::datadir::key::PublicKey;
use crate::store::datadir::known_peers::StoreId;
use crate::store::state_machine::{Applied, Sink};
use common::ctl::MemberRole;
use common::fs::NodeId;
use common::log_warn;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// Builds the callback that the state machine calls after each entry, in log order.  It updates the
/// leases and the peer table, invalidates caches and completes proposals, and only then publishes
/// the index in `applied`, for which reads wait.  Entries up to `replayed_upto` were committed
/// before the start.  `mounts` is set later, because it needs openraft, which needs this callback.
pub(super) fn apply_callback(
    mounts: Arc<OnceLock<Arc<Mounts>>>,
    leases: Arc<Leases>,
    liveness: Arc<Liveness>,
    hooks: Arc<Hooks>,
    services: Arc<Services>,
    replayed_upto: u64,
    applied: watch::Sender<u64>,
) -> Sink {
    Box::new(move |entry: Applied| {
        let index = entry.index;
        let peers = &leases.peers;
        debug_assert!(index >= *applied.borrow(), "the applied index went back");
        leases.raise_acked_index(index);
        for change in &entry.changes {
            match change {
                Change::SessionEvicted { session } => liveness.note_session_evicted(*session),
                Change::Delegated(_) => leases.exclude_delegated(),
                Change::DelegationEnded(session) => liveness.note_delegation_released(*session),
                Change::StoreRetired { node, store } => retire_store(peers, *node, *store),
                Change::Member { node, member } => record_member(peers, *node, member),
                Change::KeyReplaced { old, new } => {
                    note_replaced_key(peers, *old, *new);
                    save_replaced_keys(peers);
                }
                Change::ClusterVersion(version) => record_cluster_version(peers, *version),
                Change::Services(table) => services.applied(table),
                _ => {}
            }
        }
        let delegates = |change: &Change| matches!(change, Change::Delegated(_));
        // An entry that neither names nor delegates an existing inode cannot extend a write set.
        if !entry.is_self_contained || entry.changes.iter().any(delegates) {
            leases.granted.applied(&entry.changes);
        }
        // No caller waits for a replayed entry, and no mount has cached the state before it.
        if let Some(mounts) = mounts.get().filter(|_| index > replayed_upto) {
            let from = mounts.proposer.client_of(&entry);
            mounts.handle_changes(&entry, from);
            for writeback in &entry.unlocked_writebacks {
                mounts.note_unlocked_writeback(writeback);
            }
            hooks.applied(&entry.changes, from.is_some());
            mounts.proposer.applied(&entry);
            // A grant must follow the replies to the previous holder's writes in the same entry.
            for change in &entry.changes {
                mounts.locks.changed(change, index);
            }
            mounts.track_delegations(&entry);
        }
        applied.send_replace(index);
    })
}

/// Records on disk that the peer's lost data directory, with ID `store`, must never be accepted
/// again, and forgets its log position.  This waits for the disk, because it must be durable before
/// a checkpoint covers the entry.
fn retire_store(peers: &Peers, node: NodeId, store: u64) {
    let known_peers = peers.me.store.known_peers();
    // After an error, `restore_members` repeats this at the next start.
    if let Err(e) = block_in_place(|| known_peers.retire_store(node, StoreId(store))) {
        log_warn!(e, "peers");
    }
    peers.reset(node);
}

/// At the start: rebuilds the peer table, and the list of lost data directories that must be
/// refused, from the last checkpoint and from a forced recovery that is not committed yet.  If the
/// records are unreadable and another voter exists, restarts raftd for a resync.
pub(super) fn restore_members(peers: &Peers) {
    let store = &peers.me.store;
    let read = || {
        let meta = store.meta().read();
        Ok::<_, MetaError>((
            fs::replace::list(&meta)?,
            member::list(&meta)?,
            fs::rekey::list(&meta)?,
        ))
    };
    let (lost, members, keys) = read().unwrap_or_else(|e| {
        log_warn!(e, "members");
        if store.is_resyncing() || !store.can_rejoin() {
            return Default::default();
        }
        store.restart_to_resync()
    });
    for (id, lost) in lost.iter().filter(|(_, l)| l.step != ReplaceStep::Leaving) {
        retire_store(peers, lost.node, *id);
    }
    for (node, StoreId(lost)) in store.lost_peers().into_iter().flatten() {
        retire_store(peers, node, lost);
        peers.me.store.known_peers().mark_removed(node);
    }
    let mut is_unsaved = false;
    for (old, new) in keys {
        is_unsaved |= note_replaced_key(peers, old, new);
    }
    if is_unsaved {
        save_replaced_keys(peers);
    }
    for (node, member) in &members {
        record_member(peers, *node, member);
    }
    record_cluster_version(peers, store.cluster_version());
}

/// Records in memory that the node key `new` replaces `old`, which is refused from now on.  Returns
/// true if that was not known yet.
fn note_replaced_key(peers: &Peers, old: [u8; 32], new: [u8; 32]) -> bool {
    let replaced = &peers.me.store.known_peers().replaced;
    replaced.insert(PublicKey(old), PublicKey(new))
}

/// Writes the list of replaced node keys to the data directory.  An error is only logged, because
/// `restore_members` repeats this at the next start.
fn save_replaced_keys(peers: &Peers) {
    let store = &peers.me.store;
    if let Err(e) = block_in_place(|| store.known_peers().replaced.save(store.dir())) {
        log_warn!(e, "rekeyed");
    }
}

/// Copies a changed member to the peer table and to the file of known peers.  After an error,
/// `restore_members` repeats this at the next start.
fn record_member(peers: &Peers, node: NodeId, member: &Member) {
    let known_peers = peers.me.store.known_peers();
    if member.role == MemberRole::Removed {
        known_peers.mark_removed(node);
        return peers.remove(node);
    }
    if let Err(e) = block_in_place(|| known_peers.pin_member(node, &member.identity)) {
        log_warn!(e, "peers");
    }
    let is_witness = member.role == MemberRole::Witness;
    peers.set_member(node, member.identity.addr, is_witness);
}

/// Records the cluster version in the data directory, so that an older release refuses to open a
/// log that it cannot read.  After an error, this is repeated at the next start.
fn record_cluster_version(peers: &Peers, version: u16) {
    if let Err(e) = block_in_place(|| peers.me.store.set_cluster_version(version)) {
        log_warn!(e, "identity");
    }
}
