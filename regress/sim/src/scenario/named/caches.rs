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

//! Scripted tests of cache leases.  In each round the kernel of one mount, the holder, has TTLs when
//! a fault begins, and keeps reading while another client makes a change.

use super::test_file::await_that;
use super::Scenario;
use crate::client::kernel_cache::Key;
use crate::client::{Client, Error};
use crate::random::{chance, pick};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::around;
use crate::scenario::fault::Fault::*;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::CacheChange;
use common::conf::{Mount, MountId};
use common::ctl::CtlReq;
use common::fs::FsError;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    cache_holder_cut_off,
    cache_leader_cut_off,
    cache_leader_killed,
    cache_leadership_transfer,
    cache_holder_restarted,
    cache_second_mount,
    cache_overstayed_ttl,
];

/// Three idle nodes, each with one mount for reads and one for changes.
struct Test {
    cluster: Arc<Cluster>,
    readers: [Arc<Client>; 3],
    writers: [Arc<Client>; 3],
}

/// `id` must differ from those of the workload's mounts.
fn add_mount(cluster: &Cluster, host: usize, id: u32) -> Arc<Client> {
    let node = cluster.node(host);
    let mut mount = Mount::new(MountId(id), format!("/mnt{id}").into());
    (mount.ahead, mount.timeout) = (false, secs(5));
    node.host.edit_conf(|conf| conf.mounts.push(mount.clone()));
    cluster.retry("reload", || node.command(CtlReq::Reload));
    let client = Client::new(&node.host, mount, node.host.mount_key(MountId(id)));
    let served = client.clone();
    node.host.spawn("fused", move || served.serve_mount());
    client
}

/// Runs `round` for each kind of change.  Its last argument has the hosts, with the leader first.
fn each_change(round: impl Fn(&Test, CacheChange, [usize; 3])) -> Arc<Cluster> {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let [readers, writers] = [2, 3].map(|id| [1, 2, 3].map(|host| add_mount(&cluster, host, id)));
    let test = Test {
        cluster,
        readers,
        writers,
    };
    // The workload may have moved a file away.
    let host = test.cluster.node(test.cluster.leader()).host.clone();
    test.cluster.workload.restore_cached(&host);
    for change in CacheChange::ALL {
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
        let [has_ttls, is_over] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let reader = self.cluster.node(holder).host.spawn("reader", {
            let (workload, mount) = (
                self.cluster.workload.clone(),
                self.readers[holder - 1].clone(),
            );
            let (has_ttls, is_over) = (has_ttls.clone(), is_over.clone());
            move || {
                while !is_over.load(Relaxed) {
                    has_ttls.store(workload.read_cached(&mount) == Ok(true), Relaxed);
                }
            }
        });
        self.cluster.retry("TTLs", || {
            if has_ttls.load(Relaxed) {
                return Ok(());
            }
            Err("none granted".into())
        });
        disturb(&self.cluster);
        self.change(writer, change);
        sleep(ms(300));
        self.cluster.heal_all();
        is_over.store(true, Relaxed);
        reader.join().unwrap();
    }

    fn change(&self, host: usize, change: CacheChange) {
        self.cluster.retry("change", || {
            let (workload, mount) = (
                self.cluster.workload.clone(),
                self.writers[host - 1].clone(),
            );
            let run = move || workload.change_cached(&mount, change);
            match self
                .cluster
                .node(host)
                .host
                .spawn("writer", run)
                .join()
                .unwrap()
            {
                // An earlier attempt that timed out may have moved the file.
                Ok(()) | Err(Error::Fs(FsError::NotFound)) => Ok(()),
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

/// A change waits for the TTLs of another mount on the same node.
fn cache_second_mount() {
    each_change(|test, change, hosts| {
        let host = *pick(&hosts);
        test.round(change, host, host, |_| ());
    });
}

/// The checker finds stale names and modes in a kernel that uses its TTLs for too long.
fn cache_overstayed_ttl() {
    let cluster = each_change(|test, change, [leader, holder, _]| {
        test.round(change, holder, leader, |_| {
            test.readers[holder - 1].kernel_cache().overstay = ms(300);
        });
        test.readers[holder - 1].kernel_cache().overstay = ms(0);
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
