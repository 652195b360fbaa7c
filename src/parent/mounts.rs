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

//! The life cycle of each mount and of the fused process that serves it.
//!
//! ```text
//!              start            Ready
//!   Detached --------> Running --------> Running, serving
//!      ^                |    ^               |       |
//!      |    lost child  v    | back-off      |       | stop: unmount(2), then
//!      |               Lost -+ <-------------+       v LINGER if it is in use
//!      +----------------|------------------------ Stopping
//!                stop   v
//! ```
//!
//! In Lost the dead mount stays attached, so that nothing writes to the covered directory.  The
//! next mount replaces it, or goes on top of it (`mount::detaches_dead`).  At shutdown, a mount
//! whose covered directory is writable also stays: it is aborted after LINGER.
//!
//! unmount(2) is called while fused still serves, and can block as long as fused does.  So it runs
//! in a helper process, and a stop is complete when both have exited.
//!
//! A fused that is killed or exits can deadlock: one of its threads waits in the kernel for a
//! directory lock, held by a program that waits for this fused.  wait(2) reports nothing until that
//! thread ends.  So every kill also aborts the mount, which releases both, and every fused is
//! checked periodically.

use super::{Parent, Stop};
use crate::child::{channel_pair, Child};
use crate::covered::Covered;
use crate::lookup;
use crate::mount::{self, Mounted};
use common::conf::{Mount, MountId};
use common::ctl::{CtlAttach, CtlResult};
use common::log::reason;
use common::msg::{
    ChannelKind, FusedToParent, ParentToFused, ParentToRaftd, BULK_BUF, CONTROL_BUF,
};
use common::proc::{Exit, Pid};
use common::sys::mount::{fuse_open, LOSES_PARENTS};
use common::{log_debug, log_info, log_warnx};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long a new fused may take to answer the kernel's INIT request.
const START_LIMIT: Duration = Duration::from_secs(15);
/// How long a stopping mount keeps serving programs that still use it.
const LINGER: Duration = Duration::from_secs(2);
/// How long unmount(2) may take before fused is killed, and again before a hang is logged.
const UNMOUNT_LIMIT: Duration = Duration::from_secs(4);
const HANG_WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// How often each fused is checked for an exit that wait(2) has not reported.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

type Fused = Child<ParentToFused, FusedToParent>;

/// The runtime state of one configured mount.
pub struct Slot {
    pub point: PathBuf,
    /// Why the last start failed.  The next start clears it, and so does a requested stop.
    pub failure: Option<String>,
    state: State,
    backoff: Duration,
    /// The number of dead mounts underneath the current one.
    dead_below: usize,
    covered: Covered,
    /// The control clients that wait for the current start or stop to finish.
    clients: Vec<u32>,
    /// mount_dfs -u was called for it, and it has not served since.
    is_dismissed: bool,
}

enum State {
    Detached,
    Running(Running),
    Stopping(Stopping),
    Lost {
        retry_at: Instant,
        /// The FUSE device for the next fused, opened right after the loss.  OpenBSD identifies a
        /// dead mount by its device number, so another mount that got this number would be
        /// unmounted in its place.
        device: Option<OwnedFd>,
    },
}

struct Running {
    fused: Fused,
    since: Instant,
    serving: bool,
    check_at: Instant,
}

struct Stopping {
    /// None once it has exited.
    fused: Option<Fused>,
    /// The helper process that calls unmount(2); None once it has exited.
    unmount: Option<Pid>,
    kill_at: Instant,
    /// At `kill_at`, only abort the mount, so that fused can exit cleanly.
    abort_first: bool,
    remount: bool,
}

impl Slot {
    pub fn new(point: &Path) -> Slot {
        Slot {
            point: point.into(),
            failure: None,
            state: State::Detached,
            backoff: BACKOFF_MIN,
            dead_below: 0,
            covered: Covered::Protected,
            clients: Vec::new(),
            is_dismissed: false,
        }
    }

