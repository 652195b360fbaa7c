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

mod dial;
pub mod frame;
pub mod handshake;
mod heartbeat;
pub mod link;
pub mod server;
pub mod tls;
pub mod wire;

use self::handshake::{Identity, Run, Standing, EXPELLED};
use crate::env::clock::{tick, timeout, Instant};
use crate::env::task::spawn;
use crate::meta::digest::Digest;
use crate::raft::config::Raft;
use crate::raft::read_lease::{Readers, Reading};
use crate::session::lease::Heard;
use crate::util::{invalid, Mutex};
use common::fs::{NodeId, SessionId};
use common::{log_info, log_warn, log_warnx};
use frame::Conn;
use futures_util::stream::FuturesUnordered;
use futures_util::StreamExt;
use link::Link;
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{watch, Notify};
use wire::{PeerMsg, Pong};

/// That a peer has not been heard of since the start is told once, but not while
/// all are only just starting.
const SILENT_AFTER: Duration = Duration::from_secs(10);

/// From then on a member that is down is looked for elsewhere.
const MISSING_AFTER: Duration = Duration::from_secs(3);
const FIND_MAX: Duration = Duration::from_secs(2);

/// Where the other nodes are, and how they do.
pub struct Peers {
    pub me: Identity,
    table: Mutex<HashMap<NodeId, Peer>>,
    /// Highest index by which a caller anywhere may have been answered, as far
    /// as that is this node's doing: it has applied it, or told a peer as its
    /// leader that it is committed.
    answered: AtomicU64,
    /// The highest floor of the log that a peer has told; what it says stays
    /// true.
    floor: AtomicU64,
    /// The last term in which this node has given its leadership away: from then
    /// on its lease proves nothing.
    handed_over: AtomicU64,
    /// Held by who does.
    pub handing_over: tokio::sync::Mutex<()>,
    /// This node should not lead.
    sick: AtomicBool,
    in_minority: AtomicBool,
    /// Who has asked this node as the leader, and when.
    pub heard: Heard,
    /// Who may read without asking, by this node as the leader; and what it may itself.
    pub readers: Readers,
    pub reading: Reading,
    /// Tells that a peer has followed this node as its leader once more.
    followed: watch::Sender<()>,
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
    /// When this node has followed a leader last.
    led: Mutex<Option<Instant>>,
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

/// Whether a peer waits to hear what is committed.
#[derive(Default)]
pub struct Waits {
    since: Mutex<Option<Instant>>,
    wake: Notify,
    /// As what it proposes; 0: nobody knows.
    session: AtomicU64,
    /// What it has proposed in the entries up to there it may have no more.
    lacks: AtomicU64,
}

impl Waits {
    /// It means to read: what was committed by now.
    pub fn reads(&self) {
        self.wake.notify_one();
    }

    /// It has proposed something, and its callers wait.
    pub fn proposes(&self, session: Option<SessionId>) {
        let session = session.map_or(0, |session| session.0);
        self.session.store(session, Ordering::Relaxed);
        *self.since.lock() = Some(Instant::now());
        self.wake.notify_one();
    }

    /// Whether it did that a moment ago.
    pub fn has_proposed(&self) -> bool {
        let since = *self.since.lock();
        since.is_some_and(|at| at.elapsed() < PROPOSES_FOR)
    }

    /// Whether it is likely to have in its memory what that session has proposed in that
    /// entry.
    pub fn keeps(&self, session: SessionId, index: u64) -> bool {
        self.session.load(Ordering::Relaxed) == session.0
            && self.lacks.load(Ordering::Relaxed) < index
    }

    pub fn lacks(&self, upto: u64) {
        self.lacks.fetch_max(upto, Ordering::Relaxed);
    }

