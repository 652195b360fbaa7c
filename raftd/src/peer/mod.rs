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

//! raftd's side towards the other nodes: how they come to trust each other
//! (hello.rs, in the TLS of tls.rs), the connections to them (link.rs), what openraft
//! sends them (network.rs), what it answers them (server.rs), what is said
//! (wire.rs), and the frames around it (frame.rs).
//! A peer is trusted to be who it is, not to make no mistake: every byte from it is
//! checked before use.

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

/// Where the other nodes are, and how they do.
pub struct Peers {
    pub me: Identity,
    table: Mutex<HashMap<NodeId, Peer>>,
    /// The highest floor of the log that a peer has told; what it says stays
    /// true.
    floor: AtomicU64,
    /// This node should not lead.
    sick: AtomicBool,
    /// The leader has told that no log has what this node lacks.
    pub left_behind: Notify,
    /// The leader has told that the tree of this node is another than that of a majority.
    pub differs: Notify,
    /// What this node takes from others is as of that entry; 0 while it is not known.
    resync: AtomicU64,
    /// What this node had applied before it was started, and what was agreed by then,
    /// as others have told since.
    had: AtomicU64,
    agreed: AtomicU64,
    started: Instant,
}

struct Peer {
    addr: SocketAddr,
    /// Where dfsd.conf has it, which counts more than the tree.
    fixed: Option<SocketAddr>,
    /// Where it is as the tree has it.
    listed: Option<SocketAddr>,
    /// From where it has connected last.
    seen: Option<IpAddr>,
    /// It was reached there, and not at the address that was known.
    has_moved: bool,
    descr: Option<String>,
    /// The highest version that it speaks; 0: it has not said yet.
    version: u16,
    /// Which run of it answers.
    run: Run,
    /// It has no contents.
    is_witness: bool,
    /// It can lead, and counts for a majority.
    votes: bool,
    up: bool,
    needs_resync: bool,
    /// It has told that it should not lead.
    sick: bool,
    since: Instant,
    /// Of the last pings, about.
    round_trip: Option<Duration>,
    /// As it told.
    reach: Option<Duration>,
    /// The last index of its log, as it told.
    last_index: u64,
    /// The highest index that it has told to have applied.
    applied: u64,
    /// Its data directory is an old copy: it has told to have that entry, and lacks it.
    had: u64,
    /// It has told what it recalls of this node, since they are connected.
    has_recalled: bool,
    /// As it told last.
    digest: Option<Digest>,
    /// Its tree was another than this node's as of the same entry.
    differs: bool,
    /// It takes the tree of others, and will need the log behind that entry.
    resync: Option<u64>,
    /// Why it or we want nothing of the other, if that was logged.
    refused: Option<String>,
    waits: Arc<Waits>,
    /// Of members only.
    links: Option<Links>,
    /// In which term it has followed this node as its leader, and when the last
    /// request was sent that it has answered as a follower.
    followed: Option<(u64, Instant)>,
}

#[derive(Clone)]
struct Links {
    control: Arc<Link>,
    entries: Arc<Link>,
}

/// How one peer does, as dfsctl shows it.
pub struct PeerView {
    pub up: bool,
    pub needs_resync: bool,
    pub sick: bool,
    pub since: Duration,
    pub round_trip: Option<Duration>,
    pub last_index: u64,
    /// It has applied all up to there.
    pub applied: u64,
    /// It takes the tree of others as of that entry; 0 while nobody knows.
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

    /// Takes over addresses and descriptions from a new dfsd.conf.
    pub fn reconf(&self, nodes: &[common::conf::Peer]) {
        let mut table = self.table.lock();
        for node in nodes {
            let peer = table.entry(node.id).or_insert_with(|| Peer::new(node.addr));
            (peer.addr, peer.has_moved) = (node.addr, false);
            peer.fixed = Some(node.addr);
            peer.descr = node.descr.clone();
        }
    }

