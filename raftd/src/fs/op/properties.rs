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

//! Classifies the operations, and finds the inodes and names that each affects.

use super::Op;
use common::fs::InodeNo;

impl Op {
    /// The existing file whose data or size the operation may change.
    pub fn written_file(&self) -> Option<InodeNo> {
        match self {
            Op::Write { ino, .. } | Op::Setattr { ino, .. } | Op::Fallocate { ino, .. } => {
                Some(*ino)
            }
            _ => None,
        }
    }

    /// Whether the operation changes files or quotas, and so is subject to delegations.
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
                | Op::Adopt { .. }
                | Op::Speculative { .. }
                | Op::Batch { .. }
                | Op::Group { .. }
                | Op::Stage { .. }
                | Op::Tmpfile { .. }
                | Op::Transaction(_)
                | Op::TakeSnapshot { .. }
                | Op::SetClusterId(_)
        )
    }

    /// Whether reads on other nodes must see the acknowledged operation.  False for housekeeping.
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
                | Op::ReleaseOrphansOf { .. }
                | Op::Absent { .. }
                | Op::Present
                | Op::AlwaysPresent
                | Op::ReapOrphans { .. }
                | Op::Trim
                | Op::PurgeSnapshot
                | Op::CopyExtents { .. }
                | Op::FreeCopies { .. }
        )
    }

    /// The size of the items of a batch or group, or of a transaction's paths; 0 for other
    /// operations, which are small.
    pub fn body_len(&self) -> usize {
        match self {
            Op::Batch { items, .. } | Op::Group { items } => items.len(),
            Op::Transaction(transaction) => transaction.path_bytes(),
            _ => 0,
        }
    }

    /// The inodes that the operation names by number and visibly changes.
    pub fn inodes(&self) -> Vec<InodeNo> {
        match self {
            Op::Nop | Op::OpenSession { .. } | Op::StartSession { .. } => vec![],
            Op::Capacity { .. } | Op::DiskPressure { .. } | Op::SetCompactionIndex { .. } => vec![],
            Op::OverwriteLimit { .. } | Op::Recount | Op::SetClusterVersion(_) => vec![],
            Op::AddToken { .. } | Op::Join { .. } | Op::Rejoin { .. } => vec![],
            Op::AddSuccessorToken { .. } | Op::RevokeToken { .. } => vec![],
            Op::IssueToken { .. } | Op::ReplaceKey { .. } => vec![],
            Op::ReplaceStore { .. } | Op::Recover { .. } | Op::SetNodeName(..) => vec![],
            Op::UpdateMember { .. } | Op::SetRole { .. } | Op::EvictSession { .. } => vec![],
            Op::AcquireGlobal | Op::AcquirePartial { .. } | Op::ReleaseDelegation { .. } => vec![],
            // The caller examines the operations inside them.
            Op::Speculative { .. } | Op::Batch { .. } | Op::Group { .. } => vec![],
            Op::ReleaseOrphans { .. } | Op::ReapOrphans { .. } => vec![],
            Op::Absent { .. } | Op::Present | Op::AlwaysPresent => vec![],
            Op::ReleaseOrphansOf { .. } | Op::SetMinFree { .. } => vec![],
            Op::TakeSnapshot { .. } | Op::DropSnapshot { .. } | Op::PinSnapshot { .. } => vec![],
            Op::SetSchedule(_) | Op::PurgeSnapshot | Op::CopyExtents { .. } => vec![],
            Op::SetClusterId(_) | Op::SetOrigin { .. } | Op::FreeCopies { .. } => vec![],
            Op::HoldSnapshot { .. } | Op::BeginRestore { .. } | Op::EndRestore { .. } => vec![],
            Op::SetGrace { .. } | Op::AnnounceDrops(_) | Op::DropEarly(_) => vec![],
            Op::DismissDrops | Op::DropRestoreSource { .. } => vec![],
            // These name paths; see `footprint`.
            Op::Stage { .. } | Op::Transaction(_) => vec![],
            // Quotas and trimming change no attribute that a user relies on.
            Op::SetQuota { .. } | Op::DropQuota { .. } | Op::ScanQuota { .. } | Op::Trim => vec![],
            Op::Create { parent, .. }
            | Op::Mknod { parent, .. }
            | Op::Mkdir { parent, .. }
            | Op::Symlink { parent, .. }
            | Op::Unlink { parent, .. }
            | Op::Tmpfile { parent, .. }
            | Op::Rmdir { parent, .. } => vec![*parent],
            Op::Link { ino, parent, .. } => vec![*ino, *parent],
            Op::Rename {
                parent, new_parent, ..
            } => vec![*parent, *new_parent],
            Op::Setattr { ino, .. }
            | Op::Write { ino, .. }
            | Op::Fallocate { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::Adopt { ino, .. }
            | Op::RemoveXattr { ino, .. } => vec![*ino],
            // An atime update is not worth a conflict.
            Op::UpdateAtime { .. } => Vec::new(),
            // Locks are not part of an inode's visible state.
            Op::Lock { .. } | Op::UserLock { .. } => vec![],
            Op::Unlock { .. } | Op::UnlockMount { .. } => vec![],
            Op::CancelLock { .. } | Op::ExpireLocks { .. } | Op::ResetLocks => vec![],
        }
    }

    pub fn creates(&self) -> bool {
        matches!(
            self,
            Op::Create { .. } | Op::Mknod { .. } | Op::Mkdir { .. } | Op::Symlink { .. }
        )
    }

    /// The directory and the name that the operation adds or removes; for a rename, the target.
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

    /// The directories whose entries the operation changes.
    pub fn dirs(&self) -> Vec<InodeNo> {
        match self {
            Op::Rename {
                parent, new_parent, ..
            } if parent != new_parent => vec![*parent, *new_parent],
            _ => Vec::from_iter(self.entry().map(|(parent, _)| parent)),
        }
    }
}
