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

//! Keeps one service process running for each service, connects it to raftd, and mounts the
//! service's volume while that process asks for it.
//!
//! Each grant gets a new kernel mount, so the descriptors of an earlier one stay dead.  A volume that
//! is lost is not replaced: the service process hears of it, and gives up the service.

use super::inherit::{InheritedService, MountOptions};
use super::slot::{AfterStop, Slot};
use super::{Exec, Parent, Stop};
use crate::child::Child;
use crate::mount;
use crate::service::{EXIT_LIMIT, FLAG};
use common::conf::{Conf, Mount, MountId};
use common::log::reason;
use common::log_warnx;
use common::msg::ParentToRaftd;
use common::proc::{self, Exit, Pid};
use common::service::{Legacy, ParentToService, Service, ServiceToParent};
use common::sys::poll::{PollFd, boottime};
use common::sys::signal::Signal;
use common::sys::socket::socketpair;
use std::time::{Duration, Instant};

/// The least time between two starts of a process.
const START_INTERVAL: Duration = Duration::from_secs(1);

/// What the service process has asked for, and how far that is.
#[derive(Clone, Copy, PartialEq)]
enum Volume {
    Unwanted,
    Wanted,
    Attaching,
    Attached,
    Detaching,
}

/// A service and its process.
pub struct ServiceSlot {
    service: Service,
    mount: MountId,
    process: Option<Child<ParentToService, ServiceToParent>>,
    /// No process is started before this time.
    start_at: Instant,
    /// Set once the process has been told to exit: the time at which it is killed.
    kill_at: Option<Instant>,
    /// What the next process will find.
    legacy: Legacy,
    /// A process that has left its grant to the next one, and guards the addresses until then.
    guard: Option<Pid>,
    /// The end of the lease, on the boot clock.
    until: Duration,
    volume: Volume,
    /// The process is starting or stopping the service.
    is_busy: bool,
    /// The present raftd has a channel to the process.
    is_connected: bool,
    /// A reload has removed the service, or changed what a process cannot follow.  The slot goes away
    /// with its process.
    is_retired: bool,
}

/// Whether a process, and its service if that runs, can go on from `old` to `new`.
fn is_same(old: &Service, new: &Service) -> bool {
    old.name == new.name && old.point == new.point && old.addresses == new.addresses
}

impl ServiceSlot {
    fn new(service: &Service, mount: MountId, inherited: Option<InheritedService>) -> ServiceSlot {
        let legacy = inherited.map_or(Legacy::Nothing, |it| it.legacy);
        let (volume, until) = match legacy {
            Legacy::Grant(grant) => (Volume::Attached, grant.until),
            Legacy::Nothing | Legacy::Unknown => (Volume::Unwanted, Duration::ZERO),
        };
        ServiceSlot {
            service: service.clone(),
            mount,
            process: None,
            start_at: Instant::now(),
            kill_at: None,
            legacy,
            guard: inherited.and_then(|it| it.guard),
            until,
            volume,
            is_busy: false,
            is_connected: false,
            is_retired: false,
        }
    }

    fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(|it| it.pid)
    }

    fn send(&mut self, msg: ParentToService) {
        if let Some(process) = &mut self.process {
            process.send(msg, None);
        }
    }

    fn reconf(&mut self, node_name: &str) {
        let service = self.service.clone();
        let node_name = node_name.into();
        self.send(ParentToService::Reconf { service, node_name });
    }

    /// Starts the process.  The exec is not awaited, since it can block.
    fn spawn(&mut self, node_name: &str, debug: bool) -> Result<(), String> {
        self.start_at = Instant::now() + START_INTERVAL;
        self.process = Some(Child::start_dfsd("service", FLAG, debug)?);
        if let Some(guard) = self.guard.take() {
            let _ = proc::kill(guard, Signal::SIGKILL);
        }
        self.is_connected = false;
        self.reconf(node_name);
        let legacy = std::mem::replace(&mut self.legacy, Legacy::Unknown);
        self.send(ParentToService::Startup(legacy));
        Ok(())
    }

    /// The time until the volume must be aborted, if it has a lease.
    fn lease_left(&self) -> Option<Duration> {
        let is_mounted = matches!(self.volume, Volume::Attaching | Volume::Attached);
        is_mounted.then(|| {
            self.until
                .saturating_sub(boottime().unwrap_or(Duration::MAX))
        })
    }

    /// Sends Leave or Suspend, and limits the time until the exit.
    fn dismiss(&mut self, how: ParentToService) {
        if self.process.is_some() {
            self.send(how);
            self.kill_at.get_or_insert(Instant::now() + EXIT_LIMIT);
        }
    }
}

