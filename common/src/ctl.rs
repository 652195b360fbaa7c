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

//! The protocol of the control socket, between raftd and dfsctl(8) or mount_dfs(8).
//!
//! A Show request, which any user may send, is answered with records and then End.  All other
//! requests need root, and are answered with Result or Error unless stated otherwise.

mod attach;
pub mod audit;
pub mod cluster;
pub mod describe;
pub mod health;
pub mod hook;
pub mod lock;
pub mod margin;
pub mod member;
mod requests;
pub mod service;
pub mod snapshot;

pub use self::attach::{CtlAttach, Restriction};
pub use self::requests::{CtlRequest, Wait};
use crate::conf::MountId;
use crate::fs::{FsError, InodeNo, MinFree, MountRoot, NodeId, as_bytes};
use crate::imsg::message;
use crate::load;
use crate::lock::{LockKind, LockRange};
use crate::node_name::NodeName;
use crate::snapshot::{Grace, Schedule};
use serde::{Deserialize, Serialize};
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// Largest frame on the control socket.
pub const CTL_FRAME_MAX: usize = 16384;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CtlReq {
    /// Answered with Summary, a Peer for each node and a Mount for each mount.
    /// A Node for each member and a Problem for each alarm follow.
    ShowSummary,
    ShowPeers,
    ShowMounts,
    ShowLog,
    ShowLocks,
    LogVerbose(bool),
    Reload,
    Stop,
    Mount(CtlAttach),
    Umount(MountId),
    /// Shows the quota that applies to the path, or all quotas.
    ShowQuota(Option<CtlPath>),
    /// Sets the limits of a directory tree, or for "/" of the entire file system.  None leaves a
    /// limit unchanged, and 0 removes it.
    SetQuota {
        path: CtlPath,
        bytes: Option<u64>,
        inodes: Option<u64>,
    },
    DropQuota(CtlPath),
    /// A request of dfsctl lock.  Only further ones can follow on the connection.  An older dfsctl
    /// sends it, so its encoding and its replies never change.
    Lock(lock::LockReq),
    /// Makes the waiting lock request with this number fail.
    CancelLock(u64),
    /// Transfers leadership to this node, or to any eligible one.
    Transfer(Option<NodeId>),
    /// Compares the nodes.  Answered with a Difference for each finding and with Verified as
    /// progress, then End.  It stops if the client disconnects.
    Verify,
    /// Allows a static peer that has lost its data to return with an empty data directory.
    Replace(NodeId),
    /// Shows the progress of each member that is resyncing.
    ShowSync,
    ShowRecoveries,
    /// Queries each discovery source now, and answers with a Source for each.
    ShowDiscovery,
    /// Creates a one-node cluster.  `addr` is where peers will reach this node.
    Init {
        cluster: String,
        addr: Option<IpAddr>,
    },
    /// Answered with a Token that lets one node join, optionally replacing the given lost node.
    CreateToken(Option<NodeId>),
    Join {
        token: String,
        role: MemberRole,
        /// Join even if the disk seems too small.
        force: bool,
    },
    /// Removes this node from the cluster and stops it.
    Leave,
    /// Removes a node that is down.
    Remove(NodeId),
    /// Promotes a member to voter, or demotes it to learner.
    SetVoter {
        node: NodeId,
        votes: bool,
    },
    SetAddress {
        node: NodeId,
        addr: SocketAddr,
    },
    /// Forces recovery as a one-node cluster.  The cluster name serves as confirmation.
    Recover(String),
    /// Serves file requests on this socket, as for a fused that caches nothing.  Answered with a
    /// Mount for each mount and then End.  [fd]
    AttachFiles,
    /// Answered with a ValidToken for each token that can still be used.
    ShowTokens,
    /// Revokes the join token with this text or ID.
    RevokeToken(String),
    /// Answered with a Metric for each line of Prometheus text.
    ShowMetrics,
    /// Answered with the oldest unanswered requests of the mounts, and then Omitted.
    ShowRequests,
    /// Answered with a Node for each member and a Problem for each problem in the cluster.
    /// SnapshotTotals follows if there are snapshots.
    ShowHealth,
    ShowHooks,
    /// Answered with each Snapshot, oldest first, then each Schedule, then SnapshotTotals.
    ShowSnapshots,
    TakeSnapshot(String),
    DropSnapshot(String),
    /// Adds or changes the schedule with this period.  A `keep` of 0 ends it.  Without a
    /// grace time, the previous one stays.
    SetSchedule(Schedule, Option<Grace>),
    /// Runs the installed programs under the same mounts.  After Ok the connection stays open until
    /// this raftd exits.  A newer dfsctl sends it, so its encoding and its replies never change.
    Restart,
    /// Asks for the outcome of the last Restart: Busy until it is complete, Failed if dfsd is
    /// stopping, an Error, or the mounts that the client should wait for.
    RestartResult,
    /// Holds the snapshot with this name, or releases it.
    HoldSnapshot {
        name: String,
        is_held: bool,
    },
    Audit(audit::AuditReq),
    ShowMinFree,
    /// Reserves space and inodes for root.  None leaves an amount unchanged.
    SetMinFree {
        bytes: Option<u64>,
        inodes: Option<u64>,
    },
    /// Answered with a Name for each present or former member that has one.  Other replies that
    /// refer to nodes have these records too, but only this one waits until they are current.
    ShowNames,
    /// Answered after the time of the query, with a NodeLoad and the LoadRows of each member.
    ShowLoad(load::Query),
    /// Replaces this node's key.
    Rekey,
    /// Answered with Margin and then End.
    Margin(margin::Demand),
    /// Answered with Cluster, and an Overview of each member.
    ShowCluster,
    ShowServices,
    /// Answered once the command is committed, before the service has followed it.
    Service(String, service::ServiceCommand),
    /// Keeps all services off a node, or allows them there again.
    Drain {
        node: NodeId,
        is_drained: bool,
    },
}

