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

//! Keeps one hook process running for each hook of the configuration, and connects it to raftd.
//!
//! A hook process serves one raftd.  Its successor starts only after it has exited, so that a
//! command never runs beside itself.

use super::{Parent, Stop};
use crate::child::Child;
use crate::hook::{EXIT_LIMIT, FLAG};
use common::hook::{Hook, HookToParent, ParentToHook};
use common::log::reason;
use common::log_warnx;
use common::msg::{ParentToRaftd, RaftdToParent};
use common::proc::{self, Exit, Pid};
use common::sys::socket::socketpair;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The pause before a lost process is replaced doubles within these bounds, unless the process has
/// lived longer than the longest pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How often the exiting parent checks whether the hook processes are gone.
const EXIT_POLL: Duration = Duration::from_millis(10);

/// A hook and its process.
pub struct HookSlot {
    hook: Hook,
    process: Option<Child<ParentToHook, HookToParent>>,
    /// When the process was started, or else when the next one is due.
    start: Instant,
    pause: Duration,
    /// Set once the process has been told to exit: the time at which it is killed.
    kill_at: Option<Instant>,
    /// The process has been sent SIGKILL.
    is_killed: bool,
    /// A reload has changed or removed the hook.  The slot goes away with its process.
    is_retired: bool,
}

impl HookSlot {
    fn new(hook: &Hook) -> HookSlot {
        HookSlot {
            hook: hook.clone(),
            process: None,
            start: Instant::now(),
            pause: PAUSE_MIN,
            kill_at: None,
            is_killed: false,
            is_retired: false,
        }
    }

    /// Starts the process and sends raftd its end of their channel.  raftd gets one even if the
    /// start fails, and then shows the hook as down.  The exec is not awaited, since it can block.
    fn spawn(
        &mut self,
        raftd: &mut Child<ParentToRaftd, RaftdToParent>,
        node_name: &str,
        debug: bool,
    ) -> Result<(), String> {
        self.start = Instant::now();
        let (ours, theirs) = socketpair().map_err(|e| format!("socketpair: {}", reason(&e)))?;
        let process = Child::start_dfsd("hook", FLAG, debug);
        let pid = process
            .as_ref()
            .map_or(0, |p| p.pid.as_raw().unsigned_abs());
        let rule = self.hook.rule.clone();
        let timeout = self.hook.command.timeout;
        let startup = ParentToHook::Startup {
            name: rule.name.clone(),
            event: rule.event,
            command: self.hook.command.clone(),
            node_name: node_name.into(),
        };
        raftd.send(ParentToRaftd::HookFd { rule, timeout, pid }, Some(ours));
        self.process.insert(process?).send(startup, Some(theirs));
        Ok(())
    }

    /// Schedules the next start after a failed start or an unrequested exit.
    fn back_off(&mut self) {
        if self.start.elapsed() > PAUSE_MAX {
            self.pause = PAUSE_MIN;
        }
        self.start = Instant::now() + self.pause;
        self.pause = (2 * self.pause).min(PAUSE_MAX);
    }

    /// Tells the process to exit, and lets its successor start without a pause.
    fn close(&mut self) {
        self.start = Instant::now();
        if let Some(process) = &mut self.process {
            process.close();
            self.kill_at.get_or_insert(self.start + EXIT_LIMIT);
        }
    }

    /// Kills the hook process if it was told to exit and has not done so within `EXIT_LIMIT`.
    fn kill_if_late(&mut self) {
        let is_late = self.kill_at.is_some_and(|at| at <= Instant::now());
        if let Some(process) = self.process.as_ref().filter(|_| is_late) {
            let name = &self.hook.rule.name;
            log_warnx!("hook {name}: did not exit in time: killing it");
            process.kill();
            self.is_killed = true;
            self.kill_at = Some(Instant::now() + EXIT_LIMIT);
        }
    }
}

impl Parent {
    /// Whether there is a raftd that new hook processes can serve.
    fn may_start_hooks(&self) -> bool {
        let has_raftd = self.restart.is_none() && self.is_raftd_running();
        self.stop == Stop::No && has_raftd && self.may_look_up_paths()
    }

