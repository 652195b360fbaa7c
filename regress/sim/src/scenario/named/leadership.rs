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

//! Scripted tests of elections and leadership transfers.

use super::Scenario;
use super::test_file::{BYTE, OFFSET, TestFile};
use crate::random::{millis, range};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::{around, between};
use crate::scenario::formation::Layout;
use crate::scenario::node::Phase;
use crate::scenario::{ms, secs};
use common::ctl::CtlReq;
use common::ctl::MemberRole::{Learner, Witness};
use std::net::SocketAddr;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![
    distant_leader,
    receding_leader,
    unreachable_leader,
    leader_reachable_on_one_link,
    unreachable_successor,
    unreachable_leader_of_two,
    demoted_leader,
    witness_has_newest_log,
    unhealthy_voter_has_newest_log,
    stalled_leader_with_witness,
    full_log_with_witness,
    kill_during_transfer_to_witness,
    slow_leader_with_witness,
    slow_leader_without_successor,
    suspend_before_first_read,
    dead_connections,
    delayed_batch_without_leader,
];

/// A leader whose heartbeats arrive, but too late for a lease, gives way.
fn distant_leader() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.inject(Delay(around(cluster.leader()), millis(400, 1000)));
    cluster.work(secs(1));
    cluster.expect_liveness();
    cluster.finish();
}

/// The leader is replaced if its round trip grows to many seconds in steps that cause no election.
fn receding_leader() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let leader = cluster.leader();
    for step in 1..=range(13..=20) {
        cluster.inject(Delay(around(leader), ms(200 * step)));
        cluster.work(ms(100));
    }
    cluster.expect_liveness();
    cluster.finish();
}

/// The leader is replaced if one or both followers cannot connect to it, although it reaches them.
fn unreachable_leader() {
    let cluster = Cluster::form(Layout::tokens(3));
    let leader = cluster.leader();
    with_wrong_address(&cluster, leader, || {
        for follower in 0..range(1..=2) as usize {
            cluster.inject(Reset(leader, (leader + follower) % 3 + 1));
        }
        cluster.expect_liveness();
    });
    cluster.finish();
}

/// The leader is replaced if a follower has lost one of its two links to it, and cannot reconnect.
fn leader_reachable_on_one_link() {
    let cluster = Cluster::form(Layout::tokens(3));
    // The fault breaks a random part of the connections, so repeat it.
    for _ in 0..6 {
        let leader = cluster.leader();
        with_wrong_address(&cluster, leader, || {
            cluster.inject(DeadConnections(leader, leader % 3 + 1));
            cluster.inject(DeadConnections(leader, (leader + 1) % 3 + 1));
            cluster.expect_liveness();
        });
        sleep(secs(15));
    }
    cluster.finish();
}

/// A leader with a slow disk is replaced by the only other candidate, although a learner cannot
/// connect to that candidate.
fn unreachable_successor() {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness).with(Learner));
    let leader = cluster.leader();
    let learner = 4;
    let successor = 3 - leader;
    with_wrong_address(&cluster, successor, || {
        cluster.inject(Reset(successor, learner));
        sleep(secs(15));
        let slow = cluster.inject(SlowDisk(leader, secs(2)));
        cluster.retry("transfer", || {
            _ = cluster.node(successor).commit();
            let is_done = cluster.current_leader()?.index() == successor;
            is_done.then_some(()).ok_or("the leader remains".into())
        });
        cluster.heal(slow);
    });
    cluster.finish();
}

/// An unreachable leader does not transfer to a voter that would need its vote.
fn unreachable_leader_of_two() {
    let cluster = Cluster::form(Layout::tokens(2).with(Learner));
    let leader = cluster.node(cluster.leader());
    let learner = 3;
    let host = leader.index();
    let node = leader.state().id;
    let right = leader.host.addr();
    let set = |addr| leader.command(CtlReq::SetAddress { node, addr });
    cluster.retry("address", || set(SocketAddr::new(right.ip(), 1)));
    cluster.work(ms(500));
    cluster.inject(Reset(host, 3 - host));
    cluster.inject(Reset(host, learner));
    sleep(secs(15));
    cluster.retry("address", || set(right));
    cluster.finish();
}

