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

//! Scripted tests of wall clocks that differ.

use super::Scenario;
use super::test_file::await_that;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::{ClockJump, Down, SlowDisk};
use crate::scenario::fault::Outage::Kill;
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use common::ctl::MemberRole::Witness;
use common::ctl::{CtlRep, CtlReq};
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    leader_with_wrong_clock,
    follower_with_wrong_clock,
    all_clocks_differ,
];

const HOUR: i64 = 3_600_000;

/// Waits until dfsctl health reports the clocks of exactly these hosts.
fn expect_reported(cluster: &Cluster, hosts: &[usize]) {
    let mut want = Vec::from_iter(hosts.iter().map(|host| cluster.node(*host).state().id));
    want.sort();
    cluster.retry("health", || {
        let replies = cluster.node(1).command(CtlReq::ShowHealth)?.into_iter();
        let got = Vec::from_iter(replies.filter_map(|reply| match reply {
            CtlRep::Problem(problem) if problem.kind == "clock" => problem.node,
            _ => None,
        }));
        (got == want)
            .then_some(())
            .ok_or(format!("clocks of {got:?}"))
    });
}

fn expect_leader(cluster: &Cluster, host: usize) {
    cluster.retry("transfer", || {
        _ = cluster.node(host).commit();
        let leads = cluster.current_leader()?.index() == host;
        leads.then_some(()).ok_or("another node leads".into())
    });
}

/// A leader with a wrong clock gives way, but leads again if the other data node has a worse fault.
fn leader_with_wrong_clock() {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness));
    let wrong = cluster.leader();
    let jump = cluster.inject(ClockJump(wrong, -HOUR));
    expect_reported(&cluster, &[wrong]);
    expect_leader(&cluster, 3 - wrong);
    let slow = cluster.inject(SlowDisk(3 - wrong, secs(2)));
    expect_leader(&cluster, wrong);
    cluster.heal(slow);
    cluster.heal(jump);
    expect_reported(&cluster, &[]);
    cluster.finish();
}

/// A follower with a wrong clock does not succeed a dead leader, not even for a moment.
fn follower_with_wrong_clock() {
    let cluster = Cluster::form(Layout::static_peers(3));
    // An idle cluster has equal logs, so either follower could win.
    cluster.workload.finish(&[]);
    let wrong = cluster.leader() % 3 + 1;
    cluster.inject(ClockJump(wrong, HOUR));
    for _ in 0..4 {
        expect_reported(&cluster, &[wrong]);
        sleep(secs(15));
        let old = cluster.leader();
        let down = cluster.inject(Down(old, Kill));
        await_that("new leader", || {
            let leaders = cluster.claimed_leaders();
            if leaders.iter().any(|node| node.index() == wrong) {
                fail!("clock: host {wrong}: elected with a wrong clock");
            }
            leaders.iter().any(|node| node.index() != old)
        });
        cluster.heal(down);
    }
    cluster.finish();
}

/// Without a majority for any time, every node is reported and the cluster serves.
fn all_clocks_differ() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.inject(ClockJump(1, HOUR));
    cluster.inject(ClockJump(2, -HOUR));
    expect_reported(&cluster, &[1, 2, 3]);
    cluster.expect_liveness();
    cluster.finish();
}
