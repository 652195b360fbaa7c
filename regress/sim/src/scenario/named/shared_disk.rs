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

//! Scripted tests of small disks that other programs use too.

use super::test_file::{await_that, call, TestFile};
use super::Scenario;
use crate::client::Error;
use crate::digests;
use crate::host::WRITE_MAX;
use crate::intercept::Space;
use crate::kernel::disk;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::Down;
use crate::scenario::fault::Outage::{Kill, PowerLoss, Stop};
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use common::fs::{Fallocate, FallocateMode, FsError, InodeNo, KillPriv, BLOCK};
use common::msg::FsOp;
use raftd::env::tuning::scaled;
use raftd::fs::capacity::has_disk_pressure;
use raftd::store::reserves::{self, Use, PRESSURE_ENDS};
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    preallocation_on_shared_disk,
    preallocation_in_punched_file,
    pressure_during_removals,
    pressure_during_large_removals,
    pressure_after_power_loss,
];

/// Gives the hosts large disks of one size, of which other programs leave `free` bytes.
fn share_disks(free: u64) {
    let Space { bytes, inodes } = disk::size(1);
    let (bytes, inodes) = (20 * bytes, 20 * inodes);
    for host in 1..=3 {
        disk::set_size(host, Space { bytes, inodes });
        disk::set_free(host, Some(free));
    }
    sleep(secs(3));
}

fn least_free() -> u64 {
    (1..=3).map(|host| disk::free(host).bytes).min().unwrap()
}

fn fallocate(cluster: &Cluster, ino: InodeNo, how: FallocateMode, offset: u64, len: u64) {
    let what = Fallocate {
        how,
        offset,
        len,
        keep_size: how == FallocateMode::Punch || crate::random::chance(0.5),
        kill_priv: KillPriv::No,
    };
    call(cluster, 1, FsOp::Fallocate { ino, what }, Vec::new()).expect("fallocate");
}

fn preallocated<'a>(cluster: &'a Cluster, name: &str, len: u64) -> TestFile<'a> {
    let file = TestFile::create_unwritten(cluster, name);
    fallocate(cluster, file.ino, FallocateMode::Reserve, 0, len);
    file
}

fn write_range(cluster: &Cluster, file: &TestFile, from: u64, to: u64) {
    for offset in (from..to - WRITE_MAX as u64).step_by(WRITE_MAX) {
        let write = || file.write_max(offset).map_err(|e| format!("{e:?}"));
        cluster.retry("write", write);
    }
}

fn unlink(cluster: &Cluster, name: &str) {
    let (parent, name) = (InodeNo::ROOT, name.into());
    call(cluster, 1, FsOp::Unlink { parent, name }, Vec::new()).expect("unlink");
}

/// Preallocated space is not given to other files, even where it is a hole, as on OpenBSD.
fn preallocation_on_shared_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let (filler, len) = (TestFile::create(&cluster, "filler"), least_free());
    share_disks(3 * len);
    let reserved = preallocated(&cluster, "reserved", len);
    sleep(secs(40));
    cluster.heal(cluster.inject(Down(2, Kill)));
    filler.fill_file_system();
    write_range(&cluster, &reserved, 0, len);
    cluster.nodes().iter().for_each(|n| cluster.check_apply(n));
    (1..=3).for_each(|host| disk::set_free(host, None));
    cluster.finish();
}

/// Punched blocks, which OpenBSD does not free, do not pass for the preallocated space of their file.
fn preallocation_in_punched_file() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let (filler, len) = (TestFile::create(&cluster, "filler"), least_free());
    share_disks(4 * len);
    let file = TestFile::create_unwritten(&cluster, "punched");
    write_range(&cluster, &file, 0, len);
    fallocate(&cluster, file.ino, FallocateMode::Punch, 0, len / 2);
    fallocate(&cluster, file.ino, FallocateMode::Reserve, len, len);
    fallocate(&cluster, file.ino, FallocateMode::Punch, len / 2, len / 2);
    sleep(secs(40));
    filler.fill_file_system();
    // The smallest capacity counts, so a node that is not restarted would mask a wrong recount.
    (1..=3).for_each(|host| cluster.heal(cluster.inject(Down(host, Stop))));
    sleep(secs(40));
    filler.fill_file_system();
    write_range(&cluster, &file, len, 2 * len);
    cluster.nodes().iter().for_each(|n| cluster.check_apply(n));
    (1..=3).for_each(|host| disk::set_free(host, None));
    cluster.finish();
}

/// Lets another program take all but a little of the disk of host 3.
fn nearly_fill(cluster: &Cluster) {
    cluster.node(3).edit().had_full_disk = true;
    disk::set_free(3, Some(2 * Use::Apply.floor(disk::size(3).bytes)));
}

fn replace_small_file(cluster: &Cluster) -> Result<(), Error> {
    let file = TestFile::create_unwritten(cluster, "file");
    let result = file.write_bytes(1, 0, vec![1; BLOCK as usize]);
    unlink(cluster, "file");
    sleep(ms(50));
    result
}

/// Host 3 must report disk pressure, and no write may fail.  `step` precedes each write.
fn expect_pressure(cluster: &Cluster, step: impl Fn()) {
    let refused = (0..200).filter(|_| {
        step();
        replace_small_file(cluster) == Err(Error::Fs(FsError::NoSpace))
    });
    let (refused, id) = (refused.count(), cluster.node(3).state().id);
    if refused > 0 {
        fail!("space: {refused} writes refused");
    }
    await_that("disk pressure", || {
        has_disk_pressure(&digests::store(1).meta().read(), id).unwrap()
    });
    (1..=3).for_each(|host| disk::set_free(host, None));
}

/// Another program nearly fills one disk while files are removed without a pause.
fn pressure_during_removals() {
    let cluster = Cluster::form(Layout::static_peers(3));
    (0..50).for_each(|_| replace_small_file(&cluster).expect("write"));
    nearly_fill(&cluster);
    expect_pressure(&cluster, || {});
    cluster.finish();
}

/// Another program takes the last space for files, which is less than what awaits a checkpoint.
fn pressure_during_large_removals() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    share_disks(scaled(8 << 30));
    let (all, len) = (disk::size(3).bytes, scaled(PRESSURE_ENDS));
    let reserve = reserves::reserve(0, all);
    let floor = Use::FileData { reserve }.floor(all);
    disk::set_free(3, Some(floor + 2 * len));
    sleep(secs(40));
    disk::set_free(3, Some(floor));
    expect_pressure(&cluster, || {
        preallocated(&cluster, "large", len / 2);
        unlink(&cluster, "large");
        sleep(ms(100));
    });
    cluster.finish();
}

/// The disk is nearly filled while its node is down, soon after the file system has grown.
fn pressure_after_power_loss() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    share_disks(scaled(8 << 30));
    preallocated(&cluster, "large", scaled(7 << 30));
    sleep(secs(3));
    let outage = cluster.inject(Down(3, PowerLoss));
    nearly_fill(&cluster);
    cluster.heal(outage);
    expect_pressure(&cluster, || {});
    cluster.finish();
}
