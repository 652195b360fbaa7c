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

//! Scripted tests of read leases: the round trips that a follower's system calls take, and what a
//! distant holder reads during faults.

pub mod moves;
pub mod pages;

use super::Scenario;
use super::caches::add_mount;
use super::mounts::call_mount;
use super::test_file::await_that;
use crate::client::{Client, Error};
use crate::kernel::{now, sched};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::{around, one_way};
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{attr_of, create, mkdir, setattr, walk};
use common::ctl::CtlReq;
use common::fs::{Attr, FsError, InodeNo, SetAttr};
use common::msg::{FsOp, FsRep, LookedUp};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::Duration;

const HOSTS: [usize; 3] = [1, 2, 3];
const FAR: Duration = ms(150);
const DIR: &str = "leased";
/// Time for the leader to measure a new distance, and to empty its write sets.
const SETTLE_TIME: Duration = secs(3);
/// Allowance for the flushes and timers of a commit.
const COMMIT_TIME: Duration = ms(2);
/// Links have jitter, so a count is the median of this many calls.
const SAMPLES: usize = 3;

pub const SCENARIOS: &[Scenario] = scenarios![
    round_trips_of_opens,
    lease_outlasts_slow_renewals,
    round_trips_of_changes,
    round_trips_of_repeated_changes,
    slow_changes_keep_own_lease,
    far_reader_rarely_delays_writer,
    far_holder_cut_off,
    new_leader_assumes_read_leases,
    read_during_own_rename,
];

/// Decides which requests a system call sends.  Nothing is cached, which is the worst case.
#[derive(Clone, Copy, Debug)]
enum Kernel {
    Linux,
    OpenBsd,
}

const KERNELS: [Kernel; 2] = [Kernel::Linux, Kernel::OpenBsd];

/// Idle nodes with fast disks and one mount each, and the directory `DIR`.
struct Test {
    cluster: Arc<Cluster>,
    mounts: [Arc<Client>; 3],
    dir: InodeNo,
}

/// How long the reads of a system call have taken, and its change.
type Times = [Duration; 2];

fn timed<T>(action: impl FnOnce() -> T) -> (T, Duration) {
    let start = now();
    (action(), now() - start)
}

fn check_trips(what: &str, rtt: Duration, samples: &[Times], allowed: u32) {
    let trips = |time: Duration| (time.as_secs_f64() / rtt.as_secs_f64()).round() as u32;
    let total = |times: &Times| trips(times[0]) + trips(times[1].saturating_sub(COMMIT_TIME));
    let mut counts = Vec::from_iter(samples.iter().map(total));
    counts.sort();
    trace!("round trips: {what} at {rtt:?}: {counts:?}");
    if counts[counts.len() / 2] > allowed {
        fail!("round trips: {what} at {rtt:?}: {counts:?}, but {allowed} allowed: {samples:?}");
    }
}

fn open(ino: InodeNo, looked_up: LookedUp) -> FsOp {
    FsOp::Open {
        ino,
        write: false,
        looked_up,
    }
}

/// The request of open_by_handle_at(2).
fn open_handle(ino: InodeNo) -> FsOp {
    FsOp::Lookup {
        parent: ino,
        name: ".".into(),
    }
}

fn chmod(ino: InodeNo) -> FsOp {
    let set = SetAttr {
        mode: Some(0o600),
        ..SetAttr::default()
    };
    FsOp::Setattr {
        ino,
        set,
        early: false,
        owner: None,
    }
}

fn rename(dir: InodeNo, from: &str, to: &str) -> FsOp {
    rename_between((dir, from), (dir, to), false)
}

fn rename_between(from: (InodeNo, &str), to: (InodeNo, &str), exchange: bool) -> FsOp {
    FsOp::Rename {
        parent: from.0,
        name: from.1.into(),
        new_parent: to.0,
        new_name: to.1.into(),
        no_replace: false,
        exchange,
        whiteout: false,
    }
}

