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

//! Scripted regression tests.  The seed still decides the workload, the thresholds and the order of
//! the threads.
//!
//! A script calls `Cluster::form`, then `inject`, `heal`, `work`, `expect_liveness` and the
//! procedures of membership.rs, and last `finish`, which heals all faults and runs all checks.

use super::cluster::Cluster;
use super::damage;
use super::fault::Fault::*;
use super::fault::Outage::*;
use super::fault::{around, between};
use super::formation::Layout;
use super::membership::wipe;
use super::node::{Node, Phase};
use super::{ms, secs};
use crate::kernel::disk::Area;
use crate::random::{chance, millis, range};
use common::ctl::CtlReq;
use common::ctl::MemberRole::{Learner, Voter, Witness};
use std::net::SocketAddr;
use std::thread::sleep;

pub const NAMED: &[(&str, fn())] = &[
    ("three_nodes", three_nodes),
    ("distant_leader", distant_leader),
    ("receding_leader", receding_leader),
    ("unreachable_leader", unreachable_leader),
    ("unreachable_successor", unreachable_successor),
    ("unreachable_leader_of_two", unreachable_leader_of_two),
    ("token_of_lagging_node", token_of_lagging_node),
    ("demoted_leader", demoted_leader),
    ("stop_on_slow_disk", stop_on_slow_disk),
    ("damaged_records", damaged_records),
    ("damaged_records_on_full_disk", damaged_records_on_full_disk),
    (
        "corrupt_block_and_checksum",
        damage::corrupt_block_and_checksum,
    ),
    (
        "lagging_source_without_leader",
        damage::lagging_source_without_leader,
    ),
    ("lagging_source_as_leader", damage::lagging_source_as_leader),
    (
        "unverified_sources_without_quorum",
        damage::unverified_sources_without_quorum,
    ),
    (
        "unverified_block_on_lagging_node",
        damage::unverified_block_on_lagging_node,
    ),
    (
        "unverified_block_without_quorum",
        damage::unverified_block_without_quorum,
    ),
    ("witness_has_newest_log", witness_has_newest_log),
    (
        "unhealthy_voter_has_newest_log",
        unhealthy_voter_has_newest_log,
    ),
    ("dead_connections", dead_connections),
    ("power_loss_after_checkpoint", power_loss_after_checkpoint),
    ("unknown_leader", unknown_leader),
    ("missed_joins", missed_joins),
    ("missed_turnover", missed_turnover),
    ("recovery_during_replacement", recovery_during_replacement),
    ("recovery_of_replaced_node", recovery_of_replaced_node),
    ("missed_witness", missed_witness),
    ("missed_replacements", missed_replacements),
    ("stop_on_full_disk", stop_on_full_disk),
    ("replaced_lock_holder", replaced_lock_holder),
    ("delayed_batch_without_leader", delayed_batch_without_leader),
    ("rejoined_leader", rejoined_leader),
];

/// No faults; measures the speed of the simulator.
fn three_nodes() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.work(secs(60));
    cluster.finish();
}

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

/// A leader with a slow disk is replaced by the only other candidate, although a learner cannot
/// connect to that candidate.
fn unreachable_successor() {
    let cluster = Cluster::form(Layout::tokens(2).with(Witness).with(Learner));
    let (leader, learner) = (cluster.leader(), 4);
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
    let (leader, learner) = (cluster.node(cluster.leader()), 3);
    let (host, node, right) = (leader.index(), leader.state().id, leader.host.addr());
    let set = |addr| leader.command(CtlReq::SetAddress { node, addr });
    cluster.retry("address", || set(SocketAddr::new(right.ip(), 1)));
    cluster.work(ms(500));
    cluster.inject(Reset(host, 3 - host));
    cluster.inject(Reset(host, learner));
    sleep(secs(15));
    cluster.retry("address", || set(right));
    cluster.finish();
}

/// A token has the issuer's current address, although the issuer had missed a change of it.
fn token_of_lagging_node() {
    let cluster = Cluster::form(Layout::tokens(3));
    let leader = cluster.node(cluster.leader());
    let issuer = cluster.node(leader.index() % 3 + 1);
    let (node, right) = (issuer.state().id, issuer.host.addr());
    let set = |addr| leader.command(CtlReq::SetAddress { node, addr });
    cluster.retry("address", || set(SocketAddr::new(right.ip(), 1)));
    cluster.retry("commit", || issuer.commit());
    let cut = cluster.inject(Cut(around(issuer.index())));
    cluster.retry("address", || set(right));
    let new = cluster.add_host(Voter);
    std::thread::scope(|threads| {
        threads.spawn(|| cluster.join(&new, Voter, &issuer));
        sleep(ms(100));
        cluster.heal(cut);
    });
    cluster.finish();
}

