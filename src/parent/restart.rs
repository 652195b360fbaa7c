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

//! dfsctl restart: executes the installed dfsd in place of this one, under the same mounts.  It
//! begins once the check has passed (restart_check.rs).
//!
//! | phase    | waits for                                                    | programs |
//! | -------- | ------------------------------------------------------------ | -------- |
//! | Settle   | the hooks to exit, and mounts to finish starting or stopping | run      |
//! | HandOver | each fused to finish its requests                            | wait     |
//! | Raftd    | raftd to exit                                                | wait     |
//!
//! The parent executes the new one after the last phase.  That adopts the paused mounts (see
//! inherit.rs), and starts their successors.
//!
//! Where a paused mount can block exec(2) (standby.rs), the parent executes the new one after Settle
//! instead.  That inherits the running children, starts its standbys, and goes through all phases.

use super::inherit::{Inherited, InheritedMount, MountOptions, Passed, Status};
use super::slot::{AfterStop, Device, Running, Slot, State};
use super::{Exec, Parent, SIGNALS, STOP_LIMIT};
use crate::child::{Fused, dup, exec_error};
use crate::watchdog::WatchedDevice;
use crate::{libexec, mount};
use common::conf::MountId;
use common::ctl::CtlResult;
use common::log::{self, reason};
use common::service::ParentToService;
use common::sys::{process, signal, syslog};
use common::{log_info, log_warnx};
use std::convert::Infallible;
use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

/// Longer than a hook or service process may take to exit, or a fused to start.  Only a hung unmount reaches it.
const SETTLE_LIMIT: Duration = Duration::from_secs(20);
/// How long a fused may take to finish its requests before it is killed.
pub const HAND_OVER_LIMIT: Duration = Duration::from_secs(15);
/// What is left of HAND_OVER_LIMIT once dfsd is told to stop.
pub const CANCEL_LIMIT: Duration = Duration::from_secs(2);

/// The phase of a restart, with the time at which it stops waiting.
#[derive(Clone, Copy)]
pub enum Restart {
    Settle {
        until: Instant,
    },
    /// With `then_stop`, a shutdown follows in place of the last phase.
    HandOver {
        until: Instant,
        then_stop: bool,
    },
    Raftd,
}

pub fn installed_dfsd() -> Result<&'static Path, String> {
    libexec::dfsd().ok_or_else(|| "dfsd not found: start it by its full path".into())
}

impl Slot {
    /// Prepares a serving fused to hand over its mount, by starting the helper process whose
    /// statfs(2) calls wake it.  Any other fused is killed; a running mount is then remounted
    /// later.
    fn prepare_hand_over(&mut self) {
        // The helper cannot reach a mount that was unmounted lazily.
        let can_hand_over = self.is_serving() && self.is_in_table();
        let State::Running(run) = &mut self.state else {
            return self.kill();
        };
        if can_hand_over {
            match mount::keep_calling_statfs(&self.point) {
                Ok(helper) => return run.hand_over = Some(helper),
                Err(e) => self.log_error("fork", Err(e)),
            }
        }
        self.kill();
        self.schedule_retry(self.attached_at);
    }

    /// Kills a fused that has not handed over.  Its successor treats that as a crash.
    pub fn kill_late_fused(&self) {
        if let Some(fused) = self.fused() {
            let point = self.point.display();
            log_warnx!("mount {point}: fused did not hand over in time: killing it");
            fused.kill();
        }
    }

    /// Describes this mount for the next parent, with copies of the descriptors that keep it alive.
    fn status(&mut self) -> Result<Status, String> {
        Ok(match &mut self.state {
            State::Paused(session) => match session.copy_device() {
                Ok(device) => Status::Paused(Passed::of(session, device)?),
                Err(_) => Status::Lost,
            },
            State::Running(Running {
                fused,
                session: Some(session),
                serving: true,
                ..
            }) => match &session.device {
                Device::Watched(watched) => Status::Running(
                    Passed::of(session, dup(&watched.socket)?)?,
                    fused.to_inherited()?,
                ),
                Device::Open(_) => Status::Lost,
            },
            _ if self.is_dismissed => Status::Dismissed,
            State::Detached => Status::Detached,
            _ => Status::Lost,
        })
    }
}

impl Parent {
    /// Accepts the request of `client`, which asks the next parent for the result.
    pub fn begin_restart(&mut self, client: u32, exec: Exec) {
        self.answer(client, CtlResult::Ok);
        log_info!("restarting");
        self.close_hooks();
        self.dismiss_services(&ParentToService::Suspend);
        self.enter_settle_phase(exec);
    }

