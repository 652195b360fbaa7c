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

//! The work of the original dfsctl process: starts the command, forwards signals, and waits for it.

use super::channel::{Processes, Rest, receive};
use super::exit::{EX_OSERR, EX_SOFTWARE, Failure, fail};
use super::guard::STOP_LIMIT;
use super::terminal::Group;
use crate::client::restrict;
use crate::own_locks::OwnLocks;
use common::proc::{self, Pid};
use common::sys::poll::{self, PollFlags};
use common::sys::process::job;
use common::sys::signal::Signal::{SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGTERM};
use common::sys::signal::{Signal, Signals};
use std::ffi::OsString;
use std::io::{self, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt, parent_id};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

/// How often a job checks for the terminal: a shell brings it to the foreground without a signal.
const TERMINAL_POLL: Duration = Duration::from_millis(200);

pub struct Runner {
    group: Group,
    guard: Pid,
    guard_status: Option<ExitStatus>,
    socket: UnixStream,
    /// The last signal for the command, and when it came.
    signalled: Option<(Signal, Instant)>,
}

impl Runner {
    pub fn new(group: Group, guard: Pid, socket: UnixStream) -> Runner {
        Runner {
            group,
            guard,
            guard_status: None,
            socket,
            signalled: None,
        }
    }

    /// Runs the command once the guard has the lock on `name`.  Returns after the release.
    pub fn run(mut self, name: &str, words: &[OsString]) -> Result<u8, Failure> {
        // The command would inherit a seccomp filter, so its process is forked before the wait.
        let (to_command, to_dfsctl) = UnixStream::pair().map_err(fail(EX_OSERR, "socketpair"))?;
        let Some(pid) = job::fork().map_err(fail(EX_OSERR, "fork"))? else {
            drop(to_command);
            return self.exec(words, &to_dfsctl);
        };
        drop(to_dfsctl);
        restrict("stdio proc tty");
        // Until the lock is granted, signals have their default action.
        let fence = receive::<8>(&self.socket);
        let mut signals = catch_signals()?;
        // It may have been stopped with the job, and only dfsctl continued.
        let _ = proc::kill(pid, SIGCONT);
        // If the process is gone, its status says why.  Its socket closes at the exec or the exit.
        let _ = fence.map(|fence| (&to_command).write_all(&fence));
        let _ = to_command.shutdown(Shutdown::Write);
        receive::<1>(&to_command);
        let result = self.wait_for_command(pid, &mut signals);
        let _ = self.socket.shutdown(Shutdown::Write);
        while !self.poll_guard_exit().map_err(fail(EX_OSERR, "wait"))? {
            wait(&mut signals, None).map_err(fail(EX_OSERR, "poll"))?;
        }
        match (self.guard_status.and_then(|status| status.code()), fence) {
            (Some(0), Some(_)) => result,
            // The guard has printed the reason.
            (Some(code @ 1..), _) => Ok(code as u8),
            _ => Err((EX_SOFTWARE, format!("{name}: lock lost: guard was killed"))),
        }
    }

    /// Waits for the command, takes the terminal back, and tells the guard what to do with the
    /// remaining processes.  Returns the exit code as a shell would: 128 plus the number of a
    /// signal.
    fn wait_for_command(&mut self, pid: Pid, signals: &mut Signals) -> Result<u8, Failure> {
        let status = self.supervise(pid, signals);
        if let Some(terminal) = self.group.terminal() {
            terminal.take_from(pid);
        }
        let status = status.map_err(fail(EX_OSERR, "wait"))?;
        // After a loss of the lock, the guard may be gone.
        let _ = self
            .socket
            .write_all(&[self.decide_leftovers(status) as u8]);
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        Ok(code.map_or(EX_SOFTWARE, |code| code as u8))
    }

    /// In the command's process: executes the command if `dfsctl` sends a fencing token.
    fn exec(self, words: &[OsString], dfsctl: &UnixStream) -> Result<u8, Failure> {
        let (Some(fence), [name, args @ ..]) = (receive(dfsctl).map(u64::from_ne_bytes), words)
        else {
            return Ok(EX_SOFTWARE);
        };
        // The exec gives caught signals their default action, even if the caller ignores them.
        let _signals = catch_signals()?;
        let mut command = Command::new(name);
        command.args(args);
        OwnLocks::from_env().pass_to(&mut command, fence, parent_id());
        if self.group.is_own() {
            command.process_group(0);
        }
        let terminal = self.group.terminal().and_then(|it| it.for_command());
        let error = job::exec_supervised(command, self.socket, terminal);
        Err(fail(EX_OSERR, name.display())(error))
    }

    /// Waits for the end of the command's first process, `pid`.  Meanwhile it forwards signals and
    /// does job control.  It kills the command if the guard, which holds the lock, has ended.
    fn supervise(&mut self, pid: Pid, signals: &mut Signals) -> io::Result<ExitStatus> {
        let processes = Processes::new(pid, self.group.is_own());
        loop {
            // The sentinel does this too, unless it was killed with the guard.
            if self.poll_guard_exit()? {
                processes.signal(SIGKILL);
            }
            let status = job::try_wait(pid)?;
            let stop = status.and_then(|status| status.stopped_signal());
            match (status, stop, self.group.terminal()) {
                (Some(status), None, _) => return Ok(status),
                (_, Some(signal), Some(terminal)) => terminal.follow_stop(pid, signal),
                (_, None, Some(terminal)) => terminal.pass_to(pid),
                (_, _, None) => {}
            }
            for signal in wait(signals, self.group.terminal().map(|_| TERMINAL_POLL))? {
                if signal == SIGCHLD {
                    continue;
                }
                self.signalled = Some((signal, Instant::now()));
                // In a shared group, the terminal has already sent SIGINT to the command.
                if signal != SIGINT || self.group.is_own() {
                    processes.signal(signal);
                }
            }
        }
    }

    /// Whether the guard process has exited, without blocking.  It also continues a stopped guard,
    /// which could not end the command in time.
    fn poll_guard_exit(&mut self) -> io::Result<bool> {
        if self.guard_status.is_none() {
            match job::try_wait(self.guard)? {
                Some(status) if status.stopped_signal().is_some() => {
                    proc::kill(self.guard, SIGCONT)?
                }
                status => self.guard_status = status,
            }
        }
        Ok(self.guard_status.is_some())
    }

    /// Decides what happens to the processes that the command has left behind.  They must end if a
    /// signal has ended the command: a shell then does not wait for its children, which still do
    /// the command's work.
    fn decide_leftovers(&self, status: ExitStatus) -> Rest {
        match self.signalled {
            _ if !self.group.is_own() => Rest::Leave,
            Some((SIGTERM, _)) => Rest::Await,
            // SIGHUP may have been a request to reload.
            Some((signal, at)) if signal != SIGHUP || at.elapsed() < STOP_LIMIT => Rest::Terminate,
            _ if status.signal().is_some() => Rest::Terminate,
            // The terminal signals a job without dfsctl, and a shell then exits with such a code.
            _ if self.group.terminal().is_some() && status.code() > Some(128) => Rest::Terminate,
            _ => Rest::Leave,
        }
    }
}

fn catch_signals() -> Result<Signals, Failure> {
    Signals::new(&[SIGCHLD, SIGHUP, SIGINT, SIGTERM]).map_err(fail(EX_OSERR, "signals"))
}

/// Waits up to `limit` for signals.
fn wait(signals: &mut Signals, limit: Option<Duration>) -> io::Result<Vec<Signal>> {
    poll::wait(signals.as_fd(), PollFlags::POLLIN, limit)?;
    Ok(signals.take())
}
