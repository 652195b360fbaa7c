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

//! The records of dfsctl show.

use super::Node;
use crate::env::clock::{Instant, now};
use crate::fs::member::{self, ForcedRecovery};
use crate::fs::{OpResult, inode, lock, path, quota, session, superblock};
use crate::meta::View;
use crate::peer::handshake::VERSIONS;
use crate::peer::wire::PeerMsg;
use crate::store::fs_error;
use crate::store::types::TypeConfig;
use common::ctl::audit::shorten;
use common::ctl::{
    CtlLock, CtlLog, CtlPeer, CtlQuota, CtlRecovery, CtlSummary, CtlSync, MemberRole, PeerState,
    Role,
};
use common::fs::{BLOCK, FsError, InodeNo, NodeId};
use common::lock::LockRange;
use futures_util::future::join_all;
use openraft::{RaftMetrics, ServerState};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub const SHOW_TIMEOUT: Duration = Duration::from_secs(2);
pub const QUOTA_TIMEOUT: Duration = Duration::from_secs(10);
pub const NO_CLUSTER: &str = "in no cluster: use dfsctl init or dfsctl join";
/// A longer path of a quota is shortened, so that its record fits a frame.
const QUOTA_PATH_MAX: usize = 13_000;

impl Node {
    /// The first line of dfsctl status.  `current` says whether a read barrier succeeds now; `age`
    /// is the time since the last periodic one that did.
    pub async fn show_summary(&self) -> CtlSummary {
        let store = &self.consensus.store;
        let barrier = &self.consensus.read_barrier;
        let is_current = barrier.wait(Instant::now() + SHOW_TIMEOUT).await.is_ok();
        let statfs = quota::statfs(&store.meta().read(), InodeNo::ROOT).unwrap_or_default();
        let m = self.consensus.metrics();
        let conf = self.conf();
        let applied = *self.mounts.applied.borrow();
        let quorum = *self.mounts.quorum.borrow();
        CtlSummary {
            cluster: conf.cluster,
            node: conf.node,
            role: role(m.state),
            leader: self.live_leader(&m),
            term: m.current_term,
            applied,
            committed: m.local_committed.map_or(0, |id| id.index),
            // The mounts use the same flag, so a reported quorum means that writes are accepted.
            quorum,
            current: is_current,
            age: self.mounts.dirty.staleness.get().map(|age| age.as_secs()),
            alarm: self.alarm(),
            version: store.cluster_version(),
            newest_version: *VERSIONS.end(),
            bytes: statfs.bytes,
            bytes_free: statfs.bytes_free,
            inodes: statfs.inodes,
            inodes_free: statfs.inodes_free,
        }
    }

    /// The leader, unless it is down.  openraft keeps the last one, even across a restart.
    fn live_leader(&self, m: &RaftMetrics<TypeConfig>) -> Option<NodeId> {
        let peers = &self.consensus.peers;
        // A new link serves requests before its first ping is answered.
        let is_linked = |id| peers.control(id).is_ok_and(|link| link.check().is_ok());
        let is_up = |id| peers.view(id).is_some_and(|view| view.up) || is_linked(id);
        let leader = m.current_leader;
        leader.filter(|id| *id == self.consensus.id() || is_up(*id))
    }

    /// The text of the most urgent condition that needs an administrator's attention, if any.
    pub(super) fn alarm(&self) -> Option<String> {
        let mut problems = self.alarms();
        self.add_member_problems(&mut problems);
        let alarm = problems.into_iter().find(|problem| problem.is_alarm);
        alarm.map(|alarm| alarm.text)
    }

    /// One record for each member, and for each other node in dfsd.conf.
    pub fn show_peers(&self) -> Vec<CtlPeer> {
        let m = self.consensus.metrics();
        let wanted = member::list(&self.consensus.store.meta().read()).unwrap_or_default();
        let nodes = self.consensus.peers.nodes().into_iter();
        let nodes = nodes.map(|(id, (addr, descr))| {
            let member = wanted.iter().find(|(node, _)| *node == id);
            self.show_peer(&m, member.map(|(_, member)| member.role), id, addr, descr)
        });
        nodes.collect()
    }