    /// Enters the first phase of a restart, which waits for the hooks to exit and for mounts to
    /// finish starting or stopping.  `exec` says when the installed dfsd is executed.
    pub fn enter_settle_phase(&mut self, exec: Exec) {
        let until = Instant::now() + SETTLE_LIMIT;
        self.restart = Some(Restart::Settle { until });
        self.exec = exec;
    }

    /// Tells `client` how the last restart has ended, once every mount serves or has failed.
    pub fn ctl_restart_result(&mut self, client: u32) {
        let is_restarting = self.restart.is_some() || self.exec == Exec::Done;
        if is_restarting || self.mounts.values().any(Slot::is_starting) {
            return self.answer(client, CtlResult::Busy);
        }
        match &self.exec_failure {
            Some(cause) => self.answer_error(client, format!("not restarted: {cause:.1024}")),
            None => self.answer_for_mounts(client, &self.mount_ids(Slot::needs_retry)),
        }
    }

    pub fn restart_deadline(&self) -> Option<Instant> {
        match self.restart? {
            Restart::Settle { until } | Restart::HandOver { until, .. } => Some(until),
            Restart::Raftd => None,
        }
    }

    /// Moves dfsctl restart through every phase whose wait is over; the table at the top of this
    /// file lists them.  If it executes the installed dfsd, it does not return.
    pub fn advance_restart(&mut self) {
        let now = Instant::now();
        if let Some(Restart::Settle { until }) = self.restart {
            let is_busy = |slot: &Slot| slot.is_starting() || slot.is_stopping();
            // A deferred stop would be lost in exec(2).
            let is_unready =
                self.exec == Exec::First && (!self.has_servers() || self.stop_by.is_some());
            let is_busy = self.awaits_hooks()
                || self.has_service_processes()
                || self.mounts.values().any(is_busy);
            if now < until && (is_unready || is_busy) {
                return;
            }
            match self.exec {
                Exec::First => return self.try_exec(),
                Exec::Done => self.start_standbys(true),
                Exec::Last => (),
            }
            self.mounts.values_mut().for_each(Slot::prepare_hand_over);
            let ready = self.mounts.values_mut().filter(|it| it.is_handing_over());
            ready
                .filter_map(Slot::fused_mut)
                .for_each(Fused::send_hand_over);
            let until = Instant::now() + HAND_OVER_LIMIT;
            let then_stop = false;
            self.restart = Some(Restart::HandOver { until, then_stop });
        }
        if self.exec == Exec::Done {
            self.resume_mounts();
        }
        if let Some(Restart::HandOver { until, then_stop }) = self.restart {
            if now < until && self.mounts.values().any(Slot::is_handing_over) {
                return;
            }
            for slot in self.mounts.values_mut().filter(|it| it.is_handing_over()) {
                slot.kill_late_fused();
                // A standby would start before the process has ended.
                if self.exec != Exec::Done {
                    slot.pause();
                }
            }
            self.restart = Some(Restart::Raftd);
            if then_stop {
                return self.stop();
            }
            // After a crash of the inherited raftd, its successor runs already.
            if self.exec == Exec::Done && !self.raftd.is_inherited() {
                self.restart = None;
            } else {
                self.close_raftd(now + STOP_LIMIT);
            }
        }
        match self.exec {
            Exec::Done if self.is_raftd_down() => self.restart = None,
            Exec::Done if self.may_look_up_paths() => {
                self.exec = Exec::Last;
                self.start_added();
            }
            Exec::Last if self.restart.is_some() && self.is_raftd_down() => self.try_exec(),
            _ => (),
        }
    }

    /// Executes the installed dfsd.  It returns only if that fails; this parent then resumes the
    /// mounts and restarts raftd.
    fn try_exec(&mut self) {
        let Err(e) = self.exec();
        log_warnx!("restart: {e}: continuing with the running dfsd");
        self.restart = None;
        self.exec_failure = Some(e);
        self.resume_mounts();
        // dfsctl asks the next raftd for the result.
        self.close_raftd(Instant::now() + STOP_LIMIT);
    }

    /// Shortens a running hand-over, for a shutdown.
    pub fn hurry_hand_over(&mut self) {
        if let Some(Restart::HandOver { until, .. }) = &mut self.restart {
            *until = (Instant::now() + CANCEL_LIMIT).min(*until);
        }
    }

    /// Ends a restart for a shutdown.  Returns false if the shutdown must wait for the hand-over.
    pub fn cancel_restart(&mut self) -> bool {
        self.cancel_restart_check("dfsd is stopping");
        if let Some(Restart::HandOver { then_stop, .. }) = &mut self.restart {
            *then_stop = true;
            return false;
        }
        self.restart = None;
        // A clean unmount needs a fused.
        self.resume_mounts();
        true
    }