    /// Until it waits.
    pub async fn begun(&self) {
        self.wake.notified().await;
    }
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
/// A voter that answers neither pings nor heartbeats for this long is out of reach.
const LOST_AFTER: Duration = Duration::from_secs(2);
/// Whoever can answer has done so by then.
const RECALL_MAX: Duration = Duration::from_secs(3);
const RECALL_AGAIN: Duration = Duration::from_millis(100);
/// Who is being started accepts connections by then.
const STARTS_FOR: Duration = Duration::from_millis(1500);
/// Who is no nearer than that is not worth an election.
const NEARER: Duration = Duration::from_millis(20);
/// Who has proposed something is likely to go on.
const PROPOSES_FOR: Duration = Duration::from_millis(200);

impl Peers {
    pub fn new(me: Identity, nodes: &[common::conf::Peer]) -> Arc<Peers> {
        let peers = Peers {
            me,
            table: Mutex::new(HashMap::new()),
            answered: AtomicU64::new(0),
            floor: AtomicU64::new(0),
            handed_over: AtomicU64::new(0),
            handing_over: tokio::sync::Mutex::default(),
            sick: AtomicBool::new(false),
            in_minority: AtomicBool::new(false),
            heard: Heard::default(),
            readers: Readers::default(),
            reading: Reading::default(),
            followed: watch::Sender::new(()),
            left_behind: Notify::new(),
            differs: Notify::new(),
            resync: AtomicU64::new(0),
            had: AtomicU64::new(0),
            agreed: AtomicU64::new(0),
            led: Mutex::default(),
            started: Instant::now(),
        };
        peers.reconf(nodes);
        for (node, addr) in peers.me.store.met().addresses() {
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

    fn follows(&self) {
        *self.led.lock() = Some(Instant::now());
    }

    /// For how long no leader was heard.
    pub fn silent_for(&self) -> Duration {
        let led = *self.led.lock();
        led.map_or(Duration::MAX, |at| at.elapsed())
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

    /// It has connected from there.
    fn called(&self, conn: &Conn, from: IpAddr) {
        if let Some(peer) = self.table.lock().get_mut(&conn.peer) {
            (peer.seen, peer.version) = (Some(from), conn.version);
        }
    }

    /// The highest that it speaks, if it has said since the start.
    pub fn version(&self, id: NodeId) -> Option<u16> {
        let version = self.table.lock().get(&id).map(|peer| peer.version);
        version.filter(|version| *version > 0)
    }

    /// Where it is by now, if the tree may have another address.
    pub fn has_moved(&self, id: NodeId) -> Option<SocketAddr> {
        let table = self.table.lock();
        let peer = table.get(&id).filter(|peer| peer.has_moved && peer.up);
        peer.map(|peer| peer.addr)
    }

    pub fn knows(&self, id: NodeId) -> bool {
        id != self.me.node
            && !self.me.store.met().is_gone(id)
            && self.table.lock().contains_key(&id)
    }

    /// What it is that comes as that node.  Of two with the same data directory the one
    /// goes on that was there first: they would vote and write as one.
    pub async fn standing(&self, id: NodeId, run: Run) -> Standing {
        if id == self.me.node {
            return Standing::Stranger;
        }
        if self.me.store.met().is_gone(id) {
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
        // A connection can outlive who was at its other end.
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

    /// The other members of dfsd.conf that this node has never met.  Until it has met
    /// all it does not vote: if its data directory is a new one under an old id, one
    /// of them remembers, and that may be the only one which is left of those
    /// that know what the old one acknowledged.  Of one that was replaced the others
    /// know all (replace.rs), and who has come by a token has an id of its own.
    pub fn unmet(&self, raft: &Raft) -> Vec<NodeId> {
        let m = raft.metrics();
        let m = m.borrow_watched();
        let met = self.me.store.met();
        if met.is_replaced(self.me.node) {
            return Vec::new();
        }
        let table = self.table.lock();
        let is_fixed = |id: &NodeId| table.get(id).is_some_and(|peer| peer.fixed.is_some());
        let is_unmet =
            |id: &NodeId| is_fixed(id) && met.store_of(*id).is_none() && !met.is_replaced(*id);
        let members = m.membership_config.voter_ids();
        members
            .filter(|id| *id != self.me.node && is_unmet(id))
            .collect()
    }

    pub fn waits(&self, id: NodeId) -> Arc<Waits> {
        let table = self.table.lock();
        let waits = table.get(&id).map(|p| p.waits.clone());
        waits.unwrap_or_default()
    }

    /// To be called before a caller is answered by that entry, and before a peer
    /// is told that it is committed.
    pub fn will_answer(&self, index: u64) {
        self.answered.fetch_max(index, Ordering::SeqCst);
    }

    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::SeqCst)
    }

    /// Up to where nobody needs the log, as far as peers have told.
    pub fn floor(&self) -> u64 {
        self.floor.load(Ordering::Relaxed)
    }

    /// What that node has applied at least, this one or a peer.
    pub fn applied(&self, id: NodeId) -> u64 {
        match id == self.me.node {
            true => self.me.store.agreed(),
            false => self.table.lock().get(&id).map_or(0, |p| p.applied),
        }
    }

    /// The last entry that the peer ever told to have applied.
    pub fn recall(&self, id: NodeId) -> u64 {
        self.table
            .lock()
            .get(&id)
            .map_or(0, |p| p.had.max(p.applied))
    }

    /// Whether a voter that runs has not told yet what it recalls of this node.  Until
    /// then this one does not vote: its data directory may be an old copy, and two old
    /// copies are a majority that has forgotten what it acknowledged.  Who does not run
    /// has nothing to tell, and who is cut off is not waited for.
    pub fn is_unsure(&self, raft: &Raft) -> bool {
        let m = raft.metrics();
        let m = m.borrow_watched();
        let (table, since) = (self.table.lock(), self.started.elapsed());
        let is_silent = |id: NodeId| {
            let Some(peer) = table.get(&id).filter(|peer| !peer.has_recalled) else {
                return false;
            };
            let state = peer.links.as_ref().map(|links| links.control.check());
            let refuses = |e: io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
            since < STARTS_FOR || !state.is_some_and(|state| state.is_err_and(refuses))
        };
        let mut voters = m.membership_config.voter_ids();
        since < RECALL_MAX && voters.any(|id| id != self.me.node && is_silent(id))
    }

    /// Whether this node may vote for one whose log ends there: it must have all that is
    /// agreed, and this node could have forgotten that.
    pub fn may_lead(&self, last: u64) -> bool {
        let known = [&self.had, &self.agreed].map(|known| known.load(Ordering::Relaxed));
        known.iter().all(|known| last >= *known)
    }

    /// Whether its data directory is an old copy: it has forgotten what it had.
    pub fn is_old_copy(&self) -> bool {
        let last = self.me.store.log().last().map_or(0, |id| id.index);
        last < self.had.load(Ordering::Relaxed)
    }

    /// Whether the vote of a peer whose log ends there counts.  Not if it has forgotten
    /// what this node cannot prove to have.
    pub fn counts(&self, id: NodeId, last: u64) -> bool {
        let had = self.recall(id);
        last >= had || self.me.store.agreed() >= had
    }

    pub fn hand_over(&self, term: u64) {
        self.handed_over.store(term, Ordering::SeqCst);
    }

    /// To be told to the others.
    pub fn say_sick(&self, sick: bool) {
        self.sick.store(sick, Ordering::Relaxed);
    }

    pub fn is_sick(&self) -> bool {
        self.sick.load(Ordering::Relaxed)
    }

    /// How long this node waits for the answers of a majority, of which it is one.
    pub fn reach(&self) -> Option<Duration> {
        let table = self.table.lock();
        let members = table.values().filter(|p| p.links.is_some() && p.votes);
        let (mut others, mut ways) = (0_usize, Vec::new());
        for peer in members {
            others += 1;
            ways.extend(peer.round_trip.filter(|_| peer.up));
        }
        ways.sort();
        match others.div_ceil(2) {
            0 => Some(Duration::ZERO),
            needed => ways.get(needed - 1).copied(),
        }
    }

    /// Notes whether a quorum has been out of reach for some time.  `members` is as for
    /// `led_at`.
    pub fn check_quorum(&self, members: &[BTreeSet<NodeId>]) {
        let table = self.table.lock();
        let is_lost = |p: &Peer| {
            let has_followed = p.followed.is_some_and(|(_, at)| at.elapsed() < LOST_AFTER);
            !p.up && !has_followed && p.since.elapsed() >= PING_INTERVAL
        };
        let is_there = |id: &&NodeId| **id == self.me.node || !table.get(id).is_some_and(is_lost);
        let lacks = |set: &BTreeSet<NodeId>| 2 * set.iter().filter(is_there).count() <= set.len();
        self.in_minority
            .store(members.iter().any(lacks), Ordering::Relaxed);
    }

    /// A follower refuses its vote while it hears a leader, and a majority may need that
    /// vote.  So a leader in a minority sends heartbeats only to the nodes that it has lost.
    pub(crate) fn withholds_heartbeat(&self, id: NodeId) -> bool {
        self.in_minority.load(Ordering::Relaxed) && self.view(id).is_some_and(|peer| peer.up)
    }

    /// Whether another node could lead that is much nearer to a majority.
    pub fn is_far(&self) -> bool {
        let Some(own) = self.reach() else {
            return false;
        };
        let nearer = |reach: Duration| own > reach.saturating_mul(4).saturating_add(NEARER);
        let table = self.table.lock();
        let mut fit = table
            .values()
            .filter(|p| p.up && p.votes && !p.sick && !p.needs_resync);
        fit.any(|p| p.reach.is_some_and(nearer))
    }

    /// Whether another node could lead.
    pub fn is_any_well(&self) -> bool {
        let table = self.table.lock();
        let mut peers = table.values();
        peers.any(|p| p.up && p.votes && !p.sick && !p.needs_resync)
    }

    /// Holds the tree of a peer against this node's.  What it told before counts as
    /// well: this node may only by now have applied as much.
    fn compare(&self, id: NodeId, told: Option<Digest>) {
        let digests = self.me.store.digests();
        let mut table = self.table.lock();
        let Some(peer) = table.get_mut(&id) else {
            return;
        };
        let before = std::mem::replace(&mut peer.digest, told);
        for digest in [before, told].into_iter().flatten() {
            let differs = match digests.agree(digest) {
                Some(agree) => !agree,
                None => continue,
            };
            if std::mem::replace(&mut peer.differs, differs) != differs {
                let (label, index) = (peer.label(), digest.index);
                match differs {
                    true => log_warnx!("{label}: has another tree than this node at entry {index}"),
                    false => log_info!("{label}: has the same tree again at entry {index}"),
                }
            }
        }
    }

    /// The members whose trees are not as this node's.
    pub fn differing(&self) -> Vec<NodeId> {
        let table = self.table.lock();
        let differing = table.iter().filter(|(_, peer)| peer.differs);
        let mut nodes: Vec<NodeId> = differing.map(|(id, _)| *id).collect();
        nodes.sort();
        nodes
    }

    /// Whether no majority has the same tree as this node.
    pub fn is_odd(&self) -> bool {
        let table = self.table.lock();
        let others = table.values().filter(|p| p.links.is_some()).count();
        let differing = table.values().filter(|p| p.differs).count();
        differing > 0 && 2 * differing > others
    }

    pub fn has_handed_over(&self, term: u64) -> bool {
        self.handed_over.load(Ordering::SeqCst) == term
    }

    /// A follower has answered what was sent to it then.
    pub fn followed(&self, id: NodeId, term: u64, sent: Instant) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            peer.followed = peer.followed.max(Some((term, sent)));
        }
        self.followed.send_replace(());
    }

    /// Moves whenever a peer has.
    pub fn watch_followed(&self) -> watch::Receiver<()> {
        self.followed.subscribe()
    }

    /// The last moment at which this node is known to have led, in that term: a
    /// majority has answered what was sent then or later.  `members` is as
    /// openraft has it, two sets while they change.
    pub fn led_at(&self, term: u64, members: &[BTreeSet<NodeId>]) -> Option<Instant> {
        let now = Instant::now();
        let table = self.table.lock();
        let followed = |id: &NodeId| match table.get(id).and_then(|peer| peer.followed) {
            _ if *id == self.me.node => Some(now),
            Some((of, at)) if of == term => Some(at),
            _ => None,
        };
        let majority = |set: &BTreeSet<NodeId>| {
            let mut at: Vec<Option<Instant>> = set.iter().map(followed).collect();
            at.sort();
            // As many or more are not older.
            at.get(set.len().checked_sub(1)? / 2).copied().flatten()
        };
        members.iter().map(majority).min().flatten()
    }

    /// Whether a peer has that address.
    fn is_at(&self, addr: IpAddr) -> bool {
        let table = self.table.lock();
        let mut peers = table.values();
        peers.any(|peer| peer.addr.ip() == addr || peer.seen == Some(addr))
    }

    /// A connection to that node, whose identity is checked.
    async fn connect(&self, to: NodeId, limit: Duration) -> io::Result<Conn> {
        let (conn, other) = self.connect_anywhere(to, limit).await?;
        if self.standing(to, conn.run).await == Standing::Twin {
            return Err(invalid("there are two of it"));
        }
        if let Some(peer) = self.table.lock().get_mut(&to) {
            (peer.version, peer.run) = (conn.version, conn.run);
        }
        if let Some(other) = other {
            self.moved(to, other);
        }
        Ok(conn)
    }

    /// Tries the node's address and, if that fails or is slow to answer, its other
    /// addresses as they become known.  Returns also the other address that worked.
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
                    // A peer that has just started answers late, at all of its addresses.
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

    /// Whether it is there now, whatever the last ping came to.
    pub async fn answers(&self, id: NodeId) -> bool {
        let is_up = self.view(id).is_some_and(|view| view.up);
        is_up || self.reaches(id).await
    }

    /// Whether it can be reached now: the last ping may be of before its end.
    pub async fn reaches(&self, id: NodeId) -> bool {
        self.connect(id, FIND_MAX).await.is_ok()
    }

    /// Whether it says that this node is no member any more.
    pub fn expels(&self, id: NodeId) -> bool {
        let state = self.control(id).map(|link| link.check());
        matches!(state, Ok(Err(e)) if e.to_string() == EXPELLED)
    }

    fn moved(&self, id: NodeId, to: SocketAddr) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            log_info!("{}: has moved to {to}", peer.label());
            (peer.addr, peer.has_moved) = (to, true);
        }
    }

