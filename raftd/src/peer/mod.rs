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

//! The transport between nodes, and what this node knows of each peer.
//!
//! ```text
//! tls, handshake   authenticate a connection and negotiate the protocol version
//! frame, wire      the framing and the messages
//! dial, connect    find a peer, and keep two links to each member
//! link             one outgoing connection: requests, replies, reconnection
//! server           accepted connections; node/rpc.rs answers their requests
//! ping             the failure detector
//! rollback         detects a data directory that was restored from a copy
//! activity         a follower's recent proposals and reads, as the leader sees them
//! ```
//!
//! This file has the peer table, `Peers`.  An authenticated peer is trusted not to lie, but it may
//! be faulty, so every byte from it is validated before use.

mod connect;
mod dial;
pub mod frame;
pub mod handshake;
pub mod link;
mod ping;
mod rollback;
pub mod server;
pub mod tls;
mod waits;
pub mod wire;

use crate::env::clock::Instant;
use crate::meta::digest::Digest;
use crate::util::Mutex;
use common::fs::NodeId;
use common::log_warnx;
use frame::Run;
use handshake::Identity;
use link::Link;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
pub use waits::Waits;

/// The peer table: the address and the last known status of every other node.
pub struct Peers {
    pub me: Identity,
    table: Mutex<HashMap<NodeId, Peer>>,
    /// The highest compaction index that any peer has reported.
    floor: AtomicU64,
    /// This node is unhealthy and should not lead.  Reported in every pong.
    sick: AtomicBool,
    /// Notified when the leader reports that the entries this node lacks have been purged.
    pub left_behind: Notify,
    /// Notified when the leader reports that this node's state differs from the majority's.
    pub differs: Notify,
    /// The log index of the snapshot that this node is receiving; 0 while it is unknown.
    resync: AtomicU64,
    /// Results of the rollback check (rollback.rs): the highest index that this node ever told a
    /// peer it had applied, and the highest index that a peer knew to be committed.
    had: AtomicU64,
    agreed: AtomicU64,
    started: Instant,
}

struct Peer {
    addr: SocketAddr,
    /// The address in dfsd.conf, which takes precedence over the member table.
    fixed: Option<SocketAddr>,
    /// The address in the replicated member table.
    listed: Option<SocketAddr>,
    /// The source address of the peer's last incoming connection.
    seen: Option<IpAddr>,
    /// `addr` was found by searching, after the known address had failed.
    has_moved: bool,
    descr: Option<String>,
    /// The peer's highest protocol version; 0 before the first handshake.
    version: u16,
    /// The incarnation that answered the last outgoing connection.
    run: Run,
    /// A witness votes, but stores no file data.
    is_witness: bool,
    /// The peer is a voter: it can lead, and counts toward a majority.
    votes: bool,
    up: bool,
    needs_resync: bool,
    /// The peer has reported that it should not lead.
    sick: bool,
    since: Instant,
    /// Moving average of the round-trip times of pings.
    round_trip: Option<Duration>,
    /// The peer's own round-trip time to a quorum, as last reported.
    reach: Option<Duration>,
    /// The last index of the peer's log, as last reported.
    last_index: u64,
    /// The highest applied index that the peer has reported.
    applied: u64,
    /// Nonzero while the peer is rolled back: an index that it once applied and now lacks.
    had: u64,
    /// The peer has answered this node's rollback check since the last failed ping.
    has_recalled: bool,
    /// The peer's state digest, as last reported.
    digest: Option<Digest>,
    /// The peer's digest differed from this node's at the same log index.
    differs: bool,
    /// The peer is receiving a snapshot at this index, and will need the log that follows it.
    resync: Option<u64>,
    /// The last logged reason why the peer is down, so that it is not logged again.
    refused: Option<String>,
    waits: Arc<Waits>,
    /// Open only while the peer is a member.
    links: Option<Links>,
    /// The term and the send time of the latest request that the peer acknowledged as a follower.
    followed: Option<(u64, Instant)>,
}

#[derive(Clone)]
struct Links {
    control: Arc<Link>,
    entries: Arc<Link>,
}

