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

//! Scripted tests with a slow follower: each check of ../unequal.rs, which only some random seeds
//! reach, and the limit of the pacing.

use super::Scenario;
use super::caches::add_mount_with_timeout;
use super::mounts::call_mount;
use super::test_file::{await_that, call};
use crate::check::file::Run;
use crate::host::WRITE_MAX;
use crate::random::pick;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::{Cut, KillRaftd, Narrow, StalledDisk};
use crate::scenario::fault::{LINK_RATE_MIN, around};
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use crate::scenario::unequal::Unequal;
use crate::workload::{attr_of, create, write};
use common::conf::DEFAULTS;
use common::fs::InodeNo;
use common::lock::{LockKind, LockRange};
use common::msg::{ChannelKind, FsOp};
use common::timing::LOCK_LEASE_MIN;

pub const SCENARIOS: &[Scenario] = scenarios![
    copy_beside_slow_link,
    holder_behind_starved_link,
    holder_with_stalled_disk,
    paced_writes_do_not_time_out,
    unlock_behind_repeated_writes,
];

fn run(check: fn(&Unequal<'_>)) {
    let lease = *pick(&[LOCK_LEASE_MIN, DEFAULTS.lock_lease]);
    let cluster = Cluster::form(Layout::static_peers(3).with_lock_lease(lease));
    cluster.finish();
    let test = Unequal::begin(&cluster).expect("a spare follower");
    check(&test);
    test.end();
    cluster.expect_clean();
}

fn copy_beside_slow_link() {
    run(|test| test.copy_beside_slow_link());
}

fn holder_behind_starved_link() {
    run(|test| test.holder_behind_starved_link());
}

fn holder_with_stalled_disk() {
    run(|test| test.holder_with_stalled_disk());
}

/// At the floor of the pacing, these writes would need more than the mount's timeout.
fn paced_writes_do_not_time_out() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.finish();
    let leader = cluster.leader();
    let mount = add_mount_with_timeout(&cluster, leader, 2, secs(4));
    await_that("lease", || mount.has_lease());
    let created = call_mount(&mount, create(InodeNo::ROOT, "paced".into()));
    let ino = attr_of(created.expect("create").0).ino;
    cluster.inject(StalledDisk(leader % 3 + 1, secs(8)));
    let client = mount.clone();
    let writer = mount.host.spawn("writer", move || {
        let len = WRITE_MAX as u64;
        let send = |_| {
            let (op, data) = write(ino, Run { byte: 1, len }, 0, false, false);
            client.send(op, data, ChannelKind::Bulk)
        };
        let pending = Vec::from_iter((0..(8 << 20) / len).map(send));
        pending
            .into_iter()
            .try_for_each(|it| client.wait(it).map(drop))
    });
    if let Err(e) = writer.join().unwrap() {
        fail!("pacing: a write fails: {e:?}");
    }
    mount.release(ino);
    cluster.finish();
}

/// Writes that a mount repeats for a new raftd may have returned long ago.  So the next holder of a
/// lock must see them all, even if they are in the backlog when the lock is released.
fn unlock_behind_repeated_writes() {
    const SIZE: u64 = 10 << 20;
    let cluster = Cluster::form(Layout::static_peers(3).with_lock_lease(secs(30)));
    cluster.finish();
    let leader = cluster.leader();
    let host = leader % 3 + 1;
    let [holder, rival] =
        [host, leader].map(|at| add_mount_with_timeout(&cluster, at, 2, secs(60)));
    await_that("leases", || holder.has_lease() && rival.has_lease());
    let new = |mount, name: &str| call_mount(mount, create(InodeNo::ROOT, name.into()));
    let [locked, ino] =
        ["guard", "repeated"].map(|name| attr_of(new(&holder, name).unwrap().0).ino);
    let lookup = FsOp::Lookup {
        parent: InodeNo::ROOT,
        name: "guard".into(),
    };
    cluster.retry("lookup", || {
        call_mount(&rival, lookup.clone()).map_err(|e| format!("{e:?}"))
    });
    let lock = FsOp::Lock {
        ino: locked,
        owner: 1,
        pid: 1,
        range: LockRange::WHOLE,
        kind: LockKind::Exclusive,
        wait: false,
        dir: None,
    };
    call_mount(&holder, lock.clone()).expect("lock");

    let cut = cluster.inject(Cut(around(host)));
    let len = WRITE_MAX as u64;
    let send = |number| {
        let (op, data) = write(ino, Run { byte: 1, len }, number * len, false, false);
        holder.send(op, data, ChannelKind::Control)
    };
    let _writes = Vec::from_iter((0..SIZE / len).map(send));
    holder.unlock(locked, 1);
    cluster.inject(KillRaftd(host));
    cluster.inject(Narrow(around(host), LINK_RATE_MIN));
    cluster.heal(cut);
    cluster.retry("lock", || {
        call_mount(&rival, lock.clone()).map_err(|e| format!("{e:?}"))
    });
    let attr = call(&cluster, leader, FsOp::Getattr { ino }, Vec::new()).expect("stat");
    let size = attr_of(attr.0).size;
    if size != SIZE {
        fail!("locks: the next holder sees {size} of {SIZE} bytes");
    }
    rival.unlock(locked, 1);
    holder.release(locked);
    holder.release(ino);
    cluster.finish();
}
