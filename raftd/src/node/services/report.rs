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

//! The services for dfsctl show services, health and show metrics.  Every node knows all of them, so
//! only the node that is asked looks for problems.

use super::directory::{Obstacle, obstacle};
use crate::env::clock::Instant;
use crate::env::task::spawn_blocking;
use crate::fs::service::{self, Candidate, ServiceRecord, ServiceTable};
use crate::meta::{Meta, MetaResult, View};
use crate::node::Node;
use crate::node::prometheus::Exposition;
use crate::node::report::REPORT_TIMEOUT;
use crate::node::status::SHOW_TIMEOUT;
use crate::node::survey::list;
use common::ctl::CtlRep;
use common::ctl::health::CtlProblem;
use common::ctl::health::Severity::{self, Critical, Notice, Warning};
use common::ctl::service::{CtlHolder, CtlService, LastFailure, ServiceState};
use common::fs::NodeId;
use common::getopt::shell_word;
use std::collections::BTreeSet;
use std::sync::Arc;

const KIND: &str = "service";
const NOT_CURRENT: &str = "this node is not current: the services may have moved";

impl Node {
    /// The nodes that could take the service over now, the next holder first.
    pub(super) fn standbys(&self, table: &ServiceTable, record: &ServiceRecord) -> Vec<NodeId> {
        let mut nodes = table.successors(record);
        nodes.retain(|node| self.is_available(*node));
        nodes
    }

    /// All services, in order of name.
    fn list_services(&self) -> Vec<CtlService> {
        let table = self.services.table();
        let show = |record: &ServiceRecord| CtlService {
            name: record.name.clone(),
            state: match record.holder {
                None if record.is_stopped => ServiceState::Stopped,
                None => ServiceState::Waiting,
                Some(_) if table.must_yield(record) => ServiceState::Stopping,
                Some(holder) if holder.is_started => ServiceState::Running,
                Some(_) => ServiceState::Starting,
            },
            holder: record.holder.map(|it| CtlHolder {
                node: it.node,
                fence: it.fence,
                since: it.since,
            }),
            standbys: self.standbys(&table, record),
            drained: Vec::from_iter(drained(&table, record)),
            failures: record.failures,
            last_failure: record.last_failure,
        };
        let mut services = Vec::from_iter(table.services.values().map(show));
        services.sort_by(|a, b| a.name.cmp(&b.name));
        services
    }

    pub(in crate::node) async fn show_services(&self) -> Vec<CtlRep> {
        let synced = self.consensus.sync(SHOW_TIMEOUT).await;
        let warning = synced.err().map(|_| CtlRep::Warning(NOT_CURRENT.into()));
        let services = self.list_services().into_iter().map(CtlRep::Service);
        warning.into_iter().chain(services).collect()
    }

    pub(in crate::node) fn service_metrics(&self, out: &mut Exposition) {
        let me = self.consensus.id();
        for service in self.list_services() {
            let name = &service.name;
            out.gauge(
                "dfsd_service_running",
                "The service has started on some node.",
            )
            .label("service", name)
            .flag(service.state == ServiceState::Running);
            out.gauge(
                "dfsd_service_stopped",
                "The service was stopped by command.",
            )
            .label("service", name)
            .flag(service.state == ServiceState::Stopped);
            out.gauge("dfsd_service_held", "This node holds the service.")
                .label("service", name)
                .flag(service.holder.is_some_and(|it| it.node == me));
            out.gauge(
                "dfsd_service_standbys",
                "Nodes that could take the service over.",
            )
            .label("service", name)
            .set(service.standbys.len());
            out.counter(
                "dfsd_service_failures_total",
                "Failures of the service on all nodes.",
            )
            .label("service", name)
            .set(service.failures);
            if let Some(holder) = service.holder {
                let help = "When the present holder has got the service.";
                out.gauge("dfsd_service_since_timestamp_seconds", help)
                    .label("service", name)
                    .set(holder.since);
            }
        }
    }