    /// Members that do not answer where they were.
    pub fn missing(&self) -> Vec<NodeId> {
        let table = self.table.lock();
        let is_missing = |p: &Peer| p.links.is_some() && !p.up && p.since.elapsed() > MISSING_AFTER;
        let missing = table.iter().filter(|(_, peer)| is_missing(peer));
        missing.map(|(id, _)| *id).collect()
    }

    /// Whether the member is there; it is called there from then on.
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

    /// Notes what a ping came to; logs the change.
    fn heard(&self, id: NodeId, pong: io::Result<Pong>, took: Duration) {
        if let Ok(pong) = &pong {
            self.floor.fetch_max(pong.floor, Ordering::Relaxed);
        }
        let label = {
            let mut table = self.table.lock();
            let Some(peer) = table.get_mut(&id) else {
                return;
            };
            if let Ok(pong) = &pong {
                peer.last_index = pong.last_index;
                peer.sick = pong.sick;
                peer.reach = pong.reach;
                // One that was late for once is soon forgotten.
                let last = peer.round_trip.unwrap_or(took);
                peer.round_trip = Some((3 * last.min(4 * took) + took) / 4);
                peer.note_applied(pong);
                peer.resync = pong.resync;
                let first = self.me.store.log().first_index();
                let has_it = pong.resync.is_none() && pong.applied.saturating_add(1) >= first;
                if has_it && std::mem::take(&mut peer.needs_resync) {
                    log_info!("{}: lacks no log any more", peer.label());
                }
            }
            let silent = peer.round_trip.is_none() && peer.since.elapsed() > SILENT_AFTER;
            let refused = match &pong {
                Err(e) if e.kind() == io::ErrorKind::InvalidData => Some(e.to_string()),
                Err(e) if silent && peer.refused.is_none() => Some(e.to_string()),
                _ => None,
            };
            // It may be an older copy of this very run that comes back, or this one.
            peer.has_recalled &= pong.is_ok();
            let changed = peer.up != pong.is_ok();
            if changed {
                peer.up = pong.is_ok();
                peer.since = Instant::now();
            } else if refused.is_none() || refused == peer.refused {
                return;
            }
            peer.refused = refused;
            peer.label()
        };
        match pong {
            Ok(_) => log_info!("{label}: up"),
            Err(e) => log_warn!(e, "{label}: down"),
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

    /// Keeps connections to these and no others.  Whoever is nobody's peer by now, or
    /// was told of none yet, has no members: to all that are known.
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

    /// Their tasks end by themselves.
    fn close(&self, id: NodeId) {
        if let Some(peer) = self.table.lock().get_mut(&id) {
            (peer.links, peer.up) = (None, false);
        }
    }

    /// Begins to keep connections to a member, and to ask it how it does, unless that
    /// is so already.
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

    fn links(&self, id: NodeId) -> io::Result<Links> {
        let links = self
            .table
            .lock()
            .get(&id)
            .and_then(|peer| peer.links.clone());
        links.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "not a member"))
    }

