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

//! Recalls contents from a mount's *siblings*, the other mounts of its node.  The leader does that
//! only for the changes of other nodes (raft/read_lease/).
//!
//! Writes must keep their order, and so cannot wait for a recall.  A file is therefore recalled when
//! it is opened for writing, and no sibling may cache its attributes until it is closed.

use super::Client;
use crate::fs::delegation::unallocated;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use common::fs::InodeNo;

impl Client {
    /// Whether this node has another mount.  One without a connection counts too: its kernel may
    /// still have TTLs, and it may get new grants before a change ends.
    fn has_siblings(&self) -> bool {
        self.mounts
            .live
            .lock()
            .keys()
            .any(|key| Some(*key) != self.kind.key())
    }

    /// The inodes that `op` changes, and the numbers of those that it may create.  Both are empty
    /// without a sibling.  dfsctl awaits the invalidations of its changes instead (dfsctl.rs).
    pub(super) fn changed_for_siblings(&self, op: &Op) -> (InodeSet, InodeSet) {
        let is_exempt = self.kind.is_dfsctl() || matches!(op, Op::Write { .. });
        if is_exempt || !self.has_siblings() {
            return Default::default();
        }
        let v = self.mounts.view();
        let created = match op.edit().created() {
            Some(_) => unallocated(&v),
            None => Ok(InodeSet::default()),
        };
        let or_all = |set: Result<InodeSet, _>| set.unwrap_or_else(|_| InodeSet::all());
        (or_all(InodeSet::touched_directly(&v, op)), or_all(created))
    }

    /// Records that this mount has opened `ino` for writing, and recalls it from the siblings.
    pub(super) async fn begin_writing(&self, ino: InodeNo) {
        self.note_writing(ino);
        let lease = self.lease();
        if self.has_siblings()
            && let Some(released) = lease.release(&InodeSet::of([ino]).into(), Some(self.id.0))
        {
            released.await;
        }
    }

    /// Recalls the files that fused has kept open from its previous connection.  The siblings may
    /// have been granted those in between.
    pub(super) async fn resume_writing(&self) {
        let open = Vec::from_iter(self.open.lock().keys().map(|ino| ino.0));
        if let Some((first, last)) = open.iter().min().zip(open.iter().max()) {
            let mut files = InodeSet::default();
            files.insert(*first..last.saturating_add(1));
            self.lease().recall_from_others(files, self.id.0).await;
        }
    }

    /// Records that this mount may write `ino` until its last handle is closed.
    pub(super) fn note_writing(&self, ino: InodeNo) {
        if let Some(entry) = self.open.lock().get_mut(&ino) {
            entry.is_written = true;
        }
    }

    /// Whether a sibling may write one of `inodes` without a recall.
    pub(super) fn is_written_by_sibling(&self, inodes: &[InodeNo]) -> bool {
        let clients = self.mounts.kernel_clients();
        let mut siblings = clients.iter().filter(|it| it.id != self.id);
        siblings.any(|sibling| {
            let open = sibling.open.lock();
            let is_written = |ino| open.get(ino).is_some_and(|entry| entry.is_written);
            inodes.iter().any(is_written)
        })
    }
}
