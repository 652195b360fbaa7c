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

//! Introduces this node to a member that was absent when it joined or got a new data directory.
//!
//! Such a member normally gets the new key from a peer that it knows (reconcile.rs), but a majority
//! may contain no such peer.  So each node obtains a chain of certificates from a peer
//! (store/datadir/certificate.rs), and presents it to any member that refuses its handshake or
//! stays unreachable:
//!
//! ```text
//!  this node                            absent member
//!    handshake without IDs; Introduce -> verifies the chain, pins the key, and hangs up
//!    ordinary handshake -------------->  accepts
//! ```
//!
//! Each signer has either joined before the member's absence and is pinned there, or has joined
//! later and passed on its own chain.  The pin is checked when the member has caught up (pins.rs).
//! If this node has no chain that the member can verify, the member accepts it only once a third
//! node, which the member knows, is up.

use super::membership::{POLL_INTERVAL, find_member, is_departing};
use crate::env::clock::{sleep, tick};
use crate::env::task::block_in_place;
use crate::fs::op::Identity;
use crate::peer::handshake;
use crate::peer::wire::PeerMsg;
use crate::raft::Consensus;
use crate::raft::submit::may_write;
use crate::store::datadir::certificate::{self, CHAIN_MAX, Certificate};
use crate::store::datadir::key::PublicKey;
use crate::util::invalid;
use common::fs::NodeId;
use common::{log_debug, log_info};
use futures_util::future::join_all;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(1);
/// A node that has heard from a leader within this time learns of new members from the log.
const LEADERLESS_AFTER: Duration = Duration::from_secs(2);

/// Task: obtains a chain of certificates that proves this node's membership, then presents it to
/// the members that do not know its key.
pub async fn run(consensus: Consensus) {
    if consensus.store.is_expelled() {
        return;
    }
    let mut chain = obtain_chain(&consensus).await;
    loop {
        tick(RETRY).await;
        if !certifies_this_node(&consensus, &chain) {
            chain = obtain_chain(&consensus).await;
        }
        let mut members = consensus.peers.members();
        members.retain(|node| consensus.peers.needs_introduction(*node));
        let introductions = members.into_iter().map(async |node| {
            if let Err(e) = introduce(&consensus, node, &chain).await {
                log_debug!("node {node}: introduction: {e}");
            }
        });
        join_all(introductions).await;
    }
}

/// This node's entry in the member table, if that names its present data directory.  The node has
/// then applied its own admission, and so every earlier removal.
fn own_identity(consensus: &Consensus) -> Option<Identity> {
    let own = find_member(consensus, consensus.id()).ok()?.identity;
    (own.store == consensus.store.id().0).then_some(own)
}

/// Whether `chain` certifies this node's present ID, data directory and key.
fn certifies_this_node(consensus: &Consensus, chain: &[Certificate]) -> bool {
    let own = (
        consensus.id(),
        consensus.store.id().0,
        consensus.peers.me.key().0,
    );
    let last = chain.last().map(|last| (last.node, last.store, last.key));
    chain.len() <= CHAIN_MAX && last == Some(own)
}

/// The chain of certificates in the data directory, up to the last one that certifies this node as
/// it is now.  None if there is no such certificate.
fn stored_chain(consensus: &Consensus) -> Option<Vec<Certificate>> {
    let mut chain = block_in_place(|| consensus.store.chain());
    // An interrupted dfsctl rekey leaves a certificate for a key that was never used.
    while !certifies_this_node(consensus, &chain) {
        chain.pop()?;
    }
    Some(chain)
}

/// Whether this node probably has the oldest key of the running members that can sign: the lowest
/// ID, with replaced nodes last.  A node without a leader may not know yet which are running.
fn has_oldest_key(consensus: &Consensus) -> bool {
    let age = |node| (consensus.store.known_peers().is_replaced(node), node);
    let mut running = consensus.peers.members();
    running.retain(|node| consensus.is_up(*node));
    running.retain(|node| age(*node) < age(consensus.id()));
    running.is_empty() && has_leader(consensus)
}

/// Whether this node has recently heard from a leader, or leads with a valid lease itself.
fn has_leader(consensus: &Consensus) -> bool {
    consensus.leases.since_leader_contact() < LEADERLESS_AFTER || may_write(&consensus.raft)
}

