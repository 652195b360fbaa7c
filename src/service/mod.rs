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

//! The service process: starts, checks and stops one service on this node, as root.
//!
//! ```text
//!   grant:            stop, mount the volume, add the addresses, start, check until good, check ...
//!   stop, move,
//!   failure:          stop, remove the addresses, unmount, release
//!   end of the lease: abort the volume, remove the addresses, release, stop
//! ```
//!
//! It is dfsd executed again, like a hook process.  It outlasts raftd, and waits for no command
//! without watching the lease, so a raftd or a command that hangs cannot keep an address here.  It
//! uses no sandbox that a command would inherit.

mod addresses;
mod clock;
mod expiry;
mod state;

use crate::shell::{Job, Shell};
use clock::{CLOCK_POLL, now};
use common::hook::HookResult;
use common::imsg::Imsgbuf;
use common::msg::PARENT_FRAME_MAX;
use common::service::{Failure, Legacy, ParentToService, Phase, ServiceToParent};
use common::sys::pledge::pledge;
use common::sys::signal::Signal::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use common::sys::signal::Signals;
use common::{fatal, fatalx, log, log_info, log_warn, log_warnx, proc};
use state::{Exit, State, Volume};
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The first argument with which the parent executes dfsd as a service process.
pub const FLAG: &str = "--service";

/// A running service has failed after this many bad checks in a row.
const BAD_CHECKS: u32 = 3;
/// The time limit of a check, unless the interval is longer.
const CHECK_LIMIT: Duration = Duration::from_secs(10);
/// The pause between the checks of a service that is starting.
const START_POLL: Duration = Duration::from_millis(100);
/// How long the kernel may take to accept a new address.
const ADDRESS_LIMIT: Duration = Duration::from_secs(5);
/// The pause before a failed removal of an address is repeated.
const REMOVAL_RETRY: Duration = Duration::from_secs(1);
/// How long a start or stop command may delay the exit of this process.
const COMMAND_GRACE: Duration = Duration::from_secs(12);
/// A service process exits within this time, which includes the unmount and the release.
pub const EXIT_LIMIT: Duration = Duration::from_secs(16);

#[derive(Clone, Copy, PartialEq)]
enum Command {
    Start,
    Check,
    Stop,
    /// The check, for a service that should have stopped.
    Probe,
}

/// The service is to be stopped, or its grant has ended.
struct Ended;

struct ServiceProcess {
    state: State,
    shell: Shell,
    /// Commands that were killed and have not exited.  One may wait for the volume.
    killed: Vec<Job>,
    /// The log messages for the output of the last check.  Only a bad check that counts is logged.
    check_output: Vec<String>,
    /// The service has outlasted its last stop command.
    lingers: bool,
}

/// Receives the service from the parent, and runs it whenever this node holds it.
pub fn main() -> ! {
    let has_flag = |flag| std::env::args_os().any(|arg| arg == flag);
    let debug = has_flag("-d");
    let channel = proc::child_init("dfsd", debug, has_flag("-v"));
    // Caught rather than ignored, because a command would inherit that.
    let signals = Signals::new(&[SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM]);
    let signals = signals.unwrap_or_else(|e| fatal!(e, "signal"));
    let mut parent = Imsgbuf::new(channel, PARENT_FRAME_MAX);
    parent.allow_fdpass();
    let mut next = || match parent.recv_blocking() {
        Ok(Some(imsg)) => imsg.msg,
        Ok(None) => log::exit(0),
        Err(e) => fatal!(e, "service: parent"),
    };
    let (ParentToService::Reconf { service, node_name }, ParentToService::Startup(legacy)) =
        (next(), next())
    else {
        fatalx!("service: unexpected message");
    };
    let state = State::new(service, node_name, signals, parent);
    proc::setproctitle(&state.name);
    let shell = Shell::log_in(&state.name, "root").unwrap_or_else(|e| fatal!(e, "user root"));
    proc::child_ready(debug);
    // rpath: the mount point.  From wpath on: marking, announcing, finding and setting addresses.
    let promises = "stdio rpath recvfd proc exec wpath cpath inet mcast route wroute";
    pledge(promises).unwrap_or_else(|e| fatal!(e, "pledge"));
    ServiceProcess {
        state,
        shell,
        killed: Vec::new(),
        check_output: Vec::new(),
        lingers: false,
    }
    .serve(legacy)
}

