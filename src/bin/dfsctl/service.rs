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

//! The output of show services, and the commands for services, which wait for their effect.

use crate::client::{self, Records, Reply};
use crate::json::{array, object};
use crate::output::Align::{Left, Right};
use crate::output::{Column, legend, or_dash, print, table, visible};
use crate::{audit, resolve};
use common::ctl::service::{CtlService, LastFailure, ServiceCommand, ServiceState};
use common::ctl::snapshot::Utc;
use common::ctl::{CtlReq, CtlResult};
use common::fs::NodeId;
use common::node_name::NodeNames;
use common::{fatal, fatalx};
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How often a command looks at the services, and how long raftd may take to show them.
const POLL: Duration = Duration::from_millis(50);
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// A command gives up once a service has waited for a node this long, or raftd has been silent.  It
/// has no other limit, because each service has its own for its start and stop.
const PATIENCE: Duration = Duration::from_secs(15);

const COLUMNS: &[Column<CtlService>] = &[
    ("Service", Left(12), |s| visible(&s.name)),
    ("State", Left(8), |s| s.state.to_string()),
    ("Node", Right(4), |s| or_dash(s.holder.map(|it| it.node))),
    ("Since", Left(20), |s| {
        or_dash(s.holder.map(|it| Utc(it.since)))
    }),
    ("Standbys", Left(8), |s| list(&s.standbys)),
    ("Drained", Left(7), |s| list(&s.drained)),
    ("Failure", Left(0), |s| {
        or_dash(
            s.last_failure
                .map(|it| format!("{} {}", Utc(it.time), describe(it))),
        )
    }),
];

fn list(nodes: &[NodeId]) -> String {
    let words = Vec::from_iter(nodes.iter().map(NodeId::to_string));
    or_dash((!words.is_empty()).then(|| words.join(",")))
}

fn describe(failure: LastFailure) -> String {
    format!("node {}: {}", failure.node, failure.what)
}

pub fn text(services: &[CtlService], names: Option<&NodeNames>) -> String {
    let names = names.filter(|_| !services.is_empty());
    let legend = names.and_then(|names| legend(names.0.iter()));
    table(COLUMNS, services) + &legend.map_or(String::new(), |line| line + "\n")
}

pub fn json(records: &Records) -> String {
    let names = &records.names;
    let failure = |it: LastFailure| {
        object(|o| {
            o.plain("node", it.node);
            o.plain("time", it.time);
            o.string("what", &it.what);
            o.node_name("node_name", names, Some(it.node));
        })
    };
    let service = |s: &CtlService| {
        object(|o| {
            o.string("name", &s.name);
            o.string("state", &s.state);
            o.nullable("node", s.holder.map(|it| it.node));
            o.nullable("since", s.holder.map(|it| it.since));
            o.nullable("fence", s.holder.map(|it| it.fence));
            o.plain("standbys", array(&s.standbys, NodeId::to_string));
            o.plain("drained", array(&s.drained, NodeId::to_string));
            o.plain("failures", s.failures);
            o.nullable("last_failure", s.last_failure.map(failure));
            o.node_name("node_name", names, s.holder.map(|it| it.node));
        })
    };
    object(|o| o.plain("services", array(&records.services, service))) + "\n"
}

/// Sends `req`, which is Service or Drain, and waits until the services have followed it.  An error
/// message begins with `command`.
pub fn main(req: &CtlReq, socket: &Path, command: &str) -> ExitCode {
    let mut before = resolve::show(&CtlReq::ShowServices, socket).services;
    before.retain(|service| match req {
        CtlReq::Service(name, _) => service.name == *name,
        CtlReq::Drain { node, is_drained } => *is_drained && is_on(service, *node),
        _ => false,
    });
    let path = socket.display();
    let mut connection = client::connect(socket).unwrap_or_else(|e| fatal!(e, "connect: {path}"));
    audit::claim_login(&mut connection);
    match client::request(&mut connection, req, |_| ()) {
        Ok(Reply::Result(CtlResult::Ok)) => {}
        Ok(Reply::Result(result)) => fatalx!("{command}: {result}"),
        Ok(Reply::Error(e)) => fatalx!("{command}: {e}"),
        Ok(_) => fatalx!("{path}: closed by dfsd: see the log"),
        Err(e) => fatal!(e, "{path}"),
    }
    for service in &before {
        await_effect(req, service, socket).unwrap_or_else(|e| fatalx!("{command}: {e}"));
    }
    print("ok\n");
    ExitCode::SUCCESS
}

fn is_on(service: &CtlService, node: NodeId) -> bool {
    service.holder.is_some_and(|it| it.node == node)
}

/// The present state of the services; None unless raftd answers, and is current.
fn poll(socket: &Path) -> Option<Vec<CtlService>> {
    let mut connection = client::connect(socket).ok()?;
    match client::request_within(&mut connection, &CtlReq::ShowServices, ANSWER_LIMIT)? {
        Reply::Records(records) if records.warnings.is_empty() => Some(records.services),
        _ => None,
    }
}

/// Waits until the service, which was in the state `before`, has followed `req`.
fn await_effect(req: &CtlReq, before: &CtlService, socket: &Path) -> Result<(), String> {
    let name = &before.name;
    let mut progress = Instant::now();
    while progress.elapsed() < PATIENCE {
        if let Some(services) = poll(socket) {
            let now = services.iter().find(|it| it.name == *name);
            let now = now.ok_or(format!("service {name} has been removed"))?;
            if let Some(result) = outcome(req, before, now) {
                return result;
            }
            if now.state != ServiceState::Waiting {
                progress = Instant::now();
            }
        }
        sleep(POLL);
    }
    Err(format!(
        "service {name} has not followed yet: see dfsctl health"
    ))
}

/// The result of `req` for a service, once its state `now` decides that.
fn outcome(req: &CtlReq, before: &CtlService, now: &CtlService) -> Option<Result<(), String>> {
    use ServiceState::{Running, Starting, Stopped, Stopping, Waiting};
    let name = &now.name;
    let failure = now.last_failure.filter(|_| now.failures > before.failures);
    if let Some(failure) = failure {
        let state = now.state;
        return Some(Err(format!(
            "service {name}: {}: it is now {state}",
            describe(failure)
        )));
    }
    let is_done = match (req, now.state) {
        (_, Stopping) => return None,
        (CtlReq::Service(_, ServiceCommand::Stop), state) => state == Stopped,
        (_, Waiting | Starting) => return None,
        (CtlReq::Service(_, ServiceCommand::Move(node)), _) => is_on(now, *node),
        (CtlReq::Drain { node, .. }, _) => !is_on(now, *node),
        (_, state) => state == Running,
    };
    let place = now
        .holder
        .map_or(String::new(), |it| format!(" on node {}", it.node));
    Some(is_done.ok_or(format!("service {name} is now {}{place}", now.state)))
}
