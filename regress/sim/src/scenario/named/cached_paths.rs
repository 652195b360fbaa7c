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

//! A transaction removes /a/file while /a and /b are being exchanged.  The leader resolves the path
//! to one directory, and apply to the other, whose name a kernel has cached.

use super::Scenario;
use super::caches::add_mount;
use super::mounts::call_mount;
use crate::client::Client;
use crate::client::kernel_cache::Key;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{attr_of, create, mkdir};
use common::ctl::CtlReq;
use common::fs::InodeNo;
use common::msg::{FsOp, FsRep};
use common::transaction::{Step, Transaction, TreePath};
use std::sync::Arc;
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

pub const SCENARIOS: &[Scenario] = scenarios![
    cache_path_moved_by_own_step,
    cache_path_moved_by_unapplied_entry,
    cache_path_moved_while_narrowing,
    cache_path_moved_after_narrowing,
    cache_path_resolved_by_new_leader,
];

struct Test {
    cluster: Arc<Cluster>,
    leader: usize,
    follower: usize,
    /// A mount on the third node.
    reader: Arc<Client>,
    /// The directories that are /a and /b at first.
    dirs: [InodeNo; 2],
}

fn transaction(steps: Vec<Step>) -> FsOp {
    let conditions = Vec::new();
    FsOp::Transaction(Transaction { conditions, steps })
}

fn removal() -> Step {
    let path = TreePath("/a/file".into());
    Step::Remove { path }
}

fn exchange() -> FsOp {
    FsOp::Rename {
        parent: InodeNo::ROOT,
        name: "a".into(),
        new_parent: InodeNo::ROOT,
        new_name: "b".into(),
        no_replace: false,
        exchange: true,
        whiteout: false,
    }
}

impl Test {
    fn new() -> Test {
        let cluster = Cluster::form(Layout::static_peers(3));
        cluster.workload.finish(&[]);
        let leader = cluster.leader();
        let follower = leader % 3 + 1;
        let reader = add_mount(&cluster, (leader + 1) % 3 + 1, 2);
        let dirs = ["a", "b"].map(|name| {
            let made = call_mount(&reader, mkdir(InodeNo::ROOT, name.into()));
            let dir = attr_of(made.expect("mkdir").0).ino;
            call_mount(&reader, create(dir, "file".into())).expect("create");
            dir
        });
        // Until the leases no longer exclude what the workload has changed.
        sleep(secs(3));
        Test {
            cluster,
            leader,
            follower,
            reader,
            dirs,
        }
    }

    /// Starts a dfsctl on `host` that sends `op`.
    fn start(&self, host: usize, op: FsOp) -> JoinHandle<()> {
        self.start_after(Duration::ZERO, host, op)
    }

    fn start_after(&self, delay: Duration, host: usize, op: FsOp) -> JoinHandle<()> {
        let host = self.cluster.node(host).host.clone();
        host.clone().spawn("writer", move || {
            sleep(delay);
            match Client::with_dfsctl(&host, secs(20), |client| client.call_through_kernel(op)) {
                Ok(FsRep::Done) => {}
                result => fail!("cache: change: {result:?}"),
            }
        })
    }

    /// Looks up the file in `parent`.  Returns whether the kernel then has a TTL for it.
    fn look_up(&self, parent: InodeNo) -> bool {
        let mount = self.reader.clone();
        let name = Vec::from("file");
        let read = move || {
            let key = Key::Name(parent, name.clone());
            let found = mount.call_through_kernel(FsOp::LookupLeased { parent, name });
            let is_cached = mount.kernel_cache().get(&key).is_some();
            if is_cached && found.is_err() {
                fail!("cache: {key}: removed within its TTL: {found:?}");
            }
            is_cached
        };
        sleep(ms(2));
        self.reader.host.spawn("reader", read).join().unwrap()
    }

    fn await_ttl(&self, dir: InodeNo) {
        if !(0..1000).any(|_| self.look_up(dir)) {
            fail!("cache: no TTL before the change");
        }
    }

    /// Checks for a while whether the second directory is excluded from the reader's lease.
    fn check_excluded(&self, is_wanted: bool) {
        if (0..100).any(|_| self.look_up(self.dirs[1])) == is_wanted {
            fail!("cache: second directory: excluded should be {is_wanted}");
        }
    }

    /// Keeps using the name in the second directory until the `writers` are done.
    fn finish(self, writers: &[JoinHandle<()>]) {
        while !writers.iter().all(JoinHandle::is_finished) {
            self.look_up(self.dirs[1]);
        }
        self.cluster.heal_all();
        (0..50).for_each(|_| _ = self.look_up(self.dirs[1]));
        self.cluster.finish();
    }
}

fn cache_path_moved_by_own_step() {
    let test = Test::new();
    let from = TreePath("/a".into());
    let to = TreePath("/b".into());
    let exchange = true;
    let steps = vec![Step::Rename { from, to, exchange }, removal()];
    test.await_ttl(test.dirs[1]);
    let writer = test.start(test.follower, transaction(steps));
    test.finish(&[writer]);
}

fn cache_path_moved_by_unapplied_entry() {
    let test = Test::new();
    test.await_ttl(test.dirs[1]);
    test.cluster.inject(SlowDisk(test.leader, ms(60)));
    let mover = test.start(test.leader, exchange());
    let writer = test.start_after(ms(10), test.follower, transaction(vec![removal()]));
    test.finish(&[mover, writer]);
}

/// The exchange arrives while the transaction waits for a recall of the first directory.
fn cache_path_moved_while_narrowing() {
    let test = Test::new();
    test.dirs.iter().for_each(|dir| test.await_ttl(*dir));
    test.reader.kernel_cache().recall_delay = ms(80);
    let writer = test.start(test.follower, transaction(vec![removal()]));
    let mover = test.start_after(ms(20), test.leader, exchange());
    test.finish(&[mover, writer]);
}

/// An exchange cannot overtake a transaction that has passed the check against the leases, so it
/// excludes no further names.
fn cache_path_moved_after_narrowing() {
    let test = Test::new();
    let writer = test.start(test.follower, transaction(vec![removal()]));
    writer.join().unwrap();
    test.check_excluded(false);
    let mover = test.start(test.reader.host.index, exchange());
    mover.join().unwrap();
    test.check_excluded(false);
    test.finish(&[]);
}

/// Until it has applied the log of its predecessor, a leader must assume an exchange in it.
fn cache_path_resolved_by_new_leader() {
    let test = Test::new();
    let cluster = &test.cluster;
    let id = test.cluster.node(test.follower).state().id;
    cluster.inject(SlowDisk(test.follower, ms(100)));
    // The transaction arrives during the election, which the disk prolongs.
    let writer = test.start_after(ms(100), test.follower, transaction(vec![removal()]));
    let transfer = CtlReq::Transfer(Some(id));
    cluster
        .node(test.leader)
        .command(transfer)
        .expect("transfer");
    writer.join().unwrap();
    test.check_excluded(true);
    test.finish(&[]);
}
