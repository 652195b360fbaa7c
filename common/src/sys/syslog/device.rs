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

//! A connection to /dev/log that never blocks, and the format of its records.

use super::Priority;
use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr};
use std::io::IoSlice;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

pub const PATH: &str = "/dev/log";

#[derive(Default)]
pub struct Device(Option<(OwnedFd, SockType)>);

fn connect(kind: SockType) -> nix::Result<(OwnedFd, SockType)> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket::socket(AddressFamily::Unix, kind, flags, None)?;
    socket::connect(fd.as_raw_fd(), &UnixAddr::new(PATH)?)?;
    Ok((fd, kind))
}

impl Device {
    /// Connects now, if syslogd runs.
    pub fn connected() -> Device {
        let datagram = connect(SockType::Datagram);
        Device(datagram.or_else(|_| connect(SockType::Stream)).ok())
    }

    /// None if syslogd did not run at the last attempt.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.as_ref().map(|(fd, _)| fd.as_fd())
    }

    /// Sends a record, on a new connection if the old one is dead.  `pid` is the running process
    /// that wrote it, if that is another one.
    pub fn send(&mut self, record: &str, pid: Option<u32>) -> nix::Result<()> {
        let is_dead = |sent| !matches!(sent, Ok(()) | Err(Errno::EAGAIN));
        let mut sent = self.send_once(record, pid);
        if is_dead(sent) {
            *self = Device::connected();
            sent = self.send_once(record, None);
        }
        if is_dead(sent) {
            self.0 = None;
        }
        sent
    }

    /// Sends a record on the present connection.  On Linux it names `pid` as the sender, and sends
    /// the record without that if the kernel refuses.
    fn send_once(&self, record: &str, pid: Option<u32>) -> nix::Result<()> {
        let (fd, kind) = self.0.as_ref().ok_or(Errno::ENOTCONN)?;
        // On a stream, NUL ends a record.  The kernel does not split a write this small.
        let end: &[u8] = match kind {
            SockType::Stream => b"\0",
            _ => b"",
        };
        let iov = [IoSlice::new(record.as_bytes()), IoSlice::new(end)];
        let send = |control: &[socket::ControlMessage<'_>]| {
            let flags = MsgFlags::MSG_NOSIGNAL;
            socket::sendmsg::<()>(fd.as_raw_fd(), &iov, control, flags, None).map(drop)
        };
        match pid {
            // journald shows the pid of the sender's credentials, not the one in the text.
            #[cfg(target_os = "linux")]
            Some(pid) => {
                let pid = pid.cast_signed();
                let uid = 0;
                let gid = 0;
                let sender = libc::ucred { pid, uid, gid }.into();
                send(&[socket::ControlMessage::ScmCredentials(&sender)]).or_else(|_| send(&[]))
            }
            _ => send(&[]),
        }
    }
}

/// Formats a record as syslog(3) does, with the current time.
pub fn format(priority: Priority, name: &str, pid: u32, line: &str) -> String {
    const MONTHS: [&str; 12] = [
        "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
    ];
    // SAFETY: all zeros is a valid tm, and localtime_r only reads `now` and fills `tm`.
    let tm = unsafe {
        let now = libc::time(std::ptr::null_mut());
        let mut tm = std::mem::zeroed();
        libc::localtime_r(&now, &mut tm);
        tm
    };
    let level = libc::LOG_DAEMON | priority as i32;
    let month = MONTHS.get(tm.tm_mon as usize).unwrap_or(&"Jan");
    let day = tm.tm_mday;
    let hour = tm.tm_hour;
    let minute = tm.tm_min;
    let second = tm.tm_sec;
    format!("<{level}>{month} {day:2} {hour:02}:{minute:02}:{second:02} {name}[{pid}]: {line}")
}
