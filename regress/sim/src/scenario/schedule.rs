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

//! Draws the faults of a seed.  Each step injects a fault, or a sequence that chance alone would
//! rarely produce.  Each fault has its own length, so those of several steps overlap.

use super::cluster::Cluster;
use super::fault::{
    Fault, FaultId, LINK_LATENCY_MAX, LINK_RATE_MIN, Links, Outage, around, between, one_way,
};
use super::{choose, ms, secs, subset};
use crate::host::ServiceFault;
use crate::kernel::disk::{Area, FileSet, Io, wait_for_sync};
use crate::kernel::now;
use crate::random::{below, chance, millis, pick, range, shuffle};
use crate::report::{add, count};
use raftd::env::tuning::scaled;
use raftd::session::expiry::dead_after;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

/// Two clocks differ by at most twice this, which is within the 10 percent that dfs(7) allows.
const DRIFT_MAX_PPM: u64 = 40_000;
const OUTAGES: [Outage; 4] = [
    Outage::Stop,
    Outage::StopCommand,
    Outage::Kill,
    Outage::PowerLoss,
];

/// The argument is the host at which the step is aimed.
type Step = fn(&mut Schedule, usize);

/// A step that is listed twice is more frequent.
const STEPS: &[Step] = &[
    Schedule::kill_raftd,
    Schedule::outage,
    Schedule::freeze,
    Schedule::power_loss,
    Schedule::power_loss,
    Schedule::crash_in_recovery,
    Schedule::partition,
    Schedule::partition,
    Schedule::reset,
    Schedule::dead_connections,
    Schedule::delay,
    Schedule::far_holder,
    Schedule::narrow_links,
    Schedule::slow_disk,
    Schedule::stalled_disk,
    Schedule::slow_files,
    Schedule::full_disk,
    Schedule::failing_disk,
    Schedule::flip_bits,
    Schedule::clock,
    Schedule::long_absence,
    Schedule::lagging_successor,
    Schedule::leader_with_one_follower,
    Schedule::suspended_leader,
    Schedule::cut_during_name_changes,
    Schedule::absent_holder,
];

/// In a cluster with services, a share of the steps is drawn from these.
const SERVICE_STEPS: &[Step] = &[
    Schedule::overstaying_holder,
    Schedule::overstaying_holder,
    Schedule::absent_service_holder,
    Schedule::failing_service,
];

struct Schedule {
    cluster: Arc<Cluster>,
    /// The active faults, each with the time at which it is to be healed.
    ends: Vec<(Duration, FaultId)>,
    had_long_absence: bool,
}

/// Injects the faults of the seed, and returns when all are healed.
pub fn run(cluster: &Arc<Cluster>) {
    let steps = subset(STEPS, *pick(&[0.15, 0.3, 0.6]));
    let leader_bias = *pick(&[0.0, 0.5, 0.9]);
    let gap_max = *pick(&[500, 3000, 5000]);
    let rounds = range(if chance(0.03) { 15..=40 } else { 3..=9 });
    let mut schedule = Schedule::new(cluster);
    cluster.work(millis(50, 1500));
    for _ in 0..rounds {
        let host = if chance(leader_bias) {
            schedule.leader()
        } else {
            *pick(&cluster.hosts())
        };
        // Some faults must meet an idle cluster.
        if chance(0.85) {
            cluster.work(millis(1, 100));
        }
        match cluster.any_service_holder() {
            Some(holder) if chance(0.35) => pick(SERVICE_STEPS)(&mut schedule, holder),
            Some(holder) if chance(0.3) => pick(&steps)(&mut schedule, holder),
            _ => pick(&steps)(&mut schedule, host),
        }
        schedule.wait(millis(20, gap_max));
        if chance(0.35) {
            cluster.check_liveness();
        }
        cluster.check_fatals();
    }
    while let Some(&(end, _)) = schedule.ends.iter().min() {
        schedule.wait(end.saturating_sub(now()));
        if chance(0.2) {
            cluster.check_liveness();
        }
    }
}

