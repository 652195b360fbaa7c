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

//! dfsctl top: has all members measure their load at the same time.  This needs no quorum.

use super::Node;
use crate::env::task::spawn;
use crate::peer::wire::PeerMsg;
use common::ctl::{CtlRep, CtlResult};
use common::fs::{FsError, InodeNo, NodeId};
use common::load::{Missing, NodeLoad, Query, Report, Row, Subject, WATCHERS_MAX};
use common::snapshot::split_ino;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The time that a peer gets beyond that of the query: for its mounts, its paths and the network.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Watchers {
    root_slots: Semaphore,
    other_slots: Semaphore,
}

impl Default for Watchers {
    fn default() -> Watchers {
        Watchers {
            root_slots: Semaphore::new(WATCHERS_MAX),
            other_slots: Semaphore::new(WATCHERS_MAX),
        }
    }
}

impl Node {
    /// The records of dfsctl top: each member in order of ID, followed by its rows.
    pub(super) async fn show_load(
        self: &Arc<Self>,
        query: Query,
        is_for_root: bool,
    ) -> Result<Vec<CtlRep>, CtlResult> {
        if !query.is_valid() {
            return Err(CtlResult::Refused(FsError::Invalid));
        }
        let mut nodes = self.consensus.peers.members();
        nodes.push(self.consensus.id());
        nodes.sort();
        let asked = nodes.iter().map(|id| self.load_of(*id, query, is_for_root));
        let reports = join_all(asked).await;
        let mut records = Vec::new();
        for (node, report) in nodes.into_iter().zip(reports) {
            let total = report.as_ref().map(|report| report.total).map_err(|e| *e);
            let mut report = report.unwrap_or_default();
            // The limits must hold whatever a peer has sent.
            report.reduce(query, is_for_root);
            records.push(CtlRep::NodeLoad(NodeLoad {
                node,
                total,
                is_partial: report.is_partial,
            }));
            let rows = report.rows.into_iter();
            records.extend(rows.map(|row| CtlRep::LoadRow(node, row)));
        }
        Ok(records)
    }

    /// Has `node`, which may be this one, measure its load for the time of `query`.
    async fn load_of(
        self: &Arc<Self>,
        node: NodeId,
        query: Query,
        is_for_root: bool,
    ) -> Result<Report, Missing> {
        if node == self.consensus.id() {
            return self.own_load(query, is_for_root).await;
        }
        let peers = &self.consensus.peers;
        let link = peers.control(node).ok().filter(|link| link.check().is_ok());
        let link = link.ok_or(Missing::NoAnswer)?;
        let request = PeerMsg::MeasureLoad { query, is_for_root };
        match link.call(request, query.length() + ANSWER_TIMEOUT).await {
            Ok(PeerMsg::Load(report)) => report,
            _ => Err(Missing::NoAnswer),
        }
    }

    /// Measures this node's load in a task of its own.  The task keeps its slot for as long as
    /// fused is counting, even if the caller is cancelled.
    pub(super) async fn own_load(
        self: &Arc<Self>,
        query: Query,
        is_for_root: bool,
    ) -> Result<Report, Missing> {
        let task = spawn(self.clone().measure_load(query, is_for_root));
        task.await.unwrap_or(Err(Missing::NoAnswer))
    }

    /// Has the mounts measure their load, and adds the paths of the inodes in the report.  Fails if
    /// too many measurements are running; root has slots of its own.
    async fn measure_load(
        self: Arc<Self>,
        query: Query,
        is_for_root: bool,
    ) -> Result<Report, Missing> {
        let slots = if is_for_root {
            &self.watchers.root_slots
        } else {
            &self.watchers.other_slots
        };
        let _slot = slots.try_acquire().map_err(|_| Missing::Busy)?;
        let mut report = self.mounts.measure_load(query).await;
        report.reduce(query, is_for_root);
        let inodes: BTreeSet<InodeNo> = report.rows.iter().filter_map(live_inode).collect();
        let store = self.consensus.store.clone();
        let paths = self.paths.find(store, inodes).await;
        for row in &mut report.rows {
            row.path = live_inode(row).and_then(|ino| paths.get(&ino).cloned());
            row.shorten_path();
        }
        Ok(report)
    }
}

/// The inode of a row.  For a file in a snapshot, it is the same file in the live tree.
fn live_inode(row: &Row) -> Option<InodeNo> {
    match row.subject {
        Subject::Inode(ino) => Some(split_ino(ino).1),
        _ => None,
    }
}
