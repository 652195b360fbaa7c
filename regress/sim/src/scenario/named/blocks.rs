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

//! Scripted tests of block repair and of dfsctl verify.

use super::Scenario;
use super::test_file::{BYTE, OFFSET, TestFile};
use super::test_file::{await_that, stop_with_uncommitted_entry, suspend_read_leases};
use crate::client::Client;
use crate::kernel::disk;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::{around, between};
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use common::checksum::{BAD, UNVERIFIED};
use common::ctl::CtlReq;
use common::fs::BLOCK;
use common::msg::{FsOp, FsRep};
use common::snapshot::{OpenSnapshot, join_ino, split_ino};
use raftd::metrics::{REPAIRS, SCRUB_BYTES, SCRUB_PASSES};
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    corrupt_block_and_checksum,
    power_loss_after_fetching_block,
    unverified_block_on_lagging_node,
    unverified_block_without_quorum,
    backup_waits_for_unverified_copy,
    scrub_across_restarts,
    verify_lost_copy,
    verify_replaying_node,
];

/// A block is repaired although its checksum is corrupt too.
fn corrupt_block_and_checksum() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let stop = cluster.inject(Down(3, Stop));
    file.corrupt_block(3);
    file.set_checksum(3, 0x1234_5678);
    cluster.heal(stop);
    file.expect_readable(3);
    cluster.finish();
}

/// A block that a resync has left to the repair does not seem corrupt after a power loss.
fn power_loss_after_fetching_block() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    file.corrupt_block(host);
    file.set_checksum(host, BAD);
    for suffix in ["", ".sums"] {
        disk::persist(host, &file.path(host, suffix));
    }
    cluster.heal(stop);
    file.expect_readable(host);
    await_that("repair", || REPAIRS.get() > 0);
    // The kernel may write the checksum file first.
    disk::persist(host, &file.path(host, ".sums"));
    cluster.heal(cluster.inject(Down(host, PowerLoss)));
    file.expect_readable(host);
    if REPAIRS.get() > 1 {
        fail!("damage: host {host}: the checksum was durable before its block");
    }
    cluster.finish();
}

/// Restarts neither keep the scrub from the end of a long file, nor make it repeat a pass.
fn scrub_across_restarts() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    (1..12).for_each(|extent| file.fill_at(extent << 20, BYTE));
    let restart = || cluster.heal(cluster.inject(Down(1, Kill)));
    let stop = cluster.inject(Down(1, Stop));
    // An extent takes a second, so no run of raftd reads the whole file.
    cluster.node(1).host.edit_conf(|conf| {
        conf.scrub_rate = 1 << 20;
        conf.scrub_interval = secs(200);
    });
    sleep(secs(200));
    // The first may be a pass that the stop has interrupted.
    let passes = SCRUB_PASSES.get();
    cluster.heal(stop);
    let run = |times| {
        for _ in 0..times {
            sleep(secs(6));
            restart();
        }
    };
    run(14);
    let count = SCRUB_PASSES.get() - passes;
    let bytes = SCRUB_BYTES.get();
    run(3);
    if !(1..=2).contains(&count) || SCRUB_BYTES.get() != bytes {
        fail!("scenario: {count} passes, or the scrub has not ended");
    }
    sleep(secs(100));
    await_that("next pass", || SCRUB_BYTES.get() > bytes);
    cluster.finish();
}

/// A node that is behind does not accept an unverified block while a peer has a copy to check it.
fn unverified_block_on_lagging_node() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let files = ["first", "second"].map(|name| TestFile::create(&cluster, name));
    let leader = cluster.leader();
    let lagging = leader % 3 + 1;
    let stop = cluster.inject(Down(lagging, Stop));
    for file in &files {
        file.corrupt_block(lagging);
        file.set_checksum(lagging, UNVERIFIED);
    }
    cluster.retry("commit", || cluster.node(leader).commit());
    cluster.inject(Reject(between(&[leader], &[lagging])));
    cluster.heal(stop);
    // The scrub finds the block in its second pass at the latest, and then the repair times out.
    sleep(secs(35));
    // Nor does it if the peer is absent for a moment when the repair is retried.
    for _ in 0..3 {
        let absence = cluster.inject(Reject(around(lagging)));
        sleep(secs(5));
        cluster.heal(absence);
        sleep(secs(18));
    }
    cluster.heal_all();
    files.iter().for_each(|file| file.expect_readable(lagging));
    cluster.finish();
}