/// A path in a request.  serde rejects a `PathBuf` that is not UTF-8; this takes any bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlPath(#[serde(with = "as_bytes")] Vec<u8>);

impl<P: Into<OsString>> From<P> for CtlPath {
    fn from(path: P) -> CtlPath {
        CtlPath(path.into().into_vec())
    }
}

impl Deref for CtlPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }
}

/// The role of a node in the replicated member table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRole {
    Voter,
    /// Has a full replica, but does not vote.
    Learner,
    /// Votes, but stores no file data.
    Witness,
    Leaving,
    /// A former member, whose ID is never reused.
    Removed,
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
            MemberRole::Witness => "witness",
            MemberRole::Leaving => "leaving",
            MemberRole::Removed => "gone",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CtlRep {
    Summary(CtlSummary),
    Peer(CtlPeer),
    Mount(CtlMount),
    Log(CtlLog),
    Lock(CtlLock),
    Locked(lock::LockRep),
    LockLost,
    /// No more records.
    End,
    Result(CtlResult),
    Quota(CtlQuota),
    Difference(CtlDifference),
    Verified(CtlVerified),
    Sync(CtlSync),
    Recovery(CtlRecovery),
    Source(CtlSource),
    Token(String),
    /// The request failed, with a message for the user.
    Error(String),
    /// A path of the file that the preceding Difference is about.
    Path(String),
    ValidToken(member::CtlToken),
    /// A message for the user that precedes the reply to a membership command.
    Warning(String),
    Metric(String),
    Request(CtlRequest),
    /// The number of records that were left out.
    Omitted(u64),
    Node(health::CtlNode),
    Problem(health::CtlProblem),
    Hook(hook::CtlHook),
    Snapshot(snapshot::CtlSnapshot),
    Schedule(snapshot::CtlSchedule),
    SnapshotTotals(snapshot::CtlSnapshotTotals),
    MinFree(MinFree),
    Name(NodeName),
    /// After AttachFiles: the directory that a subtree mount shows; None until fused reports it.
    MountRoot(MountId, Option<MountRoot>),
    NodeLoad(load::NodeLoad),
    LoadRow(NodeId, load::Row),
    Margin(margin::Margin),
    Cluster(cluster::CtlCluster),
    Overview(cluster::CtlOverview),
    Service(service::CtlService),
}

