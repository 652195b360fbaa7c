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

//! Starts and stops the services.

use super::Node;
use super::applied::{apply_callback, restore_members};
use super::hooks::Hooks;
use super::parent::Parent;
use super::services::Services;
use crate::cluster::{health, introduce, own_address, reconcile, recover, skew, version};
use crate::env::clock::{Instant, sleep, timeout};
use crate::env::net::TcpListener;
use crate::env::task::{block_in_place, spawn};
use crate::metrics::{ELECTIONS, LEADER_CHANGES};
use crate::mount::{Ahead, DirtyReads, Mounts};
use crate::peer::handshake::{LocalNode, NO_NODE_ID};
use crate::peer::{Peers, server};
use crate::raft::Consensus;
use crate::raft::config::{self, Raft};
use crate::raft::early_commit;
use crate::raft::leader_lease::Leases;
use crate::raft::network::NetworkFactory;
use crate::raft::proposer::Proposer;
use crate::raft::proposer::journal::Journal;
use crate::raft::read_index::ReadIndex;
use crate::repair::resync_data::Progress;
use crate::repair::{blocks, divergence, resync, scrub, verify};
use crate::session::delegation::Delegations;
use crate::session::expiry::{self, Liveness};
use crate::session::keepalive::probe;
use crate::session::lease::Lease;
use crate::session::locks::Locks;
use crate::session::staleness::{self, Staleness};
use crate::space::compaction::{self, LogLimit};
use crate::space::schedule::Scheduler;
use crate::space::{absent, capacity, gc};
use crate::store::checkpoint::Checkpoint;
use crate::store::state_machine::StateMachine;
use crate::store::{Store, types};
use common::conf::Conf;
use common::fs::NodeId;
use common::msg::{MountKey, RaftdToParent};
use common::timing::LEADER_LEASE;
use common::{fatal, log_info, log_warn};
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// How long a shutdown waits for openraft to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stop waits for the log's last durability marker, and how often it checks.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);
const MARK_POLL: Duration = Duration::from_millis(5);

impl Node {
    /// Starts openraft, the replay of the log since the last checkpoint, and all services and tasks
    /// except those that need a socket from the parent.  `incarnation` numbers this start of raftd.
    pub async fn start(
        conf: Conf,
        me: LocalNode,
        incarnation: u64,
        journal: Journal,
        live: &[MountKey],
    ) -> Arc<Node> {
        let store = me.store.clone();
        let is_resyncing = store.is_resyncing();
        let peers = Peers::new(me, &conf.peers);
        let leases = Leases::new(peers.clone());
        let liveness = Arc::new(Liveness::default());
        let subscriber = Arc::new(OnceLock::new());
        let checkpointed = store.checkpointed().index().unwrap_or(0);
        let committed = store.log().recovered().committed.map_or(0, |id| id.index);
        leases.raise_acked_index(committed);
        let (applied_tx, applied) = watch::channel(checkpointed);
        let hooks = Arc::new(Hooks::default());
        let services = Arc::new(Services::new(&store));
        let sink = apply_callback(
            subscriber.clone(),
            leases.clone(),
            liveness.clone(),
            hooks.clone(),
            services.clone(),
            committed,
            applied_tx,
        );
        restore_members(&peers);
        let state_machine = StateMachine::new(store.clone(), sink);
        let replay = state_machine.replay();
        let raft = start_raft(&conf, &store, state_machine, leases.clone()).await;
        let replayed = store.clone();
        spawn(async move {
            if let Err(e) = replay.await {
                block_in_place(|| replayed.quarantine_wal());
                fatal!(e, "replay");
            }
        });
        let proposer = Proposer::new(
            raft.clone(),
            leases.clone(),
            incarnation,
            conf.lock_lease,
            journal,
        );
        let read_barrier = ReadIndex::start(raft.clone(), leases.clone(), applied.clone());
        spawn(early_commit::request_offers(raft.clone(), leases.clone()));
        spawn(proposer.pacer.clone().poll_peers());
        spawn(read_barrier.clone().renew_lease());
        spawn(read_barrier.clone().renew_announcements());
        let (quorum_tx, quorum) = watch::channel(true);
        let (recovered_tx, recovered) = watch::channel(false);
        let lease = Arc::new(Lease::new(conf.lock_lease));
        let delegations = Delegations::new(
            read_barrier.clone(),
            peers.clone(),
            proposer.clone(),
            liveness.clone(),
        );
        let locks = Locks::new(store.clone(), proposer.clone(), lease.clone());
        let staleness = Arc::new(Staleness::default());
        let uncertain = staleness::uncertain_inodes(store.log()).await;
        let mounts = Mounts::new(
            locks.clone(),
            read_barrier.clone(),
            Ahead::new(delegations.clone()),
            DirtyReads {
                staleness: staleness.clone(),
                committed: if is_resyncing {
                    u64::MAX
                } else {
                    committed.max(store.resync_upto())
                },
                uncertain: uncertain.unwrap_or_else(|e| fatal!(e, "log")),
            },
            recovered,
            quorum,
            applied,
        );
        let subscribed = subscriber.set(mounts.clone());
        debug_assert!(subscribed.is_ok());
        let (members, voters) = raft_members(&raft).await;
        peers.keep_links(&members, &voters);
        for peer in conf.peers.iter().filter(|p| p.id != conf.node) {
            if !members.is_empty() && !members.contains(&peer.id) {
                peers.warn_not_member(peer.id);
            }
        }
        mounts.set_live(live);
        let (settled_tx, settled) = watch::channel(false);
        // A node in a resync applies nothing, so its proposals would never complete.
        if !is_resyncing {
            spawn(mounts.clone().start_session(settled_tx));
        }
        spawn(probe(
            read_barrier.clone(),
            peers.clone(),
            proposer.clone(),
            staleness.clone(),
            (lease, delegations.clone()),
            quorum_tx,
            (settled, recovered_tx),
        ));
        spawn(delegations.clone().recall_blockers());
        spawn(delegations.watch());
        spawn(locks.watch());
        let expire = expiry::expire(raft.clone(), leases.clone(), liveness.clone());
        spawn(expire);
        mounts.slow_log.set_limit(conf.log_slow);
        mounts.start();
        let conf = watch::Sender::new(conf);
        let last_scrub = scrub::LastScrub::load(&store);
        let node = Arc::new(Node {
            log_limit: Arc::new(LogLimit::new(conf.subscribe())),
            conf,
            consensus: Consensus {
                raft,
                store,
                peers,
                leases,
                proposer,
                read_barrier,
            },
            liveness,
            mounts,
            started: Instant::now(),
            health: Arc::default(),
            stopping: AtomicBool::new(false),
            resync_progress: Progress::default(),
            differences: Arc::default(),
            collectors: Default::default(),
            watchers: Default::default(),
            paths: Arc::default(),
            checks: Default::default(),
            blocker_search: Default::default(),
            name_reader: Default::default(),
            schedules: Arc::default(),
            last_scrub,
            reload_warning: Default::default(),
            hooks,
            services,
            service_search: Default::default(),
        });
        node.consensus.peers.set_unhealthy(is_resyncing);
        node.start_tasks(is_resyncing);
        node
    }

