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

//! Scripted regression tests.  The seed still decides the workload, the thresholds and the order of
//! the threads.
//!
//! A script calls `Cluster::form`, then `inject`, `heal`, `work`, `expect_liveness` and the
//! procedures of ../membership.rs, and last `finish`, which heals all faults and runs all checks.

/// Pairs each function with its name.
macro_rules! scenarios {
    ($($function:ident,)+) => { &[$((stringify!($function), $function)),+] };
}

mod blocked_sync;
mod blocks;
mod cached_paths;
mod caches;
mod clocks;
mod disks;
mod early_commit;
mod fencing;
mod full_log;
mod group_commit;
mod indirect;
mod leadership;
mod locks;
mod members;
mod mounts;
mod old_copy;
mod queues;
mod read_leases;
mod resync;
mod services;
mod shared_disk;
mod snapshots;
mod test_file;
mod unequal;
mod writeback;

use super::cluster::Cluster;
use super::formation::Layout;
use super::secs;

pub type Scenario = (&'static str, fn());

pub fn all() -> Vec<Scenario> {
    let lists: &[&[Scenario]] = &[
        scenarios![three_nodes,],
        leadership::SCENARIOS,
        members::SCENARIOS,
        mounts::SCENARIOS,
        locks::SCENARIOS,
        fencing::SCENARIOS,
        services::SCENARIOS,
        caches::SCENARIOS,
        cached_paths::SCENARIOS,
        read_leases::SCENARIOS,
        read_leases::moves::SCENARIOS,
        read_leases::pages::SCENARIOS,
        clocks::SCENARIOS,
        group_commit::SCENARIOS,
        early_commit::SCENARIOS,
        disks::SCENARIOS,
        full_log::SCENARIOS,
        shared_disk::SCENARIOS,
        blocked_sync::SCENARIOS,
        blocks::SCENARIOS,
        indirect::SCENARIOS,
        queues::SCENARIOS,
        resync::SCENARIOS,
        old_copy::SCENARIOS,
        snapshots::SCENARIOS,
        unequal::SCENARIOS,
        writeback::SCENARIOS,
    ];
    lists.concat()
}

/// Such disks also come with fewer checkpoints, and so with longer replays.
pub fn needs_small_disks(name: &str) -> bool {
    let mut small = full_log::SCENARIOS.iter().chain(shared_disk::SCENARIOS);
    name == "damaged_records_of_founder" || small.any(|named| named.0 == name)
}

/// raftd measures the uncommitted part of its log in that cache.
pub fn needs_whole_log_cache(name: &str) -> bool {
    name == "early_commit_behind_backlog"
}

/// Whether the scenario needs indirect writes, which otherwise only some seeds have.
pub fn needs_indirect_writes(name: &str) -> bool {
    indirect::SCENARIOS.iter().any(|named| named.0 == name)
}

/// No faults; measures the speed of the simulator.
fn three_nodes() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.work(secs(60));
    cluster.finish();
}
