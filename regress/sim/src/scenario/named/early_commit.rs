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

//! Scripted tests of the conditions under which a distant follower commits its own proposals.
//!
//! Without a condition of raftd/src/raft/early_commit.rs, this scenario `early_commit_*` fails:
//!
//! | Condition | Scenario |
//! | --- | --- |
//! | the leader has its lease | `offer_without_quorum` |
//! | the node that offers still leads | `offer_during_transfer` |
//! | the leader has flushed the entry | `awaits_leaders_flush` |
//! | the two nodes are a quorum | `with_five_voters` |
//! | a learner does not count | `on_learner` |
//! | the newest membership counts, not the committed one | `during_promotion` |
//! | the follower skips a committed entry | `skips_committed_entry` |
//! | the follower waits for the entry | `offer_before_entry` |
//! | the follower's openraft accepts the empty Append | `offer_before_election` |
//! | a read index waits for the last offer, and is raised to it | `is_seen_everywhere` |
//! | the backlog is small | `behind_backlog` |
//! | each of the two nodes finds the other distant | `only_at_a_distance` |
//!
//! Without the check of the lease, some seeds pass, because the election precedes the offer.
//!
//! One condition has a unit test instead, because only a faulty peer violates it: the offer is the
//! leader's own, and of its term.
//!
//! A joint membership needs no condition, because openraft decides what a quorum is.  No scenario
//! can reach one: raftd changes one voter at a time, for which openraft logs none.
//!
//! `offer_after_election` passes even if the follower commits any offer that it gets.  openraft
//! ignores the commit index of an earlier term once it has an Append of a later leader, or has
//! noted the flush of its own blank entry.  That also covers an entry that a later leader has
//! copied to the follower (figure 8 of the Raft paper).

use super::Scenario;
use super::caches::add_mount_with_timeout;
use super::leadership::with_wrong_address;
use super::mounts::call_mount;
use super::test_file::await_that;
use crate::client::{Client, Reply};
use crate::coverage::{EARLY_COMMIT, NON_LEADER_OFFER, OUTDATED_OFFER};
use crate::host::WRITE_MAX;
use crate::kernel::now;
use crate::report::counted;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::{Cut, DeadOutgoing, Delay, Down, Reject, Reset, SlowDisk};
use crate::scenario::fault::Outage::Kill;
use crate::scenario::fault::{around, between, one_way};
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{attr_of, create, setattr, walk};
use common::ctl::MemberRole::{Learner, Voter};
use common::ctl::snapshot::CtlSchedule;
use common::ctl::{CtlRep, CtlReq, Role};
use common::fs::{InodeNo, KillPriv};
use common::msg::{ChannelKind, FsOp, LookedUp};
use common::snapshot::Schedule;
use raftd::peer::handshake::VERSIONS;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

const ROUND_TRIP: Duration = ms(40);
/// Time for the nodes to measure a new distance.
const SETTLE_TIME: Duration = secs(4);
/// Much longer than a commit, and too short for an election.
const OBSERVED_FOR: Duration = ms(400);

pub const SCENARIOS: &[Scenario] = scenarios![
    early_commit_is_seen_everywhere,
    early_commit_at_lowest_version,
    early_commit_awaits_leaders_flush,
    early_commit_with_five_voters,
    early_commit_on_learner,
    early_commit_during_promotion,
    early_commit_offer_after_election,
    early_commit_offer_before_election,
    early_commit_offer_without_quorum,
    early_commit_offer_during_transfer,
    early_commit_offer_before_entry,
    early_commit_skips_committed_entry,
    early_commit_only_at_a_distance,
    early_commit_behind_backlog,
];

/// An idle cluster of distant nodes with one mount each, and a file that `proposer` changes.
struct Test {
    cluster: Arc<Cluster>,
    mounts: BTreeMap<usize, Arc<Client>>,
    leader: usize,
    proposer: usize,
    /// The remaining hosts, in ascending order.
    others: Vec<usize>,
    ino: InodeNo,
}

impl Test {
    fn new(layout: Layout) -> Test {
        let cluster = Cluster::form(layout);
        cluster.workload.finish(&[]);
        end_schedules(&cluster);
        Test::on(cluster)
    }

