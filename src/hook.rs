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

//! The hook process: runs the command of one hook, as the hook's user, whenever raftd asks.
//!
//! It is dfsd executed again, so it has neither the parent's memory, with the cluster secret, nor
//! the parent's unveil(2).  The command comes from the parent, and from raftd only numbers.  The
//! process exits with the parent or with raftd.  It uses no sandbox that a command would inherit.

use crate::child::receive;
use crate::shell::{Job, Shell};
use common::hook::{
    HookEvent, HookResult, HookToParent, HookToRaftd, HookVars, ParentToHook, RaftdToHook,
    STOP_GRACE,
};
use common::imsg::{Imsgbuf, Message};
use common::msg::PARENT_FRAME_MAX;
use common::sys::pledge::pledge;
use common::sys::poll::{PollFd, PollFlags, boottime};
use common::sys::signal::Signal::{SIGCHLD, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use common::sys::signal::Signals;
use common::{fatal, fatalx, log, log_debug, log_info, log_warn, log_warnx, proc};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// The first argument with which the parent executes dfsd as a hook process.
pub const FLAG: &str = "--hook";

/// How often the boot clock is read under a lock: a timeout does not count a suspend.
const CLOCK_POLL: Duration = Duration::from_millis(250);
/// The time limit of the run that reports the end of raftd.
const LAST_RUN_LIMIT: Duration = Duration::from_secs(5);
/// A hook process exits within this time: it covers the above for a run and for the last run.
pub const EXIT_LIMIT: Duration = Duration::from_secs(15);

/// Why the process exits.
#[derive(Clone, Copy, PartialEq)]
enum End {
    /// A reload has changed or removed the hook.  The old command does not run again.
    Retired,
    /// raftd has exited or is about to.
    Stopped,
}

struct HookProcess {
    name: String,
    node_name: String,
    /// The command line.
    line: String,
    shell: Shell,
    signals: Signals,
    parent: Imsgbuf<HookToParent, ParentToHook>,
    /// Stays open until the exit, because raftd releases the hook's lock when it closes.
    raftd: Imsgbuf<HookToRaftd, RaftdToHook>,
    requested: Option<HookVars>,
    is_cancelled: bool,
    /// When a command under a lock must get SIGTERM and SIGKILL, on the boot clock.
    lock_deadline: Option<(Duration, Duration)>,
    end: Option<End>,
}

/// Receives the hook from the parent, becomes its user, and serves raftd.
pub fn main() -> ! {
    let has_flag = |flag| std::env::args_os().any(|arg| arg == flag);
    let debug = has_flag("-d");
    let verbose = has_flag("-v");
    let channel = proc::child_init("dfsd", debug, verbose);
    // Caught rather than ignored, because a command would inherit that.
    let signals = Signals::new(&[SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM]);
    let signals = signals.unwrap_or_else(|e| fatal!(e, "signal"));
    let mut parent = Imsgbuf::new(channel, PARENT_FRAME_MAX);
    parent.allow_fdpass();
    let first = parent.recv_blocking();
    let Some(mut imsg) = first.unwrap_or_else(|e| fatal!(e, "hook: parent")) else {
        std::process::exit(0);
    };
    let raftd = imsg.take_fd().unwrap_or_else(|e| fatal!(e, "hook: parent"));
    let ParentToHook::Startup {
        name,
        event,
        command,
        node_name,
    } = imsg.msg
    else {
        fatalx!("hook: unexpected {}", imsg.msg.name());
    };
    let title = format!("hook {name}");
    proc::setproctitle(&title);
    let user = &command.user;
    let shell = Shell::log_in(&title, user).unwrap_or_else(|e| fatal!(e, "user {user}"));
    proc::child_ready(debug);
    pledge("stdio proc exec").unwrap_or_else(|e| fatal!(e, "pledge"));
    let mut process = HookProcess {
        name,
        node_name,
        line: command.run,
        shell,
        signals,
        parent,
        raftd: Imsgbuf::new(raftd, PARENT_FRAME_MAX),
        requested: None,
        is_cancelled: false,
        lock_deadline: None,
        end: None,
    };
    process.serve(event, command.timeout);
    log::exit(0)
}

impl HookProcess {
    /// Runs the command whenever raftd asks, until this process must exit.  A node without raftd
    /// has no quorum and does not lead, so a quorum or leader hook then runs once more to report
    /// that, unless its last run already has.
    fn serve(&mut self, event: HookEvent, timeout: Duration) {
        let is_up = |vars: &HookVars| match event {
            HookEvent::Leader => vars.leader,
            _ => vars.quorum,
        };
        let mut knows_loss = false;
        self.dispatch();
        while self.end.is_none() {
            let Some(vars) = self.requested.take() else {
                self.wait(None, None);
                continue;
            };
            let result = self.run(vars, timeout);
            knows_loss = result == HookResult::Ok && !is_up(&vars);
            let composed = self.raftd.compose(&HookToRaftd::Done(result), 0, None, &[]);
            if composed.is_err() || self.raftd.flush_blocking().is_err() {
                self.dispatch();
                self.end.get_or_insert(End::Stopped);
            }
        }
        let follows_raftd = matches!(event, HookEvent::Quorum | HookEvent::Leader);
        if follows_raftd && !knows_loss && self.end == Some(End::Stopped) {
            self.is_cancelled = false;
            self.run(HookVars::default(), timeout.min(LAST_RUN_LIMIT));
        }
    }

    /// Waits for a signal, a message, `output` or `deadline`, and handles the messages.
    fn wait(&mut self, output: Option<BorrowedFd<'_>>, deadline: Option<Instant>) {
        let mut fds = vec![self.signals.as_fd()];
        fds.extend(output);
        if self.end.is_none() {
            fds.extend([self.parent.as_fd(), self.raftd.as_fd()]);
        }
        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let fds = fds.into_iter().map(readable).collect();
        let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        log::poll(fds, left).unwrap_or_else(|e| fatal!(e, "poll"));
        // A signal only ends the wait.
        self.signals.take();
        self.dispatch();
    }

    /// Records what the messages from the parent and from raftd ask for, without blocking.  A
    /// closed channel, or the removal of the hook, sets `end`.
    fn dispatch(&mut self) {
        while self.end.is_none() {
            match receive(&mut self.parent).map(|it| it.map(|imsg| imsg.msg)) {
                Ok(None) => break,
                Ok(Some(ParentToHook::NodeName(name))) => self.node_name = name,
                Ok(Some(_)) => self.end = Some(End::Retired),
                Err(_) => self.end = Some(End::Stopped),
            }
        }
        while self.end.is_none() {
            match receive(&mut self.raftd).map(|it| it.map(|imsg| imsg.msg)) {
                Ok(None) => return,
                Ok(Some(RaftdToHook::Run(vars))) => {
                    self.requested = Some(vars);
                    self.is_cancelled = false;
                }
                Ok(Some(RaftdToHook::Cancel)) => self.is_cancelled = true,
                Ok(Some(RaftdToHook::Deadline {
                    terminate_at,
                    kill_at,
                })) => {
                    self.lock_deadline = Some((terminate_at, kill_at));
                }
                Err(_) => self.end = Some(End::Stopped),
            }
        }
    }

    /// The variables that tell the command of this hook and of the node's state.
    fn environment(&self, vars: &HookVars) -> Vec<(&'static str, String)> {
        let flag = |is_set| u8::from(is_set).to_string();
        let mut all = vec![
            ("DFSD_ALARM", flag(vars.alarm)),
            ("DFSD_HOOK", self.name.clone()),
            ("DFSD_INDEX", vars.index.to_string()),
            ("DFSD_LEADER", flag(vars.leader)),
            ("DFSD_NODE_NAME", self.node_name.clone()),
            ("DFSD_QUORUM", flag(vars.quorum)),
        ];
        all.extend(vars.fence.map(|it| ("DFSD_LOCK_FENCE", it.to_string())));
        all
    }

    /// Runs the command once, and logs the result.
    fn run(&mut self, vars: HookVars, timeout: Duration) -> HookResult {
        log_debug!("hook {}: running", self.name);
        let job = self.shell.start(&self.line, self.environment(&vars));
        let result = job.and_then(|job| self.supervise(job, timeout, vars.fence.is_some()));
        let name = &self.name;
        match result {
            Ok(HookResult::Ok) => log_debug!("hook {name}: done"),
            Ok(HookResult::Cancelled) => log_info!("hook {name}: command terminated"),
            Ok(result) => log_warnx!("hook {name}: command failed: {result}"),
            Err(ref e) => log_warn!(e, "hook {name}: command failed: sh"),
        }
        result.unwrap_or(HookResult::Error)
    }

    /// The time left until the lock's deadlines for SIGTERM and for SIGKILL.
    fn lock_left(&self) -> (Duration, Duration) {
        let Some((terminate_at, kill_at)) = self.lock_deadline else {
            return (Duration::MAX, Duration::MAX);
        };
        let now = boottime().unwrap_or(Duration::MAX);
        (
            terminate_at.saturating_sub(now),
            kill_at.saturating_sub(now),
        )
    }

    /// Waits for the command or its output until `deadline`, or until `lock_left` has passed.
    fn wait_for(&mut self, job: &mut Job, mut deadline: Instant, lock_left: Duration) {
        if self.lock_deadline.is_some() {
            deadline = deadline.min(Instant::now() + lock_left.min(CLOCK_POLL));
        }
        self.wait(job.output.fd(), Some(deadline));
        job.output.read();
    }

    /// Waits for the command, and terminates it if it is late or cancelled, or its lock is not
    /// renewed.  When the hook stops, a command gets a moment to finish, unless it has a lock.
    fn supervise(
        &mut self,
        mut job: Job,
        timeout: Duration,
        has_lock: bool,
    ) -> io::Result<HookResult> {
        let mut deadline = Instant::now() + timeout;
        let mut result = HookResult::TimedOut;
        let is_last_run = self.end.is_some();
        while !self.is_cancelled && Instant::now() < deadline {
            self.wait_for(&mut job, deadline, self.lock_left().0);
            if let Some(result) = job.result()? {
                job.release();
                return Ok(result);
            }
            self.is_cancelled |= self.lock_left().0.is_zero();
            if self.end.is_some() && !is_last_run {
                result = HookResult::Cancelled;
                deadline = deadline.min(Instant::now() + STOP_GRACE);
                self.is_cancelled |= has_lock;
            }
        }
        if self.is_cancelled {
            result = HookResult::Cancelled;
        }
        job.signal(SIGTERM);
        // The shell may exit long before its children, which keep the output open.
        let deadline = Instant::now() + STOP_GRACE;
        while (job.result()?.is_none() || job.output.fd().is_some()) && Instant::now() < deadline {
            match self.lock_left().1 {
                Duration::ZERO => break,
                left => self.wait_for(&mut job, deadline, left),
            }
        }
        job.signal(SIGKILL);
        Ok(result)
    }
}
