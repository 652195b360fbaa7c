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

//! Scripted tests of resyncs, and of the snapshot data that a node must fetch after one.

use super::Scenario;
use super::test_file::{BYTE, TestFile, stop_with_uncommitted_entry, suspend_read_leases};
use super::test_file::{await_that, call, data_directory, schedule_resync};
use crate::coverage::damage_report;
use crate::kernel::now;
use crate::random::{chance, range};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::{FaultId, around, between, one_way};
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use common::checksum::{BAD, UNVERIFIED};
use common::ctl::CtlReq;
use common::fs::InodeNo;
use common::msg::FsOp;
use raftd::metrics::{REPAIRS, RESYNCS_SERVED};
use std::fs;
use std::thread::{scope, sleep};

pub const SCENARIOS: &[Scenario] = scenarios![
    lagging_source_without_leader,
    lagging_source_as_leader,
    unverified_sources_without_quorum,
    mismatch_on_replaying_sources,
    power_loss_after_fetching_copies,
    verify_while_fetching_copies,
    power_loss_after_repeated_resync,
    missing_file_in_repeated_resync,
    orphaned_checksum_file,
    lagging_source_after_interrupted_resync,
    lagging_source_after_power_loss,
    lagging_source_after_complete_resync,
    stalled_source,
    block_left_by_resync,
    conflict_in_compacted_log,
];

const PLACEHOLDERS: u64 = 6;

/// Stops both nodes, and schedules a resync of the leader.  The follower has not yet recorded that
/// the leader's last checkpoint is committed.
fn resync_leader(cluster: &Cluster, meanwhile: impl FnOnce()) {
    let leader = cluster.leader();
    cluster.retry("commit", || cluster.node(leader).commit());
    cluster.inject(Down(3 - leader, Kill));
    meanwhile();
    cluster.inject(Down(leader, Stop));
    schedule_resync(leader);
}

/// The source of a resync lags, and cannot be elected because its log is shorter.
fn lagging_source_without_leader() {
    let cluster = Cluster::form(Layout::static_peers(2));
    resync_leader(&cluster, || cluster.work(ms(300)));
    cluster.finish();
}

/// The source of a resync lags and leads, but cannot commit alone.
fn lagging_source_as_leader() {
    let cluster = Cluster::form(Layout::static_peers(2));
    cluster.workload.finish(&[]);
    sleep(secs(2));
    resync_leader(&cluster, || {});
    cluster.finish();
}

/// A resync that the quorum needs completes, although its sources must first verify a block, and
/// each has a log entry that cannot be committed before then.
fn unverified_sources_without_quorum() {
    resync_from_replaying_sources(|file, source| file.set_checksum(source, UNVERIFIED));
}

/// A resync does not report a block as lost because it fails its checksum on replaying sources.  It
/// may hold the write of an entry that they have not applied again.
fn mismatch_on_replaying_sources() {
    resync_from_replaying_sources(|file, source| file.corrupt_block(source));
}

/// Resyncs one of three running nodes of four, after `damage` to the other two.
fn resync_from_replaying_sources(damage: fn(&TestFile, usize)) {
    let cluster = Cluster::form(Layout::static_peers(4));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.leader();
    let [follower, resyncing, absent] = [0, 1, 2].map(|n| (leader + n) % 4 + 1);
    let lag = cluster.inject(Down(resyncing, Stop));
    file.write();
    file.expect_readable(follower);
    suspend_read_leases(&cluster);
    cluster.inject(Down(absent, Kill));
    let stops = stop_with_uncommitted_entry(&cluster, leader, follower);
    damage(&file, leader);
    damage(&file, follower);
    fs::write(file.damage(resyncing, ""), b"").expect("backing file");
    schedule_resync(resyncing);
    cluster.heal(lag);
    stops.into_iter().for_each(|stop| cluster.heal(stop));
    cluster.expect_liveness();
    if let Some(line) = damage_report(resyncing).filter(|line| line.contains("on all nodes")) {
        fail!("damage: host {resyncing}: {line}");
    }
    cluster.finish();
}

/// Snapshot data that a node has fetched after a resync do not seem corrupt after a power loss.
fn power_loss_after_fetching_copies() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let (host, slow) = resync_with_placeholders(&cluster);
    cluster.heal(slow);
    let repairs = range(1..=PLACEHOLDERS);
    await_that("repair", || REPAIRS.get() >= repairs);
    cluster.inject(Down(host, PowerLoss));
    cluster.finish();
}