    /// The proposer is the first running host that does not lead.
    fn on(cluster: Arc<Cluster>) -> Test {
        let hosts = cluster.hosts();
        let mut others = hosts.clone();
        others.retain(|host| !cluster.faults().is_down(*host));
        let add_mount =
            |host: &usize| (*host, add_mount_with_timeout(&cluster, *host, 2, secs(30)));
        let mounts = others.iter().map(add_mount).collect();
        cluster.inject(Delay(one_way(&hosts, &hosts), ROUND_TRIP / 2));
        sleep(SETTLE_TIME);
        let leader = cluster.leader();
        others.retain(|host| *host != leader);
        let mut test = Test {
            cluster,
            mounts,
            leader,
            proposer: others.remove(0),
            others,
            ino: InodeNo::ROOT,
        };
        test.ino = test.add_file(test.proposer, "file");
        for mount in test.mounts.values() {
            call_mount(mount, walk(InodeNo::ROOT, "file")).expect("walk");
        }
        test
    }

    fn start(&self, host: usize, op: FsOp, data: Vec<u8>) -> JoinHandle<Reply> {
        let mount = self.mounts[&host].clone();
        let call = move || mount.wait(mount.send(op, data, ChannelKind::Control));
        self.cluster.node(host).host.spawn("caller", call)
    }

    fn add_file(&self, host: usize, name: &str) -> InodeNo {
        let creating = self.start(host, create(InodeNo::ROOT, name.into()), Vec::new());
        attr_of(creating.join().unwrap().expect("create").0).ino
    }

    fn start_truncate(&self, size: u64) -> JoinHandle<Reply> {
        self.start(self.proposer, setattr(self.ino, Some(size)), Vec::new())
    }

    /// For a second afterwards, no read lease delays a change of the file.
    fn truncate(&self, size: u64) {
        self.start_truncate(size).join().unwrap().expect("truncate");
    }

    fn start_open(&self, host: usize) -> JoinHandle<Reply> {
        let open = FsOp::Open {
            ino: self.ino,
            write: false,
            looked_up: LookedUp::Unpinned,
        };
        self.start(host, open, Vec::new())
    }

    /// Fails the seed unless all nodes open the file with this size.
    fn expect_size(&self, size: u64) {
        let opens = Vec::from_iter(
            self.mounts
                .keys()
                .map(|host| (host, self.start_open(*host))),
        );
        for (host, opening) in opens {
            let found = attr_of(opening.join().unwrap().expect("open").0).size;
            if found != size {
                fail!("early commit: host {host}: size {found} after a truncation to {size}");
            }
        }
    }

    /// Fails the seed if the leader logs no change of the proposer, or if that is acknowledged.
    fn expect_no_commit(self, reason: &str) {
        let leader = self.cluster.node(self.leader);
        let last = || leader.log().expect("log").last;
        let before = last();
        let truncating = self.start_truncate(2);
        sleep(OBSERVED_FOR);
        if truncating.is_finished() {
            fail!("early commit: a change was acknowledged, although {reason}");
        }
        if last() == before {
            fail!("scenario: the change was not logged");
        }
        self.cluster.heal_all();
        truncating.join().unwrap().expect("truncate");
        self.expect_size(2);
        self.cluster.finish();
    }

    /// Repeats `attempt` until the proposer has rejected an outdated offer: an election can be too
    /// slow, or raftd can log an entry of its own.  `attempt` starts a truncation to its `size`.
    fn repeat_until_outdated(self, attempt: impl Fn(&Test, u64) -> JoinHandle<Reply>) {
        let cluster = &self.cluster;
        let other = cluster.node(self.others[0]);
        for size in 1..=10 {
            self.truncate(0);
            let truncating = attempt(&self, size);
            cluster.heal_all();
            truncating.join().unwrap().expect("truncate");
            // The former leader must not wait for the entry that it has offered.
            let transfer = CtlReq::Transfer(Some(cluster.node(self.leader).state().id));
            cluster.retry("transfer", || other.command(transfer.clone()));
            self.expect_size(size);
            if counted(OUTDATED_OFFER) > 0 {
                return cluster.finish();
            }
            let hosts = cluster.hosts();
            cluster.inject(Delay(one_way(&hosts, &hosts), ROUND_TRIP / 2));
            sleep(SETTLE_TIME);
        }
        fail!("scenario: no outdated offer");
    }

