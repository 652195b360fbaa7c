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

//! The messages between nodes: pure data, encoded by postcard and framed by frame.rs.
//!
//! No type here comes from openraft, whose types may change with any release; raft/convert.rs
//! translates.  postcard encodes positions, so a released message never changes.  A new version
//! appends variants, and a node sends them only to peers that support it.  Likewise no operation is
//! logged before the cluster version shows that all members know it.
//!
//! `handshake::VERSIONS` is the range that this release supports.  All messages here belong to its
//! lowest version; a later one says "Since version N".

use crate::fs::cache_scope::CacheScope;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Command, Identity, Op, Origin};
use crate::fs::payload::Payload;
use crate::fs::service::ServiceNo;
use crate::meta::digest::{Digest, DigestSum};
use crate::store::datadir::certificate::Certificate;
use crate::util::invalid;
use common::ctl::health::NodeReport;
use common::ctl::margin::{Demand, Margin};
use common::ctl::{CtlSync, MemberRole};
use common::fs::{FsError, InodeNo, NodeId};
use common::load;
use common::lock::LockKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Identifies a request within its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequestId(pub u32);

impl RequestId {
    /// Marks a keep-alive: a `Refused` that answers no request.
    pub const KEEP_ALIVE: RequestId = RequestId(0);

    /// The next request ID.  Skips 0, which marks a keep-alive.
    pub fn next(self) -> RequestId {
        RequestId(self.0.wrapping_add(1).max(1))
    }
}

