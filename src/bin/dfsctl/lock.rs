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

//! dfsctl lock: runs a command while raftd holds a cluster-wide lock on a file for it.
//! The lock is released when the connection closes.

use crate::client::{self, restrict, Connection, Reply};
use crate::parser::normalize;
use common::ctl::{CtlMount, CtlRep, CtlReq, CtlResult};
use common::fs::FsError;
use common::getopt::getopt;
use common::imsg::{ImsgError, ReadStatus};
use common::log::reason;
use common::proc::{self, Pid};
use common::sys::poll::{self, PollFd, PollFlags};
use common::sys::signal::Signal::{SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGTERM};
use common::sys::signal::{Signal, Signals};
use common::{log_warn, log_warnx};
use std::ffi::OsString;
use std::fmt::Display;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

/// Exit codes, from sysexits(3).
const EX_USAGE: u8 = 64;
const EX_NOINPUT: u8 = 66;
const EX_UNAVAILABLE: u8 = 69;
const EX_SOFTWARE: u8 = 70;
const EX_OSERR: u8 = 71;
const EX_TEMPFAIL: u8 = 75;
const EX_NOPERM: u8 = 77;

/// With -w 0, no reply within this time is taken to mean that there is no quorum.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The environment variable that passes the fencing token to the command.
const FENCE: &str = "DFSD_LOCK_FENCE";

/// An exit code and its error message.
type Failure = (u8, String);

/// Returns a function that turns an error into the exit code `code` and a message about `object`.
fn fail<E: Display>(code: u8, object: impl Display) -> impl FnOnce(E) -> Failure {
    move |e| (code, format!("{object}: {}", reason(&e)))
}

/// dfsctl lock [-w seconds] path command [argument ...]
#[derive(Debug, PartialEq, Eq)]
struct Lock {
    path: PathBuf,
    command: Vec<OsString>,
    wait: Option<Duration>,
}

/// Runs the whole subcommand.  `words` are the arguments after "lock".
pub fn main(words: &[OsString], socket: &Path) -> ExitCode {
    let Some(lock) = parse(words) else {
        eprintln!("usage: dfsctl lock [-w seconds] path command [argument ...]");
        return ExitCode::from(EX_USAGE);
    };
    ExitCode::from(lock.run(socket).unwrap_or_else(|(code, message)| {
        log_warnx!("dfsctl: {message}");
        code
    }))
}

fn parse(words: &[OsString]) -> Option<Lock> {
    let args = getopt(words.to_vec(), "w:")?;
    let mut wait = None;
    for (_, seconds) in args.options {
        let seconds: u32 = seconds.to_str()?.parse().ok()?;
        wait = Some(Duration::from_secs(seconds.into()));
    }
    let (path, command) = args.operands.split_first()?;
    if path.is_empty() || command.is_empty() {
        return None;
    }
    Some(Lock {
        path: path.into(),
        command: command.to_vec(),
        wait,
    })
}

/// Resolves symbolic links on this machine.  The file itself need not exist.
fn resolve(path: &Path) -> Option<PathBuf> {
    let parent = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(parent)
}

/// Chooses the path to send: the resolved one if it is below a mount.  Any other path names
/// a file of the replicated file system directly, so local symbolic links do not apply.
fn target(typed: PathBuf, resolved: Option<PathBuf>, mounts: &[CtlMount]) -> PathBuf {
    let is_below = |path: &PathBuf| mounts.iter().any(|mount| path.starts_with(&mount.point));
    resolved.filter(is_below).unwrap_or(typed)
}

/// The exit code for a lock that was not granted.
fn exit_code(result: CtlResult) -> u8 {
    match result {
        CtlResult::Permission => EX_NOPERM,
        CtlResult::Lock(FsError::WouldBlock) => EX_TEMPFAIL,
        CtlResult::Lock(FsError::NotFound | FsError::NotDir | FsError::NameTooLong) => EX_NOINPUT,
        _ => EX_UNAVAILABLE,
    }
}

impl Lock {
    /// Acquires the lock and runs the command.  Returns the command's exit status.
    fn run(&self, socket: &Path) -> Result<u8, Failure> {
        let (name, socket_name) = (self.path.display(), socket.display());
        let mut connection = client::connect(socket)
            .map_err(fail(EX_UNAVAILABLE, format!("connect: {socket_name}")))?;
        let path = normalize(&self.path).map_err(fail(EX_NOINPUT, &name))?;
        let resolved = resolve(&path);
        restrict("stdio proc exec");
        let fence = self
            .acquire(&mut connection, path, resolved)
            .map_err(fail(EX_UNAVAILABLE, socket_name))?
            .map_err(|result| fail(exit_code(result), &name)(result))?;
        let signals = [SIGCHLD, SIGHUP, SIGINT, SIGTERM];
        let mut signals = Signals::new(&signals).map_err(fail(EX_OSERR, "signals"))?;
        let program = self.command.first().cloned().unwrap_or_default();
        let mut running =
            Running::start(&self.command, fence).map_err(fail(EX_OSERR, program.display()))?;
        running.wait(&mut signals, &mut connection, &self.path)
    }

