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

//! Scripted tests of cached names and attributes.  In each round the kernel of one mount, the holder, has TTLs when
//! a fault begins, and keeps reading while another client makes a change.

use super::Scenario;
use super::mounts::{call_mount, new_directory_ahead};
use super::test_file::await_that;
use crate::check::file::Run;
use crate::client::kernel_cache::{Key, PERMISSIONS};
use crate::client::{Client, Error};
use crate::host::WRITE_MAX;
use crate::kernel::now;
use crate::random::{below, chance, pick};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::around;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{CacheChange, WARM_UP, attr_of, create, mkdir, walk, write};
use common::conf::{Mount, MountId};
use common::ctl::CtlReq;
use common::fs::{FsError, InodeNo, SetAttr};
use common::msg::{ChannelKind, FsOp};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

/// How long a slow mount takes to act on a recall.
const RECALL_TIME: Duration = ms(200);
/// The longest delay of a change by a failed holder.  dfs-posix(7) adds 0.2 s for other mounts.
const FAILED_WAIT_MAX: Duration = ms(700);
/// The one-way delay of a distant node.
const DISTANCE: Duration = ms(10);
/// Allowance for the messages and commits of the change itself.
const CHANGE_TIME: Duration = ms(20);

pub const SCENARIOS: &[Scenario] = scenarios![
    cache_holder_cut_off,
    cache_leader_cut_off,
    cache_leader_killed,
    cache_leadership_transfer,
    cache_holder_restarted,
    cache_live_holder_wait,
    cache_slow_holder_delays_one_change,
    cache_slow_holder_and_distant_leader,
    cache_slow_holder_and_distant_import,
    cache_change_behind_backlog,
    cache_writer_killed_while_postponed,
    cache_holder_killed_while_narrowing,
    cache_leader_killed_while_narrowing,
    cache_second_mount,
    cache_lease_before_delegation,
    cache_overstayed_ttl,
    contents_through_faults,
    contents_of_slow_holder,
];

/// Three idle nodes, each with one mount for reads and one for changes.
struct Test {
    cluster: Arc<Cluster>,
    readers: [Arc<Client>; 3],
    writers: [Arc<Client>; 3],
    /// The holder also needs grants for contents, and reads those.
    has_contents: bool,
}

/// `id` must differ from those of the workload's mounts.
pub fn add_mount(cluster: &Cluster, host: usize, id: u32) -> Arc<Client> {
    add_mount_with_timeout(cluster, host, id, secs(5))
}

pub fn add_mount_with_timeout(
    cluster: &Cluster,
    host: usize,
    id: u32,
    timeout: Duration,
) -> Arc<Client> {
    add_edited_mount(cluster, host, id, |mount| mount.timeout = timeout)
}

pub fn add_edited_mount(
    cluster: &Cluster,
    host: usize,
    id: u32,
    edit: impl FnOnce(&mut Mount),
) -> Arc<Client> {
    let node = cluster.node(host);
    let mut mount = Mount::new(MountId(id), format!("/mnt{id}").into());
    mount.ahead = false;
    edit(&mut mount);
    node.host.edit_conf(|conf| conf.mounts.push(mount.clone()));
    cluster.retry("reload", || node.command(CtlReq::Reload));
    let client = Client::new(&node.host, mount, node.host.mount_key(MountId(id)));
    let served = client.clone();
    node.host.spawn("fused", move || served.serve_mount());
    client
}

/// Runs `round` for each change of a path.  Its last argument has the hosts, with the leader first.
fn each_change(round: impl Fn(&Test, CacheChange, [usize; 3])) -> Arc<Cluster> {
    run_rounds(false, round)
}

/// Like `each_change`, but the holder also caches contents, and those are changed too.
fn each_change_of_contents(round: impl Fn(&Test, CacheChange, [usize; 3])) {
    run_rounds(true, round);
}