/// Runs `test` while the member table has a wrong port for `host`.  Open connections remain.
fn with_wrong_address(cluster: &Cluster, host: usize, test: impl FnOnce()) {
    let member = cluster.node(host);
    let (node, right) = (member.state().id, member.host.addr());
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
    // Without the third node, the leader can neither commit the joint configuration nor be elected.
    let links = between(&[leader.index()], &[demoted.index() % 3 + 1]);
    let cut = cluster.inject(Cut(links));
    let (node, votes) = (demoted.state().id, false);
    _ = leader.query(CtlReq::SetVoter { node, votes }, ms(400));
    cluster.inject(KillRaftd(leader.index()));
    cluster.work(secs(5));
    cluster.heal(cut);
    cluster.set_voter(&demoted, false);
    cluster.finish();
}

/// Damaged metadata records lead to a resync, whichever part of raftd reads them first.
fn damaged_records() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let host = cluster.leader() % 3 + 1;
    // The stop moves all records from memory to the disk.
    cluster.heal(cluster.inject(Down(host, Stop)));
    cluster.expect_liveness();
    for _ in 0..100 {
        cluster.inject(FlipBit(host, Area::Meta));
    }
    cluster.heal(cluster.inject(Down(host, Stop)));
    cluster.finish();
}

/// dfsd keeps running if it finds damaged metadata and has no space to record the resync.
fn damaged_records_on_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let host = cluster.leader() % 3 + 1;
    cluster.heal(cluster.inject(Down(host, Stop)));
    cluster.expect_liveness();
    cluster.inject(FullDisk(host, 0));
    for _ in 0..100 {
        cluster.inject(FlipBit(host, Area::Meta));
    }
    cluster.work(secs(3));
    if let Some(fatal) = cluster.node(host).host.take_fatals().pop() {
        fail!("fatal: host {host}: {}", fatal.message);
    }
    cluster.finish();
}

/// raftd does not crash at a stop while openraft is waiting for the flush of a vote.
fn stop_on_slow_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let leader = cluster.node(cluster.leader());
    let slow = leader.index() % 3 + 1;
    cluster.inject(SlowDisk(slow, secs(3)));
    cluster.work(ms(100));
    _ = leader.command(CtlReq::Transfer(None));
    cluster.inject(Down(slow, Stop));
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

/// A checkpoint is on the disk before the log that it covers is freed.
fn power_loss_after_checkpoint() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.retry("compaction", || {
        cluster.work(ms(500));
        let is_compacted = cluster.node(1).log()?.first > 1;
        is_compacted.then_some(()).ok_or("no log was freed".into())
    });
    for host in cluster.hosts() {
        cluster.inject(Down(host, PowerLoss));
    }
    cluster.finish();
}