    /// For what is small and urgent.
    pub fn control(&self, id: NodeId) -> io::Result<Arc<Link>> {
        Ok(self.links(id)?.control)
    }

    /// For what carries payloads.
    pub fn entries(&self, id: NodeId) -> io::Result<Arc<Link>> {
        Ok(self.links(id)?.entries)
    }

    /// The task that asks a peer how it does, as long as it is one: openraft talks only
    /// from the leader, and every node shall know.
    async fn watch(self: Arc<Self>, id: NodeId, control: Weak<Link>) {
        while let Some(control) = control.upgrade() {
            let _ = timeout(PING_INTERVAL, control.up()).await;
            self.ask_to_recall(id, &control).await;
            let sent = Instant::now();
            let pong = match control.call(PeerMsg::Ping, PING_INTERVAL).await {
                Ok(PeerMsg::Pong(pong)) => Ok(pong),
                Ok(_) => Err(invalid("no pong")),
                Err(e) => Err(e),
            };
            if let Ok(pong) = &pong {
                self.compare(id, pong.digest);
            }
            self.heard(id, pong, sent.elapsed());
            let has_recalled = self.table.lock().get(&id).is_some_and(|p| p.has_recalled);
            drop(control);
            tick(match has_recalled {
                true => PING_INTERVAL,
                false => RECALL_AGAIN,
            })
            .await;
        }
    }