impl Parent {
    /// Brings the slots in line with the configuration.  `inherited` has what the previous parent's
    /// processes have left, by mount point.
    pub fn configure_services(&mut self, inherited: impl Fn(&Service) -> Option<InheritedService>) {
        for slot in self.services.iter_mut().filter(|slot| !slot.is_retired) {
            if let Some(new) = self
                .conf
                .services
                .iter()
                .find(|new| is_same(&slot.service, new))
            {
                slot.service = new.clone();
                slot.reconf(&self.conf.name);
            } else {
                slot.is_retired = true;
                slot.dismiss(ParentToService::Leave);
            }
        }
        for (service, m) in self.conf.volumes() {
            let is_its = |slot: &ServiceSlot| !slot.is_retired && slot.mount == m.id;
            if !self.services.iter().any(is_its) {
                self.services
                    .push(ServiceSlot::new(service, m.id, inherited(service)));
                let slot = self
                    .mounts
                    .entry(m.id)
                    .or_insert_with(|| Slot::new(&m.point));
                if slot.is_detached() {
                    mount::reserve(&m.point);
                }
            }
        }
    }

    /// Fails if a new volume in `new` cannot be mounted, which would otherwise show only when its
    /// service moves here.  Also fails if `new` removes a service that runs here, or changes what it
    /// needs a new mount or process for: only the old configuration can stop it.
    pub fn check_services(&self, new: &Conf) -> Result<(), String> {
        for slot in self
            .services
            .iter()
            .filter(|it| it.volume != Volume::Unwanted)
        {
            let old = self.conf.mount(slot.mount).map(MountOptions::of);
            let keeps =
                |(service, m)| is_same(&slot.service, service) && old == Some(MountOptions::of(m));
            if !new.volumes().any(keeps) {
                let name = &slot.service.name;
                return Err(format!(
                    "service {name} runs here, so its name, mount and addresses cannot change: \
                     first move it, or run dfsctl service stop {name}"
                ));
            }
        }
        let is_new = |m: &&Mount| self.conf.volumes().all(|(_, old)| old.point != m.point);
        for m in new.volumes().map(|(_, m)| m).filter(is_new) {
            mount::check(&m.point).map_err(|e| format!("mount {}: {e}", m.point.display()))?;
        }
        Ok(())
    }

    /// The name of a service that is starting or stopping here.
    pub fn busy_service(&self) -> Option<&str> {
        let slot = self.services.iter().find(|it| it.is_busy)?;
        Some(&slot.service.name)
    }

    /// What the process of the service with this volume has left for the next one.
    pub fn inherited_service(&self, mount: MountId) -> Option<InheritedService> {
        let slot = self
            .services
            .iter()
            .find(|it| it.mount == mount && !it.is_retired);
        slot.map(|slot| InheritedService {
            legacy: slot.legacy,
            guard: slot.guard,
        })
    }