    /// Replaces this process with the installed dfsd, which gets the same arguments, and the state
    /// of the mounts in its environment.  It returns only on failure.
    fn exec(&mut self) -> Result<Infallible, String> {
        let dfsd = installed_dfsd()?;
        let mut args: Vec<OsString> = env::args_os().collect();
        // OpenBSD finds the program by argv[0], and the working directory has changed.  Even a
        // bare name depends on it if PATH has a relative directory.
        let dirs = env::var_os("PATH").unwrap_or_default();
        let has_relative_dir = env::split_paths(&dirs).any(|dir| dir.is_relative());
        let is_relative =
            |name: &Path| name.is_relative() && (name.components().count() > 1 || has_relative_dir);
        if let Some(name) = args.first_mut().filter(|name| is_relative(Path::new(name))) {
            *name = dfsd.into();
        }
        let inherited = self.collect_inherited()?;
        let (variables, fds) = inherited.encode();
        syslog::flush();
        let exec = || process::exec(dfsd, &args, variables, &fds);
        let (Ok(e) | Err(e)) = signal::defer(&SIGNALS, exec);
        Err(exec_error(dfsd, &e))
    }

    /// Collects what the next parent needs, with copies of the descriptors.
    fn collect_inherited(&mut self) -> Result<Inherited, String> {
        let mut mounts = Vec::new();
        for m in &self.conf.mounts {
            let service = self.inherited_service(m.id);
            let Some(slot) = self.mounts.get_mut(&m.id) else {
                continue;
            };
            mounts.push(InheritedMount {
                point: m.point.clone(),
                status: slot.status()?,
                covered: slot.covered,
                dead_below: slot.dead_below,
                options: MountOptions::of(m),
                service,
            });
        }
        let file = std::path::absolute(&self.options.file);
        Ok(Inherited {
            file: file.map_err(|e| format!("getcwd: {}", reason(&e)))?,
            verbose: log::log_verbose(),
            data: self.conf.data.clone(),
            cluster: self.conf.cluster.clone(),
            next_key: self.next_key,
            journal: dup(&self.journal)?,
            raftd: match self.exec {
                Exec::First => Some((self.raftd.to_inherited()?, dup(&self.control)?)),
                _ => None,
            },
            mounts,
        })
    }

    /// In the new parent: keeps the live mounts that the configuration still describes, and unmounts
    /// those that it no longer has.  Returns the mounts that must be replaced.
    pub fn adopt(&mut self, inherited: Inherited) -> Vec<MountId> {
        let has_same_store = inherited.has_same_store(&self.conf);
        if inherited.data != self.conf.data {
            let old = inherited.data.display();
            let new = self.conf.data.display();
            log_warnx!("data directory changed from {old} to {new}");
        }
        let mut replaced = Vec::new();
        for old in inherited.mounts {
            let m = self.conf.mounts.iter().find(|m| m.point == old.point);
            let is_same = has_same_store && m.is_some_and(|m| old.options == MountOptions::of(m));
            let id = match (m, &old.status) {
                (Some(m), _) => m.id,
                (None, Status::Running(..)) => {
                    self.next_mount += 1;
                    MountId(self.next_mount - 1)
                }
                (None, _) => {
                    remove(old);
                    continue;
                }
            };
            let slot = self
                .mounts
                .entry(id)
                .or_insert_with(|| Slot::new(&old.point));
            slot.covered = old.covered;
            slot.dead_below = old.dead_below;
            match old.status {
                Status::Paused(passed) if is_same && slot.is_in_table() => {
                    slot.state = State::Paused(passed.into_session(Device::Open));
                }
                Status::Running(passed, fused) => {
                    let watched = |socket| Device::Watched(WatchedDevice { socket, pid: None });
                    let server = (Fused::inherit("fused", fused), None);
                    let mut run = Running::new(server, passed.into_session(watched), false);
                    run.serving = true;
                    slot.state = State::Running(run);
                    if !is_same {
                        replaced.push(id);
                        self.mount_stop(id, AfterStop::StayDetached);
                    }
                }
                Status::Paused(_) | Status::Lost => replaced.push(id),
                Status::Dismissed => slot.is_dismissed = true,
                Status::Detached => (),
            }
        }
        replaced
    }
}

/// Unmounts an inherited mount that is no longer configured, and releases its mount point.
fn remove(old: InheritedMount) {
    let was_attached = matches!(old.status, Status::Paused(_) | Status::Lost);
    drop(old.status);
    if was_attached {
        let slot = Slot::new(&old.point);
        slot.detach();
        slot.log_detached();
    }
    mount::release(&old.point);
}
