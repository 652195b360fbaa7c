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

//! The replicated operations: what an entry of the raft log says.  They are
//! the wire and the log format; variants and fields are only ever appended.

use super::inode_set::InodeSet;
use super::payload::Payload;
use common::ctl::MemberRole;
use common::fs::{Cred, Fallocate, InodeNo, KillPriv, NodeId, SessionId, SetAttr, Time, TreeNo};
use common::lock::{LockKind, LockRange};
use common::xattr::XattrMode;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// One entry of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command {
    /// Who proposed it, for the exactly-once table; None for entries that the
    /// leader makes on its own behalf.
    pub origin: Option<Origin>,
    /// The leader's clock when it took the proposal.
    pub time: Time,
    pub op: Op,
    /// The bytes of a WRITE or the value of a SETXATTR; they travel and rest beside the entry.
    pub payload: Payload,
}

/// Place of a proposal in its session's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub session: SessionId,
    /// From 1, without gaps.
    pub seq: u64,
    /// All replies up to and including this seq have reached the session; its own, if it
    /// was answered before (run.rs).
    pub acked: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Holds the place of a seq whose operation was given up.
    Nop,
    /// What StartSession is in older logs; with the older sessions goes at once
    /// all that only they held.
    OpenSession {
        node: NodeId,
        nonce: u64,
        /// For how long it has its locks without being heard of.
        lease: Duration,
    },
    /// What this voter's disk can hold for the tree.
    Capacity {
        node: NodeId,
        bytes: u64,
        inodes: u64,
    },
    /// No live peer needs the log up to and including this index.
    SetCompactionIndex {
        index: u64,
    },
    /// The session holds none of these orphans open any more.
    ReleaseOrphans {
        inodes: Vec<InodeNo>,
    },
    Create {
        parent: InodeNo,
        name: Vec<u8>,
        /// Permissions and S_IFREG.
        mode: u32,
        /// Taken from the mode, unless the directory has a default ACL.
        umask: u32,
        excl: bool,
        cred: Cred,
    },
    Mknod {
        parent: InodeNo,
        name: Vec<u8>,
        /// Type and permissions.
        mode: u32,
        umask: u32,
        rdev: u32,
        cred: Cred,
    },
    Mkdir {
        parent: InodeNo,
        name: Vec<u8>,
        mode: u32,
        umask: u32,
        cred: Cred,
    },
    Symlink {
        parent: InodeNo,
        name: Vec<u8>,
        target: Vec<u8>,
        cred: Cred,
    },
    Link {
        ino: InodeNo,
        parent: InodeNo,
        name: Vec<u8>,
        cred: Cred,
    },
    Unlink {
        parent: InodeNo,
        name: Vec<u8>,
        check: PermCheck,
    },
    Rmdir {
        parent: InodeNo,
        name: Vec<u8>,
        check: PermCheck,
    },
    Rename {
        parent: InodeNo,
        name: Vec<u8>,
        new_parent: InodeNo,
        new_name: Vec<u8>,
        how: RenameHow,
        check: PermCheck,
    },
    Setattr {
        ino: InodeNo,
        set: SetAttr,
        check: PermCheck,
    },
    Write {
        ino: InodeNo,
        at: WriteAt,
        kill_priv: KillPriv,
    },
    /// The payload is the value.
    SetXattr {
        ino: InodeNo,
        name: Vec<u8>,
        how: XattrMode,
        cred: Cred,
        check: PermCheck,
    },
    RemoveXattr {
        ino: InodeNo,
        name: Vec<u8>,
        check: PermCheck,
    },
    /// Limits of a directory tree, or of the whole for the root; None stays as
    /// it is, 0 is no limit.
    SetQuota {
        ino: InodeNo,
        bytes: Option<u64>,
        inodes: Option<u64>,
    },
    DropQuota {
        ino: InodeNo,
    },
    /// So many more entries of what was there before the quota are to be
    /// counted.
    ScanQuota {
        tree: TreeNo,
        max: u32,
    },
    Fallocate {
        ino: InodeNo,
        what: Fallocate,
    },
    /// Inodes that were read, each with its ctime as it was then.
    UpdateAtime {
        inodes: Vec<(InodeNo, Time)>,
    },
    /// Locks bytes for an owner of the session's mount, or queues for them.
    Lock {
        ino: InodeNo,
        mount: u64,
        request: LockRequest,
        wait: bool,
    },
    Unlock {
        ino: InodeNo,
        mount: u64,
        owner: u64,
        range: LockRange,
    },
    /// All that the mount holds and waits for.
    UnlockMount {
        mount: u64,
    },
    /// Whoever waits with that ticket shall not.
    CancelLock {
        ino: InodeNo,
        ticket: u64,
    },
    /// The session's lease has run out.  The leader's alone.
    ExpireLocks {
        session: SessionId,
    },
    /// The session knows that it has lost its locks, and has none.
    ResetLocks,
    /// Frees more of the extents that other entries have left over.
    Trim,
    /// A raftd has started: its older sessions end, a new one begins whose id
    /// is this entry's log index.
    StartSession {
        node: NodeId,
        nonce: u64,
        /// For how long it has its locks without being heard of.
        lease: Duration,
    },
    /// So many more orphans are to be looked at, for those whose holders are
    /// gone.
    ReapOrphans {
        max: u32,
    },
    /// The session's node seems to be dead.  The leader's alone.
    EvictSession {
        session: SessionId,
    },
    /// The counters are wrong.
    Recount,
    /// Others have filled the disk of this voter, or do so no longer.
    DiskPressure {
        node: NodeId,
        active: bool,
    },
    /// The data directory with that store is lost, and its node comes back.
    ReplaceStore {
        node: NodeId,
        store: u64,
        step: ReplaceStep,
    },
    /// All members know what came with that version.
    SetClusterVersion(u16),
    // What follows came with version 12: see member.rs.
    /// Whoever has that token may join until then, by the clock of who has made it.
    AddToken {
        token: TokenHash,
        until: Time,
    },
    Join {
        token: TokenHash,
        identity: Identity,
        role: MemberRole,
        /// Lower numbers belong, or have belonged, to nodes of dfsd.conf.
        min_id: NodeId,
    },
    /// A member as the leader knows it.
    UpdateMember {
        node: NodeId,
        identity: Identity,
    },
    SetRole {
        node: NodeId,
        role: MemberRole,
    },
    /// That node has gone on alone from that entry on, without these directories.
    Recover {
        node: NodeId,
        last: u64,
        lost: Vec<(NodeId, u64)>,
    },
    /// That member has forgotten, and comes with that store under another number.
    Rejoin {
        node: NodeId,
        store: u64,
        min_id: NodeId,
    },
    // What follows came with version 13: see hold.rs.
    /// The session wants a delegation of the entire file system.  Only in logs up to version 15.
    AcquireGlobal,
    /// It lets go; or the leader takes away what that one holds.
    ReleaseDelegation {
        session: SessionId,
    },
    /// An operation that was answered already, at that time, since the session holds the
    /// tree by that entry; encoded, or it could have another one in it.  Version 13 made
    /// it.
    Speculative {
        delegation: u64,
        time: Time,
        op: Vec<u8>,
    },
    /// Since version 14: some of them.  See run.rs.
    Batch {
        delegation: u64,
        items: Vec<u8>,
    },
    /// The session wants to hold these as well, as far as they are free, and what it makes.
    AcquirePartial {
        scope: InodeSet,
    },
    /// Since version 16: the count of written blocks up to which the node accepts
    /// overwrites; None for no limit.  See overwrite.rs.
    OverwriteLimit {
        node: NodeId,
        limit: Option<u64>,
    },
}

