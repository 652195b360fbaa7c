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

//! What the raftds of two nodes say to each other.  raftd only; pure data, in
//! postcard, in frames of frame.rs.
//!
//! Nothing here is of openraft's making, whose types may change with any of its
//! releases.  What a version has is never changed: a new one appends to
//! the enums and structs, and says such things only to peers that speak it
//! (hello.rs).  So with operations: the leader logs none that a member may not
//! know.

use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Command, Identity, Op, Origin};
use crate::fs::payload::Payload;
use crate::meta::digest::{Digest, DigestSum};
use common::ctl::{CtlSync, MemberRole};
use common::fs::{FsError, InodeNo, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Tells a request from the others of its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequestId(pub u32);

impl RequestId {
    /// Marks a keep-alive: a `Refused` that answers no request.  Version 15 ignores it.
    pub const KEEP_ALIVE: RequestId = RequestId(0);

    pub fn next(self) -> RequestId {
        RequestId(self.0.wrapping_add(1).max(1))
    }
}

/// Requests are taken in their order, answers come in any.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerMsg {
    Append(Append),
    AppendRep(Appended),
    Vote(Candidate),
    PreVote(Candidate),
    VoteRep(Voted),
    /// The leader hands over to this peer, once it has that entry.
    TransferLeader {
        from: Vote,
        to: NodeId,
        last: Option<LogId>,
    },
    /// Whether it stands for election now.
    TransferLeaderRep(bool),
    /// To the leader: up to where must a read wait?
    ReadIndex,
    /// None: not the leader, or it cannot prove that it is.
    ReadIndexRep(Option<u64>),
    /// To the leader, in the order of the session; not answered, unless it
    /// is not the leader.
    Propose(Vec<Proposal>),
    NotLeader,
    Ping,
    Pong(Pong),
    /// An Append without entries, which waits for none of the others.
    Heartbeat(Append),
    /// The answer to what is not done here now.
    Refused,
    /// What does it have there?  See verify.rs.
    SumUp(Span),
    SumUpRep(Summed),
    /// To the leader: it shall hand over to that node, or to any that is well.
    HandOver(Option<NodeId>),
    /// It has tried.
    HandOverRep,
    /// From the leader: no log has what the peer lacks, but only what comes from that
    /// entry on.
    LogGone {
        from: Vote,
        first: u64,
    },
    /// Metadata as of a checkpoint, from that key on: of the loan with that number, or
    /// of a new one.  See resync.rs, also for the next.
    Borrow {
        loan: Option<u64>,
        from: Vec<u8>,
    },
    BorrowRep(Records),
    Fetch(Fetch),
    FetchRep(Blocks),
    // What follows came with version 12.
    /// From a node that has shown a token, and nobody else: see join.rs.
    Join(JoinReq),
    JoinRep(Result<Joined, Denied>),
    /// From a member that has forgotten: answered by JoinRep.  See rejoin.rs.
    Rejoin(u64),
    /// Who are the members?  From one that may have been away while they changed.
    Members,
    MembersRep(Vec<(NodeId, Identity)>),
    /// How far has it come with the tree of others?
    HowFar,
    /// None: it takes none.
    HowFarRep(Option<CtlSync>),
    /// From the leader: a majority has another tree than the peer.
    Differs(Vote),
    /// Is that node up?  The one that asks does not reach it.
    Hears(NodeId),
    HearsRep(bool),
    /// What did the asking node have before it was started?
    Recall,
    Recalled {
        /// The last entry that it ever told to have applied.
        had: u64,
        /// The last one that the answering node knows to be agreed.
        agreed: u64,
    },
    // What follows came with version 13: see ahead.rs.
    /// Have all agreed on that this holder has answered ahead; it may hold nothing any
    /// more.  To it, or to the leader.
    Flush {
        holder: NodeId,
        let_go: bool,
    },
    /// By that entry.
    Flushed(u64),
    // What follows came with version 14.
    // See readers.rs for these.
    /// ReadIndex, from one that looks much.
    ReadMuch,
    /// ReadIndexRep; and until the end of its lease the node need not ask again, except for
    /// these.
    ReadLease {
        index: u64,
        id: LeaseId,
        except: InodeSet,
    },
    EndReadLease(LeaseId),
    ReadLeaseEnded,
    /// An Append without the bytes of those entries: the peer has proposed them, and has
    /// them still.  Refused if not.
    AppendOwn(Append, BTreeSet<u32>),
    /// As Flush, to let go, from one that means to hold it next.
    Turn(NodeId),
}

/// A node that wants to become a member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct JoinReq {
    /// Where it can be reached, if not where it comes from.
    pub addr: Option<IpAddr>,
    pub port: u16,
    pub role: MemberRole,
}