    /// Starts the maintenance tasks.  Repair and scrub need a complete local copy, so they do not
    /// run during a resync.
    fn start_tasks(self: &Arc<Self>, is_resyncing: bool) {
        let consensus = || self.consensus.clone();
        let conf = || self.conf.subscribe();
        spawn(capacity::report_capacity(consensus(), conf()));
        let log_limit = self.log_limit.clone();
        spawn(compaction::advance_compaction_index(consensus(), log_limit));
        spawn(compaction::purge(consensus(), conf()));
        spawn(gc::sweep(consensus().store));
        spawn(gc::run(consensus(), Scheduler::new(self.schedules.clone())));
        spawn(absent::run(consensus()));
        spawn(reconcile::run(consensus(), conf()));
        spawn(introduce::run(consensus()));
        spawn(own_address::correct(consensus(), conf()));
        spawn(skew::run(consensus()));
        spawn(divergence::watch_peers(consensus()));
        spawn(health::watch_contact(consensus(), self.health.clone()));
        if !is_resyncing {
            spawn(version::raise_to_lowest(consensus()));
            spawn(self.clone().publish_name());
            self.watch_services();
            spawn(blocks::run(consensus()));
            spawn(scrub::scrub(
                consensus().store,
                conf(),
                self.last_scrub.clone(),
            ));
            spawn(verify::recheck(consensus(), self.differences.clone()));
        }
        spawn(self.clone().watch_prospect());
        spawn(self.clone().watch_leader());
    }

    /// Listens on the peer port at once, but serves it and stands for election only one leader
    /// lease after the start: a restarted leader has forgotten the read leases that it granted.
    pub fn serve_peers(self: Arc<Self>, listener: OwnedFd, connections: usize) {
        let listener = std::net::TcpListener::from(listener);
        let listening =
            common::sys::socket::listen(&listener).and_then(|()| TcpListener::from_std(listener));
        let listener = listening.unwrap_or_else(|e| fatal!(e, "listen"));
        spawn(async move {
            sleep(LEADER_LEASE.saturating_sub(self.started.elapsed())).await;
            let health = self.health.clone();
            spawn(health::run(self.consensus.clone(), health, self.started));
            server::serve(listener, self.consensus.peers.clone(), connections, self).await;
        });
    }