impl Op {
    /// Whether it changes what users see of the tree, or what that may become.
    pub fn is_mutation(&self) -> bool {
        matches!(
            self,
            Op::Create { .. }
                | Op::Mknod { .. }
                | Op::Mkdir { .. }
                | Op::Symlink { .. }
                | Op::Link { .. }
                | Op::Unlink { .. }
                | Op::Rmdir { .. }
                | Op::Rename { .. }
                | Op::Setattr { .. }
                | Op::Write { .. }
                | Op::SetXattr { .. }
                | Op::RemoveXattr { .. }
                | Op::SetQuota { .. }
                | Op::DropQuota { .. }
                | Op::ScanQuota { .. }
                | Op::Fallocate { .. }
                | Op::Speculative { .. }
                | Op::Batch { .. }
        )
    }

    /// Whether others must see it once it is done.
    pub fn is_visible(&self) -> bool {
        !matches!(
            self,
            Op::Nop
                | Op::Capacity { .. }
                | Op::DiskPressure { .. }
                | Op::OverwriteLimit { .. }
                | Op::SetCompactionIndex { .. }
                | Op::UpdateAtime { .. }
                | Op::ReleaseOrphans { .. }
                | Op::ReapOrphans { .. }
                | Op::Trim
        )
    }

    /// What a run has in bytes; others are small.
    pub fn batch_len(&self) -> usize {
        match self {
            Op::Batch { items, .. } => items.len(),
            _ => 0,
        }
    }

