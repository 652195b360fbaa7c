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

//! Publishes the name of this node in the replicated state, and reads all names for dfsctl.

use super::Node;
use super::status::SHOW_TIMEOUT;
use crate::env::clock::{Instant, tick};
use crate::env::task::spawn_blocking;
use crate::fs::op::Op;
use crate::fs::{member, node_name};
use crate::meta::MetaResult;
use crate::peer::handshake::NO_NODE_ID;
use crate::raft::proposer::NO_DEADLINE;
use crate::store::fs_error;
use common::ctl::{CtlRep, CtlReq, MemberRole, describe::Flag};
use common::fs::FsError;
use common::node_name::{NodeName, NodeNames};
use std::sync::Arc;
use std::time::Duration;

/// How often the published name is checked.  A proposal of the previous raftd can still change it.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval until this node has a session, so that it has a name when its mounts serve.
const FIRST_INTERVAL: Duration = Duration::from_millis(20);
/// After this time a reply goes without names: dfsctl health must answer while the disk hangs.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

const NOT_CURRENT: &str = "this node is not current: the names of nodes may be outdated";

impl Node {
    /// Task: keeps this node's name in the replicated state equal to the configured one.
    pub(super) async fn publish_name(self: Arc<Self>) {
        let consensus = &self.consensus;
        let node = self.consensus.id();
        let mut conf = self.conf.subscribe();
        while consensus.proposer.session().is_none() {
            tick(FIRST_INTERVAL).await;
        }
        loop {
            let name = conf.borrow_and_update().name.clone();
            let published = node_name::get(&consensus.store.meta().read(), node);
            if published.is_ok_and(|old| old != name) {
                let op = Op::SetNodeName(node, name);
                // The next round repeats a proposal that has failed.
                let _ = consensus.commit(op, NO_DEADLINE).await;
            }
            tokio::select! {
                biased;
                _ = conf.changed() => {}
                () = tick(INTERVAL) => {}
            }
        }
    }

    /// The names of all nodes in the local state, with this node's own even if it is not published
    /// yet.  May block on the metadata.
    pub(super) fn names(&self) -> MetaResult<NodeNames> {
        let own = self.conf.borrow().name.clone();
        let meta = self.consensus.store.meta().read();
        let mut all = node_name::list(&meta)?;
        all.insert(self.consensus.id(), own);
        all.retain(|id, name| *id != NO_NODE_ID && !name.is_empty());
        let mut names = Vec::new();
        for (id, name) in all {
            let is_removed = member::get(&meta, id)?.is_some_and(|m| m.role == MemberRole::Removed);
            names.push(NodeName {
                id,
                name,
                is_removed,
            });
        }
        Ok(NodeNames(names))
    }

    /// The records of dfsctl show names, by which dfsctl also translates its arguments.
    pub(super) async fn show_names(&self) -> Result<Vec<CtlRep>, FsError> {
        let mut records = Vec::new();
        if self.consensus.sync(SHOW_TIMEOUT).await.is_err() {
            records.push(CtlRep::Warning(NOT_CURRENT.into()));
        }
        let names = self.names().map_err(fs_error)?;
        records.extend(names.0.into_iter().map(CtlRep::Name));
        Ok(records)
    }

    /// The records with the names of the nodes, if the reply to `req` needs them.  They are read on
    /// another thread, and omitted after `READ_TIMEOUT`, so that a hung disk blocks no reply.
    pub(super) async fn names_for(self: &Arc<Self>, req: &CtlReq) -> Vec<CtlRep> {
        if !req.has(Flag::Names) {
            return Vec::new();
        }
        let node = self.clone();
        let job = self.name_reader.join(|done| {
            spawn_blocking(move || drop(done.send(Some(node.names().unwrap_or_default()))));
        });
        let names = job
            .wait(Instant::now() + READ_TIMEOUT)
            .await
            .unwrap_or_default();
        names.0.into_iter().map(CtlRep::Name).collect()
    }
}