    /// Once for each connection: without a new one neither has begun anew.
    async fn ask_to_recall(&self, id: NodeId, control: &Link) {
        if self
            .table
            .lock()
            .get(&id)
            .is_none_or(|peer| peer.has_recalled)
        {
            return;
        }
        let Ok(PeerMsg::Recalled { had, agreed }) =
            control.call(PeerMsg::Recall, PING_INTERVAL).await
        else {
            return;
        };
        self.had.fetch_max(had, Ordering::Relaxed);
        self.agreed.fetch_max(agreed, Ordering::Relaxed);
        let last = self.me.store.log().last().map_or(0, |id| id.index);
        if had > last && !self.me.store.is_resyncing() {
            let first = last + 1;
            log_warnx!(
                "an old copy of the data directory: lacks entries {first} to {had} of the log"
            );
        }
        if let Some(peer) = self.table.lock().get_mut(&id) {
            peer.has_recalled = true;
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
    /// Whatever is applied is in the log on its disk, and stays there: if not, this is
    /// another disk, or what it had some time ago.
    fn note_applied(&mut self, pong: &Pong) {
        if pong.resync.is_none() && pong.last_index < self.applied {
            let label = self.label();
            log_warnx!("{label}: has an old copy of its data directory");
            (self.had, self.applied) = (self.had.max(self.applied), 0);
        }
        if pong.last_index >= self.had {
            self.had = 0;
        }
        self.applied = self.applied.max(pong.applied);
    }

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

    /// If it is not where it was it may be where it has connected from, or where dfsd.conf
    /// or the tree have it.
    fn elsewhere(&self) -> Vec<SocketAddr> {
        let seen = self.seen.map(|ip| SocketAddr::new(ip, self.addr.port()));
        let known = self.fixed.into_iter().chain(self.listed);
        let mut others: Vec<SocketAddr> = seen.into_iter().chain(known).collect();
        others.retain(|addr| *addr != self.addr);
        others.dedup();
        others
    }

    /// How log lines name it.
    fn label(&self) -> String {
        match &self.descr {
            Some(descr) => format!("peer {} ({descr})", self.addr),
            None => format!("peer {}", self.addr),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::handshake::tests::me;
    use super::*;

    #[test]
    fn the_vote_of_an_old_copy_does_not_count() {
        let node = me(1);
        let it = common::conf::Peer {
            id: NodeId(2),
            addr: ([127, 0, 0, 1], 1).into(),
            descr: None,
        };
        let peers = Peers::new(node.identity, &[it]);
        let it = NodeId(2);
        let says = |last_index, applied| {
            let pong = Pong {
                last_index,
                applied,
                floor: 0,
                sick: false,
                reach: None,
                digest: None,
                resync: None,
            };
            peers.heard(it, Ok(pong), Duration::ZERO);
            peers.table.lock().get(&it).unwrap().had
        };
        assert_eq!(says(10, 8), 0);
        assert!(peers.counts(it, 10));
        assert!(!peers.counts(it, 7), "not even before the next ping");
        // Started anew, it has applied less, but its log is there.
        assert_eq!(says(10, 3), 0);
        assert_eq!(says(5, 3), 8);
        assert_eq!(says(6, 4), 8);
        assert!(!peers.counts(it, 6));
        assert!(peers.counts(it, 8));
        assert_eq!(says(9, 4), 0);
        // With another directory it is another node.
        peers.forget(it);
        assert!(peers.counts(it, 0));
        assert_eq!(says(1, 1), 0);
    }
}
