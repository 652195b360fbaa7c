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

//! Scripted tests of locks whose holder has been away for longer than its lease.

use super::Scenario;
use super::caches::add_mount;
use super::mounts::call_mount;
use super::test_file::await_that;
use crate::client::{Client, Error, Reply};
use crate::random::{chance, pick};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::around;
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use crate::tuning::set_dead_after;
use crate::workload::{attr_of, create};
use common::fs::{FsError, InodeNo};
use common::lock::{LockKind, LockRange};
use common::msg::{FsOp, FsRep};
use std::sync::Arc;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    only_wanted_locks_are_lost,
    locks_outlast_an_outage_of_all_nodes,
    a_leader_without_a_quorum_expires_nothing,
];

pub const OWNER: u64 = 1;
const RANGE: LockRange = LockRange::WHOLE;
const KIND: LockKind = LockKind::Exclusive;

pub fn lock(mount: &Arc<Client>, ino: InodeNo, wait: bool) -> Reply {
    let op = FsOp::Lock {
        ino,
        owner: OWNER,
        pid: 1,
        range: RANGE,
        kind: KIND,
        wait,
        dir: None,
    };
    call_mount(mount, op)
}

fn is_locked(mount: &Arc<Client>, ino: InodeNo) -> bool {
    let op = FsOp::TestLock {
        ino,
        owner: OWNER,
        range: RANGE,
        kind: KIND,
    };
    matches!(call_mount(mount, op), Ok((FsRep::Lock(Some(_)), _)))
}

/// A holder on any node, a rival on the next, and four files that the holder has locked.
fn lock_files(cluster: &Cluster) -> (usize, [Arc<Client>; 2], [InodeNo; 4]) {
    cluster.workload.finish(&[]);
    let host = *pick(&[1, 2, 3]);
    let [holder, rival] = [host, host % 3 + 1].map(|host| add_mount(cluster, host, 2));
    await_that("leases", || holder.has_lease() && rival.has_lease());
    let files = ["idle", "asked", "awaited", "tested"].map(|name| {
        let created = call_mount(&holder, create(InodeNo::ROOT, name.into()));
        let ino = attr_of(created.expect("create").0).ino;
        let name = name.into();
        let parent = InodeNo::ROOT;
        call_mount(&rival, FsOp::Lookup { parent, name }).expect("lookup");
        lock(&holder, ino, false).expect("lock");
        ino
    });
    (host, [holder, rival], files)
}

/// The rival's requests succeed at once, also under a new leader, and the other lock stays.
fn only_wanted_locks_are_lost() {
    set_dead_after(540);
    let cluster = Cluster::form(Layout::static_peers(3));
    let (host, [holder, rival], [idle, asked, awaited, tested]) = lock_files(&cluster);
    cluster.inject(Cut(around(host)));
    sleep(secs(20));
    for victim in [host, cluster.leader()] {
        if chance(0.5) {
            cluster.inject(KillRaftd(victim));
            sleep(secs(4));
        }
    }
    await_that("lease", || rival.has_lease());
    lock(&rival, asked, false).expect("lock");
    lock(&rival, awaited, true).expect("waiting lock");
    if is_locked(&rival, tested) {
        fail!("lock: a test finds the lock of a node without a lease");
    }
    cluster.heal_all();
    await_that("lease", || holder.has_lease());
    let kept = [idle, asked, awaited, tested].map(|ino| holder.holds_lock(ino, OWNER));
    if kept != [true, false, false, false] {
        fail!("lock: kept {kept:?}");
    }
    if !matches!(
        lock(&rival, idle, false),
        Err(Error::Fs(FsError::WouldBlock))
    ) {
        fail!("lock: granted although its holder is back");
    }
    await_that("reset", || lock(&holder, tested, false).is_ok());
    for ino in [idle, asked, awaited, tested] {
        holder.unlock(ino, OWNER);
        rival.unlock(ino, OWNER);
    }
    cluster.finish();
}

fn locks_outlast_an_outage_of_all_nodes() {
    set_dead_after(540);
    let cluster = Cluster::form(Layout::static_peers(3));
    let (_, [holder, rival], files) = lock_files(&cluster);
    for host in 1..=3 {
        cluster.inject(if chance(0.5) {
            Cut(around(host))
        } else {
            Pause(host, secs(20))
        });
    }
    sleep(secs(21));
    cluster.heal_all();
    await_that("leases", || holder.has_lease() && rival.has_lease());
    for ino in files {
        if !holder.holds_lock(ino, OWNER) || !is_locked(&rival, ino) {
            fail!("lock: inode {ino}: lost although nobody wanted it");
        }
        holder.unlock(ino, OWNER);
    }
    cluster.finish();
}

/// All links are down for longer than the lease, or even than it takes to presume a node dead.
fn a_leader_without_a_quorum_expires_nothing() {
    set_dead_after(30);
    let cluster = Cluster::form(Layout::static_peers(3));
    let (_, [holder, rival], files) = lock_files(&cluster);
    for host in 1..=3 {
        cluster.inject(Cut(around(host)));
    }
    sleep(secs(*pick(&[20, 45])));
    cluster.heal_all();
    await_that("lease", || rival.has_lease());
    for _ in 0..10 {
        if !files.iter().all(|ino| is_locked(&rival, *ino)) {
            fail!("lock: lost although its holder came back with the quorum");
        }
        sleep(secs(1));
    }
    await_that("lease", || holder.has_lease());
    for ino in files {
        holder.unlock(ino, OWNER);
    }
    cluster.finish();
}