/// dfsctl verify does not report the snapshot data that a node is still fetching after a resync.
fn verify_while_fetching_copies() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let (host, _) = resync_with_placeholders(&cluster);
    await_that("repair", || REPAIRS.get() > 0);
    // In this time the node raises its alarm for them.
    if chance(0.5) {
        let absence = cluster.inject(Reject(around(host)));
        sleep(secs(15));
        cluster.heal(absence);
    }
    cluster.retry("verify", || cluster.verify(&cluster.node(host % 3 + 1)));
    cluster.finish();
}

/// The files that an interrupted resync has created survive a power loss after the next one.
fn power_loss_after_repeated_resync() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    let files = ["a", "b", "c"].map(|name| TestFile::create(&cluster, name));
    schedule_resync(host);
    let slow = cluster.inject(SlowDisk(host, ms(100)));
    cluster.heal(stop);
    await_that("fetch", || files[2].path(host, "").exists());
    cluster.inject(KillRaftd(host));
    cluster.heal(slow);
    files[2].expect_readable(host);
    cluster.inject(Down(host, PowerLoss));
    cluster.finish();
}

/// The empty file that an interrupted resync has created for a missing one does not pass for data.
fn missing_file_in_repeated_resync() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    for suffix in ["", ".sums"] {
        fs::remove_file(file.damage(host, suffix)).expect("backing file");
    }
    schedule_resync(host);
    let delay = cluster.inject(Delay(around(host), ms(50)));
    cluster.heal(stop);
    await_that("fetch", || file.path(host, "").exists());
    cluster.inject(KillRaftd(host));
    cluster.heal(delay);
    file.expect_readable(host);
    if REPAIRS.get() > 0 {
        fail!("resync: complete without the missing file");
    }
    cluster.finish();
}

/// A resync removes the checksum file of a removed inode, even if its backing file is missing.
fn orphaned_checksum_file() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.leader();
    let host = leader % 3 + 1;
    let has_checksum_file = |host| file.path(host, ".sums").exists();
    let stop = cluster.inject(Down(host, Stop));
    fs::remove_file(file.damage(host, "")).expect("backing file");
    let parent = InodeNo::ROOT;
    let name = "file".into();
    call(&cluster, leader, FsOp::Unlink { parent, name }, Vec::new()).expect("unlink");
    let is_left_only_on_host = || (1..=3).all(|n| has_checksum_file(n) == (n == host));
    await_that("removal on the sources", is_left_only_on_host);
    schedule_resync(host);
    cluster.heal(stop);
    await_that("removal by the resync", || !has_checksum_file(host));
    cluster.finish();
}

/// The data that an interrupted resync has fetched do not enter an older snapshot.
fn lagging_source_after_interrupted_resync() {
    resync_again_from_lagging_source(Some(|cluster, host| {
        cluster.inject(KillRaftd(host));
    }));
}

/// Fetched data that survive a power loss during a resync do not enter an older snapshot.
fn lagging_source_after_power_loss() {
    resync_again_from_lagging_source(Some(|cluster, host| {
        cluster.heal(cluster.inject(Down(host, PowerLoss)));
    }));
}

/// The data of a complete resync do not enter an older snapshot, if the node starts another resync
/// before it has replayed the log.
fn lagging_source_after_complete_resync() {
    resync_again_from_lagging_source(None);
}

/// A node fetches a block that was overwritten after a snapshot.  It then resyncs from a peer that
/// does not know of that write.  Without `interrupt`, the first resync completes.
fn resync_again_from_lagging_source(interrupt: Option<fn(&Cluster, usize)>) {
    let cluster = Cluster::form(Layout::static_peers(5));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.node(cluster.leader());
    let [host, lagging, third, fourth] = [0, 1, 2, 3].map(|n| (leader.index() + n) % 5 + 1);
    let current = [leader.index(), third, fourth];
    let cut_off_lagging = || cluster.inject(Reject(around(lagging)));
    let stop = cluster.inject(Down(host, Stop));
    let early_lag = interrupt.is_some().then(cut_off_lagging);
    file.fill_at(0, BYTE);
    schedule_resync(host);
    let slow = cluster.inject(SlowDisk(host, ms(300)));
    cluster.heal(stop);
    await_that("resync", || RESYNCS_SERVED.get() > 0);
    suspend_read_leases(&cluster);
    let lag = early_lag.unwrap_or_else(cut_off_lagging);
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || leader.command(take.clone()));
    file.fill(BYTE + 1);
    let last_byte = || fs::read(file.path(host, "")).ok()?.pop();
    await_that("fetch", || last_byte() == Some(BYTE + 1));

    cluster.inject(Reject(between(&[host, lagging], &current)));
    let is_installed = || {
        let marker = fs::read_to_string(data_directory(host).join("resync"));
        marker.is_ok_and(|marker| marker.starts_with("upto"))
    };
    cluster.heal(slow);
    if let Some(interrupt) = interrupt {
        interrupt(&cluster, host);
    } else {
        await_that("end of the resync", is_installed);
        let stop = cluster.inject(Down(host, Stop));
        schedule_resync(host);
        cluster.heal(stop);
    }
    cluster.heal(lag);
    await_that("second resync", || RESYNCS_SERVED.get() > 1);
    sleep(secs(20));
    cluster.finish();
}

