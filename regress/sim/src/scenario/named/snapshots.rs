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

//! Scripted tests of the space that snapshots keep.

use super::Scenario;
use super::blocked_sync::{expect_in_snapshot, take_snapshot};
use super::test_file::{BYTE, OFFSET, TestFile, await_that, call, schedule_resync};
use crate::client::{Client, Error};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::Down;
use crate::scenario::fault::Outage::{Kill, PowerLoss, Stop};
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use crate::workload::{attr_of, setattr};
use common::ctl::{CtlRep, CtlReq};
use common::fs::{FsError, InodeNo, S_IFREG, SetAttr};
use common::msg::{FsOp, FsRep};
use common::snapshot::OpenSnapshot;
use raftd::fs::extent::EXTENT_BYTES;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![interrupted_truncation, change_of_owner,];

/// raftd is killed while it makes the copies for a truncation.  They are freed, and the snapshot
/// still has the data after a power loss and an overwrite.
fn interrupted_truncation() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    (1..80).for_each(|extent| file.fill_at(extent * EXTENT_BYTES, BYTE));
    take_snapshot(&cluster);
    file.expect_readable(1);
    let before = kept_bytes(&cluster);
    let host = cluster.node(1).host.clone();
    let ino = file.ino;
    let truncation = host.clone().spawn("truncate", move || {
        let set = SetAttr {
            size: Some(OFFSET),
            ..SetAttr::default()
        };
        let early = false;
        let owner = None;
        Client::with_dfsctl(&host, secs(30), |client| {
            client.wait(client.start(FsOp::Setattr {
                ino,
                set,
                early,
                owner,
            }))
        })
    });
    await_that("copy", || kept_bytes(&cluster) > before);
    cluster.heal(cluster.inject(Down(1, Kill)));
    _ = truncation.join();
    file.expect_readable(1);
    await_that("release of the copies", || {
        sleep(secs(1));
        kept_bytes(&cluster) == before
    });
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    file.fill(!BYTE);
    expect_in_snapshot(&cluster, file.ino);
    cluster.finish();
}

/// A file is emptied and restored while a node is down.  Resync and repair find both backing files,
/// and a descriptor of the old one gets no checksums for the inode that has left it.
fn change_of_owner() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let mut file = TestFile::create(&cluster, "file");
    take_snapshot(&cluster);
    let leader = cluster.leader();
    let source = file.ino;
    let absent = leader % 3 + 1;
    let ask = |op| call(&cluster, leader, op, Vec::new()).map(|(reply, _)| reply);
    file.corrupt_block(leader);
    let down = cluster.inject(Down(absent, Stop));
    ask(setattr(source, Some(0))).expect("truncate");
    file.write();
    let outdated = FsOp::Checksums {
        ino: source,
        file: source,
        block: 0,
        count: 1,
    };
    assert_eq!(ask(outdated), Err(Error::Fs(FsError::Stale)));
    let Ok(FsRep::Snapshot(backup)) =
        ask(FsOp::OpenSnapshot(OpenSnapshot::Existing("backup".into())))
    else {
        fail!("scenario: no snapshot");
    };
    let mknod = FsOp::Mknod {
        parent: InodeNo::ROOT,
        name: "restored".into(),
        mode: S_IFREG,
        umask: 0,
        rdev: 0,
    };
    let ino = attr_of(ask(mknod).expect("mknod")).ino;
    let snapshot = backup.index;
    ask(FsOp::Adopt {
        ino,
        snapshot,
        source,
    })
    .expect("adopt");
    // The first resync fetches the new file, and the second must keep both.
    let mut down = Some(down);
    for _ in 0..2 {
        let down = down
            .take()
            .unwrap_or_else(|| cluster.inject(Down(absent, Stop)));
        schedule_resync(absent);
        cluster.heal(down);
        for (host, ino) in [(leader, ino), (absent, source), (absent, ino)] {
            file.ino = ino;
            file.expect_readable(host);
        }
    }
    file.fill(!BYTE);
    expect_in_snapshot(&cluster, source);
    cluster.finish();
}

fn kept_bytes(cluster: &Cluster) -> Option<u64> {
    let records = cluster.node(1).query(CtlReq::ShowSnapshots, secs(5));
    records.ok()?.iter().find_map(|record| match record {
        CtlRep::Snapshot(snapshot) if snapshot.name == "backup" => Some(snapshot.kept_bytes),
        _ => None,
    })
}
