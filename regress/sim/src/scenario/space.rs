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

//! Sets limits within reach, and checks that space never stops a node and always comes back.

use super::cluster::Cluster;
use super::node::{Attempt, Node};
use crate::intercept::Space;
use crate::kernel::disk;
use crate::random::{pick, range};
use crate::report::count;
use crate::{coverage, digests, recoverable};
use common::ctl::CtlReq;
use raftd::env::tuning::scaled;
use raftd::fs::superblock;
use std::time::Duration;

/// Sets a quota or minfree that the workload of a seed with small disks can reach.
pub fn set_limit(node: &Node) -> Attempt {
    let bytes = Some(scaled(range(64..=256) << 20));
    let req = match *pick(&[Some("/"), Some("/space"), None]) {
        Some(path) => CtlReq::SetQuota {
            path: path.into(),
            bytes,
            inodes: Some(range(20..=100)),
        },
        None => CtlReq::SetMinFree {
            bytes: bytes.map(|bytes| bytes / 2),
            inodes: Some(range(0..=20)),
        },
    };
    node.command(req).map(drop)
}

impl Cluster {
    /// Makes the disk of `node` as large as the largest, so that the file system fits on it.
    pub fn match_largest_disk(&self, node: &Node) {
        let own = disk::size(node.index());
        let sizes = self
            .select(|_| true)
            .into_iter()
            .map(|other| disk::size(other.index()));
        let largest = sizes.fold(own, |a, b| Space {
            bytes: a.bytes.max(b.bytes),
            inodes: a.inodes.max(b.inodes),
        });
        if largest != own {
            count("space: disk enlarged");
            disk::set_size(node.index(), largest);
        }
    }

    /// Fails the seed if apply has stopped on a sound disk that has always counted for the capacity.
    /// The file system may outgrow a disk that does not count, which must then be enlarged.
    pub fn check_apply(&self, node: &Node) {
        let host = node.index();
        let state = node.state();
        let was_evicted = coverage::evicted_since(Duration::ZERO).contains(&state.id);
        let was_uncounted = was_evicted || state.had_full_disk || state.had_damage;
        if was_uncounted && coverage::has_lacked_space(host) {
            self.match_largest_disk(node);
        }
        let is_explained = was_uncounted || state.had_io_error || recoverable::has_waited(host);
        if let Some(line) = coverage::apply_stop(host).filter(|_| !is_explained) {
            self.trace_status();
            fail!("space: host {host}: {line}");
        }
    }

    /// Removes all files and snapshots.  Each node must then write again, and have all space back.
    pub fn expect_space_returned(&self) {
        trace!("scenario: removing everything");
        let mut nodes = self.nodes();
        nodes.retain(|node| !node.is_witness);
        self.retry("removal", || self.workload.remove_all(&pick(&nodes).host));
        for node in &nodes {
            self.retry("write after removal", || {
                self.workload.write_and_remove(&node.host)
            });
        }
        self.retry("space", || {
            let results = Vec::from_iter(self.nodes().iter().map(|node| check_empty(node)));
            results.into_iter().collect::<Attempt>()
        });
        self.check_fatals();
    }
}

/// Ok if only the root directory is charged, and the disk has no backing or checksum file.
fn check_empty(node: &Node) -> Attempt {
    let host = node.index();
    let store = digests::store(node.index());
    if !node.host.is_ready() {
        return Err(format!("host {host}: not running"));
    }
    let totals = superblock::load(&store.meta().read()).map_err(|e| format!("host {host}: {e}"))?;
    if (totals.disk_blocks(), totals.charged_blocks()) != (1, 0) {
        return Err(format!("host {host}: still charged: {totals:?}"));
    }
    let files = disk::usage(host, "data");
    if files.is_empty() {
        return Ok(());
    }
    // The wait for the periodic checkpoint would double the cost of a seed.
    store.trigger_checkpoint();
    Err(format!("host {host}: blocks without a charge: {files:?}"))
}
