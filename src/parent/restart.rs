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
//! The new parent adopts the paused mounts (see inherit.rs), and starts their successors.

use super::inherit::{Inherited, InheritedMount, MountOptions, Status};
use super::slot::{Session, Slot, State};
use super::{dup, Parent, SIGNALS, STOP_LIMIT};
use crate::child::exec_error;
use crate::{libexec, mount};
use common::conf::MountId;
use common::ctl::CtlResult;
use common::log::{self, reason};
use common::msg::ParentToFused;
use common::sys::{process, signal, syslog};
use common::{log_info, log_warnx};
use std::convert::Infallible;
use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

/// Longer than a hook may take to exit, or a fused to start.  Only a hung unmount reaches it.
const SETTLE_LIMIT: Duration = Duration::from_secs(20);
/// How long a fused may take to finish its requests before it is killed.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(15);
/// What is left of HAND_OVER_LIMIT once dfsd is told to stop.
const CANCEL_LIMIT: Duration = Duration::from_secs(2);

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
    /// Asks a serving fused to hand over.  Any other is killed, and the next parent remounts.
    fn begin_hand_over(&mut self) {
        // The helper cannot reach a mount that was unmounted lazily.
        let can_hand_over = self.is_serving() && self.is_in_table();
        let State::Running(run) = &mut self.state else {
            return self.kill();
        };
        if can_hand_over {
            match mount::keep_calling_statfs(&self.point) {
                Ok(helper) => {
                    run.hand_over = Some(helper);
                    return run.fused.send(ParentToFused::HandOver, None);
                }
                Err(e) => self.log_error("fork", Err(e)),
            }
        }
        self.kill();
        self.schedule_retry(self.attached_at);
    }

    /// Kills a fused that has not handed over.  Its successor treats that as a crash.
    fn force_hand_over(&mut self) {
        if let State::Running(run) = &self.state {
            let point = self.point.display();
            log_warnx!("mount {point}: fused did not hand over in time: killing it");
            run.fused.kill();
            self.pause();
        }
    }
}

impl Parent {
    /// Accepts the request of `client`, which asks the next parent for the result.
    pub fn begin_restart(&mut self, client: u32) {
        self.answer(client, CtlResult::Ok);
        log_info!("restarting");
        self.close_hooks();
        let until = Instant::now() + SETTLE_LIMIT;
        self.restart = Some(Restart::Settle { until });
    }

    /// Tells `client` how the last restart has ended, once every mount serves or has failed.
    pub fn ctl_restart_result(&mut self, client: u32) {
        if self.restart.is_some() || self.mounts.values().any(Slot::is_starting) {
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

    /// Goes through every phase whose wait is over.  After the last it returns only on failure.
    pub fn advance_restart(&mut self) {
        let now = Instant::now();
        if let Some(Restart::Settle { until }) = self.restart {
            let is_busy = |slot: &Slot| slot.is_starting() || slot.is_stopping();
            if now < until && (self.awaits_hooks() || self.mounts.values().any(is_busy)) {
                return;
            }
            self.mounts.values_mut().for_each(Slot::begin_hand_over);
            let (until, then_stop) = (now + HAND_OVER_LIMIT, false);
            self.restart = Some(Restart::HandOver { until, then_stop });
        }
        if let Some(Restart::HandOver { until, then_stop }) = self.restart {
            if now < until && self.mounts.values().any(Slot::is_running) {
                return;
            }
            self.mounts.values_mut().for_each(Slot::force_hand_over);
            self.restart = Some(Restart::Raftd);
            if then_stop {
                return self.stop();
            }
            self.close_raftd(now + STOP_LIMIT);
        }
        if self.restart.is_some() && self.is_raftd_down() {
            let Err(e) = self.exec();
            log_warnx!("restart: {e}: continuing with the running dfsd");
            (self.restart, self.exec_failure) = (None, Some(e));
            self.resume_mounts();
        }
    }

    /// Ends a restart for a shutdown.  Returns false if the shutdown must wait for the hand-over.
    pub fn cancel_restart(&mut self) -> bool {
        self.cancel_restart_check("dfsd is stopping");
        if let Some(Restart::HandOver { until, then_stop }) = &mut self.restart {
            (*until, *then_stop) = ((Instant::now() + CANCEL_LIMIT).min(*until), true);
            return false;
        }
        self.restart = None;
        // A clean unmount needs a fused.
        self.resume_mounts();
        true
    }

    fn exec(&self) -> Result<Infallible, String> {
        let dfsd = installed_dfsd()?;
        let mut args: Vec<OsString> = env::args_os().collect();
        // OpenBSD finds the program by argv[0], and the working directory has changed.
        let is_relative = |name: &Path| name.is_relative() && name.components().count() > 1;
        if let Some(name) = args.first_mut().filter(|name| is_relative(Path::new(name))) {
            *name = dfsd.into();
        }
        let inherited = self.to_inherited()?;
        let (variables, fds) = inherited.encode();
        syslog::flush();
        let exec = || process::exec(dfsd, &args, variables, &fds);
        let (Ok(e) | Err(e)) = signal::defer(&SIGNALS, exec);
        Err(exec_error(dfsd, &e))
    }

    /// Collects what the next parent needs, with copies of the descriptors.
    fn to_inherited(&self) -> Result<Inherited, String> {
        let mut mounts = Vec::new();
        for m in &self.conf.mounts {
            let Some(slot) = self.mounts.get(&m.id) else {
                continue;
            };
            let status = match &slot.state {
                State::Paused(session) => Status::Paused(Session {
                    key: session.key,
                    device: dup(&session.device)?,
                    saved_state: dup(&session.saved_state)?,
                    crashes: 0,
                }),
                _ if slot.is_dismissed => Status::Dismissed,
                State::Detached => Status::Detached,
                _ => Status::Lost,
            };
            mounts.push(InheritedMount {
                point: m.point.clone(),
                status,
                covered: slot.covered,
                dead_below: slot.dead_below,
                options: MountOptions::of(m),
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
            mounts,
        })
    }

    /// In the new parent: keeps the paused mounts that the configuration still describes, and
    /// unmounts those that it no longer has.  Returns the mounts that must be replaced.
    pub fn adopt(&mut self, inherited: Inherited) -> Vec<MountId> {
        let has_same_store = inherited.has_same_store(&self.conf);
        let mut replaced = Vec::new();
        for old in inherited.mounts {
            let m = self.conf.mounts.iter().find(|m| m.point == old.point);
            let Some((m, slot)) = m.and_then(|m| Some((m, self.mounts.get_mut(&m.id)?))) else {
                remove(old);
                continue;
            };
            (slot.covered, slot.dead_below) = (old.covered, old.dead_below);
            let is_same = has_same_store && old.options == MountOptions::of(m);
            match old.status {
                Status::Paused(session) if is_same && slot.is_in_table() => {
                    slot.state = State::Paused(session);
                }
                Status::Paused(_) | Status::Lost => replaced.push(m.id),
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
