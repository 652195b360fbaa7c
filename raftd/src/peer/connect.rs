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

use super::frame::{Conn, Run};
use super::handshake::{self, Standing, EXPELLED};
use super::link::Link;
use super::wire::PeerMsg;
use super::{dial, Links, Peer, Peers, PING_INTERVAL};
use crate::env::clock::timeout;
use crate::env::task::spawn;
use crate::util::invalid;
use common::fs::NodeId;
use common::log_info;
use futures_util::stream::FuturesUnordered;
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// A member that has been down this long is searched for at other addresses.
const MISSING_AFTER: Duration = Duration::from_secs(3);
/// Time limit for a connection that only tests an address.
const FIND_MAX: Duration = Duration::from_secs(2);

impl Peers {
    /// Opens links to `members` and closes all others.  A node that knows no members yet opens
    /// links to every peer in the table.
    pub fn keep_links(self: &Arc<Self>, members: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) {
        for (id, peer) in self.table.lock().iter_mut() {
            peer.votes = voters.contains(id);
        }
        let ids: Vec<NodeId> = self.table.lock().keys().copied().collect();
        for id in ids.into_iter().filter(|id| *id != self.me.node) {
            match members.is_empty() || members.contains(&id) {
                true => self.open(id),
                false => self.close(id),
            }
        }
    }

    /// Opens both links to a member and starts pinging it, unless the links are already open.
    fn open(self: &Arc<Self>, id: NodeId) {
        if self
            .table
            .lock()
            .get(&id)
            .is_none_or(|peer| peer.links.is_some())
        {
            return;
        }
        let links = Links {
            control: Link::open(self.clone(), id),
            entries: Link::open(self.clone(), id),
        };
        spawn(self.clone().watch(id, Arc::downgrade(&links.control)));
        if let Some(peer) = self.table.lock().get_mut(&id) {
            peer.links = Some(links);
        }
    }

