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

//! The mounts and their processes: a fused for each one that is attached, what
//! comes from it, and what becomes of its end.  Runs in dfsd, the parent; it
//! never touches a mounted point.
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
//! In Lost the dead mount stays, so that nobody writes into the bare
//! directory; a successor takes its place between two system calls, or is
//! mounted on top of it (`mount::detaches_dead`).
//!
//! When dfsd stops, a mount whose directory would be writable (covered.rs) is not
//! unmounted but aborted after LINGER, and stays as a dead mount too.
//!
//! unmount(2) comes while the fused still answers, and can take as long as that
//! does: it runs in a process of its own, and a stop is over when both have
//! ended.
//!
//! A fused that is killed, or exits, may not end by itself: a thread of it can
//! wait in the kernel for a directory's lock, held by a program that waits for
//! this very fused, and wait(2) tells nothing until that thread has gone.  So
//! each kill goes with an abort of the mount, which frees both, and each fused
//! is looked at now and then.

use super::{Parent, Stop};
use crate::child::Child;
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
use common::sys::mount::LOSES_PARENTS;
use common::sys::socket::{set_bufs, socketpair};
use common::{log_debug, log_info, log_warnx};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A fused that has not answered the kernel's first request by then will not.
const START_LIMIT: Duration = Duration::from_secs(15);
/// How long a fused may go on for those who use a mount that is stopped.
const LINGER: Duration = Duration::from_secs(2);
/// How long unmount(2) may take before the fused is killed, and then before we
/// say that it never returns.
const UNMOUNT_LIMIT: Duration = Duration::from_secs(4);
/// How often that is said again.
const HANG_WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// How often it is seen to that a fused has not died unnoticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

type Fused = Child<ParentToFused, FusedToParent>;

/// One mount of dfsd.conf.
pub struct Slot {
    point: PathBuf,
    state: State,
    backoff: Duration,
    /// Dead mounts that the one of this fused is on top of.
    dead_below: usize,
    covered: Covered,
    /// Clients who wait for the end of the start or the stop.
    clients: Vec<u32>,
}

enum State {
    Detached,
    Running {
        fused: Fused,
        since: Instant,
        serving: bool,
        check_at: Instant,
    },
    Stopping {
        /// None once it has ended.
        fused: Option<Fused>,
        /// The process that waits for unmount(2), until it has ended.
        unmount: Option<Pid>,
        kill_at: Instant,
        /// At `kill_at` the mount is only aborted, so that the fused can end in order.
        abort_first: bool,
        remount: bool,
    },
    Lost {
        retry_at: Instant,
        /// For the next fused, opened when the last one was lost.  On OpenBSD
        /// a dead mount goes by the number of its device: whoever got that
        /// number would be unmounted in its place.
        device: Option<OwnedFd>,
    },
}

impl Slot {
    pub fn new(point: &Path) -> Slot {
        Slot {
            point: point.into(),
            state: State::Detached,
            backoff: BACKOFF_MIN,
            dead_below: 0,
            covered: Covered::Protected,
            clients: Vec::new(),
        }
    }

    pub fn fused(&self) -> Option<&Fused> {
        match &self.state {
            State::Running { fused, .. } => Some(fused),
            State::Stopping { fused, .. } => fused.as_ref(),
            State::Detached | State::Lost { .. } => None,
        }
    }

    pub fn fused_mut(&mut self) -> Option<&mut Fused> {
        match &mut self.state {
            State::Running { fused, .. } => Some(fused),
            State::Stopping { fused, .. } => fused.as_mut(),
            State::Detached | State::Lost { .. } => None,
        }
    }

    pub fn is_detached(&self) -> bool {
        matches!(self.state, State::Detached)
    }

    pub fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    pub fn is_stopping(&self) -> bool {
        matches!(self.state, State::Stopping { .. })
    }

    pub fn is_starting(&self) -> bool {
        matches!(self.state, State::Running { serving: false, .. })
    }

    pub fn overlaps(&self, other: &Mount) -> bool {
        other.overlaps(&self.point)
    }

