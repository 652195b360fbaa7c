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

//! The log index that a reply to a read carries.
//!
//! That is the applied index, except for inodes that are delegated to this node (`ahead yes`).
//! All replies about those carry the same index until the next entry is applied.  They are sent
//! under the proposer's order lock, so that a newer one is never overtaken.

use crate::fs::Delegation;
use crate::fs::inode_set::InodeSet;
use crate::mount::Client;
use crate::util::MutexGuard;
use std::sync::Arc;

/// The applied index and the delegation of this node, at one moment.
pub(in crate::mount) struct ReadPoint {
    applied: u64,
    delegation: Option<Arc<Delegation>>,
}

impl ReadPoint {
    /// Whether this node's write delegation covers these inodes, so that no node has a newer state.
    pub fn is_latest(&self, scope: impl FnOnce() -> InodeSet) -> bool {
        let covers = |delegation: &Arc<Delegation>| delegation.scope.covers(&scope());
        self.delegation.as_ref().is_some_and(covers)
    }

    /// The log index with which to stamp a reply about these inodes: the applied one, plus one if
    /// they are delegated to this node, since the reply then includes its uncommitted changes.
    pub fn index(&self, scope: impl FnOnce() -> InodeSet) -> u64 {
        self.applied + u64::from(self.is_latest(scope))
    }
}

impl Client {
    /// Takes the proposer's order lock if this node has a write delegation.  Replies about
    /// delegated inodes share one log index, so only this lock keeps an older one from following a
    /// newer one.
    pub(in crate::mount) fn order_lock(&self) -> Option<MutexGuard<'_, u64>> {
        let is_delegated = self.mounts.ahead.delegations.current().is_some();
        is_delegated.then(|| self.mounts.proposer.order())
    }

    /// Captures the applied index and this node's write delegation, to stamp a reply with.  Call it
    /// before reading the state, which may then be newer than the index, never older.
    pub(in crate::mount) fn read_point(&self) -> ReadPoint {
        ReadPoint {
            applied: self.applied(),
            delegation: self.mounts.ahead.delegations.speculative(),
        }
    }
}
