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

//! Injects and heals faults.  Faults may overlap, so the state of each link and disk is derived
//! from the list of all active ones.

use super::cluster::{Cluster, HOSTS_MAX};
use super::node::Node;
use super::{ms, secs};
use crate::kernel::disk::{self, Area, Io};
use crate::kernel::net::{self, Link};
use crate::kernel::{clock, now, stamp};
use crate::report::count;
use common::ctl::CtlReq;
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

const LINK_LATENCY: Duration = Duration::from_micros(100);
/// One way.  With jitter, this stays within the round trip of 150 ms that dfs(7) requires.
pub const LINK_LATENCY_MAX: Duration = ms(50);
/// A disk whose sync takes longer is not healthy.
const DISK_LATENCY_MAX: Duration = ms(50);

/// Directed links, each from one host to another.
pub type Links = Vec<(usize, usize)>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outage {
    Stop,
    /// dfsctl stop.  It does not wait, so the next fault can interrupt the shutdown.
    StopCommand,
    Kill,
    PowerLoss,
}

/// A `usize` is a host.
#[derive(Clone, Debug)]
pub enum Fault {
    // These last until they are healed.
    Down(usize, Outage),
    Cut(Links),
    Reject(Links),
    Delay(Links, Duration),
    SlowDisk(usize, Duration),
    /// Another program leaves this many bytes free.
    FullDisk(usize, u64),
    /// This many calls fail.
    FailingDisk(usize, Io, u32),
    /// Milliseconds.  Healing steps back, as NTP would: tokens expire by the time of day.
    ClockJump(usize, i64),

    // Healing has no effect on these.
    KillRaftd(usize),
    Pause(usize, Duration),
    Suspend(usize, Duration),
    Reset(usize, usize),
    DeadConnections(usize, usize),
    FlipBit(usize, Area),
    /// Parts per million.
    ClockDrift(usize, i64),
}

/// The links from each of `from` to each of `to`.
pub fn one_way(from: &[usize], to: &[usize]) -> Links {
    let pairs = from.iter().flat_map(|a| to.iter().map(move |b| (*a, *b)));
    pairs.filter(|(a, b)| a != b).collect()
}

pub fn between(a: &[usize], b: &[usize]) -> Links {
    [one_way(a, b), one_way(b, a)].concat()
}

/// All links of `host`, including those to machines that are added later.
pub fn around(host: usize) -> Links {
    between(&[host], &Vec::from_iter(1..=HOSTS_MAX))
}