    /// Starts the tasks that ask the parent to restart raftd: before and after a resync, and
    /// when the cluster has removed this node.  `abandon` first reports the changes that were
    /// acknowledged but not committed as possibly lost.
    pub fn watch_for_restart(self: &Arc<Self>, parent: &Arc<Parent>) {
        let node = self.clone();
        let to = parent.clone();
        spawn(async move {
            resync::watch(&node.consensus, &node.resync_progress).await;
            node.mounts.abandon();
            to.send(&RaftdToParent::Restart);
        });
        let consensus = self.consensus.clone();
        let to = parent.clone();
        spawn(async move {
            recover::wait_expelled(&consensus).await;
            to.send(&RaftdToParent::Restart);
        });
    }

    /// Task: logs and counts elections and new leaders, and tells the proposer.  No other task waits
    /// for these metrics on a follower, where they change with each append.
    ///
    /// Ends raftd if openraft stops unexpectedly.  If a corrupt log was the cause, `quarantine_wal`
    /// sets it aside and restarts raftd instead.
    async fn watch_leader(self: Arc<Self>) {
        let mut metrics = self.consensus.raft.server_metrics();
        let me = self.consensus.id();
        let mut stood_in = metrics.borrow_watched().vote.leader_id.term;
        let mut last = None;
        let mut logged = None;
        loop {
            let (leader, types::LeaderId { term, node_id }) = {
                let m = metrics.borrow_watched();
                (m.current_leader, m.vote.leader_id)
            };
            if last.replace((leader, term)) != Some((leader, term)) {
                self.consensus.proposer.note_new_leader();
            }
            if term > stood_in && node_id == me {
                ELECTIONS.add(1);
                stood_in = term;
            }
            if let Some(id) = leader.filter(|id| logged != Some((*id, term))) {
                if logged.replace((id, term)).is_some_and(|(was, _)| was != id) {
                    LEADER_CHANGES.add(1);
                }
                if id == me {
                    log_info!("leader, term {term}");
                } else {
                    log_info!("follower of {id}, term {term}");
                }
            }
            if metrics.changed().await.is_err() {
                if self.stopping.load(Ordering::Relaxed) {
                    return;
                }
                block_in_place(|| self.consensus.store.quarantine_wal());
                fatal_raft_stopped(&self.consensus.raft);
            }
        }
    }

    /// Stops cleanly: commits what was acknowledged early under a write delegation and reports what
    /// could not be, transfers leadership, stops openraft, takes a final checkpoint, and waits for
    /// the log's last durability marker.
    pub async fn shutdown(&self, checkpoint: Checkpoint) {
        self.delegations().stop().await;
        self.mounts.abandon();
        self.mounts.disconnect();
        self.mounts.report_stop().await;
        self.health.withdraw(&self.consensus.raft);
        self.consensus.transfer_leadership().await;
        self.stopping.store(true, Ordering::Relaxed);
        let _ = timeout(SHUTDOWN_TIMEOUT, self.consensus.raft.shutdown()).await;
        block_in_place(|| checkpoint.shutdown());
        // Without the marker, recovery would mistake corruption of the last records for a torn
        // write.  It would also copy them to a new segment, which reduces the space for files.
        let end = Instant::now() + MARK_TIMEOUT;
        while !self.consensus.store.log().is_marked() && Instant::now() < end {
            sleep(MARK_POLL).await;
        }
    }
}

/// Starts openraft with elections disabled, and initializes the log of a new cluster.
async fn start_raft(
    conf: &Conf,
    store: &Arc<Store>,
    state_machine: StateMachine,
    leases: Arc<Leases>,
) -> Raft {
    let config = config::checked(config::config(&conf.cluster));
    let config = config.unwrap_or_else(|e| fatal!(e, "raft"));
    let network = NetworkFactory { leases };
    let log = store.log().clone();
    let raft = Raft::new(conf.node, config, network, log, state_machine).await;
    let raft = raft.unwrap_or_else(|e| fatal!(e, "raft"));
    // All nodes listed in dfsd.conf write the same first entry, so they can start in any order.  A
    // node that joined with a token gets its state and the log from its peers instead.
    match raft.is_initialized().await {
        Ok(true) => {}
        Ok(false) if conf.node == NO_NODE_ID || store.is_resyncing() => {}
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

/// The members in openraft's effective configuration, and the voters among them.
async fn raft_members(raft: &Raft) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
    let members = raft.with_raft_state(|state| {
        let members = state.membership_state.effective();
        let nodes = members.nodes().map(|(id, _)| *id).collect();
        (nodes, members.voter_ids().collect())
    });
    members.await.unwrap_or_else(|e| fatal!(e, "raft"))
}

/// Exits with the error that has stopped openraft, normally a failure of the store.
fn fatal_raft_stopped(raft: &Raft) -> ! {
    let m = raft.metrics();
    let state = m.borrow_watched().running_state.clone();
    match state {
        Err(e) => fatal!(e, "raft"),
        Ok(()) => fatal!("stopped", "raft"),
    }
}
