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

//! The raft engine put together: everything of this node that lives as long
//! as raftd does, how it is wired, and what dfsctl is shown of it.

pub mod control;
pub mod parent;
pub mod quota;
mod rpc;
pub mod socket;

use crate::cluster::health;
use crate::cluster::{expelled, membership};
use crate::env::clock::{boottime, sleep, tick, timeout, Instant};
use crate::env::exit;
use crate::env::net::TcpListener;
use crate::env::task::{block_in_place, spawn};
use crate::fs::inode_set::InodeSet;
use crate::fs::member::{self, ForcedRecovery};
use crate::fs::op::ReplaceStep;
use crate::fs::{self, capacity, dirent, lock, recount, session, Change, Member, OpError};
use crate::meta::MetaError;
use crate::mount::{fs_error, Dirty, Mounts};
use crate::peer::handshake::{Identity, NOBODY, VERSIONS};
use crate::peer::wire::PeerMsg;
use crate::peer::{server, Peers};
use crate::raft::config::{self, Raft};
use crate::raft::leader_lease::Leases;
use crate::raft::network::NetworkFactory;
use crate::raft::proposer::Proposer;
use crate::raft::read_index::Barrier;
use crate::raft::transfer::{self, To};
use crate::raft::vote_guard;
use crate::raft::Consensus;
use crate::repair::{blocks, resync, verify};
use crate::session::delegation::Ahead;
use crate::session::expiry::{self, Heard};
use crate::session::lease::{Lease, Sent};
use crate::session::locks::Locks;
use crate::session::staleness::{self, Age};
use crate::space::compaction;
use crate::space::gc;
use crate::store::checkpoint::Checkpoint;
use crate::store::datadir::known_peers::StoreId;
use crate::store::log_store::LogStore;
use crate::store::state_machine::{Applied, Sink, StateMachine};
use crate::store::types;
use crate::store::types::TypeConfig;
use crate::store::Store;
use crate::util::{Mutex, RwLock};
use common::conf::{Conf, MountId};
use common::ctl::{
    CtlLock, CtlLog, CtlMount, CtlPeer, CtlRecovery, CtlSummary, CtlSync, MemberRole, PeerState,
    Role,
};
use common::fs::{FsError, InodeNo, NodeId};
use common::{fatal, log_info, log_warn, log_warnx};
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// How often a node makes sure that there is a quorum.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A quorum counts as lost after so long; an election is over much sooner,
/// and must not cost anybody an error.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// A new node looks so often whether it has met all its peers, and says after
/// some time that it has not.
const UNMET_POLL: Duration = Duration::from_millis(50);
const UNMET_AFTER: Duration = Duration::from_secs(3);
pub const SHOW_TIMEOUT: Duration = Duration::from_secs(2);
/// For a leader that stops to see another one take over.
const HANDOVER: Duration = Duration::from_secs(2);

pub const NO_ROOM: &str = "log: no room for a segment";
const ROT: &str = "log: the disk has changed it";
pub const CROWDED: &str = "disk: others have filled it; the tree may outgrow it";
pub const ODD: &str = "tree: not the same as the others'";
pub const WITNESS: &str = "a witness, which has no contents";
const MISCOUNTED: &str = "metadata: counters are wrong";

pub struct Engine {
    conf: RwLock<Conf>,
    pub consensus: Consensus,
    heard: Arc<Heard>,
    mounts: Arc<Mounts>,
    age: Arc<Age>,
    applied: watch::Receiver<u64>,
    quorum: watch::Receiver<bool>,
    pub started: Instant,
    /// What the disk of each node can hold.
    pub disks: Mutex<HashMap<NodeId, compaction::Lately>>,
    /// For whom the log is longer than it should be.
    pub behind: Mutex<HashMap<NodeId, compaction::Behind>>,
    /// Why this node should not lead.
    ailment: Mutex<Option<&'static str>>,
    /// openraft's end is not a failure any more.
    stopping: AtomicBool,
    /// What has come of the tree of others.
    pub taken: resync::Progress,
    pub differences: verify::Differences,
}

impl std::ops::Deref for Engine {
    type Target = Consensus;

    fn deref(&self) -> &Consensus {
        &self.consensus
    }
}

