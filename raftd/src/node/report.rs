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

//! This node's report on itself, for dfsctl health and status on any node.
//!
//! A report is made on demand, and is complete within `REPORT_TIMEOUT` whatever the disk does.  Its
//! parts can hang, so each runs in the background, and one that is late is itself the problem:
//!
//! - The inspection reads the alarms, the mounts, the hooks and the free space.
//! - The write probe commits an empty log entry.  Nothing else reveals a frozen disk or a lost path
//!   to the leader on a node that is idle.
//! - Together with the write probe, the fused of each mount is asked for an answer, and the peers
//!   test this node's address.

use super::alarm::{STALLED, see_procedure};
use super::{Node, free_space, mount_problems};
use crate::cluster::own_address;
use crate::env::clock::{Instant, timeout_at};
use crate::env::file::drive;
use crate::env::task::{spawn, spawn_blocking};
use crate::fs::op::Op;
use crate::peer::handshake::NO_NODE_ID;
use crate::raft::proposer::NO_DEADLINE;
use crate::space::listing;
use crate::util::Mutex;
use common::conf::MountId;
use common::ctl::MountState;
use common::ctl::health::Severity::{Critical, Notice, Warning};
use common::ctl::health::{CtlProblem, NodeReport};
use common::ctl::snapshot::CtlSnapshotTotals;
use common::fs::NodeId;
use common::getopt::shell_word;
use common::log::reason;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub const REPORT_TIMEOUT: Duration = Duration::from_millis(2500);
/// The limit without a write probe.  The node that asks then waits for one second.
const INSPECTION_TIMEOUT: Duration = Duration::from_millis(700);
/// The cause of a late write probe is judged by what has moved in this last part of the wait.
const PROGRESS_TIME: Duration = Duration::from_millis(1500);
/// The most problems in a report; a node can have one for each of its mounts.
const PROBLEMS_MAX: usize = 64;

/// The kinds of problem of a node that is sound, but whose changes are not committed.
pub const NO_QUORUM: &str = "quorum";
pub const NO_WRITE: &str = "write";
/// The kind of problem of a node that works, but is slow to commit or to apply.
pub const LAG: &str = "lag";
/// The kinds that are no problem, but state the scope of the locks on a mount of the node.
pub const LOCAL_LOCKS: &str = "local-locks";
pub const CLUSTER_LOCKS: &str = "cluster-locks";

#[derive(Default)]
pub struct Checks {
    inspection: SharedJob<Inspection>,
    probe: SharedJob<()>,
    /// The checks of directories.rs, whose texts depend on the user.
    pub directories_for_root: SharedJob<Vec<CtlProblem>>,
    pub directories_for_others: SharedJob<Vec<CtlProblem>>,
    /// As last told by the parent process.
    pub lost_mounts: Mutex<Vec<MountId>>,
    /// The mounts without a lookup process, as last told by the parent process.
    pub lost_lookups: Mutex<Vec<MountId>>,
}

#[derive(Clone, Default)]
pub struct Inspection {
    pub report: NodeReport,
    /// The problems of the file system, which every node knows equally well.
    pub file_system: Vec<CtlProblem>,
    /// None if there are no snapshots.
    pub snapshots: Option<CtlSnapshotTotals>,
}

/// The positions of a change on its way through this node.
struct Progress {
    /// Indexes in the local log.
    logged: u64,
    flushed: u64,
    applied: u64,
    /// The last index in the log of any peer.
    logged_elsewhere: u64,
    /// The number of this node's own proposals that are complete.
    resolved: u64,
}

