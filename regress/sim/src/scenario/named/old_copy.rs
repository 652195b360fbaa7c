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

//! Scripted tests of the copy that an outdated node keeps during its resync, and of the space that
//! a resync needs.  ../../recoverable.rs checks that copy all along.

use super::Scenario;
use super::test_file::{BYTE, OFFSET, TestFile, await_that, call, schedule_resync};
use crate::host::WRITE_MAX;
use crate::kernel::disk;
use crate::random::{chance, log_uniform, millis, pick, range};
use crate::scenario::cluster::{Cluster, NAME};
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::{FaultId, around};
use crate::scenario::formation::Layout;
use crate::scenario::membership::wipe;
use crate::scenario::node::Phase;
use crate::scenario::{ms, secs};
use crate::{digests, recoverable};
use common::ctl::CtlReq;
use common::ctl::MemberRole::{self, Learner, Voter};
use common::fs::{BLOCK, InodeNo, SetAttr};
use common::msg::FsOp;
use raftd::store::reserves::Use;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};

pub const SCENARIOS: &[Scenario] = scenarios![
    recovery_during_transfer,
    recovery_during_replay,
    recovery_after_replay,
    recovery_beside_whole_copy,
    crashes_with_old_copy,
    learner_waits_for_room,
    learner_gives_up_old_copy,
    voter_without_room,
    resync_into_freed_holes,
];

/// The node that is outdated.
const HOST: usize = 3;
const FILES: usize = 8;

/// Forms a cluster of two voters and `HOST`, whose log is compacted as soon as a node is dead.
fn form(role: MemberRole) -> std::sync::Arc<Cluster> {
    let cluster = Cluster::form(Layout::tokens(2).with(role));
    cluster.workload.finish(&[]);
    for node in cluster.nodes() {
        node.host.edit_conf(|conf| conf.log_limit = 1);
        cluster.heal(cluster.inject(Down(node.index(), Stop)));
    }
    cluster.expect_members();
    cluster
}

fn take_snapshot(cluster: &Cluster, name: &str) {
    let take = CtlReq::TakeSnapshot(name.into());
    cluster.retry("snapshot", || cluster.node(1).command(take.clone()));
}

fn resize(cluster: &Cluster, ino: InodeNo, size: u64) {
    let set = SetAttr {
        size: Some(size),
        ..SetAttr::default()
    };
    let op = FsOp::Setattr {
        ino,
        set,
        early: false,
        owner: None,
    };
    let resize = || call(cluster, 1, op.clone(), Vec::new()).map_err(|e| format!("{e:?}"));
    cluster.retry("truncation", resize);
}

/// Takes `HOST` down, and changes files in every way until it needs a resync.  Returns the files
/// that are left, and the outage.
fn make_outdated(cluster: &Cluster) -> (Vec<TestFile<'_>>, FaultId) {
    let create = |n| TestFile::create(cluster, &format!("file{n}"));
    let mut files = Vec::from_iter((0..FILES).map(create));
    files[0].fill_at(0, 1);
    take_snapshot(cluster, "before");
    files[1].fill_at(0, 2);
    let removed = TestFile::create(cluster, "removed");
    let down = cluster.inject(Down(HOST, *pick(&[Stop, Kill, PowerLoss])));
    files[0].fill_at(0, 3);
    files[1].fill_at(2 * OFFSET, 4);
    resize(cluster, files[2].ino, BLOCK + 1);
    files[2].write();
    removed.fill(5);
    let parent = InodeNo::ROOT;
    let name = "removed".into();
    _ = call(cluster, 1, FsOp::Unlink { parent, name }, Vec::new());
    files.push(create(FILES));
    take_snapshot(cluster, "meanwhile");
    let last = cluster.retry("log", || cluster.node(1).log()).last;
    cluster.retry("compaction", || {
        (0..50).try_for_each(|_| cluster.node(1).commit())?;
        let first = cluster
            .node(1)
            .log()?
            .first
            .min(cluster.node(2).log()?.first);
        (first > last).then_some(()).ok_or("the log is kept".into())
    });
    (files, down)
}

fn is_marked(word: &str) -> bool {
    let marker = fs::read_to_string(disk::root(HOST).join("resync"));
    marker.is_ok_and(|marker| marker.starts_with(word))
}