    /// The problems of all services.  There are none while the disk hangs, which is a problem of its
    /// own.
    pub(in crate::node) async fn service_problems(self: &Arc<Self>) -> Vec<CtlProblem> {
        let conf = self.conf();
        let rules = Vec::from_iter(conf.mounts.iter().filter_map(|m| m.service.as_ref()));
        let table = self.services.table();
        let mut problems = Vec::new();
        for node in &table.drained {
            let remedy = format!("after the maintenance, run dfsctl undrain {node}");
            let problem = CtlProblem::new(Notice, KIND, "drained: it gets no services", remedy);
            problems.push(problem.of(*node));
        }
        // A node that is not current has its own problem, and an old table.
        if !*self.mounts.recovered.borrow() || !*self.mounts.quorum.borrow() {
            return problems;
        }
        for rule in rules.iter().filter(|_| !self.has_services()) {
            let remedy = "upgrade all nodes: see dfsctl show cluster";
            problems.push(problem(
                Critical,
                &rule.name,
                "runs nowhere: a node is too old",
                remedy,
            ));
        }
        if !table.services.is_empty() {
            let node = self.clone();
            let search = self.service_search.join(|done| {
                // Metadata that cannot be read raises an alarm.
                let find = move || node.find_service_problems().unwrap_or_default();
                spawn_blocking(move || drop(done.send(Some(find()))));
            });
            let found = search.wait(Instant::now() + REPORT_TIMEOUT).await;
            problems.extend(found.unwrap_or_default());
        }
        problems
    }

    /// May block on the metadata.
    fn find_service_problems(&self) -> MetaResult<Vec<CtlProblem>> {
        let table = self.services.table();
        let meta = self.consensus.store.meta();
        let mut problems = Vec::new();
        for record in table.services.values() {
            let name = &record.name;
            let is_busy = |(node, it): &(&NodeId, &Candidate)| {
                let holds = record.holder.is_some_and(|holder| holder.node == **node);
                !it.offer.is_ready && !holds && self.is_available(**node)
            };
            for (node, _) in record.candidates.iter().filter(is_busy) {
                let remedy = "wait; if it persists, end the processes of the service on that node";
                problems
                    .push(problem(Warning, name, "is not known to have stopped", remedy).of(*node));
            }
            if record.is_stopped {
                let remedy = format!("run dfsctl service start {name}");
                problems.push(problem(Notice, name, "stopped", remedy));
                continue;
            }
            let standbys = self.standbys(&table, record);
            let failure = failure_problem(record, &standbys);
            match record.holder {
                None if failure.as_ref().is_some_and(|it| it.severity == Critical) => {}
                None => problems.extend(waiting_problem(meta, &table, record, &standbys)?),
                Some(_) if standbys.is_empty() => {
                    let remedy = standby_remedy(&table, record);
                    problems.push(problem(Warning, name, "has no standby", remedy));
                }
                Some(_) => {}
            }
            problems.extend(failure);
            problems.extend(path_problem(&meta.read(), record)?);
        }
        Ok(problems)
    }
}

fn problem(
    severity: Severity,
    name: &str,
    text: &str,
    remedy: impl std::fmt::Display,
) -> CtlProblem {
    CtlProblem::new(severity, KIND, format!("service {name}: {text}"), remedy)
}

fn drained(table: &ServiceTable, record: &ServiceRecord) -> BTreeSet<NodeId> {
    let nodes = record.candidates.keys().copied();
    nodes.filter(|node| table.drained.contains(node)).collect()
}