/// A request or a reply.  Requests are handled in order; replies may arrive in any order.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerMsg {
    Append(Append),
    AppendRep(Appended),
    Vote(Candidate),
    PreVote(Candidate),
    VoteRep(Voted),
    /// From the leader: node `to` is to stand for election once it has the entry `last`.
    TransferLeader {
        from: Vote,
        to: NodeId,
        last: Option<LogId>,
    },
    /// Whether the receiver has accepted the transfer.
    TransferLeaderRep(bool),
    /// To the leader: which index must be applied before a read?
    ReadIndex,
    /// None if the sender is not the leader, or cannot confirm that it is.
    ReadIndexRep(Option<u64>),
    /// To the leader, in session order.  The only reply is NotLeader.
    Propose(Vec<Proposal>),
    NotLeader,
    Ping,
    Pong(Pong),
    /// An Append without entries.  It uses the control link, so it waits for no other Append.
    Heartbeat(Append),
    /// The reply to a request that cannot be served now.
    Refused,
    /// Asks for the digest of a range of records (repair/verify.rs).
    Verify(KeyRange),
    VerifyRep(RangeDigest),
    /// To the leader: transfer leadership to this node, or else to any healthy one.
    RequestTransfer(Option<NodeId>),
    /// The leader has attempted the transfer; this does not say whether it succeeded.
    RequestTransferRep,
    /// From the leader: its log begins at `first`, and the receiver may lack earlier entries.
    LogGone {
        from: Vote,
        first: u64,
    },
    /// Asks for metadata records of a checkpoint, starting at the key `from`.  `snapshot`, the ID
    /// of its export, is None in the first request, which opens one (repair/resync.rs).
    SnapshotRequest {
        snapshot: Option<u64>,
        from: Vec<u8>,
    },
    SnapshotRep(Records),
    Fetch(Fetch),
    FetchRep(Blocks),
    /// The only request of a node that has presented a token (cluster/join.rs).
    Join(JoinReq),
    JoinRep(Result<Joined, Denied>),
    /// From a member that has lost its Raft state, with its new store ID (cluster/rejoin.rs).  The
    /// reply is JoinRep.
    Rejoin(u64),
    /// Asks for the member table, which may have changed while the sender was down.
    Members,
    MembersRep(Vec<(NodeId, Identity)>),
    /// Asks for the progress of the receiver's resync.
    ResyncStatus,
    /// None if the sender is not being resynced.
    ResyncStatusRep(Option<CtlSync>),
    /// From the leader: the receiver's state differs from the majority's.
    Diverged(Vote),
    /// Asks whether the receiver can connect to this node, which the sender cannot reach.
    CanReach(NodeId),
    CanReachRep(bool),
    /// Asks how much of the log the sender once had (rollback.rs).
    RollbackCheck,
    RollbackCheckRep {
        /// The highest index that the asking node ever reported as applied.
        once_applied: u64,
        /// The highest index that the replying node knows to be committed.
        committed: u64,
    },
    /// Asks `holder` to commit all that it has acknowledged under its delegation and, with
    /// `release`, to return the delegation.  Sent to the holder, or to the leader for forwarding.
    Recall {
        holder: NodeId,
        release: bool,
    },
    /// The log index by which those operations are committed.
    RecallRep(u64),
    /// These four are unused.  They keep the positions of the later variants.
    ReadIndexWithLease,
    ReadLease,
    RevokeReadLease,
    ReadLeaseRevoked,
    /// An Append without the payloads of the entries at these positions, which the receiver has
    /// proposed itself.  It replies Refused if it no longer has them.
    AppendOwn(Append, BTreeSet<u32>),
    /// Unused since version 16.  It keeps the positions of the later variants.
    RecallToAcquire,
    /// The reply to a valid Join.  The node sends JoinAccept, or hangs up.
    JoinOffer {
        space: SpaceNeeded,
        /// Texts for dfsctl.
        warnings: Vec<String>,
    },
    /// The reply is JoinRep or JoinRefused.
    JoinAccept,
    /// A refusal of Join or JoinAccept, with a text for dfsctl.
    JoinRefused(String),
    /// Asks for the receiver's problems.  With `probe` it tests a write.
    Report {
        probe: bool,
    },
    ReportRep(NodeReport),
    /// Asks the receiver to release its locks on the inode whose files have been
    /// closed (mount/closed_locks.rs).
    AwaitUnlocks(InodeNo),
    /// The log index by which they are released.
    Unlocked(u64),
    /// Asks for a chain of certificates for the sender (cluster/introduce.rs).
    Certify,
    CertifyRep(Vec<Certificate>),
    /// Sent in place of Join by a member whose key the receiver lacks.  No reply.
    Introduce {
        addr: SocketAddr,
        chain: Vec<Certificate>,
    },
    /// An Append without entries, which only raises the commit index.  No reply.
    Commit(Append),
    /// These four are unused.  They keep the positions of the later variants.
    RequestCacheLease,
    CacheLease,
    NarrowCacheLease,
    CacheLeaseNarrowed,
    /// From the leader to a stalled node: which of these orphans may be freed (space/absent.rs)?
    GiveUpOrphans {
        /// The leader's applied index before it listed them.
        index: u64,
        orphans: Vec<InodeNo>,
    },
    OrphansGivenUp(Vec<InodeNo>),
    /// Unused.  It keeps the positions of the later variants.
    TimedReadLease,
    /// Answered with Load after the time of the query (node/top.rs).
    MeasureLoad {
        query: load::Query,
        is_for_root: bool,
    },
    Load(Result<load::Report, load::Missing>),
    /// A Ping that also asks for the receiver's clock (clocks.rs).
    TimedPing,
    TimedPong(Pong, ClockStatus),
    /// Asks whether the receiver reaches the sender at this address (locate.rs).
    /// The reply is Refused if it cannot tell.
    Locate(SocketAddr),
    Located(Location),
    /// Asks what these changes take on the receiver's disk (node/margin.rs).
    Margin(Demand),
    MarginRep(Margin),
    /// Answered with Lease or Refused (raft/read_lease/).
    RequestLease {
        contents: bool,
    },
    Lease(Lease),
    /// Answered with LeaseNarrowed when nothing on the node uses this scope.
    NarrowLease(LeaseScope),
    LeaseNarrowed,
    /// To the leader: narrow the leases for this operation (raft/read_index/announce.rs).
    AnnounceChange(Op),
    ChangeAnnounced(CacheScope),
    /// Asks for the receiver's release and last scrub (node/overview.rs).
    Overview,
    OverviewRep {
        release: String,
        /// The end of the last complete pass, in seconds since 1970.
        last_scrub: Option<i64>,
    },
    /// Follows Propose; the reply is EarlyCommit or Refused (raft/early_commit.rs).
    RequestEarlyCommit,
    /// From the leader: `last` is committed once the receiver has flushed it in the leader's term.
    EarlyCommit {
        from: Vote,
        last: LogId,
    },
    /// Since version 20: asks for the files that the receiver's mounts and others change through
    /// mappings (mount/mapping_conflicts.rs).
    MappingConflicts,
    MappingConflictsRep(Vec<(InodeNo, MappingWriter)>),
    /// Since version 20, in place of ReadIndex, which renews the sender's lock lease in full.
    ReadIndexRenewing {
        /// The lease starts this long before the request; None if it is not renewed.
        lease_age: Option<Duration>,
    },
    /// Since version 20: asks for Progress once this entry is applied (raft/pacing/poll.rs).
    AwaitApplied(u64),
    Progress(Progress),
    /// Since version 20: renews the lease on a service with a voter (node/services/lease.rs).
    RenewService {
        lease: ServiceLease,
        /// It increases with each renewal of a grant.
        serial: u64,
    },
    ServiceRenewed,
    /// Since version 20: asks a voter how long ago a lease has ended, if it has.
    QueryService(ServiceLease),
    ServiceEnded(Option<Duration>),
    /// Since version 20: asks for the locks on directories of the receiver's mounts.
    DirLocks,
    DirLocksRep(Vec<MountDirLocks>),
}

