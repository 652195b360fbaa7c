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

//! Checks the address of this node that tokens and new members get.
//!
//! An address is right if the node listens on it, or if any member reaches the node there.  It is
//! wrong only if a peer reaches the node elsewhere instead.

use super::{address, admin};
use crate::env::clock::{sleep, tick, timeout};
use crate::peer::Peers;
use crate::peer::handshake::{STAGGER, reaches_self};
use crate::peer::wire::Location;
use crate::raft::Consensus;
use common::conf::Conf;
use common::ctl::health::CtlProblem;
use common::ctl::health::Severity::{Notice, Warning};
use common::fs::NodeId;
use common::{log_debug, log_info};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

const KIND: &str = "address";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The additional pause after a check that has confirmed the address.
const CONFIRMED_FOR: Duration = Duration::from_secs(10);
const SELF_TEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds out whether this node, which listens on `listen`, is reachable at `addr`: asks all
/// members, and connects there itself.  Takes less than 2.5 seconds.  None if no member can tell.
async fn locate(peers: &Peers, listen: SocketAddr, addr: SocketAddr) -> Option<Location> {
    if addr == listen {
        return Some(Location::There);
    }
    let members = peers.members();
    // A peer usually confirms the address without a new connection.
    let delay = if members.is_empty() {
        Duration::ZERO
    } else {
        STAGGER
    };
    let ask = |id: NodeId| async move {
        if id != peers.me.node {
            return peers.ask_location(id, addr).await;
        }
        sleep(delay).await;
        let arrives = timeout(SELF_TEST_TIMEOUT, reaches_self(&peers.me, addr)).await;
        arrives.ok()?.then_some(Location::There)
    };
    let mut answers =
        FuturesUnordered::from_iter(members.into_iter().chain([peers.me.node]).map(ask));
    let mut found = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Some(Location::There) => return answer,
            // A loopback address is the end of a tunnel, which other machines cannot use.
            Some(Location::Elsewhere { addr: other, .. })
                if other.ip().is_loopback() && !addr.ip().is_loopback() => {}
            Some(Location::Elsewhere {
                has_moved: true, ..
            }) => found = answer,
            _ => found = found.or(answer),
        }
    }
    found
}

/// Task: on the leader, records the address at which a peer has found this node, as reconcile.rs
/// does for the other members.  An address that dfsctl address has set since then stays: the node
/// may be about to move there.
pub async fn correct(consensus: Consensus, conf: watch::Receiver<Conf>) {
    let peers = &consensus.peers;
    loop {
        tick(CHECK_INTERVAL).await;
        let leads_peers = consensus.raft.is_leader() && !peers.members().is_empty();
        let Some(old) = peers.recorded_addr().filter(|_| leads_peers) else {
            continue;
        };
        let listen = conf.borrow().listen;
        match locate(peers, listen, old).await {
            Some(Location::There) => sleep(CONFIRMED_FOR).await,
            Some(Location::Elsewhere {
                addr,
                has_moved: true,
            }) => {
                if let Err(e) = replace(&consensus, old, addr).await {
                    log_debug!("address {addr}: {e}");
                }
            }
            _ => {}
        }
    }
}

/// Records `new` as this node's address, if that is still `old`.
async fn replace(consensus: &Consensus, old: SocketAddr, new: SocketAddr) -> Result<(), String> {
    admin::sync(consensus).await?;
    if consensus.peers.recorded_addr() == Some(old) {
        admin::set_address(consensus, consensus.id(), new, &mut Vec::new()).await?;
        log_info!("address {old}: this node has moved to {new}");
    }
    Ok(())
}

/// The problems of this node's addresses in the member table and in its own `peer` statement, and
/// of new connections to its peers.
pub async fn problems(peers: &Peers, conf: &Conf) -> Vec<CtlProblem> {
    let (recorded, configured, blocked) = tokio::join!(
        check_recorded(peers, conf),
        check_configured(peers, conf),
        join_all(peers.members().into_iter().map(|id| check_port(peers, id)))
    );
    let all = [recorded, configured].into_iter().chain(blocked);
    all.flatten().collect()
}

/// The problem if the open connection to peer `id` works, but a new one cannot be made.
async fn check_port(peers: &Peers, id: NodeId) -> Option<CtlProblem> {
    let addr = peers.blocked_addr(id).await?;
    let text =
        format!("address: {addr} takes no new connection: a restart would cut node {id} off");
    let remedy = format!(
        "allow TCP port {} between all nodes in the firewall",
        addr.port()
    );
    Some(CtlProblem::new(Warning, KIND, text, remedy))
}

/// The problem if this node does not answer at its address in the member table.
async fn check_recorded(peers: &Peers, conf: &Conf) -> Option<CtlProblem> {
    let node = peers.me.node;
    let recorded = peers.recorded_addr()?;
    let command = |addr| address::advise(node, addr);
    match locate(peers, conf.listen, recorded).await {
        Some(Location::Elsewhere { addr, .. }) => {
            let text = format!("address: recorded as {recorded}, but the node answers at {addr}");
            Some(CtlProblem::new(Warning, KIND, text, command(addr)))
        }
        None if peers.members().is_empty() => {
            let text = format!("address: the node cannot reach itself at {recorded}");
            let remedy = format!("unless NAT forwards that address, {}", command(conf.listen));
            Some(CtlProblem::new(Notice, KIND, text, remedy))
        }
        _ => None,
    }
}

/// The problem if this node answers elsewhere than at the address in its own `peer` statement.
async fn check_configured(peers: &Peers, conf: &Conf) -> Option<CtlProblem> {
    let configured = conf.peer(peers.me.node)?.addr;
    let Location::Elsewhere { addr, .. } = locate(peers, conf.listen, configured).await? else {
        return None;
    };
    let text = format!("address: dfsd.conf has {configured}, but the node answers at {addr}");
    let remedy = "correct its peer statement on every node, and run dfsctl restart there";
    Some(CtlProblem::new(Warning, KIND, text, remedy))
}