/// Runs `steps` while the files are overwritten.
fn with_writer(files: &[TestFile<'_>], steps: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    scope(|threads| {
        threads.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                _ = pick(files).try_fill(1, range(0..=8) * BLOCK, range(1..=255) as u8);
                sleep(millis(20, 300));
            }
        });
        steps();
        is_done.store(true, Ordering::Relaxed);
    });
}

/// The other nodes are lost while the node fetches its files.
fn recovery_during_transfer() {
    recover_during_resync("begun");
}

/// They are lost while it installs the new metadata, replays the log, or fetches snapshot data.
fn recovery_during_replay() {
    recover_during_resync("whole");
}

/// They are lost when only a checkpoint is left to do.  The recovery must keep the new copy.
fn recovery_after_replay() {
    let cluster = form(*pick(&[Voter, Learner]));
    let (files, down) = make_outdated(&cluster);
    let node = cluster.node(HOST);
    cluster.heal(down);
    await_that("transfer", || is_marked("upto"));
    await_that("end of the replay", || digests::store(HOST).has_replayed());
    cluster.inject(StalledDisk(HOST, secs(8)));
    cluster.inject(Cut(around(HOST)));
    lose(&cluster, &[1, 2]);
    cluster.retry("recover", || node.command(CtlReq::Recover(NAME.into())));
    node.edit().votes = Some(true);
    cluster.finish();
    files[FILES].expect_readable(HOST);
}

/// A node must not go back to its old copy while another survivor has a whole one.
fn recovery_beside_whole_copy() {
    let cluster = form(Learner);
    let (files, down) = make_outdated(&cluster);
    let slow = cluster.inject(SlowDisk(HOST, ms(20)));
    let mut outages = Vec::new();
    with_writer(&files, || {
        cluster.heal(down);
        await_that("transfer", || is_marked("whole"));
        outages.extend([1, 2].map(|host| cluster.inject(Down(host, Kill))));
    });
    cluster.heal(slow);
    cluster.heal(outages[1]);
    sleep(secs(10));
    let result = cluster.node(HOST).command(CtlReq::Recover(NAME.into()));
    if !matches!(&result, Err(e) if e.contains("has a whole copy, and this node only an old one")) {
        fail!("recovery: beside a whole copy: {result:?}");
    }
    cluster.finish();
}

fn lose(cluster: &Cluster, hosts: &[usize]) {
    for lost in hosts.iter().map(|host| cluster.node(*host)) {
        wipe(&lost);
        lost.edit().phase = Phase::Removed;
    }
}

/// Loses the other nodes some time after the marker says `word`.  The recovery, through any crashes,
/// must arrive at the files that an offline export has shown.
fn recover_during_resync(word: &str) {
    let cluster = form(*pick(&[Voter, Learner]));
    let (files, down) = make_outdated(&cluster);
    let node = cluster.node(HOST);
    let slow = cluster.inject(SlowDisk(HOST, ms(20)));
    with_writer(&files, || {
        cluster.heal(down);
        await_that("resync", || is_marked(word));
        sleep(ms(log_uniform(100, 4000)));
        cluster.inject(Cut(around(HOST)));
    });
    lose(&cluster, &[1, 2]);
    if chance(0.5) {
        cluster.heal(cluster.inject(Down(HOST, PowerLoss)));
    }
    cluster.retry("recover", || node.command(CtlReq::Recover(NAME.into())));
    digests::compare();
    let exported = recoverable::read_copy(&recoverable::copy_directory(HOST));
    let (_, exported) = exported.unwrap_or_else(|e| fail!("recovery: export: {e}"));
    for _ in 0..range(0..=4) {
        sleep(ms(log_uniform(50, 8000)));
        cluster.heal(cluster.inject(Down(HOST, *pick(&[Kill, PowerLoss]))));
    }
    cluster.heal(slow);
    node.edit().votes = Some(true);
    cluster.finish();
    let store = digests::store(HOST);
    let read = |ino, len| store.read_verified(ino, 0, len).ok().flatten();
    let recovered = recoverable::hash_files(store.meta(), read).expect("files");
    let differs =
        |(ino, hash): &(&InodeNo, &Option<u64>)| hash.is_none() || exported.get(ino) != Some(hash);
    if let Some((ino, _)) = recovered.iter().find(differs) {
        fail!("recovery: inode {ino} differs from the export");
    }
    files[..FILES]
        .iter()
        .for_each(|file| file.expect_readable(HOST));
    cluster.expect_space_returned();
}

