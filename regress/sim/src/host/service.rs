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

//! Stands in for a service process, through the real protocol with raftd.  It follows
//! src/service/{mod,state}.rs; its commands and the parent's mount only take time.

use super::Host;
use super::holding::Holding;
use crate::kernel;
use crate::random::millis;
use crate::report::count;
use crate::time::boottime;
use common::conf::Mount;
use common::hook::HookResult;
use common::imsg::{Imsg, ImsgError, Imsgbuf, Message, ReadStatus};
use common::msg::PARENT_FRAME_MAX;
use common::service::{
    Failure, Grant, ParentToService, Phase, RaftdToService, ServiceStatus, ServiceToParent,
};
use common::sys::poll::{PollFd, PollFlags, poll};
use common::sys::socket::socketpair;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How often the process reads the boot clock under a grant.
const CLOCK_POLL: Duration = Duration::from_millis(250);
/// How long a process that leaves waits for raftd to tell the cluster.
const LEAVE_LIMIT: Duration = Duration::from_secs(2);

/// What can go wrong in a service process.  Each ends by itself.
#[derive(Clone, Copy, Debug)]
pub enum ServiceFault {
    /// As with SIGSTOP.  The volume goes on serving.
    Freeze(Duration),
    /// The process does not notice the end of its lease for this long.
    StopClock(Duration),
    Kill,
    BadCheck,
}

/// What the parent and the faults share with a process.  The times are true times.
#[derive(Default)]
struct Shared {
    frozen_until: Duration,
    clock_stopped_until: Duration,
    has_bad_check: bool,
    is_dead: bool,
    holding: Option<Arc<Holding>>,
}

/// The parent's hold on a service process.  Dropping it kills the process.
pub struct ServiceSlot {
    /// Distinguishes the process from its successors.
    pub id: u64,
    channel: Imsgbuf<ParentToService, ServiceToParent>,
    shared: Arc<Mutex<Shared>>,
}

impl ServiceSlot {
    pub fn spawn(host: &Arc<Host>, volume: &Mount) -> ServiceSlot {
        let (ours, theirs) = socketpair().expect("socketpair");
        let mut channel = Imsgbuf::new(ours, PARENT_FRAME_MAX);
        channel.allow_fdpass();
        let slot = ServiceSlot {
            id: kernel::stamp(),
            channel,
            shared: Arc::default(),
        };
        let mut parent = Imsgbuf::new(theirs, PARENT_FRAME_MAX);
        parent.allow_fdpass();
        let process = Process {
            id: slot.id,
            host: host.clone(),
            volume: volume.clone(),
            shared: slot.shared.clone(),
            parent,
            raftd: None,
            status: ServiceStatus {
                is_ready: true,
                ..ServiceStatus::default()
            },
            reported: None,
            next: None,
        };
        host.spawn("service", move || process.run());
        slot
    }

    pub fn send(&mut self, msg: &ParentToService, fd: Option<OwnedFd>) {
        self.channel.compose(msg, 0, fd, &[]).expect("compose");
        self.channel.write().expect("write");
    }

    /// The parent itself carries out `Kill`.
    pub fn inject(&self, fault: ServiceFault) {
        let mut shared = self.shared.lock().unwrap();
        match fault {
            ServiceFault::Freeze(time) => shared.frozen_until = kernel::now() + time,
            ServiceFault::StopClock(time) => shared.clock_stopped_until = kernel::now() + time,
            ServiceFault::BadCheck => shared.has_bad_check = shared.holding.is_some(),
            ServiceFault::Kill => {}
        }
    }
}

impl Drop for ServiceSlot {
    fn drop(&mut self) {
        let mut shared = self.shared.lock().unwrap();
        shared.is_dead = true;
        if let Some(holding) = &shared.holding {
            holding.edit().is_ended = true;
        }
    }
}

/// The end of what the process is waiting for.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Attached,
    Started,
    /// After the stop command, or after an abort.
    Detached,
    Ready,
    Exit,
}

