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

//! Scripted tests in which OpenBSD's sync(2) waits for a mount, and so for raftd.  They use one
//! node, which no peer can stand in for or repair.

use super::test_file::{await_that, data_directory, TestFile, BYTE, OFFSET};
use super::Scenario;
use crate::client::Client;
use crate::kernel::inodes::block_sync;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use common::ctl::CtlReq;
use common::fs::{InodeNo, BLOCK};
use common::msg::{FsOp, FsRep};
use common::snapshot::{join_ino, split_ino, OpenSnapshot};
use std::fs;

pub const SCENARIOS: &[Scenario] = scenarios![
    copies_during_blocked_sync,
    log_growth_during_blocked_sync,
    restart_during_blocked_sync,
    upgrade_during_blocked_sync,
    missing_file_during_blocked_sync,
];

/// Apply makes more copies for a snapshot than there are spare files.  They survive power losses,
/// and their journal goes away once sync(2) returns.
fn copies_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let create = |n| TestFile::create(&cluster, &format!("file{n}"));
    let files: Vec<_> = (0..70).map(create).collect();
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || cluster.node(1).command(take.clone()));
    // After this checkpoint, a replay no longer rewrites the sources of the copies.
    cluster.heal(cluster.inject(Down(1, Stop)));
    files[0].expect_readable(1);
    block_sync(1, true);
    files.iter().for_each(|file| file.fill(!BYTE));
    for _ in 0..2 {
        cluster.heal(cluster.inject(Down(1, PowerLoss)));
        files[0].fill(!BYTE);
        files
            .iter()
            .for_each(|file| expect_in_snapshot(&cluster, file.ino));
    }
    block_sync(1, false);
    await_that("removal of the journals", || {
        let spares = fs::read_dir(data_directory(1).join("spare")).into_iter();
        let mut names = spares.flatten().flatten().map(|entry| entry.file_name());
        !names.any(|name| name.to_string_lossy().starts_with("journal"))
    });
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    files[0].fill(!BYTE);
    files
        .iter()
        .for_each(|file| expect_in_snapshot(&cluster, file.ino));
    cluster.finish();
}

fn expect_in_snapshot(cluster: &Cluster, ino: InodeNo) {
    let host = cluster.node(1).host.clone();
    let reader = host.clone().spawn("backup", move || {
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
    match reader.join().unwrap() {
        Ok((_, data)) if data == [BYTE; BLOCK as usize] => {}
        other => fail!(
            "damage: snapshot of {ino}: {:?}",
            other.map(|(_, data)| data.first().copied())
        ),
    }
}

/// The log gets new segments while no checkpoint frees any, and they survive a power loss.
fn log_growth_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    cluster.workload.finish(&[]);
    block_sync(1, true);
    let file = TestFile::create(&cluster, "file");
    (0..600).for_each(|_| file.fill(!BYTE));
    file.write();
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    file.expect_readable(1);
    block_sync(1, false);
    cluster.finish();
}

/// raftd stops, starts and replays, although it has a new backing file.
fn restart_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    cluster.workload.finish(&[]);
    block_sync(1, true);
    for (n, outage) in [Stop, Kill, PowerLoss].into_iter().enumerate() {
        let file = TestFile::create(&cluster, &format!("file{n}"));
        cluster.heal(cluster.inject(Down(1, outage)));
        file.expect_readable(1);
    }
    block_sync(1, false);
    cluster.finish();
}

/// raftd starts in the data directory of a release that kept no spare files.
fn upgrade_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    let stop = cluster.inject(Down(1, Stop));
    _ = fs::remove_dir_all(data_directory(1).join("spare"));
    block_sync(1, true);
    cluster.heal(stop);
    file.write();
    block_sync(1, false);
    cluster.finish();
}

/// Apply replaces a backing file that has disappeared.
fn missing_file_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    let stop = cluster.inject(Down(1, Stop));
    fs::remove_file(file.damage(1, "")).expect("backing file");
    block_sync(1, true);
    cluster.heal(stop);
    file.write();
    file.expect_readable(1);
    block_sync(1, false);
    cluster.finish();
}