fn run_rounds(has_contents: bool, round: impl Fn(&Test, CacheChange, [usize; 3])) -> Arc<Cluster> {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let [readers, writers] = [2, 3].map(|id| [1, 2, 3].map(|host| add_mount(&cluster, host, id)));
    let test = Test {
        cluster,
        readers,
        writers,
        has_contents,
    };
    // The workload may have moved a file away.
    let host = test.cluster.node(test.cluster.leader()).host.clone();
    test.cluster.workload.restore_cached(&host);
    let of_contents = CacheChange::OF_CONTENTS
        .into_iter()
        .filter(|_| has_contents);
    for change in of_contents.chain(CacheChange::OF_PATHS) {
        let leader = test.cluster.leader();
        round(
            &test,
            change,
            [leader, leader % 3 + 1, (leader + 1) % 3 + 1],
        );
    }
    test.cluster.finish();
    test.cluster
}

impl Test {
    /// Runs `disturb` once `holder` has TTLs, and then makes `change` on `writer`.
    fn round<T>(
        &self,
        change: CacheChange,
        holder: usize,
        writer: usize,
        disturb: impl FnOnce(&Cluster) -> T,
    ) {
        self.while_reading(holder, || {
            disturb(&self.cluster);
            self.change(writer, change);
        });
    }

    /// Makes `change` on `writer`, and runs `disturb` when `holder` has given up part of its lease
    /// but still waits for a slow mount.  Returns how long the change took.
    fn narrowing_round<T>(
        &self,
        change: CacheChange,
        holder: usize,
        writer: usize,
        disturb: impl FnOnce(&Cluster) -> T,
    ) -> Duration {
        let set_delay = |delay| self.readers[holder - 1].kernel_cache().recall_delay = delay;
        self.while_reading(holder, || {
            set_delay(RECALL_TIME);
            if !self.gets_ttls(holder) {
                fail!("cache: {change:?}: no TTLs before the change");
            }
            let start = now();
            let changing = self.start_change(writer, change);
            while self.gets_ttls(holder) && !changing.is_finished() {}
            if changing.is_finished() {
                fail!("cache: {change:?}: did not wait for the holder");
            }
            disturb(&self.cluster);
            if let Err(e) = changing.join().unwrap() {
                fail!("cache: {change:?}: {e:?}");
            }
            set_delay(Duration::ZERO);
            now() - start
        })
    }

    /// Delays the links of `host` until the end of the next round, and waits until it has noticed.
    fn add_distance(&self, host: usize) {
        self.cluster.inject(Delay(around(host), DISTANCE));
        sleep(secs(5));
    }

    /// Whether a kernel with an empty cache gets TTLs for both paths on `host`.
    fn gets_ttls(&self, host: usize) -> bool {
        let workload = self.cluster.workload.clone();
        let mount = self.writers[host - 1].clone();
        mount.kernel_cache().clear();
        let read = move || workload.read_cached(&mount);
        let probe = self.cluster.node(host).host.spawn("probe", read);
        probe
            .join()
            .unwrap()
            .unwrap_or_else(|e| fail!("cache: probe: {e:?}"))
    }

    /// Runs `action` once `holder` has TTLs, while it keeps reading.  Then heals all faults.
    fn while_reading<T>(&self, holder: usize, action: impl FnOnce() -> T) -> T {
        let [has_ttls, is_over] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let reader = self.cluster.node(holder).host.spawn("reader", {
            let workload = self.cluster.workload.clone();
            let mount = self.readers[holder - 1].clone();
            let has_ttls = has_ttls.clone();
            let is_over = is_over.clone();
            let has_contents = self.has_contents;
            move || {
                while !is_over.load(Relaxed) {
                    let has_paths = workload.read_cached(&mount) == Ok(true);
                    let has_rest = !has_contents || workload.read_contents(&mount) == Ok(true);
                    has_ttls.store(has_paths && has_rest, Relaxed);
                }
            }
        });
        self.cluster.retry("TTLs", || {
            if has_ttls.load(Relaxed) {
                return Ok(());
            }
            Err("none granted".into())
        });
        let result = action();
        sleep(ms(300));
        self.cluster.heal_all();
        is_over.store(true, Relaxed);
        reader.join().unwrap();
        result
    }

    fn start_change(&self, host: usize, change: CacheChange) -> JoinHandle<Result<(), Error>> {
        let workload = self.cluster.workload.clone();
        let mount = self.writers[host - 1].clone();
        let run = move || workload.change_cached(&mount, change);
        self.cluster.node(host).host.spawn("writer", run)
    }

