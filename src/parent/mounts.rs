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

//! Attaches and detaches mounts, and runs their timers.  slot.rs has the states.
//!
//! unmount(2) is called while fused still serves, and can block as long as fused does.  So it runs
//! in a helper process, and a stop is complete when both have exited.
//!
//! A mount cannot outlast the parent: the kernel aborts it when the last descriptor of its device
//! closes (fuse_dev_release).

use super::Parent;
use super::fused::{await_start, spawn};
use super::slot::{AfterStop, BACKOFF_MIN, Device, Running, Session, Slot, State, Stopping};
use crate::covered::Covered;
use crate::mount::{self, Mounted};
use crate::setup;
use common::conf::{Mount, MountId};
use common::ctl::{CtlAttach, CtlResult};
use common::log::reason;
use common::msg::MountKey;
use common::proc::{Exit, Pid};
use common::sys::mount::fuse_open;
use common::{log_info, log_warnx};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long a stopping mount keeps serving programs that still use it.
const LINGER: Duration = Duration::from_secs(2);
/// How long unmount(2) may take before fused is killed, and again before a hang is logged.
const UNMOUNT_LIMIT: Duration = Duration::from_secs(4);
const HANG_WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// The name in the mount table if dfsd.conf has no cluster statement.
const UNNAMED: &str = "dfs";

impl Parent {
    /// The IDs of the mounts that `select` accepts.
    pub fn mount_ids(&self, select: impl Fn(&Slot) -> bool) -> Vec<MountId> {
        let selected = self.mounts.iter().filter(|(_, slot)| select(slot));
        selected.map(|(id, _)| *id).collect()
    }

    /// Starts fused and attaches the mount.  A failure is logged, and retried if this was a restart
    /// after a crash.  Where mounts without a fused cannot be unmounted (OpenBSD), those underneath
    /// are counted, to tell later whether the new one is still there.
    pub fn mount_start(&mut self, id: MountId) -> Result<(), CtlResult> {
        let m = self.conf.mount(id).ok_or(CtlResult::NoSuchMount)?.clone();
        debug_assert!(self.mounts.get(&id).and_then(Slot::fused).is_none());
        self.mounts.values_mut().for_each(Slot::reserve_device);
        let device = self.mounts.get_mut(&id).and_then(Slot::take_device);
        let resolved = mount::resolve_parent(&m.point).unwrap_or_else(|_| m.point.clone());
        let dead_below = if mount::detaches_dead() {
            0
        } else {
            mount::count_stacked(&resolved).unwrap_or(0)
        };
        let started = self.attach(&m, device);
        let slot = self.mounts.entry(id).or_insert_with(|| Slot::new(&m.point));
        match started {
            Ok((run, covered)) => {
                slot.failure = None;
                slot.covered = covered;
                slot.point = m.point;
                slot.resolved = resolved;
                slot.dead_below = dead_below;
                slot.attached_at = run.since;
                slot.state = State::Running(run);
                // It needs raftd before the caller's next path lookup.
                self.connect_mounts();
                Ok(())
            }
            Err(e) => {
                log_warnx!("mount {}: {e}", slot.point.display());
                slot.failure = Some(e);
                if let State::Lost { .. } = slot.state {
                    slot.schedule_retry(Instant::now());
                }
                Err(CtlResult::MountFailed)
            }
        }
    }

    /// Starts a fused process and mounts it.  A dead mount is replaced last, so that it still hides
    /// the covered directory after a failure.
    fn attach(&mut self, m: &Mount, device: Option<OwnedFd>) -> Result<(Running, Covered), String> {
        let context = |what: &'static str| move |e: io::Error| format!("{what}: {}", reason(&e));
        let found = mount::check(&m.point)?;
        let device = match device {
            Some(device) => device,
            None => fuse_open().map_err(context("FUSE device"))?,
        };
        let saved_state = setup::create_shared_memory(&self.conf)?;
        let server = await_start(spawn(m, self.options.debug)?)?;
        let cluster = match self.conf.cluster.as_str() {
            "" => UNNAMED,
            cluster => cluster,
        };
        let covered = if found == Mounted::Dfsd {
            log_info!("mount {}: replacing a dead mount", m.point.display());
            mount::replace(device.as_fd(), cluster, m)?
        } else {
            mount::attach(device.as_fd(), cluster, m).map_err(context("mount"))?
        };
        let session = Session::new(self.next_key, Device::Open(device), saved_state);
        self.next_key = MountKey(session.key.0 + 1);
        Ok((self.promote(m, server, session, false)?, covered))
    }