    /// The line of dfsctl status for node `id`.  `member` is the role that the member table intends
    /// for it, which the Raft membership in `m` may not reflect yet.
    fn show_peer(
        &self,
        m: &RaftMetrics<TypeConfig>,
        member: Option<MemberRole>,
        id: NodeId,
        addr: SocketAddr,
        descr: Option<String>,
    ) -> CtlPeer {
        let is_self = id == self.consensus.id();
        let view = self.consensus.peers.view(id);
        let last = m.last_log_index.unwrap_or(0);
        let is_member = m.membership_config.nodes().any(|(node, _)| *node == id);
        let is_voter = m.membership_config.voter_ids().any(|node| node == id);
        // A joining node learns the Raft membership only with its first resync.
        let is_joining =
            self.consensus.store.is_resyncing() && m.membership_config.nodes().count() == 0;
        let matched = match &view {
            _ if is_self => Some(last),
            _ if !is_member => None,
            Some(view) => Some(matched_index(m, id, view.last_index)),
            None => None,
        };
        let round_trip = view.as_ref().and_then(|view| view.round_trip);
        CtlPeer {
            id,
            addr: addr.to_string(),
            descr,
            role: match self.live_leader(m) {
                _ if is_self => role(m.state),
                _ if !is_member => Role::Unknown,
                _ if !is_voter => Role::Learner,
                Some(leader) if leader == id => Role::Leader,
                Some(_) => Role::Follower,
                None => Role::Unknown,
            },
            matched,
            lag: matched.map(|matched| last.saturating_sub(matched)),
            round_trip: round_trip.map(|took| took.as_micros() as u64),
            since: match &view {
                Some(view) if !is_self => view.since.as_secs(),
                _ => self.started.elapsed().as_secs(),
            },
            state: match &view {
                _ if is_self => PeerState::ThisNode,
                _ if member == Some(MemberRole::Leaving) => PeerState::Leaving,
                _ if is_member && !is_voter && member != Some(MemberRole::Learner) => {
                    PeerState::Joining
                }
                _ if !is_member && !is_joining => PeerState::NotMember,
                Some(view) if view.needs_resync || view.resync.is_some() => PeerState::NeedsResync,
                Some(view) if view.up => PeerState::Up,
                _ => PeerState::Down,
            },
            member,
        }
    }

    /// The progress of the resync of this node, if there is one.
    pub fn show_local_resync(&self) -> Option<CtlSync> {
        let is_resyncing = self.consensus.store.is_resyncing();
        let seconds = self.started.elapsed().as_secs();
        is_resyncing.then(|| self.resync_progress.show(self.consensus.id(), seconds))
    }

    /// The progress of the resyncs of this node and of all peers that reply.
    pub async fn show_resyncs(&self) -> Vec<CtlSync> {
        let peers = self.consensus.peers.nodes().into_keys();
        let replies = peers.map(|id| async move {
            let link = self.consensus.peers.control(id).ok()?;
            match link.call(PeerMsg::ResyncStatus, SHOW_TIMEOUT).await {
                Ok(PeerMsg::ResyncStatusRep(resync_progress)) => resync_progress,
                _ => None,
            }
        });
        let remote = join_all(replies).await.into_iter().flatten();
        remote.chain(self.show_local_resync()).collect()
    }

    /// The past forced recoveries (dfsctl recover), each with the nodes that it has excluded.
    pub fn show_recoveries(&self) -> Vec<CtlRecovery> {
        let all = member::recoveries(&self.consensus.store.meta().read()).unwrap_or_default();
        let show = |r: ForcedRecovery| CtlRecovery {
            time: r.time.sec,
            node: r.node,
            index: r.last,
            lost: r.lost,
        };
        let mut all = Vec::from_iter(all.into_iter().map(show));
        // A mirror must learn of a recovery even before its record is committed.
        if let Some(lost) = self.consensus.store.lost_peers() {
            let members = self.consensus.metrics().membership_config;
            let index = members.log_id().map_or(0, |id| id.index);
            if all.iter().all(|recovery| recovery.index != index) {
                all.push(CtlRecovery {
                    time: now().sec,
                    node: self.consensus.id(),
                    index,
                    lost: lost.into_iter().map(|(node, _)| node).collect(),
                });
            }
        }
        all
    }

    /// The quota that applies to `path`.  Without a path: the global quota, then all others.  `uid`
    /// is the user who asks.
    pub async fn show_quotas(
        &self,
        path: Option<&Path>,
        uid: u32,
    ) -> Result<Vec<CtlQuota>, FsError> {
        let meta = self.consensus.store.meta();
        let at = path.unwrap_or(Path::new("/"));
        let ino = match self.resolve_current(at, QUOTA_TIMEOUT).await {
            // The answer must not tell whether a private name exists.
            found @ (Ok(_) | Err(FsError::NotFound | FsError::NotDir | FsError::NameTooLong)) => {
                self.private_end(at, uid).map_or(found, Ok)?
            }
            Err(e) => return Err(e),
        };
        let quotas = quotas_of(&meta.read(), path.map(|_| ino)).map_err(fs_error)?;
        let mut records = Vec::new();
        if quotas.is_empty() || path.is_none() {
            let sup = superblock::load(&meta.read()).map_err(fs_error)?;
            records.push(CtlQuota {
                path: "/".into(),
                used_bytes: sup.charged_blocks().saturating_mul(BLOCK),
                limit_bytes: sup.limit.bytes,
                used_inodes: sup.used_inodes,
                limit_inodes: sup.limit.inodes,
                counting: false,
            });
        }
        for quota in quotas {
            // A directory that was removed meanwhile has no path.
            if let Some(path) = path::of_directory(meta, quota.root) {
                records.push(CtlQuota {
                    path: shorten(&String::from_utf8_lossy(&path), QUOTA_PATH_MAX),
                    used_bytes: quota.used_blocks.saturating_mul(BLOCK),
                    limit_bytes: quota.limit.bytes,
                    used_inodes: quota.used_inodes,
                    limit_inodes: quota.limit.inodes,
                    counting: quota.counting,
                });
            }
        }
        Ok(records)
    }

