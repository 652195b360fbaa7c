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

//! Scripted tests in which OpenBSD's sync(2) waits for a mount, and so for raftd.  Most use one
//! node, which no peer can stand in for or repair.

use super::Scenario;
use super::test_file::{BYTE, OFFSET, TestFile, await_that, call, data_directory, schedule_resync};
use crate::client::Client;
use crate::host::Host;
use crate::kernel::inodes::block_sync;
use crate::kernel::{disk, process};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::around;
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use common::ctl::CtlReq;
use common::fs::{BLOCK, InodeNo};
use common::msg::{FsOp, FsRep};
use common::snapshot::{OpenSnapshot, join_ino, split_ino};
use raftd::env::file::inodes::Findings;
use raftd::env::tuning::orders_allocation;
use raftd::node::daemon::{check_store, open_store};
use raftd::store::reserves::Use;
use std::fs;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    copies_during_blocked_sync,
    log_growth_during_blocked_sync,
    restart_during_blocked_sync,
    upgrade_during_blocked_sync,
    copy_after_upgrade_during_blocked_sync,
    missing_file_during_blocked_sync,
    resync_during_blocked_sync,
    rejoin_during_blocked_sync,
    resync_from_blocked_source,
    sparse_resync_during_blocked_sync,
    full_resync_journal_during_blocked_sync,
    large_resync_during_blocked_sync,
    second_resync_during_blocked_sync,
    log_rebuild_during_blocked_sync,
    full_journal_during_blocked_sync,
    first_start_during_blocked_sync,
];

/// Apply makes more copies for a snapshot than there are spare files.  They survive power losses,
/// and their journal goes away once sync(2) returns.
fn copies_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let create = |n| TestFile::create(&cluster, &format!("file{n}"));
    let files: Vec<_> = (0..70).map(create).collect();
    take_snapshot(&cluster);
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
    await_that("removal of the journals", || !has_journal(1));
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    files[0].fill(!BYTE);
    files
        .iter()
        .for_each(|file| expect_in_snapshot(&cluster, file.ino));
    cluster.finish();
}

/// A node starts after a power loss in its first start, whichever new files fsck(8) has discarded.
fn first_start_during_blocked_sync() {
    let host = Host::new(1);
    for _ in 0..20 {
        host.wipe();
        block_sync(1, true);
        host.start();
        sleep(secs(1));
        host.power_off();
        block_sync(1, false);
        host.start();
        await_that("second start", || host.is_ready());
        host.stop();
    }
}

pub(super) fn take_snapshot(cluster: &Cluster) {
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || cluster.node(1).command(take.clone()));
    // After this checkpoint, a replay no longer rewrites the sources of the copies.
    cluster.heal(cluster.inject(Down(1, Stop)));
}

fn has_journal(host: usize) -> bool {
    let spares = fs::read_dir(data_directory(host).join("spare")).into_iter();
    let mut names = spares.flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name.to_string_lossy().starts_with("journal"))
}