/// Returns this node's stored chain of certificates, or else asks the peers until one issues it.
/// Asks only after this node has applied its own admission: a replaced node must not reach a stale
/// peer while it lacks its former log.
async fn obtain_chain(consensus: &Consensus) -> Vec<Certificate> {
    let store = &consensus.store;
    let peers = &consensus.peers;
    if let Some(stored) = stored_chain(consensus) {
        return stored;
    }
    loop {
        tick(POLL_INTERVAL).await;
        if own_identity(consensus).is_none() {
            continue;
        }
        let mut signers = peers.members();
        signers.retain(|signer| consensus.is_up(*signer));
        for link in signers.into_iter().filter_map(|id| peers.control(id).ok()) {
            let chain = match link.call(PeerMsg::Certify, REQUEST_TIMEOUT).await {
                Ok(PeerMsg::CertifyRep(chain)) if certifies_this_node(consensus, &chain) => chain,
                _ => continue,
            };
            match block_in_place(|| store.save_chain(&chain)) {
                Ok(()) => return chain,
                Err(e) => log_debug!("certificate: {e}"),
            }
            sleep(RETRY).await;
        }
    }
}

/// Serves Certify: this node's chain, extended by a certificate for the member `node`.  Only the
/// oldest member starts a new chain, because an absent member is most likely to know its key.
pub fn certify(consensus: &Consensus, node: NodeId) -> Option<Vec<Certificate>> {
    let member = find_member(consensus, node).ok();
    let identity = member.filter(|member| !is_departing(member))?.identity;
    let chain = stored_chain(consensus).or_else(|| has_oldest_key(consensus).then(Vec::new))?;
    extend(consensus, chain, node, &identity).ok()
}

/// For dfsctl rekey: appends a certificate for this node's `next` key to its stored chain of
/// certificates, if it has one.
pub(super) fn certify_successor(consensus: &Consensus, next: PublicKey) -> io::Result<()> {
    let (Some(chain), Some(mut own)) = (stored_chain(consensus), own_identity(consensus)) else {
        return Ok(());
    };
    own.key = next.0;
    let chain = extend(consensus, chain, consensus.id(), &own)?;
    block_in_place(|| consensus.store.save_chain(&chain))
}

/// Signs a certificate for `node` and appends it to this node's `chain`, of which only the last
/// `CHAIN_MAX` certificates are returned.
fn extend(
    consensus: &Consensus,
    mut chain: Vec<Certificate>,
    node: NodeId,
    identity: &Identity,
) -> io::Result<Vec<Certificate>> {
    let own = consensus.peers.me.credentials();
    if chain.last().is_some_and(|last| last.key != own.key.0) {
        return Err(invalid("the node key has just been replaced"));
    }
    chain.push(Certificate::new(
        consensus.id(),
        &own.pkcs8,
        node,
        identity,
    )?);
    Ok(chain.split_off(chain.len().saturating_sub(CHAIN_MAX)))
}

/// Presents this node's `chain` of certificates and its address to the member `node`, so that the
/// member accepts this node's key.  Does nothing if either address is unknown.
async fn introduce(consensus: &Consensus, node: NodeId, chain: &[Certificate]) -> io::Result<()> {
    let peers = &consensus.peers;
    let own = own_identity(consensus).map(|own| own.addr);
    let (Some(addr), Some((to, _))) = (own, peers.nodes().remove(&node)) else {
        return Ok(());
    };
    let chain = chain.to_vec();
    handshake::introduce(&peers.me, to, PeerMsg::Introduce { addr, chain }).await
}

/// Serves Introduce from a caller that has proven that it owns `key`, and claims to be at `addr`.
/// Refuses until this node has applied its own admission, because only its state shows which
/// certificates are revoked.
pub(super) fn accept(
    consensus: &Consensus,
    key: PublicKey,
    addr: SocketAddr,
    chain: &[Certificate],
) -> io::Result<()> {
    if has_leader(consensus) || own_identity(consensus).is_none() {
        return Err(invalid("introduction: not accepted now"));
    }
    let known_peers = consensus.store.known_peers();
    let valid = certificate::verify(chain, known_peers);
    let valid = valid.filter(|valid| valid.key == key.0 && valid.node != consensus.id());
    let Certificate {
        node, store, key, ..
    } = valid.ok_or_else(|| invalid("introduction: no valid certificate"))?;
    block_in_place(|| known_peers.pin_member(node, &Identity { store, key, addr }))?;
    consensus.peers.add_if_unknown(node, addr);
    log_info!("node {node}: has proven its membership with a certificate");
    Ok(())
}
