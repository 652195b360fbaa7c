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

//! The margin of a restore: the space that its changes take beyond their file data.
//!
//! A new log segment lowers the capacity, and each node begins its segments at other entries.  So
//! every node whose disk counts is asked.

use super::Node;
use crate::env::task::block_in_place;
use crate::fs::capacity;
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::file_limit::BLOCKS_WITHOUT_CHECKSUM_FILE;
use crate::fs::superblock::{EXTENTS_PER_RECORD, Kept, REMOVALS_PER_RECORD};
use crate::peer::wire::PeerMsg;
use crate::space::compaction::ADVANCE_BYTES;
use crate::space::measurement::measure;
use crate::store::checkpoint::LOG_BYTES;
use common::ctl::CtlRep;
use common::ctl::margin::{Demand, Margin};
use common::fs::{BLOCK, NodeId};
use futures_util::future::join_all;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The log is compacted before it exceeds this size by a segment, unless a node is down.
const LOG_PEAK: u64 = LOG_BYTES + ADVANCE_BYTES;

/// Estimates how many metadata records (fs/superblock.rs) a restore with this `demand` adds,
/// together with the snapshot that can undo it.
fn records(demand: Demand) -> u64 {
    let blocks = demand.data / BLOCK;
    let extents = demand.files.saturating_add(demand.data / EXTENT_BYTES);
    let kept = demand.changed.saturating_sub(demand.freed);
    let parts = [
        demand.names.saturating_sub(demand.adopted),
        // The removal reserve of a new inode is as large as the versions of a changed one.
        kept.saturating_add(demand.names)
            .div_ceil(REMOVALS_PER_RECORD),
        demand.values.div_ceil(Kept::RECORD_BYTES),
        extents.div_ceil(EXTENTS_PER_RECORD),
        // Checksum files, with four bytes for each block.
        demand
            .files
            .min(demand.size / BLOCK / BLOCKS_WITHOUT_CHECKSUM_FILE),
        blocks / (BLOCK / 4),
    ];
    parts.into_iter().fold(1, u64::saturating_add)
}

/// Merges the margins of two nodes into that of the fuller one.  The growth of a node's log counts
/// only as far as it takes that node's free space below the other's.
fn combine(a: Margin, b: Margin) -> Margin {
    let free = a.free.min(b.free);
    let growth = |node: Margin| node.log.saturating_sub(node.free - free);
    let log = growth(a).max(growth(b));
    Margin { log, free, ..a }
}

impl Node {
    /// Tells dfsctl how much space a restore with this `demand` needs beyond its file data.  If it
    /// writes data, every node whose disk limits the file system is asked.
    pub(super) async fn show_margin(&self, demand: Demand) -> Vec<CtlRep> {
        let own = self.own_margin(demand);
        let nodes = capacity::counted(&self.consensus.store.meta().read()).unwrap_or_default();
        let nodes = nodes.into_iter().filter(|_| demand.data > 0);
        let margins = join_all(nodes.map(|(node, _)| self.margin_of(node, demand, own))).await;
        let all = margins.into_iter().flatten().reduce(combine);
        vec![CtlRep::Margin(all.unwrap_or(own)), CtlRep::End]
    }

    /// Asks `node` how much space the restore needs on its disk; `own` is the answer of this node.
    /// None for a peer that is down or does not answer.
    async fn margin_of(&self, node: NodeId, demand: Demand, own: Margin) -> Option<Margin> {
        let peers = &self.consensus.peers;
        if node == peers.me.node {
            return Some(own);
        }
        let is_up = self.consensus.is_up(node);
        let link = peers.control(node).ok().filter(|_| is_up)?;
        match link.call(PeerMsg::Margin(demand), ANSWER_TIMEOUT).await {
            Ok(PeerMsg::MarginRep(margin)) => Some(margin),
            _ => None,
        }
    }

    /// The space that a restore needs on this node's disk beyond its file data: for metadata and
    /// the log.  The disk is measured only if the restore writes data blocks, since only those need
    /// free bytes.
    pub(super) fn own_margin(&self, demand: Demand) -> Margin {
        let consensus = &self.consensus;
        let store = &self.consensus.store;
        let mut margin = Margin::NONE;
        margin.records = records(demand);
        if demand.data > 0 {
            let members = consensus.peers.members();
            let peak = if members.iter().all(|id| consensus.is_up(*id)) {
                LOG_PEAK
            } else {
                LOG_PEAK.max(self.log_limit.get(consensus))
            };
            let metadata = margin.records.saturating_mul(BLOCK);
            let log = store.log();
            let reserve = self.conf().reserve;
            margin.log = log.growth(demand.data.saturating_add(metadata), peak);
            let disk = block_in_place(|| measure(store, reserve, log.unallocated()));
            margin.free = disk.map_or(margin.free, |disk| disk.free.bytes);
        }
        margin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sparse_file_needs_a_checksum_file_too() {
        let of_size = |size| {
            records(Demand {
                data: 100 * BLOCK,
                files: 100,
                size: 100 * size,
                ..Demand::default()
            })
        };
        assert!(of_size(1 << 20) >= of_size(BLOCK) + 90);
    }

    #[test]
    fn a_log_first_takes_the_extra_space_of_its_node() {
        let node = |log, free| Margin {
            log,
            free,
            ..Margin::NONE
        };
        assert_eq!(combine(node(0, 5), node(8, 20)), node(0, 5));
        assert_eq!(combine(node(8, 12), node(0, 5)), node(1, 5));
        assert_eq!(combine(node(8, 5), node(16, 6)), node(15, 5));
    }
}
