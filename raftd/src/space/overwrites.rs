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

//! Decides when to propose the overwrite limits of fs/overwrite.rs.

use crate::env::clock::Instant;
use crate::fs::op::Op;
use crate::fs::overwrite::{OverwriteLimits, SINCE};
use crate::raft::Consensus;
use common::fs::{NodeId, BLOCK};
use std::time::Duration;

/// A proposed limit is expected to be applied within this time.
const APPLIED_WITHIN: Duration = Duration::from_secs(2);
/// The limit of a peer that has been down for so long is removed.
const DOWN_AFTER: Duration = Duration::from_secs(1);
/// The limit is renewed when it is off by this part of the budget.
const STEP_SHARE: u64 = 8;

/// How many bytes may be overwritten on a copy-on-write disk before its next report, given its
/// `free` bytes.  Overwrites may use half of the `reserve` (the space kept free as a margin), so
/// that a full file system can still be overwritten.  Half of the result is left to the log.
pub fn budget(free: u64, reserve: u64) -> u64 {
    free.saturating_sub(reserve / 2) / 2
}

#[derive(Default)]
pub struct Reporter {
    /// The limit that this node has last proposed, and when.
    proposed: Option<(Option<u64>, Instant)>,
}

impl Reporter {
    /// The changes to propose to the overwrite limits, beyond which overwrites fail with ENOSPC so
    /// that they cannot fill a copy-on-write disk: this node's new limit and, on the leader, the
    /// removal of those of dead nodes.  `budget` is the bytes that this disk can still take,
    /// measured together with `limits`; None if it overwrites in place.
    pub fn report(
        &mut self,
        consensus: &Consensus,
        limits: &OverwriteLimits,
        budget: Option<u64>,
    ) -> Vec<Op> {
        if consensus.store.cluster_version() < SINCE {
            return Vec::new();
        }
        let peers = &consensus.peers;
        let own = self.own(peers.me.node, limits, budget, Instant::now());
        // A node that is down cannot raise its limit, and must not block the live nodes.
        let is_down = |node: &NodeId| {
            let view = peers.view(*node).filter(|_| *node != peers.me.node);
            view.is_some_and(|view| !view.up && view.since > DOWN_AFTER)
        };
        let nodes = limits.nodes.iter().map(|(node, _)| *node);
        let down = nodes.filter(|node| is_down(node) && consensus.raft.is_leader());
        let removals = down.map(|node| Op::OverwriteLimit { node, limit: None });
        own.into_iter().chain(removals).collect()
    }

    /// The operation that sets this node's overwrite limit to the cluster's count of written blocks
    /// plus `budget` (bytes), or removes it if `budget` is None.  None if the current limit is
    /// close enough.  A limit that was just proposed, and may not be applied yet, counts as
    /// current.
    fn own(
        &mut self,
        node: NodeId,
        limits: &OverwriteLimits,
        budget: Option<u64>,
        now: Instant,
    ) -> Option<Op> {
        let written = limits.written;
        let current = match self.proposed {
            Some((limit, at)) if now.duration_since(at) < APPLIED_WITHIN => limit,
            _ => limits.of(node),
        };
        let blocks = budget.map(|budget| budget / BLOCK);
        let is_close = match (current, blocks) {
            (Some(limit), Some(blocks)) => {
                limit.saturating_sub(written).abs_diff(blocks) <= blocks / STEP_SHARE
            }
            (current, blocks) => current == blocks,
        };
        if is_close {
            return None;
        }
        let limit = blocks.map(|blocks| written.saturating_add(blocks));
        self.proposed = Some((limit, now));
        Some(Op::OverwriteLimit { node, limit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_proposed() {
        let (mut reporter, node, start) = (Reporter::default(), NodeId(1), Instant::now());
        let mut own = |second, written, applied: Option<u64>, blocks: Option<u64>| {
            let nodes = applied.map(|limit| (node, limit)).into_iter().collect();
            let budget = blocks.map(|n| n * BLOCK);
            let now = start + Duration::from_secs(second);
            match reporter.own(node, &OverwriteLimits { written, nodes }, budget, now) {
                Some(Op::OverwriteLimit { limit, .. }) => Some(limit),
                _ => None,
            }
        };
        assert_eq!(own(0, 0, None, None), None);
        assert_eq!(own(0, 0, None, Some(800)), Some(Some(800)));
        assert_eq!(own(1, 0, None, Some(800)), None, "not applied yet");
        assert_eq!(own(5, 50, Some(800), Some(800)), None);
        assert_eq!(own(6, 500, Some(800), Some(800)), Some(Some(1300)));
        assert_eq!(own(9, 600, Some(1300), Some(0)), Some(Some(600)));
        assert_eq!(own(12, 900, Some(600), Some(0)), None);
        let renewed = own(15, 900, None, Some(0));
        assert_eq!(renewed, Some(Some(900)), "removed by the leader");
        assert_eq!(own(18, 900, Some(900), None), Some(None), "on another disk");
    }
}
