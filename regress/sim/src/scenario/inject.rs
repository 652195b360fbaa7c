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

//! Injects and heals single faults.

use super::cluster::Cluster;
use super::fault::{Fault, FaultId, Outage};
use super::node::Node;
use super::secs;
use crate::kernel::disk::{self, Io};
use crate::kernel::{clock, net, now, stamp};
use crate::report::count;
use common::ctl::CtlReq;
use std::thread::sleep;
use std::time::Duration;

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
            Fault::StalledDisk(host, length) => disk::stall(host, length),
            Fault::Reset(a, b) => net::reset_connections(a, b),
            Fault::DeadConnections(a, b) => net::blackhole_connections(a, b),
            Fault::DeadOutgoing(from, to) => net::blackhole_outgoing(from, to),
            Fault::FlipBit(host, area) => has_effect = disk::flip_bit(host, area),
            Fault::ClockJump(host, millis) => clock::step_wall(host, millis),
            Fault::ClockDrift(host, ppm) => clock::set_drift(host, ppm),
            Fault::Service(host, fault) => self.node(host).host.disturb_services(fault),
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
            Fault::Pause(host, length)
            | Fault::Suspend(host, length)
            | Fault::StalledDisk(host, length) => {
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