impl Node {
    /// Collects this node's problems within a time limit, even if its disk hangs.  With `probe` it
    /// also tests a write, which costs a log entry, and its mounts and addresses.
    pub async fn report(self: &Arc<Self>, probe: bool) -> Inspection {
        let timeout = if probe {
            REPORT_TIMEOUT
        } else {
            INSPECTION_TIMEOUT
        };
        let deadline = Instant::now() + timeout;
        let node = self.clone();
        let inspection = self.checks.inspection.join(|done| {
            spawn_blocking(move || drop(done.send(Some(node.inspect()))));
        });
        let (write, mounts, addresses, ()) = if probe {
            tokio::join!(
                self.probe(deadline),
                self.mount_problems(deadline),
                self.wrong_addresses(),
                self.consensus.peers.await_foreign_calls()
            )
        } else {
            (None, Vec::new(), Vec::new(), ())
        };
        let mut found = inspection.wait(deadline).await.unwrap_or_else(|age| {
            let age = age.max(1);
            let text = format!("disk: the data directory has not answered for {age} s");
            let mut found = Inspection::default();
            let mut problem = CtlProblem::new(Critical, STALLED, text, "check the disk");
            problem.is_alarm = true;
            found.report.problems.push(problem);
            found
        });
        // An alarm explains a stall better than the probe can.
        let report = &mut found.report;
        let write = write.filter(|_| !report.has(STALLED));
        // A node that cannot write may not read the answers of its mounts either.
        if write.is_none() && !report.has(STALLED) {
            report.problems.extend(mounts);
        }
        report.problems.extend(write);
        report.problems.extend(addresses);
        self.add_member_problems(&mut report.problems);
        report.problems.extend(self.consensus.peers.clock_problem());
        if probe {
            let age = self.own_age_problem(report);
            report.problems.extend(age);
        } else {
            // Only for status, which on older nodes too shows no problem that is not an alarm.
            report.problems.extend(self.lock_scopes());
        }
        report.unreachable = self.consensus.peers.unreachable();
        limit(report, self.consensus.id());
        found
    }

    /// Finds the problems that need no write probe.  May block.  A new check belongs here, or in
    /// `alarms` if dfsctl status is to show it.
    fn inspect(&self) -> Inspection {
        let mut problems = self.alarms();
        problems.extend(self.lost_mount_problems());
        problems.extend(self.lost_lookup_problems());
        problems.extend(self.hook_problems());
        // Shown in the status, but not among `alarms`: it lasts, and must not run their hooks.
        problems.extend(drive::problem().map(|text| CtlProblem {
            is_alarm: true,
            ..CtlProblem::new(Notice, "flush", text, see_procedure("Power failure"))
        }));
        let disk = self.consensus.store.data().disk();
        problems.extend(disk.iter().copied().filter_map(free_space::inode_problem));
        let disk = disk.map(|disk| self.usable(disk));
        problems.extend(match &disk {
            Ok(disk) => free_space::disk_problem(*disk),
            Err(e) => {
                let text = format!("disk: {}", reason(e));
                Some(CtlProblem::new(Critical, "disk", text, "check the disk"))
            }
        });
        // Metadata that cannot be read raises an alarm.
        let mut file_system = Vec::new();
        let mut snapshots = None;
        if self.is_in_service() {
            if self.mounts.refuses_changes() {
                problems.push(mount_problems::fenced_node_problem());
            }
            file_system = self.overdue_schedules();
            let meta = self.consensus.store.meta().read();
            file_system.extend(free_space::file_system_problems(&meta).unwrap_or_default());
            snapshots = listing::totals(&meta).ok();
        }
        Inspection {
            report: NodeReport {
                disk: disk.ok(),
                problems,
                unreachable: Vec::new(),
            },
            file_system,
            snapshots: snapshots.filter(|totals| *totals != CtlSnapshotTotals::default()),
        }
    }

    /// One record for each scope of file locks, local or cluster-wide, that a mount of this node
    /// uses.  dfsctl status warns if they are mixed.  Snapshot mounts are left out, since their locks
    /// protect nothing, and so are the volumes of services, which only one node has.
    fn lock_scopes(&self) -> impl Iterator<Item = CtlProblem> {
        let conf = self.conf();
        let live = conf
            .mounts
            .iter()
            .filter(|m| m.snapshots.is_none() && m.service.is_none());
        let kinds = live.map(|mount| {
            if mount.local_lock {
                LOCAL_LOCKS
            } else {
                CLUSTER_LOCKS
            }
        });
        let kinds = BTreeSet::from_iter(kinds).into_iter();
        kinds.map(|kind| CtlProblem::new(Notice, kind, "", ""))
    }