/// Takes the holder of the lock away `rounds` times.  No other fault ends its mount meanwhile.
pub fn run_absent_holders(cluster: &Arc<Cluster>, rounds: u32) {
    let mut schedule = Schedule::new(cluster);
    for _ in 0..rounds {
        cluster.work(millis(50, 1500));
        schedule.absent_holder(*pick(&cluster.hosts()));
        while let Some(&(end, _)) = schedule.ends.iter().min() {
            schedule.wait(end.saturating_sub(now()));
        }
        cluster.work(millis(500, 2500));
    }
}

/// The length of a fault: mostly near the election timeout, sometimes beyond the lock lease.
fn length() -> Duration {
    match below(20) {
        0 => millis(5000, 15_000),
        1..=5 => millis(5, 300),
        _ => millis(300, 5000),
    }
}

fn signed(value: u64) -> i64 {
    value as i64 * pick(&[-1, 1])
}

impl Schedule {
    fn new(cluster: &Arc<Cluster>) -> Schedule {
        Schedule {
            cluster: cluster.clone(),
            ends: Vec::new(),
            had_long_absence: false,
        }
    }

    /// Lets `time` pass, and heals the faults that end in it.
    fn wait(&mut self, time: Duration) {
        let until = now() + time;
        self.ends.sort();
        while self.ends.first().is_some_and(|(end, _)| *end <= until) {
            let (end, fault) = self.ends.remove(0);
            sleep(end.saturating_sub(now()));
            self.cluster.heal(fault);
            if chance(0.5) {
                self.cluster.workload.burst();
            }
        }
        sleep(until.saturating_sub(now()));
    }

    /// Injects a fault that is healed after a random time.
    fn begin(&mut self, fault: Fault) {
        let id = self.cluster.inject(fault);
        self.ends.push((now() + length(), id));
    }

    /// The leader, or any host if there is none.
    fn leader(&self) -> usize {
        let leader = choose(self.cluster.claimed_leaders());
        leader.map_or_else(|| *pick(&self.cluster.hosts()), |node| node.index())
    }

    /// All hosts but `host`, in random order.
    fn others(&self, host: usize) -> Vec<usize> {
        let mut hosts = self.cluster.hosts();
        hosts.retain(|other| *other != host);
        shuffle(&mut hosts);
        hosts
    }

    /// Often waits for one of the next syncs on `host`.
    fn aim_at_sync(&self, host: usize) {
        if chance(0.6) && (0..range(1..=6)).all(|_| wait_for_sync(host, ms(500))) {
            count("fault: crash during a sync");
        }
    }

    fn kill_raftd(&mut self, host: usize) {
        self.aim_at_sync(host);
        self.cluster.inject(Fault::KillRaftd(host));
    }

    fn outage(&mut self, host: usize) {
        self.begin(Fault::Down(host, *pick(&OUTAGES)));
    }

    fn freeze(&mut self, host: usize) {
        self.cluster
            .inject(pick(&[Fault::Pause, Fault::Suspend])(host, length()));
    }

    fn power_loss(&mut self, host: usize) {
        let others = self.others(host);
        let all = others.len();
        let half = others.len().div_ceil(2);
        let (extent, more) = *pick(&[("one node", 0), ("a majority", half), ("all nodes", all)]);
        count(&format!("fault: power loss of {extent}"));
        self.aim_at_sync(host);
        for host in [host].iter().chain(&others[..more]) {
            self.begin(Fault::Down(*host, Outage::PowerLoss));
        }
    }

    fn crash_in_recovery(&mut self, host: usize) {
        count("fault: crash during recovery");
        for _ in 0..range(1..=3) {
            let outage = *pick(&[Outage::Kill, Outage::PowerLoss]);
            let down = self.cluster.inject(Fault::Down(host, outage));
            self.wait(millis(1, 500));
            self.cluster.heal(down);
            self.wait(millis(1, 1000));
            self.aim_at_sync(host);
        }
        self.begin(Fault::Down(host, Outage::PowerLoss));
    }

