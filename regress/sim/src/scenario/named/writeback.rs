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

//! Scripted tests of the requests with which fused writes mappings back, and of syncfs(2).

use super::Scenario;
use super::caches::add_edited_mount;
use super::mounts::call_mount;
use super::test_file::{TestFile, await_that, call, schedule_resync};
use crate::check::file::Run;
use crate::client::{Client, Error, Reply};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::PowerLoss;
use crate::scenario::fault::around;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{attr_of, masked_write, setattr, walk, write};
use common::ctl::CtlReq;
use common::fs::{BLOCK, Fallocate, FallocateMode, FsError, InodeNo, KillPriv};
use common::mask::MASKED_MAX;
use common::msg::{ChannelKind, FsOp, FsRep, LookedUp};
use raftd::fs::op::MASKED_SINCE;
use std::ops::Range;
use std::sync::Arc;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    remote_bytes,
    remote_bytes_on_dirty_mount,
    masked_writes_at_lowest_version,
    syncfs,
];

const SIZE: u64 = 2 * BLOCK;

/// A mount that has the file open.
struct Mapping {
    mount: Arc<Client>,
    ino: InodeNo,
}

impl Mapping {
    fn open(cluster: &Cluster, host: usize, id: u32, is_dirty: bool) -> Mapping {
        let mount = add_edited_mount(cluster, host, id, |mount| {
            mount.dirty = is_dirty;
            mount.timeout = secs(60);
        });
        let found = cluster.retry("lookup", || {
            call_mount(&mount, walk(InodeNo::ROOT, "file")).map_err(|e| format!("{e:?}"))
        });
        let ino = attr_of(found.0).ino;
        let open = FsOp::Open {
            ino,
            write: true,
            looked_up: LookedUp::Unpinned,
        };
        call_mount(&mount, open).expect("open");
        Mapping { mount, ino }
    }

    fn change(&self, (op, data): (FsOp, Vec<u8>)) {
        let pending = self.mount.send(op, data, ChannelKind::Control);
        self.mount.wait(pending).expect("change");
    }

    fn write(&self, at: Range<u64>) {
        self.change(write(
            self.ino,
            ones(at.end - at.start),
            at.start,
            false,
            true,
        ));
    }

    /// The present data version, after which this node has applied all earlier changes.
    fn version(&self) -> u64 {
        let open = FsOp::Open {
            ino: self.ino,
            write: true,
            looked_up: LookedUp::Unpinned,
        };
        let opened = call_mount(&self.mount, open).expect("open");
        self.mount.release(self.ino);
        attr_of(opened.0).data_version
    }

    fn query(&self, at: Range<u64>, since: u64) -> FsOp {
        FsOp::RemoteBytes {
            ino: self.ino,
            offset: at.start,
            len: (at.end - at.start) as u32,
            since,
        }
    }

    fn expect(&self, at: Range<u64>, since: u64, want: Result<&[(usize, usize)], FsError>) {
        expect_runs(call_mount(&self.mount, self.query(at, since)), want);
    }
}

fn ones(len: u64) -> Run {
    Run { byte: 1, len }
}

/// Compares the reply to RemoteBytes with the start and the end of each expected run.
fn expect_runs(reply: Reply, want: Result<&[(usize, usize)], FsError>) {
    let got = reply.map(|reply| match reply.0 {
        FsRep::Mask(mask) => Vec::from_iter(mask.runs().map(|run| (run.start, run.end))),
        other => fail!("writeback: unexpected {other:?}"),
    });
    if got != want.map(Vec::from).map_err(Error::Fs) {
        fail!("writeback: remote bytes: {got:?}, not {want:?}");
    }
}

/// An idle cluster with a file of `SIZE` bytes.  Returns a follower, and the leader's mount.
fn form() -> (Arc<Cluster>, usize, Mapping) {
    let cluster = Cluster::form(Layout::static_peers(3));
    TestFile::create_unwritten(&cluster, "file");
    let leader = cluster.leader();
    let remote = Mapping::open(&cluster, leader, 10, false);
    remote.write(0..SIZE);
    (cluster, leader % 3 + 1, remote)
}

