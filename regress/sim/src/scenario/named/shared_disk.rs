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

//! Scripted tests of preallocation on small disks, and of disks that other programs use too.

use super::Scenario;
use super::test_file::{TestFile, await_that, call, schedule_resync};
use crate::client::Error;
use crate::digests;
use crate::host::WRITE_MAX;
use crate::intercept::Space;
use crate::kernel::disk::{self, FileSet};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::{Down, SlowFiles};
use crate::scenario::fault::Outage::{Kill, PowerLoss, Stop};
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use common::fs::{BLOCK, Fallocate, FallocateMode, FsError, InodeNo, KillPriv, SetAttr};
use common::msg::FsOp;
use raftd::env::tuning::{orders_allocation, scaled};
use raftd::fs::capacity::has_disk_pressure;
use raftd::fs::extent::EXTENT_BYTES;
use raftd::fs::superblock;
use raftd::store::reserves::{self, PRESSURE_ENDS, Use};
use std::ops::Range;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    preallocation_on_shared_disk,
    preallocation_in_punched_file,
    replay_of_preallocations,
    replay_of_released_preallocations,
    preallocation_across_resync,
    preallocation_of_space_that_a_resync_frees,
    pressure_during_removals,
    pressure_during_large_removals,
    pressure_after_power_loss,
];

/// Gives the hosts large disks of one size, of which other programs leave `free` bytes.
fn share_disks(free: u64) {
    let Space { bytes, inodes } = disk::size(1);
    let bytes = 20 * bytes;
    let inodes = 20 * inodes;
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
    let keep_size = how == FallocateMode::Punch || crate::random::chance(0.5);
    fallocate_with(cluster, ino, how, offset..offset + len, keep_size);
}

