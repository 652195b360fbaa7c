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

//! The directories on which two mounts hold conflicting locks, for dfsctl health.  Linux keeps such
//! locks local (mount/dir_locks.rs).
//!
//! The peers report only inodes, so no file name passes through them.  They are asked at slightly
//! different times, so two brief locks can be reported although they did not overlap.  Nothing would
//! have kept those apart either.

use super::Node;
use super::places::Places;
use super::report::REPORT_TIMEOUT;
use crate::peer::wire::{MountDirLocks, PeerMsg};
use common::ctl::health::{CtlProblem, Severity::Warning};
use common::fs::{InodeNo, NodeId};
use common::lock::LockKind;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// The first cluster version in which all members know `PeerMsg::DirLocks`.
const DIR_LOCKS_SINCE: u16 = 20;

fn problem((dir, places): (String, String)) -> CtlProblem {
    let text = format!("lock: held on {places} at once, since Linux keeps it local: {dir}");
    let remedy = "stop the programs that lock it, and check their data; \
                  then run them on one mount, or under dfsctl lock";
    CtlProblem::new(Warning, "lock", text, remedy)
}

/// The directories that several mounts have locked, at least one of them exclusively.
fn conflicts(nodes: Vec<(NodeId, Vec<MountDirLocks>)>) -> BTreeMap<InodeNo, Places> {
    let mut dirs = BTreeMap::<InodeNo, Places>::new();
    let mut exclusive = BTreeSet::new();
    for (node, mounts) in nodes {
        for MountDirLocks { point, locks } in mounts {
            for (ino, kind) in locks {
                let points = dirs.entry(ino).or_default().entry(node).or_default();
                points.insert(point.clone());
                exclusive.extend((kind == LockKind::Exclusive).then_some(ino));
            }
        }
    }
    dirs.retain(|ino, places| exclusive.contains(ino) && places.values().flatten().count() > 1);
    dirs
}

impl Node {
    pub(super) async fn dir_lock_problems(&self, is_root: bool) -> Vec<CtlProblem> {
        let peers = self.consensus.peers.members().into_iter();
        let remote = join_all(peers.map(|id| self.ask_dir_locks(id)));
        let (remote, own) = tokio::join!(remote, self.mounts.dir_locks());
        let all = remote
            .into_iter()
            .flatten()
            .chain([(self.consensus.id(), own)]);
        let named = self.name_places(conflicts(all.collect()), is_root).await;
        named.into_iter().map(problem).collect()
    }

    /// Asks peer `id` for the locks of its mounts; None if it does not answer, or may not know the
    /// request.
    async fn ask_dir_locks(&self, id: NodeId) -> Option<(NodeId, Vec<MountDirLocks>)> {
        if self.consensus.store.cluster_version() < DIR_LOCKS_SINCE {
            return None;
        }
        let link = self.consensus.peers.control(id).ok()?;
        match link.call(PeerMsg::DirLocks, REPORT_TIMEOUT).await {
            Ok(PeerMsg::DirLocksRep(mounts)) => Some((id, mounts)),
            _ => None,
        }
    }
}