impl ServiceProcess {
    fn serve(&mut self, legacy: Legacy) -> ! {
        if let Legacy::Grant(grant) = legacy {
            self.state.addresses.inherit(grant.until);
            self.state.status.grant = Some(grant);
            self.state.status.last_fence = grant.fence;
            self.state.volume = Volume::Attached;
            self.state.dispatch();
            let _ = self.resume();
            self.finish();
        } else {
            self.state.addresses.inherit(Duration::ZERO);
            self.state.addresses.remove();
            self.state.dispatch();
            if legacy == Legacy::Unknown || self.may_be_running() {
                self.stop();
            }
        }
        loop {
            self.await_stopped();
            self.remove_addresses(|state| state.exit.is_none());
            self.state.status.is_ready = !self.state.is_exiting(Exit::Leave);
            let last = self.state.status.last_fence;
            while self.state.status.is_ready && self.state.status.last_fence == last {
                self.suspend_if_asked();
                self.wait(None);
            }
            if self.state.status.grant.is_some() {
                let _ = self.start().and_then(|()| self.monitor());
                self.finish();
            } else if self.state.is_exiting(Exit::Leave) {
                self.leave();
            }
        }
    }

    /// Whether the service may be running without the volume: on the dead mount of an earlier dfsd,
    /// or on the files of the covered directory.
    fn may_be_running(&self) -> bool {
        let entries = fs::read_dir(&self.state.service.point);
        entries.map_or(true, |mut entries| entries.next().is_some())
    }

    /// Mounts the volume, adds the addresses, and runs the start command.
    fn start(&mut self) -> Result<(), Ended> {
        log_info!("{}: starting", self.state.name);
        self.state.tell_parent(&ServiceToParent::Busy(true));
        // A start command would leave a copy that already runs as it is, without the volume.
        let result = self.stop();
        if self.lingers {
            self.judge(result, Failure::Stop)?;
        }
        self.proceed()?;
        self.state.volume = Volume::Attaching;
        self.state.tell_parent(&ServiceToParent::Attach);
        while self.state.volume == Volume::Attaching {
            self.wait(None);
        }
        self.add_addresses()?;
        let deadline = Instant::now() + self.state.service.timeout;
        let result = self.run(Command::Start, deadline);
        self.judge(result, Failure::Start)?;
        self.state.tell_parent(&ServiceToParent::Busy(false));
        self.await_good_check(deadline)
    }

    /// Goes on with the grant of the previous process.
    fn resume(&mut self) -> Result<(), Ended> {
        self.add_addresses()?;
        match self.state.status.grant.map(|it| it.phase) {
            Some(Phase::Starting) => {
                self.await_good_check(Instant::now() + self.state.service.timeout)?
            }
            Some(Phase::Running) => {}
            Some(Phase::Stopping) | None => return Err(Ended),
        }
        self.monitor()
    }

    fn add_addresses(&mut self) -> Result<(), Ended> {
        let grant = self.state.status.grant.ok_or(Ended)?;
        let are_added = self.state.addresses.add(now(), grant.until);
        // If the lease has ended meanwhile, that is the failure.
        self.state.dispatch();
        let deadline = Instant::now() + ADDRESS_LIMIT;
        while are_added && !self.state.addresses.are_usable() && Instant::now() < deadline {
            self.wait(Some(Instant::now() + START_POLL));
        }
        self.proceed()?;
        if !are_added || !self.state.addresses.are_usable() {
            self.state.fail(Failure::Address);
            return Err(Ended);
        }
        Ok(())
    }

    /// Checks a service that is starting, until that succeeds or `deadline` has passed.
    fn await_good_check(&mut self, deadline: Instant) -> Result<(), Ended> {
        let mut previous = None;
        loop {
            let mut result = self.run(Command::Check, deadline.min(self.check_deadline()));
            if result == HookResult::Ok || Instant::now() + START_POLL >= deadline {
                // The previous check says more than one that the deadline has cut short.
                if let Some(previous) = previous.filter(|_| result == HookResult::TimedOut) {
                    (result, self.check_output) = previous;
                }
                self.log_if_bad(result);
                self.judge(result, Failure::Check)?;
                self.state.set_phase(Phase::Running);
                log_info!("{}: running", self.state.name);
                return Ok(());
            }
            previous = Some((result, std::mem::take(&mut self.check_output)));
            self.pause(START_POLL)?;
        }
    }