struct Process {
    id: u64,
    host: Arc<Host>,
    volume: Mount,
    shared: Arc<Mutex<Shared>>,
    parent: Imsgbuf<ServiceToParent, ParentToService>,
    raftd: Option<Imsgbuf<ServiceStatus, RaftdToService>>,
    status: ServiceStatus,
    /// What raftd was last told.
    reported: Option<ServiceStatus>,
    /// None while the process is idle, or the service is running.
    next: Option<(Step, Instant)>,
}

/// The next message that has arrived; an error if the channel is closed.
fn receive<Tx: Message, Rx: Message>(
    channel: &mut Imsgbuf<Tx, Rx>,
) -> Result<Option<Imsg<Rx>>, ImsgError> {
    loop {
        if let Some(imsg) = channel.get()? {
            return Ok(Some(imsg));
        }
        match channel.read()? {
            ReadStatus::Data => {}
            ReadStatus::WouldBlock => return Ok(None),
            ReadStatus::Closed => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        }
    }
}

impl Process {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap()
    }

    fn run(mut self) {
        loop {
            self.wait();
            while kernel::now() < self.shared().frozen_until && !self.shared().is_dead {
                sleep(CLOCK_POLL);
            }
            if self.shared().is_dead {
                return;
            }
            self.dispatch();
            let has_left = |step| step == Step::Exit && self.raftd.is_none();
            let is_due =
                |(step, at): &mut (Step, Instant)| *at <= Instant::now() || has_left(*step);
            if let Some((step, _)) = self.next.take_if(is_due) {
                self.complete(step);
            }
        }
    }

    /// Tells raftd of any change, and waits for a message, the next step or the end of the lease.
    fn wait(&mut self) {
        let status = self.status;
        if self.reported.replace(status) != Some(status) {
            self.raftd.take_if(|raftd| {
                raftd.compose(&status, 0, None, &[]).is_err() || !raftd.write().unwrap_or(false)
            });
        }
        let fds = [
            Some(self.parent.as_fd()),
            self.raftd.as_ref().map(AsFd::as_fd),
        ];
        let fds = fds.into_iter().flatten();
        let mut fds = Vec::from_iter(fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        let step = self
            .next
            .map(|(_, at)| at.saturating_duration_since(Instant::now()));
        let lease = status.grant.map(|grant| {
            let left = grant.until.saturating_sub(self.now());
            left.min(CLOCK_POLL)
        });
        poll(&mut fds, step.into_iter().chain(lease).min()).expect("poll");
    }

    /// The boot clock, as the process reads it.
    fn now(&self) -> Duration {
        let stands_still = kernel::now() < self.shared().clock_stopped_until;
        if stands_still {
            Duration::ZERO
        } else {
            boottime()
        }
    }

    fn dispatch(&mut self) {
        self.check_lease();
        while let Ok(Some(imsg)) = receive(&mut self.parent) {
            match (imsg.msg, imsg.fd) {
                (ParentToService::RaftdFd, Some(fd)) => {
                    self.raftd = Some(Imsgbuf::new(fd, PARENT_FRAME_MAX));
                    self.reported = None;
                }
                (ParentToService::Leave, _) => self.leave(),
                (msg, _) => unreachable!("{msg:?}"),
            }
        }
        while let Some(raftd) = &mut self.raftd {
            match receive(raftd) {
                Ok(Some(imsg)) => self.follow(imsg.msg),
                Ok(None) => break,
                Err(_) => self.raftd = None,
            }
        }
        if std::mem::take(&mut self.shared().has_bad_check) && self.status.grant.is_some() {
            let failure = Failure::Check(HookResult::TimedOut);
            self.status.failure.get_or_insert(failure);
            self.stop();
        }
    }

    fn follow(&mut self, msg: RaftdToService) {
        self.check_lease();
        let held = self.status.grant.map(|it| it.fence);
        match msg {
            RaftdToService::Hold { fence, until } if held == Some(fence) => self.renew(until),
            RaftdToService::Hold { fence, until }
                if held.is_none() && fence > self.status.last_fence =>
            {
                self.status.last_fence = fence;
                self.status.failure = None;
                if self.status.is_ready && boottime() < until {
                    self.begin(fence, until);
                }
            }
            RaftdToService::Stop { fence } if held == Some(fence) => self.stop(),
            RaftdToService::Revoke { fence } if held == Some(fence) => self.lose("revoked"),
            _ => {}
        }
    }

    fn begin(&mut self, fence: u64, until: Duration) {
        trace!("{}: grant {fence}", self.volume.subtree.display());
        let phase = Phase::Starting;
        self.status.grant = Some(Grant {
            fence,
            until,
            phase,
        });
        self.status.is_ready = false;
        self.shared().holding = Some(Holding::begin(&self.host, &self.volume, fence, until));
        self.await_step(Step::Attached, millis(1, 30));
    }

    fn renew(&mut self, until: Duration) {
        self.status.grant.iter_mut().for_each(|it| it.until = until);
        let now = boottime();
        let holding = self.holding();
        let mut state = holding.edit();
        state.is_unsound |= state.until <= now && self.now() < state.until;
        state.until = until;
    }

    fn holding(&self) -> Arc<Holding> {
        self.shared().holding.clone().expect("a grant")
    }

    fn await_step(&mut self, step: Step, time: Duration) {
        self.next = Some((step, Instant::now() + time));
    }

    fn set_phase(&mut self, phase: Phase) {
        self.status.grant.iter_mut().for_each(|it| it.phase = phase);
    }

    /// Runs the stop command, unless that has been done.
    fn stop(&mut self) {
        if self
            .status
            .grant
            .is_some_and(|it| it.phase != Phase::Stopping)
        {
            count("service: stopped in order");
            self.set_phase(Phase::Stopping);
            self.holding().edit().is_stopping = true;
            self.await_step(Step::Detached, millis(1, 500));
        }
    }

    fn leave(&mut self) {
        self.status.is_leaving = true;
        self.stop();
        if std::mem::take(&mut self.status.is_ready) {
            self.await_step(Step::Exit, LEAVE_LIMIT);
        }
    }

    fn check_lease(&mut self) {
        if self.status.grant.is_some_and(|it| it.until <= self.now()) {
            self.lose("lease ended");
        }
    }

    /// Gives up the grant at once.  The volume serves until the parent has aborted it.
    fn lose(&mut self, cause: &str) {
        count(&format!("service: {cause}"));
        self.status.failure.get_or_insert(Failure::Lease);
        self.end_grant(cause);
        self.await_step(Step::Detached, millis(1, 500));
    }

    fn end_grant(&mut self, cause: &str) {
        if let Some(Grant { fence, .. }) = self.status.grant.take() {
            trace!("{}: grant {fence}: {cause}", self.volume.subtree.display());
            self.holding().edit().is_ended = true;
            self.shared().holding = None;
        }
    }

    fn complete(&mut self, step: Step) {
        let mount = self.volume.id;
        match step {
            Step::Attached => {
                let key = self.host.for_service(self.id, |it| it.attach_volume(mount));
                if let Some(key) = key {
                    self.holding().edit().started_at = Some(kernel::now());
                    self.host.start_program(self.holding(), key);
                }
                self.await_step(Step::Started, millis(1, 500));
            }
            Step::Started => self.set_phase(Phase::Running),
            Step::Detached => {
                self.host.for_service(self.id, |it| it.umount(mount));
                self.end_grant("stopped");
                self.await_step(Step::Ready, millis(1, 200));
            }
            Step::Ready if self.status.is_leaving => self.await_step(Step::Exit, LEAVE_LIMIT),
            Step::Ready => self.status.is_ready = true,
            Step::Exit => {
                let host = &self.host;
                host.for_service(self.id, |it| it.service_exited(host, mount));
            }
        }
    }
}
