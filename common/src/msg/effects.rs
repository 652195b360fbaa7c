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

//! Classifies file system operations by their effects.

use super::{FsOp, FsRep};
use crate::fs::InodeNo;

impl FsOp {
    /// Whether it changes the file system, and so needs a writable mount and a quorum.  Locks,
    /// syncs, releases and access time updates are exempt: they are sent from any mount.
    pub fn is_mutation(&self) -> bool {
        let is_exempt = matches!(
            self,
            FsOp::Release { .. }
                | FsOp::WaitPending { .. }
                | FsOp::Close { .. }
                | FsOp::Fsync { .. }
                | FsOp::Accessed { .. }
                | FsOp::Lock { .. }
                | FsOp::Unlock { .. }
                | FsOp::TestLock { .. }
        );
        !is_exempt && !self.is_read_only()
    }

    /// Whether it has a lasting effect, so that fused holds it until raftd has sent Resumed.
    pub fn is_held(&self) -> bool {
        self.is_mutation() || matches!(self, FsOp::Lock { .. } | FsOp::Unlock { .. })
    }

    /// The inode that has got a pin, if the operation has succeeded with `rep`.
    pub fn pinned(&self, rep: &FsRep) -> Option<InodeNo> {
        match (self, rep) {
            (FsOp::Open { ino, .. }, _) => Some(*ino),
            (
                FsOp::LookupCurrent { .. } | FsOp::Create { .. } | FsOp::Tmpfile { .. },
                FsRep::Entry { attr, .. },
            ) => Some(attr.ino),
            _ => None,
        }
    }

    /// Whether the operation is answered from this node's state and needs no log entry.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            FsOp::Open { .. }
                | FsOp::Lookup { .. }
                | FsOp::LookupLeased { .. }
                | FsOp::GetattrLeased { .. }
                | FsOp::LookupCurrent { .. }
                | FsOp::Walk { .. }
                | FsOp::DirPath { .. }
                | FsOp::Getattr { .. }
                | FsOp::BirthTime { .. }
                | FsOp::Readlink { .. }
                | FsOp::Read { .. }
                | FsOp::Checksums { .. }
                | FsOp::Readdir { .. }
                | FsOp::Statfs
                | FsOp::Getxattr { .. }
                | FsOp::Listxattr { .. }
                | FsOp::Seek { .. }
                | FsOp::LastByte { .. }
                | FsOp::ListTree { .. }
                | FsOp::SnapshotQuotas { .. }
        )
    }
}