    /// When `mount_timers` wants to be called.
    pub fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Running { check_at, .. } => Some(*check_at),
            State::Stopping { kill_at, .. } => Some(*kill_at),
            State::Lost { retry_at, .. } => Some(*retry_at),
            State::Detached => None,
        }
    }

    /// The mount stays, dead, and whoever waits for its fused is freed.
    pub fn kill(&self) {
        if let Some(fused) = self.fused() {
            fused.kill();
            self.abort();
        }
    }

    /// What follows from a kill or an abort comes with the end of the fused.
    fn check_alive(&mut self, now: Instant) {
        let State::Running {
            fused,
            since,
            serving,
            ..
        } = &mut self.state
        else {
            return;
        };
        if fused.is_zombie() {
            self.abort();
        } else if !*serving && *since + START_LIMIT <= now {
            *since = now;
            let point = self.point.display();
            log_warnx!("mount {point}: fused did not start in time: killing it");
            self.kill();
        }
    }

    fn abort(&self) {
        self.log_error("abort", mount::abort(&self.point));
    }

    fn detach(&self) {
        self.log_error("unmount", mount::detach(&self.point));
    }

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

    /// After `since` a start failed or a fused was lost.
    fn schedule_retry(&mut self, since: Instant) {
        if since.elapsed() > 2 * BACKOFF_MAX {
            self.backoff = BACKOFF_MIN;
        }
        let retry_at = Instant::now() + self.backoff;
        self.backoff = BACKOFF_MAX.min(2 * self.backoff);
        // Without it the start tries again, and says why it fails.
        let device = mount::open_device().ok();
        self.state = State::Lost { retry_at, device };
    }

    /// Whether a dead mount has to take the place of this one in that state of dfsd.
    fn stays_attached(&self, stop: &Stop) -> bool {
        !matches!(stop, Stop::No) && self.covered == Covered::Writable && mount::detaches_dead()
    }

    /// It was lost with raftd, which is there again.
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

/// Stands in the table of mounts for a cluster that dfsd.conf does not name.
const UNNAMED: &str = "dfs";

impl Parent {
    /// Starts a fused for a mount that has none.  A failure is logged, and
    /// tried again if there was one before.
    pub fn mount_start(&mut self, id: MountId) -> Result<(), CtlResult> {
        let Some(m) = self.conf.mount(id).cloned() else {
            return Err(CtlResult::NoSuchMount);
        };
        let device = self.mounts.get_mut(&id).and_then(Slot::take_device);
        let dead_below = match mount::detaches_dead() {
            true => 0,
            false => mount::stacked(&m.point).unwrap_or(0),
        };
        let started = self.start_fused(&m, device);
        let slot = self.mounts.entry(id).or_insert_with(|| Slot::new(&m.point));
        match started {
            Ok((fused, covered)) => {
                slot.covered = covered;
                slot.point = m.point;
                slot.dead_below = dead_below;
                let since = Instant::now();
                slot.state = State::Running {
                    fused,
                    since,
                    serving: false,
                    check_at: since + CHECK_INTERVAL,
                };
                Ok(())
            }
            Err(e) => {
                log_warnx!("mount {}: {e}", slot.point.display());
                if let State::Lost { .. } = slot.state {
                    slot.schedule_retry(Instant::now());
                }
                Err(CtlResult::MountFailed)
            }
        }
    }

