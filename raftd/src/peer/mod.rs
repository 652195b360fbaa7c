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
//! credentials      this node's key
//! frame, wire      the framing and the messages
//! connect          find a peer, and keep two links to each member
//! link             one outgoing connection: requests, replies, reconnection
//! server           accepted connections; node/rpc.rs answers their requests
//! ping             the failure detector
//! clocks           compares the wall clocks of the members
//! locate           tests an address of a peer at its request
//! refusal          why a handshake has failed
//! diagnose         why a member is out of reach, for dfsctl health
//! expected         calls from a cluster to which this node does not belong
//! rollback         detects a data directory that was restored from a copy
//! activity         a follower's recent proposals and reads, as the leader sees them
//! ```
//!
//! This file has the peer table, `Peers`.  An authenticated peer is trusted not to lie, but it may
//! be faulty, so every byte from it is validated before use.

mod activity;
mod clocks;
mod connect;
pub mod credentials;
pub mod diagnose;
pub mod expected;
pub mod frame;
pub mod handshake;
pub mod link;
mod locate;
mod outgoing;
mod ping;
mod refusal;
mod rollback;
pub mod server;
pub mod tls;
pub mod wire;

use crate::env::clock::Instant;
use crate::meta::digest::Digest;
use crate::util::Mutex;
pub use activity::Activity;
use common::fs::NodeId;
use common::log_warnx;
use frame::Incarnation;
use handshake::LocalNode;
use link::Link;
use refusal::Refusal;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The peer table: the address and the last known status of each node.
pub struct Peers {
    pub me: LocalNode,
    table: Mutex<HashMap<NodeId, Peer>>,
    /// The peer of each accepted connection.
    callers: Mutex<Vec<NodeId>>,
    compaction_index: AtomicU64,
    /// This node is unhealthy and should not lead.  Reported in every pong.
    unhealthy: AtomicBool,
    /// Notified when the leader reports that the entries this node lacks have been purged.
    pub log_gone: Notify,
    /// Notified when the leader reports that this node's state differs from the majority's.
    pub diverged: Notify,
    resync_index: AtomicU64,
    /// Results of the rollback check (rollback.rs): the highest index that this node ever told a
    /// peer it had applied, and the highest index that a peer knew to be committed.
    once_applied: AtomicU64,
    known_committed: AtomicU64,
    started: Instant,
}

struct Peer {
    addr: SocketAddr,
    /// The address in dfsd.conf, which takes precedence over the member table.
    configured_addr: Option<SocketAddr>,
    /// The address in the replicated member table.
    member_addr: Option<SocketAddr>,
    /// The source address of the peer's last incoming connection.
    caller_ip: Option<IpAddr>,
    /// `addr` was found by searching, after the known address had failed.
    has_moved: bool,
    /// The address of the last outgoing connection, and `member_addr` at that time.
    reached: Option<(SocketAddr, Option<SocketAddr>)>,
    /// The peer's clock, as last reported.
    clock: Option<(clocks::Reading, wire::ClockStatus)>,
    descr: Option<String>,
    /// The peer's highest protocol version; 0 before the first handshake.
    version: u16,
    /// The incarnation that answered the last outgoing connection.
    incarnation: Incarnation,
    /// A witness votes, but stores no file data.
    is_witness: bool,
    is_voter: bool,
    up: bool,
    needs_resync: bool,
    /// The peer has reported that it should not lead.
    unhealthy: bool,
    since: Instant,
    /// How many pings in a row the peer has answered without showing that it can connect.
    pongs_since_pinged: u32,
    /// Moving average of the round-trip times of pings.
    round_trip: Option<Duration>,
    /// The shortest of the recent ones, which load hardly affects.
    shortest_trip: Option<Duration>,
    /// The last ones, oldest first.  They show a longer route much sooner than `shortest_trip`.
    last_trips: [Duration; 3],
    /// The peer's own round-trip time to a quorum, as last reported.
    quorum_rtt: Option<Duration>,
    /// The last index of the peer's log, as last reported.
    last_index: u64,
    /// The highest applied index that the peer has reported.
    applied: u64,
    /// Nonzero while the peer is rolled back: an index that it once applied and now lacks.
    once_applied: u64,
    /// The peer has answered this node's rollback check since the last failed ping.
    rollback_checked: bool,
    /// The peer's state digest, as last reported.
    digest: Option<Digest>,
    /// The peer's digest differed from this node's at the same log index.
    diverged: bool,
    /// The peer is resyncing to the checkpoint at this index, and will need the log after it.
    resync: Option<u64>,
    /// The last logged reason why the peer is down, so that it is not logged again.
    down_reason: Option<String>,
    /// Why and when this node last refused a call from the peer's address.
    refused_call: Option<(Refusal, Instant)>,
    activity: Arc<Activity>,
    /// Open only while the peer is a member.
    links: Option<Links>,
    /// The term and the send time of the latest request that the peer acknowledged as a follower.
    last_ack: Option<(u64, Instant)>,
}