/// The progress of a node's resync (snapshot transfer).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlSync {
    pub node: NodeId,
    pub files: u64,
    /// The total; 0 while it is not known yet.
    pub all_files: u64,
    pub bytes: u64,
    pub all_bytes: u64,
    /// The time since the resync began.
    pub seconds: u64,
}

/// A past forced recovery, in which `node` continued without the `lost` nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlRecovery {
    /// Seconds since 1970.
    pub time: i64,
    pub node: NodeId,
    /// The index of the first log entry after the recovery.
    pub index: u64,
    pub lost: Vec<NodeId>,
}

/// The result of querying a discovery source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlSource {
    /// The source, as written in dfsd.conf.
    pub source: String,
    pub found: Vec<SocketAddr>,
    /// Why the query failed.  `found` is then from an earlier query.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlDifference {
    /// The nodes that differ from the majority, or all nodes if there is no majority.
    pub nodes: Vec<NodeId>,
    pub what: String,
}

/// The progress of a verify, or its final totals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlVerified {
    pub nodes: Vec<NodeId>,
    /// Members that gave no answer.
    pub missing: Vec<NodeId>,
    pub records: u64,
    /// Bytes of file data compared.
    pub bytes: u64,
    /// Records and file ranges that were skipped: they kept changing, or were being fetched.
    pub changing: u64,
    pub complete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    /// The Raft role is not known.
    Unknown,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
            Role::Unknown => "-",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlSummary {
    pub cluster: String,
    pub node: NodeId,
    pub role: Role,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Log indexes on this node.
    pub applied: u64,
    pub committed: u64,
    /// This node hears from a leader that a majority acknowledges.
    pub quorum: bool,
    /// This node has applied all that the cluster had committed when asked.
    pub current: bool,
    /// Seconds since this node was last known to be current; None if never since its start.
    pub age: Option<u64>,
    /// The most urgent problem of this node, as a message for the operator.
    pub alarm: Option<String>,
    /// The cluster version, and the newest version that this node supports.
    pub version: u16,
    pub newest_version: u16,
    /// The capacity of the file system in bytes and inodes, which is the same on all nodes.
    pub bytes: u64,
    pub bytes_free: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerState {
    ThisNode,
    Up,
    Down,
    /// The log entries that it needs have been purged.
    NeedsResync,
    /// In dfsd.conf, but not in the cluster.
    NotMember,
    /// It is still catching up, and does not vote.
    Joining,
    Leaving,
}

impl fmt::Display for PeerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            PeerState::ThisNode => "this node",
            PeerState::Up => "up",
            PeerState::Down => "down",
            PeerState::NeedsResync => "needs resync",
            PeerState::NotMember => "not a member",
            PeerState::Joining => "joining",
            PeerState::Leaving => "leaving",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlPeer {
    pub id: NodeId,
    /// Address and port.
    pub addr: String,
    pub descr: Option<String>,
    pub role: Role,
    /// Highest index known to be in its log; None when this node cannot know.
    pub matched: Option<u64>,
    pub lag: Option<u64>,
    /// The recent ping time in microseconds; None for this node and for one that is down.
    pub round_trip: Option<u64>,
    /// Seconds in its present state.
    pub since: u64,
    pub state: PeerState,
    /// Its role in the member table, if it has an entry there.
    pub member: Option<MemberRole>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountState {
    Detached,
    Starting,
    Serving,
}

impl fmt::Display for MountState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            MountState::Detached => "detached",
            MountState::Starting => "starting",
            MountState::Serving => "serving",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlMount {
    pub id: MountId,
    pub point: String,
    pub subtree: String,
    pub read_only: bool,
    /// Open handles.
    pub open: u64,
    pub state: MountState,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlLog {
    /// First and last index in the log.
    pub first: u64,
    pub last: u64,
    pub flushed: u64,
    pub committed: u64,
    pub applied: u64,
    pub checkpoint: u64,
    /// The compaction index: no live peer needs the entries below it.
    pub floor: u64,
    pub segments: u64,
    pub spare: u64,
    /// Bytes of log in use, and the log limit.
    pub bytes: u64,
    pub limit: u64,
    /// Group commits.  This counter and all that follow count from the start of raftd.
    pub groups: u64,
    pub flushes: u64,
    pub written: u64,
    pub checkpoints: u64,
    /// Mutations that this node acknowledged before they were committed.
    pub ahead: u64,
    /// How often another node has had to wait for such mutations to be committed.
    pub recalls: u64,
    /// Reads served without a ReadIndex request to the leader.
    pub unasked: u64,
}

/// The usage and limits of a directory tree.  A limit of 0 means none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlQuota {
    /// The directory, as a path from the root of the replicated file system.
    pub path: String,
    pub used_bytes: u64,
    pub limit_bytes: u64,
    pub used_inodes: u64,
    pub limit_inodes: u64,
    /// Files that existed before the quota was set are still being counted.
    pub counting: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlLock {
    /// For a held lock, its fencing token.  For a waiter, the number that CancelLock takes.
    pub id: u64,
    pub ino: InodeNo,
    pub node: NodeId,
    /// The process ID on `node`.
    pub pid: u32,
    pub range: LockRange,
    pub kind: LockKind,
    pub held: bool,
    /// For root: the file, if this lock has been blocking SQLite on another mount.
    pub path: Option<String>,
}

/// The outcome of a request.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CtlResult {
    Ok,
    /// The request needs root.
    Permission,
    /// Never sent: a failed reload is answered with Error.
    ConfigError,
    NoSuchMount,
    AlreadyMounted,
    NotMounted,
    /// The mount lacks a restriction that the client expects.
    NotRestricted(Restriction),
    /// mount(2) or the start of fused failed.  The log has the reason.
    MountFailed,
    Failed,
    /// The file system refused the operation, or there is no quorum.
    Refused(FsError),
    /// One quota would be beneath another.
    NestedQuota,
    NoQuota,
    /// The lock was not granted, for this reason.
    Lock(FsError),
    NoSuchWaiter,
    /// Another request of this kind is running.
    Busy,
    /// The requested node, or every other node, cannot lead now.
    NoEligibleLeader,
    NoSuchNode,
    /// The node to be replaced answers, so it has not lost its data.
    NodeIsUp,
    UnknownPeer,
    /// The node to be replaced joined with a token, so it is not a static peer.
    NotInConf,
    /// The mount is the volume of a service.
    Volume,
}

impl fmt::Display for CtlResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CtlResult::NotRestricted(option @ Restriction::FenceMount) => {
                return write!(f, "not {option} in dfsd.conf; add: {option}")
            }
            CtlResult::NotRestricted(option) => {
                return write!(f, "not {option} in dfsd.conf; add: {option} yes")
            }
            CtlResult::Refused(e) => return e.fmt(f),
            CtlResult::NestedQuota => {
                "quotas cannot be nested: dfsctl quota shows the one above or below"
            }
            CtlResult::NoQuota => "has no quota",
            CtlResult::Lock(error) => return write!(f, "{error}"),
            CtlResult::NoSuchWaiter => "no such waiter: see dfsctl show locks",
            CtlResult::Busy => "another such command is running: try again later",
            CtlResult::NoEligibleLeader => {
                "no eligible leader: it must be a healthy voter that is up to date, with a correct clock"
            }
            CtlResult::NoSuchNode => "no such node",
            CtlResult::Volume => "belongs to a service: use dfsctl service",
            CtlResult::UnknownPeer => {
                "this node has never connected to it: use a node that has; if none has, just start it"
            }
            CtlResult::NotInConf => {
                "not a peer in dfsd.conf: if its data is lost for good, see dfsctl help token"
            }
            CtlResult::NodeIsUp => {
                "the node is up: only a node that has lost its data can be replaced"
            }
            CtlResult::Ok => "ok",
            CtlResult::Permission => "need root privileges",
            CtlResult::ConfigError => "configuration not changed: see the log",
            CtlResult::NoSuchMount => "no such mount in dfsd.conf",
            CtlResult::AlreadyMounted => "already mounted",
            CtlResult::NotMounted => "not mounted",
            CtlResult::MountFailed => "mount failed: see the log",
            CtlResult::Failed => "failed: see the log",
        })
    }
}