    /// Checks a running service, until it must end.
    fn monitor(&mut self) -> Result<(), Ended> {
        let mut bad = 0;
        loop {
            self.pause(self.state.service.interval)?;
            let result = self.run(Command::Check, self.check_deadline());
            bad = if result.is_failure() { bad + 1 } else { 0 };
            self.log_if_bad(result);
            if bad == BAD_CHECKS {
                self.judge(result, Failure::Check)?;
            }
        }
    }

    /// Logs the last check with its output, if it was bad.
    fn log_if_bad(&self, result: HookResult) {
        if result.is_failure() {
            self.check_output
                .iter()
                .for_each(|line| log_info!("{line}"));
            log_warnx!("{}: bad check: {result}", self.state.name);
        }
    }

    fn check_deadline(&self) -> Instant {
        Instant::now() + self.state.service.interval.max(CHECK_LIMIT)
    }

    /// Stops the service and gives up what is left of its grant.
    fn finish(&mut self) {
        log_info!("{}: stopping", self.state.name);
        self.state.set_phase(Phase::Stopping);
        let has_grant = self.state.status.grant.is_some();
        self.state.tell_parent(&ServiceToParent::Busy(has_grant));
        let result = self.stop();
        if result.is_failure() {
            self.state.fail(Failure::Stop(result));
        } else if self.state.volume == Volume::Attached {
            self.state.addresses.remove();
            self.state.volume = Volume::Detaching;
            self.state.tell_parent(&ServiceToParent::Detach);
            self.await_detached();
        }
        self.state.abort_volume();
        // The release lets another node add them.
        self.remove_addresses(|state| state.status.grant.is_some());
        self.state.status.grant = None;
        self.await_detached();
        self.state.tell_parent(&ServiceToParent::Busy(false));
        if !self.lingers {
            log_info!("{}: stopped", self.state.name);
        }
    }

    /// Removes the addresses, and repeats that after a failure for as long as `must_retry` holds.
    fn remove_addresses(&mut self, must_retry: fn(&State) -> bool) {
        while !self.state.addresses.remove() && must_retry(&self.state) {
            let next = Instant::now() + REMOVAL_RETRY;
            while must_retry(&self.state) && Instant::now() < next {
                self.wait(Some(next));
            }
        }
    }

    /// Runs the stop command.  Many fail if the service has already ended, as kill(1) does, so a
    /// failure alone does not show that it lingers.
    fn stop(&mut self) -> HookResult {
        let result = self.run(Command::Stop, Instant::now() + self.state.service.timeout);
        let may_check = result.is_failure() && self.state.service.check.is_some();
        let probe = may_check.then(|| self.run(Command::Probe, self.check_deadline()));
        self.lingers = result == HookResult::TimedOut
            || matches!(probe, Some(HookResult::Ok | HookResult::Cancelled));
        result
    }

    /// Repeats the stop command while the service lingers: a start command would leave it as it is.
    fn await_stopped(&mut self) {
        while self.lingers && !self.state.is_exiting(Exit::Leave) {
            self.suspend_if_asked();
            log_warnx!("{}: has not ended: stopping it again", self.state.name);
            let next = Instant::now() + self.state.service.interval;
            self.stop();
            while self.lingers && self.state.exit.is_none() && Instant::now() < next {
                self.wait(Some(next));
            }
        }
    }

    fn await_detached(&mut self) {
        while self.state.volume != Volume::Detached {
            self.wait(None);
        }
    }

    /// Exits once raftd has told the cluster, so that a standby need not wait for the lease.
    fn leave(&mut self) -> ! {
        let deadline = Instant::now() + (EXIT_LIMIT - COMMAND_GRACE) / 2;
        while self.state.has_raftd() && Instant::now() < deadline {
            self.wait(Some(deadline));
        }
        log::exit(0)
    }

