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

//! Opens the links to the members, follows a peer to a new address, and detects cloned nodes.

use super::frame::{Conn, Incarnation};
use super::handshake::{self, PeerStatus, STAGGER};
use super::link::Link;
use super::refusal::Refusal;
use super::wire::PeerMsg;
use super::{Links, PING_INTERVAL, Peer, Peers};
use crate::env::clock::timeout;
use crate::env::task::spawn;
use crate::store::datadir::key::PublicKey;
use common::fs::NodeId;
use common::log_info;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// A member that has been down this long is searched for at other addresses.
const MISSING_AFTER: Duration = Duration::from_secs(3);
/// Time limit for a connection that only tests an address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// Keeps links to exactly `members`; to every peer in the table if no members are known yet.
    pub fn keep_links(self: &Arc<Self>, members: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) {
        for (id, peer) in self.table.lock().iter_mut() {
            peer.is_voter = voters.contains(id);
        }
        let ids = self.ids(|_| true);
        for id in ids.into_iter().filter(|id| *id != self.me.node) {
            if members.is_empty() || members.contains(&id) {
                self.open_links(id);
            } else {
                // Dropping the links ends their tasks and the pings.
                self.update(id, |peer| {
                    peer.links = None;
                    peer.up = false;
                });
            }
        }
    }

    /// Opens the two links to a known peer and starts pinging it, unless they are open already.
    fn open_links(self: &Arc<Self>, id: NodeId) {
        if self.get(id, |peer| peer.links.is_some()) != Some(false) {
            return;
        }
        let links = Links {
            control: Link::open(self.clone(), id),
            entries: Link::open(self.clone(), id),
        };
        spawn(self.clone().ping_loop(id, Arc::downgrade(&links.control)));
        self.update(id, |peer| peer.links = Some(links));
    }

    fn links(&self, id: NodeId) -> io::Result<Links> {
        let links = self.get(id, |peer| peer.links.clone()).flatten();
        links.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "not a member"))
    }

    /// The link for small, urgent messages.
    pub fn control(&self, id: NodeId) -> io::Result<Arc<Link>> {
        Ok(self.links(id)?.control)
    }

    /// The link for messages that carry payloads.
    pub fn entries(&self, id: NodeId) -> io::Result<Arc<Link>> {
        Ok(self.links(id)?.entries)
    }

    /// Opens an authenticated connection to a peer, and records its version, its incarnation and
    /// any new address.  Refuses a clone: the earlier process with that node ID still answers.
    pub(super) async fn connect(&self, to: NodeId, limit: Duration) -> io::Result<Conn> {
        let known = self.get(to, |peer| (peer.addr, peer.member_addr));
        let (addr, recorded) =
            known.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such peer"))?;
        let (conn, other) = self.connect_anywhere(to, addr, limit).await?;
        if self.status_of(to, conn.incarnation).await == PeerStatus::Duplicate {
            return Err(Refusal::PeerClone.into());
        }
        if let Some(peer) = self.table.lock().get_mut(&to) {
            peer.version = conn.version;
            peer.incarnation = conn.incarnation;
            peer.reached = Some((other.unwrap_or(addr), recorded));
        }
        if let Some(other) = other {
            self.set_moved(to, other);
        }
        Ok(conn)
    }

    /// Connects to node `to` at its known `addr` and, after a failure or STAGGER, at its other
    /// addresses in parallel.  Returns the connection, and its address if that is not `addr`.  A
    /// refusal at `addr` ends the search.
    async fn connect_anywhere(
        &self,
        to: NodeId,
        addr: SocketAddr,
        limit: Duration,
    ) -> io::Result<(Conn, Option<SocketAddr>)> {
        let at = |addr| async move { (addr, handshake::connect(&self.me, to, addr, limit).await) };
        let mut attempts = FuturesUnordered::from_iter([at(addr)]);
        let mut tried = vec![addr];
        let mut error = None;
        loop {
            match timeout(STAGGER, attempts.next()).await {
                Ok(Some((candidate, Ok(conn)))) if candidate == addr => return Ok((conn, None)),
                Ok(Some((candidate, Ok(conn)))) => {
                    // Prefer the known address: a peer that has just started is slow to answer at
                    // all of its addresses.
                    let known = async {
                        while let Some((at, result)) = attempts.next().await {
                            if at == addr {
                                return result.ok();
                            }
                        }
                        None
                    };
                    return Ok(match timeout(STAGGER, known).await {
                        Ok(Some(conn)) => (conn, None),
                        _ => (conn, Some(candidate)),
                    });
                }
                Ok(Some((candidate, Err(e)))) if candidate == addr => match e.kind() {
                    io::ErrorKind::InvalidData => return Err(e),
                    _ => error = Some(e),
                },
                Ok(None) => return Err(error.unwrap_or_else(|| io::ErrorKind::TimedOut.into())),
                Ok(Some(_)) | Err(_) => {}
            }
            let others = self.get(to, Peer::other_addrs);
            for candidate in others.into_iter().flatten() {
                if !tried.contains(&candidate) {
                    tried.push(candidate);
                    attempts.push(at(candidate));
                }
            }
        }
    }

    /// Classifies a node in a handshake.  A new `incarnation` means a restart, or a clone of the
    /// data directory if the old process still answers; the two would vote and write as one node.
    pub async fn status_of(&self, id: NodeId, incarnation: Incarnation) -> PeerStatus {
        if id == self.me.node {
            return PeerStatus::Unknown;
        }
        if self.me.store.known_peers().is_removed(id) {
            return PeerStatus::Removed;
        }
        let known = self.get(id, |peer| (peer.incarnation, peer.links.clone()));
        let (other, links) = match known {
            None => return PeerStatus::Unknown,
            Some((other, Some(links))) if other.differs_from(incarnation) => (other, links),
            Some(_) => return PeerStatus::Known,
        };
        // The link may still be up although the old incarnation has ended, so ping it.
        let pong = links.control.call(PeerMsg::Ping, PING_INTERVAL).await;
        let is_running = self.get(id, |peer| peer.incarnation == other) == Some(true);
        match pong {
            Ok(_) if is_running => PeerStatus::Duplicate,
            _ => PeerStatus::Known,
        }
    }

    /// Records the source address and the protocol version of a peer that has connected to this
    /// node.
    pub(super) fn note_caller(&self, conn: &Conn, from: IpAddr) {
        if let Some(peer) = self.table.lock().get_mut(&conn.peer) {
            peer.caller_ip = Some(from);
            peer.version = conn.version;
        }
    }

    /// Whether a peer has this address, or last connected from it.
    pub(super) fn is_peer_addr(&self, addr: IpAddr) -> bool {
        let table = self.table.lock();
        let mut peers = table.values();
        peers.any(|peer| peer.addr.ip() == addr || peer.caller_ip == Some(addr))
    }

    /// Whether the peer answers a ping or accepts a connection now.  The last periodic ping is no
    /// evidence: the peer may have stopped or started since.
    pub async fn is_alive(&self, id: NodeId) -> bool {
        let answers = match self.control(id) {
            Ok(link) => link.call(PeerMsg::Ping, PING_INTERVAL).await.is_ok(),
            Err(_) => false,
        };
        answers || self.is_reachable(id).await
    }

    /// Whether the peer accepts a connection now; it may have died since its last pong.
    pub async fn is_reachable(&self, id: NodeId) -> bool {
        self.connect(id, PROBE_TIMEOUT).await.is_ok()
    }

    /// Whether node `id`, which may be this one, uses `key` at its address now.
    pub async fn answers_with(&self, id: NodeId, key: PublicKey) -> bool {
        if id == self.me.node {
            return key == self.me.key();
        }
        let conn = self.connect(id, PROBE_TIMEOUT).await;
        conn.is_ok_and(|conn| conn.key == key)
    }

    /// Whether the peer refused the last handshake because this node was removed from the cluster.
    pub fn reports_removal(&self, id: NodeId) -> bool {
        self.control(id)
            .is_ok_and(|link| link.refusal() == Some(Refusal::Removed))
    }

    /// Whether the peer may be down only because it lacks this node's present key.  A peer that
    /// knows this node's ID but has no key for it hangs up after the handshake, without a refusal.
    pub fn needs_introduction(&self, id: NodeId) -> bool {
        let refusal = self.control(id).ok().and_then(|link| link.refusal());
        match refusal {
            Some(refusal) => matches!(refusal, Refusal::Closed | Refusal::OwnStoreChanged),
            None => self.missing().contains(&id),
        }
    }

    /// The members that have been down long enough to be searched for at other addresses.
    pub fn missing(&self) -> Vec<NodeId> {
        self.ids(|p| p.links.is_some() && !p.up && p.since.elapsed() > MISSING_AFTER)
    }

    /// Tests by a handshake whether member `id` answers at `candidate`, and if so uses that address
    /// from now on.  Skips the member's present address, and those of live peers.
    pub async fn try_addr(&self, id: NodeId, candidate: SocketAddr) -> bool {
        let is_tried = |(of, p): (&NodeId, &Peer)| p.addr == candidate && (p.up || *of == id);
        if self.table.lock().iter().any(is_tried) {
            return false;
        }
        let found = match handshake::connect(&self.me, id, candidate, PROBE_TIMEOUT).await {
            Ok(conn) => self.status_of(id, conn.incarnation).await == PeerStatus::Known,
            Err(_) => false,
        };
        if found {
            self.set_moved(id, candidate);
        }
        found
    }

    /// Uses the address `to`, at which a search has found peer `id`, from now on.
    fn set_moved(&self, id: NodeId, to: SocketAddr) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            log_info!("{}: has moved to {to}", peer.label());
            peer.addr = to;
            peer.has_moved = true;
        }
    }

    /// The address of a live peer that was found somewhere other than at its known address.
    pub fn moved_addr(&self, id: NodeId) -> Option<SocketAddr> {
        self.get(id, |p| (p.has_moved && p.up).then_some(p.addr))?
    }
}

