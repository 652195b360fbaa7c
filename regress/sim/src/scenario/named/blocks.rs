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

//! Scripted tests that damage chosen bytes of a data directory.
//!
//! The damage is in the page cache only, so a test that causes any must not cut the power.

use super::Scenario;
use crate::client::{Client, Reply};
use crate::coverage::damage_report;
use crate::kernel::{disk, now};
use crate::random::{chance, range};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::{around, between, FaultId};
use crate::scenario::formation::Layout;
use crate::scenario::node::Attempt;
use crate::scenario::{ms, secs};
use common::checksum::{BAD, UNVERIFIED};
use common::ctl::CtlReq;
use common::fs::{InodeNo, KillPriv, BLOCK};
use common::msg::{ChannelKind, FsOp, FsRep};
use common::snapshot::{join_ino, split_ino, OpenSnapshot};
use raftd::metrics::{Number, REPAIRS, RESYNCS_SERVED};
use std::fs;
use std::path::PathBuf;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    corrupt_block_and_checksum,
    unverified_block_on_lagging_node,
    unverified_block_without_quorum,
    backup_waits_for_unverified_copy,
    lagging_source_without_leader,
    lagging_source_as_leader,
    unverified_sources_without_quorum,
    mismatch_on_replaying_sources,
    power_loss_after_fetching_copies,
    verify_while_fetching_copies,
    verify_lost_copy,
    verify_replaying_node,
];

/// The offset of the first block whose checksum is in the checksum file.
const OFFSET: u64 = 16 * BLOCK;
const BYTE: u8 = 7;
const PLACEHOLDERS: u64 = 6;

fn data_directory(host: usize) -> PathBuf {
    let prefix = format!("h{host}.");
    let mut entries = fs::read_dir(".").expect("working directory").flatten();
    let found = entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    found.expect("data directory").path()
}

/// Sends one request as dfsctl on `host`.
fn call(cluster: &Cluster, host: usize, op: FsOp, data: Vec<u8>) -> Reply {
    let host = cluster.node(host).host.clone();
    let caller = host.clone().spawn("caller", move || {
        Client::with_dfsctl(&host, secs(5), |client| {
            client.wait(client.send(op, data, ChannelKind::Control))
        })
    });
    caller.join().unwrap()
}

/// A file with one block of `BYTE` at `OFFSET`.
struct TestFile<'a> {
    cluster: &'a Cluster,
    ino: InodeNo,
}

impl<'a> TestFile<'a> {
    /// Returns when all data nodes have the file.  Ends the workload first, whose checker would
    /// find the file in a snapshot without knowing of the write.
    fn create(cluster: &'a Cluster, name: &str) -> TestFile<'a> {
        cluster.workload.finish(&[]);
        let op = FsOp::Create {
            parent: InodeNo::ROOT,
            name: name.into(),
            mode: 0o644,
            umask: 0,
            excl: true,
        };
        let ino = match call(cluster, cluster.leader(), op, Vec::new()) {
            Ok((FsRep::Entry { attr, .. } | FsRep::Opened { attr, .. }, _)) => attr.ino,
            other => fail!("damage: create: {other:?}"),
        };
        let file = TestFile { cluster, ino };
        file.write();
        for node in cluster.select(|node| !node.is_witness) {
            file.expect_readable(node.index());
        }
        file
    }

    fn write(&self) {
        self.fill(BYTE);
    }

    fn fill(&self, byte: u8) {
        let op = FsOp::Write {
            ino: self.ino,
            offset: OFFSET,
            len: BLOCK as u32,
            append: false,
            kill_priv: KillPriv::No,
            sync: true,
        };
        self.cluster.retry("write", || {
            let (host, data) = (self.cluster.leader(), vec![byte; BLOCK as usize]);
            call(self.cluster, host, op.clone(), data).map_err(|e| format!("{e:?}"))
        });
    }

    /// Reads the block, and fails the seed if it has a wrong byte.
    fn read(&self, host: usize) -> Attempt {
        let (ino, offset, size) = (self.ino, OFFSET, BLOCK as u32);
        let op = FsOp::Read { ino, offset, size };
        match call(self.cluster, host, op, Vec::new()) {
            Ok((_, data)) if data.iter().any(|byte| *byte != BYTE) => {
                fail!("damage: host {host}: inode {ino}: corrupt data returned")
            }
            Ok((_, data)) if data.len() as u64 == BLOCK => Ok(()),
            other => Err(format!("host {host}: inode {ino}: {other:?}")),
        }
    }

    fn expect_readable(&self, host: usize) {
        self.cluster.retry("read", || self.read(host));
    }

    /// The backing file or its checksum file.  The checkers then expect damage on `host`.
    fn damage(&self, host: usize, suffix: &str) -> PathBuf {
        let (node, ino) = (self.cluster.node(host), self.ino.0);
        node.edit().had_damage = true;
        node.edit().had_bit_flip = true;
        data_directory(host).join(format!("data/{:02x}/{ino:x}{suffix}", ino % 256))
    }

    fn corrupt_block(&self, host: usize) {
        let path = self.damage(host, "");
        let mut bytes = fs::read(&path).expect("backing file");
        bytes[(OFFSET + BLOCK) as usize - 1] ^= 1;
        fs::write(path, bytes).expect("backing file");
    }

    fn set_checksum(&self, host: usize, checksum: u32) {
        fs::write(self.damage(host, ".sums"), checksum.to_be_bytes()).expect("checksum file");
    }
}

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
    let (host, ino) = (cluster.node(2).host.clone(), file.ino);
    let backup = host.clone().spawn("backup", move || {
        Client::with_dfsctl(&host, secs(30), |client| {
            let call = |op| client.wait(client.start(op));
            let open = FsOp::OpenSnapshot(OpenSnapshot::Existing("backup".into()));
            let (FsRep::Snapshot(snapshot), _) = call(open)? else {
                fail!("damage: no snapshot");
            };
            let ino = join_ino(split_ino(snapshot.root).0, ino);
            let (offset, size) = (OFFSET, BLOCK as u32);
            call(FsOp::Read { ino, offset, size })
        })
    });
    match backup.join().unwrap() {
        Ok((_, data)) if data == [BYTE; BLOCK as usize] => cluster.finish(),
        other => fail!("damage: backup: {:?}", other.map(|(reply, _)| reply)),
    }
}