/// Sends a request, and drops the pin that it takes.  Call it on the host of `mount`.
fn request(mount: &Client, op: FsOp) -> Result<FsRep, Error> {
    let pins = matches!(
        op,
        FsOp::Open { .. } | FsOp::Create { .. } | FsOp::LookupCurrent { .. }
    );
    let (reply, _) = mount.wait(mount.start(op))?;
    if let (true, FsRep::Entry { attr, .. } | FsRep::Opened { attr, .. }) = (pins, &reply) {
        mount.release(attr.ino);
    }
    Ok(reply)
}

impl Test {
    fn new() -> Test {
        let cluster = Cluster::form(Layout::static_peers(3));
        cluster.workload.finish(&[]);
        let mounts = HOSTS.map(|host| add_mount(&cluster, host, 2));
        let (made, _) = call_mount(&mounts[0], mkdir(InodeNo::ROOT, DIR.into())).expect("mkdir");
        for host in HOSTS {
            cluster.inject(SlowDisk(host, Duration::from_micros(20)));
            call_mount(&mounts[host - 1], walk(InodeNo::ROOT, DIR)).expect("walk");
        }
        let dir = attr_of(made).ino;
        Test {
            cluster,
            mounts,
            dir,
        }
    }

    /// The hosts, with the leader first.
    fn hosts(&self) -> [usize; 3] {
        let leader = self.cluster.leader();
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    fn call(&self, host: usize, op: FsOp) -> Result<FsRep, Error> {
        let mount = self.mounts[host - 1].clone();
        let run = move || request(&mount, op);
        self.cluster
            .node(host)
            .host
            .spawn("caller", run)
            .join()
            .unwrap()
    }

    /// The inode that `op` creates.
    fn make(&self, host: usize, op: FsOp) -> InodeNo {
        attr_of(self.call(host, op).expect("create")).ino
    }

    /// Like `make` on the leader, and then lets every mount use the inode.
    fn make_known(&self, op: FsOp) -> InodeNo {
        let ino = self.make(self.cluster.leader(), op);
        for host in HOSTS {
            self.call(host, open_handle(ino)).expect("handle");
        }
        ino
    }

    fn add_file(&self, host: usize, name: &str) -> InodeNo {
        self.make(host, create(self.dir, name.into()))
    }

    /// Uses up the current block of inode numbers.  The leader excludes a busy block as a whole.
    fn skip_block(&self) {
        const BLOCK: u64 = 256;
        let leader = self.cluster.leader();
        let mut last = 0;
        while last % BLOCK != BLOCK - 1 {
            let name = format!("filler{:?}", now());
            last = self.add_file(leader, &name).0;
        }
    }

    /// Looks up each name in the path of `name`.
    fn resolve(&self, host: usize, kernel: Kernel, name: &str) -> Option<Attr> {
        let lookup = |parent: InodeNo, name: Vec<u8>| {
            self.call(host, FsOp::GetattrLeased { ino: parent })
                .expect("getattr");
            let op = match kernel {
                Kernel::Linux => FsOp::LookupLeased { parent, name },
                Kernel::OpenBsd => FsOp::LookupCurrent { parent, name },
            };
            match self.call(host, op) {
                Err(Error::Fs(FsError::NotFound)) => None,
                reply => Some(attr_of(reply.expect("lookup"))),
            }
        };
        lookup(lookup(InodeNo::ROOT, DIR.into())?.ino, name.into())
    }

    fn time_open(&self, host: usize, kernel: Kernel, name: &str) -> Times {
        let looked_up = match kernel {
            Kernel::Linux => LookedUp::Unpinned,
            Kernel::OpenBsd => LookedUp::Current,
        };
        let (_, took) = timed(|| {
            let ino = self.resolve(host, kernel, name).expect("file").ino;
            self.call(host, open(ino, looked_up)).expect("open")
        });
        [took, Duration::ZERO]
    }

    fn time_change(&self, host: usize, kernel: Kernel, names: &[&str], op: FsOp) -> Times {
        let resolve = |name: &&str| timed(|| self.resolve(host, kernel, name)).1;
        let reads: Duration = names.iter().map(resolve).sum();
        [reads, timed(|| self.call(host, op).expect("change")).1]
    }

    /// Runs `round` with each round-trip time between all nodes.
    fn each_distance(&self, mut round: impl FnMut(Duration)) {
        let leader = self.cluster.leader();
        sched::disable_preemption();
        for rtt in [ms(2), ms(40), FAR] {
            self.cluster.inject(Delay(one_way(&HOSTS, &HOSTS), rtt / 2));
            sleep(SETTLE_TIME);
            round(rtt);
            if self.cluster.leader() != leader {
                fail!("scenario: the leader has changed at {rtt:?}");
            }
        }
        self.cluster.finish();
    }

    /// Moves `host` far from its peers, and returns when it opens `name` under a lease.
    fn make_far_holder(&self, host: usize, name: &str) {
        self.cluster.inject(Delay(around(host), FAR / 2));
        sleep(SETTLE_TIME);
        self.cluster.retry("read lease", || {
            let is_leased = self.time_open(host, Kernel::Linux, name)[0] < FAR / 2;
            is_leased.then_some(()).ok_or("none granted".into())
        });
    }
}

/// An open of an unchanged file takes no round trip, even if it is rare or other files change.
fn round_trips_of_opens() {
    let test = Test::new();
    let [_, reader, writer] = test.hosts();
    let [_, written @ ..] = ["file", "a", "b"].map(|name| test.add_file(writer, name));
    let check = |what: &str, rtt: Duration| {
        for kernel in KERNELS {
            let samples = [(); SAMPLES].map(|()| {
                sleep(ms(70));
                test.time_open(reader, kernel, "file")
            });
            check_trips(&format!("{kernel:?}: {what}"), rtt, &samples, 0);
        }
    };
    test.each_distance(|rtt| {
        // The last read was at least `SETTLE_TIME` ago.
        for kernel in KERNELS {
            check_trips(
                "rare open",
                rtt,
                &[test.time_open(reader, kernel, "file")],
                0,
            );
        }
        check("open", rtt);
        let is_over = Arc::new(AtomicBool::new(false));
        let writing = test.cluster.node(writer).host.spawn("writer", {
            let mount = test.mounts[writer - 1].clone();
            let is_over = is_over.clone();
            move || {
                for &ino in written
                    .iter()
                    .cycle()
                    .take_while(|_| !is_over.load(Relaxed))
                {
                    request(&mount, setattr(ino, None)).expect("setattr");
                    sleep(ms(100));
                }
            }
        });
        check("open beside a writer", rtt);
        is_over.store(true, Relaxed);
        writing.join().unwrap();
    });
}

/// A read lease has no gaps if its renewals take 40 ms longer than the leader has measured.
fn lease_outlasts_slow_renewals() {
    let test = Test::new();
    let [_, reader, writer] = test.hosts();
    test.add_file(writer, "file");
    sched::disable_preemption();
    test.time_open(reader, Kernel::Linux, "file");
    sleep(SETTLE_TIME);
    let rtt = ms(40);
    test.cluster.inject(Delay(one_way(&HOSTS, &HOSTS), rtt / 2));
    for _ in 0..100 {
        let sample = test.time_open(reader, Kernel::Linux, "file");
        check_trips("open", rtt, &[sample], 0);
        sleep(ms(10));
    }
    test.cluster.finish();
}

/// A change takes only the round trip of its early commit.
/// Each rename directly precedes the next create.
fn round_trips_of_changes() {
    const CALLS: [(&str, u32); 5] = [
        ("create", 1),
        ("mkdir", 1),
        ("chmod", 1),
        ("unlink", 1),
        ("rename", 1),
    ];
    let test = Test::new();
    let [leader, host, _] = test.hosts();
    let dir = test.dir;
    let mut files = Vec::from_iter((0..3 * KERNELS.len() * SAMPLES).map(|number| {
        test.add_file(leader, &format!("from{number}"));
        (number, test.add_file(leader, &format!("old{number}")))
    }));
    // The other follower must stop renewing its lease, whose revocation would add a round trip.
    // Meanwhile the leader learns that its quorum is not near (raft/round.rs).
    test.cluster.inject(Delay(one_way(&HOSTS, &HOSTS), ms(1)));
    sleep(secs(60));
    test.resolve(host, Kernel::Linux, "missing");
    test.each_distance(|rtt| {
        for kernel in KERNELS {
            let time = |names: &[&str], op: FsOp| test.time_change(host, kernel, names, op);
            let rounds = [(); SAMPLES].map(|()| {
                let (number, ino) = files.pop().expect("file");
                let names = ["new", "sub", "old", "from", "to"].map(|it| format!("{it}{number}"));
                let [new, sub, old, from, to] = names.each_ref().map(String::as_str);
                let unlink = FsOp::Unlink {
                    parent: dir,
                    name: old.into(),
                };
                [
                    time(&[new], create(dir, new.into())),
                    time(&[sub], mkdir(dir, sub.into())),
                    time(&[old], chmod(ino)),
                    time(&[old], unlink),
                    time(&[from, to], rename(dir, from, to)),
                ]
            });
            for (index, (call, allowed)) in CALLS.into_iter().enumerate() {
                let samples = rounds.map(|round| round[index]);
                check_trips(&format!("{kernel:?}: {call}"), rtt, &samples, allowed);
            }
        }
    });
}

/// A file that the node itself has just created or renamed stays under its lease, so the next change
/// of that file takes no further round trip for the lookup.
fn round_trips_of_repeated_changes() {
    let test = Test::new();
    let [_, host, _] = test.hosts();
    let dir = test.dir;
    // As in `round_trips_of_changes`.
    test.cluster.inject(Delay(one_way(&HOSTS, &HOSTS), ms(1)));
    sleep(secs(60));
    test.resolve(host, Kernel::Linux, "missing");
    test.each_distance(|rtt| {
        for kernel in KERNELS {
            let time = |names: &[&str], op: FsOp| {
                // The lease is renewed meanwhile.
                sleep(ms(300));
                test.time_change(host, kernel, names, op)
            };
            let rounds = [(); SAMPLES].map(|()| {
                let unlink = FsOp::Unlink {
                    parent: dir,
                    name: "first".into(),
                };
                [
                    time(&["first"], create(dir, "first".into())),
                    time(&["first", "second"], rename(dir, "first", "second")),
                    time(&["second", "first"], rename(dir, "second", "first")),
                    time(&["first"], unlink),
                ]
            });
            let calls = ["create", "rename", "second rename", "unlink"];
            for (index, call) in calls.into_iter().enumerate() {
                let samples = rounds.map(|round| round[index]);
                check_trips(&format!("{kernel:?}: {call}"), rtt, &samples, 1);
            }
        }
    });
}

/// Each rename waits for the lease of a third node, and so takes long enough to be announced.  The
/// lookups before the next one still take no round trip.
fn slow_changes_keep_own_lease() {
    let test = Test::new();
    let [leader, host, holder] = test.hosts();
    let names = ["a", "b", "c", "d", "e", "f", "g"];
    for name in names {
        test.add_file(leader, name);
    }
    test.make_far_holder(holder, "a");
    test.make_far_holder(host, "a");
    let samples = names.map(|name| {
        sleep(ms(600));
        let op = rename(test.dir, name, "new");
        test.time_change(host, Kernel::OpenBsd, &[name, "new"], op)
    });
    let announced = samples.iter().filter(|[_, change]| *change > ms(250));
    if announced.count() <= names.len() / 2 {
        fail!("scenario: too few renames have waited for the third node: {samples:?}");
    }
    let lookups = samples.map(|[reads, _]| [reads, Duration::ZERO]);
    check_trips("lookups between slow renames", FAR, &lookups, 0);
    test.cluster.finish();
}

/// A writer that changes one file after another waits for 16 revocations, and then for at most one
/// a second.  The last of those 16 also excludes the neighboring inodes, and each later period of the
/// write set has to exclude them again.
fn far_reader_rarely_delays_writer() {
    let test = Test::new();
    let [leader, reader, _] = test.hosts();
    let files = Vec::from_iter((0..60).map(|number| test.add_file(leader, &format!("{number}"))));
    test.make_far_holder(reader, "0");
    let mut delayed_at = Vec::new();
    for ino in files {
        let (_, took) = timed(|| test.call(leader, setattr(ino, None)).expect("setattr"));
        if took > FAR / 2 {
            delayed_at.push(now());
        }
        sleep(ms(80));
    }
    let mut later = delayed_at.windows(2).skip(15);
    if delayed_at.is_empty() || later.any(|pair| pair[1] - pair[0] < secs(1)) {
        fail!("read lease: changes have waited for a revocation at {delayed_at:?}");
    }
    test.cluster.finish();
}

/// The lease of a holder that is cut off has ended when a change is acknowledged, whether the leader
/// stays, restarts or transfers its leadership.
fn far_holder_cut_off() {
    let test = Test::new();
    let cluster = &test.cluster;
    let ino = test.add_file(1, "file");
    for (size, event) in (1u64..).zip(["transfer", "cut", "restart"]) {
        let [leader, holder, other] = test.hosts();
        test.resolve(other, Kernel::Linux, "file");
        cluster.inject(ClockDrift(holder, -40_000));
        test.make_far_holder(holder, "file");
        cluster.inject(Cut(around(holder)));
        if event == "restart" {
            cluster.inject(KillRaftd(leader));
        } else if event == "transfer" {
            let id = cluster.node(other).state().id;
            cluster.retry("transfer", || {
                cluster.node(leader).command(CtlReq::Transfer(Some(id)))
            });
        }
        cluster.retry("truncate", || {
            test.call(other, setattr(ino, Some(size)))
                .map_err(|e| format!("{e:?}"))
        });
        let mount = test.mounts[holder - 1].clone();
        let read = move || request(&mount, open(ino, LookedUp::Unpinned)).map(attr_of);
        let reading = cluster.node(holder).host.spawn("reader", read);
        sleep(ms(50));
        cluster.heal_all();
        if reading.join().unwrap().is_ok_and(|attr| attr.size != size) {
            fail!("read lease: {event}: stale size after an acknowledged truncation");
        }
    }
    cluster.finish();
}

/// A read lease can outlast the leader lease, so a new leader waits for a node that it cannot ask.
/// Most elections take longer than that lease, which is why this checks the wait itself.
fn new_leader_assumes_read_leases() {
    const OVERHANG: Duration = ms(200);
    let test = Test::new();
    let cluster = &test.cluster;
    let ino = test.add_file(1, "file");
    let [leader, holder, other] = test.hosts();
    test.resolve(other, Kernel::Linux, "file");
    test.make_far_holder(holder, "file");
    cluster.inject(Cut(around(holder)));
    let cut = cluster.inject(Cut(around(leader)));
    cluster.inject(KillRaftd(leader));
    sleep(secs(1));
    cluster.heal(cut);
    await_that("new leader", || !cluster.claimed_leaders().is_empty());
    let (_, took) = timed(|| test.call(other, setattr(ino, Some(1))).expect("truncate"));
    if took < OVERHANG {
        fail!("read lease: a change was acknowledged {took:?} after the election");
    }
    cluster.finish();
}

/// A node sees its own pending rename once another node has seen it, although its lease stays.
fn read_during_own_rename() {
    let test = Test::new();
    let [leader, holder, _] = test.hosts();
    test.add_file(leader, "0");
    test.make_far_holder(holder, "0");
    for (number, kernel) in KERNELS.repeat(3).into_iter().enumerate() {
        let mount = test.mounts[holder - 1].clone();
        let to = (number + 1).to_string();
        let op = rename(test.dir, &number.to_string(), &to);
        let run = move || request(&mount, op);
        let renaming = test.cluster.node(holder).host.spawn("renamer", run);
        while test.call(leader, walk(test.dir, &to)).is_err() && !renaming.is_finished() {
            sleep(ms(10));
        }
        if renaming.is_finished() {
            fail!("scenario: rename {number} is no longer pending");
        }
        // No other request goes first, since its barrier would apply the rename.
        let parent = test.dir;
        let name = to.into_bytes();
        let lookup = match kernel {
            Kernel::Linux => FsOp::LookupLeased { parent, name },
            Kernel::OpenBsd => FsOp::LookupCurrent { parent, name },
        };
        if let Err(e) = test.call(holder, lookup) {
            fail!("read lease: {kernel:?}: lookup during rename {number}: {e:?}");
        }
        renaming.join().unwrap().expect("rename");
    }
    test.cluster.finish();
}