/// Those who learn of every applied entry.
struct Wiring {
    proposer: Arc<Proposer>,
    ahead: Arc<Ahead>,
    mounts: Arc<Mounts>,
}

/// Callers may have been answered by `known` before the start.
fn tell_applied(
    wiring: Arc<OnceLock<Wiring>>,
    leases: Arc<Leases>,
    heard: Arc<Heard>,
    known: u64,
    applied: watch::Sender<u64>,
) -> Sink {
    Box::new(move |entry: Applied| {
        let (index, peers) = (entry.index, &leases.peers);
        leases.will_answer(index);
        for change in &entry.changes {
            match change {
                Change::SessionEvicted { session } => heard.left(*session),
                Change::DelegationEnded(session) => heard.has_let_go(*session),
                Change::StoreRetired { node, store } => give_up(peers, *node, *store),
                Change::Member { node, member } => learn(peers, *node, member),
                Change::ClusterVersion(level) => raise(peers, *level),
                _ => {}
            }
        }
        leases
            .readers
            .applied(peers.me.store.meta(), &entry.changes);
        // Nobody waits for what is replayed, nor has seen what was before.
        if let Some(to) = wiring.get().filter(|_| index > known) {
            let from = to.proposer.source(&entry);
            to.mounts.changed(&entry, from);
            to.proposer.applied(&entry);
            to.ahead.applied(&entry);
            to.mounts.check_loss(&entry);
        }
        applied.send_replace(index);
    })
}

impl Engine {
    /// Starts openraft and every task but those that need a descriptor of the
    /// parent.
    pub async fn start(conf: Conf, me: Identity, nonce: u64) -> Arc<Engine> {
        let store = me.store.clone();
        let is_resyncing = store.is_resyncing();
        let peers = Peers::new(me, &conf.peers);
        let (leases, heard) = (Leases::new(peers.clone()), Arc::new(Heard::default()));
        let wiring: Arc<OnceLock<Wiring>> = Arc::default();
        let at = store.checkpointed().index().unwrap_or(0);
        let known = store.log().recovered().committed.map_or(0, |id| id.index);
        leases.will_answer(known);
        let (applied_tx, applied) = watch::channel(at);
        let sink = tell_applied(
            wiring.clone(),
            leases.clone(),
            heard.clone(),
            known,
            applied_tx,
        );
        remember(&peers);
        let state_machine = StateMachine::new(store.clone(), sink);
        let replay = state_machine.replay();
        let raft = start_raft(&conf, &store, state_machine, &leases).await;
        let replayed = store.clone();
        spawn(async move {
            if let Err(e) = replay.await {
                block_in_place(|| replayed.forget_damaged_log());
                fatal!(e, "replay");
            }
        });
        let proposer = Proposer::new(raft.clone(), leases.clone(), nonce, conf.lock_lease);
        let barrier = Barrier::start(raft.clone(), leases.clone(), applied.clone());
        let (quorum_tx, quorum) = watch::channel(true);
        let (recovered_tx, recovered) = watch::channel(false);
        let lease = Arc::new(Lease::new(conf.lock_lease));
        let ahead = Ahead::new(
            barrier.clone(),
            peers.clone(),
            proposer.clone(),
            heard.clone(),
        );
        let locks = Locks::new(store.clone(), proposer.clone(), lease.clone());
        let age = Arc::new(Age::default());
        let unsure = match staleness::unsure(store.log()).await {
            Ok(unsure) => unsure,
            Err(e) => fatal!(e, "log"),
        };
        let mounts = Mounts::new(
            locks.clone(),
            barrier.clone(),
            ahead.clone(),
            Dirty {
                age: age.clone(),
                known: match is_resyncing {
                    true => u64::MAX,
                    false => known.max(store.taken_upto()),
                },
                unsure,
            },
            recovered,
            quorum.clone(),
            applied.clone(),
        );
        let wired = wiring.set(Wiring {
            proposer: proposer.clone(),
            ahead: ahead.clone(),
            mounts: mounts.clone(),
        });
        debug_assert!(wired.is_ok());
        let (members, voters) = members(&raft).await;
        peers.keep_links(&members, &voters);
        for peer in conf.peers.iter().filter(|p| p.id != conf.node) {
            if !members.is_empty() && !members.contains(&peer.id) {
                peers.not_member(peer.id);
            }
        }
        // What it proposed would never be seen to be done.
        if !is_resyncing {
            spawn(proposer.clone().run());
        }
        spawn(probe(
            barrier.clone(),
            peers.clone(),
            proposer.clone(),
            age.clone(),
            (lease, ahead.clone()),
            quorum_tx,
            recovered_tx,
        ));
        spawn(ahead.clone().run());
        spawn(ahead.watch());
        spawn(locks.watch());
        spawn(expiry::expire(raft.clone(), leases.clone(), heard.clone()));
        mounts.start();
        let engine = Arc::new(Engine {
            conf: RwLock::new(conf),
            consensus: Consensus {
                raft,
                store,
                peers,
                leases,
                proposer,
                barrier,
            },
            heard,
            mounts,
            age,
            applied,
            quorum,
            started: Instant::now(),
            disks: Mutex::default(),
            behind: Mutex::default(),
            ailment: Mutex::default(),
            stopping: AtomicBool::new(false),
            taken: resync::Progress::default(),
            differences: verify::Differences::default(),
        });
        engine.peers.say_sick(is_resyncing);
        engine.start_tasks(is_resyncing);
        engine
    }