/// The problem of a service that has failed lately, on some nodes or on all that could run it.
fn failure_problem(record: &ServiceRecord, standbys: &[NodeId]) -> Option<CtlProblem> {
    let failed = record.candidates.iter().filter(|(_, it)| it.failures > 0);
    let failed = BTreeSet::from_iter(failed.map(|(node, _)| *node));
    let LastFailure { node, what, .. } = record.last_failure.filter(|_| !failed.is_empty())?;
    let holder = record.holder.map(|it| it.node);
    let is_everywhere = standbys
        .iter()
        .chain(&holder)
        .all(|node| failed.contains(node));
    let (severity, text) = if is_everywhere {
        (Critical, "fails everywhere".into())
    } else {
        (Warning, format!("has failed on node {}", list(&failed)))
    };
    let name = &record.name;
    let remedy = format!(
        "correct the cause that the log of node {node} shows, then run dfsctl service start {name}"
    );
    Some(problem(
        severity,
        name,
        &format!("{text}; last on node {node}: {what}"),
        remedy,
    ))
}

/// The problem of a service that no node holds.  None if a standby is about to claim it.
fn waiting_problem(
    meta: &Meta,
    table: &ServiceTable,
    record: &ServiceRecord,
    standbys: &[NodeId],
) -> MetaResult<Option<CtlProblem>> {
    let nowhere = |cause: &str, remedy: &str| {
        Ok(Some(problem(
            Critical,
            &record.name,
            &format!("runs nowhere: {cause}"),
            remedy,
        )))
    };
    let mut first = None;
    for candidate in standbys
        .iter()
        .filter_map(|node| record.candidates.get(node))
    {
        let path = &candidate.offer.subtree;
        let Some(found) = obstacle(meta, table, record, path)? else {
            return Ok(None);
        };
        first.get_or_insert((found, String::from_utf8_lossy(path)));
    }
    match first {
        None => nowhere("no node is ready", &standby_remedy(table, record)),
        Some((Obstacle::Missing, path)) => nowhere(
            &format!("no directory is at {path}"),
            &format!(
                "create it through a mount, or with dfsctl import {}",
                shell_word(&path)
            ),
        ),
        Some((Obstacle::Locked | Obstacle::Lapsed(_), path)) => nowhere(
            &format!("a program has a lock in {path}"),
            "end the program that holds the lock: see dfsctl show locks",
        ),
        Some((Obstacle::Shared, path)) => nowhere(
            &format!("{path} overlaps the directory of another service"),
            "give each service a subtree of its own in dfsd.conf",
        ),
    }
}

/// What would give the service another standby.
fn standby_remedy(table: &ServiceTable, record: &ServiceRecord) -> String {
    let holder = record.holder.map(|it| it.node);
    let others = record
        .candidates
        .keys()
        .copied()
        .filter(|node| holder != Some(*node));
    let drained = drained(table, record);
    let away = &BTreeSet::from_iter(others) - &drained;
    if !away.is_empty() {
        format!("bring node {} back into service", list(&away))
    } else if let Some(node) = drained.first() {
        format!("after the maintenance, run dfsctl undrain {node}")
    } else {
        "add its block to dfsd.conf on another node, and run dfsctl reload there".into()
    }
}

/// The problem of a service whose directory is not at the path that a node has configured.
fn path_problem(v: &View<'_>, record: &ServiceRecord) -> MetaResult<Option<CtlProblem>> {
    let Some(own) = service::existing(v, record.dir)?.filter(|_| !record.follows_path) else {
        return Ok(None);
    };
    let name = &record.name;
    for (node, candidate) in &record.candidates {
        let path = &candidate.offer.subtree;
        let remedy = match service::at_path(v, path)? {
            Some(found) if found == own => continue,
            Some(_) => format!(
                "to switch to that path, run dfsctl service stop {name} && dfsctl service start {name}"
            ),
            None => "rename it back, or change the subtree in dfsd.conf".into(),
        };
        let path = String::from_utf8_lossy(path);
        let text = format!("its directory, inode {}, is no longer at {path}", own.ino);
        return Ok(Some(problem(Warning, name, &text, remedy).of(*node)));
    }
    Ok(None)
}