    /// All held and awaited locks in the cluster, as of the local state.
    pub async fn show_locks(self: &Arc<Self>, is_root: bool) -> Vec<CtlLock> {
        let blockers = self.blockers(is_root).await;
        let path = |ino, lock: &lock::Lock| {
            let mut all = blockers.iter();
            let found = all.find(|it| it.ino == ino && it.fence == lock.index);
            found?.path.clone()
        };
        let meta = self.consensus.store.meta().read();
        let sessions = session::sessions(&meta).unwrap_or_default();
        let node = |id| sessions.iter().find(|(s, _)| *s == id).map(|(_, s)| s.node);
        let show = |ino: InodeNo, lock: &lock::Lock, held: bool| CtlLock {
            id: lock.index,
            ino,
            node: node(lock.owner.session).unwrap_or_default(),
            pid: if lock.is_guard() { 0 } else { lock.pid },
            range: lock.range.in_file(),
            kind: lock.kind,
            held,
            path: path(ino, lock),
        };
        let all = lock::list(&meta).unwrap_or_default().into_iter();
        let rows = all.flat_map(|(ino, locks)| {
            // The mounts' own locks lie beyond those of programs.  They matter only to a waiter.
            let is_shown = |l: &&lock::Lock| {
                l.range.start <= LockRange::FLOCK.end
                    || locks.waiting.iter().any(|w| w.conflicts(l))
                    || self.mounts.guard_recalls.age(ino, l).is_some()
            };
            let held = locks.held.iter().filter(is_shown);
            let held = held.map(|lock| show(ino, lock, true));
            let waiting = locks.waiting.iter().map(|lock| show(ino, lock, false));
            held.chain(waiting).collect::<Vec<_>>()
        });
        rows.collect()
    }

    /// The Raft log's indexes and counters, for dfsctl.  `floor` is the index up to which no member
    /// needs the log, `ahead` counts the operations acknowledged before their commit, and `unasked`
    /// the reads that a read lease has spared a request to the leader.
    pub fn show_log(&self) -> CtlLog {
        let store = &self.consensus.store;
        let m = self.consensus.metrics();
        let log = store.log();
        let stats = log.stats();
        let lease = &self.consensus.leases.held;
        // Do not hold both: the holder of the order lock may wait for apply, which locks `applied`.
        let ahead = *self.consensus.proposer.order();
        let applied = *self.mounts.applied.borrow();
        CtlLog {
            first: log.first_index(),
            last: m.last_log_index.unwrap_or(0),
            flushed: *log.flushed().borrow(),
            committed: m.local_committed.map_or(0, |id| id.index),
            applied,
            checkpoint: store.checkpointed().index().unwrap_or(0),
            floor: store.compaction_index(),
            segments: stats.segments,
            spare: stats.spare,
            bytes: log.bytes(),
            limit: self.log_limit.get(&self.consensus),
            groups: stats.groups,
            flushes: stats.flushes,
            written: stats.written,
            checkpoints: store.checkpoint_count(),
            ahead,
            recalls: self.delegations().recalls(),
            unasked: lease.local_reads.load(Ordering::Relaxed),
        }
    }
}

/// The directory quota that covers `ino`, if any; without an inode, all directory quotas.
fn quotas_of(v: &View<'_>, ino: Option<InodeNo>) -> OpResult<Vec<quota::Quota>> {
    match ino {
        None => Ok(quota::list(v)?),
        Some(ino) => Ok(quota::of(v, &inode::load(v, ino)?)?.into_iter().collect()),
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

/// The last index that the leader knows to be in a peer's log, or else the `reported` one.
fn matched_index(m: &RaftMetrics<TypeConfig>, id: NodeId, reported: u64) -> u64 {
    match m.replication.as_ref().and_then(|all| all.get(&id)) {
        Some(matched) => matched.map_or(0, |id| id.index),
        None => reported,
    }
}
