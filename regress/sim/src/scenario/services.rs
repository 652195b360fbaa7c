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

//! The administrator's commands for services, and the check that each runs once the faults are healed.

use super::choose;
use super::cluster::Cluster;
use super::node::{Attempt, Node};
use crate::host::Holding;
use crate::random::{chance, millis, pick};
use common::ctl::service::{CtlService, ServiceCommand, ServiceState};
use common::ctl::{CtlRep, CtlReq};
use std::sync::Arc;
use std::thread::sleep;

impl Node {
    /// The record of dfsctl show services; an error unless this node is current.
    pub fn service(&self, name: &str) -> Attempt<CtlService> {
        for reply in self.query(CtlReq::ShowServices, super::secs(5))? {
            match reply {
                CtlRep::Warning(text) => return Err(text),
                CtlRep::Service(service) if service.name == name => return Ok(service),
                _ => {}
            }
        }
        Err(format!("host {}: no service {name}", self.index()))
    }

    pub fn command_service(&self, name: &str, command: ServiceCommand) -> Attempt {
        let request = CtlReq::Service(name.into(), command);
        self.command(request).map(drop)
    }

    pub fn drain(&self, target: &Node, is_drained: bool) -> Attempt {
        let node = target.state().id;
        self.command(CtlReq::Drain { node, is_drained }).map(drop)
    }
}

impl Cluster {
    pub fn service_names(&self) -> &'static [&'static str] {
        self.workload.services.names
    }

    /// The host that holds a random service, if any does.
    pub fn any_service_holder(&self) -> Option<usize> {
        let holdings = self
            .service_names()
            .iter()
            .map(|name| Holding::current(name));
        choose(holdings.flatten()).map(|holding| holding.host.index)
    }

    /// Waits until the service runs, and its program has read the volume.  The administrator helps
    /// only against what a command has caused: a stop, and drains of all nodes.
    pub fn expect_running(&self, name: &str) -> Arc<Holding> {
        self.retry(&format!("service {name}"), || {
            let node = self.any_member()?;
            let service = node.service(name)?;
            let mut candidates = self.nodes();
            candidates.retain(|it| !it.is_witness);
            let is_drained = |it: &Arc<Node>| service.drained.contains(&it.state().id);
            if service.state == ServiceState::Stopped {
                node.command_service(name, ServiceCommand::Start)?;
            } else if !service.drained.is_empty() && candidates.iter().all(is_drained) {
                node.drain(&pick(&candidates).clone(), false)?;
            }
            let fence = service.holder.map(|holder| holder.fence);
            let runs = |it: &Arc<Holding>| {
                service.state == ServiceState::Running
                    && fence == Some(it.fence)
                    && (it.state().has_read || self.workload.is_stopped())
            };
            let holding = Holding::current(name).filter(runs);
            holding.ok_or(format!("{service:?}"))
        })
    }

    /// Expects that each service runs, and then stops it for the rest of the run.
    pub fn finish_services(&self) {
        for name in self.service_names() {
            self.expect_running(name);
        }
        for name in self.service_names() {
            self.retry(&format!("stop of service {name}"), || {
                let node = self.any_member()?;
                let service = node.service(name)?;
                match service.state {
                    ServiceState::Stopped => return Ok(()),
                    ServiceState::Stopping => {}
                    _ => node.command_service(name, ServiceCommand::Stop)?,
                }
                Err(format!("{service:?}"))
            });
            if let Some(holding) = Holding::current(name) {
                fail!(
                    "service {name}: stopped, but runs on h{}",
                    holding.host.index
                );
            }
        }
    }
}

pub fn show(_: &Cluster, node: &Node) -> Attempt {
    let request = pick(&[
        CtlReq::ShowServices,
        CtlReq::ShowHealth,
        CtlReq::ShowMetrics,
    ])
    .clone();
    node.command(request).map(drop)
}

pub fn stop_and_start(cluster: &Cluster, node: &Node) -> Attempt {
    let name = pick(cluster.service_names());
    _ = node.command_service(name, ServiceCommand::Stop);
    sleep(millis(1, 2000));
    node.command_service(name, ServiceCommand::Start)
}

pub fn move_service(cluster: &Cluster, node: &Node) -> Attempt {
    let to = pick(&cluster.nodes()).state().id;
    node.command_service(pick(cluster.service_names()), ServiceCommand::Move(to))
}

/// Drains a node, mostly a holder, and sometimes leaves it drained.
pub fn drain(cluster: &Cluster, node: &Node) -> Attempt {
    let holder = cluster.any_service_holder().filter(|_| chance(0.7));
    let target = cluster.node(holder.unwrap_or(node.index()));
    node.drain(&target, true)?;
    sleep(millis(1, 2000));
    if chance(0.7) {
        node.drain(&target, false)?;
    }
    Ok(())
}