    /// Draws a set of links and its name; None if there is only one host.
    fn shape(&self, host: usize) -> Option<(&'static str, Links)> {
        let others = self.others(host);
        let (near, far) = others.split_at(choose(0..others.len())?);
        let near = [&[host], near].concat();
        let all = self.cluster.hosts();
        Some(match below(8) {
            0 => ("split", between(&near, far)),
            1 | 2 if far.len() > 1 => ("bridge", between(&near, &far[1..])),
            3 => ("one-way", one_way(&near, far)),
            4 => ("one-way", one_way(far, &near)),
            5 => ("random", subset(&one_way(&all, &all), 0.25)),
            6 => ("complete", one_way(&all, &all)),
            _ => ("one node", between(&[host], &others)),
        })
    }

    fn partition(&mut self, host: usize) {
        if let Some((shape, links)) = self.shape(host) {
            count(&format!("fault: partition, {shape}"));
            self.begin(pick(&[Fault::Cut, Fault::Cut, Fault::Reject])(links));
        }
    }

    fn delay(&mut self, host: usize) {
        if let Some((_, links)) = self.shape(host) {
            let allowed = LINK_LATENCY_MAX.as_millis() as u64;
            let latency = *pick(&[millis(2, allowed), millis(allowed, 1500)]);
            self.begin(Fault::Delay(links, latency));
        }
    }

    /// Keeps a follower distant until it can have a long read lease, and then cuts it off.
    fn far_holder(&mut self, _: usize) {
        let leader = self.leader();
        let Some(host) = choose(self.others(leader)) else {
            return;
        };
        let latency = millis(15, LINK_LATENCY_MAX.as_millis() as u64);
        let delay = self.cluster.inject(Fault::Delay(around(host), latency));
        let node = self.cluster.node(host);
        self.wait(secs(2));
        let before = node.log();
        self.cluster.work(millis(200, 1000));
        if let (Ok(before), Ok(after)) = (before, node.log()) {
            let reads = after.unasked.saturating_sub(before.unasked);
            add("raftd: read under a distant read lease", reads);
        }
        self.begin(Fault::Cut(around(host)));
        self.cluster.heal(delay);
        if chance(0.5) {
            self.kill_raftd(leader);
        }
        self.cluster.workload.burst();
    }

    fn reset(&mut self, host: usize) {
        for _ in 0..range(1..=3) {
            for other in subset(&self.others(host), 0.6) {
                self.cluster.inject(Fault::Reset(host, other));
            }
            self.wait(millis(1, 200));
        }
    }

    fn dead_connections(&mut self, host: usize) {
        for other in subset(&self.others(host), 0.6) {
            self.cluster.inject(Fault::DeadConnections(host, other));
        }
        // A later fault would probably replace the connections.
        if chance(0.5) {
            self.cluster.check_liveness();
        }
    }

    /// Gives one node a link that is near the required rate, or far below it.
    fn narrow_links(&mut self, host: usize) {
        let percent = *pick(&[range(100..=300), range(5..=100)]);
        self.begin(Fault::Narrow(around(host), LINK_RATE_MIN * percent / 100));
    }

    fn stalled_disk(&mut self, host: usize) {
        self.cluster.inject(Fault::StalledDisk(host, length()));
    }

    fn slow_disk(&mut self, host: usize) {
        self.begin(Fault::SlowDisk(host, millis(10, 4000)));
    }

    /// Lets the queues of some files lag, and often crashes the node while they do.
    fn slow_files(&mut self, host: usize) {
        let files = FileSet(range(0..=u64::MAX - 1));
        self.begin(Fault::SlowFiles(host, files, millis(2, 2000)));
        if chance(0.6) {
            self.cluster.work(millis(50, 2000));
            self.begin(Fault::Down(host, *pick(&[Outage::Kill, Outage::PowerLoss])));
        }
    }

    fn full_disk(&mut self, host: usize) {
        let free = *pick(&[0, 1 << range(12..=28)]);
        self.begin(Fault::FullDisk(host, scaled(free)));
    }

    /// The host that may be damaged: the one that already is, or else `host`.
    fn victim(&self, host: usize) -> Option<usize> {
        let node = self.cluster.damaged().unwrap_or(self.cluster.node(host));
        self.cluster.may_damage(&node).then(|| node.index())
    }