/// RemoteBytes selects the bytes whose last change was not this mount's, for as long as the node
/// has applied every change itself.  Each new connection is sent the data version.
fn remote_bytes() {
    let (cluster, host, remote) = form();
    let [own, other] = [10, 11].map(|id| Mapping::open(&cluster, host, id, false));
    let ino = own.ino;
    let first = own.version();
    remote.write(100..200);
    other.write(300..400);
    own.write(150..350);
    let second = own.version();
    remote.change(masked_write(ino, ones(100), 500, &[0..10, 90..100]));
    own.change(masked_write(ino, ones(100), 500, &[5..7, 50..60]));
    let what = Fallocate {
        how: FallocateMode::Punch,
        offset: 1000,
        len: 100,
        keep_size: true,
        kill_priv: KillPriv::No,
    };
    remote.change((FsOp::Fallocate { ino, what }, Vec::new()));
    // An extension changes no byte of a page.
    for size in [8000, 3 * BLOCK] {
        remote.change((setattr(ino, Some(size)), Vec::new()));
    }
    let (by_dfsctl, data) = write(ino, ones(10), 2000, false, true);
    call(&cluster, host, by_dfsctl, data).expect("write");
    let last = own.version();

    let later = [
        (500, 505),
        (507, 510),
        (590, 600),
        (1000, 1100),
        (2000, 2010),
        (8000, 8192),
    ];
    let check = || {
        let all = [&[(100, 150), (350, 400)], &later[..]].concat();
        own.expect(0..3 * BLOCK, first, Ok(&all));
        own.expect(0..3 * BLOCK, second, Ok(&later));
        own.expect(0..3 * BLOCK, last, Ok(&[]));
        own.expect(120..360, first, Ok(&[(0, 30), (230, 240)]));
        other.expect(0..450, first, Ok(&[(100, 350)]));
    };
    check();
    own.expect(0..MASKED_MAX as u64 + 1, first, Err(FsError::Invalid));
    let node = cluster.node(host);
    let await_version = |starts, version| {
        await_that("new raftd", || {
            node.host.raftd_starts() > starts && node.host.is_ready()
        });
        await_that("data version", || {
            own.mount.first_version(ino) == Some(version)
        });
    };
    for is_killed in [true, false] {
        let starts = node.host.raftd_starts();
        if is_killed {
            cluster.inject(KillRaftd(host));
        } else {
            cluster.retry("restart", || node.command(CtlReq::Restart));
        }
        await_version(starts, last);
        check();
    }

    let cut = cluster.inject(Reject(around(host)));
    remote.write(10..20);
    let starts = node.host.raftd_starts();
    schedule_resync(host);
    cluster.inject(KillRaftd(host));
    cluster.heal(cut);
    await_version(starts, last + 1);
    own.expect(BLOCK..SIZE, last, Err(FsError::Io));
    remote.write(30..40);
    own.version();
    own.expect(0..SIZE, last + 1, Ok(&[(30, 40)]));
    cluster.finish();
}

/// A mount that accepts stale reads gets no answer from a raftd that has yet to apply a change
/// again.  The backing file, with which fused has compared its page, already has that change.
fn remote_bytes_on_dirty_mount() {
    let (cluster, host, remote) = form();
    let own = Mapping::open(&cluster, host, 10, true);
    for n in 1..=5 {
        let since = remote.version();
        remote.write(n..n + 1);
        await_that("write", || own.version() > since);
        let cut = cluster.inject(Reject(around(host)));
        cluster.inject(KillRaftd(host));
        let pending = own.mount.start(own.query(n..SIZE, since));
        sleep(ms(500));
        cluster.heal(cut);
        expect_runs(own.mount.wait(pending), Ok(&[(0, 1)]));
    }
    cluster.finish();
}

/// Below the cluster version of masks, raftd logs a plain write, which older nodes can apply.
fn masked_writes_at_lowest_version() {
    let (cluster, _) = Cluster::form_at_lowest_version();
    cluster.workload.expect_old_version();
    cluster.workload.begin();
    for host in [1, 2] {
        cluster.work(secs(3));
        cluster.heal(cluster.inject(Down(host, PowerLoss)));
    }
    let ino = TestFile::create_unwritten(&cluster, "file").ino;
    let version = || {
        cluster
            .retry("status", || cluster.node(1).summary())
            .version
    };
    let store = |byte, want: &[u8]| {
        let (op, data) = masked_write(ino, Run { byte, len: 3 }, 0, &[0..1, 2..3]);
        call(&cluster, 1, op, data).expect("write");
        let read = FsOp::Read {
            ino,
            offset: 0,
            size: 10,
        };
        let (_, got) = call(&cluster, 1, read, Vec::new()).expect("read");
        if got != want {
            fail!("writeback: cluster version {}: {got:?}", version());
        }
    };
    store(1, &[1, 1, 1]);
    cluster.heal_all();
    await_that("new cluster version", || version() >= MASKED_SINCE);
    store(2, &[2, 1, 2]);
    cluster.finish();
}

/// Syncfs waits for a pending write, and needs no peer if there is none.
fn syncfs() {
    let (cluster, host, remote) = form();
    let Mapping { mount, ino } = Mapping::open(&cluster, host, 10, false);
    let before = remote.version();
    let cut = cluster.inject(Cut(around(host)));
    let idle = mount.start(FsOp::Syncfs).poll(ms(500));
    let (op, data) = write(ino, ones(10), 0, false, false);
    let _write = mount.send(op, data, ChannelKind::Control);
    let pending = mount.start(FsOp::Syncfs);
    let early = pending.poll(secs(1));
    let done = Ok((FsRep::Done, Vec::new()));
    if idle.as_ref() != Some(&done) || early.is_some() {
        fail!("syncfs: without a quorum: {idle:?}, and after a write {early:?}");
    }
    cluster.heal(cut);
    let synced = mount.wait(pending);
    if synced != done || remote.version() != before + 1 {
        fail!("syncfs: {synced:?}, but data version {}", remote.version());
    }
    cluster.finish();
}