/// A copy of one peer's status.
pub struct PeerView {
    pub up: bool,
    pub needs_resync: bool,
    pub sick: bool,
    pub since: Duration,
    pub round_trip: Option<Duration>,
    pub last_index: u64,
    /// The highest applied index that the peer has reported.
    pub applied: u64,
    /// The index of the snapshot that the peer is receiving; Some(0) while that is unknown.
    pub resync: Option<u64>,
    pub is_witness: bool,
}

const PING_INTERVAL: Duration = Duration::from_secs(1);

impl Peers {
    pub fn new(me: Identity, nodes: &[common::conf::Peer]) -> Arc<Peers> {
        let peers = Peers {
            me,
            table: Mutex::new(HashMap::new()),
            floor: AtomicU64::new(0),
            sick: AtomicBool::new(false),
            left_behind: Notify::new(),
            differs: Notify::new(),
            resync: AtomicU64::new(0),
            had: AtomicU64::new(0),
            agreed: AtomicU64::new(0),
            started: Instant::now(),
        };
        peers.reconf(nodes);
        for (node, addr) in peers.me.store.known_peers().addresses() {
            peers.learn(node, addr, false);
        }
        Arc::new(peers)
    }

    /// Takes addresses and descriptions from dfsd.conf, at startup and on reload.
    pub fn reconf(&self, nodes: &[common::conf::Peer]) {
        let mut table = self.table.lock();
        for node in nodes {
            let peer = table.entry(node.id).or_insert_with(|| Peer::new(node.addr));
            (peer.addr, peer.has_moved) = (node.addr, false);
            peer.fixed = Some(node.addr);
            peer.descr = node.descr.clone();
        }
    }

    /// Records a member's entry in the member table.  An address in dfsd.conf takes precedence.
    pub fn learn(&self, id: NodeId, addr: SocketAddr, is_witness: bool) {
        let mut table = self.table.lock();
        let peer = table.entry(id).or_insert_with(|| Peer::new(addr));
        peer.is_witness = is_witness;
        let is_new = peer.listed.replace(addr) != Some(addr);
        if peer.addr != addr && (is_new || peer.fixed.is_none()) {
            (peer.addr, peer.has_moved) = (peer.fixed.unwrap_or(addr), false);
        }
    }

    /// Adds a node that a peer has named as a member, unless it is already in the table.
    pub fn meet(&self, id: NodeId, addr: SocketAddr) {
        self.table
            .lock()
            .entry(id)
            .or_insert_with(|| Peer::new(addr));
    }

    /// Forgets a node that is no longer a member, unless dfsd.conf still names it.
    pub fn remove(&self, id: NodeId) {
        self.table
            .lock()
            .retain(|node, peer| *node != id || peer.fixed.is_some());
    }

    /// The address and description of every node in the table.
    pub fn nodes(&self) -> BTreeMap<NodeId, (SocketAddr, Option<String>)> {
        let table = self.table.lock();
        let node = |(id, peer): (&NodeId, &Peer)| (*id, (peer.addr, peer.descr.clone()));
        table.iter().map(node).collect()
    }

    /// The peer's highest protocol version; None before the first handshake since startup.
    pub fn version(&self, id: NodeId) -> Option<u16> {
        let version = self.table.lock().get(&id).map(|peer| peer.version);
        version.filter(|version| *version > 0)
    }

    /// Whether `id` is another node that is in the table and has not been removed.
    pub fn knows(&self, id: NodeId) -> bool {
        id != self.me.node
            && !self.me.store.known_peers().is_removed(id)
            && self.table.lock().contains_key(&id)
    }

    pub fn view(&self, id: NodeId) -> Option<PeerView> {
        self.table.lock().get(&id).map(|p| PeerView {
            up: p.up,
            needs_resync: p.needs_resync,
            sick: p.sick,
            since: p.since.elapsed(),
            round_trip: p.round_trip.filter(|_| p.up),
            last_index: p.last_index,
            applied: p.applied,
            resync: p.resync,
            is_witness: p.is_witness,
        })
    }

    /// Whether dfsd.conf names this peer.
    pub fn is_configured(&self, id: NodeId) -> bool {
        self.table
            .lock()
            .get(&id)
            .is_some_and(|p| p.fixed.is_some())
    }

    /// The last index of this node's log.
    pub fn own_last_index(&self) -> u64 {
        self.me.store.log().last().map_or(0, |id| id.index)
    }