    /// Drops the links to a peer, which ends their tasks and the pings.
    fn close(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            (peer.links, peer.up) = (None, false);
        }
    }

    fn links(&self, id: NodeId) -> io::Result<Links> {
        let links = self
            .table
            .lock()
            .get(&id)
            .and_then(|peer| peer.links.clone());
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
    /// any new address.  Fails if another incarnation of the peer is still answering.
    pub(super) async fn connect(&self, to: NodeId, limit: Duration) -> io::Result<Conn> {
        let (conn, other) = self.connect_anywhere(to, limit).await?;
        if self.standing(to, conn.run).await == Standing::Twin {
            return Err(invalid(
                "cloned: another node with its data directory is running",
            ));
        }
        if let Some(peer) = self.table.lock().get_mut(&to) {
            (peer.version, peer.run) = (conn.version, conn.run);
        }
        if let Some(other) = other {
            self.moved(to, other);
        }
        Ok(conn)
    }

    /// Tries the node's address and, if that fails or is slow to answer, its other addresses as
    /// they become known.  If one of those worked, returns it with the connection.
    async fn connect_anywhere(
        &self,
        to: NodeId,
        limit: Duration,
    ) -> io::Result<(Conn, Option<SocketAddr>)> {
        let Some(addr) = self.table.lock().get(&to).map(|peer| peer.addr) else {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no such peer"));
        };
        let at = |addr| async move { (addr, handshake::connect(&self.me, to, addr, limit).await) };
        let mut attempts = FuturesUnordered::from_iter([at(addr)]);
        let (mut tried, mut error) = (vec![addr], None);
        loop {
            match timeout(dial::STAGGER, attempts.next()).await {
                Ok(Some((there, Ok(conn)))) if there == addr => return Ok((conn, None)),
                Ok(Some((there, Ok(conn)))) => {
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
                    return Ok(match timeout(dial::STAGGER, known).await {
                        Ok(Some(conn)) => (conn, None),
                        _ => (conn, Some(there)),
                    });
                }
                Ok(Some((there, Err(e)))) if there == addr => match e.kind() {
                    io::ErrorKind::InvalidData => return Err(e),
                    _ => error = Some(e),
                },
                Ok(None) => return Err(error.unwrap_or_else(|| io::ErrorKind::TimedOut.into())),
                Ok(Some(_)) | Err(_) => {}
            }
            let elsewhere = self.table.lock().get(&to).map(Peer::elsewhere);
            for there in elsewhere.into_iter().flatten() {
                if !tried.contains(&there) {
                    tried.push(there);
                    attempts.push(at(there));
                }
            }
        }
    }

    /// Classifies a node that presents itself in a handshake.  If two incarnations with copies of
    /// one data directory are running, they would vote and write as one node, so the one that this
    /// node was already connected to wins.
    pub async fn standing(&self, id: NodeId, run: Run) -> Standing {
        if id == self.me.node {
            return Standing::Stranger;
        }
        if self.me.store.known_peers().is_removed(id) {
            return Standing::Gone;
        }
        let known = self
            .table
            .lock()
            .get(&id)
            .map(|peer| (peer.run, peer.links.clone()));
        let (other, links) = match known {
            None => return Standing::Stranger,
            Some((other, Some(links))) if other.is_other(run) => (other, links),
            Some(_) => return Standing::Peer,
        };
        // The link may still be up although the old incarnation has ended, so ping it.
        let pong = links.control.call(PeerMsg::Ping, PING_INTERVAL).await;
        let is_there = self
            .table
            .lock()
            .get(&id)
            .is_some_and(|peer| peer.run == other);
        match pong {
            Ok(_) if is_there => Standing::Twin,
            _ => Standing::Peer,
        }
    }

    /// Records the source address and the version of a peer's incoming connection.
    pub(super) fn called(&self, conn: &Conn, from: IpAddr) {
        if let Some(peer) = self.table.lock().get_mut(&conn.peer) {
            (peer.seen, peer.version) = (Some(from), conn.version);
        }
    }

    /// Whether a peer has this address, or last connected from it.
    pub(super) fn is_at(&self, addr: IpAddr) -> bool {
        let table = self.table.lock();
        let mut peers = table.values();
        peers.any(|peer| peer.addr.ip() == addr || peer.seen == Some(addr))
    }

    /// Whether the peer answered its last ping, or else accepts a connection now.
    pub async fn answers(&self, id: NodeId) -> bool {
        let is_up = self.view(id).is_some_and(|view| view.up);
        is_up || self.reaches(id).await
    }

    /// Whether the peer accepts a connection now.  Its last ping is ignored: it may have died
    /// since.
    pub async fn reaches(&self, id: NodeId) -> bool {
        self.connect(id, FIND_MAX).await.is_ok()
    }

    /// Whether the peer refused the last handshake because this node was removed from the cluster.
    pub fn expels(&self, id: NodeId) -> bool {
        let state = self.control(id).map(|link| link.check());
        matches!(state, Ok(Err(e)) if e.to_string() == EXPELLED)
    }

    /// The members that have been down long enough to be searched for at other addresses.
    pub fn missing(&self) -> Vec<NodeId> {
        let table = self.table.lock();
        let is_missing = |p: &Peer| p.links.is_some() && !p.up && p.since.elapsed() > MISSING_AFTER;
        let missing = table.iter().filter(|(_, peer)| is_missing(peer));
        missing.map(|(id, _)| *id).collect()
    }

    /// Tests whether member `id` answers at a new address, and if so uses that address from now on.
    pub async fn find(&self, id: NodeId, there: SocketAddr) -> bool {
        let is_tried = |(of, p): (&NodeId, &Peer)| p.addr == there && (p.up || *of == id);
        if self.table.lock().iter().any(is_tried) {
            return false;
        }
        let found = match handshake::connect(&self.me, id, there, FIND_MAX).await {
            Ok(conn) => self.standing(id, conn.run).await == Standing::Peer,
            Err(_) => false,
        };
        if found {
            self.moved(id, there);
        }
        found
    }

    fn moved(&self, id: NodeId, to: SocketAddr) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            log_info!("{}: has moved to {to}", peer.label());
            (peer.addr, peer.has_moved) = (to, true);
        }
    }

    /// The address of a live peer that was found somewhere other than at its known address.
    pub fn has_moved(&self, id: NodeId) -> Option<SocketAddr> {
        let table = self.table.lock();
        let peer = table.get(&id).filter(|peer| peer.has_moved && peer.up);
        peer.map(|peer| peer.addr)
    }
}

impl Peer {
    /// Other addresses to try: where the peer last connected from, and its addresses in dfsd.conf
    /// and in the member table.
    fn elsewhere(&self) -> Vec<SocketAddr> {
        let seen = self.seen.map(|ip| SocketAddr::new(ip, self.addr.port()));
        let known = self.fixed.into_iter().chain(self.listed);
        let mut others: Vec<SocketAddr> = seen.into_iter().chain(known).collect();
        others.retain(|addr| *addr != self.addr);
        others.dedup();
        others
    }
}
