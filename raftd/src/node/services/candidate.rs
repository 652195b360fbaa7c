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

//! This node as a candidate for a service.  Each round compares the replicated record with the
//! status of the service process, and takes one step to make them agree.  So a new raftd goes on
//! where the last one has stopped.

use super::directory::{Obstacle, obstacle};
use super::lease::now;
use super::process::Process;
use crate::env::clock::{Instant, sleep, tick};
use crate::env::task::spawn_blocking;
use crate::fs::op::{LockRequest, Op};
use crate::fs::service::{Holder, Offer, ServiceOp, ServiceRecord, ServiceTable};
use crate::node::Node;
use common::conf::{Mount, MountId};
use common::fs::InodeNo;
use common::lock::{LockKind, LockRange};
use common::service::{Grant, Phase, RaftdToService, ServiceRule, ServiceStatus};
use common::timing::PROBE_INTERVAL;
use common::{log_debug, log_info};
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

/// How long each better standby may take to claim a free service.
const TURN: Duration = Duration::from_secs(2);
/// A node claims nothing this soon after it has enrolled, so that nodes which start together go by
/// their priorities.
const ENROLL_PAUSE: Duration = Duration::from_secs(1);
/// The pause after failures on this node doubles from one second up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// After running for this long, a service is stable.
const STABLE_AFTER: Duration = Duration::from_secs(60);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a proposal that has failed, or an obstacle.  It is shorter than a turn.
const RETRY: Duration = Duration::from_secs(1);

struct Candidate<'a> {
    node: &'a Arc<Node>,
    process: &'a Process,
    mount: Mount,
    rule: ServiceRule,
    /// A reload has removed its block.
    is_removed: bool,
    /// The grant that this task has claimed last.
    claimed: Option<RaftdToService>,
    enrolled_at: Option<Instant>,
    /// Since when this node could have claimed the service.
    free_since: Option<Instant>,
    running_since: Option<Instant>,
}

/// Task: acts for the service whose volume is `mount`, until its process is leaving and the cluster
/// knows that.
pub async fn run(node: &Arc<Node>, mount: MountId, process: &Process) {
    let configured = || {
        let mount = node.conf.borrow().mount(mount)?.clone();
        Some((mount.service.clone()?, mount))
    };
    let Some((rule, conf)) = configured() else {
        return;
    };
    let mut candidate = Candidate {
        node,
        process,
        mount: conf,
        rule,
        is_removed: false,
        claimed: None,
        enrolled_at: None,
        free_since: None,
        running_since: None,
    };
    // Until then, the table may be older than a grant that the process has inherited.
    let _ = node.mounts.recovered.clone().wait_for(|is| *is).await;
    let mut statuses = process.subscribe();
    let mut tables = node.services.table.subscribe();
    loop {
        match configured().filter(|(rule, _)| rule.name == candidate.rule.name) {
            Some(conf) => (candidate.rule, candidate.mount) = conf,
            None => candidate.is_removed = true,
        }
        let status = *statuses.borrow_and_update();
        let table = tables.borrow_and_update().clone();
        if let Some(status) = status {
            let record = table.find(&candidate.rule.name).map(|(_, record)| record);
            if status.is_leaving && status.grant.is_none() && candidate.has_left(record) {
                return;
            }
            if node.has_services() {
                candidate.step(&table, record, status).await;
            }
        }
        tokio::select! {
            biased;
            _ = statuses.changed() => {}
            _ = tables.changed() => {}
            () = tick(PROBE_INTERVAL) => {}
        }
    }
}

