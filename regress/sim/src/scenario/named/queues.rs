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

//! Scripted tests of the queues of file I/O: one backing file is stalled, and others are not.

use super::Scenario;
use super::blocked_sync::{expect_in_snapshot, take_snapshot};
use super::test_file::{BYTE, OFFSET, TestFile};
use crate::kernel::disk::FileSet;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::{Down, SlowFiles};
use crate::scenario::fault::FaultId;
use crate::scenario::fault::Outage::PowerLoss;
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![stalled_queue, stalled_copy,];

fn stall(cluster: &Cluster, host: usize, file: &TestFile) -> FaultId {
    cluster.inject(SlowFiles(host, FileSet(1 << (file.ino.0 % 64)), secs(1000)))
}

/// One file is stalled on all nodes, across a checkpoint that is due.  The other file and the
/// leader are unaffected, no reader gets the old data, and a power loss loses nothing.
fn stalled_queue() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let [slow, other] = ["slow", "other"].map(|name| TestFile::create(&cluster, name));
    slow.fill(!BYTE);
    sleep(secs(1));
    let leader = cluster.leader();
    let stalls = [1, 2, 3].map(|host| stall(&cluster, host, &slow));
    slow.write();
    for host in (1..=3).cycle().take(9) {
        if slow.read(host).is_ok() {
            fail!("scenario: host {host}: the file is not stalled");
        }
        if let Err(e) = other
            .try_fill(host, OFFSET, BYTE)
            .and_then(|()| other.read(host))
        {
            fail!("liveness: beside a stalled file: {e}");
        }
        if cluster.leader() != leader {
            fail!("liveness: a stalled file has deposed the leader");
        }
    }
    let outages = [1, 2, 3].map(|host| cluster.inject(Down(host, PowerLoss)));
    stalls
        .into_iter()
        .chain(outages)
        .for_each(|id| cluster.heal(id));
    (1..=3).for_each(|host| slow.expect_readable(host));
    cluster.finish();
}

/// The power fails while the copy of one file waits, and a later copy of another is done.
fn stalled_copy() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let files = ["slow", "other"].map(|name| TestFile::create(&cluster, name));
    take_snapshot(&cluster);
    files[0].expect_readable(1);
    let stalled = stall(&cluster, 1, &files[0]);
    files.iter().for_each(|file| file.fill(!BYTE));
    sleep(secs(40));
    let outage = cluster.inject(Down(1, PowerLoss));
    cluster.heal(stalled);
    cluster.heal(outage);
    for file in &files {
        file.fill(!BYTE);
        expect_in_snapshot(&cluster, file.ino);
    }
    cluster.finish();
}