/// Runs `test` while the member table has a wrong port for `host`.  Open connections remain.
pub fn with_wrong_address(cluster: &Cluster, host: usize, test: impl FnOnce()) {
    let member = cluster.node(host);
    let node = member.state().id;
    let right = member.host.addr();
    let set = |addr| {
        let other = cluster.any_member()?;
        other.command(CtlReq::SetAddress { node, addr })
    };
    member.edit().phase = Phase::Changing;
    let wrong = SocketAddr::new(right.ip(), right.port() + 1);
    cluster.retry("address", || set(wrong));
    cluster.work(ms(500));
    test();
    cluster.retry("address", || set(right));
    member.edit().phase = Phase::Member;
}

/// A voter that is elected in the middle of its demotion does not remain leader as a learner.
fn demoted_leader() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let leader = cluster.node(cluster.leader());
    let demoted = cluster.node(leader.index() % 3 + 1);
    // Without the third node, the leader can neither commit the new configuration nor be elected.
    let links = between(&[leader.index()], &[demoted.index() % 3 + 1]);
    let cut = cluster.inject(Cut(links));
    let node = demoted.state().id;
    let votes = false;
    _ = leader.query(CtlReq::SetVoter { node, votes }, ms(400));
    cluster.inject(KillRaftd(leader.index()));
    cluster.work(secs(5));
    cluster.heal(cut);
    cluster.set_voter(&demoted, false);
    cluster.finish();
}

/// Only the witness can win the election, although it declines to lead.
fn witness_has_newest_log() {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness));
    let leader = cluster.leader();
    let lag = cluster.inject(Reject(around(3 - leader)));
    cluster.expect_liveness();
    cluster.inject(Down(leader, Kill));
    cluster.heal(lag);
    cluster.expect_liveness();
    cluster.finish();
}

/// Only a voter whose disk has just been slow can win the election.
fn unhealthy_voter_has_newest_log() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let leader = cluster.leader();
    let slow = cluster.inject(SlowDisk(leader % 3 + 1, secs(2)));
    cluster.work(secs(3));
    cluster.heal(slow);
    let lag = cluster.inject(Reject(around((leader + 1) % 3 + 1)));
    cluster.expect_liveness();
    cluster.inject(Down(leader, Kill));
    cluster.heal(lag);
    cluster.expect_liveness();
    cluster.finish();
}

/// A leader that cannot apply entries gives way, although it reaches only the witness.
fn stalled_leader_with_witness() {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness));
    let leader = cluster.node(cluster.leader());
    let host = leader.index();
    let other = 3 - leader.index();
    cluster.inject(Cut(between(&[host], &[other])));
    sleep(secs(2));
    cluster.inject(FullDisk(host, 0));
    cluster.retry("stall", || {
        cluster.workload.grow_metadata(&leader.host, 150);
        let alarm = leader.summary()?.alarm.unwrap_or_default();
        let is_stalled = alarm.contains("No space") || alarm.contains("waiting for space");
        is_stalled.then_some(()).ok_or(format!("alarm: {alarm}"))
    });
    cluster.retry("service", || cluster.node(other).commit());
    cluster.finish();
}

/// A leader with a full log serves reads while the other data node is isolated, and transfers
/// leadership once the witness reaches that node.
fn full_log_with_witness() {
    transfer_with_full_log(|_| {});
}

/// The other data node serves although raftd is killed on one node during that transfer.
fn kill_during_transfer_to_witness() {
    transfer_with_full_log(|cluster| {
        sleep(millis(0, 300));
        cluster.inject(KillRaftd(range(1..=3) as usize));
    });
}

