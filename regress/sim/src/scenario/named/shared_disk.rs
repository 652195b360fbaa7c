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

use super::test_file::{call, TestFile};
use super::Scenario;
use crate::client::Error;
use crate::digests;
use crate::host::WRITE_MAX;
use crate::intercept::Space;
use crate::kernel::disk;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::Down;
use crate::scenario::fault::Outage::Kill;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use common::fs::{Fallocate, FallocateMode, FsError, InodeNo, KillPriv, BLOCK};
use common::msg::FsOp;
use raftd::fs::capacity::has_disk_pressure;
use raftd::store::reserves::Use;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] =
    scenarios![preallocation_on_shared_disk, pressure_during_removals,];

/// Preallocated space is not given to other files, even where it is a hole, as on OpenBSD.
fn preallocation_on_shared_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let [reserved, filler] = ["reserved", "filler"].map(|name| TestFile::create(&cluster, name));
    let free = (1..=3).map(|host| disk::free(host).bytes).min().unwrap();
    for host in 1..=3 {
        let size = disk::size(host);
        let bytes = 10 * size.bytes;
        disk::set_size(host, Space { bytes, ..size });
        disk::set_free(host, Some(3 * free));
    }
    sleep(secs(3));
    let (len, keep_size) = (free, crate::random::chance(0.5));
    let what = Fallocate {
        how: FallocateMode::Reserve,
        offset: 0,
        len,
        keep_size,
        kill_priv: KillPriv::No,
    };
    let ino = reserved.ino;
    call(&cluster, 1, FsOp::Fallocate { ino, what }, Vec::new()).expect("fallocate");
    sleep(secs(40));
    cluster.heal(cluster.inject(Down(2, Kill)));
    filler.fill_file_system();
    for offset in (0..len - WRITE_MAX as u64).step_by(WRITE_MAX) {
        let write = || reserved.write_max(offset).map_err(|e| format!("{e:?}"));
        cluster.retry("write to preallocated space", write);
    }
    cluster.nodes().iter().for_each(|n| cluster.check_apply(n));
    (1..=3).for_each(|host| disk::set_free(host, None));
    cluster.finish();
}

/// Another program nearly fills one disk while files are removed without a pause.
fn pressure_during_removals() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let replace = || {
        let file = TestFile::create_unwritten(&cluster, "file");
        let result = file.write_bytes(1, 0, vec![1; BLOCK as usize]);
        let (parent, name) = (InodeNo::ROOT, "file".into());
        call(&cluster, 1, FsOp::Unlink { parent, name }, Vec::new()).expect("unlink");
        sleep(ms(50));
        result
    };
    (0..50).for_each(|_| replace().expect("write"));
    cluster.node(3).edit().had_full_disk = true;
    disk::set_free(3, Some(2 * Use::Apply.floor(disk::size(3).bytes)));
    let refused = (0..200).filter(|_| replace() == Err(Error::Fs(FsError::NoSpace)));
    let (refused, id) = (refused.count(), cluster.node(3).state().id);
    let has_pressure = has_disk_pressure(&digests::store(1).meta().read(), id).unwrap();
    if refused > 0 || !has_pressure {
        fail!("space: {refused} writes refused; disk pressure: {has_pressure}");
    }
    disk::set_free(3, None);
    cluster.finish();
}
