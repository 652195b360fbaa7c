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

//! Issues administrative commands at random times, whichever faults are active.  Each command has a
//! thread of its own, so commands overlap too.

use super::cluster::Cluster;
use super::node::{Attempt, Node, Phase};
use super::{HOSTS_MAX, choose, services, space, subset};
use crate::random::{chance, millis, pick, range};
use crate::tuning::has_small_disks;
use common::conf::VOTERS_MAX;
use common::ctl::MemberRole::{self, Learner, Voter, Witness};
use common::ctl::{CtlAttach, CtlReq};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{JoinHandle, scope, sleep, spawn};

/// A command that leaves the members as they are.  It may fail.
type Command = fn(&Cluster, &Node) -> Attempt;

const COMMANDS: &[Command] = &[
    show,
    transfer,
    Cluster::verify,
    reload,
    restart,
    remount,
    quota,
    token,
    log_verbose,
    cancel,
];

/// A cluster with services gets all of these.
const SERVICE_COMMANDS: &[Command] = &[
    services::show,
    services::stop_and_start,
    services::move_service,
    services::move_service,
    services::drain,
    restart,
];

#[derive(Clone, Copy, Debug)]
enum Change {
    Join,
    Leave,
    Remove,
    ToggleVote,
    ReplaceDisk,
    Address,
}

/// A removal is listed twice, because it is allowed less often than the other changes.
const CHANGES: &[Change] = &[
    Change::Join,
    Change::Leave,
    Change::Remove,
    Change::Remove,
    Change::ToggleVote,
    Change::ReplaceDisk,
    Change::Address,
];

pub struct Operator {
    running: Sender<()>,
    thread: JoinHandle<()>,
}

impl Operator {
    pub fn start(cluster: &Arc<Cluster>) -> Operator {
        let cluster = cluster.clone();
        let (running, stopped) = channel();
        let mut commands = subset(COMMANDS, 0.4);
        if !cluster.service_names().is_empty() {
            commands.extend(SERVICE_COMMANDS);
        }
        let changes = subset(CHANGES, 0.4);
        let mut changes_left = *pick(&[0, 0, 1, 2, 4]);
        let gap_max = *pick(&[2000, 5000, 15_000]);
        let thread = spawn(move || {
            let cluster = &*cluster;
            scope(|threads| {
                while stopped.recv_timeout(millis(100, gap_max)) == Err(RecvTimeoutError::Timeout) {
                    let _plan = cluster.plan();
                    if changes_left == 0 || chance(0.5) {
                        let command = *pick(&commands);
                        let node = pick(&cluster.nodes()).clone();
                        threads.spawn(move || command(cluster, &node));
                    } else if let Some(procedure) = Procedure::reserve(cluster, *pick(&changes)) {
                        changes_left -= 1;
                        threads.spawn(move || procedure.run(cluster));
                    }
                }
            })
        });
        Operator { running, thread }
    }

    /// Waits for the commands and procedures that have begun.
    pub fn stop(self) {
        drop(self.running);
        self.thread.join().unwrap();
    }
}

/// A membership change that the cluster must be able to complete.
struct Procedure {
    change: Change,
    node: Arc<Node>,
    /// The role that `node` has, or joins with.
    role: MemberRole,
    /// The member that admits `node`, and so must remain a member meanwhile.
    helper: Option<Arc<Node>>,
}

impl Procedure {
    /// Chooses the nodes for `change`, and stops relying on the one that changes.
    fn reserve(cluster: &Cluster, change: Change) -> Option<Procedure> {
        let mut free = cluster.select(|node| node.is_intact() && !node.state().is_reserved);
        let mut take = || Some(free.swap_remove(choose(0..free.len())?));
        let helper = match change {
            // A static cluster of one node cannot grow.
            Change::Join | Change::ReplaceDisk => {
                Some(take().filter(|n| n.host.conf().peers.len() != 1)?)
            }
            _ => None,
        };
        let (node, role) = match change {
            Change::Join => new_role(cluster).map(|role| (cluster.add_host(role), role))?,
            _ => take().and_then(|node| known_role(&node).map(|role| (node, role)))?,
        };
        let is_allowed = match change {
            Change::Join => true,
            Change::ToggleVote if node.is_witness => false,
            Change::ToggleVote | Change::Leave => cluster.may_demote(&node),
            Change::Remove | Change::ReplaceDisk => cluster.may_lose(&node),
            // The correction needs a quorum of the other voters.
            Change::Address => cluster.may_damage(&node),
        };
        if !is_allowed {
            return None;
        }
        match change {
            Change::ToggleVote => node.edit().votes = None,
            _ => node.edit().phase = Phase::Changing,
        }
        // A node with a wrong address counts as lost, so that no other is lost meanwhile.
        node.edit().is_damaged = matches!(
            change,
            Change::Remove | Change::ReplaceDisk | Change::Address
        );
        let procedure = Procedure {
            change,
            node,
            role,
            helper,
        };
        procedure.set_reserved(true);
        Some(procedure)
    }