/// A node does not accept an unverified block if a peer has a copy, but an uncommitted entry too.
fn unverified_block_without_quorum() {
    let cluster = Cluster::form(Layout::static_peers(4));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.leader();
    let [follower, third, fourth] = [0, 1, 2].map(|n| (leader + n) % 4 + 1);
    suspend_read_leases(&cluster);
    cluster.inject(Down(third, Kill));
    cluster.inject(Down(fourth, Kill));
    let stops = stop_with_uncommitted_entry(&cluster, leader, follower);
    file.corrupt_block(follower);
    file.set_checksum(follower, UNVERIFIED);
    stops.into_iter().for_each(|stop| cluster.heal(stop));
    sleep(secs(35));
    cluster.heal_all();
    file.expect_readable(follower);
    cluster.finish();
}

/// A read of a snapshot does not give up on a block that a peer has yet to verify.
fn backup_waits_for_unverified_copy() {
    let cluster = Cluster::form(Layout::static_peers(2));
    let file = TestFile::create(&cluster, "file");
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || cluster.node(1).command(take.clone()));
    let stops = [1, 2].map(|host| cluster.inject(Down(host, Stop)));
    file.set_checksum(1, UNVERIFIED);
    file.corrupt_block(2);
    file.set_checksum(2, BAD);
    stops.into_iter().for_each(|stop| cluster.heal(stop));
    cluster.retry("commit", || cluster.node(2).commit());
    let host = cluster.node(2).host.clone();
    let ino = file.ino;
    let backup = host.clone().spawn("backup", move || {
        Client::with_dfsctl(&host, secs(30), |client| {
            let call = |op| client.wait(client.start(op));
            let open = FsOp::OpenSnapshot(OpenSnapshot::Existing("backup".into()));
            let (FsRep::Snapshot(snapshot), _) = call(open)? else {
                fail!("damage: no snapshot");
            };
            let ino = join_ino(split_ino(snapshot.root).0, ino);
            let offset = OFFSET;
            let size = BLOCK as u32;
            call(FsOp::Read { ino, offset, size })
        })
    });
    match backup.join().unwrap() {
        Ok((_, data)) if data == [BYTE; BLOCK as usize] => cluster.finish(),
        other => fail!("damage: backup: {:?}", other.map(|(reply, _)| reply)),
    }
}

/// dfsctl verify reports the data of a file, and of its snapshot, that no peer can supply.
fn verify_lost_copy() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    let node = cluster.node(1);
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || node.command(take.clone()));
    let stop = cluster.inject(Down(1, Stop));
    file.corrupt_block(1);
    file.set_checksum(1, BAD);
    node.host.edit_conf(|conf| conf.scrub_rate = 0);
    cluster.heal(stop);
    cluster.retry("commit", || node.commit());
    match cluster.verify(&node) {
        Err(difference) if difference.contains("contents") => {}
        other => fail!("verify: no difference in the file: {other:?}"),
    }
    file.write();
    sleep(secs(1));
    match cluster.verify(&node) {
        Err(difference) if difference.contains("kept for a snapshot") => {}
        other => fail!("verify: no difference in the snapshot: {other:?}"),
    }
    let drop = CtlReq::DropSnapshot("backup".into());
    cluster.retry("drop", || node.command(drop.clone()));
    cluster.finish();
}

/// dfsctl verify does not report a write that a crashed node has in its files, but cannot apply
/// again for lack of a quorum.
fn verify_replaying_node() {
    let cluster = Cluster::form(Layout::static_peers(4));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.leader();
    let [follower, third, fourth] = [0, 1, 2].map(|n| (leader + n) % 4 + 1);
    // Wait for a checkpoint, or the replay would restore the block's first contents.
    sleep(secs(40));
    let lag = cluster.inject(Reject(around(follower)));
    file.fill(BYTE + 1);
    let [crash, ..] = [leader, third, fourth].map(|host| cluster.inject(Down(host, Kill)));
    sleep(secs(3));
    cluster.heal(crash);
    cluster.heal(lag);
    sleep(secs(2));
    for host in [leader, follower] {
        if cluster.verify(&cluster.node(host)).is_ok() {
            fail!("verify: host {host}: complete without two of the nodes");
        }
    }
    cluster.finish();
}