    fn start_tasks(self: &Arc<Self>, is_resyncing: bool) {
        let (engine, proposer) = (self, &self.proposer);
        spawn(compaction::report_capacity(
            engine.clone(),
            proposer.clone(),
        ));
        spawn(compaction::move_floor(engine.clone(), proposer.clone()));
        spawn(compaction::purge(engine.clone()));
        spawn(compaction::sweep(engine.store.clone()));
        spawn(gc::run(engine.clone()));
        spawn(membership::run(engine.clone()));
        spawn(health::watch_trees(engine.clone()));
        spawn(health::beat(engine.clone()));
        if !is_resyncing {
            spawn(blocks::run(engine.clone()));
            spawn(blocks::scrub(engine.clone()));
            spawn(verify::recheck(engine.clone()));
        }
        spawn(engine.clone().watch_leader());
    }

    pub fn conf(&self) -> Conf {
        self.conf.read().clone()
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn ahead(&self) -> &Arc<Ahead> {
        &self.mounts.ahead
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// To those that are members by now.
    pub fn keep_links(&self) {
        let config = self.metrics().membership_config;
        let members = config.nodes().map(|(id, _)| *id).collect();
        let mut voters: BTreeSet<NodeId> = config.voter_ids().collect();
        self.peers.keep_links(&members, &voters);
        let is_witness = |id: &NodeId| self.peers.view(*id).is_some_and(|p| p.is_witness);
        voters.retain(|id| !is_witness(id));
        // One that has only just come does not know.
        if !voters.is_empty() && !self.store.met().has_voters(&voters) {
            let noted = block_in_place(|| self.store.met().set_voters(&voters));
            if let Err(e) = noted {
                log_warn!(e, "peers");
            }
        }
    }

    /// Opens the peer port at once.  The task serves it, and runs for leader, one lease
    /// after the start: a voter that has restarted does not know whom it promised to follow.
    pub fn serve_peers(self: Arc<Self>, listener: OwnedFd, connections: usize) {
        let listener = std::net::TcpListener::from(listener);
        let listening =
            common::sys::socket::listen(&listener).and_then(|()| TcpListener::from_std(listener));
        let listener = listening.unwrap_or_else(|e| fatal!(e, "listen"));
        spawn(async move {
            sleep(config::LEASE.saturating_sub(self.started.elapsed())).await;
            spawn(self.clone().elect());
            server::serve(listener, self.peers.clone(), connections, self).await;
        });
    }

    /// Runs for leader once all peers were met, and while it is fit to.
    async fn elect(self: Arc<Self>) {
        if self.store.is_resyncing() {
            return;
        }
        let mut told = Vec::new();
        loop {
            let unmet = vote_guard::unmet(&self.raft, &self.peers);
            if unmet.is_empty() {
                break;
            }
            if told != unmet && self.started.elapsed() > UNMET_AFTER {
                let nodes: Vec<String> = unmet.iter().map(NodeId::to_string).collect();
                log_info!("no vote before node {} was met", nodes.join(", "));
                told = unmet;
            }
            sleep(UNMET_POLL).await;
        }
        while vote_guard::is_unsure(&self.raft, &self.peers) {
            sleep(UNMET_POLL).await;
        }
        self.raft.runtime_config().elect(true);
        health::watch(self).await;
    }

    /// A new configuration; the parent has made sure that only what may
    /// change at run time does.
    pub fn reconf(&self, mut conf: Conf) {
        self.peers.reconf(&conf.peers);
        self.mounts.clear_loss_alarm();
        let me = &self.peers.me;
        (conf.cluster, conf.node) = (me.cluster.clone(), me.node);
        if let Err(e) = self.store.check_conf(&conf) {
            log_warnx!("{}: {e}; both stay as they were", conf.data.display());
            let old = self.conf();
            (conf.log_limit, conf.reserve) = (old.log_limit, old.reserve);
        }
        *self.conf.write() = conf;
    }

    /// A fused is there to be served.
    pub fn attach(&self, mount: MountId, control: OwnedFd, bulk: OwnedFd) {
        let Some(conf) = self.conf().mount(mount).cloned() else {
            log_warnx!("dispatch_parent: IMSG_SOCKET_IPC for mount {mount}, which is not there");
            return;
        };
        if let Err(e) = self.mounts.attach(conf, control, bulk) {
            log_warn!(e, "mount {mount}");
        }
    }

    /// Logs who leads, whenever that changes.
    async fn watch_leader(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        let mut known = None;
        loop {
            let (leader, term) = {
                let m = metrics.borrow_watched();
                (m.current_leader, m.vote.leader_id.term)
            };
            if leader.is_some() && known != Some((leader, term)) {
                known = Some((leader, term));
                match leader {
                    Some(id) if id == self.peers.me.node => log_info!("leader, term {term}"),
                    Some(id) => log_info!("follower of {id}, term {term}"),
                    None => {}
                }
            }
            if metrics.changed().await.is_err() {
                if self.stopping.load(Ordering::Relaxed) {
                    return;
                }
                block_in_place(|| self.store.forget_damaged_log());
                fatal_core(&self.raft);
            }
        }
    }

    /// Hands leadership over and stops openraft; what is applied then is what
    /// the last checkpoint holds.
    pub async fn shutdown(&self, checkpoint: Checkpoint) {
        self.ahead().stop().await;
        self.abandon_pending();
        self.hand_over().await;
        self.stopping.store(true, Ordering::Relaxed);
        let _ = timeout(HANDOVER, self.raft.shutdown()).await;
        block_in_place(|| checkpoint.shutdown());
    }

    /// Before raftd ends: logs what it has acknowledged early and cannot see committed.
    pub fn abandon_pending(&self) {
        self.mounts.abandon();
    }

    /// What is flushed of the log, and what is committed.
    pub fn progress(&self) -> (u64, u64) {
        let committed = self.metrics().local_committed.map_or(0, |id| id.index);
        (*self.store.log().flushed().borrow(), committed)
    }

    pub fn is_out_of_room(&self) -> bool {
        self.store.log().stats().standing
    }

    /// Whether the cluster goes on without this node's disk, which others have filled.
    pub fn is_crowded(&self) -> bool {
        capacity::has_disk_pressure(&self.store.meta().read(), self.peers.me.node).unwrap_or(false)
    }

    pub fn set_ailment(&self, why: Option<&'static str>) {
        *self.ailment.lock() = why;
    }

    pub async fn hand_over(&self) {
        transfer::hand_over(&self.consensus, To::Anybody).await;
    }

    pub async fn show_summary(&self) -> CtlSummary {
        let reached = self
            .barrier
            .wait(Instant::now() + SHOW_TIMEOUT)
            .await
            .is_ok();
        let statfs =
            crate::fs::quota::statfs(&self.store.meta().read(), InodeNo::ROOT).unwrap_or_default();
        let m = self.metrics();
        let conf = self.conf();
        let (applied, quorum) = (*self.applied.borrow(), *self.quorum.borrow());
        CtlSummary {
            cluster: conf.cluster,
            node: conf.node,
            role: role(m.state),
            leader: m.current_leader,
            term: m.current_term,
            applied,
            committed: m.local_committed.map_or(0, |id| id.index),
            // As the mounts have it: who is told of a quorum can write.
            quorum,
            current: reached,
            age: self.age.get().map(|age| age.as_secs()),
            alarm: self.alarm(),
            version: self.store.level(),
            newest_version: *VERSIONS.end(),
            bytes: statfs.bytes,
            bytes_free: statfs.bytes_free,
            inodes: statfs.inodes,
            inodes_free: statfs.inodes_free,
        }
    }

    /// Why nothing is applied here, if that is this node's disk, or what it has
    /// not kept.
    fn alarm(&self) -> Option<String> {
        if self.peers.me.node == NOBODY {
            return Some("in no cluster: use dfsctl init or dfsctl join".into());
        }
        if membership::has_left(self) {
            return Some("has left the cluster: begin with an empty data directory".into());
        }
        if self.store.is_expelled() {
            return Some(expelled::ALARM.into());
        }
        if self.store.is_resyncing() {
            return Some(self.taken.to_string());
        }
        let ailment = *self.ailment.lock();
        let log = self.is_out_of_room().then_some(NO_ROOM).or(ailment);
        let log = log.map(str::to_string);
        let miscounted = recount::is_due(&self.store.meta().read()).unwrap_or(false);
        let miscounted = miscounted.then(|| MISCOUNTED.to_string());
        let rot = self.store.log().is_damaged().then(|| ROT.to_string());
        let meta = self.store.meta().alarm().or(rot);
        let wrong = match self.store.wrong.count() {
            0 => None,
            n => Some(format!("contents: {n} megabytes wrong, not repaired yet")),
        };
        let alarm = self.store.alarm().or(meta).or(log).or(miscounted).or(wrong);
        let alarm = alarm.or_else(|| self.differing());
        let alarm = alarm.or_else(|| self.mounts.loss_alarm());
        alarm.or_else(|| self.differences.alarm())
    }

    fn differing(&self) -> Option<String> {
        let nodes = self.peers.differing();
        let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        (!nodes.is_empty())
            .then(|| format!("tree: not the same as that of node {}", nodes.join(", ")))
    }

    /// All members, and who else is in dfsd.conf.
    pub fn show_peers(&self) -> Vec<CtlPeer> {
        let m = self.metrics();
        let wanted = member::list(&self.store.meta().read()).unwrap_or_default();
        let nodes = self.peers.nodes().into_iter();
        let nodes = nodes.map(|(id, (addr, descr))| {
            let member = wanted.iter().find(|(node, _)| *node == id);
            self.show_peer(&m, member.map(|(_, member)| member.role), id, addr, descr)
        });
        nodes.collect()
    }

    fn show_peer(
        &self,
        m: &RaftMetrics<TypeConfig>,
        member: Option<MemberRole>,
        id: NodeId,
        addr: SocketAddr,
        descr: Option<String>,
    ) -> CtlPeer {
        let (is_this, view) = (id == self.peers.me.node, self.peers.view(id));
        let last = m.last_log_index.unwrap_or(0);
        let is_member = m.membership_config.nodes().any(|(node, _)| *node == id);
        let is_voter = m.membership_config.voter_ids().any(|node| node == id);
        let matched = match &view {
            _ if is_this => Some(last),
            _ if !is_member => None,
            Some(view) => Some(self.matched(&m.replication, id, view.last_index)),
            None => None,
        };
        CtlPeer {
            id,
            addr: addr.to_string(),
            descr,
            role: match m.current_leader {
                _ if is_this => role(m.state),
                _ if !is_member => Role::Unknown,
                _ if !is_voter => Role::Learner,
                Some(leader) if leader == id => Role::Leader,
                Some(_) => Role::Follower,
                None => Role::Unknown,
            },
            matched,
            lag: matched.map(|matched| last.saturating_sub(matched)),
            round_trip: view
                .as_ref()
                .and_then(|view| view.round_trip)
                .map(|took| took.as_micros() as u64),
            since: match &view {
                Some(view) if !is_this => view.since.as_secs(),
                _ => self.started.elapsed().as_secs(),
            },
            state: match &view {
                _ if is_this => PeerState::ThisNode,
                _ if member == Some(MemberRole::Leaving) => PeerState::Leaving,
                _ if is_member && !is_voter && member != Some(MemberRole::Learner) => {
                    PeerState::Joining
                }
                _ if !is_member => PeerState::NotMember,
                Some(view) if view.needs_resync || view.resync.is_some() => PeerState::NeedsResync,
                Some(view) if view.up => PeerState::Up,
                _ => PeerState::Down,
            },
            member,
        }
    }

    /// How far this node has come with the tree of others, if it takes it.
    pub fn show_sync(&self) -> Option<CtlSync> {
        let is_resyncing = self.store.is_resyncing();
        let seconds = self.started.elapsed().as_secs();
        is_resyncing.then(|| self.taken.show(self.peers.me.node, seconds))
    }

    /// The same of all members that say so.
    pub async fn show_syncs(&self) -> Vec<CtlSync> {
        let peers = self.peers.nodes().into_keys();
        let asked = peers.map(|id| async move {
            let link = self.peers.control(id).ok()?;
            match link.call(PeerMsg::HowFar, SHOW_TIMEOUT).await {
                Ok(PeerMsg::HowFarRep(taken)) => taken,
                _ => None,
            }
        });
        let others = join_all(asked).await.into_iter().flatten();
        others.chain(self.show_sync()).collect()
    }

    pub fn show_recoveries(&self) -> Vec<CtlRecovery> {
        let all = member::recoveries(&self.store.meta().read()).unwrap_or_default();
        let show = |r: ForcedRecovery| CtlRecovery {
            time: r.time.sec,
            node: r.node,
            index: r.last,
            lost: r.lost,
        };
        all.into_iter().map(show).collect()
    }

    /// What the leader knows of a peer's log, or else what the peer said.
    fn matched(
        &self,
        replication: &Option<std::collections::BTreeMap<NodeId, Option<types::LogId>>>,
        id: NodeId,
        said: u64,
    ) -> u64 {
        match replication.as_ref().and_then(|r| r.get(&id)) {
            Some(matched) => matched.map_or(0, |id| id.index),
            None => said,
        }
    }

    /// What is at a path of this system, if that is at or beneath a mount point
    /// of dfsd.conf, or else at that path of the tree.
    pub fn resolve(&self, path: &Path) -> Result<InodeNo, OpError> {
        if path.components().any(|c| c == Component::ParentDir) {
            return Err(FsError::Invalid.into());
        }
        let conf = self.conf();
        let above = conf.mounts.iter().filter(|m| path.starts_with(&m.point));
        let (root, path) = match above.max_by_key(|m| m.point.components().count()) {
            Some(mount) => (
                self.mounts.root(mount)?,
                path.strip_prefix(&mount.point).unwrap_or(path),
            ),
            None => (InodeNo::ROOT, path),
        };
        dirent::walk(&self.store.meta().read(), root, path.as_os_str().as_bytes())
    }

    pub fn show_mounts(&self) -> Vec<CtlMount> {
        self.mounts.show(&self.conf().mounts)
    }

    /// All locks of all nodes, as of what is applied here.
    pub fn show_locks(&self) -> Vec<CtlLock> {
        let meta = self.store.meta().read();
        let sessions = session::sessions(&meta).unwrap_or_default();
        let node = |id| sessions.iter().find(|(s, _)| *s == id).map(|(_, s)| s.node);
        let show = |ino: InodeNo, lock: &lock::Lock, held: bool| CtlLock {
            id: lock.index,
            ino,
            node: node(lock.owner.session).unwrap_or_default(),
            pid: lock.pid,
            range: lock.range,
            kind: lock.kind,
            held,
        };
        let all = lock::list(&meta).unwrap_or_default().into_iter();
        let shown = all.flat_map(|(ino, locks)| {
            let held = locks.held.iter().map(|lock| show(ino, lock, true));
            let waiting = locks.waiting.iter().map(|lock| show(ino, lock, false));
            held.chain(waiting).collect::<Vec<_>>()
        });
        shown.collect()
    }

    /// Waits until all mounts of this node show what is applied here.
    pub async fn fence(&self) {
        self.mounts.fence().await;
    }

    pub fn locks(&self) -> &Arc<Locks> {
        &self.mounts.locks
    }

    /// The same, as it is everywhere by now.
    pub async fn find(&self, path: &Path, limit: Duration) -> Result<InodeNo, FsError> {
        let deadline = Instant::now() + limit;
        self.proposer.flushed(deadline).await?;
        self.barrier.wait(deadline).await?;
        self.ahead().others(&InodeSet::all(), deadline).await?;
        self.resolve(path).map_err(fs_error)
    }

    pub fn show_log(&self) -> CtlLog {
        let m = self.metrics();
        let log: &LogStore = self.store.log();
        let stats = log.stats();
        // Not both at once: who has the order may wait for apply, and apply for the other.
        let ahead = *self.proposer.order();
        let applied = *self.applied.borrow();
        CtlLog {
            first: log.first_index(),
            last: m.last_log_index.unwrap_or(0),
            flushed: *log.flushed().borrow(),
            committed: m.local_committed.map_or(0, |id| id.index),
            applied,
            checkpoint: self.store.checkpointed().index().unwrap_or(0),
            floor: self.store.floor(),
            segments: stats.segments,
            spare: stats.spare,
            bytes: log.bytes(),
            limit: compaction::log_limit(self),
            groups: stats.groups,
            flushes: stats.flushes,
            written: stats.written,
            checkpoints: self.store.checkpoint_count(),
            ahead,
            recalls: self.ahead().recalls(),
            unasked: self.leases.reading.unasked.load(Ordering::Relaxed),
        }
    }
}

async fn start_raft(
    conf: &Conf,
    store: &Arc<Store>,
    state_machine: StateMachine,
    leases: &Arc<Leases>,
) -> Raft {
    let config = match config::checked(config::config(&conf.cluster)) {
        Ok(config) => config,
        Err(e) => fatal!(e, "raft"),
    };
    let network = NetworkFactory {
        leases: leases.clone(),
    };
    let log: LogStore = store.log().clone();
    let raft = match Raft::new(conf.node, config, network, log, state_machine).await {
        Ok(raft) => raft,
        Err(e) => fatal!(e, "raft"),
    };
    raft.runtime_config().elect(false);
    // Every node of a cluster that dfsd.conf has begins with the same first entry, so
    // that it does not matter which of them is first, nor that all are.  Who has come
    // by a token takes the tree, and what is behind it from the leader.
    match raft.is_initialized().await {
        Ok(true) => {}
        Ok(false) if conf.node == NOBODY || store.is_resyncing() => {}
        Ok(false) => {
            let founders = conf.peers.iter().map(|peer| peer.id);
            let members = types::members(founders.chain([conf.node]));
            if let Err(e) = raft.initialize(members).await {
                log_warn!(e, "raft: initialize");
            }
        }
        Err(e) => fatal!(e, "raft"),
    }
    raft
}

/// Before a checkpoint can have that entry, or a crash would make this node the only
/// one that knows the old directory.  It is rare enough to wait for the disk.
fn give_up(peers: &Peers, node: NodeId, store: u64) {
    let met = peers.me.store.met();
    // The next start does it again.
    if let Err(e) = block_in_place(|| met.give_up(node, StoreId(store))) {
        log_warn!(e, "peers");
    }
    peers.forget(node);
}

/// What the tree had of the members at the last checkpoint, and what this node alone
/// knows: with whom it does not go on.
fn remember(peers: &Peers) {
    let store = &peers.me.store;
    let read = || {
        let meta = store.meta().read();
        Ok::<_, MetaError>((fs::replace::list(&meta)?, member::list(&meta)?))
    };
    let (lost, members) = match read() {
        Ok(found) => found,
        Err(e) if store.is_resyncing() || !store.can_forget() => {
            log_warn!(e, "members");
            Default::default()
        }
        Err(e) => {
            log_warn!(e, "members");
            if let Err(e) = store.begin_resync() {
                fatal!(e, "resync");
            }
            exit::restart()
        }
    };
    let lost = lost
        .into_iter()
        .filter(|(_, l)| l.step != ReplaceStep::Leaving);
    lost.for_each(|(store, l)| give_up(peers, l.node, store));
    for (node, StoreId(lost)) in store.lost().into_iter().flatten() {
        give_up(peers, node, lost);
        peers.me.store.met().bury(node);
    }
    for (node, member) in &members {
        learn(peers, *node, member);
    }
    raise(peers, store.level());
}

/// Before a checkpoint can have that entry; the next start does it again.
fn learn(peers: &Peers, node: NodeId, member: &Member) {
    let met = peers.me.store.met();
    if member.role == MemberRole::Removed {
        met.bury(node);
        return peers.remove(node);
    }
    if let Err(e) = block_in_place(|| met.introduce(node, &member.identity)) {
        log_warn!(e, "peers");
    }
    peers.learn(
        node,
        member.identity.addr,
        member.role == MemberRole::Witness,
    );
}

/// An older release would not know what the log has from now on.  The next start does it
/// again.
fn raise(peers: &Peers, level: u16) {
    if let Err(e) = block_in_place(|| peers.me.store.set_level(level)) {
        log_warn!(e, "identity");
    }
}

/// The nodes of the cluster, and those of them that vote.
async fn members(raft: &Raft) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
    let members = raft.with_raft_state(|state| {
        let members = state.membership_state.effective();
        let nodes = members.nodes().map(|(id, _)| *id).collect();
        (nodes, members.voter_ids().collect())
    });
    match members.await {
        Ok(members) => members,
        Err(e) => fatal!(e, "raft"),
    }
}

/// openraft stopped by itself, which it does when the store has failed.
fn fatal_core(raft: &Raft) -> ! {
    let m = raft.metrics();
    let state = m.borrow_watched().running_state.clone();
    match state {
        Err(e) => fatal!(e, "raft"),
        Ok(()) => fatal!("stopped", "raft"),
    }
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Unknown,
    }
}