    /// Waits up to the -w limit for the lock.  Returns the fencing token, or the refusal.
    fn acquire(
        &self,
        connection: &mut Connection,
        typed: PathBuf,
        resolved: Option<PathBuf>,
    ) -> Result<Result<u64, CtlResult>, ImsgError> {
        let mounts = match client::request(connection, &CtlReq::ShowMounts, |_| ())? {
            Reply::Records(records) => records.mounts,
            Reply::Result(result) => return Ok(Err(result)),
            _ => return Ok(Err(CtlResult::Failed)),
        };
        let path = target(typed, resolved, &mounts).into();
        let pid = std::process::id();
        let wait = self.wait != Some(Duration::ZERO);
        connection.compose(&CtlReq::Lock { path, pid, wait }, 0, None, &[])?;
        connection.flush_blocking()?;
        let (limit, timeout_error) = match wait {
            true => (self.wait, FsError::WouldBlock),
            false => (Some(REPLY_TIMEOUT), FsError::NoQuorum),
        };
        let until = limit.map(|limit| Instant::now() + limit);
        loop {
            if let Some(imsg) = connection.get()? {
                return Ok(match imsg.msg {
                    CtlRep::Locked(fence) => Ok(fence),
                    CtlRep::Result(result) => Err(result),
                    _ => Err(CtlResult::Failed),
                });
            }
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            if !connection.wait_readable(left)? {
                return Ok(Err(CtlResult::Lock(timeout_error)));
            }
            if connection.read()? == ReadStatus::Closed {
                return Ok(Err(CtlResult::Failed));
            }
        }
    }
}

/// The command while it runs.
struct Running {
    child: Child,
    /// The command has its own process group, so that signals reach its children too.  Not
    /// at a terminal, where it would be a background job and stop when it reads.
    has_own_group: bool,
    lock_lost: bool,
}

impl Running {
    /// Spawns the command with the lock's fencing token in its environment.
    fn start(words: &[OsString], fence: u64) -> std::io::Result<Running> {
        let (stdin, stdout, stderr) = (std::io::stdin(), std::io::stdout(), std::io::stderr());
        let has_own_group = !(stdin.is_terminal() || stdout.is_terminal() || stderr.is_terminal());
        let (name, args) = words.split_first().ok_or(std::io::ErrorKind::NotFound)?;
        let mut command = Command::new(name);
        command.args(args).env(FENCE, fence.to_string());
        if has_own_group {
            command.process_group(0);
        }
        Ok(Running {
            child: command.spawn()?,
            has_own_group,
            lock_lost: false,
        })
    }

    fn signal(&self, signal: Signal) {
        let pid = self.child.id() as i32;
        let to = if self.has_own_group { -pid } else { pid };
        // SIGCONT lets a stopped process act on the signal.  The process may have exited.
        for signal in [signal, SIGCONT] {
            let _ = proc::kill(Pid::from_raw(to), signal);
        }
    }

    /// Waits for the command, forwarding signals.  Terminates it if the lock is lost.
    fn wait(
        &mut self,
        signals: &mut Signals,
        connection: &mut Connection,
        path: &Path,
    ) -> Result<u8, Failure> {
        loop {
            if let Some(status) = self.child.try_wait().map_err(fail(EX_OSERR, "wait"))? {
                return Ok(self.exit_code(status));
            }
            if !self.lock_lost && is_lost(connection) {
                self.lock_lost = true;
                log_warnx!("dfsctl: {}: lock lost", path.display());
                self.signal(SIGTERM);
            }
            let mut fds = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
            if !self.lock_lost {
                fds.push(PollFd::new(connection.as_fd(), PollFlags::POLLIN));
            }
            if let Err(e) = poll::poll(&mut fds, None) {
                log_warn!(e, "dfsctl: poll");
            }
            drop(fds);
            for signal in signals.take() {
                match signal {
                    SIGCHLD => {}
                    // The terminal has already sent it to the command.
                    SIGINT if !self.has_own_group => {}
                    signal => self.signal(signal),
                }
            }
        }
    }

    fn exit_code(&self, status: ExitStatus) -> u8 {
        if self.lock_lost {
            return EX_SOFTWARE;
        }
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        code.map_or(EX_SOFTWARE, |code| code as u8)
    }
}

/// Once the lock is granted, any further message from raftd, or a disconnect, means loss.
fn is_lost(connection: &mut Connection) -> bool {
    let has_message = |connection: &mut Connection| !matches!(connection.get(), Ok(None));
    has_message(connection)
        || match connection.read() {
            Ok(ReadStatus::Closed) | Err(_) => true,
            Ok(_) => has_message(connection),
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::conf::MountId;
    use common::ctl::MountState;

    fn parse_line(line: &str) -> Option<Lock> {
        let words: Vec<_> = line.split_terminator(' ').map(OsString::from).collect();
        parse(&words)
    }

    #[test]
    fn arguments() {
        let lock = parse_line("-w 5 /a ls -l").unwrap();
        assert_eq!(lock.wait, Some(Duration::from_secs(5)));
        assert_eq!(lock.command, ["ls", "-l"]);
        assert_eq!(parse_line("/a ls").unwrap().wait, None);
        // The last one has an empty path.
        for bad in ["/a", "", "-w x /a ls", "-w -1 /a ls", "-x /a ls", " ls"] {
            assert_eq!(parse_line(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn paths() {
        let mount = |point: &str, subtree: &str| CtlMount {
            id: MountId(1),
            point: point.into(),
            subtree: subtree.into(),
            read_only: false,
            open: 0,
            state: MountState::Serving,
        };
        let mounts = [mount("/var/www", "/www"), mount("/data", "/")];
        for (path, want) in [
            ("/var/www/a/b", "/var/www/a/b"),
            ("/var/www/./a/../c", "/var/www/c"),
            ("/../..", "/"),
        ] {
            assert_eq!(normalize(Path::new(path)).unwrap(), Path::new(want));
        }
        let found = |real: Option<&str>| target("/words".into(), real.map(PathBuf::from), &mounts);
        assert_eq!(found(Some("/data/x")), Path::new("/data/x"));
        assert_eq!(found(Some("/datax")), Path::new("/words"));
        assert_eq!(found(None), Path::new("/words"));
        assert!(normalize(Path::new("x")).unwrap().is_absolute());
    }
}
