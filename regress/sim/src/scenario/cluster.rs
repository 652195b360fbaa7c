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

//! The set of machines, and the limit on what may be taken from it.  Hosts are named by index.

use super::fault::Faults;
use super::node::{Attempt, Node, Phase};
use super::{choose, ms, secs};
use crate::kernel::{disk, now};
use crate::workload::{Services, Workload};
use common::ctl::{MemberRole, Role};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::sleep;
use std::time::Duration;

pub const NAME: &str = "sim";
/// Every procedure and repair completes within this time after the last change of the faults.  A
/// failed resync or repair alone may pause for a minute.
pub const CONVERGENCE_BOUND: Duration = secs(150);

pub struct Cluster {
    pub workload: Arc<Workload>,
    lock_lease: Duration,
    nodes: Mutex<Vec<Arc<Node>>>,
    faults: Mutex<Faults>,
    planning: Mutex<()>,
}

impl Cluster {
    pub fn empty(lock_lease: Duration, services: Services) -> Arc<Cluster> {
        Arc::new(Cluster {
            workload: Workload::new(services),
            lock_lease,
            nodes: Mutex::default(),
            faults: Mutex::default(),
            planning: Mutex::default(),
        })
    }

    /// Adds a machine that is configured for `role`, but not started.
    pub fn add_host(&self, role: MemberRole) -> Arc<Node> {
        let mut nodes = self.nodes.lock().unwrap();
        let node = Node::new(nodes.len() + 1, role == MemberRole::Witness);
        node.draw_disk();
        node.host
            .edit_conf(|conf| conf.lock_lease = self.lock_lease);
        if !node.is_witness {
            let mounts = self.workload.mounts();
            node.host.edit_conf(|conf| conf.mounts = mounts);
            self.workload.attach(&node.host);
        }
        nodes.push(node.clone());
        node
    }

    pub fn node(&self, host: usize) -> Arc<Node> {
        self.nodes.lock().unwrap()[host - 1].clone()
    }

    /// The machines that satisfy `filter`, including removed ones.
    pub fn select(&self, filter: impl Fn(&Node) -> bool) -> Vec<Arc<Node>> {
        let mut nodes = self.nodes.lock().unwrap().clone();
        nodes.retain(|node| filter(node));
        nodes
    }

    /// The machines that have not been removed.
    pub fn nodes(&self) -> Vec<Arc<Node>> {
        self.select(|node| node.state().phase != Phase::Removed)
    }

    pub fn hosts(&self) -> Vec<usize> {
        self.nodes().iter().map(|node| node.index()).collect()
    }

    pub fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    /// While the guard exists, no other thread begins a command or decides to damage a node.
    pub fn plan(&self) -> MutexGuard<'_, ()> {
        self.planning.lock().unwrap()
    }

    /// The nodes that consider themselves the leader.
    pub fn claimed_leaders(&self) -> Vec<Arc<Node>> {
        let leads = |node: &Node| node.own_row().is_ok_and(|own| own.role == Role::Leader);
        self.select(|node| node.host.is_ready() && leads(node))
    }

    /// The leader that a majority follows.
    pub fn current_leader(&self) -> Attempt<Arc<Node>> {
        let mut leaders = self.claimed_leaders().into_iter();
        leaders
            .find(|node| node.is_current())
            .ok_or("no leader".into())
    }

    /// Waits for a leader that is not a witness, and returns its host.
    pub fn leader(&self) -> usize {
        self.retry("election", || match self.current_leader()? {
            leader if leader.is_witness => Err("the witness leads".into()),
            leader => Ok(leader.index()),
        })
    }

    /// A random running member, on which to issue a command.
    pub fn any_member(&self) -> Attempt<Arc<Node>> {
        let running = self.select(|node| node.is_intact() && node.host.is_ready());
        choose(running).ok_or("no member is running".into())
    }

    /// The intact nodes other than `node` that certainly vote.
    pub fn other_voters(&self, node: &Node) -> Vec<Arc<Node>> {
        self.select(|n| n.index() != node.index() && n.is_intact() && n.state().votes == Some(true))
    }

    fn other_data_voters(&self, node: &Node) -> usize {
        self.other_voters(node)
            .iter()
            .filter(|n| !n.is_witness)
            .count()
    }

    pub fn damaged(&self) -> Option<Arc<Node>> {
        self.nodes()
            .into_iter()
            .find(|node| node.state().is_damaged)
    }

    /// Whether the cluster must survive the loss of the data directory of `node` at any later time.
    /// Two other full copies are needed, because one of them may be in a resync by then.
    pub fn may_damage(&self, node: &Node) -> bool {
        let is_only = self.damaged().is_none_or(|n| n.index() == node.index());
        is_only && !node.state().is_reserved && self.other_data_voters(node) >= 2
    }

    /// Whether the cluster must survive the loss of the data directory of `node` now.
    pub fn may_lose(&self, node: &Node) -> bool {
        let others = self.other_voters(node);
        let has_quorum = self.damaged().is_none() && others.len() >= 2;
        self.may_damage(node) || has_quorum && others.iter().all(|n| n.is_current())
    }

    /// Whether enough voters remain if `node` gives up its vote.
    pub fn may_demote(&self, node: &Node) -> bool {
        self.other_data_voters(node) > usize::from(self.damaged().is_some())
    }

    /// Repeats `attempt` until it succeeds.  Fails the seed after `CONVERGENCE_BOUND`.
    pub fn retry<T>(&self, what: &str, mut attempt: impl FnMut() -> Attempt<T>) -> T {
        let start = now();
        loop {
            let cause = match attempt() {
                Ok(value) => return value,
                Err(cause) => cause,
            };
            self.check_fatals();
            let since = start.max(self.faults().changed_at);
            if now() > since + CONVERGENCE_BOUND {
                self.trace_status();
                fail!("convergence: {what}: {cause}");
            }
            sleep(((now() - since) / 4).clamp(ms(100), secs(2)));
        }
    }

    /// Adds the view of each node to the trace, to explain a failure.
    pub fn trace_status(&self) {
        for node in self.nodes() {
            let host = node.index();
            trace!("status: host {host}: {:?}", node.summary());
            trace!("status: host {host}: {:?}", node.log());
            trace!("status: host {host}: free: {:?}", disk::free(host));
            trace!("status: host {host}: blocks: {:?}", disk::usage(host, ""));
            for peer in node.peers().unwrap_or_default() {
                let id = peer.id;
                let role = peer.role;
                let state = peer.state;
                let member = peer.member;
                trace!("status: host {host}: node {id}: {role}, {state}, {member:?}");
            }
        }
    }
}
