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
use crate::env::clock::timeout;
use crate::env::task::{spawn, spawn_blocking};
use crate::fs::{dirent, inode, path};
use crate::meta::Meta;
use crate::peer::wire::PeerMsg;
use common::ctl::{CtlRep, CtlResult};
use common::fs::{FsError, InodeNo, NodeId};
use common::load::{Missing, NodeLoad, Query, Report, Row, Subject, WATCHERS_MAX};
use common::snapshot::split_ino;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};

/// The first protocol version with MeasureLoad.
const SINCE: u16 = 17;
/// After this time the rows go without paths.  The search continues, for the next query.
const PATHS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a peer gets beyond that of the query: for its mounts, its paths and the network.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const CACHED_PATHS_MAX: usize = 1000;

type Paths = BTreeMap<InodeNo, Vec<u8>>;

pub(super) struct Watchers {
    root_slots: Semaphore,
    other_slots: Semaphore,
    /// The results of earlier searches.  The lock admits one search at a time.
    paths: Arc<Mutex<Paths>>,
}

impl Default for Watchers {
    fn default() -> Watchers {
        Watchers {
            root_slots: Semaphore::new(WATCHERS_MAX),
            other_slots: Semaphore::new(WATCHERS_MAX),
            paths: Arc::default(),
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
        let (link, version) = link.zip(peers.version(node)).ok_or(Missing::NoAnswer)?;
        if version < SINCE {
            return Err(Missing::OldRelease);
        }
        let request = PeerMsg::MeasureLoad { query, is_for_root };
        match link.call(request, query.length() + ANSWER_TIMEOUT).await {
            Ok(PeerMsg::Load(report)) => report,
            _ => Err(Missing::NoAnswer),
        }
    }

    /// Measures in a task, which keeps its slot as long as fused counts, even if the watcher is gone.
    pub(super) async fn own_load(
        self: &Arc<Self>,
        query: Query,
        is_for_root: bool,
    ) -> Result<Report, Missing> {
        let task = spawn(self.clone().measure_load(query, is_for_root));
        task.await.unwrap_or(Err(Missing::NoAnswer))
    }

    async fn measure_load(
        self: Arc<Self>,
        query: Query,
        is_for_root: bool,
    ) -> Result<Report, Missing> {
        let slots = match is_for_root {
            true => &self.watchers.root_slots,
            false => &self.watchers.other_slots,
        };
        let _slot = slots.try_acquire().map_err(|_| Missing::Busy)?;
        let mut report = self.mounts.measure_load(query).await;
        report.reduce(query, is_for_root);
        let inodes: BTreeSet<InodeNo> = report.rows.iter().filter_map(live_inode).collect();
        let paths = timeout(PATHS_TIMEOUT, self.busy_paths(inodes)).await;
        let paths = paths.unwrap_or_default();
        for row in &mut report.rows {
            row.path = live_inode(row).and_then(|ino| paths.get(&ino).cloned());
            row.shorten_path();
        }
        Ok(report)
    }

    async fn busy_paths(&self, inodes: BTreeSet<InodeNo>) -> Paths {
        if inodes.is_empty() {
            return Paths::new();
        }
        let mut cache = self.watchers.paths.clone().lock_owned().await;
        let store = self.consensus.store.clone();
        let search = spawn_blocking(move || find_paths(store.meta(), inodes, &mut cache));
        search.await.unwrap_or_default()
    }
}

/// The inode of a row.  For a file in a snapshot, it is the same file in the live tree.
fn live_inode(row: &Row) -> Option<InodeNo> {
    match row.subject {
        Subject::Inode(ino) => Some(split_ino(ino).1),
        _ => None,
    }
}

/// A path for each of `inodes` that has one.  Files that `cache` lacks cost one scan of all names.
fn find_paths(meta: &Meta, inodes: BTreeSet<InodeNo>, cache: &mut Paths) -> Paths {
    let (mut found, mut files) = (Paths::new(), BTreeSet::new());
    for ino in inodes {
        let is_right = |path: &Vec<u8>| {
            dirent::walk(&meta.read(), InodeNo::ROOT, path).is_ok_and(|end| end == ino)
        };
        let cached = cache.remove(&ino).filter(is_right);
        let attr = inode::getattr(&meta.read(), ino).ok();
        let Some(attr) = attr.filter(|attr| attr.nlink > 0) else {
            continue;
        };
        if cached.is_none() && !attr.is_dir() {
            files.insert(ino);
        } else if let Some(path) = cached.or_else(|| path::of_directory(meta, ino)) {
            found.insert(ino, path);
        }
    }
    found.extend(path::of(meta, &files));
    if cache.len() + found.len() > CACHED_PATHS_MAX {
        cache.clear();
    }
    cache.extend(found.clone());
    found
}