    /// The inodes by whose numbers it changes what is shown.
    pub fn inodes(&self) -> Vec<InodeNo> {
        match self {
            Op::Nop | Op::OpenSession { .. } | Op::StartSession { .. } => vec![],
            Op::Capacity { .. } | Op::DiskPressure { .. } | Op::SetCompactionIndex { .. } => vec![],
            Op::OverwriteLimit { .. } => vec![],
            Op::ReplaceStore { .. }
            | Op::SetClusterVersion(_)
            | Op::AddToken { .. }
            | Op::Join { .. } => vec![],
            Op::UpdateMember { .. } | Op::SetRole { .. } | Op::Recover { .. } => vec![],
            Op::Rejoin { .. }
            | Op::AcquireGlobal
            | Op::AcquirePartial { .. }
            | Op::ReleaseDelegation { .. } => vec![],
            // They are made of others.
            Op::Speculative { .. } | Op::Batch { .. } => vec![],
            Op::ReleaseOrphans { .. }
            | Op::ReapOrphans { .. }
            | Op::EvictSession { .. }
            | Op::Recount => vec![],
            // Nothing that can be read of an inode.
            Op::SetQuota { .. } | Op::DropQuota { .. } | Op::ScanQuota { .. } | Op::Trim => vec![],
            Op::Create { parent, .. }
            | Op::Mknod { parent, .. }
            | Op::Mkdir { parent, .. }
            | Op::Symlink { parent, .. }
            | Op::Unlink { parent, .. }
            | Op::Rmdir { parent, .. } => vec![*parent],
            Op::Link { ino, parent, .. } => vec![*ino, *parent],
            Op::Rename {
                parent, new_parent, ..
            } => vec![*parent, *new_parent],
            Op::Setattr { ino, .. }
            | Op::Write { ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::RemoveXattr { ino, .. } => vec![*ino],
            // A time of access is not worth to refuse the rest.
            Op::UpdateAtime { .. } => Vec::new(),
            // Locks are nothing of what is shown.
            Op::Lock { .. } | Op::Unlock { .. } | Op::UnlockMount { .. } => vec![],
            Op::CancelLock { .. } | Op::ExpireLocks { .. } | Op::ResetLocks => vec![],
        }
    }

    /// Whether it creates an inode.
    pub fn creates(&self) -> bool {
        matches!(
            self,
            Op::Create { .. } | Op::Mknod { .. } | Op::Mkdir { .. } | Op::Symlink { .. }
        )
    }

    /// The directory and the name that it adds or removes; for a rename the new ones.
    pub fn entry(&self) -> Option<(InodeNo, &[u8])> {
        match self {
            Op::Create { parent, name, .. }
            | Op::Mknod { parent, name, .. }
            | Op::Mkdir { parent, name, .. }
            | Op::Symlink { parent, name, .. }
            | Op::Link { parent, name, .. }
            | Op::Unlink { parent, name, .. }
            | Op::Rmdir { parent, name, .. }
            | Op::Rename {
                new_parent: parent,
                new_name: name,
                ..
            } => Some((*parent, name)),
            _ => None,
        }
    }

    /// The directories in which it makes names or takes them away.
    pub fn dirs(&self) -> Vec<InodeNo> {
        match self {
            Op::Create { parent, .. }
            | Op::Mknod { parent, .. }
            | Op::Mkdir { parent, .. }
            | Op::Symlink { parent, .. }
            | Op::Link { parent, .. }
            | Op::Unlink { parent, .. }
            | Op::Rmdir { parent, .. } => vec![*parent],
            Op::Rename {
                parent, new_parent, ..
            } if parent != new_parent => vec![*parent, *new_parent],
            Op::Rename { parent, .. } => vec![*parent],
            _ => Vec::new(),
        }
    }
}

/// What an owner wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRequest {
    /// Of the mount.
    pub owner: u64,
    /// For who asks; decides nothing.
    pub pid: u32,
    pub range: LockRange,
    pub kind: LockKind,
}

/// Of the secret of a token.
pub type TokenHash = [u8; 32];

/// Which directory it has, and where others reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub store: u64,
    pub key: [u8; 32],
    pub addr: SocketAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplaceStep {
    Leaving,
    Joining,
    Member,
    /// The leader hears it, so that it is not lost: no step is taken.
    Alive,
}

/// Who has judged ownership and the sticky bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermCheck {
    /// The kernel has, before it asked.
    Kernel,
    /// It has, for this user and by this owner, which may be an old one.
    Owner { uid: u32, owner: u32 },
    /// Apply must, for this caller.
    Apply(Cred),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenameHow {
    Replace,
    NoReplace,
    Exchange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteAt {
    Offset(u64),
    /// At the end as it is when the entry is applied.
    End,
    /// Since version 15: the same, and where its writer takes that to be, for
    /// store/placed.rs.
    EndAt(u64),
}

impl WriteAt {
    pub fn is_end(self) -> bool {
        !matches!(self, WriteAt::Offset(_))
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.origin {
            Some(o) => write!(f, "{}.{} {:?}", o.session, o.seq, self.op),
            None => write!(f, "{:?}", self.op),
        }
    }
}