    fn failing_disk(&mut self, host: usize) {
        let cluster = self.cluster.clone();
        let _plan = cluster.plan();
        let calls = *pick(&[1, 1, 3, 20]);
        self.begin(match self.victim(host).filter(|_| chance(0.7)) {
            Some(host) => Fault::FailingDisk(host, *pick(&[Io::Read, Io::Sync]), calls),
            None => Fault::FailingDisk(host, Io::Write, calls),
        });
    }

    fn flip_bits(&mut self, host: usize) {
        let plan = self.cluster.plan();
        let Some(host) = self.victim(host) else {
            return;
        };
        let area = *pick(&[Area::Log, Area::Data, Area::Meta]);
        for _ in 0..range(1..=3) {
            self.cluster.inject(Fault::FlipBit(host, area));
        }
        drop(plan);
        // Much of the disk is read only at a start.
        if chance(0.4) {
            self.outage(host);
        }
    }

    fn clock(&mut self, host: usize) {
        self.begin(if chance(0.5) {
            Fault::ClockJump(host, signed(1 << range(6..=30)))
        } else {
            Fault::ClockDrift(host, signed(range(100..=DRIFT_MAX_PPM)))
        });
    }

    /// Keeps a node away while the log grows, long enough for an eviction and a resync.
    fn long_absence(&mut self, host: usize) {
        if std::mem::replace(&mut self.had_long_absence, true) {
            return self.outage(host);
        }
        count("fault: long absence");
        let length = dead_after() + millis(2000, 6000);
        let absence = self.cluster.inject(match below(6) {
            0 => Fault::Pause(host, length),
            1 => Fault::Suspend(host, length),
            2 | 3 => Fault::Cut(around(host)),
            _ => Fault::Down(host, *pick(&OUTAGES)),
        });
        for _ in 0..5 {
            self.cluster.workload.burst();
            self.wait(length / 5);
        }
        self.cluster.heal(absence);
    }

    /// Lets a follower fall behind, and takes the leader away as it returns.  Only some of the
    /// remaining voters can then win the election, and they may be unwilling to lead.
    fn lagging_successor(&mut self, _: usize) {
        let leader = self.leader();
        let Some(follower) = self.others(leader).pop() else {
            return;
        };
        count("fault: failover with a lagging follower");
        let absent = |host| match below(3) {
            0 => Fault::Cut(around(host)),
            1 => Fault::Reject(around(host)),
            _ => Fault::Down(host, *pick(&OUTAGES)),
        };
        let lag = self.cluster.inject(absent(follower));
        self.cluster.workload.burst();
        self.wait(length().min(secs(2)));
        self.begin(absent(leader));
        self.cluster.heal(lag);
        self.cluster.check_liveness();
    }

    /// Leaves the leader connected to one follower, whose vote the remaining majority needs.
    fn leader_with_one_follower(&mut self, _: usize) {
        let leader = self.leader();
        let mut voters = self.others(leader);
        voters.retain(|host| self.cluster.node(*host).state().votes == Some(true));
        if voters.len() < 2 {
            return;
        }
        count("fault: leader with one follower");
        let (majority, spare) = voters.split_at(voters.len().div_ceil(2) + 1);
        let links = [between(&[leader], &voters[1..]), between(majority, spare)];
        self.begin(pick(&[Fault::Cut, Fault::Reject])(links.concat()));
        self.cluster.check_liveness();
    }

    /// Suspends the leader while a successor commits, and reads on it as it wakes.
    fn suspended_leader(&mut self, _: usize) {
        count("fault: reads on a leader that wakes");
        let leader = self.leader();
        let length = millis(1500, 4000);
        self.cluster.inject(Fault::Suspend(leader, length));
        // The network of a machine often returns after its programs.
        if chance(0.7) {
            let cut = self.cluster.inject(Fault::Cut(around(leader)));
            self.ends.push((now() + length + millis(5, 500), cut));
        }
        self.cluster.workload.burst();
        self.wait(length);
        let node = self.cluster.node(leader);
        self.cluster.workload.read_all(&node.host);
    }