impl Candidate<'_> {
    /// This node's grant in `record`.
    fn holder(&self, record: &ServiceRecord) -> Option<Holder> {
        record
            .holder
            .filter(|it| it.node == self.node.consensus.id())
    }

    /// Whether no other node waits for this one.
    fn has_left(&self, record: Option<&ServiceRecord>) -> bool {
        record.is_none_or(|record| {
            let own = record.candidates.get(&self.node.consensus.id());
            self.holder(record).is_none() && own.is_none_or(|it| !it.offer.is_ready)
        })
    }

    async fn commit(&self, op: ServiceOp) -> bool {
        commit(self.node, &self.rule.name, op).await
    }

    async fn step(
        &mut self,
        table: &ServiceTable,
        record: Option<&ServiceRecord>,
        status: ServiceStatus,
    ) {
        let free_since = self.free_since.take();
        let held = record.and_then(|record| Some((record, self.holder(record)?)));
        let own = record.and_then(|it| it.candidates.get(&self.node.consensus.id()));
        let offer = Offer {
            priority: self.rule.priority,
            subtree: self.mount.subtree.as_os_str().as_bytes().into(),
            is_ready: status.is_ready,
        };
        match (status.grant, held) {
            (Some(grant), Some((record, holder))) if holder.fence == grant.fence => {
                self.follow(grant, table, record, holder).await;
            }
            (Some(Grant { fence, .. }), _) => self.process.send(RaftdToService::Revoke { fence }),
            (None, Some((_, holder))) => self.hand_over_or_release(holder.fence, status).await,
            (None, None) if self.is_removed => {}
            (None, None) if own.map(|it| &it.offer) != Some(&offer) => {
                if self.commit(ServiceOp::Enroll(offer)).await {
                    self.enrolled_at = Some(Instant::now());
                }
            }
            (None, None) => {
                if let Some(record) = record {
                    self.consider(table, record, offer.subtree, free_since)
                        .await;
                }
            }
        }
    }

    /// While this node holds the service: passes on the order to stop, and records its progress.
    async fn follow(
        &mut self,
        grant: Grant,
        table: &ServiceTable,
        record: &ServiceRecord,
        holder: Holder,
    ) {
        let fence = grant.fence;
        if table.must_yield(record) && grant.phase != Phase::Stopping {
            return self.process.send(RaftdToService::Stop { fence });
        }
        if grant.phase != Phase::Running {
            return self.running_since = None;
        }
        let since = *self.running_since.get_or_insert_with(Instant::now);
        let has_failures = record.candidates.values().any(|it| it.failures > 0);
        if !holder.is_started {
            self.running_since = None;
            self.commit(ServiceOp::Started { fence }).await;
        } else if has_failures && since.elapsed() >= STABLE_AFTER {
            self.commit(ServiceOp::Stable { fence }).await;
        }
    }

    /// Handles a grant that the process does not have: it is new, or has ended there, or is left from
    /// before a crash.
    async fn hand_over_or_release(&mut self, fence: u64, status: ServiceStatus) {
        let is_new = |it: &_| matches!(*it, RaftdToService::Hold { fence: of, .. } if of == fence);
        match self.claimed.filter(is_new) {
            Some(hold) if status.last_fence < fence => self.process.send(hold),
            _ => {
                // An unmount has written back changes, which must precede the release.
                self.node.mounts.await_finished(self.mount.id).await;
                let failure = status.failure.filter(|_| status.last_fence == fence);
                if self.commit(ServiceOp::Release { fence, failure }).await {
                    log_info!("service {}: released", self.rule.name);
                }
            }
        }
    }

    /// How long the service must have been free before this node claims it; None if it may not.
    fn delay(&self, table: &ServiceTable, record: &ServiceRecord) -> Option<Duration> {
        if record.holder.is_some() || record.is_stopped || self.node.services.is_restarting() {
            return None;
        }
        let me = self.node.consensus.id();
        let rank = self
            .node
            .standbys(table, record)
            .iter()
            .position(|id| *id == me)?;
        let backoff = match record.candidates.get(&me)?.failures.checked_sub(1) {
            Some(n) => Duration::from_secs(2u64.saturating_pow(n)).min(BACKOFF_MAX),
            None => Duration::ZERO,
        };
        Some(TURN * rank as u32 + backoff)
    }

    /// Claims a free service when it is this node's turn.  `free_since` is from the last round.
    async fn consider(
        &mut self,
        table: &ServiceTable,
        record: &ServiceRecord,
        subtree: Vec<u8>,
        free_since: Option<Instant>,
    ) {
        let Some(delay) = self.delay(table, record) else {
            return;
        };
        // The turns begin only when the way is clear, so the best standby is the first to see that.
        if !self.is_clear(subtree).await {
            return sleep(RETRY).await;
        }
        let since = *self
            .free_since
            .insert(free_since.unwrap_or_else(Instant::now));
        let is_settled = self
            .enrolled_at
            .is_none_or(|at| at.elapsed() >= ENROLL_PAUSE);
        if since.elapsed() >= delay && (is_settled || record.target.is_some()) {
            self.claim().await;
        }
    }

    /// Whether the service's directory has no obstacle.  Lapsed locks are removed for the next round.
    async fn is_clear(&self, subtree: Vec<u8>) -> bool {
        let node = self.node.clone();
        let name = self.rule.name.clone();
        let found = spawn_blocking(move || {
            let table = node.services.table();
            let (_, record) = table.find(&name)?;
            obstacle(node.consensus.store.meta(), &table, record, &subtree).ok()
        });
        let found = found.await;
        if let Ok(Some(Some(Obstacle::Lapsed(inodes)))) = &found {
            self.contest(inodes).await;
        }
        matches!(found, Ok(Some(None)))
    }

    /// Acts as a rival for all locks on `inodes`.  That takes them from the nodes whose lease has run
    /// out, and fences those nodes.
    async fn contest(&self, inodes: &BTreeSet<InodeNo>) {
        let request = LockRequest {
            owner: 0,
            pid: 0,
            range: LockRange::ALL,
            kind: LockKind::Exclusive,
        };
        for &ino in inodes {
            let op = Op::ContestLocks { ino, request };
            if let Err(e) = self.node.consensus.commit(op, COMMIT_TIMEOUT).await {
                log_debug!("service {}: {e}", self.rule.name);
                return;
            }
        }
    }

    async fn claim(&mut self) {
        // The changes of an earlier volume would pass for those of the new one.
        self.node.mounts.await_finished(self.mount.id).await;
        let lease = self.rule.lease;
        let until = now() + lease;
        if self.commit(ServiceOp::Claim { lease }).await {
            let table = self.node.services.table();
            let holder = table
                .find(&self.rule.name)
                .and_then(|(_, it)| self.holder(it));
            self.claimed = holder.map(|Holder { fence, .. }| RaftdToService::Hold { fence, until });
            log_info!("service {}: claimed", self.rule.name);
        }
    }
}