/// Whether the log knows what this node's disk can hold.
fn has_room(me: &Identity) -> bool {
    if me.store.is_witness() {
        return true;
    }
    match capacity::reported(&me.store.meta().read(), me.node) {
        Ok(reported) => reported.is_some(),
        Err(e) => fatal!(e, "store"),
    }
}

/// Finds out, again and again, whether a quorum answers, and so keeps the
/// lease.  The first time that one does, this node has applied all that was
/// acknowledged before it started, by itself or by others: it has recovered.
/// A new node has not before the log knows what its disk can hold: what is
/// reserved until then could have no room.
async fn probe(
    barrier: Barrier,
    peers: Arc<Peers>,
    proposer: Arc<Proposer>,
    age: Arc<Age>,
    (lease, ahead): (Arc<Lease>, Arc<Ahead>),
    quorum: watch::Sender<bool>,
    recovered: watch::Sender<bool>,
) {
    let mut last = Instant::now();
    let mut applied = barrier.last_applied();
    // The oldest read index that is not applied yet, and when it was asked for.
    let mut awaited = None;
    loop {
        let (sent, asked) = (Sent::now(), boottime());
        let deadline = Instant::now() + PROBE_INTERVAL;
        let answer = barrier.index(deadline).await;
        awaited = awaited.or(answer.ok().map(|index| (index, sent, asked)));
        let is_reached = match &awaited {
            Some((index, ..)) => barrier.applied(*index, deadline).await.is_ok(),
            None => false,
        };
        // A follower that is seconds behind on a slow link still has a quorum.
        let has_moved = std::mem::replace(&mut applied, barrier.last_applied()) != applied;
        if answer.is_ok() && (is_reached || has_moved) {
            last = Instant::now();
        }
        if let Some((_, sent, asked)) = awaited.take_if(|_| is_reached) {
            lease.renewed(sent);
            ahead.lease.renewed(sent);
            age.passed(asked.unwrap_or_default());
            // And not before the log knows this run: what it holds open would be let go.
            let is_known = proposer.session().is_some();
            if !*recovered.borrow() && has_room(&peers.me) && is_known {
                recovered.send_replace(true);
                log_info!("recovered");
            }
        }
        let lost = last.elapsed() > LOST_AFTER;
        quorum.send_if_modified(|q| std::mem::replace(q, !lost) == lost);
        let interval = match answer.is_ok() && !*recovered.borrow() {
            true => compaction::FIRST_INTERVAL,
            false => PROBE_INTERVAL / 4,
        };
        tick(interval).await;
    }
}
