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

//! One run of a command of a hook or service: its environment and its process group.

mod output;

use common::hook::HookResult;
use common::log_warn;
use common::proc::{self, Pid};
use common::sys::privilege;
use common::sys::signal::Signal;
use output::Output;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};

const SHELL: &str = "/bin/sh";
const PATH: &str = "/usr/bin:/bin:/usr/sbin:/sbin:/usr/local/bin:/usr/local/sbin";

/// The guard leads the command's process group, and kills it when the pipe on its input closes.  So
/// no command outlives this process, even if that is killed together with the parent.
const GUARD: &str = "trap '' HUP INT TERM; read line; kill -KILL 0";

/// What all runs of commands have in common.
pub struct Shell {
    /// The prefix of log messages, such as "hook reload".
    name: String,
    environment: Vec<(&'static str, OsString)>,
    /// /dev/null, which cannot be opened after pledge(2).
    null: File,
}

impl Shell {
    /// Permanently becomes `user`.
    pub fn log_in(name: &str, user: &str) -> io::Result<Shell> {
        let null = File::options().read(true).write(true).open("/dev/null")?;
        std::env::set_current_dir("/")?;
        let home = privilege::log_in(user)?;
        Ok(Shell {
            name: name.into(),
            environment: vec![
                ("HOME", home.into()),
                ("LOGNAME", user.into()),
                ("PATH", PATH.into()),
                ("SHELL", SHELL.into()),
                ("USER", user.into()),
            ],
            null,
        })
    }

    /// Starts `line` with `vars` in its environment.  It joins the process group of a guard, a
    /// second shell that kills the group when the job is dropped or this process dies.
    pub fn start(&self, line: &str, vars: Vec<(&str, String)>) -> io::Result<Job> {
        let (reader, writer) = io::pipe()?;
        let mut command = shell(line);
        command
            .envs(self.environment.iter().cloned())
            .envs(vars)
            .stdin(self.null.try_clone()?)
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let mut guard = shell(GUARD)
            .stdin(Stdio::piped())
            .stdout(self.null.try_clone()?)
            .stderr(self.null.try_clone()?)
            .process_group(0)
            .spawn()?;
        match command.process_group(guard.id() as i32).spawn() {
            Ok(shell) => Ok(Job {
                name: self.name.clone(),
                shell,
                guard,
                output: Output::new(&self.name, reader),
            }),
            Err(e) => guard.wait().and(Err(e)),
        }
    }
}

fn shell(line: &str) -> Command {
    let mut command = Command::new(SHELL);
    command.args(["-c", line]).env_clear();
    command
}

/// A running command.  Dropping it kills its process group and waits for the shell.
pub struct Job {
    name: String,
    shell: Child,
    /// Reaped last, so that the number of the group is not reused meanwhile.
    guard: Child,
    pub output: Output,
}

impl Job {
    /// How the shell has exited, if it has.
    pub fn result(&mut self) -> io::Result<Option<HookResult>> {
        Ok(self.shell.try_wait()?.map(|status| match status.code() {
            Some(0) => HookResult::Ok,
            Some(code) => HookResult::Exited(code),
            None => HookResult::Signaled(status.signal().unwrap_or(0)),
        }))
    }

    /// Signals the process group.  SIGCONT lets a stopped process act on the signal.
    pub fn signal(&self, signal: Signal) {
        for signal in [signal, Signal::SIGCONT] {
            let _ = proc::kill(Pid::from_raw(-(self.guard.id() as i32)), signal);
        }
    }

    /// Kills the process group, and the shell in case it has left that, without waiting for them.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        let _ = self.shell.kill();
    }

    /// Kills only the guard of a command that has exited, so that the command's background
    /// processes keep running: mail(1) delivers in one.
    pub fn release(mut self) {
        let _ = self.guard.kill();
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // The shell may have left the group.  If it has become another user, as with doas(1), it
        // cannot be killed, and raftd shows the hook as stuck while this waits.
        if let Err(e) = self.shell.kill() {
            log_warn!(e, "{}: kill {}", self.name, self.shell.id());
        }
        let _ = self.shell.wait();
        // This closes the guard's input.
        let _ = self.guard.wait();
        self.output.finish();
    }
}