/// Appends an entry on a leader that has lost its quorum, and stops it and its follower.
fn stop_with_uncommitted_entry(cluster: &Cluster, leader: usize, follower: usize) -> [FaultId; 2] {
    let request = CtlReq::DropQuota("/".into());
    _ = cluster.node(leader).query(request, ms(100));
    [leader, follower].map(|host| cluster.inject(Down(host, Stop)))
}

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

/// Writes the marker that raftd leaves when it cannot continue without a corrupt record.
fn schedule_resync(host: usize) {
    disk::leave_marker(host, "resync");
    fs::write(data_directory(host).join("resync"), "begun\n").expect("marker");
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
    await_count(&REPAIRS, range(1..=PLACEHOLDERS));
    cluster.inject(Down(host, PowerLoss));
    cluster.finish();
}

/// dfsctl verify does not report the snapshot data that a node is still fetching after a resync.
fn verify_while_fetching_copies() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let (host, _) = resync_with_placeholders(&cluster);
    await_count(&REPAIRS, 1);
    // In this time the node raises its alarm for them.
    if chance(0.5) {
        let absence = cluster.inject(Reject(around(host)));
        sleep(secs(15));
        cluster.heal(absence);
    }
    cluster.retry("verify", || cluster.verify(&cluster.node(host % 3 + 1)));
    cluster.finish();
}

/// dfsctl verify reports the snapshot data that no peer can supply.
fn verify_lost_copy() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let (file, node) = (TestFile::create(&cluster, "file"), cluster.node(1));
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || node.command(take.clone()));
    let stop = cluster.inject(Down(1, Stop));
    file.corrupt_block(1);
    file.set_checksum(1, BAD);
    cluster.heal(stop);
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

/// Overwrites the files of a snapshot during the resync of a follower, which then cannot make their
/// copies.  Returns that follower, and the fault that slows its disk.
fn resync_with_placeholders(cluster: &Cluster) -> (usize, FaultId) {
    let create = |n| TestFile::create(cluster, &format!("file{n}"));
    let (stale, files) = (create(0), Vec::from_iter((1..=PLACEHOLDERS).map(create)));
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
    await_count(&RESYNCS_SERVED, 1);
    files.iter().for_each(TestFile::write);
    (host, slow)
}

/// Waits until a metric of raftd has reached `count`, polling every millisecond.
fn await_count(metric: &Number, count: u64) {
    let deadline = now() + secs(120);
    while metric.get() < count {
        if now() > deadline {
            fail!("scenario: a metric is {}, not {count}", metric.get());
        }
        sleep(ms(1));
    }
}