    /// A problem for each mount whose lookup process the parent has reported as lost.
    fn lost_lookup_problems(&self) -> Vec<CtlProblem> {
        let conf = self.conf();
        let lost = self.checks.lost_lookups.lock().clone();
        let mounts = lost.into_iter().filter_map(|id| conf.mount(id));
        let problems = mounts.map(|mount| {
            let text = format!("mount {}: no lookup process", mount.point.display());
            let remedy = "correct the cause in the log of that node; dfsd keeps restarting it";
            CtlProblem::new(Warning, "lookup", text, remedy)
        });
        problems.collect()
    }

    /// A problem for each mount that the parent has reported as no longer attached.
    fn lost_mount_problems(&self) -> Vec<CtlProblem> {
        let conf = self.conf();
        let lost = self.checks.lost_mounts.lock().clone();
        let mounts = lost.into_iter().filter_map(|id| conf.mount(id));
        let problems = mounts.map(|mount| {
            let point = mount.point.to_string_lossy();
            let text = format!("mount {point}: not attached");
            let remedy = format!("run mount_dfs {} on that node", shell_word(&point));
            CtlProblem::new(Critical, "mount", text, remedy)
        });
        problems.collect()
    }

    /// The problems of the serving mounts, whose fused must answer by `deadline`.
    async fn mount_problems(&self, deadline: Instant) -> Vec<CtlProblem> {
        let mut mounts = self.mounts.show(&self.conf().mounts);
        mounts.retain(|mount| mount.state == MountState::Serving);
        let ids: Vec<MountId> = mounts.iter().map(|mount| mount.id).collect();
        let stats = self.mounts.stats(&ids, deadline).await;
        let mut problems = Vec::new();
        for (mount, stats) in mounts.iter().zip(stats) {
            problems.extend(
                stats
                    .iter()
                    .flat_map(|it| mount_problems::of(&mount.point, it)),
            );
        }
        problems
    }

    async fn wrong_addresses(&self) -> Vec<CtlProblem> {
        if self.is_in_service() {
            own_address::problems(&self.consensus.peers, &self.conf()).await
        } else {
            Vec::new()
        }
    }

    /// Whether this node's state is in use: it is in a cluster, and is neither in a resync nor
    /// removed.
    pub(super) fn is_in_service(&self) -> bool {
        let store = &self.consensus.store;
        self.consensus.id() != NO_NODE_ID && !store.is_resyncing() && !store.is_expelled()
    }

    /// Tests whether this node can write, by committing an empty entry.  None if it has applied
    /// that by `deadline`, or is out of service; otherwise the problem that explains the delay.
    async fn probe(&self, deadline: Instant) -> Option<CtlProblem> {
        if !self.is_in_service() {
            return None;
        }
        let consensus = self.consensus.clone();
        let mounts = self.mounts.clone();
        // A proposal cannot be withdrawn, so a deadline would let them pile up without a quorum.
        let probe = self.checks.probe.join(|done| {
            spawn(async move {
                let _ = consensus.commit(Op::Nop, NO_DEADLINE).await;
                // After an outage, changes and locks are refused a little longer than this entry.
                mounts.wait_connected().await;
                done.send(Some(()))
            });
        });
        probe.wait(deadline - PROGRESS_TIME).await.err()?;
        let before = self.progress();
        let age = probe.wait(deadline).await.err()?;
        Some(self.explain_late_probe(&before, age))
    }