    /// All that can fail comes before the old mount, if there is one, goes.
    fn start_fused(
        &mut self,
        m: &Mount,
        device: Option<OwnedFd>,
    ) -> Result<(Fused, Covered), String> {
        let context = |what: &'static str| move |e: io::Error| format!("{what}: {}", reason(&e));
        let found = mount::check(&m.point)?;
        let device = match device {
            Some(device) => device,
            None => mount::open_device().map_err(context("FUSE device"))?,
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

    /// On behalf of mount_dfs(8), which is answered when the mount serves.
    pub fn ctl_mount(&mut self, client: u32, attach: CtlAttach) {
        let id = attach.mount;
        if let Some(unmet) = self.conf.mount(id).and_then(|m| attach.unmet(m)) {
            return self.answer(client, CtlResult::NotRestricted(unmet));
        }
        let slot = self.mounts.get_mut(&id);
        let result = match slot.as_ref().map(|slot| &slot.state) {
            Some(State::Running { .. }) => Err(CtlResult::AlreadyMounted),
            Some(State::Stopping { .. }) => Err(CtlResult::Failed),
            Some(State::Detached | State::Lost { .. }) | None => self.mount_start(id),
        };
        match (result, self.mounts.get_mut(&id)) {
            (Ok(()), Some(slot)) => slot.clients.push(client),
            (Ok(()), None) => self.answer(client, CtlResult::Failed),
            (Err(result), _) => self.answer(client, result),
        }
    }

    /// Answered when the mount is detached and its fused has ended.
    pub fn ctl_umount(&mut self, client: u32, id: MountId) {
        if self.conf.mount(id).is_none() {
            return self.answer(client, CtlResult::NoSuchMount);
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

    /// Detaches a mount and ends its fused, which then may start again with
    /// another configuration.  One in use stays attached until its fused is
    /// killed: without the name there is no way to abort it.
    pub fn mount_stop(&mut self, id: MountId, remount: bool) {
        let is_replaced = self.is_replaced_in_place(remount);
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        if let State::Stopping { remount: again, .. } = &mut slot.state {
            *again = remount;
            return;
        }
        match std::mem::replace(&mut slot.state, State::Detached) {
            State::Running { fused, .. } => {
                let stays = is_replaced || slot.stays_attached(&self.stop);
                let (unmount, limit) = match stays {
                    true if is_replaced => (None, Duration::ZERO),
                    true => (None, LINGER),
                    false => (slot.begin_detach(), UNMOUNT_LIMIT),
                };
                slot.state = State::Stopping {
                    fused: Some(fused),
                    unmount,
                    kill_at: Instant::now() + limit,
                    abort_first: stays,
                    remount,
                };
                // Who waits for the start waits no longer.
                self.answer_waiting(id, CtlResult::Failed);
            }
            State::Lost { .. } => self.mount_stopped(id, remount),
            State::Detached | State::Stopping { .. } => self.forget_removed(id),
        }
    }

    /// Whether a stopping mount is aborted at once and left for its successor to replace,
    /// which exposes the covered directory for the shortest time.
    fn is_replaced_in_place(&self, remount: bool) -> bool {
        remount && self.restart.is_some() && mount::detaches_dead()
    }

    /// The end of a process that has unmounted, or could not; false when it was
    /// none.
    pub fn unmount_exited(&mut self, pid: Pid, exit: Exit) -> bool {
        for (&id, slot) in &mut self.mounts {
            let State::Stopping {
                unmount, kill_at, ..
            } = &mut slot.state
            else {
                continue;
            };
            if *unmount != Some(pid) {
                continue;
            }
            *unmount = None;
            let error = match exit {
                Exit::Exited(errno) => io::Error::from_raw_os_error(errno),
                Exit::Signaled(_) => io::ErrorKind::Interrupted.into(),
            };
            if error.kind() == io::ErrorKind::ResourceBusy {
                // A stop that began long ago has no more time for it.
                *kill_at = (*kill_at).min(Instant::now() + LINGER);
            } else if exit != Exit::Exited(0) {
                *kill_at = Instant::now();
                slot.log_error("unmount", Err(error));
            }
            self.finish_stop_if_done(id);
            return true;
        }
        false
    }

    /// It is over when the fused and whoever unmounts have ended.
    fn finish_stop_if_done(&mut self, id: MountId) {
        if let Some(State::Stopping {
            fused: None,
            unmount: None,
            remount,
            ..
        }) = self.mounts.get(&id).map(|slot| &slot.state)
        {
            self.mount_stopped(id, *remount);
        }
    }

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
            // A failure is in the log.  If it leaves the old mount attached, try again.
            let has_failed = self.mount_start(id).is_err();
            if let Some(slot) = self
                .mounts
                .get_mut(&id)
                .filter(|_| has_failed && is_replaced)
            {
                slot.schedule_retry(Instant::now());
            }
        }
        self.start_added();
    }

    /// A mount that a reload has taken away is gone when it is detached.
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

    fn answer_waiting(&mut self, id: MountId, result: CtlResult) {
        let clients = match self.mounts.get_mut(&id) {
            Some(slot) => std::mem::take(&mut slot.clients),
            None => return,
        };
        for client in clients {
            self.answer(client, result);
        }
    }

    /// Kills, starts and gives up what is due.
    pub fn mount_timers(&mut self, now: Instant) {
        let due = |slot: &Slot| slot.deadline().is_some_and(|at| at <= now);
        let ids: Vec<MountId> = self
            .mounts
            .iter()
            .filter(|(_, slot)| due(slot))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            let Some(slot) = self.mounts.get_mut(&id) else {
                continue;
            };
            match &mut slot.state {
                State::Detached => (),
                State::Running { check_at, .. } => {
                    *check_at = now + CHECK_INTERVAL;
                    slot.check_alive(now);
                }
                State::Stopping {
                    abort_first: abort_first @ true,
                    kill_at,
                    ..
                } => {
                    (*abort_first, *kill_at) = (false, now + LINGER);
                    slot.abort();
                }
                State::Stopping {
                    fused: Some(_),
                    kill_at,
                    ..
                } => {
                    *kill_at = now + UNMOUNT_LIMIT;
                    slot.kill();
                }
                State::Stopping { kill_at, .. } => {
                    *kill_at = now + HANG_WARNING_INTERVAL;
                    let point = slot.point.display();
                    log_warnx!("mount {point}: unmount does not return: reboot the machine");
                    self.answer_waiting(id, CtlResult::Failed);
                }
                State::Lost { .. } => {
                    let _ = self.mount_start(id);
                }
            }
        }
    }

    /// False when it was no fused.
    pub fn fused_exited(&mut self, pid: Pid, exit: Exit) -> bool {
        let is_it = |slot: &Slot| slot.fused().is_some_and(|fused| fused.pid == pid);
        let Some((&id, slot)) = self.mounts.iter_mut().find(|(_, slot)| is_it(slot)) else {
            return false;
        };
        match &mut slot.state {
            State::Stopping { fused, .. } => {
                *fused = None;
                self.finish_stop_if_done(id);
            }
            State::Running { since, .. } => {
                let since = *since;
                slot.state = State::Detached;
                self.fused_lost(id, exit, since);
            }
            State::Detached | State::Lost { .. } => (),
        }
        true
    }

    /// Not ordered.  When the mount has gone as well, umount(8) did it.
    fn fused_lost(&mut self, id: MountId, exit: Exit, since: Instant) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        let point = slot.point.display();
        // Who cannot tell tries to replace it, and says why that fails.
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
        // Somebody waits for the start and is told: then nothing goes on
        // behind his back.
        slot.detach();
        self.answer_waiting(id, CtlResult::MountFailed);
    }

    pub fn dispatch_fused(&mut self, id: MountId) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        let Some(fused) = slot.fused_mut() else {
            return;
        };
        for msg in fused.receive() {
            match msg {
                FusedToParent::Ready => self.fused_ready(id),
            }
        }
    }

    fn fused_ready(&mut self, id: MountId) {
        let Some(slot) = self.mounts.get_mut(&id) else {
            return;
        };
        if let State::Running { serving, .. } = &mut slot.state {
            *serving = true;
            log_info!("mount {}: serving", slot.point.display());
            if let Err(e) = mount::raise_read_ahead(&slot.point) {
                log_debug!("mount {}: read-ahead: {e}", slot.point.display());
            }
            self.answer_waiting(id, CtlResult::Ok);
        }
    }
}

fn channel_pair(bytes: usize) -> io::Result<(OwnedFd, OwnedFd)> {
    let (a, b) = socketpair()?;
    set_bufs(a.as_fd(), bytes)?;
    set_bufs(b.as_fd(), bytes)?;
    Ok((a, b))
}
