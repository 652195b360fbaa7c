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

//! Whether a request waits for the first recovery of this node, or fails at once.

use super::{Client, Mounts};
use common::msg::RaftdToFused;
use std::time::Duration;

/// After a start, requests wait without a quorum for the mount's timeout, but at most this long.
/// Services start with dfsd, and after a power failure its peers may boot a little later.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(60);

/// What is known about the recovery of a node that has not recovered yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Prospect {
    /// It comes with a quorum.
    Quorum,
    /// It follows a resync that has a source.  The quorum counts as lost during a resync.
    Resync,
    /// This node is no member of a cluster, so even a recovery would not last.
    Never,
}

impl Mounts {
    /// Records how this node can expect to catch up with the cluster.  On a change, tells each
    /// fused whether the node is a member.
    pub fn set_prospect(&self, new: Prospect) {
        let is_changed = |old: &mut Prospect| std::mem::replace(old, new) != new;
        if self.prospect.send_if_modified(is_changed) {
            self.kernel_clients()
                .iter()
                .for_each(|it| it.send_membership());
        }
    }
}

impl Client {
    /// Whether a request that arrives before this connection is served should wait, rather than
    /// fail at once: there is a quorum or a resync, the mount has `wait yes`, or raftd has only
    /// just started.
    pub(super) fn waits_for_recovery(&self) -> bool {
        let first_wait = self.conf.timeout.min(FIRST_WAIT_MAX);
        let prospect = *self.mounts.prospect.borrow();
        match prospect {
            // Only this connection is not served yet.  That can need a quorum too.
            _ if *self.mounts.recovered.borrow() => self.waits_for_quorum(),
            Prospect::Quorum => {
                self.waits_for_quorum() || self.mounts.started.elapsed() < first_wait
            }
            Prospect::Resync => true,
            Prospect::Never => false,
        }
    }

    /// Tells fused whether this node is a member of a cluster.  fused holds mutations back until
    /// this node has caught up, so it must refuse them itself if that will never happen.
    pub(super) fn send_membership(&self) {
        // The borrow keeps concurrent messages in order.
        let prospect = self.mounts.prospect.borrow();
        self.push(&RaftdToFused::Member(*prospect != Prospect::Never));
    }
}