    /// The index of the last entry in the proposer's log.
    fn last_index(&self) -> u64 {
        self.cluster.node(self.proposer).log().expect("log").last
    }

    /// Stalls the flushes of all nodes but the leader and the proposer.
    fn stall_others(&self) {
        for host in &self.others {
            self.cluster.inject(SlowDisk(*host, secs(4)));
        }
    }

    /// Whether any of a few changes is committed early.
    fn commits_early(&self) -> bool {
        sleep(SETTLE_TIME);
        // Each node measures a flush first.
        self.truncate(0);
        sleep(ms(300));
        let before = counted(EARLY_COMMIT);
        (1..=3).for_each(|size| self.truncate(size));
        counted(EARLY_COMMIT) > before
    }
}

/// Ends the workload's snapshot schedules, whose entries would disturb the scripts.
fn end_schedules(cluster: &Cluster) {
    let node = cluster.node(1);
    for reply in cluster.retry("snapshots", || node.command(CtlReq::ShowSnapshots)) {
        if let CtlRep::Schedule(CtlSchedule { period, .. }) = reply {
            let end = CtlReq::SetSchedule(Schedule { period, keep: 0 }, None);
            node.command(end).expect("schedule");
        }
    }
}

/// The proposer acknowledges a change before the leader knows of its commit, yet no read misses it.
fn early_commit_is_seen_everywhere() {
    let test = Test::new(Layout::static_peers(3));
    // The leader then learns of each commit from the proposer.
    test.cluster.inject(SlowDisk(test.others[0], ms(150)));
    for size in 1..=10 {
        test.truncate(size);
        test.expect_size(size);
    }
    if counted(EARLY_COMMIT) == 0 {
        fail!("scenario: no early commit");
    }
    test.cluster.finish();
}

/// Early commits go on while an upgrade is incomplete, and after it.
fn early_commit_at_lowest_version() {
    let (cluster, outage) = Cluster::form_at_lowest_version();
    let test = Test::on(cluster);
    let cluster = &test.cluster;
    let proposer = cluster.node(test.proposer);
    let version = || proposer.summary().expect("status").version;
    if version() != *VERSIONS.start() {
        fail!("scenario: the cluster version is {}", version());
    }
    if !test.commits_early() {
        fail!("early commit: none at cluster version {}", version());
    }

    cluster.heal(outage);
    cluster.await_role(&cluster.node(3), Voter);
    await_that("new cluster version", || version() == *VERSIONS.end());
    if !test.commits_early() {
        fail!("early commit: none at cluster version {}", version());
    }
    test.expect_size(3);
    // `finish` would wait for a workload.
    cluster.expect_clean();
}

fn early_commit_awaits_leaders_flush() {
    let test = Test::new(Layout::static_peers(3));
    test.truncate(1);
    test.stall_others();
    test.cluster.inject(SlowDisk(test.leader, secs(1)));
    test.expect_no_commit("only the proposer has flushed it");
}

fn early_commit_with_five_voters() {
    let test = Test::new(Layout::static_peers(5));
    test.truncate(1);
    test.stall_others();
    test.expect_no_commit("only two of five voters have flushed it");
}

fn early_commit_on_learner() {
    let mut test = Test::new(Layout::tokens(3).with(Learner));
    std::mem::swap(&mut test.proposer, &mut test.others[1]);
    test.truncate(1);
    test.stall_others();
    test.expect_no_commit("only one voter and a learner have flushed it");
}

/// The two nodes are a majority of the committed membership, but not of the newer one in the log.
fn early_commit_during_promotion() {
    let test = Test::new(Layout::tokens(3).with(Learner));
    let leader = test.cluster.node(test.leader);
    let learner = test.cluster.node(test.others[1]);
    test.truncate(1);
    test.stall_others();
    learner.edit().votes = None;
    let promote = CtlReq::SetVoter {
        node: learner.state().id,
        votes: true,
    };
    _ = leader.query(promote, ms(500));
    let log = leader.log().expect("log");
    if log.committed == log.last {
        fail!("scenario: no new membership is pending");
    }
    test.expect_no_commit("only two of four new voters have flushed it");
}