    fn change(&self, host: usize, change: CacheChange) {
        self.cluster.retry("change", || {
            match self.start_change(host, change).join().unwrap() {
                // An earlier attempt that timed out may have moved or linked the file.
                Ok(()) | Err(Error::Fs(FsError::NotFound | FsError::Exists)) => Ok(()),
                Err(e) => Err(format!("{change:?}: {e:?}")),
            }
        });
    }
}

/// The leader waits for the end of a lease that it cannot narrow, although that is on a slow clock.
fn cache_holder_cut_off() {
    each_change(|test, change, [leader, holder, other]| {
        test.cluster.inject(ClockDrift(holder, -40_000));
        let fault = pick(&[Cut, Reject])(around(holder));
        test.round(change, holder, *pick(&[leader, other]), |cluster| {
            cluster.inject(fault)
        });
    });
}

/// The old leader's own lease ends before its successor acknowledges a change.
fn cache_leader_cut_off() {
    each_change(|test, change, [leader, writer, _]| {
        let fault = pick(&[Cut, Reject])(around(leader));
        test.round(change, leader, writer, |cluster| cluster.inject(fault));
    });
}

/// A new or restarted leader honours a lease of which it has no record, and whose holder is cut off.
fn cache_leader_killed() {
    each_change(|test, change, [leader, holder, other]| {
        test.round(change, holder, *pick(&[leader, other]), |cluster| {
            cluster.inject(Cut(around(holder)));
            cluster.inject(KillRaftd(leader))
        });
    });
}

/// A transfer, which skips the election timeout, ends all leases first.
fn cache_leadership_transfer() {
    each_change(|test, change, [leader, target, other]| {
        test.round(change, *pick(&[leader, other, other]), target, |cluster| {
            if chance(0.6) {
                cluster.inject(Cut(around(other)));
            }
            let id = cluster.node(target).state().id;
            cluster.node(leader).command(CtlReq::Transfer(Some(id)))
        });
    });
}

/// A new raftd honours the TTLs that its predecessor has given.
fn cache_holder_restarted() {
    each_change(|test, change, [leader, holder, _]| {
        test.round(change, holder, *pick(&[leader, holder]), |cluster| {
            cluster.inject(KillRaftd(holder));
            await_that("restart", || cluster.node(holder).host.is_ready());
        });
    });
}

fn check_wait(change: CacheChange, took: Duration, wait_max: Duration) {
    trace!("cache: {change:?}: took {took:?}");
    if took > wait_max + CHANGE_TIME {
        fail!("cache: {change:?}: took {took:?}, but may wait only {wait_max:?}");
    }
}

/// A live holder delays a change only for its messages.
fn cache_live_holder_wait() {
    each_change(|test, change, [leader, a, b]| {
        let (holder, writer) = *pick(&[(leader, a), (a, leader), (a, b), (a, a)]);
        test.while_reading(holder, || {
            let start = now();
            test.change(writer, change);
            check_wait(change, now() - start, Duration::ZERO);
        });
    });
}

/// While one change waits for a slow holder, the other changes of its node go on.
fn cache_slow_holder_delays_one_change() {
    each_change(|test, change, [leader, a, b]| {
        let (holder, writer) = *pick(&[(leader, a), (a, leader), (a, b)]);
        let bystander = &test.readers[writer - 1];
        test.narrowing_round(change, holder, writer, |_| {
            let start = now();
            let name = format!("{change:?}");
            call_mount(bystander, mkdir(InodeNo::ROOT, name.into())).expect("mkdir");
            check_wait(change, now() - start, Duration::ZERO);
        });
    });
}

/// A distant leader postpones a change that waits for a slow holder, so other changes go on.
fn cache_slow_holder_and_distant_leader() {
    each_change(|test, change, [leader, writer, other]| {
        test.add_distance(writer);
        let bystander = &test.readers[writer - 1];
        test.narrowing_round(change, *pick(&[leader, other]), writer, |_| {
            let start = now();
            let name = format!("{change:?}");
            call_mount(bystander, mkdir(InodeNo::ROOT, name.into())).expect("mkdir");
            check_wait(change, now() - start, 8 * DISTANCE);
        });
    });
}