message!(CtlReq, 7, {
    CtlReq::ShowSummary => "IMSG_CTL_SHOW_SUMMARY",
    CtlReq::ShowPeers => "IMSG_CTL_SHOW_PEER",
    CtlReq::ShowMounts => "IMSG_CTL_SHOW_MOUNT",
    CtlReq::ShowLog => "IMSG_CTL_SHOW_LOG",
    CtlReq::ShowLocks => "IMSG_CTL_SHOW_LOCK",
    CtlReq::Lock(..) => "IMSG_CTL_LOCK",
    CtlReq::CancelLock(..) => "IMSG_CTL_LOCK_CANCEL",
    CtlReq::Transfer(..) => "IMSG_CTL_TRANSFER",
    CtlReq::Verify => "IMSG_CTL_VERIFY",
    CtlReq::Replace(..) => "IMSG_CTL_REPLACE",
    CtlReq::ShowSync => "IMSG_CTL_SHOW_SYNC",
    CtlReq::ShowRecoveries => "IMSG_CTL_SHOW_RECOVERY",
    CtlReq::ShowDiscovery => "IMSG_CTL_SHOW_SOURCE",
    CtlReq::Init { .. } => "IMSG_CTL_INIT",
    CtlReq::CreateToken(..) => "IMSG_CTL_INVITE",
    CtlReq::Join { .. } => "IMSG_CTL_JOIN",
    CtlReq::Rekey => "IMSG_CTL_REKEY",
    CtlReq::Leave => "IMSG_CTL_LEAVE",
    CtlReq::Remove(..) => "IMSG_CTL_REMOVE",
    CtlReq::SetVoter { .. } => "IMSG_CTL_SET_VOTES",
    CtlReq::SetAddress { .. } => "IMSG_CTL_SET_ADDRESS",
    CtlReq::Recover(..) => "IMSG_CTL_RECOVER",
    CtlReq::LogVerbose(..) => "IMSG_CTL_LOG_VERBOSE",
    CtlReq::Reload => "IMSG_CTL_RELOAD",
    CtlReq::Restart => "IMSG_CTL_RESTART",
    CtlReq::RestartResult => "IMSG_CTL_RESTART_RESULT",
    CtlReq::Stop => "IMSG_CTL_STOP",
    CtlReq::Mount(..) => "IMSG_CTL_MOUNT",
    CtlReq::Umount(..) => "IMSG_CTL_UMOUNT",
    CtlReq::ShowQuota(..) => "IMSG_CTL_SHOW_QUOTA",
    CtlReq::SetQuota { .. } => "IMSG_CTL_SET_QUOTA",
    CtlReq::DropQuota(..) => "IMSG_CTL_DROP_QUOTA",
    CtlReq::AttachFiles => "IMSG_CTL_ATTACH_FILES",
    CtlReq::ShowTokens => "IMSG_CTL_SHOW_TOKEN",
    CtlReq::RevokeToken(..) => "IMSG_CTL_REVOKE_TOKEN",
    CtlReq::ShowMetrics => "IMSG_CTL_SHOW_METRIC",
    CtlReq::ShowRequests => "IMSG_CTL_SHOW_REQUEST",
    CtlReq::ShowLoad(..) => "IMSG_CTL_SHOW_LOAD",
    CtlReq::ShowHealth => "IMSG_CTL_SHOW_HEALTH",
    CtlReq::ShowHooks => "IMSG_CTL_SHOW_HOOK",
    CtlReq::ShowSnapshots => "IMSG_CTL_SHOW_SNAPSHOT",
    CtlReq::TakeSnapshot(..) => "IMSG_CTL_TAKE_SNAPSHOT",
    CtlReq::DropSnapshot(..) => "IMSG_CTL_DROP_SNAPSHOT",
    CtlReq::SetSchedule(..) => "IMSG_CTL_SET_SCHEDULE",
    CtlReq::HoldSnapshot { .. } => "IMSG_CTL_HOLD_SNAPSHOT",
    CtlReq::Audit(..) => "IMSG_CTL_AUDIT",
    CtlReq::ShowMinFree => "IMSG_CTL_SHOW_MINFREE",
    CtlReq::SetMinFree { .. } => "IMSG_CTL_SET_MINFREE",
    CtlReq::ShowNames => "IMSG_CTL_SHOW_NAME",
    CtlReq::Margin(..) => "IMSG_CTL_MARGIN",
    CtlReq::ShowCluster => "IMSG_CTL_SHOW_CLUSTER",
    CtlReq::ShowServices => "IMSG_CTL_SHOW_SERVICES",
    CtlReq::Service(..) => "IMSG_CTL_SERVICE",
    CtlReq::Drain { .. } => "IMSG_CTL_DRAIN",
}, fd: CtlReq::AttachFiles);