    /// Handles the messages of the processes, follows their volumes, and starts missing processes.
    pub fn update_services(&mut self) {
        let mut slots = std::mem::take(&mut self.services);
        for slot in &mut slots {
            self.dispatch_service(slot);
            if slot.lease_left() == Some(Duration::ZERO) {
                self.abort_volume(slot);
            }
            self.follow_volume(slot);
            if let Some(process) = slot
                .process
                .as_ref()
                .filter(|_| slot.kill_at.is_some_and(|at| at <= Instant::now()))
            {
                log_warnx!(
                    "service {}: did not exit in time: killing it",
                    slot.service.name
                );
                process.kill();
                slot.kill_at = Some(Instant::now() + EXIT_LIMIT);
            }
        }
        slots.retain(|slot| !slot.is_retired || slot.process.is_some());
        let leaving = Vec::from_iter(slots.iter().filter(|it| it.is_retired).map(|it| it.mount));
        for slot in &mut slots {
            let is_due = slot.start_at <= Instant::now() && !leaving.contains(&slot.mount);
            if is_due && self.needs_process(slot) {
                if let Err(e) = slot.spawn(&self.conf.name, self.options.debug) {
                    log_warnx!("service {}: {e}", slot.service.name);
                } else if self.stop != Stop::No {
                    slot.dismiss(ParentToService::Leave);
                }
            }
            self.connect_service(slot);
        }
        self.services = slots;
    }

    /// Whether to start a process for `slot`.  In a shutdown, only a service that may run needs one.
    fn needs_process(&self, slot: &ServiceSlot) -> bool {
        let is_wanted = match self.stop {
            Stop::No => true,
            Stop::Services(_) => slot.legacy != Legacy::Nothing,
            Stop::Mounts(_) | Stop::Raftd => false,
        };
        let is_idle = slot.process.is_none() && slot.volume != Volume::Detaching;
        is_wanted && is_idle && self.restart.is_none() && self.may_look_up_paths()
    }

    /// Gives the process and the present raftd a channel to each other, unless they have one.
    fn connect_service(&mut self, slot: &mut ServiceSlot) {
        let Some(process) = &mut slot.process else {
            return;
        };
        if slot.is_connected || slot.is_retired || !self.raftd.is_open() {
            return;
        }
        match socketpair() {
            Ok((ours, theirs)) => {
                self.raftd
                    .send(ParentToRaftd::ServiceFd(slot.mount), Some(ours));
                process.send(ParentToService::RaftdFd, Some(theirs));
                slot.is_connected = true;
            }
            Err(e) => log_warnx!("service {}: socketpair: {}", slot.service.name, reason(&e)),
        }
    }

    /// Notes that raftd has exited, so that the next one gets new channels.
    pub fn disconnect_services(&mut self) {
        self.services
            .iter_mut()
            .for_each(|it| it.is_connected = false);
    }

    fn dispatch_service(&mut self, slot: &mut ServiceSlot) {
        slot.process.iter_mut().for_each(Child::flush);
        for msg in slot
            .process
            .as_mut()
            .map(Child::receive)
            .unwrap_or_default()
        {
            match msg {
                ServiceToParent::Suspended(legacy) => {
                    slot.legacy = legacy;
                    slot.guard = slot.process.take().map(|it| it.pid);
                    slot.kill_at = None;
                }
                ServiceToParent::Lease(until) => slot.until = until,
                ServiceToParent::Busy(is_busy) => slot.is_busy = is_busy,
                // Its mount may be that of another slot by now.
                _ if slot.is_retired => slot.send(ParentToService::Detached),
                ServiceToParent::Attach => slot.volume = Volume::Wanted,
                ServiceToParent::Detach => slot.volume = Volume::Detaching,
                ServiceToParent::Abort => self.abort_volume(slot),
            }
        }
    }

    fn abort_volume(&mut self, slot: &mut ServiceSlot) {
        if slot.volume != Volume::Unwanted {
            slot.volume = Volume::Detaching;
            // A suspended grant ends with its volume.
            slot.legacy = Legacy::Unknown;
            self.mount_abort(slot.mount);
        }
    }

