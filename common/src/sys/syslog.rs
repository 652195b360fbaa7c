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

//! Takes the lines of log.rs to syslogd or to stderr.
//!
//! On OpenBSD every process calls syslog(3), which needs no connection and never blocks.
//! Elsewhere a process in a chroot could not connect again after a restart of syslogd, and
//! syslog(3) blocks while syslogd is stalled.  So each child gets a socket to the parent from
//! `process::spawn` or `process::fork_call`, and the parent relays its lines:
//!
//! ```text
//!   child -- priority byte, text --> parent: `relay` --> `device`: /dev/log
//! ```
//!
//! Neither side blocks.  Each counts the lines that it has to drop.

mod device;
mod relay;

use super::poll::{self, PollFd, PollFlags};
use super::socket;
use device::Device;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use relay::Relay;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

const USES_RELAY: bool = !cfg!(target_os = "openbsd");
/// The longest line, in bytes, as in OpenBSD's syslogd.
const LINE_MAX: usize = 8192;
/// The buffer of a child's socket, which holds several thousand lines.
const SOCKET_BUF: usize = 2 << 20;
/// How long an exiting process waits for its last lines to be taken.
const EXIT_LIMIT: Duration = Duration::from_secs(2);

/// Severity, as syslog(3) numbers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum Priority {
    Crit = libc::LOG_CRIT,
    Err = libc::LOG_ERR,
    Info = libc::LOG_INFO,
    Debug = libc::LOG_DEBUG,
}

enum Route {
    /// syslog is not open.
    None,
    Libc,
    Parent(Relay),
    /// The socket to the parent, and a connection for the time after the parent's death.
    Child(OwnedFd, Device),
    /// A forked child in debug mode, which has closed descriptor 2: its copy of stderr.
    Stderr(File),
}

static ROUTE: Mutex<Route> = Mutex::new(Route::None);
/// Static, because openlog(3) keeps the pointer.
static IDENT: OnceLock<CString> = OnceLock::new();
/// Set in a forked child, where descriptor 2 may be any file.
static FORKED: OnceLock<()> = OnceLock::new();

unsafe extern "C" {
    fn tzset();
}

fn route() -> MutexGuard<'static, Route> {
    ROUTE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn ident() -> &'static str {
    let ident = IDENT.get().and_then(|ident| ident.to_str().ok());
    ident.unwrap_or_default()
}

/// Whether syslogd's socket, /dev/log, exists.
pub(super) fn has_socket() -> bool {
    nix::sys::stat::stat(device::PATH).is_ok()
}

/// Cuts `line` to the length that syslogd takes.
pub fn truncate(line: &mut String) {
    let end = (0..=LINE_MAX).rfind(|end| line.is_char_boundary(*end));
    line.truncate(end.unwrap_or(0));
}

/// Opens the log; a child gives its socket to the `parent`.  This connects and reads the time zone,
/// because neither is possible after chroot.
pub fn open(ident: &str, parent: Option<OwnedFd>) {
    let ident = IDENT.get_or_init(|| CString::new(ident).unwrap_or_default());
    // SAFETY: tzset has no arguments, and is called before there are threads.
    unsafe { tzset() };
    *route() = match (USES_RELAY, parent) {
        (true, Some(parent)) => Route::Child(parent, Device::connected()),
        (true, None) => Route::Parent(Relay::new(ident.to_string_lossy().into())),
        (false, _) => {
            let options = libc::LOG_PID | libc::LOG_NDELAY;
            // SAFETY: ident is NUL terminated and is never freed (a static).
            unsafe { libc::openlog(ident.as_ptr(), options, libc::LOG_DAEMON) };
            Route::Libc
        }
    };
}

/// Sends a line that has no control characters.  Returns false if the caller must count it as lost.
pub fn write(priority: Priority, line: &str) -> bool {
    match &mut *route() {
        Route::Parent(relay) if USES_RELAY => relay.write(priority, line),
        Route::Child(parent, device) if USES_RELAY => {
            return write_child(parent, device, priority, line);
        }
        Route::Libc => {
            let line = CString::new(line).unwrap_or_default();
            // SAFETY: the format is a constant with one %s, matched by one string.
            unsafe { libc::syslog(priority as i32, c"%s".as_ptr(), line.as_ptr()) }
        }
        _ => (),
    }
    true
}

