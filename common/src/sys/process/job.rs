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

//! Process groups and job control, for a program that runs a command of the user.

use nix::errno::Errno;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::sys::stat::{SFlag, fstat};
use nix::unistd::{self, ForkResult, Pid};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};

/// Returns None in the child.  The caller must be single-threaded.
pub fn fork() -> io::Result<Option<Pid>> {
    // SAFETY: there is one thread, so the child may do whatever the parent may.
    match unsafe { unistd::fork() }? {
        ForkResult::Parent { child } => Ok(Some(child)),
        ForkResult::Child => Ok(None),
    }
}

/// Starts a session, which no signal of a terminal or to the parent's process group reaches.
pub fn new_session() -> io::Result<Pid> {
    Ok(unistd::setsid()?)
}

/// Executes `command`, but first writes the process ID to `supervisor` and waits for one byte from
/// there.  So it never runs unknown to the supervisor, even if the parent is killed.  Its process
/// group then becomes the foreground of `terminal`.
pub fn exec_supervised(
    mut command: Command,
    mut supervisor: UnixStream,
    terminal: Option<OwnedFd>,
) -> io::Error {
    let announce = move || {
        supervisor.write_all(&unistd::getpid().as_raw().to_ne_bytes())?;
        supervisor.read_exact(&mut [0])?;
        if let Some(terminal) = &terminal {
            // After a hangup the command runs without the terminal.
            let _ = set_foreground(terminal, own_group());
        }
        Ok(())
    };
    // SAFETY: the closure makes only async-signal-safe system calls, and allocates nothing.
    unsafe { command.pre_exec(announce) }.exec()
}

/// Returns the status of the child `pid` if it has ended, or has stopped since the last call.
pub fn try_wait(pid: Pid) -> io::Result<Option<ExitStatus>> {
    let mut status = 0;
    let flags = libc::WNOHANG | libc::WUNTRACED;
    // SAFETY: `status` is valid for writing.  The wrapper of nix fails on a real-time signal.
    let found = Errno::result(unsafe { libc::waitpid(pid.as_raw(), &mut status, flags) })?;
    Ok((found != 0).then(|| ExitStatus::from_raw(status)))
}

/// Whether there is such a process or, for a negative number, process group.
pub fn exists(pid: Pid) -> bool {
    kill(pid, None) != Err(Errno::ESRCH)
}

pub fn own_group() -> Pid {
    unistd::getpgrp()
}

/// The foreground process group; None unless `terminal` is the controlling terminal.
pub fn foreground(terminal: &OwnedFd) -> Option<Pid> {
    // SAFETY: the call takes only a number.
    let group = unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) };
    Errno::result(group).ok().map(Pid::from_raw)
}

/// Sets the foreground process group, also from the background.
pub fn set_foreground(terminal: &OwnedFd, group: Pid) -> io::Result<()> {
    let mask = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    // SAFETY: the call takes only numbers.
    let set = Errno::result(unsafe { libc::tcsetpgrp(terminal.as_raw_fd(), group.as_raw()) });
    mask.thread_set_mask()?;
    Ok(set.map(drop)?)
}

/// Stops this process with `signal`, unless `is_needless`.  The signal is already pending during that
/// test, so a shell that continues the job just after it also discards the signal.
pub fn stop_unless(signal: Signal, is_needless: impl FnOnce() -> bool) -> io::Result<()> {
    let mask = SigSet::from(signal).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let sent = kill(Pid::this(), signal).and_then(|()| {
        if is_needless() {
            kill(Pid::this(), Signal::SIGCONT)
        } else {
            Ok(())
        }
    });
    mask.thread_set_mask()?;
    Ok(sent?)
}

/// Whether `fd` can be part of a pipeline, which some shells build from sockets.
pub fn is_pipe(fd: BorrowedFd<'_>) -> bool {
    let kind = fstat(fd).map(|stat| SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT);
    kind == Ok(SFlag::S_IFIFO) || kind == Ok(SFlag::S_IFSOCK)
}