/// Why it does not become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Denied {
    NoToken,
    Used,
    Expired,
    /// With this data directory a node is or was a member.
    HasLeft,
    /// Not all members know how.
    Older,
    /// As many vote as can.
    Full,
    Unreachable(SocketAddr),
    NoQuorum,
    Failed,
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Denied::Unreachable(addr) => {
                return write!(f, "the cluster cannot reach this node at {addr}")
            }
            Denied::NoToken => "no such token: it has expired, or was never made",
            Denied::Used => "the token was used before",
            Denied::Expired => "the token has expired",
            Denied::HasLeft => "a member has or had this data directory: begin with an empty one",
            Denied::Older => "some member is down, or has an older version: start or remove it",
            Denied::Full => "seven nodes vote already: join with -l, to read only",
            Denied::NoQuorum => "the cluster has no quorum, or takes too long",
            Denied::Failed => "it failed there: see the log of the node that made the token",
        })
    }
}

impl From<FsError> for Denied {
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
    /// What it is from now on.
    pub node: NodeId,
    pub role: MemberRole,
    /// All members, with itself.
    pub members: Vec<(NodeId, Identity)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Records {
    pub loan: u64,
    /// The next key, if there is one.
    pub next: Option<Vec<u8>>,
    /// Each record: lengths of its key and its value, 4 bytes each, little-endian,
    /// then both.
    pub records: Payload,
}

/// Contents of files, as they are after that entry or later.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetch {
    pub after: u64,
    pub extents: Vec<Extent>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Extent {
    pub ino: InodeNo,
    /// Which one of the file, and how many bytes of it.
    pub extent: u64,
    pub len: u32,
    /// Of the blocks that the asking node has; none: it has nothing.
    pub sums: Vec<BlockSum>,
}

pub type BlockSum = [u8; 16];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Blocks {
    /// The last entry of which there may be something in them.
    pub upto: u64,
    /// Of each block of each extent.
    pub are: Vec<Vec<Block>>,
    /// Those that are given, in their order.
    pub bytes: Payload,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Block {
    /// As the asking node has it.
    Same,
    Zeros,
    Given,
    /// Its disk has something else than was written, which had this checksum
    /// (store/sums.rs).  Since version 12.
    Wrong(u32),
}

/// How the sender of it does.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pong {
    /// Of its log.
    pub last_index: u64,
    /// To its tree: it is agreed, and on its disk.
    pub applied: u64,
    /// Up to where nobody needs the log, by what it has applied.
    pub floor: u64,
    /// It should not lead.
    pub sick: bool,
    /// How long it waits for the answers of a majority; None if there is none.
    pub reach: Option<Duration>,
    /// Of its tree, as of the last entry that it has applied.
    pub digest: Option<Digest>,
    /// It takes the tree of others, and will need the log behind that entry.
    pub resync: Option<u64>,
}

/// Keys of verify.rs, the last one not included.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Span {
    /// Not before that entry is applied.
    pub after: u64,
    pub from: Vec<u8>,
    pub to: Vec<u8>,
    /// Each of them is wanted, not only the sum of all.
    pub each: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summed {
    /// The last entry that is applied there.
    pub applied: u64,
    pub sum: DigestSum,
    /// There is more from this key on.
    pub next: Option<Vec<u8>>,
    pub each: Vec<(Vec<u8>, DigestSum)>,
}

/// An operation on its way to the leader, who makes a Command of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proposal {
    pub origin: Option<Origin>,
    pub op: Op,
    pub payload: Payload,
}

/// For whom a node is in a term; `committed`: a majority was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub term: u64,
    pub node: NodeId,
    pub committed: bool,
}

/// An entry of the log, and the leader who made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogId {
    pub term: u64,
    pub node: NodeId,
    pub index: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    pub vote: Vote,
    /// What the entries follow.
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
    /// Two sets of voters while they change; who is in `nodes` alone learns.
    Members {
        voters: Vec<BTreeSet<NodeId>>,
        nodes: BTreeSet<NodeId>,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Appended {
    /// It has the log up to there.
    UpTo(Option<LogId>),
    /// It has another entry there, or none.
    Conflict(LogId),
    HigherVote(Vote),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Candidate {
    pub vote: Vote,
    pub last: Option<LogId>,
    /// The leader has asked it to stand.
    pub transfer: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Voted {
    pub vote: Vote,
    pub granted: bool,
    pub last: Option<LogId>,
}

/// Of the leader's term and the lease's number in it: later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaseId {
    pub term: u64,
    pub number: u64,
}