    fn set_reserved(&self, is_reserved: bool) {
        for node in self.helper.iter().chain([&self.node]) {
            node.edit().is_reserved = is_reserved;
        }
    }

    fn run(self, cluster: &Cluster) {
        let change = self.change;
        let node = &self.node;
        let role = self.role;
        let helper = || self.helper.as_ref().expect("reserved with a helper");
        trace!("operator: {change:?}: host {}, {role}", node.index());
        cluster.workload.burst();
        if matches!(change, Change::Join | Change::ReplaceDisk) {
            cluster.match_largest_disk(node);
        }
        match change {
            Change::Join => cluster.join(node, role, helper()),
            Change::Leave => cluster.leave(node),
            Change::Remove => cluster.remove(node),
            Change::ToggleVote => cluster.set_voter(node, role == Learner),
            Change::ReplaceDisk => cluster.replace_disk(node, role, helper()),
            Change::Address => cluster.change_address(node),
        }
        trace!("operator: {change:?}: host {}: complete", node.index());
        self.set_reserved(false);
    }
}

fn known_role(node: &Node) -> Option<MemberRole> {
    Some(if !node.state().votes? {
        Learner
    } else if node.is_witness {
        Witness
    } else {
        Voter
    })
}

/// The role of a further node, if there is room for one.  Two witnesses could be a majority without
/// file data, so there is at most one.
fn new_role(cluster: &Cluster) -> Option<MemberRole> {
    let nodes = cluster.nodes();
    let has_room = nodes.len() < VOTERS_MAX && cluster.select(|_| true).len() < HOSTS_MAX;
    let has_witness = nodes.iter().any(|node| node.is_witness);
    has_room.then(|| {
        *pick(&[
            Voter,
            Voter,
            Learner,
            if has_witness { Voter } else { Witness },
        ])
    })
}

fn show(_: &Cluster, node: &Node) -> Attempt {
    use CtlReq::*;
    let all = [
        ShowSummary,
        ShowPeers,
        ShowMounts,
        ShowLog,
        ShowLocks,
        ShowQuota(None),
        ShowSync,
        ShowRecoveries,
        ShowDiscovery,
        ShowTokens,
        ShowMetrics,
        ShowRequests,
        ShowHealth,
        ShowHooks,
        ShowSnapshots,
    ];
    (0..3).try_for_each(|_| node.command(pick(&all).clone()).map(drop))
}

fn transfer(cluster: &Cluster, node: &Node) -> Attempt {
    let to = chance(0.7).then(|| pick(&cluster.nodes()).state().id);
    cluster.work(millis(1, 50));
    node.command(CtlReq::Transfer(to)).map(drop)
}

fn reload(_: &Cluster, node: &Node) -> Attempt {
    let rate = *pick(&[0, 64 << 10, 8 << 20]);
    node.host.edit_conf(|conf| conf.scrub_rate = rate);
    node.command(CtlReq::Reload).map(drop)
}

fn restart(cluster: &Cluster, node: &Node) -> Attempt {
    cluster.work(millis(1, 50));
    node.command(CtlReq::Restart).map(drop)
}

fn remount(cluster: &Cluster, node: &Node) -> Attempt {
    let mounts = node.host.conf().mounts.into_iter();
    let mount = choose(mounts.filter(|m| m.auto)).ok_or("no mounts")?.id;
    let detached = node.command(CtlReq::Umount(mount));
    sleep(millis(1, 500));
    cluster.retry("mount", || {
        // A start attaches all mounts.
        if node.host.is_started() && node.host.mount_key(mount).is_none() {
            node.command(CtlReq::Mount(CtlAttach::as_is(mount)))?;
        }
        Ok(())
    });
    detached.map(drop)
}

/// Sets or drops limits, which the workload reaches only in a seed with small disks.
fn quota(cluster: &Cluster, node: &Node) -> Attempt {
    cluster.workload.allow_quota_errors();
    if has_small_disks() && chance(0.5) {
        return space::set_limit(node);
    }
    let bytes = Some(1 << range(34..=40));
    let inodes = Some(1 << range(20..=30));
    let path = (*pick(&["/", "/files", "/names", "/fill"])).into();
    let req = if chance(0.7) {
        CtlReq::SetQuota {
            path,
            bytes,
            inodes,
        }
    } else {
        CtlReq::DropQuota(path)
    };
    node.command(req).map(drop)
}

fn token(cluster: &Cluster, node: &Node) -> Attempt {
    let token = node.token(None)?;
    cluster
        .any_member()?
        .command(CtlReq::RevokeToken(token))
        .map(drop)
}

fn log_verbose(_: &Cluster, node: &Node) -> Attempt {
    node.command(CtlReq::LogVerbose(chance(0.5))).map(drop)
}

fn cancel(_: &Cluster, node: &Node) -> Attempt {
    let waiters = node.locks()?.into_iter().filter(|lock| !lock.held);
    let waiter = choose(waiters).ok_or("no lock request is waiting")?;
    node.command(CtlReq::CancelLock(waiter.id)).map(drop)
}
