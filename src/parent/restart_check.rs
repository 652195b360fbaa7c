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

//! The running dfsd's side of the check before dfsctl restart: runs the installed `dfsd -n`, which
//! answers as in preflight.rs.  The event loop goes on meanwhile, because that program may hang.
//! A restart that has passed then waits until no service is starting or stopping.

use super::inherit::InUse;
use super::preflight::{INHERITS_CHILDREN, PASSED};
use super::restart::installed_dfsd;
use super::{Exec, Parent};
use crate::child::{channel_pair, exec_error};
use crate::config;
use common::log::reason;
use common::log_warnx;
use common::proc::{self, Exit, Pid};
use common::sys::mount::blocks_lookups;
use common::sys::signal::Signal;
use std::fs::File;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Enough for a host name in dfsd.conf when the first name server is down.
const CHECK_LIMIT: Duration = Duration::from_secs(20);
/// The bytes of each output that are buffered and read.
const OUTPUT_MAX: usize = 65536;

/// A `dfsd -n` whose client has not been answered.
pub struct RestartCheck {
    client: u32,
    program: &'static Path,
    pid: Pid,
    stdout: File,
    stderr: File,
    /// Set if it has passed, and the restart waits for a service.
    passed: Option<Exec>,
    pub until: Instant,
}

/// Returns the lines of output that the check has left in `socket`, without blocking.
fn lines(socket: &File) -> impl Iterator<Item = String> {
    let mut bytes = Vec::new();
    // This ends with EAGAIN if a descendant still has the socket open.
    let _ = socket.take(OUTPUT_MAX as u64).read_to_end(&mut bytes);
    Vec::from_iter(String::from_utf8_lossy(&bytes).lines().map(String::from)).into_iter()
}

impl RestartCheck {
    /// Interprets the output of `dfsd -n` after its exit.  Returns at which point of the restart to
    /// execute the installed dfsd, or the reason to refuse the restart.
    fn result(&self, exit: Exit) -> Result<Exec, String> {
        let program = self.program.display();
        if exit != Exit::Exited(0) {
            return Err(lines(&self.stderr)
                .next()
                .unwrap_or_else(|| format!("{program} -n: {exit}")));
        }
        let mut lines = lines(&self.stdout);
        match lines.next() {
            Some(line) if line == PASSED => {
                let inherits_children = lines.any(|line| line == INHERITS_CHILDREN);
                if inherits_children && blocks_lookups() {
                    Ok(Exec::First)
                } else {
                    Ok(Exec::Last)
                }
            }
            Some(obstacle) => Err(obstacle),
            // An older release would keep the FUSE devices open without serving them.
            None => Err(format!(
                "{program}: cannot take over: stop dfsd and start it"
            )),
        }
    }
}

impl Parent {
    /// Handles a restart request.  The client is answered when the check ends.
    pub fn ctl_restart(&mut self, client: u32) {
        // A file that this release cannot read may be right for the installed one.
        let new = self
            .has_service_processes()
            .then(|| config::load(&self.options.file, &self.options.macros));
        let kept = new
            .and_then(Result::ok)
            .map_or(Ok(()), |new| self.check_services(&new));
        match kept.and_then(|()| self.spawn_check(client)) {
            Ok(check) => self.restart_check = Some(check),
            Err(cause) => self.refuse_restart(client, &cause),
        }
    }

    /// Starts the installed `dfsd -n` with this dfsd's options, to learn whether it could take
    /// over.  It gets its own process group, so that it can be killed with its children.
    fn spawn_check(&self, client: u32) -> Result<RestartCheck, String> {
        let program = installed_dfsd()?;
        let mut command = Command::new(program);
        command.arg("-n").arg("-f").arg(&self.options.file);
        command.args(self.options.debug.then_some("-d"));
        for (name, value) in &self.options.macros {
            command.arg("-D").arg(format!("{name}={value}"));
        }
        let pair = || channel_pair(OUTPUT_MAX).map_err(|e| format!("socketpair: {}", reason(&e)));
        let (stdout, its_stdout) = pair()?;
        let (stderr, its_stderr) = pair()?;
        command
            .stdin(Stdio::null())
            .stdout(its_stdout)
            .stderr(its_stderr);
        command.envs([InUse::encode(&self.conf)]).process_group(0);
        let child = command.spawn().map_err(|e| exec_error(program, &e))?;
        Ok(RestartCheck {
            client,
            program,
            pid: Pid::from_raw(child.id() as i32),
            stdout: stdout.into(),
            stderr: stderr.into(),
            passed: None,
            until: Instant::now() + CHECK_LIMIT,
        })
    }

    /// Handles the exit of `pid` if it is the check.
    pub fn restart_check_exited(&mut self, pid: Pid, exit: Exit) {
        let is_its = |check: &mut RestartCheck| check.pid == pid && check.passed.is_none();
        if let Some(mut check) = self.restart_check.take_if(is_its) {
            match check.result(exit) {
                Ok(exec) => {
                    check.passed = Some(exec);
                    self.restart_check = Some(check);
                    self.advance_restart_check(Instant::now());
                }
                Err(cause) => self.refuse_restart(check.client, &cause),
            }
        }
    }

    /// Begins a restart whose check has passed, once no service is busy.  After `CHECK_LIMIT`, it
    /// refuses the restart.
    pub fn advance_restart_check(&mut self, now: Instant) {
        let Some(check) = &self.restart_check else {
            return;
        };
        let cause = match (check.passed, self.busy_service()) {
            (Some(exec), None) => {
                let client = check.client;
                self.restart_check = None;
                return self.begin_restart(client, exec);
            }
            _ if now < check.until => return,
            (Some(_), Some(name)) => {
                format!("service {name} is starting or stopping here: try again after that")
            }
            (None, _) => {
                let program = check.program.display();
                format!("{program} -n: no result in {} s", CHECK_LIMIT.as_secs())
            }
        };
        self.cancel_restart_check(&cause);
    }

    /// Kills a running check with its children, and refuses the restart.
    pub fn cancel_restart_check(&mut self, cause: &str) {
        if let Some(check) = self.restart_check.take() {
            if check.passed.is_none() {
                let _ = proc::kill(Pid::from_raw(-check.pid.as_raw()), Signal::SIGKILL);
            }
            self.refuse_restart(check.client, cause);
        }
    }

    fn refuse_restart(&mut self, client: u32, cause: &str) {
        // The error may quote a word of any length, and must fit a frame.
        let text = format!("not restarted: {cause:.1024}");
        log_warnx!("restart: {text}");
        self.answer_error(client, text);
    }
}