/// A postponed change is executed once, wherever its own raftd dies.
fn cache_writer_killed_while_postponed() {
    each_change(|test, change, [leader, writer, other]| {
        // The connection of dfsctl ends with raftd.
        if matches!(change, CacheChange::Transaction) {
            return;
        }
        test.add_distance(writer);
        test.narrowing_round(change, *pick(&[leader, other]), writer, |cluster| {
            sleep(*pick(&[2, 4, 5, 6, 8, 12]) * DISTANCE);
            cluster.inject(KillRaftd(writer))
        });
    });
}

/// A holder that dies before it confirms delays a change until its lease ends, and no longer.  Its
/// kernel keeps using the TTLs.
fn cache_holder_killed_while_narrowing() {
    each_change(|test, change, [leader, holder, other]| {
        let took = test.narrowing_round(change, holder, *pick(&[leader, other]), |cluster| {
            // The leader then gets no reset, as after a power loss.
            if chance(0.5) {
                cluster.inject(Cut(around(holder)));
            }
            cluster.inject(KillRaftd(holder))
        });
        check_wait(change, took, FAILED_WAIT_MAX);
    });
}

/// A change survives the death of the leader that is narrowing a lease for it, even its own.
fn cache_leader_killed_while_narrowing() {
    each_change(|test, change, [leader, other, writer]| {
        test.narrowing_round(change, *pick(&[leader, other]), writer, |cluster| {
            cluster.inject(KillRaftd(leader))
        });
    });
}

/// A change recalls the TTLs of another mount on the same node.
fn cache_second_mount() {
    each_change(|test, change, hosts| {
        let host = *pick(&hosts);
        test.round(change, host, host, |_| ());
    });
}

/// No size, time, link count or listing is stale after a lost lease, an election or a restart.
fn contents_through_faults() {
    let rounds = Cell::new(below(6));
    each_change_of_contents(|test, change, [leader, a, b]| {
        let number = rounds.replace(rounds.get() + 1) % 6;
        let (holder, writer) = match number {
            0..=2 => (a, *pick(&[leader, b])),
            3 => (leader, a),
            4 => (*pick(&[leader, b]), a),
            _ => (a, *pick(&[leader, a])),
        };
        test.round(change, holder, writer, |cluster| match number {
            0 => drop(cluster.inject(Delay(around(holder), 4 * DISTANCE))),
            1 | 3 => {
                cluster.inject(ClockDrift(holder, -40_000));
                cluster.inject(pick(&[Cut, Reject])(around(holder)));
            }
            2 => {
                cluster.inject(Cut(around(holder)));
                cluster.inject(KillRaftd(leader));
            }
            4 => {
                let id = cluster.node(writer).state().id;
                let _ = cluster.node(leader).command(CtlReq::Transfer(Some(id)));
            }
            _ => {
                cluster.inject(KillRaftd(holder));
                await_that("restart", || cluster.node(holder).host.is_ready());
            }
        });
    });
}

/// A change waits for a mount that is slow to give up contents, on its own node as on another, but
/// only until the lease of that mount ends.
fn contents_of_slow_holder() {
    let rounds = Cell::new(below(2));
    each_change_of_contents(|test, change, hosts| {
        let holder = *pick(&hosts);
        let is_sibling = rounds.replace(rounds.get() + 1).is_multiple_of(2);
        let writer = if is_sibling { holder } else { holder % 3 + 1 };
        let set_delay = |delay| test.readers[holder - 1].kernel_cache().contents_delay = delay;
        test.while_reading(holder, || {
            set_delay(*pick(&[ms(50), RECALL_TIME, secs(2)]));
            let start = now();
            test.change(writer, change);
            // The others have several steps, each of which may wait.
            if matches!(
                change,
                CacheChange::Truncate | CacheChange::Utimes | CacheChange::Link
            ) {
                check_wait(change, now() - start, FAILED_WAIT_MAX);
            }
        });
        set_delay(Duration::ZERO);
    });
}

