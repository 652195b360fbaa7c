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

//! What a service process knows, and what it does at once, whichever command is running: it follows
//! the messages of the parent and of raftd, and fences the service when its lease ends.

use super::addresses::Addresses;
use super::clock::{CLOCK_POLL, now};
use crate::child::receive;
use common::imsg::{Imsgbuf, Message};
use common::msg::PARENT_FRAME_MAX;
use common::service::{
    Failure, Grant, LEASE_MAX, ParentToService, Phase, RaftdToService, Service, ServiceStatus,
    ServiceToParent,
};
use common::sys::poll::{PollFd, PollFlags};
use common::sys::signal::Signals;
use common::{fatal, log, log_warnx};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

pub type ParentChannel = Imsgbuf<ServiceToParent, ParentToService>;

/// Why the process is to exit.
#[derive(Clone, Copy, PartialEq)]
pub enum Exit {
    /// dfsd stops, or no longer has the service.
    Leave,
    /// dfsctl restart: a successor takes over.
    Suspend,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Volume {
    Detached,
    Attaching,
    Attached,
    Detaching,
}

pub struct State {
    /// The prefix of log messages.
    pub name: String,
    pub service: Service,
    pub node_name: String,
    pub status: ServiceStatus,
    pub volume: Volume,
    pub addresses: Addresses,
    /// The cluster wants this node to give up its grant.
    pub must_yield: bool,
    /// With the time of the request.
    pub exit: Option<(Exit, Instant)>,
    signals: Signals,
    parent: Option<ParentChannel>,
    raftd: Option<Imsgbuf<ServiceStatus, RaftdToService>>,
    /// What raftd was last told.
    reported: Option<ServiceStatus>,
}

/// Sends `msg` without blocking.  A channel that is full or broken is closed: messages are few, so
/// its other end hangs.
fn send<Tx: Message, Rx: Message>(channel: &mut Option<Imsgbuf<Tx, Rx>>, msg: &Tx) {
    channel.take_if(|it| it.compose(msg, 0, None, &[]).is_err() || !it.write().unwrap_or(false));
}

impl State {
    pub fn new(
        service: Service,
        node_name: String,
        signals: Signals,
        parent: ParentChannel,
    ) -> State {
        let name = format!("service {}", service.name);
        State {
            addresses: Addresses::new(&name, &service.addresses),
            name,
            service,
            node_name,
            status: ServiceStatus::default(),
            volume: Volume::Detached,
            must_yield: false,
            exit: None,
            signals,
            parent: Some(parent),
            raftd: None,
            reported: None,
        }
    }

    pub fn tell_parent(&mut self, msg: &ServiceToParent) {
        send(&mut self.parent, msg);
    }

    pub fn has_raftd(&self) -> bool {
        self.raftd.is_some()
    }

    pub fn is_exiting(&self, how: Exit) -> bool {
        self.exit.is_some_and(|(exit, _)| exit == how)
    }

    pub fn set_phase(&mut self, phase: Phase) {
        self.status.grant.iter_mut().for_each(|it| it.phase = phase);
    }

    /// Records why the grant ends.  The first cause counts.
    pub fn fail(&mut self, failure: Failure) {
        log_warnx!("{}: {failure}", self.name);
        self.status.failure.get_or_insert(failure);
    }

    /// Ends the grant at once: aborts the volume and removes the addresses.  The parent does the
    /// first by itself, so neither waits for the other.
    pub fn fence(&mut self) {
        self.abort_volume();
        self.addresses.remove();
        self.status.grant = None;
    }

    pub fn abort_volume(&mut self) {
        if self.volume != Volume::Detached {
            self.volume = Volume::Detaching;
            self.tell_parent(&ServiceToParent::Abort);
        }
    }

    fn lose(&mut self, failure: Failure) {
        if self.status.grant.is_some() {
            self.fence();
            self.fail(failure);
        }
    }

    fn check_lease(&mut self) {
        if self.status.grant.is_some_and(|it| it.until <= now()) {
            self.lose(Failure::Lease);
        }
    }

