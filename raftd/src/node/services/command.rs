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

//! Serves dfsctl service and dfsctl drain.  A command only changes the replicated record, which the
//! nodes then follow, so these refuse what would leave a service without a node.

use crate::fs::op::Op;
use crate::fs::service::{ServiceOp, ServiceRecord, ServiceTable};
use crate::node::Node;
use crate::node::status::QUOTA_TIMEOUT;
use common::ctl::service::ServiceCommand;
use common::fs::NodeId;
use std::sync::Arc;

impl Node {
    pub(in crate::node) async fn command_service(
        &self,
        name: String,
        command: ServiceCommand,
    ) -> Result<(), String> {
        let table = self.current_services().await?;
        let (_, record) = table
            .find(&name)
            .ok_or("no such service: see dfsctl show services")?;
        if let ServiceCommand::Move(to) = command {
            self.check_move(&table, record, to)?;
        }
        let op = Op::Service(name, ServiceOp::Command(command));
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        done.map_err(|e| e.to_string())
    }

    fn check_move(
        &self,
        table: &ServiceTable,
        record: &ServiceRecord,
        to: NodeId,
    ) -> Result<(), String> {
        let holds = record.holder.is_some_and(|it| it.node == to);
        let obstacle = if record.is_stopped {
            format!("it is stopped: run dfsctl service start {}", record.name)
        } else if !record.candidates.contains_key(&to) {
            format!("node {to} does not have this service in its dfsd.conf")
        } else if table.drained.contains(&to) {
            format!("node {to} is drained: run dfsctl undrain {to}")
        } else if !holds && !self.standbys(table, record).contains(&to) {
            format!("node {to} is not ready: see dfsctl health")
        } else {
            return Ok(());
        };
        Err(obstacle)
    }

    pub(in crate::node) async fn drain(
        &self,
        node: NodeId,
        is_drained: bool,
    ) -> Result<(), String> {
        let table = self.current_services().await?;
        if node != self.consensus.id() && !self.consensus.peers.knows(node) {
            return Err("no such node: see dfsctl show peers".into());
        }
        let needs_it = |record: &&ServiceRecord| {
            let holds = record.holder.is_some_and(|it| it.node == node);
            holds && !record.is_stopped && self.standbys(&table, record).is_empty()
        };
        if let Some(ServiceRecord { name, .. }) = table
            .services
            .values()
            .find(needs_it)
            .filter(|_| is_drained)
        {
            return Err(format!(
                "service {name} has no standby: provide one, or run dfsctl service stop {name}"
            ));
        }
        let op = Op::Drain { node, is_drained };
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        done.map_err(|e| e.to_string())
    }

    /// The services after a read barrier.
    async fn current_services(&self) -> Result<Arc<ServiceTable>, String> {
        let synced = self.consensus.sync(QUOTA_TIMEOUT).await;
        synced.map_err(|e| e.to_string())?;
        if !self.has_services() {
            return Err("services need this release on all nodes: see dfsctl show cluster".into());
        }
        Ok(self.services.table())
    }
}
