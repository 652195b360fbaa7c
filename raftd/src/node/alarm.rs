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

//! The alarms: conditions of this node that need an administrator's attention.

use super::Node;
use super::snapshot::{self, SNAPSHOT};
use crate::cluster::health;
use crate::fs::recount;
use crate::mount::LOSS_REMEDY;
use common::ctl::health::CtlProblem;
use common::ctl::health::Severity::{self, Critical, Warning};
use common::fs::NodeId;
use std::time::Duration;

/// The kinds of alarm that other modules look for.
pub const NOT_MEMBER: &str = "member";
pub const RESYNC: &str = "resync";
pub const STALLED: &str = "stalled";

/// A change of a backing file that takes this long blocks its readers and a checkpoint.
const STUCK_AFTER: Duration = Duration::from_secs(30);

const LOG_CORRUPT: &str = "log: corrupt on disk: check the disk";
const COUNTERS_MISMATCH: &str = "metadata: usage counters are wrong: waiting for a recount";

/// The remedy that refers to a procedure in dfs-repair(7).
pub fn see_procedure(section: &str) -> String {
    format!("see \"{section}\" in dfs-repair(7)")
}

/// Builds a problem that is an alarm, which dfsctl status shows as well as dfsctl health.
pub(super) fn alarm(severity: Severity, kind: &str, text: &str, remedy: &str) -> CtlProblem {
    CtlProblem {
        is_alarm: true,
        ..CtlProblem::new(severity, kind, text, remedy)
    }
}

impl Node {
    /// All alarms, the most urgent first.  This reads the metadata, so it may wait for apply.
    pub(super) fn alarms(&self) -> Vec<CtlProblem> {
        if let Some(alarm) = self.out_of_service_alarm() {
            return vec![alarm];
        }
        let store = &self.consensus.store;
        let mut all = Vec::new();
        let mut add = |severity, kind, text: Option<&str>, remedy: &str| {
            all.extend(text.map(|text| alarm(severity, kind, text, remedy)));
        };
        let corruption = &see_procedure("Data corruption");
        let disk_full = &see_procedure("Disk full");

        let remedy = "free space on the disk, but not in the data directory, or repair it";
        add(Critical, STALLED, store.alarm().as_deref(), remedy);
        let slowest = store.queues().slowest().filter(|_| store.alarm().is_none());
        let stuck = slowest
            .filter(|(_, age)| *age >= STUCK_AFTER)
            .map(|(file, age)| {
                format!(
                    "disk: the queue of {} has been stuck for {} s",
                    store.describe(file),
                    age.as_secs()
                )
            });
        add(Warning, "slow", stuck.as_deref(), "check the disk");
        let metadata = store.meta().alarm();
        add(Critical, "corrupt", metadata.as_deref(), corruption);
        let log = store.log().is_damaged().then_some(LOG_CORRUPT);
        add(Critical, "corrupt", log, corruption);
        let no_space = store.log().stats().stalled.then_some(health::NO_SPACE);
        add(Critical, STALLED, no_space, disk_full);

        // Only the first reason for declining leadership is known, so the rest are tested here.
        let unfit = |cause| self.health.alarm().filter(|found| *found == cause);
        // A rollback lasts only while the peers cannot repair it, and then they may need this node.
        let remedy = &format!(
            "keep its data directory, start all nodes and check the network; {}",
            see_procedure("Restored or cloned nodes")
        );
        add(Warning, "rollback", unfit(health::ROLLED_BACK), remedy);
        add(Warning, "slow", unfit(health::SLOW_DISK), "check the disk");
        let remedy = &see_procedure("Diverged replicas");
        let is_outvoted = self.consensus.peers.has_diverged();
        let outvoted = is_outvoted.then_some(health::DIVERGED);
        add(Critical, "diverged", outvoted, remedy);
        let pressure = health::has_disk_pressure(&self.consensus).then_some(health::DISK_PRESSURE);
        add(Critical, "disk", pressure, disk_full);

        let is_miscounted = recount::is_due(&store.meta().read()).unwrap_or(false);
        let miscounted = is_miscounted.then_some(COUNTERS_MISMATCH);
        add(Warning, "counters", miscounted, "report this as a bug");
        let n = store.damage.count();
        let damaged = format!("file data: {n} MB with corrupt blocks: not repaired yet");
        add(Critical, "corrupt", (n > 0).then_some(&damaged), corruption);
        add(
            Critical,
            "diverged",
            self.divergence_alarm().as_deref(),
            remedy,
        );
        let loss = self.mounts.loss_alarm();
        add(Critical, "loss", loss.as_deref(), LOSS_REMEDY);
        let difference = self.differences.alarm();
        add(Warning, "verify", difference.as_deref(), corruption);
        for (text, remedy) in self.mounts.subtree_alarms() {
            add(Warning, "subtree", Some(&text), &remedy);
        }
        let schedules = self.schedules.lock().clone();
        // Every node knows of the limit, but one alarm is enough.
        let limit = schedules
            .limit_alarm()
            .filter(|_| self.consensus.raft.is_leader());
        add(
            Warning,
            SNAPSHOT,
            limit.as_deref(),
            "drop some with dfsctl snapshot drop",
        );
        let shortage = snapshot::shortage_alarms(&store.meta().read());
        let shortage = shortage.ok().filter(|_| self.consensus.raft.is_leader());
        for (text, remedy) in shortage.unwrap_or_default() {
            add(Warning, SNAPSHOT, Some(&text), remedy);
        }
        all
    }

    /// Names the peers whose state digest differs from this node's, if any.
    fn divergence_alarm(&self) -> Option<String> {
        let nodes = self.consensus.peers.diverged_peers();
        let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        let nodes = nodes.join(", ");
        (!nodes.is_empty()).then(|| format!("state: diverged from node {nodes}: see dfsctl verify"))
    }
}
