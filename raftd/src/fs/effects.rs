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

//! What applying an entry returns.

use super::inode_set::InodeSet;
use super::op::Identity;
use common::ctl::MemberRole;
use common::fs::{Attr, FsError, InodeNo, NodeId, SessionId};
use serde::{Deserialize, Serialize};

/// What the caller of an operation is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The attributes afterwards.
    Attr(Attr),
    /// A name was made, or with `created` false found by Create.
    Entry {
        attr: Attr,
        created: bool,
    },
    /// Where the bytes went, and the attributes afterwards.
    Written {
        offset: u64,
        attr: Attr,
    },
    /// StartSession: the id is the entry's log index.
    SessionStarted,
    /// The lock is held.
    Locked {
        fence: u64,
    },
    /// It is waited for; Change::Waited says how that ends.
    Waiting {
        ticket: u64,
    },
}

pub type Outcome = Result<Reply, FsError>;

/// What became of one proposal in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Carried out (or refused by a rule) here and now.
    Done(Outcome),
    /// Its seq was carried out by an earlier entry; the stored outcome, or
    /// None when the session had acknowledged it already.
    Duplicate(Option<Outcome>),
    /// A seq before it is missing; nothing was done.
    Gap { expected: u64 },
    /// Its session has ended; nothing was done.
    SessionEnded,
    /// These sessions hold what it needs; nothing was done.
    Blocked { by: Vec<SessionId> },
    /// It was answered ahead under a hold that has ended; nothing was done, nor will be
    /// what comes behind it.
    DelegationLost,
}

/// Bytes to move in backing files, in this order, right after the metadata.
/// Each is an idempotent physical redo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataOp {
    /// Contents leave the inode record: these bytes are the file from now on.
    Spill { ino: InodeNo, contents: Vec<u8> },
    /// The command's payload goes to this offset.
    Write { ino: InodeNo, offset: u64 },
    /// The file has this size; what is beyond is cut, what is new is a hole.
    Truncate { ino: InodeNo, size: u64 },
    /// The inode is gone.  The file goes with the next checkpoint, since a
    /// replay from the last one may still write to it.
    Remove { ino: InodeNo },
    /// These bytes are zeros, as far as the file has them.
    Zero { ino: InodeNo, offset: u64, len: u64 },
    /// The disk shall have room for this range, where it can promise that.
    Reserve {
        ino: InodeNo,
        offset: u64,
        len: u64,
        /// Of the whole file, with the range.
        blocks: u64,
    },
}

impl DataOp {
    pub fn ino(&self) -> InodeNo {
        match self {
            DataOp::Spill { ino, .. }
            | DataOp::Write { ino, .. }
            | DataOp::Truncate { ino, .. }
            | DataOp::Remove { ino }
            | DataOp::Zero { ino, .. }
            | DataOp::Reserve { ino, .. } => *ino,
        }
    }
}

/// What kernels may hold a cached copy of, and no longer may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Attributes of the inode; with `data` also its bytes from that offset
    /// to the end.
    Inode { ino: InodeNo, data: Option<u64> },
    /// The inode has another owner.
    Owner { ino: InodeNo },
    /// The entry of that name: made, replaced or removed; `lost` is the inode
    /// that it named before and no longer does.
    Entry {
        parent: InodeNo,
        name: Vec<u8>,
        lost: Option<InodeNo>,
    },
    /// The inode lost its last name and lives on for those who hold it open;
    /// a session without a handle proposes Release.
    Orphan { ino: InodeNo },
    /// The inode's contents have moved from the record to a backing file.
    Spilled { ino: InodeNo },
    /// The inode does not exist any more.
    Deleted { ino: InodeNo },
    /// Somebody has waited for a lock long enough: he has it, with that fencing
    /// number, or never will.
    LockWaitEnded {
        session: SessionId,
        ticket: u64,
        result: Result<u64, FsError>,
    },
    /// A counter did not add up.
    Miscounted,
    /// All do again.
    Recounted,
    /// Nobody waits for that session any more.
    SessionEvicted { session: SessionId },
    /// The node comes with another data directory from now on.
    StoreRetired { node: NodeId, store: u64 },
    /// It is new, or not what it was.
    Member { node: NodeId, member: Member },
    /// All members know that version.
    ClusterVersion(u16),
    /// It begins, or has grown to that.
    Delegated(Delegation),
    /// That session holds nothing any more.
    DelegationEnded(SessionId),
    /// The session's lease ran out, and its locks are free: the inode, and the
    /// owner as its mount and number.
    LocksLost {
        session: SessionId,
        locks: Vec<(InodeNo, u64, u64)>,
    },
}

/// All that applying one entry means outside the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub data: Vec<DataOp>,
    pub changes: Vec<Change>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegation {
    pub session: SessionId,
    /// The entry by which it began.  The session may lose it and get another.
    pub since: u64,
    pub scope: InodeSet,
}

impl Delegation {
    pub(super) fn global((session, since): (SessionId, u64)) -> Delegation {
        Delegation {
            session,
            since,
            scope: InodeSet::all(),
        }
    }

    pub fn is_global(&self) -> bool {
        self.scope.is_all()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub identity: Identity,
    pub role: MemberRole,
}