message!(CtlRep, 8, {
    CtlRep::Summary(..) => "IMSG_CTL_SHOW_SUMMARY",
    CtlRep::Peer(..) => "IMSG_CTL_SHOW_PEER",
    CtlRep::Mount(..) => "IMSG_CTL_SHOW_MOUNT",
    CtlRep::Log(..) => "IMSG_CTL_SHOW_LOG",
    CtlRep::Lock(..) => "IMSG_CTL_SHOW_LOCK",
    CtlRep::Locked(..) => "IMSG_CTL_LOCKED",
    CtlRep::LockLost => "IMSG_CTL_LOCK_LOST",
    CtlRep::End => "IMSG_CTL_END",
    CtlRep::Result(..) => "IMSG_CTL_RESULT",
    CtlRep::Quota(..) => "IMSG_CTL_SHOW_QUOTA",
    CtlRep::Difference(..) => "IMSG_CTL_DIFFERS",
    CtlRep::Verified(..) => "IMSG_CTL_VERIFY",
    CtlRep::Sync(..) => "IMSG_CTL_SHOW_SYNC",
    CtlRep::Recovery(..) => "IMSG_CTL_SHOW_RECOVERY",
    CtlRep::Source(..) => "IMSG_CTL_SHOW_SOURCE",
    CtlRep::Token(..) => "IMSG_CTL_TOKEN",
    CtlRep::Error(..) => "IMSG_CTL_ERROR",
    CtlRep::Path(..) => "IMSG_CTL_PATH",
    CtlRep::ValidToken(..) => "IMSG_CTL_SHOW_TOKEN",
    CtlRep::Warning(..) => "IMSG_CTL_WARNING",
    CtlRep::Metric(..) => "IMSG_CTL_SHOW_METRIC",
    CtlRep::Request(..) => "IMSG_CTL_SHOW_REQUEST",
    CtlRep::NodeLoad(..) | CtlRep::LoadRow(..) => "IMSG_CTL_SHOW_LOAD",
    CtlRep::Omitted(..) => "IMSG_CTL_OMITTED",
    CtlRep::Node(..) => "IMSG_CTL_SHOW_NODE",
    CtlRep::Problem(..) => "IMSG_CTL_SHOW_PROBLEM",
    CtlRep::Hook(..) => "IMSG_CTL_SHOW_HOOK",
    CtlRep::Snapshot(..) => "IMSG_CTL_SHOW_SNAPSHOT",
    CtlRep::Schedule(..) => "IMSG_CTL_SHOW_SCHEDULE",
    CtlRep::SnapshotTotals(..) => "IMSG_CTL_SNAPSHOT_TOTALS",
    CtlRep::MinFree(..) => "IMSG_CTL_SHOW_MINFREE",
    CtlRep::Name(..) => "IMSG_CTL_SHOW_NAME",
    CtlRep::MountRoot(..) => "IMSG_CTL_MOUNT_ROOT",
    CtlRep::Margin(..) => "IMSG_CTL_MARGIN",
    CtlRep::Cluster(..) | CtlRep::Overview(..) => "IMSG_CTL_SHOW_CLUSTER",
    CtlRep::Service(..) => "IMSG_CTL_SHOW_SERVICES",
});