    /// Finds the step at which a test write has been stuck for `age` seconds, by comparing the log
    /// positions now with those a moment `before`: the flush, the leader, apply or the commit.
    fn explain_late_probe(&self, before: &Progress, age: u64) -> CtlProblem {
        let consensus = &self.consensus;
        let now = self.progress();
        let members = consensus.metrics().membership_config;
        let has_leader = if consensus.raft.is_leader() {
            !consensus.peers.lacks_quorum(members.get_joint_config())
        } else {
            consensus.leases.since_leader_contact() < PROGRESS_TIME
        };
        let stalled = |cause| {
            let text = format!("cannot write for {age} s: {cause}");
            CtlProblem::new(Critical, STALLED, text, "check the disk")
        };
        let is_applying = now.applied > before.applied;
        let committed = consensus.metrics().local_committed.map_or(0, |id| id.index);
        if now.flushed == before.flushed && now.flushed < before.logged {
            stalled("the disk does not flush the log")
        } else if !has_leader {
            let text = format!("cannot write for {age} s: no leader");
            let remedy = "check the network and the other voters";
            CtlProblem::new(Critical, NO_QUORUM, text, remedy)
        } else if !is_applying && now.applied < committed.min(before.flushed) {
            stalled("committed entries are not applied")
        } else if is_applying && now.applied < before.logged_elsewhere {
            let behind = now.logged_elsewhere.saturating_sub(now.applied);
            let text = format!("lagging: {behind} log entries behind");
            let remedy = "wait; if it persists, check its disk and the network";
            CtlProblem::new(Warning, LAG, text, remedy)
        } else if now.resolved > before.resolved {
            let text = format!("lagging: a write takes more than {age} s");
            let remedy = "reduce the load, or check the disks and the network";
            CtlProblem::new(Warning, LAG, text, remedy)
        } else {
            let text = format!("cannot write for {age} s: its changes are not committed");
            let remedy = "check the network and the disks of the other voters";
            CtlProblem::new(Critical, NO_WRITE, text, remedy)
        }
    }

    /// Samples the log positions that `explain_late_probe` compares.
    fn progress(&self) -> Progress {
        let consensus = &self.consensus;
        let flushed = *consensus.store.log().flushed().borrow();
        Progress {
            logged: consensus.peers.own_last_index(),
            flushed,
            applied: consensus.read_barrier.last_applied(),
            logged_elsewhere: consensus.peers.max_last_index(),
            resolved: consensus.proposer.resolved(),
        }
    }
}

/// Assigns the problems in `report` to `node`, and enforces the limits on their number and length.
/// The most severe ones stay.
pub fn limit(report: &mut NodeReport, node: NodeId) {
    report.problems.sort_by_key(|p| Reverse(p.severity));
    let problems = report.problems.drain(..).take(PROBLEMS_MAX);
    report.problems = problems.map(|p| p.of(node)).collect();
    let unreachable = report.unreachable.drain(..).take(PROBLEMS_MAX);
    report.unreachable = unreachable
        .filter_map(|p| p.node.map(|peer| p.of(peer)))
        .collect();
}

/// Background work that may never end.  At most one run exists, and all callers wait for that one.
#[derive(Default)]
pub struct SharedJob<T>(Mutex<Option<Run<T>>>);

#[derive(Clone)]
pub struct Run<T> {
    started: Instant,
    result: watch::Receiver<Option<T>>,
}

impl<T: Clone> SharedJob<T> {
    /// Returns the run that is in progress, so that a hung job does not pile up.  If there is none,
    /// calls `start`, which must begin the job and later send its result.
    pub fn join(&self, start: impl FnOnce(watch::Sender<Option<T>>)) -> Run<T> {
        let mut current = self.0.lock();
        current.take_if(|run| run.result.borrow().is_some());
        let run = current.get_or_insert_with(|| {
            let (done, result) = watch::channel(None);
            start(done);
            let started = Instant::now();
            Run { started, result }
        });
        run.clone()
    }
}

impl<T: Clone> Run<T> {
    /// Waits for the result of the run.  At `deadline`, fails with the seconds since the run began.
    pub async fn wait(&self, deadline: Instant) -> Result<T, u64> {
        let mut result = self.result.clone();
        let _ = timeout_at(deadline, result.wait_for(Option::is_some)).await;
        let result = self.result.borrow().clone();
        result.ok_or_else(|| self.started.elapsed().as_secs())
    }
}
