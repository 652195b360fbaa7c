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

//! Scripted tests of when a proposal enters the leader's log.

use super::Scenario;
use super::caches::add_mount;
use super::mounts::call_mount;
use super::test_file::await_that;
use crate::client::Client;
use crate::kernel::sched;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::SlowDisk;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{attr_of, create, setattr};
use common::fs::{InodeNo, KillPriv};
use common::msg::{ChannelKind, FsOp};
use std::sync::Arc;
use std::thread::{JoinHandle, sleep};

/// Periodic entries can disturb a sample, so one failure in this many is tolerated.
const SAMPLES: usize = 6;

pub const SCENARIOS: &[Scenario] = scenarios![proposals_share_a_round, delayed_write_is_sent,];

/// A mount and its own file.
struct Writer(Arc<Client>, InodeNo);

impl Writer {
    fn start(&self, op: FsOp, data: Vec<u8>) -> JoinHandle<()> {
        let mount = self.0.clone();
        self.0.host.spawn("writer", move || {
            let pending = mount.send(op, data, ChannelKind::Control);
            mount.wait(pending).expect("change");
        })
    }

    fn start_setattr(&self) -> JoinHandle<()> {
        self.start(setattr(self.1, None), Vec::new())
    }
}

/// An idle cluster, with writers on the leader and on the two followers.
fn form() -> (Arc<Cluster>, [Writer; 3]) {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    sched::disable_preemption();
    let leader = cluster.leader();
    let writers = [leader, leader % 3 + 1, (leader + 1) % 3 + 1].map(|host| {
        let mount = add_mount(&cluster, host, 2);
        let op = create(InodeNo::ROOT, format!("file{host}").into());
        let ino = attr_of(call_mount(&mount, op).expect("create").0).ino;
        Writer(mount, ino)
    });
    sleep(secs(1));
    (cluster, writers)
}

fn check_samples(what: &str, is_right: impl Fn() -> bool) {
    let wrong = (0..SAMPLES).filter(|_| !is_right()).count();
    if wrong > 1 {
        fail!("group commit: {what}, in {wrong} of {SAMPLES} samples");
    }
}

/// With a short RTT to a quorum, the leader defers its own proposals and a follower's while a round
/// of replication is in flight.
fn proposals_share_a_round() {
    let (cluster, [local, remote, first]) = form();
    let leader = cluster.node(cluster.leader());
    let log = || leader.log().expect("log");
    for host in cluster.hosts() {
        cluster.inject(SlowDisk(host, ms(20)));
    }
    for second in [local, remote] {
        check_samples("a proposal was logged during a round", || {
            let before = log().last;
            let first = first.start_setattr();
            await_that("entry", || log().last > before);
            let last = log().last;
            let second = second.start_setattr();
            sleep(ms(3));
            let is_held = log().last == last;
            first.join().unwrap();
            second.join().unwrap();
            is_held
        });
    }
    cluster.finish();
}

/// A write that no request follows is logged after the batching delay, not at the next tick.
fn delayed_write_is_sent() {
    let (cluster, writers) = form();
    let leader = cluster.node(cluster.leader());
    let last = || leader.log().expect("log").last;
    for writer in writers {
        check_samples("a write was not logged after its delay", || {
            let op = FsOp::Write {
                ino: writer.1,
                offset: 0,
                len: 1,
                append: false,
                kill_priv: KillPriv::No,
                sync: false,
                mask: None,
            };
            let before = last();
            let writing = writer.start(op, vec![1]);
            sleep(ms(10));
            let is_logged = last() > before;
            writing.join().unwrap();
            sleep(ms(30));
            is_logged
        });
    }
    cluster.finish();
}