    pub fn fused(&self) -> Option<&Fused> {
        match &self.state {
            State::Running(run) => Some(&run.fused),
            State::Stopping(stop) => stop.fused.as_ref(),
            State::Detached | State::Lost { .. } => None,
        }
    }

    pub fn fused_mut(&mut self) -> Option<&mut Fused> {
        match &mut self.state {
            State::Running(run) => Some(&mut run.fused),
            State::Stopping(stop) => stop.fused.as_mut(),
            State::Detached | State::Lost { .. } => None,
        }
    }

    pub fn is_detached(&self) -> bool {
        matches!(self.state, State::Detached)
    }

    /// Whether its fused has died, or an `auto` mount is detached other than by mount_dfs -u.
    pub fn is_lost(&self, auto: bool) -> bool {
        match self.state {
            State::Lost { .. } => true,
            State::Detached => auto && !self.is_dismissed,
            State::Running(_) | State::Stopping(_) => false,
        }
    }

    /// Whether a reload should start it again, if it is an `auto` mount.
    pub fn needs_retry(&self) -> bool {
        self.failure.is_some() && !self.is_dismissed
    }

    pub fn is_running(&self) -> bool {
        matches!(self.state, State::Running(_))
    }

    pub fn is_stopping(&self) -> bool {
        matches!(self.state, State::Stopping(_))
    }

    pub fn is_starting(&self) -> bool {
        matches!(self.state, State::Running(Running { serving: false, .. }))
    }

    pub fn is_serving(&self) -> bool {
        matches!(self.state, State::Running(Running { serving: true, .. }))
    }

