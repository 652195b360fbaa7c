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

//! The kinds of fault.  Faults may overlap, so the state of each link and disk is derived
//! from the list of all active ones.

use super::{HOSTS_MAX, ms};
use crate::host::ServiceFault;
use crate::kernel::disk::{self, Area, Io};
use crate::kernel::net::{self, Link};
use crate::kernel::now;
use std::collections::BTreeMap;
use std::time::Duration;

const LINK_LATENCY: Duration = Duration::from_micros(100);
/// One way.  With jitter, this stays within the round trip of 150 ms that dfs(7) requires.
pub const LINK_LATENCY_MAX: Duration = ms(50);
/// Bytes a second: the 8 Mbit/s that dfs(7) requires.
pub const LINK_RATE_MIN: u64 = 1_000_000;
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
    /// Bytes a second.
    Narrow(Links, u64),
    SlowDisk(usize, Duration),
    SlowFiles(usize, disk::FileSet, Duration),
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
    StalledDisk(usize, Duration),
    Reset(usize, usize),
    DeadConnections(usize, usize),
    /// Affects all connections that the first host has opened to the second, and no others.
    DeadOutgoing(usize, usize),
    FlipBit(usize, Area),
    /// Parts per million.
    ClockDrift(usize, i64),
    Service(usize, ServiceFault),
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
    pub fn name(&self) -> &'static str {
        match self {
            Fault::Down(_, Outage::Stop) => "stop",
            Fault::Down(_, Outage::StopCommand) => "dfsctl stop",
            Fault::Down(_, Outage::Kill) => "kill dfsd",
            Fault::Down(_, Outage::PowerLoss) => "power loss",
            Fault::Cut(_) => "links drop packets",
            Fault::Reject(_) => "links reject packets",
            Fault::Delay(..) => "delay",
            Fault::Narrow(..) => "narrow links",
            Fault::StalledDisk(..) => "stalled disk",
            Fault::SlowDisk(..) => "slow disk",
            Fault::SlowFiles(..) => "slow backing files",
            Fault::FullDisk(..) => "full disk",
            Fault::FailingDisk(_, Io::Read, _) => "failing reads",
            Fault::FailingDisk(_, Io::Write, _) => "failing writes",
            Fault::FailingDisk(_, Io::Sync, _) => "failing syncs",
            Fault::KillRaftd(_) => "kill raftd",
            Fault::Pause(..) => "pause",
            Fault::Suspend(..) => "suspend",
            Fault::Reset(..) => "connection reset",
            Fault::DeadConnections(..) | Fault::DeadOutgoing(..) => "dead connections",
            Fault::FlipBit(_, Area::Log) => "flipped bit in the log",
            Fault::FlipBit(_, Area::Data) => "flipped bit in file data",
            Fault::FlipBit(_, Area::Meta) => "flipped bit in metadata",
            Fault::ClockJump(..) => "clock jump",
            Fault::ClockDrift(..) => "clock drift",
            Fault::Service(_, ServiceFault::Freeze(_)) => "frozen service process",
            Fault::Service(_, ServiceFault::StopClock(_)) => "stopped clock of a service",
            Fault::Service(_, ServiceFault::Kill) => "kill service process",
            Fault::Service(_, ServiceFault::BadCheck) => "bad check of a service",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FaultId(pub u64);

#[derive(Default)]
pub struct Faults {
    pub active: BTreeMap<FaultId, Fault>,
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

    fn rate(&self, link: (usize, usize)) -> Option<u64> {
        self.newest(|fault| match fault {
            Fault::Narrow(links, rate) if links.contains(&link) => Some(*rate),
            _ => None,
        })
    }

    /// Whether the network between two hosts meets the requirements of dfs(7).
    pub fn are_connected(&self, a: usize, b: usize) -> bool {
        let works = |link| matches!(self.link(link), (Link::Up, t) if t <= LINK_LATENCY_MAX);
        let is_wide = |link| self.rate(link).is_none_or(|rate| rate >= LINK_RATE_MIN);
        [(a, b), (b, a)]
            .into_iter()
            .all(|link| works(link) && is_wide(link))
    }

    pub fn is_down(&self, host: usize) -> bool {
        self.active
            .values()
            .any(|fault| matches!(fault, Fault::Down(h, _) if *h == host))
    }

    pub fn has_bad_disk(&self, host: usize) -> bool {
        self.active.values().any(|fault| match *fault {
            Fault::SlowDisk(h, latency) => h == host && latency > DISK_LATENCY_MAX,
            Fault::SlowFiles(h, ..) | Fault::FullDisk(h, _) | Fault::FailingDisk(h, ..) => {
                h == host
            }
            _ => false,
        })
    }

    /// Updates the links or the disk that a new or healed fault concerns.
    pub fn apply(&mut self, changed: &Fault) {
        self.changed_at = now();
        match *changed {
            Fault::Cut(ref links) | Fault::Reject(ref links) | Fault::Delay(ref links, _) => {
                for &(from, to) in links {
                    let (state, latency) = self.link((from, to));
                    net::set_latency(from, to, latency);
                    net::set_link(from, to, state);
                }
            }
            Fault::Narrow(ref links, _) => {
                for &(from, to) in links {
                    net::set_rate(from, to, self.rate((from, to)));
                }
            }
            Fault::SlowDisk(host, _) => {
                let latency = self.newest(|fault| match *fault {
                    Fault::SlowDisk(h, latency) if h == host => Some(latency),
                    _ => None,
                });
                disk::set_latency(host, latency.unwrap_or(disk::DEFAULT_LATENCY));
            }
            Fault::SlowFiles(host, ..) => {
                let slow = self.newest(|fault| match *fault {
                    Fault::SlowFiles(h, files, delay) if h == host => Some((files, delay)),
                    _ => None,
                });
                disk::set_slow_files(host, slow);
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