/// Sends a line to the parent, or directly if the parent is dead.  Only a fatal message waits.
fn write_child(parent: &OwnedFd, device: &mut Device, priority: Priority, line: &str) -> bool {
    let level = [priority as u8];
    let packet = [IoSlice::new(&level), IoSlice::new(line.as_bytes())];
    let send = || socket::send(parent.as_fd(), &packet, None);
    match send() {
        Ok(_) => return true,
        Err(e) if e.kind() != ErrorKind::WouldBlock => (),
        Err(_) if priority != Priority::Crit => return false,
        Err(_) => {
            let _ = poll::wait(parent.as_fd(), PollFlags::POLLOUT, Some(EXIT_LIMIT));
            if send().is_ok() {
                return true;
            }
        }
    }
    let record = device::format(priority, ident(), std::process::id(), line);
    device.send(&record, None).is_ok()
}

/// Writes a line to the stderr that dfsd was started with, if this process still has it.
pub fn write_stderr(line: &str) {
    let line = format!("{line}\n");
    if FORKED.get().is_none() {
        let _ = io::stderr().lock().write_all(line.as_bytes());
    } else if let Route::Stderr(file) = &mut *route() {
        let _ = file.write_all(line.as_bytes());
    }
}

/// Waits as poll(2) does.  The parent also wakes for its children's lines, and relays them.
pub fn poll(mut fds: Vec<PollFd<'_>>, timeout: Option<Duration>) -> io::Result<()> {
    if USES_RELAY && let Route::Parent(relay) = &mut *route() {
        return relay.poll(fds, timeout);
    }
    poll::poll(&mut fds, timeout).map(drop)
}

/// Before the parent exits: gives syslogd a short time to take the queued lines.
pub fn flush() {
    if let (true, Route::Parent(relay)) = (USES_RELAY, &mut *route()) {
        relay.flush(EXIT_LIMIT);
    }
}

/// The parent's end of the socket of a child that is about to start.
pub(super) struct NewChild(Option<OwnedFd>);

impl NewChild {
    /// Prepares the logging of a child that is about to start.  Also returns the descriptor, if
    /// any, through which the child logs.  `forked` is false for a child that executes a program,
    /// which keeps its stderr.
    pub fn new(forked: bool) -> io::Result<(NewChild, Option<OwnedFd>)> {
        let theirs = match &*route() {
            Route::Parent(_) if USES_RELAY => {
                let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
                let (ours, theirs) =
                    socketpair(AddressFamily::Unix, SockType::SeqPacket, None, flags)?;
                socket::set_bufs(theirs.as_fd(), SOCKET_BUF)?;
                return Ok((NewChild(Some(ours)), Some(theirs)));
            }
            Route::Child(parent, _) if forked => Some(parent.try_clone()?),
            Route::Stderr(file) if forked => Some(file.try_clone()?.into()),
            Route::None if forked => io::stderr().as_fd().try_clone_to_owned().ok(),
            _ => None,
        };
        Ok((NewChild(None), theirs))
    }

    /// In the parent: relays the child's lines under this `name`, or else under its own.
    pub fn relay_child(self, name: Option<&str>, pid: libc::pid_t) {
        if let (Some(socket), Route::Parent(relay)) = (self.0, &mut *route()) {
            relay.add(name.unwrap_or(ident()), pid.unsigned_abs(), socket);
        }
    }
}

/// In a forked child that has closed all inherited descriptors: logs through `fd` from now on.
pub(super) fn reopen_after_fork(fd: Option<OwnedFd>) {
    let _ = FORKED.set(());
    let mut route = route();
    let new = match (&*route, fd) {
        (Route::Libc, _) => Route::Libc,
        (Route::Parent(_) | Route::Child(..), Some(fd)) => Route::Child(fd, Device::default()),
        (Route::None | Route::Stderr(_), Some(fd)) => Route::Stderr(fd.into()),
        (_, None) => Route::None,
    };
    // Its descriptors are closed already.
    std::mem::forget(std::mem::replace(&mut *route, new));
}