    /// When `mount_timers` next has work for this mount.
    pub fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Running(run) => Some(run.check_at),
            State::Stopping(stop) => Some(stop.kill_at),
            State::Lost { retry_at, .. } => Some(*retry_at),
            State::Detached => None,
        }
    }

    /// Kills fused and aborts the mount, so that blocked programs get an error.
    pub fn kill(&self) {
        if let Some(fused) = self.fused() {
            fused.kill();
            self.abort();
        }
    }

    fn abort(&self) {
        self.log_error("abort", mount::abort(&self.point));
    }

    fn detach(&self) {
        self.log_error("unmount", mount::detach(&self.point));
    }

    /// Starts a helper process that unmounts, and returns its pid; None if unmounted or on error.
    fn begin_detach(&self) -> Option<Pid> {
        let begun = mount::begin_detach(&self.point);
        begun.unwrap_or_else(|e| {
            self.log_error("unmount", Err(e));
            None
        })
    }

    fn log_error(&self, what: &str, result: io::Result<()>) {
        if let Err(e) = result {
            log_warnx!("mount {}: {what}: {}", self.point.display(), reason(&e));
        }
    }

    /// Schedules a restart of fused, with exponential back-off, which is reset if the attempt that
    /// began at `since` lasted long.  Opens the next FUSE device now, to reserve its number.
    fn schedule_retry(&mut self, since: Instant) {
        if since.elapsed() > 2 * BACKOFF_MAX {
            self.backoff = BACKOFF_MIN;
        }
        let retry_at = Instant::now() + self.backoff;
        self.backoff = BACKOFF_MAX.min(2 * self.backoff);
        // On failure, the next start opens it again and logs the error.
        let device = fuse_open().ok();
        self.state = State::Lost { retry_at, device };
    }

    /// Whether to leave a dead mount at shutdown, because the covered directory is writable.
    fn stays_attached(&self, stop: &Stop) -> bool {
        *stop != Stop::No && self.covered == Covered::Writable && mount::detaches_dead()
    }

    /// Cancels the back-off, after a restart of raftd or a reload.
    pub fn retry_now(&mut self) {
        self.backoff = BACKOFF_MIN;
        if let State::Lost { retry_at, .. } = &mut self.state {
            *retry_at = Instant::now();
        }
    }

    fn take_device(&mut self) -> Option<OwnedFd> {
        match &mut self.state {
            State::Lost { device, .. } => device.take(),
            _ => None,
        }
    }
}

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
        let device = self.mounts.get_mut(&id).and_then(Slot::take_device);
        let dead_below = match mount::detaches_dead() {
            true => 0,
            false => mount::stacked(&m.point).unwrap_or(0),
        };
        let started = self.start_fused(&m, device);
        let slot = self.mounts.entry(id).or_insert_with(|| Slot::new(&m.point));
        match started {
            Ok((fused, covered)) => {
                slot.failure = None;
                slot.covered = covered;
                slot.point = m.point;
                slot.dead_below = dead_below;
                let since = Instant::now();
                slot.state = State::Running(Running {
                    fused,
                    since,
                    serving: false,
                    check_at: since + CHECK_INTERVAL,
                });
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

    /// Starts a fused process, connects it to raftd and mounts it.  A dead mount is replaced last,
    /// so that it still hides the covered directory after a failure.
    fn start_fused(
        &mut self,
        m: &Mount,
        device: Option<OwnedFd>,
    ) -> Result<(Fused, Covered), String> {
        let context = |what: &'static str| move |e: io::Error| format!("{what}: {}", reason(&e));
        let found = mount::check(&m.point)?;
        let device = match device {
            Some(device) => device,
            None => fuse_open().map_err(context("FUSE device"))?,
        };
        let mut fused = Fused::start("fused", self.options.debug)?;
        fused.send(ParentToFused::ReconfMount(m.clone()), None);
        for (channel, bytes) in [
            (ChannelKind::Control, CONTROL_BUF),
            (ChannelKind::Bulk, BULK_BUF),
        ] {
            let (ours, theirs) = channel_pair(bytes).map_err(context("socketpair"))?;
            fused.send(ParentToFused::SocketIpc { channel }, Some(ours));
            self.pending_channels.push((m.id, channel, theirs));
        }
        if self.restart.is_none() {
            self.pass_channels();
        }
        let cluster = match self.conf.cluster.as_str() {
            "" => UNNAMED,
            cluster => cluster,
        };
        // OpenBSD needs a process that keeps parent directories in the kernel's cache.
        if LOSES_PARENTS {
            let lookups = lookup::start(&m.point).map_err(context("fork"))?;
            fused.send(ParentToFused::LookupFd, Some(lookups));
        }
        let covered = if found == Mounted::Dfsd {
            log_info!("mount {}: replacing a dead mount", m.point.display());
            mount::replace(device.as_fd(), cluster, m)?
        } else {
            mount::attach(device.as_fd(), cluster, m).map_err(context("mount"))?
        };
        fused.send(ParentToFused::FuseFd, Some(device));
        fused.send(ParentToFused::Startup, None);
        Ok((fused, covered))
    }

    /// Gives raftd its ends of the channels to new fused processes.
    pub fn pass_channels(&mut self) {
        for (mount, channel, socket) in std::mem::take(&mut self.pending_channels) {
            // A reload during a restart may have removed it.
            if self.conf.mount(mount).is_some() {
                let msg = ParentToRaftd::SocketIpc { mount, channel };
                self.raftd.send(msg, Some(socket));
            }
        }
    }

    /// Handles a mount request of mount_dfs(8); the client is answered when the mount serves.  It
    /// is refused if the caller asks for a restriction, such as `ro`, that dfsd.conf does not have.
    pub fn ctl_mount(&mut self, client: u32, attach: CtlAttach) {
        let id = attach.mount;
        if let Some(unmet) = self.conf.mount(id).and_then(|m| attach.unmet(m)) {
            return self.answer(client, CtlResult::NotRestricted(unmet));
        }
        let result = match self.mounts.get(&id).map(|slot| &slot.state) {
            Some(State::Running(_)) => Err(CtlResult::AlreadyMounted),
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
        // Also if it is detached already, so that reloads stop trying a mount that fails.
        if let Some(slot) = self.mounts.get_mut(&id) {
            (slot.is_dismissed, slot.failure) = (true, None);
        }
        if self.mounts.get(&id).is_none_or(Slot::is_detached) {
            return self.answer(client, CtlResult::NotMounted);
        }
        self.mount_stop(id, false);
        match self.mounts.get_mut(&id) {
            Some(slot) if !slot.is_detached() => slot.clients.push(client),
            _ => self.answer(client, CtlResult::Ok),
        }
    }

    /// Begins to unmount and to end fused; with `remount` the mount is started again afterwards.  A
    /// mount that must keep hiding the covered directory is only aborted, at `kill_at`.
    pub fn mount_stop(&mut self, id: MountId, remount: bool) {
        let is_replaced = self.is_replaced_in_place(remount);
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        if !remount {
            slot.failure = None;
        }
        if let State::Stopping(stop) = &mut slot.state {
            stop.remount = remount;
            return;
        }
        match std::mem::replace(&mut slot.state, State::Detached) {
            State::Running(run) => {
                let stays = is_replaced || slot.stays_attached(&self.stop);
                let (unmount, limit) = match stays {
                    true if is_replaced => (None, Duration::ZERO),
                    true => (None, LINGER),
                    false => (slot.begin_detach(), UNMOUNT_LIMIT),
                };
                slot.state = State::Stopping(Stopping {
                    fused: Some(run.fused),
                    unmount,
                    kill_at: Instant::now() + limit,
                    abort_first: stays,
                    remount,
                });
                // Clients that were waiting for the start.
                self.answer_waiting(id, CtlResult::Failed);
            }
            State::Lost { .. } => self.mount_stopped(id, remount),
            State::Detached | State::Stopping(_) => self.forget_removed(id),
        }
    }

    /// Whether a mount is being remounted for a restart of raftd.  It is then not unmounted until
    /// its successor is ready, so that the local directory beneath is exposed only briefly.
    fn is_replaced_in_place(&self, remount: bool) -> bool {
        remount && self.restart.is_some() && mount::detaches_dead()
    }

    /// Handles the exit of an unmount helper.  Returns false if `pid` was not one.
    pub fn unmount_exited(&mut self, pid: Pid, exit: Exit) -> bool {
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
            self.finish_stop_if_done(id);
            return true;
        }
        false
    }

    /// Completes a stop once both fused and the unmount helper have exited.
    fn finish_stop_if_done(&mut self, id: MountId) {
        if let Some(State::Stopping(stop)) = self.mounts.get(&id).map(|slot| &slot.state) {
            if stop.fused.is_none() && stop.unmount.is_none() {
                self.mount_stopped(id, stop.remount);
            }
        }
    }

    /// Completes a stop after fused has exited: unmounts, unless the dead mount must stay, answers
    /// waiting clients, and remounts if asked.  Then starts the mounts that waited for this one.
    fn mount_stopped(&mut self, id: MountId, remount: bool) {
        let is_replaced = self.is_replaced_in_place(remount) && self.conf.mount(id).is_some();
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        slot.state = State::Detached;
        slot.backoff = BACKOFF_MIN;
        if !is_replaced && !slot.stays_attached(&self.stop) {
            slot.detach();
        }
        let left = match mount::stacked(&slot.point) {
            Ok(1..) if !is_replaced => ", but a dead mount is left there",
            _ => "",
        };
        log_info!("mount {}: detached{left}", slot.point.display());
        self.answer_waiting(id, CtlResult::Ok);
        self.forget_removed(id);
        if remount && self.mounts.contains_key(&id) {
            // A failure is logged.  If it leaves the old mount attached, try again.
            let must_retry = self.mount_start(id).is_err() && is_replaced;
            if let Some(slot) = self.mounts.get_mut(&id).filter(|_| must_retry) {
                slot.schedule_retry(Instant::now());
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
    fn answer_waiting(&mut self, id: MountId, result: CtlResult) {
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
    pub fn mount_timers(&mut self, now: Instant) {
        let is_due = |slot: &Slot| slot.deadline().is_some_and(|at| at <= now);
        for id in self.mount_ids(is_due) {
            let Some(slot) = self.mounts.get_mut(&id) else {
                continue;
            };
            let point = slot.point.display();
            match &mut slot.state {
                State::Detached => (),
                // The state changes only when the process is reaped.
                State::Running(run) => {
                    run.check_at = now + CHECK_INTERVAL;
                    if run.fused.is_zombie() {
                        // Its other threads may be stuck in its own mount.
                        slot.abort();
                    } else if !run.serving && run.since + START_LIMIT <= now {
                        run.since = now;
                        log_warnx!("mount {point}: fused did not start in time: killing it");
                        slot.failure = Some("fused did not start in time".into());
                        slot.kill();
                    }
                }
                State::Stopping(stop) if stop.abort_first => {
                    (stop.abort_first, stop.kill_at) = (false, now + LINGER);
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
                State::Lost { .. } => {
                    let _ = self.mount_start(id);
                }
            }
        }
    }

    /// Handles the exit of a fused.  Returns false if `pid` was not one.
    pub fn fused_exited(&mut self, pid: Pid, exit: Exit) -> bool {
        let has_pid = |slot: &Slot| slot.fused().is_some_and(|fused| fused.pid == pid);
        let Some((&id, slot)) = self.mounts.iter_mut().find(|(_, slot)| has_pid(slot)) else {
            return false;
        };
        match &mut slot.state {
            State::Stopping(stop) => {
                stop.fused = None;
                self.finish_stop_if_done(id);
            }
            State::Running(run) => {
                let since = run.since;
                if !run.serving && slot.failure.is_none() {
                    slot.failure = Some(format!("fused {exit}"));
                }
                slot.state = State::Detached;
                self.fused_lost(id, exit, since);
            }
            State::Detached | State::Lost { .. } => (),
        }
        true
    }

    /// Handles an unrequested exit of the fused that started at `since`.  If its mount is still
    /// there, above any older dead ones, it crashed and is restarted; otherwise umount(8) ended it.
    fn fused_lost(&mut self, id: MountId, exit: Exit, since: Instant) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        let point = slot.point.display();
        // If the mount table is unreadable, try to replace the mount, which logs the error.
        let stacked = mount::stacked(&slot.point);
        let mounted = stacked.map_or(true, |count| count > slot.dead_below);
        if !mounted && exit == Exit::Exited(0) {
            log_info!("mount {point}: detached");
        } else {
            log_warnx!("lost child: fused {point} {exit}");
        }
        if !mounted {
            return self.answer_waiting(id, CtlResult::MountFailed);
        }
        if slot.clients.is_empty() {
            return slot.schedule_retry(since);
        }
        // A client is told that its mount failed, so do not retry in the background.
        slot.detach();
        self.answer_waiting(id, CtlResult::MountFailed);
    }

    pub fn dispatch_fused(&mut self, id: MountId) {
        let fused = self.mounts.get_mut(&id).and_then(Slot::fused_mut);
        for FusedToParent::Ready in fused.map(Fused::receive).unwrap_or_default() {
            self.fused_ready(id);
        }
    }

    /// Handles fused's report that it has answered the kernel's INIT: the mount now serves.
    fn fused_ready(&mut self, id: MountId) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        if let State::Running(run) = &mut slot.state {
            run.serving = true;
            slot.is_dismissed = false;
            log_info!("mount {}: serving", slot.point.display());
            if let Err(e) = mount::raise_read_ahead(&slot.point) {
                log_debug!("mount {}: read-ahead: {e}", slot.point.display());
            }
            self.answer_waiting(id, CtlResult::Ok);
        }
    }
}