fn fallocate_with(
    cluster: &Cluster,
    ino: InodeNo,
    how: FallocateMode,
    bytes: Range<u64>,
    keep_size: bool,
) {
    let what = Fallocate {
        how,
        offset: bytes.start,
        len: bytes.end - bytes.start,
        keep_size,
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

fn truncate(cluster: &Cluster, ino: InodeNo, size: u64) {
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
    call(cluster, 1, op, Vec::new()).expect("truncate");
}

fn unlink(cluster: &Cluster, name: &str) {
    let parent = InodeNo::ROOT;
    let name = name.into();
    call(cluster, 1, FsOp::Unlink { parent, name }, Vec::new()).expect("unlink");
}

/// Preallocated space is not given to other files, even where it is a hole, as on OpenBSD.
fn preallocation_on_shared_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let filler = TestFile::create(&cluster, "filler");
    let len = least_free();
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
    let filler = TestFile::create(&cluster, "filler");
    let len = least_free();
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

/// A replay does not wait for the space of preallocations that the files already have.
fn replay_of_preallocations() {
    replay_preallocations(|_, _, _| {});
}

/// Nor does each of them wait if another file has since taken that space.
fn replay_of_released_preallocations() {
    replay_preallocations(|cluster, ino, len| {
        truncate(cluster, ino, 0);
        preallocated(cluster, "other", len);
    });
}

/// Makes host 3 the one with the smallest disk, and returns most of the file system's free space.
fn fillable_bytes() -> u64 {
    let size = disk::size(3);
    for host in [1, 2] {
        let bytes = 10 * size.bytes;
        disk::set_size(host, Space { bytes, ..size });
    }
    // Await a checkpoint, because a replay of a file's creation would empty it.
    sleep(secs(40));
    let totals = superblock::load(&digests::store(1).meta().read()).unwrap();
    let free = totals.capacity.unwrap().bytes - totals.disk_blocks() * BLOCK;
    free - scaled(PRESSURE_ENDS) / 2
}

/// Preallocates most of the file system in steps, calls `then` with that file and the length, and
/// kills host 3.
fn replay_preallocations(then: fn(&Cluster, InodeNo, u64)) {
    const STEPS: u64 = 40;
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let step = fillable_bytes() / STEPS;
    for n in 0..STEPS {
        // A replayed change of the size would free the later steps.
        let bytes = n * step..(n + 1) * step;
        fallocate_with(&cluster, file.ino, FallocateMode::Reserve, bytes, true);
    }
    then(&cluster, file.ino, STEPS * step);
    sleep(ms(300));
    // The replay must queue its jobs faster than they run.
    let slow = cluster.inject(SlowFiles(3, FileSet(u64::MAX), ms(200)));
    cluster.heal(cluster.inject(Down(3, Kill)));
    sleep(secs(1));
    cluster.heal(slow);
    cluster.expect_liveness();
    cluster.finish();
}

/// After a resync, the files have the space that they are charged for, also beyond their ends.
/// Any more would look like the space of other programs.
fn preallocation_across_resync() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let reserve = |ino, bytes, keep_size| {
        fallocate_with(&cluster, ino, FallocateMode::Reserve, bytes, keep_size)
    };
    let files = ["reserved", "grown", "sparse", "kept"]
        .map(|name| TestFile::create_unwritten(&cluster, name));
    let [reserved, grown, sparse, kept] = &files;
    reserve(grown.ino, 0..16 * BLOCK, true);
    reserve(sparse.ino, 0..8 * BLOCK, false);
    reserve(kept.ino, 0..4 * BLOCK, true);
    sleep(secs(3));

    let outage = cluster.inject(Down(3, Stop));
    reserve(reserved.ino, 0..4 * BLOCK, true);
    reserve(reserved.ino, EXTENT_BYTES..EXTENT_BYTES + 4 * BLOCK, true);
    for file in [grown, sparse] {
        truncate(&cluster, file.ino, 0);
        file.write_bytes(1, 0, vec![1; BLOCK as usize])
            .expect("write");
    }
    truncate(&cluster, sparse.ino, 4 * BLOCK + 1);
    schedule_resync(3);
    cluster.heal(outage);
    expect_space_of_host_1(&cluster, &files);
    cluster.finish();
}

/// A resync preallocates with the space that it frees in a file with a higher inode number.
fn preallocation_of_space_that_a_resync_frees() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let files = ["reserved", "punched"].map(|name| TestFile::create_unwritten(&cluster, name));
    let [reserved, punched] = &files;
    let bytes = 0..fillable_bytes() / BLOCK * BLOCK;
    let change = |ino, how, keep_size| fallocate_with(&cluster, ino, how, bytes.clone(), keep_size);
    change(punched.ino, FallocateMode::Reserve, false);
    sleep(secs(3));

    let outage = cluster.inject(Down(3, Stop));
    change(punched.ino, FallocateMode::Punch, true);
    sleep(secs(3));
    change(reserved.ino, FallocateMode::Reserve, true);
    schedule_resync(3);
    cluster.heal(outage);
    expect_space_of_host_1(&cluster, &files);
    cluster.finish();
}

/// Once host 3 is current, its backing files must take the same space as those of host 1.
fn expect_space_of_host_1(cluster: &Cluster, files: &[TestFile]) {
    cluster.retry("resync", || {
        let is_current = cluster.node(3).is_current();
        is_current.then_some(()).ok_or("host 3 is behind".into())
    });

    // FFS can neither preallocate nor punch.
    for file in files.iter().filter(|_| orders_allocation()) {
        let blocks = |host| {
            let path = file.path(host, "");
            disk::usage(host, "data")
                .into_iter()
                .find(|it| path.ends_with(&it.0))
        };
        if blocks(3) != blocks(1) {
            fail!("space: host 3 has {:?}, host 1 {:?}", blocks(3), blocks(1));
        }
    }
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
    let refused = refused.count();
    let id = cluster.node(3).state().id;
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
    let all = disk::size(3).bytes;
    let len = scaled(PRESSURE_ENDS);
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
