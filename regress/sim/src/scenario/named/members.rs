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

//! Scripted tests of joins, removals, replacements and recoveries.

use super::Scenario;
use crate::host::Host;
use crate::kernel::disk::Area;
use crate::random::{chance, millis};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::{around, between};
use crate::scenario::formation::Layout;
use crate::scenario::membership::{or_done, wipe};
use crate::scenario::node::{Node, Phase};
use crate::scenario::{ms, secs};
use crate::workload::Workload;
use common::ctl::CtlReq;
use common::ctl::MemberRole::{Learner, Voter, Witness};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

pub const SCENARIOS: &[Scenario] = scenarios![
    token_of_lagging_node,
    unknown_leader,
    lost_log_and_unknown_leader,
    removal_after_return,
    missed_joins,
    missed_turnover,
    missed_witness,
    missed_replacements,
    recovery_during_replacement,
    recovery_of_replaced_node,
    replaced_lock_holder,
    replaced_holder_of_command_lock,
    rejoined_leader,
    interrupted_rekeys,
    missed_rekeys,
    missed_joins_and_rekeys,
    rekeys_on_full_disk,
];

/// A token has the issuer's current address, although the issuer had missed a change of it.
fn token_of_lagging_node() {
    let cluster = Cluster::form(Layout::tokens(3));
    let leader = cluster.node(cluster.leader());
    let issuer = cluster.node(leader.index() % 3 + 1);
    let node = issuer.state().id;
    let right = issuer.host.addr();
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

/// A node returns to a leader that has joined in its absence, while its last leader is still up.
fn unknown_leader() {
    return_to_unknown_leader(0);
}

/// Such a node has also lost its log, which it can report only to the followers.
fn lost_log_and_unknown_leader() {
    return_to_unknown_leader(20);
}

fn return_to_unknown_leader(flipped_bits: usize) {
    let cluster = Cluster::form(Layout::static_peers(3));
    let old = cluster.node(cluster.leader());
    let absent = old.index() % 3 + 1;
    let absence = cluster.inject(Down(absent, Stop));
    let new = cluster.add_host(Voter);
    cluster.join(&new, Voter, &old);
    cluster.retry("transfer", || {
        old.command(CtlReq::Transfer(Some(new.state().id)))
    });
    for _ in 0..flipped_bits {
        cluster.inject(FlipBit(absent, Area::Log));
    }
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// The removal of a lost node counts a voter that has returned, but has not answered a ping yet.
fn removal_after_return() {
    let cluster = Cluster::form(Layout::tokens(3));
    let [issuer, returning, lost] = [1, 2, 3].map(|host| cluster.node(host));
    cluster.inject(Down(lost.index(), Kill));
    let absence = cluster.inject(Down(returning.index(), Kill));
    sleep(millis(5000, 6000));
    cluster.heal(absence);
    let id = lost.state().id;
    cluster.retry("remove", || {
        let result = issuer.command(CtlReq::Remove(id));
        if result.as_ref().is_err_and(|e| e.contains("no majority")) {
            fail!("membership: a removal was refused with a quorum: {result:?}");
        }
        or_done(result, "no such node")
    });
    cluster.retry("remove", || cluster.confirm_removal(id));
    lost.edit().phase = Phase::Removed;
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
        let old = cluster.node(old);
        let new = cluster.add_host(Voter);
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

/// A node keeps its copy while its only possible source is a witness that joined in its absence.
fn missed_witness() {
    let cluster = Cluster::form(Layout::tokens(2));
    let first = cluster.node(1);
    let second = cluster.node(2);
    let third = cluster.add_host(Voter);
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
    let replaced = cluster.node(3);
    let helper = cluster.node(1);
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

/// Restarts raftd with a corrupt log while `node` holds the lock.  It tries to resume its session.
fn damage_lock_holder(cluster: &Cluster, node: &Node, hold: fn(&Arc<Workload>, &Host, Duration)) {
    cluster.retry("lock", || {
        hold(&cluster.workload, &node.host, secs(8));
        sleep(ms(100));
        let locks = node.locks()?;
        let id = node.state().id;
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
    let node = cluster.node(cluster.leader() % 3 + 1);
    damage_lock_holder(&cluster, &node, Workload::hold_lock);
    cluster.finish();
}

/// The changes of a command wait in its mount while the node rejoins, and a rival takes its lock.
/// They must fail, although neither the log nor fused knows of that lock.
fn replaced_holder_of_command_lock() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let leader = cluster.node(cluster.leader());
    let node = cluster.node(leader.index() % 3 + 1);
    damage_lock_holder(&cluster, &node, Workload::hold_command_lock);
    cluster.retry("rival", || {
        cluster.workload.hold_lock(&leader.host, ms(200));
        sleep(ms(500));
        let id = node.state().id;
        let is_kept = leader.locks()?.iter().any(|lock| lock.node == id);
        (!is_kept).then_some(()).ok_or("not granted".into())
    });
    cluster.finish();
}

/// A node that has rejoined under a new ID retires its old one although it leads by then.
fn rejoined_leader() {
    let cluster = Cluster::form(Layout::tokens(3));
    let leader = cluster.node(cluster.leader());
    let node = cluster.node(leader.index() % 3 + 1);
    // The old ID remains until its lock has expired.
    damage_lock_holder(&cluster, &node, Workload::hold_lock);
    cluster.retry("transfer", || match node.own_row()?.id {
        id if id == node.state().id => Err("not rejoined".into()),
        id => leader.command(CtlReq::Transfer(Some(id))),
    });
    cluster.finish();
}

fn rekey(cluster: &Cluster, host: usize) {
    cluster.retry("rekey", || cluster.node(host).command(CtlReq::Rekey));
}

/// A member of any role returns by itself if it or the leader crashes during dfsctl rekey.
fn interrupted_rekeys() {
    let cluster = Cluster::form(if chance(0.2) {
        Layout::tokens(1)
    } else {
        Layout::tokens(2).with(Witness).with(Learner)
    });
    for host in cluster.hosts() {
        let victim = if chance(0.7) { host } else { cluster.leader() };
        let outage = if chance(0.5) { Kill } else { PowerLoss };
        let delay = millis(1, if chance(0.5) { 20 } else { 400 });
        _ = cluster.node(host).query(CtlReq::Rekey, delay);
        cluster.heal(cluster.inject(Down(victim, outage)));
        rekey(&cluster, host);
    }
    cluster.finish();
}

/// A node is needed for the quorum after all other nodes have replaced their keys twice.  It may
/// have crashed while it replaced its own, and may need a resync.
fn missed_rekeys() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let missed = cluster.retry("log", || cluster.node(1).log()).last;
    _ = cluster.node(1).query(CtlReq::Rekey, millis(1, 50));
    let absence = cluster.inject(Down(1, PowerLoss));
    for host in [2, 3, 2, 3] {
        rekey(&cluster, host);
    }
    if chance(0.5) {
        for host in [2, 3] {
            cluster.node(host).host.edit_conf(|conf| conf.log_limit = 1);
            cluster.heal(cluster.inject(Down(host, Stop)));
        }
        cluster.retry("compaction", || {
            cluster.work(ms(500));
            let is_compacted = cluster.node(3).log()?.first > missed + 100;
            is_compacted.then_some(()).ok_or("the log is kept".into())
        });
    }
    cluster.inject(Down(2, Kill));
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// A node accepts the certificates of new members although they and their signers have new keys.
fn missed_joins_and_rekeys() {
    let cluster = Cluster::form(Layout::static_peers(3));
    // The founders obtain their chains.
    cluster.work(secs(3));
    let absence = cluster.inject(Down(1, Stop));
    for issuer in [2, 3] {
        rekey(&cluster, issuer);
        let new = cluster.add_host(Voter);
        cluster.join(&new, Voter, &cluster.node(issuer));
        rekey(&cluster, new.index());
    }
    cluster.inject(Down(2, Kill));
    cluster.inject(Down(3, Kill));
    cluster.heal(absence);
    cluster.expect_liveness();
    cluster.finish();
}

/// A node stays a member although it may have had no space for its own new key or a peer's.
fn rekeys_on_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let leader = cluster.leader();
    let host = leader % 3 + 1;
    let full = cluster.inject(FullDisk(host, 0));
    _ = cluster.node(host).command(CtlReq::Rekey);
    rekey(&cluster, leader);
    let outage = cluster.inject(Down(host, PowerLoss));
    cluster.heal(full);
    cluster.heal(outage);
    rekey(&cluster, host);
    cluster.finish();
}