/// The mode of `ino` as the kernel of `mount` sees it, and whether it then has a TTL for that.
fn read_mode(mount: &Arc<Client>, ino: InodeNo) -> (u64, bool) {
    let host = mount.host.clone();
    let mount = mount.clone();
    let read = move || {
        let cached = || mount.kernel_cache().get(&Key::Mode(ino));
        let mode = cached().unwrap_or_else(|| {
            let reply = mount.call_through_kernel(FsOp::GetattrLeased { ino });
            (attr_of(reply.expect("getattr")).mode & PERMISSIONS).into()
        });
        (mode, cached().is_some())
    };
    host.spawn("reader", read).join().unwrap()
}

fn chmod(ino: InodeNo, mode: u32) -> FsOp {
    let set = SetAttr {
        mode: Some(mode),
        ..SetAttr::default()
    };
    FsOp::Setattr {
        ino,
        set,
        early: false,
        owner: None,
    }
}

/// Sends all of `ops` before it waits, as an import does.  Returns the inodes in the replies.
fn pipeline(dfsctl: &Client, ops: impl Iterator<Item = FsOp>) -> Vec<InodeNo> {
    let sent = Vec::from_iter(ops.map(|op| dfsctl.start(op)));
    let replies = sent.into_iter().map(|it| dfsctl.wait(it).expect("import"));
    replies.map(|(reply, _)| attr_of(reply).ino).collect()
}

/// Behind a distant leader, the changes of dfsctl wait for a slow holder without holding up others.
/// They keep their order, take few round trips, and leave the holder its other TTLs.
fn cache_slow_holder_and_distant_import() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let leader = cluster.leader();
    let writer = leader % 3 + 1;
    let holder = *pick(&[leader, (leader + 1) % 3 + 1]);
    let [bystander, reader] = [writer, holder].map(|host| add_mount(&cluster, host, 2));
    let new_dir = |name: String| call_mount(&bystander, mkdir(InodeNo::ROOT, name.into()));
    // The leader excludes inodes in blocks of 256, and the root is to be in another.
    (0..256).for_each(|n| drop(new_dir(format!("old{n}")).expect("mkdir")));
    let dir = attr_of(new_dir("import".into()).expect("mkdir").0).ino;
    cluster.inject(Delay(around(writer), DISTANCE));
    sleep(secs(5));
    let host = bystander.host.clone();
    let holder = reader.clone();
    let import = move |dfsctl: &Arc<Client>| {
        for mount in [dfsctl, &holder] {
            call_mount(mount, walk(InodeNo::ROOT, "import"))?;
        }
        let new = pipeline(dfsctl, (0..40).map(|n| mkdir(dir, n.to_string().into())));
        await_that("TTL", || read_mode(&holder, dir).1);
        holder.kernel_cache().recall_delay = RECALL_TIME;
        let changes = new.iter().map(|ino| chmod(*ino, 0o700));
        let start = now();
        pipeline(
            dfsctl,
            changes.chain([0o700, 0o711].map(|mode| chmod(dir, mode))),
        );
        Ok(now() - start)
    };
    let importing = bystander.host.spawn("import", move || {
        Client::with_dfsctl(&host, secs(5), import)
    });
    for number in (0..).take_while(|_| !importing.is_finished()) {
        let start = now();
        new_dir(number.to_string()).expect("mkdir");
        if now() - start > 8 * DISTANCE + CHANGE_TIME {
            fail!("cache: unrelated mkdir took {:?}", now() - start);
        }
    }
    let took = importing.join().unwrap().expect("import");
    if !(RECALL_TIME..RECALL_TIME + 30 * DISTANCE).contains(&took) {
        fail!("cache: import took {took:?}");
    }
    // A mount gets no TTL until it has confirmed its late recalls.  An exclusion would last longer.
    reader.kernel_cache().recall_delay = Duration::ZERO;
    let start = now();
    await_that("TTL", || read_mode(&reader, InodeNo::ROOT).1);
    let waited = now() - start;
    let (mode, _) = read_mode(&reader, dir);
    if mode != 0o711 || waited > RECALL_TIME + CHANGE_TIME {
        fail!("cache: after the import: mode {mode:o}, TTL for the root after {waited:?}");
    }
    cluster.heal_all();
    cluster.finish();
}