    /// Starts or stops the mount as the process has asked, and tells it the result.
    fn follow_volume(&mut self, slot: &mut ServiceSlot) {
        let id = slot.mount;
        let is =
            |parent: &Parent, test: fn(&Slot) -> bool| parent.mounts.get(&id).is_some_and(test);
        let is_detached = |parent: &Parent| parent.mounts.get(&id).is_none_or(Slot::is_detached);
        if slot.is_retired {
            return;
        }
        let may_mount = self.has_servers() && self.exec != Exec::Done && is_detached(self);
        if slot.volume == Volume::Wanted && may_mount {
            // A failure is logged.
            let _ = self.mount_start(id);
            slot.volume = Volume::Attaching;
        }
        let is_alive = is(self, |it| it.key().is_some() && !it.is_stopping());
        match slot.volume {
            Volume::Attaching if is(self, Slot::is_serving) => {
                slot.volume = Volume::Attached;
                slot.send(ParentToService::Attached);
            }
            // A process that is suspended must hear of a loss too.
            Volume::Attaching | Volume::Attached if !is_alive && slot.process.is_some() => {
                slot.volume = Volume::Detaching;
            }
            _ => {}
        }
        let is_unwanted = matches!(
            slot.volume,
            Volume::Unwanted | Volume::Wanted | Volume::Detaching
        );
        // The unmount of a volume that has a fused looks up its path.
        let may_stop = self.has_servers() || !is(self, |it| it.fused().is_some());
        if is_unwanted && may_stop && !is_detached(self) && !is(self, Slot::is_stopping) {
            self.mount_stop(id, AfterStop::StayDetached);
        }
        if slot.volume == Volume::Detaching && is_detached(self) {
            slot.volume = Volume::Unwanted;
            slot.send(ParentToService::Detached);
        }
    }

    /// The channels of the processes, for poll(2).
    pub fn service_fds(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.services
            .iter()
            .filter_map(|it| it.process.as_ref()?.poll_fd())
    }

    /// When `update_services` next has something to do.
    pub fn services_deadline(&self) -> Option<Instant> {
        let is_blocked = |slot: &ServiceSlot| {
            self.services
                .iter()
                .any(|it| it.is_retired && it.mount == slot.mount)
        };
        let deadline = |slot: &ServiceSlot| {
            let start = (self.needs_process(slot) && !is_blocked(slot)).then_some(slot.start_at);
            let abort = slot.lease_left().map(|left| Instant::now() + left);
            [slot.kill_at, start, abort].into_iter().flatten().min()
        };
        self.services.iter().filter_map(deadline).min()
    }

    /// Sends each process `how`, which is Leave or Suspend.
    pub fn dismiss_services(&mut self, how: &ParentToService) {
        self.services
            .iter_mut()
            .for_each(|it| it.dismiss(how.clone()));
    }

    /// Whether a service process exists, or a running service waits for one.
    pub fn awaits_services(&self) -> bool {
        self.services
            .iter()
            .any(|it| it.process.is_some() || self.needs_process(it))
    }

    /// Closes the channels, as the death of this process would: the services lose their volumes.
    pub fn close_services(&mut self) {
        for slot in &mut self.services {
            slot.process.iter_mut().for_each(Child::close);
        }
    }

    pub fn has_service_processes(&self) -> bool {
        self.services.iter().any(|it| it.process.is_some())
    }

    /// Handles the exit of `pid` if it is a service process.  Unless that has left its grant to a
    /// successor, nothing enforces the lease any more, so the volume ends.
    pub fn service_exited(&mut self, pid: Pid, exit: Exit) {
        let has_pid = |slot: &ServiceSlot| slot.guard == Some(pid) || slot.pid() == Some(pid);
        let Some(at) = self.services.iter().position(has_pid) else {
            return;
        };
        let mut slot = self.services.remove(at);
        self.dispatch_service(&mut slot);
        slot.kill_at = None;
        slot.is_busy = false;
        let was_suspended = slot.guard.take().is_some();
        if let Some(Err(e)) = slot.process.take().map(|mut it| it.await_exec()) {
            log_warnx!("service {}: {e}", slot.service.name);
        } else if exit != Exit::Exited(0) {
            log_warnx!("lost child: service {} {exit}", slot.service.name);
        } else if !was_suspended {
            slot.legacy = Legacy::Nothing;
        }
        if !was_suspended {
            self.abort_volume(&mut slot);
        }
        self.services.push(slot);
    }
}