    /// Records that the peer has acknowledged, as a follower in `term`, a request sent at `sent`.
    /// The record is part of the peer's entry, so it ends when the peer is removed.
    pub fn note_ack(&self, id: NodeId, term: u64, sent: Instant) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            peer.followed = peer.followed.max(Some((term, sent)));
        }
    }

    /// The term and the send time of the latest request that the peer has acknowledged.
    pub fn last_ack(&self, id: NodeId) -> Option<(u64, Instant)> {
        self.table.lock().get(&id)?.followed
    }

    /// The record of the peer's recent proposals and reads; an unused one for an unknown peer.
    pub fn waits(&self, id: NodeId) -> Arc<Waits> {
        let table = self.table.lock();
        let waits = table.get(&id).map(|p| p.waits.clone());
        waits.unwrap_or_default()
    }

    /// The highest compaction index that a peer has reported: no node needs the log up to it.
    pub fn floor(&self) -> u64 {
        self.floor.load(Ordering::Relaxed)
    }

    /// A lower bound on the applied index of a peer, or of this node.
    pub fn applied(&self, id: NodeId) -> u64 {
        match id == self.me.node {
            true => self.me.store.committed(),
            false => self.table.lock().get(&id).map_or(0, |p| p.applied),
        }
    }

    /// Discards what was known of the peer's log and state, after its data directory was retired.
    pub fn forget(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            (peer.applied, peer.had, peer.last_index) = (0, 0, 0);
            peer.digest = None;
            (peer.differs, peer.needs_resync) = (false, false);
        }
    }

    /// Logs that a peer in dfsd.conf is not a member of the cluster.
    pub fn not_member(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get(&id) {
            log_warnx!("{}: not a member of the cluster", peer.label());
        }
    }

    /// Records that this node serves the peer a snapshot, whose index the peer will report.
    pub fn lends(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            peer.resync = Some(0);
        }
    }

    /// During a resync of this node, the index of its snapshot, or 0 while that is unknown.
    pub fn resync(&self) -> Option<u64> {
        let is_resyncing = self.me.store.is_resyncing();
        is_resyncing.then(|| self.resync.load(Ordering::Relaxed))
    }

    pub fn takes(&self, at: u64) {
        self.resync.store(at, Ordering::Relaxed);
    }

    /// The highest last log index that any peer has reported.
    pub fn last_index(&self) -> u64 {
        let table = self.table.lock();
        table.values().map(|p| p.last_index).max().unwrap_or(0)
    }

    /// The live peers that have a complete replica, highest applied index first.
    pub fn sources(&self) -> Vec<NodeId> {
        let table = self.table.lock();
        let is_source = |p: &Peer| p.up && !p.needs_resync && p.resync.is_none() && !p.is_witness;
        let sources = table.iter().filter(|(_, p)| is_source(p));
        let mut sources: Vec<(u64, NodeId)> = sources.map(|(id, p)| (p.applied, *id)).collect();
        sources.sort_by(|a, b| b.cmp(a));
        sources.into_iter().map(|(_, id)| id).collect()
    }

    /// Records that the log is no longer retained for the peer, which now needs a snapshot.
    pub fn gave_up(&self, id: NodeId) {
        let label = match self.table.lock().get_mut(&id) {
            Some(peer) if !peer.needs_resync => {
                peer.needs_resync = true;
                peer.label()
            }
            _ => return,
        };
        log_warnx!("{label}: needs resync: the log is no longer kept for it");
    }
}

impl Peer {
    fn new(addr: SocketAddr) -> Peer {
        Peer {
            addr,
            fixed: None,
            listed: None,
            seen: None,
            has_moved: false,
            descr: None,
            version: 0,
            run: Run::default(),
            is_witness: false,
            votes: false,
            up: false,
            needs_resync: false,
            sick: false,
            since: Instant::now(),
            round_trip: None,
            reach: None,
            last_index: 0,
            applied: 0,
            had: 0,
            has_recalled: false,
            digest: None,
            differs: false,
            resync: None,
            refused: None,
            waits: Arc::default(),
            links: None,
            followed: None,
        }
    }

    /// The peer's name in log messages.
    fn label(&self) -> String {
        match &self.descr {
            Some(descr) => format!("peer {} ({descr})", self.addr),
            None => format!("peer {}", self.addr),
        }
    }
}