/// A resync does not wait for a peer that cannot apply entries, while another has the data.
fn stalled_source() {
    let cluster = Cluster::form(Layout::static_peers(4));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.node(cluster.leader());
    let [host, stalled @ ..] = [0, 1, 2].map(|n| (leader.index() + n) % 4 + 1);
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || leader.command(take.clone()));
    let stop = cluster.inject(Down(host, Stop));
    // The write needs space for a copy.
    for host in stalled {
        cluster.inject(FullDisk(host, 0));
    }
    file.write();
    schedule_resync(host);
    cluster.heal(stop);
    let start = now();
    file.expect_readable(host);
    if now() > start + secs(9) {
        fail!("resync: a fetch has timed out");
    }
    cluster.finish();
}

/// A block that a resync has marked, because its source was replaying, is fetched without a report.
fn block_left_by_resync() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let host = cluster.leader() % 3 + 1;
    let node = cluster.node(host);
    let stop = cluster.inject(Down(host, Stop));
    fs::write(file.path(host, ".sums"), BAD.to_be_bytes()).expect("checksum file");
    node.host.edit_conf(|conf| conf.scrub_rate = 0);
    cluster.heal(stop);
    cluster.retry("verify", || cluster.verify(&node));
    file.expect_readable(host);
    cluster.finish();
}

/// A former leader resyncs if its uncommitted entries conflict with entries that the new leader has
/// purged, even if its log has no gap.
fn conflict_in_compacted_log() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    // With a near quorum, the leader would hold the writes and join them (raft/round.rs).
    cluster.inject(Delay(one_way(&[1, 2, 3], &[1, 2, 3]), ms(1)));
    for node in cluster.nodes() {
        node.host.edit_conf(|conf| conf.log_limit = 1);
        cluster.heal(cluster.inject(Down(node.index(), Stop)));
    }
    cluster.expect_liveness();
    let former = cluster.node(cluster.leader());
    suspend_read_leases(&cluster);
    let last_shared = cluster.retry("log", || former.log()).last;
    let cut = cluster.inject(Cut(around(former.index())));
    scope(|threads| {
        for _ in 0..120 {
            threads.spawn(|| file.try_fill(former.index(), 0, BYTE));
            sleep(ms(3));
        }
    });
    let last = cluster.retry("log", || former.log()).last;
    let others = cluster.other_voters(&former);
    let absence = cluster.inject(Down(former.index(), Kill));
    cluster.heal(cut);
    cluster.retry("commit", || (0..50).try_for_each(|_| others[0].commit()));
    let leader = cluster.node(cluster.leader());
    cluster.retry("compaction", || {
        let is_compacted = leader.log()?.first > last_shared + 20;
        is_compacted.then_some(()).ok_or("the log is kept".into())
    });
    // Without a quorum, the leader cannot compact its log any further.
    let follower = 6 - former.index() - leader.index();
    cluster.inject(Down(follower, Kill));
    if cluster.retry("log", || leader.log()).committed > last {
        fail!("scenario: too few uncommitted entries");
    }
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// Overwrites the files of a snapshot during the resync of a follower, which then cannot make their
/// copies.  Returns that follower, and the fault that slows its disk.
fn resync_with_placeholders(cluster: &Cluster) -> (usize, FaultId) {
    let create = |n| TestFile::create(cluster, &format!("file{n}"));
    let stale = create(0);
    let files = Vec::from_iter((1..=PLACEHOLDERS).map(create));
    let leader = cluster.node(cluster.leader());
    let host = leader.index() % 3 + 1;
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || leader.command(take.clone()));
    let stop = cluster.inject(Down(host, Stop));
    // The fetch of this file tells the resync how new the data of its source are.
    stale.write();
    schedule_resync(host);
    let slow = cluster.inject(SlowDisk(host, ms(300)));
    cluster.heal(stop);
    await_that("resync", || RESYNCS_SERVED.get() > 0);
    files.iter().for_each(TestFile::write);
    (host, slow)
}