/// The locks that a kernel has granted on the directories of one mount (mount/dir_locks.rs).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MountDirLocks {
    pub point: String,
    pub locks: Vec<(InodeNo, LockKind)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ServiceLease {
    pub service: ServiceNo,
    /// The fencing number of the grant.
    pub fence: u64,
    pub length: Duration,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Progress {
    /// The last entry that the sender has applied.
    pub applied: u64,
    /// The sender serves mounts, so bulk writes should not leave it behind.
    pub has_readers: bool,
}

/// A mount that changes a file through a shared mapping.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MappingWriter {
    pub node: NodeId,
    /// The mount point, which only that node knows.
    pub point: Option<String>,
}

/// A read lease for all but `except`, which holds once `index` is applied.
#[derive(Debug, Serialize, Deserialize)]
pub struct Lease {
    pub index: u64,
    pub lengths: LeaseLengths,
    pub except: LeaseScope,
}

/// How long each part of a lease lasts, from its request.  They differ only in a cluster that may
/// have nodes of release 0.4.0.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LeaseLengths {
    pub contents: Duration,
    pub cache: Duration,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LeaseScope {
    pub contents: InodeSet,
    pub cache: CacheScope,
}

impl LeaseScope {
    pub fn is_empty(&self) -> bool {
        self.contents.is_empty() && self.cache.is_empty()
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClockStatus {
    /// The sender's wall clock, since 1970.
    pub time: Duration,
    /// That clock differs from the majority's.
    pub is_outvoted: bool,
    /// The number of peers that the sender reaches, and so could serve as the leader.
    pub peers_up: u32,
}

/// The result of testing an address of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    There,
    /// The node answers only at `addr`.
    Elsewhere {
        addr: SocketAddr,
        /// The node was found there after the tested address had been recorded.
        has_moved: bool,
    },
}

/// The size of the file system in bytes, for a node that wants to join.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SpaceNeeded {
    pub file_data: u64,
    pub metadata: u64,
    /// The total and the free space, as df(1) shows them.  `free` is 0 if it is not known yet.
    pub capacity: u64,
    pub free: u64,
}

/// A node's request to become a member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct JoinReq {
    /// The address at which peers reach the node; None for the source address of the request.
    pub addr: Option<IpAddr>,
    pub port: u16,
    pub role: MemberRole,
}

/// The reason why a join or rejoin was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Denied {
    NoToken,
    Used,
    Expired,
    /// A present or former member has this data directory.
    HasLeft,
    /// Unused since version 16.  It keeps the positions of the later variants.
    OldVersion,
    /// The cluster has the maximum number of voters.
    Full,
    Unreachable(SocketAddr),
    NoQuorum,
    Failed,
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Denied::Unreachable(addr) => {
                let remedy = "allow that TCP port between all nodes";
                return write!(f, "the cluster cannot reach this node at {addr}: {remedy}");
            }
            Denied::NoToken => "token: unknown or expired: make a new one with dfsctl token",
            Denied::Used => "token: used before: make a new one with dfsctl token",
            Denied::Expired => "token: has expired: make a new one with dfsctl token",
            Denied::HasLeft => {
                "a member has or had this data directory: stop dfsd, move it away, and start dfsd"
            }
            Denied::OldVersion => "a member is down or has an older version: start or upgrade it",
            Denied::Full => "cluster: has seven voters already: join as a learner, with -l",
            Denied::NoQuorum => {
                "cluster: no quorum, or timed out: run dfsctl health on a member, and try again"
            }
            Denied::Failed => "join failed: see the log of the node that made the token",
        })
    }
}

