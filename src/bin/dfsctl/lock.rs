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
//!
//! The command has ended before anyone else gets the lock.  dfsctl may be stopped or killed at any
//! time, so a second process, the guard, holds the lock.
//!
//! ```text
//! dfsctl ---- guard ---- raftd
//!   |           |
//! command    sentinel
//! ```
//!
//! | module     | job                                                        |
//! | ---------- | ---------------------------------------------------------- |
//! | `command`  | in dfsctl: starts the command and forwards signals         |
//! | `terminal` | in dfsctl: the command's process group, and job control    |
//! | `guard`    | in the guard: ends the command before the lock ends        |
//! | `link`     | in the guard: acquires and renews the lock across restarts |
//! | `channel`  | what the two processes tell each other                     |
//! | `exit`     | the exit codes                                             |

mod channel;
mod command;
mod exit;
mod guard;
mod link;
mod terminal;

use crate::arguments::normalize;
use crate::client::{self, Reply, restrict};
use command::Runner;
use common::ctl::lock::LockAction;
use common::ctl::{CtlMount, CtlReq, CtlResult};
use common::getopt::Args;
use common::log_warnx;
use common::sys::process::job;
use common::sys::signal::{self, Signal};
use exit::{EX_NOINPUT, EX_OSERR, EX_UNAVAILABLE, EX_USAGE, Failure, fail, refusal};
use guard::Guard;
use link::Link;
use std::ffi::OsString;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use terminal::Group;

/// dfsctl lock [-w seconds] path command [argument ...]
#[derive(Debug, PartialEq, Eq)]
struct Lock {
    path: PathBuf,
    command: Vec<OsString>,
    wait: Option<Duration>,
}

/// Runs the whole subcommand.  `args` is None after an invalid option.
pub fn main(args: Option<Args>, socket: &Path) -> ExitCode {
    let Some(lock) = args.and_then(parse) else {
        eprintln!("usage: dfsctl lock [-w seconds] path command [argument ...]");
        return ExitCode::from(EX_USAGE);
    };
    ExitCode::from(lock.run(socket).unwrap_or_else(|(code, message)| {
        log_warnx!("dfsctl: {message}");
        code
    }))
}

/// Parses `[-w seconds] path command ...`.  Returns None after a usage error.
fn parse(args: Args) -> Option<Lock> {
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

impl Lock {
    /// Acquires the lock and runs the command.  It forks the guard, the process that holds the
    /// lock, and so returns in more than one process, each time with that process's exit code.
    fn run(&self, socket: &Path) -> Result<u8, Failure> {
        let name = self.path.display().to_string();
        let socket_name = socket.display();
        let mut connection = client::connect(socket)
            .map_err(fail(EX_UNAVAILABLE, format!("connect: {socket_name}")))?;
        let path = normalize(&self.path).map_err(fail(EX_NOINPUT, &name))?;
        let resolved = resolve(&path);
        restrict("stdio unix proc exec tty");
        let reply = client::request(&mut connection, &CtlReq::ShowMounts, |_| ());
        let mounts = match reply.map_err(fail(EX_UNAVAILABLE, socket_name))? {
            Reply::Records(records) => records.mounts,
            Reply::Result(result) => return Err(refusal(name, result)),
            _ => return Err(refusal(name, CtlResult::Failed)),
        };
        let request = LockAction::Acquire {
            path: target(path, resolved, &mounts).into(),
            pid: std::process::id(),
            wait: self.wait != Some(Duration::ZERO),
        };
        let link = Link::new(socket.into(), connection);
        let group = Group::choose().map_err(fail(EX_OSERR, "terminal"))?;
        let (to_guard, to_dfsctl) = UnixStream::pair().map_err(fail(EX_OSERR, "socketpair"))?;
        // If the caller ignores SIGCHLD, the guard's exit status would be discarded.
        signal::default(Signal::SIGCHLD).map_err(fail(EX_OSERR, "signals"))?;
        match job::fork().map_err(fail(EX_OSERR, "fork"))? {
            Some(guard) => {
                drop((link, to_dfsctl));
                restrict("stdio proc exec tty");
                Runner::new(group, guard, to_guard).run(&name, &self.command)
            }
            None => {
                drop(to_guard);
                job::new_session().map_err(fail(EX_OSERR, "setsid"))?;
                Guard::run(name, (link, request), to_dfsctl, group.is_own(), self.wait)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::conf::MountId;
    use common::ctl::MountState;

    fn parse_line(line: &str) -> Option<Lock> {
        let words: Vec<_> = line.split_terminator(' ').map(OsString::from).collect();
        parse(common::getopt::getopt(words, "w:")?)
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
