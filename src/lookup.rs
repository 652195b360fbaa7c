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

//! The process for lookups of a mount: a child of the parent that looks at the
//! paths which fused names, for no other reason than that the kernel then knows
//! them (fused/src/state/dotdot.rs).  It keeps the last ones open, for what is open the
//! kernel does not lose.  It is root, since any directory may be on the path, but has
//! promised to do nothing but read; it tells only that it is done, not what it sees,
//! and ends when its fused does.  Only the kernel of OpenBSD needs it.

use common::proc::setproctitle;
use common::sys::pledge::pledge;
use common::sys::process::fork_call;
use common::sys::rlimit::raise_nofile;
use common::sys::socket::{set_bufs, socketpair};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The kernel takes no longer path.
const PATH_MAX: u64 = 1024;
/// All that fused sends before it waits: a path that is cut would end the process.
const SOCKET_BUF: usize = 128 << 10;
/// fused counts on a few less, and on half of that time.
const OPEN_MAX: usize = 64;
const IDLE: Duration = Duration::from_secs(1);

/// Returns where the paths go, below `point` and a line each.
pub fn start(point: &Path) -> io::Result<OwnedFd> {
    let (ours, theirs) = socketpair()?;
    set_bufs(ours.as_fd(), SOCKET_BUF)?;
    set_bufs(theirs.as_fd(), SOCKET_BUF)?;
    let theirs = UnixStream::from(theirs);
    theirs.set_nonblocking(false)?;
    theirs.set_read_timeout(Some(IDLE))?;
    fork_call(Some(theirs.into()), || {
        setproctitle(&format!("lookup {}", point.display()));
        if raise_nofile(4 * OPEN_MAX as u64).is_err() {
            return 1;
        }
        match pledge("stdio rpath", None) {
            Ok(()) => serve(point),
            Err(_) => 1,
        }
    })?;
    Ok(ours)
}

fn serve(point: &Path) -> i32 {
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else {
        return 1;
    };
    let mut paths = BufReader::new(UnixStream::from(socket));
    // close(2) waits for whoever has locked the directory, and he for the next path.
    let (closed, closes) = mpsc::channel::<File>();
    thread::spawn(move || closes.into_iter().for_each(drop));
    let mut open = VecDeque::new();
    loop {
        let mut path = Vec::new();
        match paths.by_ref().take(PATH_MAX).read_until(b'\n', &mut path) {
            Ok(0) => return 0,
            Ok(_) if path.pop() == Some(b'\n') && is_inode_path(&path) => (),
            // Or the mount would be in use for ever.
            Err(e) if e.kind() == ErrorKind::WouldBlock && path.is_empty() => {
                open.drain(..).for_each(|dir| drop(closed.send(dir)));
                continue;
            }
            _ => return 1,
        }
        // No device or FIFO, should fused have answered with a link to one.
        let dir = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW)
            .open(point.join(OsStr::from_bytes(&path)));
        open.extend(dir);
        if open.len() > OPEN_MAX {
            open.pop_front().map(|dir| closed.send(dir));
        }
        if paths.get_mut().write_all(b"\n").is_err() {
            return 0;
        }
    }
}

/// Numbers of inodes and nothing else: fused cannot name another path.  It could
/// answer with a symbolic link to one, but not even hears whether that is there.
fn is_inode_path(path: &[u8]) -> bool {
    let is_number = |name: &[u8]| {
        let digits = name.strip_prefix(&[1]);
        digits.is_some_and(|digits| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
    };
    path.is_empty() || path.split(|b| *b == b'/').all(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_but_numbers() {
        for path in [&b""[..], b"\x011", b"\x0112/\x013"] {
            assert!(is_inode_path(path), "{path:?}");
        }
        for path in [
            &b"/"[..],
            b"..",
            b"/etc",
            b"\x011/..",
            b"\x011//\x012",
            b"\x01",
            b"1",
        ] {
            assert!(!is_inode_path(path), "{path:?}");
        }
    }
}