    /// Handles a mount request of mount_dfs(8); the client is answered when the mount serves.  It
    /// is refused if the caller asks for a restriction, such as `ro`, that dfsd.conf does not have.
    pub fn ctl_mount(&mut self, client: u32, attach: CtlAttach) {
        let id = attach.mount;
        if self.is_volume(id) {
            return self.answer(client, CtlResult::Volume);
        }
        if let Some(unmet) = self.conf.mount(id).and_then(|m| attach.unmet(m)) {
            return self.answer(client, CtlResult::NotRestricted(unmet));
        }
        // After umount(8), fused may not have exited yet.
        let is_unmounted = |slot: &&mut Slot| slot.is_serving() && !slot.is_in_table();
        if let Some(slot) = self.mounts.get_mut(&id).filter(is_unmounted) {
            slot.next_clients.push(client);
            return self.mount_stop(id, AfterStop::Remount);
        }
        let result = match self.mounts.get(&id).map(|slot| &slot.state) {
            Some(State::Running(_) | State::Paused(_)) => Err(CtlResult::AlreadyMounted),
            Some(State::Stopping(_)) => Err(CtlResult::Failed),
            Some(State::Detached | State::Lost { .. }) | None => self.mount_start(id),
        };
        match (result, self.mounts.get_mut(&id)) {
            (Ok(()), Some(slot)) => slot.clients.push(client),
            (Ok(()), None) => self.answer(client, CtlResult::Failed),
            (Err(result), _) => self.answer(client, result),
        }
    }

    /// Handles an unmount request.  The client is answered when the stop is complete.
    pub fn ctl_umount(&mut self, client: u32, id: MountId) {
        if self.conf.mount(id).is_none() {
            return self.answer(client, CtlResult::NoSuchMount);
        }
        if self.is_volume(id) {
            return self.answer(client, CtlResult::Volume);
        }
        // Also if it is detached already, so that reloads stop trying a mount that fails.
        if let Some(slot) = self.mounts.get_mut(&id) {
            slot.is_dismissed = true;
            slot.failure = None;
        }
        if self.mounts.get(&id).is_none_or(Slot::is_detached) {
            return self.answer(client, CtlResult::NotMounted);
        }
        self.mount_stop(id, AfterStop::StayDetached);
        match self.mounts.get_mut(&id) {
            Some(slot) if !slot.is_detached() => slot.clients.push(client),
            _ => self.answer(client, CtlResult::Ok),
        }
    }