impl Fault {
    fn name(&self) -> &'static str {
        match self {
            Fault::Down(_, Outage::Stop) => "stop",
            Fault::Down(_, Outage::StopCommand) => "dfsctl stop",
            Fault::Down(_, Outage::Kill) => "kill dfsd",
            Fault::Down(_, Outage::PowerLoss) => "power loss",
            Fault::Cut(_) => "links drop packets",
            Fault::Reject(_) => "links reject packets",
            Fault::Delay(..) => "delay",
            Fault::SlowDisk(..) => "slow disk",
            Fault::FullDisk(..) => "full disk",
            Fault::FailingDisk(_, Io::Read, _) => "failing reads",
            Fault::FailingDisk(_, Io::Write, _) => "failing writes",
            Fault::FailingDisk(_, Io::Sync, _) => "failing syncs",
            Fault::KillRaftd(_) => "kill raftd",
            Fault::Pause(..) => "pause",
            Fault::Suspend(..) => "suspend",
            Fault::Reset(..) => "connection reset",
            Fault::DeadConnections(..) => "dead connections",
            Fault::FlipBit(_, Area::Log) => "flipped bit in the log",
            Fault::FlipBit(_, Area::Data) => "flipped bit in file data",
            Fault::FlipBit(_, Area::Meta) => "flipped bit in metadata",
            Fault::ClockJump(..) => "clock jump",
            Fault::ClockDrift(..) => "clock drift",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FaultId(u64);

#[derive(Default)]
pub struct Faults {
    active: BTreeMap<FaultId, Fault>,
    /// When a fault was last injected or healed.
    pub changed_at: Duration,
}

impl Faults {
    /// The value that `select` finds in the newest fault that has one.
    fn newest<T>(&self, select: impl Fn(&Fault) -> Option<T>) -> Option<T> {
        self.active.values().rev().find_map(select)
    }

    fn link(&self, link: (usize, usize)) -> (Link, Duration) {
        let state = self.newest(|fault| match fault {
            Fault::Cut(links) if links.contains(&link) => Some(Link::Cut),
            Fault::Reject(links) if links.contains(&link) => Some(Link::Reject),
            _ => None,
        });
        let latency = self.newest(|fault| match fault {
            Fault::Delay(links, latency) if links.contains(&link) => Some(*latency),
            _ => None,
        });
        (state.unwrap_or(Link::Up), latency.unwrap_or(LINK_LATENCY))
    }

    /// Whether the network between two hosts meets the requirements of dfs(7).
    pub fn are_connected(&self, a: usize, b: usize) -> bool {
        let works = |link| matches!(self.link(link), (Link::Up, t) if t <= LINK_LATENCY_MAX);
        works((a, b)) && works((b, a))
    }

    pub fn is_down(&self, host: usize) -> bool {
        self.active
            .values()
            .any(|fault| matches!(fault, Fault::Down(h, _) if *h == host))
    }

    pub fn has_bad_disk(&self, host: usize) -> bool {
        self.active.values().any(|fault| match *fault {
            Fault::SlowDisk(h, latency) => h == host && latency > DISK_LATENCY_MAX,
            Fault::FullDisk(h, _) | Fault::FailingDisk(h, ..) => h == host,
            _ => false,
        })
    }

    /// Updates the links or the disk that a new or healed fault concerns.
    fn apply(&mut self, changed: &Fault) {
        self.changed_at = now();
        match *changed {
            Fault::Cut(ref links) | Fault::Reject(ref links) | Fault::Delay(ref links, _) => {
                for &(from, to) in links {
                    let (state, latency) = self.link((from, to));
                    net::set_latency(from, to, latency);
                    net::set_link(from, to, state);
                }
            }
            Fault::SlowDisk(host, _) => {
                let latency = self.newest(|fault| match *fault {
                    Fault::SlowDisk(h, latency) if h == host => Some(latency),
                    _ => None,
                });
                disk::set_latency(host, latency.unwrap_or(disk::DEFAULT_LATENCY));
            }
            Fault::FullDisk(host, _) => {
                let free = self.newest(|fault| match *fault {
                    Fault::FullDisk(h, free) if h == host => Some(free),
                    _ => None,
                });
                disk::set_free(host, free);
            }
            _ => {}
        }
    }
}

impl Cluster {
    pub fn inject(&self, fault: Fault) -> FaultId {
        trace!("fault: {fault:?}");
        self.record(&fault);
        let id = FaultId(stamp());
        self.faults().active.insert(id, fault.clone());
        self.faults().apply(&fault);
        let mut has_effect = true;
        match fault {
            Fault::Down(host, outage) => has_effect = take_down(&self.node(host), outage),
            Fault::FailingDisk(host, io, calls) => disk::fail_next(host, io, calls),
            Fault::KillRaftd(host) => self.node(host).host.kill_raftd(),
            Fault::Pause(host, length) => self.node(host).host.pause(length),
            Fault::Suspend(host, length) => self.node(host).host.suspend(length),
            Fault::Reset(a, b) => net::reset_connections(a, b),
            Fault::DeadConnections(a, b) => net::blackhole_connections(a, b),
            Fault::FlipBit(host, area) => has_effect = disk::flip_bit(host, area),
            Fault::ClockJump(host, millis) => clock::step_wall(host, millis),
            Fault::ClockDrift(host, ppm) => clock::set_drift(host, ppm),
            _ => {}
        }
        if has_effect {
            count(&format!("fault: {}", fault.name()));
        }
        id
    }

    /// Tells the checkers about the consequences of `fault` that outlast it.
    fn record(&self, fault: &Fault) {
        match *fault {
            Fault::Pause(host, length) | Fault::Suspend(host, length) => {
                let node = self.node(host);
                let until = node.state().frozen_until.max(now() + length);
                node.edit().frozen_until = until;
                return;
            }
            Fault::FullDisk(host, _) => self.node(host).edit().had_full_disk = true,
            Fault::FailingDisk(host, io, _) => {
                self.node(host).edit().had_io_error = true;
                // An unreadable log is set aside, and a failed sync drops written data.
                self.node(host).edit().is_damaged |= !matches!(io, Io::Write);
                self.node(host).edit().had_damage |= !matches!(io, Io::Write);
            }
            Fault::FlipBit(host, _) => {
                self.node(host).edit().had_bit_flip = true;
                self.node(host).edit().is_damaged = true;
                self.node(host).edit().had_damage = true;
            }
            _ => return,
        }
        self.workload.allow_io_errors();
    }

    pub fn heal(&self, id: FaultId) {
        let Some(fault) = self.faults().active.remove(&id) else {
            return;
        };
        trace!("heal: {fault:?}");
        self.faults().apply(&fault);
        match fault {
            Fault::Down(host, outage) => {
                let node = self.node(host);
                if outage == Outage::StopCommand {
                    node.host.stop();
                }
                self.start(&node);
            }
            Fault::FailingDisk(host, io, _) => disk::fail_next(host, io, 0),
            Fault::ClockJump(host, millis) => clock::step_wall(host, -millis),
            _ => {}
        }
    }

    /// Heals all faults, and waits for the end of all pauses.
    pub fn heal_all(&self) {
        let active: Vec<FaultId> = self.faults().active.keys().copied().collect();
        active.into_iter().for_each(|id| self.heal(id));
        for node in self.nodes() {
            sleep(node.state().frozen_until.saturating_sub(now()));
        }
    }

    /// Starts dfsd, unless a fault or the administrator keeps it down.
    pub fn start(&self, node: &Node) {
        let state = node.edit();
        if !state.is_disabled && !self.faults().is_down(node.index()) {
            node.host.start();
        }
    }

    /// Keeps the clients busy, and returns after `length`.
    pub fn work(&self, length: Duration) {
        self.workload.burst();
        sleep(length);
    }
}

/// Returns whether dfsd was running.
fn take_down(node: &Node, outage: Outage) -> bool {
    let was_started = node.host.is_started();
    match outage {
        Outage::Stop => node.host.stop(),
        Outage::StopCommand => return node.query(CtlReq::Stop, secs(1)).is_ok(),
        Outage::Kill => node.host.kill(),
        Outage::PowerLoss => node.host.power_off(),
    }
    was_started
}
