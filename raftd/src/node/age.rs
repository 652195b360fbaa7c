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

//! The age of a learner's copy, for dfsctl health: how far back a recovery there would go.
//!
//! The age is the time since the learner was last known to be current.  It is reported only beside
//! the problem that keeps the copy behind, because a test write that succeeds shows it is current.

use super::Node;
use super::alarm::{RESYNC, STALLED};
use super::report::{LAG, NO_QUORUM, NO_WRITE};
use common::ctl::health::Severity::Warning;
use common::ctl::health::{CtlProblem, NodeReport};
use common::fs::NodeId;
use std::fmt::Display;

/// A copy that keeps up can be this many seconds old between two read barriers.
const NORMAL_AGE: u64 = 1;

impl Node {
    /// The age of this node's copy, if it is a learner and its `report` shows that it is behind.
    pub(super) fn own_age_problem(&self, report: &NodeReport) -> Option<CtlProblem> {
        let causes = [LAG, NO_QUORUM, NO_WRITE, RESYNC, STALLED];
        let is_behind = causes.iter().any(|kind| report.has(kind));
        if !is_behind || self.consensus.store.is_witness() || !self.is_learner(self.consensus.id())
        {
            return None;
        }
        match self.mounts.dirty.staleness.get().map(|age| age.as_secs()) {
            Some(age) => (age > NORMAL_AGE).then(|| problem(age)),
            // The time at which the node was last current is lost in a restart.
            None => Some(at_least(self.started.elapsed().as_secs())),
        }
    }

    /// The least age of the copy of peer `id`, if it is a learner that is down.  `leader` is the
    /// leader's report: a learner that only this node cannot reach may well be current.
    pub(super) fn peer_age_problem(&self, id: NodeId, leader: &NodeReport) -> Option<CtlProblem> {
        let view = self.consensus.peers.view(id)?;
        let is_cut_off = leader.unreachable.iter().any(|lost| lost.node == Some(id));
        let is_outdated = is_cut_off && !view.up && !view.is_witness && self.is_learner(id);
        is_outdated.then(|| at_least(view.since.as_secs()).of(id))
    }

    fn is_learner(&self, id: NodeId) -> bool {
        let members = self.consensus.metrics().membership_config;
        members.nodes().any(|(node, _)| *node == id) && members.voter_ids().all(|node| node != id)
    }
}

fn at_least(seconds: u64) -> CtlProblem {
    problem(format_args!("at least {seconds}"))
}

fn problem(seconds: impl Display) -> CtlProblem {
    let text = format!("age: its copy has not been current for {seconds} s");
    let remedy = "check that node and the link to it; see \"A second site\" in dfs-guide(7)";
    CtlProblem::new(Warning, "age", text, remedy)
}