/// A change stays announced while it waits behind writes, so that it need not wait for a holder
/// again at the leader, where it would hold up others.
fn cache_change_behind_backlog() {
    /// By this time the leader has forgotten an announcement, and the holder has a new lease.
    const FORGOTTEN: Duration = ms(1800);
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let leader = cluster.leader();
    let writer = leader % 3 + 1;
    let holder = *pick(&[leader, (leader + 1) % 3 + 1]);
    let [mount, reader] = [writer, holder].map(|host| add_mount(&cluster, host, 2));
    let made = call_mount(&mount, mkdir(InodeNo::ROOT, "served".into()));
    let dir = attr_of(made.expect("mkdir").0).ino;
    call_mount(&reader, walk(InodeNo::ROOT, "served")).expect("walk");
    // The window of writes grows with each round trip, so that the backlog lasts some seconds.
    cluster.inject(Delay(around(writer), ms(150)));
    sleep(secs(5));
    await_that("TTL", || read_mode(&reader, dir).1);
    let import = move |dfsctl: &Arc<Client>| {
        call_mount(dfsctl, walk(InodeNo::ROOT, "served"))?;
        let file = attr_of(call_mount(dfsctl, create(dir, "large".into()))?.0).ino;
        let len = WRITE_MAX as u64;
        let writes = Vec::from_iter((0..(15 << 20) / len).map(|n| {
            let (op, data) = write(file, Run { byte: 1, len }, n * len, false, true);
            dfsctl.send(op, data, ChannelKind::Control)
        }));
        pipeline(dfsctl, [chmod(dir, 0o700)].into_iter());
        writes
            .into_iter()
            .try_for_each(|it| dfsctl.wait(it).map(drop))
    };
    let host = mount.host.clone();
    let importing = mount.host.spawn("import", move || {
        Client::with_dfsctl(&host, secs(30), import)
    });
    await_that("recall", || !read_mode(&reader, dir).1);
    let announced = now();
    while now() < announced + FORGOTTEN {
        let state = read_mode(&reader, dir);
        let waited = now() - announced;
        if state != (0o755, false) {
            fail!("cache: mode and TTL are {state:?}, {waited:?} after the announcement");
        }
        sleep(ms(10));
    }
    cluster.heal_all();
    importing.join().unwrap().expect("import");
    cluster.finish();
}

/// A lease that is older than a write delegation does not cover the files created under that.
fn cache_lease_before_delegation() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let reader = add_mount(&cluster, 1, 2);
    let (writer, dir) = new_directory_ahead(&cluster, &cluster.node(2));
    while !read_mode(&reader, InodeNo::ROOT).1 {
        sleep(ms(1));
    }
    let last = 2 * WARM_UP;
    for number in 0..=last {
        call_mount(&writer, create(dir, number.to_string().into())).expect("create");
        sleep(ms(2));
    }
    // A walk of several names has the changes committed, but leaves the delegation in force.
    let found = call_mount(&reader, walk(InodeNo::ROOT, &format!("new/{last}")));
    let ino = attr_of(found.expect("walk").0).ino;
    read_mode(&reader, ino);
    call_mount(&writer, chmod(ino, 0)).expect("chmod");
    let (mode, _) = read_mode(&reader, ino);
    if mode != 0 {
        fail!("cache: mode {mode:o} after an acknowledged chmod 0");
    }
    cluster.finish();
}

/// The checker finds stale names and modes in a kernel that uses its TTLs for too long.
fn cache_overstayed_ttl() {
    let cluster = each_change(|test, change, [leader, holder, _]| {
        test.round(change, holder, leader, |_| {
            test.readers[holder - 1].kernel_cache().overstay = ms(300);
        });
        let mut cache = test.readers[holder - 1].kernel_cache();
        cache.overstay = Duration::ZERO;
        cache.clear();
    });
    let stale = cluster.workload.overstayed();
    let names = stale
        .iter()
        .filter(|key| matches!(key, Key::Name(..)))
        .count();
    if names == 0 || names == stale.len() {
        fail!(
            "cache: overstayed TTLs: only {names} names and {} modes found",
            stale.len() - names
        );
    }
}