pub(super) fn expect_in_snapshot(cluster: &Cluster, ino: InodeNo) {
    let host = cluster.node(1).host.clone();
    let reader = host.clone().spawn("backup", move || {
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

/// The check before a restart gives such a directory the spare file that a journal needs.
fn copy_after_upgrade_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    take_snapshot(&cluster);
    file.expect_readable(1);
    let stop = cluster.inject(Down(1, Stop));
    let dir = disk::remount(1);
    let conf = cluster.node(1).host.conf();
    let (mut ours, theirs) = UnixStream::pair().expect("socketpair");
    process::spawn(1, theirs.into(), move |_socket| {
        _ = fs::remove_dir_all(dir.join("spare"));
        check_store(&dir, &conf);
    });
    ours.read_to_end(&mut Vec::new()).expect("end of the check");
    block_sync(1, true);
    cluster.heal(stop);
    file.fill(!BYTE);
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    file.fill(!BYTE);
    expect_in_snapshot(&cluster, file.ino);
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

/// A resync completes, and its database and files survive a power loss.
fn resync_during_blocked_sync() {
    resync_after(|_, host| schedule_resync(host));
}

/// So does one whose sources cannot complete a checkpoint.
fn resync_from_blocked_source() {
    resync_after(|cluster, host| {
        (1..=3).for_each(|host| block_sync(host, true));
        TestFile::create(cluster, "unregistered");
        schedule_resync(host);
    });
}

/// The holes of a file need no space in the journal of a resync.
fn sparse_resync_during_blocked_sync() {
    resync_with_little_space(true);
}

/// The disk has space for the files of a resync, but not for their journal.  The resync is not
/// complete until sync(2) returns.
fn full_resync_journal_during_blocked_sync() {
    resync_with_little_space(false);
}

/// Resyncs a file whose blocks fit in the free space, but whose length does not.
fn resync_with_little_space(is_sparse: bool) {
    const SIZE: u64 = 4 << 20;
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    let file = TestFile::create(&cluster, "large");
    let step = if is_sparse { SIZE } else { OFFSET };
    (1..=SIZE / step).for_each(|n| file.fill_at(n * step, BYTE));
    schedule_resync(host);
    block_sync(host, true);
    let free = Use::Apply.floor(disk::CAPACITY as u64) + SIZE / 2;
    let full = cluster.inject(FullDisk(host, free));
    cluster.heal(stop);
    if !is_sparse {
        let is_copied = || fs::read(file.path(host, "")).is_ok_and(|all| all.ends_with(&[BYTE]));
        await_that("copy", is_copied);
        sleep(secs(10));
        if !orders_allocation() && !cluster.node(host).is_resyncing() {
            fail!("damage: host {host}: no wait for a full journal");
        }
        block_sync(host, false);
    }
    file.expect_readable(host);
    cluster.heal(full);
    cluster.heal(cluster.inject(Down(host, PowerLoss)));
    file.expect_readable(host);
    block_sync(host, false);
    cluster.finish();
}

/// A node completes a resync for which it must first replace its log and its database.
fn rejoin_during_blocked_sync() {
    resync_after(|cluster, host| {
        let path = data_directory(host).join("meta/data.mdb");
        let mut bytes = fs::read(&path).expect("database");
        // The page size.
        bytes[40..44].fill(0);
        fs::write(path, bytes).expect("database");
        cluster.node(host).edit().had_damage = true;
    });
}

/// Stops a follower, and creates more files than it has spares.  `cause` makes it resync.
fn resync_after(cause: fn(&Cluster, usize)) {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    let create = |n| TestFile::create(&cluster, &format!("file{n}"));
    let files: Vec<_> = (0..40).map(create).collect();
    cause(&cluster, host);
    block_sync(host, true);
    cluster.heal(stop);
    files[0].expect_readable(host);
    let read = |file: &TestFile<'_>| ["", ".sums"].map(|end| fs::read(file.path(host, end)).ok());
    let before = Vec::from_iter(files.iter().map(read));
    // No peer may repair the files before they are compared.
    let cut = cluster.inject(Cut(around(host)));
    cluster.heal(cluster.inject(Down(host, PowerLoss)));
    await_that("start", || cluster.node(host).host.is_ready());
    if !files.iter().map(read).eq(before) || cluster.node(host).is_resyncing() {
        fail!("damage: host {host}: a power loss has undone the resync");
    }
    cluster.heal(cut);
    files.iter().for_each(|file| file.expect_readable(host));
    (1..=3).for_each(|host| block_sync(host, false));
    await_that("removal of the journals", || !has_journal(host));
    cluster.finish();
}

/// A resync journals thousands of files, but not those of a batch that is registered.
fn large_resync_during_blocked_sync() {
    const FILES: u64 = 4100;
    let cluster = Cluster::form(Layout::static_peers(1));
    cluster.workload.finish(&[]);
    if orders_allocation() {
        return cluster.finish();
    }
    let stop = cluster.inject(Down(1, Stop));
    let dir = disk::remount(1);
    let conf = cluster.node(1).host.conf();
    let (mut ours, theirs) = UnixStream::pair().expect("socketpair");
    process::spawn(1, theirs.into(), move |_socket| {
        let store = open_store(&dir, &conf, 64, None);
        let data = store.data();
        let mut synced = Default::default();
        let inodes = Vec::from_iter((0..=FILES).map(|n| InodeNo((1 << 20) + n)));
        for batch in [&inodes[..1], &inodes[1..]] {
            for ino in batch {
                data.truncate(*ino, 0).expect("backing file");
            }
            data.sync_contents(&data.take_dirty(), &mut synced)
                .expect("sync");
            sleep(secs(10));
            block_sync(1, true);
        }
        data.protect(&synced).expect("journal");
        data.unlink(&inodes);
        let saved = Findings::of(&dir).expect("journal").lost_files().count();
        if saved as u64 != FILES {
            fail!("damage: {saved} files in the journal");
        }
        block_sync(1, false);
        await_that("removal of the journals", || !has_journal(1));
        std::process::exit(0);
    });
    ours.read_to_end(&mut Vec::new())
        .expect("end of the resync");
    cluster.heal(stop);
    cluster.finish();
}

/// A resync removes a file that is in the journal of an earlier one, and no start restores it.
fn second_resync_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    let [kept, removed] = ["kept", "removed"].map(|name| TestFile::create(&cluster, name));
    schedule_resync(host);
    block_sync(host, true);
    cluster.heal(stop);
    removed.expect_readable(host);

    let stop = cluster.inject(Down(host, Stop));
    let leader = cluster.leader();
    let parent = InodeNo::ROOT;
    let name = "removed".into();
    _ = call(&cluster, leader, FsOp::Unlink { parent, name }, Vec::new());
    let exists = |host| {
        ["", ".sums"]
            .iter()
            .any(|end| removed.path(host, end).exists())
    };
    await_that("removal", || !exists(leader));
    schedule_resync(host);
    cluster.heal(stop);
    kept.expect_readable(host);
    cluster.heal(cluster.inject(Down(host, PowerLoss)));
    kept.expect_readable(host);
    if exists(host) {
        fail!("damage: host {host}: a removed file was restored");
    }
    block_sync(host, false);
    cluster.finish();
}

/// A sole voter rebuilds its damaged log, and the new one survives a power loss.
fn log_rebuild_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    file.fill(!BYTE);
    let stop = cluster.inject(Down(1, Stop));
    for entry in fs::read_dir(data_directory(1).join("wal")).expect("log") {
        let path = entry.expect("log").path();
        let mut bytes = fs::read(&path).expect("segment");
        if bytes.starts_with(b"dfsdwal1") {
            bytes[0] ^= 1;
            fs::write(path, bytes).expect("segment");
        }
    }
    cluster.node(1).edit().had_damage = true;
    block_sync(1, true);
    cluster.heal(stop);
    file.write();
    await_that("rebuild", || {
        data_directory(1).join("wal.damaged.1").exists()
    });
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    file.expect_readable(1);
    block_sync(1, false);
    cluster.finish();
}

/// The disk has space for a copy, but not for its journal.  The source stays unchanged until
/// sync(2) returns, or until a replay after a power loss finds space.
fn full_journal_during_blocked_sync() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let files = ["first", "second"].map(|name| TestFile::create(&cluster, name));
    take_snapshot(&cluster);
    for (file, loses_power) in files.iter().zip([true, false]) {
        cluster.expect_liveness();
        await_that("removal of the journals", || !has_journal(1));
        let is_overwritten = || fs::read(file.path(1, "")).is_ok_and(|all| all.contains(&!BYTE));
        block_sync(1, true);
        let full = cluster.inject(FullDisk(1, 8 * BLOCK));
        _ = file.try_fill(1, OFFSET, !BYTE);
        // The reply does not wait for the copy.
        std::thread::sleep(secs(5));
        if !orders_allocation() && (is_overwritten() || !has_journal(1)) {
            fail!("damage: inode {}: no wait for a full journal", file.ino);
        }
        if !loses_power {
            block_sync(1, false);
            await_that("overwrite", is_overwritten);
        }
        let down = cluster.inject(Down(1, PowerLoss));
        cluster.heal(full);
        cluster.heal(down);
        file.fill(!BYTE);
        expect_in_snapshot(&cluster, file.ino);
        block_sync(1, false);
    }
    cluster.finish();
}