/// An offer reaches the proposer after a new leader has put an uncommitted entry at its index.
fn early_commit_offer_after_election() {
    Test::new(Layout::static_peers(3)).repeat_until_outdated(|test, size| {
        let cluster = &test.cluster;
        let other = test.others[0];
        cluster.inject(Cut(between(&[test.leader], &[other])));
        cluster.inject(Delay(vec![(test.leader, test.proposer)], ms(1400)));
        let truncating = test.start_truncate(size);
        let began = now();
        await_that("election", || {
            cluster.claimed_leaders().len() == 2 || now() > began + ms(1400)
        });
        cluster.inject(Cut(one_way(&[test.proposer], &[other])));
        sleep((began + secs(2)).saturating_sub(now()));
        truncating
    });
}

/// The proposer gets an offer but not its entry, and then becomes the leader.  Its own blank entry
/// at the offered index reaches no other node, and is replaced with the offered one.
fn early_commit_offer_before_election() {
    Test::new(Layout::static_peers(3)).repeat_until_outdated(|test, size| {
        let cluster = &test.cluster;
        let log = |host| cluster.node(host).log().expect("log");
        // The third node misses an entry, so that only the proposer can win the election.
        let partition = cluster.inject(Reject(between(&[test.leader], &test.others)));
        test.truncate(size + 1);
        await_that("commit", || {
            let log = log(test.leader);
            log.committed == log.last
        });

        // Entries and heartbeats are lost, but the offer arrives on a connection of the proposer.
        cluster.inject(DeadOutgoing(test.leader, test.proposer));
        let before = log(test.proposer).last;
        let truncating = test.start_truncate(size);
        sleep(3 * ROUND_TRIP);
        cluster.inject(Cut(between(&[test.leader], &[test.proposer])));
        await_that("blank entry", || log(test.proposer).last > before);
        cluster.inject(Cut(around(test.proposer)));
        sleep(OBSERVED_FOR);

        cluster.heal(partition);
        cluster.retry("commit", || cluster.node(test.leader).commit());
        truncating
    });
}

/// A leader that cannot connect to the only other running voter gives way, although that voter
/// reaches it and keeps asking for offers.  It offers not even an entry that both have flushed.
fn early_commit_offer_without_quorum() {
    let test = Test::new(Layout::tokens(3));
    let cluster = &test.cluster;
    with_wrong_address(cluster, test.proposer, || {
        let down = cluster.inject(Down(test.others[0], Kill));
        test.truncate(1);
        sleep(secs(1));
        // The proposer gets the entry, but the offer and the acknowledgement are lost.
        let slow = cluster.inject(SlowDisk(test.leader, ROUND_TRIP / 2));
        let last = test.last_index();
        let truncating = test.start_truncate(2);
        await_that("entry", || test.last_index() > last);
        let cut = cluster.inject(Reject(between(&[test.leader], &[test.proposer])));
        cluster.inject(Reset(test.leader, test.proposer));
        cluster.heal(slow);
        sleep(secs(3));

        let before = counted(EARLY_COMMIT);
        cluster.heal(cut);
        if let Err(e) = truncating.join().unwrap() {
            fail!("early commit: no new leader: {e:?}");
        }
        if counted(EARLY_COMMIT) > before {
            fail!("early commit: although the leader has lost its quorum");
        }
        cluster.heal(down);
    });
    cluster.finish();
}

/// A request reaches the leader while it saves its vote for a successor, and still has its lease.
fn early_commit_offer_during_transfer() {
    let test = Test::new(Layout::static_peers(3));
    let cluster = &test.cluster;
    let leader = cluster.node(test.leader);
    let successor = cluster.node(test.others[0]);
    test.truncate(1);
    sleep(3 * ROUND_TRIP);
    // The proposer does not learn of the election.
    cluster.inject(Cut(between(&[test.proposer], &test.others)));
    let transfer = CtlReq::Transfer(Some(successor.state().id));
    let host = leader.host.clone();
    let transferring = host.spawn("dfsctl", move || leader.command(transfer));
    await_that("candidate", || {
        let own = successor.own_row();
        own.is_ok_and(|own| own.role == Role::Candidate)
    });
    cluster.inject(SlowDisk(test.leader, 4 * ROUND_TRIP));
    sleep(ROUND_TRIP / 2);
    let truncating = test.start_truncate(2);
    sleep(OBSERVED_FOR);
    if counted(NON_LEADER_OFFER) > 0 {
        fail!("early commit: an offer of a former leader");
    }
    cluster.heal_all();
    transferring.join().unwrap().expect("transfer");
    truncating.join().unwrap().expect("truncate");
    test.expect_size(2);
    cluster.finish();
}