impl Peer {
    /// Other addresses to try: that of its last call, of dfsd.conf and of the member table.
    fn other_addrs(&self) -> Vec<SocketAddr> {
        let port = self.addr.port();
        let seen = self.caller_ip.map(|ip| SocketAddr::new(ip, port));
        let known = self.configured_addr.into_iter().chain(self.member_addr);
        let mut others: Vec<SocketAddr> = seen.into_iter().chain(known).collect();
        others.retain(|addr| *addr != self.addr);
        others.dedup();
        others
    }
}

#[cfg(test)]
mod tests {
    use super::handshake::tests::{greet, me, run};
    use super::*;
    use crate::env::net::TcpListener;
    use std::cell::Cell;
    use std::future::{Future, poll_fn, ready};
    use std::pin::pin;

    #[test]
    fn the_known_address_wins_although_it_answers_later() {
        // Nothing drives this runtime, so a timer that is created in its context never expires.
        let mut frozen = tokio::runtime::Builder::new_current_thread();
        let frozen = frozen.enable_all().build().unwrap();
        run(async {
            let client = me(1);
            let server = me(2);
            let id = NodeId(2);
            greet(&client, id, &server).await.0.unwrap();
            let known = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = known.local_addr().unwrap();
            let mut peer = Peer::new(addr);
            peer.member_addr = Some(other.local_addr().unwrap());
            let peers = Peers::new(client.identity, &[]);
            peers.table.lock().insert(id, peer);

            // Time stops for the client once it has dialled both addresses.
            let is_frozen = Cell::new(false);
            let mut connect = pin!(peers.connect(id, Duration::from_secs(60)));
            let connect = poll_fn(|cx| {
                let _context = is_frozen.get().then(|| frozen.enter());
                connect.as_mut().poll(cx)
            });
            let answer = async {
                let late = known.accept().await.unwrap().0;
                let early = other.accept().await.unwrap().0;
                is_frozen.set(true);
                let status_of = |_, _| ready(PeerStatus::Known);
                let early = handshake::accept(&server.identity, status_of, early, addr.ip()).await;
                let late = handshake::accept(&server.identity, status_of, late, addr.ip()).await;
                (early, late)
            };
            let (conn, (early, late)) = tokio::join!(connect, answer);
            assert!(conn.is_ok() && early.is_ok());
            assert_eq!(peers.nodes()[&id].0, addr);
            assert!(late.is_ok());
        });
    }
}
