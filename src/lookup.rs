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

//! The lookup process of a mount; for Linux see linux.rs.  On OpenBSD it opens the directories that
//! fused names, so that the kernel caches their vnodes (fused/src/state/dotdot.rs), and keeps the
//! latest ones open, so that they stay cached.
//!
//! It runs as root in order to traverse any directory, but is pledged to reading.  It reports only
//! that it is done, never what it saw, and exits with its fused.

mod linux;

use crate::child::channel_pair;
use crate::covered::open_dir;
use common::proc::setproctitle;
use common::sys::mount::LOSES_PARENTS;
use common::sys::pledge::pledge;
use common::sys::process::fork_call;
use common::sys::rlimit::raise_nofile;
use common::sys::signal::{self, Signal};
use common::sys::title;
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The kernel's limit for a path.
const PATH_MAX: u64 = 1024;
/// Holds all that fused sends before it waits.  A truncated path would end this process.
const SOCKET_BUF: usize = 128 << 10;
/// fused relies on slightly fewer open directories, and on half of the idle time.
const OPEN_MAX: usize = 64;
const IDLE: Duration = Duration::from_secs(1);

/// Forks the lookup process for the mount at `point`.  Returns its socket, which on OpenBSD takes
/// one relative path on each line, and answers each with an empty line.
pub fn start(point: &Path) -> io::Result<OwnedFd> {
    let (ours, theirs) = channel_pair(SOCKET_BUF)?;
    let theirs = UnixStream::from(theirs);
    theirs.set_nonblocking(false)?;
    theirs.set_read_timeout(LOSES_PARENTS.then_some(IDLE))?;
    fork_call(Some(theirs.into()), || {
        setproctitle(&format!("lookup {}", point.display()));
        title::set_name(c"lookup");
        // Like the other children; the parent's handlers would write to a closed descriptor.
        for signal in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM] {
            let _ = signal::ignore(signal);
        }
        if !LOSES_PARENTS {
            return linux::serve(point);
        }
        let ready = raise_nofile(4 * OPEN_MAX as u64).and_then(|_| pledge("stdio rpath", None));
        ready.map_or(1, |()| serve(point))
    })?;
    Ok(ours)
}

/// The main loop, which reads the paths from stdin.  Returns the exit status.
fn serve(point: &Path) -> i32 {
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else {
        return 1;
    };
    let mut paths = BufReader::new(UnixStream::from(socket));
    // close(2) blocks while a program has the directory locked, and that program may be waiting for
    // the next lookup.  So another thread closes.
    let (closed, closes) = mpsc::channel::<File>();
    thread::spawn(move || closes.into_iter().for_each(drop));
    let mut open = VecDeque::new();
    loop {
        let mut path = Vec::new();
        match paths.by_ref().take(PATH_MAX).read_until(b'\n', &mut path) {
            Ok(0) => return 0,
            Ok(_) if path.pop() == Some(b'\n') && is_inode_path(&path) => (),
            // Close everything when idle, or the mount would stay busy.
            Err(e) if e.kind() == ErrorKind::WouldBlock && path.is_empty() => {
                open.drain(..).for_each(|dir| drop(closed.send(dir)));
                continue;
            }
            _ => return 1,
        }
        open.extend(open_dir(&point.join(OsStr::from_bytes(&path))));
        if open.len() > OPEN_MAX {
            open.pop_front().map(|dir| closed.send(dir));
        }
        if paths.get_mut().write_all(b"\n").is_err() {
            return 0;
        }
    }
}

/// Whether every component is the byte 1 followed by an inode number, the special names by which
/// fused refers to directories.  This keeps a compromised fused from having root open other paths.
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
    fn inode_paths_contain_only_numbers() {
        for path in ["", "\x011", "\x0112/\x013"] {
            assert!(is_inode_path(path.as_bytes()), "{path:?}");
        }
        for path in ["/", "..", "/etc", "\x011/..", "\x011//\x012", "\x01", "1"] {
            assert!(!is_inode_path(path.as_bytes()), "{path:?}");
        }
    }
}