    /// Cuts off a node that is busy with a lock file, and then uses that file on another.
    fn cut_during_name_changes(&mut self, host: usize) {
        let Some(other) = self.others(host).pop() else {
            return;
        };
        count("fault: cut during name changes");
        let cluster = self.cluster.clone();
        let workload = self.cluster.workload.clone();
        workload.cycle_lock_file(&cluster.node(host).host, 10);
        self.wait(millis(150, 300));
        let cut = cluster.inject(Fault::Cut(around(host)));
        self.ends.push((now() + millis(2000, 6000), cut));
        self.wait(ms(200));
        workload.cycle_lock_file(&cluster.node(other).host, 1);
    }

    fn failing_service(&mut self, host: usize) {
        let fault = *pick(&[ServiceFault::Kill, ServiceFault::BadCheck]);
        self.cluster.inject(Fault::Service(host, fault));
    }

    /// Takes the holder of a service away for about its lease.
    fn absent_service_holder(&mut self, host: usize) {
        let lease = self.cluster.workload.services.lease;
        self.begin_absence(host, lease - ms(700) + millis(200, 3000));
    }

    /// Takes `host` away without ending its mounts, and returns at once.
    fn begin_absence(&mut self, host: usize, length: Duration) {
        let others = self.others(host);
        let absence = self.cluster.inject(match below(8) {
            0 => Fault::Pause(host, length),
            1 => Fault::Suspend(host, length),
            2 => Fault::Cut(one_way(&[host], &others)),
            3 => Fault::Cut(one_way(&others, &[host])),
            4 => Fault::Reject(around(host)),
            _ => Fault::Cut(around(host)),
        });
        self.ends.push((now() + length, absence));
    }

    /// Lets the volume of a holder serve beyond its lease, so that only the log can stop its changes.
    /// A new raftd often gets them again.
    fn overstaying_holder(&mut self, host: usize) {
        let lease = self.cluster.workload.services.lease;
        let length = lease + millis(2000, 3500);
        let fault = pick(&[ServiceFault::Freeze, ServiceFault::StopClock])(length);
        let overstay = self.cluster.inject(Fault::Service(host, fault));
        self.ends.push((now() + length, overstay));
        // raftd ends the renewals for a frozen process by itself.
        if matches!(fault, ServiceFault::StopClock(_)) || chance(0.7) {
            self.begin_absence(host, length - millis(100, 1000));
        }
        if chance(0.4) {
            self.wait(millis(300, 4000));
            self.kill_raftd(host);
        }
    }

    /// Takes the holder of the lock away, for less than its lease or for more, and sometimes beyond
    /// every timeout.  Its mounts survive, and so do their pending changes.
    fn absent_holder(&mut self, host: usize) {
        let cluster = self.cluster.clone();
        let workload = &cluster.workload;
        if workload.lock_holder().is_none() {
            workload.hold_any_lock(&cluster.node(host).host, millis(500, 3000));
            self.wait(millis(100, 600));
        }
        let Some(holder) = workload.lock_holder() else {
            return;
        };
        let host = holder.host;
        count("fault: absent lock holder");
        let lease = cluster.node(host).host.conf().lock_lease;
        let length = match below(20) {
            0 => millis(20_000, 36_000),
            1..=4 => lease - ms(2000) + millis(1, 3500),
            _ => lease + millis(1500, 5000),
        };
        let end = now() + length;
        if chance(0.6) {
            _ = holder.stays_until.set(end + millis(1, 2000));
        }
        let absence = cluster.inject(match below(6) {
            0 => Fault::Pause(host, length),
            1 => Fault::Suspend(host, length),
            2 => Fault::Reject(around(host)),
            _ => Fault::Cut(around(host)),
        });
        self.ends.push((end, absence));
        // The last moments fall into the node's return.
        let moment = || match below(4) {
            0 => end + millis(1, 1500),
            _ => end - length.mul_f64(below(100) as f64 / 100.0),
        };
        let rival = choose(self.others(host)).filter(|_| chance(0.8));
        let mut events = Vec::from_iter(rival.map(|rival| (moment(), Some(rival))));
        events.extend(chance(0.3).then(|| (moment(), None)));
        events.sort();
        for (at, rival) in events {
            self.wait(at.saturating_sub(now()));
            match rival {
                Some(rival) => workload.hold_any_lock(&cluster.node(rival).host, millis(2, 3000)),
                None => self.kill_raftd(host),
            }
        }
    }
}
