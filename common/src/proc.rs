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

//! Starts and reaps child processes, and drops a child's privileges.  The sequence is:
//!
//! | parent                           | child                                          |
//! | -------------------------------- | ---------------------------------------------- |
//! | socketpair, `spawn`              | `child_init`: log, descriptor 3, signals       |
//! | sends configuration, descriptors | `drop_privileges`: chroot, groups, gid, uid    |
//! | on OpenBSD, waits for the child  | `report_confined`                              |
//! | sends Startup; its loop, `reap`  | title, pledge, `child_ready`, its loop         |
//! | closes the channel               | sees the end of descriptor 3, and exits        |

use crate::imsg::{Imsgbuf, Message};
use crate::sys::privilege::{self, User};
use crate::sys::signal::{self, Signal};
use crate::sys::{daemon, process, title};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::{fmt, io};

pub use nix::unistd::Pid;
pub use process::spawn;

/// The exit status with which raftd asks to be started again.
pub const RESTART: i32 = 75;
/// The exit status with which raftd reports that the disk is too full to go on.
pub const DISK_FULL: i32 = 76;

/// The user that raftd and fused run as.
pub const DFSD_USER: &str = "_dfsd";

/// How a process ended.  It prints as in `lost child: raftd terminated; signal 9`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Exited(i32),
    Signaled(i32),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exit::Exited(0) => write!(f, "exited okay"),
            Exit::Exited(code) => write!(f, "exited abnormally; status {code}"),
            Exit::Signaled(signal) => write!(f, "terminated; signal {signal}"),
        }
    }
}

/// Calls waitpid(2) until a child has ended.  Returns None if WNOHANG finds none that has.
fn wait_once(pid: Option<Pid>, flags: WaitPidFlag) -> io::Result<Option<(Pid, Exit)>> {
    loop {
        match waitpid(pid, Some(flags)) {
            Ok(WaitStatus::Exited(pid, code)) => return Ok(Some((pid, Exit::Exited(code)))),
            Ok(WaitStatus::Signaled(pid, signal, _)) => {
                return Ok(Some((pid, Exit::Signaled(signal as i32))));
            }
            Ok(WaitStatus::StillAlive) => return Ok(None),
            // The child stopped or continued, or a signal interrupted the wait.
            Ok(_) | Err(nix::Error::EINTR) => (),
            Err(err) => return Err(err.into()),
        }
    }
}

/// Returns a child that has exited.  Call it until None: several exits can share one SIGCHLD.
pub fn reap() -> Option<(Pid, Exit)> {
    // The only error left is that there are no children.
    wait_once(None, WaitPidFlag::WNOHANG).unwrap_or_default()
}

/// Waits for the end of one child.
pub fn wait(pid: Pid) -> io::Result<Exit> {
    let (_, exit) = wait_once(Some(pid), WaitPidFlag::empty())?.ok_or(io::ErrorKind::NotFound)?;
    Ok(exit)
}

pub fn kill(pid: Pid, signal: Signal) -> io::Result<()> {
    Ok(nix::sys::signal::kill(pid, signal)?)
}

/// The line that the child `program` of this release prints for -V.
pub fn version_line(program: &str) -> String {
    let release = env!("CARGO_PKG_VERSION");
    let protocol = crate::imsg::IMSG_VERSION;
    format!("{program} {release} protocol {protocol}")
}

/// Makes a panic in any thread end the process, also in the build for tests, which would unwind.
/// The cause goes to the log, because a daemon has no stderr.
pub fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        crate::log::log_panic(&panic.to_string().replace('\n', " "));
        std::process::abort()
    }));
}

/// Sets up a new child and returns its channel to the parent, or exits if there is none.  The child
/// ignores SIGHUP, SIGINT and SIGTERM, which a terminal or a shutdown sends to all processes at
/// once; it exits when the channel closes.
pub fn child_init(name: &'static str, debug: bool, verbose: bool) -> OwnedFd {
    crate::log::init(name, debug, verbose, process::take_log());
    let chan = process::take_channel()
        .unwrap_or_else(|err| crate::fatal!(err, "descriptor 3: only dfsd starts this program"));
    if let Err(err) = title::init() {
        crate::log_warn!(err, "setproctitle");
    }
    for sig in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM] {
        signal::ignore(sig).unwrap_or_else(|err| crate::fatal!(err, "signal"));
    }
    chan
}

/// Tells the parent that this child will look up no more paths outside its chroot, by sending the
/// version frame.  Until Startup arrives, it may be a standby (src/parent/standby.rs).
pub fn report_confined<Tx: Message, Rx: Message>(channel: &mut Imsgbuf<Tx, Rx>) {
    if crate::sys::mount::blocks_lookups() {
        title::set("standby");
    }
    // If the parent is gone, the next read tells.
    let _ = channel.flush_blocking();
}

/// Ends a child's startup.  Without `debug`, errors no longer go to the stderr of the command that
/// started dfsd, only to syslog.
pub fn child_ready(debug: bool) {
    if !debug && let Err(err) = daemon::release_stderr() {
        crate::log_warn!(err, "stderr");
    }
}

/// Sets the title that ps(1) shows, which is also the name in `fatal in <name>`.
pub fn setproctitle(text: &str) {
    title::set(text);
    crate::log::log_procname(text.to_string());
}

/// Prefixes an error with the name of the call that failed.
fn call_error<T>(name: &str, result: io::Result<T>) -> Result<T, String> {
    result.map_err(|err| format!("{name}: {}", crate::log::reason(&err)))
}

/// Checks that this process is root, and returns the user that the children run as.
pub fn check_privileges() -> Result<User, String> {
    if !privilege::is_root() {
        return Err("need root privileges".into());
    }
    let user = call_error("getpwnam", privilege::user(DFSD_USER))?;
    user.ok_or_else(|| format!("unknown user {DFSD_USER}"))
}

/// Changes root to `dir` and permanently becomes `_dfsd`.  With `allow_unprivileged`, for tests, a
/// process that is not root only changes directory and logs a warning.
pub fn drop_privileges(dir: &Path, allow_unprivileged: bool) -> Result<(), String> {
    if allow_unprivileged && !privilege::is_root() {
        crate::log_warnx!("need root privileges: running without chroot or change of user");
        let chdir = format!("chdir: {}", dir.display());
        return call_error(&chdir, std::env::set_current_dir(dir));
    }
    let user = check_privileges()?;
    let chroot = format!("chroot: {}", dir.display());
    call_error(&chroot, privilege::chroot(dir))?;
    call_error("setresuid", privilege::become_user(user))?;
    call_error("no_new_privs", privilege::no_new_privs())
}