    /// Begins to unmount and to end fused.  A mount that must keep hiding the covered directory is
    /// only aborted, at `kill_at`.
    pub fn mount_stop(&mut self, id: MountId, after: AfterStop) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        if after == AfterStop::StayDetached {
            slot.failure = None;
        }
        if let State::Stopping(stop) = &mut slot.state {
            stop.after = after;
            return;
        }
        match std::mem::replace(&mut slot.state, State::Detached) {
            State::Running(run) => {
                drop(run.session);
                let stays = slot.stays_attached(&self.stop);
                let (unmount, limit) = if stays {
                    (None, LINGER)
                } else {
                    (slot.begin_detach(), UNMOUNT_LIMIT)
                };
                slot.state = State::Stopping(Stopping {
                    key: run.key,
                    fused: Some(run.fused),
                    unmount,
                    kill_at: Instant::now() + limit,
                    abort_first: stays,
                    after,
                });
                // Clients that were waiting for the start.
                self.answer_waiting(id, CtlResult::Failed);
            }
            State::Paused(session) => {
                drop(session);
                self.finish_stop(id, after);
            }
            State::Lost { .. } => self.finish_stop(id, after),
            State::Detached | State::Stopping(_) => self.forget_removed(id),
        }
    }

    /// Ends a mount at once: its waiting calls fail, and nothing is written back.
    pub fn mount_abort(&mut self, id: MountId) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        slot.kill();
        // No helper unmounts it, because that could hang OpenBSD without a fused.
        slot.state = match std::mem::replace(&mut slot.state, State::Detached) {
            State::Running(run) => State::Stopping(Stopping {
                key: run.key,
                fused: Some(run.fused),
                unmount: None,
                kill_at: Instant::now() + UNMOUNT_LIMIT,
                abort_first: false,
                after: AfterStop::StayDetached,
            }),
            other => other,
        };
        self.mount_stop(id, AfterStop::StayDetached);
    }

    /// Whether the mount is the volume of a service, which only its process mounts and unmounts.
    fn is_volume(&self, id: MountId) -> bool {
        self.conf.mount(id).is_some_and(|m| m.service.is_some())
    }

    /// Handles the exit of `pid` if it is an unmount helper.
    pub fn unmount_exited(&mut self, pid: Pid, exit: Exit) {
        for (&id, slot) in &mut self.mounts {
            let stop = match &mut slot.state {
                State::Stopping(stop) if stop.unmount == Some(pid) => stop,
                _ => continue,
            };
            stop.unmount = None;
            let error = match exit {
                Exit::Exited(errno) => io::Error::from_raw_os_error(errno),
                Exit::Signaled(_) => io::ErrorKind::Interrupted.into(),
            };
            if error.kind() == io::ErrorKind::ResourceBusy {
                // The mount is in use: allow LINGER, but never extend the deadline.
                stop.kill_at = stop.kill_at.min(Instant::now() + LINGER);
            } else if exit != Exit::Exited(0) {
                stop.kill_at = Instant::now();
                slot.log_error("unmount", Err(error));
            }
            return self.finish_stop_if_done(id);
        }
    }

    /// Completes a stop once both fused and the unmount helper have exited.
    pub fn finish_stop_if_done(&mut self, id: MountId) {
        if let Some(State::Stopping(stop)) = self.mounts.get(&id).map(|slot| &slot.state)
            && stop.fused.is_none()
            && stop.unmount.is_none()
        {
            self.finish_stop(id, stop.after);
        }
    }

    /// Completes a stop after fused has exited: unmounts, unless the dead mount must stay, answers
    /// waiting clients, and remounts if asked.  Then starts the mounts that waited for this one.
    fn finish_stop(&mut self, id: MountId, after: AfterStop) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        slot.state = State::Detached;
        slot.backoff = BACKOFF_MIN;
        if !slot.stays_attached(&self.stop) {
            slot.detach();
        }
        slot.log_detached();
        let next_clients = std::mem::take(&mut slot.next_clients);
        self.answer_waiting(id, CtlResult::Ok);
        self.forget_removed(id);
        if after == AfterStop::Remount && self.mounts.contains_key(&id) {
            // A failure is logged.
            let _ = self.mount_start(id);
        }
        for client in next_clients {
            match self.mounts.get_mut(&id).filter(|slot| slot.is_starting()) {
                Some(slot) => slot.clients.push(client),
                None => self.answer(client, CtlResult::MountFailed),
            }
        }
        self.start_added();
    }

    /// If a reload has removed this detached mount from the configuration, drops its state and
    /// clears the immutable flag of its mount point.
    fn forget_removed(&mut self, id: MountId) {
        if self.conf.mount(id).is_some() {
            return;
        }
        let Some(slot) = self.mounts.remove(&id) else {
            return;
        };
        // A later reload may have added it again.
        if self.conf.mounts.iter().all(|m| m.point != slot.point) {
            mount::release(&slot.point);
        }
    }

    /// Sends `result` to the control clients that wait for this mount to start or stop.
    pub fn answer_waiting(&mut self, id: MountId, result: CtlResult) {
        let clients = match self.mounts.get_mut(&id) {
            Some(slot) => std::mem::take(&mut slot.clients),
            None => return,
        };
        for client in clients {
            self.answer(client, result);
        }
    }

    /// Acts on every mount whose deadline has passed: checks a running fused, retries a lost one,
    /// or escalates a stop from aborting the FUSE connection to killing fused to reporting a hang.
    /// Then reserves the devices of lost mounts.
    pub fn mount_timers(&mut self, now: Instant) {
        let is_due = |slot: &Slot| slot.deadline().is_some_and(|at| at <= now);
        for id in self.mount_ids(is_due) {
            let must_wait = self.restart.is_some() || !self.may_look_up_paths();
            let Some(slot) = self.mounts.get_mut(&id) else {
                continue;
            };
            let point = slot.point.display();
            match &mut slot.state {
                State::Detached | State::Paused(_) => (),
                State::Running(_) => self.check_fused(id, now),
                State::Stopping(stop) if stop.abort_first => {
                    stop.abort_first = false;
                    stop.kill_at = now + LINGER;
                    slot.abort();
                }
                State::Stopping(stop) if stop.fused.is_some() => {
                    stop.kill_at = now + UNMOUNT_LIMIT;
                    slot.kill();
                }
                State::Stopping(stop) => {
                    stop.kill_at = now + HANG_WARNING_INTERVAL;
                    log_warnx!("mount {point}: unmount does not return: reboot the machine");
                    self.answer_waiting(id, CtlResult::Failed);
                }
                State::Lost { retry_at, .. } if must_wait => {
                    *retry_at = now + BACKOFF_MIN;
                }
                State::Lost { .. } => {
                    // A failure is logged, and schedules the next attempt.
                    let _ = self.mount_start(id);
                }
            }
        }
        if self.may_look_up_paths() {
            self.mounts.values_mut().for_each(Slot::reserve_device);
        }
    }
}
