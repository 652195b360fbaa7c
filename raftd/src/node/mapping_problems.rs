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

//! The problems of shared mappings, for dfsctl health: files that several mounts change without
//! write locks (mount/mapping_conflicts.rs).
//!
//! The peers report only inodes.  The node that is asked merges them and finds the paths, so that
//! each file is one problem, and no file name passes through a peer.

use super::Node;
use super::places::Places;
use super::report::REPORT_TIMEOUT;
use crate::fs::op::MASKED_SINCE;
use crate::peer::wire::{MappingWriter, PeerMsg};
use common::ctl::health::{CtlProblem, Severity::Warning};
use common::fs::{InodeNo, NodeId};
use futures_util::future::join_all;
use std::collections::BTreeMap;

fn problem((file, places): (String, String)) -> CtlProblem {
    let text = format!("mapping: changed without a write lock on {places}: {file}");
    let remedy = "stop the programs that map it, check their data, and run them all on one mount; \
                  then run dfsctl reload on those nodes";
    CtlProblem::new(Warning, "mapping", text, remedy)
}

impl Node {
    /// One problem for each file with a conflict on any node.  Only root is told the paths.
    pub(super) async fn mapping_problems(&self, is_root: bool) -> Vec<CtlProblem> {
        let peers = self.consensus.peers.members().into_iter();
        let remote = join_all(peers.map(|id| self.ask_mapping_conflicts(id))).await;
        let own = self.mounts.mapping_conflicts.list();
        let mut files = BTreeMap::<InodeNo, Places>::new();
        for (ino, writer) in remote.into_iter().flatten().flatten().chain(own) {
            let points = files.entry(ino).or_default().entry(writer.node);
            points.or_default().extend(writer.point);
        }
        let named = self.name_places(files, is_root).await;
        named.into_iter().map(problem).collect()
    }

    /// Asks peer `id` for the conflicts of its mounts; None if it does not answer, or may not know
    /// the request.
    async fn ask_mapping_conflicts(&self, id: NodeId) -> Option<Vec<(InodeNo, MappingWriter)>> {
        if self.consensus.store.cluster_version() < MASKED_SINCE {
            return None;
        }
        let link = self.consensus.peers.control(id).ok()?;
        match link.call(PeerMsg::MappingConflicts, REPORT_TIMEOUT).await {
            Ok(PeerMsg::MappingConflictsRep(conflicts)) => Some(conflicts),
            _ => None,
        }
    }
}