    /// For dfsctl restart: tells the parent what its next service process will find, and does not
    /// return.
    fn suspend_if_asked(&mut self) {
        if self.state.is_exiting(Exit::Suspend) {
            let legacy = match self.state.status.grant {
                Some(grant) if self.state.volume == Volume::Attached => Legacy::Grant(grant),
                _ if self.state.status.is_ready => Legacy::Nothing,
                _ => Legacy::Unknown,
            };
            self.state.tell_parent(&ServiceToParent::Suspended(legacy));
            // The parent kills this process once it has a successor, which may never happen.
            if let Legacy::Grant(grant) = legacy {
                while let Some(left) = grant.until.checked_sub(now()) {
                    sleep(left.min(CLOCK_POLL));
                }
                self.state.addresses.remove();
            }
            log::exit(0)
        }
    }

    /// Fails if the service must not go on.
    fn proceed(&self) -> Result<(), Ended> {
        let is_wanted = !self.state.must_yield && !self.state.is_exiting(Exit::Leave);
        (is_wanted && self.state.status.grant.is_some()).ok_or(Ended)
    }

    /// Ends the service if a command has failed.
    fn judge(
        &mut self,
        result: HookResult,
        failure: fn(HookResult) -> Failure,
    ) -> Result<(), Ended> {
        self.proceed()?;
        if result.is_failure() {
            self.state.fail(failure(result));
            return Err(Ended);
        }
        Ok(())
    }

    fn pause(&mut self, length: Duration) -> Result<(), Ended> {
        let deadline = Instant::now() + length;
        loop {
            self.proceed()?;
            self.suspend_if_asked();
            if Instant::now() >= deadline {
                return Ok(());
            }
            self.wait(Some(deadline));
        }
    }

    fn wait(&mut self, deadline: Option<Instant>) {
        self.state.wait(None, deadline);
        self.killed
            .retain_mut(|job| matches!(job.result(), Ok(None)));
    }

    /// Runs a command, and kills it at `deadline`.  A missing check counts as good.
    fn run(&mut self, command: Command, deadline: Instant) -> HookResult {
        let State {
            service, status, ..
        } = &self.state;
        let line = match (command, &service.check) {
            (Command::Start, _) => &service.start,
            (Command::Stop, _) => &service.stop,
            (Command::Check | Command::Probe, Some(check)) => check,
            (Command::Check | Command::Probe, None) => return HookResult::Ok,
        };
        let vars = vec![
            ("DFSD_NODE_NAME", self.state.node_name.clone()),
            ("DFSD_SERVICE", service.name.clone()),
            ("DFSD_SERVICE_FENCE", status.last_fence.to_string()),
        ];
        match self.shell.start(line, vars) {
            Ok(job) => self.supervise(job, command, deadline),
            Err(e) => {
                log_warn!(e, "{}: sh", self.state.name);
                HookResult::Error
            }
        }
    }

    /// Waits for a command, and kills one that has become needless.
    fn supervise(&mut self, mut job: Job, command: Command, mut deadline: Instant) -> HookResult {
        let is_check = matches!(command, Command::Check | Command::Probe);
        if is_check {
            job.output.hold();
        }
        let result = loop {
            match job.result() {
                // What it has started in the background is the service.
                Ok(Some(result)) => break Ok(result),
                Ok(None) => {}
                Err(_) => break Err(HookResult::Error),
            }
            let needs_grant = matches!(command, Command::Start | Command::Check);
            if is_check && self.state.exit.is_some() || needs_grant && self.proceed().is_err() {
                break Err(HookResult::Cancelled);
            }
            if let Some((_, since)) = self.state.exit {
                deadline = deadline.min(since + COMMAND_GRACE);
            }
            if Instant::now() >= deadline {
                break Err(HookResult::TimedOut);
            }
            self.state.wait(job.output.fd(), Some(deadline));
            job.output.read();
        };
        if is_check {
            self.check_output = job.output.take_held();
        }
        match result {
            Ok(_) => job.release(),
            Err(_) => {
                job.kill();
                self.killed.push(job);
            }
        }
        result.unwrap_or_else(|result| result)
    }
}
