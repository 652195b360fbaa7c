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

//! Tests an address of a peer, mostly at its request: a node behind NAT cannot test its own.

use super::link::CONNECT_TIMEOUT;
use super::wire::{Location, PeerMsg};
use super::{Peers, handshake};
use crate::env::clock::timeout;
use common::fs::NodeId;
use std::net::SocketAddr;
use std::time::Duration;

/// The time for a TCP connection, which the peer's kernel accepts under any load.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);

impl Peers {
    /// The address of member `id`, if a new TCP connection to it fails although the open one
    /// answers a ping within half of `DIAL_TIMEOUT`.  That suggests a firewall.
    pub async fn blocked_addr(&self, id: NodeId) -> Option<SocketAddr> {
        let (addr, _) = self.get(id, |peer| peer.reached.filter(|_| peer.up))??;
        if let Ok(Ok(_)) = timeout(DIAL_TIMEOUT, handshake::dial(addr)).await {
            return None;
        }
        let link = self.control(id).ok()?;
        let pong = link.call(PeerMsg::Ping, DIAL_TIMEOUT / 2).await;
        pong.is_ok().then_some(addr)
    }

    /// This node's address in the member table.  Never waits for the disk.
    pub fn recorded_addr(&self) -> Option<SocketAddr> {
        self.get(self.me.node, |own| own.member_addr)?
    }

    /// Asks member `id` whether it reaches this node at `addr`.
    pub async fn ask_location(&self, id: NodeId, addr: SocketAddr) -> Option<Location> {
        let link = self.control(id).ok()?;
        let limit = CONNECT_TIMEOUT + handshake::STAGGER;
        match link.call(PeerMsg::Locate(addr), limit).await {
            Ok(PeerMsg::Located(location)) => Some(location),
            _ => None,
        }
    }

    /// Whether peer `id` answers at `tested`.  A failure counts only if the peer answers at its
    /// last address in half the time, so that load or an outage does not make an address wrong.
    pub async fn locate(&self, id: NodeId, tested: SocketAddr) -> Option<Location> {
        let ((addr, recorded), is_up) = self.get(id, |peer| peer.reached.zip(Some(peer.up)))??;
        if addr == tested {
            return is_up.then_some(Location::There);
        }
        // A full handshake would count as one of the links from which the peer infers that it is
        // reachable.
        let answers = |at: SocketAddr, limit: Duration| async move {
            let found = timeout(limit, handshake::key_at(&self.me, at)).await;
            let pinned = self.me.store.known_peers().key_of(id);
            matches!(found, Ok(Ok(key)) if Some(key) == pinned)
        };
        let (is_there, is_elsewhere) = tokio::join!(
            answers(tested, CONNECT_TIMEOUT),
            answers(addr, CONNECT_TIMEOUT / 2)
        );
        let has_moved = recorded == Some(tested);
        if is_there {
            Some(Location::There)
        } else {
            is_elsewhere.then_some(Location::Elsewhere { addr, has_moved })
        }
    }
}