/// A node returns to a leader that has joined in its absence, while its last leader is still up.
fn unknown_leader() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let old = cluster.node(cluster.leader());
    let absence = cluster.inject(Down(old.index() % 3 + 1, Stop));
    let new = cluster.add_host(Voter);
    cluster.join(&new, Voter, &old);
    cluster.retry("transfer", || {
        old.command(CtlReq::Transfer(Some(new.state().id)))
    });
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// A node forms a majority with two members that have joined in its absence.
fn missed_joins() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let absence = cluster.inject(Down(1, Stop));
    for issuer in [2, 4] {
        cluster.join(&cluster.add_host(Voter), Voter, &cluster.node(issuer));
    }
    cluster.inject(Down(2, Kill));
    cluster.inject(Down(3, Kill));
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// A node resyncs from a member that has joined after all those that it knew had left.
fn missed_turnover() {
    let cluster = Cluster::form(Layout::tokens(3));
    let absence = cluster.inject(Down(1, Stop));
    for old in [2, 3, 4] {
        let (old, new) = (cluster.node(old), cluster.add_host(Voter));
        new.host.edit_conf(|conf| conf.log_limit = 1);
        cluster.join(&new, Voter, &old);
        cluster.leave(&old);
    }
    let newest = cluster.node(6);
    let missed = cluster.retry("log", || newest.log()).last;
    cluster.retry("compaction", || {
        cluster.work(ms(500));
        let is_compacted = newest.log()?.first > missed;
        is_compacted.then_some(()).ok_or("the log is kept".into())
    });
    cluster.inject(Down(5, Kill));
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// A node keeps its copy while its only possible source is a witness that has joined in its absence.
fn missed_witness() {
    let cluster = Cluster::form(Layout::tokens(2));
    let (first, second, third) = (cluster.node(1), cluster.node(2), cluster.add_host(Voter));
    third.host.edit_conf(|conf| conf.log_limit = 1);
    cluster.join(&third, Voter, &second);
    let missed = cluster.retry("log", || first.log()).last;
    let absence = cluster.inject(Down(1, Stop));
    let witness = cluster.add_host(Witness);
    witness.host.edit_conf(|conf| conf.log_limit = 1);
    cluster.join(&witness, Witness, &second);
    cluster.leave(&second);
    cluster.retry("compaction", || {
        cluster.work(ms(500));
        let is_compacted = witness.log()?.first > missed + 100;
        is_compacted.then_some(()).ok_or("the log is kept".into())
    });
    cluster.inject(Down(3, Kill));
    cluster.heal(absence);
    cluster.work(secs(20));
    if first.is_resyncing() {
        fail!("node 1 has given up the last copy of the file data");
    }
    cluster.finish();
}

/// A node forms a majority with two members whose disks and keys were replaced in its absence.
fn missed_replacements() {
    let cluster = Cluster::form(Layout::static_peers(5));
    let absence = cluster.inject(Down(1, Stop));
    for host in [2, 3] {
        cluster.replace_disk(&cluster.node(host), Voter, &cluster.node(4));
    }
    cluster.inject(Down(4, Kill));
    cluster.inject(Down(5, Kill));
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// A forced recovery ends a replacement, whether or not the new disk has connected yet.
fn recovery_during_replacement() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let (replaced, helper) = (cluster.node(3), cluster.node(1));
    cluster.finish();
    let id = replaced.state().id;
    wipe(&replaced);
    cluster.retry("replace", || helper.command(CtlReq::Replace(id)));
    if chance(0.5) {
        replaced.edit().is_disabled = false;
        cluster.start(&replaced);
        sleep(millis(300, 2000));
    }
    replaced.edit().phase = Phase::Changing;
    cluster.force_recovery();
}

/// A node that is recovered by force after its own replacement has begun cancels that replacement.
fn recovery_of_replaced_node() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.finish();
    sleep(secs(5));
    let leader = cluster.leader();
    let [helper, replaced] = [0, 1].map(|n| cluster.node((leader + n) % 3 + 1));
    // The helper presumes the node dead, but the leader still replicates to it.
    let cut = cluster.inject(Reject(between(&[helper.index()], &[replaced.index()])));
    cluster.retry("replace", || {
        let before = replaced.log()?.last;
        _ = helper.query(CtlReq::Replace(replaced.state().id), ms(5));
        let is_last = replaced.log()?.last == before + 1;
        is_last.then_some(()).ok_or("already cancelled".into())
    });
    cluster.heal(cut);
    cluster.recover_on(&replaced, 1.0);
}

/// A stop is clean although a checkpoint is waiting for space.
fn stop_on_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    for host in cluster.hosts() {
        let full = cluster.inject(FullDisk(host, 0));
        let writer = cluster.node(host % 3 + 1);
        cluster.workload.grow_metadata(&writer.host, 150);
        sleep(secs(2));
        let stop = cluster.inject(Down(host, Stop));
        cluster.heal(full);
        cluster.heal(stop);
        cluster.expect_liveness();
    }
    cluster.finish();
}

/// Restarts raftd with a corrupt log while `node` holds the lock.  It tries to resume its session.
fn damage_lock_holder(cluster: &Cluster, node: &Node) {
    cluster.retry("lock", || {
        cluster.workload.hold_lock(&node.host, secs(8));
        sleep(ms(100));
        let (locks, id) = (node.locks()?, node.state().id);
        let is_held = locks.iter().any(|lock| lock.held && lock.node == id);
        is_held.then_some(()).ok_or("not granted".into())
    });
    for _ in 0..20 {
        cluster.inject(FlipBit(node.index(), Area::Log));
    }
    cluster.inject(KillRaftd(node.index()));
}

/// A node serves after a rejoin that has ended its session just as its locks expired.
fn replaced_lock_holder() {
    let cluster = Cluster::form(Layout::static_peers(3));
    damage_lock_holder(&cluster, &cluster.node(cluster.leader() % 3 + 1));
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

/// A node that has rejoined under a new ID retires its old one although it leads by then.
fn rejoined_leader() {
    let cluster = Cluster::form(Layout::tokens(3));
    let leader = cluster.node(cluster.leader());
    let node = cluster.node(leader.index() % 3 + 1);
    // The old ID remains until its lock has expired.
    damage_lock_holder(&cluster, &node);
    cluster.retry("transfer", || match node.own_row()?.id {
        id if id == node.state().id => Err("not rejoined".into()),
        id => leader.command(CtlReq::Transfer(Some(id))),
    });
    cluster.finish();
}