/// The old copy outlasts crashes at any step, and is then removed.
fn crashes_with_old_copy() {
    let cluster = form(*pick(&[Voter, Learner]));
    let (files, down) = make_outdated(&cluster);
    cluster.inject(SlowDisk(HOST, ms(10)));
    with_writer(&files, || {
        cluster.heal(down);
        await_that("resync", || is_marked("begun"));
        for _ in 0..12 {
            sleep(ms(log_uniform(100, 3000)));
            disk::wait_for_sync(HOST, ms(500));
            cluster.heal(cluster.inject(Down(HOST, *pick(&[Kill, PowerLoss]))));
        }
    });
    cluster.finish();
    cluster.expect_space_returned();
}

/// Leaves `HOST` the space for a resync in place, but not for an old copy.
fn leave_little_room(cluster: &Cluster) -> FaultId {
    let free = Use::Apply.floor(disk::CAPACITY as u64) + (16 << 20);
    cluster.inject(FullDisk(HOST, free))
}

/// Starts an outdated learner without room, and expects it to keep its copy.  Returns the fault.
fn start_learner_without_room(cluster: &Cluster) -> FaultId {
    let (_, down) = make_outdated(cluster);
    let full = leave_little_room(cluster);
    cluster.heal(down);
    await_that("wait for room", || recoverable::has_waited(HOST));
    sleep(secs(20));
    let alarm = cluster.node(HOST).summary().map(|summary| summary.alarm);
    if !matches!(&alarm, Ok(Some(alarm)) if alarm.contains("MB more to keep its old copy")) {
        fail!("recovery: a learner without room reports {alarm:?}");
    }
    full
}

/// A learner goes on by itself once it has the room.
fn learner_waits_for_room() {
    let cluster = form(Learner);
    cluster.heal(start_learner_without_room(&cluster));
    await_that("end of the resync", || !is_marked(""));
    cluster.finish();
}

/// It goes on without room once the administrator has given up the old copy, as the checks do.
fn learner_gives_up_old_copy() {
    let cluster = form(Learner);
    start_learner_without_room(&cluster);
    cluster.expect_members();
    cluster.finish();
    cluster.expect_space_returned();
}

/// A voter without room resyncs in place.
fn voter_without_room() {
    let cluster = form(Voter);
    let (files, down) = make_outdated(&cluster);
    leave_little_room(&cluster);
    cluster.heal(down);
    files[0].expect_readable(HOST);
    if !recoverable::findings(HOST).1 || recoverable::has_waited(HOST) {
        fail!("recovery: a voter without room has not said that it resyncs in place");
    }
    cluster.finish();
}

/// A file is filled with the space of one that has a higher number and has become a hole.
fn resync_into_freed_holes() {
    const SIZE: u64 = 4 << 20;
    let cluster = Cluster::form(Layout::static_peers(3));
    let [filled, emptied] = ["filled", "emptied"].map(|name| TestFile::create(&cluster, name));
    let fill = |file: &TestFile<'_>| {
        for offset in (0..SIZE).step_by(WRITE_MAX) {
            let write = || file.write_bytes(1, offset, vec![BYTE; WRITE_MAX]);
            cluster.retry("write", || write().map_err(|e| format!("{e:?}")));
        }
    };
    fill(&emptied);
    emptied.expect_readable(HOST);
    let stop = cluster.inject(Down(HOST, Stop));
    resize(&cluster, emptied.ino, BLOCK);
    resize(&cluster, emptied.ino, SIZE);
    fill(&filled);
    schedule_resync(HOST);
    let free = Use::Apply.floor(disk::CAPACITY as u64) + SIZE / 2;
    cluster.inject(FullDisk(HOST, free));
    cluster.heal(stop);
    filled.expect_readable(HOST);
    cluster.finish();
}
