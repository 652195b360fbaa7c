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

//! The mount option `ahead yes`, which acknowledges mutations before their commit.
//!
//! The rest of mount/ uses only the methods of `Ahead`, and the entry points in this table.
//!
//! | Entry point | Called | If no mount of this node has had `ahead yes` |
//! | --- | --- | --- |
//! | `try_speculate` | for each mutation | returns false |
//! | `check_publishes` | before a mutation is proposed | succeeds |
//! | `read_point` | before a read | gives the applied index; `is_latest` is false |
//! | `order_lock` | before a reply with attributes | takes no lock |
//! | `serve_sync_ahead` | for close(2) and fsync(2) | is not called |
//! | `inherit_losses`, `report_earlier_losses` | after a restart of raftd or fused | do nothing |
//! | `track_delegations` | by node/, for each applied entry | recalls delegations that block it |
//! | `abandon`, `loss_alarm`, `clear_loss_alarm` | by node/ | find no loss |
//!
//! A node without the option must still recall the delegations of other nodes, before it reads or
//! changes their inodes.  If no node has the option, there is nothing to recall.
//!
//! | Module | Job |
//! | --- | --- |
//! | `speculate` | predicts the result of a mutation, and acknowledges it |
//! | `read_point` | the log index and the order of replies to reads |
//! | `sync` | close(2) and fsync(2) |
//! | `loss` | reports acknowledged mutations that cannot be committed |
//! | session/delegation/ | acquires, returns and recalls write delegations |
//! | raft/proposer/ahead.rs | keeps acknowledged mutations until their commit |

mod loss;
mod read_point;
mod speculate;
mod sync;

use super::{FsResult, Mounts};
use crate::env::clock::Instant;
use crate::fs::Delegation;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::session::delegation::{Delegations, RecallKind};
use crate::store::state_machine::Applied;
use crate::util::Mutex;
use common::fs::{Attr, InodeNo, NodeId};
pub use loss::LOSS_REMEDY;
use loss::Losses;
pub(super) use speculate::Speculation;
use std::sync::Arc;

/// The state that the mounts of this node share for `ahead yes`.
pub struct Ahead {
    delegations: Arc<Delegations>,
    losses: Mutex<Losses>,
}

/// The delegations of other nodes that would block an operation.
#[derive(Default)]
pub(super) struct Conflicts(Vec<(NodeId, Delegation)>);

impl Conflicts {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Ahead {
    pub fn new(delegations: Arc<Delegations>) -> Ahead {
        Ahead {
            delegations,
            losses: Mutex::default(),
        }
    }

    /// For node/, which serves the recalls of peers and returns the delegation at a stop.
    pub fn delegations(&self) -> &Arc<Delegations> {
        &self.delegations
    }

    /// Call this when a mount with `ahead yes` attaches.
    pub(super) fn enable(&self) {
        self.delegations.enable();
    }

    /// Whether a mount has, or had, `ahead yes`.  If not, this node never has a delegation.
    pub(super) fn is_enabled(&self) -> bool {
        self.delegations.is_enabled()
    }

    /// Whether this node has a delegation, and reads see the predicted results of all pending
    /// mutations.
    pub(super) fn is_speculating(&self) -> bool {
        self.delegations.is_speculating()
    }

    /// Records a new inode of a mount with `ahead yes`, as a candidate for a delegation.
    pub(super) fn note_created(&self, parent: InodeNo, name: &[u8], attr: &Attr) {
        self.delegations.note_created(parent, name, attr);
    }

    /// Notes that a mount has accepted a mutation that it cannot propose yet.  Until
    /// `leaves_backlog`, no result is predicted, because a prediction would miss that mutation.
    pub(super) fn enters_backlog(&self) {
        self.delegations.enters_backlog();
    }

    pub(super) fn leaves_backlog(&self) {
        self.delegations.leaves_backlog();
    }

    /// Waits until this node has applied the changes to `scope` that other nodes have acknowledged
    /// under their delegations.  Call it after a read barrier.
    pub(super) async fn recall_for_read(&self, scope: &InodeSet, until: Instant) -> FsResult<()> {
        self.delegations.recall_others(scope, until).await
    }

    /// The write delegations of other nodes that would block `op`, and so must be recalled first.
    pub(super) fn conflicts(&self, op: &Op) -> Conflicts {
        Conflicts(self.delegations.conflicting(op))
    }

    /// Makes other nodes return these delegations, and waits until their changes are applied here.
    pub(super) async fn recall(&self, conflicts: &Conflicts, until: Instant) -> FsResult<()> {
        let kind = RecallKind::Return;
        self.delegations.recall_all(&conflicts.0, kind, until).await
    }

    /// The node whose delegation this node has been recalling for the longest time, if any.
    pub(super) fn awaited_holder(&self) -> Option<NodeId> {
        self.delegations.awaited_holder()
    }
}

impl Mounts {
    /// Follows the grants, ends and losses of delegations.  Call it for each entry, in log order.
    pub fn track_delegations(&self, applied: &Applied) {
        self.ahead.delegations.applied(applied);
        self.check_loss(applied);
    }
}