    /// Takes over what the tree has of a member.
    pub fn learn(&self, id: NodeId, addr: SocketAddr, is_witness: bool) {
        let mut table = self.table.lock();
        let peer = table.entry(id).or_insert_with(|| Peer::new(addr));
        peer.is_witness = is_witness;
        let is_new = peer.listed.replace(addr) != Some(addr);
        if peer.addr != addr && (is_new || peer.fixed.is_none()) {
            (peer.addr, peer.has_moved) = (peer.fixed.unwrap_or(addr), false);
        }
    }

    /// Another one knows it as a member.
    pub fn meet(&self, id: NodeId, addr: SocketAddr) {
        self.table
            .lock()
            .entry(id)
            .or_insert_with(|| Peer::new(addr));
    }

    /// It is no member any more.
    pub fn remove(&self, id: NodeId) {
        self.table
            .lock()
            .retain(|node, peer| *node != id || peer.fixed.is_some());
    }

    /// All that there are, with their addresses and descriptions.
    pub fn nodes(&self) -> BTreeMap<NodeId, (SocketAddr, Option<String>)> {
        let table = self.table.lock();
        let node = |(id, peer): (&NodeId, &Peer)| (*id, (peer.addr, peer.descr.clone()));
        table.iter().map(node).collect()
    }

    /// The highest that it speaks, if it has said since the start.
    pub fn version(&self, id: NodeId) -> Option<u16> {
        let version = self.table.lock().get(&id).map(|peer| peer.version);
        version.filter(|version| *version > 0)
    }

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

    pub fn waits(&self, id: NodeId) -> Arc<Waits> {
        let table = self.table.lock();
        let waits = table.get(&id).map(|p| p.waits.clone());
        waits.unwrap_or_default()
    }

    /// Up to where nobody needs the log, as far as peers have told.
    pub fn floor(&self) -> u64 {
        self.floor.load(Ordering::Relaxed)
    }

    /// What that node has applied at least, this one or a peer.
    pub fn applied(&self, id: NodeId) -> u64 {
        match id == self.me.node {
            true => self.me.store.committed(),
            false => self.table.lock().get(&id).map_or(0, |p| p.applied),
        }
    }

    /// What was known of that node was of another data directory.
    pub fn forget(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            (peer.applied, peer.had, peer.last_index) = (0, 0, 0);
            peer.digest = None;
            (peer.differs, peer.needs_resync) = (false, false);
        }
    }

    /// It is in dfsd.conf, and no member.
    pub fn not_member(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get(&id) {
            log_warnx!("{}: not a member of the cluster", peer.label());
        }
    }

    /// This node lends the peer its tree.
    pub fn lends(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            peer.resync = Some(0);
        }
    }

    /// If this node takes the tree of others: as of which entry.
    pub fn resync(&self) -> Option<u64> {
        let is_resyncing = self.me.store.is_resyncing();
        is_resyncing.then(|| self.resync.load(Ordering::Relaxed))
    }

    pub fn takes(&self, at: u64) {
        self.resync.store(at, Ordering::Relaxed);
    }

    /// Of the logs of all others, as they told.
    pub fn last_index(&self) -> u64 {
        let table = self.table.lock();
        table.values().map(|p| p.last_index).max().unwrap_or(0)
    }

    /// Who has the whole tree, the one that has applied most first.
    pub fn sources(&self) -> Vec<NodeId> {
        let table = self.table.lock();
        let is_source = |p: &Peer| p.up && !p.needs_resync && p.resync.is_none() && !p.is_witness;
        let sources = table.iter().filter(|(_, p)| is_source(p));
        let mut sources: Vec<(u64, NodeId)> = sources.map(|(id, p)| (p.applied, *id)).collect();
        sources.sort_by(|a, b| b.cmp(a));
        sources.into_iter().map(|(_, id)| id).collect()
    }

    /// The log that the peer needs is gone; only the tree of another helps it.
    pub fn gave_up(&self, id: NodeId) {
        let label = match self.table.lock().get_mut(&id) {
            Some(peer) if !peer.needs_resync => {
                peer.needs_resync = true;
                peer.label()
            }
            _ => return,
        };
        log_warnx!("{label}: needs resync: the log it lacks is gone");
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

    /// How log lines name it.
    fn label(&self) -> String {
        match &self.descr {
            Some(descr) => format!("peer {} ({descr})", self.addr),
            None => format!("peer {}", self.addr),
        }
    }
}
