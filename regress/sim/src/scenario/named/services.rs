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

//! Scripted tests of services: the time of a failover, what must not cause one, and former holders
//! that go on writing.

use super::Scenario;
use super::test_file::await_that;
use crate::host::{Holding, ServiceFault};
use crate::kernel::now;
use crate::random::{millis, pick};
use crate::report::counted;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::{self, Cut, Delay, Down, KillRaftd};
use crate::scenario::fault::Outage::{Kill, PowerLoss, Stop};
use crate::scenario::fault::{around, one_way};
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{FENCED, Services};
use common::ctl::CtlReq;
use common::ctl::service::ServiceCommand;
use common::service::DEFAULT_LEASE;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

pub const SCENARIOS: &[Scenario] = scenarios![
    service_holder_crashes,
    service_outlasts_leader,
    service_outlasts_distant_leader,
    service_outlasts_restart,
    service_frozen_after_restart,
    service_holder_overstays,
];

const NAME: &str = "db";
/// From the crash of a holder to the start command of its successor.
const FAILOVER_MAX: Duration = secs(4);
/// From a stop of the holder's dfsd to the same, with the slowest stop command.
const HANDOVER_MAX: Duration = ms(1500);

fn form() -> Arc<Cluster> {
    let services = Services {
        names: &[NAME],
        lease: DEFAULT_LEASE,
    };
    Cluster::form(Layout::static_peers(3).with_services(services))
}

/// Waits until the service runs with two standbys, on the leader or else on a follower.
fn settle(cluster: &Cluster, on_leader: bool) -> Arc<Holding> {
    cluster.retry("placement", || {
        let holding = cluster.expect_running(NAME);
        // A voter that has just started must see a renewal, and a standby must have enrolled.
        sleep(secs(1));
        let leader = cluster.node(cluster.leader());
        let service = leader.service(NAME)?;
        let holder = holding.host.index;
        if (holder == leader.index()) != on_leader {
            let to = if on_leader { holder } else { holder % 3 + 1 };
            leader.command(CtlReq::Transfer(Some(cluster.node(to).state().id)))?;
        } else if service.standbys.len() == 2 && holding.is_within_lease() {
            return Ok(holding);
        }
        Err(format!("{service:?}"))
    })
}

/// Waits for the start command of a later grant than `old`, and returns that grant.
fn await_successor(old: &Holding) -> Arc<Holding> {
    let is_next = |it: &Arc<Holding>| it.fence > old.fence && it.state().started_at.is_some();
    let find = || Holding::all(NAME).into_iter().find(is_next);
    await_that("successor", || find().is_some());
    find().expect("a successor")
}

fn expect_undisturbed(holding: &Holding, event: &str) {
    if !holding.is_within_lease() || holding.state().is_stopping {
        fail!(
            "service {NAME}: h{}: lost after {event}",
            holding.host.index
        );
    }
}

fn service_holder_crashes() {
    let cluster = form();
    for (is_leader, outage, limit) in [
        (false, PowerLoss, FAILOVER_MAX),
        (true, PowerLoss, FAILOVER_MAX),
        (*pick(&[false, true]), Stop, HANDOVER_MAX),
    ] {
        let old = settle(&cluster, is_leader);
        cluster.work(millis(1, 500));
        let since = now();
        let down = cluster.inject(Down(old.host.index, outage));
        let time = await_successor(&old).state().started_at.expect("started") - since;
        trace!("scenario: {outage:?}, leader {is_leader}: replaced in {time:?}");
        if time > limit {
            fail!("service {NAME}: {outage:?}, leader {is_leader}: replaced only in {time:?}");
        }
        cluster.heal(down);
    }
    cluster.finish();
}

/// Takes away leaders that do not hold the service, at this one-way latency.
fn lose_leaders(latency: Option<Duration>) {
    let cluster = form();
    let hosts = cluster.hosts();
    if let Some(latency) = latency {
        cluster.inject(Delay(one_way(&hosts, &hosts), latency));
    }
    let faults: [fn(usize) -> Fault; 2] = [
        |host| Down(host, *pick(&[Kill, PowerLoss])),
        |host| Cut(around(host)),
    ];
    for fault in faults {
        let holding = settle(&cluster, false);
        cluster.work(millis(1, 500));
        let loss = cluster.inject(fault(cluster.leader()));
        cluster.work(DEFAULT_LEASE * 2);
        cluster.heal(loss);
        expect_undisturbed(&holding, "the loss of the leader");
    }
    cluster.finish();
}

fn service_outlasts_leader() {
    lose_leaders(None);
}

fn service_outlasts_distant_leader() {
    lose_leaders(Some(ms(20)));
}

/// The long lease of dfsctl restart keeps the service in place, and is short again afterwards.
fn service_outlasts_restart() {
    let cluster = form();
    let old = settle(&cluster, *pick(&[false, true]));
    let host = old.host.index;
    cluster.retry("restart", || cluster.node(host).command(CtlReq::Restart));
    let cut = cluster.inject(Cut(around(host)));
    cluster.work(DEFAULT_LEASE * 2);
    cluster.heal(cut);
    cluster.expect_members();
    sleep(secs(1));
    expect_undisturbed(&old, "dfsctl restart");
    let since = now();
    cluster.inject(Down(host, PowerLoss));
    let time = await_successor(&old).state().started_at.expect("started") - since;
    if time > FAILOVER_MAX {
        fail!("service {NAME}: after dfsctl restart: replaced only in {time:?}");
    }
    cluster.finish();
}

/// A frozen service process keeps the long lease of dfsctl restart, so the voters must keep it too.
fn service_frozen_after_restart() {
    let cluster = form();
    let host = settle(&cluster, false).host.index;
    cluster.retry("restart", || cluster.node(host).command(CtlReq::Restart));
    let cut = cluster.inject(Cut(around(host)));
    sleep(secs(1));
    cluster.inject(Fault::Service(host, ServiceFault::Freeze(secs(60))));
    cluster.heal(cut);
    cluster.expect_members();
    sleep(secs(1));
    cluster.inject(Cut(around(host)));
    sleep(FAILOVER_MAX);
    cluster.inject(Fault::Service(host, ServiceFault::Freeze(Duration::ZERO)));
    cluster.finish();
}

/// A frozen holder writes while its successor runs, also through a new raftd, and then gets the
/// service back.
fn service_holder_overstays() {
    let cluster = form();
    let old = settle(&cluster, *pick(&[false, true]));
    let host = old.host.index;
    cluster.inject(Fault::Service(host, ServiceFault::Freeze(secs(60))));
    let cut = cluster.inject(Cut(around(host)));
    let new = await_successor(&old);
    await_that("read by the successor", || new.state().has_read);
    cluster.inject(KillRaftd(host));
    cluster.heal(cut);
    await_that("refused change", || counted(FENCED) > 0);
    cluster.inject(Fault::Service(host, ServiceFault::Freeze(Duration::ZERO)));
    let back = ServiceCommand::Move(cluster.node(host).state().id);
    cluster.retry("move", || cluster.node(host).command_service(NAME, back));
    if await_successor(&new).host.index != host {
        fail!("service {NAME}: not moved to h{host}");
    }
    cluster.finish();
}
