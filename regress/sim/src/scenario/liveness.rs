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

//! Checks that a healthy majority serves while faults are active.
//!
//! A healthy majority is a set of intact, running members with working disks that are all connected
//! to each other, and that has more than half of the votes whichever membership changes have taken
//! effect.  Each of its data nodes must read and commit within `BOUND`, except as `exemption` says.

use super::cluster::{CONVERGENCE_BOUND, Cluster};
use super::node::Node;
use super::secs;
use crate::kernel::now;
use crate::report::count;
use std::sync::Arc;
use std::thread::scope;
use std::time::Duration;

/// The default timeout of a mount, after which programs would see errors.
const BOUND: Duration = secs(30);
/// The time after which a probe is interrupted to look for an exemption.
const PROBE_LIMIT: Duration = secs(6);

impl Cluster {
    /// Like `check_liveness`, for a script that has left a healthy majority.
    pub fn expect_liveness(&self) {
        if !self.check_liveness() {
            fail!("scenario: no healthy majority to check");
        }
    }

    /// Fails the seed if a healthy majority does not serve.  Returns whether there is one.  The
    /// faults do not change meanwhile, and the operator begins no command.
    pub fn check_liveness(&self) -> bool {
        let _plan = self.plan();
        let Some(group) = self.healthy_majority() else {
            count("liveness: no healthy majority");
            return false;
        };
        let hosts: Vec<usize> = group.iter().map(|node| node.index()).collect();
        trace!("liveness: checking hosts {hosts:?}");
        scope(|threads| {
            for node in group.iter().filter(|node| !node.is_witness) {
                threads.spawn(|| self.expect_service(node, &group));
            }
        });
        trace!("liveness: passed");
        true
    }

    /// The largest healthy majority.
    fn healthy_majority(&self) -> Option<Vec<Arc<Node>>> {
        let healthy = self.select(|node| {
            let is_running = node.is_intact() && node.state().frozen_until <= now();
            let faults = self.faults();
            is_running && !faults.is_down(node.index()) && !faults.has_bad_disk(node.index())
        });
        let groups = (1..1u32 << healthy.len()).map(|mask| {
            let included = (0..healthy.len()).filter(|bit| mask >> bit & 1 == 1);
            included.map(|bit| healthy[bit].clone()).collect::<Vec<_>>()
        });
        groups
            .filter(|group| self.is_connected_majority(group))
            .max_by_key(Vec::len)
    }

    fn is_connected_majority(&self, group: &[Arc<Node>]) -> bool {
        let margin = |node: &Arc<Node>| match (contains(group, node), node.state().votes) {
            (true, Some(true)) => 1,
            (false, Some(true) | None) => -1,
            _ => 0,
        };
        self.nodes().iter().map(margin).sum::<i32>() > 0
            && group
                .iter()
                .all(|a| group.iter().all(|b| self.are_connected(a, b)))
    }

    fn are_connected(&self, a: &Node, b: &Node) -> bool {
        self.faults().are_connected(a.index(), b.index())
    }

    fn expect_service(&self, node: &Node, group: &[Arc<Node>]) {
        let start = now();
        let host = node.index();
        let mut bound = BOUND;
        while let Err(cause) = self.workload.probe(&node.host, PROBE_LIMIT) {
            self.check_fatals();
            if let Some(reason) = self.exemption(node, group) {
                trace!("liveness: host {host}: exempt: {reason}");
                return count(&format!("liveness: exempt, {reason}"));
            }
            if now() - start < bound - 2 * PROBE_LIMIT {
                continue;
            }
            if group.iter().any(|node| node.is_resyncing()) {
                bound = CONVERGENCE_BOUND;
            }
            // A witness keeps a full log for a minute (dfs(7)).
            if group
                .iter()
                .any(|node| node.is_witness && node.has_full_log())
            {
                count("space: full log of a witness");
                bound = CONVERGENCE_BOUND;
            }
            if now() - start >= bound {
                // The leader's majority may share only a witness with `group`.
                let works = |node: &Arc<Node>| self.workload.probe(&node.host, BOUND).is_ok();
                if self.peers_of_unreachable_leader(node).iter().any(works) {
                    return count("liveness: exempt, the leader serves only other nodes");
                }
                self.trace_status();
                fail!("liveness: host {host}: no service in {bound:?}: {cause}");
            }
        }
        count(match (now() - start).as_secs() {
            0..2 => "liveness: served within 2 s",
            2..10 => "liveness: served within 10 s",
            _ => "liveness: served after more than 10 s",
        });
    }

    /// The reason, if any, for which `node` need not serve.
    fn exemption(&self, node: &Node, group: &[Arc<Node>]) -> Option<&'static str> {
        // In a partial partition, another majority may have the leader ("quorum" in dfs(7)).
        // If that majority has a data node in `group`, the check of that node covers the leader.
        let peers = self.peers_of_unreachable_leader(node);
        if peers.iter().any(|peer| contains(group, peer)) {
            return Some("the leader serves another majority");
        }
        // A witness cannot serve a resync.
        let first = group
            .iter()
            .filter_map(|n| Some(n.log().ok()?.first))
            .max()?;
        let is_behind = |node: &Node| node.log().is_ok_and(|log| log.last + 1 < first);
        // With a full log it cannot lead either, and it frees only what a data node has applied.
        let full = group.iter().filter(|n| n.is_witness && n.has_full_log());
        let kept = full.filter_map(|n| Some(n.log().ok()?.checkpoint)).max();
        let needs_witness = |node: &Node| node.log().is_ok_and(|log| Some(log.last) < kept);
        let lacks_data = |node: &Arc<Node>| {
            node.is_witness || is_behind(node) || needs_witness(node) || node.is_resyncing()
        };
        let has_witness = group.iter().any(|node| node.is_witness);
        (has_witness && group.iter().all(lacks_data)).then_some("no complete copy of the file data")
    }

    /// If `node` cannot reach the leader, returns the data nodes that can, including the leader.
    fn peers_of_unreachable_leader(&self, node: &Node) -> Vec<Arc<Node>> {
        match self.current_leader() {
            Ok(leader) if !self.are_connected(node, &leader) => {
                self.select(|other| !other.is_witness && self.are_connected(other, &leader))
            }
            _ => Vec::new(),
        }
    }
}

fn contains(group: &[Arc<Node>], node: &Node) -> bool {
    group.iter().any(|member| member.index() == node.index())
}