    /// Brings the processes in line with the configuration.  Unchanged hooks are left alone.
    pub fn update_hooks(&mut self) {
        for slot in &mut self.hooks {
            if !slot.is_retired && !self.conf.hooks.contains(&slot.hook) {
                slot.is_retired = true;
                if let Some(process) = &mut slot.process {
                    process.send(ParentToHook::Retire, None);
                }
                slot.close();
                let name = slot.hook.rule.name.clone();
                self.raftd.send(ParentToRaftd::HookRemoved(name), None);
            }
            slot.kill_if_late();
        }
        self.hooks.retain(|s| !s.is_retired || s.process.is_some());
        for hook in &self.conf.hooks {
            let has_name = |slot: &HookSlot| slot.hook.rule.name == hook.rule.name;
            if !self.hooks.iter().any(has_name) {
                self.hooks.push(HookSlot::new(hook));
            }
        }
        if !self.may_start_hooks() {
            return;
        }
        let now = Instant::now();
        let is_due = |slot: &&mut HookSlot| slot.process.is_none() && slot.start <= now;
        for slot in self.hooks.iter_mut().filter(is_due) {
            if let Err(e) = slot.spawn(&mut self.raftd, &self.conf.name, self.options.debug) {
                log_warnx!("hook {}: {e}", slot.hook.rule.name);
                slot.back_off();
            }
        }
    }

    /// Tells the hook processes the new name of this node.  That causes no run.
    pub fn send_name_to_hooks(&mut self) {
        for process in self.hooks.iter_mut().filter_map(|s| s.process.as_mut()) {
            process.send(ParentToHook::NodeName(self.conf.name.clone()), None);
        }
    }

    /// When `update_hooks` next has something to do.
    pub fn hooks_deadline(&self) -> Option<Instant> {
        let deadline = |slot: &HookSlot| match slot.process {
            Some(_) => slot.kill_at,
            None => self.may_start_hooks().then_some(slot.start),
        };
        self.hooks.iter().filter_map(deadline).min()
    }

    /// Tells all hook processes that this raftd is going away.
    pub fn close_hooks(&mut self) {
        self.hooks.iter_mut().for_each(HookSlot::close);
    }

    /// Handles the exit of `pid` if it is a hook process.
    pub fn hook_exited(&mut self, pid: Pid, exit: Exit) {
        let has_pid = |slot: &&mut HookSlot| slot.process.as_ref().is_some_and(|p| p.pid == pid);
        let Some(slot) = self.hooks.iter_mut().find(has_pid) else {
            return;
        };
        slot.is_killed = false;
        if let Some(Err(e)) = slot.process.take().map(|mut it| it.await_exec()) {
            log_warnx!("hook {}: {e}", slot.hook.rule.name);
        } else if exit != Exit::Exited(0) {
            log_warnx!("lost child: hook {} {exit}", slot.hook.rule.name);
        }
        if slot.kill_at.take().is_none() {
            slot.back_off();
        }
    }

    /// Whether a hook process exists that has not been killed.
    pub fn awaits_hooks(&self) -> bool {
        let is_alive = |slot: &HookSlot| slot.process.is_some() && !slot.is_killed;
        self.hooks.iter().any(is_alive)
    }

    /// Tells the hook processes to exit and waits for them, since each may run its command a last
    /// time.  Otherwise a service manager would kill them, or start the next dfsd beside them.  The
    /// same holds for service processes, which stop their services.
    pub fn finish_hooks(&mut self) {
        self.close_hooks();
        let until = Instant::now() + EXIT_LIMIT;
        while self.awaits_hooks() || self.has_service_processes() && Instant::now() < until {
            match proc::reap() {
                Some((pid, exit)) => {
                    self.hook_exited(pid, exit);
                    self.service_exited(pid, exit);
                }
                None => {
                    self.hooks.iter_mut().for_each(HookSlot::kill_if_late);
                    sleep(EXIT_POLL);
                }
            }
        }
    }
}