#[derive(Clone)]
struct Links {
    control: Arc<Link>,
    entries: Arc<Link>,
}

pub struct PeerView {
    pub up: bool,
    pub needs_resync: bool,
    pub unhealthy: bool,
    pub since: Duration,
    pub round_trip: Option<Duration>,
    pub last_index: u64,
    /// The highest applied index that the peer has reported.
    pub applied: u64,
    /// The index of the checkpoint that the peer is receiving; see `Peers::resync_index`.
    pub resync: Option<u64>,
    pub is_witness: bool,
}

pub const PING_INTERVAL: Duration = Duration::from_secs(1);

impl Peers {
    pub fn new(me: LocalNode, nodes: &[common::conf::Peer]) -> Arc<Peers> {
        let peers = Peers {
            me,
            table: Mutex::new(HashMap::new()),
            compaction_index: AtomicU64::new(0),
            unhealthy: AtomicBool::new(false),
            log_gone: Notify::new(),
            diverged: Notify::new(),
            resync_index: AtomicU64::new(0),
            once_applied: AtomicU64::new(0),
            known_committed: AtomicU64::new(0),
            callers: Mutex::default(),
            started: Instant::now(),
        };
        peers.reconf(nodes);
        for (node, addr) in peers.me.store.known_peers().addresses() {
            peers.set_member(node, addr, false);
        }
        Arc::new(peers)
    }

    /// Applies `f` to the entry of peer `id`, if there is one, under the table lock.
    fn get<T>(&self, id: NodeId, f: impl FnOnce(&Peer) -> T) -> Option<T> {
        self.table.lock().get(&id).map(f)
    }