/// Commits `op` for the service `name`.  After a failure it pauses, and the caller decides again.
async fn commit(node: &Node, name: &str, op: ServiceOp) -> bool {
    let op = Op::Service(name.into(), op);
    let Err(e) = node.consensus.commit(op, COMMIT_TIMEOUT).await else {
        return true;
    };
    log_debug!("service {name}: {e}");
    sleep(RETRY).await;
    false
}

/// Task: ends this node's candidacy for each service that is no longer in its dfsd.conf.
pub async fn withdraw(node: Arc<Node>) {
    let me = node.consensus.id();
    let _ = node.mounts.recovered.clone().wait_for(|is| *is).await;
    let mut tables = node.services.table.subscribe();
    let mut confs = node.conf.subscribe();
    loop {
        let table = tables.borrow_and_update().clone();
        let conf = confs.borrow_and_update().clone();
        let is_stale = |record: &&ServiceRecord| {
            let mut rules = conf.mounts.iter().filter_map(|m| m.service.as_ref());
            record.candidates.contains_key(&me) && rules.all(|rule| rule.name != record.name)
        };
        if let Some(record) = table.services.values().find(is_stale) {
            commit(&node, &record.name, ServiceOp::Withdraw(me)).await;
            continue;
        }
        tokio::select! {
            biased;
            _ = tables.changed() => {}
            _ = confs.changed() => {}
        }
    }
}
