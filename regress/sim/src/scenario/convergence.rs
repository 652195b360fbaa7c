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

//! Checks that the cluster returns to full health by itself once the faults are healed.

use super::cluster::{CONVERGENCE_BOUND, Cluster};
use super::membership::role_in_effect;
use super::node::{Attempt, Node, Phase, State};
use crate::host::Fatal;
use crate::report::count;
use crate::{coverage, digests};
use common::ctl::{CtlRep, CtlReq, MemberRole};
use common::fs::BLOCK;
use raftd::fs::superblock;

impl Cluster {
    /// Heals all faults, ends the workload and runs all checks.
    pub fn finish(&self) {
        self.heal_all();
        trace!("scenario: healed");
        for node in self.select(|node| node.state().phase == Phase::Removed) {
            node.host.stop();
        }
        self.check_liveness();
        self.expect_members();
        self.finish_services();
        let data_nodes = self.nodes().into_iter().filter(|node| !node.is_witness);
        let hosts: Vec<_> = data_nodes.map(|node| node.host.clone()).collect();
        self.workload.finish(&hosts);
        self.expect_clean();
    }

    /// Expects that all members are up in their roles, and that the data nodes serve.
    pub fn expect_members(&self) {
        self.retry("members", || self.compare_members());
        for node in self.nodes().iter().filter(|node| !node.is_witness) {
            if let Err(cause) = self.workload.probe(&node.host, CONVERGENCE_BOUND) {
                self.trace_status();
                fail!("convergence: host {}: no service: {cause}", node.index());
            }
        }
    }

    /// Expects equal replicas, no alarm and no unexplained fatal exit.
    pub fn expect_clean(&self) {
        self.retry("verify", || self.verify(&*self.any_member()?));
        for node in self.nodes() {
            self.retry("alarm", || check_alarms(&node));
        }
        self.check_fatals();
    }

    fn compare_members(&self) -> Attempt {
        let peers = self.current_leader()?.peers()?;
        let nodes = self.nodes();
        if peers.len() != nodes.len() {
            return Err(format!(
                "{} members instead of {}",
                peers.len(),
                nodes.len()
            ));
        }
        for node in nodes {
            let role = role_in_effect(&peers, node.own_row()?.id)?;
            let has_wrong_vote = node.state().votes == Some(role == MemberRole::Learner);
            if has_wrong_vote || node.is_witness != (role == MemberRole::Witness) {
                return Err(format!("host {}: has become a {role}", node.index()));
            }
        }
        Ok(())
    }

    /// Runs dfsctl verify on `node`; Ok if all was compared and is equal.  A difference fails the
    /// seed, unless a disk fault explains it.
    pub fn verify(&self, node: &Node) -> Attempt {
        let mut totals = None;
        for reply in node.command(CtlReq::Verify)? {
            match reply {
                CtlRep::Difference(difference) => {
                    let faulty = self.select(|n| n.state().had_bit_flip || n.state().had_io_error);
                    if faulty.is_empty() {
                        fail!("verify: {difference:?}");
                    }
                    count("admin: verify finds damage");
                    return Err(format!("{difference:?}"));
                }
                CtlRep::Verified(verified) => totals = Some(verified),
                _ => {}
            }
        }
        match totals {
            Some(all) if all.complete && all.missing.is_empty() && all.changing == 0 => Ok(()),
            _ => Err(format!("incomplete: {totals:?}")),
        }
    }

    /// Fails the seed if raftd has reported damage, stopped apply or exited with an error, and no
    /// fault of its disk explains that.
    pub fn check_fatals(&self) {
        for node in self.select(|_| true) {
            self.check_apply(&node);
            self.check_old_copy(&node);
            let report = coverage::damage_report(node.index());
            if let Some(line) = report.filter(|_| !node.state().had_damage) {
                fail!("damage without a fault: host {}: {line}", node.index());
            }
            for fatal in node.host.take_fatals() {
                match explanation(node.state(), &fatal) {
                    Some(fault) => count(&format!("exit: {fault}")),
                    None => fail!("fatal: host {}: {}", node.index(), fatal.message),
                }
            }
        }
    }
}

fn explanation(state: State, fatal: &Fatal) -> Option<&'static str> {
    let has = |text| fatal.message.contains(text);
    // A running node must wait for space instead ("Disk full" in dfs-repair(7)).
    let may_lack_space = state.had_full_disk && fatal.is_at_startup;
    if state.had_io_error && has("Input/output error") {
        Some("I/O error")
    } else if may_lack_space && (has("No space left") || has("a new node needs")) {
        Some("disk full")
    } else {
        None
    }
}

/// Ok if `node` is current and has no alarm.  Clears the alarms that last until a reload.
fn check_alarms(node: &Node) -> Attempt {
    let summary = node.summary()?;
    let host = node.index();
    // A file system that the workload has left full must announce the drop of snapshots.
    // The rule counts metadata as space, unlike the total of df(1).
    let is_short = || {
        let sup = superblock::load(&digests::store(host).meta().read()).expect("superblock");
        let bytes = summary.bytes_free + sup.disk_blocks() * BLOCK;
        summary.bytes_free / BLOCK < bytes / BLOCK / 10
            || summary.inodes_free <= summary.inodes / 10
    };
    let is_due = |alarm: &String| alarm.contains("to be dropped after") && is_short();
    let Some(alarm) = summary.alarm.clone().filter(|alarm| !is_due(alarm)) else {
        let is_current = summary.current && summary.quorum;
        return is_current
            .then_some(())
            .ok_or(format!("host {host}: not current"));
    };
    let may_lose = node.host.conf().mounts.iter().any(|mount| mount.ahead);
    if may_lose && alarm.contains("acknowledged change") || alarm.contains("less than a tenth") {
        node.command(CtlReq::Reload)?;
    }
    Err(format!("host {host}: {alarm}"))
}