    fn update(&self, id: NodeId, f: impl FnOnce(&mut Peer)) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            f(peer);
        }
    }

    /// The IDs of the peers that satisfy `filter`, in no particular order.
    fn ids(&self, filter: impl Fn(&Peer) -> bool) -> Vec<NodeId> {
        let table = self.table.lock();
        let peers = table.iter().filter(|(_, peer)| filter(peer));
        peers.map(|(id, _)| *id).collect()
    }

    /// Takes addresses and descriptions from dfsd.conf, at startup and on reload.
    pub fn reconf(&self, nodes: &[common::conf::Peer]) {
        let mut table = self.table.lock();
        for node in nodes {
            let peer = table.entry(node.id).or_insert_with(|| Peer::new(node.addr));
            peer.addr = node.addr;
            peer.has_moved = false;
            peer.configured_addr = Some(node.addr);
            peer.descr = node.descr.clone();
        }
    }

    /// Records the member table's address for `id`, and whether it is a witness.  dfsd.conf takes
    /// precedence; a new entry ends the use of an address that was found by searching.
    pub fn set_member(&self, id: NodeId, addr: SocketAddr, is_witness: bool) {
        let mut table = self.table.lock();
        let peer = table.entry(id).or_insert_with(|| Peer::new(addr));
        peer.is_witness = is_witness;
        let is_new = peer.member_addr.replace(addr) != Some(addr);
        if peer.addr != addr && (is_new || peer.configured_addr.is_none()) {
            peer.addr = peer.configured_addr.unwrap_or(addr);
            peer.has_moved = false;
        }
    }

    /// Adds a node that a peer has named as a member, unless it is already in the table.
    pub fn add_if_unknown(&self, id: NodeId, addr: SocketAddr) {
        let mut table = self.table.lock();
        table.entry(id).or_insert_with(|| Peer::new(addr));
    }

    /// Forgets a node that is no longer a member, unless dfsd.conf still names it.
    pub fn remove(&self, id: NodeId) {
        let mut table = self.table.lock();
        table.retain(|node, peer| *node != id || peer.configured_addr.is_some());
    }

    /// The address and description of every node in the table.
    pub fn nodes(&self) -> BTreeMap<NodeId, (SocketAddr, Option<String>)> {
        let table = self.table.lock();
        let node = |(id, peer): (&NodeId, &Peer)| (*id, (peer.addr, peer.descr.clone()));
        table.iter().map(node).collect()
    }

    /// The peer's highest protocol version; None before the first handshake since startup.
    pub fn version(&self, id: NodeId) -> Option<u16> {
        self.get(id, |p| p.version).filter(|version| *version > 0)
    }

    /// Whether `id` is another node that is in the table and has not been removed.
    pub fn knows(&self, id: NodeId) -> bool {
        id != self.me.node
            && !self.me.store.known_peers().is_removed(id)
            && self.table.lock().contains_key(&id)
    }

    /// A copy of the last known status of peer `id`.  This node may have an entry too, which is
    /// never `up`.
    pub fn view(&self, id: NodeId) -> Option<PeerView> {
        self.get(id, |p| PeerView {
            up: p.up,
            needs_resync: p.needs_resync,
            unhealthy: p.unhealthy,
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
        self.get(id, |p| p.configured_addr.is_some()) == Some(true)
    }

    pub fn own_last_index(&self) -> u64 {
        self.me.store.log().last().map_or(0, |id| id.index)
    }

    /// Records that the peer has acknowledged, as a follower in `term`, a request sent at `sent`.
    /// The record is part of the peer's entry, so it ends when the peer is removed.
    pub fn note_ack(&self, id: NodeId, term: u64, sent: Instant) {
        self.update(id, |p| p.last_ack = p.last_ack.max(Some((term, sent))));
    }

    /// The term and the send time of the latest request that the peer has acknowledged as a
    /// follower.
    pub fn last_ack(&self, id: NodeId) -> Option<(u64, Instant)> {
        self.table.lock().get(&id)?.last_ack
    }

    /// The record of the peer's recent proposals and reads; an unused one for an unknown peer.
    pub fn activity(&self, id: NodeId) -> Arc<Activity> {
        self.get(id, |p| p.activity.clone()).unwrap_or_default()
    }

    /// The highest compaction index that a peer has reported: no node needs the log up to it.
    pub fn compaction_index(&self) -> u64 {
        self.compaction_index.load(Ordering::Relaxed)
    }

    /// Whether this node lacks entries that its peers no longer keep, and so needs a resync.
    pub fn is_behind_compaction(&self) -> bool {
        // The index comes first: it never exceeds what a node that follows the log has by then.
        let compacted = self.compaction_index();
        self.own_last_index().max(self.me.store.committed()) < compacted
    }

    /// A lower bound on the applied index of a peer, or of this node.
    pub fn applied(&self, id: NodeId) -> u64 {
        if id == self.me.node {
            self.me.store.committed()
        } else {
            self.get(id, |p| p.applied).unwrap_or(0)
        }
    }

    /// Discards what was known of the peer's log and state, after the cluster has given up its data
    /// directory as lost.  Its new, empty one must not look like a rollback.
    pub fn reset(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            peer.applied = 0;
            peer.once_applied = 0;
            peer.last_index = 0;
            peer.digest = None;
            peer.diverged = false;
            peer.needs_resync = false;
        }
    }

    /// Logs that a peer in dfsd.conf is not a member of the cluster.
    pub fn warn_not_member(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get(&id) {
            log_warnx!("{}: not a member of the cluster", peer.label());
        }
    }

    /// Retains the log for a peer that begins a resync: all of it until it reports the index.
    pub fn note_resync_served(&self, id: NodeId) {
        self.update(id, |peer| peer.resync = Some(0));
    }

    /// During a resync of this node: the checkpoint's log index, or 0 if not known yet.  u64::MAX
    /// until the node has rejoined: it needs no log yet, and a log that is full cannot admit it.
    pub fn resync_index(&self) -> Option<u64> {
        let store = &self.me.store;
        let index = match store.rejoin_id() {
            Some(_) => u64::MAX,
            None => self.resync_index.load(Ordering::Relaxed),
        };
        store.is_resyncing().then_some(index)
    }

    /// Sets the index of the incoming checkpoint, after which peers retain the log; 0 retains all.
    pub fn set_resync_index(&self, at: u64) {
        self.resync_index.store(at, Ordering::Relaxed);
    }

    /// The highest last log index that any peer has reported.
    pub fn max_last_index(&self) -> u64 {
        let table = self.table.lock();
        table.values().map(|p| p.last_index).max().unwrap_or(0)
    }

    /// The highest applied index that any peer has reported.
    pub fn max_applied(&self) -> u64 {
        let table = self.table.lock();
        table.values().map(|p| p.applied).max().unwrap_or(0)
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

    /// Records that the log is no longer retained for the peer, which now needs a resync.
    pub fn mark_needs_resync(&self, id: NodeId) {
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
            configured_addr: None,
            member_addr: None,
            caller_ip: None,
            has_moved: false,
            reached: None,
            clock: None,
            descr: None,
            version: 0,
            incarnation: Incarnation::default(),
            is_witness: false,
            is_voter: false,
            up: false,
            needs_resync: false,
            unhealthy: false,
            since: Instant::now(),
            pongs_since_pinged: 0,
            round_trip: None,
            shortest_trip: None,
            last_trips: Default::default(),
            quorum_rtt: None,
            last_index: 0,
            applied: 0,
            once_applied: 0,
            rollback_checked: false,
            digest: None,
            diverged: false,
            resync: None,
            down_reason: None,
            refused_call: None,
            activity: Arc::default(),
            links: None,
            last_ack: None,
        }
    }

    /// Whether the peer is a live, healthy voter that can follow the log.
    fn is_fit_to_lead(&self) -> bool {
        self.up && self.is_voter && !self.unhealthy && !self.needs_resync
    }

    /// The peer's name in log messages.
    fn label(&self) -> String {
        match &self.descr {
            Some(descr) => format!("peer {} ({descr})", self.addr),
            None => format!("peer {}", self.addr),
        }
    }
}