/// An offer overtakes its entry, which has to be retransmitted, and is used nevertheless.
fn early_commit_offer_before_entry() {
    let test = Test::new(Layout::static_peers(3));
    let cluster = &test.cluster;
    test.truncate(1);
    sleep(3 * ROUND_TRIP);
    test.stall_others();
    // The leader sends the entry during the cut, and the offer after it.
    cluster.inject(SlowDisk(test.leader, 2 * ROUND_TRIP));
    let cut = cluster.inject(Cut(vec![(test.leader, test.proposer)]));
    let last = test.last_index();
    let before = counted(EARLY_COMMIT);
    let truncating = test.start_truncate(2);
    sleep(ROUND_TRIP * 3 / 2);
    cluster.heal(cut);
    sleep(3 * ROUND_TRIP);
    if test.last_index() > last {
        fail!("scenario: the entry was not delayed");
    }
    truncating.join().unwrap().expect("truncate");
    if counted(EARLY_COMMIT) == before {
        fail!("early commit: none after an offer has overtaken its entry");
    }
    cluster.heal_all();
    test.expect_size(2);
    cluster.finish();
}

/// The leader flushes so late that the two followers commit the entry before it is offered.
fn early_commit_skips_committed_entry() {
    let test = Test::new(Layout::static_peers(3));
    test.truncate(1);
    sleep(3 * ROUND_TRIP);
    let before = counted(EARLY_COMMIT);
    test.cluster.inject(SlowDisk(test.leader, OBSERVED_FOR));
    test.truncate(2);
    sleep(4 * OBSERVED_FOR);
    if counted(EARLY_COMMIT) > before {
        fail!("early commit: of a committed entry");
    }
    test.cluster.finish();
}

/// No node takes part in an early commit unless the round trip exceeds its flush.
fn early_commit_only_at_a_distance() {
    let test = Test::new(Layout::static_peers(3));
    if !test.commits_early() {
        fail!("early commit: none at a distance");
    }
    for host in [test.leader, test.proposer] {
        // The third node must not commit the changes first.
        let slow =
            [host, test.others[0]].map(|it| test.cluster.inject(SlowDisk(it, 3 * ROUND_TRIP)));
        if test.commits_early() {
            fail!("early commit: although host {host} flushes slowly");
        }
        slow.into_iter().for_each(|fault| test.cluster.heal(fault));
    }
    test.cluster.heal_all();
    for host in test.cluster.hosts() {
        test.cluster
            .inject(SlowDisk(host, Duration::from_micros(20)));
    }
    if test.commits_early() {
        fail!("early commit: on a local network");
    }
    test.cluster.finish();
}

/// A proposal behind many uncommitted bytes does not make the leader's reads wait for their commit.
fn early_commit_behind_backlog() {
    const BACKLOG: usize = 512 << 10;
    let test = Test::new(Layout::static_peers(3));
    let large = test.add_file(test.leader, "large");
    let write = |offset: usize| {
        let op = FsOp::Write {
            ino: large,
            offset: offset as u64,
            len: WRITE_MAX as u32,
            append: false,
            kill_priv: KillPriv::No,
            sync: false,
            mask: None,
        };
        test.start(test.leader, op, vec![1; WRITE_MAX])
    };
    test.truncate(1);
    // As on a slow link, the entries reach no follower for a while.
    test.cluster.inject(Cut(around(test.others[0])));
    test.cluster.inject(SlowDisk(test.proposer, secs(2)));
    let mut calls = Vec::from_iter((0..BACKLOG).step_by(WRITE_MAX).map(write));
    sleep(ms(200));
    calls.push(test.start_truncate(2));
    sleep(ms(200));
    let opening = test.start_open(test.leader);
    sleep(ms(200));
    if !opening.is_finished() {
        fail!("early commit: a read waits for the commit of a backlog");
    }
    test.cluster.heal_all();
    for call in calls {
        call.join().unwrap().expect("change");
    }
    test.cluster.finish();
}