    /// Tells raftd of any change, waits for a signal, a message, `output` or `deadline`, and handles
    /// the messages.
    pub fn wait(&mut self, output: Option<BorrowedFd<'_>>, deadline: Option<Instant>) {
        if self.reported.replace(self.status) != Some(self.status) {
            send(&mut self.raftd, &self.status);
        }
        let parent = self.parent.as_ref().map(AsFd::as_fd);
        let raftd = self.raftd.as_ref().map(AsFd::as_fd);
        let fds = [Some(self.signals.as_fd()), output, parent, raftd]
            .into_iter()
            .flatten();
        let fds = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        let lease = self
            .status
            .grant
            .map(|it| it.until.saturating_sub(now()).min(CLOCK_POLL));
        let limit = left.into_iter().chain(lease).min();
        log::poll(fds, limit).unwrap_or_else(|e| fatal!(e, "poll"));
        // A signal only ends the wait.
        self.signals.take();
        self.dispatch();
    }

    /// Handles the messages that have arrived, and the end of the lease.
    pub fn dispatch(&mut self) {
        self.check_lease();
        self.dispatch_parent();
        while let Some(raftd) = &mut self.raftd {
            match receive(raftd) {
                Ok(Some(imsg)) => self.follow(imsg.msg),
                Ok(None) => break,
                Err(_) => self.raftd = None,
            }
        }
    }

    fn dispatch_parent(&mut self) {
        while let Some(parent) = &mut self.parent {
            let mut imsg = match receive(parent) {
                Ok(Some(imsg)) => imsg,
                Ok(None) => return,
                Err(_) => break,
            };
            match imsg.msg {
                ParentToService::RaftdFd => {
                    self.raftd = imsg
                        .take_fd()
                        .ok()
                        .map(|fd| Imsgbuf::new(fd, PARENT_FRAME_MAX));
                    self.reported = None;
                }
                ParentToService::Reconf { service, node_name } => {
                    self.service = service;
                    self.node_name = node_name;
                }
                ParentToService::Attached if self.volume == Volume::Attaching => {
                    self.volume = Volume::Attached;
                }
                ParentToService::Detached => {
                    if std::mem::replace(&mut self.volume, Volume::Detached) != Volume::Detaching {
                        self.lose(Failure::Mount);
                    }
                }
                ParentToService::Leave => self.begin_exit(Exit::Leave),
                ParentToService::Suspend => self.begin_exit(Exit::Suspend),
                ParentToService::Attached | ParentToService::Startup(_) => {}
            }
        }
        // The mounts end with the parent.
        self.parent = None;
        self.volume = Volume::Detached;
        self.lose(Failure::Mount);
        self.begin_exit(Exit::Leave);
    }

    fn begin_exit(&mut self, how: Exit) {
        if !self.is_exiting(Exit::Leave) {
            self.exit = Some((how, Instant::now()));
            self.status.is_leaving = how == Exit::Leave;
            self.status.is_ready &= how == Exit::Suspend;
        }
    }

    fn follow(&mut self, mut msg: RaftdToService) {
        if let RaftdToService::Hold { until, .. } = &mut msg {
            *until = now().saturating_add(LEASE_MAX).min(*until);
        }
        // A renewal that is read after the end of the lease comes too late.
        self.check_lease();
        let held = self.status.grant.map(|it| it.fence);
        match msg {
            RaftdToService::Hold { fence, until } if held == Some(fence) => {
                self.status.grant.iter_mut().for_each(|it| it.until = until);
                self.tell_parent(&ServiceToParent::Lease(until));
                self.addresses.renew(now(), until);
            }
            RaftdToService::Hold { fence, until }
                if held.is_none() && fence > self.status.last_fence =>
            {
                self.status.last_fence = fence;
                self.status.failure = None;
                // Otherwise raftd sees that the grant has ended here, and releases it.
                if self.status.is_ready && self.exit.is_none() && now() < until {
                    let phase = Phase::Starting;
                    self.status.grant = Some(Grant {
                        fence,
                        until,
                        phase,
                    });
                    self.status.is_ready = false;
                    self.must_yield = false;
                    self.tell_parent(&ServiceToParent::Lease(until));
                }
            }
            RaftdToService::Stop { fence } if held == Some(fence) => self.must_yield = true,
            RaftdToService::Revoke { fence } if held == Some(fence) => self.lose(Failure::Lease),
            RaftdToService::Hold { .. }
            | RaftdToService::Stop { .. }
            | RaftdToService::Revoke { .. } => {}
        }
    }
}