impl From<FsError> for Denied {
    /// Translates the errors with which the state machine rejects a join or rejoin.
    fn from(e: FsError) -> Denied {
        match e {
            FsError::NotFound => Denied::NoToken,
            FsError::Exists => Denied::Used,
            FsError::Stale => Denied::Expired,
            FsError::NotOwner => Denied::HasLeft,
            FsError::NoQuorum | FsError::TimedOut => Denied::NoQuorum,
            _ => Denied::Failed,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Joined {
    /// The ID assigned to the new member.
    pub node: NodeId,
    pub role: MemberRole,
    /// All members, including the new one.
    pub members: Vec<(NodeId, Identity)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Records {
    pub snapshot: u64,
    /// The key at which the next request starts; None after the last record.
    pub next: Option<Vec<u8>>,
    /// For each record: the key length and the value length (4 bytes each, little-endian), the key,
    /// the value.
    pub records: Payload,
}

/// A request for file data as of the log index `after`, or later.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Fetch {
    pub after: u64,
    pub extents: Vec<ExtentRequest>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExtentRequest {
    pub ino: InodeNo,
    /// The number of the extent within the file, and how many of its bytes are wanted.
    pub extent: u64,
    pub len: u32,
    /// The hashes of the blocks that the requester already has; empty if it has none.
    pub sums: Vec<BlockSum>,
}

pub type BlockSum = [u8; 16];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Blocks {
    /// The last log entry whose writes may be included in the data.
    pub upto: u64,
    /// For each requested extent, the state of each of its blocks.
    pub states: Vec<Vec<Block>>,
    /// The data of the included blocks, in order.
    pub bytes: Payload,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Block {
    /// The requester's copy is identical.
    Same,
    Zeros,
    Included,
    /// The sender's copy is corrupt; this is the checksum that it should have (store/checksum.rs).
    /// UNKNOWN: it has no checksum and may be garbage from a power cut, so the sender withholds it
    /// until it has replayed its log.
    Corrupt(u32),
}

/// The sender's status, in reply to a ping.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pong {
    /// The last index of its log.
    pub last_index: u64,
    /// The last entry that it has applied, which is committed and durable in its log.
    pub applied: u64,
    /// The compaction index in its state: no node needs the log up to it.
    pub compaction_index: u64,
    /// It should not lead.
    pub unhealthy: bool,
    /// Its round-trip time to a quorum; None if it reaches none.
    pub quorum_rtt: Option<Duration>,
    /// Its state digest as of the last applied entry.
    pub digest: Option<Digest>,
    /// It is resyncing to the checkpoint at this index, and will need the log that follows it.
    pub resync: Option<u64>,
}

/// The keys from `from` up to but not including `to` (repair/verify.rs).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyRange {
    /// The receiver must have applied this index first.
    pub after: u64,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
    /// Asks for the digest of each record as well as that of the range.
    pub each: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RangeDigest {
    /// The sender's applied index.
    pub applied: u64,
    pub sum: DigestSum,
    /// The key at which the next request starts, if the range was cut short.
    pub next: Option<Vec<u8>>,
    pub each: Vec<(Vec<u8>, DigestSum)>,
}

/// An operation on its way to the leader, which adds a timestamp to make it a `Command`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proposal {
    pub origin: Option<Origin>,
    pub op: Op,
    pub payload: Payload,
}

/// A vote for `node` in `term`; `committed` if a majority has granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub term: u64,
    pub node: NodeId,
    pub committed: bool,
}

impl Vote {
    /// Checks that a message from a leader carries the sender's own vote, granted by a quorum.
    pub fn check_leader(&self, sender: NodeId) -> io::Result<()> {
        if !self.committed || self.node != sender {
            return Err(invalid("sender is not the leader"));
        }
        Ok(())
    }
}

/// Identifies a log entry by its index, and the term and ID of the leader that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogId {
    pub term: u64,
    pub node: NodeId,
    pub index: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    pub vote: Vote,
    /// The entry that precedes `entries`.
    pub prev: Option<LogId>,
    pub commit: Option<LogId>,
    pub entries: Vec<Entry>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub id: LogId,
    pub body: Body,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Body {
    Blank,
    Command(Command),
    /// `voters` has two sets during a membership change.  Nodes in neither set are learners.
    Members {
        voters: Vec<BTreeSet<NodeId>>,
        nodes: BTreeSet<NodeId>,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Appended {
    /// The follower's log matches the leader's up to this entry.
    UpTo(Option<LogId>),
    /// The follower lacks this entry, or has another at its index.
    Conflict(LogId),
    HigherVote(Vote),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Candidate {
    pub vote: Vote,
    pub last: Option<LogId>,
    /// The election is part of a leadership transfer.
    pub transfer: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Voted {
    pub vote: Vote,
    pub granted: bool,
    pub last: Option<LogId>,
}