/// Fills the leader's log, and runs `disturb` when the witness can reach the other data node.
fn transfer_with_full_log(disturb: impl FnOnce(&Cluster)) {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness));
    let [written, read] = ["written", "read"].map(|name| TestFile::create(&cluster, name));
    let host = cluster.leader();
    let other = 3 - host;
    let isolation = cluster.inject(Cut(around(other)));
    sleep(secs(2));
    cluster.inject(FullDisk(host, 0));
    // After a checkpoint the leader could free its log, so the database must not fit.
    cluster.retry("failed checkpoint", || {
        cluster.workload.grow_metadata(&cluster.node(host).host, 50);
        let alarm = cluster.node(host).summary()?.alarm.unwrap_or_default();
        alarm.contains("No space").then_some(()).ok_or(alarm)
    });
    cluster.retry("stall", || {
        while written.try_fill(host, OFFSET, BYTE).is_ok() {}
        let log = cluster.node(host).log()?;
        let is_stalled = log.flushed < log.last;
        is_stalled.then_some(()).ok_or("the log is flushed".into())
    });
    sleep(secs(8));
    if let Err(cause) = read.read(host) {
        fail!("full log: {cause}");
    }
    cluster.inject(Cut(between(&[host], &[other])));
    cluster.heal(isolation);
    disturb(&cluster);
    cluster.retry("service", || cluster.node(other).commit());
    cluster.finish();
}

/// A leader whose flushes take seconds transfers leadership, although it reaches only the witness.
fn slow_leader_with_witness() {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness));
    let host = cluster.leader();
    let other = 3 - host;
    cluster.inject(Cut(between(&[host], &[other])));
    sleep(secs(2));
    cluster.inject(SlowDisk(host, secs(12)));
    cluster.workload.grow_metadata(&cluster.node(host).host, 10);
    cluster.retry("service", || cluster.node(other).commit());
    cluster.finish();
}

/// A slow leader stays if the other data node needs a resync, although the witness reaches it.
fn slow_leader_without_successor() {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness));
    let file = TestFile::create(&cluster, "file");
    let host = cluster.leader();
    cluster.inject(Cut(between(&[host], &[3 - host])));
    cluster.retry("compaction", || {
        (0..50).try_for_each(|_| file.try_fill(host, OFFSET, BYTE))?;
        let is_compacted = cluster.node(host).log()?.floor > cluster.node(3 - host).log()?.last;
        is_compacted.then_some(()).ok_or("the log is kept".into())
    });
    let term = || cluster.retry("term", || cluster.node(host).summary()).term;
    let before = term();
    cluster.inject(SlowDisk(host, secs(12)));
    _ = cluster.node(host).commit();
    sleep(secs(5));
    if term() != before {
        fail!("leadership: host {host}: transferred without a successor");
    }
    cluster.finish();
}

/// A leader notices a suspend, which ends its lease, although it had not used the lease before.
fn suspend_before_first_read() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let old = cluster.node(cluster.leader());
    // For a minute the followers renew their read leases, which would use the new leader's lease.
    sleep(secs(63));
    // A transfer by dfsctl would end with a read barrier on the new leader.
    cluster.inject(Down(old.index(), Stop));
    let new = cluster.retry("election", || {
        cluster.claimed_leaders().pop().ok_or("no leader".into())
    });
    sleep(ms(50));
    cluster.inject(Suspend(new.index(), secs(5)));
    cluster.inject(Cut(around(new.index())));
    sleep(secs(5));
    if new.is_current() {
        fail!("lease: host {}: current after a suspend", new.index());
    }
    cluster.finish();
}

/// Each kind of connection to the leader is replaced when it silently stops delivering.
fn dead_connections() {
    let cluster = Cluster::form(Layout::static_peers(3));
    for _ in 0..4 {
        cluster.work(ms(200));
        let leader = cluster.leader();
        cluster.inject(DeadConnections(leader, leader % 3 + 1));
        cluster.expect_liveness();
    }
    cluster.finish();
}

/// raftd does not spin if the batched release of an unlinked file is due during a slow election.
fn delayed_batch_without_leader() {
    let cluster = Cluster::form(Layout::static_peers(3));
    for _ in 0..6 {
        let leader = cluster.node(cluster.leader());
        cluster.workload.cycle_lock_file(&leader.host, 2);
        sleep(millis(50, 130));
        let slow = [1, 2, 3].map(|host| cluster.inject(SlowDisk(host, ms(150))));
        _ = leader.command(CtlReq::Transfer(None));
        slow.into_iter().for_each(|fault| cluster.heal(fault));
        cluster.expect_liveness();
    }
    cluster.finish();
}
