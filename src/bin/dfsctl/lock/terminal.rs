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

//! The process group of the command, and job control.
//!
//! In its own group, signals reach the command's children too.  At a terminal that would make it a
//! background job, so dfsctl must pass the terminal on, as a shell does.  It can do so only if it
//! is the whole job: a calling script, or the rest of a pipeline, needs the terminal as well.

use common::proc::{self, Pid};
use common::sys::process::job::{self, foreground, own_group, set_foreground};
use common::sys::signal::Signal::{self, SIGCONT, SIGTSTP, SIGTTIN, SIGTTOU};
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, OwnedFd};

pub enum Group {
    /// The command has its own, and no controlling terminal as its input or output.
    Own,
    /// The command has its own, and gets the terminal whenever dfsctl is in the foreground.
    Job(Terminal),
    /// The command stays in the group of dfsctl, and only its first process can be signalled.
    Shared,
}

impl Group {
    /// Chooses the command's process group.  At a controlling terminal the command gets its own
    /// only if dfsctl is the whole job: a calling script or the rest of a pipeline needs the
    /// terminal too.
    pub fn choose() -> io::Result<Group> {
        let stdin = io::stdin();
        let stdout = io::stdout();
        let stderr = io::stderr();
        let stdio = [stdin.as_fd(), stdout.as_fd(), stderr.as_fd()];
        for fd in stdio.iter().filter(|fd| fd.is_terminal()) {
            let terminal = fd.try_clone_to_owned()?;
            if foreground(&terminal).is_some() {
                let is_job = own_group() == Pid::this() && !stdio.into_iter().any(job::is_pipe);
                return Ok(if is_job {
                    Group::Job(Terminal(terminal))
                } else {
                    Group::Shared
                });
            }
        }
        Ok(Group::Own)
    }

    /// Whether the command has a process group of its own.
    pub fn is_own(&self) -> bool {
        !matches!(self, Group::Shared)
    }

    pub fn terminal(&self) -> Option<&Terminal> {
        match self {
            Group::Job(terminal) => Some(terminal),
            _ => None,
        }
    }
}

/// The controlling terminal.  After a hangup, its calls fail and have nothing left to do.
pub struct Terminal(OwnedFd);

impl Terminal {
    /// The descriptor for a new command to take the terminal with; None in the background.
    pub fn for_command(&self) -> Option<OwnedFd> {
        self.0
            .try_clone()
            .ok()
            .filter(|_| self.has_foreground(own_group()))
    }

    /// Whether `group` is the terminal's foreground process group.
    fn has_foreground(&self, group: Pid) -> bool {
        foreground(&self.0) == Some(group)
    }

    /// Passes the terminal to `command`, if the shell has given it to dfsctl.
    pub fn pass_to(&self, command: Pid) {
        if self.has_foreground(own_group()) {
            let _ = set_foreground(&self.0, command);
        }
    }

    /// Takes the terminal back for dfsctl if `command` has it.  An error is ignored, because after
    /// a hangup there is nothing to take.
    pub fn take_from(&self, command: Pid) {
        if self.has_foreground(command) {
            let _ = set_foreground(&self.0, own_group());
        }
    }

    /// Stops dfsctl like `command`, so that the shell sees it, and continues both together.
    pub fn follow_stop(&self, command: Pid, signal: i32) {
        let signal = match Signal::try_from(signal) {
            Ok(signal @ (SIGTTIN | SIGTTOU)) => signal,
            // Unlike SIGSTOP, this is discarded if there is no shell to continue dfsctl.
            _ => SIGTSTP,
        };
        // In the foreground, the command has only used the terminal before it was passed on.
        let is_foreground = || self.has_foreground(own_group()) || self.has_foreground(command);
        let _ = job::stop_unless(signal, || signal != SIGTSTP && is_foreground());
        self.pass_to(command);
        let _ = proc::kill(Pid::from_raw(-command.as_raw()), SIGCONT);
    }
}
